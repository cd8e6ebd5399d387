//! Tests that the API of `etcdctl console` gives the same responses with retcd and with upstream etcd.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use console::{Console, Settings};
use interop::cluster::WAIT_TIMEOUT;
use interop::ctl::Ctl;
use interop::member::{Member, free_port};
use interop::programs::{retcd_binary, subject_as, upstream};
use serde_json::{Value, json};
use tls::ca::{Ca, Leaf};
use tokio::time::timeout;
use web::{Caller, Page};

const CALL_TIMEOUT: Duration = Duration::from_secs(10);

struct Tab {
    page: Console,
    caller: Caller,
}

impl Tab {
    fn open(member: &Member, read_only: bool) -> Self {
        Self::open_to(member, read_only, false)
    }

    fn open_to(member: &Member, read_only: bool, asks_who: bool) -> Self {
        Self::with(Settings { read_only, asks_who, ..settings(member) })
    }

    fn with(settings: Settings) -> Self {
        Self { page: Console::new(settings), caller: Caller { visitor: 1, tab: "a".to_owned() } }
    }

    fn with_archive(self, url: &str, scratch_dir: &Path) -> anyhow::Result<Self> {
        let archive = console::ArchiveSettings {
            store: backup::store::Store::open(url, backup::store::Missing::Refused, &|_| None)?,
            timeline: None,
            scratch_dir: scratch_dir.to_owned(),
            undo_flags: Vec::new(),
        };
        Ok(Self { page: self.page.with_archive(archive), ..self })
    }

    async fn search_archive(&self, query: Value) -> anyhow::Result<Value> {
        let started = self.call("archive/start", query).await?;
        let mut found = Value::Null;
        while found.is_null() {
            found = self.call("archive/poll", started.clone()).await?["found"].take();
        }
        Ok(found)
    }

    async fn call(&self, name: &str, input: Value) -> anyhow::Result<Value> {
        // The future is large, and an unoptimised test has stack space for one at every call site.
        let answer = Box::pin(self.page.call(&self.caller, name, input.clone())).await;
        answer.map_err(|refusal| anyhow::anyhow!("{name} {input}: {refusal:?}"))
    }

    /// Makes a call that must fail, and returns the kind of error.
    async fn refused(&self, name: &str, input: Value) -> anyhow::Result<&'static str> {
        match Box::pin(self.page.call(&self.caller, name, input)).await {
            Err(refusal) => Ok(refusal.code),
            Ok(answer) => anyhow::bail!("{name} was not refused: {answer}"),
        }
    }

    async fn put(
        &self,
        key: impl Into<Value>,
        value: impl Into<Value>,
        seen: &Value,
    ) -> anyhow::Result<Value> {
        self.call("change/put", json!({ "key": key.into(), "value": value.into(), "seen": seen })).await
    }

    async fn revision(&self) -> anyhow::Result<Value> {
        Ok(self.call("now", json!({})).await?["revision"].clone())
    }
}

fn settings(member: &Member) -> Settings {
    Settings {
        access: doctor::gather::Access {
            options: client::Options::new([member.client_url()]),
            tls: client::tls::Settings::default(),
            patience: doctor::gather::REQUEST_TIMEOUT,
        },
        patience: CALL_TIMEOUT,
        read_only: false,
        asks_who: false,
        command: vec!["etcdctl".to_owned()],
        advise: |_| None,
    }
}

fn everything() -> Value {
    json!({ "from": "\0", "to": "\0" })
}

#[test]
fn keys_are_read_and_written_as_people_see_them() -> anyhow::Result<()> {
    for program in [subject_as("3.6"), upstream("3.5")] {
        let member = Member::start(&program, &[])?;
        interop::block_on(async {
            let tab = Tab::open(&member, false);
            tree(&tab).await.context("tree")?;
            writes(&tab).await.context("writes")?;
            past(&tab).await.context("past")?;
            mass_deletions(&tab).await.context("mass deletions")?;
            busy(&tab).await.context("busy")?;
            let reader = Tab::open(&member, true);
            ensure!(
                reader.refused("change/delete", json!({ "key": "a", "seen": "1" })).await? == "read-only"
            );
            ensure!(reader.refused("change/compact", json!({})).await? == "read-only");
            anyhow::Ok(())
        })?;
    }
    Ok(())
}

