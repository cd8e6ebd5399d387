//! The public keys that an archive is encrypted to, and which members may therefore upload to it.
//!
//! An encrypted object does not show its keys, so each holder of the upload [claim](crate::claim) states its own in the
//! claim record.
//!
//! | The last holder | A member may upload if it has |
//! |---|---|
//! | Does not encrypt, or there is none | Any keys, or none |
//! | Encrypts | One of that holder's keys |
//! | Encrypts, but is of a release that does not state its keys | Any key |
//!
//! A rotation therefore goes from the old key to both keys, and then to the new one. A holder with an added key takes a
//! full backup, so that the added key alone restores the newest state.

use serde::{Deserialize, Serialize};

use crate::age::Recipient;
use crate::claim;
use crate::records::Renewal;
use crate::store::{Store, StoreError};

/// How many of its last characters identify a public key. A post-quantum key has about 2,000.
const SUFFIX_LEN: usize = 12;

/// The keys in a claim record, each as its last characters. Both fields are absent without encryption.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys {
    /// The keys that every holder has used since a full backup. It is absent in older releases.
    #[serde(rename = "common_keys", default, skip_serializing_if = "Option::is_none")]
    pub(crate) common: Option<Vec<String>>,
    /// The keys of the holder. It is absent before 0.10.0.
    #[serde(rename = "keys", default, skip_serializing_if = "Option::is_none")]
    pub(crate) own: Option<Vec<String>>,
}

/// Why a member must not upload to an encrypted archive.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyMismatch {
    #[error(
        "the archive is encrypted, but this member has no --backup-encrypt-to and would upload unencrypted data. Set the \
         flag, or change --backup-url to begin an unencrypted archive"
    )]
    NoKey,
    #[error(
        "--backup-encrypt-to has no key in common with the archive, which member {holder} has encrypted to age1...{}. This \
         member uploads nothing. Give it that public key too. If the private key is lost or leaked, change --backup-url on \
         every member instead",
        keys.join(" and age1...")
    )]
    OtherKeys { holder: String, keys: Vec<String> },
}

impl Keys {
    /// Returns the keys of a member that encrypts to `recipients`.
    pub fn new(recipients: &[Recipient]) -> Self {
        if recipients.is_empty() {
            return Self::default();
        }

        let suffix = |key: String| key[key.len() - SUFFIX_LEN..].to_owned();
        let own: Vec<_> = recipients.iter().map(Recipient::to_string).map(suffix).collect();
        Self { common: Some(own.clone()), own: Some(own) }
    }

    pub(crate) fn encrypts(&self) -> bool {
        self.own.is_some() || self.common.is_some()
    }

    /// Returns whether one of these keys cannot restore the newest state until a full backup is taken.
    pub fn need_full_backup(&self) -> bool {
        self.common != self.own
    }

    /// Records that a restore of the newest state reads only objects that this member has encrypted.
    pub fn full_backup_stored(&mut self) {
        self.common.clone_from(&self.own);
    }

    /// Records that this member continues the uploads of a holder with the keys `previous`.
    pub(crate) fn continue_from(&mut self, previous: &Self) {
        self.common.clone_from(&self.own);
        if let (Some(common), Some(previous)) = (&mut self.common, &previous.common) {
            common.retain(|key| previous.contains(key));
        }
    }

    /// Applies the table at the top of this file to the holder of `record`.
    pub(crate) fn compare(&self, record: &Renewal) -> Result<(), KeyMismatch> {
        let is_encrypted =
            record.keys.encrypts() || record.report.as_ref().is_some_and(|report| report.encrypted);
        let theirs = record.keys.own.as_deref().or(record.keys.common.as_deref()).unwrap_or_default();

        match &self.own {
            None if is_encrypted => Err(KeyMismatch::NoKey),
            Some(own) if !theirs.is_empty() && !own.iter().any(|key| theirs.contains(key)) => {
                Err(KeyMismatch::OtherKeys { holder: record.shipper.name.clone(), keys: theirs.to_vec() })
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Returns whether a member with these keys may upload to the timeline `line`. If that has had no holder yet, as after
    /// a restore, the timeline before it decides.
    ///
    /// # Errors
    /// A request to the object storage failed.
    pub async fn compare_with_archive(
        &self,
        store: &Store,
        line: u64,
    ) -> Result<Result<(), KeyMismatch>, StoreError> {
        let catalog = store.outline().await?;
        let claimed = catalog.shippers.iter().map(|(claimed, _)| *claimed).filter(|claimed| *claimed <= line);
        let record = claim::last_renewal(store, &catalog, claimed.max().unwrap_or(line)).await?;
        Ok(record.map_or(Ok(()), |record| self.compare(&record)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::Name;
    use crate::records::{self, Report};

    fn keys(common: Option<&str>, own: Option<&str>) -> Keys {
        let list = |letters: &str| letters.chars().map(String::from).collect();
        Keys { common: common.map(list), own: own.map(list) }
    }

    #[test]
    fn a_member_needs_one_key_of_the_last_holder() {
        let members = [None, Some("a"), Some("b"), Some("ab")].map(|own| keys(own, own));
        for (holder, says_encrypted, expected) in [
            (keys(None, None), false, [true, true, true, true]),
            (keys(Some("a"), Some("a")), false, [false, true, false, true]),
            (keys(Some("a"), Some("ab")), true, [false, true, true, true]),
            (keys(Some(""), Some("b")), true, [false, false, true, true]),
            // Earlier releases.
            (keys(Some("a"), None), true, [false, true, false, true]),
            (keys(Some(""), None), true, [false, true, true, true]),
            (keys(None, None), true, [false, true, true, true]),
        ] {
            let report = Some(Report { encrypted: says_encrypted, ..Report::default() });
            let record = Renewal { keys: holder, report, ..Renewal::default() };
            assert_eq!(members.each_ref().map(|own| own.compare(&record).is_ok()), expected, "{record:?}");
        }
    }

    #[tokio::test]
    async fn a_new_timeline_inherits_the_keys_of_the_last_one() {
        let store = Store::in_memory();
        let [old, new] = [Some("a"), Some("b")].map(|own| keys(own, own));
        for (line, keys) in [(1, old.clone()), (2, new.clone())] {
            let record = records::write(&Renewal { keys, ..Renewal::default() });
            store.put(&Name::Shipper { line, epoch: 1 }, record).await.unwrap();
        }

        assert_eq!(new.compare_with_archive(&store, 3).await.unwrap(), Ok(()));
        assert!(old.compare_with_archive(&store, 3).await.unwrap().is_err());
    }
}
