//! The lines that replicas log, and the watches on their status.

use std::sync::{Mutex, Once};
use std::time::Duration;

use flotilla_raft_host::Config;
use tokio::time::{Instant, sleep, timeout};

use crate::api::{founders, start};

const PATIENCE: Duration = Duration::from_secs(30);

/// The lines of all tests in this process. Each begins with its replica's address.
static LINES: Mutex<Vec<String>> = Mutex::new(Vec::new());

struct Collector;

impl log::Log for Collector {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        LINES.lock().expect("no thread panics with the lock").push(record.args().to_string());
    }

    fn flush(&self) {}
}

pub(crate) fn collect_lines() {
    static INSTALL: Once = Once::new();
    INSTALL.call_once(|| {
        log::set_logger(&Collector).expect("there is no other logger");
        log::set_max_level(log::LevelFilter::Info);
    });
}

/// Waits until the replica of `config` has logged a line that begins with `text`.
pub(crate) async fn logged(config: &Config, text: &str) {
    let deadline = Instant::now() + PATIENCE;
    let prefix = format!("{}: ", config.address);
    loop {
        let lines = LINES.lock().expect("no thread panics with the lock").clone();
        let own: Vec<&str> = lines.iter().filter_map(|line| line.strip_prefix(&prefix)).collect();
        if own.iter().any(|line| line.starts_with(text)) {
            return;
        }
        assert!(Instant::now() < deadline, "no line begins with '{text}': {own:#?}");
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn leaders_members_snapshots_and_failing_links_get_a_line_each() {
    collect_lines();
    let root = tempfile::tempdir().expect("a directory for the test");
    let [first] = founders(root.path());
    let [mut second] = founders(root.path());
    second.founders.clear();
    let peer = &second.address;
    let replica = start(&first).await;
    logged(&first, "leads term 1").await;
    replica.propose(vec![7; 100_000]).await.expect("the only voter runs");
    logged(&first, "has a snapshot at index").await;

    let joiner = start(&second).await;
    replica.add_voter(peer).await.expect("both replicas run");
    logged(&first, &format!("{peer} is a voter")).await;
    logged(&first, "has delivered a snapshot").await;
    logged(&second, "has received a snapshot").await;
    replica.transfer_leadership(peer).await.expect("both replicas run");
    logged(&first, &format!("follows {peer} in term")).await;
    assert_eq!(joiner.stop().await, Ok(()));
    logged(&first, &format!("{peer} is unreachable: ")).await;
    let _joiner = start(&second).await;
    logged(&first, &format!("{peer} works again")).await;
    replica.remove_member(peer).await.expect("both replicas run");
    logged(&first, &format!("{peer} is no member any more")).await;
}

#[tokio::test]
async fn watches_follow_the_leader_and_the_counters_and_close_at_a_stop() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let configs: [Config; 2] = founders(root.path());
    let replicas = [start(&configs[0]).await, start(&configs[1]).await];
    for _ in 0..3 {
        replicas[1].propose("x").await.expect("both replicas run");
    }
    replicas[1].read(|_| ()).await.expect("both replicas run");
    let mut status = replicas[1].watch();
    let counted = status.wait_for(|status| status.counters.reads == 1);
    let counted = timeout(PATIENCE, counted).await.expect("in time").expect("it runs").clone();
    assert_eq!(counted.counters.proposals, 3);
    assert!(counted.counters.log_written_bytes > 0 && counted.log_bytes > 0, "{counted:?}");

    let follower = usize::from(!counted.is_leader());
    let mut leader = replicas[follower].watch_leader();
    replicas[0].transfer_leadership(&configs[follower].address).await.expect("both replicas run");
    let leads = leader.wait_for(|leader| leader.as_ref().is_some_and(|it| it.is_local));
    let led = timeout(PATIENCE, leads).await.expect("in time").expect("it runs").clone();
    assert!(led.is_some_and(|leader| leader.term > counted.term));
    let counters = replicas[follower].watch().borrow().counters;
    assert!(counters.elections >= 1 && counters.leader_changes >= 2, "{counters:?}");

    // A leader that panics must not go on leading in the eyes of its program.
    let _ = replicas[follower].propose("panic").await;
    replicas[follower].stopped().await.expect_err("the machine has panicked");
    assert_eq!(*leader.borrow_and_update(), None);
    assert!(leader.changed().await.is_err());
}
