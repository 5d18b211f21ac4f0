//! Sorts slices and builds ordered maps with little machine code.
//!
//! The standard library compiles its sort again for each closure, and for each iterator that is collected into a
//! `BTreeMap`. Each copy adds about 6 KB to the binary, which only the busiest paths repay.

use std::cmp::Ordering;

/// Stable sorts that share one copy of the algorithm.
pub trait Order<T> {
    /// Like `sort_by`.
    fn order_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Like `sort_by_key`.
    fn order_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.order_by(|a, b| key(a).cmp(&key(b)));
    }
}

impl<T> Order<T> for [T] {
    fn order_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let swaps = sorting_swaps(self.len(), &mut |a, b| compare(&self[a], &self[b]));
        for (a, b) in swaps {
            self.swap(a, b);
        }
    }
}

#[inline(never)]
fn sorting_swaps(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<(usize, usize)> {
    if (1..len).all(|at| compare(at - 1, at).is_le()) {
        return Vec::new();
    }
    let (mut sources, mut swaps) = (Vec::from_iter(0..len), Vec::with_capacity(len));
    sources.sort_by(|a, b| compare(*a, *b));
    for start in 0..len {
        // The item from `start` moves along its cycle, and each swap puts another item in its place.
        let mut at = start;
        loop {
            let source = std::mem::replace(&mut sources[at], at);
            if source == start {
                break;
            }
            swaps.push((at, source));
            at = source;
        }
    }
    swaps
}

/// Collects pairs without sorting them first.
pub trait IntoMap<K, V>: Iterator<Item = (K, V)> + Sized {
    /// Like `collect`. The last value of a key wins.
    fn into_map<M: Default + Extend<(K, V)>>(self) -> M {
        let mut map = M::default();
        map.extend(self);
        map
    }
}

impl<K, V, I: Iterator<Item = (K, V)>> IntoMap<K, V> for I {}

#[cfg(test)]
mod tests {
    use super::Order as _;

    #[test]
    fn every_short_sequence_is_ordered_as_by_a_stable_sort() {
        for len in 0..=6_u32 {
            for digits in 0..len.pow(len) {
                let mut items = Vec::from_iter((0..len).map(|at| (digits / len.pow(at) % len, at)));
                let mut expected = items.clone();
                expected.sort_by_key(|(key, _)| *key);
                items.order_by_key(|(key, _)| *key);
                assert_eq!(items, expected);
            }
        }
    }
}
