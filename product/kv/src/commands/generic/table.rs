//! The rows of the commands for keys of any type, and for a whole database.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.
//!
//! | column | use in this file |
//! |---|---|
//! | `route` | `EveryShard` sends a command without keys to all data shards, and names the rule that merges their replies |
//! | `effect` | how a Redis replica repeats a write: by default by the command itself, but never by a relative time |
//! | `padding` | the bytes that a node reserves for a command that copies a value of unknown length |
//! | `has_long_reply` | whether the reply can be as long as a value; by default true for a command that reads and removes, so `RENAME` denies it |
//! | `shipping` | the form in which a shard may repeat a write of a script that locks all shards, so that a large value need not be fetched |

use super::{dump, expiry, object, rename_copy, sort, whole};
use crate::args::Args;
use crate::command::{
    Category, Combine, Effect, Event, Events, Family, Flag, FurtherKeys, KeyFlag, Local, Merge,
    Role, Route, Run, Shipping, Spec,
};
use crate::commands::string::range::copy_padding;
use crate::commands::{NODE, READ, READ_MANY, WRITE, WRITE_MANY, generic};

const READ_KEY: Spec = Spec {
    family: Family::Generic,
    key_flag_list: &[KeyFlag::ReadOnly],
    categories: &[Category::Keyspace, Category::Read, Category::Fast],
    ..READ
};

const READ_EXPIRY: Spec = Spec { key_flag_list: &[KeyFlag::ReadOnly, KeyFlag::Access], ..READ_KEY };

const READ_KEYS: Spec = Spec {
    family: Family::Generic,
    key_flag_list: &[KeyFlag::ReadOnly],
    categories: &[Category::Keyspace, Category::Read, Category::Fast],
    ..READ_MANY
};

const WRITE_EXPIRY: Spec = Spec {
    family: Family::Generic,
    categories: &[Category::Keyspace, Category::Write, Category::Fast],
    ..WRITE
};

/// A write of an expiry with the conditions of Redis 7.
const SET_EXPIRY: Spec =
    Spec { arity: -3, argument_error: Some(expiry::argument_error), ..WRITE_EXPIRY };

/// A write of two keys, the second of which may be overwritten.
const WRITE_PAIR: Spec = Spec {
    arity: 3,
    flag_list: &[Flag::Write],
    last_key: 2,
    other_key_flag_list: &[KeyFlag::Overwrite, KeyFlag::Update],
    categories: &[Category::Keyspace, Category::Write, Category::Slow],
    syntax: "key newkey",
    level: 1,
    shipping: Shipping::Renaming,
    ..WRITE_EXPIRY
};

const SORT: Spec = Spec {
    name: "sort",
    arity: -2,
    flag_list: &[Flag::Write, Flag::DenyOom, Flag::MovableKeys],
    further_keys: FurtherKeys::After(2, &["store"]),
    key_flag_list: &[KeyFlag::ReadOnly, KeyFlag::Access],
    other_key_flag_list: &[KeyFlag::Overwrite, KeyFlag::Update],
    categories: &[
        Category::Write,
        Category::Set,
        Category::SortedSet,
        Category::List,
        Category::Slow,
        Category::Dangerous,
    ],
    summary: "Sorts the elements of a list, set or sorted set, and returns or stores them.",
    syntax: "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] \
             [ASC | DESC] [ALPHA] [STORE destination]",
    since: "1.0.0",
    family: Family::Generic,
    level: 1,
    complexity: "O(N+M*log(M)) for N elements of which M are given",
    difference: "On the cluster port, keys that `BY` and `GET` refer to must be in the same shard \
                 as the sorted key. Strings are compared byte by byte regardless of locale, and \
                 so are elements with equal weights.",
    has_long_reply: Some(sort::has_no_destination),
    effect: Effect::Value,
    run: Run::Write(sort::sort),
    role: Role::Sort,
    events: Events::Each(Event::Change("sortstore")),
    ..WRITE
};

