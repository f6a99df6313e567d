//! `MONITOR`: reports the start of each command of this node's clients to the monitoring clients.
//!
//! The node formats a turn's lines once and sends them at the end of the turn. A monitor that does
//! not read is closed like any other client with too many unread replies.
//!
//! A monitor on the plain port also gets the lines of the other nodes (`control/watchers.rs`). The
//! lines have Redis's format, and show no password (`redacted_args`). They don't wait for the
//! monitor's outstanding replies.

use std::collections::BTreeSet;
use std::fmt::Write;

use flotilla_kv::Args;
use flotilla_kv::command::{Flag, Spec};
use flotilla_node_base::event::{ConnId, Now, PortKind};

use super::{Client, Connections};
use crate::stats::timing::redacted_args;

/// Longer arguments are truncated to this many bytes.
const SHOWN_MAX: usize = 4 << 10;

/// The monitoring clients and the lines not yet sent to them.
#[derive(Debug, Default)]
pub(super) struct Monitors {
    conns: BTreeSet<ConnId>,
    /// Whether another node has monitors.
    is_watched: bool,
    /// Whether the monitors or the profile may want each command. The first command that finds
    /// neither clears this, so the fast path has one check for both.
    pub(super) is_observed: bool,
    /// This turn's lines, as simple strings of RESP.
    lines: String,
}

impl Monitors {
    /// Whether any client of any node is monitoring.
    #[inline]
    pub(super) fn has_any(&self) -> bool {
        !self.conns.is_empty() || self.is_watched
    }

    /// Removes a client that has disconnected or stopped monitoring.
    pub(super) fn remove(&mut self, conn: ConnId) {
        self.conns.remove(&conn);
        if !self.has_any() {
            self.lines = String::new();
        }
    }

    /// Records the start of a command. As in Redis, admin commands are not shown.
    #[cold]
    pub(super) fn record(&mut self, client: &Client, spec: &Spec, args: Args<'_>, now: Now) {
        if !spec.has(Flag::Admin) {
            self.add_line(client.remote(), args, now);
        }
    }

    fn add_line(&mut self, remote: &str, args: Args<'_>, now: Now) {
        let seconds = now.wall_ms / 1_000;
        // Redis shows microseconds, but the node's time of day has only milliseconds.
        let micros = now.wall_ms % 1_000 * 1_000;
        let database = args.database();
        _ = write!(self.lines, "+{seconds}.{micros:06} [{database} {remote}]");
        for word in redacted_args(args) {
            self.lines.push(' ');
            quote(word, &mut self.lines);
        }
        self.lines.push_str("\r\n");
    }
}

/// Quotes an argument as Redis does. The result has no line break, which would end the simple
/// string.
fn quote(word: &[u8], out: &mut String) {
    out.push('"');
    for byte in word.iter().take(SHOWN_MAX) {
        match byte {
            b'\\' | b'"' => out.extend(['\\', *byte as char]),
            b'\n' => out.push_str("\\n"),
            b'\r' => out.push_str("\\r"),
            b'\t' => out.push_str("\\t"),
            b'\x07' => out.push_str("\\a"),
            b'\x08' => out.push_str("\\b"),
            b' '..=b'~' => out.push(*byte as char),
            _ => _ = write!(out, "\\x{byte:02x}"),
        }
    }
    if word.len() > SHOWN_MAX {
        _ = write!(out, "... ({} more bytes)", word.len() - SHOWN_MAX);
    }
    out.push('"');
}

impl Connections {
    /// Whether any client is monitoring.
    pub fn has_monitors(&self) -> bool {
        self.monitors.has_any()
    }

    /// Shows the monitors a transaction that starts: its queued commands, then `EXEC`.
    pub(crate) fn show_transaction(&mut self, conn: ConnId, now: Now) {
        if self.monitors.has_any()
            && let Some(caller) = self.callers.get(&conn)
        {
            let client = &caller.client;
            for queued in client.queued().unwrap_or_default() {
                self.monitors.record(client, queued.spec, queued.args.as_args(), now);
            }
            if let Some(exec) = client.timed_command().spec {
                self.monitors.record(client, exec, client.args(), now);
            }
        }
    }

    /// Shows the monitors a command of a script, once the script has ended.
    pub(crate) fn show_script_command(&mut self, args: Args<'_>, now: Now) {
        if self.monitors.has_any() {
            self.monitors.add_line("lua", args, now);
        }
    }

    /// Turns `MONITOR` mode on or off for a client.
    pub(crate) fn set_monitor(&mut self, conn: ConnId, is_monitor: bool) {
        if is_monitor {
            self.monitors.conns.insert(conn);
            self.observe_commands();
        } else {
            self.monitors.remove(conn);
        }
        if let Some(caller) = self.callers.get_mut(&conn) {
            caller.client.set_monitor(is_monitor);
        }
    }

    /// Sets whether the monitors of other nodes need this node's lines.
    pub(crate) fn set_watched(&mut self, is_watched: bool) {
        self.monitors.is_watched = is_watched;
        self.monitors.is_observed |= is_watched;
    }

    /// Shows each command to the monitors and to the profile, until both are off.
    pub(crate) fn observe_commands(&mut self) {
        self.monitors.is_observed = true;
    }

    /// This turn's lines so far.
    pub(crate) fn monitor_lines(&self) -> &str {
        &self.monitors.lines
    }

    /// The monitors that see the clients of all nodes.
    pub(crate) fn cluster_monitors(&self) -> Vec<ConnId> {
        let is_plain = |conn: &ConnId| {
            self.get(*conn).is_some_and(|caller| caller.client.port_kind() == PortKind::Plain)
        };
        self.monitors.conns.iter().copied().filter(is_plain).collect()
    }

    /// Sends another node's lines to those monitors. After a gap (`None`), closes them instead.
    pub(crate) fn show_lines_of_peer(&mut self, lines: Option<&str>) {
        for conn in self.cluster_monitors() {
            let Some(caller) = self.callers.get_mut(&conn) else { continue };
            match lines {
                Some(lines) => caller.client.push_lines(lines.as_bytes()),
                None => caller.stop(),
            }
            self.schedule.flush(conn);
        }
    }

    /// Sends this turn's lines to the monitors.
    pub(super) fn flush_monitors(&mut self) {
        if self.monitors.lines.is_empty() {
            return;
        }
        for conn in &self.monitors.conns {
            if let Some(caller) = self.callers.get_mut(conn) {
                caller.client.push_lines(self.monitors.lines.as_bytes());
                self.schedule.flush(*conn);
            }
        }
        self.monitors.lines.clear();
        self.monitors.lines.shrink_to(SHOWN_MAX);
    }
}
