//! The connection on which a node sends the stream of changes. It moves on to other nodes.

use std::io::{ErrorKind, Read as _, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use flotilla_cli::client::Stream;
use flotilla_cli::login::{Login, Refused};
use flotilla_kv::feed::{Tag, first_unit};
use flotilla_resp::encode_command;

use super::tick::{ChangeId, Tick};
use crate::status::look_at_founded;

/// The limit for a node's answer. A new start waits for the locks of all shards.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);
/// A node sends something twice a second.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const ACK_EVERY: Duration = Duration::from_millis(200);
const READ_BYTES: usize = 256 << 10;
const LINE_BYTES_MAX: usize = 4 << 10;

/// The cluster can't continue the stream at this point.
#[derive(Debug, thiserror::Error)]
pub(super) enum Gone {
    #[error("the cluster knows no such reader")]
    Unknown,
    #[error("the cluster no longer has the changes that follow")]
    Lost,
}

/// An error that no other node would mend.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Final(pub(super) String);

/// The point at which a stream begins.
#[derive(Clone, Copy, Debug)]
pub(super) enum Start {
    /// Now. A reader of the same name is replaced.
    New,
    /// The position that the cluster has stored.
    Stored,
    /// Behind a tick of a chain.
    After { chain: u64, tick: u64 },
    /// At the tick of a change, or later if the reader has passed on no change since.
    Change(ChangeId),
}

/// The nodes of a cluster, from which a reader takes its links in turn.
pub(super) struct Source {
    pub(super) login: Login,
    pub(super) cluster: String,
    pub(super) addresses: Vec<String>,
    name: Option<String>,
}

/// An open stream.
pub(super) struct Link {
    stream: Stream,
    pub(super) chain: u64,
    /// The tick behind which the stream has begun.
    pub(super) after: u64,
    /// The next tick begins at `start`, and its units up to `scanned` are whole.
    buffer: Vec<u8>,
    start: usize,
    scanned: usize,
    heard_at: Instant,
    ack_at: Instant,
}

impl Source {
    pub(super) fn find(at: &str, login: Login, name: Option<String>) -> anyhow::Result<Self> {
        let view = look_at_founded(at, &login)?;
        let addresses = at.split(',').map(str::to_owned).collect();
        let mut source = Self { login, cluster: view.cluster, addresses, name };
        source.learn(view.nodes.into_iter().map(|node| node.address));
        Ok(source)
    }

    /// Opens the stream at the next node.
    pub(super) fn link(&mut self, start: Start) -> anyhow::Result<Link> {
        let address = self.addresses[0].clone();
        self.addresses.rotate_left(1);
        let linked = self.link_at(&address, start);
        linked.map_err(|it| if it.is::<Gone>() { it } else { it.context(address) })
    }

    fn link_at(&mut self, address: &str, start: Start) -> anyhow::Result<Link> {
        let mut client = self.login.connect(address, SILENCE_MAX)?;
        let name = self.name.iter().map(|name| ["reader", name]);
        for [option, value] in name.chain([["capa", "flotilla-changes"]]) {
            let reply = client.command(&[b"REPLCONF", option.as_bytes(), value.as_bytes()])?;
            reply.as_error().map_or(Ok(()), |text| Err(refusal(text)))?;
        }
        let view = look_at_founded(address, &self.login)?;
        ensure!(view.cluster == self.cluster, "the node now belongs to another cluster");
        self.learn(view.nodes.into_iter().map(|node| node.address));
        let request = match start {
            Start::New => "PSYNC ? -1".to_owned(),
            Start::Stored => "PSYNC * -1".to_owned(),
            Start::After { chain, tick } => format!("PSYNC {chain} {}", tick + 1),
            Start::Change(id) => format!("PSYNC * {} {id}", id.tick),
        };
        client.send(&request.split(' ').map(str::as_bytes).collect::<Vec<_>>())?;
        Link::begin(client.into_stream())
    }

    /// Adds the nodes that have joined.
    fn learn(&mut self, addresses: impl Iterator<Item = String>) {
        let new: Vec<String> = addresses.filter(|it| !self.addresses.contains(it)).collect();
        self.addresses.extend(new);
    }
}

impl Link {
    fn begin(mut stream: Stream) -> anyhow::Result<Self> {
        stream.set_read_timeout(ANSWER_WITHIN)?;
        let (mut line, mut byte) = (Vec::new(), [0]);
        while byte != *b"\n" && line.len() < LINE_BYTES_MAX {
            stream.read_exact(&mut byte).context("the node did not answer")?;
            line.push(byte[0]);
        }
        let line = String::from_utf8_lossy(line.trim_ascii());
        let ["+CONTINUE", chain, after] = line.split(' ').collect::<Vec<_>>()[..] else {
            return Err(refusal(line.trim_start_matches('-')));
        };
        stream.set_read_timeout(ACK_EVERY)?;
        let (chain, after, now) = (chain.parse()?, after.parse()?, Instant::now());
        Ok(Self {
            stream,
            chain,
            after,
            buffer: vec![],
            start: 0,
            scanned: 0,
            heard_at: now,
            ack_at: now,
        })
    }

    /// The next tick, or `None` after one read from the socket.
    pub(super) fn next_tick(&mut self) -> anyhow::Result<Option<Tick<'_>>> {
        while let Some((len, tag, _)) = first_unit(&self.buffer[self.scanned..]) {
            self.scanned += len;
            match tag {
                // A heartbeat, between two ticks.
                Tag::Mark => self.start = self.scanned,
                Tag::Tick => {
                    let start = std::mem::replace(&mut self.start, self.scanned);
                    let tick = Tick::take(&mut &self.buffer[start..self.scanned]);
                    return tick.context("the node has sent a malformed tick").map(Some);
                }
                _ => {}
            }
        }
        self.receive().map(|()| None)
    }

    /// Tells the cluster, now and then, the last tick that it may forget with the last change that
    /// was passed on by then, and the last tick that has reached its destination.
    pub(super) fn acknowledge(
        &mut self,
        (safe, change): (u64, Option<ChangeId>),
        stored: u64,
    ) -> anyhow::Result<()> {
        if self.ack_at <= Instant::now() {
            self.ack_at = Instant::now() + ACK_EVERY;
            let change = change.map(|id| format!(" CHANGE {id}")).unwrap_or_default();
            let (line, mut ack) = (format!("REPLCONF ACK {safe} STORED {stored}{change}"), vec![]);
            encode_command(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>(), &mut ack);
            let sent = self.stream.write_all(&ack).and_then(|()| self.stream.flush());
            sent.context("the connection broke")?;
        }
        Ok(())
    }

    fn receive(&mut self) -> anyhow::Result<()> {
        self.scanned -= self.start;
        self.buffer.drain(..std::mem::take(&mut self.start));
        let len = self.buffer.len();
        self.buffer.resize(len + READ_BYTES, 0);
        let read = self.stream.read(&mut self.buffer[len..]);
        self.buffer.truncate(len + read.as_ref().unwrap_or(&0));
        match read.map_err(|error| (error.kind(), error)) {
            Ok(0) => bail!("the node has closed the connection; see its log"),
            Ok(_) => self.heard_at = Instant::now(),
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

fn refusal(text: &str) -> anyhow::Error {
    match text.split_once(' ').unwrap_or((text, "")) {
        ("NOREADER", _) => Gone::Unknown.into(),
        ("LOST", _) => Gone::Lost.into(),
        ("NOPERM", _) => Final(format!("{text}; give +psync +replconf +flotilla|status")).into(),
        ("ERR", text) => Final(text.to_owned()).into(),
        _ => anyhow!("{text}"),
    }
}
