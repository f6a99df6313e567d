//! State machines that block, fail for a while or answer at length, beside a group that goes on.

use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use flotilla_raft_host::{Config, Replica, Snapshot, StateMachine, Status};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::api::founders;

/// Longer than any wait of a passing test.
const PATIENCE: Duration = Duration::from_secs(20);

/// The test's switches for a machine, and the machine's reports.
#[derive(Default)]
struct Controls {
    /// `apply` blocks while this is set.
    is_blocked: AtomicBool,
    /// Whether `apply` has found `is_blocked` set.
    has_blocked: AtomicBool,
    /// Whether a snapshot writes one byte after the other, without an end.
    has_endless_snapshots: AtomicBool,
    /// The errors with which the next snapshots fail.
    snapshot_errors: Mutex<Vec<io::ErrorKind>>,
    snapshots_begun: AtomicU64,
}

impl Controls {
    fn pass(&self) {
        let deadline = Instant::now() + PATIENCE;
        while self.is_blocked.load(Ordering::SeqCst) {
            self.has_blocked.store(true, Ordering::SeqCst);
            assert!(Instant::now() < deadline, "the machine has blocked the test");
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

/// Counts commands. A command that is a number gets a reply of that length.
struct Counter {
    count: u64,
    controls: Arc<Controls>,
}

impl StateMachine for Counter {
    fn apply(&mut self, command: &[u8]) -> Vec<u8> {
        self.controls.pass();
        // A machine may use its runtime, for instance to spawn a task.
        tokio::runtime::Handle::current();
        self.count += 1;
        vec![0; String::from_utf8_lossy(command).parse().unwrap_or(0)]
    }

    fn snapshot(&self) -> Snapshot {
        let count = self.count;
        let controls = Arc::clone(&self.controls);
        Snapshot::deferred(move |out| {
            controls.snapshots_begun.fetch_add(1, Ordering::SeqCst);
            if let Some(kind) = controls.snapshot_errors.lock().expect("no panic").pop() {
                return Err(kind.into());
            }
            out.write_all(&count.to_le_bytes())?;
            let deadline = Instant::now() + PATIENCE;
            while controls.has_endless_snapshots.load(Ordering::SeqCst) && Instant::now() < deadline
            {
                out.write_all(&[0])?;
                std::thread::sleep(Duration::from_millis(1));
            }
            Ok(())
        })
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        let mut bytes = [0; 8];
        snapshot.read_exact(&mut bytes)?;
        self.count = u64::from_le_bytes(bytes);
        Ok(())
    }
}

async fn start(config: &Config, controls: &Arc<Controls>) -> Replica<Counter> {
    let counter = Counter { count: 0, controls: Arc::clone(controls) };
    Replica::start(config.clone(), counter).await.expect("the replica starts")
}

async fn status(replica: &Replica<Counter>) -> Status {
    replica.status().await.expect("the replica runs")
}

async fn until(what: &str, is_done: impl AsyncFn() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_done().await {
        assert!(Instant::now() < deadline, "waited in vain until {what}");
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn leader_serves_its_group_while_its_apply_or_its_query_blocks() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let [first, second] = founders(root.path());
    let controls = Arc::new(Controls::default());
    let leader = start(&first, &controls).await;
    let follower = start(&second, &Arc::default()).await;
    leader.transfer_leadership(&first.address).await.expect("both replicas run");

    for blocks_in_query in [true, false] {
        leader.read(|_| ()).await.expect("both replicas run");
        controls.has_blocked.store(false, Ordering::SeqCst);
        controls.is_blocked.store(true, Ordering::SeqCst);
        let caller = leader.clone();
        let blocked = tokio::spawn(async move {
            if blocks_in_query {
                caller.read(|counter| counter.controls.pass()).await
            } else {
                caller.propose("").await.map(drop)
            }
        });
        until("the machine blocks", async || controls.has_blocked.load(Ordering::SeqCst)).await;
        follower.propose("").await.expect("the leader commits without its machine");
        follower.read(|_| ()).await.expect("the leader confirms reads without its machine");
        controls.is_blocked.store(false, Ordering::SeqCst);
        assert_eq!(blocked.await.expect("no panic"), Ok(()));
    }
}

#[tokio::test]
async fn restarted_replica_votes_and_acknowledges_while_it_replays() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let mut configs: [Config; 2] = founders(root.path());
    configs[1].snapshot_after_bytes = u64::MAX;
    let controls = Arc::new(Controls::default());
    let staying = start(&configs[0], &Arc::default()).await;
    let restarted = start(&configs[1], &controls).await;
    restarted.propose("").await.expect("both replicas run");
    assert_eq!(restarted.stop().await, Ok(()));

    controls.is_blocked.store(true, Ordering::SeqCst);
    let restarted = start(&configs[1], &controls).await;
    until("the replay blocks", async || controls.has_blocked.load(Ordering::SeqCst)).await;
    staying.propose("").await.expect("the majority includes the replaying replica");
    let replaying = status(&restarted).await;
    assert!(replaying.applied_index < replaying.commit_index, "{replaying:?}");
    controls.is_blocked.store(false, Ordering::SeqCst);
    assert_eq!(restarted.read(|counter| counter.count).await, Ok(2));
}

#[tokio::test]
async fn long_replies_fail_no_call_and_expire_no_other_ticket() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let mut configs: [Config; 2] = founders(root.path());
    for config in &mut configs {
        config.snapshot_after_bytes = u64::MAX;
    }
    let first = start(&configs[0], &Arc::default()).await;
    let second = start(&configs[1], &Arc::default()).await;
    let ticket = second.ticket().await.expect("both replicas run");
    assert_eq!(second.propose_once(ticket, "3").await, Ok(vec![0; 3]));

    let mut callers = JoinSet::new();
    for (replica, reply_bytes) in [(first, 68_000_000), (second.clone(), 1)] {
        callers.spawn(async move {
            for _ in 0..3 {
                let reply = replica.propose(reply_bytes.to_string()).await;
                assert_eq!(reply.map(|reply| reply.len()), Ok(reply_bytes));
            }
            replica
        });
    }
    let _replicas = callers.join_all().await;
    assert_eq!(second.propose_once(ticket, "3").await, Ok(vec![0; 3]));
    assert_eq!(second.read(|counter| counter.count).await, Ok(7));
}

#[tokio::test]
async fn snapshot_whose_closure_finds_the_disk_full_is_repeated() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let [config] = founders(root.path());
    let controls = Arc::new(Controls::default());
    controls.snapshot_errors.lock().expect("no panic").push(io::ErrorKind::StorageFull);
    let replica = start(&config, &controls).await;
    replica.propose(vec![b'x'; 100_000]).await.expect("the only voter runs");
    until("a snapshot exists", async || status(&replica).await.snapshot_index > 0).await;
    assert!(controls.snapshots_begun.load(Ordering::SeqCst) >= 2);
}

#[tokio::test]
async fn stop_fails_the_writer_of_a_snapshot() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let [config] = founders(root.path());
    let controls = Arc::new(Controls::default());
    controls.has_endless_snapshots.store(true, Ordering::SeqCst);
    let replica = start(&config, &controls).await;
    replica.propose(vec![b'x'; 100_000]).await.expect("the only voter runs");
    until("a snapshot begins", async || controls.snapshots_begun.load(Ordering::SeqCst) > 0).await;
    let began = Instant::now();
    assert_eq!(replica.stop().await, Ok(()));
    assert!(began.elapsed() < PATIENCE / 2, "{:?}", began.elapsed());
}
