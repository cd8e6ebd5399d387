//! The files `member/quarantine` and `member/repairs`, which a member reads from a disk that has damaged its data before.
//!
//! The input is the contents of both files.
//!
//! Properties: no panic; a `quarantine` file that exists is never ignored; what was read is written so that it reads the
//! same again; three repairs in a row always reach the daily limit.

use std::path::Path;
use std::time::Duration;

use env::sim::SimDisk;
use env::{Disk, OpenMode};
use server::repair::{Ledger, Marker};

use crate::Seed;

const NO_FAULTS: &str = "the disk has no faults";

/// Runs one input.
pub fn run(data: &[u8]) {
    let (disk, dir) = (SimDisk::new(), Path::new("member"));
    disk.create_dir_all(dir, 0o700).expect(NO_FAULTS);
    for path in [Marker::path(dir), Ledger::path(dir)] {
        disk.open(&path, OpenMode::CreateNew(0o600)).expect(NO_FAULTS).write_at(data, 0).expect(NO_FAULTS);
    }
    let marker = Marker::load(&disk, dir).expect("the file exists");
    marker.save(&disk, dir).expect(NO_FAULTS);
    assert_eq!(Marker::load(&disk, dir), Some(marker));

    let (mut ledger, now) = (Ledger::load(&disk, dir), Duration::from_secs(1_800_000_000));
    (0..3).for_each(|_| ledger.add(now));
    assert!(!ledger.allows_repair(now));
    ledger.save(&disk, dir).expect(NO_FAULTS);
    assert_eq!(Ledger::load(&disk, dir), ledger);
}

/// Both kinds of `quarantine` file, and a `repairs` file.
pub fn seeds() -> Vec<Seed> {
    vec![
        ("lost-entries", b"retcd-quarantine 1\nlost-entries\n".into()),
        ("wrong-hash", b"retcd-quarantine 1\nwrong-hash 8e9e05c52164694d 1f\n".into()),
        ("repairs", b"retcd-repairs 1\n5\n1800000000\n1800000600\n".into()),
    ]
}
