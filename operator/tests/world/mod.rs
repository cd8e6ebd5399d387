//! A simulation of one cluster: volumes, pods, member lists and versions. Each etcd rule that the planner must obey is
//! an assertion.

pub mod admission;
mod advice;
pub mod cases;
pub mod changes;
pub mod edits;
pub mod flaws;
mod invariants;
mod losses;
mod neighbours;
pub mod nodes;
mod reconciler;
mod reports;
pub mod scramble;
pub mod sequence;
mod stateful_set;
mod truth;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use doctor::state::Health;
use operator::api::{Backup, Move, PodSettings, Program, Release, Settings, Start};
use operator::plan::origins::gives_own_urls;
use operator::plan::settings::{Rejection, for_pod};
use operator::plan::versions::{Images, minor};
use operator::plan::{
    Adoption, Answer, Change, Epoch, Grow, Member, Next, Note, Noted, Peer, Pod, PodFailure, PodFailureKind,
    PodState, RestoreRequest, RolloutSlots, Roster, Run, Source, Step, Volume, Wanted, World, next,
    raise_template, report,
};

use flaws::{Flaw, Stage};

/// A xorshift generator, so that a seed reproduces a run.
pub struct Random(pub u64);

impl Random {
    pub fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) as usize % limit
    }
}

#[derive(Clone, Debug)]
pub struct Record {
    version: u64,
    pub epoch: Epoch,
    start: Start,
    begun: bool,
    joined: bool,
    voted: bool,
    id: Option<u64>,
    volume: Option<u64>,
    restore: Option<String>,
    filling: bool,
    alone: bool,
    raising: bool,
    raise_failure: Option<String>,
    leaving: bool,
    /// The epoch at whose end it was the leader.
    last_led: Option<Epoch>,
    /// The settings with which it last served.
    last_settings: Option<Arc<Settings>>,
}

#[derive(Clone, Debug)]
pub struct Disk {
    uid: u64,
    data: Option<Data>,
    /// The copy of the member's record, with the release that it was last started with.
    memo: Record,
    release: Option<Release>,
    /// The namespace that its PVC names.
    namespace: Option<u32>,
    /// The namespace of the PVC that it was copied from, while the operator can find that PVC.
    original: Option<u32>,
    /// Its storage class.
    class: String,
    /// The node that the disk is attached to.
    node: Option<String>,
    /// The pool of that node. The first pod on the disk decides it.
    pool: Option<u32>,
    /// The epoch in which its member was retired.
    retired: Option<Epoch>,
    /// The recovery target that its cluster began with.
    target: Option<usize>,
    /// Whether the PVC was deleted. It disappears together with its pod.
    leaving: bool,
}

/// The data on a member's disk.
#[derive(Clone, Copy, Debug)]
struct Data {
    cluster: usize,
    id: u64,
    index: u64,
}

#[derive(Clone, Debug)]
struct Process {
    uid: u64,
    run: Run,
    template: String,
    settings: Option<Arc<Settings>>,
    release: Release,
    voter: bool,
    /// Whether it may bootstrap a cluster on an empty volume.
    begins: bool,
    /// Whether its `--initial-cluster` lists the other members.
    joins: bool,
    /// Whether its node is dead.
    is_dead: bool,
    /// The turn in which the pod got its address.
    created: u64,
    /// For how many turns it has been ready.
    ready_turns: u32,
    /// The newest ID when it was last ready, which shows whether that was after an EtcdRestore was created.
    last_ready: u64,
    was_oom_killed: bool,
    rejected: Option<Rejection>,
    state: PodState,
}

#[derive(Clone, Debug, Default)]
struct Cluster {
    peers: BTreeMap<u64, Row>,
    confirmed: u64,
    minor: u32,
    storage: u32,
    downgrade: Option<u32>,
    leader: u64,
    /// Whether clients have written to it.
    served: bool,
    /// The namespace in its peer URLs.
    namespace: u32,
    /// Whether it has accounts that were removed from `spec.auth`.
    has_removed_accounts: bool,
    /// If it was restored, the number of writes that had been acknowledged when it was downloaded.
    downloaded_writes: u64,
}

#[derive(Clone, Debug)]
struct Row {
    name: String,
    learner: bool,
    foreign: bool,
}

#[derive(Debug)]
pub struct Sim {
    pub seed: u64,
    pub size: usize,
    pub template: u32,
    newest_template: u32,
    /// How often `kubectl etcd restart` has run.
    pub restarts: u32,
    /// Whether the spec spells out a default, which changes the settings but no pod.
    pub has_explicit_default: bool,
    /// The node pool that each number of settings selects. The others fit on any node.
    pools: BTreeMap<u32, u32>,
    /// Whether a recorded move has ended without a stop.
    has_withdrawn_move: bool,
    pub flaws: Vec<Flaw>,
    /// How far the pods with each of these images get, whatever their other settings.
    pub bad_images: BTreeMap<String, Stage>,
    pub bad_template: Option<u32>,
    /// Only volumes of the class `fast` get a disk.
    pub class: String,
    /// Pods of this minor version fail for this reason.
    pub bad_release: Option<(u32, PodFailureKind)>,
    /// Whether a new cluster is bootstrapped from the archive.
    pub restore: bool,
    /// The recovery target in `spec.restore`.
    target: Option<usize>,
    /// The nodes on which new volumes are placed in turn. Without any, members have no known node.
    pub nodes: Vec<String>,
    dead_nodes: Vec<String>,
    pub shortage: Option<nodes::Shortage>,
    /// The IDs of two members that cannot reach each other.
    pub cut_link: Option<[u64; 2]>,
    /// Whether a packet filter hides the members from the operator.
    pub is_filtered: bool,
    pub archive_works: bool,
    /// The settings of the pod that fetches restored data.
    pub filler: u32,
    /// The open EtcdRestores, and the outcomes of finished ones.
    orders: Vec<(String, Source)>,
    pub ended: Vec<Result<String, String>>,
    are_orders_old: bool,
    /// Whether restores from the archive ask for its newest state.
    pub lacks_restore_target: bool,
    /// The IDs of the EtcdRestores that were written for an earlier EtcdCluster.
    replayed_orders: Vec<String>,
    /// `status.inheritedData`.
    has_inherited_data: bool,
    pub has_auth: bool,
    /// Whether etcd refuses the operator's requests about users and roles.
    pub refuses_accounts: bool,
    pub has_backup: bool,
    /// How long there has been no quorum.
    silence: usize,
    /// Pods with these settings run but never become ready.
    pub slow_template: Option<u32>,
    /// The members whose nodes are down.
    pub away: Vec<String>,
    /// Whether deleted PVCs are stuck terminating.
    pub hangs: bool,
    /// The members whose nodes do not receive pod deletions.
    pub deaf: Vec<String>,
    /// Whether the step is delayed. It may then coincide with another member's outage, which may cost availability but
    /// never data.
    pub is_late: bool,
    pub adopted: Option<i32>,
    /// Whether the adopted members are indistinguishable.
    pub are_alike: bool,
    pub adoption: Adoption,
    pub fenced: Vec<String>,
    pub allowed_stops: Vec<String>,
    /// The faults that members report, by ID.
    pub faults: BTreeMap<u64, Health>,
    /// The voters that vote although their readiness probe fails, by ID, with the turn in which it passes again.
    unready: BTreeMap<u64, u64>,
    /// For how many turns a pod stays unready after its promotion. The probe fails on a learner.
    pub probe_turns: u64,
    /// The fault that the next learner reports.
    pub learner_fault: Option<Health>,
    /// For how many turns DNS still returns the old address of a restarted pod.
    pub dns_turns: u64,
    /// For how long members that do not serve have been in that state.
    pub absence: Duration,
    pub raise_failure: Option<PodFailureKind>,
    pub admission: admission::Admission,
    namespace: u32,
    /// The IDs of the members that a user has given another peer URL.
    pub edited_urls: Vec<u64>,
    /// The UIDs of crashed pods, with the turn in which the kubelet restarts them.
    backoffs: Vec<(u64, u64)>,
    turns: u64,
    is_adopting: bool,
    wanted: Release,
    noted: Noted,
    noted_version: u64,
    pub records: BTreeMap<String, Record>,
    pub volumes: BTreeMap<String, Disk>,
    pods: BTreeMap<String, Process>,
    clusters: Vec<Cluster>,
    /// The number of acknowledged writes.
    pub written: u64,
    /// The number of members that were refused for being older than their cluster.
    pub refused: u64,
    /// The most recent plans, for debugging a failure.
    story: Vec<String>,
    ids: u64,
}

