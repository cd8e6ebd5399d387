//! Finds what a new member shares with the others: directories, host names and settings.
//!
//! A setting is copied only if all other members have the same value, apart from the lists in `allowed`. The command
//! lists those that it has left out.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use config::Config;
use config::table::{SETTINGS, Setting};
use tls::CertificateInfo;

use super::allowed::ALLOW_LISTS;
use super::members::{CONFIG_FILE, Cluster, Member, Start};
use crate::failure::Failure;
use crate::files::refused;
use crate::server_config;

/// The beginnings of the keys that decide how a member first finds its cluster, or that are meant for one start.
const ONE_START: [&str; 5] =
    ["initial-cluster", "join", "discovery-", "force-new-cluster", "override-refusal"];
/// The keys whose values may suit only one member, or name a file that the new folder lacks.
const PER_MEMBER: [&str; 4] =
    ["wal-dir", "listen-client-http-urls", "distributed-tracing-instance-id", "PeerTLSInfo"];
/// The flags of the files that decide which certificates are accepted. A new member gets those of its folder.
const TRUST_FILES: [&str; 3] = ["trusted-ca-file", "peer-trusted-ca-file", "client-crl-file"];
/// The values of `log-outputs` that are not files.
const LOG_STREAMS: [&str; 4] = ["default", "stderr", "stdout", "systemd/journal"];

/// The members of a cluster that have a folder.
pub struct Others(Vec<Other>);

struct Other {
    name: String,
    text: String,
    config: Config,
    /// The names in its certificate for clients.
    hosts: Vec<String>,
}

/// A new member's configuration file.
pub struct Completed {
    pub text: String,
    /// Says which keys were copied, and which were not.
    pub report: String,
}

impl Others {
    pub fn read(dir: &Path, cluster: &Cluster) -> Result<Self, Failure> {
        let mut others = Vec::new();
        for member in &cluster.members {
            let file = dir.join(&member.name).join(CONFIG_FILE);
            if !file.exists() {
                continue;
            }

            let text = textfile::read(&file).map_err(refused("read", &file))?;
            let config = server_config::parse_as_written(&file.to_string_lossy(), text.as_bytes())?;

            // Its certificate may have been moved to its machine.
            let certificate = file.with_file_name("member.crt");
            let hosts = if certificate.try_exists().map_err(refused("read", &certificate))? {
                CertificateInfo::of_file(&certificate.to_string_lossy()).map_err(Failure::error)?.names
            } else {
                Vec::new()
            };
            others.push(Other { name: member.name.clone(), text, config, hosts });
        }
        Ok(Self(others))
    }

    /// Returns the directory in which every member has its files, unless they use their own folders.
    pub fn install_dir(&self) -> Option<PathBuf> {
        let parent = |other: &Other| Path::new(&other.config.client_tls.cert_file).with_file_name("");
        let dir = self.common(parent)?;

        let is_own_folder = self.0.iter().all(|other| dir.ends_with(&other.name));
        if dir.is_absolute() && !is_own_folder { Some(dir.components().collect()) } else { None }
    }

    /// Returns the data directory of every member, if they are on separate machines.
    pub fn data_dir(&self) -> Option<String> {
        let dir = self.common(|other| other.config.data_dir.clone())?;

        let are_separate = self.0.len() > 1 || self.install_dir().is_some();
        let is_derived = self.0.iter().all(|other| Path::new(&dir).ends_with(format!("{}.etcd", other.name)));
        if are_separate && !is_derived && !dir.is_empty() { Some(dir) } else { None }
    }

    /// Returns the names that several members have, such as a load balancer's, or all names of the only member.
    pub fn hosts(&self) -> BTreeSet<String> {
        let holders = |host: &String| self.0.iter().filter(|other| other.hosts.contains(host)).count();
        let all = self.0.iter().flat_map(|other| &other.hosts);
        all.filter(|host| holders(host) >= self.0.len().min(2)).cloned().collect()
    }

    /// Returns each member's name and settings.
    pub fn configs(&self) -> impl Iterator<Item = (&str, &Config)> {
        self.0.iter().map(|other| (other.name.as_str(), &other.config))
    }

