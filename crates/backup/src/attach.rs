//! Decides which timeline of an archive a member continues. This is called *attaching*.
//!
//! ```text
//! the archive is empty                        ─▶ claim it for this cluster, and begin timeline 1
//! a timeline of this cluster ends with entries that
//!   match the member's Raft log               ─▶ continue it
//!   are no longer in the Raft log             ─▶ continue it with a gap
//!   differ, or lie beyond the Raft log        ─▶ the cluster was restored: begin a new timeline
//!   match, but newer idle timelines exist     ─▶ begin a new timeline, a descendant unless it abandons accepted data
//! the member was restored from this archive   ─▶ begin a new timeline
//! it was salvaged from a member that used it  ─▶ begin a new timeline, which needs acceptance
//! otherwise                                   ─▶ refuse: the archive belongs to another cluster
//! ```
//! Attaching lists the timelines, the full backups and the last minute of log objects, not the whole archive.
//!
//! Cluster IDs do not distinguish timelines: a cluster that is restored with its old member names has its old ID, and its
//! first entries are the same. Entries are therefore compared by fingerprint, which works because request IDs are unique.
//!
//! A new timeline also needs acceptance if its member joined while the backup was failing, and could not check the
//! archive.

use std::collections::BTreeMap;

use types::{ClusterId, LogPosition};

use crate::chunk::{Chunks, Header};
use crate::focus::Focus;
use crate::layout::{LogName, Name};
use crate::records::{self, Cause, Line, LineRecord, Manifest, Origin, Parent, RecordError};
use crate::store::{Created, Store, StoreError};
use crate::survey::Limits;
use crate::timeline::{self, Timelines};
use crate::{Catalog, Moment, Target, claim};

/// The identity of the attaching member.
#[derive(Clone, Debug)]
pub struct Own {
    /// The ID of its cluster.
    pub cluster: ClusterId,
    /// The archive and the point that it was restored from, if any.
    pub origin: Option<Origin>,
    /// The wall-clock time.
    pub now: Moment,
}

/// Facts about the attaching member. They decide which timeline it continues when the archive alone does not show that
/// clearly.
#[derive(Clone, Copy, Debug)]
pub struct Situation {
    /// Whether the member has used an archive before. If it has not, its cluster may have restarted with empty data
    /// directories. Such a member continues a timeline only if its Raft log has the timeline's last entries, or if
    /// another member still uploads to that timeline.
    pub has_attached: bool,
    /// Whether the member is in contact with a quorum. This check stops a leftover member of an old cluster from
    /// starting a new timeline, which would supersede the timeline of the cluster that replaced the old one.
    pub has_quorum: bool,
    /// What this member does if it cannot verify that the newest timeline belongs to its cluster. If true, it waits for
    /// the other members to choose the timeline.
    pub waits_for_peers: bool,
    /// Whether an earlier attempt has failed with [`AttachError::Alive`].
    pub has_met_other_cluster: bool,
}

/// The result of looking up archived entries in a member's Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Known {
    /// The log has the entries, with this fingerprint.
    Fingerprint(u32),
    /// The entries were compacted away.
    Gone,
    /// The log ends before these entries, although the member has applied everything that its cluster committed.
    Never,
    /// The log ends before these entries, but the member is still catching up.
    NotYet,
}

/// The position in an archive at which a member resumes uploading.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attached {
    /// The timeline.
    pub line: u64,
    /// The last archived entry, if the member's Raft log continues from it.
    pub after: Option<LogPosition>,
    /// The index of the last archived entry, if the member's Raft log no longer has the entries that follow it because
    /// they were compacted. `None` otherwise.
    pub gone_behind: Option<u64>,
    /// When the last archived entry was applied.
    pub time: Moment,
    /// When the newest full backup was taken. `None` if there is none, or if entries after it are known to be missing.
    pub newest_full: Option<Moment>,
    /// The newest epoch of the [upload claim](crate::claim), which is the sequence number of its record.
    pub epoch: u64,
}

/// Why a member must not upload to the archive.
#[derive(Debug, thiserror::Error)]
pub enum AttachError {
    /// A request to the object storage failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A record cannot be parsed.
    #[error("{url}: {object}: {source}")]
    Record {
        /// The archive URL.
        url: String,
        /// The name of the record.
        object: Name,
        /// The parse error.
        source: RecordError,
    },
    /// The archive belongs to another cluster.
    #[error(
        "{url} holds backups of cluster {theirs}, and this is cluster {ours}: give this cluster a path of its own. Only a cluster \
         that was restored from this archive with etcdutl backup restore can continue it"
    )]
    Stranger {
        /// The archive URL.
        url: String,
        /// The cluster that owns the archive.
        theirs: ClusterId,
        /// The cluster of this member.
        ours: ClusterId,
    },
    /// The cluster that this one was restored from is still uploading.
    #[error(
        "{url}: this cluster was restored from the archive, but the original cluster still uploads to it: stop the original cluster, or give this cluster a path of \
         its own"
    )]
    Alive {
        /// The archive URL.
        url: String,
    },
    /// The member has not yet applied all archived entries.
    #[error("this member has not yet caught up with the archive")]
    Behind,
    /// The member has the data of an older timeline, and another cluster uploads to a newer one.
    #[error(
        "{url}: this cluster has the data of timeline {line}, and another cluster uploads to a newer timeline. Stop \
         one of the two clusters, or give this cluster a path of its own"
    )]
    Superseded {
        /// The archive URL.
        url: String,
        /// The timeline that the member could continue.
        line: u64,
    },
    /// The member is new, and its log does not reach back to the end of the archive.
    #[error(
        "{url}: this member cannot verify that it continues timeline {line}, because the last archived entries are not in its WAL. \
         It waits for another member to resume the backup"
    )]
    Unverified {
        /// The archive URL.
        url: String,
        /// The newest timeline.
        line: u64,
    },
}

