//! `SAVE` and `BGSAVE`, and the state that `LASTSAVE` and `INFO` report.
//!
//! A backup script asks for a dump, waits for its completion, and copies the file. So a node
//! reports only saves of its own process that are on disk.
//!
//! This file only checks the command. `saves.rs` runs the save, which writes an RDB file of the
//! whole cluster. The log has every acknowledged write anyway, so no start needs that file.

use flotilla_resp::encode;

use super::{Change, View, syntax_error};
use crate::connection::Client;

/// The outcome of a node's saves since its start.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SaveStatus {
    /// Whether a save runs. A node runs at most one.
    pub(crate) is_running: bool,
    /// Whether the last save that has ended has failed.
    pub(crate) has_last_failed: bool,
    /// The number of saves that have succeeded.
    pub(crate) successes: u64,
    /// The Unix time of the last success; as in Redis, that of the start before the first one.
    pub(crate) last_success_seconds: u64,
}

/// The time at which the client of a save gets its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SaveReply {
    /// `BGSAVE`.
    AtStart,
    /// `SAVE`.
    AtEnd,
}

/// `SAVE` and `BGSAVE [SCHEDULE]`. Writes only an error; otherwise the returned change brings the
/// reply.
pub(super) fn start(
    client: &Client,
    reply: SaveReply,
    view: &dyn View,
    out: &mut Vec<u8>,
) -> Change {
    let args = client.args();
    if args.len() > 2 || args.get(1).is_some_and(|word| !word.eq_ignore_ascii_case(b"schedule")) {
        syntax_error(out);
        return Change::default();
    }
    // The running save may lack this client's last writes, so it can't stand in for a new one.
    if view.save_status().is_running {
        encode::error(out, "ERR Background save already in progress");
        return Change::default();
    }
    Change { save: Some(reply), ..Change::default() }
}
