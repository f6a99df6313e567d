//! The rows of the set commands.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.
//!
//! `effect` says how a Redis replica repeats a write. By default the replica gets the command
//! itself. `SPOP` names another effect since it draws at random, and `SMOVE` since its keys may be
//! in two shards.

use crate::args::Args;
use crate::command::{
    Category, Effect, Event, Events, Family, Flag, FurtherKeys, KeyFlag, Role, Run, Shipping, Spec,
};
use crate::commands::{READ, WRITE, set};

const READ_SET: Spec = Spec {
    family: Family::Set,
    level: 1,
    categories: &[Category::Read, Category::Set, Category::Fast],
    ..READ
};

/// A read whose work grows with the set, or with a count.
const READ_WHOLE: Spec = Spec {
    flag_list: &[Flag::ReadOnly],
    categories: &[Category::Read, Category::Set, Category::Slow],
    complexity: "O(N) in the number of members",
    ..READ_SET
};

const WRITE_SET: Spec = Spec {
    family: Family::Set,
    level: 1,
    categories: &[Category::Write, Category::Set, Category::Fast],
    ..WRITE
};

/// Reads several sets.
const READ_SETS: Spec = Spec {
    arity: -2,
    last_key: -1,
    tips: &["nondeterministic_output_order"],
    syntax: "key [key ...]",
    since: "1.0.0",
    ..READ_WHOLE
};

/// Stores the result of a set operation in the first key.
const STORE: Spec = Spec {
    arity: -3,
    flag_list: &[Flag::Write, Flag::DenyOom],
    last_key: -1,
    key_flag_list: &[KeyFlag::Overwrite, KeyFlag::Update],
    other_key_flag_list: &[KeyFlag::ReadOnly, KeyFlag::Access],
    categories: &[Category::Write, Category::Set, Category::Slow],
    syntax: "destination key [key ...]",
    since: "1.0.0",
    ..WRITE_SET
};

/// The complexity of intersections and differences.
const FILTER_COMPLEXITY: &str = "O(N*M) in the number of members gone through and of sets, less if \
                                 sets of similar size are large";

