//! All sockets of a node: non-blocking accepting, dialling, reading, writing and closing.
//!
//! Only the lane uses a [`Network`]. The node itself does no IO, and names a connection by its
//! [`ConnId`]. In each turn, the lane calls:
//!
//! 1. [`Network::poll`], which notes the sockets that are ready.
//! 2. [`Network::deliver`], which reads those sockets, and passes events to the node ([`inputs`]).
//! 3. One method for each output of the node, and then the two flushes, which write ([`outputs`]).
//!
//! Peers have lists of their own, so that their messages come before those of clients. Throughout
//! these modules, `at` is an index into the table `connections`; a later connection reuses the
//! index. A busy lane delegates the reads and writes of its clients to IO threads ([`delegation`]).
//!
//! # Invariants
//! Readiness is edge-triggered: a poll reports a change only once. So a connection remembers its
//! readiness until a call would block.
//!
//! - A connection is in `index_by_id` exactly while the node may send to it.
//! - A readable connection that is not blocked is in one of the two `ready` lists.
//! - A connection with unsent bytes is in one of the two `dirty` lists, or waits for its socket to
//!   become writable or to return from an IO thread.
//! - These lists may also name removed connections, so that a close walks no list. The flags
//!   `queued` and `dirty` of the connection at that index decide.

mod delegation;
mod encryption;
mod inputs;
mod io_thread;
mod load;
mod outputs;
mod plain_fallback;
mod readiness;
mod relay;
mod resolver;
mod silence;
mod tcp_info;
mod tcp_state;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_node::{ConnId, Event, PortKind};
use foldhash::fast::FixedState;
use mio::net::TcpListener;
use mio::{Token, Waker};

use crate::connection::{Connection, HALF_CLOSED_TIMEOUT, Kind, Phase};
use crate::tls::Tls;
use crate::unix_socket::UnixSocket;
use delegation::Delegations;
use plain_fallback::PlainFallback;
use readiness::Readiness;
use resolver::Resolver;
pub(crate) use silence::{HOST_SILENCE, Silence};
pub(crate) use tcp_info::AckSample;
pub(crate) use tcp_state::TcpCounters;

/// The one buffer that all sockets are read into, bytes.
const READ_BUFFER_BYTES: usize = 64 << 10;
/// A client with more unsent bytes than this is congested. The lane keeps reading from such a
/// client, because many clients send all their requests before they read a reply.
const CLIENT_CONGESTED_BYTES: usize = 1 << 20;
/// The number of checks of a link within the time for which its host may be silent.
const LINK_CHECKS: u32 = 6;
/// The interval between checks of the connections' deadlines, which are seconds long.
const DEADLINE_CHECK: Duration = Duration::from_millis(50);
/// The most events per poll.
const EVENTS: usize = 1_024;

/// The poll tokens are the waker's, then one for each listener, then one for each connection.
const WAKER: Token = Token(0);
const FIRST_LISTENER: usize = 1;
/// The token of the connection at index 0. The tokens below leave room for all listeners: Redis
/// takes 16 addresses, and each may have a plain port and a TLS port.
const FIRST_CONNECTION: usize = 64;

/// All sockets of a lane.
#[derive(Debug)]
pub(crate) struct Network {
    readiness: Readiness,
    /// The buffer for the events of a poll.
    seen: mio::Events,
    waker: Arc<Waker>,
    resolver: Resolver,
    delegations: Delegations,
    listeners: Vec<Listener>,
    /// The table of connections. Also has those that the node has closed, until their sockets are
    /// done.
    connections: Vec<Option<Connection>>,
    /// The empty indexes of that table.
    free: Vec<usize>,
    index_by_id: HashMap<ConnId, usize, FixedState>,
    /// The links to read from.
    ready_peers: Vec<usize>,
    /// The other connections to read from.
    ready_clients: Vec<usize>,
    /// The links to write to.
    dirty_peers: Vec<usize>,
    /// The other connections to write to.
    dirty_clients: Vec<usize>,
    /// Sent buffers that the lane has not yet returned to the buffer pool.
    spent: Vec<Vec<u8>>,
    /// The indexes of connections with a deadline; some deadlines may have been cleared.
    timed: BTreeSet<usize>,
    /// The time of the next check of those deadlines.
    check_timed_at: Instant,
    /// The events for the node's next delivery. They arose where the node can't be called, as while
    /// its outputs were executed.
    pending_events: VecDeque<Event<'static>>,
    /// The buffer that all sockets are read into.
    buffer: Box<[u8]>,
    /// The TLS certificates, if configured.
    tls: Option<Arc<Tls>>,
    plain_fallback: PlainFallback,
    /// The buffer for decrypted bytes.
    plaintext: Vec<u8>,
    /// The number of handshake steps still allowed in this turn.
    handshakes_left: usize,
    /// The id of the last accepted connection.
    accepted: u64,
    /// The number of accepted connections in the table, including links.
    accepted_open: usize,
    /// The limit of clients.
    accepted_max: usize,
    /// The number of clients that were refused at that limit.
    rejected: u64,
    /// Whether connections are accepted; otherwise they wait in the listeners' backlogs.
    is_accepting: bool,
    /// Counts the running relays ([`relay`]): each holds a clone.
    relays: Arc<()>,
    /// Whether another thread has woken the lane.
    woken: bool,
    /// Whether reading from clients has stopped.
    stopping: bool,
    /// The time of the last check for links to dead hosts.
    links_checked_at: Instant,
    /// The silence after which the host of a link counts as dead.
    host_silence: Duration,
    /// The longest time that a half-closed client stays connected without a reply.
    half_closed_timeout: Duration,
}

