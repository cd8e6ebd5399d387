//! `make-mirror`: copies a prefix to another cluster, then replicates its changes until it is stopped.
//!
//! The watch starts before the first copy is written, and its events wait in memory. So the mirror needs no history that
//! the source may compact meanwhile.
//!
//! Quota rules are not mirrored. They are settings of a cluster, like its users, and the destination has its own.

use std::cell::Cell;
use std::collections::HashSet;
use std::time::Duration;

use bytes::Bytes;
use client::internal::{Watch, cancel_error, with_prefix};
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::request_op::Request;
use client::proto::mvccpb::Event;
use client::proto::mvccpb::event::EventType;
use client::{Client, Code, Op, Options};
use prefix_quota::is_rule_key;

use crate::advice;
use crate::failure::{BAD_CONNECTION, ERROR, Failure};
use crate::print::say;
use crate::session::{Session, connector, password_credentials};

const BATCH: i64 = 1000;
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// The delay before retrying a write when the destination is unavailable.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

struct Mirror {
    source: Client,
    destination: Client,
    prefix: Bytes,
    destination_prefix: Bytes,
    max_operations: usize,
    copied: Cell<u64>,
}

pub async fn make_mirror(session: &mut Session) -> Result<(), Failure> {
    if session.invocation.args.len() != 1 {
        return Err(Failure::arguments("make-mirror takes one destination argument"));
    }
    let endpoint = session.invocation.arg_text(0);
    let flags = session.flags();
    let tls = connector(flags, ["dest-cert", "dest-key", "dest-cacert"], "dest-insecure-transport")?;
    let credentials = password_credentials(
        &flags.text("dest-user"),
        &flags.text("dest-password"),
        "Destination Password: ",
    )?;
    let settings = session.settings()?;
    let options = Options {
        plaintext_endpoints: Some(vec![endpoint.clone()]),
        endpoints: vec![endpoint],
        tls,
        server_name: String::new(),
        credentials,
        ..settings.options.clone()
    };
    let destination = Client::connect(options).await.map_err(|error| Failure::new(BAD_CONNECTION, error))?;
    let source = settings.connect().await?;
    [&source, &destination].into_iter().for_each(|client| settings.report_connectivity(client));
    let flags = session.flags();
    let (prefix, replacement) = (flags.bytes("prefix"), flags.bytes("dest-prefix"));
    let cut = flags.bool("no-dest-prefix");
    if cut && !replacement.is_empty() {
        return Err(Failure::arguments(
            "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
        ));
    }
    let keep = !cut && replacement.is_empty();
    let mirror = Mirror {
        source,
        destination,
        destination_prefix: if keep { prefix.clone() } else { replacement },
        prefix,
        max_operations: usize::try_from(flags.uint("max-txn-ops"))
            .ok()
            .filter(|limit| *limit > 0)
            .unwrap_or(usize::MAX),
        copied: Cell::new(0),
    };
    let revision = flags.int("rev");
    let report = async {
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            say(mirror.copied.get().to_string());
        }
    };
    tokio::select! {
        result = mirror.run(revision) => result,
        () = report => Ok(()),
    }
}

impl Mirror {
    async fn run(&self, revision: i64) -> Result<(), Failure> {
        if revision > 1 {
            return self.follow(self.watch(revision)).await;
        }

        let first_page = self.read_page(self.range().0, 0).await?;
        let revision = first_page.header.unwrap_or_default().revision;
        let watch = self.watch(revision + 1);
        self.copy_all(first_page, revision).await?;
        self.follow(watch).await
    }

    fn range(&self) -> (Bytes, Bytes) {
        with_prefix(self.prefix.clone())
    }

    /// Returns the destination key for a source key, or `None` if either key is reserved for a quota rule.
    fn renamed(&self, key: &Bytes) -> Option<Bytes> {
        let renamed = match key.strip_prefix(&self.prefix[..]) {
            Some(rest) => [&self.destination_prefix, rest].concat().into(),
            None => key.clone(),
        };
        (!is_rule_key(key) && !is_rule_key(&renamed)).then_some(renamed)
    }

