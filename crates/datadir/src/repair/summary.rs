//! Reads the facts by which two states of a database are compared. Either state may be damaged.

use std::collections::{BTreeMap, BTreeSet};

use backend::{BucketId, StoredState, View, schema};
use bytes::Bytes;
use membership::Member;
use prost::Message;
use proto::authpb::User;
use types::{ClusterId, LogPosition, MemberId, Revision};

/// One state of a database, without its keys. A part that cannot be read is `None`.
#[derive(Clone, Default)]
pub(super) struct Summary {
    pub position: LogPosition,
    pub revision: Option<i64>,
    pub has_cluster_version: bool,
    pub members: Option<Members>,
    pub auth: Option<AuthStatus>,
    pub accounts: Option<Accounts>,
    pub lease_ids: Option<Vec<Bytes>>,
}

#[derive(Clone, Default)]
pub(super) struct Members {
    pub current: BTreeMap<MemberId, Member>,
    pub removed: BTreeSet<MemberId>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct AuthStatus {
    pub is_enabled: bool,
    pub revision: u64,
}

/// The stored users and roles.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Accounts {
    users: Vec<(Bytes, Bytes)>,
    roles: Vec<(Bytes, Bytes)>,
}

impl Accounts {
    /// Returns the accounts without their password hashes.
    pub fn without_passwords(&self) -> Self {
        let strip = |(name, record): &(Bytes, Bytes)| match auth::decode_user_message(record) {
            Ok(user) => (name.clone(), User { password: Bytes::new(), ..user }.encode_to_vec().into()),
            Err(_) => (name.clone(), record.clone()),
        };
        Self { users: self.users.iter().map(strip).collect(), roles: self.roles.clone() }
    }
}

impl Summary {
    /// Fails only if the state's position cannot be read.
    pub fn read(state: &StoredState) -> Result<Self, backend::Error> {
        let view = state.view();
        let leases = view.scan(BucketId::Lease).ok();
        Ok(Self {
            position: state.position()?,
            revision: state.revision().ok(),
            has_cluster_version: matches!(schema::cluster_version(view), Ok(Some(_))),
            members: members(view),
            auth: auth_status(view),
            accounts: accounts(view),
            lease_ids: leases.map(|leases| leases.into_iter().map(|(id, _)| id).collect()),
        })
    }

    /// Returns whether a restore or a salvage wrote this state, with retcd's tools or with etcd's. Term 1 has one entry
    /// per initial member and no requests, so keys, users or a cluster version in that term
    /// cannot have come through Raft.
    pub fn is_restored(&self) -> bool {
        let has_data = self.has_cluster_version
            || self.revision != Some(1)
            || self.auth.is_some_and(|auth| auth.revision > 1);
        let is_initial = |members: &Members| members.current.len() as u64 == self.position.index;
        self.position.term == 1 && has_data && self.members.as_ref().is_none_or(is_initial)
    }

    pub fn member(&self, id: MemberId) -> Option<&Member> {
        self.members.as_ref()?.current.get(&id)
    }

    /// Returns whether the member has published its client URLs, which it does when it first runs.
    pub fn has_seen_running(&self, id: MemberId) -> bool {
        self.member(id).is_some_and(|member| !member.attributes.client_urls.is_empty())
    }
}

fn members(view: &View) -> Option<Members> {
    let cluster = apply::restore::cluster(view, ClusterId(0), usize::MAX, &[]).ok()?;
    Some(Members {
        current: cluster.members().map(|member| (member.id, member.clone())).collect(),
        removed: cluster.removed().collect(),
    })
}

fn auth_status(view: &View) -> Option<AuthStatus> {
    // The first start raises the revision from 0 to 1 without a Raft entry.
    let revision = schema::auth_revision(view).ok()?.max(1);
    Some(AuthStatus { is_enabled: schema::auth_enabled(view).ok()?, revision })
}

fn accounts(view: &View) -> Option<Accounts> {
    Some(Accounts {
        users: view.scan(BucketId::AuthUsers).ok()?,
        roles: view.scan(BucketId::AuthRoles).ok()?,
    })
}

/// The result of comparing the readable key records of the damaged database with those of a candidate.
#[derive(Clone, Copy, Default)]
pub(super) struct Records {
    pub equal: u64,
    /// The first revision that differs, or that one of them lacks without having compacted it.
    pub first_difference: Option<i64>,
}

impl Records {
    /// Fails only if `candidate` cannot be read.
    pub fn compare(damaged: &StoredState, candidate: &StoredState) -> Result<Self, backend::Error> {
        let compacted = schema::scheduled_compact_revision(candidate.view())?.unwrap_or(0);
        let newest = candidate.revision()?;
        let reader = candidate.view().reader()?;

        let mut equal = 0;
        // The revision of the last record that was readable, and the one at which the next iteration starts.
        let mut last_read = 0;
        let mut from = 0;
        let mut step = 1_i64;
        while from <= newest {
            let records = damaged.view().records(Revision::new(from, 0), Revision::new(i64::MAX, 0));
            let until_damage = records.into_iter().flatten().map_while(Result::ok);
            for (key, value) in until_damage {
                match reader.record(key)? {
                    Some(found) if *found == *value => equal += 1,
                    None if key.revision.main <= compacted => {}
                    _ => return Ok(Self { equal, first_difference: Some(key.revision.main) }),
                }
                last_read = key.revision.main;
                from = from.max(last_read);
                step = 1;
            }

            // The iteration ends at a damaged page. Search for a readable page after it, in growing steps.
            let Some(next) = from.checked_add(step) else { break };
            from = next;
            step = step.saturating_add(step / 8 + 1);
        }
        Ok(Self { equal, first_difference: first_surplus(damaged, candidate, last_read)? })
    }
}

/// Returns the first revision up to `last` that only `candidate` has, for example because it was deleted offline.
fn first_surplus(
    damaged: &StoredState,
    candidate: &StoredState,
    last: i64,
) -> Result<Option<i64>, backend::Error> {
    // Only a readable part of the damaged database can show that it lacks a record.
    let Ok(compacted) = schema::scheduled_compact_revision(damaged.view()) else { return Ok(None) };
    let Ok(reader) = damaged.view().reader() else { return Ok(None) };

    let first = Revision::new(compacted.unwrap_or(0).saturating_add(1), 0);
    for record in candidate.view().records(first, Revision::new(last, i64::MAX))? {
        let (key, _) = record?;
        if matches!(reader.record(key), Ok(None)) {
            return Ok(Some(key.revision.main));
        }
    }
    Ok(None)
}
