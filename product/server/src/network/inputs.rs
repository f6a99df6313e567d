//! Turns sockets into events for the node: bytes, closes, new connections and dial results.
//!
//! The event loop calls [`Network::deliver`] once in each turn, after its poll. `sink` passes an
//! event to the node at once. Code without a `sink` queues its event in `pending_events`. `at` is
//! an index into the table of connections, and `network.rs` has the invariants of the lists.
//!
//! Clients and peers connect to the same plain port. A link begins with [`LINK_PREFACE`]. So the
//! kind of a connection is unknown until its first bytes.
//!
//! # Invariants
//! - The node hears of a connection before it gets any bytes, and gets bytes only while the
//!   connection is open.
//! - A turn reads a bounded number of bytes from each socket, so no connection starves the others.
//! - A node that has reached its limit of clients still accepts links.

use std::io::{self, ErrorKind, Read as _};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use flotilla_node::{ConnId, Event, LINK_PREFACE, PortKind};
use mio::net::TcpStream;
use socket2::{SockRef, TcpKeepalive};

use super::encryption::HANDSHAKES_PER_TURN;
use super::{DEADLINE_CHECK, ListeningSocket, Network, READ_BUFFER_BYTES};
use crate::connection::{Connection, Encryption, FLUSH_TIMEOUT, Kind, Phase};
use crate::text_log::{Level, log_line};

/// The most bytes read from one connection per turn.
const READ_PER_TURN_BYTES: usize = 256 << 10;
/// The delay before retrying a failed `accept`, as when descriptors have run out.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// The idle time after which TCP keepalive probes a client, as in Redis.
const CLIENT_KEEPALIVE: Duration = Duration::from_mins(5);
/// The number of connections accepted beyond the client limit, using the descriptors reserved for
/// links: only the first bytes show whether a connection is from a node.
const NODES_MAX: usize = 64;
/// The time that such a connection has to send its first bytes.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// The reply to a client beyond the limit.
pub(super) const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";

