//! The planner's input, as plain data.

use std::sync::Arc;
use std::time::Duration;

use doctor::state;

use super::adoption::Adoption;
use super::settings::Rejection;
use super::timers::ABSENCE_LIMIT;
use super::versions::Images;
use crate::api::{Move, Release, Settings, Start, names};

/// etcd's default for `--quota-backend-bytes`.
pub const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// The UID of a placeholder for a pod or a PVC, which exists only in the [`World`]. See `constraints`.
pub(super) const NO_OBJECT: &str = "";

/// A counter that increases whenever the cluster restarts from other data, after a restore or a promotion. Only members
/// of the current epoch run.
pub type Epoch = i32;

#[derive(Clone, Debug)]
pub struct World {
    /// The name of the cluster.
    pub cluster: String,
    pub wanted: Wanted,
    pub noted: Noted,
    /// One entry for each EtcdMember.
    pub members: Vec<Member>,
    /// PVCs that have no EtcdMember.
    pub strays: Vec<String>,
    /// The names of PVCs that cannot be used for a member, because they are copies of another PVC or are being deleted.
    /// New members must not get these names.
    pub taken: Vec<String>,
    /// The PVCs of a new cluster that hold other data than `spec.restore` asks for.
    pub conflicting_volumes: Vec<String>,
    /// The names and UIDs of pods that have no EtcdMember.
    pub stray_pods: Vec<(String, String)>,
    /// The member list from a linearizable read. `None` if there is no quorum or no member is reachable.
    pub roster: Option<Roster>,
    /// The members' own reports, which decide whether a member may be stopped.
    pub state: state::Cluster,
    /// For how long those reports have shown a fault although the voters serve.
    pub fault_age: Option<Duration>,
    /// The replica count of the StatefulSet that is being adopted.
    pub adopted_pods: Option<i32>,
    pub adoption: Adoption,
    /// The oldest EtcdRestore that has neither completed nor failed.
    pub order: Option<RestoreRequest>,
}

/// An EtcdRestore that has neither completed nor failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestoreRequest {
    pub id: String,
    pub source: Source,
    /// Whether the restore asks for the newest state of the cluster's own archive, without a recovery target.
    pub is_newest: bool,
    /// Whether a member's pod has been ready since the restore was created, even if the operator has not seen that.
    pub has_served_since: bool,
    /// Whether the restore may have been written for an earlier EtcdCluster, from which this one has its data.
    pub may_be_inherited: bool,
    /// Whether the restore is so old that users no longer expect it to run.
    pub is_old: bool,
    /// Whether a newer EtcdRestore may replace this one. That is the case if the cluster is down, and another
    /// unfinished EtcdRestore was created more than `LATER_SECONDS` after this one.
    pub is_followed: bool,
}

/// The data that a cluster restarts from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    Archive,
    Member {
        name: String,
        /// Whether the cluster has been without a quorum for long enough to restart from this member. Writes that only
        /// other members hold are then lost.
        has_waited: bool,
    },
}

/// The desired state, from the spec.
#[derive(Clone, Debug)]
pub struct Wanted {
    pub size: usize,
    pub release: Release,
    /// Whether `spec.image` is set, in which case the images of other versions are unknown.
    pub own_image: bool,
    pub images: Images,
    /// The spec, with the release that members are being updated to.
    pub settings: Arc<Settings>,
    /// The fingerprint of the desired pod template. `None` while the certificates are missing.
    pub template: Option<String>,
    /// The fingerprint of the settings that a restore pod should have. A restore pod with another fingerprint is
    /// outdated.
    pub filler: String,
    /// Whether a new cluster is bootstrapped from an archive.
    pub restore: bool,
    /// Whether a StatefulSet is still to be adopted.
    pub adopt: bool,
    /// Whether this cluster may proceed with a rolling restart. Only a limited number of clusters restart at a time.
    pub may_roll: bool,
    /// The members that must stay stopped and keep their volumes.
    pub fenced: Vec<String>,
    /// The pods that the user allows to be stopped without a verdict.
    pub allowed_stops: Vec<String>,
    /// The quota, if `spec.flags` sets it. `u64::MAX` means that there is none.
    pub quota_bytes: Option<u64>,
    pub volume_bytes: u64,
}