#[derive(Debug)]
enum ListeningSocket {
    Tcp(TcpListener),
    Unix(UnixSocket),
}

#[derive(Debug)]
struct Listener {
    socket: ListeningSocket,
    port_kind: PortKind,
    /// Whether the port accepts only TLS.
    only_tls: bool,
    /// Whether connections may wait to be accepted.
    ready: bool,
    /// The time of the next attempt after `accept` has failed.
    retry_at: Option<Instant>,
}

impl Network {
    /// Creates a network for at most `accepted_max` accepted connections.
    pub(crate) fn new(accepted_max: usize) -> io::Result<Self> {
        let (readiness, waker) = Readiness::new(WAKER)?;
        Ok(Self {
            readiness,
            seen: mio::Events::with_capacity(EVENTS),
            resolver: Resolver::new(Arc::clone(&waker)),
            waker,
            delegations: Delegations::new(),
            listeners: Vec::new(),
            connections: Vec::new(),
            free: Vec::new(),
            index_by_id: HashMap::default(),
            ready_peers: Vec::new(),
            ready_clients: Vec::new(),
            dirty_peers: Vec::new(),
            dirty_clients: Vec::new(),
            spent: Vec::new(),
            timed: BTreeSet::new(),
            check_timed_at: Instant::now(),
            pending_events: VecDeque::new(),
            buffer: vec![0; READ_BUFFER_BYTES].into_boxed_slice(),
            tls: None,
            plain_fallback: PlainFallback::default(),
            plaintext: Vec::new(),
            handshakes_left: 0,
            accepted: 0,
            accepted_open: 0,
            accepted_max,
            rejected: 0,
            is_accepting: true,
            relays: Arc::default(),
            woken: false,
            stopping: false,
            links_checked_at: Instant::now(),
            host_silence: HOST_SILENCE,
            half_closed_timeout: HALF_CLOSED_TIMEOUT,
        })
    }

    /// Extends the time limits of sockets beyond the node's own timeouts. A silent link must not
    /// end before an election would begin, and a half-closed client must get the reply of a
    /// timeout.
    pub(crate) fn fit_timeouts(&mut self, options: &flotilla_node::Options) {
        let silence = options.beyond_election_micros(HOST_SILENCE.as_micros() as u64);
        self.host_silence = Duration::from_micros(silence);
        let request_timeout = Duration::from_millis(options.request_timeout_ms);
        // The additional third is a margin for that reply.
        self.half_closed_timeout = HALF_CLOSED_TIMEOUT.max(request_timeout * 4 / 3);
    }

    /// Numbers the clients from a random start on, so that another node or a later start is
    /// unlikely to have their ids: a client may name an id at any node. The ids stay exact in a
    /// double.
    pub(crate) fn number_clients_from(&mut self, random: u64) {
        const LEAST: u64 = 1_000_000_000_000;
        self.accepted = LEAST + random % (8 * LEAST);
    }

    /// Returns the limit of accepted connections.
    pub(crate) fn accepted_max(&self) -> usize {
        self.accepted_max
    }

    /// The number of clients that were refused at that limit.
    pub(crate) fn rejected(&self) -> u64 {
        self.rejected
    }

    /// The open sockets that count against that limit.
    pub(crate) fn accepted_sockets(&self) -> usize {
        self.accepted_open + self.relayed_sockets()
    }

