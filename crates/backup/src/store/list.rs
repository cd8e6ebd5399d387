//! Lists the objects of an archive in ascending order of their paths, up to a limit.
//!
//! Not every server lists in that order: Storj, for example, sorts by encrypted names. Starting such a listing after
//! a name, or ending it early, would miss objects, and a short result cannot show that. So both shortcuts are taken only
//! once the server has shown its [order](ListingOrder). Until then, a listing reads all pages of its prefix.

use std::collections::{BTreeMap, HashSet};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::TryStreamExt as _;
use object_store::ObjectMeta;
use object_store::list::PaginatedListOptions;

use super::error::Cause;
use super::open::Pages;
use super::requests::RequestKind;
use super::{Store, StoreError, directory};
use crate::layout::Name;
use crate::{Catalog, Moment};

/// How many objects in ascending order show that a server sorts. By chance, that happens once in 479 million times.
const CONVINCING_RUN: usize = 12;

/// What the listings so far have shown about the server's order.
#[derive(Debug, Default)]
pub(super) struct ListingOrder {
    has_ascended: AtomicBool,
    has_descended: AtomicBool,
}

impl ListingOrder {
    fn is_ascending(&self) -> bool {
        self.has_ascended.load(Relaxed) && !self.has_descended.load(Relaxed)
    }

    /// Learns from the next object of a listing.
    fn observe(&self, position: &mut Position, key: &str) {
        if key < position.last_key.as_str() {
            self.has_descended.store(true, Relaxed);
        }

        key.clone_into(&mut position.last_key);
        position.objects += 1;
        if position.objects == CONVINCING_RUN {
            self.has_ascended.store(true, Relaxed);
        }
    }
}

/// How far one sequence of pages has been read.
#[derive(Default)]
struct Position {
    /// The request for the next page.
    options: PaginatedListOptions,
    used_tokens: HashSet<String>,
    last_key: String,
    objects: usize,
}

impl Position {
    fn starting_after(offset: Option<String>) -> Self {
        Self {
            options: PaginatedListOptions { offset, ..PaginatedListOptions::default() },
            ..Self::default()
        }
    }
}

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The object's path within the archive.
    pub path: String,
    /// The object's size in bytes.
    pub bytes: u64,
    /// When it was written, by the clock of the object storage.
    pub written: Moment,
}

/// The paths that a listing asks for.
#[derive(Clone, Debug)]
pub(super) struct Selection {
    pub prefix: String,
    /// Only paths that sort after this one are listed. If it is empty, the listing starts at the beginning.
    pub after: String,
}

impl Selection {
    pub fn contains(&self, path: &str) -> bool {
        path.starts_with(&self.prefix) && path > self.after.as_str()
    }
}

impl Catalog {
    /// Builds a catalog from a listing.
    pub(crate) fn from_listed(objects: Vec<Listed>) -> Self {
        // Take the newest write time only from the archive's own objects. Unrelated files may have been copied here
        // with any date.
        let own = objects.iter().filter(|object| Name::parse(&object.path).is_some());
        let written = own.map(|object| object.written).max();

        let mut catalog = Self::new(objects.into_iter().map(|object| (object.path, object.bytes)));
        catalog.written = written;
        catalog
    }
}

impl Store {
    /// Lists the whole archive. Time and memory grow with the number of objects; see [`Self::list`].
    ///
    /// # Errors
    /// A request to the object storage failed.
    pub async fn catalog(&self) -> Result<Catalog, StoreError> {
        self.list("", None, usize::MAX).await.map(Catalog::from_listed)
    }