/// The state that is persisted in the cluster's status.
#[derive(Clone, Debug, Default)]
pub struct Noted {
    /// The current epoch; 0 before the first member exists.
    pub epoch: Epoch,
    pub release: Option<Release>,
    /// Whether the cluster has ever served.
    pub born: bool,
    /// Whether the cluster is starting and has not become available yet.
    pub is_starting: bool,
    /// The fingerprint of the last pod template with which a member is known to have served.
    pub template: Option<String>,
    /// The settings of that template.
    pub settings: Option<Arc<Settings>>,
    pub last_move: Option<Move>,
    /// Whether `spec.auth` is still to be applied to the data of a restore or a promotion.
    pub awaits_accounts: bool,
}

/// An EtcdMember, with its PVC and its pod. Its flags record how far it has come:
///
/// | Origin | Flags, in order |
/// |---|---|
/// | It bootstraps the cluster | `begun`, `voted` |
/// | It joins as a learner | `begun`, `joined`, `voted` |
/// | It is restored from an archive | `filling` until the download is complete, `begun`, `voted` |
/// | It was a voter, and is promoted | `raising` until its revision is raised, and `alone` until it serves |
///
/// `leaving` can follow at any stage. It ends with the deletion of the member, or with `is_retired`. Only the promotion
/// of a retired member takes it back.
#[derive(Clone, Debug)]
pub struct Member {
    pub name: String,
    pub epoch: Epoch,
    pub start: Start,
    /// Whether the member has been allowed to start, so that its volume may hold data.
    pub begun: bool,
    /// Whether the member has received data from the cluster.
    pub joined: bool,
    /// Whether the member has ever been a voter.
    pub voted: bool,
    /// The member ID, if known.
    pub id: Option<u64>,
    /// The ID of the restore that created or promoted the member.
    pub restore: Option<String>,
    /// Whether an archive is still being restored onto the member's volume.
    pub filling: bool,
    /// Whether the member was promoted, and has not served as a single-member cluster yet.
    pub alone: bool,
    /// Whether the member was promoted, and its revision is still to be raised.
    pub raising: bool,
    pub raise_failure: Option<String>,
    /// Whether the member is marked for removal.
    pub leaving: bool,
    /// Whether the member was removed from a cluster of fewer than three voters, and keeps its PVC.
    pub is_retired: bool,
    /// Whether the member was kept running until the members of its epoch could commit no more writes.
    pub is_last_leader: bool,
    /// The program, version and image that the member was last started with.
    pub release: Option<Release>,
    pub volume: Volume,
    pub pod: Option<Pod>,
    /// The member's status response, if it is reachable.
    pub answer: Option<Answer>,
    /// The time since the operator last saw this voter serve. `None` while it serves.
    pub absence: Option<Duration>,
    /// For how long the member has not served. It starts again when a voter's process exits.
    pub down_for: Duration,
    /// For how long the change to the current spec has waited for this member.
    pub delay: Duration,
    /// The settings with which the member last served.
    pub served_settings: Option<Arc<Settings>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Volume {
    None,
    Here {
        uid: String,
        grow: Grow,
    },
    /// The PVC is being deleted.
    Leaving {
        uid: String,
    },
    /// The PVC is not the member's original one, or it has lost its PersistentVolume. The member must not start on it,
    /// because a voter with an empty disk could undo acknowledged writes.
    Other {
        uid: String,
    },
}

/// Whether a PVC has the desired size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Grow {
    #[default]
    Done,
    Wanted,
    /// The expansion was requested and has not finished.
    UnderWay,
    /// The API server rejected the expansion with this message.
    Refused(String),
    /// The PVC cannot be expanded and must be re-created: it was never bound, and its storage class or size is no
    /// longer the one in the spec.
    Never,
}

#[derive(Clone, Debug)]
pub struct Pod {
    pub uid: String,
    pub run: Run,
    pub template: String,
    /// Whether the pod has the voter label.
    pub voter: bool,
    pub state: PodState,
    /// Whether the pod's node has stopped reporting.
    pub is_cut_off: bool,
    /// The node that the pod is scheduled on.
    pub node: Option<String>,
    pub age: Duration,
    /// For how long the pod has been ready without a restart.
    pub ready_for: Duration,
    /// Whether the last exit of its container was an OOM kill.
    pub was_oom_killed: bool,
    /// `None` for a job, and if an earlier operator created the pod from settings that are not stored.
    pub settings: Option<Arc<Settings>>,
    pub rejection: Option<Rejection>,
}

