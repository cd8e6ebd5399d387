//! Runs three members with an archive through seeded faults, and compares what the backup commands claim with a
//! [record] of the acknowledged writes.
//!
//! | Command | Must hold |
//! |---|---|
//! | `status` | A healthy member has a write to the storage within the last minute. While the storage refuses writes, a member that has reported an error stays unhealthy. Each write before the end of the restorable period is in the storage |
//! | `list`, `verify` | There is one run without gaps, because no fault destroys an object or a WAL |
//! | `restore --to-time` | Unless it reports a gap, it has each write before that time and none after it, within [`PRECISION_MS`] |
//! | `restore --to-revision` | It succeeds, and the time or period that it prints fits the write |
//!
//! `RETCD_BACKUP_SEED` is the first seed, and `RETCD_BACKUP_RUNS` the number of seeds. `RETCD_BACKUP_FAULT_LIST` names the
//! [`FAULTS`] of each drill, separated by commas. Without it, each seed draws `RETCD_BACKUP_FAULTS` faults. Without both,
//! the faults are [`DEFAULT_FAULTS`]. `RETCD_BIN_DIR` selects other binaries. A seed fixes the settings, but not the races.

mod gate;
mod record;

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bench::load::ops::Draw;
use gate::{Gate, Refusal};
use interop::cluster::{Cluster, eventually};
use interop::number;
use interop::programs::{root, subject_as};
use interop::proxy::Net;
use jiff::Timestamp;
use record::{Record, Write, now};
use serde_json::Value;

use super::place::Place;
use super::run;
use super::status::{IDENTITY, RECIPIENT, status, wait_healthy};

/// How far an archived time may be from the commit, unless it is marked as an estimate.
const PRECISION_MS: i64 = 2000;
/// How long a write to the storage shows that the backup is healthy, and a margin for the response to that write.
const PROOF_LIFETIME: Duration = Duration::from_secs(60 + 5);
const STATUS_INTERVAL: Duration = Duration::from_millis(500);
const RESTORES_PER_PERIOD: usize = 3;
/// The preloaded library that steps a member's wall clock.
const CLOCK_LIBRARY: &str = "clock_offset.so";
/// This seed encrypts the archive.
const DEFAULT_SEED: u64 = 14;
const DEFAULT_FAULTS: &str = "clock-behind,kill,pause,storage-full";

#[derive(Clone, Copy, Debug)]
enum Fault {
    Pause,
    Cut,
    Kill,
    Stop,
    /// The member's wall clock is wrong by this many seconds.
    ClockStep(i64),
    RefuseWrites(Refusal),
}

/// Seeds draw from this table by position.
const FAULTS: [(&str, Fault); 9] = [
    ("pause", Fault::Pause),
    ("cut", Fault::Cut),
    ("kill", Fault::Kill),
    ("stop", Fault::Stop),
    ("clock-ahead", Fault::ClockStep(600)),
    ("clock-behind", Fault::ClockStep(-600)),
    ("clock-far-behind", Fault::ClockStep(-7200)),
    ("access-denied", Fault::RefuseWrites((403, "AccessDenied"))),
    ("storage-full", Fault::RefuseWrites((507, "XMinioStorageFull"))),
];

struct Drill {
    cluster: Cluster,
    net: Net,
    place: Place,
    gate: Gate,
    record: Record,
    draw: Draw,
    /// How long the other members take to notice that the claim is no longer renewed, and to try again.
    takeover: Duration,
    /// The periods into which the drill restores.
    periods: Vec<Range<i64>>,
    /// The periods in which a member's clock was wrong.
    wrong_clocks: Vec<Range<i64>>,
}

