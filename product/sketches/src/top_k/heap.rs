//! The listed items of a top-k list: a binary heap with the lowest count at its root.
//!
//! An *entry* of the heap names the *slot* that has its item, so entries move without their items.
//! The pieces have an array of `k` entries, and then one piece for each group of slots. All
//! numbers have 4 bytes, and are little-endian.
//!
//! | part | contents |
//! |---|---|
//! | an entry | the fingerprint, the count, the slot |
//! | a slot | the item's length, and the item |
//! | an entry in Redis | the fingerprint, the length, 8 ignored bytes, the count, 4 ignored |
//! | an item in Redis | a string with the item and a zero byte |
//!
//! A *vacant* entry has the fingerprint 0 and an empty item. A listed empty item has another
//! fingerprint.

use flotilla_module::{Array, Invalid, ItemReader, ItemWriter, PIECE_BYTES, Piece, Pieces};

use crate::BYTES_MAX;

const NUMBER_BYTES: usize = size_of::<u32>();
const ENTRY_BYTES: usize = 3 * NUMBER_BYTES;
const SAVED_ENTRY_BYTES: usize = 6 * NUMBER_BYTES;

const _: () = assert!(PIECE_BYTES.is_multiple_of(ENTRY_BYTES), "no entry spans two pieces");

/// The slots of a group share the overhead of a piece, and a new item copies them all.
pub(super) const GROUP_SLOTS: usize = 16;
const VACANT_GROUP: [u8; GROUP_SLOTS * NUMBER_BYTES] = [0; _];

/// The address of a heap in the pieces of its value.
#[derive(Clone, Debug)]
pub(super) struct Heap {
    entries: Array,
    /// The length of the longest group so far.
    group_bytes_max: usize,
}

#[derive(Clone, Copy)]
struct Entry {
    fingerprint: u32,
    count: u32,
    slot: u32,
}

impl Heap {
    /// Whether a value with so many other bytes has room for a heap of `k` entries.
    pub(super) fn fits(k: u64, other_bytes: usize) -> bool {
        // Redis's form is the larger one. An empty item takes 3 bytes there.
        let k_max = (BYTES_MAX - other_bytes) / (SAVED_ENTRY_BYTES + 3);
        (1..=k_max as u64).contains(&k)
    }

    /// The memory of a heap of `k` vacant entries, in bytes.
    pub(super) fn memory_bytes(k: usize) -> usize {
        let group_bytes = Array::memory_bytes(VACANT_GROUP.len());
        Array::memory_bytes(k * ENTRY_BYTES) + k.div_ceil(GROUP_SLOTS) * group_bytes
    }

    /// The address of a heap that follows the buckets.
    pub(super) fn after(buckets: Array, k: usize, group_bytes_max: usize) -> Self {
        Self { entries: buckets.next(k * ENTRY_BYTES), group_bytes_max }
    }

    /// Appends a heap of `k` vacant entries.
    pub(super) fn push_vacant(pieces: &mut Pieces, buckets: Array, k: usize) -> Self {
        let entries = (0..k as u32).map(|slot| Entry { fingerprint: 0, count: 0, slot });
        push_entries(pieces, entries.collect());
        let groups = (0..k.div_ceil(GROUP_SLOTS)).map(|group| {
            let slots = GROUP_SLOTS.min(k - group * GROUP_SLOTS);
            Piece::new((pieces.len() + group) as u64, &VACANT_GROUP[..slots * NUMBER_BYTES])
        });
        pieces.splice(pieces.len()..pieces.len(), groups.collect());
        Self::after(buckets, k, VACANT_GROUP.len())
    }