/// The purpose of a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Run {
    /// Runs a member that has data, and fails if the data is missing.
    Member,
    /// Runs a member for the first time, when its volume may still be empty. The kubelet never restarts this pod,
    /// because at a later start an empty volume would mean that data was lost.
    First,
    /// Restarts the member as a single-member cluster.
    Alone,
    /// Restores an archive onto the volume, and exits.
    Restore,
    /// Copies the data of a promoted member to a directory with a raised revision, and exits.
    Raise,
}

impl Run {
    /// Returns whether the pod runs a tool instead of a member.
    pub fn is_job(self) -> bool {
        matches!(self, Self::Restore | Self::Raise)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PodState {
    /// No container is running, possibly not yet.
    Down(Option<PodFailure>),
    Running {
        ready: bool,
    },
    /// The pod has exited and will not be restarted.
    Ended {
        /// The cause, if the pod failed.
        trouble: Option<PodFailure>,
        /// Whether the pod is old enough to be replaced. The delay keeps a pod that fails at once from being re-created
        /// in a tight loop.
        rested: bool,
    },
    /// The pod is terminating. `stuck` is set once it is well past its grace period.
    Leaving {
        stuck: bool,
    },
}

/// The reason why a pod is not running.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PodFailure {
    pub kind: PodFailureKind,
    /// The message from the kubelet, the scheduler or the member.
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PodFailureKind {
    Image,
    Schedule,
    /// A Secret that the pod refers to, or a key in that Secret, is missing.
    Config,
    Memory,
    DiskFull,
    /// The member's data is damaged.
    Data,
    /// The member has had data, but its volume is empty. No setting can cause that.
    Empty,
    /// The member's data does not fit that of its peers. Either side may be the wanted one.
    Refused,
    /// The member's data comes from a newer version.
    Newer,
    Crash,
    /// A restore failed and would fail again, because the recovery target does not exist or the archive cannot be
    /// decrypted.
    RestoreRejected,
    /// A restore failed, and may succeed later: the archive could not be read, or the cause is unknown.
    RestoreInterrupted,
    /// A restore read the archive and found no backup data.
    ArchiveEmpty,
}

impl PodFailureKind {
    /// Whether the restore command ran and failed.
    pub fn is_failed_restore(self) -> bool {
        matches!(self, Self::RestoreRejected | Self::RestoreInterrupted | Self::ArchiveEmpty)
    }
}

/// A member's status response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    pub id: u64,
    /// The leader's ID, or 0 if the member knows no leader or is a learner.
    pub leader: u64,
    pub revision: i64,
    pub raft_index: u64,
    pub version: String,
}

#[derive(Clone, Debug, Default)]
pub struct Roster {
    pub peers: Vec<Peer>,
    pub leader: u64,
    /// The minor number of the cluster version. `None` if it was not queried.
    pub minor: Option<u32>,
    /// The highest minor storage version of any member.
    pub storage_minor: Option<u32>,
    /// The target minor version of a downgrade in progress.
    pub downgrade: Option<u32>,
}

/// One entry of the member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub id: u64,
    /// The name of the member's pod.
    pub name: String,
    /// Whether the member was created outside the operator.
    pub foreign: bool,
    /// The ordinal of its pod in the adopted StatefulSet, if it was found there.
    pub place: Option<u32>,
    pub learner: bool,
    /// Whether the member is ready and knows a leader.
    pub serves: bool,
}

impl World {
    /// Returns the current epoch, which increases with each restore or promotion. Only members of this epoch run. The
    /// value comes from the cluster's status, and only a `Note::Epoch` step changes it.
    pub fn epoch(&self) -> Epoch {
        self.noted.epoch
    }

    /// Returns the highest epoch of any member, or 0 if no member qualifies. Members that are still being restored,
    /// are leaving or have lost their data are ignored. A member that was chosen for a promotion (`Start::Recover`)
    /// qualifies even if its data is lost. Until the status names an epoch, so does every member whose epoch has
    /// served: a re-created cluster must not return to the data before it.
    pub fn newest_epoch(&self) -> Epoch {
        let counts = |member: &&Member| {
            if self.epoch() == 0 && self.has_epoch_served(member) {
                return true;
            }
            if member.filling || member.leaving {
                return false;
            }
            member.start == Start::Recover || !member.is_lost()
        };
        self.members.iter().filter(counts).map(|member| member.epoch).max().unwrap_or(0)
    }

    /// Returns whether the cluster may hold acknowledged writes.
    pub fn is_born(&self) -> bool {
        self.noted.born || self.members.iter().any(|member| self.has_epoch_served(member))
    }

