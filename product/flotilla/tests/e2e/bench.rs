//! The output of `flotilla bench` for a cluster and for a server that stores nothing.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::support::{Cluster, Wire, flotilla, wait_for};

/// Runs `bench` with few keys, quickly; gives its JSON.
pub(crate) fn bench(args: &[&str]) -> Value {
    let mut command = flotilla();
    command.args(["bench", "--json", "--keys", "500", "--warmup", "0.1"]).args(args);
    let output = command.output().expect("it starts");
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{args:?}: {errors}");
    serde_json::from_slice(&output.stdout).expect("JSON")
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_else(|| panic!("no number: {value}"))
}

#[test]
fn bench_measures_a_cluster_and_finds_its_processes() {
    let up = Cluster::of_up(3).start();
    let at: Vec<_> = (1..=3).map(|node| format!("127.0.0.1:{}", up.port(node))).collect();
    let report = bench(&["--at", &at.join(","), "--connections", "6", "--seconds", "0.5"]);
    let rows = report["results"].as_array().expect("a list");
    let workloads: Vec<_> = rows.iter().map(|row| &row["workload"]).collect();
    assert_eq!(workloads, ["set", "get"]);
    assert_eq!(report["settings"]["loop"], "closed");
    for row in rows {
        assert!(row["system"].as_str().is_some_and(|name| name.starts_with("flotilla ")), "{row}");
        assert_eq!(row["targets"].as_array().map(Vec::len), Some(3));
        for none in ["errors", "nulls", "unanswered", "broken_connections"] {
            assert_eq!(row[none], 0, "{row}");
        }
        let operations = number(&row["operations"]);
        let throughput = operations / number(&row["seconds"]);
        assert!(operations > 0.0);
        assert!((throughput / number(&row["operations_per_second"]) - 1.0).abs() < 1e-6);
        let latency = &row["latency_micros"];
        let ascending: Vec<_> =
            ["p50", "p90", "p99", "p999", "p9999", "max"].map(|of| number(&latency[of])).into();
        assert!(ascending[0] > 0.0 && ascending.is_sorted(), "{latency}");
        let cpu = &row["cpu_micros_per_operation"];
        for of in ["servers", "generator", "machine_without_generator"] {
            assert!(number(&cpu[of]) > 0.0, "{cpu}");
        }
    }
    // Tests may run in memory, and do run in debug builds: then the report says so.
    let has_caveats = report["caveats"].as_array().is_some_and(|caveats| !caveats.is_empty());
    assert_eq!(report["quotable"], !has_caveats);
}

/// Clients that follow the map ask each node for its slots: nobody answers `MOVED`.
#[test]
fn bench_follows_the_map_of_a_cluster() {
    let up = Cluster::of_lanes(6, 2).start();
    let at = format!("127.0.0.1:{}", up.port(2));
    let load = ["--cluster", "--connections", "6", "--seconds", "0.5"];
    // A busy machine can make another node lead meanwhile: such a run shows nothing.
    let report = wait_for("a run from whose start to whose end the same nodes have slots", || {
        let led = primaries(&up);
        let report = bench(&[&["--at", &at], &load[..]].concat());
        (targets(&report["results"][0]) == led && primaries(&up) == led).then_some(report)
    });
    assert_eq!(report["settings"]["cluster"], true);
    for row in report["results"].as_array().expect("a list") {
        assert!(targets(row).len() > 1, "{row}");
        assert!(number(&row["operations"]) > 0.0, "{row}");
        assert_eq!((&row["errors"], &row["nulls"]), (&0.into(), &0.into()), "{row}");
    }
    let few = ["bench", "--cluster", "--keys", "1", "--at", &at];
    let output = flotilla().args(few).output().expect("it starts");
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(!output.status.success() && error.contains("none of the 1 keys"), "{error}");
}

