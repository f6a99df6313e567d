//! The connection on which a node sends the stream of changes to a reader: the archiver, or
//! `flotilla changes`.
//!
//! Every node computes the same stream, so a reader whose link breaks goes on at the next node. A
//! [`Source`] keeps the nodes' addresses up to date, and checks before each link that the node
//! still belongs to the same cluster. `product/archive/src/stream.rs` has the messages.
//!
//! | error | the caller |
//! |---|---|
//! | [`Gone`] | can't continue at its tick, at any node |
//! | [`Final`], or a refused login | ends |
//! | any other | tries the next node, until the [`Outage`] has lasted five minutes |

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read as _, Write as _};
use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use flotilla_archive::{Ack, Gone, Incoming, Start, continuation};
use flotilla_cli::client::{self, Stream};
use flotilla_cli::login::{Login, Refused, first_answer};
use flotilla_cli::progress::Progress;
use flotilla_node::ReaderStatus;
use flotilla_resp::encode_command;
use flotilla_shard::MemberState;

use super::host::{Failures, Host};
use crate::backup::{self, Manifest, Purpose};
use crate::restore::lock;
use crate::status::{ask, look_at_founded};

/// The limit for a node's reply to `PSYNC`. A new start waits for the locks of all shards.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);
/// A node sends something twice a second.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// The time between two acknowledgements. This is also the timeout of a read, so that a quiet
/// stream delays none.
const ACK_EVERY: Duration = Duration::from_millis(100);
/// A reader ends after this time without a stream, so that its supervisor learns of the trouble.
const OUTAGE_MAX: Duration = Duration::from_mins(5);
/// A reader asks for new nodes this often.
pub(super) const DISCOVER_EVERY: Duration = Duration::from_secs(2);
const READ_BYTES: usize = 256 << 10;
/// The longest reply to `PSYNC` that is read.
const LINE_BYTES_MAX: usize = 4 << 10;

/// An error that no retry would mend.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Final(pub(super) String);

/// The cluster as a reader needs it. The tests with a misbehaving store bring their own.
pub(super) trait Cluster: Send + Sync {
    /// Asks the nodes for their status, until one answers.
    fn look(&self) -> anyhow::Result<Members>;
    /// Opens the stream at the next node. Only an archiver passes `new_chain`.
    fn link(&self, start: Start, new_chain: Option<NewChain>) -> anyhow::Result<Link>;
    /// Writes a base backup into a directory.
    fn back_up(&self, to: &Path) -> anyhow::Result<Manifest>;
}

/// The connection under a stream.
pub(super) trait Wire: Send {
    /// Tells the cluster the reader's progress and any lasting failure. A call soon after the last
    /// one sends nothing, so the caller must keep calling with its latest state.
    fn acknowledge(&mut self, ack: Ack, failure: Option<&str>) -> anyhow::Result<()>;
    /// Appends the bytes that arrive within a moment.
    fn receive(&mut self, buffer: &mut Vec<u8>) -> anyhow::Result<()>;
}

/// The present state of a cluster.
#[derive(Clone, Debug)]
pub(super) struct Members {
    /// The cluster's id.
    pub(super) id: String,
    /// The addresses of `--at` and of all members.
    pub(super) addresses: BTreeSet<String>,
    /// The highest number that a node has had.
    pub(super) last_node: u32,
    /// The cluster's record of the reader with this process's name, if there is one.
    pub(super) reader: Option<ReaderStatus>,
}

/// An archiver's terms for a new start: the hash of its URL, and the id that the chain must exceed.
#[derive(Clone, Copy)]
pub(super) struct NewChain {
    pub(super) place: u32,
    pub(super) above: u64,
}

/// The nodes of a real cluster, from which a reader takes its links in turn.
pub(super) struct Source {
    pub(super) login: Login,
    /// The rate at which a node sends a base. The archiver sets this after `find`; other readers
    /// take no base.
    pub(super) mib_per_second: u64,
    /// The id of the cluster that `--at` named at the start.
    cluster: String,
    /// The addresses of `--at`. They are never forgotten, so `addresses` is never empty.
    at: Vec<String>,
    /// All known addresses. The next link takes the first, and moves it to the end.
    addresses: Mutex<Vec<String>>,
    /// The reader's name, if the cluster is to keep its changes while the reader is away.
    name: Option<String>,
}

