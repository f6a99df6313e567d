//! The table of all families' commands, and the index that finds a command by name.
//!
//! Each family of commands lists its rows ([`Spec`]) beside its code (`commands/`). This file joins
//! those lists, numbers the rows, and adds the fields that are derived from others. All of that
//! happens at compile time, where only `while` loops are allowed.
//!
//! A row's number depends on the commands that this binary has. So no stored format and no message
//! may contain such a number.
//!
//! Each request looks up its name here. The index compares the first and the last bytes of a name
//! as two integers, which for most names is the whole comparison.

use super::{Role, Spec};
use crate::commands::{FAMILIES, NODE};
use crate::hashing::{MIX_CONSTANTS, ends};

/// The number of commands, and the number of subcommands. Subcommands are numbered after all
/// commands.
const COUNTS: (usize, usize) = {
    let mut family = 0;
    let mut counts = (0, 0);
    while family < FAMILIES.len() {
        let mut at = 0;
        while at < FAMILIES[family].len() {
            counts = (counts.0 + 1, counts.1 + FAMILIES[family][at].subcommands.len());
            at += 1;
        }
        family += 1;
    }
    counts
};

/// The total number of commands and subcommands.
pub(super) const COMMAND_COUNT: usize = COUNTS.0 + COUNTS.1;

/// The rows in the order of their numbers: all commands, then all subcommands.
static ROWS: [&Spec; COMMAND_COUNT] = {
    // `NODE` only fills the array until each row is set.
    let mut rows = [&NODE; COMMAND_COUNT];
    let mut family = 0;
    let mut number = 0;
    let mut sub_number = COUNTS.0;
    while family < FAMILIES.len() {
        let mut rest = FAMILIES[family];
        while let [row, later @ ..] = rest {
            rows[number] = row;
            number += 1;
            rest = later;
            let mut subcommands = row.subcommands;
            while let [sub, later @ ..] = subcommands {
                rows[sub_number] = sub;
                sub_number += 1;
                subcommands = later;
            }
        }
        family += 1;
    }
    rows
};

/// The row of this number, with that number.
const fn numbered(number: usize) -> Spec {
    Spec { number: number as u16, ..*ROWS[number] }
}

/// Every command of every family.
pub(super) static COMMANDS: [Spec; COUNTS.0] = {
    let mut commands = [NODE; COUNTS.0];
    let mut number = 0;
    // A container's subcommands are the next ones in that list, already numbered.
    let mut rest = SUBCOMMANDS.as_slice();
    while number < COUNTS.0 {
        let (subcommands, later) = rest.split_at(ROWS[number].subcommands.len());
        commands[number] = Spec { subcommands, ..numbered(number) };
        number += 1;
        rest = later;
    }
    commands
};

/// The subcommands of all commands, in the same order.
static SUBCOMMANDS: [Spec; COUNTS.1] = {
    let mut subcommands = [NODE; COUNTS.1];
    let mut at = 0;
    while at < COUNTS.1 {
        subcommands[at] = numbered(COUNTS.0 + at);
        at += 1;
    }
    subcommands
};

/// The entry of a top-level command by its name in any case.
#[inline]
pub(super) fn find(name: &[u8]) -> Option<&'static Spec> {
    let ends = folded_ends(name);
    let mut bucket = bucket(ends, name.len());
    loop {
        let known = INDEX[bucket].as_ref()?;
        if known.ends == ends
            && known.spec.name.len() == name.len()
            && (known.is_identified_by_ends
                || name.eq_ignore_ascii_case(known.spec.name.as_bytes()))
        {
            return Some(known.spec);
        }
        bucket = (bucket + 1) % BUCKETS;
    }
}

/// The entry of `SET`, the most frequent request, which needs no lookup.
pub(super) static SET: &Spec = {
    let mut at = 0;
    while !matches!(COMMANDS[at].role, Role::Set) {
        at += 1;
    }
    &COMMANDS[at]
};

/// A command in the index.
#[derive(Clone, Copy)]
struct IndexEntry {
    /// The first and last bytes of the name, case-folded.
    ends: (u64, u64),
    /// Whether `ends` and the length identify the name without a full comparison.
    is_identified_by_ends: bool,
    spec: &'static Spec,
}

/// Whether a name's first and last bytes cover the whole name, and the name has only letters, so
/// that no other byte case-folds to one of the name's bytes.
const fn is_identified_by_ends(name: &[u8]) -> bool {
    let mut at = 0;
    let mut is_identified = name.len() <= 16;
    while at < name.len() {
        is_identified = is_identified && name[at].is_ascii_alphabetic();
        at += 1;
    }
    is_identified
}

/// A power of two at least three times the number of commands: most lookups take one probe, and an
/// empty bucket ends every search.
const BUCKETS: usize = 1024;
const _: () = assert!(COUNTS.0 < BUCKETS, "an empty bucket ends every search");

/// The hash index of command names, built at compile time; open addressing with linear probing.
static INDEX: [Option<IndexEntry>; BUCKETS] = index();

#[expect(clippy::large_stack_arrays, reason = "the array is built at compile time")]
const fn index() -> [Option<IndexEntry>; BUCKETS] {
    let mut buckets = [None; BUCKETS];
    let mut at = 0;
    while at < COMMANDS.len() {
        let spec = &COMMANDS[at];
        let ends = folded_ends(spec.name.as_bytes());
        let is_identified_by_ends = is_identified_by_ends(spec.name.as_bytes());
        let mut bucket = bucket(ends, spec.name.len());
        while buckets[bucket].is_some() {
            bucket = (bucket + 1) % BUCKETS;
        }
        buckets[bucket] = Some(IndexEntry { ends, is_identified_by_ends, spec });
        at += 1;
    }
    buckets
}

/// The bucket of a name with these ends and this length.
const fn bucket(ends: (u64, u64), length: usize) -> usize {
    // Every input byte affects the highest bits of the product.
    let mixed = (ends.0 ^ ends.1.rotate_left(32) ^ length as u64).wrapping_mul(MIX_CONSTANTS[1]);
    (mixed >> (u64::BITS - BUCKETS.ilog2())) as usize
}

/// The first and last bytes of a name, case-folded. Setting bit 5 of each byte makes letters lower
/// case, and may also make other bytes equal; see [`is_identified_by_ends`].
const fn folded_ends(name: &[u8]) -> (u64, u64) {
    const LOWER: u64 = 0x2020_2020_2020_2020;
    let (first, last) = ends(name);
    (first | LOWER, last | LOWER)
}
