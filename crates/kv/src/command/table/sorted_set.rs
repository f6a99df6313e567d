//! The commands of sorted sets.

use super::{Cost, FurtherKeys, READ, Run, Spec, Timeout, WRITE};
use crate::execute::sorted_set::{self, blocking, combine, range};
use crate::execute::timeout;

const READ_SET: Spec = Spec {
    group: "sorted-set",
    level: 1,
    acl_categories: &["@read", "@sortedset", "@fast"],
    ..READ
};

const READ_RANGE: Spec =
    Spec { flags: &["readonly"], acl_categories: &["@read", "@sortedset", "@slow"], ..READ_SET };

/// A read of the keys that follow a key count.
const READ_MANY_SETS: Spec = Spec {
    flags: &["readonly", "movablekeys"],
    first_key: 0,
    last_key: 0,
    key_step: 0,
    further_keys: FurtherKeys::Counted(1),
    argument_error: Some(combine::numkeys_error),
    ..READ_RANGE
};

const GROW: Spec = Spec {
    group: "sorted-set",
    level: 1,
    flags: &["write", "denyoom", "fast"],
    acl_categories: &["@write", "@sortedset", "@fast"],
    ..WRITE
};

const POP: Spec =
    Spec { flags: &["write", "fast"], key_flags: &["RW", "access", "delete"], ..GROW };

const POP_MANY: Spec = Spec {
    flags: &["write", "movablekeys"],
    first_key: 0,
    last_key: 0,
    key_step: 0,
    further_keys: FurtherKeys::Counted(1),
    acl_categories: &["@write", "@sortedset", "@slow"],
    argument_error: Some(sorted_set::zmpop_error),
    ..POP
};

/// Waits for a member.
const BLOCKING_POP: Spec = Spec {
    arity: -3,
    flags: &["write", "blocking", "fast"],
    last_key: -2,
    acl_categories: &["@write", "@sortedset", "@fast", "@blocking"],
    syntax: "key [key ...] timeout",
    since: "5.0.0",
    complexity: "O(log N) in the number of members",
    replies_by_protocol: true,
    timeout: Timeout::Last,
    argument_error: Some(timeout::last_timeout_error),
    ..POP
};

const REMOVE: Spec = Spec {
    flags: &["write"],
    key_flags: &["RW", "delete"],
    acl_categories: &["@write", "@sortedset", "@slow"],
    ..GROW
};

const STORE_RANGE: Spec = Spec {
    flags: &["write", "denyoom"],
    last_key: 2,
    key_flags: &["OW", "update"],
    other_key_flags: &["RO", "access"],
    acl_categories: &["@write", "@sortedset", "@slow"],
    ..GROW
};

/// A write of a destination key from the source keys that follow a key count.
const STORE_MANY: Spec = Spec {
    flags: &["write", "denyoom", "movablekeys"],
    last_key: 1,
    further_keys: FurtherKeys::Counted(2),
    ..STORE_RANGE
};

