//! Decides whether a panic aborts the process.
//!
//! A panic in consensus, storage or request handling leaves the member in an unknown state, so it aborts the process.
//! Backup code only reads that state, so a panic there unwinds and stops only the backup. This is why the binaries are
//! built with `panic = "unwind"` and abort from a panic hook.

use std::backtrace::Backtrace;
use std::io::Write as _;
use std::time::Duration;

use crate::log;

/// How long a process that is about to abort may take to write its last messages.
const PRINT_TIMEOUT: Duration = Duration::from_secs(3);

/// Makes every panic outside backup code abort the process. A program that runs a member calls this first.
pub fn abort_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if backup_agent::panics::is_contained() {
            log::error!("panic in backup code; the member keeps serving", "error" => panic.to_string());
            return;
        }
        // Abort after a timeout even if printing blocks. Standard error may be a full pipe that is never read.
        let watchdog = std::thread::Builder::new().spawn(|| {
            std::thread::sleep(PRINT_TIMEOUT);
            std::process::abort();
        });
        print(panic);
        if watchdog.is_ok() {
            log::flush();
            // With this variable, the default hook has already followed the user's choice.
            if std::env::var_os("RUST_BACKTRACE").is_none() {
                let text = format!("stack backtrace:\n{}", Backtrace::force_capture());
                let _ = std::io::stderr().write_all(text.as_bytes());
            }
        }
        std::process::abort();
    }));
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::{Command, Stdio};
    use std::time::Instant;

    use backup_agent::panics::{contain, contain_thread, critical};
    use rustix::process::{Resource, Rlimit, Signal, setrlimit};

    use super::*;

    const CASE: &str = "RETCD_PANIC_CASE";

    fn panic_as(case: &str) {
        setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) }).unwrap();
        abort_on_panic();
        let fail = || panic!("injected");
        let on_thread = |work: &(dyn Fn() + Sync)| std::thread::scope(|scope| drop(scope.spawn(work).join()));
        match case {
            "backup call" => assert_eq!(contain(fail), Err("injected".to_owned())),
            "backup thread" => on_thread(&|| {
                contain_thread();
                fail();
            }),
            "storage called by backup" => drop(contain(|| critical(fail))),
            "after a backup call" => on_thread(&|| {
                drop(contain(fail));
                fail();
            }),
            "blocked output" => panic!("{}", "more than a pipe holds ".repeat(100_000)),
            _ => on_thread(&fail),
        }
    }

    /// The hook applies to the whole process, so each case runs this test again in a child process.
    #[test]
    fn only_a_panic_in_backup_code_is_survived() {
        if let Ok(case) = std::env::var(CASE) {
            return panic_as(&case);
        }
        for (case, aborts) in [
            ("backup call", false),
            ("backup thread", false),
            ("storage called by backup", true),
            ("after a backup call", true),
            ("other thread", true),
        ] {
            let mut child = Command::new(std::env::current_exe().unwrap());
            child.arg("panics::tests::only_a_panic_in_backup_code_is_survived").env(CASE, case);
            let status = child.output().unwrap().status;
            let expected = (aborts.then_some(Signal::ABORT.as_raw()), !aborts);
            assert_eq!((status.signal(), status.success()), expected, "{case}");
        }
    }

    #[test]
    fn a_panic_prints_the_names_of_its_callers_by_default() {
        let output = Command::new(std::env::current_exe().unwrap())
            .arg("panics::tests::only_a_panic_in_backup_code_is_survived")
            .env(CASE, "other thread")
            .env_remove("RUST_BACKTRACE")
            .output()
            .unwrap();

        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(printed.contains("server::panics::"), "{printed}");
    }

    /// Regression test: printing the panic blocked on a full pipe, and the member kept running with a dead thread.
    #[test]
    fn a_panic_aborts_even_if_standard_error_is_never_read() {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["panics::tests::only_a_panic_in_backup_code_is_survived", "--nocapture"])
            .env(CASE, "blocked output")
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let deadline = Instant::now() + 20 * PRINT_TIMEOUT;
        while child.try_wait().unwrap().is_none() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(20));
        }
        child.kill().unwrap();
        assert_eq!(child.wait().unwrap().signal(), Some(Signal::ABORT.as_raw()));
    }
}
