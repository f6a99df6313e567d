//! `cargo xtask memory`: a node's total memory per key.
//!
//! One real node with three shards is filled with keys of 16 bytes and values of 32. Keys are then
//! overwritten until the node has written snapshots and compacted its log; that state counts as *at
//! rest*. The peak before the snapshots is reported too. The measure is resident memory, minus that
//! of the empty process. If redis-server is installed, an instance without persistence is filled in
//! the same way. `--collections` measures hashes, lists, sets and sorted sets instead
//! ([`collections`]).

mod collections;
mod node;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use flotilla_resp::encode_command;
use flotilla_testkit::RedisServer;

use super::Update;
use super::bounds::{Measure, number, settle};
use crate::connection::Connection;
use crate::program;
use node::{Node, memory_of};

/// The number of keys for which there is a bound.
const KEYS: u64 = 10_000_000;
/// The pipeline depth.
const BATCH: u64 = 1_000;
/// The number of keys overwritten between two checks for a snapshot.
const STEP: u64 = 20_000;
/// Memory has settled once it has changed by less than 1 % for this long.
const SETTLED: Duration = Duration::from_secs(3);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time limit for memory to settle, a server to start, or snapshots to finish. A quiet machine
/// needs ten seconds.
const TIMEOUT: Duration = Duration::from_mins(15);

/// The options after the verb.
#[derive(Debug, PartialEq, Eq, clap::Args)]
pub(crate) struct Options {
    /// The number of keys; only the default has a bound
    #[arg(long, default_value_t = KEYS, conflicts_with = "write")]
    #[arg(value_parser = clap::value_parser!(u64).range(BATCH..))]
    keys: u64,
    /// Store the node's data below this directory
    #[arg(long, value_name = "DIRECTORY", default_value = ".")]
    data: PathBuf,
    /// Use this binary of Flotilla instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    #[command(flatten)]
    update: Update,
    /// Measure elements of hashes, lists, sets and sorted sets instead of keys
    #[arg(long)]
    collections: bool,
}

/// Bytes of memory for each key.
struct Taken {
    /// Right after all keys were written.
    filled: f64,
    /// The peak before the snapshots, which includes the log in memory.
    before: f64,
    /// After the snapshots.
    at_rest: f64,
}

/// Runs the verb.
pub(crate) fn run(options: &Options) -> anyhow::Result<()> {
    program::use_or_build(options.program.as_deref())?;
    let directory = options.data.join(format!("flotilla-memory-{}", std::process::id()));
    fs::create_dir_all(&directory)
        .with_context(|| format!("can't create {}", directory.display()))?;
    let taken = if options.collections {
        collections::run(&directory).map(|()| None)
    } else {
        measure_node(options.keys, &directory).map(Some)
    };
    fs::remove_dir_all(&directory)
        .with_context(|| format!("can't remove {}", directory.display()))?;
    let Some(taken) = taken? else { return Ok(()) };
    let what = format!("bytes per key, {} keys of 16 bytes, values of 32", options.keys);
    println!("| {what} | filled | before snapshots | at rest |");
    println!("|---|--:|--:|--:|");
    let [filled, before, at_rest] = [taken.filled, taken.before, taken.at_rest].map(number);
    println!("| a node, all included | {filled} | {before} | {at_rest} |");
    match measure_redis(options.keys)? {
        Some(redis) => println!("| redis-server, memory only | {0} | {0} | {0} |", number(redis)),
        None => println!("\nredis-server is not installed (Debian's package redis-server)."),
    }
    println!();
    if options.keys != KEYS {
        return Ok(());
    }
    let value = taken.at_rest;
    settle(&[Measure { name: "memory/at-rest".to_owned(), value }], options.update.write)
}

fn measure_node(keys: u64, directory: &Path) -> anyhow::Result<Taken> {
    let node = Node::start(directory)?;
    let memory = || Ok(node.memory());
    let empty = settled(memory)?;
    let per_key = |bytes: u64| bytes.saturating_sub(empty) as f64 / keys as f64;
    eprintln!("setting {keys} keys");
    let mut client = Connection::open(node.port())?;
    set_all(&mut client, 0..keys)?;
    wait_for_snapshots(&node)?;
    let filled = settled(memory)?;
    eprintln!("setting keys again until snapshots are due");
    let mut next = 0;
    let mut before = filled;
    while !node.writes_snapshot() {
        before = before.max(memory()?);
        set_all(&mut client, next..(next + STEP).min(keys))?;
        next = if next + STEP < keys { next + STEP } else { 0 };
    }
    wait_for_snapshots(&node)?;
    let at_rest = settled(memory)?;
    Ok(Taken { filled: per_key(filled), before: per_key(before), at_rest: per_key(at_rest) })
}

