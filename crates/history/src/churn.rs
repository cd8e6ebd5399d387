//! Recognises the deletions that happen all the time, and that an undo must not reverse.

use kubeobject::Lifecycle;
use proto::mvccpb::KeyValue;

use crate::{Deletion, Scope};

/// Resources whose objects come and go all the time, or which the API server repairs.
pub(crate) const TRANSIENT: [&str; 5] =
    ["events", "leases", "masterleases", "peerserverleases", "ipaddresses"];
/// Resources whose objects hold no state of their own if a controller manages them.
const REPLACEABLE: [&str; 5] = ["pods", "replicasets", "jobs", "endpointslices", "controllerrevisions"];
/// Controllers whose Pods own only ephemeral volumes. A StatefulSet hands lasting claims to a Pod when it scales down.
const STATELESS_CONTROLLERS: [&str; 5] = ["ReplicaSet", "Deployment", "DaemonSet", "Job", "CronJob"];

/// The words in a lock's name, as in Patroni's `/service/db/leader`, `/locks/job`, `/job.lock.7` or `/leaderElection`.
const LOCK_WORDS: [&str; 9] =
    ["lock", "locks", "mutex", "leader", "elect", "election", "elections", "master", "primary"];

/// Returns whether the key has a lease and is named like a lock. etcd's own locks and elections end in their lease's ID.
pub fn is_lock(kv: &KeyValue) -> bool {
    let is_same_word = |left: &u8, right: &u8| {
        left.is_ascii_alphabetic()
            && right.is_ascii_alphabetic()
            && !(left.is_ascii_lowercase() && right.is_ascii_uppercase())
    };
    let is_lock_word = |word: &[u8]| LOCK_WORDS.iter().any(|lock| word.eq_ignore_ascii_case(lock.as_bytes()));

    let name = kv.key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let id = str::from_utf8(name).ok().and_then(|name| u64::from_str_radix(name, 16).ok());

    kv.lease != 0 && (id == Some(kv.lease.cast_unsigned()) || kv.key.chunk_by(is_same_word).any(is_lock_word))
}

impl Scope {
    /// Returns whether this is a Kubernetes object that decides an election.
    pub fn is_election(&self, kv: &KeyValue) -> bool {
        let may_have_leader = self.roots.locate(&kv.key).is_some_and(|object| {
            matches!((object.group, object.resource), (None, "configmaps") | (Some("services"), "endpoints"))
        });
        self.is_any_of(&kv.key, &["leases"])
            || (may_have_leader && self.object(kv).is_some_and(|object| object.has_leader))
    }

    /// Returns whether a controller would create an equivalent of the object.
    pub fn is_replaceable(&self, key: &[u8], object: &Lifecycle) -> bool {
        self.is_any_of(key, &REPLACEABLE) && object.owners.iter().any(|owner| owner.controller)
    }
}

pub(crate) fn is_churn(scope: &Scope, deletion: &Deletion, origin: &Deletion) -> bool {
    if scope.singles_out(&deletion.key) {
        let is_lock = deletion.may_be_lock() || scope.is_any_of(&deletion.key, &["leases"]);
        return is_lock && !scope.names(&deletion.key);
    }

    let is_replaced = !origin.grouping.is_bulk
        && origin.before.object.as_ref().is_some_and(|object| scope.is_replaceable(&origin.key, object));
    let is_caused_by_churn = is_replaced || is_short_lived(scope, origin);
    is_short_lived(scope, deletion) || (is_caused_by_churn && !may_lose_volume(scope, deletion, origin))
}

fn is_short_lived(scope: &Scope, deletion: &Deletion) -> bool {
    let is_transient = (deletion.before.object.is_some() || !deletion.has_value())
        && scope.is_any_of(&deletion.key, &TRANSIENT);
    // Even after an accident, another client may have taken a lock since.
    is_transient || deletion.may_be_lock() || (deletion.request.has_expired && !scope.includes_expired)
}

fn may_lose_volume(scope: &Scope, deletion: &Deletion, origin: &Deletion) -> bool {
    let mut controllers = origin.before.object.iter().flat_map(|object| &object.owners);
    scope.is_any_of(&deletion.key, &["persistentvolumeclaims"])
        && !controllers.any(|owner| STATELESS_CONTROLLERS.contains(&&*owner.kind))
}
