//! The rows of the commands of time series. `since` is the version of RedisTimeSeries.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.

use flotilla_series::request::Verb;

use super::{reads, rules, selections, writes};
use crate::command::{
    Category, Combine, Effect, Event, Events, Family, Flag, KeyFlag, Merge, Partners, Role, Route,
    Run, Spec,
};
use crate::commands::{NODE, READ, has_word};
use crate::level::Gate;

const READ_SERIES: Spec = Spec {
    arity: -2,
    flag_list: &[Flag::ReadOnly],
    family: Family::TimeSeries,
    level: Gate::ModuleTypes.level(),
    categories: &[Category::Read, Category::TimeSeries, Category::Slow],
    since: "1.0.0",
    replies_by_protocol: true,
    partners: Partners::Read(|args| has_word(args, 2, "latest")),
    ..READ
};

const WRITE_SERIES: Spec = Spec {
    flag_list: &[Flag::Write, Flag::DenyOom],
    key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update],
    categories: &[Category::Write, Category::TimeSeries, Category::Slow],
    replies_by_protocol: false,
    partners: Partners::None,
    ..READ_SERIES
};

/// A write of samples, which may change the destinations of rules.
const WRITE_SAMPLES: Spec = Spec {
    effect: Effect::Reported,
    complexity: "O(R) in the number of rules; an earlier sample also costs its chunk and buckets",
    partners: Partners::Write(writes::add_needs_partners),
    events: Events::Each(Event::Change("ts.add")),
    ..WRITE_SERIES
};

const INCREMENT: Spec = Spec {
    arity: -3,
    syntax: "key value [TIMESTAMP timestamp] [RETENTION retention] [ENCODING encoding] \
        [CHUNK_SIZE size] [DUPLICATE_POLICY policy] [IGNORE maxTimeDiff maxValDiff] \
        [LABELS label value [label value ...]]",
    difference: "Refuses a negative timestamp, and creates no series after an error.",
    partners: Partners::Write(writes::increment_needs_partners),
    ..WRITE_SAMPLES
};

const RANGE: Spec = Spec {
    arity: -4,
    syntax: "key fromTimestamp toTimestamp [LATEST] [FILTER_BY_TS timestamp [timestamp ...]] \
        [FILTER_BY_VALUE min max] [COUNT count] [ALIGN align] \
        [AGGREGATION aggregator bucketDuration [BUCKETTIMESTAMP bt] [EMPTY]]",
    complexity: "O(N) in the number of samples in the range",
    ..READ_SERIES
};

/// A read of the series with certain labels, in all shards.
const SELECT: Spec = Spec {
    flag_list: READ_SERIES.flag_list,
    family: READ_SERIES.family,
    level: READ_SERIES.level,
    categories: READ_SERIES.categories,
    since: READ_SERIES.since,
    replies_by_protocol: true,
    route: Route::EveryShard(Merge::Series),
    partners: Partners::Read(|args| has_word(args, 1, "latest")),
    complexity: "O(N) in the number of series that pass the rarest condition",
    run: Run::Read(selections::select),
    ..NODE
};

