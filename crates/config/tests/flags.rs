//! Checks each row of the table of etcd's server settings, or names the test that does.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use config::table::{SETTINGS, Setting, Slot, flag};
use config::{Config, Failure, Loaded, Notice, Outcome, load};
use telemetry::log::{Level, Value};

const TABLE: &str = include_str!("data/server-flags.tsv");

struct Row<'t> {
    kind: &'t str,
    name: &'t str,
    env: &'t str,
    yaml_key: &'t str,
    kind_of_value: &'t str,
    default: &'t str,
    status: &'t str,
    meaning: &'t str,
    notes: &'t str,
}

fn rows(kind: &str) -> Vec<Row<'static>> {
    let rows: Vec<Row<'_>> = TABLE
        .lines()
        .skip(1)
        .map(|line| {
            let cells: Vec<&str> = line.split('\t').collect();
            assert_eq!(cells.len(), 12, "{line}");
            Row {
                kind: cells[0],
                name: cells[1],
                env: cells[2],
                yaml_key: cells[3],
                kind_of_value: cells[4],
                default: cells[5],
                status: cells[9],
                meaning: cells[10],
                notes: cells[11],
            }
        })
        .filter(|row| row.kind == kind)
        .collect();
    assert!(!rows.is_empty(), "no rows of kind {kind}");
    rows
}

fn start(words: &[&str], variables: &[(&str, &str)], file: &str) -> Loaded {
    let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
    let variables: Vec<(String, String)> =
        variables.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    let read = |path: &Path| match path.to_str() {
        Some("f.yml") => Ok(file.as_bytes().to_vec()),
        _ => Err(io::Error::from_raw_os_error(2)),
    };
    match load(&words, &variables, &read) {
        Outcome::Start(loaded) => *loaded,
        other => panic!("{words:?} gives {other:?}"),
    }
}

fn from_file(text: &str) -> Loaded {
    start(&["--config-file=f.yml"], &[], text)
}

/// Returns a valid non-default value for a setting in three forms: as a flag value, as YAML, and as `Setting::text`
/// formats it.
fn sample(setting: &Setting) -> (&'static str, &'static str, &'static str) {
    match &setting.slot {
        Slot::Bool(_) if setting.text(&Config::default()) == "true" => ("false", "false", "false"),
        Slot::Bool(_) => ("T", "true", "true"),
        Slot::Uint(_) | Slot::Uint64(_) | Slot::Uint32(_) | Slot::Int(_) | Slot::Int64(_) => {
            ("0x1_9", "25", "25")
        }
        Slot::Duration(_) => ("7m", "420000000000", "7m0s"),
        Slot::Urls(_) => (
            "http://10.0.0.2:9,http://10.0.0.1:9",
            "http://10.0.0.2:9,http://10.0.0.1:9",
            "http://10.0.0.1:9,http://10.0.0.2:9",
        ),
        Slot::Origins(_) => ("http://b:1,http://a:1", "http://b:1,http://a:1", "http://a:1,http://b:1"),
        Slot::Names(_) => ("b,a,b", "b,a,b", "a,b"),
        Slot::SortedList(_) | Slot::List(_) => ("a,b", "[a, b]", "a,b"),
        Slot::Choice(_, words) => (words[1], words[1], words[1]),
        Slot::Choices(_, words) => (words[3], words[3], words[3]),
        Slot::Gates(_) => ("LeaseCheckpoint=true", "LeaseCheckpoint=true", "LeaseCheckpoint=true"),
        Slot::Compat(_) => ("3.6", "3.6", "3.6"),
        Slot::Text(_) => ("some text", "some text", "some text"),
    }
}

/// Formats `a.b.c: value` as nested YAML mappings.
fn nest(path: &str, value: &str) -> String {
    let mut text = String::new();
    for (depth, key) in path.split('.').enumerate() {
        text.push_str(&format!("\n{}{key}:", "  ".repeat(depth)));
    }
    format!("{text} {value}\n")
}

#[test]
fn every_server_row_is_a_flag_a_variable_and_a_key() {
    for row in rows("server") {
        let name = row.name;
        if matches!(name, "help, h" | "version") {
            // These are covered by the tests of the `etcd` binary.
            continue;
        }
        assert!(matches!(row.status, "active" | "deprecated" | "vestigial"), "{name}: {}", row.status);
        let setting = flag(name).unwrap_or_else(|| panic!("--{name} is no flag"));
        assert_eq!(setting.variable(), row.env, "{name}");
        assert_eq!(setting.file_key.unwrap_or("-"), row.yaml_key, "{name}");
        let default = if row.default == "\"\"" { "" } else { row.default };
        assert_eq!(setting.text(&Config::default()), default, "default of {name}");
        assert_eq!(setting.is_bool(), row.kind_of_value == "bool", "{name}");
        if name == "config-file" {
            continue;
        }
        let (given, in_file, want) = sample(setting);
        let words = [format!("--{name}={given}")];
        let loaded = start(&[&words[0]], &[], "");
        assert_eq!(setting.text(&loaded.config), want, "--{name}: {:?}", loaded.failure);
        assert!(loaded.config.is_given(name));
        let loaded = start(&[], &[(row.env, given)], "");
        // In an environment variable, the default of older releases is ignored.
        let want_there = if name == "discovery-fallback" { default } else { want };
        assert_eq!(setting.text(&loaded.config), want_there, "{}: {:?}", row.env, loaded.failure);
        if let Some(key) = setting.file_key {
            let loaded = from_file(&nest(key, in_file));
            let want = match &setting.slot {
                Slot::Choices(..) => "",
                _ => want,
            };
            assert_eq!(setting.text(&loaded.config), want, "{key} in a file: {:?}", loaded.failure);
            let loaded = from_file(&nest(&key.to_uppercase(), "null"));
            assert_eq!(setting.text(&loaded.config), default, "null keeps the default of {key}");
        }
    }
}

