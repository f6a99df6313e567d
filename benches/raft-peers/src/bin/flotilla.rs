//! A node on flotilla-raft-host. The option `eager` turns off deferred replication.

use std::io::{self, Read};
use std::time::Duration;

use flotilla_raft_host::{Config, Replica, Snapshot, StateMachine};
use raft_peers::{Arguments, ELECTION_TIMEOUT, address, apply, run_clients};

struct Sum(u64);

impl StateMachine for Sum {
    fn apply(&mut self, command: &[u8]) -> Vec<u8> {
        apply(&mut self.0, command);
        Vec::new()
    }

    fn snapshot(&self) -> Snapshot {
        self.0.to_le_bytes().to_vec().into()
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        let mut bytes = [0; 8];
        snapshot.read_exact(&mut bytes)?;
        self.0 = u64::from_le_bytes(bytes);
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let arguments = Arguments::parse();
    let own = address(arguments.first_port, arguments.id);
    let founders = (1..=3).map(|id| address(arguments.first_port, id));
    let mut config = Config::new(&arguments.directory, &own, founders);
    config.election_timeout = ELECTION_TIMEOUT;
    config.request_timeout = Duration::from_mins(1);
    if arguments.has("eager") {
        config.deferred_replication = Duration::ZERO;
    }
    let replica = Replica::start(config, Sum(0)).await.expect("the replica starts");
    if arguments.id != 1 {
        return replica.stopped().await.expect("the replica runs");
    }
    replica.transfer_leadership(&own).await.expect("node 1 leads");
    let replica: &'static Replica<Sum> = Box::leak(Box::new(replica));
    let write = move |command| async move {
        replica.propose(command).await.expect("the write succeeds");
    };
    run_clients(&arguments, write).await;
}
