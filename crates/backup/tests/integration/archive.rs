//! Archives on each kind of storage: stored data can be restored, even if requests fail or objects are damaged.

use std::path::Path;
use std::sync::Arc;

use backup::age::{self, Identity};
use backup::gap::{Extent, Gap, Sign};
use backup::layout::{FullName, LogName, MarkName, Name};
use backup::proof::{Cause, Evidence, prove as prove_point};
use backup::records::{self, Line, Manifest, Mark, Shipper};
use backup::restore::{Event, RestoreError, Restored, restore};
use backup::store::{Created, Missing, Store};
use backup::verify::{Verification, verify};
use backup::{Catalog, Moment, PlanError, Target, full};
use bytes::Bytes;
use env::Disk;
use env::sim::SimDisk;
use futures_util::TryStreamExt as _;

use crate::support::s3::{Conditions, Fault, KEYS, S3};
use crate::support::{FILE, Member, State, Step, state_of};

const KEY: &str = "AGE-SECRET-KEY-1EGTZVFFV20835NWYV6270LXYVK2VKNX2MMDKWYKLMGR48UAWX40Q2P2LM0";
const OTHER_RECIPIENT: &str = "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj";

fn open(url: &str) -> Store {
    let variable =
        |name: &str| KEYS.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned());
    Store::open(url, Missing::Made, &variable).unwrap()
}

/// Exercises every storage operation that an archive uses.
async fn check(store: &Store) {
    let line = |number| Name::Line(number);
    assert!(store.catalog().await.unwrap().is_empty());
    assert_eq!(store.create(&line(1), "a".into()).await.unwrap(), Created::Ours);
    assert_eq!(store.create(&line(1), "b".into()).await.unwrap(), Created::Theirs("a".into()));
    for number in 2..6 {
        store.put(&line(number), "old".into()).await.unwrap();
        store.put(&line(number), format!("{number}").into()).await.unwrap();
    }
    assert_eq!(store.get(&line(5)).await.unwrap(), "5");
    store.delete(&line(5)).await.unwrap();
    store.delete(&line(5)).await.unwrap();
    let missing = store.get(&line(5)).await.unwrap_err();
    assert!(
        missing.is_missing() && missing.to_string().contains("cannot read lines/5.json: it does not exist"),
        "{missing}"
    );

    let name = FullName { line: 1, index: 5, revision: 4, time: Moment(1000), encrypted: false };
    let large: Vec<u8> = (0..35_000_000_u32).map(|number| (number >> 8) as u8).collect();
    let mut upload = store.upload(Name::Full(name)).await.unwrap();
    for piece in large.chunks(9_000_000) {
        upload.write(piece).await.unwrap();
    }
    assert!(store.catalog().await.unwrap().all_fulls().is_empty(), "an unfinished upload is not visible");
    assert_eq!(upload.finish().await.unwrap(), large.len() as u64);
    let given_up = FullName { index: 6, ..name };
    let mut upload = store.upload(Name::Full(given_up)).await.unwrap();
    upload.write(&large).await.unwrap();
    upload.abort().await;

    let catalog = store.catalog().await.unwrap();
    assert_eq!(catalog.lines.iter().copied().collect::<Vec<_>>(), [1, 2, 3, 4]);
    let fulls: Vec<_> = catalog.all_fulls().iter().map(|full| (full.name, full.bytes)).collect();
    assert_eq!(fulls, [(name, large.len() as u64)]);
    assert_eq!(catalog.strangers, Vec::<String>::new());
    let pieces: Vec<Bytes> = store.stream(&Name::Full(name)).await.unwrap().try_collect().await.unwrap();
    assert!(pieces.concat() == large);
}

