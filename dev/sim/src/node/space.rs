//! Space recovery on a node: automatic compaction when the database nears its quota. [`Policy`] decides when to
//! compact, based on the database size and the settings of all members.
//!
//! In the simulator the quota is only an input to that decision. It never causes a write to be rejected or an alarm to
//! be raised.

use std::collections::BTreeMap;
use std::path::Path;

use member::health::State;
use proto::etcdserverpb as pb;
use server::space::{Known, Policy, share, state_file};
use types::MemberId;

use super::{Action, Node, Running, StopReason};
use crate::bugs::Bug;
use crate::context::Context;
use crate::profile::SECOND;

const MEMBER_DIR: &str = "data/member";

/// The state of space recovery. It is created once the member has caught up with the cluster.
#[derive(Debug)]
pub(super) struct Space {
    policy: Policy,
    stored: BTreeMap<MemberId, Known>,
    compacted: i64,
}

impl Node {
    /// Runs space recovery, once a second.
    pub(super) fn recover_space(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
    ) -> Result<(), StopReason> {
        self.after(ctx, SECOND, Action::RecoverSpace);
        if !running.background.is_published {
            return Ok(());
        }
        let (settings, now) = (ctx.profile.space(self.slot), self.clock(ctx));
        let (in_use, revision) = (running.backend.size_of_data_bytes(), running.store.current_revision());
        let Space { policy, stored, compacted } = running.space.get_or_insert_with(|| {
            let stored = state_file::load(&self.disk, Path::new(MEMBER_DIR));
            Space { policy: Policy::new(running.id, settings, stored.clone(), now), stored, compacted: 0 }
        });
        let cluster = running.shared.cluster();
        let is_considered = |id| id != running.id && !ctx.has(Bug::SpaceRecoveryIgnoresOthers);
        let others: Vec<_> = cluster.members().filter(|member| is_considered(member.id)).collect();
        policy.set_members(others.iter().copied());
        policy.set_quarantined(running.health.state == State::Quarantined);
        policy.observe(now, settings.quota, in_use, revision);
        for other in others {
            if let Some(contact) = ctx.contact(self.slot, other.id) {
                policy.hear(other.id, Known::Retcd(contact.space));
            }
        }
        if *stored != policy.known() {
            *stored = policy.known();
            // A failure to save this file is ignored, as in the real server, which only logs it.
            let _ = state_file::save(&self.disk, Path::new(MEMBER_DIR), stored);
        }

        let is_full = share(in_use, settings.quota) >= 1.0;
        let target = policy.compaction(is_full).unwrap_or_default().filter(|target| *target > *compacted);
        let Some(revision) = target.filter(|_| is_full || running.leadership.is_leader) else {
            return Ok(());
        };
        *compacted = revision;
        ctx.note("recover-space", &[self.slot as u64, revision as u64], || {
            format!("{} to {revision}", self.name)
        });
        ctx.stats.space_recoveries += 1;
        for member in cluster.members().filter(|member| member.is_started()) {
            // A member that has never run has no entry in `ctx.slots`, and no other member can know its settings.
            let result = match ctx.slots.get(&member.id.0) {
                Some(slot) => ctx.oracle.recovers_space(revision, ctx.profile.space(*slot), ctx.now),
                None => Err("that member has never run".to_owned()),
            };
            ctx.check(result.map_err(|reason| {
                format!(
                    "space recovery on {} compacts to {revision} against the settings of member {}: {reason}",
                    self.name, member.id
                )
            }));
        }
        let compaction = Some(pb::CompactionRequest { revision, physical: false }.into());
        self.propose_internal(running, ctx, pb::InternalRaftRequest { compaction, ..Default::default() })
            .map(drop)
    }
}
