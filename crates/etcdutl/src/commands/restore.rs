//! `snapshot restore`: creates the data directory for one member of a new cluster from a snapshot file.
//!
//! Keys, history, leases, users and roles are kept. The members of the old cluster are replaced by those in
//! `--initial-cluster`, whose IDs are derived from their names, URLs and the token, as on a server. All members that
//! are restored with the same arguments form one cluster.
//!
//! ```text
//! <data-dir>/member.restoring/           the staging directory
//!     restoring.lock                     locked by the restoring process
//!     snap/db, snap/<1>-<n>.snap, wal/   the files of the new member
//! <wal-dir>.restoring/                   the staged WAL, if --wal-dir is outside `member` and does not exist
//! <wal-dir>/wal.restoring/               the staged WAL, if --wal-dir exists: it may be a mount point or a link
//! <data-dir>/member/                     the result: renamed into place after everything is fsynced
//! ```
//!
//! Invariants:
//! - `member` appears complete and durable, or not at all. A server must never find a partial one.
//! - A failed restore leaves nothing behind, and the next attempt removes what a crash left. The exception is a
//!   separate WAL directory that was already renamed into place. Another member may be using it by now, so the user is
//!   asked to check.
//!
//! **Source**: etcd `etcdutl/snapshot/v3_snapshot.go` (`Restore`).

use std::io::{self, IsTerminal as _};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use backend::{BucketId, schema};
use backup::records::RESTORING;
use bytes::Bytes;
use cli::{Flags, Invocation};
use env::{Disk, File, LockKind, OpenMode};
use membership::{Cluster, ConfChange, InitialCluster, Member};
use prost::Message as _;
use types::{
    ConfState, Entry, EntryKind, HardState, LogPosition, MemberId, RecordKey, Revision, Snapshot, Version,
};
use wal::Wal;

use super::restore_source::Source;
use crate::failure::Failure;
use crate::files::{self, MemberFiles, reason, refused};
use crate::log;

/// How long to keep retrying the resolution of a host name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between two attempts to resolve a host name.
const RESOLVE_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the command.
pub fn run<R>(invocation: &Invocation<R>) -> Result<(), Failure> {
    let data_dir = on_disk(invocation, files::disk())?;
    if std::io::stderr().is_terminal() {
        eprintln!("{}", next_step(&data_dir));
    }
    Ok(())
}

/// Runs the restore on `disk`, and returns the data directory.
pub fn on_disk<R>(invocation: &Invocation<R>, disk: Arc<dyn Disk>) -> Result<PathBuf, Failure> {
    let [file] = &invocation.args[..] else {
        return Err(Failure::arguments("snapshot restore requires exactly one argument"));
    };
    let restore = Restore::from_flags(cli::text::lossy(file), &invocation.flags)?;
    restore.run(disk)?;
    Ok(restore.files.data_dir)
}

/// Returns a hint to restart etcd on the restored directory. Users often expect a member that is already running to
/// serve the restored keys, which it does not.
pub fn next_step(data_dir: &Path) -> String {
    format!(
        "hint: no member uses the restored directory {0} yet. Stop etcd and start it with --data-dir {0}, or set \
         that directory in its systemd unit or pod manifest",
        data_dir.display()
    )
}

/// The source of the new member's database.
pub trait Material {
    /// Writes the database to the path `db`.
    fn place(&self, disk: &Arc<dyn Disk>, db: &Path) -> Result<(), Failure>;

    /// Writes any additional files to the member's directory.
    fn add_files(&self, _disk: &dyn Disk, _member_dir: &Path) -> Result<(), Failure> {
        Ok(())
    }

    /// Returns the serialized v2 store (the data of etcd's retired v2 API) from which the new member copies the keys
    /// that users created. Called after [`Material::place`].
    fn v2_store(&self) -> Bytes {
        Bytes::new()
    }
}

/// The parameters of a restore: the source file and the identity of the new member.
#[derive(Debug)]
pub struct Restore {
    file: PathBuf,
    name: String,
    files: MemberFiles,
    members: Vec<Member>,
    skip_hash_check: bool,
    map_bytes: u64,
    bump_revision: u64,
}

