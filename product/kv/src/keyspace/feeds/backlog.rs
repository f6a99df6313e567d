//! A shard's backlog: the effects that some reader of [changes](crate::changes) has yet to get
//! (P38).
//!
//! Like Redis's replication backlog, a shard's backlog lets a reader resume. `feeds.rs` appends the
//! effects after each entry. Logged commands open, trim and stop the backlog
//! (`commands/backlog.rs`), and reads fetch its pages.
//!
//! Every replica records the same bytes, so a cursor is valid on all of them. A cursor's `part` is
//! the index of an entry, and its `offset` counts the bytes of that entry's header and effects.
//!
//! Snapshots have the backlog. Full blocks never change, so a snapshot shares them. The state hash
//! covers only the readers, since a replica that is short of memory drops old effects on its own.
//!
//! # Invariants
//! - The backlog has the effects of every entry from `first` on, in the order of the log.
//! - A read from an earlier entry fails, so no reader passes a gap without noticing.

use std::collections::VecDeque;
use std::sync::Arc;

use flotilla_shard::sharding::{from_json, to_json};

use crate::args::{ArgsBuf, Malformed};
use crate::changes::{NUMBERS_ITEM_BYTES, Readers, Span, numbers_in, numbers_item};
use crate::feed::{Cursor, Page, Tag, take_item};
use crate::keyspace::Keyspace;
use crate::limits::BACKLOG_BYTES_MAX;
use crate::rare::Limit;
use crate::scope::SlotSet;

/// A block ends after the entry that brings it to this size.
const BLOCK_BYTES: usize = 64 << 10;

/// The effects of entries, each after its [`Tag::Entry`].
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    /// Full blocks of whole entries, each with the index of its last entry.
    blocks: VecDeque<(u64, Arc<[u8]>)>,
    /// The bytes of `blocks`.
    block_bytes: usize,
    /// The block that is not full yet.
    tail: Vec<u8>,
    /// No effect is missing from this entry on.
    first: u64,
    /// The last entry with effects, even if they were dropped.
    last: u64,
    /// The last entry in which a reader has begun, or a move has brought keys.
    opened: u64,
    /// The bytes that the running entry had recorded before the backlog began.
    pub(super) skipped: usize,
    /// The readers with their positions. Only the meta shard has them.
    pub(crate) readers: Option<Readers>,
}

impl Backlog {
    /// Adds the effects of an entry, which are whole units.
    pub(super) fn append(&mut self, index: u64, units: &[u8]) {
        let units = &units[std::mem::take(&mut self.skipped)..];
        if units.is_empty() {
            return;
        }
        assert!(index >= self.last, "a backlog gets effects in the order of the log");
        self.last = index;
        // `Feeds` stops recording an entry above this size, so these effects may be incomplete.
        // Readers must learn of the gap, and not get a part of the entry.
        if units.len() > BACKLOG_BYTES_MAX {
            return self.trim(index + 1);
        }
        numbers_item([index, units.len() as u64], &mut self.tail);
        self.tail.extend_from_slice(units);
        // The simulator shrinks the size, to give each entry its own block.
        if self.tail.len() >= Limit::FeedAckBytes.of(BLOCK_BYTES, 1) {
            self.block_bytes += self.tail.len();
            self.blocks.push_back((index, self.tail[..].into()));
            self.tail.clear();
            // The buffer keeps space for a block and its last entry, but not for a huge entry.
            self.tail.shrink_to(2 * BLOCK_BYTES);
            self.shrink_to(BACKLOG_BYTES_MAX);
        }
    }

    /// Drops the oldest blocks until the full blocks have at most this size. A reader that needs a
    /// dropped block is lost: its next read fails.
    pub(super) fn shrink_to(&mut self, bytes: usize) {
        while self.block_bytes > bytes {
            self.trim(self.blocks[0].0 + 1);
        }
    }

    /// Gives up the effects before the entry `first`. Memory is freed in whole blocks.
    fn trim(&mut self, first: u64) {
        self.first = self.first.max(first);
        while let Some((_, block)) = self.blocks.pop_front_if(|(last, _)| *last < first) {
            self.block_bytes -= block.len();
        }
        if self.last < first {
            self.tail = Vec::new();
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.block_bytes + self.tail.len()
    }

    /// The full blocks from the entry `first` on, each as its last entry and its bytes.
    pub(crate) fn blocks_from(&self, first: u64) -> impl Iterator<Item = (u64, u64)> {
        let start = self.blocks.partition_point(|(last, _)| *last < first);
        self.blocks.range(start..).map(|(last, block)| (*last, block.len() as u64))
    }

    /// The last entry in which a reader has begun, or a move has brought keys.
    pub(crate) fn opened(&self) -> u64 {
        self.opened
    }

    /// The entry from which no effect is missing, and the last entry with effects.
    pub(crate) fn span(&self) -> Span {
        Span { first: self.first, last: self.last }
    }

    /// An encoded page of up to `size` bytes; `None` if some of its effects were dropped.
    pub(crate) fn page(&self, from: Cursor, size: usize) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        let next = self.read(from, size, &mut |piece| bytes.extend_from_slice(piece))?;
        Some(Page { next, bytes: &bytes }.to_bytes())
    }

