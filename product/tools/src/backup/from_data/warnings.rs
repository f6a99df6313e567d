//! Tells the operator how a backup from data directories may differ from the acknowledged writes.
//!
//! The logs of lost nodes may have been ahead of those that remain (P26). These functions turn the
//! findings of `flotilla_node::salvage` into lines of the manifest, which the backup and each
//! restore print. `docs/backup.md` explains each line, and quotes its words.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_node::salvage::{PartialTransaction, SalvagedShard};
use flotilla_rdb::shown;
use flotilla_shard::{META, ShardId};

use crate::backup::ShardCopy;

/// The most keys in one line.
const KEYS_PER_LINE: usize = 8;

/// The lines about one shard. `owns_keys` is false for a shard without slots and pinned prefixes.
pub(super) fn of_shard(found: &SalvagedShard, copy: &ShardCopy, owns_keys: bool) -> Vec<String> {
    let is_meta = copy.shard == META.0;
    let mut lines = found.damage.clone();
    lines.extend(found.skipped.iter().map(|request| format!("request {request} is skipped")));
    if found.directory.is_none() {
        let lost = if is_meta { "users and functions" } else { "all keys of its slots" };
        lines.push(format!(
            "NO REPLICA in these directories: {lost} are missing; add the directories of other \
             nodes or lanes if you have them"
        ));
    } else {
        lines.insert(0, summary(found, copy));
    }
    if found.cut_entries > 0 {
        lines.push(format!(
            "left out: its last {}, to keep transactions whole (see --keep-all-writes)",
            entries(found.cut_entries)
        ));
    }
    // A spare shard can lack a transaction only after a move, which has a warning of its own.
    if owns_keys && !found.unchecked_with.is_empty() {
        lines.push(format!(
            "if it lacks writes, transactions with {} may be partial: a newer snapshot hides their \
             keys",
            shards(&found.unchecked_with)
        ));
    }
    let what = if is_meta { " (users, functions, settings)" } else { "" };
    lines.iter().map(|line| format!("shard {}{what}: {line}", copy.shard)).collect()
}

/// The first line about a shard: its source, and the writes that may be missing or surplus.
fn summary(found: &SalvagedShard, copy: &ShardCopy) -> String {
    let (voters, all) = found.voters;
    let missing = if found.is_complete {
        "the log has every acknowledged write".to_owned()
    } else if copy.clock.is_empty() {
        "it contains no writes, so any write may be missing".to_owned()
    } else {
        format!("writes after {} may be missing", copy.clock)
    };
    let surplus = match found.unconfirmed_entries {
        0 => String::new(),
        count => format!("; its last {} may never have been acknowledged", entries(count)),
    };
    format!("from {}, {voters} of {all} voters found: {missing}{surplus}", copy.node)
}

/// The line about a shard that lacks a move of keys which another shard knows.
pub(super) fn of_outdated(shard: ShardId) -> String {
    format!(
        "shard {shard}: a move of keys may be PARTIAL, since these directories lack this shard's \
         part: keys that moved to the shard may be missing; keys that left it are restored from \
         their latest owner"
    )
}

/// The lines that name the keys of partial transactions, grouped by the shards that lack parts.
pub(super) fn of_transactions(partial: &[PartialTransaction]) -> Vec<String> {
    // For each list of shards: the number of transactions, and their keys.
    let mut groups: BTreeMap<_, (usize, BTreeSet<_>)> = BTreeMap::new();
    for PartialTransaction { lacking, keys } in partial {
        let group = groups.entry(lacking).or_default();
        group.0 += 1;
        group.1.extend(keys);
    }
    let mut lines = Vec::new();
    for (lacking, (count, keys)) in groups {
        let plural = if count == 1 { "" } else { "s" };
        let known = if keys.is_empty() { "no log names the keys" } else { "check these keys:" };
        let lacking = shards(lacking);
        lines.push(format!(
            "{count} transaction{plural} may be PARTIAL, without {lacking}; {known}"
        ));
        let names: Vec<_> = keys.into_iter().map(|(database, key)| name(*database, key)).collect();
        lines.extend(names.chunks(KEYS_PER_LINE).map(|names| format!("  {}", names.join(", "))));
    }
    lines
}

fn name(database: u8, key: &[u8]) -> String {
    if database == 0 { shown(key) } else { format!("{} in database {database}", shown(key)) }
}

fn entries(count: usize) -> String {
    if count == 1 { "log entry".to_owned() } else { format!("{count} log entries") }
}

fn shards(shards: &[ShardId]) -> String {
    let numbers: Vec<_> = shards.iter().map(ToString::to_string).collect();
    format!("shard{} {}", if numbers.len() == 1 { "" } else { "s" }, numbers.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partial_transactions_are_grouped_and_their_keys_named() {
        let partial = |shard, database, key: &[u8]| PartialTransaction {
            lacking: vec![ShardId(shard)],
            keys: [(database, key.to_vec())].into(),
        };
        let all = [partial(2, 0, b"a"), partial(1, 0, b"c"), partial(2, 3, b"b\n")];
        let expected = [
            "1 transaction may be PARTIAL, without shard 1; check these keys:",
            "  'c'",
            "2 transactions may be PARTIAL, without shard 2; check these keys:",
            "  'a', 'b\\n' in database 3",
        ];
        assert_eq!(of_transactions(&all), expected);
    }
}
