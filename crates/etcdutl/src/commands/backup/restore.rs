//! `backup restore`: creates a member's data directory from any point in an archive.
//!
//! The database is built in the data directory, and then turned into a member in the same way as a snapshot file.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use backup::claim::is_any_shipped;
use backup::joining::Beginning;
use backup::layout::Name;
use backup::records::{self, Manifest, ORIGIN_FILE, Origin, Parent};
use backup::restore::Restored;
use backup::store::Store;
use backup::{Catalog, Plan, Target};
use bytes::Bytes;
use cli::Flags;
use env::Disk;
use gotext::{counted, size};
use membership::{InitialCluster, cluster_id};
use types::ClusterId;

use super::output::{self, Reason, Refusal, Report};
use super::rebuild::{Outcome, rebuild};
use super::snapshot_file::SnapshotFile;
use super::target::{Choice, Wanted};
use super::{block_on, open_with_key, shown};
use crate::commands::Invocation;
use crate::commands::restore::{FileList, Material, Restore, config_file, next_step, requested_bump};
use crate::failure::Failure;
use crate::files;
use crate::log;

/// The safety margin that `--kubernetes` adds to the revision bump. It exceeds the number of revisions that a cluster
/// can have created but not yet archived.
const NOT_ARCHIVED: u64 = 1_000_000;

/// Runs `backup restore`.
pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    output::run(invocation, || {
        let flags = &invocation.flags;
        let wanted = Wanted::from_flags(flags)?;
        let file = flags.is_given("snapshot-file").then(|| SnapshotFile::prepare(flags)).transpose()?;
        let mut file_list = None;
        if flags.bool("dry-run") && flags.is_given("config-file") {
            let resolved = config_file::resolve(flags, &*files::disk(), config_file::Origin::DryRun)?;
            Restore::from_flags(invocation.arg_text(0), &resolved.flags)?;
            file_list = resolved.file_list;
        }

        let choice = block_on(wanted.choose(open_with_key(&invocation.arg_text(0), flags)?))?;
        match file {
            _ if flags.bool("dry-run") => dry_run(&choice, flags, file_list.as_ref()),
            Some(file) => file.write(&choice, revision_bump(&choice.archive.catalog, flags)?),
            None => make_member(&choice, flags),
        }
    })
}

/// Runs `--dry-run`. It restores into a temporary directory, because only a real restore yields the exact revision and
/// the number of keys.
fn dry_run(choice: &Choice, flags: &Flags, file_list: Option<&FileList>) -> Result<Report, Refusal> {
    let parent = flags.text("scratch-dir");
    let outcome = match files::scratch(&parent) {
        Ok(scratch) => match rebuild(choice, &scratch.disk, &scratch.dir.join("db")) {
            Err(refusal) if refusal.reason == Reason::CannotDecrypt && flags.text("identity").is_empty() => {
                Outcome::estimate(choice, "pass --identity")
            }
            rebuilt => {
                let outcome = rebuilt?;
                if let Some(list) = file_list {
                    let db =
                        files::open_to_read(scratch.disk.clone(), &scratch.dir.join("db"), Duration::ZERO)?;
                    list.check(&db.read())?;
                }
                outcome
            }
        },
        Err(_) if parent.is_empty() => Outcome::estimate(choice, "pass a writable --scratch-dir"),
        Err(failure) => return Err(failure.into()),
    };
    let mut report = outcome.report(true);
    let Some(plan) = &outcome.plan else { return Ok(report) };
    let objects = format!(
        "timeline {}: the full backup with {} ({}), then {} ({})\n",
        plan.line,
        shown(&plan.full.name.point()),
        size(plan.full.bytes),
        counted(plan.logs.len(), "log object"),
        size(plan.logs.iter().map(|log| log.bytes).sum())
    );
    report.text.insert_str(0, &objects);
    Ok(report)
}

