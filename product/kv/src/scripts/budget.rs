//! The instructions that the long scripts of one call or `MULTI` share (P34).
//!
//! Replicas can't kill a script, since each would stop at another instruction. So a script in the
//! log gets a budget. If the script spends that budget, every replica undoes it, and the leader
//! runs a trial. The leader then logs a verdict, which grants all replicas enough instructions.
//! `machine/trial.rs` has these steps.

use flotilla_lua::Interrupt;

use super::{ScriptSetting, UNTRIED_INSTRUCTIONS_MAX};

/// The budget of the running group. The default is that of a group which has had no trial.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    /// The limit of a trial, or the instructions that its verdict grants.
    granted: Option<u64>,
    /// Set only for a run that no other replica repeats.
    pub(super) interrupt: Option<Interrupt>,
    /// The instructions that the scripts have run so far.
    pub(crate) spent: u64,
    /// Whether a script has stopped because this budget was spent.
    pub(crate) is_exhausted: bool,
    /// The reply of a script that has stopped at this limit or another one.
    pub(crate) error: Option<Vec<u8>>,
}

impl Budget {
    /// A budget of this many instructions.
    pub(crate) fn of(instructions: u64, interrupt: Option<Interrupt>) -> Self {
        Self { granted: Some(instructions), interrupt, ..Self::default() }
    }

    /// The limit of the group's next script.
    pub(super) fn left(&self, setting: &ScriptSetting<'_>) -> u64 {
        let limit = self.granted.or(setting.instructions_max).unwrap_or(UNTRIED_INSTRUCTIONS_MAX);
        limit.saturating_sub(self.spent)
    }
}
