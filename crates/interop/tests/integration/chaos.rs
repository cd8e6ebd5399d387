//! Injects random faults into members under load, one after another: kills, stops, pauses, partitions, slow links,
//! replacement after data loss, and a power failure of all members. Some members are first started on an empty
//! directory or on a restored snapshot. They must refuse to run, and are then replaced.
//!
//! The other members must accept writes during a fault, and all members after it. At the end, all members have the same
//! data, the history is linearizable, no acknowledged write is lost, and no write takes effect long after it was
//! reported as failed. A member receives a database snapshot only if it is behind the start of the others' in-memory
//! Raft log.
//!
//! | Environment variable | Meaning | Default |
//! |---|---|---|
//! | `RETCD_CHAOS_SECONDS` | How long faults are injected | 40 |
//! | `RETCD_CHAOS_SEED` | Selects the faults and the client operations | 1 |
//! | `RETCD_CHAOS_MEMBERS` | The cluster size: 3, or 5 with two faulty members at a time | 3 |
//!
//! Each event is printed to standard output (`-- --nocapture`). The first violation ends the test.

use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bench::load::ops::Draw;
use interop::cluster::{Cluster, WAIT_TIMEOUT, ask, ctl, status};
use interop::load::{Load, Plan};
use interop::member::Member;
use interop::number;
use interop::programs::{ours, subject};
use interop::proxy::{Link, Net};
use interop::reconfigure::{admit, change};
use interop::scripts::put;
use interop::utl::Utl;
use proto::etcdserverpb::{
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, PutResponse,
};
use rustix::process::Signal;

/// The number of Raft log entries that members keep for lagging followers.
const LOG_ENTRIES: u64 = 1000;
/// The number and size of the initial values. They make a snapshot transfer take noticeable time.
const FILLER: (usize, usize) = (200, 64 << 10);
/// Runs of this many seconds or more use slower clients, because every call is kept in memory until the end.
const LONG_RUN_SECONDS: u64 = 300;

/// A fault that can be injected into a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Killed,
    Stopped,
    StandingStill,
    CutOff,
    Deaf,
    Unheard,
    BehindAThinLine,
    LosingConnections,
    Replaced,
    ReplacedByALearner,
    /// The member is restarted without its data, and then replaced.
    Emptied,
    /// The member is started on a snapshot of another member, and then replaced.
    Restored,
}

const FAULTS: [Fault; 12] = [
    Fault::Killed,
    Fault::Stopped,
    Fault::StandingStill,
    Fault::CutOff,
    Fault::Deaf,
    Fault::Unheard,
    Fault::BehindAThinLine,
    Fault::LosingConnections,
    Fault::Replaced,
    Fault::ReplacedByALearner,
    Fault::Emptied,
    Fault::Restored,
];

impl Fault {
    fn is_replacement(self) -> bool {
        matches!(self, Self::Replaced | Self::ReplacedByALearner | Self::Emptied | Self::Restored)
    }
}

/// A member with an active fault.
struct Struck {
    number: usize,
    fault: Fault,
}

struct Chaos {
    cluster: Cluster,
    net: Net,
    load: Load,
    draw: Draw,
    begun: Instant,
    /// Each member's ID, and the number of snapshots that it has received under that ID.
    known: Vec<(u64, usize)>,
    snapshots: usize,
}

impl Chaos {
    fn start(members: usize, seed: u64, seconds: u64) -> anyhow::Result<Self> {
        let (program, net) = (subject(), Net::start(seed)?);
        let log = LOG_ENTRIES.to_string();
        let args = ["--snapshot-count", "100", "--snapshot-catchup-entries", &log];
        let cluster = Cluster::start_behind(&net, &vec![&program; members], &args)?;
        let filler = "x".repeat(FILLER.1);
        for number in 0..FILLER.0 {
            let request = put(&format!("filler/{number}"), &filler);
            let _: PutResponse = ask(&cluster.members[0], "/etcdserverpb.KV/Put", &request)?;
        }
        let pause = Duration::from_millis(if seconds < LONG_RUN_SECONDS { 3 } else { 40 });
        let plan = Plan { pause, ..Plan::default() };
        let load = Load::start(cluster.members.iter().map(Member::authority).collect(), plan, seed)?;
        load.more(50)?;
        let ids: anyhow::Result<Vec<u64>> = cluster.members.iter().map(id_of).collect();
        let known = ids?.into_iter().map(|id| (id, 0)).collect();
        let (draw, begun) = (Draw::new(seed), Instant::now());
        Ok(Self { cluster, net, load, draw, begun, known, snapshots: 0 })
    }

