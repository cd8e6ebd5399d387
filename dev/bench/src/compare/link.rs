//! Forwards connections on the loopback interface with a given delay.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::mpsc::sync_channel;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

const READ_BYTES: usize = 64 << 10;
const READS_IN_FLIGHT: usize = 1024;

/// A port that leads to another one. It is closed on drop.
pub(super) struct Link {
    listener: TcpListener,
    pub port: u16,
}

impl Link {
    pub fn to(target: u16, one_way: Duration) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let accepting = listener.try_clone()?;
        spawn(move || {
            while let Ok((near, _)) = accepting.accept() {
                // A failure closes the connection, and the member connects again.
                let _ = TcpStream::connect((Ipv4Addr::LOCALHOST, target)).and_then(|far| {
                    forward(near.try_clone()?, far.try_clone()?, one_way)?;
                    forward(far, near, one_way)
                });
            }
        });
        Ok(Self { port: listener.local_addr()?.port(), listener })
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        let _ = rustix::net::shutdown(&self.listener, rustix::net::Shutdown::Both);
    }
}

/// Reads and writes on separate threads, so that the delay of one message does not add to that of the next.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, in_flight) = sync_channel(READS_IN_FLIGHT);

    spawn(move || {
        let mut buffer = vec![0; READ_BYTES];
        while let Ok(count @ 1..) = from.read(&mut buffer) {
            if sender.send((Instant::now() + delay, buffer[..count].to_vec())).is_err() {
                break;
            }
        }
    });
    spawn(move || {
        for (due, bytes) in in_flight {
            sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Write);
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_and_its_end_arrive_in_both_directions() -> io::Result<()> {
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let link = Link::to(server.local_addr()?.port(), Duration::from_micros(500))?;
        let near = TcpStream::connect((Ipv4Addr::LOCALHOST, link.port))?;
        let (far, _) = server.accept()?;

        for (mut from, to) in [(&near, &far), (&far, &near)] {
            from.write_all(b"message")?;
            from.shutdown(Shutdown::Write)?;
            assert_eq!(io::read_to_string(to)?, "message");
        }
        Ok(())
    }
}
