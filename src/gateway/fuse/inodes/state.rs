//! [`Inodes`]: the inode table and the caches behind one lock, and everything that needs no request.

use super::cache::{Cache, Known, LookedUp, MAX_AGE};
use super::ctimes::ShownCtimes;
use super::export::Export;
use super::generations::Generations;
use super::listings::{Listed, Page};
use super::recent::Recent;
use super::shown::ShownPermissions;
use super::snapshots::{LocalIds, is_in_snapshots};
use super::table::Table;
use crate::attr::{Ids, Stat};
use crate::counters::Counters;
use crate::kernel::Notifier;
use crate::options::MountOptions;
use dfs_client::limits::LINKS_MAX;
use dfs_client::types::{DfsPath, FileId, Kind, Name, SnapshotId, Timestamp};
use dfs_client::volume::AttachedDir;
use dfs_client::{Client, Env, Result};
use fuser::Errno;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{RwLock, Semaphore};

/// Listings that are read at once in expectation of lookups. Each takes up to 2 MiB meanwhile.
const PREFETCHES_MAX: usize = 4;
/// Files with hard links whose names are kept at least. The kernel looks such a name up before each use.
const LINKED_FILES: usize = 1_024;

/// The files that the kernel remembers, and what all parts of a mount share.
pub struct Inodes {
    pub client: Client,
    pub env: Env,
    pub options: Arc<MountOptions>,
    pub notifier: Notifier,
    pub ids: Ids,
    pub counters: Counters,
    /// The mounted directory.
    pub root: FileId,
    /// The mounted directory, or if that is below `DIR/.snap`, DIR.
    pub live_root: FileId,
    /// The directory to which the identity is confined; `None`: it is no volume's.
    pub volume: Option<DfsPath>,
    /// `None` without `--export`.
    pub export: Option<Arc<Export>>,
    pub(super) state: Mutex<State>,
    /// Shared by the mount's renames from their request until the table shows their result. Exclusive
    /// while the cluster is asked where a file has gone.
    pub(super) renames: RwLock<()>,
    pub(super) prefetches: Arc<Semaphore>,
    pub(super) shown: Mutex<ShownPermissions>,
    pub ctimes: Mutex<ShownCtimes>,
}

pub(super) struct State {
    pub table: Table,
    pub cache: Cache,
    /// The names under which files with hard links were seen. The table has the latest of them.
    pub links: Recent<FileId, Vec<Name>>,
    pub local_ids: LocalIds,
    pub generations: Generations,
    /// The last attributes of the mounted directory, for when the cluster does not answer.
    pub root_stat: Stat,
    /// When the identity's rights were last requested.
    pub rights_read_at: Duration,
}

/// The directory to mount, as the cluster describes it.
pub(super) struct MountedDir {
    pub stat: Stat,
    pub snapshot: Option<SnapshotId>,
    /// DIR, if the path is `DIR/.snap` or below it.
    pub snapshots_of: Option<FileId>,
}

/// Keeps the path of a file known after the kernel has forgotten it.
pub struct Held(Option<(Arc<Inodes>, u64)>);

impl Held {
    /// Returns false if the node id was not in the table.
    pub(super) fn is_held(&self) -> bool {
        self.0.is_some()
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if let Some((inodes, inode)) = &self.0 {
            inodes.forget(*inode, 1);
        }
    }
}

