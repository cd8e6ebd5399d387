//! Connections to the members of a cluster.
//!
//! Connections stay open between reconciles, because a login costs a member more than all queries together. Members are
//! reached by pod IP, so DNS is not needed, but their certificates are still checked against their host name.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use client::proto::etcdserverpb as pb;
use client::{Client, Credentials, Options, Rpc};
use futures_util::future::join_all;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::api::names;
use crate::objects::certificate::Pair;
use crate::plan::versions::minor;

/// The timeout of one request to a member.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum size of a `/version` or `/metrics` response, in bytes.
const MAX_RESPONSE_BYTES: usize = 16 << 20;

/// A member to connect to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    pub name: String,
    pub address: String,
    /// The member's DNS name.
    pub host: String,
}

/// The addresses and credentials needed to connect to a cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct ConnectionSettings {
    pub targets: Vec<Target>,
    /// The name that all members' certificates must be valid for. If empty, each member's own name is used.
    pub host: String,
    /// The client certificate, and the CA bundle for verifying members.
    pub tls: Option<(Pair, String)>,
    /// The candidates for the password of root, the most likely first.
    pub password: Option<Vec<String>>,
}

pub struct Link {
    config: ConnectionSettings,
    /// One client for each target, in the same order.
    each: Vec<MemberClient>,
    /// The index of the member to which cluster-wide requests are sent. It is preferably the leader, and always a
    /// voter, because learners refuse such requests.
    speaker: AtomicUsize,
    /// Set when the connections must be reopened in order to log in. This happens if a login was impossible when they
    /// were opened, for example because there was no quorum, and has become possible since.
    is_old: AtomicBool,
    /// The directory of the certificate files.
    dir: PathBuf,
}

/// The connection to one member.
struct MemberClient {
    name: String,
    client: Client,
    /// The password that the member accepted. `None` if there is none or it could not be checked.
    password: Option<String>,
}

/// The members' responses.
#[derive(Default)]
pub struct Responses {
    pub answers: BTreeMap<String, pb::StatusResponse>,
    /// The member list from a linearizable read.
    pub list: Option<pb::MemberListResponse>,
    /// Whether the members require a login, and the operator has no password.
    pub needs_password: bool,
}

impl Link {
    pub async fn open(config: ConnectionSettings, dir: &Path) -> Result<Self, String> {
        let scheme = if config.tls.is_some() { "https" } else { "http" };
        let tls = connector(&config, dir)?;
        let passwords = config.password.as_deref().unwrap_or_default();
        let members = config.targets.iter().map(|target| {
            let address = match () {
                () if config.host.is_empty() => target.host.clone(),
                () if target.address.contains(':') => format!("[{}]", target.address),
                () => target.address.clone(),
            };
            let url = format!("{scheme}://{address}:{}", names::CLIENT_PORT);
            let options =
                Options { tls: tls.clone(), server_name: config.host.clone(), ..Options::new([url]) };
            MemberClient::open(&target.name, options, passwords)
        });
        let each = join_all(members).await.into_iter().collect::<Result<_, _>>()?;
        Ok(Self {
            each,
            speaker: AtomicUsize::new(0),
            is_old: AtomicBool::new(false),
            dir: dir.to_owned(),
            config,
        })
    }

    /// Returns whether these connections can be reused for the given settings.
    pub fn is_for(&self, config: &ConnectionSettings) -> bool {
        self.config == *config && !self.is_old.load(Ordering::Relaxed)
    }

    /// Returns a client for cluster-wide requests.
    pub fn client(&self) -> Client {
        self.each[self.speaker.load(Ordering::Relaxed)].client.with_timeout(REQUEST_TIMEOUT * 2)
    }

    /// Returns a client for one specific member.
    pub fn member(&self, name: &str) -> Option<Client> {
        let found = self.each.iter().find(|member| member.name == name);
        found.map(|member| member.client.with_timeout(REQUEST_TIMEOUT * 2))
    }

