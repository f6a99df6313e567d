//! The rows of the JSON commands. `since` is the version of RedisJSON.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.
//!
//! A write mostly replies with a result for each match of its path. So `has_long_reply` and
//! `padding`, the bytes that a node reserves beyond the arguments, depend on whether the path may
//! match many values. `effect` says how a Redis replica repeats a write. By default the replica
//! gets the command itself. With `Effect::JsonSets` it gets `JSON.SET` commands.

use super::{arrays, get, inspect, may_match_many, scalars, set, work};
use crate::command::{
    Category, Effect, Event, Events, Family, Flag, KeyFlag, Local, Route, Run, Spec,
};
use crate::commands::{NODE, READ};
use crate::level::Gate;

const READ_JSON: Spec = Spec {
    arity: -2,
    flag_list: &[Flag::ReadOnly],
    family: Family::Json,
    level: Gate::Json.level(),
    categories: &[Category::Read, Category::Json, Category::Slow],
    syntax: "key [path]",
    since: "1.0.0",
    complexity: "O(N) in the size of the values that the path selects or tests",
    ..READ
};

const WRITE_JSON: Spec = Spec {
    flag_list: &[Flag::Write],
    // A filter lets any write reveal the document's contents.
    key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update],
    categories: &[Category::Write, Category::Json, Category::Slow],
    has_long_reply: Some(|args| args.get(2).is_some_and(may_match_many)),
    ..READ_JSON
};

/// A write that may enlarge the document, and is refused when memory is short.
const GROW_JSON: Spec =
    Spec { flag_list: &[Flag::Write, Flag::DenyOom], padding: Some(work::padding), ..WRITE_JSON };

const DELETE: Spec = Spec {
    difference: "Keeps the order of an object's other members.",
    has_long_reply: None,
    run: Run::Write(set::del),
    events: Events::Each(Event::Removal("json.del")),
    ..WRITE_JSON
};

/// An arithmetic operation on the numbers at a path.
const CALCULATE: Spec = Spec {
    arity: 4,
    syntax: "key path number",
    replies_by_protocol: true,
    difference: "An integer result beyond 64 bits is an error, and does not wrap around.",
    ..GROW_JSON
};

const DEBUG: Spec = Spec {
    family: Family::Json,
    level: Gate::Json.level(),
    since: "1.0.0",
    categories: &[Category::Read, Category::Json, Category::Slow],
    ..NODE
};

