//! An IO thread: reads, decrypts, encrypts and writes for the clients that its lane has delegated
//! to it.
//!
//! The thread decides nothing, and has no timers. At the first irregularity of a socket, the thread
//! reports a [`Halt`] and stops reading. The lane then recalls the socket ([`super::delegation`]).
//!
//! | lane to thread | thread to lane |
//! |---|---|
//! | [`Order::Delegate`] | any number of [`Report::Received`], and at most one [`Report::Halted`] |
//! | [`Order::Send`] | nothing, unless the socket is full |
//! | [`Order::Recall`] | [`Report::Returned`] with all unsent bytes: the last report about this client |
//!
//! A message names a client by `at`, its index in the lane's table of connections. The window of
//! the channel (`batch_channel.rs`) bounds the bytes in each direction.
//!
//! # Invariants
//! - The lane sends orders for a client only between its delegation and its one recall.
//! - Bytes keep their order in both directions: once a client has halted, the thread writes
//!   nothing more to its socket, and keeps later replies for the return.
//! - The thread reads only while the window has room, so a blocked lane fills no memory.

use std::collections::{HashMap, VecDeque};
use std::io::{ErrorKind, Read as _, Write};
use std::sync::Arc;
use std::time::Duration;

use flotilla_node::ConnId;
use foldhash::fast::FixedState;
use mio::net::TcpStream;
use mio::{Events, Token};

use super::readiness::Readiness;
use super::{EVENTS, FIRST_CONNECTION, READ_BUFFER_BYTES, WAKER, token};
use crate::allocator::release_empty_pages;
use crate::batch_channel::{End, ends};
use crate::config::ServerError;
use crate::connection::Encryption;
use crate::tls::Stage;
use crate::worker::{Gone, IDLE_AFTER, Wake, spawn};

/// The sleep of a thread that has released its unused memory.
const IDLE_SLEEP: Duration = Duration::from_hours(1);

/// The lane's end of the channel. A `usize` is an index into the lane's table of connections. A
/// report also has the id, since the lane may have reused the index of an aborted connection.
pub(super) type LaneEnd = End<(usize, Order), (usize, ConnId, Report)>;
type ThreadEnd = End<(usize, ConnId, Report), (usize, Order)>;

/// A message from the lane about one client.
#[derive(Debug)]
pub(super) enum Order {
    /// Serve this client.
    Delegate { id: ConnId, socket: Arc<TcpStream>, encryption: Encryption },
    /// Send the bytes that come with this order.
    Send,
    /// Give the client back.
    Recall,
}

/// A message to the lane about one client.
#[derive(Debug)]
pub(super) enum Report {
    /// The client has sent the bytes that come with this report.
    Received,
    /// The thread reads no more from the client.
    Halted(Halt),
    /// The thread has let go of the socket. The bytes that come with this report are unsent.
    Returned(Encryption),
}

/// The reason why a client needs its lane.
#[derive(Debug)]
pub(super) enum Halt {
    /// The socket takes no more bytes, or can't be watched.
    Blocked,
    /// The client sends no more.
    Ended,
    /// A read has failed.
    Broken,
    /// The client has violated TLS in this way.
    Refused(String),
}

/// Starts a thread, which ends when the lane drops its end of the channel.
pub(super) fn start(lane: Arc<dyn Wake>, window_bytes: usize) -> Result<LaneEnd, ServerError> {
    let (readiness, waker) = Readiness::new(WAKER)
        .map_err(ServerError::system("can't start the IO threads; lower --io-threads"))?;
    let (lane_end, thread_end) = ends(lane, waker.clone(), window_bytes);
    let mut thread = IoThread {
        lane: thread_end,
        readiness,
        clients: HashMap::default(),
        ready: VecDeque::new(),
        buffer: vec![0; READ_BUFFER_BYTES].into_boxed_slice(),
    };
    spawn("io thread", move || {
        thread.run();
        // A waker that closes earlier would take the lane's last wake-up with it.
        drop(waker);
    })?;
    Ok(lane_end)
}

struct IoThread {
    /// The channel to the lane.
    lane: ThreadEnd,
    readiness: Readiness,
    /// The delegated clients, by their indexes in the lane's table.
    clients: HashMap<usize, Client, FixedState>,
    /// The clients that may have bytes to read, in turn. May name returned clients.
    ready: VecDeque<usize>,
    buffer: Box<[u8]>,
}

impl IoThread {
    /// Serves the clients until the lane drops its end of the channel.
    fn run(&mut self) {
        let mut events = Events::with_capacity(EVENTS);
        let mut timeout = IDLE_SLEEP;
        while self.execute_orders().is_ok() {
            self.read_ready();
            self.lane.flush();
            // Ready clients cause no new event. Without room, the lane's next release wakes this
            // thread.
            if !self.ready.is_empty() && self.lane.has_room() {
                timeout = Duration::ZERO;
            }
            self.readiness.wait(timeout, &mut events).expect("the thread's own poller is valid");
            // A whole timeout has passed without an event, so the thread is idle.
            if events.is_empty() && !timeout.is_zero() {
                release_empty_pages();
                timeout = IDLE_SLEEP;
            } else {
                timeout = IDLE_AFTER;
            }
            self.queue_ready(&events);
        }
    }

    /// Queues the clients for which a poll has reported bytes, an end or an error.
    fn queue_ready(&mut self, events: &Events) {
        for event in events.iter().filter(|event| event.token() != WAKER) {
            let Token(token) = event.token();
            let at = token - FIRST_CONNECTION;
            let Some(client) = self.clients.get_mut(&at) else { continue };
            client.is_read_closed |= event.is_read_closed() || event.is_error();
            if !std::mem::replace(&mut client.is_queued, true) {
                self.ready.push_back(at);
            }
        }
    }

