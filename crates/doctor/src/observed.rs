//! All observations, as plain data. The checks read them, and `--bundle` saves them.
//!
//! They contain no values, passwords or tokens. Key names are included only with `--big-keys` or `--hot-keys`. Without
//! these flags, the only parts of keys are the prefixes of quota rules and a prefix that takes most of the quota.

use client::proto::retcdpb::member_report::Validity;
use serde::Serialize;

use crate::keys::{Key, Sizes, Writes};
use crate::metrics::Samples;
use crate::state::MemberReport;

/// The reason stored in `Seen::Unseen` if the doctor did not try to observe a value. This text appears in the output of
/// `--bundle`.
pub(crate) const NOT_REQUESTED: &str = "nobody looked";
/// The hint at the end of the "not checked" message for a database that is too large to be hashed by default.
pub(crate) const HASH_ON_REQUEST: &str = "use --only data to hash it anyway";

/// An observed value, or the reason why it is missing.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Seen<T> {
    Known(T),
    /// The reason why the value could not be observed.
    Unseen(String),
}

impl<T> Default for Seen<T> {
    fn default() -> Self {
        Self::Unseen(NOT_REQUESTED.to_owned())
    }
}

impl<T> Seen<T> {
    /// Returns the value, if it was observed.
    pub fn known(&self) -> Option<&T> {
        match self {
            Self::Known(known) => Some(known),
            Self::Unseen(_) => None,
        }
    }

    /// Returns the reason why the value is missing, if it is.
    pub fn unseen(&self) -> Option<&str> {
        match self {
            Self::Known(_) => None,
            Self::Unseen(reason) => Some(reason),
        }
    }

    /// Returns why the attempt to observe the value failed. `None` if it succeeded or was not made.
    pub fn failure(&self) -> Option<&str> {
        self.unseen().filter(|reason| *reason != NOT_REQUESTED)
    }
}

