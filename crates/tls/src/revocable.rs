//! Closes the accepted connections whose certificates are added to the revocation list. etcd checks only the handshake.
//!
//! The thread `crl` runs while a listener with a list has connections. A list that cannot be read closes none of them,
//! because a file that is being copied would otherwise disconnect every client.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::oneshot::{self, error::TryRecvError};

use crate::revocation::RevocationList;
use crate::settings::Report;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A listener's revocation list, and the connections that it may yet revoke.
pub(crate) struct Revoker {
    pub(crate) list: RevocationList,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    connections: Vec<Connection>,
    has_thread: bool,
}

struct Connection {
    /// The serial numbers of all certificates that the client has presented.
    serials: Vec<Vec<u8>>,
    close: oneshot::Sender<()>,
}

impl Revoker {
    pub(crate) fn new(path: &str, report: Report) -> Self {
        Self { list: RevocationList::new(path, report), state: Mutex::default() }
    }

    /// Makes `io` fail once the list names one of the `serials`.
    pub(crate) fn watch<IO>(self: &Arc<Self>, io: &mut Revocable<IO>, serials: Vec<Vec<u8>>) {
        let (close, closed) = oneshot::channel();
        io.standing = Standing::Watched(closed);

        let mut state = self.state();
        state.connections.push(Connection { serials, close });
        if state.has_thread {
            return;
        }

        let revoker = self.clone();
        let started = std::thread::Builder::new().name("crl".to_owned()).spawn(move || revoker.run());
        state.has_thread = started.is_ok();
        drop(state);

        // The next connection tries again.
        if let Err(error) = started {
            self.list.warn(
                "failed to start checking open connections against the CRL",
                vec![("error", error.to_string())],
            );
        }
    }

    fn run(&self) {
        loop {
            std::thread::sleep(CHECK_INTERVAL);

            let mut state = self.state();
            state.connections.retain(|connection| !connection.close.is_closed());
            if state.connections.is_empty() {
                *state = State::default();
                return;
            }
            drop(state);

            self.close_revoked();
        }
    }

    fn close_revoked(&self) {
        let revoked = match self.list.current() {
            Ok(revoked) => revoked,
            Err(stale) if stale.is_new => {
                let text = "failed to reload the CRL; open connections continue, and new ones are refused";
                return self.list.warn(text, vec![("error", stale.error.to_string())]);
            }
            Err(_) => return,
        };

        let mut counts: BTreeMap<String, usize> = BTreeMap::new();
        let is_revoked = |connection: &mut Connection| {
            let Some(serial) = connection.serials.iter().find(|serial| revoked.contains(serial)) else {
                return false;
            };
            *counts.entry(gotext::hex(serial)).or_default() += 1;
            true
        };
        let closing: Vec<Connection> = self.state().connections.extract_if(.., is_revoked).collect();

        for connection in closing {
            // The connection may have just ended.
            let _ = connection.close.send(());
        }
        for (serial, count) in counts {
            let fields = vec![("serial", serial), ("connections", count.to_string())];
            self.list.warn("closed the connections of a revoked certificate", fields);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The socket of an accepted connection. Its reads and writes fail once the client's certificate is revoked.
#[derive(Debug)]
pub struct Revocable<IO> {
    io: IO,
    standing: Standing,
}

#[derive(Debug)]
enum Standing {
    Unwatched,
    Watched(oneshot::Receiver<()>),
    Revoked,
}

impl<IO> Revocable<IO> {
    pub(crate) fn new(io: IO) -> Self {
        Self { io, standing: Standing::Unwatched }
    }

    /// Fails if the certificate is revoked. Otherwise a later revocation wakes the task of `cx`, if there is one.
    fn check(&mut self, cx: Option<&mut Context<'_>>) -> io::Result<()> {
        if let Standing::Watched(closed) = &mut self.standing {
            let received = match cx.map(|cx| Pin::new(&mut *closed).poll(cx)) {
                Some(Poll::Ready(result)) => result.map_err(|_| TryRecvError::Closed),
                Some(Poll::Pending) | None => closed.try_recv(),
            };
            match received {
                Ok(()) => self.standing = Standing::Revoked,
                Err(TryRecvError::Closed) => self.standing = Standing::Unwatched,
                Err(TryRecvError::Empty) => {}
            }
        }

        match self.standing {
            Standing::Revoked => {
                Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the certificate was revoked"))
            }
            Standing::Unwatched | Standing::Watched(_) => Ok(()),
        }
    }
}

impl<IO: AsyncRead + Unpin> AsyncRead for Revocable<IO> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(Some(cx))?;
        Pin::new(&mut self.io).poll_read(cx, buffer)
    }
}

/// Writes do not register their task, because another thread may write in the place of the task that reads.
impl<IO: AsyncWrite + Unpin> AsyncWrite for Revocable<IO> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check(None)?;
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(None)?;
        Pin::new(&mut self.io).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
