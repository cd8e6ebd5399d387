//! The key and value formats of the small buckets, and storage version migration.
//!
//! ```text
//! meta     consistent_index      u64be      last entry whose effects are in this commit
//!          term                  u64be      term of that entry
//!          confState             JSON       Raft configuration, written when it changes
//!          storageVersion        text X.Y.0, absent in 3.5
//!          scheduledCompactRev   revision   last compaction that was started
//!          finishedCompactRev    revision   last compaction that was completed
//! lease    lease id, i64 as u64be           leasepb.Lease
//! alarm    AlarmMember{memberID=1, alarm=2} empty
//! cluster  clusterVersion        text X.Y.0
//!          downgrade             JSON
//! members, members_removed  hex id          JSON, text "removed"
//! auth     authEnabled           one byte 1 or 0
//!          authRevision          u64be
//! ```
//! A revision is 17 bytes: main u64be, `_`, sub u64be (always 0 here).
//!
//! **Source**: etcd `server/storage/schema`, `server/storage/mvcc/store.go`.

use bytes::Bytes;
use types::{CompatVersion, LeaseId, LogPosition, MemberId, RecordKey, Revision, Version, varint};

use crate::{Backend, BucketId, Change, Error, View, WriteSet};

/// The key in `meta` for the index of the last applied entry.
pub const CONSISTENT_INDEX: &[u8] = b"consistent_index";
/// The key in `meta` for the term of the last applied entry.
pub const TERM: &[u8] = b"term";
/// The key in `meta` for the Raft configuration.
pub const CONF_STATE: &[u8] = b"confState";
/// The key in `meta` for the storage schema version.
pub const STORAGE_VERSION: &[u8] = b"storageVersion";
/// The key in `meta` for the revision of the last compaction that was started.
pub const SCHEDULED_COMPACT_REVISION: &[u8] = b"scheduledCompactRev";
/// The key in `meta` for the revision of the last compaction that was completed.
pub const FINISHED_COMPACT_REVISION: &[u8] = b"finishedCompactRev";
/// The key in `cluster` for the cluster version.
pub const CLUSTER_VERSION: &[u8] = b"clusterVersion";
/// The key in `cluster` for the state of a downgrade in progress.
pub const DOWNGRADE: &[u8] = b"downgrade";
/// The key in `auth` that says whether authentication is enabled.
pub const AUTH_ENABLED: &[u8] = b"authEnabled";
/// The key in `auth` for the revision of the users and roles.
pub const AUTH_REVISION: &[u8] = b"authRevision";
/// The value of every key in `members_removed`.
pub const REMOVED: &[u8] = b"removed";

/// The keys in `meta` that [`Backend::hash`] excludes.
pub(crate) const UNHASHED_META_KEYS: [&[u8]; 3] = [CONSISTENT_INDEX, TERM, STORAGE_VERSION];

/// Returns the consistent index and term stored in the database. Missing values are 0.
pub(crate) fn stored_position(view: &View) -> Result<LogPosition, Error> {
    let number = |key| read_u64(view, BucketId::Meta, key);
    Ok(LogPosition { index: number(CONSISTENT_INDEX)?.unwrap_or(0), term: number(TERM)?.unwrap_or(0) })
}

/// Returns changes that set the log position to any value, even a lower one. This is for tools that create a new member
/// from an existing database. A running member uses [`WriteSet::applied`] instead.
pub fn overwrite_position(position: LogPosition) -> [Change; 2] {
    let number = |key: &'static [u8], number: u64| {
        Change::put(BucketId::Meta, key, Bytes::copy_from_slice(&number.to_be_bytes()))
    };
    [number(CONSISTENT_INDEX, position.index), number(TERM, position.term)]
}

/// Returns the keys and values that store the consistent index and term in the `meta` bucket. A value of 0 is omitted,
/// and both entries are omitted if the index is 0.
pub(crate) fn position_entries(
    applied: Option<LogPosition>,
) -> impl Iterator<Item = (&'static [u8], [u8; 8])> {
    let LogPosition { index, term } = applied.unwrap_or_default();
    [(CONSISTENT_INDEX, index), (TERM, term)]
        .into_iter()
        .filter(move |(_, number)| index > 0 && *number > 0)
        .map(|(key, number)| (key, number.to_be_bytes()))
}

