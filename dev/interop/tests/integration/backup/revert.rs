//! `etcdctl backup revert` on an encrypted archive.

use anyhow::{Context as _, ensure};
use interop::cluster::eventually;
use interop::member::Member;
use interop::programs::subject_as;
use serde_json::{Value, json};

use crate::backup::place::Place;
use crate::backup::{ctl, run};

/// A key pair from age's test vectors.
pub const IDENTITY: &str = "AGE-SECRET-KEY-1EGTZVFFV20835NWYV6270LXYVK2VKNX2MMDKWYKLMGR48UAWX40Q2P2LM0";
const RECIPIENT: &str = "age1xmwwc06ly3ee5rytxm9mflaz2u56jjj36s0mypdrwsvlul66mv4q47ryef";

#[test]
fn the_private_key_is_needed_only_after_a_compaction() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let member =
        Member::start(&subject_as("3.7"), &["--backup-url", &place.url, "--backup-encrypt-to", RECIPIENT])?;
    let status = || ctl(&member).run(&["backup", "status"]);
    eventually("a healthy backup", || Ok(status()?.code == 0))?;
    ensure!(status()?.stdout.contains("Backup is healthy; can restore from "));
    run(&member, &["put", "app/colour", "green"])?;
    run(&member, &["put", "app/colour", "blue"])?;
    run(&member, &["backup", "mark", "before"])?;
    let time = jiff::Timestamp::now().to_string();
    run(&member, &["put", "app/colour", "wrong"])?;
    run(&member, &["put", "app/new", "wrong"])?;

    let points = [["--to-mark", "before"], ["--to-time", &time], ["--to-revision", "3"]];
    let revert = |point: &[&str], more: &[&str]| {
        ctl(&member).run(&[&["backup", "revert", "--prefix=app/", "-w=json"], point, more].concat())
    };
    let changes =
        json!([{"key": "YXBwL2NvbG91cg==", "action": "update"}, {"key": "YXBwL25ldw==", "action": "delete"}]);
    let expected = json!({"revision": 3, "dryRun": true, "changes": changes, "reverted": 0});
    for point in &points {
        let shown: Value = serde_json::from_str(&revert(point, &["--dry-run"])?.success()?)?;
        assert_eq!(shown, expected, "{point:?}");
    }

    run(&member, &["compaction", "5"])?;
    let key_file = member.dir().join("key.txt");
    std::fs::write(&key_file, format!("# created today\r\n{IDENTITY}\r\n"))?;
    let key_file = key_file.to_str().context("a UTF-8 path")?;
    for point in &points {
        let refused = revert(point, &["--yes"])?;
        ensure!(refused.code == 1 && refused.stderr.contains("--identity"), "{point:?}: {refused:?}");
        let shown: Value =
            serde_json::from_str(&revert(point, &["--dry-run", "--identity", key_file])?.success()?)?;
        assert_eq!(shown, expected, "{point:?}");
    }
    ensure!(revert(&points[0], &["--yes", "--identity", key_file])?.success()?.contains("\"reverted\":2"));
    assert_eq!(run(&member, &["get", "app/", "--prefix"])?, "app/colour\nblue\n");
    Ok(())
}
