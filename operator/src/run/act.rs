//! Executes one step. Requests carry preconditions such as UIDs, so a step that arrives late cannot affect an object
//! that has been replaced in the meantime.

use std::time::Instant;

use client::proto::etcdserverpb as pb;
use client::{Client, Error};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use kube::api::{DeleteParams, EvictParams, Patch, PatchParams, PostParams, Preconditions};
use kube::{Api, Resource, ResourceExt as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::fmt::Debug;

use super::Failed;
use super::context::Operator;
use super::observe::{Objects, Seen, common, expansion, has_owner_named, holds_data_of, is_of};
use super::secrets::{Material, Missing};
use super::upgrade_check::examine;
use super::{adopted, pod_status, refusals, restore, settings};
use crate::api::{EtcdCluster, EtcdMember, EtcdMemberSpec, Release, Settings, Start, names};
use crate::objects::job;
use crate::objects::pod::DATA_DIR;
use crate::objects::volume::{VolumeRecord, is_copy, restore_target, volume};
use crate::objects::{metadata, promotion};
use crate::plan::origins::gives_own_urls;
use crate::plan::report::Problem;
use crate::plan::versions::minor;
use crate::plan::{Change, Member, Note, Step};

/// Part of the API server's error for the eviction of a pod that several budgets select. It has no reason code.
const SEVERAL_BUDGETS: &str = "more than one PodDisruptionBudget";

/// The result of a step.
pub enum Outcome {
    Done,
    /// etcd or a PodDisruptionBudget refuses the step for now.
    NotYet(String),
}

/// The context in which a step is executed.
pub struct StepContext<'a> {
    pub operator: &'a Operator,
    pub cluster: &'a EtcdCluster,
    pub objects: &'a Objects,
    pub seen: &'a Seen,
    pub material: Option<&'a Material>,
}

/// Returns the name of a step for metrics and events.
pub fn name(step: &Step) -> &'static str {
    match step {
        Step::Note(_) => "Note",
        Step::CreateMember { .. } => "CreateMember",
        Step::ChangeMember { .. } => "ChangeMember",
        Step::DeleteMember { .. } => "DeleteMember",
        Step::RecallMember { .. } => "RecallMember",
        Step::CreateVolume { .. } => "CreateVolume",
        Step::GrowVolume { .. } => "GrowVolume",
        Step::DeleteVolume { .. } => "DeleteVolume",
        Step::CreatePod { .. } => "CreatePod",
        Step::DeletePod { .. } => "DeletePod",
        Step::EvictPod { .. } => "EvictPod",
        Step::MarkVoter { .. } => "MarkVoter",
        Step::AddLearner { .. } => "AddLearner",
        Step::Promote { .. } => "Promote",
        Step::RemoveMember { .. } => "RemoveMember",
        Step::MoveLeader { .. } => "MoveLeader",
        Step::EnableDowngrade { .. } => "EnableDowngrade",
        Step::CancelDowngrade => "CancelDowngrade",
        Step::ScaleAdopted { .. } => "ScaleAdopted",
        Step::EndRestore { .. } => "EndRestore",
    }
}

