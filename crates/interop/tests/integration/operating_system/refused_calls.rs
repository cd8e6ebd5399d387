//! An optional system call that is missing or forbidden fails no operation. An error of the disk does.

use std::process::Command;

use anyhow::ensure;
use interop::member::Member;
use interop::programs::{retcd_binary, subject};

use super::filter::{Argument, Call, Filter};
use super::run;

const REFUSALS: [i32; 3] = [libc::ENOSYS, libc::EPERM, libc::EINVAL];

/// The flag that gVisor refuses.
const WAIT_BEFORE: Call = Call {
    name: "sync_file_range",
    number: libc::SYS_sync_file_range,
    arguments: &[Argument::has(3, libc::SYNC_FILE_RANGE_WAIT_BEFORE as i32)],
};

/// Runs `etcdctl` or `etcdutl` in the member's directory, and returns its standard output.
fn run_filtered(filter: &Filter, member: &Member, line: &str) -> anyhow::Result<String> {
    let words: Vec<_> = line.split(' ').collect();
    let mut command = Command::new(retcd_binary(words[0]));
    command.args(&words[1..]).current_dir(member.dir());
    command.env("ETCDCTL_ENDPOINTS", member.client_url()).env("ETCDCTL_COMMAND_TIMEOUT", "60s");
    filter.apply_to(&mut command);

    let output = command.output()?;
    ensure!(
        output.status.success(),
        "{line}: {}: {}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8(output.stdout)?)
}

/// Regression test: every restore failed under gVisor.
#[test]
fn a_restore_ignores_a_refused_write_out_but_no_error_of_the_disk() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &[])?;
    run(&member, &format!("snapshot save {}", member.dir().join("saved").display()))?;
    let restore = |call, errno| {
        let line = format!("etcdutl snapshot restore saved --data-dir=restored-{errno}");
        run_filtered(&Filter::failing(&[call], errno), &member, &line)
    };

    for errno in REFUSALS {
        restore(WAIT_BEFORE, errno)?;
    }

    // A network file system can report a failed write with the number of a refusal, but only for a range with pages.
    const WITH_PAGES: Call = Call { arguments: &[Argument::is(1, 0)], ..WAIT_BEFORE };
    for (call, errno, reason) in [
        (WAIT_BEFORE, libc::EIO, "input/output error"),
        (WAIT_BEFORE, libc::ENOSPC, "no space left"),
        (WITH_PAGES, libc::EACCES, "permission denied"),
    ] {
        let error = restore(call, errno).expect_err(reason).to_string();
        ensure!(error.to_lowercase().contains(reason), "{}: {error}", call.name);
    }
    Ok(())
}
