//! Decides whether a request was accepted, and which branches of a transaction ran. Each answer says whether it is a guess.

use std::cmp::Ordering;

use apply::access::Access;
use auth::{AuthError, Identity};
use lease::Lessor;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{AlarmType, Compare, InternalRaftRequest, RequestOp};
use types::KeyRange;

use super::{Model, Origin, State};
use crate::records::fingerprint;
use crate::requests::{self, may_write, put_fingerprint};

/// The outcome of a condition.
#[derive(Clone, Copy)]
pub(super) struct Verdict {
    pub(super) holds: bool,
    pub(super) is_guess: bool,
}

impl Verdict {
    pub(super) const TRUE: Self = Self { holds: true, is_guess: false };
    pub(super) const FALSE: Self = Self { holds: false, is_guess: false };

    pub(super) fn guess(holds: bool) -> Self {
        Self { holds, is_guess: true }
    }

    pub(super) fn or(self, other: Self) -> Self {
        let negate = |verdict: Self| Self { holds: !verdict.holds, ..verdict };
        negate(negate(self).and(negate(other)))
    }

    pub(super) fn and(self, other: Self) -> Self {
        let is_certainly_false = |verdict: Self| !verdict.holds && !verdict.is_guess;
        match is_certainly_false(self) || is_certainly_false(other) {
            true => Self::FALSE,
            false => Self { holds: self.holds && other.holds, is_guess: self.is_guess || other.is_guess },
        }
    }
}

/// The operations that an entry executes.
#[derive(Default)]
pub(super) struct Path<'r> {
    pub(super) operations: Vec<&'r Op>,
    pub(super) is_guess: bool,
    pub(super) has_guessed_branch: bool,
    /// The highest revision that a compared key is known to have had.
    pub(super) floor: i64,
}

