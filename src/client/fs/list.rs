//! Lists directories of any size, page by page.

use crate::client::Client;
use crate::error::unexpected_response;
use crate::options::ListOptions;
use crate::report::{Listing, Page};
use dfs_core::error::Result;
use dfs_core::limits::PAGE_ENTRIES_MAX;
use dfs_core::types::{DfsPath, DirTag, Name};

/// A directory listing that fetches one page per call, without reading ahead. Created by
/// [`Client::list`].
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
}

impl Pages {
    /// Fetches the next page of at most `limits::PAGE_ENTRIES_MAX` entries; `None` after the last
    /// page. Even an empty directory yields one page, which carries its version.
    ///
    /// # Errors
    /// As for [`Client::list_page`]. A failed call can be repeated.
    pub async fn next_page(&mut self) -> Result<Option<Page>> {
        if self.ended {
            return Ok(None);
        }
        let limit = self.remaining.min(PAGE_ENTRIES_MAX as u64);
        let request = self.client.list_page(
            &self.path,
            self.after.as_ref(),
            u32::try_from(limit).unwrap_or(u32::MAX),
            None,
            &self.options,
        );
        let page = request
            .await?
            .ok_or_else(|| unexpected_response("a listing").at(&self.path))?;
        self.advance(&page)?;
        Ok(Some(page))
    }

    fn advance(&mut self, page: &Page) -> Result<()> {
        let first = *self.first_tag.get_or_insert(page.dir);
        self.changed |= first != page.dir;
        self.remaining = self.remaining.saturating_sub(page.entries.len() as u64);
        let last = page.entries.last().map(|(name, _)| name.clone());
        if page.more && (last.is_none() || last <= self.after) {
            // The cursor did not advance, so the listing would never end.
            return Err(unexpected_response("names after the cursor").at(&self.path));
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

impl Client {
    /// Starts a paged listing of a directory of any size. Sends no request until the first page is
    /// fetched.
    pub fn list(&self, path: &DfsPath, options: ListOptions) -> Pages {
        Pages {
            client: self.clone(),
            path: path.clone(),
            after: options.after.clone(),
            remaining: options.limit.unwrap_or(u64::MAX).max(1),
            options,
            first_tag: None,
            changed: false,
            ended: false,
            truncated_after: None,
        }
    }

    /// Reads a whole listing, up to the limit in `options`, into memory. Fails like
    /// [`Client::list_page`].
    pub async fn list_all(&self, path: &DfsPath, options: ListOptions) -> Result<Listing> {
        let mut pages = self.list(path, options);
        let (mut dir, mut entries) = (None, Vec::new());
        while let Some(page) = pages.next_page().await? {
            dir = Some(page.dir);
            entries.extend(page.entries);
        }
        Ok(Listing {
            dir: dir.expect("even an empty directory has one page"),
            one_point_in_time: pages.one_point_in_time(),
            entries,
            next: pages.next(),
        })
    }
}
