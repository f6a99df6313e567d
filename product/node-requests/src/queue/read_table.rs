//! The pending reads of a queue, by their ascending ids.
//!
//! Nearly all reads are answered in order, so a read is found by its distance from the first. A
//! read that leaves from the middle leaves an empty entry, which keeps those distances right. If
//! ids are missing nevertheless, a binary search finds the read.
//!
//! Invariants: the entries ascend by id; the first entry has a read; at least half of the entries
//! have one.

use std::collections::VecDeque;

use super::Read;

/// The pending reads.
#[derive(Debug, Default)]
pub struct ReadTable {
    entries: VecDeque<(u64, Option<Read>)>,
    /// The number of entries that have a read.
    len: usize,
}

impl ReadTable {
    /// Adds a read whose id is not pending.
    #[inline]
    pub(super) fn insert(&mut self, id: u64, read: Read) {
        self.len += 1;
        if self.entries.back().is_none_or(|(last, _)| *last < id) {
            return self.entries.push_back((id, Some(read)));
        }
        // An older read returns: its reply waits for the reads that are joined to it.
        match self.position(id) {
            Ok(at) => {
                let previous = self.entries[at].1.replace(read);
                assert!(previous.is_none(), "an id belongs to one pending read");
            }
            Err(at) => self.entries.insert(at, (id, Some(read))),
        }
    }

    /// Removes and returns a read; `None` if the id is not pending.
    #[inline]
    pub(super) fn remove(&mut self, id: u64) -> Option<Read> {
        let at = self.position(id).ok()?;
        let read = self.entries[at].1.take()?;
        self.len -= 1;
        while self.entries.pop_front_if(|(_, read)| read.is_none()).is_some() {}
        // One read that stays for long must not make the table grow without bound.
        if self.entries.len() > 2 * self.len {
            self.entries.retain(|(_, read)| read.is_some());
        }
        Some(read)
    }

    /// The read with this id.
    #[inline]
    pub fn get(&self, id: u64) -> Option<&Read> {
        self.entries[self.position(id).ok()?].1.as_ref()
    }

    /// The oldest read, with its id.
    pub(super) fn first(&self) -> Option<(u64, &Read)> {
        self.entries.front().and_then(|(id, read)| Some((*id, read.as_ref()?)))
    }

    /// The ids of the pending reads, ascending.
    pub(super) fn ids(&self) -> impl Iterator<Item = u64> {
        self.entries.iter().filter(|(_, read)| read.is_some()).map(|(id, _)| *id)
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The index of an id's entry, or as an error the index at which to insert that entry.
    #[inline]
    fn position(&self, id: u64) -> Result<usize, usize> {
        let guess = id.wrapping_sub(self.entries.front().ok_or(0_usize)?.0) as usize;
        if self.entries.get(guess).is_some_and(|(known, _)| *known == id) {
            return Ok(guess);
        }
        self.entries.binary_search_by_key(&id, |(id, _)| *id)
    }
}