/// Returns the revision of the last compaction that was started.
pub fn scheduled_compact_revision(view: &View) -> Result<Option<i64>, Error> {
    read_revision(view, SCHEDULED_COMPACT_REVISION)
}

/// Returns the revision of the last compaction that was completed.
pub fn finished_compact_revision(view: &View) -> Result<Option<i64>, Error> {
    read_revision(view, FINISHED_COMPACT_REVISION)
}

/// Returns the change that marks a compaction as started.
pub fn set_scheduled_compact_revision(revision: i64) -> Change {
    revision_change(SCHEDULED_COMPACT_REVISION, revision)
}

/// Returns the change that marks a compaction as completed.
pub fn set_finished_compact_revision(revision: i64) -> Change {
    revision_change(FINISHED_COMPACT_REVISION, revision)
}

/// Returns the cluster version, if one has been decided.
pub fn cluster_version(view: &View) -> Result<Option<Version>, Error> {
    read_version(view, BucketId::Cluster, CLUSTER_VERSION)
}

/// Returns the change that sets the cluster version, stored as `X.Y.0`.
pub fn set_cluster_version(version: Version) -> Change {
    Change::put(BucketId::Cluster, CLUSTER_VERSION, version.without_patch().to_string())
}

/// Returns the stored schema version. etcd 3.5 does not store one.
pub fn storage_version(view: &View) -> Result<Option<Version>, Error> {
    read_version(view, BucketId::Meta, STORAGE_VERSION)
}

/// Returns the stored Raft configuration as JSON.
pub fn conf_state(view: &View) -> Result<Option<Bytes>, Error> {
    view.get(BucketId::Meta, CONF_STATE)
}

/// Encodes a Raft configuration in etcd's JSON format. Each list of ids must be sorted.
pub fn encode_conf_state(
    voters: &[u64],
    learners: &[u64],
    voters_outgoing: &[u64],
    learners_next: &[u64],
    auto_leave: bool,
) -> Bytes {
    let list = |ids: &[u64]| ids.iter().map(u64::to_string).collect::<Vec<_>>().join(",");
    let optional = |name: &str, ids: &[u64]| match ids {
        [] => String::new(),
        _ => format!("\"{name}\":[{}],", list(ids)),
    };
    let json = format!(
        "{{\"voters\":[{}],{}{}{}\"auto_leave\":{auto_leave}}}",
        list(voters),
        optional("learners", learners),
        optional("voters_outgoing", voters_outgoing),
        optional("learners_next", learners_next),
    );
    json.into()
}

/// Returns the auth revision, or 0 if none is stored.
pub fn auth_revision(view: &View) -> Result<u64, Error> {
    Ok(read_u64(view, BucketId::Auth, AUTH_REVISION)?.unwrap_or(0))
}

/// Returns whether authentication is enabled.
pub fn auth_enabled(view: &View) -> Result<bool, Error> {
    Ok(view.get(BucketId::Auth, AUTH_ENABLED)?.is_some_and(|value| value[..] == [1]))
}

/// Returns the key of a lease in the `lease` bucket.
pub fn lease_key(id: LeaseId) -> Bytes {
    Bytes::copy_from_slice(&id.0.to_be_bytes())
}

/// Returns the key of a member in the `members` and `members_removed` buckets.
pub fn member_key(id: MemberId) -> Bytes {
    id.to_string().into()
}

/// Returns the key of an alarm, which is an encoded `AlarmMember`. `kind` is the protobuf number of the alarm type.
#[cfg(test)]
fn alarm_key(member: MemberId, kind: i32) -> Bytes {
    let mut key = Vec::with_capacity(14);
    for (tag, number) in [(0x08, member.0), (0x10, kind as i64 as u64)] {
        if number != 0 {
            key.push(tag);
            varint::put(&mut key, number);
        }
    }
    key.into()
}