impl Inodes {
    pub(super) fn with_root(
        client: Client,
        env: Env,
        options: Arc<MountOptions>,
        notifier: Notifier,
        ids: Ids,
        mounted: MountedDir,
    ) -> Inodes {
        let mut local_ids = LocalIds::new();
        let mut root_stat = mounted.stat;
        if mounted.snapshots_of.is_some() {
            root_stat.id = local_ids.get(mounted.snapshot, root_stat.id);
        }
        let root = root_stat.id;
        let now = env.clock.now();
        let max_age = if options.strict {
            Duration::ZERO
        } else {
            MAX_AGE
        };
        let state = State {
            table: Table::new(root, options.root.clone()),
            cache: Cache::new(max_age),
            links: Recent::new(LINKED_FILES),
            local_ids,
            generations: Generations::new(
                client.who_am_i().cluster,
                options.export_dir.is_some(),
                env.rng.u64(),
            ),
            root_stat,
            rights_read_at: now,
        };
        let volume = client.who_am_i().extensions.get::<AttachedDir>();
        Inodes {
            volume: volume.map(|it| it.0),
            export: None,
            client,
            env,
            options,
            notifier,
            ids,
            counters: Counters::default(),
            root,
            live_root: mounted.snapshots_of.unwrap_or(root),
            state: Mutex::new(state),
            renames: RwLock::new(()),
            prefetches: Arc::new(Semaphore::new(PREFETCHES_MAX)),
            shown: Mutex::new(ShownPermissions::new()),
            ctimes: Mutex::new(ShownCtimes::new()),
        }
    }

    /// Returns the wall-clock time, for the times of files.
    pub fn now(&self) -> Timestamp {
        self.env.clock.wall().into()
    }

    /// Returns the monotonic time. Take it before a request whose reply goes to [`learn`](Self::learn).
    pub fn start(&self) -> Duration {
        self.env.clock.now()
    }

    /// Runs `work` under the lock, with a time that is no earlier than that of any earlier call.
    pub(super) fn locked<T>(&self, work: impl FnOnce(&mut State, Duration) -> T) -> T {
        let mut state = self.state.lock();
        work(&mut state, self.start())
    }

    // --- the table ---

    /// Returns the file of a node id, which may be the root or an alias.
    pub fn file_id(&self, inode: u64) -> FileId {
        self.state.lock().table.file_id(inode)
    }

    /// Like [`file_id`](Self::file_id), for a request that changes the file or its entries.
    ///
    /// # Errors
    /// EROFS for `.snap` and everything below it.
    pub fn id_to_change(&self, inode: u64) -> std::result::Result<FileId, Errno> {
        let id = self.file_id(inode);
        if is_in_snapshots(id) {
            return Err(Errno::EROFS);
        }
        Ok(id)
    }

    /// Returns the mount's id for the file `id` in the reply to a read of `path`. `snapshot` is the one
    /// that the reply names.
    pub fn local_id(&self, path: &DfsPath, snapshot: Option<SnapshotId>, id: FileId) -> FileId {
        if path.is_snapshot_path() {
            self.state.lock().local_ids.get(snapshot, id)
        } else {
            id
        }
    }

    /// Returns the node id that a lookup of the file gives now.
    pub fn inode_of(&self, id: FileId) -> u64 {
        self.state.lock().table.inode_of(id)
    }

    /// Makes later lookups of this inode's file return a new node id, which has its own page cache.
    pub fn retire(&self, inode: u64) {
        self.state.lock().table.retire(inode);
    }

    /// Returns the path at which a file was last seen.
    ///
    /// # Errors
    /// `NoSuchEntry` if this mount has removed it; `PathTooLong`.
    pub fn path(&self, id: FileId) -> Result<DfsPath> {
        self.state.lock().table.path(id)
    }

    /// Returns the directory in which a file was last seen, and its name there. `None` for the mounted
    /// directory, and for a file that this mount has removed.
    pub fn place(&self, id: FileId) -> Option<(FileId, Name)> {
        let state = self.state.lock();
        let place = state.table.place(id);
        place.map(|(dir, name)| (dir, name.clone()))
    }

    /// Returns whether the kernel could reach a file by its name without a lookup at this time.
    pub fn is_name_cached(&self, id: FileId, at: Duration) -> bool {
        let place = self.place(id);
        let told = place.and_then(|(dir, name)| self.state.lock().cache.name(dir, &name));
        told.is_some_and(|(found, until)| found == Some(id) && at < until)
    }