    fn has_epoch_served(&self, member: &Member) -> bool {
        // Members join only a cluster that serves. During an adoption, that is still the StatefulSet.
        member.voted || (member.start == Start::Join && !self.wanted.adopt)
    }

    /// Returns the members of the current epoch, apart from the retired ones.
    pub fn current(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| self.is_current(member))
    }

    pub(super) fn is_current(&self, member: &Member) -> bool {
        !member.filling && !member.is_retired && member.epoch == self.epoch()
    }

    /// Returns the members that only keep their data: the retired ones, and those of earlier epochs.
    pub fn left(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| self.is_left(member))
    }

    pub(crate) fn is_left(&self, member: &Member) -> bool {
        !member.filling && (member.is_retired || member.epoch < self.epoch())
    }

    pub fn member(&self, name: &str) -> Option<&Member> {
        self.members.iter().find(|member| member.name == name)
    }

    /// Returns the member's entry in the member list.
    pub fn peer(&self, member: &Member) -> Option<&Peer> {
        if !self.is_current(member) {
            return None;
        }

        let is_its_entry = |peer: &&Peer| {
            !peer.foreign && peer.name == member.name && member.id.is_none_or(|id| id == peer.id)
        };
        self.roster.as_ref()?.peers.iter().find(is_its_entry)
    }

    /// Returns the member that an entry of the member list belongs to.
    pub fn member_of(&self, peer: &Peer) -> Option<&Member> {
        self.current().find(|member| self.peer(member) == Some(peer))
    }

    /// Returns what a running member reports about itself.
    pub fn state_of(&self, member: &Member) -> Option<&state::Member> {
        self.state.member(member.answer.as_ref()?.id)
    }

    pub fn is_fenced(&self, member: &Member) -> bool {
        self.wanted.fenced.contains(&member.name)
    }

    /// Returns whether the member serves clients. Without a member list, only its readiness probe shows that.
    pub fn serves(&self, member: &Member) -> bool {
        match self.roster {
            Some(_) => self.peer(member).is_some_and(|peer| peer.serves),
            None => member.is_ready(),
        }
    }

    /// Returns whether the member's pod has the desired template.
    pub(super) fn is_updated(&self, member: &Member) -> bool {
        member.pod.as_ref().is_some_and(|pod| Some(&pod.template) == self.wanted.template.as_ref())
    }

    /// Returns whether a quorum confirms that the member is no longer in the member list.
    pub fn was_removed(&self, member: &Member) -> bool {
        let is_current = self.is_current(member) && member.begun;
        let lacks_id = |roster: &Roster| roster.peers.iter().all(|peer| Some(peer.id) != member.known_id());

        is_current && self.roster.as_ref().is_some_and(lacks_id) && self.peer(member).is_none()
    }

    /// Assigns each entry of the member list to the member with its ID, whatever its peer URL suggests.
    pub fn identify_peers(&mut self) {
        let Some(mut roster) = self.roster.take() else { return };

        for peer in &mut roster.peers {
            if let Some(member) = self.current().find(|member| member.known_id() == Some(peer.id)) {
                peer.name.clone_from(&member.name);
                peer.foreign = false;
                peer.serves &= peer.learner || member.is_ready();
            }
        }
        self.roster = Some(roster);
    }

    /// Returns whether the EtcdMembers or the epoch are still to be recorded. Until then, a member that seems to be
    /// missing is not known to be lost.
    pub(super) fn has_incomplete_records(&self) -> bool {
        !self.strays.is_empty() || self.newest_epoch() > self.epoch()
    }

    /// Returns the unused member name with the lowest number.
    pub fn free_name(&self) -> String {
        let peers = self.roster.iter().flat_map(|roster| &roster.peers).map(|peer| &peer.name);
        let members = self.members.iter().map(|member| &member.name);
        let strays = self.strays.iter().chain(self.stray_pods.iter().map(|(stray, _)| stray));
        let taken: Vec<_> =
            peers.chain(members).chain(strays).chain(&self.taken).chain(&self.wanted.fenced).collect();
        let mut names = (1..).map(|number| names::member(&self.cluster, number));
        names.find(|name| !taken.contains(&name)).expect("there are more numbers than members")
    }

    /// Returns whether the cluster has no quorum: the operator could not read the member list, no voter knows a
    /// leader, and no pod is ready. A ready pod proves a quorum, because its readiness probe performs a linearizable
    /// read.
    pub fn is_without_quorum(&self) -> bool {
        let knows_one = |member: &Member| member.is_ready() || member.knows_leader();
        self.roster.is_none() && !self.current().any(knows_one)
    }

    /// Returns whether so many voters have lost their data that the rest can never form a quorum.
    pub fn has_lost_quorum(&self) -> bool {
        let voters = self.current().filter(|member| member.voted && !member.may_be_removed());
        let (lost, remaining): (Vec<_>, Vec<_>) = voters.partition(|member| !member.may_vote());
        if lost.is_empty() && remaining.is_empty() {
            // No member is recorded as a voter yet. This is the case after a restore, until the restored member has
            // been seen serving. The quorum is then lost only if all members have lost their data.
            return self.current().all(Member::is_lost);
        }
        !types::quorum::is_reached(remaining.len(), remaining.len() + lost.len())
    }

    /// Returns the member from which the cluster is restarting after a restore or a promotion. Returns `None` once that
    /// member has served.
    pub fn seed(&self) -> Option<&Member> {
        self.current().find(|member| member.is_seed() && !member.is_lost())
    }

    /// Returns whether an epoch that is about to begin has the data of a restore or a promotion, with its old accounts.
    pub fn begins_from_seed(&self, epoch: Epoch) -> bool {
        self.members.iter().any(|member| member.epoch == epoch && member.begun && member.is_seed())
    }

    /// Returns whether a cluster that has no epoch yet begins with the data of existing PVCs or of an archive.
    pub fn inherits_data(&self) -> bool {
        self.epoch() == 0 && self.members.iter().any(|member| member.begun)
    }

    /// Returns whether no pod may get the voter label, by which the client Service selects it. A user who sets that label
    /// ends the wait.
    pub(super) fn holds_clients(&self) -> bool {
        let is_selected =
            |member: &Member| !member.raising && member.pod.as_ref().is_some_and(|pod| pod.voter);
        self.noted.awaits_accounts && !self.current().any(is_selected)
    }

    /// If the cluster's only member still runs in the pod that bootstrapped the cluster, returns that member and pod.
    /// The kubelet never restarts such a pod. Clients do not use it yet, because it lacks the voter label that the
    /// client Service selects.
    pub fn beginner(&self) -> Option<(&Member, &Pod)> {
        let [only] = &self.roster.as_ref()?.peers[..] else { return None };
        let member = self.current().find(|member| self.peer(member) == Some(only) && !member.is_lost())?;
        let pod = member.pod.as_ref().filter(|pod| pod.run == Run::First && !pod.voter)?;
        Some((member, pod))
    }

    /// Returns whether the cluster has the desired size and all members are serving voters.
    pub fn is_complete(&self) -> bool {
        let Some(roster) = &self.roster else { return false };
        roster.all_serve()
            && roster.peers.iter().all(|peer| !peer.learner)
            && roster.peers.len() == self.wanted.size
    }
}

