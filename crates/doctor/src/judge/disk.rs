//! Checks the disks, CPU and memory of the members' machines.

use cli::text::shell_word;
use gotext::size;

use super::reach::port;
use super::{duration, milliseconds, percent};
use crate::cause::{Cause, Depth};
use crate::finding::{Finding, Level};
use crate::metrics::{Latency, Samples};
use crate::observed::{DirectoryInfo, Observed, Process};
use crate::state::{COMMIT_STALL_SECONDS, Health, STALL_SECONDS, is_stalled};

/// The limit for the p99 of WAL fsync latency, in seconds, taken from Red Hat's recommendation for etcd. Good disks
/// stay below 10 ms.
const SYNC: f64 = 0.02;
/// The threshold of etcd's own alert for WAL fsync latency, in seconds. At this latency, members lose leadership.
const SYNC_ALERT: f64 = 0.5;
/// The threshold of etcd's own alert for backend commit latency, in seconds.
const COMMIT: f64 = 0.25;
/// If a member spends more than this fraction of the time waiting for its disk, the doctor also checks the mean disk
/// latency. The p99 would miss a very slow disk, which completes too few operations to compute a percentile.
const BUSY: f64 = 0.25;
/// A warning is reported once this many Raft entries are committed but not yet applied. At 5,000 such entries, the
/// server rejects writes.
const WAITING: f64 = 1_000.0;
const REFUSED: f64 = 5_000.0;
/// A finding is reported if at least this many entries took longer than 100 ms to apply between the two samples.
const SLOW_ENTRIES: f64 = 3.0;
/// A member is reported if a CPU limit throttles it for more than this fraction of the time. `CPU_PRESSURE` and
/// `IO_PRESSURE` are the corresponding limits for time spent waiting for a CPU and for I/O.
const THROTTLED: f64 = 0.05;
const CPU_PRESSURE: f64 = 0.4;
const IO_PRESSURE: f64 = 0.4;
const SWAPPED_BYTES: u64 = 10 << 20;
const OTHERS_BYTES: f64 = 20e6;
/// A disk with fewer free bytes than this is reported as full. For comparison, each new WAL segment needs 64 MB.
const MIN_FREE: u64 = 256 << 20;

const SLOW: &[&str] =
    &["late-heartbeats", "leader-changes", "apply-lag", "slow-calls", "lost-messages", "follower-behind"];

