//! Checks the size of the database against its quota, and what makes it grow.

use cli::text::shell_word;
use gotext::size;

use super::{percent, prefixes};
use crate::cause::{Cause, Depth};
use crate::finding::{Finding, Level};
use crate::keys::{KeySize, KeyWrites, PrefixSize};
use crate::metrics::Samples;
use crate::observed::{Observed, Server};

pub(super) const QUOTA_WARNING: f64 = 0.8;
const QUOTA_ERROR: f64 = 0.95;
/// The default of `--max-request-bytes`. With less free space than this, a valid request may exceed the quota.
const LARGEST_REQUEST: u64 = 3 << 19;
/// Fragmentation is reported only for database files that are larger than this, in bytes.
const LARGE_BYTES: u64 = 100_000_000;
const IN_USE: f64 = 0.5;
/// Defragmentation is not worthwhile if more than this fraction of the file is in use.
const DENSE: f64 = 0.9;
/// The doctor reports a cluster that has never been compacted once it has more revisions than this. A quiet cluster
/// that Kubernetes or `--auto-compaction-retention` compacts keeps far fewer revisions.
const HISTORY: f64 = 100_000.0;
/// Growth is reported if it would reach the quota within this many hours.
pub(super) const HOURS: f64 = 4.0;
/// The minimum time between the samples for an estimate of growth.
const GROWTH_SECONDS: f64 = 30.0;
/// A key is reported if key and value together exceed this many bytes. Large values delay other requests.
const LARGE_KEY: u64 = 512 << 10;
/// A prefix is reported if it has more keys than this.
const MANY_KEYS: u64 = 1_000_000;
/// A key is hot if it gets at least `HOT_RATE` writes per second and at least `HOT_PART` of all writes.
const HOT_RATE: f64 = 10.0;
const HOT_PART: f64 = 0.2;
/// The default of `--quota-backend-bytes`.
pub(crate) const DEFAULT_QUOTA: u64 = 2 << 30;

