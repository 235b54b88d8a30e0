//! Tells which bytes of a mapped page a program has changed. The kernel writes back the entire page,
//! with the bytes that it had before the handle moved to another writer's version.

use crate::handle::pieces::{Piece, Pieces};
use crate::handle::source::ContentSource;
use std::collections::VecDeque;
use std::ops::Range;

/// Moves that a page may have missed. Each pins a version, and the kernel drops its pages after each.
const MOVES_MAX: usize = 4;

/// For each recent move, oldest first, the earlier bytes that were not read or written since.
#[derive(Default)]
pub(super) struct StalePages(pub(super) VecDeque<Pieces<ContentSource>>);

impl StalePages {
    /// Records the bytes that the handle had before a move.
    pub(super) fn push(&mut self, earlier: Pieces<ContentSource>) {
        if self.0.len() == MOVES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(earlier);
    }

    /// Records that the pages of this range have the handle's bytes.
    pub(super) fn forget(&mut self, bytes: Range<u64>) {
        self.0.retain_mut(|earlier| {
            earlier.remove(bytes.clone());
            !earlier.is_empty()
        });
    }

    /// Records that the pages from `offset` on have these bytes, and not the handle's.
    pub(super) fn put(&mut self, offset: u64, pieces: Vec<Piece<ContentSource>>) {
        if self.0.is_empty() {
            self.0.push_back(Pieces::default());
        }
        let newest = self.0.back_mut().expect("one was just added");
        newest.put_all(offset, pieces);
    }

    /// Returns the parts of a range whose pages may have earlier bytes, with their offsets.
    pub(super) fn within(&self, mut bytes: Range<u64>) -> Vec<(u64, Piece<ContentSource>)> {
        let mut found = Vec::new();
        while !bytes.is_empty() {
            let mut len = bytes.end - bytes.start;
            for earlier in &self.0 {
                match earlier.at(bytes.start) {
                    Ok(piece) => {
                        len = len.min(piece.len);
                        found.push((bytes.start, piece.first(len)));
                        break;
                    }
                    Err(gap) => len = len.min(gap),
                }
            }
            bytes.start += len;
        }
        found
    }
}
