//! Implements `--join URL`, which adds this member to a running cluster in one command.
//!
//! It automates the manual procedure: `member add --learner`, a start with a complete `--initial-cluster` and
//! `--initial-cluster-state existing`, and `member promote` once the member has caught up. Each step is skipped if it
//! was already done. So the same command resumes an interrupted join, and does nothing once the member is a voter.
//!
//! The member joins as a learner, so the cluster never waits for it. If the limit on learners is reached, it joins as a
//! voter, unless the cluster has a single voter. That voter would lose its quorum if the new member then failed to
//! start.

use std::time::Duration;

use client::{Client, Options};
use proto::etcdserverpb as pb;
use tokio::time::{Instant, sleep};
use types::MemberId;

use crate::config::Config;
use crate::log;
use crate::node::Node;
use crate::old_peers::{self, Known, OldCluster};

/// The timeout of one request to the cluster.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to retry while the cluster temporarily refuses to add this member. Such a refusal ends once the existing
/// members have been connected for a while, or once another learner has been promoted.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// The interval between two attempts.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The reason why `--join` failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// `--join` is combined with another flag that specifies the members.
    #[error("--join gets the member list from the cluster and cannot be combined with --{0}")]
    Both(&'static str),
    /// This member advertises a loopback address, but the cluster is on other hosts.
    #[error(
        "--join {0}: the members of that cluster cannot reach this member at {1}; set --listen-peer-urls and \
         --initial-advertise-peer-urls to an address of this machine"
    )]
    Unreachable(String, String),
    /// The TLS settings for reaching the cluster are invalid.
    #[error("--join: {0}")]
    Tls(#[from] tls::SetupError),
    /// No member answered at the given URLs.
    #[error(
        "--join {0}: no etcd member responded at this address ({1}). Give the client URL of a running member; an \
         https URL needs --trusted-ca-file"
    )]
    NoAnswer(String, client::Error),
    /// A member with the same peer URLs has run before.
    #[error(
        "--join: member {0} has the same peer URLs and has run before, but its data are not in this data directory. If they are lost, run \
         etcdctl member remove {0}, then start this command again"
    )]
    HasRun(MemberId),
    /// Authentication is enabled, and only root may add members.
    #[error(
        "--join: the cluster has authentication enabled, so only root can add a member ({0}). Add it with the command at \
         the end, and start it with the printed settings instead of --join. When it has caught up, make it a voter with \
         etcdctl member promote {1}. If it is a member already and its data are lost, use etcdctl member replace instead. \
         The command is: etcdctl --endpoints=CLIENT-URL --user root member add {1} --learner --peer-urls={2}"
    )]
    NotAllowed(client::Error, String, String),
    /// The cluster refused to add the member.
    #[error("--join: the cluster refused to add this member: {0}")]
    Refused(client::Error),
    /// The cluster has a single voter and has reached its limit on learners.
    #[error(
        "--join: the cluster already has the maximum number of learners. This member does not join as a voter \
         instead, because the cluster has only one voter and would have no quorum until this member is running. \
         Promote or remove the existing learner (etcdctl member list), then start this command again"
    )]
    NoLearnerSlot,
    /// The cluster has members of etcd 3.4 or older, which would crash on this member's Raft entries.
    #[error("--join: {0}")]
    Old(#[from] OldCluster),
}

/// Returns whether `--join` is set, and the member has no WAL yet.
///
/// # Errors
/// The WAL directory cannot be listed.
pub fn is_due(config: &Config) -> Result<bool, wal::Error> {
    if config.join.is_empty() {
        return Ok(false);
    }

    let is_restart = wal::exists(&env::real::RealDisk, &config.wal_path())?;
    if is_restart {
        log::info!("--join is ignored: the member restarts in the cluster that its data directory belongs to",
            "join" => &config.join, "data-dir" => &config.data_dir);
    }
    Ok(!is_restart)
}

