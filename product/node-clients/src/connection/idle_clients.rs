//! Idle clients: frees their buffers, and closes them after the setting `timeout`.
//!
//! A *trim* frees the buffers of some clients. Trims run at the end of turns, and need no timer. A
//! trim is safe for any client: `Caller::release_buffers` keeps all buffers of a client that has
//! undecoded input, a waiting command or an unsent reply.
//!
//! While `timeout` is above 0, a timer starts the sweeps for clients that have timed out.
//!
//! As in Redis, subscribers, monitors, Redis replicas and clients that wait for a reply never time
//! out. A client's idle time counts from its last input, or from the first sweep that found the
//! client idle, whichever is later. So a client that has waited long for a reply still gets its
//! whole timeout.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Now};
use flotilla_node_io::Io;
use flotilla_raft::Time;

use super::{Caller, Connections};
use crate::settings::Settings;

/// The interval between sweeps, microseconds. A sweep visits all clients, and `timeout` counts
/// whole seconds.
const SWEEP_MICROS: u64 = 500_000;
/// A trim frees a client's buffers after this long without input, microseconds. A busy client so
/// keeps its buffers. This time is unrelated to `timeout`.
const TRIM_AFTER_MICROS: u64 = 1_000_000;
/// The least interval between trims, microseconds.
const TRIM_INTERVAL_MICROS: u64 = 50_000;
/// One trim visits this many connections, so that it adds little to a turn. A busy node with 10,000
/// clients visits each in 2 s.
const TRIM_CONNECTIONS_MAX: usize = 256;

/// A descending visit from this id on begins with the newest client.
const ABOVE_ALL_IDS: ConnId = ConnId(u64::MAX);

/// The state of the sweeps and the trims.
#[derive(Debug, Default)]
pub(super) struct IdleClients {
    /// The time of the next sweep for timeouts; `None` without a timeout.
    sweep_at: Option<Time>,
    /// The start of each connection's idle time, as of the last sweep.
    idle_since: BTreeMap<ConnId, Time>,
    /// The client that was last checked for unused memory. The next trim goes on below this id,
    /// since new clients get higher ids and could keep an ascending round from ending. The first
    /// trim finds nobody below the default, and wraps around.
    last_trimmed: ConnId,
    /// The time of the last trim.
    trimmed_at: Time,
}

impl IdleClients {
    /// Creates the state of a node that started at `now`.
    pub(super) fn new(now: Time) -> Self {
        Self { trimmed_at: now, ..Self::default() }
    }

    /// The time of the next sweep.
    pub(super) fn deadline(&self) -> Time {
        self.sweep_at.unwrap_or(Time::NEVER)
    }
}

impl Connections {
    /// Starts the sweeps. The node calls this after each change of its settings, and for those of
    /// its start. Without a timeout, the first sweep stops the timer again.
    pub(crate) fn watch_timeouts(&mut self, now: Time) {
        self.idle.sweep_at.get_or_insert(now);
    }

    /// Frees the buffers of idle clients, a few connections at a time. Otherwise one burst would
    /// hold memory for the life of the connection.
    pub(crate) fn release_idle_buffers(&mut self, now: Now) {
        if now.time.since(self.idle.trimmed_at) < TRIM_INTERVAL_MICROS {
            return;
        }
        self.idle.trimmed_at = now.time;
        let reached =
            self.callers.visit_descending(self.idle.last_trimmed, TRIM_CONNECTIONS_MAX, |caller| {
                if now.time.since(caller.client.last_input_at()) >= TRIM_AFTER_MICROS {
                    caller.release_buffers();
                }
            });
        // After the oldest client, the next trim begins again with the newest.
        self.idle.last_trimmed = reached.unwrap_or(ABOVE_ALL_IDS);
    }

    /// Trims all clients at once, however recent their input, for `MEMORY PURGE`.
    pub(crate) fn release_all_buffers(&mut self) {
        self.callers.visit_descending(ABOVE_ALL_IDS, usize::MAX, Caller::release_buffers);
    }

    /// Sweeps if that is due, sets the timer again, and returns the connections that have timed
    /// out. The caller must close each: those that are no clients yet have left `io.links` already,
    /// so no later sweep finds them.
    pub(crate) fn timed_out(&mut self, io: &mut Io, settings: &Settings, now: Time) -> Vec<ConnId> {
        if self.idle.deadline() > now {
            return Vec::new();
        }
        // `settings/table.rs` limits `timeout` to the seconds from 0 to `i32::MAX`.
        let timeout_micros = settings.number("timeout").unsigned_abs() * 1_000_000;
        // Each sweep builds the map anew. So a client that has closed or has become busy drops out,
        // and nothing stays once the timeout is off.
        let before = std::mem::take(&mut self.idle.idle_since);
        if timeout_micros == 0 {
            self.idle.sweep_at = None;
            return Vec::new();
        }

        let found_idle_at = |conn: &ConnId| before.get(conn).copied().unwrap_or(now);
        let mut idle_since = BTreeMap::new();
        for (conn, caller) in self.callers.iter() {
            if may_time_out(caller) {
                idle_since.insert(*conn, found_idle_at(conn).max(caller.client.last_input_at()));
            }
        }
        // Peers connect to the node's plain port too, so only the first bytes make a connection
        // there a client. Such a connection must also time out without them. On the other ports,
        // each connection is a client at once.
        for conn in io.links.new_connections.keys() {
            idle_since.insert(*conn, found_idle_at(conn));
        }

        let is_over = |_: &ConnId, since: &mut Time| now.since(*since) > timeout_micros;
        let timed_out: Vec<ConnId> =
            idle_since.extract_if(.., is_over).map(|(conn, _)| conn).collect();
        self.idle.sweep_at = Some(now + SWEEP_MICROS);
        self.idle.idle_since = idle_since;
        timed_out
    }
}

/// Whether the setting `timeout` applies to a client now.
fn may_time_out(caller: &Caller) -> bool {
    // A started command, such as a blocked `BLPOP`, lacks its reply.
    if caller.client.pending() > 0 {
        return false;
    }
    // The node holds the client's next command back, as under `CLIENT PAUSE`.
    if caller.is_waiting() {
        return false;
    }
    // A subscriber, a monitor or a Redis replica may rightly send nothing.
    !caller.client.is_listening()
}