impl Member {
    /// Returns the pod, unless it is the placeholder for one that could not be created.
    pub(crate) fn created_pod(&self) -> Option<&Pod> {
        self.pod.as_ref().filter(|pod| pod.uid != NO_OBJECT)
    }

    fn is_seed(&self) -> bool {
        self.alone || (self.start == Start::Restore && !self.voted)
    }

    fn known_id(&self) -> Option<u64> {
        self.id.or(self.answer.as_ref().map(|answer| answer.id))
    }

    pub fn is_ready(&self) -> bool {
        self.pod
            .as_ref()
            .is_some_and(|pod| !pod.run.is_job() && pod.state == PodState::Running { ready: true })
    }

    /// Returns whether the member's process runs. The status of its pod can lag behind a restart.
    pub(super) fn runs(&self) -> bool {
        self.answer.is_some()
            || self.pod.as_ref().is_some_and(|pod| matches!(pod.state, PodState::Running { .. }))
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.pod.as_ref().is_some_and(|pod| matches!(pod.state, PodState::Leaving { .. }))
    }

    /// Returns whether this voter answers and knows a leader. It then takes part in Raft, even if it is not ready.
    pub(super) fn knows_leader(&self) -> bool {
        self.answer.as_ref().is_some_and(|answer| answer.leader != 0)
    }

    /// Returns whether this voter has not served for longer than a restart takes.
    pub fn is_overdue(&self) -> bool {
        self.absence >= Some(ABSENCE_LIMIT)
    }

    /// Returns whether the member can still be part of a quorum. A terminating PVC lasts as long as its pod.
    pub(super) fn may_vote(&self) -> bool {
        let runs = |pod: &Pod| matches!(pod.state, PodState::Running { .. }) && !pod.is_cut_off;
        !self.is_lost()
            || (matches!(self.volume, Volume::Leaving { .. }) && self.pod.as_ref().is_some_and(runs))
    }