const SELECT_RANGE: Spec = Spec {
    arity: -4,
    syntax: "fromTimestamp toTimestamp [LATEST] [FILTER_BY_TS timestamp [timestamp ...]] \
        [FILTER_BY_VALUE min max] [WITHLABELS | SELECTED_LABELS label [label ...]] [COUNT count] \
        [ALIGN align] [AGGREGATION aggregator bucketDuration [BUCKETTIMESTAMP bt] [EMPTY]] \
        FILTER filter [filter ...] [GROUPBY label REDUCE reducer]",
    complexity: "O(N) in the number of series that pass the rarest condition, and of samples",
    ..SELECT
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "ts.add",
        arity: -4,
        summary: "Adds a sample, and creates the series if needed.",
        syntax: "key timestamp value [RETENTION retention] [ENCODING encoding] [CHUNK_SIZE size] \
            [DUPLICATE_POLICY policy] [ON_DUPLICATE policy] [IGNORE maxTimeDiff maxValDiff] \
            [LABELS label value [label value ...]]",
        difference: "Refuses a value with other text behind the number.",
        run: Run::Write(writes::add),
        ..WRITE_SAMPLES
    },
    Spec {
        name: "ts.alter",
        summary: "Changes the settings or the labels of a series.",
        syntax: "key [RETENTION retention] [CHUNK_SIZE size] [DUPLICATE_POLICY policy] \
            [IGNORE maxTimeDiff maxValDiff] [LABELS label value [label value ...]]",
        difference: "A longer retention may bring back other old samples than in Redis.",
        run: Run::Write(writes::alter),
        events: Events::Each(Event::Change("ts.alter")),
        ..WRITE_SERIES
    },
    Spec {
        name: "ts.create",
        summary: "Creates a series.",
        syntax: "key [RETENTION retention] [ENCODING encoding] [CHUNK_SIZE size] \
            [DUPLICATE_POLICY policy] [IGNORE maxTimeDiff maxValDiff] \
            [LABELS label value [label value ...]]",
        difference: "Only records `ENCODING` and `CHUNK_SIZE`: all chunks are compressed, and \
            grow up to 4 KiB.",
        run: Run::Write(writes::create),
        events: Events::Each(Event::Change("ts.create")),
        ..WRITE_SERIES
    },
    Spec {
        name: "ts.createrule",
        arity: -6,
        last_key: 2,
        summary: "Compacts the future samples of a series into another series.",
        syntax: "sourcekey destkey AGGREGATION aggregator bucketDuration [alignTimestamp]",
        difference: "Declares both keys. `RENAME` of either key ends the rule, and `RESTORE` of \
            both keeps it.",
        partners: Partners::Write(|_, _, _| true),
        run: Run::Write(rules::create),
        events: Events::ByArguments(|_, at| {
            Event::Change(if at == 1 { "ts.createrule:src" } else { "ts.createrule:dest" })
        }),
        ..WRITE_SERIES
    },
    Spec {
        name: "ts.decrby",
        summary: "Subtracts from the last value, as a new sample or in place.",
        run: Run::Write(writes::decrease),
        events: Events::Each(Event::Change("ts.decrby")),
        ..INCREMENT
    },
    Spec {
        name: "ts.del",
        arity: 4,
        flag_list: &[Flag::Write],
        summary: "Deletes the samples of a range.",
        syntax: "key fromTimestamp toTimestamp",
        since: "1.6.0",
        complexity: "O(N) in the number of chunks in the range",
        difference: "May count other samples beyond the retention than Redis.",
        partners: Partners::Write(|series, _, _| !series.rules.is_empty()),
        run: Run::Write(writes::delete),
        events: Events::Each(Event::Change("ts.del")),
        ..WRITE_SAMPLES
    },
    Spec {
        name: "ts.deleterule",
        arity: 3,
        last_key: 2,
        flag_list: &[Flag::Write],
        summary: "Deletes a rule of compaction.",
        syntax: "sourcekey destkey",
        difference: "Declares both keys.",
        run: Run::Write(rules::delete),
        events: Events::ByArguments(|_, at| {
            Event::Change(if at == 1 { "ts.deleterule:src" } else { "ts.deleterule:dest" })
        }),
        ..WRITE_SERIES
    },
    Spec {
        name: "ts.get",
        summary: "Returns the last sample.",
        syntax: "key [LATEST]",
        run: Run::Read(reads::get),
        ..READ_SERIES
    },
    Spec {
        name: "ts.incrby",
        summary: "Adds to the last value, as a new sample or in place.",
        run: Run::Write(writes::increase),
        events: Events::Each(Event::Change("ts.incrby")),
        ..INCREMENT
    },
    Spec {
        name: "ts.info",
        summary: "Returns the settings, the rules and the size of a series.",
        syntax: "key [DEBUG]",
        difference: "`memoryUsage`, `chunkCount` and `Chunks` describe Flotilla's own chunks.",
        partners: Partners::Read(|_| true),
        run: Run::Read(reads::info),
        ..READ_SERIES
    },
    Spec {
        name: "ts.madd",
        arity: -4,
        last_key: -1,
        key_step: 3,
        combine: Some(Combine::Interleave),
        summary: "Adds samples to series that exist.",
        syntax: "key timestamp value [key timestamp value ...]",
        complexity: "O(N) in the number of samples",
        has_long_reply: Some(|_| true),
        run: Run::Write(writes::add_many),
        ..WRITE_SAMPLES
    },
    Spec {
        name: "ts.mget",
        arity: -3,
        summary: "Returns the last sample of each series with certain labels.",
        syntax: "[LATEST] [WITHLABELS | SELECTED_LABELS label [label ...]] \
            FILTER filter [filter ...]",
        role: Role::SelectSeries(Verb::Last),
        ..SELECT
    },
    Spec {
        name: "ts.mrange",
        summary: "Returns a range of each series with certain labels.",
        role: Role::SelectSeries(Verb::Range),
        ..SELECT_RANGE
    },
    Spec {
        name: "ts.mrevrange",
        summary: "Like `TS.MRANGE`, from the last sample to the first.",
        since: "1.4.0",
        role: Role::SelectSeries(Verb::ReverseRange),
        ..SELECT_RANGE
    },
    Spec {
        name: "ts.queryindex",
        arity: -2,
        summary: "Lists the series with certain labels.",
        syntax: "filter [filter ...]",
        difference: "Lists only the series of the selected database.",
        partners: Partners::None,
        role: Role::SelectSeries(Verb::Names),
        ..SELECT
    },
    Spec {
        name: "ts.range",
        summary: "Returns or aggregates the samples of a range.",
        run: Run::Read(reads::range),
        ..RANGE
    },
    Spec {
        name: "ts.revrange",
        summary: "Like `TS.RANGE`, from the last sample to the first.",
        since: "1.4.0",
        difference: "With `EMPTY`, has the buckets of the forward range. Redis overwrites some.",
        run: Run::Read(reads::reverse_range),
        ..RANGE
    },
];
