//! Checks that each endpoint responds and that it leads to the expected member.

use std::collections::BTreeMap;

use cli::text::shell_word;

use super::{list, machine};
use crate::cause::{Cause, Depth};
use crate::finding::{Finding, Level};
use crate::observed::{Endpoint, Member, Observed, is_refusal, same_address, without_scheme};

pub(crate) const NO_LOGIN: &str = "cannot check a password without a quorum";

pub(crate) static CAUSES: &[Cause] = &[
    Cause {
        code: "wrong-scheme",
        title: "the endpoint uses http but the port serves https, or the reverse",
        depth: Depth::Port,
        about: "The port is open, but the server expects TLS and the client does not use it, or the reverse. Clients \
                see connections that close at once or never respond.",
        remedy: "Use the same scheme in the endpoint as in the member's `--listen-client-urls`. For https, pass the \
                 server's CA with `--cacert`. If the member requires client certificates, also pass `--cert` and \
                 `--key`.",
        brings: &["unreachable", "no-answer", "member-down", "advertised-dead"],
    },
    Cause {
        code: "wrong-port",
        title: "an endpoint is a peer port instead of a client port",
        depth: Depth::Port,
        about: "Each member has a client port, usually 2379, and a peer port, usually 2380. The peer port does not \
                serve client requests.",
        remedy: "Use one of the member's `--advertise-client-urls` as the endpoint.",
        brings: &[],
    },
    Cause {
        code: "login-wanted",
        title: "authentication is enabled, and a member refused the doctor's requests",
        depth: Depth::Port,
        about: "The doctor was run without a user, with a wrong password, or as a user with too few permissions. The \
                refused checks did not run, so the member may or may not be healthy.",
        remedy: "Pass a user of the cluster with `--user`. On etcd 3.5, that user must have the root role. \
                 Comparing data hashes and reading the backup status require the root role in all versions.",
        brings: &["backup-unknown"],
    },
    Cause {
        code: "other-cluster",
        title: "the endpoints belong to different clusters",
        depth: Depth::Port,
        about: "The endpoints report different cluster IDs, so a client that fails over between them sees different \
                data. Often an old process is still running, or members were started with the data directory or the \
                `--initial-cluster-token` of another cluster.",
        remedy: "Find out which cluster holds your data with `etcdctl endpoint status`. Remove the other endpoints \
                 from your clients, and stop members that are no longer needed. Give each cluster its own \
                 `--initial-cluster-token`.",
        brings: &["member-lists-differ", "data-differ", "removed-runs"],
    },
    Cause {
        code: "duplicate-member",
        title: "several servers have the same member ID",
        depth: Depth::Port,
        about: "The endpoints report one member ID, but different client URLs, leaders or start times. Each server may \
                accept writes that the others never get. Usually a snapshot was restored on several machines without \
                `--name` and `--initial-cluster`, or a data directory was copied.",
        remedy: "Stop the clients, and save a snapshot from each endpoint. If one server is a stray copy, stop it. \
                 Otherwise choose the snapshot to keep, and restore all members from it, each with its own `--name` and \
                 `--initial-advertise-peer-urls` and with the same `--initial-cluster`. Writes that only the other \
                 servers accepted are not in the restored cluster.",
        brings: &["member-lists-differ", "data-differ", "advertised-wrong"],
    },
    Cause {
        code: "advertised-wrong",
        title: "a member advertises a client URL at which clients cannot reach it",
        depth: Depth::Port,
        about: "Clients discover endpoints from the member list. They cannot connect to 0.0.0.0, and localhost \
                points to each client's own machine. The doctor also reports a member whose advertised URL leads to \
                a different member.",
        remedy: "Set `--advertise-client-urls` to the address at which clients reach the member, and restart the \
                 member. At startup, the member publishes the new URL in the member list.",
        brings: &["advertised-dead", "member-down"],
    },
    Cause {
        code: "advertised-dead",
        title: "a running member is unreachable at a client URL that it advertises",
        depth: Depth::Port,
        about: "Clients that discover their endpoints from the member list are delayed or fail. The doctor tests \
                the URL only from its own machine, so clients on other machines may not be affected.",
        remedy: "Compare `--advertise-client-urls` with `--listen-client-urls`, and test the URL from a client's \
                 machine. If the URL is wrong, correct it and restart the member.",
        brings: &[],
    },
    Cause {
        code: "half-resolved",
        title: "a host name resolves to several addresses, and some are unreachable",
        depth: Depth::Port,
        about: "If a host name resolves to several addresses, clients try them in order. For example, if localhost \
                resolves to ::1 and 127.0.0.1 but the member listens on only one of them, some clients fail and \
                others are delayed.",
        remedy: "In the endpoint, use the reachable IP address instead of the host name, or make the member listen \
                 on every address that the host name resolves to. Put IPv6 addresses in brackets: \
                 `http://[::1]:2379`.",
        brings: &[],
    },
    Cause {
        code: "no-answer",
        title: "a port accepts connections but does not respond",
        depth: Depth::Port,
        about: "A member does not respond to clients until it has joined its cluster, which requires a quorum, correct \
                peer URLs and valid peer certificates. Other possible causes are a hung or stopped process, an \
                unresponsive disk, or another service on the port.",
        remedy: "Read the member's log before you restart it. A restart does not help if a bad peer certificate or \
                 peer URL keeps it from joining. Then use `ss -ltnp` to find the process that listens on the port, \
                 and check its state with `ps`: T means stopped, and D means waiting for the disk.",
        brings: &["no-leader", "one-from-standstill"],
    },
    Cause {
        code: "unreachable",
        title: "an endpoint accepts no connections",
        depth: Depth::Port,
        about: "The connection is refused or times out, or the host name cannot be resolved. No responding member has \
                this address in its member list, so the doctor cannot tell which member it belongs to.",
        remedy: "Check that the member is running, and compare the endpoint with its `--listen-client-urls`. Then \
                 check the firewalls between this machine and the member.",
        brings: &["no-leader"],
    },
    Cause {
        code: "open-to-all",
        title: "any client on the network can read and write all keys",
        depth: Depth::Port,
        about: "The client port is reachable over the network, requires no client certificate, and serves keys without \
                a login. Members that listen only on loopback are not reported.",
        remedy: "Require client certificates with `--client-cert-auth` and `--trusted-ca-file`. Alternatively, create \
                 users and roles, and then run `etcdctl auth enable`. A third option is to use a firewall to admit \
                 only the clients' machines.",
        brings: &[],
    },
    Cause {
        code: "idle-cut",
        title: "a load balancer or firewall closes idle connections",
        depth: Depth::Flag("--for"),
        about: "The doctor kept an idle watch open for the time given by `--for`. Its connection was closed, although \
                the member had not cancelled the watch. Clients that are disconnected in this way must re-create \
                their watches, and they miss events that were compacted in the meantime.",
        remedy: "Raise the idle timeout of the load balancer or firewall, or make clients send keepalives more often \
                 than that timeout. By default, a member closes connections that send keepalives more often than every \
                 5 seconds.",
        brings: &[],
    },
];

