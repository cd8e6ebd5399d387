//! Creates the pods of members.

use std::time::Duration;

use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::ResourceExt as _;

use super::act::{Outcome, StepContext};
use super::observe::{common, is_of};
use super::secrets::Missing;
use super::{Failed, accounts, credentials, restore, settings};
use crate::api::{EtcdMember, Program, Release, Restore, Settings, Start, names};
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
    /// Executes `Step::CreatePod`. `voter` gives the pod the label by which the clients' Service selects it. With
    /// `as_before`, the pod gets the settings with which the member has served, instead of those in the spec.
    ///
    /// If an input of the pod is missing, nothing is created and the step counts as done. The planner asks only for pods
    /// whose inputs it has seen, and decides again after the next observation.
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
            return self.create_restore_pod(record, release).await;
        }
        if run == Run::Raise {
            return self.create_raise_pod(record, release).await;
        }

        let settings = for_pod(world, member, as_before);
        let mut pod = self.member_pod(record, &settings, run, voter).await?;
        if let Some(rejection) = self.seen.constraints.fallback_cause(world, member) {
            settings::record_rejection(&mut pod, rejection);
        } else if member.voted && !member.is_overdue() {
            // The member is restarting, so a quota may still count its previous pod.
            self.await_quota(&pod).await;
        }
        self.create_member_pod(member, &pod, settings.release.clone()).await
    }

    /// Creates the pod that raises the revision of a promoted member. It needs retcd's tools, even for upstream etcd.
    async fn create_raise_pod(&self, record: &EtcdMember, release: &Release) -> Result<Outcome, Missing> {
        let image = if release.program == Program::Retcd {
            &release.image
        } else {
            &self.seen.world.wanted.images.retcd
        };
        let member_template = common(self.cluster, release, self.material).template();
        let template = raise_template(&member_template, record.spec.epoch);

        self.create(&promotion::pod(self.cluster, record, image, template), is_of).await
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

    /// Creates a member's pod, and records its release in the PVC's annotation. The annotation is written first, because
    /// the release may change the data as soon as the pod exists. It is reverted if the API server rejects the pod.
    async fn create_member_pod(
        &self,
        member: &Member,
        pod: &Pod,
        release: Release,
    ) -> Result<Outcome, Missing> {
        if member.release.as_ref() == Some(&release) {
            return self.create(pod, is_of).await;
        }

        // Detect a rejection before writing to the PVC. Writing and reverting the annotation would trigger another
        // reconcile at once, so a pod that keeps being rejected would cause a busy loop.
        self.dry_run(pod).await?;
        self.update_volume_record(&member.name, |memo| memo.release = Some(release)).await?;

        let created = self.create(pod, is_of).await;
        let was_rejected =
            matches!(&created, Err(Missing::Failed(failed)) if failed.is_certainly_not_created());
        if was_rejected && member.release.is_some() {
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
        // If spec.auth was removed since, a promoted member's data must not bring back the operator's users.
        let data_epoch = record.spec.data_epoch.unwrap_or(record.spec.epoch);
        let has_managed_users = run == Run::Alone
            && accounts::may_have_managed_users(self.operator, self.cluster, data_epoch).await?;

        let own = Own {
            name: &record.name_any(),
            begins: run == Run::First && record.spec.start == Start::New && !self.seen.world.is_born(),
            initial_cluster: &self.initial_cluster(record, run),
            directory: record.spec.directory.as_deref().unwrap_or(DATA_DIR),
            run,
            voter,
            had_users: has_managed_users,
        };
        let mut pod = common(cluster, &settings.release, self.material).pod(&own);
        pod.annotations_mut().insert(names::SETTINGS.to_owned(), settings::encode(settings));

        // Upstream etcd has no continuous backup, and needs no credentials.
        if settings.release.program == Program::Retcd
            && let Some(archive) = Archive::of(cluster, None)
        {
            // Read the Secret again, because the previous settings may name another one than the current spec.
            let decrypts = false;
            if let Some(secret) = credentials::read(self.operator, cluster, Some(archive), decrypts).await? {
                secret.apply(&mut pod, archive.url);
            }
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
    async fn create_restore_pod(&self, record: &EtcdMember, release: &Release) -> Result<Outcome, Missing> {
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
        let release = Release {
            program: Program::Retcd,
            version: release.version.clone(),
            image: tools.image.to_owned(),
        };
        self.update_volume_record(&record.name_any(), |memo| memo.release = Some(release)).await?;

        let has_managed_users = self.may_restore_managed_users(&point).await?;
        let mut pod = job::restore(self.cluster, record, &point, archive, tools, has_managed_users);
        if let Some(secret) = secret {
            secret.apply(&mut pod, archive.url);
        }

        let restored_target =
            self.volume(&record.name_any()).and_then(|volume| VolumeRecord::of(volume)?.filled);
        if restored_target.is_some() && restored_target == job::order(&pod) {
            // An earlier pod has already restored the data, so skip the restore container and only set the password.
            pod.spec.get_or_insert_default().init_containers = None;
        }
        self.create(&pod, is_of).await
    }

    /// Returns whether the restored data may contain users that the operator created for this cluster.
    async fn may_restore_managed_users(&self, point: &Restore) -> Result<bool, Failed> {
        let is_new_cluster = self.seen.world.epoch() == 0;
        if is_new_cluster || !job::is_own_archive(self.cluster, point) {
            return Ok(false);
        }

        // The recovery target may lie in any epoch, so assume the earliest.
        let earliest_epoch = 0;
        accounts::may_have_managed_users(self.operator, self.cluster, earliest_epoch).await
    }
}
