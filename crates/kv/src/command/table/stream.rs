//! The commands of streams.

use super::{Cost, FurtherKeys, NODE, READ, Reach, Run, Spec, Timeout, WRITE};
use crate::execute::stream::{self, claiming, group, info, reading};

const READ_STREAM: Spec = Spec {
    group: "stream",
    level: 1,
    flags: &["readonly"],
    acl_categories: &["@read", "@stream", "@slow"],
    since: "5.0.0",
    ..READ
};

const CHANGE: Spec = Spec {
    group: "stream",
    level: 1,
    acl_categories: &["@write", "@stream", "@fast"],
    since: "5.0.0",
    ..WRITE
};

const READ_RANGE: Spec = Spec {
    arity: -4,
    complexity: "O(log N + M) for M entries given",
    replies_by_protocol: true,
    ..READ_STREAM
};

const CLAIM: Spec = Spec {
    arity: -6,
    tips: &["nondeterministic_output"],
    complexity: "O(log N) for each entry claimed",
    ..CHANGE
};

/// Reads the streams listed after `STREAMS`.
const READ_MANY: Spec = Spec {
    arity: -4,
    flags: &["readonly", "blocking", "movablekeys"],
    first_key: 0,
    last_key: 0,
    key_step: 0,
    further_keys: FurtherKeys::Streams(1),
    acl_categories: &["@read", "@stream", "@slow", "@blocking"],
    complexity: "O(log N + M) for each stream with M entries given",
    difference: "Gives about 32 MiB at once, and then what comes behind the last id with the next \
                 call. Over several shards, gives about 32 MiB of each stream and fails above 64 \
                 MiB in all: use `COUNT`. There, a script or a transaction with other keys brings \
                 the whole streams to one node.",
    replies_by_protocol: true,
    timeout: Timeout::Block,
    argument_error: Some(reading::argument_error),
    ..READ_STREAM
};

/// Subcommands of `XINFO` and `XGROUP`, whose key follows the subcommand.
const INFO: Spec = Spec { first_key: 2, last_key: 2, ..READ_STREAM };
const GROUP: Spec = Spec {
    arity: 5,
    flags: &["write"],
    first_key: 2,
    last_key: 2,
    acl_categories: &["@write", "@stream", "@slow"],
    ..CHANGE
};

const HELP: Spec = Spec {
    arity: 2,
    flags: &["loading", "stale"],
    acl_categories: &["@stream", "@slow"],
    summary: "Lists the subcommands.",
    since: "5.0.0",
    group: "stream",
    level: 1,
    ..NODE
};

const CONTAINER: Spec = Spec {
    arity: -2,
    flags: &[],
    acl_categories: &["@slow"],
    syntax: "subcommand [argument ...]",
    complexity: "Depends on the subcommand",
    ..HELP
};

const GROUP_COMMANDS: &[Spec] = &[
    Spec {
        name: "xgroup|create",
        arity: -5,
        flags: &["write", "denyoom"],
        key_flags: &["RW", "insert"],
        summary: "Creates a group that reads the entries behind an id together.",
        syntax: "key group id|$ [MKSTREAM] [ENTRIESREAD entries-read]",
        run: Run::Write(group::create),
        ..GROUP
    },
    Spec {
        name: "xgroup|createconsumer",
        flags: &["write", "denyoom"],
        key_flags: &["RW", "insert"],
        summary: "Creates a consumer of a group.",
        syntax: "key group consumer",
        since: "6.2.0",
        run: Run::Write(group::createconsumer),
        ..GROUP
    },
    Spec {
        name: "xgroup|delconsumer",
        key_flags: &["RW", "delete"],
        summary: "Removes a consumer of a group with its pending entries, and counts these.",
        syntax: "key group consumer",
        complexity: "O(N) in the number of its pending entries",
        cost: Cost::Values,
        run: Run::Write(group::delconsumer),
        ..GROUP
    },
    Spec {
        name: "xgroup|destroy",
        arity: 4,
        key_flags: &["RW", "delete"],
        summary: "Removes a group.",
        syntax: "key group",
        run: Run::Write(group::destroy),
        ..GROUP
    },
    Spec { name: "xgroup|help", ..HELP },
    Spec {
        name: "xgroup|setid",
        arity: -5,
        summary: "Lets a group go on behind another id.",
        syntax: "key group id|$ [ENTRIESREAD entries-read]",
        run: Run::Write(group::setid),
        ..GROUP
    },
];

const INFO_COMMANDS: &[Spec] = &[
    Spec {
        name: "xinfo|consumers",
        arity: 4,
        tips: &["nondeterministic_output"],
        summary: "Tells about the consumers of a group.",
        syntax: "key group",
        complexity: "O(N) in the number of consumers",
        run: Run::Read(info::consumers),
        ..INFO
    },
    Spec {
        name: "xinfo|groups",
        arity: 3,
        summary: "Tells about the groups of a stream.",
        complexity: "O(N) in the number of groups",
        run: Run::Read(info::groups),
        ..INFO
    },
    Spec { name: "xinfo|help", ..HELP },
    Spec {
        name: "xinfo|stream",
        arity: -3,
        summary: "Tells about a stream.",
        syntax: "key [FULL [COUNT count]]",
        difference: "The numbers about the radix tree are those of a Redis with short entries.",
        run: Run::Read(info::stream),
        ..INFO
    },
];