pub(crate) static CAUSES: &[Cause] = &[
    Cause {
        code: "disk-full",
        title: "a member's disk is full or nearly full",
        depth: Depth::Host,
        about: "A member exits if it cannot write its WAL. Defragmenting, or receiving a snapshot from the leader, \
                needs space for a second copy of the database. The doctor reports an error if less than 256 MiB is \
                free, and a warning if the free space is less than twice the size of the database. For a retcd member, \
                it finds the error without `--host` too.",
        remedy: "Free disk space, or stop the member and move its data to a larger disk. You can move \
                 `db.damaged.*`, `*.wal.damaged` and `*.wal.broken` to another disk. Never delete `*.wal`, \
                 `*.snap`, `*.snap.db` or `member/snap/db`.",
        brings: &["member-down", "slow-sync"],
    },
    Cause {
        code: "unfit-file-system",
        title: "the data is on a network file system or in memory",
        depth: Depth::Host,
        about: "Every write waits for an fsync, which is slow on a network file system such as NFS and sometimes \
                hangs. Data on tmpfs is lost when the machine reboots, and a member that restarts without its data \
                has forgotten its votes and the writes that it acknowledged.",
        remedy: "Give the member a local disk, preferably a dedicated SSD.",
        brings: &["slow-sync", "slow-commit"],
    },
    Cause {
        code: "swapping",
        title: "part of a member's memory is swapped out",
        depth: Depth::Host,
        about: "Accessing swapped memory takes as long as a disk read, and other requests wait in the meantime.",
        remedy: "Disable swap, or give the machine more memory. Allow 1 GiB plus the size of the database for \
                 retcd, and at least twice the quota for upstream etcd.",
        brings: &["cpu-starved", "late-heartbeats", "slow-calls"],
    },
    Cause {
        code: "busy-disk",
        title: "other processes keep a member's disk busy",
        depth: Depth::Host,
        about: "An fsync must wait for the I/O of other processes, such as logging, containers, backups or another \
                database.",
        remedy: "Put the WAL on a dedicated disk with `--wal-dir`, or move the other workloads away. Lowering their \
                 I/O priority with `ionice` helps a little.",
        brings: &["slow-sync", "slow-commit"],
    },
    Cause {
        code: "cpu-starved",
        title: "a member is short of CPU or is throttled",
        depth: Depth::Host,
        about: "A process that has used up its CPU limit is paused for tens of milliseconds, even on an idle \
                machine. Heartbeats and fsyncs are then late although the disk is fast. Without `--host`, the doctor \
                cannot measure CPU use. In that case, it reports a probable lack of CPU if Raft entries are applied \
                slowly despite a fast disk.",
        remedy: "Remove the CPU limit (`cpu.max` in a cgroup, `limits.cpu` in Kubernetes). Keep the CPU request, and \
                 raise the CPU weight.",
        brings: SLOW,
    },
    Cause {
        code: "slow-sync",
        title: "WAL fsync latency is high",
        depth: Depth::Metrics,
        about: "Every write waits until a quorum has fsynced it to the write-ahead log (WAL). The p99 of \
                `etcd_disk_wal_fsync_duration_seconds` should stay below 10 ms. Above 20 ms, the cluster is slow, \
                and the doctor reports a warning. Above 500 ms, the latency causes leader elections, and the doctor \
                reports an error. Slow fsyncs are the most common cause of etcd problems.",
        remedy: "Use a dedicated local SSD, or put the WAL on one with `--wal-dir`. Run `etcdctl doctor --host` on the \
                 member's machine to see whether other processes use the disk.",
        brings: &[
            "slow-commit",
            "late-heartbeats",
            "leader-changes",
            "apply-lag",
            "slow-calls",
            "lost-messages",
            "follower-behind",
        ],
    },
    Cause {
        code: "slow-commit",
        title: "backend commit latency is high",
        depth: Depth::Metrics,
        about: "etcd applies no Raft entries during a database commit. retcd stops only if commits fall far \
                behind. The doctor reports a problem if the p99 of \
                `etcd_disk_backend_commit_duration_seconds` is above 250 ms.",
        remedy: "Use a dedicated local SSD, and run `etcdctl doctor --host` on the member's machine to see whether \
                 other processes use the disk. Also check for very large values and transactions, which slow down \
                 commits too.",
        brings: &["apply-lag", "slow-calls"],
    },
    Cause {
        code: "apply-lag",
        title: "a member does not apply committed entries fast enough",
        depth: Depth::Metrics,
        about: "Committed Raft entries are waiting to be applied. The doctor reports a warning if at least 1,000 \
                entries are waiting, and an error if at least 5,000 are. At 5,000, the member rejects requests with \
                `too many requests`.",
        remedy: "Check for `slow-sync`, `slow-commit` and `cpu-starved` findings, then for a `huge-ranges` finding. \
                 Throttle the clients that write the most.",
        brings: &["refused-writes", "slow-calls", "failed-calls", "follower-behind"],
    },
];

/// Runs all checks of this section.
pub fn judge(observed: &Observed) -> Vec<Finding> {
    let mut found = Vec::new();
    let here = observed.host.known().into_iter().flatten();
    let mut here: Vec<_> = here.map(|process| (name_of(observed, process), process)).collect();
    // `here` has all etcd processes on this machine, with a name if they belong to the cluster being checked. If any
    // do, ignore the others.
    if here.iter().any(|(name, _)| name.is_some()) {
        here.retain(|(name, _)| name.is_some());
    }
    for (name, process) in here {
        let name = name.unwrap_or_else(|| format!("process {}", process.pid));
        found.extend(machine(process).into_iter().map(|finding| finding.of(&name)));
    }
    for (name, _, samples) in observed.samples() {
        found.extend(counters(samples).into_iter().map(|finding| finding.of(&name)));
    }
    for (name, report) in observed.reports() {
        found.extend(report.health.as_ref().and_then(stalled).map(|finding| finding.of(&name)));

        let is_reported =
            found.iter().any(|finding| finding.cause.code == "disk-full" && finding.members.contains(&name));
        if let Some(free) = report.free_disk_bytes.filter(|free| *free < MIN_FREE && !is_reported) {
            let finding =
                Finding::error("disk-full", "free disk space is low", "df -h # on the member's machine");
            found.push(finding.of(name).measured(format!("{} free", size(free)), size(MIN_FREE)));
        }
    }
    for files in &observed.files {
        let size = files.content.known().map_or(0, |content| content.size_bytes);
        found.extend(
            files.place.known().and_then(|dir| full(dir, size)).map(|finding| finding.of(&files.path)),
        );
    }
    found
}

