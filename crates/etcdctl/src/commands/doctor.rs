//! `doctor`: diagnoses the problems of a running cluster and suggests fixes.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;

use cli::{FlagSpec, Flags, Kind};
use doctor::gather::{Access, Plan, REQUEST_TIMEOUT, gather};
use doctor::{Choice, Level, Report, Section, text};
use etcdutl::{keys_for, with_file_keys};

use crate::failure::{BAD_CONNECTION, BAD_FEATURE, ERROR, Failure};
use crate::print::{Format, write_stdout};
use crate::session::{Session, Settings, variable};
use crate::table::GLOBAL;

/// The flags of `doctor`.
pub static FLAGS: &[FlagSpec] = &[
    crate::whole_cluster::FLAG,
    FlagSpec::new("list", Kind::Bool, "list the codes of all problems that the doctor checks for, and exit"),
    FlagSpec::new(
        "explain",
        Kind::Text,
        "print the explanation of a problem code, or of all codes in a section, and exit",
    ),
    FlagSpec::new(
        "only",
        Kind::List,
        "check only these comma-separated problem codes or sections, as shown by --list (default: all)",
    ),
    FlagSpec::new(
        "skip",
        Kind::List,
        "do not check these comma-separated problem codes or sections, as shown by --list",
    ),
    FlagSpec::new(
        "fail-on",
        Kind::Text,
        "lowest severity that causes exit status 1: error, warning or never",
    )
    .default("error")
    .choices(&["error", "warning", "never"]),
    FlagSpec::new(
        "for",
        Kind::Duration,
        "how long to observe the cluster, such as 10m; a longer time finds intermittent problems",
    )
    .default("2s"),
    FlagSpec::new(
        "host",
        Kind::Bool,
        "also check the disk, CPU and memory of the members that run on this machine",
    ),
    FlagSpec::new(
        "big-keys",
        Kind::Bool,
        "find the largest keys and prefixes, by reading all keys in small pages",
    ),
    FlagSpec::new(
        "hot-keys",
        Kind::Bool,
        "find the most frequently written keys, by watching writes for a few seconds",
    ),
    FlagSpec::new(
        "upgrade-to",
        Kind::Text,
        "check whether an upgrade to this etcd release, such as 3.6, would succeed",
    ),
    FlagSpec::path(
        "bundle",
        "save all collected data to this file as a support bundle; it contains no values or passwords",
    ),
];

/// Runs the command.
pub async fn doctor(session: &mut Session) -> Result<(), Failure> {
    if !session.invocation.args.is_empty() {
        return Err(Failure::arguments("doctor takes no arguments, only flags"));
    }
    if session.flags().bool("list") {
        write_stdout(text::list().as_bytes());
        return Ok(());
    }
    let explained = session.flags().text("explain");
    if !explained.is_empty() {
        let section = Section::ALL.into_iter().find(|section| section.name() == explained);
        let causes: Vec<_> = match section {
            Some(section) => section.causes().iter().collect(),
            None => doctor::cause(&explained).into_iter().collect(),
        };
        if causes.is_empty() {
            return Err(Failure::arguments(doctor::UnknownCause(explained)));
        }
        let texts: Vec<_> = causes.into_iter().map(text::explain).collect();
        write_stdout(with_file_keys(texts.join("\n")).as_bytes());
        return Ok(());
    }
    let plan = plan(session.flags())?;
    let connection_flags = connection_flags(session.flags());
    let fails = fails(&session.flags().text("fail-on"))?;
    let settings = session.settings()?;
    require_endpoints(&settings)?;
    if !matches!(settings.printer.format, Format::Simple | Format::Json) {
        return Err(Failure::new(BAD_FEATURE, "doctor supports only the output formats simple and json"));
    }
    let access = Access {
        tls: tls_files(session.flags()),
        patience: if settings.explicit_timeout { settings.command_timeout } else { REQUEST_TIMEOUT },
        options: settings.options.clone(),
    };
    let bundle = session.flags().text("bundle");
    // Open the file first, so that an unwritable path is reported before a long observation.
    let bundle = (!bundle.is_empty()).then(|| Bundle::open(bundle)).transpose()?;
    let cas =
        client::tls::expiry::of_cas(&access.tls.trusted_ca_file, &access.tls.cert_file).unwrap_or_default();
    let observed = gather(access, &plan).await;
    let report = Report::with_cas(&observed, &plan.choice, &cas).with_notes(keys_for);
    let shown = match settings.printer.format {
        Format::Json => text::json(&report),
        _ => {
            etcdutl::program::as_invoked(&text::report(&report))
                + &missing_flags_note(&report, connection_flags)
        }
    };
    write_stdout(shown.as_bytes());
    settings.name_unasked(&observed.unasked_names());
    if let Some(bundle) = bundle {
        bundle.save(&text::bundle(&report, &observed))?;
    }
    let is_silent = !observed.endpoints.iter().any(doctor::Endpoint::answers);
    match report.worst() {
        // No member answered, yet the report has no finding, because `--only` or `--skip` excluded the connectivity
        // checks.
        None if is_silent => {
            let text = "no member answers at these endpoints: run `etcdctl doctor --only reach,certificates` to see why";
            Err(Failure::new(BAD_CONNECTION, text))
        }
        None if report.members.is_empty() => {
            let text = "no member could be examined: run `etcdctl doctor --only reach` to see why";
            Err(Failure::new(BAD_CONNECTION, text))
        }
        _ if is_silent => Err(Failure::silent(BAD_CONNECTION)),
        Some(worst) if fails.is_some_and(|fails| worst >= fails) => Err(Failure::silent(ERROR)),
        _ => Ok(()),
    }
}

