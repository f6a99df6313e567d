//! Executes the node's outputs for sockets: sending, closing, pausing and dialling.
//!
//! The event loop calls one method for each output, in the node's order. No method blocks. A send
//! only queues its bytes in the connection's *outbox*, and marks the connection *dirty*. The two
//! flushes then write, so that a connection needs one system call in a turn. `at` is an index into
//! the table of connections.
//!
//! An output for an unknown connection does nothing: the connection has ended, and the node has yet
//! to get that event.
//!
//! The node enforces the limits on unread replies, so a write tells it how they stand:
//!
//! | unsent bytes of a client | event |
//! |---|---|
//! | any change | `Unsent` |
//! | more than `CLIENT_CONGESTED_BYTES` | `Congested`: the node starts no more commands of this client |
//! | more than `CLIENT_UNSENT_BYTES_MAX` | `Overrun`: the node sends an error, and closes |
//! | twice that | `Closed`: the connection is dropped here |

use std::io;
use std::net::SocketAddr;
use std::time::Instant;

use flotilla_node::{ConnId, Event};
use mio::net::TcpStream;

use super::{CLIENT_CONGESTED_BYTES, Network};
use crate::connection::{Connection, Delegation, FLUSH_TIMEOUT, Kind, Phase};
use crate::limits::CLIENT_UNSENT_BYTES_MAX;
use crate::ports::begin_to_connect;
use crate::text_log::{Level, log_line};

/// Fewer unsent bytes of a link are reported as none: a busy link often has some.
const LINK_UNSENT_MIN_BYTES: usize = 1 << 20;

impl Network {
    /// Queues bytes for the next [`Network::flush_peers`] or [`Network::flush_clients`].
    pub(crate) fn send(&mut self, conn: ConnId, bytes: Vec<u8>) {
        let Some(&at) = self.index_by_id.get(&conn) else { return };
        let Some(connection) = self.connections[at].as_mut() else { return };
        connection.outbox.push(bytes, &mut self.spent);
        connection.unanswered = false;
        self.mark_dirty(at);
    }

