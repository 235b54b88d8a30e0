//! Reads attributes, names and listings from the cluster, unless a cache has them.

use super::cache::{Known, LookedUp};
use super::export::Export;
use super::listings::{Listed, Page};
use super::paths::is_stale;
use super::state::{Inodes, MountedDir};
use crate::attr::{Ids, Rights, Stat};
use crate::errno;
use crate::kernel::{Caller, Notifier};
use crate::options::MountOptions;
use dfs_client::access::Acls;
use dfs_client::limits::PAGE_ENTRIES_MAX;
use dfs_client::types::{DfsPath, FileId, Kind, Name, ReadLevel, SnapshotId};
use dfs_client::{AttrChanges, Client, EntryInfo, Env, admin, snapshot_of};
use dfs_client::{Code, Error, ListOptions, Reason, Result};
use fuser::Errno;
use rustix::process::{getegid, geteuid};
use std::sync::Arc;
use std::time::Duration;

/// How long a stat of the mounted directory waits for the cluster. `umount` needs an answer.
const ROOT_WAIT_MAX: Duration = Duration::from_secs(1);
/// How often a mount that is in use reads the groups of its identity.
const RIGHTS_MAX_AGE: Duration = Duration::from_secs(5);

impl Inodes {
    /// Reads the directory to mount and the rights of the client's identity.
    ///
    /// # Errors
    /// Those of a stat of that directory; `conflict` if it is no directory.
    pub async fn new(
        client: Client,
        env: Env,
        options: Arc<MountOptions>,
        notifier: Notifier,
    ) -> Result<Arc<Inodes>> {
        let root = mounted_dir(&client, &options.root).await?;
        let hello = client.who_am_i();
        let own = (hello.user.0, hello.group.0);
        let local = (geteuid().as_raw(), getegid().as_raw());
        let ids = Ids::new(own, local, rights(&client).await?, options.allow_other);
        let export = options.export_dir.clone().map(|dir| Export::new(&env, dir));
        let inodes = Arc::new(Inodes {
            export: export.transpose()?.map(Arc::new),
            ..Inodes::with_root(client, env, options, notifier, ids, root)
        });
        inodes.start_export();
        Ok(inodes)
    }

    // --- attributes ---

    /// Returns attributes of a file that are young enough. Those of the mounted directory are the last
    /// known ones if the cluster has no others soon.
    ///
    /// # Errors
    /// As for [`with_entry`](Self::with_entry).
    pub async fn stat(&self, id: FileId) -> Result<Known> {
        let ttl = Duration::ZERO;
        let cached = self.locked(|state, now| match state.table.last_attrs(id).cloned() {
            Some(stat) => Some(Known { stat, ttl }),
            None => (state.cache.attrs(id, now)).filter(|known| !known.ttl.is_zero()),
        });
        if let Some(known) = cached {
            self.counters.attr_hits.inc();
            return Ok(known);
        }
        self.counters.attr_misses.inc();
        let fetch = Box::pin(self.fetch(id));
        if id != self.root {
            return fetch.await;
        }
        match tokio::time::timeout(ROOT_WAIT_MAX, fetch).await {
            Ok(Ok(known)) => {
                self.state.lock().root_stat = known.stat.clone();
                return Ok(known);
            }
            Ok(Err(error)) => _ = errno::report("stat", &error),
            Err(_) => {}
        }
        let cached = self.cached(id).map(|known| known.stat);
        let stat = cached.unwrap_or_else(|| self.state.lock().root_stat.clone());
        Ok(Known { stat, ttl })
    }

    /// Reads the attributes of a file from the cluster. Fails like [`with_entry`](Self::with_entry).
    pub async fn fetch(&self, id: FileId) -> Result<Known> {
        let request = |path: DfsPath| async move {
            let started = self.start();
            let mut infos = self.client.fs().stat_shared(vec![path.clone()]).await?;
            let info = self
                .with_ranges(&path, infos.pop().ok_or_else(no_attrs)??)
                .await;
            Ok(self.learn(started, self.expect_file(&info, id, &path)?))
        };
        self.with_entry(id, request).await
    }