fn crashed(text: &str) -> PodState {
    let failure = PodFailure { kind: PodFailureKind::Crash, text: text.to_owned() };
    PodState::Ended { trouble: Some(failure), rested: true }
}

/// Returns the fingerprint of a pod template, which begins with the number of its settings.
fn template_of(settings: &Settings) -> String {
    let pod = settings.pod.as_ref().expect("all settings have one");
    let number = pod.priority_class_name.as_ref().expect("all settings have one");
    let Release { program, version, image } = &settings.release;
    let restart = pod.annotations.values().next().map_or("", String::as_str);

    format!("{number} {program:?} {version} {image} {restart}")
}

/// Describes a step for the log of a failed test.
fn describe(step: &Step) -> String {
    match step {
        Step::ChangeMember { name, change: Change::Served(settings) } => {
            format!("{name} has served with {}", template_of(settings))
        }
        _ => format!("{step:?}"),
    }
}

fn images() -> Images {
    Images { retcd: "retcd".to_owned(), etcd: "etcd:{version}".to_owned() }
}

impl Sim {
    pub fn new(size: usize) -> Self {
        Self {
            seed: 0,
            size,
            template: 0,
            newest_template: 0,
            restarts: 0,
            has_explicit_default: false,
            pools: BTreeMap::new(),
            has_withdrawn_move: false,
            flaws: Vec::new(),
            bad_images: BTreeMap::new(),
            bad_template: None,
            class: "fast".to_owned(),
            bad_release: None,
            restore: false,
            target: None,
            nodes: Vec::new(),
            dead_nodes: Vec::new(),
            shortage: None,
            cut_link: None,
            is_filtered: false,
            archive_works: true,
            filler: 0,
            orders: Vec::new(),
            ended: Vec::new(),
            are_orders_old: false,
            lacks_restore_target: false,
            replayed_orders: Vec::new(),
            has_inherited_data: false,
            has_auth: false,
            refuses_accounts: false,
            has_backup: false,
            silence: 0,
            slow_template: None,
            away: Vec::new(),
            hangs: false,
            deaf: Vec::new(),
            is_late: false,
            adopted: None,
            are_alike: false,
            adoption: Adoption::default(),
            fenced: Vec::new(),
            allowed_stops: Vec::new(),
            faults: BTreeMap::new(),
            unready: BTreeMap::new(),
            probe_turns: 0,
            learner_fault: None,
            dns_turns: 0,
            absence: Duration::ZERO,
            raise_failure: None,
            admission: admission::Admission::default(),
            namespace: 0,
            edited_urls: Vec::new(),
            backoffs: Vec::new(),
            turns: 0,
            is_adopting: false,
            wanted: images().release(Program::Retcd, "3.7", None),
            noted: Noted::default(),
            noted_version: 0,
            records: BTreeMap::new(),
            volumes: BTreeMap::new(),
            pods: BTreeMap::new(),
            clusters: Vec::new(),
            written: 0,
            refused: 0,
            story: Vec::new(),
            ids: 100,
        }
    }

    /// Returns a cluster of upstream etcd members that the operator did not create.
    pub fn adopting(size: usize, foreign: u64) -> Self {
        let peers = (0..foreign).map(|ordinal| {
            (ordinal + 1, Row { name: format!("old-{ordinal}"), learner: false, foreign: true })
        });
        let cluster =
            Cluster { peers: peers.collect(), minor: 6, storage: 6, leader: 1, ..Cluster::default() };
        let adopted = i32::try_from(foreign).ok();
        Self { adopted, is_adopting: true, clusters: vec![cluster], ..Self::new(size) }
    }

    /// Creates an EtcdRestore.
    pub fn order(&mut self, source: Source) {
        let id = self.next_id().to_string();
        self.orders.push((id, source));
    }

    /// Requests a promotion. A member with an empty disk is skipped: that shows only when it starts, and the user must
    /// resolve it.
    pub fn order_member(&mut self, name: &str) {
        if self.volumes.get(name).is_some_and(|disk| disk.data.is_none()) {
            return;
        }
        self.order(Source::Member { name: name.to_owned(), has_waited: false });
    }

    /// Lets more than an hour pass.
    pub fn age_orders(&mut self) {
        self.are_orders_old = true;
    }

    /// Deletes the open EtcdRestores.
    pub fn cancel(&mut self) {
        self.orders.clear();
    }

    /// Deletes the EtcdCluster and creates it again. Terminating PVCs disappear.
    pub fn make_again(&mut self) {
        self.records.clear();
        self.pods.clear();
        self.volumes.retain(|_, disk| !disk.leaving);
        self.lose_status();
    }

    /// Deletes the EtcdCluster with `--cascade=orphan` and creates it again. Its members keep running.
    pub fn lose_status(&mut self) {
        self.orders.clear();
        self.noted = Noted::default();
        self.noted_version = self.next_id();
        self.has_inherited_data = false;

        // Without the status, nothing proves which accounts were removed.
        self.clusters.iter_mut().for_each(|cluster| cluster.has_removed_accounts = false);
    }

