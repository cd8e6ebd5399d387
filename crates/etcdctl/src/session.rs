//! Creates a client and a printer from the global flags and environment variables.
//!
//! A command must check its own arguments before it calls this module, because the order in which errors are reported
//! has to match upstream.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use client::proto::etcdserverpb::StatusRequest;
use client::{Client, Credentials, FailedAttempt, Options, PeerUrlHook};

use crate::advice;
use crate::commands::{Invocation, Run};
use crate::failure::{BAD_CONNECTION, ERROR, Failure};
use crate::log::{Field, Level, log};
use crate::print::{self, Answer, OutputVersion, Printer};
use crate::whole_cluster;
use cli::Flags;
pub use cli::terminal::ask;
use cli::text::lossy;

/// A parsed command, from which the settings and the client are created.
pub struct Session {
    /// The command line. After [`Session::settings`] has run, its flags include the values from the environment.
    pub invocation: Invocation,
}

/// The minimum interval between connectivity checks, in case `--command-timeout` is zero or very short.
const MIN_CONNECTIVITY_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The settings derived from the global flags.
#[derive(Clone)]
pub struct Settings {
    /// The client options, including the endpoints.
    pub options: Options,
    pub printer: Printer,
    /// The timeout for short commands.
    pub command_timeout: Duration,
    /// Whether `--command-timeout` was given explicitly, in which case it also applies to long-running commands.
    pub explicit_timeout: bool,
    /// Whether each failed attempt is logged.
    verbose: bool,
    /// The user's command with `--cluster`.
    for_whole_cluster: String,
}

impl Settings {
    /// Creates a client with these settings.
    pub async fn connect(&self) -> Result<Client, Failure> {
        Client::connect(self.options.clone()).await.map_err(|error| Failure::new(BAD_CONNECTION, error))
    }

    /// Returns a copy of the settings that uses only this endpoint.
    pub fn only(&self, endpoint: &str) -> Self {
        let mut settings = self.clone();
        settings.options.endpoints = vec![endpoint.to_owned()];
        settings
    }

    /// Names the members that were not asked, because the credentials must not go to their URLs.
    pub fn name_unasked(&self, members: &[String]) {
        if !members.is_empty() {
            advice::say(&format!(
                "Not asked: {}. Their URLs do not use TLS and are not in --endpoints. To send the password or token there \
                 unencrypted, run: {}",
                members.join(", "),
                self.for_whole_cluster
            ));
        }
    }

    /// Sets the logger name for failed calls.
    pub fn logging_as(mut self, logger: &'static str) -> Self {
        self.options.on_failure = failure_hook(&self.options.endpoints, logger, self.verbose);
        self
    }

    /// Returns the client with the command timeout applied.
    pub fn limited(&self, client: &Client) -> Client {
        client.with_timeout(self.command_timeout)
    }

    /// Returns the client with the command timeout applied only if the user gave one explicitly.
    pub fn limited_if_asked(&self, client: &Client) -> Client {
        match self.explicit_timeout {
            true => client.with_timeout(self.command_timeout),
            false => {
                self.report_connectivity(client);
                client.without_timeout()
            }
        }
    }

    /// Starts a task that reports connection problems, for commands that have no timeout. The task prints a hint with
    /// the reason when no endpoint is reachable, and another hint when the connection is restored.
    pub fn report_connectivity(&self, client: &Client) {
        let (client, interval) = (client.clone(), self.command_timeout.max(MIN_CONNECTIVITY_CHECK_INTERVAL));
        tokio::spawn(async move {
            let mut is_reported = false;
            loop {
                tokio::time::sleep(interval).await;
                match client.unreachable() {
                    Some((endpoint, reason)) if !is_reported => {
                        advice::about_endpoint("still waiting", &endpoint, &reason);
                        is_reported = true;
                    }
                    None if is_reported => {
                        advice::say("connected again");
                        is_reported = false;
                    }
                    _ => {}
                }
            }
        });
    }

    /// Checks that the member responds at all, before a call that may take a long time. Only a timeout is an error;
    /// other errors are left for that call to report.
    pub async fn reach(&self, client: &Client) -> Result<(), client::Error> {
        match self.limited(client).call(StatusRequest::default()).await {
            Err(error @ client::Error::DeadlineExceeded) => Err(error),
            _ => Ok(()),
        }
    }
}

impl Session {
    pub fn flags(&self) -> &Flags {
        &self.invocation.flags
    }

