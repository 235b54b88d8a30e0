//! Lists the packs that may have tombstones which the flushed index lacks, so that a start need not
//! read all packs. A full hard disk has over 100,000, and each would take two seeks.
//!
//! As with the write-intent bitmap of Linux's software RAID, a pack is listed durably before it is written
//! to, and leaves the list only after a flush of the index. Without an intact list, recovery reads every
//! pack. So a store that cannot write the list removes it, and a small one never creates it.

use crate::chunks::fail_stop::FailStop;
use crate::chunks::index::Index;
use crate::state_file::{BodyBytes, Contents, StateFile};
use dfs_core::codec;
use dfs_core::error::{Code, Result};
use dfs_env::Disk;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const FILE: StateFile<BTreeSet<u64>> = StateFile {
    name: "write-intents",
    description: "the list of changed packs",
    magic: b"dfs-wint",
    // Far more than the packs of one commit need.
    body_bytes: BodyBytes::AtMost(64 << 10),
    encode: |packs| codec::encode(packs),
    decode: |body| codec::decode(body).ok(),
};

pub(crate) struct WriteIntents {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    guard: Arc<FailStop>,
    /// See [`crate::chunks::ChunkOptions::recent_packs`].
    recent_packs: usize,
    /// What the file has; `None` if there is no intact one.
    listed: Mutex<Option<BTreeSet<u64>>>,
}

impl WriteIntents {
    /// Reads the list. One that cannot be read is removed, because it might be readable later.
    pub async fn open(
        disk: Arc<dyn Disk>,
        dir: &Path,
        guard: Arc<FailStop>,
        recent_packs: usize,
    ) -> Result<WriteIntents> {
        let intents = WriteIntents {
            disk,
            dir: dir.to_owned(),
            guard,
            recent_packs,
            listed: Mutex::default(),
        };
        match FILE.read(&*intents.disk, dir).await? {
            Contents::Intact(packs) => *intents.listed.lock() = Some(packs),
            Contents::Missing => {}
            Contents::Corrupt | Contents::Unreadable(_) => intents.remove_file().await?,
        }
        Ok(intents)
    }

    /// Returns the packs that recovery need not read. Call it before the index changes.
    ///
    /// Only recent packs can have unindexed records. An empty row is that of a pack which could not be
    /// opened.
    pub fn indexed_packs(&self, index: &Index) -> BTreeSet<u64> {
        let Some(listed) = &*self.listed.lock() else {
            return BTreeSet::new();
        };
        let older = index.rows().into_iter().rev().skip(self.recent_packs);
        let indexed = older.filter(|(pack, row)| row.records > 0 && !listed.contains(pack));
        indexed.map(|(pack, _)| pack).collect()
    }

    /// Returns once recovery is certain to read these packs. Also creates the list if it is due. The
    /// caller holds `appending`, and has no tombstones that it has not applied to the index.
    ///
    /// # Errors
    /// Only those that stop the store.
    pub async fn record(&self, index: &Index, packs: &[u64]) -> Result<()> {
        let mut list = match &*self.listed.lock() {
            Some(listed) if packs.iter().all(|pack| listed.contains(pack)) => return Ok(()),
            None if index.pack_count() <= self.recent_packs => return Ok(()),
            listed => listed.clone(),
        };
        list.take_if(|listed| listed.len() >= self.recent_packs);
        if list.is_none() {
            match index.flush().await {
                Err(error) if error.code == Code::NoSpace => return self.remove_file().await,
                flushed => flushed?,
            }
        }
        let mut list = list.unwrap_or_default();
        list.extend(packs);
        if let Err(error) = FILE.write(&*self.disk, &self.dir, &list).await {
            tracing::debug!(%error, "cannot list the changed packs; the next start reads all");
            return self.remove_file().await;
        }
        *self.listed.lock() = Some(list);
        Ok(())
    }

    async fn remove_file(&self) -> Result<()> {
        let path = FILE.path(&self.dir);
        let removed = match self.disk.remove(&path).await {
            Ok(()) => self.disk.sync_dir(&self.dir).await,
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error),
        };
        removed.map_err(|e| self.guard.failed_write("remove", &path, &e))?;
        *self.listed.lock() = None;
        Ok(())
    }
}
