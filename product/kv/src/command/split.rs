//! Splits a command with keys in several slots into one command per slot, or a read into one per
//! shard (P8).
//!
//! The client's node splits such a command, as `MSET` or `DEL`, sends each *part* to its shard, and
//! merges the replies (`combine.rs`). This file does not make the parts atomic; the node's
//! coordinator does. Only a command whose row has a [`Spec::combine`] can be split. The keys of
//! such a command run to its last argument, each followed by its own arguments.
//!
//! Invariant: each key is in exactly one part, and the keys of a part keep their order.

use super::{KeysError, Spec};
use crate::args::{Args, ArgsBuf};
use flotilla_shard::{Slot, slot_of};
use smallvec::SmallVec;

/// The most keys in one part of a read, so that a part is a short step of its shard.
const READ_KEYS_MAX: usize = 255;
/// A command of up to this many words is split without temporary allocations.
const INLINE_WORDS: usize = 16;

/// The part of a command whose keys are all in one slot.
#[derive(Debug)]
pub struct Part {
    /// The slot of all keys of the part.
    pub slot: Slot,
    /// The same command with only this slot's keys and their arguments.
    pub args: ArgsBuf,
    /// For each key of the part, in order, its zero-based index among the whole command's keys.
    pub positions: Vec<u32>,
}

/// The parts of a command, by ascending slot.
///
/// Inside a part the keys keep their order, so a repeated key ends with the same value as in the
/// unsplit command (`MSET k 1 k 2`). A command without [`Spec::combine`] is one part.
pub fn split(spec: &Spec, args: Args<'_>) -> Result<Vec<Part>, KeysError> {
    split_by(spec, args, |_, _| ())
}

/// Like [`split`], and also parts the keys of one slot for which `owner` differs. A pinned prefix
/// can give a key another shard than the rest of its slot.
pub fn split_by<T: Ord>(
    spec: &Spec,
    args: Args<'_>,
    owner: impl Fn(Slot, &[u8]) -> T,
) -> Result<Vec<Part>, KeysError> {
    split_by_class(spec, args, usize::MAX, |slot, key| (slot, owner(slot, key)))
}

/// The parts of a read, by ascending `owner`. Such a part has keys of several slots, and
/// [`Part::slot`] is that of its first key.
pub fn split_read<T: Ord>(
    spec: &Spec,
    args: Args<'_>,
    owner: impl Fn(Slot, &[u8]) -> T,
) -> Result<Vec<Part>, KeysError> {
    split_by_class(spec, args, READ_KEYS_MAX, owner)
}

/// Makes parts of up to `keys_max` keys of one class, by ascending class.
fn split_by_class<T: Ord>(
    spec: &Spec,
    args: Args<'_>,
    keys_max: usize,
    class_of: impl Fn(Slot, &[u8]) -> T,
) -> Result<Vec<Part>, KeysError> {
    if spec.combine.is_none() {
        return Ok(vec![whole(spec, args)?]);
    }
    // This only checks the number of arguments, on which the split below relies.
    spec.last_key_of(args.len())?;
    let words: SmallVec<&[u8], INLINE_WORDS> = args.iter().collect();
    let (head, keyed) = words.split_at(spec.first_key as usize);
    let mut groups = SmallVec::<Group<'_, T>, INLINE_WORDS>::new();
    for (words, position) in keyed.chunks(spec.key_step as usize).zip(0..) {
        let slot = slot_of(words[0]);
        groups.push(Group { slot, class: class_of(slot, words[0]), position, words });
    }
    groups.sort_unstable_by(|a, b| a.class.cmp(&b.class).then(a.position.cmp(&b.position)));
    let classes = groups.chunk_by(|a, b| a.class == b.class);
    let parts = classes.flat_map(|groups| groups.chunks(keys_max));
    Ok(parts.map(|groups| part(args, head, groups)).collect())
}

/// The command as its only part; fails with `CROSSSLOT` unless its keys share a slot.
fn whole(spec: &Spec, args: Args<'_>) -> Result<Part, KeysError> {
    let slot = spec.one_slot(args)?.ok_or(KeysError::CrossSlot)?;
    let same = ArgsBuf::from(args);
    let keys = spec.keys(args)?.count() as u32;
    Ok(Part { slot, args: same, positions: (0..keys).collect() })
}

/// One key and the arguments that follow it up to the next key.
struct Group<'a, T> {
    slot: Slot,
    /// Keys of different classes go into different parts.
    class: T,
    /// The key's index among the command's keys.
    position: u32,
    words: &'a [&'a [u8]],
}

/// The command of one part: the arguments before the first key, then the part's groups.
fn part<T>(whole: Args<'_>, head: &[&[u8]], groups: &[Group<'_, T>]) -> Part {
    let mut words: SmallVec<&[u8], INLINE_WORDS> = head.into();
    for group in groups {
        words.extend(group.words);
    }
    let args = ArgsBuf::from_slices(&words).with_context_of(whole);
    let positions = groups.iter().map(|group| group.position).collect();
    Part { slot: groups[0].slot, args, positions }
}
