//! An undo follows each key up to the present. An old printed command once brought back a key that had since been
//! written again, and deleted on purpose.

use anyhow::ensure;
use interop::member::Member;
use interop::programs::oracle;

use crate::backup::history::archived_member;
use crate::backup::place::Place;
use crate::backup::{assert_has, expect};
use crate::undo::kubernetes::Objects;
use crate::undo::sources::{commands, run_all, search, values};

const ACCIDENT: &str = "put a/alice admin; put a/bob admin; del a/ --prefix; put c 1";
const REVOCATION: &str = "put a/bob read-only; del a/bob";
const SKIPPED: &str = "! a/bob   skipped: deleted after these revisions";

/// Returns the printed command, and those that read only the cluster's own history.
fn have_accident(member: &Member) -> anyhow::Result<[String; 3]> {
    run_all(member, ACCIDENT)?;
    let printed = commands(&search(member, 0, "undo --prefix=a/ --dry-run")?).remove(0);
    let reversal =
        format!("undo --prefix=a/ --revisions=4 --yes --scratch-dir={}/scratch", member.dir().display());
    Ok([printed, format!("{reversal} --deletes-only"), reversal])
}

#[test]
fn a_key_that_was_given_up_after_the_accident_stays_deleted() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    let undos = have_accident(&member)?;
    run_all(&member, REVOCATION)?;

    for undo in &undos {
        assert_has(&expect(&member, 2, undo)?, SKIPPED);
        assert_eq!(values(&member)?, "a/alice admin");
    }
    expect(&member, 0, &format!("{} --force", undos[2]))?;
    assert_eq!(values(&member)?, "a/alice admin a/bob admin");
    Ok(())
}

#[test]
fn a_key_whose_later_history_is_compacted_returns_only_with_consent() -> anyhow::Result<()> {
    let member = Member::start(&oracle(), &[])?;
    let undos = have_accident(&member)?;
    run_all(&member, &format!("put b 1; put b 2; put b 3; compaction 8; {REVOCATION}"))?;

    for undo in &undos {
        let refused = expect(&member, 2, undo)?;
        assert_has(&refused, "! a/alice   skipped: a gap may hide");
        assert_eq!(values(&member)?, "");

        let accepted = expect(&member, 2, &format!("{undo} --allow-unverified --dry-run"))?;
        assert_has(&accepted, "+ a/alice   may be outdated");
        assert_has(&accepted, SKIPPED);
    }
    Ok(())
}

#[test]
fn the_archive_shows_what_the_cluster_has_compacted_since() -> anyhow::Result<()> {
    let place = Place::directory()?;
    let member = archived_member(&place, &[])?;
    let undos = have_accident(&member)?;
    run_all(&member, &format!("{REVOCATION}; put b 1; backup now; put b 2; compaction 9"))?;
    place.wait_stored(1, 9)?;

    for undo in undos {
        let preview = expect(&member, 2, &format!("{undo} --dry-run"))?;
        assert_has(&preview, "+ a/alice\n");
        assert_has(&preview, SKIPPED);
    }
    Ok(())
}

#[test]
fn removing_the_copy_of_a_namespace_after_the_search_is_no_decision_against_the_original()
-> anyhow::Result<()> {
    let mut objects = Objects::start("/registry/")?;
    let [namespace, secret] = ["namespaces/shop", "secrets/shop/a"];
    objects.create(&[secret], None)?;
    let original = objects.stored(secret)?;
    objects.request_deletion(namespace)?;
    objects.delete(&[secret, namespace])?;
    let found = commands(&objects.search("--kube-namespace=shop")?);

    objects.create(&[namespace, secret], None)?;
    objects.request_deletion(namespace)?;
    objects.delete(&[secret, namespace])?;

    let undone = objects.undo(2, &found[0])?;
    ensure!(undone.contains("Restored 2 keys") && undone.contains("deleted more than once"), "{undone}");
    assert_eq!(objects.stored(secret)?, original);
    Ok(())
}
