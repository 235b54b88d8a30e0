//! Pure: the ranges in which a handle's content differs from its base version.

use bytes::{Bytes, BytesMut};
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::Extent;
use dfs_proto::{Data, Edit};
use std::collections::BTreeMap;
use std::ops::Range;

/// The memory that is counted for a write, however short: about that of its map entry.
const WRITE_BYTES_MIN: u64 = 128;

/// Extents that replace parts of the base. An inline one is in memory, a chunk has been spilled.
///
/// Invariants:
/// 1. The extents do not overlap, and end at or before `size`.
/// 2. Every byte below `size` that no extent covers is the base's byte at that offset.
/// 3. No extent starts or ends, and `size` does not lie, within a verification group of a chunk
///    that is still visible, here or in the base. The caller replaces such a group by its bytes
///    before it writes or truncates there; see [`cut_group`].
#[derive(Debug, Default)]
pub(super) struct Dirty {
    extents: BTreeMap<u64, Extent>,
    size: u64,
    /// Bytes written since the last spill. Overwriting does not reduce it, because a slice of an
    /// inline extent keeps all its memory.
    memory_bytes: u64,
}

/// A run of the content that comes from one place.
#[derive(Debug)]
pub(super) enum Span {
    Base(Range<u64>),
    /// An entire extent, with the bytes of the file that it covers.
    Dirty(Range<u64>, Extent),
}

impl Dirty {
    /// Returns the state of an unchanged base of this size.
    pub(super) fn clean(size: u64) -> Dirty {
        Dirty {
            size,
            ..Dirty::default()
        }
    }