#[tokio::test]
async fn every_kind_of_store_does_the_same() {
    check(&Store::in_memory()).await;
    let dir = tempfile::tempdir().unwrap();
    check(&open(&format!("file://{}/new/archive", dir.path().display()))).await;
    let s3 = S3::start().await;
    check(&open(&s3.archive("some/path"))).await;
    assert!(s3.objects().iter().all(|key| key.starts_with("some/path/")));
    let other = open(&s3.archive("some/pat"));
    assert!(other.catalog().await.unwrap().is_empty(), "an archive with a similar path is separate");
}

#[tokio::test]
async fn transient_errors_are_retried_and_others_are_explained() {
    let s3 = S3::start().await;
    let store = open(&s3.archive("a"));
    s3.inject([Fault::Status(503, "SlowDown"), Fault::Status(500, "InternalError")]);
    store.put(&Name::Manifest, "x".into()).await.unwrap();
    store.create(&Name::Line(2), "x".into()).await.unwrap();
    // The first response is lost, and the retry recognizes its own write.
    s3.inject([Fault::Lost]);
    assert_eq!(store.create(&Name::Line(1), "ours".into()).await.unwrap(), Created::Ours);
    let said = async |status, code| {
        s3.inject(std::iter::repeat_n(Fault::Status(status, code), if status < 500 { 1 } else { 8 }));
        store.put(&Name::Manifest, "x".into()).await.unwrap_err()
    };
    let refused = said(403, "AccessDenied").await;
    assert!(refused.is_refusal());
    assert_eq!(
        refused.to_string(),
        "s3://bucket/a: cannot write retcd-backup.json: access is denied (AccessDenied: no - no); check the credentials and their permissions"
    );
    let down = said(503, "SlowDown").await;
    assert!(!down.is_refusal());
    assert_eq!(
        down.to_string(),
        "s3://bucket/a: cannot write retcd-backup.json: Server returned non-2xx status code: 503 Service Unavailable (SlowDown: no - no)"
    );
}

/// Some S3 servers reject a conditional write, and others ignore the condition.
#[tokio::test]
async fn creation_is_exclusive_without_conditional_writes() {
    for conditions in [Conditions::Ignored, Conditions::Refused] {
        let s3 = S3::start().await;
        s3.set_conditions(conditions);
        let stores = [open(&s3.archive("a")), open(&s3.archive("a")), open(&s3.archive("a"))];
        let [one, two, _] = &stores;
        let name = Name::Line(1);
        let made = tokio::join!(one.create(&name, "one".into()), two.create(&name, "two".into()));
        let made = [made.0.unwrap(), made.1.unwrap()];
        assert_eq!(made.iter().filter(|made| **made == Created::Ours).count(), 1, "{conditions:?} {made:?}");
        let there = one.get(&name).await.unwrap();
        for store in &stores {
            assert_eq!(store.create(&name, "late".into()).await.unwrap(), Created::Theirs(there.clone()));
        }
    }
}

/// Returns a member and its archive: full backups at entries 1 and 9, and entries 2 to 13 in objects of two.
async fn shipped() -> (Member, Store) {
    let (mut member, store) = (Member::new(), Store::in_memory());
    member.step(&Step::Empty);
    member.ship();
    member.copy();
    for number in 0..12 {
        member.step(&Step::Put { key: number, lease: 0 });
        if number % 2 == 1 {
            member.ship();
        }
        if number == 7 {
            member.copy();
        }
    }
    for (position, revision, copy) in &member.copies {
        put_full(&store, full_name(position.index, *revision), copy).await;
    }
    for (header, bytes) in &member.shipped {
        let name = log_name(0, header.first(), header.last.index);
        store.put(&Name::Log(name), bytes.clone()).await.unwrap();
    }
    (member, store)
}

async fn put_full(store: &Store, name: FullName, copy: &[u8]) {
    let mut packed = Vec::new();
    std::io::Read::read_to_end(&mut full::Packed::new(copy).unwrap(), &mut packed).unwrap();
    store.put(&Name::Full(name), packed.into()).await.unwrap();
}

