//! Pairs the local names of one directory with the pages of its remote walk.

use crate::client::Client;
use crate::fs::walk::{TreeWalk, WalkOptions};
use crate::local::names;
use crate::sync::compare::{Paired, Period, merge};
use dfs_core::error::{Reason, Result};
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{DfsPath, FileId, Kind, Name};
use dfs_proto::EntryInfo;
use std::collections::VecDeque;
use std::ffi::OsString;
use tokio::time::Instant;

/// The part of both listings that is still to be compared. The default is empty.
#[derive(Default)]
pub(super) struct Listings {
    /// All remaining local names, sorted.
    pub(super) local: VecDeque<OsString>,
    page: VecDeque<(OsString, EntryInfo)>,
    /// From the start of the sync until `page` was read, by the clock of the node that read it.
    pub(super) period: Period,
    /// `None` after the last page.
    remote: Option<RemoteDir>,
}

struct RemoteDir {
    walk: TreeWalk,
    id: FileId,
    /// When the sync began.
    started: Instant,
}

impl Listings {
    /// Starts with the first page of the remote directory `id`, and without local names.
    pub(super) async fn of_remote(
        client: &Client,
        path: DfsPath,
        id: FileId,
        started: Instant,
    ) -> Result<Listings> {
        let options = WalkOptions {
            attrs: true,
            on_demand: true,
            ..WalkOptions::default()
        };
        let walk = client.fs().walk(&path, options);
        let mut listings = Listings {
            remote: Some(RemoteDir { walk, id, started }),
            ..Listings::default()
        };
        listings.fill().await?;
        Ok(listings)
    }

    /// Returns the next names, as many as one request can change.
    ///
    /// # Errors
    /// That of the listing; `conflict` if the remote directory was replaced.
    pub(super) async fn next_batch(&mut self) -> Result<Vec<Paired<EntryInfo>>> {
        self.fill().await?;
        let pairs = merge(&mut self.local, &mut self.page, self.remote.is_none());
        Ok(pairs.take(BATCH_ITEMS_MAX).collect())
    }

    pub(super) fn has_ended(&self) -> bool {
        self.local.is_empty() && self.page.is_empty() && self.remote.is_none()
    }

    /// Fetches the next page if the current one is used up.
    async fn fill(&mut self) -> Result<()> {
        let Some(mut remote) = self.remote.take_if(|_| self.page.is_empty()) else {
            return Ok(());
        };
        let elapsed = remote.started.elapsed();
        let page = remote.walk.read_page().await?;
        if page.dir.id != remote.id {
            return Err(Reason::DirReplaced.at(remote.walk.dir()));
        }
        self.period = Period::until(page.time, elapsed);
        let entries = page.entries.into_iter();
        let entries = entries.filter(|(_, info)| info.kind() != Kind::DeleteMarker);
        let local = |name: Name| names::to_local(name.as_str()).into_owned();
        self.page = entries.map(|(name, info)| (local(name), info)).collect();
        self.remote = page.more.then_some(remote);
        Ok(())
    }
}
