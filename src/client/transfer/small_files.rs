//! Pure: groups small files into requests. Used by tree uploads and copies.

use dfs_core::limits::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX};

/// Estimated bytes per operation in addition to its content: hash, attributes and numeric fields.
const ITEM_OVERHEAD_BYTES: u64 = 128;

/// Divides items into requests. `bytes` returns the size of an item's content and path.
///
/// Invariants:
/// 1. A batch has 1 to `BATCH_ITEMS_MAX` items.
/// 2. Its size, including overhead, is at most `BATCH_BYTES_MAX`, unless it has a single item.
/// 3. Each item is returned exactly once, in order.
pub(crate) fn in_batches<T>(items: Vec<T>, bytes: impl Fn(&T) -> u64) -> Vec<Vec<T>> {
    let mut batches: Vec<Vec<T>> = Vec::new();
    let mut total: u64 = 0;
    for item in items {
        let cost = bytes(&item).saturating_add(ITEM_OVERHEAD_BYTES);
        total = total.saturating_add(cost);
        match batches.last_mut() {
            Some(batch) if batch.len() < BATCH_ITEMS_MAX && total <= BATCH_BYTES_MAX as u64 => {
                batch.push(item);
            }
            _ => {
                batches.push(vec![item]);
                total = cost;
            }
        }
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Invariants 1 to 3.
        #[test]
        fn batches_are_bounded_and_complete(
            sizes in prop::collection::vec(
                prop_oneof![0u64..200, 0u64..20_000, 3_000_000u64..6_000_000], 0..1_500
            ),
        ) {
            let batches = in_batches(sizes.clone(), |size| *size);
            for items in &batches {
                prop_assert!((1..=BATCH_ITEMS_MAX).contains(&items.len()), "1");
                let bytes: u64 = items.iter().map(|size| size + ITEM_OVERHEAD_BYTES).sum();
                prop_assert!(bytes <= BATCH_BYTES_MAX as u64 || items.len() == 1, "2");
            }
            prop_assert_eq!(batches.concat(), sizes, "3");
        }
    }
}
