//! One connection: its socket, what it is in the course of, and what has not left yet.

use std::io::{self, Write as _};
use std::net::Shutdown;
use std::time::{Duration, Instant};

use flotilla_node::ConnId;
use mio::net::TcpStream;
use socket2::{SockRef, TcpKeepalive};

use crate::network::{HOST_SILENCE, Look, Silence};
use crate::outbox::Outbox;
use crate::tls::Session;

/// How long a dial may take.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the last bytes of a closed connection may wait until some of them leave.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the other side of a closed connection may take to say goodbye. Without that wait,
/// bytes of its own that nobody read would make the system throw away the last ones of ours.
pub(crate) const GOODBYE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a client that sends no more, but may still listen, may wait for replies until some
/// leave.
pub(crate) const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(6);

/// What a connection is in the course of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Being connected; the node waits for the outcome.
    Dialing,
    /// Connected; both nodes show their certificates.
    Handshake,
    /// In use.
    Open,
    /// The other side sends no more, but may wait for replies.
    HalfClosed,
    /// The node is done with it; the last bytes leave.
    Flushing,
    /// Everything has left; the other side is to close.
    Goodbye,
}

/// Who is at the other end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Nobody knows before the first bytes.
    Unknown,
    /// A client.
    Client,
    /// A node.
    Peer,
}

/// What is between the socket and the bytes that the node is told.
#[derive(Debug)]
pub(crate) enum Cover {
    /// Nothing.
    None,
    /// The first byte says whether it is TLS.
    Undecided,
    /// It must be TLS.
    Required,
    /// TLS.
    Tls(Box<Session>),
}

/// One connection.
#[derive(Debug)]
pub(crate) struct Connection {
    /// Its number.
    pub(crate) id: ConnId,
    /// The `host:port` that was dialled, if the host is a name.
    pub(crate) name: Option<Box<str>>,
    /// Its socket.
    pub(crate) socket: TcpStream,
    /// What is between the socket and the node.
    pub(crate) cover: Cover,
    /// Who is at the other end.
    pub(crate) kind: Kind,
    /// How many of the first bytes were those that a node begins with.
    pub(crate) preface_bytes: usize,
    /// What it is in the course of.
    pub(crate) phase: Phase,
    /// What has not left.
    pub(crate) outbox: Outbox,
    /// The socket may have bytes, or its end, to read.
    pub(crate) readable: bool,
    /// The other side has shut down its sending half: a short read does not mean that nothing is
    /// left, since no further event would tell of the end.
    pub(crate) read_closed: bool,
    /// It stands in one of the lists of connections to read from.
    pub(crate) queued: bool,
    /// It stands in the list of connections to write to.
    pub(crate) dirty: bool,
    /// The node was told that replies pile up here.
    pub(crate) congested: bool,
    /// The node was told that it reads too little to go on.
    pub(crate) overrun: bool,
    /// The node asked not to read from it.
    pub(crate) paused: bool,
    /// Bytes came after the last ones that were sent.
    pub(crate) unanswered: bool,
    /// It was accepted although there is no place for another client.
    pub(crate) surplus: bool,
    /// When the phase ends by itself.
    pub(crate) deadline: Option<Instant>,
    /// How long a node's host has said nothing.
    silence: Silence,
}

impl Connection {
    /// A connection that was accepted.
    pub(crate) fn accepted(id: ConnId, socket: TcpStream, kind: Kind) -> Self {
        Self::new(id, socket, kind, Phase::Open)
    }

    /// A connection to a node that is being made.
    pub(crate) fn dialing(id: ConnId, socket: TcpStream, name: Option<&str>) -> Self {
        let mut connection = Self::new(id, socket, Kind::Peer, Phase::Dialing);
        connection.name = name.map(Box::from);
        connection.deadline = Some(Instant::now() + DIAL_TIMEOUT);
        connection
    }