#[test]
fn every_flag_is_in_the_table_or_retcd_only() {
    let known: BTreeSet<&str> = rows("server").iter().map(|row| row.name).collect();
    for setting in SETTINGS.iter().filter(|setting| setting.is_flag()) {
        assert_eq!(setting.is_retcd_only(), !known.contains(setting.name), "{}", setting.name);
    }
}

#[test]
fn every_faulty_value_is_refused_in_the_known_words() {
    for row in rows("server") {
        let name = row.name;
        let Some(setting) = flag(name) else { continue };
        let (value, want) = match (&setting.slot, row.kind_of_value) {
            (Slot::Text(_) | Slot::Names(_) | Slot::List(_) | Slot::SortedList(_), _) => continue,
            (Slot::Bool(_), _) => {
                ("maybe", format!("invalid boolean value \"maybe\" for -{name}: parse error"))
            }
            (Slot::Uint32(_), _) => (
                "q",
                format!(
                    "invalid value \"q\" for flag -{name}: strconv.ParseUint: parsing \"q\": invalid syntax"
                ),
            ),
            (
                Slot::Uint(_) | Slot::Uint64(_) | Slot::Int(_) | Slot::Int64(_),
                "uint" | "uint64" | "int" | "int64",
            ) => (
                "99999999999999999999",
                format!("invalid value \"99999999999999999999\" for flag -{name}: value out of range"),
            ),
            (Slot::Duration(_), "duration") => {
                ("5", format!("invalid value \"5\" for flag -{name}: parse error"))
            }
            (Slot::Urls(_) | Slot::Origins(_), "url-list") => (
                "x",
                format!(
                    "invalid value \"x\" for flag -{name}: URL scheme must be http, https, unix, or unixs: x"
                ),
            ),
            (Slot::Choice(..), "enum") => {
                ("x", format!("invalid value \"x\" for flag -{name}: invalid value"))
            }
            (Slot::Choices(..), "enum-list") => {
                ("x", format!("invalid value \"x\" for flag -{name}: invalid value \"x\""))
            }
            (Slot::Gates(_), "gate-list") => {
                ("X=1", format!("invalid value \"X=1\" for flag -{name}: unrecognized feature gate: X"))
            }
            (_, kind) => panic!("--{name} has another type than the table says: {kind}"),
        };
        match load(&[format!("--{name}={value}")], &[], &|_| Err(io::ErrorKind::NotFound.into())) {
            Outcome::Usage(got) => assert_eq!(got, want),
            other => panic!("--{name}={value} gives {other:?}"),
        }
    }
}

#[test]
fn ignored_flags_do_nothing_and_say_nothing() {
    for row in rows("ignored") {
        for word in [format!("--{}", row.name), format!("-{}=value", row.name)] {
            let loaded = start(&[&word], &[], "");
            assert_eq!(loaded.failure, None, "{word}");
            assert!(loaded.early.is_empty(), "{word}");
        }
        let loaded = start(&[&format!("--{}", row.name), "x"], &[], "");
        assert_eq!(loaded.failure, Some(Failure::Invalid("\"x\" is not a valid flag".to_owned())));
        let loaded = start(&[], &[(row.env, "x")], "");
        assert_eq!(loaded.early[0].msg, "recognized and used environment variable");
    }
}

#[test]
fn removed_flags_go_on_as_recommended() {
    for row in rows("removed") {
        let advice = row.notes.split("Recommend: ").nth(1).unwrap_or_default();
        let word = |value: &str| format!("--{}={value}", row.name);
        let harmless = match row.name {
            "discovery" | "experimental-enable-v2v3" => "",
            "enable-v2" | "debug" => "false",
            _ if row.default == "\"\"" => "text",
            _ => row.default,
        };
        let loaded = start(&[&word(harmless)], &[], "");
        assert!(
            !matches!(loaded.failure, Some(Failure::Invalid(ref text)) if !text.contains("not supported by this build")),
            "{}: {:?}",
            row.name,
            loaded.failure
        );
        assert!(
            loaded.early.iter().any(|notice| notice.level == Level::Warn),
            "{} is not warned about",
            row.name
        );
        if let Some(target) = advice.split("maps to --").nth(1) {
            check_mapping(&row, target);
        }
        if advice.contains("refuse") {
            let bad = if row.kind_of_value == "bool" { "true" } else { "on" };
            assert!(
                matches!(
                    load(&[word(bad)], &[], &|_| Err(io::ErrorKind::NotFound.into())),
                    Outcome::Usage(_)
                ),
                "{}",
                row.name
            );
        }
        if harmless.is_empty() {
            continue;
        }
        let loaded = start(&[], &[(row.env, harmless)], "");
        assert!(!loaded.early.iter().any(|notice| notice.msg.starts_with("unrecognized")), "{}", row.env);
    }
}

