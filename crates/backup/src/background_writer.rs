//! Moves a slow writer, such as a hasher or a file, to a thread of its own.

use std::io::{self, Write};
use std::thread::{self, JoinHandle};

use crossbeam_channel::{Receiver, Sender, unbounded};

const BUFFER_BYTES: usize = 1 << 20;
/// The number of buffers by which the caller may be ahead of the thread.
const BUFFERS: usize = 4;

/// Passes its input to a `W` on another thread, in pieces of 1 MiB. Only [`BackgroundWriter::finish`] waits for them.
pub(crate) struct BackgroundWriter<W> {
    filling: Vec<u8>,
    filled: Sender<Vec<u8>>,
    emptied: Receiver<Vec<u8>>,
    thread: JoinHandle<io::Result<W>>,
}

impl<W: Write + Send + 'static> BackgroundWriter<W> {
    /// `writer` must not panic. In a member, a panic outside the backup's own threads aborts the process.
    pub(crate) fn start(thread_name: &str, mut writer: W) -> io::Result<Self> {
        let (filled, to_write) = unbounded::<Vec<u8>>();
        let (written, emptied) = unbounded();
        for _ in 0..BUFFERS {
            written.send(Vec::new()).expect("the receiver is in scope");
        }

        let thread = thread::Builder::new().name(thread_name.to_owned()).spawn(move || {
            for mut buffer in to_write {
                writer.write_all(&buffer)?;
                buffer.clear();
                // After the last piece, the caller takes no buffers back.
                let _ = written.send(buffer);
            }
            Ok(writer)
        })?;
        Ok(Self { filling: Vec::new(), filled, emptied, thread })
    }

    /// Waits until everything is written. Returns the writer, or the error that has stopped it.
    pub(crate) fn finish(self) -> io::Result<W> {
        // If the thread has stopped, joining it yields the reason.
        let _ = self.filled.send(self.filling);
        drop(self.filled);
        self.thread.join().expect("the writer does not panic")
    }
}

impl<W> Write for BackgroundWriter<W> {
    /// Fails soon after the thread has met an error. [`BackgroundWriter::finish`] then returns that error.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.filling.len() == BUFFER_BYTES {
            let stopped = || io::Error::from(io::ErrorKind::BrokenPipe);
            let empty = self.emptied.recv().map_err(|_| stopped())?;
            self.filled.send(std::mem::replace(&mut self.filling, empty)).map_err(|_| stopped())?;
        }

        let room = BUFFER_BYTES - self.filling.len();
        let count = bytes.len().min(room);
        self.filling.reserve_exact(room);
        self.filling.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_bytes_arrive_in_order() {
        for len in [0, 1, BUFFER_BYTES, (BUFFERS + 3) * BUFFER_BYTES + 5] {
            let input: Vec<u8> = (0..=250).cycle().take(len).collect();
            let mut writer = BackgroundWriter::start("test", Vec::new()).unwrap();
            input.chunks(300_001).try_for_each(|piece| writer.write_all(piece)).unwrap();

            assert!(writer.finish().unwrap() == input, "{len} bytes");
        }
    }

    #[test]
    fn an_error_stops_the_caller_and_is_returned_at_the_end() {
        for (len, is_stopped) in [(11, false), ((BUFFERS + 2) * BUFFER_BYTES, true)] {
            let mut writer = BackgroundWriter::start("test", io::Cursor::new([0; 10])).unwrap();

            assert_eq!(writer.write_all(&vec![1; len]).is_err(), is_stopped);
            assert_eq!(writer.finish().unwrap_err().kind(), io::ErrorKind::WriteZero);
        }
    }
}
