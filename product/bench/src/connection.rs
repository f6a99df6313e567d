//! One connection under load: requests out, replies in.
//!
//! `generator.rs` polls the socket, and calls these methods from one thread. An *operation* is the
//! unit that the benchmark counts. Most are one request. A read-modify-write and a cache miss are a
//! GET and then a SET, and their latency covers both. An error of a method means that the
//! connection is broken.
//!
//! # Invariants
//!
//! - `pending` holds an entry for each request whose bytes were handed to the socket or wait in
//!   `unsent`, in the order of the requests.
//! - Events are edge-triggered [epoll(7)], so a socket is read until a short read, after which only
//!   end-of-file can remain. With TLS a short read proves nothing, so the socket is read until it
//!   would block.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use flotilla_cli::client::{Client, Stream, connect_plain};
use flotilla_cli::login::Login;
use mio::unix::SourceFd;
use mio::{Interest, Poll, Token};

use super::commands::Commands;
use super::replies::{InvalidReply, Reply};
use super::requests::{Kind, Operation};
use super::tally::Tally;
use super::wire::{Protocol, Wire};

/// The timeout for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection and its operations in flight.
#[derive(Debug)]
pub(crate) struct Connection {
    socket: Stream,
    server: SocketAddr,
    /// The protocol's encoder and parser.
    wire: Wire,
    unsent: Vec<u8>,
    pending: VecDeque<Pending>,
    /// Operations whose second request must still be sent; empty between reads of the socket.
    half_done: Vec<Pending>,
}

/// An operation in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pending {
    pub(crate) kind: Kind,
    /// The time at which the request should have been sent.
    pub(crate) due: Instant,
    /// The time at which the first request was put into the send buffer.
    sent: Instant,
    /// The id that identifies the reply, for protocols whose replies may be out of order.
    number: u32,
    /// The key and value size to SET after the reply arrives.
    then_set: Option<(u64, usize)>,
}

impl Connection {
    /// Connects and logs in, and registers the socket with `poll`; `at` is the token of its events.
    pub(crate) fn open(
        server: SocketAddr,
        (protocol, login): (Protocol, &Login),
        at: usize,
        poll: &Poll,
    ) -> anyhow::Result<Self> {
        let login = (protocol == Protocol::Redis).then_some(login);
        let socket =
            connect(server, login).with_context(|| format!("connection {} to {server}", at + 1))?;
        socket.socket().set_nonblocking(true)?;
        let interest = Interest::READABLE | Interest::WRITABLE;
        let descriptor = socket.socket().as_raw_fd();
        poll.registry().register(&mut SourceFd(&descriptor), Token(at), interest)?;
        let mut unsent = Vec::new();
        let wire = Wire::new(protocol, &mut unsent);
        Ok(Self { socket, server, wire, unsent, pending: VecDeque::new(), half_done: vec![] })
    }

    /// The server's address.
    pub(crate) fn server(&self) -> SocketAddr {
        self.server
    }

    /// The operations in flight.
    pub(crate) fn pending(&self) -> &VecDeque<Pending> {
        &self.pending
    }

    /// Appends an operation's request to the send buffer. The caller flushes.
    pub(crate) fn ask(
        &mut self,
        operation: Operation,
        commands: &Commands,
        due: Instant,
        sent: Instant,
    ) {
        let Operation { kind, key, value_bytes } = operation;
        let number = match kind {
            Kind::Read | Kind::Modify | Kind::CacheAside => {
                self.wire.get(key, commands, &mut self.unsent)
            }
            Kind::Write => self.wire.set(key, value_bytes, commands, &mut self.unsent),
            // These two exist only in the Redis protocol, whose replies have no ids.
            Kind::ReadMany => {
                commands.mget(key, &mut self.unsent);
                0
            }
            Kind::Limit => {
                commands.limit(key, &mut self.unsent);
                0
            }
        };
        let then_set =
            matches!(kind, Kind::Modify | Kind::CacheAside).then_some((key, value_bytes));
        self.pending.push_back(Pending { kind, due, sent, number, then_set });
    }

