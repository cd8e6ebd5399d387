//! Builds the planner's [`World`] from Kubernetes objects and the members' responses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cli::size::Size;
use client::proto::etcdserverpb as pb;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimSpec, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::ListParams;
use kube::core::DeserializeGuard;
use kube::{Api, Resource, ResourceExt as _};

use super::Failed;
use super::adopted::{Adopted, adoption};
use super::cluster::QUIET;
use super::context::Operator;
use super::credentials::Credentials;
use super::members::{ConnectionSettings, Link, Responses, Target};
use super::secrets::Material;
use super::{accounts, origins, pod_status, reports, restore, settings, status, undeclared, unreadable};
use crate::api::{EtcdCluster, EtcdMember, EtcdRestore, Program, Release, Settings, names};
use crate::objects::job;
use crate::objects::pod::{Common, run_of};
use crate::objects::volume::{VolumeRecord, bytes, has_other_target, is_copy};
use crate::plan;
use crate::plan::origins::Origins;
use crate::plan::versions::minor;
use crate::plan::{
    Answer, Constraints, Epoch, Grow, Member, Noted, Peer, PodFailureKind, PodState, Roster, Volume, Wanted,
    World, report::Problem,
};

/// The Kubernetes objects of one cluster.
pub struct Objects {
    pub members: Vec<Arc<EtcdMember>>,
    pub pods: Vec<Arc<Pod>>,
    pub volumes: Vec<Arc<PersistentVolumeClaim>>,
    pub restores: Vec<Arc<EtcdRestore>>,
    /// If this is set, `restores` is empty, because the others must wait for that one. Only [`Objects::read`] finds it.
    pub unreadable_restore: Option<Problem>,
}

impl Objects {
    pub fn cached(operator: &Operator, cluster: &EtcdCluster) -> Self {
        let caches = &operator.caches;
        Self {
            members: caches.members.state_filter(|object| is_of(object, cluster)),
            pods: caches.pods.state_filter(|pod| has_owner_named(pod, cluster)),
            volumes: caches.volumes.state_filter(|volume| holds_data_of(volume, cluster)),
            restores: caches.restores.state_filter(|restore| is_for(restore, cluster)),
            unreadable_restore: None,
        }
    }

    /// Reads the objects from the API server, bypassing the caches.
    pub async fn read(operator: &Operator, cluster: &EtcdCluster) -> Result<Self, Failed> {
        let (client, namespace) = (&operator.client, cluster.namespace().unwrap_or_default());
        let selected = ListParams::default().labels(&names::selector(&cluster.name_any()));
        let members: Api<DeserializeGuard<EtcdMember>> = Api::namespaced(client.clone(), &namespace);
        let pods: Api<Pod> = Api::namespaced(client.clone(), &namespace);
        let volumes: Api<PersistentVolumeClaim> = Api::namespaced(client.clone(), &namespace);
        let (members, pods, volumes) =
            tokio::try_join!(members.list(&selected), pods.list(&selected), volumes.list(&selected))?;
        let members = unreadable::members(operator, cluster, members.items).await?;

        // EtcdRestores are rare, so avoid listing them on every read. List them only if the watch cache has one for
        // this cluster, or if a member is being restored. A newly created EtcdRestore is not missed, because it reaches
        // the cache shortly.
        let known = operator.caches.restores.state_filter(|restore| is_for(restore, cluster));
        let is_under_way = members.iter().any(|member| member.spec.filling);
        let restores = if known.is_empty() && !is_under_way {
            Ok(Vec::new())
        } else {
            let restores: Api<DeserializeGuard<EtcdRestore>> = Api::namespaced(client.clone(), &namespace);
            let listed = restores.list(&ListParams::default()).await?.items;
            unreadable::restores(&members, listed)
        };

        Ok(Self {
            members: members.into_iter().map(Arc::new).collect(),
            pods: own(pods.items, |pod| has_owner_named(pod, cluster)),
            volumes: own(volumes.items, |volume| holds_data_of(volume, cluster)),
            unreadable_restore: restores.as_ref().err().cloned(),
            restores: own(restores.unwrap_or_default(), |restore| is_for(restore, cluster)),
        })
    }
}

fn own<K>(objects: Vec<K>, is_its: impl Fn(&K) -> bool) -> Vec<Arc<K>> {
    objects.into_iter().filter(is_its).map(Arc::new).collect()
}

