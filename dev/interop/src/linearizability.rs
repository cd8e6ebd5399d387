//! Checks recorded client calls for linearizability.
//!
//! A general checker searches for an order of all calls that explains every response. Here the responses provide the
//! order, because each one names the revision at which it was valid. [`check`] therefore only has to verify that order:
//! - It respects real time. A call that starts after another has returned is ordered after it: a write has a higher
//!   revision, and a read does not have a lower one.
//! - It explains the responses. Each write is in the history at its revision, and each read and comparison matches the
//!   history at its revision.
//! - A call with an unknown outcome took effect at most once. It did not take effect before it was sent, or after a
//!   write that was sent long after its client gave up ([`LATE`]).
//! - The history contains no change that was not requested.
//!
//! The [`History`] consists of the events of a watch on all keys, and must match a naive model of revisions and
//! versions. Values are unique, so a value identifies the call that wrote it.
//!
//! Serializable reads may be stale, but each must be correct for its revision.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};

/// The time after which a failed write must no longer take effect. It is the server's request timeout, plus the time
/// that a message can be in flight to the leader before its connection is considered broken.
pub const LATE: Duration = Duration::from_secs(12);

/// A client operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// A put of a unique value.
    Put { key: Bytes, value: Bytes },
    /// A put if the key still has the expected modification revision, and otherwise a read of the key.
    Swap {
        key: Bytes,
        /// The modification revision that the key must have, or 0 if the key must not exist.
        expected: i64,
        value: Bytes,
    },
    /// A deletion of one key.
    Delete { key: Bytes },
    /// A read of `[key, end)`, or of one key if `end` is empty.
    Read {
        key: Bytes,
        end: Bytes,
        /// Whether a stale result is acceptable.
        serializable: bool,
    },
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// The put, swap or deletion changed the store.
    Written,
    /// The key to delete did not exist.
    NothingThere,
    /// The comparison failed. Holds the current state of the key.
    Different(Option<KeyValue>),
    Kvs(Vec<KeyValue>),
}

/// A call and its result.
#[derive(Clone, Debug)]
pub struct Call {
    pub client: usize,
    /// The `host:port` of the member that received the call.
    pub member: String,
    /// The requested operation.
    pub op: Op,
    /// The time at which the call was sent.
    pub called: Duration,
    /// The time at which the response arrived or the client gave up.
    pub returned: Duration,
    /// The revision and the result, or the error. After an error, the operation may have taken effect or may still do
    /// so.
    pub answer: Result<(i64, Answer), String>,
}

/// All changes of the store, in order.
#[derive(Debug, Default)]
pub struct History {
    /// The events, as a watcher receives them.
    pub events: Vec<Event>,
    keys: BTreeMap<Bytes, Vec<(i64, Option<KeyValue>)>>,
}