/// The addresses of the nodes that have slots.
fn primaries(up: &Cluster) -> BTreeSet<String> {
    let nodes = Wire::connect(up.port(2) + 1_000).expect("the port is open").say("CLUSTER NODES");
    let with_slots = nodes.lines().filter(|line| line.contains("connected "));
    with_slots.filter_map(|line| line.split([' ', '@']).nth(1)).map(str::to_owned).collect()
}

/// The nodes that were asked.
fn targets(row: &Value) -> BTreeSet<String> {
    let targets = row["targets"].as_array().expect("a list");
    targets.iter().map(|target| target.as_str().expect("an address").to_owned()).collect()
}

#[test]
fn bench_pipelines_a_share_of_reads_for_a_number_of_requests() {
    let nodes = Cluster::of_run(1).start();
    let at = format!("127.0.0.1:{}", nodes.port(1));
    let args = ["--pipeline", "8", "--connections", "2", "--read-share", "0.9"];
    let report = bench(&[&["--at", &at, "--requests", "2000"], &args[..]].concat());
    let row = &report["results"][0];
    assert_eq!((&row["workload"], number(&row["read_share"])), (&"mixed".into(), 0.9));
    assert!((2_000.0..2_016.0).contains(&number(&row["operations"])), "{row}");
    assert_eq!(row["errors"], 0, "{row}");
}

