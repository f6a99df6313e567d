//! The metrics that Redis lacks: shards, their leaders and replicas, the disk, and the log.
//!
//! `metrics.rs` calls [`write()`] for each scrape, with the node's last published report. Each name
//! begins with `flotilla_`, and is listed in `docs/metrics.md`. The encoder appends `_total` to the
//! name of a counter.

use std::fmt;

use flotilla_node::{CacheDatabase, DatabaseQuota, ReaderStatus};

use super::{Families, Labels, label, seconds};
use crate::shared_state::Report;

pub(super) fn write(report: &Report, to: &mut Families<'_>) -> fmt::Result {
    shards(report, to)?;
    replicas(report, to)?;
    capacity(report, to)?;
    caches(report, to)?;
    readers(report, to)?;
    sentinel(report, to)?;
    if let Some(at) = report.certificate_expires_at {
        let help = "When the node's TLS certificate or a CA expires, seconds since 1970";
        to.gauge("flotilla_certificate_expiry_seconds", help, at)?;
    }
    times(report, to)
}

/// Writes the readiness, and the leaders as this node sees them.
fn shards(report: &Report, to: &mut Families<'_>) -> fmt::Result {
    let status = &report.status;
    let ready = "Whether the node's data is loaded and every shard has a leader";
    to.gauge("flotilla_ready", ready, u64::from(status.ready))?;
    let unreachable = status.nodes.iter().filter(|node| !node.linked).count() as u64;
    to.gauge("flotilla_unreachable_nodes", "Nodes that this node does not hear", unreachable)?;
    to.gauge(
        "flotilla_shards",
        "Shards of the cluster, including the meta shard",
        status.shards.len() as u64,
    )?;
    let leaderless = status.shards.iter().filter(|shard| shard.leader.is_none()).count() as u64;
    let help = "Shards without a leader that this node can reach";
    to.gauge("flotilla_shards_without_leader", help, leaderless)?;
    let led = status.replicas.iter().filter(|replica| replica.role == "leader").count() as u64;
    to.gauge("flotilla_shards_led", "Shards that this node leads", led)?;
    let leased = "Reads that this node has answered by a lease";
    to.counter("flotilla_leased_reads", leased, status.leased_reads)?;
    let won = "How often this node has become the leader of a shard";
    to.counter("flotilla_elections_won", won, report.figures.elections_won)
}

/// Writes the state of this node's replicas. Only a shard's leader reports its followers.
fn replicas(report: &Report, to: &mut Families<'_>) -> fmt::Result {
    let replicas = &report.status.replicas;
    let survivable = replicas.iter().filter_map(|replica| {
        let losses = replica.survivable_losses?;
        Some((label("shard", replica.shard), u64::from(losses)))
    });
    let help = "How many more replicas a shard that this node leads can lose before it stops";
    to.gauges("flotilla_survivable_losses", help, survivable)?;
    let lag = replicas.iter().flat_map(|replica| {
        let labels = |node: u32| -> Labels {
            vec![("shard", replica.shard.to_string()), ("node", node.to_string())]
        };
        replica.lag.iter().map(move |(node, entries)| (labels(*node), *entries))
    });
    let help = "Replication lag of a follower behind this leader, in log entries";
    to.gauges("flotilla_replica_lag_entries", help, lag)?;
    let halted = replicas.iter().filter(|replica| replica.role == "halted").count() as u64;
    let help = "Replicas that have stopped because they could not apply an entry";
    to.gauge("flotilla_halted_replicas", help, halted)?;
    let damaged: u64 = replicas.iter().map(|replica| replica.damaged).sum();
    let help = "Log entries that are damaged on disk and not repaired yet";
    to.gauge("flotilla_damaged_entries", help, damaged)?;
    let help = "Damaged log entries that were repaired";
    to.counter("flotilla_repaired_entries", help, report.status.repaired)
}

/// Writes the use of disk and memory.
fn capacity(report: &Report, to: &mut Families<'_>) -> fmt::Result {
    let status = &report.status;
    // A total of 0 means that the size is unknown.
    if status.disk_total_bytes > 0 {
        let help = "Free space of the data directory's file system";
        to.gauge("flotilla_disk_free_bytes", help, status.disk_free_bytes)?;
        let help = "Size of the data directory's file system";
        to.gauge("flotilla_disk_total_bytes", help, status.disk_total_bytes)?;
    }
    let help = "Whether writes are refused because the disk is full";
    to.gauge("flotilla_disk_full", help, u64::from(status.disk_full))?;
    if status.max_memory > 0 {
        let free = status.max_memory.saturating_sub(status.used_memory);
        to.gauge("flotilla_memory_free_bytes", "Memory left below the limit", free)?;
    }
    to.gauge("flotilla_memory_data_bytes", "Tables and their overhead", status.data_memory)?;
    to.gauge("flotilla_memory_budget_bytes", "Budget of all buffers", status.budget_bytes)?;
    let buffers =
        status.buffers.iter().map(|(name, bytes)| (vec![("buffer", name.clone())], *bytes));
    to.gauges("flotilla_memory_buffer_bytes", "Memory that draws from the budget", buffers)?;
    let help = "Whether writes are refused because memory is full";
    to.gauge("flotilla_memory_full", help, u64::from(status.memory_full))
}

