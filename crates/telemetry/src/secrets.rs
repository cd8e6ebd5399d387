//! Masks secrets in settings before they are logged.
//!
//! A value is masked if the name of its flag or environment variable contains `PASSWORD` or `SECRET`, or if it contains
//! a URL with a password or a signature. This also covers the variables of container images and wrapper scripts.

/// The replacement for a secret value.
pub(crate) const MASK: &str = "***";

/// Returns `value`, or a mask if the setting `name` or its value is secret.
pub fn shown<'a>(name: &str, value: &'a str) -> &'a str {
    let name = name.to_uppercase();
    let is_secret = ["PASSWORD", "SECRET"].iter().any(|word| name.contains(word));
    if (is_secret && !value.is_empty()) || has_secret(value) { MASK } else { value }
}

/// Returns whether `value` contains a URL with a password or an Azure shared access signature (SAS).
fn has_secret(value: &str) -> bool {
    let has_password = |rest: &str| rest.split_once('@').is_some_and(|(user, _)| user.contains(':'));
    value.split("://").skip(1).any(has_password) || value.contains("?sig=") || value.contains("&sig=")
}

/// Returns the command-line arguments with their secret values masked.
pub fn shown_words(words: &[String]) -> Vec<String> {
    let mut out = Vec::with_capacity(words.len());
    let mut flag = "";
    for word in words {
        match word.split_once('=') {
            Some((name, value)) if word.starts_with('-') => {
                out.push(format!("{name}={}", shown(name, value)));
                flag = "";
            }
            _ => {
                out.push(shown(flag, word).to_owned());
                flag = if word.starts_with('-') { word } else { "" };
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_masked() {
        assert_eq!(shown("ETCD_DISCOVERY_PASSWORD", "x"), MASK);
        assert_eq!(shown("ETCD_ROOT_PASSWORD", ""), "");
        assert_eq!(shown("ETCD_NAME", "x"), "x");
        for url in ["s3://KEY:SEC/RET@bucket", "az://c/p?sv=1&sig=x", "a=http://h:1,b=http://u:p@h:1"] {
            assert_eq!(shown("--backup-url", url), MASK);
        }
        for url in ["s3://bucket/a@b?region=x", "http://10.0.0.1:2379,http://10.0.0.2:2379"] {
            assert_eq!(shown("--backup-url", url), url);
        }
        let words = ["etcd", "--name", "a", "--discovery-password", "x", "-discovery-password=x", "--name=b"];
        let shown = shown_words(&words.map(str::to_owned));
        assert_eq!(
            shown,
            ["etcd", "--name", "a", "--discovery-password", MASK, "-discovery-password=***", "--name=b"]
        );
    }
}
