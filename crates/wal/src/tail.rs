//! Lets another thread check that the segment to which a WAL appends is still in the WAL's directory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use env::File;

/// Follows the last segment of an open WAL. See [`crate::Wal::tail_handle`].
#[derive(Clone)]
pub struct TailHandle(Arc<Mutex<TailSegment>>);

/// A segment that was the last one. It does not keep the file open or locked.
#[derive(Clone)]
pub struct TailSegment {
    path: PathBuf,
    file: Weak<dyn File>,
}

impl TailHandle {
    pub(crate) fn new(segment: TailSegment) -> Self {
        Self(Arc::new(Mutex::new(segment)))
    }

    pub(crate) fn set(&self, segment: TailSegment) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = segment;
    }

    /// Returns the segment to which the WAL appends now.
    pub fn current(&self) -> TailSegment {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

impl TailSegment {
    pub(crate) fn new(path: &Path, file: &Arc<dyn File>) -> Self {
        Self { path: path.to_owned(), file: Arc::downgrade(file) }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns `false` if the segment was deleted, moved or replaced.
    ///
    /// # Errors
    /// Fails if the path cannot be examined, or if the WAL has closed the segment.
    pub fn is_at_its_path(&self) -> io::Result<bool> {
        let file = self.file.upgrade().ok_or_else(|| io::Error::other("the segment is closed"))?;
        file.is_at(&self.path)
    }
}
