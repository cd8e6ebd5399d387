//! Lists the objects of an archive in ascending order of their paths, up to a limit.

use futures_util::TryStreamExt as _;
use object_store::ObjectMeta;
use object_store::list::{PaginatedListOptions, PaginatedListStore};

use super::requests::RequestKind;
use super::{Store, StoreError, directory};
use crate::layout::Name;
use crate::{Catalog, Moment};

/// The most objects that S3 and Google Cloud Storage return for one request.
const PAGE_OBJECTS: usize = 1000;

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
            (Some(pages), _) => self.list_pages(pages.as_ref(), &selection, limit).await,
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
        pages: &dyn PaginatedListStore,
        selection: &Selection,
        limit: usize,
    ) -> object_store::Result<Vec<Listed>> {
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
        let mut options = PaginatedListOptions {
            offset: (selection.after >= selection.prefix && !selection.after.is_empty())
                .then(|| key(&selection.after)),
            max_keys: (limit < PAGE_OBJECTS).then_some(limit),
            ..PaginatedListOptions::default()
        };
        let mut listed = Vec::new();
        while listed.len() < limit {
            let prefix = Some(prefix.as_str()).filter(|prefix| !prefix.is_empty());
            let page = pages.list_paginated(prefix, options.clone()).await?;
            // Some servers ignore the requested start offset, so filter the results here as well. Request any further
            // pages without a size limit, because many of their objects may be filtered out too.
            listed.extend(page.result.objects.iter().filter_map(|found| self.listed(found, selection)));
            options.max_keys = None;
            options.page_token = page.page_token.filter(|token| !token.is_empty());
            if options.page_token.is_none() {
                break;
            }
        }
        Ok(listed)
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