    fn tell(&self, line: &str) {
        println!("{:7.1} s  {line}", self.begun.elapsed().as_secs_f64());
    }

    fn member(&mut self, number: usize) -> &mut Member {
        &mut self.cluster.members[number]
    }

    fn all(&self) -> Vec<usize> {
        (0..self.cluster.members.len()).collect()
    }

    /// Waits until each of these members acknowledges writes.
    fn works(&self, members: &[usize]) -> anyhow::Result<()> {
        members.iter().try_for_each(|number| self.load.more_by(&self.cluster.members[*number].authority(), 5))
    }

    /// Injects a fault and then repairs it.
    fn step(&mut self) -> anyhow::Result<()> {
        if self.draw.below(12) == 0 {
            return self.lose_power();
        }
        let mut others = self.all();
        let most = (others.len() as u64 - 1) / 2;
        let mut struck = Vec::new();
        for _ in 0..=self.draw.below(most) {
            let number = others.remove(self.draw.below(others.len() as u64) as usize);
            let fault = FAULTS[self.draw.below(FAULTS.len() as u64) as usize];
            // A membership change needs all other members to be healthy.
            if !struck.is_empty() && fault.is_replacement() {
                others.push(number);
                continue;
            }
            struck.push(Struck { number, fault });
            if fault.is_replacement() {
                break;
            }
        }
        self.strike(&struck, &others)
    }

    fn strike(&mut self, struck: &[Struck], others: &[usize]) -> anyhow::Result<()> {
        let names: Vec<String> =
            struck.iter().map(|Struck { number, fault }| format!("n{number} {fault:?}")).collect();
        let names = names.join(", ");
        let witness = others[0];
        let before = status(self.member(witness))?;
        for one in struck {
            self.begin(one, others).with_context(|| names.clone())?;
        }
        self.works(others).with_context(|| format!("{names}: the others serve writes"))?;
        // This is the duration of the fault, not a wait for a condition. Some faults outlast an election timeout, and
        // some the retained Raft log.
        let longest = if self.draw.below(3) == 0 { 8000 } else { 1500 };
        std::thread::sleep(Duration::from_millis(self.draw.below(longest)));
        let meanwhile = status(self.member(witness))?;
        for one in struck {
            self.end(one, others).with_context(|| format!("{names}: it is over"))?;
        }
        self.works(&self.all()).with_context(|| format!("{names}: all serve writes again"))?;
        let after = status(self.member(witness))?;
        let missed = after.raft_applied_index - before.raft_applied_index;
        // A new leader may have retained a shorter Raft log.
        let elections = (after.raft_term - meanwhile.raft_term) as usize;
        self.tell(&format!("{names}: {missed} entries, {elections} elections on the way back"));
        for Struck { number, fault } in struck {
            let needs_one = fault.is_replacement() || missed > LOG_ENTRIES;
            self.account(*number, if needs_one { 1 + elections } else { 0 })?;
        }
        others.iter().try_for_each(|other| self.account(*other, 0))
    }

    /// Counts the snapshots that a member has received since the last check.
    fn account(&mut self, number: usize, needed: usize) -> anyhow::Result<()> {
        let id = id_of(&self.cluster.members[number])?;
        let mut sent = 0;
        for member in &self.cluster.members {
            let log = std::fs::read_to_string(member.log_file())?;
            let id = format!("\"{id:x}\"");
            sent += log
                .lines()
                .filter(|line| line.contains("\"sent database snapshot\"") && line.contains(&id))
                .count();
        }
        let known = std::mem::replace(&mut self.known[number], (id, sent));
        let new = sent - if known.0 == id { known.1 } else { 0 };
        self.snapshots += new;
        if new > 0 {
            self.tell(&format!("n{number} was sent {new} snapshots, {needed} were needed"));
        }
        ensure!(new <= needed, "n{number} was sent {new} snapshots, {needed} were needed");
        Ok(())
    }