/// An open stream.
pub(super) struct Link {
    pub(super) wire: Box<dyn Wire>,
    /// The id at which the chain began.
    pub(super) chain: u64,
    /// The tick behind which the stream has begun.
    pub(super) after: u64,
    pub(super) incoming: Incoming,
}

/// The real [`Wire`].
struct Socket {
    stream: Stream,
    /// The arrival of the last bytes.
    heard_at: Instant,
    /// The time of the next acknowledgement.
    ack_at: Instant,
}

/// A time without a stream.
#[derive(Default)]
pub(super) struct Outage {
    since: Option<Duration>,
    failures: Failures,
}

impl Source {
    /// Looks at the cluster at `at`, and remembers its id.
    pub(super) fn find(at: &str, login: Login, name: Option<String>) -> anyhow::Result<Self> {
        let cluster = look_at_founded(at, &login)?.cluster;
        let at: Vec<String> = at.split(',').map(str::to_owned).collect();
        let addresses = Mutex::new(at.clone());
        Ok(Self { login, mib_per_second: 0, cluster, at, addresses, name })
    }

    pub(super) fn addresses(&self) -> Vec<String> {
        lock(&self.addresses).clone()
    }

    /// Asks one node, and learns which nodes have joined or left.
    fn look_at(&self, address: &str) -> anyhow::Result<Members> {
        let status = ask(address, &self.login)?;
        ensure!(status.cluster == self.cluster, "{address} now belongs to another cluster");
        let members = status.nodes.iter().filter(|node| node.state != MemberState::Left);
        let addresses: BTreeSet<_> = members.map(client::address).chain(self.at.clone()).collect();
        let mut known = lock(&self.addresses);
        // A node that is cut off or has left may not know the newest members.
        if status.ready {
            known.retain(|address| addresses.contains(address));
        }
        let new: Vec<String> = addresses.iter().filter(|it| !known.contains(it)).cloned().collect();
        known.extend(new);
        ensure!(status.loaded_percent.is_none(), "{address} is loading its data");
        Ok(Members {
            id: status.cluster,
            addresses,
            last_node: status.nodes.iter().map(|node| node.id).max().unwrap_or(0),
            reader: status.readers.into_iter().find(|it| Some(&it.name) == self.name.as_ref()),
        })
    }

    /// Introduces this reader to one node, and opens the stream there.
    fn link_at(
        &self,
        address: &str,
        start: Start,
        new_chain: Option<NewChain>,
    ) -> anyhow::Result<Link> {
        // This fails for a node of another cluster, and for one that is loading.
        self.look_at(address)?;
        let mut options = vec![("capa", "flotilla-changes".to_owned())];
        options.extend(self.name.clone().map(|name| ("reader", name)));
        if let Some(NewChain { place, above }) = new_chain {
            options.extend([("place", place.to_string()), ("above", above.to_string())]);
        }
        let mut client = self.login.connect(address, SILENCE_MAX)?;
        for (option, value) in options {
            let reply = client.command(&[b"REPLCONF", option.as_bytes(), value.as_bytes()])?;
            if let Some(text) = reply.as_error() {
                return Err(refusal(text));
            }
        }
        let request = start.request();
        client.send(&request.split(' ').map(str::as_bytes).collect::<Vec<_>>())?;
        Link::begin(client.into_stream())
    }
}

impl Cluster for Source {
    fn look(&self) -> anyhow::Result<Members> {
        let addresses = self.addresses();
        // The node of the last link goes first.
        let looks = addresses.iter().rev().map(|address| self.look_at(address));
        first_answer(looks)
    }

    fn link(&self, start: Start, new_chain: Option<NewChain>) -> anyhow::Result<Link> {
        let mut addresses = lock(&self.addresses);
        let address = addresses[0].clone();
        addresses.rotate_left(1);
        drop(addresses);
        let linked = self.link_at(&address, start, new_chain);
        linked.map_err(|it| if it.is::<Gone>() { it } else { it.context(address) })
    }

    fn back_up(&self, to: &Path) -> anyhow::Result<Manifest> {
        // The node of the stream is the last one, and is asked first.
        let at = self.addresses().into_iter().rev().collect::<Vec<_>>().join(",");
        let login = self.login.clone();
        let progress = &mut Progress::new();
        let manifest = backup::take(&at, login, to, self.mib_per_second, Purpose::Base, progress)?;
        ensure!(manifest.cluster == self.cluster, "{at} belongs to another cluster");
        Ok(manifest)
    }
}

