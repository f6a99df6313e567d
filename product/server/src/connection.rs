//! One connection: its socket, its phase and its unsent bytes.
//!
//! The lane keeps a [`Connection`] for each client and link. This file has the state, and the calls
//! on one socket. `network.rs` and its modules change the state, and tell the node.
//!
//! ```text
//! Dialing ──► Handshake ──► Open ──► HalfClosed
//! (a link)    (with TLS)     │           │
//!                            ▼           ▼
//!                            the node closes ──► Flushing ──► Lingering
//! ```
//!
//! An accepted connection begins as `Open`, also if a TLS handshake follows. An error or a deadline
//! ends a connection in any phase, and each phase but `Open` has a deadline.
//!
//! A busy lane delegates a client's socket to an IO thread (`network/delegation.rs`). Until that
//! thread returns the socket, the lane must not call [`Connection::write`].

use std::io::{self, Write as _};
use std::net::Shutdown;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_node::{ConnId, TcpState};
use mio::net::TcpStream;
use socket2::{SockRef, TcpKeepalive};

use crate::network::{AckSample, HOST_SILENCE, Silence, TcpCounters};
use crate::outbox::Outbox;
use crate::tls::Session;

/// The time limit of a dial.
pub(crate) const DIAL_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest time that flushing a closed connection may make no progress.
pub(crate) const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// The time that the remote side gets to close its half of a closed connection. Without that wait,
/// unread incoming bytes would make the kernel discard the last outgoing bytes.
pub(crate) const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// The least time that a half-closed client stays connected without being sent any reply.
pub(crate) const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(6);

/// The lifecycle phase of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Being connected; the node waits for the outcome.
    Dialing,
    /// Connected; the two nodes exchange certificates.
    Handshake,
    /// In use.
    Open,
    /// The other side sends no more, but may wait for replies.
    HalfClosed,
    /// Closed by the node; the last bytes are being sent.
    Flushing,
    /// All bytes are sent; the remote side has yet to close.
    Lingering,
}

/// The kind of the remote side.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Unknown until the first bytes arrive.
    Unknown,
    /// A client.
    Client,
    /// A node.
    Peer,
}

/// The encryption between the socket and the node.
#[derive(Debug)]
pub(crate) enum Encryption {
    /// No encryption.
    None,
    /// Plain or TLS, as the first byte will show.
    Undecided,
    /// TLS is required, and the handshake has not begun.
    Required,
    /// TLS.
    Tls(Box<Session>),
}

impl Encryption {
    /// Whether encrypted bytes wait to be written.
    pub(crate) fn has_unsent(&self) -> bool {
        matches!(self, Self::Tls(session) if session.has_unsent())
    }
}

/// The thread that may use a socket: the lane, or an IO thread to which the lane has delegated it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delegation {
    /// The lane.
    None,
    /// The IO thread with this index.
    Delegated(usize),
    /// An IO thread that has yet to return the socket.
    Recalled,
}

/// One connection.
#[derive(Debug)]
pub(crate) struct Connection {
    /// The connection's id.
    pub(crate) id: ConnId,
    /// The `host:port` that was dialled, if the host is a name.
    pub(crate) name: Option<Box<str>>,
    /// The `host:port` to which the socket is relayed once the node has closed the connection.
    pub(crate) relay_to: Option<Box<str>>,
    /// The socket. An IO thread shares it while it is delegated.
    pub(crate) socket: Arc<TcpStream>,
    /// The thread that may use the socket.
    pub(crate) delegation: Delegation,
    /// The number of writes in a row that an IO thread could have made. Enough of them make a
    /// delegation worth its cost.
    pub(crate) short_writes: u8,
    /// The encryption between the socket and the node. While the socket is delegated, the IO thread
    /// has the session, and this field is `None`.
    pub(crate) encryption: Encryption,
    /// The kind of the remote side.
    pub(crate) kind: Kind,
    /// The number of received bytes that were compared with the *link preface*, the first bytes by
    /// which a node differs from a client.
    pub(crate) preface_bytes: usize,
    /// The lifecycle phase.
    pub(crate) phase: Phase,
    /// The unsent bytes.
    pub(crate) outbox: Outbox,
    /// Whether the socket may have bytes or an end of stream to read.
    pub(crate) readable: bool,
    /// Whether the remote side has shut down its sending half. Reading must then continue after a
    /// short read, since no further event would report the end of stream.
    pub(crate) read_closed: bool,
    /// Whether the connection is in one of the lists to read from.
    pub(crate) queued: bool,
    /// Whether the connection is in one of the lists to write to.
    pub(crate) dirty: bool,
    /// Whether the node was notified that replies are piling up.
    pub(crate) congested: bool,
    /// The number of unsent bytes that the node was last told.
    pub(crate) reported_unsent: usize,
    /// Whether the node was notified that the client exceeds the limit of unread replies.
    pub(crate) overrun: bool,
    /// Whether the node has paused reading.
    pub(crate) paused: bool,
    /// Whether bytes have arrived since the last send. A stopping node waits for such clients.
    pub(crate) unanswered: bool,
    /// Whether the connection was accepted beyond the client limit. It may stay only if its first
    /// bytes show a node.
    pub(crate) over_limit: bool,
    /// The time at which the current phase times out.
    pub(crate) deadline: Option<Instant>,
    /// The time for which the remote node's host has not acknowledged data.
    silence: Silence,
    /// The socket's counts of segments at the last call of [`Connection::tcp_state`].
    counters: TcpCounters,
}

