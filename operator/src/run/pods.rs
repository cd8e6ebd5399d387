//! Creates the pods of members.

use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt as _;

use super::act::{Outcome, StepContext};
use super::observe::{common, is_of};
use super::secrets::Missing;
use super::{Failed, accounts, credentials, restore, settings};
use crate::api::{EtcdMember, Program, Release, Settings, Start, names};
use crate::objects::credentials::ArchiveSecret;
use crate::objects::job::{self, Archive};
use crate::objects::pod::{DATA_DIR, Own};
use crate::objects::promotion;
use crate::objects::resource_quota::Excess;
use crate::objects::volume::VolumeRecord;
use crate::plan::settings::for_pod;
use crate::plan::{Member, Run, raise_template};

/// For how long a ResourceQuota may still count a pod that is gone.
const QUOTA_LAG_SECONDS: u32 = 5;

impl StepContext<'_> {
    pub(super) async fn create_pod(
        &self,
        name: &str,
        run: Run,
        voter: bool,
        as_before: bool,
    ) -> Result<Outcome, Missing> {
        let world = &self.seen.world;
        let (Some(record), Some(member), Some(release)) =
            (self.record(name), world.member(name), &world.noted.release)
        else {
            return Ok(Outcome::Done);
        };
        if run == Run::Restore {
            return self.fill(record, release).await;
        }
        if run == Run::Raise {
            let image =
                if release.program == Program::Retcd { &release.image } else { &world.wanted.images.retcd };
            let template =
                raise_template(&common(self.cluster, release, self.material).template(), record.spec.epoch);
            return self.create(&promotion::pod(self.cluster, record, image, template), is_of).await;
        }

        let settings = for_pod(world, member, as_before);
        let mut pod = self.member_pod(record, &settings, run, voter).await?;
        match self.seen.constraints.fallback_cause(world, member) {
            Some(rejection) => settings::record_rejection(&mut pod, rejection),
            None if member.voted && !member.is_overdue() => self.await_quota(&pod).await,
            None => {}
        }
        self.start(member, &pod, settings.release.clone()).await
    }

    /// Gives the quota controller time to notice that the member's previous pod is gone.
    async fn await_quota(&self, pod: &Pod) {
        for _ in 0..QUOTA_LAG_SECONDS {
            if !self.dry_run(pod).await.is_err_and(|failed| Excess::parse(&failed.to_string()).is_some()) {
                return;
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Creates a member's pod. Its PVC names a release before that can touch the data, but never one that was rejected.
    async fn start(&self, member: &Member, pod: &Pod, release: Release) -> Result<Outcome, Missing> {
        if member.release.as_ref() == Some(&release) {
            return self.create(pod, is_of).await;
        }

        // This spares the PVC two writes at each attempt, which would cause the next attempt at once.
        self.dry_run(pod).await?;
        self.update_volume_record(&member.name, |memo| memo.release = Some(release)).await?;

        let created = self.create(pod, is_of).await;
        if member.release.is_some()
            && matches!(&created, Err(Missing::Failed(failed)) if failed.is_rejection())
        {
            let volume = self.api::<PersistentVolumeClaim>().get(&member.name).await?;
            self.annotate_volume(&volume, None, |memo| memo.release.clone_from(&member.release)).await?;
        }
        created
    }

    /// Returns the pod that a member would get from the spec.
    pub(super) async fn replacement_pod(&self, name: &str) -> Result<Pod, Failed> {
        let record = self.record(name).expect("each observed member has an EtcdMember");
        self.member_pod(record, &self.seen.world.wanted.settings, Run::Member, true).await
    }

    async fn member_pod(
        &self,
        record: &EtcdMember,
        settings: &Settings,
        run: Run,
        voter: bool,
    ) -> Result<Pod, Failed> {
        let cluster = &settings.applied(self.cluster);
        let epoch = record.spec.data_epoch.unwrap_or(record.spec.epoch);
        let own = Own {
            name: &record.name_any(),
            begins: run == Run::First && record.spec.start == Start::New && !self.seen.world.is_born(),
            initial_cluster: &self.initial_cluster(record, run),
            directory: record.spec.directory.as_deref().unwrap_or(DATA_DIR),
            run,
            voter,
            had_users: run == Run::Alone
                && accounts::may_have_managed_users(self.operator, self.cluster, epoch).await?,
        };
        let mut pod = common(cluster, &settings.release, self.material).pod(&own);
        pod.annotations_mut().insert(names::SETTINGS.to_owned(), settings::encode(settings));

        // Read the Secret again, because a pod that is created with the previous settings may use a different Secret
        // than the current spec.
        let archive = Archive::of(cluster, None).filter(|_| settings.release.program == Program::Retcd);
        if let Some((archive, secret)) =
            archive.zip(credentials::read(self.operator, cluster, archive, false).await?)
        {
            secret.apply(&mut pod, archive.url);
        }
        Ok(pod)
    }

    /// Returns the value of `--initial-cluster`. A member that joins with an empty volume uses this list to find the
    /// cluster. A member that restarts as a single-member cluster uses it to check whether the other members are still
    /// running.
    fn initial_cluster(&self, record: &EtcdMember, run: Run) -> String {
        let own = self.peer_url(&record.name_any());
        let mut pairs = vec![format!("{}={own}", record.name_any())];
        if run == Run::Alone {
            let others = self.objects.members.iter().map(|other| other.name_any());
            let others = others.filter(|other| *other != record.name_any());
            pairs.extend(others.map(|other| format!("{other}={}", self.peer_url(&other))));
        }
        // Without a quorum the list is empty. A member that has no data then exits, and its pod is created again.
        if run == Run::First && record.spec.start == Start::Join {
            // Use each peer's member ID as its name in `--initial-cluster`. The names must be unique, and members of an
            // adopted StatefulSet may all have the same name.
            let others = self.seen.listed.iter().filter(|peer| !peer.peer_ur_ls.contains(&own));
            pairs.extend(
                others.flat_map(|peer| peer.peer_ur_ls.iter().map(|url| format!("{:x}={url}", peer.id))),
            );
        }
        pairs.join(",")
    }

    /// Creates the pod that restores an archive onto the member's volume.
    async fn fill(&self, record: &EtcdMember, release: &Release) -> Result<Outcome, Missing> {
        let Some(point) = restore::point(self.cluster, self.objects, self.seen.world.epoch()) else {
            return Ok(Outcome::Done);
        };
        let Some(archive) = Archive::of(self.cluster, Some(&point)) else { return Ok(Outcome::Done) };
        let secret = self.seen.credentials.restore.as_ref();
        let archive = Archive { has_identity: secret.is_some_and(ArchiveSecret::has_identity), ..archive };
        let uid = self.cluster.uid().unwrap_or_default();
        let has_old_tools = self.operator.remember(&uid, |memory| memory.has_old_tools);
        let tools = job::Tools::of(self.cluster, &self.operator.settings.images, has_old_tools);
        // Record retcd as the PVC's release. If a re-created cluster later resumes from this PVC, it must open the
        // restored data with retcd.
        let (program, version) = (Program::Retcd, release.version.clone());
        let release = Release { program, version, image: tools.image.to_owned() };
        self.update_volume_record(&record.name_any(), |memo| memo.release = Some(release)).await?;

        // The cluster's own archive may be from any epoch. Another archive holds no users of this cluster.
        let had_users = job::is_own_archive(self.cluster, &point)
            && self.seen.world.epoch() > 0
            && accounts::may_have_managed_users(self.operator, self.cluster, 0).await?;
        let mut pod = job::restore(self.cluster, record, &point, archive, tools, had_users);
        if let Some(secret) = secret {
            secret.apply(&mut pod, archive.url);
        }
        let filled = self.volume(&record.name_any()).and_then(|volume| VolumeRecord::of(volume)?.filled);
        if filled.is_some() && filled == job::order(&pod) {
            // An earlier pod has already restored the data, so skip the restore container and only set the password.
            pod.spec.get_or_insert_default().init_containers = None;
        }
        self.create(&pod, is_of).await
    }
}