    fn execute_orders(&mut self) -> Result<(), Gone> {
        for mut batch in self.lane.receive()? {
            for ((at, order), bytes) in batch.drain() {
                match order {
                    Order::Delegate { id, socket, encryption } => {
                        self.adopt(at, Client::new(id, socket, encryption));
                    }
                    Order::Send => self.send(at, bytes),
                    Order::Recall => self.give_back(at),
                }
            }
            self.lane.release(batch);
        }
        Ok(())
    }

    /// Begins to serve a client. A socket that can't be polled halts at once.
    fn adopt(&mut self, at: usize, client: Client) {
        // The next poll reports the bytes that have arrived already.
        let watched = self.readiness.add_for_reading(&*client.socket, token(at));
        self.clients.insert(at, client);
        if watched.is_err() {
            self.halt(at, Halt::Blocked);
        }
    }

    /// Writes replies to a client, and halts the client if its socket does not take them all.
    fn send(&mut self, at: usize, bytes: &[u8]) {
        let client = self.clients.get_mut(&at).expect("the lane sends only to delegated sockets");
        // After a halt, earlier bytes may be unsent, and these must not overtake them.
        let count = if client.is_halted { 0 } else { client.write(bytes) };
        client.unsent.extend_from_slice(&bytes[count..]);
        if !client.unsent.is_empty() || client.encryption.has_unsent() {
            self.halt(at, Halt::Blocked);
        }
    }

    /// Returns a client to the lane, with its TLS session and its unsent bytes.
    fn give_back(&mut self, at: usize) {
        let client = self.clients.remove(&at).expect("the lane recalls a socket once");
        // This fails only for a socket that was never watched.
        let _ = self.readiness.remove(&*client.socket);
        let report = (at, client.id, Report::Returned(client.encryption));
        self.lane.push_with(report, |bytes| bytes.extend_from_slice(&client.unsent));
    }

    /// Stops serving a client, and tells the lane once.
    fn halt(&mut self, at: usize, halt: Halt) {
        let Some(client) = self.clients.get_mut(&at) else { return };
        if !std::mem::replace(&mut client.is_halted, true) {
            self.lane.push((at, client.id, Report::Halted(halt)));
        }
    }

    /// Reads once from each ready client. Without room, requests stay in their sockets.
    fn read_ready(&mut self) {
        for _ in 0..self.ready.len() {
            if !self.lane.has_room() {
                return;
            }
            let Some(at) = self.ready.pop_front() else { return };
            if let Err(halt) = self.read(at) {
                self.halt(at, halt);
            }
        }
    }

    /// Reads once from a client, and queues the client again if more bytes may follow.
    fn read(&mut self, at: usize) -> Result<(), Halt> {
        let Some(client) = self.clients.get_mut(&at) else { return Ok(()) };
        if !std::mem::take(&mut client.is_queued) || client.is_halted {
            return Ok(());
        }
        let may_have_more = match client.socket.as_ref().read(&mut self.buffer) {
            Ok(0) => return Err(Halt::Ended),
            Ok(count) => {
                let report = (at, client.id, Report::Received);
                self.lane.push_with(report, |out| client.decrypt(&self.buffer[..count], out))?;
                // A short read has drained the socket, but no later event reports its end.
                count == self.buffer.len() || client.is_read_closed
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => true,
            Err(error) if error.kind() == ErrorKind::WouldBlock => false,
            Err(_) => return Err(Halt::Broken),
        };
        if may_have_more {
            client.is_queued = true;
            self.ready.push_back(at);
        }
        Ok(())
    }
}

/// A delegated client.
struct Client {
    id: ConnId,
    socket: Arc<TcpStream>,
    encryption: Encryption,
    /// The plaintext that the socket has not taken, and all that the lane has sent since.
    unsent: Vec<u8>,
    /// Whether the client is in the thread's `ready` list.
    is_queued: bool,
    /// Whether a poll has reported the end of the stream, or an error.
    is_read_closed: bool,
    is_halted: bool,
}

impl Client {
    fn new(id: ConnId, socket: Arc<TcpStream>, encryption: Encryption) -> Self {
        Self {
            id,
            socket,
            encryption,
            unsent: Vec::new(),
            is_queued: false,
            is_read_closed: false,
            is_halted: false,
        }
    }

    /// Appends the plaintext of received bytes to `out`.
    fn decrypt(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), Halt> {
        let Encryption::Tls(session) = &mut self.encryption else {
            out.extend_from_slice(bytes);
            return Ok(());
        };
        match session.decrypt(bytes, out, &mut &*self.socket).map_err(Halt::Refused)? {
            Stage::Ended => Err(Halt::Ended),
            // TLS wants to send a message of its own, which is left to the lane.
            _ if session.has_unsent() => Err(Halt::Blocked),
            _ => Ok(()),
        }
    }

    /// Returns the number of bytes that the socket or the TLS session has taken.
    fn write(&mut self, bytes: &[u8]) -> usize {
        let mut socket = &*self.socket;
        match &mut self.encryption {
            Encryption::Tls(session) => write_some(&mut session.over(&mut socket), bytes),
            _ => write_some(&mut socket, bytes),
        }
    }
}

/// Writes until the first error, and returns the number of written bytes. The lane meets a lasting
/// error again when it writes the rest.
fn write_some(writer: &mut impl Write, bytes: &[u8]) -> usize {
    let mut written = 0;
    while written < bytes.len()
        && let Ok(count @ 1..) = writer.write(&bytes[written..])
    {
        written += count;
    }
    written
}
