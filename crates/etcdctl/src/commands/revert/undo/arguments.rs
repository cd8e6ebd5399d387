//! Lets `undo` and `history` take `KEY` and `KEY --prefix`, as `get` and `del` do, beside `--prefix KEY`.

use bytes::Bytes;
use cli::parse::{self, Invocation, Outcome};
use etcdutl::offline::selection::{self, PREFIX};
use history::{Query, Selector};

use crate::commands::Run;
use crate::failure::Failure;
use crate::table::ROOT;

const AMBIGUOUS: &str = "expected `KEY` or `KEY --prefix`. To select more, leave out the argument, and repeat \
    `--single-key KEY` or `--prefix PREFIX`";

/// Parses any command line of etcdctl. In `KEY --prefix`, the key becomes the value of that flag.
pub fn parse(words: &[Bytes]) -> Outcome<Run> {
    let mut kept = Vec::new();
    let mut is_prefix = false;
    for word in words {
        if word == "--prefix" && ends_after_key(&kept) {
            is_prefix = true;
        } else {
            kept.push(word.clone());
        }
    }

    match parse::parse(&ROOT, &kept) {
        Outcome::Run(mut invocation) if has_key(&invocation) => {
            // In `--prefix --dry-run KEY`, the first flag has taken the second as its value.
            if invocation.args.len() > 1 || invocation.flags.is_given(PREFIX.name) {
                return Outcome::Unknown(AMBIGUOUS.to_owned(), invocation.path);
            }
            if is_prefix {
                let key = invocation.args.remove(0);
                invocation.flags.set(PREFIX.name, &key).expect("the flag accepts any text");
            }
            Outcome::Run(invocation)
        }
        outcome => outcome,
    }
}

/// Reads the selection and the period from a command line that [`parse`] has returned.
pub fn query(invocation: &Invocation<Run>) -> Result<Query, Failure> {
    let Invocation { flags, args, .. } = invocation;
    let is_undo = matches!(invocation.command().run, Some(Run::BackupUndo));
    let exact_key = if is_undo { Selector::Key } else { Selector::Single };

    let key = args.iter().cloned().map(Selector::Single);
    Ok(selection::query(flags, key.chain(selection::selectors(flags, exact_key)).collect())?)
}

/// Returns whether the words include a key, and a flag can follow them.
fn ends_after_key(words: &[Bytes]) -> bool {
    matches!(parse::parse(&ROOT, words), Outcome::Run(start) if has_key(&start) && start.before_dash.is_none())
}

fn has_key(invocation: &Invocation<Run>) -> bool {
    matches!(invocation.command().run, Some(Run::BackupUndo | Run::History)) && !invocation.args.is_empty()
}
