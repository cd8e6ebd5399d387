//! The server side of a connection, which accepts streams.

use std::rc::Rc;
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite};

use crate::Config;
use crate::core::{Core, Pings, Reason};
use crate::driver::Driver;
use crate::handles::{Body, Sender, handles};
use crate::head::Head;

/// A stream that the client has opened.
pub struct Request {
    pub head: Rc<Head>,
    pub body: Body,
    pub respond: Sender,
}

/// A server connection. It makes progress only while a single task polls [`Connection::poll_accept`].
pub struct Connection<IO> {
    driver: Driver<IO>,
}

impl<IO: AsyncRead + AsyncWrite + Unpin> Connection<IO> {
    /// Creates a connection on `io`. `first_bytes` are bytes that the caller has already read from it.
    pub fn new(io: IO, first_bytes: &[u8], config: Config) -> Self {
        let mut core = Core::server(config);
        core.receive(first_bytes);
        Self { driver: Driver::new(io, core) }
    }

    /// Drives the connection and returns the next stream, or `None` when the connection has ended. The caller must keep
    /// calling this method until it returns `Pending`. Otherwise the task is not woken when there is new work.
    pub fn poll_accept(&mut self, cx: &mut Context<'_>) -> Poll<Option<Request>> {
        if let Some(request) = self.accept() {
            return Poll::Ready(Some(request));
        }
        let turn = self.driver.poll_turn(cx);
        if let Some(request) = self.accept() {
            return Poll::Ready(Some(request));
        }
        self.driver.end_poll();
        turn.map(|()| None)
    }

    /// Reads once and discards the data, for use after the connection has ended. Returns `Ready(false)` when the client
    /// has closed its side.
    ///
    /// If a socket is closed while the client is still sending, the kernel resets the TCP connection, and the client
    /// loses any responses that it has not read yet. The caller should therefore keep calling this for a while before
    /// it closes the socket.
    pub fn poll_discard(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        self.driver.poll_discard(cx)
    }

    fn accept(&mut self) -> Option<Request> {
        let mut core = self.driver.core_mut();
        let key = core.accept()?;
        let head = core.head(key);
        drop(core);
        let (body, respond) = handles(self.driver.core(), key);
        Some(Request { head, body, respond })
    }

    /// See [`Core::go_away`].
    pub fn go_away(&mut self) {
        self.driver.core_mut().go_away();
    }

    /// See [`Core::has_gone_away`].
    pub fn has_gone_away(&self) -> bool {
        self.driver.core().borrow().has_gone_away()
    }

    /// See [`Core::has_unsent_ends`].
    pub fn has_unsent_ends(&mut self) -> bool {
        self.driver.core_mut().has_unsent_ends()
    }

    /// See [`Core::shut_down`].
    pub fn shut_down(&mut self, reason: Reason) {
        self.driver.core_mut().shut_down(reason);
    }

    /// See [`Core::shut_down_with_debug_data`].
    pub fn shut_down_with_debug_data(&mut self, reason: Reason, debug_data: &[u8]) {
        self.driver.core_mut().shut_down_with_debug_data(reason, debug_data);
    }

    /// See [`Core::take_pings`].
    pub fn take_pings(&mut self) -> Option<Pings> {
        self.driver.core_mut().take_pings()
    }

    /// See [`Core::has_delayed_ping`].
    pub fn has_delayed_ping(&self) -> bool {
        self.driver.core().borrow().has_delayed_ping()
    }

    /// See [`Core::answer_delayed_ping`].
    pub fn answer_delayed_ping(&mut self) {
        self.driver.core_mut().answer_delayed_ping();
    }

    pub fn ping(&mut self) {
        self.driver.core_mut().ping();
    }

    /// Returns whether the client has answered a keepalive ping since the last call.
    pub fn take_pong(&mut self) -> bool {
        self.driver.core_mut().take_pong()
    }

    /// Returns whether the client has shown activity since the last call: it has sent data, or it has read enough to
    /// unblock a write to a full socket.
    pub fn take_signs_of_life(&mut self) -> bool {
        self.driver.take_signs_of_life()
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::pin::Pin;
    use std::task::Waker;

    use tokio::io::ReadBuf;

    use super::*;

    /// A mock socket that delivers an endless series of requests.
    struct Flood {
        next_stream: u32,
    }

    impl AsyncRead for Flood {
        fn poll_read(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
            buffer: &mut ReadBuf<'_>,
        ) -> Poll<io::Result<()>> {
            // A HEADERS frame with END_HEADERS and END_STREAM: GET, http, /.
            while buffer.remaining() >= 12 {
                buffer.put_slice(&[0, 0, 3, 1, 5]);
                buffer.put_slice(&self.next_stream.to_be_bytes());
                buffer.put_slice(&[0x82, 0x86, 0x84]);
                self.next_stream += 2;
            }
            Poll::Ready(Ok(()))
        }
    }

    /// Requests are handled by the task that accepts them, so without a read limit one client could monopolize the
    /// thread.
    #[tokio::test]
    async fn reads_from_a_flooding_client_yield_regularly() {
        let hello = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        let io = tokio::io::join(Flood { next_stream: 1 }, tokio::io::sink());
        let mut connection = Connection::new(io, hello, Config::default());
        let mut accepted = 0;
        for turn in 1..=3 {
            let before = accepted;
            while let Poll::Ready(request) = connection.poll_accept(&mut Context::from_waker(Waker::noop())) {
                assert!(request.is_some(), "the connection ended after {accepted} streams");
                accepted += 1;
                assert!(accepted < turn * 12_000, "{accepted} streams in {turn} turns");
            }
            assert!(accepted > before, "turn {turn}");
            tokio::task::yield_now().await;
        }
    }
}
