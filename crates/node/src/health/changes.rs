//! Finds the changes of the assessment that belong in the log.

use super::{Health, joined};

/// A assessment is logged once it has held for this many periods, which an election does not last.
const STEADY_PERIODS: u32 = 3;
/// A assessment that keeps changing is logged after this many periods.
const UNLOGGED_PERIODS_MAX: u32 = 10;

/// The last assessments, without their evidence.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    logged: String,
    last: String,
    steady_periods: u32,
    unlogged_periods: u32,
}

impl Changes {
    /// Records the assessment of a period. Returns a line for the log if one is due.
    pub(crate) fn line_for(&mut self, health: &Health) -> Option<String> {
        let tolerance = match &health.tolerance {
            Some(tolerance) => tolerance.lines.join("; "),
            None => Health::UNKNOWN_TOLERANCE.to_owned(),
        };
        let assessment = format!("{}; {tolerance}", health.summary());
        self.steady_periods = if assessment == self.last { self.steady_periods + 1 } else { 1 };
        self.unlogged_periods =
            if assessment == self.logged { 0 } else { self.unlogged_periods + 1 };
        self.last = assessment;
        let is_due = self.steady_periods == STEADY_PERIODS && self.unlogged_periods > 0;
        if !is_due && self.unlogged_periods < UNLOGGED_PERIODS_MAX {
            return None;
        }
        self.logged.clone_from(&self.last);
        self.unlogged_periods = 0;
        if health.findings.is_empty() {
            return Some(format!("health: {}", self.last));
        }
        let findings = joined(health.findings.iter().map(|it| &it.text), "; ");
        Some(format!("health: {}: {findings}; {tolerance}", health.state.name()))
    }
}
