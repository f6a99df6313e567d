//! Runs scripts again with the input that their last run has lacked (P16).
//!
//! A script may need shards that its call has not locked, or call a command such as `INFO` that
//! only its client's node can answer. The results of such a run are discarded.
//!
//! Invariants: a restart follows an aborted attempt; each restart makes the call lock all shards,
//! or else counts towards a limit.
//!
//! The calls in a home shard (`home.rs`) and those on this node (`borrow`) both restart here.

use flotilla_kv::scripts::{ScriptNotes, Stop};
use flotilla_node_base::limits::RESTARTS_MAX;

use super::commands::ScriptInput;
use super::{Commands, Coordinator, CoordinatorEnv, Effect};

/// After this many restarts, `PUBLISH` to a further channel reports no receivers, and causes no
/// restart.
pub const RESTARTS_FOR_RECEIVERS: u32 = 3;

/// The error for a script that has used up its restarts on node-local commands.
pub const TOO_MANY_QUESTIONS: &[u8] = b"-ERR the script was not executed: it calls too \
    many different commands such as INFO, which only a node can answer; pass their results as \
    arguments\r\n";

/// Input that scripts need and do not have yet, and the other findings of a run.
#[derive(Debug, Default)]
pub(super) struct MissingInput {
    /// Whether a script needs further shards, as for `KEYS`.
    pub(super) needs_all_keys: bool,
    /// The limit that has stopped a script, with the error.
    pub(super) stop: Option<(Stop, Vec<u8>)>,
    /// The scripts' questions to this node, and their denials.
    pub(super) notes: ScriptNotes,
}

impl MissingInput {
    /// Whether the run has lacked nothing and has reached no limit, so that its results are valid.
    pub(super) fn is_empty(&self) -> bool {
        !self.needs_all_keys && self.stop.is_none() && self.notes.questions.is_empty()
    }

    /// The client's error, if another run would not help or is not allowed.
    fn final_error(&self, input: &ScriptInput) -> Option<&[u8]> {
        // A run on invented replies may reach a limit that the real run would not reach.
        let lacks_input = !self.notes.questions.is_empty();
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
        env: &mut CoordinatorEnv<'_>,
        mut commands: Commands,
        missing: MissingInput,
    ) {
        if missing.needs_all_keys {
            return self.begin_computation(env, Commands { is_exclusive: true, ..commands });
        }
        let input = &mut commands.scripts;
        input.restarts += 1;
        if let Some(error) = missing.final_error(input) {
            return env.fail(commands, error);
        }
        let questions = missing.notes.questions;
        if questions.is_empty() {
            self.begin_computation(env, Commands { is_sequential: true, ..commands });
        } else {
            let conn = commands.client.conn;
            env.effects.push(Effect::Ask { conn, questions, commands: Box::new(commands) });
        }
    }
}