    /// Leaves only the records that the operator of release 0.8.0 writes. It took one ready probe as proof of settings.
    pub fn keep_records_of_0_8(&mut self) {
        self.noted.last_move.iter_mut().for_each(|last| last.trial = None);

        for name in Vec::from_iter(self.current_voters().cloned()) {
            if self.is_ready(&name) || matches!(self.stage(&name), Some(Stage::ServesFor(1..))) {
                let settings = self.pods[&name].settings.clone();
                self.records.get_mut(&name).expect("it exists").last_settings = settings;
            }
        }
    }

    /// Leaves only the records that the operator of release 0.7.0 writes.
    pub fn keep_records_of_0_7(&mut self) {
        self.noted.last_move = None;
        self.records.values_mut().for_each(|record| record.last_settings = None);
    }

    pub fn release(&mut self, program: Program, version: &str) {
        self.wanted = images().release(program, version, None);
    }

    pub fn set_image(&mut self, image: &str) {
        image.clone_into(&mut self.wanted.image);
    }

    fn next_id(&mut self) -> u64 {
        self.ids += 1;
        self.ids
    }

    fn settings(&self) -> Settings {
        let mut pod =
            PodSettings { priority_class_name: Some(self.template.to_string()), ..PodSettings::default() };
        if self.restarts > 0 {
            pod.annotations.insert("kubectl.kubernetes.io/restartedAt".to_owned(), self.restarts.to_string());
        }
        if self.has_explicit_default {
            pod.resources = Some(Default::default());
        }

        let release = self.noted.release.as_ref().unwrap_or(&self.wanted).clone();
        let backup =
            self.has_backup.then(|| Backup { url: "s3://b/p".to_owned(), secret: None, retention: None });
        Settings { release, pod: Some(pod), flags: BTreeMap::new(), backup }
    }

    fn wanted_template(&self) -> String {
        template_of(&self.settings())
    }

    /// Returns the data of a running member.
    fn live(&self, name: &str) -> Option<Data> {
        let pod = self.pods.get(name)?;
        let runs = matches!(pod.state, PodState::Running { .. } | PodState::Leaving { .. });
        let is_slow = self.slow_template.is_some_and(|slow| pod.template.starts_with(&format!("{slow} ")));
        let is_cut_off = pod.is_dead || matches!(self.stage(name), Some(Stage::Hangs | Stage::IsIsolated));
        let runs = runs && !pod.run.is_job() && !is_slow && !is_cut_off;
        self.volumes.get(name)?.data.filter(|_| runs)
    }

    fn is_up(&self, cluster: usize, id: u64) -> bool {
        let row = &self.clusters[cluster].peers[&id];
        row.foreign || self.live(&row.name).is_some_and(|data| (data.cluster, data.id) == (cluster, id))
    }

    fn is_ready(&self, name: &str) -> bool {
        let data = self.live(name).filter(|data| !self.unready.contains_key(&data.id));
        data.is_some_and(|data| self.leads_to_majority(data.cluster))
    }

    fn current_voters(&self) -> impl Iterator<Item = &String> {
        let voters =
            self.records.iter().filter(|(_, record)| record.voted && record.epoch == self.noted.epoch);
        voters.map(|(name, _)| name).filter(|name| !self.is_retired(name))
    }

    fn leads_to_majority(&self, cluster: usize) -> bool {
        let voters: Vec<_> = self.clusters[cluster].peers.iter().filter(|(_, row)| !row.learner).collect();
        let up: Vec<_> = voters.iter().map(|(id, _)| **id).filter(|id| self.is_up(cluster, *id)).collect();
        up.iter().any(|leader| up.iter().filter(|id| !self.is_cut(*leader, **id)).count() > voters.len() / 2)
    }

    /// Returns the serving cluster, or the newer one if there are two.
    fn serving(&self) -> Option<usize> {
        let serving: Vec<_> =
            (0..self.clusters.len()).filter(|cluster| self.leads_to_majority(*cluster)).collect();
        assert!(serving.len() < 2, "two clusters serve at the same time: seed {}\n{self:#?}", self.seed);
        serving.last().copied()
    }

    pub fn has_quorum(&self) -> bool {
        self.serving().is_some()
    }

    pub fn leader(&self) -> Option<String> {
        let cluster = &self.clusters[self.serving()?];
        Some(cluster.peers.get(&cluster.leader)?.name.clone())
    }

    pub fn running(&self) -> usize {
        self.pods.values().filter(|pod| matches!(pod.state, PodState::Running { .. })).count()
    }

    pub fn id_of(&self, name: &str) -> u64 {
        self.volumes[name].data.expect("it has data").id
    }

    pub fn lose_pod(&mut self, name: &str) {
        self.pods.remove(name);
        self.forget_claim(name);
    }

    /// Makes the readiness probe of a running member fail for some turns.
    pub fn fail_probe(&mut self, name: &str, turns: u64) {
        self.unready.extend(self.live(name).map(|data| (data.id, self.turns + turns)));
    }

    /// Makes a pod exit immediately. `rested` says whether it may be replaced yet.
    pub fn end_pod(&mut self, name: &str, rested: bool) {
        let failure = PodFailure { kind: PodFailureKind::Schedule, text: "the node is full".to_owned() };
        let state = PodState::Ended { trouble: Some(failure), rested };
        self.pods.get_mut(name).expect("it exists").state = state;
    }

    /// Makes a pod unschedulable, with the given scheduler message.
    pub fn unplace(&mut self, name: &str, text: &str) {
        let failure = PodFailure { kind: PodFailureKind::Schedule, text: text.to_owned() };
        self.pods.get_mut(name).expect("it exists").state = PodState::Down(Some(failure));
    }

    /// Returns a running member.
    pub fn ready(&self) -> Option<String> {
        let mut names = self.pods.keys();
        names.find(|name| self.live(name).is_some()).cloned()
    }

    /// The uid of a member's pod.
    pub fn pod_of(&self, name: &str) -> u64 {
        self.pods[name].uid
    }

    /// Puts the pods into the state that older operators left them in.
    pub fn age_pods(&mut self) {
        self.pods.values_mut().for_each(|pod| pod.run = Run::First);
    }

    /// Returns whether the kubelet would restart every pod after a crash.
    pub fn are_all_started_by_nodes(&self) -> bool {
        self.pods.values().all(|pod| pod.run == Run::Member)
    }

    /// Returns how many members hold the acknowledged writes, apart from the most recent ones.
    pub fn copies(&self) -> usize {
        let Some(cluster) = self.serving() else { return 0 };
        let has_all = |disk: &&Disk| {
            disk.data.is_some_and(|data| {
                let state = &self.clusters[cluster];
                data.cluster == cluster
                    && state.peers.contains_key(&data.id)
                    && data.index + 5 >= state.confirmed
            })
        };
        self.volumes.values().filter(has_all).count()
    }

