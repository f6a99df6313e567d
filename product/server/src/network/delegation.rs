//! A busy lane delegates the sockets of its clients to [IO threads](super::io_thread).
//! [`super::load`] decides when the lane is busy.
//!
//! A delegation covers only the regular case: an open client that reads its replies. The lane keeps
//! the [`Connection`], and treats the channel to the thread like the socket's buffer. For all else
//! the lane recalls the socket: a full socket or channel, a long reply, a pause, a close, a stop.
//! So handshakes, back pressure, limits and deadlines have one implementation, on the lane.
//!
//! ```text
//!       delegate             recall            Report::Returned
//! None ──────────► Delegated ───────► Recalled ─────────────────► None
//! ```
//!
//! `at` is an index into the lane's table of connections.
//!
//! # Invariants
//! - While a socket is delegated or recalled, the lane does not poll, read or write it.
//! - While a socket is recalled, replies wait in the outbox. The thread's unsent bytes then go in
//!   front of them, and the node's limits count what the socket refuses.
//! - A delegated or recalled socket counts as unsent bytes, so a close and a stop wait for its
//!   return.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_node::{ConnId, Event, IoActivity, IoBuffers};

use super::io_thread::{self, Halt, LaneEnd, Order, Report};
use super::load::Load;
use super::{Network, READ_BUFFER_BYTES, token};
use crate::config::ServerError;
use crate::connection::{Connection, Delegation, Encryption, Kind, Phase};
use crate::limits::IO_WINDOW_BYTES;

/// The lane writes longer replies itself: they would take a copy, and then fill the socket.
const DELEGATED_REPLY_BYTES_MAX: usize = 64 << 10;
/// A delegation costs four system calls, so a client must first have had this many short writes in
/// a row.
const WRITES_BEFORE_DELEGATION: u8 = 8;
/// A thread gets this many clients before the next thread gets any, so that wake-ups are shared.
const CLIENTS_PER_THREAD_MIN: usize = 8;

/// A lane's side of its IO threads.
#[derive(Debug)]
pub(super) struct Delegations {
    threads: Vec<IoThreadHandle>,
    load: Load,
    /// Whether the lane delegates sockets under any load; for tests.
    is_always_active: bool,
    /// Whether a thread has ended, which only a panic causes.
    pub(super) has_lost_thread: bool,
    /// The reads and the writes that the threads have made for the lane, for `INFO`.
    reads: u64,
    writes: u64,
}

/// One IO thread.
#[derive(Debug)]
struct IoThreadHandle {
    channel: LaneEnd,
    /// The sockets that are delegated to this thread and not recalled.
    clients: usize,
}

impl Delegations {
    /// Creates the state of a lane without threads.
    pub(super) fn new() -> Self {
        Self {
            threads: Vec::new(),
            load: Load::new(Instant::now()),
            is_always_active: false,
            has_lost_thread: false,
            reads: 0,
            writes: 0,
        }
    }

    /// Passes the outbox of a delegated client to its thread, or else recalls the socket. Returns
    /// whether the thread took the bytes. Emptied buffers go to `spent` for reuse.
    pub(super) fn send(
        &mut self,
        at: usize,
        connection: &mut Connection,
        spent: &mut Vec<Vec<u8>>,
    ) -> bool {
        // The replies for a recalled socket wait in the outbox.
        let Delegation::Delegated(thread) = connection.delegation else { return false };
        let channel = &mut self.threads[thread].channel;
        let is_taken = connection.phase == Phase::Open
            && connection.outbox.len() <= DELEGATED_REPLY_BYTES_MAX
            && channel.has_room();
        if is_taken {
            channel
                .push_with((at, Order::Send), |bytes| connection.outbox.write_to(bytes, spent))
                .expect("a vector takes all bytes");
            self.writes += 1;
        }
        // A lane that has calmed down takes each client back at its next reply.
        if !is_taken || !self.is_active() {
            self.recall(at, connection);
        }
        is_taken
    }

    /// Asks for the return of a socket, if the socket is delegated. The order leaves with the next
    /// flush.
    pub(super) fn recall(&mut self, at: usize, connection: &mut Connection) {
        let Delegation::Delegated(thread) = connection.delegation else { return };
        connection.delegation = Delegation::Recalled;
        self.threads[thread].clients -= 1;
        self.threads[thread].channel.push((at, Order::Recall));
    }

    /// Sends each thread its batch.
    pub(super) fn flush(&mut self) {
        for thread in &mut self.threads {
            thread.channel.flush();
        }
    }

    /// Delegates a socket that the lane's poll has let go of.
    fn delegate(&mut self, at: usize, connection: &mut Connection) {
        // The division makes threads with nearly as many clients equal, and the first of equals
        // wins.
        let fullness = |thread: &usize| self.threads[*thread].clients / CLIENTS_PER_THREAD_MIN;
        let thread = (0..self.threads.len()).min_by_key(fullness).expect("the lane has threads");
        connection.delegation = Delegation::Delegated(thread);
        connection.short_writes = 0;
        // The lane's `ready` list may still name this connection, and must skip it.
        connection.readable = false;
        connection.queued = false;
        let order = Order::Delegate {
            id: connection.id,
            socket: Arc::clone(&connection.socket),
            encryption: std::mem::replace(&mut connection.encryption, Encryption::None),
        };
        self.threads[thread].clients += 1;
        self.threads[thread].channel.push((at, order));
    }

    pub(super) fn has_threads(&self) -> bool {
        !self.threads.is_empty()
    }

    /// Whether the lane delegates sockets now.
    fn is_active(&self) -> bool {
        self.has_threads() && (self.is_always_active || self.load.is_busy())
    }
}

