//! Finds the mass deletions in a stream of deletions: large requests, and dense runs of small ones.

use std::collections::VecDeque;

use serde_json::{Value, json};

use crate::wire::{Long, octets};

const MIN_KEYS: usize = 20;
const MAX_PAUSE_REVISIONS: i64 = 10;
/// The newest are kept.
const MAX_GROUPS: usize = 100;

#[derive(Default)]
pub(crate) struct MassDeletions {
    /// Only the last one can be too small.
    groups: VecDeque<Group>,
    /// The revision that is being read.
    current: Option<Group>,
}

struct Group {
    first: i64,
    last: i64,
    count: usize,
    common_prefix: Vec<u8>,
}

impl MassDeletions {
    /// The revisions must not decrease.
    pub fn add(&mut self, key: &[u8], revision: i64) {
        let deletion = Group { first: revision, last: revision, count: 1, common_prefix: key.to_vec() };
        match &mut self.current {
            Some(current) if current.last == revision => current.append(&deletion),
            _ => {
                self.end_revision();
                self.current = Some(deletion);
            }
        }
    }

    fn end_revision(&mut self) {
        let Some(next) = self.current.take() else { return };
        match self.groups.back_mut() {
            Some(last) if last.is_continued_by(&next) => last.append(&next),
            Some(last) if last.count < MIN_KEYS => *last = next,
            _ => self.groups.push_back(next),
        }
        if self.groups.len() > MAX_GROUPS {
            self.groups.pop_front();
        }
    }

    pub fn into_json(mut self) -> Value {
        self.end_revision();
        let large = self.groups.into_iter().filter(|group| group.count >= MIN_KEYS);
        Value::from_iter(large.map(|Group { first, last, count, common_prefix }| {
            let prefix = octets(&common_prefix.into());
            json!({ "first": Long(first), "last": Long(last), "count": count, "prefix": prefix })
        }))
    }
}

impl Group {
    fn is_continued_by(&self, next: &Self) -> bool {
        let is_large_request = |group: &Self| group.first == group.last && group.count >= MIN_KEYS;
        next.first - self.last <= MAX_PAUSE_REVISIONS && !is_large_request(self) && !is_large_request(next)
    }

    fn append(&mut self, next: &Self) {
        let shared =
            self.common_prefix.iter().zip(&next.common_prefix).take_while(|(one, other)| one == other);
        self.common_prefix.truncate(shared.count());
        self.last = next.last;
        self.count += next.count;
    }
}
