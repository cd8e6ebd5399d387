//! The `etcd` binary: it loads the configuration, runs a member, and stops it on a signal.
//!
//! This crate defines the visible behaviour of startup and shutdown: the order of the first log records, messages on
//! stderr, exit statuses and signal handling. The `config` crate reads the settings, and the `server` crate implements
//! the member.
//!
//! | exit status | cause |
//! |---|---|
//! | 0 | `--version`, `--help`, the member was removed from its cluster, or a signal stopped it as PID 1 |
//! | 1 | invalid settings, a failure at startup or while running, or any error of `gateway`, `grpc-proxy` or `play` |
//! | 2 | a command-line usage error, a panic, or SIGQUIT |
//! | killed by the signal | SIGINT or SIGTERM, after a graceful shutdown |
//! | 128 + signal number | a signal stopped `gateway` or `grpc-proxy` as PID 1 |
//!
//! Source: behaviour of etcd 3.7.1 `server/etcdmain`.

mod greeting;
mod purge;
mod quit;
mod signals;
mod unknown_variables;

use std::path::Path;
use std::process::exit;
use std::sync::mpsc;

use etcd::proxies;
use server::config::startup::{self, DataDirError, DirKind};
use server::config::{self, Config, Failure, Loaded, Outcome};
use server::embed::{self, Hooks, RunError, Serving, Standby};
use server::start::failure::{FailedStart, INVALID_SETTINGS};
use server::start::{damage, ending};
use server::{log, systemd};

use signals::Signals;

// This crate only enables Cargo features.
use features as _;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// An event that the main thread waits for while the member runs.
pub enum Event {
    /// The process received a termination signal.
    Signal(signals::Signal),
    /// The member stopped: with `Ok` because it was removed from its cluster, or with an error.
    Ended(Result<(), String>),
    /// The member has prepared a replacement for its damaged database, which a restart installs.
    RepairPrepared,
}

fn main() {
    env::platform::avoid_forbidden_clone3();
    signals::ignore_like_go();
    raise_descriptor_limit();
    server::abort_on_panic();
    env::read_errors::explain_bus_errors();
    cli::name_service::use_built_in_services();
    let words: Vec<String> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    if let Some("gateway" | "grpc-proxy") = words.get(1).map(String::as_str) {
        check_architecture();
        disable_huge_pages();
        server::profile::set_allocator(allocator_statistics);
        quit::block();
        quit::listen();
        proxies::run(&words);
    }
    if words.get(1).is_some_and(|word| word == "play") {
        play::main(&words);
    }
    if words.get(1).is_some_and(|word| word == "preflight") {
        check_architecture();
        disable_huge_pages();
        // SAFETY: no other thread has been started.
        exit(unsafe { etcd::preflight::run(&words[2..]) });
    }
    let (events, next_event) = mpsc::channel();
    // This must run before any other thread is started, so that all threads inherit the signal mask.
    quit::block();
    let signals = Signals::catch(events.clone());
    quit::listen();
    check_architecture();
    disable_huge_pages();
    server::profile::set_allocator(allocator_statistics);
    let (mut config, is_interactive) = configure(&words);
    report_call_filter();
    purge::start(server::memory::Limit::of(&config).shares());
    apply_host_defaults(&mut config);
    let (mut member, greeting) =
        systemd::extending_timeout(|| start(&config, Standby::default(), &signals, events.clone()));
    systemd::notify_ready();
    if is_interactive {
        log::flush();
        eprintln!("\n{greeting}");
    }
    loop {
        match next_event.recv() {
            Ok(Event::Signal(signal)) => {
                log::info!("received signal; shutting down", "signal" => signal.name());
                stop(member);
                signals.end_by(signal)
            }
            Ok(Event::RepairPrepared) => {
                log::warn!("restarting the member in this process to install the repaired database");
                if let Some(member) = &member {
                    member.copy_reloaded_settings(&mut config);
                }
                let standby = member.map(Serving::stop_for_repair).unwrap_or_default();
                signals.member_starts();
                // Of the events of the stopped member, only a signal still matters.
                for event in next_event.try_iter() {
                    if let Event::Signal(signal) = event {
                        signals.end_by(signal)
                    }
                }
                // Forcing a new cluster again would remove the members that were added since the first start.
                config.force_new_cluster = false;
                (member, _) = start(&config, standby, &signals, events.clone());
            }
            Ok(Event::Ended(Err(reason))) if ending::etcd_stops_too(&reason) => {
                log::fatal("listener failed", &[("error", reason.into())])
            }
            Ok(Event::Ended(Err(reason))) => log::exit_with_error("member stopped", &reason),
            Ok(Event::Ended(Ok(()))) | Err(_) => {
                // Stop the member cleanly, so that its removal from the cluster is recorded in its data directory.
                stop(member);
                exit(0)
            }
        }
    }
}

