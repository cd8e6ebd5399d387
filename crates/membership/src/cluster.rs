//! The membership and the cluster version, loaded from the backend and updated by Raft entries.
//!
//! ```text
//! members         <hex id>        member JSON
//! members_removed <hex id>        "removed"
//! cluster         clusterVersion  "X.Y.0"
//! cluster         downgrade       {"target-version":"X.Y.0","enabled":true}
//! ```
//!
//! The apply thread owns this state and publishes a copy after each change. Raft entries change members, their
//! attributes, the cluster version or the downgrade state. Each such method updates the in-memory state and returns the
//! bucket writes, which must be committed in the same transaction as the entry's index.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use types::{ClusterId, MemberId, Version};

use crate::change::{ChangeError, ConfChange};
use crate::json::JsonError;
use crate::member::{Attributes, Member};
use crate::version::{DowngradeInfo, InvalidDowngrade, next_cluster_version};

/// The buckets that this crate reads and writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Bucket {
    Cluster,
    Members,
    MembersRemoved,
}

/// One write to a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketWrite {
    pub bucket: Bucket,
    pub key: Bytes,
    /// The new value, or `None` to delete the key.
    pub value: Option<Bytes>,
}

/// The stored membership cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// A key is not a valid member ID.
    #[error("bucket {bucket}: key {key:?} is not a member id")]
    Key {
        /// The name of the bucket.
        bucket: &'static str,
        /// The key, as text.
        key: String,
    },
    /// A member record is not valid JSON.
    #[error("bucket members: member {id} cannot be read")]
    Member {
        id: MemberId,
        #[source]
        source: JsonError,
    },
    /// `clusterVersion` is not a valid version.
    #[error("bucket cluster: clusterVersion {text:?} is not a version")]
    Version { text: String },
    /// `downgrade` is not valid JSON.
    #[error("bucket cluster: the downgrade job cannot be read")]
    Downgrade(#[source] JsonError),
}

const CLUSTER_VERSION_KEY: &[u8] = b"clusterVersion";
const DOWNGRADE_KEY: &[u8] = b"downgrade";
const REMOVED: &[u8] = b"removed";

/// The cluster as one member sees it. See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cluster {
    id: ClusterId,
    max_learners: usize,
    members: BTreeMap<MemberId, Member>,
    removed: BTreeSet<MemberId>,
    version: Option<Version>,
    downgrade: DowngradeInfo,
    v2_keys: Arc<[(String, String)]>,
}

impl Cluster {
    /// Creates a cluster without members. `max_learners` is the value of `--max-learners`, which defaults to 1.
    pub fn new(id: ClusterId, max_learners: usize) -> Self {
        Self { id, max_learners, ..Self::default() }
    }

    /// Loads the cluster from all key-value pairs of the three buckets. Unknown keys in the `cluster` bucket are
    /// ignored.
    pub fn load<'a>(
        id: ClusterId,
        max_learners: usize,
        members: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
        removed: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
        cluster: impl IntoIterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Result<Self, LoadError> {
        let mut loaded = Self::new(id, max_learners);
        for (key, value) in members {
            let id = parse_id("members", key)?;
            let member = Member::from_json(value).map_err(|source| LoadError::Member { id, source })?;
            loaded.members.insert(id, Member { id, ..member });
        }
        for (key, _) in removed {
            loaded.removed.insert(parse_id("members_removed", key)?);
        }
        for (key, value) in cluster {
            match key {
                CLUSTER_VERSION_KEY => loaded.version = Some(parse_version(value)?),
                DOWNGRADE_KEY => {
                    loaded.downgrade = DowngradeInfo::from_json(value).map_err(LoadError::Downgrade)?;
                }
                _ => {}
            }
        }
        Ok(loaded)
    }

    /// Returns the maximum number of learners.
    pub fn max_learners(&self) -> usize {
        self.max_learners
    }

    /// Creates a cluster from its components, for example those read from a v2 store.
    pub fn from_parts(
        id: ClusterId,
        max_learners: usize,
        members: impl IntoIterator<Item = Member>,
        removed: impl IntoIterator<Item = MemberId>,
        version: Option<Version>,
    ) -> Self {
        let mut cluster = Self::new(id, max_learners);
        cluster.members = members.into_iter().map(|member| (member.id, member)).collect();
        cluster.removed = removed.into_iter().collect();
        cluster.version = version;
        cluster
    }

    /// Returns a copy of this cluster with different members and removed IDs. The copy keeps this cluster's version,
    /// and takes `version` only if this cluster has none.
    pub(crate) fn with_members(
        &self,
        members: impl IntoIterator<Item = Member>,
        removed: impl IntoIterator<Item = MemberId>,
        version: Option<Version>,
    ) -> Self {
        let new = Self::from_parts(self.id, self.max_learners, members, removed, self.version.or(version));
        Self { downgrade: self.downgrade.clone(), v2_keys: self.v2_keys.clone(), ..new }
    }

