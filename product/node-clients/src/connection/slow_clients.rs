//! Handles the driver's events about clients that stop sending, disconnect, or read too slowly.
//!
//! | event | the node |
//! |---|---|
//! | the client closes its sending side | runs the complete requests, and closes after the replies |
//! | the connection breaks | still runs the commands that have arrived, and drops their replies |
//! | the send buffer is congested | holds back the client's commands until the buffer drains |
//! | the client sends on without reading | sends the due replies and an error, and closes |
//!
//! A client whose connection has broken while its commands still run is *gone*. The driver has
//! forgotten that connection, so no output may name it. A client has *given up* if it probably
//! wants no reply; a busy leader may then drop its reads.

use flotilla_node_base::event::{ConnId, Output};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_raft::Time;

use super::Connections;

/// The error for a client that is closed for too many unread replies.
const OVERRUN: &str = "ERR this connection is closed, and later commands were not executed: too \
     many replies are unread; read replies while you send, or send fewer commands at once";

/// TCP does not tell whether a client has closed its connection, or only its sending side. A client
/// such as `nc` does the latter right after its last request, and one that gives up closes later.
const HALF_CLOSE_MICROS_MAX: u64 = 100_000;

impl Connections {
    /// Records the end of a client's input. Returns false if `conn` is not a client's connection.
    pub(crate) fn on_ended(&mut self, conn: ConnId, now: Time) -> bool {
        let Some(caller) = self.callers.get_mut(&conn) else { return false };
        caller.ended = true;
        caller.has_given_up = now.since(caller.client.last_input_at()) > HALF_CLOSE_MICROS_MAX;
        // The client's next run schedules the flush that closes an idle connection.
        self.wake(conn);
        true
    }

    /// Handles a broken connection whose client has sent commands that have not started. As in
    /// Redis, those commands still run. Returns false if the client can be dropped at once.
    pub fn outlives_connection(&mut self, conn: ConnId, now: Time) -> bool {
        let Some(caller) = self.callers.get_mut(&conn) else { return false };
        // The commands of a congested or blocked client wait for an event that may never come.
        if !caller.has_input() || caller.is_congested || caller.blocked_id().is_some() {
            return false;
        }
        caller.ended = true;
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

    /// Records that the driver's send buffer for a client has become congested, or has drained.
    pub fn on_congested(&mut self, conn: ConnId, congested: bool) {
        let Some(caller) = self.callers.get_mut(&conn) else { return };
        caller.is_congested = congested;
        // A flush decides anew whether the driver reads from the client.
        if congested { self.schedule_flush(conn) } else { self.wake(conn) }
    }

    /// Closes a client that keeps sending requests without reading the replies.
    pub fn on_overrun(&mut self, conn: ConnId) {
        let Some(caller) = self.callers.get_mut(&conn) else { return };
        caller.client.close_with_error(OVERRUN);
        caller.stop();
        self.schedule.flush(conn);
    }
}