    /// Returns the file of a new member: its own name, addresses and files, and the shared settings.
    pub fn configuration(&self, cluster: &Cluster, member: &Member) -> Result<Completed, Failure> {
        let parse = |text: &str| server_config::parse_as_written(CONFIG_FILE, text.as_bytes());
        let mut generated = cluster.configuration(member, Start::Existing);
        let mut copied = Vec::new();

        for list in &ALLOW_LISTS {
            if let Some(line) = list.line(self, cluster) {
                let header = format!("\n{}:\n", list.block);
                generated = generated.replace(&header, &format!("{header}{line}"));
                copied.push(format!("{}.{}", list.block, list.key));
            }
        }

        let own = blocks(&generated);
        let mut text = generated.clone();
        for (key, block) in self.0.first().map(|first| blocks(&first.text)).unwrap_or_default() {
            let longer = format!("{text}{block}");
            if own.iter().all(|(own, _)| *own != key) && self.is_shared(key) && parse(&longer).is_ok() {
                text = longer;
                copied.push(key.to_owned());
            }
        }

        let (defaults, before, after) = (parse("name: default")?, parse(&generated)?, parse(&text)?);
        let is_left_out = |setting: &&Setting| {
            let is_generated = setting.text(&before) != setting.text(&defaults);
            !is_generated && self.0.iter().any(|other| setting.text(&other.config) != setting.text(&after))
        };
        let left_out = SETTINGS.iter().filter(is_left_out).filter_map(|setting| setting.file_key);
        let left_out: Vec<_> =
            left_out.filter(|key| !is_for_one_start(key)).chain(self.other_trust_files(&after)).collect();

        let mut report = String::new();
        if !copied.is_empty() {
            report += &format!("Copied from the other members: {}.\n", copied.join(", "));
        }
        if !left_out.is_empty() {
            report += &format!(
                "Not copied, because they differ between members or may suit only one: {}. Add those that this \
                 member needs to its {CONFIG_FILE}.\n",
                left_out.join(", ")
            );
        }
        report.extend(ALLOW_LISTS.iter().filter_map(|list| list.advice(self, cluster, member)));
        Ok(Completed { text, report })
    }

    /// Returns the keys in which a member names another CA or revocation list than the one that `new` has.
    fn other_trust_files(&self, new: &Config) -> impl Iterator<Item = &'static str> {
        let is_other = move |setting: &&Setting| {
            let own = PathBuf::from(setting.text(new));
            let mut files = self.0.iter().map(|other| PathBuf::from(setting.text(&other.config)));
            files.any(|file| file.file_name().is_some_and(|name| Some(name) != own.file_name()))
        };
        let settings = TRUST_FILES.into_iter().filter_map(config::table::flag);
        settings.filter(is_other).filter_map(|setting| setting.file_key)
    }

    /// Returns whether a top-level key has the same settings on every member, and suits another one.
    fn is_shared(&self, key: &str) -> bool {
        let is_under_key =
            |setting: &&Setting| setting.file_key.and_then(|path| path.split('.').next()) == Some(key);
        let settings: Vec<_> = SETTINGS.iter().filter(is_under_key).collect();

        !settings.is_empty()
            && !is_for_one_start(key)
            && !PER_MEMBER.contains(&key)
            && !(key == "log-outputs" && self.may_have_own_log_file())
            && settings.iter().all(|setting| self.common(|other| setting.text(&other.config)).is_some())
    }

    /// A single member does not show whether the path of its log file suits another one.
    fn may_have_own_log_file(&self) -> bool {
        let [only] = &self.0[..] else { return false };
        server_config::text(&only.config, "log-outputs")
            .split(',')
            .any(|output| !LOG_STREAMS.contains(&output))
    }

    fn common<T: PartialEq>(&self, value: impl Fn(&Other) -> T) -> Option<T> {
        let first = value(self.0.first()?);
        if self.0.iter().all(|other| value(other) == first) { Some(first) } else { None }
    }
}

fn is_for_one_start(key: &str) -> bool {
    ONE_START.iter().any(|start| key.starts_with(start))
}

/// Splits YAML into its top-level keys, each with its lines.
fn blocks(text: &str) -> Vec<(&str, String)> {
    let mut blocks: Vec<(&str, String)> = Vec::new();
    let lines = text.lines();

    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#') && !line.starts_with("---")) {
        if line.starts_with(char::is_alphabetic) {
            blocks.push((line.split(':').next().unwrap_or_default().trim_end(), String::new()));
        }
        if let Some((_, block)) = blocks.last_mut() {
            *block += &format!("{line}\n");
        }
    }
    blocks
}