/// Fails if the list of endpoints is empty.
pub fn require_endpoints(settings: &Settings) -> Result<(), Failure> {
    if !settings.options.endpoints.is_empty() {
        return Ok(());
    }
    let text = "the list of endpoints is empty: name a member, as in --endpoints http://10.0.0.1:2379";
    Err(Failure::new(BAD_CONNECTION, text))
}

/// The flags that locate the cluster.
const ENDPOINT_FLAGS: &[&str] = &["endpoints", "discovery-srv", "discovery-srv-name", "insecure-discovery"];
/// The flags for TLS and authentication.
const CREDENTIAL_FLAGS: &[&str] = &[
    "cacert",
    "cert",
    "key",
    "insecure-transport",
    "insecure-skip-tls-verify",
    "user",
    "password",
    "auth-jwt-token",
];

/// Returns the connection flags that the user must repeat in the commands that the report suggests. These are the flags
/// whose values differ from what the environment variables and defaults would give.
///
/// Call this before the environment variables are merged into `flags`.
fn connection_flags(flags: &Flags) -> Vec<&'static str> {
    let usual = Flags::new(GLOBAL);
    let value = |flags: &Flags, name| match name {
        "endpoints" => flags.list(name).join(","),
        _ => flags.shown(name),
    };
    let inherited = |name| std::env::var(variable(name)).ok().filter(|value| !value.is_empty());
    let differs = |name| {
        let without = inherited(name).unwrap_or_else(|| value(&usual, name));
        value(flags, name).replace("http://", "") != without.replace("http://", "")
    };
    let names = ENDPOINT_FLAGS.iter().chain(CREDENTIAL_FLAGS).copied();
    names.filter(|name| flags.is_given(name) && differs(name)).collect()
}

/// Returns a note that lists the connection flags that are missing from the commands suggested in the report.
fn missing_flags_note(report: &Report, mut connection_flags: Vec<&str>) -> String {
    let lines = report.findings.iter().flat_map(|finding| finding.next.lines());
    let commands = lines.flat_map(|line| line.split(" # ").next().unwrap_or_default().split(['&', ';', '|']));
    let commands = commands.filter(|part| part.contains("etcdctl ") && !part.contains("--explain"));
    let commands: Vec<Vec<&str>> = commands.map(|part| part.split([' ', '=']).collect()).collect();
    connection_flags.retain(|flag| {
        let has = |command: &Vec<&str>, flag: &str| command.contains(&&*format!("--{flag}"));
        !commands
            .iter()
            .all(|command| has(command, flag) || ENDPOINT_FLAGS.contains(flag) && has(command, "endpoints"))
    });
    match &connection_flags[..] {
        [] => String::new(),
        connection_flags => {
            format!(
                "When you run the etcdctl commands above, add the same flags as you gave to the doctor: --{}.\n",
                connection_flags.join(", --")
            )
        }
    }
}

