//! The simulated implementation of `KvEngine`: an ordered map on a `SimDisk`, subject to that
//! disk's crash points and faults. Created by the simulated environment.
//!
//! Invariants:
//! 1. A commit is atomic, and survives a crash once it has returned.
//! 2. A reader's map never changes: a commit copies the map if it has readers.
//! 3. After a commit fails for any reason but lack of space, all commits and reads fail.

use crate::engine::{KvEngine, KvOp, KvRead, Visit, check_op, check_range};
use crate::sim::disk::engine_state::{EngineState, Map, entry_bytes};
use crate::sim::disk::{OpKind, SimDisk};
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A KV engine on a simulated disk.
pub struct ModelEngine {
    disk: SimDisk,
    path: PathBuf,
    failed: AtomicBool,
}

impl ModelEngine {
    /// Opens the engine at `path`; it is empty if it did not exist.
    pub fn open(disk: &SimDisk, path: &Path) -> ModelEngine {
        ModelEngine {
            disk: disk.clone(),
            path: path.to_owned(),
            failed: AtomicBool::new(false),
        }
    }

    /// Flips one bit in the value of `key`. Returns false if there is no such byte.
    pub fn flip_bit(&self, key: &[u8], byte: usize, bit: u8) -> bool {
        let flipped = self
            .disk
            .with_engine(OpKind::EngineRead, &self.path, |state| {
                let value = Arc::make_mut(&mut state.map).get_mut(key)?;
                let mut bytes = value.to_vec();
                *bytes.get_mut(byte)? ^= 1 << (bit % 8);
                *value = Bytes::from(bytes);
                Some(())
            });
        matches!(flipped, Ok(Some(())))
    }

    fn check_alive(&self) -> Result<()> {
        if self.failed.load(Ordering::Acquire) {
            return Err(Error::failed("an earlier commit failed").at(self.path.display()));
        }
        Ok(())
    }

    fn read<T>(&self, work: impl FnOnce(&mut EngineState) -> T) -> Result<T> {
        self.check_alive()?;
        self.disk
            .with_engine(OpKind::EngineRead, &self.path, work)
            .map_err(|error| Error::io("read the database", &self.path, &error))
    }
}

impl KvEngine for ModelEngine {
    fn begin_read(&self) -> Result<Box<dyn KvRead>> {
        let map = self.read(|state| state.map.clone())?;
        let disk = self.disk.clone();
        Ok(Box::new(ModelRead { disk, map }))
    }

    fn commit(&self, ops: Vec<KvOp>) -> Result<()> {
        ops.iter().try_for_each(check_op)?;
        self.check_alive()?;
        let needed = ops.iter().map(|op| match op {
            KvOp::Put(key, value) => entry_bytes(key, value),
            KvOp::Delete(_) => 0,
        });
        if needed.sum::<u64>() > self.disk.available() {
            return Err(no_space(&self.path));
        }
        let done = self
            .disk
            .with_engine(OpKind::EngineCommit, &self.path, |state| state.apply(ops));
        match done {
            Ok(()) => Ok(()),
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => {
                Err(no_space(&self.path))
            }
            Err(error) => {
                self.failed.store(true, Ordering::Release);
                Err(Error::io("commit", &self.path, &error))
            }
        }
    }

    fn used_bytes(&self) -> Result<u64> {
        self.read(|state| state.bytes())
    }
}

fn no_space(path: &Path) -> Error {
    Error::new(Code::NoSpace, "cannot commit (the simulated disk is full)").at(path.display())
}

struct ModelRead {
    disk: SimDisk,
    map: Arc<Map>,
}

impl ModelRead {
    fn check_alive(&self) -> Result<()> {
        if self.disk.is_crashed() {
            return Err(Error::failed("this simulated host has lost power"));
        }
        Ok(())
    }
}

impl KvRead for ModelRead {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.check_alive()?;
        Ok(self.map.get(key).cloned())
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<()> {
        self.check_alive()?;
        let Some((from, to)) = check_range(from, to) else {
            return Ok(());
        };
        let upper = to.map_or(Bound::Unbounded, Bound::Excluded);
        let range = self.map.range::<[u8], _>((Bound::Included(from), upper));
        for (key, value) in range {
            if !visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}
