//! Multipart uploads, for objects that are too large to be held in memory.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _};
use object_store::{MultipartUpload, ObjectStoreExt as _, PutMultipartOptions};

use super::requests::RequestKind;
use super::retry::PartRetries;
use super::{Store, StoreError};
use crate::layout::Name;

/// The size of every part except the last. The parts must be equal, because Cloudflare R2 refuses unequal ones. S3
/// allows up to 10,000 parts of at least 5 MiB each.
const PART_BYTES: usize = 16 << 20;
/// A directory may be on the WAL's disk, so each part is small, and is passed to the disk before the next one.
const DIRECTORY_PART_BYTES: usize = 1 << 20;

impl Store {
    /// Starts a multipart upload.
    ///
    /// # Errors
    /// A request to the object storage failed.
    pub async fn upload(&self, name: Name) -> Result<Upload, StoreError> {
        self.count_local(RequestKind::Put);
        let options = PutMultipartOptions::default().with_retry_policy(Arc::new(PartRetries));
        let parts = self.objects.put_multipart_opts(&self.path(&name), options).await;
        let parts = parts.map_err(self.failed("write", &name))?;
        Ok(Upload { store: self.clone(), name, parts: Some(parts), waiting: Vec::new(), written: 0 })
    }
}

/// The timeout for aborting an upload. If the abort fails, the bucket's lifecycle rules must clean up.
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);

/// A multipart upload. The object becomes visible when the upload is finished. Dropping an unfinished upload aborts it.
#[derive(Debug)]
pub struct Upload {
    store: Store,
    name: Name,
    /// `None` once the upload is completed or aborted.
    parts: Option<Box<dyn MultipartUpload>>,
    waiting: Vec<u8>,
    written: u64,
}

impl Upload {
    /// Appends bytes, and waits until all complete parts are uploaded.
    ///
    /// # Errors
    /// A request to the object storage failed. The caller should [abort](Self::abort) the upload.
    pub async fn write(&mut self, mut bytes: &[u8]) -> Result<(), StoreError> {
        let part_bytes = if self.store.directory.is_some() { DIRECTORY_PART_BYTES } else { PART_BYTES };
        while let Some((end_of_part, rest)) = bytes.split_at_checked(part_bytes - self.waiting.len()) {
            self.waiting.extend_from_slice(end_of_part);
            self.flush().await?;
            bytes = rest;
        }
        self.waiting.extend_from_slice(bytes);
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), StoreError> {
        let part = std::mem::take(&mut self.waiting);
        let Some(parts) = &mut self.parts else { return Ok(()) };
        self.written += part.len() as u64;
        parts.put_part(part.into()).await.map_err(self.store.failed("write", &self.name))?;

        if let Some(root) = &self.store.directory {
            super::directory::write_out(root, &self.name).await;
        }
        Ok(())
    }

    /// Uploads all pieces, finishes the upload, and returns the object's size.
    ///
    /// # Errors
    /// A request to the object storage failed, or the stream returned an error. The upload is aborted.
    pub async fn take<P: AsRef<[u8]>, E: From<StoreError>>(
        mut self,
        mut pieces: impl Stream<Item = Result<P, E>> + Unpin,
    ) -> Result<u64, E> {
        while let Some(piece) = pieces.next().await {
            let written = match piece {
                Ok(piece) => self.write(piece.as_ref()).await.map_err(E::from),
                Err(error) => Err(error),
            };
            if let Err(error) = written {
                self.abort().await;
                return Err(error);
            }
        }
        Ok(self.finish().await?)
    }

    /// Finishes the upload, and returns the object's size.
    ///
    /// # Errors
    /// A request to the object storage failed. The upload is aborted.
    pub async fn finish(mut self) -> Result<u64, StoreError> {
        let (finished, written) = (self.complete().await, self.written);
        if finished.is_err() {
            self.abort().await;
        }
        finished.map(|()| written)
    }

    async fn complete(&mut self) -> Result<(), StoreError> {
        if !self.waiting.is_empty() {
            self.flush().await?;
        }
        let Some(parts) = &mut self.parts else { return Ok(()) };
        if let Err(error) = parts.complete().await {
            // If only the response was lost, the retry fails although the bucket has the object.
            let is_stored = self.store.pages.is_some()
                && self
                    .store
                    .objects
                    .head(&self.store.path(&self.name))
                    .await
                    .is_ok_and(|found| found.size == self.written);
            if !is_stored {
                return Err(self.store.failed("write", &self.name)(error));
            }
        }

        self.parts = None;
        Ok(())
    }

    /// Aborts the upload, and discards its parts.
    pub async fn abort(mut self) {
        if let Some(mut parts) = self.parts.take() {
            let _ = tokio::time::timeout(ABORT_TIMEOUT, parts.abort()).await;
        }
    }
}

impl Drop for Upload {
    /// Aborts an unfinished upload, because the provider charges for its stored parts until it is aborted.
    fn drop(&mut self) {
        if let (Some(mut parts), Ok(runtime)) = (self.parts.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(async move { tokio::time::timeout(ABORT_TIMEOUT, parts.abort()).await });
        }
    }
}
