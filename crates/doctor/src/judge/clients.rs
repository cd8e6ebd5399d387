//! Checks the load that clients put on the cluster, and how many of their requests fail or are slow.

use gotext::size;

use super::{duration, machine, milliseconds, percent};
use crate::cause::{Cause, Depth};
use crate::finding::Finding;
use crate::metrics::{Calls, Metrics, SINCE_START, Samples};
use crate::observed::{Observed, Server};

/// A finding is reported if at least this fraction of the requests fails.
const FAILED: f64 = 0.01;
/// The minimum number of requests on which a finding is based. With fewer requests, the result may be a coincidence.
const MIN_REQUESTS: f64 = 10.0;
const SLOW_CALL: f64 = 0.15;
const SLOW_RANGE: f64 = 0.25;
/// The limit for the average size of a Range response, in bytes.
const RANGE_BYTES: f64 = 1e6;
const WATCHERS: f64 = 50_000.0;
const PENDING_EVENTS: f64 = 10_000.0;
const LEASES: u64 = 10_000;
const DESCRIPTORS: f64 = 0.8;
/// A finding is reported if at least this many leases expire around a leader change.
const EXPIRED: f64 = 10.0;

pub(crate) static CAUSES: &[Cause] = &[
    Cause {
        code: "huge-ranges",
        title: "Range requests are very large or slow",
        depth: Depth::Metrics,
        about: "A Range request without a limit copies every key that it covers, which takes CPU and bandwidth from \
                all other clients. The doctor reports a problem if responses average more than 1 MB, or if the p99 of \
                Range latency is above 250 ms.",
        remedy: "Paginate: read with `--limit`, and continue after the last key. Use a watch instead of reading \
                 repeatedly. Use `--count-only` or `--keys-only` if you do not need the values.",
        brings: &["slow-calls", "cpu-starved", "late-heartbeats", "apply-lag"],
    },
    Cause {
        code: "refused-writes",
        title: "writes are rejected as too large or invalid",
        depth: Depth::Metrics,
        about: "By default, a request is limited to 1.5 MiB and a transaction to 128 operations. Clients see `request \
                is too large` or `too many operations in txn request`.",
        remedy: "Split large requests into smaller ones. You can raise `--max-request-bytes` and `--max-txn-ops` on \
                 all members, but larger requests increase latency for all clients.",
        brings: &["failed-calls"],
    },
    Cause {
        code: "compacted-reads",
        title: "clients request revisions that have been compacted",
        depth: Depth::Metrics,
        about: "A read or watch at a compacted revision fails with `required revision has been compacted`. A client \
                that retries the same revision never succeeds.",
        remedy: "Make the client re-list the keys and watch from the revision of that response. If the client is \
                 merely slow, keep more history with `--auto-compaction-retention`.",
        brings: &["failed-calls"],
    },
    Cause {
        code: "slow-watchers",
        title: "watchers are slow or very numerous",
        depth: Depth::Metrics,
        about: "Events for a slow watcher are buffered in the member's memory, and the member uses disk and CPU to \
                read the older events that the watcher has not received yet. The doctor reports a member that has \
                any slow watcher, more than 10,000 pending events, or more than 50,000 watchers.",
        remedy: "Look for clients that do not read their watches or never close them. Use one watch for a prefix \
                 instead of one for each key.",
        brings: &["slow-calls"],
    },
    Cause {
        code: "many-leases",
        title: "the cluster has more than 10,000 leases",
        depth: Depth::Port,
        about: "Clients renew each lease every few seconds, and the leader handles all renewals. The usual cause of \
                so many leases is a client that creates one lease per key.",
        remedy: "Attach all keys of a client to one lease, and revoke that lease when the client exits.",
        brings: &["slow-calls"],
    },
    Cause {
        code: "leases-expired",
        title: "leases expired during a leader change",
        depth: Depth::Flag("--for"),
        about: "Clients could not renew their leases in time, so the attached keys were deleted. Locks and service \
                registrations were lost.",
        remedy: "Find out why the leader changed. Use a lease TTL that is several times as long as an election: at \
                 least 10 seconds.",
        brings: &[],
    },
    Cause {
        code: "descriptors",
        title: "a member is running out of file descriptors",
        depth: Depth::Metrics,
        about: "The member uses more than 80 % of its limit of open files. Each connection needs a file descriptor, so \
                new connections fail once the limit is reached.",
        remedy: "Look for clients that open a new connection for each request. Raise `LimitNOFILE` in the member's \
                 systemd unit.",
        brings: &["failed-calls", "no-answer"],
    },
    Cause {
        code: "failed-calls",
        title: "many gRPC requests fail",
        depth: Depth::Metrics,
        about: "At least 1 % of requests fail with a status code that indicates a server or network problem. Errors \
                that occur in normal operation, such as a denied permission, are not counted.",
        remedy: "Note the method and status code in the finding, and look for them in the logs of the member and the \
                 clients.",
        brings: &[],
    },
    Cause {
        code: "slow-calls",
        title: "request latency is high",
        depth: Depth::Metrics,
        about: "The p99 latency of unary requests is above 150 ms. Watches and other streams are not counted.",
        remedy: "Check the findings about disk, CPU and network, then look for a `huge-ranges` finding (very large Range requests).",
        brings: &[],
    },
];

