//! The status page of the HTTP port: its files, and its data.
//!
//! The event loop calls [`PageData::update`] whenever it publishes its status, and so takes a
//! sample each second. The HTTP thread (`admin.rs`) checks the user's permissions, and serves the
//! data as `/page.json`, which `page/page.js` draws. Samples cover only this node, and only the
//! last five minutes.

use std::collections::VecDeque;

use flotilla_node::{Durations, Node, SlowCommand};
use flotilla_shard::sharding::{Group, Sharding};
use serde_json::{Value, json};

use crate::shared_state::Report;

/// The path, the content type and the text of each file.
pub(crate) const FILES: [(&str, &str, &str); 3] = [
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/page.css", "text/css; charset=utf-8", include_str!("page/page.css")),
    ("/page.js", "text/javascript; charset=utf-8", include_str!("page/page.js")),
];
/// The page loads nothing from elsewhere, and runs no inline script.
pub(crate) const SECURITY_POLICY: &str =
    "default-src 'self'; img-src data:; frame-ancestors 'none'";

/// The least time between two samples.
const SAMPLE_MS: u64 = 1_000;
/// Older samples are dropped.
const HISTORY_MS: u64 = 300_000;
const SLOW_COMMANDS_MAX: usize = 10;

/// The page's data beyond the node's status.
#[derive(Clone, Debug, Default)]
pub(crate) struct PageData {
    /// Oldest first.
    samples: VecDeque<Sample>,
    /// The node's counters at the last sample.
    totals: Totals,
    /// The groups of keys that stay in one shard, and the running move of keys.
    sharding: Option<Sharding>,
    slow_commands: Vec<SlowCommand>,
}

/// The counters whose growth a sample shows.
#[derive(Clone, Debug, Default)]
struct Totals {
    commands: u64,
    errors: u64,
    times: Durations,
}

/// The figures of about one second.
#[derive(Clone, Copy, Debug)]
struct Sample {
    uptime_ms: u64,
    commands_per_second: u64,
    errors_per_second: u64,
    p99_micros: u64,
    memory_bytes: u64,
}

impl PageData {
    /// Takes a sample if one is due.
    pub(crate) fn update(&mut self, node: &Node, Report { status, figures, .. }: &Report) {
        self.sharding = node.sharding().map(|report| report.sharding);
        let uptime_ms = status.uptime_ms;
        let elapsed_ms =
            uptime_ms.saturating_sub(self.samples.back().map_or(0, |last| last.uptime_ms));
        if elapsed_ms < SAMPLE_MS {
            return;
        }
        let totals = Totals {
            commands: status.commands,
            errors: status.errors,
            times: figures.command_times.clone(),
        };
        let Totals { commands, errors, times } = std::mem::replace(&mut self.totals, totals);
        // `CONFIG RESETSTAT` lowers the totals.
        let rate = |now: u64, before| now.saturating_sub(before) * 1_000 / elapsed_ms;
        self.samples.retain(|sample| sample.uptime_ms + HISTORY_MS >= uptime_ms);
        self.samples.push_back(Sample {
            uptime_ms,
            commands_per_second: rate(status.commands, commands),
            errors_per_second: rate(status.errors, errors),
            p99_micros: p99_since(&figures.command_times, &times),
            memory_bytes: status.used_memory,
        });
        self.slow_commands = node.slow_commands(SLOW_COMMANDS_MAX);
    }

    /// The data as JSON. Groups and slow commands name keys, and so need permissions of their own.
    /// A part that the user may not see is `null`.
    pub(crate) fn json(&self, with_groups: bool, with_slow_commands: bool) -> Value {
        let sample = |it: &Sample| {
            json!({
                "uptime_ms": it.uptime_ms,
                "commands_per_second": it.commands_per_second,
                "errors_per_second": it.errors_per_second,
                "p99_micros": it.p99_micros,
                "memory_bytes": it.memory_bytes,
            })
        };
        let moving = self.sharding.as_ref().and_then(|it| it.moving.as_ref());
        let groups = self.sharding.iter().flat_map(|it| &it.groups);
        json!({
            "samples": self.samples.iter().map(sample).collect::<Value>(),
            "moving": moving.map(|it| json!({ "from": it.from, "to": it.to, "slots": it.slots })),
            "groups": with_groups.then(|| groups.map(group_json).collect::<Value>()),
            "slow_commands": with_slow_commands.then_some(&self.slow_commands),
        })
    }
}

/// Describes a group by its keys and its pins.
fn group_json(group: &Group) -> Value {
    let pins = group.members.pins.iter().map(|pin| String::from_utf8_lossy(pin) + "…");
    let keys = group.members.keys.iter().map(|key| String::from_utf8_lossy(key));
    let members: Vec<_> = pins.chain(keys).collect();
    json!({ "name": group.name, "shard": group.shard, "members": members })
}

/// The 99th percentile of the latencies that `before` lacks, rounded up to a bucket's bound.
fn p99_since(all: &Durations, before: &Durations) -> u64 {
    const HOUR_MICROS: u64 = 3_600_000_000;
    let mut recent = Durations::default();
    for ((micros, count), (_, earlier)) in all.all_buckets().zip(before.all_buckets()) {
        recent.record(micros, count.saturating_sub(earlier));
    }
    // The last bucket has no bound, so an hour stands in for it.
    recent.value_at((recent.count() * 99).div_ceil(100)).unwrap_or(0).min(HOUR_MICROS)
}
