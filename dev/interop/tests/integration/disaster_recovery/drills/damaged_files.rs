//! Combines an operator's action with one or two damages and a random start order, with real processes. The same files
//! are then started with self-repair and without it.
//!
//! `RETCD_REPAIR_SEEDS=first-last` selects other cases.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::ensure;
use env::{Random, SeededRandom};
use interop::cluster::{Cluster, POLL_INTERVAL, WAIT_TIMEOUT, ask, eventually};
use interop::member::Member;
use interop::programs::{retcd_binary, subject};
use interop::scripts::put;
use interop::utl::Utl;
use proto::etcdserverpb as pb;

use super::{USED_BYTES, copy, seeds};
use crate::backup::offline_changes::{enable_auth, etcdutl};
use crate::corruption::page_checksums::{count_records, database};
use crate::corruption::repair::{PAGE, REPAIRED, overwrite};

/// How long members may neither serve nor exit before they count as unavailable.
const OBSERVATION_TIMEOUT: Duration = Duration::from_secs(12);
const KEYS_PER_PHASE: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    DisableAuth,
    Restore,
    Migrate,
    Salvage,
    ForceNewCluster,
    ChangeFlags,
    /// Empties this many members.
    Wipe(usize),
    /// Gives this many members their earlier files.
    RollBack(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    FlipValue,
    ZeroValue,
    FlipRoot,
    ZeroMetaPages,
    TruncateDatabase,
    DeleteDatabase,
    FlipWal,
    ZeroWalBlock,
}

const DAMAGES: [Damage; 8] = [
    Damage::FlipValue,
    Damage::ZeroValue,
    Damage::FlipRoot,
    Damage::ZeroMetaPages,
    Damage::TruncateDatabase,
    Damage::DeleteDatabase,
    Damage::FlipWal,
    Damage::ZeroWalBlock,
];

type Keys = BTreeSet<String>;

#[derive(Debug)]
struct Case {
    action: Action,
    has_wal_dir: bool,
    has_raft_snapshots: bool,
    /// The damaged members by their numbers.
    damages: Vec<(usize, Damage)>,
    start_order: Vec<usize>,
}

/// What one member did after its start.
#[derive(Clone, Debug, Default)]
struct Outcome {
    is_repaired: bool,
    served: Option<Keys>,
}

impl Case {
    fn new(seed: u64) -> Self {
        let mut random = SeededRandom::new(seed);
        let mut below = |bound: usize| random.below(bound as u64) as usize;
        let size = [1, 3][below(2)];
        let count = 1 + below(size);
        let actions = [
            Action::DisableAuth,
            Action::Restore,
            Action::RollBack(count),
            Action::Wipe(count),
            Action::Migrate,
            Action::Salvage,
            Action::ForceNewCluster,
            Action::ChangeFlags,
        ];

        let mut start_order: Vec<usize> = (0..size).collect();
        (1..size).for_each(|last| start_order.swap(last, below(last + 1)));
        let mut damages =
            vec![(0, DAMAGES[below(DAMAGES.len())]), (below(size), DAMAGES[below(DAMAGES.len())])];
        damages.truncate(1 + below(2));

        let action = actions[seed as usize % actions.len()];
        // `etcdutl migrate` has no flag for a separate WAL.
        let has_wal_dir = below(3) == 0 && action != Action::Migrate;
        Self { action, has_wal_dir, has_raft_snapshots: below(2) == 0, damages, start_order }
    }

    fn wal_dir(&self, member: &Member) -> PathBuf {
        member.dir().join(if self.has_wal_dir { "wal" } else { "data/member/wal" })
    }

