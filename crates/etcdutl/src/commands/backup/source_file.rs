//! A file from which old values are read: a snapshot, which may be compressed, or the database of a stopped member.

use std::path::Path;

use cli::progress::Watched;
use cli::{FlagSpec, Kind};
use history::Snapshot;

use crate::commands::restore::SECTOR_BYTES;
use crate::compressed::Decompressed;
use crate::failure::Failure;
use crate::files::refused;

pub const SKIP_HASH_CHECK: FlagSpec = FlagSpec::new(
    "skip-hash-check",
    Kind::Bool,
    "accept a copy of member/snap/db as a snapshot. It has no checksum, so damage to its values is not detected",
);

pub struct SourceFile {
    name: String,
    pub(super) file: Decompressed,
    pub(super) metadata: std::fs::Metadata,
}

impl SourceFile {
    pub fn open(path: &str) -> Result<Self, Failure> {
        let file = Decompressed::open(Path::new(path))?;
        let metadata = file.path.metadata().map_err(refused("stat", &file.path))?;
        if !metadata.is_file() || metadata.len() == 0 {
            return Err(Failure::error(format!(
                "{path} is empty or not a file: name a file from `etcdctl snapshot save`"
            )));
        }
        Ok(Self { name: path.to_owned(), file, metadata })
    }

    /// Verifies the file and opens it for a search. The result must not outlive this value.
    pub fn read(&self, may_lack_checksum: bool) -> Result<Snapshot, Failure> {
        let _progress = Watched::start("verifying", 0, || 0);
        self.verify(may_lack_checksum)?;
        Snapshot::open(&self.file.path, &self.name).map_err(Failure::error)
    }

    pub(super) fn has_checksum(&self) -> bool {
        !self.metadata.len().is_multiple_of(SECTOR_BYTES)
    }

    pub(super) fn verify(&self, may_lack_checksum: bool) -> Result<(), Failure> {
        let path = &self.file.path;
        let problem = match self.has_checksum() {
            false if may_lack_checksum => return Ok(()),
            false => {
                "has no SHA-256 checksum: if it is a whole copy of a stopped member's database, pass --skip-hash-check"
            }
            true if trial::offline::has_valid_hash(path).map_err(refused("read", path))? => return Ok(()),
            true => {
                "has no valid SHA-256 checksum: copy it again, or use another file from `etcdctl snapshot save`"
            }
        };
        Err(Failure::error(format!("{} {problem}", self.name)))
    }
}
