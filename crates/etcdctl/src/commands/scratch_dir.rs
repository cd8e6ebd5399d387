//! A private directory for restored databases, which is removed even after SIGINT or SIGTERM.

use std::path::Path;
use std::sync::Arc;

use env::real::RealDisk;
use scratch::Scratch;

use super::signals::Signals;
use crate::failure::{ERROR, Failure, INTERRUPTED};

pub struct ScratchDir(Scratch);

impl ScratchDir {
    /// An empty `parent` means `$TMPDIR`.
    pub fn new(parent: &str) -> Result<Self, Failure> {
        let scratch = Scratch::new(Arc::new(RealDisk), Path::new(parent), "etcdctl-revert-")
            .map_err(|error| Failure::new(ERROR, format!("{error}. Choose another --scratch-dir")))?;
        history::require_space(&scratch.dir)?;
        Ok(Self(scratch))
    }

    /// For a command that handles the signals itself.
    pub fn path(&self) -> &Path {
        &self.0.dir
    }

    pub fn remover(&self) -> impl FnOnce() + Send + use<> {
        self.0.remover()
    }

    /// Runs `work` in the directory. A process can do this only once, because a later signal ends it at once.
    pub async fn run<T>(self, work: impl AsyncFnOnce(&Path) -> Result<T, Failure>) -> Result<T, Failure> {
        let interrupted = || Failure::new(INTERRUPTED, "interrupted");
        let mut signals = Signals::catch()?;
        let result = tokio::select! {
            result = work(&self.0.dir) => result,
            () = signals.any() => Err(interrupted()),
        };
        drop(self);

        // The handlers cannot be uninstalled, so these signals no longer terminate the process by default.
        tokio::spawn(async move {
            signals.any().await;
            crate::end(interrupted());
        });
        result
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        self.0.remover()();
    }
}

impl From<history::Error> for Failure {
    fn from(error: history::Error) -> Self {
        Self::new(ERROR, error)
    }
}