impl History {
    /// Builds the history from all events since the first revision.
    ///
    /// # Errors
    /// The events violate the rules for revisions and versions.
    pub fn new(events: Vec<Event>) -> anyhow::Result<Self> {
        let mut history = Self { keys: BTreeMap::new(), events: Vec::new() };
        let mut last = 1;
        for event in events {
            let kv = event.kv.clone().context("an event has no key")?;
            let revision = kv.mod_revision;
            ensure!(revision == last || revision == last + 1, "revision {revision} follows {last}");
            last = revision;
            let versions = history.keys.entry(kv.key.clone()).or_default();
            let before = versions.last().and_then(|(_, kv)| kv.as_ref());
            if event.r#type() == EventType::Delete {
                ensure!(before.is_some(), "revision {revision} deletes {:?}, which did not exist", kv.key);
                versions.push((revision, None));
            } else {
                let created = before.map_or(revision, |before| before.create_revision);
                let version = before.map_or(1, |before| before.version + 1);
                ensure!(
                    (kv.create_revision, kv.version) == (created, version),
                    "revision {revision} should have version {version} and create revision {created}: {kv:?}"
                );
                versions.push((revision, Some(kv)));
            }
            history.events.push(event);
        }
        Ok(history)
    }

    /// Returns the last revision.
    pub fn revision(&self) -> i64 {
        self.events.last().and_then(|event| event.kv.as_ref()).map_or(1, |kv| kv.mod_revision)
    }

    /// Returns the state of a key at a revision.
    pub fn at(&self, key: &Bytes, revision: i64) -> Option<&KeyValue> {
        let versions = self.keys.get(key)?;
        let later = versions.partition_point(|(changed, _)| *changed <= revision);
        versions.get(later.checked_sub(1)?)?.1.as_ref()
    }

    /// Returns the change of the key at exactly this revision: `None` if there is none, or `Some(None)` for a deletion.
    fn change(&self, key: &Bytes, revision: i64) -> Option<Option<&KeyValue>> {
        let versions = self.keys.get(key)?;
        let index = versions.binary_search_by_key(&revision, |(changed, _)| *changed).ok()?;
        Some(versions[index].1.as_ref())
    }

    fn range(&self, key: &Bytes, end: &Bytes, revision: i64) -> Vec<&KeyValue> {
        if end.is_empty() {
            return self.at(key, revision).into_iter().collect();
        }
        let keys = self.keys.range(key.clone()..end.clone()).map(|(key, _)| key);
        keys.filter_map(|key| self.at(key, revision)).collect()
    }

    /// Returns the revision at which this value was written to this key.
    fn written(&self, key: &Bytes, value: &Bytes) -> Option<i64> {
        let versions = self.keys.get(key)?;
        versions.iter().find(|(_, kv)| kv.as_ref().is_some_and(|kv| kv.value == *value)).map(|(at, _)| *at)
    }
}

/// Counts of the checked calls, for a test's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub writes: usize,
    /// Reads that got a response, including swaps whose comparison failed.
    pub reads: usize,
    /// Calls without a response.
    pub unknown: usize,
    /// Writes without a response that took effect anyway.
    pub happened: usize,
}

/// Checks the calls of all clients. Their keys begin with `prefix`, and no other client may write such keys.
///
/// # Errors
/// The responses are not linearizable.
pub fn check(calls: &[Call], history: &History, prefix: &str) -> anyhow::Result<Summary> {
    let mut summary = Summary::default();
    for call in calls {
        check_response(call, history, &mut summary).with_context(|| format!("{call:?}"))?;
    }
    check_real_time_order(calls, history)?;
    check_no_late_writes(calls, history)?;
    check_all_changes_requested(calls, history, prefix)?;
    Ok(summary)
}

/// Checks that the response agrees with the history.
fn check_response(call: &Call, history: &History, summary: &mut Summary) -> anyhow::Result<()> {
    let Ok((revision, answer)) = &call.answer else {
        summary.unknown += 1;
        summary.happened += usize::from(effect_revision(call, history).is_some());
        return Ok(());
    };
    let revision = *revision;
    ensure!(
        revision <= history.revision(),
        "the returned revision is beyond the history, which ends at {}",
        history.revision()
    );
    summary.writes += usize::from(*answer == Answer::Written);
    summary.reads += usize::from(*answer != Answer::Written);
    match (&call.op, answer) {
        (Op::Put { key, value }, Answer::Written) => written(history, key, value, revision),
        (Op::Swap { key, value, expected }, Answer::Written) => {
            let before = history.at(key, revision - 1).map_or(0, |kv| kv.mod_revision);
            ensure!(before == *expected, "the swap succeeded, but the key's revision was {before}");
            written(history, key, value, revision)
        }
        (Op::Swap { key, expected, .. }, Answer::Different(held)) => {
            let there = history.at(key, revision);
            ensure!(there == held.as_ref(), "the history has {there:?}");
            let mod_revision = there.map_or(0, |kv| kv.mod_revision);
            ensure!(mod_revision != *expected, "the comparison should have succeeded");
            Ok(())
        }
        (Op::Delete { key }, Answer::Written) => {
            ensure!(
                history.change(key, revision) == Some(None),
                "the history has no deletion of the key at the returned revision"
            );
            Ok(())
        }
        (Op::Delete { key }, Answer::NothingThere) => {
            ensure!(history.at(key, revision).is_none(), "the key existed at that revision");
            Ok(())
        }
        (Op::Read { key, end, .. }, Answer::Kvs(kvs)) => {
            let there = history.range(key, end, revision);
            ensure!(there.iter().copied().eq(kvs), "the history has {there:?}");
            Ok(())
        }
        _ => bail!("the response does not match the operation"),
    }
}