/// Checks that a removed flag has the effect of its replacement, and that the replacement takes precedence.
fn check_mapping(row: &Row<'_>, target: &str) {
    let name = row.name;
    if let Some(gate) = target.strip_prefix("feature-gates=").and_then(|gate| gate.strip_suffix("=<bool>")) {
        let on = !row.default.parse::<bool>().expect("a default");
        let loaded = start(&[&format!("--{name}={on}")], &[], "");
        assert_eq!(loaded.config.feature_gates.to_string(), format!("{gate}={on}"));
        return;
    }
    if target == "log-level=debug" {
        assert_eq!(start(&["--debug"], &[], "").config.log.level, "debug");
        assert_eq!(start(&["--debug", "--log-level=warn"], &[], "").config.log.level, "warn");
        return;
    }
    let setting = flag(target).unwrap_or_else(|| panic!("{target} is no flag"));
    let (given, in_file, want) = sample(setting);
    let loaded = start(&[&format!("--{name}={given}")], &[], "");
    assert_eq!(setting.text(&loaded.config), want, "--{name}");
    let loaded = start(
        &[&format!("--{name}={given}"), &format!("--{target}={}", setting.text(&Config::default()))],
        &[],
        "",
    );
    assert_eq!(
        setting.text(&loaded.config),
        setting.text(&Config::default()),
        "--{target} wins over --{name}"
    );
    if row.yaml_key == name {
        let loaded = from_file(&nest(name, in_file));
        assert_eq!(setting.text(&loaded.config), want, "{name} in a file: {:?}", loaded.failure);
    }
}

#[test]
fn blocks_of_the_file_hold_the_keys_of_their_rows() {
    for row in rows("yaml-only") {
        let prefix = format!("{}.", row.name);
        let keys =
            SETTINGS.iter().filter(|setting| setting.file_key.is_some_and(|key| key.starts_with(&prefix)));
        assert!(keys.clone().count() >= 2, "{}", row.name);
        for setting in keys {
            let last = setting.file_key.and_then(|key| key.rsplit('.').next()).unwrap_or_default();
            let listed = row.meaning.contains(last)
                || row.notes.contains(last)
                || row.name == "peer-transport-security";
            assert!(listed, "{last} is not a key of {}", row.name);
        }
    }
    let loaded =
        from_file("client-transport-security:\n  allowed-cn: [a, b]\n  skip-client-san-verification: true\n");
    assert_eq!(loaded.config.client_tls.allowed_cns, ["a", "b"]);
    assert!(loaded.config.client_tls.skip_client_san_verification);
}

/// Every rule, error and exit status in the table must be assigned to a test.
#[test]
fn no_row_is_forgotten() {
    // Covered by `etcd/tests/integration/starts.rs`, which compares with recorded runs of etcd.
    let by_starts = [
        "precedence.file",
        "precedence.conflict",
        "env.name",
        "env.empty",
        "env.used",
        "env.unknown",
        "env.ETCD_VERSION",
        "env.ETCD_VERIFY",
        "flag.dashes",
        "flag.value",
        "flag.url.empty",
        "yaml.parser",
        "yaml.duration",
        "unknown flag",
        "bad value",
        "bad bool",
        "missing value",
        "enum flags",
        "url no scheme",
        "url path",
        "gate unknown",
        "env value",
        "stray word",
        "file missing",
        "file decode",
        "file yaml",
        "file url",
        "file peer block",
        "bootstrap conflict",
        "advertise missing",
        "discovery pair",
        "discovery empty",
        "bind host",
        "advertise host",
        "advertise client host",
        "cluster state",
        "heartbeat zero",
        "election zero",
        "ratio",
        "election long",
        "compaction mode",
        "tracing rate",
        "checkpoint gates",
        "compact hash time",
        "tls version",
        "tls order",
        "tls13 suites",
        "fallback proxy",
        "logger",
        "log format",
        "log level",
        "log outputs",
        "log rotation",
        "log file",
        "1",
        "2",
        "0",
    ];
    // Covered by the tests in this file or by unit tests.
    let here = [
        "precedence.flag-env",
        "flag.repeat",
        "flag.lists",
        "yaml.urls",
        "yaml.defaults",
        "default.host",
        "default.cluster",
        "upstream.sample",
        "url scheme",
        "url port",
        "gate value",
        "compaction retention",
        "flag.subcommand",
        "env.ETCD_UNSUPPORTED_ARCH",
        "upstream.help",
    ];
    // Covered by the tests of the running member, TLS, discovery, the journal, the gateway and the proxy.
    let later = [
        "log journal",
        "tls suite",
        "https without cert",
        "metrics https",
        "same url",
        "cert missing",
        "client pair",
        "cn and hostname",
        "auth token",
        "local name",
        "peer urls differ",
        "duplicate url",
        "already bootstrapped",
        "join",
        "address in use",
        "fd limit",
        "gateway endpoint",
        "gateway loop",
        "grpc-proxy args",
        "130",
        "143",
    ];
    let known: BTreeSet<&str> = by_starts.into_iter().chain(here).chain(later).collect();
    let seen: BTreeSet<&str> =
        ["rule", "error", "exit"].into_iter().flat_map(|kind| rows(kind)).map(|row| row.name).collect();
    assert_eq!(seen.difference(&known).collect::<Vec<_>>(), Vec::<&&str>::new(), "rows without a test");
    assert_eq!(known.difference(&seen).collect::<Vec<_>>(), Vec::<&&str>::new(), "tests without a row");
    let kinds: BTreeSet<&str> = TABLE.lines().skip(1).filter_map(|line| line.split('\t').next()).collect();
    let handled =
        ["server", "ignored", "removed", "yaml-only", "gateway", "grpc-proxy", "rule", "error", "exit"];
    assert_eq!(kinds, handled.into_iter().collect());
}

