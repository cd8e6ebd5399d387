//! Collects the next entries to upload and encodes them as a chunk.
//!
//! A *chunk* is a run of Raft entries that is uploaded as one object. The *tap* is a bounded buffer in which the apply
//! thread leaves batches of applied entries, with their times. The *shipper* calls [`Chunker::next`] in each round:
//!
//! 1. If the tap continues the archived entries, they are taken from the tap.
//! 2. Otherwise they are read from the WAL.
//! 3. If the WAL no longer has them, they are skipped. The archive then has a gap, and a full backup is due
//!    immediately.
//!
//! A member can apply an entry before its WAL shows that the entry is committed. A read of the WAL therefore takes a
//! *witness*: an applied entry, whose presence in the WAL shows that all entries before it are committed.
//!
//! Entries that follow an offline change of the users are skipped too, up to the next full backup: see [`Skip`].
//!
//! Invariant: entries are uploaded in order, and every gap is followed by a full backup.

use std::collections::VecDeque;
use std::mem::discriminant;
use std::time::Duration;

use backup::Moment;
use backup::age::AgeError;
use backup::chunk::{Builder, Header};
use backup::redact::redacted;
use bytes::Bytes;
use types::{Entry, LogPosition};

use crate::clocks::Dated;
use crate::completeness::Completeness;
use crate::entry_times::{EntryTimes, provenance};
use crate::shipper::Shipping;
use crate::status::Operation;
use crate::tap::Batch;

/// The approximate maximum size of the entries in one chunk, in bytes.
const CHUNK_BYTES: usize = 8 << 20;
/// Entries that cannot be read from the WAL for this long are considered lost.
const WAL_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The term in the position of an entry that was not read. No entry has this term.
pub(crate) const UNKNOWN_TERM: u64 = 0;

/// Tracks the position in the archive, and builds the next chunk.
pub(crate) struct Chunker {
    pub timeline: u64,
    /// The last archived entry.
    pub stored: LogPosition,
    /// The entries that are not archived yet were committed at or after this time.
    unarchived_since: Moment,
    pub completeness: Completeness,
    /// What the previous call to `next` saw. By the following call, the apply thread has passed all those entries to
    /// the tap (the buffer of entries to upload).
    last_poll: Poll,
    /// Batches that were taken from the tap and are not encoded yet.
    waiting: VecDeque<Batch>,
    /// Set while the next entries to upload are in neither the tap nor the WAL.
    missing: Option<Missing>,
    /// The encoded chunk that has not been uploaded yet.
    chunk: Option<(Header, Bytes)>,
    pub skip: Option<Skip>,
}

/// Entries that no full backup leads to, because the one after an offline change could not be stored. Their replay would
/// give a wrong result, so the archive must have a gap there.
#[derive(Clone, Copy)]
pub struct Skip {
    /// The last entry before the change.
    pub after: u64,
    /// The last entry that the next full backup is certain to include.
    pub last: LogPosition,
}

/// The last applied entry at some time.
#[derive(Clone, Copy)]
struct Poll {
    time: Moment,
    applied: LogPosition,
}

#[derive(Clone, Copy)]
struct Missing {
    /// Since when the WAL should have had the entries.
    since: Duration,
    /// An applied entry at or after them. It shows that they are committed, once the WAL has it.
    witness: LogPosition,
}

/// The result of [`Chunker::next`].
pub enum Next {
    /// A [chunk](Chunker::chunk) is ready for upload.
    Chunk,
    /// Every applied entry is archived.
    Nothing,
    /// The WAL does not have the next entries, but may have them in a moment.
    Later,
    /// The entries from the first to the second index are lost. Uploads continue after them.
    Gap(u64, u64),
}

impl Chunker {
    /// Creates a chunker that continues after `stored`, the last archived entry. The entries that follow were committed
    /// after `time`. The archive is known to have every entry that was committed before `until`.
    pub fn new(
        timeline: u64,
        stored: LogPosition,
        time: Moment,
        until: Moment,
        applied: LogPosition,
    ) -> Self {
        Self {
            timeline,
            stored,
            unarchived_since: time,
            completeness: Completeness::new(until),
            last_poll: Poll { time, applied },
            waiting: VecDeque::new(),
            missing: None,
            chunk: None,
            skip: None,
        }
    }

    /// Returns the chunk that has not been uploaded yet.
    pub fn chunk(&self) -> Option<&(Header, Bytes)> {
        self.chunk.as_ref()
    }

