//! Starts upstream etcd on the settings that the rollback check approves.
//!
//! The cases come from the table of settings: each name with typical and extreme values, as a flag, as an environment
//! variable, and in each form that a configuration file allows. To save time, one start tries several cases, and they
//! are separated only after a failure. `RETCD_ROLLBACK_GROUP=1` tries each case alone.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use interop::member::{START_TIMEOUT, free_port};
use interop::programs::{etcd_version, oracle, retcd_binary};
use server::config::table::{SETTINGS, Slot, variable_name};
use server::config::{self, Config, Outcome, gates::Gate, rollback};
use tempfile::TempDir;
use tls::ca::{Ca, Leaf};

const DEFAULT_GROUP_SIZE: usize = 12;

/// Values that cannot be derived from a setting's type, and settings that depend on each other. `PEER` stands for the
/// member's peer URL, `SPARE` for a free address, and `SINK` for one that belongs to the test.
const EXAMPLES: &[&str] = &[
    "auto-compaction-retention=1h",
    "auto-compaction-retention=1",
    "auto-compaction-retention=30m auto-compaction-mode=periodic",
    "auto-compaction-retention=1000 auto-compaction-mode=revision",
    "auth-token=jwt,priv-key=own.key,sign-method=ES256,ttl=10m",
    "advertise-client-urls=unix:///run/etcd.sock",
    "backend-bbolt-freelist-type=array",
    "cert-file=own.crt key-file=own.key trusted-ca-file=own.crt client-cert-auth=true",
    "peer-cert-file=own.crt peer-key-file=own.key peer-cert-allowed-cn=a,b",
    "cipher-suites=TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
    "cors=https://example.com",
    "discovery-token=t discovery-endpoints=http://SINK",
    "enable-log-rotation=true log-outputs=rotated.log",
    "initial-cluster=m1=PEER",
    "listen-client-http-urls=http://SPARE",
    "listen-client-http-urls=unix://socket:1",
    "listen-client-http-urls=unix:socket",
    "log-format=console",
    "log-level=debug",
    "log-level=WARN",
    "log-level=warning",
    "log-level=dpanic",
    "log-outputs=stdout,stderr",
    "log-outputs=etcd-10:30.log",
    "metrics=extensive",
    "proxy=off",
    "tls-min-version=TLS1.3 tls-max-version=TLS1.3",
    "v2-deprecation=not-yet",
    "discovery=http://SINK initial-cluster=m1=PEER",
    "experimental-compaction-batch-limit=5 compaction-batch-limit=5",
    "experimental-memory-mlock=false memory-mlock=false",
    "experimental-warning-unary-request-duration=1s warning-unary-request-duration=1s",
    "experimental-initial-corrupt-check=true feature-gates=InitialCorruptCheck=true",
    "experimental-enable-lease-checkpoint=true feature-gates=LeaseCheckpointPersist=true",
    "experimental-enable-lease-checkpoint=true experimental-enable-lease-checkpoint-persist=true",
];

/// Flag names with their values, which in a file are YAML.
type Settings = BTreeMap<String, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    Flags,
    Variables,
    File,
}

#[test]
fn etcd_starts_on_all_approved_flags() -> Result<()> {
    check(Source::Flags)
}

#[test]
fn etcd_starts_on_all_approved_variables() -> Result<()> {
    check(Source::Variables)
}

#[test]
fn etcd_starts_on_all_approved_files() -> Result<()> {
    check(Source::File)
}

fn check(source: Source) -> Result<()> {
    let site = Site::new(source)?;
    ensure!(site.starts(&oracle().path, &Settings::new())?, "etcd does not start:\n{}", site.log()?);

    let mut approved = Vec::new();
    for case in site.cases()? {
        if site.is_approved(&case)? {
            approved.push(case);
        }
    }
    ensure!(approved.len() > SETTINGS.len(), "only {} cases are approved", approved.len());

    // Related cases are neighbours, and must not be in one group, where one could supply what the other lacks.
    let size = std::env::var("RETCD_ROLLBACK_GROUP").map_or(Ok(DEFAULT_GROUP_SIZE), |text| text.parse())?;
    let groups = approved.len().div_ceil(size);
    let mut failures = Vec::new();
    for first in 0..groups {
        failures.extend(site.failures(&Vec::from_iter(approved.iter().skip(first).step_by(groups)))?);
    }

    ensure!(
        failures.is_empty(),
        "etcd {} refuses approved settings:\n{}",
        etcd_version(),
        failures.join("\n")
    );
    Ok(())
}

