//! Reads the settings, the user and the ports of a running member from `/proc`.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::{fs, io};

use rustix::fs::{AtFlags, stat, statat};

use crate::config::Config;

/// A running process.
#[derive(Debug)]
#[non_exhaustive]
pub struct Process {
    /// The command line, including the name of the binary.
    pub words: Vec<String>,
    pub variables: Vec<(String, String)>,
    pub working_dir: PathBuf,
    pub user: User,
    /// Its root directory, which differs from ours if it runs in a container.
    root: OwnedFd,
    shares_network: bool,
}

/// The effective user and groups of a process.
#[derive(Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    pub groups: Vec<u32>,
}

impl Process {
    /// Needs root, or the user of the process.
    pub fn read(pid: u32) -> io::Result<Self> {
        let dir = PathBuf::from(format!("/proc/{pid}"));
        let status = String::from_utf8_lossy(&fs::read(dir.join("status"))?).into_owned();
        Ok(Self {
            words: parse_words(&fs::read(dir.join("cmdline"))?),
            variables: parse_variables(&fs::read(dir.join("environ"))?),
            working_dir: fs::read_link(dir.join("cwd"))?,
            user: parse_user(&status).ok_or_else(|| io::Error::other("its user is unknown"))?,
            root: fs::File::open(dir.join("root"))?.into(),
            shares_network: fs::read_link(dir.join("ns/net"))? == fs::read_link("/proc/self/ns/net")?,
        })
    }

    /// Names a resource in `config` that is not the same for that process and this one.
    pub fn first_unshared(&self, config: &Config) -> Option<String> {
        if !self.shares_network {
            return Some("the network".to_owned());
        }

        let mut paths = vec![&config.config_file, &config.data_dir, &config.wal_dir];
        for tls in [&config.client_tls, &config.peer_tls] {
            paths.extend([
                &tls.cert_file,
                &tls.key_file,
                &tls.client_cert_file,
                &tls.client_key_file,
                &tls.trusted_ca_file,
                &tls.crl_file,
            ]);
        }
        paths.into_iter().find(|path| !path.is_empty() && !self.shares(Path::new(path))).cloned()
    }

    fn shares(&self, path: &Path) -> bool {
        let absolute = self.working_dir.join(path);
        let there = statat(&self.root, absolute.strip_prefix("/").unwrap_or(&absolute), AtFlags::empty());
        let [here, there] =
            [stat(path), there].map(|found| found.ok().map(|file| (file.st_dev, file.st_ino)));
        here == there
    }
}

/// Returns the processes that have a database open, among those that this user may inspect.
pub(super) fn users_of(database: &Path) -> Vec<u64> {
    let identity = |path: &Path| stat(path).ok().map(|file| (file.st_dev, file.st_ino));
    let wanted = identity(database);
    let name =
        database.canonicalize().ok().and_then(|path| path.file_name().map(PathBuf::from)).unwrap_or_default();
    // Compare the names first, because `stat` can hang on another process's network file.
    let is_database = |link: PathBuf| {
        fs::read_link(&link).is_ok_and(|target| target.ends_with(&name)) && identity(&link) == wanted
    };

    let list = |dir: String| fs::read_dir(dir).into_iter().flatten().flatten();
    let pids = list("/proc".to_owned()).filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| {
        wanted.is_some() && list(format!("/proc/{pid}/fd")).any(|entry| is_database(entry.path()))
    })
    .collect()
}

/// Returns the TCP ports on which a process listens, or `None` if it cannot be inspected.
pub(super) fn listening_ports(pid: u64) -> Option<BTreeSet<u16>> {
    env::tcp_table::listening_ports(pid, &format!("/proc/{pid}"))
}

/// Parses `cmdline`, in which each word ends with a zero byte.
pub fn parse_words(bytes: &[u8]) -> Vec<String> {
    String::from_utf8_lossy(bytes).split_terminator('\0').map(str::to_owned).collect()
}

/// Parses `environ`.
pub fn parse_variables(bytes: &[u8]) -> Vec<(String, String)> {
    let words = parse_words(bytes);
    let pairs = words.iter().filter_map(|word| word.split_once('=')).filter(|(name, _)| !name.is_empty());
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Parses `status`.
pub fn parse_user(status: &str) -> Option<User> {
    let numbers = |name: &str| -> Option<Vec<u32>> {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace().map(|number| number.parse().ok()).collect()
    };
    // The effective ID follows the real one.
    Some(User { uid: *numbers("Uid:")?.get(1)?, gid: *numbers("Gid:")?.get(1)?, groups: numbers("Groups:")? })
}
