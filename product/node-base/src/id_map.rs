//! A map by sequential ids: a hash table for lookups, and a set for iterating in the ids' order.
//!
//! All such maps share the code of their set, whereas each type of `BTreeMap` is compiled anew.
//!
//! The order matters because the simulator must repeat a run exactly. The node chooses all ids
//! itself, so no client can make them collide.

use std::collections::BTreeSet;
use std::hash::{BuildHasherDefault, Hash, Hasher};

use hashbrown::HashMap;

/// A map that iterates in the order of its keys.
#[derive(Debug)]
pub struct IdMap<K, V> {
    /// The values are boxed, since the table never shrinks.
    map: IdHashMap<K, Box<V>>,
    /// Exactly the keys of `map`.
    order: BTreeSet<K>,
}

/// A hash table by sequential ids. Its order is arbitrary, so it serves only lookups.
pub type IdHashMap<K, V> = HashMap<K, V, BuildHasherDefault<NumberHasher>>;

/// A multiplicative hash, which suffices for sequential ids.
#[derive(Debug, Default)]
pub struct NumberHasher(u64);

impl Hasher for NumberHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        // Fibonacci hashing: the factor is 2^64 divided by the golden ratio.
        self.0 = (self.0 ^ number).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl<K, V> Default for IdMap<K, V> {
    fn default() -> Self {
        Self { map: HashMap::default(), order: BTreeSet::new() }
    }
}

impl<K: Copy + Ord + Hash, V> IdMap<K, V> {
    /// Sets the value of `id`.
    pub fn insert(&mut self, id: K, value: V) {
        self.order.insert(id);
        self.map.insert(id, Box::new(value));
    }

    /// Removes `id` and returns its value.
    #[inline]
    pub fn remove(&mut self, id: &K) -> Option<V> {
        // Each read asks for buffered replies, and nearly never finds any.
        if self.map.is_empty() {
            return None;
        }
        let value = self.map.remove(id)?;
        self.order.remove(id);
        Some(*value)
    }

    /// The value of `id`.
    #[inline]
    pub fn get(&self, id: &K) -> Option<&V> {
        self.map.get(id).map(|value| &**value)
    }

    /// The value of `id`.
    #[inline]
    pub fn get_mut(&mut self, id: &K) -> Option<&mut V> {
        self.map.get_mut(id).map(|value| &mut **value)
    }

    /// Returns the value of `id`; inserts the default if there is none.
    pub fn get_or_default(&mut self, id: K) -> &mut V
    where
        V: Default,
    {
        self.order.insert(id);
        self.map.entry(id).or_default()
    }

    /// Whether `id` has a value.
    pub fn contains_key(&self, id: &K) -> bool {
        self.map.contains_key(id)
    }

    /// The number of ids.
    pub fn len(&self) -> usize {
        self.map.len()
    }

    /// Whether the map is empty.
    pub fn is_empty(&self) -> bool {
        self.map.is_empty()
    }

    /// The ids, in order.
    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.order.iter()
    }

    /// The ids with their values, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.keys().filter_map(|id| Some((id, self.get(id)?)))
    }

    /// Visits up to `count` values with ids below `last`, newest first, and returns the last id
    /// visited. The sweep descends because new ids could keep an ascending one from ending.
    pub fn visit_descending(
        &mut self,
        last: K,
        count: usize,
        mut visit: impl FnMut(&mut V),
    ) -> Option<K> {
        let mut reached = None;
        for id in self.order.range(..last).rev().take(count) {
            reached = Some(*id);
            if let Some(value) = self.map.get_mut(id) {
                visit(value);
            }
        }
        reached
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_come_in_the_order_of_their_ids() {
        let mut map = IdMap::default();
        (1..100_u64).rev().for_each(|id| map.insert(id, id));
        assert_eq!((*map.get_or_default(0), map.remove(&99), map.remove(&99)), (0, Some(99), None));
        assert_eq!(map.visit_descending(50, 2, |_| {}), Some(48));
        assert!(map.iter().map(|(id, value)| (*id, *value)).eq((0..99).zip(0..99)));
    }
}
