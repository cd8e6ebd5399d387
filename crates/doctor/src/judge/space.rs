//! Space: what the database takes, and what may be written.

use cli::text::shell_word;
use gotext::size;

use super::percent;
use crate::cause::{Cause, Depth};
use crate::finding::{Finding, Level};
use crate::keys::{KeySize, KeyWrites, PrefixSize};
use crate::metrics::Samples;
use crate::observed::{Observed, Server};

const NEARLY: f64 = 0.8;
const BARELY: f64 = 0.95;
/// What one request may bring without `--max-request-bytes`: where less is free, it is refused.
const LARGEST_REQUEST: u64 = 3 << 19;
/// Below this nobody minds holes.
const LARGE_BYTES: u64 = 100_000_000;
const IN_USE: f64 = 0.5;
/// A defragmentation that leaves more than this part of a file is not worth it.
const DENSE: f64 = 0.9;
/// Kubernetes and `--auto-compaction-retention` keep far less in a quiet cluster.
const HISTORY: f64 = 100_000.0;
/// Growth that reaches the quota within so many hours is worth a word.
const HOURS: f64 = 4.0;
/// Shorter looks tell nothing about growth.
const GROWTH_SECONDS: f64 = 30.0;
/// A value that makes others wait.
const LARGE_KEY: u64 = 512 << 10;
/// Keys that one prefix may have, and what they may take.
const MANY_KEYS: u64 = 1_000_000;
/// Writes a second to one key, and the part of all writes, from which on it is hot.
const HOT_RATE: f64 = 10.0;
const HOT_PART: f64 = 0.2;
/// What a member has without `--quota-backend-bytes`.
const DEFAULT_QUOTA: u64 = 2 << 30;

pub static CAUSES: &[Cause] = &[
    Cause {
        code: "large-keys",
        title: "a few keys are huge, or a prefix has very many",
        depth: Depth::Flag("--big-keys"),
        about: "Each version of a value stays until the next compaction, and a large one holds up everybody on its way \
                through log and network. Looked at with serializable reads in small pages, so that nobody waits.",
        remedy: "Keep files, charts and images in a store that is made for them, and their address in etcd.",
        brings: &["quota-near", "slow-commit", "growth"],
    },
    Cause {
        code: "hot-keys",
        title: "a few keys take a large part of the writes",
        depth: Depth::Flag("--hot-keys"),
        about: "Writes were watched for some seconds and counted by key. A status written several times a second is \
                history that has to be kept and compacted.",
        remedy: "Write only what changed, less often, with some random delay between clients. Use a lease for \
                 `still alive`.",
        brings: &["growth", "never-compacted", "quota-near"],
    },
    Cause {
        code: "never-compacted",
        title: "old versions of keys are never removed",
        depth: Depth::Port,
        about: "etcd keeps every version until somebody compacts, which it does not do by itself unless told to. The \
                database grows with each write until the quota is reached.",
        remedy: "Start all members with --auto-compaction-retention 1h, or compact with a timer. Kubernetes does it every \
                 five minutes for its own cluster.",
        brings: &["quota-near", "growth"],
    },
    Cause {
        code: "no-space",
        title: "writes are refused: the quota is reached",
        depth: Depth::Port,
        about: "When the database of one member reaches --quota-backend-bytes, the alarm NOSPACE is set and the cluster \
                takes nothing but reads and deletions until it ends.",
        remedy: "Delete keys: clusters of retcd alone do the rest, others in this order: compact to the current revision and wait for it (--physical), defragment each member, disarm the alarm. Then find out \
                 what filled it (--big-keys, --hot-keys), and raise the quota only then; 8 GiB is the advised top.",
        brings: &["quota-near", "failed-calls", "refused-writes", "holes"],
    },
    Cause {
        code: "alarm-left",
        title: "writes are refused though there is room again",
        depth: Depth::Port,
        about: "The alarm NOSPACE stays until somebody disarms it, also when the space has long been freed: beside \
                members of etcd, with --space-recovery=off, or if it was raised by hand.",
        remedy: "Disarm it.",
        brings: &["failed-calls", "refused-writes", "holes"],
    },
    Cause {
        code: "quota-near",
        title: "the database has nearly reached its quota",
        depth: Depth::Port,
        about: "A warning at 80 %, an error at 95 %. At 100 % the cluster refuses writes.",
        remedy: "Compact, then defragment the members of etcd, one after the other, the leader last. If the data \
                 themselves are so large, raise --quota-backend-bytes on all members.",
        brings: &[],
    },
    Cause {
        code: "growth",
        title: "the database will reach its quota within hours",
        depth: Depth::Flag("--for"),
        about: "The size was measured at the beginning and at the end of the time that --for gives, and continued in a \
                straight line.",
        remedy: "Find out who writes: --hot-keys and --big-keys.",
        brings: &[],
    },
    Cause {
        code: "holes",
        title: "most of the database file is empty",
        depth: Depth::Port,
        about: "Compaction frees pages inside the file, which stays as large as it ever was and counts against the quota.",
        remedy: "Defragment one member after the other, the leader last. One of etcd answers nobody meanwhile.",
        brings: &["quota-near"],
    },
];

