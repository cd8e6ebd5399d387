//! Measures key sizes and write rates, and checks whether an idle watch stays open.

use std::collections::HashMap;
use std::time::Duration;

use client::internal::Streaming;
use client::proto::etcdserverpb as pb;
use client::proto::mvccpb::KeyValue;
use client::{Client, Error, Options};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_stream::StreamExt as _;

use super::Access;
use crate::keys::{Key, KeySize, KeyWrites, PrefixSize, Sizes, Writes};

/// The maximum number of keys per Range request of the scan. Each response should be only about `PAGE_BYTES` large, so
/// that it does not delay other clients. The first request reads just `FIRST_PAGE` keys, because the size of the values
/// is not known yet.
const PAGE: i64 = 500;
const PAGE_BYTES: u64 = 512 << 10;
const FIRST_PAGE: i64 = 8;
/// The pause after each page, as a multiple of the time that the page took.
const PAUSE_FACTOR: u32 = 1;
const SHOWN: usize = 10;
/// The maximum number of distinct keys for which a write count is kept in memory.
const COUNTED: usize = 100_000;
/// The minimum time to watch writes. A shorter time gives no reliable rate.
pub const MIN_WATCHED: Duration = Duration::from_secs(5);
const WATCH: &str = "/etcdserverpb.Watch/Watch";

async fn client(access: &Access, url: &str) -> Result<Client, Error> {
    access.client(url, access.options.credentials.clone()).await
}

/// Measures all keys at one revision, pausing between pages.
pub async fn sizes(access: &Access, url: &str, revision: i64) -> Result<Sizes, Error> {
    let client = client(access, url).await?;
    let mut sums = Sums::default();
    let (mut from, mut limit) = (vec![0], FIRST_PAGE);
    loop {
        let start = Instant::now();
        let request = pb::RangeRequest {
            key: from.into(),
            range_end: vec![0].into(),
            limit,
            revision,
            serializable: true,
            ..Default::default()
        };
        let page = client.with_timeout(access.patience * 5).call(request).await?;
        let before = sums.sizes.bytes;
        page.kvs.iter().for_each(|kv| sums.add(kv));
        limit = next_limit(limit, page.kvs.len(), sums.sizes.bytes - before);
        let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(sums.finish()) };
        from = [&last.key[..], &[0]].concat();
        tokio::time::sleep(start.elapsed() * PAUSE_FACTOR).await;
    }
}

/// Returns the limit for the next page, given the number of keys and bytes in the previous one.
fn next_limit(limit: i64, keys: usize, bytes: u64) -> i64 {
    let fit = PAGE_BYTES * keys as u64 / bytes.max(1);
    i64::try_from(fit).unwrap_or(PAGE).clamp(1, PAGE.min(limit * 2))
}

/// The running totals of a scan.
#[derive(Default)]
struct Sums {
    sizes: Sizes,
    /// The number of keys and bytes under each prefix.
    prefixes: HashMap<Vec<u8>, (u64, u64)>,
}

impl Sums {
    fn add(&mut self, kv: &KeyValue) {
        let (sizes, bytes) = (&mut self.sizes, (kv.key.len() + kv.value.len()) as u64);
        sizes.keys += 1;
        sizes.bytes += bytes;
        let prefix = self.prefixes.entry(prefix(&kv.key).to_vec()).or_default();
        prefix.0 += 1;
        prefix.1 += bytes;
        let index = sizes.largest.partition_point(|other| other.bytes >= bytes);
        if index < SHOWN {
            sizes.largest.insert(index, KeySize { key: Key(kv.key.to_vec()), bytes });
            sizes.largest.truncate(SHOWN);
        }
    }

    fn finish(self) -> Sizes {
        let all = self.prefixes.into_iter();
        let mut all: Vec<_> =
            all.map(|(prefix, (keys, bytes))| PrefixSize { prefix: Key(prefix), keys, bytes }).collect();
        let mut first = |figure: fn(&PrefixSize) -> u64| {
            all.sort_by(|one, other| {
                figure(other).cmp(&figure(one)).then_with(|| one.prefix.cmp(&other.prefix))
            });
            all.iter().take(SHOWN).cloned().collect()
        };
        let heaviest_prefixes = first(|prefix| prefix.bytes);
        let fullest_prefixes = first(|prefix| prefix.keys);
        Sizes { heaviest_prefixes, fullest_prefixes, ..self.sizes }
    }
}

/// Returns the prefix under which a key is counted: `/registry/pods/` for `/registry/pods/default/web`, `a/` for `a/b`.
fn prefix(key: &[u8]) -> &[u8] {
    let mut ends = (1..key.len()).filter(|index| key[*index] == b'/');
    let first = ends.next();
    let end = if key.starts_with(b"/") { ends.next().or(first) } else { first };
    end.map_or(&[], |end| &key[..=end])
}

async fn watch(
    client: &Client,
    create: pb::WatchCreateRequest,
) -> Result<Streaming<pb::WatchResponse>, Error> {
    use pb::watch_request::RequestUnion::CreateRequest;
    let request = pb::WatchRequest { request_union: Some(CreateRequest(create)) };
    // Keep the request stream open, because closing it would end the watch.
    let requests = tokio_stream::once(request).chain(tokio_stream::pending());
    client.open_stream(requests, WATCH, false).await
}