impl<T, E: ToString> From<Result<T, E>> for Seen<T> {
    fn from(result: Result<T, E>) -> Self {
        match result {
            Ok(known) => Self::Known(known),
            Err(reason) => Self::Unseen(reason.to_string()),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Observed {
    /// The local time of the observation, in seconds since 1970.
    pub now: i64,
    /// Every endpoint that was probed: first the given ones, then those that members advertise.
    pub endpoints: Vec<Endpoint>,
    /// The IDs of the members that were not probed, because the credentials must not go to their URLs.
    pub unasked: Vec<u64>,
    /// The peer ports that were probed.
    pub peer_ports: Vec<PeerPort>,
    /// The client certificate given with `--cert`.
    pub own_certificate: Seen<Certificate>,
    /// The members that run on this machine.
    pub host: Seen<Vec<Process>>,
    /// The service manager that starts members on this machine, if known.
    pub keeper: Option<ServiceManager>,
    /// The result of `--big-keys`.
    pub sizes: Seen<Sizes>,
    /// The result of `--hot-keys`.
    pub writes: Seen<Writes>,
    /// The number of keys that hold quota rules. It is not read if all members enforce rules.
    pub quota_rules: Seen<u64>,
    /// The prefix that takes more than half of the database quota, if there is one.
    pub large_prefix: Seen<Option<LargePrefix>>,
    /// The files of stopped members.
    pub files: Vec<Files>,
    /// The target version of a planned upgrade, such as `3.6`.
    pub upgrade_to: Option<String>,
    /// Whether a Raft entry was committed just before the observation.
    pub test_entry: Seen<()>,
    /// Whether authentication is enabled. It is asked only if no member reports it.
    pub is_auth_enabled: Option<bool>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Endpoint {
    /// The URL as it was given or advertised.
    pub url: String,
    /// The ID of the member that advertises the URL. `None` if the user gave this endpoint.
    pub advertised_by: Option<u64>,
    /// Whether the address belongs to this machine.
    pub is_here: bool,
    /// The ID of the member that responded, or 0 if none did.
    pub member_id: u64,
    /// The cluster ID of that member.
    pub cluster_id: u64,
    /// The result of connecting to each address that the host name resolves to.
    pub addresses: Seen<Vec<(String, Seen<()>)>>,
    /// Whether the doctor connected with TLS.
    pub encrypted: bool,
    /// Whether the server uses TLS although the doctor connected without it, or the reverse.
    pub speaks_otherwise: bool,
    /// The members' client URLs, if this endpoint turned out to be a peer port.
    pub client_urls: Vec<String>,
    /// The server's certificate.
    pub certificate: Seen<Certificate>,
    /// The result of the TLS handshake with the user's settings.
    pub handshake: Seen<()>,
    /// The member's Status response.
    pub status: Seen<Status>,
    /// The member's own copy of the member list.
    pub members: Seen<Vec<Member>>,
    /// The duration of a linearizable read, in seconds.
    pub read_seconds: Seen<f64>,
    /// Whether a client without a password or certificate can read keys.
    pub open_to_all: Seen<bool>,
    /// How far the member's clock is ahead of the local clock, in seconds.
    pub clock_ahead_seconds: Seen<f64>,
    pub metrics: Seen<Samples>,
    /// The hash of the member's data at one revision.
    pub hash: Seen<Hash>,
    /// The number of leases.
    pub leases: Seen<u64>,
    /// The seconds after which an idle watch was disconnected, or `None` if it stayed open.
    pub watch_cut_after_seconds: Seen<Option<f64>>,
    /// The state of continuous backup on this member.
    pub backup: Seen<Backup>,
    /// The member's account of its own state, if it gives one.
    #[serde(serialize_with = "report_as_text")]
    pub report: Option<MemberReport>,
    /// The cluster version from `/version`, or empty.
    pub cluster_version: String,
    /// The result of `/readyz` and `/health`. They are asked only if no login was possible.
    pub readiness: Option<Result<(), String>>,
}

fn report_as_text<S: serde::Serializer>(
    report: &Option<MemberReport>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    report.as_ref().map(|report| format!("{report:?}")).serialize(serializer)
}

impl Endpoint {
    /// Returns whether the endpoint accepts connections.
    pub fn is_open(&self) -> bool {
        self.addresses.known().is_some_and(|all| all.iter().any(|(_, dial)| dial.known().is_some()))
    }

    /// Returns whether a member responds, even if only with an authentication error.
    pub fn answers(&self) -> bool {
        self.member_id != 0 || self.wanted_login().is_some()
    }

    /// Returns whether the port accepts connections but does not respond, for an unknown reason. The known reasons are
    /// a wrong scheme, a peer port, and a failed TLS handshake.
    pub fn is_silent(&self) -> bool {
        let is_explained = self.speaks_otherwise || !self.client_urls.is_empty() || self.refusal().is_some();
        self.is_open() && !self.answers() && !is_explained
    }

    /// Returns why a member that could not check a password is not ready, if the reason is a missing quorum.
    pub fn missing_quorum(&self) -> Option<&str> {
        let reason = self.readiness.as_ref()?.as_ref().err().filter(|_| !self.answers())?;
        reason.to_lowercase().contains("no leader").then_some(reason)
    }

    /// Returns the authentication or permission error with which the member refused its status, if any.
    pub fn wanted_login(&self) -> Option<&str> {
        self.status.unseen().filter(|reason| is_refusal(reason))
    }

    /// Returns why the TLS handshake failed, if the port is open and a handshake was attempted.
    pub fn refusal(&self) -> Option<&str> {
        let tried = self.encrypted && self.is_open() && !self.speaks_otherwise;
        self.handshake.failure().filter(|_| tried)
    }

    /// Returns why the endpoint is unusable.
    pub fn reason(&self) -> String {
        let refused = self.addresses.known().into_iter().flatten().find_map(|(_, dial)| dial.unseen());
        let reason = self.addresses.unseen().or(refused.filter(|_| !self.is_open()));
        reason.or(self.refusal()).or(self.status.unseen()).unwrap_or("no answer").to_owned()
    }
}

/// Returns whether two URLs are equal apart from their schemes.
pub(crate) fn same_address(one: &str, other: &str) -> bool {
    without_scheme(one) == without_scheme(other)
}

/// Returns the `host:port` part of a URL.
pub(crate) fn without_scheme(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, rest)| rest).trim_end_matches('/')
}

/// Returns whether an error means that credentials are missing, invalid or insufficient.
pub fn is_refusal(reason: &str) -> bool {
    let texts = ["permission denied", "user name is empty", "invalid auth token", "authentication failed"];
    texts.iter().any(|text| reason.contains(text))
}

/// Returns whether an error says that only a voter serves the request.
pub(crate) fn is_from_learner(reason: &str) -> bool {
    reason.contains("rpc not supported for learner")
}

/// The facts about a certificate that the checks need.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Certificate {
    pub title: String,
    /// Start of its validity, in seconds since 1970.
    pub not_before: i64,
    /// End of its validity, in seconds since 1970.
    pub not_after: i64,
    /// The host names and IP addresses for which it is valid.
    pub names: Vec<String>,
}

impl Certificate {
    /// Returns whether a member's report describes this certificate.
    pub(crate) fn is(&self, reported: &Validity) -> bool {
        self.title == reported.subject
            && self.not_before == reported.not_before
            && self.not_after == reported.not_after
    }
}

/// The result of probing a peer URL.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct PeerPort {
    pub url: String,
    /// The member that advertises the URL; 0 if the URL was inferred from `client_url`.
    pub member_id: u64,
    /// The endpoint from which the URL was inferred, if no member list was available.
    pub client_url: String,
    /// Whether a TCP connection succeeded.
    pub connection: Seen<()>,
    /// Whether the port uses TLS although the URL says http, or the reverse.
    pub wrong_scheme: bool,
    pub certificate: Seen<PeerCertificate>,
    /// The reason why the port's certificate is invalid for this URL, such as wrong dates or names. Its issuer is not
    /// checked.
    pub invalid: Option<String>,
}

