//! The rows of the list commands, and the functions that choose their keyspace events.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.
//!
//! `effect` says how a Redis replica repeats a write. By default the replica gets the command
//! itself. A write that blocks or has several keys names `Effect::ListEnds`, and is sent as plain
//! pops and pushes. The row's events say at which ends, so the event functions here also decide the
//! data of Redis replicas.
//!
//! `shipping` concerns a script that locks all shards: it says in which form a shard may repeat the
//! write, so that a large list need not be fetched.

use crate::args::Args;
use crate::command::{
    Category, Effect, Event, Events, Family, Flag, FurtherKeys, KeyFlag, Role, Run, Shipping, Spec,
    Timeout,
};
use crate::commands::{READ, WRITE, list};
use crate::execute::timeout;

const READ_LIST: Spec = Spec {
    family: Family::List,
    level: 1,
    flag_list: &[Flag::ReadOnly],
    categories: &[Category::Read, Category::List, Category::Slow],
    ..READ
};

/// Adds elements.
const GROW_LIST: Spec = Spec {
    family: Family::List,
    level: 1,
    flag_list: &[Flag::Write, Flag::DenyOom],
    key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Insert],
    categories: &[Category::Write, Category::List, Category::Slow],
    ..WRITE
};

const PUSH: Spec = Spec {
    arity: -3,
    flag_list: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    categories: &[Category::Write, Category::List, Category::Fast],
    syntax: "key element [element ...]",
    complexity: "O(N) in the number of elements named",
    ..GROW_LIST
};

const POP: Spec = Spec {
    arity: -2,
    flag_list: &[Flag::Write, Flag::Fast],
    key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Delete],
    syntax: "key [count]",
    since: "1.0.0",
    complexity: "O(N) in the number of elements given",
    replies_by_protocol: true,
    ..PUSH
};

/// Moves an element from the first key to the second.
const MOVE: Spec = Spec {
    last_key: 2,
    key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Delete],
    other_key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Insert],
    ..GROW_LIST
};

/// Waits for an element.
const BLOCKING_POP: Spec = Spec {
    arity: -3,
    flag_list: &[Flag::Write, Flag::Blocking],
    last_key: -2,
    categories: &[Category::Write, Category::List, Category::Slow, Category::Blocking],
    syntax: "key [key ...] timeout",
    since: "2.0.0",
    complexity: "O(N) in the number of keys",
    timeout: Timeout::Last,
    argument_error: Some(timeout::last_timeout_error),
    ..POP
};

