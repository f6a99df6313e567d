//! A distributed hash table: a Raft group for each partition, and a consistent-hash ring between
//! the partitions. Any node answers for any key, as long as a majority of the key's partition runs.
//!
//! ```sh
//! P="[['127.0.0.1:5001','127.0.0.1:5002','127.0.0.1:5003'],
//!     ['127.0.0.1:5004','127.0.0.1:5005','127.0.0.1:5006']]"
//! for port in $(seq 5001 5006); do hash_table 127.0.0.1 $port "$P" & done
//! echo 'SET greeting hello' | nc -N 127.0.0.1 5001
//! echo 'GET greeting' | nc -N 127.0.0.1 5005
//! ```
//!
//! | request line | reply line |
//! |---|---|
//! | `SET key value` | `OK` |
//! | `GET key` | `VALUE value`, or `NONE` |
//! | `STATUS` | the node's view of its partition |
//! | `REPAIR` | `OK`, once the partition has taken back its nodes that run on emptied directories |
//! | `TICKET`, `ONCE ticket key value` | a ticket, `OK`; nodes forward a `SET` with these |
//! | any | `ERROR reason`, if the request fails |
//!
//! A fourth argument, the index of the node's partition, is optional, and is checked.
//! A node keeps its data in `./data-<port>`, and its replica listens on its port plus 10000.

use std::collections::HashMap;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use flotilla_raft_host::{Config, Replica, Snapshot, StateMachine, Ticket};
use flotilla_shard::{Ring, partitions};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const RAFT_PORT_OFFSET: u16 = 10_000;
const LINE_BYTES_MAX: u64 = 1 << 20;
/// A node that is silent for this long is skipped, and the next one of its partition is asked.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause after a failed `accept`, which would fail again at once if descriptors are short.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The replicated state of one partition. A command is a key, a space and a value.
#[derive(Default)]
struct Table(HashMap<String, String>);

impl StateMachine for Table {
    fn apply(&mut self, command: &[u8]) -> Vec<u8> {
        if let Some((key, value)) = String::from_utf8_lossy(command).split_once(' ') {
            self.0.insert(key.to_owned(), value.to_owned());
        }
        b"OK".to_vec()
    }

    fn snapshot(&self) -> Snapshot {
        let copy = self.0.clone();
        Snapshot::deferred(move |out| Ok(serde_json::to_writer(out, &copy)?))
    }

    fn restore(&mut self, snapshot: &mut dyn Read) -> io::Result<()> {
        self.0 = serde_json::from_reader(snapshot)?;
        Ok(())
    }
}

struct Node {
    replica: Replica<Table>,
    ring: Ring,
    /// The nodes of each partition, by the partition's name on the ring.
    partitions: HashMap<String, Vec<SocketAddr>>,
    own_partition: String,
}

impl Node {
    /// Starts the node at `address`, which is in the partition with the index `own`.
    async fn start(address: SocketAddr, lists: Vec<Vec<SocketAddr>>, own: usize) -> Result<Self> {
        let name = |index| format!("partition {index}");
        let founders: Vec<String> = lists[own].iter().map(raft_address).collect();
        let partitions: HashMap<_, _> = (0..).map(name).zip(lists).collect();
        let mut ring = Ring::new();
        for name in partitions.keys() {
            ring.add_node(name, 1)?;
        }
        let directory = format!("data-{}", address.port());
        let config = Config::new(directory, raft_address(&address), founders);
        let replica = Replica::start(config, Table::default()).await?;
        Ok(Self { replica, ring, own_partition: name(own), partitions })
    }

    async fn serve(self: Arc<Self>, client: TcpStream) -> Result<()> {
        let mut client = BufReader::new(client);
        loop {
            let request = read_line(&mut client).await?;
            let reply =
                self.answer(&request).await.unwrap_or_else(|error| format!("ERROR {error}"));
            client.write_all(format!("{reply}\n").as_bytes()).await?;
        }
    }

    async fn answer(&self, request: &str) -> Result<String> {
        match request.splitn(3, ' ').collect::<Vec<_>>()[..] {
            ["SET", key, value] => self.set(key, value).await,
            ["GET", key] => self.get(key).await,
            ["STATUS"] => Ok(format!("{:?}", self.replica.status().await?)),
            ["REPAIR"] => {
                let nodes = self.partitions[&self.own_partition].iter();
                let voters: Vec<String> = nodes.map(raft_address).collect();
                self.replica.change_members(&voters, &[]).await?;
                Ok("OK".to_owned())
            }
            ["TICKET"] => Ok(serde_json::to_string(&self.replica.ticket().await?.to_bytes())?),
            ["ONCE", ticket, command] => {
                let ticket = Ticket::from_bytes(serde_json::from_str(ticket)?);
                Ok(String::from_utf8(self.replica.propose_once(ticket, command).await?)?)
            }
            _ => Err("send SET key value, GET key, STATUS or REPAIR".into()),
        }
    }

