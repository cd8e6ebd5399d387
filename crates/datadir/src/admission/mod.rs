//! Decides whether a data directory may take part in Raft with the members around it.
//!
//! Raft assumes that members with the same IDs share one history. Restoring, emptying or reverting a directory breaks
//! that assumption without changing any ID.
//!
//! 1. Collect what the directory is ([`Directory`]), and what the peers say ([`Survey`]).
//! 2. [`decide`] answers join, wait or refuse. Its documentation has the table.
//! 3. [`Notice`] explains a wait or a refusal, and says what to do.
//!
//! The question is asked twice. [`check`] asks before the directory is opened, so that its refusal changes no file. It does
//! not wait for peers that are down. The member then starts, and drops all Raft messages until [`await_peers`] returns.
//! Its Raft log does not change meanwhile, so the next start repeats the decision.
//!
//! A member that the second question refuses has opened its directory, and may have purged old WAL files on a nearly
//! full volume.

mod decision;
mod directory;
mod local_address;
mod lost_entries;
mod notice;
mod origin;
mod recovered;
mod survey;
#[cfg(test)]
mod tests;

pub use decision::{Answer, Objection, Reason, Survey, Verdict, decide};
pub use directory::{Directory, Overrides, State};
pub use lost_entries::LostEntries;
pub use notice::{Notice, REGROW, REPLACE};
pub use origin::Origin;
pub use recovered::is_recently_recovered;
pub use survey::{await_peers, check, predict_refusal};