    fn new(id: ConnId, socket: TcpStream, kind: Kind, phase: Phase) -> Self {
        Self {
            id,
            name: None,
            socket,
            cover: Cover::None,
            kind,
            preface_bytes: 0,
            phase,
            outbox: Outbox::default(),
            readable: false,
            read_closed: false,
            queued: false,
            dirty: false,
            congested: false,
            overrun: false,
            paused: false,
            unanswered: false,
            surplus: false,
            deadline: None,
            silence: Silence::default(),
        }
    }

    /// Writes what has not left, as far as the socket takes it; says whether any of it has left.
    pub(crate) fn write(&mut self, spent: &mut Vec<Vec<u8>>) -> io::Result<bool> {
        let Cover::Tls(session) = &mut self.cover else {
            let before = self.outbox.len();
            self.outbox.write_to(&mut self.socket, spent)?;
            return Ok(self.outbox.len() < before);
        };
        let mut socket = session.over(&mut self.socket);
        self.outbox.write_to(&mut socket, spent)?;
        match socket.flush() {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(socket.has_written),
        }
    }

    /// Whether something is still to leave.
    pub(crate) fn has_unsent(&self) -> bool {
        !self.outbox.is_empty() || matches!(&self.cover, Cover::Tls(tls) if tls.has_unsent())
    }

    /// Whether the other side is still to show that it can TLS.
    pub(crate) fn is_in_handshake(&self) -> bool {
        match &self.cover {
            Cover::None => false,
            Cover::Undecided | Cover::Required => true,
            Cover::Tls(session) => !session.is_open(),
        }
    }

    /// Whether the other side has shown the certificate of a node.
    pub(crate) fn is_certified_node(&self) -> bool {
        matches!(&self.cover, Cover::Tls(session) if session.is_of_node())
    }

    /// Whether a client has asked something and heard nothing since.
    pub(crate) fn awaits_answer(&self) -> bool {
        self.kind == Kind::Client && self.unanswered
    }

    /// Whether the node still does what this client asks.
    pub(crate) fn is_listened_to(&self) -> bool {
        !self.overrun && matches!(self.phase, Phase::Open | Phase::HalfClosed)
    }

    /// Has the kernel end an idle connection to a node whose host is gone. One on which something
    /// was sent is looked at by [`Network::end_silent_links`](crate::network::Network).
    pub(crate) fn watch_peer(&self) {
        let probes =
            TcpKeepalive::new().with_time(HOST_SILENCE).with_interval(HOST_SILENCE).with_retries(1);
        // Where the kernel can't, the node's own deadlines still end the link.
        let _ = SockRef::from(&self.socket).set_tcp_keepalive(&probes);
    }

    /// Whether this is a link to a node whose host has owed an acknowledgement for too long.
    pub(crate) fn is_silent(&mut self, now: Instant) -> bool {
        let is_link = self.kind == Kind::Peer && self.phase != Phase::Dialing;
        is_link
            && Look::at(&self.socket)
                .is_some_and(|look| self.silence.lasts(now, look) >= HOST_SILENCE)
    }

    /// Whether the dial has an outcome: `None` while it has not.
    pub(crate) fn dial_outcome(&self) -> Option<bool> {
        if !matches!(self.socket.take_error(), Ok(None)) {
            return Some(false);
        }
        match (self.socket.peer_addr(), self.socket.local_addr()) {
            // A dial to a port of this host that nobody listens on can meet itself.
            (Ok(peer), Ok(local)) => Some(peer != local),
            (Err(error), _) if error.kind() == io::ErrorKind::NotConnected => None,
            _ => Some(false),
        }
    }

    /// Says that nothing more will be sent, and gives the other side a moment to close.
    pub(crate) fn say_goodbye(&mut self) {
        if let Cover::Tls(session) = &mut self.cover {
            session.end();
            // All else has left, so there is room; who misses it is told by the socket's end.
            let _ = session.over(&mut self.socket).flush();
        }
        let _ = self.socket.shutdown(Shutdown::Write);
        self.phase = Phase::Goodbye;
        self.deadline = Some(Instant::now() + GOODBYE_TIMEOUT);
    }
}