/// The certificate that a peer port presents.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct PeerCertificate {
    pub certificate: Certificate,
    /// The distinguished name of its CA.
    pub issuer: String,
    /// The key identifier of its CA, which tells CAs of the same name apart. Empty if the certificate has none.
    pub issuer_key_id: String,
    pub is_self_signed: bool,
    /// Whether its extended key usage allows client authentication.
    pub allows_client_auth: bool,
}

/// Continuous backup on one member.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Backup {
    /// Upstream etcd and proxies have no backup service.
    Unsupported,
    /// A retcd member without `--backup-url`.
    Off,
    On(BackupStatus),
}

/// What a member reports about its archive. Times are milliseconds since 1970, and 0 if unknown.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct BackupStatus {
    /// The URL of the archive, without parameters.
    pub url: String,
    /// The member that uploads; 0 if unknown.
    pub shipper: u64,
    /// The last Raft index in the archive.
    pub stored_index: u64,
    /// The latest time that can be restored.
    pub stored_until: u64,
    /// The time of the last full backup.
    pub last_full: u64,
    /// The earliest time that can be restored.
    pub window_start: u64,
    pub errors: Vec<String>,
}

/// A prefix that takes more than half of one member's database quota. Sizes of keys include their values.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct LargePrefix {
    pub prefix: Key,
    /// The number of live keys under the prefix.
    pub keys: u64,
    /// The size of those keys.
    pub bytes: u64,
    /// Whether a quota rule stops the prefix before it fills the database.
    pub is_capped: bool,
    /// The limit on keys in the enforced rule for exactly this prefix, which `quota set` would replace.
    pub max_keys: Option<u64>,
    /// The write rate of that rule, in bytes per second.
    pub write_rate: Option<u64>,
    /// Whether that rule limits each child of the prefix separately.
    pub limits_each_child: bool,
    /// Whether exactly this prefix has a rule in warn mode, which `quota set` would replace too.
    pub has_warn_rule: bool,
    /// The member's database quota.
    pub quota_bytes: u64,
    /// The space in use in the member's database.
    pub in_use_bytes: u64,
    /// The size of all live keys in the database.
    pub all_live_bytes: u64,
    /// The size of all history in the database.
    pub all_history_bytes: u64,
}

/// A member's Status response.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Status {
    pub version: String,
    pub storage_version: String,
    /// The leader's ID, or 0 if the member has no leader.
    pub leader: u64,
    pub term: u64,
    pub revision: i64,
    pub index: u64,
    pub applied: u64,
    pub is_learner: bool,
    pub size_bytes: u64,
    pub in_use_bytes: u64,
    /// The quota. `None` before etcd 3.6, 0 for the default, and `u64::MAX` if it is disabled.
    pub quota_bytes: Option<u64>,
    /// The target version of a downgrade in progress.
    pub downgrade_to: Option<String>,
    pub alarms: Vec<Alarm>,
}

/// An active alarm.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Alarm {
    pub member_id: u64,
    /// `NOSPACE` or `CORRUPT`.
    pub kind: String,
}

/// One entry of a member list.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Member {
    pub id: u64,
    /// Empty until the member has started for the first time.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub is_learner: bool,
}

