//! Runs scripts again with the input that their last run has lacked (P16).
//!
//! A script may use a key that `KEYS` does not name, query the whole keyspace, or call a command
//! such as `INFO` that only its client's node can answer. The run then goes on with invented
//! replies, to find as much of the missing input as possible, and its results are discarded.
//!
//! Invariants: a restart follows an aborted attempt; each restart makes the call exclusive, or else
//! counts towards a limit.
//!
//! An *exclusive* call locks all shards, and so lacks no key. The calls in a home shard (`home.rs`)
//! and those on this node (`borrow`) both restart here.

use std::collections::BTreeSet;

use flotilla_kv::scripts::{ScriptNotes, Stop};

use super::commands::ScriptInput;
use super::{Commands, Coordinator, CoordinatorIo, Effect};
use crate::limits::RESTARTS_MAX;

/// A script that has lacked keys this often locks all shards.
pub(super) const EXTENSIONS_MAX: u32 = 6;

/// After this many restarts, `PUBLISH` to a further channel reports no receivers, and causes no
/// restart.
pub(crate) const RESTARTS_FOR_RECEIVERS: u32 = 3;

/// The error for a script that has used up its restarts on node-local commands.
pub(crate) const TOO_MANY_QUESTIONS: &[u8] = b"-ERR the script was not executed: it calls too \
    many different commands such as INFO, which only a node can answer; pass their results as \
    arguments\r\n";

/// Input that scripts need and do not have yet, and the other findings of a run.
#[derive(Debug, Default)]
pub(super) struct MissingInput {
    /// Keys that were not borrowed, with their databases.
    pub(super) keys: BTreeSet<(u8, Vec<u8>)>,
    /// Whether a script used a whole-keyspace command, such as `KEYS`.
    pub(super) needs_all_keys: bool,
    /// The limit that has stopped a script, with the error.
    pub(super) stop: Option<(Stop, Vec<u8>)>,
    /// The scripts' questions to this node, and their denials.
    pub(super) notes: ScriptNotes,
}

impl MissingInput {
    /// Whether the run has lacked nothing and has reached no limit, so that its results are valid.
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty()
            && !self.needs_all_keys
            && self.stop.is_none()
            && self.notes.questions.is_empty()
    }

    /// Whether the commands should lock all shards, after this many restarts.
    fn needs_all_shards(&self, restarts: u32) -> bool {
        // A script that follows a chain of keys would restart for each key.
        let keeps_finding_keys = !self.keys.is_empty() && restarts >= EXTENSIONS_MAX;
        self.needs_all_keys || keeps_finding_keys
    }

    /// The client's error, if another run would not help or is not allowed.
    fn final_error(&self, input: &ScriptInput) -> Option<&[u8]> {
        // A run on invented replies may reach a limit that the real run would not reach.
        let lacks_input = !self.keys.is_empty() || !self.notes.questions.is_empty();
        if !lacks_input && let Some((_, error)) = &self.stop {
            return Some(error);
        }
        (input.restarts > RESTARTS_MAX).then_some(TOO_MANY_QUESTIONS)
    }
}

impl Coordinator {
    /// Fetches the input that a run has lacked, and begins the commands again. A run that lacked
    /// nothing was stopped at a limit, and fails.
    pub(super) fn restart(
        &mut self,
        io: &mut CoordinatorIo<'_>,
        mut commands: Commands,
        missing: MissingInput,
    ) {
        let input = &mut commands.scripts;
        input.extra_keys.extend(missing.keys.iter().cloned());
        if missing.needs_all_shards(input.restarts) {
            return self.begin_computation(io, Commands { is_exclusive: true, ..commands });
        }
        input.restarts += 1;
        if let Some(error) = missing.final_error(input) {
            return io.fail(commands, error);
        }
        let questions = missing.notes.questions;
        if questions.is_empty() {
            self.begin_computation(io, Commands { is_sequential: true, ..commands });
        } else {
            let conn = commands.client.conn;
            io.effects.push(Effect::Ask { conn, questions, commands: Box::new(commands) });
        }
    }
}
