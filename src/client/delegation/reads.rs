//! Answers reads from the cache, and fills it. A result of `None` tells the caller to send its own
//! request.

use super::demand::common_dir;
use super::footprint::Footprint;
use super::holder::Holder;
use super::state::State;
use super::tree::Tree;
use crate::api::error::is_transient;
use crate::download::prefetch::prefetch;
use crate::rpc::call::Destination;
use crate::rpc::component::Rpc;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, FileVersion, Name, ReadLevel, RouteKey};
use dfs_proto::call::client as call;
use dfs_proto::delegation::{DelegationMode, HolderId};
use dfs_proto::{ClientRequest, EntryInfo, Page, Resolved};
use std::slice::from_ref;
use std::time::Duration;

/// Entries that a lookup lists in advance. They cost about as much as a second round trip.
const LOOKUP_PAGE_ENTRIES: u32 = 512;

/// What the cache says about a read.
enum Lookup<T> {
    Hit(T),
    /// A delegation covers the paths, so the reply can be cached.
    Miss,
    Bypass,
}

/// A read in flight, whose reply may enter the cache.
struct Fill<'a> {
    holder: &'a Holder,
    number: u64,
    rpc: Rpc,
}

impl Fill<'_> {
    /// Calls `store` with the concurrent changes, unless the delegation has ended (rule 2).
    fn store(self, store: impl FnOnce(&mut Tree, &[Footprint])) {
        self.holder.locked(|state, now| {
            if let Some(concurrent) = state.end_read(self.number, now) {
                store(&mut state.tree, &concurrent);
            }
        });
    }
}

impl Drop for Fill<'_> {
    fn drop(&mut self) {
        self.holder
            .locked(|state, now| state.end_read(self.number, now));
    }
}

impl Holder {
    /// Stats a few paths at one point in time.
    pub(super) async fn cached_stat(
        &self,
        paths: &[DfsPath],
    ) -> Result<Option<Vec<Result<EntryInfo>>>> {
        let Some(last) = paths.last() else {
            return Ok(None);
        };
        let read = |state: &mut State, _| {
            let stat = |path| {
                Some(
                    state
                        .tree
                        .get(path)?
                        .cloned()
                        .ok_or_else(|| Reason::NoSuchEntry.at(path)),
                )
            };
            paths.iter().map(stat).collect::<Option<Vec<_>>>()
        };
        let mut found = self.look_up(paths, || self.dir_of(last), read).await;
        if matches!(found, Lookup::Miss) {
            Box::pin(self.list_siblings(last)).await?;
            found = self.peek(paths, read).unwrap_or(Lookup::Bypass);
        }
        match found {
            Lookup::Hit(infos) => Ok(Some(infos)),
            Lookup::Miss => Box::pin(self.fetch_stats(paths)).await.map(Some),
            Lookup::Bypass => Ok(None),
        }
    }

    /// Returns up to `limit` entries with their attributes.
    pub(super) async fn cached_list(
        &self,
        dir: &DfsPath,
        after: Option<&Name>,
        limit: u32,
    ) -> Result<Option<Page>> {
        let read = |state: &mut State, _| {
            // A listing also shows the attributes of subdirectories.
            if state.in_flight().any(|change| change.overlaps(dir)) {
                return None;
            }
            let (entries, more) = state.tree.list(dir, after, limit as usize)?;
            let time = self.rpc.env().clock.wall();
            Some(Page {
                dir: state.tree.dir(dir)?.tag(),
                entries,
                more,
                time,
            })
        };
        match self.look_up(from_ref(dir), || dir.clone(), read).await {
            Lookup::Hit(page) => Ok(Some(page)),
            Lookup::Miss => {
                self.drain_for(|change| change.overlaps(dir)).await?;
                let page = Box::pin(self.fetch_page(dir, after, limit)).await?;
                // The delegation has ended, and a subdirectory has become a shard.
                let is_partial =
                    |(_, info): &(Name, EntryInfo)| info.attrs().is_none() || info.lacks_ranges();
                Ok(page.filter(|page| !page.entries.iter().any(is_partial)))
            }
            Lookup::Bypass => Ok(None),
        }
    }

