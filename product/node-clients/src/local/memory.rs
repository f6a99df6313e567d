//! `MEMORY` and its subcommands, except `HELP` and `USAGE`; a shard answers `USAGE`.
//!
//! The figures are those of this node's process and of its own replicas, followers included, as of
//! the node's last measurement. They are not the cluster's totals.

use std::fmt::Write;

use flotilla_kv::command::MemoryVerb;
use flotilla_resp::encode;
use flotilla_shard::META;

use super::{Change, NodeAction, View, done, text};

/// Answers a `MEMORY` subcommand. `PURGE` returns an action for the node.
pub(super) fn reply(verb: MemoryVerb, view: &dyn View, out: &mut Vec<u8>) -> Change {
    match verb {
        MemoryVerb::Stats => stats(view, out),
        MemoryVerb::Doctor => text(out, &diagnosis(view)),
        MemoryVerb::MallocStats => text(out, "Stats not supported for the current allocator"),
        MemoryVerb::Purge => {
            return done(NodeAction::PurgeMemory, out);
        }
    }
    Change::default()
}

/// `MEMORY STATS`, with the Redis fields that are known here.
fn stats(view: &dyn View, out: &mut Vec<u8>) {
    let status = view.status();
    let replicas = || status.replicas.iter().filter(|replica| replica.shard != META.0);
    let keys: u64 = replicas().map(|replica| replica.keys).sum();
    let dataset: u64 = replicas().map(|replica| replica.bytes).sum();
    // The last measurement may be below the tables' present size, and the overhead must not be
    // negative.
    let used = status.used_memory.max(dataset);
    let peak = status.used_memory_peak.max(used);
    let mut clients = 0;
    view.each_client(&mut |client| clients += client.memory() as u64);
    let percent = |part: u64, whole: u64| part as f64 * 100.0 / whole.max(1) as f64;
    encode::map_header(out, 9);
    let mut number = |name: &str, value: u64| {
        encode::bulk(out, name);
        encode::integer(out, value as i64);
    };
    number("peak.allocated", peak);
    number("total.allocated", used);
    number("clients.normal", clients);
    number("overhead.total", used - dataset);
    number("keys.count", keys);
    number("keys.bytes-per-key", dataset.checked_div(keys).unwrap_or(0));
    number("dataset.bytes", dataset);
    encode::bulk(out, "dataset.percentage");
    encode::double(out, percent(dataset, used));
    encode::bulk(out, "peak.percentage");
    encode::double(out, percent(used, peak));
}

/// The report of `MEMORY DOCTOR`: memory use and any shortages.
fn diagnosis(view: &dyn View) -> String {
    let status = view.status();
    let used = status.used_memory;
    let most = status.max_memory;
    let mut lines = format!("The process of this node uses {used} ");
    match (used * 100).checked_div(most) {
        None => lines.push_str("bytes of memory, without a limit.\n"),
        Some(percent) => {
            _ = writeln!(lines, "of {most} bytes of memory: {percent} %.");
        }
    }
    if status.memory_full {
        lines.push_str(
            "Memory is full: writes that need memory are refused (OOM). Delete keys, or raise the \
             limit with CONFIG SET maxmemory.\n",
        );
    } else if status.shortages.is_empty() {
        lines.push_str("No memory problem was found.\n");
    }
    status.shortages.iter().for_each(|shortage| lines.extend([shortage.as_str(), "\n"]));
    lines
}
