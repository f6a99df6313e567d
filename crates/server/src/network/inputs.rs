//! What sockets have for the node: bytes, ends, new connections, outcomes of dials.

use std::io::{self, ErrorKind, Read as _};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use flotilla_node::{ConnId, Event, Face, LINK_PREFACE};
use mio::net::TcpStream;
use socket2::{SockRef, TcpKeepalive};

use super::covered::HANDSHAKES_PER_TURN;
use super::{Network, READ_BUFFER_BYTES, token};
use crate::connection::{Connection, Cover, FLUSH_TIMEOUT, HALF_CLOSED_TIMEOUT, Kind, Phase};
use crate::console::{Level, say};

/// At most so much is read from one connection a turn, bytes.
const READ_PER_TURN_BYTES: usize = 256 << 10;
/// After the system refused to accept (out of descriptors), the next attempt comes so much later.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Who says nothing for so long is asked by the system whether it is still there, as Redis does.
const CLIENT_SILENCE: Duration = Duration::from_mins(5);
/// When there is no place for more clients, so many connections are taken all the same, of the
/// descriptors that are kept for links: it takes their first bytes to know who is a node.
const NODES_MAX: usize = 64;
/// And they have so long to send these.
const KNOWN_WITHIN: Duration = Duration::from_secs(1);
/// What a client beyond the limit is told.
pub(super) const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";

