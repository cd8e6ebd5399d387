//! Decides whether two sources have one history. IDs cannot show that: a snapshot has no cluster ID, and a restored
//! cluster can keep all its IDs while it uses revisions a second time.

use types::{RecordKey, Revision};

use crate::segment::key_of;
use crate::{Error, Snapshot};

/// The checksums of all records of a segment and of its first database, whether their keys are selected or not.
#[derive(Default)]
pub(crate) struct Fingerprint {
    /// In ascending order.
    pub records: Vec<(RecordKey, u32)>,
    /// Every record after this revision is listed, and every record that was current at it.
    pub compacted: i64,
    /// Every listed put up to this revision was still current at it.
    pub purged: i64,
    pub last_revision: i64,
}

impl Fingerprint {
    /// Has none of the database's records yet.
    pub fn empty(&Snapshot { compacted, purged, revision, .. }: &Snapshot) -> Self {
        Self { records: Vec::new(), compacted, purged, last_revision: revision }
    }

    pub fn of(database: &Snapshot) -> Result<Self, Error> {
        let mut fingerprint = Self::empty(database);
        let view = database.backend.view();
        for record in view.records(Revision::new(0, 0), Revision::new(i64::MAX, 0))? {
            let (id, record) = record?;
            fingerprint.add(id, &record);
        }
        Ok(fingerprint)
    }

    pub fn add(&mut self, id: RecordKey, record: &[u8]) {
        let Some(key) = key_of(record) else { return };
        self.records.push((id, crc32c::crc32c(if id.tombstone { key } else { record })));
    }

    /// Returns the newest revision of which both have the same record, or 0. The error is a revision in which they differ.
    pub fn compare(&self, other: &Self) -> Result<i64, i64> {
        self.find_in(other).and(other.find_in(self))
    }

    fn find_in(&self, other: &Self) -> Result<i64, i64> {
        let mut shared = 0;
        for (key, checksum) in
            self.records.iter().take_while(|(key, _)| key.revision.main <= other.last_revision)
        {
            let revision = key.revision.main;
            let is_required =
                revision > other.compacted || (!key.tombstone && self.purged >= other.compacted);
            match other.records.binary_search_by_key(key, |(key, _)| *key) {
                Ok(found) if other.records[found].1 == *checksum => shared = revision,
                Err(_) if !is_required => {}
                _ => return Err(revision),
            }
        }
        Ok(shared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fingerprint(compacted: i64, records: &[(i64, u32)]) -> Fingerprint {
        Fingerprint {
            records: records
                .iter()
                .map(|&(main, sum)| (RecordKey::put(Revision::new(main, 0)), sum))
                .collect(),
            compacted,
            purged: compacted,
            last_revision: records[records.len() - 1].0,
        }
    }

    #[test]
    fn only_a_compaction_explains_a_missing_record() {
        let older = fingerprint(4, &[(2, 0), (4, 0), (5, 0)]);

        assert_eq!(older.compare(&fingerprint(4, &[(2, 0), (4, 0), (5, 0), (6, 0)])), Ok(5));
        assert_eq!(older.compare(&fingerprint(9, &[(2, 0), (9, 0)])), Ok(2));
        assert_eq!(older.compare(&fingerprint(9, &[(9, 0)])), Ok(0));
        assert_eq!(older.compare(&fingerprint(9, &[(2, 1), (9, 0)])), Err(2));
        assert_eq!(older.compare(&fingerprint(9, &[(3, 0), (9, 0)])), Err(3));
        assert_eq!(older.compare(&Fingerprint { purged: 1, ..fingerprint(9, &[(3, 0), (9, 0)]) }), Ok(0));
    }
}