/// Adds this member to the cluster, and returns the configuration to start it with.
///
/// # Errors
/// The cluster does not answer, or refuses to add the member.
pub async fn begin(config: &Config, peers: &peer::Client) -> Result<Config, Error> {
    check(config)?;
    let client = connect(config, peers).await?;
    let members = add_to_cluster(config, &client, peers).await?;
    let mut joined = config.clone();
    joined.initial_cluster = initial_cluster(config, &members);
    joined.initial_cluster_state = "existing".to_owned();
    log::info!("joining the cluster", "initial-cluster" => &joined.initial_cluster);
    Ok(joined)
}

fn check(config: &Config) -> Result<(), Error> {
    for name in ["initial-cluster", "initial-cluster-state", "discovery-endpoints", "discovery-srv"] {
        if config.is_given(name) {
            return Err(Error::Both(name));
        }
    }
    let is_local = |host: &str| {
        let host = host.trim_matches(['[', ']']);
        host == "localhost" || host == "::1" || host.starts_with("127.")
    };
    let mut others = config.join.split(',').filter_map(|url| url.rsplit("://").next());
    let are_remote = others.any(|host| !is_local(host.rsplit_once(':').map_or(host, |(host, _)| host)));
    match config.advertise_peer_urls.iter().find(|url| is_local(url.hostname())) {
        Some(own) if are_remote => Err(Error::Unreachable(config.join.clone(), own.as_str().to_owned())),
        _ => Ok(()),
    }
}

/// Connects to the cluster. `--join` may also name a peer URL: the member at that URL is then asked for the client URLs
/// of the cluster.
async fn connect(config: &Config, peers: &peer::Client) -> Result<Client, Error> {
    let given: Vec<String> = config.join.split(',').map(|url| url.trim_end_matches('/').to_owned()).collect();
    let reported = peers.quiet().cluster(&given, REQUEST_TIMEOUT).await;
    let members = reported.map(|cluster| cluster.members).unwrap_or_default();
    // Skip this member's own client URLs, because it does not serve them yet.
    let is_own = |url: &String| config.advertise_client_urls.iter().any(|own| own.as_str() == url);
    let urls = members.into_iter().flat_map(|member| member.attributes.client_urls);
    let urls: Vec<String> = urls.filter(|url| !is_own(url)).collect();
    let urls = if urls.is_empty() { given } else { urls };
    let options = Options { tls: connector(config, &urls)?, ..Options::new(urls) };
    Client::connect(options).await.map_err(|error| Error::NoAnswer(config.join.clone(), error))
}

/// Builds a TLS connector from the member's client TLS settings, if a URL needs one.
fn connector(config: &Config, urls: &[String]) -> Result<Option<tls::Connector>, Error> {
    if !urls.iter().any(|url| url.starts_with("https")) {
        return Ok(None);
    }
    let files = &config.client_tls;
    let (cert_file, key_file) = match files.client_cert_file.is_empty() {
        true => (&files.cert_file, &files.key_file),
        false => (&files.client_cert_file, &files.client_key_file),
    };
    let settings = tls::Settings {
        cert_file: cert_file.clone(),
        key_file: key_file.clone(),
        trusted_ca_file: files.trusted_ca_file.clone(),
        insecure_skip_verify: files.auto_tls && files.trusted_ca_file.is_empty(),
        ..tls::Settings::default()
    };
    Ok(Some(tls::Connector::new(&settings, &["h2"], log::tls_report())?))
}

fn own_urls(config: &Config) -> Vec<String> {
    let mut urls: Vec<String> =
        config.advertise_peer_urls.iter().map(|url| url.as_str().to_owned()).collect();
    urls.sort_unstable();
    urls
}