pub(crate) static CAUSES: &[Cause] = &[
    Cause {
        code: "large-keys",
        title: "a key is very large, or a prefix has very many keys",
        depth: Depth::Flag("--big-keys"),
        about: "The doctor reports a key if the key and its value together exceed 512 KiB. It also reports a prefix \
                that has more than a million keys. Every version of a value is kept until it is compacted, and a large \
                value delays other requests in the WAL and on the network. The doctor scans with serializable reads in \
                small pages, so that it does not delay other clients.",
        remedy: "Keep files, charts and images in object storage or a registry, and store only their addresses in \
                 etcd.",
        brings: &["quota-near", "slow-commit", "growth"],
    },
    Cause {
        code: "hot-keys",
        title: "one key receives a large share of all writes",
        depth: Depth::Flag("--hot-keys"),
        about: "The doctor watched writes for a few seconds and counted them by key. It reports a key with at least 10 \
                writes per second and 20 % of all writes. Each write adds a revision that must be stored and \
                compacted.",
        remedy: "Write only when the value changes, write less often, and add jitter between clients. To signal that a \
                 client is alive, use a lease instead of rewriting a key.",
        brings: &["growth", "never-compacted", "quota-near"],
    },
    Cause {
        code: "never-compacted",
        title: "the revision history has never been compacted",
        depth: Depth::Port,
        about: "etcd keeps every version of every key until the history is compacted, and automatic compaction is off \
                by default. The database grows with each write until it reaches its quota.",
        remedy: "Start all members with `--auto-compaction-retention 1h`, or run `etcdctl compaction` regularly. If \
                 the cluster backs Kubernetes, the API server already compacts it every five minutes.",
        brings: &["quota-near", "growth"],
    },
    Cause {
        code: "no-space",
        title: "the NOSPACE alarm blocks writes: the database quota is exceeded",
        depth: Depth::Port,
        about: "When a member's database reaches `--quota-backend-bytes`, it raises the NOSPACE alarm. Until the alarm \
                is disarmed, the cluster accepts only reads and deletes. Writes fail with `mvcc: database space \
                exceeded`.",
        remedy: "Raise `--quota-backend-bytes` on all members, or free space: (1) Delete the keys that you do not need. \
                 (2) Compact to the current revision with `etcdctl compaction --physical`, which discards all older \
                 revisions. (3) Run `etcdctl defrag --cluster`. Then run `etcdctl alarm disarm`. Before you raise the \
                 quota, find out what filled the database with `etcdctl doctor --big-keys --hot-keys`. The recommended \
                 maximum quota is 8 GiB.",
        brings: &["quota-near", "failed-calls", "refused-writes", "holes"],
    },
    Cause {
        code: "alarm-left",
        title: "the NOSPACE alarm still blocks writes although space is available",
        depth: Depth::Port,
        about: "The alarm stays active until it is disarmed. retcd normally disarms it automatically. You must disarm \
                it yourself in three cases: the cluster has upstream etcd members, `--space-recovery=off` or \
                `--cautious` is set, or the alarm was raised manually.",
        remedy: "Run `etcdctl alarm disarm`.",
        brings: &["failed-calls", "refused-writes", "holes"],
    },
    Cause {
        code: "quota-near",
        title: "the database is close to its quota",
        depth: Depth::Port,
        about: "The doctor reports a warning if the database has reached 80 % of its quota, and an error if it has \
                reached 95 %. At 100 %, the NOSPACE alarm blocks writes.",
        remedy: "Compact the history. If the cluster has upstream etcd members, then defragment them one at a time, \
                 the leader last. If the current keys and values alone nearly fill the quota, raise \
                 `--quota-backend-bytes` on all members.",
        brings: &[],
    },
    Cause {
        code: "growth",
        title: "the database will reach its quota within hours",
        depth: Depth::Flag("--for"),
        about: "The database size was measured at the start and the end of the time given by `--for`, which must be \
                at least 30 seconds. If it keeps growing at the measured rate, the database reaches its quota within \
                four hours.",
        remedy: "Find the source of the writes with `etcdctl doctor --hot-keys --big-keys`.",
        brings: &[],
    },
    Cause {
        code: "holes",
        title: "the database is fragmented",
        depth: Depth::Port,
        about: "Less than half of the database file is in use. Compaction frees pages inside the file, but upstream \
                etcd does not shrink the file and counts all of it against the quota.",
        remedy: "Run `etcdctl defrag` on one member at a time, the leader last. An upstream etcd member serves no \
                 requests while it is being defragmented.",
        brings: &["quota-near"],
    },
    Cause {
        code: "large-prefix",
        title: "one prefix takes more than half of the database quota, and no rule caps it",
        depth: Depth::Metrics,
        about: "The current keys and values under one prefix take more than half of `--quota-backend-bytes`, including \
                their share of the unused space in pages. The database is also filling up: 80 % of the quota is in use, \
                or it grew fast enough during the check to reach the quota within four hours. Compaction does not remove \
                current keys. At the quota, the NOSPACE alarm blocks the writes of all clients. The check needs a retcd \
                member and, with authentication, the root role. It never reports `/registry/` as a whole.",
        remedy: "Cap the prefix with the printed `etcdctl quota set` command, so that only new keys under that prefix \
                 are refused. Then fix the client, which `etcdctl top --by client` helps to find, and delete the keys \
                 that you do not need. If the data is all needed, raise `--quota-backend-bytes` instead. During a \
                 NOSPACE alarm a rule cannot be stored, so the doctor prints the steps that free space for it.",
        brings: &["no-space", "quota-near", "growth"],
    },
    Cause {
        code: "prefix-quota-reached",
        title: "a prefix has reached the limit of its quota rule",
        depth: Depth::Metrics,
        about: "A quota rule refused writes during the check, or refused writes earlier and is still at 90 % of a limit \
                or more. Clients get the error `prefix quota exceeded` or `prefix write rate exceeded`. Other prefixes \
                are not affected. A rule in warn mode is reported in the same way, although it refuses nothing.",
        remedy: "Run `etcdctl quota list`. Fix the client that writes under the prefix, or raise the limit with \
                 `etcdctl quota set`. That command replaces the whole rule, so repeat its other limits, its `--mode` and \
                 any `--each-child`. Deleting keys helps at a limit on keys or bytes, but not at a write rate.",
        brings: &["failed-calls"],
    },
    Cause {
        code: "prefix-quota-invalid",
        title: "members ignore a quota rule that they cannot read",
        depth: Depth::Metrics,
        about: "A key under `__retcd/quota/` does not hold a valid rule, or there are more than 1,024 such keys. The \
                prefix of an ignored rule is not limited.",
        remedy: "Run `etcdctl quota list`, which prints the reason. Replace the rule with `etcdctl quota set`, or remove \
                 it with `etcdctl quota delete`.",
        brings: &[],
    },
    Cause {
        code: "prefix-quota-ignored",
        title: "a member does not enforce the quota rules",
        depth: Depth::Metrics,
        about: "The cluster has quota rules, but this member runs upstream etcd or a retcd release without prefix \
                quotas. Writes that clients send to this member count towards the limits, but are never refused.",
        remedy: "Run the current retcd release on the member, or have clients write only through retcd members. If you \
                 have returned to etcd permanently, remove the rules with `etcdctl quota delete`.",
        brings: &[],
    },
];

