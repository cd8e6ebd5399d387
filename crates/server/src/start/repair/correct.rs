//! The last source of a repair: the damaged database itself, if each damaged page has only one flipped bit.
//!
//! The page's checksum locates the bit ([`bolt::ReadTx::copy_corrected_to`]). This is what lets a single member start
//! again when the entry that wrote the page has long been purged from its WAL.

use std::path::Path;

use backend::StoredState;
use env::OpenMode;
use types::LogPosition;

use super::{Refusal, Repair, failed};
use crate::log;

impl Repair<'_> {
    /// Stores a corrected and verified copy of `state` at `path`, and returns its position.
    pub(super) fn correct(
        &self,
        state: Option<&StoredState>,
        ids: wal::Metadata,
        path: &Path,
    ) -> Result<LogPosition, Refusal> {
        let not_applicable = || Refusal::NoSource(Vec::new());
        let state = state.filter(|state| state.has_all_checksums()).ok_or_else(not_applicable)?;
        let file = self.disk.open(path, OpenMode::Truncate(0o600)).map_err(failed("create", path))?;
        let mut offset = 0;
        let copied = state.copy_corrected_to(&mut |bytes| {
            file.write_at(bytes, offset)?;
            offset += bytes.len() as u64;
            Ok(())
        });
        let pages = copied.map_err(|error| match error {
            backend::Error::Bolt(bolt::Error::Copy(source)) => failed("write", path)(source),
            error => Refusal::NoSource(vec![format!("the damage is not a correctable bit flip: {error}")]),
        })?;
        if pages.is_empty() {
            return Err(not_applicable());
        }
        file.sync_all().map_err(failed("sync", path))?;
        let position = self.verify(path, ids)?.position;
        let pages: Vec<String> = pages.iter().map(ToString::to_string).collect();
        log::warn!("corrected one flipped bit per page in a copy of the database", "pages" => &pages);
        Ok(position)
    }
}
