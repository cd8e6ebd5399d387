//! Lets a caller follow a restore revision by revision, and judge its result.

use std::io;
use std::path::Path;

use mvcc::RevisionEvents;

use crate::chunk::{Provenance, Timed};
use crate::restore::{Event, Restored};
use crate::{Moment, Target};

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
pub struct OnEvent<'a>(pub &'a mut dyn FnMut(Event<'_>));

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
    /// Set if the first entry that was left out may have been applied before the target time.
    pub uncertain: Option<UncertainPeriod>,
    /// The lower bound of [`Restored::time`], if that time is only an upper bound.
    pub earliest_time: Option<Moment>,
}

/// A period in which the archive has all changes, but not their times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the times of the changes between {earliest} and {latest} were not recorded, so some changes before the target \
     time may be missing. To select the state before that period, pass --to-revision={revision}"
)]
pub struct UncertainPeriod {
    pub earliest: Moment,
    pub latest: Moment,
    pub revision: i64,
}

impl Replayed {
    /// Fails unless the database is known to hold the state at `target`. Check this before its keys are written to a cluster.
    pub fn require_exact(&self, target: Target, allows_unverified: bool) -> Result<(), String> {
        let Restored { revision, is_short, .. } = self.restored;
        let is_reached = match target {
            Target::Revision(wanted) => revision == wanted,
            _ => !is_short,
        };
        if !is_reached {
            return Err(format!(
                "log entries in the archive are damaged or missing, so the restore reaches only revision {revision}"
            ));
        }

        if self.is_unverified && !allows_unverified {
            return Err(format!(
                "{UNVERIFIED}. Choose another point, or accept the risk with --allow-unverified"
            ));
        }
        self.uncertain.map_or(Ok(()), |period| Err(period.to_string()))
    }
}
