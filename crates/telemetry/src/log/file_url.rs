//! `file:` URLs in `--log-outputs`.
//!
//! Source: behaviour of zap 1.27 (`sink.go`).

use percent_encoding::percent_decode_str;

/// Returns the path of a `file:` URL, or the output itself if it is not a URL.
///
/// # Errors
/// Returns an explanation if the output is a URL that does not name a local file.
pub fn path_of(output: &str) -> Result<String, String> {
    let Some((scheme, rest)) = output.split_once(':').filter(|(scheme, _)| !scheme.contains('/')) else {
        return Ok(output.to_owned());
    };
    if !scheme.eq_ignore_ascii_case("file") || !rest.starts_with('/') {
        return match rest.starts_with("//") {
            true => {
                Err(format!("no sink found for scheme {}; use a path or file:///PATH", gotext::quote(scheme)))
            }
            false => Ok(output.to_owned()),
        };
    }
    let (host, path) = match rest.strip_prefix("//") {
        Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
        None => ("", rest),
    };
    let problem = match () {
        () if host.contains('@') => "user and password not allowed with file URLs",
        () if rest.contains('#') => "fragments not allowed with file URLs",
        () if rest.contains('?') => "query parameters not allowed with file URLs",
        () if host.contains(':') => "ports not allowed with file URLs",
        () if !matches!(host, "" | "localhost") => "file URLs must leave host empty or use localhost",
        () => match percent_decode_str(path).decode_utf8() {
            Ok(path) if !path.is_empty() => return Ok(path.into_owned()),
            _ => "a file URL must have a path that is valid UTF-8",
        },
    };
    Err(format!("{problem}: got {output}; write file:///PATH"))
}

#[cfg(test)]
mod tests {
    use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

    use super::*;

    #[test]
    fn file_urls_name_paths() {
        for (output, path) in [
            ("file:///var/log/etcd.log", "/var/log/etcd.log"),
            ("file://localhost/var/log/etcd.log", "/var/log/etcd.log"),
            ("FILE:/var/log/my%20etcd.log", "/var/log/my etcd.log"),
            ("/var/log/a://b%20", "/var/log/a://b%20"),
            ("etcd-10:30.log", "etcd-10:30.log"),
        ] {
            assert_eq!(path_of(output).as_deref(), Ok(path));
        }
    }

    #[test]
    fn other_urls_are_refused_with_the_reason() {
        for (output, reason) in [
            ("file://var/log/etcd.log", "must leave host empty"),
            ("file://localhost:1/a", "ports not allowed"),
            ("file://me@localhost/a", "user and password"),
            ("file:///a?mode=1", "query parameters"),
            ("file:///a#b", "fragments"),
            ("file://", "must have a path"),
            ("tcp://localhost:514", "no sink found for scheme \"tcp\""),
        ] {
            assert!(path_of(output).is_err_and(|text| text.contains(reason)), "{output}");
        }
    }

    #[test]
    fn any_text_is_handled_and_any_path_survives_encoding() {
        use env::Random;
        const PARTS: [&str; 12] = ["file:", "/", "//", "localhost", "%", "2f", "é", ":", "@", "?", "#", " "];
        let mut random = env::SeededRandom::new(1);
        for _ in 0..5000 {
            let text: String = (0..random.below(8)).map(|_| PARTS[random.below(12) as usize]).collect();
            assert!(path_of(&text).map_or(true, |path| path == text || path.starts_with('/')), "{text}");
            let url = format!("file:///{}", utf8_percent_encode(&text, NON_ALPHANUMERIC));
            assert_eq!(path_of(&url), Ok(format!("/{text}")));
        }
    }
}