    /// Writes keys and performs the action. Returns the stopped cluster, and the keys that each member then holds.
    fn prepare(&self) -> anyhow::Result<(Cluster, Vec<Keys>)> {
        let mut flags =
            vec!["--bcrypt-cost=4", "--heartbeat-interval=50", "--election-timeout=500", "--unsafe-no-fsync"];
        flags.extend(self.has_raft_snapshots.then_some("--snapshot-count=5"));
        let size = self.start_order.len();
        let mut cluster = Cluster::start_with(&vec![&subject(); size], &flags, |_, member| {
            if self.has_wal_dir {
                member.add_args(&[&format!("--wal-dir={}", self.wal_dir(member).display())]);
            }
            Ok(())
        })?;

        let early = write(&cluster, "early")?;
        if self.action == Action::DisableAuth {
            disable_auth_offline(&mut cluster)?;
        }
        for member in &cluster.members {
            member.pause()?;
            copy(member.dir(), &member.dir().with_extension("early"))?;
            member.resume()?;
        }
        let all = &early | &write(&cluster, "late")?;
        cluster.members.iter_mut().try_for_each(Member::kill)?;

        if matches!(self.action, Action::Salvage | Action::ForceNewCluster) {
            cluster.members.truncate(1);
        }
        let initial = cluster.initial().to_owned();
        let mut held = Vec::new();
        for (number, member) in cluster.members.iter_mut().enumerate() {
            held.push(match self.action {
                Action::Wipe(count) if number >= size - count => {
                    std::fs::remove_dir_all(self.wal_dir(member))?;
                    member.empty()?;
                    Keys::new()
                }
                Action::RollBack(count) if number >= size - count => {
                    copy(&member.dir().with_extension("early"), member.dir())?;
                    early.clone()
                }
                // A separate WAL is left in place, as by an operator who has overlooked it.
                Action::Restore => {
                    member.empty()?;
                    let file = member.dir().with_extension("early").join("data/member/snap/db");
                    let name = format!("n{number}");
                    Utl { program: retcd_binary("etcdutl") }.restore(
                        &file,
                        member,
                        &name,
                        &initial,
                        &["--skip-hash-check"],
                    )?;
                    early.clone()
                }
                _ => {
                    self.act_without_loss(member)?;
                    all.clone()
                }
            });
        }
        Ok((cluster, held))
    }