/// A member's directory and addresses. It has data after the first start, so no case leads to discovery.
struct Site {
    source: Source,
    dir: TempDir,
    /// The settings of every start. A case changes only their spelling.
    base: Settings,
    metrics: String,
    sink: TcpListener,
}

impl Site {
    fn new(source: Source) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        Ca::new("ca")?.issue(&Leaf::new("own", &["127.0.0.1"]))?.write(dir.path(), "own")?;

        let sink = TcpListener::bind("127.0.0.1:0")?;
        let client = format!("http://127.0.0.1:{}", free_port()?);
        let peer = format!("http://127.0.0.1:{}", free_port()?);
        let metrics = format!("127.0.0.1:{}", free_port()?);
        let prefix = if etcd_version() == "3.5" { "experimental-" } else { "" };
        let base = parse(&format!(
            "name=m1 data-dir=data wal-dir=wal heartbeat-interval=2 election-timeout=10 \
             listen-client-urls={client} advertise-client-urls={client} \
             listen-peer-urls={peer} initial-advertise-peer-urls={peer} listen-metrics-urls=http://{metrics} \
             {prefix}distributed-tracing-address={}",
            sink.local_addr()?
        ));
        Ok(Self { source, dir, base, metrics, sink })
    }

    fn cases(&self) -> Result<Vec<Settings>> {
        let sink = self.sink.local_addr()?.to_string();
        let current = SETTINGS.iter().map(|setting| setting.name);
        let mut cases = Vec::new();

        for name in current.chain(rollback::former_flags()) {
            let values = match self.base.get(name) {
                Some(value) => vec![value.clone()],
                None if name.ends_with("tracing-address") => vec![sink.clone()],
                None if ["config-file", "version"].contains(&name) => Vec::new(),
                None => values(name),
            };
            cases.extend(values.into_iter().map(|value| Settings::from([(name.to_owned(), value)])));
        }

        let spare = format!("127.0.0.1:{}", free_port()?);
        for example in EXAMPLES {
            let peer = &self.base["listen-peer-urls"];
            cases.push(parse(&example.replace("PEER", peer).replace("SPARE", &spare).replace("SINK", &sink)));
        }

        if self.source == Source::File {
            cases = cases.iter().flat_map(yaml_forms).collect();
        }
        Ok(cases)
    }

    /// Returns a description of each case on which retcd starts and etcd does not.
    fn failures(&self, cases: &[&Settings]) -> Result<Vec<String>> {
        let all: Settings = cases.iter().flat_map(|case| (*case).clone()).collect();
        let loses_none = all.len() == cases.iter().map(|case| case.len()).sum::<usize>();
        if loses_none && self.is_approved(&all)? && self.starts(&oracle().path, &all)? {
            return Ok(Vec::new());
        }

        if cases.len() > 1 {
            let (first, second) = cases.split_at(cases.len() / 2);
            return Ok([self.failures(first)?, self.failures(second)?].concat());
        }

        let log = self.log()?;
        let reason =
            log.lines().rfind(|line| line.starts_with('{')).or(log.lines().next()).unwrap_or_default();
        if self.starts(&retcd_binary("etcd"), &all)? {
            Ok(vec![format!("{all:?}: {reason:.400}")])
        } else {
            Ok(Vec::new())
        }
    }

    /// Decides as a member does for `etcdctl migration status --rollback`.
    fn is_approved(&self, case: &Settings) -> Result<bool> {
        let start = self.spell(case);
        let read = |_: &Path| Ok(start.file.clone().into_bytes());
        let Outcome::Start(loaded) = config::load(&start.flags, &start.variables, &read) else {
            return Ok(false);
        };

        let release = etcd_version().parse().ok().context("a version")?;
        Ok(loaded.failure.is_none() && rollback::changes_for(&loaded.config, release).is_empty())
    }

    /// Returns whether the server becomes healthy, or exits.
    fn starts(&self, program: &Path, case: &Settings) -> Result<bool> {
        let mut case = case.clone();
        if program != oracle().path {
            case.insert("compat-version".to_owned(), etcd_version().to_owned());
        }

        let start = self.spell(&case);
        fs::write(self.dir.path().join("etcd.yml"), &start.file)?;
        let log = File::create(self.dir.path().join("log"))?;
        let mut server = Command::new(program)
            .args(&start.flags)
            .env_clear()
            .envs(start.variables)
            .current_dir(self.dir.path())
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;

        let mut is_healthy = false;
        let waited =
            waiting::Wait::up_to(START_TIMEOUT).block_until("the server is healthy or exits", || {
                let answer = interop::http::request(&self.metrics, "GET", "/health", &[], "");
                is_healthy = answer.is_ok_and(|answer| answer.status == 200);
                anyhow::Ok(is_healthy || server.try_wait()?.is_some())
            });
        server.kill()?;
        server.wait()?;

        waited.with_context(|| format!("{} with {case:?}", program.display()))?;
        Ok(is_healthy)
    }

    fn log(&self) -> Result<String> {
        Ok(fs::read_to_string(self.dir.path().join("log"))?)
    }

    fn spell(&self, case: &Settings) -> Start {
        let mut settings = self.base.clone();
        settings.extend(case.clone());

        let mut start = Start::default();
        match self.source {
            Source::Flags => {
                start.flags.extend(settings.iter().map(|(name, value)| format!("--{name}={value}")))
            }
            Source::Variables => {
                start
                    .variables
                    .extend(settings.into_iter().map(|(name, value)| (variable_name(&name), value)));
            }
            Source::File => {
                start.flags.push("--config-file=etcd.yml".to_owned());
                start.file = yaml(&settings);
            }
        }
        start
    }
}

