//! The changes of metadata that this node's clients have not asked for yet (P19).
//!
//! Each node of a Redis Cluster has its own functions and users, so a cluster client sends a change
//! to every node. Here the first command changes the whole cluster, and the others would fail.
//!
//! So a node notes each change that it applies. The first client of this node that asks for that
//! change *claims* it. On the cluster port, a command that claims a change gets the reply of the
//! command that has made it. A second such command finds nothing to claim, and fails as in Redis.
//!
//! Invariant: a claim changes only a reply, and only if the command's result is in force already.

use std::collections::BTreeMap;

/// A node remembers at least this many changes of a kind, and at most twice as many.
const KEPT_MIN: usize = 1_024;

/// A value for each item whose last change is unclaimed, by the item's name.
///
/// Most changes are never claimed. Two generations bound the memory: when `recent` is full, it
/// replaces `older`. A name is in at most one of them.
#[derive(Debug)]
pub(crate) struct Unclaimed<T> {
    recent: BTreeMap<Vec<u8>, T>,
    older: BTreeMap<Vec<u8>, T>,
}

impl<T> Default for Unclaimed<T> {
    fn default() -> Self {
        Self { recent: BTreeMap::new(), older: BTreeMap::new() }
    }
}

impl<T> Unclaimed<T> {
    /// Notes a change, which replaces an earlier one of the same item.
    pub(crate) fn note(&mut self, name: &[u8], value: T) {
        self.claim(name);
        if self.recent.len() == KEPT_MIN {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(name.to_vec(), value);
    }

    /// Takes the change of an item; `None` if it is claimed already, or forgotten.
    pub(crate) fn claim(&mut self, name: &[u8]) -> Option<T> {
        self.recent.remove(name).or_else(|| self.older.remove(name))
    }

    /// Takes all changes.
    pub(crate) fn claim_all(&mut self) {
        *self = Self::default();
    }

    /// The unclaimed change of an item, which stays unclaimed.
    pub(crate) fn get(&self, name: &[u8]) -> Option<&T> {
        self.recent.get(name).or_else(|| self.older.get(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_changes_are_forgotten() {
        let mut unclaimed = Unclaimed::default();
        for number in 0..=2 * KEPT_MIN {
            unclaimed.note(&number.to_le_bytes(), ());
        }
        let kept = (0..=2 * KEPT_MIN).filter(|it| unclaimed.claim(&it.to_le_bytes()).is_some());
        assert!(kept.eq(KEPT_MIN..=2 * KEPT_MIN));
    }
}
