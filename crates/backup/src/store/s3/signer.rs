//! Signs S3 requests, in place of `object_store`, for two reasons.
//!
//! - Uploads get a signed `Content-MD5` header. Amazon requires a checksum in buckets with Object Lock, and this is the one
//!   that all compatible servers understand; several reject the `x-amz-checksum-` headers that the library offers.
//! - When a response names another region, the request is sent again for that region, and so are all later ones.

use std::sync::{Mutex, PoisonError};

use aws_lc_rs::digest::{Context, SHA256};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri};
use http_body_util::BodyExt as _;
use md5::{Digest as _, Md5};
use object_store::aws::{AwsAuthorizer, AwsCredentialProvider};
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};

use super::amazon_host;
use crate::store::transport::http_error;
use crate::store::values::{Format, is_usable_url};
use crate::store::xml;

#[derive(Debug)]
pub(super) struct Signer {
    next: HttpClient,
    credentials: AwsCredentialProvider,
    /// The Amazon S3 host name in the URLs that `object_store` builds. `None` if a custom endpoint is configured.
    configured_host: Option<String>,
    region: Mutex<String>,
}

impl Signer {
    pub fn new(
        next: HttpClient,
        credentials: AwsCredentialProvider,
        region: String,
        is_amazon: bool,
    ) -> Self {
        let configured_host = is_amazon.then(|| amazon_host("s3", &region));
        Self { next, credentials, configured_host, region: Mutex::new(region) }
    }

    async fn send(
        &self,
        mut request: HttpRequest,
        sha256: &[u8],
        region: &str,
    ) -> Result<HttpResponse, HttpError> {
        let failed = |text| http_error(HttpErrorKind::Unknown, text);
        if let Some(host) = &self.configured_host {
            *request.uri_mut() = in_region(request.uri(), host, region)
                .ok_or_else(|| failed(format!("the object storage returned an invalid region: {region}")))?;
        }
        let credential = self.credentials.get_credential().await;
        let credential = credential.map_err(|error| failed(types::error_chain(&error)))?;
        AwsAuthorizer::new(&credential, "s3", region)
            .try_authorize(&mut request, Some(sha256))
            .map_err(|error| failed(types::error_chain(&error)))?;
        self.next.execute(request).await
    }
}

#[async_trait::async_trait]
impl HttpService for Signer {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut sha256, mut md5) = (Context::new(&SHA256), Md5::new());
        let mut body = request.body().clone();
        while let Some(frame) = body.frame().await {
            if let Some(bytes) = frame?.data_ref() {
                sha256.update(bytes);
                md5.update(bytes);
            }
        }
        let sha256 = sha256.finish();
        if request.method() == Method::PUT {
            let checksum = HeaderValue::try_from(BASE64.encode(md5.finalize()));
            request.headers_mut().insert("content-md5", checksum.expect("base64 is valid in a header"));
        }

        let region = self.region.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let response = self.send(request.clone(), sha256.as_ref(), &region).await?;
        let may_name_region = matches!(
            response.status(),
            StatusCode::MOVED_PERMANENTLY | StatusCode::TEMPORARY_REDIRECT | StatusCode::BAD_REQUEST
        );
        if !may_name_region {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = body.bytes().await?;
        match named_region(&head.headers, &body).filter(|named| *named != region) {
            None => Ok(HttpResponse::from_parts(head, body.into())),
            Some(named) => {
                self.region.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&named);
                self.send(request, sha256.as_ref(), &named).await
            }
        }
    }
}

/// The region of the bucket according to an error response.
fn named_region(headers: &HeaderMap, body: &[u8]) -> Option<String> {
    let header = headers.get("x-amz-bucket-region").and_then(|value| value.to_str().ok()).map(str::to_owned);
    let region = header.or_else(|| xml::element(&String::from_utf8_lossy(body), "Region"))?;
    Format::Identifier.check(&region).ok()?
}

/// Rewrites an Amazon S3 URI for another `region`. `host` is the regional S3 host name with which the URI's host name
/// currently ends.
fn in_region(uri: &Uri, host: &str, region: &str) -> Option<Uri> {
    let bucket = uri.host()?.strip_suffix(host)?;
    let url = format!("https://{bucket}{}{}", amazon_host("s3", region), uri.path_and_query()?);
    is_usable_url(&url).then(|| url.parse().ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amazon_urls_move_to_the_named_region() {
        let moved = |url: &str, from, to| in_region(&url.parse().unwrap(), &amazon_host("s3", from), to);
        assert_eq!(
            moved("https://b.s3.us-east-1.amazonaws.com?list-type=2", "us-east-1", "eu-west-1").unwrap(),
            "https://b.s3.eu-west-1.amazonaws.com/?list-type=2"
        );
        assert_eq!(
            moved("https://s3.cn-north-1.amazonaws.com.cn/a.b/key", "cn-north-1", "cn-northwest-1").unwrap(),
            "https://s3.cn-northwest-1.amazonaws.com.cn/a.b/key"
        );
        assert_eq!(amazon_host("sts", "eusc-de-east-1"), "sts.eusc-de-east-1.amazonaws.eu");
        assert_eq!(moved("https://b.s3.us-east-1.amazonaws.com/key", "us-east-1", "a:b"), None);
    }

    #[test]
    fn only_a_valid_region_is_followed() {
        let named =
            |region: &str| named_region(&HeaderMap::new(), format!("<Region>{region}</Region>").as_bytes());
        assert_eq!(named("eu-central-1").as_deref(), Some("eu-central-1"));
        for region in ["", "a/b", "a@b", "a&#xA;b"] {
            assert_eq!(named(region), None, "{region}");
        }
    }
}