    /// Returns how much standard input may be read for one request. That is several times `--max-request-bytes`, because
    /// an escape takes four bytes, and because a request that is only somewhat too large must get etcd's error.
    ///
    /// This works before [`Session::settings`], which may prompt for a password.
    pub fn input_limit_bytes(&self) -> u64 {
        const FLAG: &str = "max-request-bytes";
        const DEFAULT_REQUEST_BYTES: i64 = 2 << 20;

        let inherited = std::env::var(variable(FLAG)).unwrap_or_default();
        let inherited = gotext::int(unquoted(&inherited), 0).unwrap_or(0);
        let request_bytes = self.flags().int(FLAG).max(inherited).max(DEFAULT_REQUEST_BYTES);
        request_bytes.unsigned_abs().saturating_mul(5)
    }

    /// Builds the settings from the environment and the global flags.
    pub fn settings(&mut self) -> Result<Settings, Failure> {
        let for_whole_cluster = whole_cluster::command(&self.invocation);
        self.read_environment();
        let flags = &self.invocation.flags;
        if flags.bool("debug") {
            for name in self.inherited_names() {
                eprintln!("{}={}", variable(name), flags.shown(name));
            }
        }
        let endpoints = self.endpoints()?;
        let tls = connector(flags, ["cert", "key", "cacert"], "insecure-transport")?;
        // With secure discovery, verify every server's certificate against the discovery domain.
        let server_name = match flags.bool("insecure-discovery") {
            true => String::new(),
            false => flags.text("discovery-srv"),
        };
        let credentials = credentials(flags)?;
        let printer = Printer {
            format: print::format(&flags.text("write-out"))?,
            version: OutputVersion::selected()?,
            hex: flags.bool("hex"),
            value_only: false,
            objects: false,
        };
        let bytes = |name| usize::try_from(flags.int(name)).unwrap_or(0);
        let verbose = flags.bool("debug") || client_log_is_wanted();
        let plaintext_endpoints = match flags.given_bool(whole_cluster::FLAG.name) {
            Some(true) => None,
            // The subcommands of `endpoint` use the flag's endpoints even beside discovered ones.
            _ => Some([endpoints.clone(), self.given_endpoints()].concat()),
        };
        let options = Options {
            plaintext_endpoints,
            dial_timeout: flags.duration("dial-timeout"),
            keepalive_time: flags.duration("keepalive-time"),
            keepalive_timeout: flags.duration("keepalive-timeout"),
            max_send_bytes: bytes("max-request-bytes"),
            max_receive_bytes: bytes("max-recv-bytes"),
            tls,
            server_name,
            credentials,
            on_failure: failure_hook(&endpoints, "etcd-client", verbose),
            // The doctor must examine the endpoints exactly as given, so it does not replace a peer URL with a client
            // URL.
            on_peer_url: (self.invocation.command().run != Some(Run::Doctor)).then(peer_url_notice),
            ..Options::new(endpoints)
        };
        Ok(Settings {
            options,
            printer,
            command_timeout: flags.duration("command-timeout"),
            explicit_timeout: flags.is_given("command-timeout"),
            verbose,
            for_whole_cluster,
        })
    }

    /// Builds the settings and creates a client.
    pub async fn open(&mut self) -> Result<(Settings, Client), Failure> {
        let settings = self.settings()?;
        let client = settings.connect().await?;
        Ok((settings, client))
    }

    /// Prints a response in the selected format.
    pub fn print(&self, settings: &Settings, answer: Answer<'_>) -> Result<(), Failure> {
        settings.printer.print(answer)
    }

    fn endpoints(&self) -> Result<Vec<String>, Failure> {
        let flags = &self.invocation.flags;
        let domain = flags.text("discovery-srv");
        if !domain.is_empty() {
            let mut found = discover(&domain, &flags.text("discovery-srv-name"))?;
            if !flags.bool("insecure-discovery") {
                found.retain(|endpoint| {
                    let secure = !endpoint.starts_with("http://");
                    if !secure {
                        eprintln!("ignoring discovered insecure endpoint {endpoint:?}");
                    }
                    secure
                });
            }
            if !found.is_empty() {
                return Ok(found);
            }
        }
        Ok(self.given_endpoints())
    }

    /// Returns the endpoints from `--endpoints` or `ETCDCTL_ENDPOINTS`. Surrounding quotes are removed, because some
    /// loaders of environment files leave them in the value.
    pub fn given_endpoints(&self) -> Vec<String> {
        endpoints_in(&self.flags().list("endpoints").join(","))
    }