#[test]
fn bench_finds_the_keys_of_a_run_before() {
    let nodes = Cluster::of_run(1).start();
    let at = format!("127.0.0.1:{}", nodes.port(1));
    let nulls = |more: &[&str]| {
        let load = ["--at", &at, "--workload", "get", "--requests", "500"];
        bench(&[&load[..], more].concat())["results"][0]["nulls"].clone()
    };
    assert_ne!(nulls(&["--filled"]), 0, "there was none before");
    assert_eq!(nulls(&[]), 0);
    assert_eq!(nulls(&["--filled"]), 0);
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn bench_keeps_to_a_rate_and_counts_from_when_a_request_was_due() {
    let up = Cluster::of_up(3).start();
    let at = format!("127.0.0.1:{}", up.port(1));
    let directory = tempfile::tempdir().expect("a directory for the test");
    let path = |name: &str| directory.path().join(name).to_str().expect("text").to_owned();
    let (csv, svg, hgrm) = (path("runs.csv"), path("latency.svg"), path("hgrm"));
    let load = ["--rate", "400", "--seconds", "1", "--connections", "8", "--rounds", "2"];
    let work = ["--workload", "ycsb-a,ycsb-f", "--value-bytes", "16..128", "--at", &at];
    let files = ["--csv", &csv, "--svg", &svg, "--hgrm", &hgrm];
    let report = bench(&[&load[..], &work, &files].concat());
    assert_eq!(report["settings"]["loop"], "open");
    let rows = report["results"].as_array().expect("a list");
    let workloads: Vec<_> = rows.iter().map(|row| &row["workload"]).collect();
    assert_eq!(workloads, ["ycsb-a", "ycsb-f"]);
    for row in rows {
        assert_eq!((&row["distribution"], &row["errors"]), (&"zipfian".into(), &0.into()), "{row}");
        assert_eq!(row["offered_per_second"], 400.0);
        // As many as are due at random moments of one second, and what a busy machine leaves
        // unanswered in the other round.
        let asked_for = number(&row["operations"]) + number(&row["unanswered"]);
        assert!((300.0..1_000.0).contains(&asked_for), "{row}");
        let (whole, service) = (&row["latency_micros"], &row["service_micros"]);
        assert!(number(&whole["max"]) >= number(&service["p50"]), "{row}");
        assert!(number(&row["latency_micros_of"]["read"]["p50"]) > 0.0, "{row}");
    }
    let lines = std::fs::read_to_string(csv).expect("it is written");
    assert_eq!(lines.lines().count(), 1 + 2 * 2, "{lines}");
    let drawing = std::fs::read_to_string(svg).expect("it is written");
    assert!(drawing.starts_with("<svg ") && drawing.contains("ycsb-f"), "{drawing}");
    let names = std::fs::read_dir(hgrm).expect("it is written");
    assert_eq!(names.count(), 2);
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn bench_compares_two_clusters_turn_by_turn() {
    let (ours, theirs) = (Cluster::of_run(1).start(), Cluster::of_run(1).start());
    let at = [&ours, &theirs].map(|nodes| format!("127.0.0.1:{}", nodes.port(1)));
    let load = ["--connections", "2", "--workload", "get", "--seconds", "0.2", "--gate"];
    let place = tempfile::tempdir().expect("a directory for the test");
    let place = place.path().to_str().expect("its name is text");
    let more = ["--at", &at[0], "--vs", &at[1], "--rounds", "6", "--redis-data", place];
    let report = bench(&[&load[..], &more].concat());
    let rows = report["results"].as_array().expect("a list");
    assert_eq!(rows.len(), 2);
    let names = [0, 1].map(|row| rows[row]["system"].as_str().expect("text"));
    assert!(names[0].ends_with(&at[0]) && names[1].ends_with(&at[1]), "{names:?}");
    let ratios = &rows[0]["ratios"];
    assert_eq!(ratios["to"], names[1]);
    let ratio = &ratios["operations_per_second"];
    // As many again, and all of them used, where too few were quiet.
    let pairs =
        if rows[0]["disturbed_rounds"] == 0 && rows[1]["disturbed_rounds"] == 0 { 6 } else { 12 };
    assert_eq!(ratio["pairs"], pairs);
    let ends: Vec<_> = (0..2).map(|end| number(&ratio["interval"][end])).collect();
    assert!(ends[0] <= number(&ratio["median"]) && number(&ratio["median"]) <= ends[1], "{ratio}");
    assert!(rows[1]["ratios"].is_null() && rows[0]["ratio_to_redis"].is_null());
}

#[test]
fn bench_says_what_it_does_not_understand() {
    for (args, part) in [
        (&["--rate", "0"][..], "operations per second (above 0)"),
        (&["--value-bytes", "64..16"], "the smaller size must come first"),
        (&["--vs", "127.0.0.1:1", "--vs-redis"], "cannot be used with"),
        (&["--workload", "ycsb-e"], "possible values"),
        (&["--workload", "set,get,set"], "--workload names a workload twice"),
    ] {
        let output = flotilla().arg("bench").args(args).output().expect("it starts");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && errors.contains(part), "{args:?}: {errors}");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn bench_compares_with_a_redis_that_syncs_every_write() {
    let nodes = Cluster::of_run(1).start();
    let at = format!("127.0.0.1:{}", nodes.port(1));
    let directory = tempfile::tempdir().expect("a directory for the test");
    let place = directory.path().to_str().expect("its name is text");
    let args = ["--at", &at, "--vs-redis", "--redis-data", place, "--seconds", "0.2"];
    let report = bench(&[&args, &["--rounds", "2"][..]].concat());
    let rows = report["results"].as_array().expect("a list");
    let systems: Vec<_> = rows.iter().map(|row| row["system"].as_str().expect("text")).collect();
    assert_eq!(systems.len(), 4);
    assert!(systems[0].starts_with("flotilla ") && systems[1].starts_with("redis "), "{systems:?}");
    assert!(number(&rows[0]["ratio_to_redis"]) > 0.0 && rows[1]["ratio_to_redis"].is_null());
    assert_eq!(rows[1]["rounds"].as_array().map(Vec::len), Some(2));
    assert!(number(&rows[1]["cpu_micros_per_operation"]["servers"]) > 0.0);
    let left = std::fs::read_dir(directory.path()).expect("it is there").count();
    assert_eq!(left, 0, "the server's directory is removed");
}

#[test]
fn bench_says_where_nobody_answers() {
    let output = flotilla().args(["bench", "--at", "127.0.0.1:1"]).output().expect("it starts");
    assert_eq!(output.status.code(), Some(1));
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.contains("cannot connect to 127.0.0.1:1"), "{errors}");
}
