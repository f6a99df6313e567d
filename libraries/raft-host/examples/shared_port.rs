//! Several Raft groups on one port, by a [`Transport`] of the program's own.
//!
//! The dialing side begins each connection with the number of its group. The listening side reads
//! that number, and hands the connection to the group's replica.
//!
//! ```sh
//! NODES="127.0.0.1:7001 127.0.0.1:7002 127.0.0.1:7003"
//! for node in $NODES; do shared_port $node $NODES & done
//! ```
//!
//! Each node runs a replica of four groups, which count the starts of all nodes. The data is in
//! `./data-<address>`.

use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use flotilla_raft_host::{Config, Replica, Snapshot, StateMachine, Transport};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, mpsc};
use tokio::time::{sleep, timeout};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const GROUPS: u8 = 4;
/// The connections that wait for one replica. Further ones are closed, and their peers dial again.
const WAITING_MAX: usize = 16;
/// A connection that names no group within this time is closed.
const NUMBER_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed `accept`, which would fail again at once if descriptors are short.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// One group's share of the port.
struct GroupTransport {
    group: u8,
    arrivals: Mutex<mpsc::Receiver<TcpStream>>,
}

impl Transport for GroupTransport {
    type Stream = TcpStream;

    async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        let mut stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        stream.write_u8(self.group).await?;
        Ok(stream)
    }

    async fn accept(&self) -> io::Result<TcpStream> {
        let stream = self.arrivals.lock().await.recv().await;
        stream.ok_or_else(|| io::Error::other("the shared port is closed"))
    }
}

/// Listens on `address`, and returns a transport for each group.
async fn share_port(address: &str) -> io::Result<Vec<GroupTransport>> {
    let listener = TcpListener::bind(address).await?;
    let mut queues = Vec::new();
    let mut transports = Vec::new();
    for group in 0..GROUPS {
        let (queue, arrivals) = mpsc::channel(WAITING_MAX);
        queues.push(queue);
        transports.push(GroupTransport { group, arrivals: Mutex::new(arrivals) });
    }
    let queues: Arc<[_]> = queues.into();
    tokio::spawn(async move {
        loop {
            match listener.accept().await {
                Ok((stream, _)) => drop(tokio::spawn(route(stream, Arc::clone(&queues)))),
                Err(_) => sleep(ACCEPT_PAUSE).await,
            }
        }
    });
    Ok(transports)
}

/// Passes a new connection to the replica of the group that it names.
async fn route(mut stream: TcpStream, queues: Arc<[mpsc::Sender<TcpStream>]>) -> Result<()> {
    stream.set_nodelay(true)?;
    let group = timeout(NUMBER_TIMEOUT, stream.read_u8()).await??;
    let queue = queues.get(usize::from(group)).ok_or("there is no such group")?;
    Ok(queue.try_send(stream)?)
}

/// Counts its commands.
#[derive(Default)]
pub(crate) struct Counter(u64);

impl StateMachine for Counter {
    fn apply(&mut self, _: &[u8]) -> Vec<u8> {
        self.0 += 1;
        self.0.to_string().into_bytes()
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

/// Starts this node's replica of each group. All replicas have the same address.
pub(crate) async fn start_node(
    directory: &Path,
    address: &str,
    nodes: &[String],
) -> Result<Vec<Replica<Counter>>> {
    let mut replicas = Vec::new();
    for transport in share_port(address).await? {
        let directory = directory.join(format!("group-{}", transport.group));
        let config = Config::new(directory, address, nodes).with_transport(transport);
        replicas.push(Replica::start(config, Counter::default()).await?);
    }
    Ok(replicas)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [address, nodes @ ..] = &arguments[..] else {
        return Err("usage: shared_port <own address> <address of each node>…".into());
    };
    let replicas = start_node(Path::new(&format!("data-{address}")), address, nodes).await?;
    for (group, replica) in replicas.iter().enumerate() {
        let count = String::from_utf8(replica.propose("start").await?)?;
        eprintln!("{address}: group {group} has counted {count} starts");
    }
    Ok(replicas[0].stopped().await?)
}
