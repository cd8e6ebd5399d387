//! Tests `etcd play`: every lesson shows the expected result, and a playground leaves no processes or files behind,
//! however it ends.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use interop::cluster::{ctl, eventually};
use interop::member::Member;
use interop::programs::{retcd_binary, subject, upstream_binary};
use rustix::process::{Pid, Signal, kill_process};

/// The number of playgrounds that are started and stopped in sequence.
const STARTS: usize = 20;

/// Returns the command for a playground with its own temporary directory, so that leftover files can be detected.
fn play(place: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(retcd_binary("etcd"));
    command.arg("play").args(args).env("TMPDIR", place).stdin(Stdio::piped()).stdout(Stdio::piped());
    command
}

fn lesson(name: &str) -> anyhow::Result<()> {
    lesson_with(name, &[])
}

fn lesson_with(name: &str, args: &[&str]) -> anyhow::Result<()> {
    let place = tempfile::tempdir()?;
    let args = [&["--lesson", name, "--yes"], args].concat();
    let output = play(place.path(), &args).stderr(Stdio::piped()).output()?;
    let said = String::from_utf8_lossy(&output.stdout);
    ensure!(
        output.status.success(),
        "{}\n{said}\n{}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    ensure!(said.contains("  result: ") && !said.contains('`'), "{said}");
    ensure!(std::fs::read_dir(place.path())?.next().is_none(), "the lesson has left files");
    Ok(())
}

macro_rules! lessons {
    ($($test:ident: $name:literal,)*) => {
        const LESSONS: &[&str] = &[$($name),*];
        $(#[test]
        fn $test() -> anyhow::Result<()> {
            lesson($name)
        })*
    };
}

lessons! {
    a_leader_dies: "leader",
    two_of_three_are_gone: "majority",
    four_members_are_no_better_than_three: "four",
    the_network_falls_into_two: "split",
    reads_may_be_old_or_refused: "stale",
    a_time_out_is_not_a_no: "timeout",
    slow_disks: "slow-disk",
    a_follower_catches_up: "slow-follower",
    watching_the_past: "watch",
    a_lock_whose_holder_dies: "lock",
    two_clients_and_one_counter: "transaction",
    a_full_database: "full",
    a_member_without_its_disk: "replace",
    a_damaged_member: "damage",
    everything_is_gone_but_a_backup: "restore",
    a_deletion_is_undone: "undo",
    a_new_version: "upgrade",
}

#[test]
fn every_lesson_is_tried() -> anyhow::Result<()> {
    let place = tempfile::tempdir()?;
    let output = play(place.path(), &["--lessons"]).output()?;
    let listed = String::from_utf8(output.stdout)?;
    let names: Vec<_> = listed.lines().filter_map(|line| line.split_whitespace().next()).collect();
    assert_eq!(names, LESSONS);
    Ok(())
}

/// Migrates from upstream etcd to retcd one member at a time. The upstream members must get no retcd-only flags.
#[test]
fn members_of_etcd_play_as_well() -> anyhow::Result<()> {
    let program = upstream_binary("3.5", "etcd");
    ["upgrade", "full"]
        .into_iter()
        .try_for_each(|name| lesson_with(name, &["--program", &program.to_string_lossy()]))
}

/// A playground that has reported that it is ready.
struct Running {
    child: Child,
    output: BufReader<std::process::ChildStdout>,
    ports: BTreeSet<u16>,
}

impl Running {
    fn start(place: &Path) -> anyhow::Result<Self> {
        // Use a port outside the range that other tests allocate from, because they could take a port that this
        // playground has released.
        let mut child = play(place, &["--size", "1", "--port", "28001"]).spawn()?;
        let mut output = BufReader::new(child.stdout.take().context("its output")?);
        let mut line = String::new();
        while !line.contains("ETCDCTL_ENDPOINTS=") {
            line.clear();
            ensure!(output.read_line(&mut line)? > 0, "the playground has ended");
        }
        let first = line.trim_end().rsplit(':').next().context("a port")?.parse::<u16>()?;
        Ok(Self { child, output, ports: [first, first + 10, first + 20].into() })
    }

    /// Waits until the playground and all its children have exited, which closes their shared output pipe.
    fn wait(mut self) -> anyhow::Result<BTreeSet<u16>> {
        self.child.wait()?;
        self.output.read_to_end(&mut Vec::new())?;
        Ok(self.ports)
    }
}

#[test]
fn nothing_is_left_however_it_ends() -> anyhow::Result<()> {
    let place = tempfile::tempdir()?;
    for round in 0..STARTS {
        let mut running = Running::start(place.path())?;
        let pid = Pid::from_child(&running.child);
        match round % 4 {
            0 => kill_process(pid, Signal::INT)?,
            1 => kill_process(pid, Signal::TERM)?,
            // Even after SIGKILL, the members exit and the data is removed.
            2 => kill_process(pid, Signal::KILL)?,
            _ => running.child.stdin.take().context("its input")?.write_all(b"put a b\nquit\n")?,
        }
        let ports = running.wait()?;
        eventually("the data is gone", || Ok(std::fs::read_dir(place.path())?.next().is_none()))?;
        eventually("no process is left", || Ok(!has_processes(place.path())?))?;
        for port in ports {
            eventually(&format!("round {round}: port {port} is free"), || {
                Ok(TcpListener::bind(("127.0.0.1", port)).is_ok())
            })?;
        }
    }
    Ok(())
}

/// Returns whether any running process has this directory in its command line.
fn has_processes(place: &Path) -> anyhow::Result<bool> {
    let place = place.to_string_lossy().into_owned();
    for entry in std::fs::read_dir("/proc")?.flatten() {
        let words = std::fs::read(entry.path().join("cmdline")).unwrap_or_default();
        if String::from_utf8_lossy(&words).contains(&place) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The reader closes the pipe early, as in `etcd play --lesson watch --yes | head -1`.
#[test]
fn who_stops_reading_does_not_stop_the_lesson() -> anyhow::Result<()> {
    let place = tempfile::tempdir()?;
    let mut child = play(place.path(), &["--lesson", "watch", "--yes"]).stderr(Stdio::piped()).spawn()?;
    drop(child.stdout.take());
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[test]
fn what_cannot_be_is_refused_with_a_reason() -> anyhow::Result<()> {
    let place = tempfile::tempdir()?;
    std::fs::write(place.path().join("file"), "")?;
    let taken = place.path().to_string_lossy().into_owned();
    for (args, part) in [
        (&["--size", "12"][..], "from 1 to 9"),
        (&["--lesson", "nosuch"], "available lessons"),
        (&["--keep", &taken], "the directory is not empty"),
        (&["--from", "/nosuch.db"], "--from /nosuch.db"),
        (&["stray"], "put flags for the members after --"),
        (&["--program", "/nosuch"], "there is no such file"),
    ] {
        let output = play(place.path(), args).stderr(Stdio::piped()).output()?;
        let said = String::from_utf8(output.stderr)?.to_lowercase();
        ensure!(output.status.code() == Some(1) && said.contains(part), "{args:?}: {said}");
    }
    Ok(())
}

/// Starts from a snapshot of a cluster with authentication whose passwords are unknown.
#[test]
fn data_that_want_a_login_let_the_player_in() -> anyhow::Result<()> {
    let place = tempfile::tempdir()?;
    let backup = place.path().join("backup.db").to_string_lossy().into_owned();
    let member = Member::start(&subject(), &[])?;
    let tool = ctl(&member);
    for line in ["put color red", "user add root:secret", "auth enable"] {
        tool.run(&line.split(' ').collect::<Vec<_>>())?.success()?;
    }
    tool.run(&["--user", "root:secret", "snapshot", "save", &backup])?.success()?;
    let mut child = play(place.path(), &["--size", "1", "--from", &backup]).spawn()?;
    child.stdin.take().context("its input")?.write_all(b"get color\nquit\n")?;
    let said = String::from_utf8(child.wait_with_output()?.stdout)?;
    ensure!(said.contains("\nred\n") && said.contains("is disabled in the playground"), "{said}");
    Ok(())
}

/// Runs a script from standard input on user-supplied data, which is kept afterwards.
#[test]
fn a_script_rehearses_on_a_snapshot() -> anyhow::Result<()> {
    let place = tempfile::tempdir()?;
    let (first, second) = (place.path().join("first"), place.path().join("second"));
    let run = |args: &[&str], script: &str| -> anyhow::Result<String> {
        let mut child = play(place.path(), args).spawn()?;
        child.stdin.take().context("its input")?.write_all(script.as_bytes())?;
        let output = child.wait_with_output()?;
        ensure!(output.status.success(), "{}", output.status);
        Ok(String::from_utf8(output.stdout)?)
    };
    run(&["--size", "1", "--keep", &first.to_string_lossy()], "put color red\nquit\n")?;
    // A copy of a database file works as well as a snapshot.
    let database = first.join("m1/data/member/snap/db");
    let args = ["--size", "1", "--from", &database.to_string_lossy(), "--keep", &second.to_string_lossy()];
    let said = run(&args, "get color\nkill m1\nget color\nnonsense\nquit\n")?;
    ensure!(said.contains("\nred\n"), "{said}");
    ensure!(said.contains("no member is running") && said.contains("there is no command"), "{said}");
    Ok(())
}

#[test]
fn a_crashed_member_starts_again_and_shows_its_log() -> anyhow::Result<()> {
    let place = tempfile::tempdir()?;
    let mut child = play(place.path(), &[]).spawn()?;
    child.stdin.take().context("its input")?.write_all(b"crash m1\nrestart m1\nlog m1\nquit\n")?;

    let said = String::from_utf8(child.wait_with_output()?.stdout)?;
    ensure!(
        ["m1 has crashed", "m1 has restarted", "\"level\":"].iter().all(|text| said.contains(text)),
        "{said}"
    );
    Ok(())
}