/// Returns whether an object belongs to a cluster with this name. This includes the pods of a deleted cluster that had the
/// same name, because they run the same members and may be stuck on a node that is down.
pub fn has_owner_named(object: &impl Resource, cluster: &EtcdCluster) -> bool {
    let is_its = |owner: &OwnerReference| owner.kind == "EtcdCluster" && owner.name == cluster.name_any();
    object.namespace() == cluster.namespace() && object.owner_references().iter().any(is_its)
}

/// Returns whether a PVC belongs to a current or earlier cluster with this name, or is a copy of such a PVC.
pub fn holds_data_of(volume: &PersistentVolumeClaim, cluster: &EtcdCluster) -> bool {
    volume.namespace() == cluster.namespace()
        && volume.labels().get(names::CLUSTER) == Some(&cluster.name_any())
        && volume.annotations().contains_key(names::MEMBER)
}

fn is_for(restore: &EtcdRestore, cluster: &EtcdCluster) -> bool {
    restore.namespace() == cluster.namespace() && restore.spec.cluster == cluster.name_any()
}

/// Returns whether an object is owned by this cluster, and not by an earlier one with the same name.
pub fn is_of<K: Resource>(object: &K, cluster: &EtcdCluster) -> bool {
    let uid = cluster.uid();
    object.namespace() == cluster.namespace()
        && object.owner_references().iter().any(|owner| Some(&owner.uid) == uid.as_ref())
}

/// The observed state of a cluster, with the connections to its members.
pub struct Seen {
    pub world: World,
    pub constraints: Constraints,
    pub origins: Origins,
    pub link: Option<Arc<Link>>,
    pub cluster_id: Option<u64>,
    /// The member list as etcd has returned it. Empty if `world.roster` is `None`.
    pub listed: Vec<pb::Member>,
    pub credentials: Credentials,
    /// Problems that are not tied to one member.
    pub problems: Vec<Problem>,
}

/// Observes a cluster. `material` is `None` without TLS, or while the certificates are missing.
pub async fn observe(
    operator: &Operator,
    cluster: &EtcdCluster,
    objects: &Objects,
    material: Option<&Material>,
) -> Result<Seen, Failed> {
    let adopted = Adopted::find(operator, cluster, objects).await?;
    let noted = noted(cluster, material);
    let credentials = Credentials::read(operator, cluster, objects, noted.epoch).await?;
    let mut problems = Vec::from_iter(adopted.problem.clone());
    problems.extend(credentials.problems());
    problems.extend(restore::unraised_revision(objects, noted.epoch));

    let mut members = members(operator, cluster, objects, &credentials);
    detect_old_tools(operator, cluster, &members);
    let wanted = wanted(operator, cluster, objects, &adopted, &noted, material);

    let targets = targets(objects, &adopted, &members, noted.epoch);
    let link = match link(operator, cluster, targets, material).await {
        Ok(link) => link,
        Err(problem) => {
            problems.push(problem);
            None
        }
    };
    let (responses, state) = query(cluster, link.as_deref(), &mut problems).await;
    add_answers(link.as_deref(), &responses, &mut members).await;

    let mut roster = responses.list.as_ref().map(|list| roster(cluster, list, &responses, &members));
    if let Some((roster, link)) = roster.as_mut().zip(link.as_ref())
        && (noted.release.as_ref() != Some(&wanted.release) || !roster.all_serve())
    {
        roster.minor = link.agreed_minor().await;
    }

    let (strays, taken) = volumes_without_member(objects, &members);
    let mut world = World {
        cluster: cluster.name_any(),
        stray_pods: stray_pods(cluster, objects, &members),
        conflicting_volumes: conflicting_volumes(cluster, objects),
        wanted,
        noted,
        members,
        strays,
        taken,
        order: restore::order(cluster, objects, roster.as_ref()),
        roster,
        state,
        fault_age: recorded_fault_age(cluster),
        adopted_pods: adopted.replicas,
        adoption: adopted.comparison,
    };
    world.identify_peers();
    identify_settings(cluster, objects, material, &mut world);
    operator.remember(&cluster.uid().unwrap_or_default(), |memory| {
        memory.timers.update(&mut world, Instant::now())
    });

    let cluster_id = responses.list.as_ref().and_then(|list| list.header).map(|header| header.cluster_id);
    let listed = responses.list.map(|list| list.members).unwrap_or_default();
    let origins = origins::observe(operator, cluster, objects, &listed);
    let unreadable_restore = objects.unreadable_restore.clone();
    let constraints = Constraints { unreadable_restore, ..Constraints::new(&world, &origins) };
    Ok(Seen { world, constraints, origins, link, cluster_id, listed, credentials, problems })
}

