//! Tests the etcdctl commands that go beyond a single request: filtered watches, `make-mirror` and `check`. retcd's
//! etcdctl runs against both servers, and must match upstream etcdctl where that has the command.

use anyhow::ensure;
use interop::cluster::{ctl, eventually, write_key};
use interop::ctl::{Ctl, Until};
use interop::member::Member;
use interop::programs::{Program, oracle, retcd_binary, subject, subject_as, upstream_binary};

fn retcd_ctl(member: &Member) -> Ctl {
    Ctl { program: retcd_binary("etcdctl"), endpoint: member.client_url() }
}

/// Starts a member with one put and one delete under the prefix from the guide.
fn app_config(program: &Program) -> anyhow::Result<Member> {
    let member = Member::start(program, &[])?;
    let tool = ctl(&member);
    tool.run(&["put", "/app/config/a", "1"])?.success()?;
    tool.run(&["del", "/app/config/a"])?.success()?;
    Ok(member)
}

/// Checks whether puts and deletes are shown, for all nine combinations of the filter flags.
#[test]
fn watch_filters_show_what_the_guides_say() -> anyhow::Result<()> {
    let rows: [(&[&str], bool, bool); 6] = [
        (&[], true, true),
        (&["--filter-put"], false, true),
        (&["--filter-delete=true"], true, false),
        (&["--filter-put=t", "--filter-delete=0"], false, true),
        (&["--filter-put=f", "--filter-delete=1"], true, false),
        (&["--filter-put=false", "--filter-delete=false"], true, true),
    ];
    for program in [subject(), oracle()] {
        let member = app_config(&program)?;
        let tool = retcd_ctl(&member);
        for (flags, puts, deletions) in rows {
            for format in ["simple", "json"] {
                let shown = watch(&tool, flags, format, puts, deletions)?;
                ensure!(shown == (puts, deletions), "{flags:?} {format} on {program:?}: {shown:?}");
            }
            let line = format!("watch /app/config/ --prefix --rev 1 {}\n", flags.join(" "));
            let lines = 3 * (usize::from(puts) + usize::from(deletions));
            let ran = tool.run_until(&["watch", "-i"], &line, Until::Lines(lines))?;
            let kinds = (ran.stdout.contains("PUT"), ran.stdout.contains("DELETE"));
            ensure!(kinds == (puts, deletions), "-i {flags:?}: {ran:?}");
        }
        for flag in ["--filter-put=false", "--filter-delete=false"] {
            let ran = tool.run(&["watch", "k", flag])?;
            ensure!(ran.code == 128 && ran.stderr.contains("is ambiguous"), "{ran:?}");
        }
        let ran = tool.run(&["watch", "k", "--filter-put", "--filter-delete"])?;
        let expected = "Error: --filter-put and --filter-delete cannot be set at the same time";
        ensure!(ran.code == 128 && ran.messages() == expected, "{ran:?}");
        // A separate argument is parsed as the key, not as the value of the flag.
        ctl(&member).run(&["put", "false", "x"])?.success()?;
        ctl(&member).run(&["del", "false"])?.success()?;
        let ran = tool.run_until(&["watch", "--filter-put", "false", "--rev", "1"], "", Until::Lines(3))?;
        ensure!(ran.stdout.starts_with("DELETE\nfalse\n"), "{ran:?}");
    }
    Ok(())
}

/// Returns the event types that a watch over the history prints. The number of lines to wait for is known in advance.
fn watch(
    tool: &Ctl,
    flags: &[&str],
    format: &str,
    puts: bool,
    deletions: bool,
) -> anyhow::Result<(bool, bool)> {
    // Both events are in the past, so they arrive in one response.
    let lines = if format == "json" { 1 } else { 3 * (usize::from(puts) + usize::from(deletions)) };
    let args = [&["watch", "/app/config/", "--prefix", "--rev", "1", "-w", format], flags].concat();
    let ran = tool.run_until(&args, "", Until::Lines(lines))?;
    match format {
        "json" => {
            let mut kinds = (false, false);
            for line in ran.stdout.lines() {
                let answer: serde_json::Value = serde_json::from_str(line)?;
                for event in answer["Events"].as_array().into_iter().flatten() {
                    match event["type"].as_u64() {
                        Some(1) => kinds.1 = true,
                        _ => kinds.0 = true,
                    }
                }
            }
            Ok(kinds)
        }
        _ => Ok((ran.stdout.contains("PUT"), ran.stdout.contains("DELETE"))),
    }
}

