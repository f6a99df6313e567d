//! Decides when a turn fires the node's timers.
//!
//! After a pause of the process, the node's election timers are long overdue, while the leaders'
//! heartbeats wait unread in the sockets. So a timer fires only after the turn's messages, and a
//! very late timer waits for some more turns until the peers' sockets are drained.

use flotilla_node::{Event, Node, Now};
use flotilla_raft::Time;

use crate::network::Network;
use crate::usage;

/// For a timer that is this late, the node needs to know how much of the delay was its own work.
const LATE_TIMER_MICROS: u64 = 1_000;
/// A poll rounds its timeout up to whole milliseconds.
const POLL_OVERRUN_MICROS_MAX: u64 = 2_000;
/// The most turns for which a very late timer waits until the peer sockets are drained. Without a
/// limit, peers that keep sending would put the timers off for ever.
const LATE_TURNS_MAX: u32 = 16;

/// The node's next deadline.
#[derive(Debug)]
pub(super) struct Timer {
    /// The node's next deadline, as of the end of the last turn.
    due: Time,
    /// A timer later than this waits until the peer sockets are drained, microseconds.
    late_micros: u64,
    /// The number of turns for which the timer has waited so.
    late_turns: u32,
}

impl Timer {
    /// Creates a timer that is due at once. `late_micros` is half an election timeout.
    pub(super) fn new(late_micros: u64) -> Self {
        Self { due: Time(0), late_micros, late_turns: 0 }
    }

    pub(super) fn set(&mut self, due: Time) {
        self.due = due;
    }

    /// Wakes the node, if its deadline had passed at the time `before` the turn's poll.
    #[inline]
    pub(super) fn fire_if_due(
        &mut self,
        node: &mut Node,
        network: &Network,
        before: Time,
        now: Now,
    ) {
        if self.due > before {
            return;
        }
        // The messages of this turn may have postponed the deadline.
        let deadline = node.deadline();
        if deadline > before {
            return;
        }
        let late = before.since(deadline) > self.late_micros;
        if late && network.peers_ready() && self.late_turns < LATE_TURNS_MAX {
            self.late_turns += 1;
            return;
        }
        self.late_turns = 0;
        if now.time.since(deadline) > LATE_TIMER_MICROS {
            node.note_cpu_time(now, usage::thread_micros());
        }
        node.handle(now, Event::Wake);
    }

    pub(super) fn due(&self) -> Time {
        self.due
    }

    pub(super) fn is_due(&self, now: Time) -> bool {
        self.due <= now
    }

    /// Whether the deadline has come during a poll, which has then ended in time. The process was
    /// not paused in that case, and the timer needs no second poll.
    pub(super) fn has_just_come(&self, asleep_at: Time, awake_at: Time) -> bool {
        asleep_at < self.due
            && self.due <= awake_at
            && awake_at.since(self.due) <= POLL_OVERRUN_MICROS_MAX
    }

    /// Whether a turn of this length may have made other nodes take this node for dead.
    pub(super) fn is_long(&self, turn_micros: u64) -> bool {
        turn_micros > self.late_micros
    }
}
