//! Decides whether a request was accepted, and which branches of a transaction ran. Each answer says whether it is a guess.
//!
//! Salvage replays the Raft log on a [`Model`] of a store that has lost data. The functions here repeat etcd's checks on
//! that model. Where a check depends on something unknown, they *guess* that it passed, because clients mostly send
//! requests that succeed.
//!
//! - A key's state is *certain* if it rests on no unconfirmed guess, and no lost write can have followed it.
//! - A *fingerprint* is a hash of a key and its value. The values themselves are not in memory.
//!
//! A comparison in a transaction is decided like this:
//!
//! | In the model, the key | Its state is certain | Its state is uncertain |
//! |---|---|---|
//! | Is missing | As in etcd | Guess that it holds |
//! | Exists, and the model can order the two values | The result | The result, as a guess |
//! | Exists, and the model cannot | Guess that it holds | Guess that it holds |

use std::cmp::Ordering;

use apply::access::Access;
use auth::{AuthError, Identity};
use lease::Lessor;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request as Op;
use proto::etcdserverpb::{AlarmType, Compare, InternalRaftRequest, PutRequest, RequestOp, TxnRequest};
use types::KeyRange;

use super::{Model, Origin, State};
use crate::records::{Put, fingerprint};
use crate::requests::{self, expected_mod_revision, may_write, put_fingerprint};

/// The outcome of a condition.
#[derive(Clone, Copy, PartialEq, Eq)]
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

    /// One operand that is certainly true makes the result certain.
    pub(super) fn or(self, other: Self) -> Self {
        if self == Self::TRUE || other == Self::TRUE {
            return Self::TRUE;
        }
        Self { holds: self.holds || other.holds, is_guess: self.is_guess || other.is_guess }
    }

    /// One operand that is certainly false makes the result certain.
    pub(super) fn and(self, other: Self) -> Self {
        if self == Self::FALSE || other == Self::FALSE {
            return Self::FALSE;
        }
        Self { holds: self.holds && other.holds, is_guess: self.is_guess || other.is_guess }
    }
}

/// The operations that an entry executes.
#[derive(Default)]
pub(super) struct Path<'r> {
    pub(super) operations: Vec<&'r Op>,
    /// Whether the choice of any branch is a guess.
    pub(super) is_guess: bool,
    /// Whether such a guess cannot be confirmed later, by counting the revisions that were created.
    pub(super) has_guessed_branch: bool,
    /// The highest revision in a comparison `mod_revision == revision` that held, or 0. The entry's own is higher.
    pub(super) compared_revision: i64,
}

/// Which numbers of an existing key are the true ones.
struct Precision {
    has_exact_revision: bool,
    /// Covers the version and the creation revision.
    has_exact_version: bool,
    /// A revision that certainly precedes the key's last change.
    earlier_revision: i64,
}

