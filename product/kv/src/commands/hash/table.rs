//! The rows of the hash commands.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.
//!
//! `effect` says how a Redis replica repeats a write. By default the replica gets the command
//! itself. A write with `Effect::Fields` sends the new state of its fields instead, since their
//! expiry or their rounding could differ there.

use super::with_expiry;
use crate::command::{Category, Effect, Event, Events, Family, Flag, KeyFlag, Run, Shipping, Spec};
use crate::commands::string::counter;
use crate::commands::{READ, WRITE, hash};

const READ_HASH: Spec = Spec {
    family: Family::Hash,
    level: 1,
    categories: &[Category::Read, Category::Hash, Category::Fast],
    ..READ
};

/// A read whose work grows with the hash, or with a count.
const READ_WHOLE: Spec = Spec {
    flag_list: &[Flag::ReadOnly],
    categories: &[Category::Read, Category::Hash, Category::Slow],
    complexity: "O(N) in the number of fields",
    ..READ_HASH
};

/// A write. `DenyOom` refuses it when memory is short, so a write that only removes has other
/// flags.
const GROW_HASH: Spec = Spec {
    family: Family::Hash,
    level: 1,
    flag_list: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    categories: &[Category::Write, Category::Hash, Category::Fast],
    ..WRITE
};

/// A write of the expiry of fields. The function is that of `HEXPIRE`, unless a row names another.
const SET_EXPIRY: Spec = Spec {
    arity: -6,
    key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Update],
    since: "7.4.0",
    complexity: "O(N) in the number of fields named",
    run: Run::Write(hash::hexpire),
    ..GROW_HASH
};

/// Reads fields, and may remove them at once or later.
const GET_AND_CHANGE: Spec = Spec {
    arity: -5,
    flag_list: &[Flag::Write, Flag::Fast],
    since: "8.0.0",
    level: 2,
    has_long_reply: Some(|_| true),
    events: Events::Reported,
    ..SET_EXPIRY
};

