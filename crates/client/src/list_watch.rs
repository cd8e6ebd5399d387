//! A copy of the keys under a prefix, kept up to date by a watch.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use proto::etcdserverpb as pb;
use tokio::task::JoinSet;

use crate::{
    Client, Error, Event, EventType, GetOptions, KeyValue, Rpc as _, WatchError, WatchOptions, WatchStream,
};

const PAGE_KEYS: i64 = 1_000;

/// The keys under a prefix, in memory, and their changes. Create it with [`Kv::list_and_watch`](crate::Kv::list_and_watch).
///
/// It survives failed members, partitions and compactions. The keys change only in [`ListWatch::next`], and always
/// equal those of the cluster at one revision.
#[must_use = "dropping it cancels the watch"]
#[non_exhaustive]
pub struct ListWatch {
    client: Client,
    prefix: Bytes,
    list: List,
    /// `None` while the keys must be listed again.
    watch: Option<WatchStream>,
    /// At most one task, so that a list continues when the future of `next` is dropped.
    listing: JoinSet<Result<List, Error>>,
}

struct List {
    entries: BTreeMap<Bytes, KeyValue>,
    revision: i64,
}

impl ListWatch {
    pub(crate) async fn start(client: &Client, prefix: Bytes) -> Result<Self, Error> {
        let list = client
            .within_deadline(pb::RangeRequest::PATH, List::read(client.clone(), prefix.clone()))
            .await?;
        let mut started = Self { client: client.clone(), prefix, list, watch: None, listing: JoinSet::new() };
        started.start_watch();
        Ok(started)
    }

    /// Returns all keys with their values, in the order of the keys.
    pub fn entries(&self) -> &BTreeMap<Bytes, KeyValue> {
        &self.list.entries
    }

    /// Returns one entry. The key includes the prefix.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&KeyValue> {
        self.list.entries.get(key.as_ref())
    }

    /// Returns a revision at which the cluster had exactly these entries.
    pub fn revision(&self) -> i64 {
        self.list.revision
    }

    /// Waits for changes, applies them to the entries, and returns them. `prev_kv` is the entry that an event replaced.
    ///
    /// If events were compacted before they arrived, or the cluster was restored, it lists the keys again and returns one event for each key that
    /// differs. Dropping the future loses no change.
    ///
    /// # Errors
    /// Fails if the server refuses the list or the watch, for example without permission. The next call tries again.
    pub async fn next(&mut self) -> Result<Vec<Event>, WatchError> {
        loop {
            let events = match &mut self.watch {
                None => self.list_again().await?,
                Some(watch) => match watch.message().await {
                    Ok(Some(response)) => self.list.apply(response.events),
                    Ok(None) | Err(WatchError::Compacted { .. }) => {
                        self.watch = None;
                        continue;
                    }
                    Err(error) => return Err(error),
                },
            };

            if !events.is_empty() {
                return Ok(events);
            }
        }
    }

    async fn list_again(&mut self) -> Result<Vec<Event>, Error> {
        if self.listing.is_empty() {
            self.listing
                .spawn_on(List::read(self.client.clone(), self.prefix.clone()), self.client.runtime());
        }
        let list = self.listing.join_next().await.and_then(Result::ok).ok_or(Error::Canceled)??;

        let events = self.list.replace(list);
        self.start_watch();
        Ok(events)
    }

    fn start_watch(&mut self) {
        let options = WatchOptions::new().with_prefix().with_start_revision(self.list.revision + 1);
        self.watch = Some(self.client.watch_with_failover(options.into_request(self.prefix.clone())).into());
    }
}

impl fmt::Debug for ListWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ListWatch")
            .field("prefix", &self.prefix)
            .field("revision", &self.revision())
            .finish_non_exhaustive()
    }
}

impl List {
    async fn read(client: Client, prefix: Bytes) -> Result<Self, Error> {
        let mut page_keys = PAGE_KEYS;
        loop {
            let first_page =
                GetOptions::new().with_prefix().with_limit(page_keys).into_request(prefix.clone());
            match Self::read_pages(&client, first_page).await {
                // With fewer pages, the list eventually fits between two compactions.
                Err(error) if error.is_compacted() => page_keys *= 2,
                result => return result,
            }
        }
    }

    async fn read_pages(client: &Client, mut request: pb::RangeRequest) -> Result<Self, Error> {
        let mut entries = BTreeMap::new();
        loop {
            let page = client.read_with_retries(request.clone()).await?;
            if request.revision == 0 {
                request.revision = page.header.unwrap_or_default().revision;
            }
            entries.extend(page.kvs.iter().map(entry));

            match page.kvs.last() {
                Some(last) if page.more => request.key = [&last.key[..], b"\0"].concat().into(),
                _ => return Ok(Self { entries, revision: request.revision }),
            }
        }
    }

    fn apply(&mut self, mut events: Vec<Event>) -> Vec<Event> {
        for event in &mut events {
            let Some(kv) = &event.kv else { continue };
            self.revision = kv.mod_revision;
            event.prev_kv = self.entries.remove(&kv.key);
            if event.r#type() == EventType::Put {
                self.entries.extend([entry(kv)]);
            }
        }
        events
    }

    /// Returns the events that turn this list into `newer`. Deletions get the revision of `newer`.
    fn replace(&mut self, newer: Self) -> Vec<Event> {
        let mut older = std::mem::replace(self, newer).entries;
        let mut events = Vec::new();

        for (key, kv) in &self.entries {
            let prev_kv = older.remove(key);
            if prev_kv.as_ref() != Some(kv) {
                events.push(Event { r#type: EventType::Put.into(), kv: Some(kv.clone()), prev_kv });
            }
        }
        events.sort_by_key(|event| event.kv.as_ref().map(|kv| kv.mod_revision));

        for (key, previous) in older {
            let kv = KeyValue { key, mod_revision: self.revision, ..Default::default() };
            events.push(Event { r#type: EventType::Delete.into(), kv: Some(kv), prev_kv: Some(previous) });
        }
        events
    }
}

/// Copies the key and the value, which would otherwise keep the buffer of their whole response in memory.
fn entry(kv: &KeyValue) -> (Bytes, KeyValue) {
    let key = Bytes::copy_from_slice(&kv.key);
    (key.clone(), KeyValue { key, value: Bytes::copy_from_slice(&kv.value), ..*kv })
}
