//! The rows of the bitmap commands, which treat strings as arrays of bits.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.
//!
//! `padding` estimates the bytes that a short command can create, so that a node can count them
//! before the command runs (`string/range.rs`).

use super::combine;
use crate::args::Args;
use crate::command::{Category, Effect, Event, Events, Family, Flag, KeyFlag, Run, Shipping, Spec};
use crate::commands::string::range::{copy_padding, offset_padding};
use crate::commands::{READ, WRITE, bitmap};

const READ_BITS: Spec = Spec {
    arity: -2,
    flag_list: &[Flag::ReadOnly],
    family: Family::Bitmap,
    level: 1,
    categories: &[Category::Read, Category::Bitmap, Category::Slow],
    complexity: "O(N) in the length of the part",
    ..READ
};

const WRITE_BITS: Spec = Spec {
    flag_list: &[Flag::Write, Flag::DenyOom],
    key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update],
    family: Family::Bitmap,
    level: 1,
    categories: &[Category::Write, Category::Bitmap, Category::Slow],
    ..WRITE
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "bitcount",
        summary: "Counts the 1 bits in a string or in a range of it.",
        syntax: "key [start end [BYTE | BIT]]",
        since: "2.6.0",
        run: Run::Read(bitmap::bitcount),
        ..READ_BITS
    },
    Spec {
        name: "bitfield",
        arity: -2,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update, KeyFlag::Variable],
        summary: "Reads and modifies integers of any bit width inside a string.",
        syntax: "key [GET encoding offset | [OVERFLOW WRAP | SAT | FAIL] \
                 SET encoding offset value | INCRBY encoding offset increment ...]",
        since: "3.2.0",
        complexity: "O(1) for each number",
        has_long_reply: Some(|_| true),
        run: Run::Write(bitmap::bitfield),
        events: Events::Each(Event::Change("setbit")),
        key_flags_by_options: Some(bitfield_key_flags),
        padding: Some(bitmap::written_end),
        ..WRITE_BITS
    },
    Spec {
        name: "bitfield_ro",
        flag_list: &[Flag::ReadOnly, Flag::Fast],
        categories: &[Category::Read, Category::Bitmap, Category::Fast],
        summary: "Reads integers of any bit width inside a string.",
        syntax: "key [GET encoding offset [GET encoding offset ...]]",
        since: "6.0.0",
        complexity: "O(1) for each number",
        run: Run::Read(bitmap::bitfield_ro),
        ..READ_BITS
    },
    Spec {
        name: "bitop",
        arity: -4,
        first_key: 2,
        last_key: -1,
        key_flag_list: &[KeyFlag::Overwrite, KeyFlag::Update],
        other_key_flag_list: &[KeyFlag::ReadOnly, KeyFlag::Access],
        summary: "Combines strings with a bitwise operation and stores the result.",
        syntax: "AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE destkey key [key ...]",
        options_level: Some(combine::level_of_bitop),
        since: "2.6.0",
        complexity: "O(N) in the length of all sources",
        effect: Effect::Value,
        run: Run::Write(combine::bitop),
        events: Events::Destination(2, "set"),
        padding: Some(copy_padding),
        ..WRITE_BITS
    },
    Spec {
        name: "bitpos",
        arity: -3,
        summary: "Returns the position of the first 1 or 0 bit in a string or in a range of it.",
        syntax: "key bit [start [end [BYTE | BIT]]]",
        since: "2.8.7",
        run: Run::Read(bitmap::bitpos),
        ..READ_BITS
    },
    Spec {
        name: "getbit",
        arity: 3,
        flag_list: &[Flag::ReadOnly, Flag::Fast],
        categories: &[Category::Read, Category::Bitmap, Category::Fast],
        summary: "Returns the bit at an offset in a string.",
        syntax: "key offset",
        since: "2.2.0",
        complexity: "O(1)",
        run: Run::Read(bitmap::getbit),
        ..READ_BITS
    },
    Spec {
        name: "setbit",
        arity: 4,
        summary: "Sets a bit, padding the string with zero bytes if needed, and returns the old \
                  bit.",
        syntax: "key offset value",
        since: "2.2.0",
        run: Run::Write(bitmap::setbit),
        events: Events::Each(Event::Change("setbit")),
        padding: Some(offset_padding::<8>),
        shipping: Shipping::Command,
        ..WRITE_BITS
    },
];

/// The key flags of a `BITFIELD`, for ACL checks: a user who may only read the key may still use
/// `GET`.
fn bitfield_key_flags(args: Args<'_>) -> &'static [KeyFlag] {
    if only_gets(args) {
        &[KeyFlag::ReadOnly, KeyFlag::Access]
    } else {
        &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update]
    }
}

/// Whether a `BITFIELD` has only `GET` operations. A malformed request counts as a write.
fn only_gets(args: Args<'_>) -> bool {
    let mut words = args.iter().skip(2);
    while let Some(word) = words.next() {
        let operands = if word.eq_ignore_ascii_case(b"get") {
            2
        } else if word.eq_ignore_ascii_case(b"overflow") {
            1
        } else {
            return false;
        };
        if words.nth(operands - 1).is_none() {
            return false;
        }
    }
    true
}