    /// Simulates `etcdctl member remove`.
    pub fn remove_by_hand(&mut self, name: &str) {
        let cluster = self.serving().expect("there is a majority");
        self.clusters[cluster].peers.retain(|_, row| row.name != name);
    }

    /// Kills the member's node. The pod stops, but its status is not updated.
    pub fn hang_node(&mut self, name: &str) {
        self.pods.get_mut(name).expect("it exists").is_dead = true;
    }

    /// Ends all node failures: each node reconnects or is removed.
    pub fn mend_nodes(&mut self) {
        self.deaf.clear();
        self.pods.retain(|_, pod| !matches!(pod.state, PodState::Leaving { .. }));
    }

    /// Makes a member fail at each start.
    pub fn fail(&mut self, name: &str, kind: PodFailureKind) {
        let failure = PodFailure { kind, text: "it does not start".to_owned() };
        self.pods.get_mut(name).expect("it exists").state = PodState::Down(Some(failure));
    }

    /// Deletes a PVC while its pod is running.
    pub fn delete_claim(&mut self, name: &str) {
        self.volumes.get_mut(name).expect("it exists").leaving = true;
        if !self.pods.contains_key(name) {
            self.forget_claim(name);
        }
    }

    fn forget_claim(&mut self, name: &str) {
        if self.volumes.get(name).is_some_and(|disk| disk.leaving && !self.hangs) {
            self.volumes.remove(name);
        }
    }

    /// Makes the container exit and restart shortly afterwards.
    pub fn restart(&mut self, name: &str) {
        let failure = PodFailure { kind: PodFailureKind::Crash, text: "it was killed".to_owned() };
        self.pods.get_mut(name).expect("it exists").state = PodState::Down(Some(failure));
        self.turn();
        if let Some(pod) = self.pods.get_mut(name) {
            pod.state = PodState::Down(None);
        }
    }

    /// Wipes the member's disk, and makes its container exit.
    pub fn empty_disk(&mut self, name: &str) {
        self.volumes.get_mut(name).expect("it exists").data = None;
        if let Some(pod) = self.pods.get_mut(name) {
            // The kubelet restarts the container, unless the pod is for a one-time start.
            pod.state = match pod.run {
                Run::Member => PodState::Down(None),
                _ => crashed("the disk is gone"),
            };
        }
    }

    pub fn lose_volume(&mut self, name: &str) {
        self.volumes.remove(name);
        self.pods.remove(name);
    }

    pub fn end_some_pod(&mut self, random: &mut Random) {
        let index = random.below(self.pods.len().max(1));
        if let Some(pod) = self.pods.values_mut().nth(index) {
            // Only a member can exit successfully before its work is done.
            let is_good = pod.run != Run::Restore && random.below(2) == 0;
            pod.state = if is_good {
                PodState::Ended { trouble: None, rested: true }
            } else {
                crashed("it was killed")
            };
        }
    }

    /// Loses a volume that the cluster can do without. Greater losses need a user's decision.
    pub fn lose_some_volume(&mut self, random: &mut Random) {
        let Some(cluster) = self.serving() else { return };
        let index = random.below(self.volumes.len().max(1));
        let Some(name) = self.volumes.keys().nth(index).cloned() else { return };
        let voters = self.clusters[cluster].peers.iter().filter(|(_, row)| !row.learner);
        let (own, others): (Vec<_>, Vec<_>) = voters.partition(|(_, row)| row.name == name);
        // A volume whose PVC is deleted can disappear at any time.
        let stays = |name: &String| self.volumes.get(name).is_some_and(|disk| !disk.leaving);
        let up = others.iter().filter(|(id, row)| self.is_up(cluster, **id) && stays(&row.name)).count();
        // The only volume with restored data, or with data that can be promoted, is as critical as the last one of a cluster.
        let disk = &self.volumes[&name];
        let is_only = disk.data.is_some_and(|data| data.cluster != cluster || disk.retired.is_some());
        if !is_only && up > (own.len() + others.len()) / 2 {
            match random.below(3) {
                0 => self.empty_disk(&name),
                1 => self.delete_claim(&name),
                _ => self.lose_volume(&name),
            }
        }
    }

    /// Advances time: pods start, members catch up, and clients write.
    pub fn tick(&mut self) {
        self.turns += 1;
        self.unready.retain(|_, end| *end > self.turns);
        self.mark_stuck_pods();
        self.end_backoffs();
        for name in self.pods.keys().cloned().collect::<Vec<_>>() {
            self.start(&name);
            self.exceed_memory_limit(&name);
        }
        for name in self.pods.keys().cloned().collect::<Vec<_>>() {
            let is_ready = self.is_ready(&name);
            let pod = self.pods.get_mut(&name).expect("it exists");
            pod.ready_turns = if is_ready { pod.ready_turns + 1 } else { 0 };
            if is_ready {
                pod.last_ready = self.ids;
            }
        }
        for cluster in 0..self.clusters.len() {
            if !self.leads_to_majority(cluster) {
                continue;
            }
            self.written += 1;
            self.clusters[cluster].confirmed += 1;
            self.clusters[cluster].served = true;
            let ids: Vec<_> = self.clusters[cluster].peers.keys().copied().collect();
            let up: Vec<_> = ids.into_iter().filter(|id| self.is_up(cluster, *id)).collect();
            self.agree(cluster, &up);
            let state = &mut self.clusters[cluster];
            if !up.contains(&state.leader) || state.peers[&state.leader].learner {
                state.leader = *up.iter().find(|id| !state.peers[id].learner).expect("a majority is up");
            }
            for disk in self.volumes.values_mut() {
                if let Some(data) = &mut disk.data
                    && data.cluster == cluster
                    && up.contains(&data.id)
                {
                    data.index = state.confirmed;
                }
            }
        }
        if self.serving().is_some() {
            self.noted.born = true;
        }
        let is_silent = self.size > 0 && self.world().is_without_quorum();
        self.silence = if is_silent { self.silence + 1 } else { 0 };
    }