    /// Records that the chunk was uploaded. Returns whether more entries are already waiting.
    pub fn mark_uploaded(&mut self) -> bool {
        let (header, _) = self.chunk.take().expect("only an encoded chunk can have been uploaded");
        assert_eq!(header.before, self.stored, "a chunk must continue the archived entries");

        self.stored = header.last;

        // Entries are applied in order, so no later one precedes the earliest possible time of the chunk's last.
        self.unarchived_since = header.provenance.earliest(header.last_time);
        self.completeness.archived_until(self.unarchived_since);

        // A chunk without a revision came from the WAL, and ends before the last applied entry.
        header.revision.is_none() || !self.waiting.is_empty()
    }

    /// Builds the next chunk. The chunk does not change until [`mark_uploaded`](Self::mark_uploaded) is called.
    ///
    /// # Errors
    /// Fails if the chunk cannot be encrypted.
    pub fn next(&mut self, shipping: &Shipping, times: &mut EntryTimes) -> Result<Next, AgeError> {
        // The entries after a gap cannot be restored until a full backup follows it, which clears this error.
        if shipping.reporter.error(Operation::Gap).is_some() {
            self.completeness.suspend();
        }

        if self.chunk.is_some() {
            return Ok(Next::Chunk);
        }

        if let Some(Skip { last, .. }) = self.skip.take_if(|skip| skip.after <= self.stored.index) {
            let first = std::mem::replace(&mut self.stored, last).index + 1;
            return Ok(Next::Gap(first, last.index));
        }

        // Taking batches only when none are waiting keeps `waiting` within the tap's size limit.
        if self.waiting.is_empty() {
            self.waiting = shipping.tap.take();
        }
        let tapped = self.poll(shipping, times);
        let next = self.stored.index + 1;
        while self.waiting.front().is_some_and(|batch| batch.last_index() < next) {
            self.waiting.pop_front();
        }

        // The tap cannot supply the entries up to this one. They precede its first batch, or, if it is empty, were applied so
        // long ago that it would have them.
        let last_untapped =
            self.waiting.front().map_or(tapped.applied.index, |batch| batch.first_index() - 1);
        if next <= last_untapped {
            let last = self.skip.map_or(last_untapped, |skip| skip.after.min(last_untapped));
            return self.next_from_wal(shipping, last, times);
        }

        self.missing = None;
        if self.waiting.is_empty() {
            // `next` is after `tapped.applied`, so the archive has all that was applied at that poll.
            self.completeness.archived_until(tapped.time);
            return Ok(Next::Nothing);
        }
        let (builder, revision) = self.encode_batches(shipping, times);
        self.finish(builder, revision, shipping)
    }

    /// Samples the last applied entry, and returns up to which entry the tap must have received everything.
    fn poll(&mut self, shipping: &Shipping, times: &mut EntryTimes) -> Poll {
        let clocks = shipping.host.clocks();
        let now = Poll { time: clocks.now().earliest, applied: shipping.backend.consistent_position() };
        times.record(now.applied.index, clocks.now().latest, Moment::default());
        let before = std::mem::replace(&mut self.last_poll, now);

        // The apply thread passes an entry to the tap shortly after applying it. A stopping member applies no more.
        if shipping.is_stopping() { now } else { before }
    }

    /// Builds a chunk from the entries up to `last` in the WAL. If they stay missing, it skips them.
    fn next_from_wal(
        &mut self,
        shipping: &Shipping,
        last: u64,
        times: &EntryTimes,
    ) -> Result<Next, AgeError> {
        let first = self.stored.index + 1;
        assert!(first <= last, "the archive must lack these entries");

        // Keep the witness fixed, so that a lagging WAL reaches it.
        let witness = match self.missing {
            Some(missing) if missing.witness.index >= last => missing.witness,
            Some(_) | None => shipping.backend.consistent_position(),
        };
        let is_durable = shipping.backend.is_durable_in_wal(witness.index);

        // A record can look damaged while it is being written, so an error also becomes a gap only after the timeout.
        let disk = &**shipping.host.disk();
        if let Ok(entries) =
            wal::read_committed_range(disk, &shipping.wal_dir, first..=last, witness, CHUNK_BYTES)
            && !entries.is_empty()
        {
            self.missing = None;
            let (builder, revision) = self.encode_from_wal(shipping, &entries, times);
            return self.finish(builder, revision, shipping);
        }

        // Entries that were applied ahead of the WAL will appear in it, however long that takes.
        let now = shipping.host.now();
        let since = match self.missing {
            Some(missing) if is_durable => missing.since,
            Some(_) | None => now,
        };
        if now.saturating_sub(since) < WAL_READ_TIMEOUT {
            self.missing = Some(Missing { since, witness });
            return Ok(Next::Later);
        }

        self.missing = None;
        self.stored = LogPosition { index: last, term: UNKNOWN_TERM };
        Ok(Next::Gap(first, last))
    }

