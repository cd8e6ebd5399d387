//! The `lock` and `elect` commands.
//!
//! Both exit when their session expires. If a command exits earlier, it revokes its lease, which deletes the key that
//! represents its lock, its leadership or its position in the queue. It waits only briefly for the revocation, because
//! the lease expires anyway.

use std::convert::Infallible;
use std::time::Duration;

use bytes::Bytes;
use client::Client;
use client::concurrency::Session as Lease;
use client::internal::{Election, Mutex};

use super::program;
use super::signals::Signals;
use crate::advice;
use crate::failure::{ERROR, Failure};
use crate::print::Answer;
use crate::session::{Session, Settings};

const ELECTION_TTL_SECONDS: i64 = 60;
/// The minimum time to wait for the lease to be revoked on exit.
const MIN_REVOKE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs the steps of a command until its session expires or a signal arrives.
struct SessionGuard<'a> {
    lease: &'a Lease,
    signals: Signals,
    /// The error message for an expired session.
    expired: &'static str,
}

impl<'a> SessionGuard<'a> {
    fn begin(lease: &'a Lease, expired: &'static str) -> Result<Self, Failure> {
        Ok(Self { lease, signals: Signals::catch()?, expired })
    }

    async fn during<T>(
        &mut self,
        work: impl Future<Output = Result<T, client::Error>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            // Poll the session first. If the session expires, `work` fails too, but with a less helpful error.
            biased;
            ended = self.end() => Err(ended.err().unwrap_or_else(|| client::Error::Canceled.into())),
            result = work => Ok(result?),
        }
    }

    /// Renews the lease to confirm that it is still valid, before the command acts on a lock or an election that it has
    /// won. Reading the key is not enough: the key of an expired lease stays visible until the leader revokes the
    /// lease, whereas a renewal fails at once.
    async fn confirm(&mut self, client: &Client) -> Result<(), Failure> {
        let lease = self.lease.lease();
        match self.during(async { Ok(client.keep_alive_once(lease).await) }).await? {
            Err(error) if error.is_server("requested lease not found") => {
                Err(Failure::new(ERROR, self.expired))
            }
            renewed => Ok(renewed.map(drop)?),
        }
    }

    /// Waits for a signal, which is a normal exit, or for the session to expire, which is an error.
    async fn end(&mut self) -> Result<(), Failure> {
        tokio::select! {
            () = self.signals.any() => Ok(()),
            () = self.lease.done() => Err(Failure::new(ERROR, self.expired)),
        }
    }
}

async fn revoke_lease(lease: Lease, timeout: Duration) -> Result<(), client::Error> {
    match tokio::time::timeout(timeout, lease.close()).await {
        Ok(Err(error)) if error.is_server("requested lease not found") => Ok(()),
        Ok(result) => result,
        Err(_) => Err(client::Error::DeadlineExceeded),
    }
}

pub async fn lock(session: &mut Session) -> Result<(), Failure> {
    let Some((name, command)) = session.invocation.args.split_first() else {
        return Err(Failure::arguments("lock takes a lock name argument and an optional command to execute"));
    };
    let (name, command) = (name.clone(), command.to_vec());
    let ttl = session.flags().int("ttl");
    let (settings, client) = session.open().await?;
    settings.report_connectivity(&client);
    let lease = Lease::new(&client, if ttl > 0 { ttl } else { ELECTION_TTL_SECONDS }).await?;
    let result = hold_lock(session, &settings, &client, &lease, &name, &command).await;
    let revoked = revoke_lease(lease, settings.command_timeout.max(MIN_REVOKE_TIMEOUT)).await;
    if let (Ok(()), Err(client::Error::DeadlineExceeded), [_, ..]) = (&result, &revoked, &command[..]) {
        // Only print a hint and do not fail, because the user's command has already run under the lock.
        advice::say("the lock could not be released; it will be released when its lease expires");
        return Ok(());
    }
    result.and(revoked.map_err(Failure::from))
}

