//! Tests typical operator mistakes with `etcdctl`. A command must have no partial effect, exit with an error status,
//! and say in one sentence what to do.

mod auth;
mod backup;
mod scripts_of_3_5;

use std::io::{BufRead as _, BufReader, Read};
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use interop::cluster::Cluster;
use interop::ctl::{Ctl, Ran};
use interop::member::{Member, free_port};
use interop::programs::{retcd_binary, subject_as};

fn tool(endpoint: String) -> Ctl {
    Ctl { program: retcd_binary("etcdctl"), endpoint }
}

#[test]
fn a_value_is_stored_whole_or_not_at_all() -> anyhow::Result<()> {
    let member = Member::start(&subject_as("3.7"), &[])?;
    let tool = tool(member.client_url());
    for (input, why) in [
        ("\nput a good day\n\n\n", "line 2: \"day\" is left over; quote the value: put a 'good day'"),
        (
            "\nput a 1\nput b {\"a\": 1}\n\n\n",
            "line 3: \"1}\" is left over; quote the value: put b '{\"a\": 1}'",
        ),
        ("\nput a \"half\nput b 1\n\n", "line 2: a quote is never closed"),
        ("val(\"a\") = \"1\" \"2\"\n\nput a 1\n\n\n", "line 1: \"\\\"2\\\"\" is left over"),
        ("ver(\"a\") = \"0\"\n", "EOF"),
        // An extra empty line moves requests into the next block.
        ("ver(\"a\") = \"1\"\n\n\nput a 1\n\n\nget a\n\n", "\"get a\" is left over after"),
        ("\r\n\r\n\r\nput a 1\r\n", "\"put a 1\" is left over after"),
        ("\nput a 1\n\nput b 1\n\n# otherwise\nget a", "\"get a\" is left over after"),
        // The input was cut off, as by a broken pipe.
        ("\nput balance 100", "EOF"),
        ("\nput a 1\n", "EOF"),
    ] {
        let ran = tool.run_with(&["txn"], &[], input.as_bytes())?;
        ensure!(ran.code == 3 && ran.messages().starts_with(&format!("Error: {why}")), "{input:?}: {ran:?}");
    }
    let ran = tool.run(&["put", "a", "good", "day"])?;
    ensure!(ran.code == 128 && ran.messages().contains("\"day\" is left over"), "{ran:?}");
    ensure!(tool.run(&["get", "--prefix", ""])?.success()?.is_empty(), "something was stored");
    // The end of the input also ends the last block.
    let otherwise = "val(\"a\") = \"1\"\n\n\nput a {\"a\":[1]}\n";
    for (input, stored) in [("\nput a 'good day'\n\n", "good day"), (otherwise, "{\"a\":[1]}")] {
        tool.run_with(&["txn"], &[], input.as_bytes())?.success()?;
        let found = tool.run(&["get", "a", "--print-value-only"])?.success()?;
        ensure!(found.trim_end() == stored, "{found}");
    }
    Ok(())
}

/// Environment variables come from a file that was written for a shell.
#[test]
fn variables_count_or_are_named() -> anyhow::Result<()> {
    let member = Member::start(&subject_as("3.7"), &[])?;
    let tool = tool(member.client_url());
    let get = |name, value| tool.run_with(&["get", "a"], &[(name, value)], b"");
    ensure!(get("ETCDCTL_WRITE_OUT", "\"json\"\r")?.success()?.starts_with('{'), "quotes");
    let ran = get("ETCDCTL_COMMAND_TIMEOUT", "5")?;
    ensure!(ran.stderr.contains("is ignored") && ran.stderr.contains("missing unit"), "{ran:?}");
    Ok(())
}

