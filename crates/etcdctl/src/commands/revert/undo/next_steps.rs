//! Prints the commands for the old values that an undo of deletions leaves alone. Each command is only a preview.

use cli::text::shell_word;
use etcdutl::offline::history_report::reversal_commands;
use history::Overwrites;

use crate::commands::revert::plan::Account;

const MAX_COMMANDS: usize = 5;

/// `undo` is the start of a command that reads the same sources.
pub fn print(undo: &str, account: &Account, overwrites: &[Overwrites], lists_keys: bool) {
    let print_commands = |heading: &str, commands: Vec<String>| {
        if commands.is_empty() {
            return;
        }

        eprintln!("{heading}");
        let shown = if lists_keys { commands.len() } else { MAX_COMMANDS };
        commands.iter().take(shown).for_each(|command| eprintln!("  {command}"));
        if commands.len() > shown {
            eprintln!("  To see all {} commands, pass --keys.", commands.len());
        }
    };

    let mut reversible = Vec::from_iter(&account.reversible);
    reversible.sort_by_key(|(key, _)| !account.scope.is_any_of(key, &["secrets"]));
    let replacements = reversible.into_iter().map(|(key, revisions)| {
        format!("{undo} --exact-key {} --revisions {revisions} --force --dry-run", shell_word(key))
    });
    print_commands(
        "Giving a kept key (=) its old value DISCARDS the current one. To preview that:",
        replacements.collect(),
    );

    let reversals = overwrites.iter().flat_map(|overwrites| reversal_commands(undo, overwrites));
    print_commands("If the overwrites were a mistake too, preview their reversal:", reversals.collect());
}
