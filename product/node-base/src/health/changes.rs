//! Finds the changes of the cluster's health that belong in the operator's log.
//!
//! `node/health_checks.rs` passes in this node's assessment once a period (`monitor.rs`). The log
//! gets a line when the assessment has changed and settled, so an ordinary election leaves no
//! alarm. An assessment that never settles is logged too, at a limited rate.

use super::{Health, joined};

/// An assessment has settled after this many periods, which is longer than an election.
const STEADY_PERIODS: u32 = 3;
/// An assessment that keeps changing is logged after this many periods.
const UNLOGGED_PERIODS_MAX: u32 = 10;

/// The last assessments, without their evidence.
#[derive(Debug, Default)]
pub struct Changes {
    /// The assessment of the last line.
    logged: String,
    /// The assessment of the last period.
    last: String,
    /// The periods in a row in which the assessment was `last`.
    steady_periods: u32,
    /// The periods in a row in which the assessment differed from `logged`.
    unlogged_periods: u32,
}

impl Changes {
    /// Records the assessment of a period. Returns a line for the log if one is due.
    pub fn line_for(&mut self, health: &Health) -> Option<String> {
        let tolerance = match &health.tolerance {
            Some(tolerance) => tolerance.lines.join("; "),
            None => Health::UNKNOWN_TOLERANCE.to_owned(),
        };
        // The summary omits the measured times, which differ in every period.
        let assessment = format!("{}; {tolerance}", health.summary());
        self.steady_periods = if assessment == self.last { self.steady_periods + 1 } else { 1 };
        self.unlogged_periods =
            if assessment == self.logged { 0 } else { self.unlogged_periods + 1 };
        self.last = assessment;
        let has_settled = self.steady_periods == STEADY_PERIODS && self.unlogged_periods > 0;
        let is_overdue = self.unlogged_periods >= UNLOGGED_PERIODS_MAX;
        if !has_settled && !is_overdue {
            return None;
        }
        self.logged.clone_from(&self.last);
        self.unlogged_periods = 0;
        if health.findings.is_empty() {
            return Some(format!("health: {}", self.last));
        }
        let findings = joined(health.findings.iter().map(|finding| &finding.text), "; ");
        Some(format!("health: {}: {findings}; {tolerance}", health.state.name()))
    }
}