    /// Sends the same request to every member.
    pub async fn ask_all<R: Rpc>(&self, request: R) -> Vec<Result<R::Response, client::Error>> {
        let ask = |member: &MemberClient| {
            let (client, request) = (member.client.with_timeout(REQUEST_TIMEOUT), request.clone());
            async move { client.call(request).await }
        };
        join_all(self.each.iter().map(ask)).await
    }

    /// Queries the status of all members concurrently, then reads the member list from a voter.
    pub async fn query(&self) -> Responses {
        let answers = self.ask_all(pb::StatusRequest::default()).await;
        let could_check = |(member, answer): (&MemberClient, &Result<pb::StatusResponse, client::Error>)| {
            let is_there = match answer {
                Ok(status) => status.leader != 0,
                Err(error) => error.is_server("user name is empty"),
            };
            is_there && member.password.is_none()
        };
        if self.config.password.is_some() && self.each.iter().zip(&answers).any(could_check) {
            self.is_old.store(true, Ordering::Relaxed);
        }
        let mut errors = answers.iter().filter_map(|answer| answer.as_ref().err());
        let needs_password =
            self.config.password.is_none() && errors.any(|error| doctor::is_refusal(&error.to_string()));

        let answers = self.each.iter().zip(answers).enumerate();
        let answers: Vec<_> =
            answers.filter_map(|(index, (member, answer))| Some((index, member, answer.ok()?))).collect();
        let mut voters: Vec<_> =
            answers.iter().filter(|(_, _, status)| status.leader != 0 && !status.is_learner).collect();
        let leads = |status: &pb::StatusResponse| {
            status.header.as_ref().is_some_and(|header| header.member_id == status.leader)
        };
        // Prefer voters that report the same cluster ID as most other members, and only then the leader. A reused disk
        // may hold a member of another cluster, which reports itself as the leader of that cluster.
        let cluster =
            |status: &pb::StatusResponse| status.header.as_ref().map_or(0, |header| header.cluster_id);
        let company = |status: &pb::StatusResponse| {
            answers.iter().filter(|(_, _, other)| cluster(other) == cluster(status)).count()
        };
        voters.sort_by_key(|(_, _, status)| (Reverse(company(status)), !leads(status)));
        let mut list = None;
        for (index, member, _) in voters {
            let voter = member.client.with_timeout(REQUEST_TIMEOUT);
            if let Ok(answer) = voter.call(pb::MemberListRequest { linearizable: true }).await {
                self.speaker.store(*index, Ordering::Relaxed);
                list = Some(answer);
                break;
            }
        }
        let answers = answers.into_iter().map(|(_, member, status)| (member.name.clone(), status));
        Responses { answers: answers.collect(), list, needs_password }
    }

    /// Returns the minor number of the cluster version.
    pub async fn agreed_minor(&self) -> Option<u32> {
        let (count, speaker) = (self.config.targets.len(), self.speaker.load(Ordering::Relaxed));
        for step in 0..count {
            let target = &self.config.targets[(speaker + step) % count];
            if let Some(minor) = self.agreed_at(target).await {
                return Some(minor);
            }
        }
        None
    }

    async fn agreed_at(&self, target: &Target) -> Option<u32> {
        let versions: serde_json::Value =
            serde_json::from_str(&self.page(&target.name, "/version").await?).ok()?;
        minor(versions["etcdcluster"].as_str()?)
    }

    /// Fetches an HTTP page from a member's client port.
    pub(super) async fn page(&self, name: &str, path: &str) -> Option<String> {
        let target = self.config.targets.iter().find(|target| target.name == name)?;
        let page = async {
            match self.config.tls {
                Some(_) => get(self.encrypted(target, "http/1.1").await?, &target.host, path).await,
                None => get(dial(target, names::CLIENT_PORT).await?, &target.host, path).await,
            }
        };
        tokio::time::timeout(REQUEST_TIMEOUT, page).await.ok()?
    }