    /// Adds the times of its name ranges to a divided directory. If one does not respond soon, they are
    /// left out, so that the names in the others stay reachable.
    async fn with_ranges(&self, path: &DfsPath, info: EntryInfo) -> EntryInfo {
        if !info.lacks_ranges() {
            return info;
        }
        let stat = Box::pin(self.client.fs().stat(path, ReadLevel::Linearizable));
        match tokio::time::timeout(ROOT_WAIT_MAX, stat).await {
            Ok(Ok(complete)) if complete.id() == info.id() => complete,
            _ => info,
        }
    }

    /// Returns the attributes in the reply to a stat of `path`, with the mount's id for the file.
    fn stat_of(&self, info: &EntryInfo, path: &DfsPath) -> Result<Stat> {
        let stat = Stat::of(info).ok_or_else(no_attrs)?;
        let id = self.local_id(path, snapshot_in(info), stat.id);
        Ok(Stat { id, ..stat })
    }

    /// Returns the attributes in the reply to a stat of `path`.
    ///
    /// # Errors
    /// `StalePath` unless they are those of the file `id`.
    pub fn expect_file(&self, info: &EntryInfo, id: FileId, path: &DfsPath) -> Result<Stat> {
        if self.local_id(path, snapshot_in(info), info.id()) != id {
            return Err(Reason::StalePath.at(path));
        }
        self.stat_of(info, path)
    }

    /// Returns the attributes of an entry that `caller` creates in `dir`, and the ACLs of `dir`. Fails like
    /// [`stat`](Self::stat).
    pub async fn for_new(
        &self,
        caller: &Caller,
        dir: FileId,
        mode: Option<u32>,
    ) -> Result<(AttrChanges, Acls)> {
        // The lookup of the free name, in the same system call, has read the directory too.
        let parent = match self.cached(dir).filter(|_| !self.ids.kernel_checks) {
            Some(known) => known.stat,
            None => self.stat(dir).await?.stat,
        };
        Ok((self.ids.for_new(caller, Some(&parent), mode), parent.acls))
    }

    /// Returns the error number for an OPEN of a file that has failed at its path. It is `ESTALE` if
    /// the name may refer to something else now; the kernel then looks it up again, but only once.
    pub async fn stale_open(&self, id: FileId, error: Error) -> Errno {
        if !is_stale(&error) {
            return errno::report("open", &error);
        }
        self.changed(id, None);
        // Refresh the parent's path, so that the kernel's retry does not fail because an ancestor
        // has moved.
        if let Some((dir, _)) = self.place(id)
            && let Err(error) = self.fetch(dir).await
            && !is_stale(&error)
            && !error.is(Reason::OpenFileLost)
        {
            return errno::report("open", &error);
        }
        self.locked(|state, now| state.table.take_displaced(id, now));
        Errno::ESTALE
    }

    // --- names ---

    /// Looks a name up; `None`: it is free.
    ///
    /// # Errors
    /// As for [`fetch_entry`](Self::fetch_entry). `StalePath` only if the name exists in a directory that
    /// has taken the path of `dir`: `mkdir`, `mknod`, `symlink` and `link` are not repeated after that
    /// error of their lookup, only after that of their own request.
    pub async fn lookup(self: &Arc<Self>, dir: FileId, name: &Name) -> Result<Option<LookedUp>> {
        if let Some(found) = self.locked(|state, now| state.cache.lookup(dir, name, now)) {
            self.counters.attr_hits.inc();
            return Ok(Some(found));
        }
        self.counters.attr_misses.inc();
        self.refresh_rights();
        let fetched = Box::pin(self.fetch_entry(dir, name)).await;
        let is_denied = matches!(&fetched, Err(error) if error.code == Code::Denied);
        let former = match fetched {
            Ok(Some(found)) => {
                if !matches!(found.known.stat.kind, Kind::Dir | Kind::Symlink) {
                    self.prefetch_listing(dir);
                }
                return Ok(Some(found));
            }
            // The NFS server has not come by a path.
            other if Caller::is_nfsd() => other.map(|_| None)?,
            Ok(None) => self.locked(|state, now| state.table.former_path(dir, now)),
            Err(error) if error.is(Reason::StalePath) => Some(self.path(dir).map_err(|_| error)?),
            // The directory that has taken the path of `dir` may have other permissions.
            Err(error) if is_denied => {
                let former = self.locked(|state, now| state.table.former_path(dir, now));
                Some(former.ok_or(error)?)
            }
            Err(error) => return Err(error),
        };
        if let Some(path) = former.and_then(|former| former.join(name).ok()) {
            let info = Box::pin(self.client.fs().stat(&path, ReadLevel::Linearizable)).await;
            match info {
                Err(error) if is_stale(&error) => {}
                Err(error) if is_denied => return Err(error),
                _ => {
                    self.locked(|state, now| state.table.take_displaced(dir, now));
                    return Err(Reason::StalePath.at(&path));
                }
            }
        }
        self.locked(|state, now| state.cache.told(dir, name, None, now));
        Ok(None)
    }