    /// Appends a heap from Redis's items. Returns also the `extra` of [`Heap::save`].
    pub(super) fn load(
        pieces: &mut Pieces,
        buckets: Array,
        k: usize,
        items: &mut dyn ItemReader,
    ) -> Result<(Self, u32), Invalid> {
        let saved = items.string()?;
        if saved.len() != k * SAVED_ENTRY_BYTES {
            return Err(Invalid);
        }
        let extra = number_at(saved, 5);
        let entries = saved.chunks(SAVED_ENTRY_BYTES).zip(0..).map(|(saved, slot)| Entry {
            fingerprint: number_at(saved, 0),
            count: number_at(saved, 4),
            slot,
        });
        push_entries(pieces, entries.collect());

        let mut heap = Self::after(buckets, k, 0);
        let mut groups = Vec::new();
        for first_slot in (0..k).step_by(GROUP_SLOTS) {
            let mut group = Vec::new();
            for _ in first_slot..k.min(first_slot + GROUP_SLOTS) {
                let (_zero, item) = items.string()?.split_last().ok_or(Invalid)?;
                push_slot(&mut group, item);
            }
            heap.group_bytes_max = heap.group_bytes_max.max(group.len());
            groups.push(Piece::new((pieces.len() + groups.len()) as u64, &group));
        }
        pieces.splice(pieces.len()..pieces.len(), groups);
        Ok((heap, extra))
    }

    /// Lists an item with this count, unless all listed counts are higher. Returns the item that
    /// has made room.
    pub(super) fn offer(
        &mut self,
        pieces: &mut Pieces,
        item: &[u8],
        fingerprint: u32,
        count: u32,
    ) -> Option<Vec<u8>> {
        let root = self.entry(pieces, 0);
        if count < root.count {
            return None;
        }
        if let Some(position) = self.position(pieces, item, fingerprint) {
            self.sift_down(pieces, position, Entry { count, ..self.entry(pieces, position) });
            return None;
        }
        let expelled = self.item(pieces, root).to_vec();
        self.replace_item(pieces, root, item);
        self.sift_down(pieces, 0, Entry { fingerprint, count, slot: root.slot });
        let was_vacant = root.fingerprint == 0 && expelled.is_empty();
        if was_vacant { None } else { Some(expelled) }
    }

    fn replace_item(&mut self, pieces: &mut Pieces, entry: Entry, item: &[u8]) {
        let position = self.group_of(entry);
        let old = pieces.at(position).bytes();
        let mut group = Vec::with_capacity(old.len() + item.len());
        for (number, old_item) in slots(old).enumerate() {
            let is_replaced = number == entry.slot as usize % GROUP_SLOTS;
            push_slot(&mut group, if is_replaced { item } else { old_item });
        }
        self.group_bytes_max = self.group_bytes_max.max(group.len());
        pieces.replace(position, Piece::new(position as u64, &group));
    }

    /// The number of entries, `k`.
    pub(super) fn len(&self) -> usize {
        self.entries.len() / ENTRY_BYTES
    }

    pub(super) fn group_bytes_max(&self) -> usize {
        self.group_bytes_max
    }

    pub(super) fn lowest_count(&self, pieces: &Pieces) -> u32 {
        self.entry(pieces, 0).count
    }

    /// The position of an item's entry.
    pub(super) fn position(&self, pieces: &Pieces, item: &[u8], fingerprint: u32) -> Option<usize> {
        self.entries(pieces)
            .position(|entry| entry.fingerprint == fingerprint && self.item(pieces, entry) == item)
    }