/// Looks for all of them.
pub fn judge(observed: &Observed) -> Vec<Finding> {
    let mut found = Vec::new();
    found.extend(alarm(observed));
    let mut servers = observed.servers();
    // A defragmentation stops who leads, so he is named last.
    servers.sort_by_key(|server| server.status.leader == server.id);
    for server in servers {
        let name = observed.name(server.id);
        let own = [quota(&server, observed), growth(&server), holes(&server)];
        found.extend(own.into_iter().flatten().map(|finding| finding.of(&name)));
    }
    found.extend(history(observed));
    found.extend(large(observed));
    found.extend(hot(observed));
    found
}

/// The quota of a member: what it says of it, or what it counts, or what it is without settings.
fn quota_of(server: &Server<'_>) -> Option<u64> {
    let counted = || counted_quota(server.endpoint.metrics.known()?);
    match server.status.quota_bytes.or_else(counted) {
        Some(0) => Some(DEFAULT_QUOTA),
        quota => quota.filter(|quota| *quota < 1 << 60),
    }
}

/// What counts against the quota: the whole file, and of members that have this metric, ours, the data.
fn filled(server: &Server<'_>) -> u64 {
    let samples = server.endpoint.metrics.known();
    match samples.and_then(|samples| samples.value("retcd_apply_batch_entries_total")) {
        Some(_) => server.status.in_use_bytes,
        None => server.status.size_bytes,
    }
}

/// The quota as it is counted: `u64::MAX` if there is none, which etcd says with a negative one.
pub(super) fn counted_quota(samples: &Samples) -> Option<u64> {
    let bytes = samples.value("etcd_server_quota_backend_bytes")?;
    Some(if bytes < 0.0 { u64::MAX } else { bytes as u64 })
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
    // Room inside the file is room.
    let fullest = servers
        .iter()
        .filter(|server| ids.contains(&server.id))
        .filter_map(|server| Some((filled(server), quota_of(server)?)))
        .max_by(|one, other| product(one.0, other.1).cmp(&product(other.0, one.1)));
    let finding = match fullest {
        Some((bytes, quota)) if (bytes as f64) < quota as f64 * BARELY && bytes + LARGEST_REQUEST < quota => {
            let text = "writes are refused, though there is room again: nobody disarmed the alarm";
            Finding::error("alarm-left", text, "etcdctl alarm disarm").measured(size(bytes), size(quota))
        }
        None if ids.iter().all(|id| observed.was_removed(*id)) => {
            let text = "writes are refused, though the member that had no space is gone";
            return Some(Finding::error("alarm-left", text, "etcdctl alarm disarm"));
        }
        fullest => {
            let text = "writes are refused: the database has reached its quota";
            let finding = Finding::error("no-space", text, make_room(observed, " && etcdctl alarm disarm"));
            match fullest {
                Some((bytes, quota)) => finding.measured(size(bytes), size(quota)),
                None => finding,
            }
        }
    };
    Some(Finding { members: names, ..finding })
}

