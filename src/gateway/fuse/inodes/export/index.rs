//! The last known path of each file, in a database on the local disk. Any of them may be wrong or missing,
//! so a failure of the disk costs only scans.

use bytes::Bytes;
use dfs_client::kv::{KvEngine, KvOp, LmdbEngine};
use dfs_client::types::{DfsPath, FileId};
use dfs_client::{Code, Env, Error, Result};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::{DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Paths that wait in memory for the disk. Further ones are dropped.
const PENDING_MAX: usize = 65_536;
/// The database starts empty again at this size, which holds about 50 million paths. That is the only
/// way in which those of removed files leave it.
const DATABASE_BYTES_MAX: usize = 8 << 30;

/// A map from file ids to paths.
pub struct PathIndex {
    env: Env,
    shared: Arc<Shared>,
}

struct Shared {
    dir: PathBuf,
    pending: Mutex<BTreeMap<FileId, DfsPath>>,
    /// Opened at its first use, since the predecessor of a takeover still has it. Locked only on threads
    /// that may block, and before `pending`.
    database: Mutex<Option<Database>>,
}

struct Database {
    engine: LmdbEngine,
    _lock: File,
}

impl PathIndex {
    pub fn new(env: Env, dir: PathBuf) -> PathIndex {
        let shared = Arc::new(Shared {
            dir,
            pending: Mutex::default(),
            database: Mutex::default(),
        });
        PathIndex { env, shared }
    }

    /// Adds or replaces a path. Returns whether it is time for a flush.
    pub fn record(&self, id: FileId, path: DfsPath) -> bool {
        let mut pending = self.shared.pending.lock();
        if pending.len() < PENDING_MAX {
            pending.insert(id, path);
        }
        pending.len() >= PENDING_MAX / 2
    }

    pub async fn get(&self, id: FileId) -> Option<DfsPath> {
        let shared = self.shared.clone();
        let read = move || {
            let stored = shared.with_database(|engine| engine.begin_read()?.get(&key(id)));
            let stored = stored.flatten().and_then(|path| parse(&path));
            shared.pending.lock().get(&id).cloned().or(stored)
        };
        self.env.run_blocking(read).await
    }

    /// Moves the paths from memory to the disk.
    pub async fn flush(&self) {
        if self.shared.pending.lock().is_empty() {
            return;
        }
        let shared = self.shared.clone();
        let write = move || {
            shared.with_database(|engine| {
                let pending = std::mem::take(&mut *shared.pending.lock());
                store(engine, pending)
            })
        };
        self.env.run_blocking(write).await;
    }
}

impl Shared {
    /// Returns `None` after a failure, which is logged. A database that is full or corrupt is deleted.
    fn with_database<T>(&self, work: impl FnOnce(&LmdbEngine) -> Result<T>) -> Option<T> {
        let mut slot = self.database.lock();
        let opened = slot.take().map_or_else(|| Database::open(&self.dir), Ok);
        let result = opened.and_then(|Database { engine, _lock }| match work(&engine) {
            Ok(output) => {
                *slot = Some(Database { engine, _lock });
                Ok(output)
            }
            Err(error) => {
                drop(engine);
                Database::delete(&self.dir);
                Err(error)
            }
        });
        let log = |error: &Error| match error.code {
            Code::Busy => tracing::debug!(%error, "cannot use the index of the export yet"),
            _ => tracing::warn!(%error, "cannot use the index of the export; handles need scans"),
        };
        result.inspect_err(log).ok()
    }
}

impl Database {
    fn open(dir: &Path) -> Result<Database> {
        // It has the names of private files.
        let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
        let lock = created.and_then(|()| File::open(dir));
        let lock = lock.map_err(|error| Error::io("create", dir, &error))?;
        let in_use = |_| Error::new(Code::Busy, "another process uses it").at(dir.display());
        lock.try_lock().map_err(in_use)?;
        let engine = LmdbEngine::open(&Database::files(dir), DATABASE_BYTES_MAX);
        Ok(Database {
            engine: engine.inspect_err(|_| Database::delete(dir))?,
            _lock: lock,
        })
    }

    /// The caller must hold the lock.
    fn delete(dir: &Path) {
        // If it stays, the next use fails and tries again.
        let _ = std::fs::remove_dir_all(Database::files(dir));
    }

    fn files(dir: &Path) -> PathBuf {
        dir.join("paths")
    }
}

/// Writes only the paths that differ, since most lookups find a file where it was.
fn store(engine: &LmdbEngine, paths: BTreeMap<FileId, DfsPath>) -> Result<()> {
    let stored = engine.begin_read()?;
    let mut changes = Vec::new();
    for (id, path) in paths {
        let path = Bytes::copy_from_slice(path.as_str().as_bytes());
        if stored.get(&key(id))?.as_ref() != Some(&path) {
            changes.push(KvOp::Put(key(id), path));
        }
    }
    drop(stored);
    if changes.is_empty() {
        return Ok(());
    }
    engine.commit(changes)
}

fn key(id: FileId) -> Bytes {
    Bytes::copy_from_slice(&id.0.to_be_bytes())
}

fn parse(path: &[u8]) -> Option<DfsPath> {
    DfsPath::parse(str::from_utf8(path).ok()?).ok()
}
