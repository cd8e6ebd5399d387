//! The leasing session. It keeps the lease of the claims alive, watches the claim keys, and starts a new session if the
//! lease is lost.
//!
//! A single watch covers the whole prefix. It also receives the claims of other owners, which are cheap to process.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Error};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use proto::etcdserverpb as pb;
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use telemetry::log;
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{Instant, sleep, timeout};

use super::claims::Release;
use super::requests::{self, REVOKE, lease_key};
use super::{Command, Leasing};
use crate::grpc::upstream::is_refusal;

/// The minimum and maximum delay before starting a new session.
const SESSION_BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(10));
/// The delay before retrying a failed release or renewal.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The timeout for revoking the lease of a session that has ended.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval at which expired backoff entries are removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(2);

/// The reason why a session ended.
#[derive(Debug, thiserror::Error)]
enum SessionEnd {
    #[error("{0}")]
    Refused(#[from] Error),
    #[error("failed to renew the session's lease: {0}")]
    Lost(Error),
    #[error("the watch on the leasing prefix ended")]
    WatchEnded,
    #[error("failed to give up ownership of a cached key (deleting its entry under the leasing prefix): {0}")]
    ReleaseFailed(Error),
    #[error(
        "the proxy ended its leasing session: either the session's lease was lost, or authentication may have \
             been enabled"
    )]
    Invalidated,
}

/// Runs one session after another. Never returns.
pub(super) async fn run(leasing: Arc<Leasing>, mut commands: UnboundedReceiver<Command>, ttl: Duration) {
    let mut pause = SESSION_BACKOFF.0;
    let mut is_new = true;
    loop {
        let client = leasing.upstream.client().without_timeout();
        let session = Session { leasing: &leasing, client: &client };
        let begun = Instant::now();
        let reason = session.run_once(&mut commands, ttl).await;
        let Err(reason) = reason;
        leasing.claims.lock().close();
        if is_new {
            log::warn!(
                "leasing session ended; reads go to the cluster until a new session starts",
                "prefix" => String::from_utf8_lossy(&leasing.prefix),
                "error" => reason.to_string()
            );
        }
        // If the session lasted longer than the maximum backoff, treat its end as a new problem: retry after the
        // minimum delay, and log the next failure.
        is_new = begun.elapsed() > SESSION_BACKOFF.1;
        pause = if is_new { SESSION_BACKOFF.0 } else { (pause * 2).min(SESSION_BACKOFF.1) };
        sleep(pause).await;
    }
}

struct Session<'a> {
    leasing: &'a Leasing,
    client: &'a Client,
}

