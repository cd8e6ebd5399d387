use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tempfile::TempDir;
use tls::CertificateInfo;

use super::*;

const CLUSTER: &str = "--initial-cluster=m1=https://[fd00::1]:2380,m2=https://etcd-2.example:2380";

fn cert(command: &str, dir: &Path, arguments: &[&str]) -> Result<String, String> {
    let words = [&["cert", command, dir.to_str().unwrap()], arguments].concat();
    let words: Vec<_> = words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
    let cli::Outcome::Run(invocation) = cli::parse::parse(&crate::ROOT, &words) else { panic!("{words:?}") };

    let result = match command {
        "create" => create(&invocation),
        "add-member" => add_member(&invocation),
        "add-client" => add_client(&invocation),
        "revoke" => revoke(&invocation),
        _ => renew(&invocation),
    };
    result.map_err(|failure| failure.text.unwrap())
}

fn created(flags: &[&str]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    cert("create", dir.path(), &[&[CLUSTER], flags].concat()).unwrap();
    dir
}

/// Returns the text of every file by its relative path, and an empty text for every folder.
fn contents(dir: &Path) -> BTreeMap<String, String> {
    let list = |dir: &Path| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect::<Vec<_>>();
    let paths = list(dir).into_iter().flat_map(|folder| [list(&folder), vec![folder]].concat());
    let read = |path: PathBuf| {
        let text = String::from_utf8_lossy(&fs::read(&path).unwrap_or_default()).into_owned();
        (path.strip_prefix(dir).unwrap().display().to_string(), text)
    };
    paths.map(read).collect()
}

#[track_caller]
fn check_refused(command: &str, dir: &Path, arguments: &[&str], expected: &str) {
    let before = contents(dir);
    let error = cert(command, dir, arguments).unwrap_err();

    assert!(error.contains(expected), "{arguments:?}: {error}");
    assert!(contents(dir) == before, "{arguments:?} changed the directory");
}

