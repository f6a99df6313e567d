//! Builds the commands that a node itself sends to shards. Logs store most of these commands, so
//! their bytes never change.
//!
//! | `FLOTILLA …` | arguments | asks the shard to |
//! |---|---|---|
//! | `HOLD` | transaction, primary, [`Locking`], watch | lock the joined commands' keys |
//! | `RUN` | transaction, watch, secondaries | execute the joined commands, and commit |
//! | `RESOLVE` | transaction | report a commit, or else record an abort |
//! | `FINISH` | transaction, `COMMIT` or `ABORT` | apply the decision, and unlock |
//! | `deliver` | transaction, changed values | commit, store the values, and unlock |
//! | `CLOSE` | transaction | forget the decision |
//! | `WATCH` | watch, keys | begin or extend a watch |
//! | `UNWATCH` | watch | end a watch |
//! | `UNTOUCHED` | watch | skip the joined commands if the watch is broken |
//! | `ATTEMPT` | watch | do the same, and undo the commands if a script must restart |
//! | `MARK` | keys | report when the keys last changed |
//! | `LASTID` | key | report the end of a stream |
//! | `VERSIONS` | | report the versions of the cluster's documents |
//!
//! A transaction, or a watch in first position, is three numbers: node, incarnation and number.
//! Where a watch is checked, its number is a [`WatchCheck`].

use flotilla_kv::{ArgsBuf, TransactionId, WatchCheck};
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
    with_id("HOLD", id, &[&primary.0.to_string(), locking, &watch.to_word()])
}

/// Builds `RUN`.
pub(crate) fn run(id: TransactionId, watch: WatchCheck, secondaries: &[ShardId]) -> ArgsBuf {
    let mut words = vec![watch.to_word()];
    words.extend(secondaries.iter().map(|shard| shard.0.to_string()));
    with_id("RUN", id, &words)
}

/// Builds `RESOLVE`.
pub(crate) fn resolve(id: TransactionId) -> ArgsBuf {
    with_id::<&str>("RESOLVE", id, &[])
}

/// Builds `FINISH`.
pub(crate) fn finish(id: TransactionId, is_committed: bool) -> ArgsBuf {
    with_id("FINISH", id, &[if is_committed { "COMMIT" } else { "ABORT" }])
}

/// Builds `deliver`, the commit of a call that has changed this parcel of a shard's values.
pub(crate) fn deliver(id: TransactionId, parcel: &[u8]) -> ArgsBuf {
    with_id("deliver", id, &[parcel])
}

/// Builds `CLOSE`.
pub(crate) fn close(id: TransactionId) -> ArgsBuf {
    with_id::<&str>("CLOSE", id, &[])
}

/// Builds `WATCH`.
pub(crate) fn watch(watch: TransactionId, keys: &[&[u8]]) -> ArgsBuf {
    with_id("WATCH", watch, keys)
}

/// Builds `UNWATCH`.
pub(crate) fn unwatch(watch: TransactionId) -> ArgsBuf {
    with_id::<&str>("UNWATCH", watch, &[])
}

/// Builds `UNTOUCHED`.
pub(crate) fn untouched(cx: &Context, watch: WatchCheck) -> ArgsBuf {
    with_check("UNTOUCHED", cx, watch)
}

/// Builds `ATTEMPT`. A watch with the number 0 is never broken.
pub(crate) fn attempt(cx: &Context, watch: WatchCheck) -> ArgsBuf {
    with_check("ATTEMPT", cx, watch)
}

/// Builds `MARK` for a first key.
pub(crate) fn mark(database: u8, key: &[u8]) -> ArgsBuf {
    with_key(b"MARK", database, key)
}

/// Builds `LASTID`.
pub(crate) fn last_id(database: u8, key: &[u8]) -> ArgsBuf {
    with_key(b"LASTID", database, key)
}

/// Builds `VERSIONS`.
pub(crate) fn versions() -> ArgsBuf {
    ArgsBuf::from_slices(&[b"FLOTILLA", b"VERSIONS"])
}

/// Builds a cheap read, whose reply proves that the shard has a leader with a quorum.
pub(crate) fn quorum_read() -> ArgsBuf {
    ArgsBuf::from_slices(&[b"DBSIZE"])
}

/// Builds a read without keys, which makes its transaction lock the whole meta shard.
pub(crate) fn lock_meta() -> ArgsBuf {
    ArgsBuf::from_slices(&[b"FUNCTION", b"STATS"])
}

fn with_id<W: AsRef<[u8]>>(verb: &str, id: TransactionId, words: &[W]) -> ArgsBuf {
    let id = [id.node.into(), id.incarnation, id.number].map(|number: u64| number.to_string());
    let mut all: Vec<&[u8]> = vec![b"FLOTILLA", verb.as_bytes()];
    all.extend(id.iter().map(String::as_bytes));
    all.extend(words.iter().map(AsRef::as_ref));
    ArgsBuf::from_slices(&all)
}

fn with_check(verb: &str, cx: &Context, watch: WatchCheck) -> ArgsBuf {
    let TransactionId { node, incarnation, .. } = cx.transaction_id(watch.number);
    let words = ["FLOTILLA", verb, &node.to_string(), &incarnation.to_string(), &watch.to_word()];
    ArgsBuf::from_slices(&words.map(str::as_bytes))
}

fn with_key(verb: &[u8], database: u8, key: &[u8]) -> ArgsBuf {
    let mut args = ArgsBuf::from_slices(&[b"FLOTILLA", verb, key]);
    args.set_database(database);
    args
}
