//! Removes the data directory after the playground has exited, even if it was killed.
//!
//! The cleaner is a separate process that waits for its standard input to be closed. The playground and every process
//! that it starts hold the other end of that pipe. When the playground dies, the kernel kills those processes
//! ([`crate::process`]).

use std::io::{PipeWriter, Read as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio, exit};

use anyhow::Context as _;
use rustix::io::{FdFlags, fcntl_setfd};

use crate::process::OWN_PROGRAM;

/// The internal subcommand that runs the cleaner: `etcd play clean-up-after DIR`.
pub const SUBCOMMAND: &str = "clean-up-after";

/// The cleaner process for one directory.
pub(crate) struct Cleaner {
    held: PipeWriter,
    child: Child,
}

impl Cleaner {
    /// Starts the cleaner, which removes `dir` once this process and all processes that it starts later have exited.
    pub fn start(dir: &Path) -> anyhow::Result<Self> {
        let (input, held) = std::io::pipe()?;
        let mut command = Command::new(OWN_PROGRAM);
        command.arg0("etcd").args(["play", SUBCOMMAND]).arg(dir);
        // Use a separate process group, so that Ctrl-C in the terminal does not kill the cleaner.
        command.stdin(input).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
        let child = command.spawn().context("cannot start the cleanup process")?;
        fcntl_setfd(&held, FdFlags::empty())?;
        Ok(Self { held, child })
    }

    /// Waits until the directory has been removed.
    pub fn finish(mut self) {
        drop(self.held);
        let _ = self.child.wait();
    }
}

pub fn run(dir: &Path) -> ! {
    let _ = std::io::stdin().read_to_end(&mut Vec::new());
    // Remove only directories that a playground created.
    let is_playground_dir =
        dir.file_name().is_some_and(|name| name.to_string_lossy().starts_with(crate::DIR_PREFIX));
    let removed = is_playground_dir && std::fs::remove_dir_all(dir).is_ok();
    exit(i32::from(!removed))
}
