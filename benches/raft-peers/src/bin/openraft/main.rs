//! A node on openraft.
//!
//! The option `early` sets `broadcast_submitted_on_append`, and `linger` sets
//! `api_batch_linger_ms`. The option `batched` joins commands into one entry before openraft sees
//! them.

mod network;
mod store;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use openraft::impls::OneshotResponder;
use openraft::{Config, EmptyNode, SnapshotPolicy};
use raft_peers::batching::{REQUESTS_MAX, Request, join, submit};
use raft_peers::log::Log;
use raft_peers::{Arguments, ELECTION_TIMEOUT, HEARTBEAT, address, run_clients};
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

openraft::declare_raft_types!(
    Types:
        D = Command,
        R = (),
        Node = EmptyNode,
        Responder<T> = OneshotResponder<Self, T>,
);

type Raft = openraft::Raft<Types, store::Sum>;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Command(Bytes);

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

fn config(arguments: &Arguments) -> Config {
    let election = ELECTION_TIMEOUT.as_millis() as u64;
    let heartbeat = HEARTBEAT.as_millis() as u64;
    // A short log stays in the processor's caches, and these snapshots are nearly free.
    let entries = if arguments.has("batched") { 500 } else { 20_000 };
    let config = Config {
        election_timeout_min: election,
        election_timeout_max: 2 * election,
        heartbeat_interval: heartbeat,
        heartbeat_min_interval: Some(heartbeat),
        max_payload_entries: 4096,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(entries),
        max_in_snapshot_log_to_keep: entries / 2,
        broadcast_submitted_on_append: Some(arguments.has("early")),
        api_batch_linger_ms: Some(arguments.has("linger").into()),
        ..Config::default()
    };
    config.validate().expect("valid settings")
}

async fn write(raft: &Raft, payload: Vec<u8>) {
    raft.client_write(Command(payload.into())).await.expect("the write succeeds");
}

async fn write_batches(raft: &'static Raft, mut queue: UnboundedReceiver<Request>) {
    let mut requests = Vec::new();
    while queue.recv_many(&mut requests, REQUESTS_MAX).await > 0 {
        let (payload, clients) = join(&mut requests);
        tokio::spawn(async move {
            write(raft, payload).await;
            for client in clients {
                let _ = client.send(());
            }
        });
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let arguments = Arguments::parse();
    let log = store::LogStore::new(Log::create(&arguments.directory));
    let network = network::Network { first_port: arguments.first_port };
    let config = Arc::new(config(&arguments));
    let raft = Raft::new(arguments.id, config, network, log, store::Sum::default()).await;
    let raft: &'static Raft = Box::leak(Box::new(raft.expect("the node starts")));
    let listener = TcpListener::bind(address(arguments.first_port, arguments.id)).await;
    let serving = tokio::spawn(network::serve(raft, listener.expect("a free port")));
    if arguments.id != 1 {
        return serving.await.expect("the node runs");
    }
    raft.initialize(BTreeSet::from([1_u64, 2, 3])).await.expect("a new group");
    raft.wait(None).current_leader(1, "the election").await.expect("node 1 leads");
    // A new leader refuses writes until a quorum has answered it.
    while raft.write_blank().await.is_err() {
        tokio::time::sleep(HEARTBEAT / 10).await;
    }
    if arguments.has("batched") {
        let (queue, requests) = unbounded_channel();
        tokio::spawn(write_batches(raft, requests));
        run_clients(&arguments, move |command| submit(queue.clone(), command)).await;
    } else {
        run_clients(&arguments, move |command| write(raft, command)).await;
    }
}