fn full_name(index: u64, revision: i64) -> FullName {
    FullName { line: 1, index, revision, time: Moment(index * 1000), encrypted: false }
}

fn log_name(level: u8, first: u64, last: u64) -> LogName {
    LogName { level, line: 1, first, last, revision: Some(last as i64), time: Moment(last * 1000) }
}

/// Restores `target`. Returns the resulting state, the restore's report, and the damaged objects.
async fn restore_to(store: &Store, target: Target) -> Result<(State, Restored, Vec<String>), RestoreError> {
    let (disk, mut damaged) = (SimDisk::new(), Vec::new());
    let mut catalog: Catalog = store.catalog().await.unwrap();
    let plan = catalog.plan(target, None)?;
    let mut notify = |event: Event<'_>| {
        if let Event::Damaged { object, error } = event {
            damaged.push(format!("{object}: {error}"));
        }
    };
    let shared = Arc::new(disk.clone());
    let restored = restore(store, &mut catalog, plan, shared, Path::new(FILE), &mut notify).await?;
    Ok((state_of(disk), restored, damaged))
}

/// Damage would make the restore fall back to an older full backup, although this one is intact.
#[tokio::test]
async fn a_failed_write_ends_a_restore_and_is_not_taken_for_damage() {
    let (_, store) = shipped().await;
    let restore_on = async |disk: &SimDisk| {
        let mut catalog = store.catalog().await.unwrap();
        let plan = catalog.plan(Target::Newest, None).unwrap();
        let mut notify = |event: Event<'_>| assert!(!matches!(event, Event::Damaged { .. }), "{event:?}");
        restore(&store, &mut catalog, plan, Arc::new(disk.clone()), Path::new(FILE), &mut notify).await
    };
    let sound = SimDisk::new();
    restore_on(&sound).await.unwrap();

    for operation in 1..=sound.operations() {
        let disk = SimDisk::new();
        disk.fail_after(operation, env::sim::Fault::OneError);
        assert!(restore_on(&disk).await.is_err(), "operation {operation}");
    }
}

async fn flip(store: &Store, name: Name) {
    let mut object = store.get(&name).await.unwrap().to_vec();
    let middle = object.len() / 2;
    object[middle] ^= 1;
    store.put(&name, object.into()).await.unwrap();
}

#[tokio::test]
async fn an_archive_gives_back_each_point() {
    let (member, store) = shipped().await;
    for index in 1..=13 {
        let (state, restored, damaged) = restore_to(&store, Target::Index(index)).await.unwrap();
        assert_eq!(state, member.states[index as usize - 1]);
        let expected = Restored {
            line: 1,
            index,
            revision: state.revision,
            time: Moment(index * 1000),
            is_short: false,
        };
        assert_eq!((restored, damaged), (expected, vec![]));
    }
    let (state, restored, _) = restore_to(&store, Target::Revision(8)).await.unwrap();
    assert_eq!((state.revision, restored.is_short), (8, false));
}

#[tokio::test]
async fn damaged_objects_are_skipped_if_the_data_exists_elsewhere() {
    let (member, store) = shipped().await;
    // The newer full backup is damaged, so the older one and more log objects are used.
    flip(&store, Name::Full(full_name(9, 9))).await;
    let (state, restored, damaged) = restore_to(&store, Target::Newest).await.unwrap();
    assert_eq!((&state, restored.is_short, damaged.len()), (&member.states[12], false, 1));
    // The damaged entries are also in a merged object.
    let both: Vec<_> = member.shipped[1..3].iter().map(|(_, bytes)| &bytes[..]).collect();
    store.put(&Name::Log(log_name(1, 2, 5)), both.concat().into()).await.unwrap();
    flip(&store, Name::Log(log_name(1, 2, 5))).await;
    let (state, restored, damaged) = restore_to(&store, Target::Newest).await.unwrap();
    assert_eq!((&state, restored.is_short, damaged.len()), (&member.states[12], false, 2));
    // The damaged entries exist only once, so the restore stops before them.
    flip(&store, Name::Log(log_name(0, 6, 7))).await;
    let (state, restored, damaged) = restore_to(&store, Target::Newest).await.unwrap();
    assert_eq!((&state, restored.index, restored.is_short), (&member.states[4], 5, true));
    assert!(damaged[2].starts_with("log/0/19700101T000007.000Z-r7-i6-7-l1.log: "), "{damaged:?}");
    // The last full backup is damaged too, so nothing can be restored.
    flip(&store, Name::Full(full_name(1, 1))).await;
    let error = restore_to(&store, Target::Newest).await.unwrap_err();
    let RestoreError::Damaged { plan, .. } = &error else { panic!("{error}") };
    assert!(matches!(**plan, PlanError::Empty { .. }), "{error}");
    assert!(error.to_string().ends_with("Without it, there is no full backup of timeline 1"), "{error}");
}