    fn start(&mut self, name: &str) {
        if let Some(state) = self.flawed_state(name) {
            self.pods.get_mut(name).expect("it exists").state = state;
            return;
        }

        let pod = self.pods[name].clone();
        if pod.state != PodState::Down(None) {
            return;
        }
        if self.is_on_dead_node(name) || !self.bind_to_pool(name) {
            return self.unplace(name, "2 node(s) had volume node affinity conflict");
        }
        if !pod.run.is_job() && self.lacks_room(&pod.template) {
            return self.unplace(name, nodes::NO_ROOM);
        }
        if self.bad_template.is_some_and(|bad| pod.template.starts_with(&format!("{bad} "))) {
            let failure = PodFailure { kind: PodFailureKind::Image, text: "no such image".to_owned() };
            self.pods.get_mut(name).expect("it exists").state = PodState::Down(Some(failure));
            return;
        }
        if self.away.iter().any(|away| away == name) {
            let failure = PodFailure { kind: PodFailureKind::Schedule, text: "its node is away".to_owned() };
            self.pods.get_mut(name).expect("it exists").state = PodState::Down(Some(failure));
            return;
        }
        if let Some((release, kind)) = self.bad_release
            && minor(&pod.release.version) == Some(release)
        {
            let failure = PodFailure { kind, text: "it does not run".to_owned() };
            self.pods.get_mut(name).expect("it exists").state = PodState::Down(Some(failure));
            return;
        }
        if self.volumes.get(name).is_some_and(|disk| disk.class != "fast") {
            let failure = PodFailure { kind: PodFailureKind::Schedule, text: "no such volume".to_owned() };
            self.pods.get_mut(name).expect("it exists").state = PodState::Down(Some(failure));
            return;
        }
        // A very late step may start a member that was left behind. It finds no quorum until it is stopped again.
        let is_old =
            self.records.get(name).is_some_and(|record| !record.filling && record.epoch < self.noted.epoch);
        if is_old || self.is_retired(name) {
            return;
        }
        let Some(data) = self.volumes.get(name).map(|disk| disk.data) else { return };
        let server = minor(&pod.release.version).expect("a version");
        let namespace = self.namespace;
        let has_removed_accounts = self.has_auth && self.noted.epoch > 0 && pod.run == Run::Restore;
        let downloaded_writes = self.written;
        let alone = |id, confirmed| Cluster {
            peers: BTreeMap::from([(id, Row { name: name.to_owned(), learner: false, foreign: false })]),
            confirmed,
            minor: server,
            storage: server,
            downgrade: None,
            leader: id,
            served: false,
            namespace,
            has_removed_accounts,
            downloaded_writes,
        };
        let gone = || PodFailure { kind: PodFailureKind::Empty, text: "its data are gone".to_owned() };
        let is_filling = self.records.get(name).is_some_and(|record| record.filling);
        let (state, data) = match (pod.run, data) {
            (Run::Raise, data) => {
                let failure = self.raise_failure.map(|kind| PodFailure { kind, text: "no copy".to_owned() });
                (PodState::Ended { trouble: failure, rested: true }, data)
            }
            (Run::Restore, _) if !self.archive_works => return,
            // A late step for an earlier member with the same name writes to a separate directory.
            (Run::Restore, data) if !is_filling => (PodState::Ended { trouble: None, rested: true }, data),
            (Run::Restore, _) => {
                let id = self.next_id();
                self.clusters.push(alone(id, 1));
                let data = Data { cluster: self.clusters.len() - 1, id, index: 1 };
                (PodState::Ended { trouble: None, rested: true }, Some(data))
            }
            (Run::Alone, Some(data)) => {
                self.clusters.push(alone(data.id, data.index));
                (PodState::Running { ready: true }, Some(Data { cluster: self.clusters.len() - 1, ..data }))
            }
            (_, Some(data)) => {
                let agreed = self.clusters[data.cluster].minor;
                // As a single member, retcd opens data of any of these versions.
                let is_alone =
                    self.clusters[data.cluster].peers.len() == 1 && pod.release.program == Program::Retcd;
                assert!(
                    server <= agreed + 1 || is_alone,
                    "3.{server} starts in a cluster of 3.{agreed}: seed {} {:#?}",
                    self.seed,
                    self.story
                );
                if server < agreed {
                    self.refused += 1;
                    let failure =
                        PodFailure { kind: PodFailureKind::Newer, text: "the cluster is newer".to_owned() };
                    self.pods.get_mut(name).expect("it exists").state = PodState::Down(Some(failure));
                    return;
                }
                (PodState::Running { ready: true }, Some(data))
            }
            (_, None) if pod.begins => {
                let has_served =
                    |disk: &Disk| disk.data.is_some_and(|data| self.clusters[data.cluster].served);
                assert!(
                    !self.noted.born && !self.volumes.values().any(has_served),
                    "a cluster that has served was bootstrapped again: seed {}",
                    self.seed
                );
                let id = self.next_id();
                self.clusters.push(alone(id, 0));
                (
                    PodState::Running { ready: true },
                    Some(Data { cluster: self.clusters.len() - 1, id, index: 0 }),
                )
            }
            // Its `--initial-cluster` lists only itself.
            (Run::Member | Run::Alone, None) => (PodState::Down(Some(gone())), None),
            (_, None) if !pod.joins => (crashed("no peer is reachable"), None),
            (_, None) => {
                let Some(cluster) = self.serving() else { return };
                let row = self.clusters[cluster].peers.iter().find(|(_, row)| row.name == name);
                let Some((id, row)) = row else { return };
                assert!(
                    row.learner,
                    "{name} votes and has forgotten everything: seed {}\n{self:#?}",
                    self.seed
                );
                (PodState::Running { ready: true }, Some(Data { cluster, id: *id, index: 0 }))
            }
        };
        self.pods.get_mut(name).expect("it exists").state = state;
        if let Some(disk) = self.volumes.get_mut(name) {
            disk.data = data;
        }
    }

    /// Updates the cluster version as etcd does.
    fn agree(&mut self, cluster: usize, up: &[u64]) {
        let rows = &self.clusters[cluster].peers;
        let release = |id: &u64| match &rows[id] {
            row if row.foreign => Some(6),
            row => minor(&self.pods.get(&row.name)?.release.version),
        };
        let servers: Vec<_> = up.iter().filter_map(release).collect();
        let are_all_up = up.len() == rows.len();
        let (Some(lowest), Some(highest)) = (servers.iter().min().copied(), servers.iter().max().copied())
        else {
            return;
        };
        let state = &mut self.clusters[cluster];
        match state.downgrade {
            Some(target) if are_all_up && highest == target => state.downgrade = None,
            Some(target) => state.minor = target,
            None if are_all_up && lowest > state.minor => state.minor = lowest,
            None => {}
        }
        state.storage = state.minor;
    }

    /// Runs one turn for a cluster that shares rollout slots with others.
    pub fn turn_among(&mut self, turns: &mut RolloutSlots, uid: &str, now: Instant) -> Next {
        self.tick();
        let next = turns.next(uid, &mut self.world(), now);
        if let Next::Do(step, _) = &next {
            self.take(step);
        }
        next
    }

    /// Returns whether a rolling restart has begun and is not complete.
    pub fn is_in_between(&self) -> bool {
        let template = self.wanted_template();
        let has_begun = self.pods.len() < self.size || self.pods.values().any(|pod| pod.template == template);
        has_begun && !self.is_as_wanted()
    }