impl Model<'_> {
    /// Returns whether alarms and permissions allow a request.
    pub(super) fn admits(&self, request: &InternalRaftRequest, operations: &[RequestOp]) -> Verdict {
        let is_active = |kind: AlarmType| self.alarms.iter().any(|(_, active)| *active == kind as i32);
        let lacks_space = is_active(AlarmType::Nospace) && apply::quota::cost(request) > 0;
        if is_active(AlarmType::Corrupt) || lacks_space {
            // The entry that cleared the alarm may be missing.
            return Verdict { holds: false, is_guess: !self.has_seen_all_entries() };
        }

        if self.is_auth_enabled { self.permits(request, operations) } else { Verdict::TRUE }
    }

    /// Returns whether the log has had every entry so far, from the cluster's first one.
    fn has_seen_all_entries(&self) -> bool {
        self.unlogged_until == 0
    }

    /// Returns whether the user who sent a request has the permissions for it.
    fn permits(&self, request: &InternalRaftRequest, operations: &[RequestOp]) -> Verdict {
        // Only the users and roles after the last change are known.
        let follows_last_change = self.evidence.survey.last_auth_change.is_none_or(|last| self.index > last);
        let knows_users = follows_last_change && self.auth.is_enabled();
        let Some(header) = request.header.as_ref().filter(|header| !header.username.is_empty()) else {
            return Verdict { holds: false, is_guess: !knows_users };
        };
        if !knows_users {
            return Verdict::guess(true);
        }

        let who = Identity { username: header.username.clone(), revision: header.auth_revision };
        let lessor = Lessor::new(lease::Options::default());
        let access = Access { auth: self.auth, lessor: &lessor, who: &who };
        match access.txn(&TxnRequest { success: operations.to_vec(), ..TxnRequest::default() }) {
            Ok(()) => {
                // Using a lease needs permissions for all of its keys, which are not tracked.
                let uses_lease = request.lease_revoke.is_some()
                    || requests::puts(operations).iter().any(|put| put.lease != 0);
                let is_root = self.auth.may_administrate(Some(&who)).is_ok();
                Verdict { holds: true, is_guess: uses_lease && !is_root }
            }
            Err(AuthError::PermissionDenied) if self.evidence.database.has_complete_auth() => Verdict::FALSE,
            // `etcdutl auth reset-root` raises the auth revision without an entry, so an old one proves nothing.
            Err(_) => Verdict::guess(true),
        }
    }

    /// Returns whether the operations pass the checks that precede their execution.
    pub(super) fn can_execute(&self, path: &Path<'_>) -> Verdict {
        let verdicts = path.operations.iter().map(|operation| match operation {
            Op::RequestPut(put) => self.has_lease(put.lease).and(self.has_required_key(put)),
            // The revision may have been compacted, which fails the whole transaction.
            Op::RequestRange(range) if range.revision > 0 => Verdict::guess(true),
            _ => Verdict::TRUE,
        });
        verdicts.fold(Verdict::TRUE, Verdict::and)
    }

    fn has_lease(&self, id: i64) -> Verdict {
        // A put without a lease has the ID 0.
        if id == 0 {
            return Verdict::TRUE;
        }

        match self.lease_exists.get(&id) {
            Some(exists) => Verdict { holds: *exists, is_guess: false },
            // A complete log would have the grant.
            None if self.has_seen_all_entries() => Verdict::FALSE,
            None => Verdict::guess(true),
        }
    }

    /// A put that keeps the value or the lease of its key needs that key to exist.
    fn has_required_key(&self, put: &PutRequest) -> Verdict {
        if !put.ignore_value && !put.ignore_lease {
            return Verdict::TRUE;
        }

        let state = self.current(&put.key);
        let exists = state.is_some_and(|state| state.put.is_some());
        if self.is_certain(state) {
            return Verdict { holds: exists, is_guess: false };
        }
        // A put that keeps an unknown value cannot be followed.
        Verdict::guess(exists || !put.ignore_value)
    }

    /// Selects the branches of transactions. `known_put` is the fingerprint of a put that was executed.
    pub(super) fn choose_path<'r>(&self, operations: &'r [RequestOp], known_put: Option<u64>) -> Path<'r> {
        let mut path = Path::default();
        self.extend_path(operations, known_put, &mut path);
        path
    }

    fn extend_path<'r>(&self, operations: &'r [RequestOp], known_put: Option<u64>, path: &mut Path<'r>) {
        for operation in operations.iter().filter_map(|operation| operation.request.as_ref()) {
            let Op::RequestTxn(txn) = operation else {
                path.operations.push(operation);
                continue;
            };

            let verdict = self.succeeds(txn, known_put);
            if verdict.is_guess {
                // If only one branch writes, the number of revisions shows which one ran.
                let is_countable = operations.len() == 1
                    && known_put.is_none()
                    && !(may_write(&txn.success) && may_write(&txn.failure));
                path.is_guess = true;
                path.has_guessed_branch |= !is_countable;
            }

            if verdict.holds {
                for revision in txn.compare.iter().filter_map(expected_mod_revision) {
                    path.compared_revision = path.compared_revision.max(revision);
                }
                self.extend_path(&txn.success, known_put, path);
            } else {
                self.extend_path(&txn.failure, known_put, path);
            }
        }
    }

    /// Returns whether a transaction takes its success branch.
    fn succeeds(&self, txn: &TxnRequest, known_put: Option<u64>) -> Verdict {
        let has_known_put = |branch: &[RequestOp]| {
            known_put.is_some_and(|known| {
                requests::puts(branch).into_iter().any(|put| put_fingerprint(put) == known)
            })
        };
        match (has_known_put(&txn.success), has_known_put(&txn.failure)) {
            (true, false) => Verdict::TRUE,
            (false, true) => Verdict::FALSE,
            _ => txn.compare.iter().map(|compare| self.holds(compare)).fold(Verdict::TRUE, Verdict::and),
        }
    }

    /// Evaluates a comparison. For a range, it must hold for every key, or for a missing key if the range is empty.
    fn holds(&self, compare: &Compare) -> Verdict {
        if compare.range_end.is_empty() {
            return self.satisfies(compare, &compare.key, self.current(&compare.key));
        }

        let range = KeyRange::from_wire(compare.key.clone(), compare.range_end.clone());
        let states = self.keys_in(&range).map(|name| (name, self.current(name)));
        let live = states.filter(|(_, state)| state.is_some_and(|state| state.put.is_some()));
        let verdict = live.map(|(name, state)| self.satisfies(compare, name, state)).reduce(Verdict::and);
        let verdict = verdict.unwrap_or_else(|| self.satisfies(compare, b"", None));

        // The range may have keys that the model does not know.
        if self.knows_all_keys { verdict } else { verdict.and(Verdict::guess(true)) }
    }

    /// Evaluates a comparison for one key in `state`.
    fn satisfies(&self, compare: &Compare, key: &[u8], state: Option<State>) -> Verdict {
        let Ok(target) = CompareTarget::try_from(compare.target) else { return Verdict::guess(true) };
        let Ok(operator) = CompareResult::try_from(compare.result) else { return Verdict::guess(true) };
        let is_certain = self.is_certain(state);
        let wanted = wanted_number(target, compare);

        // How the key's field relates to the wanted value, or `None` if the model cannot tell.
        let ordering = match state {
            Some(State { put: Some(put), .. }) if target == CompareTarget::Value => {
                order_values(compare, operator, key, &put, is_certain)
            }
            Some(state @ State { put: Some(put), .. }) => self.order_numbers(target, wanted, state, &put),
            // The key is missing in the model, but a lost write may have created it.
            _ if !is_certain => None,
            // For a missing key, every comparison of the value fails, and all numbers are 0.
            _ if target == CompareTarget::Value => return Verdict::FALSE,
            _ => Some(0.cmp(&wanted)),
        };
        let Some(ordering) = ordering else { return Verdict::guess(true) };

        let holds = match operator {
            CompareResult::Equal => ordering.is_eq(),
            CompareResult::NotEqual => ordering.is_ne(),
            CompareResult::Greater => ordering.is_gt(),
            CompareResult::Less => ordering.is_lt(),
        };
        Verdict { holds, is_guess: !is_certain }
    }

    /// Compares a numeric field of an existing key with `wanted`. Returns `None` if the true field is unknown.
    fn order_numbers(&self, target: CompareTarget, wanted: i64, state: State, put: &Put) -> Option<Ordering> {
        // A record from the database has the true numbers. Those from replaying an entry may be estimates.
        let known = match state.origin {
            Origin::Record(_) => Precision {
                has_exact_revision: true,
                has_exact_version: true,
                earlier_revision: state.revision - 1,
            },
            Origin::Entry(inferred) => Precision {
                has_exact_revision: inferred.has_exact_revision || self.is_settled(inferred.interval),
                has_exact_version: inferred.has_exact_version,
                earlier_revision: inferred.earlier_revision,
            },
        };

        match target {
            CompareTarget::Lease => Some(put.lease.cmp(&wanted)),
            // The revisions and the version of an existing key are positive.
            _ if wanted <= 0 => Some(Ordering::Greater),
            CompareTarget::Mod if wanted <= known.earlier_revision => Some(Ordering::Greater),
            _ if !self.is_certain(Some(state)) => None,
            CompareTarget::Mod if known.has_exact_revision => Some(state.revision.cmp(&wanted)),
            CompareTarget::Version if known.has_exact_version => Some(put.version.cmp(&wanted)),
            CompareTarget::Create if known.has_exact_version => Some(put.create_revision.cmp(&wanted)),
            _ => None,
        }
    }
}

