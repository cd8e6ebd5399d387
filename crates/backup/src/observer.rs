//! Lets a caller follow a restore revision by revision. [`prove`](crate::proof::prove) judges its result.

use std::io;
use std::path::Path;

use mvcc::RevisionEvents;

use crate::Moment;
use crate::chunk::{Provenance, Timed};
use crate::restore::{Event, Restored};
use crate::times::UncertainPeriod;

/// Follows a restore. An error ends the restore.
pub trait Observer {
    fn notify(&mut self, _event: Event<'_>) {}

    /// Called when the full backup is in `file`, before its key index is built.
    fn downloaded(&mut self, _file: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Called once for each revision up to the target, in order.
    fn applied(&mut self, _revision: &AppliedRevision<'_>) -> io::Result<()> {
        Ok(())
    }
}

impl Observer for () {}

/// An observer of events only.
pub(crate) struct OnEvent<'a>(pub &'a mut dyn FnMut(Event<'_>));

impl Observer for OnEvent<'_> {
    fn notify(&mut self, event: Event<'_>) {
        (self.0)(event);
    }
}

/// A revision that a replay has just created.
pub struct AppliedRevision<'a> {
    pub timed: &'a Timed,
    pub provenance: Provenance,
    pub events: &'a RevisionEvents,
    /// The previous revision can be read here. The next entry may compact it.
    pub store: &'a mvcc::Store,
}

/// Why a result may be [unverified](Replayed::is_unverified).
pub const UNVERIFIED: &str = "the data at that point is not verified: it depends on whether etcdutl auth was run, \
                              which the archive does not show, or on imported entries that no snapshot confirms";

/// The result of a restore, and the doubts about it.
#[derive(Clone, Copy, Debug)]
pub struct Replayed {
    pub restored: Restored,
    /// Whether [`Event::Unverified`] was reported.
    pub is_unverified: bool,
    /// Whether the replay has seen an entry after its target.
    pub has_passed_target: bool,
    /// For a target time: set if the times around it do not show which entries precede it.
    pub uncertain: Option<UncertainPeriod>,
    /// For a target time: whether a second clock confirms the times around it.
    pub is_time_confirmed: bool,
    /// The lower bound of [`Restored::time`], if that time is only an upper bound.
    pub earliest_time: Option<Moment>,
    /// Whether the last entry was imported, and so has no time.
    pub is_imported: bool,
}

impl Replayed {
    /// Returns a result without doubts.
    pub(crate) fn exact(restored: Restored) -> Self {
        Self {
            restored,
            is_unverified: false,
            has_passed_target: !restored.is_short,
            uncertain: None,
            is_time_confirmed: false,
            earliest_time: None,
            is_imported: false,
        }
    }
}
