//! The client for Amazon S3 and compatible servers, configured as the AWS tools are.

mod profile;
mod signer;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::HttpClient;

use self::profile::Profile;
use self::signer::Signer;
use super::OpenError;
use super::settings::Settings;
use super::values::{Format, MAX_SECRET_BYTES};

/// The region for the first request if none is configured. If the bucket is elsewhere, the error response names its
/// region.
const DEFAULT_REGION: &str = "us-east-1";

/// Settings of `object_store` that select one source of credentials.
type Credentials = Vec<(AmazonS3ConfigKey, String)>;

pub(super) fn build(settings: &Settings<'_>) -> Result<AmazonS3, OpenError> {
    let url = settings.url;
    let from_environment = credentials_from_environment(settings)?;
    let needs_credentials = from_environment.is_none() && !url.is_set("instance-credentials");
    let profile = Profile::load(settings, needs_credentials)?;
    let credentials = match from_environment {
        Some(credentials) => credentials,
        None => match profile.credentials()? {
            Some(credentials) => credentials,
            None if needs_credentials => {
                return Err(settings.without_credentials("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"));
            }
            None => Credentials::new(),
        },
    };
    let setting = |parameter, variables: &[&str], key, format| match settings
        .parameter_or_variable(parameter, variables, format)?
    {
        None => profile.get(key, format),
        value => Ok(value),
    };
    let region = setting("region", &["AWS_REGION", "AWS_DEFAULT_REGION"], "region", Format::Identifier)?;
    let region = region.unwrap_or_else(|| DEFAULT_REGION.to_owned());
    let endpoint =
        setting("endpoint", &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"], "endpoint_url", Format::Endpoint)?;
    // Refuse an AWS profile with a `services` setting, which is not parsed here. That setting may select a server other
    // than Amazon's, and ignoring it would send the backups to Amazon.
    if endpoint.is_none() && profile.get("services", Format::Text)?.is_some() {
        let reason = "the AWS profile uses services, which is not supported; add ?endpoint= with the address of the S3 \
                      server to the URL";
        return Err(settings.invalid(reason.to_owned()));
    }
    let transport = settings.transport(setting("ca-file", &["AWS_CA_BUNDLE"], "ca_bundle", Format::Text)?)?;

    // Build a temporary client only to obtain its credential provider, because `object_store` offers no other way to
    // create one.
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(&url.bucket)
        .with_retry(settings.retry())
        .with_http_connector(settings.http(transport.clone()));
    if credentials.iter().any(|(key, _)| *key == AmazonS3ConfigKey::RoleArn) {
        let sts = settings.variable("AWS_ENDPOINT_URL_STS", Format::Endpoint)?;
        let sts = sts.unwrap_or_else(|| format!("https://{}", amazon_host("sts", &region)));
        builder =
            builder.with_config(AmazonS3ConfigKey::StsEndpoint, settings.usable_url(sts, "the region")?);
    }
    let builder =
        credentials.into_iter().fold(builder, |builder, (key, value)| builder.with_config(key, value));
    let provider = builder.build().map_err(|error| settings.refused(&error))?.credentials().clone();

    let bucket_url = bucket_url(settings, endpoint.as_deref(), &region)?;
    let signer = Signer::new(transport, provider.clone(), region, endpoint.is_none());
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(&url.bucket)
        // With this option, `object_store` uses the endpoint unchanged as the bucket's URL. That works for both
        // path-style and virtual-hosted-style URLs.
        .with_virtual_hosted_style_request(true)
        .with_endpoint(bucket_url)
        .with_credentials(provider)
        .with_skip_signature(true)
        // Some S3-compatible servers do not support bulk deletion.
        .with_disable_bulk_delete(true)
        .with_retry(settings.retry())
        .with_http_connector(settings.http(HttpClient::new(signer)));
    builder = match (url.get("sse-kms-key-id"), url.is_set("sse-s3")) {
        (None, false) => builder,
        (Some(key), false) => builder.with_sse_kms_encryption(key),
        (None, true) => {
            let key = "aws_server_side_encryption".parse().map_err(|error| settings.refused(&error))?;
            builder.with_config(key, "AES256")
        }
        (Some(_), true) => {
            return Err(settings.invalid("set only one of sse-s3 and sse-kms-key-id".to_owned()));
        }
    };
    builder.build().map_err(|error| settings.refused(&error))
}

fn amazon_host(service: &str, region: &str) -> String {
    let domain = match region.split('-').next() {
        Some("cn") => "amazonaws.com.cn",
        Some("eusc") => "amazonaws.eu",
        _ => "amazonaws.com",
    };
    format!("{service}.{region}.{domain}")
}

fn bucket_url(settings: &Settings<'_>, endpoint: Option<&str>, region: &str) -> Result<String, OpenError> {
    let (url, bucket) = (settings.url, &settings.url.bucket);
    // Default to path-style URLs in two cases. A server with a custom endpoint seldom has a host name for each bucket.
    // Amazon's certificates do not cover bucket names that contain a dot.
    let path_style = match url.get("force-path-style") {
        Some(_) => url.is_set("force-path-style"),
        None => endpoint.is_some() || bucket.contains('.'),
    };
    let endpoint = endpoint.map_or_else(|| format!("https://{}", amazon_host("s3", region)), str::to_owned);
    let bucket_url = match path_style {
        true => format!("{endpoint}/{bucket}"),
        false => endpoint.replacen("://", &format!("://{bucket}."), 1),
    };
    settings.usable_url(bucket_url, "the bucket name, region, endpoint and force-path-style")
}

fn credentials_from_environment(settings: &Settings<'_>) -> Result<Option<Credentials>, OpenError> {
    use AmazonS3ConfigKey as Key;
    let get = |name, format| settings.variable(name, format);
    match (get("AWS_ACCESS_KEY_ID", Format::Ascii)?, get("AWS_SECRET_ACCESS_KEY", Format::Secret)?) {
        (Some(id), Some(secret)) => {
            return Ok(Some(access_key(id, secret, get("AWS_SESSION_TOKEN", Format::Token)?)));
        }
        (Some(_), None) => return Err(settings.without_credentials("AWS_SECRET_ACCESS_KEY as well")),
        (None, Some(_)) => return Err(settings.without_credentials("AWS_ACCESS_KEY_ID as well")),
        (None, None) => {}
    }
    let file = "AWS_WEB_IDENTITY_TOKEN_FILE";
    if let (Some(role), Some(path)) = (get("AWS_ROLE_ARN", Format::Ascii)?, get(file, Format::Text)?) {
        if settings.read_token(file, &path)?.len() > MAX_SECRET_BYTES {
            return Err(settings.invalid(format!("the file named by {file} is too large for a token")));
        }
        let mut credentials = vec![(Key::RoleArn, role), (Key::WebIdentityTokenFile, path)];
        credentials
            .extend(get("AWS_ROLE_SESSION_NAME", Format::Ascii)?.map(|name| (Key::RoleSessionName, name)));
        return Ok(Some(credentials));
    }
    let uri = "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI";
    if let Some(path) = get(uri, Format::Ascii)? {
        if !path.starts_with('/') || path.parse::<http::uri::PathAndQuery>().is_err() {
            return Err(settings.invalid(format!("{uri} must be a path that begins with /")));
        }
        return Ok(Some(vec![(Key::ContainerCredentialsRelativeUri, path)]));
    }
    let (uri, file) = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
    if let (Some(url), Some(path)) = (get(uri, Format::Ascii)?, get(file, Format::Text)?) {
        // `object_store` sends the content of the token file as an HTTP header without trimming it, so check that it is
        // a valid header value.
        if http::HeaderValue::try_from(settings.read_token(file, &path)?).is_err() {
            return Err(settings.invalid(format!("the file named by {file} must not contain a line break")));
        }
        let url = settings.usable_url(url, uri)?;
        return Ok(Some(vec![
            (Key::ContainerCredentialsFullUri, url),
            (Key::ContainerAuthorizationTokenFile, path),
        ]));
    }
    Ok(None)
}

fn access_key(id: String, secret: String, token: Option<String>) -> Credentials {
    let mut credentials =
        vec![(AmazonS3ConfigKey::AccessKeyId, id), (AmazonS3ConfigKey::SecretAccessKey, secret)];
    credentials.extend(token.map(|token| (AmazonS3ConfigKey::Token, token)));
    credentials
}
