//! A file from which old values are read: a snapshot, which may be compressed, or the database of a stopped member.

use std::path::Path;

use backup::snapshot_file::{Layout, SnapshotFile, Verdict};
use cli::progress::Watched;
use cli::{FlagSpec, Kind};
use history::Snapshot;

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
    pub(super) content: SnapshotFile,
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

        let content = SnapshotFile::open(&file.path).map_err(refused("open", &file.path))?;
        Ok(Self { name: path.to_owned(), file, content, metadata })
    }

    /// Verifies the file and opens it for a search. The result must not outlive this value.
    pub fn read(&self, may_lack_checksum: bool) -> Result<Snapshot, Failure> {
        let _progress = Watched::start("verifying", 0, || 0);
        self.verify(may_lack_checksum)?;
        Snapshot::open(&self.file.path, &self.name).map_err(Failure::error)
    }

    pub(super) fn verify(&self, may_lack_checksum: bool) -> Result<(), Failure> {
        if self.content.verify().map_err(refused("read", &self.file.path))? == Verdict::Valid {
            return Ok(());
        }

        let problem = match self.content.layout() {
            Layout::WithoutChecksum if may_lack_checksum => return Ok(()),
            Layout::WithoutChecksum => {
                "has no SHA-256 checksum: if it is a whole copy of a stopped member's database, pass --skip-hash-check"
            }
            Layout::WithChecksum | Layout::Irregular => {
                "has no valid SHA-256 checksum: copy it again, or use another file from `etcdctl snapshot save`"
            }
        };
        Err(Failure::error(format!("{} {problem}", self.name)))
    }
}