/// Runs all checks of this section.
pub fn judge(observed: &Observed) -> Vec<Finding> {
    let mut found = Vec::new();
    found.extend(alarm(observed));
    let mut servers = observed.servers();
    // Sort the leader last, so that the suggested `defrag` commands reach it last. A member is blocked while it is
    // defragmented.
    servers.sort_by_key(|server| server.status.leader == server.id);
    for server in servers {
        let name = observed.name(server.id);
        let own = [quota(&server, observed), growth(&server), fragmentation(&server)];
        found.extend(own.into_iter().flatten().map(|finding| finding.of(&name)));
    }
    found.extend(history(observed));
    found.extend(large(observed));
    found.extend(hot(observed));
    found.extend(prefixes::judge(observed));
    found
}

/// Returns a member's database quota in bytes, from its Status response or else from its metrics. A reported quota of 0
/// stands for the default quota. Returns `None` if the quota is unknown or disabled.
pub(crate) fn quota_of(server: &Server<'_>) -> Option<u64> {
    server.endpoint.member_report()?.quota_bytes.filter(|quota| *quota < 1 << 60)
}

/// Returns the number of bytes that count against a member's quota. Upstream etcd counts the size of the database file,
/// whereas retcd counts only the bytes in use.
pub(super) fn filled(server: &Server<'_>) -> u64 {
    match server.endpoint.product() {
        crate::state::Product::Retcd => server.status.in_use_bytes,
        _ => server.status.size_bytes,
    }
}

/// Returns the quota from the metrics, or `u64::MAX` if it is disabled, which etcd reports as a negative value.
pub(crate) fn counted_quota(samples: &Samples) -> Option<u64> {
    let bytes = samples.value("etcd_server_quota_backend_bytes")?;
    Some(if bytes < 0.0 { u64::MAX } else { bytes as u64 })
}

/// Returns whether the NOSPACE alarm is active and the database has no free space.
pub(super) fn is_full(observed: &Observed) -> bool {
    alarm(observed).is_some_and(|finding| finding.cause.code == "no-space")
}

