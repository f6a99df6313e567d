//! The work that the event loop may still do for the running entry or read (P15).
//!
//! A command calls [`reserve_work`] before any work that grows with the data, and before its first
//! change. A loop of unknown length stops at [`work_max`](super::work_max) or
//! [`reply_max`](super::reply_max) instead. Above the limit the command fails, and its reply is
//! dropped. The host then repeats a read in a job. An entry *pauses*, and a job resumes the entry
//! at that command (`machine/pause.rs`). A job has no limit.
//!
//! Work is counted in elements of collections. The state is thread-local for the reasons in
//! [`super::work`].
//!
//! Invariant: no reply and no stored byte depends on these counts, so replicas and releases may
//! differ in them. A count that is too high costs a job, and one that is too low stalls the loop.

use std::cell::Cell;

use super::Failure;
use crate::rare::Branch;

/// Filling this many bytes of fresh memory takes as long as the work on one element.
pub(crate) const FRESH_BYTES_PER_ELEMENT: usize = 256;

/// The limit of a job.
const UNLIMITED: usize = usize::MAX;

/// The state of the entry that this thread applies.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Entry {
    /// The thread runs a read, a job, or nothing.
    CannotPause,
    MayPause,
    Paused,
}

thread_local! {
    static LIMIT: Cell<usize> = const { Cell::new(UNLIMITED) };
    static SPENT: Cell<usize> = const { Cell::new(0) };
    static ENTRY: Cell<Entry> = const { Cell::new(Entry::CannotPause) };
}

/// Lifts the limit when dropped. After a panic, this thread goes on with other shards.
struct Limited;

impl Drop for Limited {
    #[inline]
    fn drop(&mut self) {
        LIMIT.set(UNLIMITED);
    }
}

/// Makes the thread's commands unable to pause when dropped.
struct Pausable;

impl Drop for Pausable {
    #[inline]
    fn drop(&mut self) {
        ENTRY.set(Entry::CannotPause);
    }
}

/// Runs a read that may process so many elements. Calls don't nest.
#[inline]
pub(crate) fn limit_read<T>(elements: usize, read: impl FnOnce() -> T) -> T {
    let _limited = Limited;
    LIMIT.set(elements);
    SPENT.set(0);
    read()
}

/// Applies an entry that pauses above so many elements; `usize::MAX` sets no limit.
#[inline]
pub(crate) fn limit_entry<T>(elements: usize, apply: impl FnOnce() -> T) -> T {
    let _pausable = Pausable;
    ENTRY.set(if elements == UNLIMITED { Entry::CannotPause } else { Entry::MayPause });
    limit_read(elements, apply)
}

/// Runs a step that must not stop halfway. The caller has reserved or bounded its work.
pub(crate) fn without_limit<T>(step: impl FnOnce() -> T) -> T {
    let limit = LIMIT.replace(UNLIMITED);
    let entry = ENTRY.replace(Entry::CannotPause);
    let result = step();
    LIMIT.set(limit);
    ENTRY.set(entry);
    result
}

/// Counts work that the running command is about to do, or fails.
#[inline]
pub(crate) fn reserve_work(elements: usize) -> Result<(), Failure> {
    if elements == 0 {
        return Ok(());
    }
    let is_above = SPENT.get().saturating_add(elements) > LIMIT.get();
    spend(elements.min(LIMIT.get()));
    refuse_if(is_above)
}

/// Like [`reserve_work`], for the handling of arguments. The host paces itself by their length, so
/// this work lowers the limit, and does not count as spent.
#[inline]
pub(crate) fn reserve_arguments(count: usize, bytes: usize) -> Result<(), Failure> {
    let limit = LIMIT.get();
    if limit == UNLIMITED {
        return Ok(());
    }
    let elements = count + bytes / FRESH_BYTES_PER_ELEMENT;
    LIMIT.set(limit.saturating_sub(elements));
    refuse_if(SPENT.get().saturating_add(elements) > limit)
}

/// Fails on the event loop, before work that only its execution can count.
pub(crate) fn require_job() -> Result<(), Failure> {
    refuse_if(LIMIT.get() != UNLIMITED)
}

/// Fails before a step of so many elements, which the command spends as it goes.
#[inline]
pub(crate) fn check_step(elements: usize) -> Result<(), Failure> {
    if elements == 0 { Ok(()) } else { refuse_if(elements > LIMIT.get()) }
}

#[inline]
fn refuse_if(is_above: bool) -> Result<(), Failure> {
    if is_above || (ENTRY.get() == Entry::MayPause && Branch::EntryPauses.is_forced()) {
        pause();
        return Err(Failure::TooMuchWork);
    }
    Ok(())
}

/// Pauses the entry on the event loop, whose command has failed at a limit.
#[cold]
pub(super) fn pause() {
    if ENTRY.get() == Entry::MayPause {
        ENTRY.set(Entry::Paused);
    }
}

/// Whether the running entry has reached its limit, so that its command must leave no trace.
#[inline]
pub(crate) fn is_paused() -> bool {
    ENTRY.get() == Entry::Paused
}

/// The most elements of one step; `usize::MAX` in a job.
#[inline]
pub(crate) fn limit() -> usize {
    LIMIT.get()
}

/// Counts work that is short, or that a limit has bounded.
#[inline]
pub(crate) fn spend(elements: usize) {
    SPENT.set(SPENT.get().saturating_add(elements));
}

/// The work of the running entry or read so far.
pub(super) fn spent() -> usize {
    SPENT.get()
}

/// Returns and resets the number of elements that commands have processed on this thread.
#[inline]
pub fn take_spent() -> usize {
    SPENT.take()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_add_up_and_pause_only_an_entry() {
        let reserve_thrice = || ([6, 4, 1].map(|it| reserve_work(it).is_ok()), is_paused());
        assert_eq!(limit_entry(10, reserve_thrice), ([true, true, false], true));
        assert_eq!(limit_read(10, reserve_thrice), ([true, true, false], false));
        assert_eq!(limit_entry(10, || without_limit(reserve_thrice)), ([true; 3], false));
        assert_eq!(reserve_thrice(), ([true; 3], false));
    }

    #[test]
    fn panic_lifts_the_limit() {
        let apply = || limit_entry(1, || assert!(reserve_work(2).is_ok()));
        assert!(std::panic::catch_unwind(apply).is_err());
        assert_eq!((limit(), is_paused()), (UNLIMITED, false));
    }
}