/// Mirrors a prefix until the destination has the expected data. The first key is checked twice: for the value `before`
/// after the initial copy, and for `2` after a later update.
fn mirror(
    tool: std::path::PathBuf,
    from: &Member,
    to: &Member,
    flags: &[&str],
    expected: &[(&str, &str)],
) -> anyhow::Result<()> {
    let (source, destination) = (ctl(from), ctl(to));
    for start in (0..300).step_by(100) {
        let puts: String =
            (start..start + 100).map(|number| format!("put copy/{number:03} before\n")).collect();
        source.run_with(&["txn"], &[], format!("\n{puts}\n\n").as_bytes())?.success()?;
    }
    source.run(&["put", "other", "stays"])?.success()?;
    let mut child = std::process::Command::new(tool)
        .args(["make-mirror", "--endpoints", &from.client_url()])
        .args(flags)
        .arg(to.authority())
        .stdout(std::process::Stdio::null())
        .stderr(std::process::Stdio::null())
        .spawn()?;
    let has = |key: &str, value: &str| -> anyhow::Result<bool> {
        let found = destination.run(&["get", "--print-value-only", key])?.success()?;
        Ok(found.trim_end() == value)
    };
    let followed = (|| {
        let (first, _) = expected[0];
        eventually("the first copy is there", || has(first, "before"))?;
        source.run(&["put", "copy/001", "after"])?.success()?;
        source.run(&["del", "copy/002"])?.success()?;
        source.run_with(&["txn"], &[], b"\nput copy/new 1\nput copy/000 2\ndel copy/003\n\n\n")?.success()?;
        for (key, value) in expected {
            eventually(&format!("{key} is {value:?}"), || {
                has(key, if *value == "before" { "2" } else { value })
            })?;
        }
        anyhow::Ok(())
    })();
    child.kill()?;
    child.wait()?;
    followed
}

#[test]
fn mirrors_copy_and_follow() -> anyhow::Result<()> {
    let plain = [
        ("copy/000", "before"),
        ("copy/001", "after"),
        ("copy/002", ""),
        ("copy/003", ""),
        ("copy/new", "1"),
        ("other", "stays"),
    ];
    let moved = [
        ("moved/000", "before"),
        ("moved/001", "after"),
        ("moved/002", ""),
        ("moved/new", "1"),
        ("other", ""),
        ("copy/000", ""),
    ];
    let cut = [("000", "before"), ("001", "after"), ("002", ""), ("new", "1"), ("other", "")];
    let prefix = ["--prefix", "copy/"];
    for (from, to, tool) in [
        (subject(), oracle(), retcd_binary("etcdctl")),
        (oracle(), subject(), retcd_binary("etcdctl")),
        (subject(), subject(), upstream_binary("3.5", "etcdctl")),
    ] {
        let moved_flags = [&prefix[..], &["--dest-prefix", "moved/"]].concat();
        let cut_flags = [&prefix[..], &["--no-dest-prefix"]].concat();
        for (flags, expected) in [(&[][..], &plain[..]), (&moved_flags, &moved), (&cut_flags, &cut)] {
            let (source, target) = (Member::start(&from, &[])?, Member::start(&to, &[])?);
            mirror(tool.clone(), &source, &target, flags, expected)?;
        }
    }
    Ok(())
}