    /// Marks a connection to be written to or closed at the next flush.
    pub(super) fn mark_dirty(&mut self, at: usize) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        if !std::mem::replace(&mut connection.dirty, true) {
            let is_peer = connection.kind == Kind::Peer;
            if is_peer { &mut self.dirty_peers } else { &mut self.dirty_clients }.push(at);
        }
    }

    /// Writes the bytes queued for other nodes, until the sockets would block.
    pub(crate) fn flush_peers(&mut self) {
        let mut dirty = std::mem::take(&mut self.dirty_peers);
        self.write_all(&mut dirty);
        // The list keeps its capacity, and any connection that became dirty meanwhile.
        dirty.append(&mut self.dirty_peers);
        self.dirty_peers = dirty;
    }

    /// Writes the bytes queued for clients, until the sockets would block.
    pub(crate) fn flush_clients(&mut self) {
        let mut dirty = std::mem::take(&mut self.dirty_clients);
        if self.delegations.has_threads() {
            self.delegate_if_busy(&dirty);
        }
        self.write_all(&mut dirty);
        self.delegations.flush();
        dirty.append(&mut self.dirty_clients);
        self.dirty_clients = dirty;
    }

    /// Writes to the connections of a `dirty` list, which may also name removed ones.
    fn write_all(&mut self, dirty: &mut Vec<usize>) {
        for at in dirty.drain(..) {
            if let Some(connection) = self.connections[at].as_mut()
                && connection.dirty
            {
                connection.dirty = false;
                self.write(at);
            }
        }
    }

    /// Returns a sent buffer for reuse.
    pub(crate) fn next_spent(&mut self) -> Option<Vec<u8>> {
        self.spent.pop()
    }

    /// Writes a connection's outbox, or passes it to the client's IO thread. Then completes a close
    /// that has waited for these bytes, or tells the node what remains.
    pub(super) fn write(&mut self, at: usize) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        // The socket is not connected yet.
        if connection.phase == Phase::Dialing {
            return;
        }
        // `Ok(true)` means that some bytes have left.
        let result = if connection.delegation == Delegation::None {
            connection.write(&mut self.spent)
        } else {
            Ok(self.delegations.send(at, connection, &mut self.spent))
        };
        let unsent = connection.outbox.len();
        if matches!(result, Ok(true)) {
            // A client that is still reading its replies gets more time.
            connection.deadline = match connection.phase {
                Phase::HalfClosed => Some(Instant::now() + self.half_closed_timeout),
                Phase::Flushing => Some(Instant::now() + FLUSH_TIMEOUT),
                _ => connection.deadline,
            };
        }
        let client = connection.kind != Kind::Peer;
        if result.is_err() || (client && unsent > 2 * CLIENT_UNSENT_BYTES_MAX) {
            self.on_broken(at);
        } else if !connection.has_unsent() && connection.phase == Phase::Flushing {
            match connection.relay_to.take() {
                Some(address) => self.start_relay(at, address.into()),
                None => connection.shut_down(),
            }
        } else {
            // While an IO thread has the socket, no write has shown that the client is slow.
            if connection.delegation == Delegation::None
                && (unsent > 0 || connection.reported_unsent > 0)
            {
                self.notify_unsent(at, matches!(result, Ok(true)));
            }
            self.notify_congestion(at);
            self.notify_overrun(at);
            self.queue(at);
        }
    }

    /// Reports a connection's unsent bytes to the node, which enforces the limits on them.
    /// `has_progressed` is whether the last write has sent any bytes.
    #[cold]
    fn notify_unsent(&mut self, at: usize, has_progressed: bool) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        let least = if connection.kind == Kind::Peer { LINK_UNSENT_MIN_BYTES } else { 0 };
        let unsent = connection.outbox.len();
        let bytes = if unsent >= least { unsent } else { 0 };
        // Progress is news even if the number is the same: the node closes readers that stall.
        let is_news = bytes != connection.reported_unsent || (bytes > 0 && has_progressed);
        if is_news && matches!(connection.phase, Phase::Open | Phase::HalfClosed) {
            connection.reported_unsent = bytes;
            let conn = connection.id;
            self.pending_events.push_back(Event::Unsent { conn, bytes, has_progressed });
        }
    }

    /// Notifies the node when a client exceeds the limit of unread replies.
    fn notify_overrun(&mut self, at: usize) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        let unsent = connection.outbox.len();
        if connection.kind == Kind::Peer
            || unsent <= CLIENT_UNSENT_BYTES_MAX
            || !connection.is_served()
        {
            return;
        }
        log_line(
            Level::Warning,
            format_args!(
                "closing a client that does not read its replies: {unsent} bytes are unsent, \
                 the limit is {CLIENT_UNSENT_BYTES_MAX}"
            ),
        );
        connection.overrun = true;
        self.pending_events.push_back(Event::Overrun { conn: connection.id });
    }

    /// Notifies the node when a client's unread replies begin or cease to pile up. This is back
    /// pressure: more replies would only have to be buffered.
    fn notify_congestion(&mut self, at: usize) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        let known = matches!(connection.phase, Phase::Open | Phase::HalfClosed);
        let congested = connection.outbox.len() > CLIENT_CONGESTED_BYTES;
        if known && connection.kind != Kind::Peer && congested != connection.congested {
            connection.congested = congested;
            self.pending_events.push_back(Event::Congested { conn: connection.id, congested });
        }
    }

    /// Closes a connection once all queued bytes are sent. No new events arise for it, but the node
    /// may still get one that was queued before.
    pub(crate) fn close(&mut self, conn: ConnId) {
        let Some(at) = self.index_by_id.remove(&conn) else {
            // The connection still waits for the lookup of its host, or has already ended.
            self.resolver.cancel(conn);
            return self.drop_pending(conn);
        };
        let Some(connection) = self.connections[at].as_mut() else { return };
        // Nothing is left to send, and the other side has no more requests to read and drop.
        if matches!(connection.phase, Phase::Dialing | Phase::Handshake | Phase::HalfClosed)
            && !connection.has_unsent()
        {
            connection.shut_down();
            return self.remove(at);
        }
        connection.phase = Phase::Flushing;
        // A closing connection is read again, to drop its bytes and to see its end.
        connection.paused = false;
        self.mark_dirty(at);
        self.set_deadline(at, Instant::now() + FLUSH_TIMEOUT);
        self.queue(at);
    }

    /// Closes a connection at once, and drops its unsent bytes.
    pub(crate) fn abort(&mut self, conn: ConnId) {
        if let Some(&at) = self.index_by_id.get(&conn) {
            self.remove(at);
        }
    }

    /// Drops the queued events of a connection that the node has closed.
    fn drop_pending(&mut self, closed: ConnId) {
        self.pending_events.retain(|event| match event {
            Event::Closed { conn }
            | Event::Ended { conn }
            | Event::Dialed { conn, .. }
            | Event::Overrun { conn }
            | Event::Unsent { conn, .. }
            | Event::Congested { conn, .. } => *conn != closed,
            _ => true,
        });
    }

    /// Queues an event for the node's next delivery.
    pub(crate) fn push_event(&mut self, event: Event<'static>) {
        self.pending_events.push_back(event);
    }

    /// Pauses or resumes reading from a connection.
    pub(crate) fn set_paused(&mut self, conn: ConnId, paused: bool) {
        let Some(&at) = self.index_by_id.get(&conn) else { return };
        if let Some(connection) = self.connections[at].as_mut() {
            connection.paused = paused;
            // An IO thread knows no pause, and would keep reading.
            if paused {
                self.delegations.recall(at, connection);
            }
        }
        self.queue(at);
    }

    /// Begins to connect to `host:port`; the result arrives as an event. A host name is resolved
    /// first.
    pub(crate) fn dial(&mut self, conn: ConnId, address: &str) {
        match address.parse() {
            Ok(address) => self.connect(conn, Some(address), None),
            Err(_) => self.resolver.resolve(conn, address),
        }
    }

    /// Begins the connections whose names are resolved.
    pub(super) fn dial_resolved(&mut self) {
        for (conn, name, address) in self.resolver.take_resolved() {
            self.connect(conn, address, Some(&name));
        }
    }

    /// Begins to connect, or reports the failure. `address` is `None` if the lookup of `name` has
    /// found none.
    fn connect(&mut self, conn: ConnId, address: Option<SocketAddr>, name: Option<&str>) {
        let dialed = address
            .ok_or(io::ErrorKind::NotFound.into())
            .and_then(begin_to_connect)
            .map(TcpStream::from_std)
            .and_then(|socket| self.insert(Connection::dialing(conn, socket, name)));
        if let Err(error) = dialed {
            self.pending_events.extend(super::tcp_state::of_failed_dial(conn, &error));
            self.pending_events.push_back(Event::Dialed { conn, connected: false });
        }
    }
}