/// A merged object is partly damaged or truncated.
#[tokio::test]
async fn damage_in_a_merged_object_ends_at_the_next_full_backup() {
    for is_cut in [false, true] {
        let (member, store) = shipped().await;
        let mut all = Vec::new();
        for (header, bytes) in &member.shipped {
            store.delete(&Name::Log(log_name(0, header.first(), header.last.index))).await.unwrap();
            let is_damaged = header.first() == 4;
            let kept = bytes.len() - if is_damaged && is_cut { 10 } else { 0 };
            all.extend_from_slice(&bytes[..kept]);
            *all.last_mut().unwrap() ^= u8::from(is_damaged);
        }
        store.put(&Name::Log(log_name(1, 1, 13)), all.into()).await.unwrap();
        let (state, restored, damaged) = restore_to(&store, Target::Newest).await.unwrap();
        assert_eq!((&state, restored.is_short, damaged), (&member.states[12], false, vec![]));
        let (state, restored, damaged) = restore_to(&store, Target::Index(7)).await.unwrap();
        assert_eq!((&state, restored.is_short, damaged.len()), (&member.states[2], true, 1));
        let (verifications, damaged) = prove(&store).await;
        let parts: Vec<_> = verifications
            .iter()
            .map(|verification| (verification.from.index, verification.to.index))
            .collect();
        assert_eq!((parts, damaged), (vec![(1, 3), (9, 13)], 1));
    }
}

async fn prove(store: &Store) -> (Vec<Verification>, usize) {
    prove_listed(store, store.catalog().await.unwrap()).await
}

async fn prove_listed(store: &Store, mut catalog: Catalog) -> (Vec<Verification>, usize) {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
    disk.create_dir_all(Path::new("scratch"), 0o700).unwrap();
    let mut damaged = 0;
    let mut notify = |event: Event<'_>| damaged += usize::from(matches!(event, Event::Damaged { .. }));
    let verifications =
        verify(store, &mut catalog, 1, &disk, Path::new("scratch"), &mut notify).await.unwrap();
    (verifications, damaged)
}

#[tokio::test]
async fn an_archive_is_verified_by_restoring_it() {
    let (_, store) = shipped().await;
    let (verifications, damaged) = prove(&store).await;
    let [verification] = &verifications[..] else { panic!("{verifications:?}") };
    assert_eq!((verification.from.index, verification.to.index, verification.equal, damaged), (1, 13, 1, 0));
    assert!(verification.passed());
    // A full backup is intact, but holds different data.
    let mut other = Member::new();
    other.step(&Step::Empty);
    (0..8).for_each(|_| other.step(&Step::Put { key: 1, lease: 0 }));
    other.copy();
    put_full(&store, full_name(9, 9), &other.copies[0].2).await;
    let (verifications, _) = prove(&store).await;
    assert_eq!((&verifications[0].different[..], verifications[0].passed()), (&[full_name(9, 9)][..], false));
    // Without the entries before it, the full backup starts a new run.
    store.delete(&Name::Log(log_name(0, 6, 7))).await.unwrap();
    let (verifications, _) = prove(&store).await;
    let parts: Vec<_> =
        verifications.iter().map(|verification| (verification.from.index, verification.to.index)).collect();
    assert_eq!(parts, [(1, 5), (9, 13)]);
    flip(&store, Name::Log(log_name(0, 12, 13))).await;
    let (verifications, damaged) = prove(&store).await;
    assert_eq!((verifications[1].to.index, verifications[1].passed(), damaged), (11, false, 1));
}

