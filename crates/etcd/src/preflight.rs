//! The `etcd preflight` subcommand. It loads the member's settings, and [`server::preflight`] checks them.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use cli::help::{GlobalFlags, help};
use cli::{CommandSpec, FlagSpec, Kind};
use scratch::Scratch;
use server::config::{self, Loaded, Outcome, startup};
use server::preflight::process::{Process, User};
use server::preflight::{self, Report, Stop};

/// The command tree: `etcd` with only this subcommand.
pub static ROOT: CommandSpec<()> = CommandSpec::group("etcd", "etcd server", &[PREFLIGHT]);

const PREFLIGHT: CommandSpec<()> = CommandSpec::command("preflight", " [the member's flags]", (), "check whether retcd can replace an etcd member")
    .long(
        "Runs retcd's startup checks on a temporary copy of a member's files, while the member keeps running. It reads\n\
         flags, environment variables and --config-file as a member does. It lists blockers, changes in behaviour, and\n\
         what it could not check.\n\n\
         The exit status is 0 if the start will work and the rollback stays possible, 1 if there is a blocker, and 2 if\n\
         the check could not be completed.\n",
    )
    .flags(&[
        FlagSpec::new("pid", Kind::Uint, "take the settings and the user from this running etcd; other flags and ETCD_* variables are added"),
        FlagSpec::path("scratch-dir", "directory with space for a copy of the database and the WAL (default: $TMPDIR, or /var/tmp)"),
    ]);

/// Runs the command with the words after `preflight`, and returns the exit status.
///
/// # Safety
/// No other thread may be running, because `--pid` replaces the environment.
pub unsafe fn run(words: &[String]) -> i32 {
    // Ignore a closed pipe, because the exit status still matters.
    let print = |text: String| drop(io::stdout().write_all(text.as_bytes()));
    if words.iter().any(|word| ["-h", "-help", "--help"].contains(&word.as_str())) {
        print(help(&[&ROOT, &ROOT.children[0]], GlobalFlags::Listed));
        return 0;
    }

    let mut report = Report::default();
    let checked = Arguments::parse(words).and_then(|arguments| {
        // SAFETY: the caller guarantees that no other thread is running.
        let process = arguments.pid.map(|pid| unsafe { impersonate(pid, &mut report) }).transpose()?;
        check(&arguments, process.as_ref(), &mut report)
    });
    if let Err(stop) = checked {
        report.stop(stop);
    }

    print(report.to_string());
    report.exit_status()
}

struct Arguments {
    pid: Option<u32>,
    scratch_parent: PathBuf,
    member_flags: Vec<String>,
}

impl Arguments {
    fn parse(words: &[String]) -> Result<Self, Stop> {
        let mut parsed =
            Self { pid: None, scratch_parent: scratch::default_parent(), member_flags: Vec::new() };
        let invalid = |text: &str| Stop::Failed(text.to_owned());

        let mut words = words.iter();
        while let Some(word) = words.next() {
            let (name, attached) =
                word.split_once('=').map_or((word.as_str(), None), |(name, value)| (name, Some(value)));
            let mut value = || attached.or_else(|| words.next().map(String::as_str)).unwrap_or_default();
            match name {
                "--pid" | "-pid" => {
                    parsed.pid = Some(
                        value()
                            .parse()
                            .map_err(|_| invalid("--pid expects the ID of one running etcd process"))?,
                    )
                }
                "--scratch-dir" | "-scratch-dir" => parsed.scratch_parent = value().into(),
                _ => parsed.member_flags.push(word.clone()),
            }
        }

        // `--pid` changes the working directory.
        parsed.scratch_parent = std::path::absolute(parsed.scratch_parent)
            .map_err(|_| invalid("--scratch-dir expects a directory"))?;
        Ok(parsed)
    }
}

