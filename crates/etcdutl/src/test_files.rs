//! Test fixtures written by etcd 3.5.30.

use std::io::{Read as _, Write as _};
use std::path::Path;

use env::sim::SimDisk;
use env::{Disk, OpenMode};

fn unpack(packed: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(packed).read_to_end(&mut bytes).expect("the fixture unpacks");
    bytes
}

/// Compresses bytes with gzip.
pub fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

/// Creates a zip archive that contains these files.
pub fn zip(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut archive = zip::ZipWriter::new(std::io::Cursor::new(Vec::new()));
    for (name, bytes) in files {
        archive.start_file(*name, zip::write::SimpleFileOptions::default()).unwrap();
        archive.write_all(bytes).unwrap();
    }
    archive.finish().unwrap().into_inner()
}

/// A snapshot saved from a running member: 413 keys at revision 567, compacted at 475.
pub fn snapshot() -> Vec<u8> {
    unpack(include_bytes!("../tests/fixtures/snapshot-3.5.30.db.gz"))
}

/// The hashes that the member itself returned for HashKV at these revisions.
pub const HASHES: [(i64, u32); 3] = [(475, 2_405_999_062), (476, 2_473_975_559), (500, 3_687_950_397)];

/// The database of a killed member: applied up to index 603.
pub fn killed_db() -> Vec<u8> {
    unpack(include_bytes!("../tests/fixtures/killed/db.gz"))
}

/// The WAL of the killed member, with entries 1 to 624.
pub fn killed_wal() -> Vec<u8> {
    unpack(include_bytes!("../tests/fixtures/killed/wal.gz"))
}

/// The file name of the killed member's newest Raft snapshot.
pub const KILLED_SNAP: &str = "0000000000000003-000000000000025b.snap";
/// The file name of the killed member's WAL segment.
pub const SEGMENT: &str = "0000000000000000-0000000000000000.wal";

/// Writes a file to the simulated disk and fsyncs it.
pub fn place(disk: &SimDisk, path: &str, bytes: &[u8]) {
    let path = Path::new(path);
    disk.create_dir_all(&disk.parent_of(path), 0o700).unwrap();
    let file = disk.open(path, OpenMode::Truncate(0o600)).unwrap();
    file.write_at(bytes, 0).unwrap();
    file.sync_all().unwrap();
    disk.sync_dir(&disk.parent_of(path)).unwrap();
}

/// Returns two copies of `disk`, each with one meta page of the database destroyed.
pub fn without_one_meta_page(disk: &SimDisk) -> [SimDisk; 2] {
    [0, 4096].map(|offset| {
        let disk = disk.crash(env::sim::Survival::Everything);
        disk.open("d/member/snap/db".as_ref(), OpenMode::ReadWrite)
            .unwrap()
            .write_at(b"damage", offset + 40)
            .unwrap();
        disk
    })
}

/// Returns a simulated disk with the killed member in the directory `d`.
pub fn killed() -> SimDisk {
    let disk = SimDisk::new();
    place(&disk, "d/member/snap/db", &killed_db());
    let snap = include_bytes!("../tests/fixtures/killed/0000000000000003-000000000000025b.snap");
    place(&disk, &format!("d/member/snap/{KILLED_SNAP}"), snap);
    place(&disk, &format!("d/member/wal/{SEGMENT}"), &killed_wal());
    disk
}

/// Adds two v2 keys to the killed member's newest Raft snapshot.
pub fn put_v2_keys(disk: &SimDisk) {
    let dir = Path::new("d/member/snap");
    let path = dir.join(KILLED_SNAP);
    let mut snapshot = wal::snap::load(disk, &path).unwrap().unwrap();
    let mut store: serde_json::Value = serde_json::from_slice(&snapshot.data).unwrap();
    let node = |value: &str| serde_json::json!({"Value": value, "Children": null});
    store["Root"]["Children"]["1"]["Children"] =
        serde_json::json!({"config": {"Children": {"ttl": node("30")}}, "initialized": node("yes")});
    snapshot.data = store.to_string().into();
    disk.remove_file(&path).unwrap();
    wal::snap::save(disk, dir, &snapshot).unwrap();
}
