//! `backup restore`: creates a member's data directory from any point in an archive.
//!
//! The database is built in the data directory, and then turned into a member in the same way as a snapshot file.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use backup::claim::is_any_shipped;
use backup::layout::Name;
use backup::records::{self, INSPECTION_FILE, Manifest, ORIGIN_FILE, Origin, Parent};
use backup::restore::Restored;
use backup::store::Store;
use backup::{Catalog, Plan, Target};
use cli::Flags;
use env::Disk;
use gotext::{counted, size};
use membership::InitialCluster;

use super::late_member::{NewMember, RunningMembers};
use super::output::{self, Reason, Refusal, Report};
use super::rebuild::{Outcome, rebuild};
use super::revisions::{Revisions, Token};
use super::snapshot_file::SnapshotFile;
use super::target::{Choice, Wanted};
use super::{block_on, open_with_key, shown};
use crate::commands::Invocation;
use crate::commands::restore::{FileList, Material, Restore, config_file, next_step};
use crate::failure::Failure;
use crate::files;
use crate::log;

const TOKEN: &str = "initial-cluster-token";

/// Runs `backup restore`.
pub fn run(invocation: &Invocation) -> Result<(), Failure> {
    output::run(invocation, || {
        let flags = &invocation.flags;
        let revisions = Revisions::from_flags(flags)?;
        let wanted = Wanted::new(invocation, revisions == Revisions::AboveArchive && !flags.bool("dry-run"))?;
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
            Some(file) => file.write(&choice, revisions.bump(&choice.archive.catalog, &choice.plan)),
            None => make_member(&choice, flags, revisions),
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
                Outcome::estimate(choice, "pass --identity")?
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
        Err(_) if parent.is_empty() => Outcome::estimate(choice, "pass a writable --scratch-dir")?,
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

fn make_member(choice: &Choice, flags: &Flags, revisions: Revisions) -> Result<Report, Refusal> {
    let (store, catalog, plan) = (&choice.archive.store, &choice.archive.catalog, &choice.plan);
    let config_file::Resolved { mut flags, file_list } =
        config_file::resolve(flags, &*files::disk(), config_file::Origin::Archive)?;
    let raised_by = revisions.bump(catalog, plan);
    let is_inspection = revisions == Revisions::Inspection;
    let id = if is_inspection { None } else { find_id(store)? };

    // A new cluster ID tells clients that their sessions are gone, and keeps old members out. But without the archive's
    // ID, only a cluster with its old ID could continue the archive.
    let token = Token { given: flags.text(TOKEN), is_derived: !flags.is_given(TOKEN) && id.is_some() };
    let revision = plan.full.name.revision;
    flags.set(TOKEN, token.for_restore(revision, raised_by).as_bytes()).map_err(Failure::error)?;

    let flags = &flags;
    let member = Restore::from_flags(store.url().to_owned(), flags)?.bumped_by(raised_by).checking(file_list);
    let initial = InitialCluster::parse(&flags.text("initial-cluster")).map_err(Failure::from)?;
    let mut others = None;
    let size = initial.members(&token.given).map_err(Failure::from)?.len() as u64;
    if size > 1 {
        let new = NewMember { initial, size, token, timeline: plan.line, revision, raised_by, is_inspection };
        others = new.find_others(store, catalog)?;
        check_source(store, catalog, plan.line, may_grow(plan, choice.unproven().is_none()))?;
    }

    let (restored, result) = Default::default();
    let source = Source { choice, others, raised_by, id, is_inspection, restored, result };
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
    let manifest = block_on(async { Ok(store.find_record::<Manifest>(&Name::Manifest).await?) })?;
    let id = manifest.and_then(Result::ok).map(|manifest| manifest.archive);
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
    match plan.target {
        Target::Newest => true,
        Target::Revision(wanted) => plan.end().revision.is_none_or(|reached| reached <= wanted),
        Target::Time(_) => !is_complete,
        Target::Index(_) => false,
    }
}

/// Refuses to restore one of several members from an archive that is still growing, because each member would get
/// different data.
fn check_source(store: &Store, catalog: &Catalog, timeline: u64, may_grow: bool) -> Result<(), Refusal> {
    if may_grow && block_on(async { Ok(is_any_shipped(store, catalog, timeline..=timeline).await?) })? {
        return Err(Reason::StillRunning.with(
            "a cluster still uploads to this archive. The archive grows between one restore and the next, so each \
             restored member would get different data. Stop that cluster first, or give all members a point in the \
             past with --to-revision, --to-time or --to-mark. If this member is to join a restored cluster that \
             already runs, pass the --initial-cluster and the --initial-cluster-token of the running members instead",
        ));
    }
    Ok(())
}

/// The archive as the source of a member's database.
struct Source<'a> {
    choice: &'a Choice,
    others: Option<RunningMembers>,
    raised_by: u64,
    /// The ID of the archive.
    id: Option<String>,
    is_inspection: bool,
    restored: Cell<Option<Parent>>,
    /// The result of [`Material::place`]. It is kept here because that method can return only a [`Failure`], which
    /// lacks the outcome and the [`Reason`].
    result: Cell<Option<Result<Outcome, Refusal>>>,
}

impl Material for &Source<'_> {
    fn place(&self, disk: &Arc<dyn Disk>, db: &Path) -> Result<(), Failure> {
        let result = match &self.others {
            Some(others) => others.rebuild(self.choice, disk, db),
            None => rebuild(self.choice, disk, db),
        };
        let point =
            result.as_ref().map(|outcome| outcome.restored).map_err(|refusal| refusal.failure.clone());
        self.result.set(Some(result));
        let Restored { line: timeline, index, revision, time, .. } = point?;
        self.restored.set(Some(Parent { line: timeline, index, revision, raised_by: Some(self.raised_by) }));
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
        if self.is_inspection {
            return files::create(disk, &member_dir.join(INSPECTION_FILE), &[]);
        }

        let Some((archive, parent)) = self.id.clone().zip(self.restored.get()) else { return Ok(()) };
        files::create(disk, &member_dir.join(ORIGIN_FILE), &records::write(&Origin { archive, parent }))
    }
}

#[cfg(test)]
mod tests {
    use backup::Moment;
    use bytes::Bytes;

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
    fn only_a_point_at_the_end_of_the_archive_may_grow() {
        let names =
            ["full/20261220T072503.123Z-r5-i9-l1.db.zst", "log/0/20261220T072603.123Z-r8-i10-14-l1.log"];
        let catalog = Catalog::new(names.map(|name| (name.to_owned(), 1)));
        let grows = |target, is_complete| may_grow(&catalog.plan(target, None).unwrap(), is_complete);
        assert!(grows(Target::Newest, true) && grows(Target::Revision(8), true));
        assert!(!grows(Target::Revision(7), true) && !grows(Target::Index(14), true));
        let time = Target::Time(Moment::from_stamp("20261220T082503.123Z").unwrap());
        assert!(grows(time, false) && !grows(time, true));
    }
}
