//! Derives the members' addresses and configuration files from `--initial-cluster`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use cli::Flags;
use config::Config;
use gotext::quote;
use membership::InitialCluster;
use tls::issuing::is_valid_name;

use super::others::Others;
use super::revocation::LIST_FILE;
use super::{absolute, folders, word};
use crate::failure::Failure;
use crate::server_config;

pub const CONFIG_FILE: &str = "etcd.conf.yml";

const EXAMPLE: &str = "Write each member like m1=https://10.0.0.1:2380";
const LOOPBACK: &str = "127.0.0.1";
const ALL_INTERFACES: &str = "0.0.0.0";
/// Where the packages keep data directories.
const INSTALLED_DATA_PARENT: &str = "/var/lib/etcd";

pub struct Cluster {
    pub members: Vec<Member>,
    initial: InitialCluster,
    further_hosts: Vec<String>,
    /// The absolute path of the directory that holds the members' folders.
    dir: PathBuf,
    install_dir: Option<PathBuf>,
    current_dir: PathBuf,
    data_dir: Option<String>,
}

pub struct Member {
    pub name: String,
    addresses: Vec<Address>,
}

#[derive(Clone, Copy)]
pub enum Start<'a> {
    New { token: &'a str },
    Existing,
}

struct Address {
    /// Without brackets.
    host: String,
    peer_port: u16,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Port {
    Client,
    Peer,
    Metrics,
}

impl Cluster {
    pub fn new(flags: &Flags, dir: &Path) -> Result<Self, Failure> {
        let invalid =
            |reason: String| Failure::arguments(format!("invalid --initial-cluster: {reason}. {EXAMPLE}"));
        let list = flags.text("initial-cluster");
        if let Some(item) = list.split(',').find(|item| !item.is_empty() && !item.contains('=')) {
            return Err(invalid(format!("{} is not a name and a URL", quote(item))));
        }
        let initial = InitialCluster::parse(&list).map_err(|error| invalid(error.to_string()))?;
        if initial.is_empty() {
            return Err(invalid("it lists no member".to_owned()));
        }

        let mut members = Vec::new();
        for (name, urls) in initial.iter() {
            folders::check_name(name)?;
            let parse = |url: &String| {
                Address::parse(url).map_err(|problem| invalid(format!("{} {problem}", quote(url))))
            };
            members.push(Member {
                name: name.to_owned(),
                addresses: urls.iter().map(parse).collect::<Result<_, _>>()?,
            });
        }
        check_ports(&members)?;

        let given = |name| Some(flags.text(name)).filter(|value| !value.is_empty());
        let install_dir = given("install-dir").map(|dir| absolute(Path::new(&dir))).transpose()?;
        Ok(Self {
            members,
            initial,
            further_hosts: further_hosts(flags)?,
            dir: dir.to_owned(),
            current_dir: absolute(Path::new("."))?,
            install_dir,
            data_dir: given("data-dir"),
        })
    }

    /// Takes the shared host names from the existing members, and the directories that no flag has set.
    pub fn follow(&mut self, others: &Others) {
        let addresses = self.members.iter().flat_map(|member| &member.addresses);
        let mut hosts = others.hosts();
        hosts.retain(|host| addresses.clone().all(|address| address.host != *host));
        self.further_hosts.extend(hosts);

        self.install_dir = self.install_dir.take().or_else(|| others.install_dir());
        self.data_dir = self.data_dir.take().or_else(|| others.data_dir());
    }

    /// Returns the names for a member's certificates. They include loopback, for tools on its machine, for etcd's JSON
    /// gateway, and because members on one machine connect from there.
    pub fn hosts(&self, member: &Member) -> Vec<String> {
        let own = member.addresses.iter().map(|address| &address.host);
        let all = own.chain(&self.further_hosts).map(String::as_str).chain(["localhost", LOOPBACK, "::1"]);
        all.collect::<BTreeSet<_>>().into_iter().map(str::to_owned).collect()
    }

