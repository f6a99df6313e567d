//! Counts and limits the work of commands (P15).
//!
//! A command that would exceed a limit fails before it changes anything. A host may first try a
//! read under lower limits ([`try_within`]), and repeat the read off its event loop if they are too
//! low. Commands from the log always run under the full limits, so all replicas agree.

use std::cell::Cell;

use super::MAX_REPLY_BYTES;
use super::failure::Failure;

/// The maximum number of elements that one command may process.
pub(crate) const WORK_MAX: usize = 1_000_000;

/// The number of string bytes that count as the same work as one element of a collection.
pub(crate) const BYTES_PER_ELEMENT: usize = 1_024;

/// Under a lowered limit, a reply may have this many bytes for each element allowed.
const REPLY_BYTES_PER_ELEMENT: usize = 100;

thread_local! {
    static WORK: Cell<u64> = const { Cell::new(0) };
    /// The present limit on elements; below [`WORK_MAX`] only within [`try_within`].
    static LIMIT: Cell<usize> = const { Cell::new(WORK_MAX) };
}

/// Runs a read with its work limited to `elements`. Returns `None` if the read exceeds that limit.
#[inline]
pub(super) fn try_within(
    elements: usize,
    read: impl FnOnce() -> Result<(), Failure>,
) -> Option<Result<(), Failure>> {
    LIMIT.set(elements.min(WORK_MAX));
    let done = read();
    LIMIT.set(WORK_MAX);
    (!matches!(done, Err(Failure::TooMuchWork | Failure::ReplyTooLong))).then_some(done)
}

/// The number of elements that the running command may process.
pub(super) fn work_max() -> usize {
    LIMIT.get()
}

/// The length in bytes that the reply of the running command may have.
#[inline]
pub(super) fn reply_max() -> usize {
    match LIMIT.get() {
        WORK_MAX => MAX_REPLY_BYTES,
        elements => MAX_REPLY_BYTES.min(elements * REPLY_BYTES_PER_ELEMENT),
    }
}

/// Counts elements that a command examines, beyond those in its reply.
pub(crate) fn record_work(elements: usize) {
    WORK.set(WORK.get() + elements as u64);
}

/// Returns and resets the number of elements that commands have examined on this thread.
pub(crate) fn take_work() -> u64 {
    WORK.take()
}

/// Counts the work, and fails if `elements` exceeds [`work_max`].
pub(super) fn check_work(elements: usize) -> Result<(), Failure> {
    record_work(elements);
    if elements > work_max() { Err(Failure::TooMuchWork) } else { Ok(()) }
}

/// Fails if a lowered limit is below `elements`. For reads that have a full limit of their own.
pub(super) fn check_lowered_limit(elements: usize) -> Result<(), Failure> {
    if elements.min(WORK_MAX) > work_max() { Err(Failure::TooMuchWork) } else { Ok(()) }
}
