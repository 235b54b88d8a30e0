//! Lists directories of any size, page by page.

use crate::api::error::invalid_response;
use crate::api::options::ListOptions;
use crate::api::report::{Listing, Page};
use crate::client::{Client, Fs};
use dfs_core::error::Result;
use dfs_core::limits::PAGE_ENTRIES_MAX;
use dfs_core::types::{DfsPath, DirTag, Name};
use dfs_proto::watch::Cursor;
use futures::future::BoxFuture;

/// A directory listing that fetches one page per call, without reading ahead. Created by
/// [`Fs::list`].
pub struct Pages {
    client: Client,
    path: DfsPath,
    options: ListOptions,
    after: Option<Name>,
    /// Entries that the limit still allows.
    remaining: u64,
    /// The directory's identity and version at the first page.
    first_tag: Option<DirTag>,
    changed: bool,
    ended: bool,
    /// The last name returned, if the limit truncated the listing.
    truncated_after: Option<Name>,
    /// Set while the first page is to bring a cursor; true if it must cover the subdirectories.
    wants_cursor: Option<bool>,
    cursor: Option<Cursor>,
    /// The validator that came with the cursor.
    validator: Option<DirTag>,
}

impl Pages {
    /// Has the first page bring the [`cursor`](Self::cursor) from which to watch the directory.
    /// With `recursive`, it covers all shards below the directory. Without, it does so only if they
    /// are few and respond at once.
    pub fn with_cursor(mut self, recursive: bool) -> Pages {
        self.wants_cursor = Some(recursive);
        self
    }

    /// Returns the cursor at which the first page was read. A watch from it delivers every change
    /// that this listing, or a later one of a subdirectory, does not show. It may also deliver
    /// changes that a later page shows, unless the listing is
    /// [`one_point_in_time`](Self::one_point_in_time).
    ///
    /// `None` if it was not asked for, if a shard below the directory did not respond, or if a stale
    /// or bounded listing has shards below it.
    pub fn cursor(&self) -> Option<&Cursor> {
        self.cursor.as_ref()
    }

    /// Returns the tag for [`Fs::is_listing_current`]; `None` unless the listing is
    /// [`one_point_in_time`](Self::one_point_in_time). It covers the attributes of subdirectories
    /// only [`with_cursor`](Self::with_cursor), and if there is no shard below the directory.
    pub fn validator(&self) -> Option<DirTag> {
        self.validator.or(self.first_tag).filter(|_| !self.changed)
    }

    /// Reads the remaining pages into memory. Fails like [`Fs::list_page`].
    pub async fn all(mut self) -> Result<Listing> {
        let mut entries = Vec::new();
        let mut dir = self.first_tag;
        while let Some(page) = self.next_page().await? {
            dir = Some(page.dir);
            entries.extend(page.entries);
        }
        Ok(Listing {
            dir: dir.expect("even an empty directory has one page"),
            one_point_in_time: self.one_point_in_time(),
            entries,
            next: self.next(),
            validator: self.validator(),
            cursor: self.cursor,
        })
    }

    /// Fetches the next page of at most `limits::PAGE_ENTRIES_MAX` entries; `None` after the last
    /// page. Even an empty directory yields one page, which carries its version.
    ///
    /// # Errors
    /// As for [`Fs::list_page`]. A failed call can be repeated.
    pub fn next_page(&mut self) -> BoxFuture<'_, Result<Option<Page>>> {
        Box::pin(async move {
            if self.ended {
                return Ok(None);
            }
            let limit = self.remaining.min(PAGE_ENTRIES_MAX as u64);
            let limit = u32::try_from(limit).unwrap_or(u32::MAX);
            let after = self.after.as_ref();
            let client = &self.client;
            let path = &self.path;
            let options = &self.options;
            let mut page = match self.wants_cursor {
                Some(recursive) => {
                    let request = client
                        .fs()
                        .list_page_with_cursor(path, after, limit, options, recursive);
                    let (page, validator, cursor) = Box::pin(request).await?;
                    self.validator = Some(validator);
                    self.cursor = cursor;
                    self.wants_cursor = None;
                    page
                }
                None => (client
                    .fs()
                    .list_page(path, after, limit, None, options)
                    .await?)
                    .ok_or_else(|| invalid_response("a listing").at(path))?,
            };
            if page.dir.is_unversioned() {
                self.add_version(&mut page).await;
            }
            self.advance(&page)?;
            Ok(Some(page))
        })
    }

    /// Gives a page of a divided directory the version from before the first page. The listing is one
    /// point in time if all ranges together still have that version after the last.
    async fn add_version(&mut self, page: &mut Page) {
        let known = self
            .validator
            .filter(|it| it.id == page.dir.id && !it.is_unversioned());
        let Some(known) = known else {
            self.changed = true;
            return;
        };
        page.dir = known;
        if !page.more || page.entries.len() as u64 >= self.remaining {
            let options = ListOptions {
                attrs: false,
                ..self.options.clone()
            };
            let is_current = self
                .client
                .fs()
                .is_listing_current(&self.path, known, &options);
            self.changed |= Box::pin(is_current).await != Ok(true);
        }
    }

    fn advance(&mut self, page: &Page) -> Result<()> {
        let first = *self.first_tag.get_or_insert(page.dir);
        self.changed |= first != page.dir;
        self.remaining = self.remaining.saturating_sub(page.entries.len() as u64);
        let last = page.entries.last().map(|(name, _)| name.clone());
        if page.more && (last.is_none() || last <= self.after) {
            // The cursor did not advance, so the listing would never end.
            return Err(invalid_response("names after the cursor").at(&self.path));
        }
        self.after = last.or(self.after.take());
        if !page.more {
            self.ended = true;
        } else if self.remaining == 0 {
            self.ended = true;
            self.truncated_after = self.after.clone();
        }
        Ok(())
    }

    /// Returns true if all pages so far came from one version of one directory.
    pub fn one_point_in_time(&self) -> bool {
        !self.changed
    }

    /// Returns the name to pass as `ListOptions::after` to continue, if the limit truncated the
    /// listing.
    pub fn next(&self) -> Option<Name> {
        self.truncated_after.clone()
    }
}

impl Fs<'_> {
    /// Starts a paged listing of a directory of any size. Sends no request until the first page is
    /// fetched.
    pub fn list(self, path: &DfsPath, options: ListOptions) -> Pages {
        Pages {
            client: self.client.clone(),
            path: path.clone(),
            after: options.after.clone(),
            remaining: options.limit.unwrap_or(u64::MAX).max(1),
            options,
            first_tag: None,
            changed: false,
            ended: false,
            truncated_after: None,
            wants_cursor: None,
            cursor: None,
            validator: None,
        }
    }

    /// Returns whether a listing of the directory with the tag `known` is still current, in one
    /// small request. Permissions are checked as for a listing. With `options.attrs` the result is
    /// false unless the tag covers the attributes of all subdirectories; see [`Pages::validator`].
    /// Fails like [`Fs::list_page`], which can also validate and list in one request.
    pub async fn is_listing_current(
        self,
        path: &DfsPath,
        known: DirTag,
        options: &ListOptions,
    ) -> Result<bool> {
        let page = self.list_page(path, None, 1, Some(known), options).await?;
        Ok(page.is_none())
    }
}