#[test]
fn a_flag_wins_over_a_default_and_repeats_count_last() {
    assert_eq!(start(&["--name=a", "--name=b"], &[], "").config.name, "b");
    assert_eq!(start(&[], &[("ETCD_NAME", "v")], "").config.name, "v");
    let loaded = start(&["--feature-gates=LeaseCheckpoint=1", "--feature-gates=PriorityRequest=1"], &[], "");
    assert_eq!(loaded.config.feature_gates.to_string(), "LeaseCheckpoint=true,PriorityRequest=true");
    let loaded = start(&["--v2-deprecation=gone", "--v2-deprecation=write-only"], &[], "");
    assert_eq!(loaded.config.v2_deprecation, ["gone", "write-only"]);
    let loaded = start(&["--log-outputs=stderr,a,stderr", "--cipher-suites=b,a,b"], &[], "");
    assert_eq!(loaded.config.log.outputs, ["a", "stderr"]);
    assert_eq!(loaded.config.cipher_suites, ["b", "a", "b"]);
}

#[test]
fn a_file_starts_from_the_defaults() {
    let loaded =
        from_file("listen-client-urls: http://127.0.0.1:5\ndiscovery-srv: d\nself-signed-cert-validity: 0\n");
    assert_eq!(loaded.config.advertise_client_urls[0].as_str(), "http://localhost:2379");
    assert_eq!(loaded.config.initial_cluster, "");
    assert_eq!(loaded.config.self_signed_cert_validity_years, 1);
    let both = start(
        &["--config-file=f.yml", "--name=x"],
        &[("ETCD_NAME", "y"), ("ETCD_BOGUS", "1")],
        "data-dir: d",
    );
    assert_eq!((both.config.name.as_str(), both.config.data_dir.as_str()), ("default", "d"));
    assert!(both.early.is_empty());
    assert_eq!(both.failure, None);
    let variable = start(&[], &[("ETCD_CONFIG_FILE", "f.yml")], "name: from-file");
    assert_eq!(variable.config.name, "from-file");
}

/// Loads etcd's sample files from 3.2 to 3.5, and files derived from them. No key may prevent startup or be dropped
/// silently.
#[test]
fn files_for_older_releases_load() {
    const SAMPLE: &str = "name: 'default'\ndata-dir:\nsnapshot-count: 10000\nmax-wals: 5\ncors:\ndiscovery:\ndiscovery-fallback: 'proxy'\n\
         discovery-proxy:\ndiscovery-srv:\ninitial-cluster:\nstrict-reconfig-check: false\nenable-pprof: true\nproxy: 'off'\n\
         proxy-failure-wait: 5000\nproxy-refresh-interval: 30000\nproxy-dial-timeout: 1000\nproxy-write-timeout: 5000\n\
         proxy-read-timeout: 0\nforce-new-cluster: false\n";
    const OF_3_2: &str = "enable-v2: true\nclient-transport-security:\n  ca-file:\n  cert-file:\n  client-cert-auth: false\n  auto-tls: false\n\
         peer-transport-security:\n  ca-file:\n  trusted-ca-file:\ndebug: false\nlog-package-levels:\n";
    const OF_3_5: &str = "enable-v2: true\nself-signed-cert-validity: 1\nlog-level: debug\nlogger: zap\nlog-outputs: [stderr]\n\
         auto-compaction-mode: periodic\nauto-compaction-retention: \"1\"\npeer-transport-security:\n  allowed-cn:\n  allowed-hostname:\n";
    // From guides for Kubernetes without kubeadm. The `client-cert-auth` key for peers was misspelled in the sample of
    // 3.3.
    const OF_GUIDES: &str = "enable-v2: true\nclient-transport-security:\n  cert-file: '/etc/etcd/etcd.pem'\n  key-file: '/etc/etcd/etcd-key.pem'\n  \
         client-cert-auth: true\n  trusted-ca-file: '/etc/etcd/ca.pem'\n  auto-tls: true\npeer-transport-security:\n  \
         peer-client-cert-auth: true\n  auto-tls: true\ndebug: false\nlog-package-levels:\nlog-outputs: [default]\n";
    const OF_PATRONI: &str = "debug: false\nlisten-client-urls: http://10.0.0.1:2379,http://127.0.0.1:2379\n\
         advertise-client-urls: http://10.0.0.1:2379\nenable-v2: true\n";
    // The warning about the v2 API has no `key` field.
    for (own, keys) in [
        (OF_3_2, &[""][..]),
        (OF_3_5, &[""]),
        (OF_GUIDES, &["peer-transport-security.peer-client-cert-auth", ""]),
        (OF_PATRONI, &[""]),
        ("enable-v2: false\n", &[]),
    ] {
        let said: Vec<_> = warnings(&format!("{SAMPLE}{own}")).into_iter().map(|(_, key, _)| key).collect();
        assert_eq!(said, keys, "{own}");
    }
    let tls = from_file(&format!("{SAMPLE}{OF_GUIDES}")).config.client_tls;
    assert!(tls.client_cert_auth && tls.trusted_ca_file == "/etc/etcd/ca.pem");
    assert!(refused("proxy: readonly\n").starts_with("f.yml, line 1: proxy: the v2 proxy no longer exists"));
}

