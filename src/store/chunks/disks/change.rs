//! Adds and drains the disks of a running node.
//!
//! A change is durable in the list before it takes effect. A disk gets its marker before it is listed,
//! so a crash in between leaves an empty disk of this node, which the next attempt accepts.

use crate::chunks::disks::disk::{ChunkDisk, LockedDir, Setup};
use crate::chunks::disks::files::{DiskList, LIST, MARKER, MARKER_BYTES_MAX};
use crate::chunks::disks::plan::{
    DirContents, ensure_separate, foreign_disk_error, inspect, same_disk_error,
};
use crate::chunks::disks::report::DiskReport;
use crate::chunks::disks::set::{ChunkDisks, divide_open_files, remove_unused_indexes};
use crate::chunks::disks::stall::OpClass;
use crate::chunks::disks::watched::{Health, WatchedDisk};
use crate::state_file::Contents;
use dfs_core::config::units::human_size;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::DiskState;
use dfs_env::{Disk, OpenMode};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::MutexGuard;

/// What [`ChunkDisks::add`] or [`ChunkDisks::drain`] has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskChange {
    /// Nothing: the request had taken effect before.
    Unchanged,
    /// The directory takes chunks now, perhaps in place of a failed disk.
    Added {
        /// It is another directory on the file system of the data directory, so perhaps a mount point
        /// without its disk.
        shares_data_disk: bool,
    },
    DrainCancelled,
    DrainStarted,
    /// The node no longer expects a disk that had failed.
    Forgotten,
}

impl ChunkDisks {
    /// Stores chunks in a directory from now on, also after a restart. It must be empty, a disk of this
    /// node, or the data directory. At the path of a failed disk, it replaces that.
    ///
    /// # Errors
    /// `usage` or `not_found` for a directory that must not be used, which is left untouched; `locked`;
    /// `conflict` for a disk that has failed in this process; `busy` during another change; I/O errors.
    pub fn add<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, Result<DiskChange>> {
        Box::pin(async move {
            let dir = &self.locate(dir).await?;
            let (setup, _changing) = self.begin_change()?;
            if let Some(disk) = self.checked_member(dir).await
                && !disk.health.has_failed()
            {
                if !disk.is_draining() {
                    return Ok(DiskChange::Unchanged);
                }
                self.update_list(setup, dir, DiskList::activate).await?;
                disk.set_draining(false);
                return Ok(DiskChange::DrainCancelled);
            }
            let new = if *dir == self.data {
                self.data_disk(setup, false)
            } else {
                Arc::new(self.open_added(setup, dir).await?)
            };
            new.check(true).await;
            if let Some(why) = new.health.failure() {
                return Err(Error::failed(format!("the disk has failed ({why})")).at(dir.display()));
            }
            if let Err(error) = self.update_list(setup, dir, DiskList::activate).await {
                // The disk is not at fault, so it may be opened again.
                if let Some(marker) = new.marker {
                    setup.opened.lock().remove(&marker.id);
                }
                return Err(error);
            }
            self.admit(setup, &new).await;
            tracing::info!(disk = %dir.display(), "added a chunk disk");
            let data_file_system = setup.access.file_system(&self.data);
            Ok(DiskChange::Added {
                shares_data_disk: *dir != self.data && new.file_system == data_file_system,
            })
        })
    }