impl Network {
    /// Gives the node everything at hand: news, nodes' sockets first, then new connections, then
    /// clients' sockets.
    pub(crate) fn deliver(&mut self, sink: &mut impl FnMut(Event<'_>)) {
        self.woken = false;
        self.handshakes_left = HANDSHAKES_PER_TURN;
        self.fire_deadlines();
        self.dial_resolved();
        self.deliver_news(sink);
        let ready = std::mem::take(&mut self.ready_peers);
        self.read_all(ready, sink);
        self.accept_all(sink);
        let ready = std::mem::take(&mut self.ready_clients);
        self.read_all(ready, sink);
        self.deliver_news(sink);
    }

    /// Gives the node what happened while its outputs were carried out; says whether any did.
    pub(crate) fn deliver_news(&mut self, sink: &mut impl FnMut(Event<'_>)) -> bool {
        let any = !self.news.is_empty();
        while let Some(event) = self.news.pop_front() {
            sink(event);
        }
        any
    }

    fn read_all(&mut self, ready: Vec<usize>, sink: &mut impl FnMut(Event<'_>)) {
        let mut buffer = std::mem::take(&mut self.buffer);
        for at in ready {
            if let Some(connection) = self.places[at].as_mut()
                && connection.queued
            {
                connection.queued = false;
                if !connection.is_in_handshake() || self.handshakes_left > 0 {
                    self.read(at, &mut buffer, sink);
                }
                self.queue(at);
            }
        }
        self.buffer = buffer;
    }

    fn read(&mut self, at: usize, buffer: &mut [u8], sink: &mut impl FnMut(Event<'_>)) {
        let mut left = READ_PER_TURN_BYTES;
        while left > 0 {
            let Some(connection) = self.places[at].as_mut() else { return };
            match connection.socket.read(buffer) {
                Ok(0) => return self.on_end(at),
                Ok(count) => {
                    left = left.saturating_sub(count);
                    let bytes = &buffer[..count];
                    let goes_on = match connection.cover {
                        Cover::None => self.receive(at, bytes, sink),
                        _ => self.uncover(at, bytes, sink),
                    };
                    if !goes_on {
                        return;
                    }
                    let Some(connection) = self.places[at].as_mut() else { return };
                    // A short read empties the socket, and what comes later is another event.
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

    /// Tells the node what the other side says; whether there may be more.
    pub(super) fn receive(
        &mut self,
        at: usize,
        bytes: &[u8],
        sink: &mut impl FnMut(Event<'_>),
    ) -> bool {
        let Some(connection) = self.places[at].as_mut() else { return false };
        if connection.phase == Phase::Flushing {
            // Who sends on will read what is left for it once that has gone.
            connection.deadline = Some(Instant::now() + FLUSH_TIMEOUT);
        }
        if connection.phase != Phase::Open {
            return true;
        }
        if connection.kind == Kind::Unknown {
            connection.kind = recognise(&mut connection.preface_bytes, bytes);
            if connection.surplus && connection.kind == Kind::Client {
                self.turn_away(at);
                return false;
            }
            if connection.kind == Kind::Peer {
                let must_show = self.tls.as_ref().is_some_and(|tls| tls.covers_links());
                if must_show && !connection.is_certified_node() {
                    self.refuse(at, "a node has to show a certificate here; see --tls-ca");
                    return false;
                }
                if std::mem::take(&mut connection.surplus) {
                    connection.deadline = None;
                    self.timed.retain(|&timed| timed != at);
                }
                connection.watch_peer();
                if self.readiness.make_urgent(&mut connection.socket, token(at)).is_err() {
                    self.on_broken(at);
                    return false;
                }
            }
        }
        if !connection.awaits_answer() && connection.kind == Kind::Client {
            self.readiness.on_asked(connection.id);
        }
        connection.unanswered = connection.kind != Kind::Unknown;
        sink(Event::Received { conn: connection.id, bytes });
        true
    }

    /// The other side sends no more. A node is gone; a client may still listen (`printf … | nc
    /// -N`), and the node knows whether there is anything to wait for.
    pub(super) fn on_end(&mut self, at: usize) {
        let Some(connection) = self.places[at].as_mut() else { return };
        connection.readable = false;
        match connection.phase {
            Phase::Open if connection.kind == Kind::Client => {
                connection.phase = Phase::HalfClosed;
                self.news.push_back(Event::Ended { conn: connection.id });
                self.set_deadline(at, Instant::now() + HALF_CLOSED_TIMEOUT);
            }
            Phase::Flushing if connection.has_unsent() => {}
            _ => self.on_broken(at),
        }
    }

    /// There is no place for this client, and it is told so.
    pub(super) fn turn_away(&mut self, at: usize) {
        // By TLS nothing can be said before the handshake.
        if let Some(connection) = self.places[at].as_mut()
            && !matches!(connection.cover, Cover::Tls(_))
        {
            let _ = io::Write::write(&mut connection.socket, TOO_MANY_CLIENTS);
        }
        self.on_broken(at);
    }

    /// The connection is gone; the node is told if it knows it.
    pub(super) fn on_broken(&mut self, at: usize) {
        let Some(connection) = self.places[at].as_ref() else { return };
        match connection.phase {
            Phase::Dialing | Phase::Handshake => {
                self.news.push_back(Event::Dialed { conn: connection.id, connected: false });
            }
            Phase::Open | Phase::HalfClosed => {
                self.news.push_back(Event::Closed { conn: connection.id });
            }
            Phase::Flushing | Phase::Goodbye => {}
        }
        self.remove(at);
    }

    pub(super) fn on_dial_progress(&mut self, at: usize) {
        let Some(connection) = self.places[at].as_mut() else { return };
        match connection.dial_outcome() {
            None => {}
            Some(false) => self.on_broken(at),
            Some(true) => {
                connection.readable = true;
                if let (Some(name), Ok(address)) = (&connection.name, connection.socket.peer_addr())
                {
                    self.resolver.on_connected(name, address);
                }
                let _ = connection.socket.set_nodelay(true);
                connection.watch_peer();
                if self.dial_tls(at) {
                    return;
                }
                let Some(connection) = self.places[at].as_mut() else { return };
                connection.phase = Phase::Open;
                connection.deadline = None;
                self.news.push_back(Event::Dialed { conn: connection.id, connected: true });
                self.timed.retain(|&timed| timed != at);
                self.queue(at);
            }
        }
    }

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

    fn accept(&mut self, listener: usize, sink: &mut impl FnMut(Event<'_>)) {
        loop {
            match self.listeners[listener].socket.accept() {
                Ok((socket, remote)) => self.on_accepted(listener, socket, remote, sink),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return,
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::Interrupted | ErrorKind::ConnectionAborted
                    ) => {}
                Err(error) => {
                    say(Level::Warning, format_args!("can't accept a connection: {error}"));
                    self.listeners[listener].retry_at = Some(Instant::now() + ACCEPT_RETRY);
                    return;
                }
            }
        }
    }

    fn on_accepted(
        &mut self,
        listener: usize,
        mut socket: TcpStream,
        remote: SocketAddr,
        sink: &mut impl FnMut(Event<'_>),
    ) {
        let face = self.listeners[listener].face;
        // Nodes dial the plain port.
        let nodes_max = if face == Face::Plain { NODES_MAX } else { 0 };
        if self.accepted_open >= self.accepted_max + nodes_max {
            let _ = io::Write::write(&mut socket, TOO_MANY_CLIENTS);
            return;
        }
        let Ok(local) = socket.local_addr() else { return };
        let _ = socket.set_nodelay(true);
        // A host that is gone without a word would keep its place for ever.
        let probes = TcpKeepalive::new().with_time(CLIENT_SILENCE);
        let _ = SockRef::from(&socket).set_tcp_keepalive(&probes);
        let conn = ConnId(self.accepted + 1);
        let kind = if face == Face::Plain { Kind::Unknown } else { Kind::Client };
        let Ok(at) = self.insert(Connection::accepted(conn, socket, kind)) else { return };
        self.accepted += 1;
        self.expect_tls(at, self.listeners[listener].only_tls);
        if self.accepted_open >= self.accepted_max {
            // It may be a node, for which there is always a place.
            if let Some(connection) = self.places[at].as_mut() {
                connection.surplus = true;
            }
            self.set_deadline(at, Instant::now() + KNOWN_WITHIN);
        }
        self.accepted_open += 1;
        let (remote, local) = (named(remote), named(local));
        sink(Event::Accepted { conn, face, remote, local });
        // The bytes are often there already, and the system reports them only at the next look.
        if let Some(connection) = self.places[at].as_mut() {
            connection.readable = true;
        }
        self.queue(at);
    }

    fn fire_deadlines(&mut self) {
        if self.timed.is_empty() {
            return;
        }
        let now = Instant::now();
        let due = |at: &usize| {
            self.places[*at]
                .as_ref()
                .is_some_and(|connection| connection.deadline.is_some_and(|at| at <= now))
        };
        for at in self.timed.iter().copied().filter(due).collect::<Vec<_>>() {
            self.note_late_handshake(at);
            if self.places[at].as_ref().is_some_and(|connection| connection.surplus) {
                self.turn_away(at);
            } else {
                self.on_broken(at);
            }
        }
    }
}

/// An address as its own host calls it: to who listens on `::` the system names one of IPv4 as a
/// part of IPv6, by which few can dial it.
pub(super) fn named(address: SocketAddr) -> String {
    SocketAddr::new(address.ip().to_canonical(), address.port()).to_string()
}

/// Tells a node from a client by the first bytes, of which `before` were those of a node already.
/// Who is taken for a node has no limits.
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
