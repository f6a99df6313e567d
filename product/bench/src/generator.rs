//! Generates load on many connections from one thread, which sleeps while there is nothing to send
//! or read.
//!
//! In a **closed loop** each connection sends its requests, waits for all replies, and sends again.
//! Latency runs from just before the requests are written to just after the reply is read. With a
//! pipeline, the later replies of a batch therefore include the wait for the earlier ones, as they
//! do for a real client. A closed loop hides queueing: a stalled server gets no new requests, so
//! only a few requests record the longest latencies.
//!
//! In an **open loop** requests are due at times that don't depend on the server. A due request
//! goes to the next connection with room in its pipeline, or waits for one. Latency runs from the
//! due time, so every request that a stall delays is counted. This avoids coordinated omission
//! [Tene 2015].
//!
//! `measure.rs` makes one [`Generator`] for each run, with its warm-up. A run's results go to a
//! [`Tally`]. `at` is the index of a connection, and `at % servers` that of its server. A
//! connection that breaks is not opened again, and the run goes on with the others.

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use flotilla_cli::login::Login;
use mio::{Events, Poll, Token};
use rustix::process::{Resource, getrlimit, setrlimit};

use super::arrivals::Arrivals;
use super::commands::Commands;
use super::connection::Connection;
use super::requests::Requests;
use super::tally::Tally;
use super::timer::Timer;
use super::wire::Protocol;

/// A run fails if no server sends anything for this long. A shard without a majority replies with
/// an error sooner.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// The time to wait for replies after the last request of an open loop was due.
const DRAIN_MAX: Duration = Duration::from_secs(5);
/// The maximum interval between checks for the end of an open loop.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// A request that is due within this time is awaited by spinning, since sleeping takes longer.
const SOON: Duration = Duration::from_micros(20);
/// The size of the read buffer.
const READ_BYTES: usize = 64 << 10;
/// The maximum number of socket events between two clock readings.
const EVENTS: usize = 1_024;
/// An upper bound on this process's open files other than connections.
const OTHER_FILES: u64 = 64;
/// The timer's token, which is higher than any connection's.
const TIMER: Token = Token(usize::MAX - 1);

/// The stop condition of a closed loop.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Until {
    /// After this time.
    Elapsed(Duration),
    /// After at least this many operations have ended.
    Ended(u64),
}

/// The targets and shape of the load.
#[derive(Clone, Debug)]
pub(crate) struct Load<'a> {
    /// The servers, to which connections are assigned round-robin.
    pub(crate) servers: &'a [SocketAddr],
    pub(crate) connections: usize,
    /// The maximum number of requests in flight per connection.
    pub(crate) pipeline: usize,
    /// The size of the largest value.
    pub(crate) value_bytes_max: usize,
    pub(crate) protocol: Protocol,
    /// The credentials for the servers.
    pub(crate) login: &'a Login,
    /// Aborts any run when set.
    pub(crate) interrupted: &'a Arc<AtomicBool>,
}

/// Connections under load.
#[derive(Debug)]
pub(crate) struct Generator {
    poll: Poll,
    events: Events,
    timer: Timer,
    /// Each connection, or the error that broke it.
    connections: Vec<Result<Connection, String>>,
    /// The connections that had events in the last poll. [`Generator::send_due`] also uses this
    /// list, for those that have new requests.
    heard: Vec<usize>,
    /// The number of servers, to which connections are assigned round-robin.
    servers: usize,
    pipeline: usize,
    commands: Commands,
    /// The buffer that all sockets are read into.
    input: Vec<u8>,
    interrupted: Arc<AtomicBool>,
}

/// A callback that frequently receives the results so far.
pub(crate) type Watch<'a> = &'a mut dyn FnMut(&Tally);

impl Generator {
    /// Opens all connections. Fails if any can't be opened.
    pub(crate) fn connect(load: &Load<'_>) -> anyhow::Result<Self> {
        raise_file_limit(load.connections);
        let poll = Poll::new()?;
        let timer = Timer::new(&poll, TIMER)?;
        let servers = load.servers.iter().cycle().take(load.connections);
        let connections = servers
            .enumerate()
            .map(|(at, &server)| {
                Connection::open(server, (load.protocol, load.login), at, &poll).map(Ok)
            })
            .collect::<anyhow::Result<_>>()?;
        Ok(Self {
            poll,
            events: Events::with_capacity(EVENTS),
            timer,
            connections,
            heard: Vec::new(),
            servers: load.servers.len(),
            pipeline: load.pipeline,
            commands: Commands::new(load.value_bytes_max),
            input: vec![0; READ_BYTES],
            interrupted: Arc::clone(load.interrupted),
        })
    }

