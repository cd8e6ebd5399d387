//! Damages generated members, and compares what is salvaged with what they held. `RETCD_SALVAGE_SEEDS` runs more seeds.

mod broken_copies;
mod lost_writes;
mod offline_changes;
mod support;

use std::collections::BTreeSet;
use std::path::Path;

use bolt::format::{FLAG_BRANCH, PageHeader};
use bytes::Bytes;
use env::Random;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{self as pb, AlarmType};
use salvage::{Auth, Code, Error, Severity, Source, Span};
use support::{Files, PAGE, Salvaged, Workload};

fn seeds(default: u64) -> std::ops::Range<u64> {
    0..std::env::var("RETCD_SALVAGE_SEEDS").map_or(default, |seeds| seeds.parse().unwrap())
}

fn wrong_keys<'a>(workload: &'a Workload, salvaged: &'a Salvaged) -> BTreeSet<&'a Bytes> {
    let all = workload.keys.keys().chain(salvaged.keys.keys());
    all.filter(|key| workload.keys.get(*key) != salvaged.keys.get(*key)).collect()
}

#[track_caller]
fn assert_all_keys(workload: &Workload, salvaged: &Salvaged, case: &str) {
    assert_eq!(wrong_keys(workload, salvaged), BTreeSet::new(), "{case}: {:?}", salvaged.report);
}

/// Returns the codes of the findings that are more than notes.
fn doubts(salvaged: &Salvaged) -> Vec<Code> {
    let findings = salvaged.report.findings.iter();
    findings.filter(|finding| finding.severity > Severity::Note).map(|finding| finding.code).collect()
}

#[track_caller]
fn assert_lossless(workload: &Workload, salvaged: &Salvaged, expected_doubts: &[Code], case: &str) {
    assert_all_keys(workload, salvaged, case);
    let report = &salvaged.report;
    assert_eq!(salvaged.leases, workload.leases, "{case}");
    assert_eq!(
        (&doubts(salvaged)[..], report.revision),
        (expected_doubts, workload.revision),
        "{case}: {report:?}"
    );
}

const VERIFIED: &[Code] = &[];
const UNVERIFIED: &[Code] = &[Code::UnverifiedData];

/// Describes the wrong keys that the report does not name. A key that is missing cannot be named, so its revision must be
/// in a reported gap.
fn unreported(workload: &Workload, salvaged: &Salvaged, case: &str) -> Option<String> {
    let doubts = || salvaged.report.findings.iter().filter(|finding| finding.severity > Severity::Note);
    let mut wrong = Vec::new();
    for key in wrong_keys(workload, salvaged) {
        let revision = workload.changed[key] as u64;
        let is_named = doubts().any(|finding| finding.keys.contains(key));
        let mut gaps = doubts().flat_map(|finding| &finding.revisions);
        let is_in_gap = gaps.any(|gap| (gap.first..=gap.last.unwrap_or(u64::MAX)).contains(&revision));
        let is_missing = !salvaged.keys.contains_key(key);
        let lacks_entries = salvaged.finding(Code::MissingEntries).is_some();
        if !(is_named || is_missing && (is_in_gap || lacks_entries)) {
            wrong.push(format!(
                "{key:?} changed at {revision}{}",
                if is_missing { " is missing" } else { "" }
            ));
        }
    }
    let findings =
        salvaged.report.findings.iter().map(|finding| (finding.code, &finding.revisions, &finding.entries));
    (!wrong.is_empty()).then(|| format!("{case}: {}: {:?}", wrong.join(", "), findings.collect::<Vec<_>>()))
}

fn without_wal(files: &Files) -> Files {
    Files { segments: Vec::new(), ..files.clone() }
}

/// Removes the first segment, as a member does in time, so that the database cannot simply be built again.
fn purged(files: &Files) -> Files {
    Files { segments: files.segments[1..].to_vec(), ..files.clone() }
}

fn branch_pages(files: &Files) -> Vec<usize> {
    let pages = files.db.as_ref().unwrap().chunks(PAGE).enumerate();
    let is_branch = |id: usize, header: PageHeader| header.id == id as u64 && header.flags == FLAG_BRANCH;
    pages.filter(|(id, page)| is_branch(*id, PageHeader::parse(page).unwrap())).map(|(id, _)| id).collect()
}