/// Finds the timeline to continue, and creates the manifest and the timeline record if needed. The `known` callback
/// looks up archived entries in the member's Raft log, and `random` supplies unique numbers.
///
/// # Errors
/// Fails if the member must not upload now; see [`AttachError`].
pub async fn attach(
    store: &Store,
    own: &Own,
    known: &mut dyn FnMut(&Header) -> Known,
    random: &mut dyn FnMut() -> u64,
) -> Result<Attached, AttachError> {
    let situation = Situation {
        has_attached: true,
        has_quorum: true,
        waits_for_peers: false,
        has_met_other_cluster: false,
    };
    attach_with(store, own, situation, known, random).await
}

/// Like [`attach`], with an explicit [`Situation`].
///
/// # Errors
/// The member must not upload now.
pub async fn attach_with(
    store: &Store,
    own: &Own,
    situation: Situation,
    known: &mut dyn FnMut(&Header) -> Known,
    random: &mut dyn FnMut() -> u64,
) -> Result<Attached, AttachError> {
    loop {
        let catalog = store.outline().await?;
        let manifest = manifest(store, own, random).await?;
        let mut lines = BTreeMap::new();
        for line in catalog.all_lines() {
            let name = Name::Line(line);
            let record = match store.find_object(&name).await? {
                Some(bytes) => read(store, &name, &bytes)?,
                // The timeline's record is missing, for example because a lifecycle rule deleted it. Continue with a
                // placeholder record. Whether the timeline belongs to this cluster is checked later, by comparing its
                // archived entries with the member's Raft log.
                None => {
                    let cluster = if situation.has_attached { own.cluster } else { manifest.cluster };
                    let line =
                        Line { cluster, parent: None, created: manifest.created, nonce: String::new() };
                    LineRecord::new(line, Cause::Unknown)
                }
            };
            lines.insert(line, record);
        }
        let origin = own.origin.as_ref().filter(|origin| origin.archive == manifest.archive);
        let restored_from = origin.map(|origin| origin.parent).filter(|parent| parent.index > 0);
        let is_salvaged = origin.is_some() && restored_from.is_none();
        let attempt = Attempt { store, own, situation, catalog, manifest, lines, restored_from, is_salvaged };
        let (parent, cause) = match attempt.decide(known).await? {
            Decision::Continue(attached) => return Ok(attached),
            Decision::Begin(parent, cause) => (parent, cause),
        };
        let line = Line { cluster: own.cluster, parent, created: own.now, nonce: format!("{:x}", random()) };
        let next = attempt.newest() + 1;
        let older_ends = ends_of_timelines(store, &attempt.catalog).await?;
        let record = LineRecord { line, cause, number: Some(next), older_ends };
        if store.create(&Name::Line(next), records::write(&record)).await? == Created::Ours {
            return Ok(attempt.at_start(next));
        }
        // Another member of this cluster created the timeline first, so read the archive again.
    }
}

/// Returns the last index of each timeline whose end is in the recent part of the archive.
async fn ends_of_timelines(store: &Store, outline: &Catalog) -> Result<BTreeMap<u64, u64>, StoreError> {
    if outline.all_fulls().is_empty() {
        return Ok(BTreeMap::new());
    }

    let catalog = store.survey_for(Target::Newest, None).await?;
    let lines = catalog.restorable_lines().filter(|line| catalog.lists_end_of(*line));
    Ok(lines.map(|line| (line, catalog.last_uploaded(line))).collect())
}

/// The state of the archive as read for one attempt to attach.
struct Attempt<'a> {
    store: &'a Store,
    own: &'a Own,
    situation: Situation,
    catalog: Catalog,
    manifest: Manifest,
    lines: BTreeMap<u64, LineRecord>,
    restored_from: Option<Parent>,
    /// Whether the member's data comes from an unknown point in the history of this archive's cluster.
    is_salvaged: bool,
}

enum Decision {
    Continue(Attached),
    Begin(Option<Parent>, Cause),
}

/// The result of comparing the timelines of a member's cluster with the member's Raft log. If several timelines qualify
/// for a field, the field holds the newest one.
#[derive(Default)]
struct Comparison {
    /// The newest timeline of the archive, if nothing is stored in it yet.
    empty: Option<u64>,
    /// A timeline whose last chunk matches the member's Raft log, and the header of that chunk.
    confirmed: Option<(u64, Header)>,
    /// A timeline whose last entry was already compacted from the member's Raft log, and the index of that entry.
    gone: Option<(u64, u64)>,
}