    fn begin(&mut self, struck: &Struck, others: &[usize]) -> anyhow::Result<()> {
        let number = struck.number;
        match struck.fault {
            Fault::Killed => self.member(number).kill()?,
            Fault::Stopped => {
                let ended = self.member(number).stop()?;
                ensure!(ended.signal() == Some(Signal::TERM.as_raw()), "it ended with {ended}");
            }
            Fault::StandingStill => self.member(number).pause()?,
            Fault::CutOff => self.net.split(&[number], &self.others(number)),
            Fault::Deaf => {
                self.others(number).into_iter().for_each(|other| self.net.set(other, number, Link::BLOCKED));
            }
            Fault::Unheard => {
                self.others(number).into_iter().for_each(|other| self.net.set(number, other, Link::BLOCKED));
            }
            Fault::BehindAThinLine => {
                let thin = Link { bytes_per_second: 2_000_000, ..Link::GOOD };
                self.others(number).into_iter().for_each(|other| self.net.set(other, number, thin));
            }
            Fault::LosingConnections => {
                self.others(number).into_iter().for_each(|other| self.net.cut(number, other));
            }
            Fault::Replaced | Fault::ReplacedByALearner | Fault::Emptied | Fault::Restored => {
                let id = id_of(self.member(number))?;
                self.member(number).kill()?;
                self.member(number).empty()?;
                if struck.fault == Fault::Restored {
                    self.restore(number, others[0])?;
                }
                if matches!(struck.fault, Fault::Emptied | Fault::Restored) {
                    self.is_refused(number)?;
                }
                if struck.fault == Fault::Restored {
                    self.member(number).empty()?;
                }
                // The others may have lost their leader, and writes proposed to that leader have an unknown outcome.
                self.works(others)?;
                let others: Vec<&Member> = others.iter().map(|other| &self.cluster.members[*other]).collect();
                let request = MemberRemoveRequest { id };
                let _: MemberRemoveResponse = change(&others, &mut self.draw, "MemberRemove", &request)?;
            }
        }
        Ok(())
    }

    /// Replaces a member's data with a restored snapshot of member `source`.
    fn restore(&self, number: usize, source: usize) -> anyhow::Result<()> {
        let (member, source) = (&self.cluster.members[number], &self.cluster.members[source]);
        let file = member.dir().join("backup.db");
        ctl(source).run(&["snapshot", "save", &file.display().to_string()])?.success()?;
        let tool = Utl { program: ours("etcdutl") };
        tool.restore(&file, member, &format!("n{number}"), self.cluster.initial(), &[])?;
        Ok(std::fs::remove_file(file)?)
    }

    /// Starts a member that must not rejoin the cluster, and checks that it exits.
    fn is_refused(&mut self, number: usize) -> anyhow::Result<()> {
        let member = self.member(number);
        member.spawn()?;
        member.wait_end(WAIT_TIMEOUT)?;
        let last_words = member.log_tail();
        // The snapshot has the original member IDs. If this member was replaced earlier, its original ID has been
        // removed.
        let remedies = ["etcdctl member remove", "data-dir used by this member must be removed"];
        ensure!(
            remedies.iter().any(|remedy| last_words.contains(remedy)),
            "no way out is named:\n{last_words}"
        );
        Ok(())
    }

    fn others(&self, one: usize) -> Vec<usize> {
        self.all().into_iter().filter(|number| *number != one).collect()
    }

    fn end(&mut self, struck: &Struck, others: &[usize]) -> anyhow::Result<()> {
        let number = struck.number;
        match struck.fault {
            Fault::Killed | Fault::Stopped => self.member(number).run()?,
            Fault::StandingStill => self.member(number).resume()?,
            Fault::Replaced | Fault::Emptied | Fault::Restored => self.replace(number, others, false)?,
            Fault::ReplacedByALearner => self.replace(number, others, true)?,
            Fault::CutOff
            | Fault::Deaf
            | Fault::Unheard
            | Fault::BehindAThinLine
            | Fault::LosingConnections => {
                self.others(number).into_iter().for_each(|other| self.net.between(number, other, Link::GOOD));
            }
        }
        Ok(())
    }

