//! Finds the newest valid meta page, and initialises new files.

use std::io;

use env::File;
use thiserror::Error;

use crate::format::{FLAG_LEAF, MIN_PAGE_SIZE, Meta, MetaError, PageHeader, Seal, freelist_image};

/// The reason why no valid meta page was found.
#[derive(Debug, Error)]
pub(crate) enum MetaReadError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Meta(#[from] MetaError),
}

/// A function that fills a buffer from an offset. It may read fewer bytes only at the end of the file.
pub(crate) type ReadAt<'a> = &'a mut dyn FnMut(&mut [u8], u64) -> io::Result<usize>;

/// Returns the valid meta page with the higher transaction id, and its seal.
///
/// The page size is read from meta page 0. If that page is corrupt, every possible page size is tried to find meta page
/// 1.
pub(crate) fn choose_meta(read: ReadAt<'_>) -> Result<(Meta, Seal), MetaReadError> {
    let first = meta_at(read, 0)?;
    let second = match first {
        Ok((first, _)) => meta_at(read, u64::from(first.page_size))?,
        Err(_) => search_second(read)?,
    };
    let second = second.and_then(|second| match first {
        Ok((first, _)) if first.page_size != second.0.page_size => Err(MetaError::NotADatabase),
        _ => Ok(second),
    });
    match (first, second) {
        (Ok(first), Ok(second)) => Ok(if second.0.txid > first.0.txid { second } else { first }),
        (Ok(meta), Err(_)) | (Err(_), Ok(meta)) => Ok(meta),
        (Err(error), Err(_)) => Err(error.into()),
    }
}

fn search_second(read: ReadAt<'_>) -> io::Result<Result<(Meta, Seal), MetaError>> {
    for shift in 0..=14 {
        let offset = (MIN_PAGE_SIZE as u64) << shift;
        if let Ok((meta, seal)) = meta_at(read, offset)?
            && u64::from(meta.page_size) == offset
        {
            return Ok(Ok((meta, seal)));
        }
    }
    Ok(Err(MetaError::NotADatabase))
}

fn meta_at(read: ReadAt<'_>, offset: u64) -> io::Result<Result<(Meta, Seal), MetaError>> {
    let mut page = [0; MIN_PAGE_SIZE];
    let count = read(&mut page, offset)?;
    Ok(Meta::parse(&page[..count]).map(|meta| (meta, Seal::parse(&page[..count]))))
}

/// Returns whether the file has never been initialised: it is empty, or [`initialize`] was interrupted before it wrote
/// the meta pages.
pub(crate) fn is_uninitialized(file: &dyn File, page_size: u32) -> io::Result<bool> {
    let len = file.len()?;
    if len > 4 * u64::from(page_size) {
        return Ok(false);
    }
    let mut metas = vec![0; 2 * page_size as usize];
    let count = file.read_at(&mut metas, 0)?;
    Ok(metas[..count].iter().all(|byte| *byte == 0))
}

/// Writes a new database: meta pages for transactions 0 and 1, an empty freelist and an empty root.
///
/// The meta pages are written last, after the other pages are durable. A crash therefore leaves either a complete
/// database, or a file without meta pages that the next open initialises again.
pub(crate) fn initialize(file: &dyn File, page_size: u32, sync: bool) -> io::Result<()> {
    let size = page_size as usize;
    let mut body = freelist_image(&[], 2, 1, size);
    body.resize(2 * size, 0);
    PageHeader { id: 3, flags: FLAG_LEAF, count: 0, overflow: 0 }.write(&mut body[size..]);
    let meta = Meta { page_size, root: 3, root_sequence: 0, freelist: 2, high_water: 4, txid: 0 };
    let mut metas = meta.page(0);
    metas.extend(Meta { txid: 1, ..meta }.page(1));

    file.write_at(&body, 2 * u64::from(page_size))?;
    if sync {
        file.sync_data()?;
    }
    file.write_at(&metas, 0)?;
    if sync {
        file.sync_data()?;
    }
    Ok(())
}