    /// Returns whether the mount has changed a file, or the entries of a directory, within a second.
    pub fn has_just_changed(&self, id: FileId) -> bool {
        self.locked(|state, now| state.cache.attrs_changed(id, now.saturating_sub(MAX_AGE)))
    }

    /// Returns the cached attributes of what the kernel was last told about a name.
    pub fn told(&self, dir: FileId, name: &Name) -> Option<Known> {
        self.locked(|state, now| state.cache.attrs(state.cache.name(dir, name)?.0?, now))
    }

    /// Returns whether this mount has removed or replaced a file that the kernel still remembers.
    pub fn is_removed(&self, id: FileId) -> bool {
        self.state.lock().table.is_removed(id)
    }

    /// Keeps a node id and its file in the table, if they are there.
    pub fn hold(self: &Arc<Self>, inode: u64) -> Held {
        let is_held = self.state.lock().table.remember(inode);
        Held(is_held.then(|| (self.clone(), inode)))
    }

    /// Takes back lookups that [`entry`](Self::entry) has counted.
    pub fn forget(&self, inode: u64, lookups: u64) {
        self.state.lock().table.forget(inode, lookups);
    }

    // --- the caches ---

    /// Returns the cached attributes of a file, however old they are.
    pub fn cached(&self, id: FileId) -> Option<Known> {
        self.locked(|state, now| state.cache.attrs(id, now))
    }

    /// Caches the reply to a request that was `started` then. Returns the best attributes known.
    pub fn learn(&self, started: Duration, stat: Stat) -> Known {
        self.locked(|state, now| state.cache.learn(stat, started, now))
    }

    /// Returns a cached page that is valid for a reader who has opened `dir` at `opened`, and when it
    /// was validated.
    pub fn cached_page(
        &self,
        dir: FileId,
        after: Option<&Name>,
        opened: Duration,
    ) -> Option<(Arc<Page>, Duration)> {
        self.locked(|state, now| state.cache.page(dir, after, opened, now))
    }

    /// Returns whether the mount has changed an entry of a page since the page was validated.
    pub fn is_outdated(&self, dir: FileId, entry: &Listed, validated: Duration) -> bool {
        let state = self.state.lock();
        (state.cache).entry_changed(dir, &entry.name, entry.stat.id, validated)
    }

    /// Returns an entry of a page, which was validated at the given time, as a lookup would.
    pub fn listed(&self, dir: FileId, page: &Page, at: Duration, entry: &Listed) -> LookedUp {
        self.locked(|state, now| state.cache.listed(dir, page, at, entry, now))
    }

    // --- the mount's own changes ---

    /// Records a change of a file, or an attempt. `stat` has its attributes if they are exactly known.
    pub fn changed(&self, id: FileId, stat: Option<Stat>) {
        self.locked(|state, now| state.cache.change(id, stat, now));
    }

    /// Records a change of some attributes. Returns all of them, if the others were cached.
    pub fn amend(&self, id: FileId, change: impl FnOnce(&mut Stat)) -> Option<Known> {
        self.locked(|state, now| {
            // Drop the cached listing. It answers lookups, which the directory's new mode may
            // forbid.
            state.cache.listings.remove(id);
            state.cache.amend(id, now, change);
            state.cache.attrs(id, now)
        })
    }

    /// Records a new entry. Its attributes are cached only if they are `exact`.
    pub fn created(&self, dir: FileId, name: &Name, stat: Stat, exact: bool) -> Known {
        self.locked(|state, now| {
            let time = (exact && stat.kind != Kind::Dir).then_some(stat.created);
            state.change_name(dir, name, time, now);
            state
                .cache
                .change(stat.id, exact.then(|| stat.clone()), now);
            let ttl = if exact {
                state.cache.ttl(now, now)
            } else {
                Duration::ZERO
            };
            Known { stat, ttl }
        })
    }

    /// Records that a name and its directory may have changed in an unknown way.
    pub fn expire_name(&self, dir: FileId, name: &Name) {
        self.locked(|state, now| state.change_name(dir, name, None, now));
    }

