//! TLS connections: detection by the first byte, the handshake, and rejections.
//!
//! The event loop calls this part of [`Network`] for each read of a connection that is or may be
//! TLS. Decrypted bytes take the same path as plain ones (`inputs.rs`), so the node never sees TLS.
//! `tls/session.rs` has the cryptography. `at` is an index into the table of connections.
//!
//! The node hears of an accepted connection before its handshake. A link that this node dials is
//! reported only after its handshake.
//!
//! A handshake costs as much time as hundreds of requests. So a turn of the event loop runs only a
//! few handshake steps, and other connections wait for later turns. Each handshake has a deadline.
//!
//! Invariant: on a port that requires TLS, no plain byte reaches the node.

use std::io::Write as _;
use std::time::{Duration, Instant};

use flotilla_node::{ConnId, Event};

use super::Network;
use crate::connection::{Connection, Encryption, Kind, LINGER_TIMEOUT, Phase};
use crate::text_log::{Level, log_line};
use crate::tls::{Session, Stage, server_name};

/// The most handshake steps in one turn.
pub(super) const HANDSHAKES_PER_TURN: usize = 4;
/// The time limit of a handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The reply to a plain client on a port that requires TLS.
pub(super) const ONLY_TLS: &[u8] = b"-ERR this port takes TLS connections only\r\n";

