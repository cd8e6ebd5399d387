//! Tries the sources of a repair in turn, and presents the candidate from each one to the gate.
//!
//! - A *candidate* is a sound database that may replace the damaged one. The *gate* approves or rejects it, by comparing
//!   it with the [`Evidence`]: what the damaged files still show.
//! - The *exact* sources are the member's own WAL, a peer and the backup archive, in that order. A *correction* instead
//!   flips single damaged bits back.
//! - The *checkpoint* is the entry at which the damaged database can still be read. The *target* is the last entry that
//!   the member may have applied. A candidate is replayed to the first, compared, and then replayed to the second.
//! - An entry is *ambiguous* if its outcome depends on a flag or on a change by an offline tool, which a replay lacks.

use std::path::Path;

use backend::StoredState;
use types::{LogPosition, Snapshot};

use super::copy::Barrier;
use super::evidence::{DatabaseFile, Evidence, newest_readable};
use super::gate::{self, Approved, Candidate, Objection, Source};
use super::summary::{Records, Summary};
use super::{Need, OwnLog, Refusal, Repair, or_else};

/// One attempt to find a database that the gate approves.
pub(super) struct Search<'a> {
    pub repair: Repair<'a>,
    pub evidence: &'a Evidence,
    /// The states of the damaged database, newest first.
    pub states: &'a [StoredState],
    /// The file in which each candidate is built.
    pub path: &'a Path,
}

impl Search<'_> {
    /// Searches on behalf of a member that has failed to start.
    pub fn at_start(&self) -> Result<Approved, Refusal> {
        let evidence = self.evidence;
        gate::check_not_restored(evidence).map_err(Refusal::because)?;
        if evidence.file == DatabaseFile::Outdated && evidence.is_forced {
            return Err(Refusal::ForcedOnOlderDatabase);
        }

        // Only a correction can show what an unreadable last commit held, such as an offline change.
        if evidence.file == DatabaseFile::Present && evidence.applied.is_none() {
            or_else(self.try_correction(), || self.try_exact_sources())
        } else {
            or_else(self.try_exact_sources(), || self.try_correction())
        }
    }

    fn try_exact_sources(&self) -> Result<Approved, Refusal> {
        let Self { repair, evidence, states, .. } = *self;
        gate::check_witness(evidence, evidence.applied).map_err(Refusal::because)?;

        // A WAL that has lost entries may still list the peers.
        let untrusted =
            if evidence.has_lost_entries { OwnLog::read(&**repair.disk, repair.options)? } else { None };
        let urls = repair.peer_urls(evidence.ids.member, states, evidence.log().or(untrusted.as_ref()));

        // If the WAL cannot be trusted, only a peer's copy that replaces it too is safe.
        if let Err(objection) = gate::check_wal(evidence, evidence.applied) {
            return or_else(Err(Refusal::because(objection)), || self.try_peers(&urls, Barrier::Needed));
        }
        self.try_keeping_wal(states, &urls)
    }

    /// Searches on behalf of a running member.
    pub fn while_running(&self, need: &Need) -> Result<Approved, Refusal> {
        self.try_keeping_wal(&[], &need.peer_urls)
    }

    /// Tries the exact sources of a member that can trust its WAL.
    fn try_keeping_wal(&self, states: &[StoredState], peer_urls: &[String]) -> Result<Approved, Refusal> {
        let found = self.try_own_wal(states);
        let found = or_else(found, || self.try_peers(peer_urls, Barrier::NotNeeded));
        or_else(found, || self.try_archive())
    }

    /// Presents the database that `source` has written to [`Search::path`].
    pub fn present(&self, source: Source) -> Result<Approved, Refusal> {
        let state = self.open()?;
        if !state.has_all_checksums() {
            return Err(Refusal::because("the copy has pages without checksums"));
        }
        state.verify().map_err(Refusal::because)?;
        let position = state.position()?;
        drop(state);

        self.complete(source, position)?.map_err(Refusal::because)
    }

    /// Brings the sound database in [`Search::path`], which is at `supplied_at`, up to date from the WAL. The inner result
    /// is the gate's verdict, and the outer error means that no candidate could be built.
    pub fn complete(
        &self,
        source: Source,
        supplied_at: LogPosition,
    ) -> Result<Result<Approved, Objection>, Refusal> {
        // An empty file becomes a database only through a replay.
        let is_behind = |from: LogPosition, to: LogPosition| {
            (from.index < to.index || from.index == 0) && !source.replaces_wal()
        };
        let checkpoint = self.evidence.checkpoint();
        let target = self.evidence.target();

        // Replay to the entry at which the damaged database can be compared.
        let mut last_ambiguous = None;
        if is_behind(supplied_at, checkpoint) {
            last_ambiguous = self.replay(supplied_at, checkpoint)?;
        }

        let state = self.open()?;
        let compared = Summary::read(&state)?;
        let records = match newest_readable(self.states) {
            Some(damaged) => Records::compare(damaged, &state)?,
            None => Records::default(),
        };
        drop(state);

        // Replay the rest. Even if nothing is left, the entries after the target may be ambiguous.
        let needs_preview =
            source.is_replay() && supplied_at == target && self.evidence.unconfirmed_end().is_some();
        if is_behind(compared.position, target) || needs_preview {
            last_ambiguous = self.replay(compared.position, target)?.or(last_ambiguous);
        }

        let candidate = Candidate {
            path: self.path.to_owned(),
            source,
            supplied_at,
            compared,
            records,
            last_ambiguous,
            auth_revision: backend::schema::auth_revision(self.open()?.view())?,
            snapshot: self.snapshot()?,
        };
        Ok(gate::check(self.evidence, candidate))
    }

    /// Returns the Raft snapshot that describes the candidate, if this release can open it.
    fn snapshot(&self) -> Result<Snapshot, Refusal> {
        let state = self.open()?;
        backend::schema::validate(state.view(), self.repair.options.compat).map_err(Refusal::because)?;

        let cluster = apply::restore::cluster(state.view(), self.evidence.ids.cluster, usize::MAX, &[]);
        let cluster = cluster.map_err(Refusal::because)?;
        let conf_state = apply::members::conf_state(&cluster);
        Ok(Snapshot { position: state.position()?, conf_state, data: cluster.to_v2_store().into() })
    }

    fn open(&self) -> Result<StoredState, Refusal> {
        let states = backend::stored_states(&**self.repair.disk, self.path)?;
        states.into_iter().next().ok_or_else(|| Refusal::because("the copy is not a complete database"))
    }
}
