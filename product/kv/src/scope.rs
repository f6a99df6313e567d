//! The context of a command's execution (slot and clock), and the keys that a shard owns.
//!
//! A shard owns the keys of its slots, except for pins (P32). So `SlotSet::contains` answers for a
//! slot, and only `SlotSet::has_key` for a key. Ownership is replicated state, which only the
//! commit of a move changes (`machine/moves.rs`).

use std::fmt;
use std::sync::{Arc, LazyLock};

use flotilla_shard::{SLOTS, ShardId, Slot, SlotMap};

use crate::hashing::hash_bytes;

const WORDS: usize = SLOTS as usize / 64;

/// The context of a command's execution, besides its arguments.
#[derive(Clone, Copy, Debug)]
pub struct Scope<'a> {
    /// The slot of the command's keys, or of its first key; `None` means the whole shard.
    pub slot: Option<Slot>,
    /// The applied clock, in Unix milliseconds. Only this clock decides which keys expired (P9).
    pub now_ms: u64,
    /// The clock that TTL replies are counted from, in Unix milliseconds; never below `now_ms`.
    pub ttl_clock_ms: u64,
    /// The slots of this shard.
    pub owned: &'a SlotSet,
}

/// A set of hash slots.
#[derive(Clone, PartialEq, Eq)]
pub struct SlotSet {
    words: Box<[u64; WORDS]>,
    /// The number of words with all bits set. Each call of a script asks whether the set is full.
    full_words: usize,
    /// For the slots of a shard: the shard and its map, if pins make exceptions (P32).
    pins: Option<Arc<(ShardId, SlotMap)>>,
}

impl Default for SlotSet {
    fn default() -> Self {
        Self { words: Box::new([0; WORDS]), full_words: 0, pins: None }
    }
}

impl SlotSet {
    /// An empty set.
    pub fn new() -> Self {
        Self::default()
    }

