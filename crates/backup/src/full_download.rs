//! Turns a stored full backup into a database file.
//!
//! The caller's thread downloads, decrypts and decompresses. Meanwhile, one other thread computes the checksum, and
//! another writes the file.

use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use env::pacing::Pacer;
use env::{Disk, File, OpenMode};
use futures_util::TryStreamExt as _;

use crate::ReplayError;
use crate::age::Opener;
use crate::background_writer::BackgroundWriter;
use crate::catalog::Stored;
use crate::full::{Unpack, UnpackError};
use crate::layout::{FullName, Name};
use crate::restore::{Damage, Event, RestoreError};
use crate::store::{Store, StoreError};

/// Downloads and unpacks a full backup to `file`. The inner error means that the backup itself is unusable. It is
/// returned only after a second download, because the first reply may have been at fault.
pub(crate) async fn download_full(
    store: &Store,
    full: &Stored<FullName>,
    disk: &Arc<dyn Disk>,
    file: &Path,
    notify: &mut dyn FnMut(Event<'_>),
) -> Result<Result<(), Damage>, RestoreError> {
    let mut attempt = async || match download_once(store, full, &**disk, file, notify).await? {
        Ok(()) => Ok(compare_with_name(disk, file, &full.name)?),
        damaged => Ok(damaged),
    };
    match attempt().await {
        Ok(Err(_)) => attempt().await,
        outcome => outcome,
    }
}

/// Checks that the database is the one that its name describes.
fn compare_with_name(
    disk: &Arc<dyn Disk>,
    file: &Path,
    name: &FullName,
) -> Result<Result<(), Damage>, ReplayError> {
    let options = backend::Options { read_only: true, ..backend::Options::default() };
    let backend = backend::Backend::open(disk.clone(), file, options)?;
    let (index, revision) = (backend.consistent_position().index, backend.committed_state().revision()?);

    if (index, revision) == (name.index, name.revision) {
        return Ok(Ok(()));
    }
    Ok(Err(Damage::Misplaced(format!("revision {revision} at log entry {index}"))))
}

async fn download_once(
    store: &Store,
    full: &Stored<FullName>,
    disk: &dyn Disk,
    file: &Path,
    notify: &mut dyn FnMut(Event<'_>),
) -> Result<Result<(), Damage>, RestoreError> {
    let failed = |source| RestoreError::Io { path: file.display().to_string(), source };
    let target = disk.open(file, OpenMode::Truncate(0o600)).map_err(failed)?;
    let appender = Appender { file: target.clone(), len: 0, pacer: Pacer::default() };
    let mut writer = BackgroundWriter::start("restore-write", appender).map_err(failed)?;
    let unpack = Unpack::new(&mut writer).map_err(failed)?;

    let outcome = download_into(unpack, store, full, notify).await;
    // A failed write, such as on a full disk, stops the unpacking too. It must not pass for a damaged backup.
    writer.finish().map_err(failed)?;

    match outcome {
        Ok(()) => Ok(Ok(target.sync_all().map_err(failed)?)),
        Err(Stopped::Missing(error)) => Ok(Err(error.into())),
        Err(Stopped::Unpack(error)) => Ok(Err(error.into())),
        Err(Stopped::Store(error)) => Err(error.into()),
    }
}

enum Stopped {
    Missing(StoreError),
    Store(StoreError),
    Unpack(UnpackError),
}

impl<E: Into<UnpackError>> From<E> for Stopped {
    fn from(error: E) -> Self {
        Self::Unpack(error.into())
    }
}

async fn download_into(
    mut unpack: Unpack<impl Write>,
    store: &Store,
    full: &Stored<FullName>,
    notify: &mut dyn FnMut(Event<'_>),
) -> Result<(), Stopped> {
    let mut opener = full.name.encrypted.then(|| Opener::new(store.identities()));
    let mut pieces = match store.stream(&Name::Full(full.name)).await {
        Ok(pieces) => pieces,
        Err(error) if error.is_missing() => return Err(Stopped::Missing(error)),
        Err(error) => return Err(Stopped::Store(error)),
    };

    let mut copied = 0;
    while let Some(piece) = pieces.try_next().await.map_err(Stopped::Store)? {
        copied += piece.len() as u64;
        let opened = match &mut opener {
            Some(opener) => Bytes::from(opener.push(&piece)?),
            None => piece,
        };
        unpack.push(&opened)?;
        notify(Event::Copied { bytes: copied, of: full.bytes });
    }

    if let Some(opener) = opener {
        unpack.push(&opener.finish()?)?;
    }
    unpack.finish()?;
    Ok(())
}

/// Gives the disk one piece while it copies the next into the page cache. Where [`File::write_out`] works, the
/// fsyncs of a member on the same disk therefore wait for one piece at most.
struct Appender {
    file: Arc<dyn File>,
    len: u64,
    pacer: Pacer,
}

impl Write for Appender {
    fn write(&mut self, piece: &[u8]) -> io::Result<usize> {
        self.file.write_at(piece, self.len)?;
        self.len += piece.len() as u64;

        self.pacer.pause();
        self.file.start_write_out()?;
        Ok(piece.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