#[test]
fn a_sound_member_loses_nothing() {
    let workload = Workload::mixed(1, 700, true);
    let files = workload.files(25);
    assert_lossless(&workload, &files.salvage(), VERIFIED, "whole WAL");
    assert_lossless(&workload, &purged(&files).salvage(), UNVERIFIED, "purged WAL");
    let bare = without_wal(&workload.files(0)).salvage();
    assert_all_keys(&workload, &bare, "no WAL");
    assert_eq!(bare.report.findings[0].code, Code::WalEnd);
}

#[test]
fn a_complete_wal_makes_up_for_any_database() {
    let workload = Workload::mixed(2, 700, true);
    let sound = workload.files(10);
    let mut truncated = sound.clone();
    truncated.db().truncate(sound.pages() / 2 * PAGE + 100);
    let mut zeroed = sound.clone();
    (0..sound.pages()).step_by(3).for_each(|page| zeroed.zero(page));
    let deleted = Files { db: None, ..sound.clone() };
    let old = Files { db: workload.files(500).db, ..sound };
    for (case, files) in [("truncated", truncated), ("zeroed", zeroed), ("deleted", deleted), ("old", old)] {
        let salvaged = files.salvage();
        assert_lossless(&workload, &salvaged, VERIFIED, case);
        assert_eq!(salvaged.report.auth, Auth::Disabled, "{case}");
    }
}

#[test]
fn lost_meta_and_branch_pages_cost_no_key() {
    let workload = Workload::mixed(3, 700, false);
    let sound = without_wal(&workload.files(0));
    for (case, pages) in
        [("metas", vec![0, 1]), ("meta 0", vec![0]), ("meta 1", vec![1]), ("branches", branch_pages(&sound))]
    {
        let mut files = sound.clone();
        pages.into_iter().for_each(|page| files.zero(page));
        let salvaged = files.salvage();
        assert_all_keys(&workload, &salvaged, case);
        assert!(salvaged.finding(Code::DatabaseDamaged).is_some(), "{case}");
        assert_eq!(salvaged.report.auth, Auth::Disabled, "{case}");
    }
}

#[test]
fn an_outdated_leaf_in_place_of_the_root_hides_no_key() {
    let mut workload = Workload::new(20);
    for number in 0..200 {
        workload.put(&format!("key/{number:03}"), 150, 0);
    }
    workload.compact(150);
    let mut files = without_wal(&workload.files(0));
    let leaf = files.find(b"key/000")[0] / PAGE * PAGE;
    for root in branch_pages(&files) {
        // A page starts with its own ID.
        files.db().copy_within(leaf + 8..leaf + PAGE, root * PAGE + 8);
    }
    assert_all_keys(&workload, &files.salvage(), "outdated root");
}

#[test]
fn any_page_that_the_wal_covers_is_rebuilt() {
    for compacts in [false, true] {
        let mut workload = Workload::new(4);
        // Fill the segment that is purged with requests that write no key.
        for _ in 0..support::ENTRIES_PER_SEGMENT {
            workload.grant();
        }
        workload.put("first", 10, 0);
        workload.extend(400, compacts);
        let sound = purged(&workload.files(5));
        for page in 0..sound.pages() {
            let mut files = sound.clone();
            files.zero(page);
            assert_all_keys(&workload, &files.salvage(), &format!("page {page}, compacts: {compacts}"));
        }
    }
}

#[test]
fn a_damaged_long_value_is_rebuilt_or_named() {
    let mut workload = Workload::mixed(5, 150, false);
    workload.put("long", 5 * PAGE, 0);
    workload.extend(150, false);
    let sound = purged(&workload.files(0));
    let mut zeroed = sound.clone();
    let mut flipped = sound.clone();
    for offset in sound.find(&workload.keys[&b"long"[..]].0[..30]) {
        zeroed.zero(offset / PAGE + 2);
        flipped.db()[offset + PAGE] ^= 4;
    }
    assert_lossless(&workload, &zeroed.salvage(), UNVERIFIED, "zeroed");
    assert_lossless(&workload, &flipped.salvage(), UNVERIFIED, "flipped");
    let salvaged = without_wal(&zeroed).salvage();
    assert!(salvaged.finding(Code::ValuesMayBeDamaged).unwrap().keys.contains(&"long".into()));
    // Only the page's checksum reveals this. The other keys of that page are named too.
    let salvaged = without_wal(&flipped).salvage();
    assert!(!wrong_keys(&workload, &salvaged).is_empty());
    assert_eq!(unreported(&workload, &salvaged, "flipped"), None);
}

