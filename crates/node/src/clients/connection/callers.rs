//! A hash table of clients that iterates in the order of their ids.

use std::collections::BTreeSet;
use std::hash::{BuildHasherDefault, Hasher};

use hashbrown::HashMap;

use super::Caller;
use crate::event::ConnId;

/// All clients, by connection id. The hash map serves the several lookups of each request;
/// iteration follows the order of the ids.
#[derive(Debug, Default)]
pub(super) struct Callers {
    map: HashMap<ConnId, Box<Caller>, BuildHasherDefault<NumberHasher>>,
    order: BTreeSet<ConnId>,
}

/// A multiplicative hash, which suffices for sequential ids.
#[derive(Debug, Default)]
struct NumberHasher(u64);

impl Hasher for NumberHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = (self.0 ^ number).wrapping_mul(0x9E37_79B9_7F4A_7C15);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl Callers {
    /// Adds a client.
    pub(super) fn insert(&mut self, id: ConnId, caller: Box<Caller>) {
        self.order.insert(id);
        self.map.insert(id, caller);
    }

    /// Removes a client.
    pub(super) fn remove(&mut self, id: ConnId) -> Option<Box<Caller>> {
        self.order.remove(&id);
        self.map.remove(&id)
    }

    /// The client of a connection.
    #[inline]
    pub(super) fn get(&self, id: ConnId) -> Option<&Caller> {
        self.map.get(&id).map(|caller| &**caller)
    }

    /// The client of a connection, mutably.
    #[inline]
    pub(super) fn get_mut(&mut self, id: ConnId) -> Option<&mut Caller> {
        self.map.get_mut(&id).map(|caller| &mut **caller)
    }

    /// Visits up to `count` clients with ids below `last`, newest first, and returns the last id
    /// visited. The sweep descends because new connections could keep an ascending one from ending.
    pub(super) fn visit_descending(
        &mut self,
        last: ConnId,
        count: usize,
        mut visit: impl FnMut(&mut Caller),
    ) -> Option<ConnId> {
        let mut reached = None;
        for id in self.order.range(..last).rev().take(count) {
            reached = Some(*id);
            if let Some(caller) = self.map.get_mut(id) {
                visit(caller);
            }
        }
        reached
    }

    /// All clients, with their connection ids.
    pub(super) fn iter(&self) -> impl Iterator<Item = (ConnId, &Caller)> {
        self.order.iter().filter_map(|id| Some((*id, self.get(*id)?)))
    }

    /// The number of clients.
    pub(super) fn len(&self) -> u64 {
        self.map.len() as u64
    }
}