    /// Returns the file that the kernel takes a name to refer to; `None`: it is free. Fails like
    /// [`fetch_entry`](Self::fetch_entry).
    pub async fn child(&self, dir: FileId, name: &Name) -> Result<Option<FileId>> {
        let told = self.state.lock().cache.name(dir, name);
        match told {
            Some((id, _)) => Ok(id),
            None => Ok((self.fetch_entry(dir, name).await?).map(|found| found.known.stat.id)),
        }
    }

    /// Looks a name up in the cluster; `None`: it is free. The same request verifies the directory, and
    /// so validates its listing.
    ///
    /// # Errors
    /// As for [`with_entry`](Self::with_entry) on the directory.
    pub async fn fetch_entry(&self, dir: FileId, name: &Name) -> Result<Option<LookedUp>> {
        let request = |path: DfsPath| async move {
            let child_path = path.join(name).map_err(|_| Reason::PathTooLong.at(&path))?;
            let started = self.start();
            let mut infos = self
                .client
                .fs()
                .stat_shared(vec![path.clone(), child_path.clone()])
                .await?;
            let child = infos.pop();
            let parent = infos.pop().ok_or_else(no_attrs)??;
            let parent_stat = self.expect_file(&parent, dir, &path)?;
            if !parent.lacks_ranges() {
                self.learn(started, parent_stat);
            }
            let snapshot = snapshot_in(&parent);
            let stat = match child.ok_or_else(no_attrs)? {
                // Another snapshot has taken the name between the two reads.
                Ok(info) if snapshot.is_some() && snapshot_in(&info) != snapshot => {
                    return Err(Reason::StalePath.at(&path));
                }
                Ok(info) => {
                    self.stat_of(&self.with_ranges(&child_path, info).await, &child_path)?
                }
                // The directory is `.snap`, and has no such name.
                Err(error) if error.is(Reason::NoSuchSnapshot) && snapshot.is_none() => {
                    return Ok(Ok(None));
                }
                Err(error) if error.is(Reason::NoSuchEntry) => return Ok(Ok(None)),
                Err(error) if is_stale(&error) => return Err(error),
                Err(error) => return Ok(Err(error)),
            };
            let found = self.locked(|state, now| state.cache.found(dir, name, stat, started, now));
            Ok(Ok(Some(found)))
        };
        self.with_entry(dir, request).await?
    }

    // --- listings ---

    /// Reads at most `limit` entries of a directory that follow a name. They are bare if the identity
    /// may list the directory but not search it. Fails like [`with_entry`](Self::with_entry).
    pub async fn fetch_page(
        &self,
        dir: FileId,
        after: Option<&Name>,
        limit: usize,
    ) -> Result<Arc<Page>> {
        let request = |path: DfsPath| async move {
            let read_at = self.start();
            let page = match self.list(&path, after, limit, true).await {
                Err(error) if matches!(error.reason, Some(Reason::NoSearchPermission { .. })) => {
                    self.list(&path, after, limit, false).await?
                }
                page => page?,
            };
            if self.local_id(&path, page.snapshot(), page.dir.id) == dir {
                Ok((page, path, read_at))
            } else {
                Err(Reason::StalePath.at(&path))
            }
        };
        let (page, path, read_at) = self.with_entry(dir, request).await?;
        let snapshot = page.snapshot();
        let can_be_validated = !page.dir.is_unversioned();
        let mut entries = Vec::with_capacity(page.entries.len());
        for (name, info) in page.entries {
            // In a listing of `.snap`, each entry names its own snapshot.
            let id = self.local_id(&path, snapshot.or_else(|| snapshot_in(&info)), info.id());
            if id == dir {
                return Err(no_attrs().at(&path));
            }
            let stat = Stat::of(&info);
            let is_bare = stat.is_none();
            let stat = stat.map_or_else(|| Stat::bare(id, info.kind()), |stat| Stat { id, ..stat });
            entries.push(Listed {
                name,
                stat,
                is_bare,
            });
        }
        let page = Arc::new(Page {
            after: after.cloned(),
            entries,
            more: page.more,
            version: page.dir.version.0,
            read_at,
        });
        if !page.continues(after) {
            return Err(Error::failed("the listing of a directory does not advance"));
        }
        if can_be_validated && !self.options.strict {
            self.state.lock().cache.listings.insert(dir, &page);
        }
        Ok(page)
    }

