//! `CLIENT PAUSE`: delays the start of commands from this node's clients.
//!
//! This file says which commands a pause delays. `dispatch.rs` asks before each command, and
//! `schedule.rs` wakes the clients when the pause ends. A pause concerns only this node, and
//! commands that have started go on. Nothing here reads a clock: a pause lasts until the node's
//! timer ends it.

use flotilla_kv::command::{ClientVerb, Flag, Local, Route, Spec};
use flotilla_raft::Time;

use super::Client;

/// The state of `CLIENT PAUSE`.
#[derive(Debug, Default)]
pub struct Pause {
    /// The end of the pause; `None` without a pause.
    until: Option<Time>,
    paused: Paused,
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
    /// Begins a pause. Overlapping pauses take the later end and the stricter mode.
    pub(super) fn begin(&mut self, until: Time, paused: Paused) {
        self.paused = self.paused.max(paused);
        self.until = self.until.max(Some(until));
    }

    /// Whether a pause is in force.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.until.is_some()
    }

    /// The end of the pause.
    pub(super) fn deadline(&self) -> Time {
        self.until.unwrap_or(Time::NEVER)
    }

    /// Whether a client's command must wait. The caller has checked [`Pause::is_on`].
    pub(super) fn delays(&self, client: &Client, spec: &Spec) -> bool {
        // A pause must not hold up the final dump of a node that stops.
        if client.is_dump_writer() {
            return false;
        }
        match self.paused {
            Paused::Writes => may_write(client, spec),
            Paused::Data => may_write(client, spec) || spec.has_keys() || spec.route == Route::Exec,
            Paused::All => spec.route != Route::Local(Local::Client(ClientVerb::Unpause)),
        }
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
