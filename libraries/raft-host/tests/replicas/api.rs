//! The public API, with several replicas in this process.

use std::io::{self, Read};
use std::path::Path;
use std::time::Duration;

use flotilla_raft_host::{
    COMMAND_BYTES_MAX, Cause, Config, Error, Failure, Replica, Snapshot, StateMachine,
    force_recovery, force_recovery_as, inspect,
};
use tokio::task::JoinSet;

use crate::free_port;

/// Joins all commands, and replies with the length so far.
#[derive(Default)]
pub(crate) struct Journal(Vec<u8>);

impl StateMachine for Journal {
    fn apply(&mut self, command: &[u8]) -> Vec<u8> {
        assert_ne!(command, b"panic", "a bug in the machine");
        self.0.extend_from_slice(command);
        self.0.len().to_string().into_bytes()
    }

    fn snapshot(&self) -> Snapshot {
        self.0.clone().into()
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        self.0.clear();
        snapshot.read_to_end(&mut self.0).map(drop)
    }
}

pub(crate) fn founders<const N: usize>(root: &Path) -> [Config; N] {
    let addresses = [(); N].map(|()| format!("127.0.0.1:{}", free_port()));
    addresses.each_ref().map(|address| {
        let mut config = Config::new(root.join(address), address, &addresses);
        config.snapshot_after_bytes = 64 << 10;
        // Other tests may keep the machine busy.
        config.request_timeout = Duration::from_mins(1);
        config
    })
}

pub(crate) async fn start(config: &Config) -> Replica<Journal> {
    Replica::start(config.clone(), Journal::default()).await.expect("the replica starts")
}

/// Flips a bit in the log's entry that has this text.
pub(crate) fn damage_entry(directory: &Path, text: &[u8]) {
    for file in std::fs::read_dir(directory).expect("the directory exists") {
        let path = file.expect("the directory is readable").path();
        let mut bytes = std::fs::read(&path).expect("the file is readable");
        if let Some(place) = bytes.windows(text.len()).take(64 << 10).position(|it| it == text) {
            bytes[place] ^= 1;
            std::fs::write(&path, bytes).expect("the file is writable");
        }
    }
}

pub(crate) async fn failure(config: Config) -> Failure {
    Replica::start(config, Journal::default()).await.expect_err("the start fails")
}

async fn length(replica: &Replica<Journal>) -> usize {
    replica.read(|journal| journal.0.len()).await.expect("a majority runs")
}

#[tokio::test]
async fn group_survives_a_restart_a_lost_disk_and_a_lost_majority() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let configs: [Config; 3] = founders(root.path());
    let addresses = configs.each_ref().map(|config| config.address.clone());
    let mut replicas =
        [start(&configs[0]).await, start(&configs[1]).await, start(&configs[2]).await];

    let mut proposals = JoinSet::new();
    for number in 0..600 {
        let replica = replicas[number % 3].clone();
        proposals.spawn(async move { replica.propose([7; 1000]).await.expect("a majority runs") });
    }
    let mut replies = proposals.join_all().await;
    replies.sort();
    replies.dedup();
    assert_eq!(replies.len(), 600);
    let ticket = replicas[1].ticket().await.expect("a majority runs");
    assert_eq!(replicas[1].propose_once(ticket, "x").await, Ok(b"600001".to_vec()));

    replicas[2].transfer_leadership(&addresses[1]).await.expect("all replicas run");
    assert_eq!(replicas[1].stop().await, Ok(()));
    assert_eq!(replicas[1].propose("y").await, Err(Error::NotApplied(Cause::Stopped)));
    replicas[1] = start(&configs[1]).await;
    assert_eq!(replicas[0].stop().await, Ok(()));
    std::fs::remove_dir_all(&configs[0].directory).expect("the replica has stopped");
    replicas[0] = start(&configs[0]).await;
    assert_eq!(replicas[2].change_members(&addresses, &[]).await, Ok(()));
    assert_eq!(replicas[0].propose_once(ticket, "x").await, Ok(b"600001".to_vec()));
    let status = replicas[0].status().await.expect("the replica runs");
    assert!(status.is_member && status.snapshot_index > 0, "{status:?}");

    assert_eq!(inspect(&configs[0].directory), Err(Failure::Locked));
    for replica in &replicas {
        assert_eq!(replica.stop().await, Ok(()));
    }
    let survivor = inspect(&configs[0].directory).expect("the directory is intact");
    assert_eq!(force_recovery(&configs[0].directory), Ok(survivor));
    let alone = start(&configs[0]).await;
    assert_eq!(length(&alone).await, 600_001);
    assert!(matches!(alone.propose_once(ticket, "x").await, Err(Error::NotApplied(_))));
    assert_eq!(alone.stop().await, Ok(()));
}

