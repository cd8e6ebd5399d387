//! Finds the known name that is most similar to a misspelled one.

/// The minimum length at which a common suffix makes two names similar.
const MIN_SUFFIX_LENGTH: usize = 6;

/// Returns the name that is most similar to `word`, if any is similar enough. Two names are similar if their edit
/// distance is small or one is a suffix of the other. Dashes, underscores and case are ignored.
pub(super) fn nearest<'n>(word: &str, names: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    let word = normalize(word);
    let length = word.chars().count();
    let allowed = (length / 4).clamp(1, 3);
    let score = |name: &str| {
        let name = normalize(name);
        let (short, long) = (length.min(name.len()), length.max(name.len()));
        let is_end = word.ends_with(&name) || name.ends_with(&word);
        let is_part = is_end && short >= MIN_SUFFIX_LENGTH && long <= 3 * short;
        let score = strsim::osa_distance(&word, &name);
        (score <= allowed).then_some(score).or(is_part.then_some(allowed + 1))
    };
    names.filter_map(|name| Some((score(name)?, name))).min_by_key(|(score, _)| *score).map(|(_, name)| name)
}

fn normalize(name: &str) -> String {
    name.chars().filter(|symbol| !matches!(symbol, '-' | '_')).flat_map(char::to_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typos_are_recognised() {
        let names = [
            "name",
            "data-dir",
            "listen-client-urls",
            "listen-peer-urls",
            "quota-backend-bytes",
            "cors",
            "trusted-ca-file",
            "client-cert-auth",
            "discovery-insecure-skip-tls-verify",
        ];
        for (word, want) in [
            ("quota-backend-byte", Some("quota-backend-bytes")),
            ("data_dir", Some("data-dir")),
            ("dataDir", Some("data-dir")),
            ("data-dri", Some("data-dir")),
            ("listen-cleint-url", Some("listen-client-urls")),
            ("listen-urls", None),
            ("naem", Some("name")),
            ("x", None),
            ("color", None),
            ("ca-file", Some("trusted-ca-file")),
            ("peer-client-cert-auth", Some("client-cert-auth")),
            ("file", None),
            ("verify", None),
        ] {
            assert_eq!(nearest(word, names.into_iter()), want, "{word}");
        }
    }
}