/// Returns the member name of a local process, by matching its listening ports with the endpoints. Only endpoints on
/// this machine are considered, because members on other machines may use the same port number.
fn name_of(observed: &Observed, process: &Process) -> Option<String> {
    let mut here = observed.endpoints.iter().filter(|endpoint| {
        let port = port(&endpoint.url);
        endpoint.is_here
            && endpoint.member_id != 0
            && process.listens.iter().any(|listens| listens.strip_prefix(':') == Some(port))
    });
    here.next().map(|endpoint| observed.name(endpoint.member_id))
}

fn machine(process: &Process) -> Vec<Finding> {
    let dirs = [process.data.known(), process.log.known()];
    let mut dirs: Vec<_> = dirs.into_iter().flatten().collect();
    // If the data directory and the WAL directory are on the same disk, check that disk only once. The disk is
    // identified by its file system type, size and free space.
    dirs.dedup_by_key(|dir| (dir.file_system.clone(), dir.size_bytes, dir.free_bytes));
    let mut found = Vec::new();
    found.extend(dirs.iter().filter_map(|dir| full(dir, process.database_bytes)));
    found.extend(dirs.iter().filter_map(|dir| unfit(dir)));
    if let Some(bytes) = process.swapped_bytes.known().filter(|bytes| **bytes > SWAPPED_BYTES) {
        let finding = Finding::warning("swapping", "part of its memory is swapped out", "swapon --show");
        found.push(finding.measured(size(*bytes), "none"));
    }
    let others = process.others_write_bytes.known().filter(|bytes| **bytes > OTHERS_BYTES);
    let waits = process.io_pressure.known().filter(|part| **part > IO_PRESSURE);
    if others.is_some() || waits.is_some() {
        let (measured, limit) = match (others, waits) {
            (Some(bytes), _) => (
                format!("{}/s written by other processes", size(*bytes as u64)),
                format!("{}/s", size(OTHERS_BYTES as u64)),
            ),
            (None, part) => (
                format!("other processes wait for I/O {} of the time", percent(*part.unwrap_or(&0.0))),
                percent(IO_PRESSURE),
            ),
        };
        let finding = Finding::warning("busy-disk", "other processes keep its disk busy", "iotop -oPa");
        found.push(finding.measured(measured, limit));
    }
    let throttled = process.throttled.known().filter(|part| **part > THROTTLED);
    let pressure = process.cpu_pressure.known().filter(|part| **part > CPU_PRESSURE);
    if let Some((part, limit, text)) = throttled
        .map(|part| (part, THROTTLED, "is throttled by a CPU limit"))
        .or(pressure.map(|part| (part, CPU_PRESSURE, "the CPUs of its machine are overloaded")))
    {
        let next =
            format!("cat /proc/{}/cgroup # then read cpu.max and cpu.stat of that cgroup", process.pid);
        found.push(
            Finding::warning("cpu-starved", text, next)
                .measured(format!("{} of the time", percent(*part)), percent(limit)),
        );
    }
    found
}

fn full(dir: &DirectoryInfo, database: u64) -> Option<Finding> {
    let wanted = (2 * database).max(MIN_FREE);
    let level = match dir.free_bytes {
        ..MIN_FREE => Level::Error,
        free if free < wanted => Level::Warning,
        _ => return None,
    };
    let text = format!("free disk space is low at {}", dir.path);
    let finding = Finding::new("disk-full", level, text, format!("df -h {}", shell_word(&dir.path)));
    Some(finding.measured(format!("{} free", size(dir.free_bytes)), size(wanted)))
}