    async fn list(
        &self,
        path: &DfsPath,
        after: Option<&Name>,
        limit: usize,
        attrs: bool,
    ) -> Result<dfs_client::Page> {
        let fs = self.client.fs();
        let page = if attrs {
            match Box::pin(fs.list_cached(path, after, limit as u32)).await {
                Err(error) => {
                    let client = self.acting_after(&error).ok_or(error)?;
                    Box::pin(client.fs().list_cached(path, after, limit as u32)).await?
                }
                Ok(page) => page,
            }
        } else {
            let options = ListOptions {
                attrs,
                ..ListOptions::default()
            };
            Box::pin(fs.list_page(path, after, limit as u32, None, &options)).await?
        };
        page.ok_or_else(no_attrs)
    }

    /// Counts a lookup that has needed a request, and lists its directory in the background once that
    /// is cheaper. `git status` and `make` stat many files without listing them.
    fn prefetch_listing(self: &Arc<Self>, dir: FileId) {
        let after = self.locked(|state, now| {
            let stat = state.cache.attrs(dir, now)?.stat;
            let is_due = self.ids.may(&stat, libc::R_OK) && state.cache.count_miss(&stat);
            is_due.then(|| state.cache.listings.missing_after(dir))?
        });
        if let Some(after) = after
            && let Ok(permit) = self.prefetches.clone().try_acquire_owned()
        {
            let inodes = self.clone();
            let task = async move {
                let page = inodes.fetch_page(dir, after.as_ref(), PAGE_ENTRIES_MAX);
                if let Err(error) = page.await {
                    tracing::debug!("cannot list a directory in advance: {error}");
                }
                drop(permit);
            };
            self.env.spawn.spawn("mount-listing", Box::pin(task));
        }
    }

    // --- rights ---

    /// Reads the identity's rights in the background, unless that was done a moment ago.
    fn refresh_rights(self: &Arc<Self>) {
        let is_due = self.locked(|state, now| {
            let is_due = now >= state.rights_read_at + RIGHTS_MAX_AGE;
            if is_due {
                state.rights_read_at = now;
            }
            is_due
        });
        if is_due {
            let inodes = self.clone();
            let task = async move {
                match rights(&inodes.client).await {
                    Ok(rights) => inodes.ids.set_rights(rights),
                    // The lookup has the same fault, and reports it.
                    Err(error) => tracing::debug!("cannot read the identity's groups: {error}"),
                }
            };
            self.env.spawn.spawn("mount-rights", Box::pin(task));
        }
    }
}

async fn rights(client: &Client) -> Result<Rights> {
    let me = client.admin().call(admin::WhoAmI).await?;
    let admin = me.admin;
    let mut groups = vec![me.gid];
    if !me.groups.is_empty() {
        let names = client.fs().all_account_names().await?;
        groups.extend(me.groups.iter().filter_map(|group| names.gid(group)));
    }
    Ok(Rights { admin, groups })
}

async fn mounted_dir(client: &Client, path: &DfsPath) -> Result<MountedDir> {
    let info = client.fs().stat_without_ranges(path).await?;
    let stat = Stat::of(&info).ok_or_else(no_attrs)?;
    if stat.kind != Kind::Dir {
        return Err(Reason::NotDir { kind: stat.kind }.at(path));
    }
    let snapshots_of = match path.split_snapshot() {
        Some(parts) => Some(client.fs().stat_without_ranges(&parts.dir).await?.id()),
        None => None,
    };
    Ok(MountedDir {
        stat,
        snapshot: snapshot_in(&info),
        snapshots_of,
    })
}

fn snapshot_in(info: &EntryInfo) -> Option<SnapshotId> {
    info.attrs().and_then(snapshot_of)
}

fn no_attrs() -> Error {
    Error::failed("unexpected response from the node (expected attributes)")
}