    /// Compresses and encrypts the next chunk. `revision` is the store's revision after its last entry, if that is known.
    fn finish(
        &mut self,
        builder: Builder,
        revision: Option<i64>,
        shipping: &Shipping,
    ) -> Result<Next, AgeError> {
        assert!(self.chunk.is_none(), "a chunk must not be dropped before its upload");
        assert!(builder.last().index > self.stored.index, "a chunk must advance the archive");

        self.chunk = Some(builder.finish(revision, &shipping.options.recipients)?);
        Ok(Next::Chunk)
    }

    fn builder(&self, shipping: &Shipping) -> Builder {
        Builder::new(shipping.rules, shipping.cluster, shipping.member, self.timeline, self.stored)
    }

    /// Encodes as many consecutive batches as fit into one chunk, as far as their times are all precise or all estimated.
    fn encode_batches(&mut self, shipping: &Shipping, times: &EntryTimes) -> (Builder, Option<i64>) {
        let is_only_member = shipping.host.is_only_member();
        let unarchived_since = self.unarchived_since;
        // A batch that precedes the first reading of another clock is confirmed by it, or else has been discarded.
        let is_confirmed_now = shipping.host.clocks().now().is_confirmed;
        let provenance_of = |batch: &Batch| {
            let Dated { earliest, latest, is_confirmed } = batch.time;
            let committed_after = times.earliest(batch.first_index()).unwrap_or(unarchived_since);
            let is_confirmed = is_confirmed || (is_confirmed_now && earliest == latest);
            provenance(
                if is_only_member { earliest } else { committed_after.min(earliest) },
                latest,
                is_confirmed,
            )
        };

        // The lower bound of the first batch holds for the later ones too.
        let chunk_provenance = provenance_of(&self.waiting[0]);
        let mut builder = self.builder(shipping).with_provenance(chunk_provenance);
        let mut revision = None;
        while let Some(batch) = self.waiting.front() {
            let next = builder.last().index + 1;
            let is_alike = discriminant(&provenance_of(batch)) == discriminant(&chunk_provenance);
            if batch.first_index() > next
                || !is_alike
                || !builder.takes(batch.time.latest)
                || builder.len() >= CHUNK_BYTES
            {
                break;
            }
            let new = batch.entries.iter().filter(|entry| entry.index >= next);
            new.for_each(|entry| builder.push(batch.time.latest, &redacted(entry)));
            revision = Some(batch.revision);
            self.waiting.pop_front();
        }
        (builder, revision)
    }

    /// Encodes entries that were read from the WAL, as far as their times are equally certain.
    fn encode_from_wal(
        &self,
        shipping: &Shipping,
        entries: &[Entry],
        times: &EntryTimes,
    ) -> (Builder, Option<i64>) {
        // The entries from the WAL were applied before the first waiting batch.
        let now = shipping.host.clocks().now();
        let limit = self.waiting.front().map_or(now.latest, |batch| batch.time.latest);
        let time_of = |entry: &Entry| {
            let earliest = times.earliest(entry.index).unwrap_or(self.unarchived_since);
            let latest = times.latest(entry.index).unwrap_or(limit).min(limit);
            (latest, provenance(earliest, latest, now.is_confirmed))
        };

        let (_, chunk_provenance) = time_of(&entries[0]);
        let mut builder = self.builder(shipping).with_provenance(chunk_provenance);
        for entry in entries {
            let (time, entry_provenance) = time_of(entry);
            if entry_provenance != chunk_provenance || !builder.takes(time) {
                break;
            }
            builder.push(time, &redacted(entry));
        }

        // The WAL does not record revisions. The store's current revision can be used for the chunk only if the chunk
        // ends with the last applied entry.
        let revision = match shipping.tap.applied_position(&*shipping.host) {
            Some((applied, revision)) if applied == builder.last() => Some(revision),
            Some(_) | None => None,
        };
        (builder, revision)
    }
}