/// The complexity of unions.
const UNION_COMPLEXITY: &str = "O(N) in the number of members of all sets";

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "sadd",
        arity: -3,
        flag_list: &[Flag::Write, Flag::DenyOom, Flag::Fast],
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Insert],
        summary: "Adds members to a set and returns the number of new members.",
        syntax: "key member [member ...]",
        since: "1.0.0",
        complexity: "O(N) in the number of members named",
        run: Run::Write(set::sadd),
        events: Events::Each(Event::Change("sadd")),
        shipping: Shipping::Command,
        ..WRITE_SET
    },
    Spec {
        name: "scard",
        key_flag_list: &[KeyFlag::ReadOnly],
        summary: "Counts the members of a set.",
        since: "1.0.0",
        run: Run::Read(set::scard),
        ..READ_SET
    },
    Spec {
        name: "sdiff",
        summary: "Returns the members of the first set that are in none of the other sets.",
        complexity: FILTER_COMPLEXITY,
        run: Run::Read(set::sdiff),
        ..READ_SETS
    },
    Spec {
        name: "sdiffstore",
        summary: "Stores the members of the first set that are in none of the other sets.",
        complexity: FILTER_COMPLEXITY,
        run: Run::Write(set::sdiffstore),
        events: Events::Destination(1, "sdiffstore"),
        ..STORE
    },
    Spec {
        name: "sinter",
        summary: "Returns the intersection of sets.",
        complexity: FILTER_COMPLEXITY,
        run: Run::Read(set::sinter),
        ..READ_SETS
    },
    Spec {
        name: "sintercard",
        arity: -3,
        flag_list: &[Flag::ReadOnly, Flag::MovableKeys],
        first_key: 0,
        last_key: 0,
        key_step: 0,
        further_keys: FurtherKeys::Counted(1),
        summary: "Counts the members in the intersection of sets.",
        syntax: "numkeys key [key ...] [LIMIT limit]",
        since: "7.0.0",
        complexity: FILTER_COMPLEXITY,
        argument_error: Some(set::sintercard_error),
        run: Run::Read(set::sintercard),
        ..READ_WHOLE
    },
    Spec {
        name: "sinterstore",
        summary: "Stores the intersection of sets.",
        complexity: FILTER_COMPLEXITY,
        run: Run::Write(set::sinterstore),
        events: Events::Destination(1, "sinterstore"),
        ..STORE
    },
    Spec {
        name: "sismember",
        arity: 3,
        key_flag_list: &[KeyFlag::ReadOnly],
        summary: "Checks whether a set contains a member.",
        syntax: "key member",
        since: "1.0.0",
        run: Run::Read(set::sismember),
        ..READ_SET
    },
    Spec {
        name: "smembers",
        tips: &["nondeterministic_output_order"],
        summary: "Returns all members of a set.",
        since: "1.0.0",
        run: Run::Read(set::smembers),
        ..READ_WHOLE
    },
    Spec {
        name: "smismember",
        arity: -3,
        summary: "Checks which of the given members a set contains.",
        syntax: "key member [member ...]",
        since: "6.2.0",
        complexity: "O(N) in the number of members named",
        run: Run::Read(set::smismember),
        ..READ_SET
    },
    Spec {
        name: "smove",
        arity: 4,
        last_key: 2,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Delete],
        other_key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Insert],
        summary: "Moves a member from one set to another.",
        syntax: "source destination member",
        since: "1.0.0",
        effect: Effect::MovedMember,
        run: Run::Write(set::smove),
        events: Events::ByArguments(smove_event),
        role: Role::MemberMove,
        ..WRITE_SET
    },
    Spec {
        name: "spop",
        arity: -2,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Delete],
        tips: &["nondeterministic_output"],
        summary: "Removes and returns random members of a set.",
        syntax: "key [count]",
        since: "1.0.0",
        complexity: "O(N) in the number of members given",
        effect: Effect::PoppedMembers,
        run: Run::Write(set::spop),
        events: Events::Each(Event::Shrink("spop")),
        ..WRITE_SET
    },
    Spec {
        name: "srandmember",
        arity: -2,
        tips: &["nondeterministic_output"],
        summary: "Returns random members of a set.",
        syntax: "key [count]",
        since: "1.0.0",
        complexity: "O(N) in the number of members given",
        run: Run::Read(set::srandmember),
        ..READ_WHOLE
    },
    Spec {
        name: "srem",
        arity: -3,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Delete],
        summary: "Removes members from a set.",
        syntax: "key member [member ...]",
        since: "1.0.0",
        complexity: "O(N) in the number of members named",
        run: Run::Write(set::srem),
        events: Events::Each(Event::Shrink("srem")),
        shipping: Shipping::Command,
        ..WRITE_SET
    },
    Spec {
        name: "sscan",
        arity: -3,
        tips: &["nondeterministic_output"],
        summary: "Returns one page of a set's members, and the next cursor.",
        syntax: "key cursor [MATCH pattern] [COUNT count]",
        since: "2.8.0",
        complexity: "O(1) a call, O(N) in the number of members for all pages",
        run: Run::Read(set::sscan),
        ..READ_WHOLE
    },
    Spec {
        name: "sunion",
        summary: "Returns the union of sets.",
        complexity: UNION_COMPLEXITY,
        run: Run::Read(set::sunion),
        ..READ_SETS
    },
    Spec {
        name: "sunionstore",
        summary: "Stores the union of sets.",
        complexity: UNION_COMPLEXITY,
        run: Run::Write(set::sunionstore),
        events: Events::Destination(1, "sunionstore"),
        ..STORE
    },
];

/// The keyspace event for the key at argument `key_at`: 1 is the source, and 2 the destination.
fn smove_event(_: Args<'_>, key_at: usize) -> Event {
    if key_at == 2 { Event::Change("sadd") } else { Event::Shrink("srem") }
}