fn plan(flags: &Flags) -> Result<Plan, Failure> {
    let choice = Choice::new(&flags.list("only"), &flags.list("skip")).map_err(Failure::arguments)?;
    let upgrade_to = flags.text("upgrade-to");
    if !upgrade_to.is_empty() && types::Version::parse_lenient(&upgrade_to).is_none() {
        return Err(Failure::arguments(format!(
            "--upgrade-to expects a release such as 3.6, not {upgrade_to:?}"
        )));
    }
    Ok(Plan {
        choice,
        long: flags.is_given("for").then(|| flags.duration("for")),
        host: flags.bool("host"),
        sizes: flags.bool("big-keys"),
        writes: flags.bool("hot-keys"),
        upgrade_to: (!upgrade_to.is_empty()).then_some(upgrade_to),
    })
}

fn fails(word: &str) -> Result<Option<Level>, Failure> {
    match word {
        "error" => Ok(Some(Level::Error)),
        "warning" => Ok(Some(Level::Warning)),
        "never" => Ok(None),
        _ => Err(Failure::arguments(format!("--fail-on must be error, warning or never, not {word:?}"))),
    }
}

/// Returns the TLS settings given on the command line.
pub fn tls_files(flags: &Flags) -> client::tls::Settings {
    client::tls::Settings {
        cert_file: flags.text("cert"),
        key_file: flags.text("key"),
        trusted_ca_file: flags.text("cacert"),
        insecure_skip_verify: flags.bool("insecure-skip-tls-verify"),
        ..client::tls::Settings::default()
    }
}

/// The file for `--bundle`. Its previous content is kept until the new data is ready.
struct Bundle {
    path: String,
    file: std::fs::File,
}

impl Bundle {
    fn open(path: String) -> Result<Self, Failure> {
        let file =
            std::fs::OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(&path);
        let file = file.map_err(|error| Self::failure(&path, &error))?;
        Ok(Self { path, file })
    }

    fn save(mut self, text: &str) -> Result<(), Failure> {
        // Ignore errors: truncating fails if the file is a pipe.
        let _ = self.file.set_len(0);
        self.file.write_all(text.as_bytes()).map_err(|error| Self::failure(&self.path, &error))?;
        eprintln!(
            "Saved the collected data to {}. It contains no values or passwords, but review it before you share it.",
            self.path
        );
        Ok(())
    }

    fn failure(path: &str, error: &std::io::Error) -> Failure {
        Failure::new(ERROR, format!("cannot save {path}: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use doctor::Finding;

    use super::*;

    fn given(words: &[(&str, &str)]) -> Vec<&'static str> {
        let mut flags = Flags::new(GLOBAL);
        words.iter().for_each(|(name, value)| flags.set(name, value.as_bytes()).unwrap());
        connection_flags(&flags)
    }

    #[test]
    fn only_flags_that_lead_elsewhere_are_needed_again() {
        assert_eq!(given(&[("endpoints", "http://127.0.0.1:2379"), ("insecure-transport", "true")]), [""; 0]);
        let words =
            [("user", "root:x"), ("endpoints", "a:1"), ("discovery-srv", "b.example"), ("hex", "true")];
        assert_eq!(given(&words), ["endpoints", "discovery-srv", "user"]);
    }

    #[test]
    fn missing_connection_flags_are_listed() {
        let check = |next: &str, expected: &str| {
            let observed = doctor::Observed::default();
            let findings = vec![Finding::warning("holes", "", next)];
            let report = Report { findings, ..Report::new(&observed, &Choice::default()) };
            assert_eq!(missing_flags_note(&report, vec!["endpoints", "key"]), expected, "{next}");
        };
        let lack = |flags: &str| {
            format!(
                "When you run the etcdctl commands above, add the same flags as you gave to the doctor: {flags}.\n"
            )
        };
        check("df -h && etcdctl get --keys-only a", &lack("--endpoints, --key"));
        check("journalctl -u etcd # not etcdctl get\netcdctl doctor --explain holes", "");
        check("etcdctl --endpoints a:1 defrag", &lack("--key"));
    }
}
