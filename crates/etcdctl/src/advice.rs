//! Hints that are printed after an error to explain its cause and what to do.
//!
//! The error of a failed call does not always show the cause: if no endpoint is reachable, it only says that the
//! deadline was exceeded. So this module also records why connections failed, and reports that when the command exits.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

/// The prefix of every hint line.
const PREFIX: &str = "hint: ";

/// Substrings of error messages, each with the hint to print. The first matching row is used.
static ADVICE: &[(&[&str], &str)] = &[
    // This row is first, because the message quotes a prefix, which could match another row.
    (
        &[prefix_quota::REFUSAL],
        "The write was not applied, and other prefixes are not affected. To see the rule and its use, run: etcdctl quota list",
    ),
    (
        &["proxy "],
        "The proxy in HTTPS_PROXY cannot connect to this endpoint: add the member's host to NO_PROXY.",
    ),
    (
        &["connection refused"],
        "Nothing is listening at this address: the member is down or uses another port. Compare --endpoints with --advertise-client-urls.",
    ),
    (
        &["i/o timeout", "no route to host", "network is unreachable"],
        "The host does not respond: the address is wrong, a firewall blocks it, or the machine is down.",
    ),
    (
        &[
            "name or service not known",
            "no such host",
            "failed to lookup address",
            "temporary failure in name",
        ],
        "The host name cannot be resolved in DNS.",
    ),
    (
        &["invalid socket address", "invalid port value"],
        "Write each endpoint as host:port or as a URL, such as http://10.0.0.1:2379.",
    ),
    (&["looked like TLS", "an HTTPS server"], "The member requires TLS: use https:// and pass --cacert."),
    (
        &["first record does not look like a TLS handshake"],
        "The member does not use TLS: use http:// and omit --cacert, --cert and --key.",
    ),
    (
        &["remote error: tls: "],
        "The member does not accept your certificate: pass --cert and --key with a valid certificate signed by a CA in its --trusted-ca-file.",
    ),
    (&["signed by unknown authority"], "Pass --cacert with the CA that signed the member's certificate."),
    (
        &["has expired or is not yet valid"],
        "The member's certificate has expired or is not yet valid, or this machine's clock is wrong.",
    ),
    (
        &[
            "certificate is valid for",
            "certificate is not valid for any names",
            "doesn't contain any IP SANs",
        ],
        "The member's certificate is not valid for this host name: in --endpoints, use a name that the certificate lists.",
    ),
    (
        &["error reading server preface"],
        "This is not a client port, or it requires https://. The client port is usually 2379; 2380 is the peer port.",
    ),
    (
        &["etcdserver: request timed out"],
        "The write may have been applied despite the timeout: check before you retry it.",
    ),
    (
        &["etcdserver: no leader", "context deadline exceeded"],
        "The cluster has no quorum or is overloaded: members may be down or partitioned. See: etcdctl endpoint status --cluster",
    ),
    (
        &["there is no connection available"],
        "The request was not applied. The member is stopping, or is quarantined because its data are damaged: list all members in --endpoints. See: etcdctl endpoint status",
    ),
    (&["no leader endpoint given"], "None of the endpoints is the leader: list all members in --endpoints."),
    (
        &["database space exceeded"],
        "The database has reached its quota (NOSPACE). Delete keys to free space. If the cluster has upstream etcd \
         members, you must also compact, defragment, and run `etcdctl alarm disarm`.",
    ),
    (
        &["required revision has been compacted"],
        "That revision is already compacted, possibly by automatic space recovery. A compaction has nothing left to do. \
         To watch, read the current state again, and start at the revision of that response.",
    ),
    (
        &["required revision is a future revision"],
        "That revision does not exist yet: `etcdctl endpoint status -w json` shows the current revision. A revision \
         is not the same as a Raft index.",
    ),
    (&["requested lease not found"], "The lease has expired or was revoked: grant a new one."),
    (
        &["root user does not exist", "root user does not have root role"],
        "Create the root user first: run `etcdctl user add root`, then `etcdctl user grant-role root root`.",
    ),
    (
        &["request is too large"],
        "A request is limited to 1.5 MiB by default. To raise the limit, set --max-request-bytes on all members.",
    ),
    (&["user name is empty"], "Authentication is enabled: pass --user NAME:PASSWORD."),
    (
        &["etcdserver: permission denied"],
        "To see the user's permissions, run: etcdctl user get NAME --detail",
    ),
    (
        &["etcdserver: unhealthy cluster"],
        "A member is down or has been connected for less than five seconds: start all members, wait, and try again.",
    ),
    (
        &["can only promote a learner member which is in sync"],
        "The learner is still catching up with the leader: wait, and try again.",
    ),
    (&["bad TTL"], "The TTL must be a number of seconds."),
    (&["invalid permission type"], "The permission type must be read, write or readwrite."),
    (
        &["malformed comparison"],
        "Write a condition with spaces around the operator and quotes around the key and the value, for example: mod(\"key\") > \"0\"",
    ),
    (
        &["invalid txn request"],
        "A request must be get, put or del. Put -- before a value that begins with a dash.",
    ),
];