/// Writes the databases with a budget or a quota, and the invalidations of client-side caches.
fn caches(report: &Report, to: &mut Families<'_>) -> fmt::Result {
    let status = &report.status;
    let each = |bytes: fn(&CacheDatabase) -> u64| {
        let all = status.cache.databases.iter();
        all.map(move |it| (label("db", format_args!("db{}", it.database)), bytes(it)))
    };
    let help = "Budget of a database that is a cache, over all shards";
    to.gauges("flotilla_cache_budget_bytes", help, each(|it| it.budget))?;
    let help = "Memory of a cache's keys in this node's replicas";
    to.gauges("flotilla_cache_bytes", help, each(|it| it.bytes))?;
    let each = |bytes: fn(&DatabaseQuota) -> u64| {
        let all = status.cache.quotas.iter();
        all.map(move |it| (label("db", format_args!("db{}", it.database)), bytes(it)))
    };
    let help = "Quota of a database, over all shards";
    to.gauges("flotilla_quota_bytes", help, each(|it| it.quota))?;
    let help = "Memory of a database with a quota, over all shards";
    to.gauges("flotilla_quota_used_bytes", help, each(|it| it.bytes))?;
    let help = "Memory of the keys in this node's replicas that may be evicted";
    to.gauge("flotilla_evictable_bytes", help, status.cache.evictable_bytes)?;
    let help = "Invalidation messages that were sent to clients";
    to.counter("flotilla_tracking_invalidations", help, status.tracking.invalidations)?;
    let help = "How often all client-side caches were dropped, for a new leader or a lost link";
    to.counter("flotilla_tracking_losses", help, status.tracking.losses)
}

/// Writes the progress of the readers of the stream of changes, such as archivers.
fn readers(report: &Report, to: &mut Families<'_>) -> fmt::Result {
    let each = |value: fn(&ReaderStatus) -> u64| {
        report.status.readers.iter().map(move |it| (label("reader", &it.name), value(it)))
    };
    let help = "Age of an archive's newest restorable moment, or of another reader's last change";
    to.gauges("flotilla_reader_lag_seconds", help, each(|it| it.lag_ms / 1_000))?;
    let help = "Time that an archiver lets pass between two uploads";
    to.gauges("flotilla_reader_interval_seconds", help, each(|it| it.interval_ms / 1_000))?;
    let help = "Whether an archiver keeps failing at its bases, its deletions or its lease";
    to.gauges("flotilla_reader_failing", help, each(|it| it.failure.is_some().into()))?;
    let help = "Whether the cluster has dropped changes that such a reader lacks";
    to.gauges("flotilla_reader_lost", help, each(|it| it.lost.into()))
}

fn sentinel(report: &Report, to: &mut Families<'_>) -> fmt::Result {
    let sentinel = report.status.sentinel;
    to.gauge("flotilla_sentinel_clients", "Clients of the Sentinel port", sentinel.clients)?;
    let help = "How often the master of a client of the Sentinel port has changed";
    to.counter("flotilla_sentinel_switches", help, sentinel.switches)
}

/// Writes the latencies, and the shift of the wall clock.
fn times(report: &Report, to: &mut Families<'_>) -> fmt::Result {
    let Report { status, figures, .. } = report;
    let help = "Time from a command's arrival to its reply, excluding blocking commands";
    to.histogram("flotilla_command_duration_seconds", help, &figures.command_times)?;
    let help = "Time from an entry's proposal by this leader until it was committed and applied";
    to.histogram("flotilla_commit_duration_seconds", help, &figures.commit_times)?;
    let help = "Duration of a log write, including its sync";
    to.histogram("flotilla_sync_duration_seconds", help, &report.sync_times)?;
    let help = "Longest event loop iteration in this minute and the previous one";
    let longest = seconds(status.longest_turn_lately_micros);
    to.gauge("flotilla_longest_turn_seconds", help, longest)?;
    let help = "Wall clock adjustment since the node started; negative if set back";
    let shift = status.wall_clock_shift_ms as f64 / 1e3;
    to.gauge("flotilla_wall_clock_shift_seconds", help, shift)
}
