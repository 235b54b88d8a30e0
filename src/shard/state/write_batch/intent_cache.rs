//! Pure: stages intents, and caches which directories have an intent below them.

use crate::schema::keys;
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::Inode;
use std::collections::BTreeSet;
use std::sync::Arc;

impl WriteBatch<'_> {
    /// Returns whether the shard may have intents.
    pub(crate) fn has_intents(&self) -> bool {
        self.intents
    }

    /// Returns the directories that contain intents, and all their ancestors.
    pub(crate) fn intent_dirs(&mut self) -> Result<Arc<BTreeSet<Inode>>> {
        if let Some(known) = &self.intent_dirs {
            return Ok(Arc::clone(known));
        }
        self.uncharged(Self::find_intent_dirs)
    }

    fn find_intent_dirs(&mut self) -> Result<Arc<BTreeSet<Inode>>> {
        let table = keys::table(keys::INTENTS);
        let mut parents = BTreeSet::new();
        self.scan(&table, keys::after(&table).as_deref(), &mut |key, _| {
            parents.insert(keys::inode_of(key)?);
            Ok(true)
        })?;
        // The freeze intent belongs to no directory.
        parents.remove(&Inode(0));
        let root = self.header.root;
        let mut dirs = BTreeSet::new();
        for mut at in parents {
            // The ancestors of a known directory are already in the set.
            while dirs.insert(at) && at != root {
                at = self.dir(at)?.parent;
            }
        }
        let dirs = Arc::new(dirs);
        self.intent_dirs = Some(Arc::clone(&dirs));
        Ok(dirs)
    }

    /// Runs `run` with intent checks disabled, to execute a committed transaction.
    pub(crate) fn without_intents<T>(&mut self, run: impl FnOnce(&mut Self) -> T) -> T {
        let intents = std::mem::replace(&mut self.intents, false);
        let result = run(self);
        self.intents |= intents;
        result
    }

    /// Puts an intent on a name and clears the path cache. A cached path may lead through the name,
    /// and the next request must wait just as on a replica without that cache entry.
    pub(crate) fn put_intent(&mut self, key: Bytes, value: Bytes) {
        self.intents = true;
        self.clear_path_cache();
        self.stage(key, Some(value));
    }
}
