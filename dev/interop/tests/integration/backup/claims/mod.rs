//! Runs three members with an archive through seeded faults, and compares what the backup commands claim with a
//! [record] of the acknowledged writes.
//!
//! | Command | Must hold |
//! |---|---|
//! | `status` | A healthy member has a write to the storage within the last minute. While the storage refuses writes, a member that has reported an error stays unhealthy. Each write before the end of the restorable period is in the storage |
//! | `list`, `verify` | There is one run without gaps, because no fault destroys an object or a WAL |
//! | `restore` | It is refused while the storage refuses log objects. After all members are killed, it has all but the last seconds |
//! | `restore --to-time` | Unless it is refused, it has each write before that time and none after it, within [`PRECISION_MS`] |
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
use interop::member::Member;
use interop::number;
use interop::programs::{root, subject_as};
use interop::proxy::Net;
use jiff::Timestamp;
use record::{Record, Write, now};
use serde_json::Value;

use super::place::Place;
use super::run;
use super::status::{IDENTITY, OTHER_RECIPIENT, RECIPIENT, status, wait_error, wait_healthy};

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
const DEFAULT_FAULTS: &str = "kill,clock-behind,wrong-key,boot-ahead,pause,logs-refused,storage-full";

#[derive(Clone, Copy, Debug)]
enum Fault {
    Pause,
    Cut,
    Kill,
    Stop,
    /// The member's wall clock is wrong by this many seconds.
    ClockStep(i64),
    /// The member restarts with a clock that is wrong by this many seconds, and uploads until the clock is corrected.
    /// S3 refuses all requests of a member whose clock is wrong by more than 15 minutes.
    BootWithClock(i64),
    /// The member restarts with a public key whose private key is lost. Only an encrypted archive can refuse it.
    WrongKey,
    RefuseWrites(Refusal),
    /// A proxy refuses the log objects, and lets the small records pass.
    RefuseLogs,
}

/// Seeds draw from this table by position.
const FAULTS: [(&str, Fault); 13] = [
    ("pause", Fault::Pause),
    ("cut", Fault::Cut),
    ("kill", Fault::Kill),
    ("stop", Fault::Stop),
    ("clock-ahead", Fault::ClockStep(600)),
    ("clock-behind", Fault::ClockStep(-600)),
    ("clock-far-behind", Fault::ClockStep(-7200)),
    ("access-denied", Fault::RefuseWrites((403, "AccessDenied"))),
    ("storage-full", Fault::RefuseWrites((507, "XMinioStorageFull"))),
    ("boot-ahead", Fault::BootWithClock(600)),
    ("boot-behind", Fault::BootWithClock(-600)),
    ("wrong-key", Fault::WrongKey),
    ("logs-refused", Fault::RefuseLogs),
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
    is_encrypted: bool,
    /// How often the status of a member with a wrong clock has not said so.
    unreported_clocks: usize,
}

impl Drill {
    fn start(seed: u64) -> anyhow::Result<Self> {
        let place = Place::server()?;
        let gate = Gate::start(&place.url)?;
        let net = Net::start(seed)?;
        std::fs::write(place.dir().join("identity"), IDENTITY)?;

        let library = place.dir().join(CLOCK_LIBRARY).display().to_string();
        let source = root().join("dev/interop/tests/integration/backup/claims/clock_offset.c");
        ensure!(
            Command::new("cc").args(["-shared", "-fPIC", "-o", &library]).arg(source).status()?.success()
        );

        // The claim is renewed every 30 intervals.
        let (interval, takeover_seconds) = if seed.is_multiple_of(2) { ("200ms", 22) } else { ("1s", 70) };
        let mut args = vec!["--backup-url", &gate.url, "--backup-interval", interval];
        let is_encrypted = seed % 4 >= 2;
        if is_encrypted {
            args.extend(["--backup-retention", "1h", "--backup-keep", "daily=2"]);
        }

        let cluster = Cluster::start_with(&[&subject_as("3.7"); 3], &args, |number, member| {
            std::fs::write(member.dir().join("clock-offset"), 0_i64.to_ne_bytes())?;
            set_environment(member, &place, is_encrypted.then_some(RECIPIENT));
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
            is_encrypted,
            unreported_clocks: 0,
        })
    }

