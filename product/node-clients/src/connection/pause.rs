//! `CLIENT PAUSE`: delays the start of commands from this node's clients.
//!
//! This file says which commands a pause delays. `dispatch.rs` asks before each command, and
//! `schedule.rs` wakes the clients when the pause ends. Commands that have started go on. Nothing
//! here reads a clock: a pause lasts until the node's timer ends it.

use std::ops::Range;

use flotilla_kv::command::{ClientVerb, Flag, Local, Route, Spec};
use flotilla_raft::Time;

use super::Client;

/// The state of `CLIENT PAUSE`.
#[derive(Debug, Default)]
pub struct Pause {
    /// The pause of only this node.
    pub(super) of_node: Option<PauseSpan>,
    /// The pause of the whole cluster (`control/pause.rs`).
    pub(super) of_cluster: Option<PauseSpan>,
}

/// One pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PauseSpan {
    pub(crate) until: Time,
    pub(crate) paused: Paused,
}

impl PauseSpan {
    /// Joins a pause with an overlapping one: the later end and the stricter mode count.
    pub(crate) fn joined_with(self, earlier: Option<Self>) -> Self {
        let Some(earlier) = earlier else { return self };
        Self { until: self.until.max(earlier.until), paused: self.paused.max(earlier.paused) }
    }
}

/// The commands that a pause delays; each kind includes those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Paused {
    /// The commands that may write or publish: `CLIENT PAUSE WRITE`.
    #[default]
    Writes,
    /// All commands that may lock keys. The driver asks for this kind, so that a backup finds no
    /// transaction under way.
    Data,
    /// All commands but `CLIENT UNPAUSE`: `CLIENT PAUSE ALL`.
    All,
}

impl Pause {
    /// Whether a pause is in force.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.of_node.is_some() || self.of_cluster.is_some()
    }

    /// The next end of a pause.
    pub(super) fn deadline(&self) -> Time {
        self.spans().map(|span| span.until).min().unwrap_or(Time::NEVER)
    }

    /// Whether a client's command must wait.
    pub(super) fn delays(&self, client: &Client, spec: &Spec) -> bool {
        // A pause must not hold up the final dump of a node that stops.
        if client.is_dump_writer() {
            return false;
        }
        // The command has begun on all nodes, and may be the cause of this pause.
        if client.control_progress().is_some() {
            return false;
        }
        let Some(paused) = self.spans().map(|span| span.paused).max() else { return false };
        match paused {
            Paused::Writes => may_write(client, spec),
            Paused::Data => may_write(client, spec) || spec.has_keys() || spec.route == Route::Exec,
            Paused::All => spec.route != Route::Local(Local::Client(ClientVerb::Unpause)),
        }
    }

    fn spans(&self) -> impl Iterator<Item = PauseSpan> {
        self.of_node.into_iter().chain(self.of_cluster)
    }
}

impl Client {
    /// The reply slots of the commands that have started, and whose replies can't leave yet.
    pub(crate) fn started_commands(&self) -> Range<u64> {
        self.replies.open_reply_slots()
    }
}

/// Whether a command may write or publish. Only the `_RO` variants of a script count as reads, and
/// `EXEC` counts by its queued commands.
pub(super) fn may_write(client: &Client, spec: &Spec) -> bool {
    match spec.route {
        Route::Script(_) => !spec.has(Flag::ReadOnly),
        Route::Publish(_) => true,
        Route::Exec => {
            client.queued().unwrap_or_default().iter().any(|queued| may_write(client, queued.spec))
        }
        _ => spec.is_write(),
    }
}