/// Returns the members in the order of their numbers, without their answers.
fn members(
    operator: &Operator,
    cluster: &EtcdCluster,
    objects: &Objects,
    credentials: &Credentials,
) -> Vec<Member> {
    let records = objects.members.iter();
    let mut members =
        Vec::from_iter(records.map(|record| member(operator, cluster, objects, credentials, record)));

    members.sort_by_key(|member| names::number(&cluster.name_any(), &member.name));
    members
}

/// Remembers that a restore pod has failed because its tools need the password as an argument.
fn detect_old_tools(operator: &Operator, cluster: &EtcdCluster, members: &[Member]) {
    let needs_password_argument = |member: &Member| {
        member.filling && member.pod_failure().is_some_and(|failure| failure.text.contains("empty password"))
    };

    if members.iter().any(needs_password_argument) {
        operator.remember(&cluster.uid().unwrap_or_default(), |memory| memory.has_old_tools = true);
    }
}

/// Returns the pods to query. Members of earlier epochs are left out, and the pod of a member that has just been promoted
/// still belongs to one.
fn targets(objects: &Objects, adopted: &Adopted, members: &[Member], epoch: Epoch) -> Vec<Target> {
    let is_current =
        |member: &Member| member.epoch == epoch && !member.filling && !member.raising && !member.is_retired;
    let is_queried =
        |pod: &Pod| members.iter().any(|member| member.name == pod.name_any() && is_current(member));
    let own = objects.pods.iter().map(|pod| &**pod).filter(|pod| is_queried(pod));

    let mut targets = Vec::from_iter(own.chain(&adopted.pods).filter_map(target));
    targets.sort_by(|one, other| one.name.cmp(&other.name));
    targets
}

/// Asks the members for their status and their reports, and adds the problems that those show.
async fn query(
    cluster: &EtcdCluster,
    link: Option<&Link>,
    problems: &mut Vec<Problem>,
) -> (Responses, doctor::state::Cluster) {
    let mut responses = match link {
        Some(link) => link.query().await,
        None => Responses::default(),
    };
    problems.extend(discard_other_clusters(cluster, &mut responses));
    problems.extend(alarm(cluster, &responses));

    let mut state = match link {
        Some(link) => reports::collect(link, &responses).await,
        None => doctor::state::Cluster::default(),
    };
    if responses.needs_password {
        state.is_auth_enabled = Some(true);
        problems.push(accounts::missing_password());
    }
    problems.extend(accounts::lost_authentication(cluster, state.is_auth_enabled));
    problems.extend(undeclared::problems(cluster));

    (responses, state)
}

async fn add_answers(link: Option<&Link>, responses: &Responses, members: &mut [Member]) {
    for member in members.iter_mut() {
        member.answer = responses.answers.get(&member.name).map(answer);
    }

    if let Some(link) = link
        && responses.list.is_none()
    {
        reports::add_positions(link, members).await;
    }
}

/// Returns whether a PVC stays. A terminating one lasts as long as its pod, and may hold the last copy of the data.
fn lasts(objects: &Objects, volume: &PersistentVolumeClaim) -> bool {
    let holds_it =
        |pod: &Arc<Pod>| pod.name_any() == volume.name_any() && pod.metadata.deletion_timestamp.is_none();
    volume.metadata.deletion_timestamp.is_none() || objects.pods.iter().any(holds_it)
}

/// Returns [`World::strays`] and [`World::taken`].
fn volumes_without_member(objects: &Objects, members: &[Member]) -> (Vec<String>, Vec<String>) {
    let mut strays = Vec::new();
    let mut taken = Vec::new();

    for volume in &objects.volumes {
        let name = volume.name_any();
        if members.iter().any(|member| member.name == name) {
            continue;
        }

        if lasts(objects, volume) && !is_copy(volume) {
            strays.push(name);
        } else {
            taken.push(name);
        }
    }
    (strays, taken)
}

fn conflicting_volumes(cluster: &EtcdCluster, objects: &Objects) -> Vec<String> {
    let conflicting =
        objects.volumes.iter().filter(|volume| lasts(objects, volume) && has_other_target(cluster, volume));

    let mut names = Vec::from_iter(conflicting.map(|volume| volume.name_any()));
    names.sort();
    names
}