/// Parses the key of an alarm. Returns `None` if it is malformed.
pub fn parse_alarm_key(mut key: &[u8]) -> Option<(MemberId, i32)> {
    let (mut member, mut kind) = (0, 0);
    while let Some((tag, rest)) = key.split_first() {
        let (number, rest) = varint::decode(rest).ok()?;
        match tag {
            0x08 => member = number,
            0x10 => kind = number as i32,
            _ => return None,
        }
        key = rest;
    }
    Some((MemberId(member), kind))
}

/// The reason why a database's storage version cannot be opened or migrated.
#[derive(Debug, thiserror::Error)]
pub enum VersionError {
    /// Neither a version nor a term is stored.
    #[error("cannot detect storage schema version: missing term information")]
    MissingTerm,
    /// A migration step involves a version that this member does not support.
    #[error("cannot create migration plan: version \"{0}\" is not supported")]
    Unsupported(Version),
    /// The migration would change the major version.
    #[error("cannot create migration plan: changing major storage version is not supported")]
    Major,
    /// The WAL contains entries that the target version cannot read.
    #[error(
        "cannot downgrade storage, WAL contains newer entries, as the target version ({target}) is lower than \
         the version ({log}) detected from WAL logs"
    )]
    NewerLog {
        /// The version to downgrade to.
        target: Version,
        /// The lowest version that can read the WAL.
        log: Version,
    },
    /// A backend operation failed.
    #[error(transparent)]
    Backend(#[from] Error),
}

/// Detects the schema version of the database. etcd 3.5 stores a term but no storage version. A database without a
/// storage version is therefore treated as 3.5 if it has a term, even an uncommitted one.
pub fn detect_version(view: &View) -> Result<Version, VersionError> {
    if let Some(version) = storage_version(view)? {
        return Ok(version);
    }
    let position = match view.pending_position() {
        Some(pending) => pending,
        None => stored_position(view)?,
    };
    if position.term > 0 { Ok(Version::new(3, 5, 0)) } else { Err(VersionError::MissingTerm) }
}

