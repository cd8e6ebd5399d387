//! Reads objects. A download that breaks off is resumed where it stopped.
//!
//! `object_store` resumes only a few times, and only shortly after a download began. That is not enough for a full backup.
//!
//! An object that is read into memory is given up as soon as it exceeds what retcd can have written: see [`max_bytes`].

use std::fs::File;
use std::io::{self, Read as _};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::{GetOptions, GetRange, GetResult, GetResultPayload, ObjectMeta, ObjectStoreExt as _};

use super::error::Cause;
use super::requests::RequestKind;
use super::{Store, StoreError};
use crate::chunk;
use crate::layout::Name;
use crate::merge::MAX_MERGED_BYTES;

/// The maximum number of consecutive attempts to resume a download that deliver no data.
const MAX_FUTILE_RESUMES: usize = 2;
/// The size of the pieces in which a local file is read. `object_store` would switch threads for every 8 KiB.
const FILE_PIECE_BYTES: u64 = 1 << 20;
/// The maximum size of a JSON record. A member's settings are the largest, with 2 kB for each post-quantum key.
const MAX_RECORD_BYTES: u64 = 4 << 20;

impl Store {
    /// Reads a whole object into memory.
    ///
    /// # Errors
    /// A request to the object storage failed, or the object is missing or oversized.
    pub async fn get(&self, name: &Name) -> Result<Bytes, StoreError> {
        self.until_consistent(|| async move {
            let content = self.read(name).await?;
            self.confirm_content(name, &content).await?;
            Ok(content)
        })
        .await
    }

    /// Returns how long ago an object was written, by the storage's clock alone. `None` if the storage does not tell.
    pub(crate) async fn age(&self, name: &Name) -> Result<Option<Duration>, StoreError> {
        let Some(clock) = self.clock() else { return Ok(None) };
        let written = match self.begin_download(name).await {
            Err(error) if error.is_missing() => return Ok(None),
            found => found?.meta.last_modified.timestamp_millis(),
        };

        // A response without `Last-Modified` gives 0. That header is rounded down to a second.
        let Ok(written @ 1..) = u64::try_from(written) else { return Ok(None) };
        Ok(Some(Duration::from_millis(clock.earliest.0.saturating_sub(written + 1000))))
    }

    /// Reads a whole object once. The content is not confirmed.
    pub(super) async fn read(&self, name: &Name) -> Result<Bytes, StoreError> {
        let found = self.begin_download(name).await?;
        let bytes = found.meta.size;
        let mut content = BytesMut::with_capacity(bytes.min(MAX_MERGED_BYTES) as usize);
        let mut download = Download::new(self, name, found);
        while let Some(piece) = download.next().await? {
            content.extend_from_slice(&piece);

            let limit = max_bytes(name, &content);
            if content.len() as u64 > limit {
                self.confirm_size(name, bytes).await?;
                return Err(self.failed("read", name)(Cause::Oversized { bytes, limit }));
            }
        }
        Ok(content.freeze())
    }

    /// Reads an object as a stream.
    ///
    /// # Errors
    /// A request to the object storage failed, or the object does not exist.
    pub async fn stream(
        &self,
        name: &Name,
    ) -> Result<BoxStream<'static, Result<Bytes, StoreError>>, StoreError> {
        let begin = || async move {
            let found = self.begin_download(name).await?;
            self.confirm_size(name, found.meta.size).await?;
            Ok(found)
        };
        let download = Download::new(self, name, self.until_consistent(begin).await?);
        let pieces = stream::try_unfold(download, |mut download| async move {
            Ok(download.next().await?.map(|piece| (piece, download)))
        });
        Ok(pieces.boxed())
    }

    async fn begin_download(&self, name: &Name) -> Result<GetResult, StoreError> {
        self.count_local(RequestKind::Get);
        match self.objects.get(&self.path(name)).await {
            Ok(found) => Ok(found),
            Err(error) => Err(self.confirm_failure("read", name, error).await),
        }
    }
}

/// Returns the maximum size of the object `name`, whose content begins with `start`.
fn max_bytes(name: &Name, start: &[u8]) -> u64 {
    match name {
        Name::Manifest
        | Name::Line(_)
        | Name::Accepted(_)
        | Name::Mark(_)
        | Name::Shipper { .. }
        | Name::Member(_) => MAX_RECORD_BYTES,
        // The size of a chunk depends on `--max-request-bytes`, but a large chunk is alone in its object.
        Name::Log(_) => MAX_MERGED_BYTES.max(chunk::declared_len(start).unwrap_or_default()),
        // Full backups are streamed, and limited by `Unpack`.
        Name::Full(_) => u64::MAX,
    }
}

struct Download {
    store: Store,
    name: Name,
    object: ObjectMeta,
    body: BoxStream<'static, object_store::Result<Bytes>>,
    received: u64,
}

impl Download {
    fn new(store: &Store, name: &Name, found: GetResult) -> Self {
        let object = found.meta.clone();
        let body = match found.payload {
            GetResultPayload::File(file, _) => read_file(file, object.size),
            GetResultPayload::Stream(body) => body,
        };
        Self { store: store.clone(), name: name.clone(), object, body, received: 0 }
    }

    async fn next(&mut self) -> Result<Option<Bytes>, StoreError> {
        let piece = self.next_piece().await;
        piece.map_err(self.store.failed("read", &self.name))
    }

    async fn next_piece(&mut self) -> object_store::Result<Option<Bytes>> {
        // Resume only if the object has an ETag. Without one, the remaining bytes could come from another version of
        // the object.
        let can_resume = self.store.pages.is_some() && self.object.e_tag.is_some();
        let mut resumes = 0;
        loop {
            let error = match self.body.try_next().await {
                Ok(piece) => {
                    self.received += piece.as_ref().map_or(0, |piece| piece.len() as u64);
                    return Ok(piece);
                }
                Err(error) if !can_resume || resumes == MAX_FUTILE_RESUMES => return Err(error),
                Err(error) => error,
            };
            resumes += 1;
            let options =
                GetOptions { range: Some(GetRange::Offset(self.received)), ..GetOptions::default() };
            let rest = self.store.objects.get_opts(&self.object.location, options).await?;
            if rest.meta.e_tag != self.object.e_tag {
                return Err(error);
            }
            self.body = rest.into_stream();
        }
    }
}

/// Reads `len` bytes from a file that has just been opened.
fn read_file(file: File, len: u64) -> BoxStream<'static, object_store::Result<Bytes>> {
    let next_piece = async |(file, remaining): (File, u64)| {
        if remaining == 0 {
            return Ok(None);
        }

        let count = remaining.min(FILE_PIECE_BYTES);
        let reading = tokio::task::spawn_blocking(move || {
            let mut piece = Vec::with_capacity(count as usize);
            (&file).take(count).read_to_end(&mut piece)?;
            if (piece.len() as u64) < count {
                return Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    "the file shrank while it was read",
                ));
            }

            Ok(Some((Bytes::from(piece), (file, remaining - count))))
        });
        reading.await?
    };

    let failed =
        |error: io::Error| object_store::Error::Generic { store: "LocalFileSystem", source: error.into() };
    stream::try_unfold((file, len), next_piece).map_err(failed).boxed()
}