impl Model<'_> {
    /// Returns whether alarms and permissions allow a request.
    pub(super) fn admits(&self, request: &InternalRaftRequest, operations: &[RequestOp]) -> Verdict {
        let is_active = |kind: AlarmType| self.alarms.iter().any(|(_, active)| *active == kind as i32);
        if is_active(AlarmType::Corrupt) || is_active(AlarmType::Nospace) && apply::quota::cost(request) > 0 {
            // The entry that cleared the alarm may be missing.
            return Verdict { holds: false, is_guess: self.unlogged_until > 0 };
        }
        if !self.is_auth_enabled {
            return Verdict::TRUE;
        }
        // Only the users and roles after the last change are known.
        let is_known = self.index > self.evidence.survey.last_auth_change && self.auth.is_enabled();
        let Some(header) = request.header.as_ref().filter(|header| !header.username.is_empty()) else {
            return Verdict { holds: false, is_guess: !is_known };
        };
        let who = Identity { username: header.username.clone(), revision: header.auth_revision };
        let lessor = Lessor::new(lease::Options::default());
        let txn = proto::etcdserverpb::TxnRequest { success: operations.to_vec(), ..Default::default() };
        // Using a lease needs permissions for all of its keys, which are not tracked.
        let uses_lease =
            request.lease_revoke.is_some() || requests::puts(operations).iter().any(|put| put.lease != 0);
        match (Access { auth: self.auth, lessor: &lessor, who: &who }).txn(&txn) {
            _ if !is_known => Verdict::guess(true),
            Ok(()) => Verdict {
                holds: true,
                is_guess: uses_lease && self.auth.may_administrate(Some(&who)).is_err(),
            },
            Err(AuthError::PermissionDenied) if self.evidence.database.has_complete_auth() => Verdict::FALSE,
            // `etcdutl auth reset-root` raises the auth revision without an entry, so an old one proves nothing.
            Err(_) => Verdict::guess(true),
        }
    }

    /// Returns whether the operations pass the checks that precede their execution.
    pub(super) fn can_execute(&self, path: &Path<'_>) -> Verdict {
        path.operations.iter().fold(Verdict::TRUE, |verdict, operation| match operation {
            Op::RequestPut(put) => {
                let has_lease = match self.leases.get(&put.lease) {
                    _ if put.lease == 0 => Verdict::TRUE,
                    Some(exists) => Verdict { holds: *exists, is_guess: false },
                    None if self.unlogged_until == 0 => Verdict::FALSE,
                    None => Verdict::guess(true),
                };
                let state = self.current(&put.key);
                let has_key = match put.ignore_value || put.ignore_lease {
                    true => Verdict {
                        holds: state.is_some_and(|state| state.put.is_some())
                            || !put.ignore_value && !self.is_sure(state),
                        is_guess: !self.is_sure(state),
                    },
                    false => Verdict::TRUE,
                };
                verdict.and(has_lease).and(has_key)
            }
            // The revision may have been compacted, which fails the whole transaction.
            Op::RequestRange(range) if range.revision > 0 => verdict.and(Verdict::guess(true)),
            _ => verdict,
        })
    }

    /// Selects the branches of transactions. `known_put` is the fingerprint of a put that was executed.
    pub(super) fn choose_path<'r>(
        &self,
        operations: &'r [RequestOp],
        known_put: Option<u64>,
        path: &mut Path<'r>,
    ) {
        for operation in operations.iter().filter_map(|operation| operation.request.as_ref()) {
            let Op::RequestTxn(txn) = operation else {
                path.operations.push(operation);
                continue;
            };
            let has_known_put = |branch: &[RequestOp]| {
                known_put.is_some_and(|known| {
                    requests::puts(branch).into_iter().any(|put| put_fingerprint(put) == known)
                })
            };
            let verdict = match (has_known_put(&txn.success), has_known_put(&txn.failure)) {
                (true, false) => Verdict::TRUE,
                (false, true) => Verdict::FALSE,
                _ => txn
                    .compare
                    .iter()
                    .fold(Verdict::TRUE, |verdict, compare| verdict.and(self.holds(compare))),
            };
            let (taken, other) =
                if verdict.holds { (&txn.success, &txn.failure) } else { (&txn.failure, &txn.success) };
            path.is_guess |= verdict.is_guess;
            let is_alone = operations.len() == 1 && !may_write(if may_write(taken) { other } else { taken });
            path.has_guessed_branch |= verdict.is_guess && (!is_alone || known_put.is_some());
            for compare in txn.compare.iter().filter(|_| verdict.holds) {
                if let (Some(TargetUnion::ModRevision(revision)), 0) = (&compare.target_union, compare.result)
                {
                    path.floor = path.floor.max(*revision);
                }
            }
            self.choose_path(taken, known_put, path);
        }
    }

    fn holds(&self, compare: &Compare) -> Verdict {
        if compare.range_end.is_empty() {
            return self.satisfies(compare, &compare.key, self.current(&compare.key));
        }
        let range = KeyRange::from_wire(compare.key.clone(), compare.range_end.clone());
        let states = self.keys_in(&range).map(|name| (name, self.current(name)));
        let live = states.filter(|(_, state)| state.is_some_and(|state| state.put.is_some()));
        let verdict = live.map(|(name, state)| self.satisfies(compare, name, state)).reduce(Verdict::and);
        let verdict = verdict.unwrap_or_else(|| self.satisfies(compare, b"", None));
        verdict.and(Verdict { holds: true, is_guess: !self.knows_all_keys })
    }

    fn satisfies(&self, compare: &Compare, key: &[u8], state: Option<State>) -> Verdict {
        use CompareTarget as Target;
        let (Ok(target), Ok(result)) =
            (Target::try_from(compare.target), CompareResult::try_from(compare.result))
        else {
            return Verdict::guess(true);
        };
        let is_sure = self.is_sure(state);
        let decide = |ordering: Ordering| Verdict {
            holds: match result {
                CompareResult::Equal => ordering.is_eq(),
                CompareResult::NotEqual => ordering.is_ne(),
                CompareResult::Greater => ordering.is_gt(),
                CompareResult::Less => ordering.is_lt(),
            },
            is_guess: !is_sure,
        };
        let wanted = match (target, &compare.target_union) {
            (Target::Version, Some(TargetUnion::Version(number)))
            | (Target::Create, Some(TargetUnion::CreateRevision(number)))
            | (Target::Mod, Some(TargetUnion::ModRevision(number)))
            | (Target::Lease, Some(TargetUnion::Lease(number))) => *number,
            _ => 0,
        };
        let Some((state, put)) = state.and_then(|state| Some((state, state.put?))) else {
            return match target {
                _ if !is_sure => Verdict::guess(true),
                Target::Value => Verdict::FALSE,
                _ => decide(0.cmp(&wanted)),
            };
        };
        let (has_exact_revision, has_exact_version, floor) = match state.origin {
            Origin::Record(_) => (true, true, state.revision - 1),
            Origin::Entry(from) => (
                from.has_exact_revision || self.is_settled(from.interval),
                from.has_exact_version,
                from.floor,
            ),
        };
        match target {
            Target::Lease => decide(put.lease.cmp(&wanted)),
            Target::Value => {
                let value = match &compare.target_union {
                    Some(TargetUnion::Value(value)) => &value[..],
                    _ => &[],
                };
                match result {
                    _ if fingerprint(key, value) == put.fingerprint => decide(Ordering::Equal),
                    CompareResult::Equal if !is_sure => Verdict::guess(true),
                    CompareResult::Equal | CompareResult::NotEqual => decide(Ordering::Less),
                    // The values are not in memory.
                    _ => Verdict::guess(true),
                }
            }
            _ if wanted <= 0 => decide(Ordering::Greater),
            Target::Mod if wanted <= floor => decide(Ordering::Greater),
            _ if !is_sure => Verdict::guess(true),
            Target::Mod if has_exact_revision => decide(state.revision.cmp(&wanted)),
            Target::Version if has_exact_version => decide(put.version.cmp(&wanted)),
            Target::Create if has_exact_version => decide(put.create_revision.cmp(&wanted)),
            _ => Verdict::guess(true),
        }
    }
}
