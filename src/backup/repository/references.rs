//! Finds the blobs that backups use, and the listings below which a blob is lost. Each part is read
//! once, however many backups and directories share it, and no depth makes the walk recurse.

use crate::format::{BackupEntry, BackupExtent, BlobHash, BlobRef, Manifest};
use crate::format::{PartKind, decode_entries, decode_extents, decode_versions};
use crate::repository::backups::Backup;
use crate::repository::index::BlobIndex;
use crate::repository::reader::BlobReader;
use crate::repository::slices::ChunkSlices;
use crate::repository::writer::BlobKind;
use dfs_core::error::{Code, Result};
use dfs_core::types::FileVersion;
use futures::StreamExt;
use futures::future::BoxFuture;
use std::collections::{BTreeSet, HashSet};

/// Links from a part to its parent that a scan remembers: about 70 MB. A few hostile parts can have
/// any number. The parts with further links are read again if something is lost.
const LINKS_MAX: usize = 1 << 22;

/// The blobs that some backups use. Blobs are named by their numbers in the index.
#[derive(Default)]
pub(super) struct References {
    /// How each blob is used; `None`: not at all.
    kinds: Vec<Option<BlobKind>>,
    /// The parts that are unreadable, or have a lost blob anywhere below them.
    incomplete: HashSet<u32>,
    /// Whether a part is missing or unreadable, so that more blobs may be in use.
    pub has_lost_listing: bool,
    /// The slices of the chunks that the scan was asked for.
    slices: ChunkSlices,
}

impl References {
    /// Returns how a blob is used; `None`: not at all.
    pub fn kind(&self, index: &BlobIndex, hash: &BlobHash) -> Option<BlobKind> {
        *self.kinds.get(index.number(hash)? as usize)?
    }

    /// Returns whether a part and everything below it is stored.
    pub fn is_part_complete(&self, index: &BlobIndex, part: &BlobRef) -> bool {
        index
            .number(&part.hash)
            .is_some_and(|number| !self.incomplete.contains(&number))
    }

    /// Returns whether an entry and everything below it is stored.
    pub fn is_complete(&self, index: &BlobIndex, entry: &BackupEntry) -> bool {
        let mut blobs = entry.extents.iter().filter_map(BackupExtent::blob);
        blobs.all(|blob| index.contains(&blob.hash))
            && entry
                .listings()
                .all(|(part, _)| self.is_part_complete(index, &part))
    }
}

/// A part that is still to be read.
#[derive(Clone, Copy)]
struct QueuedPart {
    blob: BlobRef,
    number: u32,
    kind: PartKind,
}

impl QueuedPart {
    /// Decodes a part of entries or of versions.
    fn decode(&self, bytes: &[u8]) -> Result<Vec<BackupEntry>> {
        match self.kind {
            PartKind::Versions => decode_versions(bytes, &mut FileVersion(u64::MAX)),
            _ => decode_entries(bytes, &mut String::new()),
        }
    }
}

#[derive(Default)]
struct ReferenceScan {
    links_max: usize,
    references: References,
    queue: Vec<QueuedPart>,
    /// The parts that were queued. A file may have the bytes of a part, so `kinds` cannot tell.
    visited: HashSet<(u32, PartKind)>,
    /// Each part, with each part that refers to it.
    parents: BTreeSet<(u32, u32)>,
    /// The parts whose links are not all in `parents`.
    unlinked: Vec<QueuedPart>,
}

impl ReferenceScan {
    /// Notes the blobs of an entry of the part `parent`, or of a manifest.
    fn add_entry(&mut self, index: &BlobIndex, entry: &BackupEntry, parent: Option<u32>) {
        self.add_extents(index, &entry.extents, parent);
        for (blob, kind) in entry.listings() {
            let Some(number) = self.add_blob(index, &blob, BlobKind::Listing) else {
                self.lose_listing(parent);
                continue;
            };
            if self.parents.len() < self.links_max {
                self.parents.extend(parent.map(|parent| (number, parent)));
            }
            if self.visited.insert((number, kind)) {
                self.queue.push(QueuedPart { blob, number, kind });
            }
        }
    }

    fn add_extents(&mut self, index: &BlobIndex, extents: &[BackupExtent], parent: Option<u32>) {
        for blob in extents.iter().filter_map(BackupExtent::blob) {
            self.add_blob(index, &blob, BlobKind::Data);
            if !index.contains(&blob.hash) {
                self.references.incomplete.extend(parent);
            }
        }
        for extent in extents {
            if let BackupExtent::Slice {
                blob,
                chunk,
                offset,
            } = *extent
                && index.contains(&blob.hash)
            {
                self.references.slices.add(chunk, offset, blob);
            }
        }
    }

    fn add_blob(&mut self, index: &BlobIndex, blob: &BlobRef, kind: BlobKind) -> Option<u32> {
        let number = index.number(&blob.hash)?;
        *self.references.kinds.get_mut(number as usize)? = Some(kind);
        Some(number)
    }