/// What is left to do about a full file, and what follows that. A second compaction at one revision is an error, and
/// where history and holes are gone only the data are left.
fn make_room(observed: &Observed, then: &str) -> String {
    let servers = observed.servers();
    let revision = newest(&servers);
    let is_dense =
        |server: &Server<'_>| server.status.in_use_bytes as f64 > server.status.size_bytes as f64 * DENSE;
    match compacted(&servers).is_some_and(|compacted| compacted >= revision as f64) {
        false => format!("etcdctl compaction --physical {revision} && etcdctl defrag --cluster{then}"),
        true if !servers.iter().all(is_dense) => format!("etcdctl defrag --cluster{then}"),
        true => "etcdctl doctor --big-keys # it is all data: delete some, or raise --quota-backend-bytes"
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
        BARELY.. => Level::Error,
        NEARLY.. => Level::Warning,
        _ => return None,
    };
    let text = "the database has nearly reached its quota";
    Some(Finding::new("quota-near", level, text, make_room(observed, "")).measured(size(bytes), size(quota)))
}

fn growth(server: &Server<'_>) -> Option<Finding> {
    let (samples, quota) = (server.endpoint.metrics.known()?, quota_of(server)?);
    if samples.seconds < GROWTH_SECONDS {
        return None;
    }
    let name = "etcd_mvcc_db_total_size_in_use_in_bytes";
    let rate = samples.grown(name)? / samples.seconds;
    let hours = (quota as f64 - samples.value(name)?) / rate / 3600.0;
    (rate > 0.0 && (0.0..HOURS).contains(&hours)).then(|| {
        let measured = format!("{} a minute, full in {hours:.1} h", size((rate * 60.0) as u64));
        Finding::warning("growth", "the database grows fast", "etcdctl doctor --hot-keys --big-keys")
            .measured(measured, format!("{HOURS:.0} h"))
    })
}

fn holes(server: &Server<'_>) -> Option<Finding> {
    let (bytes, used) = (server.status.size_bytes, server.status.in_use_bytes);
    (bytes > LARGE_BYTES && (used as f64) < bytes as f64 * IN_USE).then(|| {
        let text = "most of the database file is empty";
        let next = format!("etcdctl --endpoints {} defrag", shell_word(&server.endpoint.url));
        Finding::warning("holes", text, next)
            .measured(format!("{} of {} in use", size(used), size(bytes)), percent(IN_USE))
    })
}

/// The revision of the last compaction.
fn compacted(servers: &[Server<'_>]) -> Option<f64> {
    let compacted = |server: &Server<'_>| {
        let counted = server.endpoint.metrics.known();
        let counted = counted.and_then(|samples| samples.value("etcd_debugging_mvcc_compact_revision"));
        let hashed = server.endpoint.hash.known().map(|hash| hash.compact_revision as f64);
        // A member that started anew counts from nothing.
        [counted, hashed].into_iter().flatten().reduce(f64::max)
    };
    servers.iter().filter_map(compacted).reduce(f64::max)
}

fn history(observed: &Observed) -> Option<Finding> {
    let servers = observed.servers();
    let (compacted, revision) = (compacted(&servers)?, newest(&servers));
    let kept = revision as f64 - compacted.max(0.0);
    (compacted <= 0.0 && kept > HISTORY).then(|| {
        let text = "no old version of any key was ever removed";
        let next =
            format!("etcdctl compaction {revision} # and --auto-compaction-retention 1h on all members");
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
        let text = format!("{keys} keys with {} lie below {}", size(*bytes), one.place());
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
            .measured(format!("{rate:.0} a second"), format!("{HOT_RATE:.0}"))
    })
}
