//! Makes a finished chunk file the stored copy of its chunk. Called by the writer and by recovery.
//!
//! A fragment that fits a pack gets a file if memory is short, so it may be either. A file replaces
//! a record, but a record never replaces a file, so the file wins if a crash leaves both.

use crate::chunks::core::Core;
use crate::chunks::index::batch::IndexBatch;
use crate::chunks::index::rows::Location;
use crate::chunks::layout::Encoding;
use dfs_core::error::Result;
use dfs_core::types::FragmentId;
use std::path::Path;

impl Core {
    /// Durably moves a synced temporary file to its final path, and adds it to the index.
    ///
    /// # Errors
    /// `unavailable` if a corrupt inode blocks the path; another node can store the chunk.
    pub async fn install_file(
        &self,
        temporary: &Path,
        id: FragmentId,
        encoding: Encoding,
    ) -> Result<()> {
        let index = &self.index;
        let installing = self
            .large
            .install(index, &self.quarantine, temporary, id, encoding);
        let Some((directory, mut before)) = installing.await? else {
            return Ok(());
        };
        let mut appending = None;
        if self.options.may_pack(id, encoding.chunk_len)
            || matches!(before, Some(Location::Pack { .. }))
        {
            // The appender may have added or moved a record of the chunk meanwhile.
            appending = Some(self.appending.lock().await);
            self.guard.check()?;
            before = index.get(id).await?;
        }
        // A concurrent write has just appended a compressed copy.
        if let Some(record @ Location::Pack { .. }) = before
            && record.encoding().compression() > encoding.compression()
            && !self.is_unusable(&id, &record)
        {
            return self.large.uninstall(id).await;
        }
        let has_stale_row = index.has_unflushed_removal(id)
            || before.is_some_and(|before| before != Location::File { encoding });
        self.index_file(id, before, encoding).await;
        self.quarantine.remove(&id);
        drop(appending);
        drop(directory);
        // Recovery does not open indexed files, so it would not notice the new encoding.
        if has_stale_row {
            index.flush_if_space().await?;
        }
        Ok(())
    }

    /// Indexes a durable chunk file. If `before` is a record, it gets a tombstone, and the caller must
    /// exclude the appender.
    pub async fn index_file(&self, id: FragmentId, before: Option<Location>, encoding: Encoding) {
        let after = Some(Location::File { encoding });
        let Some(Location::Pack { address, .. }) = before else {
            return self.index.set_file(id, before, after);
        };
        let written = self.write_tombstones(address.pack, &[address.offset]).await;
        let mut index_batch = IndexBatch::new(&self.index);
        // The record is dead in the index, with or without its tombstone.
        if let (Ok(written), Some(row)) = (written, index_batch.row(address.pack)) {
            row.tombstones += written;
        }
        index_batch.set_location(id, before, after);
        index_batch.apply();
        self.compaction.notify_one();
    }
}