    /// All slots.
    pub(crate) fn all() -> &'static Self {
        static ALL: LazyLock<SlotSet> =
            LazyLock::new(|| SlotSet::from_ranges(&[(Slot(0), Slot(SLOTS - 1))]));
        &ALL
    }

    /// The slots of these ranges, both ends included.
    pub fn from_ranges(ranges: &[(Slot, Slot)]) -> Self {
        let mut set = Self::new();
        for &(first, last) in ranges {
            // Each word gets the bits from `low` to `high`.
            for at in first.0 / 64..=last.0 / 64 {
                let low = u32::from(first.0.saturating_sub(at * 64));
                let high = u32::from((last.0 - at * 64).min(63));
                let bits = u64::MAX >> (63 - high) & u64::MAX << low;
                set.change_word(at, |word| word | bits);
            }
        }
        set
    }

    /// Parses the result of [`Self::to_text`]; `None` unless the ranges are valid and ascend.
    pub(crate) fn from_text(text: &[u8]) -> Option<Self> {
        let mut ranges: Vec<(Slot, Slot)> = Vec::new();
        for range in str::from_utf8(text).ok()?.split(',') {
            let (first, last) = range.split_once('-')?;
            let first = Slot(first.parse().ok()?);
            let last = Slot(last.parse().ok()?);
            let overlaps = ranges.last().is_some_and(|(_, end)| first <= *end);
            if overlaps || first > last || last.0 >= SLOTS {
                return None;
            }
            ranges.push((first, last));
        }
        Some(Self::from_ranges(&ranges))
    }

    /// A set that is not empty as an argument of a command, such as `0-99,200-200`.
    pub fn to_text(&self) -> String {
        let ranges = self.ranges().into_iter().map(|(first, last)| format!("{first}-{last}"));
        ranges.collect::<Vec<_>>().join(",")
    }

    /// The slots that are not in the set.
    #[must_use]
    pub fn complement(&self) -> Self {
        let full_words = self.words.iter().filter(|word| **word == 0).count();
        Self { words: Box::new(self.words.map(|word| !word)), full_words, pins: None }
    }

    /// Adds a slot. Panics if there is no such slot.
    pub fn insert(&mut self, slot: Slot) {
        self.change_word(slot.0 / 64, |word| word | 1 << (slot.0 % 64));
    }

    /// Removes a slot. Panics if there is no such slot.
    pub fn remove(&mut self, slot: Slot) {
        self.change_word(slot.0 / 64, |word| word & !(1 << (slot.0 % 64)));
    }

    fn change_word(&mut self, at: u16, change: impl FnOnce(u64) -> u64) {
        let word = &mut self.words[usize::from(at)];
        self.full_words -= usize::from(*word == u64::MAX);
        *word = change(*word);
        self.full_words += usize::from(*word == u64::MAX);
    }

    /// Whether the slot is in the set; `false` for an invalid slot number.
    #[inline]
    pub fn contains(&self, slot: Slot) -> bool {
        let word = self.words.get(usize::from(slot.0) / 64);
        word.is_some_and(|word| word & (1 << (slot.0 % 64)) != 0)
    }

    /// The shard's part of a budget: that of its slots, but with pinned keys at least an even part.
    pub(crate) fn share_of(&self, budget: u64) -> u64 {
        let of_slots = (u128::from(budget) * self.len() as u128 / u128::from(SLOTS)) as u64;
        let pins =
            self.pins.as_deref().filter(|(shard, map)| map.shards_with_pins().contains(shard));
        pins.map_or(of_slots, |(_, map)| of_slots.max(budget / map.shards().len() as u64))
    }

    /// Whether a key's owner may differ from that of its slot.
    #[inline]
    pub(crate) fn has_pins(&self) -> bool {
        self.pins.is_some()
    }

    /// Whether a key of this slot belongs to the shard that has these slots.
    #[inline]
    pub(crate) fn has_key(&self, slot: Slot, key: &[u8]) -> bool {
        match self.pins.as_deref() {
            None => self.contains(slot),
            Some((shard, map)) => map.owner_in(slot, key) == Some(*shard),
        }
    }

    /// The first slot from `from` on that is not in the set; 16384 if all are.
    pub(crate) fn next_absent(&self, from: u16) -> u16 {
        self.next_bit(from, |word| !word)
    }

    /// The first slot from `from` on that is in the set; 16384 if none is.
    pub(crate) fn next_present(&self, from: u16) -> u16 {
        self.next_bit(from, |word| word)
    }

    fn next_bit(&self, from: u16, of: impl Fn(u64) -> u64) -> u16 {
        let mut slot = usize::from(from);
        while let Some(&word) = self.words.get(slot / 64) {
            let rest = of(word) >> (slot % 64);
            if rest != 0 {
                return (slot + rest.trailing_zeros() as usize) as u16;
            }
            slot = (slot / 64 + 1) * 64;
        }
        SLOTS
    }

    /// Number of slots in the set.
    pub fn len(&self) -> usize {
        self.words.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// Whether every key belongs to the set.
    pub(crate) fn is_full(&self) -> bool {
        self.pins.is_none() && self.full_words == WORDS
    }

    /// Whether the two sets have a slot in common.
    pub fn intersects(&self, other: &Self) -> bool {
        self.words.iter().zip(other.words.iter()).any(|(one, other)| one & other != 0)
    }

    /// Whether no slot is in the set.
    pub fn is_empty(&self) -> bool {
        self.words.iter().all(|&word| word == 0)
    }

    /// The slots, ascending.
    pub fn iter(&self) -> impl Iterator<Item = Slot> + '_ {
        (0..SLOTS).map(Slot).filter(|&slot| self.contains(slot))
    }

    /// The set as the fewest ranges, ascending, both ends included.
    pub fn ranges(&self) -> Vec<(Slot, Slot)> {
        let mut ranges = Vec::new();
        let mut first = self.next_present(0);
        while first < SLOTS {
            let end = self.next_absent(first);
            ranges.push((Slot(first), Slot(end - 1)));
            first = self.next_present(end);
        }
        ranges
    }
}

impl fmt::Debug for SlotSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.ranges().iter().map(|(first, last)| (first.0, last.0))).finish()
    }
}

/// The keys that a shard owns (P14): replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ownership {
    /// The slots of the shard.
    pub(crate) owned: SlotSet,
    /// The number that commands must name. It rises whenever the shard gains or loses keys.
    pub(crate) generation: u32,
}

impl Ownership {
    /// The keys that a map gives to a shard.
    pub(crate) fn of(shard: ShardId, map: &SlotMap) -> Self {
        let pins = map.has_pins().then(|| Arc::new((shard, map.clone())));
        let owned = SlotSet { pins, ..SlotSet::from_ranges(&map.ranges_of(shard)) };
        Self { owned, generation: map.generation(shard) }
    }

