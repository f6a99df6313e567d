//! Client libraries that send a whole pipeline again when one reply of it invites to.

use std::process::Command;

use crate::support::Cluster;

/// Pipelines of redis-py, which retries by default. Prints each key with its reply, or the code of
/// its error.
const PIPELINES: &str = r#"
import sys, redis
r = redis.Redis(port=int(sys.argv[1]))
for round in range(int(sys.argv[2])):
    keys = [f"{sys.argv[3]}:{round}:{i}" for i in range(20)]
    with r.pipeline(transaction=False) as p:
        for key in keys:
            p.incr(key)
        try:
            replies = p.execute(raise_on_error=False)
        except redis.RedisError as error:
            replies = [error] * len(keys)
    for key, reply in zip(keys, replies):
        print(key, reply if isinstance(reply, int) else str(reply).split()[0])
"#;

/// Runs that many pipelines at a node; gives each key with what its client was told.
fn pipelines(port: u16, rounds: usize, prefix: &str) -> Vec<(String, String)> {
    let arguments = [&port.to_string(), &rounds.to_string(), prefix];
    let output = Command::new("python3").args(["-c", PIPELINES]).args(arguments).output();
    let output = output.expect("python3 is there");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).expect("it prints text");
    let pair = |line: &str| {
        let (key, reply) = line.split_once(' ').expect("a key and its reply");
        (key.to_owned(), reply.to_owned())
    };
    text.lines().map(pair).collect()
}

/// Each counter is what its client was told.
fn check(port: u16, told: &[(String, String)]) {
    let mut connection = crate::support::client(port);
    for (key, reply) in told {
        let count: Option<i64> =
            redis::cmd("GET").arg(key).query(&mut connection).expect("it is served");
        match reply.as_str() {
            "UNCERTAIN" => assert!(count.unwrap_or(1) == 1, "{key}: {count:?}"),
            "1" => assert_eq!(count, Some(1), "{key} was counted once"),
            refused => assert_eq!(count, None, "{key} was not applied: {refused}"),
        }
    }
}

#[test]
#[ignore = "needs redis-py"]
fn a_pipeline_over_a_dead_shard_is_applied_once() {
    let mut nodes = Cluster::of_partitions(2).start();
    nodes.kill(2);
    let told = pipelines(nodes.port(1), 1, "half");
    nodes.start_node(2);
    nodes.wait_until_ready();
    let applied = told.iter().filter(|(_, reply)| reply == "1").count();
    assert!(applied > 0 && applied < told.len(), "one of two shards was there: {told:?}");
    check(nodes.port(1), &told);
}

#[test]
#[ignore = "needs redis-py"]
fn pipelines_are_applied_once_while_leaders_change() {
    let mut nodes = Cluster::of_shards(3, 4).start();
    let (port, rounds) = (nodes.port(1), 3_000);
    let told = std::thread::scope(|scope| {
        let client = scope.spawn(move || pipelines(port, rounds, "moving"));
        for node in [2, 3, 2] {
            nodes.kill(node);
            nodes.start_node(node);
            nodes.wait_until_ready();
        }
        client.join().expect("the client ends")
    });
    assert_eq!(told.len(), 20 * rounds);
    check(port, &told);
}
