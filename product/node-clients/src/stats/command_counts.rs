//! Calls and processing time per command, for `INFO commandstats`.
//!
//! A turn processes many commands together, so its time is divided among the commands received in
//! that turn. Counting runs for every request and must be nearly free.
//!
//! So a run of the same command only raises one counter. The run moves to its command's
//! `turn_calls` when another command arrives, and from there to `calls` at the end of the turn. A
//! reader in the middle of a turn must add all three.

use std::collections::BTreeMap;

use flotilla_kv::command::{Spec, by_full_name};
use flotilla_kv::scripts::ScriptCalls;

use super::errors::{ErrorCounter, Errors};

/// The statistics of all commands received.
#[derive(Debug, Default)]
pub struct CommandCounts {
    /// In the order of first use.
    counts: Vec<CommandCount>,
    /// The last command received.
    last: Option<&'static Spec>,
    /// The length of the current run of `last` in this turn; not yet included in `counts`.
    run_len: u64,
    /// The number of commands before that run.
    total_before_run: u64,
    /// The number of commands among `total_before_run` that arrived in the current turn.
    turn_calls: u64,
    /// The number of error replies by code.
    codes: BTreeMap<Vec<u8>, u64>,
    /// The total number of error replies.
    errors: u64,
    /// Whether a code has found no room, and whether the node has warned of that.
    has_dropped_code: bool,
    has_warned: bool,
}

/// The most error codes counted separately, since scripts can invent codes.
const CODES_MAX: usize = 128;
/// The codes of the node's own errors, which are counted beyond [`CODES_MAX`].
const OWN_CODES: &str = "ABORTED ASK BUSY BUSYGROUP BUSYKEY CLUSTERDOWN CROSSSLOT DENIED ERR \
    EXECABORT INVALIDOBJ IOERR LOADING LOST MISCONF MOVED NOAUTH NOGROUP NOMASTERLINK NOPERM \
    NOPROTO NOREADER NOREPLICAS NOSCRIPT NOTBUSY OOM READONLY TRYAGAIN UNAVAILABLE UNBLOCKED \
    UNCERTAIN UNKILLABLE WRONGPASS WRONGTYPE";

/// The statistics of one command.
#[derive(Clone, Copy, Debug)]
pub struct CommandCount {
    /// The command's entry in the command table.
    pub spec: &'static Spec,
    /// The number of calls.
    pub calls: u64,
    /// The event loop's time spent on the command, microseconds.
    pub micros: u64,
    /// Rejections for wrong arity, permissions or feature level; these do not count as calls.
    pub rejected: u64,
    /// The number of calls answered with an error.
    pub failed: u64,
    /// The number of calls in the current turn.
    turn_calls: u64,
}

impl CommandCounts {
    /// Counts a received command.
    #[inline]
    pub(crate) fn count(&mut self, spec: &'static Spec) {
        if self.last.is_none_or(|last| !std::ptr::eq(last, spec)) {
            self.end_run();
            self.last = Some(spec);
        }
        self.run_len += 1;
    }

    /// Adds the current run to `counts`.
    #[inline(never)]
    fn end_run(&mut self) {
        let run_len = std::mem::take(&mut self.run_len);
        if run_len > 0
            && let Some(spec) = self.last
        {
            self.of(spec).turn_calls += run_len;
            self.total_before_run += run_len;
            self.turn_calls += run_len;
        }
    }

    /// The statistics of a command, created on first use.
    #[expect(clippy::indexing_slicing, reason = "the element has just been found or added")]
    fn of(&mut self, spec: &'static Spec) -> &mut CommandCount {
        let known = self.counts.iter().position(|count| std::ptr::eq(count.spec, spec));
        let at = known.unwrap_or_else(|| {
            self.counts.push(CommandCount::new(spec));
            self.counts.len() - 1
        });
        &mut self.counts[at]
    }

    /// Divides a turn's duration among its commands.
    #[inline]
    pub(crate) fn end_turn(&mut self, micros: u64) {
        // Each counted command leaves a run, so this holds in every turn with commands.
        if self.run_len > 0 {
            self.distribute_time(micros);
        }
    }

    fn distribute_time(&mut self, micros: u64) {
        self.end_run();
        let all = std::mem::take(&mut self.turn_calls);
        for count in self.counts.iter_mut().filter(|count| count.turn_calls > 0) {
            let turn_calls = std::mem::take(&mut count.turn_calls);
            count.calls += turn_calls;
            count.micros += micros * turn_calls / all;
        }
    }