async fn hold_lock(
    session: &Session,
    settings: &Settings,
    client: &Client,
    lease: &Lease,
    name: &[u8],
    command: &[Bytes],
) -> Result<(), Failure> {
    let mut mutex = Mutex::new(lease, name);
    let mut guard = SessionGuard::begin(lease, "session expired")?;
    let header = guard.during(mutex.lock()).await?;
    guard.confirm(client).await?;
    if !command.is_empty() {
        return tokio::select! {
            result = run_locked(mutex.key(), header.revision, command) => result,
            never = warn_on_expiry(lease) => match never {},
        };
    }
    let response = guard.during(client.kv().get(mutex.key().clone())).await?;
    if response.kvs.is_empty() {
        return Err(Failure::new(ERROR, "lock lost on init"));
    }
    session.print(settings, Answer::Get(&response))?;
    guard.end().await
}

async fn run_locked(key: &Bytes, revision: i64, command: &[Bytes]) -> Result<(), Failure> {
    let revision = revision.to_string().into_bytes();
    program::run(command, [("ETCD_LOCK_KEY", key.to_vec()), ("ETCD_LOCK_REV", revision)]).await
}

/// Warns when the session expires. As in upstream etcdctl, the command that runs under the lock is not stopped.
async fn warn_on_expiry(lease: &Lease) -> Infallible {
    lease.done().await;
    advice::say("the session expired while the command was running: another client may now hold the lock");
    std::future::pending().await
}

pub async fn elect(session: &mut Session) -> Result<(), Failure> {
    let listen = session.flags().bool("listen");
    let (name, proposal) = match &session.invocation.args[..] {
        [_] if !listen => return Err(Failure::arguments("no proposal argument but -l not set")),
        [_, _] if listen => return Err(Failure::arguments("proposal given but -l is set")),
        [name] => (name.clone(), None),
        [name, proposal] => (name.clone(), Some(proposal.clone())),
        _ => {
            return Err(Failure::arguments(
                "elect takes one election name argument and an optional proposal argument",
            ));
        }
    };
    let (settings, client) = session.open().await?;
    settings.report_connectivity(&client);
    let lease = Lease::new(&client, ELECTION_TTL_SECONDS).await?;
    match proposal {
        None => {
            let result = observe(session, &settings, &lease, &name).await;
            // It is harmless if revoking the lease fails. `elect --listen` attaches no keys to its lease, and upstream
            // etcdctl simply lets that lease expire.
            let _ = revoke_lease(lease, MIN_REVOKE_TIMEOUT).await;
            result
        }
        Some(proposal) => {
            let result = campaign(session, &settings, &client, &lease, &name, proposal).await;
            let revoked = revoke_lease(lease, settings.command_timeout.max(MIN_REVOKE_TIMEOUT)).await;
            result.and(revoked.map_err(Failure::from))
        }
    }
}

async fn observe(session: &Session, settings: &Settings, lease: &Lease, name: &[u8]) -> Result<(), Failure> {
    let election = Election::new(lease, name);
    let mut signals = Signals::catch()?;
    let mut refused = Ok(());
    let seen = |response| {
        if refused.is_ok() {
            refused = session.print(settings, Answer::Get(&response));
            if let Err(failure) = &refused {
                crate::end(failure.clone());
            }
        }
    };
    tokio::select! {
        _ = election.observe(seen) => Err(Failure::new(ERROR, "elect: observer lost")),
        () = signals.any() => Ok(()),
    }
}

async fn campaign(
    session: &Session,
    settings: &Settings,
    client: &Client,
    lease: &Lease,
    name: &[u8],
    proposal: Bytes,
) -> Result<(), Failure> {
    let mut election = Election::new(lease, name);
    let mut guard = SessionGuard::begin(lease, "elect: session expired")?;
    match guard.during(async { Ok(election.campaign(proposal).await) }).await? {
        Err(client::Error::SessionExpired) => return Err(Failure::new(ERROR, guard.expired)),
        elected => elected?,
    }
    guard.confirm(client).await?;
    let response = guard.during(client.kv().get(election.key().clone())).await?;
    if response.kvs.is_empty() {
        return Err(Failure::new(ERROR, guard.expired));
    }
    session.print(settings, Answer::Get(&response))?;
    guard.end().await
}
