//! A bounded map that keeps its newest entries.

use std::collections::BTreeMap;

/// Holds the last `N` entries that were inserted, and at most `N` older ones.
#[derive(Debug)]
pub(crate) struct Generations<K, V, const N: usize> {
    young: BTreeMap<K, V>,
    old: BTreeMap<K, V>,
}

impl<K, V, const N: usize> Default for Generations<K, V, N> {
    fn default() -> Self {
        Generations { young: BTreeMap::new(), old: BTreeMap::new() }
    }
}

impl<K: Ord, V, const N: usize> Generations<K, V, N> {
    pub fn insert(&mut self, key: K, value: V) {
        if self.young.len() >= N {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(key, value);
    }
    pub fn get(&self, key: &K) -> Option<&V> {
        self.young.get(key).or_else(|| self.old.get(key))
    }
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.young.get_mut(key).or_else(|| self.old.get_mut(key))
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
    fn only_the_newest_entries_stay() {
        let mut map = Generations::<u32, u32, 4>::default();
        (0..10).for_each(|n| map.insert(n, n));
        assert_eq!((0..10).filter(|n| map.get(n).is_some()).collect::<Vec<_>>(), [4, 5, 6, 7, 8, 9]);
        map.insert(5, 50);
        assert_eq!((map.remove(&5), map.get(&5)), (Some(50), None));
    }
}