/// Returns the hint for an error message, if there is one.
pub fn about(error: &str) -> Option<&'static str> {
    let error = error.to_lowercase();
    let fits = |patterns: &[&str]| patterns.iter().any(|pattern| error.contains(&pattern.to_lowercase()));
    ADVICE.iter().find(|(patterns, _)| fits(patterns)).map(|(_, hint)| *hint)
}

/// The endpoints that could not be reached, each with the reason.
static UNREACHABLE: Mutex<BTreeMap<String, String>> = Mutex::new(BTreeMap::new());

/// Records why an endpoint could not be reached.
pub fn remember(endpoint: &str, reason: &str) {
    let mut unreachable = UNREACHABLE.lock().unwrap_or_else(PoisonError::into_inner);
    unreachable.insert(endpoint.to_owned(), reason.to_owned());
}

/// Prints the hints for the error with which the command exits.
pub fn give(error: &str) {
    let unreachable = UNREACHABLE.lock().unwrap_or_else(PoisonError::into_inner);
    lines(error, &unreachable).iter().for_each(|line| say(line));
}

/// Prints a hint that consists of the text `meaning`, followed by the reason why `endpoint` is unreachable.
pub fn about_endpoint(meaning: &str, endpoint: &str, reason: &str) {
    let unreachable = BTreeMap::from([(endpoint.to_owned(), reason.to_owned())]);
    lines("", &unreachable).iter().for_each(|line| say(&format!("{meaning}. {line}")));
}

/// Prints a hint to stderr.
pub fn say(line: &str) {
    eprintln!("{PREFIX}{line}");
}

/// Returns one hint per distinct connection failure, listing the affected endpoints. If no connection failed, returns
/// the hint for `error`.
fn lines(error: &str, unreachable: &BTreeMap<String, String>) -> Vec<String> {
    let mut by_reason: Vec<(String, Vec<&str>)> = Vec::new();
    for (endpoint, reason) in unreachable {
        let reason = shorten(reason);
        match by_reason.iter_mut().find(|(known, _)| *known == reason) {
            Some((_, endpoints)) => endpoints.push(endpoint),
            None => by_reason.push((reason, vec![endpoint])),
        }
    }
    if by_reason.is_empty() {
        return about(error).map(str::to_owned).into_iter().collect();
    }
    let line = |(reason, endpoints): &(String, Vec<&str>)| {
        let is_list = endpoints.iter().any(|endpoint| endpoint.trim().contains([';', ' ']));
        let hint = if is_list { Some("Separate endpoints with commas.") } else { about(reason) };
        let hint = hint.map(|hint| format!(". {hint}")).unwrap_or_default();
        format!("{}: {reason}{hint}", endpoints.join(", "))
    };
    by_reason.iter().map(line).collect()
}

/// Removes the prefixes that gRPC adds to a connection error.
fn shorten(reason: &str) -> String {
    let reason = reason.strip_prefix("transport: ").unwrap_or(reason);
    let reason = reason.strip_prefix("Error while dialing: ").unwrap_or(reason);
    match reason.split_once(": connect: ") {
        Some((dialing, cause)) if dialing.starts_with("dial ") => cause.to_owned(),
        _ => reason.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(error: &str, unreachable: &[(&str, &str)], expected: &[&str]) {
        let unreachable =
            unreachable.iter().map(|(endpoint, reason)| ((*endpoint).to_owned(), (*reason).to_owned()));
        assert_eq!(lines(error, &unreachable.collect()), expected);
    }

    #[test]
    fn one_line_for_each_reason() {
        let refused = |host: &str| {
            format!("transport: Error while dialing: dial tcp {host}: connect: connection refused")
        };
        let late = "context deadline exceeded";
        check(
            late,
            &[("a:1", &refused("a:1")), ("http://b:2", &refused("b:2"))],
            &[
                "a:1, http://b:2: connection refused. Nothing is listening at this address: the member is down or uses another port. Compare --endpoints with --advertise-client-urls.",
            ],
        );
        let handshake = "transport: authentication handshake failed: ";
        check(
            late,
            &[("a:1", &format!("{handshake}tls: first record does not look like a TLS handshake"))],
            &[
                "a:1: authentication handshake failed: tls: first record does not look like a TLS handshake. The member does not use TLS: use http:// and omit --cacert, --cert and --key.",
            ],
        );
        check(
            late,
            &[
                ("a:1;b:2", "no such host"),
                ("http://c:3", "transport: Error while dialing: proxy p:8: 403 Forbidden"),
            ],
            &[
                "a:1;b:2: no such host. Separate endpoints with commas.",
                "http://c:3: proxy p:8: 403 Forbidden. The proxy in HTTPS_PROXY cannot connect to this endpoint: add the member's host to NO_PROXY.",
            ],
        );
        check(
            "etcdserver: user name is empty",
            &[],
            &["Authentication is enabled: pass --user NAME:PASSWORD."],
        );
        check("etcdserver: key is not provided", &[], &[]);
        let refusal = format!("{}: the rule for \"proxy \" allows at most 1 key", prefix_quota::REFUSAL);
        assert!(about(&refusal).is_some_and(|hint| hint.ends_with("etcdctl quota list")));
    }
}
