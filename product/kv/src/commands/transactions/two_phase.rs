//! The steps of two-phase commit that decide a transaction, and the read of a version. P16 in
//! `docs/internals/protocols/transactions.md` has the whole protocol.
//!
//! A client's node coordinates a transaction over several shards. The secondary shards lock their
//! keys (`HOLD`). Then the primary shard decides, by the entry that has `RUN`. If the coordinator
//! seems dead, recovery on another node sends `RESOLVE` to the primary shard. Every replica runs
//! these functions from its log. `machine/two_phase.rs` has the steps of the secondary shards, and
//! [`crate::execute::transaction_commands`] has the arguments.
//!
//! A request's joined commands follow it in the same entry. A function sets `context.is_aborted` to
//! make the machine skip them. The argument `client` names the client's watch in this shard; 0
//! means none.
//!
//! Invariant: of `RUN` and `RESOLVE`, the first in the log decides. So the primary shard never
//! commits a transaction whose locks recovery may have released.

use crate::execute::transaction_commands::{Run, check_in, id_in, watcher_in};
use crate::execute::{Failure, Lookup, ReadCall, WriteCall};
use crate::feed::Tag;
use crate::hashing::hash_words;
use crate::keyspace::Keyspace;
use flotilla_resp::encode;

use crate::level::Gate;

/// The reply to a request of a transaction that was aborted.
pub(crate) const ABORTED: &[u8] = b"ABORTED the transaction was taken for dead";

const INVALID_ID: Failure = Failure::Text(b"ERR no transaction has such a name");

/// `HOLD`, `FINISH` and `deliver`: only replies, since the machine updates the lock queue for them.
pub(crate) fn done(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    id_in(call.args).ok_or(INVALID_ID)?;
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA RUN node incarnation number client [shard ...]`: commits, on the primary shard, a
/// transaction that holds locks in the listed shards. The joined commands are the primary's own
/// part. The shard skips them if the transaction is aborted, or if a watched key here has changed.
pub(crate) fn run(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let id = id_in(call.args).ok_or(INVALID_ID)?;
    // A broken watch fails the client's `EXEC` with null. No commit is recorded, so the transaction
    // can only abort.
    let watcher = watcher_in(call.args);
    if watcher.is_some_and(|it| call.state.keyspace.untouched(it, call.scope.now_ms).is_none()) {
        call.state.context.is_aborted = true;
        encode::null(out);
        return Ok(());
    }
    let shards = Run::secondaries_in(call.args).ok_or(INVALID_ID)?;
    // A reader of changes merges the shards' parts of a transaction. So the effects of the joined
    // commands get a unit of their own, which names the transaction and its secondary shards.
    if call.state.keyspace.feeds().is_some() && !call.state.transactions.outcomes.is_aborted(id) {
        call.state.keyspace.end_unit();
        call.state.keyspace.end_unit_with(Tag::Committed, || id.feed_words(&shards));
    }
    if call.state.transactions.outcomes.commit(id, shards, call.scope.now_ms) {
        encode::ok(out);
    } else {
        call.state.context.is_aborted = true;
        encode::error(out, ABORTED);
    }
    Ok(())
}

/// `FLOTILLA ATTEMPT node incarnation client`: lets all joined commands run, unless a key that the
/// client watches in this shard has changed. The watch stays in place.
pub(crate) fn attempt(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let watch = check_in(call.args).ok_or(INVALID_ID)?;
    let has_watch = watch.watcher.client > 0;
    if has_watch && call.state.keyspace.untouched(watch, call.scope.now_ms).is_none() {
        call.state.context.is_aborted = true;
        encode::null(out);
    } else {
        encode::ok(out);
    }
    Ok(())
}

/// `FLOTILLA RESOLVE node incarnation number`: replies whether a transaction is committed, and
/// aborts an uncommitted one. Releases the transaction's locks in this shard. For a call that has
/// changed lent values, the reply is these values.
pub(crate) fn resolve(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let id = id_in(call.args).ok_or(INVALID_ID)?;
    call.state.transactions.unlock(id);
    let outcomes = &mut call.state.transactions.outcomes;
    // Only a committed call has results, so that case needs no decision.
    match outcomes.encoded_results(id) {
        Some(results) => encode::bulk(out, results),
        None => encode::integer(out, i64::from(outcomes.resolve(id))),
    }
    Ok(())
}

/// `FLOTILLA CLOSE node incarnation number`: forgets a commit that all shards have learned of.
pub(crate) fn close(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    call.state.transactions.outcomes.close(id_in(call.args).ok_or(INVALID_ID)?);
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA MARK key [key ...]`: replies with a hash as the keys' read version. A cross-shard read
/// takes no locks, and compares two such versions instead.
pub(crate) fn mark(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    // Replicas may differ in a version, as after a snapshot, and would reply differently.
    if call.is_logged && Gate::UnloggedVersions.is_open(call.level()) {
        return Err(Failure::NotExecutableHere);
    }
    let version_of =
        if call.is_logged { Keyspace::logged_version_of } else { Keyspace::read_version_of };
    let mut version = 0;
    for key in call.args.iter().skip(2) {
        let of_key = version_of(call.keyspace, call.table_of(key), key, call.now_ms());
        version = hash_words(version, of_key, 0);
    }
    // The shift keeps the integer from being negative.
    encode::integer(out, (version >> 1) as i64);
    Ok(())
}
