//! Inspects the members that run on this machine, through `/proc`.
//!
//! Members are identified by their open files, not by their flags. A process that has `member/snap/db` open is a
//! member, and the directory of its open `.wal` files is its WAL directory.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use procfs_core::process::Io;
use procfs_core::{DiskStats, FromRead as _};
use tokio::time::Instant;

use crate::directory::directory_info;
use crate::observed::{Process, Seen, ServiceManager};

const SECTOR_BYTES: f64 = 512.0;

/// The minimum time between two samples. Shorter intervals mostly measure noise.
const MIN_WINDOW: Duration = Duration::from_secs(1);

/// Samples the counters of the local members twice, `window` apart.
pub async fn inspect(window: Duration) -> Seen<Vec<Process>> {
    let first = match members() {
        Ok(first) => first,
        Err(reason) => return Seen::Unseen(reason),
    };
    let counters = || {
        let members: Vec<_> = first.iter().map(Counters::of).collect();
        (members, pressure("/proc/pressure/cpu"), pressure("/proc/pressure/io"))
    };
    let start = Instant::now();
    let (before, cpu_before, io_before) = counters();
    tokio::time::sleep(window.max(MIN_WINDOW)).await;
    // Measure the interval, because the sleep takes longer on a busy machine.
    let seconds = start.elapsed().as_secs_f64();
    let (now, cpu, io) = counters();
    let part = |before: Option<f64>, now: Option<f64>, why: &str| -> Seen<f64> {
        let part = before.zip(now).map(|(before, now)| (now - before) / 1e6 / seconds);
        part.ok_or(why).into()
    };
    let processes = first.iter().zip(before.iter().zip(&now)).map(|(member, (before, now))| Process {
        throttled: part(before.throttled_micros, now.throttled_micros, "its cgroup has no CPU limit"),
        cpu_pressure: part(cpu_before, cpu, "the kernel reports no CPU pressure"),
        io_pressure: part(
            io_before.zip(before.own_io_micros).map(|(all, own)| all - own),
            io.zip(now.own_io_micros).map(|(all, own)| all - own),
            "the kernel reports no I/O pressure for its cgroup",
        ),
        ..member.process(before, now, seconds)
    });
    Seen::Known(processes.collect())
}

/// Detects from well-known files whether the kubelet or systemd starts etcd on this machine.
pub fn service_manager() -> Option<ServiceManager> {
    let has = |path: &str| Path::new(path).exists();
    let units = ["/etc/systemd/system/etcd.service", "/usr/lib/systemd/system/etcd.service"];
    match () {
        () if has("/etc/kubernetes/manifests/etcd.yaml") => Some(ServiceManager::Kubelet),
        () if has("/run/systemd/system") && units.into_iter().any(has) => Some(ServiceManager::Systemd),
        () => None,
    }
}

/// Finds the local member that listens on `port`, and returns its other listening ports. The result is empty if the
/// member's process cannot be inspected.
pub fn sibling_ports(port: &str) -> Vec<String> {
    let own = format!(":{port}");
    let members = members().unwrap_or_default();
    let ports = members.iter().map(|member| listens(member.pid)).find(|ports| ports.contains(&own));
    let others = ports.into_iter().flatten().filter(|other| *other != own);
    others.map(|other| other.trim_start_matches(':').to_owned()).collect()
}

struct Member {
    pid: u32,
    database: PathBuf,
    log: Option<PathBuf>,
}

fn members() -> Result<Vec<Member>, String> {
    let processes = fs::read_dir("/proc").map_err(|error| format!("/proc: {error}"))?;
    let mut hidden = false;
    let mut found = Vec::new();
    for pid in processes.flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok()) {
        let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else {
            let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
            hidden |= name.trim_end() == "etcd";
            continue;
        };
        let files: Vec<_> = files.flatten().filter_map(|entry| fs::read_link(entry.path()).ok()).collect();
        let Some(database) = files.iter().find(|file| file.ends_with("member/snap/db")) else { continue };
        let log = files.iter().find(|file| file.extension().is_some_and(|extension| extension == "wal"));
        found.push(Member {
            pid,
            database: database.clone(),
            log: log.and_then(|file| file.parent()).map(Path::to_owned),
        });
    }
    match (found.is_empty(), hidden) {
        (true, true) => {
            Err("the member on this machine runs as another user: run the doctor as root".to_owned())
        }
        (true, false) => Err("no member runs on this machine".to_owned()),
        _ => Ok(found),
    }
}

