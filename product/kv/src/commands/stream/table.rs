//! The rows of the stream commands.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.
//!
//! A Redis replica can't repeat most of these writes itself, since they depend on the clock or on
//! our blocks. So `Effect::Stream` sends it the differences between the old and the new stream.
//! The limits in the texts are in `reading.rs`, `claiming.rs` and `trimming.rs`.

use super::{claiming, deleting, group, idempotence, info, reading, state};
use crate::command::{
    Category, Effect, Events, Family, Flag, FurtherKeys, KeyFlag, Local, Role, Route, Run,
    Shipping, Spec, Timeout, id_position,
};
use crate::commands::{NODE, READ, WRITE, stream};

const READ_STREAM: Spec = Spec {
    family: Family::Stream,
    level: 1,
    flag_list: &[Flag::ReadOnly],
    categories: &[Category::Read, Category::Stream, Category::Slow],
    since: "5.0.0",
    ..READ
};

/// The template of all writes.
const CHANGE: Spec = Spec {
    family: Family::Stream,
    level: 1,
    categories: &[Category::Write, Category::Stream, Category::Fast],
    since: "5.0.0",
    effect: Effect::Stream,
    ..WRITE
};

const READ_RANGE: Spec = Spec {
    arity: -4,
    complexity: "O(log N + M) for M entries given",
    replies_by_protocol: true,
    ..READ_STREAM
};

/// Transfers pending entries to another consumer.
const CLAIM: Spec = Spec {
    arity: -6,
    tips: &["nondeterministic_output"],
    complexity: "O(log N) for each entry claimed",
    ..CHANGE
};

/// Deletes entries, with regard to the groups that refer to them.
const DELETE: Spec = Spec {
    since: "8.2.0",
    level: 2,
    complexity: "O(log N) for each id, and for each group with DELREF or ACKED",
    events: Events::Reported,
    ..CHANGE
};

/// Reads the streams listed after `STREAMS`.
const READ_MANY: Spec = Spec {
    arity: -4,
    flag_list: &[Flag::ReadOnly, Flag::Blocking, Flag::MovableKeys],
    first_key: 0,
    last_key: 0,
    key_step: 0,
    further_keys: FurtherKeys::Streams(1),
    categories: &[Category::Read, Category::Stream, Category::Slow, Category::Blocking],
    complexity: "O(log N + M) for each stream with M entries given",
    difference: "A cross-shard script, or a cross-shard transaction with other keys, copies the \
                 entire streams outside the shard that runs it.",
    replies_by_protocol: true,
    timeout: Timeout::Block,
    argument_error: Some(reading::argument_error),
    options_level: Some(reading::level_of),
    ..READ_STREAM
};

/// Subcommands of `XINFO` and `XGROUP`, whose key follows the subcommand.
const INFO: Spec = Spec { first_key: 2, last_key: 2, ..READ_STREAM };
const GROUP: Spec = Spec {
    arity: 5,
    flag_list: &[Flag::Write],
    first_key: 2,
    last_key: 2,
    categories: &[Category::Write, Category::Stream, Category::Slow],
    ..CHANGE
};

const HELP: Spec = Spec {
    arity: 2,
    flag_list: &[Flag::Loading, Flag::Stale],
    categories: &[Category::Stream, Category::Slow],
    summary: "Lists the subcommands.",
    since: "5.0.0",
    family: Family::Stream,
    level: 1,
    ..NODE
};

const CONTAINER: Spec = Spec {
    arity: -2,
    flag_list: &[],
    categories: &[Category::Slow],
    syntax: "subcommand [argument ...]",
    complexity: "Depends on the subcommand",
    ..HELP
};