    /// Fetches the page of a member's metrics port, which answers even while the member waits for its first quorum.
    pub(super) async fn metrics(&self, name: &str) -> Option<String> {
        let target = self.config.targets.iter().find(|target| target.name == name)?;
        let page = async { get(dial(target, names::METRICS_PORT).await?, &target.host, "/metrics").await };
        tokio::time::timeout(REQUEST_TIMEOUT, page).await.ok()?
    }

    /// Returns the certificate that a member presents.
    pub async fn shown(&self, name: &str) -> Option<Vec<u8>> {
        let target = self.config.targets.iter().find(|target| target.name == name)?;
        let stream = tokio::time::timeout(REQUEST_TIMEOUT, self.encrypted(target, "h2")).await.ok()??;
        Some(stream.get_ref().1.peer_certificates()?.first()?.to_vec())
    }

    /// Opens a raw TLS connection, for requests that the etcd client does not offer.
    async fn encrypted(&self, target: &Target, protocol: &str) -> Option<tls::ClientStream<TcpStream>> {
        let connector = tls::Connector::new(&self.tls(), &[protocol], Arc::new(|_| {})).ok()?;
        let host = if self.config.host.is_empty() { &target.host } else { &self.config.host };
        connector.connect(dial(target, names::CLIENT_PORT).await?, host).await.ok()
    }

    /// Returns the TLS file settings, for callers that open their own connections.
    pub fn tls(&self) -> tls::Settings {
        settings(&self.dir, self.config.tls.is_some())
    }

    pub fn password(&self) -> Option<String> {
        self.each.iter().find_map(|member| member.password.clone())
    }
}

impl MemberClient {
    async fn open(name: &str, options: Options, passwords: &[String]) -> Result<Self, String> {
        let name = name.to_owned();
        let mut is_refused = false;
        for password in passwords {
            let credentials = Credentials::Password { name: "root".to_owned(), password: password.clone() };
            match Client::connect(Options { credentials, ..options.clone() }).await {
                Ok(client) => {
                    return Ok(Self { name, client, password: Some(password.clone()) });
                }
                Err(error) => {
                    is_refused = error.is_server("authentication failed, invalid user ID or password");
                }
            }
            if !is_refused {
                break;
            }
        }
        if is_refused {
            return Err(
                "the members reject the password of root. Next: put the current password of root into the root \
                Secret. To change the password, wait until the operator can log in, and then put the new password in \
                that Secret"
                    .to_owned(),
            );
        }
        // The password could not be checked, for example because a login needs a quorum. Connect anyway, because the
        // member may still report its status.
        let client = Client::connect(options).await.map_err(|error| error.to_string())?;
        Ok(Self { name, client, password: None })
    }
}

async fn dial(target: &Target, port: i32) -> Option<TcpStream> {
    let port = u16::try_from(port).ok()?;
    TcpStream::connect((target.address.as_str(), port)).await.ok()
}

async fn get<S>(stream: S, host: &str, path: &str) -> Option<String>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let response = client::internal::http1::get(stream, host, path, MAX_RESPONSE_BYTES).await.ok()?;
    response.status().is_success().then(|| String::from_utf8_lossy(response.body()).into_owned())
}

fn connector(config: &ConnectionSettings, dir: &Path) -> Result<Option<tls::Connector>, String> {
    let Some((pair, trusted)) = &config.tls else { return Ok(None) };
    let unwritten = |error: std::io::Error| format!("cannot write to {}: {error}", dir.display());
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(unwritten)?;
    for (name, text) in [("tls.crt", &pair.certificate), ("tls.key", &pair.key), ("ca.crt", trusted)] {
        write(&dir.join(name), text).map_err(unwritten)?;
    }
    let connector = tls::Connector::new(&settings(dir, true), &["h2"], Arc::new(|_| {}));
    // Strip the directory, so that the error names the files as the Secret does.
    connector.map(Some).map_err(|error| error.to_string().replace(&format!("{}/", dir.display()), ""))
}

