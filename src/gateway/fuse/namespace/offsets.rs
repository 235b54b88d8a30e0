//! Pure: the offsets of one reader of a directory. The cluster continues a listing after a name, and
//! the kernel after a number, so the reader counts its entries and remembers their names.

use dfs_client::types::Name;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The offset after `.` and `..`.
pub(super) const FIRST_ENTRY: u64 = 2;
/// The names of this many entries before the latest are all kept: several times what the kernel asks
/// for at once, and may then not pass on.
const RECENT_NAMES: u64 = 16_384;
/// Of earlier entries, one in this many is kept. A seek to another counts entries from there, which is
/// exact unless those have changed.
const STRIDE: u64 = 1_024;

/// The name after which the listing continues at each offset.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Offsets(BTreeMap<u64, Name>);

impl Offsets {
    pub fn record(&mut self, offset: u64, name: &Name) {
        self.0.insert(offset, name.clone());
        if let Some(old) = offset.checked_sub(RECENT_NAMES)
            && !old.is_multiple_of(STRIDE)
        {
            self.0.remove(&old);
        }
    }

    /// Returns the nearest known offset that is not beyond `offset`, with its name; `None`: the start.
    pub fn seek(&self, offset: u64) -> (u64, Option<Name>) {
        let known = self.0.range(..=offset).next_back();
        known.map_or((FIRST_ENTRY, None), |(at, name)| (*at, Some(name.clone())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_offsets_are_exact_and_earlier_ones_are_sparse() {
        let name = |offset: u64| Name::parse(&offset.to_string()).unwrap();
        let mut offsets = Offsets::default();
        let end = 3 * RECENT_NAMES;
        for offset in FIRST_ENTRY + 1..=end {
            offsets.record(offset, &name(offset));
        }
        let recent = end - RECENT_NAMES + 1;
        assert_eq!(offsets.seek(recent), (recent, Some(name(recent))));
        assert_eq!(offsets.seek(STRIDE + 5), (STRIDE, Some(name(STRIDE))));
        assert_eq!(offsets.seek(5), (FIRST_ENTRY, None));
        assert!(offsets.0.len() as u64 <= RECENT_NAMES + end / STRIDE);
    }
}
