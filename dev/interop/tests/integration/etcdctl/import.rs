//! Tests `etcdctl import`.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use client::Op;
use client::internal::with_prefix;
use client::proto::etcdserverpb::{LeaseGrantRequest, PutRequest, RangeRequest};
use env::{Random as _, SeededRandom};
use futures_util::future::try_join_all;
use interop::cluster::status;
use interop::member::Member;
use interop::programs::{Program, oracle, retcd_binary, subject};
use rustix::fs::{Mode, OFlags, open};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use serde_json::{Value, json};

use crate::backup::{assert_has, ctl, expect, with_client};
use crate::undo::sources::{grant, run_all, values};

/// A float cannot represent this ID.
const LEASE: i64 = i64::MAX - 2;

#[derive(Clone, PartialEq)]
struct Content {
    value: Vec<u8>,
    lease: i64,
}

/// The keys under a prefix, without that prefix.
type Folder = BTreeMap<Vec<u8>, Content>;

fn random_bytes(random: &mut SeededRandom, len: u64) -> Vec<u8> {
    const AWKWARD: &[u8] = b"\0\xff\xfe\xef\r\n /.\"a";
    let byte = |_| match random.below(4) {
        0 => random.next_u64() as u8,
        _ => AWKWARD[random.below(AWKWARD.len() as u64) as usize],
    };
    (0..len).map(byte).collect()
}

/// Names and values are short, so that two folders have some in common.
fn random_folder(random: &mut SeededRandom) -> Folder {
    let mut folder = Folder::from([(b"plain".to_vec(), Content { value: b"text".to_vec(), lease: 0 })]);
    for _ in 0..random.below(400) {
        let name_len = random.below(5);
        let value_len = random.below(4);
        let lease = if random.below(10) == 0 { LEASE } else { 0 };
        let content = Content { value: random_bytes(random, value_len), lease };
        folder.insert(random_bytes(random, name_len), content);
    }
    folder
}

fn write_folder(member: &Member, prefix: &str, folder: &Folder) -> anyhow::Result<()> {
    let requests = Vec::from_iter(folder.iter().map(|(name, content)| PutRequest {
        lease: content.lease,
        ..Op::put([prefix.as_bytes(), &name[..]].concat(), &content.value)
    }));
    with_client(member, async |client| {
        for batch in requests.chunks(64) {
            try_join_all(batch.iter().map(|request| client.call(request.clone()))).await?;
        }
        Ok(())
    })
}

fn read_folder(member: &Member, prefix: &str) -> anyhow::Result<Folder> {
    let (key, range_end) = with_prefix(prefix.to_owned());
    let request = RangeRequest { key, range_end, ..RangeRequest::default() };
    let kvs = with_client(member, async |client| Ok(client.call(request).await?.kvs))?;

    let keys = kvs
        .iter()
        .map(|kv| (kv.key[prefix.len()..].to_vec(), Content { value: kv.value.to_vec(), lease: kv.lease }));
    Ok(keys.collect())
}

fn revision(member: &Member) -> anyhow::Result<i64> {
    Ok(status(member)?.header.context("a header")?.revision)
}

fn export(member: &Member, arguments: &str) -> anyhow::Result<String> {
    let line = format!("get {arguments} --prefix -w json");
    ctl(member).run(&Vec::from_iter(line.split(' ')))?.success()
}

/// Pipes `input` into an import. Checks the exit code, and returns all that was printed.
fn import(member: &Member, code: i32, input: &str, flags: &str) -> anyhow::Result<String> {
    let words = Vec::from_iter(["import", "-"].into_iter().chain(flags.split_whitespace()));
    let ran = ctl(member).run_with(&words, &[], input.as_bytes())?;
    ensure!(ran.code == code, "{flags}: {ran:?}");
    Ok(ran.stdout + &ran.stderr)
}

