//! Downloads the log objects of a plan and verifies their checksums, while earlier ones are being applied.

use std::collections::VecDeque;

use tokio::task::{JoinHandle, spawn_blocking};

use crate::Plan;
use crate::catalog::Stored;
use crate::chunk::{Chunk, ChunkError, Chunks};
use crate::layout::{LogName, Name};
use crate::store::{Store, StoreError};

/// This many objects are fetched ahead, whatever their size.
const MIN_OBJECTS: usize = 4;
/// Latency dominates the download of a small object, so more of them are fetched ahead, up to both of these limits.
const MAX_OBJECTS: usize = 16;
const MAX_BYTES: u64 = 16 << 20;

/// The chunks of one object, in their order.
pub(crate) type Content = Vec<Result<Chunk, ChunkError>>;

pub(crate) struct Prefetcher<'a> {
    store: &'a Store,
    planned: VecDeque<Stored<LogName>>,
    fetched: VecDeque<Fetch>,
}

struct Fetch {
    log: Stored<LogName>,
    task: JoinHandle<Result<Content, StoreError>>,
}

impl Drop for Fetch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl<'a> Prefetcher<'a> {
    pub(crate) fn new(store: &'a Store, plan: &Plan) -> Self {
        let mut prefetcher =
            Self { store, planned: plan.logs.iter().copied().collect(), fetched: VecDeque::new() };
        prefetcher.fetch_ahead();
        prefetcher
    }

    fn fetch_ahead(&mut self) {
        while let Some(log) = self.planned.pop_front_if(|next| has_room(&self.fetched, next)) {
            let task = tokio::spawn(download(self.store.clone(), log.name));
            self.fetched.push_back(Fetch { log, task });
        }
    }

    /// Returns an object. It may not be in the plan, because other objects replace those that are damaged or missing.
    pub(crate) async fn get(&mut self, name: LogName) -> Result<Content, StoreError> {
        // Objects that end before this one are no longer needed.
        while self.fetched.pop_front_if(|fetch| fetch.log.name.last < name.last).is_some() {}
        while self.planned.pop_front_if(|log| log.name.last < name.last).is_some() {}

        let fetched = self.fetched.pop_front_if(|fetch| fetch.log.name == name);
        self.fetch_ahead();
        if let Some(mut fetch) = fetched
            && let Ok(content) = (&mut fetch.task).await
        {
            return content;
        }
        download(self.store.clone(), name).await
    }
}

fn has_room(fetched: &VecDeque<Fetch>, next: &Stored<LogName>) -> bool {
    let bytes = next.bytes + fetched.iter().map(|fetch| fetch.log.bytes).sum::<u64>();
    fetched.len() < MIN_OBJECTS || (fetched.len() < MAX_OBJECTS && bytes <= MAX_BYTES)
}

async fn download(store: Store, name: LogName) -> Result<Content, StoreError> {
    let object = store.get(&Name::Log(name)).await?;
    let verify = move || Chunks::new(object).collect();

    // In a member, this runtime's only thread also uploads. A runtime that is shutting down starts no blocking task.
    Ok(spawn_blocking(verify.clone()).await.unwrap_or_else(|_| verify()))
}
