//! Dates revisions by the Lease objects that Kubernetes renews every few seconds.
//!
//! These times come from the clocks of clients. They are only shown, and never select or group anything.

use backup::Moment;
use proto::mvccpb::KeyValue;

use crate::decode_object;

/// After this many revisions, a renewal says too little about the time.
const MAX_AGE_REVISIONS: i64 = 1_000;

/// `lease` is the last write of a Lease object before `revision`.
pub(crate) fn time_of(revision: i64, lease: &KeyValue) -> Option<Moment> {
    if revision - lease.mod_revision > MAX_AGE_REVISIONS { None } else { time_in(lease, "/spec/renewTime") }
}

pub(crate) fn deletion_time(kv: &KeyValue) -> Option<Moment> {
    time_in(kv, "/metadata/deletionTimestamp")
}

fn time_in(kv: &KeyValue, field: &str) -> Option<Moment> {
    let time = serde_json::from_value(decode_object(kv)?.pointer_mut(field)?.take()).ok()?;
    (time > Moment::default()).then_some(time)
}