    /// Injects a fault and ends it. Three of four faults hit the uploading member.
    fn suffer(&mut self, fault: Fault) -> anyhow::Result<()> {
        let uploader = self.wait_for_uploader(0, &[0, 1, 2])?;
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
                self.set_clock(victim, seconds)?;
                self.observe_wrong_clock(victim, duration)?;
            }
            Fault::BootWithClock(seconds) => {
                self.set_clock(victim, seconds)?;
                self.cluster.members[victim].kill()?;
                self.wait_for_uploader(others[0], &others)?;
                self.cluster.members[victim].run()?;
                self.transfer_uploads(victim, others)?;
                self.observe_wrong_clock(victim, duration / 2)?;
            }
            Fault::WrongKey if self.is_encrypted => {
                self.restart_with_key(victim, OTHER_RECIPIENT)?;
                wait_error(&self.cluster.members[victim], "no key in common")?;
                self.observe(duration / 2, &others)?;
                self.restart_with_key(victim, RECIPIENT)?;
            }
            Fault::WrongKey => {}
            Fault::RefuseLogs => {
                self.gate.state().refuses_logs = true;
                eventually("the latest state is refused", || Ok(self.restore("")?["reason"] == "gap"))?;
                self.check_nearest_point()?;
                self.gate.state().refuses_logs = false;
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

    fn set_clock(&self, member: usize, seconds: i64) -> anyhow::Result<()> {
        let member = &self.cluster.members[member];
        let pid = member.pid().context("the member is not running")?;
        ensure!(
            std::fs::read_to_string(format!("/proc/{pid}/maps"))?.contains(CLOCK_LIBRARY),
            "the member has not loaded {CLOCK_LIBRARY}: test dynamically linked binaries"
        );

        let offset = File::options().write(true).open(member.dir().join("clock-offset"))?;
        Ok(offset.write_all_at(&seconds.to_ne_bytes(), 0)?)
    }

    /// Observes the cluster for some time, and then corrects the member's clock.
    fn observe_wrong_clock(&mut self, member: usize, duration: Duration) -> anyhow::Result<()> {
        self.observe(duration, &[0, 1, 2])?;
        let errors = status(&self.cluster.members[member])?.errors;
        self.unreported_clocks +=
            usize::from(!errors.iter().any(|error| error.contains("this member's clock is")));
        self.set_clock(member, 0)
    }

    /// Waits until `observer` reports that one of the `candidates` uploads, and returns that member.
    fn wait_for_uploader(&self, observer: usize, candidates: &[usize]) -> anyhow::Result<usize> {
        let mut found = None;
        eventually(&format!("one of the members {candidates:?} uploads"), || {
            let name = status(&self.cluster.members[observer])?.shipper_name;
            found = candidates.iter().copied().find(|number| name == format!("n{number}"));
            Ok(found.is_some())
        })?;
        found.context("no member uploads")
    }

    /// Stops the other members until `member` uploads.
    fn transfer_uploads(&mut self, member: usize, mut others: [usize; 2]) -> anyhow::Result<()> {
        let uploader = self.wait_for_uploader(member, &[0, 1, 2])?;
        others.sort_by_key(|number| *number == uploader);
        for number in others {
            self.cluster.members[number].stop()?;
        }
        self.wait_for_uploader(member, &[member])?;

        others.into_iter().try_for_each(|number| self.cluster.members[number].spawn())?;
        self.cluster.members.iter_mut().try_for_each(Member::wait_serving)
    }

    fn restart_with_key(&mut self, member: usize, key: &str) -> anyhow::Result<()> {
        let member = &mut self.cluster.members[member];
        member.kill()?;
        set_environment(member, &self.place, Some(key));
        member.run()
    }

    /// Checks that the command in the refusal of the latest state restores every uploaded write.
    fn check_nearest_point(&self) -> anyhow::Result<()> {
        let refused = self.restore("")?;
        let (_, flags) = refused["error"]
            .as_str()
            .and_then(|error| error.rsplit_once(" --timeline="))
            .context("no command")?;
        let restored = self.restore(&format!(" --timeline={flags}"))?;

        let (revision, uploaded) = (restored["revision"].as_i64(), self.gate.state().revision);
        ensure!(
            revision.is_some() && revision >= uploaded,
            "{uploaded:?} was uploaded: {refused} {restored}"
        );
        Ok(())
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

                let until = status.stored_until as i64;
                if let Some(revision) = stored.revision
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

    /// Runs a command that replays the archive, and returns its JSON output. Only a failure has an `error` or `errors`.
    fn replay(&self, command: &str) -> anyhow::Result<Value> {
        let dir = self.place.dir().display();
        let line =
            format!("{command} --identity={dir}/identity --scratch-dir={dir} -w=json {}", self.place.url);
        let ran = self.place.run(&Vec::from_iter(line.split(' ')))?;

        let printed: Value = serde_json::from_str(&ran.stdout).with_context(|| format!("{ran:?}"))?;
        ensure!((ran.code == 0) == (printed["error"].is_null() && printed["errors"].is_null()), "{ran:?}");
        Ok(printed)
    }

    /// Each flag begins with a space.
    fn restore(&self, flags: &str) -> anyhow::Result<Value> {
        self.replay(&format!("restore --dry-run{flags}"))
    }

    /// Kills the cluster while the client writes, and checks what the tools say about its archive.
    fn check_archive(&mut self) -> anyhow::Result<()> {
        let writes = self.record.writes();
        self.wait_for_archive()?;
        self.cluster.members.iter_mut().try_for_each(Member::kill)?;

        let last = writes.last().context("no write was acknowledged")?.revision;
        let listed = self.place.list()?;
        let runs = &listed["lines"][0]["runs"];
        ensure!(listed["gaps"][0].is_null() && runs[1].is_null(), "a gap is listed: {listed}");
        let verified = self.replay("verify")?;
        ensure!(
            verified["ok"] == true && verified["runs"][0]["to"]["revision"].as_i64() >= Some(last),
            "{verified}"
        );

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
        ensure!(exact > 0, "every restore to a time was refused");
        println!("{exact} of {} restores to a time were exact", self.periods.len() * RESTORES_PER_PERIOD);

        ensure!(self.unreported_clocks == 0, "the status has not reported a wrong clock");
        self.check_latest(last)
    }

    /// Checks the restore of the latest state, which must have the revision `uploaded`.
    fn check_latest(&self, uploaded: i64) -> anyhow::Result<()> {
        let latest = self.restore("")?;
        let revision = latest["revision"].as_i64().with_context(|| format!("{latest}"))?;
        let until = millis(&latest["completeUntil"])?;
        let is_missing =
            |write: &&Write| write.revision > revision && write.acknowledged < until - PRECISION_MS;
        let missing = self.record.writes().iter().filter(is_missing).count();
        ensure!(missing == 0 && latest["keys"] == revision - 1, "{missing} writes are missing: {latest}");

        ensure!(revision >= uploaded, "revision {uploaded} was uploaded: {latest}");
        Ok(())
    }

    /// Returns whether the restore has succeeded.
    fn check_time(&self, target: i64, writes: &[Write]) -> anyhow::Result<bool> {
        let time = Timestamp::from_millisecond(target)?;
        let restored = self.restore(&format!(" --to-time={time}"))?;
        if restored["reason"] == "gap" {
            return Ok(false);
        }

        let revision = restored["revision"].as_i64().with_context(|| format!("{restored}"))?;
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
        let restored = self.restore(&format!(" --to-revision={}", write.revision))?;
        let is_whole = restored["keys"] == write.revision - 1 && restored["gaps"][0].is_null();
        ensure!(restored["revision"] == write.revision && is_whole, "{write:?}: {restored}");

        // The restore also has the entries up to the next revision, so the next write limits its time.
        let writes = self.record.writes();
        let Some(next) = writes.iter().find(|next| next.revision > write.revision) else { return Ok(()) };
        let latest = millis(&restored["time"])?;
        let earliest = restored.get("earliestTime").map_or(Ok(latest - PRECISION_MS), millis)?;
        ensure!(
            earliest <= next.acknowledged && write.sent <= latest,
            "wrong time for {write:?}: {restored}"
        );
        Ok(())
    }
}

/// Gives a member the storage's credentials, its own clock, and perhaps a public key.
fn set_environment(member: &mut Member, place: &Place, key: Option<&str>) {
    let library = place.dir().join(CLOCK_LIBRARY).display().to_string();
    let offset = member.dir().join("clock-offset").display().to_string();

    let mut variables = vec![("LD_PRELOAD", &*library), ("CLOCK_OFFSET_FILE", &*offset)];
    variables.extend(place.variables());
    variables.extend(key.map(|key| ("ETCD_BACKUP_ENCRYPT_TO", key)));
    member.set_variables(&variables);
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