/// Adds this member to the cluster unless it is already listed. Returns all members.
async fn add_to_cluster(
    config: &Config,
    client: &Client,
    peers: &peer::Client,
) -> Result<Vec<pb::Member>, Error> {
    let urls = own_urls(config);
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let mut is_learner = true;
    loop {
        let list =
            client.with_timeout(REQUEST_TIMEOUT).call(pb::MemberListRequest { linearizable: true }).await;
        let members = match list {
            Ok(list) => list.members,
            Err(error) if needs_login(&error) => return Err(refusal(config, &urls, error)),
            Err(error) => return Err(Error::NoAnswer(config.join.clone(), error)),
        };
        if let Some(own) = members.iter().find(|member| is_same(&member.peer_ur_ls, &urls)) {
            return match own.client_ur_ls.is_empty() {
                true => Ok(members),
                false => Err(Error::HasRun(MemberId(own.id))),
            };
        }
        let voters = members.iter().filter(|member| !member.is_learner).count();
        let others: Vec<_> = members.into_iter().map(|member| member.peer_ur_ls).collect();
        old_peers::check(peers, &others, Known::Running, REQUEST_TIMEOUT).await?;
        let request = pb::MemberAddRequest { peer_ur_ls: urls.clone(), is_learner };
        let error = match client.with_timeout(REQUEST_TIMEOUT).call(request).await {
            Ok(added) => {
                let id = added.member.as_ref().map_or(MemberId(0), |member| MemberId(member.id));
                log::info!("added this member to the cluster", "member-id" => id, "is-learner" => is_learner);
                return Ok(added.members);
            }
            Err(error) => error,
        };
        match next_attempt(&error, voters, Instant::now() >= deadline)? {
            Some(Attempt::AsVoter) => {
                log::warn!(
                    "the cluster already has the maximum number of learners; joining as a voter instead"
                );
                is_learner = false;
            }
            Some(Attempt::Repeat) => {
                log::info!("the cluster cannot add a member yet; retrying", "error" => error.to_string());
                sleep(RETRY_INTERVAL).await;
            }
            None => return Err(refusal(config, &urls, error)),
        }
    }
}

/// How to retry after the cluster has refused to add this member.
#[derive(Debug, PartialEq, Eq)]
enum Attempt {
    Repeat,
    AsVoter,
}

/// Decides how to retry after the cluster refused to add this member. Returns `None` if the refusal is final.
fn next_attempt(error: &client::Error, voters: usize, is_timed_out: bool) -> Result<Option<Attempt>, Error> {
    if !is_timed_out {
        return Ok(is_temporary(error).then_some(Attempt::Repeat));
    }
    match error.is_server("too many learner members in cluster") {
        true if voters < 2 => Err(Error::NoLearnerSlot),
        is_full => Ok(is_full.then_some(Attempt::AsVoter)),
    }
}

fn is_same(one: &[String], sorted: &[String]) -> bool {
    let mut one = one.to_vec();
    one.sort_unstable();
    one == sorted
}

/// Returns whether a failure to add the member may be temporary. That includes a timeout: the member may have been
/// added anyway, and the next attempt sees that in the member list.
fn is_temporary(error: &client::Error) -> bool {
    const TEMPORARY: [&str; 5] = [
        "too many learner members in cluster",
        "unhealthy cluster",
        "re-configuration failed due to not enough started members",
        "Peer URLs already exists",
        "leader changed",
    ];
    TEMPORARY.iter().any(|text| error.is_server(text)) || matches!(error, client::Error::DeadlineExceeded)
}

fn needs_login(error: &client::Error) -> bool {
    ["user name is empty", "permission denied", "invalid auth token"].iter().any(|text| error.is_server(text))
}

fn refusal(config: &Config, urls: &[String], error: client::Error) -> Error {
    match needs_login(&error) {
        true => Error::NotAllowed(error, config.name.clone(), urls.join(",")),
        false => Error::Refused(error),
    }
}

/// Builds the value of `--initial-cluster`. A member whose name is empty, invalid or ambiguous is listed under its ID.
fn initial_cluster(config: &Config, members: &[pb::Member]) -> String {
    let own = own_urls(config);
    let mut pairs = Vec::new();
    for member in members {
        let is_taken = |name: &str| {
            name == config.name || members.iter().any(|other| other.id != member.id && other.name == name)
        };
        let id = MemberId(member.id).to_string();
        let name = match member.name.as_str() {
            _ if is_same(&member.peer_ur_ls, &own) => &config.name,
            name if name.is_empty() || name.contains([',', '=']) || is_taken(name) => &id,
            name => name,
        };
        pairs.extend(member.peer_ur_ls.iter().map(|url| format!("{name}={url}")));
    }
    pairs.join(",")
}

