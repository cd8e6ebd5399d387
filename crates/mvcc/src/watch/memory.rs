//! Charges large batches to a memory budget. A watcher whose batch is not admitted stalls, and reads it from history later.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::Duration;

use super::Outgoing;
use super::batch::Batch;
use super::stream::StreamShared;
use super::worker::{HubWorker, RETRY_INTERVAL};

/// A batch of at most this size is not charged.
const SMALL_BATCH_BYTES: usize = 4 << 10;

/// A value that does its work when it is dropped.
pub trait Guard: Debug + Send + Sync + UnwindSafe + RefUnwindSafe {}

impl<T: Debug + Send + Sync + UnwindSafe + RefUnwindSafe> Guard for T {}

/// Returns a batch's memory to the budget when it is dropped.
pub type Charge = Box<dyn Guard>;

/// How soon a client is expected to free the memory of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reader {
    /// It read its last large events promptly.
    Prompt,
    /// It has had no large events yet, and is up to date with this batch.
    New,
    /// It has had no large events yet, and has more history to read.
    Resuming,
    Slow,
}

type Admit = Box<dyn Fn(Reader, usize) -> Option<Charge> + Send + Sync>;

#[derive(Default)]
pub(crate) struct Memory {
    admit: Option<Admit>,
    /// The streams with a watcher that waits for memory.
    waiting: BTreeSet<u64>,
    pub(crate) retry_at: Option<Duration>,
}

impl Memory {
    /// Charges `batch`, unless another watcher shares it already. Returns `false` if `stream` has to wait. `is_last`
    /// says that the watcher is up to date afterwards.
    pub(crate) fn try_charge(&mut self, batch: &Batch, stream: &StreamShared, is_last: bool) -> bool {
        let Some(admit) = &self.admit else { return true };
        let bytes = batch.encoded().len();
        if bytes <= SMALL_BATCH_BYTES || batch.charge.get().is_some() {
            return true;
        }

        let reader = match *stream.is_prompt.lock() {
            Some(true) => Reader::Prompt,
            Some(false) => Reader::Slow,
            None if is_last => Reader::New,
            None => Reader::Resuming,
        };
        let Some(charge) = admit(reader, bytes) else {
            self.waiting.insert(stream.number);
            return false;
        };
        batch.charge.get_or_init(|| charge);
        true
    }

    pub(crate) fn is_short(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Schedules the next attempt, and returns the streams whose attempt is due.
    pub(crate) fn take_due(&mut self, now: Duration) -> BTreeSet<u64> {
        if !self.is_short() || now < *self.retry_at.get_or_insert(now + RETRY_INTERVAL) {
            return BTreeSet::new();
        }

        self.retry_at = None;
        std::mem::take(&mut self.waiting)
    }
}

impl Outgoing {
    /// Returns whether this response is charged to the memory budget.
    pub fn is_charged(&self) -> bool {
        matches!(self, Self::Events { batch, .. } if batch.charge.get().is_some())
    }
}

impl HubWorker {
    /// Queues a large batch only if `admit` returns a charge for its kind of client and its size.
    pub fn charge_batches_by_reader(
        &mut self,
        admit: impl Fn(Reader, usize) -> Option<Charge> + Send + Sync + 'static,
    ) {
        self.memory.admit = Some(Box::new(admit));
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::Store;
    use crate::watch::{Hub, Options, WatchRequest};

    const KEYS: [&str; 3] = ["a", "b", "c"];

    fn store_with_history() -> Arc<Store> {
        let disk = Arc::new(env::sim::SimDisk::new());
        let backend = backend::Backend::open(disk, "db".as_ref(), backend::Options::default()).unwrap();
        let store = Arc::new(Store::open(backend).unwrap().0);
        for key in KEYS.repeat(5) {
            let mut txn = store.write();
            txn.put(key.into(), vec![7; 10_000].into(), types::LeaseId(0)).unwrap();
            txn.commit(backend::WriteSet::default());
        }
        store
    }

    #[test]
    fn a_prompt_client_catches_up_while_lagging_ones_wait() {
        let (hub, mut worker) = Hub::new(store_with_history(), Options::default());
        worker.limit_catch_up(1);
        worker.charge_batches_by_reader(|reader, _| {
            matches!(reader, Reader::Prompt | Reader::New).then(|| Box::new(()) as Charge)
        });

        for (start_revision, is_prompt, is_served) in
            [(1, None, false), (16, Some(false), false), (1, Some(true), true), (16, None, true)]
        {
            let stream = hub.stream(|| ());
            if let Some(is_prompt) = is_prompt {
                stream.set_prompt(is_prompt);
            }
            let range = types::KeyRange::Single("c".into());
            stream.create(WatchRequest { start_revision, ..WatchRequest::new(range) }).unwrap();

            while worker.step(Duration::ZERO).busy {}
            assert_eq!(stream.has_charged_events(), is_served, "{start_revision} {is_prompt:?}");
        }
    }

    #[test]
    fn watchers_that_wait_for_memory_miss_no_event() {
        let (hub, mut worker) = Hub::new(store_with_history(), Options::default());
        let only_charge = Arc::new(());
        worker.limit_catch_up(1);
        worker.charge_batches_by_reader(move |_, _| {
            (Arc::strong_count(&only_charge) == 1).then(|| Box::new(only_charge.clone()) as Charge)
        });
        let stream = hub.stream(|| ());
        for key in KEYS {
            let range = types::KeyRange::Single(key.into());
            stream.create(WatchRequest { start_revision: 1, ..WatchRequest::new(range) }).unwrap();
        }

        let mut received = [0; 3];
        for round in 0..100 {
            while worker.step(RETRY_INTERVAL * round).busy {}

            let before: usize = received.iter().sum();
            for response in stream.take() {
                if let Outgoing::Events { id, batch, .. } = response {
                    received[id as usize] += batch.len();
                }
            }
            assert!(received.iter().sum::<usize>() <= before + 1);
        }
        assert_eq!(received, [5; 3]);
    }
}