/// Members merge and delete objects while a restore is running.
#[tokio::test]
async fn concurrent_maintenance_is_not_reported_as_damage() {
    let (member, store) = shipped().await;
    let listed = store.catalog().await.unwrap();
    let all: Vec<_> = member.shipped.iter().map(|(_, bytes)| &bytes[..]).collect();
    store.put(&Name::Log(log_name(1, 1, 13)), all.concat().into()).await.unwrap();
    for log in listed.all_logs() {
        store.delete(&Name::Log(log.name)).await.unwrap();
    }
    let (disk, mut damaged) = (SimDisk::new(), 0);
    let mut notify = |event: Event<'_>| damaged += usize::from(matches!(event, Event::Damaged { .. }));
    let (shared, plan) = (Arc::new(disk.clone()), listed.plan(Target::Index(7), None).unwrap());
    let restored = restore(&store, &mut listed.clone(), plan, shared, Path::new(FILE), &mut notify).await;
    assert_eq!((state_of(disk), restored.unwrap().is_short, damaged), (member.states[6].clone(), false, 0));
    store.delete(&Name::Full(full_name(1, 1))).await.unwrap();
    let (verifications, damaged) = prove_listed(&store, listed).await;
    assert_eq!((verifications.len(), verifications[0].passed(), damaged), (1, true, 0));
}

/// A lifecycle rule deletes log objects that were never merged.
#[tokio::test]
async fn missing_uploads_are_reported() {
    let (member, store) = shipped().await;
    let last = member.shipped.last().unwrap().0.last.index;
    let record = Shipper { shipped: last, until: Moment(last * 1000), ..Shipper::default() };
    store.put(&Name::Shipper { line: 1, epoch: 1 }, records::write(&record)).await.unwrap();
    let behind = async |target| {
        let catalog = store.survey().await.unwrap();
        match prove_point(&catalog.plan(target, None).unwrap(), Evidence::listed(&catalog)).err()?.cause {
            Cause::LaterChanges(Gap {
                extent: Extent::Tail { sign: Sign::Uploaded { index }, .. }, ..
            }) => Some(index),
            cause => panic!("{cause:?}"),
        }
    };
    assert_eq!(behind(Target::Newest).await, None);
    let newest = *store.catalog().await.unwrap().logs(1).last().unwrap();
    store.delete(&Name::Log(newest.name)).await.unwrap();
    assert_eq!(behind(Target::Newest).await, Some(last));
    assert_eq!(behind(Target::Time(Moment(last * 1000 - 1))).await, Some(last));
    assert_eq!(behind(Target::Time(Moment(5500))).await, None);
    assert_eq!(behind(Target::Index(newest.name.first - 1)).await, None);
}

