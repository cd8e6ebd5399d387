//! Asks for confirmation, and writes the changes of a plan in guarded transactions.

use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::sync::Once;
use std::time::Duration;

use bytes::Bytes;
use cli::Flags;
use cli::terminal::is_yes;
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::compare::CompareResult;
use client::proto::etcdserverpb::request_op::Request;
use client::{Client, Condition, Error, Op, Txn};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use history::{Revisions, escaped};
use prefix_quota::RATE_REFUSAL;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::failed;
use super::plan::{Change, Plan};
use super::schedule::MAX_TXN_KEYS;
use crate::failure::Failure;
use crate::session::Settings;

/// Concurrent transactions share an fsync. One at a time, 10,000 objects would take minutes on a network disk.
const MAX_CONCURRENT_TXNS: usize = 16;
/// Without a terminal, a line reports each multiple of this many keys.
const PROGRESS_KEYS: usize = 2_000;
/// The pause after a write rate has refused a transaction. Members save up at least this much of an unused rate.
const RATE_PAUSE: Duration = Duration::from_secs(1);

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

        Ok(is_yes(&ask(&format!("{question} [y/N]")).await?))
    }
}

/// Returns the answer in lower case. It is read on another thread, so that signals are still handled.
pub async fn ask(question: &str) -> Result<String, Failure> {
    eprint!("{question} ");
    let mut line = String::new();
    BufReader::new(tokio::io::stdin()).read_line(&mut line).await.map_err(failed)?;
    Ok(line.trim().to_lowercase())
}

/// What the cluster has acknowledged. It is valid even after an error.
#[derive(Default)]
pub struct Written {
    pub keys: usize,
    pub revisions: Option<Revisions>,
    /// The dispensable objects that Kubernetes has written first.
    pub superseded: BTreeSet<Bytes>,
}

impl Written {
    pub async fn write(&mut self, settings: &Settings, client: &Client, plan: &Plan) -> Result<(), Failure> {
        for concurrent in plan.schedule.stages.iter().flat_map(|stage| stage.chunks(MAX_CONCURRENT_TXNS)) {
            let mut answers = FuturesUnordered::from_iter(concurrent.iter().map(|txn| async move {
                let changes = &plan.changes[txn.changes.clone()];
                (txn, changes, send(settings, client, transaction(plan, changes)).await)
            }));

            // After a failure, the other answers are still counted.
            let earlier_keys = self.keys;
            let mut result = Ok(());
            let mut has_conflict = false;
            while let Some((txn, changes, answer)) = answers.next().await {
                match answer {
                    Ok(answer) if answer.succeeded => {
                        let new = Revisions::only(answer.header.unwrap_or_default().revision);
                        self.revisions = Some(self.revisions.map_or(new, |earlier| earlier.spanning(new)));
                        self.keys += changes.len();
                    }
                    Ok(_) if txn.is_dispensable => self.add_superseded(changes),
                    Ok(_) => has_conflict = true,
                    Err(error) if error.is_server("too many operations in txn request") => {
                        let advice = "select fewer keys at a time, or raise --max-txn-ops";
                        result = Err(failed(format!("{error}: {advice} to {MAX_TXN_KEYS}")));
                    }
                    Err(error) => result = Err(error.into()),
                }
            }

            result?;
            if has_conflict {
                return Err(failed(format!(
                    "another client modified one of these keys after the preview, so {} of {} keys were not written: run the command again",
                    plan.changes.len() - self.keys,
                    plan.changes.len()
                )));
            }
            self.show_progress(earlier_keys, plan);
        }

        assert!(self.is_all_of(plan), "each change is scheduled once");
        Ok(())
    }

    pub fn is_all_of(&self, plan: &Plan) -> bool {
        self.keys + self.superseded.len() == plan.changes.len()
    }

    fn add_superseded(&mut self, changes: &[Change]) {
        cli::progress::clear();
        for Change { key, .. } in changes {
            eprintln!("= {}   left to Kubernetes, which manages it and has just changed it", escaped(key));
            self.superseded.insert(key.clone());
        }
    }

    fn show_progress(&self, earlier_keys: usize, plan: &Plan) {
        if self.is_all_of(plan) {
            return;
        }

        let line = format!("writing: {} of {} keys", self.keys, plan.changes.len());
        if std::io::stderr().is_terminal() {
            cli::progress::show(&line);
        } else if earlier_keys / PROGRESS_KEYS < self.keys / PROGRESS_KEYS {
            eprintln!("{line}");
        }
    }
}

/// Repeats a transaction for as long as a write rate refuses it. A refused one was not applied.
async fn send(settings: &Settings, client: &Client, txn: Txn) -> Result<pb::TxnResponse, Error> {
    static NOTICE: Once = Once::new();

    loop {
        match settings.limited(client).kv().txn(txn.clone()).await {
            Err(Error::Rpc { message, .. }) if message.starts_with(RATE_REFUSAL) => {
                NOTICE.call_once(|| {
                    crate::advice::say(
                        "A quota rule limits the write rate here, so this command waits. If other clients use up the rate, \
                         stop them, or it may never finish. To find them, run as root: etcdctl top",
                    );
                });
                tokio::time::sleep(RATE_PAUSE).await;
            }
            answer => return answer,
        }
    }
}

/// It fails if one of the keys has changed since it was read. For an unguarded plan, only a new lease counts.
fn transaction(plan: &Plan, changes: &[Change]) -> Txn {
    let mut txn = Txn::new();
    for Change { key, then, mod_revision, .. } in changes {
        txn = txn.when(match plan.is_unguarded {
            true => Condition::lease(key, CompareResult::Equal, 0),
            false => Condition::mod_revision(key, CompareResult::Equal, *mod_revision),
        });
        txn = txn.and_then(match then {
            Some(then) => {
                Request::RequestPut(pb::PutRequest { lease: then.lease, ..Op::put(key, &then.value) })
            }
            None => Request::RequestDeleteRange(Op::delete(key)),
        });
    }
    txn
}
