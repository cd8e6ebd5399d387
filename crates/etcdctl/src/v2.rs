//! Parses the command line of `ETCDCTL_API=2 etcdctl backup --data-dir … --backup-dir …`, which Kubespray runs before
//! each restart.
//!
//! This command has its own flag table, because the v2 client had different global flags and accepted long flags with
//! one dash. `etcdctl backup` is also the command group for continuous backup, so the v2 command is recognized by its
//! `--data-dir` or `--backup-dir` flag. `ETCDCTL_API` is not consulted.

use bytes::Bytes;
use cli::{CommandSpec, FlagSpec, Kind, Outcome, parse};

use crate::commands::Run;

const fn ignored(name: &'static str, kind: Kind) -> FlagSpec {
    FlagSpec::new(name, kind, "ignored: backup reads files and does not connect to a member")
}

static ROOT: CommandSpec<Run> = CommandSpec::group(
    "etcdctl",
    "",
    &[CommandSpec::command("backup", "", Run::DirectoryBackup, "Copies the data directory of a member")
        .flags(etcdutl::offline::BACKUP_FLAGS)
        .at_most(0)],
)
.persistent(&[
    ignored("debug", Kind::Bool),
    ignored("no-sync", Kind::Bool),
    ignored("output", Kind::Text).short('o'),
    ignored("discovery-srv", Kind::Text).short('D'),
    ignored("insecure-discovery", Kind::Bool),
    ignored("peers", Kind::Text).short('C'),
    ignored("endpoint", Kind::Text),
    ignored("endpoints", Kind::Text),
    ignored("cert-file", Kind::Text),
    ignored("key-file", Kind::Text),
    ignored("ca-file", Kind::Text),
    ignored("username", Kind::Text).short('u'),
    ignored("timeout", Kind::Duration),
    ignored("total-timeout", Kind::Duration),
    // Accept and ignore the TLS flags of the v3 client, because wrapper scripts around etcdctl add them to every
    // command.
    ignored("cacert", Kind::Text),
    ignored("cert", Kind::Text),
    ignored("key", Kind::Text),
]);

/// Parses `words` as the v2 `backup` command. Returns `None` if they are a different command.
pub fn parse_backup(words: &[Bytes]) -> Option<Outcome<Run>> {
    let names_directory = |word: &Bytes| matches!(long_flag(word), Some("data-dir" | "backup-dir"));
    // `backup restore --data-dir` is meant for etcdutl, and the main table says so.
    let names_subcommand = |pair: &[Bytes]| pair[0] == "backup" && pair[1] == "restore";
    if !words.iter().any(names_directory) || words.windows(2).any(names_subcommand) {
        return None;
    }

    let with_two_dashes = |word: &Bytes| match long_flag(word) {
        Some(_) if !word.starts_with(b"--") => [b"-", &word[..]].concat().into(),
        _ => word.clone(),
    };
    let words: Vec<Bytes> = words.iter().map(with_two_dashes).collect();
    let (path, _) = parse::find(&ROOT, &words);
    (path.len() > 1).then(|| parse::parse(&ROOT, &words))
}

/// Returns the name of the v2 `backup` flag that `word` sets, if any. The flag may be written with one dash or two.
fn long_flag(word: &[u8]) -> Option<&'static str> {
    let name = word.strip_prefix(b"--").or(word.strip_prefix(b"-"))?.split(|byte| *byte == b'=').next()?;
    let flags = ROOT.persistent.iter().chain(etcdutl::offline::BACKUP_FLAGS);
    flags.map(|flag| flag.name).find(|known| known.as_bytes() == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn directories(line: &'static str) -> Option<(String, String)> {
        let words: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
        match parse_backup(&words)? {
            Outcome::Run(call) => Some((call.flags.text("data-dir"), call.flags.text("backup-dir"))),
            other => panic!("{line}: {other:?}"),
        }
    }

    #[test]
    fn only_the_v2_backup_is_recognized() {
        for line in [
            "backup --data-dir d --backup-dir b",
            "backup -data-dir=d -backup-dir b -with-v3",
            "--no-sync -C http://a:1 -ca-file ca.pem backup --backup-dir=b --data-dir d",
        ] {
            assert_eq!(directories(line), Some(("d".to_owned(), "b".to_owned())), "{line}");
        }
        for line in [
            "backup status",
            "backup restore s3://b --data-dir d",
            "snapshot restore backup --data-dir d",
            "put backup -- --data-dir",
        ] {
            assert_eq!(directories(line), None, "{line}");
        }
    }
}
