//! Removes the keys of foreign slots from a shard's copy, for a Redis replica on the cluster port
//! that gets only this node's slots (P30). `copy.rs` passes each page through this filter.
//!
//! A copy has its keys in the order of their slots, and a shard serializes them in runs. The filter
//! reads the names of a run's keys. At the first foreign key, the filter drops the rest of the run,
//! and moves the cursor to the replica's next slot.
//!
//! A run begins no other slot once it has the size of a page. So the filter holds only about one
//! page, and the rest of a large value passes unread.
//!
//! Invariant: no byte of a run is passed on before the filter knows that its key is the replica's.

use std::io::Read as _;

use flotilla_kv::feed::{Cursor, FeedRequests, Page, Tag, push_args, push_item, take_item};
use flotilla_rdb::{Problem, Reader, Record, Writer};
use flotilla_shard::{Slot, slot_of};

use super::slots::ReplicaSlots;

/// The filter of the run that is being read.
#[derive(Debug)]
pub struct CopyFilter {
    slots: ReplicaSlots,
    /// The first bytes of a file in the copy's format. The parser of RDB files needs them before a
    /// run.
    header: Vec<u8>,
    page_bytes: usize,
    /// The bytes of an incomplete item.
    unread: Vec<u8>,
    /// The run's first bytes, until there are `judged_at` of them; `None` once the run passes.
    held: Option<Vec<u8>>,
    /// The length of `held` at which the filter reads the keys, if the run has not ended before.
    judged_at: usize,
}

/// The finding about the first bytes of a run.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    /// All keys of the run are the replica's.
    Own,
    /// The first foreign key begins at this offset.
    Foreign { offset: usize, slot: Slot },
    /// The bytes end before a key's name does.
    Unknown,
}

impl CopyFilter {
    /// Creates the filter of a replica that asks for these slots.
    pub fn new(slots: ReplicaSlots, feed: &FeedRequests) -> Self {
        let mut file = Writer::new(Vec::new(), feed.server.version());
        let header = file.encoded(&[]).map_or_default(std::mem::take);
        let page_bytes = feed.page_bytes as usize;
        let held = Some(Vec::new());
        Self { slots, header, page_bytes, unread: Vec::new(), held, judged_at: page_bytes }
    }

    /// Appends the items of a page that concern the replica. Returns the cursor for the next read.
    pub fn pass(&mut self, page: Page<'_>, out: &mut Vec<u8>) -> Result<Cursor, Problem> {
        self.take_items(page.bytes, out);
        let is_complete = !page.next.is_within_run();
        let judged_at = self.judged_at;
        if let Some(held) = self.held.take_if(|held| is_complete || held.len() >= judged_at) {
            match self.judge(&held, is_complete)? {
                Verdict::Own => push_item(Tag::File, 0, &[&held], out),
                Verdict::Foreign { offset, slot } => {
                    push_item(Tag::File, 0, &[held.split_at(offset).0], out);
                    return Ok(self.begin_run(Cursor::at_slot(slot)));
                }
                Verdict::Unknown => {
                    // Doubling keeps the time for a long name linear.
                    self.judged_at = 2 * held.len();
                    self.held = Some(held);
                }
            }
        }
        Ok(if is_complete { self.begin_run(page.next) } else { page.next })
    }

    /// Splits a page into items. Holds the bytes of the file while the run is not judged, and drops
    /// the warnings about foreign keys.
    fn take_items(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        self.unread.extend_from_slice(bytes);
        let mut rest = &self.unread[..];
        while let Some((tag, words)) = take_item(&mut rest) {
            let first = words.name().unwrap_or_default();
            match (tag, &mut self.held) {
                (Tag::File, Some(held)) => held.extend_from_slice(first),
                (Tag::Loss, _) if !self.slots.has_key(first) => {}
                _ => push_args(tag, words, out),
            }
        }
        self.unread.drain(..self.unread.len() - rest.len());
    }

    /// Forgets the run, and returns the start of the replica's next one.
    fn begin_run(&mut self, from: Cursor) -> Cursor {
        self.unread.clear();
        self.held = Some(Vec::new());
        self.judged_at = self.page_bytes;
        from.next_in(&self.slots.0)
    }

    /// Reads the keys in a run's first bytes. `is_complete` says that these are the whole run.
    fn judge(&self, bytes: &[u8], is_complete: bool) -> Result<Verdict, Problem> {
        let file = Box::new(self.header.as_slice().chain(bytes));
        let mut reader = Reader::open(file).map_err(|error| error.problem)?;
        loop {
            let offset = reader.offset() as usize - self.header.len();
            if offset == bytes.len() {
                return Ok(Verdict::Own);
            }
            let key = match reader.next_record().map_err(|error| error.problem) {
                Ok(Some(Record::Key(key))) => key,
                Ok(_) => return Err(Problem::Damaged("run of keys")),
                Err(Problem::Cut) if !is_complete => return Ok(Verdict::Unknown),
                Err(problem) => return Err(problem),
            };
            if !self.slots.has_key(&key.name) {
                return Ok(Verdict::Foreign { offset, slot: slot_of(&key.name) });
            }
            match reader.value(&mut |_| ()).map_err(|error| error.problem) {
                Ok(_) => {}
                // The held bytes have the size of a page, so the rest of the run is in this key's
                // slot.
                Err(Problem::Cut) if !is_complete => return Ok(Verdict::Own),
                Err(problem) => return Err(problem),
            }
        }
    }
}
