//! Splitting a command with keys in several slots into one command per slot (P8).

use super::{KeysError, Spec};
use crate::args::{Args, ArgsBuf};
use flotilla_shard::{Slot, slot_of};
use smallvec::SmallVec;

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

/// Like [`split`], and also parts the keys of one slot for which `owner` differs.
#[doc(hidden)]
pub fn split_by<T: Ord>(
    spec: &Spec,
    args: Args<'_>,
    owner: impl Fn(Slot, &[u8]) -> T,
) -> Result<Vec<Part>, KeysError> {
    if spec.combine.is_none() {
        return Ok(vec![whole(spec, args)?]);
    }
    spec.last_key_of(args.len())?;
    let words: Vec<&[u8]> = args.iter().collect();
    let (head, keyed) = words.split_at(spec.first_key as usize);
    let mut groups: Vec<Group<'_>> = keyed
        .chunks(spec.key_step as usize)
        .enumerate()
        .map(|(at, words)| Group { slot: slot_of(words[0]), position: at as u32, words })
        .collect();
    let owner = |group: &Group<'_>| owner(group.slot, group.words[0]);
    let order =
        |a: &Group<'_>, b: &Group<'_>| a.slot.cmp(&b.slot).then_with(|| owner(a).cmp(&owner(b)));
    groups.sort_unstable_by(|a, b| order(a, b).then(a.position.cmp(&b.position)));
    let of_one_slot = groups.chunk_by(|a, b| order(a, b).is_eq());
    Ok(of_one_slot.map(|groups| part(args, head, groups)).collect())
}

/// The command as its only part, if its keys share a slot.
fn whole(spec: &Spec, args: Args<'_>) -> Result<Part, KeysError> {
    let slot = spec.one_slot(args)?.ok_or(KeysError::CrossSlot)?;
    let same = ArgsBuf::from(args);
    let keys = spec.keys(args)?.count() as u32;
    Ok(Part { slot, args: same, positions: (0..keys).collect() })
}

/// One key and the arguments that follow it up to the next key.
struct Group<'a> {
    slot: Slot,
    position: u32,
    words: &'a [&'a [u8]],
}

/// The command of one slot: the arguments before the first key, then the slot's groups.
fn part(whole: Args<'_>, head: &[&[u8]], groups: &[Group<'_>]) -> Part {
    let mut words: SmallVec<[&[u8]; 8]> = head.into();
    for group in groups {
        words.extend_from_slice(group.words);
    }
    let args = ArgsBuf::from_slices(&words).with_context_of(whole);
    let positions = groups.iter().map(|group| group.position).collect();
    Part { slot: groups[0].slot, args, positions }
}
