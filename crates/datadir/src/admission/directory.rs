//! Collects what a data directory is. Only [`Directory::record_origin`] changes a file.
//!
//! From these facts, [`super::decide`] finds whether a starting member may take part in Raft, or has an [`Objection`]. An
//! operator can override some objections with a *token*. It contains a hash of the objection and the directory, so that it
//! cannot override a later one by accident. An [`Origin`] identifies the data from which a cluster began.

use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use backend::Backend;
use env::Disk;
use membership::{Cluster, InitialCluster, Member};
use types::{ClusterId, MemberId};

use super::{Objection, Origin, Reason};
use crate::bootstrap::{Existing, Options, Parts};
use crate::log;
use crate::stored::{History, Stored};

/// How a data directory came to be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    /// It is empty, or has only the entries with which a new cluster begins.
    New,
    /// A restore or a salvage wrote it, and it has received no entry since.
    Restored,
    /// It starts with `--force-new-cluster`.
    Forced,
    /// It has taken part in Raft, or belongs to a member that joins a running cluster.
    #[default]
    Continued,
}

/// The value of `--override-refusal`.
#[derive(Clone, Debug, Default)]
pub struct Overrides(pub String);

impl Overrides {
    /// Returns whether the operator has passed this token.
    pub fn contains(&self, token: &str) -> bool {
        self.0.split(',').any(|given| given.trim().eq_ignore_ascii_case(token))
    }

    /// Returns the flag that adds `token` to the given ones, because a repeated flag replaces the earlier one.
    pub(super) fn flag_with(&self, token: &str) -> String {
        let given = self.0.split(',').map(str::trim).filter(|given| !given.is_empty());
        format!("--override-refusal={}", given.chain([token]).collect::<Vec<_>>().join(","))
    }
}

/// The facts about a data directory, and about the member that is to run on it.
#[derive(Clone, Debug, Default)]
pub struct Directory {
    pub state: State,
    pub id: MemberId,
    pub cluster: ClusterId,
    /// The members that the directory lists, including this one.
    pub members: Vec<Member>,
    pub removed: Vec<MemberId>,
    pub origin: Option<Origin>,
    /// Differs between two restores into one path, and changes when the Raft log grows.
    pub fingerprint: String,

    /// `--data-dir`.
    pub path: String,
    /// `--name`.
    pub name: String,
    /// `--initial-advertise-peer-urls`.
    pub advertised_urls: Vec<String>,
    /// The peer URLs of each other member in `--initial-cluster`.
    pub configured_peers: Vec<Vec<String>>,
    pub overrides: Overrides,
    pub election_timeout: Duration,
    pub request_timeout: Duration,
}

impl Directory {
    /// Returns the facts that come from the settings. The `with_*` methods add those from the files.
    pub fn new(options: &Options, overrides: Overrides) -> Self {
        let initial = InitialCluster::parse(&options.initial_cluster).unwrap_or_default();
        let others = initial.iter().filter(|(name, _)| *name != options.name);
        Self {
            path: options.data_dir.display().to_string(),
            name: options.name.clone(),
            advertised_urls: options.advertise_peer_urls.clone(),
            configured_peers: others.map(|(_, urls)| urls.to_vec()).collect(),
            overrides,
            election_timeout: options.election_timeout(),
            request_timeout: options.request_timeout(),
            ..Self::default()
        }
    }

    /// Describes an empty directory that is to become a member of `cluster`.
    pub fn with_no_data(self, cluster: Existing) -> Self {
        let own = cluster.members.iter().find(|member| member.attributes.name == self.name);
        Self {
            state: State::New,
            id: own.map(|own| own.id).unwrap_or_default(),
            cluster: cluster.cluster_id,
            members: cluster.members,
            origin: Some(Origin::EMPTY),
            ..self
        }
    }

    /// Describes the member `id` of `cluster`.
    pub fn with_cluster(self, state: State, id: MemberId, cluster: &Cluster) -> Self {
        Self {
            state,
            id,
            cluster: cluster.id(),
            members: cluster.members().cloned().collect(),
            removed: cluster.removed().collect(),
            ..self
        }
    }

    /// Describes a directory that has not been opened yet.
    pub fn with_history(self, stored: &Stored<'_>, history: &History) -> Self {
        let state = if stored.options.force_new_cluster { State::Forced } else { history.state };
        self.with_cluster(state, history.own, &history.cluster).with_files(
            stored.disk,
            stored.options,
            stored.backend.as_ref(),
            history.last_index,
        )
    }

