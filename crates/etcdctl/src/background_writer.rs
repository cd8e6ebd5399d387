//! Writes a download on another thread, so that receiving continues while the disk works.

use std::io;

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, spawn_blocking};

/// Pieces are passed on in batches of this size, because waking the thread for each would cost more than its write.
const BATCH_BYTES: usize = 512 << 10;
/// The number of batches that may wait for the disk.
const QUEUED_BATCHES: usize = 16;

pub struct BackgroundWriter {
    batch: Vec<Bytes>,
    batch_bytes: usize,
    queue: mpsc::Sender<Vec<Bytes>>,
    thread: JoinHandle<io::Result<()>>,
}

impl BackgroundWriter {
    /// Passes each piece to `write`, until that fails.
    pub fn new(mut write: impl FnMut(&[u8]) -> io::Result<()> + Send + 'static) -> Self {
        let (queue, mut batches) = mpsc::channel::<Vec<Bytes>>(QUEUED_BATCHES);
        let thread = spawn_blocking(move || {
            while let Some(batch) = batches.blocking_recv() {
                batch.iter().try_for_each(|piece| write(piece))?;
            }
            Ok(())
        });

        Self { batch: Vec::new(), batch_bytes: 0, queue, thread }
    }

    /// Returns the error of an earlier piece, if there is one. The writer must then be dropped.
    pub async fn push(&mut self, piece: Bytes) -> io::Result<()> {
        self.batch_bytes += piece.len();
        self.batch.push(piece);
        if self.batch_bytes < BATCH_BYTES {
            return Ok(());
        }

        self.batch_bytes = 0;
        match self.queue.send(std::mem::take(&mut self.batch)).await {
            Ok(()) => Ok(()),
            Err(_) => Err((&mut self.thread).await?.expect_err("only an error ends the thread early")),
        }
    }

    /// Waits until all pieces are written.
    pub async fn finish(self) -> io::Result<()> {
        // If this fails, the thread returns the cause.
        let _ = self.queue.send(self.batch).await;
        drop(self.queue);

        self.thread.await?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECE_BYTES: usize = BATCH_BYTES / 2;
    const PIECES: u8 = 4 * QUEUED_BATCHES as u8 + 1;

    /// Writes numbered pieces, and returns the result with the numbers that were written.
    async fn write_until(failing: u8) -> (io::Result<()>, Vec<u8>) {
        let (sender, written) = std::sync::mpsc::channel();
        let mut writer = BackgroundWriter::new(move |piece| {
            if piece[0] == failing {
                return Err(io::ErrorKind::StorageFull.into());
            }
            sender.send(piece[0]).map_err(io::Error::other)
        });

        let copy = async {
            for number in 0..PIECES {
                writer.push(vec![number; PIECE_BYTES].into()).await?;
            }
            writer.finish().await
        };
        (copy.await, written.iter().collect())
    }

    #[tokio::test]
    async fn all_pieces_are_written_in_order() {
        let (result, written) = write_until(u8::MAX).await;
        result.unwrap();
        assert_eq!(written, Vec::from_iter(0..PIECES));
    }

    #[tokio::test]
    async fn a_failed_write_is_reported_and_is_the_last() {
        for failing in [0, PIECES - 2, PIECES - 1] {
            let (result, written) = write_until(failing).await;
            assert_eq!(result.unwrap_err().kind(), io::ErrorKind::StorageFull);
            assert_eq!(written, Vec::from_iter(0..failing));
        }
    }
}