fn unfit(dir: &DirectoryInfo) -> Option<Finding> {
    let kind = dir.file_system.as_str();
    let what = match kind {
        "tmpfs" | "ramfs" => "in memory and will be lost when the machine reboots",
        "nfs" | "nfs4" | "cifs" | "smb3" | "ceph" | "9p" | "afs" | "fuse.sshfs" | "fuse.glusterfs"
        | "fuse.s3fs" => "on a network file system",
        _ => return None,
    };
    let text = format!("the files in {} are {what}", dir.path);
    Some(
        Finding::warning("unfit-file-system", text, format!("findmnt -T {}", shell_word(&dir.path)))
            .measured(kind, "a local disk"),
    )
}

fn counters(samples: &Samples) -> Vec<Finding> {
    let mut found = Vec::new();
    let longest = |name: &str| {
        let mean = samples.mean_of_long(name, BUSY).map(|seconds| Latency { seconds, when: "" });
        let both = [samples.latency(name, 0.99), mean].into_iter().flatten();
        both.max_by(|one, other| one.seconds.total_cmp(&other.seconds))
    };
    let sync = longest("etcd_disk_wal_fsync_duration_seconds");
    let commit = longest("etcd_disk_backend_commit_duration_seconds");
    if let Some(sync) = sync.filter(|sync| sync.seconds > SYNC) {
        let level = if sync.seconds > SYNC_ALERT { Level::Error } else { Level::Warning };
        let text = "WAL fsync latency is high (p99 of etcd_disk_wal_fsync_duration_seconds)";
        let next = "etcdctl doctor --host # on the member's machine";
        found.push(Finding::new("slow-sync", level, text, next).measured(duration(sync), milliseconds(SYNC)));
    }
    if let Some(commit) = commit.filter(|commit| commit.seconds > COMMIT) {
        let text = "backend commit latency is high (p99 of etcd_disk_backend_commit_duration_seconds)";
        let next = "etcdctl doctor --host # on the member's machine";
        found.push(
            Finding::warning("slow-commit", text, next).measured(duration(commit), milliseconds(COMMIT)),
        );
    }
    let slow = samples.grown("etcd_server_slow_apply_total").unwrap_or_default();
    if slow >= SLOW_ENTRIES
        && sync.is_none_or(|sync| sync.seconds < SYNC)
        && commit.is_none_or(|commit| commit.seconds < COMMIT)
    {
        let text = "applies entries slowly although its disk is fast, so it is probably short of CPU";
        let measured = format!("{slow:.0} slow applies in {}", super::leader::span(samples.seconds));
        let next = "etcdctl doctor --host # on the member's machine";
        found.push(
            Finding::warning("cpu-starved", text, next)
                .measured(measured, format!("fewer than {SLOW_ENTRIES:.0}")),
        );
    }
    found.extend(waiting(samples));
    found
}

/// Reports an fsync that has not returned. The latency histogram does not show it yet, and a retcd member keeps serving.
fn stalled(health: &Health) -> Option<Finding> {
    let (code, text, seconds, limit) = if is_stalled(health) {
        let text = "the WAL is stalled: a write is waiting, and its fsync does not complete";
        ("slow-sync", text, health.wal_pending_seconds, STALL_SECONDS)
    } else if health.commit_pending_seconds > COMMIT_STALL_SECONDS {
        let text = "the database is stalled: a commit does not complete";
        ("slow-commit", text, health.commit_pending_seconds, COMMIT_STALL_SECONDS)
    } else {
        return None;
    };

    let finding = Finding::error(code, text, "etcdctl doctor --host # on the member's machine");
    Some(finding.measured(format!("pending for {seconds:.1} s"), milliseconds(limit)))
}

fn waiting(samples: &Samples) -> Option<Finding> {
    let gap = |metrics: &crate::metrics::Metrics| {
        let committed = metrics.value("etcd_server_proposals_committed_total")?;
        Some(committed - metrics.value("etcd_server_proposals_applied_total")?)
    };
    // Use the smaller backlog of the two metrics samples, because a backlog that appears only briefly is normal.
    let entries = gap(&samples.first)?.min(gap(&samples.last)?);
    let level = match entries {
        REFUSED.. => Level::Error,
        WAITING.. => Level::Warning,
        _ => return None,
    };
    let text = "does not apply committed Raft entries fast enough";
    let next = "etcdctl doctor --only disk,clients";
    Some(
        Finding::new("apply-lag", level, text, next)
            .measured(format!("{entries:.0} entries committed but not applied"), format!("{WAITING:.0}")),
    )
}
