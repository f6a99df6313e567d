//! The bounds on costs, and the findings of one part.

use super::meter::{Cost, Meter};

/// The memory limit of the node.
pub(super) const LIMIT_BYTES: i64 = 32 << 20;
/// The margin that the manual gives to a small limit.
const MARGIN_BYTES: i64 = 64 << 20;
/// The memory that may go unexplained, such as that of interpreters.
pub(super) const SLACK_BYTES: i64 = 4 << 20;
/// The count leaves out the heads of the slots' tables, which the node measures as overhead.
const SLOT_HEADS_BYTES: i64 = 4 << 20;
/// The promised time of a turn.
const TURN_NANOS_MAX: u64 = 50_000_000;
/// A transaction's turn may take this much longer for each byte of its replies. The replies of one
/// state become one array in one turn, and pass about five buffers of fresh memory on their way.
const TRANSACTION_BYTE_NANOS: u64 = 2;
/// The time of one turn or job that may go uncounted.
const UNCOUNTED_NANOS_MAX: u64 = 5_000_000;
/// A start may take this long beyond twice the load of its data.
const REPLAY_NANOS_MAX: u64 = 2_000_000_000;

/// The rule that a finding breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rule {
    /// No turn takes longer than promised.
    Turn,
    /// The counted work explains the time of each turn and job.
    Work,
    /// A command's time grows with the scene only if it does in Redis.
    Growth,
    /// The node's count explains its memory, the peak stays in the margin, and memory returns.
    Memory,
    /// A start takes at most twice the load of the data, and a fixed time.
    Start,
}

/// A broken rule, with the figures.
pub(super) type Breach = (Rule, String);

/// The bounds on CPU times, which stretch with the time of a reference work at that moment.
impl Meter {
    pub(super) fn exceeds(self, nanos: u64, bound: u64) -> bool {
        nanos > bound && nanos as f64 / bound as f64 > self.slowness()
    }

    /// Checks the longest turn, and the counted work.
    pub(super) fn steps(self, cost: &Cost) -> Vec<Breach> {
        self.steps_within(cost, TURN_NANOS_MAX)
    }

    /// The same for a transaction, whose many long replies may prolong a turn (`guarantees.md`).
    pub(super) fn transaction_steps(self, cost: &Cost, reply_bytes: usize) -> Vec<Breach> {
        self.steps_within(cost, TURN_NANOS_MAX + reply_bytes as u64 * TRANSACTION_BYTE_NANOS)
    }

    fn steps_within(self, cost: &Cost, turn_nanos_max: u64) -> Vec<Breach> {
        let mut breaches = Vec::new();
        if self.exceeds(cost.longest_turn_nanos, turn_nanos_max) {
            breaches
                .push((Rule::Turn, format!("a turn takes {}", millis(cost.longest_turn_nanos))));
        }
        if self.exceeds(cost.worst_step_nanos, cost.explained_nanos + UNCOUNTED_NANOS_MAX) {
            let step = millis(cost.worst_step_nanos);
            let explained = millis(cost.explained_nanos);
            let text = format!("a step takes {step}, of which its work explains {explained}");
            breaches.push((Rule::Work, text));
        }
        breaches
    }

    /// Checks a start, given the time in which clients have written the data once.
    pub(super) fn start(self, cost: &Cost, load_nanos: u64) -> Vec<Breach> {
        let mut breaches = self.steps(cost);
        if self.exceeds(cost.cpu_nanos, 2 * load_nanos + REPLAY_NANOS_MAX) {
            breaches.push((Rule::Start, format!("the start takes {}", millis(cost.cpu_nanos))));
        }
        breaches
    }
}

/// Checks that the memory has stayed within the limit and its margin.
pub(super) fn check_peak(what: &str, cost: &Cost) -> Option<Breach> {
    let peak = mebibytes(cost.peak_bytes);
    let text = format!("{what} {peak} at a limit of {}", mebibytes(LIMIT_BYTES));
    (cost.peak_bytes > LIMIT_BYTES + MARGIN_BYTES).then_some((Rule::Memory, text))
}

/// Checks that the node's own count explains the memory of its data.
pub(super) fn check_count(data_bytes: i64, counted_bytes: i64) -> Option<Breach> {
    let explained = counted_bytes * 3 / 2 + SLOT_HEADS_BYTES + SLACK_BYTES;
    let text = format!("{} count as {}", mebibytes(data_bytes), mebibytes(counted_bytes));
    (data_bytes > explained).then_some((Rule::Memory, text))
}

/// Checks that deleted data has returned its memory.
pub(super) fn check_return(data_bytes: i64, left_bytes: i64) -> Option<Breach> {
    let text = format!("{} of {} stay", mebibytes(left_bytes), mebibytes(data_bytes));
    (left_bytes > data_bytes / 4 + SLACK_BYTES).then_some((Rule::Memory, text))
}

/// The findings of one part.
#[derive(Debug, Default)]
pub(super) struct Findings {
    cases: usize,
    lines: Vec<String>,
}

impl Findings {
    /// A rule is broken only if so many attempts in a row break it.
    const ATTEMPTS: usize = 3;

    /// Runs a case, and records the rules that each attempt breaks.
    pub(super) fn check(
        &mut self,
        case: &str,
        mut attempt: impl FnMut() -> Result<Vec<Breach>, String>,
    ) -> Result<(), String> {
        self.cases += 1;
        let mut attempt = || attempt().map_err(|reason| format!("{case}: {reason}"));
        let mut breaches = attempt()?;
        for _ in 1..Self::ATTEMPTS {
            if !breaches.is_empty() {
                let again = attempt()?;
                breaches.retain(|(rule, _)| again.iter().any(|(other, _)| other == rule));
            }
        }
        self.lines.extend(breaches.iter().map(|(rule, text)| format!("{rule:?}: {case}: {text}")));
        Ok(())
    }

    /// The number of cases, or all findings.
    pub(super) fn into_result(self) -> Result<usize, String> {
        if self.lines.is_empty() {
            return Ok(self.cases);
        }
        Err(format!("{} findings\n    {}", self.lines.len(), self.lines.join("\n    ")))
    }
}

pub(super) fn millis(nanos: u64) -> String {
    format!("{:.2} ms", nanos as f64 / 1e6)
}

pub(super) fn mebibytes(bytes: i64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result_of(rules: &[Rule]) -> Result<usize, String> {
        let mut findings = Findings::default();
        let mut rules = rules.iter();
        findings.check("case", || Ok(vec![(*rules.next().expect("a rule"), "slow".into())]))?;
        findings.into_result()
    }

    #[test]
    fn only_a_breach_in_every_attempt_is_a_finding() {
        assert!(result_of(&[Rule::Turn; 3]).is_err_and(|it| it.contains("Turn: case: slow")));
        assert_eq!(result_of(&[Rule::Turn, Rule::Turn, Rule::Work]), Ok(1));
    }

    #[test]
    fn long_replies_excuse_a_transactions_turn_but_no_uncounted_work() {
        let meter = Meter { cpu_nanos: || 0, live_bytes: || 0, take_peak_bytes: || 0 };
        let nanos = 200_000_000;
        let cost = Cost { longest_turn_nanos: nanos, worst_step_nanos: nanos, ..Cost::default() };
        let rules = |reply_bytes| -> Vec<Rule> {
            meter.transaction_steps(&cost, reply_bytes).iter().map(|(rule, _)| *rule).collect()
        };
        assert_eq!(rules(100 << 20), [Rule::Work]);
        assert_eq!(rules(10 << 20), [Rule::Turn, Rule::Work]);
    }
}
