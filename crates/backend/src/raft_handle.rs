//! The part of the backend that the Raft loop may use.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};

use crate::Backend;
use crate::wal_gate::WalGate;

/// Reaches neither the database file nor a lock that is held across I/O, so no method can wait for the disk.
#[derive(Default)]
pub struct RaftHandle {
    size_bytes: AtomicU64,
    stored_index: AtomicU64,
    pub(crate) wal_gate: WalGate,
}

impl RaftHandle {
    /// See [`Backend::size_bytes`].
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes.load(Acquire)
    }

    /// Returns the index of [`Backend::stored_consistent_position`].
    pub fn stored_index(&self) -> u64 {
        self.stored_index.load(Acquire)
    }

    /// See [`Backend::set_durable_index`].
    pub fn set_durable_index(&self, index: u64) {
        self.wal_gate.open_up_to(index);
    }

    pub(crate) fn publish(&self, size_bytes: u64, stored_index: u64) {
        self.size_bytes.store(size_bytes, Release);
        self.stored_index.store(stored_index, Release);
    }
}

impl Backend {
    pub fn raft_handle(&self) -> Arc<RaftHandle> {
        self.shared.raft.clone()
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use env::sim::SimDisk;
    use types::LogPosition;

    use super::*;
    use crate::{BucketId, Change, Options, WriteSet};

    fn commit_entry(backend: &Backend, index: u64) {
        let changes = vec![Change::put(BucketId::Auth, &b"key"[..], vec![1; 10_000 * index as usize])];
        backend.append(WriteSet {
            changes,
            applied: Some(LogPosition { index, term: 1 }),
            ..WriteSet::default()
        });
        backend.commit().unwrap();
    }

    #[test]
    fn the_raft_handle_is_current_and_works_while_the_backend_is_locked() {
        let backend = Backend::open(Arc::new(SimDisk::new()), Path::new("db"), Options::default()).unwrap();
        let handle = backend.raft_handle();
        let check = |index| {
            let file = backend.shared.db.lock();
            let _state = backend.shared.state.lock();
            handle.set_durable_index(100);
            assert_eq!(handle.stored_index(), index);
            assert_eq!(handle.size_bytes(), file.db.stats().size_bytes);
        };
        check(0);

        commit_entry(&backend, 3);
        commit_entry(&backend, 4);
        check(4);

        backend.defragment().unwrap();
        check(4);

        let received = backend.open_other(Path::new("received")).unwrap();
        commit_entry(&received, 9);
        backend.replace_by(received).unwrap();
        check(9);
    }
}
