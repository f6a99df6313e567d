use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Event, MemoryUse};
use flotilla_node_shards::archive_pace::{LATE_MICROS_MIN, readers_in};

use crate::testing::Host;

const ARCHIVER: ConnId = ConnId(2);
const MIB: u64 = 1 << 20;
/// A client writes one MiB in each step.
const STEP_MS: u64 = 10;

/// A node of 64 MiB with an archiver, and the observations of its writer.
struct Scene {
    host: Host,
    elapsed_ms: u64,
    /// The time for which the writes have waited, together.
    waited_ms: u64,
    feed_bytes_max: u64,
    has_hole: bool,
}

impl Scene {
    fn new(shards: usize) -> Self {
        let mut host = Host::with_shards(shards, None, BTreeMap::new());
        host.may_warn = true;
        host.node.facts.options.snapshot_log_bytes = u64::MAX;
        host.ask_as(ARCHIVER, "REPLCONF reader archive place 1");
        host.ask_as(ARCHIVER, "PSYNC ? -1");
        host.wait(200_000);
        Self { host, elapsed_ms: 0, waited_ms: 0, feed_bytes_max: 0, has_hole: false }
    }

    /// Writes so many MiB, while the archiver spools all that it has got once in each period.
    fn write(&mut self, key: &str, mibs: u64, period_ms: u64) {
        let value = "v".repeat(MIB as usize);
        for _ in 0..mibs {
            self.host.ask_args(&["SET", key, &value]);
            self.step(period_ms);
            let mut answer = self.host.take_answer();
            while answer.is_empty() {
                self.step(period_ms);
                self.waited_ms += STEP_MS;
                answer = self.host.take_answer();
            }
            assert_eq!(answer, "+OK\r\n");
        }
    }

    fn step(&mut self, period_ms: u64) {
        self.host.wait(STEP_MS * 1_000);
        self.elapsed_ms += STEP_MS;
        let memory = MemoryUse { max_bytes: 64 * MIB, ..MemoryUse::default() };
        self.host.tell(Event::Memory(memory));
        self.host.take_answer_of(ARCHIVER);

        let replicas = &self.host.node.shards.replicas;
        let readers = readers_in(replicas).expect("the archiver has a name");
        let mut feed_bytes = 0;
        for replica in replicas.values() {
            let machine = replica.machine().expect("no job runs");
            let needed = readers.all["archive"].first_unspooled(replica.shard.0);
            self.has_hole |= machine.backlog_span().is_some_and(|span| needed < span.first);
            feed_bytes += machine.feed_bytes();
        }
        self.feed_bytes_max = self.feed_bytes_max.max(feed_bytes);
        if self.elapsed_ms.is_multiple_of(period_ms) {
            // The store is down, so the cluster may forget nothing.
            let ack = format!("REPLCONF ACK 0 STORED 0 SPOOLED {}", readers.last.id);
            self.host.ask_as(ARCHIVER, &ack);
        }
    }

    fn assert_bounded_memory(&self) {
        assert!(self.feed_bytes_max <= self.host.node.facts.budget.feeds_share() + MIB);
    }
}

#[test]
fn burst_waits_for_an_archiver_and_leaves_no_hole() {
    let mut scene = Scene::new(1);
    // Expiries make the leader propose clock entries, which must not take held writes along.
    (1..300).for_each(|key| scene.host.ask(&format!("SET {key} v PX {}", key * STEP_MS)));
    scene.host.take_answer();
    scene.write("k", 60, 500);
    assert!(!scene.has_hole && scene.host.warnings.is_empty(), "{:?}", scene.host.warnings);
    scene.assert_bounded_memory();
}

#[test]
fn full_backlogs_drop_spooled_effects_first() {
    let mut scene = Scene::new(8);
    for key in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        scene.write(key, 4, 100);
    }
    scene.write("a", 25, 1_000);
    assert!(!scene.has_hole);
    scene.assert_bounded_memory();
}

#[test]
fn hung_archiver_holds_writes_once() {
    let mut scene = Scene::new(1);
    scene.write("k", 50, u64::MAX);
    assert!((2_900..=3_000).contains(&scene.waited_ms), "{} ms", scene.waited_ms);
    assert!(scene.has_hole && scene.host.warnings[0].contains("'archive' does not keep up"));
    scene.assert_bounded_memory();
}

#[test]
fn slow_archiver_holds_writes_again_only_after_a_long_time() {
    let mut scene = Scene::new(1);
    scene.write("k", 15, u64::MAX);
    let first_wait_ms = scene.waited_ms;
    (0..50).for_each(|_| scene.step(100));
    scene.write("k", 15, u64::MAX);
    assert_eq!(scene.waited_ms, first_wait_ms);

    (0..50).for_each(|_| scene.step(100));
    scene.host.wait(LATE_MICROS_MIN);
    scene.write("k", 15, 500);
    assert!(scene.waited_ms > first_wait_ms);
}