const GROUP_COMMANDS: &[Spec] = &[
    Spec {
        name: "xgroup|create",
        arity: -5,
        flag_list: &[Flag::Write, Flag::DenyOom],
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Insert],
        summary: "Creates a consumer group that reads the entries after an ID.",
        syntax: "key group id|$ [MKSTREAM] [ENTRIESREAD entries-read]",
        run: Run::Write(group::create),
        events: Events::Stream("xgroup-create"),
        ..GROUP
    },
    Spec {
        name: "xgroup|createconsumer",
        flag_list: &[Flag::Write, Flag::DenyOom],
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Insert],
        summary: "Adds a consumer to a consumer group.",
        syntax: "key group consumer",
        since: "6.2.0",
        run: Run::Write(group::createconsumer),
        events: Events::Stream("xgroup-createconsumer"),
        ..GROUP
    },
    Spec {
        name: "xgroup|delconsumer",
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Delete],
        summary: "Removes a consumer and its pending entries, and returns the number of entries.",
        syntax: "key group consumer",
        complexity: "O(N) in the number of its pending entries",
        run: Run::Write(group::delconsumer),
        events: Events::Stream("xgroup-delconsumer"),
        ..GROUP
    },
    Spec {
        name: "xgroup|destroy",
        arity: 4,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Delete],
        summary: "Deletes a consumer group.",
        syntax: "key group",
        run: Run::Write(group::destroy),
        events: Events::Stream("xgroup-destroy"),
        ..GROUP
    },
    Spec { name: "xgroup|help", route: Route::Local(Local::Help), ..HELP },
    Spec {
        name: "xgroup|setid",
        arity: -5,
        summary: "Sets the ID after which a consumer group continues reading.",
        syntax: "key group id|$ [ENTRIESREAD entries-read]",
        run: Run::Write(group::setid),
        events: Events::Reported,
        ..GROUP
    },
];