    /// Passes up to `size` bytes to `take` in pieces, and returns the cursor for the next read.
    /// `None` if effects from the cursor on were dropped, or if its offset lies beyond its entry.
    pub(crate) fn read(
        &self,
        from: Cursor,
        mut size: usize,
        take: &mut dyn FnMut(&[u8]),
    ) -> Option<Cursor> {
        // The reader would skip the dropped effects without noticing.
        if from.part < self.first {
            return None;
        }
        let start = self.blocks.partition_point(|(last, _)| *last < from.part);
        let blocks = self.blocks.range(start..).map(|(_, block)| &block[..]);
        let entries = blocks.chain([&self.tail[..]]).flat_map(entries_in);
        for (index, entry) in entries.filter(|(index, _)| *index >= from.part) {
            let offset = if index == from.part { from.offset as usize } else { 0 };
            let end = entry.len().min(offset + size);
            take(entry.get(offset..end)?);
            size -= end - offset;
            if end < entry.len() {
                return Some(Cursor::in_entry(index, end as u64));
            }
        }
        // The reader may come from a replica that is ahead, and its cursor must not move back.
        Some(from.max(Cursor::in_entry(self.last + 1, 0)))
    }

    /// The state as the bodies of a snapshot: a head in JSON, the full blocks, and the tail if any.
    pub(crate) fn bodies(&self) -> impl Iterator<Item = Arc<[u8]>> {
        let head = to_json(&(self.first, self.last, self.opened, &self.readers));
        let blocks = self.blocks.iter().map(|(_, block)| Arc::clone(block));
        let tail = Some(&self.tail[..]).filter(|tail| !tail.is_empty());
        [head.into()].into_iter().chain(blocks).chain(tail.map(Arc::from))
    }

    /// Restores the next of [`Backlog::bodies`]. The first body, the head, creates the backlog.
    pub(crate) fn restore(backlog: &mut Option<Self>, body: &[u8]) -> Result<(), Malformed> {
        let Some(Self { blocks, block_bytes, tail, .. }) = backlog else {
            let (first, last, opened, readers) =
                from_json(body).ok_or(Malformed::new("snapshot: backlog"))?;
            *backlog = Some(Self { first, last, opened, readers, ..Self::default() });
            return Ok(());
        };
        let (last, _) = entries_in(body).last().ok_or(Malformed::new("snapshot: backlog"))?;
        // Only the tail is shorter than a block.
        if body.len() < Limit::FeedAckBytes.of(BLOCK_BYTES, 1) {
            tail.extend_from_slice(body);
        } else {
            *block_bytes += body.len();
            blocks.push_back((last, body.into()));
        }
        Ok(())
    }
}

/// The entries of a block, each with its index. An entry's bytes include its header.
fn entries_in(mut block: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    std::iter::from_fn(move || {
        let mut header = block;
        let (_, words) = take_item(&mut header)?;
        let [index, length] = numbers_in(words)?;
        let entry_bytes = NUMBERS_ITEM_BYTES.checked_add(length as usize)?;
        Some((index, block.split_off(..entry_bytes)?))
    })
}

impl Keyspace {
    /// Begins the backlog unless it exists, and adds a unit at which readers can begin. That unit
    /// names a new reader's start point (`mark`), or else the map `epoch` of a move into this
    /// shard.
    pub(crate) fn open_backlog(
        &mut self,
        owned: &SlotSet,
        mark: &[u8],
        epoch: u64,
    ) -> &mut Backlog {
        self.end_unit();
        let index = self.index;
        let feeds = self.feeds_of(owned);
        // Only some replicas may have recorded the start of this entry, for a feed or a move.
        let skipped = feeds.items.len();
        feeds.backlog.get_or_insert(Backlog { skipped, ..Backlog::default() }).opened = index;
        self.add_unit(Tag::Mark, ArgsBuf::from_slices(&[mark, epoch.to_string().as_bytes()]));
        self.backlog_mut().expect("the backlog was just opened")
    }

    /// Takes over the backlog of a snapshot.
    pub(crate) fn restore_backlog(&mut self, owned: &SlotSet, backlog: Backlog) {
        self.feeds_of(owned).backlog = Some(backlog);
    }

