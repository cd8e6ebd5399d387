//! Compares every combination of filters with a plain list of the changes.
//!
//! A snapshot has the same changes as the archive, but without users and times. Its copies once passed every filter.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io::Read as _;
use std::path::Path;

use backup::Moment;
use backup::chunk::{Builder, Rules};
use backup::full::Packed;
use backup::layout::{FullName, Name};
use backup::records::{self, Line, Manifest};
use backup::store::Store;
use bytes::Bytes;
use proptest::prelude::*;
use types::{ClusterId, CompatVersion, LogPosition, MemberId};

use super::member::{Member, block_on};
use crate::{
    Archive, Download, MemberArchive, Purpose, Query, Revisions, Scope, Selection, Selector, Snapshot,
    Sources,
};

const KEYS: &[&str] = &["/a", "/b", "other"];
const USERS: &[&str] = &["alice", "bob"];
const CLUSTER: ClusterId = ClusterId(1);
const TIMELINE: u64 = 1;

#[derive(Clone, Debug)]
enum Step {
    Write { user: &'static str, key: &'static str, is_deletion: bool },
    Compact,
    FullBackup,
}

/// A change of one key, as the model knows it.
struct Change {
    revision: i64,
    key: &'static str,
    is_deletion: bool,
    user: &'static str,
    time: Moment,
    is_archived: bool,
}

/// The revision, the key, the user and the time.
type Listed = (i64, Bytes, Option<String>, Option<Moment>);

fn write() -> impl Strategy<Value = Step> {
    (prop::sample::select(USERS), prop::sample::select(KEYS), prop::bool::weighted(0.25))
        .prop_map(|(user, key, is_deletion)| Step::Write { user, key, is_deletion })
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![12 => write(), 1 => Just(Step::Compact), 2 => Just(Step::FullBackup)]
}

/// A history, and the values of the filters.
#[derive(Debug)]
struct Case {
    archived: Vec<Step>,
    not_uploaded: Vec<Step>,
    bounds: [prop::sample::Index; 4],
}

fn case() -> impl Strategy<Value = Case> {
    let bounds = prop::array::uniform4(any::<prop::sample::Index>());
    (prop::collection::vec(step(), 10..20), prop::collection::vec(write(), 0..3), bounds)
        .prop_map(|(archived, not_uploaded, bounds)| Case { archived, not_uploaded, bounds })
}

proptest! {
    // A search restores several databases, so the combinations are dealt out to the histories.
    #![proptest_config(ProptestConfig { cases: 1, max_shrink_iters: 0, ..super::config() })]

    #[test]
    fn each_combination_of_filters_lists_exactly_the_matching_changes(cases in prop::collection::vec(case(), 5)) {
        for (number, case) in cases.iter().enumerate() {
            check_combinations(case, (number..1 << 6).step_by(cases.len()), number % 2 == 0);
        }
    }
}

/// Each bit of a combination stands for a filter.
fn check_combinations(case: &Case, combinations: impl Iterator<Item = usize>, is_named: bool) {
    let cluster = Cluster::play(&case.archived, &case.not_uploaded);
    let [since, until, first, last] = case.bounds;
    let mut times =
        [since, until].map(|bound| time_of(1 + bound.index(cluster.member.index() as usize) as u64));
    let mut revisions = [first, last].map(|bound| 1 + bound.index(cluster.current.revision as usize) as i64);
    times.sort();
    revisions.sort_unstable();

    for combination in combinations {
        let has = |filter: u32| combination & (1 << filter) != 0;
        let selector = if has(0) { Selector::Key("/a".into()) } else { Selector::Prefix("/".into()) };
        let query = Query {
            selection: Selection(vec![selector]),
            revisions: has(1).then_some(Revisions { first: revisions[0], last: revisions[1] }),
            since: has(2).then_some(times[0]),
            until: has(3).then_some(times[1]),
            user: has(4).then(|| "bob".to_owned()),
            deletes_only: has(5),
        };
        cluster.check(&query, is_named, &format!("filters {combination:06b}, {times:?}, {revisions:?}"));
    }
}

/// Each entry is applied one second after the previous one.
fn time_of(index: u64) -> Moment {
    Moment(1_700_000_000_000 + 1000 * index)
}

struct Cluster {
    member: Member,
    changes: Vec<Change>,
    fulls: Vec<(FullName, Snapshot)>,
    /// The last entry in the archive.
    archived_index: u64,
    current: Snapshot,
    /// The archives that were written, by their first index, their last index and their number of full backups.
    archives: RefCell<HashMap<(u64, u64, usize), Archive>>,
    dir: tempfile::TempDir,
}

impl Cluster {
    fn play(archived: &[Step], not_uploaded: &[Step]) -> Self {
        let mut member = Member::new();
        let (mut changes, mut fulls) = (Vec::new(), Vec::<(FullName, Snapshot)>::new());
        let mut archived_index = 0;

        for (number, step) in [Step::FullBackup].iter().chain(archived).chain(not_uploaded).enumerate() {
            let is_archived = number <= archived.len();
            let previous = member.revision();
            match *step {
                Step::Write { user, key, is_deletion } => {
                    member.user = user;
                    member.write(key, (!is_deletion).then(|| number.to_string()).as_deref(), None);
                    let (revision, time) = (member.revision(), time_of(member.index()));
                    if revision > previous {
                        changes.push(Change { revision, key, is_deletion, user, time, is_archived });
                    }
                }
                Step::Compact => member.compact(),
                Step::FullBackup if fulls.last().is_some_and(|(last, _)| last.index == member.index()) => {}
                Step::FullBackup => {
                    let index = member.index();
                    let name = FullName {
                        line: TIMELINE,
                        index,
                        revision: previous,
                        time: time_of(index),
                        encrypted: false,
                    };
                    fulls.push((name, member.snapshot()));
                }
            }
            if is_archived {
                archived_index = member.index();
            }
        }

        let current = member.snapshot();
        let dir = tempfile::tempdir().unwrap();
        Self { member, changes, fulls, archived_index, current, archives: RefCell::default(), dir }
    }

