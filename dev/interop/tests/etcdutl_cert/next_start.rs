//! A wrong TLS file is reported while the cluster still works.

use std::time::{Duration, SystemTime};

use anyhow::Context;
use interop::cluster::eventually;
use interop::programs::{retcd_binary, subject, upstream};

use super::Cluster;

const SAFE_TO_STOP: &str = "member safe-to-stop m0";
const DOCTOR: &str = "doctor --only certificates";

/// Commands to run in the folder of m0, each with the file and the cause that must then be named.
const MISTAKES: &[(&str, [&str; 2])] = &[
    ("cp member.crt peer.crt; cp member.key peer.key", ["m0/peer.crt", "unknown certificate authority"]),
    ("cp member.key peer.key", ["m0/peer.key", "does not match"]),
    ("rm member.key", ["m0/member.key", "no such file"]),
    ("cp ca.crt peer-ca.crt", ["m0/peer-ca.crt", "unknown authority"]),
    ("cp peer-ca.crt ca.crt", ["m0/ca.crt", "lacks the CA of this client"]),
    (": > peer-ca.crt", ["m0/peer-ca.crt", "no certificate"]),
    ("sign subjectAltName=IP:127.0.0.9", ["m0/peer.crt", "valid for 127.0.0.9, not 127.0.0.1"]),
    ("sign subjectAltName=IP:127.0.0.1 extendedKeyUsage=serverAuth", ["m0/peer.crt", "bad certificate"]),
    ("edit s/peer.crt/typo.crt/", ["m0/typo.crt", "no such file"]),
    ("edit /peer-urls/s/https/http/", ["m0/etcd.conf.yml", "another scheme"]),
    (
        r#"edit 's/peer\./member./'; printf '  client-%s\n' "cert-file: $PWD/peer.crt" "key-file: $PWD/peer.key" >> etcd.conf.yml"#,
        ["m0/member.crt", "unknown certificate authority"],
    ),
];

const PRELUDE: &str = r#"
cp original/m0/* certs/m0
cd certs/m0
edit() { sed "$1" ../../original/m0/etcd.conf.yml > etcd.conf.yml; }
sign() {
    printf '%s\n' "$@" > extensions
    openssl req -new -key peer.key -subj /CN=m0 |
        openssl x509 -req -CA ../ca/peer-ca.crt -CAkey ../ca/peer-ca.key -set_serial 1 -extfile extensions -out peer.crt
}
"#;

impl Cluster {
    fn expect(&self, line: &str, succeeds: bool, parts: &[&str]) -> anyhow::Result<()> {
        let mut last = None;
        let waited = eventually(&format!("{line} prints {parts:?}"), || {
            let ran = last.insert(self.run(&retcd_binary("etcdctl"), 0, line)?);
            let text = ran.stdout.split_whitespace().collect::<Vec<_>>().join(" ");
            Ok((ran.code == 0) == succeeds && parts.iter().all(|part| text.contains(part)))
        });
        waited.with_context(|| format!("{last:?}"))
    }
}

#[test]
fn a_wrong_file_is_named_before_the_restart() -> anyhow::Result<()> {
    // The peers run etcd, to show that the check needs no help from them.
    let cluster = Cluster::start(&[&subject(), &upstream("3.7"), &upstream("3.7")])?;
    cluster.shell("cp -R certs original")?;
    cluster.expect(SAFE_TO_STOP, true, &[])?;

    for (mistake, parts) in MISTAKES {
        cluster.shell(&format!("{PRELUDE}{mistake}"))?;
        cluster.expect(SAFE_TO_STOP, false, parts)?;
        cluster.expect(DOCTOR, false, &["tls-unusable", parts[0], parts[1]])?;
    }

    // The member still counts as sound, which it would not with a `restart_obstacle`.
    cluster.expect("member safe-to-stop m1", true, &[])?;
    cluster.expect("member safe-to-stop m0 --then=nothing", true, &[])?;

    cluster.shell(PRELUDE)?;
    cluster.expect(SAFE_TO_STOP, true, &[])?;

    // Now no member can verify another, but the CA files are not to blame.
    cluster.shell(
        "for dir in certs/m?; do cp $dir/member.crt $dir/peer.crt; cp $dir/member.key $dir/peer.key; done",
    )?;
    cluster.expect(SAFE_TO_STOP, false, &["rejects its peer certificate", "m0/peer.crt"])
}

#[test]
fn a_rotation_or_a_stopped_peer_is_no_fault_but_an_expiring_ca_is() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject(), &subject(), &subject()])?;
    cluster.shell(
        "$ETCDUTL cert create new --initial-cluster m0=https://127.0.0.1:2380 --days 1
         for name in m0 m1 m2; do cat new/ca/peer-ca.crt >> certs/$name/peer-ca.crt; done
         cp new/m0/peer.crt new/m0/peer.key certs/m0",
    )?;
    cluster.expect(SAFE_TO_STOP, true, &[])?;
    cluster.expect(DOCTOR, true, &["3 members checked, nothing wrong"])?;

    cluster.members[2].kill()?;
    cluster.expect(DOCTOR, true, &["2 members checked"])?;

    let day = Duration::from_hours(24);
    tls::issuing::ca("old", SystemTime::now() - 345 * day, 365 * day)?.write(cluster.dir.path(), "old")?;
    cluster.shell("cat old.crt >> certs/m1/peer-ca.crt; cat old.crt >> certs/admin/ca.crt")?;
    cluster.expect(DOCTOR, true, &["0 errors, 2 warnings", "m1/peer-ca.crt", "a CA given with --cacert"])
}

#[test]
fn an_unfinished_check_is_reported_but_is_no_blocker() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject(), &upstream("3.7"), &upstream("3.7")])?;
    let as_json = format!("{SAFE_TO_STOP} -w json");
    cluster.shell("cp -R certs original")?;
    cluster.expect(&as_json, true, &[r#""unchecked":[]"#])?;
    cluster.expect("member safe-to-stop m1", true, &["Not checked: m1: its TLS files"])?;

    // Reading a named pipe hangs, as reading from a failed mount does.
    cluster.shell(&format!("{PRELUDE}mkfifo pipe.crt; edit s/peer.crt/pipe.crt/"))?;
    cluster.expect(SAFE_TO_STOP, true, &["Not checked: m0: its TLS files, which it could not read"])?;

    cluster.shell(PRELUDE)?;
    cluster.members[1].kill()?;
    cluster.members[2].kill()?;
    cluster.expect(&format!("{as_json} --command-timeout=2s"), false, &["m0: its TLS connection to m2"])
}

#[test]
fn a_member_names_a_stored_peer_url_with_another_scheme() -> anyhow::Result<()> {
    let mut cluster = Cluster::start(&[&subject()])?;
    cluster.members[0].kill()?;
    cluster.shell(&format!("cp -R certs original{PRELUDE}edit /peer-urls/s/https/http/"))?;

    cluster.members[0].spawn()?;
    crate::logged(&cluster.members[0], &["stored peer URL has another scheme", "etcdctl member update"])
}