    /// The first `limit` objects, in ascending order, whose paths start with `prefix` and are greater than `after`. Both may
    /// end anywhere in a name. Fewer than `limit` results mean that there are no more. Foreign objects may be among them.
    ///
    /// Object storage needs one request for each 1,000 results. A directory has no order, so each call reads all names in the
    /// folders that can match, but keeps only `limit` of them in memory.
    ///
    /// # Errors
    /// A request to the object storage failed.
    pub async fn list(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Vec<Listed>, StoreError> {
        let selection = Selection { prefix: prefix.to_owned(), after: after.unwrap_or_default().to_owned() };
        self.count_local(RequestKind::List);
        let listed = match (&self.pages, &self.directory) {
            (Some(pages), _) => {
                let selection = &selection;
                let attempt = || async move {
                    let listed = self.list_pages(pages.as_ref(), selection, limit).await;
                    listed.map_err(self.failed("list", "its objects"))
                };
                return self.until_consistent(attempt).await;
            }
            (None, Some(root)) => directory::list(root.clone(), selection, limit).await,
            (None, None) => {
                let selected = |found| std::future::ready(Ok(self.listed(&found, &selection)));
                self.objects.list(None).try_filter_map(selected).try_collect().await
            }
        };
        let mut listed: Vec<Listed> = listed.map_err(self.failed("list", "its objects"))?;
        listed.sort_unstable_by(|one, other| one.path.cmp(&other.path));
        listed.truncate(limit);
        Ok(listed)
    }

    async fn list_pages(
        &self,
        pages: &dyn Pages,
        selection: &Selection,
        limit: usize,
    ) -> Result<Vec<Listed>, Cause> {
        let (prefix, offset) = self.keys_of(selection);
        let prefix = Some(prefix.as_str()).filter(|prefix| !prefix.is_empty());
        let mut position = Position::default();
        let mut smallest = BTreeMap::new();

        loop {
            let is_before_offset = offset.as_ref().is_some_and(|offset| position.last_key < *offset);
            if self.order.is_ascending() && is_before_offset && position.options.offset.is_none() {
                position = Position::starting_after(offset.clone());
            }

            let page = pages.list_paginated(prefix, position.options.clone()).await?;
            for found in &page.result.objects {
                self.order.observe(&mut position, found.location.as_ref());
                smallest.extend(self.listed(found, selection).map(|listed| (listed.path.clone(), listed)));
                if smallest.len() > limit {
                    smallest.pop_last();
                }
            }

            let is_ascending = self.order.is_ascending();
            match page.page_token.filter(|token| !token.is_empty()) {
                _ if !is_ascending && position.options.offset.is_some() => position = Position::default(),
                _ if is_ascending && smallest.len() == limit => break,
                None => break,
                Some(token) if position.used_tokens.contains(&token) => {
                    return Err(Cause::Contradicted("the listing repeats a page".to_owned()));
                }
                Some(token) => {
                    position.used_tokens.insert(token.clone());
                    position.options.page_token = Some(token);
                }
            }
        }
        Ok(smallest.into_values().collect())
    }

    /// Returns the prefix of the selected keys in the bucket, and the key after which they begin.
    fn keys_of(&self, selection: &Selection) -> (String, Option<String>) {
        let key = |path: &str| match self.prefix.as_ref() {
            "" => path.to_owned(),
            archive => format!("{archive}/{path}"),
        };

        let mut prefix = key(&selection.prefix);
        // Shorten the prefix if it is a complete object name. On Azure, `object_store` omits an object whose name
        // equals the prefix.
        if Name::parse(&selection.prefix).is_some() {
            prefix.pop();
        }

        let has_offset = selection.after >= selection.prefix && !selection.after.is_empty();
        (prefix, has_offset.then(|| key(&selection.after)))
    }

    fn listed(&self, found: &ObjectMeta, selection: &Selection) -> Option<Listed> {
        let path = match self.prefix.as_ref() {
            "" => found.location.as_ref(),
            archive => found.location.as_ref().strip_prefix(archive)?.strip_prefix('/')?,
        };
        let written = Moment(u64::try_from(found.last_modified.timestamp_millis()).unwrap_or_default());
        selection.contains(path).then(|| Listed { path: path.to_owned(), bytes: found.size, written })
    }
}
