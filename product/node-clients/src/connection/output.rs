//! Passes the clients' replies to the driver at the end of a turn.
//!
//! `Clients::flush` calls [`Connections::begin_flush`] once, and then [`Connections::flush`] until
//! that returns `None`. A flush visits only the clients that were scheduled for it, so any code
//! that gives a client output must schedule the client (`schedule.rs`).
//!
//! For each client, a flush sends the ready replies, pauses or resumes the reading from its socket,
//! and checks the hard limit of `client-output-buffer-limit`. This file closes no client: other
//! parts of the node hold state for the client too, so the caller does that. `output_buffers.rs`
//! has the limits that depend on time or on all clients.

use flotilla_node_base::event::{ConnId, Output};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;

use super::Connections;
use crate::settings::Settings;
use crate::stats::Stats;

/// No limit on a client's unread bytes applies below this many, which every socket takes.
const SOCKET_BYTES: usize = 4 << 10;

const OVER_HARD_LIMIT: Closing = Closing::Abort("see client-output-buffer-limit");

/// The way in which a client's connection ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closing {
    /// The driver has closed the connection already.
    Broken,
    /// The driver sends the client's remaining bytes, then closes the connection.
    Orderly,
    /// The driver drops the remaining bytes. The node warns with this reason.
    Abort(&'static str),
}

/// A client for which the caller of [`Connections::flush`] must act.
#[derive(Debug)]
pub(crate) struct Flushed {
    pub(crate) conn: ConnId,
    /// Whether the client has denials for the ACL log.
    pub(crate) has_denials: bool,
    /// The kind of close that the client needs, if any.
    pub(crate) closing: Option<Closing>,
}

impl Connections {
    /// Prepares the output of a turn: sends the monitors their lines, and wakes the clients that
    /// wait for the next turn.
    #[inline]
    pub(crate) fn begin_flush(&mut self) {
        self.flush_monitors();
        if self.is_copying_messages() {
            self.copy_chunks();
        }
        // The driver is about to get these bytes, and reports those that stay unsent.
        self.output_buffers.unflushed = 0;
        self.schedule.end_turn();
    }

    /// Emits the clients' replies, until a client has denials or must be closed. Returns `None`
    /// once all replies are out.
    #[inline]
    pub(crate) fn flush(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        settings: &Settings,
        stats: &mut Stats,
    ) -> Option<Flushed> {
        while let Some(conn) = self.schedule.next_to_flush() {
            // The client may have closed since it was scheduled.
            let Some(caller) = self.callers.get_mut(&conn) else { continue };
            while let Some(conversion) = caller.client.take_conversion() {
                self.output_buffers.converting += conversion.cost;
                self.conversions.push_back((conn, conversion));
            }
            let is_held_back = caller.client.replies.awaits_exec();
            let must_send = caller.client.has_output() && !is_held_back;
            // The client gets this buffer in exchange, and its next output will be about as long.
            let length = caller.client.replies.ready_bytes();
            let mut bytes = if must_send { io.pool.bytes(length) } else { Vec::new() };
            let is_over =
                !is_held_back && (caller.client.take_output(&mut bytes) || caller.should_close());
            let backlog_bytes = caller.client.replies.backlog_bytes();
            // A client that reads gets its backlog first.
            let is_over = is_over && (backlog_bytes == 0 || caller.client.unsent() > 0);
            let mut closing = is_over.then_some(Closing::Orderly);
            if caller.client.has_errors() {
                stats.commands.add_errors(caller.client.take_errors());
            }
            match caller.update_reading(&facts.options) {
                Some(true) => io.outputs.push(Output::Resume { conn }),
                Some(false) => io.outputs.push(Output::Pause { conn }),
                None => {}
            }
            if must_send {
                // The client may wait because its reply buffer was full. A needless wakeup is
                // harmless.
                if caller.is_waiting() {
                    self.schedule.wake(conn);
                }
                let unsent = caller.client.unsent() + bytes.len() + backlog_bytes;
                if unsent > SOCKET_BYTES && caller.exceeds_hard_limit(settings, unsent) {
                    closing = Some(OVER_HARD_LIMIT);
                } else {
                    stats.activity.add_output(bytes.len());
                    caller.client.counters.sent_bytes += bytes.len() as u64;
                    io.outputs.push(Output::Send { conn, bytes });
                }
            } else {
                // Messages pile up behind a `SUBSCRIBE` whose reply waits, and the driver sees none
                // of them. So the limit applies to these bytes too.
                let barred = caller.client.replies.barred_bytes() + backlog_bytes;
                if barred > SOCKET_BYTES && caller.exceeds_hard_limit(settings, barred) {
                    closing = Some(OVER_HARD_LIMIT);
                }
            }
            let has_denials = caller.client.has_denials();
            if has_denials || closing.is_some() {
                return Some(Flushed { conn, has_denials, closing });
            }
        }
        None
    }
}