impl Drill {
    fn start(seed: u64) -> anyhow::Result<Self> {
        let place = Place::server()?;
        let gate = Gate::start(&place.url)?;
        let net = Net::start(seed)?;
        std::fs::write(place.dir().join("identity"), IDENTITY)?;

        let library = place.dir().join(CLOCK_LIBRARY).display().to_string();
        let source = root().join("crates/interop/tests/integration/backup/claims/clock_offset.c");
        ensure!(
            Command::new("cc").args(["-shared", "-fPIC", "-o", &library]).arg(source).status()?.success()
        );

        // The claim is renewed every 30 intervals.
        let (interval, takeover_seconds) = if seed.is_multiple_of(2) { ("200ms", 22) } else { ("1s", 70) };
        let mut args = vec!["--backup-url", &gate.url, "--backup-interval", interval];
        if seed % 4 >= 2 {
            args.extend([
                "--backup-encrypt-to",
                RECIPIENT,
                "--backup-retention",
                "1h",
                "--backup-keep",
                "daily=2",
            ]);
        }

        let cluster = Cluster::start_with(&[&subject_as("3.7"); 3], &args, |number, member| {
            let offset = member.dir().join("clock-offset").display().to_string();
            std::fs::write(&offset, 0_i64.to_ne_bytes())?;
            let clock = [("LD_PRELOAD", &*library), ("CLOCK_OFFSET_FILE", &*offset)];
            member.set_variables(&[place.variables(), &clock].concat());
            member.go_behind(&net, number)
        })?;
        cluster.members.iter().try_for_each(wait_healthy)?;

        Ok(Self {
            record: Record::start(cluster.members.iter().map(|member| member.authority()).collect()),
            cluster,
            net,
            place,
            gate,
            draw: Draw::new(seed),
            takeover: Duration::from_secs(takeover_seconds),
            periods: Vec::new(),
            wrong_clocks: Vec::new(),
        })
    }

    /// Injects a fault and ends it. Three of four faults hit the uploading member.
    fn suffer(&mut self, fault: Fault) -> anyhow::Result<()> {
        // A restore cannot notice that two uploaders' clocks differ: see "Wrong clocks" in `docs/reference/backup.md`.
        if matches!(fault, Fault::ClockStep(_)) {
            self.wait_for_one_uploader()?;
        }

        let name = status(&self.cluster.members[0])?.shipper_name;
        let uploader: usize = name.trim_start_matches('n').parse().context("no member uploads")?;
        let victim = (uploader + usize::from(self.draw.below(4) == 0)) % 3;
        let others = [(victim + 1) % 3, (victim + 2) % 3];
        let duration = Duration::from_secs(5 + self.draw.below(12));
        let began = now();

        match fault {
            Fault::Pause => {
                self.cluster.members[victim].pause()?;
                self.observe(duration, &others)?;
                self.cluster.members[victim].resume()?;
            }
            Fault::Cut => {
                self.net.split(&[victim], &others);
                self.observe(duration, &[0, 1, 2])?;
                self.net.heal();
            }
            Fault::Kill => {
                self.cluster.members[victim].kill()?;
                self.observe(duration, &others)?;
                self.cluster.members[victim].run()?;
            }
            Fault::Stop => {
                self.cluster.members[victim].stop()?;
                self.observe(duration, &others)?;
                self.cluster.members[victim].run()?;
            }
            Fault::ClockStep(seconds) => {
                let pid = self.cluster.members[victim].pid().context("the member is not running")?;
                ensure!(
                    std::fs::read_to_string(format!("/proc/{pid}/maps"))?.contains(CLOCK_LIBRARY),
                    "the member has not loaded {CLOCK_LIBRARY}: test dynamically linked binaries"
                );

                let offset = File::options()
                    .write(true)
                    .open(self.cluster.members[victim].dir().join("clock-offset"))?;
                offset.write_all_at(&seconds.to_ne_bytes(), 0)?;
                self.observe(duration, &[0, 1, 2])?;
                offset.write_all_at(&0_i64.to_ne_bytes(), 0)?;
                self.wrong_clocks.push(began - PRECISION_MS..now());
            }
            Fault::RefuseWrites(refusal) => {
                self.gate.state().refusal = Some(refusal);
                self.observe(self.takeover, &[0, 1, 2])?;
                self.gate.state().refusal = None;
            }
        }

        self.wait_for_archive()?;
        self.periods.push(began..now());
        run(&self.cluster.members[victim], &["--command-timeout=60s", "backup", "now"])?;
        Ok(())
    }

