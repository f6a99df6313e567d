//! The memory that the running command may still take (P41).
//!
//! A command calls [`reserve`] before it allocates anything that grows with the data: a value, or
//! scratch space. It calls [`reserve_reply`] before a long reply, or compares a growing reply with
//! [`reply_max`](super::reply_max). A reservation fails with `OOM`, so it must precede the
//! command's first change. All reservations end with the command.
//!
//! The [meter](super::meter) sets the limit of a logged command, and a host that of a read. The
//! limit is thread-local for the reasons in [`super::work`].
//!
//! Invariant: a logged command reserves only *logical* bytes, which follow from the values and the
//! arguments. Capacities, the shapes of trees and their sharing differ between replicas.

use std::cell::Cell;

use super::Failure;
use super::event_loop::{FRESH_BYTES_PER_ELEMENT, check_step, reserve_work};
use super::work::{check_lowered_limit, full_reply_max, reply_max};
use crate::level::{Gate, is_gate_open};
use crate::limits::DRAINED_BYTES_MAX;

/// The error of a request that needs more memory than its limit.
pub const NEEDS_MEMORY: &str = "OOM the request needs more memory than a node has free, and has \
    changed nothing: ask for less at once, delete keys, or raise maxmemory";

/// The reply to a read exists in its shard, in a packet, and in its client's buffer.
pub const READ_REPLY_COPIES: usize = 3;

/// A reply up to this length needs no reservation.
const SHORT_REPLY_BYTES_MAX: usize = 1 << 10;

/// The first capacity of a vector that grows by [`push`].
const CAPACITY_MIN: usize = 16;

/// The limit of the running command.
#[derive(Clone, Copy)]
struct Left {
    bytes: usize,
    /// The longest reply whose copies fit into `bytes`.
    reply_bytes: usize,
    /// Whether the command may pop one element beyond that limit.
    may_drain: bool,
}

const UNLIMITED: Left = Left { bytes: usize::MAX, reply_bytes: usize::MAX, may_drain: false };

thread_local! {
    static LEFT: Cell<Left> = const { Cell::new(UNLIMITED) };
}

/// Lifts the limit when dropped. After a panic, this thread goes on with other shards.
struct Limited;

impl Drop for Limited {
    fn drop(&mut self) {
        LEFT.set(UNLIMITED);
    }
}

/// Runs a command that may take `bytes`, and whose reply will exist in so many `copies`. Returns
/// also the bytes that the command has not reserved, which are 0 after a refusal. Calls don't nest.
#[inline]
pub(super) fn within<T>(bytes: usize, copies: usize, run: impl FnOnce() -> T) -> (T, usize) {
    let _limited = Limited;
    LEFT.set(Left { bytes, reply_bytes: bytes / copies, may_drain: false });
    let result = run();
    (result, bytes_left())
}

/// Takes memory for a value or for scratch space, and the work of filling that memory, or fails.
pub(crate) fn reserve(bytes: usize) -> Result<(), Failure> {
    reserve_work(bytes / FRESH_BYTES_PER_ELEMENT)?;
    if is_gate_open(Gate::MeteredMemory) {
        check_lowered_limit(bytes / FRESH_BYTES_PER_ELEMENT)?;
    }
    reserve_shared(bytes)
}

/// Like [`reserve`], for a copy that shares its tree and so takes no work. The copy counts in full,
/// since any later write may copy a part of the tree.
pub(crate) fn reserve_shared(bytes: usize) -> Result<(), Failure> {
    let left = LEFT.get();
    if left.bytes == usize::MAX {
        return Ok(());
    }
    let reply_bytes = left.reply_bytes.saturating_sub(bytes / READ_REPLY_COPIES);
    LEFT.set(Left { bytes: left.bytes.saturating_sub(bytes), reply_bytes, ..left });
    if bytes > left.bytes { Err(Failure::NeedsMemory) } else { Ok(()) }
}

/// Fails unless the copies of a reply of this length fit into the limits on memory and on work.
#[inline]
pub(crate) fn reserve_reply(bytes: usize) -> Result<(), Failure> {
    if bytes <= SHORT_REPLY_BYTES_MAX { Ok(()) } else { reserve_long_reply(bytes) }
}

#[inline(never)]
fn reserve_long_reply(bytes: usize) -> Result<(), Failure> {
    check_step(bytes / FRESH_BYTES_PER_ELEMENT)?;
    if bytes > reply_bytes_left() { Err(Failure::NeedsMemory) } else { Ok(()) }
}

/// Like [`reserve_reply`], before the pop of a single element. No client can ask for less.
#[inline]
pub(crate) fn reserve_popped(bytes: usize) -> Result<(), Failure> {
    let drains = || LEFT.get().may_drain && bytes <= DRAINED_BYTES_MAX;
    match reserve_reply(bytes) {
        Err(Failure::NeedsMemory) if drains() => Ok(()),
        reserved => reserved,
    }
}

/// Lets the running command pop one element even without free memory.
pub(super) fn allow_draining() {
    LEFT.set(Left { may_drain: true, ..LEFT.get() });
}

/// Appends an item to a vector of scratch space, and reserves the memory by which the vector grows.
#[inline]
pub(crate) fn push<T>(items: &mut Vec<T>, item: T) -> Result<(), Failure> {
    if items.len() == items.capacity() {
        let more = items.len().max(CAPACITY_MIN);
        // A vector briefly exists twice while it grows, and a stable sort needs a copy too.
        reserve(2 * more * size_of::<T>())?;
        items.reserve_exact(more);
    }
    items.push(item);
    Ok(())
}

/// The bytes that the running command may still reserve; `usize::MAX` without a limit.
#[inline]
pub(crate) fn bytes_left() -> usize {
    LEFT.get().bytes
}

/// The longest reply that the memory allows.
#[inline]
pub(crate) fn reply_bytes_left() -> usize {
    LEFT.get().reply_bytes
}

/// Turns the failure of a long reply into `OOM`, if the memory was the lowest of its limits.
#[inline]
pub(super) fn with_cause(done: Result<(), Failure>) -> Result<(), Failure> {
    let is_lowest = || reply_bytes_left() == reply_max() && reply_max() < full_reply_max();
    match done {
        Err(Failure::ReplyTooLong) if is_lowest() => Err(Failure::NeedsMemory),
        done => done,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_add_up_and_end_with_their_command() {
        let reserve_thrice = || [600, 400, 1].map(|bytes| reserve(bytes).is_ok());
        assert_eq!(within(1_000, 4, reserve_thrice), ([true, true, false], 0));
        assert_eq!(reserve_thrice(), [true; 3]);
    }

    #[test]
    fn panic_lifts_the_limit() {
        assert!(std::panic::catch_unwind(|| within(1, 1, || panic!("a bug"))).is_err());
        assert_eq!(bytes_left(), usize::MAX);
    }
}