    /// Describes an opened directory. A repair may have changed it since it was first described.
    pub fn with_parts(self, disk: &dyn Disk, options: &Options, parts: &Parts) -> Self {
        let state = match self.state {
            _ if parts.is_restored => State::Restored,
            State::Restored => State::Continued,
            state => state,
        };

        let mut directory = self.with_cluster(state, parts.member_id, &parts.shared.cluster());
        // The database of a new cluster lists no members yet.
        directory.members.clone_from(&parts.members);
        directory.with_files(disk, options, Some(&parts.backend), parts.member.progress().log.1)
    }

    fn with_files(
        self,
        disk: &dyn Disk,
        options: &Options,
        backend: Option<&Backend>,
        last_index: u64,
    ) -> Self {
        let origin = match self.state {
            // Members that join later get their data through Raft.
            _ if self.other_voters().next().is_none() => None,
            State::Forced => None,
            State::New => Some(Origin::EMPTY),
            State::Restored => self.origin.or_else(|| Origin::of(&backend?.committed_state()).ok()),
            State::Continued => Origin::load(disk, &options.member_dir()),
        };

        let created = std::fs::metadata(options.snap_dir()).ok().map(|dir| (dir.ino(), dir.created().ok()));
        Self { origin, fingerprint: format!("{last_index} {created:?}"), ..self }
    }

    /// Stores the origin for later starts. An operator who overrides a difference in origin makes it unknown.
    pub fn record_origin(&self, disk: &dyn Disk, options: &Options) -> Option<Origin> {
        let is_overridden = [Reason::OtherData, Reason::LeftOut]
            .into_iter()
            .any(|reason| self.is_overridden(&Objection { reason, witnesses: String::new() }));
        let origin = if is_overridden { None } else { self.origin };

        // This origin comes from the file. If it is unknown because the read has failed, the file must stay.
        let is_from_file = self.state == State::Continued && self.other_voters().next().is_some();
        if is_from_file && !is_overridden {
            return origin;
        }

        if let Err(error) = Origin::store(origin, disk, &options.member_dir()) {
            log::warn!("failed to update member/origin", "error" => error.to_string());
        }
        origin
    }

    /// Returns the token that overrides this objection to this directory, if the objection can be mistaken.
    pub(super) fn token(&self, objection: &Objection) -> Option<String> {
        let files = match (self.state, objection.reason) {
            // The directory need not exist. The reason names the other cluster instead.
            (State::New, Reason::AddressInUse(_)) => "",
            (State::New | State::Forced, _) => return None,
            (_, Reason::DirectoryInUse | Reason::OtherCluster(_) | Reason::TwoClusters(_)) => return None,
            (_, Reason::Unconfirmed) => return None,
            _ => &self.fingerprint,
        };

        let subject = format!("{:?} {} {} {files}", objection.reason, self.id, self.cluster);
        Some(format!("{}-{:08x}", objection.reason.code(), crc32c::crc32c(subject.as_bytes())))
    }

    pub(super) fn is_overridden(&self, objection: &Objection) -> bool {
        self.token(objection).is_some_and(|token| self.overrides.contains(&token))
    }

    pub(super) fn own(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.id == self.id)
    }

    /// Returns the peers whose answers count. A learner may have applied nothing yet, and is no part of a quorum.
    pub fn other_voters(&self) -> impl Iterator<Item = &Member> {
        self.members.iter().filter(|member| member.id != self.id && !member.is_learner)
    }

    /// Returns the configured peers that are not this member under another name.
    pub(super) fn configured_elsewhere(&self) -> impl Iterator<Item = &Vec<String>> {
        self.configured_peers.iter().filter(|urls| !urls.iter().any(|url| self.advertised_urls.contains(url)))
    }

    /// Returns whether this member would elect itself.
    pub(super) fn is_sole_voter(&self) -> bool {
        self.own().is_some() && self.other_voters().next().is_none()
    }

    /// Returns whether the member must drop Raft messages until [`super::await_peers`] returns.
    pub fn needs_confirmation(&self) -> bool {
        self.state != State::Forced && self.own().is_some() && !self.is_sole_voter()
    }

    /// Returns the member whose directory this is, if the settings have neither its name nor one of its peer URLs. A copy
    /// of a single member is harmless, because no peer could confuse it with the original.
    pub(super) fn other_owner(&self) -> Option<&Member> {
        if self.members.len() <= 1 || self.state == State::Forced {
            return None;
        }

        let owner = self.own()?;
        let is_renamed = !owner.attributes.name.is_empty() && owner.attributes.name != self.name;
        (is_renamed && !self.advertises(owner)).then_some(owner)
    }

    pub(super) fn advertises(&self, member: &Member) -> bool {
        member.peer_urls.iter().any(|url| self.advertised_urls.contains(url))
    }
}
