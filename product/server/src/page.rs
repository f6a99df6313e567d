//! The status page of the HTTP port: its files, and its data.
//!
//! The event loop calls [`PageData::update`] whenever it publishes its status. The HTTP thread
//! (`admin.rs`) checks the user's permissions, and serves the data as `/page.json`, which
//! `page/page.js` draws. The samples cover the whole cluster and the last hour. The reports of load
//! cost more, so the node asks for them only after a request of the page.

use std::collections::VecDeque;
use std::sync::Arc;

use flotilla_node::top::{Top, Viewer};
use flotilla_node::{Node, NodeReport, Rates, Status};
use flotilla_shard::sharding::{Group, Sharding};
use serde_json::{Value, json};

/// The path, the content type and the text of each file.
pub(crate) const FILES: [(&str, &str, &str); 3] = [
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/page.css", "text/css; charset=utf-8", include_str!("page/page.css")),
    ("/page.js", "text/javascript; charset=utf-8", include_str!("page/page.js")),
];
/// The page loads nothing from elsewhere, and runs no inline script.
pub(crate) const SECURITY_POLICY: &str =
    "default-src 'self'; img-src data:; frame-ancestors 'none'";

/// A sample of the history stands for this many measurements, which are a second apart.
const MEASUREMENTS_PER_SAMPLE: u64 = 5;
/// Older samples are dropped.
const HISTORY_MS: u64 = 3_600_000;
/// Older reports of load are dropped.
const REPORTS_MS: u64 = 10_000;
/// The rows of each table of load.
pub(crate) const ROWS: usize = 10;

/// The page's data beyond the node's status.
#[derive(Clone, Debug, Default)]
pub(crate) struct PageData {
    /// Oldest first.
    samples: VecDeque<Sample>,
    /// The last measurement.
    latest: Sample,
    /// The groups of keys that stay in one shard, and the running move of keys.
    sharding: Option<Sharding>,
    /// Whether the page has been requested since the node last asked for reports.
    pub(crate) is_wanted: bool,
    /// The nodes' parts of `FLOTILLA TOP`, with this node's uptime at their arrival.
    reports: Option<(u64, Arc<[NodeReport]>)>,
}

/// The figures of one or more measurements: the sums of the rates, and the peaks of the others.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    uptime_ms: u64,
    measurements: u64,
    commands: u64,
    errors: u64,
    p99_micros: u64,
    /// The memory of the node that uses most.
    memory_bytes: u64,
}

/// The parts of the page that need permissions of their own, and whether a user has these.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Permitted {
    pub(crate) groups: bool,
    pub(crate) slow_log: bool,
    pub(crate) top: bool,
}

impl PageData {
    /// Takes the node's news, and the cluster's `rates` if the node has just measured them.
    pub(crate) fn update(&mut self, node: &mut Node, status: &Status, rates: Option<Rates>) {
        self.sharding = node.sharding().map(|report| report.sharding);
        self.reports.take_if(|(at_ms, _)| *at_ms + REPORTS_MS < status.uptime_ms);
        if let Some(reports) = node.take_top() {
            self.reports = Some((status.uptime_ms, reports.into()));
        }
        if std::mem::take(&mut self.is_wanted) {
            node.ask_for_top();
        }
        if let Some(rates) = rates {
            let memories = status.health.nodes.iter().map(|node| node.used_memory);
            self.add(status.uptime_ms, rates, memories.fold(status.used_memory, u64::max));
        }
    }

    fn add(&mut self, uptime_ms: u64, rates: Rates, memory_bytes: u64) {
        let Rates { commands_per_second: commands, errors_per_second: errors, p99_micros } = rates;
        self.latest =
            Sample { uptime_ms, measurements: 1, commands, errors, p99_micros, memory_bytes };
        let open = self.samples.pop_back_if(|last| last.measurements < MEASUREMENTS_PER_SAMPLE);
        let open = open.unwrap_or_default();
        self.samples.push_back(Sample {
            uptime_ms,
            measurements: open.measurements + 1,
            commands: open.commands.saturating_add(commands),
            errors: open.errors.saturating_add(errors),
            p99_micros: open.p99_micros.max(p99_micros),
            memory_bytes: open.memory_bytes.max(memory_bytes),
        });
        while self.samples.pop_front_if(|first| first.uptime_ms + HISTORY_MS < uptime_ms).is_some()
        {
        }
    }

    /// The data as JSON. A part that the user may not see is `null`.
    pub(crate) fn json(&self, status: &Status, viewer: Viewer<'_>, permitted: Permitted) -> Value {
        let moving = self.sharding.as_ref().and_then(|it| it.moving.as_ref());
        let groups = self.sharding.iter().flat_map(|it| &it.groups);
        let reports = self.reports.as_ref().map_or(&[][..], |(_, reports)| reports);
        let mut top = Top::of(reports, status, viewer);
        json!({
            "status": status,
            "samples": self.samples.iter().map(Sample::json).collect::<Value>(),
            "latest": self.latest.json(),
            "moving": moving.map(|it| json!({ "from": it.from, "to": it.to, "slots": it.slots })),
            "groups": permitted.groups.then(|| groups.map(group_json).collect::<Value>()),
            "slow_commands": top.slow_log.take().filter(|_| permitted.slow_log),
            "activities": std::mem::take(&mut top.activities),
            "top": permitted.top.then_some(top),
        })
    }
}

impl Sample {
    fn json(&self) -> Value {
        let mean = |sum: u64| sum.div_ceil(self.measurements.max(1));
        json!({
            "uptime_ms": self.uptime_ms,
            "commands_per_second": mean(self.commands),
            "errors_per_second": mean(self.errors),
            "p99_micros": self.p99_micros,
            "memory_bytes": self.memory_bytes,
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_covers_last_hour() {
        let mut data = PageData::default();
        for second in 1..=5_000 {
            let rates = Rates { commands_per_second: second % 5 * 10, ..Rates::default() };
            data.add(second * 1_000, rates, second);
        }
        assert_eq!(data.samples.len(), 721);
        let first = data.samples[0].json();
        assert_eq!(first["uptime_ms"], 5_000_000 - HISTORY_MS);
        assert_eq!(first["commands_per_second"], 20);
    }
}
