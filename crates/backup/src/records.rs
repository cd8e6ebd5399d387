//! The JSON records in an archive and in a member's data directory.
//!
//! Each record states its format version. Readers ignore unknown fields.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use types::{ClusterId, MemberId};

use crate::keys::Keys;
use crate::layout::{MarkName, Name};
use crate::store::{Store, StoreError};
use crate::{Catalog, FORMAT, IMPORT_FORMAT, Moment};

/// The identity and the owner of an archive: `retcd-backup.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// A random ID, which copies of the archive share.
    pub archive: String,
    /// The cluster that created the archive.
    #[serde(with = "hex")]
    pub cluster: ClusterId,
    /// When the archive was created.
    pub created: Moment,
}

/// The origin of a timeline: `lines/<line>.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Line {
    /// The cluster that writes the timeline.
    #[serde(with = "hex")]
    pub cluster: ClusterId,
    /// The point that the cluster was restored from, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent: Option<Parent>,
    /// When the timeline began.
    pub created: Moment,
    /// A random value that distinguishes records created at the same time.
    pub nonce: String,
}

/// The complete content of `lines/<line>.json`. The first retcd release writes and reads only the fields of [`Line`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LineRecord {
    #[serde(flatten)]
    pub line: Line,
    #[serde(default, skip_serializing_if = "Cause::is_unknown")]
    pub cause: Cause,
    /// The number of this timeline, so that another timeline's record cannot pass for it. Older releases omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub number: Option<u64>,
    /// The last index of each older timeline when this one began. Older releases omit it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub older_ends: BTreeMap<u64, u64>,
}

impl LineRecord {
    pub fn new(line: Line, cause: Cause) -> Self {
        Self { line, cause, number: None, older_ends: BTreeMap::new() }
    }
}

/// Why a timeline began.
#[derive(Default, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Cause {
    /// The members went back to their old data directories, whose data comes from the parent timeline. The timelines
    /// that were created after the parent were never accepted.
    Returned,
    /// Members continued from older data, and may lack changes that the archive has.
    Diverged,
    /// A new member could not verify that it continues the previous timeline, because the last archived entries were
    /// not in its WAL.
    Unverified,
    /// The cluster was restored or started on empty data directories. A cause that a later version of retcd wrote is
    /// also read as this value.
    #[default]
    #[serde(other)]
    Unknown,
}

impl Cause {
    fn is_unknown(&self) -> bool {
        *self == Self::Unknown
    }
}

/// The point in another timeline that a timeline starts from.
#[derive(Default, Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parent {
    /// The parent timeline.
    pub line: u64,
    /// The index of the last inherited entry; 0 if it is not known.
    pub index: u64,
    /// The revision at that point.
    pub revision: i64,
    /// The amount by which a restore has raised that revision. Older releases omit it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub raised_by: Option<u64>,
}

/// A named restore point: `marks/<name>.json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The timeline.
    pub line: u64,
    /// The index of the last entry that the mark includes.
    pub index: u64,
    /// The revision at that point.
    pub revision: i64,
    /// When the mark was created.
    pub time: Moment,
}

/// The complete content of `marks/<name>.json`.
#[derive(Serialize, Deserialize)]
struct MarkRecord {
    #[serde(flatten)]
    mark: Mark,
    /// Keeps another mark's record from passing for this one. Older releases omit it.
    name: Option<String>,
}

/// The claim record of the uploading member: `shipper/<line>-<epoch>.json`.
#[derive(Default, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shipper {
    /// The member's ID.
    #[serde(with = "hex")]
    pub member: MemberId,
    /// The member's name.
    pub name: String,
    /// A counter that is incremented at each renewal of the claim, so that other members can see that the holder is
    /// alive.
    pub beat: u64,
    /// The index of the last archived entry.
    pub shipped: u64,
    /// All entries committed before this time are archived. It also advances while the cluster is idle.
    pub until: Moment,
    /// A random value that distinguishes records created at the same time.
    pub nonce: String,
    /// Whether the member is in contact with its cluster.
    #[serde(default)]
    pub hears: bool,
    /// Whether the member has released the claim.
    #[serde(default)]
    pub ended: bool,
}

/// The state of the backup, which the uploading member adds to its [`Shipper`] record for the other members.
#[derive(Default, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The timestamp in the name of the newest log object; zero (1970) if it is unknown.
    pub last_log: Moment,
    /// When the newest full backup was taken; 1970 if there is none.
    pub last_full: Moment,
    /// The oldest point that can be restored; 1970 if unknown.
    pub window_start: Moment,
    /// Whether the member encrypts what it uploads.
    pub encrypted: bool,
    /// The member's current backup errors.
    pub errors: Vec<String>,
    /// The revision that the member has applied. A restore exceeds it even if all other objects of the timeline are lost.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    /// Set while uploads fail or are overdue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unarchived: Option<Unarchived>,
    /// The last times that the only clock of the timeline's uploader was set back.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub clock_steps: Vec<ClockStep>,
    /// The last runs of `etcdutl auth` on the timeline's uploader.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub offline_changes: Vec<OfflineChange>,
}

