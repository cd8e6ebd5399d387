//! `backup undo`: reverses a range of revisions for the selected keys, and leaves later writes alone.

use std::path::Path;

use backup::store::{Missing, Store};
use cli::progress::Watched;
use cli::{FlagSpec, Flags, Kind};
use client::Client;
use client::proto::etcdserverpb as pb;
use client::proto::retcdpb::{BackupReadRequest, BackupStatusRequest};
use etcdutl::offline::selection;
use history::{Archive, Revisions, Selection, States, count_keys};

use super::local_replay::LocalReplay;
use super::plan::{Plan, Rules};
use super::write::{Consent, Guard, Written, batches};
use super::{failed, kubernetes, live};
use crate::commands::backup::is_json;
use crate::commands::scratch_dir::ScratchDir;
use crate::failure::{Failure, INCOMPLETE};
use crate::print::say;
use crate::session::Session;

pub static FLAGS: &[FlagSpec] = &[
    selection::EXACT_KEY,
    selection::PREFIX,
    selection::KUBE_NAMESPACE,
    FlagSpec::new("revisions", Kind::Text, "revisions to reverse, such as 19404 or 19404-19450 (required)")
        .required(),
    FlagSpec::new(
        "archive",
        Kind::Text,
        "URL of the archive with the old values (default: the cluster's history, or else its own archive)",
    ),
    selection::TIMELINE,
    super::IDENTITY,
    super::SCRATCH_DIR,
    super::ALLOW_UNVERIFIED,
    FlagSpec::new(
        "force",
        Kind::Bool,
        "also restore keys that have changed since these revisions, which discards those changes",
    ),
    FlagSpec::new("without-leases", Kind::Bool, "restore keys whose lease is gone as keys that never expire"),
    FlagSpec::new(
        "controllers-stopped",
        Kind::Bool,
        "confirm that the Kubernetes controllers are stopped; required if their objects need several transactions",
    ),
    super::DRY_RUN,
    super::YES,
];

/// What to undo, and where its old values are.
struct Request {
    selection: Selection,
    revisions: Revisions,
    archive: Option<String>,
    timeline: Option<u64>,
    replay: LocalReplay,
}

pub async fn undo(session: &mut Session) -> Result<(), Failure> {
    let request = Request::from_flags(session.flags())?;
    let consent = Consent::from_flags(session.flags())?;
    let (settings, client) = session.open().await?;
    let flags = session.flags();
    let is_json = is_json(&settings)?;

    let cluster_id = request.check_cluster(&settings.limited(&client)).await?;
    let patient = || settings.limited_if_asked(&client);
    let States { before, after, spans_gap } = request.states(&patient(), cluster_id).await?;
    let now = live::current(&patient(), &request.selection).await?;
    let rules = Rules {
        leases: live::leases(&settings, &client, &before).await?,
        drops_leases: flags.bool("without-leases"),
        overwrites: flags.bool("force"),
        skips_terminating: true,
        spans_gap,
    };

    let mut plan = Plan::new(&before, &after, &now, &rules);
    kubernetes::order(&mut plan);
    kubernetes::check_namespaces(&patient(), &plan, &before, request.revisions.first).await?;
    plan.show(is_json, consent);
    if !plan.changes.is_empty() {
        eprintln!(
            "This reverses the changes of all clients to the selected keys in revisions {}.",
            request.revisions
        );
    }
    if spans_gap {
        let gap = match request.archive {
            Some(_) => "has a gap in this range",
            None => "may have a gap in this range (pass --archive to check that)",
        };
        eprintln!(
            "Warning: the archive {gap}. The old values may be outdated, and keys that were rightly deleted in the gap return too."
        );
    }
    if kubernetes::has_objects(&plan, &now) {
        check_controllers(&plan, flags.bool("controllers-stopped"), consent)?;
    }

    let mut written = Written::default();
    let mut result = Ok(());
    if !plan.changes.is_empty() && consent.obtain(&format!("{}. Continue?", intention(&plan))).await? {
        // The user may have taken long to answer.
        if consent == Consent::Ask {
            kubernetes::check_namespaces(&patient(), &plan, &before, request.revisions.first).await?;
        }
        result = written.write(&settings, &client, &plan.changes, Guard::Unchanged).await;
    }

    say(if is_json {
        json(&request, &plan, consent, &written)
    } else {
        summary(&plan, consent, &written, result.is_ok())
    });
    result?;
    if plan.skipped.is_empty() && !plan.has_quota_rules { Ok(()) } else { Err(Failure::silent(INCOMPLETE)) }
}