#[test]
fn commands_that_moved_do_not_look_done() -> anyhow::Result<()> {
    for (command, instead) in [
        ("cluster-health", "use: etcdctl endpoint health --cluster"),
        ("ls /", "use: etcdctl get --prefix --keys-only KEY"),
        ("backup restore /archive --data-dir d", "use: etcdutl backup restore"),
        ("backup verify /archive", "use: etcdutl backup verify"),
        ("set k v", "use: etcdctl put"),
        ("--peers a:1 get k", "use: --endpoints"),
        ("member lsit", "\tlist"),
        ("get k --prefx", "\t--prefix"),
    ] {
        let words: Vec<_> = command.split(' ').collect();
        let ran = tool("127.0.0.1:1".to_owned()).run(&words)?;
        ensure!(ran.code == 1 && ran.stdout.is_empty() && ran.stderr.contains(instead), "{command}: {ran:?}");
    }
    Ok(())
}

/// Returns whether the output is the error followed by one line of advice.
fn one_sentence(ran: &Ran, sentence: &str) -> bool {
    let lines: Vec<_> = ran.stderr.lines().collect();
    ran.code == 1 && ran.stdout.is_empty() && lines.len() == 2 && lines[1].contains(sentence)
}

#[test]
fn a_wrong_address_ends_in_one_sentence() -> anyhow::Result<()> {
    let member = Member::start(&subject_as("3.7"), &[])?;
    let (client, peer) = (member.authority(), member.peer_authority());
    let log = || std::fs::read_to_string(member.log_file());
    let before = log()?.lines().count();

    // A member that waits for its quorum leaves connections in the backlog, as this listener does.
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    for scheme in ["http", "https"] {
        let ran = Command::new(retcd_binary("etcdctl"))
            .args(["get", "k", "--dial-timeout=1s", "--command-timeout=3s"])
            .arg(format!("--endpoints={scheme}://{}", silent.local_addr()?))
            .output()?;
        let hint = String::from_utf8(ran.stderr)?;
        ensure!(hint.contains("needs a quorum") && !hint.contains("firewall"), "{hint}");
    }

    for (endpoint, sentence) in [
        (format!("127.0.0.1:{}", free_port()?), "connection refused. Nothing is listening"),
        (format!("https://{client}"), "The member does not use TLS: use http://"),
    ] {
        let ran = tool(endpoint).run(&["get", "k", "--command-timeout=1s"])?;
        ensure!(one_sentence(&ran, sentence), "{ran:?}");
    }
    ensure!(log()?.lines().count() - before < 20, "the member's log: {}", log()?);
    for endpoint in [format!("HTTP://{client}/"), format!("'http://{client}'"), format!(" {client} ,{peer}")]
    {
        tool(endpoint).run(&["put", "k", "v"])?.success()?;
    }
    Ok(())
}

#[test]
fn the_others_are_shown_and_a_lost_member_is_replaced_when_it_can_be() -> anyhow::Result<()> {
    let program = subject_as("3.7");
    let mut cluster = Cluster::start(&[&program, &program, &program], &[])?;
    let tool = tool(cluster.members[0].client_url());
    let limit = "--command-timeout=8s";
    let ran = tool.run(&["member", "replace", "n2"])?;
    ensure!(ran.code == 1 && ran.messages().contains("n2 answers at http://"), "{ran:?}");
    tool.run(&["alarm", "disarm", "n1"])?.success()?;

    cluster.members[2].kill()?;
    for command in ["health", "status", "hashkv"] {
        let ran = tool.run(&["endpoint", command, "--cluster", limit])?;
        ensure!(ran.code == 1 && ran.stdout.lines().count() == 2, "{command}: {ran:?}");
        ensure!(ran.stderr.contains("Nothing is listening"), "{command}: {ran:?}");
    }

    cluster.members[1].kill()?;
    let ran = tool.run(&["endpoint", "status", "--cluster", limit])?;
    ensure!(ran.code == 1 && ran.stdout.lines().count() == 1, "without a leader: {ran:?}");
    Ok(())
}

/// Reads standard error until a line contains `words`.
fn hear(lines: &Receiver<String>, words: &str) -> anyhow::Result<()> {
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let line = lines.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        if line.with_context(|| format!("nobody says {words:?}"))?.contains(words) {
            return Ok(());
        }
    }
}