    /// Starts to move a disk's chunks to the other disks, which [`ChunkDisks::consolidate`] does, or
    /// forgets a failed disk. Both last across a restart. With `dry_run` it only says which it would do.
    ///
    /// # Errors
    /// `not_found`; `conflict` for the last disk; `no_space` if the chunks do not fit on the others;
    /// `busy` during another change; I/O errors of the data directory.
    pub fn drain<'a>(&'a self, dir: &'a Path, dry_run: bool) -> BoxFuture<'a, Result<DiskChange>> {
        Box::pin(async move {
            let dir = &self.locate(dir).await?;
            let (setup, _changing) = self.begin_change()?;
            let Some(disk) = self.member(dir) else {
                if self.is_known(dir) {
                    return Ok(DiskChange::Unchanged);
                }
                let why = format!("node {} has no such disk", setup.owner.node);
                let error = Error::not_found(why).at(dir.display());
                return Err(error.hint("`dfs disk ls` lists them"));
            };
            let has_failed = disk.health.has_failed();
            if disk.is_draining() && !has_failed {
                return Ok(DiskChange::Unchanged);
            }
            self.ensure_dispensable(setup, &disk, has_failed)?;
            if has_failed {
                if !dry_run {
                    self.update_list(setup, dir, DiskList::remove).await?;
                    self.detach(setup, &disk).await;
                    tracing::info!(disk = %dir.display(), "forgot a failed chunk disk");
                }
                return Ok(DiskChange::Forgotten);
            }
            if !dry_run {
                self.update_list(setup, dir, DiskList::drain).await?;
                disk.set_draining(true);
                self.needs_consolidation.store(true, Ordering::Release);
                self.changed.notify_one();
                tracing::info!(disk = %dir.display(), "draining a chunk disk");
            }
            Ok(DiskChange::DrainStarted)
        })
    }

    /// Returns the entry of [`ChunkDisks::reports`] for a path, which may have symbolic links.
    ///
    /// # Errors
    /// `usage` if the path is relative.
    pub fn report_of<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, Result<Option<DiskReport>>> {
        Box::pin(async move {
            let dir = self.locate(dir).await?;
            Ok(self.reports().into_iter().find(|it| it.dir == dir))
        })
    }

    /// Returns the total size in bytes of the file systems that take new chunks.
    pub async fn capacity(&self) -> u64 {
        let space = match self.space() {
            Some(space) => Ok(space),
            None => self.data_store().core.env.disk.space(&self.data).await,
        };
        space.map_or(0, |space| space.total)
    }

    /// Waits until a disk was added or has begun to drain, since the last wait ended.
    pub async fn wait_for_change(&self) {
        self.changed.notified().await;
    }

    /// Writes the list with a change for one directory. The caller holds `changing`.
    pub(super) async fn update_list(
        &self,
        setup: &Setup,
        dir: &Path,
        change: fn(&mut DiskList, &Path, &Path),
    ) -> Result<()> {
        let mut list = DiskList::read(&*setup.env.disk, &self.data).await?;
        change(&mut list, &self.data, dir);
        LIST.write(&*setup.env.disk, &self.data, &list).await
    }

    fn begin_change(&self) -> Result<(&Setup, MutexGuard<'_, ()>)> {
        let busy = |_| {
            Error::new(Code::Busy, "the node is still changing its disks")
                .hint("try again; opening a disk that has chunks can take minutes")
        };
        Ok((self.attached()?, self.changing.try_lock().map_err(busy)?))
    }

    fn member(&self, dir: &Path) -> Option<Arc<ChunkDisk>> {
        self.disks().into_iter().find(|disk| disk.dir == dir)
    }

    /// Returns the disk at a path, which may have been swapped since the last check.
    async fn checked_member(&self, dir: &Path) -> Option<Arc<ChunkDisk>> {
        let disk = self.member(dir)?;
        if disk.marker.is_some() {
            disk.check(false).await;
        }
        if disk.health.has_failed() {
            disk.close();
        }
        Some(disk)
    }

    fn is_known(&self, dir: &Path) -> bool {
        let members = self.members.read();
        dir == self.data
            || members.disks.iter().any(|disk| disk.dir == dir)
            || members.former.iter().any(|disk| disk.report.dir == dir)
    }

    /// Returns the path under which the set has, or would have, a directory. A known path is not
    /// resolved, because its disk may hang.
    async fn locate(&self, dir: &Path) -> Result<PathBuf> {
        if self.member(dir).is_some() || dir == self.data {
            return Ok(dir.to_owned());
        }
        if !dir.is_absolute() {
            let error = Error::usage("the path of a disk must be absolute").at(dir.display());
            return Err(error.hint("give the path on the node's machine"));
        }
        let setup = self.attached()?;
        let resolved = resolve(setup, dir).await?;
        if resolved == resolve(setup, &self.data).await? {
            return Ok(self.data.clone());
        }
        Ok(resolved)
    }

