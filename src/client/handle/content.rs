//! The content of a handle: that of its base version, and exactly the bytes that it has changed.

use crate::handle::buffer::Buffer;
use crate::handle::pieces::{Piece, Pieces};
use crate::handle::source::ContentSource;
use crate::handle::version::Version;
use dfs_core::limits::MIB;
use std::ops::Range;
use std::sync::Arc;

/// After a commit, a base of at most this many pieces and bytes of memory is kept as it is.
const KEPT_PIECES_MAX: usize = 64;
const KEPT_MEMORY_BYTES_MAX: u64 = MIB;

/// A byte is that of `dirty`, or else that of `base`, or else zero.
///
/// Invariants:
/// 1. `base` has the first `kept` bytes of the base version, and nothing else. Its pieces may be of
///    older versions and of the buffers that were committed since.
/// 2. `dirty` ends at or before `size`.
/// 3. `dirty` covers every byte from `appended_from` to `size`.
#[derive(Default)]
pub(super) struct Content {
    pub(super) base: Pieces<ContentSource>,
    pub(super) base_size: u64,
    /// The smallest size since the base.
    pub(super) kept: u64,
    pub(super) dirty: Pieces<ContentSource>,
    pub(super) dirty_bytes: DirtyBytes,
    /// The dirty ranges that were last written as entire pages of a mapping.
    pub(super) mapped: Pieces<()>,
    pub(super) size: u64,
    /// The size to which a truncation has extended the file; 0: none has.
    pub(super) extended_to: u64,
    /// Where the bytes start that were only appended, and so may go to another offset.
    pub(super) appended_from: Option<u64>,
    /// It has been made shorter.
    pub(super) is_truncated: bool,
    /// It has been emptied, and starts a new generation.
    pub(super) is_replaced: bool,
}

/// The total lengths of the dirty pieces.
#[derive(Default)]
pub(super) struct DirtyBytes {
    holes: u64,
    data: u64,
}

impl DirtyBytes {
    pub(super) fn of(pieces: &Pieces<ContentSource>) -> DirtyBytes {
        let mut bytes = DirtyBytes::default();
        for (_, piece) in pieces.iter() {
            *bytes.total_for(piece) += piece.len;
        }
        bytes
    }

    fn total_for(&mut self, piece: &Piece<ContentSource>) -> &mut u64 {
        match piece.source {
            ContentSource::Hole => &mut self.holes,
            ContentSource::Buffer(_) | ContentSource::Version(_) => &mut self.data,
        }
    }
}

impl Content {
    /// Returns the unchanged content of a version.
    pub(super) fn of(version: &Arc<Version>, size: u64) -> Content {
        let mut base = Pieces::default();
        let source = ContentSource::Version(version.clone());
        let at = 0;
        let len = size;
        base.put(0, Piece { source, at, len });
        Content::clean(base, size)
    }

