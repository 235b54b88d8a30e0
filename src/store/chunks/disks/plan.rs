//! Decides at startup what each chunk directory is, and locks those that will be used. It runs
//! before the node changes anything in the cluster, and marks no disk.
//!
//! | the directory | was in the list | is new |
//! |---|---|---|
//! | has this node's marker | used | used |
//! | has the marker of this node's predecessor | adopted | adopted |
//! | has another node's marker | rejected | rejected |
//! | has no marker | failed | initialized if it is empty, otherwise rejected |
//! | cannot be read or locked | failed | rejected |
//!
//! A directory that `--chunks` has stopped naming is drained if its disk is there, and otherwise
//! dropped from the list. A disk that is gone after its drain has begun has failed: it is not drained.

use crate::chunks::disks::access::DiskAccess;
use crate::chunks::disks::disk::{LockedDir, describe, total_space};
use crate::chunks::disks::files::{DiskList, DiskOwner, INDEX_DIR, MARKER};
use crate::chunks::disks::watched::WatchedDisk;
use crate::state_file::Contents;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::DISKS_MAX;
use dfs_core::types::{ClusterId, NodeId};
use dfs_env::{Disk, Env};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Entries that an empty disk may have: that of `mkfs`, and those of an interrupted start.
const IGNORED_ENTRIES: [&str; 3] = ["lost+found", "lock", "disk.new"];
/// The directories that a node uses in its data directory.
const DATA_SUBDIRS: [&str; 7] = [
    "log", "meta", "images", "chunks", "packs", "index", INDEX_DIR,
];

/// What a directory contains.
pub(super) enum DirContents {
    /// A disk of this node, with its id.
    Own(u64),
    /// A disk of another node.
    Foreign(DiskOwner),
    /// A disk of the node's predecessor, which gets a new marker.
    Adopted,
    /// A chunk store whose marker is corrupt.
    CorruptMarker(Error),
    /// Nothing, or the directory does not exist.
    Empty,
    /// Files, but no marker.
    Unmarked,
    Unreadable(Error),
}

/// Examines a directory without changing it. `owner` is `None` for a node that has no id yet.
pub(super) async fn inspect(disk: &dyn Disk, dir: &Path, owner: Option<DiskOwner>) -> DirContents {
    let names = match disk.list(dir).await {
        Ok(names) => names,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return DirContents::Empty,
        Err(e) => return DirContents::Unreadable(Error::io("list the directory", dir, &e)),
    };
    let is_ignored = |name: &PathBuf| IGNORED_ENTRIES.iter().any(|one| name == Path::new(one));
    match MARKER.read(disk, dir).await {
        Ok(Contents::Intact(marker)) if Some(marker.owner) == owner => DirContents::Own(marker.id),
        Ok(Contents::Intact(marker)) => DirContents::Foreign(marker.owner),
        Ok(Contents::Unreadable(error)) | Err(error) => DirContents::Unreadable(error),
        Ok(Contents::Corrupt) => {
            let error = Error::failed("the marker is corrupt").at(MARKER.path(dir).display());
            if names.iter().any(|name| name == Path::new("packs")) {
                DirContents::CorruptMarker(error)
            } else {
                DirContents::Unreadable(error)
            }
        }
        Ok(Contents::Missing) if names.iter().all(is_ignored) => DirContents::Empty,
        Ok(Contents::Missing) => DirContents::Unmarked,
    }
}

/// A directory that the node will use, or report as failed.
pub(super) struct PlannedDisk {
    pub dir: PathBuf,
    pub is_draining: bool,
    /// The directory has no marker.
    pub is_unmarked: bool,
    /// The error says why the disk counts as failed.
    pub locked: Result<LockedDir, String>,
}

/// The checked and locked chunk directories of a node that is starting.
pub struct DiskPlan {
    pub(super) access: Arc<dyn DiskAccess>,
    /// The list of the previous start, and that of this one.
    pub(super) before: DiskList,
    pub(super) list: DiskList,
    pub(super) disks: Vec<PlannedDisk>,
    capacity: Option<u64>,
    first_adopted: Option<(PathBuf, ClusterId)>,
}

impl DiskPlan {
    /// Checks the directories of the stored list, as the `named` ones change it. All paths
    /// are absolute and free of symbolic links. `owner` is `None` on a node's first start.
    ///
    /// # Errors
    /// `usage` for a directory that must not be used; `locked` for one that another process uses;
    /// I/O errors of the data directory and of new directories.
    pub async fn new(
        env: &Env,
        access: Arc<dyn DiskAccess>,
        data: &Path,
        named: &[PathBuf],
        owner: Option<DiskOwner>,
    ) -> Result<DiskPlan> {
        DiskPlan::adopting(env, access, data, named, owner, None).await
    }