const DEBUG_COMMANDS: &[Spec] = &[
    Spec {
        name: "json.debug|help",
        arity: 2,
        summary: "Lists the subcommands.",
        difference: "Has the form of the other `HELP` replies.",
        route: Route::Local(Local::Help),
        ..DEBUG
    },
    Spec {
        name: "json.debug|memory",
        arity: -3,
        first_key: 2,
        last_key: 2,
        summary: "Returns the sizes in bytes of the values at a path.",
        difference: "Returns the length of a value's text, which is the stored form.",
        run: Run::Read(inspect::memory),
        ..READ_JSON
    },
];

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "json.arrappend",
        arity: -4,
        summary: "Appends values to the arrays at a path.",
        syntax: "key path value [value ...]",
        run: Run::Write(arrays::append),
        events: Events::Each(Event::Change("json.arrappend")),
        ..GROW_JSON
    },
    Spec {
        name: "json.arrindex",
        arity: -4,
        summary: "Returns the first position of a value in the arrays at a path.",
        syntax: "key path value [start [stop]]",
        run: Run::Read(arrays::index),
        ..READ_JSON
    },
    Spec {
        name: "json.arrinsert",
        arity: -5,
        summary: "Inserts values into the arrays at a path.",
        syntax: "key path index value [value ...]",
        difference: "Inserts nothing if the position is out of range in one match.",
        run: Run::Write(arrays::insert),
        events: Events::Each(Event::Change("json.arrinsert")),
        ..GROW_JSON
    },
    Spec {
        name: "json.arrlen",
        summary: "Returns the lengths of the arrays at a path.",
        run: Run::Read(inspect::arrlen),
        ..READ_JSON
    },
    Spec {
        name: "json.arrpop",
        summary: "Removes and returns an element of each array at a path.",
        syntax: "key [path [index]]",
        difference: "Refuses a position that is no integer.",
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Delete],
        has_long_reply: Some(|_| true),
        run: Run::Write(arrays::pop),
        events: Events::Each(Event::Change("json.arrpop")),
        ..WRITE_JSON
    },
    Spec {
        name: "json.arrtrim",
        arity: 5,
        summary: "Keeps only a range of the arrays at a path.",
        syntax: "key path start stop",
        run: Run::Write(arrays::trim),
        events: Events::Each(Event::Change("json.arrtrim")),
        ..WRITE_JSON
    },
    Spec {
        name: "json.clear",
        summary: "Empties the arrays and objects at a path, and sets the numbers to 0.",
        since: "2.0.0",
        has_long_reply: None,
        run: Run::Write(set::clear),
        events: Events::Each(Event::Change("json.clear")),
        ..WRITE_JSON
    },
    Spec {
        name: "json.debug",
        arity: -2,
        summary: "Inspects the storage of a document.",
        syntax: "subcommand [argument ...]",
        complexity: "Depends on the subcommand",
        subcommands: DEBUG_COMMANDS,
        ..DEBUG
    },
    Spec { name: "json.del", summary: "Deletes the values at a path, or the key.", ..DELETE },
    Spec { name: "json.forget", summary: "Another name of JSON.DEL.", ..DELETE },
    Spec {
        name: "json.get",
        summary: "Returns the values at paths as JSON text.",
        syntax: "key [INDENT indent] [NEWLINE newline] [SPACE space] [path [path ...]]",
        difference: "Refuses the undocumented option `FORMAT`.",
        run: Run::Read(get::get),
        ..READ_JSON
    },
    Spec {
        name: "json.merge",
        arity: 4,
        summary: "Applies a merge patch to the values at a path.",
        difference: "A null keeps the order of an object's other members.",
        syntax: "key path value",
        since: "2.6.0",
        has_long_reply: None,
        run: Run::Write(set::merge),
        events: Events::Each(Event::Change("json.merge")),
        ..GROW_JSON
    },
    Spec {
        name: "json.mget",
        arity: -3,
        summary: "Returns the values at one path in several documents.",
        syntax: "key [key ...] path",
        last_key: -2,
        run: Run::Read(get::mget),
        ..READ_JSON
    },
    Spec {
        name: "json.mset",
        arity: -4,
        summary: "Sets values in several documents, or in none.",
        syntax: "key path value [key path value ...]",
        last_key: -1,
        key_step: 3,
        since: "2.6.0",
        has_long_reply: None,
        difference: "A path sees the values that the same command has set before.",
        // In RedisJSON a path does not see the earlier triples, and a key may be another shard's.
        effect: Effect::JsonSets,
        padding: Some(work::padding_of_triples),
        run: Run::Write(set::mset),
        events: Events::Each(Event::Change("json.mset")),
        ..GROW_JSON
    },
    Spec {
        name: "json.numincrby",
        summary: "Adds to the numbers at a path.",
        run: Run::Write(scalars::numincrby),
        events: Events::Each(Event::Change("json.numincrby")),
        ..CALCULATE
    },
    Spec {
        name: "json.nummultby",
        summary: "Multiplies the numbers at a path.",
        run: Run::Write(scalars::nummultby),
        events: Events::Each(Event::Change("json.nummultby")),
        ..CALCULATE
    },
    Spec {
        name: "json.numpowby",
        summary: "Raises the numbers at a path to a power.",
        // Another server may round a power differently.
        effect: Effect::JsonSets,
        run: Run::Write(scalars::numpowby),
        events: Events::Each(Event::Change("json.numpowby")),
        ..CALCULATE
    },
    Spec {
        name: "json.objkeys",
        summary: "Returns the names in the objects at a path.",
        run: Run::Read(inspect::objkeys),
        ..READ_JSON
    },
    Spec {
        name: "json.objlen",
        summary: "Returns the numbers of members of the objects at a path.",
        run: Run::Read(inspect::objlen),
        ..READ_JSON
    },
    Spec {
        name: "json.resp",
        summary: "Returns the values at a path as nested replies.",
        difference: "Shows at most 48 levels.",
        run: Run::Read(inspect::resp),
        ..READ_JSON
    },
    Spec {
        name: "json.set",
        arity: -4,
        summary: "Sets a document, or the values at a path.",
        syntax: "key path value [NX | XX]",
        has_long_reply: None,
        difference: "Has neither the undocumented option `FORMAT`, nor `FPHA` of Redis 8.",
        run: Run::Write(set::set),
        events: Events::Each(Event::Change("json.set")),
        ..GROW_JSON
    },
    Spec {
        name: "json.strappend",
        arity: -3,
        summary: "Appends to the strings at a path.",
        syntax: "key [path] string",
        run: Run::Write(scalars::strappend),
        events: Events::Each(Event::Change("json.strappend")),
        ..GROW_JSON
    },
    Spec {
        name: "json.strlen",
        summary: "Returns the lengths in bytes of the strings at a path.",
        run: Run::Read(inspect::strlen),
        ..READ_JSON
    },
    Spec {
        name: "json.toggle",
        arity: 3,
        summary: "Negates the booleans at a path.",
        syntax: "key path",
        since: "2.0.0",
        run: Run::Write(scalars::toggle),
        events: Events::Each(Event::Change("json.toggle")),
        ..GROW_JSON
    },
    Spec {
        name: "json.type",
        summary: "Returns the types of the values at a path.",
        replies_by_protocol: true,
        run: Run::Read(inspect::type_of),
        ..READ_JSON
    },
];
