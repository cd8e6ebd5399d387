//! Runs `etcdctl` on a pseudo-terminal and types passwords at its prompts.

use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{LocalModes, tcgetattr};

use crate::ctl::Ctl;
use crate::programs::clean_command;

/// The maximum time to wait for a prompt or for the command to exit.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs a command, and types each answer once a prompt is shown and echo is disabled. Returns the exit status and the
/// terminal's output without log records and hints.
pub fn run_typed(ctl: &Ctl, args: &[String], answers: &[String]) -> anyhow::Result<(i32, String)> {
    let controller =
        openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).context("cannot open a pseudo-terminal")?;
    grantpt(&controller)?;
    unlockpt(&controller)?;
    let name = ptsname(&controller, Vec::new())?;
    let device = File::options().read(true).write(true).open(name.to_str()?)?;
    let mut child = clean_command(&ctl.program)
        .env("ETCDCTL_API", "3")
        .arg("--endpoints")
        .arg(&ctl.endpoint)
        .arg("--dial-timeout=30s")
        .args(args)
        .stdin(device.try_clone()?)
        .stdout(device.try_clone()?)
        .stderr(device)
        .spawn()
        .with_context(|| format!("cannot start {}", ctl.program.display()))?;
    let mut terminal = File::from(controller);
    let (sender, shown) = std::sync::mpsc::channel();
    let mut screen = terminal.try_clone()?;
    std::thread::spawn(move || {
        let mut buffer = [0; 4096];
        // The read fails when the last process on the terminal has exited.
        while let Ok(length @ 1..) = screen.read(&mut buffer) {
            if sender.send(buffer[..length].to_vec()).is_err() {
                return;
            }
        }
    });
    let deadline = Instant::now() + COMMAND_TIMEOUT;
    let mut text = Vec::new();
    for answer in answers {
        let prompted = |text: &[u8]| text.ends_with(b": ");
        while !prompted(&text) || tcgetattr(&terminal)?.local_modes.contains(LocalModes::ECHO) {
            match shown.recv_timeout(Duration::from_millis(5)) {
                Ok(more) => text.extend(more),
                Err(_) if Instant::now() > deadline => {
                    let _ = child.kill();
                    let _ = child.wait();
                    bail!("{args:?} did not prompt for a password: {}", String::from_utf8_lossy(&text));
                }
                Err(_) => {}
            }
        }
        terminal.write_all(format!("{answer}\n").as_bytes())?;
        // Wait for more output, so that this prompt is not mistaken for the next one.
        text.extend(shown.recv_timeout(COMMAND_TIMEOUT).context("no output after the password was typed")?);
    }
    while let Ok(more) = shown.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
        text.extend(more);
    }
    let status = child.wait()?;
    let code = status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0));
    let text = String::from_utf8_lossy(&text).replace("\r\n", "\n");
    let kept: Vec<_> =
        text.lines().filter(|line| !line.starts_with('{') && !line.starts_with("hint: ")).collect();
    Ok((code, kept.join("\n")))
}
