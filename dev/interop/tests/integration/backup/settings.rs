//! Tests malformed backup flags, URL parameters and credentials. A member that has data must either keep serving, or
//! refuse to start with an error that names the flag.
//!
//! By default each setting gets one kind of malformed value, chosen by `RETCD_BACKUP_SEED`. `RETCD_BACKUP_VALUES=7`
//! tries all.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use anyhow::{Context, ensure};
use bench::load::ops::Draw;
use interop::cluster::eventually;
use interop::member::Member;
use interop::number;
use interop::programs::subject_as;

use crate::backup::status::{RECIPIENT, status};

const MALFORMED: [fn(&str) -> String; 7] = [
    |_| String::new(),
    |_| " \t".to_owned(),
    |value| format!("\"{value}\""),
    |value| format!("{value}\n"),
    |value| format!("{value}\r\n{value}"),
    |value| format!("{value}é\u{2028}"),
    |value| format!("{value}{}", "9".repeat(70_000)),
];

/// A setting with a well-formed value.
#[derive(Clone, Copy, Debug)]
enum Setting<'a> {
    Flag(&'a str, &'a str),
    /// A URL parameter, with the URL scheme that it applies to.
    Parameter(&'a str, &'a str, &'a str),
    Variable(&'a str, &'a str, &'a str),
}

fn settings<'a>(archive: &'a str, endpoint: &'a str, file: &'a str) -> Vec<Setting<'a>> {
    use Setting::{Flag, Parameter, Variable};
    vec![
        Flag("--backup-url", archive),
        Flag("--backup-interval", "1s"),
        Flag("--backup-full-schedule", "0 3 * * *"),
        Flag("--backup-verify-schedule", "0 5 * * 0"),
        Flag("--backup-retention", "30d"),
        Flag("--backup-keep", "daily=7"),
        Flag("--backup-encrypt-to", RECIPIENT),
        Flag("--backup-spool-bytes", "1000000"),
        Parameter("s3", "endpoint", endpoint),
        Parameter("s3", "region", "eu-central-1"),
        Parameter("s3", "force-path-style", "true"),
        Parameter("s3", "sse-kms-key-id", "key"),
        Parameter("s3", "ca-file", file),
        Parameter("s3", "insecure-skip-verify", "false"),
        Parameter("s3", "instance-credentials", "false"),
        Parameter("gs", "anonymous", "true"),
        Parameter("az", "account", "backup"),
        Variable("s3", "AWS_ACCESS_KEY_ID", "backup"),
        Variable("s3", "AWS_SECRET_ACCESS_KEY", "not-a-secret"),
        Variable("s3", "AWS_SESSION_TOKEN", "token"),
        Variable("s3", "AWS_REGION", "eu-central-1"),
        Variable("s3", "AWS_PROFILE", "default"),
        Variable("s3", "AWS_CA_BUNDLE", file),
        Variable("gs", "GOOGLE_APPLICATION_CREDENTIALS", file),
        Variable("az", "AZURE_STORAGE_ACCOUNT", "backup"),
        Variable("az", "AZURE_STORAGE_KEY", "bm90LWEtc2VjcmV0"),
        Variable("az", "AZURE_STORAGE_SAS_TOKEN", "sv=1&sig=x"),
    ]
}

/// Answers every request with 403, so that the member builds and sends requests with its settings.
fn refusing_server() -> anyhow::Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("http://{}", listener.local_addr()?);
    std::thread::spawn(move || {
        for mut connection in listener.incoming().flatten() {
            let _ = connection.read(&mut [0; 4096]);
            let _ = connection
                .write_all(b"HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
        }
    });
    Ok(url)
}

fn check(
    member: &mut Member,
    endpoint: &str,
    setting: Setting<'_>,
    malformed: fn(&str) -> String,
) -> anyhow::Result<()> {
    let bucket = |scheme: &str| format!("--backup-url={scheme}://bucket/path?endpoint={endpoint}");
    // Whatever the endpoint parameter is changed to, requests stay on loopback and use static keys.
    let mut variables = vec![
        ("AWS_ENDPOINT_URL", endpoint.to_owned()),
        ("HTTP_PROXY", endpoint.to_owned()),
        ("HTTPS_PROXY", endpoint.to_owned()),
        ("AWS_ACCESS_KEY_ID", "backup".to_owned()),
        ("AWS_SECRET_ACCESS_KEY", "not-a-secret".to_owned()),
        ("AZURE_STORAGE_ACCOUNT", "backup".to_owned()),
        ("AZURE_STORAGE_KEY", "bm90LWEtc2VjcmV0".to_owned()),
    ];
    let (args, flag) = match setting {
        Setting::Flag(flag, value) => (vec![bucket("s3"), format!("{flag}={}", malformed(value))], flag),
        Setting::Parameter(scheme, name, value) => {
            (vec![format!("{}&{name}={}", bucket(scheme), malformed(value))], "--backup-url")
        }
        Setting::Variable(scheme, name, value) => {
            variables.push((name, malformed(value)));
            (vec![bucket(scheme)], "")
        }
    };
    let mut program = subject_as("3.7");
    program.args.extend(args);
    member.use_program(&program);
    member.set_variables(&variables.iter().map(|(name, value)| (*name, value.as_str())).collect::<Vec<_>>());
    std::fs::write(member.log_file(), "")?;
    let started = member.run().and_then(|()| {
        // The status request fails if the member has no archive.
        eventually("the backup works or fails", || {
            Ok(status(member).map_or(true, |status| !status.errors.is_empty() || status.last_full > 0))
        })?;
        member.kill()
    });
    let log = std::fs::read_to_string(member.log_file())?;
    ensure!(!log.contains("panicked"), "{log}");
    if let Err(error) = started {
        let reason: String = log.lines().filter(|line| !line.contains("Running: ")).collect();
        let is_refused =
            ["exit status: 1", "exit status: 2"].iter().any(|end| format!("{error:#}").contains(end));
        ensure!(is_refused && !flag.is_empty() && reason.contains(&flag[1..]), "{error:#}");
    }
    Ok(())
}

#[test]
fn malformed_settings_never_abort_a_member() -> anyhow::Result<()> {
    let mut draw = Draw::new(number("RETCD_BACKUP_SEED", 0)?);
    let mut member =
        Member::start(&subject_as("3.7"), &["--heartbeat-interval=10", "--election-timeout=100"])?;
    super::run(&member, &["put", "a", "b"])?;
    member.kill()?;
    let (dir, endpoint) = (member.dir().display().to_string(), refusing_server()?);
    for setting in settings(&format!("file://{dir}/archive"), &endpoint, &format!("{dir}/no-such-file")) {
        let first = draw.below(MALFORMED.len() as u64);
        for kind in
            (first..first + number("RETCD_BACKUP_VALUES", 1)?).map(|kind| kind as usize % MALFORMED.len())
        {
            check(&mut member, &endpoint, setting, MALFORMED[kind])
                .with_context(|| format!("{setting:?} with malformed value {kind}"))?;
        }
    }
    Ok(())
}
