use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use flotilla_node::{
    Cause, Finding, Health, HealthState, NodeHealth, NodeStatus, Process, ReplicaStatus,
    ShardHealth, ShardStatus, Status, Tolerance,
};

use super::*;

/// Returns the report of a leader with a lagging follower, and of a shard without a leader.
fn report() -> Report {
    let replica = ReplicaStatus {
        shard: 1,
        role: "leader".to_owned(),
        keys: 10,
        expiring_keys: 4,
        databases: vec![(3, 2, 1)],
        lookups: 9,
        found: 7,
        expired: 5,
        lag: vec![(2, 30)],
        survivable_losses: Some(1),
        ..ReplicaStatus::default()
    };
    let follower =
        ReplicaStatus { shard: 2, role: "follower".to_owned(), keys: 100, ..replica.clone() };
    let follower = ReplicaStatus { lag: Vec::new(), survivable_losses: None, ..follower };
    let shard = |id, leader| ShardStatus { id, leader, ..ShardStatus::default() };
    let status = Status {
        health: health(),
        used_memory: 600,
        max_memory: 1_000,
        disk_free_bytes: 40,
        disk_total_bytes: 50,
        nodes: vec![NodeStatus::default()],
        shards: vec![shard(1, Some(1)), shard(2, None)],
        replicas: vec![replica, follower],
        readers: vec![flotilla_node::ReaderStatus::default()],
        ..Status::default()
    };
    let mut report = Report { status, certificate_expires_at: Some(5), ..Report::default() };
    report.figures.errors = vec![("ERR".to_owned(), 2)];
    report.figures.process =
        Process { resident_bytes: 700, user_micros: 1_500_000, ..Process::default() };
    report.sync_times.record(70, 3);
    report
}

fn health() -> Health {
    let zones = [("a \"b\"".to_owned(), true)].into();
    let text = String::new();
    Health {
        state: HealthState::Degraded,
        findings: vec![Finding { node: 2, cause: Cause::SlowDisk, peer: None, text }],
        tolerance: Some(Tolerance { nodes: 1, zones, ..Tolerance::default() }),
        nodes: vec![NodeHealth { id: 2, round_trip_micros: Some(1_500), ..NodeHealth::default() }],
        shards: vec![ShardHealth { id: 1, writes_per_second: 70, ..ShardHealth::default() }],
        ..Health::default()
    }
}

/// Returns the sample names of all metric families in `text`, with their suffixes.
fn names(text: &str) -> BTreeSet<String> {
    let families = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '));
    families
        .flat_map(|(name, kind)| match kind {
            "counter" => vec![format!("{name}_total")],
            "histogram" => ["bucket", "sum", "count"].map(|end| format!("{name}_{end}")).into(),
            _ => vec![name.to_owned()],
        })
        .collect()
}

#[test]
fn figures_are_written_as_monitors_read_them() {
    let text = text(report(), true);
    for line in [
        "redis_up 1",
        "flotilla_health{state=\"degraded\"} 1",
        "flotilla_health{state=\"well\"} 0",
        "flotilla_node_sick{node=\"2\",cause=\"slow_disk\"} 1",
        r#"flotilla_zone_may_fail{zone="a \"b\""} 1"#,
        "flotilla_round_trip_seconds{node=\"2\"} 0.0015",
        "flotilla_shard_writes_per_second{shard=\"1\"} 70",
        "redis_db_keys{db=\"db0\"} 8",
        "redis_db_keys{db=\"db3\"} 2",
        "redis_db_keys_expiring{db=\"db0\"} 3",
        "redis_keyspace_hits_total 14",
        "redis_keyspace_misses_total 4",
        "redis_errors_total{err=\"ERR\"} 2",
        "redis_cpu_user_seconds_total 1.5",
        "flotilla_shards_without_leader 1",
        "flotilla_unreachable_nodes 1",
        "flotilla_survivable_losses{shard=\"1\"} 1",
        "flotilla_replica_lag_entries{shard=\"1\",node=\"2\"} 30",
        "flotilla_memory_free_bytes 400",
        "flotilla_sync_duration_seconds_bucket{le=\"0.0001\"} 3",
        "flotilla_sync_duration_seconds_bucket{le=\"+Inf\"} 3",
        "flotilla_sync_duration_seconds_sum 0.00021",
    ] {
        assert!(text.lines().any(|written| written == line), "there is no '{line}' in\n{text}");
    }
    assert!(text.ends_with("# EOF\n"));
}

#[test]
fn what_is_not_known_is_left_out() {
    let known = names(&text(Report::default(), true));
    for name in
        ["redis_memory_used_bytes", "flotilla_disk_free_bytes", "flotilla_memory_free_bytes"]
    {
        assert!(!known.contains(name), "{name}");
    }
}

#[test]
fn stuck_node_reports_unknown_health() {
    let text = text(report(), false);
    assert!(text.contains("flotilla_health{state=\"unknown\"} 1") && !text.contains("may_fail"));
}

/// Renaming a metric requires updating the dashboard and the alerts.
#[test]
fn the_board_and_the_alerts_name_figures_that_exist() {
    let known = names(&text(report(), true));
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for file in ["docs/monitoring/grafana.json", "deploy/chart/files/alerts.yml"] {
        let text = fs::read_to_string(folder.join(file)).expect("the file is checked in");
        let is_of_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
        let ours = |word: &&str| word.starts_with("redis_") || word.starts_with("flotilla_");
        let named: BTreeSet<&str> = text.split(|it| !is_of_name(it)).filter(ours).collect();
        assert!(named.len() > 10, "{file} names {named:?}");
        let unknown: Vec<_> = named.iter().filter(|name| !known.contains(**name)).collect();
        assert!(unknown.is_empty(), "{file} names metrics that don't exist: {unknown:?}");
    }
}

/// Checks the names that the dashboard of redis_exporter reads.
#[test]
fn boards_made_for_redis_work() {
    let known = names(&text(report(), true));
    for name in [
        "uptime_in_seconds",
        "connected_clients",
        "blocked_clients",
        "memory_used_bytes",
        "memory_max_bytes",
        "commands_total",
        "commands_duration_seconds_total",
        "keyspace_hits_total",
        "keyspace_misses_total",
        "net_input_bytes_total",
        "net_output_bytes_total",
        "db_keys",
        "db_keys_expiring",
        "expired_keys_total",
        "evicted_keys_total",
    ] {
        assert!(known.contains(&format!("redis_{name}")), "{name}");
    }
}
