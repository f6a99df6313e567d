//! The commands for keys of any type.

use super::{
    Combine, Cost, FurtherKeys, Merge, NODE, READ, READ_MANY, Reach, Run, Spec, WRITE, WRITE_MANY,
};
use crate::execute::{dump, expiry, generic, object, rename_copy, sort, whole};

const READ_KEY: Spec = Spec {
    group: "generic",
    key_flags: &["RO"],
    acl_categories: &["@keyspace", "@read", "@fast"],
    ..READ
};

const READ_EXPIRY: Spec = Spec { key_flags: &["RO", "access"], ..READ_KEY };

const READ_KEYS: Spec = Spec {
    group: "generic",
    key_flags: &["RO"],
    acl_categories: &["@keyspace", "@read", "@fast"],
    ..READ_MANY
};

const WRITE_EXPIRY: Spec =
    Spec { group: "generic", acl_categories: &["@keyspace", "@write", "@fast"], ..WRITE };

/// A write of an expiry with the conditions of Redis 7.
const SET_EXPIRY: Spec =
    Spec { arity: -3, argument_error: Some(expiry::argument_error), ..WRITE_EXPIRY };

/// A write of two keys, the second of which may be overwritten.
const WRITE_PAIR: Spec = Spec {
    arity: 3,
    flags: &["write"],
    last_key: 2,
    other_key_flags: &["OW", "update"],
    acl_categories: &["@keyspace", "@write", "@slow"],
    syntax: "key newkey",
    level: 1,
    ..WRITE_EXPIRY
};

const SORT: Spec = Spec {
    name: "sort",
    arity: -2,
    flags: &["write", "denyoom", "movablekeys"],
    further_keys: FurtherKeys::After(2, &["store"]),
    key_flags: &["RO", "access"],
    other_key_flags: &["OW", "update"],
    acl_categories: &["@write", "@set", "@sortedset", "@list", "@slow", "@dangerous"],
    summary: "Gives the elements of a list, a set or a sorted set in order, or stores them.",
    syntax: "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] \
             [ASC | DESC] [ALPHA] [STORE destination]",
    since: "1.0.0",
    group: "generic",
    level: 1,
    complexity: "O(N+M*log(M)) for N elements of which M are given",
    difference: "Keys that BY and GET name have to be in the shard of the first one. Texts are \
                 compared by their bytes, whatever the language, and so are elements that weigh \
                 the same.",
    cost: Cost::Values,
    has_long_reply: Some(sort::has_no_destination),
    run: Run::Write(sort::sort),
    ..WRITE
};

/// An `OBJECT` subcommand that inspects a key.
const OBJECT: Spec = Spec {
    arity: 3,
    flags: &["readonly"],
    first_key: 2,
    last_key: 2,
    acl_categories: &["@keyspace", "@read", "@slow"],
    tips: &["nondeterministic_output"],
    since: "2.2.3",
    level: 1,
    ..READ_KEY
};

const OBJECT_COMMANDS: &[Spec] = &[
    Spec {
        name: "object|encoding",
        summary: "Gives the name of the form in which Redis would keep the value.",
        difference: "The form that Redis 7.4 gives a new value of these contents.",
        run: Run::Read(object::encoding),
        ..OBJECT
    },
    Spec {
        name: "object|freq",
        summary: "Gives how often a key is used, on a logarithmic scale.",
        since: "4.0.0",
        difference: "Needs no LFU policy. An estimate from one command in 32 at the shard's \
                     leader, halved every minute; 0 for a key with fewer than about 100 uses. \
                     Scripts and writes over several shards are not counted. Refused if it goes \
                     through the log: in a script, or between a connection's writes.",
        run: Run::Read(object::freq),
        ..OBJECT
    },
    Spec {
        name: "object|help",
        arity: 2,
        flags: &["loading", "stale"],
        acl_categories: &["@keyspace", "@slow"],
        summary: "Lists the subcommands.",
        since: "6.2.0",
        group: "generic",
        level: 1,
        ..NODE
    },
    Spec {
        name: "object|idletime",
        summary: "Gives the seconds since a key was used.",
        difference: "A lower bound from the shard's leader: a new leader and any script count as a \
                     use, and so do uses of some other keys. Refused where the command goes \
                     through the log, as in scripts.",
        run: Run::Read(object::idletime),
        ..OBJECT
    },
    Spec {
        name: "object|refcount",
        summary: "Gives how many keys share the value.",
        difference: "Always 1.",
        run: Run::Read(object::refcount),
        ..OBJECT
    },
];

