//! Pure: a piece table. It maps ranges of a file to ranges of sources, exact to the byte.

use std::collections::BTreeMap;
use std::ops::Range;

/// The `len` bytes of a source from `at` on.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Piece<S> {
    pub(super) source: S,
    pub(super) at: u64,
    pub(super) len: u64,
}

/// Pieces by their offset in the file. None is empty, and none overlaps another.
#[derive(Clone, Debug)]
pub(super) struct Pieces<S>(BTreeMap<u64, Piece<S>>);

impl<S: Clone> Piece<S> {
    /// Returns at most the first `len` bytes.
    pub(super) fn first(mut self, len: u64) -> Piece<S> {
        self.len = self.len.min(len);
        self
    }

    fn after(&self, skipped: u64) -> Piece<S> {
        Piece {
            source: self.source.clone(),
            at: self.at + skipped,
            len: self.len - skipped,
        }
    }
}

impl<S> Default for Pieces<S> {
    fn default() -> Self {
        Pieces(BTreeMap::new())
    }
}

impl<S: Clone + PartialEq> Pieces<S> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns where the last piece ends; 0 if there is none.
    pub(super) fn end(&self) -> u64 {
        let last = self.0.last_key_value();
        last.map_or(0, |(offset, piece)| offset + piece.len)
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (u64, &Piece<S>)> {
        self.0.iter().map(|(offset, piece)| (*offset, piece))
    }

    /// Returns the rest of the piece that contains `offset`, or else the length of the gap there.
    pub(super) fn at(&self, offset: u64) -> Result<Piece<S>, u64> {
        match self.0.range(..=offset).next_back() {
            Some((start, piece)) if offset - start < piece.len => Ok(piece.after(offset - start)),
            _ => {
                let next = self.0.range(offset..).next();
                Err(next.map_or(u64::MAX, |(start, _)| *start) - offset)
            }
        }
    }

    /// Returns the covered ranges in order. Adjacent ones are joined.
    pub(super) fn ranges(&self) -> Vec<Range<u64>> {
        let each = self.iter().map(|(start, piece)| start..start + piece.len);
        union(each)
    }

    /// Puts a piece at `offset`, in place of whatever is there.
    pub(super) fn put(&mut self, offset: u64, piece: Piece<S>) {
        if piece.len == 0 {
            return;
        }
        self.remove(offset..offset + piece.len);
        if let Some((start, before)) = self.0.range_mut(..offset).next_back()
            && (start + before.len, before.at + before.len) == (offset, piece.at)
            && before.source == piece.source
        {
            before.len += piece.len;
            return;
        }
        self.0.insert(offset, piece);
    }

    /// Puts consecutive pieces at `offset`.
    pub(super) fn put_all(&mut self, mut offset: u64, pieces: Vec<Piece<S>>) {
        for piece in pieces {
            let len = piece.len;
            self.put(offset, piece);
            offset += len;
        }
    }

    /// Leaves a gap at `bytes`, and returns what was there.
    pub(super) fn remove(&mut self, bytes: Range<u64>) -> Vec<Piece<S>> {
        self.split(bytes.start);
        self.split(bytes.end);
        let removed = self.0.extract_if(bytes, |_, _| true);
        removed.map(|(_, piece)| piece).collect()
    }

    /// Removes and returns everything from `offset` on.
    pub(super) fn split_off(&mut self, offset: u64) -> Pieces<S> {
        self.split(offset);
        Pieces(self.0.split_off(&offset))
    }

    /// Makes `offset` a boundary between pieces.
    fn split(&mut self, offset: u64) {
        if let Some((start, piece)) = self.0.range_mut(..offset).next_back()
            && offset - start < piece.len
        {
            let rest = piece.after(offset - start);
            piece.len -= rest.len;
            self.0.insert(offset, rest);
        }
    }
}

/// Joins the ranges that touch or overlap. They must be sorted by their start.
pub(super) fn union(ranges: impl IntoIterator<Item = Range<u64>>) -> Vec<Range<u64>> {
    let mut joined: Vec<Range<u64>> = Vec::new();
    for range in ranges {
        match joined.last_mut() {
            Some(last) if range.start <= last.end => last.end = last.end.max(range.end),
            _ => joined.push(range),
        }
    }
    joined
}

#[cfg(test)]
mod tests {
    use super::*;

    fn piece(source: char, at: u64, len: u64) -> Piece<char> {
        Piece { source, at, len }
    }

    #[test]
    fn consecutive_bytes_of_one_source_are_one_piece() {
        let mut pieces = Pieces::default();
        for offset in 0..100 {
            pieces.put(10 + offset, piece('a', offset, 1));
        }
        assert_eq!(pieces.at(10), Ok(piece('a', 0, 100)));
    }

    #[test]
    fn a_piece_replaces_exactly_its_bytes() {
        let mut pieces = Pieces::default();
        pieces.put(2, piece('a', 0, 10));
        pieces.put(4, piece('b', 2, 3));
        pieces.put(20, piece('a', 10, 1));
        assert_eq!(pieces.at(0), Err(2));
        assert_eq!(pieces.at(3), Ok(piece('a', 1, 1)));
        assert_eq!(pieces.at(4), Ok(piece('b', 2, 3)));
        assert_eq!(pieces.at(7), Ok(piece('a', 5, 5)));
        assert_eq!(pieces.ranges(), [2..12, 20..21]);
        assert_eq!(pieces.split_off(5).ranges(), [5..12, 20..21]);
        assert_eq!(pieces.end(), 5);
    }
}