impl Session<'_> {
    /// Runs one session, from granting its lease to revoking it.
    async fn run_once(
        &self,
        commands: &mut UnboundedReceiver<Command>,
        ttl: Duration,
    ) -> Result<Infallible, SessionEnd> {
        self.check_access(self.client).await?;
        let requested_at = Instant::now();
        let granted = self.client.grant(i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX)).await?;
        let until = requested_at + seconds(granted.ttl);
        let reason = self.serve(commands, &granted, until).await;
        self.leasing.claims.lock().close();
        // If the lease cannot be revoked, it expires after its TTL.
        let _ = timeout(REVOKE_TIMEOUT, self.client.revoke(granted.id)).await;
        reason
    }

    async fn serve(
        &self,
        commands: &mut UnboundedReceiver<Command>,
        granted: &pb::LeaseGrantResponse,
        until: Instant,
    ) -> Result<Infallible, SessionEnd> {
        let (mut key, mut range_end) = client::internal::with_prefix(self.leasing.prefix.clone());
        self.leasing.upstream.namespace.add_prefix(&mut key, &mut range_end);
        let mut watch = self.client.watcher(false).watch_and_notify(pb::WatchCreateRequest {
            key,
            range_end,
            // Start the watch just after the lease was granted. All claim keys of this session are attached to that
            // lease, so no earlier event can concern them.
            start_revision: granted.header.unwrap_or_default().revision + 1,
            progress_notify: true,
            ..Default::default()
        });
        let created = watch.next().await.ok_or(SessionEnd::WatchEnded)??;
        if let Some(error) = client::internal::cancel_error(&created) {
            return Err(error.into());
        }
        while commands.try_recv().is_ok() {
            // Discard the commands that were meant for earlier sessions.
        }
        self.leasing.claims.lock().open(granted.id, until);
        log::debug!("started leasing session", "lease" => granted.id, "ttl" => granted.ttl);
        let renewing = self.renew(granted.id);
        tokio::pin!(renewing);
        let mut releases = FuturesUnordered::new();
        let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
        loop {
            tokio::select! {
                reason = &mut renewing => return Err(reason),
                answer = watch.next() => {
                    let mut answer = answer.ok_or(SessionEnd::WatchEnded)??;
                    if let Some(error) = client::internal::cancel_error(&answer) {
                        return Err(error.into());
                    }
                    self.leasing.upstream.namespace.strip_events(&mut answer.events);
                    let revoked = answer.events.iter().filter_map(|event| self.handle_event(event, granted.id));
                    releases.extend(revoked.map(|one| self.release(one)));
                }
                command = commands.recv() => match command {
                    Some(Command::Release(one)) if one.lease == granted.id => releases.push(self.release(one)),
                    // Ignore a release from an earlier session. Its claim key is attached to that session's lease and
                    // is deleted together with it.
                    Some(Command::Release(_)) => {}
                    Some(Command::End(lease)) if lease == granted.id => return Err(SessionEnd::Invalidated),
                    Some(Command::End(_)) => {}
                    None => return Err(SessionEnd::Invalidated),
                },
                Some(outcome) = releases.next() => {
                    let key: Bytes = outcome?;
                    self.leasing.claims.lock().released(&key);
                }
                now = sweep.tick() => self.leasing.claims.lock().sweep(now),
            }
        }
    }

    /// Handles a watch event on a claim key. If the event is another proxy's request to release one of this session's
    /// claims, returns that claim.
    fn handle_event(&self, event: &Event, lease: i64) -> Option<Release> {
        let kv = event.kv.as_ref()?;
        let key = kv.key.slice(self.leasing.prefix.len().min(kv.key.len())..);
        let is_ours = event.r#type() == EventType::Put && kv.lease == lease;
        match (is_ours, &kv.value[..]) {
            (true, REVOKE) => {
                return self.leasing.claims.lock().revoked(&key, kv.mod_revision, Instant::now());
            }
            // This event is the creation of one of this session's own claim keys. There is nothing to do: the read that
            // created it records the claim when its response arrives.
            (true, b"") if kv.version == 1 => {}
            _ => self.leasing.claims.lock().lost(&key, kv.mod_revision),
        }
        None
    }

    /// Releases a claim by deleting its claim key, retrying after transient errors.
    async fn release(&self, release: Release) -> Result<Bytes, SessionEnd> {
        let key = lease_key(&self.leasing.prefix, &release.key);
        let txn = requests::rescind(key, release.created_before);
        loop {
            match self.leasing.upstream.txn(self.client, txn.clone()).await {
                Ok(_) => return Ok(release.key),
                Err(error) if is_refusal(&error) => return Err(SessionEnd::ReleaseFailed(error)),
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Keeps renewing the session's lease. Returns the reason for ending the session when a renewal fails for good, or
    /// when the cluster starts to reject reads without an auth token.
    async fn renew(&self, lease: i64) -> SessionEnd {
        loop {
            let Some(until) = self.leasing.claims.lock().until() else { return SessionEnd::Invalidated };
            sleep((until - Instant::now()) / 3).await;
            let requested_at = Instant::now();
            let client = self.client.with_deadline(Some(until));
            // Do not let one unresponsive member use up the lease's remaining time.
            let renewing = self.client.with_deadline(Some(requested_at + (until - requested_at) / 3));
            match renewing.keep_alive_once(lease).await {
                Ok(answer) => self.leasing.claims.lock().extend(lease, requested_at + seconds(answer.ttl)),
                // Retry while the lease is still alive, because another member may be able to renew it.
                Err(error)
                    if Instant::now() + RETRY_DELAY < until
                        && !error.is_server("requested lease not found") =>
                {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
                Err(error) => return SessionEnd::Lost(error),
            }
            match self.check_access(&client).await {
                Err(error) if is_refusal(&error) => return SessionEnd::Refused(error),
                _ => {}
            }
        }
    }

    /// Checks that a client without an auth token can read the claim keys.
    async fn check_access(&self, client: &Client) -> Result<(), Error> {
        let (key, range_end) = client::internal::with_prefix(self.leasing.prefix.clone());
        let request = pb::RangeRequest { key, range_end, limit: 1, keys_only: true, ..Default::default() };
        self.leasing.upstream.range(client, request).await.map(drop)
    }
}

fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(ttl.unsigned_abs())
}
