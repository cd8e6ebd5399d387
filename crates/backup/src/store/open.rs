//! Opens the bucket or directory that an archive URL names.

use std::path::PathBuf;
use std::sync::Arc;

use object_store::ObjectStore;
use object_store::list::PaginatedListStore;
use object_store::local::LocalFileSystem;
use object_store::path::Path;

use super::location::{self, Location, Service};
use super::retry::Retries;
use super::settings::{Connect, Settings, Variable};
use super::{azure, directory, gcs, s3};

/// Why an archive URL cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The URL is malformed.
    #[error(
        "{url}: {reason}; it should look like s3://bucket/path, gs://bucket/path, az://container/path, /path or ./path"
    )]
    Url {
        /// The archive URL, without secrets.
        url: String,
        /// What is wrong with the URL.
        reason: String,
    },
    /// The URL has an unknown parameter.
    #[error("{url}: there is no parameter {name}; {scheme}:// takes {known}")]
    Parameter {
        /// The archive URL, without secrets.
        url: String,
        /// The name of the parameter.
        name: String,
        /// The URL scheme.
        scheme: &'static str,
        /// The parameters that this scheme supports.
        known: String,
    },
    /// No credentials were found.
    #[error(
        "{url}: there are no credentials: set {variables}, or add instance-credentials=true to the URL to use the IAM role or \
         managed identity of this machine"
    )]
    Credentials {
        /// The archive URL, without secrets.
        url: String,
        /// The environment variables to set.
        variables: &'static str,
    },
    /// The directory is missing or inaccessible.
    #[error("{}: {}", .path.display(), types::os_reason(source))]
    Directory {
        /// The directory.
        path: PathBuf,
        /// The error from the operating system.
        source: std::io::Error,
    },
    /// The TLS settings cannot be loaded.
    #[error("{url}: {source}")]
    Tls {
        /// The archive URL, without secrets.
        url: String,
        /// The TLS error.
        source: tls::SetupError,
    },
    /// Another setting is invalid.
    #[error("{url}: {reason}")]
    Other {
        /// The archive URL, without secrets.
        url: String,
        /// What is wrong with the setting.
        reason: String,
    },
}

/// What to do if the archive's directory does not exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    /// Create it. Writers use this.
    Made,
    /// Fail. Readers use this.
    Refused,
}

/// A storage client, and the archive's path within the storage.
pub(super) struct Storage {
    pub objects: Arc<dyn ObjectStore>,
    /// The same client as `objects`, through the interface for paginated listings. `None` if the archive is in a
    /// directory or in memory.
    pub pages: Option<Arc<dyn Pages>>,
    pub prefix: Path,
    pub directory: Option<PathBuf>,
}

/// An object storage client that lists objects page by page, in ascending order.
pub(super) trait Pages: PaginatedListStore + std::fmt::Debug {}
impl<T: PaginatedListStore + std::fmt::Debug> Pages for T {}

pub(super) fn open_url(
    url: &str,
    missing: Missing,
    variable: Variable<'_>,
    retries: Retries,
    connect: Connect<'_>,
) -> Result<Storage, OpenError> {
    let url = match location::parse(url)? {
        Location::Directory(path) => return in_directory(path, missing),
        Location::Bucket(url) => url,
    };
    let settings = Settings { url: &url, variable, retries, connect };
    let prefix = url.prefix.clone();
    Ok(match url.service {
        Service::S3 => in_bucket(s3::build(&settings)?, prefix),
        Service::Gcs => in_bucket(gcs::build(&settings)?, prefix),
        Service::Azure => in_bucket(azure::build(&settings)?, prefix),
    })
}

fn in_bucket(client: impl ObjectStore + Pages, prefix: Path) -> Storage {
    let client = Arc::new(client);
    Storage { objects: client.clone(), pages: Some(client), prefix, directory: None }
}

fn in_directory(path: PathBuf, missing: Missing) -> Result<Storage, OpenError> {
    let failed = |source| OpenError::Directory { path: path.clone(), source };
    match missing {
        Missing::Made => directory::make(&path).map_err(failed)?,
        Missing::Refused => drop(std::fs::read_dir(&path).map_err(failed)?),
    }
    let objects = LocalFileSystem::new_with_prefix(&path)
        .map_err(|error| OpenError::Other { url: path.display().to_string(), reason: error.to_string() })?;
    let objects = Arc::new(objects.with_fsync(true));
    Ok(Storage { objects, pages: None, prefix: Path::default(), directory: Some(path) })
}

#[cfg(test)]
mod tests;
