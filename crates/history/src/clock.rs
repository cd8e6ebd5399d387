//! Dates revisions by the Lease objects that Kubernetes renews every few seconds.
//!
//! These times come from the clocks of clients. They are only shown, and never select or group anything.

use std::cell::OnceCell;

use backup::Moment;
use prost::Message as _;
use proto::mvccpb::KeyValue;

use crate::decode_object;

/// After this many revisions, a renewal says too little about the time.
const MAX_AGE_REVISIONS: i64 = 1_000;

/// A write of a Lease object. Most are never decoded.
pub(crate) struct Renewal {
    revision: i64,
    record: Vec<u8>,
    time: OnceCell<Option<Moment>>,
}

impl Renewal {
    pub fn new(revision: i64, record: &[u8]) -> Self {
        Self { revision, record: record.to_vec(), time: OnceCell::new() }
    }

    pub fn time_of(&self, later_revision: i64) -> Option<Moment> {
        if later_revision - self.revision > MAX_AGE_REVISIONS {
            return None;
        }
        *self.time.get_or_init(|| time_in(&KeyValue::decode(&self.record[..]).ok()?, "/spec/renewTime"))
    }
}

pub(crate) fn deletion_time(kv: &KeyValue) -> Option<Moment> {
    time_in(kv, "/metadata/deletionTimestamp")
}

fn time_in(kv: &KeyValue, field: &str) -> Option<Moment> {
    let time = serde_json::from_value(decode_object(kv)?.pointer_mut(field)?.take()).ok()?;
    (time > Moment::default()).then_some(time)
}
