//! The bounds on costs, the findings of one part, and the findings that are known and accepted.

use super::meter::{Cost, Meter};
use super::scenes::is_listed;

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

impl Rule {
    /// The effect of breaking the rule, for the manual.
    fn breach(self) -> &'static str {
        match self {
            Self::Turn => "a turn above 50 ms",
            Self::Work => "uncounted work",
            Self::Growth => "time that grows with the data, unlike in Redis",
            Self::Memory => "memory above the margin",
            Self::Start => "a slow start",
        }
    }
}

/// Commands that may break some rules. In a flood, the manner stands for the command.
/// `cargo xtask update` copies them to `docs/limits.md`.
struct Exception {
    /// The scenes, in words for users.
    case: &'static str,
    scenes: &'static str,
    commands: &'static str,
    rules: &'static [Rule],
    reason: &'static str,
}

const EXCEPTIONS: &[Exception] = &[Exception {
    case: "many commands that each build a large value or reply, such as `SETRANGE` or `COPY`",
    scenes: "padding copies bitmaps replies unions",
    commands: "transaction script",
    rules: &[Rule::Memory, Rule::Turn, Rule::Work],
    reason: "a transaction or script is admitted whole, before its values and replies exist",
}];

/// The exceptions as the rows of a Markdown table: case, requests, broken rules and reason.
pub fn exception_rows() -> String {
    let code = |list: &str| {
        let names = list.split_whitespace().map(|name| format!("`{}`", name.replace('|', " ")));
        names.collect::<Vec<_>>().join(", ")
    };
    let row = |Exception { case, commands, rules, reason, .. }: &Exception| {
        let rules: Vec<_> = rules.iter().map(|rule| rule.breach()).collect();
        format!("| {case} | {} | {} | {reason} |\n", code(commands), rules.join("; "))
    };
    EXCEPTIONS.iter().map(row).collect::<Vec<_>>().concat()
}

/// A broken rule, with the figures.
pub(super) type Breach = (Rule, String);

/// Judges CPU times. All bounds stretch with the machine's slowness at that moment.
#[derive(Clone, Copy, Debug)]
pub(super) struct Judge {
    pub(super) meter: Meter,
    /// The factor by which a time may exceed its bound.
    pub(super) margin: f64,
}

impl Judge {
    pub(super) fn exceeds(self, nanos: u64, bound: u64) -> bool {
        let ratio = nanos as f64 / bound as f64 / self.margin;
        ratio > 1.0 && ratio > self.meter.slowness()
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

/// The findings in one scene.
#[derive(Debug)]
pub(super) struct Findings {
    scene: &'static str,
    cases: usize,
    lines: Vec<String>,
}

impl Findings {
    /// A rule is broken only if so many attempts in a row break it.
    const ATTEMPTS: usize = 3;

    pub(super) fn new(scene: &'static str) -> Self {
        Self { scene, cases: 0, lines: Vec::new() }
    }

    /// Runs a case, and records the rules that each attempt breaks.
    pub(super) fn check(
        &mut self,
        command: &str,
        case: &str,
        mut attempt: impl FnMut() -> Result<Vec<Breach>, String>,
    ) -> Result<(), String> {
        self.cases += 1;
        let mut attempt = || attempt().map_err(|reason| format!("{case}: {reason}"));
        let mut breaches = attempt()?;
        breaches.retain(|(rule, _)| excuse(self.scene, command, *rule).is_none());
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

/// The reason why a command may break a rule in a scene.
fn excuse(scene: &str, command: &str, rule: Rule) -> Option<&'static str> {
    let applies = |it: &&Exception| {
        it.rules.contains(&rule) && is_listed(it.scenes, scene) && is_listed(it.commands, command)
    };
    EXCEPTIONS.iter().find(applies).map(|exception| exception.reason)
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

    fn result_of(command: &str, rules: &[Rule]) -> Result<usize, String> {
        let mut findings = Findings::new("string");
        let mut rules = rules.iter();
        findings
            .check(command, "case", || Ok(vec![(*rules.next().expect("a rule"), "slow".into())]))?;
        findings.into_result()
    }

    #[test]
    fn only_a_breach_in_every_attempt_is_a_finding() {
        assert!(
            result_of("ttl", &[Rule::Turn; 3]).is_err_and(|it| it.contains("Turn: case: slow"))
        );
        assert_eq!(result_of("ttl", &[Rule::Turn, Rule::Turn, Rule::Work]), Ok(1));
    }

    #[test]
    fn long_replies_excuse_a_transactions_turn_but_no_uncounted_work() {
        let meter = Meter { cpu_nanos: || 0, live_bytes: || 0, take_peak_bytes: || 0 };
        let judge = Judge { meter, margin: 1.0 };
        let nanos = 200_000_000;
        let cost = Cost { longest_turn_nanos: nanos, worst_step_nanos: nanos, ..Cost::default() };
        let rules = |reply_bytes| -> Vec<Rule> {
            judge.transaction_steps(&cost, reply_bytes).iter().map(|(rule, _)| *rule).collect()
        };
        assert_eq!(rules(100 << 20), [Rule::Work]);
        assert_eq!(rules(10 << 20), [Rule::Turn, Rule::Work]);
    }

    #[test]
    fn exception_covers_only_its_commands() {
        assert_eq!(result_of("rename", &[Rule::Growth]), Ok(1));
        assert!(result_of("ttl", &[Rule::Growth; 3]).is_err());
    }
}