/// A read of the expiry of fields. The function is that of `HTTL`, unless a row names another.
const READ_EXPIRY: Spec = Spec {
    arity: -5,
    key_flag_list: &[KeyFlag::ReadOnly, KeyFlag::Access],
    syntax: "key FIELDS count field [field ...]",
    since: "7.4.0",
    complexity: "O(N) in the number of fields named",
    run: Run::Read(hash::httl),
    ..READ_HASH
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "hdel",
        arity: -3,
        flag_list: &[Flag::Write, Flag::Fast],
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Delete],
        summary: "Deletes fields from a hash.",
        syntax: "key field [field ...]",
        since: "2.0.0",
        complexity: "O(N) in the number of fields named",
        run: Run::Write(hash::hdel),
        events: Events::Each(Event::Shrink("hdel")),
        shipping: Shipping::Command,
        ..GROW_HASH
    },
    Spec {
        name: "hexists",
        arity: 3,
        key_flag_list: &[KeyFlag::ReadOnly],
        summary: "Checks whether a hash has a field.",
        syntax: "key field",
        since: "2.0.0",
        run: Run::Read(hash::hexists),
        ..READ_HASH
    },
    Spec {
        name: "hexpire",
        syntax: "key seconds [NX | XX | GT | LT] FIELDS count field [field ...]",
        summary: "Sets the time to live of hash fields in seconds.",
        events: Events::Reported,
        effect: Effect::Fields,
        ..SET_EXPIRY
    },
    Spec {
        name: "hexpireat",
        syntax: "key unix-seconds [NX | XX | GT | LT] FIELDS count field [field ...]",
        summary: "Sets hash fields to expire at a Unix time in seconds.",
        events: Events::Reported,
        effect: Effect::Fields,
        run: Run::Write(hash::hexpireat),
        ..SET_EXPIRY
    },
    Spec {
        name: "hexpiretime",
        summary: "Returns the Unix times in seconds at which hash fields expire.",
        run: Run::Read(hash::hexpiretime),
        ..READ_EXPIRY
    },
    Spec {
        name: "hget",
        arity: 3,
        summary: "Returns the value of a hash field.",
        syntax: "key field",
        since: "2.0.0",
        run: Run::Read(hash::hget),
        ..READ_HASH
    },
    Spec {
        name: "hgetall",
        tips: &["nondeterministic_output_order"],
        summary: "Returns all fields and values of a hash.",
        since: "2.0.0",
        run: Run::Read(hash::hgetall),
        ..READ_WHOLE
    },
    Spec {
        name: "hgetdel",
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Delete],
        summary: "Returns the values of hash fields and deletes the fields.",
        syntax: "key FIELDS count field [field ...]",
        effect: Effect::Fields,
        run: Run::Write(with_expiry::hgetdel),
        ..GET_AND_CHANGE
    },
    Spec {
        name: "hgetex",
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update],
        summary: "Returns the values of hash fields and sets or removes their time to live.",
        syntax: "key [EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | \
                 PERSIST] FIELDS count field [field ...]",
        effect: Effect::Fields,
        run: Run::Write(with_expiry::hgetex),
        ..GET_AND_CHANGE
    },
    Spec {
        name: "hincrby",
        arity: 4,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update],
        summary: "Adds an integer to a hash field; a missing field counts as 0.",
        syntax: "key field increment",
        since: "2.0.0",
        effect: Effect::Fields,
        run: Run::Write(hash::hincrby),
        events: Events::Each(Event::Change("hincrby")),
        shipping: Shipping::Command,
        ..GROW_HASH
    },
    Spec {
        name: "hincrbyfloat",
        arity: 4,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update],
        summary: "Adds a floating-point number to a hash field; a missing field counts as 0.",
        syntax: "key field increment",
        since: "2.6.0",
        effect: Effect::Fields,
        run: Run::Write(counter::hincrbyfloat),
        events: Events::Each(Event::Change("hincrbyfloat")),
        ..GROW_HASH
    },
    Spec {
        name: "hkeys",
        tips: &["nondeterministic_output_order"],
        summary: "Returns all field names of a hash.",
        since: "2.0.0",
        run: Run::Read(hash::hkeys),
        ..READ_WHOLE
    },
    Spec {
        name: "hlen",
        key_flag_list: &[KeyFlag::ReadOnly],
        summary: "Counts the fields of a hash.",
        since: "2.0.0",
        run: Run::Read(hash::hlen),
        ..READ_HASH
    },
    Spec {
        name: "hmget",
        arity: -3,
        summary: "Returns the values of several hash fields.",
        syntax: "key field [field ...]",
        since: "2.0.0",
        complexity: "O(N) in the number of fields named",
        run: Run::Read(hash::hmget),
        ..READ_HASH
    },
    Spec {
        name: "hmset",
        arity: -4,
        summary: "Sets fields of a hash.",
        syntax: "key field value [field value ...]",
        since: "2.0.0",
        complexity: "O(N) in the number of fields named",
        run: Run::Write(hash::hmset),
        events: Events::Each(Event::Change("hset")),
        shipping: Shipping::Command,
        ..GROW_HASH
    },
    Spec {
        name: "hpersist",
        arity: -5,
        flag_list: &[Flag::Write, Flag::Fast],
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Update],
        syntax: "key FIELDS count field [field ...]",
        summary: "Removes the time to live of hash fields, so that they never expire.",
        effect: Effect::Fields,
        run: Run::Write(hash::hpersist),
        events: Events::Each(Event::Change("hpersist")),
        ..SET_EXPIRY
    },
    Spec {
        name: "hpexpire",
        syntax: "key milliseconds [NX | XX | GT | LT] FIELDS count field [field ...]",
        summary: "Sets the time to live of hash fields in milliseconds.",
        events: Events::Reported,
        effect: Effect::Fields,
        run: Run::Write(hash::hpexpire),
        ..SET_EXPIRY
    },
    Spec {
        name: "hpexpireat",
        syntax: "key unix-milliseconds [NX | XX | GT | LT] FIELDS count field [field ...]",
        summary: "Sets hash fields to expire at a Unix time in milliseconds.",
        events: Events::Reported,
        effect: Effect::Fields,
        run: Run::Write(hash::hpexpireat),
        ..SET_EXPIRY
    },
    Spec {
        name: "hpexpiretime",
        summary: "Returns the Unix times in milliseconds at which hash fields expire.",
        run: Run::Read(hash::hpexpiretime),
        ..READ_EXPIRY
    },
    Spec {
        name: "hpttl",
        summary: "Returns the remaining time to live of hash fields in milliseconds.",
        tips: &["nondeterministic_output"],
        run: Run::Read(hash::hpttl),
        ..READ_EXPIRY
    },
    Spec {
        name: "hrandfield",
        arity: -2,
        tips: &["nondeterministic_output"],
        summary: "Returns random fields of a hash.",
        syntax: "key [count [WITHVALUES]]",
        since: "6.2.0",
        complexity: "O(N) in the number of fields given",
        replies_by_protocol: true,
        run: Run::Read(hash::hrandfield),
        ..READ_WHOLE
    },
    Spec {
        name: "hscan",
        arity: -3,
        tips: &["nondeterministic_output"],
        summary: "Returns one page of a hash's fields and values, and the next cursor.",
        syntax: "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
        since: "2.8.0",
        complexity: "O(1) a call, O(N) in the number of fields for all pages",
        run: Run::Read(hash::hscan),
        ..READ_WHOLE
    },
    Spec {
        name: "hset",
        arity: -4,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Update],
        summary: "Sets fields of a hash and returns the number of new fields.",
        syntax: "key field value [field value ...]",
        since: "2.0.0",
        complexity: "O(N) in the number of fields named",
        run: Run::Write(hash::hset),
        events: Events::Each(Event::Change("hset")),
        shipping: Shipping::Command,
        ..GROW_HASH
    },
    Spec {
        name: "hsetex",
        summary: "Sets fields of a hash; takes an optional condition and time to live.",
        syntax: "key [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-seconds | \
                 PXAT unix-milliseconds | KEEPTTL] FIELDS count field value [field value ...]",
        since: "8.0.0",
        level: 2,
        effect: Effect::Fields,
        run: Run::Write(with_expiry::hsetex),
        events: Events::Reported,
        ..SET_EXPIRY
    },
    Spec {
        name: "hsetnx",
        arity: 4,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Insert],
        summary: "Sets a hash field, unless the field already exists.",
        syntax: "key field value",
        since: "2.0.0",
        run: Run::Write(hash::hsetnx),
        events: Events::Each(Event::Change("hset")),
        shipping: Shipping::Command,
        ..GROW_HASH
    },
    Spec {
        name: "hstrlen",
        arity: 3,
        key_flag_list: &[KeyFlag::ReadOnly],
        summary: "Returns the length in bytes of a hash field's value.",
        syntax: "key field",
        since: "3.2.0",
        run: Run::Read(hash::hstrlen),
        ..READ_HASH
    },
    Spec {
        name: "httl",
        summary: "Returns the remaining time to live of hash fields in seconds.",
        tips: &["nondeterministic_output"],
        ..READ_EXPIRY
    },
    Spec {
        name: "hvals",
        tips: &["nondeterministic_output_order"],
        summary: "Returns all values of a hash.",
        since: "2.0.0",
        run: Run::Read(hash::hvals),
        ..READ_WHOLE
    },
];