    fn count(&self) {
        self.copied.set(self.copied.get() + 1);
    }

    /// Copies the keys that exist at `revision`, beginning with `page`.
    async fn copy_all(&self, mut page: pb::RangeResponse, revision: i64) -> Result<(), Failure> {
        loop {
            // A later change is left to the watch, so that no key returns to an older value.
            for kv in page.kvs.iter().filter(|kv| kv.mod_revision <= revision) {
                let Some(key) = self.renamed(&kv.key) else { continue };
                self.write(Op::put(key, &kv.value)).await?;
                self.count();
            }

            let Some(last) = page.kvs.last().filter(|_| page.more) else { return Ok(()) };
            page = self.read_page([&last.key[..], b"\0"].concat().into(), revision).await?;
        }
    }

    /// Reads from `key` on at `revision`, or at the current revision if that one is compacted.
    async fn read_page(&self, key: Bytes, revision: i64) -> Result<pb::RangeResponse, client::Error> {
        let current = pb::RangeRequest { key, range_end: self.range().1, limit: BATCH, ..Default::default() };
        match self.source.call(pb::RangeRequest { revision, ..current.clone() }).await {
            Err(error) if error.is_server("mvcc: required revision has been compacted") => {
                self.source.call(current).await
            }
            page => page,
        }
    }

    fn watch(&self, start_revision: i64) -> Watch {
        let (key, range_end) = self.range();
        let request = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision,
            // Request progress notifications. They advance the revision from which an idle watch resumes after a
            // reconnect, which makes it unlikely that this revision has been compacted.
            progress_notify: true,
            ..Default::default()
        };
        // A watcher keeps receiving while its responses are not read.
        self.source.watcher(false).watch(request)
    }

    async fn follow(&self, mut watch: Watch) -> Result<(), Failure> {
        while let Some(response) = watch.next().await {
            let response = response?;
            if let Some(error) = cancel_error(&response) {
                return Err(error.into());
            }
            self.apply(&response).await?;
        }
        Err(Failure::new(ERROR, "the watch on the source cluster ended"))
    }

    /// Writes one transaction per revision, split into several if it exceeds `--max-txn-ops`.
    async fn apply(&self, response: &pb::WatchResponse) -> Result<(), Failure> {
        let revision_of = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
        for events in response.events.chunk_by(|left, right| revision_of(left) == revision_of(right)) {
            for operations in self.operations(events).chunks(self.max_operations) {
                self.write(pb::TxnRequest { success: operations.to_vec(), ..Default::default() }).await?;
            }
        }
        Ok(())
    }

    /// Returns the writes for the events of one revision. It can both delete and put a key, which the destination would
    /// refuse as a duplicate, so only each key's last event is used.
    fn operations(&self, events: &[Event]) -> Vec<pb::RequestOp> {
        let mut seen = HashSet::new();
        let mut operations = Vec::new();
        for event in events.iter().rev() {
            let Some(kv) = event.kv.as_ref().filter(|&kv| seen.insert(&kv.key[..])) else { continue };
            let Some(key) = self.renamed(&kv.key) else { continue };
            let request = match event.r#type() {
                EventType::Put => Request::RequestPut(Op::put(key, &kv.value)),
                EventType::Delete => Request::RequestDeleteRange(Op::delete(key)),
            };
            operations.push(pb::RequestOp { request: Some(request) });
            self.count();
        }

        operations.reverse();
        operations
    }

    /// Writes to the destination, retrying while it is unavailable. There is only one writer, so repeating a write
    /// whose response was lost is harmless.
    async fn write<R: client::Rpc>(&self, request: R) -> Result<(), Failure> {
        let mut is_reported = false;
        loop {
            match self.destination.call(request.clone()).await {
                Err(error) if error.code() == Some(Code::Unavailable) => {
                    if !is_reported {
                        advice::say(&format!("the destination is not accepting writes, retrying: {error}"));
                        is_reported = true;
                    }
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                result => {
                    if is_reported && result.is_ok() {
                        advice::say("the destination is accepting writes again");
                    }
                    return Ok(result.map(drop)?);
                }
            }
        }
    }
}
