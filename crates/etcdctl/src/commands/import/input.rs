//! Reads and checks the input of an import, and gives its keys their names in the cluster.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::path::Path;

use bytes::Bytes;
use cli::Flags;
use cli::stdin::Bounded;
use gotext::quote;
use keyexport::Entry;
use prefix_quota::is_rule_key;

use super::{directory, ends_in_separator, invalid, is_separator, lacks_separator, unreadable};
use crate::commands::revert::plan::Skip;
use crate::failure::Failure;

/// A response has at most 2 GiB, and base64 makes it larger.
const MAX_EXPORT_BYTES: u64 = 4 << 30;

/// What the input says about a key.
pub enum Wanted {
    Value(Bytes),
    Absent,
    Skipped(Skip),
}

pub struct Input {
    /// All of them begin with `prefix`.
    pub keys: BTreeMap<Bytes, Wanted>,
    pub prefix: Bytes,
    is_directory: bool,
}

impl Input {
    pub fn read(path: &Path, flags: &Flags) -> Result<Self, Failure> {
        let is_directory = !is_stdin(path) && path.is_dir();
        let prefix = flags.bytes("prefix");
        let is_renamed = flags.is_given("source-prefix");
        if is_renamed && !flags.is_given("prefix") {
            return Err(Failure::arguments("--source-prefix requires --prefix, which replaces it"));
        }

        let source_prefix =
            if is_renamed || is_directory { flags.bytes("source-prefix") } else { prefix.clone() };

        // `--prefix /app --prune` would write `/appname`, and delete `/app/name`.
        let appends_names = is_directory || ends_in_separator(&source_prefix);
        if appends_names && lacks_separator(&prefix) {
            return Err(Failure::arguments(format!(
                "names are appended to --prefix {}: end it with a separator, such as /",
                quote(&prefix)
            )));
        }

        let entries = if is_directory { read_directory(path, flags)? } else { read_export(path, flags)? };
        if entries.is_empty() {
            return Err(invalid(
                "the input has no key to import: check the directory, or the key and the --prefix flag of `etcdctl get`",
            ));
        }

        let mut input = Self { keys: BTreeMap::new(), prefix, is_directory };
        for entry in entries {
            input.add(entry, &source_prefix)?;
        }
        Ok(input)
    }

    fn add(&mut self, Entry { key, value, has_lease }: Entry, source_prefix: &[u8]) -> Result<(), Failure> {
        let Some(name) = key.strip_prefix(source_prefix) else {
            return Err(invalid(format!(
                "the input has the key {}, which does not begin with {}: export only that prefix. To replace \
                 another prefix by --prefix, name it in --source-prefix",
                quote(&key),
                quote(source_prefix)
            )));
        };
        // `--source-prefix /app --prefix /shop/ --prune` would write `/shop//name`, and delete `/shop/name`.
        let keeps_separator = lacks_separator(source_prefix) && name.first().is_some_and(is_separator);
        if keeps_separator && ends_in_separator(&self.prefix) {
            return Err(Failure::arguments(format!(
                "the key {} would get a second separator after --prefix: end --source-prefix with {}",
                quote(&key),
                quote(&name[..1])
            )));
        }

        let target = Bytes::from([&self.prefix[..], name].concat());
        if target.is_empty() {
            return Err(invalid(format!(
                "the key {} would be empty in the cluster: pass a --prefix that is not empty",
                quote(&key)
            )));
        }

        let wanted = if is_rule_key(&key) || is_rule_key(&target) {
            Wanted::Skipped(Skip::QuotaRule)
        } else if has_lease {
            Wanted::Skipped(Skip::HasLease)
        } else {
            Wanted::Value(value)
        };

        // All keys have the source prefix, so only equal keys get the same name.
        match self.keys.insert(target, wanted) {
            Some(_) => Err(invalid(format!("the input has the key {} twice: remove one", quote(&key)))),
            None => Ok(()),
        }
    }

    pub fn has_values(&self) -> bool {
        self.keys.values().any(|wanted| matches!(wanted, Wanted::Value(_)))
    }

    /// Adds a key that the cluster has under the prefix, so that it is deleted if the input lacks it.
    pub fn prune(&mut self, key: Bytes) {
        let name = key.strip_prefix(&self.prefix[..]).expect("only the keys under the prefix are pruned");
        let wanted = if is_rule_key(&key) {
            Wanted::Skipped(Skip::QuotaRule)
        } else if self.is_directory && name.split(|byte| *byte == b'/').any(directory::is_hidden) {
            Wanted::Skipped(Skip::Hidden)
        } else {
            Wanted::Absent
        };
        self.keys.entry(key).or_insert(wanted);
    }
}

fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == "-"
}

fn read_directory(path: &Path, flags: &Flags) -> Result<Vec<Entry>, Failure> {
    let mut entries = directory::read(path)?;
    if flags.bool("trim-newline") {
        for Entry { value, .. } in &mut entries {
            let line = value.strip_suffix(b"\r\n").or(value.strip_suffix(b"\n"));
            let len = line.map_or(value.len(), <[u8]>::len);
            value.truncate(len);
        }
    }
    Ok(entries)
}

fn read_export(path: &Path, flags: &Flags) -> Result<Vec<Entry>, Failure> {
    if is_stdin(path) && io::stdin().is_terminal() {
        return Err(Failure::arguments("stdin is a terminal: pipe an export into it, or name a file"));
    }

    let file = if is_stdin(path) { read_all(io::stdin()) } else { File::open(path).and_then(read_all) };
    let file = file.map_err(|error| unreadable(path, &error))?;
    if flags.bool("trim-newline") {
        return Err(Failure::arguments("--trim-newline applies only to a directory"));
    }

    let entries = keyexport::parse(&file).map_err(invalid)?;
    let may_be_keys_only = !entries.is_empty() && entries.iter().all(|entry| entry.value.is_empty());
    if may_be_keys_only && !flags.bool("allow-empty-values") {
        return Err(invalid(
            "all values of the export are empty: run `etcdctl get` again without --keys-only. If the values are \
             really empty, pass --allow-empty-values",
        ));
    }
    Ok(entries)
}

fn read_all(reader: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    Bounded::new(reader, MAX_EXPORT_BYTES).read_to_end(&mut bytes)?;
    Ok(bytes)
}