    pub fn plan(&mut self) -> Next {
        let next = next(&self.world());
        if let Next::Do(step, doing) = &next {
            self.story.push(format!("{}: {}", describe(step), doing.text));
            self.story.drain(..self.story.len().saturating_sub(15));
        }
        next
    }

    /// Reason and message of a condition.
    pub fn condition(&self, kind: &str) -> (&'static str, String) {
        let world = self.world();
        let findings = report::conditions(&world, &next(&world), false, &[]);
        let finding = findings.into_iter().find(|finding| finding.kind == kind).expect("it is always there");
        (finding.reason, finding.message)
    }

    pub fn turn(&mut self) {
        self.tick();
        if let Next::Do(step, _) = self.plan() {
            self.take(&step);
        }
    }

    pub fn world(&self) -> World {
        let members = self.records.iter().map(|(name, record)| {
            let disk = self.volumes.get(name);
            let volume = match disk {
                None => Volume::None,
                Some(disk) if record.volume.is_some_and(|uid| uid != disk.uid) => {
                    Volume::Other { uid: disk.uid.to_string() }
                }
                Some(disk) if disk.leaving => Volume::Leaving { uid: disk.uid.to_string() },
                Some(disk) => {
                    let is_wrong = disk.class != "fast" && disk.class != self.class;
                    let grow = if is_wrong { Grow::Never } else { Grow::Done };
                    Volume::Here { uid: disk.uid.to_string(), grow }
                }
            };
            let pod = self.pods.get(name).map(|pod| Pod {
                uid: pod.uid.to_string(),
                run: pod.run,
                template: pod.template.clone(),
                voter: pod.voter,
                age: Duration::ZERO,
                ready_for: Duration::MAX,
                was_oom_killed: pod.was_oom_killed,
                settings: pod.settings.clone(),
                rejection: pod.rejected.clone(),
                is_cut_off: pod.is_dead,
                node: disk.and_then(|disk| disk.node.clone()),
                state: match pod.state {
                    PodState::Running { .. } => PodState::Running { ready: self.is_ready(name) },
                    ref other => other.clone(),
                },
            });
            let is_isolated = self.stage(name) == Some(Stage::IsIsolated);
            let data = if is_isolated { disk.and_then(|disk| disk.data) } else { self.live(name) };
            let answer = data.filter(|_| self.is_asked(name)).map(|data| {
                let has_leader = !is_isolated && self.leads_to_majority(data.cluster);
                let leader = has_leader.then(|| self.clusters[data.cluster].leader);
                let revision = i64::try_from(data.index).expect("it is small");
                Answer {
                    id: data.id,
                    leader: leader.unwrap_or(0),
                    revision,
                    raft_index: data.index,
                    ..Answer::default()
                }
            });
            Member {
                name: name.clone(),
                epoch: record.epoch,
                start: record.start,
                begun: record.begun,
                joined: record.joined,
                voted: record.voted,
                id: record.id,
                restore: record.restore.clone(),
                filling: record.filling,
                alone: record.alone,
                raising: record.raising,
                raise_failure: record.raise_failure.clone(),
                absence: (record.voted
                    && !self.live(name).is_some_and(|data| self.serves(data.cluster, data.id)))
                .then_some(self.absence),
                // Only a `Sequence` measures time. Without one, each state counts as a lasting one.
                down_for: if self.is_ready(name) { Duration::ZERO } else { Duration::MAX },
                delay: Duration::ZERO,
                served_settings: record.last_settings.clone(),
                leaving: record.leaving,
                is_retired: self.is_retired(name),
                is_last_leader: record.last_led == Some(record.epoch),
                release: disk.and_then(|disk| disk.release.clone()),
                volume,
                pod,
                answer,
            }
        });
        let strays =
            self.volumes.iter().filter(|(name, disk)| !self.records.contains_key(*name) && !disk.leaving);
        let stray_pods = self.pods.iter().filter(|(name, _)| !self.records.contains_key(*name));
        let mut world = World {
            cluster: "demo".to_owned(),
            stray_pods: stray_pods.map(|(name, pod)| (name.clone(), pod.uid.to_string())).collect(),
            wanted: Wanted {
                size: self.size,
                release: self.wanted.clone(),
                settings: Arc::new(self.settings()),
                own_image: false,
                images: images(),
                template: Some(self.wanted_template()),
                filler: self.filler.to_string(),
                restore: self.restore,
                adopt: self.is_adopting,
                may_roll: true,
                fenced: self.fenced.clone(),
                allowed_stops: self.allowed_stops.clone(),
                quota_bytes: None,
                volume_bytes: 8 << 30,
            },
            noted: self.noted.clone(),
            members: members.collect(),
            strays: strays.map(|(name, _)| name.clone()).collect(),
            taken: Vec::new(),
            conflicting_volumes: self.conflicting_volumes(),
            fault_age: None,
            roster: self.roster(),
            state: self.reports(),
            adoption: self.adoption.clone(),
            adopted_pods: self.adopted.filter(|_| self.is_adopting),
            order: self.orders.first().map(|(id, source)| RestoreRequest {
                id: id.clone(),
                is_newest: self.lacks_restore_target
                    && *source == Source::Archive
                    && !self.replayed_orders.contains(id),
                has_served_since: self.has_served_since(id),
                may_be_inherited: self.has_inherited_data && self.replayed_orders.contains(id),
                is_old: self.are_orders_old,
                is_followed: self.orders.len() > 1,
                source: match source {
                    Source::Archive => Source::Archive,
                    Source::Member { name, .. } => {
                        Source::Member { name: name.clone(), has_waited: self.silence > 20 }
                    }
                },
            }),
        };
        world.identify_peers();
        world
    }

    fn conflicting_volumes(&self) -> Vec<String> {
        let is_new = self.target.is_some() && self.noted.epoch == 0;
        let others = self
            .volumes
            .iter()
            .filter(|(_, disk)| is_new && !disk.memo.filling && disk.target != self.target);
        others.map(|(name, _)| name.clone()).collect()
    }

    /// Returns whether the operator queries this member: it is in the current epoch and is not terminating.
    fn is_asked(&self, name: &str) -> bool {
        let is_current =
            |record: &Record| record.epoch == self.noted.epoch && !record.filling && !record.raising;
        let is_running = |pod: &Process| matches!(pod.state, PodState::Running { .. });
        !self.is_filtered
            && self.records.get(name).is_some_and(is_current)
            && self.pods.get(name).is_some_and(is_running)
    }

