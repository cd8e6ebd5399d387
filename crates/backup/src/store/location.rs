//! The syntax of an archive URL. Nothing here does I/O or reads environment variables.
//!
//! ```text
//! s3://bucket/path    ?endpoint= &region= &force-path-style= &sse-kms-key-id= &sse-s3=
//! gs://bucket/path    ?endpoint= &anonymous=
//! az://container/path ?account= &endpoint=
//! file:///path        or a path that begins with /, ./ or ../
//! ```
//! All but the last also take `ca-file=`, `insecure-skip-verify=` and `instance-credentials=`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use object_store::path::Path;
use url::{ParseError, Url};

use super::OpenError;
use super::values::{Format, trim};

/// Longest URL.
const MAX_URL_BYTES: usize = 8192;
/// Longest bucket name.
const MAX_BUCKET_BYTES: usize = 255;
/// Longest path in a bucket: the limit of S3 and Google Cloud Storage for a whole key.
const MAX_PREFIX_BYTES: usize = 1024;
/// The maximum number of characters of a URL or a parameter name that an error message shows.
const SHOWN_CHARS: usize = 200;

type Parameters = &'static [(&'static str, Format)];

/// Parameters that every kind of object storage takes.
const COMMON: Parameters = &[
    ("ca-file", Format::Text),
    ("insecure-skip-verify", Format::Boolean),
    ("instance-credentials", Format::Boolean),
];

/// A kind of object storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Service {
    S3,
    Gcs,
    Azure,
}

impl Service {
    fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Gcs => "gs",
            Self::Azure => "az",
        }
    }

    /// Returns the URL parameters that this service supports, and their formats.
    pub fn parameters(self) -> impl Iterator<Item = (&'static str, Format)> {
        let own: Parameters = match self {
            Self::S3 => &[
                ("endpoint", Format::Endpoint),
                ("region", Format::Identifier),
                ("force-path-style", Format::Boolean),
                ("sse-kms-key-id", Format::Ascii),
                ("sse-s3", Format::Boolean),
            ],
            Self::Gcs => &[("endpoint", Format::Endpoint), ("anonymous", Format::Boolean)],
            Self::Azure => &[("account", Format::Identifier), ("endpoint", Format::Endpoint)],
        };
        own.iter().chain(COMMON).copied()
    }
}

/// The parsed location of an archive.
pub(super) enum Location {
    Directory(PathBuf),
    Bucket(BucketUrl),
}

/// The validated URL of an archive in object storage.
pub(super) struct BucketUrl {
    pub service: Service,
    /// The URL for error messages.
    pub shown: String,
    pub bucket: String,
    pub prefix: Path,
    parameters: BTreeMap<&'static str, Option<String>>,
}

impl BucketUrl {
    /// The value of a parameter, unless it is missing or empty.
    pub fn get(&self, name: &str) -> Option<String> {
        self.parameters.get(name).cloned().flatten()
    }

    /// Whether a boolean parameter is true.
    pub fn is_set(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value == "true")
    }
}

/// Checks the syntax of an archive URL and of its parameters, without I/O and without credentials.
///
/// # Errors
/// The scheme, the bucket, the path or a parameter is invalid.
pub fn check_url(url: &str) -> Result<(), OpenError> {
    parse(url).map(drop)
}

/// An archive URL without its parameters and without credentials, as [`Store::url`](super::Store::url) returns it.
pub fn display_url(url: &str) -> String {
    let url = trim(url);
    let absolute = directory_path(url).map(|path| path.display().to_string());
    let url = absolute.as_deref().unwrap_or(url).split('?').next().unwrap_or_default();
    // Remove credentials that a user wrote before the bucket name (`key:secret@bucket`). The secret may contain a
    // slash.
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    let has_keys = |user: &str| !user.starts_with('/') && user.contains(':');
    match rest.rsplit_once('@') {
        Some((user, bucket)) if has_keys(user) => format!("{scheme}://{}", bucket.trim_end_matches('/')),
        _ => url.trim_end_matches('/').to_owned(),
    }
}

/// Returns the absolute path, if `url` is unmistakably a path.
fn directory_path(url: &str) -> Option<PathBuf> {
    if url.starts_with('/') {
        return Some(url.into());
    }
    (url.starts_with("./") || url.starts_with("../")).then(|| std::path::absolute(url).ok())?
}

/// Makes text fit into one line of an error message.
fn shorten(text: &str) -> String {
    let mut short: String = text.chars().take(SHOWN_CHARS).collect();
    if short.len() < text.len() {
        short.push_str("...");
    }
    short.replace(char::is_control, " ")
}