/// The group, by name.
pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "xack",
        arity: -4,
        summary: "Acknowledges entries that a group has got, and counts those that were pending.",
        syntax: "key group id [id ...]",
        complexity: "O(log N) for each id",
        run: Run::Write(stream::group::xack),
        ..CHANGE
    },
    Spec {
        name: "xadd",
        arity: -5,
        flags: &["write", "denyoom", "fast"],
        tips: &["nondeterministic_output"],
        summary: "Adds an entry to the end of a stream, and gives its id.",
        syntax: "key [NOMKSTREAM] [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value \
                 [field value ...]",
        complexity: "O(log N), and O(N) in the entries that are trimmed",
        difference: "Ids go by the shard's replicated clock. For `~` see `XTRIM`.",
        run: Run::Write(stream::xadd),
        ..CHANGE
    },
    Spec {
        name: "xautoclaim",
        key_flags: &["RW", "delete"],
        summary: "Gives a consumer entries that have been pending for long, page by page.",
        syntax: "key group consumer min-idle-time start [COUNT count] [JUSTID]",
        since: "6.2.0",
        difference: "Looks at 100,000 pending entries at once at most, and gives about 32 MiB.",
        has_long_reply: Some(|_| true),
        run: Run::Write(claiming::xautoclaim),
        ..CLAIM
    },
    Spec {
        name: "xclaim",
        summary: "Gives a consumer pending entries of another one.",
        syntax: "key group consumer min-idle-time id [id ...] [IDLE ms] [TIME \
                 unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]",
        difference: "Gives about 32 MiB at once, and claims no more.",
        has_long_reply: Some(|_| true),
        run: Run::Write(claiming::xclaim),
        ..CLAIM
    },
    Spec {
        name: "xdel",
        arity: -3,
        key_flags: &["RW", "delete"],
        summary: "Removes entries, and counts those that were there.",
        syntax: "key id [id ...]",
        complexity: "O(log N) for each id",
        run: Run::Write(stream::xdel),
        ..CHANGE
    },
    Spec {
        name: "xgroup",
        summary: "Changes consumer groups.",
        subcommands: GROUP_COMMANDS,
        ..CONTAINER
    },
    Spec {
        name: "xinfo",
        summary: "Tells about a stream, its groups and their consumers.",
        subcommands: INFO_COMMANDS,
        ..CONTAINER
    },
    Spec {
        name: "xlen",
        flags: &["readonly", "fast"],
        key_flags: &["RO"],
        acl_categories: &["@read", "@stream", "@fast"],
        summary: "Counts the entries of a stream.",
        run: Run::Read(stream::xlen),
        ..READ_STREAM
    },
    Spec {
        name: "xpending",
        arity: -3,
        tips: &["nondeterministic_output"],
        summary: "Tells which entries a group has got and not acknowledged.",
        syntax: "key group [[IDLE min-idle-time] start end count [consumer]]",
        complexity: "O(log N + M) for M pending entries looked at",
        replies_by_protocol: true,
        run: Run::Read(stream::group::xpending),
        ..READ_STREAM
    },
    Spec {
        name: "xrange",
        summary: "Gives the entries between two ids.",
        syntax: "key start end [COUNT count]",
        cost: Cost::Values,
        run: Run::Read(reading::xrange),
        ..READ_RANGE
    },
    Spec {
        name: "xread",
        summary: "Gives the entries of some streams behind an id of each, and may wait for one.",
        syntax: "[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]",
        run: Run::Read(reading::xread),
        ..READ_MANY
    },
    Spec {
        name: "xreadgroup",
        arity: -7,
        flags: &["write", "blocking", "movablekeys"],
        further_keys: FurtherKeys::Streams(4),
        acl_categories: &["@write", "@stream", "@slow", "@blocking"],
        reach: Reach::Write,
        summary: "Gives a consumer entries that its group has not got, and may wait for one; or \
                  those that it has not acknowledged.",
        syntax: "GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key \
                 [key ...] id [id ...]",
        difference: "Gives 62,500 entries of a stream at once at most, and about 32 MiB. Over \
                     several shards, gives about 32 MiB of each stream. There, a script or a \
                     transaction with other keys brings the whole streams to one node.",
        has_long_reply: Some(|_| true),
        run: Run::Write(reading::xreadgroup),
        ..READ_MANY
    },
    Spec {
        name: "xrevrange",
        summary: "Gives the entries between two ids, the last one first.",
        syntax: "key end start [COUNT count]",
        cost: Cost::Values,
        run: Run::Read(reading::xrevrange),
        ..READ_RANGE
    },
    Spec {
        name: "xsetid",
        arity: -3,
        flags: &["write", "denyoom", "fast"],
        summary: "Sets the id that the next entry has to be behind.",
        syntax: "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
        run: Run::Write(stream::xsetid),
        ..CHANGE
    },
    Spec {
        name: "xtrim",
        arity: -4,
        flags: &["write"],
        key_flags: &["RW", "delete"],
        acl_categories: &["@write", "@stream", "@slow"],
        tips: &["nondeterministic_output"],
        summary: "Removes the first entries of a stream, and counts them.",
        syntax: "key MAXLEN|MINID [=|~] threshold [LIMIT count]",
        complexity: "O(N) in the entries removed, or in those left if they are fewer",
        difference: "With `~`, blocks of `stream-node-max-entries` entries are trimmed, however \
                     long these are; in scripts, blocks of 100.",
        cost: Cost::Values,
        run: Run::Write(stream::xtrim),
        ..CHANGE
    },
];
