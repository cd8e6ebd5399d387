//! The steps that the planner can choose.

use std::sync::Arc;

use crate::api::{Move, Release, Settings, Start};

use super::world::{Epoch, Run};

/// The planner's decision.
#[derive(Clone, Debug, PartialEq)]
pub enum Next {
    Do(Step, Doing),
    /// Something is in progress: reconcile again soon.
    Wait(Doing),
    /// The cluster matches its spec.
    Settled,
}

impl Next {
    /// Returns whether this step is part of a rolling restart.
    pub fn is_rolling_restart(&self) -> bool {
        matches!(self, Self::Do(step, doing) if step.leads_to_stop() && doing.why == Why::Rolling)
    }
}

/// The reason and message of the `Progressing` condition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doing {
    pub why: Why,
    pub text: String,
}

/// Reasons of the condition `Progressing`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Why {
    Starting,
    Growing,
    Shrinking,
    Replacing,
    Rolling,
    Upgrading,
    Restoring,
    Recovering,
    Adopting,
    Expanding,
    Hibernated,
    Waiting,
    /// The planner has chosen a step that violates an invariant.
    Blocked,
}

impl Why {
    pub fn name(self) -> &'static str {
        match self {
            Self::Starting => "Starting",
            Self::Growing => "Growing",
            Self::Shrinking => "Shrinking",
            Self::Replacing => "Replacing",
            Self::Rolling => "Rolling",
            Self::Upgrading => "Upgrading",
            Self::Restoring => "Restoring",
            Self::Recovering => "Recovering",
            Self::Adopting => "Adopting",
            Self::Expanding => "Expanding",
            Self::Hibernated => "Hibernated",
            Self::Waiting => "Waiting",
            Self::Blocked => "Blocked",
        }
    }
}

pub(super) fn doing(why: Why, text: impl Into<String>) -> Doing {
    Doing { why, text: text.into() }
}

/// One idempotent write.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Updates the cluster's status.
    Note(Note),
    /// Creates an EtcdMember. With [`Start::Restore`], its volume will be filled from an archive.
    CreateMember {
        name: String,
        epoch: Epoch,
        start: Start,
        /// The ID of the restore that the member is created for.
        restore: Option<String>,
    },
    /// Re-creates an EtcdMember from the annotation on its PVC.
    RecallMember {
        name: String,
    },
    ChangeMember {
        name: String,
        change: Change,
    },
    DeleteMember {
        name: String,
    },
    CreateVolume {
        name: String,
    },
    GrowVolume {
        name: String,
    },
    DeleteVolume {
        name: String,
        uid: String,
    },
    CreatePod {
        name: String,
        run: Run,
        voter: bool,
        /// Use the member's own settings instead of the spec.
        as_before: bool,
    },
    /// Deletes a pod with its normal grace period.
    DeletePod {
        name: String,
        uid: String,
    },
    /// Deletes a pod if its PodDisruptionBudget allows that, so that a node drain cannot stop another at the same time.
    EvictPod {
        name: String,
        uid: String,
    },
    /// Labels the pod as that of a voter.
    MarkVoter {
        name: String,
    },
    AddLearner {
        name: String,
    },
    Promote {
        name: String,
        id: u64,
    },
    RemoveMember {
        name: String,
        id: u64,
    },
    MoveLeader {
        to: u64,
        name: String,
    },
    /// Enables etcd's downgrade to the given minor version.
    EnableDowngrade {
        minor: u32,
    },
    CancelDowngrade,
    /// Scales the adopted StatefulSet.
    ScaleAdopted {
        replicas: i32,
    },
    /// Marks an EtcdRestore as completed or failed.
    EndRestore {
        id: String,
        outcome: Result<String, String>,
    },
}

impl Step {
    /// Returns whether this step stops a pod, or prepares for that.
    pub(super) fn leads_to_stop(&self) -> bool {
        matches!(
            self,
            Self::Note(Note::Move(Some(Move { pending: true, .. })))
                | Self::MoveLeader { .. }
                | Self::EvictPod { .. }
                | Self::DeletePod { .. }
        )
    }
}

/// A fact to persist in the cluster's status.
#[derive(Clone, Debug, PartialEq)]
pub enum Note {
    /// Makes this epoch the current one; the epoch increases with each restore or promotion. The members of the new
    /// epoch start with the given release, if there is one.
    Epoch(Epoch, Option<Release>),
    /// Sets the release that members are updated to.
    Release(Release),
    /// The adoption is complete.
    Adopted,
    /// A member is serving with the current settings, so they are recorded as the last settings that worked.
    Served,
    /// Begins or ends the move of a member to the spec, or ends its trial.
    Move(Option<Move>),
}

/// A change to an EtcdMember.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// The member's volume may hold data from now on. A joining member has the given member ID.
    Begin(Option<u64>),
    /// The member has received data from the cluster.
    Joined,
    /// The member is a voter with the given ID.
    Voted(u64),
    /// Resets the EtcdMember as if the member had never started. This is used if its PVC was never bound, so that the
    /// PVC can be re-created.
    Anew,
    /// The restore onto the member's volume is complete. The member now starts as a single-member cluster that replaces
    /// the old members.
    Filled,
    /// Marks the member to restart as a single-member cluster with its own data. Holds the new [`Epoch`], and the name
    /// of the EtcdRestore that requested it.
    Alone(Epoch, String),
    /// The promoted member continues from the copy with the raised revision or, after this error, from its original data.
    Raised(Result<(), String>),
    /// Marks the member for removal. The removal is never abandoned, so the steps that delete the member's pod and PVC
    /// stay correct even if they are executed late.
    Leave,
    /// Ends the removal of a member that is out of the member list, and keeps its PVC.
    Retire,
    /// The member that was restarted as a single-member cluster (`kubectl etcd promote`) is now serving, so other
    /// members may join it.
    Joinable,
    /// Records whether the member is the one to stop last at the end of its epoch.
    LastLeader(bool),
    /// The member is serving with these settings, so they become its own.
    Served(Arc<Settings>),
}