    /// Returns whether the member's removal may be complete, so that the loss of its data says nothing about the quorum.
    pub(super) fn may_be_removed(&self) -> bool {
        self.leaving && !self.may_vote()
    }

    /// Returns whether the member's pod is on a node that does not respond.
    pub(super) fn is_on_lost_node(&self) -> bool {
        self.pod.as_ref().is_some_and(|pod| pod.is_cut_off || pod.state == PodState::Leaving { stuck: true })
    }

    pub(super) fn node(&self) -> Option<&str> {
        self.pod.as_ref()?.node.as_deref()
    }

    /// Returns whether the member's data is permanently lost, with its volume or through corruption.
    pub fn is_lost(&self) -> bool {
        let reports_loss = match self.pod_failure().map(|failure| failure.kind) {
            Some(PodFailureKind::Empty) => true,
            Some(PodFailureKind::Data) => !self.has_served_with_other_settings(),
            _ => false,
        };
        self.begun && (!self.has_volume() || reports_loss)
    }

    /// Returns whether the member has its own PVC, and that is not being deleted.
    pub(super) fn has_volume(&self) -> bool {
        matches!(self.volume, Volume::Here { .. })
    }

    /// Returns whether the member has served with other settings than its pod's. The new ones may then be the cause of
    /// any failure, even of a report of damage.
    pub(super) fn has_served_with_other_settings(&self) -> bool {
        let both = self.pod_settings().zip(self.served_settings.as_ref());
        !self.alone && both.is_some_and(|(new, served)| !new.is_equivalent(served))
    }

    pub(super) fn pod_settings(&self) -> Option<&Arc<Settings>> {
        self.pod.as_ref()?.settings.as_ref()
    }

    /// Returns the reason why the member is not running.
    pub fn pod_failure(&self) -> Option<&PodFailure> {
        match &self.pod.as_ref()?.state {
            PodState::Down(failure) | PodState::Ended { trouble: failure, .. } => failure.as_ref(),
            _ => None,
        }
    }

    /// Returns whether the member's pod lacks a node or its image, so that deleting it stops nothing.
    pub(super) fn has_useless_pod(&self) -> bool {
        self.pod_failure()
            .is_some_and(|failure| matches!(failure.kind, PodFailureKind::Schedule | PodFailureKind::Image))
    }

    /// Returns whether a cluster can be recovered from this member.
    pub fn has_data(&self) -> bool {
        self.voted && !self.filling && (!self.leaving || self.is_retired) && !self.is_lost()
    }

    /// Returns the kind of pod that the member needs.
    pub fn run(&self) -> Run {
        let may_be_empty = matches!(self.start, Start::New | Start::Join) && !self.voted && !self.joined;

        if self.filling {
            Run::Restore
        } else if self.raising {
            Run::Raise
        } else if self.alone {
            Run::Alone
        } else if may_be_empty {
            Run::First
        } else {
            Run::Member
        }
    }
}

impl Roster {
    pub fn voters(&self) -> impl Iterator<Item = &Peer> {
        self.peers.iter().filter(|peer| !peer.learner)
    }

    pub fn all_serve(&self) -> bool {
        self.peers.iter().all(|peer| peer.serves)
    }

    fn serving_without(&self, id: u64) -> usize {
        self.voters().filter(|peer| peer.serves && peer.id != id).count()
    }

    /// Returns whether the other voters keep a quorum while the member `id` is down but still in the member list.
    pub fn can_spare(&self, id: u64) -> bool {
        types::quorum::is_reached(self.serving_without(id), self.voters().count())
    }

    /// Returns whether the other voters keep a quorum after the member `id` is removed from the member list.
    pub fn can_do_without(&self, id: u64) -> bool {
        let remaining = self.voters().filter(|peer| peer.id != id).count();
        types::quorum::is_reached(self.serving_without(id), remaining)
    }

    /// Returns whether there is still a quorum after this learner becomes a voter.
    pub fn can_promote(&self, id: u64) -> bool {
        let serving = self.serving_without(id) + 1;
        types::quorum::is_reached(serving, self.voters().count() + 1)
    }

    /// Returns the member to transfer leadership to: the first other voter that is serving.
    pub fn transferee(&self, id: u64) -> Option<&Peer> {
        self.voters().find(|peer| peer.serves && peer.id != id)
    }
}
