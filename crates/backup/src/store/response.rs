//! Decides whether one HTTP response is the storage's answer to its request.
//!
//! Anybody may have sent it: a proxy whose backend is down, a cache, or a web server at a wrong address. The storage
//! itself can fail after it has sent status 200. `object_store` would take most of these responses for an empty
//! listing. What one response cannot show is left to [`confirm`](super::confirm).

use http::header::{CONTENT_TYPE, ETAG};
use http::{HeaderMap, StatusCode, Uri};

use super::error::server_message;
use super::requests::RequestKind;
use super::retry::{TRANSIENT_CODES, is_transient};
use super::xml;

const CHECK_ENDPOINT: &str = "check the endpoint, and any proxy in front of the object storage";

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The storage has answered.
    Answer,
    /// The response does not show who sent it.
    Unattributed,
    /// The response is no answer, for this reason. The request must be sent again.
    Rejected(String),
}

/// Returns whether [`judge`] needs the body. It does not for the content of an object, which may be huge.
pub(super) fn needs_body(kind: RequestKind, status: StatusCode) -> bool {
    status.is_client_error() || matches!(kind, RequestKind::List | RequestKind::Delete)
}

pub(super) fn judge(
    kind: RequestKind,
    uri: &Uri,
    status: StatusCode,
    headers: &HeaderMap,
    body: &str,
) -> Verdict {
    if !status.is_success() {
        return judge_error(kind, status, body);
    }

    let is_html = headers.get(CONTENT_TYPE).is_some_and(|value| value.as_bytes().starts_with(b"text/html"));
    match kind {
        RequestKind::List => judge_listing(uri, body),
        RequestKind::Delete => judge_deletion(body),
        RequestKind::Get | RequestKind::Put if headers.contains_key(ETAG) => Verdict::Answer,
        RequestKind::Get if is_html => {
            Verdict::Rejected(format!("the response is a web page; {CHECK_ENDPOINT}"))
        }
        RequestKind::Get | RequestKind::Put => Verdict::Unattributed,
    }
}

fn judge_error(kind: RequestKind, status: StatusCode, body: &str) -> Verdict {
    match xml::element(body, "Code") {
        _ if is_transient(status) => Verdict::Unattributed,
        Some(code) if status == StatusCode::BAD_REQUEST && TRANSIENT_CODES.contains(&code.as_str()) => {
            Verdict::Rejected(format!("the object storage responded with {code}"))
        }
        Some(_) => Verdict::Answer,
        // Only a read or a deletion can fail because its object is missing.
        None if status == StatusCode::NOT_FOUND && matches!(kind, RequestKind::List | RequestKind::Put) => {
            Verdict::Rejected(format!("the response is {status} without an error code; {CHECK_ENDPOINT}"))
        }
        None => Verdict::Unattributed,
    }
}

fn judge_listing(uri: &Uri, body: &str) -> Verdict {
    let parameter = |name: &str| {
        let mut pairs = url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
        pairs.find(|(known, _)| known == name).map(|(_, value)| value.into_owned())
    };
    let expected = if parameter("comp").is_some() { xml::AZURE_LISTING } else { "ListBucketResult" };
    let is_truncated = xml::element(body, "IsTruncated").is_some_and(|text| text.trim() == "true");
    let has_token = xml::element(body, "NextContinuationToken").is_some_and(|token| !token.is_empty());

    let reason = match xml::root(body).as_deref() {
        Some("Error") => format!("the object storage responded with an error{}", server_message(body)),
        Some("ListAllMyBucketsResult") => {
            "the object storage responded with its list of buckets; remove force-path-style=false from the URL".to_owned()
        }
        root if root != Some(expected) => format!("the response is no complete listing; {CHECK_ENDPOINT}"),
        _ if is_truncated && !has_token => {
            "the listing is truncated and has no continuation token; the server must support ListObjectsV2".to_owned()
        }
        _ if !is_listing_of(&parameter("prefix").unwrap_or_default(), body) => {
            format!("the response is the listing of another folder; {CHECK_ENDPOINT}")
        }
        _ => return Verdict::Answer,
    };
    Verdict::Rejected(reason)
}

fn is_listing_of(prefix: &str, listing: &str) -> bool {
    // Servers differ in whether they repeat the prefix, encode it, and keep its slashes.
    let stated = xml::element(listing, "Prefix").unwrap_or_default();
    let is_stated = stated.contains('%') || prefix.starts_with(stated.trim_matches('/'));
    is_stated && xml::keys(listing).all(|key| key.starts_with(prefix.trim_end_matches('/')))
}

/// Azure deletes in batches. The batch has status 202, and its body holds the response to the deletion.
fn judge_deletion(body: &str) -> Verdict {
    let status_line = body.lines().find_map(|line| line.strip_prefix("HTTP/1.1 ")).unwrap_or_default();
    match status_line.get(..3).map(str::parse) {
        Some(Ok(status)) if is_transient(status) => {
            Verdict::Rejected(format!("the object storage responded with {status_line}"))
        }
        _ => Verdict::Answer,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S3: &str = "/b?list-type=2&prefix=a%2Flog%2F";
    const AZURE: &str = "/c?restype=container&comp=list&prefix=a%2Flog%2F";

    fn is_accepted(uri: &str, body: &str) -> bool {
        judge(RequestKind::List, &uri.parse().unwrap(), StatusCode::OK, &HeaderMap::new(), body)
            == Verdict::Answer
    }

    #[test]
    fn a_listing_is_accepted_only_if_it_is_whole_and_answers_its_request() {
        let s3 = "<?xml version='1.0'?>\n<ListBucketResult xmlns=\"x\"><Prefix>a/log/</Prefix><IsTruncated>true</IsTruncated>\
                  <NextContinuationToken>t</NextContinuationToken><Contents><Key>a/log/1</Key></Contents></ListBucketResult>\n";
        let azure = "\u{feff}<?xml version=\"1.0\"?><EnumerationResults ContainerName=\"c\"><Prefix>a/log/</Prefix><Blobs><Blob>\
                     <Name>a/log/1</Name></Blob></Blobs><NextMarker /></EnumerationResults>";

        for (uri, listing, other_kind) in [(S3, s3, azure), (AZURE, azure, s3)] {
            assert!(is_accepted(uri, listing));
            assert!(is_accepted(uri, &listing.replace("<Prefix>a/log/", "<Prefix>a%2Flog%2F")));
            assert!(!is_accepted(uri, other_kind));
            assert!(!is_accepted(uri, &listing.replace("<Prefix>a/log/", "<Prefix>a/full/")));
            assert!(!is_accepted(uri, &listing.replace("a/log/1", "a/full/1")));
            for (end, _) in listing.trim_end().char_indices() {
                assert!(!is_accepted(uri, &listing[..end]), "cut at {end}");
            }
        }
        assert!(is_accepted(S3, "<ListBucketResult />"));
        assert!(!is_accepted(S3, &s3.replace(">t<", "><")));
    }

    #[test]
    fn a_deletion_in_a_batch_is_retried_like_any_other() {
        for (status, is_retried) in
            [("202 Accepted", false), ("404 No", false), ("500 Late", true), ("503 Busy", true)]
        {
            let batch = format!("--batch\r\nContent-ID: 0\r\n\r\nHTTP/1.1 {status}\r\n\r\n--batch--");
            assert_eq!(judge_deletion(&batch) != Verdict::Answer, is_retried, "{status}");
        }
    }
}
