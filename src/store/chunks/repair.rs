//! Repairs a chunk from its own data, without another node. Called by `node` before it fetches a
//! copy.

use crate::chunks::io::ReadPlan;
use crate::chunks::store::ChunkStore;
use dfs_core::error::{Code, Result};
use dfs_core::types::FragmentId;
use std::sync::Arc;

/// Bytes copied at once when a chunk is rewritten from its own data.
const REPAIR_STEP_BYTES: usize = 1 << 20;

impl ChunkStore {
    /// Rewrites an unusable chunk from its own data. This repairs a corrupt outboard or a transient
    /// read error. Returns false if the data is not intact or the chunk needs no repair. A chunk
    /// whose pack was only temporarily unopenable is not moved, and an adopted one is only verified.
    ///
    /// # Errors
    /// `no_space` and other I/O errors.
    pub async fn repair_locally(self: &Arc<Self>, id: FragmentId) -> Result<bool> {
        let location = self.core.index.get(id).await?;
        if !location.is_some_and(|location| self.core.is_unusable(&id, &location)) {
            return Ok(false);
        }
        if self.awaits_verification(&id) && self.verify(id).await.is_ok() {
            self.core.quarantine.record_verified(id);
            return Ok(true);
        }
        // A cached file was verified when it was opened; evict it to read from disk again.
        self.core.large.open.evict(id);
        match self.rewrite(id).await {
            Ok(()) => Ok(true),
            Err(error) if matches!(error.code, Code::Corrupt | Code::NotFound) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns whether a stored copy of the fragment would be unverified, and not known to be corrupt.
    pub(super) fn awaits_verification(&self, id: &FragmentId) -> bool {
        self.core.quarantine.is_unverified(id) && !self.core.quarantine.contains(id)
    }

    async fn rewrite(self: &Arc<Self>, id: FragmentId) -> Result<()> {
        let mut reader = self.open_for(id, &ReadPlan::BACKGROUND).await?;
        let mut writer = self
            .begin(id, reader.chunk_len(), reader.compression())
            .await?;
        while let Some(bytes) = reader.next(REPAIR_STEP_BYTES).await? {
            writer.write(bytes).await?;
        }
        writer.finish_with(reader.trailer()).await
    }
}
