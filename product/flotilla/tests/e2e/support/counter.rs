//! A client that increments counters in all shards while a test changes the cluster.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use super::client;

/// Enough keys for each shard to have one.
const KEYS: usize = 32;

/// Increments on one node, alone and in transactions over two shards. Any error fails the test.
#[derive(Debug)]
pub(crate) struct Counter {
    ends: Arc<AtomicBool>,
    thread: JoinHandle<u64>,
}

impl Counter {
    /// Begins on the node at a port, which stays while the counter runs.
    pub(crate) fn start(port: u16) -> Self {
        let ends = Arc::new(AtomicBool::new(false));
        let (mut client, has_ended) = (client(port), Arc::clone(&ends));
        let thread = thread::spawn(move || {
            let mut acknowledged = 0;
            for round in (0..).take_while(|_| !has_ended.load(Ordering::Relaxed)) {
                let mut pipeline = redis::pipe();
                if round % 3 == 0 {
                    pipeline.atomic();
                }
                pipeline.incr(key(round), 1).incr(key(round + 7), 1);
                let _: (u64, u64) = pipeline.query(&mut client).expect("clients see nothing");
                acknowledged += 2;
                // Other tests want the cores too.
                thread::sleep(Duration::from_millis(2));
            }
            acknowledged
        });
        Self { ends, thread }
    }

    /// Ends, and sees through the node at a port that each acknowledged increment counts once.
    pub(crate) fn finish(self, port: u16) {
        self.ends.store(true, Ordering::Relaxed);
        let acknowledged = self.thread.join().expect("no increment has failed");
        let keys: Vec<String> = (0..KEYS).map(key).collect();
        let counts: Vec<Option<u64>> =
            redis::cmd("MGET").arg(keys).query(&mut client(port)).expect("the keys are there");
        assert!(acknowledged > 0);
        assert_eq!(counts.into_iter().flatten().sum::<u64>(), acknowledged);
    }
}

fn key(round: usize) -> String {
    format!("counter:{}", round % KEYS)
}