fn stray_pods(cluster: &EtcdCluster, objects: &Objects, members: &[Member]) -> Vec<(String, String)> {
    let is_stray = |pod: &&Arc<Pod>| {
        let name = pod.name_any();
        let has_member_name = names::number(&cluster.name_any(), &name).is_some();
        let has_member = members.iter().any(|member| member.name == name);
        has_member_name && !has_member && pod.metadata.deletion_timestamp.is_none()
    };

    objects.pods.iter().filter(is_stray).map(|pod| (pod.name_any(), pod.uid().unwrap_or_default())).collect()
}

/// Returns the least age of a fault that the status reports.
fn recorded_fault_age(cluster: &EtcdCluster) -> Option<Duration> {
    let is_reported = status::reason(cluster, "Degraded") == Some(plan::HEALTH_CHECK_FAILED);
    is_reported.then_some(plan::FAULT_LIMIT)
}

/// Finds the settings of the pods that operators up to 0.7.0 have created, which hold only a fingerprint.
fn identify_settings(
    cluster: &EtcdCluster,
    objects: &Objects,
    material: Option<&Material>,
    world: &mut World,
) {
    for member in &mut world.members {
        let Some(pod) = member.pod.as_mut().filter(|pod| pod.settings.is_none()) else { continue };
        let object = objects.pods.iter().find(|pod| pod.name_any() == member.name);
        let template = object.and_then(|pod| pod.annotations().get(names::TEMPLATE));

        let mut stored =
            member.served_settings.iter().chain([&world.wanted.settings]).chain(&world.noted.settings);
        pod.settings =
            stored.find(|settings| Some(&template_of(cluster, settings, material)) == template).cloned();
    }
}

fn template_of(cluster: &EtcdCluster, settings: &Settings, material: Option<&Material>) -> String {
    common(&settings.applied(cluster), &settings.release, material).template()
}

/// Returns for how long a member may not have served, according to the status that an earlier operator has written.
fn recorded_absence(record: &EtcdMember) -> Option<Duration> {
    let status = record.status.as_ref()?;

    match &status.not_serving_since {
        Some(since) => Timestamp::now().duration_since(since.0).try_into().ok(),
        None => (status.summary == "Serving").then_some(QUIET),
    }
}

fn noted(cluster: &EtcdCluster, material: Option<&Material>) -> Noted {
    let status = cluster.status.clone().unwrap_or_default();
    let available = status.conditions.iter().find(|condition| condition.type_ == "Available");
    let settings = Settings::noted(cluster).map(Arc::new);
    Noted {
        template: match &settings {
            Some(settings) if is_complete(cluster, material) => {
                Some(template_of(cluster, settings, material))
            }
            _ => None,
        },
        settings,
        last_move: status.last_move,
        awaits_accounts: status.awaits_accounts,
        epoch: status.epoch,
        release: status.release,
        born: status.cluster_id.is_some() || status.epoch > 1,
        is_starting: available.is_none_or(|available| available.reason == "Starting"),
    }
}

/// Discards responses from members of another cluster. A pod IP or a volume may have been reused.
fn discard_other_clusters(cluster: &EtcdCluster, responses: &mut Responses) -> Option<Problem> {
    let known = cluster.status.as_ref()?.cluster_id.as_ref()?;
    let is_other = |header: &Option<pb::ResponseHeader>| {
        header.as_ref().is_none_or(|header| format!("{:x}", header.cluster_id) != *known)
    };
    responses.answers.retain(|_, status| !is_other(&status.header));
    let stranger = responses.list.take_if(|list| is_other(&list.header))?;
    let id = stranger.header.map_or(0, |header| header.cluster_id);
    let message =
        format!("A member reports the cluster ID {id:x} instead of {known}. Its responses are ignored");
    Some(Problem { reason: "OtherCluster", message })
}

/// Reports an active etcd alarm. An alarm stays until a user disarms it.
fn alarm(cluster: &EtcdCluster, responses: &Responses) -> Option<Problem> {
    let errors = responses.answers.values().flat_map(|status| &status.errors);
    // CORRUPT comes first, because disarming NOSPACE would clear it too.
    let error =
        errors.filter(|error| error.contains("alarm:")).min_by_key(|error| error.contains("NOSPACE"))?;
    let (reason, message) = if error.contains("NOSPACE") {
        let text = "The database has reached its quota (NOSPACE) and rejects writes. Next: raise \
                    quota-backend-bytes in spec.flags, then run `etcdctl alarm disarm` in a member's pod";
        ("DatabaseFull", text.to_owned())
    } else {
        (
            "DataDiffer",
            format!(
                "Members hold different data (CORRUPT alarm). Next: keep all PVCs, and run `kubectl etcd doctor {}` to \
                 see which member differs. If a quorum has the data that you want, name that member in the annotation {}. \
                 Once it is Fenced, run `etcdctl alarm disarm` in another member's pod",
                cluster.name_any(),
                names::FENCED
            ),
        )
    };
    Some(Problem { reason, message })
}