impl Network {
    /// Delivers all available events to the node: queued events, peer sockets, new connections,
    /// then client sockets. Peers come first, so that heartbeats wait for no client.
    pub(crate) fn deliver(&mut self, sink: &mut impl FnMut(Event<'_>)) {
        self.woken = false;
        self.handshakes_left = HANDSHAKES_PER_TURN;
        self.fire_deadlines();
        self.dial_resolved();
        self.deliver_pending(sink);
        self.read_all(|network| &mut network.ready_peers, sink);
        if self.is_accepting {
            self.accept_all(sink);
        }
        if self.delegations.has_threads() {
            self.collect_reports(sink);
        }
        self.read_all(|network| &mut network.ready_clients, sink);
        self.deliver_pending(sink);
    }

    /// Delivers the events that arose while outputs were executed. Returns whether there were any.
    pub(crate) fn deliver_pending(&mut self, sink: &mut impl FnMut(Event<'_>)) -> bool {
        let any = !self.pending_events.is_empty();
        while let Some(event) = self.pending_events.pop_front() {
            sink(event);
        }
        any
    }

    /// Reads from the connections in a `list` of ready ones. Those with more bytes are queued for
    /// the next turn.
    fn read_all(
        &mut self,
        list: impl Fn(&mut Self) -> &mut Vec<usize>,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        let mut buffer = std::mem::take(&mut self.buffer);
        let count = list(self).len();
        for position in 0..count {
            let at = list(self)[position];
            // The list may name a connection that was removed, or delegated to an IO thread.
            if let Some(connection) = self.connections[at].as_mut()
                && connection.queued
            {
                connection.queued = false;
                // A handshake beyond this turn's limit stays readable, and `queue` keeps it for the
                // next turn.
                if !connection.is_in_handshake() || self.handshakes_left > 0 {
                    self.read(at, &mut buffer, sink);
                }
                self.queue(at);
            }
        }
        list(self).drain(..count);
        self.buffer = buffer;
    }

    /// Reads from one socket until it is drained, or until [`READ_PER_TURN_BYTES`] are read.
    fn read(&mut self, at: usize, buffer: &mut [u8], sink: &mut impl FnMut(Event<'_>)) {
        let mut left = READ_PER_TURN_BYTES;
        while left > 0 {
            let Some(connection) = self.connections[at].as_mut() else { return };
            match connection.socket.as_ref().read(buffer) {
                Ok(0) => return self.on_end(at),
                Ok(count) => {
                    left = left.saturating_sub(count);
                    let bytes = &buffer[..count];
                    let keep_reading = match connection.encryption {
                        Encryption::None => self.receive(at, bytes, sink),
                        _ => self.receive_tls(at, bytes, sink),
                    };
                    if !keep_reading {
                        return;
                    }
                    let Some(connection) = self.connections[at].as_mut() else { return };
                    // A short read has drained the socket; later bytes cause a new event. An end of
                    // stream that was already reported causes none.
                    if count < READ_BUFFER_BYTES && !connection.read_closed {
                        connection.readable = false;
                        return;
                    }
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    connection.readable = false;
                    return;
                }
                Err(_) => return self.on_broken(at),
            }
        }
    }

    /// Delivers received plaintext to the node. Returns whether to keep reading. The first bytes
    /// also decide the connection's kind, and whether it may stay. The node gets the bytes even
    /// while the kind is unknown, but never a whole preface from a link that is refused.
    pub(super) fn receive(
        &mut self,
        at: usize,
        bytes: &[u8],
        sink: &mut impl FnMut(Event<'_>),
    ) -> bool {
        let Some(connection) = self.connections[at].as_mut() else { return false };
        if connection.phase == Phase::Flushing {
            // A client that is still sending will read its remaining replies afterwards.
            connection.deadline = Some(Instant::now() + FLUSH_TIMEOUT);
        }
        // The bytes of a closing connection are read and dropped. Unread bytes would make the
        // kernel reset the connection, and discard the last replies.
        if connection.phase != Phase::Open {
            return true;
        }
        if connection.kind == Kind::Unknown {
            connection.kind = recognise(&mut connection.preface_bytes, bytes);
            if connection.over_limit && connection.kind == Kind::Client {
                self.reject_client(at);
                return false;
            }
            if connection.kind == Kind::Peer {
                let must_show = self.tls.as_ref().is_some_and(|tls| tls.requires_certified_links());
                if must_show && !connection.is_certified_node() {
                    self.refuse_uncertified_node(at);
                    return false;
                }
                if connection.is_certified_node() {
                    // The event follows these bytes, by which the node recognises the link.
                    self.pending_events.push_back(Event::Encrypted { conn: connection.id });
                }
                // The limit of clients does not apply to a node, so its deadline ends.
                if std::mem::take(&mut connection.over_limit) {
                    connection.deadline = None;
                    self.timed.remove(&at);
                }
                connection.enable_keepalive();
            }
        }
        connection.unanswered = connection.kind != Kind::Unknown;
        sink(Event::Received { conn: connection.id, bytes });
        true
    }

    /// Handles the end of the incoming stream. A peer is then gone, but a client may still read
    /// (`printf … | nc -N`), and the node knows whether replies are pending.
    pub(super) fn on_end(&mut self, at: usize) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        connection.readable = false;
        match connection.phase {
            Phase::Open if connection.kind == Kind::Client => {
                connection.phase = Phase::HalfClosed;
                self.pending_events.push_back(Event::Ended { conn: connection.id });
                self.set_deadline(at, Instant::now() + self.half_closed_timeout);
            }
            // The other side may still read the last bytes.
            Phase::Flushing if connection.has_unsent() => {}
            _ => self.on_broken(at),
        }
    }

    /// Rejects a client beyond the limit with an error reply.
    pub(super) fn reject_client(&mut self, at: usize) {
        self.rejected += 1;
        if let Some(Connection { encryption, socket, .. }) = self.connections[at].as_mut() {
            let socket = &mut &**socket;
            // Before the end of its handshake, TLS sends nothing.
            let _ = match encryption {
                Encryption::Tls(session) => {
                    io::Write::write(&mut session.over(socket), TOO_MANY_CLIENTS)
                }
                _ => io::Write::write(socket, TOO_MANY_CLIENTS),
            };
        }
        self.on_broken(at);
    }

    /// Removes a broken connection, and notifies the node if the node knows the connection.
    pub(super) fn on_broken(&mut self, at: usize) {
        let Some(connection) = self.connections[at].as_ref() else { return };
        match connection.phase {
            Phase::Dialing | Phase::Handshake => {
                self.pending_events
                    .push_back(Event::Dialed { conn: connection.id, connected: false });
            }
            Phase::Open | Phase::HalfClosed => {
                self.pending_events.push_back(Event::Closed { conn: connection.id });
            }
            // The node has closed this connection, or has heard of its end.
            Phase::Flushing | Phase::Lingering => {}
        }
        self.remove(at);
    }

    /// Handles a poll's event for a socket that is connecting to another node.
    pub(super) fn on_dial_progress(&mut self, at: usize) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        match connection.dial_outcome() {
            None => {}
            Some(Err(error)) => {
                self.pending_events.extend(super::tcp_state::of_failed_dial(connection.id, &error));
                self.on_broken(at);
            }
            Some(Ok(())) => {
                // This event may also have announced the first bytes, and no other would follow.
                connection.readable = true;
                if let (Some(name), Ok(address)) = (&connection.name, connection.socket.peer_addr())
                {
                    self.resolver.on_connected(name, address);
                }
                let _ = connection.socket.set_nodelay(true);
                connection.enable_keepalive();
                if self.dial_tls(at) {
                    return;
                }
                let Some(connection) = self.connections[at].as_mut() else { return };
                connection.phase = Phase::Open;
                connection.deadline = None;
                self.pending_events
                    .push_back(Event::Dialed { conn: connection.id, connected: true });
                self.timed.remove(&at);
                self.queue(at);
            }
        }
    }

    /// Accepts the waiting connections of each listener that is ready, or due for a retry.
    fn accept_all(&mut self, sink: &mut impl FnMut(Event<'_>)) {
        let now = Instant::now();
        for listener in 0..self.listeners.len() {
            let due = self.listeners[listener].retry_at.is_some_and(|retry_at| retry_at <= now);
            if due {
                self.listeners[listener].retry_at = None;
            }
            if due || std::mem::take(&mut self.listeners[listener].ready) {
                self.accept(listener, sink);
            }
        }
    }

    /// Accepts connections of the listener with this index until none waits.
    fn accept(&mut self, listener: usize, sink: &mut impl FnMut(Event<'_>)) {
        loop {
            let accepted = match &self.listeners[listener].socket {
                ListeningSocket::Tcp(socket) => {
                    socket.accept().map(|(socket, remote)| (socket, canonical_address(remote)))
                }
                ListeningSocket::Unix(socket) => socket.accept().map(|it| (it, socket.address())),
            };
            match accepted {
                Ok((socket, remote)) => self.on_accepted(listener, socket, remote, sink),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::Interrupted | ErrorKind::ConnectionAborted
                    ) => {}
                Err(error) => {
                    // The connections stay in the backlog, and cause no new event. So a timer
                    // retries.
                    log_line(Level::Warning, format_args!("can't accept a connection: {error}"));
                    self.listeners[listener].retry_at = Some(Instant::now() + ACCEPT_RETRY);
                    return;
                }
            }
        }
    }

    /// Adds a new socket to the table and tells the node, or refuses it. A return before that
    /// closes the socket.
    fn on_accepted(
        &mut self,
        listener: usize,
        mut socket: TcpStream,
        remote: String,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        let port_kind = self.listeners[listener].port_kind;
        // Nodes dial only the plain port.
        let nodes_max = if port_kind == PortKind::Plain { NODES_MAX } else { 0 };
        let open = self.accepted_sockets();
        if open >= self.accepted_max + nodes_max {
            self.rejected += 1;
            let _ = io::Write::write(&mut socket, TOO_MANY_CLIENTS);
            return;
        }
        let local = match self.listeners[listener].socket {
            ListeningSocket::Tcp(_) => socket.local_addr().map(canonical_address),
            ListeningSocket::Unix(_) => Ok(remote.clone()),
        };
        let Ok(local) = local else { return };
        // A socket works without these options, and a Unix socket refuses them.
        let _ = socket.set_nodelay(true);
        // Without keepalive, the connection of a dead host would stay open forever.
        let probes = TcpKeepalive::new().with_time(CLIENT_KEEPALIVE);
        let _ = SockRef::from(&socket).set_tcp_keepalive(&probes);
        let conn = ConnId(self.accepted + 1);
        let kind = if port_kind == PortKind::Plain { Kind::Unknown } else { Kind::Client };
        let Ok(at) = self.insert(Connection::accepted(conn, socket, kind)) else { return };
        self.accepted += 1;
        self.expect_tls(at, self.listeners[listener].only_tls);
        if open >= self.accepted_max {
            // The connection may be from a node, and nodes are exempt from the client limit.
            if let Some(connection) = self.connections[at].as_mut() {
                connection.over_limit = true;
            }
            self.set_deadline(at, Instant::now() + IDENTIFY_TIMEOUT);
        }
        self.accepted_open += 1;
        sink(Event::Accepted { conn, port_kind, remote, local });
        // Bytes have often arrived already, but only the next poll would report them.
        if let Some(connection) = self.connections[at].as_mut() {
            connection.readable = true;
        }
        self.queue(at);
    }

    /// Connects a client within this process, and returns the client's end. Such a client needs no
    /// port and no TLS, and gets in beyond the limit of clients. The caller tells the node of the
    /// connection.
    pub(crate) fn connect_own_client(&mut self) -> io::Result<(ConnId, UnixStream)> {
        let (of_node, of_client) = UnixStream::pair()?;
        of_node.set_nonblocking(true)?;
        // Reads, writes and shutdowns are the same calls for both kinds of socket.
        let socket = TcpStream::from_std(OwnedFd::from(of_node).into());
        let conn = ConnId(self.accepted + 1);
        self.insert(Connection::accepted(conn, socket, Kind::Client))?;
        self.accepted += 1;
        self.accepted_open += 1;
        Ok((conn, of_client))
    }

    /// Ends the connections whose deadlines have passed, at most once in [`DEADLINE_CHECK`].
    fn fire_deadlines(&mut self) {
        if self.timed.is_empty() {
            return;
        }
        let now = Instant::now();
        if now < self.check_timed_at {
            return;
        }
        self.check_timed_at = now + DEADLINE_CHECK;
        let due = |at: &usize| {
            self.connections[*at]
                .as_ref()
                .is_some_and(|connection| connection.deadline.is_some_and(|at| at <= now))
        };
        for at in self.timed.iter().copied().filter(due).collect::<Vec<_>>() {
            self.note_late_handshake(at);
            if self.connections[at].as_ref().is_some_and(|connection| connection.over_limit) {
                self.reject_client(at);
            } else {
                self.on_broken(at);
            }
        }
    }
}

/// Formats an address in canonical form. A socket that listens on `::` reports IPv4 addresses as
/// IPv4-mapped IPv6 addresses, which few clients can dial.
pub(super) fn canonical_address(address: SocketAddr) -> String {
    SocketAddr::new(address.ip().to_canonical(), address.port()).to_string()
}

/// Distinguishes a node from a client by the first bytes, of which `before` have already matched
/// the link preface. Adds the compared bytes to `before`. Returns `Unknown` while more bytes are
/// needed.
fn recognise(before: &mut usize, bytes: &[u8]) -> Kind {
    let expected = &LINK_PREFACE[*before..];
    let count = expected.len().min(bytes.len());
    *before += count;
    if bytes[..count] != expected[..count] {
        Kind::Client
    } else if *before < LINK_PREFACE.len() {
        Kind::Unknown
    } else {
        Kind::Peer
    }
}
