//! A member's background tasks: publication of its client URLs, version negotiation, auto-compaction, and
//! the admission check after a restore. The state machines in `member`, `membership` and `server` make the decisions.

use std::sync::atomic::Ordering::Acquire;

use apply::{ApplyError, Reply};
use datadir::admission::{self, Answer, Directory, Survey, Verdict};
use member::Proposal;
use member::health::State;
use member::machine::Event as Input;
use membership::Attributes;
use proto::etcdserverpb as pb;
use server::compactor::Compactor;
use server::restored;
use server::versions::{self, VERSION_INTERVAL};
use types::RequestId;

use super::apply::encode;
use super::requests::{REQUEST_TIMEOUT, Waiting};
use super::{Action, Node, Running, StopReason};
use crate::context::Context;
use crate::profile::{MS, SECOND};

/// The interval at which a member checks whether it may publish its attributes.
const PUBLISH_CHECK_INTERVAL: u64 = 50 * MS;
/// The interval at which a restored member asks its peers for admission.
const ADMISSION_RETRY_INTERVAL: u64 = 200 * MS;

/// The state of the background tasks.
#[derive(Debug, Default)]
pub(super) struct BackgroundTasks {
    /// Whether this member's name and client URLs have been published to the cluster.
    pub(super) is_published: bool,
    compactor: Option<Compactor>,
    /// The request ID of the compaction that the compactor is waiting for.
    compacting: Option<u64>,
}

/// The error that stops a member that was restored from a backup while its cluster kept running.
#[derive(Debug, thiserror::Error)]
#[error("admission refused: {0} knows this member from before it was restored")]
pub(super) struct AdmissionRefused(String);

impl Node {
    /// Schedules the first run of each background task.
    pub(super) fn start_background_tasks(&self, running: &mut Running, ctx: &mut Context) {
        self.after(ctx, 500 * MS, Action::Leases);
        self.after(ctx, PUBLISH_CHECK_INTERVAL, Action::Publish);
        self.after(ctx, VERSION_INTERVAL.as_micros() as u64, Action::Versions { again: true });
        self.after(ctx, SECOND, Action::RecoverSpace);
        if !running.is_admitted {
            self.after(ctx, 0, Action::AskForAdmission);
        }
        if let Some(retention) = ctx.profile.space(self.slot).retention {
            let compactor = Compactor::new(retention, self.clock(ctx), running.store.current_revision());
            self.after(ctx, compactor.interval().as_micros() as u64, Action::CompactByTime);
            running.background.compactor = Some(compactor);
        }
    }

    pub(super) fn propose_internal(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
        request: pb::InternalRaftRequest,
    ) -> Result<u64, StopReason> {
        let id = running.serving.next_id();
        let (payload, deadline) = (encode(id, request), ctx.instant(ctx.now + REQUEST_TIMEOUT));
        self.input(running, ctx, Input::Propose(vec![Proposal { id: RequestId(id), payload, deadline }]))?;
        Ok(id)
    }

    /// Returns the name and client URL that this member publishes.
    pub(super) fn attributes(&self) -> Attributes {
        Attributes { name: self.name.clone(), client_urls: vec![self.url.replace("2380", "2379")] }
    }

    pub(super) fn publish(&mut self, running: &mut Running, ctx: &mut Context) -> Result<(), StopReason> {
        if running.background.is_published {
            return Ok(());
        }
        if !restored::may_publish(&running.standing) {
            self.after(ctx, PUBLISH_CHECK_INTERVAL, Action::Publish);
            return Ok(());
        }
        self.after(ctx, REQUEST_TIMEOUT, Action::Publish);
        let request = membership::publication(running.id, self.attributes());
        self.propose_internal(running, ctx, request).map(drop)
    }