impl Attempt<'_> {
    async fn decide(&self, known: &mut dyn FnMut(&Header) -> Known) -> Result<Decision, AttachError> {
        let Comparison { empty, confirmed, gone } = self.compare(known).await?;
        if let Some((line, last)) = confirmed {
            // Do not check here whether the log objects after this full backup have gaps. Archive maintenance does that
            // later.
            let newest_full = self.catalog.fulls(line).last().map(|full| full.name.time);
            let attached =
                Attached { after: Some(last.last), time: last.last_time, newest_full, ..self.at_start(line) };
            if line < self.newest() {
                return self.leave_older(attached, Some(last), empty).await;
            }
            self.accept_if_continuous(line, known).await?;
            return Ok(Decision::Continue(attached));
        }
        // Reuse an empty timeline only if its record names the point that this member was restored from, or if the
        // record names no such point and this member was not restored. Otherwise a cluster that started empty could be
        // mistaken for a restored cluster, or the reverse.
        let descent = |line: &u64| self.lines[line].line.parent.filter(|parent| parent.index > 0);
        if let Some(line) = empty.filter(|line| descent(line) == self.restored_from) {
            // The timeline is still empty, so nothing in it can conflict with the member's log.
            return Ok(Decision::Continue(self.at_start(line)));
        }
        let Some((line, last)) = gone else {
            return self
                .begin(if self.situation.has_attached { Cause::Diverged } else { Cause::Unknown })
                .await;
        };
        let attached = Attached { gone_behind: Some(last), ..self.at_start(line) };
        match (self.situation.has_attached, line == self.newest()) {
            (true, true) => Ok(Decision::Continue(attached)),
            (true, false) => self.leave_older(attached, None, empty).await,
            _ if claim::is_any_shipped(self.store, &self.catalog, line..=line).await? => {
                Ok(Decision::Continue(attached))
            }
            (false, true) if self.situation.waits_for_peers && self.restored_from.is_none() => {
                Err(AttachError::Unverified { url: self.store.url().to_owned(), line })
            }
            (false, true) => self.begin(Cause::Unverified).await,
            (false, false) => self.begin(Cause::Unknown).await,
        }
    }

    async fn compare(&self, known: &mut dyn FnMut(&Header) -> Known) -> Result<Comparison, AttachError> {
        // A restored member never continues the timeline that it was restored from, nor an older one.
        let left = self.restored_from.map_or(0, |parent| parent.line);
        let of_own = self
            .lines
            .iter()
            .filter(|(line, record)| record.line.cluster == self.own.cluster && **line > left);
        let mut found = Comparison::default();
        for (&line, record) in of_own.rev() {
            let Some(last) = last_chunk(self.store, &self.catalog, line, record.line.created).await? else {
                // This timeline has no log entries to compare with the member's Raft log. It can be reused only if it
                // is the newest timeline and has no full backups either, because a full backup may hold the history of
                // a different cluster.
                if line == self.newest() && self.catalog.fulls(line).is_empty() {
                    found.empty = Some(line);
                    // A new member of this cluster created this timeline and is about to upload to it, so skip the
                    // older timelines.
                    if record.cause == Cause::Unverified {
                        break;
                    }
                }
                continue;
            };
            match known(&last) {
                Known::Fingerprint(fingerprint) if fingerprint == last.fingerprint => {
                    found.confirmed = Some((line, last));
                    break;
                }
                Known::NotYet => return Err(AttachError::Behind),
                Known::Gone => _ = found.gone.get_or_insert((line, last.last.index)),
                Known::Fingerprint(_) | Known::Never => {}
            }
        }
        Ok(found)
    }

    /// Chooses a timeline for a member whose data comes from the timeline `older`, although the archive has a newer
    /// timeline. The member normally begins a new timeline: if it continued `older`, it would be unclear which timeline
    /// a restore should use by default. `last` is the last chunk of `older`, if that chunk matches the member's Raft
    /// log.
    async fn leave_older(
        &self,
        older: Attached,
        last: Option<Header>,
        empty: Option<u64>,
    ) -> Result<Decision, AttachError> {
        let (store, catalog, line) = (self.store, &self.catalog, older.line);
        let timelines = Timelines::read(store, catalog).await?;
        let abandons_data =
            catalog.restorable_lines().any(|newer| newer > line && timelines.check(newer).is_none());
        let (parent, cause) = match last.filter(|_| !abandons_data) {
            Some(last) => (
                Parent {
                    line,
                    index: last.last.index,
                    revision: last.revision.unwrap_or_default(),
                    raised_by: None,
                },
                Cause::Returned,
            ),
            None => (Parent { line, ..Parent::default() }, Cause::Diverged),
        };
        // Another member of this cluster may have just created the same new timeline.
        let is_same = |record: &LineRecord| {
            record.cause == cause && record.line.parent.is_some_and(|recorded| recorded.line == line)
        };
        if let Some(empty) = empty.filter(|empty| is_same(&self.lines[empty])) {
            return Ok(Decision::Continue(self.at_start(empty)));
        }
        if !self.situation.has_quorum {
            return Err(AttachError::Behind);
        }
        if !claim::is_shipped(store, catalog, line).await? {
            return Ok(Decision::Begin(Some(parent), cause));
        }
        match claim::is_shipped(store, catalog, line + 1).await? {
            true => Err(AttachError::Superseded { url: store.url().to_owned(), line }),
            // Another member of this cluster still uploads to the older timeline, so continue it.
            false => Ok(Decision::Continue(older)),
        }
    }

    /// Begins a new timeline for a member that cannot continue an existing one, or returns why it must not. `cause` is
    /// recorded as the reason, unless the member was restored from this archive.
    async fn begin(&self, cause: Cause) -> Result<Decision, AttachError> {
        let url = self.store.url().to_owned();
        let own_cluster = self.own.cluster;
        let of_cluster = self.lines.iter().rfind(|(_, record)| record.line.cluster == own_cluster);
        let (parent, cause) = match (self.restored_from, of_cluster) {
            (Some(parent), _) => (parent, Cause::Unknown),
            (None, Some((line, _))) => (Parent { line: *line, ..Parent::default() }, cause),
            (None, None) if self.manifest.cluster == own_cluster => {
                return Ok(Decision::Begin(None, Cause::Unknown));
            }
            (None, None) if self.is_salvaged => {
                (Parent { line: self.newest(), ..Parent::default() }, Cause::Diverged)
            }
            (None, None) => {
                return Err(AttachError::Stranger { url, theirs: self.manifest.cluster, ours: own_cluster });
            }
        };

        // This member may have been restored for a cluster that it cannot join: the restored one of a later timeline, or
        // one that it has seen uploading. Its old data must not become the default once that cluster stops.
        let may_be_stray = self.newest() > 1 || self.situation.has_met_other_cluster;
        if may_be_stray && self.situation.waits_for_peers && !self.situation.has_quorum {
            return Err(AttachError::Behind);
        }

        // Refuse if a cluster still uploads to the parent timeline or to a newer one. Salvaged data may come from any.
        let oldest_parent = if self.is_salvaged { 0 } else { parent.line };
        match claim::is_shipped(self.store, &self.catalog, oldest_parent).await? {
            true => Err(AttachError::Alive { url }),
            false => Ok(Decision::Begin(Some(parent), cause)),
        }
    }

    /// Accepts the timeline `line` automatically if it turns out to continue the previous timeline. This applies only
    /// to a timeline that a new member began because it could not verify the previous one.
    ///
    /// The caller has checked that `line` matches this member's Raft log. If that log also has the last entries of the
    /// previous timeline, both timelines belong to the same history.
    async fn accept_if_continuous(
        &self,
        line: u64,
        known: &mut dyn FnMut(&Header) -> Known,
    ) -> Result<(), StoreError> {
        if self.lines[&line].cause != Cause::Unverified {
            return Ok(());
        }
        let Some(found) = Timelines::read(self.store, &self.catalog).await?.check(line) else {
            return Ok(());
        };
        let Some(previous) = self.lines.get(&found.previous) else { return Ok(()) };
        match last_chunk(self.store, &self.catalog, found.previous, previous.line.created).await? {
            Some(last) if known(&last) == Known::Fingerprint(last.fingerprint) => {
                timeline::accept(self.store, line, self.own.now).await
            }
            _ => Ok(()),
        }
    }

    /// Returns the newest timeline, or 0 if the archive has none.
    fn newest(&self) -> u64 {
        self.lines.last_key_value().map_or(0, |(line, _)| *line)
    }

    fn at_start(&self, line: u64) -> Attached {
        let epoch = self.catalog.shippers.iter().find(|(of, _)| *of == line).map_or(0, |(_, epoch)| *epoch);
        Attached { line, after: None, gone_behind: None, time: self.own.now, newest_full: None, epoch }
    }
}

