//! Checks that the search for the leader in `member promote` counts towards the command timeout.

use std::net::TcpListener;
use std::process::Command;
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(3);

#[test]
fn a_promotion_fails_within_one_timeout_if_no_endpoint_answers() {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
    let endpoints = listeners.each_ref().map(|silent| format!("https://{}", silent.local_addr().unwrap()));
    let data = concat!(env!("CARGO_MANIFEST_DIR"), "/../tls/tests/data");

    let began = Instant::now();
    let output = Command::new(env!("CARGO_BIN_EXE_etcdctl"))
        .args(["member", "promote", "8e9e05c52164694d", "--endpoints", &endpoints.join(",")])
        .args([format!("--cert={data}/etcd-auto.crt"), format!("--key={data}/etcd-auto.key")])
        .arg(format!("--command-timeout={TIMEOUT:?}"))
        .env_clear()
        .output()
        .unwrap();
    let elapsed = began.elapsed();

    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.contains("context deadline exceeded"), "{errors}");
    assert!((TIMEOUT..2 * TIMEOUT).contains(&elapsed), "{elapsed:?}");
}
