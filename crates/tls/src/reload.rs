//! A value that is loaded from files, and loaded again when they change.
//!
//! Only success is remembered. A read can fail although the file is sound, for example while descriptors are scarce, so
//! after a failure every use tries again.

use std::fs;
use std::sync::{Arc, Mutex, PoisonError};

use crate::files::FileError;
use crate::platform::FileVersion;

pub(crate) struct Reloading<T> {
    paths: Vec<String>,
    state: Mutex<State<T>>,
}

struct State<T> {
    value: Arc<T>,
    /// The stamps that the files had just before `value` was loaded.
    loaded: Option<Vec<Stamp>>,
    /// The stamps of the last attempt, if it failed.
    failed: Option<Vec<Stamp>>,
}

/// A failed attempt to load the files.
pub(crate) struct Stale<T> {
    pub(crate) previous: Arc<T>,
    pub(crate) error: FileError,
    /// Whether this is the first failure with these versions of the files.
    pub(crate) is_new: bool,
}

impl<T> Reloading<T> {
    /// Loads the value now. Without `paths`, it never changes.
    pub(crate) fn open(
        paths: &[&str],
        load: impl FnOnce() -> Result<T, FileError>,
    ) -> Result<Self, FileError> {
        let stamps = paths.iter().map(|path| Stamp::of(path)).collect();
        Ok(Self::new(paths, load()?, Some(stamps)))
    }

    /// Loads the value at its first use.
    pub(crate) fn lazy(paths: &[&str]) -> Self
    where
        T: Default,
    {
        Self::new(paths, T::default(), None)
    }

    fn new(paths: &[&str], value: T, loaded: Option<Vec<Stamp>>) -> Self {
        Self {
            paths: paths.iter().map(|&path| path.to_owned()).collect(),
            state: Mutex::new(State { value: Arc::new(value), loaded, failed: None }),
        }
    }

    /// Returns the value for the files as they are now. If it must be loaded, `load` receives the previous value.
    pub(crate) fn current(&self, load: impl FnOnce(&T) -> Result<T, FileError>) -> Result<Arc<T>, Stale<T>> {
        let stamps = Some(self.paths.iter().map(|path| Stamp::of(path)).collect());
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if state.loaded == stamps {
            return Ok(state.value.clone());
        }

        match load(&state.value) {
            Ok(value) => {
                *state = State { value: Arc::new(value), loaded: stamps, failed: None };
                Ok(state.value.clone())
            }
            Err(error) => {
                let is_new = state.failed != stamps;
                state.failed = stamps;
                Err(Stale { previous: state.value.clone(), error, is_new })
            }
        }
    }
}

/// The version of a file, or `None` if it is missing.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Stamp(Option<FileVersion>);

impl Stamp {
    fn of(path: &str) -> Self {
        Self(fs::metadata(path).ok().as_ref().map(FileVersion::of))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_reported_once_and_retried_although_the_file_is_unchanged() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        let value = Reloading::open(&[path], || Ok(0)).unwrap();
        let errors = [
            FileError::Read { path: path.to_owned(), reason: "too many open files".to_owned() },
            FileError::Missing { path: path.to_owned() },
            FileError::Content("a short read".to_owned()),
        ];

        for (round, error) in errors.into_iter().enumerate() {
            fs::write(path, "x".repeat(round + 1)).unwrap();
            for is_new in [true, false] {
                let stale = value.current(|_| Err(error.clone())).unwrap_err();
                assert_eq!((*stale.previous, stale.is_new), (round, is_new));
            }

            assert_eq!(value.current(|previous| Ok(previous + 1)).ok(), Some(Arc::new(round + 1)));
            assert!(value.current(|_| panic!("an unchanged file was loaded again")).is_ok());
        }
    }
}
