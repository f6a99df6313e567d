//! Polls the sockets for readiness, and batches client requests by delaying their poll.
//!
//! A turn costs about the same for one request as for ten: one poll, one packet per node, one
//! frame. So while many clients wait for replies, the lane polls the client sockets again only
//! after most of a typical reply latency. Requests that arrive meanwhile share one turn, and all
//! clients gain the saved time. Messages from other nodes and threads, which the waiting clients
//! depend on, end the sleep at once; that turn has to run anyway and polls the clients too.
//!
//! Sockets on `io_uring` gain nothing over `epoll`: a reply costs 9.5 to 13.2 µs of CPU instead of
//! 9.8 to 12.1.
//!
//! Invariant: a client's request is delayed only while [`BATCH_CLIENTS_MIN`] others wait, and by at
//! most a millisecond plus the lane's current turn.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_node::ConnId;
use mio::event::{Event, Source};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use rustix::event::{PollFd, PollFlags};
use rustix::time::Timespec;

const MILLISECOND: Duration = Duration::from_millis(1);
/// Client polls are delayed once this many clients wait for replies.
const BATCH_CLIENTS_MIN: usize = 8;
/// The delay, in percent of the reply latency.
const DELAY_PERCENT: u32 = 80;
/// The longest delay.
const DELAY_MAX: Duration = MILLISECOND;
/// The newest sample has a weight of one in this many.
const SMOOTHING: u32 = 8;

const BOTH_WAYS: Interest = Interest::READABLE.add(Interest::WRITABLE);
const URGENT: Token = Token(usize::MAX >> 1);

/// Watches all sockets of a lane.
#[derive(Debug)]
pub(super) struct Readiness {
    /// Client sockets and listeners, with `urgent` nested as one more source.
    all: Poll,
    /// The sockets to other nodes, and the waker.
    urgent: Poll,
    batching: Batching,
}

/// The events of the last poll.
#[derive(Debug)]
pub(super) struct ReadyEvents {
    all: Events,
    urgent: Events,
}

impl ReadyEvents {
    /// Creates buffers for this many events of each kind.
    pub(super) fn with_capacity(events: usize) -> Self {
        Self { all: Events::with_capacity(events), urgent: Events::with_capacity(events) }
    }

    /// Returns all events, the urgent ones first.
    pub(super) fn events(&self) -> impl Iterator<Item = &Event> {
        self.urgent.iter().chain(self.all.iter().filter(|event| event.token() != URGENT))
    }
}

impl Readiness {
    /// Creates an empty poller, and a waker with this token.
    pub(super) fn new(waker: Token) -> io::Result<(Self, Arc<Waker>)> {
        let (all, urgent) = (Poll::new()?, Poll::new()?);
        let waker = Arc::new(Waker::new(urgent.registry(), waker)?);
        let descriptor = std::os::fd::AsRawFd::as_raw_fd(&urgent);
        all.registry().register(&mut SourceFd(&descriptor), URGENT, Interest::READABLE)?;
        Ok((Self { all, urgent, batching: Batching::default() }, waker))
    }

    /// Registers a client's socket or a listener.
    pub(super) fn add(&self, socket: &mut impl Source, token: Token) -> io::Result<()> {
        self.all.registry().register(socket, token, BOTH_WAYS)
    }

    /// Registers a socket to another node.
    pub(super) fn add_urgent(&self, socket: &mut impl Source, token: Token) -> io::Result<()> {
        self.urgent.registry().register(socket, token, BOTH_WAYS)
    }

    /// Moves an accepted socket to the urgent set once it turns out to be a node's.
    pub(super) fn make_urgent(&self, socket: &mut impl Source, token: Token) -> io::Result<()> {
        self.all.registry().deregister(socket)?;
        self.add_urgent(socket, token)
    }

