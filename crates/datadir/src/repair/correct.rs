//! The last source of a repair: the damaged database itself, if each damaged page has only one flipped bit.
//!
//! The page's checksum locates the bit ([`bolt::ReadTx::copy_corrected_to`]). This is what lets a single member start
//! again when the entry that wrote the page has long been purged from its WAL.

use env::OpenMode;

use super::gate::{Approved, Source};
use super::{Refusal, Search, failed};
use crate::log;

impl Search<'_> {
    /// Presents a corrected copy of the database's last commit.
    pub(super) fn try_correction(&self) -> Result<Approved, Refusal> {
        let not_applicable = || Refusal::NoSource(Vec::new());
        let state =
            self.states.first().filter(|state| state.has_all_checksums()).ok_or_else(not_applicable)?;

        let path = self.path;
        let file = self.repair.disk.open(path, OpenMode::Truncate(0o600)).map_err(failed("create", path))?;
        let mut writer = env::pacing::PacedWriter::new(file.clone());
        let copied = state.copy_corrected_to(&mut |bytes| writer.append(bytes));
        let pages = copied.map_err(|error| match error {
            backend::Error::Bolt(bolt::Error::Copy(source)) => failed("write", path)(source),
            error => Refusal::NoSource(vec![format!("the damage is not a correctable bit flip: {error}")]),
        })?;
        if pages.is_empty() {
            return Err(not_applicable());
        }
        file.sync_all().map_err(failed("sync", path))?;

        let approved = self.present(Source::Corrected)?;
        let pages: Vec<String> = pages.iter().map(ToString::to_string).collect();
        log::warn!("corrected one flipped bit per page in a copy of the database", "pages" => &pages);
        Ok(approved)
    }
}
