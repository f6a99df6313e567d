//! Everyday operations: rolling restarts, node lists that differ, a second `up`, scripts.

use std::io::Write as _;
use std::process::{Output, Stdio};

use redis::Commands as _;

use crate::support::{Cluster, PortRange, Process, client, flotilla, output_of, status, wait_for};

/// Runs a verb, and returns its exit code and output.
fn ended(args: &[&str]) -> (Option<i32>, String) {
    let Output { status, stdout, stderr } = flotilla().args(args).output().expect("it starts");
    (status.code(), String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned())
}

#[test]
fn status_says_when_the_next_node_may_be_restarted() {
    let mut nodes = Cluster::of_run(3).start();
    let at = format!("127.0.0.1:{}", nodes.port(2));
    output_of(&["status", "--at", &at, "--wait"]);
    nodes.kill(1);
    let (code, text) = ended(&["status", "--at", &at]);
    assert!(code == Some(1) && text.contains("no answer"), "{text}");
    let () = client(nodes.port(2)).set("key", "value").expect("two are enough");
    nodes.start_node(1);
    let text = output_of(&["status", "--at", &at, "--wait", "30", "--json"]);
    let view: serde_json::Value = serde_json::from_str(&text).expect("JSON");
    let node = &view["nodes"][0];
    assert_eq!((node["starts"].as_u64(), node["disk"].as_u64()), (Some(2), Some(0)), "{view}");
    assert_eq!(node["process"].as_u64(), Some(nodes.process_id(1).into()));
    for shard in view["shards"].as_array().expect("a list") {
        assert!(
            shard["replicas"].as_array().expect("a list").iter().all(|it| it["caught_up"] == true)
        );
    }
}

/// A node that was started with another port than the others expect reported that they don't
/// answer, and they said nothing of it.
#[test]
fn nodes_with_different_lists_say_so() {
    let ports = PortRange::claim(3);
    let address = |node: u16| format!("127.0.0.1:{}", ports.first() + node);
    let directory = tempfile::tempdir().expect("a directory for the test");
    let start = |node: u16, others: [u16; 2]| {
        let list = others.map(|node| format!("'{}'", address(node))).join(", ");
        let mut command = flotilla();
        command.args(["run", "127.0.0.1", &(ports.first() + node).to_string()]);
        command
            .arg(format!("[[{list}]]"))
            .arg("--data")
            .arg(directory.path().join(format!("{node}")));
        Process::start(command, &directory.path().join(format!("{node}.log")))
    };
    let _processes = [start(0, [0, 1]), start(2, [0, 2])];
    for (node, other, lacks) in [(0, 2, 2), (2, 0, 2)] {
        wait_for("it says what is wrong", || {
            let waits = status(ports.first() + node)?.waiting_for.join("\n");
            let said = format!("{} answers, but ", address(other));
            (waits.contains(&said) && waits.contains(&format!("list lacks {}", address(lacks))))
                .then_some(())
        });
    }
}

#[test]
fn a_second_up_is_told_that_the_first_one_runs() {
    let mut up = Cluster::of_up(1).start();
    let data = up.data_root();
    let data = data.to_str().expect("a plain path");
    let (code, text) = ended(&["up", "--port", "7911", "--data", data]);
    assert!(code == Some(1) && text.contains("another `flotilla up` is using"), "{text}");
    let said = status(up.port(1)).expect("it answers");
    assert!(up.parent().printed().contains(&format!("process {}\n", said.process)));
    let (code, text) = ended(&["inspect", "dir", data]);
    assert!(code == Some(0) && text.contains("node-1: "), "{text}");
    let (code, text) = ended(&["inspect", "dir", "/proc/self/fdinfo"]);
    assert!(code == Some(1) && text.contains("no log"), "{text}");
}

#[test]
fn the_shell_reads_commands_as_redis_cli_does() {
    let nodes = Cluster::of_run(1).start();
    let mut shell = flotilla();
    shell.args(["shell", "--at", &format!("127.0.0.1:{}", nodes.port(1))]);
    shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut shell = shell.spawn().expect("it starts");
    let lines = b"SET a \"b c\"\nGET a\n\nGET\nMGET a none a\nGET none\nexit\nPING\n";
    shell.stdin.take().expect("it is piped").write_all(lines).expect("it reads");
    let Output { status, stdout, stderr } = shell.wait_with_output().expect("it ends");
    assert_eq!(String::from_utf8_lossy(&stdout), "OK\nb c\nb c\n\nb c\n\n");
    let error = "ERR wrong number of arguments for 'get' command\n";
    assert_eq!((String::from_utf8_lossy(&stderr).as_ref(), status.code()), (error, Some(1)));
}
