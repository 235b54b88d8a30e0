//! The chunk directories of a real node: resolves their paths, and gives the chunk store their
//! locks, threads and index databases. Called while the data directory is opened.

use crate::boot::preflight;
use dfs_core::config::ServerSettings;
use dfs_core::error::{Code, Error, Result};
use dfs_env::kv::LmdbEngine;
use dfs_env::real::{RealDisk, RealSpawn};
use dfs_env::{Disk, Env, KvEngine};
use dfs_identity::{DirLock, NodeMeta};
use dfs_store::chunks::{
    DISK_OPERATIONS_MAX, DiskAccess, DiskLock, DiskOwner, DiskPlan, ensure_separate,
};
use futures::future::BoxFuture;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::runtime::Handle;

/// Address space reserved for the memory map of each pack index; sparse and never resized.
const INDEX_MAP_BYTES: usize = 1 << 38;
/// Longest chain of dangling symbolic links that is followed.
const LINKS_MAX: u32 = 8;

/// Checks and locks the chunk directories. `node` is `None` on a first start. With `--replace`, such a
/// start locks nothing, because the disks may turn out to be another cluster's.
///
/// # Errors
/// As [`DiskPlan::new`]; `usage` if two paths lead to one directory.
pub(super) async fn check(
    env: &Env,
    settings: &ServerSettings,
    node: Option<&NodeMeta>,
) -> Result<DiskPlan> {
    let (data, named) = separate_dirs(settings)?;
    let access = Arc::new(RealDisks {
        env: env.clone(),
        lmdb_parser: settings.lmdb_parser,
        locks: node.is_some() || settings.replace.is_none(),
    });
    let predecessor = node.map_or(settings.replace, |node| node.predecessor);
    DiskPlan::adopting(env, access, &data, &named, node.map(owner), predecessor).await
}

/// Returns the resolved paths of the data directory and of the chunk directories. It opens none.
///
/// # Errors
/// `usage` if two of them overlap.
pub fn separate_dirs(settings: &ServerSettings) -> Result<(PathBuf, Vec<PathBuf>)> {
    let data = resolved(&settings.data)?;
    let named: Result<Vec<PathBuf>> = settings.chunks.iter().map(|dir| resolved(dir)).collect();
    let named = named?;
    ensure_no_aliases(&data, &named)?;
    ensure_separate(&data, &named)?;
    Ok((data, named))
}

/// Checks that different paths are different directories, which they need not be if a disk is
/// mounted twice. The node would otherwise report its own lock as that of another process.
fn ensure_no_aliases(data: &Path, named: &[PathBuf]) -> Result<()> {
    let mut seen = BTreeMap::new();
    for dir in [data].into_iter().chain(named.iter().map(PathBuf::as_path)) {
        // The directory may not exist yet, so take the nearest one that does, and the rest.
        let identity = dir.ancestors().find_map(|above| {
            let found = above.metadata().ok()?;
            Some((found.dev(), found.ino(), dir.strip_prefix(above).ok()?))
        });
        let other = identity.and_then(|identity| seen.insert(identity, dir));
        if let Some(other) = other.filter(|other| *other != dir) {
            let other = other.display();
            let why = format!("this is the same directory as {other}, through another mount");
            let hint = "give --chunks one separate directory for each disk";
            return Err(Error::usage(why).at(dir.display()).hint(hint));
        }
    }
    Ok(())
}

/// Returns what marks a disk as this node's.
pub(super) fn owner(node: &NodeMeta) -> DiskOwner {
    DiskOwner {
        cluster: node.cluster,
        node: node.node,
    }
}

/// Returns a directory's absolute path, without symbolic links. It need not exist.
pub(super) fn resolved(dir: &Path) -> Result<PathBuf> {
    match std::path::absolute(dir) {
        Ok(dir) => Ok(resolve(&dir, LINKS_MAX)),
        Err(e) => Err(Error::io("resolve the path", dir, &e)),
    }
}

/// Replaces the symbolic links in an absolute path, also those whose target does not exist. So a
/// directory has the same path whether or not its disk is mounted.
fn resolve(path: &Path, links_left: u32) -> PathBuf {
    if let Ok(resolved) = path.canonicalize() {
        return resolved;
    }
    let Some(parent) = path.parent() else {
        return path.to_owned();
    };
    let mut parent = resolve(parent, links_left);
    let Some(name) = path.file_name() else {
        // The path ends in `..`.
        parent.pop();
        return parent;
    };
    match parent.join(name).read_link() {
        Ok(target) if links_left > 0 => resolve(&parent.join(target), links_left - 1),
        _ => parent.join(name),
    }
}