/// Runs all checks of this section.
pub fn judge(observed: &Observed) -> Vec<Finding> {
    let mut found = Vec::new();
    for (name, server, samples) in observed.samples() {
        let judges = [ranges, watchers, expired, descriptors, slow];
        found.extend(judges.into_iter().filter_map(|judge| judge(samples)).map(|finding| finding.of(&name)));
        let log = machine::log(observed, server.endpoint);
        found.extend(failures(samples, &log).into_iter().map(|finding| finding.of(&name)));
    }
    found.extend(leases(&observed.servers()));
    found
}

fn ranges(samples: &Samples) -> Option<Finding> {
    let next = "etcdctl doctor --explain huge-ranges";
    // The average response size is the bytes sent divided by the number of responses. The metric for bytes sent also
    // includes Watch and Snapshot messages, so add those messages to the number of Range responses.
    let calls = |metrics: &Metrics| {
        let ranges = metrics.by("grpc_server_handled_total", "grpc_method").get("Range").copied()?;
        let sent = metrics.by("grpc_server_msg_sent_total", "grpc_method");
        Some(ranges + ["Watch", "Snapshot"].iter().filter_map(|stream| sent.get(stream)).sum::<f64>())
    };
    let sent = |metrics: &Metrics| metrics.value("etcd_network_client_grpc_sent_bytes_total");
    let text = "Range responses are very large";
    let (calls_now, sent_now) = (calls(&samples.last)?, sent(&samples.last)?);
    let between = (calls_now - calls(&samples.first).unwrap_or_default(), sent_now - sent(&samples.first)?);
    let ((calls, bytes), when) =
        if between.0 >= MIN_REQUESTS { (between, "") } else { ((calls_now, sent_now), SINCE_START) };
    if calls >= MIN_REQUESTS && bytes / calls > RANGE_BYTES {
        let measured = format!("{} per response{when}", size((bytes / calls) as u64));
        return Some(
            Finding::warning("huge-ranges", text, next).measured(measured, size(RANGE_BYTES as u64)),
        );
    }
    let longest = samples.latency("etcd_server_range_duration_seconds", 0.99)?;
    (longest.seconds > SLOW_RANGE).then(|| {
        Finding::warning("huge-ranges", "Range requests are slow (p99 latency)", next)
            .measured(duration(longest), milliseconds(SLOW_RANGE))
    })
}

fn watchers(samples: &Samples) -> Option<Finding> {
    let both = |name: &str| Some(samples.first.value(name)?.min(samples.last.value(name)?));
    let next = "etcdctl doctor --explain slow-watchers";
    let (all, slow, pending) = (
        both("etcd_debugging_mvcc_watcher_total")?,
        both("etcd_debugging_mvcc_slow_watcher_total")?,
        both("etcd_debugging_mvcc_pending_events_total").unwrap_or_default(),
    );
    let (text, measured, limit) = match () {
        () if slow >= 1.0 => (
            "slow watchers are not receiving their events in time",
            format!("{slow:.0} slow watchers"),
            "none".to_owned(),
        ),
        () if pending > PENDING_EVENTS => (
            "many watch events are waiting to be sent",
            format!("{pending:.0} events"),
            format!("{PENDING_EVENTS:.0}"),
        ),
        () if all > WATCHERS => {
            ("the number of watchers is very high", format!("{all:.0}"), format!("{WATCHERS:.0}"))
        }
        () => return None,
    };
    Some(Finding::warning("slow-watchers", text, next).measured(measured, limit))
}