fn alarm(observed: &Observed) -> Option<Finding> {
    let servers = observed.servers();
    let mut ids: Vec<_> = servers
        .iter()
        .flat_map(|server| &server.status.alarms)
        .filter(|alarm| alarm.kind == "NOSPACE")
        .map(|alarm| alarm.member_id)
        .collect();
    ids.sort_unstable();
    ids.dedup();
    ids.first()?;
    let names: Vec<_> = ids.iter().map(|id| observed.name(*id)).collect();
    let product = |bytes: u64, quota: u64| u128::from(bytes) * u128::from(quota);
    // Find the alarmed member that is closest to its quota. For retcd members, free pages inside the file count as free
    // space.
    let fullest = servers
        .iter()
        .filter(|server| ids.contains(&server.id))
        .filter_map(|server| Some((filled(server), quota_of(server)?)))
        .max_by(|one, other| product(one.0, other.1).cmp(&product(other.0, one.1)));
    let finding = match fullest {
        Some((bytes, quota))
            if (bytes as f64) < quota as f64 * QUOTA_ERROR && bytes + LARGEST_REQUEST < quota =>
        {
            let text = "the NOSPACE alarm still blocks writes although space is available again, because it has not been disarmed";
            Finding::error("alarm-left", text, "etcdctl alarm disarm").measured(size(bytes), size(quota))
        }
        None if ids.iter().all(|id| observed.was_removed(*id)) => {
            let text =
                "the NOSPACE alarm still blocks writes, although the member that raised it has been removed";
            return Some(Finding::error("alarm-left", text, "etcdctl alarm disarm"));
        }
        fullest => {
            let text = "the NOSPACE alarm blocks writes (database space exceeded): the database has reached its quota";
            let finding =
                Finding::error("no-space", text, free_space_commands(observed, " && etcdctl alarm disarm"));
            match fullest {
                Some((bytes, quota)) => finding.measured(size(bytes), size(quota)),
                None => finding,
            }
        }
    };
    Some(Finding { members: names, ..finding })
}

/// Returns the commands that free space, followed by the text in `then`. Steps that have already been done are left
/// out. Compacting twice at the same revision is an error, and defragmenting again would free nothing.
fn free_space_commands(observed: &Observed, then: &str) -> String {
    let servers = observed.servers();
    let revision = newest(&servers);
    let is_dense =
        |server: &Server<'_>| server.status.in_use_bytes as f64 > server.status.size_bytes as f64 * DENSE;
    match compacted(&servers).is_some_and(|compacted| compacted >= revision as f64) {
        false => format!("etcdctl compaction --physical {revision} && etcdctl defrag --cluster{then} # discards all history"),
        true if !servers.iter().all(is_dense) => format!("etcdctl defrag --cluster{then}"),
        true => "etcdctl doctor --big-keys # current keys fill the quota: raise --quota-backend-bytes, or delete keys and run the doctor again"
            .to_owned(),
    }
}