    fn add_part(&mut self, index: &BlobIndex, part: &QueuedPart, bytes: &[u8]) -> Result<()> {
        if part.kind != PartKind::Extents {
            for entry in part.decode(bytes)? {
                self.add_entry(index, &entry, Some(part.number));
            }
            if self.parents.len() == self.links_max {
                self.unlinked.push(*part);
            }
        } else {
            self.add_extents(index, &decode_extents(bytes)?, Some(part.number));
        }
        Ok(())
    }

    fn lose_listing(&mut self, incomplete: Option<u32>) {
        self.references.has_lost_listing = true;
        self.references.incomplete.extend(incomplete);
    }

    /// Marks all known ancestors of these parts as incomplete.
    fn mark_ancestors(&mut self, mut stack: Vec<u32>) {
        while let Some(part) = stack.pop() {
            for &(_, parent) in self.parents.range((part, 0)..=(part, u32::MAX)) {
                if self.references.incomplete.insert(parent) {
                    stack.push(parent);
                }
            }
        }
    }
}

impl BlobReader {
    /// Returns whether no blob of a backup is missing or known to be corrupt. Only then may a new
    /// backup reuse its subtrees unread. This reads nothing, unless packs or index files have changed.
    pub fn is_complete<'a>(&'a self, manifest: &'a Manifest) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            if self.has_all_packs_of(manifest) {
                return Ok(true);
            }
            let references = self
                .scan(vec![&manifest.root], HashSet::new(), LINKS_MAX)
                .await?;
            Ok(references.is_complete(&self.index.read(), &manifest.root))
        })
    }

    /// Reads all listings of these backups.
    pub(super) fn references<'a>(
        &'a self,
        backups: &'a [Backup],
    ) -> BoxFuture<'a, Result<References>> {
        Box::pin(self.scan(roots_of(backups), HashSet::new(), LINKS_MAX))
    }

    /// Returns the parts of these chunks that the readable listings of these backups name.
    pub(crate) fn slices<'a>(
        &'a self,
        backups: &'a [Backup],
        chunks: HashSet<BlobHash>,
    ) -> BoxFuture<'a, Result<ChunkSlices>> {
        Box::pin(async move {
            Ok(self
                .scan(roots_of(backups), chunks, LINKS_MAX)
                .await?
                .slices)
        })
    }

    fn has_all_packs_of(&self, manifest: &Manifest) -> bool {
        let index = self.index.read();
        let is_intact = |id| {
            index
                .pack(id)
                .is_some_and(|pack| pack.corrupt_rows.is_none())
        };
        let files = self.inventory.index_files.iter();
        let intact = files.filter(|(_, packs)| packs.iter().copied().all(is_intact));
        let intact: HashSet<_> = intact.map(|(file, _)| file.id).collect();
        manifest.index.iter().all(|id| intact.contains(id))
    }

    /// Reads level by level, so that many parts share a request.
    pub(super) async fn scan(
        &self,
        roots: Vec<&BackupEntry>,
        sliced: HashSet<BlobHash>,
        links_max: usize,
    ) -> Result<References> {
        let mut scan = ReferenceScan {
            links_max,
            ..ReferenceScan::default()
        };
        scan.references.slices = ChunkSlices::of(sliced);
        scan.references.kinds.resize(self.index.read().rows(), None);
        for root in roots {
            scan.add_entry(&self.index.read(), root, None);
        }
        while !scan.queue.is_empty() {
            let mut level = std::mem::take(&mut scan.queue);
            level.sort_unstable_by_key(|part| part.number);
            let mut contents = self.read_many(level.iter().map(|part| part.blob).collect());
            for part in level {
                let bytes = contents.next().await.expect("each blob has an item");
                match bytes.and_then(|bytes| scan.add_part(&self.index.read(), &part, &bytes)) {
                    Err(error) if error.code == Code::Corrupt => {
                        scan.lose_listing(Some(part.number))
                    }
                    added => added?,
                }
            }
        }
        scan.mark_ancestors(scan.references.incomplete.iter().copied().collect());
        let mut known = 0;
        while scan.references.incomplete.len() > known {
            known = scan.references.incomplete.len();
            self.mark_unlinked(&mut scan).await?;
        }
        Ok(scan.references)
    }

    /// Reads the unlinked parts again, the deepest first, and marks those with an incomplete entry.
    async fn mark_unlinked(&self, scan: &mut ReferenceScan) -> Result<()> {
        scan.unlinked
            .retain(|part| !scan.references.incomplete.contains(&part.number));
        let parts = Vec::from_iter(scan.unlinked.iter().rev().copied());
        let mut contents = self.read_many(parts.iter().map(|part| part.blob).collect());
        for part in parts {
            let bytes = contents.next().await.expect("each blob has an item")?;
            let entries = part.decode(&bytes)?;
            let index = self.index.read();
            if !entries
                .iter()
                .all(|entry| scan.references.is_complete(&index, entry))
            {
                scan.references.incomplete.insert(part.number);
                scan.mark_ancestors(vec![part.number]);
            }
        }
        Ok(())
    }
}

fn roots_of(backups: &[Backup]) -> Vec<&BackupEntry> {
    backups.iter().map(|backup| &backup.manifest.root).collect()
}
