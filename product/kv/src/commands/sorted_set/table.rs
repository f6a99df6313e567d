//! The rows of the commands of sorted sets.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.
//!
//! `effect` says how a Redis replica repeats a write. By default the replica gets the command
//! itself. With `Effect::Ranks` it gets the removed range of ranks, and with `Effect::Value` the
//! whole result.
//!
//! `shipping` concerns a script that locks all shards: it says in which form a shard may repeat the
//! write, so that a large set need not be fetched.

use super::{blocking, combine, range};
use crate::args::Args;
use crate::command::{
    Category, Effect, Event, Events, Family, Flag, FurtherKeys, KeyFlag, Role, Run, Shipping, Spec,
    Timeout,
};
use crate::commands::{READ, WRITE, sorted_set};
use crate::execute::timeout;
use crate::parse::double::parse_double;

const READ_SET: Spec = Spec {
    family: Family::SortedSet,
    level: 1,
    categories: &[Category::Read, Category::SortedSet, Category::Fast],
    ..READ
};

/// A read whose work grows with the number of members in its reply.
const READ_RANGE: Spec = Spec {
    flag_list: &[Flag::ReadOnly],
    categories: &[Category::Read, Category::SortedSet, Category::Slow],
    ..READ_SET
};

/// A read of the keys that follow a key count.
const READ_MANY_SETS: Spec = Spec {
    flag_list: &[Flag::ReadOnly, Flag::MovableKeys],
    first_key: 0,
    last_key: 0,
    key_step: 0,
    further_keys: FurtherKeys::Counted(1),
    argument_error: Some(combine::numkeys_error),
    ..READ_RANGE
};

/// A write that may add members, and is refused when memory is short.
const GROW: Spec = Spec {
    family: Family::SortedSet,
    level: 1,
    flag_list: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    categories: &[Category::Write, Category::SortedSet, Category::Fast],
    ..WRITE
};

const POP: Spec = Spec {
    flag_list: &[Flag::Write, Flag::Fast],
    key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Delete],
    ..GROW
};

/// A pop from the first of the keys that follow a key count.
const POP_MANY: Spec = Spec {
    flag_list: &[Flag::Write, Flag::MovableKeys],
    first_key: 0,
    last_key: 0,
    key_step: 0,
    further_keys: FurtherKeys::Counted(1),
    categories: &[Category::Write, Category::SortedSet, Category::Slow],
    argument_error: Some(sorted_set::zmpop_error),
    ..POP
};

/// Waits for a member.
const BLOCKING_POP: Spec = Spec {
    arity: -3,
    flag_list: &[Flag::Write, Flag::Blocking, Flag::Fast],
    last_key: -2,
    categories: &[Category::Write, Category::SortedSet, Category::Fast, Category::Blocking],
    syntax: "key [key ...] timeout",
    since: "5.0.0",
    complexity: "O(log N) in the number of members",
    replies_by_protocol: true,
    timeout: Timeout::Last,
    argument_error: Some(timeout::last_timeout_error),
    ..POP
};

const REMOVE: Spec = Spec {
    flag_list: &[Flag::Write],
    key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Delete],
    categories: &[Category::Write, Category::SortedSet, Category::Slow],
    ..GROW
};

/// A write of the first key from the source in the second.
const STORE_RANGE: Spec = Spec {
    flag_list: &[Flag::Write, Flag::DenyOom],
    last_key: 2,
    key_flag_list: &[KeyFlag::Overwrite, KeyFlag::Update],
    other_key_flag_list: &[KeyFlag::ReadOnly, KeyFlag::Access],
    categories: &[Category::Write, Category::SortedSet, Category::Slow],
    ..GROW
};

