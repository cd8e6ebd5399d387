//! The known differences from upstream etcd, read from `known-differences.tsv`.
//!
//! Lines that begin with `#` are comments. Every other line has four tab-separated fields:
//! 1. An ID. The row with the same ID in `compat/differences.tsv` describes the difference for readers.
//! 2. The names of the affected transcript entries, separated by spaces. A space in a name is written as `_`, and a
//!    trailing `*` matches any suffix.
//! 3. The subject: `server`, `etcdctl`, `etcdutl` or `sweep`. The last three take the suffix `-3.5` for a difference
//!    from that release only.
//! 4. The reason.

use anyhow::ensure;

#[derive(Clone, Debug)]
pub struct Difference {
    /// The ID, for example `D01`.
    pub id: String,
    /// Patterns of entry names.
    pub entries: Vec<String>,
    /// The subject, as listed in the module documentation.
    pub subject: String,
    pub reason: String,
}

/// All known differences, or those of one subject.
#[derive(Clone, Debug, Default)]
pub struct Known {
    /// The differences, in the order of the file.
    pub differences: Vec<Difference>,
}

impl Known {
    /// Loads this crate's `known-differences.tsv`.
    pub fn load() -> anyhow::Result<Self> {
        Self::parse(include_str!("../known-differences.tsv"))
    }

    /// Returns an empty list of known differences, so that a comparison fails on any difference.
    pub fn nothing() -> Self {
        Self::default()
    }

    /// Parses the format described in the module documentation.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let mut differences = Vec::new();
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let fields: Vec<_> = line.split('\t').collect();
            let [id, entries, subject, reason] = fields[..] else {
                anyhow::bail!("known difference {line:?} does not have four fields");
            };
            ensure!(!reason.trim().is_empty(), "known difference {id} has no reason");
            ensure!(
                ["server", "etcdctl", "etcdctl-3.5", "etcdutl", "etcdutl-3.5", "sweep", "sweep-3.5"]
                    .contains(&subject),
                "known difference {id} has the unknown subject {subject}"
            );
            differences.push(Difference {
                id: id.to_owned(),
                entries: entries.split_whitespace().map(str::to_owned).collect(),
                subject: subject.to_owned(),
                reason: reason.to_owned(),
            });
        }
        Ok(Self { differences })
    }

    /// Returns only the differences for these subjects.
    pub fn of(&self, subjects: &[&str]) -> Self {
        let mut differences = self.differences.clone();
        differences.retain(|difference| subjects.contains(&difference.subject.as_str()));
        Self { differences }
    }

    /// Returns whether the entry with this name is allowed to differ.
    pub fn allows(&self, name: &str) -> bool {
        self.differences
            .iter()
            .any(|difference| difference.entries.iter().any(|pattern| matches(pattern, name)))
    }

    /// Returns the IDs that a document does not mention.
    pub fn missing_in(&self, document: &str) -> Vec<String> {
        let has = |id: &str| document.split(|c: char| !c.is_ascii_alphanumeric()).any(|word| word == id);
        self.differences.iter().map(|difference| difference.id.clone()).filter(|id| !has(id)).collect()
    }

    /// Returns the patterns that match none of `names`. Such a pattern is misspelled, or its transcript entry was
    /// removed.
    pub fn unused<'a>(&'a self, names: &[&str]) -> Vec<&'a str> {
        let patterns = self.differences.iter().flat_map(|difference| &difference.entries);
        patterns
            .map(String::as_str)
            .filter(|pattern| !names.iter().any(|name| matches(pattern, name)))
            .collect()
    }
}

fn matches(pattern: &str, name: &str) -> bool {
    let name = &name.replace(' ', "_");
    match pattern.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => pattern == name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_is_well_formed_and_its_ids_differ() {
        let known = Known::load().unwrap();
        let mut ids: Vec<_> = known.differences.iter().map(|difference| &difference.id).collect();
        let count = ids.len();
        ids.sort();
        ids.dedup();
        assert_eq!(ids.len(), count, "an id is used twice");
    }

    #[test]
    fn patterns_match_starts_and_whole_names() {
        let known = Known::parse("# c\nD1\tkv/a_b* x\tserver\tbecause\nD2\ty\tetcdctl\tso\n").unwrap();
        assert!(known.allows("kv/a bc") && known.allows("x") && known.allows("y") && !known.allows("xy"));
        assert!(!known.of(&["server"]).allows("y"));
        assert_eq!(known.unused(&["kv/a b", "y"]), ["x"]);
        assert_eq!(known.missing_in("see D2, D11"), ["D1"]);
        assert!(Known::parse("D1\ta\tserver\n").is_err());
    }
}