/// Loads environment files for older releases: the CentOS 7 file with all lines uncommented, one for Patroni and one
/// for flannel.
#[test]
fn variables_for_older_releases_load() {
    const OF_CENTOS: &str = "ETCD_MAX_WALS=5 ETCD_STRICT_RECONFIG_CHECK=true \
         ETCD_ENABLE_V2=true ETCD_PROXY=off ETCD_PROXY_FAILURE_WAIT=5000 ETCD_PROXY_REFRESH_INTERVAL=30000 ETCD_PROXY_DIAL_TIMEOUT=1000 \
         ETCD_PROXY_WRITE_TIMEOUT=5000 ETCD_PROXY_READ_TIMEOUT=0 ETCD_AUTO_TLS=false ETCD_DEBUG=false \
         ETCD_LOG_OUTPUT=default ETCD_FORCE_NEW_CLUSTER=false ETCD_VERSION=false ETCD_AUTO_COMPACTION_RETENTION=0 ETCD_METRICS=basic \
         ETCD_AUTH_TOKEN=simple ETCD_DISCOVERY_FALLBACK=proxy ETCD_LOGGER=capnslog ETCD_V2_DEPRECATION=not-yet \
         ETCD_INITIAL_CLUSTER=m1=http://10.0.0.1:2380,";
    const OF_PATRONI: &str = "ETCD_ENABLE_V2=\"true\" ETCD_INITIAL_ELECTION_TICK_ADVANCE=\"false\" ETCD_LOG_OUTPUT=\"/var/log/etcd.log\" \
         ETCD_INITIAL_CLUSTER=m1=http://10.0.0.1:2380";
    const OF_FLANNEL: &str = "ETCD_ENABLE_V2=1 ETCD_LOGGER=zap ETCD_LOG_LEVEL=info ETCD_DEBUG=\"\" ETCD_LOG_PACKAGE_LEVELS=none \
         ETCD_INITIAL_CLUSTER=m1=http://10.0.0.1:2380";
    for file in [OF_CENTOS, OF_PATRONI, OF_FLANNEL] {
        let variables: Vec<_> = file.split(' ').filter_map(|line| line.split_once('=')).collect();
        let loaded = start(&[], &variables, "");
        assert_eq!(loaded.failure, None, "{file}");
        assert!(loaded.config.initial_cluster.starts_with("m1=http://10.0.0.1:2380"), "{file}");
        let said = format!("{:?}", loaded.early);
        assert!(said.contains("ETCD_ENABLE_V2") && !said.contains("unrecognized"), "{said}");
    }
}

#[test]
fn a_missing_advertise_url_comes_with_a_suggestion() {
    for (listen, advertise) in [
        ("http://127.0.0.1:2379", "http://127.0.0.1:2379"),
        ("https://0.0.0.0:2379,unix:///run/etcd.sock", "https://HOST:2379,unix:///run/etcd.sock"),
        ("http://[::]:5", "http://HOST:5"),
    ] {
        let failure =
            start(&["--listen-client-urls", listen], &[], "").failure.expect("a refusal").to_string();
        let (_, advice) = failure.split_once("; write ").expect("advice");
        assert_eq!(advice, format!("--advertise-client-urls={advertise}"));
    }
}

fn refused(file: &str) -> String {
    from_file(file).failure.unwrap_or_else(|| panic!("{file} was accepted")).to_string()
}