const BLOCKING_MOVE: Spec = Spec {
    flag_list: &[Flag::Write, Flag::DenyOom, Flag::Blocking],
    categories: &[Category::Write, Category::List, Category::Slow, Category::Blocking],
    timeout: Timeout::Last,
    ..MOVE
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "blmove",
        arity: 6,
        summary: "Moves an element like `LMOVE`, blocking while the source list is empty.",
        syntax: "source destination LEFT|RIGHT LEFT|RIGHT timeout",
        since: "6.2.0",
        argument_error: Some(list::blocking::blmove_error),
        effect: Effect::ListEnds,
        run: Run::Write(list::blocking::blmove),
        events: Events::Transfer(lmove_event),
        role: Role::ListMove,
        ..BLOCKING_MOVE
    },
    Spec {
        name: "blmpop",
        arity: -5,
        flag_list: &[Flag::Write, Flag::Blocking, Flag::MovableKeys],
        first_key: 0,
        last_key: 0,
        key_step: 0,
        further_keys: FurtherKeys::Counted(2),
        summary: "Pops elements like `LMPOP`, blocking while all the lists are empty.",
        syntax: "timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]",
        since: "7.0.0",
        complexity: "O(N+M) in the number of keys and of elements given",
        timeout: Timeout::First,
        argument_error: Some(list::blocking::blmpop_error),
        effect: Effect::ListEnds,
        run: Run::Write(list::blocking::blmpop),
        events: Events::ByArguments(lmpop_event),
        role: Role::PopFirst,
        ..BLOCKING_POP
    },
    Spec {
        name: "blpop",
        summary: "Pops the head of the first non-empty list, blocking while all are empty.",
        effect: Effect::ListEnds,
        run: Run::Write(list::blocking::blpop),
        events: Events::Each(Event::Shrink("lpop")),
        role: Role::PopFirst,
        ..BLOCKING_POP
    },
    Spec {
        name: "brpop",
        summary: "Pops the tail of the first non-empty list, blocking while all are empty.",
        effect: Effect::ListEnds,
        run: Run::Write(list::blocking::brpop),
        events: Events::Each(Event::Shrink("rpop")),
        role: Role::PopFirst,
        ..BLOCKING_POP
    },
    Spec {
        name: "brpoplpush",
        arity: 4,
        summary: "Moves an element like `RPOPLPUSH`, blocking while the source list is empty.",
        syntax: "source destination timeout",
        since: "2.2.0",
        argument_error: Some(timeout::last_timeout_error),
        effect: Effect::ListEnds,
        run: Run::Write(list::blocking::brpoplpush),
        events: Events::Transfer(rpoplpush_event),
        role: Role::RightToLeftMove,
        ..BLOCKING_MOVE
    },
    Spec {
        name: "lindex",
        arity: 3,
        summary: "Returns the list element at an index.",
        syntax: "key index",
        since: "1.0.0",
        complexity: "O(log N)",
        run: Run::Read(list::lindex),
        ..READ_LIST
    },
    Spec {
        name: "linsert",
        arity: 5,
        summary: "Inserts an element into a list, before or after a given element.",
        syntax: "key BEFORE|AFTER pivot element",
        since: "2.2.0",
        complexity: "O(N) in the elements before the pivot",
        run: Run::Write(list::linsert),
        events: Events::Each(Event::Change("linsert")),
        shipping: Shipping::Command,
        ..GROW_LIST
    },
    Spec {
        name: "llen",
        flag_list: &[Flag::ReadOnly, Flag::Fast],
        key_flag_list: &[KeyFlag::ReadOnly],
        categories: &[Category::Read, Category::List, Category::Fast],
        summary: "Returns the length of a list.",
        since: "1.0.0",
        run: Run::Read(list::llen),
        ..READ_LIST
    },
    Spec {
        name: "lmove",
        arity: 5,
        summary: "Moves an element from either end of one list to either end of another.",
        syntax: "source destination LEFT|RIGHT LEFT|RIGHT",
        since: "6.2.0",
        effect: Effect::ListEnds,
        run: Run::Write(list::lmove),
        events: Events::Transfer(lmove_event),
        role: Role::ListMove,
        ..MOVE
    },
    Spec {
        name: "lmpop",
        arity: -4,
        flag_list: &[Flag::Write, Flag::MovableKeys],
        first_key: 0,
        last_key: 0,
        key_step: 0,
        further_keys: FurtherKeys::Counted(1),
        categories: &[Category::Write, Category::List, Category::Slow],
        summary: "Removes and returns elements from the first non-empty list.",
        syntax: "numkeys key [key ...] LEFT|RIGHT [COUNT count]",
        since: "7.0.0",
        complexity: "O(N+M) in the number of keys and of elements given",
        argument_error: Some(list::lmpop_error),
        effect: Effect::ListEnds,
        run: Run::Write(list::lmpop),
        events: Events::ByArguments(lmpop_event),
        role: Role::PopFirst,
        ..POP
    },
    Spec {
        name: "lpop",
        summary: "Removes and returns elements from the head of a list.",
        run: Run::Write(list::lpop),
        events: Events::Each(Event::Shrink("lpop")),
        shipping: Shipping::Trim(&[b"LTRIM", b"1", b"-1"]),
        ..POP
    },
    Spec {
        name: "lpos",
        arity: -3,
        summary: "Returns the indexes at which a value occurs in a list.",
        syntax: "key element [RANK rank] [COUNT count] [MAXLEN len]",
        since: "6.0.6",
        complexity: "O(N) in the elements compared",
        run: Run::Read(list::lpos),
        ..READ_LIST
    },
    Spec {
        name: "lpush",
        summary: "Adds elements to the head of a list, one after the other.",
        since: "1.0.0",
        run: Run::Write(list::lpush),
        events: Events::Each(Event::Change("lpush")),
        shipping: Shipping::Command,
        ..PUSH
    },
    Spec {
        name: "lpushx",
        summary: "Adds elements to the head of a list, if the list exists.",
        since: "2.2.0",
        run: Run::Write(list::lpushx),
        events: Events::Each(Event::Change("lpush")),
        shipping: Shipping::Command,
        ..PUSH
    },
    Spec {
        name: "lrange",
        arity: 4,
        summary: "Returns the list elements between two indexes.",
        syntax: "key start stop",
        since: "1.0.0",
        complexity: "O(log N + M) in the number of elements given",
        run: Run::Read(list::lrange),
        ..READ_LIST
    },
    Spec {
        name: "lrem",
        arity: 4,
        flag_list: &[Flag::Write],
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Delete],
        summary: "Removes occurrences of a value from a list.",
        syntax: "key count element",
        since: "1.0.0",
        complexity: "O(N) in the elements compared",
        run: Run::Write(list::lrem),
        events: Events::Each(Event::Shrink("lrem")),
        shipping: Shipping::Command,
        ..GROW_LIST
    },
    Spec {
        name: "lset",
        arity: 4,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Update],
        summary: "Replaces the list element at an index.",
        syntax: "key index element",
        since: "1.0.0",
        complexity: "O(log N)",
        difference: "An index that needs more than 32 bits is out of range, rather than taken \
                     modulo 2³².",
        run: Run::Write(list::lset),
        events: Events::Each(Event::Change("lset")),
        shipping: Shipping::Command,
        ..GROW_LIST
    },
    Spec {
        name: "ltrim",
        arity: 4,
        flag_list: &[Flag::Write],
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Delete],
        summary: "Keeps the list elements between two indexes and removes the rest.",
        syntax: "key start stop",
        since: "1.0.0",
        complexity: "O(N) in the smaller part at either border: what stays, or what goes",
        run: Run::Write(list::ltrim),
        events: Events::Each(Event::Shrink("ltrim")),
        shipping: Shipping::Command,
        ..GROW_LIST
    },
    Spec {
        name: "rpop",
        summary: "Removes and returns elements from the tail of a list.",
        run: Run::Write(list::rpop),
        events: Events::Each(Event::Shrink("rpop")),
        shipping: Shipping::Trim(&[b"LTRIM", b"0", b"-2"]),
        ..POP
    },
    Spec {
        name: "rpoplpush",
        arity: 3,
        summary: "Moves the last element of one list to the head of another.",
        syntax: "source destination",
        since: "1.2.0",
        effect: Effect::ListEnds,
        run: Run::Write(list::rpoplpush),
        events: Events::Transfer(rpoplpush_event),
        role: Role::RightToLeftMove,
        ..MOVE
    },
    Spec {
        name: "rpush",
        summary: "Adds elements to the tail of a list.",
        since: "1.0.0",
        run: Run::Write(list::rpush),
        events: Events::Each(Event::Change("rpush")),
        shipping: Shipping::Command,
        ..PUSH
    },
    Spec {
        name: "rpushx",
        summary: "Adds elements to the tail of a list, if the list exists.",
        since: "2.2.0",
        run: Run::Write(list::rpushx),
        events: Events::Each(Event::Change("rpush")),
        shipping: Shipping::Command,
        ..PUSH
    },
];

const fn pop_event(is_left: bool) -> Event {
    Event::Shrink(if is_left { "lpop" } else { "rpop" })
}

/// The event for the key at argument `key_at`: 1 is the source, and 2 the destination.
fn rpoplpush_event(_: Args<'_>, key_at: usize) -> Event {
    if key_at == 2 { Event::Change("lpush") } else { pop_event(false) }
}

/// The same for `LMOVE`, in which each key's side follows two arguments after the key.
fn lmove_event(args: Args<'_>, key_at: usize) -> Event {
    let is_left = args.get(key_at + 2).is_some_and(|side| side.eq_ignore_ascii_case(b"left"));
    if key_at == 2 {
        Event::Change(if is_left { "lpush" } else { "rpush" })
    } else {
        pop_event(is_left)
    }
}

fn lmpop_event(args: Args<'_>, _: usize) -> Event {
    // A key may have the name of a side, so the last such word counts.
    let is_left = |word: &[u8]| word.eq_ignore_ascii_case(b"left");
    let sides = args.iter().filter(|word| is_left(word) || word.eq_ignore_ascii_case(b"right"));
    pop_event(sides.last().is_some_and(is_left))
}
