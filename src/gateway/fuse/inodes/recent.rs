//! Pure: a bounded map that keeps its latest insertions.

use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::hash::Hash;

/// Keeps at least the last `capacity` keys that were inserted, and at most twice as many. Unlike a
/// cache that admits by frequency, it never drops a new key to keep an old one.
#[derive(Clone, Serialize, Deserialize)]
pub struct Recent<K: Eq + Hash, V> {
    young: HashMap<K, V>,
    old: HashMap<K, V>,
    capacity: usize,
}

impl<K: Eq + Hash, V> Recent<K, V> {
    pub fn new(capacity: usize) -> Self {
        Recent {
            young: HashMap::new(),
            old: HashMap::new(),
            capacity,
        }
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.young.get(key).or_else(|| self.old.get(key))
    }

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.young.get_mut(key).or_else(|| self.old.get_mut(key))
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let old = self.old.iter();
        (old.filter(|(key, _)| !self.young.contains_key(key))).chain(&self.young)
    }

    /// Returns true if it has dropped the keys from before the previous call that returned true.
    pub fn insert(&mut self, key: K, value: V) -> bool {
        let is_full = self.young.len() >= self.capacity;
        if is_full {
            std::mem::swap(&mut self.young, &mut self.old);
            self.young.clear();
        }
        self.young.insert(key, value);
        is_full
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let old = self.old.remove(key);
        self.young.remove(key).or(old)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_keys_stay_and_the_size_is_bounded() {
        let mut map = Recent::new(4);
        for key in 0..50_u32 {
            map.insert(key, key);
            assert!((key.saturating_sub(3)..=key).all(|kept| map.get(&kept) == Some(&kept)));
            assert!(map.young.len() + map.old.len() <= 8);
        }
    }

    #[test]
    fn a_removal_does_not_uncover_an_older_value() {
        let mut map = Recent::new(1);
        map.insert('a', 1);
        map.insert('a', 2);
        assert_eq!(map.remove(&'a'), Some(2));
        assert_eq!(map.get(&'a'), None);
    }
}
