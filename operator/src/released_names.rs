//! The former names of renamed public items, kept so that code written for earlier releases still compiles.
//!
//! Each one is re-exported, hidden, from the module in which it was released.

use std::time::SystemTime;

use kube::Resource;

use crate::objects::certificate::{Pair, Span};
use crate::plan::{Member, Next, Peer, PodFailure, Roster, World};
use crate::run::Operator;
use crate::run::context::Memory;
use crate::run::members::{Link, Responses};
use crate::run::metrics::Metrics;

pub use crate::api::NoQuorumPeriod as Silence;
pub use crate::api::names::ca_secret as authority_secret;
pub use crate::objects::services as standing;
pub use crate::objects::volume::VolumeRecord as Memo;
pub use crate::plan::{
    PodFailure as Trouble, PodFailureKind as TroubleKind, RestoreRequest as Order, RolloutSlots as Turns,
};

pub mod authority {
    pub use crate::objects::ca::{Ca as Authority, CaBundle as Authorities, Members, Trust};
}

/// Holds the former name of the function `certificate::ca`. It needs a module of its own, because `authority` is also
/// the former name of a module.
pub mod certificate {
    pub use crate::objects::certificate::ca as authority;
}

impl Pair {
    #[doc(hidden)]
    pub fn is_whole(&self) -> bool {
        self.key_matches()
    }
}

impl Span {
    #[doc(hidden)]
    pub fn is_nearly_over(&self, now: SystemTime) -> bool {
        self.needs_renewal(now)
    }
}

impl World {
    #[doc(hidden)]
    pub fn is_without_majority(&self) -> bool {
        self.is_without_quorum()
    }

    #[doc(hidden)]
    pub fn has_lost_majority(&self) -> bool {
        self.has_lost_quorum()
    }
}

impl Member {
    #[doc(hidden)]
    pub fn trouble(&self) -> Option<&PodFailure> {
        self.pod_failure()
    }
}

impl Roster {
    #[doc(hidden)]
    pub fn heir(&self, id: u64) -> Option<&Peer> {
        self.transferee(id)
    }
}

impl Next {
    #[doc(hidden)]
    pub fn is_exchange(&self) -> bool {
        self.is_rolling_restart()
    }
}

impl Operator {
    #[doc(hidden)]
    pub async fn tell<K: Resource<DynamicType = ()>>(
        &self,
        object: &K,
        is_bad: bool,
        reason: &str,
        text: &str,
    ) {
        self.publish_event(object, is_bad, reason, text).await;
    }
}

impl Memory {
    #[doc(hidden)]
    pub fn hear(&mut self, step: &'static str, refusal: Option<&str>) {
        self.record_refusal(step, refusal);
    }

    #[doc(hidden)]
    pub fn heard_for_long(&self, step: &str) -> Option<String> {
        self.lasting_refusal(step)
    }
}

impl Link {
    #[doc(hidden)]
    pub async fn look(&self) -> Responses {
        self.query().await
    }
}

impl Metrics {
    #[doc(hidden)]
    pub fn looked(&self) {
        self.reconciled();
    }
}
