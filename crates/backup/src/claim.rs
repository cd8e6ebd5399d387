//! The upload claim, which elects the one member that uploads to a timeline (the *shipper*), and handles failover.
//!
//! ```text
//! shipper/<line>-<epoch>.json    the holder of the newest epoch uploads, and renews this record at the interval stated in it
//! ```
//! - A member takes an epoch by creating its object. Only one member can succeed, on every kind of storage.
//! - The other members poll the record. They take the next epoch when it says that the holder has stopped, or when a
//!   renewal is overdue by their own monotonic clock.
//! - Requests cost money, so the interval can be long. A member that knows from its peer connections that the holder is
//!   [gone](Claim::give_up_on) does not wait for the renewal.
//! - A holder whose credentials cannot overwrite objects renews by taking the next epoch.
//! - A holder that cannot renew before its record expires stops uploading. If two members upload for a moment, nothing
//!   is lost, because both have the same entries. A restore notices if their [times](crate::times) disagree.
//! - A holder may reach the object storage while it is partitioned from its cluster. It then renews its record without
//!   making progress. After 30 seconds of that, a member that [is in contact](Claim::set_in_contact) with the cluster takes
//!   over. A holder that is in contact but uploads slowly gets ten minutes.
//!
//! A member never takes over from a holder whose [encryption keys](crate::keys) do not fit its own.

use std::ops::RangeBounds;
use std::time::{Duration, SystemTime};

use types::MemberId;

use crate::keys::{KeyMismatch, Keys};
use crate::layout::Name;
use crate::records::{self, Renewal, Report, Shipper};
use crate::store::{Created, Store, StoreError};
use crate::{Catalog, Moment};

/// The shortest interval between two renewals of the claim, and between two reads of the claim record.
pub const INTERVAL: Duration = Duration::from_secs(2);
/// How long a claim stays valid without a renewal, if it is renewed at the shortest interval. After that, another
/// member takes over.
pub const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(6);
/// The longest interval between two renewals of the claim. It is limited so that every member notices a backup failure
/// within a minute.
pub const LONGEST_INTERVAL: Duration = Duration::from_secs(30);

/// The interval at which a standby member reads the claim record while the holder reports errors in it.
const FAILING_INTERVAL: Duration = Duration::from_secs(5);
/// After this many renewals, the uploading member continues in a new claim record (the next epoch). Each renewal
/// overwrites the record, and buckets throttle objects that have very many versions.
const RENEWALS_PER_EPOCH: u64 = 2000;

/// How long the uploading member may make no progress before another member takes over, if the uploading member has
/// lost contact with its cluster. Progress means that a renewal of the claim announces new entries, or confirms that
/// the cluster has committed nothing new.
const PARTITIONED_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the uploading member may make no progress before another member takes over, if the uploading member is
/// still in contact with its cluster.
const STALLED_TIMEOUT: Duration = Duration::from_secs(600);

/// One member's view of the upload claim of a timeline.
#[derive(Debug)]
pub struct Claim {
    line: u64,
    own: Renewal,
    /// The newest known epoch of the claim, which is the sequence number of its record; 0 if there is no record.
    epoch: u64,
    state: State,
    /// When [`Claim::poll`] was last called.
    last_poll: Option<Duration>,
    /// A member that is known to be unreachable. If it holds the claim, this member takes over without waiting for the
    /// claim to expire. It is cleared by a takeover, because that member may return and take the claim in its turn.
    gone: Option<MemberId>,
    /// Whether the [`Report`] has changed since the last renewal. If so, the claim record is renewed early to publish
    /// it.
    has_update: bool,
    can_overwrite: bool,
}

#[derive(Debug)]
enum State {
    /// Another member holds the claim. Its record last changed at `since`, and last showed progress at `last_progress`.
    Watching { seen: Option<Box<Renewal>>, since: Duration, last_progress: Duration },
    /// This member holds the claim, and last renewed it at `renewed`.
    Holding { renewed: Duration },
}

impl State {
    fn watching(seen: Option<Renewal>, now: Duration) -> Self {
        Self::Watching { seen: seen.map(Box::new), since: now, last_progress: now }
    }
}

/// Which member uploads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// This member uploads.
    Ships,
    /// Another member uploads. The value is that member's claim record, if it has been read.
    Waits(Option<Shipper>),
}

