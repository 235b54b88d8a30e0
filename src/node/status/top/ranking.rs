//! Pure: adds up loads by key, and forgets the least busy keys once there are too many.

use dfs_proto::load::{BUSIEST_MAX, Load};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The most keys at a time: 4 MiB of the longest paths.
const KEYS_MAX: usize = 1_024;

/// No figure is too high. That of a key which was forgotten meanwhile is too low.
pub(crate) struct Ranking<K>(BTreeMap<K, Load>);

impl<K> Default for Ranking<K> {
    fn default() -> Self {
        Ranking(BTreeMap::new())
    }
}

impl<K: Ord> Ranking<K> {
    pub fn add(&mut self, key: K, load: Load) {
        *self.0.entry(key).or_default() += load;
        if self.0.len() == KEYS_MAX {
            // Half of the keys go, so a flood of new ones causes few sorts.
            self.0 = BTreeMap::from_iter(std::mem::take(self).keep(KEYS_MAX / 4));
        }
    }

    pub fn extend(&mut self, loads: Vec<(K, Load)>) {
        for (key, load) in loads {
            self.add(key, load);
        }
    }

    /// Returns the keys for a response.
    pub fn into_busiest(self) -> Vec<(K, Load)> {
        self.keep(BUSIEST_MAX)
    }

    /// Returns `count` keys with the most requests, and as many of the others with the most bytes.
    fn keep(self, count: usize) -> Vec<(K, Load)> {
        let mut all = Vec::from_iter(self.0);
        all.sort_by_key(|(_, load)| Reverse(load.requests));
        if let Some(others) = all.get_mut(count..) {
            others.sort_by_key(|(_, load)| Reverse(load.bytes()));
        }
        all.truncate(2 * count);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_keys_is_bounded_and_hides_no_busy_one() {
        let load = |requests, written_bytes| Load {
            requests,
            read_bytes: 0,
            written_bytes,
        };
        let mut ranking = Ranking::default();
        ranking.add(50_000, load(1, 9));
        for key in 0..10_000 {
            ranking.add(key, load(1, 0));
            if key % 100 == 0 {
                ranking.add(60_000, load(1, 0));
            }
            assert!(ranking.0.len() < KEYS_MAX);
        }
        let busiest = ranking.into_busiest();
        assert_eq!(busiest.len(), 2 * BUSIEST_MAX);
        assert!(busiest.contains(&(50_000, load(1, 9))));
        assert!(busiest.contains(&(60_000, load(100, 0))));
    }
}
