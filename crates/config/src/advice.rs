//! Suggests a corrected value when the value of a setting is rejected.

use std::fmt::Write as _;

use gotext::GoDuration;

use super::gates::Gate;
use super::suggest;
use super::table::{Setting, Slot};
use super::url::{Url, UrlError};

/// Returns the suggestion to append to the error about a rejected value, if there is one.
pub(super) fn about(setting: &Setting, value: &str) -> Option<String> {
    match &setting.slot {
        Slot::Urls(_) | Slot::Origins(_) => about_url(&Url::parse_list(value).err()?),
        Slot::Duration(_) if is_number(value) => Some(format!("write {value}s for seconds")),
        Slot::Choice(_, words) | Slot::Choices(_, words) => {
            Some(format!("valid values are {}", words.join(", ")))
        }
        Slot::Bool(_) => Some("valid values are true and false".to_owned()),
        Slot::Gates(_) => {
            let names = value.split(',').map(|item| item.split('=').next().unwrap_or_default().trim());
            let unknown =
                names.into_iter().find(|name| !Gate::ALL.iter().any(|gate| gate.name() == *name))?;
            suggest::nearest(unknown, Gate::ALL.iter().map(|gate| gate.name()))
                .map(|name| format!("did you mean {name}?"))
        }
        _ if setting.is_number() => convert_unit(setting, value),
        _ => None,
    }
}

fn is_number(value: &str) -> bool {
    !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit())
}

/// Converts a value with a unit (`8GiB`, `1s`) to the plain number of bytes or milliseconds that the setting expects.
fn convert_unit(setting: &Setting, value: &str) -> Option<String> {
    if setting.name.ends_with("-bytes") {
        let digits = value.trim_end_matches(|symbol: char| symbol.is_ascii_alphabetic());
        let shift = match value[digits.len()..].to_ascii_lowercase().as_str() {
            "k" | "kb" | "kib" => 10,
            "m" | "mb" | "mib" => 20,
            "g" | "gb" | "gib" => 30,
            _ => return None,
        };
        let bytes = digits.trim().parse::<u64>().ok()?.checked_mul(1 << shift)?;
        return Some(format!("write the number of bytes: {bytes}"));
    }
    if setting.help.starts_with("Milliseconds") {
        let span: GoDuration = value.parse().ok()?;
        return Some(format!("write the number of milliseconds: {}", span.to_std().as_millis()));
    }
    None
}

/// Suggests how to correct a rejected URL, if the mistake is obvious.
pub(super) fn about_url(error: &UrlError) -> Option<String> {
    let (text, host) = match error {
        UrlError::Scheme(text)
        | UrlError::Path(text)
        | UrlError::HostPort(text)
        | UrlError::Parse { text, .. } => (text, text.rsplit("//").next().unwrap_or_default()),
    };
    let is_encrypted = text.to_ascii_lowercase().starts_with("https");
    let mut advice = String::new();
    match error {
        _ if text.is_empty() => advice.push_str("remove the extra comma"),
        _ if text.contains(['"', '\'', '\u{201c}', '\u{201d}']) => advice.push_str("remove the quotes"),
        UrlError::Parse { .. } if text.split_whitespace().count() > 1 => {
            advice.push_str("separate the URLs with commas");
        }
        _ => {
            let host = host.strip_prefix("http:").or_else(|| host.strip_prefix("https:")).unwrap_or(host);
            let host = host.trim_matches('/');
            let (host, path) = host.split_once('/').map_or((host, ""), |(host, path)| (host, path));
            let has_port = host.rsplit_once(':').is_some_and(|(_, port)| is_number(port));
            let known =
                host.chars().all(|symbol| symbol.is_ascii_alphanumeric() || "-.:[]_".contains(symbol));
            if !known || (host.is_empty() && path.is_empty()) {
                return None;
            }
            let _ = write!(advice, "write http{}://", if is_encrypted { "s" } else { "" });
            advice.push_str(if host.starts_with(':') { "127.0.0.1" } else { "" });
            match host.strip_prefix('[').and_then(|host| host.split_once(']')) {
                // Only IPv6 addresses may have brackets.
                Some((name, port)) if !name.contains(':') => advice.extend([name, port]),
                _ => advice.push_str(host),
            }
            if !has_port {
                advice.push_str(":2379 (or the port that you use)");
            }
        }
    }
    Some(advice).filter(|advice| advice.strip_prefix("write ") != Some(text))
}

#[cfg(test)]
mod tests {
    use super::super::table::flag;
    use super::*;

    #[test]
    fn refused_values_come_with_the_right_ones() {
        for (name, value, want) in [
            ("listen-client-urls", "localhost:2379", Some("write http://localhost:2379")),
            ("listen-client-urls", "10.0.0.1:2379", Some("write http://10.0.0.1:2379")),
            ("listen-client-urls", ":2379", Some("write http://127.0.0.1:2379")),
            ("listen-client-urls", "http://a:1/", Some("write http://a:1")),
            ("listen-client-urls", "https://a:1/v3", Some("write https://a:1")),
            ("listen-client-urls", "https://a", Some("write https://a:2379 (or the port that you use)")),
            ("listen-client-urls", "https//a:1", Some("write https://a:1")),
            ("listen-client-urls", "http:/a:1", Some("write http://a:1")),
            ("listen-client-urls", "http:a:1", Some("write http://a:1")),
            ("listen-client-urls", "tcp://[::1]:1", Some("write http://[::1]:1")),
            ("listen-client-urls", "http://[127.0.0.1]:1", Some("write http://127.0.0.1:1")),
            ("listen-client-urls", "https://[localhost]:1", Some("write https://localhost:1")),
            ("listen-client-urls", "http://[::zz]:1", None),
            ("listen-client-urls", "http://a:1,", Some("remove the extra comma")),
            ("listen-client-urls", "http://a:1 http://b:2", Some("separate the URLs with commas")),
            ("listen-client-urls", "\"http://a:1\"", Some("remove the quotes")),
            ("listen-client-urls", "http://a:1, http://b:2", None),
            ("grpc-keepalive-timeout", "20", Some("write 20s for seconds")),
            ("initial-cluster-state", "join", Some("valid values are new, existing")),
            ("pre-vote", "yes", Some("valid values are true and false")),
            ("feature-gates", "LeaseCheckpiont=true", Some("did you mean LeaseCheckpoint?")),
            ("quota-backend-bytes", "8GiB", Some("write the number of bytes: 8589934592")),
            ("quota-backend-bytes", "8 G", Some("write the number of bytes: 8589934592")),
            ("heartbeat-interval", "1s", Some("write the number of milliseconds: 1000")),
            ("max-txn-ops", "many", None),
        ] {
            let setting = flag(name).unwrap();
            assert_eq!(about(setting, value).as_deref(), want, "--{name}={value}");
        }
    }
}
