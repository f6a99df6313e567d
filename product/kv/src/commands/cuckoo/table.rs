//! The rows of the commands on cuckoo filters. `since` is the version of RedisBloom.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.

use flotilla_filters::Cuckoo;

use crate::command::{Category, Family, Flag, KeyFlag, Run, Shipping, Spec};
use crate::commands::{READ, cuckoo, filters};
use crate::level::Gate;

const READ_FILTER: Spec = Spec {
    family: Family::Cuckoo,
    level: Gate::ModuleTypes.level(),
    categories: &[Category::Read, Category::Cuckoo, Category::Slow],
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
    categories: &[Category::Write, Category::Cuckoo, Category::Slow],
    shipping: Shipping::Command,
    ..READ_ITEM
};

const ITEM: &str = "O(N) for each item, in the number of the filter's tables";
const SIZE: &str = "O(N) in the size of the filter";

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "cf.add",
        summary: "Adds an item to a cuckoo filter.",
        run: Run::Write(cuckoo::add),
        ..GROW_FILTER
    },
    Spec {
        name: "cf.addnx",
        summary: "Adds an item to a cuckoo filter, unless the filter may have it.",
        run: Run::Write(cuckoo::addnx),
        ..GROW_FILTER
    },
    Spec {
        name: "cf.compact",
        summary: "Moves the items of a cuckoo filter to its older tables.",
        arity: 2,
        flag_list: &[Flag::Write],
        syntax: "key",
        complexity: SIZE,
        difference: "Counts as a write, since it changes the filter. Fails where `CF.DEL` does \
            not compact.",
        run: Run::Write(cuckoo::compact),
        ..GROW_FILTER
    },
    Spec {
        name: "cf.count",
        summary: "Estimates how often a cuckoo filter has an item.",
        run: Run::Read(cuckoo::count),
        ..READ_ITEM
    },
    Spec {
        name: "cf.debug",
        summary: "Describes a cuckoo filter in one line.",
        run: Run::Read(cuckoo::debug),
        ..READ_FILTER
    },
    Spec {
        name: "cf.del",
        summary: "Removes one copy of an item from a cuckoo filter.",
        flag_list: &[Flag::Write, Flag::Fast],
        difference: "Does not compact a filter whose further tables are very large: from 100 MB \
            with two tables, and from 6 MB with 32.",
        run: Run::Write(cuckoo::del),
        ..GROW_FILTER
    },
    Spec {
        name: "cf.exists",
        summary: "Tells whether a cuckoo filter may have an item.",
        run: Run::Read(filters::exists::<Cuckoo>),
        ..READ_ITEM
    },
    Spec {
        name: "cf.info",
        summary: "Returns the size, counts and options of a cuckoo filter.",
        categories: &[Category::Read, Category::Cuckoo, Category::Fast],
        run: Run::Read(cuckoo::info),
        ..READ_FILTER
    },
    Spec {
        name: "cf.insert",
        summary: "Adds items to a cuckoo filter, which it may create with a capacity.",
        arity: -4,
        syntax: "key [CAPACITY capacity] [NOCREATE] ITEMS item [item ...]",
        replies_by_protocol: true,
        run: Run::Write(cuckoo::insert),
        ..GROW_FILTER
    },
    Spec {
        name: "cf.insertnx",
        summary: "Like `CF.INSERT`, but skips the items that the filter may have.",
        arity: -4,
        syntax: "key [CAPACITY capacity] [NOCREATE] ITEMS item [item ...]",
        run: Run::Write(cuckoo::insertnx),
        ..GROW_FILTER
    },
    Spec {
        name: "cf.loadchunk",
        summary: "Restores a chunk of `CF.SCANDUMP`.",
        arity: 4,
        syntax: "key iterator data",
        complexity: SIZE,
        difference: "Refuses a chunk that lies outside the tables.",
        run: Run::Write(cuckoo::loadchunk),
        ..GROW_FILTER
    },
    Spec {
        name: "cf.mexists",
        summary: "Tells for each item whether a cuckoo filter may have it.",
        arity: -3,
        syntax: "key item [item ...]",
        run: Run::Read(filters::mexists::<Cuckoo>),
        ..READ_ITEM
    },
    Spec {
        name: "cf.reserve",
        summary: "Creates an empty cuckoo filter.",
        arity: -3,
        syntax: "key capacity [BUCKETSIZE bucketsize] [MAXITERATIONS maxiterations] \
            [EXPANSION expansion]",
        complexity: SIZE,
        difference: "A table has [at most 512 MiB](filters-and-series.md#filters).",
        categories: &[Category::Write, Category::Cuckoo, Category::Fast],
        run: Run::Write(cuckoo::reserve_filter),
        ..GROW_FILTER
    },
    Spec {
        name: "cf.scandump",
        summary: "Returns the next chunk of a filter.",
        arity: 3,
        syntax: "key iterator",
        complexity: SIZE,
        has_long_reply: None,
        difference: "An iterator within a chunk gives only the rest of that chunk.",
        run: Run::Read(cuckoo::scandump),
        ..READ_FILTER
    },
];