/// Returns the number in a comparison. As in etcd, it is 0 if it belongs to another target.
fn wanted_number(target: CompareTarget, compare: &Compare) -> i64 {
    match (target, &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(number)))
        | (CompareTarget::Create, Some(TargetUnion::CreateRevision(number)))
        | (CompareTarget::Mod, Some(TargetUnion::ModRevision(number)))
        | (CompareTarget::Lease, Some(TargetUnion::Lease(number))) => *number,
        _ => 0,
    }
}

/// Compares the value of an existing key with the wanted one. Only fingerprints are in memory, so the order of two
/// different values is unknown.
fn order_values(
    compare: &Compare,
    operator: CompareResult,
    key: &[u8],
    put: &Put,
    is_certain: bool,
) -> Option<Ordering> {
    let wanted = match &compare.target_union {
        Some(TargetUnion::Value(value)) => &value[..],
        _ => &[],
    };
    if fingerprint(key, wanted) == put.fingerprint {
        return Some(Ordering::Equal);
    }

    match operator {
        // A lost write may have stored the wanted value.
        CompareResult::Equal if !is_certain => None,
        // Either direction gives the same result.
        CompareResult::Equal | CompareResult::NotEqual => Some(Ordering::Less),
        CompareResult::Greater | CompareResult::Less => None,
    }
}
