//! The rows of the string commands, and the functions that choose events and key flags by a
//! command's options.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.
//!
//! `effect` says how a Redis replica repeats a write. By default the replica gets the command
//! itself. So a write names another effect if it depends on the clock or on floating-point
//! arithmetic, or if Redis 7.0 lacks it.

use super::{bounded, counter, lcs, range};
use crate::args::Args;
use crate::command::{
    Category, Combine, Effect, Event, Events, Family, Flag, FurtherKeys, KeyFlag, Role, Run,
    Shipping, Spec,
};
use crate::commands::{READ, READ_MANY, WRITE, WRITE_MANY, has_word, string};

const READ_STRING: Spec = Spec {
    family: Family::String,
    categories: &[Category::Read, Category::String, Category::Fast],
    ..READ
};

/// A write that may allocate memory.
const GROW_STRING: Spec = Spec {
    family: Family::String,
    flag_list: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    categories: &[Category::Write, Category::String, Category::Fast],
    ..WRITE
};

/// A write that may allocate memory and that Redis does not flag as fast.
const GROW_SLOWLY: Spec = Spec {
    flag_list: &[Flag::Write, Flag::DenyOom],
    categories: &[Category::Write, Category::String, Category::Slow],
    ..GROW_STRING
};

/// An increment. Its reply reveals the value, so the key flags include `Access`.
const COUNTER: Spec =
    Spec { key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update], ..GROW_STRING };

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "append",
        arity: 3,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Insert],
        summary: "Adds bytes to the end of a string, creating the key if needed.",
        syntax: "key value",
        since: "2.0.0",
        complexity: "O(N) in the length of the value",
        run: Run::Write(range::append),
        events: Events::Each(Event::Change("append")),
        shipping: Shipping::Command,
        ..GROW_STRING
    },
    Spec {
        name: "decr",
        summary: "Subtracts 1 from a key's integer value; a missing key counts as 0.",
        since: "1.0.0",
        run: Run::Write(counter::decr),
        events: Events::Each(Event::Change("incrby")),
        ..COUNTER
    },
    Spec {
        name: "decrby",
        arity: 3,
        summary: "Subtracts an integer from a key's value; a missing key counts as 0.",
        syntax: "key decrement",
        since: "1.0.0",
        run: Run::Write(counter::decrby),
        events: Events::Each(Event::Change("incrby")),
        ..COUNTER
    },
    Spec {
        name: "delex",
        arity: -2,
        flag_list: &[Flag::Write, Flag::Fast],
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Delete, KeyFlag::Variable],
        summary: "Deletes a key if its string value meets a condition.",
        syntax: "key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]",
        since: "8.4.0",
        level: 1,
        complexity: "O(N) in the length of the string",
        effect: Effect::Value,
        run: Run::Write(string::delex),
        events: Events::Each(Event::Removal("del")),
        ..GROW_STRING
    },
    Spec {
        name: "delifeq",
        arity: 3,
        flag_list: &[Flag::Write, Flag::Fast],
        key_flag_list: &[KeyFlag::Remove, KeyFlag::Delete],
        summary: "Deletes a key if its string equals a value.",
        syntax: "key value",
        since: "9.0.0",
        level: 2,
        difference: "A command of Valkey 9, which Redis lacks.",
        effect: Effect::Value,
        run: Run::Write(string::delifeq),
        events: Events::Each(Event::Removal("del")),
        ..GROW_STRING
    },
    Spec {
        name: "digest",
        summary: "Returns a hexadecimal digest of a key's string value.",
        since: "8.4.0",
        level: 1,
        complexity: "O(N) in the length of the string",
        run: Run::Read(string::digest_of),
        ..READ_STRING
    },
    Spec {
        name: "get",
        summary: "Returns the string stored at a key.",
        since: "1.0.0",
        run: Run::Read(string::get),
        ..READ_STRING
    },
    Spec {
        name: "getdel",
        flag_list: &[Flag::Write, Flag::Fast],
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Delete],
        summary: "Returns the string stored at a key and deletes the key.",
        since: "6.2.0",
        effect: Effect::Value,
        run: Run::Write(string::getdel),
        events: Events::Each(Event::Removal("del")),
        ..GROW_STRING
    },
    Spec {
        name: "getex",
        arity: -2,
        flag_list: &[Flag::Write, Flag::Fast],
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update],
        summary: "Returns the string stored at a key and sets or removes its time to live.",
        syntax: "key [EX seconds | PX milliseconds | EXAT unix-seconds | \
                 PXAT unix-milliseconds | PERSIST]",
        since: "6.2.0",
        has_long_reply: Some(|_| true),
        effect: Effect::Expiry,
        run: Run::Write(string::getex),
        events: Events::ByArguments(getex_event),
        ..GROW_STRING
    },
    Spec {
        name: "getrange",
        arity: 4,
        flag_list: &[Flag::ReadOnly],
        categories: &[Category::Read, Category::String, Category::Slow],
        summary: "Returns a substring; negative offsets count from the end.",
        syntax: "key start end",
        since: "2.4.0",
        complexity: "O(N) in the length of the part",
        run: Run::Read(range::getrange),
        ..READ_STRING
    },
    Spec {
        name: "getset",
        arity: 3,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update],
        summary: "Sets a key and returns the string that it held before.",
        syntax: "key value",
        since: "1.0.0",
        has_long_reply: Some(|_| true),
        effect: Effect::Value,
        run: Run::Write(string::getset),
        events: Events::Each(Event::Change("set")),
        ..GROW_STRING
    },
    Spec {
        name: "incr",
        summary: "Adds 1 to a key's integer value; a missing key counts as 0.",
        since: "1.0.0",
        run: Run::Write(counter::incr),
        events: Events::Each(Event::Change("incrby")),
        ..COUNTER
    },
    Spec {
        name: "incrby",
        arity: 3,
        summary: "Adds an integer to a key's value; a missing key counts as 0.",
        syntax: "key increment",
        since: "1.0.0",
        run: Run::Write(counter::incrby),
        events: Events::Each(Event::Change("incrby")),
        ..COUNTER
    },
    Spec {
        name: "incrbyfloat",
        arity: 3,
        summary: "Adds a floating-point number to a key's value; a missing key counts as 0.",
        syntax: "key increment",
        since: "2.6.0",
        level: 1,
        effect: Effect::Value,
        run: Run::Write(counter::incrbyfloat),
        events: Events::Each(Event::Change("incrbyfloat")),
        ..COUNTER
    },
    Spec {
        name: "increx",
        arity: -2,
        summary: "Adds to a key's number within bounds, and sets or removes its time to live.",
        syntax: "key [BYFLOAT increment | BYINT increment] [SATURATE] [LBOUND lowerbound] \
                 [UBOUND upperbound] [EX seconds | PX milliseconds | EXAT unix-seconds | \
                 PXAT unix-milliseconds | PERSIST] [ENX]",
        since: "8.8.0",
        level: 2,
        effect: Effect::Value,
        run: Run::Write(bounded::increx),
        events: Events::Reported,
        ..COUNTER
    },
    Spec {
        name: "lcs",
        arity: -3,
        flag_list: &[Flag::ReadOnly],
        last_key: 2,
        categories: &[Category::Read, Category::String, Category::Slow],
        summary: "Returns the longest common subsequence of two strings.",
        syntax: "key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]",
        since: "7.0.0",
        level: 1,
        complexity: "O(N*M) for strings of these lengths, 64 at once",
        run: Run::Read(lcs::lcs),
        ..READ_STRING
    },
    Spec {
        name: "mget",
        tips: &["request_policy:multi_shard"],
        combine: Some(Combine::Interleave),
        summary: "Returns the strings stored at several keys.",
        since: "1.0.0",
        family: Family::String,
        categories: &[Category::Read, Category::String, Category::Fast],
        run: Run::Read(string::mget),
        ..READ_MANY
    },
    Spec {
        name: "mset",
        arity: -3,
        flag_list: &[Flag::Write, Flag::DenyOom],
        key_step: 2,
        key_flag_list: &[KeyFlag::Overwrite, KeyFlag::Update],
        tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
        combine: Some(Combine::AllOk),
        summary: "Sets several keys.",
        syntax: "key value [key value ...]",
        since: "1.0.1",
        family: Family::String,
        categories: &[Category::Write, Category::String, Category::Slow],
        run: Run::Write(string::mset),
        role: Role::MultiSet,
        events: Events::Each(Event::Change("set")),
        ..WRITE_MANY
    },
    Spec {
        name: "msetex",
        arity: -4,
        flag_list: &[Flag::Write, Flag::DenyOom, Flag::MovableKeys],
        first_key: 0,
        last_key: 0,
        key_step: 0,
        further_keys: FurtherKeys::CountedPairs(1),
        key_flag_list: &[KeyFlag::Overwrite, KeyFlag::Update],
        tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
        summary: "Atomically sets several keys with the same time to live.",
        syntax: "numkeys key value [key value ...] [NX | XX] [EX seconds | PX milliseconds | \
                 EXAT unix-seconds | PXAT unix-milliseconds | KEEPTTL]",
        since: "8.4.0",
        level: 1,
        complexity: "O(N) in the number of keys",
        argument_error: Some(string::msetex_error),
        effect: Effect::Value,
        run: Run::Write(string::msetex),
        events: Events::Each(Event::Change("set")),
        ..GROW_SLOWLY
    },
    Spec {
        name: "msetnx",
        arity: -3,
        last_key: -1,
        key_step: 2,
        key_flag_list: &[KeyFlag::Overwrite, KeyFlag::Insert],
        summary: "Sets several keys, if none of them exists.",
        syntax: "key value [key value ...]",
        since: "1.0.1",
        level: 1,
        complexity: "O(N) in the number of keys",
        run: Run::Write(string::msetnx),
        events: Events::Each(Event::Change("set")),
        ..GROW_SLOWLY
    },
    Spec {
        name: "psetex",
        arity: 4,
        key_flag_list: &[KeyFlag::Overwrite, KeyFlag::Update],
        summary: "Sets a key with a time to live in milliseconds.",
        syntax: "key milliseconds value",
        since: "2.6.0",
        effect: Effect::Value,
        run: Run::Write(string::psetex),
        events: Events::Each(Event::SetWithExpiry),
        ..GROW_SLOWLY
    },
    Spec {
        name: "set",
        arity: -3,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update, KeyFlag::Variable],
        summary: "Stores a string at a key, replacing any value; takes an optional condition and \
                  time to live.",
        syntax: "key value \
                 [NX | XX | IFEQ value | IFNE value | IFDEQ digest | IFDNE digest] [GET] \
                 [EX seconds | PX milliseconds | \
                 EXAT unix-seconds | PXAT unix-milliseconds | KEEPTTL]",
        since: "1.0.0",
        options_level: Some(string::level_of_set),
        has_long_reply: Some(string::returns_old_value),
        effect: Effect::Value,
        run: Run::Write(string::set),
        role: Role::Set,
        events: Events::ByArguments(set_event),
        key_flags_by_options: Some(set_key_flags),
        ..GROW_SLOWLY
    },
    Spec {
        name: "setex",
        arity: 4,
        key_flag_list: &[KeyFlag::Overwrite, KeyFlag::Update],
        summary: "Sets a key with a time to live in seconds.",
        syntax: "key seconds value",
        since: "2.0.0",
        effect: Effect::Value,
        run: Run::Write(string::setex),
        events: Events::Each(Event::SetWithExpiry),
        ..GROW_SLOWLY
    },
    Spec {
        name: "setnx",
        arity: 3,
        key_flag_list: &[KeyFlag::Overwrite, KeyFlag::Insert],
        summary: "Sets a key, unless the key already exists.",
        syntax: "key value",
        since: "1.0.0",
        run: Run::Write(string::setnx),
        events: Events::Each(Event::Change("set")),
        ..GROW_STRING
    },
    Spec {
        name: "setrange",
        arity: 4,
        summary: "Overwrites a string from an offset, padding with zero bytes if needed.",
        syntax: "key offset value",
        since: "2.2.0",
        complexity: "O(N) in the length of the result",
        run: Run::Write(range::setrange),
        events: Events::Each(Event::Change("setrange")),
        padding: Some(range::offset_padding::<1>),
        shipping: Shipping::Command,
        ..GROW_SLOWLY
    },
    Spec {
        name: "strlen",
        key_flag_list: &[KeyFlag::ReadOnly],
        summary: "Returns the length of a string in bytes.",
        since: "2.2.0",
        run: Run::Read(range::strlen),
        ..READ_STRING
    },
    Spec {
        name: "substr",
        arity: 4,
        flag_list: &[Flag::ReadOnly],
        categories: &[Category::Read, Category::String, Category::Slow],
        summary: "Returns a substring; the old name of GETRANGE.",
        syntax: "key start end",
        since: "1.0.0",
        level: 1,
        complexity: "O(N) in the length of the part",
        run: Run::Read(range::getrange),
        ..READ_STRING
    },
];