    /// Keeps all connections busy. At the end requests are still unanswered: the next run takes
    /// their replies, or [`Self::finish`] does.
    ///
    /// Fails if no connection is left, if the servers stop responding, or on a signal.
    pub(crate) fn run_closed(
        &mut self,
        requests: &mut Requests,
        until: Until,
        watch: Watch<'_>,
    ) -> anyhow::Result<Tally> {
        let mut tally = self.begin(false);
        let start = tally.start();
        for (at, slot) in self.connections.iter_mut().enumerate() {
            attend(slot, &mut tally, |connection, _| {
                connection.refill(requests.of(at % self.servers), &self.commands, self.pipeline)
            });
        }
        loop {
            let rest = match until {
                Until::Elapsed(whole) => whole.saturating_sub(start.elapsed()),
                Until::Ended(count) if tally.ended() >= count => Duration::ZERO,
                Until::Ended(_) => SILENCE_MAX,
            };
            if rest.is_zero() {
                tally.finish();
                return Ok(tally);
            }
            let is_silent = !self.turn(rest.min(SILENCE_MAX), &mut tally, Some(&mut *requests))?;
            // A shorter wait has only reached the end of the run.
            if is_silent && rest >= SILENCE_MAX {
                let trouble = tally
                    .first_trouble
                    .take()
                    .map_or(String::new(), |text| format!("; before, {text}"));
                bail!("no reply for {} seconds{trouble}", SILENCE_MAX.as_secs());
            }
            watch(&tally);
        }
    }

    /// Sends each operation when it is due and a connection has room. Stops when all operations
    /// have ended, or `DRAIN_MAX` after the last was due; the remaining ones count as unanswered.
    ///
    /// Fails if no connection is left, or on a signal.
    pub(crate) fn run_open(
        &mut self,
        requests: &mut Requests,
        mut arrivals: Arrivals,
        watch: Watch<'_>,
    ) -> anyhow::Result<Tally> {
        let give_up = arrivals.duration() + DRAIN_MAX;
        let mut tally = self.begin(true);
        let start = tally.start();
        let mut free = Free::all(&self.connections, self.pipeline);
        loop {
            self.send_due(requests, &mut arrivals, &mut free, &mut tally);
            let next = arrivals.due();
            let elapsed = start.elapsed();
            if elapsed > give_up || (next.is_none() && self.is_idle()) {
                break;
            }
            // Without a connection that has room, only a reply can help, and no timer is needed.
            let wait = match next.filter(|_| !free.queue.is_empty()) {
                None => LOOK_EVERY,
                Some(due) => match due.saturating_sub(elapsed) {
                    rest if rest < SOON => Duration::ZERO,
                    rest => {
                        self.timer.set(rest)?;
                        LOOK_EVERY
                    }
                },
            };
            self.turn(wait, &mut tally, None)?;
            for &at in &self.heard {
                free.offer(at, &self.connections[at]);
            }
            watch(&tally);
        }
        self.abandon(requests, &mut arrivals, &mut tally);
        tally.finish();
        Ok(tally)
    }

    /// Waits for the outstanding replies, and closes all connections. Requests that get no reply
    /// count as unanswered.
    pub(crate) fn finish(mut self) -> anyhow::Result<Tally> {
        let mut tally = self.begin(false);
        while !self.is_idle() {
            if !self.turn(SILENCE_MAX, &mut tally, None)? {
                break;
            }
        }
        let open = self.connections.iter().flatten().map(|connection| connection.pending().len());
        tally.unanswered += open.sum::<usize>() as u64;
        Ok(tally)
    }

    /// Starts a tally that includes the connections that broke earlier. `is_open` is for an open
    /// loop.
    fn begin(&self, is_open: bool) -> Tally {
        let mut tally = Tally::new(Instant::now(), is_open);
        for trouble in self.connections.iter().filter_map(|slot| slot.as_ref().err()) {
            tally.broken += 1;
            tally.tell_trouble(|| trouble.clone());
        }
        tally
    }

    /// Whether no operation is in flight.
    fn is_idle(&self) -> bool {
        self.connections.iter().flatten().all(|connection| connection.pending().is_empty())
    }

    /// Sends the due requests while connections have room.
    fn send_due(
        &mut self,
        requests: &mut Requests,
        arrivals: &mut Arrivals,
        free: &mut Free,
        tally: &mut Tally,
    ) {
        let Self { connections, commands, heard, servers, .. } = self;
        heard.clear();
        let now = Instant::now();
        let elapsed = now.saturating_duration_since(tally.start());
        while let Some(due) = arrivals.due().filter(|due| *due <= elapsed) {
            let Some(at) = free.take() else { break };
            // The connection may have broken since it was queued.
            let Ok(connection) = &mut connections[at] else { continue };
            let Some(operation) = requests.of(at % *servers).next() else { break };
            arrivals.advance();
            connection.ask(operation, commands, tally.start() + due, now);
            free.offer(at, &connections[at]);
            heard.push(at);
        }
        // All due requests of a connection leave in one write.
        for &at in heard.iter() {
            attend(&mut connections[at], tally, |connection, _| connection.flush());
        }
    }

