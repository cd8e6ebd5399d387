//! Remembers which archive the member writes to.
//!
//! A missing mount or an emptied bucket looks like a location for a new archive. The member therefore records the
//! archive's manifest in its data directory, and does not write while the same URL leads to anything else. A different
//! URL is a deliberate change, and replaces the record.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use backup::layout::Name;
use backup::records::{self, DESTINATION_FILE, Manifest};
use backup::store::{Store, StoreError};
use env::{Disk, small_file};
use telemetry::log;

use crate::local_record::{self, UnreadableRecord};

/// The reason why the member cannot write to its archive.
#[derive(Debug, thiserror::Error)]
pub enum DestinationError {
    /// The object storage failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// It is unknown which archive the member has used.
    #[error(transparent)]
    Record(#[from] UnreadableRecord),
    /// The URL no longer leads to the recorded archive.
    #[error(
        "{url} {found}, but this member has written backups there. Check the mount or the bucket. To begin a new archive, \
         change --backup-url, or delete {file} on every member"
    )]
    Lost { url: String, found: &'static str, file: String },
}

/// The file in the data directory that identifies the member's archive.
#[derive(Clone)]
pub struct Destination {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    address: String,
}

impl Destination {
    /// `url` is the member's current `--backup-url`.
    pub fn new(disk: Arc<dyn Disk>, member_dir: &Path, url: &str) -> Self {
        Self { disk, path: member_dir.join(DESTINATION_FILE), address: address(url) }
    }

    fn read(&self) -> Result<Option<records::Destination>, DestinationError> {
        Ok(local_record::read(&*self.disk, &self.path)?)
    }

    /// Returns whether the member has ever used an archive.
    pub fn has_any(&self) -> Result<bool, DestinationError> {
        Ok(self.read()?.is_some())
    }

    /// Returns the recorded manifest of the archive at the current URL, or `None` if nothing is recorded for this URL.
    /// The file is read on each call, so that deleting it takes effect without a restart.
    pub fn expected(&self) -> Result<Option<Manifest>, DestinationError> {
        match self.read()? {
            Some(record) if record.url == self.address => Ok(Some(record.manifest)),
            Some(_) | None => Ok(None),
        }
    }

    /// Records the archive in the data directory. A failure is only logged.
    pub fn remember(&self, manifest: &Manifest) {
        let record = records::Destination { url: self.address.clone(), manifest: manifest.clone() };
        if matches!(self.read(), Ok(Some(stored)) if stored == record) {
            return;
        }

        if let Err(error) = small_file::replace(&*self.disk, &self.path, &records::write(&record)) {
            log::warn!("cannot record which archive this member writes to",
                "path" => self.path.display().to_string(), "error" => types::os_reason(&error));
        }
    }

    /// Returns the error for a URL that leads to no archive.
    pub fn missing(&self) -> DestinationError {
        self.lost("is missing or empty")
    }

    fn lost(&self, found: &'static str) -> DestinationError {
        DestinationError::Lost { url: self.address.clone(), found, file: self.path.display().to_string() }
    }

    /// Calls [`check`](Self::check) with the recorded archive, if there is one.
    pub async fn check_expected(&self, store: &Store) -> Result<(), DestinationError> {
        let Some(expected) = self.expected()? else { return Ok(()) };
        self.check(store, &expected).await
    }

    /// Checks that `store` holds the archive `expected`. If only the manifest is missing, it is written again.
    pub async fn check(&self, store: &Store, expected: &Manifest) -> Result<(), DestinationError> {
        let Some(found) = store.find_object(&Name::Manifest).await? else {
            if store.list("full/", None, 1).await?.is_empty() {
                return Err(self.missing());
            }
            // The archive still has full backups, so only its manifest is missing. A bucket's lifecycle rule may have
            // deleted the manifest first, because it is the oldest object.
            log::warn!("the manifest of the archive was deleted; writing it again", "url" => store.url());
            store.create(&Name::Manifest, records::write(expected)).await?;
            return Ok(());
        };
        match records::read::<Manifest>(&found) {
            Ok(found) if found.archive == expected.archive => Ok(()),
            Ok(_) => Err(self.lost("now holds a different archive")),
            Err(_) => Err(self.lost("has an unreadable retcd-backup.json")),
        }
    }
}

