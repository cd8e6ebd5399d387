//! Clients that remember which of their writes were acknowledged.
//!
//! Each writer owns its keys and writes increasing numbers. It alternates between a single put, a deletion followed by
//! re-creation, and a transaction on two keys, which must be applied atomically. After a crash, every key must hold at
//! least the last acknowledged number, and at most the number that was in flight.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use anyhow::{Context, ensure};
use bench::wire::{Channel, Method, Status};
use proto::etcdserverpb::{PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use proto::mvccpb::KeyValue;

use crate::cluster::{Cluster, POLL_INTERVAL, WAIT_TIMEOUT};
use crate::member::Member;
use crate::scripts::{delete_op, put, put_op};

/// One writer's record of the writes that it has sent and of those that were acknowledged.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    /// The writer's number, which is part of its keys.
    pub number: usize,
    /// For each of the four kinds of write, the last acknowledged number, or 0 for none. A write's kind is its number
    /// modulo 4.
    pub acknowledged: [u64; 4],
    /// Revision of the last acknowledged write.
    pub revision: i64,
    /// The number in the most recently sent write.
    pub sent: u64,
    /// The number of acknowledged writes, for the test's log.
    pub count: u64,
}

impl Ledger {
    fn key(&self, half: &str) -> String {
        format!("writer/{:03}/{half}", self.number)
    }

    /// Writes until a call fails, and returns the number of writes that were acknowledged.
    pub async fn write(&mut self, authority: &str, acknowledged_by_all: Rc<Cell<u64>>) -> u64 {
        let before = self.count;
        // An error is expected, because each round ends with the server being stopped.
        let _: Result<(), Status> = self.write_until_failure(authority, &acknowledged_by_all).await;
        self.count - before
    }

    async fn write_until_failure(&mut self, authority: &str, total: &Cell<u64>) -> Result<(), Status> {
        let channel = Channel::connect(authority).await?;
        let refuse = |error: anyhow::Error| Status { code: 3, message: error.to_string() };
        let put_method = Method::new(authority, "/etcdserverpb.KV/Put").map_err(refuse)?;
        let txn_method = Method::new(authority, "/etcdserverpb.KV/Txn").map_err(refuse)?;
        loop {
            let number = self.sent + 1;
            self.sent = number;
            let value = number.to_string();
            let header = match number % 4 {
                0 => {
                    let answer: PutResponse =
                        channel.call(&put_method, &put(&self.key("single"), &value)).await?;
                    answer.header
                }
                1 => {
                    let ops = vec![delete_op(&self.key("reborn"), ""), put_op(&self.key("other"), &value)];
                    let request = TxnRequest { success: ops, ..Default::default() };
                    let answer: TxnResponse = channel.call(&txn_method, &request).await?;
                    answer.header
                }
                2 => {
                    let answer: PutResponse =
                        channel.call(&put_method, &put(&self.key("reborn"), &value)).await?;
                    answer.header
                }
                _ => {
                    let ops = vec![put_op(&self.key("left"), &value), put_op(&self.key("right"), &value)];
                    let request = TxnRequest { success: ops, ..Default::default() };
                    let answer: TxnResponse = channel.call(&txn_method, &request).await?;
                    answer.header
                }
            };
            self.revision = header.map_or(0, |header| header.revision);
            self.acknowledged[(number % 4) as usize] = number;
            self.count += 1;
            total.set(total.get() + 1);
        }
    }

    /// Checks the server's keys against the acknowledged writes.
    pub fn check(&self, kvs: &BTreeMap<String, KeyValue>) -> anyhow::Result<()> {
        let read = |half: &str| -> anyhow::Result<Option<u64>> {
            let Some(kv) = kvs.get(&self.key(half)) else { return Ok(None) };
            let text = std::str::from_utf8(&kv.value)?;
            Ok(Some(text.parse().with_context(|| format!("{} holds {text:?}", self.key(half)))?))
        };
        let (left, right) = (read("left")?, read("right")?);
        ensure!(left == right, "writer {}: partial transaction: {left:?} and {right:?}", self.number);
        for (half, remainder) in [("single", 0), ("other", 1), ("left", 3)] {
            let found = read(half)?;
            let due = self.acknowledged_of(remainder);
            ensure!(
                found >= due,
                "writer {}: {half} holds {found:?}, but {due:?} was acknowledged",
                self.number
            );
            let latest = last_with_remainder(self.sent, remainder as u64);
            ensure!(found <= latest, "writer {}: {half} holds {found:?}, which was never sent", self.number);
        }
        self.check_reborn(read("reborn")?, read("other")?)
    }