    /// Returns the writes that store this cluster in empty buckets.
    pub fn save(&self) -> Vec<BucketWrite> {
        self.save_over(&Self::default())
    }

    /// Returns the writes that are needed to store this cluster in buckets that currently hold the cluster `old`.
    pub(crate) fn save_over(&self, old: &Self) -> Vec<BucketWrite> {
        let gone = old.members.keys().filter(|id| !self.members.contains_key(id));
        let mut writes: Vec<_> = gone.map(|id| delete_member(*id)).collect();
        let changed = self.members.values().filter(|member| old.members.get(&member.id) != Some(member));
        writes.extend(changed.map(save_member));
        writes.extend(self.removed.difference(&old.removed).map(|id| save_removed(*id)));
        writes.extend(
            old.removed.difference(&self.removed).map(|id| BucketWrite { value: None, ..save_removed(*id) }),
        );
        writes.extend(self.version.filter(|_| self.version != old.version).map(save_version));
        if self.downgrade != old.downgrade {
            writes.push(save_downgrade(&self.downgrade));
        }
        writes
    }

    /// Remembers the keys that clients wrote through the v2 API, so that later Raft snapshots include them. `v2_store`
    /// is the data of a Raft snapshot.
    pub fn keep_v2_keys(&mut self, v2_store: &[u8]) {
        self.v2_keys = crate::v2store::user_part(v2_store).into();
    }

    pub(crate) fn v2_keys(&self) -> &[(String, String)] {
        &self.v2_keys
    }

    /// Returns the cluster ID.
    pub fn id(&self) -> ClusterId {
        self.id
    }

    /// Returns all members, sorted by ID.
    pub fn members(&self) -> impl ExactSizeIterator<Item = &Member> + Clone {
        self.members.values()
    }

    /// Returns the voting members, sorted by ID.
    pub fn voters(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members.values().filter(|member| !member.is_learner)
    }

    /// Returns the learners, sorted by ID.
    pub fn learners(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members.values().filter(|member| member.is_learner)
    }

    pub fn member(&self, id: MemberId) -> Option<&Member> {
        self.members.get(&id)
    }

    /// Returns whether the member with this ID was removed.
    pub fn is_removed(&self, id: MemberId) -> bool {
        self.removed.contains(&id)
    }

    /// Returns the IDs of removed members in ascending order.
    pub fn removed(&self) -> impl ExactSizeIterator<Item = MemberId> + Clone {
        self.removed.iter().copied()
    }

    /// Returns the peer URLs of all members, sorted.
    pub fn peer_urls(&self) -> Vec<&str> {
        self.sorted_urls(|member| &member.peer_urls)
    }

    /// Returns the client URLs of all members, sorted.
    pub fn client_urls(&self) -> Vec<&str> {
        self.sorted_urls(|member| &member.attributes.client_urls)
    }

    fn sorted_urls(&self, urls: fn(&Member) -> &Vec<String>) -> Vec<&str> {
        let mut all: Vec<_> = self.members.values().flat_map(urls).map(String::as_str).collect();
        all.sort_unstable();
        all
    }

    /// Returns the cluster version (`X.Y.0`), or `None` if it is not decided yet.
    pub fn version(&self) -> Option<Version> {
        self.version
    }

    pub fn downgrade(&self) -> &DowngradeInfo {
        &self.downgrade
    }

    /// Checks that a change is valid for the current membership.
    pub fn validate(&self, change: &ConfChange) -> Result<(), ChangeError> {
        let id = change.member_id();
        if self.removed.contains(&id) {
            return Err(ChangeError::IdRemoved);
        }
        let known = self.members.get(&id);
        match change {
            ConfChange::Add(_) if known.is_some() => Err(ChangeError::IdExists),
            ConfChange::Add(member) => {
                self.check_urls(member)?;
                let learners = self.learners().count() + 1;
                let fits = !member.is_learner || learners <= self.max_learners;
                fits.then_some(()).ok_or(ChangeError::TooManyLearners)
            }
            ConfChange::Promote(_) => {
                let member = known.ok_or(ChangeError::IdNotFound)?;
                member.is_learner.then_some(()).ok_or(ChangeError::NotLearner)
            }
            ConfChange::UpdatePeerUrls(member) => {
                known.ok_or(ChangeError::IdNotFound)?;
                self.check_urls(member)
            }
            ConfChange::Remove(_) => known.map(|_| ()).ok_or(ChangeError::IdNotFound),
        }
    }

    /// Checks that no other member has any of the candidate's peer URLs.
    fn check_urls(&self, candidate: &Member) -> Result<(), ChangeError> {
        let mut others = self.members.values().filter(|member| member.id != candidate.id);
        let taken = others.any(|other| other.peer_urls.iter().any(|url| candidate.peer_urls.contains(url)));
        if taken { Err(ChangeError::PeerUrlExists) } else { Ok(()) }
    }