#[test]
fn a_flipped_bit_in_the_wal_costs_nothing() {
    let mut workload = Workload::mixed(6, 300, false);
    let sound = purged(&workload.files(190));
    for _ in 0..30 {
        let mut files = sound.clone();
        let segment = &mut files.segments[1].1;
        let offset = workload.random.below(segment.len() as u64) as usize;
        segment[offset] ^= 1 << workload.random.below(8);
        let mut salvaged = files.salvage();
        // A correction in a long record is a doubt.
        salvaged.report.findings.retain(|finding| finding.code != Code::WalDamaged);
        assert_lossless(&workload, &salvaged, UNVERIFIED, &format!("byte {offset}"));
    }
}

#[test]
fn missing_entries_are_named_and_later_ones_applied() {
    let mut workload = Workload::mixed(7, 450, false);
    workload.put("last", 10, 0);
    let mut files = workload.files(300);
    files.segments.remove(2);
    let salvaged = files.salvage();
    let missing = salvaged.finding(Code::MissingEntries).unwrap();
    assert_eq!(
        (missing.severity, missing.entries[0].first, missing.entries[0].last),
        (Severity::Loss, 201, Some(300))
    );
    assert_eq!(salvaged.keys[&b"last"[..]], workload.keys[&b"last"[..]]);
    assert_eq!(unreported(&workload, &salvaged, "missing segment"), None);

    // A segment that the database has applied is not needed.
    let mut files = workload.files(10);
    files.segments.remove(2);
    assert_lossless(&workload, &files.salvage(), UNVERIFIED, "applied segment");

    files.segments.pop();
    assert_eq!(files.salvage().report.findings[0].code, Code::WalEnd);
}

#[test]
fn one_percent_of_zeroed_pages_leave_95_percent_of_the_keys() {
    let mut workload = Workload::new(8);
    for number in 0..6000 {
        workload.put(&format!("key/{number}"), 200, 0);
    }
    let sound = without_wal(&workload.files(0));
    for round in seeds(10) {
        let mut files = sound.clone();
        for _ in 0..sound.pages().div_ceil(100) {
            files.zero(workload.random.below(sound.pages() as u64) as usize);
        }
        let salvaged = files.salvage();
        assert!(wrong_keys(&workload, &salvaged).len() <= 300, "round {round}");
        assert_eq!(unreported(&workload, &salvaged, &format!("round {round}")), None);
    }
}

#[test]
fn authentication_is_never_lost_silently() {
    let mut workload = Workload::new(9);
    workload.enable_auth();
    workload.extend(250, false);
    let sound = workload.files(0);
    let rebuilt = Files { db: None, ..sound.clone() }.salvage();
    assert_lossless(&workload, &rebuilt, VERIFIED, "deleted database");
    assert!(rebuilt.auth.is_enabled() && rebuilt.report.auth == Auth::Enabled);

    let mut no_root = purged(&sound);
    sound.find(b"authUsers").into_iter().for_each(|offset| no_root.zero(offset / PAGE));
    let mut renamed = purged(&sound);
    sound.find(b"authEnabled").into_iter().for_each(|offset| renamed.db()[offset + 5] ^= 1);
    for files in [no_root, renamed, Files { db: None, ..purged(&sound) }] {
        let salvaged = files.salvage();
        assert!(salvaged.auth.is_enabled() && salvaged.auth.user("root").is_some());
        assert!(salvaged.report.auth == Auth::Locked && salvaged.finding(Code::AuthLost).is_some());
    }
}

#[test]
fn an_auth_enable_after_missing_entries_locks_the_member() {
    let mut workload = Workload::mixed(10, 197, false);
    workload.enable_auth();
    let mut files = workload.files(150);
    files.segments.remove(1);
    assert_eq!(files.salvage().report.auth, Auth::Locked);
}