impl StepContext<'_> {
    pub async fn act(&self, step: &Step) -> Result<Outcome, Missing> {
        match step {
            Step::Note(note) => self.note(note).await?,
            Step::CreateMember { name, epoch, start, restore } => {
                let filling = *start == Start::Restore;
                let spec = EtcdMemberSpec {
                    cluster: self.cluster.name_any(),
                    epoch: *epoch,
                    data_epoch: None,
                    start: *start,
                    begun: false,
                    joined: false,
                    voted: false,
                    member_id: None,
                    volume: None,
                    // Use a unique directory name, because a reused disk may still hold the data of another cluster.
                    directory: Some(match filling {
                        true => format!("restored-{epoch}-{}", self.mark()),
                        false => format!("{DATA_DIR}-{}", self.mark()),
                    }),
                    restore: restore.clone(),
                    filling,
                    alone: false,
                    raising: false,
                    raise_failure: None,
                    leaving: false,
                };
                return self.create_member(name, spec).await;
            }
            Step::RecallMember { name } => return self.recall(name).await,
            Step::ChangeMember { name, change } => self.change(name, change).await?,
            Step::DeleteMember { name } => {
                let Some(metadata) = self.record(name).map(|record| &record.metadata) else {
                    return Ok(Outcome::Done);
                };
                let (uid, resource_version) = (metadata.uid.clone(), metadata.resource_version.clone());
                self.delete::<EtcdMember>(name, Preconditions { uid, resource_version }).await?;
            }
            Step::CreateVolume { name } => {
                let Some(record) = self.record(name) else { return Ok(Outcome::Done) };
                let volume = volume(self.cluster, name, &record.spec);
                return self
                    .create(&volume, |other, cluster| holds_data_of(other, cluster) && !is_copy(other))
                    .await;
            }
            Step::GrowVolume { name } => self.grow(name).await?,
            Step::DeleteVolume { name, uid } => self.delete::<PersistentVolumeClaim>(name, only(uid)).await?,
            Step::CreatePod { name, run, voter, as_before } => {
                return self.create_pod(name, *run, *voter, *as_before).await;
            }
            Step::DeletePod { name, uid } => {
                self.note_filled(name, uid).await?;
                self.delete::<Pod>(name, only(uid)).await?;
            }
            Step::EvictPod { name, uid } => return self.evict(name, uid).await,
            Step::MarkVoter { name } => {
                let patch = json!({"metadata": {"labels": {names::ROLE: "voter"}}});
                self.patch::<Pod>(name, patch).await?;
            }
            Step::ScaleAdopted { replicas } => self.scale_adopted(*replicas).await?,
            Step::EndRestore { id, outcome } => {
                let its = self.objects.restores.iter().find(|restore| restore.uid().as_ref() == Some(id));
                if let Some(restore) = its {
                    restore::end(self.operator, self.cluster, &self.objects.restores, restore, outcome)
                        .await?;
                }
            }
            step => return self.ask_members(step).await,
        }
        Ok(Outcome::Done)
    }

    async fn scale_adopted(&self, replicas: i32) -> Result<(), Missing> {
        let Some(adopt) = &self.cluster.spec.adopt else { return Ok(()) };
        let sets = self.api::<StatefulSet>();
        if let Some(problem) = adopted::retention_problem(&sets.get(&adopt.stateful_set).await?) {
            return Err(Missing::Problem(problem));
        }

        let patch = Patch::Merge(json!({"spec": {"replicas": replicas}}));
        sets.patch_scale(&adopt.stateful_set, &PatchParams::default(), &patch).await?;
        Ok(())
    }

    /// Returns a prefix of the cluster's UID, which distinguishes it from other clusters.
    fn mark(&self) -> String {
        self.cluster.uid().unwrap_or_default().chars().take(8).collect()
    }

    pub(super) fn record(&self, name: &str) -> Option<&EtcdMember> {
        self.objects.members.iter().find(|record| record.name_any() == name).map(|record| &**record)
    }

    async fn create_member(&self, name: &str, spec: EtcdMemberSpec) -> Result<Outcome, Missing> {
        let mut record = EtcdMember::new(name, spec);
        record.metadata = metadata(self.cluster, name);
        self.create(&record, is_of).await
    }

    /// Re-creates an EtcdMember from the annotation on its PVC.
    async fn recall(&self, name: &str) -> Result<Outcome, Missing> {
        let problem = |reason, message| Err(Missing::Problem(Problem { reason, message }));
        let Some(volume) = self.volume(name) else { return Ok(Outcome::Done) };
        let Some(memo) = VolumeRecord::of(volume) else {
            let text = format!(
                "The contents of the PVC {name} are unknown, because its annotation {} is invalid. Next: run the operator version that wrote it, or \
                 correct the annotation",
                names::MEMBER
            );
            return problem("NameTaken", text);
        };
        if memo.encrypted != self.cluster.spec.tls.is_some() {
            let (was, next) = if memo.encrypted { ("with", "add") } else { ("without", "remove") };
            let text = format!(
                "The volumes are from a cluster {was} tls. Next: to keep the data, delete this EtcdCluster, {next} \
                 spec.tls in its manifest, and create it again. To start without that data, use another name"
            );
            return problem("NameTaken", text);
        }
        let record = memo.record;
        let volume = record.volume.is_some().then(|| volume.uid()).flatten();
        self.create_member(name, EtcdMemberSpec { cluster: self.cluster.name_any(), volume, ..record }).await
    }

    pub(super) fn api<K>(&self) -> Api<K>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>,
    {
        self.operator.api(self.cluster)
    }

    /// Creates an object. An existing object is not an error if it belongs to this cluster.
    pub(super) async fn create<K>(
        &self,
        object: &K,
        is_its: fn(&K, &EtcdCluster) -> bool,
    ) -> Result<Outcome, Missing>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
            + Clone
            + Debug
            + Serialize
            + DeserializeOwned,
    {
        let (api, name) = (self.api::<K>(), object.name_any());
        match api.create(&PostParams::default(), object).await {
            Err(kube::Error::Api(status)) if status.code == 409 => {}
            written => return Ok(written.map(|_| Outcome::Done)?),
        }
        match api.get_opt(&name).await? {
            // The object belongs to an earlier cluster with the same name, so the garbage collector will delete it.
            Some(other) if !is_its(&other, self.cluster) && has_owner_named(&other, self.cluster) => {
                Ok(Outcome::NotYet("an earlier cluster of this name is still being deleted".to_owned()))
            }
            Some(other) if !is_its(&other, self.cluster) => {
                let kind = K::kind(&());
                let message = format!(
                    "The {kind} {name} already exists and does not belong to this cluster. Next: find out what it belongs to, or rename the cluster"
                );
                Err(Missing::Problem(Problem { reason: "NameTaken", message }))
            }
            _ => Ok(Outcome::Done),
        }
    }

    async fn delete<K>(&self, name: &str, preconditions: Preconditions) -> Result<(), Failed>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
    {
        let parameters = DeleteParams { preconditions: Some(preconditions), ..DeleteParams::default() };
        match self.api::<K>().delete_opt(name, &parameters).await {
            // The object has changed or was replaced in the meantime.
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
            deleted => Ok(deleted.map(drop)?),
        }
    }

    async fn evict(&self, name: &str, uid: &str) -> Result<Outcome, Missing> {
        match self.patch::<Pod>(name, json!({"metadata": {"labels": {names::POD_NAME: name}}})).await {
            Err(failed) if failed.code() == 404 => return Ok(Outcome::Done),
            labelled => labelled?,
        }

        let options = DeleteParams { preconditions: Some(only(uid)), ..DeleteParams::default() };
        let parameters = EvictParams { delete_options: Some(options), ..EvictParams::default() };

        match self.api::<Pod>().evict(name, &parameters).await.map_err(Failed::from) {
            Err(failed) if failed.code() == 429 => Ok(Outcome::NotYet(failed.to_string())),
            // The pod is gone or was replaced in the meantime.
            Err(failed) if matches!(failed.code(), 404 | 409) => Ok(Outcome::Done),
            // Nothing can evict this pod, and a drain fails on the members that the same budgets select.
            Err(failed) if failed.code() == 500 && failed.to_string().contains(SEVERAL_BUDGETS) => {
                self.delete::<Pod>(name, only(uid)).await?;

                let text = format!(
                    "{name} was deleted instead of evicted, because several PodDisruptionBudgets select it. That also \
                     blocks node drains. Next: exclude the members from all budgets except {}",
                    self.cluster.name_any()
                );
                self.operator.publish_event(self.cluster, true, "SeveralBudgets", &text).await;
                Ok(Outcome::Done)
            }
            evicted => Ok(evicted.map(|_| Outcome::Done)?),
        }
    }

    pub(super) async fn patch<K>(&self, name: &str, patch: Value) -> Result<(), Failed>
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope> + Clone + Debug + DeserializeOwned,
    {
        self.api::<K>().patch(name, &PatchParams::default(), &Patch::Merge(patch)).await?;
        Ok(())
    }

    async fn note(&self, note: &Note) -> Result<(), Missing> {
        let status = match note {
            // After a restore or a promotion, the cluster ID may differ, so clear it to have it read from the members
            // again. Also clear the conditions: the length of an outage is measured from their transition times, and
            // must be counted from the start of the new epoch.
            Note::Epoch(epoch, release) => {
                let world = &self.seen.world;
                let mut status = json!({"epoch": epoch, "clusterId": null, "conditions": null});

                if let Some(release) = release {
                    status["release"] = json!(release);
                }
                if world.inherits_data() {
                    status["inheritedData"] = json!(true);
                }
                if self.cluster.spec.auth.is_some() && world.begins_from_seed(*epoch) {
                    status["awaitsAccounts"] = json!(true);
                }
                status
            }
            Note::Adopted => json!({"adopted": true}),
            Note::Move(last) => json!({"lastMove": last}),
            Note::Served => {
                let Some(release) = &self.seen.world.noted.release else { return Ok(()) };
                // Record the settings only if they still produce the pod template that the planner saw. The spec may
                // have changed since this step was planned.
                let template = common(self.cluster, release, self.material).template();
                if self.seen.world.wanted.template != Some(template) {
                    return Ok(());
                }
                json!({"lastSettings": Settings::of(&self.cluster.spec, release.clone()).text()})
            }
            Note::Release(release) => {
                self.check(release).await?;
                json!({"release": release})
            }
        };
        // If another operator has changed the status, the precondition makes this write fail, and the cluster is
        // reconciled again.
        let version = self.cluster.resource_version();
        let patch = Patch::Merge(json!({"metadata": {"resourceVersion": version}, "status": status}));
        self.api::<EtcdCluster>()
            .patch_status(&self.cluster.name_any(), &PatchParams::default(), &patch)
            .await?;
        Ok(())
    }

    /// Runs the health check that precedes a change of program or minor version.
    async fn check(&self, release: &Release) -> Result<(), Missing> {
        let (world, link) = (&self.seen.world, self.seen.link.as_deref());
        let Some((now, link)) = world.noted.release.as_ref().zip(link) else { return Ok(()) };
        let is_same = |other: &Release| {
            other.program == release.program && minor(&other.version) == minor(&release.version)
        };
        // Skip the check when returning to a release that some serving members still run. This is how a failed upgrade
        // is rolled back.
        let serves = |member: &Member| world.peer(member).is_some_and(|peer| peer.serves);
        let runs = |member: &Member| member.release.as_ref().is_some_and(is_same) && serves(member);
        // Without a quorum there is nothing to check.
        if is_same(now) || world.roster.is_none() || world.current().any(runs) {
            return Ok(());
        }
        let domain = &self.operator.settings.domain;
        examine(self.cluster, world, link, release, domain).await.map_err(Missing::Problem)
    }

    /// Updates an EtcdMember. The copy of its spec in the PVC's annotation is updated first.
    async fn change(&self, name: &str, change: &Change) -> Result<(), Failed> {
        let Some(record) = self.record(name) else { return Ok(()) };
        let mut spec = record.spec.clone();
        let volume_uid = self.volume(name).and_then(|volume| volume.uid());
        match change {
            Change::Begin(id) => {
                spec.begun = true;
                spec.member_id = id.map(|id| format!("{id:x}"));
                spec.volume = volume_uid;
            }
            Change::Joined => spec.joined = true,
            Change::Voted(id) => {
                spec.voted = true;
                spec.member_id = Some(format!("{id:x}"));
            }
            Change::Anew => {
                spec.begun = false;
                spec.volume = None;
            }
            Change::Filled => {
                spec.filling = false;
                spec.begun = true;
                spec.volume = volume_uid;

                // The restore is complete. Clear the note that the image has an old `etcdutl`, because the next restore
                // may use a newer image.
                let uid = self.cluster.uid().unwrap_or_default();
                self.operator.remember(&uid, |memory| memory.has_old_tools = false);
            }
            Change::Alone(epoch, restore) => {
                spec.data_epoch = Some(spec.epoch);
                spec.epoch = *epoch;
                spec.alone = true;
                spec.start = Start::Recover;
                spec.restore = Some(restore.clone());
                spec.raising = true;
                spec.leaving = false;
            }
            Change::Raised(outcome) => {
                if outcome.is_ok() {
                    spec.directory = Some(promotion::directory(&spec));
                }
                spec.raising = false;
                spec.raise_failure = outcome.clone().err();
                // The copy has a new member ID, and so has a directory that the user has salvaged.
                spec.member_id = None;
            }
            Change::Leave => spec.leaving = true,
            Change::Retire => {
                return self.update_volume_record(name, |memo| memo.retired = Some(spec.epoch)).await;
            }
            Change::Joinable => spec.alone = false,
            Change::LastLeader(leads) => {
                let epoch = leads.then(|| spec.epoch.to_string());
                return self.annotate_member(record, json!({names::LAST_LEADER: epoch})).await;
            }
            Change::Served(served) => {
                return self
                    .annotate_member(record, json!({names::LAST_SETTINGS: settings::encode(served)}))
                    .await;
            }
        }

        let update = |memo: &mut VolumeRecord| {
            memo.record = spec.clone();
            // The target may have been corrected since the PVC was created.
            if *change == Change::Filled {
                memo.target = Some(restore_target(self.cluster));
            }
        };
        if let Some(volume) = self.volume(name) {
            // Only a change that gives the member peer URLs in this namespace makes the data belong to it.
            let namespace = if gives_own_urls(change) { self.cluster.namespace() } else { None };
            self.annotate_volume(volume, namespace, update).await?;
        }

        let version = record.resource_version();
        let patch =
            json!({"metadata": {"resourceVersion": version}, "spec": difference(&record.spec, &spec)});
        self.patch::<EtcdMember>(name, patch).await
    }

    async fn annotate_member(&self, record: &EtcdMember, annotations: Value) -> Result<(), Failed> {
        let metadata = json!({"resourceVersion": record.resource_version(), "annotations": annotations});
        self.patch::<EtcdMember>(&record.name_any(), json!({"metadata": metadata})).await
    }

    /// Records in the PVC's annotation that the data has been restored onto it, so that a later restore pod does not
    /// download the data again.
    async fn note_filled(&self, name: &str, uid: &str) -> Result<(), Failed> {
        let pod = self.objects.pods.iter().find(|pod| pod.uid().as_deref() == Some(uid));
        let is_filling = self.record(name).is_some_and(|record| record.spec.filling);
        match pod.filter(|pod| is_filling && pod_status::has_fetched(pod)).and_then(|pod| job::order(pod)) {
            Some(order) => self.update_volume_record(name, |memo| memo.filled = Some(order)).await,
            None => Ok(()),
        }
    }

    /// Updates the member annotation on a PVC.
    pub(super) async fn update_volume_record(
        &self,
        name: &str,
        change: impl FnOnce(&mut VolumeRecord),
    ) -> Result<(), Failed> {
        let Some(volume) = self.volume(name) else { return Ok(()) };
        self.annotate_volume(volume, None, change).await
    }

    /// Updates the member annotation and, in the same write, the namespace of the data.
    ///
    /// Nothing is written, not even the namespace, if the PVC is terminating, if its annotation is invalid or copied from
    /// another PVC, or if `change` leaves the annotation as it is.
    pub(super) async fn annotate_volume(
        &self,
        volume: &PersistentVolumeClaim,
        namespace: Option<String>,
        change: impl FnOnce(&mut VolumeRecord),
    ) -> Result<(), Failed> {
        let Some(old) = VolumeRecord::of(volume) else { return Ok(()) };
        let mut new = old.clone();
        change(&mut new);
        if new == old || volume.metadata.deletion_timestamp.is_some() {
            return Ok(());
        }

        let mut annotations = json!({names::MEMBER: new.text()});
        if let Some(namespace) = namespace {
            annotations[names::NAMESPACE] = json!(namespace);
        }
        let metadata = json!({"resourceVersion": volume.resource_version(), "annotations": annotations});
        self.patch::<PersistentVolumeClaim>(&volume.name_any(), json!({"metadata": metadata})).await
    }

    pub(super) fn volume(&self, name: &str) -> Option<&PersistentVolumeClaim> {
        self.objects.volumes.iter().find(|volume| volume.name_any() == name).map(|volume| &**volume)
    }

    pub(super) fn peer_url(&self, member: &str) -> String {
        let (name, namespace) = (self.cluster.name_any(), self.cluster.namespace().unwrap_or_default());
        names::peer_url(&name, &namespace, member, self.cluster.spec.tls.is_some())
    }

    async fn grow(&self, name: &str) -> Result<(), Missing> {
        let size = &self.cluster.spec.storage.size;
        let patch = json!({"spec": {"resources": {"requests": {"storage": size}}}});
        match self.patch::<PersistentVolumeClaim>(name, patch).await {
            Err(failed) if matches!(failed.code(), 403 | 422) => {
                let (uid, refusal) =
                    (self.cluster.uid().unwrap_or_default(), (Instant::now(), failed.to_string()));
                self.operator
                    .remember(&uid, |memory| memory.refused.insert(expansion(self.cluster, name), refusal));
                Ok(())
            }
            patched => Ok(patched?),
        }
    }

    pub(super) fn client(&self) -> Result<Client, Failed> {
        let link = self.seen.link.as_ref();
        link.map(|link| link.client()).ok_or_else(|| Failed::Other("no member is reachable".to_owned()))
    }

    /// Executes a step that is a request to etcd.
    async fn ask_members(&self, step: &Step) -> Result<Outcome, Missing> {
        let client = self.client()?;
        let (answer, expected) = match step {
            Step::AddLearner { name } => {
                let request =
                    pb::MemberAddRequest { peer_ur_ls: vec![self.peer_url(name)], is_learner: true };
                (client.call(request).await.map(drop), refusals::ADD_LEARNER)
            }
            Step::Promote { id, .. } => {
                (client.call(pb::MemberPromoteRequest { id: *id }).await.map(drop), refusals::PROMOTE)
            }
            Step::RemoveMember { id, .. } => {
                (client.call(pb::MemberRemoveRequest { id: *id }).await.map(drop), refusals::REMOVE_MEMBER)
            }
            Step::MoveLeader { to, .. } => {
                let answer = match self.leader() {
                    Some(leader) => leader.call(pb::MoveLeaderRequest { target_id: *to }).await.map(drop),
                    None => Ok(()),
                };
                (answer, refusals::MOVE_LEADER)
            }
            Step::EnableDowngrade { minor } => {
                let action = pb::downgrade_request::DowngradeAction::Enable as i32;
                let request = pb::DowngradeRequest { action, version: format!("3.{minor}") };
                (client.call(request).await.map(drop), refusals::ENABLE_DOWNGRADE)
            }
            Step::CancelDowngrade => {
                let action = pb::downgrade_request::DowngradeAction::Cancel as i32;
                let request = pb::DowngradeRequest { action, version: String::new() };
                (client.call(request).await.map(drop), refusals::CANCEL_DOWNGRADE)
            }
            _ => return Ok(Outcome::Done),
        };
        match answer {
            Ok(()) => Ok(Outcome::Done),
            Err(error) if expected.done.iter().any(|text| error.is_server(text)) => Ok(Outcome::Done),
            Err(error) if expected.not_yet.iter().any(|text| error.is_server(text)) => {
                Ok(Outcome::NotYet(error.to_string()))
            }
            Err(error) => Err(refused(error).into()),
        }
    }

    /// Returns a client for the leader, which must receive the leadership transfer request.
    fn leader(&self) -> Option<Client> {
        let world = &self.seen.world;
        let leader = world.roster.as_ref()?.leader;
        let name = &world.roster.as_ref()?.peers.iter().find(|peer| peer.id == leader)?.name;
        self.seen.link.as_ref()?.member(name)
    }
}

/// Returns the JSON merge patch from `old` to `new`.
fn difference(old: &EtcdMemberSpec, new: &EtcdMemberSpec) -> Value {
    let (old, mut new) = (json!(old), json!(new));
    for key in old.as_object().into_iter().flat_map(|old| old.keys()) {
        if new.get(key).is_none() {
            new[key] = Value::Null;
        }
    }
    new
}

/// Returns preconditions that match only the object with this UID.
fn only(uid: &str) -> Preconditions {
    Preconditions { uid: Some(uid.to_owned()), resource_version: None }
}

fn refused(error: Error) -> Failed {
    Failed::Other(format!("etcd returned an error: {error}"))
}