/// Runs all checks of this section.
pub fn judge(observed: &Observed) -> Vec<Finding> {
    let mut found = Vec::new();
    found.extend(observed.endpoints.iter().filter_map(|endpoint| connection(observed, endpoint)));
    found.extend(clusters(observed));
    found.extend(duplicates(observed));
    found.extend(observed.roster().iter().flat_map(|member| advertised(observed, member)));
    found.extend(observed.endpoints.iter().filter_map(addresses));
    found.extend(open_to_all(observed));
    found.extend(observed.endpoints.iter().filter_map(idle));
    found
}

fn connection(observed: &Observed, endpoint: &Endpoint) -> Option<Finding> {
    let (url, owner) = (&endpoint.url, owner(observed, &endpoint.url));
    let who = observed.who(endpoint);
    if let Some(reason) = endpoint.wanted_login() {
        let login = if reason.contains("user name is empty") { "without" } else { "with these" };
        let text = format!("rejects requests {login} credentials: {reason}");
        return Some(Finding::error("login-wanted", text, "etcdctl --user root doctor").of(who));
    }
    if endpoint.answers() {
        return Some(partly_refused(endpoint)?.of(who));
    }
    // The finding is printed after `who`. Put the URL in the text only if `who` is a member name and not that same URL.
    let there = if who == *url { String::new() } else { format!("{url} ") };
    if endpoint.speaks_otherwise {
        let (asked, speaks, more) = match endpoint.encrypted {
            true => ("https", "http", ""),
            false => ("http", "https", " --cacert CA.crt"),
        };
        let text = format!("{there}serves {speaks}, but the client connected with {asked}");
        let other = shell_word(format!("{speaks}://{}", without_scheme(url)));
        let next = format!("etcdctl --endpoints {other}{more} endpoint health");
        return Some(Finding::error("wrong-scheme", text, next).of(who));
    }
    if !endpoint.client_urls.is_empty() {
        let text = "is a peer port, which does not serve client requests";
        let next = format!("etcdctl --endpoints {} doctor", shell_word(endpoint.client_urls.join(",")));
        return Some(Finding::error("wrong-port", text, next).of(url));
    }
    // The certificate checks report failed handshakes.
    if endpoint.refusal().is_some() {
        return None;
    }
    if crate::observed::is_from_learner(&endpoint.reason()) {
        let text = format!(
            "{there}is a learner, which cannot check a password, and no voter in --endpoints has accepted the login"
        );
        return Some(
            Finding::error("login-wanted", text, "etcdctl --endpoints VOTER_URL --user root doctor").of(who),
        );
    }
    if let Some(reason) = endpoint.missing_quorum() {
        let text = format!("{there}runs, but has no leader, and {NO_LOGIN} ({reason})");
        let next = "etcdctl doctor --explain no-leader # check the other members; do not restart this one";
        return Some(Finding::error("no-leader", text, next).of(who));
    }
    if let Some(Err(reason)) = &endpoint.readiness {
        let text = format!("{there}runs, but cannot check a password, which needs a quorum ({reason})");
        return Some(Finding::error("no-answer", text, machine::log(observed, endpoint)).of(who));
    }
    if endpoint.is_open() {
        let text = format!(
            "{there}accepts connections but does not respond ({}): either it hangs, or it has not joined its cluster \
             (possible causes: no quorum, a wrong peer URL, a bad peer certificate)",
            endpoint.reason()
        );
        let who = unpublished(observed, endpoint).map_or(who, |member| observed.name(member.id));
        return Some(Finding::error("no-answer", text, machine::unresponsive(observed, endpoint)).of(who));
    }
    // This URL belongs to a known member, so `judge::members` reports the failure. Do not report it twice.
    if owner.is_some() {
        return None;
    }
    let what = match endpoint.addresses.known() {
        None => "the host name cannot be resolved",
        Some(_) if endpoint.is_here => "cannot connect to this port on the local machine",
        Some(_) => "cannot connect",
    };
    let text = format!("{what}: {}", endpoint.reason());
    Some(Finding::error("unreachable", text, machine::revive(observed, endpoint)).of(url))
}