/// Returns the line, the key and the suggested key of each warning about the file.
fn warnings(file: &str) -> Vec<(String, String, String)> {
    let loaded = from_file(file);
    assert_eq!(loaded.failure, None, "{file}");
    let text = |notice: &Notice, name: &str| match notice.fields.iter().find(|(field, _)| *field == name) {
        Some((_, Value::Text(text))) => text.to_string(),
        Some((_, other)) => format!("{other:?}"),
        None => String::new(),
    };
    let of_file = loaded.late.iter().filter(|notice| !text(notice, "file").is_empty());
    of_file.map(|notice| (text(notice, "line"), text(notice, "key"), text(notice, "did-you-mean"))).collect()
}

#[test]
fn ignored_keys_cause_warnings() {
    for (file, line, key, meant) in [
        ("name: a\nquota-backend-byte: 5\n", 2, "quota-backend-byte", "quota-backend-bytes"),
        ("hearbeat-interval: 200\n", 1, "hearbeat-interval", "heartbeat-interval"),
        ("client-cert-auth: true\n", 1, "client-cert-auth", "client-transport-security.client-cert-auth"),
        ("peer_cert_file: x\n", 1, "peer_cert_file", "peer-transport-security.cert-file"),
        (
            "peer-transport-security:\n  ca-file: x\n",
            2,
            "peer-transport-security.ca-file",
            "peer-transport-security.trusted-ca-file",
        ),
        ("{\"listen-client-url\":\n\"http://a:1\"}", 1, "listen-client-url", "listen-client-urls"),
        ("bogus: 1\n", 1, "bogus", ""),
        ("ETCD_NAME: a\n", 1, "ETCD_NAME", "name"),
        ("\u{200b}name: a\n", 1, "\u{200b}name", "name"),
        ("etcd:\n  name: a\n  data-dir: d\n", 1, "etcd", "name, at the top level"),
        ("logger: capnslog\n", 1, "", ""),
        ("name: a\nName: b\n", 1, "name", ""),
        ("grpc-keepalive-timeout: 20\n", 1, "grpc-keepalive-timeout", ""),
    ] {
        assert_eq!(warnings(file), [(format!("Uint({line})"), key.to_owned(), meant.to_owned())], "{file}");
    }
    assert!(warnings("common: &common\n  name: a\nx-note: b\nbogus:\n<<: *common\n").is_empty());
    assert_eq!(warnings("name: a\n---\nname: b\n").len(), 1);
    for nothing in ["", "# name: a\n", "---\n"] {
        assert_eq!(warnings(nothing).len(), 1, "{nothing:?}");
    }
}

#[test]
fn a_file_is_read_whole_or_refused() {
    let text = "name: m1\r\ndata-dir: d\r\nheartbeat-interval: 7\r\n";
    let marked = format!("\u{feff}{text}");
    for text in [text, &marked, &text.replace("\r\n", "\r"), &text.replace("\r\n", "\n").replace(": ", ":\t")]
    {
        let config = from_file(text).config;
        assert_eq!(
            (config.name.as_str(), config.data_dir.as_str(), config.heartbeat_interval_millis),
            ("m1", "d", 7)
        );
    }
    for merged in [
        "tls: &tls\n  client-cert-auth: true\n  key-file: k\nclient-transport-security:\n  <<: *tls\n  key-file: own\n",
        // Anchors shared by peer and client settings: merged from several mappings, and from the peer mapping itself.
        "x-ca: &ca {client-cert-auth: true}\nx-pair: &pair\n  key-file: own\nclient-transport-security:\n  <<: [*ca, *pair]\n",
        "peer-transport-security: &peer\n  client-cert-auth: true\n  key-file: own\nclient-transport-security:\n  <<: *peer\n",
    ] {
        assert!(warnings(merged).is_empty(), "{merged}");
        let tls = from_file(merged).config.client_tls;
        assert!(tls.client_cert_auth && tls.key_file == "own", "{merged}");
    }
    for (file, want) in [
        (" name: a\ndata-dir: d\n", "f.yml, line 2: this line is indented less than the first key"),
        ("name: a\n\tdata-dir: d\n", "f.yml, line 2: found a tab character that violates indentation"),
        ("name: a\ndata-dir d\nname: b\n", "f.yml, line 3: "),
        ("name:a\n", "f.yml, line 1: no key found"),
        (
            "name: a\nheartbeat-interval: often\n",
            "f.yml, line 2: heartbeat-interval takes a non-negative integer, not \"often\"",
        ),
        (
            "client-transport-security:\n  client-cert-auth: maybe\n",
            "f.yml, line 2: client-transport-security.client-cert-auth takes true or false, not \"maybe\"",
        ),
        (
            "client-transport-security: x\n",
            "f.yml, line 1: client-transport-security takes a mapping, not \"x\"",
        ),
        (
            "listen-client-urls: localhost:5\n",
            "f.yml, line 1: listen-client-urls: URL scheme must be http, https, unix, or unixs: localhost:5; write http://localhost:5",
        ),
        ("name: [a]\n", "f.yml, line 1: name takes a string, not a list"),
        (
            "quota-backend-bytes: 8GiB\n",
            "f.yml, line 1: quota-backend-bytes takes an integer, not \"8GiB\"; write the number of bytes: 8589934592",
        ),
        (
            "name: a\ndata-dir: {{ dir }}\n",
            "f.yml, line 2: a key must be a string; a value that begins with a bracket",
        ),
        ("name: a\n\u{1a}", "f.yml, line 2: control character U+001A"),
    ] {
        assert!(refused(file).starts_with(want), "{file}: {}", refused(file));
    }
}