fn check_controllers(plan: &Plan, are_stopped: bool, consent: Consent) -> Result<(), Failure> {
    eprintln!("{}", kubernetes::WARNING);
    if are_stopped {
        return Ok(());
    }

    if batches(&plan.changes).len() > 1 && consent != Consent::DryRun {
        return Err(failed(format!(
            "nothing was written: this undo needs several transactions, and {}",
            kubernetes::STOP_CONTROLLERS
        )));
    }
    eprintln!("Warning: {}.", kubernetes::STOP_CONTROLLERS);
    Ok(())
}

impl Request {
    fn from_flags(flags: &Flags) -> Result<Self, Failure> {
        let request = Self {
            selection: Selection::new(selection::selectors(flags)).map_err(Failure::arguments)?,
            revisions: flags.text("revisions").parse().map_err(Failure::arguments)?,
            archive: flags.is_given("archive").then(|| flags.text("archive")),
            timeline: selection::timeline(flags),
            replay: LocalReplay::from_flags(flags)?,
        };

        if flags.repeated("revisions").len() > 1
            || request.revisions.first < 2
            || request.revisions.last == i64::MAX
        {
            return Err(Failure::arguments(
                "--revisions expects one range that has an end, and starts at revision 2 or later",
            ));
        }
        if request.timeline.is_some() && request.archive.is_none() {
            return Err(Failure::arguments("--timeline requires --archive"));
        }
        Ok(request)
    }

    /// Fails if the cluster has not reached the revisions. Returns its ID.
    async fn check_cluster(&self, client: &Client) -> Result<u64, Failure> {
        let (key, _) = self.selection.0[0].ranges().swap_remove(0);
        let header = client
            .call(pb::RangeRequest { count_only: true, ..client::get(key) })
            .await?
            .header
            .unwrap_or_default();
        if header.revision < self.revisions.last {
            return Err(failed(format!(
                "the cluster is only at revision {}: check --revisions and --endpoints",
                header.revision
            )));
        }
        Ok(header.cluster_id)
    }

    async fn states(&self, client: &Client, cluster_id: u64) -> Result<States, Failure> {
        if self.archive.is_none()
            && let Some(before) = live::at_revision(client, &self.selection, self.revisions.first - 1).await?
            && let Some(after) = live::at_revision(client, &self.selection, self.revisions.last).await?
        {
            return Ok(States { before, after, spans_gap: false });
        }

        let read = ScratchDir::new(&self.replay.scratch_parent)?.run(async |dir| match &self.archive {
            Some(url) => self.read_archive(url, cluster_id, dir).await,
            None => self.read_through_member(client, dir).await,
        });
        let states = read.await?;

        if self.archive.is_some() && self.contradicts(client, &states).await? {
            return Err(failed(
                "the archive has another history than the cluster, which was probably restored since: check --archive and --timeline",
            ));
        }
        Ok(states)
    }

    /// Returns whether what the cluster still knows differs from the archive. A restore can keep the cluster ID, and then
    /// uses revisions a second time.
    async fn contradicts(&self, client: &Client, states: &States) -> Result<bool, Failure> {
        for (revision, keys) in
            [(self.revisions.first - 1, &states.before), (self.revisions.last, &states.after)]
        {
            if live::at_revision(client, &self.selection, revision).await?.is_some_and(|live| live != *keys) {
                return Ok(true);
            }
        }

        let now = live::current(client, &self.selection).await?;
        let mut survivors = now.values().filter(|kv| kv.create_revision <= self.revisions.last);
        Ok(survivors.any(|kv| match states.after.get(&kv.key) {
            Some(then) if kv.mod_revision > self.revisions.last => then.create_revision != kv.create_revision,
            then => then != Some(kv),
        }))
    }

