//! Recorded transcripts of servers that are not available in every test run. The files are in `tests/data/gateway/`.
//!
//! With `RETCD_RECORD` set, the tests write these files from the binaries in the cache instead of reading them. Put
//! upstream's official builds into the cache first.
//!
//! ```text
//! == name of an entry
//! its answer, any number of lines
//! ```

use std::path::{Path, PathBuf};

use anyhow::Context;

use crate::script::Entry;

const MARK: &str = "== ";

/// Returns whether the transcripts should be recorded instead of read.
pub fn is_wanted() -> bool {
    std::env::var_os("RETCD_RECORD").is_some()
}

/// Returns the path of a script's transcript for an etcd version.
pub fn file(version: &str, script: &str) -> PathBuf {
    let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/gateway");
    data.join(format!("{version}-{script}.txt"))
}

/// Writes a transcript. Entry names must not contain newlines.
pub fn write(file: &Path, entries: &[Entry]) -> anyhow::Result<()> {
    let text = entries.iter().map(|entry| format!("{MARK}{}\n{}\n", entry.name, entry.answer));
    std::fs::create_dir_all(file.parent().context("the path has no parent directory")?)?;
    Ok(std::fs::write(file, text.collect::<String>())?)
}

pub fn read(file: &Path) -> anyhow::Result<Vec<Entry>> {
    let text = std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    Ok(parse(&text))
}

fn parse(text: &str) -> Vec<Entry> {
    let mut entries: Vec<Entry> = Vec::new();
    for line in text.strip_suffix('\n').unwrap_or(text).split('\n') {
        match (line.strip_prefix(MARK), entries.last_mut()) {
            (Some(name), _) => entries.push(Entry { name: name.to_owned(), answer: String::new() }),
            (None, Some(entry)) => entry.answer += &format!("{line}\n"),
            (None, None) => {}
        }
    }
    for entry in &mut entries {
        entry.answer.pop();
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transcripts_round_trip() {
        let entry = |name: &str, answer: &str| Entry { name: name.to_owned(), answer: answer.to_owned() };
        let entries = [entry("a", "1\n\n2\n"), entry("b \"c\"", ""), entry("d", "x")];
        let file = tempfile::NamedTempFile::new().unwrap();
        write(file.path(), &entries).unwrap();
        assert_eq!(read(file.path()).unwrap(), entries);
    }
}