    async fn set(&self, key: &str, value: &str) -> Result<String> {
        let command = format!("{key} {value}");
        let Some(nodes) = self.other_partition(key) else {
            return Ok(String::from_utf8(self.replica.propose(command).await?)?);
        };
        // A node may die after it has proposed the command. Without the ticket, the next node would
        // apply the command again, perhaps over a later value.
        let ticket = ask_any(nodes, "TICKET").await?;
        ask_any(nodes, &format!("ONCE {ticket} {command}")).await
    }

    async fn get(&self, key: &str) -> Result<String> {
        if let Some(nodes) = self.other_partition(key) {
            return ask_any(nodes, &format!("GET {key}")).await;
        }
        let key = key.to_owned();
        let value = self.replica.read(move |table| table.0.get(&key).cloned()).await?;
        Ok(value.map_or("NONE".to_owned(), |value| format!("VALUE {value}")))
    }

    /// The nodes that have this key, unless this node is one of them.
    fn other_partition(&self, key: &str) -> Option<&[SocketAddr]> {
        let name = self.ring.node_for_key(key.as_bytes())?;
        (name != self.own_partition).then(|| &self.partitions[name][..])
    }
}

fn socket_address(node: &str) -> Result<SocketAddr> {
    node.parse().map_err(|_| format!("'{node}' has a name; use its IP address").into())
}

fn raft_address(node: &SocketAddr) -> String {
    SocketAddr::new(node.ip(), node.port().wrapping_add(RAFT_PORT_OFFSET)).to_string()
}

/// Sends a request to one node after another, until one succeeds.
async fn ask_any(nodes: &[SocketAddr], request: &str) -> Result<String> {
    let mut last_error = String::new();
    for node in nodes {
        match timeout(FORWARD_TIMEOUT, ask(node, request)).await {
            Ok(Ok(reply)) => return Ok(reply),
            Ok(Err(error)) => last_error = format!("{node}: {error}"),
            Err(_) => last_error = format!("{node} is silent"),
        }
    }
    Err(format!("outcome unknown: no node of the partition has answered ({last_error})").into())
}

async fn ask(node: &SocketAddr, request: &str) -> Result<String> {
    let mut link = BufReader::new(TcpStream::connect(node).await?);
    link.write_all(format!("{request}\n").as_bytes()).await?;
    let reply = read_line(&mut link).await?;
    match reply.strip_prefix("ERROR ") {
        Some(reason) => Err(reason.into()),
        None => Ok(reply),
    }
}

async fn read_line(stream: impl AsyncBufRead + Unpin) -> Result<String> {
    let mut line = String::new();
    stream.take(LINE_BYTES_MAX).read_line(&mut line).await?;
    let line = line.strip_suffix('\n').ok_or("the line is cut off, or too long")?;
    Ok(line.trim_end_matches('\r').to_owned())
}

/// Runs a node until its replica fails.
#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(arguments: &[String]) -> Result<()> {
    let (ip, port, lists, index) = match arguments {
        [ip, port, lists] => (ip, port, lists, None),
        [ip, port, lists, index] => (ip, port, lists, Some(index)),
        _ => return Err(r#"usage: hash_table <ip> <port> "[['ip:port', …], …]" [<index>]"#.into()),
    };
    let port = port.parse().map_err(|_| format!("'{port}' is no port"))?;
    let index =
        index.map(|it| it.parse().map_err(|_| format!("'{it}' is no index"))).transpose()?;
    let lists = partitions::parse(lists)?;
    let own = partitions::place(&lists, ip, port, index)?;
    let address = socket_address(&partitions::join(ip, port)?)?;
    let lists = lists.iter().map(|list| list.iter().map(|node| socket_address(node)).collect());
    let node = Arc::new(Node::start(address, lists.collect::<Result<_>>()?, own).await?);
    let listener = TcpListener::bind(address).await?;
    loop {
        tokio::select! {
            client = listener.accept() => match client {
                Ok((client, _)) => drop(tokio::spawn(Arc::clone(&node).serve(client))),
                Err(_) => sleep(ACCEPT_PAUSE).await,
            },
            outcome = node.replica.stopped() => return Ok(outcome?),
        }
    }
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Err(error) = run(&arguments) else { return ExitCode::SUCCESS };
    eprintln!("{error}");
    ExitCode::FAILURE
}