impl Claim {
    /// Creates the claim state of the member `own` for a timeline whose newest epoch is `epoch`.
    pub fn new(line: u64, epoch: u64, own: Shipper, now: Duration) -> Self {
        let own = Renewal { shipper: own, line: Some(line), ..Renewal::default() };
        let state = State::watching(None, now);
        Self { line, own, epoch, state, last_poll: None, gone: None, has_update: false, can_overwrite: true }
    }

    /// Sets the interval between two renewals. It is clamped to the range from [`INTERVAL`] to [`LONGEST_INTERVAL`].
    #[must_use]
    pub fn with_interval(mut self, interval: Duration) -> Self {
        self.own.interval_ms = interval.min(LONGEST_INTERVAL).as_millis() as u64;
        self
    }

    /// Sets the keys that this member encrypts to.
    #[must_use]
    pub fn with_keys(mut self, keys: Keys) -> Self {
        self.own.keys = keys;
        self
    }

    /// Returns the keys that the next renewal publishes.
    pub fn keys_mut(&mut self) -> &mut Keys {
        &mut self.own.keys
    }

    /// Fails if this member cannot take over from the holder that the last poll has seen, because of their keys.
    pub fn compare_keys(&self) -> Result<(), KeyMismatch> {
        match &self.state {
            State::Watching { seen: Some(record), .. } => self.own.keys.compare(record),
            State::Watching { seen: None, .. } | State::Holding { .. } => Ok(()),
        }
    }

    /// Sets the backup status that the next renewal publishes in the claim record. `stored` is the last archived index,
    /// and the time up to which the archive is complete.
    pub fn report(&mut self, report: Report, stored: (u64, Moment)) {
        let is_first = |before: Moment, now: Moment| before == Moment::default() && now > before;
        let before = self.own.report.take().unwrap_or_default();
        self.has_update |= is_first(self.until(), stored.1) || is_first(before.last_log, report.last_log);
        self.has_update |= before.unarchived.is_some() != report.unarchived.is_some();
        let Report { last_log, revision, unarchived, .. } = report;
        self.has_update |= Report { last_log, revision, unarchived, ..before } != report;
        self.own.report = Some(report);
        (self.own.shipper.shipped, self.own.shipper.until) = stored;
    }

    /// Returns the backup status that the claim holder has published. Right after a takeover, this is still the status
    /// from the previous holder.
    pub fn reported(&self) -> Option<&Report> {
        match &self.state {
            State::Watching { seen, .. } => seen.as_ref()?.report.as_ref(),
            State::Holding { .. } => self.own.report.as_ref(),
        }
    }

    /// Sets the member that is known to be unreachable, if any. If it holds the claim, the next poll takes over.
    /// The setting ends when this member takes the claim.
    pub fn give_up_on(&mut self, member: Option<MemberId>) {
        self.gone = member;
    }

    /// Whether it is time for another [`poll`](Self::poll).
    pub fn is_due(&self, now: Duration) -> bool {
        let Some(waited) = self.last_poll.map(|last_poll| now.saturating_sub(last_poll)) else { return true };
        let is_due = match &self.state {
            State::Holding { renewed } => {
                self.has_update || now.saturating_sub(*renewed) >= interval(&self.own)
            }
            State::Watching { seen: None, .. } => true,
            State::Watching { seen: Some(seen), .. } if self.gone == Some(seen.shipper.member) => {
                return true;
            }
            State::Watching { seen: Some(seen), since, .. } => {
                let pause = match &seen.report {
                    Some(report) if !report.errors.is_empty() => FAILING_INTERVAL,
                    Some(report) if report.last_full == Moment::default() => INTERVAL,
                    _ => interval(seen) / 2,
                };
                let is_overdue = now.saturating_sub(*since) >= timeout(seen);
                waited >= pause || is_overdue
            }
        };
        is_due && waited >= INTERVAL
    }

    /// Sets whether this member is in contact with its cluster. Only a member that is in contact may take the claim
    /// from a holder that keeps renewing it without making progress.
    pub fn set_in_contact(&mut self, in_contact: bool) {
        self.own.shipper.hears = in_contact;
    }

    /// Returns the index of the last archived entry, and the time up to which all committed entries are archived. The
    /// values come from this member or, right after a takeover, from the previous holder of the claim.
    pub fn stored(&self) -> (u64, Moment) {
        (self.own.shipper.shipped, self.own.shipper.until)
    }