    /// Checks a directory, and only then locks, marks and opens it.
    async fn open_added(&self, setup: &Setup, dir: &Path) -> Result<ChunkDisk> {
        let mut dirs = self.directories();
        dirs.retain(|other| other != dir && *other != self.data);
        dirs.push(dir.to_owned());
        ensure_separate(&resolve(setup, &self.data).await?, &dirs)?;
        let disk = WatchedDisk::new(setup.access.disk(dir));
        let id = match inspect(&*disk, dir, Some(setup.owner)).await {
            DirContents::Own(id) => {
                self.ensure_reopenable(setup, dir, id)?;
                Some(id)
            }
            DirContents::Empty => {
                setup.access.ensure_mounted(dir)?;
                ensure_unused(&*disk, dir).await?;
                None
            }
            // Its chunks are verified like any others, and may be the last copies.
            DirContents::CorruptMarker(_) if self.member(dir).is_some() => None,
            DirContents::Unmarked | DirContents::Adopted => return Err(not_empty(dir)),
            DirContents::Foreign(other) => {
                let hint = "check what is mounted there; erase it only once its data is stored \
                            elsewhere";
                return Err(with_hint(
                    foreign_disk_error(dir, other, Some(setup.owner)),
                    hint,
                ));
            }
            DirContents::CorruptMarker(error) | DirContents::Unreadable(error) => {
                return Err(unusable(error));
            }
        };
        let locked = LockedDir::lock(&*setup.access, dir, id).await;
        let setup = Setup {
            options: divide_open_files(&self.data_store().core.options, dirs.len()),
            ..setup.clone()
        };
        let opened = ChunkDisk::open(&setup, dir, false, locked.map_err(unusable)?).await;
        opened.map_err(unusable)
    }

    /// Checks that no other store of this process can still write to the disk with this id.
    fn ensure_reopenable(&self, setup: &Setup, dir: &Path, id: u64) -> Result<()> {
        let has_id = |disk: &ChunkDisk| disk.marker.is_some_and(|marker| marker.id == id);
        if let Some((other, _)) = self.working().iter().find(|(disk, _)| has_id(disk)) {
            return Err(same_disk_error(dir, &other.dir));
        }
        let members = self.members.read();
        let mut former = members.former.iter();
        match former.find(|it| it.id == Some(id) && it.report.state == DiskState::Drained) {
            Some(drained) if drained.is_closed() => Ok(()),
            Some(_) => Err(Error::new(
                Code::Busy,
                "the node is still closing this disk",
            )),
            None if setup.opened.lock().contains(&id) => {
                let error = Error::new(Code::Conflict, "this disk has failed while the node ran");
                let hint = "restart the node to use its chunks again, or erase it";
                Err(error.at(dir.display()).hint(hint))
            }
            None => Ok(()),
        }
    }

    /// Makes an open and listed disk a member, in place of a failed one at its path.
    async fn admit(&self, setup: &Setup, new: &Arc<ChunkDisk>) {
        if !self.has_chunk_dirs() {
            // The data directory has had no need of a measurement.
            for disk in self.disks() {
                disk.check(false).await;
            }
        }
        {
            let mut members = self.members.write();
            let count = members.disks.len();
            members.disks.retain(|disk| disk.dir != new.dir);
            members.replaced += u64::from(members.disks.len() < count);
            members.disks.push(new.clone());
            let id = new.marker.map(|marker| marker.id);
            members
                .former
                .retain(|it| it.report.dir != new.dir && (id.is_none() || it.id != id));
        }
        self.has_chunk_dirs.store(true, Ordering::SeqCst);
        let has_chunks = new.store().is_some_and(|store| store.totals().0 > 0);
        self.needs_consolidation
            .fetch_or(has_chunks, Ordering::AcqRel);
        self.changed.notify_one();
        remove_unused_indexes(setup, &self.disks()).await;
    }