    fn inherited_names(&self) -> Vec<&'static str> {
        let parents = &self.invocation.path[..self.invocation.path.len() - 1];
        let mut names: Vec<_> =
            parents.iter().flat_map(|parent| parent.persistent).map(|spec| spec.name).collect();
        names.sort_unstable();
        names
    }

    /// Sets the global flags from their environment variables. If both a flag and its variable are given, the flag
    /// takes precedence. Upstream etcdctl exits with an error in that case.
    fn read_environment(&mut self) {
        let names = self.inherited_names();
        let given: Vec<_> = names.iter().map(|name| self.flags().is_given(name)).collect();
        let is_watch = self.invocation.command().name == "watch";
        for (name, value) in std::env::vars_os() {
            let (name, value) = (lossy(name.as_encoded_bytes()), value);
            let flag = names.iter().position(|flag| variable(flag) == name);
            match flag {
                Some(index) if given[index] => {
                    let text =
                        "environment variable is ignored because the command-line flag takes precedence";
                    log(Level::Warn, None, text, &[("environment-variable", Field::Text(&name))]);
                }
                Some(index) if !value.is_empty() => {
                    let value = clean_value(names[index], value.as_encoded_bytes());
                    if let Err(reason) = self.invocation.flags.set(names[index], value) {
                        let text = "environment variable is ignored because its value is invalid";
                        let fields =
                            [("environment-variable", Field::Text(&name)), ("error", Field::Text(&reason))];
                        log(Level::Warn, None, text, &fields);
                    }
                }
                None if name == "ETCDCTL_API" && value == "3" => {}
                None if is_watch && name.starts_with("ETCDCTL_WATCH_") && !value.is_empty() => {}
                // Warn about any other `ETCDCTL_*` variable. This includes a known variable whose value is empty.
                _ if name.starts_with("ETCDCTL_") => {
                    let whole = format!("{name}={}", lossy(value.as_encoded_bytes()));
                    let field = [("environment-variable", Field::Text(&whole))];
                    log(Level::Warn, None, "unrecognized environment variable", &field);
                }
                _ => {}
            }
        }
    }
}

/// Strips the quotes and carriage returns that Docker's `--env-file` leaves in the value of an environment variable.
/// Credentials are not changed, because they may contain these characters. Endpoints are handled by `endpoints_in`.
fn clean_value<'v>(flag: &str, value: &'v [u8]) -> &'v [u8] {
    match std::str::from_utf8(value) {
        Ok(text) if !matches!(flag, "user" | "password" | "endpoints") => unquoted(text).as_bytes(),
        _ => value,
    }
}

/// Splits a list of endpoints. Either the whole list or the individual endpoints may be quoted.
fn endpoints_in(list: &str) -> Vec<String> {
    let inside = unquoted(list);
    let list = if inside.contains(['"', '\'']) { list } else { inside };
    match list {
        "" => Vec::new(),
        list => list.split(',').map(|endpoint| unquoted(endpoint).to_owned()).collect(),
    }
}

fn unquoted(endpoint: &str) -> &str {
    let endpoint = endpoint.trim();
    let inside = |quote| endpoint.strip_prefix(quote).and_then(|rest| rest.strip_suffix(quote));
    inside('"').or_else(|| inside('\'')).unwrap_or(endpoint).trim()
}

/// Returns the name of a flag's environment variable.
pub fn variable(flag: &str) -> String {
    format!("ETCDCTL_{}", flag.to_uppercase().replace('-', "_"))
}

/// Looks up the SRV records. The caller is synchronous but runs inside a runtime, so the lookup needs its own thread.
fn discover(domain: &str, service: &str) -> Result<Vec<String>, Failure> {
    let (domain, service) = (domain.to_owned(), service.to_owned());
    let asked = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        Ok(runtime.block_on(client::discover(&domain, &service)))
    });
    let answer: std::io::Result<_> =
        asked.join().unwrap_or_else(|_| Err(std::io::Error::other("the DNS lookup thread panicked")));
    match answer {
        Ok(Ok(endpoints)) => Ok(endpoints),
        Ok(Err(error)) => Err(Failure::new(ERROR, error)),
        Err(error) => Err(Failure::new(ERROR, error)),
    }
}

/// Builds the TLS connector from the flags named in `files`: certificate, key and CA. Returns `None` for connections
/// without TLS.
pub fn connector(
    flags: &Flags,
    files: [&str; 3],
    plain: &str,
) -> Result<Option<client::tls::Connector>, Failure> {
    let own = files[0] == "cert";
    for name in files {
        if own && flags.is_given(name) && flags.bytes(name).is_empty() {
            return Err(Failure::arguments(format!("empty string is passed to --{name} option")));
        }
    }
    let [cert, key, cacert] = files.map(|name| flags.text(name));
    let skip = own && flags.bool("insecure-skip-tls-verify");
    if cert.is_empty() && key.is_empty() && cacert.is_empty() && flags.bool(plain) && !skip {
        return Ok(None);
    }
    let settings = client::tls::Settings {
        cert_file: cert,
        key_file: key,
        trusted_ca_file: cacert,
        insecure_skip_verify: skip,
        ..client::tls::Settings::default()
    };
    let connector = client::tls::Connector::new(&settings, &["h2"], Arc::new(|_| {}));
    connector.map(Some).map_err(Failure::arguments)
}

