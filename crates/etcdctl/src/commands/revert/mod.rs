//! `backup revert`: resets the keys under a prefix to their earlier values, on a running cluster.
//!
//! The old values come from the cluster's history or, after a compaction, from its archive. The changes are shown
//! first. A key is written only if it has not changed since it was read, so that no newer write is lost. Quota
//! rules are never reverted: like users and roles, they are settings of the cluster.

mod decrypt;
mod past;

use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use cli::Flags;
use cli::text::lossy;
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::compare::CompareResult;
use client::proto::etcdserverpb::request_op::Request as Op;
use client::proto::mvccpb::KeyValue;
use client::proto::retcdpb::BackupReadRequest;
use client::{Client, Compare, Txn, delete, with_prefix};
use prefix_quota::is_rule_key;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::backup::is_json;
use crate::advice;
use crate::failure::{ERROR, Failure};
use crate::print::say;
use crate::session::{Session, Settings};

/// The maximum number of keys per transaction, below the default `--max-txn-ops`.
const MAX_TXN_KEYS: usize = 100;
/// The maximum size of a transaction, below the default `--max-request-bytes`.
const MAX_TXN_BYTES: usize = 1 << 20;

/// A key whose current state differs from its state at the point to revert to.
#[derive(Clone, Debug, PartialEq)]
struct Change {
    key: Bytes,
    /// The key and its value at the point to revert to, or `None` if the key did not exist then.
    then: Option<KeyValue>,
    /// The key's current modification revision; 0 if it does not exist.
    mod_revision: i64,
}

pub async fn revert(session: &mut Session) -> Result<(), Failure> {
    let flags = session.flags();
    let prefix = flags.bytes("prefix");
    let (is_dry, is_confirmed, overwrites) = (flags.bool("dry-run"), flags.bool("yes"), flags.bool("force"));
    let wanted = point(flags, &prefix)?;
    if !is_dry && !is_confirmed && !std::io::stdin().is_terminal() {
        return Err(Failure::arguments(
            "cannot ask for confirmation, because stdin is not a terminal: pass --yes, or --dry-run to see what would change",
        ));
    }
    let identities = decrypt::read_identities(&flags.text("identity"))?;
    let (settings, client) = session.open().await?;
    let is_json = is_json(&settings)?;
    let without_timeout = settings.limited_if_asked(&client);
    let then = past::read(&without_timeout, &wanted, identities).await?;
    let now = without_timeout.call(range(&wanted)).await?.kvs;
    let leases = settings.limited(&client).call(pb::LeaseLeasesRequest {}).await?.leases;
    let leases: BTreeSet<i64> = leases.into_iter().map(|lease| lease.id).collect();
    let (rules, changes): (Vec<_>, Vec<_>) =
        changes(then.kvs, now, &leases).into_iter().partition(|change| is_rule_key(&change.key));
    if !rules.is_empty() {
        advice::say(
            "Quota rules have changed since that point, and are not reverted. See: etcdctl quota list",
        );
    }
    let must_ask = !is_dry && !is_confirmed && !changes.is_empty();
    for change in &changes {
        let line = format!("{} {}", change.sign(), lossy(&change.key));
        if !is_json {
            say(line);
        } else if must_ask {
            eprintln!("{line}");
        }
    }
    let mut done = 0;
    let mut result = Ok(());
    if !is_dry && !changes.is_empty() && (!must_ask || confirm(changes.len()).await?) {
        result = write(&settings, &client, &changes, overwrites, &mut done).await;
    }
    if is_json {
        say(json(then.revision, is_dry, &changes, done));
    } else if changes.is_empty() {
        say(if rules.is_empty() { "Nothing changed since that point." } else { "No other key changed." });
    } else if done == changes.len() {
        say(format!("Reverted {done} {}", if done == 1 { "key" } else { "keys" }));
    } else if done > 0 {
        say(format!("Reverted only the first {done} of {} keys", changes.len()));
    }
    result
}

