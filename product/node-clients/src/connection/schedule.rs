//! Scheduling: which client runs next, and why the others wait.
//!
//! In each pass of a turn, the node takes the ready clients from [`Connections::next_ready`], and a
//! client runs until it has no more commands or must wait. At the end of the turn, the node flushes
//! the clients that may have output (`output.rs`).
//!
//! [`Connection::wait`] sets a client's [`Wait`], and registers the client for the event that ends
//! the wait. A command that is decoded already stays parked with its client meanwhile.
//!
//! # Invariants
//! - Each wait has an event that wakes the client; [`Wait`] names them. A missed wakeup would stall
//!   the client for ever.
//! - A client may be woken early: it then checks its command again, and waits anew.

use std::collections::BTreeSet;
use std::ops::{Deref, DerefMut};

use flotilla_kv::command::{Route, Spec};
use flotilla_kv::execute::{WORK_PER_BYTE, charge};
use flotilla_node_base::event::{ConnId, Now};
use flotilla_node_base::options::Options;
use flotilla_raft::Time;

use super::caller::Caller;
use super::monitors::Monitors;
use super::pause::{Pause, PauseSpan, Paused};
use super::ready_queue::ReadyQueue;
use super::{Connections, Next};
use crate::stats::Stats;

/// The most bytes of replies in one turn that need no request to a shard: those to node-local
/// commands, and to reads under a read lease. No request queue slows such commands, so one deep
/// pipeline of them would stall the event loop.
const LOCAL_BYTES_PER_TURN: usize = 256 << 10;
/// Even the shortest reply costs some work, and counts as this many bytes.
const LOCAL_BYTES_MIN: usize = 128;

/// The reason why a client's next command cannot start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    /// Earlier commands must be answered first: to keep their order, because too many are open, or
    /// because one of them blocks or spans shards. Each reply wakes the client.
    Replies,
    /// The client does not read its replies. The driver reports when its send buffer has drained.
    Congestion,
    /// A request queue or a link is full, or the node has just stalled.
    /// [`Connections::release_throttled`] wakes the client.
    Capacity,
    /// The users, functions or scripts are changing, or this node may lack a change. `metadata`
    /// wakes the client. While all nodes run its command, `client_control.rs` does.
    Metadata,
    /// `CLIENT PAUSE` is in force. Its end wakes the client.
    Pause,
    /// The client has used up a budget of this turn. The end of the turn wakes the client.
    NextTurn,
}

/// The result of trying to start a command.
#[derive(Clone, Copy, Debug)]
#[must_use = "a client that waits must be parked with its command"]
pub(crate) enum Start {
    /// The command has been answered, or has a reply slot.
    Done,
    /// The command must be tried again later.
    Wait(Wait),
    /// The command has started. This later command is already decoded, and waits for the reply.
    Next(&'static Spec),
}

/// The clients that have work to do, and those that wait for an event of the whole node.
#[derive(Debug, Default)]
pub struct Schedule {
    /// The clients with input to decode or a command to resume.
    ready: ReadyQueue,
    /// The subscribers with new input. They go first, because a client may unsubscribe and have
    /// another client publish without waiting for the confirmation.
    ready_subscribers: ReadyQueue,
    /// The clients with output for the driver.
    to_flush: ReadyQueue,
    /// The clients in [`Wait::NextTurn`].
    next_turn: Vec<ConnId>,
    /// The clients in [`Wait::Capacity`].
    throttled: BTreeSet<ConnId>,
    /// The client that was throttled first, and so resumes first. Otherwise the lowest ids would
    /// always take the free capacity.
    first_throttled: ConnId,
    /// The clients in [`Wait::Pause`].
    paused: BTreeSet<ConnId>,
    /// The state of `CLIENT PAUSE`.
    pub pause: Pause,
    /// The cost of this turn's node-local commands and leased reads, as bytes of replies.
    local_bytes: usize,
}

impl Schedule {
    /// Queues a client that has sent bytes.
    #[inline(always)]
    pub(super) fn on_input(&mut self, conn: ConnId, is_subscriber: bool) {
        if is_subscriber { &mut self.ready_subscribers } else { &mut self.ready }.insert(conn);
    }

    /// Forgets a client that has closed. The queues skip such a client by themselves.
    pub(super) fn remove(&mut self, conn: ConnId) {
        self.throttled.remove(&conn);
        self.paused.remove(&conn);
    }

    /// Wakes the clients that wait for the next turn.
    pub(super) fn end_turn(&mut self) {
        while let Some(conn) = self.next_turn.pop() {
            self.ready.insert(conn);
        }
    }

