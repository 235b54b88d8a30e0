//! The memory of a memtable. Records lie one after the other in large blocks, so a record
//! costs no allocation, and a flush frees a few blocks instead of countless small objects.
//!
//! A record is `sequence u64, key length u32, value length u32, key, value`. A deletion has
//! `u32::MAX` as its value length.

use parking_lot::Mutex;
use std::sync::Arc;

/// Size of a block.
const BLOCK_BYTES: usize = 256 << 10;
/// A larger record gets a block of its own, so at most an eighth of a block stays unused.
const SHARED_RECORD_BYTES_MAX: usize = BLOCK_BYTES / 8;
const HEADER_BYTES: usize = 16;
/// The value length of a deletion.
const DELETION: u32 = u32::MAX;

/// One version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record<'a> {
    /// The publish that wrote it.
    pub sequence: u64,
    pub key: &'a [u8],
    /// With its checksum. `None` is a deletion.
    pub value: Option<&'a [u8]>,
}

impl Record<'_> {
    /// Returns the bytes of the key and the value.
    pub fn payload_bytes(&self) -> usize {
        self.key.len() + self.value.map_or(0, <[u8]>::len)
    }

    fn header(&self) -> [u8; HEADER_BYTES] {
        let length = |bytes: &[u8]| u32::try_from(bytes.len()).expect("a record is below 4 GiB");
        let mut header = [0; HEADER_BYTES];
        header[..8].copy_from_slice(&self.sequence.to_le_bytes());
        header[8..12].copy_from_slice(&length(self.key).to_le_bytes());
        header[12..].copy_from_slice(&self.value.map_or(DELETION, length).to_le_bytes());
        header
    }
}

/// The position of a record in its arena.
#[derive(Clone, Copy, Debug)]
pub(super) struct Address {
    block: u32,
    offset: u32,
}

/// Records that are freed all at once.
#[derive(Default)]
pub(super) struct Arena {
    blocks: Vec<Vec<u8>>,
    /// The block that takes the next small record.
    open: Option<usize>,
    bytes: usize,
    /// The empty blocks that the node's earlier arenas have left. The allocator would return them to the
    /// kernel, and faulting them in again takes a twentieth of a busy node's time.
    free_list: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl Drop for Arena {
    fn drop(&mut self) {
        let blocks = self.blocks.drain(..);
        let mut reusable = Vec::from_iter(blocks.filter(|it| it.capacity() == BLOCK_BYTES));
        reusable.iter_mut().for_each(Vec::clear);
        // Replaces the list, so that it never has more than the blocks of one arena.
        std::mem::swap(&mut *self.free_list.lock(), &mut reusable);
    }
}

impl Arena {
    /// Returns an empty arena that reuses the blocks of this one, once it is dropped.
    pub fn successor(&self) -> Arena {
        let mut next = Arena::default();
        next.free_list = self.free_list.clone();
        next
    }

    /// Takes the blocks that wait to be reused.
    pub fn take_free_blocks(&self) -> Vec<Vec<u8>> {
        std::mem::take(&mut *self.free_list.lock())
    }

    /// Returns the size of all blocks, without the free part of the open one.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn get(&self, at: Address) -> Record<'_> {
        let bytes = &self.blocks[at.block as usize][at.offset as usize..];
        let (sequence, bytes) = take(bytes);
        let (key_len, bytes) = take(bytes);
        let (value_len, bytes) = take(bytes);
        let (key, bytes) = bytes.split_at(u32::from_le_bytes(key_len) as usize);
        let value_len = u32::from_le_bytes(value_len);
        Record {
            sequence: u64::from_le_bytes(sequence),
            key,
            value: (value_len != DELETION).then(|| &bytes[..value_len as usize]),
        }
    }

    /// Returns only the key, for a search.
    #[inline]
    pub fn key(&self, at: Address) -> &[u8] {
        let bytes = &self.blocks[at.block as usize][at.offset as usize..];
        let (key_len, _) = take(&bytes[8..]);
        &bytes[HEADER_BYTES..][..u32::from_le_bytes(key_len) as usize]
    }

    pub fn push(&mut self, record: Record<'_>) -> Address {
        let size = HEADER_BYTES + record.payload_bytes();
        let index = self.block_for(size);
        let block = &mut self.blocks[index];
        let at = Address {
            block: u32::try_from(index).expect("a block has at least 32 KiB"),
            offset: u32::try_from(block.len()).expect("a record starts within `BLOCK_BYTES`"),
        };
        block.extend_from_slice(&record.header());
        block.extend_from_slice(record.key);
        block.extend_from_slice(record.value.unwrap_or_default());
        self.bytes += size;
        at
    }

    /// Replaces a record with a version of the same key, in place if that fits.
    pub fn replace(&mut self, at: Address, record: Record<'_>) -> Address {
        if record.payload_bytes() > self.get(at).payload_bytes() {
            return self.push(record);
        }
        let bytes = &mut self.blocks[at.block as usize][at.offset as usize..];
        let value = record.value.unwrap_or_default();
        bytes[..HEADER_BYTES].copy_from_slice(&record.header());
        bytes[HEADER_BYTES + record.key.len()..][..value.len()].copy_from_slice(value);
        at
    }

    /// Returns the index of a block with `size` free bytes.
    fn block_for(&mut self, size: usize) -> usize {
        let new = self.blocks.len();
        if size > SHARED_RECORD_BYTES_MAX {
            self.blocks.push(Vec::with_capacity(size));
            return new;
        }
        if let Some(open) = self.open {
            let free = BLOCK_BYTES - self.blocks[open].len();
            if size <= free {
                return open;
            }
            self.bytes += free;
        }
        let reused = self.free_list.lock().pop();
        self.blocks
            .push(reused.unwrap_or_else(|| Vec::with_capacity(BLOCK_BYTES)));
        self.open = Some(new);
        new
    }
}

fn take<const N: usize>(bytes: &[u8]) -> ([u8; N], &[u8]) {
    let (field, rest) = bytes.split_first_chunk().expect("a record has a header");
    (*field, rest)
}
