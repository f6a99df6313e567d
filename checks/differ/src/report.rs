//! Counts verdicts, and keeps examples of the unlisted differences.

use std::collections::BTreeMap;
use std::fmt;

use crate::{Case, Difference, Pair, Verdict, shrink};

/// A reply is shown up to this many characters.
const SHOWN_MAX: usize = 4000;

/// The results of many cases.
#[derive(Debug, Default)]
pub struct Report {
    examples_max: usize,
    /// By the command's name.
    commands: BTreeMap<String, Counts>,
    /// The uses of each rule, by its name.
    rules: BTreeMap<&'static str, usize>,
    kinds: BTreeMap<String, Kind>,
}

/// The number of commands with each verdict.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    identical: usize,
    adjusted: usize,
    excused: usize,
    unlisted: usize,
}

/// The unlisted differences of one kind.
#[derive(Debug, Default)]
struct Kind {
    count: usize,
    examples: Vec<Example>,
}

/// A case whose last command shows a difference.
#[derive(Debug)]
struct Example {
    origin: String,
    case: Case,
    difference: Difference,
}

impl Report {
    /// Starts a report that keeps up to `examples_max` examples of each kind.
    pub fn new(examples_max: usize) -> Self {
        Self { examples_max, ..Self::default() }
    }

    /// Adds the verdicts of a case. `origin` tells the reader how to get the case again.
    pub fn add(&mut self, origin: &str, case: &Case, verdicts: Vec<Verdict>) {
        for (position, verdict) in verdicts.into_iter().enumerate() {
            let counts = self.commands.entry(case.commands[position].name()).or_default();
            match verdict {
                Verdict::Identical => counts.identical += 1,
                Verdict::Adjusted(rules) => {
                    counts.adjusted += 1;
                    for rule in rules {
                        *self.rules.entry(rule.name).or_default() += 1;
                    }
                }
                Verdict::Excused(rule) => {
                    counts.excused += 1;
                    *self.rules.entry(rule.name).or_default() += 1;
                }
                Verdict::Unlisted(difference) => {
                    counts.unlisted += 1;
                    let kind = self.kinds.entry(difference.kind.clone()).or_default();
                    kind.count += 1;
                    // Differences within one case often have one cause.
                    let is_new = kind.examples.iter().all(|example| example.origin != origin);
                    if is_new && kind.examples.len() < self.examples_max {
                        let commands = case.commands[..=position].to_vec();
                        let case = Case { commands, ..*case };
                        kind.examples.push(Example { origin: origin.to_owned(), case, difference });
                    }
                }
            }
        }
    }

    /// Shrinks the examples whose kind contains `filter`, with up to `runs_max` runs for each, and
    /// drops the other examples.
    pub fn shrink(&mut self, pair: &mut Pair, filter: &str, runs_max: usize) -> anyhow::Result<()> {
        for (name, kind) in &mut self.kinds {
            if !name.contains(filter) {
                kind.examples.clear();
            }
            for example in &mut kind.examples {
                let mut compare = |case: &Case| pair.compare(case);
                shrink(&mut example.case, &mut example.difference, runs_max, &mut compare)?;
            }
        }
        Ok(())
    }

    /// The number of commands that got a verdict.
    pub fn commands(&self) -> usize {
        self.commands.values().map(|counts| counts.total()).sum()
    }

    /// The number of commands whose replies a rule excused from comparison.
    pub fn excused(&self) -> usize {
        self.commands.values().map(|counts| counts.excused).sum()
    }

    /// Whether every difference is listed.
    pub fn is_clean(&self) -> bool {
        self.kinds.is_empty()
    }
}

impl Counts {
    fn total(self) -> usize {
        self.identical + self.adjusted + self.excused + self.unlisted
    }

    fn write_row(self, name: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{name:<16}{:>9}", self.total())?;
        for count in [self.identical, self.adjusted, self.excused] {
            write!(f, "{:>9.1}%", 100.0 * count as f64 / self.total().max(1) as f64)?;
        }
        writeln!(f, "{:>10}", self.unlisted)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, kind) in &self.kinds {
            writeln!(f, "## {} x {name}", kind.count)?;
            for Example { origin, case, difference } in &kind.examples {
                write!(f, "# {origin}\n{case}")?;
                writeln!(f, "#   ours: {:.SHOWN_MAX$}", difference.ours)?;
                writeln!(f, "# theirs: {:.SHOWN_MAX$}\n", difference.theirs)?;
            }
        }
        writeln!(f, "\nlisted differences:")?;
        for (name, count) in &self.rules {
            writeln!(f, "{count:>9}  {name}")?;
        }
        writeln!(f, "\n{:<16} commands identical  adjusted   excused  unlisted", "")?;
        let mut all = Counts::default();
        for (name, counts) in &self.commands {
            counts.write_row(name, f)?;
            all.identical += counts.identical;
            all.adjusted += counts.adjusted;
            all.excused += counts.excused;
            all.unlisted += counts.unlisted;
        }
        all.write_row("all", f)
    }
}