impl Restore {
    /// Parses the flags for a restore from `file`.
    pub fn from_flags(file: String, flags: &Flags) -> Result<Self, Failure> {
        let bump_revision = requested_bump(flags)?;
        let name = flags.text("name");
        let data_dir = match flags.text("data-dir") {
            text if text.is_empty() => format!("{name}.etcd"),
            text => text,
        };
        let advertised: Vec<String> =
            flags.text("initial-advertise-peer-urls").split(',').map(str::to_owned).collect();
        let advertised = membership::parse_urls(&advertised)?;
        let initial = InitialCluster::parse(&flags.text("initial-cluster"))?;
        initial.verify_bootstrap(&name, &advertised, false, |one, other| {
            let deadline = Instant::now() + RESOLVE_TIMEOUT;
            membership::same_addresses(one, other, |_, address| look_up_until(address, deadline))
        })?;
        Ok(Self {
            file: file.into(),
            members: initial.members(&flags.text("initial-cluster-token"))?,
            files: MemberFiles::new(&data_dir, &flags.text("wal-dir")),
            name,
            skip_hash_check: flags.bool("skip-hash-check"),
            map_bytes: match flags.uint("initial-memory-map-size") {
                0 => files::DEFAULT_MAP_BYTES,
                bytes => bytes,
            },
            bump_revision,
        })
    }

    /// Returns a restore of the database `file` as a single-member cluster with the default name and peer URL.
    pub fn single_member(file: PathBuf, files: MemberFiles, token: &str) -> Result<Self, Failure> {
        Self::only_member(file, files, "default", "http://localhost:2380", token)
    }

    /// Returns a restore from `file` as the only member of a new cluster, with this name and these peer URLs.
    pub fn only_member(
        file: PathBuf,
        files: MemberFiles,
        name: &str,
        peer_urls: &str,
        token: &str,
    ) -> Result<Self, Failure> {
        let pairs: Vec<_> = peer_urls.split(',').map(|url| format!("{name}={url}")).collect();
        let members = InitialCluster::parse(&pairs.join(","))?.members(token)?;
        if !matches!(&members[..], [member] if member.attributes.name == name) {
            return Err(Failure::arguments("--name must not contain a comma or an equals sign"));
        }
        let name = name.to_owned();
        Ok(Self { file, name, files, members, skip_hash_check: true, map_bytes: 0, bump_revision: 0 })
    }

    fn run(&self, disk: Arc<dyn Disk>) -> Result<(), Failure> {
        self.run_with(disk.clone(), || Source::open(&*disk, &self.file, self.skip_hash_check))
    }

    /// Raises the revision by `revisions`, and marks all earlier revisions as compacted.
    #[must_use]
    pub fn bumped_by(self, revisions: u64) -> Self {
        Self { bump_revision: revisions, ..self }
    }

    /// Returns the data directory that the restore creates.
    pub fn data_dir(&self) -> &Path {
        &self.files.data_dir
    }

    /// Checks that the target directories are free, then creates the member from the source that `open` returns.
    pub fn run_with<M: Material>(
        &self,
        disk: Arc<dyn Disk>,
        open: impl FnOnce() -> Result<M, Failure>,
    ) -> Result<(), Failure> {
        let MemberFiles { data_dir, wal_dir } = &self.files;
        if !is_vacant(&*disk, data_dir) {
            let text = format!(
                "data-dir \"{}\" not empty or could not be read\nhint: a restore creates a new member: choose \
                 another directory, or stop etcd and move the existing directory away",
                data_dir.display()
            );
            return Err(Failure::error(text));
        }
        if !wal_dir.starts_with(data_dir)
            && disk.exists(wal_dir).map_err(refused("stat", wal_dir))?
            && !is_vacant(&*disk, wal_dir)
        {
            let hint = match disk.exists(&data_dir.join(RESTORING)) {
                Ok(true) => {
                    "\nhint: an interrupted restore may have left this directory: remove it if no member uses it, and try again"
                }
                _ => "",
            };
            return Err(Failure::error(format!("wal-dir \"{}\" exists{hint}", wal_dir.display())));
        }
        let snap_dir = self.files.snap_dir();
        let fields = [
            ("path", self.file.as_path().into()),
            ("wal-dir", wal_dir.as_path().into()),
            ("data-dir", data_dir.as_path().into()),
            ("snap-dir", snap_dir.as_path().into()),
            ("initial-memory-map-size", self.map_bytes.into()),
        ];
        log::info("restoring snapshot", &fields);
        self.write(&disk, &open()?)?;
        log::info("restored snapshot", &fields);
        Ok(())
    }

