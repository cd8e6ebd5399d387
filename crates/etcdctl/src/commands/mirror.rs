//! `make-mirror`: copies a prefix to another cluster, then replicates its changes until it is stopped.
//!
//! Quota rules are not mirrored. They are settings of a cluster, like its users, and the destination has its own.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use client::proto::etcdserverpb as pb;
use client::proto::etcdserverpb::request_op::Request as Op;
use client::proto::mvccpb::event::EventType;
use client::{Client, Code, Options, cancel_error, delete, put, with_prefix};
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
        max_operations: usize::try_from(flags.uint("max-txn-ops")).unwrap_or(usize::MAX),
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
        let from = if revision > 1 { revision } else { self.copy_all().await? + 1 };
        self.follow(from).await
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

    /// Copies all keys at the current revision, and returns that revision.
    async fn copy_all(&self) -> Result<i64, Failure> {
        let (mut key, range_end) = self.range();
        let mut revision = 0;
        loop {
            let request = pb::RangeRequest {
                key,
                range_end: range_end.clone(),
                limit: BATCH,
                revision,
                ..Default::default()
            };
            let response = self.source.call(request).await?;
            if revision == 0 {
                revision = response.header.unwrap_or_default().revision;
            }
            for kv in &response.kvs {
                let Some(key) = self.renamed(&kv.key) else { continue };
                self.write(put(key, kv.value.clone())).await?;
                self.count();
            }
            match response.kvs.last() {
                Some(last) if response.more => key = [&last.key[..], b"\0"].concat().into(),
                _ => return Ok(revision),
            }
        }
    }

    async fn follow(&self, start_revision: i64) -> Result<(), Failure> {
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
        let mut watch = self.source.watch(request);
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
        let mut operations = Vec::new();
        let mut last_revision = 0;
        for event in &response.events {
            let kv = event.kv.clone().unwrap_or_default();
            let Some(key) = self.renamed(&kv.key) else { continue };
            let next_revision = last_revision != 0 && kv.mod_revision > last_revision;
            if next_revision || operations.len() == self.max_operations {
                self.commit(&mut operations).await?;
            }
            last_revision = kv.mod_revision;
            operations.push(match event.r#type() {
                EventType::Put => Op::RequestPut(put(key, kv.value)),
                EventType::Delete => Op::RequestDeleteRange(delete(key)),
            });
            self.count();
        }
        self.commit(&mut operations).await
    }

    async fn commit(&self, operations: &mut Vec<Op>) -> Result<(), Failure> {
        if operations.is_empty() {
            return Ok(());
        }
        let success = operations.drain(..).map(|request| pb::RequestOp { request: Some(request) }).collect();
        self.write(pb::TxnRequest { success, ..Default::default() }).await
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
