//! Validation of URL parameters, environment variables and profile entries.
//!
//! `object_store` panics on a value that does not fit into a URI or a header, so every value passes through [`Format::check`]
//! first. Error texts never repeat a value, because it may be a secret.

use std::io::{self, Read as _};

use url::Url;

/// The maximum length of a secret or token. After percent-encoding, it must still fit into a URI of 64 KiB.
pub(super) const MAX_SECRET_BYTES: usize = 16 << 10;
/// The maximum length of a value that is not a secret or token.
const MAX_VALUE_BYTES: usize = 2048;
/// Largest credentials or configuration file.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// What a value must look like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// `true` or `false`, in any common spelling.
    Boolean,
    /// An HTTP or HTTPS URL. Without a scheme, HTTPS is used.
    Endpoint,
    /// A region, account or tenant name, which becomes part of a host name or of a URL path.
    Identifier,
    /// A key ID or an ARN: it is sent in a header or in a query.
    Ascii,
    /// Like [`Self::Ascii`], but it may be long.
    Token,
    /// A password. Any character except control characters is allowed.
    Secret,
    /// A file name or a profile name.
    Text,
}

impl Format {
    /// Trims and validates a value. Returns its canonical form, or `None` if it is empty.
    pub fn check(self, value: &str) -> Result<Option<String>, String> {
        let value = trim(value);
        let limit =
            if matches!(self, Self::Token | Self::Secret) { MAX_SECRET_BYTES } else { MAX_VALUE_BYTES };
        if value.is_empty() {
            return Ok(None);
        } else if value.len() > limit {
            return Err(format!("is longer than {limit} bytes"));
        } else if value.chars().any(char::is_control) {
            return Err("contains a line break or another control character".to_owned());
        }
        let only = |allowed: fn(char) -> bool, rule: &str| match value.chars().all(allowed) {
            true => Ok(value.to_owned()),
            false => Err(format!("must contain only {rule}")),
        };
        let checked = match self {
            Self::Boolean => boolean(value).map(|value| value.to_string()),
            Self::Endpoint => endpoint(value),
            Self::Identifier => only(
                |c| c.is_ascii_alphanumeric() || "-_.:".contains(c),
                "ASCII letters, digits and the characters - _ . :",
            ),
            Self::Ascii | Self::Token => only(|c| c.is_ascii_graphic(), "ASCII characters, without spaces"),
            Self::Secret | Self::Text => Ok(value.to_owned()),
        };
        checked.map(Some)
    }
}

/// Removes what editors, `echo` and environment files put around a value: a byte order mark, white space, a pair of quotes.
pub(super) fn trim(value: &str) -> &str {
    let is_padding = |c: char| c.is_whitespace() || c == '\u{feff}';
    let value = value.trim_matches(is_padding);
    let unquoted = ['"', '\''].iter().find_map(|quote| value.strip_prefix(*quote)?.strip_suffix(*quote));
    unquoted.map_or(value, |value| value.trim_matches(is_padding))
}

fn boolean(value: &str) -> Result<bool, String> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "1" => Ok(true),
        "false" | "f" | "no" | "n" | "off" | "0" => Ok(false),
        _ => Err("must be true or false".to_owned()),
    }
}

fn endpoint(value: &str) -> Result<String, String> {
    let invalid = || "must look like https://host:port or http://host:port".to_owned();
    let lower = value.to_ascii_lowercase();
    let text = match value.contains("://") {
        true => value.to_owned(),
        // A mistyped scheme must not be taken for a host name.
        false if ["http:", "https:", "http/", "https/", "/"].iter().any(|start| lower.starts_with(start)) => {
            return Err(invalid());
        }
        false => format!("https://{value}"),
    };
    let url = Url::parse(&text).map_err(|_| invalid())?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err("must not contain credentials; put them into environment variables".to_owned());
    }
    let is_plain =
        matches!(url.scheme(), "http" | "https") && url.query().is_none() && url.fragment().is_none();
    let text = url.as_str().trim_end_matches('/');
    (is_plain && text.len() <= MAX_VALUE_BYTES && is_usable_url(text))
        .then(|| text.to_owned())
        .ok_or_else(invalid)
}

/// Whether both URL parsers that `object_store` uses accept this URL.
pub(super) fn is_usable_url(url: &str) -> bool {
    Url::parse(url).is_ok() && url.parse::<http::Uri>().is_ok()
}

/// Reads a small text file.
pub(super) fn read_file(path: &str) -> io::Result<String> {
    Ok(textfile::decode(&read_bytes(path)?).text()?)
}

pub(super) fn read_bytes(path: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)?;
    match bytes.len() as u64 > MAX_FILE_BYTES {
        true => Err(io::Error::other("the file is larger than 1 MiB")),
        false => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn padding_and_quotes_are_removed() {
        for value in ["key", "key\n", "key\r\n", " \tkey ", "\u{feff}key", "\"key\"\n", "' key'"] {
            assert_eq!(Format::Ascii.check(value), Ok(Some("key".to_owned())), "{value:?}");
        }
        for value in ["", " \n", "\"\"", "''"] {
            assert_eq!(Format::Ascii.check(value), Ok(None), "{value:?}");
        }
        for value in ["two\nlines", "two words", "k\u{200b}ey", "“key”", &"k".repeat(3000)] {
            assert!(Format::Ascii.check(value).is_err(), "{value:?}");
        }
        assert_eq!(Format::Secret.check("pass \"wörd\"\n"), Ok(Some("pass \"wörd\"".to_owned())));
    }

    #[test]
    fn booleans_are_read_in_any_case_or_refused() {
        for value in ["false", "False", "FALSE", "0", "no", "Off", "'false'", "false\n"] {
            assert_eq!(Format::Boolean.check(value), Ok(Some("false".to_owned())), "{value:?}");
        }
        for value in ["true", "True", "1", "YES", "on"] {
            assert_eq!(Format::Boolean.check(value), Ok(Some("true".to_owned())), "{value:?}");
        }
        for value in ["flase", "None", "null", "2", "{{ skip }}", "<no value>"] {
            assert_eq!(Format::Boolean.check(value), Err("must be true or false".to_owned()), "{value:?}");
        }
    }

    #[test]
    fn endpoints_are_completed_or_refused() {
        let cases = [
            ("127.0.0.1:9000", "https://127.0.0.1:9000"),
            ("minio.test", "https://minio.test"),
            ("[::1]:9000/", "https://[::1]:9000"),
            ("HTTP://Minio.Test:80/s3/\n", "http://minio.test/s3"),
        ];
        for (value, expected) in cases {
            assert_eq!(Format::Endpoint.check(value), Ok(Some(expected.to_owned())));
        }
        for value in [
            "http://",
            "http:/h",
            "http//h",
            ":9000",
            "h:port",
            "s3://h",
            "http://a b",
            "h?x",
            "k:s@h",
            "h\"",
        ] {
            assert!(Format::Endpoint.check(value).is_err(), "{value}");
        }
    }
}