/// When other users can reach the console, a logged-in session must not gain full access after authentication is
/// disabled.
#[test]
fn nobody_stays_logged_in_without_authentication() -> anyhow::Result<()> {
    for program in [subject_as("3.6"), upstream("3.5")] {
        let member = Member::start(&program, &[])?;
        let ctl = Ctl { program: retcd_binary("etcdctl"), endpoint: member.client_url() };
        let run = |words: &str| ctl.run(&words.split(' ').collect::<Vec<_>>())?.success();
        for words in ["user add root:secret", "user grant-role root root", "user add bob:pw", "auth enable"] {
            run(words)?;
        }
        interop::block_on(async {
            let tab = Tab::open_to(&member, false, true);
            let bob = json!({ "name": "bob", "password": "pw" });
            ensure!(tab.refused("now", json!({})).await? == "login");
            tab.call("login", bob.clone()).await?;
            let write = json!({ "key": "a", "value": "b", "seen": "0" });
            ensure!(tab.refused("change/put", write.clone()).await? == "denied");
            let past = json!({ "span": everything(), "revision": "1", "back": "1000" });
            ensure!(tab.refused("changes", past).await? == "denied");
            run("--user root:secret auth disable")?;
            let is_out = async || matches!(tab.refused("now", json!({})).await, Ok("login"));
            timeout(CALL_TIMEOUT, async {
                while !is_out().await {
                    tokio::time::sleep(Duration::from_millis(50)).await;
                }
            })
            .await?;
            ensure!(tab.refused("change/put", write).await? == "login");
            ensure!(tab.refused("login", bob).await? == "failed");
            anyhow::Ok(())
        })?;
    }
    Ok(())
}

/// The printed URL once gave the command line's credentials to a new browser session after a logout.
#[test]
fn a_logout_takes_the_command_lines_credentials_from_every_browser() -> anyhow::Result<()> {
    let member = Member::start(&subject_as("3.7"), &["--bcrypt-cost=4"])?;
    let ctl = Ctl { program: retcd_binary("etcdctl"), endpoint: member.client_url() };
    for words in ["user add root:secret", "auth enable"] {
        ctl.run(&Vec::from_iter(words.split(' ')))?.success()?;
    }

    interop::block_on(async {
        let mut settings = settings(&member);
        settings.access.options.credentials =
            client::Credentials::Password { name: "root".to_owned(), password: "secret".to_owned() };
        let mut tab = Tab::with(settings);
        let [leaving, open, logged_in, new] = [1, 2, 3, 4];

        tab.caller.visitor = open;
        tab.call("people", json!({})).await?;
        tab.caller.visitor = logged_in;
        tab.call("login", json!({ "name": "root", "password": "secret" })).await?;
        tab.caller.visitor = leaving;
        tab.call("logout", json!({})).await?;

        for visitor in [leaving, open, new] {
            tab.caller.visitor = visitor;
            for name in ["people", "doctor"] {
                assert_eq!(tab.refused(name, json!({})).await?, "login");
            }
        }
        tab.caller.visitor = logged_in;
        tab.call("people", json!({})).await?;

        // Without authentication, any login would get the access of the command line's client certificate.
        ctl.run(&["--user=root:secret", "auth", "disable"])?.success()?;
        timeout(CALL_TIMEOUT, async {
            while !matches!(tab.refused("now", json!({})).await, Ok("login")) {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        })
        .await?;

        for visitor in [leaving, logged_in, new] {
            tab.caller.visitor = visitor;
            assert_eq!(tab.refused("login", json!({ "name": "made", "password": "up" })).await?, "failed");
            assert_eq!(tab.refused("now", json!({})).await?, "login");
        }
        Ok(())
    })
}

/// A shell cuts an argument at a zero byte, so the undo would select another key.
#[test]
fn the_archive_search_shows_no_command_for_a_key_with_a_zero_byte() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let url = format!("file://{}/archive", dir.path().display());
    let mut member = Member::start(&subject_as("3.7"), &["--backup-url", &url])?;
    let ctl = Ctl { program: retcd_binary("etcdctl"), endpoint: member.client_url() };
    ctl.run(&["backup", "now"])?.success()?;

    let cases = [("zero\0byte", "plain", false), ("\0first", "plain", false), ("zero", "in\0value", true)];
    interop::block_on(async {
        let tab = Tab::open(&member, false);
        for (key, value, _) in cases {
            tab.put(key, value, &json!("0")).await?;
            tab.call("change/delete", json!({ "key": key, "seen": tab.revision().await? })).await?;
        }
        anyhow::Ok(())
    })?;
    // A member uploads its last entries when it stops.
    member.stop()?;
    member.run()?;

    interop::block_on(async {
        let tab = Tab::open(&member, false).with_archive(&url, dir.path())?;
        for (key, _, has_command) in cases {
            let found = tab.search_archive(json!({ "key": key })).await?;
            let suggestions = found["suggestions"].to_string();
            assert_eq!(found["count"], 2, "{found}");
            assert_eq!(suggestions.contains("--single-key"), has_command, "{suggestions}");
            assert_eq!(suggestions.contains("zero byte"), !has_command, "{suggestions}");
        }

        tab.call("change/restore", json!({ "key": "zero", "revision": "6", "seen": "0" })).await?;
        assert_eq!(ctl.run(&["get", "zero", "--print-value-only"])?.success()?, "in\0value\n");
        Ok(())
    })
}

