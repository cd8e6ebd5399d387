//! Compares certificate validation with Go's `crypto/x509`, which etcd uses, on chains that `main.go` generates.
//!
//! For a longer run, set `RETCD_CHAINS` (the number of chains) and `RETCD_CHAIN_SEED`.

use std::process::Command;

use anyhow::{Context, bail, ensure};
use tls::verify::{check_client, check_server};

const SOURCES: [&str; 3] = ["main.go", "certificate.go", "traits.go"];
/// The release that etcd 3.7.5 is built with. Go 1.27 rejects certificates that etcd accepts.
const GO_OF_ETCD: &str = "go1.26.12";
/// The time of verification in `main.go`.
const NOW: i64 = 1_893_456_000;

/// Runs the generator, and returns its output.
fn generate(arguments: &[String]) -> anyhow::Result<String> {
    // With other compiler flags than those of `tools/go`, the standard library would be compiled a second time.
    let output = Command::new(interop::programs::root().join("tools/go"))
        .arg("run")
        .args(SOURCES)
        .args(arguments)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/certificates"))
        .env("GOTOOLCHAIN", GO_OF_ETCD)
        .env_remove("GODEBUG")
        .output()
        .context("cannot run tools/go")?;
    ensure!(output.status.success(), "go run: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Decodes comma-separated hexadecimal certificates.
fn decode(list: &str) -> Vec<Vec<u8>> {
    let byte = |hex: &str, at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal");
    list.split(',').map(|hex| (0..hex.len()).step_by(2).map(|at| byte(hex, at)).collect()).collect()
}

#[test]
fn no_chain_is_accepted_that_go_rejects() -> anyhow::Result<()> {
    let setting = |name, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
    let lines = generate(&[setting("RETCD_CHAIN_SEED", "1"), setting("RETCD_CHAINS", "10000")])?;
    let (mut accepted, mut rejected, mut differences) = (0, 0, Vec::new());
    for line in lines.lines() {
        let [verdict, host, presented, roots, description] = line.split('\t').collect::<Vec<_>>()[..] else {
            bail!("unexpected output: {line}");
        };
        let ders = [presented, roots].map(decode);
        let [chain, trusted] = ders.each_ref().map(|list| list.iter().map(Vec::as_slice).collect::<Vec<_>>());
        let result = match host {
            "" => check_client(&chain, &trusted, NOW),
            host => check_server(&chain, &trusted, host, NOW),
        };
        *if result.is_ok() { &mut accepted } else { &mut rejected } += 1;
        if matches!((verdict, &result), ("reject", Ok(())) | ("accept", Err(_))) {
            differences.push(format!(
                "Go: {verdict} ({description}); retcd: {result:?}\n  {host:?} {presented} {roots}"
            ));
        }
    }
    let count = differences.len();
    differences.truncate(50);
    ensure!(count == 0, "{count} differences:\n{}", differences.join("\n"));
    ensure!(accepted > rejected / 4 && rejected > accepted / 4, "{accepted} accepted, {rejected} rejected");
    Ok(())
}
