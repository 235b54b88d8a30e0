//! Pure: counts the lookups of a read that resolves a path for each row of a table, so that it can
//! stop early if the paths are deep.

use bytes::Bytes;
use dfs_core::error::Result;
use dfs_store::{KeyspaceRead, VisitRecord};
use std::cell::Cell;

/// Lookups after which such a read stops: about the cost of the largest page of a listing.
const LOOKUPS_MAX: usize = 8_192;

/// A view that counts its lookups.
pub struct Metered<'a> {
    view: &'a dyn KeyspaceRead,
    lookups: Cell<usize>,
}

impl<'a> Metered<'a> {
    /// Starts counting at 0.
    pub fn new(view: &'a dyn KeyspaceRead) -> Metered<'a> {
        let lookups = Cell::new(0);
        Metered { view, lookups }
    }

    /// Returns the number of lookups so far.
    pub fn lookups(&self) -> usize {
        self.lookups.get()
    }

    /// Returns whether the read should stop after its current row.
    pub(crate) fn is_spent(&self) -> bool {
        self.lookups.get() >= LOOKUPS_MAX
    }
}

impl KeyspaceRead for Metered<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.lookups.set(self.lookups.get() + 1);
        self.view.get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut VisitRecord<'_>) -> Result<()> {
        self.view.scan(from, to, visit)
    }

    fn is_exclusive(&self) -> bool {
        self.view.is_exclusive()
    }
}