#[test]
fn each_key_is_private_and_in_one_file() {
    let dir = created(&[]);
    let files = contents(dir.path());
    let keys: Vec<_> = files.iter().filter(|(_, text)| text.contains("PRIVATE KEY")).collect();

    assert_eq!(keys.len(), 7);
    for (name, key) in keys {
        assert_eq!(dir.path().join(name).metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(files.values().filter(|text| text.contains(key)).count(), 1, "{name}");
    }
}

#[test]
fn the_configuration_follows_the_addresses_and_directories() {
    let files = contents(created(&["--install-dir=/etc/a \"b\"", "--data-dir=/data"]).path());

    for (member, line) in [
        ("m1", r#"listen-metrics-urls: "http://[fd00::1]:2381""#),
        ("m1", r#"  key-file: "/etc/a \"b\"/peer.key""#),
        ("m2", r#"listen-client-urls: "https://0.0.0.0:2379""#),
        ("m2", r#"advertise-client-urls: "https://etcd-2.example:2379""#),
        ("m2", r#"data-dir: "/data""#),
    ] {
        let text = &files[&format!("{member}/{CONFIG_FILE}")];
        assert!(text.lines().any(|found| found == line), "{line} in {text}");
    }
}

#[test]
fn bad_input_changes_nothing() {
    let empty = tempfile::tempdir().unwrap();
    for (cluster, expected) in [
        (",", "no member"),
        ("10.0.0.1", "not a name and a URL"),
        ("a=http://a:2380", "must begin with https"),
        ("a=https://a", "host:port"),
        ("a=https://a:65535", "a port from"),
        ("a=https://0.0.0.0:2380", "not an address"),
        ("a=https://u@a:2380", "not an address"),
        ("a=https://localhost:2380,b=https://127.0.0.1:2382", "both use port 2381"),
        ("a=https://[::1]:2380,b=https://[0:0::1]:2380", "both use port 2380"),
        ("a/../../b=https://a:2380", "slash"),
        ("..=https://a:2380", "a dot"),
        ("ca=https://a:2380", "reserved"),
    ] {
        check_refused("create", empty.path(), &["--initial-cluster", cluster], expected);
    }
    check_refused("create", empty.path(), &[CLUSTER, "--days=0"], "--days");
    check_refused("create", empty.path(), &[CLUSTER, "--hosts=a:1"], "--hosts");
    check_refused("renew", empty.path(), &[], "etcdutl cert create");

    let dir = created(&[]);
    check_refused("create", dir.path(), &[CLUSTER], "never overwritten");
    check_refused("add-member", dir.path(), &["m3", CLUSTER], "must list");
    check_refused("add-client", dir.path(), &["m1"], "never overwritten");
    check_refused("renew", dir.path(), &["m1", "m3"], "holds no certificate");
    check_refused("renew", dir.path(), &[ADMIN, "--hosts=a"], "only to the certificates of members");
    check_refused("revoke", dir.path(), &["m1"], "rotate the CA");
    check_refused("revoke", dir.path(), &["app"], "holds no client certificate");

    fs::write(dir.path().join("m1/ca.crl"), "damaged").unwrap();
    check_refused("revoke", dir.path(), &[ADMIN], "m1/ca.crl");
    fs::remove_file(dir.path().join("ca/ca.key")).unwrap();
    check_refused("add-client", dir.path(), &["app"], "restore it from your backup");
}

#[test]
fn a_renewal_changes_only_certificates_and_keeps_their_names() {
    let dir = created(&["--days=1", "--ca-days=100", "--hosts=lb.example"]);
    cert("add-client", dir.path(), &["zoë", "--no-common-name"]).unwrap();
    for (name, text) in
        contents(dir.path()).iter().filter(|(name, text)| !text.is_empty() && !name.ends_with(LIST_FILE))
    {
        fs::write(dir.path().join(name), format!("\u{feff}{}", text.replace('\n', "\r\n"))).unwrap();
    }
    let info = |name| CertificateInfo::of_file(dir.path().join(name).to_str().unwrap()).unwrap();
    let old = info("m2/peer.crt");
    let before = contents(dir.path());

    let text = cert("renew", dir.path(), &["m2", "zoë"]).unwrap();

    let mut changed = contents(dir.path());
    changed.retain(|name, text| before[name] != *text);
    assert_eq!(Vec::from_iter(changed.keys()), ["m2/member.crt", "m2/peer.crt", "zoë/client.crt"]);
    assert_eq!(info("m2/peer.crt").names, old.names);
    assert_eq!(info("m2/peer.crt").not_after, info("ca/peer-ca.crt").not_after);
    assert!(text.contains("CA expires first"), "{text}");
}

#[test]
fn one_wrong_file_prevents_every_renewal() {
    for (sources, target, expected) in [
        (&["m1/peer.key"][..], "m2/peer.key", "does not match"),
        (&["ca/ca.key"], "ca/peer-ca.key", "does not match"),
        (&["m2/member.crt"], "m2/peer.crt", "was not issued by"),
        (&["m2/peer.crt", "m2/peer.key"], "m2/peer.crt", "also holds a key"),
        (&[], "m2/peer.crt", "no certificate in"),
    ] {
        let dir = created(&[]);
        let files = contents(dir.path());
        fs::write(dir.path().join(target), sources.iter().map(|name| &*files[*name]).collect::<String>())
            .unwrap();

        check_refused("renew", dir.path(), &[], expected);
    }
}

#[test]
fn an_expired_certificate_is_renewed_unless_its_ca_has_expired() {
    let day = Duration::from_hours(24);
    let past = SystemTime::now() - 10 * day;
    let subject = Subject { common_name: Some("root".to_owned()), ..Subject::default() };
    let with_ca_for = |lifetime| {
        let dir = created(&[]);
        let ca = tls::issuing::ca("old", past, lifetime).unwrap();
        ca.write(&dir.path().join(CA), "ca").unwrap();
        tls::issuing::issue(&ca, &subject, past, day)
            .unwrap()
            .write(&dir.path().join(ADMIN), "client")
            .unwrap();
        dir
    };

    cert("renew", with_ca_for(20 * day).path(), &[ADMIN]).unwrap();
    check_refused("renew", with_ca_for(5 * day).path(), &[ADMIN], "replace the CA");
}

fn settings(dir: &Path, member: &str) -> config::Config {
    server_config::parse("f", &fs::read(dir.join(member).join(CONFIG_FILE)).unwrap()).unwrap()
}

fn names(path: &Path) -> Vec<String> {
    CertificateInfo::of_file(path.to_str().unwrap()).unwrap().names
}

fn listed(dir: &Path, folder: &str) -> Serials {
    tls::issuing::revoked_serials(dir.join(folder).join(LIST_FILE).to_str().unwrap()).unwrap()
}

#[test]
fn no_path_depends_on_the_working_directory() {
    let here = std::env::current_dir().unwrap();
    for (flags, data_dir) in [
        (&[][..], here.join("m1.etcd")),
        (&["--data-dir=data"], here.join("data")),
        (&["--install-dir=/etc/etcd"], "/var/lib/etcd/m1.etcd".into()),
        (&["--install-dir=etc", "--data-dir=data"], "/var/lib/etcd/data".into()),
    ] {
        let config = settings(created(flags).path(), "m1");

        assert_eq!(Path::new(&config.data_dir), data_dir);
        assert!(config.client_tls.crl_file.starts_with('/') && config.peer_tls.key_file.starts_with('/'));
    }
}

#[test]
fn a_rewritten_folder_keeps_its_keys_its_data_directory_and_the_edits() {
    for (cluster, host, listens_at) in [
        (CLUSTER, "fd00::1", "https://127.0.0.1:1,https://[fd00::1]:2379"),
        (
            "--initial-cluster=m1=https://10.0.0.9:2390",
            "10.0.0.9",
            "https://10.0.0.9:2389,https://127.0.0.1:1",
        ),
        (
            "--initial-cluster=m1=https://new.example:2380",
            "new.example",
            "https://0.0.0.0:2379,https://127.0.0.1:1",
        ),
    ] {
        let dir = created(&["--data-dir=/data", "--hosts=lb.example"]);
        let file = dir.path().join("m1").join(CONFIG_FILE);
        let edited =
            fs::read_to_string(&file).unwrap().replacen("urls: \"", "urls: \"https://127.0.0.1:1,", 1);
        fs::write(&file, edited + "# mine\nmax-txn-ops: 500").unwrap();
        let key = fs::read(dir.path().join("m1/peer.key")).unwrap();

        let text = cert("add-member", dir.path(), &["m1", cluster, "--data-dir=/other"]).unwrap();

        let config = settings(dir.path(), "m1");
        assert_eq!([&config.data_dir, &config.initial_cluster_state], ["/data", "existing"]);
        assert_eq!(server_config::text(&config, "listen-client-urls"), listens_at);
        assert!(server_config::text(&config, "initial-advertise-peer-urls").contains(host));
        assert!(fs::read_to_string(&file).unwrap().contains("# mine\nmax-txn-ops: 500\n"));
        assert!(
            text.contains("keeps data-dir \"/data\"") && text.contains("Check that listen-client-urls"),
            "{text}"
        );
        assert_eq!(fs::read(dir.path().join("m1/peer.key")).unwrap(), key);
        for certificate in ["m1/member.crt", "m1/peer.crt"] {
            let names = names(&dir.path().join(certificate));
            assert!([host, "lb.example"].iter().all(|name| names.contains(&name.to_string())), "{names:?}");
        }
    }
}

#[test]
fn a_renewal_adds_hosts_to_members_only_and_warns_if_it_shortens() {
    let dir = created(&["--days=3000"]);

    let text = cert("renew", dir.path(), &["--hosts=10.0.0.9,lb.example,localhost"]).unwrap();

    let expected = ["etcd-2.example", "localhost", "lb.example", "127.0.0.1", "::1", "10.0.0.9"];
    assert_eq!(names(&dir.path().join("m2/member.crt")), expected);
    assert_eq!(names(&dir.path().join("admin/client.crt")), [""; 0]);
    assert!(text.contains("renew it with more --days"), "{text}");
    assert!(!cert("renew", dir.path(), &[]).unwrap().contains("Warning"));
}

#[test]
fn a_revocation_covers_earlier_certificates_and_survives_later_commands() {
    let dir = created(&[]);
    let dir = dir.path();
    cert("add-client", dir, &["app"]).unwrap();
    let mut issued = Serials::new();
    for _ in 0..3 {
        cert("renew", dir, &["app"]).unwrap();
        issued.extend(Ca::open(dir, CLIENT_CA).unwrap().serials(&dir.join("app/client.crt")).unwrap());
    }

    assert!(!cert("revoke", dir, &["app"]).unwrap().contains("Warning"));
    assert_eq!(issued.len(), 4 + 256);
    assert_eq!([listed(dir, "m1"), listed(dir, "m2")], [issued.clone(), issued.clone()]);

    fs::remove_file(dir.join("ca/ca.crl")).unwrap();
    check_refused("renew", dir, &["m1", "app"], "is revoked");
    fs::rename(dir.join("app"), dir.join("stolen")).unwrap();
    let stolen = contents(dir)["stolen/client.crt"].clone();
    assert!(cert("renew", dir, &[]).unwrap().contains("Skipped"));
    assert_eq!(contents(dir)["stolen/client.crt"], stolen);

    cert("add-member", dir, &["m3", &format!("{CLUSTER},m3=https://c:2380")]).unwrap();
    assert_eq!(listed(dir, "m3"), issued);
    cert("revoke", dir, &[ADMIN]).unwrap();
    assert!(listed(dir, "m3").is_superset(&issued) && listed(dir, "m3") != issued);
}

#[test]
fn the_advice_for_a_revoked_administrator_keeps_the_other_files_of_the_folder() {
    let parent = tempfile::tempdir().unwrap();
    let dir = &parent.path().join("my certs");
    cert("create", dir, &[CLUSTER]).unwrap();
    let before = contents(dir);

    let revocation = cert("revoke", dir, &["admin/"]).unwrap();
    let command = revocation.lines().nth(1).unwrap().trim();
    check_refused("renew", dir, &[ADMIN], command);

    let (issue, install) = command.split_once(" && ").unwrap();
    assert_eq!(issue, format!("etcdutl cert add-client {} root", word(dir)));
    cert("add-client", dir, &["root"]).unwrap();
    assert!(std::process::Command::new("sh").args(["-c", install]).status().unwrap().success());

    assert!(cert("renew", dir, &[ADMIN]).unwrap().contains("Renewed"));
    let after = contents(dir);
    assert!(after.keys().eq(before.keys()));
    assert_ne!(after["admin/client.key"], before["admin/client.key"]);
}

#[test]
fn a_rewritten_folder_gets_the_revocations_that_it_has_missed() {
    let dir = created(&[]);
    let dir = dir.path();
    let elsewhere = tempfile::tempdir().unwrap();
    fs::rename(dir.join("m2"), elsewhere.path().join("m2")).unwrap();
    cert("revoke", dir, &[ADMIN]).unwrap();
    fs::rename(elsewhere.path().join("m2"), dir.join("m2")).unwrap();
    fs::remove_file(dir.join("m1").join(LIST_FILE)).unwrap();

    for member in ["m1", "m2"] {
        cert("add-member", dir, &[member, CLUSTER]).unwrap();

        assert_eq!(listed(dir, member).len(), 1 + 256, "{member}");
    }
}

#[test]
fn a_revocation_and_a_later_rewrite_say_what_a_folder_without_a_list_needs() {
    let dir = created(&["--install-dir=/etc/etcd"]);
    let setting = members::revocation_setting(Path::new("/etc/etcd"));
    let file = dir.path().join("m2").join(CONFIG_FILE);
    fs::write(&file, fs::read_to_string(&file).unwrap().replace(&setting, "")).unwrap();
    for folder in [CA, "m1", "m2"] {
        fs::remove_file(dir.path().join(folder).join(LIST_FILE)).unwrap();
    }

    let rewrite = |member: &str| cert("add-member", dir.path(), &[member, CLUSTER]).unwrap();
    assert!(!rewrite("m2").contains("Warning"), "nothing is revoked yet");
    fs::remove_file(dir.path().join("m2").join(LIST_FILE)).unwrap();

    let revocation = cert("revoke", dir.path(), &[ADMIN]).unwrap();
    assert_eq!(listed(dir.path(), "m2").len(), 1 + 256);

    for text in [revocation, rewrite("m2")] {
        assert_eq!(text.matches("Warning").count(), 1, "{text}");
        assert!(text.contains("m2/etcd.conf.yml") && text.contains(&setting), "{text}");
    }
    assert!(!rewrite("m1").contains("Warning"), "its file names the list");
}

#[test]
fn a_revocation_from_an_old_copy_of_the_folder_covers_later_renewals() {
    for renewals in [1, 3] {
        let dir = created(&[]);
        let certificate = dir.path().join("admin/client.crt");
        let old_copy = fs::read(&certificate).unwrap();
        for _ in 0..renewals {
            cert("renew", dir.path(), &[ADMIN]).unwrap();
        }
        let installed = fs::read(&certificate).unwrap();

        fs::write(&certificate, old_copy).unwrap();
        cert("revoke", dir.path(), &[ADMIN]).unwrap();

        let serial = |serial: &Vec<u8>| serial.ends_with(&[0, renewals]) && serial.len() == 19;
        assert!(listed(dir.path(), "m1").iter().any(serial));
        fs::write(&certificate, installed).unwrap();
        check_refused("renew", dir.path(), &[ADMIN], "is revoked");
    }
}

#[test]
fn a_revocation_is_refused_until_a_rotation_is_finished() {
    let dir = created(&[]);
    let new = created(&[]);
    let run = |script: &str| {
        let mut shell = std::process::Command::new("sh");
        shell.args(["-ec", script]).current_dir(dir.path()).env("new", new.path());
        assert!(shell.status().unwrap().success(), "{script}");
    };

    for (step, evidence) in [
        ("cat $new/ca/ca.crt >> m2/ca.crt", "m2/ca.crt"),
        ("cp $new/ca/* ca; cp $new/admin/client.* admin", "m1/ca.crt"),
        ("cp ca/ca.crt m1; cp ca/ca.crt m2", "m1/ca.crl"),
        ("cp ca/ca.crl m1", "m2/ca.crl"),
    ] {
        run(step);
        check_refused("revoke", dir.path(), &[ADMIN], &format!("{evidence} shows that a rotation"));
    }

    run("cp ca/ca.crl m2");
    assert!(!cert("revoke", dir.path(), &[ADMIN]).unwrap().contains("Warning"));
}

#[test]
fn a_revocation_names_the_other_cas_that_members_trust() {
    let dir = created(&[]);
    let company = tls::issuing::ca("company", SystemTime::now(), Duration::from_hours(24)).unwrap();
    let trusted = dir.path().join("m1/ca.crt");
    fs::write(&trusted, fs::read_to_string(&trusted).unwrap() + &company.cert).unwrap();

    let text = cert("revoke", dir.path(), &[ADMIN]).unwrap();
    assert!(text.contains("CA \"company\""), "{text}");
}

#[test]
fn a_revocation_leaves_no_other_certificate_of_the_user_valid() {
    let dir = created(&[]);
    let dir = dir.path();
    let count = || listed(dir, "m1").len() / (1 + 256);

    cert("add-client", dir, &["root"]).unwrap();
    check_refused("revoke", dir, &[], "name the folder");
    check_refused("revoke", dir, &[ADMIN], "root/client.crt is for the same user");
    cert("revoke", dir, &[ADMIN, "root"]).unwrap();
    assert_eq!(count(), 2);

    cert("add-client", dir, &["app", "--no-common-name"]).unwrap();
    fs::rename(dir.join("app"), dir.join("stolen")).unwrap();
    cert("add-client", dir, &["app", "--no-common-name"]).unwrap();
    check_refused("revoke", dir, &["app"], "stolen/client.crt is for the same user");

    let elsewhere = tempfile::tempdir().unwrap();
    fs::rename(dir.join("app"), elsewhere.path().join("app")).unwrap();
    cert("revoke", dir, &["stolen"]).unwrap();
    assert_eq!(count(), 3);

    fs::rename(elsewhere.path().join("app"), dir.join("app")).unwrap();
    cert("revoke", dir, &["app"]).unwrap();
    assert_eq!(count(), 4);
}

fn add_lines(dir: &Path, member: &str, lines: &str) {
    let file = dir.join(member).join(CONFIG_FILE);
    fs::write(&file, fs::read_to_string(&file).unwrap() + lines).unwrap();
}

#[test]
fn a_new_member_gets_what_the_others_share() {
    let dir = created(&["--install-dir=/etc/etcd", "--data-dir=/var/lib/etcd/default"]);
    let dir = dir.path();
    cert("renew", dir, &["--hosts=lb.example,10.0.0.100"]).unwrap();
    cert("renew", dir, &["m1", "--hosts=only-m1.example"]).unwrap();
    for member in ["m1", "m2"] {
        add_lines(
            dir,
            member,
            "# mine\r\nauto-compaction-retention: 1h\r\nlog-outputs:\n- stderr\n\n- /log\n",
        );
        add_lines(
            dir,
            member,
            "socket-options:\n  reuse-port: true\nwal-dir: /wal\nforce-new-cluster: true\n",
        );
    }
    add_lines(dir, "m1", "leader-priority: 5\n");
    add_lines(dir, "m2", "max-txn-ops: 500\n");

    let text = cert("add-member", dir, &["m3", &format!("{CLUSTER},m3=https://c:2380")]).unwrap();

    let config = settings(dir, "m3");
    for (flag, expected) in [
        ("auto-compaction-retention", "1h"),
        ("log-outputs", "stderr,/log"),
        ("socket-reuse-port", "true"),
        ("data-dir", "/var/lib/etcd/default"),
        ("peer-key-file", "/etc/etcd/peer.key"),
        ("advertise-client-urls", "https://c:2379"),
        ("wal-dir", ""),
        ("force-new-cluster", "false"),
        ("leader-priority", "1"),
    ] {
        assert_eq!(server_config::text(&config, flag), expected, "{flag}");
    }
    assert!(text.contains("only one: wal-dir, max-txn-ops, leader-priority. Add"), "{text}");
    assert_eq!(
        names(&dir.join("m3/member.crt")),
        ["c", "lb.example", "localhost", "10.0.0.100", "127.0.0.1", "::1"]
    );
}

fn add_to_block(dir: &Path, member: &str, side: &str, line: &str) {
    let file = dir.join(member).join(CONFIG_FILE);
    let header = format!("{side}-transport-security:\n");
    let text = fs::read_to_string(&file).unwrap().replace(&header, &format!("{header}  {line}\n"));
    fs::write(&file, text).unwrap();
}

/// A client that `allowed-cn` kept from all members could read every key from a new one.
#[test]
fn a_new_member_accepts_only_the_names_that_the_others_accept() {
    for (side, key, lists, expected, advice) in [
        ("client", "allowed-cn", ["root, 'a, b'", "root, 'a, b'"], &["a, b", "root"][..], None),
        ("client", "allowed-hostname", ["a", "b"], &["a", "b"], None),
        ("client", "allowed-cn", ["root", ""], &[], None),
        ("peer", "allowed-cn", ["m1, m2, m3", "m1, m2, m3"], &["m1", "m2", "m3"], None),
        ("peer", "allowed-cn", ["m2, m3", "m2"], &["m1", "m2", "m3"], Some(("m3", "m2"))),
        ("peer", "allowed-hostname", ["all.example", "all.example"], &["all.example"], None),
        (
            "peer",
            "allowed-hostname",
            ["etcd-2.example", "'fd00::1'"],
            &["c", "etcd-2.example", "fd00::1"],
            Some(("c", "m1, m2")),
        ),
    ] {
        let dir = created(&["--hosts=all.example"]);
        let dir = dir.path();
        for (member, list) in ["m1", "m2"].into_iter().zip(lists) {
            add_to_block(dir, member, side, &format!("{key}: [{list}]"));
        }

        let text = cert("add-member", dir, &["m3", &format!("{CLUSTER},m3=https://c:2380")]).unwrap();

        let config = settings(dir, "m3");
        let tls = if side == "client" { config.client_tls } else { config.peer_tls };
        assert_eq!(if key == "allowed-cn" { tls.allowed_cns } else { tls.allowed_hostnames }, expected);
        assert_eq!(text.contains("Not copied"), expected.is_empty(), "{text}");
        assert_eq!(text.contains("First add"), advice.is_some(), "{text}");
        if let Some((name, members)) = advice {
            assert!(text.contains(&format!("add \"{name}\" to {key} under peer-")), "{text}");
            assert!(text.contains(&format!("of {members}, and restart")), "{text}");
        }
    }
}

#[test]
fn a_revocation_list_that_a_new_member_does_not_get_is_reported() {
    let dir = created(&[]);
    let file = dir.path().join("m2").join(CONFIG_FILE);
    fs::write(&file, fs::read_to_string(&file).unwrap().replace(LIST_FILE, "company.pem")).unwrap();

    let text = cert("add-member", dir.path(), &["m3", &format!("{CLUSTER},m3=https://c:2380")]).unwrap();

    assert!(text.contains("only one: ClientTLSInfo.CRLFile. Add"), "{text}");
}

#[test]
fn a_second_member_shares_no_path_or_address_with_the_first() {
    for (flags, data_dir) in [
        (&["--data-dir=/data"][..], std::env::current_dir().unwrap().join("m2.etcd")),
        (&["--install-dir=/etc/etcd"], "/var/lib/etcd/m2.etcd".into()),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let first = ["--initial-cluster=m1=https://[fd00::1]:2380", "--hosts=lb.example"];
        cert("create", dir, &[&first, flags].concat()).unwrap();
        add_lines(dir, "m1", "max-txn-ops: 500\n");

        let text = cert("add-member", dir, &["m2", CLUSTER]).unwrap();

        let config = settings(dir, "m2");
        assert_eq!(
            (Path::new(&config.data_dir), &*server_config::text(&config, "max-txn-ops")),
            (&*data_dir, "500")
        );
        assert!(!config.peer_tls.key_file.contains("/m1/") && !text.contains("Not copied"), "{text}");
        assert_eq!(
            names(&dir.join("m2/member.crt")),
            ["etcd-2.example", "lb.example", "localhost", "127.0.0.1", "::1"]
        );
    }
}

#[test]
fn a_second_member_does_not_get_the_log_file_of_the_first() {
    for (outputs, expected) in
        [("/log/m1.log", "default"), ("stderr, etcd.log", "default"), ("systemd/journal", "systemd/journal")]
    {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        cert("create", dir, &["--initial-cluster=m1=https://[fd00::1]:2380"]).unwrap();
        add_lines(dir, "m1", &format!("log-outputs: [{outputs}]\n"));

        let text = cert("add-member", dir, &["m2", CLUSTER]).unwrap();

        assert_eq!(server_config::text(&settings(dir, "m2"), "log-outputs"), expected);
        assert_eq!(text.contains("only one: log-outputs. Add"), outputs != expected, "{text}");
    }
}

#[test]
fn the_certificate_of_another_member_may_be_missing_but_not_damaged() {
    let dir = created(&[]);
    let certificate = dir.path().join("m1/member.crt");
    let arguments = ["m3", &format!("{CLUSTER},m3=https://c:2380")];

    let intact = fs::read_to_string(&certificate).unwrap();
    for damaged in ["", &intact[..intact.len() / 2]] {
        fs::write(&certificate, damaged).unwrap();
        check_refused("add-member", dir.path(), &arguments, "m1/member.crt");
    }

    fs::remove_file(&certificate).unwrap();
    cert("add-member", dir.path(), &arguments).unwrap();
    assert_eq!(names(&dir.path().join("m3/member.crt")), ["c", "localhost", "127.0.0.1", "::1"]);
}

#[test]
fn a_folder_that_finds_its_peers_without_a_list_is_not_rewritten() {
    let dir = created(&[]);
    for (key, value) in [
        ("join", "https://a:2379"),
        ("discovery-srv", "example.com"),
        ("discovery-config", "{token: t, client: {endpoints: [a]}}"),
    ] {
        fs::write(dir.path().join("m1").join(CONFIG_FILE), format!("name: m1\n{key}: {value}\n")).unwrap();

        check_refused("add-member", dir.path(), &["m1", CLUSTER], &format!("remove {key} from"));
    }
}