    fn replace(&mut self, number: usize, others: &[usize], is_learner: bool) -> anyhow::Result<()> {
        let (mut rest, mut newcomer) = (Vec::new(), None);
        for (other, member) in self.cluster.members.iter_mut().enumerate() {
            if other == number {
                newcomer = Some(member);
            } else if others.contains(&other) {
                rest.push(&*member);
            }
        }
        let newcomer = newcomer.context("a member of this number")?;
        let id = admit(newcomer, number, is_learner, &rest, &mut self.draw)?;
        if is_learner {
            let request = MemberPromoteRequest { id };
            let _: MemberPromoteResponse = change(&rest, &mut self.draw, "MemberPromote", &request)?;
        }
        newcomer.wait_serving()
    }

    fn lose_power(&mut self) -> anyhow::Result<()> {
        // After the restart, each Raft log begins at the member's last snapshot, which matters to a member that is far
        // behind.
        self.works(&self.all())?;
        self.cluster.members.iter_mut().try_for_each(Member::kill)?;
        let cuts = self.last_numbers("\"saved snapshot to disk\"", "snapshot-index")?;
        self.cluster.members.iter_mut().try_for_each(Member::spawn)?;
        self.cluster.members.iter_mut().try_for_each(Member::wait_serving)?;
        self.works(&self.all()).context("all lost power, and serve writes again")?;
        self.tell("all lost power");
        // A member that was only a few entries behind may now be behind the start of another member's log.
        let ends = self.last_numbers("\"restarting local member\"", "commit-index")?;
        self.all().into_iter().try_for_each(|number| {
            let is_behind = cuts.iter().any(|cut| *cut > ends[number]);
            self.account(number, usize::from(is_behind))
        })
    }

    /// Returns `field` from each member's last matching log record, or 0 if the member has none.
    fn last_numbers(&self, record: &str, field: &str) -> anyhow::Result<Vec<u64>> {
        let last = |member: &Member| {
            let log = std::fs::read_to_string(member.log_file())?;
            let records = log.lines().rev().filter(|line| line.contains(record));
            let mut numbers = records.filter_map(|line| {
                serde_json::from_str::<serde_json::Value>(line).ok()?.get(field)?.as_u64()
            });
            Ok(numbers.next().unwrap_or_default())
        };
        self.cluster.members.iter().map(last).collect()
    }

    /// Checks the recorded history after all faults have been repaired.
    fn finish(self) -> anyhow::Result<()> {
        let authorities: Vec<String> = self.cluster.members.iter().map(Member::authority).collect();
        let begun = self.begun;
        let report = self.load.finish(&authorities)?;
        self.cluster.settle()?;
        println!(
            "{:7.1} s  all members hold the same at revision {}, {:?}, {} leases, {} snapshots",
            begun.elapsed().as_secs_f64(),
            report.revision,
            report.summary,
            report.leases,
            self.snapshots
        );
        Ok(())
    }
}

fn id_of(member: &Member) -> anyhow::Result<u64> {
    Ok(status(member)?.header.context("a header")?.member_id)
}

#[test]
fn members_come_and_go() -> anyhow::Result<()> {
    let (seconds, seed) = (number("RETCD_CHAOS_SECONDS", 40)?, number("RETCD_CHAOS_SEED", 1)?);
    let members = number("RETCD_CHAOS_MEMBERS", 3)?;
    if members < 3 {
        bail!("RETCD_CHAOS_MEMBERS: with fewer than three nobody may be missing");
    }
    let mut chaos = Chaos::start(members as usize, seed, seconds)?;
    while chaos.begun.elapsed() < Duration::from_secs(seconds) {
        if let Err(error) = chaos.step() {
            let kept = "RETCD_KEEP=1 keeps the logs";
            return Err(error.context(format!("after {:?}, seed {seed}; {kept}", chaos.begun.elapsed())));
        }
    }
    chaos.finish()
}
