//! Access to the objects of an archive by [`Name`], in object storage or in a directory.
//!
//! Callers can rely on these rules, whatever the server or a proxy in front of it does:
//! - A listing is complete and sorted. See `list`.
//! - An object is reported as missing or oversized, or returned with a broken structure, only if the storage has
//!   confirmed that. See `response` and `confirm`.
//! - Any other bad response is retried, and ends as a [`StoreError`] that says nothing about the archive.
//! - A read takes no more memory than its object can legitimately hold. See `download`.

mod azure;
mod clock;
mod confirm;
mod create;
mod dial;
mod directory;
mod download;
mod error;
mod gcs;
mod http;
mod list;
mod location;
mod open;
mod requests;
mod response;
mod retry;
mod s3;
mod sending;
mod settings;
mod transport;
mod unfinished;
mod upload;
mod values;
mod xml;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use object_store::client::HttpClient;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt as _, PutPayload};

use self::error::Cause;
use self::list::ListingOrder;
use self::open::{Pages, Storage};
use self::requests::{Counters, RequestKind};
use self::retry::THROTTLED_WRITE_PAUSE;
use self::transport::Transport;
use crate::age::Identity;
use crate::layout::Name;

pub use clock::ClockReading;
pub use error::StoreError;
pub use list::Listed;
pub use location::{check_url, display_url};
pub use open::{Missing, OpenError};
pub use requests::Requests;
pub use retry::Retries;
pub use upload::Upload;

/// A client for the archive at one URL. Clones share connections.
#[derive(Clone, Debug)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    /// The same client as `objects`, through the interface for paginated listings. `None` if the archive is in a
    /// directory or in memory.
    pages: Option<Arc<dyn Pages>>,
    prefix: Path,
    url: String,
    /// The path of the archive, if it is a directory.
    directory: Option<PathBuf>,
    /// Whether the storage is known to support conditional writes.
    has_conditional_writes: Arc<AtomicBool>,
    order: Arc<ListingOrder>,
    retries: Retries,
    identities: Arc<[Identity]>,
    counters: Arc<Counters>,
}

/// The result of [`Store::create`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Created {
    /// This call created the object.
    Ours,
    /// Another writer created the object first, with this content.
    Theirs(Bytes),
}