    /// Records the removal of an entry. `time` is the new modification time of the directory.
    pub fn removed(&self, dir: FileId, name: &Name, id: FileId, time: Option<Timestamp>) {
        self.locked(|state, now| {
            let time = time.filter(|_| state.is_known_file(id, now));
            state.change_name(dir, name, time, now);
            state.unlink(id, now);
        });
    }

    /// Records that a copy has taken the place of a file. The kernel keeps its inode for it. On an export,
    /// only open files do: a handle with the source's id would name the source once that is undeleted.
    pub fn copied(&self, source: FileId, copy: FileId) {
        self.locked(|state, now| {
            state.table.transfer(source, copy);
            if self.export.is_some() {
                state.table.use_own_id(copy);
            }
            state.cache.change(source, None, now);
        });
    }

    /// Records a rename of `moved`. `other` had the target's name, and now has that of the source if the
    /// two were `exchanged`. `time` is the new modification time of the directories.
    pub fn renamed(
        &self,
        from: (FileId, &Name),
        moved: FileId,
        to: (FileId, &Name),
        other: Option<FileId>,
        exchanged: bool,
        time: Option<Timestamp>,
    ) {
        self.locked(|state, now| {
            let is_file = |id| state.is_known_file(id, now);
            let time = time.filter(|_| is_file(moved) && other.is_none_or(is_file));
            state.change_name(from.0, from.1, time, now);
            state.change_name(to.0, to.1, time, now);
            // The source's directory must stay in the table until its name has been given away.
            let is_held = state.table.hold(from.0);
            state.table.relink(moved, to.0, to.1);
            state.change_ctime(moved, time, now);
            state.cache.told(to.0, to.1, Some(moved), now + MAX_AGE);
            match other.filter(|other| *other != moved) {
                Some(other) if exchanged => {
                    state.table.relink(other, from.0, from.1);
                    state.change_ctime(other, time, now);
                    state.cache.told(from.0, from.1, Some(other), now + MAX_AGE);
                }
                Some(other) => state.unlink(other, now),
                None => {}
            }
            state.table.release(from.0, is_held.into());
        });
        for id in other.filter(|_| exchanged).into_iter().chain([moved]) {
            self.record_path(id);
        }
    }
}

impl State {
    /// Notes one of several names of a file, and returns all that are known.
    pub fn note_link(&mut self, id: FileId, name: &Name) -> &[Name] {
        let mut names = self.links.remove(&id).unwrap_or_default();
        names.retain(|known| known != name);
        names.insert(0, name.clone());
        names.truncate(LINKS_MAX as usize);
        self.links.insert(id, names);
        self.links.get(&id).map_or(&[], Vec::as_slice)
    }

    /// Without a `time`, the directory's attributes are read again. That is needed after a change of
    /// its subdirectories, which its link count shows.
    fn change_name(&mut self, dir: FileId, name: &Name, time: Option<Timestamp>, now: Duration) {
        self.cache.change_name(dir, name, now);
        match time {
            Some(time) => self.cache.amend(dir, now, |stat| {
                if stat.ctime <= time {
                    stat.mtime = time;
                    stat.ctime = time;
                }
            }),
            None => self.cache.change(dir, None, now),
        }
    }

    /// Without a `time`, the entry's attributes are read again.
    fn change_ctime(&mut self, id: FileId, time: Option<Timestamp>, now: Duration) {
        match time {
            Some(time) => self.cache.amend(id, now, |stat| stat.ctime = time),
            None => self.cache.change(id, None, now),
        }
    }

    fn is_known_file(&self, id: FileId, now: Duration) -> bool {
        (self.cache.attrs(id, now)).is_some_and(|known| known.stat.kind != Kind::Dir)
    }

    fn unlink(&mut self, id: FileId, now: Duration) {
        let last = self.cache.attrs(id, now).map(|known| known.stat);
        self.table.unlink(id, last);
        self.cache.change(id, None, now);
        self.cache.listings.remove(id);
    }
}
