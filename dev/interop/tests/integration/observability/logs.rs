//! Tests log outputs: rotating files and the systemd journal.

use std::io::Read;
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use interop::cluster::{WAIT_TIMEOUT, eventually};
use interop::member::Member;
use interop::namespaces;

use crate::observability::{get, plain};

fn old_logs(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(dir)?.map(|entry| entry.map(|entry| entry.path()));
    let mut paths = entries.collect::<Result<Vec<_>, _>>()?;
    paths.retain(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("etcd-20")));
    paths.sort();
    Ok(paths)
}

/// Each character of a name takes six bytes in the log, so that 160 changes of roles write several megabytes.
#[test]
fn a_full_log_is_moved_aside_compressed_and_counted() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let log = dir.path().join("etcd.log");
    let outputs = format!("--log-outputs={}", log.display());
    let args = [
        outputs.as_str(),
        "--enable-log-rotation",
        "--log-rotation-config-json={\"maxsize\": 1, \"maxbackups\": 2, \"compress\": true}",
    ];
    let member = Member::start(&plain(), &args)?;
    // Sampling keeps only 100 records with one message per second.
    for number in 0..80 {
        let name = format!("{number}{}", "\u{1}".repeat(4000));
        for (path, field) in [("/v3/auth/role/add", "name"), ("/v3/auth/role/delete", "role")] {
            let body = serde_json::json!({field: name}).to_string();
            ensure!(interop::http::request(&member.authority(), "POST", path, &[], &body)?.status == 200);
        }
    }
    let mut old = Vec::new();
    eventually("two compressed old logs", || {
        old = old_logs(dir.path())?;
        Ok(old.len() == 2 && old.iter().all(|path| path.extension().is_some_and(|end| end == "gz")))
    })?;
    for path in &old {
        let mut text = String::new();
        flate2::read::GzDecoder::new(std::fs::File::open(path)?).read_to_string(&mut text)?;
        ensure!(text.len() <= 1 << 20 && text.ends_with('\n'), "{}: {} bytes", path.display(), text.len());
        for line in text.lines() {
            serde_json::from_str::<serde_json::Value>(line).context("a record was cut")?;
        }
    }
    ensure!(log.metadata()?.len() <= 1 << 20);
    Ok(())
}

/// The test acts as the journal, in a private `/run`. Until it listens, the member must refuse to start.
#[test]
fn records_reach_the_journal() -> anyhow::Result<()> {
    namespaces::enter("observability::logs::records_reach_the_journal", || {
        namespaces::run(&["mount", "-t", "tmpfs", "tmpfs", "/run"])?;
        let output = Command::new(plain().path).arg("--log-outputs=systemd/journal").env_clear().output()?;
        let text = String::from_utf8_lossy(&output.stderr);
        let refusal = "can't find journal (dial unixgram /run/systemd/journal/socket: connect: ";
        ensure!(output.status.code() == Some(1) && text.contains(refusal), "{text}");

        // A member drops records while the queue is full. The kernel's default length is 10, and systemd sets 512.
        std::fs::write("/proc/sys/net/unix/max_dgram_qlen", "512")?;
        std::fs::create_dir_all("/run/systemd/journal")?;
        let journal = UnixDatagram::bind("/run/systemd/journal/socket")?;
        journal.set_read_timeout(Some(WAIT_TIMEOUT))?;

        let member = Member::start(&plain(), &["--log-outputs=systemd/journal"])?;
        let mut buffer = vec![0; 1 << 16];
        loop {
            let length = journal.recv(&mut buffer).context("the journal did not get the record")?;
            let text = String::from_utf8_lossy(&buffer[..length]);
            ensure!(text.starts_with("PRIORITY="), "{text}");
            ensure!(text.contains("\nSYSLOG_IDENTIFIER=etcd\nMESSAGE={\"level\":"), "{text}");
            if text.contains("ready to serve client requests") {
                ensure!(text.starts_with("PRIORITY=6\nPACKAGE=listeners\n"), "{text}");
                break;
            }
        }

        ensure!(get(&member, "/health")?.0 == 200);
        ensure!(member.log_tail().is_empty(), "the member also logged to stderr: {}", member.log_tail());
        Ok(())
    })
}