impl Network {
    /// Starts `count` IO threads beside the lane.
    pub(crate) fn start_io_threads(
        &mut self,
        count: usize,
        is_always_active: bool,
    ) -> Result<(), ServerError> {
        for _ in 0..count {
            // The threads share one limit, so that more threads take no more memory.
            let channel = io_thread::start(self.waker(), IO_WINDOW_BYTES / count)?;
            self.delegations.threads.push(IoThreadHandle { channel, clients: 0 });
        }
        self.delegations.is_always_active = is_always_active;
        Ok(())
    }

    /// Judges whether the lane is busy. `cpu_time` is the total of the lane's thread.
    pub(crate) fn judge_load(&mut self, now: Instant, cpu_time: Duration) {
        self.delegations.load.judge(now, cpu_time);
    }

    /// The work of the IO threads, for `INFO`.
    pub(crate) fn io_activity(&self) -> IoActivity {
        let Delegations { reads, writes, .. } = self.delegations;
        IoActivity { is_active: self.delegations.is_active(), reads, writes }
    }

    /// The buffers of the IO threads, for the memory budget.
    pub(crate) fn io_buffers(&self) -> IoBuffers {
        let mut buffers = IoBuffers::default();
        for IoThreadHandle { channel, .. } in &self.delegations.threads {
            buffers.request_bytes += (READ_BUFFER_BYTES + channel.incoming_bytes()) as u64;
            buffers.reply_bytes += channel.outgoing_bytes() as u64;
        }
        buffers
    }

    /// Counts the clients that are about to get replies (`dirty`), and delegates them if the lane
    /// is busy.
    pub(super) fn delegate_if_busy(&mut self, dirty: &[usize]) {
        self.delegations.load.count_turn(dirty.len());
        if !self.delegations.is_active() || self.stopping {
            return;
        }
        for &at in dirty {
            let Some(connection) = self.connections[at].as_mut() else { continue };
            if !may_delegate(connection) {
                connection.short_writes = 0;
            } else if connection.short_writes < WRITES_BEFORE_DELEGATION
                && !self.delegations.is_always_active
            {
                connection.short_writes += 1;
            } else if self.readiness.remove(&*connection.socket).is_ok() {
                self.delegations.delegate(at, connection);
            }
        }
    }

    /// Asks for the return of all sockets.
    pub(super) fn recall_all(&mut self) {
        for (at, connection) in self.connections.iter_mut().enumerate() {
            if let Some(connection) = connection {
                self.delegations.recall(at, connection);
            }
        }
        self.delegations.flush();
    }

    /// Handles the reports of all threads, and delivers the received bytes to the node.
    pub(super) fn collect_reports(&mut self, sink: &mut impl FnMut(Event<'_>)) {
        for thread in 0..self.delegations.threads.len() {
            let Ok(batches) = self.delegations.threads[thread].channel.receive() else {
                // The next poll fails, and so ends the node.
                self.delegations.has_lost_thread = true;
                return;
            };
            for mut batch in batches {
                for ((at, id, report), bytes) in batch.drain() {
                    if self.holds(at, id) {
                        self.on_report(at, report, bytes, sink);
                    }
                }
                self.delegations.threads[thread].channel.release(batch);
            }
        }
    }

    /// Whether the connection at this index is still the one with this id. The lane may have
    /// aborted a client and reused its index, and the new client must not get the old one's
    /// requests.
    fn holds(&self, at: usize, id: ConnId) -> bool {
        self.connections[at].as_ref().is_some_and(|connection| connection.id == id)
    }

    fn on_report(
        &mut self,
        at: usize,
        report: Report,
        bytes: &[u8],
        sink: &mut impl FnMut(Event<'_>),
    ) {
        match report {
            // The first part of a TLS record has no plaintext.
            Report::Received if bytes.is_empty() => {}
            Report::Received => {
                self.delegations.reads += 1;
                self.receive(at, bytes, sink);
            }
            Report::Halted(halt) => self.on_halted(at, halt),
            Report::Returned(encryption) => self.on_returned(at, encryption, bytes),
        }
    }

    /// Recalls a socket that its thread can't serve, and treats the cause like one of the lane's
    /// own.
    fn on_halted(&mut self, at: usize, halt: Halt) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        self.delegations.recall(at, connection);
        match halt {
            Halt::Blocked => {}
            Halt::Ended => self.on_end(at),
            Halt::Broken => self.on_broken(at),
            Halt::Refused(reason) => self.refuse(at, &reason),
        }
    }

    /// Takes a socket back, and writes the replies that have waited for it.
    fn on_returned(&mut self, at: usize, encryption: Encryption, unsent: &[u8]) {
        let Some(connection) = self.connections[at].as_mut() else { return };
        assert_eq!(
            connection.delegation,
            Delegation::Recalled,
            "a thread returns only recalled sockets"
        );
        connection.delegation = Delegation::None;
        // A write to a socket that was shut down would fail, and end its linger.
        if connection.phase != Phase::Lingering {
            connection.encryption = encryption;
            connection.outbox.prepend(unsent);
        }
        // The next poll reports the bytes, or the end, that the thread has not read.
        match self.readiness.add(&*connection.socket, token(at)) {
            Ok(()) => self.write(at),
            Err(_) => self.on_broken(at),
        }
    }
}

/// Whether a connection is the lane's, and is in the regular case that a thread can serve.
fn may_delegate(connection: &Connection) -> bool {
    connection.delegation == Delegation::None
        && connection.kind == Kind::Client
        && connection.phase == Phase::Open
        && !connection.is_in_handshake()
        && !connection.over_limit
        && !connection.paused
        && connection.reported_unsent == 0
        && !connection.encryption.has_unsent()
        && connection.outbox.len() <= DELEGATED_REPLY_BYTES_MAX
}

#[cfg(test)]
mod tests;