/// A watch that has no connection must be distinguishable from a watch on an idle key.
#[test]
fn a_watch_says_when_its_member_is_gone_and_when_it_is_back() -> anyhow::Result<()> {
    let mut member = Member::start(&subject_as("3.7"), &[])?;
    tool(member.client_url()).run(&["put", "k", "v"])?.success()?;
    let mut watch = Command::new(retcd_binary("etcdctl"))
        .args(["--endpoints", &member.client_url(), "--command-timeout=200ms", "watch", "k", "--rev=1"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()?;
    let (sender, lines) = channel();
    let streams: [Box<dyn Read + Send>; 2] =
        [Box::new(watch.stdout.take().context("a pipe")?), Box::new(watch.stderr.take().context("a pipe")?)];
    for stream in streams {
        let sender = sender.clone();
        std::thread::spawn(move || {
            BufReader::new(stream).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
    }
    let said = (|| {
        hear(&lines, "PUT")?;
        member.kill()?;
        hear(&lines, "still waiting")?;
        member.spawn()?;
        hear(&lines, "connected again")
    })();
    watch.kill()?;
    watch.wait()?;
    said
}

/// Tests commands that succeed but do not do what the user probably expects.
#[test]
fn what_is_not_what_it_looks_like_is_said() -> anyhow::Result<()> {
    let member = Member::start(&subject_as("3.7"), &[])?;
    let (live, dead) = (member.client_url(), format!("127.0.0.1:{}", free_port()?));
    let tool = tool(live.clone());
    for key in ["a", "b", "c"] {
        tool.run(&["put", key, "v"])?.success()?;
    }
    let ran = tool.run(&["del", "a", "b c"])?;
    ensure!(
        ran.stdout == "2\n" && ran.stderr.contains("will be deleted: 2. To delete a single key"),
        "{ran:?}"
    );

    let ran = Ctl { endpoint: dead.clone(), ..tool.clone() }.run(&[
        "lease",
        "keep-alive",
        "7",
        "--dial-timeout=300ms",
    ])?;
    ensure!(ran.code == 0 && ran.stdout.contains("expired or revoked"), "{ran:?}");
    ensure!(ran.stderr.contains("the lease may still exist") && ran.stderr.contains("refused"), "{ran:?}");

    // The flag takes precedence over the environment variable.
    let ran = tool.run_with(
        &["get", "c", "--print-value-only", "--endpoints", &live],
        &[("ETCDCTL_ENDPOINTS", &dead)],
        b"",
    )?;
    ensure!(
        ran.stderr.contains("environment variable is ignored") && ran.success()? == "v\n",
        "the variable counts"
    );

    let folder = tempfile::tempdir()?;
    let file = folder.path().join("backup.db").display().to_string();
    let both = Ctl { endpoint: format!("{dead},{live}"), ..tool };
    both.run(&["snapshot", "save", &file, "--command-timeout=2s"])?.success()?;
    Ok(())
}

/// A running member reports that its database file was deleted. The database is rebuilt if the WAL is complete.
#[test]
fn a_deleted_database_is_missed_while_there_is_time_to_save_it() -> anyhow::Result<()> {
    let mut member = Member::start(&subject_as("3.7"), &[])?;
    let tool = tool(member.client_url());
    tool.run(&["put", "k", "v"])?.success()?;
    std::fs::remove_file(member.data_dir().join("member/snap/db"))?;
    interop::cluster::eventually("the member notices the deletion", || {
        Ok(std::fs::read_to_string(member.log_file())?.contains("was deleted while it is running"))
    })?;
    tool.run(&["put", "l", "w"])?.success()?;
    member.stop()?;
    member.run()?;
    let found = tool.run(&["get", "--prefix", "", "--print-value-only"])?.success()?;
    ensure!(found == "v\nw\n", "{found:?}");
    Ok(())
}