impl Member {
    /// Returns whether this endpoint belongs to this member. If some member responded at the endpoint, its ID decides.
    /// Only otherwise are the advertised client URLs compared, because several members may advertise the same address,
    /// such as a load balancer's.
    pub fn is_at(&self, endpoint: &Endpoint) -> bool {
        match endpoint.member_id {
            0 => self.advertises(&endpoint.url),
            id => id == self.id,
        }
    }

    /// Returns whether this URL is one of the member's client URLs.
    pub fn advertises(&self, url: &str) -> bool {
        self.client_urls.iter().any(|own| same_address(own, url))
    }
}

/// The result of a HashKV request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Hash {
    pub revision: i64,
    pub compact_revision: i64,
    pub hash: u32,
}

/// A member that runs on this machine.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Process {
    pub pid: u32,
    /// The ports on which it listens, such as `:2379`.
    pub listens: Vec<String>,
    pub data: Seen<DirectoryInfo>,
    pub log: Seen<DirectoryInfo>,
    pub database_bytes: u64,
    pub swapped_bytes: Seen<u64>,
    /// The fraction of time for which its cgroup was throttled by a CPU limit.
    pub throttled: Seen<f64>,
    /// The fraction of time in which some process on this machine waited for a CPU.
    pub cpu_pressure: Seen<f64>,
    /// The fraction of time in which other processes on this machine waited for I/O while the member's own cgroup did
    /// not.
    pub io_pressure: Seen<f64>,
    /// The bytes per second that other processes wrote to its disk.
    pub others_write_bytes: Seen<f64>,
}

/// The service manager that starts the members on a machine and collects their logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ServiceManager {
    /// systemd, with the unit `etcd`.
    Systemd,
    /// The kubelet, with the static pod that kubeadm creates.
    Kubelet,
}

/// A directory, with the type and the space of its file system.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct DirectoryInfo {
    pub path: String,
    /// The file system type, such as `ext4`.
    pub file_system: String,
    pub free_bytes: u64,
    pub size_bytes: u64,
}

/// The files of a stopped member.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Files {
    pub path: String,
    /// The WAL directory. Empty if the WAL is inside the data directory.
    pub wal_dir: String,
    /// The result of checking the files, or the reason why they cannot be opened.
    pub content: Seen<Content>,
    /// The file system that holds the data directory.
    pub place: Seen<DirectoryInfo>,
}

/// The result of checking the files of a stopped member.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Content {
    /// The faults that would prevent a start or lose data.
    pub faults: Vec<String>,
    /// The ID of the member that owns the files.
    pub member_id: u64,
    /// That member's cluster ID, or 0 if it cannot be read.
    pub cluster_id: u64,
    /// Whether the member has been removed from its cluster.
    pub is_removed: bool,
    /// The term and index of the last WAL entry.
    pub last_entry: (u64, u64),
    pub size_bytes: u64,
}

/// A member that returned its status.
#[derive(Clone, Copy, Debug)]
pub struct Server<'o> {
    pub id: u64,
    pub endpoint: &'o Endpoint,
    /// The member's Status response.
    pub status: &'o Status,
}

