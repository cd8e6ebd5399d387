//! Exclusive creation of objects (create-if-absent).
//!
//! Most object storage supports conditional writes. Some S3 servers reject the condition, and some ignore it. Until a
//! server has shown that it honours the condition, the client checks that the object is absent, writes it, and reads it
//! back after a pause. The last of several concurrent writers then wins. The same fallback applies to directories on
//! file systems without hard links.

use std::io;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use bytes::Bytes;
use object_store::{Error, ObjectStore as _, PutMode, PutPayload};

use super::directory::make_folders;
use super::error::Cause;
use super::requests::RequestKind;
use super::retry::THROTTLED_WRITE_PAUSE;
use super::{Created, Store, StoreError};
use crate::layout::Name;

/// How long to wait for concurrent writes to finish if the storage has no conditional writes.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// How often creation is attempted. A retry is needed when the storage reports a conflict with a concurrent writer, but
/// that writer's object cannot be read yet.
const ATTEMPTS: usize = 5;
const PAUSE: Duration = Duration::from_millis(100);

/// The result of a conditional write.
enum ConditionalPut {
    Written,
    /// The object already exists.
    Conflict,
    /// The write failed with an error that may mean that the storage does not support conditional writes.
    Unsupported(Error),
}

impl Store {
    /// Creates an object unless it exists. `content` must differ from what any other writer would store. If a response
    /// is lost and the request is retried, the content is the only way to recognize that this call created the object.
    ///
    /// # Errors
    /// A request to the object storage failed.
    pub async fn create(&self, name: &Name, content: Bytes) -> Result<Created, StoreError> {
        if let (Name::Manifest, Some(directory)) = (name, &self.directory) {
            // Try again to create the archive's folders. The attempt when the archive was opened may have failed, for
            // example because the disk was full.
            make_folders(directory);
        }

        match self.create_once(name, &content).await {
            Err(error) if error.is_throttled() => tokio::time::sleep(THROTTLED_WRITE_PAUSE).await,
            result => return result,
        }
        self.create_once(name, &content).await
    }

    async fn create_once(&self, name: &Name, content: &Bytes) -> Result<Created, StoreError> {
        for _ in 0..ATTEMPTS {
            let stored = if self.has_conditional_writes.load(Relaxed) {
                self.write_conditionally(name, content).await?
            } else {
                self.write_and_read_back(name, content).await?
            };
            match stored {
                Some(stored) if stored == *content => return Ok(Created::Ours),
                Some(stored) => return Ok(Created::Theirs(stored)),
                None => tokio::time::sleep(PAUSE).await,
            }
        }

        let contradiction = "the object can be neither created nor found".to_owned();
        Err(self.failed("create", name)(Cause::Contradicted(contradiction)))
    }

    /// Creates an object on storage that honours conditions. Returns what the object then holds, if that is known.
    async fn write_conditionally(&self, name: &Name, content: &Bytes) -> Result<Option<Bytes>, StoreError> {
        match self.put_if_absent(name, content).await? {
            ConditionalPut::Written => Ok(Some(content.clone())),
            ConditionalPut::Conflict => self.find_object(name).await,
            // A directory is assumed to have hard links until this happens.
            ConditionalPut::Unsupported(_) if self.directory.is_some() => {
                self.has_conditional_writes.store(false, Relaxed);
                Ok(None)
            }
            ConditionalPut::Unsupported(error) => Err(self.failed("create", name)(error)),
        }
    }

    /// Like [`Self::write_conditionally`], but for any storage. It also finds out whether conditions are honoured.
    async fn write_and_read_back(&self, name: &Name, content: &Bytes) -> Result<Option<Bytes>, StoreError> {
        if let Some(found) = self.find_object(name).await? {
            return Ok(Some(found));
        }

        let has_seen_conflict = match self.put_if_absent(name, content).await? {
            ConditionalPut::Conflict => true,
            // Provoke a conflict. A storage may refuse a rapid second write with any error, which shows nothing.
            ConditionalPut::Written => {
                matches!(self.put_if_absent(name, content).await, Ok(ConditionalPut::Conflict))
            }
            ConditionalPut::Unsupported(_) => {
                self.overwrite(name, content.clone()).await?;
                false
            }
        };

        if has_seen_conflict {
            self.has_conditional_writes.store(true, Relaxed);
        } else {
            tokio::time::sleep(SETTLE_TIME).await;
        }
        self.find_object(name).await
    }

