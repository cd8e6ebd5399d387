//! `console`: serves a web page for viewing and editing the cluster.

use backup::store::{Missing, Store};
use cli::{FlagSpec, Flags, Kind};
use console::{ArchiveSettings, Console, Settings};
use doctor::gather::Access;
use etcdutl::offline::selection;
use web::{Encryption, Listen, Listener};

use super::doctor::{require_endpoints, tls_files};
use super::revert;
use super::scratch_dir::ScratchDir;
use crate::advice;
use crate::failure::{ERROR, Failure};
use crate::print::say;
use crate::session::Session;

/// The default listen address. If the port is in use, the next free one is taken.
const ADDRESS: &str = "127.0.0.1:2400";

/// The flags of `console`.
pub static FLAGS: &[FlagSpec] = &[
    crate::whole_cluster::FLAG,
    FlagSpec::new("listen", Kind::Text, "address to serve the console on, as host:port; port 0 selects a free port. Without this flag, the next free port is used if the default is taken")
        .default(ADDRESS),
    FlagSpec::path("listen-cert", "TLS certificate of the console (PEM file); required if --listen is not a loopback address"),
    FlagSpec::path("listen-key", "private key for --listen-cert (PEM file)"),
    FlagSpec::new(
        "cluster-name",
        Kind::Text,
        "cluster name to display (default: the common prefix of the member names, or the cluster ID)",
    ),
    FlagSpec::new("read-only", Kind::Bool, "reject all changes to the cluster"),
    FlagSpec::new("archive", Kind::Text, "URL of the cluster's backup archive, which users with the root role can then search"),
    selection::TIMELINE,
    revert::IDENTITY,
    revert::SCRATCH_DIR,
];

/// Serves the console until the process is interrupted.
pub async fn console(session: &mut Session) -> Result<(), Failure> {
    let listen = listen(session.flags())?;
    let settings = session.settings()?;
    require_endpoints(&settings)?;
    let listener = Listener::bind(&listen).await.map_err(|error| Failure::new(ERROR, error))?;
    if let Some(files) = &listen.encryption {
        warn_about_certificate(&files.cert_file);
    }
    let request_timeout = settings.command_timeout;
    let flags = session.flags();
    let page = Console::new(Settings {
        access: Access {
            options: settings.options,
            tls: tls_files(flags),
            patience: doctor::gather::REQUEST_TIMEOUT,
        },
        patience: request_timeout,
        read_only: flags.bool("read-only"),
        asks_who: !listener.is_local(),
        command: command(flags),
        advise: advice::about,
    })
    .named(&flags.text("cluster-name"));
    if !flags.is_given("archive") {
        return match [selection::TIMELINE, revert::IDENTITY, revert::SCRATCH_DIR]
            .iter()
            .find(|flag| flags.is_given(flag.name))
        {
            Some(flag) => Err(Failure::arguments(format!("--{} requires --archive", flag.name))),
            None => serve(listener, page).await,
        };
    }

    let store =
        Store::open_patient(&flags.text("archive"), Missing::Refused, &|name| std::env::var(name).ok())
            .map_err(|error| Failure::arguments(format!("--archive: {error}")))?
            .with_identities(revert::read_identities(&flags.text("identity"))?);
    let given = ["archive", "identity", "scratch-dir"].into_iter().filter(|name| flags.is_given(name));
    let undo_flags = given.map(|name| format!("--{name}={}", flags.text(name))).collect();

    let served = ScratchDir::new(&flags.text("scratch-dir"))?.run(async |dir| {
        let archive = ArchiveSettings {
            store,
            timeline: selection::timeline(flags),
            scratch_dir: dir.to_owned(),
            undo_flags,
        };
        serve(listener, page.with_archive(archive)).await
    });
    served.await
}

async fn serve(listener: Listener, page: Console) -> Result<(), Failure> {
    say(listener.url());
    let access_note = if listener.is_local() {
        "Anyone who knows the address can use the console"
    } else {
        "Log in as a user of the cluster"
    };
    eprintln!("Open this address in your browser. {access_note}. Press Ctrl-C to stop.");
    tokio::spawn(page.discover());
    match listener.serve(page).await {}
}

fn listen(flags: &Flags) -> Result<Listen, Failure> {
    let (cert_file, key_file) = (flags.text("listen-cert"), flags.text("listen-key"));
    if cert_file.is_empty() != key_file.is_empty() {
        return Err(Failure::arguments("--listen-cert and --listen-key must be given together"));
    }
    Ok(Listen {
        address: flags.text("listen"),
        or_next: !flags.is_given("listen"),
        encryption: (!cert_file.is_empty()).then_some(Encryption { cert_file, key_file }),
        can_ask: true,
    })
}

/// Warns about problems with the console's certificate that would make browsers reject it.
fn warn_about_certificate(cert_file: &str) {
    let settings =
        client::tls::Settings { cert_file: cert_file.to_owned(), ..client::tls::Settings::default() };
    let fields = settings.notices().into_iter().flat_map(|notice| notice.fields);
    for (_, error) in fields.filter(|(name, _)| *name == "error") {
        eprintln!(
            "Warning: {cert_file}: {error}. Browsers may reject the certificate. Replace the file; the console reloads it without a restart."
        );
    }
}

/// Returns the `etcdctl` command prefix that connects to this cluster, for the commands that the console displays. It
/// has no credentials, because the console adds the logged-in user itself.
fn command(flags: &Flags) -> Vec<String> {
    let mut words = vec!["etcdctl".to_owned()];
    if flags.is_given("endpoints") {
        words.push(format!("--endpoints={}", flags.list("endpoints").join(",")));
    }
    let names = ["cacert", "cert", "key", "discovery-srv", "discovery-srv-name"];
    let given = names.iter().filter(|name| flags.is_given(name));
    words.extend(given.map(|name| format!("--{name}={}", flags.text(name))));
    if flags.bool("insecure-skip-tls-verify") {
        words.push("--insecure-skip-tls-verify".to_owned());
    }
    words
}