/// Command-line errors are reported before the console starts serving.
#[test]
fn it_says_at_its_start_what_is_wrong() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let mut leaf = Leaf::new("old", &["127.0.0.1"]);
    leaf.not_after = SystemTime::now() - Duration::from_secs(43_200);
    let (cert, key) = Ca::new("console-ca")?.issue(&leaf)?.write(dir.path(), "old")?;
    let start = |args: &[&str]| {
        let mut command = Command::new(retcd_binary("etcdctl"));
        command.args(args).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()
    };
    let unreachable_endpoint = format!("--endpoints=http://127.0.0.1:{}", free_port()?);
    let page = ["--listen=127.0.0.1:0", "--listen-cert", &cert, "--listen-key", &key];
    let mut console = start(&[&[&unreachable_endpoint[..], "console"], &page[..]].concat())?;
    let mut said = String::new();
    BufReader::new(console.stderr.take().context("what it says")?).read_line(&mut said)?;
    console.kill()?;
    console.wait()?;
    ensure!(said.contains(&cert) && said.contains("has expired") && said.contains("Replace"), "{said}");
    for command in ["console", "doctor"] {
        let ended = start(&["--endpoints", "", command])?.wait_with_output()?;
        let said = String::from_utf8(ended.stderr)?;
        ensure!(ended.status.code() == Some(2) && said.contains("name a member"), "{command}: {said}");
    }
    Ok(())
}