    /// Creates the directory `member`, without checking that the data directory is otherwise empty.
    pub fn write(&self, disk: &Arc<dyn Disk>, source: &impl Material) -> Result<(), Failure> {
        let staging = Staging::begin(disk.clone(), &self.files)?;
        self.make(disk, source, &staging)?;
        staging.finish()
    }

    /// Writes all files of the member to the staging directories.
    fn make(&self, disk: &Arc<dyn Disk>, source: &impl Material, staging: &Staging) -> Result<(), Failure> {
        let snap_dir = staging.member.join("snap");
        make_dir(&**disk, &snap_dir)?;
        let db = snap_dir.join("db");
        source.place(disk, &db)?;
        source.add_files(&**disk, &staging.member)?;
        let mut cluster = self.cluster();
        cluster.keep_v2_keys(&source.v2_store());
        let position = LogPosition { index: self.members.len() as u64, term: 1 };
        let revision = self.adapt_db(disk.clone(), &db, &cluster, position)?;

        let ids = self.members.iter().map(|member| member.id.0).collect();
        let conf_state = ConfState::new(ids, Vec::new());
        let data = Bytes::from(cluster.to_v2_store());
        let snapshot = Snapshot { position, conf_state: conf_state.clone(), data };
        wal::snap::save(&**disk, &snap_dir, &snapshot)?;
        disk.sync_dir(&snap_dir).map_err(refused("sync", &snap_dir))?;
        self.make_log(
            disk.clone(),
            &staging.wal,
            &cluster,
            wal::WalSnapshot { position, conf_state: Some(conf_state) },
            revision,
        )
    }

    /// Returns the ID of the new member.
    pub fn own_id(&self) -> MemberId {
        let own = self.members.iter().find(|member| member.attributes.name == self.name);
        own.map(|member| member.id).unwrap_or_default()
    }

    fn cluster(&self) -> Cluster {
        let id = membership::cluster_id(self.members.iter().map(|member| member.id));
        Cluster::from_parts(id, usize::MAX, self.members.iter().cloned(), [], None)
    }

    /// Writes the new members, the log position and any revision bump to the database in one transaction. Returns the
    /// revision at which the new cluster starts.
    fn adapt_db(
        &self,
        disk: Arc<dyn Disk>,
        path: &Path,
        cluster: &Cluster,
        position: LogPosition,
    ) -> Result<i64, Failure> {
        let options = bolt::Options { initial_map_bytes: self.map_bytes, ..bolt::Options::default() };
        let db = bolt::Db::open(disk, path, options).map_err(|error| self.unusable(error))?;
        db.read()
            .verify_checksums()
            .map_err(|source| self.unusable(bolt::OpenError::Corrupt { path: path.to_owned(), source }))?;
        let mut latest = latest_revision(&db.read()).map_err(|failure| self.with_source_name(failure))?;
        warn_if_newer(&db.read())?;
        let mut tx = db.write()?;

        log::info("Trimming membership information from the backend...", &[]);
        for bucket in [BucketId::Members, BucketId::MembersRemoved] {
            if tx.bucket(bucket.name())?.is_some() {
                tx.delete_bucket(bucket.name())?;
            }
            tx.create_bucket_if_missing(bucket.name())?;
        }
        tx.create_bucket_if_missing(BucketId::Cluster.name())?;
        let mut members = tx.create_bucket_if_missing(BucketId::Members.name())?;
        for member in cluster.members() {
            members.put(&schema::member_key(member.id), member.to_json().as_bytes())?;
        }
        if self.bump_revision > 0 {
            latest = bump(&mut tx, latest, self.bump_revision)?;
        }
        let mut meta = tx.create_bucket_if_missing(BucketId::Meta.name())?;
        for change in schema::overwrite_position(position) {
            meta.put(&change.key, change.value.as_deref().unwrap_or_default())?;
        }
        tx.commit()?;
        crate::files::repeat_commit(&db)?;

        for member in cluster.members() {
            log::info(
                "added member",
                &[
                    ("cluster-id", cluster.id().to_string().into()),
                    ("local-member-id", "0".into()),
                    ("added-peer-id", member.id.to_string().into()),
                    ("added-peer-peer-urls", member.peer_urls.clone().into()),
                    ("added-peer-is-learner", member.is_learner.into()),
                ],
            );
        }
        Ok(latest)
    }

