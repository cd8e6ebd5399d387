//! Restores a point of the cluster's archive on the machine that runs etcdctl.
//!
//! A member only passes the stored objects on. It therefore needs no memory for a second database, the private key never
//! leaves this process, and etcdctl needs no credentials for the object storage.

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::path::Path;

use backup::age::Identity;
use backup::layout::Name;
use backup::store::{Missing, Store};
use backup::{Moment, Target};
use cli::Flags;
use cli::progress::Watched;
use client::Client;
use client::proto::retcdpb::BackupReadRequest;
use client::proto::retcdpb::backup_read_request::Reply;
use history::Database;
use types::os_reason;

use super::failed;
use super::past::open_pages;
use crate::failure::Failure;

/// Reads the private keys from the file that `--identity` names. Returns an empty list if the flag is empty.
pub fn read_identities(file: &str) -> Result<Vec<Identity>, Failure> {
    if file.is_empty() {
        return Ok(Vec::new());
    }
    let invalid = |reason: String| Failure::arguments(format!("--identity {file}: {reason}"));
    let text = textfile::read(file).map_err(|error| invalid(os_reason(&error)))?;
    Identity::read_all(&text).map_err(|error| invalid(error.to_string()))
}

pub struct LocalReplay {
    pub identities: Vec<Identity>,
    pub scratch_parent: String,
    pub allows_unverified: bool,
}

impl LocalReplay {
    pub fn from_flags(flags: &Flags) -> Result<Self, Failure> {
        Ok(Self {
            identities: read_identities(&flags.text("identity"))?,
            scratch_parent: flags.text("scratch-dir"),
            allows_unverified: flags.given_bool("allow-unverified").unwrap_or_default(),
        })
    }

    /// Restores the point `wanted` in `dir`, and returns its timeline too. Returns `None` if the member is too old to
    /// send objects.
    pub async fn restore(
        &self,
        client: &Client,
        wanted: &BackupReadRequest,
        dir: &Path,
    ) -> Result<Option<(Database, u64)>, Failure> {
        let archive = dir.join("archive");
        let Some((store, line, target)) = self.download(client, wanted, &archive).await? else {
            return Ok(None);
        };

        let _progress = Watched::start("restoring", 0, || 0);
        let catalog = store.catalog().await.map_err(failed)?;
        let plan = catalog.plan(target, Some(line)).map_err(failed)?;

        let database =
            Database::restore(&store, catalog, plan, &dir.join("db"), self.allows_unverified).await?;
        fs::remove_dir_all(&archive).map_err(failed)?;
        Ok(Some((database, line)))
    }

    /// Downloads the objects that restore `wanted`, as an archive in `dir`. Returns their timeline too, and the target in it.
    pub async fn download(
        &self,
        client: &Client,
        wanted: &BackupReadRequest,
        dir: &Path,
    ) -> Result<Option<(Store, u64, Target)>, Failure> {
        let _progress = Watched::start("downloading the archive", 0, || 0);
        let place = dir.display();
        let unwritable = |error| {
            failed(format!("cannot write to {place}: {}. Choose another --scratch-dir", os_reason(&error)))
        };
        let mut pages = open_pages(client, wanted, Reply::Objects).await?;
        let mut found = None;
        while let Some(page) = pages.message().await.map_err(client::Error::from)? {
            // Validate the object name that the member sent before using it as a file path.
            let Some(name) = Name::parse(&page.object) else { return Ok(None) };
            if self.identities.is_empty() && matches!(name, Name::Full(full) if full.encrypted) {
                return Err(failed("the archive is encrypted: pass its private key with --identity"));
            }

            let path = dir.join(name.to_string());
            fs::create_dir_all(path.parent().unwrap_or(dir)).map_err(unwritable)?;
            history::require_space(dir)?;
            let mut file = OpenOptions::new().create(true).append(true).open(path).map_err(unwritable)?;
            file.write_all(&page.data).map_err(unwritable)?;

            if let Name::Full(full) = name {
                found = Some((full.line, page.mark_index));
            }
        }

        let Some((line, mark_index)) = found else { return Ok(None) };
        let target = match *wanted {
            BackupReadRequest { revision: revision @ 1.., .. } => Target::Revision(revision),
            BackupReadRequest { time: time @ 1.., .. } => Target::Time(Moment(time)),
            _ => Target::Index(mark_index),
        };

        let url = url::Url::from_file_path(std::path::absolute(dir).map_err(failed)?)
            .expect("the path is absolute");
        let store = Store::open(url.as_str(), Missing::Refused, &|_| None).map_err(failed)?;
        Ok(Some((store.with_identities(self.identities.clone()), line, target)))
    }
}
