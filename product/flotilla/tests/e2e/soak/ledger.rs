//! The clients' own account of what they have done, and the findings of a soak.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use flotilla_resp::Value;

use super::histories::Histories;
use super::session::{Outcome, Setback, claim, number};

/// So many findings are kept of each workload: one lost write spoils every later audit.
const FINDINGS_PER_WORKLOAD_MAX: usize = 3;
/// Strangers try the names of so many deleted users.
const DELETED_USERS_MAX: usize = 5;

/// The values that a field of the hash `counts` may have. Each field has one writer.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Bounds {
    /// The latest acknowledged value.
    pub(super) least: i64,
    /// The number of increments that were sent and not refused.
    pub(super) most: i64,
}

pub(super) type Counts = BTreeMap<&'static str, Bounds>;

/// The state that all threads of a soak share.
pub(super) struct Ledger {
    pub(super) histories: Histories,
    /// The latest users whose deletion is acknowledged, newest first.
    deleted_users: Mutex<Vec<String>>,
    began: Instant,
    counts: Mutex<Counts>,
    /// The number of successes of each workload and of injections of each fault.
    seen: Mutex<BTreeMap<String, u64>>,
    findings: Mutex<BTreeMap<String, Vec<String>>>,
}

impl Ledger {
    pub(super) fn new() -> Self {
        Self {
            histories: Histories::new(),
            deleted_users: Mutex::default(),
            began: Instant::now(),
            counts: Mutex::default(),
            seen: Mutex::default(),
            findings: Mutex::default(),
        }
    }

    /// Accounts for a call that increments a field of `counts` and returns its new value.
    pub(super) fn count(
        &self,
        field: &'static str,
        call: impl FnOnce() -> Outcome<Value>,
    ) -> Outcome {
        lock(&self.counts).entry(field).or_default().most += 1;
        let reply = call();
        let mut counts = lock(&self.counts);
        let Bounds { least, most } = counts.entry(field).or_default();
        *most -= i64::from(matches!(reply, Err(Setback::NotApplied(_))));
        let (value, before) = (number(&reply?)?, *least);
        *least = value;
        claim!(before < value, "an acknowledged write is lost: {value} follows {before}");
        claim!(value <= *most, "a write counts twice or was refused: {value} after {most} calls");
        Ok(())
    }

    pub(super) fn note_deletion(&self, user: &str) {
        let mut users = lock(&self.deleted_users);
        users.insert(0, user.to_owned());
        users.truncate(DELETED_USERS_MAX);
    }

    pub(super) fn saw(&self, name: &str) {
        *lock(&self.seen).entry(name.to_owned()).or_default() += 1;
    }

    /// Notes a broken promise. The soak goes on, and fails at its end.
    pub(super) fn report(&self, name: &str, text: &str) {
        let mut findings = lock(&self.findings);
        let findings = findings.entry(name.to_owned()).or_default();
        if findings.len() < FINDINGS_PER_WORKLOAD_MAX {
            findings.push(self.say(&format!("FAULT: {name}: {text}")));
        }
    }

    /// Prints a line with the time since the start, and returns that line.
    pub(super) fn say(&self, text: &str) -> String {
        let line = format!("{:7.1} s  {text}", self.began.elapsed().as_secs_f64());
        eprintln!("{line}");
        line
    }

    pub(super) fn counts(&self) -> Counts {
        lock(&self.counts).clone()
    }

    pub(super) fn deleted_users(&self) -> Vec<String> {
        lock(&self.deleted_users).clone()
    }

    pub(super) fn times_seen(&self, name: &str) -> u64 {
        lock(&self.seen).get(name).copied().unwrap_or(0)
    }

    pub(super) fn findings(&self) -> Vec<String> {
        lock(&self.findings).values().flatten().cloned().collect()
    }

    pub(super) fn summary(&self) -> String {
        let seen = lock(&self.seen);
        seen.iter().map(|(name, times)| format!("{name}: {times}")).collect::<Vec<_>>().join(", ")
    }
}

pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[test]
fn a_count_admits_unknown_outcomes_and_nothing_else() {
    let is_right = |outcomes: Vec<Outcome<Value>>| {
        let ledger = Ledger::new();
        let mut judged = outcomes.into_iter().map(|outcome| ledger.count("field", || outcome));
        !judged.any(|it| matches!(it, Err(Setback::Wrong(_))))
    };
    let value = |value| Ok(Value::Integer(value));
    let unknown = || Err(Setback::Unknown(String::new()));
    assert!(is_right(vec![value(1), unknown(), value(2), value(4)]));
    assert!(!is_right(vec![value(1), unknown(), value(1)]));
    assert!(!is_right(vec![value(1), unknown(), value(4)]));
    assert!(!is_right(vec![value(1), Err(Setback::NotApplied(String::new())), value(3)]));
}
