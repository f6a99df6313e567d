//! Counts a client's error replies until the node collects them, for `INFO commandstats` and
//! `INFO errorstats`.
//!
//! A connection can't reach the node's statistics when it replies. So it counts here, and each
//! flush moves the counts to `command_counts.rs`. An error usually counts twice: under its code,
//! and as a rejection or failure of its command. The list is short, so a linear search does.

use flotilla_kv::command::Spec;

/// Only this many bytes of an error are searched for its code.
const CODE_MAX: usize = 32;

/// The counter that an error increments.
#[derive(Clone, Debug)]
pub(crate) enum ErrorCounter {
    /// The command was rejected before it started: wrong arity, permissions or feature level.
    Rejected(&'static Spec),
    /// The command started and failed.
    Failed(&'static Spec),
    /// The error's code, such as `ERR`.
    Code(Vec<u8>),
}

/// A client's error counts.
#[derive(Debug, Default)]
pub(crate) struct Errors(Vec<(ErrorCounter, u64)>);

impl Errors {
    /// Whether any error was counted.
    #[inline]
    pub(crate) fn has_any(&self) -> bool {
        !self.0.is_empty()
    }

    /// Counts a command that was rejected before it started.
    #[cold]
    pub(crate) fn add_rejected(&mut self, spec: &'static Spec) {
        let is_same =
            |it: &ErrorCounter| matches!(it, ErrorCounter::Rejected(it) if std::ptr::eq(*it, spec));
        self.add(is_same, || ErrorCounter::Rejected(spec));
    }

    /// Counts a command that failed.
    #[cold]
    pub(crate) fn add_failed(&mut self, spec: &'static Spec) {
        let is_same =
            |it: &ErrorCounter| matches!(it, ErrorCounter::Failed(it) if std::ptr::eq(*it, spec));
        self.add(is_same, || ErrorCounter::Failed(spec));
    }

    /// Counts an error reply by its code, the word behind the `-`. As in Redis, an error without a
    /// space in its first bytes counts as `ERR`.
    #[cold]
    pub(crate) fn add_code(&mut self, reply: &[u8]) {
        let start = reply.get(1..reply.len().min(CODE_MAX)).unwrap_or_default();
        let end = start.iter().position(|byte| *byte == b' ');
        let code = end.and_then(|end| start.get(..end)).unwrap_or(b"ERR");
        let is_same = |it: &ErrorCounter| matches!(it, ErrorCounter::Code(it) if it == code);
        self.add(is_same, || ErrorCounter::Code(code.to_vec()));
    }

    /// Raises the counter that `is_same` accepts, or else adds a new one.
    fn add(&mut self, is_same: impl Fn(&ErrorCounter) -> bool, new: impl FnOnce() -> ErrorCounter) {
        match self.0.iter_mut().find(|(it, _)| is_same(it)) {
            Some((_, count)) => *count += 1,
            None => self.0.push((new(), 1)),
        }
    }
}

impl IntoIterator for Errors {
    type Item = (ErrorCounter, u64);
    type IntoIter = std::vec::IntoIter<(ErrorCounter, u64)>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}