/// Returns the parts of a URL that determine the archive's location.
fn address(url: &str) -> String {
    let (base, query) = url.trim().split_once('?').unwrap_or((url.trim(), ""));
    let base = base.strip_prefix("file://").unwrap_or(base).trim_end_matches('/');
    let is_location = |part: &&str| part.starts_with("endpoint=") || part.starts_with("account=");
    let mut location: Vec<_> = query.split('&').filter(is_location).collect();
    location.sort_unstable();
    if location.is_empty() { base.to_owned() } else { format!("{base}?{}", location.join("&")) }
}

#[cfg(test)]
mod tests {
    use backup::Moment;
    use env::sim::SimDisk;
    use types::ClusterId;

    use super::*;

    fn manifest(archive: &str) -> Manifest {
        Manifest { archive: archive.to_owned(), cluster: ClusterId(7), created: Moment(1) }
    }

    #[test]
    fn a_record_of_format_2_is_read() {
        let destination = Destination::new(Arc::new(SimDisk::new()), Path::new(""), "s3://bucket/path");
        let released = include_bytes!("../tests/data/backup-archive-2.json");
        small_file::replace(&*destination.disk, &destination.path, released).unwrap();
        assert_eq!(destination.expected().unwrap(), Some(manifest("a")));
    }

    #[test]
    fn only_a_different_location_is_a_deliberate_change() {
        for (before, after, is_same) in [
            ("file:///mnt/a", "/mnt/a/", true),
            ("s3://b/p?endpoint=http://x", "s3://b/p?region=r&endpoint=http://x", true),
            ("s3://b/p?endpoint=http://x", "s3://b/p?endpoint=http://y", false),
            ("s3://b/p", "s3://b/q", false),
        ] {
            let disk = Arc::new(SimDisk::new());
            Destination::new(disk.clone(), Path::new(""), before).remember(&manifest("a"));
            assert_eq!(
                Destination::new(disk, Path::new(""), after).expected().unwrap().is_some(),
                is_same,
                "{after}"
            );
        }
    }

    #[tokio::test]
    async fn an_empty_or_different_archive_is_refused() {
        let store = Store::in_memory();
        let ours = manifest("a");
        let destination = Destination::new(Arc::new(SimDisk::new()), Path::new(""), "s3://b/p");
        let refusal = async || destination.check(&store, &ours).await.unwrap_err().to_string();
        assert!(refusal().await.starts_with("s3://b/p is missing or empty"));
        store.put(&Name::Manifest, records::write(&manifest("b"))).await.unwrap();
        assert!(refusal().await.starts_with("s3://b/p now holds a different archive"));
        store.delete(&Name::Manifest).await.unwrap();
        let full = Name::parse("full/20261220T072503.123Z-r5-i9-l1.db.zst").unwrap();
        store.put(&full, "x".into()).await.unwrap();
        destination.check(&store, &ours).await.unwrap();
        assert_eq!(store.get(&Name::Manifest).await.unwrap(), records::write(&ours));
    }

    #[tokio::test]
    async fn an_unreadable_record_does_not_allow_a_new_archive() {
        let disk = SimDisk::new();
        let destination = Destination::new(Arc::new(disk.clone()), Path::new(""), "s3://b/p");
        destination.remember(&manifest("a"));
        disk.fail_reads(&destination.path, 0..1);

        let checked = destination.check_expected(&Store::in_memory()).await;
        assert!(matches!(checked, Err(DestinationError::Record(_))), "{checked:?}");
        assert!(destination.has_any().is_err());
    }
}
