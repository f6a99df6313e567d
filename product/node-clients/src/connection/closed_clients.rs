//! Handles clients that have closed their connection, or its sending side (P7).
//!
//! Such a client may have given up, and may have written elsewhere since. Its old writes must then
//! not run. But a client such as `nc` closes right after its last request, and still expects its
//! commands to run. Only the time of the close tells the two apart:
//!
//! | the client closes | its writes that no leader has yet |
//! |---|---|
//! | right after its last request | run while they follow each other closely |
//! | later, or while this node has stalled | get an error |
//!
//! No write of a closed client is resent. The node *withdraws* such a write instead: the shard
//! answers with the reply to an earlier copy, or refuses the write for good.
//!
//! A node that wakes from a stall finds old requests in its sockets, ahead of their clients'
//! closes. So the node starts no command until the driver has had time to report these closes.
//!
//! A client whose connection has broken while its commands still run is *gone*. The driver has
//! forgotten that connection, so no output may name it. A client has *given up* if it probably
//! wants no reply; a busy leader may then drop its reads.

use flotilla_node_base::event::{ConnId, Output};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_raft::Time;

use super::{Caller, Connections, Wait};

/// A close within this time of the client's last request may be that of only the sending side.
const HALF_CLOSE_MICROS_MAX: u64 = 100_000;
/// After such a close, each write must leave within this time of the one before. That is a quarter
/// of the second in which a write may enter a log; its link gets the rest (`node-io/transit.rs`).
const WRITE_GAP_MICROS_MAX: u64 = 250_000;
/// A node has stalled if a timer is this late.
const STALL_MICROS: u64 = 200_000;
/// After a stall, the driver gets this long to report the closes.
const RECOVERY_MICROS: u64 = 10_000;

/// The node's recovery from its last stall.
#[derive(Debug, Default)]
pub(super) struct Stall {
    /// The requests that are read until this time may be as old as the stall.
    recovered_at: Time,
    /// Whether the clients' commands still wait.
    holds_commands: bool,
}

impl Stall {
    pub(super) fn deadline(&self) -> Time {
        if self.holds_commands { self.recovered_at } else { Time::NEVER }
    }
}

impl Caller {
    /// Records that the client sends no more.
    fn end(&mut self, stall: &Stall, now: Time) {
        if std::mem::replace(&mut self.ended, true) {
            return;
        }
        let input_at = self.client.last_input_at();
        self.has_given_up = now.since(input_at) > HALF_CLOSE_MICROS_MAX
            || input_at < stall.recovered_at
            || stall.holds_commands;
        self.writes_until = if self.has_given_up { now } else { now + WRITE_GAP_MICROS_MAX };
    }

    /// Whether a write of a closed client may start. If so, its next write may follow.
    pub(super) fn admits_last_write(&mut self, now: Time) -> bool {
        let is_in_time = now < self.writes_until;
        // A client that is gone has not read the replies so far.
        if is_in_time && !self.has_given_up {
            self.writes_until = now + WRITE_GAP_MICROS_MAX;
        }
        is_in_time
    }
}

impl Connections {
    /// Begins the recovery from a stall, if the node's regular timer is long overdue.
    #[inline]
    pub fn watch_stall(&mut self, timer_at: Time, now: Time) {
        // A node that stalls all the time must still start commands.
        if now.since(timer_at) > STALL_MICROS && !self.stall.holds_commands {
            self.stall = Stall { recovered_at: now + RECOVERY_MICROS, holds_commands: true };
        }
    }

    /// Whether the commands wait after a stall. Wakes their clients once that wait is over.
    #[inline]
    pub(crate) fn holds_commands(&mut self, now: Time) -> bool {
        if self.stall.holds_commands && self.stall.recovered_at <= now {
            self.stall.holds_commands = false;
            self.release_throttled();
        }
        self.stall.holds_commands
    }

    /// Makes a client wait while [`Self::holds_commands`].
    #[cold]
    pub(crate) fn hold(&mut self, conn: ConnId) {
        if let Some(mut caller) = self.connection(conn) {
            caller.wait(Wait::Capacity);
        }
    }

    /// Whether a client's queued write must be withdrawn. All its later writes then are, too.
    #[inline]
    pub fn withdraws_write(&mut self, conn: ConnId, is_resent: bool, now: Time) -> bool {
        let is_late = |writes_until: &mut Time| {
            if is_resent {
                *writes_until = now;
            }
            *writes_until <= now
        };
        match self.callers.get_mut(&conn) {
            Some(caller) if !caller.ended => false,
            Some(caller) => {
                caller.has_withdrawn_write |= is_late(&mut caller.writes_until);
                caller.has_withdrawn_write
            }
            None => self.last_writes.get_mut(&conn).is_none_or(is_late),
        }
    }

    /// Records the end of a client's input. Returns false if `conn` is not a client's connection.
    pub(crate) fn on_ended(&mut self, conn: ConnId, now: Time) -> bool {
        let Some(caller) = self.callers.get_mut(&conn) else { return false };
        caller.end(&self.stall, now);
        // The client's next run schedules the flush that closes an idle connection.
        self.wake(conn);
        true
    }

    /// Handles a broken connection whose client has sent commands that have not started. As in
    /// Redis, those commands still run. Returns false if the client can be dropped at once.
    pub fn outlives_connection(&mut self, conn: ConnId, now: Time) -> bool {
        let Some(caller) = self.callers.get_mut(&conn) else { return false };
        // The commands of a congested or blocked client wait for an event that may never come.
        if caller.is_congested || caller.blocked_id().is_some() {
            return false;
        }
        caller.end(&self.stall, now);
        if !caller.has_input() {
            while self.last_writes.first_key_value().is_some_and(|(_, until)| *until <= now) {
                self.last_writes.pop_first();
            }
            if caller.client.pending() > 0 {
                self.last_writes.insert(conn, caller.writes_until);
            }
            return false;
        }
        caller.has_given_up = true;
        caller.client.set_unsent(0);
        self.output_buffers.remove(conn);
        self.gone.insert(conn, now);
        self.wake(conn);
        true
    }

    /// Whether any client outlives its connection.
    #[inline]
    pub(crate) fn has_gone(&self) -> bool {
        !self.gone.is_empty()
    }

    /// Drops the outputs for clients whose connections have broken. Returns the clients to close:
    /// those that have finished, and those that are gone for the request timeout. A command must
    /// not start long after its client has given up.
    #[cold]
    pub(crate) fn drop_output_of_gone(&mut self, facts: &Facts, io: &mut Io) -> Vec<ConnId> {
        io.outputs.retain(|output| match output {
            Output::Send { conn, .. }
            | Output::Close { conn }
            | Output::Abort { conn }
            | Output::Pause { conn }
            | Output::Resume { conn } => !self.gone.contains_key(conn),
            _ => true,
        });
        let now = facts.last_now.time;
        let timeout_micros = facts.options.request_timeout_ms * 1_000;
        let is_over = |conn: &ConnId, since: &mut Time| {
            now.since(*since) >= timeout_micros || self.callers.get(conn).is_none()
        };
        self.gone.extract_if(.., is_over).map(|(conn, _)| conn).collect()
    }
}