fn check_round_trips(program: &Program) -> anyhow::Result<()> {
    let member = Member::start(program, &[])?;
    with_client(&member, async |client| Ok(client.call(LeaseGrantRequest { id: LEASE, ttl: 1000 }).await?))?;

    for seed in 0..6_u64 {
        let mut random = SeededRandom::new(seed);
        let target = random_folder(&mut random);
        let mut source = random_folder(&mut random);
        source.insert(b"always new".to_vec(), Content { value: Vec::new(), lease: 0 });
        if seed == 0 {
            // Together, these exceed the size of a request.
            for name in ["large 1", "large 2", "large 3"] {
                source.insert(name.into(), Content { value: vec![0xfb; 600_000], lease: 0 });
            }
        }

        let from = format!("from/{seed}/");
        let to = format!("to/{seed}/");
        write_folder(&member, &from, &source)?;
        write_folder(&member, &to, &target)?;

        let prunes = !seed.is_multiple_of(3);
        let mut expected = target.clone();
        expected.retain(|name, content| !prunes || content.lease != 0 || source.contains_key(name));
        for (name, content) in &source {
            if content.lease == 0 && target.get(name).is_none_or(|old| old.lease == 0) {
                expected.insert(name.clone(), content.clone());
            }
        }

        let exporter = if seed.is_multiple_of(2) { ctl(&member) } else { interop::cluster::ctl(&member) };
        let hex = format!("--hex={}", seed >= 3);
        let input = exporter.run(&["get", &from, "--prefix", "-w", "json", &hex])?.success()?;
        let flags = format!("--source-prefix={from} --prefix={to} --prune={prunes} --yes");

        let before = revision(&member)?;
        import(&member, 10, &input, &format!("{flags} --dry-run"))?;
        ensure!(revision(&member)? == before, "seed {seed}: a dry run has written");

        import(&member, 0, &input, &flags)?;
        ensure!(read_folder(&member, &to)? == expected, "seed {seed}: the copy differs");
        ensure!(read_folder(&member, &from)? == source, "seed {seed}: the source has changed");

        let after = revision(&member)?;
        assert_has(&import(&member, 0, &input, &flags)?, "No differences");
        ensure!(revision(&member)? == after, "seed {seed}: a repeated import has written");
    }
    Ok(())
}

#[test]
fn export_and_import_give_identical_keys_on_retcd() -> anyhow::Result<()> {
    check_round_trips(&subject())
}

#[test]
fn export_and_import_give_identical_keys_on_etcd() -> anyhow::Result<()> {
    check_round_trips(&oracle())
}

#[test]
fn bad_input_is_refused_before_the_first_write() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    run_all(&member, "put a/x 1; put a/y 2")?;
    let whole = export(&member, "a/")?;
    let limited = export(&member, "a/ --limit=1")?;
    let keys_only = export(&member, "a/ --keys-only")?;
    let empty = export(&member, "none/")?;
    // These are `a/y` and `a/x`, and the value of `a/y`, in base64.
    let twice = whole.replace("YS95", "YS94");
    let large = whole.replace("Mg==", &"AAAA".repeat(1 << 19));

    let copy = "--source-prefix=a/ --prefix=b/";
    let before = revision(&member)?;
    for (code, input, flags, expected) in [
        (3, "", copy, "the input is empty"),
        (3, &whole[..whole.len() - 3], copy, "not the complete output"),
        (3, &limited[..], copy, "--limit"),
        (3, &keys_only[..], copy, "--allow-empty-values"),
        (3, &twice[..], copy, "the key \"a/x\" twice"),
        (3, &large[..], copy, "b/y and its value do not fit"),
        (3, &whole[..], "--prefix=b/", "does not begin with \"b/\""),
        (3, &whole[..], "--source-prefix=a/x --prefix=", "would be empty"),
        (3, &empty[..], copy, "no key to import"),
        (3, &empty[..], "--prefix=a/ --prune --yes", "no key to import"),
        (
            3,
            r#"{"kvs":[{"key":"YS96","value":"MQ==","lease":1}]}"#,
            "--prefix=a/ --prune --yes",
            "are skipped",
        ),
        (128, &whole[..], "--prefix= --prune --yes", "--prune requires a --prefix"),
        (128, &whole[..], "--prefix=a/ --prune", "pass --yes"),
        (128, &whole[..], "--source-prefix=a/", "requires --prefix"),
        (128, &whole[..], "--source-prefix=a/ --prefix=b --prune --yes", "end it with a separator"),
        (128, &whole[..], "--source-prefix=a/ --prefix=b", "names are appended"),
        (128, &whole[..], "--prefix=a --prune --yes", "longer prefixes"),
        (128, &whole[..], "--source-prefix=a --prefix=b/ --prune --yes", "--source-prefix also matches"),
        (128, &whole[..], "--source-prefix= --prefix=b/ --prune --yes", "--source-prefix also matches"),
        (128, &whole[..], "--source-prefix=a --prefix=b/", "end --source-prefix with \"/\""),
        (128, &whole[..], "--source-prefix=a --prefix=b:", "a second separator"),
        (128, &whole[..], "--source-prefix=a/ --prefix=café", "names are appended"),
        (128, &whole[..], "--prefix=café --prune --yes", "longer prefixes"),
    ] {
        assert_has(&import(&member, code, input, flags)?, expected);
    }
    assert_eq!(revision(&member)?, before);

    assert_has(&import(&member, 0, &keys_only, "--allow-empty-values")?, "2 changed");
    Ok(())
}