    async fn read_archive(&self, url: &str, cluster_id: u64, dir: &Path) -> Result<States, Failure> {
        let _progress = Watched::start("restoring", 0, || 0);
        let store = Store::open_patient(url, Missing::Refused, &|name| std::env::var(name).ok())
            .map_err(|error| failed(format!("--archive: {error}")))?;
        let archive =
            Archive::open(store.with_identities(self.replay.identities.clone()), self.timeline).await?;

        let owner = archive.cluster().await?;
        if owner.0 != cluster_id {
            return Err(failed(format!(
                "timeline {} belongs to cluster {owner}, but the endpoints to cluster {cluster_id:x}: check --archive, --timeline and --endpoints",
                archive.timeline
            )));
        }
        Ok(archive.states(&self.selection, self.revisions, dir, self.replay.allows_unverified).await?)
    }

    async fn read_through_member(&self, client: &Client, dir: &Path) -> Result<States, Failure> {
        let unavailable = |reason: &str| {
            failed(format!(
                "the cluster has compacted these revisions, and the member cannot supply them: {reason}. Pass --archive; \
                 without continuous backup, create one with `etcdutl backup import`"
            ))
        };
        client.call(BackupStatusRequest {}).await.map_err(|error| unavailable(&error.to_string()))?;

        let restore = async |revision| {
            let wanted = BackupReadRequest { revision, ..BackupReadRequest::default() };
            let (database, timeline) = self
                .replay
                .restore(client, &wanted, dir)
                .await?
                .ok_or_else(|| unavailable("its release is too old"))?;
            match client.call(BackupStatusRequest {}).await?.line == timeline {
                true => Ok::<_, Failure>(database),
                false => Err(unavailable("they are on an earlier timeline")),
            }
        };

        let previous = self.revisions.first - 1;
        let mut database = restore(self.revisions.last).await?;
        let after = database.keys(&self.selection, self.revisions.last)?;
        // Two separate restores do not show whether the archive has the revisions between them.
        let spans_gap = !database.has(previous) && self.revisions.first < self.revisions.last;
        if !database.has(previous) {
            drop(database);
            database = restore(previous).await?;
        }
        Ok(States { before: database.keys(&self.selection, previous)?, after, spans_gap })
    }
}

fn intention(plan: &Plan) -> String {
    let count = |sign| plan.changes.iter().filter(|change| change.action().0 == sign).count();
    format!(
        "The undo would re-create {}, change {}, delete {} and skip {}",
        count_keys(count('+')),
        count('~'),
        count('-'),
        plan.skipped.len()
    )
}

fn summary(plan: &Plan, consent: Consent, written: &Written, is_ok: bool) -> String {
    let reverse = written
        .revisions
        .map(|revisions| format!(" To reverse this, preview an undo of --revisions {revisions}."))
        .unwrap_or_default();
    if plan.changes.is_empty() && plan.skipped.is_empty() && !plan.has_quota_rules {
        "Nothing to undo: these revisions did not change the selected keys, or the keys have their earlier values again.".to_owned()
    } else if consent == Consent::DryRun {
        format!("{}. Nothing was written.", intention(plan))
    } else if is_ok {
        format!("Restored {}, skipped {}.{reverse}", count_keys(written.keys), plan.skipped.len())
    } else {
        format!(
            "The cluster has confirmed only the first {} of {}. Once the error below is resolved, run the command again to complete the undo.",
            written.keys,
            count_keys(plan.changes.len())
        )
    }
}

fn json(request: &Request, plan: &Plan, consent: Consent, written: &Written) -> String {
    let written_revisions = written
        .revisions
        .map(|revisions| format!(",\"writtenRevisions\":\"{revisions}\""))
        .unwrap_or_default();
    format!(
        "{{\"revisions\":\"{}\",\"dryRun\":{},{},\"restored\":{}{written_revisions}}}",
        request.revisions,
        consent == Consent::DryRun,
        plan.json_fields(),
        written.keys
    )
}
