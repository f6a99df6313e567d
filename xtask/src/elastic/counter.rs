//! One counter, incremented a million times on all nodes while the cluster changes.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};

use super::{Cluster, MB, is_healthy, port};
use crate::connection::Connection;

const INCREMENTS: u64 = 1_000_000;
const CLIENTS: u64 = 4;
/// The number of increments that a client pipelines.
const BATCH: u64 = 20;
/// A client moves to the next node after this many batches.
const BATCHES_PER_NODE: u64 = 50;
/// The pause between batches, so that the increments last through all changes.
const PAUSE: Duration = Duration::from_millis(4);

/// The state that clients and the operator share.
struct Counter {
    /// The ports of the nodes that clients use. A client holds the read lock during a batch.
    ports: RwLock<BTreeSet<u16>>,
    acknowledged: AtomicU64,
}

/// Nodes join, leave, are killed and renamed; the counter must end at the acknowledged number.
pub(super) fn run() -> anyhow::Result<()> {
    let mut cluster = Cluster::filled(16, 20 * MB)?;
    let ports = RwLock::new((1..=3).map(port).collect());
    let counter = &Counter { ports, acknowledged: 0.into() };
    let began = Instant::now();
    let changed_at = thread::scope(|scope| {
        let clients: Vec<_> =
            (0..CLIENTS).map(|number| scope.spawn(move || counter.increment(number))).collect();
        let changed = change(&mut cluster, counter);
        let changed_at = counter.acknowledged.load(Ordering::Relaxed);
        for client in clients {
            client.join().map_err(|_| anyhow!("a client panicked"))??;
        }
        changed.map(|()| changed_at)
    })?;
    ensure!(changed_at < INCREMENTS, "the increments ended before the changes did");
    let acknowledged = counter.acknowledged.load(Ordering::Relaxed);
    let stored = Connection::open(port(4))?.number("GET counter")?;
    ensure!(stored as u64 == acknowledged, "the counter is {stored}, not {acknowledged}");
    let took = began.elapsed();
    eprintln!("counter: {stored} of {acknowledged}, {changed_at} during changes, in {took:.1?}");
    Ok(())
}

/// Two nodes join, each founder is killed and restarted, one is renamed, and one leaves.
fn change(cluster: &mut Cluster, counter: &Counter) -> anyhow::Result<()> {
    for place in [4, 5] {
        cluster.serve(place, place)?;
        cluster.wait("a node has joined", |status| is_healthy(status, place.into()))?;
        counter.use_node(place, true);
    }
    // Node 5 comes back at the address of place 6.
    for (place, next_place) in [(1, 1), (2, 2), (3, 3), (5, 6)] {
        // The outcome of a command on a killed node is unknown to its client, so clients finish
        // their batches there first. Forwarded increments of the other nodes stay in flight.
        counter.use_node(place, false);
        cluster.kill(place);
        thread::sleep(Duration::from_secs(1));
        cluster.serve(next_place, place)?;
        cluster.wait("a node is back", |status| is_healthy(status, 5))?;
        counter.use_node(next_place, true);
    }
    // Clients stay on the leaving node, which must answer all that it executes.
    cluster.leave(2)?;
    counter.use_node(2, false);
    Ok(())
}

impl Counter {
    /// Adds a node to those that clients use, or removes it once no batch is in flight.
    fn use_node(&self, place: u16, is_used: bool) {
        let mut ports = self.ports.write().unwrap_or_else(PoisonError::into_inner);
        if is_used {
            ports.insert(port(place));
        } else {
            ports.remove(&port(place));
        }
    }

    /// Runs one client until its share of the increments is acknowledged.
    fn increment(&self, client: u64) -> anyhow::Result<()> {
        let (mut left, mut open) = (INCREMENTS / CLIENTS, None);
        for batch in client * BATCHES_PER_NODE.. {
            let ports = self.ports.read().unwrap_or_else(PoisonError::into_inner);
            let next = ports.iter().nth((batch / BATCHES_PER_NODE) as usize % ports.len());
            if open.as_ref().map(|(port, _)| port) != next {
                open = next.and_then(|&port| Some((port, Connection::open(port).ok()?)));
            }
            if let Some((_, connection)) = &mut open {
                match self.send_batch(connection, &mut left) {
                    Err(error) if error.is::<io::Error>() => open = None,
                    other => other?,
                }
            }
            drop(ports);
            if left == 0 {
                break;
            }
            thread::sleep(PAUSE);
        }
        Ok(())
    }

    fn send_batch(&self, connection: &mut Connection, left: &mut u64) -> anyhow::Result<()> {
        let count = BATCH.min(*left);
        connection.send(&b"INCR counter\r\n".repeat(count as usize))?;
        for _ in 0..count {
            match connection.reply() {
                // A leaving node refuses further increments, and says that it has not applied them.
                Err(error) if error.to_string().contains("this node leaves") => continue,
                other => other?,
            };
            *left -= 1;
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }
}