async fn tree(tab: &Tab) -> anyhow::Result<()> {
    let new = json!("0");
    for key in ["/registry/pods/a", "/registry/secrets/b", "app/1", "app/2", "app//x", "plain"] {
        tab.put(key, "needle", &new).await?;
    }
    for number in 0..40 {
        tab.put(format!("many/{number:02}"), "x", &new).await?;
    }
    tab.put(json!({ "base64": "//8=" }), json!({ "base64": "AP8=" }), &new).await?;
    let revision = tab.revision().await?;
    let level = |span: Value, prefix: &str| {
        let input = json!({ "span": span, "prefix": prefix, "separator": "/", "revision": revision });
        async move {
            let answer = tab.call("children", input).await?;
            let names = answer["entries"].as_array().context("entries")?.iter();
            let names = names.map(|entry| entry.get("folder").unwrap_or(&entry["key"]).clone());
            anyhow::Ok(names.collect::<Vec<_>>())
        }
    };
    // A folder has more than one page of keys, and each key is listed exactly once.
    let top = level(everything(), "").await?;
    ensure!(
        top == [
            json!("/registry/"),
            json!("app/"),
            json!("many/"),
            json!("plain"),
            json!({ "base64": "//8=" })
        ],
        "{top:?}"
    );
    let below = level(json!({ "from": "app/", "to": "app0" }), "app/").await?;
    ensure!(below == [json!("app//x"), json!("app/1"), json!("app/2")], "{below:?}");
    let counts = tab.call("counts", json!({ "spans": [everything()], "revision": revision })).await?;
    ensure!(counts["counts"] == json!([47]), "{counts}");
    for (text, expression) in [("NEEDLE", false), ("^ne+dle$", true)] {
        let search = json!({
            "span": everything(), "revision": revision, "text": text, "expression": expression, "values": true,
            "caseless": true,
        });
        let found = tab.call("search", search).await?;
        ensure!(
            found["looked"] == 47 && found["found"].as_array().map(Vec::len) == Some(5),
            "secrets are not searched: {found}"
        );
    }
    let measure = json!({ "span": everything(), "prefix": "", "separator": "/", "revision": revision });
    let sizes = tab.call("measure", measure).await?;
    ensure!(sizes["folders"][2] == json!(["app/", 3, 34]), "{sizes}");
    Ok(())
}

async fn writes(tab: &Tab) -> anyhow::Result<()> {
    let lease = tab.call("change/grant", json!({ "seconds": 600 })).await?["id"].clone();
    let made =
        tab.call("change/put", json!({ "key": "w", "value": "1", "seen": "0", "lease": lease })).await?;
    let stale = tab.put("w", "2", &json!("0")).await?;
    ensure!(stale["conflict"]["entry"]["value"] == "1", "{stale}");
    tab.put("w", "2", &made["revision"]).await?;
    let entry = tab.call("get", json!({ "key": "w" })).await?["entry"].clone();
    ensure!(entry["value"] == "2" && entry["lease"] == lease && entry["version"] == "2", "{entry}");
    let rename = |to: &str, seen: &Value| json!({ "key": "w", "to": to, "seen": seen });
    for (to, seen) in [("plain", &entry["revision"]), ("new", &made["revision"]), ("w", &entry["revision"])] {
        ensure!(tab.refused("change/rename", rename(to, seen)).await? == "conflict", "to {to}");
    }
    tab.call("change/rename", rename("new", &entry["revision"])).await?;
    let renamed = tab.call("get", json!({ "key": "new" })).await?["entry"].clone();
    ensure!(renamed["value"] == "2" && renamed["lease"] == lease, "{renamed}");
    ensure!(tab.call("get", json!({ "key": "w" })).await?["entry"].is_null());
    let made = tab.put("w", "1", &json!("0")).await?;
    tab.put("w", "2", &made["revision"]).await?;
    let secret = tab.call("get", json!({ "key": "/registry/secrets/b" })).await?;
    ensure!(secret["entry"]["hidden"] == true && secret["entry"]["value"].is_null(), "{secret}");
    let shown = tab.call("get", json!({ "key": "/registry/secrets/b", "reveal": true })).await?;
    ensure!(shown["entry"]["value"] == "needle", "{shown}");
    let too_few = json!({ "span": { "from": "many/", "to": "many0" }, "count": 3 });
    ensure!(tab.refused("change/delete-span", too_few).await? == "conflict");
    ensure!(tab.refused("change/put", json!({ "key": "w" })).await? == "input");
    Ok(())
}

