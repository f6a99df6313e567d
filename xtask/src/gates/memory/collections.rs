//! `cargo xtask memory --collections`: what an element of a hash, a list, a set or a sorted set
//! takes, beside a redis-server.
//!
//! Each kind is filled into a new node and into a new server, once as many small collections, once
//! as ten of a million elements. A node has written its snapshots and dropped its log before its
//! memory is read, with and without the collections.

use std::fs;
use std::mem::take;
use std::path::Path;

use anyhow::Context as _;
use flotilla_resp::encode_command;

use super::node::{Node, PORT, memory_of};
use super::{Redis, number, settled, wait_for_snapshots};
use crate::connection::Connection;

/// Elements of a small collection, and how many such there are.
const SMALL: (u64, u64) = (10, 1_000_000);
/// The same of large ones.
const LARGE: (u64, u64) = (1_000_000, 10);
/// Elements that one command adds, at most.
const AT_ONCE: u64 = 1_000;
/// Commands under way at once.
const BATCH: usize = 100;
/// What is written until a node has dropped the log that it has filled its table by.
static PADDING: [u8; 1 << 20] = [b'x'; 1 << 20];

/// A kind of collection: the command that adds to it, and the arguments for an element.
struct Kind {
    name: &'static str,
    command: &'static str,
    element: fn(u64) -> Vec<String>,
}

/// An element has ten bytes; so has the value of a field.
const KINDS: [Kind; 4] = [
    Kind { name: "hash", command: "HSET", element: |n| vec![ten_bytes('f', n), ten_bytes('v', n)] },
    Kind { name: "list", command: "RPUSH", element: |n| vec![ten_bytes('e', n)] },
    Kind { name: "set", command: "SADD", element: |n| vec![ten_bytes('m', n)] },
    Kind {
        name: "sorted set",
        command: "ZADD",
        element: |n| vec![(n * 7 % 1_000_003).to_string(), ten_bytes('m', n)],
    },
];

fn ten_bytes(letter: char, number: u64) -> String {
    format!("{letter}{number:09}")
}

/// Prints the table.
pub(super) fn run(directory: &Path) -> anyhow::Result<()> {
    println!("| bytes per element | small: a node | redis-server | large: a node | redis-server |");
    println!("|---|--:|--:|--:|--:|");
    for kind in &KINDS {
        let mut row = vec![kind.name.to_owned()];
        for size in [SMALL, LARGE] {
            eprintln!("{} of {} elements", kind.name, size.0);
            let data = directory.join(format!("{}-{}", kind.command, size.0));
            fs::create_dir_all(&data)
                .with_context(|| format!("can't create {}", data.display()))?;
            let ours = of_node(&data, kind, size)?;
            let theirs = of_redis(kind, size)?;
            let theirs = theirs.map_or("not installed".to_owned(), number);
            row.extend([number(ours), theirs]);
        }
        println!("| {} |", row.join(" | "));
    }
    Ok(())
}

fn of_node(data: &Path, kind: &Kind, size: (u64, u64)) -> anyhow::Result<f64> {
    let node = Node::start(data)?;
    let mut client = Connection::open(PORT)?;
    let mut at_rest = || {
        // Each shard drops its log when it has a snapshot. One that has begun already leaves some.
        wait_for_snapshots(&node)?;
        while !node.writes_snapshot() {
            for key in ["{a}pad", "{b}pad", "{c}pad"] {
                let mut request = Vec::new();
                encode_command(&[b"SET", key.as_bytes(), &PADDING], &mut request);
                client.pipeline(&request, 1)?;
            }
        }
        wait_for_snapshots(&node)?;
        settled(|| Ok(node.memory()))
    };
    let empty = at_rest()?;
    let mut other = Connection::open(PORT)?;
    fill(&mut other, kind, size)?;
    Ok(per_element(at_rest()?, empty, size))
}

fn of_redis(kind: &Kind, size: (u64, u64)) -> anyhow::Result<Option<f64>> {
    let Some((redis, mut client)) = Redis::start()? else { return Ok(None) };
    let memory = || Ok(memory_of(redis.0.id()));
    let empty = settled(memory)?;
    fill(&mut client, kind, size)?;
    Ok(Some(per_element(settled(memory)?, empty, size)))
}

fn per_element(filled: u64, empty: u64, (elements, collections): (u64, u64)) -> f64 {
    filled.saturating_sub(empty) as f64 / (elements * collections) as f64
}

fn fill(client: &mut Connection, kind: &Kind, (elements, count): (u64, u64)) -> anyhow::Result<()> {
    let (mut request, mut commands) = (Vec::new(), 0);
    for collection in 0..count {
        for first in (0..elements).step_by(AT_ONCE as usize) {
            let mut words = vec![kind.command.to_owned(), format!("key:{collection:012}")];
            let added = first..(first + AT_ONCE).min(elements);
            words.extend(added.flat_map(|number| (kind.element)(number)));
            let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
            encode_command(&words, &mut request);
            commands += 1;
            if commands == BATCH {
                client.pipeline(&take(&mut request), take(&mut commands))?;
            }
        }
    }
    client.pipeline(&request, commands).map(drop)
}