    async fn put_if_absent(&self, name: &Name, content: &Bytes) -> Result<ConditionalPut, StoreError> {
        let payload = PutPayload::from(content.clone());
        self.count_local(RequestKind::Put);
        match self.objects.put_opts(&self.path(name), payload, PutMode::Create.into()).await {
            Ok(_) => Ok(ConditionalPut::Written),
            Err(Error::AlreadyExists { .. } | Error::Precondition { .. }) => Ok(ConditionalPut::Conflict),
            Err(error) if is_unsupported(&error) || self.directory.is_some() && has_no_links(&error) => {
                Ok(ConditionalPut::Unsupported(error))
            }
            Err(error) => Err(self.failed("create", name)(error)),
        }
    }
}

/// Returns whether the error may mean that the server does not support conditional writes. A false positive is
/// harmless: an error with another cause is reported, or occurs again on the unconditional write that follows.
fn is_unsupported(error: &Error) -> bool {
    let text = types::error_chain(error);
    matches!(error, Error::NotImplemented { .. })
        || ["status code: 400", "status code: 501"].iter().any(|status| text.contains(status))
}

/// Whether the error means that the file system has no hard links, which exclusive creation needs. exFAT, some network
/// shares and mounted buckets lack them.
fn has_no_links(error: &Error) -> bool {
    use io::ErrorKind::{InvalidInput, PermissionDenied, TooManyLinks, Unsupported};
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |cause| cause.source());
    let mut reasons = causes.filter_map(|cause| cause.downcast_ref::<io::Error>());
    reasons
        .any(|reason| matches!(reason.kind(), InvalidInput | PermissionDenied | TooManyLinks | Unsupported))
}

#[cfg(test)]
mod tests {
    use std::fmt;
    use std::sync::Arc;

    use futures_util::stream::BoxStream;
    use object_store::memory::InMemory;
    use object_store::path::Path;
    use object_store::{
        CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
        PutMultipartOptions, PutOptions, PutResult, Result,
    };

    use super::*;

    /// Simulates a file system without hard links, such as exFAT.
    #[derive(Debug)]
    struct Linkless(InMemory);

    impl fmt::Display for Linkless {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            self.0.fmt(f)
        }
    }

    #[async_trait::async_trait]
    impl ObjectStore for Linkless {
        async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
            match options.mode {
                PutMode::Create => {
                    let source = Box::new(io::Error::from(io::ErrorKind::PermissionDenied));
                    Err(Error::Generic { store: "LocalFileSystem", source })
                }
                _ => self.0.put_opts(path, payload, options).await,
            }
        }

        async fn put_multipart_opts(
            &self,
            path: &Path,
            options: PutMultipartOptions,
        ) -> Result<Box<dyn MultipartUpload>> {
            self.0.put_multipart_opts(path, options).await
        }

        async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
            self.0.get_opts(path, options).await
        }

        fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
            self.0.delete_stream(paths)
        }

        fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
            self.0.list(prefix)
        }

        async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
            self.0.list_with_delimiter(prefix).await
        }

        async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
            self.0.copy_opts(from, to, options).await
        }
    }

    #[tokio::test(start_paused = true)]
    async fn creation_works_without_hard_links() {
        let store = Store {
            objects: Arc::new(Linkless(InMemory::new())),
            directory: Some("stick".into()),
            ..Store::in_memory()
        };
        let name = Name::Line(1);
        assert_eq!(store.create(&name, "ours".into()).await.unwrap(), Created::Ours);
        assert_eq!(store.create(&name, "late".into()).await.unwrap(), Created::Theirs("ours".into()));
        // Simulate another member's first attempt.
        store.has_conditional_writes.store(true, Relaxed);
        assert_eq!(store.create(&name, "later".into()).await.unwrap(), Created::Theirs("ours".into()));
    }
}