    /// Checks the key `reborn`, which is deleted by the write that sets `other` and re-created by the next write.
    fn check_reborn(&self, reborn: Option<u64>, other: Option<u64>) -> anyhow::Result<()> {
        let created = self.acknowledged_of(2);
        match reborn {
            Some(found) => {
                ensure!(
                    created.is_none_or(|due| found >= due),
                    "writer {}: the key `reborn` holds {found}, which is older than an acknowledged write",
                    self.number
                );
                ensure!(
                    other < Some(found),
                    "writer {}: partial transaction: it wrote the key `other` but did not delete `reborn`",
                    self.number
                );
            }
            None => ensure!(
                created.is_none() || other > created,
                "writer {}: the key `reborn` is missing, but {created:?} was acknowledged",
                self.number
            ),
        }
        Ok(())
    }

    fn acknowledged_of(&self, remainder: usize) -> Option<u64> {
        Some(self.acknowledged[remainder]).filter(|number| *number > 0)
    }
}

/// Returns the largest positive number up to `bound` that has this remainder modulo 4.
fn last_with_remainder(bound: u64, remainder: u64) -> Option<u64> {
    let back = (bound + 4 - remainder) % 4;
    bound.checked_sub(back).filter(|number| *number > 0)
}

/// Kills a member while clients write through every member. Returns when the others have acknowledged further writes.
pub fn kill_under_load(cluster: &mut Cluster, victim: usize) -> anyhow::Result<Vec<Ledger>> {
    const WRITERS: usize = 6;
    const WRITES: u64 = 400;

    let authorities: Vec<String> = cluster.members.iter().map(Member::authority).collect();
    let total = Rc::new(Cell::new(0));
    let mut ledgers: Vec<Ledger> =
        (0..WRITERS).map(|number| Ledger { number, ..Ledger::default() }).collect();

    let writers = ledgers.iter_mut().zip(authorities.iter().cycle()).map(async |(ledger, authority)| {
        // A write that the kill has interrupted fails, and its client connects again.
        loop {
            ledger.write(authority, total.clone()).await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    });
    let await_writes = async |what| {
        let goal = total.get() + WRITES;
        waiting::Wait::up_to(WAIT_TIMEOUT)
            .every(POLL_INTERVAL)
            .until(what, async || total.get() >= goal)
            .await;
    };
    let kill = async {
        await_writes("writes are acknowledged").await;
        cluster.members[victim].kill()?;
        await_writes("writes are acknowledged after the kill").await;
        anyhow::Ok(())
    };

    crate::block_on(async {
        tokio::select! {
            killed = kill => killed,
            _ = futures_util::future::join_all(writers) => unreachable!("the writers never end"),
        }
    })?;
    Ok(ledgers)
}

/// Returns all keys of the writers, and the store's revision.
pub async fn read_all(authority: &str) -> anyhow::Result<(BTreeMap<String, KeyValue>, i64)> {
    let channel = Channel::connect(authority).await?;
    let method = Method::new(authority, "/etcdserverpb.KV/Range")?;
    let request = RangeRequest { key: "writer/".into(), range_end: "writer0".into(), ..Default::default() };
    let answer: RangeResponse = channel.call(&method, &request).await?;
    let kvs = answer.kvs.into_iter().map(|kv| (String::from_utf8_lossy(&kv.key).into_owned(), kv)).collect();
    Ok((kvs, answer.header.map_or(0, |header| header.revision)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(value: u64) -> KeyValue {
        KeyValue { value: value.to_string().into(), ..Default::default() }
    }

    #[test]
    fn lost_writes_and_partial_transactions_are_detected() {
        let ledger = Ledger { number: 1, acknowledged: [8, 5, 6, 7], sent: 9, ..Default::default() };
        let key = |half: &str| format!("writer/001/{half}");
        let good = BTreeMap::from([
            (key("single"), kv(8)),
            (key("other"), kv(5)),
            (key("reborn"), kv(6)),
            (key("left"), kv(7)),
            (key("right"), kv(7)),
        ]);
        ledger.check(&good).unwrap();
        let mut later = good.clone();
        later.insert(key("other"), kv(9));
        later.remove(&key("reborn"));
        ledger.check(&later).unwrap();
        for (half, value) in
            [("single", Some(4)), ("right", Some(3)), ("reborn", None), ("left", None), ("single", Some(12))]
        {
            let mut bad = good.clone();
            match value {
                Some(value) => drop(bad.insert(key(half), kv(value))),
                None => drop(bad.remove(&key(half))),
            }
            assert!(ledger.check(&bad).is_err(), "{half} {value:?}");
        }
        assert_eq!(last_with_remainder(3, 0), None);
        assert_eq!(last_with_remainder(3, 3), Some(3));
        assert_eq!(last_with_remainder(1, 3), None);
        assert_eq!(last_with_remainder(9, 2), Some(6));
    }
}