    /// Adds a connection's error counts.
    pub(crate) fn add_errors(&mut self, errors: Errors) {
        for (counted, count) in errors {
            match counted {
                ErrorCounter::Rejected(spec) => self.of(spec).rejected += count,
                ErrorCounter::Failed(spec) => self.of(spec).failed += count,
                ErrorCounter::Code(code) => self.add_code(code, count),
            }
        }
    }

    /// Adds the commands that scripts have called. Their time counts for the scripts.
    /// Passes each command that has run to `on_call`.
    pub(crate) fn add_calls_of_scripts(
        &mut self,
        calls: &ScriptCalls,
        mut on_call: impl FnMut(&'static Spec),
    ) {
        for called in &calls.counts {
            let Some(spec) = by_full_name(called.name.as_bytes()) else { continue };
            let count = self.of(spec);
            count.calls += u64::from(called.calls);
            count.rejected += u64::from(called.rejected);
            count.failed += u64::from(called.failed);
            self.total_before_run += u64::from(called.calls);
            if called.calls > 0 {
                on_call(spec);
            }
        }
        for (code, count) in &calls.errors {
            self.add_code(code.clone(), u64::from(*count));
        }
    }

    /// Counts error replies. Beyond `CODES_MAX` codes, a script's new one counts only in the total.
    fn add_code(&mut self, code: Vec<u8>, count: u64) {
        self.errors += count;
        let is_own = || OWN_CODES.split(' ').any(|own| own.as_bytes() == code);
        if self.codes.len() < CODES_MAX || self.codes.contains_key(&code) || is_own() {
            *self.codes.entry(code).or_default() += count;
        } else {
            self.has_dropped_code = true;
        }
    }

    /// Returns the warning that a code was not counted, once.
    #[inline]
    pub(crate) fn take_warning(&mut self) -> Option<String> {
        (self.has_dropped_code && !std::mem::replace(&mut self.has_warned, true)).then(|| {
            format!(
                "scripts have returned over {CODES_MAX} error codes, and INFO errorstats omits \
                 their further ones until CONFIG RESETSTAT; begin such errors with a fixed word"
            )
        })
    }

    /// The total number of error replies.
    pub(crate) fn errors(&self) -> u64 {
        self.errors
    }

    /// The number of error replies by code.
    pub fn errors_by_code(&self) -> &BTreeMap<Vec<u8>, u64> {
        &self.codes
    }

    /// The total number of commands received.
    pub fn total(&self) -> u64 {
        self.total_before_run + self.run_len
    }

    /// The statistics of each command, sorted by name.
    pub fn by_name(&self) -> Vec<CommandCount> {
        let mut counts = self.counts.clone();
        if let Some(spec) = self.last
            && !counts.iter().any(|count| std::ptr::eq(count.spec, spec))
        {
            counts.push(CommandCount::new(spec));
        }
        for count in &mut counts {
            let is_last = self.last.is_some_and(|last| std::ptr::eq(last, count.spec));
            count.calls += count.turn_calls + if is_last { self.run_len } else { 0 };
        }
        counts.sort_unstable_by_key(|count| count.spec.name);
        counts
    }
}

impl CommandCount {
    /// The statistics of an unused command.
    fn new(spec: &'static Spec) -> Self {
        Self { spec, calls: 0, micros: 0, rejected: 0, failed: 0, turn_calls: 0 }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_kv::command::find;

    use super::*;

    #[test]
    fn the_time_of_a_turn_is_shared_by_what_came_in_it() {
        let mut counts = CommandCounts::default();
        let spec = |name: &str| find(name.as_bytes()).expect("a known command");
        let seen = |counts: &CommandCounts| -> Vec<(&str, u64, u64)> {
            counts.by_name().iter().map(|it| (it.spec.name, it.calls, it.micros)).collect()
        };
        counts.end_turn(1_000);
        for name in ["set", "set", "get", "set"] {
            counts.count(spec(name));
        }
        assert_eq!(seen(&counts), [("get", 1, 0), ("set", 3, 0)]);
        counts.end_turn(100);
        counts.count(spec("get"));
        counts.end_turn(7);
        counts.end_turn(1_000);
        assert_eq!(seen(&counts), [("get", 2, 32), ("set", 3, 75)]);
        assert_eq!(counts.total(), 5);
    }
}