    /// Checks that another disk remains, and that the chunks of all draining disks would fit.
    fn ensure_dispensable(
        &self,
        setup: &Setup,
        leaving: &Arc<ChunkDisk>,
        has_failed: bool,
    ) -> Result<()> {
        let node = setup.owner.node;
        let stays = |disk: &Arc<ChunkDisk>| !disk.is_draining() && !Arc::ptr_eq(disk, leaving);
        let mut others = self.disks();
        others.retain(|disk| stays(disk) && (has_failed || !disk.health.has_failed()));
        if others.is_empty() {
            let why = format!("node {node} has no other disk for its chunks");
            let hint = "add one with `dfs disk add` first, or use `dfs node drain`";
            let error = Error::new(Code::Conflict, why);
            return Err(error.at(leaving.dir.display()).hint(hint));
        }
        let free = others.iter().map(|it| (it.file_system, it.free_bytes()));
        let free: BTreeMap<u64, u64> = free.collect();
        let mut needed = 0;
        for (disk, store) in self.working() {
            // A move within one file system needs space only for a moment.
            if !stays(&disk) && !free.contains_key(&disk.file_system) {
                needed += store.totals().1;
            }
        }
        let free: u64 = free.values().sum();
        if has_failed || needed < free {
            return Ok(());
        }
        let why = format!(
            "{} of chunks would move, and the other disks of node {node} have {} free",
            human_size(needed),
            human_size(free)
        );
        let hint = "add a disk first, or move chunks to other nodes with `dfs node weight`";
        let error = Error::new(Code::NoSpace, why);
        Err(error.at(leaving.dir.display()).hint(hint))
    }
}

/// Resolves a path within the time limit of a disk operation.
async fn resolve(setup: &Setup, dir: &Path) -> Result<PathBuf> {
    let health = Health::new();
    let resolving = || async { Ok(setup.access.resolve(dir).await) };
    let resolved = health.run(OpClass::Read, resolving).await;
    resolved.map_err(|e| Error::io("resolve the path", dir, &e))?
}

/// Checks that a directory which seems empty exists, is not inside any node's disk, and has no file of
/// another program under a name that an interrupted attempt leaves. The node would overwrite that.
async fn ensure_unused(disk: &dyn Disk, dir: &Path) -> Result<()> {
    let names = disk.list(dir).await.map_err(|e| {
        if e.kind() != io::ErrorKind::NotFound {
            return unusable(Error::io("list the directory", dir, &e));
        }
        let error = Error::not_found("no such directory on the node's machine").at(dir.display());
        error.hint("mount the disk, and create the directory for the node's user")
    })?;
    for name in names.iter().filter(|it| *it != Path::new("lost+found")) {
        let path = dir.join(name);
        let file = disk.open(&path, OpenMode::Read).await;
        let file = file.map_err(|_| not_empty(dir))?;
        let bytes = file.read_at(0, MARKER_BYTES_MAX).await;
        let bytes = bytes.map_err(|_| not_empty(dir))?;
        let is_own = if name == Path::new("lock") {
            // A process id, or what a crash has left of it.
            bytes.iter().all(|byte| b"0123456789\n\0".contains(byte))
        } else {
            bytes.len() < MARKER_BYTES_MAX
        };
        if !is_own {
            return Err(not_empty(dir));
        }
    }
    for outer in dir.ancestors().skip(1) {
        if let Ok(Contents::Intact(_)) = MARKER.read(disk, outer).await {
            let outer = outer.display();
            let why = format!("this directory is inside the chunk directory {outer}");
            let hint = "use one separate directory for each disk";
            return Err(Error::usage(why).at(dir.display()).hint(hint));
        }
    }
    Ok(())
}

fn not_empty(dir: &Path) -> Error {
    Error::usage("a new chunk directory must be empty")
        .at(dir.display())
        .hint("name an empty directory, such as a new subdirectory of this one")
}

fn unusable(error: Error) -> Error {
    match error.code {
        Code::Locked => with_hint(error, "stop that process first, or name another directory"),
        Code::NoSpace => error.hint("free space on that disk"),
        _ => error.hint(
            "name a directory that the node's user can read and write; with systemd, it must also be \
             in ReadWritePaths=",
        ),
    }
}

/// Replaces a hint that is meant for the start of a node.
fn with_hint(error: Error, hint: &str) -> Error {
    let hint = Some(hint.to_owned());
    Error { hint, ..error }
}
