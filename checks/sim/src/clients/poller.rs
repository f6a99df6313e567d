//! The connection of a client that wakes at a fixed pace, and then sends if it awaits no reply.

use std::collections::VecDeque;

use flotilla_node::PortKind;
use flotilla_resp::{Value, encode_command, parse_value};

use crate::clock::Micros;
use crate::cluster::Cluster;
use crate::event::ClientEvent;
use crate::network::{Link, Party, Piece};

/// A connection, with the purpose of each request that awaits its reply.
#[derive(Debug)]
pub(super) struct Poller<P> {
    party: Party,
    link: Link,
    /// The machine of the last dial.
    pub(super) machine: usize,
    pub(super) unread: Vec<u8>,
    waiting: VecDeque<P>,
}

/// One value from the node.
pub(super) enum Received<P> {
    Reply(P, Value),
    Push(Vec<Value>),
}

impl<P> Poller<P> {
    pub(super) fn new(party: Party) -> Self {
        Self { party, link: Link::None, machine: 0, unread: Vec::new(), waiting: VecDeque::new() }
    }

    /// Dials a machine, unless there is a connection. Returns whether the client may send.
    pub(super) fn connect(
        &mut self,
        cluster: &mut Cluster,
        machine: usize,
        port: PortKind,
    ) -> bool {
        if self.link == Link::None {
            *self = Self { link: Link::Dialing, machine, ..Self::new(self.party) };
            cluster.dial(self.party, 0, machine, port);
        }
        self.is_connected() && self.is_idle()
    }

    pub(super) fn on_dialed(&mut self, id: Option<u64>) {
        self.link = id.map_or(Link::None, Link::Up);
    }

    /// Sends commands as one pipeline, if there is a connection. Spaces separate their words.
    pub(super) fn send(
        &mut self,
        cluster: &mut Cluster,
        commands: impl IntoIterator<Item = (String, P)>,
    ) {
        let words_of = |line: String| line.split(' ').map(str::to_owned).collect();
        self.send_words(cluster, commands.into_iter().map(|(line, it)| (words_of(line), it)));
    }

    /// Like `send`, for words that may have spaces.
    pub(super) fn send_words(
        &mut self,
        cluster: &mut Cluster,
        commands: impl IntoIterator<Item = (Vec<String>, P)>,
    ) {
        let Link::Up(id) = self.link else { return };
        let mut bytes = Vec::new();
        for (command, purpose) in commands {
            encode_command(&command.iter().map(String::as_bytes).collect::<Vec<_>>(), &mut bytes);
            self.waiting.push_back(purpose);
        }
        cluster.send(id, 0, bytes);
    }

    /// Sends bytes that get no reply, if there is a connection.
    pub(super) fn tell(&self, cluster: &mut Cluster, bytes: &[u8]) {
        if let Link::Up(id) = self.link {
            cluster.send(id, 0, bytes.to_vec());
        }
    }

    /// Takes in bytes, or the end of the connection.
    pub(super) fn receive(&mut self, id: u64, piece: Piece) {
        match piece {
            _ if self.link != Link::Up(id) => {}
            Piece::Bytes(bytes) => self.unread.extend(bytes),
            Piece::Half | Piece::End => self.link = Link::None,
        }
    }

    /// Takes the next whole value. An error without a request announces the connection's end.
    pub(super) fn take(&mut self) -> Option<Received<P>> {
        let parsed = parse_value(&self.unread).expect("a node sends RESP");
        let (value, length) = parsed.filter(|_| self.is_connected())?;
        self.unread.drain(..length);
        match value {
            Value::Push(parts) if parts[0].as_bytes() != Some(b"subscribe") => {
                Some(Received::Push(parts))
            }
            Value::Error(_) if self.waiting.is_empty() => None,
            reply => Some(Received::Reply(self.waiting.pop_front().expect("a request"), reply)),
        }
    }

    pub(super) fn hang_up(&mut self, cluster: &mut Cluster) {
        if let Link::Up(id) = self.link {
            cluster.send_piece(id, 0, Piece::End);
            cluster.network.leave(id, 0);
            self.link = Link::None;
        }
    }

    /// Wakes the client after about this time.
    pub(super) fn wake_after(&self, cluster: &mut Cluster, usual: Micros) {
        let delay = cluster.random.between(usual / 4, usual * 7 / 4);
        cluster.after(cluster.rest(delay), ClientEvent::Poll { party: self.party });
    }

    /// Whether every request has its reply.
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn is_connected(&self) -> bool {
        matches!(self.link, Link::Up(_))
    }

    /// Whether the node's process has the connection and runs, and all its bytes have arrived.
    pub(super) fn is_up_to_date(&self, cluster: &Cluster) -> bool {
        let (Link::Up(id), machine) = (self.link, &cluster.machines[self.machine]) else {
            return false;
        };
        let mut ends = machine.process.iter().flat_map(|process| process.connections.values());
        ends.any(|end| end.0 == id)
            && !machine.is_unhealthy(cluster.now)
            && cluster.network.under_way(id, 1) == 0
    }
}
