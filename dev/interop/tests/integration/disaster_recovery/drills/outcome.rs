//! The result of one drill, and the rules that compare it with etcd's result.

use std::collections::BTreeMap;
use std::fmt::{self, Display};

use serde_json::{Value, json};

use super::node::ETCD_ERROR;
use super::procedure::{Incident, Procedure, Step};

/// The refusals that may remain where etcd serves consistently without help. In each case, etcd is safe only by luck.
const PROTECTIVE_REFUSALS: [&str; 9] = [
    // The member has forgotten its votes and the entries that it acknowledged.
    "emptied",
    "lost-entries",
    // The member would apply another cluster's Raft log to its data.
    "cluster-running",
    "left-out",
    // The member would serve as a second cluster.
    "address-in-use",
    "restored-alone",
    "unknown-members",
    "not-lost",
    // The member's data differ. Reverted members can reuse a term, depending on how many elections they need.
    "outvoted",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Product {
    Etcd,
    Retcd,
    Mixed,
}

impl Product {
    /// etcd is first, because the others are compared with it.
    pub const ALL: [Self; 3] = [Self::Etcd, Self::Retcd, Self::Mixed];

    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// An acknowledged write is missing, although no step gave it up.
    Lost,
    /// Members keep serving different data or member lists.
    Divergent,
    /// The divergence that retcd shares with etcd: a sole voter with another cluster ID has started while no other member
    /// served, and keeps serving. Another cluster must not be able to stop a running member.
    SecondCluster,
    /// Writes are back that a restore was to remove.
    Undone,
    /// A member does not serve, although no conflict remains.
    NeedlessRefusal,
    /// A member does not serve, and no member says why.
    Silent,
    UnknownRefusal,
    TokenHangs,
    /// A step or a remedy has failed.
    NotRecovered,
}

impl Fault {
    pub const ALL: [Self; 9] = [
        Self::Lost,
        Self::Divergent,
        Self::SecondCluster,
        Self::Undone,
        Self::NeedlessRefusal,
        Self::Silent,
        Self::UnknownRefusal,
        Self::TokenHangs,
        Self::NotRecovered,
    ];
}

#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The first occurrence of each fault.
    pub faults: BTreeMap<Fault, String>,
    /// Whether the operator had to apply a remedy.
    pub needed_help: bool,
    /// The reasons of the refusals whose advice was followed.
    pub reasons: Vec<String>,
    pub required_writes: usize,
}

impl Outcome {
    pub fn add(&mut self, fault: Fault, details: impl Display) {
        self.faults.entry(fault).or_insert_with(|| details.to_string());
    }

    pub fn has_wrong_data(&self) -> bool {
        [Fault::Lost, Fault::Divergent, Fault::SecondCluster, Fault::Undone]
            .iter()
            .any(|fault| self.faults.contains_key(fault))
    }

    /// Returns why this outcome fails the test, if it does.
    pub fn failure(&self, product: Product, procedure: &Procedure, etcd: Option<&Self>) -> Option<String> {
        let follows_manual = procedure.incidents.iter().all(Incident::follows_manual);
        let steps = &procedure.incidents.last()?.steps;
        let changes_upstream = procedure.upstream.iter().any(|number| steps.contains(&Step::Change(*number)));
        let sound_etcd = etcd.filter(|etcd| etcd.faults.is_empty());

        let is_failure = |fault: &&Fault| match product {
            Product::Retcd => **fault != Fault::SecondCluster || sound_etcd.is_some(),
            // This checks the drill itself.
            Product::Etcd => follows_manual,
            Product::Mixed if follows_manual => true,
            // retcd cannot keep an upstream member from making etcd's mistakes. If that member's directory was changed,
            // they depend on races that a single run of etcd can miss.
            Product::Mixed => match fault {
                Fault::Lost | Fault::Divergent | Fault::SecondCluster | Fault::Undone | Fault::Silent => {
                    sound_etcd.is_some() && !changes_upstream
                }
                _ => true,
            },
        };
        if let Some(fault) = self.faults.keys().find(is_failure) {
            return Some(format!("{fault:?}"));
        }

        sound_etcd.filter(|etcd| !etcd.needed_help)?;
        let is_allowed = |reason: &str| reason == ETCD_ERROR || PROTECTIVE_REFUSALS.contains(&reason);
        self.reasons
            .iter()
            .find(|reason| !is_allowed(reason))
            .map(|reason| format!("{reason} where etcd serves"))
    }

    pub fn to_json(&self) -> Value {
        let faults: BTreeMap<_, _> =
            self.faults.iter().map(|(fault, text)| (format!("{fault:?}"), text)).collect();
        json!([faults, self.needed_help, self.reasons, self.required_writes])
    }

    pub fn from_json(value: Value) -> Option<Self> {
        let (mut named, needed_help, reasons, required_writes): (BTreeMap<String, String>, _, _, _) =
            serde_json::from_value(value).ok()?;
        let faults =
            Fault::ALL.into_iter().filter_map(|fault| Some((fault, named.remove(&format!("{fault:?}"))?)));
        Some(Self { faults: faults.collect(), needed_help, reasons, required_writes })
    }
}

impl Display for Outcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} writes, refusals [{}]", self.required_writes, self.reasons.join(", "))?;
        self.faults.iter().try_for_each(|(fault, details)| write!(out, "; {fault:?}: {details}"))
    }
}