/// Counts the writes to each key for `time`. Values are discarded as they arrive.
pub async fn writes(access: &Access, url: &str, revision: i64, time: Duration) -> Result<Writes, Error> {
    let client = client(access, url).await?.without_timeout();
    let create = pb::WatchCreateRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        start_revision: revision,
        ..Default::default()
    };
    let (start, mut writes, mut counts) = (Instant::now(), 0, HashMap::<_, u64>::new());
    let mut answers = watch(&client, create).await?;
    while let Ok(answer) = timeout_at(start + time, answers.message()).await {
        let Some(answer) = answer? else { break };
        if let Some(error) = client::internal::cancel_error(&answer) {
            return Err(error);
        }
        for kv in answer.events.into_iter().filter_map(|event| event.kv) {
            writes += 1;
            *counts.entry(kv.key).or_default() += 1;
        }
        forget_rare(&mut counts, COUNTED);
    }
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by(|(one, few), (other, many)| many.cmp(few).then_with(|| one.cmp(other)));
    let hottest = counts.into_iter().take(SHOWN).map(|(key, count)| {
        let part = count as f64 / writes as f64;
        KeyWrites { key: Key(key.to_vec()), writes: count, part }
    });
    let hottest = hottest.collect();
    Ok(Writes { seconds: start.elapsed().as_secs_f64(), writes, hottest })
}

/// Limits memory use by dropping the keys with the fewest writes, until no more than `most` keys remain.
fn forget_rare<K: Eq + std::hash::Hash>(counts: &mut HashMap<K, u64>, most: usize) {
    let mut rare = 1;
    while counts.len() > most {
        counts.retain(|_, count| *count > rare);
        rare *= 2;
    }
}

/// Keeps an idle watch open without keepalives. Returns the seconds after which it was disconnected, if it was.
pub async fn idle_watch(access: &Access, url: &str, time: Duration) -> Result<Option<f64>, Error> {
    let quiet = Options { keepalive_time: time * 2, ..access.options.clone() };
    let quiet = Access { options: quiet, ..access.clone() };
    let client = client(&quiet, url).await?.without_timeout();
    let create = pb::WatchCreateRequest { key: "doctor: idle watch".into(), ..Default::default() };
    let start = Instant::now();
    // Limit the time for creating the watch. This client sends no keepalive pings, so it would otherwise wait forever
    // for an unresponsive server.
    let begun = timeout(access.patience, watch(&client, create)).await;
    let mut answers = begun.map_err(|_| Error::DeadlineExceeded)??;
    loop {
        match timeout_at(start + time, answers.message()).await {
            Err(_) => return Ok(None),
            Ok(Ok(Some(answer))) => client::internal::cancel_error(&answer).map_or(Ok(()), Err)?,
            Ok(_) => return Ok(Some(start.elapsed().as_secs_f64())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_small_whatever_the_values_are() {
        assert_eq!(next_limit(8, 8, 8 << 20), 1);
        assert_eq!(next_limit(1, 1, 100), 2);
        assert_eq!(next_limit(400, 400, 400 << 10), 500);
        assert_eq!(next_limit(500, 500, 1 << 20), 250);
        assert_eq!(next_limit(8, 0, 0), 1);
    }

    #[test]
    fn frequently_written_keys_are_kept() {
        let mut counts: HashMap<u32, u64> = (0..100).map(|key| (key, 1 + u64::from(key == 7) * 50)).collect();
        forget_rare(&mut counts, 100);
        assert_eq!(counts.len(), 100);
        forget_rare(&mut counts, 99);
        assert_eq!(counts, HashMap::from([(7, 51)]));
    }

    #[test]
    fn keys_and_prefixes_are_ranked_by_size_and_count() {
        let mut sums = Sums::default();
        for (key, value) in [("/r/pods/a/b", 5), ("/r/pods/c", 50), ("/r/x", 1), ("plain", 90), ("a/b/c", 2)]
        {
            sums.add(&KeyValue { key: key.into(), value: vec![0; value].into(), ..Default::default() });
        }
        let sizes = sums.finish();
        let largest: Vec<_> = sizes.largest.iter().map(|one| (one.key.to_string(), one.bytes)).collect();
        assert_eq!(largest[..2], [("\"plain\"".to_owned(), 95), ("\"/r/pods/c\"".to_owned(), 59)]);
        let prefixes = |all: &[PrefixSize]| {
            let all = all.iter().map(|one| format!("{} {} {}", one.prefix, one.keys, one.bytes));
            all.collect::<Vec<_>>()
        };
        assert_eq!(
            prefixes(&sizes.heaviest_prefixes),
            ["\"\" 1 95", "\"/r/pods/\" 2 75", "\"a/\" 1 7", "\"/r/\" 1 5"]
        );
        assert_eq!(prefixes(&sizes.fullest_prefixes)[0], "\"/r/pods/\" 2 75");
    }
}