fn written(history: &History, key: &Bytes, value: &Bytes, revision: i64) -> anyhow::Result<()> {
    let there = history.change(key, revision).flatten();
    ensure!(
        there.is_some_and(|kv| kv.value == *value),
        "the history has {there:?}: an acknowledged write is lost"
    );
    Ok(())
}

/// Returns the revision at which a call took effect, and whether it wrote. Returns `None` for a read or deletion
/// without a response, and for an unanswered write that is not in the history.
fn effect_revision(call: &Call, history: &History) -> Option<(i64, bool)> {
    match (&call.answer, &call.op) {
        (Ok((revision, answer)), _) => Some((*revision, *answer == Answer::Written)),
        (Err(_), Op::Put { key, value } | Op::Swap { key, value, .. }) => {
            Some((history.written(key, value)?, true))
        }
        (Err(_), Op::Delete { .. } | Op::Read { .. }) => None,
    }
}

/// Checks that the order of revisions respects real time.
fn check_real_time_order(calls: &[Call], history: &History) -> anyhow::Result<()> {
    let placed: Vec<(&Call, i64, bool)> = calls
        .iter()
        .filter_map(|call| effect_revision(call, history).map(|(revision, wrote)| (call, revision, wrote)))
        .collect();
    let mut by_start: Vec<_> = placed.iter().collect();
    by_start.sort_by_key(|(call, ..)| call.called);
    // A call without a response does not constrain later calls, because it may take effect at any time.
    let mut by_end: Vec<_> = placed.iter().filter(|(call, ..)| call.answer.is_ok()).collect();
    by_end.sort_by_key(|(call, ..)| call.returned);
    let mut ended = by_end.into_iter().peekable();
    let mut newest: Option<(&Call, i64)> = None;
    for (call, revision, wrote) in by_start {
        while let Some((before, reached, _)) = ended.next_if(|(before, ..)| before.returned < call.called) {
            if newest.is_none_or(|(_, newest)| newest < *reached) {
                newest = Some((before, *reached));
            }
        }
        let Some((before, floor)) = newest else { continue };
        let old = if *wrote { *revision <= floor } else { *revision < floor };
        let may_be_old = matches!(call.op, Op::Read { serializable: true, .. });
        ensure!(
            !old || may_be_old,
            "out of order: this call at revision {revision}:\n{call:?}\nstarted after this call at revision {floor} had returned:\n{before:?}"
        );
    }
    Ok(())
}

/// Checks that failed writes did not take effect too late. A failed write must not be ordered after any write that was
/// sent more than [`LATE`] after the failure.
fn check_no_late_writes(calls: &[Call], history: &History) -> anyhow::Result<()> {
    let mut acknowledged: Vec<(Duration, i64)> = calls
        .iter()
        .filter_map(|call| match &call.answer {
            Ok((revision, Answer::Written)) => Some((call.called, *revision)),
            _ => None,
        })
        .collect();
    acknowledged.sort_unstable();
    // Going backwards, replace each revision with the minimum over this write and all writes that were sent later.
    let mut least = i64::MAX;
    for (_, revision) in acknowledged.iter_mut().rev() {
        least = least.min(*revision);
        *revision = least;
    }
    for call in calls.iter().filter(|call| call.answer.is_err()) {
        let Some((revision, _)) = effect_revision(call, history) else { continue };
        let later = acknowledged.partition_point(|(called, _)| *called <= call.returned + LATE);
        let newer = acknowledged.get(later).map_or(i64::MAX, |(_, least)| *least);
        ensure!(
            revision < newer,
            "applied at {revision}, after a write at {newer} that was sent more than {LATE:?} later:\n{call:?}"
        );
    }
    Ok(())
}