/// Writes the changes in batches. `done` counts the changes that the cluster has acknowledged, and is valid even after
/// an error.
async fn write(
    settings: &Settings,
    client: &Client,
    changes: &[Change],
    overwrites: bool,
    done: &mut usize,
) -> Result<(), Failure> {
    for batch in batches(changes) {
        let answer = settings.limited(client).txn(transaction(batch, overwrites)).await?;
        if !answer.succeeded {
            return Err(Failure::new(
                ERROR,
                format!(
                    "another client modified one of these keys during the revert, so {} of {} keys were not reverted: run the command again, or \
                     pass --force to overwrite such changes",
                    changes.len() - *done,
                    changes.len()
                ),
            ));
        }
        *done += batch.len();
    }
    Ok(())
}

/// Formats the result of a revert as JSON. Keys are base64-encoded, as in the JSON output of other commands. `reverted`
/// is the number of changes, from the start of the list, that were written.
fn json(revision: i64, is_dry: bool, changes: &[Change], reverted: usize) -> String {
    let change = |change: &Change| {
        let action = match change.sign() {
            '+' => "create",
            '-' => "delete",
            _ => "update",
        };
        format!("{{\"key\":\"{}\",\"action\":\"{action}\"}}", BASE64_STANDARD.encode(&change.key))
    };
    let changes = changes.iter().map(change).collect::<Vec<_>>().join(",");
    format!("{{\"revision\":{revision},\"dryRun\":{is_dry},\"changes\":[{changes}],\"reverted\":{reverted}}}")
}

/// Builds the read request from the flags.
fn point(flags: &Flags, prefix: &[u8]) -> Result<BackupReadRequest, Failure> {
    let (key, range_end) = with_prefix(prefix.to_vec());
    let mut wanted = BackupReadRequest { key, range_end, ..BackupReadRequest::default() };
    let given: Vec<_> =
        ["to-revision", "to-time", "to-mark"].into_iter().filter(|name| flags.is_given(name)).collect();
    match given[..] {
        ["to-revision"] => wanted.revision = i64::try_from(flags.uint("to-revision")).unwrap_or(i64::MAX),
        ["to-time"] => {
            let text = flags.text("to-time");
            let refuse = |reason| Failure::arguments(format!("--to-time {reason}"));
            wanted.time = cli::time::millis(&text).map_err(refuse)?;
        }
        ["to-mark"] => wanted.mark = flags.text("to-mark"),
        _ => {
            return Err(Failure::arguments(
                "specify the target with exactly one of --to-revision, --to-time and --to-mark",
            ));
        }
    }
    if wanted.revision == 0 && wanted.time == 0 && wanted.mark.is_empty() {
        return Err(Failure::arguments(format!("--{}: the value must not be zero or empty", given[0])));
    }
    Ok(wanted)
}

fn range(wanted: &BackupReadRequest) -> pb::RangeRequest {
    let (key, range_end) = (wanted.key.clone(), wanted.range_end.clone());
    pb::RangeRequest { key, range_end, ..pb::RangeRequest::default() }
}

/// Returns the changes that turn `now` into `then`. A key whose lease has expired is not restored, because it would
/// have been deleted by now.
fn changes(then: Vec<KeyValue>, now: Vec<KeyValue>, leases: &BTreeSet<i64>) -> Vec<Change> {
    let lives = |kv: &KeyValue| kv.lease == 0 || leases.contains(&kv.lease);
    let mut then: BTreeMap<Bytes, KeyValue> =
        then.into_iter().filter(lives).map(|kv| (kv.key.clone(), kv)).collect();
    let mut changes = Vec::new();
    for KeyValue { key, value, lease, mod_revision, .. } in now {
        let then = then.remove(&key);
        if then.as_ref().is_none_or(|then| then.value != value || then.lease != lease) {
            changes.push(Change { key, then, mod_revision });
        }
    }
    let gone = then.into_iter().map(|(key, then)| Change { key, then: Some(then), mod_revision: 0 });
    changes.extend(gone);
    changes.sort_by(|one, other| one.key.cmp(&other.key));
    changes
}

