//! One run of a feed's copy: neighbouring keys as bytes of an RDB file, in feed items.
//!
//! A run ends with the key that brings it to its size, and that key's value may be long. So the
//! run serializes such a value only as far as its pages are read, and drops the bytes before the
//! last page. A replica that takes over within a run serializes the earlier bytes again, and drops
//! them too.
//!
//! # Invariants
//! - A run's bytes don't depend on the way in which it is read: first come the losses, and then the
//!   file in items of [`ITEM_BYTES`]. Nodes of the previous release make the same bytes, and may
//!   continue a run.
//! - A run holds no value. It looks its unfinished keys up for each page.

use std::collections::VecDeque;

use flotilla_rdb::write::KeyHeads;

use super::{CopyError, FrozenKeys};
use crate::feed::{Cursor, Page, Tag, push_item};
use crate::keyspace::{Keyspace, Watched};
use crate::values::serialize::{Loss, Remainder, Serializer, Server};
use crate::values::{Large, Value};

/// The most bytes of the file in one item.
const ITEM_BYTES: usize = 64 << 10;

/// The encoded items of neighbouring keys, from the cursor `start` to the cursor `next`.
#[derive(Debug)]
pub(super) struct Run {
    start: Cursor,
    next: Cursor,
    /// The bytes of the run before `items`, which are dropped.
    dropped: usize,
    items: Vec<u8>,
    /// The bytes of the file after those in `items`.
    file: Vec<u8>,
    /// The values whose further bytes follow. There are several only if keys have the same hash.
    unfinished: VecDeque<Unfinished>,
}

/// A key whose value is serialized in part.
#[derive(Debug)]
struct Unfinished {
    place: Watched,
    key: Vec<u8>,
    remainder: Remainder,
}

/// The source of a run, and the terms of one read.
pub(super) struct Reading<'a> {
    pub(super) copy: &'a FrozenKeys,
    pub(super) keyspace: &'a Keyspace,
    pub(super) serializer: Serializer<'a>,
    /// The most bytes of a page.
    pub(super) page_bytes: usize,
    /// The most elements that the read may process beyond its page.
    pub(super) elements_max: usize,
}

impl Run {
    /// Begins a run with the keys from `start` on, until they have its size or the copy ends.
    pub(super) fn begin(reading: &mut Reading<'_>, start: Cursor) -> Result<Self, CopyError> {
        let Reading { copy, keyspace, elements_max, .. } = *reading;
        // A run ends a little above its size, so most runs fit into one page.
        let size = reading.page_bytes.div_ceil(2);
        let mut run = Self {
            start,
            next: start,
            dropped: 0,
            items: Vec::new(),
            file: Vec::new(),
            unfinished: VecDeque::new(),
        };
        let serializer = &mut reading.serializer;
        let mut head = Vec::new();
        let mut heads = KeyHeads::default();
        let mut last = None;
        while let Some(at) = copy.next_table(keyspace, &mut run.next) {
            let part = run.next.part;
            let database = copy.databases[usize::from(at.database())];
            for (hash, key, entry) in copy.next_keys(keyspace, at, &mut run.next) {
                // A cursor can't point between two keys with the same hash.
                if last.replace((part, hash)) != Some((part, hash)) && run.file.len() >= size {
                    run.next = Cursor { part, hash, offset: 0 };
                    return Ok(run);
                }
                // The head of a stream takes a pass over its entries, which must run as a job.
                if let Value::Large(stream @ Large::Stream(_)) = entry.value
                    && stream.elements() > elements_max
                {
                    return Err(CopyError::Heavy);
                }
                head.clear();
                let begun = serializer.begin(entry.value, size, &mut head);
                let (version, mut remainder) = begun.expect("there is no limit");
                run.push_losses(serializer, version, database, key);

                let out = match run.unfinished.back_mut() {
                    Some(previous) => &mut previous.remainder.tail,
                    None => &mut run.file,
                };
                let expires_at_ms = entry.expires_at_ms.map(serializer.wall_ms);
                // In an RDB file, the key stands between the value's type and its content.
                heads.write((database.into(), key), expires_at_ms, head[0], out);
                out.extend_from_slice(&head[1..]);
                let is_complete = run.unfinished.is_empty()
                    && serializer.resume(key, entry.value, &mut remainder, size, &mut run.file);
                if !is_complete {
                    let key = key.to_vec();
                    run.unfinished.push_back(Unfinished { place: (at, hash), key, remainder });
                }
            }
        }
        Ok(run)
    }

    /// Adds the losses of a key that needs this version of the format.
    fn push_losses(
        &mut self,
        serializer: &mut Serializer<'_>,
        version: u16,
        database: u8,
        key: &[u8],
    ) {
        // The node derives the file's version from these items.
        if serializer.server == Server::Redis88 {
            let avoided = Loss::ALL.into_iter().find(|loss| loss.version() == version);
            serializer.losses.extend(avoided);
        }
        for loss in serializer.losses.drain(..) {
            push_item(Tag::Loss, database, &[key, loss.description().as_bytes()], &mut self.items);
        }
    }

    /// Whether the run has the page at this cursor, or can go on to that page.
    pub(super) fn reaches(&self, from: Cursor) -> bool {
        self.start == Cursor { offset: 0, ..from } && self.dropped as u64 <= from.offset
    }

    /// The page at a cursor that the run [reaches](Self::reaches).
    pub(super) fn page(
        &mut self,
        reading: &Reading<'_>,
        from: Cursor,
    ) -> Result<Page<'_>, CopyError> {
        let offset = from.offset as usize;
        // An element may be as short as one byte.
        let skipped = offset.saturating_sub(self.dropped + self.items.len() + self.file.len());
        if skipped > reading.elements_max {
            return Err(CopyError::Heavy);
        }
        // One byte beyond the page shows whether the run goes on.
        let end = offset.saturating_add(reading.page_bytes);
        while self.dropped + self.items.len() <= end && !self.is_complete() {
            self.drop_before(offset);
            self.add_items(reading);
        }
        let rest = self.items.get(offset - self.dropped..).ok_or(CopyError::Lost)?;
        Ok(if rest.len() > reading.page_bytes {
            Page { next: Cursor { offset: end as u64, ..from }, bytes: &rest[..reading.page_bytes] }
        } else {
            Page { next: self.next, bytes: rest }
        })
    }

    fn is_complete(&self) -> bool {
        self.unfinished.is_empty() && self.file.is_empty()
    }

    /// Serializes about one more item, and moves all finished items out of `file`.
    fn add_items(&mut self, reading: &Reading<'_>) {
        if let Some(Unfinished { place, key, remainder }) = self.unfinished.front_mut() {
            let value = reading.copy.value_of(reading.keyspace, *place, key);
            if reading.serializer.resume(key, value, remainder, ITEM_BYTES, &mut self.file) {
                self.unfinished.pop_front();
            }
        }
        // Only the run's last item is short.
        let open_bytes = if self.unfinished.is_empty() { 0 } else { self.file.len() % ITEM_BYTES };
        let finished = self.file.len() - open_bytes;
        for bytes in self.file[..finished].chunks(ITEM_BYTES) {
            push_item(Tag::File, 0, &[bytes], &mut self.items);
        }
        self.file.drain(..finished);
    }

    /// Drops the items' bytes before an offset in the run.
    fn drop_before(&mut self, offset: usize) {
        let count = self.items.len().min(offset - self.dropped);
        self.items.drain(..count);
        self.dropped += count;
    }

    /// The memory of the run's buffers.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.items.capacity() + self.file.capacity()
    }
}