fn check(arguments: &Arguments, process: Option<&Process>, report: &mut Report) -> Result<(), Stop> {
    let inherited = process.map_or(&[][..], |process| &process.words[1..]);
    let Loaded { mut config, early, late, failure, .. } =
        load(&[inherited, &arguments.member_flags].concat())?;
    startup::use_image_data_dir(&mut config, std::env::var(startup::IMAGE_DATA_DIR).ok());
    startup::resolve_default_host(&mut config, startup::default_host());
    startup::resolve_data_dir(&mut config);

    if let Some(resource) = process.and_then(|process| process.first_unshared(&config)) {
        return Err(Stop::Failed(format!(
            "the member does not share {resource} with this process. Copy this binary into its container, and run preflight there"
        )));
    }
    if let Some(failure) = failure {
        return Err(failure.into());
    }
    let is_ignored = |name: &&&str| **name != "config-file" && !config.config_file.is_empty();
    let is_appended = |name: &&&str| {
        arguments
            .member_flags
            .iter()
            .any(|word| word.trim_start_matches('-').split('=').next() == Some(**name))
    };
    if let Some(name) = config.given_as_flags.iter().filter(is_ignored).find(is_appended) {
        let text = format!("--{name} has no effect, because {} overrides all flags", config.config_file);
        if process.is_some() {
            return Err(Stop::Failed(format!(
                "{text}. To check it, set it in a copy of that file, and append --config-file=COPY"
            )));
        }
        report.warn(text);
    }

    report.not_checked(match process {
        Some(_) => "Changes to the unit, manifest or environment file since the member started.".to_owned(),
        None => format!(
            "File permissions, unless the member runs as user {}. --pid checks them.",
            rustix::process::getuid().as_raw()
        ),
    });

    let member_dirs = [Path::new(&config.data_dir), &config.wal_path()];
    let scratch =
        Scratch::outside(&member_dirs, &arguments.scratch_parent, "retcd-preflight-").map_err(|error| {
            let user = process.map(|process| {
                format!(" as the member's user (ID {}), which --pid selects", process.user.uid)
            });
            Stop::Failed(format!("cannot use --scratch-dir{}: {error}", user.unwrap_or_default()))
        })?;
    cli::signals::before_termination(scratch.remover());

    let _progress = cli::progress::Watched::start("checking", 0, || 0);
    preflight::check(&config, &[early, late].concat(), &scratch.dir, report);
    Ok(())
}

fn load(words: &[String]) -> Result<Loaded, Stop> {
    let text = |word: std::ffi::OsString| word.to_string_lossy().into_owned();
    let variables: Vec<_> = std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect();

    match config::load(words, &variables, &config::read_file) {
        Outcome::Start(loaded) => Ok(*loaded),
        Outcome::Usage(fault) => {
            let advice = config::what_was_meant(words).map(|advice| format!("; {advice}"));
            Err(Stop::Blocked(fault + &advice.unwrap_or_default()))
        }
        Outcome::Help | Outcome::Version(_) => Err(Stop::Failed("remove --version and --help".to_owned())),
    }
}

/// Takes over the environment, the working directory and the user of a running member.
///
/// # Safety
/// No other thread may be running.
unsafe fn impersonate(pid: u32, report: &mut Report) -> Result<Process, Stop> {
    let failed = |error: io::Error| {
        Stop::Failed(format!(
            "cannot use process {pid}: {error}. Check --pid, and run preflight as root or as the member's user"
        ))
    };
    let process = Process::read(pid).map_err(failed)?;
    let binary = process.words.first().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
    if !binary.contains("etcd") {
        return Err(Stop::Failed(format!("process {pid} is {binary:?}, not etcd: check --pid")));
    }

    for (name, value) in std::env::vars_os() {
        let shown = name.to_string_lossy();
        if !shown.starts_with("ETCD_") {
            // SAFETY: no other thread is running.
            unsafe { std::env::remove_var(&name) };
        } else if !process.variables.iter().any(|(known, same)| *known == shown && value == **same) {
            report.warn(format!("{shown} is taken from your environment: the member needs it too"));
        }
    }
    for (name, value) in process.variables.iter().filter(|(name, _)| std::env::var_os(name).is_none()) {
        // SAFETY: no other thread is running.
        unsafe { std::env::set_var(name, value) };
    }

    std::env::set_current_dir(format!("/proc/{pid}/cwd")).map_err(failed)?;
    switch_user(&process.user).map_err(failed)?;
    Ok(process)
}

fn switch_user(user: &User) -> io::Result<()> {
    if rustix::process::geteuid().as_raw() == user.uid {
        return Ok(());
    }

    // SAFETY: the list of groups outlives the call, and the other calls take no pointers.
    let is_switched = unsafe {
        libc::setgroups(user.groups.len() as _, user.groups.as_ptr()) == 0
            && libc::setgid(user.gid) == 0
            && libc::setuid(user.uid) == 0
    };
    if is_switched { Ok(()) } else { Err(io::Error::last_os_error()) }
}
