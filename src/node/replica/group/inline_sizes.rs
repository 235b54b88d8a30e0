//! Remembers the inline size of the directories that a shard's leader has just written to, so that a
//! small file needs no lookup of its policy. It never supplies the settings of a chunk: an outdated
//! entry can only leave a file inline, which the state machine accepts.

use dfs_core::types::DfsPath;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Bounds the effect of a change that this replica has not proposed, as after a failover.
const LIFETIME: Duration = Duration::from_secs(1);
/// Directories that are remembered. With the longest paths they take 1 MiB.
const DIRS_MAX: usize = 256;

/// The inline sizes of one shard. The proposer clears them after any entry that may change a policy.
#[derive(Default)]
pub struct InlineSizes(Mutex<Option<(Instant, Arc<KnownSizes>)>>);

/// The inline sizes, in bytes, that were looked up between two changes.
#[derive(Default)]
pub struct KnownSizes(Mutex<BTreeMap<DfsPath, u64>>);

impl InlineSizes {
    /// Returns the known sizes. Call it before opening the view of a lookup, so that the result is
    /// forgotten if a change comes in between.
    pub fn current(&self) -> Arc<KnownSizes> {
        let now = Instant::now();
        let mut current = self.0.lock();
        current.take_if(|(since, _)| now - *since >= LIFETIME);
        let (_, known) = current.get_or_insert_with(|| (now, Arc::default()));
        known.clone()
    }

    pub fn clear(&self) {
        *self.0.lock() = None;
    }
}

impl KnownSizes {
    pub fn get(&self, dir: &DfsPath) -> Option<u64> {
        self.0.lock().get(dir).copied()
    }

    pub fn insert(&self, dir: DfsPath, inline_bytes: u64) {
        let mut dirs = self.0.lock();
        if dirs.len() < DIRS_MAX {
            dirs.insert(dir, inline_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_size_is_forgotten_if_it_is_old_or_was_looked_up_before_a_change() {
        let sizes = InlineSizes::default();
        let dir = DfsPath::root();
        sizes.current().insert(dir.clone(), 7);
        assert_eq!(sizes.current().get(&dir), Some(7));
        tokio::time::advance(LIFETIME).await;
        assert_eq!(sizes.current().get(&dir), None);

        let before = sizes.current();
        sizes.clear();
        before.insert(dir.clone(), 7);
        assert_eq!(sizes.current().get(&dir), None);
    }
}
