//! Keeps the database file from getting ahead of the WAL.
//!
//! A member may apply committed entries that are not yet durable in its own WAL. If their changes reached the file, a
//! power failure could leave a consistent index that the WAL does not cover, and neither etcd nor retcd starts on such
//! a directory. Every commit therefore passes this gate, whatever its cause: the batch interval, a compaction, a
//! snapshot, a hash or a defragmentation.
//!
//! A commit seals its changes first, and then waits until the WAL covers their position. Changes that arrive during the
//! wait belong to the next commit, so a commit waits for a bounded number of WAL writes however high the load is.
//!
//! The gate is open until the first call of [`Backend::set_durable_index`]. Tools that work without a WAL never call it.

use parking_lot::{Condvar, Mutex};

use crate::{Backend, Error};

#[derive(Default)]
pub(crate) struct WalGate {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    durable: Option<u64>,
    never_waits: bool,
}

impl State {
    fn covers(&self, index: u64) -> bool {
        self.durable.is_none_or(|durable| index <= durable)
    }
}

impl WalGate {
    /// Waits until the entry at `index` is durable in the WAL.
    pub(crate) fn pass(&self, index: u64) -> Result<(), Error> {
        let mut state = self.state.lock();
        while !state.covers(index) {
            if state.never_waits {
                return Err(Error::AheadOfWal { index });
            }
            self.changed.wait(&mut state);
        }
        Ok(())
    }

    pub(crate) fn open_up_to(&self, index: u64) {
        self.update(|state| state.durable = state.durable.max(Some(index)));
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.changed.notify_all();
    }
}

impl Backend {
    /// Reports that the committed entries up to `index` are durable in the WAL. A commit that contains the changes of a
    /// later entry waits. The limit never decreases.
    pub fn set_durable_index(&self, index: u64) {
        self.shared.raft.set_durable_index(index);
    }

    /// Returns whether the entry at `index`, which must have been applied, is durable in the WAL.
    pub fn is_durable_in_wal(&self, index: u64) -> bool {
        // After a restart, the file can be ahead of the last commit index that the WAL has recorded.
        index <= self.stored_consistent_position().index
            || self.shared.raft.wal_gate.state.lock().covers(index)
    }

    /// Makes commits fail with [`Error::AheadOfWal`] instead of waiting for the WAL, including those that are waiting
    /// now. This is for a member whose WAL has failed, and for a caller that writes the WAL on the same thread.
    pub fn stop_waiting_for_wal(&self) {
        self.shared.raft.wal_gate.update(|state| state.never_waits = true);
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use env::sim::SimDisk;
    use types::LogPosition;

    use crate::{Backend, Error, Options, WriteSet};

    /// Returns a backend whose WAL is durable up to entry 4.
    fn backend() -> Backend {
        let backend = Backend::open(Arc::new(SimDisk::new()), Path::new("db"), Options::default()).unwrap();
        backend.set_durable_index(4);
        backend
    }

    fn apply(backend: &Backend, index: u64) {
        backend.append(WriteSet { applied: Some(LogPosition { index, term: 2 }), ..WriteSet::default() });
    }

    #[test]
    fn no_operation_writes_an_entry_that_the_wal_lacks() {
        let backend = backend();
        backend.stop_waiting_for_wal();
        apply(&backend, 4);
        backend.commit().unwrap();
        apply(&backend, 5);
        let results = [
            backend.commit().map(drop),
            backend.snapshot().map(drop),
            backend.hash().map(drop),
            backend.defragment().map(drop),
        ];
        assert!(
            results.iter().all(|result| matches!(result, Err(Error::AheadOfWal { index: 5 }))),
            "{results:?}"
        );
        assert_eq!((backend.stored_consistent_position().index, backend.has_failed()), (4, false));
        backend.set_durable_index(5);
        assert_eq!(backend.snapshot().unwrap().position().index, 5);
    }

    #[test]
    fn a_commit_waits_only_for_the_entries_that_it_has_sealed() {
        let backend = backend();
        apply(&backend, 5);
        std::thread::scope(|scope| {
            let commit = scope.spawn(|| backend.commit());
            while backend.view().sealed.is_none() {
                assert!(!commit.is_finished());
                std::thread::yield_now();
            }
            apply(&backend, 6);
            backend.set_durable_index(5);
            commit.join().unwrap().unwrap();
        });
        assert_eq!(backend.stored_consistent_position().index, 5);
    }

    #[test]
    fn a_failed_wal_ends_the_wait() {
        let backend = backend();
        apply(&backend, 5);
        std::thread::scope(|scope| {
            let commit = scope.spawn(|| backend.commit());
            backend.stop_waiting_for_wal();
            assert!(matches!(commit.join().unwrap(), Err(Error::AheadOfWal { index: 5 })));
        });
    }
}