impl Change {
    /// Returns `+` if the key is re-created, `-` if it is deleted, and `~` if it is updated.
    fn sign(&self) -> char {
        match (&self.then, self.mod_revision) {
            (None, _) => '-',
            (Some(_), 0) => '+',
            (Some(_), _) => '~',
        }
    }

    fn len(&self) -> usize {
        // The key counts twice, because it appears in both the transaction's comparison and its write.
        2 * self.key.len() + self.then.as_ref().map_or(0, |then| then.value.len())
    }
}

/// Splits the changes into batches that each fit into one transaction.
fn batches(changes: &[Change]) -> Vec<&[Change]> {
    let (mut parts, mut start, mut bytes) = (Vec::new(), 0, 0);
    for (position, change) in changes.iter().enumerate() {
        if position > start && (position - start == MAX_TXN_KEYS || bytes + change.len() > MAX_TXN_BYTES) {
            parts.push(&changes[start..position]);
            (start, bytes) = (position, 0);
        }
        bytes += change.len();
    }
    parts.push(&changes[start..]);
    parts
}

fn transaction(changes: &[Change], overwrites: bool) -> Txn {
    let mut txn = Txn::new();
    for Change { key, then, mod_revision: seen } in changes {
        if !overwrites {
            txn = txn.when(Compare::mod_revision(key.clone(), CompareResult::Equal, *seen));
        }
        txn = match then {
            Some(KeyValue { value, lease, .. }) => {
                let (key, value, lease) = (key.clone(), value.clone(), *lease);
                txn.and_then(Op::RequestPut(pb::PutRequest {
                    key,
                    value,
                    lease,
                    ..pb::PutRequest::default()
                }))
            }
            None => txn.and_then(Op::RequestDeleteRange(delete(key.clone()))),
        };
    }
    txn
}

/// Asks for confirmation. The answer is read on another thread, so that signals are still handled.
async fn confirm(keys: usize) -> Result<bool, Failure> {
    eprint!("Revert these {keys} keys? [y/N] ");
    let mut line = String::new();
    let read = BufReader::new(tokio::io::stdin()).read_line(&mut line).await;
    read.map_err(|error| Failure::new(ERROR, error))?;
    Ok(["y", "yes"].contains(&line.trim().to_lowercase().as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(key: &'static str, value: &'static str, lease: i64, mod_revision: i64) -> KeyValue {
        KeyValue { key: key.into(), value: value.into(), lease, mod_revision, ..KeyValue::default() }
    }

    #[test]
    fn only_what_differs_is_written() {
        let then = vec![kv("a", "1", 0, 2), kv("b", "1", 0, 3), kv("gone", "1", 7, 4), kv("over", "1", 8, 5)];
        let now = vec![kv("a", "1", 0, 2), kv("b", "2", 0, 9), kv("new", "1", 0, 10)];
        let found = changes(then, now, &BTreeSet::from([7]));
        let signs: Vec<_> = found.iter().map(|change| (change.sign(), &change.key[..])).collect();
        assert_eq!(signs, [('~', &b"b"[..]), ('+', b"gone"), ('-', b"new")]);
        assert_eq!(found.iter().map(|change| change.mod_revision).collect::<Vec<_>>(), [9, 0, 10]);
    }

    #[test]
    fn transactions_are_as_large_as_servers_take_them() {
        let change = |bytes: usize| Change {
            key: "k".into(),
            then: Some(KeyValue { value: vec![0; bytes].into(), ..KeyValue::default() }),
            mod_revision: 0,
        };
        let lengths = |changes: &[Change]| batches(changes).iter().map(|part| part.len()).collect::<Vec<_>>();
        assert_eq!(lengths(&vec![change(1); 250]), [100, 100, 50]);
        assert_eq!(lengths(&[change(600_000), change(600_000), change(2_000_000), change(1)]), [1, 1, 1, 1]);
    }
}