/// Returns the amount by which the flags raise the revision.
fn revision_bump(catalog: &Catalog, flags: &Flags) -> Result<u64, Failure> {
    match (requested_bump(flags)?, flags.bool("kubernetes")) {
        (amount, false) => Ok(amount),
        (0, true) => Ok(catalog.highest_revision().unsigned_abs() + NOT_ARCHIVED),
        (_, true) => {
            Err(Failure::arguments("--kubernetes sets the revision bump automatically: omit --bump-revision"))
        }
    }
}

fn make_member(choice: &Choice, flags: &Flags) -> Result<Report, Refusal> {
    let (store, catalog, plan) = (&choice.archive.store, &choice.archive.catalog, &choice.plan);
    let resolved = config_file::resolve(flags, &*files::disk(), config_file::Origin::Archive)?;
    let flags = &resolved.flags;
    let raised_by = revision_bump(catalog, flags)?;
    let member =
        Restore::from_flags(store.url().to_owned(), flags)?.bumped_by(raised_by).checking(resolved.file_list);
    let initial = InitialCluster::parse(&flags.text("initial-cluster")).map_err(Failure::from)?;
    let members = initial.members(&flags.text("initial-cluster-token")).map_err(Failure::from)?;
    if members.len() > 1 {
        let cluster = cluster_id(members.iter().map(|member| member.id));
        let members = (cluster, members.len() as u64);
        check_others(store, catalog, members, plan.line, raised_by, flags.bool("kubernetes"))?;
        let raised_by = flags.bool("kubernetes").then_some(raised_by);
        check_source(store, catalog, plan.line, may_grow(plan, choice.is_complete), raised_by)?;
    }
    let (restored, result) = Default::default();
    let source = Source { choice, id: find_id(store)?, restored, result };
    let made = member.run_with(files::disk(), || Ok(&source));
    let outcome = source.result.take().transpose()?;
    made?;
    if std::io::IsTerminal::is_terminal(&std::io::stderr()) {
        eprintln!("{}", next_step(member.data_dir(), flags));
    }
    Ok(outcome.expect("a successful restore has built the database").report(false))
}

/// Returns the archive's ID; `None` if the manifest is missing or damaged, which does not affect the restored data.
fn find_id(store: &Store) -> Result<Option<String>, Refusal> {
    let manifest = block_on(async {
        match store.get(&Name::Manifest).await {
            Err(error) if error.is_missing() => Ok(Bytes::new()),
            found => found.map_err(Refusal::from),
        }
    })?;
    let id = records::read(&manifest).map(|manifest: Manifest| manifest.archive).ok();
    if id.is_none() {
        log::warn(
            "the archive's manifest is missing or damaged: the restored cluster may need a new --backup-url",
            &[("object", Name::Manifest.to_string().into())],
        );
    }
    Ok(id)
}

/// Returns whether the same restore could produce different data later, after more entries have been archived.
fn may_grow(plan: &Plan, is_complete: bool) -> bool {
    let reached = plan.logs.last().map_or(Some(plan.full.name.revision), |log| log.name.revision);
    match plan.target {
        Target::Newest => true,
        Target::Revision(wanted) => reached.is_none_or(|reached| reached <= wanted),
        Target::Time(_) => !is_complete,
        Target::Index(_) => false,
    }
}

/// Refuses to restore one of several members from an archive that is still growing, because each member would get
/// different data. `raised_by` is the revision bump that `--kubernetes` derived from the archive.
fn check_source(
    store: &Store,
    catalog: &Catalog,
    timeline: u64,
    may_grow: bool,
    raised_by: Option<u64>,
) -> Result<(), Refusal> {
    let is_shipped = block_on(async {
        match (raised_by, may_grow) {
            // `--kubernetes` computes the revision bump from the highest revision of any timeline, so an upload to any
            // timeline can change the result.
            (Some(_), _) => is_any_shipped(store, catalog, ..).await.map_err(Refusal::from),
            (None, true) => is_any_shipped(store, catalog, timeline..=timeline).await.map_err(Refusal::from),
            (None, false) => Ok(false),
        }
    })?;
    match is_shipped {
        true => Err(Reason::StillRunning.with(growing_archive_advice(may_grow, raised_by))),
        false => Ok(()),
    }
}

