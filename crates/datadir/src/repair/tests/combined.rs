//! Combines an operator's action with one or two random damages, and starts the member with and without self-repair.
//!
//! `RETCD_REPAIR_CASES` sets the number of cases. `interop` has the same test with real processes.

use super::operators::{disable_auth, edit_offline, enable_auth, record_offline_change};
use super::peers::{Peers, diverged, one_of_three, segment, unpublished, write_and_stop};
use super::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Nothing,
    DisableAuth { is_recorded: bool },
    RestoreBesideOldWal,
    ForceNewCluster,
    WipePeers,
    RollBackPeers,
}

const ACTIONS: [Action; 7] = [
    Action::Nothing,
    Action::DisableAuth { is_recorded: true },
    Action::DisableAuth { is_recorded: false },
    Action::RestoreBesideOldWal,
    Action::ForceNewCluster,
    Action::WipePeers,
    Action::RollBackPeers,
];

/// A stopped member after the action, and its peers.
struct Scenario {
    action: Action,
    disk: SimDisk,
    peers: Peers,
    /// The offset in the WAL of the last writes.
    offset: u64,
    /// The number of those writes.
    acknowledged: usize,
}

/// What a start with damaged files has led to.
#[derive(Debug)]
struct Started {
    writes: usize,
    has_auth: bool,
}

impl Started {
    fn read(member: &Member) -> Self {
        let view = member.parts.backend.view();
        let records = view.records(types::Revision::default(), types::Revision::new(i64::MAX, 0)).unwrap();
        let records = records.map(|record| proto::mvccpb::KeyValue::decode(&record.unwrap().1[..]).unwrap());
        let intact = records.filter(|record| record.key == "precious" && record.value[..] == [b'p'; 300]);
        Self { writes: intact.count(), has_auth: member.parts.shared.auth().is_enabled() }
    }
}

impl Scenario {
    fn new(action: Action, create: fn() -> Member) -> Self {
        let mut member = create();
        if let Action::DisableAuth { is_recorded } = action {
            let disk = enable_auth(member).stop();
            disable_auth(&disk);
            if is_recorded {
                record_offline_change(&disk);
            }
            member = Member::restart(&disk);
        }

        let members = member.parts.shared.cluster().members().len() as u64;
        let (disk, offset) = write_and_stop(member);
        let acknowledged = Started::read(&Member::start(&disk).unwrap()).writes;
        let peers = match action {
            Action::WipePeers => Peers::like(diverged(unpublished(), 30)),
            Action::RollBackPeers => Peers::like(diverged(create(), 1)),
            _ => Peers::continuing(&disk),
        };
        if action == Action::RestoreBesideOldWal {
            let position = LogPosition { index: members, term: 1 };
            edit_offline(&disk, backend::schema::overwrite_position(position).to_vec());
        }

        // Copying the preallocated rest of the file would take most of the test's time.
        let used_bytes = bolt::stored_states(&disk, db()).unwrap()[0].size_bytes();
        disk.open(db(), OpenMode::ReadWrite).unwrap().set_len(used_bytes).unwrap();
        Self { action, disk, peers, offset, acknowledged }
    }

    /// Returns a damaged copy of the disk, and whether its WAL has lost its end without a trace.
    fn damaged(&self, random: &mut SeededRandom) -> (SimDisk, bool) {
        let disk = self.disk.crash(Survival::Everything);
        let pages = bolt::stored_states(&disk, db()).unwrap()[0].meta().high_water;
        let mut kinds: Vec<u64> = (0..=random.below(2)).map(|_| random.below(8)).collect();
        // Destroying the database comes last, because the other kinds need the file.
        kinds.sort_unstable();
        kinds.dedup();

        for kind in &kinds {
            let page = (2 + random.below(pages - 2)) * PAGE;
            let record = self.offset + random.below(2000);
            match kind {
                0 => disk.overwrite(segment(), record, &[0; 4096]),
                1 => disk.overwrite(segment(), record, &[0; 600]),
                2 => disk.flip_bit(segment(), record, 0),
                3 => damage_root(&disk),
                4 => disk.flip_bit(db(), page + random.below(PAGE), 0),
                5 => disk.overwrite(db(), page, &[0; PAGE as usize]),
                6 => disk.open(db(), OpenMode::ReadWrite).unwrap().set_len(page).unwrap(),
                _ => DESTRUCTIONS[random.below(3) as usize](&disk),
            }
        }
        (disk, kinds.contains(&0))
    }

    fn start(&self, disk: &SimDisk, self_repair: bool) -> Option<Started> {
        let options =
            Options { force_new_cluster: self.action == Action::ForceNewCluster, ..Options::example() };
        let parts =
            start_beside(disk, Integrity { self_repair, ..Integrity::default() }, options, &self.peers)
                .ok()?;
        Some(Started::read(&Member::resume(disk, parts).unwrap()))
    }

    /// Returns whether the member was repaired.
    fn check(&mut self, seed: u64) -> bool {
        let mut random = SeededRandom::new(seed);
        let (disk, is_wal_cut) = self.damaged(&mut random);
        // Without a quorum, the damaged member has started before one of the others.
        self.peers.has_quorum = random.below(3) > 0;
        let before = files(&disk);
        let shows_last_commit = last_position(&disk) == last_position(&self.disk);

        let without_repair = self.start(&disk.crash(Survival::Everything), false);
        let with_repair = self.start(&disk, true);
        let case =
            format!("seed {seed}, {:?}: {with_repair:?}, without repair {without_repair:?}", self.action);
        let Some(started) = with_repair else {
            assert!(files(&disk) == before, "a refused start has changed a file: {case}");
            return false;
        };

        assert!(without_repair.is_none_or(|other| started.writes >= other.writes), "{case}");
        // If the end of the WAL and the last commit are both gone, no file shows the last writes.
        if shows_last_commit || !is_wal_cut {
            assert!(started.writes == self.acknowledged && !started.has_auth, "{case}");
        }
        assert!(!(self.action == Action::RestoreBesideOldWal && shows_last_commit), "{case}");
        repairs(&disk) > 0
    }
}

fn last_position(disk: &SimDisk) -> Option<LogPosition> {
    backend::stored_states(disk, db()).ok()?.first()?.position().ok()
}

#[test]
fn a_repair_loses_no_write_whatever_the_operator_did() {
    let cases: u64 = std::env::var("RETCD_REPAIR_CASES").map_or(42, |cases| cases.parse().unwrap());
    let both_sizes =
        |action| [Scenario::new(action, Member::with_marked_value), Scenario::new(action, one_of_three)];
    let mut scenarios: Vec<Scenario> = ACTIONS.into_iter().flat_map(both_sizes).collect();

    let count = scenarios.len();
    // Seed 104 has a flipped bit in the root page that a restore wrote, and seed 536 leaves a short, blank database.
    let repaired =
        (0..cases).chain([104, 536]).filter(|seed| scenarios[*seed as usize % count].check(*seed)).count();
    println!("{repaired} of {cases} cases were repaired");
    assert!(repaired as u64 > cases / 5);
}
