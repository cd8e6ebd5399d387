//! Random sequences of faults and mistakes. After each step, either a default restore returns every write that was acknowledged
//! more than the backup interval plus two seconds earlier, or `etcdctl backup status` and the doctor both report an error
//! within a minute. Time in which the machine was overloaded does not count towards the first limit.
//!
//! `RETCD_BACKUP_RUNS=6 RETCD_BACKUP_FAULTS=10` covers all pairs of options. `RETCD_BACKUP_SEED` selects other sequences.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use backup::layout::Name;
use backup::store::{Missing, Store};
use bench::load::ops::Draw;
use interop::cluster::{Cluster, eventually};
use interop::member::Member;
use interop::programs::subject_as;
use interop::{block_on, number};

use super::{ctl, run};
use crate::backup::place::Place;
use crate::backup::status::{IDENTITY, OTHER_RECIPIENT, RECIPIENT, status, wait_healthy};

/// An option is enabled in the runs whose bit is set. Any two options take all four combinations within six runs.
const ON_S3: u8 = 0b001_110;
const THREE_MEMBERS: u8 = 0b010_110;
const FLAGS: [(u8, &str, &str); 7] = [
    (0b100_110, "--backup-encrypt-to", RECIPIENT),
    (0b011_010, "--backup-interval", "100ms"),
    (0b101_010, "--backup-retention", "0"),
    (0b110_010, "--backup-keep", "daily=2"),
    (0b011_100, "--backup-spool-bytes", "1000"),
    (0b101_100, "--backup-full-schedule", "* * * * *"),
    (0b110_100, "--backup-verify-schedule", "* * * * *"),
];
/// How much older than the backup interval an acknowledged write may be without being in the archive.
const RECOVERY_POINT_MARGIN: Duration = Duration::from_secs(2);
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// All members restart on empty disks.
    Wipe,
    /// The mount or the S3 server is temporarily unavailable.
    Outage,
    DeleteObject,
    /// All members are lost and restored.
    Restore,
    /// All members get an additional encryption key.
    ChangeKeys,
    KillShipper,
}

const FAULTS: [Fault; 6] =
    [Fault::Wipe, Fault::Outage, Fault::DeleteObject, Fault::Restore, Fault::ChangeKeys, Fault::KillShipper];

struct Run {
    place: Place,
    cluster: Cluster,
    identity: String,
    /// The keys that a restore must return.
    acknowledged: BTreeSet<String>,
    writes: u64,
    /// The backup interval plus the margin.
    recovery_point: Duration,
    is_encrypted: bool,
    verifies: bool,
}

impl Run {
    fn start(options: u64) -> anyhow::Result<Self> {
        let is_on = |runs: u8| runs >> (options % 6) & 1 == 1;
        let place = if is_on(ON_S3) { Place::server()? } else { Place::directory()? };
        let mut args = vec!["--backup-url", &place.url];
        args.extend(
            FLAGS.iter().filter(|(runs, ..)| is_on(*runs)).flat_map(|(_, flag, value)| [*flag, *value]),
        );
        let program = subject_as("3.7");
        let programs = vec![&program; if is_on(THREE_MEMBERS) { 3 } else { 1 }];
        let cluster = Cluster::start_with(&programs, &args, |_, member| {
            place.prepare(member);
            Ok(())
        })?;
        let identity = place.dir().join("identity").display().to_string();
        std::fs::write(&identity, IDENTITY)?;
        let (is_encrypted, verifies) =
            (args.contains(&"--backup-encrypt-to"), args.contains(&"--backup-verify-schedule"));
        let interval = Duration::from_millis(if args.contains(&"--backup-interval") { 100 } else { 1000 });
        Ok(Self {
            recovery_point: interval + RECOVERY_POINT_MARGIN,
            place,
            cluster,
            identity,
            acknowledged: BTreeSet::new(),
            writes: 0,
            is_encrypted,
            verifies,
        })
    }

    fn member(&self) -> anyhow::Result<&Member> {
        self.cluster.members.iter().find(|member| member.pid().is_some()).context("a running member")
    }

    fn write(&mut self) -> anyhow::Result<()> {
        self.writes += 1;
        let key = format!("key{}", self.writes);
        eventually("a write succeeds", || Ok(run(self.member()?, &["put", &key, "x"]).is_ok()))?;
        self.acknowledged.insert(key);
        Ok(())
    }