/// A change of the users outside the Raft log. Only a later full backup has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OfflineChange {
    /// The index of the last entry before the change.
    pub after: u64,
    /// The time in the name of the full backup that has this index and includes the change, if one was taken.
    pub full: Option<Moment>,
}

/// The entries up to `index` were applied before a clock that had been set back showed `time`. If they have later times,
/// that clock may have been ahead until then.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockStep {
    pub index: u64,
    pub time: Moment,
}

/// A state that the cluster has reached, and that the archive should have by now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Unarchived {
    pub index: u64,
    pub revision: i64,
}

/// The complete content of a claim record, `shipper/<line>-<epoch>.json`. Older versions write and read only the fields
/// of [`Shipper`].
#[derive(Default, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Renewal {
    #[serde(flatten)]
    pub shipper: Shipper,
    /// The timeline, so that another timeline's record cannot pass for this one. Older releases omit it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub line: Option<u64>,
    /// When the record was written, by the clock of its member.
    #[serde(default)]
    pub renewed: Moment,
    /// Milliseconds until the next renewal; 0 means two seconds.
    #[serde(default)]
    pub interval_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report: Option<Report>,
    #[serde(flatten)]
    pub keys: Keys,
}

impl Renewal {
    /// Returns the time at which to start a listing in order to find the newest log object.
    pub fn last_log(&self) -> Moment {
        let reported = self.report.as_ref().map(|report| report.last_log);
        reported.filter(|time| *time > Moment::default()).unwrap_or(self.shipper.until)
    }
}

/// The archive and the point that a member was restored from: `member/backup.json` in its data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The ID of the archive, from its [`Manifest`].
    pub archive: String,
    /// The restored point. It is all zeros after a salvage, because the point is then unknown.
    #[serde(flatten)]
    pub parent: Parent,
}

/// The name of an empty file in the member directory of a copy that was restored with `--inspect`. Such a member writes
/// to no archive.
pub const INSPECTION_FILE: &str = "inspection-copy";

/// The name of the file that holds the [`Origin`]. It is in the member directory, next to `snap` and `wal`.
pub const ORIGIN_FILE: &str = "backup.json";

/// The archive that a member writes to: `member/backup-archive.json` in its data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Destination {
    /// The location of the archive.
    pub url: String,
    /// The manifest that the member found there.
    #[serde(flatten)]
    pub manifest: Manifest,
}

/// The name of the file that holds the [`Destination`]. It is in the member directory, next to `snap` and `wal`.
pub const DESTINATION_FILE: &str = "backup-archive.json";

pub use types::RESTORING;

/// Why a record cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// A later version of retcd wrote the record.
    #[error(
        "format {found} is newer than format {IMPORT_FORMAT}, which this version supports: use a newer retcd"
    )]
    Newer {
        /// The record's format number.
        found: u16,
    },
    /// The record is not valid JSON of the expected shape.
    #[error("the record is damaged: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("the record is damaged: it belongs to {0}")]
    Misplaced(String),
}

#[derive(Serialize)]
struct Marked<'a, T> {
    format: u16,
    #[serde(flatten)]
    record: &'a T,
}

#[derive(Deserialize)]
struct Format {
    format: u16,
}

/// Serializes a record together with the format version.
pub fn write<T: Serialize>(record: &T) -> Bytes {
    write_as(FORMAT, record)
}

/// Serializes the manifest of an archive that `etcdutl backup import` has written.
pub fn write_imported(manifest: &Manifest) -> Bytes {
    write_as(IMPORT_FORMAT, manifest)
}

/// Returns whether an archive was imported, and no member has continued it. Such an archive has no times.
pub async fn is_imported(store: &Store, catalog: &Catalog) -> Result<bool, StoreError> {
    if catalog.all_lines().len() > 1 || !catalog.shippers.is_empty() {
        return Ok(false);
    }

    let manifest = store.find_object(&Name::Manifest).await?.unwrap_or_default();
    Ok(matches!(serde_json::from_slice(&manifest), Ok(Format { format: IMPORT_FORMAT })))
}

/// Serializes a mark.
pub fn write_mark(name: &MarkName, mark: Mark) -> Bytes {
    write(&MarkRecord { mark, name: Some(name.to_string()) })
}

/// A record that has been found. The error means that it is damaged.
pub type Found<T> = Result<T, RecordError>;

impl Store {
    /// Reads a record, or returns `None` if it does not exist. A damaged record is read twice, in case the first reply
    /// was at fault.
    pub async fn find_record<T: DeserializeOwned>(
        &self,
        name: &Name,
    ) -> Result<Option<Found<T>>, StoreError> {
        self.find_parsed(name, read).await
    }