    /// After a takeover, the previous uploader continues until it next renews its claim.
    fn wait_for_one_uploader(&self) -> anyhow::Result<()> {
        eventually("all members name the same uploader", || {
            let names = self.cluster.members.iter().map(|member| Ok(status(member)?.shipper_name));
            let names = names.collect::<anyhow::Result<Vec<_>>>()?;
            Ok(names.iter().all(|name| !name.is_empty() && *name == names[0]))
        })
    }

    /// Checks the status of these members for some time.
    fn observe(&self, duration: Duration, members: &[usize]) -> anyhow::Result<()> {
        let began = Instant::now();
        let mut has_failed = [false; 3];
        while began.elapsed() < duration {
            for &number in members {
                let last_write = self.gate.state().last_write;
                let since_write = last_write.elapsed();
                let status = status(&self.cluster.members[number])?;
                let is_healthy = status.errors.is_empty() && status.last_full > 0;

                let stored = self.gate.state();
                if is_healthy && stored.last_write == last_write {
                    ensure!(
                        since_write < PROOF_LIFETIME && !has_failed[number],
                        "member {number} is healthy, although nothing was stored for {since_write:?}"
                    );
                }
                // A member may still read a renewal from just before the refusals began.
                has_failed[number] |=
                    !is_healthy && stored.refusal.is_some() && since_write > self.takeover / 3;

                // A clock that is ahead gives a time in the future.
                let until = status.stored_until as i64;
                if let Some(revision) = stored.revision
                    && until <= now()
                    && let Some(missing) = self.record.writes().iter().find(|write| write.revision > revision)
                {
                    ensure!(missing.acknowledged >= until, "member {number} has {missing:?} in {status:?}");
                }
            }
            std::thread::sleep(STATUS_INTERVAL);
        }
        Ok(())
    }

    /// Waits until all members are healthy, and the archive has a write that was sent after this call began.
    fn wait_for_archive(&self) -> anyhow::Result<()> {
        let began = now();
        let mut revision = 0;
        eventually("a write is acknowledged", || {
            revision = self
                .record
                .writes()
                .iter()
                .find(|write| write.sent > began)
                .map_or(0, |write| write.revision);
            Ok(revision > 0)
        })?;
        eventually("the write is uploaded", || Ok(self.gate.state().revision >= Some(revision)))?;
        self.place.wait_stored(1, revision)?;
        self.cluster.members.iter().try_for_each(wait_healthy)
    }

    /// Runs a command that replays the archive, and returns its JSON output.
    fn replay(&self, command: &str) -> anyhow::Result<Value> {
        let dir = self.place.dir().display();
        let line = format!("{command} --identity={dir}/identity --scratch-dir={dir} -w=json");
        let printed = self.place.expect(0, &line)?;
        Ok(serde_json::from_str(printed.lines().next().unwrap_or_default())?)
    }

    /// Destroys the cluster, and checks what the tools say about its archive.
    fn check_archive(&mut self) -> anyhow::Result<()> {
        let writes = self.record.writes();
        self.wait_for_archive()?;
        self.cluster.members.clear();

        let last = writes.last().context("no write was acknowledged")?.revision;
        let listed = self.place.list()?;
        let runs = &listed["lines"][0]["runs"];
        ensure!(listed["gaps"][0].is_null() && runs[1].is_null(), "a gap is listed: {listed}");
        let verified = self.replay("verify")?;
        ensure!(verified["runs"][0]["to"]["revision"].as_i64() >= Some(last), "{verified}");

        let mut exact = 0;
        for period in self.periods.clone() {
            for _ in 0..RESTORES_PER_PERIOD {
                let target = period.start + self.draw.below((period.end - period.start) as u64) as i64;
                exact += usize::from(self.check_time(target, &writes)?);
            }

            let middle = period.start.midpoint(period.end);
            writes
                .iter()
                .find(|write| write.sent > middle)
                .map_or(Ok(()), |write| self.check_revision(write))?;
        }
        ensure!(exact > 0, "every restore to a time has reported a gap");
        println!("{exact} of {} restores to a time were exact", self.periods.len() * RESTORES_PER_PERIOD);
        Ok(())
    }

