//! The cached answers with which `save::room` admits writes without a request.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use dfs_client::types::{FileId, Uid};
use dfs_client::{Code, Error, QuotaSubject};
use parking_lot::Mutex;
use quick_cache::sync::Cache;

/// Directories that are remembered. Each other one costs a request.
const CACHED_MAX: usize = 4_096;

/// What a mount knows about the limits of its writers.
pub(super) struct Allowances {
    /// By directory and by the owner of the file.
    pub limits: Cache<(FileId, Uid), Arc<Limits>>,
    /// The bytes that each quota has left. The directories below it share them.
    left: Mutex<BTreeMap<QuotaSubject, Weak<AtomicU64>>>,
    /// For a directory that this mount has created: an older ancestor, and until when that stands for it.
    pub new_dirs: Cache<FileId, (FileId, Duration)>,
    /// Whether the cluster has rejected content for lack of space, and has shown none since.
    pub is_cluster_full: AtomicBool,
    /// The space of each local user's rescue copies in bytes, and when that was counted.
    pub rescued: Mutex<HashMap<u32, (u64, Duration)>>,
}

/// One answer of the cluster.
pub(super) struct Limits {
    pub until: Duration,
    /// The bytes that may still be accepted without asking again. A quota that is set meanwhile thus
    /// strands only a part of the memory for written bytes.
    pub unasked_bytes: AtomicU64,
    pub quotas: Vec<(QuotaSubject, Arc<AtomicU64>)>,
}

impl Allowances {
    pub(super) fn new() -> Allowances {
        Allowances {
            limits: Cache::new(CACHED_MAX),
            left: Mutex::default(),
            new_dirs: Cache::new(CACHED_MAX),
            is_cluster_full: AtomicBool::new(false),
            rescued: Mutex::default(),
        }
    }

    /// Forgets all answers if `error` shows that one of them was too generous.
    pub(super) fn note_failure(&self, error: &Error) {
        if error.code == Code::NoSpace {
            self.limits.clear();
            self.new_dirs.clear();
            (self.is_cluster_full).fetch_or(!error.exceeds_quota(), Ordering::Relaxed);
        }
    }

    /// Returns the counter of the bytes that a quota has left.
    pub(super) fn left_of(&self, quota: &QuotaSubject) -> Arc<AtomicU64> {
        let mut all = self.left.lock();
        all.get(quota).and_then(Weak::upgrade).unwrap_or_else(|| {
            let left = Arc::default();
            all.retain(|_, other| other.strong_count() > 0);
            all.insert(quota.clone(), Arc::downgrade(&left));
            left
        })
    }

    /// Returns the ancestor that stands for a new directory, or else the directory itself.
    pub(super) fn stand_in(&self, dir: FileId, now: Duration) -> FileId {
        let new = self.new_dirs.get(&dir).filter(|(_, until)| now < *until);
        new.map_or(dir, |(ancestor, _)| ancestor)
    }
}

impl Limits {
    /// Takes the bytes, unless the cluster must be asked again first.
    pub(super) fn try_take(&self, bytes: u64, now: Duration) -> bool {
        now < self.until && try_subtract(&self.unasked_bytes, bytes) && self.take(bytes).is_ok()
    }

    /// Takes the bytes from all quotas, or returns one that lacks them.
    pub(super) fn take(&self, bytes: u64) -> Result<(), &QuotaSubject> {
        for (count, (subject, left)) in self.quotas.iter().enumerate() {
            if !try_subtract(left, bytes) {
                for (_, left) in &self.quotas[..count] {
                    left.fetch_add(bytes, Ordering::Relaxed);
                }
                return Err(subject);
            }
        }
        Ok(())
    }
}

fn try_subtract(counter: &AtomicU64, bytes: u64) -> bool {
    let subtract = |left: u64| left.checked_sub(bytes);
    (counter.try_update(Ordering::Relaxed, Ordering::Relaxed, subtract)).is_ok()
}