/// Reports a member that returns its status but refuses other requests of the doctor.
fn partly_refused(endpoint: &Endpoint) -> Option<Finding> {
    let reasons = [
        endpoint.members.unseen(),
        endpoint.read_seconds.unseen(),
        endpoint.leases.unseen(),
        endpoint.hash.unseen(),
        endpoint.backup.unseen(),
    ];
    let reason = reasons.into_iter().flatten().find(|reason| is_refusal(reason))?;
    let text = format!("authentication is enabled, and some checks were refused: {reason}");
    Some(Finding::new("login-wanted", refusal_level(reason), text, "etcdctl --user root doctor"))
}

/// Returns the level for a refused request. Missing or invalid credentials are an error. Anything else is a warning,
/// because a user without the root role can still run most checks.
pub(super) fn refusal_level(reason: &str) -> Level {
    if is_refusal(reason) && !reason.contains("permission denied") { Level::Error } else { Level::Warning }
}

/// Guesses which member is behind an endpoint that is missing from the member list. A member publishes its client URLs
/// only when it joins, so the guess is a member without client URLs whose peer URL has the same host. Returns `None`
/// unless there is exactly one.
fn unpublished<'o>(observed: &'o Observed, endpoint: &Endpoint) -> Option<&'o Member> {
    let mut members = observed.roster().iter().filter(|member| {
        member.client_urls.is_empty() && member.peer_urls.iter().any(|url| host(url) == host(&endpoint.url))
    });
    members.next().filter(|_| members.next().is_none() && owner(observed, &endpoint.url).is_none())
}