/// The group, by name.
pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "copy",
        arity: -3,
        flags: &["write", "denyoom"],
        key_flags: &["RO", "access"],
        summary: "Copies the value of a key to another key, or to another database.",
        syntax: "source destination [DB destination-db] [REPLACE]",
        since: "6.2.0",
        complexity: "O(1) for a large collection, O(N) for a string",
        cost: Cost::Values,
        run: Run::Write(rename_copy::copy),
        ..WRITE_PAIR
    },
    Spec {
        name: "del",
        summary: "Deletes keys.",
        since: "1.0.0",
        group: "generic",
        acl_categories: &["@keyspace", "@write", "@slow"],
        run: Run::Write(generic::del),
        ..WRITE_MANY
    },
    Spec {
        name: "dump",
        flags: &["readonly"],
        key_flags: &["RO", "access"],
        acl_categories: &["@keyspace", "@read", "@slow"],
        tips: &["nondeterministic_output"],
        summary: "Gives the value of a key as bytes that RESTORE takes, also that of Redis.",
        since: "2.6.0",
        level: 1,
        complexity: "O(N) in the size of the value",
        difference: "The bytes are those that every Redis since 5.0 reads (since 7.4, if fields \
                     of a hash expire; since 7.0 or 7.2, if a stream has what older ones lack).",
        cost: Cost::Values,
        run: Run::Read(dump::dump),
        ..READ_KEY
    },
    Spec {
        name: "exists",
        summary: "Counts which of the keys exist; one named twice counts twice.",
        since: "1.0.0",
        run: Run::Read(generic::exists),
        ..READ_KEYS
    },
    Spec {
        name: "expire",
        summary: "Lets a key expire after some seconds.",
        syntax: "key seconds [NX | XX | GT | LT]",
        since: "1.0.0",
        run: Run::Write(expiry::expire),
        ..SET_EXPIRY
    },
    Spec {
        name: "expireat",
        summary: "Lets a key expire at a Unix time in seconds.",
        syntax: "key unix-seconds [NX | XX | GT | LT]",
        since: "1.2.0",
        run: Run::Write(expiry::expireat),
        ..SET_EXPIRY
    },
    Spec {
        name: "expiretime",
        summary: "Gives the Unix time in seconds at which a key expires.",
        since: "7.0.0",
        run: Run::Read(expiry::expiretime),
        ..READ_EXPIRY
    },
    Spec {
        name: "keys",
        arity: 2,
        flags: &["readonly"],
        acl_categories: &["@keyspace", "@read", "@slow", "@dangerous"],
        tips: &["request_policy:all_shards", "nondeterministic_output_order"],
        reach: Reach::EveryShardRead(Combine::Concat),
        summary: "Lists every key that matches a pattern.",
        syntax: "pattern",
        since: "1.0.0",
        group: "generic",
        complexity: "O(N) in the number of keys",
        difference: "Each shard is read at a moment of its own.",
        cost: Cost::Shard,
        run: Run::Read(whole::keys),
        ..NODE
    },
    Spec {
        name: "move",
        arity: 3,
        key_flags: &["RW", "access", "update"],
        summary: "Moves a key to another database, if that has no such key.",
        syntax: "key db",
        since: "1.0.0",
        level: 1,
        run: Run::Write(rename_copy::move_key),
        ..WRITE_EXPIRY
    },
    Spec {
        name: "object",
        arity: -2,
        acl_categories: &["@slow"],
        summary: "Asks about the form of a value.",
        syntax: "subcommand [argument ...]",
        since: "2.2.3",
        group: "generic",
        level: 1,
        complexity: "Depends on the subcommand",
        subcommands: OBJECT_COMMANDS,
        ..NODE
    },
    Spec {
        name: "persist",
        summary: "Removes the expiry of a key.",
        since: "2.2.0",
        run: Run::Write(expiry::persist),
        ..WRITE_EXPIRY
    },
    Spec {
        name: "pexpire",
        summary: "Lets a key expire after some milliseconds.",
        syntax: "key milliseconds [NX | XX | GT | LT]",
        since: "2.6.0",
        run: Run::Write(expiry::pexpire),
        ..SET_EXPIRY
    },
    Spec {
        name: "pexpireat",
        summary: "Lets a key expire at a Unix time in milliseconds.",
        syntax: "key unix-milliseconds [NX | XX | GT | LT]",
        since: "2.6.0",
        run: Run::Write(expiry::pexpireat),
        ..SET_EXPIRY
    },
    Spec {
        name: "pexpiretime",
        summary: "Gives the Unix time in milliseconds at which a key expires.",
        since: "7.0.0",
        run: Run::Read(expiry::pexpiretime),
        ..READ_EXPIRY
    },
    Spec {
        name: "pttl",
        tips: &["nondeterministic_output"],
        summary: "Gives the milliseconds a key has left.",
        since: "2.6.0",
        run: Run::Read(expiry::pttl),
        ..READ_EXPIRY
    },
    Spec {
        name: "randomkey",
        flags: &["readonly"],
        acl_categories: &["@keyspace", "@read", "@slow"],
        tips: &["request_policy:all_shards", "response_policy:special", "nondeterministic_output"],
        reach: Reach::EveryShardRead(Combine::Concat),
        merge: Some(Merge::Choose),
        summary: "Gives one of all keys, each as likely as any other.",
        since: "1.0.0",
        group: "generic",
        level: 1,
        run: Run::Read(whole::randomkey),
        ..NODE
    },
    Spec {
        name: "rename",
        key_flags: &["RW", "access", "delete"],
        summary: "Gives a key another name, whatever that held.",
        since: "1.0.0",
        cost: Cost::Values,
        has_long_reply: Some(|_| false),
        run: Run::Write(rename_copy::rename),
        ..WRITE_PAIR
    },
    Spec {
        name: "renamenx",
        flags: &["write", "fast"],
        key_flags: &["RW", "access", "delete"],
        other_key_flags: &["OW", "insert"],
        acl_categories: &["@keyspace", "@write", "@fast"],
        summary: "Gives a key another name, if no key has that.",
        since: "1.0.0",
        cost: Cost::Values,
        has_long_reply: Some(|_| false),
        run: Run::Write(rename_copy::renamenx),
        ..WRITE_PAIR
    },
    Spec {
        name: "restore",
        arity: -4,
        flags: &["write", "denyoom"],
        key_flags: &["OW", "update"],
        acl_categories: &["@keyspace", "@write", "@slow", "@dangerous"],
        summary: "Sets a key to what DUMP has given, also that of Redis 5.0 to 7.4.",
        syntax: "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
        since: "2.6.0",
        level: 1,
        complexity: "O(N) in the size of the value",
        difference: "Values of modules are refused. IDLETIME and FREQ are checked and not kept.",
        cost: Cost::Payload,
        run: Run::Write(dump::restore),
        ..WRITE_EXPIRY
    },
    Spec {
        name: "scan",
        arity: -2,
        flags: &["readonly"],
        acl_categories: &["@keyspace", "@read", "@slow"],
        tips: &["nondeterministic_output", "request_policy:special"],
        reach: Reach::Scan,
        summary: "Lists the keys page by page; each answer has the cursor of the next page.",
        syntax: "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        since: "2.8.0",
        group: "generic",
        complexity: "O(1) a call, O(N) in the number of keys for all pages",
        difference: "A cursor is a place among the slots (slot and hash), valid on every node and \
                     after every failover. COUNT is at most 1,000,000.",
        cost: Cost::Page,
        run: Run::Read(whole::scan),
        ..NODE
    },
    SORT,
    Spec {
        name: "sort_ro",
        flags: &["readonly", "movablekeys"],
        further_keys: FurtherKeys::None,
        other_key_flags: &[],
        acl_categories: &["@read", "@set", "@sortedset", "@list", "@slow", "@dangerous"],
        reach: Reach::Read,
        summary: "Gives the elements of a list, a set or a sorted set in order.",
        syntax: "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] \
                 [ASC | DESC] [ALPHA]",
        since: "7.0.0",
        cost: Cost::Values,
        run: Run::Read(sort::sort_ro),
        ..SORT
    },
    Spec {
        name: "swapdb",
        arity: 3,
        flags: &["write", "fast"],
        acl_categories: &["@keyspace", "@write", "@fast", "@dangerous"],
        reach: Reach::EveryShardWrite(Combine::AllOk),
        summary: "Exchanges two databases.",
        syntax: "index1 index2",
        since: "4.0.0",
        group: "generic",
        level: 1,
        difference: "Each shard does it at a moment of its own.",
        run: Run::Write(rename_copy::swapdb),
        ..NODE
    },
    Spec {
        name: "touch",
        summary: "Counts which of the keys exist.",
        since: "3.2.1",
        difference: "No time of last access is kept, so none is changed.",
        run: Run::Read(generic::exists),
        ..READ_KEYS
    },
    Spec {
        name: "ttl",
        tips: &["nondeterministic_output"],
        summary: "Gives the seconds a key has left.",
        since: "1.0.0",
        run: Run::Read(expiry::ttl),
        ..READ_EXPIRY
    },
    Spec {
        name: "type",
        summary: "Gives the kind of a key's value.",
        since: "1.0.0",
        run: Run::Read(generic::kind),
        ..READ_KEY
    },
    Spec {
        name: "unlink",
        flags: &["write", "fast"],
        summary: "Deletes keys.",
        since: "4.0.0",
        group: "generic",
        acl_categories: &["@keyspace", "@write", "@fast"],
        difference: "The same as DEL.",
        run: Run::Write(generic::del),
        ..WRITE_MANY
    },
    Spec {
        name: "wait",
        arity: 3,
        summary: "Says how many replicas have all writes of the connection that were answered.",
        syntax: "numreplicas timeout",
        since: "3.0.0",
        difference: "It never waits, since a write is answered once a majority of its shard's \
                     replicas have it on disk. The answer is how many those are besides one, \
                     whatever is asked for: 1 of 3 replicas, 2 of 5. The others follow soon.",
        ..WAIT
    },
    Spec {
        name: "waitaof",
        arity: 4,
        summary: "Says on how many disks all writes of the connection are that were answered.",
        syntax: "numlocal numreplicas timeout",
        since: "7.2.0",
        difference: "As `WAIT`: one copy counts as the server's own, the others as its replicas'. \
                     Both are 0 where the node's disk does not keep what it was told to sync.",
        ..WAIT
    },
];

/// A command that reports on acknowledged writes.
const WAIT: Spec = Spec {
    flags: &["noscript"],
    acl_categories: &["@slow", "@connection"],
    tips: &["request_policy:all_shards", "response_policy:agg_min"],
    group: "generic",
    ..NODE
};