fn report_call_filter() {
    let forbidden = env::platform::forbidden_calls();
    if !forbidden.is_empty() {
        log::info!("a system call filter forbids optional calls; allow them for full speed",
            "system-calls" => forbidden.join(" "));
    }
}

/// Raises the soft limit on open files to the hard limit, as Go programs do. If that fails, the limit stays.
fn raise_descriptor_limit() {
    use rustix::process::{Resource, Rlimit, setrlimit};

    if let Some(Rlimit { maximum, .. }) = env::real::resource_limit(Resource::Nofile) {
        let _ = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    }
}

/// Disables transparent huge pages. They double the resident memory of a store with small values. Also, the first
/// access to a huge page waits for 2 MB to be zeroed, which takes ten times as long as a put.
fn disable_huge_pages() {
    // The member also works if the kernel refuses this.
    env::platform::disable_huge_pages();
    purge::split_huge_pages();
}

/// Returns the allocator's memory statistics.
fn allocator_statistics() -> server::profile::AllocatorFigures {
    let mut values = [0_usize; 8];
    let [elapsed, user, system, resident, peak_resident, committed, peak_committed, faults] = &mut values;
    // SAFETY: all eight references outlive the call, which only writes through them.
    unsafe {
        libmimalloc_sys::mi_process_info(
            elapsed,
            user,
            system,
            resident,
            peak_resident,
            committed,
            peak_committed,
            faults,
        );
    }
    server::profile::AllocatorFigures {
        committed_bytes: *committed as u64,
        peak_committed_bytes: *peak_committed as u64,
    }
}

/// Loads and validates the configuration, or exits. Also returns whether the log goes to an interactive terminal.
fn configure(words: &[String]) -> (Config, bool) {
    let variables: Vec<(String, String)> = std::env::vars_os()
        .map(|(key, value)| (key.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()))
        .collect();
    let read_file = |path: &Path| config::read_file(path);
    match config::load(words.get(1..).unwrap_or_default(), &variables, &read_file) {
        Outcome::Help => {
            eprint!("{}", config::USAGE_LINES);
            print!("{}", config::flags_text());
            exit(0)
        }
        Outcome::Version(compat) => {
            print!("{}", config::version_text(compat));
            exit(0)
        }
        Outcome::Usage(fault) => {
            eprint!("{fault}\n{}", config::USAGE_LINES);
            if let Some(advice) = config::what_was_meant(words.get(1..).unwrap_or_default()) {
                eprintln!("{advice}");
            }
            exit(2)
        }
        Outcome::Start(loaded) => {
            // A process with PID 1 runs in a container. Its output goes to a log collector even if it is attached to
            // a terminal, so do not switch to the log format for interactive use.
            let is_container = std::process::id() == 1;
            let is_interactive =
                !is_container && !loaded.config.is_given("log-format") && log::prefer_plain();

            let config = report(words, *loaded);
            if !config.config_file.is_empty() {
                unknown_variables::warn(&variables, &config);
            }
            (config, is_interactive)
        }
    }
}

/// Configures the logger and writes the records produced by loading the configuration. Exits if it is invalid.
fn report(words: &[String], loaded: Loaded) -> Config {
    let Loaded { config, early, log: log_settings, late, mut failure, from_file } = loaded;
    for notice in &early {
        notice.write();
    }
    // If the configuration file is invalid, ignore its log settings, so that the error is written to stderr where the
    // user sees it.
    let log_settings = log_settings.filter(|_| !(from_file && failure.is_some()));
    match log_settings.map(|settings| log::configure(&settings)) {
        Some(Err(error)) => failure = Some(Failure::Invalid(error.to_string())),
        _ => {
            for notice in &late {
                notice.write();
            }
        }
    }
    // Flush first: some failures below are printed directly to stderr, and must appear after the log records.
    log::flush();
    match failure {
        Some(Failure::Conflict(variable)) => log::fatal(
            "conflicting environment variable is shadowed by corresponding command-line flag (either unset environment variable or disable flag))",
            &[("environment-variable", variable.into()), ("reason-code", INVALID_SETTINGS.into())],
        ),
        Some(Failure::Plain(line)) => {
            eprintln!("{line}");
            exit(1)
        }
        Some(Failure::Panic(line)) => {
            eprintln!("{line}");
            exit(2)
        }
        failure => {
            log::info!("Running: ", "args" => config::secrets::shown_words(words));
            let Some(failure) = failure else { return config };
            let text = failure.to_string();
            name_file_keys(&config, &text);
            log::warn!("failed to verify flags", "error" => &text, "reason-code" => INVALID_SETTINGS);
            if matches!(failure, Failure::Rule(config::RuleError::AdvertiseMissing(_))) {
                log::warn!("advertise client URLs are not set", "error" => &text, "reason-code" => INVALID_SETTINGS);
            }
            exit(1)
        }
    }
}