/// Checks that every change in the history was requested, and applied only once.
fn check_all_changes_requested(calls: &[Call], history: &History, prefix: &str) -> anyhow::Result<()> {
    let mut values = HashMap::new();
    let mut deletions = HashMap::new();
    let mut open_deletions: HashMap<&Bytes, usize> = HashMap::new();
    for call in calls {
        match (&call.op, &call.answer) {
            (Op::Put { key, value } | Op::Swap { key, value, .. }, answer) => {
                let refused = matches!(answer, Ok((_, Answer::Different(_))));
                let known = values.insert(value, (key, refused));
                ensure!(known.is_none(), "the value {value:?} is not unique, so the calls cannot be checked");
            }
            (Op::Delete { key }, Ok((revision, Answer::Written))) => drop(deletions.insert(revision, key)),
            (Op::Delete { key }, Err(_)) => *open_deletions.entry(key).or_default() += 1,
            _ => {}
        }
    }
    for event in &history.events {
        let Some(kv) = event.kv.as_ref().filter(|kv| kv.key.starts_with(prefix.as_bytes())) else { continue };
        if event.r#type() == EventType::Delete {
            if deletions.get(&kv.mod_revision) != Some(&&kv.key) {
                let open = open_deletions.get_mut(&kv.key).filter(|open| **open > 0);
                *open.with_context(|| format!("no call deleted {:?} at {}", kv.key, kv.mod_revision))? -= 1;
            }
            continue;
        }
        let wrote = values.remove(&kv.value);
        let (key, refused) =
            wrote.with_context(|| format!("no call wrote {kv:?}, or it was written twice"))?;
        ensure!(
            *key == kv.key && !refused,
            "the history has {kv:?}, but the call with that value failed its comparison or wrote to another key ({key:?})"
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(key: &str, value: &str, (created, changed, version): (i64, i64, i64)) -> KeyValue {
        KeyValue {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            create_revision: created,
            mod_revision: changed,
            version,
            lease: 0,
        }
    }

    fn put(kv: KeyValue) -> Event {
        Event { kv: Some(kv), ..Default::default() }
    }

    fn deleted(key: &str, revision: i64) -> Event {
        let kv = kv(key, "", (0, revision, 0));
        Event { r#type: EventType::Delete.into(), kv: Some(kv), ..Default::default() }
    }

    /// a=1 at revision 2, b=2 at 3, a=3 at 4, b deleted at 5, a=4 at 6.
    fn history() -> History {
        History::new(vec![
            put(kv("k/a", "1", (2, 2, 1))),
            put(kv("k/b", "2", (3, 3, 1))),
            put(kv("k/a", "3", (2, 4, 2))),
            deleted("k/b", 5),
            put(kv("k/a", "4", (2, 6, 3))),
        ])
        .unwrap()
    }

    fn call(op: Op, (called, returned): (u64, u64), answer: Result<(i64, Answer), String>) -> Call {
        let time = Duration::from_millis;
        let (called, returned) = (time(called), time(returned));
        Call { client: 0, member: String::new(), op, called, returned, answer }
    }

    fn write(key: &'static str, value: &'static str) -> Op {
        Op::Put { key: key.into(), value: value.into() }
    }

    fn swap(expected: i64, value: &'static str) -> Op {
        Op::Swap { key: "k/a".into(), expected, value: value.into() }
    }

    fn read(serializable: bool) -> Op {
        Op::Read { key: "k/a".into(), end: "k/c".into(), serializable }
    }

    fn good() -> Vec<Call> {
        let both = vec![kv("k/a", "3", (2, 4, 2)), kv("k/b", "2", (3, 3, 1))];
        vec![
            call(write("k/a", "1"), (0, 10), Ok((2, Answer::Written))),
            // Overlaps with the previous and the next call.
            call(write("k/b", "2"), (5, 30), Ok((3, Answer::Written))),
            call(swap(2, "3"), (20, 35), Ok((4, Answer::Written))),
            call(read(false), (25, 50), Ok((4, Answer::Kvs(both.clone())))),
            call(Op::Delete { key: "k/b".into() }, (40, 60), Err("timeout".into())),
            call(swap(2, "9"), (70, 80), Ok((5, Answer::Different(Some(kv("k/a", "3", (2, 4, 2))))))),
            call(Op::Delete { key: "k/b".into() }, (70, 80), Ok((5, Answer::NothingThere))),
            call(write("k/a", "4"), (70, 90), Err("timeout".into())),
            call(write("k/a", "5"), (70, 90), Err("timeout".into())),
            call(read(true), (200, 210), Ok((4, Answer::Kvs(both)))),
        ]
    }

    fn finding(change: impl FnOnce(&mut Vec<Call>)) -> String {
        let mut calls = good();
        change(&mut calls);
        format!("{:#}", check(&calls, &history(), "k/").unwrap_err())
    }

    #[test]
    fn an_order_that_explains_all_answers_is_accepted() {
        let summary = check(&good(), &history(), "k/").unwrap();
        assert_eq!(summary, Summary { writes: 3, reads: 4, unknown: 3, happened: 1 });
    }

    #[test]
    fn violations_are_detected() {
        let lost = finding(|calls| calls[0].answer = Ok((4, Answer::Written)));
        assert!(lost.contains("acknowledged write is lost"), "{lost}");
        let stale = finding(|calls| calls[9].op = read(false));
        assert!(stale.contains("out of order"), "{stale}");
        let reordered = finding(|calls| calls[1].called = Duration::from_millis(36));
        assert!(reordered.contains("out of order"), "{reordered}");
        // A read returns the value of a write that had not been sent yet.
        let early = finding(|calls| {
            calls[7].called = Duration::from_millis(300);
            calls[9].answer = Ok((6, Answer::Kvs(vec![kv("k/a", "4", (2, 6, 3))])));
        });
        assert!(early.contains("out of order"), "{early}");
        let invented = finding(|calls| drop(calls.remove(7)));
        assert!(invented.contains("no call wrote"), "{invented}");
        let deleted = finding(|calls| drop(calls.remove(4)));
        assert!(deleted.contains("no call deleted"), "{deleted}");
        let compared = finding(|calls| calls[2].op = swap(3, "3"));
        assert!(compared.contains("revision was 2"), "{compared}");
        let refused = finding(|calls| calls[5].op = swap(4, "9"));
        assert!(refused.contains("should have succeeded"), "{refused}");
        let torn = finding(|calls| calls[3].answer = Ok((4, Answer::Kvs(Vec::new()))));
        assert!(torn.contains("the history has"), "{torn}");
        let there = finding(|calls| calls[6].answer = Ok((3, Answer::NothingThere)));
        assert!(there.contains("the key existed"), "{there}");
        let twice = finding(|calls| {
            calls[7].op = write("k/a", "3");
            calls[7].called = Duration::from_millis(20);
            calls.remove(2);
        });
        assert!(twice.contains("no call wrote"), "{twice}");
    }

    #[test]
    fn a_write_that_failed_may_not_undo_much_later_ones() {
        let newer_write_at = |time: u64| {
            let calls = [
                call(write("k/a", "1"), (0, 10), Ok((2, Answer::Written))),
                call(write("k/a", "3"), (20, 30), Err("timeout".into())),
                call(write("k/b", "2"), (time, time + 10), Ok((3, Answer::Written))),
                call(Op::Delete { key: "k/b".into() }, (time + 20, time + 30), Ok((5, Answer::Written))),
                call(write("k/a", "4"), (time + 40, time + 50), Ok((6, Answer::Written))),
            ];
            check(&calls, &history(), "k/")
        };
        let late = 30 + LATE.as_millis() as u64;
        newer_write_at(late).unwrap();
        let finding = format!("{:#}", newer_write_at(late + 1).unwrap_err());
        assert!(finding.contains("applied at 4, after a write at 3"), "{finding}");
    }

    #[test]
    fn a_history_must_follow_the_rules_of_revisions() {
        let wrong = |events: Vec<Event>| History::new(events).unwrap_err().to_string();
        assert_eq!(wrong(vec![put(kv("a", "1", (3, 3, 1)))]), "revision 3 follows 1");
        assert!(wrong(vec![deleted("a", 2)]).contains("which did not exist"));
        let twice = vec![put(kv("a", "1", (2, 2, 1))), put(kv("a", "2", (2, 3, 1)))];
        assert!(wrong(twice).contains("should have version 2 and create revision 2"));
    }
}