impl Observed {
    /// Returns the members that returned their status, each with one endpoint. If a member responded at several
    /// endpoints, one that it does not share with other members is preferred. At a shared address, the next request
    /// might reach a different member.
    pub fn servers(&self) -> Vec<Server<'_>> {
        let is_shared = |endpoint: &Endpoint| {
            self.roster().iter().filter(|member| member.advertises(&endpoint.url)).count() > 1
        };
        let mut found: Vec<Server<'_>> = Vec::new();
        for endpoint in &self.endpoints {
            let Some(status) = endpoint.status.known() else { continue };
            let server = Server { id: endpoint.member_id, endpoint, status };
            match found.iter_mut().find(|other| other.id == server.id) {
                None => found.push(server),
                Some(other) if is_shared(other.endpoint) && !is_shared(endpoint) => *other = server,
                Some(_) => {}
            }
        }
        found
    }

    /// Returns the number of Raft entries by which a member lags behind the most advanced member.
    ///
    /// Metrics are preferred, because all members' metrics were sampled at the same time. Their Status responses were
    /// not, and a busy cluster can write thousands of entries between two responses.
    pub fn lag(&self, server: &Server<'_>) -> u64 {
        let counted = |server: &Server<'_>| {
            let samples = server.endpoint.metrics.known().filter(|samples| samples.seconds > 0.0)?;
            let applied = samples.value("etcd_server_proposals_applied_total")?;
            // Use the applied index from the Status response as a minimum, because the metric may be unset until the
            // member applies its first entry after a start.
            Some((applied as u64).max(server.status.applied))
        };
        let own = counted(server);
        let lags = self.servers().into_iter().map(|other| match (counted(&other), own) {
            (Some(newest), Some(own)) => newest.saturating_sub(own),
            _ => other.status.index.saturating_sub(server.status.applied),
        });
        lags.max().unwrap_or_default()
    }

    /// Returns the member with this ID, if it returned its status.
    pub fn server(&self, id: u64) -> Option<Server<'_>> {
        self.servers().into_iter().find(|server| server.id == id)
    }

    /// Returns the most trustworthy member list. It comes from the member that has applied the most entries, preferring
    /// members that have a leader.
    pub fn roster(&self) -> &[Member] {
        let knows = |endpoint: &&Endpoint| endpoint.members.known().is_some();
        let best = self.endpoints.iter().filter(knows).max_by_key(|endpoint| {
            endpoint.status.known().map(|status| (status.leader != 0, status.applied))
        });
        best.and_then(|endpoint| endpoint.members.known()).map_or(&[], Vec::as_slice)
    }

    /// Returns whether the member list is known and lacks this ID.
    pub fn was_removed(&self, id: u64) -> bool {
        let roster = self.roster();
        !roster.is_empty() && !roster.iter().any(|member| member.id == id)
    }

    /// Returns a member's name, or its ID if it has no name. A name with unprintable characters is quoted.
    pub fn name(&self, id: u64) -> String {
        match self.roster().iter().find(|member| member.id == id) {
            Some(member) if !member.name.chars().all(gotext::is_printable) => gotext::quote(&member.name),
            Some(member) if !member.name.is_empty() => member.name.clone(),
            _ => format!("{id:x}"),
        }
    }

    /// Returns the names of the [`Self::unasked`] members.
    pub fn unasked_names(&self) -> Vec<String> {
        self.unasked.iter().map(|id| self.name(*id)).collect()
    }

    /// Returns the name of the member that responds at an endpoint or advertises it, or else the endpoint's URL.
    pub fn who(&self, endpoint: &Endpoint) -> String {
        let mut roster = self.roster().iter();
        let found = roster.clone().find(|member| member.id == endpoint.member_id);
        found
            .or_else(|| roster.find(|member| member.is_at(endpoint)))
            .map_or_else(|| endpoint.url.clone(), |member| self.name(member.id))
    }

    /// Returns whether a member responds at any of its endpoints. If the doctor did not query the member, it is assumed
    /// to respond if two conditions hold: it has published client URLs, and not all other members report a lost
    /// connection to it.
    pub fn answers(&self, member: &Member) -> bool {
        let mut asked = self.endpoints.iter().filter(|endpoint| member.is_at(endpoint));
        let Some(first) = asked.next() else {
            return !member.client_urls.is_empty() && !self.is_disconnected(member.id);
        };
        let responds = |endpoint: &Endpoint| endpoint.answers() || endpoint.missing_quorum().is_some();
        responds(first) || asked.any(responds)
    }

    /// Returns whether members report their links, and none is connected to member `id`.
    fn is_disconnected(&self, id: u64) -> bool {
        self.reports().any(|(_, report)| report.links.is_some()) && !self.has_connection_to(id)
    }

    /// Returns whether a member is running: it responds, or another member is connected to it.
    pub fn runs(&self, member: &Member) -> bool {
        self.answers(member) || self.has_connection_to(member.id)
    }

    /// Returns the number of voting members, and the number of them for which `holds` is true.
    pub fn voters(&self, holds: fn(&Self, &Member) -> bool) -> (usize, usize) {
        let voters = self.roster().iter().filter(|member| !member.is_learner);
        (voters.clone().count(), voters.filter(|member| holds(self, member)).count())
    }

    /// Returns the name and the metrics samples of each member that serves metrics.
    pub fn samples(&self) -> impl Iterator<Item = (String, Server<'_>, &Samples)> {
        let servers = self.servers().into_iter();
        servers.filter_map(|server| Some((self.name(server.id), server, server.endpoint.metrics.known()?)))
    }
}