    /// The next client with output for the driver.
    #[inline]
    pub(super) fn next_to_flush(&mut self) -> Option<ConnId> {
        self.to_flush.next(ConnId(0))
    }

    #[inline]
    pub(super) fn wake(&mut self, conn: ConnId) {
        self.ready.insert(conn);
    }

    #[inline]
    pub(super) fn flush(&mut self, conn: ConnId) {
        self.to_flush.insert(conn);
    }

    fn throttle(&mut self, conn: ConnId) {
        if self.throttled.is_empty() {
            self.first_throttled = conn;
        }
        self.throttled.insert(conn);
    }
}

impl Connections {
    /// The next client with work to do. A pass begins with the subscribers, and goes on with the
    /// first client that found a request queue full last time.
    #[inline]
    pub fn next_ready(&mut self) -> Option<ConnId> {
        let Schedule { ready, ready_subscribers, first_throttled, .. } = &mut self.schedule;
        ready_subscribers.next(ConnId(0)).or_else(|| ready.next(*first_throttled))
    }

    /// Lets a client try its next command.
    #[inline]
    pub fn wake(&mut self, conn: ConnId) {
        self.schedule.wake(conn);
    }

    /// Passes a client's output to the driver at the end of the turn.
    #[inline]
    pub(crate) fn schedule_flush(&mut self, conn: ConnId) {
        self.schedule.flush(conn);
    }

    /// Like [`Connection::on_reply`], by id.
    pub(crate) fn on_reply(&mut self, conn: ConnId) {
        if let Some(mut caller) = self.connection(conn) {
            caller.on_reply();
        }
    }

    /// Lets the throttled clients try again.
    pub fn release_throttled(&mut self) {
        if self.schedule.throttled.is_empty() {
            return;
        }
        for conn in std::mem::take(&mut self.schedule.throttled) {
            self.wake(conn);
        }
    }

    /// Begins a pause of this node. Overlapping pauses take the later end and the stricter mode.
    pub fn begin_pause(&mut self, until: Time, paused: Paused) {
        let of_node = &mut self.schedule.pause.of_node;
        *of_node = Some(PauseSpan { until, paused }.joined_with(*of_node));
    }

    /// Replaces the cluster's pause.
    pub(crate) fn set_cluster_pause(&mut self, span: Option<PauseSpan>) {
        self.schedule.pause.of_cluster = span;
        self.wake_paused();
    }

    /// Ends all pauses on this node.
    pub(crate) fn end_pause(&mut self) {
        self.schedule.pause = Pause::default();
        self.wake_paused();
    }

    /// Ends the pauses whose time is over.
    pub(crate) fn expire_pause(&mut self, now: Time) {
        let pause = &mut self.schedule.pause;
        if pause.deadline() <= now {
            pause.of_node.take_if(|span| span.until <= now);
            pause.of_cluster.take_if(|span| span.until <= now);
            self.wake_paused();
        }
    }

    fn wake_paused(&mut self) {
        for conn in std::mem::take(&mut self.schedule.paused) {
            self.wake(conn);
        }
    }

    /// Charges the reply to a node-local command to this turn's budget.
    pub(crate) fn charge_local_reply(&mut self, bytes: usize) {
        let bytes = bytes.max(LOCAL_BYTES_MIN);
        self.schedule.local_bytes += bytes;
        charge(bytes as u64 * WORK_PER_BYTE);
    }

    /// Renews the budgets, once a turn has served its clients.
    #[inline]
    pub(crate) fn end_passes(&mut self) {
        self.schedule.local_bytes = 0;
        // A client that has not run yet may still have a long request that nobody has counted.
        if !self.has_ready() {
            self.long_requests.mark_accounted();
        }
    }

    /// Whether `CLIENT PAUSE` is in force.
    pub(crate) fn is_paused(&self) -> bool {
        self.schedule.pause.is_on()
    }

    /// The clients whose next command waits for the end of a pause.
    pub(crate) fn paused(&self) -> &BTreeSet<ConnId> {
        &self.schedule.paused
    }

    /// Whether this turn may answer more node-local commands.
    pub(crate) fn has_local_budget(&self) -> bool {
        self.schedule.local_bytes < LOCAL_BYTES_PER_TURN
    }

    /// Whether a client has a command to decode or to resume.
    #[inline]
    pub(crate) fn has_ready(&self) -> bool {
        !self.schedule.ready.is_empty()
    }
}

/// One client together with the schedule, so that a command costs one lookup in the table.
pub struct Connection<'a> {
    pub(super) conn: ConnId,
    pub(super) caller: &'a mut Caller,
    pub(super) schedule: &'a mut Schedule,
    pub(super) monitors: &'a mut Monitors,
}