/// The uploading member has only public keys, and a restore needs a private key.
#[tokio::test]
async fn an_encrypted_archive_needs_its_key() {
    let identity: Identity = KEY.parse().unwrap();
    let mut member = Member::new();
    member.recipients = vec![identity.recipient()];
    member.step(&Step::Empty);
    member.copy();
    (0..3).for_each(|number| member.step(&Step::Put { key: number, lease: 0 }));
    member.ship();
    let store = Store::in_memory();
    let mut packed = Vec::new();
    std::io::Read::read_to_end(&mut full::Packed::new(&member.copies[0].2[..]).unwrap(), &mut packed)
        .unwrap();
    let name = Name::Full(FullName { encrypted: true, ..full_name(1, 1) });
    store.put(&name, age::seal(&member.recipients, &packed).unwrap().into()).await.unwrap();
    let (header, bytes) = &member.shipped[0];
    store.put(&Name::Log(log_name(0, header.first(), header.last.index)), bytes.clone()).await.unwrap();

    let locked = restore_to(&store, Target::Newest).await.unwrap_err();
    assert!(locked.to_string().contains("pass the private key file with --identity"), "{locked}");
    let with_key = store.clone().with_identities(vec![identity]);
    let (state, restored, damaged) = restore_to(&with_key, Target::Newest).await.unwrap();
    assert_eq!(damaged, Vec::<String>::new());
    assert_eq!((&state, restored.is_short), (member.states.last().unwrap(), false));
    flip(&with_key, name).await;
    assert!(matches!(restore_to(&with_key, Target::Newest).await, Err(RestoreError::Damaged { .. })));
}

/// Stores a full backup that [`KEY`] does not open.
async fn put_locked_full(store: &Store, index: u64) -> Name {
    let name = Name::Full(FullName { encrypted: true, ..full_name(index, index as i64) });
    let sealed = age::seal(&[OTHER_RECIPIENT.parse().unwrap()], b"database").unwrap();
    store.put(&name, sealed.into()).await.unwrap();
    name
}

#[tokio::test]
async fn full_backups_for_another_key_are_skipped() {
    for indexes in [&[13][..], &[10], &[10, 11, 12, 13]] {
        let (member, store) = shipped().await;
        for index in indexes {
            put_locked_full(&store, *index).await;
        }

        let store = store.with_identities(vec![KEY.parse().unwrap()]);
        let (state, restored, skipped) = restore_to(&store, Target::Newest).await.unwrap();
        assert_eq!((&state, restored.is_short, skipped.len()), (&member.states[12], false, indexes.len()));
    }
}

#[tokio::test]
async fn a_restore_asks_for_the_key_of_a_full_backup_that_it_cannot_replace() {
    for (case, indexes, keys, deleted) in [
        ("ahead of the log", &[14][..], &[KEY][..], vec![]),
        ("after a gap", &[13], &[KEY], vec![Name::Log(log_name(0, 10, 11))]),
        ("the only one", &[13], &[KEY], vec![Name::Full(full_name(1, 1)), Name::Full(full_name(9, 9))]),
        ("no key at all", &[13], &[], vec![]),
    ] {
        let (_, store) = shipped().await;
        let mut newest = None;
        for index in indexes {
            newest = Some(put_locked_full(&store, *index).await);
        }
        for name in &deleted {
            store.delete(name).await.unwrap();
        }

        let store = store.with_identities(keys.iter().map(|key| key.parse().unwrap()).collect());
        let error = restore_to(&store, Target::Newest).await.unwrap_err();
        let RestoreError::Locked { object, .. } = error else { panic!("{case}: {error}") };
        assert_eq!(Some(object), newest, "{case}");
    }
}

/// Restores a plain and an encrypted archive written by version 0.1.0. `history.txt` lists revisions and the HashKV
/// that the member reported for each. Never regenerate these fixtures: existing archives must stay readable.
#[tokio::test]
async fn an_archive_of_the_first_version_is_read() {
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/archive-format-2");
    let history = std::fs::read_to_string(format!("{golden}/history.txt")).unwrap();
    for kind in ["plain", "encrypted"] {
        let store = Store::open(&format!("file://{golden}/{kind}"), Missing::Refused, &|_| None).unwrap();
        let store = store.with_identities(vec![KEY.parse().unwrap()]);
        for line in history.lines() {
            let revision = line.split(' ').next().unwrap().parse().unwrap();
            let (state, _, damaged) = restore_to(&store, Target::Revision(revision)).await.unwrap();
            assert_eq!((format!("{} {}", state.revision, state.hash), damaged), (line.to_owned(), vec![]));
        }
        let read = async |name: Name| store.get(&name).await.unwrap();
        let manifest: Manifest = records::read(&read(Name::Manifest).await).unwrap();
        let first: Line = records::read(&read(Name::Line(1)).await).unwrap();
        assert_eq!((first.cluster, first.parent), (manifest.cluster, None));
        let mark: Mark = records::read(&read(Name::Mark(MarkName::new("golden").unwrap())).await).unwrap();
        let (state, ..) = restore_to(&store, Target::Index(mark.index)).await.unwrap();
        assert_eq!((mark.line, mark.revision), (1, state.revision));
    }
}

