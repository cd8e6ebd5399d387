//! Prints a plan before it is confirmed.

use std::collections::BTreeMap;

use bytes::Bytes;
use history::{Scope, escaped, is_lock};

use super::plan::{Change, Notes, Outdated, Plan, Skip};
use super::write::Consent;
use crate::advice;
use crate::print::say;

/// More rows than this with the same sign and note are shown as counts.
const MAX_LISTED_KEYS: usize = 20;
/// Further warnings of one kind are only counted.
const MAX_SIMILAR_WARNINGS: usize = 3;

struct Row<'a> {
    sign: char,
    key: &'a Bytes,
    note: &'static str,
    /// The revision at which the key was written again.
    revision: Option<i64>,
}

impl Plan {
    /// Prints the preview. If stdout is reserved for JSON, it is printed only before a question, on stderr.
    pub fn show(&self, scope: &Scope, is_json: bool, consent: Consent, lists_keys: bool) {
        if self.has_quota_rules {
            advice::say(
                "Quota rules have changed since that point, and are not reverted. See: etcdctl quota list",
            );
        }

        let mut leases = Notes::default();
        for kv in self.changes.iter().flat_map(|change| &change.then).filter(|kv| kv.lease != 0) {
            let lock = if is_lock(kv) {
                " If it is a lock, any other holder loses it, and must be restarted."
            } else {
                ""
            };
            leases.add(
                lock,
                format!("{} gets its old lease back, and expires with it.{lock}", escaped(&kv.key)),
            );
        }

        for line in self.lines(scope, lists_keys) {
            if !is_json {
                say(line);
            } else if consent == Consent::Ask {
                eprintln!("{line}");
            }
        }
        for similar in
            [&leases, &self.warnings, &self.unchecked, &self.doubts].iter().flat_map(|notes| notes.0.values())
        {
            let shown = if lists_keys { similar.len() } else { MAX_SIMILAR_WARNINGS };
            similar.iter().take(shown).for_each(|warning| eprintln!("Warning: {warning}"));
            if similar.len() > shown {
                eprintln!("  Similar warnings: {}. To list them, pass --keys.", similar.len() - shown);
            }
        }
    }

    fn lines(&self, scope: &Scope, lists_keys: bool) -> Vec<String> {
        let rows = self.rows();
        let mut alike = BTreeMap::<_, Vec<_>>::new();
        for row in &rows {
            alike.entry((row.sign, row.note)).or_default().push(row.key);
        }

        let mut lines = Vec::new();
        for Row { sign, key, note, revision } in &rows {
            let keys = &alike[&(*sign, *note)];
            let note = if note.is_empty() { String::new() } else { format!("   {note}") };
            if lists_keys || keys.len() <= MAX_LISTED_KEYS {
                let when = revision.map(|revision| format!(" at revision {revision}")).unwrap_or_default();
                lines.push(format!("{sign} {}{note}{when}", escaped(key)));
            } else if keys[0] == *key {
                lines.extend(
                    scope.describe(keys.iter().copied()).iter().map(|kind| format!("{sign} {kind}{note}")),
                );
            }
        }

        if !lists_keys && alike.values().any(|keys| keys.len() > MAX_LISTED_KEYS) {
            lines.push("To list each key, pass --keys.".to_owned());
        }
        lines
    }

    fn rows(&self) -> Vec<Row<'_>> {
        let note =
            |change: &Change| match (self.unverified.contains(&change.key), self.outdated.get(&change.key)) {
                _ if change.is_forced => "discards a later change",
                _ if self.account.is_some() && change.mod_revision != 0 => "cancels its deletion",
                (_, Some(Outdated::Yes)) => "unverified, OUTDATED",
                (true, Some(Outdated::Maybe)) => "unverified, may be outdated",
                (false, Some(Outdated::Maybe)) => "may be outdated",
                (true, None) => "unverified",
                (false, None) => "",
            };
        let row = |sign, key, note| Row { sign, key, note, revision: None };
        let written = self.changes.iter().map(|change| row(change.action().0, &change.key, note(change)));
        let different = self.account.iter().flat_map(|account| &account.different);
        let kept = different.map(|key| row('=', key, "kept: present again, with another value or lease"));
        let skipped = self.skipped.iter().map(|(key, skip)| match skip {
            Skip::Written { revision } => {
                Row { revision: Some(*revision), ..row('!', key, skip.describe().1) }
            }
            _ => row('!', key, skip.describe().1),
        });
        written.chain(kept).chain(skipped).collect()
    }
}