#[test]
fn keys_of_a_lost_lease_still_expire() {
    let mut workload = Workload::new(11);
    let lease = workload.grant();
    workload.put("leased", 10, lease);
    for number in 0..100 {
        workload.put(&format!("key/{number}"), 100, 0);
    }
    let mut files = without_wal(&workload.files(0));
    files.find(b"authUsers").into_iter().for_each(|offset| files.zero(offset / PAGE));
    let salvaged = files.salvage();
    let lost = salvaged.finding(Code::LeasesLost).unwrap();
    assert_eq!(
        (&lost.leases, &lost.keys, &salvaged.leases),
        (&vec![lease], &vec!["leased".into()], &vec![lease])
    );
}

#[test]
fn whatever_is_wrong_is_reported() {
    let mut failures = Vec::new();
    // Seed 25 loses only the second put of a transaction, seeds 40 and 51 lead to wrong guesses, and seed 74 leaves a key
    // on a free page after its lease was revoked.
    for seed in seeds(9).chain([25, 40, 51, 74]) {
        let mut workload = Workload::mixed(seed, 950, seed % 3 != 0);
        let unapplied = [0, 0, 7, 350][seed as usize % 4];
        let sound = workload.files(unapplied);
        for round in 0..12 {
            let mut below = |bound: usize| workload.random.below(bound as u64) as usize;
            let mut files = sound.clone();
            for _ in 0..below(6) {
                files.zero(below(sound.pages()));
            }
            match below(6) {
                0 => branch_pages(&sound).into_iter().for_each(|page| files.zero(page)),
                1 => (0..2).for_each(|page| files.zero(page)),
                2 => files.db().truncate((sound.pages() / 2 + below(sound.pages() / 2)) * PAGE),
                _ => {}
            }
            // Keep the end of the WAL, because nothing can say which keys were changed after it.
            let last = files.segments.len() - 1;
            files.segments.drain(..below(last + usize::from(unapplied == 0) + 1));
            if files.segments.len() > 2 && below(3) == 0 {
                let number = below(files.segments.len() - 1);
                let segment = &mut files.segments[number].1;
                let sector = below(segment.len() / 512);
                segment[512 * sector..][..512].fill(0);
            }
            failures.extend(unreported(&workload, &files.salvage(), &format!("seed {seed}, round {round}")));

            let salvaged = lost_writes::without_checksums(files).salvage();
            failures.extend(unreported(
                &workload,
                &salvaged,
                &format!("seed {seed}, round {round}, no checksums"),
            ));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn a_flipped_bit_in_the_database_is_never_reported_as_complete() {
    let mut workload = Workload::mixed(14, 320, true);
    let sound = workload.files(5);
    let records = sound.find(b"key/");
    let mut complete = 0;
    for round in seeds(40) {
        // Hit a record's revision, key, lease or the start of its value.
        let near = records[workload.random.below(records.len() as u64) as usize];
        let offset = near - 19 + workload.random.below(50) as usize;
        let mut files = sound.clone();
        files.db()[offset] ^= 1 << workload.random.below(8);
        let salvaged = files.salvage();
        if doubts(&salvaged).is_empty() {
            assert_lossless(&workload, &salvaged, VERIFIED, &format!("round {round}"));
            complete += 1;
        }
        assert!(doubts(&purged(&files).salvage()).contains(&Code::UnverifiedData), "round {round}");
    }
    assert!(complete >= seeds(40).end * 9 / 10, "a complete WAL usually makes up for the damage: {complete}");
}

#[test]
fn a_wal_that_silently_lost_its_end_does_not_revive_a_key() {
    let mut workload = Workload::new(15);
    let lease = workload.grant();
    for number in 0..60 {
        workload.put(&format!("key/{number}"), 150, if number == 0 { lease } else { 0 });
    }
    let segments = workload.files(0).segments;
    workload.revoke_oldest();
    let mut files = Files { segments, ..workload.files(0) };
    // Without a root page, only the last record shows that the WAL was longer.
    files.find(b"authUsers").into_iter().for_each(|offset| files.zero(offset / PAGE));
    let salvaged = files.salvage();
    assert_all_keys(&workload, &salvaged, "lost deletion");
    assert!(doubts(&salvaged).contains(&Code::FilesDisagree), "{:?}", salvaged.report);
}

#[test]
fn a_snap_file_shows_that_the_wal_lost_its_end() {
    let disk = Files { db: None, ..Workload::mixed(16, 49, false).files(0) }.disk();
    let name = wal::snap::file_name(types::LogPosition { index: 60, term: 2 });
    disk.open(&Path::new("d").join(name), env::OpenMode::CreateNew(0o600)).unwrap();
    let salvaged = support::salvage(disk).unwrap();
    let missing = salvaged.finding(Code::MissingEntries).unwrap();
    assert_eq!(missing.entries, [Span { first: 51, last: Some(60) }]);
}

#[test]
fn an_old_wal_is_not_replayed_over_a_restore_whose_root_is_lost() {
    let before_deletion = || {
        let mut workload = Workload::new(15);
        let lease = workload.grant();
        (0..60).for_each(|number| workload.put(&format!("key/{number}"), 150, lease));
        workload
    };
    let restored = before_deletion();
    let mut old = before_deletion();
    old.revoke_oldest();

    // Without the meta pages, the search finds a root of the old cluster.
    for has_meta_pages in [true, false] {
        let mut files = Files { segments: old.files(0).segments, ..restored.files(0) };
        let lost = if has_meta_pages { files.find(b"authUsers") } else { vec![0, PAGE] };
        lost.into_iter().for_each(|offset| files.zero(offset / PAGE));
        let disk = files.disk();
        let name = wal::snap::file_name(types::LogPosition { index: 1, term: 1 });
        disk.open(&Path::new("d").join(name), env::OpenMode::CreateNew(0o600)).unwrap();

        let salvaged = support::salvage(disk).unwrap();
        assert_all_keys(&restored, &salvaged, "restored keys");
        assert!(doubts(&salvaged).contains(&Code::FilesDisagree), "{:?}", salvaged.report);
    }
}

#[test]
fn the_wal_of_another_cluster_is_noticed() {
    let segments = Workload::mixed(17, 90, false).files(0).segments;
    let salvaged = Files { segments, ..Workload::mixed(18, 40, false).files(0) }.salvage();
    assert!(doubts(&salvaged).contains(&Code::FilesDisagree), "{:?}", salvaged.report);
}

#[test]
fn a_flipped_bit_does_not_disable_authentication() {
    // The purged segment holds `auth enable` in the first case, and not in the second.
    for before in [0, 120] {
        let mut workload = Workload::mixed(19, before, false);
        workload.enable_auth();
        workload.extend(120, false);
        let mut files = workload.files(0);
        let name = b"authEnabled";
        files.find(name).into_iter().for_each(|offset| files.db()[offset + name.len()] = 0);
        let replayed = files.salvage();
        assert_lossless(&workload, &replayed, &[Code::FilesDisagree], "whole WAL");
        let continued = purged(&files).salvage();
        assert!(replayed.auth.is_enabled() && continued.auth.is_enabled(), "{before}");
        assert!(doubts(&continued).contains(&Code::AuthLost), "{before}");
    }
}

#[test]
fn one_surviving_member_addition_does_not_pass_for_a_single_member() {
    let mut workload = Workload::mixed(23, 120, false);
    let index = workload.entries.len() as u64 + 1;
    workload.entries.push(types::Entry { index, term: 2, ..workload.entries[0].clone() });

    let salvaged = Files { db: None, ..purged(&workload.files(1)) }.salvage();
    assert!(doubts(&salvaged).contains(&Code::OtherMembers), "{:?}", salvaged.report);
}

#[test]
fn a_failing_page_checksum_casts_doubt_on_authentication() {
    let mut workload = Workload::mixed(24, 20, false);
    workload.enable_auth();
    let sound = without_wal(&workload.files(0));

    // Both changes leave valid records.
    let name = b"authEnabled";
    let mut disabled = sound.clone();
    sound.find(name).into_iter().for_each(|offset| disabled.db()[offset + name.len()] = 0);
    assert_eq!(disabled.salvage().report.auth, Auth::Locked);

    let name = b"authRevision";
    let mut changed = sound.clone();
    sound.find(name).into_iter().for_each(|offset| changed.db()[offset + name.len() + 7] ^= 64);
    assert!(doubts(&changed.salvage()).contains(&Code::AuthLost));
}

fn alarm(action: AlarmAction, kind: AlarmType, member_id: u64) -> pb::InternalRaftRequest {
    let request = pb::AlarmRequest { action: action as i32, member_id, alarm: kind as i32 };
    pb::InternalRaftRequest { alarm: Some(request.into()), ..Default::default() }
}

/// Returns a workload whose next entries are not in the first segment, and which has no key yet.
fn past_the_first_segment() -> Workload {
    let mut workload = Workload::new(25);
    for _ in 0..support::ENTRIES_PER_SEGMENT {
        workload.grant();
    }
    workload
}

#[test]
fn disarming_an_alarm_that_is_not_active_costs_no_earlier_put() {
    for (kind, member) in [(AlarmType::Nospace, 1), (AlarmType::Corrupt, 1), (AlarmType::Nospace, 0)] {
        let mut workload = past_the_first_segment();
        workload.put("before", 10, 0);
        workload.push(alarm(AlarmAction::Deactivate, kind, member));
        workload.put("after", 10, 0);

        let salvaged = Files { db: None, ..purged(&workload.files(0)) }.salvage();
        assert_all_keys(&workload, &salvaged, &format!("{kind:?} of member {member}"));
    }
}

#[test]
fn an_alarm_rejects_puts_only_until_it_is_disarmed() {
    for kind in [AlarmType::Nospace, AlarmType::Corrupt] {
        let mut workload = past_the_first_segment();
        workload.put("before", 10, 0);
        workload.push(alarm(AlarmAction::Activate, kind, 1));
        let put = pb::PutRequest { key: "rejected".into(), ..Default::default() };
        workload.push(pb::InternalRaftRequest { put: Some(put), ..Default::default() });
        workload.push(alarm(AlarmAction::Deactivate, kind, 1));
        workload.put("after", 10, 0);

        let salvaged = Files { db: None, ..purged(&workload.files(0)) }.salvage();
        assert_all_keys(&workload, &salvaged, &format!("{kind:?}"));
    }
}

#[test]
fn a_newer_received_database_that_is_unusable_raises_a_doubt() {
    let files = Workload::mixed(26, 20, false).files(0);
    for (index, expected) in [(10, VERIFIED), (500, &[Code::DatabaseDamaged][..])] {
        let disk = files.disk();
        let path = Path::new("d").join(wal::snap::db_file_name(index));
        disk.open(&path, env::OpenMode::CreateNew(0o600)).unwrap();
        assert_eq!(doubts(&support::salvage(disk).unwrap()), expected);
    }
}

#[test]
fn garbage_causes_no_panic() {
    let mut workload = Workload::mixed(12, 320, true);
    let sound = workload.files(30);
    for _ in seeds(150) {
        let random = &mut workload.random;
        let mut files =
            Files { segments: sound.segments[random.below(3) as usize..].to_vec(), ..sound.clone() };
        for _ in 0..1 << random.below(9) {
            let file = match random.below(4) {
                0 => &mut files.segments[0].1,
                _ => files.db.as_mut().unwrap(),
            };
            // Prefer the start of a page, where the header and the elements are.
            let within = if random.below(2) == 0 { 64 } else { PAGE as u64 };
            let offset =
                random.below((file.len() / PAGE) as u64) as usize * PAGE + random.below(within) as usize;
            file[offset] = random.next_u64() as u8;
        }
        files.salvage();
    }
    let noise: Vec<u8> = (0..20 * PAGE).map(|_| workload.random.next_u64() as u8).collect();
    let files = Files { db: Some(noise.clone()), segments: vec![(sound.segments[0].0, noise)] };
    assert!(matches!(support::salvage(files.disk()), Err(Error::NothingReadable)));
}

#[test]
fn a_running_member_is_refused() {
    let files = Workload::mixed(13, 10, false).files(0);
    let segment = files.segments[0].0.file_name();
    for (name, kind) in [("db", env::LockKind::FlockExclusive), (&segment, env::LockKind::OfdExclusive)] {
        let disk = files.disk();
        let dir = Path::new("d");
        let held = disk.open(&dir.join(name), env::OpenMode::ReadWrite).unwrap();
        assert!(held.try_lock(kind).unwrap());
        assert!(matches!(Source::member(&*disk, dir, dir), Err(Error::InUse(path)) if path.ends_with(name)));
    }
}