    /// Whether the shard may have keys of `slot` at the generation that a command names. With pins
    /// it may have keys of any slot; the equal generation then shows that the command was routed by
    /// the present map.
    #[inline]
    pub(crate) fn admits(&self, slot: Slot, generation: u32) -> bool {
        self.generation == generation && (self.owned.contains(slot) || self.owned.pins.is_some())
    }

    /// A hash of the owned slots. The state hash covers the generation and the pins through the
    /// last move.
    pub(crate) fn digest(&self) -> u64 {
        let mut bytes = [0; WORDS * 8];
        for (bytes, word) in bytes.as_chunks_mut::<8>().0.iter_mut().zip(self.owned.words.iter()) {
            bytes.copy_from_slice(&word.to_le_bytes());
        }
        hash_bytes(&bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn set_is_full_only_with_every_slot() {
        let mut set = SlotSet::from_ranges(&[(Slot(0), Slot(900)), (Slot(70), Slot(SLOTS - 1))]);
        assert!(set.is_full());
        set.remove(Slot(100));
        set.insert(Slot(500));
        assert!(!set.is_full());
        set.insert(Slot(100));
        assert!(set.is_full());
    }

    #[test]
    fn a_set_is_the_ranges_it_was_made_from() {
        let ranges = [(Slot(0), Slot(0)), (Slot(63), Slot(64)), (Slot(16383), Slot(16383))];
        let set = SlotSet::from_ranges(&ranges);
        assert_eq!(set.ranges(), ranges);
        assert_eq!(set.len(), 4);
        assert!(!set.contains(Slot(1)) && !set.contains(Slot(0xFFFF)));
    }

    #[test]
    fn only_valid_ascending_ranges_are_parsed() {
        let ends = [0, 1, 64, 16_383, 16_384, 70_000];
        let ranges = || ends.into_iter().flat_map(|first| ends.map(|last| (first, last)));
        for (one, other) in ranges().flat_map(|one| ranges().map(move |other| (one, other))) {
            let text = format!("{}-{},{}-{}", one.0, one.1, other.0, other.1);
            let set = SlotSet::from_text(text.as_bytes());
            let is_valid = [one.0, one.1, other.0 - 1, other.1 - 1, 16_382].is_sorted();
            assert_eq!(set.is_some(), is_valid, "{text}");
            assert_eq!(
                set.as_ref().and_then(|it| SlotSet::from_text(it.to_text().as_bytes())),
                set
            );
        }
        for text in [&b""[..], b"5", b"1-2,", b"-1-2", b"\xff-1"] {
            assert_eq!(SlotSet::from_text(text), None);
        }
    }

    #[test]
    fn the_next_slot_is_found_across_words() {
        let set = SlotSet::from_ranges(&[(Slot(3), Slot(200)), (Slot(500), Slot(16383))]);
        let found = [0, 3, 64, 201, 500].map(|from| set.next_absent(from));
        assert_eq!(found, [0, 201, 201, 201, SLOTS]);
        let found = [0, 3, 64, 201, 16383].map(|from| set.next_present(from));
        assert_eq!(found, [3, 3, 64, 500, 16383]);
        assert_eq!(set.next_present(SLOTS), SLOTS);
    }

    #[test]
    fn runs_over_several_words_are_one_range() {
        let ranges = [(Slot(1), Slot(62)), (Slot(64), Slot(191)), (Slot(200), Slot(16382))];
        let set = SlotSet::from_ranges(&ranges);
        assert_eq!(set.ranges(), ranges);
        assert_eq!(set.iter().count(), set.len());
        let all = [(Slot(0), Slot(16383))];
        assert_eq!(SlotSet::from_ranges(&all).ranges(), all);
        assert_eq!(SlotSet::new().ranges(), []);
    }

    #[test]
    fn a_slot_put_in_and_taken_out_leaves_nothing() {
        let mut set = SlotSet::new();
        set.insert(Slot(100));
        set.remove(Slot(100));
        assert!(set.is_empty());
    }

    #[test]
    fn a_command_must_name_the_generation() {
        let mut ownership = Ownership::default();
        ownership.owned.insert(Slot(5));
        assert!(ownership.admits(Slot(5), 0) && !ownership.admits(Slot(6), 0));
        ownership.generation = 2;
        assert!(ownership.admits(Slot(5), 2) && !ownership.admits(Slot(5), 0));
    }
}
