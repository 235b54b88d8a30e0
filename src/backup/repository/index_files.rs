//! Loads and saves the index. The listing of `packs/` decides which packs exist. Index files only
//! save reading the table of each, so the packs of a killed backup are found too.

use crate::format::ObjectId;
use crate::format::pack::{self, CorruptionRecord, FOOTER_BYTES, PackTable};
use crate::repository::files::{CONCURRENT_REQUESTS, Folder, Repository, StoredFile, is_loss};
use crate::repository::index::{BlobIndex, IndexedPack};
use dfs_core::error::{Code, Result};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};

/// An index file ends once it has this many bytes.
const INDEX_FILE_BYTES: usize = 4 << 20;
/// Each backup adds a shorter one. Beyond this many, the index is written again.
const SHORT_INDEX_FILES_MAX: usize = 32;
/// How often loading starts over because a prune has removed a listed pack.
const RELOADS_MAX: u32 = 3;

/// What loading the index has found besides the blobs.
#[derive(Default)]
pub(super) struct Inventory {
    /// The readable index files, each with the packs that it names.
    pub index_files: Vec<(StoredFile, Vec<ObjectId>)>,
    pub records: Vec<(StoredFile, CorruptionRecord)>,
    /// Corrupt index files and records, and packs of which no table is readable.
    pub unreadable: Vec<StoredFile>,
    /// Packs that an index file names, but that do not exist.
    pub missing_packs: BTreeSet<ObjectId>,
    is_outdated: bool,
}

impl Inventory {
    /// Returns whether the index files are corrupt, outdated or too many.
    pub fn needs_new_index(&self) -> bool {
        let files = self.index_files.iter();
        let short_files = files.filter(|(file, _)| file.bytes < INDEX_FILE_BYTES as u64);
        short_files.count() > SHORT_INDEX_FILES_MAX
            || !self.missing_packs.is_empty()
            || self
                .unreadable
                .iter()
                .any(|file| file.folder == Folder::Index)
    }

    /// Returns the content of a file, or notes that it is corrupt or was removed since the listing.
    fn accept<T>(&mut self, file: StoredFile, content: Result<T>) -> Result<Option<T>> {
        match content {
            Ok(content) => return Ok(Some(content)),
            Err(error) if !is_loss(&error) => return Err(error),
            Err(error) if error.code == Code::Corrupt => self.unreadable.push(file),
            Err(_) => self.is_outdated |= file.folder == Folder::Packs,
        }
        Ok(None)
    }
}

impl Repository {
    /// Loads the index of all packs that exist now.
    pub(super) fn load_index(&self) -> BoxFuture<'_, Result<(BlobIndex, Inventory)>> {
        Box::pin(async move {
            let mut reloads = 0;
            loop {
                let mut inventory = Inventory::default();
                let mut index = self.load_tables(&mut inventory).await?;
                if !inventory.is_outdated || reloads == RELOADS_MAX {
                    self.load_records(&mut index, &mut inventory).await?;
                    return Ok((index, inventory));
                }
                reloads += 1;
            }
        })
    }

    async fn load_tables(&self, inventory: &mut Inventory) -> Result<BlobIndex> {
        // In this order, because a concurrent backup writes its packs before their index file.
        let index_files = self.list(Folder::Index).await?;
        let packs = self.list(Folder::Packs).await?;
        let existing: BTreeSet<_> = packs.iter().map(|file| file.id).collect();
        let mut unsaved: BTreeMap<_, _> = packs.into_iter().map(|file| (file.id, file)).collect();
        let mut tables = Vec::new();

        let read = |file| self.read_file(file).map(move |plain| (file, plain));
        let mut reads = stream::iter(index_files)
            .map(read)
            .buffered(CONCURRENT_REQUESTS);
        while let Some((file, plain)) = reads.next().await {
            let Some(saved) = inventory.accept(file, plain.and_then(pack::decode_index))? else {
                continue;
            };
            inventory
                .index_files
                .push((file, saved.iter().map(|(id, _)| *id).collect()));
            for (id, table) in saved {
                tables.extend(unsaved.remove(&id).map(|pack| (pack, table, true)));
                if !existing.contains(&id) {
                    inventory.missing_packs.insert(id);
                }
            }
        }

        let read = |file| self.read_table(file).map(move |table| (file, table));
        let mut reads = stream::iter(unsaved.into_values())
            .map(read)
            .buffered(CONCURRENT_REQUESTS);
        while let Some((file, table)) = reads.next().await {
            tables.extend(
                inventory
                    .accept(file, table)?
                    .map(|table| (file, table, false)),
            );
        }

        let seed = self.env.rng.u64();
        let build = move || {
            let rows = tables
                .iter()
                .map(|(_, table, _): &(_, PackTable, _)| table.blobs());
            let mut index = BlobIndex::new(seed, rows.sum());
            for (file, table, is_saved) in tables {
                index.add(file, table, is_saved);
            }
            index
        };
        Ok(self.env.run_blocking(build).await)
    }

    async fn load_records(&self, index: &mut BlobIndex, inventory: &mut Inventory) -> Result<()> {
        for file in self.list(Folder::Corrupt).await? {
            let json = self.read_file(file).await;
            let record = json.and_then(|json| CorruptionRecord::decode(&json));
            if let Some(record) = inventory.accept(file, record)? {
                index.mark_corrupt(record.pack, record.rows.iter().copied());
                inventory.records.push((file, record));
            }
        }
        Ok(())
    }

    /// Reads the table at the end of a pack.
    pub(super) async fn read_table(&self, file: StoredFile) -> Result<PackTable> {
        let name = file.name();
        let footer = self
            .get(&name, file.bytes.saturating_sub(FOOTER_BYTES)..file.bytes)
            .await?;
        let range = pack::table_range(&footer, file.bytes)?;
        let frame = self.get(&name, range.clone()).await?;
        let len = frame.len();
        PackTable::decode(self.cipher(file).decode(range.start, frame.into(), len)?)
    }

    /// Saves the tables that no index file holds, or replaces all index files if they need it.
    /// Returns index files that together name all of `packs`.
    pub(super) async fn save_index(
        &self,
        mut packs: Vec<IndexedPack>,
        inventory: &Inventory,
    ) -> Result<Vec<ObjectId>> {
        let mut old_files: Vec<_> = inventory
            .index_files
            .iter()
            .map(|(file, _)| *file)
            .collect();
        let mut ids = Vec::new();
        if inventory.needs_new_index() {
            old_files.extend(
                inventory
                    .unreadable
                    .iter()
                    .filter(|file| file.folder == Folder::Index),
            );
        } else {
            packs.retain(|pack| !pack.is_saved);
            ids.extend(old_files.drain(..).map(|file| file.id));
        }
        let mut plain = Vec::new();
        while let Some(pack) = packs.pop() {
            pack.table.append_to_index(pack.file.id, &mut plain);
            if plain.len() >= INDEX_FILE_BYTES || packs.is_empty() {
                ids.push(self.write_file(Folder::Index, &plain).await?.id);
                plain.clear();
            }
        }
        for file in old_files {
            if let Err(error) = self.storage.delete(&file.name()).await {
                tracing::warn!("old index files stay in the repository: {error}");
                break;
            }
        }
        Ok(ids)
    }
}
