//! Confirms bad news about an object with a listing, because it may come from a proxy instead of the storage.
//!
//! | The response | Is believed if |
//! |---|---|
//! | 404 with the storage's code for a missing object | Always |
//! | Another 404 | The listing lacks the object |
//! | Content that does not look like what the name promises | The listing has its size, and a second read is equal |
//! | More content than the object can hold | The listing has its size |
//! | The start of a stream, whose content cannot be checked yet | The listing has its size |
//!
//! Otherwise the operation is repeated, and finally fails like any other outage. A directory needs no confirmation.

use backon::Retryable as _;
use bytes::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny};

use super::error::{Cause, response_body};
use super::{Store, StoreError, xml};
use crate::chunk;
use crate::layout::Name;
use crate::records::{self, Line, Manifest, Mark, RecordError, Renewal};

/// The error codes for a missing object: that of S3 and Google Cloud Storage, and that of Azure.
const MISSING_CODES: [&str; 2] = ["NoSuchKey", "BlobNotFound"];

impl Store {
    /// Runs `attempt`, and repeats it for as long as any other request while its responses contradict each other.
    pub(super) async fn until_consistent<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        attempt: impl Fn() -> F,
    ) -> Result<T, StoreError> {
        let is_contradicted = |error: &StoreError| matches!(*error.cause, Cause::Contradicted(_));
        attempt.retry(self.retries.pauses()).sleep(tokio::time::sleep).when(is_contradicted).await
    }

    /// Returns the error for a failed read or deletion. It says that the object is missing only if that is confirmed.
    pub(super) async fn confirm_failure(
        &self,
        action: &'static str,
        name: &Name,
        error: object_store::Error,
    ) -> StoreError {
        if !matches!(error, object_store::Error::NotFound { .. }) {
            return self.failed(action, name)(error);
        }

        let has_code = |body| xml::element(body, "Code").is_some_and(|code| MISSING_CODES.contains(&&*code));
        if response_body(&error).is_none_or(has_code) {
            return self.failed(action, name)(Cause::Missing);
        }

        let cause = match self.listed_size(name).await {
            Ok(None) => Cause::Missing,
            Ok(Some(_)) => Cause::Contradicted("the response is 404, but the object is listed".to_owned()),
            Err(error) => return error,
        };
        self.failed(action, name)(cause)
    }

    /// Fails unless the stored object has as many bytes as a response.
    pub(super) async fn confirm_size(&self, name: &Name, bytes: u64) -> Result<(), StoreError> {
        if self.pages.is_none() {
            return Ok(());
        }

        let contradiction = match self.listed_size(name).await? {
            Some(listed) if listed == bytes => return Ok(()),
            Some(listed) => format!("the response has {bytes} bytes, but the object is listed with {listed}"),
            None => "the response has content, but the object is not listed".to_owned(),
        };
        Err(self.failed("read", name)(Cause::Contradicted(contradiction)))
    }

    /// Fails unless `content` is what the storage holds. An intact object costs no request.
    pub(super) async fn confirm_content(&self, name: &Name, content: &Bytes) -> Result<(), StoreError> {
        if self.pages.is_none() || fits_name(name, content) {
            return Ok(());
        }

        self.confirm_size(name, content.len() as u64).await?;
        if self.read(name).await? != *content {
            let contradiction = "two responses have different content".to_owned();
            return Err(self.failed("read", name)(Cause::Contradicted(contradiction)));
        }
        Ok(())
    }

    async fn listed_size(&self, name: &Name) -> Result<Option<u64>, StoreError> {
        let path = name.to_string();
        let listed = self.list(&path, None, 1).await?;
        Ok(listed.iter().find(|object| object.path == path).map(|object| object.bytes))
    }
}

/// Returns whether `content` has the structure of the object `name`. Checksums are left to its reader.
fn fits_name(name: &Name, content: &[u8]) -> bool {
    match name {
        Name::Manifest => is_record::<Manifest>(content),
        Name::Line(_) => is_record::<Line>(content),
        Name::Mark(_) => is_record::<Mark>(content),
        Name::Shipper { .. } => is_record::<Renewal>(content),
        Name::Accepted(_) | Name::Member(_) => is_record::<IgnoredAny>(content),
        Name::Log(log) => chunk::headers_match(log, content),
        Name::Full(_) => false,
    }
}

fn is_record<T: DeserializeOwned>(content: &[u8]) -> bool {
    !matches!(records::read::<T>(content), Err(RecordError::Malformed(_)))
}