/// A write of a destination key from the source keys that follow a key count.
const STORE_MANY: Spec = Spec {
    flag_list: &[Flag::Write, Flag::DenyOom, Flag::MovableKeys],
    last_key: 1,
    further_keys: FurtherKeys::Counted(2),
    ..STORE_RANGE
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "bzmpop",
        arity: -5,
        flag_list: &[Flag::Write, Flag::Blocking, Flag::MovableKeys],
        categories: &[Category::Write, Category::SortedSet, Category::Slow, Category::Blocking],
        further_keys: FurtherKeys::Counted(2),
        summary: "Pops members like `ZMPOP`, blocking while all the sorted sets are empty.",
        syntax: "timeout numkeys key [key ...] <MIN | MAX> [COUNT count]",
        since: "7.0.0",
        complexity: "O(M * log N) for M members taken",
        replies_by_protocol: true,
        timeout: Timeout::First,
        argument_error: Some(blocking::bzmpop_error),
        effect: Effect::Ranks,
        run: Run::Write(blocking::bzmpop),
        events: Events::ByArguments(zmpop_event),
        role: Role::PopFirst,
        ..POP_MANY
    },
    Spec {
        name: "bzpopmax",
        summary: "Pops the highest-scoring member of the first non-empty sorted set, blocking \
                  while all are empty.",
        effect: Effect::Ranks,
        run: Run::Write(blocking::bzpopmax),
        events: Events::Each(Event::Shrink("zpopmax")),
        role: Role::PopFirst,
        ..BLOCKING_POP
    },
    Spec {
        name: "bzpopmin",
        summary: "Pops the lowest-scoring member of the first non-empty sorted set, blocking while \
                  all are empty.",
        effect: Effect::Ranks,
        run: Run::Write(blocking::bzpopmin),
        events: Events::Each(Event::Shrink("zpopmin")),
        role: Role::PopFirst,
        ..BLOCKING_POP
    },
    Spec {
        name: "zadd",
        arity: -4,
        summary: "Sets the scores of sorted set members and returns the number of new members.",
        syntax: "key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]",
        since: "1.2.0",
        complexity: "O(log N) for each member",
        difference: "A score of -0 is stored as 0, even in large sorted sets.",
        run: Run::Write(sorted_set::zadd),
        events: Events::ByArguments(zadd_event),
        shipping: Shipping::Command,
        ..GROW
    },
    Spec {
        name: "zcard",
        key_flag_list: &[KeyFlag::ReadOnly],
        summary: "Counts the members of a sorted set.",
        since: "1.2.0",
        run: Run::Read(sorted_set::zcard),
        ..READ_SET
    },
    Spec {
        name: "zcount",
        arity: 4,
        summary: "Counts the members in a score range.",
        syntax: "key min max",
        since: "2.0.0",
        complexity: "O(log N) in the number of members",
        run: Run::Read(range::zcount),
        ..READ_SET
    },
    Spec {
        name: "zdiff",
        arity: -3,
        summary: "Returns the members of the first sorted set that are in none of the others.",
        syntax: "numkeys key [key ...] [WITHSCORES]",
        since: "6.2.0",
        complexity: "O(N * K) in the members of the first set and the number of sets",
        replies_by_protocol: true,
        run: Run::Read(combine::zdiff),
        ..READ_MANY_SETS
    },
    Spec {
        name: "zdiffstore",
        arity: -4,
        summary: "Stores the members of the first sorted set that are in none of the others.",
        syntax: "destination numkeys key [key ...]",
        since: "6.2.0",
        complexity: "O(N * K) in the members of the first set and the number of sets",
        run: Run::Write(combine::zdiffstore),
        events: Events::Destination(1, "zdiffstore"),
        ..STORE_MANY
    },
    Spec {
        name: "zincrby",
        arity: 4,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update],
        summary: "Adds a number to a member's score; a missing member counts as 0.",
        syntax: "key increment member",
        since: "1.2.0",
        complexity: "O(log N) in the number of members",
        run: Run::Write(sorted_set::zincrby),
        events: Events::Each(Event::Change("zincr")),
        shipping: Shipping::Command,
        ..GROW
    },
    Spec {
        name: "zinter",
        arity: -3,
        summary: "Returns the intersection of sorted sets.",
        syntax: "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | \
                 MAX | COUNT>] [WITHSCORES]",
        options_level: Some(combine::level_of::<1>),
        since: "6.2.0",
        complexity: "O(N * K) in the members of the smallest set and the number of sets",
        replies_by_protocol: true,
        run: Run::Read(combine::zinter),
        ..READ_MANY_SETS
    },
    Spec {
        name: "zintercard",
        arity: -3,
        summary: "Counts the members in the intersection of sorted sets.",
        syntax: "numkeys key [key ...] [LIMIT limit]",
        since: "7.0.0",
        complexity: "O(N * K) in the members of the smallest set and the number of sets",
        run: Run::Read(combine::zintercard),
        ..READ_MANY_SETS
    },
    Spec {
        name: "zinterstore",
        arity: -4,
        summary: "Stores the intersection of sorted sets.",
        syntax: "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM \
                 | MIN | MAX | COUNT>]",
        options_level: Some(combine::level_of::<2>),
        since: "2.0.0",
        complexity: "O(N * K) in the members of the smallest set and the number of sets",
        effect: Effect::Value,
        run: Run::Write(combine::zinterstore),
        events: Events::Destination(1, "zinterstore"),
        ..STORE_MANY
    },
    Spec {
        name: "zlexcount",
        arity: 4,
        summary: "Counts the members in a lexicographic range; all scores must be equal.",
        syntax: "key min max",
        since: "2.8.9",
        complexity: "O(log N) in the number of members",
        run: Run::Read(range::zlexcount),
        ..READ_SET
    },
    Spec {
        name: "zmpop",
        arity: -4,
        summary: "Pops the lowest- or highest-scoring members of the first non-empty sorted set.",
        syntax: "numkeys key [key ...] <MIN | MAX> [COUNT count]",
        since: "7.0.0",
        complexity: "O(M * log N) for M members taken",
        replies_by_protocol: true,
        effect: Effect::Ranks,
        run: Run::Write(sorted_set::zmpop),
        events: Events::ByArguments(zmpop_event),
        role: Role::PopFirst,
        ..POP_MANY
    },
    Spec {
        name: "zmscore",
        arity: -3,
        summary: "Returns the scores of several members.",
        syntax: "key member [member ...]",
        since: "6.2.0",
        complexity: "O(N) in the number of members named",
        run: Run::Read(sorted_set::zmscore),
        ..READ_SET
    },
    Spec {
        name: "zpopmax",
        arity: -2,
        summary: "Removes and returns the highest-scoring members of a sorted set.",
        syntax: "key [count]",
        since: "5.0.0",
        complexity: "O(M * log N) for M members taken",
        replies_by_protocol: true,
        run: Run::Write(sorted_set::zpopmax),
        events: Events::Each(Event::Shrink("zpopmax")),
        shipping: Shipping::Trim(&[b"ZREMRANGEBYRANK", b"-1", b"-1"]),
        ..POP
    },
    Spec {
        name: "zpopmin",
        arity: -2,
        summary: "Removes and returns the lowest-scoring members of a sorted set.",
        syntax: "key [count]",
        since: "5.0.0",
        complexity: "O(M * log N) for M members taken",
        replies_by_protocol: true,
        run: Run::Write(sorted_set::zpopmin),
        events: Events::Each(Event::Shrink("zpopmin")),
        shipping: Shipping::Trim(&[b"ZREMRANGEBYRANK", b"0", b"0"]),
        ..POP
    },
    Spec {
        name: "zrandmember",
        arity: -2,
        tips: &["nondeterministic_output"],
        summary: "Returns random members of a sorted set.",
        syntax: "key [count [WITHSCORES]]",
        since: "6.2.0",
        complexity: "O(M * log N) for M members given",
        replies_by_protocol: true,
        run: Run::Read(sorted_set::zrandmember),
        ..READ_RANGE
    },
    Spec {
        name: "zrange",
        arity: -4,
        summary: "Returns the members in a rank, score or lexicographic range.",
        syntax: "key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        since: "1.2.0",
        complexity: "O(log N + M) for M members given",
        difference: "`LIMIT` with a negative offset selects nothing, even in large sorted sets.",
        replies_by_protocol: true,
        run: Run::Read(range::zrange),
        ..READ_RANGE
    },
    Spec {
        name: "zrangebylex",
        arity: -4,
        summary: "Returns the members in a lexicographic range; all scores must be equal.",
        syntax: "key min max [LIMIT offset count]",
        since: "2.8.9",
        complexity: "O(log N + M) for M members given",
        difference: "`LIMIT` with a negative offset selects nothing, even in large sorted sets.",
        run: Run::Read(range::zrangebylex),
        ..READ_RANGE
    },
    Spec {
        name: "zrangebyscore",
        arity: -4,
        summary: "Returns the members in a score range.",
        syntax: "key min max [WITHSCORES] [LIMIT offset count]",
        since: "1.0.5",
        complexity: "O(log N + M) for M members given",
        difference: "`LIMIT` with a negative offset selects nothing, even in large sorted sets.",
        replies_by_protocol: true,
        run: Run::Read(range::zrangebyscore),
        ..READ_RANGE
    },
    Spec {
        name: "zrangestore",
        arity: -5,
        summary: "Stores the members in a rank, score or lexicographic range.",
        syntax: "dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]",
        since: "6.2.0",
        complexity: "O(log N + M) for M members stored",
        difference: "`LIMIT` with a negative offset selects nothing, even in large sorted sets.",
        effect: Effect::Value,
        run: Run::Write(range::zrangestore),
        events: Events::Destination(1, "zrangestore"),
        ..STORE_RANGE
    },
    Spec {
        name: "zrank",
        arity: -3,
        summary: "Returns the rank of a member, counted from the lowest score.",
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
        flag_list: &[Flag::Write, Flag::Fast],
        categories: &[Category::Write, Category::SortedSet, Category::Fast],
        summary: "Removes members from a sorted set and returns the number removed.",
        syntax: "key member [member ...]",
        since: "1.2.0",
        complexity: "O(log N) for each member",
        run: Run::Write(sorted_set::zrem),
        events: Events::Each(Event::Shrink("zrem")),
        shipping: Shipping::Command,
        ..REMOVE
    },
    Spec {
        name: "zremrangebylex",
        arity: 4,
        summary: "Removes the members in a lexicographic range; all scores must be equal.",
        syntax: "key min max",
        since: "2.8.9",
        complexity: "O(log N + M) for M members removed",
        effect: Effect::Ranks,
        run: Run::Write(range::zremrangebylex),
        events: Events::Each(Event::Shrink("zremrangebylex")),
        shipping: Shipping::Command,
        ..REMOVE
    },
    Spec {
        name: "zremrangebyrank",
        arity: 4,
        summary: "Removes the members in a rank range.",
        syntax: "key start stop",
        since: "2.0.0",
        complexity: "O(log N + M) for M members removed",
        run: Run::Write(range::zremrangebyrank),
        events: Events::Each(Event::Shrink("zremrangebyrank")),
        shipping: Shipping::Command,
        ..REMOVE
    },
    Spec {
        name: "zremrangebyscore",
        arity: 4,
        summary: "Removes the members in a score range.",
        syntax: "key min max",
        since: "1.2.0",
        complexity: "O(log N + M) for M members removed",
        run: Run::Write(range::zremrangebyscore),
        events: Events::Each(Event::Shrink("zremrangebyscore")),
        shipping: Shipping::ScoreRange,
        ..REMOVE
    },
    Spec {
        name: "zrevrange",
        arity: -4,
        summary: "Returns the members in a rank range, highest score first.",
        syntax: "key start stop [WITHSCORES]",
        since: "1.2.0",
        complexity: "O(log N + M) for M members given",
        replies_by_protocol: true,
        run: Run::Read(range::zrevrange),
        ..READ_RANGE
    },
    Spec {
        name: "zrevrangebylex",
        arity: -4,
        summary: "Returns the members in a lexicographic range, in descending order.",
        syntax: "key max min [LIMIT offset count]",
        since: "2.8.9",
        complexity: "O(log N + M) for M members given",
        difference: "`LIMIT` with a negative offset selects nothing, even in large sorted sets.",
        run: Run::Read(range::zrevrangebylex),
        ..READ_RANGE
    },
    Spec {
        name: "zrevrangebyscore",
        arity: -4,
        summary: "Returns the members in a score range, highest score first.",
        syntax: "key max min [WITHSCORES] [LIMIT offset count]",
        since: "2.2.0",
        complexity: "O(log N + M) for M members given",
        difference: "`LIMIT` with a negative offset selects nothing, even in large sorted sets.",
        replies_by_protocol: true,
        run: Run::Read(range::zrevrangebyscore),
        ..READ_RANGE
    },
    Spec {
        name: "zrevrank",
        arity: -3,
        summary: "Returns the rank of a member, counted from the highest score.",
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
        summary: "Returns one page of a sorted set's members and scores, and the next cursor.",
        syntax: "key cursor [MATCH pattern] [COUNT count]",
        since: "2.8.0",
        complexity: "O(1) a call, O(N) in the number of members for all pages",
        difference: "Scores are formatted as by `ZSCORE`, even in large sorted sets.",
        run: Run::Read(sorted_set::zscan),
        ..READ_RANGE
    },
    Spec {
        name: "zscore",
        arity: 3,
        summary: "Returns the score of a member.",
        syntax: "key member",
        since: "1.2.0",
        run: Run::Read(sorted_set::zscore),
        ..READ_SET
    },
    Spec {
        name: "zunion",
        arity: -3,
        summary: "Returns the union of sorted sets.",
        syntax: "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM | MIN | \
                 MAX | COUNT>] [WITHSCORES]",
        options_level: Some(combine::level_of::<1>),
        since: "6.2.0",
        complexity: "O(N * log N) in the number of members",
        replies_by_protocol: true,
        run: Run::Read(combine::zunion),
        ..READ_MANY_SETS
    },
    Spec {
        name: "zunionstore",
        arity: -4,
        summary: "Stores the union of sorted sets.",
        syntax: "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <SUM \
                 | MIN | MAX | COUNT>]",
        options_level: Some(combine::level_of::<2>),
        since: "2.0.0",
        complexity: "O(N * log N) in the number of members",
        effect: Effect::Value,
        run: Run::Write(combine::zunionstore),
        events: Events::Destination(1, "zunionstore"),
        ..STORE_MANY
    },
];

/// The keyspace event of a `ZADD`.
fn zadd_event(args: Args<'_>, _: usize) -> Event {
    // A member may have the name of an option, so only the words before the first score count.
    let mut options = args.iter().skip(2).take_while(|word| parse_double(word).is_none());
    let increments = options.any(|word| word.eq_ignore_ascii_case(b"incr"));
    Event::Change(if increments { "zincr" } else { "zadd" })
}

/// The keyspace event of a `ZMPOP` or `BZMPOP`.
fn zmpop_event(args: Args<'_>, _: usize) -> Event {
    // A key may have the name of a side, so the last such word counts.
    let is_min = |word: &[u8]| word.eq_ignore_ascii_case(b"min");
    let sides = args.iter().filter(|word| is_min(word) || word.eq_ignore_ascii_case(b"max"));
    Event::Shrink(if sides.last().is_some_and(is_min) { "zpopmin" } else { "zpopmax" })
}