/// Promotes this member to a voter once it has caught up.
pub async fn promote_when_ready(node: Node) {
    let own = node.id();
    let is_learner = || node.shared().cluster().member(own).is_some_and(|member| member.is_learner);
    while is_learner() {
        if node.shared().auth().is_enabled() {
            let command = format!("etcdctl --user root member promote {own}");
            return log::warn!("this learner cannot promote itself because authentication is enabled; promote it as \
                               the root user", "command" => command);
        }
        match node.promote(own, None).await {
            Ok(()) => {
                return log::info!("this member has caught up and was promoted to a voter", "local-member-id" => own);
            }
            Err(error) => {
                log::info!("this learner cannot be promoted yet; retrying", "local-member-id" => own, "error" => error.to_string())
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::url::Url;

    fn config(join: &str, own: &str) -> Config {
        Config {
            join: join.to_owned(),
            name: "m4".to_owned(),
            advertise_peer_urls: vec![Url::from_parts("http", own)],
            ..Config::default()
        }
    }

    #[test]
    fn a_loopback_peer_url_cannot_join_a_remote_cluster() {
        let verdict = |join, own| check(&config(join, own)).map_err(|error| error.to_string());
        assert_eq!(verdict("http://127.0.0.1:2379", "localhost:12380"), Ok(()));
        assert_eq!(verdict("http://10.0.0.1:2379", "10.0.0.4:2380"), Ok(()));
        assert_eq!(verdict("10.0.0.1:2379", "10.0.0.4:2380"), Ok(()));
        let refused = verdict("http://10.0.0.1:2379", "localhost:2380").unwrap_err();
        assert!(refused.contains("cannot reach this member at http://localhost:2380"), "{refused}");
        let mut both = config("http://127.0.0.1:2379", "localhost:12380");
        both.given.insert("initial-cluster".to_owned());
        assert!(check(&both).unwrap_err().to_string().ends_with("cannot be combined with --initial-cluster"));
    }

    /// Adding a second voter that then fails to start leaves the cluster without a quorum.
    #[test]
    fn a_single_voter_gets_no_second_one_for_lack_of_a_learner_slot() {
        let after = |text: &str, voters, is_timed_out| {
            let message = format!("etcdserver: {text}");
            let error = client::Error::Rpc { code: client::Code::FailedPrecondition, message };
            next_attempt(&error, voters, is_timed_out)
        };
        let full = "too many learner members in cluster";
        assert_eq!(after(full, 1, false).unwrap(), Some(Attempt::Repeat));
        assert!(matches!(after(full, 1, true), Err(Error::NoLearnerSlot)));
        assert_eq!(after(full, 2, true).unwrap(), Some(Attempt::AsVoter));
        assert_eq!(after("unhealthy cluster", 3, true).unwrap(), None);
        assert_eq!(after("permission denied", 3, false).unwrap(), None);
    }

    #[test]
    fn every_member_has_a_name_of_its_own() {
        let member = |id, name: &str, urls: &[&str]| pb::Member {
            id,
            name: name.to_owned(),
            peer_ur_ls: urls.iter().map(|url| (*url).to_owned()).collect(),
            ..Default::default()
        };
        let members = [
            member(1, "m1", &["http://a:1", "http://a:2"]),
            member(2, "", &["http://b:1"]),
            member(0x1f, "m4", &["http://c:1"]),
            member(4, "", &["http://d:1"]),
            member(5, "twin", &["http://e:1"]),
            member(6, "twin", &["http://f:1"]),
        ];
        assert_eq!(
            initial_cluster(&config("http://a:3", "d:1"), &members),
            "m1=http://a:1,m1=http://a:2,2=http://b:1,1f=http://c:1,m4=http://d:1,5=http://e:1,6=http://f:1"
        );
    }

    #[test]
    fn a_member_whose_wal_cannot_be_listed_is_not_added_again() {
        let wal_dir = tempfile::NamedTempFile::new().unwrap();
        let wal_dir = wal_dir.path().display().to_string();
        let config = Config { wal_dir, ..config("http://127.0.0.1:1", "localhost:12380") };

        assert!(is_due(&config).is_err());
    }
}
