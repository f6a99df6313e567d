//! Prints the result of an import, or of `import --check`, for people or as JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use flotilla_cli::progress::mib;
use flotilla_rdb::Kind;
use serde_json::json;

use super::dataset::Dataset;
use super::estimate::Estimate;
use super::serialized::type_name;
use crate::status::table;

/// The manual's rule for `--max-memory`, in percent of the data.
const LIMIT_PERCENT: u64 = 125;

/// The totals of an import.
#[derive(Default)]
pub(super) struct Totals {
    /// The number of keys of each type.
    pub(super) kinds: BTreeMap<Kind, u64>,
    pub(super) expired_keys: u64,
    /// The hashes of the libraries, which every master of a Redis Cluster has.
    pub(super) libraries: BTreeSet<u64>,
}

/// The results that only `--check` has.
pub(super) struct Check {
    pub(super) memory: Estimate,
    /// The commands that clients have sent to the source and that a cluster lacks, with their
    /// calls.
    pub(super) missing_commands: BTreeMap<String, u64>,
}

impl Totals {
    pub(super) fn keys(&self) -> u64 {
        self.kinds.values().sum()
    }

    fn types(&self) -> BTreeMap<&'static str, u64> {
        self.kinds.iter().map(|(kind, count)| (type_name(*kind), *count)).collect()
    }
}

pub(super) fn print_json(
    dataset: &Dataset,
    totals: &Totals,
    check: Option<&Check>,
) -> anyhow::Result<()> {
    let summary = json!({
        "keys": totals.keys(),
        "types": totals.types(),
        "expired_keys": totals.expired_keys,
        "function_libraries": totals.libraries.len(),
        "users": dataset.users.len(),
        "replayed_commands": dataset.commands,
        "memory_bytes": check.map(|it| it.memory.bytes()),
        "index_bytes": check.map(|it| it.memory.index_bytes),
        "database_bytes": check.map(|it| &it.memory.databases),
        "missing_commands": check.map(|it| &it.missing_commands),
        "unsupported": dataset.unsupported.findings,
        "unsupported_types": dataset.unsupported.by_type,
        "warnings": dataset.warnings,
    });
    Ok(writeln!(std::io::stdout().lock(), "{}", serde_json::to_string_pretty(&summary)?)?)
}

pub(super) fn print(
    dataset: &Dataset,
    totals: &Totals,
    check: Option<&Check>,
) -> anyhow::Result<()> {
    let out = &mut std::io::stdout().lock();
    print_counts(["type", "keys"], &totals.types(), out)?;
    print_counts(["unsupported", "count"], &dataset.unsupported.by_type, out)?;
    if let Some(check) = check {
        print_counts(["command that Flotilla lacks", "calls"], &check.missing_commands, out)?;
    }
    writeln!(
        out,
        "{} {} keys and {} function libraries; {} expired keys, {} unsupported, {} warnings",
        if check.is_some() { "would import" } else { "imported" },
        totals.keys(),
        totals.libraries.len(),
        totals.expired_keys,
        dataset.unsupported.findings.count,
        dataset.warnings.count
    )?;
    let Some(Check { memory, .. }) = check else { return Ok(()) };
    let of_indexes = match memory.index_bytes {
        0 => String::new(),
        bytes => format!(", with {} for search indexes", mib(bytes)),
    };
    Ok(writeln!(
        out,
        "one copy of the data takes about {} of memory{of_indexes}; a node with all of it needs {} \
         of its --max-memory",
        mib(memory.bytes()),
        mib(memory.bytes() * LIMIT_PERCENT / 100)
    )?)
}

/// Prints a table, unless it has no rows.
fn print_counts(
    heads: [&str; 2],
    counts: &BTreeMap<impl ToString, u64>,
    out: &mut impl Write,
) -> std::io::Result<()> {
    if counts.is_empty() {
        return Ok(());
    }
    let mut table = table(heads);
    table.add_rows(counts.iter().map(|(name, count)| [name.to_string(), count.to_string()]));
    writeln!(out, "{table}\n")
}