    pub(super) fn size(&self) -> u64 {
        self.size
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Puts an extent at `offset`. A gap after the end becomes a hole.
    pub(super) fn put(&mut self, offset: u64, extent: Extent) {
        let end = offset + extent.bytes();
        self.resize(self.size.max(offset));
        self.remove(offset..end);
        if let Extent::Inline(data) = &extent {
            self.memory_bytes += WRITE_BYTES_MIN.max(data.len() as u64);
        }
        self.extents.insert(offset, extent);
        self.size = self.size.max(end);
    }

    /// Cuts the content, or extends it with a hole.
    pub(super) fn resize(&mut self, size: u64) {
        if size > self.size {
            let hole = Extent::Hole(size - self.size);
            self.extents.insert(self.size, hole);
        } else if size < self.size {
            self.remove(size..self.size);
        }
        self.size = size;
    }

    fn remove(&mut self, bytes: Range<u64>) {
        self.split(bytes.start);
        self.split(bytes.end);
        self.extents.extract_if(bytes, |_, _| true).for_each(drop);
    }

    /// Makes `offset` a boundary between extents.
    fn split(&mut self, offset: u64) {
        let Some((start, extent)) = self.extents.range_mut(..offset).next_back() else {
            return;
        };
        let (at, len) = (offset - start, extent.bytes());
        if at < len {
            let halves = extent.slice(0, at).zip(extent.slice(at, len));
            let (left, right) = halves.expect("a group is never cut (invariant 3)");
            *extent = left;
            self.extents.insert(offset, right);
        }
    }

    /// Returns where the content in `bytes` comes from, in order.
    pub(super) fn spans(&self, bytes: Range<u64>) -> Vec<Span> {
        let before = self.extents.range(..bytes.start).next_back();
        let (mut spans, mut position) = (Vec::new(), bytes.start);
        for (start, extent) in before.into_iter().chain(self.extents.range(bytes.clone())) {
            let end = start + extent.bytes();
            if position < *start {
                spans.push(Span::Base(position..*start));
            }
            if position < end {
                spans.push(Span::Dirty(*start..end, extent.clone()));
                position = end;
            }
        }
        if position < bytes.end {
            spans.push(Span::Base(position..bytes.end));
        }
        spans
    }

    /// Joins adjacent inline extents, and returns them all with their offsets.
    pub(super) fn coalesce(&mut self) -> Vec<(u64, Bytes)> {
        let mut runs: Vec<(u64, BytesMut)> = Vec::new();
        let is_inline = |_: &u64, extent: &mut Extent| matches!(extent, Extent::Inline(_));
        for (offset, extent) in self.extents.extract_if(.., is_inline) {
            let Extent::Inline(data) = extent else {
                continue;
            };
            match runs.last_mut() {
                Some((start, run)) if *start + run.len() as u64 == offset => {
                    run.extend_from_slice(&data);
                }
                _ => runs.push((offset, data[..].into())),
            }
        }
        let runs = runs.into_iter().map(|(offset, run)| (offset, run.freeze()));
        let runs: Vec<(u64, Bytes)> = runs.collect();
        self.memory_bytes = 0;
        for (offset, run) in &runs {
            self.put(*offset, Extent::Inline(run.clone()));
        }
        runs
    }

    /// Replaces all inline extents by the chunks at these offsets, which have the same bytes.
    pub(super) fn spilled(&mut self, chunks: impl IntoIterator<Item = (u64, Extent)>) {
        self.extents
            .retain(|_, extent| !matches!(extent, Extent::Inline(_)));
        self.extents.extend(chunks);
        self.memory_bytes = 0;
    }

    /// Returns the edits that turn a base of this size into this content.
    pub(super) fn edits(&self, base_size: u64) -> Vec<Edit> {
        let (mut runs, mut end): (Vec<(u64, Data)>, _) = (Vec::new(), None);
        for (offset, extent) in &self.extents {
            if end != Some(*offset) {
                runs.push((*offset, Data::default()));
            }
            let (_, data) = runs.last_mut().expect("the first extent starts a run");
            data.extents.push(extent.clone());
            end = Some(offset + extent.bytes());
        }
        // A run that reaches the new end may end within a group of the base, so cut at its start.
        let tail = runs.last().filter(|_| end == Some(self.size));
        let kept_bytes = tail.map_or(self.size, |(offset, _)| *offset);
        let truncate = (self.size < base_size).then_some(Edit::Truncate(kept_bytes));
        let writes = (runs.into_iter()).map(|(offset, data)| Edit::Write { offset, data });
        truncate.into_iter().chain(writes).collect()
    }
}

/// Returns the verification group that a boundary at `offset` would cut, if any. `chunk` is the
/// bytes of the file that a chunk extent covers.
pub(super) fn cut_group(chunk: Range<u64>, offset: u64) -> Option<Range<u64>> {
    let start = offset - (offset - chunk.start) % GROUP_BYTES;
    (start != offset).then(|| start..chunk.end.min(start + GROUP_BYTES))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn inline(text: &'static str) -> Extent {
        Extent::Inline(text.into())
    }

    fn write(offset: u64, extents: &[Extent]) -> Edit {
        let (staged, extents) = (None, extents.to_vec());
        let data = Data { staged, extents };
        Edit::Write { offset, data }
    }

    #[test]
    fn adjacent_writes_become_one_edit() {
        let mut dirty = Dirty::clean(10);
        for (offset, text) in [(2, "abc"), (3, "X"), (5, "d"), (12, "e")] {
            dirty.put(offset, inline(text));
        }
        dirty.coalesce();
        let expected = [
            write(2, &[inline("aXcd")]),
            write(10, &[Extent::Hole(2), inline("e")]),
        ];
        assert_eq!(dirty.edits(10), expected);
    }

    #[test]
    fn bytes_that_were_cut_off_do_not_return() {
        let mut dirty = Dirty::clean(10);
        dirty.resize(4);
        assert_eq!(dirty.edits(10), [Edit::Truncate(4)]);
        dirty.resize(6);
        let hole = write(4, &[Extent::Hole(2)]);
        assert_eq!(dirty.edits(10), [Edit::Truncate(4), hole]);
    }
}
