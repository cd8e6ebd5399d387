//! The physical limit of a write through a follower: its round trips and one fsync, without a server.
//!
//! The client's round trip is local. Two more cross a link: the proposal and the entry, and then the acknowledgement and
//! the commit index.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};

use super::members::{FSYNC_DELAY, PEER_DISTANCE};
use crate::compare::everyday::VALUE_BYTES;
use crate::compare::link::Link;
use crate::compare::median;
use crate::sync_delay::SyncDelay;

const WRITES: usize = 200;
const PAUSE: Duration = Duration::from_millis(2);

/// Returns the median time of an imitated write in microseconds. It uses a temporary file in `dir`.
pub(super) fn median_us(dir: &Path) -> anyhow::Result<f64> {
    // As in a WAL, the blocks have been written before, so that an fsync needs no journal commit.
    let path = dir.join(format!("control-{}", std::process::id()));
    let file = File::create(&path)?;
    file.write_all_at(&vec![0; WRITES * VALUE_BYTES], 0)?;
    file.sync_all()?;
    std::fs::remove_file(path)?;

    let link = Link::to(echo_once()?, PEER_DISTANCE)?;
    let (local, remote) = (connect(echo_once()?)?, connect(link.port)?);
    let (writer, syncs) = SyncDelay::control(|| Ok(spawn(move || write_all(&file, &local, &remote))))?;
    syncs.slow_down(FSYNC_DELAY);

    let times = writer.join().map_err(|_| anyhow!("the control's thread panicked"))??;
    median(&times).context("the control measured nothing")
}

fn write_all(file: &File, local: &TcpStream, remote: &TcpStream) -> io::Result<Vec<f64>> {
    let mut value = [1; VALUE_BYTES];
    let mut times = Vec::new();

    for number in 0..WRITES {
        sleep(PAUSE);
        let begun = Instant::now();
        for mut connection in [local, remote, remote] {
            connection.write_all(&value)?;
            connection.read_exact(&mut value)?;
        }
        file.write_all_at(&value, (number * VALUE_BYTES) as u64)?;
        file.sync_data()?;
        times.push(begun.elapsed().as_secs_f64() * 1e6);
    }
    Ok(times)
}

/// Returns a port that sends back the data of its first connection.
fn echo_once() -> io::Result<u16> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let port = listener.local_addr()?.port();
    spawn(move || {
        let (connection, _) = listener.accept()?;
        connection.set_nodelay(true)?;
        io::copy(&mut &connection, &mut &connection)
    });
    Ok(port)
}

fn connect(port: u16) -> io::Result<TcpStream> {
    let connection = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    connection.set_nodelay(true)?;
    Ok(connection)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_control_includes_two_delayed_round_trips_and_a_delayed_fsync() {
        assert!(median_us(&std::env::temp_dir()).unwrap() >= 3000.0);
    }
}