fn credentials(flags: &Flags) -> Result<Credentials, Failure> {
    let token = flags.text("auth-jwt-token");
    if !token.is_empty() {
        return Ok(Credentials::Token(token));
    }
    password_credentials(&flags.text("user"), &flags.text("password"), "Password: ")
}

/// Parses `name[:password]` and prompts for a missing password. An empty password means no credentials.
pub fn password_credentials(user: &str, password: &str, prompt: &str) -> Result<Credentials, Failure> {
    if user.is_empty() {
        return Ok(Credentials::None);
    }
    let (name, password) = match user.split_once(':') {
        _ if !password.is_empty() => (user, password.to_owned()),
        Some((name, password)) => (name, password.to_owned()),
        None => (user, ask(prompt).map_err(|error| Failure::new(ERROR, error))?),
    };
    Ok(match name.is_empty() || password.is_empty() {
        true => Credentials::None,
        false => Credentials::Password { name: name.to_owned(), password },
    })
}

/// Returns a hook that prints, once per peer URL among the endpoints, which client URL is used instead.
fn peer_url_notice() -> PeerUrlHook {
    let reported = Mutex::new(BTreeSet::new());
    Arc::new(move |endpoint, client_url| {
        if reported.lock().unwrap_or_else(PoisonError::into_inner).insert(endpoint.to_owned()) {
            advice::say(&format!("{endpoint} is a peer URL; using the member's client URL {client_url}"));
        }
    })
}

type Hook = Arc<dyn Fn(&FailedAttempt<'_>) + Send + Sync>;

/// Returns whether `ETCD_CLIENT_DEBUG` enables logging of failed calls. Upstream etcdctl logs them by default. retcd
/// does not, and prints the reason for a failure as a hint instead.
fn client_log_is_wanted() -> bool {
    let level = std::env::var("ETCD_CLIENT_DEBUG").unwrap_or_default().to_lowercase();
    ["debug", "info", "warn"].contains(&level.as_str())
}

/// Returns a hook that records why endpoints are unreachable and, if `verbose` is set, logs each failed attempt.
fn failure_hook(endpoints: &[String], logger: &'static str, verbose: bool) -> Option<Hook> {
    let first =
        endpoints.first().map(|text| client::internal::Endpoint::parse(text).text).unwrap_or_default();
    let address = first.split_once("://").map_or(&first[..], |(_, rest)| rest).to_owned();
    Some(Arc::new(move |failed| {
        if let Some((endpoint, reason)) = failed.unreachable {
            advice::remember(endpoint, reason);
        }
        if !verbose {
            return;
        }
        let target = format!("etcd-endpoints://{:#x}/{address}", std::process::id());
        let peer = failed.peer.map_or("Peer{}".to_owned(), |peer| format!("Peer{{Addr: '{peer}'}}"));
        let fields = [
            ("target", Field::Text(&target)),
            ("peer", Field::Text(&peer)),
            ("method", Field::Text(failed.method)),
            ("attempt", Field::Number(failed.attempt as u64)),
            ("error", Field::Text(&failed.error.status_text())),
        ];
        log(Level::Warn, Some(logger), "retrying of unary invoker failed", &fields);
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_as_files_of_variables_have_them() {
        for clean_value in
            ["http://a:1", " http://a:1\r", "'http://a:1'", "\"http://a:1\" ", "' http://a:1 '"]
        {
            assert_eq!(unquoted(clean_value), "http://a:1", "{clean_value:?}");
        }
        assert_eq!((unquoted(""), unquoted("'"), unquoted("'a")), ("", "'", "'a"));
        assert_eq!(clean_value("cacert", b"\"/ca.crt\"\r"), b"/ca.crt");
        assert_eq!(clean_value("user", b"\"a:b\""), b"\"a:b\"");
        for list in ["a:1,b:2", "\"a:1,b:2\"", "'a:1, b:2'", "'a:1','b:2'", "\"a:1\",b:2"] {
            assert_eq!(endpoints_in(list), ["a:1", "b:2"], "{list}");
        }
        assert!(endpoints_in("").is_empty());
    }
}
