//! The response to a scrape of metrics, which is compressed if the client prefers gzip.
//!
//! **Source**: the behaviour of `promhttp` in `github.com/prometheus/client_golang` 1.23.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, HeaderValue};
use http::{HeaderMap, Response, StatusCode};

use super::typed;
use crate::grpc::HttpBody;

/// Returns the response with the metrics in `text`, for a request with these headers.
pub fn scrape_response(headers: &HeaderMap, text: String) -> Response<HttpBody> {
    let content_type = HeaderValue::from_static(telemetry::metrics::CONTENT_TYPE);
    if !prefers_gzip(headers) {
        return typed(StatusCode::OK, content_type, text);
    }

    // The text is repetitive enough for the fastest level, and the worker serves no calls meanwhile.
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    let written = encoder.write_all(text.as_bytes());
    let compressed = written.and_then(|()| encoder.finish()).expect("writing to memory cannot fail");

    let mut response = typed(StatusCode::OK, content_type, compressed);
    response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    response
}

/// As in etcd, plain text wins a tie, and is also sent to a client that accepts neither encoding.
fn prefers_gzip(headers: &HeaderMap) -> bool {
    let lines = headers.get_all(ACCEPT_ENCODING).into_iter().filter_map(|line| line.to_str().ok());
    let codings: Vec<_> = lines.flat_map(|line| line.split(',').map_while(Coding::parse)).collect();

    let quality_of = |name: &str| {
        let matching = codings.iter().filter(|coding| coding.name == name || coding.name == "*");
        matching.map(|coding| coding.quality).fold(0.0, f64::max)
    };
    quality_of("gzip") > quality_of("identity")
}

/// An element of `Accept-Encoding`, such as `gzip;q=0.5`.
struct Coding<'a> {
    name: &'a str,
    quality: f64,
}

impl<'a> Coding<'a> {
    /// Returns `None` for a malformed element, after which etcd ignores the rest of the line.
    fn parse(element: &'a str) -> Option<Self> {
        let (name, parameter) = element.split_once(';').unwrap_or((element, "q=1"));
        let name = name.trim();
        let quality = parameter.trim().strip_prefix("q=")?;
        if name.is_empty() || !quality.starts_with(['0', '1']) {
            return None;
        }

        Some(Self { name, quality: quality.parse().ok()? })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use http_body_util::BodyExt as _;

    use super::*;

    fn accepting(lines: &[&'static str]) -> HeaderMap {
        lines.iter().copied().map(|line| (ACCEPT_ENCODING, HeaderValue::from_static(line))).collect()
    }

    #[test]
    fn gzip_needs_a_higher_quality_than_plain_text() {
        for line in ["gzip", "br, gzip", "gzip ; q=0.1 , zstd", "identity;q=0.5,gzip", "gzip, *;q=0"] {
            assert!(prefers_gzip(&accepting(&[line])), "{line}");
        }
        for line in ["", "br", "*", "GZIP", "gzip;q=0", "gzip;q=0.000", "gzip, identity", "gzip;q=0.5, *"] {
            assert!(!prefers_gzip(&accepting(&[line])), "{line}");
        }
    }

    #[test]
    fn a_malformed_element_ends_only_its_line() {
        for line in ["gzip;q=", "gzip;q=2", "gzip;q=.5", "gzip;level=1", "br;q=x, gzip", ", gzip"] {
            assert!(!prefers_gzip(&accepting(&[line])), "{line}");
            assert!(prefers_gzip(&accepting(&[line, "gzip"])), "{line}");
        }
    }

    #[tokio::test]
    async fn both_encodings_carry_the_same_text() {
        let plain = scrape_response(&accepting(&[]), "metric 1\n".to_owned());
        assert!(!plain.headers().contains_key(CONTENT_ENCODING));
        assert_eq!(plain.into_body().collect().await.unwrap().to_bytes(), "metric 1\n");

        let compressed = scrape_response(&accepting(&["gzip"]), "metric 1\n".to_owned());
        assert_eq!(compressed.headers()[CONTENT_ENCODING], "gzip");
        let body = compressed.into_body().collect().await.unwrap().to_bytes();
        let mut text = String::new();
        flate2::read::GzDecoder::new(&body[..]).read_to_string(&mut text).unwrap();
        assert_eq!(text, "metric 1\n");
    }
}
