//! Hints that are printed after an error to explain its cause and what to do.
//!
//! The error of a failed call does not always show the cause: if no endpoint is reachable, it only says that the
//! deadline was exceeded. So this module also records why connections failed, and reports that when the command exits.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use etcdutl::program::as_invoked;

/// The prefix of every hint line.
const PREFIX: &str = "hint: ";

/// Follows the server's error if a member refuses to list the quota rules.
pub const QUOTA_NEEDS_ROOT: &str = "listing quota rules requires the root role";

/// Substrings of messages, each with the hint to print. The first matching row is used.
///
/// A hint states only what the message shows. Anything else is worded as a possibility, or as something to check.
type Table = &'static [(&'static [&'static str], &'static str)];

/// The hints for a failed connection to a member. They would be wrong for another connection, such as one to an archive.
static CONNECTION: Table = &[
    (
        &["proxy "],
        "The connection through the proxy in HTTPS_PROXY failed. If the member needs no proxy, add its host to NO_PROXY.",
    ),
    (
        &["connection refused"],
        "Nothing is listening at this address, or a firewall rejects it: check that the member runs, and compare --endpoints with its --advertise-client-urls.",
    ),
    (
        &["accepts connections but does not respond"],
        "A member does not respond until it has joined its cluster, which needs a quorum, correct peer URLs and valid \
         peer certificates. It may also hang. Read its log, and run: etcdctl doctor",
    ),
    (
        &["i/o timeout", "no route to host", "network is unreachable"],
        "No connection was established: check the address, that the machine is up, and the firewalls on the way.",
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
        &[
            "remote error: tls: bad certificate",
            "remote error: tls: certificate required",
            "remote error: tls: expired certificate",
            "remote error: tls: revoked certificate",
            "remote error: tls: unknown certificate",
            "remote error: tls: unsupported certificate",
        ],
        "The member does not accept your certificate: pass --cert and --key with a valid certificate signed by a CA in its --trusted-ca-file.",
    ),
    (
        &["remote error: tls: "],
        "The member refused the TLS handshake, and its log has the reason. Check --cert and --key, and the member's TLS versions and cipher suites.",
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
        "The server did not respond with gRPC: check whether it requires https://, and whether this is a client port. The client port is usually 2379; 2380 is the peer port.",
    ),
];

/// The hints for the error of a command.
static ERRORS: Table = &[
    // These two rows are first, because their messages quote a prefix, which could match another row.
    (
        &[prefix_quota::RATE_REFUSAL],
        "The write was not applied. Wait, and then repeat it: deleting keys does not help. To find the client that writes too fast, run as root: etcdctl top",
    ),
    (
        &[prefix_quota::REFUSAL],
        "The write was not applied, and other prefixes are not affected. To see the rule and its use, run as root: etcdctl quota list",
    ),
    (
        &["etcdserver: request timed out"],
        "The write may have been applied despite the timeout: check before you retry it.",
    ),
    (
        &["etcdserver: no leader"],
        "This member has no leader. Possible causes: an election is under way, the member is partitioned, or the cluster has no quorum. Run: etcdctl doctor",
    ),
    (
        &["context deadline exceeded"],
        "No response arrived in time. Possible causes: the cluster has no quorum or is overloaded, the member is unreachable, or --command-timeout is too short. Run: etcdctl doctor",
    ),
    (
        &["there is no connection available"],
        "The request was not applied. Possible causes: the member is stopping, its disk is stalled, or it is partitioned or quarantined. List all members in --endpoints, and run: etcdctl doctor",
    ),
    (&["no leader endpoint given"], "None of the endpoints is the leader: list all members in --endpoints."),
    (
        &["database space exceeded"],
        "The database has reached its quota (NOSPACE). Raise --quota-backend-bytes, or compact the history. Deleted \
         keys free no space before a compaction. For the commands, run: etcdctl doctor",
    ),
    (
        &["required revision has been compacted"],
        "That revision is already compacted. A compaction has nothing left to do. \
         To watch, read the current state again, and start at the revision of that response.",
    ),
    (
        &["required revision is a future revision"],
        "That revision does not exist yet: `etcdctl endpoint status -w json` shows the current revision. A revision \
         is not the same as a Raft index.",
    ),
    (
        &["requested lease not found"],
        "The lease has expired, was revoked, or never existed: check its ID, or grant a new one.",
    ),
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
        &["user name not found"],
        "The user does not exist. With --cert and without --user, the certificate's common name (CN) must be a user too. To see the users, run as root: etcdctl user list",
    ),
    (&[QUOTA_NEEDS_ROOT], "Run the command as root, or ask the cluster's administrator for the limits."),
    (
        &["etcdserver: permission denied"],
        "With --cert and without --user, the user is the certificate's common name (CN), and may not exist. To see the user's permissions, run: etcdctl user get NAME --detail",
    ),
    (
        &["etcdserver: unhealthy cluster"],
        "Too few members have been connected for five seconds: check that all members run, wait, and try again.",
    ),
    (
        &["can only promote a learner member which is in sync"],
        "The learner has not caught up with the leader: check that it runs, wait, and try again.",
    ),
    (
        &["this member ships no backups"],
        "A member with --config-file ignores flags and variables: set backup-url in that file.",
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

/// Returns the hint for the error of a request or of a connection to a member, if there is one.
pub fn about(error: &str) -> Option<&'static str> {
    find(ERRORS, error).or_else(|| find(CONNECTION, error))
}

fn find(table: Table, error: &str) -> Option<&'static str> {
    let error = error.to_lowercase();
    let fits = |patterns: &[&str]| patterns.iter().any(|pattern| error.contains(&pattern.to_lowercase()));
    table.iter().find(|(patterns, _)| fits(patterns)).map(|(_, hint)| *hint)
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
    cli::progress::clear();
    eprintln!("{PREFIX}{}", as_invoked(line));
}

/// Prints a warning to stderr.
pub fn warn(text: &str) {
    eprintln!("Warning: {}", as_invoked(text));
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
        return find(ERRORS, error).map(str::to_owned).into_iter().collect();
    }
    let line = |(reason, endpoints): &(String, Vec<&str>)| {
        let is_list = endpoints.iter().any(|endpoint| endpoint.trim().contains([';', ' ']));
        let hint = if is_list { Some("Separate endpoints with commas.") } else { find(CONNECTION, reason) };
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
                "a:1, http://b:2: connection refused. Nothing is listening at this address, or a firewall rejects it: check that the member runs, and compare --endpoints with its --advertise-client-urls.",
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
                "http://c:3: proxy p:8: 403 Forbidden. The connection through the proxy in HTTPS_PROXY failed. If the member needs no proxy, add its host to NO_PROXY.",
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

    #[test]
    fn a_hint_names_no_cause_that_the_message_does_not_show() {
        let hint = |reason| find(CONNECTION, reason).unwrap();
        let silent = hint("the port accepts connections but does not respond: i/o timeout");
        assert!(silent.contains("quorum") && !silent.contains("firewall"), "{silent}");
        assert!(!hint("remote error: tls: protocol version not supported").contains("your certificate"));
        assert!(hint("remote error: tls: unknown certificate authority").contains("your certificate"));
        assert!(!hint("proxy p:8: connection refused").contains("the member runs"));
        let denied = about(&format!("etcdserver: permission denied: {QUOTA_NEEDS_ROOT}")).unwrap();
        assert!(denied.contains("as root") && !denied.contains("exist"), "{denied}");

        check("s3://bucket: cannot list log/: connection refused", &[], &[]);
        check("s3://bucket: cannot list log/: certificate signed by unknown authority", &[], &[]);
    }
}