impl Connection<'_> {
    /// Returns the parked command, or else decodes the next one. Returns `None` if the client has
    /// no command or must wait.
    #[inline(always)]
    pub(crate) fn next_command(
        &mut self,
        options: &Options,
        level: u8,
        stats: &mut Stats,
        now: Now,
    ) -> Option<&'static Spec> {
        self.caller.wait = self.caller.obstacle(options);
        if self.caller.wait.is_none() {
            // The parked command is admitted and counted already.
            if self.caller.parked.is_some() {
                return self.caller.parked.take();
            }
            if self.client.unread() > 0 {
                match self.decode(options, level, stats, now) {
                    Next::Command(spec) => return Some(spec),
                    Next::Full => self.caller.wait = Some(Wait::Replies),
                    Next::Idle | Next::Closing => {}
                }
            }
        }
        if self.caller.has_pending_output() {
            self.schedule.flush(self.conn);
        }
        None
    }

    /// Whether this turn has time for another read under a read lease.
    pub(crate) fn may_read_locally(&self) -> bool {
        self.schedule.local_bytes < LOCAL_BYTES_PER_TURN
    }

    /// Charges a read under a read lease to this turn's budget, and schedules the reply's output.
    pub(crate) fn on_local_read(&mut self, bytes: usize) {
        self.schedule.local_bytes += bytes;
        self.schedule.flush(self.conn);
    }

    /// Decodes and admits the client's next command, counts it, and shows it to the monitors.
    #[inline(always)]
    pub(crate) fn decode(
        &mut self,
        options: &Options,
        level: u8,
        stats: &mut Stats,
        now: Now,
    ) -> Next {
        let client = &mut self.caller.client;
        let next = client.next(options, level);
        if let Next::Command(spec) = next {
            stats.commands.count(spec);
            client.counters.commands += 1;
            if self.monitors.is_observed {
                self.observe(spec, stats, now);
            }
        }
        next
    }

    /// Shows the current command to the monitors and to the profile.
    #[cold]
    fn observe(&mut self, spec: &Spec, stats: &mut Stats, now: Now) {
        let client = &self.caller.client;
        self.monitors.is_observed = self.monitors.has_any() || stats.profile.is_on();
        stats.profile.on_start(client.sender(), spec, client.args());
        // Monitors see `EXEC` later, together with the transaction's commands.
        if self.monitors.has_any() && !(spec.route == Route::Exec && client.may_execute()) {
            self.monitors.record(client, spec, client.args(), now);
        }
    }

    /// Makes the client wait before its next command.
    pub(crate) fn wait(&mut self, why: Wait) {
        let conn = self.conn;
        let schedule = &mut *self.schedule;
        self.caller.wait = Some(why);
        // The flush decides whether the driver stops reading from the waiting client.
        schedule.flush(conn);
        match why {
            Wait::Capacity => schedule.throttle(conn),
            Wait::Pause => drop(schedule.paused.insert(conn)),
            Wait::NextTurn => schedule.next_turn.push(conn),
            // The events that end these waits name their client.
            Wait::Replies | Wait::Congestion | Wait::Metadata => {}
        }
    }

    /// Makes the client wait with a decoded command, which [`Self::next_command`] returns again.
    pub(crate) fn park(&mut self, spec: &'static Spec, why: Wait) {
        self.caller.parked = Some(spec);
        self.wait(why);
    }

    /// Records that a reply has arrived: schedules its output, and wakes a client that may go on.
    #[inline(always)]
    pub fn on_reply(&mut self) {
        self.schedule.flush(self.conn);
        if self.caller.may_resume() {
            self.schedule.wake(self.conn);
        }
    }

    /// Whether any client runs `MONITOR`.
    pub(crate) fn has_monitors(&self) -> bool {
        self.monitors.has_any()
    }

    /// Whether `CLIENT PAUSE` delays this command.
    #[inline]
    pub(crate) fn is_paused(&self, spec: &Spec) -> bool {
        self.schedule.pause.is_on() && self.schedule.pause.delays(&self.client, spec)
    }
}

impl Deref for Connection<'_> {
    type Target = Caller;

    #[inline(always)]
    fn deref(&self) -> &Caller {
        self.caller
    }
}

impl DerefMut for Connection<'_> {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut Caller {
        self.caller
    }
}