    /// Writes the initial WAL, which is the same on all members: one configuration change per member. The request IDs
    /// of these changes are derived from the revision. Restores of the same members to different revisions therefore
    /// have different entries, which lets continuous backup tell them apart.
    fn make_log(
        &self,
        disk: Arc<dyn Disk>,
        dir: &Path,
        cluster: &Cluster,
        snapshot: wal::WalSnapshot,
        revision: i64,
    ) -> Result<(), Failure> {
        let metadata = wal::Metadata { member: self.own_id(), cluster: cluster.id() };
        let metadata = wal::format::encode_metadata(&metadata);
        let mut log = Wal::create(disk, dir, &metadata, wal::Options::default())?;
        let entries: Vec<Entry> = cluster
            .members()
            .zip(1..)
            .map(|(member, index)| {
                let change = ConfChange::Add(member.clone()).encode(revision.unsigned_abs());
                Entry { index, term: 1, kind: EntryKind::ConfChange, data: change.encode_to_vec().into() }
            })
            .collect();
        let vote = cluster.members().next().map_or(0, |member| member.id.0);
        let LogPosition { index: commit, term } = snapshot.position;
        let hard_state = HardState { term, vote, commit };
        log.append(&wal::Batch { entries: &entries, hard_state: Some(hard_state) })?;
        log.save_snapshot(&snapshot)?;
        Ok(log.close()?)
    }

    fn unusable(&self, error: bolt::OpenError) -> Failure {
        self.with_source_name(match error {
            bolt::OpenError::Truncated { bytes, needed, .. } => Failure::error(format!(
                "file size too small: {bytes} bytes, expected {needed}: the file is truncated"
            )),
            bolt::OpenError::Corrupt { source, .. } => {
                Failure::error(format!("the database is damaged: {}", types::error_chain(&source)))
            }
            error => files::open_failure(error),
        })
    }

    /// Prefixes an error about the staged copy with the name of the source file.
    fn with_source_name(&self, failure: Failure) -> Failure {
        let text = failure.text.unwrap_or_default();
        Failure { text: Some(format!("{}: {text}", self.file.display())), ..failure }
    }
}

/// Returns the value of `--bump-revision`.
pub fn requested_bump(flags: &Flags) -> Result<u64, Failure> {
    let bump_revision = flags.uint("bump-revision");
    if (bump_revision > 0) != flags.bool("mark-compacted") {
        return Err(Failure::arguments("--mark-compacted required if --revision-bump > 0"));
    }
    Ok(bump_revision)
}

/// Applies `--bump-revision` and `--mark-compacted`, and returns the new revision.
pub fn bump(tx: &mut bolt::WriteTx<'_>, latest: i64, amount: u64) -> Result<i64, Failure> {
    let too_far = || {
        let text = format!("--bump-revision={}: revision {latest} cannot be raised by that much", amount);
        Failure::arguments(text)
    };
    let amount = i64::try_from(amount).map_err(|_| too_far())?;
    // Refuse a result in the upper half of the `i64` range, so that the cluster cannot run out of revisions.
    let bumped = latest.checked_add(amount).filter(|bumped| *bumped < i64::MAX / 2).ok_or_else(too_far)?;
    log::info(
        "bumping latest revision",
        &[
            ("latest-revision", latest.into()),
            ("bump-amount", amount.into()),
            ("new-latest-revision", bumped.into()),
        ],
    );
    log::info("marking revision compacted", &[("revision", bumped.into())]);

    // Write an empty record at the bumped revision. It makes the store start at that revision, and clients never see it.
    let mut records = tx.create_bucket_if_missing(BucketId::Key.name())?;
    records.put(&RecordKey::put(Revision::new(bumped, 0)).encode(), b"")?;
    let compacted = schema::set_scheduled_compact_revision(bumped);
    tx.create_bucket_if_missing(BucketId::Meta.name())?
        .put(&compacted.key, compacted.value.as_deref().unwrap_or_default())?;
    Ok(bumped)
}