impl Network {
    /// Marks an accepted connection as one that may or must use TLS.
    pub(super) fn expect_tls(&mut self, at: usize, only_tls: bool) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        if only_tls {
            connection.encryption = Encryption::Required;
            self.set_deadline(at, Instant::now() + HANDSHAKE_TIMEOUT);
        } else if self.tls.is_some() {
            // No deadline: a plain client may stay silent for as long as it likes.
            connection.encryption = Encryption::Undecided;
        }
    }

    /// Handles received bytes that are or may be TLS. Returns whether to keep reading.
    pub(super) fn receive_tls(
        &mut self,
        at: usize,
        bytes: &[u8],
        sink: &mut impl FnMut(Event<'_>),
    ) -> bool {
        let Some(connection) = self.connections[at].as_mut() else { return false };
        // The connection is closing, and `receive` drops its bytes unread.
        if !matches!(connection.phase, Phase::Open | Phase::Handshake) {
            return self.receive(at, bytes, sink);
        }
        if !matches!(connection.encryption, Encryption::Tls(_)) {
            if !Session::begins_handshake(bytes) {
                return self.on_plain(at, bytes, sink);
            }
            self.begin_tls(at);
        }
        let mut plaintext = std::mem::take(&mut self.plaintext);
        let keep_reading = self.decrypt(at, bytes, &mut plaintext, sink);
        plaintext.clear();
        self.plaintext = plaintext;
        keep_reading
    }

    /// Handles first bytes that do not begin a handshake. Returns whether to keep reading.
    fn on_plain(&mut self, at: usize, bytes: &[u8], sink: &mut impl FnMut(Event<'_>)) -> bool {
        let Some(connection) = self.connections[at].as_mut() else { return false };
        if matches!(connection.encryption, Encryption::Undecided) {
            connection.encryption = Encryption::None;
            return self.receive(at, bytes, sink);
        }
        // The reply is a courtesy: the connection ends in any case.
        let _ = connection.socket.as_ref().write(ONLY_TLS);
        self.refuse(at, "the connection does not use TLS, which this port requires");
        false
    }

    /// Starts a session for a connection whose first byte begins a handshake.
    fn begin_tls(&mut self, at: usize) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        let Some(tls) = &self.tls else { return };
        connection.encryption = Encryption::Tls(Box::new(Session::accept(tls.current())));
        // A connection beyond the client limit already has a deadline.
        if !connection.over_limit {
            self.set_deadline(at, Instant::now() + HANDSHAKE_TIMEOUT);
        }
    }

    /// Begins TLS on a new connection to another node. Returns false if the link goes without TLS,
    /// so that the caller opens the connection. Otherwise the handshake or its failure reports the
    /// dial.
    pub(super) fn dial_tls(&mut self, at: usize) -> bool {
        let Some(tls) = self.tls.as_ref().filter(|tls| tls.encrypts_links()) else { return false };
        let Some(connection) = self.connections[at].as_mut() else { return false };
        if !tls.requires_certified_links()
            && let Ok(address) = connection.socket.peer_addr()
            && !self.plain_fallback.tries_tls(connection.id, address)
        {
            return false;
        }
        // The peer's certificate must name the host that was dialled: its name, or else its
        // address.
        let ip = || connection.socket.peer_addr().map(|address| address.ip().to_canonical().into());
        let name = connection.name.as_deref().map_or_else(ip, server_name);
        let session = name.ok().and_then(|node| Session::dial(&tls.current(), node));
        let Some(session) = session else {
            self.on_broken(at);
            return true;
        };
        connection.encryption = Encryption::Tls(Box::new(session));
        connection.phase = Phase::Handshake;
        self.mark_dirty(at);
        self.queue(at);
        true
    }

    /// Advances the handshake, and delivers the decrypted bytes. `plaintext` is an empty buffer.
    /// Returns whether to keep reading.
    fn decrypt(
        &mut self,
        at: usize,
        bytes: &[u8],
        plaintext: &mut Vec<u8>,
        sink: &mut impl FnMut(Event<'_>),
    ) -> bool {
        let Some(connection) = self.connections[at].as_mut() else { return false };
        let Encryption::Tls(session) = &mut connection.encryption else { return false };
        let was_open = session.is_open();
        let stage = match session.decrypt(bytes, plaintext, &mut &*connection.socket) {
            Ok(stage) => stage,
            Err(reason) => {
                self.refuse(at, &reason);
                return false;
            }
        };
        let is_open = session.is_open();
        if !was_open {
            self.handshakes_left = self.handshakes_left.saturating_sub(1);
            // A connection beyond the client limit keeps its deadline until it shows that it is a
            // node.
            if is_open && !connection.over_limit {
                connection.deadline = None;
                self.timed.remove(&at);
            }
            if is_open && connection.phase == Phase::Handshake {
                connection.phase = Phase::Open;
                self.plain_fallback.on_handshake_done(connection.id);
                sink(Event::Encrypted { conn: connection.id });
                sink(Event::Dialed { conn: connection.id, connected: true });
            }
        }
        // Send handshake messages, and any data that waited for the handshake.
        if self.connections[at].as_ref().is_some_and(Connection::has_unsent) {
            self.mark_dirty(at);
        }
        if !plaintext.is_empty() && !self.receive(at, plaintext, sink) {
            return false;
        }
        // The end comes after the bytes that preceded it.
        if stage == Stage::Ended {
            self.on_end(at);
        }
        stage != Stage::Ended
    }

    /// Closes the open links that this node would refuse now.
    pub(crate) fn close_plain_links(&mut self) {
        if !self.tls.as_ref().is_some_and(|tls| tls.requires_certified_links()) {
            return;
        }
        let is_plain_link = |it: &Connection| {
            it.kind == Kind::Peer && it.phase == Phase::Open && !it.is_certified_node()
        };
        for at in 0..self.connections.len() {
            if self.connections[at].as_ref().is_some_and(is_plain_link) {
                self.on_broken(at);
            }
        }
    }

    /// Refuses a link without a node's certificate, and tells a node without TLS why.
    pub(super) fn refuse_uncertified_node(&mut self, at: usize) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        if matches!(connection.encryption, Encryption::None) {
            let _ = connection.socket.as_ref().write(b"-ERR links between nodes need TLS here\r\n");
        }
        self.refuse(at, "nodes must present a certificate; see --tls-ca");
    }

    /// Closes a connection that violates TLS or is not authorized. The remote side can still read
    /// the reason; the node is notified of the close.
    pub(super) fn refuse(&mut self, at: usize, reason: &str) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        log_refusal(connection, reason);
        if connection.phase != Phase::Open {
            return self.on_broken(at);
        }
        // The node forgets the connection now. The socket lingers, and drops all further bytes: a
        // close with unread bytes would reset the connection, and destroy the reason.
        self.pending_events.push_back(Event::Closed { conn: connection.id });
        self.index_by_id.remove(&connection.id);
        connection.paused = false;
        self.set_deadline(at, Instant::now() + LINGER_TIMEOUT);
        self.connections[at].iter_mut().for_each(Connection::shut_down);
    }

    /// Logs a connection whose deadline has passed, if a handshake is the cause.
    pub(super) fn note_late_handshake(&mut self, at: usize) {
        let Some(connection) = self.connections[at].as_ref() else { return };
        let is_known = matches!(connection.phase, Phase::Open | Phase::Handshake);
        if is_known && connection.is_in_handshake() && !connection.over_limit {
            log_refusal(connection, "the handshake took too long");
        }
    }
}

fn log_refusal(connection: &Connection, reason: &str) {
    let remote = connection.socket.peer_addr();
    let remote = remote.map_or_else(|_| "(unknown)".to_owned(), super::inputs::canonical_address);
    let whose = if connection.id < ConnId::FIRST_DIALED { "from" } else { "to node" };
    log_line(Level::Warning, format_args!("refused the connection {whose} {remote}: {reason}"));
}