/// Checks that a member emulating etcd release `compat` can open the database. A database that has neither a storage
/// version nor a term is accepted. Its version cannot be detected until a term has been stored.
pub fn validate(view: &View, compat: CompatVersion) -> Result<(), VersionError> {
    let Some(own) = compat.storage_version() else { return Ok(()) };
    match detect_version(view) {
        Ok(current) => plan(current, own, own).map(drop),
        Err(VersionError::MissingTerm) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns the changes that migrate the schema from `current` to `target`, one minor version at a time. `newest` is the
/// highest version that this member supports.
pub fn plan(current: Version, target: Version, newest: Version) -> Result<Vec<Change>, VersionError> {
    let (mut current, target) = (current.without_patch(), target.without_patch());
    if current.major != target.major {
        return Err(VersionError::Major);
    }
    let mut changes = Vec::new();
    while current != target {
        let upgrade = current.minor < target.minor;
        // A step migrates between two adjacent minor versions. It is supported if the higher of the two is at least 3.6
        // and at most `newest`.
        let higher = if upgrade { Version::new(current.major, current.minor + 1, 0) } else { current };
        if higher > newest.without_patch() || higher < Version::new(3, 6, 0) {
            return Err(VersionError::Unsupported(higher));
        }
        current = if upgrade { higher } else { Version::new(current.major, current.minor - 1, 0) };
        changes.push(match current < Version::new(3, 6, 0) {
            true => Change::delete(BucketId::Meta, STORAGE_VERSION),
            false => Change::put(BucketId::Meta, STORAGE_VERSION, current.to_string()),
        });
    }
    Ok(changes)
}

impl Backend {
    /// Migrates the schema to `target` and commits. Returns whether anything changed.
    ///
    /// `log_minimum` is the lowest version that can read the WAL entries since the last snapshot. A downgrade to an
    /// older version is rejected.
    pub fn migrate(
        &self,
        target: Version,
        compat: CompatVersion,
        log_minimum: Option<Version>,
    ) -> Result<bool, VersionError> {
        // A member that emulates 3.5 has no storage version. Let such a member migrate from any version that retcd
        // supports, so that it can downgrade a newer database to 3.5.
        let newest = compat.storage_version().unwrap_or(CompatVersion::V3_7.cluster_version());
        let current = detect_version(&self.view())?;
        let changes = plan(current, target, newest)?;
        if target.without_patch() < current.without_patch()
            && let Some(log) = log_minimum.filter(|log| target < *log)
        {
            return Err(VersionError::NewerLog { target, log });
        }
        let changed = !changes.is_empty();
        self.append(WriteSet { changes, ..WriteSet::default() });
        self.commit()?;
        Ok(changed)
    }
}

fn malformed(bucket: BucketId, key: &[u8], value: &[u8]) -> Error {
    let bucket = std::str::from_utf8(bucket.name()).unwrap_or_default();
    Error::MalformedValue { bucket, key: String::from_utf8_lossy(key).into_owned(), len: value.len() }
}

fn read_u64(view: &View, bucket: BucketId, key: &[u8]) -> Result<Option<u64>, Error> {
    let Some(value) = view.get(bucket, key)? else { return Ok(None) };
    let number = <[u8; 8]>::try_from(&value[..]).map_err(|_| malformed(bucket, key, &value))?;
    Ok(Some(u64::from_be_bytes(number)))
}

fn read_revision(view: &View, key: &[u8]) -> Result<Option<i64>, Error> {
    let Some(value) = view.get(BucketId::Meta, key)? else { return Ok(None) };
    let record = RecordKey::decode(&value).map_err(|_| malformed(BucketId::Meta, key, &value))?;
    Ok(Some(record.revision.main))
}

fn revision_change(key: &'static [u8], revision: i64) -> Change {
    let value = RecordKey::put(Revision::new(revision, 0)).encode();
    Change::put(BucketId::Meta, key, Bytes::copy_from_slice(&value))
}

fn read_version(view: &View, bucket: BucketId, key: &[u8]) -> Result<Option<Version>, Error> {
    let Some(value) = view.get(bucket, key)? else { return Ok(None) };
    let text = std::str::from_utf8(&value).map_err(|_| malformed(bucket, key, &value))?;
    text.parse().map(Some).map_err(|_| malformed(bucket, key, &value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conf_state_has_upstreams_form() {
        assert_eq!(
            encode_conf_state(&[17402000849597972512], &[], &[], &[], false),
            r#"{"voters":[17402000849597972512],"auto_leave":false}"#
        );
        assert_eq!(
            encode_conf_state(&[1, 2], &[3], &[4], &[5], true),
            r#"{"voters":[1,2],"learners":[3],"voters_outgoing":[4],"learners_next":[5],"auto_leave":true}"#
        );
    }

    #[test]
    fn alarm_keys_leave_zeros_out() {
        for (member, kind) in [(0, 0), (0, 2), (0xf180_5392_ad55_4020, 1), (1, 0)] {
            let key = alarm_key(MemberId(member), kind);
            assert_eq!(parse_alarm_key(&key), Some((MemberId(member), kind)));
        }
        assert_eq!(&alarm_key(MemberId(300), 1)[..], [0x08, 0xac, 0x02, 0x10, 1]);
        assert_eq!(parse_alarm_key(b"\x08"), None);
        assert_eq!(parse_alarm_key(b"junk"), None);
    }

    #[test]
    fn plans_go_one_minor_version_at_a_time() {
        let version = |minor| Version::new(3, minor, 0);
        let steps = |from, to, newest| {
            plan(version(from), version(to), version(newest)).map(|changes| {
                let value =
                    |change: Change| change.value.map(|value| String::from_utf8_lossy(&value).into_owned());
                changes.into_iter().map(value).collect::<Vec<_>>()
            })
        };
        assert_eq!(steps(5, 7, 7).unwrap(), [Some("3.6.0".into()), Some("3.7.0".into())]);
        assert_eq!(steps(7, 5, 7).unwrap(), [Some("3.6.0".into()), None]);
        assert!(steps(6, 6, 7).unwrap().is_empty());
        assert_eq!(
            steps(7, 6, 6).unwrap_err().to_string(),
            "cannot create migration plan: version \"3.7.0\" is not supported"
        );
        assert!(steps(7, 8, 7).is_err() && steps(5, 4, 7).is_err() && steps(8, 7, 7).is_err());
        assert!(matches!(plan(Version::new(4, 0, 0), version(7), version(7)), Err(VersionError::Major)));
    }
}
