//! Passes the bytes of a connection in both directions.
//!
//! Small messages are copied through a buffer, which needs the fewest system calls. Once a read fills the buffer, the
//! kernel moves the data through a pipe instead, until it arrives in small pieces again.
//!
//! Each connection has two buffers. It holds a pipe only while that contains data, so an idle connection holds none. If no
//! pipe is available, as on other systems than Linux, all data is copied.

use std::io;

use env::platform::SplicePipe;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, Interest};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::sync::Semaphore;

const BUFFER_BYTES: usize = 16 << 10;
/// Bounds the file descriptors and the kernel memory that slow readers can occupy. Four pipes take 1/16 of the default
/// `pipe-user-pages-soft`, which all processes of the user share.
const MAX_PIPES: usize = 4;

/// The pipes that all connections share.
pub(super) struct Relay {
    /// A connection needs a permit to take or create a pipe.
    permits: Semaphore,
    empty_pipes: Mutex<Vec<SplicePipe>>,
}

impl Default for Relay {
    fn default() -> Self {
        Self { permits: Semaphore::new(MAX_PIPES), empty_pipes: Mutex::default() }
    }
}

impl Relay {
    /// Returns when both sides have stopped sending, or when one has failed. If only one stops, the other reads the end of
    /// the stream and can keep sending.
    pub(super) async fn run(&self, mut caller: TcpStream, mut endpoint: TcpStream) -> io::Result<()> {
        let (from_caller, to_caller) = caller.split();
        let (from_endpoint, to_endpoint) = endpoint.split();

        tokio::try_join!(self.forward(from_caller, to_endpoint), self.forward(from_endpoint, to_caller))?;
        Ok(())
    }

    async fn forward(&self, mut from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
        let mut buffer = Vec::<u8>::with_capacity(BUFFER_BYTES);

        loop {
            buffer.clear();
            let mut len = from.read_buf(&mut buffer).await?;
            if len == 0 {
                return to.shutdown().await;
            }
            to.write_all(&buffer).await?;

            while len >= BUFFER_BYTES {
                len = self.splice(from.as_ref(), to.as_ref()).await?;
            }
        }
    }

    /// Waits for data, and moves it through a pipe. Returns the number of bytes, which is 0 at the end of the stream and if
    /// no pipe can be used.
    async fn splice(&self, from: &TcpStream, to: &TcpStream) -> io::Result<usize> {
        loop {
            from.readable().await?;

            let Ok(permit) = self.permits.try_acquire() else { return Ok(0) };
            let reused = self.empty_pipes.lock().pop();
            let Ok(pipe) = reused.map_or_else(SplicePipe::new, Ok) else {
                // Continue with fewer pipes, instead of asking the kernel again after every buffer.
                permit.forget();
                return Ok(0);
            };

            let filled = from.try_io(Interest::READABLE, || pipe.fill(from));
            if let Ok(len) = filled {
                // After an error the pipe is closed, because another connection must never receive its data.
                drain(&pipe, to, len).await?;
            }
            self.empty_pipes.lock().push(pipe);

            match filled {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) if env::is_unavailable(&error) => return Ok(0),
                filled => return filled,
            }
        }
    }
}

async fn drain(pipe: &SplicePipe, to: &TcpStream, mut left: usize) -> io::Result<()> {
    while left > 0 {
        let written = to.async_io(Interest::WRITABLE, move || pipe.drain(to, left)).await?;
        left -= written;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    const TEST_TIMEOUT: Duration = Duration::from_secs(20);

    async fn socket_pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (near, listener.accept().await.unwrap().0)
    }

    /// The server echoes a large request only after the client has closed its sending side.
    async fn check_echo(relay: &Relay) {
        let (mut client, caller) = socket_pair().await;
        let (endpoint, mut server) = socket_pair().await;
        let request = (0..251).collect::<Vec<u8>>().repeat(20_000);
        let mut response = Vec::new();

        let ask = async {
            client.write_all(&request).await?;
            client.shutdown().await?;
            client.read_to_end(&mut response).await
        };
        let echo = async {
            let mut received = Vec::new();
            server.read_to_end(&mut received).await?;
            server.write_all(&received).await?;
            server.shutdown().await
        };
        let all = async { tokio::try_join!(ask, echo, relay.run(caller, endpoint)) };
        timeout(TEST_TIMEOUT, all).await.unwrap().unwrap();

        assert!(response == request, "the {} bytes of the response differ", response.len());
    }

    #[tokio::test]
    async fn large_transfers_arrive_unchanged_after_a_half_close() {
        let relay = Relay::default();
        check_echo(&relay).await;

        let has_pipes = SplicePipe::new().is_ok();
        assert_eq!(relay.empty_pipes.lock().is_empty(), !has_pipes);
        assert_eq!(relay.permits.available_permits(), if has_pipes { MAX_PIPES } else { 0 });
    }

    #[tokio::test]
    async fn data_is_copied_while_all_pipes_are_in_use() {
        let relay = Relay { permits: Semaphore::new(0), ..Relay::default() };
        check_echo(&relay).await;

        assert!(relay.empty_pipes.lock().is_empty());
    }

    #[tokio::test]
    async fn the_data_of_a_failed_connection_reaches_no_other() {
        let relay = Relay::default();
        let (mut client, caller) = socket_pair().await;
        let (mut endpoint, _server) = socket_pair().await;
        client.write_all(b"secret").await.unwrap();
        endpoint.shutdown().await.unwrap();

        let spliced = timeout(TEST_TIMEOUT, relay.splice(&caller, &endpoint)).await.unwrap();
        assert_eq!(spliced.is_err(), SplicePipe::new().is_ok());

        check_echo(&relay).await;
    }
}