fn newest(servers: &[Server<'_>]) -> i64 {
    servers.iter().map(|server| server.status.revision).max().unwrap_or_default()
}

fn quota(server: &Server<'_>, observed: &Observed) -> Option<Finding> {
    let (bytes, quota) = (filled(server), quota_of(server)?);
    let part = bytes as f64 / quota as f64;
    let level = match part {
        QUOTA_ERROR.. => Level::Error,
        QUOTA_WARNING.. => Level::Warning,
        _ => return None,
    };
    let text = "the database is close to its quota, at which the NOSPACE alarm blocks writes";
    Some(
        Finding::new("quota-near", level, text, free_space_commands(observed, ""))
            .measured(size(bytes), size(quota)),
    )
}

/// Returns the hours until a growing database reaches its quota, and its growth between the samples in bytes per second.
pub(super) fn hours_until_full(server: &Server<'_>) -> Option<(f64, f64)> {
    let (samples, quota) = (server.endpoint.metrics.known()?, quota_of(server)?);
    let name = "etcd_mvcc_db_total_size_in_use_in_bytes";
    let rate = samples.grown(name)? / samples.seconds;
    let hours = (quota as f64 - samples.value(name)?) / rate / 3600.0;
    (samples.seconds > 0.0 && rate > 0.0 && hours >= 0.0).then_some((hours, rate))
}

fn growth(server: &Server<'_>) -> Option<Finding> {
    let (hours, rate) = hours_until_full(server)?;
    (server.endpoint.metrics.known()?.seconds >= GROWTH_SECONDS && hours < HOURS).then(|| {
        let measured = format!("{} per minute, quota reached in {hours:.1} h", size((rate * 60.0) as u64));
        Finding::warning("growth", "the database is growing fast", "etcdctl doctor --hot-keys --big-keys")
            .measured(measured, format!("{HOURS:.0} h"))
    })
}

fn fragmentation(server: &Server<'_>) -> Option<Finding> {
    let (bytes, used) = (server.status.size_bytes, server.status.in_use_bytes);
    (bytes > LARGE_BYTES && (used as f64) < bytes as f64 * IN_USE).then(|| {
        let text = "the database is fragmented: most of the file is unused";
        let next = format!("etcdctl --endpoints {} defrag", shell_word(&server.endpoint.url));
        Finding::warning("holes", text, next)
            .measured(format!("{} of {} in use", size(used), size(bytes)), percent(IN_USE))
    })
}

/// Returns the revision of the last compaction.
fn compacted(servers: &[Server<'_>]) -> Option<f64> {
    let compacted = |server: &Server<'_>| {
        let counted = server.endpoint.metrics.known();
        let counted = counted.and_then(|samples| samples.value("etcd_debugging_mvcc_compact_revision"));
        let hashed = server.endpoint.hash.known().map(|hash| hash.compact_revision as f64);
        // Both the metric and the HashKV response give the compaction revision. Take the higher one, because the metric
        // is reset when the member restarts.
        [counted, hashed].into_iter().flatten().reduce(f64::max)
    };
    servers.iter().filter_map(compacted).reduce(f64::max)
}

fn history(observed: &Observed) -> Option<Finding> {
    let servers = observed.servers();
    let (compacted, revision) = (compacted(&servers)?, newest(&servers));
    let kept = revision as f64 - compacted.max(0.0);
    (compacted <= 0.0 && kept > HISTORY).then(|| {
        let text = "the revision history has never been compacted";
        let next =
            format!("etcdctl compaction {revision} # discards all history; then set --auto-compaction-retention 1h on all members");
        Finding::warning("never-compacted", text, next)
            .measured(format!("{revision} revisions"), format!("{HISTORY:.0} without a compaction"))
    })
}

fn large(observed: &Observed) -> Vec<Finding> {
    let Some(sizes) = observed.sizes.known() else { return Vec::new() };
    let mut found = Vec::new();
    if let Some(KeySize { key, bytes }) = sizes.largest.first().filter(|one| one.bytes > LARGE_KEY) {
        let text = format!("the largest key is {key}");
        let next = format!("etcdctl get --keys-only -w fields {}", key.words());
        found.push(Finding::warning("large-keys", text, next).measured(size(*bytes), size(LARGE_KEY)));
    }
    if let Some(one @ PrefixSize { prefix, keys, bytes }) =
        sizes.fullest_prefixes.first().filter(|one| one.keys > MANY_KEYS)
    {
        let text = format!("{keys} keys ({}) are stored under {}", size(*bytes), one.label());
        let next = format!("etcdctl get --prefix --keys-only --limit 20 {}", prefix.words());
        found.push(
            Finding::warning("large-keys", text, next).measured(keys.to_string(), MANY_KEYS.to_string()),
        );
    }
    found
}

fn hot(observed: &Observed) -> Option<Finding> {
    let writes = observed.writes.known()?;
    let KeyWrites { key, writes: count, part } = writes.hottest.first()?;
    let rate = *count as f64 / writes.seconds;
    (rate >= HOT_RATE && *part >= HOT_PART).then(|| {
        let text = format!("{} of all writes go to {key}", percent(*part));
        let next = format!("etcdctl watch {}", key.words());
        Finding::warning("hot-keys", text, next)
            .measured(format!("{rate:.0} writes per second"), format!("{HOT_RATE:.0}"))
    })
}
