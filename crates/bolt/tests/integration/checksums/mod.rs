//! Tests of page checksums: what they detect, how they coexist with other writers, and recovery points.

mod correction;
mod detection;
mod other_writers;
mod recovery;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bolt::format::{Link, PageId, Seal, parse_linked_page};
use bolt::{Bucket, Checksums, Db, Error, Options, ReadTx, Scrub, Value};
use env::sim::SimDisk;
use env::{Disk, OpenMode, UncachedFile};

const PAGE: usize = 1024;

fn path() -> &'static Path {
    Path::new("db")
}

fn options() -> Options {
    Options { page_size: PAGE as u32, no_freelist_sync: false, ..Options::default() }
}

fn open(disk: &SimDisk, checksums: Checksums) -> Db {
    Db::open_with(Arc::new(disk.clone()), path(), Options { verify: true, ..options() }, checksums).unwrap()
}

fn disk_with(image: &[u8]) -> SimDisk {
    let disk = SimDisk::new();
    disk.open(path(), OpenMode::CreateNew(0o600)).unwrap().write_at(image, 0).unwrap();
    disk
}

/// Commits trees of three levels, overflow pages, and nested and inline buckets.
fn fill(db: &Db, round: u8) -> Result<(), Error> {
    let mut tx = db.write()?;
    let mut bucket = tx.create_bucket_if_missing(b"tree")?;
    for number in 0..400_u32 {
        bucket.put(format!("{:05}", (number * 7 + u32::from(round)) % 500).as_bytes(), &[round; 30])?;
    }
    bucket.put(b"large", &[round; 9000])?;
    let mut nested = bucket.create_bucket_if_missing(b"nested")?;
    for number in 0..60_u32 {
        nested.put(&number.to_be_bytes(), &[round; 20])?;
    }
    nested.create_bucket_if_missing(b"inner")?.put(b"k", &[round])?;
    tx.create_bucket_if_missing(b"inline")?.put(b"k", &[round])?;
    tx.create_bucket_if_missing(b"single")?.put(b"k", &[round; 600])?;
    tx.commit().map(drop)
}

type Contents = BTreeMap<Vec<u8>, Vec<u8>>;

/// Reads every value. Each key is prefixed with the names of its buckets.
fn contents(tx: &ReadTx) -> Result<Contents, Error> {
    fn add(bucket: Bucket<'_>, prefix: &[u8], all: &mut Contents) -> Result<(), Error> {
        for item in bucket.iter() {
            let (key, value) = item?;
            let key = [prefix, b"/", key].concat();
            match value {
                Value::Data(value) => drop(all.insert(key, value.to_vec())),
                Value::Bucket(nested) => add(nested, &key, all)?,
            }
        }
        Ok(())
    }
    let mut all = Contents::new();
    add(tx.root(), b"", &mut all).map(|()| all)
}

fn image(tx: &ReadTx) -> Result<Vec<u8>, Error> {
    let mut image = Vec::new();
    tx.copy_to(&mut |piece| {
        image.extend_from_slice(piece);
        Ok(())
    })?;
    Ok(image)
}

/// Returns the first page and the length of every page in the trees. All pages must have checksums.
fn spans(tx: &ReadTx) -> Vec<(PageId, u64)> {
    let (image, page_size) = (image(tx).unwrap(), tx.meta().page_size as usize);
    let (mut waiting, mut spans) =
        (vec![Link { id: tx.meta().root, checksum: Seal::parse(&image).root }], Vec::new());
    while let Some(link) = waiting.pop() {
        let pages = link.checksum.unwrap().pages();
        spans.push((link.id, pages));
        let page =
            parse_linked_page(&image[link.id as usize * page_size..][..pages as usize * page_size], link)
                .unwrap();
        for index in 0..page.count() {
            match page.is_leaf() {
                false => waiting.push(page.link(index).unwrap()),
                true if page.leaf(index).unwrap().is_bucket => {
                    waiting.extend(Some(page.bucket_link(index).unwrap()).filter(|root| root.id != 0));
                }
                true => {}
            }
        }
    }
    spans
}

/// Runs a whole scrub in small steps.
fn scrub(db: &Db, disk: &SimDisk) -> Scrub {
    let (mut scrub, file) = (Scrub::default(), UncachedFile::open(disk, path()).unwrap());
    while !scrub.is_finished() {
        db.scrub(&mut scrub, &file, 5).unwrap();
    }
    scrub
}

fn damaged_pages(db: &Db) -> Vec<PageId> {
    db.damage().iter().map(|error| error.page).collect()
}