    /// Validates and applies a change.
    pub fn apply(&mut self, change: &ConfChange) -> Result<Vec<BucketWrite>, ChangeError> {
        self.validate(change)?;
        let id = change.member_id();
        match change {
            ConfChange::Add(member) => {
                self.members.insert(id, member.clone());
            }
            ConfChange::Promote(_) => {
                if let Some(member) = self.members.get_mut(&id) {
                    member.is_learner = false;
                }
            }
            ConfChange::UpdatePeerUrls(update) => {
                if let Some(member) = self.members.get_mut(&id) {
                    member.peer_urls.clone_from(&update.peer_urls);
                }
            }
            ConfChange::Remove(_) => {
                self.members.remove(&id);
                self.removed.insert(id);
            }
        }
        Ok(match self.members.get(&id) {
            Some(member) => vec![save_member(member)],
            None => vec![delete_member(id), save_removed(id)],
        })
    }

    /// Stores the attributes that a member published. A removed member is ignored, and an unknown member is an error.
    pub fn set_attributes(
        &mut self,
        id: MemberId,
        attributes: Attributes,
    ) -> Result<Vec<BucketWrite>, ChangeError> {
        match self.members.get_mut(&id) {
            Some(member) => {
                member.attributes = attributes;
                Ok(vec![save_member(member)])
            }
            None if self.removed.contains(&id) => Ok(Vec::new()),
            None => Err(ChangeError::IdNotFound),
        }
    }

    /// Sets the cluster version.
    pub fn set_version(&mut self, version: Version) -> Vec<BucketWrite> {
        self.version = Some(version);
        vec![save_version(version)]
    }

    /// Starts a downgrade job with `Some(target)`, or ends it with `None`.
    pub fn set_downgrade(&mut self, target: Option<&str>) -> Vec<BucketWrite> {
        self.downgrade = DowngradeInfo {
            target_version: target.unwrap_or_default().to_owned(),
            enabled: target.is_some(),
        };
        vec![save_downgrade(&self.downgrade)]
    }

    /// Returns the cluster version that the leader should propose, or `Ok(None)` if it should not change. `servers`
    /// holds the server version of each member, or `None` where that is unknown.
    pub fn next_version(
        &self,
        servers: impl IntoIterator<Item = Option<Version>>,
    ) -> Result<Option<Version>, InvalidDowngrade> {
        next_cluster_version(self.version, &self.downgrade, servers)
    }

    /// Returns the cluster version if `member`, which runs as version `server`, must stop because it is too old.
    ///
    /// A member that joins during or after a downgrade replays entries of the higher version before the entry that adds
    /// it. That is safe for the releases that retcd implements, because `--compat-version` does not change what an
    /// entry writes.
    pub fn version_too_new_for(&self, member: MemberId, server: Version) -> Option<Version> {
        let is_before_joining = self.members().next().is_some() && self.member(member).is_none();
        let supported = if is_before_joining { types::CompatVersion::V3_7.server_version() } else { server };
        self.version.filter(|version| crate::is_server_too_old(supported, Some(*version)))
    }

    /// Returns whether a running downgrade job is complete, meaning that every server runs the target's major and minor
    /// version.
    pub fn is_downgrade_complete(&self, servers: impl IntoIterator<Item = Option<Version>>) -> bool {
        let Some(target) = self.downgrade.target() else { return false };
        servers
            .into_iter()
            .all(|server| server.is_some_and(|server| server.without_patch() == target.without_patch()))
    }
}

fn id_key(id: MemberId) -> Bytes {
    id.to_string().into()
}

fn save_member(member: &Member) -> BucketWrite {
    BucketWrite { bucket: Bucket::Members, key: id_key(member.id), value: Some(member.to_json().into()) }
}

fn delete_member(id: MemberId) -> BucketWrite {
    BucketWrite { bucket: Bucket::Members, key: id_key(id), value: None }
}

fn save_removed(id: MemberId) -> BucketWrite {
    BucketWrite { bucket: Bucket::MembersRemoved, key: id_key(id), value: Some(REMOVED.into()) }
}

fn save_version(version: Version) -> BucketWrite {
    let value = Some(version.to_string().into());
    BucketWrite { bucket: Bucket::Cluster, key: CLUSTER_VERSION_KEY.into(), value }
}

fn save_downgrade(job: &DowngradeInfo) -> BucketWrite {
    BucketWrite { bucket: Bucket::Cluster, key: DOWNGRADE_KEY.into(), value: Some(job.to_json().into()) }
}

fn parse_id(bucket: &'static str, key: &[u8]) -> Result<MemberId, LoadError> {
    let text = String::from_utf8_lossy(key);
    text.parse().map_err(|_| LoadError::Key { bucket, key: text.into_owned() })
}

fn parse_version(value: &[u8]) -> Result<Version, LoadError> {
    let text = String::from_utf8_lossy(value);
    text.parse().map_err(|_| LoadError::Version { text: text.into_owned() })
}