const INFO_COMMANDS: &[Spec] = &[
    Spec {
        name: "xinfo|consumers",
        arity: 4,
        tips: &["nondeterministic_output"],
        summary: "Describes the consumers in a consumer group.",
        syntax: "key group",
        complexity: "O(N) in the number of consumers",
        run: Run::Read(info::consumers),
        ..INFO
    },
    Spec {
        name: "xinfo|groups",
        arity: 3,
        summary: "Describes the consumer groups of a stream.",
        complexity: "O(N) in the number of groups",
        run: Run::Read(info::groups),
        ..INFO
    },
    Spec { name: "xinfo|help", route: Route::Local(Local::Help), ..HELP },
    Spec {
        name: "xinfo|stream",
        arity: -3,
        summary: "Describes a stream.",
        syntax: "key [FULL [COUNT count]]",
        difference: "The radix tree statistics are what Redis would report for short entries.",
        run: Run::Read(info::stream),
        ..INFO
    },
];

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "xack",
        arity: -4,
        summary: "Acknowledges entries for a consumer group and returns how many were pending.",
        syntax: "key group id [id ...]",
        complexity: "O(log N) for each id",
        run: Run::Write(stream::group::xack),
        shipping: Shipping::Command,
        ..CHANGE
    },
    Spec {
        name: "xackdel",
        arity: -6,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Update, KeyFlag::Delete],
        summary: "Acknowledges entries for a consumer group and removes them from the stream.",
        syntax: "key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
        run: Run::Write(deleting::xackdel),
        ..DELETE
    },
    Spec {
        name: "xadd",
        arity: -5,
        flag_list: &[Flag::Write, Flag::DenyOom, Flag::Fast],
        tips: &["nondeterministic_output"],
        summary: "Adds an entry to the end of a stream and returns its ID.",
        syntax: "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [IDMPAUTO producer-id | \
                 IDMP producer-id idempotent-id] [MAXLEN|MINID [=|~] threshold [LIMIT count]] \
                 *|id field value [field value ...]",
        options_level: Some(stream::level_of_xadd),
        complexity: "O(log N), and O(N) in the entries that are trimmed",
        difference: "For trimming, see `XTRIM`. `IDMPAUTO` hashes fields differently from Redis, \
                     so it misses a duplicate of a message that a Redis has recorded. A duplicate \
                     counts as a change for `WATCH`. Later idempotent messages free the memory of \
                     expired IDs.",
        run: Run::Write(stream::xadd),
        effect: Effect::Append,
        role: Role::StreamTrim,
        events: Events::Reported,
        shipping: Shipping::WithId(id_position),
        ..CHANGE
    },
    Spec {
        name: "xautoclaim",
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Delete],
        summary: "Transfers idle pending entries to a consumer, one page at a time.",
        syntax: "key group consumer min-idle-time start [COUNT count] [JUSTID]",
        since: "6.2.0",
        has_long_reply: Some(|_| true),
        run: Run::Write(claiming::xautoclaim),
        events: Events::NewConsumer,
        ..CLAIM
    },
    Spec {
        name: "xcfgset",
        arity: -2,
        summary: "Sets how long, and how many, idempotent IDs a stream remembers per producer.",
        syntax: "key [IDMP-DURATION duration] [IDMP-MAXSIZE maxsize]",
        since: "8.6.0",
        level: 2,
        run: Run::Write(idempotence::xcfgset),
        effect: Effect::Producers,
        ..CHANGE
    },
    Spec {
        name: "xclaim",
        summary: "Transfers the given pending entries to another consumer.",
        syntax: "key group consumer min-idle-time id [id ...] [IDLE ms] [TIME \
                 unix-time-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]",
        has_long_reply: Some(|_| true),
        run: Run::Write(claiming::xclaim),
        events: Events::NewConsumer,
        ..CLAIM
    },
    Spec {
        name: "xdel",
        arity: -3,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Delete],
        summary: "Removes entries from a stream and returns the number removed.",
        syntax: "key id [id ...]",
        complexity: "O(log N) for each id",
        run: Run::Write(deleting::xdel),
        events: Events::Stream("xdel"),
        shipping: Shipping::Command,
        ..CHANGE
    },
    Spec {
        name: "xdelex",
        arity: -5,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Delete],
        summary: "Removes entries from a stream, with regard to its consumer groups.",
        syntax: "key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]",
        run: Run::Write(deleting::xdelex),
        ..DELETE
    },
    Spec {
        name: "xgroup",
        summary: "Manages consumer groups.",
        subcommands: GROUP_COMMANDS,
        ..CONTAINER
    },
    Spec {
        name: "xidmprecord",
        arity: 5,
        flag_list: &[Flag::Write, Flag::DenyOom, Flag::Fast],
        summary: "Records the producer and the idempotent ID of an existing entry.",
        syntax: "key producer-id idempotent-id id",
        since: "8.6.2",
        level: 2,
        complexity: "O(log N)",
        run: Run::Write(idempotence::xidmprecord),
        effect: Effect::Producers,
        ..CHANGE
    },
    Spec {
        name: "xinfo",
        summary: "Inspects a stream, its consumer groups and their consumers.",
        subcommands: INFO_COMMANDS,
        ..CONTAINER
    },
    Spec {
        name: "xlen",
        flag_list: &[Flag::ReadOnly, Flag::Fast],
        key_flag_list: &[KeyFlag::ReadOnly],
        categories: &[Category::Read, Category::Stream, Category::Fast],
        summary: "Counts the entries of a stream.",
        run: Run::Read(stream::xlen),
        ..READ_STREAM
    },
    Spec {
        name: "xnack",
        arity: -7,
        summary: "Releases pending entries, so that any consumer can claim them at once.",
        syntax: "key group <SILENT | FAIL | FATAL> IDS numids id [id ...] [RETRYCOUNT count] \
                 [FORCE]",
        since: "8.8.0",
        level: 2,
        complexity: "O(log N) for each id",
        run: Run::Write(claiming::xnack),
        ..CHANGE
    },
    Spec {
        name: "xpending",
        arity: -3,
        tips: &["nondeterministic_output"],
        summary: "Reports the entries that a consumer group has received but not acknowledged.",
        syntax: "key group [[IDLE min-idle-time] start end count [consumer]]",
        complexity: "O(log N + M) for M pending entries looked at",
        replies_by_protocol: true,
        run: Run::Read(stream::group::xpending),
        ..READ_STREAM
    },
    Spec {
        name: "xrange",
        summary: "Returns the stream entries between two IDs.",
        syntax: "key start end [COUNT count]",
        run: Run::Read(reading::xrange),
        ..READ_RANGE
    },
    Spec {
        name: "xread",
        summary: "Returns each stream's entries after a given ID, optionally blocking for new \
                  ones.",
        syntax: "[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]",
        run: Run::Read(reading::xread),
        role: Role::StreamRead,
        ..READ_MANY
    },
    Spec {
        name: "xreadgroup",
        arity: -7,
        flag_list: &[Flag::Write, Flag::Blocking, Flag::MovableKeys],
        further_keys: FurtherKeys::Streams(4),
        categories: &[Category::Write, Category::Stream, Category::Slow, Category::Blocking],
        summary: "Returns a consumer group's undelivered entries to a consumer, optionally \
                  blocking for new ones, or returns the consumer's pending entries.",
        syntax: "GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] \
                 [NOACK] STREAMS key [key ...] id [id ...]",
        difference: "Fails if the entries exceed 544 MiB, so use `COUNT`; streams of other shards \
                     still deliver theirs. A cross-shard script, or a cross-shard transaction with \
                     other keys, copies the entire streams outside the shard that runs it. `CLAIM` \
                     examines the `COUNT` idlest pending entries, but at least 100,000, and orders \
                     those of one millisecond by ID. A group's first `CLAIM` visits all its \
                     pending entries.",
        has_long_reply: Some(|_| true),
        effect: Effect::Stream,
        run: Run::Write(reading::xreadgroup),
        role: Role::GroupRead,
        events: Events::NewConsumer,
        ..READ_MANY
    },
    Spec {
        name: "xrevrange",
        summary: "Returns the stream entries between two IDs, newest first.",
        syntax: "key end start [COUNT count]",
        run: Run::Read(reading::xrevrange),
        ..READ_RANGE
    },
    Spec {
        name: "xsetid",
        arity: -3,
        flag_list: &[Flag::Write, Flag::DenyOom, Flag::Fast],
        summary: "Sets a stream's last ID; new entries must have a greater ID.",
        syntax: "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
        run: Run::Write(stream::xsetid),
        events: Events::Reported,
        ..CHANGE
    },
    Spec {
        name: "xsetstate",
        arity: -5,
        flag_list: &[Flag::Write, Flag::DenyOom, Flag::Fast],
        summary: "Sets a part of a stream's consumer groups or producers, for a restore.",
        syntax: "key <CONSUMER group consumer seen-time active-time | PENDING group consumer id \
                 delivery-time count | RELEASED group id count | RECORD producer-id idempotent-id \
                 id | MESSAGES added duplicates>",
        since: "",
        level: 6,
        complexity: "O(log N)",
        difference: "Not in Redis. Restores, imports and `flotilla changes` use this command for \
                     consumers' times, and for the state of `XNACK` and `XADD IDMP`.",
        run: Run::Write(state::xsetstate),
        ..CHANGE
    },
    Spec {
        name: "xtrim",
        arity: -4,
        flag_list: &[Flag::Write],
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Delete],
        categories: &[Category::Write, Category::Stream, Category::Slow],
        tips: &["nondeterministic_output"],
        summary: "Removes the oldest entries from a stream and returns the number removed.",
        syntax: "key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]",
        options_level: Some(stream::level_of_xtrim),
        complexity: "O(N) in the entries removed, or in those left if they are fewer",
        difference: "With `~`, entries are trimmed in blocks of `stream-node-max-entries` \
                     (100 in scripts) and of about 4 KiB. A block may \
                     end at another entry than in Redis. \
                     `ACKED` may remove more than Redis, which can stop at the end of a block.",
        run: Run::Write(stream::xtrim),
        role: Role::StreamTrim,
        events: Events::Stream("xtrim"),
        shipping: Shipping::Command,
        ..CHANGE
    },
];
