//! The banner that `up` prints when its cluster is ready: the nodes' addresses and commands to try.
//!
//! `up.rs` prints the text once, after all nodes have reported that they are ready. Each command in
//! the banner must work as printed, so it carries the port, the password's flag and the TLS files
//! of this cluster.

use std::fmt::Write as _;
use std::path::Path;

use flotilla_server::{SENTINEL_MASTER_NAME, Status};
use flotilla_tools::print::count;

use crate::cluster_file::ClusterFile;
use crate::up::DEFAULT_PORT;

/// Builds the banner from the nodes' statuses and Sentinel ports. `password_flag` passes the
/// password to other subcommands, if the nodes require one. `authority` is the CA certificate for
/// clients, if TLS is enabled.
pub(crate) fn text(
    file: &ClusterFile,
    directory: &Path,
    nodes: &[Status],
    sentinels: &[u16],
    password_flag: Option<&str>,
    authority: Option<&Path>,
) -> String {
    let numbers = file.numbers;
    // The meta shard has no slots, and is not counted. A cluster may have split since its founding.
    let with_slots = |it: &Status| it.shards.iter().filter(|it| !it.ranges.is_empty()).count();
    let mut out = format!(
        "\n{}{}, {}, {} of each: ready. Data in {}.\n\n",
        count(numbers.nodes, "node"),
        match numbers.lanes {
            1 => String::new(),
            lanes => format!(" ({lanes} in each process)"),
        },
        count(nodes.first().map_or(numbers.shards, with_slots), "shard"),
        count(numbers.replicas, "replica"),
        directory.display()
    );
    for (at, address) in file.layout.nodes.iter().enumerate() {
        // A node without a status has left the cluster.
        let Some(status) = nodes.iter().find(|status| status.me as usize == at + 1) else {
            continue;
        };
        let http = status.nodes.iter().find(|node| node.id == status.me).map(|node| node.http_port);
        let page = match http {
            Some(0) | None => String::new(),
            Some(port) => format!("   http://127.0.0.1:{port}/"),
        };
        let process = status.process;
        writeln!(out, "  node {}   {address}{page}   process {process}", at + 1)
            .expect("a string takes everything");
    }
    out.push_str("\nEach http address has a page that shows the cluster.\n");
    if crate::IS_UNOPTIMIZED {
        let _ = writeln!(out, "{}", crate::UNOPTIMIZED);
    }
    // The examples use three different nodes, if the cluster has that many.
    let at = |node: usize| &file.layout.nodes[node.min(numbers.nodes - 1)];
    let port = |node: usize| usize::from(numbers.port) + node.min(numbers.nodes - 1);
    let program = program();
    // The tools go to this port unless `--at` names another.
    let flag =
        if numbers.port == DEFAULT_PORT { String::new() } else { format!(" --at {}", at(0)) };
    let flag = flag + password_flag.unwrap_or_default();
    // The example with `nc` sends no password.
    let (login, with_netcat) = match password_flag {
        Some(_) => (" --askpass", String::new()),
        None => ("", format!("\n  printf 'GET greeting\\r\\n' | nc -q 1 127.0.0.1 {}", port(2))),
    };
    let with_tls = authority.map_or_else(String::new, |file| {
        format!("\n  redis-cli --tls --cacert {} -p {}{login} PING", file.display(), port(0))
    });
    let failover = sentinel_text(sentinels);
    let _ = write!(
        out,
        "\nTry, in another terminal, any node for any key:\n\
         \n  {program} shell{flag} SET greeting hello\
         \n  redis-cli -p {}{login} GET greeting{with_netcat}{with_tls}\
         \n  {program} status{flag}\n\
         {failover}\
         \nCtrl-C stops the cluster; the same command starts it again with its data.\n",
        port(1)
    );
    out
}

/// The connection strings for these Sentinel ports, in the forms that libraries take; empty without
/// ports.
fn sentinel_text(ports: &[u16]) -> String {
    if ports.is_empty() {
        return String::new();
    }
    let list = |form: &str, between| {
        let each = ports.iter().map(|port| form.replace("PORT", &port.to_string()));
        each.collect::<Vec<_>>().join(between)
    };
    format!(
        "\nClients go on when their node fails, if they ask Sentinel for {SENTINEL_MASTER_NAME}:\n\
         \n  Python       [{}]\
         \n  Celery       {}\
         \n  Node, Ruby   [{}]\
         \n  Go, Java     {}\n",
        list("('127.0.0.1', PORT)", ", "),
        list("sentinel://127.0.0.1:PORT", ";"),
        list("{host: '127.0.0.1', port: PORT}", ", "),
        list("127.0.0.1:PORT", ","),
    )
}

/// The name by which this program was invoked.
fn program() -> String {
    std::env::args().next().unwrap_or_else(|| "flotilla".to_owned())
}
