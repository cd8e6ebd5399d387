//! Asks for confirmation, and writes the changes of a plan in guarded transactions.

use std::io::IsTerminal as _;

use cli::Flags;
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::compare::CompareResult;
use client::proto::etcdserverpb::request_op::Request as Op;
use client::{Client, Compare, Txn, delete, put};
use history::Revisions;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::failed;
use super::plan::Change;
use crate::failure::Failure;
use crate::session::Settings;

/// The maximum number of keys per transaction, below the default `--max-txn-ops`.
const MAX_TXN_KEYS: usize = 100;
/// The maximum size of a transaction, below the default `--max-request-bytes`.
const MAX_TXN_BYTES: usize = 1 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Consent {
    DryRun,
    Ask,
    Given,
}

impl Consent {
    pub fn from_flags(flags: &Flags) -> Result<Self, Failure> {
        match (flags.bool("dry-run"), flags.bool("yes")) {
            (true, _) => Ok(Self::DryRun),
            (_, true) => Ok(Self::Given),
            _ if std::io::stdin().is_terminal() => Ok(Self::Ask),
            _ => Err(Failure::arguments(
                "cannot ask for confirmation, because stdin is not a terminal: pass --yes, or --dry-run to see what would change",
            )),
        }
    }

    /// Returns whether to write.
    pub async fn obtain(self, question: &str) -> Result<bool, Failure> {
        if self != Self::Ask {
            return Ok(self == Self::Given);
        }

        Ok(["y", "yes"].contains(&&*ask(&format!("{question} [y/N]")).await?))
    }
}

/// Returns the answer in lower case. It is read on another thread, so that signals are still handled.
pub async fn ask(question: &str) -> Result<String, Failure> {
    eprint!("{question} ");
    let mut line = String::new();
    BufReader::new(tokio::io::stdin()).read_line(&mut line).await.map_err(failed)?;
    Ok(line.trim().to_lowercase())
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Guard {
    /// A transaction fails if one of its keys has changed since it was read.
    Unchanged,
    None,
}

/// What the cluster has acknowledged. It is valid even after an error.
#[derive(Default)]
pub struct Written {
    /// The number of changes, from the start of the list.
    pub keys: usize,
    pub revisions: Option<Revisions>,
}

impl Written {
    pub async fn write(
        &mut self,
        settings: &Settings,
        client: &Client,
        changes: &[Change],
        guard: Guard,
    ) -> Result<(), Failure> {
        for batch in batches(changes) {
            let answer = settings.limited(client).txn(transaction(batch, guard)).await.map_err(explain)?;
            if !answer.succeeded {
                return Err(failed(format!(
                    "another client modified one of these keys after the preview, so {} of {} keys were not written: run the command again",
                    changes.len() - self.keys,
                    changes.len()
                )));
            }

            let last = answer.header.unwrap_or_default().revision;
            self.revisions =
                Some(Revisions { first: self.revisions.map_or(last, |earlier| earlier.first), last });
            self.keys += batch.len();
        }
        Ok(())
    }
}

fn explain(error: client::Error) -> Failure {
    match error.is_server("too many operations in txn request") {
        true => {
            failed(format!("{error}: select fewer keys at a time, or raise --max-txn-ops to {MAX_TXN_KEYS}"))
        }
        false => error.into(),
    }
}

fn size(change: &Change) -> usize {
    // The key counts twice, because it appears in both the transaction's comparison and its write.
    2 * change.key.len() + change.then.as_ref().map_or(0, |then| then.value.len())
}

/// Splits the changes into batches that each fit into one transaction.
pub fn batches(changes: &[Change]) -> Vec<&[Change]> {
    let (mut parts, mut start, mut bytes) = (Vec::new(), 0, 0);
    for (position, change) in changes.iter().enumerate() {
        if position > start && (position - start == MAX_TXN_KEYS || bytes + size(change) > MAX_TXN_BYTES) {
            parts.push(&changes[start..position]);
            (start, bytes) = (position, 0);
        }
        bytes += size(change);
    }
    parts.push(&changes[start..]);
    parts
}

fn transaction(changes: &[Change], guard: Guard) -> Txn {
    let mut txn = Txn::new();
    for Change { key, then, mod_revision, .. } in changes {
        if guard == Guard::Unchanged {
            txn = txn.when(Compare::mod_revision(key.clone(), CompareResult::Equal, *mod_revision));
        }
        txn = txn.and_then(match then {
            Some(then) => {
                Op::RequestPut(pb::PutRequest { lease: then.lease, ..put(key.clone(), then.value.clone()) })
            }
            None => Op::RequestDeleteRange(delete(key.clone())),
        });
    }
    txn
}

#[cfg(test)]
mod tests {
    use client::proto::mvccpb::KeyValue;

    use super::*;

    #[test]
    fn transactions_are_as_large_as_servers_take_them() {
        let change = |bytes: usize| Change {
            key: "k".into(),
            then: Some(KeyValue { value: vec![0; bytes].into(), ..KeyValue::default() }),
            mod_revision: 0,
            is_forced: false,
        };
        let lengths = |changes: &[Change]| batches(changes).iter().map(|part| part.len()).collect::<Vec<_>>();
        assert_eq!(lengths(&vec![change(1); 250]), [100, 100, 50]);
        assert_eq!(lengths(&[change(600_000), change(600_000), change(2_000_000), change(1)]), [1, 1, 1, 1]);
    }
}
