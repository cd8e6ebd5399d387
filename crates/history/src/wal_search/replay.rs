//! Turns attempts into the entries of a journal, as if each had succeeded. Raft indexes take the place of revisions.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::PutRequest;
use proto::mvccpb::KeyValue;
use types::{LogPosition, Revision};

use super::attempts::Attempt;
use super::entries;
use super::writes::{Operation, writes};
use crate::segment::{Edit, Entry, Recording, Version};
use crate::spool::Spool;
use crate::{Action, Error, Purpose, Revisions, Scope};

pub struct Replay<'a> {
    pub dir: &'a Path,
    pub end: LogPosition,
    pub scope: &'a Scope,
    /// Keys that are known to have existed before their first attempt.
    pub older: BTreeSet<Bytes>,
    pub spool: Spool<'a>,
    pub progress: &'a mut dyn FnMut(u64, u64),
}

impl Replay<'_> {
    /// Reads the WAL once more, for the values. The first edit of a key has no earlier one.
    pub async fn run(
        &mut self,
        by_key: impl Iterator<Item = (&Bytes, Vec<&Attempt>)>,
        purpose: Purpose,
    ) -> Result<Vec<Entry>, Error> {
        let mut steps = Vec::new();
        for (key, attempts) in by_key {
            for (position, attempt) in attempts.iter().enumerate() {
                let is_needed = attempts.get(position + 1).is_some_and(|next| next.needs_earlier_value());
                steps.push((*attempt, key, is_needed || purpose == Purpose::Diff));
            }
        }
        steps.sort_by_key(|(attempt, ..)| attempt.at);

        let mut steps = steps.into_iter().peekable();
        let mut recording = Recording::default();
        let mut versions = HashMap::<&Bytes, Option<Version>>::new();
        entries::read(self.dir, self.end, self.progress, |at, request| {
            let writes = writes(request);
            let mut edits = Vec::new();
            while let Some((attempt, key, keeps_value)) = steps.next_if(|(attempt, ..)| attempt.at == at) {
                let is_unknown = !versions.contains_key(key) && attempt.expected_revision() != Some(0);
                let before = versions.entry(key).or_default().take();
                let Some(Operation::Put(put)) = writes.get(attempt.position).map(|write| &write.operation)
                else {
                    let is_listed = purpose.is_listing() && request.lease_revoke.is_none();
                    if is_unknown || before.is_some() || is_listed {
                        edits.push(Edit::new(key.clone(), before, None));
                    }
                    continue;
                };

                if put.ignore_value && before.is_none() {
                    versions.remove(key);
                    continue;
                }

                let is_older =
                    is_unknown && (self.older.contains(key) || attempt.expected_revision() > Some(0));
                let kv = record_of(put, at, before.as_ref(), is_older)?;
                let after = Version::new(self.scope, &kv, Revision::new(at, 0), before.as_ref());
                let mut edit = Edit::new(key.clone(), before, Some(after));
                if is_unknown {
                    edit.action =
                        if self.scope.is_terminating(&kv) { Action::RequestDeletion } else { Action::Update };
                }
                if (keeps_value || edit.concerns_deletion())
                    && let Some(after) = &mut edit.after
                {
                    after.value = Some(self.spool.keep(&kv.encode_to_vec())?);
                }
                versions.insert(key, edit.after.clone());
                edits.push(edit);
            }

            recording.add(Entry::of_request(at, request, edits), purpose.is_listing());
            for write in &writes {
                if let Operation::Put(put) = write.operation
                    && self.scope.is_any_of(&put.key, &["leases"])
                {
                    recording.last_renewal = Some(record_of(put, at, None, false)?);
                }
            }
            Ok(())
        })
        .await?;

        if steps.peek().is_some() {
            return Err(Error::Refused(format!(
                "a part of {} was purged during the search: copy it now, and name the copy in --source-wal-dir",
                self.dir.display()
            )));
        }
        Ok(recording.entries)
    }
}

/// Returns what a put stores. `is_older` says that its key was created before the WAL begins.
fn record_of(
    put: &PutRequest,
    revision: i64,
    before: Option<&Version>,
    is_older: bool,
) -> Result<KeyValue, Error> {
    let created = if is_older { Revisions::at_wal_index(0) } else { revision };
    Ok(KeyValue {
        key: put.key.clone(),
        value: match before {
            Some(before) if put.ignore_value => before.read()?.value,
            _ => put.value.clone(),
        },
        lease: match before {
            Some(before) if put.ignore_lease => before.lease,
            _ => put.lease,
        },
        create_revision: before.map_or(created, |before| before.create_revision),
        mod_revision: revision,
        version: 0,
    })
}