impl Outage {
    /// Warns of a failed attempt. Fails once the outage has lasted too long.
    pub(super) fn note(&mut self, host: &dyn Host, error: &anyhow::Error) -> Result<(), Final> {
        if *self.since.get_or_insert(host.now()) + OUTAGE_MAX <= host.now() {
            return Err(Final(format!(
                "no node has sent its changes for {} minutes: {error:#}. Start again with --at of \
                 the present nodes",
                OUTAGE_MAX.as_secs() / 60
            )));
        }
        self.failures.warn(host, error);
        Ok(())
    }

    /// Notes that a stream works, and logs the end of an outage.
    pub(super) fn end(&mut self, host: &dyn Host) {
        self.since = None;
        self.failures.end(host, "the cluster sends its changes again");
    }
}

impl Link {
    /// Reads the node's reply to `PSYNC`.
    fn begin(mut stream: Stream) -> anyhow::Result<Self> {
        stream.set_read_timeout(ANSWER_WITHIN)?;
        let mut line = Vec::new();
        let mut byte = [0];
        // Byte by byte, since a buffered read would take the start of the stream.
        while byte != *b"\n" && line.len() < LINE_BYTES_MAX {
            stream.read_exact(&mut byte).context("the node did not answer")?;
            line.push(byte[0]);
        }
        let line = String::from_utf8_lossy(line.trim_ascii());
        let Some((chain, after)) = line.strip_prefix('+').and_then(continuation) else {
            return Err(refusal(line.trim_start_matches('-')));
        };
        stream.set_read_timeout(ACK_EVERY)?;
        let wire = Box::new(Socket { stream, heard_at: Instant::now(), ack_at: Instant::now() });
        Ok(Self { wire, chain, after, incoming: Incoming::after(after) })
    }

    /// Adds the bytes that arrive within a moment to `incoming`.
    pub(super) fn receive(&mut self) -> anyhow::Result<()> {
        self.wire.receive(self.incoming.buffer())
    }
}

impl Wire for Socket {
    fn acknowledge(&mut self, ack: Ack, failure: Option<&str>) -> anyhow::Result<()> {
        if self.ack_at <= Instant::now() {
            self.ack_at = Instant::now() + ACK_EVERY;
            let line = ack.to_string();
            // The cause has spaces, and must stay one word.
            let failing = failure.into_iter().flat_map(|cause| ["FAILING", cause]);
            let words: Vec<_> = line.split(' ').chain(failing).map(str::as_bytes).collect();
            let mut bytes = Vec::new();
            encode_command(&words, &mut bytes);
            let sent = self.stream.write_all(&bytes).and_then(|()| self.stream.flush());
            sent.context("the connection broke")?;
        }
        Ok(())
    }

    fn receive(&mut self, buffer: &mut Vec<u8>) -> anyhow::Result<()> {
        let len = buffer.len();
        buffer.resize(len + READ_BYTES, 0);
        let read = self.stream.read(&mut buffer[len..]);
        buffer.truncate(len + read.as_ref().unwrap_or(&0));
        match read.map_err(|error| (error.kind(), error)) {
            Ok(0) => bail!("the node has closed the connection; see its log"),
            Ok(_) => self.heard_at = Instant::now(),
            // The read has timed out.
            Err((ErrorKind::WouldBlock | ErrorKind::Interrupted, _)) => {
                ensure!(self.heard_at.elapsed() < SILENCE_MAX, "the node is silent");
            }
            Err((_, error)) => return Err(error).context("the connection broke"),
        }
        Ok(())
    }
}

/// Whether trying again is of no use.
pub(super) fn is_final(error: &anyhow::Error) -> bool {
    error.is::<Final>() || error.is::<Refused>()
}

/// Classifies a node's error reply as [`Gone`], [`Final`] or transient.
fn refusal(text: &str) -> anyhow::Error {
    if let Some(gone) = Gone::of(text) {
        return gone.into();
    }
    match text.split_once(' ').unwrap_or((text, "")) {
        ("NOPERM", _) => Final(format!("{text}; give +psync +replconf +flotilla|status")).into(),
        ("ERR", text) => Final(text.to_owned()).into(),
        _ => anyhow!("{text}"),
    }
}