    /// Writes a key. Returns false if the write was not archived within the recovery point objective, although all
    /// members reported a healthy backup.
    fn write_in_time(&mut self) -> anyhow::Result<bool> {
        self.write()?;
        let index = interop::cluster::status(self.member()?)?.raft_applied_index;
        let (clock, mut is_late) = (UnstalledClock::start(), false);
        while !is_late && clock.begun.elapsed() < REPORT_TIMEOUT {
            // Read the clock first, so that a slow response does not count towards the limit.
            let elapsed = clock.elapsed();
            for member in self.cluster.members.iter().filter(|member| member.pid().is_some()) {
                let status = status(member)?;
                if status.stored_index >= index || !status.errors.is_empty() || status.last_full == 0 {
                    return Ok(true);
                }
            }
            is_late = elapsed > self.recovery_point;
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(!is_late)
    }

    /// Whether a default restore succeeds and returns every acknowledged write.
    fn restores_all(&self) -> anyhow::Result<bool> {
        let dir = tempfile::tempdir()?;
        let mut member = Member::prepare(&subject_as("3.7"), &[], dir.path())?;
        let initial = format!("m1=http://{}", member.peer_authority());
        if self.place.restore(&member, "m1", &initial, &["--identity", &self.identity]).is_err() {
            return Ok(false);
        }
        member.run()?;
        let keys = run(&member, &["get", "key", "--prefix", "--keys-only"])?;
        Ok(self.acknowledged.is_subset(&keys.lines().map(str::to_owned).collect()))
    }

    fn reports_error(&self) -> anyhow::Result<bool> {
        let running = self.cluster.members.iter().filter(|member| member.pid().is_some());
        for member in running {
            if status(member)?.errors.is_empty() || ctl(member).run(&["backup", "status"])?.code == 0 {
                return Ok(false);
            }
        }
        let doctor = ctl(self.member()?).run(&["doctor"])?;
        Ok(doctor.code != 0 && doctor.stdout.contains("backup"))
    }

    /// Writes a key, then checks the property in the module documentation.
    fn check(&mut self) -> anyhow::Result<()> {
        let is_in_time = self.write_in_time()?;
        let checked = Instant::now();
        loop {
            let is_late = checked.elapsed() > REPORT_TIMEOUT;
            if self.reports_error()? || is_in_time && self.restores_all()? {
                return Ok(());
            }
            ensure!(
                !is_late,
                "writes are lost silently (uploaded in time: {is_in_time}): {:?}",
                status(self.member()?)?
            );
        }
    }

    /// Checks that all writes can be restored and that the status is healthy.
    fn check_healthy(&mut self) -> anyhow::Result<()> {
        ensure!(self.write_in_time()?, "a write was not uploaded within {:?}", self.recovery_point);
        eventually("everything can be restored", || self.restores_all())?;
        // Members cannot verify an encrypted archive, and report that.
        if self.is_encrypted && self.verifies {
            return Ok(());
        }
        self.cluster.members.iter().try_for_each(wait_healthy)
    }

    /// Kills all members, calls `change` on each, and starts them again.
    fn restart(
        &mut self,
        change: impl Fn(&Place, usize, &mut Member) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.cluster.members.iter_mut().try_for_each(Member::kill)?;
        for (number, member) in self.cluster.members.iter_mut().enumerate() {
            change(&self.place, number, member)?;
        }
        self.cluster.members.iter_mut().try_for_each(Member::spawn)?;
        self.cluster.members.iter_mut().try_for_each(Member::wait_serving)
    }

    /// Injects a fault, checks the property, and repairs what an operator would repair.
    fn suffer(&mut self, fault: Fault, draw: &mut Draw) -> anyhow::Result<()> {
        match fault {
            Fault::Wipe => {
                self.restart(|_, _, member| member.empty())?;
                self.acknowledged.clear();
                self.acknowledged.insert("a key from before".to_owned());
                self.check()?;
                eventually("the new timeline is accepted", || {
                    let line = status(self.member()?)?.line.to_string();
                    Ok(self.place.run(&["accept", &self.place.url, "--line", &line])?.code == 0)
                })?;
                self.acknowledged.remove("a key from before");
            }
            Fault::Outage => {
                let (archive, away) = (self.place.dir().join("archive"), self.place.dir().join("away"));
                self.place
                    .server_mut()
                    .map_or_else(|| Ok(std::fs::rename(&archive, &away)?), |server| server.kill())?;
                self.check()?;
                self.place
                    .server_mut()
                    .map_or_else(|| mount_again(&away, &archive), |server| server.run())?;
            }
            Fault::DeleteObject => self.delete_object(draw)?,
            Fault::Restore => {
                let (initial, identity) = (self.cluster.initial().to_owned(), self.identity.clone());
                self.restart(|place, number, member| {
                    member.empty()?;
                    place.restore(member, &format!("n{number}"), &initial, &["--identity", &identity])
                })?;
            }
            Fault::ChangeKeys => {
                self.is_encrypted = true;
                self.restart(|_, _, member| {
                    member.add_args(&["--backup-encrypt-to", &format!("{OTHER_RECIPIENT},{RECIPIENT}")]);
                    Ok(())
                })?;
            }
            Fault::KillShipper => {
                let name = status(self.member()?)?.shipper_name;
                let shipper =
                    name.strip_prefix('n').and_then(|number| number.parse().ok()).unwrap_or(0_usize);
                self.cluster.members[shipper].kill()?;
                if self.cluster.members.len() > 1 {
                    self.check()?;
                }
                self.cluster.members[shipper].run()?;
            }
        }
        self.check()
    }

    /// Deletes an object from the archive. Members notice this only in their next maintenance pass, but the tools must
    /// report it immediately.
    fn delete_object(&mut self, draw: &mut Draw) -> anyhow::Result<()> {
        let variables = self.place.variables();
        let variable = |name: &str| variables.iter().find(|set| set.0 == name).map(|set| set.1.to_owned());
        block_on(async {
            let store = Store::open(&self.place.url, Missing::Refused, &variable)?;
            let objects = store.list("log/0/", None, usize::MAX).await?;
            let object = &objects[draw.below(objects.len() as u64) as usize];
            anyhow::Ok(store.delete(&Name::parse(&object.path).context("a log object")?).await?)
        })?;

        self.write()?;
        eventually("the restore is complete, or verify fails", || {
            let verify = ["verify", &self.place.url, "--identity", &self.identity];
            Ok(self.restores_all()? || self.place.run(&verify)?.code != 0)
        })?;
        run(self.member()?, &["backup", "now"]).map(drop)
    }
}

/// A clock that stops while any task of the machine waits for a CPU, a disk or memory, as Linux reports it under
/// `/proc/pressure`. On an overloaded machine, or without those files, it does not advance at all.
struct UnstalledClock {
    begun: Instant,
    stalled: Option<Duration>,
}

impl UnstalledClock {
    fn start() -> Self {
        Self { stalled: Self::total_stall(), begun: Instant::now() }
    }