/// An `OBJECT` subcommand that inspects a key.
const OBJECT: Spec = Spec {
    arity: 3,
    flag_list: &[Flag::ReadOnly],
    first_key: 2,
    last_key: 2,
    categories: &[Category::Keyspace, Category::Read, Category::Slow],
    tips: &["nondeterministic_output"],
    since: "2.2.3",
    level: 1,
    ..READ_KEY
};

const OBJECT_COMMANDS: &[Spec] = &[
    Spec {
        name: "object|encoding",
        summary: "Returns the encoding that Redis would use for a key's value.",
        difference: "Returns the encoding that Redis 7.4 would choose for a new value with the \
                     same contents.",
        run: Run::Read(object::encoding),
        role: Role::Object,
        ..OBJECT
    },
    Spec {
        name: "object|freq",
        summary: "Returns a key's access frequency on a logarithmic scale.",
        since: "4.0.0",
        difference: "Works without an LFU policy. The shard's leader estimates the frequency by \
                     sampling one command in 32, and halves the estimate every minute. A key with \
                     fewer than about 100 accesses reports 0. Scripts and cross-shard writes are \
                     not counted. Fails where the command would go through the Raft log: in a \
                     script, or between a connection's writes.",
        run: Run::Read(object::freq),
        role: Role::Frequency,
        ..OBJECT
    },
    Spec {
        name: "object|help",
        arity: 2,
        flag_list: &[Flag::Loading, Flag::Stale],
        categories: &[Category::Keyspace, Category::Slow],
        summary: "Lists the subcommands.",
        since: "6.2.0",
        family: Family::Generic,
        level: 1,
        route: Route::Local(Local::Help),
        ..NODE
    },
    Spec {
        name: "object|idletime",
        summary: "Returns the number of seconds since a key was last accessed.",
        difference: "Returns a lower bound from the shard's leader: a leader change, any script, \
                     and accesses to some other keys all count as an access. Fails where the \
                     command would go through the Raft log, such as in a script.",
        run: Run::Read(object::idletime),
        role: Role::IdleTime,
        ..OBJECT
    },
    Spec {
        name: "object|refcount",
        summary: "Returns the number of references to a key's value.",
        difference: "Always returns 1.",
        run: Run::Read(object::refcount),
        role: Role::Object,
        ..OBJECT
    },
];

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "copy",
        arity: -3,
        flag_list: &[Flag::Write, Flag::DenyOom],
        key_flag_list: &[KeyFlag::ReadOnly, KeyFlag::Access],
        summary: "Copies a key's value to another key, optionally in another database.",
        syntax: "source destination [DB destination-db] [REPLACE]",
        since: "6.2.0",
        complexity: "O(1) for a large collection or a long string",
        run: Run::Write(rename_copy::copy),
        role: Role::Copy,
        events: Events::Each(Event::Change("copy_to")),
        padding: Some(copy_padding),
        ..WRITE_PAIR
    },
    Spec {
        name: "del",
        summary: "Deletes keys.",
        since: "1.0.0",
        family: Family::Generic,
        categories: &[Category::Keyspace, Category::Write, Category::Slow],
        run: Run::Write(generic::del),
        role: Role::Delete,
        events: Events::Each(Event::Removal("del")),
        shipping: Shipping::Command,
        ..WRITE_MANY
    },
    Spec {
        name: "dump",
        flag_list: &[Flag::ReadOnly],
        key_flag_list: &[KeyFlag::ReadOnly, KeyFlag::Access],
        categories: &[Category::Keyspace, Category::Read, Category::Slow],
        tips: &["nondeterministic_output"],
        summary: "Serializes a key's value for RESTORE in Flotilla or Redis.",
        since: "2.6.0",
        level: 1,
        complexity: "O(N) in the size of the value",
        difference: "Redis 5.0 and later can restore the output. A hash with expiring fields needs \
                     Redis 7.4, and a stream that uses newer features needs Redis 7.0, 7.2, 8.6 or \
                     8.8. A stream with a field or value of exactly 16,378 or 2,097,146 bytes \
                     needs Redis 8.8.",
        run: Run::Read(dump::dump),
        ..READ_KEY
    },
    Spec {
        name: "exists",
        summary: "Counts how many of the keys exist; a key named twice counts twice.",
        since: "1.0.0",
        run: Run::Read(generic::exists),
        role: Role::Inspect,
        ..READ_KEYS
    },
    Spec {
        name: "expire",
        summary: "Sets a key's time to live in seconds.",
        syntax: "key seconds [NX | XX | GT | LT]",
        since: "1.0.0",
        effect: Effect::Expiry,
        run: Run::Write(expiry::expire),
        events: Events::Each(Event::Change("expire")),
        ..SET_EXPIRY
    },
    Spec {
        name: "expireat",
        summary: "Sets a key to expire at a Unix time in seconds.",
        syntax: "key unix-seconds [NX | XX | GT | LT]",
        since: "1.2.0",
        effect: Effect::Expiry,
        run: Run::Write(expiry::expireat),
        events: Events::Each(Event::Change("expire")),
        ..SET_EXPIRY
    },
    Spec {
        name: "expiretime",
        summary: "Returns the Unix time in seconds at which a key expires.",
        since: "7.0.0",
        run: Run::Read(expiry::expiretime),
        role: Role::Inspect,
        ..READ_EXPIRY
    },
    Spec {
        name: "keys",
        arity: 2,
        flag_list: &[Flag::ReadOnly],
        categories: &[Category::Keyspace, Category::Read, Category::Slow, Category::Dangerous],
        tips: &["request_policy:all_shards", "nondeterministic_output_order"],
        summary: "Lists all keys that match a pattern.",
        syntax: "pattern",
        since: "1.0.0",
        family: Family::Generic,
        complexity: "O(N) in the number of keys",
        role: Role::ListKeys,
        run: Run::Read(whole::keys),
        route: Route::EveryShard(Merge::Combine(Combine::Concat)),
        ..NODE
    },
    Spec {
        name: "move",
        arity: 3,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update],
        summary: "Moves a key to another database, unless the key already exists there.",
        syntax: "key db",
        since: "1.0.0",
        level: 1,
        run: Run::Write(rename_copy::move_key),
        role: Role::Move,
        shipping: Shipping::Renaming,
        events: Events::Each(Event::Removal("move_from")),
        padding: Some(copy_padding),
        ..WRITE_EXPIRY
    },
    Spec {
        name: "object",
        arity: -2,
        categories: &[Category::Slow],
        summary: "Inspects a key's encoding and access statistics.",
        syntax: "subcommand [argument ...]",
        since: "2.2.3",
        family: Family::Generic,
        level: 1,
        complexity: "Depends on the subcommand",
        subcommands: OBJECT_COMMANDS,
        ..NODE
    },
    Spec {
        name: "persist",
        summary: "Removes a key's time to live, so that the key never expires.",
        since: "2.2.0",
        run: Run::Write(expiry::persist),
        events: Events::Each(Event::Change("persist")),
        ..WRITE_EXPIRY
    },
    Spec {
        name: "pexpire",
        summary: "Sets a key's time to live in milliseconds.",
        syntax: "key milliseconds [NX | XX | GT | LT]",
        since: "2.6.0",
        effect: Effect::Expiry,
        run: Run::Write(expiry::pexpire),
        events: Events::Each(Event::Change("expire")),
        ..SET_EXPIRY
    },
    Spec {
        name: "pexpireat",
        summary: "Sets a key to expire at a Unix time in milliseconds.",
        syntax: "key unix-milliseconds [NX | XX | GT | LT]",
        since: "2.6.0",
        effect: Effect::Expiry,
        run: Run::Write(expiry::pexpireat),
        events: Events::Each(Event::Change("expire")),
        ..SET_EXPIRY
    },
    Spec {
        name: "pexpiretime",
        summary: "Returns the Unix time in milliseconds at which a key expires.",
        since: "7.0.0",
        run: Run::Read(expiry::pexpiretime),
        role: Role::Inspect,
        ..READ_EXPIRY
    },
    Spec {
        name: "pttl",
        tips: &["nondeterministic_output"],
        summary: "Returns a key's remaining time to live in milliseconds.",
        since: "2.6.0",
        run: Run::Read(expiry::pttl),
        role: Role::Inspect,
        ..READ_EXPIRY
    },
    Spec {
        name: "randomkey",
        flag_list: &[Flag::ReadOnly],
        categories: &[Category::Keyspace, Category::Read, Category::Slow],
        tips: &["request_policy:all_shards", "response_policy:special", "nondeterministic_output"],
        summary: "Returns a key chosen uniformly at random.",
        since: "1.0.0",
        family: Family::Generic,
        level: 1,
        run: Run::Read(whole::randomkey),
        route: Route::EveryShard(Merge::Choose),
        ..NODE
    },
    Spec {
        name: "rename",
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Delete],
        summary: "Renames a key, overwriting any key with the new name.",
        since: "1.0.0",
        has_long_reply: Some(|_| false),
        run: Run::Write(rename_copy::rename),
        events: Events::ByArguments(rename_event),
        padding: Some(copy_padding),
        ..WRITE_PAIR
    },
    Spec {
        name: "renamenx",
        flag_list: &[Flag::Write, Flag::Fast],
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Delete],
        other_key_flag_list: &[KeyFlag::Overwrite, KeyFlag::Insert],
        categories: &[Category::Keyspace, Category::Write, Category::Fast],
        summary: "Renames a key, unless a key with the new name exists.",
        since: "1.0.0",
        has_long_reply: Some(|_| false),
        run: Run::Write(rename_copy::renamenx),
        events: Events::ByArguments(rename_event),
        padding: Some(copy_padding),
        ..WRITE_PAIR
    },
    Spec {
        name: "restore",
        arity: -4,
        flag_list: &[Flag::Write, Flag::DenyOom],
        key_flag_list: &[KeyFlag::Overwrite, KeyFlag::Update],
        categories: &[Category::Keyspace, Category::Write, Category::Slow, Category::Dangerous],
        summary: "Creates a key from the output of DUMP in Flotilla, Redis or Valkey.",
        syntax: "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
        since: "2.6.0",
        level: 1,
        complexity: "O(N) in the size of the value",
        difference: "Reads the values of Redis 5 to 8 and of Valkey 7 to 9, except for arrays and \
                     modules other than JSON. `IDLETIME` and `FREQ` are validated but ignored.",
        role: Role::Restore,
        effect: Effect::Value,
        run: Run::Write(dump::restore),
        events: Events::Each(Event::Change("restore")),
        padding: Some(copy_padding),
        ..WRITE_EXPIRY
    },
    Spec {
        name: "scan",
        arity: -2,
        flag_list: &[Flag::ReadOnly],
        categories: &[Category::Keyspace, Category::Read, Category::Slow],
        tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
        summary: "Returns one page of keys and the cursor for the next page.",
        syntax: "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        since: "2.8.0",
        family: Family::Generic,
        complexity: "O(1) a call, O(N) in the number of keys for all pages",
        difference: "A cursor encodes a hash slot and a key hash, so it stays valid on every node \
                     and after a failover. `COUNT` is capped at 1,000,000.",
        run: Run::Read(whole::scan),
        route: Route::Scan,
        ..NODE
    },
    SORT,
    Spec {
        name: "sort_ro",
        flag_list: &[Flag::ReadOnly, Flag::MovableKeys],
        further_keys: FurtherKeys::None,
        other_key_flag_list: &[],
        categories: &[
            Category::Read,
            Category::Set,
            Category::SortedSet,
            Category::List,
            Category::Slow,
            Category::Dangerous,
        ],
        summary: "Sorts the elements of a list, set or sorted set, and returns them.",
        syntax: "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] \
                 [ASC | DESC] [ALPHA]",
        since: "7.0.0",
        run: Run::Read(sort::sort_ro),
        events: Events::None,
        ..SORT
    },
    Spec {
        name: "swapdb",
        arity: 3,
        flag_list: &[Flag::Write, Flag::Fast],
        categories: &[Category::Keyspace, Category::Write, Category::Fast, Category::Dangerous],
        summary: "Exchanges the contents of two databases.",
        syntax: "index1 index2",
        since: "4.0.0",
        family: Family::Generic,
        level: 1,
        run: Run::Write(rename_copy::swapdb),
        route: Route::EveryShard(Merge::Combine(Combine::AllOk)),
        ..NODE
    },
    Spec {
        name: "touch",
        summary: "Counts how many of the keys exist.",
        since: "3.2.1",
        difference: "Counts as an access, but access times are approximate; see `OBJECT IDLETIME`.",
        run: Run::Read(generic::exists),
        ..READ_KEYS
    },
    Spec {
        name: "ttl",
        tips: &["nondeterministic_output"],
        summary: "Returns a key's remaining time to live in seconds.",
        since: "1.0.0",
        run: Run::Read(expiry::ttl),
        role: Role::Inspect,
        ..READ_EXPIRY
    },
    Spec {
        name: "type",
        summary: "Returns the data type of a key's value.",
        since: "1.0.0",
        run: Run::Read(generic::kind),
        role: Role::Inspect,
        ..READ_KEY
    },
    Spec {
        name: "unlink",
        flag_list: &[Flag::Write, Flag::Fast],
        summary: "Deletes keys.",
        since: "4.0.0",
        family: Family::Generic,
        categories: &[Category::Keyspace, Category::Write, Category::Fast],
        difference: "Behaves exactly like `DEL`.",
        run: Run::Write(generic::del),
        role: Role::Delete,
        events: Events::Each(Event::Removal("del")),
        shipping: Shipping::Command,
        ..WRITE_MANY
    },
    Spec {
        name: "wait",
        arity: 3,
        summary: "Returns how many replicas have all of the connection's acknowledged writes.",
        syntax: "numreplicas timeout",
        since: "3.0.0",
        difference: "Never blocks, because a write is acknowledged only after a majority of the \
                     shard's replicas have it on disk. Returns the size of that majority minus \
                     one, whatever number was requested: 1 with 3 replicas, 2 with 5. The \
                     remaining replicas catch up shortly after.",
        route: Route::Local(Local::Wait),
        ..WAIT
    },
    Spec {
        name: "waitaof",
        arity: 4,
        summary: "Returns how many disks have all of the connection's acknowledged writes.",
        syntax: "numlocal numreplicas timeout",
        since: "7.2.0",
        difference: "Like `WAIT`: one copy counts as local and the others count as replicas. Both \
                     numbers are 0 if the node's disk does not make synced data durable.",
        route: Route::Local(Local::WaitAof),
        ..WAIT
    },
];

/// A command that reports on acknowledged writes.
const WAIT: Spec = Spec {
    flag_list: &[Flag::NoScript],
    categories: &[Category::Slow, Category::Connection],
    tips: &["request_policy:all_shards", "response_policy:agg_min"],
    family: Family::Generic,
    ..NODE
};

/// The keyspace event for the key at argument `key_at`: 1 is the old name, and 2 the new one.
fn rename_event(_: Args<'_>, key_at: usize) -> Event {
    if key_at == 2 { Event::Change("rename_to") } else { Event::Removal("rename_from") }
}
