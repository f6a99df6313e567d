//! The rows of the commands on Bloom filters. `since` is the version of RedisBloom.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.

use flotilla_filters::Bloom;

use crate::command::{Category, Family, Flag, KeyFlag, Run, Shipping, Spec};
use crate::commands::{READ, bloom, filters};
use crate::level::Gate;

const READ_FILTER: Spec = Spec {
    family: Family::Bloom,
    level: Gate::ModuleTypes.level(),
    categories: &[Category::Read, Category::Bloom, Category::Slow],
    since: "1.0.0",
    has_long_reply: Some(|_| false),
    ..READ
};

/// A read of the item behind the key.
const READ_ITEM: Spec = Spec { arity: 3, syntax: "key item", complexity: ITEM, ..READ_FILTER };

/// A write that may create or enlarge the filter.
const GROW_FILTER: Spec = Spec {
    flag_list: &[Flag::Write, Flag::DenyOom],
    key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Access, KeyFlag::Update],
    categories: &[Category::Write, Category::Bloom, Category::Slow],
    shipping: Shipping::Command,
    ..READ_ITEM
};

const ITEM: &str = "O(N) for each item, in the number of the filter's tables";
const SIZE: &str = "O(N) in the size of the filter";

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "bf.add",
        summary: "Adds an item to a Bloom filter.",
        run: Run::Write(bloom::add),
        ..GROW_FILTER
    },
    Spec {
        name: "bf.card",
        summary: "Returns the number of items that a Bloom filter has taken as new.",
        since: "2.4.4",
        categories: &[Category::Read, Category::Bloom, Category::Fast],
        run: Run::Read(bloom::card),
        ..READ_FILTER
    },
    Spec {
        name: "bf.debug",
        summary: "Describes each table of a Bloom filter.",
        run: Run::Read(bloom::debug),
        ..READ_FILTER
    },
    Spec {
        name: "bf.exists",
        summary: "Tells whether a Bloom filter may have an item.",
        run: Run::Read(filters::exists::<Bloom>),
        ..READ_ITEM
    },
    Spec {
        name: "bf.info",
        summary: "Returns the capacity, size and counts of a Bloom filter.",
        arity: -2,
        syntax: "key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]",
        replies_by_protocol: true,
        categories: &[Category::Read, Category::Bloom, Category::Fast],
        run: Run::Read(bloom::info),
        ..READ_FILTER
    },
    Spec {
        name: "bf.insert",
        summary: "Adds items to a Bloom filter, which it may create with options.",
        arity: -4,
        syntax: "key [CAPACITY capacity] [ERROR error_rate] [EXPANSION expansion] [NOCREATE] \
            [NONSCALING] ITEMS item [item ...]",
        run: Run::Write(bloom::insert),
        ..GROW_FILTER
    },
    Spec {
        name: "bf.loadchunk",
        summary: "Restores a chunk of `BF.SCANDUMP`.",
        arity: 4,
        syntax: "key iterator data",
        complexity: SIZE,
        run: Run::Write(bloom::loadchunk),
        ..GROW_FILTER
    },
    Spec {
        name: "bf.madd",
        summary: "Adds items to a Bloom filter.",
        arity: -3,
        syntax: "key item [item ...]",
        run: Run::Write(bloom::madd),
        ..GROW_FILTER
    },
    Spec {
        name: "bf.mexists",
        summary: "Tells for each item whether a Bloom filter may have it.",
        arity: -3,
        syntax: "key item [item ...]",
        run: Run::Read(filters::mexists::<Bloom>),
        ..READ_ITEM
    },
    Spec {
        name: "bf.reserve",
        summary: "Creates an empty Bloom filter.",
        arity: -4,
        syntax: "key error_rate capacity [EXPANSION expansion] [NONSCALING]",
        complexity: SIZE,
        difference: "A table has [at most 512 MiB](filters-and-series.md#filters).",
        categories: &[Category::Write, Category::Bloom, Category::Fast],
        run: Run::Write(bloom::reserve_filter),
        ..GROW_FILTER
    },
    Spec {
        name: "bf.scandump",
        summary: "Returns the next chunk of a filter.",
        arity: 3,
        syntax: "key iterator",
        complexity: SIZE,
        has_long_reply: None,
        run: Run::Read(bloom::scandump),
        ..READ_FILTER
    },
];