/// Waits until no snapshot has been in progress for a while, since the shards take theirs in turn.
fn wait_for_snapshots(node: &Node) -> anyhow::Result<()> {
    let (until, mut since) = (Instant::now() + TIMEOUT, Instant::now());
    while since.elapsed() < SETTLED {
        ensure!(Instant::now() < until, "snapshots are written all the time");
        if node.writes_snapshot() {
            since = Instant::now();
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Waits until the memory use is stable, and returns it.
fn settled(memory: impl Fn() -> anyhow::Result<u64>) -> anyhow::Result<u64> {
    let until = Instant::now() + TIMEOUT;
    let (mut seen, mut since) = (memory()?, Instant::now());
    while since.elapsed() < SETTLED {
        ensure!(Instant::now() < until, "memory does not settle in {TIMEOUT:?}");
        thread::sleep(POLL_INTERVAL);
        let now = memory()?;
        if now.abs_diff(seen) > seen / 100 {
            (seen, since) = (now, Instant::now());
        }
    }
    memory()
}

/// Starts a Redis, and connects. Returns `None` if it is not installed.
fn start_redis() -> anyhow::Result<Option<(RedisServer, Connection)>> {
    if Command::new("redis-server").arg("--version").output().is_err() {
        return Ok(None);
    }
    let server = RedisServer::empty("redis-server");
    let client = Connection::open(server.port)?;
    Ok(Some((server, client)))
}

/// The bytes per key of a redis-server, or `None` if it is not installed.
fn measure_redis(keys: u64) -> anyhow::Result<Option<f64>> {
    let Some((redis, mut client)) = start_redis()? else { return Ok(None) };
    let memory = || Ok(memory_of(redis.process.id()));
    let empty = settled(memory)?;
    eprintln!("setting {keys} keys of a redis-server");
    set_all(&mut client, 0..keys)?;
    let filled = settled(memory)?;
    Ok(Some(filled.saturating_sub(empty) as f64 / keys as f64))
}

/// Sets these keys, in pipelined batches.
fn set_all(client: &mut Connection, keys: std::ops::Range<u64>) -> anyhow::Result<()> {
    for first in keys.clone().step_by(BATCH as usize) {
        let (end, mut request) = ((first + BATCH).min(keys.end), Vec::new());
        for key in first..end {
            let (name, value) = (format!("key:{key:012}"), format!("value:{key:026}"));
            encode_command(&[b"SET", name.as_bytes(), value.as_bytes()], &mut request);
        }
        client.pipeline(&request, (end - first) as usize)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;

    #[test]
    fn the_bound_is_that_of_ten_million_keys() {
        let parsed = crate::parsed::<Options>;
        assert_eq!(parsed("").expect("defaults").keys, 10_000_000);
        assert_eq!(parsed("--keys 5000").expect("a number").keys, 5_000);
        assert!(parsed("--write").expect("all of them").update.write);
        assert!(parsed("--collections").expect("no value").collections);
        for wrong in ["--keys", "--keys 10", "--keys 5000 --write", "5"] {
            parsed(wrong).expect_err("not understood");
        }
    }

    #[test]
    fn keys_have_sixteen_bytes_and_values_thirty_two() {
        let there = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let port = there.local_addr().expect("it is bound").port();
        let server = thread::spawn(move || {
            let (mut stream, _) = there.accept().expect("somebody comes");
            let mut bytes = vec![0; 2 * 75];
            stream.read_exact(&mut bytes).expect("two commands");
            stream.write_all(b"+OK\r\n+OK\r\n").expect("it listens");
            String::from_utf8(bytes).expect("text")
        });
        let mut client = Connection::open(port).expect("it is there");
        set_all(&mut client, 7..9).expect("both are set");
        let got = server.join().expect("it ends");
        let value = "value:00000000000000000000000007";
        let first = format!("*3\r\n$3\r\nSET\r\n$16\r\nkey:000000000007\r\n$32\r\n{value}\r\n");
        assert!(got.starts_with(&first), "{got}");
    }
}