fn owner<'o>(observed: &'o Observed, url: &str) -> Option<&'o Member> {
    observed.roster().iter().find(|member| member.advertises(url))
}

pub(crate) fn port(url: &str) -> &str {
    without_scheme(url).rsplit_once(':').map_or("2379", |(_, port)| port)
}

pub(crate) fn host(url: &str) -> &str {
    let address = without_scheme(url);
    address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']'])
}

pub(crate) fn clusters(observed: &Observed) -> Option<Finding> {
    let mut clusters: BTreeMap<u64, Vec<String>> = BTreeMap::new();
    for endpoint in observed.endpoints.iter().filter(|endpoint| endpoint.cluster_id != 0) {
        clusters.entry(endpoint.cluster_id).or_default().push(endpoint.url.clone());
    }
    if clusters.len() < 2 {
        return None;
    }
    let parts: Vec<_> = clusters.iter().map(|(id, urls)| format!("{id:x} at {}", list(urls))).collect();
    let text = format!("the endpoints belong to {} clusters: {}", clusters.len(), parts.join("; "));
    let urls: Vec<_> = clusters.into_values().flatten().collect();
    Some(Finding::error(
        "other-cluster",
        text,
        format!("etcdctl --endpoints {} endpoint status -w table", shell_word(urls.join(","))),
    ))
}

/// Reports servers that share a member ID. All other checks see only one of them.
pub(crate) fn duplicates(observed: &Observed) -> Vec<Finding> {
    let mut by_id: BTreeMap<(u64, u64), Vec<&Endpoint>> = BTreeMap::new();
    for endpoint in observed.endpoints.iter().filter(|endpoint| endpoint.member_id != 0) {
        by_id.entry((endpoint.cluster_id, endpoint.member_id)).or_default().push(endpoint);
    }

    let mut found = Vec::new();
    for ((_, id), endpoints) in by_id {
        let evidence =
            endpoints.iter().find_map(|one| endpoints.iter().find_map(|other| difference(one, other)));
        let Some(evidence) = evidence else { continue };

        let urls: Vec<_> = endpoints.iter().map(|endpoint| endpoint.url.clone()).collect();
        let text = format!(
            "{} report the same member ID {id:x}, but are separate servers: their {evidence} differ",
            list(&urls)
        );
        let next =
            "etcdctl doctor --explain duplicate-member # then decide which server has the correct data";
        found.push(Finding::error("duplicate-member", text, next));
    }
    found
}

/// Names what shows that two endpoints with one member ID are not two addresses of one server. Revisions and terms show
/// nothing, because they can change between two requests.
fn difference(one: &Endpoint, other: &Endpoint) -> Option<&'static str> {
    if own_client_urls(one).zip(own_client_urls(other)).is_some_and(|(one, other)| one != other) {
        return Some("advertised client URLs");
    }

    if let Some((one, other)) = one.status.known().zip(other.status.known())
        && one.term == other.term
        && one.leader != other.leader
        && one.leader != 0
        && other.leader != 0
    {
        return Some("leaders");
    }

    (start_time(one)? != start_time(other)?).then_some("start times")
}

fn own_client_urls(endpoint: &Endpoint) -> Option<&Vec<String>> {
    let own = endpoint.members.known()?.iter().find(|member| member.id == endpoint.member_id)?;
    Some(&own.client_urls).filter(|urls| !urls.is_empty())
}

/// Returns when the member's process started. Behind a proxy, the metrics may be those of another process.
fn start_time(endpoint: &Endpoint) -> Option<f64> {
    let metrics = &endpoint.metrics.known()?.first;
    let is_own =
        metrics.by("etcd_server_id", "server_id").contains_key(&*format!("{:x}", endpoint.member_id));
    metrics.value("process_start_time_seconds").filter(|_| is_own)
}