/// Cumulative counters. Only the difference between two samples is meaningful.
#[derive(Default)]
struct Counters {
    throttled_micros: Option<f64>,
    /// The time in which the member's cgroup waited for I/O.
    own_io_micros: Option<f64>,
    /// The bytes written to the disk by all processes, and by the member alone.
    written: Option<(f64, f64)>,
}

impl Counters {
    fn of(member: &Member) -> Self {
        let group = group(member.pid);
        Self {
            throttled_micros: group.as_deref().and_then(throttled),
            own_io_micros: group.and_then(|group| pressure(&format!("{group}/io.pressure"))),
            written: written(member),
        }
    }
}

impl Member {
    fn process(&self, before: &Counters, now: &Counters, seconds: f64) -> Process {
        let others = before.written.zip(now.written);
        let others = others.map(|(before, now)| ((now.0 - before.0 - (now.1 - before.1)) / seconds).max(0.0));
        let directory = self.database.parent().unwrap_or(&self.database);
        Process {
            pid: self.pid,
            listens: listens(self.pid),
            data: directory_info(directory),
            log: self
                .log
                .as_deref()
                .ok_or("the process has no WAL file open")
                .map_or_else(|why| Seen::Unseen(why.to_owned()), directory_info),
            database_bytes: fs::metadata(&self.database).map_or(0, |file| file.len()),
            swapped_bytes: swapped(self.pid).ok_or("the kernel reports no swap usage").into(),
            others_write_bytes: others.ok_or("the kernel reports no I/O statistics for this disk").into(),
            ..Process::default()
        }
    }
}

/// Returns the ports on which a process listens in the doctor's own network namespace, each as `:port`.
fn listens(pid: u32) -> Vec<String> {
    let ports = env::tcp_table::listening_ports(pid.into(), "/proc/self").unwrap_or_default();
    let mut ports: Vec<String> = ports.iter().map(|port| format!(":{port}")).collect();
    ports.sort();
    ports
}

fn swapped(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmSwap:"))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}

/// Returns the cgroup v2 directory of a process.
fn group(pid: u32) -> Option<String> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let group = groups.lines().find_map(|line| line.strip_prefix("0::"))?;
    Some(format!("/sys/fs/cgroup{group}"))
}

fn throttled(group: &str) -> Option<f64> {
    let counters = fs::read_to_string(format!("{group}/cpu.stat")).ok()?;
    counters.lines().find_map(|line| line.strip_prefix("throttled_usec "))?.parse().ok()
}

/// Returns the total stall time in microseconds from the `some` line of a pressure stall information (PSI) file.
fn pressure(path: &str) -> Option<f64> {
    let text = fs::read_to_string(path).ok()?;
    let some = text.lines().find(|line| line.starts_with("some "))?;
    some.rsplit_once("total=")?.1.parse().ok()
}

fn written(member: &Member) -> Option<(f64, f64)> {
    let device = fs::metadata(&member.database).ok()?.dev() as rustix::fs::Dev;
    let numbers = (rustix::fs::major(device) as i32, rustix::fs::minor(device) as i32);
    let disks = DiskStats::from_file("/proc/diskstats").ok()?.0;
    let disk = disks.iter().find(|disk| (disk.major, disk.minor) == numbers)?;

    let own = Io::from_file(format!("/proc/{}/io", member.pid)).ok()?;
    Some((disk.sectors_written as f64 * SECTOR_BYTES, own.write_bytes as f64))
}