#[test]
fn a_tenant_imports_a_directory_into_its_only_prefix() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &["--bcrypt-cost=4"])?;
    let lease = grant(&member)?;
    run_all(&member, &format!("put a/old 1; put a/.env 1; put a/lock 1 --lease={lease}"))?;
    run_all(&member, "role add a; role grant-permission a readwrite a/ --prefix; user add a:secret")?;
    run_all(&member, "user grant-role a a; user add root:secret; user grant-role root root; auth enable")?;

    let directory = tempfile::tempdir()?;
    std::fs::create_dir(directory.path().join("sub"))?;
    for (name, content) in [("sub/unix", "1\n"), ("windows", "2\r\n"), ("lock", "3"), (".env", "4")] {
        std::fs::write(directory.path().join(name), content)?;
    }
    let command = format!("import {} --user=a:secret --prune --yes", directory.path().display());

    assert_has(&expect(&member, 128, &format!("{command} --prefix=a"))?, "end it with a separator");
    let printed = expect(&member, 0, &format!("{command} --prefix=a/"))?;
    assert_has(&printed, "Imported: 2 created, 0 changed, 1 deleted, 0 unchanged, 2 skipped.");
    assert_eq!(expect(&member, 0, "get a/windows --print-value-only --user=a:secret")?, "2\r\n\n");

    assert_has(&expect(&member, 0, &format!("{command} --prefix=a/ --trim-newline"))?, "2 changed");
    run_all(&member, "auth disable --user=root:secret")?;
    assert_eq!(values(&member)?, "a/.env 1 a/lock 1 a/sub/unix 1 a/windows 2");
    Ok(())
}

#[test]
fn quota_rules_are_neither_written_nor_deleted() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    run_all(&member, "put _key 1; put __retcd/quota/a 1")?;
    let input = export(&member, "_")?;
    run_all(&member, "put __retcd/quota/a 2; put __retcd/quota/b 2; del _key")?;

    let report: Value =
        serde_json::from_str(&import(&member, 0, &input, "--prefix=_ --prune --yes -w json")?)?;
    assert_eq!(report["changes"], json!([{"key": "X2tleQ==", "action": "create"}]));
    assert_eq!(report["skipped"][0]["reason"], "quota-rule");
    assert_eq!(report["skipped"][1]["reason"], "quota-rule");
    assert_eq!(expect(&member, 0, "get __retcd/ --prefix --print-value-only")?, "2\n2\n");
    Ok(())
}

#[test]
fn a_key_that_changes_during_the_question_is_kept() -> anyhow::Result<()> {
    let member = Member::start(&subject(), &[])?;
    run_all(&member, "put a/x exported")?;
    let file = member.dir().join("export.json");
    std::fs::write(&file, export(&member, "a/")?)?;
    run_all(&member, "put a/x compared; put a/y compared")?;

    let mut terminal = File::from(openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC)?);
    grantpt(&terminal)?;
    unlockpt(&terminal)?;
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::CLOEXEC;
    let device = File::from(open(ptsname(&terminal, Vec::new())?, flags, Mode::empty())?);

    for (answer, code, expected) in [("n", 10, "Nothing was written"), ("y", 1, "only 0 of 2 changes")] {
        let mut child = Command::new(retcd_binary("etcdctl"))
            .env_clear()
            .args(["--endpoints", &member.client_url(), "import", "--prefix=a/", "--prune"])
            .arg(&file)
            .stdin(device.try_clone()?)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let mut question = Vec::new();
        BufReader::new(child.stderr.as_mut().context("a pipe")?).read_until(b']', &mut question)?;
        assert_has(&String::from_utf8_lossy(&question), "0 to create, 1 to change, 1 to delete. Continue?");

        run_all(&member, "put a/x later")?;
        writeln!(terminal, "{answer}")?;
        let output = child.wait_with_output()?;
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        assert_has(&String::from_utf8_lossy(&output.stdout), expected);
        assert_eq!(values(&member)?, "a/x later a/y compared");
    }
    Ok(())
}