    /// Frees the effects before an entry.
    pub(crate) fn trim_backlog(&mut self, first: u64) {
        if let Some(backlog) = self.backlog_mut() {
            backlog.trim(first);
        }
    }

    /// Ends the backlog, unless a reader has begun or a move has brought keys after the entry
    /// `index`.
    pub(crate) fn stop_backlog(&mut self, index: u64) {
        if let Some(feeds) = self.feeds_mut() {
            // The request to stop rests on an earlier poll of this shard, at the entry `index`. A
            // reader that has begun since then still needs the backlog.
            feeds.backlog.take_if(|backlog| backlog.opened <= index);
        }
        // This closes no feed, but ends the recording if nothing else needs it.
        self.close_feeds(|_, _| false);
    }

    pub(crate) fn backlog_mut(&mut self) -> Option<&mut Backlog> {
        self.feeds_mut()?.backlog.as_mut()
    }

    #[inline]
    pub(crate) fn backlog(&self) -> Option<&Backlog> {
        self.feeds()?.backlog.as_ref()
    }

    #[inline]
    pub(crate) fn readers(&self) -> Option<&Readers> {
        self.backlog()?.readers.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Entries 2, 4, … 400, of which a block holds about 65.
    fn filled() -> Backlog {
        let mut backlog = Backlog::default();
        (1..=200).for_each(|number| backlog.append(2 * number, &[number as u8; 1_000]));
        backlog
    }

    /// The indexes of the entries from one on, read in pages.
    fn read(backlog: &Backlog, index: u64, size: usize) -> Option<Vec<u64>> {
        let (mut from, mut bytes) = (Cursor::in_entry(index, 0), Vec::new());
        while !from.is_past_entry(backlog.last) {
            let page = backlog.page(from, size)?;
            let page = Page::parse(&page)?;
            bytes.extend_from_slice(page.bytes);
            from = page.next;
        }
        Some(entries_in(&bytes).map(|(index, _)| index).collect())
    }

    #[test]
    fn pages_of_any_size_give_each_entry_once() {
        for size in [700, 1_029, 1 << 20] {
            assert_eq!(read(&filled(), 3, size), Some((4..=400).step_by(2).collect()));
        }
    }

    #[test]
    fn trim_frees_whole_blocks_and_keeps_its_first_entry() {
        const ENTRY_BYTES: usize = 1_000 + NUMBERS_ITEM_BYTES;
        let mut backlog = filled();
        // The first block ends with entry 128, and the tail has the last eight entries.
        for (first, entries) in [(128, 200), (129, 136), (100, 136), (400, 8), (401, 0)] {
            backlog.trim(first);
            assert_eq!(backlog.bytes(), entries * ENTRY_BYTES, "{first}");
        }
        assert_eq!(backlog.span(), Span { first: 401, last: 400 });
        let mut backlog = filled();
        backlog.shrink_to(128 * ENTRY_BYTES);
        assert_eq!(backlog.span().first, 129);
    }

    #[test]
    fn page_has_exactly_its_size_and_names_the_next_byte() {
        let next = |from, size| filled().read(from, size, &mut |_| ());
        assert_eq!(next(Cursor::in_entry(2, 29), 1_010), Some(Cursor::in_entry(4, 10)));
        assert_eq!(next(Cursor::in_entry(128, 0), 5), Some(Cursor::in_entry(128, 5)));
        assert_eq!(next(Cursor::in_entry(400, 29), 1_000), Some(Cursor::in_entry(401, 0)));
    }

    #[test]
    fn entry_above_the_limit_leaves_a_gap_that_readers_notice() {
        let mut backlog = filled();
        backlog.append(402, &vec![0; BACKLOG_BYTES_MAX + 1]);
        assert_eq!((backlog.span(), backlog.bytes()), (Span { first: 403, last: 402 }, 0));
    }

    #[test]
    fn a_read_of_dropped_effects_fails_also_after_a_snapshot() {
        let (mut backlog, mut restored) = (filled(), None);
        backlog.shrink_to(100_000);
        backlog.bodies().for_each(|body| Backlog::restore(&mut restored, &body).expect("valid"));
        let (restored, first) = (restored.expect("there is a head"), backlog.first);
        assert!(first > 100 && backlog.bytes() < 100_000);
        assert_eq!(read(&restored, first - 1, 5_000), None);
        assert_eq!(read(&restored, first, 5_000), Some((first + 1..=400).step_by(2).collect()));
        assert_eq!(restored.block_bytes, backlog.block_bytes);
        assert!(restored.bodies().eq(backlog.bodies()));
    }
}