/// Reads the manifest. If there is none, creates one that assigns the archive to this cluster.
async fn manifest(
    store: &Store,
    own: &Own,
    random: &mut dyn FnMut() -> u64,
) -> Result<Manifest, AttachError> {
    let name = Name::Manifest;
    if let Some(bytes) = store.find_object(&name).await? {
        return read(store, &name, &bytes);
    }
    let archive = format!("{:016x}{:016x}", random(), random());
    let made = Manifest { archive, cluster: own.cluster, created: own.now };
    match store.create(&name, records::write(&made)).await? {
        Created::Ours => Ok(made),
        Created::Theirs(bytes) => read(store, &name, &bytes),
    }
}

fn read<T: serde::de::DeserializeOwned>(store: &Store, name: &Name, bytes: &[u8]) -> Result<T, AttachError> {
    let failed = |source| AttachError::Record { url: store.url().to_owned(), object: name.clone(), source };
    records::read(bytes).map_err(failed)
}

/// Returns the header of the last chunk of a timeline. Damaged objects are skipped, as in a restore.
async fn last_chunk(
    store: &Store,
    catalog: &Catalog,
    line: u64,
    created: Moment,
) -> Result<Option<Header>, StoreError> {
    let record = claim::last_renewal(store, catalog, line).await?.filter(|record| record.shipper.shipped > 0);
    let (shipped, since) = record.map_or((0, created), |record| (record.shipper.shipped, record.last_log()));
    if shipped == 0 && catalog.fulls(line).is_empty() {
        return first_readable(store, store.recent_logs(line, since).await?).await;
    }
    if shipped > 0
        && let Some(header) = first_readable(store, store.recent_logs(line, since).await?).await?
        && header.last.index >= shipped
    {
        return Ok(Some(header));
    }
    // The timeline's last log object was not found among the recent uploads, perhaps because it was merged into a
    // larger object and deleted. Search the merged objects too.
    let focus = match catalog.fulls(line).last().filter(|_| shipped == 0) {
        Some(full) => Focus::around(full.name.time, None),
        None => Focus::around(since, (catalog.all_lines().last() > Some(&line)).then_some(since)),
    };
    let surveyed = async |limits| {
        let survey = store.survey_focused(store.outline().await?, limits, focus).await?;
        let mut logs: Vec<_> = survey.catalog.logs(line).iter().map(|log| log.name).collect();
        logs.sort_by_key(|log| std::cmp::Reverse((log.last, log.first)));
        first_readable(store, logs).await
    };
    match surveyed(Limits::MEMBER).await? {
        Some(header) if header.last.index >= shipped => Ok(Some(header)),
        // By default, the listing omits log objects that are older than every full backup, and the last entries may be
        // in such an object. List again with a non-zero `Limits::covered`, which includes these objects.
        _ => surveyed(Limits { covered: 16, ..Limits::MEMBER }).await,
    }
}