    fn roster(&self) -> Option<Roster> {
        let cluster = self.serving()?;
        let state = &self.clusters[cluster];
        state.peers.values().find(|row| row.foreign || self.is_asked(&row.name))?;
        let ordinal = |name: &String| name.strip_prefix("old-").filter(|_| !self.are_alike)?.parse().ok();
        let peers = state.peers.iter().map(|(id, row)| Peer {
            id: *id,
            name: row.name.clone(),
            foreign: row.foreign || state.namespace != self.namespace || self.edited_urls.contains(id),
            place: ordinal(&row.name),
            learner: row.learner,
            serves: if row.learner { self.is_up(cluster, *id) } else { self.serves(cluster, *id) },
        });
        Some(Roster {
            peers: peers.collect(),
            leader: state.leader,
            minor: Some(state.minor),
            storage_minor: Some(state.storage),
            downgrade: state.downgrade,
        })
    }

    /// Returns whether the cluster matches its spec.
    pub fn is_as_wanted(&self) -> bool {
        if self.size == 0 {
            return self.pods.is_empty();
        }
        if !self.orders.is_empty() {
            return false;
        }
        let Some(cluster) = self.serving() else { return false };
        let peers = &self.clusters[cluster].peers;
        let template = self.wanted_template();
        let is_good = |row: &Row| {
            let pod = self.pods.get(&row.name);
            !row.learner && !row.foreign && pod.is_some_and(|pod| pod.template == template && pod.voter)
        };
        peers.len() == self.size
            && peers.values().all(is_good)
            && peers.keys().all(|id| self.is_up(cluster, *id))
            && self.noted.release.as_ref() == Some(&self.wanted)
            && self.pods.len() == self.size
    }

    /// Returns the current resource version of the object that a step changes.
    pub fn version_of(&self, step: &Step) -> u64 {
        match step {
            Step::Note(_) => self.noted_version,
            Step::ChangeMember { name, .. } | Step::DeleteMember { name } => {
                self.records.get(name).map_or(0, |record| record.version)
            }
            _ => 0,
        }
    }

    /// Executes a step, however late it is.
    pub fn take(&mut self, step: &Step) {
        let version = self.next_id();
        if let Step::Note(_) = step {
            self.noted_version = version;
        }
        match step {
            Step::Note(Note::Epoch(epoch, release)) => {
                let world = self.world();
                self.has_inherited_data |= world.inherits_data();
                self.noted.awaits_accounts |= self.has_auth && world.begins_from_seed(*epoch);
                self.noted.epoch = *epoch;
                self.noted.release = release.clone().or(self.noted.release.take());
            }
            Step::Note(Note::Adopted) => self.is_adopting = false,
            Step::Note(Note::Served) => {
                self.noted.template = Some(self.wanted_template());
                self.noted.settings = Some(Arc::new(self.settings()));
            }
            Step::Note(Note::Move(last)) => self.record_move(last.clone()),
            Step::Note(Note::Release(release)) => self.noted.release = Some(release.clone()),
            Step::CreateMember { name, epoch, start, restore } => {
                self.records.entry(name.clone()).or_insert(Record {
                    version,
                    id: None,
                    volume: None,
                    epoch: *epoch,
                    start: *start,
                    begun: false,
                    joined: false,
                    voted: false,
                    restore: restore.clone(),
                    filling: *start == Start::Restore,
                    alone: false,
                    raising: false,
                    raise_failure: None,
                    leaving: false,
                    last_led: None,
                    last_settings: None,
                });
            }
            Step::RecallMember { name } => {
                let Some(disk) = self.volumes.get(name) else { return };
                let volume = disk.memo.volume.map(|_| disk.uid);
                let record =
                    Record { version, volume, last_led: None, last_settings: None, ..disk.memo.clone() };
                self.records.entry(name.clone()).or_insert(record);
            }
            Step::ChangeMember { name, change } => {
                let volume = self.volumes.get(name).map(|disk| disk.uid);
                let Some(record) = self.records.get_mut(name) else { return };
                record.version = version;
                match change {
                    Change::Begin(id) => (record.begun, record.id, record.volume) = (true, *id, volume),
                    Change::Joined => record.joined = true,
                    Change::Voted(id) => (record.voted, record.id) = (true, Some(*id)),
                    Change::Anew => (record.begun, record.volume) = (false, None),
                    Change::Filled => (record.filling, record.begun, record.volume) = (false, true, volume),
                    Change::Alone(epoch, restore) => {
                        (record.alone, record.epoch, record.start) = (true, *epoch, Start::Recover);
                        record.restore = Some(restore.clone());
                        record.raising = true;
                        record.leaving = false;
                    }
                    Change::Raised(outcome) => {
                        (record.raising, record.raise_failure, record.id) =
                            (false, outcome.clone().err(), None);
                    }
                    Change::Leave => record.leaving = true,
                    Change::Retire => {}
                    Change::Served(settings) => record.last_settings = Some(settings.clone()),
                    Change::Joinable => record.alone = false,
                    Change::LastLeader(leads) => record.last_led = leads.then_some(record.epoch),
                }
                if let Some(disk) = self.volumes.get_mut(name) {
                    disk.memo = record.clone();
                    // The record no longer names the UID of the original.
                    disk.original = None;
                    if gives_own_urls(change) {
                        disk.namespace = Some(self.namespace);
                    }
                    if *change == Change::Retire {
                        disk.retired = Some(record.epoch);
                    }
                    if *change == Change::Filled {
                        disk.target = self.target;
                    }
                }
            }
            Step::DeleteMember { name } => drop(self.records.remove(name)),
            Step::CreateVolume { name } => {
                let uid = self.next_id();
                let Some(memo) = self.records.get(name).cloned() else { return };
                let class = self.class.clone();
                let disk = Disk {
                    uid,
                    data: None,
                    memo,
                    release: None,
                    namespace: None,
                    original: None,
                    class,
                    node: self.next_node(),
                    pool: None,
                    retired: None,
                    target: self.target,
                    leaving: false,
                };
                self.volumes.entry(name.clone()).or_insert(disk);
            }
            Step::EndRestore { id, outcome } => {
                // The other open restores were marked as failed first.
                let others = self.orders.iter().filter(|(open, _)| open != id && outcome.is_ok()).count();
                let late = Err("another restore completed first".to_owned());
                self.ended.extend(std::iter::repeat_n(late, others));
                self.ended.push(outcome.clone());
                self.orders.retain(|(open, _)| open != id && outcome.is_err());
            }
            Step::GrowVolume { .. } => {}
            Step::DeleteVolume { name, uid } => self.delete_volume(name, uid),
            Step::CreatePod { name, run, voter, as_before } => {
                let world = self.world();
                let Some(member) = world.member(name) else { return };
                let settings = for_pod(&world, member, *as_before);
                self.create_pod(name, *run, *voter, &settings, None);
            }
            Step::DeletePod { name, uid } | Step::EvictPod { name, uid } => {
                let is_it = self.pods.get(name).is_some_and(|pod| pod.uid.to_string() == *uid);
                if is_it {
                    self.stop(name);
                }
            }
            Step::MarkVoter { name } => {
                if let Some(pod) = self.pods.get_mut(name) {
                    pod.voter = true;
                }
            }
            Step::ScaleAdopted { replicas } => self.scale(*replicas),
            step => self.change_cluster(step),
        }
    }

