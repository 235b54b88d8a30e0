//! Reads entire packs, and records their corrupt blobs in the repository. A recorded blob counts as
//! absent, so the next backup stores it again, which also repairs the earlier backups.

use crate::format::BlobRef;
use crate::format::frame::{self, FileCipher};
use crate::format::pack::{CorruptionRecord, PackTable};
use crate::repository::files::{Folder, Repository, is_loss};
use crate::repository::index::IndexedPack;
use crate::repository::reader::BlobReader;
use bytes::Bytes;
use dfs_client::Progress;
use dfs_core::error::{Code, Result};
use dfs_core::limits::CHUNK_BYTES_MAX;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, stream};
use std::collections::BTreeSet;

/// Packs that are read at once. Each is held twice in memory.
const CONCURRENT_PACKS: usize = 3;

/// A pack that was read and verified.
pub(super) struct ScrubbedPack {
    /// Its `corrupt_rows` are what the read has found.
    pub pack: IndexedPack,
    /// The unprotected frame of each row; `None`: it is corrupt.
    pub frames: Vec<Option<Vec<u8>>>,
}

impl BlobReader {
    /// Reads and verifies packs, and replaces what the index knows about their corruption.
    pub(super) fn read_packs(
        &self,
        packs: Vec<IndexedPack>,
    ) -> BoxStream<'static, Result<ScrubbedPack>> {
        let reader = self.clone();
        let start = move |pack| {
            reader
                .repository
                .spawn(reader.clone().read_pack(pack).boxed())
        };
        stream::iter(packs)
            .map(start)
            .buffered(CONCURRENT_PACKS)
            .boxed()
    }

    /// Like [`read_packs`](Self::read_packs), and drops the frames.
    pub(super) async fn scrub(
        &self,
        packs: Vec<IndexedPack>,
        progress: &dyn Progress,
    ) -> Result<()> {
        progress.expect(0, packs.iter().map(|pack| pack.table.pack_bytes()).sum());
        let mut reads = self.read_packs(packs);
        while let Some(read) = reads.next().await {
            progress.advance(read?.pack.table.pack_bytes());
        }
        Ok(())
    }

    /// Returns the packs of which corruption is known.
    pub(super) fn corruption(&self) -> Vec<CorruptionRecord> {
        let record = |pack: &IndexedPack| {
            Some(CorruptionRecord {
                pack: pack.file.id,
                rows: pack.corrupt_rows.clone()?,
            })
        };
        self.index
            .read()
            .packs()
            .iter()
            .filter_map(record)
            .collect()
    }

    /// Returns whether the repository had this record when the index was loaded.
    pub(super) fn is_recorded(&self, record: &CorruptionRecord) -> bool {
        self.inventory.records.iter().any(|(_, old)| old == record)
    }

    /// Makes the repository's records equal to what the index knows.
    pub(super) async fn save_corruption(&self) -> Result<()> {
        let records = self.corruption();
        for record in &records {
            if !self.is_recorded(record) {
                self.repository
                    .write_file(Folder::Corrupt, &record.encode())
                    .await?;
            }
        }
        for (file, old) in &self.inventory.records {
            if !records.contains(old) {
                self.repository.storage.delete(&file.name()).await?;
            }
        }
        Ok(())
    }

    async fn read_pack(self, mut pack: IndexedPack) -> Result<ScrubbedPack> {
        let repository = &self.repository;
        let stored = read_frames(repository, &pack).await?;
        let cipher = repository.cipher(pack.file);
        let table = pack.table.clone();
        let verify_all = move || -> Vec<_> {
            let rows = stored.into_iter().enumerate();
            rows.map(|(row, frame)| verify(&cipher, &table, row, frame.into()))
                .collect()
        };
        let frames = repository.env.run_blocking(verify_all).await;
        let has_table = match repository.read_table(pack.file).await {
            Err(error) if !is_loss(&error) => return Err(error),
            table => table.is_ok_and(|table| table == pack.table),
        };
        let rows: BTreeSet<_> = (0..frames.len())
            .filter(|&row| frames[row].is_none())
            .collect();
        pack.corrupt_rows = (!has_table || !rows.is_empty()).then_some(rows);
        if let Some(indexed) = self.index.write().pack_mut(pack.file.id) {
            indexed.corrupt_rows.clone_from(&pack.corrupt_rows);
        }
        Ok(ScrubbedPack { pack, frames })
    }
}

/// Returns what is readable of each frame of a pack.
async fn read_frames(repository: &Repository, pack: &IndexedPack) -> Result<Vec<Bytes>> {
    let name = pack.file.name();
    let rows = 0..pack.table.blobs();
    let end = pack.table.range(rows.end - 1).end.min(pack.file.bytes);
    let all = match repository.get(&name, 0..end).await {
        // A bad sector fails the entire read, but costs only the frames in it.
        Err(error) if error.code == Code::Corrupt => None,
        read => Some(read?),
    };
    let mut frames = Vec::new();
    for row in rows {
        let range = pack.table.range(row);
        frames.push(match &all {
            Some(all) => {
                all.slice(all.len().min(range.start as usize)..all.len().min(range.end as usize))
            }
            None => match repository.get(&name, range).await {
                Err(error) if error.code == Code::Corrupt => Bytes::new(),
                read => read?,
            },
        });
    }
    Ok(frames)
}

/// Returns the unprotected frame if it holds the blob of its row.
fn verify(
    cipher: &FileCipher,
    table: &PackTable,
    row: usize,
    mut frame: Vec<u8>,
) -> Option<Vec<u8>> {
    cipher.unprotect(table.range(row).start, &mut frame).ok()?;
    let frame = Bytes::from(frame);
    let blob = BlobRef::of(&frame::content(&frame, CHUNK_BYTES_MAX as usize).ok()?);
    (blob.hash == table.hash(row)).then(|| frame.into())
}
