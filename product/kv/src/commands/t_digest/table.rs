//! The rows of the commands of t-digests. `since` is the version of RedisBloom.
//!
//! `commands/mod.rs` has the default columns, and the rules for rows.

use super::{add, create, estimates, merge, reset};
use crate::command::{Category, Family, Flag, FurtherKeys, KeyFlag, Run, Spec};
use crate::commands::READ;
use crate::level::Gate;

const READ_DIGEST: Spec = Spec {
    family: Family::TDigest,
    level: Gate::ModuleTypes.level(),
    categories: &[Category::Read, Category::TDigest, Category::Fast],
    since: "2.4.0",
    ..READ
};

const ESTIMATE: Spec = Spec {
    arity: -3,
    syntax: "key value [value ...]",
    complexity: "O(C * log C) in the compression after a write; O(log C) for each argument",
    ..READ_DIGEST
};

const GROW_DIGEST: Spec = Spec {
    flag_list: &[Flag::Write, Flag::DenyOom],
    key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Update],
    categories: &[Category::Write, Category::TDigest, Category::Slow],
    ..READ_DIGEST
};

const FAST_WRITE: Spec = Spec {
    flag_list: &[Flag::Write, Flag::DenyOom, Flag::Fast],
    categories: &[Category::Write, Category::TDigest, Category::Fast],
    ..GROW_DIGEST
};

/// The family's rows, by name.
pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "tdigest.add",
        arity: -3,
        summary: "Adds observations to a t-digest.",
        syntax: "key value [value ...]",
        complexity: "O(log C) in the compression on average, for each observation",
        run: Run::Write(add),
        ..GROW_DIGEST
    },
    Spec {
        name: "tdigest.byrank",
        summary: "Estimates the observations with these ranks, counted from the lowest.",
        syntax: "key rank [rank ...]",
        run: Run::Read(estimates::by_rank),
        ..ESTIMATE
    },
    Spec {
        name: "tdigest.byrevrank",
        summary: "Estimates the observations with these ranks, counted from the highest.",
        syntax: "key rank [rank ...]",
        run: Run::Read(estimates::by_reverse_rank),
        ..ESTIMATE
    },
    Spec {
        name: "tdigest.cdf",
        summary: "Estimates the share of the observations below each value.",
        run: Run::Read(estimates::cdf),
        ..ESTIMATE
    },
    Spec {
        name: "tdigest.create",
        arity: -2,
        key_flag_list: &[KeyFlag::ReadWrite, KeyFlag::Insert],
        summary: "Creates a t-digest, which estimates the quantiles of numbers.",
        syntax: "key [COMPRESSION compression]",
        difference: "Refuses a compression above 100,000.",
        run: Run::Write(create),
        ..FAST_WRITE
    },
    Spec {
        name: "tdigest.info",
        summary: "Returns the statistics of a t-digest.",
        run: Run::Read(estimates::info),
        ..READ_DIGEST
    },
    Spec {
        name: "tdigest.max",
        summary: "Returns the highest observation of a t-digest.",
        run: Run::Read(estimates::max),
        ..READ_DIGEST
    },
    Spec {
        name: "tdigest.merge",
        arity: -4,
        flag_list: &[Flag::Write, Flag::DenyOom, Flag::MovableKeys],
        further_keys: FurtherKeys::Counted(2),
        other_key_flag_list: &[KeyFlag::ReadOnly, KeyFlag::Access],
        summary: "Merges t-digests into one.",
        syntax: "destination numkeys source [source ...] [COMPRESSION compression] [OVERRIDE]",
        complexity: "O(C * log C) in the compression, for each source",
        difference: "Refuses a compression above 100,000, and more than 2^53 observations.",
        run: Run::Write(merge),
        ..GROW_DIGEST
    },
    Spec {
        name: "tdigest.min",
        summary: "Returns the lowest observation of a t-digest.",
        run: Run::Read(estimates::min),
        ..READ_DIGEST
    },
    Spec {
        name: "tdigest.quantile",
        summary: "Estimates the values below which these shares of the observations lie.",
        syntax: "key quantile [quantile ...]",
        run: Run::Read(estimates::quantile),
        ..ESTIMATE
    },
    Spec {
        name: "tdigest.rank",
        summary: "Estimates the number of observations below each value.",
        run: Run::Read(estimates::rank),
        ..ESTIMATE
    },
    Spec {
        name: "tdigest.reset",
        summary: "Removes all observations of a t-digest.",
        run: Run::Write(reset),
        ..FAST_WRITE
    },
    Spec {
        name: "tdigest.revrank",
        summary: "Estimates the number of observations above each value.",
        run: Run::Read(estimates::reverse_rank),
        ..ESTIMATE
    },
    Spec {
        name: "tdigest.trimmed_mean",
        arity: 4,
        flag_list: &[Flag::ReadOnly],
        categories: &[Category::Read, Category::TDigest, Category::Slow],
        summary: "Estimates the mean of the observations between two quantiles.",
        syntax: "key low_cut_quantile high_cut_quantile",
        complexity: "O(C * log C) in the compression",
        run: Run::Read(estimates::trimmed_mean),
        ..ESTIMATE
    },
];
