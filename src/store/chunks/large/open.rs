//! Keeps the fragments that were opened last, with their verified outboards.

use crate::chunks::index::rows::Location;
use crate::chunks::large::file::LargeChunk;
use dfs_core::types::FragmentId;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;

/// Each entry keeps a file or a pack open.
pub struct OpenChunks {
    len_max: usize,
    /// The oldest first. It is short enough to search.
    entries: Mutex<VecDeque<(FragmentId, Location, Arc<LargeChunk>)>>,
}

impl OpenChunks {
    pub fn new(len_max: usize) -> OpenChunks {
        OpenChunks {
            len_max,
            entries: Mutex::default(),
        }
    }

    /// Returns the fragment if it was opened at this location.
    pub fn get(&self, id: FragmentId, location: Location) -> Option<Arc<LargeChunk>> {
        let entries = self.entries.lock();
        let (_, opened_at, chunk) = entries.iter().rfind(|entry| entry.0 == id)?;
        (*opened_at == location).then(|| chunk.clone())
    }

    pub fn insert(&self, id: FragmentId, location: Location, chunk: Arc<LargeChunk>) {
        let mut entries = self.entries.lock();
        entries.retain(|entry| entry.0 != id);
        entries.push_back((id, location, chunk));
        if entries.len() > self.len_max {
            entries.pop_front();
        }
    }

    /// Evicts a fragment, so that the next read opens it again.
    pub fn evict(&self, id: FragmentId) {
        self.entries.lock().retain(|entry| entry.0 != id);
    }

    /// Evicts the records of a pack, which would keep its space after its removal.
    pub fn evict_pack(&self, pack: u64) {
        let mut entries = self.entries.lock();
        entries.retain(|(_, location, _)| location.pack() != Some(pack));
    }
}