    /// Asks the peers whether this restored member may join the cluster.
    pub(super) fn ask_for_admission(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
    ) -> Result<(), StopReason> {
        let cluster = running.shared.cluster();
        let directory = Directory::default().with_cluster(admission::State::Restored, running.id, &cluster);
        let answers = directory.other_voters().filter_map(|other| {
            let view = ctx.contact(self.slot, other.id)?.shared.cluster();
            Some(Answer {
                urls: other.peer_urls.clone(),
                cluster: peer::RemoteCluster { id: view.id(), members: view.members().cloned().collect() },
                is_retcd: true,
                origin: None,
                steady_for: std::time::Duration::ZERO,
            })
        });

        let survey = Survey { answers: answers.collect(), is_complete: true, ..Survey::default() };
        match admission::decide(&directory, &survey) {
            Verdict::Refuse(objection) => return Err(AdmissionRefused(objection.witnesses).into()),
            Verdict::Join => running.is_admitted = true,
            Verdict::Wait(_) => self.after(ctx, ADMISSION_RETRY_INTERVAL, Action::AskForAdmission),
        }
        Ok(())
    }

    /// Migrates the local storage schema to the cluster version and, on the leader, updates the cluster version.
    pub(super) fn update_versions(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
    ) -> Result<(), StopReason> {
        let cluster = running.shared.cluster();
        if let Some(version) = cluster.version()
            && let Some(target) = versions::due_storage_version(&running.backend, self.release, version)
            && let Err(error) = versions::migrate(&running.backend, self.release, target)
        {
            // The migration is retried in the next round.
            ctx.note("migrate", &[self.slot as u64], || format!("{} to {target}: {error}", self.name));
        }
        if !running.standing.leads_and_caught_up.load(Acquire) {
            return Ok(());
        }
        let release_of = |id| Some(ctx.contact(self.slot, id)?.release.server_version());
        let servers: Vec<_> = cluster.members().map(|member| release_of(member.id)).collect();
        let request = if let Ok(Some(version)) = cluster.next_version(servers.iter().copied()) {
            membership::version_change(version)
        } else if cluster.is_downgrade_complete(servers) {
            pb::InternalRaftRequest { downgrade_info_set: Some(Box::default()), ..Default::default() }
        } else {
            return Ok(());
        };
        self.propose_internal(running, ctx, request).map(drop)
    }

    pub(super) fn compact_by_time(
        &mut self,
        running: &mut Running,
        ctx: &mut Context,
    ) -> Result<(), StopReason> {
        let revision = running.store.current_revision();
        if let Some(id) = running.background.compacting.take() {
            // The previous compaction request got no response.
            running.requests.remove(id);
            self.note_revision(running);
        }
        let Some(compactor) = &mut running.background.compactor else { return Ok(()) };
        let pause = compactor.interval().as_micros() as u64;
        let may_compact = running.leadership.is_leader && running.health.state != State::Quarantined;
        let due = compactor.due(self.clock(ctx), revision, may_compact);
        self.after(ctx, pause, Action::CompactByTime);
        let Some(revision) = due else {
            self.note_revision(running);
            return Ok(());
        };
        let compaction = Some(pb::CompactionRequest { revision, physical: false }.into());
        let request = pb::InternalRaftRequest { compaction, ..Default::default() };
        let id = self.propose_internal(running, ctx, request)?;
        running.requests.add(ctx, id, Waiting::Compactor(revision));
        running.background.compacting = Some(id);
        Ok(())
    }

    fn note_revision(&self, running: &mut Running) {
        let revision = running.store.current_revision();
        if let Some(compactor) = &mut running.background.compactor {
            compactor.note(revision);
        }
    }

    /// Tells the auto-compactor the result of the compaction that it requested.
    pub(super) fn compacted(
        &self,
        running: &mut Running,
        ctx: &Context,
        revision: i64,
        result: &Result<Reply, ApplyError>,
    ) {
        running.background.compacting = None;
        if let Some(compactor) = &mut running.background.compactor
            && matches!(result, Ok(_) | Err(ApplyError::Compacted))
        {
            compactor.done(self.clock(ctx), revision);
        }
        self.note_revision(running);
    }
}