/// Explains how to restore identical members from a growing archive.
fn growing_archive_advice(may_grow: bool, raised_by: Option<u64>) -> String {
    let point = may_grow.then(|| "a point in the past with --to-revision, --to-time or --to-mark".to_owned());
    let raised_by =
        raised_by.map(|by| format!("--bump-revision={by} --mark-compacted instead of --kubernetes"));
    let flags: Vec<_> = point.into_iter().chain(raised_by).collect();
    format!(
        "a cluster still uploads to this archive. The archive grows between one restore and the next, so each \
         restored member would get different data. Stop that cluster first, or give all members {}",
        flags.join(", and ")
    )
}

/// Refuses to restore a member with different data than the members of its cluster that are already running.
fn check_others(
    store: &Store,
    catalog: &Catalog,
    (cluster, count): (ClusterId, u64),
    timeline: u64,
    raised_by: u64,
    is_kubernetes: bool,
) -> Result<(), Refusal> {
    let is_other = |began: &Beginning| {
        began.parent.line != timeline || began.raised_by.map_or(is_kubernetes, |others| others != raised_by)
    };
    let others = block_on(async {
        let began = Beginning::find(store, catalog, cluster, count).await?;
        match began.filter(is_other) {
            Some(began) if began.is_running(store, catalog).await? => Ok(Some(began)),
            _ => Ok(None),
        }
    })?;
    others.map_or(Ok(()), |began| {
        Err(Reason::StillRunning.with(running_cluster_advice(&began, timeline, is_kubernetes)))
    })
}

/// Explains how to restore a member so that it matches the running ones.
fn running_cluster_advice(began: &Beginning, timeline: u64, is_kubernetes: bool) -> String {
    let Beginning { parent, raised_by, .. } = began;
    let mut flags = Vec::new();
    if parent.line != timeline {
        flags.push(format!("--timeline={} --to-revision={}", parent.line, parent.revision));
    }
    if let Some(raised_by @ 1..) = raised_by {
        flags.push(format!("--bump-revision={raised_by} --mark-compacted"));
    }
    if is_kubernetes {
        flags.push("without --kubernetes".to_owned());
    }
    let advice = match raised_by {
        Some(_) => format!("restore it with the same settings as the running members: {}", flags.join(" ")),
        None => "wait until `etcdutl backup list` shows their first full backup".to_owned(),
    };
    format!(
        "members of this cluster are already running, and this member would get different data. If this member has \
         not run since the cluster was restored, {advice}. If it has run since then, use `etcdctl member replace`. \
         For a trial restore next to the running cluster, use another --initial-cluster-token. To restore the whole \
         cluster, first stop the running members"
    )
}

/// The archive as the source of a member's database.
struct Source<'a> {
    choice: &'a Choice,
    /// The ID of the archive.
    id: Option<String>,
    restored: Cell<Option<Parent>>,
    /// The result of [`Material::place`]. It is kept here because that method can return only a [`Failure`], which
    /// lacks the outcome and the [`Reason`].
    result: Cell<Option<Result<Outcome, Refusal>>>,
}