#[test]
fn a_misspelt_key_of_the_rotation_is_named() {
    let loaded = start(&[r#"--log-rotation-config-json={"maxsise": 5, "MaxAge": 1}"#], &[], "");
    let fields: Vec<_> = loaded
        .late
        .iter()
        .filter(|notice| notice.msg.contains("rotation"))
        .map(|notice| &notice.fields)
        .collect();
    assert_eq!(fields, [&vec![("key", Value::from("maxsise")), ("did-you-mean", Value::from("maxsize"))]]);
}

#[test]
fn a_no_break_space_is_reported() {
    let fault = refused("name:\u{a0}a\ndata-dir: d\n");
    assert!(fault.contains("line 1 contains a no-break space"), "{fault}");
}

/// etcd rejects each of these values, but their meaning is unambiguous.
#[test]
fn values_of_another_type_are_read_as_those_of_flags() {
    for (file, name, want) in [
        ("name: 123\n", "name", "123"),
        ("name: yes\n", "name", "yes"),
        ("auto-compaction-retention: 1\n", "auto-compaction-retention", "1"),
        ("heartbeat-interval: \"100\"\n", "heartbeat-interval", "100"),
        ("snapshot-count: 1e5\n", "snapshot-count", "100000"),
        ("corrupt-check-time: 10m\n", "corrupt-check-time", "10m0s"),
        ("pre-vote: \"no\"\n", "pre-vote", "false"),
        ("pre-vote: off\n", "pre-vote", "false"),
        ("log-outputs: stderr\n", "log-outputs", "stderr"),
        ("listen-client-urls:\n- http://a:1\n- http://b:2\n", "listen-client-urls", "http://a:1,http://b:2"),
        (
            "initial-cluster:\n  a: http://a:1\n  b: http://b:2\n",
            "initial-cluster",
            "a=http://a:1,b=http://b:2",
        ),
        ("feature-gates:\n  LeaseCheckpoint: true\n", "feature-gates", "LeaseCheckpoint=true"),
        ("Snapshot-Count: 7\n", "snapshot-count", "7"),
    ] {
        let loaded = from_file(file);
        let setting = flag(name).unwrap();
        assert_eq!(setting.text(&loaded.config), want, "{file}: {:?}", loaded.failure);
    }
}

#[test]
fn the_emulated_release_decides_the_snapshot_count() {
    assert_eq!(start(&[], &[], "").config.snapshot_count(), 10_000);
    assert_eq!(start(&["--compat-version=3.5"], &[], "").config.snapshot_count, 100_000);
    assert_eq!(start(&["--compat-version=3.5", "--snapshot-count=7"], &[], "").config.snapshot_count(), 7);
    assert_eq!(
        start(&["--compat-version=3.5", "--snapshot-count=0"], &[], "").config.snapshot_count(),
        100_000
    );
    assert_eq!(start(&[], &[("ETCD_COMPAT_VERSION", "3.6")], "").config.compat_version.to_string(), "3.6");
    for text in ["compat-version: 3.5\n", "compat-version: \"3.5\"\n"] {
        assert_eq!(from_file(text).config.snapshot_count, 100_000);
    }
    let refused = from_file("compat-version: 3.4\n").failure.map(|failure| failure.to_string());
    assert_eq!(refused.as_deref(), Some("f.yml, line 1: compat-version: must be one of 3.5, 3.6, 3.7"));
}

#[test]
fn the_image_keeps_the_data_that_upstream_etcd_left_in_its_volume() {
    let volume = tempfile::tempdir().unwrap();
    let path = volume.path().to_str().unwrap();
    let chosen = || {
        let mut config = start(&["--name=m1"], &[], "").config;
        config::startup::use_image_data_dir(&mut config, Some(path.to_owned()));
        config.data_dir.clone()
    };
    assert_eq!(chosen(), path);
    std::fs::create_dir_all(volume.path().join("m1.etcd/member")).unwrap();
    assert_eq!(chosen(), format!("{path}/m1.etcd"));
    std::fs::create_dir(volume.path().join("member")).unwrap();
    assert_eq!(chosen(), path, "a member that already runs in the image's directory stays there");
}

#[test]
fn defaults_of_the_cluster_follow_name_and_host() {
    use config::startup::{resolve_data_dir, resolve_default_host, use_image_data_dir};
    let mut config = start(&["--name=m1"], &[], "").config;
    let notice = resolve_default_host(&mut config, Err("could not find default route".to_owned()));
    assert_eq!(notice.map(|notice| notice.msg).as_deref(), Some("failed to detect default host"));
    assert_eq!(config.initial_cluster, "m1=http://localhost:2380");
    assert_eq!(resolve_data_dir(&mut config).map(|notice| notice.level), Some(Level::Warn));
    assert_eq!(config.data_dir, "m1.etcd");
    use_image_data_dir(&mut config, Some("/image".to_owned()));
    assert_eq!(config.data_dir, "m1.etcd", "an explicit data directory takes precedence");
    config.data_dir.clear();
    use_image_data_dir(&mut config, Some("/image".to_owned()));
    assert_eq!(resolve_data_dir(&mut config), None);
    assert_eq!(config.data_dir, "/image");

    let words = ["--name=m1", "--listen-peer-urls=http://0.0.0.0:12380"];
    let mut config = start(&words, &[], "").config;
    let notice = resolve_default_host(&mut config, Ok("10.1.2.3".to_owned()));
    assert_eq!(notice.map(|notice| notice.msg).as_deref(), Some("detected default host for advertise"));
    assert_eq!(config.initial_cluster, "m1=http://10.1.2.3:12380");
    assert_eq!(config.advertise_client_urls[0].as_str(), "http://localhost:2379");

    let loaded = start(&["--discovery-srv-name=x"], &[], "");
    assert_eq!(loaded.config.initial_cluster, "");
}

#[test]
fn retention_counts_by_mode() {
    for (mode, retention, want) in [
        ("periodic", "0", Ok("0s")),
        ("periodic", "2", Ok("2h0m0s")),
        ("periodic", "10m", Ok("10m0s")),
        ("revision", "1000", Ok("1\u{b5}s")),
        ("revision", "5m", Ok("5m0s")),
        ("periodic", "", Ok("0s")),
        ("periodic", "x", Err("error parsing CompactionRetention: time: invalid duration \"x\"")),
        ("periodic", "-1", Err("error parsing CompactionRetention: time: missing unit in duration \"-1\"")),
    ] {
        let config = Config {
            auto_compaction_mode: mode.to_owned(),
            auto_compaction_retention: retention.to_owned(),
            ..Config::default()
        };
        let got = config.compaction_retention().map(|span| span.to_string());
        assert_eq!(got, want.map(str::to_owned).map_err(str::to_owned), "{mode} {retention}");
    }
}

/// Disabling auth tokens must be explicit, so an empty environment variable is treated as unset.
#[test]
fn an_empty_kind_of_tokens_is_given_by_flag_or_file() {
    assert_eq!(start(&["--auth-token="], &[], "").config.auth_token, "");
    assert_eq!(from_file("auth-token: \"\"\n").config.auth_token, "");
    assert_eq!(start(&[], &[("ETCD_AUTH_TOKEN", "")], "").config.auth_token, "simple");
    assert_eq!(start(&["--auth-recovery=off"], &[], "").config.auth_recovery, "off");
    let words = ["--auth-recovery=maybe".to_owned()];
    let Outcome::Usage(refused) = load(&words, &[], &|_: &Path| Ok(Vec::new())) else {
        panic!("an invalid value was accepted");
    };
    assert_eq!(refused, "invalid value \"maybe\" for flag -auth-recovery: invalid value");
}

fn has_warning_about(loaded: &Loaded, text: &str) -> bool {
    assert_eq!(loaded.failure, None);
    loaded
        .early
        .iter()
        .chain(&loaded.late)
        .any(|notice| notice.level == Level::Warn && notice.msg.contains(text))
}

#[test]
fn advice_does_not_break_the_rollback_to_3_5() {
    for (version, is_advised) in [("3.5", false), ("3.6", true), ("3.7", true)] {
        let compat = format!("--compat-version={version}");
        for loaded in [
            start(&["--experimental-initial-corrupt-check", compat.as_str()], &[], ""),
            start(&[compat.as_str()], &[("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME", "1h")], ""),
            from_file(&format!("experimental-compaction-batch-limit: 10\ncompat-version: {version}\n")),
        ] {
            assert_eq!(has_warning_about(&loaded, "use its replacement"), is_advised, "{version}");
            assert_eq!(has_warning_about(&loaded, "roll back to etcd 3.5"), is_advised, "{version}");
        }
    }

    // etcd 3.5 has the replacements of these flags.
    for word in ["--debug", "--experimental-backend-bbolt-freelist-type=map"] {
        assert!(has_warning_about(&start(&["--compat-version=3.5", word], &[], ""), "use its replacement"));
    }
}

#[test]
fn a_compat_version_beside_a_configuration_file_is_reported() {
    const WARNING: &str = "ignored with a configuration file";
    for (file, is_reported) in
        [("name: a\n", true), ("compat-version: 3.6\n", true), ("compat-version: 3.5\n", false)]
    {
        for loaded in [
            start(&["--config-file=f.yml", "--compat-version=3.5"], &[], file),
            start(&["--config-file=f.yml"], &[("ETCD_COMPAT_VERSION", "3.5")], file),
        ] {
            assert_eq!(has_warning_about(&loaded, WARNING), is_reported, "{file}");
        }
        assert!(!has_warning_about(&from_file(file), WARNING), "{file}");
    }
}
