//! Diagnoses databases that are full, fragmented or growing.

use anyhow::{Context, ensure};
use interop::cluster::{ask, ctl, eventually, status};
use interop::member::Member;
use interop::programs::{Program, upstream};
use proto::etcdserverpb as pb;

use crate::doctor::{expect, expect_well, programs};

fn put(member: &Member, key: &str, bytes: usize) -> anyhow::Result<pb::PutResponse> {
    let value = vec![b'v'; bytes].into();
    ask(
        member,
        "/etcdserverpb.KV/Put",
        &pb::PutRequest { key: key.as_bytes().to_vec().into(), value, ..Default::default() },
    )
}

/// Returns the program with automatic space recovery disabled.
fn waiting(mut program: Program) -> Program {
    if program.path != upstream("3.5").path {
        program.args.extend(["--space-recovery".to_owned(), "off".to_owned()]);
    }
    program
}

#[test]
fn a_quota_is_reached_and_given_room_again() -> anyhow::Result<()> {
    for program in programs() {
        let is_retcd = program.path != upstream("3.5").path;
        let mut member = Member::start(&waiting(program), &[])?;
        let url = member.client_url();
        for _ in 0..20 {
            put(&member, "filler", 500_000)?;
        }
        // Stop the member, so that the file has its final size.
        member.stop()?;
        member.run()?;
        let status = status(&member)?;
        let counted = if is_retcd { status.db_size_in_use } else { status.db_size };
        member.stop()?;
        member.add_args(&["--quota-backend-bytes", &(counted * 100 / 88).to_string()]);
        if is_retcd {
            // Automatic space recovery would free the space immediately.
            member.add_args(&["--space-recovery", "off"]);
        }
        member.run()?;
        let tool = ctl(&member);
        expect(&url, &[], "quota-near")?;
        while put(&member, "filler", 1_000_000).is_ok() {}
        let seen = expect(&url, &[], "no-space")?;
        ensure!(seen.roots().len() == 1, "{seen:?}");
        // The suggested commands work when they are run in order.
        let next = seen.report["findings"][0]["next"].as_str().unwrap_or_default().to_owned();
        let next = next.strip_suffix(" # discards all history").context("a warning")?;
        let steps: Vec<Vec<&str>> =
            next.split(" && ").map(|step| step.split(' ').skip(1).collect()).collect();
        ensure!(steps.len() == 3, "{next}");
        tool.run(&steps[0])?.success()?;
        tool.run(&steps[1])?.success()?;
        expect(&url, &[], "alarm-left")?;
        tool.run(&steps[2])?.success()?;
        expect_well(&url, &[])?;
    }
    Ok(())
}

#[test]
fn holes_large_keys_and_hot_ones() -> anyhow::Result<()> {
    for program in programs() {
        let member = Member::start(&program, &[])?;
        let (url, tool) = (member.client_url(), ctl(&member));
        for _ in 0..110 {
            put(&member, "/large/one", 1_000_000)?;
        }
        let seen = expect(&url, &["--big-keys", "--only", "space"], "large-keys")?;
        ensure!(
            seen.report["findings"][0]["text"].as_str().is_some_and(|text| text.contains("/large/one")),
            "{seen:?}"
        );
        let revision = status(&member)?.header.map_or(0, |header| header.revision);
        tool.run(&["compaction", "--physical", &revision.to_string()])?.success()?;
        put(&member, "/small", 1)?;
        if program.path == upstream("3.5").path {
            expect(&url, &[], "holes")?;
        }
        tool.run(&["defrag"])?.success()?;
        expect_well(&url, &[])?;

        let stop = std::sync::atomic::AtomicBool::new(false);
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| -> anyhow::Result<()> {
                while !stop.load(std::sync::atomic::Ordering::Relaxed) {
                    put(&member, "/hot", 10)?;
                }
                Ok(())
            });
            let seen = expect(&url, &["--hot-keys", "--only", "hot-keys"], "hot-keys");
            stop.store(true, std::sync::atomic::Ordering::Relaxed);
            writer.join().expect("the writer")?;
            let seen = seen?;
            ensure!(seen.roots() == ["hot-keys"], "{seen:?}");
            Ok(())
        })?;
    }
    Ok(())
}

/// The cluster has had 100,000 writes and no compaction.
#[test]
fn history_that_nobody_compacts() -> anyhow::Result<()> {
    let member = Member::start(&programs()[0], &[])?;
    let authority = member.authority();
    interop::block_on(async {
        let channel = bench::wire::Channel::connect(&authority).await?;
        let method = bench::wire::Method::new(&authority, "/etcdserverpb.KV/Put")?;
        let request = pb::PutRequest { key: "k".into(), value: "v".into(), ..Default::default() };
        let writer = || async {
            for _ in 0..505 {
                channel.call_unread(&method, &request).await?;
            }
            Ok::<_, bench::wire::Status>(())
        };
        futures_util::future::try_join_all((0..200).map(|_| writer())).await?;
        anyhow::Ok(())
    })?;
    expect(&member.client_url(), &[], "never-compacted")?;
    eventually("it is compacted", || Ok(ctl(&member).run(&["compaction", "1000"])?.code == 0))?;
    expect_well(&member.client_url(), &[])?;
    Ok(())
}