    /// Counts the operations in flight and the unsent ones as unanswered. The unsent ones are drawn
    /// for server 0, since only their kinds matter.
    fn abandon(&self, requests: &mut Requests, arrivals: &mut Arrivals, tally: &mut Tally) {
        let now = Instant::now();
        for open in self.connections.iter().flatten().flat_map(Connection::pending) {
            tally.count_unanswered(open.kind, open.due, now);
        }
        while let Some((due, operation)) = arrivals.due().zip(requests.of(0).next()) {
            arrivals.advance();
            tally.count_unanswered(operation.kind, tally.start() + due, now);
        }
    }

    /// Waits up to `wait` for events, reads the replies, and sends new requests if `requests` is
    /// given. Returns whether there were any events. Fails on a signal, or if no connection is
    /// left.
    fn turn(
        &mut self,
        wait: Duration,
        tally: &mut Tally,
        mut requests: Option<&mut Requests>,
    ) -> anyhow::Result<bool> {
        if self.connections.iter().all(Result::is_err) {
            let trouble = tally.first_trouble.take().unwrap_or_default();
            bail!("all connections broke: {trouble}");
        }
        self.heard.clear();
        let polled = self.poll.poll(&mut self.events, Some(wait));
        if self.interrupted.load(Ordering::Relaxed) {
            bail!("interrupted");
        }
        match polled {
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(true),
            outcome => outcome.context("can't wait for replies")?,
        }
        let Self { connections, commands, input, heard, servers, pipeline, .. } = self;
        for event in self.events.iter().filter(|event| event.token() != TIMER) {
            let at = event.token().0;
            attend(&mut connections[at], tally, |connection, tally| {
                if event.is_writable() {
                    connection.flush()?;
                }
                connection.receive(input, event.is_read_closed(), commands, tally)?;
                match &mut requests {
                    Some(requests) => {
                        connection.refill(requests.of(at % *servers), commands, *pipeline)
                    }
                    None => Ok(()),
                }
            });
            heard.push(at);
        }
        Ok(!self.events.is_empty())
    }
}

/// The connections with room for another request, longest-waiting first.
#[derive(Debug)]
struct Free {
    queue: VecDeque<usize>,
    is_queued: Vec<bool>,
    pipeline: usize,
}

impl Free {
    fn all(connections: &[Result<Connection, String>], pipeline: usize) -> Self {
        let is_queued = vec![false; connections.len()];
        let mut free = Self { queue: VecDeque::new(), is_queued, pipeline };
        for (at, connection) in connections.iter().enumerate() {
            free.offer(at, connection);
        }
        free
    }

    /// Queues the connection if it has room for another request.
    fn offer(&mut self, at: usize, connection: &Result<Connection, String>) {
        let has_room = connection.as_ref().is_ok_and(|one| one.pending().len() < self.pipeline);
        if has_room && !self.is_queued[at] {
            self.is_queued[at] = true;
            self.queue.push_back(at);
        }
    }

    fn take(&mut self) -> Option<usize> {
        let at = self.queue.pop_front()?;
        self.is_queued[at] = false;
        Some(at)
    }
}

/// Runs `act` on a connection, unless that is broken. If `act` fails, the connection counts as
/// broken, and its operations in flight as unanswered.
fn attend(
    slot: &mut Result<Connection, String>,
    tally: &mut Tally,
    act: impl FnOnce(&mut Connection, &mut Tally) -> io::Result<()>,
) {
    let Ok(connection) = slot else { return };
    if let Err(error) = act(connection, tally) {
        let trouble = format!("the connection to {} broke: {error}", connection.server());
        tally.tell_trouble(|| trouble.clone());
        tally.broken += 1;
        let now = Instant::now();
        for open in connection.pending() {
            tally.count_unanswered(open.kind, open.due, now);
        }
        *slot = Err(trouble);
    }
}

/// Raises the open-file limit for the connections, as far as the hard limit allows. If that is not
/// enough, connecting fails with an error that says so.
fn raise_file_limit(connections: usize) {
    let mut limit = getrlimit(Resource::Nofile);
    let wanted = connections as u64 + OTHER_FILES;
    if limit.current.is_some_and(|current| current < wanted) {
        limit.current = Some(limit.maximum.map_or(wanted, |maximum| maximum.min(wanted)));
        let _ = setrlimit(Resource::Nofile, limit);
    }
}

#[cfg(test)]
pub(crate) mod tests;