    fn clean(base: Pieces<ContentSource>, size: u64) -> Content {
        Content {
            base,
            base_size: size,
            kept: size,
            size,
            ..Content::default()
        }
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    pub(super) fn base_size(&self) -> u64 {
        self.base_size
    }

    /// Returns how many of the first bytes of the base no truncation has removed.
    pub(super) fn kept(&self) -> u64 {
        self.kept
    }

    /// Returns a lower bound of the bytes in holes, given those of the base. It assumes that each
    /// write has filled a hole, and that a truncation has removed holes first.
    pub(super) fn hole_bytes_min(&self, of_base: u64) -> u64 {
        let kept = of_base.saturating_sub(self.base_size - self.kept);
        let unwritten = (kept + self.size - self.kept).saturating_sub(self.dirty_bytes.data);
        unwritten.max(self.dirty_bytes.holes)
    }

    /// Returns whether that bound may be too low.
    pub(super) fn may_have_more_holes(&self, of_base: u64) -> bool {
        let is_sparse = |(_, piece): (u64, &Piece<ContentSource>)| match &piece.source {
            ContentSource::Version(version) => {
                (version.resolved()).is_some_and(|it| it.version.file.hole_bytes() > 0)
            }
            ContentSource::Hole | ContentSource::Buffer(_) => false,
        };
        let mut added = self.pieces(self.kept..self.size).into_iter();
        let has_holes = of_base > 0 || added.any(|piece| piece.source == ContentSource::Hole);
        has_holes && self.edits_base() || self.dirty.iter().any(is_sparse)
    }

    /// Returns whether some bytes of the base are overwritten or removed, but it was not emptied.
    pub(super) fn edits_base(&self) -> bool {
        let first = self.dirty.iter().next().map(|(offset, _)| offset);
        self.kept > 0 && (self.kept < self.base_size || first.is_some_and(|at| at < self.kept))
    }

    pub(super) fn is_changed(&self) -> bool {
        self.is_truncated || self.size != self.base_size || !self.dirty.is_empty()
    }

    pub(super) fn is_truncated(&self) -> bool {
        self.is_truncated
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.is_replaced
    }

    /// Returns whether the writer has chosen every byte and its offset, so that nothing of the base is left.
    pub(super) fn is_overwritten(&self) -> bool {
        self.mapped.is_empty() && self.overwritten_ranges().first() == Some(&(0..self.size))
    }

    /// Returns whether all changes are appends, and there is one.
    pub(super) fn is_only_appended(&self) -> bool {
        let first = self.dirty.iter().next().map(|(offset, _)| offset);
        !self.is_truncated
            && self.appended_from == Some(self.base_size)
            && first == self.appended_from
    }

    /// Returns the ranges that were written, including appended ones and punched holes.
    pub(super) fn dirty_ranges(&self) -> Vec<Range<u64>> {
        self.dirty.ranges()
    }

    /// Returns the ranges that were written at an offset of the writer's choice.
    pub(super) fn overwritten_ranges(&self) -> Vec<Range<u64>> {
        let end = self.appended_from.unwrap_or(self.size);
        let ranges = self.dirty.ranges().into_iter();
        let ranges = ranges.map(|range| range.start..range.end.min(end));
        ranges.filter(|range| !range.is_empty()).collect()
    }

    /// Returns the first piece of a range that is not empty.
    pub(super) fn first_piece(&self, bytes: Range<u64>) -> Piece<ContentSource> {
        let piece = self.dirty.at(bytes.start);
        let piece = piece.unwrap_or_else(|gap| self.base_piece(bytes.start).first(gap));
        piece.first(bytes.end - bytes.start)
    }

    /// Returns the piece of the base from `offset` on. After its end, that is a hole.
    pub(super) fn base_piece(&self, offset: u64) -> Piece<ContentSource> {
        let piece = self.base.at(offset);
        piece.unwrap_or_else(|gap| Piece::hole(offset, gap))
    }

    /// Returns the pieces that make up `bytes`, in order.
    pub(super) fn pieces(&self, mut bytes: Range<u64>) -> Vec<Piece<ContentSource>> {
        let mut pieces = Vec::new();
        while !bytes.is_empty() {
            let piece = self.first_piece(bytes.clone());
            bytes.start += piece.len;
            pieces.push(piece);
        }
        pieces
    }

    /// Returns the buffers of the changes, some perhaps several times.
    pub(super) fn dirty_buffers(&self) -> Vec<Arc<Buffer>> {
        let buffers = self
            .dirty
            .iter()
            .filter_map(|(_, piece)| match &piece.source {
                ContentSource::Buffer(buffer) => Some(buffer.clone()),
                ContentSource::Hole | ContentSource::Version(_) => None,
            });
        buffers.collect()
    }

    /// Returns the versions that the base consists of, some perhaps several times.
    pub(super) fn base_versions(&self) -> Vec<Arc<Version>> {
        let versions = self
            .base
            .iter()
            .filter_map(|(_, piece)| match &piece.source {
                ContentSource::Version(version) => Some(version.clone()),
                ContentSource::Hole | ContentSource::Buffer(_) => None,
            });
        versions.collect()
    }

    /// Returns whether the base is cheap to keep: it has few pieces, and holds little memory and no
    /// upload.
    pub(super) fn has_small_base(&self) -> bool {
        let memory = |(_, piece): (u64, &Piece<ContentSource>)| match &piece.source {
            ContentSource::Buffer(buffer) => Some(buffer.memory_bytes()).filter(|bytes| *bytes > 0),
            ContentSource::Hole | ContentSource::Version(_) => Some(0),
        };
        let memory: Option<u64> = self.base.iter().map(memory).sum();
        self.base.iter().len() <= KEPT_PIECES_MAX
            && memory.is_some_and(|bytes| bytes <= KEPT_MEMORY_BYTES_MAX)
    }

    /// Writes consecutive pieces at `offset`.
    pub(super) fn write(&mut self, mut offset: u64, pieces: Vec<Piece<ContentSource>>) {
        for piece in pieces {
            let end = offset + piece.len;
            self.put_dirty(offset, piece);
            self.note_write(offset..end);
            offset = end;
        }
    }

    /// Writes by changing the buffer that has exactly these bytes, if that is still open. Returns
    /// whether it has.
    pub(super) fn write_in_place(&mut self, offset: u64, data: &[u8]) -> bool {
        let is_written = self.dirty.at(offset).is_ok_and(|piece| match piece.source {
            ContentSource::Buffer(buffer) if piece.len >= data.len() as u64 => {
                buffer.overwrite(piece.at, data)
            }
            _ => false,
        });
        if is_written {
            self.note_write(offset..offset + data.len() as u64);
        }
        is_written
    }

    /// Records that `len` bytes from `at` on were just written as pages of a mapping.
    pub(super) fn mark_mapped(&mut self, at: u64, len: u64) {
        self.mapped.put(
            at,
            Piece {
                source: (),
                at,
                len,
            },
        );
    }

    /// Returns whether a byte was written as part of a page, and for how many bytes that holds.
    pub(super) fn is_mapped(&self, offset: u64) -> (bool, u64) {
        match self.mapped.at(offset) {
            Ok(piece) => (true, piece.len),
            Err(gap) => (false, gap),
        }
    }

    /// Returns the bytes that are not dirty, extended with zeros to `size`.
    pub(super) fn unchanged(&self, size: u64) -> Pieces<ContentSource> {
        let mut pieces = Pieces::default();
        pieces.put(0, Piece::hole(0, size));
        for (offset, piece) in self.base.iter() {
            pieces.put(offset, piece.clone());
        }
        for range in self.dirty.ranges() {
            pieces.remove(range);
        }
        pieces
    }

    fn put_dirty(&mut self, offset: u64, piece: Piece<ContentSource>) {
        self.remove_dirty(offset..offset + piece.len);
        *self.dirty_bytes.total_for(&piece) += piece.len;
        self.dirty.put(offset, piece);
    }

    fn remove_dirty(&mut self, bytes: Range<u64>) {
        for piece in self.dirty.remove(bytes) {
            *self.dirty_bytes.total_for(&piece) -= piece.len;
        }
    }

    fn note_write(&mut self, bytes: Range<u64>) {
        let end = bytes.end;
        self.mapped.remove(bytes);
        self.size = self.size.max(end);
        self.appended_from = self.appended_from.filter(|from| end <= *from);
    }

    /// Adds pieces at the end.
    pub(super) fn append(&mut self, pieces: Vec<Piece<ContentSource>>) {
        for piece in pieces {
            let offset = self.size;
            self.appended_from.get_or_insert(offset);
            self.size += piece.len;
            self.put_dirty(offset, piece);
        }
    }

    /// Cuts the content, or extends it with a hole.
    pub(super) fn resize(&mut self, size: u64) {
        if size == self.size {
            return;
        }
        if size < self.size {
            self.base.remove(size..self.size);
            self.remove_dirty(size..self.size);
            self.kept = self.kept.min(size);
            self.is_truncated = true;
        }
        self.size = size;
        self.extended_to = size;
        self.appended_from = None;
    }

    /// Empties the content for a new generation.
    pub(super) fn replace(&mut self) {
        self.resize(0);
        self.is_truncated = true;
        self.is_replaced = true;
    }

    /// Makes the changes part of the base, once they are committed.
    pub(super) fn mark_committed(&mut self) {
        let mut base = std::mem::take(&mut self.base);
        for (offset, piece) in self.dirty.iter() {
            base.put(offset, piece.clone());
        }
        *self = Content::clean(base, self.size);
    }

    /// Takes the base from `equal`, which has no changes and the same bytes as the present base.
    pub(super) fn replace_base(&mut self, equal: Content) {
        self.base = equal.base;
        self.base.split_off(self.kept);
    }

    /// Takes as its base `prefix`, which has no changes and the first bytes of this content.
    pub(super) fn continue_from(&mut self, mut prefix: Content) {
        prefix.write(prefix.size, self.pieces(prefix.size..self.size));
        *self = prefix;
    }

    /// Puts the changes onto `newest`, which has none. The content must not be truncated.
    pub(super) fn rebase(&mut self, newest: Content) {
        let appended = self
            .dirty
            .split_off(self.appended_from.unwrap_or(self.size));
        let dirty = std::mem::take(&mut self.dirty);
        *self = Content {
            size: newest.size.max(self.extended_to).max(dirty.end()),
            extended_to: self.extended_to,
            dirty_bytes: DirtyBytes::of(&dirty),
            dirty,
            mapped: std::mem::take(&mut self.mapped),
            ..newest
        };
        self.append(appended.iter().map(|(_, piece)| piece.clone()).collect());
    }
}