impl Store {
    /// Opens the archive at `url`. `variable` reads the environment. This sends no request, but it reads files and may block.
    /// Failed requests are retried for seconds.
    ///
    /// # Errors
    /// The URL is invalid, credentials are missing or malformed, or a file cannot be read.
    pub fn open(
        url: &str,
        missing: Missing,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, OpenError> {
        Self::open_with(url, missing, variable, Retries::Brief)
    }

    /// Like [`Self::open`], but for command-line tools: once the server has answered a request, failed requests are
    /// retried for minutes instead of seconds. The relative path of an existing directory needs no leading `./`.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub fn open_patient(
        url: &str,
        missing: Missing,
        variable: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Self, OpenError> {
        // Any other bare name may lack its `s3://`, and must not become a local directory.
        let bare = std::path::Path::new(values::trim(url));
        let relative = (bare.is_relative() && bare.is_dir()).then(|| format!("./{}", bare.display()));
        Self::open_with(relative.as_deref().unwrap_or(url), missing, variable, Retries::Patient)
    }

    /// Like [`Self::open`], but with a choice of how long failed requests are retried.
    ///
    /// # Errors
    /// As for [`Self::open`].
    pub fn open_with(
        url: &str,
        missing: Missing,
        variable: &dyn Fn(&str) -> Option<String>,
        retries: Retries,
    ) -> Result<Self, OpenError> {
        let counters = Arc::<Counters>::default();
        let connect =
            |access| HttpClient::new(Transport::new(access, retries.response_timeout(), counters.clone()));
        let storage = open::open_url(url, missing, variable, retries, &connect)?;
        Ok(Self { retries, counters, ..Self::at(storage, display_url(url)) })
    }

    /// An archive in memory, for tests.
    pub fn in_memory() -> Self {
        let objects = Arc::new(object_store::memory::InMemory::new());
        Self::at(
            Storage { objects, pages: None, prefix: Path::default(), directory: None },
            "memory".to_owned(),
        )
    }

    fn at(Storage { objects, pages, prefix, directory }: Storage, url: String) -> Self {
        let has_conditional_writes = Arc::new(pages.is_none().into());
        Self {
            objects,
            pages,
            prefix,
            url,
            directory,
            has_conditional_writes,
            order: Arc::default(),
            retries: Retries::Brief,
            identities: Arc::default(),
            counters: Arc::default(),
        }
    }

    /// Sets the private keys that decrypt the archive.
    #[must_use]
    pub fn with_identities(self, identities: Vec<Identity>) -> Self {
        Self { identities: identities.into(), ..self }
    }

    /// Returns the private keys that decrypt the archive.
    pub fn identities(&self) -> &[Identity] {
        &self.identities
    }

    /// The URL without its parameters.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// How many requests this store and its clones have made. For object storage these are the HTTP requests that got a
    /// response, including retries; for a directory they are operations.
    pub fn requests(&self) -> Requests {
        self.counters.totals()
    }

    pub(crate) fn is_directory(&self) -> bool {
        self.directory.is_some()
    }

    /// Returns the last reading of the storage's clock. A directory has none: its files are dated by their writer.
    pub fn clock(&self) -> Option<ClockReading> {
        self.counters.clock.last()
    }

    /// Counts an operation on a directory or an in-memory archive. For object storage this does nothing, because the
    /// HTTP transport counts the requests.
    fn count_local(&self, kind: RequestKind) {
        if self.pages.is_none() {
            self.counters.add(kind);
        }
    }

    fn path(&self, name: &Name) -> Path {
        name.to_string().split('/').fold(self.prefix.clone(), |path, part| path.join(part))
    }

    fn failed<'a, C: Into<Cause>>(
        &'a self,
        action: &'static str,
        object: impl ToString + 'a,
    ) -> impl FnOnce(C) -> StoreError + 'a {
        move |cause| StoreError {
            url: self.url.clone(),
            action,
            object: object.to_string(),
            cause: Box::new(cause.into()),
        }
    }

    /// Writes an object, replacing any existing one.
    ///
    /// # Errors
    /// A request to the object storage failed.
    pub async fn put(&self, name: &Name, content: Bytes) -> Result<(), StoreError> {
        match self.overwrite(name, content.clone()).await {
            Err(error) if error.is_throttled() => tokio::time::sleep(THROTTLED_WRITE_PAUSE).await,
            result => return result,
        }
        self.overwrite(name, content).await
    }

    async fn overwrite(&self, name: &Name, content: Bytes) -> Result<(), StoreError> {
        self.count_local(RequestKind::Put);
        let stored = self.objects.put(&self.path(name), PutPayload::from(content)).await;
        stored.map(drop).map_err(self.failed("write", name))
    }

    /// Deletes an object. It is not an error if the object does not exist.
    ///
    /// # Errors
    /// A request to the object storage failed.
    pub async fn delete(&self, name: &Name) -> Result<(), StoreError> {
        let attempt = || async move {
            self.count_local(RequestKind::Delete);
            match self.objects.delete(&self.path(name)).await {
                Ok(()) => Ok(()),
                Err(error) => Err(self.confirm_failure("delete", name, error).await),
            }
        };
        match self.until_consistent(attempt).await {
            Err(error) if error.is_missing() => Ok(()),
            result => result,
        }
    }

    /// Removes abandoned uploads if the archive is a directory. In a bucket, a lifecycle rule must remove them.
    pub(crate) async fn remove_unfinished(&self) {
        if let Some(directory) = self.directory.clone() {
            let _ = tokio::task::spawn_blocking(move || unfinished::remove(&directory)).await;
        }
    }
}
