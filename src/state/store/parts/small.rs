//! A small map backed by a sorted vector with no spare capacity.
//!
//! An object typically has one or two registers and one observation, and a key has one uid. A `BTreeMap` with one entry
//! allocates space for eleven, which is too much for 100,000 objects.

/// A map for a few entries, sorted by key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SmallMap<K, V>(Vec<(K, V)>);

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<K: Ord, V> SmallMap<K, V> {
    fn search(&self, key: &K) -> Result<usize, usize> {
        self.0.binary_search_by(|(k, _)| k.cmp(key))
    }

    /// Returns the value for `key`.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.search(key).ok().map(|at| &self.0[at].1)
    }

    /// Returns a mutable reference to the value for `key`.
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.search(key).ok().map(|at| &mut self.0[at].1)
    }

    /// Sets the value for `key` and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.search(&key) {
            Ok(at) => Some(std::mem::replace(&mut self.0[at].1, value)),
            Err(at) => {
                if self.0.len() == self.0.capacity() && self.0.len() < 4 {
                    self.0.reserve_exact(1);
                }
                self.0.insert(at, (key, value));
                None
            }
        }
    }

    /// Removes `key` and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.search(key).ok().map(|at| self.0.remove(at).1)
    }

    /// Returns whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the entries in key order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.0.iter().map(|(key, value)| (key, value))
    }

    /// Iterates over the keys in order.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> {
        self.0.iter().map(|(key, _)| key)
    }

    /// Iterates over the values in key order.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> {
        self.0.iter().map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn behaves_like_btree_map() {
        let (mut small, mut map) = (SmallMap::default(), BTreeMap::new());
        for step in 0..200_u32 {
            let key = step.wrapping_mul(2_654_435_761) % 13;
            if step % 3 == 2 {
                assert_eq!(small.remove(&key), map.remove(&key));
            } else {
                assert_eq!(small.insert(key, step), map.insert(key, step));
            }
            assert_eq!(small.get(&key), map.get(&key));
            assert!(small.iter().eq(map.iter()) && small.keys().eq(map.keys()) && small.values().eq(map.values()));
            assert_eq!(small.is_empty(), map.is_empty());
        }
    }

    #[test]
    fn single_entry_has_no_spare_capacity() {
        let mut small = SmallMap::default();
        small.insert(1, [0_u8; 100]);
        assert_eq!(small.0.capacity(), 1);
    }
}