    /// Polls the sockets, waiting up to `timeout` for one to become ready.
    pub(super) fn wait(&mut self, timeout: Duration, seen: &mut ReadyEvents) -> io::Result<()> {
        seen.all.clear();
        seen.urgent.clear();
        let delay = self.batching.left(Instant::now());
        let is_urgent = !delay.is_zero() && is_ready_within(&self.urgent, delay.min(timeout))?;
        if !is_urgent && timeout < delay {
            return Ok(());
        }
        let mut timeout = if is_urgent { Duration::ZERO } else { timeout.saturating_sub(delay) };
        if !timeout.is_zero() && timeout < MILLISECOND {
            is_ready_within(&self.all, timeout)?;
            timeout = Duration::ZERO;
        }
        poll(&mut self.all, &mut seen.all, timeout)?;
        self.batching.polled_at = Some(Instant::now());
        if is_urgent || seen.all.iter().any(|event| event.token() == URGENT) {
            poll(&mut self.urgent, &mut seen.urgent, Duration::ZERO)?;
        }
        Ok(())
    }

    /// Records that an idle client has sent a request.
    pub(super) fn on_request(&mut self, client: ConnId) {
        self.batching.on_request(client);
    }

    /// Records that a waiting client has got a reply or disconnected.
    pub(super) fn on_reply(&mut self, client: ConnId) {
        self.batching.on_reply(client);
    }
}

/// Waits for these sockets without consuming their events, and with the sub-millisecond precision
/// that `Poll` lacks.
fn is_ready_within(sockets: &Poll, timeout: Duration) -> io::Result<bool> {
    let mut all = [PollFd::new(sockets.registry(), PollFlags::IN)];
    let timeout = Timespec::try_from(timeout).expect("the timeout is below a second");
    match rustix::event::poll(&mut all, Some(&timeout)) {
        Err(rustix::io::Errno::INTR) => Ok(false),
        outcome => Ok(outcome? > 0),
    }
}

fn poll(sockets: &mut Poll, events: &mut Events, timeout: Duration) -> io::Result<()> {
    match sockets.poll(events, Some(timeout)) {
        Err(error) if error.kind() != ErrorKind::Interrupted => Err(error),
        _ => Ok(()),
    }
}

/// Computes the delay of client polls.
#[derive(Debug, Default)]
struct Batching {
    /// The number of clients that wait for a reply.
    waiting: usize,
    /// When the client sockets were last polled.
    polled_at: Option<Instant>,
    /// The client whose reply latency is being sampled, and when its request was seen.
    timed: Option<(ConnId, Instant)>,
    /// The smoothed reply latency.
    latency: Duration,
}

impl Batching {
    fn on_request(&mut self, client: ConnId) {
        self.waiting += 1;
        self.timed = self.timed.or(self.polled_at.map(|at| (client, at)));
    }

    fn on_reply(&mut self, client: ConnId) {
        self.waiting -= 1;
        if let Some((_, asked_at)) = self.timed.take_if(|(timed, _)| *timed == client) {
            self.record_latency(asked_at.elapsed());
        }
    }

    fn record_latency(&mut self, took: Duration) {
        // Cap the sample at the latency that yields the longest delay.
        let took = took.min(DELAY_MAX * 100 / DELAY_PERCENT);
        self.latency = (self.latency * (SMOOTHING - 1) + took) / SMOOTHING;
    }

    /// Returns the remaining delay.
    fn left(&self, now: Instant) -> Duration {
        match self.polled_at {
            Some(polled_at) if self.waiting >= BATCH_CLIENTS_MIN => {
                let delay = self.latency * DELAY_PERCENT / 100;
                delay.saturating_sub(now.duration_since(polled_at))
            }
            _ => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_passed_over_only_where_many_wait_and_for_a_part_of_an_answer() {
        let now = Instant::now();
        let mut batching = Batching { polled_at: Some(now), ..Batching::default() };
        (0..200).for_each(|_| batching.record_latency(Duration::from_micros(800)));
        (1..BATCH_CLIENTS_MIN as u64).for_each(|client| batching.on_request(ConnId(client)));
        assert_eq!(batching.left(now), Duration::ZERO);
        batching.on_request(ConnId(99));
        let left = batching.left(now).as_micros();
        assert!((630..=640).contains(&left), "{left}");
        assert_eq!(batching.left(now + Duration::from_micros(640)), Duration::ZERO);
        (0..200).for_each(|_| batching.record_latency(Duration::from_secs(5)));
        assert!(batching.left(now) <= Duration::from_millis(1), "the delay is capped");
        batching.on_reply(ConnId(99));
        assert_eq!(batching.left(now), Duration::ZERO);
    }
}