/// Whether a directory is missing, empty, a new volume, or contains only the leftovers of an interrupted restore.
fn is_vacant(disk: &dyn Disk, dir: &Path) -> bool {
    let is_ignored = |entry: &env::DirEntry| {
        entry.is_dir && [RESTORING, STAGED_WAL, "lost+found"].contains(&&entry.name[..])
    };
    match disk.exists(dir) {
        Ok(false) => true,
        Ok(true) => disk.list(dir).is_ok_and(|entries| entries.iter().all(is_ignored)),
        Err(_) => false,
    }
}

pub fn cluster_version(tx: &bolt::ReadTx) -> Result<Option<Version>, Failure> {
    let Some(bucket) = tx.bucket(BucketId::Cluster.name())? else { return Ok(None) };
    Ok(bucket.get(schema::CLUSTER_VERSION)?.and_then(|text| String::from_utf8_lossy(text).parse().ok()))
}

/// Warns if the server from the same archive as this tool would refuse the restored directory. A restore keeps the cluster
/// version of the snapshot, as etcd's does.
fn warn_if_newer(tx: &bolt::ReadTx) -> Result<(), Failure> {
    let stored = cluster_version(tx)?;
    let own = stamp::default_compat();
    if let Some(cluster) = stored.filter(|cluster| *cluster > own.cluster_version()) {
        log::warn(
            "the snapshot comes from a newer cluster than this release runs by default; start the restored member with \
             --compat-version set to the snapshot's cluster version, or use a release of that version",
            &[
                ("cluster-version", cluster.to_string().into()),
                ("default-compat-version", own.to_string().into()),
            ],
        );
    }
    Ok(())
}

/// Returns the newest main revision, or 0 if the database has no keys.
fn latest_revision(tx: &bolt::ReadTx) -> Result<i64, Failure> {
    let Some(records) = tx.bucket(BucketId::Key.name())? else { return Ok(0) };
    let Some((key, _)) = records.cursor().last()? else { return Ok(0) };
    let record = RecordKey::decode(key).map_err(|error| Failure::error(types::error_chain(&error)))?;
    Ok(record.revision.main)
}

/// The name of the lock file in the staging directory.
const LOCK: &str = "restoring.lock";
/// The name of the staging directory inside an existing WAL directory.
const STAGED_WAL: &str = "wal.restoring";

/// The staging directories of a restore. They are renamed into place by `finish`, and removed if this is dropped before
/// that.
struct Staging {
    disk: Arc<dyn Disk>,
    files: MemberFiles,
    /// The directory that is renamed to `member`.
    member: PathBuf,
    /// The directory that becomes the WAL directory.
    wal: PathBuf,
    /// Whether the WAL is outside the `member` directory.
    wal_apart: bool,
    /// The segments that have been moved into an existing WAL directory.
    moved_segments: Vec<PathBuf>,
    made_data_dir: bool,
    stage: Stage,
}

