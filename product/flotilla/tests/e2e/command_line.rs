//! The verbs as a newcomer types them, and what they say back.

use crate::support::{Cluster, ClusterExt as _, flotilla, wait_for};

/// All that a line prints, with these variables in the environment.
fn said(line: &str, variables: &[(&str, &str)]) -> String {
    let output = flotilla().args(line.split(' ')).envs(variables.iter().copied()).output();
    let output = output.expect("it starts");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into()
}

/// One seed, which is not started yet.
fn single() -> Cluster {
    let mut cluster = Cluster::of_serve();
    cluster.seeds.truncate(1);
    cluster
}

#[test]
fn a_secured_cluster_is_reached_by_file_environment_and_the_flags_of_redis_cli() {
    let mut cluster = single();
    cluster.secure();
    cluster.start_node(1);
    cluster.wait_until_well();
    let path = |name| cluster.file(name).display().to_string();
    let (at, ca, password) = (cluster.address(1), path("ca.pem"), path("password"));
    let config = format!("seeds = ['{at}']\ntls-ca = '{ca}'\npassword-file = '{password}'");
    std::fs::write(path("node.toml"), config).expect("there is room");
    assert_eq!(said(&format!("shell -n 3 SET k v --config {}", path("node.toml")), &[]), "OK\n");
    let variables = [("FLOTILLA_AT", &*at), ("FLOTILLA_TLS_CA", &ca)];
    let url = format!("rediss://default:{}@{at}/3", Cluster::PASSWORD);
    assert!(said(&format!("shell -u {url} GET k"), &variables).starts_with("v\nwarning: "));
    let status = said(&format!("status --password-file {password}"), &variables);
    assert!(
        status.contains("at risk: shards meta, 1, 2, 3, 4 would stop without node 1"),
        "{status}"
    );

    std::fs::write(path("spaced"), format!("{} \n", Cluster::PASSWORD)).expect("there is room");
    let spaced = said(&format!("status --password-file {}", path("spaced")), &variables);
    assert!(spaced.contains("ends with white space"), "{spaced}");
    for line in ["status", "shell PING", "status -a wrong"] {
        let plain = said(line, &variables[..1]);
        assert!(plain.contains("TLS connections only") && plain.contains("--tls-ca"), "{plain}");
    }
    assert!(said("shell help get", &variables).contains("GET key"));
    let stranger = said("status", &[variables[0], ("FLOTILLA_TLS_CA", &path("node.pem"))]);
    assert!(stranger.contains("is not signed by a known authority"), "{stranger}");
}

#[test]
fn settings_tell_their_units_and_flags_without_effect_are_named() {
    let mut cluster = single();
    cluster.start_node(1);
    cluster.wait_until_well();
    for (name, value, told, field, stored) in [
        ("replace-after", "5", "replace-after: 5 seconds", "replace_after_ms", 5_000),
        ("replace_after", "1.5 h", "replace-after: 1.5 h\n", "replace_after_ms", 5_400_000),
        ("copy-rate", "8MiB/s", "copy-rate: 8MiB/s\n", "copy_rate", 8 << 20),
    ] {
        let (_, said) = cluster.run(&["set", name, value]);
        assert!(said.starts_with(told), "{said}");
        let settings = serde_json::to_value(cluster.status(1).settings).expect("they are JSON");
        assert_eq!(settings[field], stored);
    }
    let http = said(&format!("status -p {}", cluster.status(1).nodes[0].http_port), &[]);
    assert!(http.contains("this is an HTTP port"), "{http}");
    assert!(!cluster.process(1).printed().contains("has no effect"));
    cluster.stop(1);
    std::fs::write(cluster.file("spaced"), "password \n").expect("there is room");
    let password = format!("--password-file={}", cluster.file("spaced").display()).leak();
    cluster.flags = vec!["--shards=8", "--replicas=5", "--port=1", "--max-memory=1.5G", password];
    cluster.start_node(1);
    for flag in ["--shards 8", "--replicas 5", "--port 1"] {
        cluster.wait_until_it_says(1, &format!("{flag} has no effect"));
    }
    cluster.wait_until_it_says(1, "ends with white space");
}

#[test]
fn a_node_without_tls_among_nodes_with_it_is_told_so() {
    let mut cluster = Cluster::of_serve();
    let plain = cluster.flags.clone();
    cluster.secure();
    cluster.flags.retain(|flag| *flag != "--tls-only");
    cluster.start_node(1);
    cluster.flags = plain;
    cluster.start_node(2);
    cluster.wait_until_it_says(2, "start this node with --tls-cert, --tls-key and --tls-ca");
    let forming = wait_for("node 2 answers", || {
        let said = said(&format!("status --at {}", cluster.address(2)), &[]);
        said.contains("not founded yet").then_some(said)
    });
    assert!(!forming.contains("feature level"), "{forming}");
}

#[test]
fn the_nodes_of_one_process_join_quietly_and_leave_one_by_one() {
    let mut cluster = single();
    cluster.flags = vec!["--founding-delay-ms=100", "--lanes=2", "--replicas=1"];
    cluster.start_node(1);
    cluster.start_node(3);
    wait_for("both nodes have joined", || (cluster.status(1).nodes.len() == 4).then_some(()));
    cluster.wait_until_well();
    let log = cluster.process(3).printed();
    assert!(!log.contains(" error "), "{log}");
    let (_, refusal) = cluster.run(&["set", "replicas", "3"]);
    assert!(refusal.contains("need 3 processes and the cluster has 2"), "{refusal}");
    let (_, first) = cluster.run(&["leave", &cluster.address(4)]);
    assert!(first.contains("still runs node") && !first.contains("switched off"), "{first}");
    let (_, second) = cluster.run(&["leave", &cluster.address(3)]);
    assert!(second.contains("can be switched off"), "{second}");
}
