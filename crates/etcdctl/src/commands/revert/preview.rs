//! Prints a plan before it is confirmed.

use std::collections::BTreeMap;

use bytes::Bytes;
use history::{escaped, is_lock};

use super::plan::{Change, Plan};
use super::write::Consent;
use crate::advice;
use crate::print::say;

/// In an undo of deletions, more rows than this with the same sign and note are shown as counts.
const MAX_LISTED_KEYS: usize = 20;

struct Row<'a> {
    sign: char,
    key: &'a Bytes,
    note: String,
}

impl Plan {
    /// Prints the preview. If stdout is reserved for JSON, it is printed only before a question, on stderr.
    pub fn show(&self, is_json: bool, consent: Consent, lists_keys: bool) {
        if self.has_quota_rules {
            advice::say(
                "Quota rules have changed since that point, and are not reverted. See: etcdctl quota list",
            );
        }

        for kv in self.changes.iter().flat_map(|change| &change.then).filter(|kv| kv.lease != 0) {
            let lock = if is_lock(kv) { " If it is a lock, it blocks other clients until then." } else { "" };
            eprintln!("Warning: {} gets its old lease back, and expires with it.{lock}", escaped(&kv.key));
        }

        for line in self.lines(lists_keys) {
            if !is_json {
                say(line);
            } else if consent == Consent::Ask {
                eprintln!("{line}");
            }
        }
        for warning in self.warnings.iter().chain(&self.unchecked).chain(&self.doubts) {
            eprintln!("Warning: {warning}");
        }
    }

    fn lines(&self, lists_keys: bool) -> Vec<String> {
        let rows = self.rows();
        let mut alike = BTreeMap::<_, Vec<_>>::new();
        for row in &rows {
            alike.entry((row.sign, &row.note)).or_default().push(row.key);
        }

        let mut lines = Vec::new();
        for Row { sign, key, note } in &rows {
            let keys = &alike[&(*sign, note)];
            let names = match self.account.as_ref().filter(|_| !lists_keys && keys.len() > MAX_LISTED_KEYS) {
                None => vec![escaped(key)],
                Some(account) if keys[0] == *key => account.scope.describe(keys.iter().copied()),
                Some(_) => continue,
            };
            let separator = if note.is_empty() { "" } else { "   " };
            lines.extend(names.iter().map(|name| format!("{sign} {name}{separator}{note}")));
        }
        lines
    }

    fn rows(&self) -> Vec<Row<'_>> {
        let note = |change: &Change| match self.account {
            _ if change.is_forced => "discards a later change",
            Some(_) if change.mod_revision != 0 => "cancels its deletion",
            _ => "",
        };
        let written = self.changes.iter().map(|change| Row {
            sign: change.action().0,
            key: &change.key,
            note: note(change).to_owned(),
        });
        let different = self.account.iter().flat_map(|account| &account.different);
        let kept = different.map(|key| Row {
            sign: '=',
            key,
            note: "kept: present again, with another value".to_owned(),
        });
        let skipped = self.skipped.iter().map(|(key, skip)| Row { sign: '!', key, note: skip.describe().1 });
        written.chain(kept).chain(skipped).collect()
    }
}
