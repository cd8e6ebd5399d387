//! Checks that etcdctl restores the terminal when a signal terminates it.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Stdio};

use rustix::fs::OFlags;
use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};

/// Otherwise the shell would have echo disabled after Ctrl-C at the password prompt.
#[test]
fn an_interrupted_question_leaves_the_terminal_as_it_was() {
    let controller = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&controller).unwrap();
    unlockpt(&controller).unwrap();
    let name = ptsname(&controller, Vec::new()).unwrap().into_string().unwrap();
    let without_control = OFlags::NOCTTY.bits().cast_signed();
    let terminal = File::options().read(true).write(true).custom_flags(without_control).open(name).unwrap();
    let shows_typing = || tcgetattr(&terminal).unwrap().local_modes.contains(LocalModes::ECHO);
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        assert!(shows_typing());
        // A shell ignores SIGINT in background jobs, and etcdctl would inherit that.
        let mut child = Command::new("/usr/bin/env")
            .args(["--default-signal", env!("CARGO_BIN_EXE_etcdctl"), "--user=root", "get", "k"])
            .env_clear()
            .stdin(terminal.try_clone().unwrap())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut question = [0; b"Password: ".len()];
        child.stdout.take().unwrap().read_exact(&mut question).unwrap();
        assert!(question == *b"Password: " && !shows_typing());
        kill_process(Pid::from_child(&child), signal).unwrap();
        assert_eq!(child.wait().unwrap().signal(), Some(signal.as_raw()));
    }
    assert!(shows_typing());
}