/// The group, by name.
pub(super) const COMMANDS: &[Spec] = &[
    Spec {
        name: "bzmpop",
        arity: -5,
        flags: &["write", "blocking", "movablekeys"],
        acl_categories: &["@write", "@sortedset", "@slow", "@blocking"],
        further_keys: FurtherKeys::Counted(2),
        summary: "Takes members off as `ZMPOP`, and waits until a sorted set has some.",
        syntax: "timeout numkeys key [key ...] <MIN | MAX> [COUNT count]",
        since: "7.0.0",
        complexity: "O(M * log N) for M members taken",
        replies_by_protocol: true,
        timeout: Timeout::First,
        argument_error: Some(blocking::bzmpop_error),
        cost: Cost::Count,
        run: Run::Write(blocking::bzmpop),
        ..POP_MANY
    },
    Spec {
        name: "bzpopmax",
        summary: "Takes the highest member off the first sorted set that has one, and waits for \
                  one.",
        run: Run::Write(blocking::bzpopmax),
        ..BLOCKING_POP
    },
    Spec {
        name: "bzpopmin",
        summary: "Takes the lowest member off the first sorted set that has one, and waits for \
                  one.",
        run: Run::Write(blocking::bzpopmin),
        ..BLOCKING_POP
    },
    Spec {
        name: "zadd",
        arity: -4,
        summary: "Gives members a score, and counts the new ones.",
        syntax: "key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]",
        since: "1.2.0",
        complexity: "O(log N) for each member",
        difference: "A negative zero becomes 0, in large sets too.",
        run: Run::Write(sorted_set::zadd),
        ..GROW
    },
    Spec {
        name: "zcard",
        key_flags: &["RO"],
        summary: "Counts the members of a sorted set.",
        since: "1.2.0",
        run: Run::Read(sorted_set::zcard),
        ..READ_SET
    },
    Spec {
        name: "zcount",
        arity: 4,
        summary: "Counts the members in a range of scores.",
        syntax: "key min max",
        since: "2.0.0",
        complexity: "O(log N) in the number of members",
        run: Run::Read(range::zcount),
        ..READ_SET
    },
    Spec {
        name: "zdiff",
        arity: -3,
        summary: "Gives the members of the first set that are in no other.",
        syntax: "numkeys key [key ...] [WITHSCORES]",
        since: "6.2.0",
        complexity: "O(N * K) in the members of the first set and the number of sets",
        replies_by_protocol: true,
        cost: Cost::Values,
        run: Run::Read(combine::zdiff),
        ..READ_MANY_SETS
    },
    Spec {
        name: "zdiffstore",
        arity: -4,
        summary: "Stores the members of the first set that are in no other.",
        syntax: "destination numkeys key [key ...]",
        since: "6.2.0",
        complexity: "O(N * K) in the members of the first set and the number of sets",
        cost: Cost::Values,
        run: Run::Write(combine::zdiffstore),
        ..STORE_MANY
    },
    Spec {
        name: "zincrby",
        arity: 4,
        key_flags: &["RW", "access", "update"],
        summary: "Adds to the score of a member; no member counts as 0.",
        syntax: "key increment member",
        since: "1.2.0",
        complexity: "O(log N) in the number of members",
        run: Run::Write(sorted_set::zincrby),
        ..GROW
    },
    Spec {
        name: "zinter",
        arity: -3,
        summary: "Gives the members that are in all sets.",
        syntax: "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | \
                 MAX>] [WITHSCORES]",
        since: "6.2.0",
        complexity: "O(N * K) in the members of the smallest set and the number of sets",
        replies_by_protocol: true,
        cost: Cost::Values,
        run: Run::Read(combine::zinter),
        ..READ_MANY_SETS
    },
    Spec {
        name: "zintercard",
        arity: -3,
        summary: "Counts the members that are in all sets.",
        syntax: "numkeys key [key ...] [LIMIT limit]",
        since: "7.0.0",
        complexity: "O(N * K) in the members of the smallest set and the number of sets",
        cost: Cost::Values,
        run: Run::Read(combine::zintercard),
        ..READ_MANY_SETS
    },
    Spec {
        name: "zinterstore",
        arity: -4,
        summary: "Stores the members that are in all sets.",
        syntax: "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM \
                 | MIN | MAX>]",
        since: "2.0.0",
        complexity: "O(N * K) in the members of the smallest set and the number of sets",
        cost: Cost::Values,
        run: Run::Write(combine::zinterstore),
        ..STORE_MANY
    },
    Spec {
        name: "zlexcount",
        arity: 4,
        summary: "Counts the members in a range of members, where all have one score.",
        syntax: "key min max",
        since: "2.8.9",
        complexity: "O(log N) in the number of members",
        run: Run::Read(range::zlexcount),
        ..READ_SET
    },
    Spec {
        name: "zmpop",
        arity: -4,
        summary: "Takes the lowest or highest members off the first sorted set that has some.",
        syntax: "numkeys key [key ...] <MIN | MAX> [COUNT count]",
        since: "7.0.0",
        complexity: "O(M * log N) for M members taken",
        replies_by_protocol: true,
        cost: Cost::Count,
        run: Run::Write(sorted_set::zmpop),
        ..POP_MANY
    },
    Spec {
        name: "zmscore",
        arity: -3,
        summary: "Gives the scores of members.",
        syntax: "key member [member ...]",
        since: "6.2.0",
        complexity: "O(N) in the number of members named",
        run: Run::Read(sorted_set::zmscore),
        ..READ_SET
    },
    Spec {
        name: "zpopmax",
        arity: -2,
        summary: "Takes the highest members off a sorted set.",
        syntax: "key [count]",
        since: "5.0.0",
        complexity: "O(M * log N) for M members taken",
        replies_by_protocol: true,
        cost: Cost::Count,
        run: Run::Write(sorted_set::zpopmax),
        ..POP
    },
    Spec {
        name: "zpopmin",
        arity: -2,
        summary: "Takes the lowest members off a sorted set.",
        syntax: "key [count]",
        since: "5.0.0",
        complexity: "O(M * log N) for M members taken",
        replies_by_protocol: true,
        cost: Cost::Count,
        run: Run::Write(sorted_set::zpopmin),
        ..POP
    },
    Spec {
        name: "zrandmember",
        arity: -2,
        tips: &["nondeterministic_output"],
        summary: "Gives random members of a sorted set.",
        syntax: "key [count [WITHSCORES]]",
        since: "6.2.0",
        complexity: "O(M * log N) for M members given",
        replies_by_protocol: true,
        cost: Cost::Values,
        run: Run::Read(sorted_set::zrandmember),
        ..READ_RANGE
    },
    Spec {
        name: "zrange",
        arity: -4,
        summary: "Gives the members in a range of ranks, scores or members.",
        syntax: "key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        since: "1.2.0",
        complexity: "O(log N + M) for M members given",
        difference: "With a negative offset `LIMIT` gives nothing, from large sets too.",
        replies_by_protocol: true,
        cost: Cost::Values,
        run: Run::Read(range::zrange),
        ..READ_RANGE
    },
    Spec {
        name: "zrangebylex",
        arity: -4,
        summary: "Gives the members in a range of members, where all have one score.",
        syntax: "key min max [LIMIT offset count]",
        since: "2.8.9",
        complexity: "O(log N + M) for M members given",
        difference: "With a negative offset `LIMIT` gives nothing, from large sets too.",
        cost: Cost::Values,
        run: Run::Read(range::zrangebylex),
        ..READ_RANGE
    },
    Spec {
        name: "zrangebyscore",
        arity: -4,
        summary: "Gives the members in a range of scores.",
        syntax: "key min max [WITHSCORES] [LIMIT offset count]",
        since: "1.0.5",
        complexity: "O(log N + M) for M members given",
        difference: "With a negative offset `LIMIT` gives nothing, from large sets too.",
        replies_by_protocol: true,
        cost: Cost::Values,
        run: Run::Read(range::zrangebyscore),
        ..READ_RANGE
    },
    Spec {
        name: "zrangestore",
        arity: -5,
        summary: "Stores the members in a range of ranks, scores or members.",
        syntax: "dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]",
        since: "6.2.0",
        complexity: "O(log N + M) for M members stored",
        difference: "With a negative offset `LIMIT` gives nothing, from large sets too.",
        cost: Cost::Values,
        run: Run::Write(range::zrangestore),
        ..STORE_RANGE
    },
    Spec {
        name: "zrank",
        arity: -3,
        summary: "Gives the rank of a member, counted from the lowest score.",
        syntax: "key member [WITHSCORE]",
        since: "2.0.0",
        complexity: "O(log N) in the number of members",
        replies_by_protocol: true,
        run: Run::Read(sorted_set::zrank),
        ..READ_SET
    },
    Spec {
        name: "zrem",
        arity: -3,
        flags: &["write", "fast"],
        acl_categories: &["@write", "@sortedset", "@fast"],
        summary: "Removes members, and counts those that were there.",
        syntax: "key member [member ...]",
        since: "1.2.0",
        complexity: "O(log N) for each member",
        run: Run::Write(sorted_set::zrem),
        ..REMOVE
    },
    Spec {
        name: "zremrangebylex",
        arity: 4,
        summary: "Removes the members in a range of members, where all have one score.",
        syntax: "key min max",
        since: "2.8.9",
        complexity: "O(log N + M) for M members removed",
        cost: Cost::Values,
        run: Run::Write(range::zremrangebylex),
        ..REMOVE
    },
    Spec {
        name: "zremrangebyrank",
        arity: 4,
        summary: "Removes the members in a range of ranks.",
        syntax: "key start stop",
        since: "2.0.0",
        complexity: "O(log N + M) for M members removed",
        cost: Cost::Values,
        run: Run::Write(range::zremrangebyrank),
        ..REMOVE
    },
    Spec {
        name: "zremrangebyscore",
        arity: 4,
        summary: "Removes the members in a range of scores.",
        syntax: "key min max",
        since: "1.2.0",
        complexity: "O(log N + M) for M members removed",
        cost: Cost::Values,
        run: Run::Write(range::zremrangebyscore),
        ..REMOVE
    },
    Spec {
        name: "zrevrange",
        arity: -4,
        summary: "Gives the members in a range of ranks, the highest score first.",
        syntax: "key start stop [WITHSCORES]",
        since: "1.2.0",
        complexity: "O(log N + M) for M members given",
        replies_by_protocol: true,
        cost: Cost::Values,
        run: Run::Read(range::zrevrange),
        ..READ_RANGE
    },
    Spec {
        name: "zrevrangebylex",
        arity: -4,
        summary: "Gives the members in a range of members, the last one first.",
        syntax: "key max min [LIMIT offset count]",
        since: "2.8.9",
        complexity: "O(log N + M) for M members given",
        difference: "With a negative offset `LIMIT` gives nothing, from large sets too.",
        cost: Cost::Values,
        run: Run::Read(range::zrevrangebylex),
        ..READ_RANGE
    },
    Spec {
        name: "zrevrangebyscore",
        arity: -4,
        summary: "Gives the members in a range of scores, the highest first.",
        syntax: "key max min [WITHSCORES] [LIMIT offset count]",
        since: "2.2.0",
        complexity: "O(log N + M) for M members given",
        difference: "With a negative offset `LIMIT` gives nothing, from large sets too.",
        replies_by_protocol: true,
        cost: Cost::Values,
        run: Run::Read(range::zrevrangebyscore),
        ..READ_RANGE
    },
    Spec {
        name: "zrevrank",
        arity: -3,
        summary: "Gives the rank of a member, counted from the highest score.",
        syntax: "key member [WITHSCORE]",
        since: "2.0.0",
        complexity: "O(log N) in the number of members",
        replies_by_protocol: true,
        run: Run::Read(sorted_set::zrevrank),
        ..READ_SET
    },
    Spec {
        name: "zscan",
        arity: -3,
        tips: &["nondeterministic_output"],
        summary: "Gives members and scores page by page.",
        syntax: "key cursor [MATCH pattern] [COUNT count]",
        since: "2.8.0",
        complexity: "O(1) a call, O(N) in the number of members for all pages",
        difference: "Scores are as `ZSCORE` gives them, from large sets too.",
        run: Run::Read(sorted_set::zscan),
        ..READ_RANGE
    },
    Spec {
        name: "zscore",
        arity: 3,
        summary: "Gives the score of a member.",
        syntax: "key member",
        since: "1.2.0",
        run: Run::Read(sorted_set::zscore),
        ..READ_SET
    },
    Spec {
        name: "zunion",
        arity: -3,
        summary: "Gives the members of all sets.",
        syntax: "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | \
                 MAX>] [WITHSCORES]",
        since: "6.2.0",
        complexity: "O(N * log N) in the number of members",
        replies_by_protocol: true,
        cost: Cost::Values,
        run: Run::Read(combine::zunion),
        ..READ_MANY_SETS
    },
    Spec {
        name: "zunionstore",
        arity: -4,
        summary: "Stores the members of all sets.",
        syntax: "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM \
                 | MIN | MAX>]",
        since: "2.0.0",
        complexity: "O(N * log N) in the number of members",
        cost: Cost::Values,
        run: Run::Write(combine::zunionstore),
        ..STORE_MANY
    },
];
