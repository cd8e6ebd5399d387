//! Collects the next entries to upload and encodes them as a chunk.
//!
//! 1. If the tap continues the archived entries, they are taken from the tap.
//! 2. Otherwise they are read from the WAL.
//! 3. If the WAL no longer has them, they are skipped. The archive then has a gap, and a full backup is due
//!    immediately.
//!
//! Invariant: entries are uploaded in order, and every gap is followed by a full backup.

use std::collections::VecDeque;
use std::time::Duration;

use backup::Moment;
use backup::age::AgeError;
use backup::chunk::{Builder, Header, Provenance};
use backup::redact::redacted;
use bytes::Bytes;
use types::{Entry, LogPosition};

use crate::entry_times::EntryTimes;
use crate::shipper::Shipping;
use crate::tap::Batch;

/// The approximate maximum size of the entries in one chunk, in bytes.
const CHUNK_BYTES: usize = 8 << 20;
/// Entries that cannot be read from the WAL for this long are considered lost.
const WAL_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// A time that is less precise than this many milliseconds is archived as a range.
const PRECISION_MS: u64 = 2000;

/// Tracks the position in the archive, and builds the next chunk.
pub struct Chunker {
    pub timeline: u64,
    /// The last archived entry.
    pub stored: LogPosition,
    /// The entries that are not archived yet were applied after this time.
    time: Moment,
    /// The archive has every entry that was committed before this time.
    pub until: Moment,
    /// A leader has confirmed that this member applied every entry that was committed before this time.
    pub confirmed_until: Moment,
    /// The time of the previous call to `next`, and the last applied entry at that time. By the following call, the
    /// apply thread has passed all entries up to that one to the tap (the buffer of entries to upload).
    last_poll: (Moment, LogPosition),
    /// Batches that were taken from the tap and are not encoded yet.
    waiting: VecDeque<Batch>,
    /// When the next entries to upload were first found to be missing from both the in-memory buffer (the tap) and the
    /// WAL, and the last applied entry at that time.
    missing_since: Option<(Duration, LogPosition)>,
    /// The encoded chunk that has not been uploaded yet.
    chunk: Option<(Header, Bytes)>,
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
    /// Creates a chunker that continues after `stored`, the last archived entry. The entries that follow were applied
    /// after `time`. The archive is known to have every entry that was committed before `until`.
    pub fn new(
        timeline: u64,
        stored: LogPosition,
        time: Moment,
        until: Moment,
        applied: LogPosition,
    ) -> Self {
        let (last_poll, confirmed_until) = ((time, applied), Moment::default());
        Self {
            timeline,
            stored,
            time,
            until,
            confirmed_until,
            last_poll,
            waiting: VecDeque::new(),
            missing_since: None,
            chunk: None,
        }
    }

    /// Records that the archive has every entry that was committed before `time`. The recorded time is capped at
    /// `confirmed_until`, because only up to that time has a leader confirmed that this member is not missing committed
    /// entries.
    fn complete_until(&mut self, time: Moment) {
        if self.confirmed_until > Moment::default() {
            self.until = time.min(self.confirmed_until);
        }
    }

    /// Returns the chunk that has not been uploaded yet.
    pub fn chunk(&self) -> Option<&(Header, Bytes)> {
        self.chunk.as_ref()
    }

    /// Records that the chunk was uploaded. Returns whether more entries are already waiting.
    pub fn mark_uploaded(&mut self) -> bool {
        let Some((header, _)) = self.chunk.take() else { return false };
        (self.stored, self.time) = (header.last, header.provenance.earliest(header.last_time));
        self.complete_until(self.time);
        header.revision.is_none() || !self.waiting.is_empty()
    }

    /// Builds the next chunk. The chunk does not change until [`mark_uploaded`](Self::mark_uploaded) is called.
    ///
    /// # Errors
    /// Fails if the chunk cannot be encrypted.
    pub fn next(&mut self, shipping: &Shipping, times: &mut EntryTimes) -> Result<Next, AgeError> {
        if self.chunk.is_some() {
            return Ok(Next::Chunk);
        }
        // Take new batches from the tap (the buffer that the apply thread fills) only when `waiting` is empty.
        // `waiting` then never holds more data than the tap's size limit.
        if self.waiting.is_empty() {
            self.waiting = shipping.tap.take();
        }
        // Determine up to which entry the tap (the buffer of entries to upload) must have received everything. The
        // apply thread passes an entry to the tap shortly after applying it, so use the applied position from the
        // previous call. A stopping member applies no more entries, so in that case use the current position.
        let now = (shipping.host.wall_clock(), shipping.backend.consistent_position());
        times.record(now.1.index, now.0);
        let before = std::mem::replace(&mut self.last_poll, now);
        let passed = if shipping.is_stopping() { now } else { before };
        let (builder, revision) = match self.gather(shipping, passed, times) {
            Ok(gathered) => gathered,
            Err(nothing) => return Ok(nothing),
        };
        self.chunk = Some(builder.finish(revision, &shipping.options.recipients)?);
        Ok(Next::Chunk)
    }