    /// The search reads a named archive, or else downloads the parts that it needs.
    fn check(&self, query: &Query, is_named: bool, context: &str) {
        let findings = block_on(async {
            let whole = self.archive(&self.fulls, self.archived_index).await;
            let sources = match is_named {
                true => Sources { archive: Some(&whole), ..Sources::default() },
                false => Sources { member_archive: Some(self), ..Sources::default() },
            };
            let (sources, scope) =
                (Sources { current: Some(&self.current), ..sources }, Scope::new(query.selection.clone()));
            sources.search(query, scope, Purpose::List, self.dir.path(), &mut |_, _| {}).await.unwrap()
        });

        let mut listed = Vec::<Listed>::new();
        for row in findings.rows(query) {
            let time = row.when.is_known().then_some(row.when.latest);
            listed.extend(
                row.changes.iter().map(|one| (row.revisions.last, one.key.clone(), row.user.clone(), time)),
            );
        }

        // Without a period, a search ends at the first full backup before a match.
        let first =
            if query.has_period() || listed.is_empty() { 1 } else { findings.coverage.searched.first };
        let candidates =
            self.changes.iter().filter(|one| one.revision >= first && self.may_match(one, query));
        let (expected, left_out): (Vec<_>, Vec<_>) =
            candidates.partition(|change| change.is_archived || query.user.is_none());

        assert_eq!(listed, Vec::from_iter(expected.into_iter().map(Change::listed)), "{context}");
        let admits_it = findings.coverage.problems.iter().any(|problem| problem.contains("--by-user"));
        assert_eq!(admits_it, !left_out.is_empty(), "{context}");
    }

    /// Of a change that is not uploaded yet, the sources show only that it is later than the archive.
    fn may_match(&self, change: &Change, query: &Query) -> bool {
        let has_user_and_time = match change.is_archived {
            true => {
                query.user.as_ref().is_none_or(|user| user == change.user)
                    && query.since.is_none_or(|since| since <= change.time)
                    && query.until.is_none_or(|until| change.time <= until)
            }
            false => query.until.is_none_or(|until| time_of(self.archived_index) <= until),
        };
        has_user_and_time
            && query.selection.contains(change.key.as_bytes())
            && query.revisions.is_none_or(|wanted| wanted.contains(change.revision))
            && (change.is_deletion || !query.deletes_only)
    }

    /// Returns an archive with these full backups, and the entries from the first of them up to `last_index`.
    async fn archive(&self, fulls: &[(FullName, Snapshot)], last_index: u64) -> Archive {
        let first_index = fulls[0].0.index;
        let contents = (first_index, last_index, fulls.len());
        if let Some(archive) = self.archives.borrow().get(&contents) {
            return archive.clone();
        }

        let store = Store::in_memory();
        let (id, created) = ("0".repeat(32), time_of(0));
        let line = Line { cluster: CLUSTER, parent: None, created, nonce: id.clone() };
        store.put(&Name::Line(TIMELINE), records::write(&line)).await.unwrap();
        let manifest = Manifest { archive: id, cluster: CLUSTER, created };
        store.put(&Name::Manifest, records::write(&manifest)).await.unwrap();

        for (name, snapshot) in fulls {
            upload(&store, *name, &snapshot.path).await;
        }
        for index in first_index + 1..=last_index {
            self.upload_entry(&store, index).await;
        }

        let archive = Archive::open(store, None).await.unwrap();
        self.archives.borrow_mut().insert(contents, archive.clone());
        archive
    }

    async fn upload_entry(&self, store: &Store, index: u64) {
        let (entry, revision) = &self.member.log[index as usize - 1];
        let rules = Rules { compat: CompatVersion::V3_5, persist_checkpoints: false, minimum_ttl_seconds: 2 };
        let before = LogPosition { index: index - 1, term: entry.term };

        let mut builder = Builder::new(rules, CLUSTER, MemberId(1), TIMELINE, before);
        builder.push(time_of(index), entry);
        let (header, bytes) = builder.finish(Some(*revision), &[]).unwrap();
        store.put_log(header.object_name(), bytes).await.unwrap();
    }
}

/// As a member does, it sends one full backup, and the entries up to the first after the revision.
impl MemberArchive for Cluster {
    fn last_revision(&self) -> i64 {
        self.current.revision
    }

    fn download(&self, revision: i64) -> Download<'_> {
        Box::pin(async move {
            let full = self.fulls.iter().rposition(|(name, _)| name.revision <= revision).unwrap();
            let next = self.member.log.iter().find(|(_, reached)| *reached > revision);
            let last_index = next.map_or(u64::MAX, |(entry, _)| entry.index).min(self.archived_index);
            Ok(Some(self.archive(&self.fulls[full..=full], last_index).await))
        })
    }
}

impl Change {
    fn listed(&self) -> Listed {
        match self.is_archived {
            true => (self.revision, self.key.into(), Some(self.user.to_owned()), Some(self.time)),
            false => (self.revision, self.key.into(), None, None),
        }
    }
}

async fn upload(store: &Store, name: FullName, database: &Path) {
    let mut packed = Vec::new();
    Packed::new(std::fs::File::open(database).unwrap()).unwrap().read_to_end(&mut packed).unwrap();
    store.put(&Name::Full(name), packed.into()).await.unwrap();
}