    /// Sends up to `count` new requests if none is in flight: the step of a closed loop.
    pub(crate) fn refill(
        &mut self,
        requests: impl Iterator<Item = Operation>,
        commands: &Commands,
        count: usize,
    ) -> io::Result<()> {
        if self.pending.is_empty() {
            let now = Instant::now();
            for operation in requests.take(count) {
                self.ask(operation, commands, now, now);
            }
        }
        self.flush()
    }

    /// Writes as much as the socket accepts.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        while !self.unsent.is_empty() {
            match self.socket.write(&self.unsent) {
                Ok(written) if written == self.unsent.len() => self.unsent.clear(),
                Ok(written) => drop(self.unsent.drain(..written)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        // TLS may still hold encrypted bytes.
        match self.socket.flush() {
            Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
            _ => Ok(()),
        }
    }

    /// Reads all available replies, and end-of-file too if the server `has_ended` its side. Counts
    /// the replies, and sends the SETs that follow them.
    pub(crate) fn receive(
        &mut self,
        input: &mut [u8],
        has_ended: bool,
        commands: &Commands,
        tally: &mut Tally,
    ) -> io::Result<()> {
        loop {
            let read = match self.socket.read(input) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(read) => read,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(error),
            };
            self.take(&input[..read], commands, tally)?;
            let is_plain = matches!(self.socket, Stream::Plain(_));
            if is_plain && read < input.len() && !has_ended {
                break;
            }
        }
        self.flush()
    }

    /// Parses received bytes, counts the operations that they complete, and queues the SETs that
    /// follow a GET. Fails on a reply that is malformed, or that no request has asked for.
    fn take(&mut self, bytes: &[u8], commands: &Commands, tally: &mut Tally) -> io::Result<()> {
        let Self { wire, pending, unsent, half_done, server, .. } = self;
        let now = Instant::now();
        let mut unasked = false;
        let fed = wire.feed(bytes, unsent, |number, reply| {
            // A reply without an id belongs to the oldest request.
            let at = number.map_or(Some(0), |number| {
                pending.iter().position(|operation| operation.number == number)
            });
            let Some(operation) = at.and_then(|at| pending.remove(at)) else {
                unasked = true;
                return;
            };
            if let Reply::Error(text) = reply {
                tally.errors += 1;
                let text = String::from_utf8_lossy(text);
                return tally.tell_trouble(|| format!("{server} answered: {text}"));
            }
            tally.nulls += u64::from(reply == Reply::Null);
            // Only the first half of an operation with two requests has `then_set`.
            let is_get = operation.then_set.is_some();
            let is_hit = is_get && operation.kind == Kind::CacheAside && reply != Reply::Null;
            tally.hits += u64::from(is_hit);
            if is_get && !is_hit {
                half_done.push(operation);
            } else {
                tally.count_answer(operation.kind, operation.due, operation.sent, now);
            }
        });
        if fed.is_err() || unasked {
            return Err(io::Error::new(ErrorKind::InvalidData, InvalidReply.to_string()));
        }
        for mut operation in half_done.drain(..) {
            if let Some((key, value_bytes)) = operation.then_set.take() {
                operation.number = wire.set(key, value_bytes, commands, unsent);
                pending.push_back(operation);
            }
        }
        Ok(())
    }
}

/// Connects, and logs in if there is a `login`.
fn connect(server: SocketAddr, login: Option<&Login>) -> anyhow::Result<Stream> {
    let server = server.to_string();
    let Some(login) = login else {
        return Ok(connect_plain(&server, CONNECT_TIMEOUT)?.into_stream());
    };
    let mut client = Client::over(login.reach(&server, CONNECT_TIMEOUT)?);
    login.log_in_to_any_server(&mut client)?;
    Ok(client.into_stream())
}