#[tokio::test]
async fn a_denied_anonymous_write_is_reported_unless_a_recorded_revision_confirms_it() {
    let put = Step::Put { key: 0, lease: 0 };
    for (denied, revisions, target, expected) in [
        (&put, [None, None], Target::Newest, Some(4)),
        (&put, [None, Some(1)], Target::Index(4), Some(4)),
        (&put, [None, Some(1)], Target::Newest, None),
        (&put, [Some(1), None], Target::Newest, None),
        (&Step::User { name: 0 }, [Some(1); 2], Target::Newest, Some(4)),
        (&Step::Role { name: 0 }, [Some(1); 2], Target::Newest, Some(4)),
    ] {
        let (mut member, store) = (Member::new(), Store::in_memory());
        member.enable_auth();
        member.ship();
        member.copy();
        for (step, revision) in [denied, &Step::Empty].into_iter().zip(revisions) {
            member.step(step);
            member.ship_with(revision);
        }

        put_full(&store, full_name(3, 1), &member.copies[0].2).await;
        for (header, bytes) in &member.shipped {
            store
                .put(&Name::Log(log_name(0, header.first(), header.last.index)), bytes.clone())
                .await
                .unwrap();
        }

        let mut catalog = store.catalog().await.unwrap();
        let plan = catalog.plan(target, None).unwrap();
        let mut unverified = None;
        let mut notify = |event: Event<'_>| {
            if let Event::Unverified { index } = event {
                unverified = Some(index);
            }
        };
        restore(&store, &mut catalog, plan, Arc::new(SimDisk::new()), Path::new(FILE), &mut notify)
            .await
            .unwrap();
        assert_eq!(unverified, expected, "{revisions:?} {target:?}");
    }
}

#[tokio::test]
async fn a_restore_is_short_if_it_does_not_reach_a_damaged_full_backup() {
    for (index, is_short) in [(13, false), (14, true), (30, true)] {
        let (_, store) = shipped().await;
        store.put(&Name::Full(full_name(index, index as i64)), "damaged".into()).await.unwrap();

        let (_, restored, damaged) = restore_to(&store, Target::Newest).await.unwrap();
        assert_eq!((restored.index, restored.is_short, damaged.len()), (13, is_short, 1));
    }
}

#[tokio::test]
async fn a_restore_past_a_damaged_full_backup_is_unverified_if_there_is_a_root_user() {
    for has_root in [false, true] {
        let (mut member, store) = (Member::new(), Store::in_memory());
        if has_root {
            member.enable_auth();
        } else {
            (0..3).for_each(|_| member.step(&Step::Empty));
        }
        member.copy();
        put_full(&store, full_name(3, 1), &member.copies[0].2).await;
        store.put(&Name::Full(full_name(4, 1)), "damaged".into()).await.unwrap();

        let mut catalog = store.catalog().await.unwrap();
        let plan = catalog.plan(Target::Newest, None).unwrap();
        let mut is_unverified = false;
        let mut notify = |event: Event<'_>| is_unverified |= matches!(event, Event::Unverified { .. });
        restore(&store, &mut catalog, plan, Arc::new(SimDisk::new()), Path::new(FILE), &mut notify)
            .await
            .unwrap();
        assert_eq!(is_unverified, has_root);
    }
}
