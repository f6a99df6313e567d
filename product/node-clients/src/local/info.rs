//! `INFO`: the node in Redis's `field:value` lines, for people, clients and monitors.
//!
//! The reply includes only the fields that the node can report truthfully. `# Keyspace` counts the
//! keys of this node's own replicas, and those of other shards by their leaders' reports. The plain
//! port counts all shards. The cluster port counts only this node's slots, so the sum over all
//! primaries is the total. A node that cluster clients see as a replica counts the slots of its
//! primary (`node-shards/primaries.rs`).
//!
//! The client's own node answers from its [`View`], and asks no other node. Names and formats are
//! those of Redis wherever Redis has the field, since programs parse them. `ROLE` is here too,
//! because it must agree with `# Replication`.

use std::fmt::Write;

use flotilla_access::Reason;
use flotilla_node_base::event::PortKind;
use flotilla_resp::encode;

use super::View;
use super::cluster::Topology;
use super::session::REDIS_VERSION;
use crate::connection::Client;
use crate::redis_replicas::RedisReplicaStatus;
use crate::stats::command_counts::CommandCount;
use crate::status::{CacheDatabase, DatabaseQuota, ReplicaStatus, Status};

/// A section's argument name, heading and writer function.
type Section = (&'static str, &'static str, fn(&Inputs<'_>, &mut Lines));

const SECTIONS: [Section; 17] = [
    ("server", "Server", server),
    ("clients", "Clients", clients),
    ("memory", "Memory", memory),
    ("persistence", "Persistence", persistence),
    ("stats", "Stats", stats),
    ("replication", "Replication", replication),
    ("cpu", "CPU", cpu),
    ("hotkeys", "Hotkeys", hot_keys),
    ("modules", "Modules", modules),
    (COMMANDSTATS, "Commandstats", commandstats),
    ("errorstats", "Errorstats", errorstats),
    (LATENCYSTATS, "Latencystats", latencystats),
    ("cluster", "Cluster", cluster),
    ("keyspace", "Keyspace", keyspace),
    (KEYSIZES, "Keysizes", key_sizes),
    ("raft", "Raft", raft),
    (SENTINEL, "Sentinel", sentinel),
];

/// The sections that are omitted by default, as in Redis.
const COMMANDSTATS: &str = "commandstats";
const LATENCYSTATS: &str = "latencystats";

/// The section that a client must name, since it takes a scan of all keys (`key_sizes.rs`).
const KEYSIZES: &str = "keysizes";

/// The section that only the Sentinel port has, and all sections of that port.
const SENTINEL: &str = "sentinel";
const OF_SENTINEL_PORT: [&str; 5] = ["server", "clients", "stats", "cpu", SENTINEL];

/// The inputs of the sections.
struct Inputs<'a> {
    client: &'a Client,
    port_kind: PortKind,
    view: &'a dyn View,
    status: &'a Status,
    key_sizes: &'a [(String, String)],
}

/// The default sections fit into so many bytes.
const USUAL_BYTES: usize = 8 << 10;

/// The lines of a reply.
struct Lines(String);

impl Lines {
    fn field(&mut self, name: &str, value: impl std::fmt::Display) {
        self.0.push_str(name);
        self.0.push(':');
        _ = write!(self.0, "{value}");
        self.0.push_str("\r\n");
    }

    /// Writes a size in bytes, and again as a `_human` field.
    fn size(&mut self, name: &str, bytes: u64) {
        self.field(name, bytes);
        // The largest power of 1,024 that the size reaches.
        let unit = ["B", "K", "M", "G", "T", "P"].into_iter().zip(0..);
        let (unit, power) =
            unit.take_while(|(_, power)| bytes >> (10 * power) > 0).last().unwrap_or(("B", 0));
        let short = bytes as f64 / (1_u64 << (10 * power)) as f64;
        let digits = if power == 0 { 0 } else { 2 };
        self.field(&format!("{name}_human"), format_args!("{short:.digits$}{unit}"));
    }
}

/// `INFO [section …]`, with the fields of `# Keysizes` if the client has named that section.
pub(super) fn reply(
    client: &Client,
    key_sizes: &[(String, String)],
    view: &dyn View,
    out: &mut Vec<u8>,
) {
    let requested: Vec<Vec<u8>> =
        client.args().iter().skip(1).map(<[u8]>::to_ascii_lowercase).collect();
    let has = |names: &[&str]| {
        requested.iter().any(|requested| names.iter().any(|name| requested == name.as_bytes()))
    };
    let wants_all = has(&["all", "everything"]);
    let wants_default = has(&["default"]) || requested.is_empty();
    let is_requested = |name: &str| {
        let is_offered = match client.port_kind() {
            PortKind::Sentinel => OF_SENTINEL_PORT.contains(&name),
            PortKind::Plain | PortKind::Cluster => name != SENTINEL,
        };
        let is_default = ![COMMANDSTATS, LATENCYSTATS].contains(&name);
        let is_implied = name != KEYSIZES && (wants_all || (wants_default && is_default));
        is_offered && (is_implied || has(&[name]))
    };
    // As in Redis, an unknown section gives an empty text, and no error.
    if !SECTIONS.iter().any(|(name, ..)| is_requested(name)) {
        return super::text(out, "");
    }
    let status = view.status();
    let inputs = Inputs { client, port_kind: client.port_kind(), view, status: &status, key_sizes };
    let mut lines = Lines(String::with_capacity(USUAL_BYTES));
    for (name, heading, section) in SECTIONS {
        if is_requested(name) {
            if !lines.0.is_empty() {
                lines.0.push_str("\r\n");
            }
            _ = write!(lines.0, "# {heading}\r\n");
            section(&inputs, &mut lines);
        }
    }
    super::text(out, &lines.0);
}

fn server(inputs: &Inputs<'_>, lines: &mut Lines) {
    let status = inputs.status;
    lines.field("redis_version", REDIS_VERSION);
    lines.field("flotilla_version", env!("CARGO_PKG_VERSION"));
    lines.field("redis_mode", inputs.port_kind.redis_mode());
    if status.process != 0 {
        lines.field("process_id", status.process);
    }
    if let Some(file) = &inputs.view.options().startup.config_file {
        lines.field("config_file", file);
    }
    lines.field("io_threads_active", u8::from(inputs.view.process().io.is_active));
    lines.field("arch_bits", usize::BITS);
    lines.field("os", std::env::consts::OS);
    if let Some(node) = status.nodes.iter().find(|node| node.id == status.me) {
        lines.field("node_name", &node.name);
        // Changes with each start, as monitoring tools expect.
        lines.field("run_id", format_args!("{:.32}{:08x}", node.name, status.incarnation));
        let port = match inputs.port_kind {
            PortKind::Plain => node.port,
            PortKind::Cluster => node.cluster_port,
            PortKind::Sentinel => inputs.client.local_port(),
        };
        lines.field("tcp_port", port);
    }
    lines.field("server_time_usec", inputs.view.now().wall_ms * 1_000);
    lines.field("wall_clock_shift_ms", status.wall_clock_shift_ms);
    lines.field("shard_clock_ahead_ms", status.shard_clock_ahead_ms);
    lines.field("uptime_in_seconds", status.uptime_ms / 1_000);
    lines.field("uptime_in_days", status.uptime_ms / 86_400_000);
    lines.field("availability_zone", &inputs.view.options().site.zone);
}

fn clients(inputs: &Inputs<'_>, lines: &mut Lines) {
    lines.field("connected_clients", inputs.status.clients);
    if let clients_max @ 1.. = inputs.view.process().clients_max {
        lines.field("maxclients", clients_max);
    }
    let (census, blocked) = inputs.view.census();
    lines.field("blocked_clients", blocked);
    lines.field("tracking_clients", inputs.status.tracking.clients);
    lines.field("sentinel_clients", inputs.status.sentinel.clients);
    lines.field("pubsub_clients", census.subscribers);
    lines.field("watching_clients", census.watchers);
    lines.field("total_watched_keys", census.watched_keys);
}

fn memory(inputs: &Inputs<'_>, lines: &mut Lines) {
    let bytes: u64 = inputs.status.data_replicas().map(|replica| replica.bytes).sum();
    let used = inputs.status.used_memory.max(bytes);
    lines.size("used_memory", used);
    if let resident @ 1.. = inputs.view.process().resident_bytes {
        lines.size("used_memory_rss", resident);
        let ratio = resident as f64 / used.max(1) as f64;
        lines.field("mem_fragmentation_ratio", format_args!("{ratio:.2}"));
        lines.field("mem_fragmentation_bytes", resident.cast_signed() - used.cast_signed());
    }
    if let total @ 1.. = inputs.view.process().system_memory_bytes {
        lines.size("total_system_memory", total);
    }
    lines.size("used_memory_peak", inputs.status.used_memory_peak.max(used));
    lines.field("used_memory_dataset", bytes);
    let [scripts, functions, libraries] = inputs.view.script_counts();
    lines.field("number_of_cached_scripts", scripts);
    lines.field("number_of_functions", functions);
    lines.field("number_of_libraries", libraries);
    lines.size("maxmemory", inputs.status.max_memory);
    lines.field("maxmemory_policy", inputs.status.cache.policy());
    lines.field("mem_not_counted_for_evict", inputs.status.cache.uncounted_bytes);
    lines.field("mem_data", inputs.status.data_memory);
    lines.field("mem_budget", inputs.status.budget_bytes);
    for (name, bytes) in &inputs.status.buffers {
        lines.field(&format!("mem_buffer_{name}"), bytes);
    }
    lines.field("lazyfree_pending_objects", inputs.status.cache.freeing);
    for CacheDatabase { database, budget, bytes } in &inputs.status.cache.databases {
        lines.field(&format!("cache_db{database}"), format_args!("budget={budget},bytes={bytes}"));
    }
    for DatabaseQuota { database, quota, bytes } in &inputs.status.cache.quotas {
        lines.field(&format!("quota_db{database}"), format_args!("quota={quota},bytes={bytes}"));
    }
}

fn persistence(inputs: &Inputs<'_>, lines: &mut Lines) {
    let loaded = inputs.status.loaded_percent;
    // Clients wait while `loading` is 1, but a follower that catches up can serve them through the
    // leaders.
    lines.field("loading", u8::from(loaded.is_some() && !inputs.status.serves));
    if let Some(percent) = loaded {
        lines.field("loading_loaded_perc", percent);
    }
    lines.field("async_loading", 0);
    lines.field("rdb_changes_since_last_save", inputs.view.unsaved_changes());
    let saves = inputs.view.save_status();
    lines.field("rdb_bgsave_in_progress", u8::from(saves.is_running));
    lines.field("rdb_last_save_time", saves.last_success_seconds);
    lines.field("rdb_last_bgsave_status", if saves.has_last_failed { "err" } else { "ok" });
    lines.field("rdb_saves", saves.successes);
    lines.field("aof_enabled", 1);
    lines.field("aof_rewrite_in_progress", 0);
    lines.field("aof_last_bgrewrite_status", if inputs.status.disk_full { "err" } else { "ok" });
    // Redis's field for a log that cannot be written; clients and monitoring tools know it.
    lines.field("aof_last_write_status", if inputs.status.disk_full { "err" } else { "ok" });
    lines.field("disk_full", if inputs.status.disk_full { "yes" } else { "no" });
    lines.field("durable", inputs.view.durability().name());
}

fn stats(inputs: &Inputs<'_>, lines: &mut Lines) {
    lines.field("total_connections_received", inputs.status.connections);
    lines.field("total_commands_processed", inputs.status.commands);
    let (total, rate) = inputs.view.traffic();
    lines.field("instantaneous_ops_per_sec", rate.commands);
    lines.field("total_net_input_bytes", total.input_bytes);
    lines.field("total_net_output_bytes", total.output_bytes);
    let kilobytes = |bytes: u64| format!("{:.2}", bytes as f64 / 1024.0);
    lines.field("instantaneous_input_kbps", kilobytes(rate.input_bytes));
    lines.field("instantaneous_output_kbps", kilobytes(rate.output_bytes));
    lines.field("rejected_connections", inputs.view.stats().rejected_connections());
    lines.field("total_error_replies", inputs.status.errors);
    let (lookups, found) = inputs
        .status
        .data_replicas()
        .fold((0, 0), |sum, replica| (sum.0 + replica.lookups, sum.1 + replica.found));
    lines.field("leased_reads", inputs.status.leased_reads);
    lines.field("keyspace_hits", found);
    lines.field("keyspace_misses", lookups - found);
    let expired: u64 = inputs.status.data_replicas().map(|replica| replica.expired).sum();
    let fields: u64 = inputs.status.data_replicas().map(|replica| replica.expired_fields).sum();
    lines.field("expired_subkeys", fields);
    lines.field("expired_keys", expired);
    let evicted: u64 = inputs.status.data_replicas().map(|replica| replica.evicted).sum();
    lines.field("evicted_keys", evicted);
    // The node never forks.
    lines.field("latest_fork_usec", 0);
    lines.field("total_forks", 0);
    let [channels, patterns, shard_channels] = inputs.view.channels();
    lines.field("pubsub_channels", channels);
    lines.field("pubsub_patterns", patterns);
    lines.field("pubsubshard_channels", shard_channels);
    let tracking = inputs.status.tracking;
    lines.field("tracking_total_keys", tracking.keys);
    lines.field("tracking_total_items", tracking.items);
    lines.field("tracking_total_prefixes", tracking.prefixes);
    lines.field("tracking_invalidations", tracking.invalidations);
    lines.field("tracking_losses", tracking.losses);
    let io = inputs.view.process().io;
    lines.field("io_threaded_reads_processed", io.reads);
    lines.field("io_threaded_writes_processed", io.writes);
    lines.field("sentinel_switches", inputs.status.sentinel.switches);
    lines.field("longest_turn_usec", inputs.status.longest_turn_micros);
    lines.field("longest_turn_lately_usec", inputs.status.longest_turn_lately_micros);
    refusals(inputs, lines);
}

/// The part of `# Stats` about closed clients, slow commands and denials.
fn refusals(inputs: &Inputs<'_>, lines: &mut Lines) {
    let stats = inputs.view.stats();
    lines.field("evicted_clients", stats.closed.for_memory);
    lines.field("client_output_buffer_limit_disconnections", stats.closed.for_output);
    let slow = stats.timing.slow_log.totals;
    let millis = |micros: u64| format!("{:.2}", micros as f64 / 1_000.0);
    lines.field("slowlog_commands_count", slow.count);
    lines.field("slowlog_commands_time_ms_max", millis(slow.micros_max));
    lines.field("slowlog_commands_time_ms_sum", millis(slow.micros));
    for (name, reason) in [
        ("auth", Reason::Auth),
        ("cmd", Reason::Command),
        ("key", Reason::Key),
        ("channel", Reason::Channel),
    ] {
        lines.field(&format!("acl_access_denied_{name}"), inputs.view.access_log().total(reason));
    }
    // No client logs in by its certificate.
    lines.field("acl_access_denied_tls_cert", 0);
}

/// This node's tracking of hot keys, from `HOTKEYS START` until `RESET`.
fn hot_keys(inputs: &Inputs<'_>, lines: &mut Lines) {
    if let Some(tracking) = &inputs.view.stats().profile.hot_keys {
        lines.field("hotkeys-tracking-active", u8::from(tracking.is_active()));
        lines.field("hotkeys-cmd-cpu-time", tracking.own_millis());
    }
}

fn key_sizes(inputs: &Inputs<'_>, lines: &mut Lines) {
    inputs.key_sizes.iter().for_each(|(name, histogram)| lines.field(name, histogram));
}

/// The CPU time of the process, in seconds. Nodes in one process report the same values.
fn cpu(inputs: &Inputs<'_>, lines: &mut Lines) {
    let process = inputs.view.process();
    let seconds = |micros: u64| format!("{}.{:06}", micros / 1_000_000, micros % 1_000_000);
    lines.field("used_cpu_sys", seconds(process.system_micros));
    lines.field("used_cpu_user", seconds(process.user_micros));
    lines.field("used_cpu_sys_children", seconds(0));
    lines.field("used_cpu_user_children", seconds(0));
}

/// One line for each command received.
fn commandstats(inputs: &Inputs<'_>, lines: &mut Lines) {
    for count in inputs.view.commands() {
        let CommandCount { spec, calls, micros, rejected, failed, .. } = count;
        let each = micros as f64 / calls.max(1) as f64;
        let counted = format_args!(
            "calls={calls},usec={micros},usec_per_call={each:.2},rejected_calls={rejected},\
             failed_calls={failed}"
        );
        lines.field(&format!("cmdstat_{}", spec.name), counted);
    }
}

fn modules(_: &Inputs<'_>, lines: &mut Lines) {
    for (name, version) in super::modules::MODULES {
        let rest = "api=1,filters=0,usedby=[],using=[],options=[]";
        lines.field("module", format_args!("name={name},ver={version},{rest}"));
    }
}

/// One line for each error code.
fn errorstats(inputs: &Inputs<'_>, lines: &mut Lines) {
    for (code, count) in inputs.view.error_codes() {
        let code = String::from_utf8_lossy(&code).into_owned();
        lines.field(&format!("errorstat_{code}"), format_args!("count={count}"));
    }
}

/// One line of latency percentiles for each answered command.
fn latencystats(inputs: &Inputs<'_>, lines: &mut Lines) {
    for (spec, times) in inputs.view.timing().by_name() {
        let [p50, p99, p999] = [500, 990, 999].map(|part| times.percentile(part));
        let percentiles = format_args!("p50={p50}.000,p99={p99}.000,p99.9={p999}.000");
        lines.field(&format!("latency_percentiles_usec_{}", spec.name), percentiles);
    }
}

/// The node's role, and the Redis servers that replicate through this node. Only the cluster port
/// shows a node as a replica: every plain port accepts all writes, and so is a master.
fn replication(inputs: &Inputs<'_>, lines: &mut Lines) {
    let topology = Topology::new(inputs.status, inputs.view.roles(), inputs.client.local());
    let is_cluster_port = inputs.port_kind == PortKind::Cluster;
    let master = if is_cluster_port { topology.master_of(inputs.status.me) } else { None };
    lines.field("role", if master.is_some() { "slave" } else { "master" });
    if let Some(master) = master {
        lines.field("master_host", topology.ip(master));
        lines.field("master_port", master.cluster_port);
        lines.field("master_link_status", if master.linked { "up" } else { "down" });
    }
    let replicas = inputs.view.redis_replicas();
    let offset = replication_offset(inputs.status, &replicas);
    lines.field("connected_slaves", replicas.len());
    for (number, replica) in replicas.iter().enumerate() {
        let RedisReplicaStatus { ip, port, silent_seconds: lag, losses, .. } = replica;
        let state = if replica.is_online { "online" } else { "send_bulk" };
        // `offset` is the longest stream's, and no replica lags by more than its own stream.
        let offset = offset - replica.lag_bytes;
        let line = format_args!("ip={ip},port={port},state={state},offset={offset},lag={lag}");
        lines.field(&format!("slave{number}"), format_args!("{line},losses={losses}"));
    }
    lines.field("master_failover_state", "no-failover");
    lines.field("master_replid", format_args!("{:0<40.40}", inputs.status.cluster));
    lines.field("master_repl_offset", offset);
    lines.field("importing", u8::from(inputs.view.is_importing()));
    lines.field("indexes_version", inputs.view.indexes_version());
}

/// The length of the longest stream to a Redis replica, or else the number of applied entries.
fn replication_offset(status: &Status, replicas: &[RedisReplicaStatus]) -> u64 {
    let applied = || status.data_replicas().map(|replica| replica.applied).sum();
    replicas.iter().map(|replica| replica.offset).max().unwrap_or_else(applied)
}

/// `ROLE`: the facts of `INFO replication`.
pub(super) fn role(client: &Client, view: &dyn View, out: &mut Vec<u8>) {
    let status = view.status();
    let replicas = view.redis_replicas();
    let topology = Topology::new(&status, view.roles(), client.local());
    let offset = replication_offset(&status, &replicas);
    let is_cluster_port = client.port_kind() == PortKind::Cluster;
    let master = if is_cluster_port { topology.master_of(status.me) } else { None };
    if let Some(master) = master {
        encode::array_header(out, 5);
        encode::bulk(out, "slave");
        encode::bulk(out, topology.ip(master));
        encode::integer(out, master.cluster_port.into());
        encode::bulk(out, if master.linked { "connected" } else { "connect" });
        encode::integer(out, offset as i64);
    } else {
        encode::array_header(out, 3);
        encode::bulk(out, "master");
        encode::integer(out, offset as i64);
        encode::array_header(out, replicas.len());
        for RedisReplicaStatus { ip, port, lag_bytes, .. } in replicas {
            encode::array_header(out, 3);
            for word in [ip, port.to_string(), (offset - lag_bytes).to_string()] {
                encode::bulk(out, word);
            }
        }
    }
}

fn cluster(inputs: &Inputs<'_>, lines: &mut Lines) {
    lines.field("cluster_enabled", u8::from(inputs.port_kind == PortKind::Cluster));
}

fn sentinel(inputs: &Inputs<'_>, lines: &mut Lines) {
    let master = super::sentinel::summary(inputs.client, inputs.view, inputs.status);
    lines.field("sentinel_masters", master.iter().len());
    if let Some(master) = master {
        lines.field("master0", master);
    }
}

/// One line for each database. The module's head says which keys each port counts.
fn keyspace(inputs: &Inputs<'_>, lines: &mut Lines) {
    let databases = match inputs.port_kind {
        PortKind::Plain => inputs.status.databases_of_shards(|_| true),
        _ => inputs.view.announced_keys(inputs.status),
    };
    for (database, (keys, expires)) in databases {
        // Monitoring tools expect all three fields. Redis also reports 0 for an unknown average.
        let line = format_args!("keys={keys},expires={expires},avg_ttl=0");
        lines.field(&format!("db{database}"), line);
    }
}

/// The node, then a line per shard: the replica on this node, or `role=none`.
fn raft(inputs: &Inputs<'_>, lines: &mut Lines) {
    let status = inputs.status;
    lines.field("cluster_id", &status.cluster);
    lines.field("map_epoch", status.epoch);
    lines.field("node", status.me);
    lines.field("incarnation", status.incarnation);
    lines.field("disk", status.disk);
    lines.field("repaired_entries", status.repaired);
    lines.field("ready", if status.ready { "yes" } else { "no" });
    lines.field("health", status.health.state.name());
    lines.field("waiting_for", status.waiting_for.join("; "));
    for shard in &status.shards {
        let leader = shard.leader.map_or("unknown".to_owned(), |leader| leader.to_string());
        let replica = status.replicas.iter().find(|replica| replica.shard == shard.id);
        let replica =
            replica.map_or_else(|| format!("role=none,term={}", shard.term), replica_fields);
        lines.field(&format!("shard{}", shard.id), format_args!("{replica},leader={leader}"));
    }
}

/// The fields of a local replica's line, with the lag of other nodes in entries.
fn replica_fields(replica: &ReplicaStatus) -> String {
    let mut fields = format!(
        "id={},role={},term={},commit={},applied={},last={},durable={},snapshot={},damaged={},\
         keys={},bytes={}",
        replica.id,
        replica.role,
        replica.term,
        replica.commit,
        replica.applied,
        replica.last,
        replica.durable,
        replica.snapshot,
        replica.damaged,
        replica.keys,
        replica.bytes,
    );
    for (node, entries) in &replica.lag {
        _ = write!(fields, ",lag{node}={entries}");
    }
    fields
}