/// Applies the defaults that depend on the host.
fn apply_host_defaults(config: &mut Config) {
    startup::use_image_data_dir(config, std::env::var(startup::IMAGE_DATA_DIR).ok());
    if let Some(notice) = startup::resolve_default_host(config, startup::default_host()) {
        notice.write();
    }
}

/// Starts the member. Returns once it serves clients, with the greeting for a terminal. There is no member if its cluster
/// has removed it.
fn start(
    config: &Config,
    standby: Standby,
    signals: &Signals,
    events: mpsc::Sender<Event>,
) -> (Option<Serving>, String) {
    let (removed, repaired) = (events.clone(), events.clone());
    let ended = move |reason: String| {
        let end = if reason == embed::REMOVED { Ok(()) } else { Err(reason) };
        // The receiver is gone only if the process is already exiting.
        let _ = events.send(Event::Ended(end));
    };
    let hooks = Hooks {
        // Once the member has answered a client, a signal must stop it gracefully.
        before_serving: Box::new(|| signals.member_serves()),
        ended: Box::new(ended),
        standby,
        cancellation: None,
    };

    match embed::start(config, hooks) {
        Ok(member) => {
            member.on_repair_prepared(move || drop(repaired.send(Event::RepairPrepared)));
            let greeting = greeting::line(member.config(), member.client_urls());
            (Some(member), greeting)
        }
        Err(failure) if matches!(&*failure.error, RunError::Fatal(reason) if reason == embed::REMOVED) => {
            let _ = removed.send(Event::Ended(Ok(())));
            (None, embed::REMOVED.to_owned())
        }
        Err(FailedStart { error, code }) => exit_after_failed_start(config, &error, code),
    }
}

fn stop(member: Option<Serving>) {
    if let Some(member) = member {
        member.stop();
    }
}

/// Logs why startup failed, and exits.
fn exit_after_failed_start(config: &Config, error: &RunError, code: &str) -> ! {
    let coded = ("reason-code", code.into());
    let reason = server::error_chain(error);
    damage::advise(config, error);
    name_file_keys(config, &reason);
    match error.record() {
        record if !ending::etcd_refuses_too(error) => log::exit_with_fields(record, &reason, &[coded]),
        embed::TOKEN_USED => {
            let discovery = &config.discovery;
            log::warn!(embed::TOKEN_USED, "discovery-token" => &discovery.token,
                "discovery-endpoints" => &discovery.endpoints, "error" => reason);
            log::warn!("do not reuse discovery token; generate a new one to bootstrap a cluster", "reason-code" => code);
            exit(1)
        }
        _ if reason.contains("include") && reason.contains("--initial-cluster") => {
            log::warn!("failed to start", "error" => reason, "reason-code" => code);
            if config.initial_cluster == config.initial_cluster_from_name(&config.name) {
                log::warn!("forgot to set --initial-cluster?", "reason-code" => code);
            }
            exit(1)
        }
        record => match error {
            RunError::DataDir(DataDirError::List { dir, .. }) => log::fatal(
                "failed to list data directory",
                &[("dir", dir.into()), ("error", reason.into()), coded],
            ),
            RunError::DataDir(DataDirError::Both) => log::fatal(&reason, &[coded]),
            RunError::ProxyData => log::panic(&reason, &[("dir-type", DirKind::Proxy.name().into()), coded]),
            RunError::Descriptors { limit, recommended } => log::fatal(
                &reason,
                &[("limit", (*limit).into()), ("recommended-limit", (*recommended).into()), coded],
            ),
            _ => log::fatal(record, &[("error", reason.into()), coded]),
        },
    }
}

/// If the member has a configuration file, logs the keys for the flags that an error mentions.
fn name_file_keys(config: &Config, error: &str) {
    if !config.config_file.is_empty()
        && let Some(keys) = config::ignored::keys_for(error)
    {
        log::warn!("the next error names flags", "advice" => keys, "file" => &config.config_file);
    }
}

/// Exits on an unsupported CPU architecture, unless `ETCD_UNSUPPORTED_ARCH` names it.
fn check_architecture() {
    if matches!(startup::ARCH, "amd64" | "arm64" | "ppc64le" | "s390x") {
        return;
    }
    match std::env::var("ETCD_UNSUPPORTED_ARCH") {
        Ok(name) if name == startup::ARCH => {
            log::info!("running etcd on unsupported architecture since ETCD_UNSUPPORTED_ARCH is set", "arch" => name);
        }
        _ => {
            log::error!(
                "Refusing to run etcd on unsupported architecture since ETCD_UNSUPPORTED_ARCH is not set",
                "arch" => startup::ARCH
            );
            exit(1)
        }
    }
}