    fn record_move(&mut self, last: Option<Move>) {
        let ends_move = last.as_ref().is_none_or(|last| !last.pending);
        if let Some(pending) = self.noted.last_move.as_ref().filter(|earlier| earlier.pending && ends_move) {
            self.has_withdrawn_move |=
                self.settings_of(&pending.member).is_some_and(|own| own != self.template);
        }

        self.noted.last_move = last;
    }

    fn create_pod(
        &mut self,
        name: &str,
        run: Run,
        voter: bool,
        settings: &Arc<Settings>,
        rejected: Option<Rejection>,
    ) {
        let uid = self.next_id();
        if self.noted.release.is_none() {
            return;
        }

        let release = settings.release.clone();
        if let Some(disk) = self.volumes.get_mut(name) {
            let program = if run == Run::Restore { Program::Retcd } else { release.program };
            disk.release = Some(Release { program, ..release.clone() });
        }

        let template = match run {
            Run::Restore => self.filler.to_string(),
            Run::Raise => raise_template(&self.wanted_template(), self.noted.epoch),
            _ => template_of(settings),
        };
        let is_new = self.records.get(name).is_some_and(|record| record.start == Start::New);
        let is_first = run == Run::First;
        let pod = Process {
            uid,
            run,
            template,
            settings: (!run.is_job()).then(|| settings.clone()),
            release,
            voter,
            begins: is_first && is_new && !self.world().is_born(),
            joins: is_first && !is_new && self.roster().is_some(),
            is_dead: false,
            created: self.turns,
            ready_turns: 0,
            last_ready: 0,
            was_oom_killed: false,
            rejected,
            state: PodState::Down(None),
        };
        self.pods.entry(name.to_owned()).or_insert(pod);
    }

    /// Stops a pod. In a cluster of three or more, one member may be down if all others are up.
    fn stop(&mut self, name: &str) {
        if self.deaf.iter().any(|deaf| deaf == name) {
            self.pods.get_mut(name).expect("it exists").state = PodState::Leaving { stuck: true };
            return;
        }
        if self.is_on_dead_node(name) && self.pods[name].is_dead {
            self.pods.get_mut(name).expect("it exists").state = PodState::Leaving { stuck: false };
            return;
        }
        let before = self.serving();
        let was_connected = before.is_some_and(|cluster| self.has_connected_quorum(cluster));
        let was_up = self.live(name).is_some();
        let was_hidden = self.is_quorum_hidden();
        self.lose_pod(name);
        let Some(cluster) = before.filter(|_| was_up && self.size > 0) else { return };
        let voters = self.clusters[cluster].peers.values().filter(|row| !row.learner).count();
        let epoch = self.records.get(name).map_or(0, |record| record.epoch);
        let begins_anew = self.records.values().any(|record| record.epoch > epoch);
        let has_quorum =
            if was_connected { self.has_connected_quorum(cluster) } else { self.leads_to_majority(cluster) };
        assert!(
            voters < 3
                || self.is_late
                || begins_anew
                || was_hidden
                || self.allowed_stops.iter().any(|pod| pod == name)
                || has_quorum,
            "stopping {name} took the majority away: seed {}\n{self:#?}",
            self.seed
        );
    }

    fn delete_volume(&mut self, name: &str, uid: &str) {
        let Some(disk) = self.volumes.get(name).filter(|disk| disk.uid.to_string() == uid).cloned() else {
            return;
        };
        self.volumes.remove(name);
        let Some(data) = disk.data.filter(|data| self.clusters[data.cluster].served) else { return };
        let confirmed = self.clusters[data.cluster].confirmed;
        let has_copy = |other: &Disk| {
            other.data.is_some_and(|other| other.cluster == data.cluster && other.index >= confirmed)
        };
        assert!(
            self.volumes.values().any(has_copy),
            "the volume of {name} was the last one with confirmed data: seed {}\n{self:#?}",
            self.seed
        );
    }

    fn scale(&mut self, replicas: i32) {
        self.adopted = Some(replicas);
        let names = (0..replicas).map(|ordinal| format!("old-{ordinal}")).collect::<Vec<_>>();
        let peers = self.clusters.iter().flat_map(|cluster| cluster.peers.values());
        let all_there = peers.filter(|row| row.foreign).all(|row| names.contains(&row.name));
        assert!(all_there, "a member was stopped that is still on the list");
    }

    fn change_cluster(&mut self, step: &Step) {
        let Some(cluster) = self.serving() else { return };
        let id = self.next_id();
        let server = self.noted.release.as_ref().and_then(|release| minor(&release.version));
        let state = &mut self.clusters[cluster];
        match step {
            Step::AddLearner { name } => {
                let is_refused = state.peers.values().any(|row| row.learner || row.name == *name);
                let ids: Vec<_> = state.peers.keys().copied().collect();
                let are_all_up = ids.iter().all(|id| self.is_up(cluster, *id));
                let state = &mut self.clusters[cluster];
                if !is_refused && are_all_up {
                    state.peers.insert(id, Row { name: name.clone(), learner: true, foreign: false });
                    self.faults.extend(self.learner_fault.take().map(|fault| (id, fault)));
                }
            }
            Step::Promote { id, .. } => {
                let row = state.peers.get(id).map(|row| row.name.clone());
                let index = row.and_then(|name| self.live(&name)).map(|data| data.index);
                let state = &mut self.clusters[cluster];
                if index.is_some_and(|index| index * 10 >= state.confirmed * 9)
                    && let Some(row) = state.peers.get_mut(id)
                {
                    row.learner = false;
                    self.unready.insert(*id, self.turns + self.probe_turns);
                }
            }
            Step::RemoveMember { id, .. } => {
                let Some(row) = state.peers.remove(id) else { return };
                let is_refused = !self.leads_to_majority(cluster);
                assert!(
                    self.is_late || !is_refused,
                    "a removal would take the majority away: seed {}",
                    self.seed
                );
                if is_refused {
                    self.clusters[cluster].peers.insert(*id, row);
                }
            }
            Step::MoveLeader { to, .. } => {
                if state.peers.get(to).is_some_and(|row| !row.learner) && self.is_up(cluster, *to) {
                    self.clusters[cluster].leader = *to;
                }
            }
            Step::EnableDowngrade { minor } => {
                if state.minor == minor + 1 && server == Some(state.minor) {
                    state.downgrade = Some(*minor);
                }
            }
            Step::CancelDowngrade => state.downgrade = None,
            other => panic!("{other:?} is not for members"),
        }
    }
}