    /// Returns the waker with which other threads interrupt [`Network::poll`].
    pub(crate) fn waker(&self) -> Arc<Waker> {
        Arc::clone(&self.waker)
    }

    /// Enables TLS on all ports.
    pub(crate) fn enable_tls(&mut self, tls: Arc<Tls>) {
        self.tls = Some(tls);
    }

    /// Accepts connections on a port. `socket` must be non-blocking.
    pub(crate) fn listen(
        &mut self,
        socket: std::net::TcpListener,
        port_kind: PortKind,
    ) -> io::Result<()> {
        let only_tls = self.tls.as_ref().is_some_and(|tls| tls.is_required());
        self.listen_as(ListeningSocket::Tcp(TcpListener::from_std(socket)), port_kind, only_tls)
    }

    /// Accepts only TLS connections on a port.
    pub(crate) fn listen_for_tls(&mut self, socket: std::net::TcpListener) -> io::Result<()> {
        self.listen_as(ListeningSocket::Tcp(TcpListener::from_std(socket)), PortKind::Plain, true)
    }

    /// Accepts connections on a Unix socket, which needs no TLS.
    pub(crate) fn listen_at_path(&mut self, socket: UnixSocket) -> io::Result<()> {
        self.listen_as(ListeningSocket::Unix(socket), PortKind::Plain, false)
    }

    /// Lets new connections in, or makes them wait.
    pub(crate) fn set_accepting(&mut self, is_accepting: bool) {
        self.is_accepting = is_accepting;
    }

    fn listen_as(
        &mut self,
        socket: ListeningSocket,
        port_kind: PortKind,
        only_tls: bool,
    ) -> io::Result<()> {
        let token = Token(FIRST_LISTENER + self.listeners.len());
        assert!(token.0 < FIRST_CONNECTION, "a lane has few listeners");
        match &socket {
            ListeningSocket::Tcp(socket) => self.readiness.add(socket, token)?,
            ListeningSocket::Unix(socket) => self.readiness.add(&socket.listener, token)?,
        }
        // Connections may be waiting already.
        self.listeners.push(Listener { socket, port_kind, only_tls, ready: true, retry_at: None });
        Ok(())
    }

    /// Stops accepting connections and reading from clients, for a shutdown. Links and replies go
    /// on.
    pub(crate) fn stop_listening(&mut self) {
        self.listeners.clear();
        self.ready_clients.clear();
        self.stopping = true;
        // An IO thread would keep reading its clients.
        self.recall_all();
    }

    /// Whether any client waits for a reply or has unsent bytes.
    pub(crate) fn has_pending_requests(&self) -> bool {
        self.connections.iter().flatten().any(|connection| {
            // The node owes no reply to a client that it has closed, as after `SHUTDOWN`.
            let waits = connection.unanswered && connection.phase != Phase::Lingering;
            connection.kind == Kind::Client && (waits || connection.has_unsent())
        })
    }

    /// Polls the sockets, waiting up to `timeout` for one to become ready. Reads nothing. An error
    /// is fatal.
    pub(crate) fn poll(&mut self, timeout: Duration) -> io::Result<()> {
        if self.delegations.has_lost_thread {
            return Err(io::Error::other(
                "an IO thread has exited unexpectedly, which is a bug: see the lines above",
            ));
        }
        // The buffer leaves `self` for the loop, whose body borrows all of `self`.
        let mut seen = std::mem::replace(&mut self.seen, mio::Events::with_capacity(0));
        self.readiness.wait(timeout, &mut seen)?;
        for event in &seen {
            match event.token() {
                WAKER => self.woken = true,
                Token(token) if token < FIRST_CONNECTION => {
                    // A stop removes the listeners.
                    if let Some(listener) = self.listeners.get_mut(token - FIRST_LISTENER) {
                        listener.ready = true;
                    }
                }
                Token(token) => self.on_ready(token - FIRST_CONNECTION, event),
            }
        }
        self.seen = seen;
        Ok(())
    }

    /// Whether there is something to do without waiting.
    pub(crate) fn is_ready(&self) -> bool {
        self.woken
            || !self.ready_peers.is_empty()
            || !self.ready_clients.is_empty()
            || !self.pending_events.is_empty()
            || (self.is_accepting && self.listeners.iter().any(|listener| listener.ready))
    }

    /// Whether a peer socket has bytes to read.
    pub(crate) fn peers_ready(&self) -> bool {
        !self.ready_peers.is_empty()
    }