fn wanted(
    operator: &Operator,
    cluster: &EtcdCluster,
    objects: &Objects,
    adopted: &Adopted,
    noted: &Noted,
    material: Option<&Material>,
) -> Wanted {
    let spec = &cluster.spec;
    let images = operator.settings.images.clone();
    let release = images.release(spec.program, &spec.version, spec.image.as_deref());
    let now = noted.release.as_ref().unwrap_or(&release);
    let has_old_tools = operator.remember(&cluster.uid().unwrap_or_default(), |memory| memory.has_old_tools);

    let fenced = cluster.annotations().get(names::FENCED).into_iter().flat_map(|list| list.split(','));
    let pods = objects.pods.iter().map(|pod| &**pod).chain(&adopted.pods);
    let allowed =
        pods.filter(|pod| pod.annotations().get(names::ALLOW_STOP).is_some_and(|value| value == "true"));

    Wanted {
        size: usize::try_from(spec.size).unwrap_or(0),
        template: is_complete(cluster, material).then(|| common(cluster, now, material).template()),
        settings: Arc::new(Settings::of(spec, now.clone())),
        own_image: spec.image.is_some(),
        filler: restore::point(cluster, objects, noted.epoch).map_or_else(String::new, |point| {
            job::template(cluster, &point, job::Tools::of(cluster, &images, has_old_tools))
        }),
        restore: spec.restore.is_some(),
        adopt: adoption(cluster).is_some(),
        may_roll: true,
        fenced: fenced.map(|name| name.trim().to_owned()).filter(|name| !name.is_empty()).collect(),
        allowed_stops: allowed.map(|pod| pod.name_any()).collect(),
        quota_bytes: spec.flags.get("quota-backend-bytes").map(|value| quota_bytes(value)),
        volume_bytes: bytes(&spec.storage.size),
        release,
        images,
    }
}

/// Interprets `--quota-backend-bytes`: a negative value means no quota, and 0 the default.
fn quota_bytes(value: &str) -> u64 {
    match Size::parse(value) {
        _ if value.starts_with('-') => u64::MAX,
        Ok(Size::Bytes(bytes @ 1..)) => bytes,
        _ => plan::DEFAULT_QUOTA_BYTES,
    }
}

/// Returns whether all inputs of the pod template are available.
fn is_complete(cluster: &EtcdCluster, material: Option<&Material>) -> bool {
    cluster.spec.tls.is_none() || material.is_some()
}

pub fn common<'a>(
    cluster: &'a EtcdCluster,
    release: &'a Release,
    material: Option<&'a Material>,
) -> Common<'a> {
    let tls = material.map(|material| (material.secret.as_str(), material.trust.as_str()));
    Common { cluster, release, tls }
}

fn member(
    operator: &Operator,
    cluster: &EtcdCluster,
    objects: &Objects,
    credentials: &Credentials,
    record: &EtcdMember,
) -> Member {
    let (name, spec) = (record.name_any(), &record.spec);
    let volume = objects.volumes.iter().find(|volume| volume.name_any() == name);
    let pod = objects.pods.iter().find(|pod| pod.name_any() == name);
    let memo = volume.and_then(|volume| VolumeRecord::of(volume));
    Member {
        epoch: spec.epoch,
        start: spec.start,
        begun: spec.begun,
        joined: spec.joined,
        voted: spec.voted,
        id: spec.member_id.as_ref().and_then(|id| u64::from_str_radix(id, 16).ok()),
        restore: spec.restore.clone(),
        filling: spec.filling,
        alone: spec.alone,
        raising: spec.raising,
        raise_failure: spec.raise_failure.clone(),
        leaving: spec.leaving,
        is_retired: spec.leaving && memo.as_ref().is_some_and(|memo| memo.retired == Some(spec.epoch)),
        is_last_leader: record.is_last_leader(),
        release: memo.and_then(|memo| memo.release),
        volume: match volume {
            None => Volume::None,
            Some(other) if spec.volume.is_some() && other.uid() != spec.volume => {
                Volume::Other { uid: other.uid().unwrap_or_default() }
            }
            Some(volume) => self::volume(operator, cluster, volume),
        },
        pod: pod.map(|pod| self::pod(cluster, credentials, pod)),
        answer: None,
        absence: recorded_absence(record),
        down_for: Duration::ZERO,
        delay: Duration::ZERO,
        served_settings: settings::of_member(record),
        name,
    }
}