    /// The item and the count of each entry.
    pub(super) fn items<'a>(&self, pieces: &'a Pieces) -> impl Iterator<Item = (&'a [u8], u32)> {
        self.entries(pieces).map(|entry| (self.item(pieces, entry), entry.count))
    }

    /// Saves the part of Redis's items that corresponds to the piece at `position`. Each entry
    /// carries `extra` in its last ignored bytes.
    pub(super) fn save(
        &self,
        pieces: &Pieces,
        position: usize,
        extra: u32,
        items: &mut dyn ItemWriter,
    ) {
        if let Some(group) = position.checked_sub(self.entries.pieces().end) {
            for number in (group * GROUP_SLOTS..self.len()).take(GROUP_SLOTS) {
                let item = self.item(pieces, self.entry(pieces, number));
                items.begin_string(item.len() + 1);
                items.string_bytes(item);
                items.string_bytes(&[0]);
            }
            return;
        }
        if position == self.entries.pieces().start {
            items.begin_string(self.len() * SAVED_ENTRY_BYTES);
        }
        for entry in entries_in(pieces.at(position)) {
            let item_len = self.item(pieces, entry).len() as u32;
            let numbers = [entry.fingerprint, item_len, 0, 0, entry.count, extra];
            items.string_bytes(numbers.map(u32::to_le_bytes).as_flattened());
        }
    }

    /// Stores an entry at `start` or below. As in Redis, the entry passes a child with an equal
    /// count only in its first step. That rule decides which of two such items leaves first.
    fn sift_down(&self, pieces: &mut Pieces, start: usize, entry: Entry) {
        let mut position = start;
        while let Some((child_position, child)) = self.lower_child(pieces, position) {
            if child.count > entry.count || (child.count == entry.count && position != start) {
                break;
            }
            self.put(pieces, position, child);
            position = child_position;
        }
        self.put(pieces, position, entry);
    }

    /// The child with the lower count, and its position. The left child wins a tie.
    fn lower_child(&self, pieces: &Pieces, parent: usize) -> Option<(usize, Entry)> {
        let positions = (2 * parent + 1..self.len()).take(2);
        let children = positions.map(|position| (position, self.entry(pieces, position)));
        children.min_by_key(|(_, child)| child.count)
    }

    fn put(&self, pieces: &mut Pieces, position: usize, entry: Entry) {
        self.entries.write(pieces, position * ENTRY_BYTES, entry.to_bytes().as_flattened());
    }

    fn entry(&self, pieces: &Pieces, position: usize) -> Entry {
        Entry::from_bytes(self.entries.run_from(pieces, position * ENTRY_BYTES))
    }

    fn entries(&self, pieces: &Pieces) -> impl Iterator<Item = Entry> {
        pieces.range(self.entries.pieces()).flat_map(entries_in)
    }

    fn item<'a>(&self, pieces: &'a Pieces, entry: Entry) -> &'a [u8] {
        let mut slots = slots(pieces.at(self.group_of(entry)).bytes());
        slots.nth(entry.slot as usize % GROUP_SLOTS).expect("each entry has a slot")
    }

    /// The position of the piece that has an entry's slot.
    fn group_of(&self, entry: Entry) -> usize {
        self.entries.pieces().end + entry.slot as usize / GROUP_SLOTS
    }
}

impl Entry {
    fn from_bytes(bytes: &[u8]) -> Self {
        let [fingerprint, count, slot] = [0, 1, 2].map(|index| number_at(bytes, index));
        Self { fingerprint, count, slot }
    }

    fn to_bytes(self) -> [[u8; NUMBER_BYTES]; 3] {
        [self.fingerprint, self.count, self.slot].map(u32::to_le_bytes)
    }
}

fn push_entries(pieces: &mut Pieces, entries: Vec<Entry>) {
    let bytes: Vec<_> = entries.into_iter().map(Entry::to_bytes).collect();
    Array::push(pieces, bytes.as_flattened().as_flattened());
}

fn entries_in(piece: &Piece) -> impl Iterator<Item = Entry> {
    piece.bytes().as_chunks::<ENTRY_BYTES>().0.iter().map(|bytes| Entry::from_bytes(bytes))
}

fn push_slot(group: &mut Vec<u8>, item: &[u8]) {
    group.extend_from_slice(&(item.len() as u32).to_le_bytes());
    group.extend_from_slice(item);
}

/// The items of a group.
fn slots(mut group: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let len = number_at(group.split_off(..NUMBER_BYTES)?, 0);
        group.split_off(..len as usize)
    })
}

fn number_at(bytes: &[u8], index: usize) -> u32 {
    u32::from_le_bytes(bytes.as_chunks().0[index])
}