fn expired(samples: &Samples) -> Option<Finding> {
    let leases = samples.grown("etcd_debugging_server_lease_expired_total")?;
    let changes = samples.grown("etcd_server_leader_changes_seen_total")?;
    (leases >= EXPIRED && changes >= 1.0).then(|| {
        let text = "leases expired during a leader change, and their keys were deleted";
        Finding::error("leases-expired", text, "etcdctl lease list")
            .measured(format!("{leases:.0} leases"), format!("{EXPIRED:.0}"))
    })
}

fn descriptors(samples: &Samples) -> Option<Finding> {
    let (open, most) = (samples.value("process_open_fds")?, samples.value("process_max_fds")?);
    (open > most * DESCRIPTORS).then(|| {
        let text = "is running out of file descriptors and will soon refuse new connections";
        Finding::error(
            "descriptors",
            text,
            "ss -Htn state established | awk '{sub(/:[0-9]+$/, \"\", $4); print $4}' | sort | uniq -c | sort -n | tail",
        )
        .measured(format!("{open:.0} of {most:.0}"), percent(DESCRIPTORS))
    })
}

fn slow(samples: &Samples) -> Option<Finding> {
    let counted = samples.latency_of("grpc_server_handling_seconds", ("grpc_type", "unary"), 0.99, 50.0);
    let longest = counted.or_else(|| samples.latency("etcd_server_request_duration_seconds", 0.99))?;
    (longest.seconds > SLOW_CALL).then(|| {
        Finding::warning(
            "slow-calls",
            "request latency is high (p99 of unary gRPC requests)",
            "etcdctl doctor --only disk,network,clients --for 2m",
        )
        .measured(duration(longest), milliseconds(SLOW_CALL))
    })
}

/// Returns the doctor's problem code for requests to `method` that ended with the gRPC status `code`. Returns `None` if
/// that status occurs in normal operation.
fn code_of(method: &str, code: &str) -> Option<&'static str> {
    match (method, code) {
        ("Put" | "Txn", "InvalidArgument") => Some("refused-writes"),
        (_, "OutOfRange") => Some("compacted-reads"),
        // Streaming calls end with an error status whenever a client or a member disconnects, so their errors are not
        // counted.
        ("Watch" | "LeaseKeepAlive" | "Observe" | "Snapshot", _) => None,
        (
            _,
            "Unavailable" | "DeadlineExceeded" | "Internal" | "Unknown" | "DataLoss" | "ResourceExhausted",
        ) => Some("failed-calls"),
        _ => None,
    }
}

fn failures(samples: &Samples, log: &str) -> Vec<Finding> {
    let (before, ever) = (samples.first.calls(), samples.last.calls());
    let between = ever.iter().map(|(call, count)| (call.clone(), count - before.get(call).unwrap_or(&0.0)));
    let between = between.collect();
    // The boolean says whether failures since the member's start count too. They do for invalid client requests, which
    // tend to recur. Server-side failures count only if they occur between the two metrics samples.
    let judges = [("refused-writes", true), ("compacted-reads", true), ("failed-calls", false)];
    let judge = |(code, lasts): (&str, bool)| {
        let old = || if lasts { failed(&ever, SINCE_START, code, log) } else { None };
        failed(&between, "", code, log).or_else(old)
    };
    judges.into_iter().filter_map(judge).collect()
}

fn failed(calls: &Calls, when: &str, code: &str, log: &str) -> Option<Finding> {
    let all: f64 = calls.values().sum();
    let bad = calls.iter().filter(|((method, status), _)| code_of(method, status) == Some(code));
    let count: f64 = bad.clone().map(|(_, count)| count).sum();
    let ((method, status), _) = bad.max_by(|one, other| one.1.total_cmp(other.1))?;
    if count < MIN_REQUESTS || count / all < FAILED {
        return None;
    }
    let text = match code {
        "refused-writes" => {
            "writes are rejected because they are too large, have too many operations or are invalid"
        }
        "compacted-reads" => "clients request revisions that have been compacted",
        _ => "many gRPC requests fail",
    };
    let measured =
        format!("{count:.0} of {all:.0} requests{when}, mostly {method} requests with status {status}");
    Some(Finding::warning(code, text, log).measured(measured, percent(FAILED)))
}

fn leases(servers: &[Server<'_>]) -> Option<Finding> {
    let leases = servers.iter().filter_map(|server| server.endpoint.leases.known()).max()?;
    (*leases > LEASES).then(|| {
        Finding::warning("many-leases", "the number of leases is very high", "etcdctl lease list | head")
            .measured(leases.to_string(), LEASES.to_string())
    })
}
