//! The metrics that a node has in common with Redis, under the names of redis_exporter.
//!
//! `metrics.rs` calls [`write()`] for each scrape, with the node's last published report. The
//! encoder appends `_total` to the name of a counter. `docs/metrics.md` lists the names.

use std::fmt;

use flotilla_node::{CommandCount, ReplicaStatus};

use super::{Families, label, seconds};
use crate::shared_state::Report;

pub(super) fn write(report: &Report, is_up: bool, to: &mut Families<'_>) -> fmt::Result {
    to.gauge("redis_up", "Whether the node answers", u64::from(is_up))?;
    let uptime = report.status.uptime_ms / 1_000;
    to.gauge("redis_uptime_in_seconds", "Time since the start of the node", uptime)?;
    clients(report, to)?;
    memory(report, to)?;
    commands(report, to)?;
    keys(report, to)?;
    let process = report.figures.process;
    let of_process = "User CPU time of the process, including all its nodes";
    to.counter("redis_cpu_user_seconds", of_process, seconds(process.user_micros))?;
    let for_process = "System CPU time of the process";
    to.counter("redis_cpu_sys_seconds", for_process, seconds(process.system_micros))
}

fn clients(report: &Report, to: &mut Families<'_>) -> fmt::Result {
    let Report { status, figures, .. } = report;
    to.gauge("redis_connected_clients", "Clients", status.clients)?;
    let blocked = "Clients blocked in a command such as BLPOP";
    to.gauge("redis_blocked_clients", blocked, figures.blocked_clients)?;
    let tracking = status.tracking;
    to.gauge("redis_tracking_clients", "Clients with CLIENT TRACKING on", tracking.clients)?;
    to.gauge("redis_tracking_total_keys", "Keys that clients may have cached", tracking.keys)?;
    let accepted = "Client connections accepted";
    to.counter("redis_connections_received", accepted, status.connections)?;
    let rejected = "Clients refused at the limit of clients";
    to.counter("redis_rejected_connections", rejected, figures.rejected_connections)?;
    if let clients_max @ 1.. = figures.process.clients_max {
        to.gauge("redis_config_maxclients", "The limit of clients", clients_max)?;
    }
    let traffic = figures.traffic;
    to.counter("redis_net_input_bytes", "Bytes received from clients", traffic.input_bytes)?;
    to.counter("redis_net_output_bytes", "Bytes that were sent to clients", traffic.output_bytes)
}

fn memory(report: &Report, to: &mut Families<'_>) -> fmt::Result {
    let status = &report.status;
    // 0 means that nothing was measured. Unknown values are omitted.
    if status.used_memory > 0 {
        let used = "Memory that the process has in use, with all its nodes";
        to.gauge("redis_memory_used_bytes", used, status.used_memory)?;
        let peak = "The most memory that the process has had in use";
        to.gauge("redis_memory_used_peak_bytes", peak, status.used_memory_peak)?;
    }
    let resident = report.figures.process.resident_bytes;
    if resident > 0 {
        let help = "Resident set size of the process";
        to.gauge("redis_memory_used_rss_bytes", help, resident)?;
    }
    if let total @ 1.. = report.figures.process.system_memory_bytes {
        to.gauge("redis_total_system_memory_bytes", "Memory of the machine", total)?;
    }
    let most = "Memory that the process may use, 0 for no limit";
    to.gauge("redis_memory_max_bytes", most, status.max_memory)
}

fn commands(report: &Report, to: &mut Families<'_>) -> fmt::Result {
    let Report { status, figures, .. } = report;
    to.counter("redis_commands_processed", "Client commands processed", status.commands)?;
    let each = |count: fn(&CommandCount) -> u64| {
        let all = figures.commands.iter();
        all.map(move |command| (label("cmd", command.spec.name), count(command)))
    };
    to.counters("redis_commands", "Calls of a command", each(|it| it.calls))?;
    let busy = "Time spent executing a command";
    let times = each(|it| it.micros).map(|(labels, micros)| (labels, seconds(micros)));
    to.counters("redis_commands_duration_seconds", busy, times)?;
    let failed = "Calls of a command that were answered with an error";
    to.counters("redis_commands_failed_calls", failed, each(|it| it.failed))?;
    let rejected = "Calls rejected for a wrong number of arguments";
    to.counters("redis_commands_rejected_calls", rejected, each(|it| it.rejected))?;
    let errors = figures.errors.iter().map(|(code, count)| (label("err", code), *count));
    to.counters("redis_errors", "Error replies by error prefix", errors)
}

fn keys(report: &Report, to: &mut Families<'_>) -> fmt::Result {
    let sum = |count: fn(&ReplicaStatus) -> u64| report.status.data_replicas().map(count).sum();
    let lookups: u64 = sum(|it| it.lookups);
    let found: u64 = sum(|it| it.found);
    to.counter("redis_keyspace_hits", "Successful key lookups", found)?;
    to.counter("redis_keyspace_misses", "Failed key lookups", lookups - found)?;
    let expired: u64 = sum(|it| it.expired);
    to.counter("redis_expired_keys", "Keys removed because they expired", expired)?;
    let evicted: u64 = sum(|it| it.evicted);
    to.counter("redis_evicted_keys", "Keys evicted at a memory limit or a budget", evicted)?;
    // Only a shard's leader counts its keys, so that the sum over all nodes is right.
    let mut databases = report.status.databases(|replica| replica.role == "leader");
    // A node without keys still has both series.
    databases.entry(0).or_default();
    // A database has the number of all its keys, and of those with an expiry.
    let each = |count: fn(&(u64, u64)) -> u64| {
        let all = databases.iter();
        all.map(move |(database, keys)| (label("db", format_args!("db{database}")), count(keys)))
    };
    to.gauges("redis_db_keys", "Keys of shards that the node leads", each(|it| it.0))?;
    to.gauges(
        "redis_db_keys_expiring",
        "Keys with an expiry in shards that the node leads",
        each(|it| it.1),
    )
}