fn volume(operator: &Operator, cluster: &EtcdCluster, volume: &PersistentVolumeClaim) -> Volume {
    let uid = volume.uid().unwrap_or_default();
    if volume.metadata.deletion_timestamp.is_some() {
        return Volume::Leaving { uid };
    }
    // The PVC has lost its PersistentVolume.
    if volume.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Lost")) {
        return Volume::Other { uid };
    }
    let size = |amounts: Option<&BTreeMap<String, Quantity>>| {
        amounts.and_then(|amounts| amounts.get("storage")).map(|size| bytes(&size.0))
    };
    let spec = volume.spec.as_ref();
    let requested = size(spec.and_then(|spec| spec.resources.as_ref()?.requests.as_ref())).unwrap_or(0);
    let provided = size(volume.status.as_ref().and_then(|status| status.capacity.as_ref()));
    let capacity = provided.filter(|provided| *provided > 0).unwrap_or(requested);
    let wanted = bytes(&cluster.spec.storage.size);
    let refusal = operator.remember(&cluster.uid().unwrap_or_default(), |memory| {
        memory.refused.get(&expansion(cluster, &volume.name_any())).map(|(_, reason)| reason.clone())
    });

    let grow = if is_waiting_for_wrong_volume(volume, cluster, requested != wanted) {
        Grow::Never
    } else if capacity >= wanted.max(requested) {
        Grow::Done
    } else if requested == wanted || capacity >= wanted {
        // In the second case the size was lowered again, but Kubernetes cannot withdraw an expansion altogether.
        Grow::UnderWay
    } else {
        refusal.map_or(Grow::Wanted, Grow::Refused)
    };
    Volume::Here { uid, grow }
}

/// Identifies the expansion of a PVC to the desired size. A refusal says nothing about another size.
pub fn expansion(cluster: &EtcdCluster, volume: &str) -> String {
    format!("{volume} to {}", cluster.spec.storage.size)
}

/// Returns whether a PVC is waiting for an empty volume of a storage class or a size that is no longer the desired one.
fn is_waiting_for_wrong_volume(
    volume: &PersistentVolumeClaim,
    cluster: &EtcdCluster,
    has_other_size: bool,
) -> bool {
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    let is_empty = |spec: &&PersistentVolumeClaimSpec| {
        spec.volume_name.is_none() && spec.data_source.is_none() && spec.data_source_ref.is_none()
    };
    let Some(spec) = volume.spec.as_ref().filter(is_empty) else { return false };
    let wanted = cluster.spec.storage.class_name.as_deref().unwrap_or_default();
    let is_other = match VolumeRecord::of(volume).and_then(|memo| memo.class) {
        Some(asked) => asked != wanted,
        // Older operators did not record which storage class they requested, so use the class in the PVC's spec
        // instead. If the default class was requested, Kubernetes has filled in its name and the comparison finds a
        // difference. The PVC is then re-created needlessly, but only once.
        None => spec.storage_class_name.as_deref() != Some(wanted),
    };
    phase == Some("Pending") && (is_other || has_other_size)
}

fn pod(cluster: &EtcdCluster, credentials: &Credentials, pod: &Pod) -> plan::Pod {
    let annotation = |name: &str| pod.annotations().get(name).cloned().unwrap_or_default();
    let age = pod.creation_timestamp().map(|created| Timestamp::now().duration_since(created.0));
    let mut seen = plan::Pod {
        uid: pod.uid().unwrap_or_default(),
        run: run_of(&annotation(names::RUN)),
        template: annotation(names::TEMPLATE),
        voter: pod.labels().get(names::ROLE).is_some_and(|role| role == "voter"),
        state: pod_status::state(pod, Timestamp::now()),
        is_cut_off: pod_status::is_cut_off(pod),
        node: pod.spec.as_ref().and_then(|spec| spec.node_name.clone()),
        age: age.and_then(|age| age.try_into().ok()).unwrap_or_default(),
        ready_for: pod_status::ready_for(pod, Timestamp::now()),
        was_oom_killed: pod_status::was_oom_killed(pod),
        settings: settings::of_pod(pod),
        rejection: settings::rejection(pod),
    };

    // The planner replaces a pod whose template differs from the desired one, and any suffix makes it differ.
    if credentials.are_outdated_in(cluster, pod, &seen) {
        seen.template += " with outdated credentials";
    }

    let may_start_empty = cluster.spec.restore.as_ref().is_some_and(|restore| restore.if_archive_has_data);
    if let PodState::Down(Some(failure)) | PodState::Ended { trouble: Some(failure), .. } = &mut seen.state
        && failure.kind == PodFailureKind::ArchiveEmpty
        && !may_start_empty
    {
        failure.kind = PodFailureKind::RestoreRejected;
    }
    seen
}