fn advertised(observed: &Observed, member: &Member) -> Vec<Finding> {
    let name = observed.name(member.id);
    let next = format!("etcdctl member list -w table # then correct --advertise-client-urls of {name}");
    let others: Vec<_> = observed.roster().iter().filter(|other| other.id != member.id).collect();
    let judge = |url: &String| {
        let is_local = is_loopback(host(url));
        if ["0.0.0.0", "::", ""].contains(&host(url)) {
            let text = format!("advertises {url}, which is not an address that clients can connect to");
            return Some(Finding::error("advertised-wrong", text, &*next).of(&name));
        }
        let twice = others.iter().find(|other| other.client_urls.contains(url));
        // Two members may advertise the same URL, such as a load balancer's. That is reported only if one of them has
        // no URL of its own in addition.
        let is_lost = |other: &Member| !has_own(observed, member) || !has_own(observed, other);
        if let Some(other) = twice.filter(|other| other.id > member.id && is_lost(other)) {
            let text = format!("advertises {url}, which {} also advertises", observed.name(other.id));
            return Some(Finding::error("advertised-wrong", text, &*next).of(&name));
        }
        let far_peers = others.iter().any(|other| other.peer_urls.iter().any(|url| !is_loopback(host(url))));
        if is_local && far_peers {
            let text = format!("advertises {url}, a loopback address that remote clients cannot use");
            return Some(Finding::error("advertised-wrong", text, &*next).of(&name));
        }
        let asked = observed.endpoints.iter().find(|endpoint| same_address(&endpoint.url, url))?;
        if asked.member_id != 0 && asked.member_id != member.id && twice.is_none() {
            let who = observed.name(asked.member_id);
            let text = format!("advertises {url}, but {who} responds at that address");
            return Some(Finding::error("advertised-wrong", text, &*next).of(&name));
        }
        (!asked.is_open() && observed.runs(member)).then(|| {
            let text = format!(
                "is running, but its advertised URL {url} is unreachable from here: {}",
                asked.reason()
            );
            Finding::warning("advertised-dead", text, &*next).of(&name)
        })
    };
    member.client_urls.iter().filter_map(judge).collect()
}

/// Returns whether a member advertises an address that no other member does.
fn has_own(observed: &Observed, member: &Member) -> bool {
    let is_own = |url: &String| {
        observed.roster().iter().all(|other| other.id == member.id || !other.client_urls.contains(url))
    };
    member.client_urls.iter().any(is_own)
}

pub(crate) fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<std::net::IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Reports a host name that resolves to several addresses, of which the first is unreachable and another works. Only
/// endpoints that the user gave are checked, because healthy members advertise `localhost` by default and would often
/// be reported.
fn addresses(endpoint: &Endpoint) -> Option<Finding> {
    let all = endpoint.addresses.known().filter(|_| endpoint.advertised_by.is_none())?;
    let (first, dial) = all.first()?;
    let reason = dial.unseen()?;
    let (open, _) = all.iter().find(|(_, dial)| dial.known().is_some())?;
    let url = &endpoint.url;
    let text = format!("{} resolves to {first} first, which accepts no connections ({reason})", host(url));
    let next = format!("etcdctl --endpoints {} endpoint health", shell_word(open));
    Some(Finding::warning("half-resolved", text, next).of(url))
}

fn open_to_all(observed: &Observed) -> Option<Finding> {
    let is_far = |endpoint: &&Endpoint| {
        let addresses = endpoint.addresses.known().into_iter().flatten();
        let mut open = addresses.filter(|(_, dial)| dial.known().is_some());
        open.any(|(address, _)| !is_loopback(host(address)) && !address.starts_with('/'))
    };
    let open = observed.endpoints.iter().filter(|endpoint| endpoint.open_to_all.known() == Some(&true));
    let urls: Vec<_> = open.filter(is_far).map(|endpoint| endpoint.url.clone()).collect();
    (!urls.is_empty()).then(|| {
        let text = format!(
            "any client that reaches {} can read and write all keys without authentication",
            list(&urls)
        );
        Finding::warning("open-to-all", text, "etcdctl auth status")
    })
}

fn idle(endpoint: &Endpoint) -> Option<Finding> {
    let seconds = (*endpoint.watch_cut_after_seconds.known()?)?;
    let text = format!("an idle watch was disconnected after {seconds:.0} s");
    let next = format!(
        "etcdctl --endpoints {} watch idle # compare with a watch that connects to the member directly",
        shell_word(&endpoint.url)
    );
    Some(Finding::warning("idle-cut", text, next).of(&endpoint.url))
}