/// Both tools print the same text apart from the numbers, and delete their keys afterwards.
#[test]
fn check_datascale_says_how_much_memory_keys_take() -> anyhow::Result<()> {
    let blur = |text: &str| {
        let mut out = String::new();
        for character in text.chars() {
            if !character.is_ascii_digit() {
                out.push(character);
            } else if !out.ends_with('#') {
                out.push('#');
            }
        }
        out
    };
    let mut seen = Vec::new();
    for program in [subject(), oracle()] {
        // retcd's etcdctl ignores the case of the scheme.
        for (tool, scheme) in [(retcd_binary("etcdctl"), "HTTP"), (upstream_binary("3.5", "etcdctl"), "http")]
        {
            let member = Member::start(&program, &[])?;
            let tool = Ctl { program: tool, endpoint: format!("{scheme}://{}", member.authority()) };
            let ran = tool.run(&["check", "datascale", "--load", "s", "--auto-compact", "--auto-defrag"])?;
            ensure!(ran.code == 0, "{ran:?}");
            // etcdctl 3.5 prints its progress bar to standard output.
            let lines: Vec<_> = ran.stdout.lines().filter(|line| !line.contains('\r')).collect();
            seen.push(blur(&lines.join("\n")).replace("HTTP", "http"));
            let left =
                tool.run(&["get", "--prefix", "/etcdctl-check-datascale/", "--keys-only"])?.success()?;
            ensure!(left.is_empty(), "keys are left: {left:?}");
        }
    }
    ensure!(seen.iter().all(|text| *text == seen[0]), "{seen:#?}");
    Ok(())
}

/// On a server that supports it, the streaming RPC returns the same data as the unary one.
#[test]
fn get_stream_shows_the_same() -> anyhow::Result<()> {
    let member = Member::start(&subject_as("3.7"), &[])?;
    let tool = retcd_ctl(&member);
    for number in 0..200 {
        write_key(&member, format!("k/{number:03}"), "x".repeat(20 * number))?;
    }
    for flags in [
        &["--prefix", "k/"][..],
        &["--prefix", "k/", "--keys-only"],
        &["--prefix", "k/", "--limit", "7"],
        &["k/010", "k/020", "-w", "fields"],
        &["k/010", "--rev", "15"],
        &["nosuch"],
    ] {
        let plain = tool.run(&[&["get"], flags].concat())?;
        let streamed = tool.run(&[&["get", "--stream"], flags].concat())?;
        ensure!(plain.code == streamed.code && plain.stdout == streamed.stdout, "{flags:?}: {streamed:?}");
    }
    Ok(())
}

/// A compaction during the first copy ended the mirror, and so did a revision that both deletes and puts a key.
#[test]
fn a_mirror_survives_a_compaction_and_rewritten_keys() -> anyhow::Result<()> {
    let source = Member::start(&subject_as("3.7"), &["--max-txn-ops=2000"])?;
    let destination = Member::start(&subject_as("3.7"), &["--unsafe-no-fsync"])?;
    let txn = |requests: &str| {
        retcd_ctl(&source).run_with(&["txn"], &[], format!("\n{requests}\n\n").as_bytes())?.success()
    };
    let all = |member: &Member| retcd_ctl(member).run(&["get", "", "--prefix"])?.success();
    txn(&(0..1010).map(|number| format!("put {number:04} old\n")).collect::<String>())?;

    // The mirror reads its first page, and then waits for the destination.
    destination.pause()?;
    let mut mirror = std::process::Command::new(retcd_binary("etcdctl"))
        .args([
            "make-mirror",
            "--dial-timeout=60s",
            "--endpoints",
            &source.client_url(),
            &destination.authority(),
        ])
        .spawn()?;
    let mirrored = (|| {
        eventually("the mirror watches", || Ok(source.metric("etcd_debugging_mvcc_watcher_total")? == 1.0))?;
        txn("put 0001 new\nput 1001 new\ndel 0002\ndel 1002")?;
        txn("del 1005 --from-key\nput 1006 again")?;
        txn("put 1008 brief\ndel 1007 --from-key")?;
        eventually("the watch has caught up", || {
            Ok(source.metric("etcd_debugging_mvcc_slow_watcher_total")? == 0.0)
        })?;
        retcd_ctl(&source).run(&["compaction", "5"])?.success()?;
        txn("put last 1")?;

        destination.resume()?;
        eventually("the keys are equal", || Ok(all(&destination)? == all(&source)?))
    })();

    mirror.kill()?;
    mirror.wait()?;
    mirrored
}