    /// Like [`find_record`](Self::find_record), for a mark.
    pub async fn find_mark(&self, name: &MarkName) -> Result<Option<Found<Mark>>, StoreError> {
        let parse = |bytes: &[u8]| match read(bytes)? {
            MarkRecord { name: Some(other), .. } if other != name.as_str() => {
                Err(RecordError::Misplaced(format!("the mark {other:?}")))
            }
            MarkRecord { mark, .. } => Ok(mark),
        };
        self.find_parsed(&Name::Mark(name.clone()), parse).await
    }

    /// Like [`find_record`](Self::find_record), for a timeline.
    pub(crate) async fn find_line(&self, line: u64) -> Result<Option<Found<LineRecord>>, StoreError> {
        let parse = |bytes: &[u8]| match read(bytes)? {
            LineRecord { number: Some(other), .. } if other != line => {
                Err(RecordError::Misplaced(format!("timeline {other}")))
            }
            record => Ok(record),
        };
        self.find_parsed(&Name::Line(line), parse).await
    }

    /// Like [`find_record`](Self::find_record), for a claim.
    pub(crate) async fn find_claim(
        &self,
        line: u64,
        epoch: u64,
    ) -> Result<Option<Found<Renewal>>, StoreError> {
        let parse = |bytes: &[u8]| match read(bytes)? {
            Renewal { line: Some(other), .. } if other != line => {
                Err(RecordError::Misplaced(format!("timeline {other}")))
            }
            record => Ok(record),
        };
        self.find_parsed(&Name::Shipper { line, epoch }, parse).await
    }

    async fn find_parsed<T>(
        &self,
        name: &Name,
        parse: impl Fn(&[u8]) -> Found<T>,
    ) -> Result<Option<Found<T>>, StoreError> {
        let Some(bytes) = self.find_object(name).await? else { return Ok(None) };
        if let Ok(record) = parse(&bytes) {
            return Ok(Some(Ok(record)));
        }
        Ok(self.find_object(name).await?.map(|bytes| parse(&bytes)))
    }
}

fn write_as<T: Serialize>(format: u16, record: &T) -> Bytes {
    let text = serde_json::to_string_pretty(&Marked { format, record });
    (text.expect("records are serializable as JSON") + "\n").into()
}

/// Parses a record.
///
/// # Errors
/// The record is damaged, or has a newer format.
pub fn read<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, RecordError> {
    match serde_json::from_slice::<Format>(bytes)? {
        Format { format } if format > IMPORT_FORMAT => Err(RecordError::Newer { found: format }),
        _ => Ok(serde_json::from_slice(bytes)?),
    }
}

impl Serialize for Moment {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Moment {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let timestamp: jiff::Timestamp = text.parse().map_err(serde::de::Error::custom)?;
        Ok(Self(u64::try_from(timestamp.as_millisecond()).unwrap_or_default()))
    }
}

/// Serializes IDs in hexadecimal, as etcd's tools print them.
mod hex {
    use std::fmt::Display;
    use std::str::FromStr;

    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<T: Display, S: Serializer>(id: &T, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(id)
    }

    pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: FromStr,
        T::Err: Display,
        D: Deserializer<'de>,
    {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shipper_records_are_compatible_in_both_directions() {
        let shipper =
            Shipper { member: MemberId(0xab), beat: 3, shipped: 9, until: Moment(5), ..Shipper::default() };
        let old: Renewal = read(&write(&shipper)).unwrap();
        assert_eq!(old, Renewal { shipper: shipper.clone(), ..Renewal::default() });
        let report =
            Some(Report { last_full: Moment(4), errors: vec!["full".to_owned()], ..Report::default() });
        let new = Renewal {
            shipper: shipper.clone(),
            line: Some(1),
            renewed: Moment(6),
            interval_ms: 30_000,
            report,
            keys: Keys { common: Some(Vec::new()), own: Some(vec!["6mv4q47ryef0".to_owned()]) },
        };
        assert_eq!(read::<Renewal>(&write(&new)).unwrap(), new);
        assert_eq!(read::<Shipper>(&write(&new)).unwrap(), shipper);
    }

    #[test]
    fn records_are_as_the_first_version_wrote_them() {
        let line = Line {
            cluster: ClusterId(0xcafe),
            parent: Some(Parent { line: 1, index: 7, revision: 5, raised_by: None }),
            created: Moment(1_797_751_503_123),
            nonce: "1f".to_owned(),
        };
        let text = r#"{
  "format": 2,
  "cluster": "cafe",
  "parent": {
    "line": 1,
    "index": 7,
    "revision": 5
  },
  "created": "2026-12-20T07:25:03.123Z",
  "nonce": "1f"
}
"#;
        assert_eq!(write(&line), text);
        assert_eq!(read::<Line>(text.as_bytes()).unwrap(), line);
        let origin = r#"{"format": 2, "archive": "a", "line": 1, "index": 7, "revision": 5, "later": true}"#;
        let expected = Origin { archive: "a".to_owned(), parent: line.parent.unwrap() };
        assert_eq!(read::<Origin>(origin.as_bytes()).unwrap(), expected);
        assert_eq!(read::<Origin>(&write(&expected)).unwrap(), expected);
        let newer = read::<Line>(br#"{"format": 4}"#).unwrap_err();
        assert!(matches!(newer, RecordError::Newer { found: 4 }), "{newer}");
        assert!(matches!(read::<Line>(b"{").unwrap_err(), RecordError::Malformed(_)));
    }

    #[test]
    fn the_shipper_record_matches_its_fixture() {
        let fixture = include_str!("../tests/golden/records-format-2/shipper.json");
        let shipper = Shipper {
            member: MemberId(0xab),
            name: "m1".to_owned(),
            beat: 3,
            shipped: 9,
            until: Moment(5000),
            nonce: "1f".to_owned(),
            hears: true,
            ended: false,
        };
        let report = Report {
            last_log: Moment(4000),
            last_full: Moment(3000),
            window_start: Moment(2000),
            encrypted: true,
            errors: vec!["no space".to_owned()],
            revision: None,
            unarchived: None,
            clock_steps: Vec::new(),
            offline_changes: Vec::new(),
        };
        let record = Renewal {
            shipper,
            line: None,
            renewed: Moment(6000),
            interval_ms: 30_000,
            report: Some(report),
            keys: Keys::default(),
        };
        assert_eq!(write(&record), fixture);
        assert_eq!(read::<Renewal>(fixture.as_bytes()).unwrap(), record);

        let fixture = include_str!("../tests/golden/records-format-2/shipper-with-keys.json");
        let keys = Keys { common: Some(vec!["6mv4q47ryef0".to_owned()]), own: None };
        let record = Renewal { keys, ..record };
        assert_eq!(write(&record), fixture);
        assert_eq!(read::<Renewal>(fixture.as_bytes()).unwrap(), record);
    }

    #[tokio::test]
    async fn the_evidence_for_a_proof_matches_its_fixtures() {
        let fixture = include_str!("../tests/golden/records-format-2/shipper-behind.json");
        let record: Renewal = read(fixture.as_bytes()).unwrap();
        assert_eq!(write(&record), fixture);
        let report = record.report.unwrap();
        assert_eq!(report.revision, Some(58));
        assert_eq!(report.unarchived, Some(Unarchived { index: 60, revision: 54 }));

        let store = Store::in_memory();
        let fixture = include_str!("../tests/golden/records-format-2/line-with-ends.json");
        for line in [2, 3] {
            store.put(&Name::Line(line), fixture.into()).await.unwrap();
        }
        let record = store.find_line(3).await.unwrap().unwrap().unwrap();
        assert_eq!(record.line.parent.unwrap().raised_by, Some(2_000_000_000));
        assert_eq!((write(&record), record.older_ends), (fixture.into(), BTreeMap::from([(1, 70), (2, 9)])));
        assert!(store.find_line(2).await.unwrap().unwrap().is_err());

        let fixture = include_str!("../tests/golden/records-format-2/mark-with-name.json");
        let [name, other] = ["before", "after"].map(|name| MarkName::new(name).unwrap());
        for name in [&name, &other] {
            store.put(&Name::Mark(name.clone()), fixture.into()).await.unwrap();
        }
        let mark = store.find_mark(&name).await.unwrap().unwrap().unwrap();
        assert_eq!((write_mark(&name, mark), mark.revision), (fixture.into(), 5));
        assert!(store.find_mark(&other).await.unwrap().unwrap().is_err());
    }

    #[test]
    fn the_cause_of_a_timeline_matches_its_fixture() {
        let fixture = include_str!("../tests/golden/records-format-2/line.json");
        let line: Line = read(fixture.as_bytes()).unwrap();
        for (text, cause) in
            [("returned", Cause::Returned), ("diverged", Cause::Diverged), ("unverified", Cause::Unverified)]
        {
            let (text, record) = (fixture.replace("returned", text), LineRecord::new(line.clone(), cause));
            assert_eq!(write(&record), text);
            assert_eq!(read::<LineRecord>(text.as_bytes()).unwrap(), record);
        }
        let unknown = LineRecord::new(line.clone(), Cause::Unknown);
        assert_eq!(write(&unknown), write(&line));
        assert_eq!(read::<LineRecord>(&write(&line)).unwrap(), unknown);
        assert_eq!(read::<LineRecord>(fixture.replace("returned", "later").as_bytes()).unwrap(), unknown);
    }
}