/// Kubernetes objects change in one revision each, and other keys together.
async fn mass_deletions(tab: &Tab) -> anyhow::Result<()> {
    let revision = async || anyhow::Ok(tab.revision().await?.as_str().context("a revision")?.parse::<i64>()?);
    let object = r#"{"apiVersion":"v1","kind":"Namespace"}"#;
    tab.put("/tenant/namespaces/kube-system", object, &json!("0")).await?;

    for (folder, value, renaming, deleting) in [
        ("/registry/roles", object, 2, 21),
        ("/tenant/a.io/things", object, 2, 21),
        ("/registry/hosts", "text", 1, 1),
    ] {
        tab.put(format!("{folder}/plain/key/below"), "text", &json!("0")).await?;
        for number in 0..20 {
            tab.put(format!("{folder}/{number}"), value, &json!("0")).await?;
        }

        let start = revision().await?;
        let rename = json!({ "key": format!("{folder}/19"), "to": format!("{folder}/new"), "seen": start.to_string() });
        tab.call("change/rename", rename).await?;
        assert_eq!(revision().await? - start, renaming);

        let span = json!({ "from": format!("{folder}/"), "to": format!("{folder}0") });
        assert_eq!(
            tab.call("change/delete-span", json!({ "span": span, "count": 21 })).await?["deleted"],
            21
        );
        let end = revision().await?;
        assert_eq!(end - start - renaming, deleting);

        let changes = tab
            .call(
                "changes",
                json!({ "span": span, "revision": end.to_string(), "back": deleting.to_string() }),
            )
            .await?;
        let group = &changes["massDeletions"][0];
        ensure!(group["count"] == 21 && group["prefix"] == span["from"], "{changes}");
    }
    Ok(())
}

async fn past(tab: &Tab) -> anyhow::Result<()> {
    let entry = tab.call("get", json!({ "key": "w" })).await?["entry"].clone();
    let history = tab.call("history", json!({ "key": "w", "revision": entry["revision"] })).await?;
    ensure!(
        history["versions"].as_array().map(Vec::len) == Some(2) && history["end"] == "created",
        "{history}"
    );
    tab.call("change/delete", json!({ "key": "w", "seen": entry["revision"] })).await?;
    let revision = tab.revision().await?;
    let asked = json!({ "span": { "from": "w" }, "revision": revision, "back": "1000" });
    let changes = tab.call("changes", asked.clone()).await?;
    ensure!(changes["count"] == 6 && changes["changes"][0]["deleted"] == true, "{changes}");
    let deletions =
        json!({ "span": { "from": "w" }, "revision": revision, "back": "1000", "deletions": true });
    let deletions = tab.call("changes", deletions).await?;
    ensure!(deletions["count"] == 2 && deletions["changes"][1]["deleted"] == true, "{deletions}");
    let back = json!({ "key": "w", "revision": entry["revision"], "seen": "0" });
    tab.call("change/restore", back).await?;
    ensure!(tab.call("get", json!({ "key": "w" })).await?["entry"]["value"] == "2");
    tab.call("change/compact", json!({ "revision": revision })).await?;
    let changes = tab.call("changes", asked).await?;
    ensure!(changes["compacted"] == true && changes["count"] == 0, "{changes}");
    // The last change of this key is older than the retained history.
    let history = tab.call("history", json!({ "key": "plain", "revision": "0" })).await?;
    let version = &history["versions"][0];
    ensure!(version["version"] == "1" && history["end"] == "created", "{history}");
    let entry = tab.call("get", json!({ "key": "plain", "revision": version["at"] })).await?;
    ensure!(entry["entry"]["value"] == "needle", "{entry}");
    Ok(())
}