    /// Returns the line that tells how to start a member. `dir` is the directory as the user has named it.
    pub fn start_advice(&self, member: &Member, dir: &Path) -> String {
        let folder = dir.join(&member.name);
        let file = self.install_dir.as_ref().unwrap_or(&folder).join(CONFIG_FILE);
        let note = self
            .install_dir
            .as_ref()
            .map(|_| format!("  # after copying the files of {} there", word(&folder)));
        format!("  etcd --config-file {}{}\n", word(&file), note.unwrap_or_default())
    }

    /// Returns a configuration file that etcd reads too. A string that is quoted as in Go is also valid YAML.
    pub fn configuration(&self, member: &Member, start: Start<'_>) -> String {
        let start = match start {
            Start::New { token } => ("initial-cluster-token", token.to_owned()),
            Start::Existing => ("initial-cluster-state", "existing".to_owned()),
        };
        let data_dir = self.data_dir.clone().unwrap_or_else(|| format!("{}.etcd", member.name));
        let data_parent = match self.install_dir {
            Some(_) => Path::new(INSTALLED_DATA_PARENT),
            None => &self.current_dir,
        };
        let data_dir = data_parent.join(data_dir).display().to_string();

        let own = [("name", member.name.clone()), ("data-dir", data_dir)];
        let settings = own
            .into_iter()
            .chain(member.urls())
            .chain([("initial-cluster", self.initial.to_string()), start]);
        let mut text: String = settings.map(|(key, value)| format!("{key}: {}\n", quote(value))).collect();

        let folder = self.install_dir.clone().unwrap_or_else(|| self.dir.join(&member.name));
        let path = |name: String| quote(&*folder.join(name).to_string_lossy());
        for (side, own, ca) in [("client", "member", "ca"), ("peer", "peer", "peer-ca")] {
            text += &format!(
                "{side}-transport-security:\n  cert-file: {}\n  key-file: {}\n  trusted-ca-file: {}\n  client-cert-auth: true\n",
                path(format!("{own}.crt")),
                path(format!("{own}.key")),
                path(format!("{ca}.crt")),
            );
        }
        text + &revocation_setting(&folder)
    }