    /// Returns whether the restore has claimed to be exact.
    fn check_time(&self, target: i64, writes: &[Write]) -> anyhow::Result<bool> {
        let time = Timestamp::from_millisecond(target)?;
        let restored = self.replay(&format!("restore --dry-run --to-time={time}"))?;
        if !restored["gaps"][0].is_null() {
            return Ok(false);
        }

        let revision = restored["revision"].as_i64().context("no revision")?;
        let is_wrong = |write: &&Write| {
            if write.revision > revision {
                write.acknowledged < target - PRECISION_MS
            } else {
                write.sent > target + PRECISION_MS
            }
        };
        let wrong = Vec::from_iter(writes.iter().filter(is_wrong));
        ensure!(wrong.is_empty(), "a restore to {time} is wrong about {} writes: {restored}", wrong.len());
        ensure!(millis(&restored["time"])? <= target, "a restore to {time} reports a later time: {restored}");
        Ok(true)
    }

    fn check_revision(&self, write: &Write) -> anyhow::Result<()> {
        let restored = self.replay(&format!("restore --dry-run --to-revision={}", write.revision))?;
        let is_whole = restored["keys"] == write.revision - 1 && restored["gaps"][0].is_null();
        ensure!(restored["revision"] == write.revision && is_whole, "{write:?}: {restored}");

        // The restore also has the entries up to the next revision, so the next write limits its time.
        let writes = self.record.writes();
        let Some(next) = writes.iter().find(|next| next.revision > write.revision) else { return Ok(()) };
        let has_wrong_clock =
            |period: &Range<i64>| period.start <= next.acknowledged && write.sent <= period.end;
        if self.wrong_clocks.iter().any(has_wrong_clock) {
            return Ok(());
        }

        let latest = millis(&restored["time"])?;
        let earliest = restored.get("earliestTime").map_or(Ok(latest - PRECISION_MS), millis)?;
        ensure!(
            earliest <= next.acknowledged && write.sent <= latest,
            "wrong time for {write:?}: {restored}"
        );
        Ok(())
    }
}

fn millis(time: &Value) -> anyhow::Result<i64> {
    Ok(time.as_str().context("no time")?.parse::<Timestamp>()?.as_millisecond())
}

/// Returns the faults that the environment variables ask for.
fn choose_faults(draw: &mut Draw) -> anyhow::Result<Vec<Fault>> {
    if let Ok(list) = std::env::var("RETCD_BACKUP_FAULT_LIST") {
        return parse_faults(&list);
    }

    match number("RETCD_BACKUP_FAULTS", 0)? {
        0 => parse_faults(DEFAULT_FAULTS),
        count => Ok((0..count).map(|_| FAULTS[draw.below(FAULTS.len() as u64) as usize].1).collect()),
    }
}

fn parse_faults(list: &str) -> anyhow::Result<Vec<Fault>> {
    let parse = |name| {
        let known = FAULTS.iter().find(|(known, _)| *known == name);
        known.map(|(_, fault)| *fault).with_context(|| format!("there is no fault {name:?}"))
    };
    list.split(',').map(parse).collect()
}

fn drill(seed: u64) -> anyhow::Result<()> {
    let mut drill = Drill::start(seed)?;
    let faults = choose_faults(&mut drill.draw)?;
    println!("seed {seed}: {faults:?}");

    let began = now();
    drill.observe(Duration::from_secs(4), &[0, 1, 2])?;
    drill.periods.push(began..now());

    for fault in faults {
        drill.suffer(fault).with_context(|| format!("{fault:?}"))?;
    }
    drill.check_archive()
}

#[test]
fn the_backup_commands_claim_only_what_is_true() -> anyhow::Result<()> {
    let first = number("RETCD_BACKUP_SEED", DEFAULT_SEED)?;
    for seed in first..first + number("RETCD_BACKUP_RUNS", 1)? {
        drill(seed).with_context(|| format!("seed {seed}"))?;
    }
    Ok(())
}
