//! Compares the input of an import with the cluster.
//!
//! Keys are read one by one, in transactions. That needs no permission beyond those keys, and its time is linear. For
//! each page of a range, etcd would count all keys that follow. The reads need no common revision, because each write
//! is guarded by the revision of its own key.

use bytes::Bytes;
use client::Client;
use client::internal::with_prefix;
use client::proto::etcdserverpb::RangeRequest;
use client::proto::mvccpb::KeyValue;
use futures_util::stream::{self, StreamExt as _};
use history::{Keys, escaped};

use super::input::{Input, Wanted};
use super::invalid;
use crate::commands::revert::live::{TXN_KEYS, get_all};
use crate::commands::revert::plan::{Change, Plan, Skip};
use crate::commands::revert::schedule::{Schedule, request_bytes};
use crate::failure::Failure;
use crate::session::Settings;

const MAX_CONCURRENT_READS: usize = 8;
/// The default of a member's `--max-request-bytes`.
const DEFAULT_REQUEST_BYTES: usize = 1536 << 10;
/// An allowance for the encoding of a transaction, and for the header that a member adds.
const REQUEST_OVERHEAD_BYTES: usize = 128;

#[derive(Default)]
pub struct Comparison {
    pub plan: Plan,
    /// The number of keys that have the input's value already.
    pub unchanged: usize,
}

pub async fn compare(
    settings: &Settings,
    client: &Client,
    mut input: Input,
    prunes: bool,
) -> Result<Comparison, Failure> {
    if prunes {
        // These keys are read again below, because etcd 3.7 lists them without their leases.
        let (key, range_end) = with_prefix(input.prefix.clone());
        let request = RangeRequest { key, range_end, keys_only: true, ..RangeRequest::default() };
        for kv in settings.limited(client).call(request).await?.kvs {
            input.prune(kv.key);
        }
    }

    let now = read(settings, client, &input).await?;
    let mut comparison = Comparison::default();
    for (key, wanted) in input.keys {
        let current = now.get(&key);
        comparison.add(key, wanted, current);
    }

    let plan = &mut comparison.plan;
    require_small_changes(settings, &plan.changes)?;
    plan.schedule = Schedule::concurrent(&mut plan.changes);
    Ok(comparison)
}

/// Returns those keys of the input that exist and are not skipped.
async fn read(settings: &Settings, client: &Client, input: &Input) -> Result<Keys, client::Error> {
    let compared = input.keys.iter().filter(|(_, wanted)| !matches!(wanted, Wanted::Skipped(_)));
    let keys = Vec::from_iter(compared.map(|(key, _)| key.clone()));
    let reads =
        keys.chunks(TXN_KEYS).map(|batch| async move { get_all(&settings.limited(client), batch, 0).await });

    let mut answers = stream::iter(reads).buffer_unordered(MAX_CONCURRENT_READS);
    let mut found = Keys::new();
    while let Some(answer) = answers.next().await {
        found.extend(answer?);
    }
    Ok(found)
}

impl Comparison {
    fn add(&mut self, key: Bytes, wanted: Wanted, current: Option<&KeyValue>) {
        let then = match (wanted, current) {
            (Wanted::Skipped(skip), _) => return self.plan.skipped.push((key, skip)),
            (_, Some(kv)) if kv.lease != 0 => return self.plan.skipped.push((key, Skip::HasLease)),
            (Wanted::Value(value), Some(kv)) if kv.value == value => {
                self.unchanged += 1;
                return;
            }
            (Wanted::Value(value), _) => Some(KeyValue { key: key.clone(), value, ..KeyValue::default() }),
            (Wanted::Absent, Some(_)) => None,
            (Wanted::Absent, None) => return,
        };

        let mod_revision = current.map_or(0, |kv| kv.mod_revision);
        self.plan.changes.push(Change { key, then, mod_revision, is_forced: false, seniority: None });
    }
}

/// A member would refuse a large value only after other keys have been written.
fn require_small_changes(settings: &Settings, changes: &[Change]) -> Result<(), Failure> {
    let limit = match settings.options.max_send_bytes {
        0 => DEFAULT_REQUEST_BYTES,
        given => given,
    };

    match changes.iter().find(|change| request_bytes(change) + REQUEST_OVERHEAD_BYTES > limit) {
        Some(change) => Err(invalid(format!(
            "the key {} and its value do not fit into a request of {limit} bytes: leave the key out. If the members \
             have a higher --max-request-bytes, pass that flag to etcdctl too",
            escaped(&change.key)
        ))),
        None => Ok(()),
    }
}
