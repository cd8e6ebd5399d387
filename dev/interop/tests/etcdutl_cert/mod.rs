//! Runs retcd and etcd with the files that `etcdutl cert` writes.

mod negotiation;
mod next_start;

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use interop::cluster::eventually;
use interop::ctl::{Ctl, Ran};
use interop::member::{Member, three_free_ports};
use interop::programs::{Program, retcd_binary, subject, upstream, upstream_binary};
use tempfile::TempDir;

/// The members m0, m1 and so on. Their folders are in `certs`.
struct Cluster {
    members: Vec<Member>,
    client_ports: Vec<u16>,
    dir: TempDir,
}

impl Cluster {
    fn start(programs: &[&Program]) -> anyhow::Result<Self> {
        let client_ports = programs.iter().map(|_| three_free_ports()).collect::<Result<_, _>>()?;
        let mut cluster = Self { members: Vec::new(), client_ports, dir: tempfile::tempdir()? };
        let ports = cluster.client_ports.iter().enumerate();
        let initial: Vec<_> =
            ports.map(|(number, port)| format!("m{number}=https://127.0.0.1:{}", port + 1)).collect();
        cluster.shell(&format!("$ETCDUTL cert create certs --initial-cluster {}", initial.join(",")))?;

        for (number, program) in programs.iter().enumerate() {
            let file = cluster.path(&format!("m{number}/etcd.conf.yml"));
            let dir = cluster.dir.path().join(format!("m{number}"));
            let mut member = Member::prepare(program, &[&format!("--config-file={}", file.display())], &dir)?;
            member.spawn()?;
            cluster.members.push(member);
        }

        for number in 0..programs.len() {
            eventually("the member serves", || {
                cluster.members[number].check_alive()?;
                Ok(cluster.run(&retcd_binary("etcdctl"), number, "endpoint health")?.code == 0)
            })?;
        }
        Ok(cluster)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("certs").join(name)
    }

