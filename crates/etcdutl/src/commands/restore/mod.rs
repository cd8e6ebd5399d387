//! `snapshot restore`: creates the data directory for one member of a new cluster from a snapshot file.
//!
//! Keys, history, leases, users and roles are kept. The members of the old cluster are replaced by those in
//! `--initial-cluster`, whose IDs are derived from their names, URLs and the token, as on a server. All members that
//! are restored with the same arguments form one cluster.
//!
//! **Source**: etcd `etcdutl/snapshot/v3_snapshot.go` (`Restore`).

pub mod config_file;
mod database;
mod member_list;
mod source;
mod staging;

use std::io::{self, IsTerminal as _};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cli::{Flags, Invocation};
use env::Disk;
use membership::{Cluster, ConfChange, InitialCluster, Member};
use prost::Message as _;
use types::{ConfState, Entry, EntryKind, HardState, LogPosition, MemberId, Snapshot};
use wal::Wal;

pub use self::database::{bump, cluster_version};
pub use self::member_list::FileList;
use self::source::Source;
pub use self::staging::with_suffix;
use self::staging::{Staging, make_dir};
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
        eprintln!("{}", next_step(&data_dir, &invocation.flags));
    }
    Ok(())
}

/// Runs the restore on `disk`, and returns the data directory.
pub fn on_disk<R>(invocation: &Invocation<R>, disk: Arc<dyn Disk>) -> Result<PathBuf, Failure> {
    let [file] = &invocation.args[..] else {
        return Err(Failure::arguments("snapshot restore requires exactly one argument"));
    };
    let resolved = config_file::resolve(&invocation.flags, &*disk, config_file::Origin::Snapshot)?;
    let restore = Restore::from_flags(cli::text::lossy(file), &resolved.flags)?.checking(resolved.file_list);
    restore.run(disk)?;
    Ok(restore.files.data_dir)
}

/// Returns a hint to restart etcd on the restored directory. Users often expect a member that is already running to
/// serve the restored keys, which it does not.
pub fn next_step(data_dir: &Path, flags: &Flags) -> String {
    let dir = data_dir.display();
    if flags.is_given("config-file") {
        return format!(
            "hint: give {dir} to the member's user, and start the members when all of them are restored"
        );
    }

    format!(
        "hint: no member uses the restored directory {dir} yet. Stop etcd and start it with --data-dir {dir}, or set \
         that directory in its systemd unit or pod manifest. A member with --config-file needs it as data-dir in that file"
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
    /// The origin of `members`, if that is a configuration file.
    file_list: Option<FileList>,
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
            file_list: None,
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
        Ok(Self {
            file,
            name,
            files,
            members,
            file_list: None,
            skip_hash_check: true,
            map_bytes: 0,
            bump_revision: 0,
        })
    }

    fn run(&self, disk: Arc<dyn Disk>) -> Result<(), Failure> {
        self.run_with(disk.clone(), || Source::open(&*disk, &self.file, self.skip_hash_check))
    }

    /// Raises the revision by `revisions`, and marks all earlier revisions as compacted.
    #[must_use]
    pub fn bumped_by(self, revisions: u64) -> Self {
        Self { bump_revision: revisions, ..self }
    }

    /// Makes the restore fail unless the members in the backup confirm this list.
    #[must_use]
    pub fn checking(self, file_list: Option<FileList>) -> Self {
        Self { file_list, ..self }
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
        staging::check_vacant(&*disk, &self.files)?;

        let MemberFiles { data_dir, wal_dir } = &self.files;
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
}

/// Returns the value of `--bump-revision`.
pub fn requested_bump(flags: &Flags) -> Result<u64, Failure> {
    let bump_revision = flags.uint("bump-revision");
    if (bump_revision > 0) != flags.bool("mark-compacted") {
        return Err(Failure::arguments("--mark-compacted required if --revision-bump > 0"));
    }
    Ok(bump_revision)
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
mod tests;