    /// Resolves a version of a file; `None`: the current one.
    pub(super) async fn cached_resolve(
        &self,
        path: &DfsPath,
        version: Option<FileVersion>,
    ) -> Result<Option<Resolved>> {
        let Some((dir, name)) = path.parent().zip(path.name()) else {
            return Ok(None);
        };
        let read = |state: &mut State, now| {
            let resolved = state.tree.resolve(path, now)?;
            state.tree.set_last_opened(&dir, name.clone());
            Some(resolved).filter(|it| version.is_none_or(|version| version == it.file.version))
        };
        match self.look_up(from_ref(path), || dir.clone(), read).await {
            Lookup::Hit(resolved) => Ok(Some(resolved)),
            Lookup::Miss if version.is_none() => {
                Box::pin(self.fetch_files(path, &dir, name)).await.map(Some)
            }
            Lookup::Miss | Lookup::Bypass => Ok(None),
        }
    }

    /// Waits for the queued changes that a request could see (rule 3). Returns the id that keeps it
    /// from recalling the client's own delegations.
    pub(super) async fn prepare_read(&self, request: &ClientRequest) -> Result<Option<HolderId>> {
        use ClientRequest as R;
        match request {
            _ if !self.options.write_behind => {}
            R::StatMany { paths, .. } => {
                self.drain_for(|change| paths.iter().any(|path| change.overlaps(path)))
                    .await?
            }
            R::Resolve { files, .. } => {
                self.drain_for(|change| files.iter().any(|(path, _)| change.overlaps(path)))
                    .await?
            }
            R::Stat { path, .. } | R::List { path, .. } | R::Xattrs { path, .. } => {
                self.drain_for(|change| change.overlaps(path)).await?;
            }
            R::Policy { path, .. } => {
                self.drain_for(|change| path.is_at_or_below(&change.path))
                    .await?
            }
            // These read no names.
            R::Extents { .. }
            | R::Pin { .. }
            | R::Known(_)
            | R::Confirm { .. }
            | R::Chunks(_)
            | R::Staged { .. }
            | R::LocateChunks { .. }
            | R::Account(_)
            | R::Accounts => {}
            _ => self.drain_for(|_| true).await?,
        }
        Ok(self.reader_id())
    }

    /// Returns the directory whose delegation would cover a path that may be a file.
    pub(super) fn dir_of(&self, path: &DfsPath) -> DfsPath {
        path.parent()
            .filter(|_| *path != self.options.root)
            .unwrap_or_else(|| path.clone())
    }

    /// Like [`peek`](Self::peek), but counts the read, and asks for a delegation of `dir` if that is due.
    async fn look_up<T>(
        &self,
        paths: &[DfsPath],
        dir: impl FnOnce() -> DfsPath,
        read: impl Fn(&mut State, Duration) -> Option<T> + Copy,
    ) -> Lookup<T> {
        let mut found = self.peek(paths, read);
        if found.is_none() && !paths.iter().any(DfsPath::is_snapshot_path) {
            self.revalidate(&paths[0]).await;
            found = self.peek(paths, read);
            if found.is_none() {
                self.count_request(&dir(), DelegationMode::Read);
            }
        }
        self.locked(|state, _| match found {
            Some(Lookup::Hit(_)) => state.stats.hits += 1,
            _ => state.stats.misses += 1,
        });
        found.unwrap_or(Lookup::Bypass)
    }

    /// Calls `read` if the cached entries of these paths are current (rule 1). `None`: no live lease
    /// covers them.
    fn peek<T>(
        &self,
        paths: &[DfsPath],
        read: impl Fn(&mut State, Duration) -> Option<T>,
    ) -> Option<Lookup<T>> {
        self.locked(|state, now| {
            state.leases.use_for(paths, DelegationMode::Read, now)?;
            if state
                .in_flight()
                .any(|change| paths.iter().any(|path| change.affects(path)))
            {
                return Some(Lookup::Bypass);
            }
            Some(read(state, now).map_or(Lookup::Miss, Lookup::Hit))
        })
    }