impl Connection {
    /// Wraps an accepted socket.
    pub(crate) fn accepted(id: ConnId, socket: TcpStream, kind: Kind) -> Self {
        Self::new(id, socket, kind, Phase::Open)
    }

    /// Wraps a socket that is connecting to a node.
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
            relay_to: None,
            socket: Arc::new(socket),
            delegation: Delegation::None,
            short_writes: 0,
            encryption: Encryption::None,
            kind,
            preface_bytes: 0,
            phase,
            outbox: Outbox::default(),
            readable: false,
            read_closed: false,
            queued: false,
            dirty: false,
            congested: false,
            reported_unsent: 0,
            overrun: false,
            paused: false,
            unanswered: false,
            over_limit: false,
            deadline: None,
            silence: Silence::default(),
            counters: TcpCounters::default(),
        }
    }

    /// Writes unsent bytes until the socket would block. Returns whether any were written; an error
    /// ends the connection. Sent buffers go to `spent` for reuse.
    pub(crate) fn write(&mut self, spent: &mut Vec<Vec<u8>>) -> io::Result<bool> {
        let Encryption::Tls(session) = &mut self.encryption else {
            let before = self.outbox.len();
            self.outbox.write_to(&mut &*self.socket, spent)?;
            return Ok(self.outbox.len() < before);
        };
        let mut plain = &*self.socket;
        let mut socket = session.over(&mut plain);
        self.outbox.write_to(&mut socket, spent)?;
        // The session may have bytes of its own, such as those of the handshake.
        match socket.flush() {
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
            _ => Ok(socket.has_written),
        }
    }

    /// Whether any bytes are unsent, or may be unsent at an IO thread.
    pub(crate) fn has_unsent(&self) -> bool {
        !self.outbox.is_empty()
            || self.encryption.has_unsent()
            || self.delegation != Delegation::None
    }

    /// Whether a TLS handshake is in progress or may still begin.
    pub(crate) fn is_in_handshake(&self) -> bool {
        match &self.encryption {
            Encryption::None => false,
            Encryption::Undecided | Encryption::Required => true,
            Encryption::Tls(session) => !session.is_open(),
        }
    }

    /// Whether the remote side has presented a node's certificate.
    pub(crate) fn is_certified_node(&self) -> bool {
        matches!(&self.encryption, Encryption::Tls(session) if session.is_of_node())
    }

    /// Whether the node still executes this client's requests.
    pub(crate) fn is_served(&self) -> bool {
        !self.overrun && matches!(self.phase, Phase::Open | Phase::HalfClosed)
    }

    /// Enables TCP keepalive, which ends an idle link to a dead host. Keepalive ignores a link with
    /// unacknowledged data, which [`Connection::is_silent`] covers.
    pub(crate) fn enable_keepalive(&self) {
        let probes =
            TcpKeepalive::new().with_time(HOST_SILENCE).with_interval(HOST_SILENCE).with_retries(1);
        // Without kernel support, the node's own deadlines still end the link.
        let _ = SockRef::from(&self.socket).set_tcp_keepalive(&probes);
    }

    /// Whether this is a link to a node whose host has owed an acknowledgement for too long.
    pub(crate) fn is_silent(&mut self, now: Instant, limit: Duration) -> bool {
        let is_link = self.kind == Kind::Peer && self.phase != Phase::Dialing;
        is_link
            && AckSample::at(&self.socket)
                .is_some_and(|sample| self.silence.lasts(now, sample) >= limit)
    }

    /// Returns the kernel's view of a link or a dial since the last call. Returns `None` for a
    /// client, at the first call, and if the kernel does not tell.
    pub(crate) fn tcp_state(&mut self) -> Option<TcpState> {
        if self.kind != Kind::Peer {
            return None;
        }
        let is_dialing = self.phase == Phase::Dialing;
        self.counters.state(&self.socket, is_dialing)
    }

    /// Returns the result of the dial; `None` while the dial is in progress.
    pub(crate) fn dial_outcome(&self) -> Option<io::Result<()>> {
        if let Ok(Some(error)) | Err(error) = self.socket.take_error() {
            return Some(Err(error));
        }
        match (self.socket.peer_addr(), self.socket.local_addr()) {
            (Ok(peer), Ok(local)) if peer != local => Some(Ok(())),
            (Err(error), _) if error.kind() == io::ErrorKind::NotConnected => None,
            // A dial to an unused port of this host can connect to itself.
            _ => Some(Err(io::ErrorKind::ConnectionRefused.into())),
        }
    }

    /// Shuts down the sending half, and gives the remote side a moment to close.
    pub(crate) fn shut_down(&mut self) {
        if let Encryption::Tls(session) = &mut self.encryption {
            session.end();
            // All other bytes are sent, so the alert fits. If not, the shutdown still follows.
            let _ = session.over(&mut &*self.socket).flush();
        }
        // After an error the socket is broken, and the next read or the deadline removes it.
        let _ = self.socket.shutdown(Shutdown::Write);
        self.phase = Phase::Lingering;
        self.deadline = Some(Instant::now() + LINGER_TIMEOUT);
    }
}