#[tokio::test]
async fn survivor_recovers_at_a_new_address_and_takes_new_members() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let [old, lost] = founders(root.path());
    let replicas = [start(&old).await, start(&lost).await];
    replicas[0].propose("kept").await.expect("both replicas run");
    for replica in &replicas {
        assert_eq!(replica.stop().await, Ok(()));
    }
    let refused = force_recovery_as(&old.directory, "no port");
    assert!(matches!(refused, Err(Failure::Config(_))), "{refused:?}");

    let [mut moved] = founders(root.path());
    moved.directory.clone_from(&old.directory);
    moved.founders.clear();
    let survivor = force_recovery_as(&old.directory, &moved.address).expect("an intact directory");
    assert_eq!(survivor.address, moved.address);
    let foreign = Failure::ForeignDirectory(format!("belongs to {}", moved.address));
    assert_eq!(failure(old.clone()).await, foreign);
    let replica = start(&moved).await;
    let members = replica.status().await.expect("the replica runs").members;
    assert_eq!(Vec::from_iter(members.iter().map(|it| &it.address)), [&moved.address]);

    // A new replica may take the survivor's former address.
    let joiner = start(&Config::joining(root.path().join("joiner"), &old.address)).await;
    assert_eq!(replica.change_members(&[&moved.address, &old.address], &[]).await, Ok(()));
    assert_eq!(replica.stop().await, Ok(()));
    let _replica = start(&moved).await;
    assert_eq!(joiner.propose("!").await, Ok(b"5".to_vec()));
}

#[tokio::test]
async fn longest_command_replicates_and_a_longer_one_is_not_applied() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let [first, second] = founders(root.path());
    let replicas = [start(&first).await, start(&second).await];
    let bytes = COMMAND_BYTES_MAX + 1;
    let refused = replicas[1].propose(vec![0; bytes]).await;
    assert_eq!(refused, Err(Error::NotApplied(Cause::TooLarge { bytes })));
    replicas[1].propose(vec![0; COMMAND_BYTES_MAX]).await.expect("both replicas run");
    assert_eq!(length(&replicas[0]).await, COMMAND_BYTES_MAX);
}

#[tokio::test]
async fn stale_read_needs_no_majority_and_the_last_clone_stops_its_replica() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let [first, second] = founders(root.path());
    let (staying, leaving) = (start(&first).await, start(&second).await);
    staying.propose("kept").await.expect("both replicas run");
    drop(leaving);
    let released = async {
        while inspect(&second.directory) == Err(Failure::Locked) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_mins(1), released).await.expect("the replica stops");
    assert_eq!(staying.read_stale(|journal| journal.0.len()).await, Ok(4));
}

#[tokio::test]
async fn foreign_directories_are_refused_and_keep_their_data() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let [config] = founders(root.path());
    let [mut stranger] = founders(root.path());
    let replica = start(&config).await;
    replica.propose("kept").await.expect("the only voter runs");
    assert_eq!(failure(config.clone()).await, Failure::Locked);
    stranger.listen = Some(config.address.clone());
    assert!(matches!(failure(stranger.clone()).await, Failure::Listen(_)));
    assert_eq!(replica.stop().await, Ok(()));

    let foreign = |text: String| Failure::ForeignDirectory(text);
    std::fs::write(stranger.directory.join("notes"), "mine").expect("the directory exists");
    assert_eq!(
        failure(stranger.clone()).await,
        foreign("has no log, but holds 'notes'".to_owned())
    );
    stranger.directory.clone_from(&config.directory);
    assert_eq!(failure(stranger.clone()).await, foreign(format!("belongs to {}", config.address)));
    let mut larger = config.clone();
    larger.founders.push(stranger.address);
    assert_eq!(
        failure(larger).await,
        foreign(format!("has the group founded by {}", config.address))
    );
    assert_eq!(length(&start(&config).await).await, 4);
}

#[tokio::test]
async fn damaged_log_of_a_sole_member_fails_the_start_until_recovery_is_forced() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let [config] = founders(root.path());
    let replica = start(&config).await;
    replica.propose("kept").await.expect("the only voter runs");
    replica.propose("a rotten entry").await.expect("the only voter runs");
    assert_eq!(replica.stop().await, Ok(()));
    damage_entry(&config.directory, b"rotten");
    let failure = failure(config.clone()).await;
    assert!(matches!(&failure, Failure::Damaged(text) if text.contains("offset")), "{failure}");
    assert_eq!(force_recovery(&config.directory).map(|survivor| survivor.dropped_entries), Ok(1));
    assert_eq!(length(&start(&config).await).await, 4);
}

#[tokio::test]
async fn panic_in_a_read_spares_the_replica_and_one_in_apply_stops_it() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let [config] = founders(root.path());
    let replica = start(&config).await;
    let reader = replica.clone();
    let read = tokio::spawn(async move { reader.read_stale(|journal| journal.0[0]).await });
    assert!(read.await.is_err_and(|error| error.is_panic()));
    assert_eq!(length(&replica).await, 0);
    assert_eq!(replica.propose("panic").await, Err(Error::Unknown(Cause::Stopped)));
    let outcome = replica.stopped().await;
    assert!(
        matches!(&outcome, Err(Failure::Aborted(text)) if text.contains("a bug")),
        "{outcome:?}"
    );
}