    /// Returns the settings with which `member`, whose file has the settings `old`, joins the cluster. Of its URLs, only
    /// those are changed that were derived from its old peer URLs. The others are the user's.
    pub fn changes(&self, member: &Member, old: &Config) -> Vec<(&'static str, String)> {
        let addresses = old.advertise_peer_urls.iter().filter_map(|url| Address::parse(url.as_str()).ok());
        let before = Member { name: member.name.clone(), addresses: addresses.collect() };

        let mut changes = vec![
            ("initial-cluster", self.initial.to_string()),
            ("initial-cluster-state", "existing".to_owned()),
        ];
        for ((key, derived), (_, new)) in before.urls().into_iter().zip(member.urls()) {
            let current = server_config::text(old, key);
            let (replaced, kept): (Vec<_>, Vec<_>) =
                current.split(',').partition(|url| derived.split(',').any(|own| own == *url));
            if !replaced.is_empty() && !current.is_empty() && derived != new {
                changes.push((key, join(kept.into_iter().chain(new.split(',')).map(str::to_owned))));
            }
        }
        changes
    }
}

/// Returns the lines of a configuration file that name the revocation list in `folder`.
pub fn revocation_setting(folder: &Path) -> String {
    format!("ClientTLSInfo:\n  CRLFile: {}\n", quote(&*folder.join(LIST_FILE).to_string_lossy()))
}

/// Returns the value of `--hosts`.
pub fn further_hosts(flags: &Flags) -> Result<Vec<String>, Failure> {
    let hosts: Vec<_> = flags.list("hosts").iter().map(|host| host.trim().to_owned()).collect();
    match hosts.iter().find(|host| !is_valid_name(host)) {
        Some(host) => Err(Failure::arguments(format!(
            "invalid --hosts: {} is not a host name or IP address",
            quote(host)
        ))),
        None => Ok(hosts),
    }
}

fn check_ports(members: &[Member]) -> Result<(), Failure> {
    let mut owners = BTreeMap::new();
    for member in members {
        for address in &member.addresses {
            let host = match address.host.parse::<IpAddr>() {
                Ok(ip) => ip.to_canonical().to_string(),
                Err(_) => address.host.to_ascii_lowercase(),
            };
            let host = if host == "localhost" { LOOPBACK } else { &host };

            for port in [Port::Peer, Port::Client, Port::Metrics].map(|port| address.number(port)) {
                if let Some(other) = owners.insert((host.to_owned(), port), &member.name) {
                    return Err(Failure::arguments(format!(
                        "{} and {} would both use port {port} of {host}. A member also uses the ports below and above its \
                         peer port, so choose peer ports such as 2380, 22380 and 32380",
                        quote(other),
                        quote(&member.name)
                    )));
                }
            }
        }
    }
    Ok(())
}

impl Member {
    /// Returns the keys that follow from the member's addresses, with their values.
    pub fn urls(&self) -> [(&'static str, String); 5] {
        [
            ("listen-client-urls", self.listen_urls(Port::Client)),
            ("advertise-client-urls", self.client_urls()),
            ("listen-peer-urls", self.listen_urls(Port::Peer)),
            ("initial-advertise-peer-urls", self.peer_urls()),
            ("listen-metrics-urls", self.listen_urls(Port::Metrics)),
        ]
    }

    pub fn first_host(&self) -> Option<&str> {
        self.addresses.first().map(|address| address.host.as_str())
    }

    pub fn client_urls(&self) -> String {
        join(self.addresses.iter().map(|address| address.url(&address.host, Port::Client)))
    }

    pub fn peer_urls(&self) -> String {
        join(self.addresses.iter().map(|address| address.url(&address.host, Port::Peer)))
    }

    /// etcd listens only on IP addresses and localhost, so any other host name needs all interfaces.
    fn listen_urls(&self, port: Port) -> String {
        let can_bind =
            |address: &Address| address.host == "localhost" || address.host.parse::<IpAddr>().is_ok();
        let can_bind_all = self.addresses.iter().all(can_bind);
        join(
            self.addresses
                .iter()
                .map(|address| address.url(if can_bind_all { &address.host } else { ALL_INTERFACES }, port)),
        )
    }
}

fn join(urls: impl Iterator<Item = String>) -> String {
    Vec::from_iter(urls.collect::<BTreeSet<_>>()).join(",")
}

impl Address {
    fn parse(url: &str) -> Result<Self, &'static str> {
        let authority = url.strip_prefix("https://").ok_or("must begin with https://")?;
        let (host, port) = authority.rsplit_once(':').unwrap_or_default();
        let host = host.trim_matches(['[', ']']);
        let peer_port = port.parse().ok().filter(|port| (2..u16::MAX).contains(port));
        let address = Self {
            host: host.to_owned(),
            peer_port: peer_port.ok_or("must end with a port from 2 to 65534")?,
        };

        let is_wildcard = host.starts_with('*') || host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
        if is_wildcard || !is_valid_name(host) || address.url(host, Port::Peer) != url {
            return Err("is not an address at which other members can reach this one");
        }
        Ok(address)
    }

    fn number(&self, port: Port) -> u16 {
        match port {
            Port::Client => self.peer_port - 1,
            Port::Peer => self.peer_port,
            Port::Metrics => self.peer_port + 1,
        }
    }

    fn url(&self, host: &str, port: Port) -> String {
        let scheme = if port == Port::Metrics { "http" } else { "https" };
        let number = self.number(port);
        if host.contains(':') {
            format!("{scheme}://[{host}]:{number}")
        } else {
            format!("{scheme}://{host}:{number}")
        }
    }
}