/// With more changes than the page can display, the newest change is delivered and the skipped ones are counted.
async fn busy(tab: &Tab) -> anyhow::Result<()> {
    const CHANGES: usize = 100;
    let mut events = tab.page.events(&tab.caller);
    let revision = tab.revision().await?;
    tab.call("watch", json!({ "name": "busy", "span": { "from": "busy" }, "revision": revision })).await?;
    let mut seen = json!("0");
    for _ in 0..CHANGES {
        seen = tab.put("busy", "x", &seen).await?["revision"].clone();
    }
    let (mut shown, mut left_out) = (0, 0);
    loop {
        let event = timeout(CALL_TIMEOUT, events.recv()).await.context("the newest change is missing")?;
        let data = event.context("the stream has ended")?.data;
        let changes = data["changes"].as_array().context("changes")?;
        shown += changes.len();
        left_out += data["leftOut"].as_u64().context("leftOut")? as usize;
        if changes.last().is_some_and(|change| change["revision"] == seen) {
            ensure!(shown + left_out == CHANGES, "{shown} and {left_out}");
            return Ok(());
        }
    }
}

#[test]
fn only_root_searches_the_archive_and_secrets_stay_hidden() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let url = format!("file://{}/archive", dir.path().display());
    let mut member = Member::start(&subject_as("3.7"), &["--backup-url", &url, "--bcrypt-cost=4"])?;
    let ctl = Ctl { program: retcd_binary("etcdctl"), endpoint: member.client_url() };
    let key = "/registry/secrets/a/b";
    let secret = r#"{"apiVersion":"v1","kind":"Secret","metadata":{"name":"hunter2","deletionTimestamp":"2026-01-01T00:00:00Z"}}"#;
    for words in ["backup now", &format!("put {key} {secret}"), &format!("del {key}")] {
        ctl.run(&Vec::from_iter(words.split(' ')))?.success()?;
    }
    // A member uploads its last entries when it stops.
    member.stop()?;
    member.run()?;
    for words in ["user add root:secret", "user add bob:pw", "auth enable"] {
        ctl.run(&Vec::from_iter(words.split(' ')))?.success()?;
    }

    interop::block_on(async {
        let tab = Tab::open_to(&member, false, true).with_archive(&url, dir.path())?;

        tab.call("login", json!({ "name": "root", "password": "secret" })).await?;
        for reveal in [false, true] {
            let found = tab.search_archive(json!({ "key": key, "reveal": reveal })).await?;
            ensure!(found["count"] == 2 && found.to_string().contains("hunter2") == reveal, "{found}");
        }
        let restored = tab.call("change/restore", json!({ "key": key, "revision": "2", "seen": "0" })).await;
        ensure!(restored.is_err_and(|error| error.to_string().contains("deletionTimestamp")));

        tab.call("login", json!({ "name": "bob", "password": "pw" })).await?;
        for name in ["archive/start", "archive/poll", "archive/cancel"] {
            assert_eq!(tab.refused(name, json!({ "key": key, "id": 2 })).await?, "denied");
        }
        Ok(())
    })
}

#[test]
fn a_lost_quorum_is_explained_although_no_password_can_be_checked() -> anyhow::Result<()> {
    let program = subject_as("3.6");
    let mut cluster = interop::cluster::Cluster::start(&[&program; 3], &["--bcrypt-cost=4"])?;
    for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
        interop::cluster::ctl(&cluster.members[0]).run(&words.split(' ').collect::<Vec<_>>())?.success()?;
    }

    interop::block_on(async {
        let tab = Tab::open(&cluster.members[0], false);
        tab.call("login", json!({ "name": "root", "password": "secret" })).await?;
        let overview_with = async |field: &str, expected: Value| loop {
            let overview = tab.call("overview", json!({})).await?;
            if overview.pointer(field) == Some(&expected) {
                return anyhow::Ok(overview);
            }
        };
        timeout(WAIT_TIMEOUT, overview_with("/available", json!(3))).await??;

        cluster.members[1..].iter_mut().try_for_each(Member::kill)?;
        let overview =
            timeout(WAIT_TIMEOUT, overview_with("/cluster_writes/accepted", json!(false))).await??;
        ensure!(overview["voters"] == 3 && overview["responding"] == 1, "{overview:#}");
        ensure!(overview["findings"][0]["code"] == "member-down", "{overview:#}");
        Ok(())
    })
}