/// Returns the header of the last intact chunk of a log object. It tries the objects in `logs` in order, until one has
/// an intact chunk.
async fn first_readable(store: &Store, logs: Vec<LogName>) -> Result<Option<Header>, StoreError> {
    for log in logs {
        let object = store.find_object(&Name::Log(log)).await?.unwrap_or_default();
        if let Some(chunk) = Chunks::new(object).filter_map(Result::ok).last() {
            return Ok(Some(chunk.header));
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use types::{CompatVersion, Entry, MemberId};

    use super::*;
    use crate::chunk::{Builder, Rules};
    use crate::claim::{Claim, Role};
    use crate::layout::FullName;
    use crate::records::Shipper;

    fn own(cluster: u64) -> Own {
        Own { cluster: ClusterId(cluster), origin: None, now: Moment(1000) }
    }

    async fn attach_as(store: &Store, own: &Own, known: Known) -> Result<Attached, AttachError> {
        static NEXT: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(1);
        let mut random = || NEXT.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        attach(store, own, &mut |_| known, &mut random).await
    }

    const OLD: Situation = Situation {
        has_attached: true,
        has_quorum: true,
        waits_for_peers: false,
        has_met_other_cluster: false,
    };
    const NEW: Situation = Situation { has_attached: false, ..OLD };

    /// Attaches a member of cluster 7 whose Raft log matches the timelines in `lines`. For any other timeline, a new
    /// member reports that the entries were compacted, and a member that has attached before reports that it never had
    /// them.
    async fn attach_having(
        store: &Store,
        situation: Situation,
        lines: &[u64],
    ) -> Result<Attached, AttachError> {
        let mut known = |header: &Header| match lines.contains(&header.line) {
            true => Known::Fingerprint(header.fingerprint),
            false if situation.has_attached => Known::Never,
            false => Known::Gone,
        };
        attach_with(store, &own(7), situation, &mut known, &mut || 77).await
    }

    /// Stores an entry and a full backup with this index.
    async fn back_up(store: &Store, line: u64, index: u64) {
        ship(store, line, index).await;
        let full = FullName { line, index, revision: 1, time: Moment(line * 100), encrypted: false };
        store.put(&Name::Full(full), "x".into()).await.unwrap();
    }

    async fn backed_up() -> Store {
        let store = Store::in_memory();
        attach_having(&store, NEW, &[]).await.unwrap();
        back_up(&store, 1, 5).await;
        store
    }

    /// Returns an archive with timeline 1, followed by timeline 2 of a cluster that restarted with empty data
    /// directories.
    async fn emptied() -> Store {
        let store = backed_up().await;
        attach_with(&store, &own(7), NEW, &mut |_| Known::Never, &mut || 78).await.unwrap();
        back_up(&store, 2, 3).await;
        store
    }

    /// Returns the error about an unaccepted timeline that members and tools would report, or an empty string if there
    /// is none.
    async fn reported(store: &Store) -> String {
        Timelines::load(store).await.unwrap().unaccepted().map(|found| found.to_string()).unwrap_or_default()
    }

    /// Runs `work` while a member renews its claim to this timeline.
    async fn while_shipped<T>(store: &Store, line: u64, work: impl Future<Output = T>) -> T {
        let mut claim = Claim::new(line, 0, Shipper::default(), Duration::ZERO);
        assert_eq!(claim.poll(store, Duration::ZERO, (0, Moment(5))).await.unwrap(), Role::Ships);
        let begun = tokio::time::Instant::now();
        claim.hold_during(store, || (begun.elapsed(), true), work).await.unwrap()
    }

    /// Uploads an entry with this index, and returns its fingerprint.
    async fn ship(store: &Store, line: u64, index: u64) -> u32 {
        let rules = Rules { compat: CompatVersion::V3_7, persist_checkpoints: false, minimum_ttl_seconds: 2 };
        let before = LogPosition { index: index - 1, term: 2 };
        let mut chunk = Builder::new(rules, ClusterId(7), MemberId(1), line, before);
        chunk.push(Moment(index), &Entry { index, term: 2, data: "x".into(), ..Entry::default() });
        let (header, bytes) = chunk.finish(None, &[]).unwrap();
        let name = LogName { level: 0, line, first: index, last: index, revision: None, time: Moment(index) };
        store.put(&Name::Log(name), bytes).await.unwrap();
        header.fingerprint
    }

    #[tokio::test]
    async fn a_cluster_resumes_its_timeline() {
        let store = Store::in_memory();
        let first = attach_as(&store, &own(7), Known::Gone).await.unwrap();
        let expected = Attached {
            line: 1,
            after: None,
            gone_behind: None,
            time: Moment(1000),
            newest_full: None,
            epoch: 0,
        };
        assert_eq!(first, expected);
        assert_eq!(attach_as(&store, &own(7), Known::Gone).await.unwrap(), first, "the next member");
        let fingerprint = Known::Fingerprint(ship(&store, 1, 5).await);
        let after = Some(LogPosition { index: 5, term: 2 });
        let found = attach_as(&store, &own(7), fingerprint).await.unwrap();
        assert_eq!((found.after, found.time, found.newest_full), (after, Moment(5), None));
        let full = FullName { line: 1, index: 4, revision: 4, time: Moment(4), encrypted: false };
        store.put(&Name::Full(full), "x".into()).await.unwrap();
        assert_eq!(attach_as(&store, &own(7), fingerprint).await.unwrap().newest_full, Some(Moment(4)));
        let gap = attach_as(&store, &own(7), Known::Gone).await.unwrap();
        assert_eq!((gap.line, gap.after, gap.gone_behind), (1, None, Some(5)));
        assert!(matches!(attach_as(&store, &own(7), Known::NotYet).await, Err(AttachError::Behind)));
    }

    #[tokio::test(start_paused = true)]
    async fn an_empty_cluster_does_not_adopt_the_timeline_of_another_one() {
        let store = Store::in_memory();
        attach_as(&store, &own(7), Known::Gone).await.unwrap();
        ship(&store, 1, 5).await;
        // The new member compacted its Raft log before it reached the archive.
        let first = attach_having(&store, NEW, &[]).await.unwrap();
        assert_eq!((first.line, first.gone_behind), (2, None));
        // A restored cluster begins its timeline, and loses its disks before it uploads anything.
        let manifest: Manifest = records::read(&store.get(&Name::Manifest).await.unwrap()).unwrap();
        let origin = Origin {
            archive: manifest.archive,
            parent: Parent { line: 1, index: 5, revision: 4, raised_by: Some(0) },
        };
        let restored = Own { origin: Some(origin), ..own(7) };
        assert_eq!(attach_as(&store, &restored, Known::Never).await.unwrap().line, 3);
        assert_eq!(attach_as(&store, &own(7), Known::Never).await.unwrap().line, 4);
    }

    #[tokio::test(start_paused = true)]
    async fn a_salvaged_cluster_begins_one_timeline_that_needs_acceptance() {
        let store = backed_up().await;
        let manifest: Manifest = records::read(&store.get(&Name::Manifest).await.unwrap()).unwrap();
        let salvaged_from = |archive: &str| {
            let parent = Parent::default();
            Own { origin: Some(Origin { archive: archive.to_owned(), parent }), ..own(8) }
        };
        let salvaged = salvaged_from(&manifest.archive);

        let stranger = attach_as(&store, &salvaged_from("another"), Known::Never).await;
        assert!(matches!(stranger, Err(AttachError::Stranger { .. })));
        let beside_the_original = while_shipped(&store, 1, attach_as(&store, &salvaged, Known::Never)).await;
        assert!(matches!(beside_the_original, Err(AttachError::Alive { .. })));

        for member in [&salvaged, &salvaged, &own(8)] {
            assert_eq!(attach_as(&store, member, Known::Never).await.unwrap().line, 2);
        }
        back_up(&store, 2, 3).await;
        assert!(reported(&store).await.contains("may lack changes that timeline 1 has"));
    }

    #[tokio::test]
    async fn a_timeline_outlives_its_record() {
        let store = Store::in_memory();
        attach_as(&store, &own(7), Known::Gone).await.unwrap();
        let fingerprint = Known::Fingerprint(ship(&store, 1, 5).await);
        let full = FullName { line: 1, index: 4, revision: 4, time: Moment(4), encrypted: false };
        store.put(&Name::Full(full), "x".into()).await.unwrap();
        store.delete(&Name::Line(1)).await.unwrap();
        assert_eq!(attach_as(&store, &own(7), fingerprint).await.unwrap().line, 1);
        assert_eq!(attach_as(&store, &own(7), Known::Never).await.unwrap().line, 2);
    }

    /// A trial restore is discarded, and a second restore uses the same member names.
    #[tokio::test(start_paused = true)]
    async fn a_timeline_with_only_full_backups_is_not_continued() {
        let store = Store::in_memory();
        attach_as(&store, &own(7), Known::Gone).await.unwrap();
        let full = FullName { line: 1, index: 4, revision: 4, time: Moment(4), encrypted: false };
        store.put(&Name::Full(full), "x".into()).await.unwrap();
        assert_eq!(attach_as(&store, &own(7), Known::Gone).await.unwrap().line, 2);
    }

    /// The cluster is restored twice with the same member names, the second time after retention has deleted timeline
    /// 1.
    #[tokio::test]
    async fn a_pruned_timeline_is_not_continued() {
        let store = Store::in_memory();
        attach_as(&store, &own(7), Known::Gone).await.unwrap();
        ship(&store, 1, 5).await;
        assert_eq!(attach_as(&store, &own(7), Known::Never).await.unwrap().line, 2);
        let second = ship(&store, 2, 3).await;
        let full = FullName { line: 2, index: 3, revision: 4, time: Moment(4), encrypted: false };
        store.put(&Name::Full(full), "x".into()).await.unwrap();
        for log in store.catalog().await.unwrap().logs(1) {
            store.delete(&Name::Log(log.name)).await.unwrap();
        }
        assert_eq!(attach_as(&store, &own(7), Known::Fingerprint(second)).await.unwrap().line, 2);
        assert_eq!(attach_as(&store, &own(7), Known::Never).await.unwrap().line, 3);
    }

    #[tokio::test]
    async fn another_cluster_is_refused() {
        let store = Store::in_memory();
        attach_as(&store, &own(7), Known::Gone).await.unwrap();
        let error = attach_as(&store, &own(8), Known::Gone).await.unwrap_err();
        let expected =
            "memory holds backups of cluster 7, and this is cluster 8: give this cluster a path of its own.";
        assert!(error.to_string().starts_with(expected), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_restored_cluster_begins_a_timeline() {
        let store = Store::in_memory();
        attach_as(&store, &own(7), Known::Gone).await.unwrap();
        ship(&store, 1, 5).await;
        // Restored with the same member names, by any tool: the Raft log differs, or is too short.
        let found = attach_as(&store, &own(7), Known::Fingerprint(1)).await.unwrap();
        assert_eq!((found.line, found.after), (2, None));
        let second = ship(&store, 2, 9).await;
        let found = attach_as(&store, &own(7), Known::Fingerprint(second)).await.unwrap();
        assert_eq!((found.line, found.after), (2, Some(LogPosition { index: 9, term: 2 })));
        assert_eq!(attach_as(&store, &own(7), Known::Never).await.unwrap().line, 3);
        // Restored with other member names, by `etcdutl backup restore`.
        let manifest: Manifest = records::read(&store.get(&Name::Manifest).await.unwrap()).unwrap();
        let parent = Parent { line: 1, index: 5, revision: 4, raised_by: Some(0) };
        let restored =
            |archive: &str| Own { origin: Some(Origin { archive: archive.to_owned(), parent }), ..own(8) };
        assert!(matches!(
            attach_as(&store, &restored("another"), Known::Gone).await,
            Err(AttachError::Stranger { .. })
        ));
        assert_eq!(attach_as(&store, &restored(&manifest.archive), Known::Gone).await.unwrap().line, 4);
        let line: Line = records::read(&store.get(&Name::Line(4)).await.unwrap()).unwrap();
        assert_eq!((line.cluster, line.parent), (ClusterId(8), Some(parent)));
    }

    /// A late member was restored with another token than its cluster, which has stopped since.
    #[tokio::test(start_paused = true)]
    async fn only_the_first_restored_cluster_begins_its_timeline_without_a_quorum() {
        let store = backed_up().await;
        let manifest: Manifest = records::read(&store.get(&Name::Manifest).await.unwrap()).unwrap();
        let parent = Parent { line: 1, index: 5, revision: 4, raised_by: Some(0) };
        let restored = |cluster| Own {
            origin: Some(Origin { archive: manifest.archive.clone(), parent }),
            ..own(cluster)
        };
        let joined = Situation { waits_for_peers: true, ..NEW };
        let alone = Situation { has_quorum: false, ..joined };

        let outlasting = Situation { has_met_other_cluster: true, ..alone };
        let stray = attach_with(&store, &restored(8), outlasting, &mut |_| Known::Gone, &mut || 77).await;
        assert!(matches!(stray, Err(AttachError::Behind)), "{stray:?}");

        let first = attach_with(&store, &restored(8), alone, &mut |_| Known::Gone, &mut || 78).await;
        assert_eq!(first.unwrap().line, 2);
        back_up(&store, 2, 9).await;

        for line in [1, 2] {
            let origin = Origin { archive: manifest.archive.clone(), parent: Parent { line, ..parent } };
            let late = Own { origin: Some(origin), ..own(9) };
            let refused = attach_with(&store, &late, alone, &mut |_| Known::Gone, &mut || 79).await;
            assert!(matches!(refused, Err(AttachError::Behind)), "from timeline {line}: {refused:?}");
        }

        let second = attach_with(&store, &restored(9), joined, &mut |_| Known::Gone, &mut || 80).await;
        assert_eq!(second.unwrap().line, 3);
    }

    /// A test cluster that was restored with the production cluster's settings must not supersede it.
    #[tokio::test(start_paused = true)]
    async fn a_running_cluster_is_not_superseded() {
        let store = Store::in_memory();
        attach_as(&store, &own(7), Known::Gone).await.unwrap();
        ship(&store, 1, 5).await;
        let shipper = Shipper { member: MemberId(1), ..Shipper::default() };
        let mut claim = Claim::new(1, 0, shipper, Duration::ZERO);
        assert_eq!(claim.poll(&store, Duration::ZERO, (5, Moment(5))).await.unwrap(), Role::Ships);
        let (other, mut seconds) = (own(7), 0);
        let mut attaching = std::pin::pin!(attach_as(&store, &other, Known::Never));
        let refused = loop {
            tokio::select! {
                refused = &mut attaching => break refused,
                () = tokio::time::sleep(claim::INTERVAL) => seconds += 2,
            }
            claim.poll(&store, Duration::from_secs(seconds), (5, Moment(5))).await.unwrap();
        };
        assert!(matches!(refused, Err(AttachError::Alive { .. })), "{refused:?}");
        assert_eq!(
            attach_as(&store, &own(7), Known::Never).await.unwrap().line,
            2,
            "the original cluster has stopped"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn members_that_return_to_their_old_data_descend_from_its_timeline() {
        let store = emptied().await;
        assert!(reported(&store).await.contains("on empty data directories"));
        let alone = attach_having(&store, Situation { has_quorum: false, ..OLD }, &[1]).await;
        assert!(matches!(alone, Err(AttachError::Behind)), "{alone:?}");
        let refused = while_shipped(&store, 2, attach_having(&store, OLD, &[1])).await;
        assert!(matches!(refused, Err(AttachError::Superseded { line: 1, .. })), "{refused:?}");
        for member in 1..=2 {
            let attached = attach_having(&store, OLD, &[1]).await.unwrap();
            assert_eq!((attached.line, attached.after), (3, None), "member {member}");
        }
        back_up(&store, 3, 6).await;
        let parent = Timelines::load(&store).await.unwrap().parent(3).unwrap();
        assert_eq!((parent.line, parent.index, reported(&store).await), (1, 5, String::new()));
        assert_eq!(attach_having(&store, OLD, &[1, 3]).await.unwrap().line, 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_stays_on_the_older_timeline_that_its_cluster_uploads_to() {
        let store = emptied().await;
        assert_eq!(while_shipped(&store, 1, attach_having(&store, OLD, &[1])).await.unwrap().line, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn abandoning_archived_changes_needs_acceptance() {
        // A member from before a restore is promoted.
        let store = emptied().await;
        timeline::accept(&store, 2, Moment(1)).await.unwrap();
        assert_eq!(attach_having(&store, OLD, &[1]).await.unwrap().line, 3);
        let error = reported(&store).await;
        assert!(
            error.contains("from older data") && error.contains("changes that timeline 2 has"),
            "{error}"
        );
        // A member that lagged is promoted.
        let store = backed_up().await;
        assert_eq!(attach_having(&store, OLD, &[]).await.unwrap().line, 2);
        assert!(reported(&store).await.contains("changes that timeline 1 has"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_joined_during_an_outage_relies_on_its_peers() {
        let (store, waiting) = (backed_up().await, Situation { waits_for_peers: true, ..NEW });
        let first = attach_having(&store, waiting, &[]).await;
        assert!(matches!(first, Err(AttachError::Unverified { line: 1, .. })), "{first:?}");
        assert_eq!(while_shipped(&store, 1, attach_having(&store, waiting, &[])).await.unwrap().line, 1);
        // No other member reaches the archive in time.
        assert_eq!(attach_having(&store, NEW, &[]).await.unwrap().line, 2);
        assert_eq!(attach_having(&store, OLD, &[1]).await.unwrap().line, 2);
        back_up(&store, 2, 9).await;
        assert_eq!(attach_having(&store, OLD, &[2]).await.unwrap().line, 2);
        assert!(reported(&store).await.contains("joined while the backup was failing"));
        assert_eq!(attach_having(&store, OLD, &[1, 2]).await.unwrap().line, 2);
        assert_eq!(reported(&store).await, "", "a log that confirms both timelines accepts the new one");
    }
}