/// The keyspace event of a `SET`: with an expiry, `expire` follows `set`.
fn set_event(args: Args<'_>, _: usize) -> Event {
    let mut words = args.iter().skip(3);
    while let Some(word) = words.next() {
        let is_word = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        if ["ex", "px", "exat", "pxat"].into_iter().any(is_word) {
            return Event::SetWithExpiry;
        }
        // The operand of a comparison may have the name of an option.
        if ["ifeq", "ifne", "ifdeq", "ifdne"].into_iter().any(is_word) {
            words.next();
        }
    }
    Event::Change("set")
}

fn getex_event(args: Args<'_>, _: usize) -> Event {
    Event::Change(if has_word(args, 2, "persist") { "persist" } else { "expire" })
}

/// The key flags of a `SET`, for ACL checks. With `GET` or a comparison, the reply reveals
/// something of the old value, so the user must also be allowed to read the key.
fn set_key_flags(args: Args<'_>) -> &'static [KeyFlag] {
    let options = ["get", "ifeq", "ifne", "ifdeq", "ifdne"];
    let reads = args
        .iter()
        .skip(3)
        .any(|word| options.iter().any(|option| word.eq_ignore_ascii_case(option.as_bytes())));
    if reads {
        &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update]
    } else {
        &[KeyFlag::Overwrite, KeyFlag::Update]
    }
}