/// Returns the address of a pod that is running a member.
fn target(pod: &Pod) -> Option<Target> {
    let status = pod.status.as_ref()?;
    let is_running = status.phase.as_deref() == Some("Running") && pod.metadata.deletion_timestamp.is_none();
    let is_job = pod.labels().get(names::ROLE).is_some_and(|role| role == "job");
    let address = status.pod_ip.clone().filter(|_| is_running && !is_job)?;
    let (name, spec) = (pod.name_any(), pod.spec.as_ref()?);
    let subdomain = spec.subdomain.as_deref().unwrap_or_default();
    let host = format!("{name}.{subdomain}.{}.svc", pod.namespace().unwrap_or_default());
    Some(Target { name, address, host })
}

/// Returns connections to the members, reusing the previous ones if nothing has changed.
async fn link(
    operator: &Operator,
    cluster: &EtcdCluster,
    targets: Vec<Target>,
    material: Option<&Material>,
) -> Result<Option<Arc<Link>>, Problem> {
    if targets.is_empty() || (cluster.spec.tls.is_some() && material.is_none()) {
        return Ok(None);
    }
    let uid = cluster.uid().unwrap_or_default();
    // The certificates of adopted members are issued for their own host names, so each member is verified against its
    // own name.
    let has_others = adoption(cluster).is_some() && cluster.spec.tls.is_some();
    let host = names::host(&cluster.name_any(), &cluster.namespace().unwrap_or_default(), "member");
    let config = ConnectionSettings {
        targets,
        host: if has_others { String::new() } else { host },
        tls: material.map(|material| (material.own.clone(), material.trusted.clone())),
        password: match material {
            Some(Material { is_root: true, .. }) => None,
            _ => accounts::root_password(operator, cluster).await.map_err(|failed| Problem {
                reason: "StepFailed",
                message: format!("Reading the password of root failed: {failed}"),
            })?,
        },
    };
    if let Some(link) =
        operator.remember(&uid, |memory| memory.link.clone()).filter(|link| link.is_for(&config))
    {
        return Ok(Some(link));
    }

    let opened = Link::open(config, &operator.settings.scratch_dir.join(&uid)).await;
    let link = Arc::new(opened.map_err(|message| Problem { reason: "MembersRefuse", message })?);
    operator.remember(&uid, |memory| memory.link = Some(link.clone()));
    Ok(Some(link))
}

fn answer(status: &pb::StatusResponse) -> Answer {
    let header = status.header.as_ref();
    Answer {
        id: header.map_or(0, |header| header.member_id),
        // A learner never campaigns, so it keeps naming its last leader after the quorum is lost.
        leader: if status.is_learner { 0 } else { status.leader },
        revision: header.map_or(0, |header| header.revision),
        raft_index: status.raft_index,
        version: status.version.clone(),
    }
}

fn roster(
    cluster: &EtcdCluster,
    list: &pb::MemberListResponse,
    responses: &Responses,
    members: &[Member],
) -> Roster {
    let peers = list.members.iter().map(|listed| peer(cluster, listed, responses, members));
    let statuses = || responses.answers.values();
    let downgrade = statuses().filter_map(|status| status.downgrade_info.as_ref()).find(|info| info.enabled);
    Roster {
        peers: peers.collect(),
        leader: newest_leader(list, responses).unwrap_or(0),
        minor: None,
        storage_minor: statuses().filter_map(|status| minor(&status.storage_version)).max(),
        downgrade: downgrade.and_then(|info| minor(&info.target_version)),
    }
}

/// Returns the leader of the highest term. A learner that is cut off keeps naming an earlier one, and so may a stalled
/// member. The terms of a member of another cluster mean nothing here.
fn newest_leader(list: &pb::MemberListResponse, responses: &Responses) -> Option<u64> {
    let cluster = |header: Option<&pb::ResponseHeader>| header.map(|header| header.cluster_id);
    let names_leader = |status: &&pb::StatusResponse| {
        status.leader != 0 && cluster(status.header.as_ref()) == cluster(list.header.as_ref())
    };

    let newest = responses.answers.values().filter(names_leader).max_by_key(|status| status.raft_term)?;
    Some(newest.leader)
}

