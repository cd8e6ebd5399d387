//! The command line of `etcd play`.

use std::path::PathBuf;

use anyhow::ensure;
use cli::{CommandSpec, FlagSpec, Invocation, Kind};

use crate::playground::Options;
use crate::ports::MAX_MEMBERS;

/// The factor by which `--slow` multiplies the heartbeat interval and the election timeout.
const SLOWNESS: u32 = 10;

/// The command tree: `etcd` with only the subcommand `play`.
pub static ROOT: CommandSpec<()> = CommandSpec::group("etcd", "etcd server", &[PLAY]);

const PLAY: CommandSpec<()> = CommandSpec::command(
    "play",
    "",
    (),
    "run a local cluster for learning etcd and practising failure recovery",
)
.long(LONG)
.flags(FLAGS);

const LONG: &str = "\
Starts a cluster of real members on this machine. You can kill members, partition the network and slow
down disks, and watch the effects in the terminal or in your browser. etcdctl and other clients work
with it. It listens on loopback only. Ctrl-C stops all members and deletes their data.

While it runs, each line of standard input is a command; \"help\" lists them. Flags after -- are passed
to every member.

Examples:
  etcd play
  etcd play --lesson split
  etcd play --from backup.db --size 1
  etcd play --program ./etcd-3.5 --lesson upgrade
  etcd play -- --quota-backend-bytes=8388608";

const fn flag(name: &'static str, kind: Kind, usage: &'static str) -> FlagSpec {
    FlagSpec::new(name, kind, usage)
}

static FLAGS: &[FlagSpec] = &[
    flag("size", Kind::Uint, "number of members").default("3").choices(&["1", "3", "5", "7"]),
    FlagSpec::path(
        "program",
        "server binary that the members run, such as another retcd version or upstream etcd (default: this binary)",
    ),
    FlagSpec::path("from", "snapshot file to restore into the members"),
    FlagSpec::path("keep", "keep the data in this directory, which must be new or empty"),
    flag("slow", Kind::Bool, "make heartbeats and elections ten times slower, so that you can follow them"),
    flag("port", Kind::Uint, "first of the 30 consecutive ports to use (0: choose automatically)"),
    flag("lessons", Kind::Bool, "list the lessons and exit"),
    flag("lesson", Kind::Text, "run this lesson and exit"),
    flag(
        "yes",
        Kind::Bool,
        "run the lesson without waiting for Enter; exits with 0 if every step had the expected result",
    ),
];

/// Converts the flags into the playground's options.
pub fn options(invocation: &Invocation<()>) -> anyhow::Result<Options> {
    let flags = &invocation.flags;
    let own = invocation.before_dash.unwrap_or(invocation.args.len());
    ensure!(own == 0, "unexpected argument {:?}: put flags for the members after --", invocation.arg_text(0));
    let path = |name: &str| Some(flags.text(name)).filter(|text| !text.is_empty()).map(PathBuf::from);
    let size = flags.uint("size");
    ensure!((1..=MAX_MEMBERS as u64).contains(&size), "--size {size}: must be from 1 to {MAX_MEMBERS}");
    let port = flags.uint("port");
    let options = Options {
        size: size as usize,
        program: path("program"),
        keep: path("keep"),
        snapshot: path("from"),
        slowness: if flags.bool("slow") { SLOWNESS } else { 1 },
        port: port.try_into().map_err(|_| anyhow::anyhow!("--port {port}: must be at most 65535"))?,
        args: invocation.args.iter().map(|arg| cli::text::lossy(arg)).collect(),
    };
    if let Some(program) = &options.program {
        ensure!(program.is_file(), "--program {}: there is no such file", program.display());
    }
    Ok(options)
}