    fn shell(&self, script: &str) -> anyhow::Result<String> {
        let output = Command::new("sh")
            .args(["-ec", script])
            .env("ETCDUTL", retcd_binary("etcdutl"))
            .current_dir(self.dir.path())
            .output()?;
        ensure!(output.status.success(), "{script}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Runs an etcdctl as the administrator.
    fn run(&self, program: &Path, member: usize, line: &str) -> anyhow::Result<Ran> {
        let flags = [("cacert", "ca.crt"), ("cert", "client.crt"), ("key", "client.key")]
            .map(|(flag, file)| format!("--{flag}={}", self.path("admin").join(file).display()));
        let words: Vec<_> = flags.iter().map(String::as_str).chain(line.split(' ')).collect();

        Ctl {
            program: program.to_owned(),
            endpoint: format!("https://127.0.0.1:{}", self.client_ports[member]),
        }
        .run(&words)
    }
}

const STRICT_CLIENTS: &str = r#"
. certs/admin/etcdctl.env
openssl verify -x509_strict -purpose sslclient -CAfile certs/ca/ca.crt certs/admin/client.crt
openssl verify -x509_strict -purpose sslserver -CAfile certs/ca/ca.crt certs/*/member.crt
openssl verify -x509_strict -purpose sslserver -CAfile certs/ca/peer-ca.crt certs/*/peer.crt
if openssl verify -CAfile certs/ca/peer-ca.crt certs/admin/client.crt; then exit 1; fi
for url in $(echo "$ETCDCTL_ENDPOINTS" | tr , ' '); do
    curl -fsS --noproxy '*' --cacert "$ETCDCTL_CACERT" --cert "$ETCDCTL_CERT" --key "$ETCDCTL_KEY" "$url/version"
    if curl -fs --noproxy '*' --cacert "$ETCDCTL_CACERT" "$url/version"; then exit 1; fi
done
"#;

#[test]
fn a_revocation_needs_no_restart_and_covers_the_certificate_before_a_renewal() -> anyhow::Result<()> {
    let cluster = Cluster::start(&[&subject(), &upstream("3.7")])?;
    let expect = |statuses: &str| {
        let script = r#"
            . certs/admin/etcdctl.env
            for url in $(echo "$ETCDCTL_ENDPOINTS" | tr , ' '); do
                for dir in certs/admin certs/app before-renewal; do
                    curl -s --noproxy '*' -o /dev/null -w '%{http_code} ' --cacert "$ETCDCTL_CACERT" \
                        --cert $dir/client.crt --key $dir/client.key "$url/version" || true
                done
            done"#;
        let found = cluster.shell(script)?;
        ensure!(found == statuses.repeat(2), "{found}");
        Ok(())
    };

    cluster.shell(
        "$ETCDUTL cert add-client certs app; cp -R certs/app before-renewal; $ETCDUTL cert renew certs",
    )?;
    expect("200 200 200 ")?;

    cluster.shell("$ETCDUTL cert revoke certs app; $ETCDUTL cert renew certs")?;
    cluster.shell("openssl crl -inform DER -in certs/m1/ca.crl -CAfile certs/m1/ca.crt -noout")?;
    expect("200 000 000 ")
}

/// A client that still used its certificate from before a rotation was cut off, and no metric showed it.
#[test]
fn metrics_show_rejected_handshakes_and_the_expiry_of_a_connected_client() -> anyhow::Result<()> {
    let cluster = Cluster::start(&[&subject()])?;
    let metric = |series: &str| {
        let address = format!("127.0.0.1:{}", cluster.client_ports[0] + 2);
        let page = String::from_utf8(interop::http::request(&address, "GET", "/metrics", &[], "")?.body)?;
        anyhow::Ok(page.lines().find_map(|line| line.strip_prefix(series)?.trim().parse::<f64>().ok()))
    };
    let rejected = || metric("retcd_tls_client_handshakes_rejected_total");
    let expiry = || metric(r#"retcd_tls_client_not_after_timestamp_seconds{subject="app"}"#);
    let url = format!("https://127.0.0.1:{}", cluster.client_ports[0]);

    ensure!(rejected()? == Some(0.0));
    cluster.shell(&format!(
        "$ETCDUTL cert create old --initial-cluster m0=https://127.0.0.1:2380
         for flags in '' '--cert old/admin/client.crt --key old/admin/client.key'; do
             if curl -fs --noproxy '*' --cacert certs/admin/ca.crt $flags {url}/version; then exit 1; fi
         done"
    ))?;
    eventually("both are counted", || Ok(rejected()? == Some(2.0)))?;

    cluster.shell("$ETCDUTL cert add-client certs app --days 3")?;
    let file = |name: &str| cluster.path("app").join(name).display().to_string();
    let not_after = tls::CertificateInfo::of_file(&file("client.crt"))?.not_after as f64;
    let mut client = Command::new(retcd_binary("etcdctl"))
        .args(["--endpoints", &url, "--cacert", &file("ca.crt"), "--cert", &file("client.crt")])
        .args(["--key", &file("client.key"), "watch", "k"])
        .spawn()?;
    let is_listed = eventually("the client is listed", || Ok(expiry()? == Some(not_after)));
    client.kill()?;
    client.wait()?;

    is_listed?;
    eventually("the client is no longer listed", || Ok(expiry()?.is_none()))
}

#[test]
fn strict_clients_accept_a_mixed_cluster_and_a_renewal_fails_no_request() -> anyhow::Result<()> {
    let cluster = Cluster::start(&[&subject(), &upstream("3.7"), &subject()])?;
    cluster.shell(STRICT_CLIENTS)?;

    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            // Each request makes a handshake. Unlike a write, it cannot fail because of an election.
            let get = |round: usize| {
                cluster.run(&upstream_binary("3.7", "etcdctl"), round % 3, "get a --consistency=s")?.success()
            };
            (0..12).try_for_each(|round| get(round).map(drop))
        });
        eventually("the requests are done", || {
            cluster.shell("$ETCDUTL cert renew certs --days 500").map(|_| load.is_finished())
        })?;
        load.join().expect("the load does not panic")
    })?;
    cluster.shell(STRICT_CLIENTS)?;

    for file in ["member.crt", "peer.crt", "ca.crt", "peer-ca.crt"] {
        let file = cluster.path("m0").join(file).display().to_string();
        let expiry = tls::CertificateInfo::of_file(&file)?.not_after as f64;
        let series = format!("retcd_tls_not_after_timestamp_seconds{{file=\"{file}\"");

        eventually(&series, || {
            let page = interop::http::request(
                &format!("127.0.0.1:{}", cluster.client_ports[0] + 2),
                "GET",
                "/metrics",
                &[],
                "",
            )?;
            let page = String::from_utf8_lossy(&page.body);
            let value =
                page.lines().find_map(|line| line.strip_prefix(&series)?.rsplit(' ').next()?.parse().ok());
            Ok(value == Some(expiry))
        })?;
    }
    Ok(())
}