    /// Returns the next time at which work is due even if no socket becomes ready.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        let retries = self.listeners.iter().filter_map(|listener| listener.retry_at);
        let phases = (!self.timed.is_empty()).then_some(self.check_timed_at);
        retries.chain(phases).chain(self.resolver.deadline()).min()
    }

    /// Tells the node the kernel's view of each link, and closes the links to dead hosts. Call this
    /// at least every second.
    pub(crate) fn check_links(&mut self, now: Instant) {
        if now.saturating_duration_since(self.links_checked_at) < HOST_SILENCE / LINK_CHECKS {
            return;
        }
        self.links_checked_at = now;
        for at in 0..self.connections.len() {
            if let Some(link) = self.connections[at].as_mut()
                && let Some(state) = link.tcp_state()
            {
                self.pending_events.push_back(Event::Tcp { conn: link.id, state });
            }
            if self.connections[at]
                .as_mut()
                .is_some_and(|link| link.is_silent(now, self.host_silence))
            {
                self.on_broken(at);
            }
        }
    }

    /// Notes a poll's event for a connection, and queues the connection for reading or writing.
    fn on_ready(&mut self, at: usize, event: &mio::event::Event) {
        let Some(connection) = self.connections.get_mut(at).and_then(Option::as_mut) else {
            return;
        };
        if connection.phase == Phase::Dialing {
            return self.on_dial_progress(at);
        }
        // The next read reports an end or an error, after the bytes that came before.
        connection.read_closed |= event.is_read_closed() || event.is_error();
        if event.is_readable() || event.is_read_closed() || event.is_error() {
            connection.readable = true;
        }
        if event.is_writable() && connection.has_unsent() {
            self.mark_dirty(at);
        }
        let blocked = self.is_blocked(at);
        // A blocked connection has no next read, so its failure must be handled here.
        if blocked && (event.is_error() || event.is_write_closed()) {
            return self.on_broken(at);
        }
        self.queue(at);
    }

    /// Whether reading from a connection is suspended: by the node's back pressure, by a stop, or
    /// since the stream has ended.
    fn is_blocked(&self, at: usize) -> bool {
        self.connections[at].as_ref().is_some_and(|connection| {
            let client = connection.kind != Kind::Peer;
            connection.paused || (client && self.stopping) || connection.phase == Phase::HalfClosed
        })
    }

    /// Queues a readable connection for reading, unless the connection is blocked.
    fn queue(&mut self, at: usize) {
        let blocked = self.is_blocked(at);
        let Some(connection) = self.connections[at].as_mut() else { return };
        let client = connection.kind != Kind::Peer;
        if connection.readable && !connection.queued && !blocked {
            connection.queued = true;
            if client { &mut self.ready_clients } else { &mut self.ready_peers }.push(at);
        }
    }

    /// Removes a connection from the table, and closes its socket.
    fn remove(&mut self, at: usize) {
        drop(self.take(at));
    }

    /// Removes a connection from the table, and returns it. The node is not told.
    fn take(&mut self, at: usize) -> Option<Connection> {
        let mut connection = self.connections[at].take()?;
        // An IO thread shares the socket, which closes only when that thread lets go.
        self.delegations.recall(at, &mut connection);
        self.index_by_id.remove(&connection.id);
        // The lower ids are those of accepted connections.
        if connection.id < ConnId::FIRST_DIALED {
            self.accepted_open -= 1;
        } else {
            self.plain_fallback.on_removed(connection.id);
        }
        self.timed.remove(&at);
        self.free.push(at);
        Some(connection)
    }

    /// Adds a connection to the table and to the poll, and returns its index.
    fn insert(&mut self, connection: Connection) -> io::Result<usize> {
        let at = self.free.last().copied().unwrap_or(self.connections.len());
        // This step may fail, so it precedes all changes of the table.
        self.readiness.add(&*connection.socket, token(at))?;
        if at == self.connections.len() {
            self.connections.push(None);
        } else {
            self.free.pop();
        }
        if connection.deadline.is_some() {
            self.timed.insert(at);
        }
        self.index_by_id.insert(connection.id, at);
        self.connections[at] = Some(connection);
        Ok(at)
    }

    /// Sets the time at which a connection is ended, in place of any earlier deadline.
    fn set_deadline(&mut self, at: usize, deadline: Instant) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        if connection.deadline.replace(deadline).is_none() {
            self.timed.insert(at);
        }
    }
}

/// Returns the poll token of the connection at this index.
fn token(at: usize) -> Token {
    Token(FIRST_CONNECTION + at)
}

#[cfg(test)]
mod tests;