    /// Lists the next page of the directory of an unknown name, which also tells the free names.
    async fn list_siblings(&self, path: &DfsPath) -> Result<()> {
        let next = self.locked(|state, now| {
            let dir = path.parent().filter(|_| state.tree.get(path).is_none())?;
            state.leases.use_for([&dir], DelegationMode::Read, now)?;
            Some((state.tree.next_page(&dir, &path.name()?)?, dir))
        });
        let Some((after, dir)) = next else {
            return Ok(());
        };
        self.drain_for(|change| dir.is_at_or_below(&change.path))
            .await?;
        match self
            .fetch_page(&dir, after.as_ref(), LOOKUP_PAGE_ENTRIES)
            .await
        {
            Err(error) if is_transient(&error) => Err(error),
            _ => Ok(()),
        }
    }

    async fn fetch_page(
        &self,
        dir: &DfsPath,
        after: Option<&Name>,
        limit: u32,
    ) -> Result<Option<Page>> {
        let request = call::List {
            path: dir.clone(),
            after: after.cloned(),
            limit,
            attrs: true,
            known: None,
        };
        let fill = self.begin_fill(dir);
        let page = fill
            .rpc
            .call(Destination::Path(RouteKey::page(dir, after)), request)
            .await;
        fill.store(|tree, concurrent| match &page {
            Ok(Some(page)) => tree.set_page(dir, after, page, concurrent),
            _ => tree.set_unlistable(dir),
        });
        page.map_err(|error| error.at(dir))
    }

    async fn fetch_stats(&self, paths: &[DfsPath]) -> Result<Vec<Result<EntryInfo>>> {
        self.drain_for(|change| paths.iter().any(|path| change.affects(path)))
            .await?;
        let fill = self.begin_fill(&paths.iter().fold(paths[0].clone(), common_dir));
        let infos = fill.rpc.stat_many(paths, ReadLevel::Linearizable).await?;
        fill.store(|tree, concurrent| {
            for (path, info) in paths.iter().zip(&infos) {
                match info {
                    _ if concurrent.iter().any(|change| change.affects(path)) => {}
                    Ok(info) => tree.set(path, Some(info.clone())),
                    Err(error) if error.is(Reason::NoSuchEntry) => tree.set(path, None),
                    Err(_) => {}
                }
            }
        });
        Ok(infos)
    }

    /// Resolves a file, and those in its directory that are likely to be opened next.
    async fn fetch_files(&self, path: &DfsPath, dir: &DfsPath, name: Name) -> Result<Resolved> {
        self.drain_for(|change| change.affects(path)).await?;
        let mut files = vec![(path.clone(), None)];
        let requested_at = self.locked(|state, now| {
            files.extend(
                state
                    .tree
                    .files_ahead(dir, &name, now)
                    .into_iter()
                    .map(|it| (it, None)),
            );
            state.tree.set_last_opened(dir, name);
            now
        });
        let fill = self.begin_fill(dir);
        let results = fill
            .rpc
            .resolve_some(&files, ReadLevel::Linearizable)
            .await?;
        let own = results[0].clone();
        if self.locked(|state, _| state.tree.is_read_in_order()) {
            prefetch(&self.client, &self.options.cache, results.iter().flatten());
        }
        fill.store(|tree, concurrent| {
            for ((path, _), result) in files.iter().zip(results) {
                if let Ok(resolved) = result
                    && !concurrent.iter().any(|change| change.affects(path))
                {
                    tree.set_resolved(path, resolved, requested_at);
                }
            }
        });
        own
    }

    fn begin_fill(&self, top: &DfsPath) -> Fill<'_> {
        Fill {
            holder: self,
            number: self.locked(|state, now| state.begin_read(top, now)),
            rpc: self.rpc.as_holder(self.reader_id()),
        }
    }

    async fn drain_for(&self, matters: impl Fn(&Footprint) -> bool) -> Result<()> {
        self.in_time(self.drain(|change| change.footprints.iter().any(&matters)))
            .await
    }

    fn reader_id(&self) -> Option<HolderId> {
        self.options
            .write_behind
            .then(|| self.locked(|state, _| state.holder))
    }
}
