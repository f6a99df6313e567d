//! The connection on which a node sends the stream of changes. It moves on to other nodes.

use std::io::{ErrorKind, Read as _, Write as _};
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, bail, ensure};
use flotilla_archive::{Ack, Gone, Incoming, Start, continuation};
use flotilla_cli::client::Stream;
use flotilla_cli::login::{Login, Refused};
use flotilla_resp::encode_command;

use crate::status::look_at_founded;

/// The limit for a node's answer. A new start waits for the locks of all shards.
const ANSWER_WITHIN: Duration = Duration::from_secs(15);
/// A node sends something twice a second.
const SILENCE_MAX: Duration = Duration::from_secs(3);
const ACK_EVERY: Duration = Duration::from_millis(100);
const READ_BYTES: usize = 256 << 10;
const LINE_BYTES_MAX: usize = 4 << 10;

/// An error that no other node would mend.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Final(pub(super) String);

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
    pub(super) incoming: Incoming,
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
        let request = start.request();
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
        let Some((chain, after)) = line.strip_prefix('+').and_then(continuation) else {
            return Err(refusal(line.trim_start_matches('-')));
        };
        stream.set_read_timeout(ACK_EVERY)?;
        let (incoming, now) = (Incoming::default(), Instant::now());
        Ok(Self { stream, chain, after, incoming, heard_at: now, ack_at: now })
    }

    /// Tells the cluster the reader's progress, now and then.
    pub(super) fn acknowledge(&mut self, ack: Ack) -> anyhow::Result<()> {
        if self.ack_at <= Instant::now() {
            self.ack_at = Instant::now() + ACK_EVERY;
            let (line, mut bytes) = (ack.to_string(), vec![]);
            encode_command(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>(), &mut bytes);
            let sent = self.stream.write_all(&bytes).and_then(|()| self.stream.flush());
            sent.context("the connection broke")?;
        }
        Ok(())
    }

    /// Reads from the socket once.
    pub(super) fn receive(&mut self) -> anyhow::Result<()> {
        let buffer = self.incoming.buffer();
        let len = buffer.len();
        buffer.resize(len + READ_BYTES, 0);
        let read = self.stream.read(&mut buffer[len..]);
        buffer.truncate(len + read.as_ref().unwrap_or(&0));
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
    if let Some(gone) = Gone::of(text) {
        return gone.into();
    }
    match text.split_once(' ').unwrap_or((text, "")) {
        ("NOPERM", _) => Final(format!("{text}; give +psync +replconf +flotilla|status")).into(),
        ("ERR", text) => Final(text.to_owned()).into(),
        _ => anyhow!("{text}"),
    }
}
