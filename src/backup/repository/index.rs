//! Pure: the index, which says where each blob is. It takes about 46 bytes for a blob: the row in
//! its pack's table, and the *number* of that row in a hash table. Rows are numbered across packs.

use crate::format::pack::PackTable;
use crate::format::{BlobHash, ObjectId};
use crate::repository::files::StoredFile;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use std::collections::{BTreeSet, HashMap};
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// A pack that exists.
#[derive(Clone)]
pub(super) struct IndexedPack {
    pub file: StoredFile,
    pub table: PackTable,
    /// `None`: no corruption is known. Empty: only its table or its length is wrong.
    pub corrupt_rows: Option<BTreeSet<usize>>,
    /// Whether an index file holds its table.
    pub is_saved: bool,
    first_number: u32,
}

impl IndexedPack {
    /// Returns false if a blob is known to be corrupt.
    pub fn is_intact(&self, row: usize) -> bool {
        !self
            .corrupt_rows
            .as_ref()
            .is_some_and(|rows| rows.contains(&row))
    }
}

/// One stored copy of a blob.
#[derive(Clone)]
pub(super) struct BlobLocation {
    pub pack: StoredFile,
    pub row: usize,
    /// The frame in the pack.
    pub range: Range<u64>,
    pub is_intact: bool,
}

/// The blobs of a set of packs.
pub(super) struct BlobIndex {
    packs: Vec<IndexedPack>,
    positions: HashMap<ObjectId, usize>,
    rows: u32,
    /// The number of the first row with each hash.
    first_copies: HashTable<u32>,
    /// The later rows, by the number of the first. Concurrent backups and repairs write those.
    other_copies: HashMap<u32, Vec<u32>>,
    /// Keeps a hostile repository from choosing hashes that collide in the hash table.
    seed: u64,
}

impl BlobIndex {
    /// Returns an empty index with capacity for `rows`.
    pub fn new(seed: u64, rows: usize) -> BlobIndex {
        BlobIndex {
            packs: Vec::new(),
            positions: HashMap::new(),
            rows: 0,
            first_copies: HashTable::with_capacity(rows),
            other_copies: HashMap::new(),
            seed,
        }
    }

    /// Adds a pack. The blobs beyond the end of a truncated one count as corrupt.
    pub fn add(&mut self, file: StoredFile, table: PackTable, is_saved: bool) {
        let first_number = self.rows;
        self.rows = first_number
            .checked_add(table.blobs() as u32)
            .expect("memory runs out before 2^32 rows");
        let cut_off = (0..table.blobs()).filter(|&row| table.range(row).end > file.bytes);
        self.positions.insert(file.id, self.packs.len());
        self.packs.push(IndexedPack {
            file,
            table: table.clone(),
            corrupt_rows: (file.bytes != table.pack_bytes()).then(|| cut_off.collect()),
            is_saved,
            first_number,
        });
        for (row, number) in (first_number..self.rows).enumerate() {
            let hash = table.hash(row);
            let entry = self.first_copies.entry(
                xxh3_64_with_seed(&hash.0, self.seed),
                |&other| hash_of(&self.packs, other) == hash,
                |&other| xxh3_64_with_seed(&hash_of(&self.packs, other).0, self.seed),
            );
            match entry {
                Entry::Occupied(first) => self
                    .other_copies
                    .entry(*first.get())
                    .or_default()
                    .push(number),
                Entry::Vacant(free) => {
                    free.insert(number);
                }
            }
        }
    }

    pub fn packs(&self) -> &[IndexedPack] {
        &self.packs
    }

    pub fn pack(&self, id: ObjectId) -> Option<&IndexedPack> {
        self.packs.get(*self.positions.get(&id)?)
    }

    pub fn pack_mut(&mut self, id: ObjectId) -> Option<&mut IndexedPack> {
        self.packs.get_mut(*self.positions.get(&id)?)
    }

    /// Adds to the corrupt blobs of a pack.
    pub fn mark_corrupt(&mut self, pack: ObjectId, rows: impl IntoIterator<Item = usize>) {
        if let Some(pack) = self.pack_mut(pack) {
            pack.corrupt_rows.get_or_insert_default().extend(rows);
        }
    }

    /// Returns the number of rows, which is above every blob's number.
    pub fn rows(&self) -> usize {
        self.rows as usize
    }

    /// Returns the number of a blob, which is that of its first row.
    pub fn number(&self, hash: &BlobHash) -> Option<u32> {
        let is_match = |&number: &u32| hash_of(&self.packs, number) == *hash;
        self.first_copies
            .find(xxh3_64_with_seed(&hash.0, self.seed), is_match)
            .copied()
    }

    /// Returns all copies of a blob, also corrupt ones.
    pub fn copies(&self, hash: &BlobHash) -> impl Iterator<Item = BlobLocation> {
        let first = self.number(hash);
        let others = first.and_then(|first| self.other_copies.get(&first));
        let numbers = first
            .into_iter()
            .chain(others.into_iter().flatten().copied());
        numbers.map(|number| {
            let (pack, row) = find_row(&self.packs, number);
            BlobLocation {
                pack: pack.file,
                row,
                range: pack.table.range(row),
                is_intact: pack.is_intact(row),
            }
        })
    }

    /// Returns whether a blob has a copy that is not known to be corrupt.
    pub fn contains(&self, hash: &BlobHash) -> bool {
        self.copies(hash).any(|copy| copy.is_intact)
    }
}

fn find_row(packs: &[IndexedPack], number: u32) -> (&IndexedPack, usize) {
    let pack = &packs[packs.partition_point(|pack| pack.first_number <= number) - 1];
    (pack, (number - pack.first_number) as usize)
}

fn hash_of(packs: &[IndexedPack], number: u32) -> BlobHash {
    let (pack, row) = find_row(packs, number);
    pack.table.hash(row)
}
