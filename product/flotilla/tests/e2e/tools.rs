//! The tools that come with Redis, pointed at a cluster.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Output, Stdio};

use redis::Commands as _;

use crate::support::{Cluster, client, program};

/// Keys that are there.
const KEYS: usize = 300;

/// Runs a tool on a node until it ends.
fn run(tool: &str, up: &Cluster, args: &[&str]) -> Output {
    let mut command = Command::new(tool);
    let output = command.args(["-p", &up.port(2).to_string()]).args(args).output();
    output.unwrap_or_else(|error| panic!("{tool}: {error}"))
}

fn printed(tool: &str, up: &Cluster, args: &[&str]) -> String {
    let output = run(tool, up, args);
    let errors = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{tool} {args:?}: {errors}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// The first lines of a tool that never ends.
fn first_lines(up: &Cluster, args: &[&str], count: usize) -> Vec<String> {
    let mut command = Command::new("stdbuf");
    command.args(["-oL", "redis-cli", "-p", &up.port(2).to_string()]).args(args);
    let mut tool = command.stdout(Stdio::piped()).spawn().expect("stdbuf and redis-cli start");
    let lines = BufReader::new(tool.stdout.take().expect("it is piped")).lines();
    let lines = lines.take(count).map(|line| line.expect("it prints text")).collect();
    tool.kill().expect("it runs");
    tool.wait().expect("it was killed");
    lines
}

#[test]
#[ignore = "needs redis-cli and stdbuf"]
fn redis_cli_finds_keys_and_shows_load() {
    let up = Cluster::of_up(3).start();
    let mut connection = client(up.port(1));
    for key in 0..KEYS {
        let () = connection.set(format!("key:{key}"), "x".repeat(key)).expect("it is stored");
    }
    let () = connection.rpush("list", &[1, 2, 3]).expect("it is stored");
    let biggest = printed("redis-cli", &up, &["--bigkeys"]);
    assert!(biggest.contains(&format!("Sampled {} keys", KEYS + 1)), "{biggest}");
    assert!(biggest.contains("\"key:299\"' has 299 bytes"), "{biggest}");
    assert!(biggest.contains("Biggest   list found '\"list\"' has 3 items"), "{biggest}");
    let largest = printed("redis-cli", &up, &["--memkeys"]);
    assert!(largest.contains("Biggest string found '\"key:299\"' has 3"), "{largest}");
    let found = printed("redis-cli", &up, &["--scan", "--pattern", "key:29?"]);
    assert_eq!(found.lines().count(), 10, "{found}");
    let mut elsewhere = client(up.port(2));
    for _ in 0..2_000 {
        let _: String = elsewhere.get("key:7").expect("it is read");
    }
    let hot = printed("redis-cli", &up, &["--hotkeys"]);
    let hottest = hot.lines().find(|line| line.starts_with("hot key found with counter"));
    assert!(hottest.is_some_and(|line| line.contains("\"key:7\"")), "{hot}");
    let latency = printed("redis-cli", &up, &["--latency"]);
    let samples = latency.split_whitespace().last().and_then(|count| count.parse::<u64>().ok());
    assert!(samples.is_some_and(|count| count > 1), "{latency}");

    let stat = first_lines(&up, &["--stat", "-i", "0.1"], 4);
    let columns = |line: &String| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    let rows: Vec<Vec<String>> = stat.iter().map(columns).collect();
    let [.., before, after] = rows.as_slice() else { panic!("{stat:?}") };
    assert_eq!((&before[0], &after[0]), (&(KEYS + 1).to_string(), &before[0]), "{stat:?}");
    let requests = [before, after].map(|line| line[4].parse::<u64>().expect("a number"));
    assert!(requests[0] > KEYS as u64 && requests[1] > requests[0], "{stat:?}");
}

#[test]
#[ignore = "needs redis-benchmark"]
fn redis_benchmark_runs_its_usual_tests() {
    let up = Cluster::of_up(3).start();
    let rates = printed("redis-benchmark", &up, &["-q", "-n", "1000", "-c", "10"]);
    let done: Vec<&str> = rates
        .split(['\r', '\n'])
        .filter_map(|line| line.split_once(": "))
        .filter(|(_, rest)| rest.contains("requests per second"))
        .map(|(test, _)| test)
        .collect();
    assert!(done.len() >= 18, "{done:?}");
    for test in ["PING_INLINE", "SET", "GET", "INCR", "SPOP", "ZPOPMIN", "MSET (10 keys)"] {
        assert!(done.contains(&test), "{test} in {done:?}");
    }
    let slow: Vec<redis::Value> =
        redis::cmd("SLOWLOG").arg("GET").query(&mut client(up.port(2))).expect("a log");
    assert!(slow.len() <= 10);
}

#[test]
fn the_shell_prints_the_messages_of_a_subscription() {
    let up = Cluster::of_up(3).start();
    let mut shell = Command::new(program());
    shell.args(["shell", "--at", &format!("127.0.0.1:{}", up.port(1)), "SUBSCRIBE", "news"]);
    let mut shell = shell.stdout(Stdio::piped()).spawn().expect("the shell starts");
    let mut lines = BufReader::new(shell.stdout.take().expect("it is piped")).lines();
    let mut next = || lines.by_ref().take(3).map_while(Result::ok).collect::<Vec<_>>();
    assert_eq!(next(), ["subscribe", "news", "1"]);
    let () = client(up.port(1)).publish("news", "hello").expect("it is published");
    assert_eq!(next(), ["message", "news", "hello"]);
    shell.kill().expect("it runs");
    shell.wait().expect("it was killed");
}