/// Replaces a file atomically, because an open connection may be reading it.
fn write(path: &Path, text: &str) -> std::io::Result<()> {
    let beside = path.with_extension("new");
    let mut file =
        fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&beside)?;
    file.write_all(text.as_bytes())?;
    fs::rename(&beside, path)
}

fn settings(dir: &Path, encrypted: bool) -> tls::Settings {
    if !encrypted {
        return tls::Settings::default();
    }
    let file = |name: &str| dir.join(name).display().to_string();
    tls::Settings {
        cert_file: file("tls.crt"),
        key_file: file("tls.key"),
        trusted_ca_file: file("ca.crt"),
        ..tls::Settings::default()
    }
}

#[cfg(test)]
mod tests {
    use super::super::fake_member::{FakeMember, LATE, REFUSED};
    use super::*;
    use prost::Message as _;

    #[tokio::test]
    async fn each_candidate_password_is_tried() {
        let member = FakeMember::new(|_, message| match pb::AuthenticateRequest::decode(message) {
            Ok(request) if request.password == "old" => Ok(Vec::new()),
            _ => Err((REFUSED, "etcdserver: authentication failed, invalid user ID or password")),
        })
        .await;
        let open = |passwords: &[&str]| {
            let passwords: Vec<_> = passwords.iter().map(|password| (*password).to_owned()).collect();
            let options = Options::new([&member.url]);
            async move { MemberClient::open("demo-1", options, &passwords).await.map(|member| member.password) }
        };
        assert_eq!(open(&["new", "old"]).await, Ok(Some("old".to_owned())));
        assert!(open(&["new"]).await.expect_err("the login is refused").contains("Next: "));
    }

    /// After a full restart, members cannot check passwords for a moment. The operator must log in later instead of
    /// staying unauthenticated.
    #[tokio::test]
    async fn an_unauthenticated_connection_is_reopened() {
        let member = FakeMember::new(|method, _| match method {
            "Authenticate" => Err((LATE, "etcdserver: request timed out")),
            _ => Err((REFUSED, "etcdserver: user name is empty")),
        })
        .await;
        let passwords = vec!["secret".to_owned()];
        let member =
            MemberClient::open("demo-1", Options::new([&member.url]), &passwords).await.expect("it exists");
        let link = link(vec![member], Some(passwords));
        let config = link.config.clone();
        assert!(link.is_for(&config));
        assert!(link.query().await.list.is_none());
        assert!(!link.is_for(&config));
    }

    fn link(each: Vec<MemberClient>, password: Option<Vec<String>>) -> Link {
        let config = ConnectionSettings { targets: Vec::new(), host: String::new(), tls: None, password };
        Link {
            config,
            each,
            speaker: AtomicUsize::new(0),
            is_old: AtomicBool::new(false),
            dir: PathBuf::new(),
        }
    }

    /// A reused volume that was not wiped can bring up a member of another cluster. Its member list must be ignored.
    #[tokio::test]
    async fn the_leader_of_another_cluster_is_ignored() {
        let mut members = Vec::new();
        for (cluster_id, member_id, leader) in [(9, 1, 1), (7, 2, 3), (7, 3, 3)] {
            let header = Some(pb::ResponseHeader { cluster_id, member_id, ..Default::default() });
            let member = FakeMember::new(move |method, _| {
                Ok(match method {
                    "Status" => pb::StatusResponse { header, leader, ..Default::default() }.encode_to_vec(),
                    _ => pb::MemberListResponse { header, ..Default::default() }.encode_to_vec(),
                })
            });
            let options = Options::new([&member.await.url]);
            members.push(MemberClient::open("demo", options, &[]).await.expect("it exists"));
        }
        let list = link(members, None).query().await.list.expect("a quorum");
        assert_eq!(list.header.map(|header| (header.cluster_id, header.member_id)), Some((7, 3)));
    }
}