    /// Like [`DiskPlan::new`], and also accepts the disks of `predecessor`. Attach the plan only if
    /// it has an `owner`, and that node has been removed for good.
    pub async fn adopting(
        env: &Env,
        access: Arc<dyn DiskAccess>,
        data: &Path,
        named: &[PathBuf],
        owner: Option<DiskOwner>,
        predecessor: Option<NodeId>,
    ) -> Result<DiskPlan> {
        ensure_separate(data, named)?;
        let before = DiskList::read(&*env.disk, data).await?;
        let mut list = before.with_flags(data, named);
        ensure_separate(data, &list.active)?;
        let known = before.active.iter().chain(&before.draining);
        let omitted = known.filter(|dir| !list.active.contains(dir));
        let dirs: Vec<PathBuf> = list.active.iter().chain(omitted).cloned().collect();
        let mut found = inspect_all(&*access, &dirs, owner).await;
        let first_adopted = adopt(&dirs, &mut found, owner, predecessor);
        // Lock only after all directories have passed, because locking writes to them.
        let mut accepted = Vec::new();
        let mut ids = BTreeMap::new();
        for (dir, found) in dirs.into_iter().zip(found) {
            let is_draining = !list.active.contains(&dir);
            let is_new_id = matches!(&found, DirContents::Own(id) if !ids.contains_key(id));
            let is_unmarked = matches!(found, DirContents::Empty | DirContents::Unmarked);
            let is_absent = !matches!(found, DirContents::Own(_) | DirContents::Foreign(_));
            if is_draining && !is_new_id && !(is_absent && before.draining.contains(&dir)) {
                tracing::warn!(
                    disk = %dir.display(),
                    "removing a chunk directory that is no longer named and has no disk to drain"
                );
                continue;
            }
            if let DirContents::Own(id) = &found
                && let Some(other) = ids.insert(*id, dir.clone())
            {
                return Err(same_disk_error(&dir, &other));
            }
            let id = classify(&dir, found, before.contains(&dir), owner)?;
            if id == Ok(None) && !before.contains(&dir) {
                access.ensure_mounted(&dir)?;
            }
            list.draining.extend(is_draining.then(|| dir.clone()));
            accepted.push((dir, is_draining, is_unmarked, id));
        }
        let mut disks = Vec::new();
        for (dir, is_draining, is_unmarked, id) in accepted {
            let locked = match id {
                Ok(id) => lock(&*access, &dir, id, before.contains(&dir)).await?,
                Err(why) => Err(why),
            };
            disks.push(PlannedDisk {
                dir,
                is_draining,
                is_unmarked,
                locked,
            });
        }
        let mut plan = DiskPlan {
            access,
            before,
            list,
            disks,
            capacity: None,
            first_adopted,
        };
        plan.measure(env, data).await;
        Ok(plan)
    }

    /// Returns the total size in bytes of the file systems that take new chunks; `None` if the node
    /// has no chunk directory but its data directory.
    pub fn capacity(&self) -> Option<u64> {
        self.capacity
    }

    /// Returns the first directory to adopt, with the cluster that the markers of all of them name.
    pub fn first_adopted(&self) -> Option<&(PathBuf, ClusterId)> {
        self.first_adopted.as_ref()
    }

    async fn measure(&mut self, env: &Env, data: &Path) {
        if self.list.active.is_empty() {
            return;
        }
        let data_file_system = self.access.file_system(data);
        let mut spaces = Vec::new();
        if self.list.uses_data_dir
            && let Ok(space) = env.disk.space(data).await
        {
            spaces.push((data_file_system, space));
        }
        for planned in &self.disks {
            let (Ok(locked), false) = (&planned.locked, planned.is_draining) else {
                continue;
            };
            let file_system = self.access.file_system(&planned.dir);
            if locked.id.is_none() && file_system == data_file_system {
                tracing::warn!(
                    disk = %planned.dir.display(),
                    "a new chunk directory is on the file system of the data directory; if it is \
                     meant to be a disk of its own, that disk is not mounted"
                );
            }
            if let Ok(space) = locked.disk.space(&planned.dir).await {
                spaces.push((file_system, space));
            }
        }
        self.capacity = Some(total_space(spaces).total);
    }
}

async fn inspect_all(
    access: &dyn DiskAccess,
    dirs: &[PathBuf],
    owner: Option<DiskOwner>,
) -> Vec<DirContents> {
    let mut looks = Vec::new();
    for dir in dirs {
        let disk = WatchedDisk::new(access.disk(dir));
        looks.push(async move { inspect(&*disk, dir, owner).await });
    }
    join_all(looks).await
}

/// Lets the predecessor's disks get new markers, and returns the first. They must be from the owner's
/// cluster, or without an owner all from one.
fn adopt(
    dirs: &[PathBuf],
    found: &mut [DirContents],
    owner: Option<DiskOwner>,
    predecessor: Option<NodeId>,
) -> Option<(PathBuf, ClusterId)> {
    let mut cluster = owner.map(|own| own.cluster);
    let mut first = None;
    for (dir, found) in dirs.iter().zip(found) {
        if let DirContents::Foreign(other) = *found
            && Some(other.node) == predecessor
            && *cluster.get_or_insert(other.cluster) == other.cluster
        {
            first.get_or_insert((dir.clone(), other.cluster));
            *found = DirContents::Adopted;
        }
    }
    first
}