    /// Collects the next entries to upload. They come from the tap (the in-memory buffer of applied entries) or, if the
    /// tap does not have them, from the WAL. `passed` is the last entry that had been applied at `time`; the apply
    /// thread has given the tap all entries up to `passed`.
    fn gather(
        &mut self,
        shipping: &Shipping,
        (time, passed): (Moment, LogPosition),
        times: &EntryTimes,
    ) -> Result<(Builder, Option<i64>), Next> {
        let next = self.stored.index + 1;
        while self.waiting.front().is_some_and(|batch| last_index(batch) < next) {
            self.waiting.pop_front();
        }
        let from_tap = self.waiting.front().map(|batch| batch.entries[0].index);
        let missing = next..=from_tap.map_or(passed.index, |first| first - 1);
        if missing.is_empty() {
            self.missing_since = None;
            if from_tap.is_none() {
                self.complete_until(time);
                return Err(Next::Nothing);
            }
            return Ok(self.encode_batches(shipping));
        }
        let last = *missing.end();
        // Only the applied entry may show that the missing ones are committed. Keep it fixed, so that the WAL reaches it.
        let earlier = self.missing_since.map(|(_, applied)| applied).filter(|applied| applied.index >= last);
        let applied = earlier.unwrap_or_else(|| shipping.backend.consistent_position());
        let is_durable = shipping.backend.is_durable_in_wal(applied.index);
        // A record can look damaged while it is being written, so an error also becomes a gap only after the timeout.
        let entries = wal::read_committed_range(
            &**shipping.host.disk(),
            &shipping.wal_dir,
            missing,
            applied,
            CHUNK_BYTES,
        )
        .unwrap_or_default();
        if !entries.is_empty() {
            self.missing_since = None;
            return Ok(self.encode_from_wal(shipping, &entries, times));
        }
        let now = shipping.host.now();
        // Entries that were applied ahead of the WAL will appear in it, however long that takes.
        let since = self.missing_since.filter(|_| is_durable).map_or(now, |(since, _)| since);
        self.missing_since = Some((since, applied));
        if now.saturating_sub(since) < WAL_READ_TIMEOUT {
            return Err(Next::Later);
        }
        (self.stored, self.missing_since) = (LogPosition { index: last, term: 0 }, None);
        Err(Next::Gap(next, last))
    }

    fn builder(&self, shipping: &Shipping) -> Builder {
        Builder::new(shipping.rules, shipping.cluster, shipping.member, self.timeline, self.stored)
    }

    /// Encodes as many consecutive batches as fit into one chunk.
    fn encode_batches(&mut self, shipping: &Shipping) -> (Builder, Option<i64>) {
        let mut builder = self.builder(shipping);
        let mut revision = None;
        while let Some(batch) = self.waiting.front() {
            let next = builder.last().index + 1;
            if batch.entries[0].index > next || !builder.takes(batch.time) || builder.len() >= CHUNK_BYTES {
                break;
            }
            let new = batch.entries.iter().filter(|entry| entry.index >= next);
            new.for_each(|entry| builder.push(batch.time, &redacted(entry)));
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
        let limit = self.waiting.front().map_or_else(|| shipping.host.wall_clock(), |batch| batch.time);
        let time_of = |entry: &Entry| {
            let (earliest, latest) = times.bounds(entry.index);
            let earliest = earliest.unwrap_or(self.time);
            let latest = latest.unwrap_or(limit).min(limit);
            let is_precise = latest.0.saturating_sub(earliest.0) <= PRECISION_MS;
            (latest, if is_precise { Provenance::Recorded } else { Provenance::Bounded { earliest } })
        };

        let (_, chunk_provenance) = time_of(&entries[0]);
        let mut builder = self.builder(shipping).with_provenance(chunk_provenance);
        for entry in entries {
            let (time, provenance) = time_of(entry);
            if provenance != chunk_provenance || !builder.takes(time) {
                break;
            }
            builder.push(time, &redacted(entry));
        }
        // The WAL does not record revisions. The store's current revision can be used for the chunk only if the chunk
        // ends with the last applied entry.
        let point = shipping.tap.applied_position(&*shipping.host);
        let revision =
            point.filter(|(position, _)| *position == builder.last()).map(|(_, revision)| revision);
        (builder, revision)
    }
}

fn last_index(batch: &Batch) -> u64 {
    batch.entries.last().map_or(0, |entry| entry.index)
}