    fn act_without_loss(&self, member: &mut Member) -> anyhow::Result<()> {
        let wal_dir = self.wal_dir(member).display().to_string();
        match self.action {
            Action::ForceNewCluster => member.add_args(&["--force-new-cluster"]),
            Action::ChangeFlags => {
                member.add_args(&["--max-learners=3", "--election-timeout=700", "--max-txn-ops=1"])
            }
            Action::Migrate => {
                let ran =
                    etcdutl(member, &["migrate", "--data-dir=data", "--target-version=3.5", "--force"])?;
                ensure!(ran.code == 0, "{ran:?}");
            }
            Action::Salvage => {
                let url = format!("http://{}", member.peer_authority());
                let source = ["salvage", "data", "--source-wal-dir", &wal_dir];
                let target = ["--data-dir=new", "--name=n0", "--initial-advertise-peer-urls", &url];
                let ran = etcdutl(member, &[source, target].concat())?;
                ensure!([0, 2].contains(&ran.code), "{ran:?}");
                copy(&member.dir().join("new"), &member.data_dir())?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Does nothing if the action or an earlier damage has removed the target.
    fn inject(&self, member: &Member, damage: Damage) -> anyhow::Result<()> {
        let path = match damage {
            Damage::FlipWal | Damage::ZeroWalBlock => {
                self.wal_dir(member).join("0000000000000000-0000000000000000.wal")
            }
            _ => database(member),
        };
        let Ok(file) = File::options().read(true).write(true).open(&path) else { return Ok(()) };
        let mut bytes = Vec::new();
        (&file).take(USED_BYTES).read_to_end(&mut bytes)?;

        let value = value_of("early2");
        let mut values = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(value.as_bytes()));
        let number =
            |at: usize| bytes[at..at + 8].iter().rfold(0, |number, byte| number << 8 | usize::from(*byte));
        match damage {
            Damage::FlipValue | Damage::FlipWal => {
                values.try_for_each(|at| overwrite(&path, at, &[bytes[at] ^ 1]))
            }
            Damage::ZeroValue => values.try_for_each(|at| overwrite(&path, at, &[0; 300])),
            Damage::ZeroWalBlock => values.try_for_each(|at| overwrite(&path, at, &[0; 1024])),
            Damage::FlipRoot => {
                // A meta page has its root page at offset 32, and its transaction ID at offset 64.
                let meta = if number(64) > number(PAGE + 64) { 0 } else { PAGE };
                let at = number(meta + 32) * PAGE + 100;
                bytes.get(at).map_or(Ok(()), |byte| overwrite(&path, at, &[byte ^ 1]))
            }
            Damage::ZeroMetaPages => overwrite(&path, 0, &[0; 2 * PAGE]),
            Damage::TruncateDatabase => Ok(file.set_len(5 * PAGE as u64)?),
            Damage::DeleteDatabase => Ok(std::fs::remove_file(path)?),
        }
    }

    /// Starts the members, waits until each one serves or cannot, and kills them.
    fn observe(&self, members: &mut [Member], flag: &str, timeout: Duration) -> anyhow::Result<Vec<Outcome>> {
        let is_waiting = |member: &Member| {
            count_records(member, "waiting for another member") > count_records(member, REPAIRED)
        };
        for number in &self.start_order {
            let Some(member) = members.get_mut(*number) else { continue };
            std::fs::write(member.log_file(), "")?;
            member.add_args(&[flag]);
            member.spawn()?;
            eventually("the member has read its files", || {
                Ok(member.check_alive().is_err()
                    || is_waiting(member)
                    || count_records(member, "starting etcd server") > 0)
            })?;
        }

        let mut outcomes = vec![Outcome::default(); members.len()];
        let deadline = Instant::now() + timeout;
        loop {
            let mut running = 0;
            let mut undecided = 0;
            for (member, outcome) in members.iter_mut().zip(&mut outcomes) {
                if member.check_alive().is_err() {
                    continue;
                }
                if outcome.served.is_none() && count_records(member, "ready to serve client requests") > 0 {
                    outcome.served = served_keys(member)?;
                }
                running += 1;
                undecided += usize::from(outcome.served.is_none());
            }
            if undecided == 0 || running <= members.len() / 2 || Instant::now() > deadline {
                break;
            }
            std::thread::sleep(5 * POLL_INTERVAL);
        }

        for (member, outcome) in members.iter_mut().zip(&mut outcomes) {
            // It may have exited already.
            let _ = member.kill();
            outcome.is_repaired = count_records(member, REPAIRED) > 0;
        }
        Ok(outcomes)
    }

    /// Returns the number of members that serve after a repair, and a summary of the outcomes.
    fn check(&self) -> anyhow::Result<(usize, String)> {
        let (mut cluster, held) = self.prepare()?;
        let members = &mut cluster.members[..];
        for (number, damage) in &self.damages {
            self.inject(&members[number % members.len()], *damage)?;
        }

        let damaged = |member: &Member| member.dir().with_extension("damaged");
        members.iter().try_for_each(|member| copy(member.dir(), &damaged(member)))?;
        let off = self.observe(members, "--self-repair=off", OBSERVATION_TIMEOUT)?;

        // The test requires a repair, so one that has two sound sources must not be cut short on a slow machine.
        let has_sources = members.len() == 3
            && self.damages.len() == 1
            && matches!(self.action, Action::DisableAuth | Action::ChangeFlags);
        let timeout = if has_sources { WAIT_TIMEOUT } else { OBSERVATION_TIMEOUT };
        members.iter().try_for_each(|member| copy(&damaged(member), member.dir()))?;
        let on = self.observe(members, "--self-repair=on", timeout)?;

        for (number, outcome) in on.iter().enumerate() {
            let Some(served) = &outcome.served else { continue };
            let details = || {
                format!(
                    "n{number}: {outcome:?}, without repair {:?}\n{}",
                    off[number],
                    members[number].log_tail()
                )
            };
            // If two of three members have lost their data, the result depends on which one is elected.
            let is_determined = !matches!(self.action, Action::Wipe(2) | Action::RollBack(2));
            let survivors = off[number].served.as_ref().filter(|_| is_determined);
            ensure!(survivors.is_none_or(|keys| served.is_superset(keys)), "a write is lost: {}", details());

            if outcome.is_repaired {
                ensure!(served.is_superset(&held[number]), "the repair has lost a write: {}", details());
                ensure!(held.contains(served), "the repair has undone the action: {}", details());
            }
        }

        let serving =
            |outcomes: &[Outcome]| outcomes.iter().filter(|outcome| outcome.served.is_some()).count();
        let repaired = on.iter().filter(|outcome| outcome.is_repaired && outcome.served.is_some()).count();
        Ok((repaired, format!("{} serve, {} without repair", serving(&on), serving(&off))))
    }
}

fn value_of(key: &str) -> String {
    format!("<{key}>{}", "v".repeat(700))
}

/// Writes keys, and waits until they are in the database file of each member.
fn write(cluster: &Cluster, phase: &str) -> anyhow::Result<Keys> {
    let keys: Keys = (0..KEYS_PER_PHASE).map(|number| format!("{phase}{number}")).collect();
    for key in &keys {
        let request = put(key, &value_of(key));
        eventually("a write succeeds", || {
            Ok(ask::<pb::PutResponse>(&cluster.members[0], "/etcdserverpb.KV/Put", &request).is_ok())
        })?;
    }

    cluster.settle()?;
    cluster.members.iter().try_for_each(crate::corruption::repair::commit)?;
    Ok(keys)
}

fn disable_auth_offline(cluster: &mut Cluster) -> anyhow::Result<()> {
    enable_auth(&cluster.members[0])?;
    for member in &cluster.members {
        eventually("the member denies reads", || Ok(served_keys(member)? == Some(Keys::new())))?;
    }

    for member in &mut cluster.members {
        member.stop()?;
        let ran = etcdutl(member, &["auth", "disable", "--data-dir=data", "--on-every-member"])?;
        ensure!(ran.stdout.contains("switched off"), "{ran:?}");
    }
    cluster.members.iter_mut().try_for_each(Member::spawn)?;
    cluster.members.iter_mut().try_for_each(Member::wait_serving)
}

/// Returns the keys that a client can read, or `None` if the member is unavailable. A wrong value is an error.
fn served_keys(member: &Member) -> anyhow::Result<Option<Keys>> {
    let all = pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
    let found = match ask::<pb::RangeResponse>(member, "/etcdserverpb.KV/Range", &all) {
        Ok(found) => found,
        Err(error) => return Ok(format!("{error:#}").contains("user name is empty").then(Keys::new)),
    };

    let mut keys = Keys::new();
    for record in found.kvs {
        let key = String::from_utf8(record.key.to_vec())?;
        ensure!(record.value == value_of(&key), "{key} has a wrong value");
        keys.insert(key);
    }
    Ok(Some(keys))
}

#[test]
fn a_repair_loses_no_write_and_undoes_no_action() -> anyhow::Result<()> {
    let mut failures = 0;
    let mut repairs = 0;
    for seed in seeds("RETCD_REPAIR_SEEDS", "0-2")? {
        let case = Case::new(seed);
        match case.check() {
            Ok((repaired, summary)) => {
                repairs += repaired;
                println!("seed {seed}: {case:?}: {repaired} repaired, {summary}");
            }
            Err(error) => {
                failures += 1;
                println!("seed {seed}: {case:?}: FAILED: {error:#}");
            }
        }
    }

    ensure!(failures == 0, "{failures} cases have failed");
    ensure!(repairs > 0, "no member has repaired itself and then served");
    Ok(())
}