impl Material for &Source<'_> {
    fn place(&self, disk: &Arc<dyn Disk>, db: &Path) -> Result<(), Failure> {
        let result = rebuild(self.choice, disk, db);
        let point =
            result.as_ref().map(|outcome| outcome.restored).map_err(|refusal| refusal.failure.clone());
        self.result.set(Some(result));
        let Restored { line: timeline, index, revision, time, .. } = point?;
        self.restored.set(Some(Parent { line: timeline, index, revision }));
        log::info(
            "restored the database",
            &[
                ("line", timeline.into()),
                ("revision", revision.into()),
                ("index", index.into()),
                ("time", time.to_string().into()),
            ],
        );
        Ok(())
    }

    /// Writes a file that records the archive and the point that this member was restored from. With it, the restored
    /// cluster may keep uploading to the same archive, even if its members have different names.
    fn add_files(&self, disk: &dyn Disk, member_dir: &Path) -> Result<(), Failure> {
        let Some((archive, parent)) = self.id.clone().zip(self.restored.get()) else { return Ok(()) };
        files::create(disk, &member_dir.join(ORIGIN_FILE), &records::write(&Origin { archive, parent }))
    }
}

#[cfg(test)]
mod tests {
    use backup::Moment;

    use super::*;

    #[test]
    fn a_dry_run_checks_the_configuration_file_but_accepts_a_directory_in_use() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path().display();
        std::fs::write(format!("{dir}/in-use.yml"), format!("data-dir: {dir}")).unwrap();
        std::fs::write(format!("{dir}/relative.yml"), "data-dir: m1.etcd").unwrap();
        let unlisted = format!("data-dir: {dir}\nname: m1\ninitial-cluster: m2=http://localhost:2380");
        std::fs::write(format!("{dir}/unlisted.yml"), unlisted).unwrap();

        for (file, token, expected) in [
            ("missing.yml", "new", "missing.yml"),
            ("relative.yml", "new", "set data-dir to the absolute path"),
            ("unlisted.yml", "new", "couldn't find local name"),
            ("in-use.yml", "etcd-cluster", "has never had"),
            ("in-use.yml", "new", "no-archive"),
        ] {
            let words = [
                "backup".to_owned(),
                "restore".to_owned(),
                format!("file://{dir}/no-archive"),
                "--dry-run".to_owned(),
                format!("--config-file={dir}/{file}"),
                format!("--initial-cluster-token={token}"),
            ];
            let cli::Outcome::Run(invocation) = cli::parse::parse(&crate::ROOT, &words.map(Bytes::from))
            else {
                panic!("the command line for {file} is invalid")
            };

            let error = run(&invocation).unwrap_err().text.unwrap();
            assert!(error.contains(expected), "{file} {token}: {error}");
        }
    }

    #[test]
    fn a_growing_archive_is_explained() {
        let names =
            ["full/20261220T072503.123Z-r5-i9-l1.db.zst", "log/0/20261220T072603.123Z-r8-i10-14-l1.log"];
        let catalog = Catalog::new(names.map(|name| (name.to_owned(), 1)));
        let grows = |target, is_complete| may_grow(&catalog.plan(target, None).unwrap(), is_complete);
        assert!(grows(Target::Newest, true) && grows(Target::Revision(8), true));
        assert!(!grows(Target::Revision(7), true) && !grows(Target::Index(14), true));
        let time = Target::Time(Moment::from_stamp("20261220T082503.123Z").unwrap());
        assert!(grows(time, false) && !grows(time, true));
        let advice = growing_archive_advice(true, Some(500));
        assert!(
            advice
                .ends_with("or --to-mark, and --bump-revision=500 --mark-compacted instead of --kubernetes")
        );
    }

    #[test]
    fn a_late_member_is_told_the_settings_of_the_others() {
        let parent = Parent { line: 2, index: 12, revision: 9 };
        let check = |raised_by, timeline, is_kubernetes, expected: &str| {
            let advice =
                running_cluster_advice(&Beginning { line: 3, parent, raised_by }, timeline, is_kubernetes);
            assert!(advice.contains(expected), "{advice}");
        };
        check(Some(0), 3, false, "as the running members: --timeline=2 --to-revision=9. If it has run");
        check(
            Some(500),
            2,
            true,
            "as the running members: --bump-revision=500 --mark-compacted without --kubernetes.",
        );
        check(None, 3, true, "shows their first full backup.");
    }
}
