//! `cargo xtask memory --collections`: the memory per element of a hash, a list, a set and a sorted
//! set, in a node and in redis-server.
//!
//! Each type is filled into fresh servers, once as many small collections and once as ten
//! collections of a million elements. A node writes snapshots and compacts its log before each
//! reading, with and without the collections.

use std::fs;
use std::mem::take;
use std::path::Path;

use anyhow::Context as _;
use flotilla_resp::encode_command;

use super::node::{Node, memory_of};
use super::{number, settled, start_redis, wait_for_snapshots};
use crate::connection::Connection;

/// The elements per small collection, and the number of such collections.
const SMALL: (u64, u64) = (10, 1_000_000);
/// The same for large collections.
const LARGE: (u64, u64) = (1_000_000, 10);
/// The maximum number of elements per command.
const AT_ONCE: u64 = 1_000;
/// The pipeline depth.
const BATCH: usize = 100;
/// A value that is written repeatedly until the node compacts its log.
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
    let mut client = Connection::open(node.port())?;
    let mut at_rest = || {
        // Each shard compacts its log after a snapshot. A snapshot that began earlier leaves
        // entries behind.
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
    let mut other = Connection::open(node.port())?;
    fill(&mut other, kind, size)?;
    Ok(per_element(at_rest()?, empty, size))
}

fn of_redis(kind: &Kind, size: (u64, u64)) -> anyhow::Result<Option<f64>> {
    let Some((redis, mut client)) = start_redis()? else { return Ok(None) };
    let memory = || Ok(memory_of(redis.process.id()));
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
