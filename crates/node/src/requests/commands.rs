//! Builds the [`Internal`] commands of transactions and watches from their typed arguments.

use flotilla_kv::{ArgsBuf, Internal, TransactionId, WatchCheck};
use flotilla_shard::ShardId;

use crate::context::Context;

/// The way in which `HOLD` takes its locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Locking {
    /// If the keys are locked, the shard queues the request.
    Wait,
    /// If the keys are locked, the shard replies `BUSY`.
    Try,
    /// Like `Try`, and the transaction keeps the locks that it has in the shard.
    More,
}

/// Builds `HOLD`.
pub(crate) fn hold(
    id: TransactionId,
    primary: ShardId,
    locking: Locking,
    watch: WatchCheck,
) -> ArgsBuf {
    let locking = match locking {
        Locking::Wait => "WAIT",
        Locking::Try => "TRY",
        Locking::More => "MORE",
    };
    with_id(Internal::Hold, id, &[primary.0.to_string().as_str(), locking, &watch.to_word()])
}

/// Builds `RUN`.
pub(crate) fn run(id: TransactionId, watch: WatchCheck, secondaries: &[ShardId]) -> ArgsBuf {
    let mut words = vec![watch.to_word()];
    words.extend(secondaries.iter().map(|shard| shard.0.to_string()));
    with_id(Internal::Run, id, &words)
}

/// Builds `RESOLVE`.
pub(crate) fn resolve(id: TransactionId) -> ArgsBuf {
    with_id::<&str>(Internal::Resolve, id, &[])
}

/// Builds `FINISH`.
pub(crate) fn finish(id: TransactionId, is_committed: bool) -> ArgsBuf {
    with_id(Internal::Finish, id, &[if is_committed { "COMMIT" } else { "ABORT" }])
}

/// Builds `deliver`, the commit of a call that has changed this dump of a shard's values.
pub(crate) fn deliver(id: TransactionId, dump: &[u8]) -> ArgsBuf {
    with_id(Internal::Deliver, id, &[dump])
}

/// Builds `CLOSE`.
pub(crate) fn close(id: TransactionId) -> ArgsBuf {
    with_id::<&str>(Internal::Close, id, &[])
}

/// Builds `WATCH`.
pub(crate) fn watch(watch: TransactionId, keys: &[&[u8]]) -> ArgsBuf {
    with_id(Internal::Watch, watch, keys)
}

/// Builds `UNWATCH`.
pub(crate) fn unwatch(watch: TransactionId) -> ArgsBuf {
    with_id::<&str>(Internal::Unwatch, watch, &[])
}

/// Builds `UNTOUCHED`.
pub(crate) fn untouched(cx: &Context, watch: WatchCheck) -> ArgsBuf {
    with_check(Internal::Untouched, cx, watch)
}

/// Builds `ATTEMPT`. A watch with the number 0 is never broken.
pub(crate) fn attempt(cx: &Context, watch: WatchCheck) -> ArgsBuf {
    with_check(Internal::Attempt, cx, watch)
}

/// Builds `MARK` for a first key.
pub(crate) fn mark(database: u8, key: &[u8]) -> ArgsBuf {
    with_key(Internal::Mark, database, key)
}

/// Builds `LASTID`.
pub(crate) fn last_id(database: u8, key: &[u8]) -> ArgsBuf {
    with_key(Internal::LastId, database, key)
}

/// Builds `VERSIONS`.
pub(crate) fn versions() -> ArgsBuf {
    Internal::Versions.encode([])
}

/// Builds a cheap read, whose reply proves that the shard has a leader with a quorum.
pub(crate) fn quorum_read() -> ArgsBuf {
    ArgsBuf::from_slices(&[b"DBSIZE"])
}

/// Builds a read without keys, which makes its transaction lock the whole meta shard.
pub(crate) fn lock_meta() -> ArgsBuf {
    ArgsBuf::from_slices(&[b"FUNCTION", b"STATS"])
}

fn with_id<W: AsRef<[u8]>>(command: Internal, id: TransactionId, words: &[W]) -> ArgsBuf {
    let id = [id.node.into(), id.incarnation, id.number].map(|number: u64| number.to_string());
    command.encode(id.iter().map(String::as_bytes).chain(words.iter().map(AsRef::as_ref)))
}

fn with_check(command: Internal, cx: &Context, watch: WatchCheck) -> ArgsBuf {
    let TransactionId { node, incarnation, .. } = cx.transaction_id(watch.number);
    let words = [node.to_string(), incarnation.to_string(), watch.to_word()];
    command.encode(words.iter().map(String::as_bytes))
}

fn with_key(command: Internal, database: u8, key: &[u8]) -> ArgsBuf {
    let mut args = command.encode([key]);
    args.set_database(database);
    args
}
