//! A map for few keys, stored as a sorted vector.
//!
//! A node has few peers and usually few shards, and iterates over them several times a turn. A
//! vector needs a few instructions per element, and a lookup is cheaper than in a tree. Insertion
//! and removal move the other elements, but both are rare here. Besides, each type of `BTreeMap`
//! adds a quarter of a second to the build.

use std::ops::{Index, Range};

use flotilla_shard::{NodeId, ShardId};

/// A key of a [`SmallMap`], from which the map guesses the key's position.
pub trait Key: Copy + Ord {
    /// A number that rises with the keys. A wrong guess costs only a binary search.
    fn number(self) -> u32;
}

impl Key for u32 {
    fn number(self) -> u32 {
        self
    }
}

impl<T: Copy + Ord> Key for (ShardId, T) {
    fn number(self) -> u32 {
        self.0.0
    }
}

impl Key for NodeId {
    fn number(self) -> u32 {
        self.0
    }
}

impl Key for ShardId {
    fn number(self) -> u32 {
        self.0
    }
}

/// A map that is sorted by key. Indexing panics for a missing key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SmallMap<K, V>(Vec<(K, V)>);

impl<K, V> Default for SmallMap<K, V> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<K: Key, V> SmallMap<K, V> {
    /// The value of `key`.
    #[inline]
    pub fn get(&self, key: &K) -> Option<&V> {
        let place = self.position_of(key).ok()?;
        Some(&self.0[place].1)
    }

    /// The value of `key`.
    #[inline]
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        let place = self.position_of(key).ok()?;
        Some(&mut self.0[place].1)
    }

    /// Returns the value of `key`; inserts the result of `make` if there is none.
    #[inline(always)]
    pub fn get_or_insert(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        match self.position_of(&key) {
            Ok(place) => &mut self.0[place].1,
            Err(place) => self.insert_at(place, key, make()),
        }
    }

    #[cold]
    fn insert_at(&mut self, place: usize, key: K, value: V) -> &mut V {
        if self.0.is_empty() {
            // Most maps never get a second key.
            self.0.reserve_exact(1);
        }
        self.0.insert(place, (key, value));
        &mut self.0[place].1
    }

    /// Returns the value of `key`; inserts the default if there is none.
    pub fn get_or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        self.get_or_insert(key, V::default)
    }

    /// Whether `key` has a value.
    pub fn contains_key(&self, key: &K) -> bool {
        self.position_of(key).is_ok()
    }

    /// Removes the keys that `stays` rejects.
    pub fn retain(&mut self, mut stays: impl FnMut(&K, &mut V) -> bool) {
        self.0.retain_mut(|(key, value)| stays(key, value));
    }

    /// Removes and returns the entries whose keys `goes` accepts.
    pub fn take_where(&mut self, goes: impl Fn(&K) -> bool) -> Vec<(K, V)> {
        self.0.extract_if(.., |(key, _)| goes(key)).collect()
    }

    /// Removes all keys.
    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Sets the value of `key` and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        match self.position_of(&key) {
            Ok(place) => Some(std::mem::replace(&mut self.0[place].1, value)),
            Err(place) => {
                self.0.insert(place, (key, value));
                None
            }
        }
    }

    /// Removes `key` and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        let place = self.position_of(key).ok()?;
        Some(self.0.remove(place).1)
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The keys and values, in key order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + ExactSizeIterator + Clone {
        self.0.iter().map(|(key, value)| (key, value))
    }

    /// The keys and mutable values, in key order.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (&K, &mut V)> {
        self.0.iter_mut().map(|(key, value)| (&*key, value))
    }

    /// The keys, in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    /// The values, in the order of their keys.
    pub fn values(&self) -> impl Iterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    /// The values, in the order of their keys.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.iter_mut().map(|(_, value)| value)
    }

    /// The values in a range of positions, in order.
    pub fn values_at(&self, places: Range<usize>) -> impl Iterator<Item = &V> {
        self.0[places].iter().map(|(_, value)| value)
    }

    /// The value at a position.
    #[inline]
    pub fn at_mut(&mut self, place: usize) -> &mut V {
        &mut self.0[place].1
    }

    /// The position of `key`, or as an error the position at which to insert it.
    #[inline]
    pub fn position_of(&self, key: &K) -> Result<usize, usize> {
        // Keys mostly have no gaps. A search among large values misses the cache at each step.
        let first = self.0.first().map_or(0, |(first, _)| first.number());
        let guess = key.number().wrapping_sub(first) as usize;
        if self.0.get(guess).is_some_and(|(other, _)| other == key) {
            return Ok(guess);
        }
        self.0.binary_search_by_key(key, |(key, _)| *key)
    }
}

impl<K: Key, V> Index<&K> for SmallMap<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        self.get(key).expect("the key is in the map")
    }
}

impl<K, V> IntoIterator for SmallMap<K, V> {
    type Item = (K, V);
    type IntoIter = std::vec::IntoIter<(K, V)>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<K: Key, V> Extend<(K, V)> for SmallMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, all: I) {
        for (key, value) in all {
            self.insert(key, value);
        }
    }
}

impl<K: Key, V> FromIterator<(K, V)> for SmallMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(all: I) -> Self {
        let mut map = Self::default();
        map.extend(all);
        map
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_found_and_in_order() {
        let mut map: SmallMap<u32, &str> = [(3, "c"), (1, "a"), (2, "b")].into_iter().collect();
        assert_eq!(map.insert(1, "A"), Some("a"));
        assert_eq!(*map.get_or_insert(0, || "z"), "z");
        assert_eq!(*map.get_or_insert(3, || "not this"), "c");
        assert_eq!((map.get(&2), map.get(&4)), (Some(&"b"), None));
        assert_eq!((map.remove(&2), map.remove(&2)), (Some("b"), None));
        assert_eq!(map.keys().copied().collect::<Vec<_>>(), [0, 1, 3]);
        map.values_mut().for_each(|value| *value = "x");
        assert_eq!((map.len(), map.iter().last()), (3, Some((&3, &"x"))));
        assert!(!map.is_empty());
    }
}
