//! The error type for failed requests to the object storage, and its one-line messages.

use super::retry::TRANSIENT_CODES;
use super::xml;

/// How many characters of the server's error message are kept.
const MAX_MESSAGE_CHARS: usize = 300;

/// A request to the object storage failed.
#[derive(Debug, thiserror::Error)]
#[error("{url}: cannot {action} {object}: {}", explain(source))]
pub struct StoreError {
    pub(super) url: String,
    pub(super) action: &'static str,
    pub(super) object: String,
    pub(super) source: Box<object_store::Error>,
}

impl StoreError {
    /// Whether there is no such object.
    pub fn is_missing(&self) -> bool {
        matches!(*self.source, object_store::Error::NotFound { .. })
    }

    /// Whether the server may have refused the request because it came too soon after another.
    pub(super) fn is_throttled(&self) -> bool {
        let text = types::error_chain(&*self.source);
        let has_status = |status| text.contains(&format!("status code: {status}"));
        let has_code = |code| text.contains(&format!("responded with {code}"));
        [409, 429, 503].into_iter().any(has_status) || TRANSIENT_CODES.into_iter().any(has_code)
    }

    /// Whether the server rejected the credentials or denied access. Retrying does not help then.
    pub fn is_refusal(&self) -> bool {
        use object_store::Error::{PermissionDenied, Unauthenticated};
        matches!(*self.source, PermissionDenied { .. } | Unauthenticated { .. })
    }
}

fn explain(error: &object_store::Error) -> String {
    use object_store::Error;
    let text = types::error_chain(error);
    let details = server_message(&text);
    match error {
        Error::NotFound { .. } => format!("it does not exist{details}"),
        Error::PermissionDenied { .. } => {
            format!("access is denied{details}; check the credentials and their permissions")
        }
        Error::Unauthenticated { .. } => {
            format!("the object storage does not accept the credentials{details}")
        }
        Error::AlreadyExists { .. } => format!("it already exists{details}"),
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

/// Extracts the code and the message from the server's XML error response, and returns them in parentheses.
fn server_message(text: &str) -> String {
    // Keep only the first line of each element, because Azure appends a request ID and a time on further lines.
    let first_line =
        |text: String| text.trim().lines().next().map(|line| line.chars().take(MAX_MESSAGE_CHARS).collect());
    let parts: Vec<String> =
        ["Code", "Message"].iter().filter_map(|name| first_line(xml::element(text, name)?)).collect();
    if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(": ")) }
}