    fn elapsed(&self) -> Duration {
        let elapsed = self.begun.elapsed();
        let stalls = Self::total_stall().zip(self.stalled);
        stalls.map_or(Duration::ZERO, |(now, before)| elapsed.saturating_sub(now.saturating_sub(before)))
    }

    fn total_stall() -> Option<Duration> {
        let stall = |resource| {
            let text = std::fs::read_to_string(format!("/proc/pressure/{resource}")).ok()?;
            text.lines().next()?.split_once("total=")?.1.parse().ok().map(Duration::from_micros)
        };
        ["cpu", "io", "memory"].into_iter().map(stall).sum()
    }
}

/// Imitates the return of a mount, which hides everything that was written under the mount point.
fn mount_again(away: &Path, archive: &Path) -> anyhow::Result<()> {
    let _ = std::fs::remove_dir_all(archive);
    Ok(std::fs::rename(away, archive)?)
}

#[test]
fn no_sequence_of_faults_loses_writes_silently() -> anyhow::Result<()> {
    let seed = number("RETCD_BACKUP_SEED", 0)?;
    for seed in seed..seed + number("RETCD_BACKUP_RUNS", 1)? {
        let (mut run, mut draw) = (Run::start(seed)?, Draw::new(seed));
        run.check_healthy().with_context(|| format!("seed {seed}, without faults"))?;
        let mut faults = Vec::new();
        for _ in 0..number("RETCD_BACKUP_FAULTS", 3)? {
            let fault = FAULTS[draw.below(FAULTS.len() as u64) as usize];
            faults.push(fault);
            let survived = run.suffer(fault, &mut draw).and_then(|()| run.check_healthy());
            survived.with_context(|| format!("seed {seed}, faults {faults:?}"))?;
        }
        println!("seed {seed}: {faults:?}");
    }
    Ok(())
}

#[test]
fn six_runs_cover_all_pairs_of_options() {
    let options: Vec<u8> = FLAGS.iter().map(|(runs, ..)| *runs).chain([ON_S3, THREE_MEMBERS]).collect();
    for (place, one) in options.iter().enumerate() {
        for other in &options[..place] {
            let pairs: BTreeSet<_> = (0..6).map(|run| (one >> run & 1, other >> run & 1)).collect();
            assert_eq!(pairs.len(), 4, "{one:06b} and {other:06b}");
        }
    }
}
