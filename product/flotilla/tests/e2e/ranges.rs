//! The ends of the settings that the simulator's sweeps can't try: ports, signals and files.

use std::path::Path;

use flotilla_server::{SETTINGS, SettingScope};

use crate::support::{Network, Process, flotilla, is_running, program, wait_for};

const PORT: u32 = 7000;

#[test]
#[ignore = "needs root, ip and redis-cli"]
fn serve_works_or_advises_with_each_port_at_its_ends_in_namespaces() {
    let mut network = Network::new("ports");
    let help = network.ask(program(), &["serve", "--help"]);
    let flags = help.lines().filter_map(|line| line.split_whitespace().next());
    let ports = flags.filter(|flag| flag.starts_with("--") && flag.ends_with("port"));
    let ends = ports.flat_map(|flag| [0, 1, u16::MAX.into()].map(|end| (flag, end)));
    let mut refused = Vec::new();
    for (flag, end) in ends.chain([("--stop-wait", 0), ("--stop-wait", u32::MAX)]) {
        let directory = tempfile::tempdir().expect("a directory for the test");
        if let Err(advice) = live_through(&mut network, directory.path(), flag, end) {
            assert!(advice.contains("port"), "{flag} {end}: {advice}");
            refused.push((flag, end));
        }
        network.stop();
    }
    assert_eq!(refused, [("--port", 0), ("--tls-port", 0)]);
}

/// Founds a cluster, adds a node, and stops the first one. An error is that node's refusal.
fn live_through(network: &mut Network, root: &Path, flag: &str, end: u32) -> Result<(), String> {
    let port = if flag == "--port" { end } else { PORT };
    let address = |machine: u8| format!("127.0.0.{machine}:{port}");
    let authority = flotilla_server::Authority::create(&root.join("ca")).expect("there is room");
    authority.issue(&root.join("cert"), &root.join("key")).expect("there is room");
    let start = |network: &mut Network, machine: u8| {
        let mut command = network.command(program());
        command.args(["serve", "--insecure", "--founding-delay-ms=100", "--segment-bytes=4194304"]);
        command.args(["--tls-cert=cert", "--tls-key=key", flag, &end.to_string()]);
        command.args(["--seeds", &[1, 2, 3].map(address).join(",")]);
        command.args(["--advertise", &address(machine), "--data", &machine.to_string()]);
        command.current_dir(root);
        network.nodes.push(Process::start(command, &root.join(format!("{machine}.log"))));
    };
    for seed in 1..=3 {
        start(network, seed);
    }
    await_reply(network, &address(1), &["SET", "kept", "1"], "OK")?;
    start(network, 4);
    await_reply(network, &address(4), &["GET", "kept"], "1").expect("the cluster grows");
    network.nodes.remove(0).terminate();
    await_reply(network, &address(4), &["GETEX", "kept"], "1").expect("the cluster fails over");
    Ok(())
}

#[test]
#[ignore = "needs root, ip and redis-cli"]
fn redis_server_works_or_advises_with_any_number_in_a_start_setting_in_namespaces() {
    let mut network = Network::new("start");
    // In `bind` a number is an address, at which the client would not look for the node.
    let rows = SETTINGS.iter().filter(|row| row.scope == SettingScope::Start && row.name != "bind");
    for (name, end) in rows.flat_map(|row| [0, 1, 65_535, u32::MAX].map(|end| (row.name, end))) {
        let directory = tempfile::tempdir().expect("a directory for the test");
        let mut command = network.command(program());
        command.args(["redis-server", "--port", &PORT.to_string()]).current_dir(&directory);
        command.args([format!("--{name}"), end.to_string()]);
        network.nodes.push(Process::start(command, &directory.path().join("log")));
        let address = format!("127.0.0.1:{}", if name == "port" { end } else { PORT });
        if let Err(advice) = await_reply(&mut network, &address, &["SET", "a", "1"], "OK") {
            let names_file = advice.contains(&format!("/{end}"));
            assert!(advice.contains(name) || names_file, "{name} {end}: {advice}");
        }
        network.stop();
    }
}

#[test]
fn run_refuses_more_nodes_than_a_cluster_may_have() {
    let directory = tempfile::tempdir().expect("a directory for the test");
    let partitions: Vec<_> = (1..=65).map(|machine| [format!("127.0.0.{machine}:1")]).collect();
    let mut command = flotilla();
    command.args(["run", "127.0.0.1", "1", &format!("{partitions:?}")]).current_dir(&directory);
    let mut node = Process::start(command, &directory.path().join("log"));
    assert!(!node.wait().success() && node.printed().contains("at most 64: name fewer"));
}

/// Repeats a command until it gets this reply. If the first node ends, its output is the error.
fn await_reply(
    network: &mut Network,
    address: &str,
    words: &[&str],
    reply: &str,
) -> Result<(), String> {
    wait_for(&format!("{address} answers {words:?}"), || {
        let first = &mut network.nodes[0];
        if !is_running(first.id()) {
            assert!(matches!(first.wait().code(), Some(1 | 2)), "{}", first.printed());
            return Some(Err(first.printed()));
        }
        let mut client = network.command("redis-cli");
        let output = client.args(["-u", &format!("redis://{address}")]).args(words).output();
        (output.expect("it is there").stdout.trim_ascii() == reply.as_bytes()).then_some(Ok(()))
    })
}