/// Checks that no directory is named twice or contains another, and that none collides with the
/// contents of the data directory.
pub fn ensure_separate(data: &Path, named: &[PathBuf]) -> Result<()> {
    if named.len() > DISKS_MAX {
        let why = format!("too many chunk directories (at most {DISKS_MAX})");
        return Err(Error::usage(why).hint("run several nodes on this machine"));
    }
    for (at, dir) in named.iter().enumerate() {
        let contains_dir = |other: &&PathBuf| *other != dir && dir.starts_with(other);
        let why = if dir.to_str().is_none() {
            "the path of this chunk directory is not UTF-8".to_owned()
        } else if named[..at].contains(dir) {
            "this chunk directory is named twice, perhaps through a symbolic link".to_owned()
        } else if let Some(outer) = named.iter().filter(|one| *one != data).find(contains_dir) {
            let outer = outer.display();
            format!("this directory is inside the chunk directory {outer}")
        } else if dir != data && data.starts_with(dir) {
            "this chunk directory contains the data directory".to_owned()
        } else if (DATA_SUBDIRS.iter()).any(|name| dir.starts_with(data.join(name))) {
            "the node uses this part of its data directory for something else".to_owned()
        } else {
            continue;
        };
        let hint = "use one separate directory for each disk";
        return Err(Error::usage(why).at(dir.display()).hint(hint));
    }
    Ok(())
}

/// Applies the table of the module documentation. Returns the disk's id, `None` for a disk to
/// initialize, or why the disk counts as failed.
fn classify(
    dir: &Path,
    found: DirContents,
    is_known: bool,
    owner: Option<DiskOwner>,
) -> Result<Result<Option<u64>, String>> {
    match found {
        DirContents::Own(id) => Ok(Ok(Some(id))),
        DirContents::Foreign(other) => Err(foreign_disk_error(dir, other, owner)),
        DirContents::Empty | DirContents::Unmarked if is_known => {
            Ok(Err("it is not mounted, or was erased".to_owned()))
        }
        DirContents::Empty | DirContents::Adopted => Ok(Ok(None)),
        DirContents::Unmarked => Err(Error::usage("a new chunk directory must be empty")
            .at(dir.display())
            .hint("give --chunks an empty directory, such as a new subdirectory of this one")),
        DirContents::Unreadable(error) | DirContents::CorruptMarker(error) if is_known => {
            Ok(Err(describe(&error)))
        }
        DirContents::Unreadable(error) | DirContents::CorruptMarker(error) => Err(unusable(error)),
    }
}

/// Locks a directory. The inner error says why a known disk counts as failed.
async fn lock(
    access: &dyn DiskAccess,
    dir: &Path,
    id: Option<u64>,
    is_known: bool,
) -> Result<Result<LockedDir, String>> {
    match LockedDir::lock(access, dir, id).await {
        Ok(locked) => Ok(Ok(locked)),
        // The lock's own hint is about the data directory.
        Err(error) if error.code == Code::Locked => Err(Error {
            hint: Some("stop it first, or give --chunks another directory".to_owned()),
            ..error
        }),
        Err(error) if is_known => Ok(Err(describe(&error))),
        Err(error) => Err(unusable(error)),
    }
}

fn unusable(error: Error) -> Error {
    let hint = match error.code {
        Code::NoSpace => "free space on that disk, or leave it out of --chunks",
        _ => "give --chunks a directory that the node's user can read and write",
    };
    error.hint(hint)
}

pub(super) fn same_disk_error(dir: &Path, other: &Path) -> Error {
    let other = other.display();
    Error::usage(format!("this is the same disk as {other}, or a copy of it"))
        .at(dir.display())
        .hint("use only one of them")
}

pub(super) fn foreign_disk_error(dir: &Path, other: DiskOwner, own: Option<DiskOwner>) -> Error {
    let DiskOwner { cluster, node } = other;
    let whose = match own {
        Some(own) if own.cluster == cluster => format!("node {node}, not to node {}", own.node),
        Some(_) => format!("node {node} of another cluster ({cluster})"),
        None => format!("node {node} of cluster {cluster}, and this node is new"),
    };
    let hint = match own {
        // A successor has a higher id than its predecessor.
        Some(own) if own.cluster == cluster && own.node < node => format!(
            "if node {node} has replaced this node, keep this one stopped; otherwise check --data, \
             --chunks and the mounts"
        ),
        Some(_) => {
            "check --data, --chunks and the mounts; erase this directory only once its data is \
                    stored elsewhere"
                .to_owned()
        }
        None => format!(
            "check --data, --chunks and the mounts; if node {node} is lost, join its cluster with \
             --replace {node} to keep the chunks; otherwise a new node needs empty directories, also \
             in an upgrade, so erase this one only once its data is stored elsewhere"
        ),
    };
    Error::usage(format!("this chunk directory belongs to {whose}"))
        .at(dir.display())
        .hint(hint)
}
