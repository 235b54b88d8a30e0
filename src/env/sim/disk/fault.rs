//! Pure: fault injection for the simulated disk. Counts operations and decides which ones fail, and
//! how.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// A kind of operation on the disk or on a KV engine stored on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OpKind {
    Open,
    Create,
    Read,
    Write,
    /// A file sync. `write_sync` counts as a `Write` and a `Sync`.
    Sync,
    Len,
    SetLen,
    Zero,
    Rename,
    Remove,
    CreateDir,
    List,
    SyncDir,
    Space,
    Exists,
    EngineRead,
    EngineCommit,
}

impl OpKind {
    /// Returns true if the operation can change what a restart finds, which makes it a crash point.
    pub fn mutates(self) -> bool {
        use OpKind as K;
        !matches!(
            self,
            K::Open | K::Read | K::Len | K::List | K::Space | K::Exists | K::EngineRead
        )
    }
}

/// How an operation fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultError {
    /// The device failed (EIO).
    Eio,
    /// The disk is full (ENOSPC).
    NoSpace,
    /// Power is lost during the operation.
    PowerCut,
}

/// A rule that makes matching operations fail.
#[derive(Clone, Debug)]
pub struct Fault {
    pub op: OpKind,
    /// Matches only paths that contain this string; empty matches all.
    pub path_contains: String,
    /// Number of matching operations that succeed first.
    pub after: u64,
    /// Number of matching operations that then fail; `u64::MAX` for all.
    pub times: u64,
    pub error: FaultError,
}

impl Fault {
    /// Returns a fault that fails the next `op` on a matching path with EIO, once.
    pub fn once(op: OpKind, path_contains: impl Into<String>) -> Self {
        Fault {
            op,
            path_contains: path_contains.into(),
            after: 0,
            times: 1,
            error: FaultError::Eio,
        }
    }
}

/// The fault plan's decision for one operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Proceed,
    Fail(FaultError),
    /// Power is lost during the operation: its effect is unsynced, and the caller gets an error.
    PowerCut,
}

impl Verdict {
    pub fn into_result(self) -> io::Result<()> {
        match self {
            Verdict::Proceed => Ok(()),
            Verdict::Fail(error) => Err(error.into()),
            Verdict::PowerCut => Err(crashed()),
        }
    }
}

/// The faults to inject into one disk, and its operation counts.
#[derive(Clone, Debug, Default)]
pub struct FaultPlan {
    faults: Vec<Fault>,
    /// Unreadable byte ranges, by the path that the file was opened with.
    unreadable: Vec<(PathBuf, Range<u64>)>,
    crash_at: Option<u64>,
    pub crashed: bool,
    pub mutations: u64,
    pub counts: BTreeMap<OpKind, u64>,
}

impl FaultPlan {
    pub fn add(&mut self, fault: Fault) {
        self.faults.push(fault);
    }

    pub fn clear_faults(&mut self) {
        self.faults.clear();
        self.unreadable.clear();
    }

    pub fn add_bad_range(&mut self, path: &Path, range: Range<u64>) {
        self.unreadable.push((path.to_owned(), range));
    }

    /// Checks a read against the unreadable ranges.
    ///
    /// # Errors
    /// EIO if the read overlaps one.
    pub fn admit_read(&self, path: &Path, offset: u64, len: usize) -> io::Result<()> {
        let end = offset.saturating_add(len as u64);
        let touched = |(file, bad): &(PathBuf, Range<u64>)| {
            file == path && bad.start < end && offset < bad.end
        };
        if self.unreadable.iter().any(touched) {
            Err(FaultError::Eio.into())
        } else {
            Ok(())
        }
    }

    pub fn crash_at(&mut self, mutation: u64) {
        self.crash_at = Some(mutation);
    }

    /// Counts an operation and decides its outcome.
    ///
    /// # Errors
    /// "crashed" after a power loss.
    pub fn admit(&mut self, op: OpKind, path: &Path) -> io::Result<Verdict> {
        if self.crashed {
            return Err(crashed());
        }
        *self.counts.entry(op).or_default() += 1;
        if op.mutates() {
            self.mutations += 1;
            if self.crash_at.is_some_and(|at| self.mutations >= at) {
                self.crashed = true;
                return Ok(Verdict::PowerCut);
            }
        }
        let path = path.to_string_lossy();
        for fault in &mut self.faults {
            if fault.op != op || !path.contains(&fault.path_contains) {
                continue;
            }
            if fault.after > 0 {
                fault.after -= 1;
            } else if fault.times > 0 {
                fault.times = fault
                    .times
                    .saturating_sub(u64::from(fault.times != u64::MAX));
                if fault.error == FaultError::PowerCut {
                    self.crashed = true;
                    return Ok(Verdict::PowerCut);
                }
                return Ok(Verdict::Fail(fault.error));
            }
        }
        Ok(Verdict::Proceed)
    }
}

impl From<FaultError> for io::Error {
    fn from(error: FaultError) -> Self {
        use rustix::io::Errno;
        match error {
            FaultError::Eio => Errno::IO.into(),
            FaultError::NoSpace => Errno::NOSPC.into(),
            FaultError::PowerCut => crashed(),
        }
    }
}

/// Returns the error that every operation gets after a power loss.
pub fn crashed() -> io::Error {
    io::Error::other("crashed: this simulated host has lost power")
}
