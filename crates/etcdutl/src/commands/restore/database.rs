//! Turns the copied database into that of the new cluster's member.

use std::path::Path;
use std::sync::Arc;

use backend::{BucketId, schema};
use env::Disk;
use membership::Cluster;
use types::{LogPosition, RecordKey, Revision, Version};

use super::Restore;
use crate::failure::Failure;
use crate::{files, log};

impl Restore {
    /// Writes the new members, the log position and any revision bump to the database in one transaction. Returns the
    /// revision at which the new cluster starts.
    pub(super) fn adapt_db(
        &self,
        disk: Arc<dyn Disk>,
        path: &Path,
        cluster: &Cluster,
        position: LogPosition,
    ) -> Result<i64, Failure> {
        let options = bolt::Options { initial_map_bytes: self.map_bytes, ..bolt::Options::default() };
        let db = bolt::Db::open(disk, path, options).map_err(|error| self.unusable(error))?;
        db.read()
            .verify_checksums()
            .map_err(|source| self.unusable(bolt::OpenError::Corrupt { path: path.to_owned(), source }))?;

        // This also refuses a short file of zeros, which opens as a new database.
        if db.read().bucket(BucketId::Meta.name())?.is_none() {
            return Err(
                self.with_source_name(Failure::error("not an etcd database: it has no bucket \"meta\""))
            );
        }

        if let Some(list) = &self.file_list {
            list.check(&db.read())?;
        }

        let mut latest = latest_revision(&db.read()).map_err(|failure| self.with_source_name(failure))?;
        warn_if_newer(&db.read())?;
        let mut tx = db.write()?;

        log::info("Trimming membership information from the backend...", &[]);
        for bucket in [BucketId::Members, BucketId::MembersRemoved] {
            if tx.bucket(bucket.name())?.is_some() {
                tx.delete_bucket(bucket.name())?;
            }
            tx.create_bucket_if_missing(bucket.name())?;
        }
        tx.create_bucket_if_missing(BucketId::Cluster.name())?;
        let mut members = tx.create_bucket_if_missing(BucketId::Members.name())?;
        for member in cluster.members() {
            members.put(&schema::member_key(member.id), member.to_json().as_bytes())?;
        }
        if self.bump_revision > 0 {
            latest = bump(&mut tx, latest, self.bump_revision)?;
        }
        let mut meta = tx.create_bucket_if_missing(BucketId::Meta.name())?;
        for change in schema::overwrite_position(position) {
            meta.put(&change.key, change.value.as_deref().unwrap_or_default())?;
        }
        tx.commit()?;
        files::repeat_commit(&db)?;

        for member in cluster.members() {
            log::info(
                "added member",
                &[
                    ("cluster-id", cluster.id().to_string().into()),
                    ("local-member-id", "0".into()),
                    ("added-peer-id", member.id.to_string().into()),
                    ("added-peer-peer-urls", member.peer_urls.clone().into()),
                    ("added-peer-is-learner", member.is_learner.into()),
                ],
            );
        }
        Ok(latest)
    }

    fn unusable(&self, error: bolt::OpenError) -> Failure {
        self.with_source_name(match error {
            bolt::OpenError::Truncated { bytes, needed, .. } => Failure::error(format!(
                "file size too small: {bytes} bytes, expected {needed}: the file is truncated"
            )),
            bolt::OpenError::Corrupt { source, .. } => {
                Failure::error(format!("the database is damaged: {}", types::error_chain(&source)))
            }
            error => files::open_failure(error),
        })
    }

    /// Prefixes an error about the staged copy with the name of the source file.
    fn with_source_name(&self, failure: Failure) -> Failure {
        let text = failure.text.unwrap_or_default();
        Failure { text: Some(format!("{}: {text}", self.file.display())), ..failure }
    }
}

/// Applies `--bump-revision` and `--mark-compacted`, and returns the new revision.
pub fn bump(tx: &mut bolt::WriteTx<'_>, latest: i64, amount: u64) -> Result<i64, Failure> {
    let too_far = || {
        let text = format!("--bump-revision={}: revision {latest} cannot be raised by that much", amount);
        Failure::arguments(text)
    };
    let amount = i64::try_from(amount).map_err(|_| too_far())?;
    // Refuse a result in the upper half of the `i64` range, so that the cluster cannot run out of revisions.
    let bumped = latest.checked_add(amount).filter(|bumped| *bumped < i64::MAX / 2).ok_or_else(too_far)?;
    log::info(
        "bumping latest revision",
        &[
            ("latest-revision", latest.into()),
            ("bump-amount", amount.into()),
            ("new-latest-revision", bumped.into()),
        ],
    );
    log::info("marking revision compacted", &[("revision", bumped.into())]);

    // Write an empty record at the bumped revision. It makes the store start at that revision, and clients never see it.
    let mut records = tx.create_bucket_if_missing(BucketId::Key.name())?;
    records.put(&RecordKey::put(Revision::new(bumped, 0)).encode(), b"")?;
    let compacted = schema::set_scheduled_compact_revision(bumped);
    tx.create_bucket_if_missing(BucketId::Meta.name())?
        .put(&compacted.key, compacted.value.as_deref().unwrap_or_default())?;
    Ok(bumped)
}

pub fn cluster_version(tx: &bolt::ReadTx) -> Result<Option<Version>, Failure> {
    let Some(bucket) = tx.bucket(BucketId::Cluster.name())? else { return Ok(None) };
    Ok(bucket.get(schema::CLUSTER_VERSION)?.and_then(|text| String::from_utf8_lossy(text).parse().ok()))
}

/// Warns if the server from the same archive as this tool would refuse the restored directory. A restore keeps the cluster
/// version of the snapshot, as etcd's does.
fn warn_if_newer(tx: &bolt::ReadTx) -> Result<(), Failure> {
    let stored = cluster_version(tx)?;
    let own = stamp::default_compat();
    if let Some(cluster) = stored.filter(|cluster| *cluster > own.cluster_version()) {
        log::warn(
            "the snapshot comes from a newer cluster than this release runs by default; start the restored member with \
             --compat-version set to the snapshot's cluster version, or use a release of that version",
            &[
                ("cluster-version", cluster.to_string().into()),
                ("default-compat-version", own.to_string().into()),
            ],
        );
    }
    Ok(())
}

/// Returns the newest main revision, or 0 if the database has no keys.
fn latest_revision(tx: &bolt::ReadTx) -> Result<i64, Failure> {
    let Some(records) = tx.bucket(BucketId::Key.name())? else { return Ok(0) };
    let Some((key, _)) = records.cursor().last()? else { return Ok(0) };
    let record = RecordKey::decode(key).map_err(|error| Failure::error(types::error_chain(&error)))?;
    Ok(record.revision.main)
}