    /// Returns the time up to which all committed entries are archived, as reported by this member or the previous
    /// holder.
    pub fn until(&self) -> Moment {
        self.own.shipper.until
    }

    /// Keeps renewing the claim while `work` runs. Returns `None` if another member takes over first; the caller must
    /// then deal with the unfinished work. `now` returns the monotonic time, and whether this member [is in
    /// contact](Self::set_in_contact) with its cluster.
    pub async fn hold_during<T>(
        &mut self,
        store: &Store,
        mut now: impl FnMut() -> (Duration, bool),
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let renewals = async {
            loop {
                tokio::time::sleep(INTERVAL).await;
                let (now, in_contact) = now();
                self.set_in_contact(in_contact);
                let stored = self.stored();
                // Ignore a storage error from the renewal. If the storage is failing, `work` fails too and reports the
                // error.
                if self.is_due(now)
                    && let Ok(Role::Waits(_)) = self.poll(store, now, stored).await
                {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            done = work => Some(done),
            () = renewals => None,
        }
    }

    /// Renews the claim, or reads the holder's record and takes over if the claim is free. `now` is the monotonic time.
    /// `stored` is the last archived index known to this member, and the time up to which the archive is complete.
    ///
    /// The future is cancel-safe: the next poll finds whatever this one wrote.
    ///
    /// # Errors
    /// A request to the object storage failed. The holder keeps its claim until the record expires.
    pub async fn poll(
        &mut self,
        store: &Store,
        now: Duration,
        stored: (u64, Moment),
    ) -> Result<Role, StoreError> {
        (self.own.shipper.shipped, self.own.shipper.until) = stored;
        self.last_poll = Some(now);
        if matches!(self.state, State::Holding { .. }) {
            if self.holds(now) && !self.find_next(store, now).await? && self.renew(store).await? {
                (self.state, self.has_update) = (State::Holding { renewed: now }, false);
                return Ok(Role::Ships);
            }
            self.state = State::watching(None, now);
        }
        while self.find_next(store, now).await? {}
        let record = match self.epoch {
            0 => None,
            epoch => read(store, self.line, epoch).await?.map(Box::new),
        };
        let State::Watching { seen, since, last_progress } = &mut self.state else { return Ok(Role::Ships) };
        if *seen != record {
            let progress = |record: &Option<Box<Renewal>>| {
                record.as_ref().map(|record| (record.shipper.shipped, record.shipper.until))
            };
            if progress(seen) != progress(&record) {
                *last_progress = now;
            }
            (*seen, *since) = (record.clone(), now);
        }
        if let Some(record) = record {
            if self.own.keys.compare(&record).is_err() {
                return Ok(Role::Waits(Some(record.shipper)));
            }
            let (holder, own) = (&record.shipper, &mut self.own.shipper);
            // This member is not holding the claim. So if the record names this member as the holder, the record is
            // from before a restart, and the claim is free.
            let is_free = holder.ended || holder.member == own.member || self.gone == Some(holder.member);
            let limit =
                if holder.hears { STALLED_TIMEOUT } else { PARTITIONED_TIMEOUT.max(timeout(&record)) };
            let is_stalled = own.hears && now.saturating_sub(*last_progress) >= limit;
            if !is_free && !is_stalled && now.saturating_sub(*since) < timeout(&record) {
                return Ok(Role::Waits(Some(record.shipper)));
            }
            // This member is about to take over. Its first claim record only copies the outdated status of the previous
            // holder, so schedule an early renewal to publish the current status.
            self.has_update = true;
            if holder.shipped > own.shipped {
                (own.shipped, own.until) = (holder.shipped, holder.until);
                let report = record.report.clone().unwrap_or_default();
                // Members that encrypt replace a holder that does not, so the first record must already say so.
                let encrypted = self.own.keys.encrypts();
                self.own.report =
                    Some(Report { last_log: record.last_log(), encrypted, errors: Vec::new(), ..report });
            }
            self.own.keys.continue_from(&record.keys);
        }
        if !self.take_next(store).await? {
            return Ok(Role::Waits(None));
        }
        self.state = State::Holding { renewed: now };
        self.gone = None;
        Ok(Role::Ships)
    }

    /// Releases the claim, so that the next member that polls takes over. `stored` is the final progress, as for
    /// [`poll`](Self::poll).
    ///
    /// # Errors
    /// A request to the object storage failed. The other members then wait until the record expires.
    pub async fn end(mut self, store: &Store, stored: (u64, Moment)) -> Result<(), StoreError> {
        if !matches!(self.state, State::Holding { .. }) {
            return Ok(());
        }
        let own = &mut self.own.shipper;
        (own.shipped, own.until, own.ended) = (stored.0, stored.1, true);
        self.renew(store).await.map(drop)
    }

    /// Returns when the record that the last poll has read was written, by the clock of the claim's holder.
    pub fn holder_renewed(&self) -> Option<Moment> {
        match &self.state {
            State::Watching { seen, .. } => seen.as_ref().map(|record| record.renewed),
            State::Holding { .. } => None,
        }
    }

    /// Returns whether the claim has a newer epoch than this member knows. It costs one read.
    pub async fn is_taken_over(&self, store: &Store) -> Result<bool, StoreError> {
        Ok(read(store, self.line, self.epoch + 1).await?.is_some())
    }

    /// Returns the timeline.
    pub fn line(&self) -> u64 {
        self.line
    }

    /// Whether this member holds an unexpired claim. Sends no request.
    pub fn holds(&self, now: Duration) -> bool {
        matches!(self.state, State::Holding { renewed } if now.saturating_sub(renewed) < timeout(&self.own))
    }

    fn name(&self, epoch: u64) -> Name {
        Name::Shipper { line: self.line, epoch }
    }

    fn content(&mut self) -> bytes::Bytes {
        self.own.renewed = wall_clock();
        records::write(&self.own)
    }

    /// Writes the record again. Returns whether this member still holds the claim.
    async fn renew(&mut self, store: &Store) -> Result<bool, StoreError> {
        self.own.shipper.beat += 1;
        if self.can_overwrite && !self.own.shipper.beat.is_multiple_of(RENEWALS_PER_EPOCH) {
            match store.put(&self.name(self.epoch), self.content()).await {
                Err(error) if error.is_refusal() => {}
                stored => return stored.map(|()| true),
            }
            let is_held = self.take_next(store).await?;
            // The credentials may not overwrite the claim record, but they may create the record of the next epoch.
            // From now on, renew the claim only by creating new epochs.
            self.can_overwrite = false;
            return Ok(is_held);
        }
        self.take_next(store).await
    }

    /// Tries to take the claim by creating the record of the next epoch. Returns whether this member created the record
    /// before any other member did.
    async fn take_next(&mut self, store: &Store) -> Result<bool, StoreError> {
        let has_won = store.create(&self.name(self.epoch + 1), self.content()).await? == Created::Ours;
        self.epoch += u64::from(has_won);
        Ok(has_won)
    }

    /// Advances to the next epoch if its record exists, and returns whether it does.
    async fn find_next(&mut self, store: &Store, now: Duration) -> Result<bool, StoreError> {
        let found = read(store, self.line, self.epoch + 1).await?;
        if found.is_some() {
            self.epoch += 1;
            self.state = State::watching(found, now);
            return Ok(true);
        }
        Ok(false)
    }
}

/// Returns the renewal interval stated in a claim record, clamped to the allowed range.
fn interval(record: &Renewal) -> Duration {
    Duration::from_millis(record.interval_ms).clamp(INTERVAL, LONGEST_INTERVAL)
}

/// How long a record is valid without a renewal.
fn timeout(record: &Renewal) -> Duration {
    interval(record) + (interval(record) / 5).max(TAKEOVER_TIMEOUT - INTERVAL)
}

fn wall_clock() -> Moment {
    Moment(SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64))
}

/// Reads the claim record of an epoch. A damaged record is returned as a record with default values. Other members then
/// see a claim that is never renewed, and take over when it expires.
async fn read(store: &Store, line: u64, epoch: u64) -> Result<Option<Renewal>, StoreError> {
    let found = store.find_object(&Name::Shipper { line, epoch }).await?;
    Ok(found.map(|bytes| records::read(&bytes).unwrap_or_default()))
}

/// Whether a member is uploading to this timeline or a newer one. See [`is_any_shipped`].
///
/// # Errors
/// A request to the object storage failed.
pub async fn is_shipped(store: &Store, catalog: &Catalog, line: u64) -> Result<bool, StoreError> {
    is_any_shipped(store, catalog, line..).await
}

/// Returns whether a member is uploading to any of these timelines. It finds out by watching their claim records for
/// renewals, and the archive for new log objects.
///
/// The function returns as soon as it sees activity. Otherwise it watches until the claim records expire, and for at
/// least [`TAKEOVER_TIMEOUT`].
///
/// # Errors
/// A request to the object storage failed.
pub async fn is_any_shipped(
    store: &Store,
    catalog: &Catalog,
    lines: impl RangeBounds<u64>,
) -> Result<bool, StoreError> {
    let (mut watched, mut wait) = (Vec::new(), Duration::ZERO);
    for (line, epoch) in catalog.shippers.iter().copied().filter(|(of, _)| lines.contains(of)) {
        let Some(record) = read(store, line, epoch).await?.filter(|record| !record.shipper.ended) else {
            continue;
        };
        let stored_for = if store.is_directory() {
            // Members renew so often in a directory that the shortest watch sees them. A record with a longer interval
            // was copied from a bucket, and a restore need not wait for it.
            Some(Duration::MAX)
        } else {
            store.age(&Name::Shipper { line, epoch }).await?
        };
        wait = wait.max(time_to_watch(&record, wall_clock(), stored_for));
        let last_log = last_log(store, line, &record).await?;
        watched.push((line, epoch, record, last_log));
    }

    while !wait.is_zero() {
        let pause = wait.min(INTERVAL + Duration::from_millis(100));
        tokio::time::sleep(pause).await;
        wait -= pause;

        for (line, epoch, before, logged) in &watched {
            let newest = match read(store, *line, epoch + 1).await? {
                None => read(store, *line, *epoch).await?,
                next => next,
            };
            if newest.is_some_and(|record| record != *before)
                || last_log(store, *line, before).await? > *logged
            {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Returns how long a record must stay unchanged to count as expired. Its age shortens that time only as far as two
/// independent measures agree: the holder's timestamp against `now`, and the storage's own (`stored_for`). So no single
/// wrong clock makes a running holder look stopped.
fn time_to_watch(record: &Renewal, now: Moment, stored_for: Option<Duration>) -> Duration {
    let stated_age = Duration::from_millis(now.0.saturating_sub(record.renewed.0));
    let age = stated_age.min(stored_for.unwrap_or_default());
    timeout(record).saturating_sub(age).max(TAKEOVER_TIMEOUT)
}

/// Returns the index of the last uploaded entry. A change of this index shows that the claim holder is active, even
/// between two renewals. If the claim is renewed at the shortest interval, the renewals show activity soon enough, so
/// the function saves the list request and returns `None`.
async fn last_log(store: &Store, line: u64, record: &Renewal) -> Result<Option<u64>, StoreError> {
    if interval(record) == INTERVAL {
        return Ok(None);
    }
    Ok(store.recent_logs(line, record.last_log()).await?.first().map(|log| log.last))
}

/// Returns the newest claim record of a timeline, or `None` if that record is missing or damaged.
pub(crate) async fn last_renewal(
    store: &Store,
    catalog: &Catalog,
    line: u64,
) -> Result<Option<Renewal>, StoreError> {
    let Some((_, epoch)) = catalog.shippers.iter().find(|(of, _)| *of == line) else { return Ok(None) };
    let found = store.find_object(&Name::Shipper { line, epoch: *epoch }).await?;
    Ok(found.and_then(|bytes| records::read(&bytes).ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: &str = "age1xmwwc06ly3ee5rytxm9mflaz2u56jjj36s0mypdrwsvlul66mv4q47ryef";
    const B: &str = "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj";

    fn keys(public_keys: &[&str]) -> Keys {
        Keys::new(&public_keys.iter().map(|key| key.parse().unwrap()).collect::<Vec<_>>())
    }

    fn claim(member: u64) -> Claim {
        let own = Shipper {
            member: MemberId(member),
            name: format!("m{member}"),
            beat: 0,
            shipped: 0,
            until: Moment::default(),
            nonce: member.to_string(),
            hears: false,
            ended: false,
        };
        Claim::new(1, 0, own, Duration::ZERO)
    }

    /// Polls each claim at this second, and returns which members upload.
    async fn poll(store: &Store, claims: &mut [&mut Claim], second: u64) -> Vec<bool> {
        let mut found = Vec::new();
        for claim in claims {
            found.push(
                claim.poll(store, Duration::from_secs(second), (5, Moment(9))).await.unwrap() == Role::Ships,
            );
        }
        found
    }

    #[tokio::test]
    async fn one_ships_and_another_takes_over_when_it_is_gone() {
        let store = Store::in_memory();
        let (mut one, mut two, mut three) = (claim(1), claim(2), claim(3));
        assert_eq!(poll(&store, &mut [&mut one, &mut two, &mut three], 0).await, [true, false, false]);
        for second in [2, 4, 6, 8, 10] {
            assert_eq!(
                poll(&store, &mut [&mut two, &mut one, &mut three], second).await,
                [false, true, false]
            );
        }
        // The first member stalls from second 10 on.
        for second in [12, 14] {
            assert_eq!(poll(&store, &mut [&mut two, &mut three], second).await, [false, false]);
        }
        assert_eq!(poll(&store, &mut [&mut two, &mut three], 18).await, [true, false]);
        assert!(!one.holds(Duration::from_secs(18)));
        assert!(one.is_taken_over(&store).await.unwrap() && !two.is_taken_over(&store).await.unwrap());
        assert_eq!(poll(&store, &mut [&mut one, &mut two, &mut three], 19).await, [false, true, false]);
    }

    /// The holder renews its record, but uploads none of the entries that the others commit.
    #[tokio::test]
    async fn a_partitioned_member_is_replaced() {
        let store = Store::in_memory();
        let (mut one, mut two) = (claim(1), claim(2));
        assert_eq!(poll(&store, &mut [&mut one, &mut two], 0).await, [true, false]);
        for second in (2..60).step_by(2) {
            assert_eq!(
                poll(&store, &mut [&mut one, &mut two], second).await,
                [true, false],
                "no member is in contact"
            );
        }
        two.set_in_contact(true);
        assert_eq!(poll(&store, &mut [&mut one, &mut two], 60).await, [true, true]);
        assert_eq!(poll(&store, &mut [&mut one, &mut two], 62).await, [false, true]);
        // A holder that keeps confirming that the cluster is idle is not replaced.
        for second in (64..120).step_by(2) {
            two.poll(&store, Duration::from_secs(second), (5, Moment(second))).await.unwrap();
            one.set_in_contact(true);
            assert_eq!(poll(&store, &mut [&mut one], second).await, [false]);
        }
    }

    /// Uploading one chunk takes a minute. A takeover would not help, because the next member would start with the same
    /// chunk.
    #[tokio::test(start_paused = true)]
    async fn a_member_with_slow_uploads_keeps_the_claim() {
        let store = Store::in_memory();
        let begun = tokio::time::Instant::now();
        let (mut one, mut two) = (claim(1), claim(2));
        one.set_in_contact(true);
        two.set_in_contact(true);
        assert_eq!(poll(&store, &mut [&mut one, &mut two], 0).await, [true, false]);
        let others = async {
            for second in (2..60).step_by(2) {
                tokio::time::sleep(INTERVAL).await;
                assert_eq!(poll(&store, &mut [&mut two], second).await, [false], "second {second}");
            }
            "stored"
        };
        let done = one.hold_during(&store, || (begun.elapsed(), true), others).await;
        assert_eq!((done, one.holds(begun.elapsed())), (Some("stored"), true));
        // A holder that never completes an upload is eventually replaced.
        let mut third = claim(3);
        third.set_in_contact(true);
        let taken = async {
            while !poll(&store, &mut [&mut third], begun.elapsed().as_secs()).await[0] {
                tokio::time::sleep(INTERVAL).await;
            }
            std::future::pending::<()>().await;
        };
        assert_eq!(one.hold_during(&store, || (begun.elapsed(), true), taken).await, None);
        assert!(begun.elapsed() > STALLED_TIMEOUT && !one.holds(begun.elapsed()));
    }

    /// Polls each claim when it is due, second by second. Returns which members hold the claim at the end.
    async fn run(store: &Store, claims: &mut [&mut Claim], seconds: std::ops::Range<u64>) -> Vec<bool> {
        for now in seconds.clone().map(Duration::from_secs) {
            for claim in claims.iter_mut().filter(|claim| claim.is_due(now)) {
                claim.poll(store, now, (5, Moment(9))).await.unwrap();
            }
        }
        claims.iter().map(|claim| claim.holds(Duration::from_secs(seconds.end))).collect()
    }

    #[tokio::test]
    async fn a_long_interval_needs_few_requests_and_still_fails_over() {
        let store = Store::in_memory();
        let [mut one, mut two, mut three] =
            [1, 2, 3].map(|member| claim(member).with_interval(LONGEST_INTERVAL));
        assert_eq!(run(&store, &mut [&mut one, &mut two, &mut three], 0..601).await, [true, false, false]);
        let requests = store.requests();
        assert!(requests.put <= 21 && requests.get <= 190, "{requests:?}");
        // The first member is killed, and the second one sees its peer connection close.
        two.give_up_on(Some(MemberId(1)));
        assert!(two.is_due(Duration::from_secs(600)), "a takeover does not wait for the next read");
        assert_eq!(run(&store, &mut [&mut two, &mut three], 601..604).await, [true, false]);
        // The second member stays connected, but stops renewing.
        assert_eq!(run(&store, &mut [&mut three], 604..640).await, [false]);
        assert_eq!(run(&store, &mut [&mut three], 640..660).await, [true]);
    }

    #[tokio::test]
    async fn two_members_that_have_replaced_each_other_leave_one_holder() {
        let store = Store::in_memory();
        let (mut one, mut two) = (claim(1), claim(2));
        assert_eq!(run(&store, &mut [&mut one, &mut two], 0..4).await, [true, false]);
        two.give_up_on(Some(MemberId(1)));
        assert_eq!(run(&store, &mut [&mut two, &mut one], 4..8).await, [true, false]);

        one.give_up_on(Some(MemberId(2)));
        assert_eq!(run(&store, &mut [&mut one, &mut two], 8..60).await, [true, false]);
        assert_eq!(store.catalog().await.unwrap().shippers, [(1, 3)]);
    }

    #[tokio::test]
    async fn the_first_record_after_a_takeover_states_that_the_member_encrypts() {
        for (previous, own, expected) in [
            (Some(Report::default()), &[A][..], true),
            (None, &[A], true),
            (Some(Report::default()), &[], false),
        ] {
            let store = Store::in_memory();
            let mut one = claim(1);
            one.own.report = previous;
            assert_eq!(poll(&store, &mut [&mut one], 0).await, [true]);

            let mut two = claim(2).with_keys(keys(own));
            two.give_up_on(Some(MemberId(1)));
            let role = two.poll(&store, Duration::ZERO, (0, Moment::default())).await.unwrap();
            assert_eq!(role, Role::Ships);

            let mut three = claim(3);
            assert_eq!(poll(&store, &mut [&mut three], 0).await, [false]);
            assert_eq!(three.reported().unwrap().encrypted, expected);
        }
    }

    #[tokio::test]
    async fn a_changed_report_is_announced_early() {
        let store = Store::in_memory();
        let [mut one, mut two] = [1, 2].map(|member| claim(member).with_interval(LONGEST_INTERVAL));
        run(&store, &mut [&mut one, &mut two], 0..5).await;
        let report = Report { errors: vec!["no full backup".to_owned()], ..Report::default() };
        one.report(report.clone(), (5, Moment(9)));
        run(&store, &mut [&mut one, &mut two], 5..16).await;
        assert_eq!(two.reported(), Some(&report));
    }

    #[tokio::test]
    async fn renewals_move_on_to_new_epochs_without_a_takeover() {
        for (can_overwrite, seconds, epochs) in [(true, 2 * RENEWALS_PER_EPOCH + 1, 2), (false, 21, 11)] {
            let store = Store::in_memory();
            let (mut one, mut two) = (Claim { can_overwrite, ..claim(1) }, claim(2));
            assert_eq!(run(&store, &mut [&mut one, &mut two], 0..seconds).await, [true, false]);
            assert_eq!(store.catalog().await.unwrap().shippers, [(1, epochs)]);
        }
    }

    #[test]
    fn no_single_clock_shortens_the_watch() {
        for (case, renewed, now, stored_for, expected) in [
            ("the holder is long gone", 1000, 2000, Some(1000), 6),
            ("a recent renewal", 1000, 1010, Some(10), 26),
            ("this clock is ahead", 1000, 1130, Some(10), 26),
            ("the holder's clock is behind", 880, 1010, Some(10), 26),
            ("the storage's clock has jumped", 1000, 1010, Some(130), 26),
            ("this clock is behind", 1000, 890, Some(10), 36),
            ("the storage has no clock", 1000, 1130, None, 36),
        ] {
            let record =
                Renewal { renewed: Moment(renewed * 1000), interval_ms: 30_000, ..Renewal::default() };
            let watch = time_to_watch(&record, Moment(now * 1000), stored_for.map(Duration::from_secs));
            assert_eq!(watch.as_secs(), expected, "{case}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_holder_is_noticed_although_its_record_looks_old() {
        let (store, name) = (Store::in_memory(), Name::Shipper { line: 1, epoch: 1 });
        let record =
            |renewed| records::write(&Renewal { renewed, interval_ms: 30_000, ..Renewal::default() });
        store.put(&name, record(Moment(1000))).await.unwrap();
        let catalog = store.catalog().await.unwrap();

        let renewal = async {
            tokio::time::sleep(LONGEST_INTERVAL).await;
            store.put(&name, record(Moment(31_000))).await.unwrap();
        };
        let (is_running, ()) = tokio::join!(is_shipped(&store, &catalog, 1), renewal);
        assert!(is_running.unwrap());

        let started = tokio::time::Instant::now();
        assert!(!is_shipped(&store, &catalog, 1).await.unwrap());
        assert_eq!(started.elapsed().as_secs(), 36, "the watch ends when the record expires");
    }

    #[tokio::test]
    async fn a_released_claim_is_taken_at_once() {
        let store = Store::in_memory();
        let (mut one, mut two) = (claim(1), claim(2));
        assert_eq!(poll(&store, &mut [&mut one, &mut two], 0).await, [true, false]);
        one.end(&store, (6, Moment(10))).await.unwrap();
        assert_eq!(poll(&store, &mut [&mut two], 2).await, [true]);
        assert_eq!(two.until(), Moment(10));
    }

    #[tokio::test]
    async fn a_restarted_member_retakes_its_claim_at_once() {
        let store = Store::in_memory();
        assert_eq!(poll(&store, &mut [&mut claim(1)], 0).await, [true]);
        assert_eq!(poll(&store, &mut [&mut claim(1)], 1).await, [true]);
        let Role::Waits(found) = claim(2).poll(&store, Duration::ZERO, (0, Moment::default())).await.unwrap()
        else {
            panic!()
        };
        assert_eq!(
            (found.unwrap().member, store.catalog().await.unwrap().shippers),
            (MemberId(1), vec![(1, 2)])
        );
        let catalog = store.catalog().await.unwrap();
        assert_eq!(last_renewal(&store, &catalog, 1).await.unwrap().unwrap().shipper.until, Moment(9));
        assert_eq!(last_renewal(&store, &catalog, 2).await.unwrap(), None);
    }

    #[tokio::test]
    async fn even_a_free_claim_is_taken_only_with_a_key_of_its_last_holder() {
        let store = Store::in_memory();
        for (case, own, takes_over, needs_full_backup, stores_full_backup) in [
            ("unencrypted", &[][..], true, false, false),
            ("encryption is enabled", &[A], true, false, false),
            ("a wrong key", &[B], false, false, false),
            ("no key", &[], false, false, false),
            ("a key is added", &[A, B], true, true, false),
            ("a restart before the full backup", &[B, A], true, true, true),
            ("the old key is removed", &[B], true, false, false),
            ("the old key alone", &[A], false, false, false),
        ] {
            let shipper = Shipper { nonce: case.to_owned(), ..Shipper::default() };
            let mut claim = Claim::new(1, 0, shipper, Duration::ZERO).with_keys(keys(own));
            let stored = (1, Moment(1));

            let role = claim.poll(&store, Duration::ZERO, stored).await.unwrap();
            assert_eq!(
                (role == Role::Ships, claim.compare_keys().is_ok()),
                (takes_over, takes_over),
                "{case}"
            );
            assert_eq!(claim.keys_mut().need_full_backup(), needs_full_backup, "{case}");

            if stores_full_backup {
                claim.keys_mut().full_backup_stored();
            }
            claim.end(&store, stored).await.unwrap();
        }
    }
}
