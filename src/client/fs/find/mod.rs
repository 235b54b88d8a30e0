//! Searches a tree for the entries that match a filter, in the order of a walk.
//!
//! - `shards`: has the shards evaluate the filter, several at a time
//! - `listings`: evaluates it in the client, for snapshots
//! - `step`: what both return

mod listings;
mod shards;
mod step;
#[cfg(test)]
mod tests;

pub use step::FindStep;

use crate::client::{Client, Fs};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{Name, ReadLevel};
use dfs_proto::{FindRequest, Matcher};
use futures::future::BoxFuture;
use listings::ListingSearch;
use shards::ShardSearch;
use std::sync::Arc;

/// A search of the tree below a directory. Created by [`Fs::find`]. Dropping it cancels its
/// requests. It is not a point-in-time view: each page is read at an instant of its own.
pub struct Search {
    client: Client,
    request: FindRequest,
    level: ReadLevel,
    matcher: Arc<Matcher>,
    source: Source,
    scanned: u64,
}

enum Source {
    Shards(Box<ShardSearch>),
    Listings(Box<ListingSearch>),
    Ended,
}

impl Fs<'_> {
    /// Starts a search of everything below `request.dir`, in all shards. If that is a file, only
    /// the file is tested. Follows no links, and sends no request before the first step.
    /// `request.limit` sets only the size of the pages.
    ///
    /// # Errors
    /// `usage` for a bad pattern.
    pub fn find(self, request: FindRequest, level: ReadLevel) -> Result<Search> {
        let matcher = Arc::new(request.filter.compile()?);
        let source = if request.dir.is_snapshot_path() {
            Source::Listings(ListingSearch::new(self.client, &request, level, &matcher).into())
        } else {
            Source::Shards(ShardSearch::new(self.client, &request, level, &matcher).into())
        };
        Ok(Search {
            client: self.client.clone(),
            request,
            level,
            matcher,
            source,
            scanned: 0,
        })
    }
}

impl Search {
    /// Returns the next step, or `None` at the end. A subdirectory that was removed meanwhile counts
    /// as empty.
    ///
    /// # Errors
    /// Those of listing the top directory, and any other that is not a [`FindStep::Failed`]. An
    /// error ends the search.
    pub fn try_next(&mut self) -> BoxFuture<'_, Result<Option<FindStep>>> {
        Box::pin(async move {
            let step = match &mut self.source {
                Source::Shards(search) => search.next(&mut self.scanned).await,
                Source::Listings(search) => search.next(&mut self.scanned).await,
                Source::Ended => Ok(None),
            };
            let Err(error) = step else {
                return step;
            };
            self.source = Source::Ended;
            if self.scanned == 0 && matches!(error.reason, Some(Reason::NotDir { .. })) {
                return Box::pin(self.test_file()).await;
            }
            Err(error.at(&self.request.dir))
        })
    }

    /// Returns the number of entries that were read so far.
    pub fn scanned(&self) -> u64 {
        self.scanned
    }

    async fn test_file(&mut self) -> Result<Option<FindStep>> {
        let path = &self.request.dir;
        let info = self.client.fs().stat(path, self.level).await?;
        self.scanned = 1;
        let name = path.name();
        let is_match = self
            .matcher
            .matches(name.as_ref().map_or("", Name::as_str), &info);
        Ok(is_match.then(|| FindStep::Match(path.clone(), info)))
    }
}