pub(super) fn parse(url: &str) -> Result<Location, OpenError> {
    let shown = shorten(&display_url(url));
    let refuse = |reason: &str| OpenError::Url { url: shown.clone(), reason: reason.to_owned() };
    let url = trim(url);
    if url.len() > MAX_URL_BYTES {
        return Err(refuse("the URL is too long"));
    }
    // Check only the part before the `?`. A template may leave a line break after a parameter value, and parameter
    // values are trimmed later.
    if url.split('?').next().unwrap_or_default().trim_end().contains(char::is_control) {
        return Err(refuse("the URL contains a line break or another control character"));
    }
    if let Some(path) = directory_path(url) {
        return Ok(Location::Directory(path));
    }
    let parsed = Url::parse(url).map_err(|error| match error {
        ParseError::RelativeUrlWithoutBase => refuse("the scheme is missing"),
        error => refuse(&error.to_string()),
    })?;
    if parsed.scheme() == "file" {
        let path = parsed.to_file_path().map_err(|()| refuse("the path must be absolute and local"))?;
        return Ok(Location::Directory(path));
    }
    let service = [Service::S3, Service::Gcs, Service::Azure]
        .into_iter()
        .find(|service| service.scheme() == parsed.scheme())
        .ok_or_else(|| refuse("the scheme is not supported"))?;
    if !parsed.username().is_empty() || parsed.password().is_some() {
        return Err(refuse("credentials belong in environment variables, not in the URL"));
    }
    if parsed.port().is_some() {
        return Err(refuse(
            "a bucket name cannot include a port: specify the server with ?endpoint=https://host:port",
        ));
    }
    let bucket = parsed.host_str().unwrap_or_default();
    if !is_bucket_name(bucket) {
        return Err(refuse("the bucket name is missing or invalid"));
    }
    let prefix = Path::from_url_path(parsed.path())
        .map_err(|_| refuse("the path contains an empty segment or an invalid character"))?;
    if prefix.as_ref().len() > MAX_PREFIX_BYTES {
        return Err(refuse("the path is too long"));
    }
    let parameters = parameters(&parsed, service, &shown)?;
    Ok(Location::Bucket(BucketUrl { service, shown, bucket: bucket.to_owned(), prefix, parameters }))
}

/// Returns whether `name` is a valid bucket name. The rule is less strict than Amazon's, to allow `$root` on Azure and
/// `tenant%3Abucket` on Ceph.
fn is_bucket_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.$".contains(c);
    name.len() <= MAX_BUCKET_BYTES
        && name.contains(|c: char| c.is_ascii_alphanumeric())
        && name.replace("%3A", "").replace("%3a", "").chars().all(is_allowed)
}

fn parameters(
    url: &Url,
    service: Service,
    shown: &str,
) -> Result<BTreeMap<&'static str, Option<String>>, OpenError> {
    let mut parameters = BTreeMap::new();
    for (name, value) in url.query_pairs() {
        let known = service.parameters().find(|(known, _)| known.eq_ignore_ascii_case(name.trim()));
        let (name, format) = known.ok_or_else(|| OpenError::Parameter {
            url: shown.to_owned(),
            name: shorten(&name),
            scheme: service.scheme(),
            known: service.parameters().map(|(name, _)| name).collect::<Vec<_>>().join(", "),
        })?;
        let value = format.check(&value).map_err(|problem| OpenError::Other {
            url: shown.to_owned(),
            reason: format!("the parameter {name} {problem}"),
        })?;
        parameters.insert(name, value);
    }
    Ok(parameters)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(url: &str) -> String {
        check_url(url).unwrap_err().to_string()
    }

    #[test]
    fn syntax_is_checked_without_credentials_or_files() {
        for url in [
            "s3://b/some/path/",
            "S3://b?Region=r&endpoint=127.0.0.1:1&ca-file=/no/such/file",
            "\"gs://b/p?anonymous=True\"\n",
            "az://$root/p",
            "file:///no/such/directory",
            "/no/such/directory\n",
        ] {
            assert!(check_url(url).is_ok(), "{url}: {}", refusal(url));
        }
        let long = format!("s3://b/{}", "p".repeat(2000));
        for url in [
            "b/p",
            "s3:///p",
            "ftp://h/p",
            "s3://k:s@b/p",
            "s3://",
            "file://host/p",
            "s3://minio:9000/b",
            "s3://bücket",
            "s3://b//p",
            "s3://b/p\nq",
            &long,
        ] {
            assert!(refusal(url).contains("it should look like s3://bucket/path"), "{}", refusal(url));
        }
    }

    #[test]
    fn a_relative_path_is_in_the_working_directory() {
        let here = std::env::current_dir().unwrap();
        for (url, expected) in [("./a", "a"), ("../a/", "../a"), ("'./a#b'", "a#b")] {
            let expected = here.join(expected);
            assert!(matches!(parse(url), Ok(Location::Directory(path)) if path == expected), "{url}");
            assert_eq!(display_url(url), expected.display().to_string());
        }

        for mistake in ["", "s3//b/p", "s3:b", "b/p?region=r", "key:secret@b/p", "b/p", "user@host:/p"] {
            assert!(check_url(mistake).is_err(), "{mistake}");
        }
    }

    #[test]
    fn a_wrong_parameter_is_named() {
        let unknown = refusal("s3://b?regoin=r");
        assert!(unknown.starts_with("s3://b: there is no parameter regoin; s3:// takes endpoint, region,"));
        assert_eq!(
            refusal("gs://b?insecure-skip-verify=None"),
            "gs://b: the parameter insecure-skip-verify must be true or false"
        );
        assert!(
            refusal("az://c?endpoint=http://").contains("the parameter endpoint must look like https://")
        );
    }

    /// Errors are written to the server log, so they must not contain secrets.
    #[test]
    fn secrets_in_a_url_are_not_repeated() {
        for url in [
            "s3://KEY:SECRET@b/p",
            "s3://KEY:SE/CRET@b/p",
            "s3://b/p?sig=SECRET",
            "az://c?sv=1&sig=SECRET",
            "s3://b?endpoint=https://KEY:SECRET@host",
        ] {
            assert!(!refusal(url).contains("CRET") && !refusal(url).contains("KEY:"), "{}", refusal(url));
        }
        assert_eq!(display_url("s3://b/p@q/?region=r"), "s3://b/p@q");
        assert_eq!(display_url("file:///mnt/a:b@c"), "file:///mnt/a:b@c");
    }
}