/// What a server is started with.
#[derive(Default)]
struct Start {
    flags: Vec<String>,
    variables: Vec<(String, String)>,
    file: String,
}

fn parse(words: &str) -> Settings {
    let pairs = words.split_whitespace().map(|word| word.split_once('=').expect("a name and a value"));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Returns values to try. Those that retcd refuses are never approved.
fn values(name: &str) -> Vec<String> {
    let Some(setting) = SETTINGS.iter().find(|setting| setting.name == name) else {
        return ["", "true", "false", "10", "1m", "localhost"].map(str::to_owned).into();
    };

    let mut values = vec![String::new(), setting.text(&Config::default())];
    let further: &[&str] = match setting.slot {
        Slot::Bool(_) => &["true", "false"],
        Slot::Uint(_) | Slot::Uint64(_) | Slot::Uint32(_) | Slot::Int(_) | Slot::Int64(_) => {
            &["0", "-1", "0x100000"]
        }
        Slot::Duration(_) => &["0", "1m", "60000000000"],
        Slot::Choice(_, words) | Slot::Choices(_, words) => words,
        Slot::Gates(_) => {
            values.extend(Gate::ALL.map(|gate| format!("{}=true", gate.name())));
            &[]
        }
        _ => &["localhost"],
    };
    values.extend(further.iter().map(|value| (*value).to_owned()));
    values.sort();
    values.dedup();
    values
}

/// Returns the case with its values plain, quoted, and as lists.
fn yaml_forms(case: &Settings) -> [Settings; 3] {
    let in_form = |form: fn(&str) -> String| -> Settings {
        case.iter().map(|(name, value)| (name.clone(), form(value))).collect()
    };
    [
        case.clone(),
        in_form(|value| format!("'{value}'")),
        in_form(|value| format!("['{}']", value.replace(',', "', '"))),
    ]
}

fn yaml(settings: &Settings) -> String {
    let mut by_path = BTreeMap::new();
    for (name, value) in settings {
        let key = SETTINGS.iter().find(|setting| setting.name == name).and_then(|setting| setting.file_key);
        by_path.insert(Vec::from_iter(key.unwrap_or(name).split('.')), value);
    }

    let mut text = String::new();
    let mut previous: &[&str] = &[];
    for (path, value) in &by_path {
        let shared = path.iter().zip(previous).take_while(|(own, other)| own == other).count();
        for (depth, key) in path.iter().enumerate().skip(shared) {
            text += &format!("\n{}{key}:", "  ".repeat(depth));
        }
        text += &format!(" {value}");
        previous = path;
    }
    text
}
