//! The error type for failed requests to the object storage, and its one-line messages.

use object_store::{Error, RetryError};

use super::retry::TRANSIENT_CODES;
use super::xml;

/// How many characters of the server's error message are kept.
const MAX_MESSAGE_CHARS: usize = 300;

/// A request to the object storage failed. Unless the object [is missing](Self::is_missing) or
/// [oversized](Self::is_oversized), the error says nothing about the archive.
#[derive(Debug, thiserror::Error)]
#[error("{url}: cannot {action} {object}: {cause}")]
pub struct StoreError {
    pub(super) url: String,
    pub(super) action: &'static str,
    pub(super) object: String,
    pub(super) cause: Box<Cause>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error("{}", explain(.0))]
    Request(#[from] Error),
    #[error("it does not exist")]
    Missing,
    #[error("it is damaged: it has {bytes} bytes, but can have at most {limit}")]
    Oversized { bytes: u64, limit: u64 },
    /// Two responses disagree, so one of them is not the storage's answer.
    #[error("{0}; check any proxy or cache in front of the object storage")]
    Contradicted(String),
}

impl StoreError {
    /// Whether the storage has confirmed that there is no such object.
    pub fn is_missing(&self) -> bool {
        matches!(*self.cause, Cause::Missing)
    }

    /// Whether the storage has confirmed that the object is larger than any that retcd writes. It is then damaged.
    pub fn is_oversized(&self) -> bool {
        matches!(*self.cause, Cause::Oversized { .. })
    }

    /// Whether the server may have refused the request because it came too soon after another.
    pub(super) fn is_throttled(&self) -> bool {
        let text = self.cause.to_string();
        let has_status = |status| text.contains(&format!("status code: {status}"));
        let has_code = |code| text.contains(&format!("responded with {code}"));
        [409, 429, 503].into_iter().any(has_status) || TRANSIENT_CODES.into_iter().any(has_code)
    }

    /// Whether Azure has moved the object to its archive tier. S3 reports that as a [refusal](Self::is_refusal).
    pub(crate) fn is_in_archive_tier(&self) -> bool {
        self.cause.to_string().contains("(BlobArchived")
    }

    /// Whether the server rejected the credentials or denied access. Retrying does not help then.
    pub fn is_refusal(&self) -> bool {
        matches!(*self.cause, Cause::Request(Error::PermissionDenied { .. } | Error::Unauthenticated { .. }))
    }
}

/// Returns the body of the HTTP response that caused `error`, if one did.
pub(super) fn response_body(error: &Error) -> Option<&str> {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |cause| (**cause).source());
    let request = causes.filter_map(|cause| cause.downcast_ref::<RetryError>()).next()?;
    Some(request.body().unwrap_or_default())
}

fn explain(error: &Error) -> String {
    let text = types::error_chain(error);
    let details = server_message(&text);
    match error {
        Error::NotFound { .. } => format!("it does not exist{details}"),
        Error::PermissionDenied { .. } => format!("access is denied{details}; {}", advice_for_denial(&text)),
        Error::Unauthenticated { .. } => {
            format!("the object storage does not accept the credentials{details}")
        }
        // Remove the request URL, the number of retries and the raw XML response from the error text, because they do
        // not help the user.
        _ => {
            let reason = text.split_once(" - ").map_or(&text[..], |(_, reason)| reason);
            let reason = reason.split('<').next().unwrap_or_default();
            let reason = reason.split_whitespace().collect::<Vec<_>>().join(" ");
            format!("{}{details}", reason.trim_end_matches([':', ' ', '\u{feff}']))
        }
    }
}

/// Status 403 has several causes apart from the credentials.
fn advice_for_denial(response: &str) -> &'static str {
    const CLOCK: &str = "correct the clock of this machine";
    match xml::element(response, "Code").unwrap_or_default().as_str() {
        "RequestTimeTooSkewed" => CLOCK,
        "AuthenticationFailed" if response.contains("Request date header too") => CLOCK,
        "InvalidObjectState" => "retrieve the object from its archival storage class first",
        // The codes of Alibaba Cloud OSS and Tencent Cloud COS.
        "SecondLevelDomainForbidden" | "PathStyleDomainForbidden" => "add force-path-style=false to the URL",
        _ => "check the credentials and their permissions",
    }
}

/// Extracts the code and the message from the server's XML error response, and returns them in parentheses.
pub(super) fn server_message(text: &str) -> String {
    // Keep only the first line of each element, because Azure appends a request ID and a time on further lines.
    let first_line =
        |text: String| text.trim().lines().next().map(|line| line.chars().take(MAX_MESSAGE_CHARS).collect());
    let parts: Vec<String> =
        ["Code", "Message"].iter().filter_map(|name| first_line(xml::element(text, name)?)).collect();
    if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(": ")) }
}