enum Stage {
    /// The lock is not held yet, so only empty directories may be removed on drop.
    Unlocked,
    /// This restore holds the lock, for as long as the file is open. All staged files are removed on drop.
    Locked(#[expect(dead_code, reason = "the file is kept open only to hold the lock")] Arc<dyn File>),
    /// The lock file is removed and closed. All staged files are removed on drop.
    Finishing,
    /// Another restore holds the lock, or this one has finished, so nothing is removed on drop.
    Released,
}

impl Staging {
    fn begin(disk: Arc<dyn Disk>, files: &MemberFiles) -> Result<Self, Failure> {
        let files =
            MemberFiles { data_dir: normalised(&files.data_dir), wal_dir: normalised(&files.wal_dir) };
        let MemberFiles { data_dir, wal_dir } = &files;
        let made_data_dir = !disk.exists(data_dir).map_err(refused("stat", data_dir))?;
        make_dir(&*disk, data_dir)?;
        let member = data_dir.join(RESTORING);
        let (wal, wal_apart) = match relative_to(wal_dir, &data_dir.join("member")) {
            Some(rest) => (member.join(rest), false),
            None if disk.exists(wal_dir).map_err(refused("stat", wal_dir))? => {
                (wal_dir.join(STAGED_WAL), true)
            }
            None => (with_suffix(wal_dir, ".restoring"), true),
        };
        let found = disk.exists(&member).map_err(refused("stat", &member))?;
        let mut staging = Self {
            disk,
            files,
            member,
            wal,
            wal_apart,
            moved_segments: Vec::new(),
            made_data_dir,
            stage: Stage::Unlocked,
        };
        make_dir(&*staging.disk, &staging.member)?;
        let lock_path = staging.member.join(LOCK);
        let lock = staging
            .disk
            .open(&lock_path, OpenMode::CreateIfMissing(0o600))
            .map_err(refused("open", &lock_path))?;
        if !lock.try_lock(LockKind::OfdExclusive).map_err(refused("lock", &lock_path))? {
            staging.stage = Stage::Released;
            let text = format!(
                "data-dir \"{}\": another restore is running in this directory",
                staging.files.data_dir.display()
            );
            return Err(Failure::error(text));
        }
        staging.stage = Stage::Locked(lock);
        staging.remove_left_overs(found)?;
        Ok(staging)
    }

    /// Removes the files that an interrupted restore left.
    fn remove_left_overs(&self, found: bool) -> Result<(), Failure> {
        if found {
            for entry in self.disk.list(&self.member).map_err(refused("list", &self.member))? {
                let path = self.member.join(&entry.name);
                match (entry.is_dir, &entry.name[..]) {
                    (_, LOCK) => Ok(()),
                    (true, _) => self.disk.remove_dir_all(&path),
                    (false, _) => self.disk.remove_file(&path),
                }
                .map_err(refused("remove", &path))?;
            }
            log::info(
                "removed the files of an interrupted restore",
                &[("path", self.member.as_path().into())],
            );
        }
        if self.wal_apart && self.disk.exists(&self.wal).map_err(refused("stat", &self.wal))? {
            self.disk.remove_dir_all(&self.wal).map_err(refused("remove", &self.wal))?;
        }
        Ok(())
    }

    /// Renames the staging directories into place. A crash before the last rename leaves no member.
    fn finish(mut self) -> Result<(), Failure> {
        let MemberFiles { data_dir, wal_dir } = self.files.clone();
        let disk = self.disk.clone();
        let lock_path = self.member.join(LOCK);
        disk.remove_file(&lock_path).map_err(refused("remove", &lock_path))?;
        // A Windows-backed mount does not rename a directory while a file in it is open.
        self.stage = Stage::Finishing;
        disk.sync_dir(&self.member).map_err(refused("sync", &self.member))?;
        if self.wal_apart {
            // Rename the WAL first. A server that finds only a WAL refuses to start, whereas one that finds only a
            // database would bootstrap a new cluster with it.
            self.place_wal(&wal_dir)?;
            sync_up(&*disk, &wal_dir)?;
        }
        let member = data_dir.join("member");
        disk.rename(&self.member, &member).map_err(refused("rename", &self.member))?;
        // The rename has created the member's directory, so it must not be cleaned up on drop, even if the following
        // fsyncs fail.
        self.stage = Stage::Released;
        disk.sync_dir(&data_dir).map_err(refused("sync", &data_dir))?;
        sync_up(&*disk, &data_dir)
    }