/// Combines an entry of etcd's member list with that member's status and pod.
fn peer(cluster: &EtcdCluster, listed: &pb::Member, responses: &Responses, members: &[Member]) -> Peer {
    let address = listed.peer_ur_ls.iter().find_map(|url| url.split("://").nth(1)).unwrap_or_default();
    let host = address.split(':').next().unwrap_or_default();
    let first_label = host.split('.').next().unwrap_or_default();
    let is_foreign =
        host != names::host(&cluster.name_any(), &cluster.namespace().unwrap_or_default(), first_label);

    let response = responses.answers.iter().find(|(_, status)| answer(status).id == listed.id);
    let knows_leader = response.is_some_and(|(_, status)| status.leader != 0);

    // The peer URL of a member that the operator did not create may not contain its pod name. So use the name of the pod
    // that answered with this member ID.
    let foreign_pod = match response {
        Some((pod, _)) if is_foreign => Some(pod.as_str()),
        _ => None,
    };
    let name = foreign_pod.unwrap_or(first_label).to_owned();
    let ordinal =
        adoption(cluster).zip(foreign_pod).and_then(|(adopt, pod)| names::number(&adopt.stateful_set, pod));

    // Readiness counts only for the operator's own voters. `members` has no pod for a foreign member, and a learner
    // may refuse the linearizable read of the readiness probe.
    let pod = members.iter().find(|member| member.name == name).and_then(|member| member.pod.as_ref());
    let is_ready = pod.is_some_and(|pod| pod.state == PodState::Running { ready: true });
    let serves = knows_leader && (is_ready || is_foreign || listed.is_learner);

    Peer { id: listed.id, foreign: is_foreign, place: ordinal, learner: listed.is_learner, serves, name }
}

/// Returns whether the cluster has continuous backup, which requires retcd members.
pub fn has_backups(cluster: &EtcdCluster) -> bool {
    cluster.spec.backup.is_some() && cluster.spec.program == Program::Retcd
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_is_that_of_the_highest_term_in_the_cluster() {
        let cluster = EtcdCluster::new("demo", serde_json::from_str("{}").unwrap());
        let header = |cluster_id| Some(pb::ResponseHeader { cluster_id, ..Default::default() });
        let list = pb::MemberListResponse { header: header(1), ..Default::default() };

        let status = |cluster_id, raft_term, leader| pb::StatusResponse {
            header: header(cluster_id),
            raft_term,
            leader,
            ..Default::default()
        };
        let current = status(1, 5, 3);
        let cut_off_learner = pb::StatusResponse { is_learner: true, ..status(1, 4, 2) };
        let stalled_voter = status(1, 4, 2);
        let candidate = status(1, 6, 0);
        let stranger = status(9, 7, 8);

        for other in [cut_off_learner, stalled_voter, candidate, stranger] {
            for name in ["demo-1", "demo-4"] {
                let answers =
                    [("demo-3".to_owned(), current.clone()), (name.to_owned(), other.clone())].into();
                let responses = Responses { answers, ..Responses::default() };

                assert_eq!(roster(&cluster, &list, &responses, &[]).leader, 3, "{name}: {other:?}");
            }
        }
    }

    #[test]
    fn the_leader_that_a_learner_names_is_no_evidence_of_a_quorum() {
        for (is_learner, leader) in [(false, 2), (true, 0)] {
            let status = pb::StatusResponse { leader: 2, is_learner, ..Default::default() };
            assert_eq!(answer(&status).leader, leader);
        }
    }

    #[test]
    fn a_corrupt_alarm_is_to_be_disarmed_only_after_fencing() {
        let cluster = EtcdCluster::new("demo", serde_json::from_str("{}").unwrap());

        for alarms in [&["CORRUPT"][..], &["NOSPACE", "CORRUPT"], &["CORRUPT", "NOSPACE"]] {
            let errors = alarms.iter().map(|alarm| format!("memberID:1 alarm:{alarm}")).collect();
            let answers = [("demo-1".to_owned(), pb::StatusResponse { errors, ..Default::default() })].into();

            let problem = alarm(&cluster, &Responses { answers, ..Responses::default() }).unwrap();
            assert!(problem.message.contains("Once it is Fenced, run `etcdctl alarm disarm`"), "{problem:?}");
        }
    }
}
