//! Prints the commands for the old values that an undo of deletions leaves alone. None of them writes anything.

use bytes::Bytes;
use etcdutl::offline::history_report::{choice_flags, reversal_commands};
use history::{Revisions, Selection, Selector};

use super::Undo;
use crate::commands::revert::plan::Account;

const MAX_COMMANDS: usize = 3;
/// For more keys, a command shows the history of the user's whole selection.
const MAX_SHOWN_KEYS: usize = 10;

impl Undo {
    pub(super) fn print_next_steps(&self, account: &Account) {
        let undo = self.sources.undo_command();
        for (is_marked, what) in
            [(false, "the old values of the kept keys (=)"), (true, "the values before those changes")]
        {
            let mut keys =
                Vec::from_iter(account.alternatives.iter().filter(|one| one.is_marked == is_marked));
            keys.sort_by_key(|one| !self.scope.is_any_of(&one.key, &["secrets"]));
            if keys.is_empty() {
                continue;
            }
            let names = Vec::from_iter(keys.iter().map(|one| &one.key));
            let ranges: Option<Vec<_>> = keys.iter().map(|one| one.revisions).collect();
            let revisions = ranges.and_then(|ranges| ranges.into_iter().reduce(Revisions::spanning));
            eprintln!("To see {what}:\n  {}", self.history_of(&names, revisions));

            let replacements = keys.iter().filter(|one| one.is_reversible).filter_map(|one| {
                let key = Selection(vec![Selector::Single(one.key.clone())]);
                Some(format!("{undo} {} --force --dry-run", choice_flags(&key, Some(one.revisions?))?))
            });
            self.print_commands(
                "Writing one of them back DISCARDS the current value. To preview that:",
                replacements.collect(),
            );
        }

        let reversals = account.overwrites.iter().flat_map(|keys| reversal_commands(&undo, keys));
        self.print_commands(
            "If the overwrites were a mistake too, preview their reversal:",
            reversals.collect(),
        );
    }

    /// Returns the command that shows the values of these keys.
    pub(super) fn history_of(&self, keys: &[&Bytes], revisions: Option<Revisions>) -> String {
        let named = Selection(keys.iter().copied().cloned().map(Selector::Single).collect());
        let selection = if keys.len() <= MAX_SHOWN_KEYS { &named } else { &self.query.selection };
        let mut command = self.sources.search_command("history", selection) + " --diff";
        command.extend(revisions.map(|revisions| format!(" --revisions {revisions}")));
        if keys.iter().any(|key| self.scope.is_any_of(key, &["secrets"])) {
            command += " --show-secrets";
        }
        command
    }

    fn print_commands(&self, heading: &str, commands: Vec<String>) {
        if commands.is_empty() {
            return;
        }

        eprintln!("{heading}");
        let shown = if self.sources.lists_keys { commands.len() } else { MAX_COMMANDS };
        commands.iter().take(shown).for_each(|command| eprintln!("  {command}"));
        if commands.len() > shown {
            let previews = self.resume_commands().join(" --keys --dry-run; ");
            eprintln!("  To see all {} commands, run: {previews} --keys --dry-run", commands.len());
        }
    }
}