    /// Moves the staged WAL to `wal_dir`. An existing directory is never replaced.
    fn place_wal(&mut self, wal_dir: &Path) -> Result<(), Failure> {
        if self.wal != wal_dir.join(STAGED_WAL) {
            self.disk.rename(&self.wal, wal_dir).map_err(refused("rename", &self.wal))?;
            self.wal = wal_dir.to_owned();
            return Ok(());
        }

        // A member may have started on the directory since the restore began.
        if wal::exists(&*self.disk, wal_dir)? {
            return Err(wal::Error::Exists { dir: wal_dir.to_owned() }.into());
        }
        for name in wal::segments(&*self.disk, &self.wal)? {
            let staged = self.wal.join(name.file_name());
            let target = wal_dir.join(name.file_name());
            self.disk.rename(&staged, &target).map_err(refused("rename", &staged))?;
            self.moved_segments.push(target);
        }

        self.disk.remove_dir_all(&self.wal).map_err(refused("remove", &self.wal))?;
        self.disk.sync_dir(wal_dir).map_err(refused("sync", wal_dir))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        // Errors are ignored: the next attempt removes or reports whatever is left.
        let is_empty = |path: &Path| self.disk.list(path).is_ok_and(|entries| entries.is_empty());
        match &self.stage {
            Stage::Released => return,
            Stage::Unlocked => {
                if is_empty(&self.member) {
                    let _ = self.disk.remove_dir_all(&self.member);
                }
            }
            Stage::Locked(_) | Stage::Finishing => {
                for segment in &self.moved_segments {
                    let _ = self.disk.remove_file(segment);
                }
                let _ = self.disk.remove_dir_all(&self.member);
                if self.wal_apart && self.disk.exists(&self.wal).unwrap_or(false) {
                    let _ = self.disk.remove_dir_all(&self.wal);
                }
            }
        }
        if self.made_data_dir && is_empty(&self.files.data_dir) {
            let _ = self.disk.remove_dir_all(&self.files.data_dir);
        }
    }
}

/// Removes trailing slashes and dots.
fn normalised(path: &Path) -> PathBuf {
    path.components().collect()
}

/// Returns the rest of `path` if it is under `dir`, even if only one of them is absolute.
fn relative_to(path: &Path, dir: &Path) -> Option<PathBuf> {
    let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    absolute(path).strip_prefix(absolute(dir)).ok().map(Path::to_owned)
}

/// Appends `suffix` to the last component of `path`.
pub fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = normalised(path).into_os_string();
    name.push(suffix);
    name.into()
}

fn make_dir(disk: &dyn Disk, path: &Path) -> Result<(), Failure> {
    disk.create_dir_all(path, 0o700).map_err(refused("mkdir", path))
}

/// Fsyncs all ancestors of a directory, so that it is durable even if they were also just created.
fn sync_up(disk: &dyn Disk, path: &Path) -> Result<(), Failure> {
    let mut path = path.to_owned();
    loop {
        let parent = disk.parent_of(&path);
        match disk.sync_dir(&parent) {
            Ok(()) => {}
            // Stop at an ancestor that this process has no permission to open. The restore cannot have created that
            // directory, so it needs no fsync.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
            Err(error) => return Err(refused("sync", &parent)(error)),
        }
        if parent == path || parent == Path::new(".") || parent.parent().is_none() {
            return Ok(());
        }
        path = parent;
    }
}

/// Resolves an address, retrying until it succeeds or the deadline passes.
fn look_up_until(address: &str, deadline: Instant) -> io::Result<SocketAddr> {
    loop {
        let answer = address.to_socket_addrs().and_then(|mut addresses| {
            addresses.next().ok_or_else(|| io::Error::other("the host name has no address"))
        });
        let Err(error) = answer else { return answer };
        log::warn(
            "failed to resolve URL Host",
            &[("host", address.into()), ("error", reason(&error).into())],
        );
        if Instant::now() + RESOLVE_RETRY_INTERVAL > deadline {
            return Err(error);
        }
        std::thread::sleep(RESOLVE_RETRY_INTERVAL);
    }
}

#[cfg(test)]
#[path = "restore_tests.rs"]
mod tests;