/// Opens the KV engine of a pack index. A corrupt one is deleted: it is only a cache, and the chunk
/// store rebuilds it.
pub(super) fn open_index(path: &Path, parse_pages: bool) -> Result<LmdbEngine> {
    match LmdbEngine::open_with(path, INDEX_MAP_BYTES, parse_pages) {
        Err(error) if error.code == Code::Corrupt => {
            tracing::error!(%error, "rebuilding the pack index from packs and chunk files");
            remove_index(path)?;
            LmdbEngine::open_with(path, INDEX_MAP_BYTES, parse_pages)
        }
        opened => opened,
    }
}

fn remove_index(path: &Path) -> Result<()> {
    match std::fs::remove_dir_all(path) {
        Err(e) if e.kind() != ErrorKind::NotFound => Err(Error::io("remove", path, &e)),
        _ => Ok(()),
    }
}

struct RealDisks {
    env: Env,
    /// See [`ServerSettings::lmdb_parser`].
    lmdb_parser: bool,
    /// False for a plan that is only a check. Locking writes to a directory.
    locks: bool,
}

impl RealDisks {
    /// Returns an environment with a thread of its own, which a hung disk may keep.
    fn with_own_thread(&self) -> Env {
        Env {
            spawn: Arc::new(RealSpawn::new(Handle::current(), 1)),
            ..self.env.clone()
        }
    }
}

impl DiskAccess for RealDisks {
    fn disk(&self, _: &Path) -> Arc<dyn Disk> {
        Arc::new(RealDisk::new(DISK_OPERATIONS_MAX, DISK_OPERATIONS_MAX))
    }

    fn lock<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, Result<DiskLock>> {
        Box::pin(async move {
            if !self.locks {
                return Ok(Box::new(()) as DiskLock);
            }
            let env = self.with_own_thread();
            let dir = dir.to_owned();
            let lock = env.run_blocking(move || DirLock::acquire(&dir)).await?;
            Ok(Box::new(lock) as DiskLock)
        })
    }

    fn resolve<'a>(&'a self, dir: &'a Path) -> BoxFuture<'a, Result<PathBuf>> {
        Box::pin(async move {
            let env = self.with_own_thread();
            let dir = dir.to_owned();
            env.run_blocking(move || resolved(&dir)).await
        })
    }

    fn ensure_mounted(&self, dir: &Path) -> Result<()> {
        preflight::check_mount(dir)
    }

    fn file_system(&self, dir: &Path) -> u64 {
        dir.metadata().map_or(0, |found| found.dev())
    }

    fn open_index(&self, path: &Path) -> Result<Arc<dyn KvEngine>> {
        Ok(Arc::new(open_index(path, self.lmdb_parser)?))
    }

    fn remove_index(&self, path: &Path) -> Result<()> {
        remove_index(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    #[test]
    fn a_path_resolves_alike_whether_or_not_it_exists() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().canonicalize().unwrap();
        symlink("mnt/disk", top.join("link")).unwrap();
        symlink("cycle/a", top.join("cycle")).unwrap();
        let expected = top.join("mnt/disk/dfs");
        for _ in 0..2 {
            for path in ["link/dfs", "mnt/./disk/dfs/", "mnt/disk/../disk/dfs"] {
                assert_eq!(resolve(&top.join(path), LINKS_MAX), expected, "{path}");
            }
            std::fs::create_dir_all(&expected).unwrap();
        }
        assert!(resolve(&top.join("cycle"), LINKS_MAX).starts_with(&top));
    }

    /// An unresolved symbolic link behaves like a second mount.
    #[test]
    fn two_paths_to_one_directory_are_rejected() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        std::fs::create_dir(path("disk")).unwrap();
        std::os::unix::fs::symlink(path("disk"), path("again")).unwrap();
        let check = |data, named: [&str; 2]| ensure_no_aliases(&path(data), &named.map(path));
        check("data", ["disk/a", "again/b"]).unwrap();
        check("data", ["data", "disk"]).unwrap();
        for (data, named) in [
            ("data", ["disk", "again"]),
            ("data", ["disk/new", "again/new"]),
            ("disk", ["other", "again"]),
        ] {
            assert_eq!(check(data, named).unwrap_err().code, Code::Usage);
        }
    }
}
