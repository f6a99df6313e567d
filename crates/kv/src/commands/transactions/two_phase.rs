//! The two-phase commit commands with which nodes run a cross-shard transaction (P16). The
//! commands identify a transaction by its node, that node's incarnation, and a number.

use crate::args::Args;
use crate::execute::home_call::is_home_call;
use crate::execute::{Failure, Lookup, ReadCall, WriteCall};
use crate::feed::Tag;
use crate::hashing::hash_words;
use crate::internal::Internal;
use crate::keyspace::CheckedWatch;
use crate::transactions::{TransactionId, number};
use flotilla_resp::encode;

/// The reply to a request of a transaction that was aborted.
pub(crate) const ABORTED: &[u8] = b"ABORTED the transaction was taken for dead";

const INVALID_ID: Failure = Failure::Text(b"ERR no transaction has such a name");

/// `FLOTILLA HOLD node incarnation number primary WAIT|TRY|MORE client`: the prepare phase.
/// Computes the replies of the joined commands, and locks their keys until `FINISH`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hold {
    /// The transaction's id.
    pub(crate) id: TransactionId,
    /// The primary shard, which decides the transaction.
    pub(crate) primary: u32,
    /// Whether the transaction waits for locked keys.
    pub(crate) waits: bool,
    /// Whether the keys join those that the transaction has locked here before.
    pub(crate) extends: bool,
    /// The client, if the client watches keys in this shard.
    pub(crate) watcher: Option<CheckedWatch>,
}

impl Hold {
    /// Reads a `HOLD`; `None` for any other command.
    pub(crate) fn of(args: Args<'_>) -> Option<Self> {
        let id = Internal::Hold.matches(args).then(|| TransactionId::of(args, 2))??;
        let primary = u32::try_from(number(args, 5)?).ok()?;
        Some(Self {
            id,
            primary,
            waits: has_keyword_at(args, 6, b"wait"),
            extends: has_keyword_at(args, 6, b"more"),
            watcher: watcher_in(args),
        })
    }
}

/// `FLOTILLA FINISH node incarnation number COMMIT|ABORT`: applies or discards the prepared
/// commands of a transaction, and releases its locks. `FLOTILLA deliver node incarnation number
/// dump` commits, and stores the values that a call has changed in its home.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Finish<'a> {
    /// The transaction's id.
    pub(crate) id: TransactionId,
    /// Whether the transaction is committed.
    pub(crate) is_committed: bool,
    /// The changed values.
    pub(crate) results: Option<&'a [u8]>,
}

impl<'a> Finish<'a> {
    /// Reads a `FINISH` or a `deliver`; `None` for any other command.
    pub(crate) fn of(args: Args<'a>) -> Option<Self> {
        if Internal::Deliver.matches(args) {
            let id = TransactionId::of(args, 2)?;
            return Some(Self { id, is_committed: true, results: args.get(5) });
        }
        let id = Internal::Finish.matches(args).then(|| TransactionId::of(args, 2))??;
        Some(Self { id, is_committed: has_keyword_at(args, 5, b"commit"), results: None })
    }
}

/// The transaction that a `HOLD`, a `RUN` or a call at home begins in this shard.
pub(crate) fn begun_by(args: Args<'_>) -> Option<TransactionId> {
    let begins = Internal::Hold.matches(args) || Internal::Run.matches(args) || is_home_call(args);
    begins.then(|| TransactionId::of(args, 2))?
}

/// The client whose watch a command checks.
pub(crate) fn watcher_in(args: Args<'_>) -> Option<CheckedWatch> {
    if Internal::Untouched.matches(args) {
        return CheckedWatch::of(args, 4);
    }
    let client = if Internal::Run.matches(args) { 5 } else { 7 };
    begun_by(args).and_then(|_| CheckedWatch::of(args, client)).filter(|it| it.watcher.client > 0)
}

/// The watch that an `ATTEMPT` checks.
pub(crate) fn attempted_watch(args: Args<'_>) -> Option<CheckedWatch> {
    Internal::Attempt.matches(args).then(|| CheckedWatch::of(args, 4))?
}

/// `HOLD` and `FINISH`: only replies, since the machine updates the lock queue for them.
pub(crate) fn done(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    TransactionId::of(call.args, 2).ok_or(INVALID_ID)?;
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA RUN node incarnation number client [shard ...]`: commits, on the primary shard, a
/// transaction that holds locks in the listed shards. The joined commands are the primary's own
/// part. The shard skips them if the transaction is aborted, or if a watched key here has changed.
pub(crate) fn run(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let id = TransactionId::of(call.args, 2).ok_or(INVALID_ID)?;
    let watcher = watcher_in(call.args);
    if watcher.is_some_and(|it| call.state.keyspace.untouched(it, call.scope.now_ms).is_none()) {
        call.state.context.is_aborted = true;
        encode::null(out);
        return Ok(());
    }
    let shards = (6..call.args.len()).map(|at| u32::try_from(number(call.args, at)?).ok());
    let shards: Vec<u32> = shards.collect::<Option<_>>().ok_or(INVALID_ID)?;
    if call.state.keyspace.feeds().is_some() && !call.state.transactions.outcomes.is_aborted(id) {
        call.state.keyspace.end_unit();
        call.state.keyspace.mark_unit(Tag::Committed, || id.feed_words(&shards));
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
    let watch = CheckedWatch::of(call.args, 4).ok_or(INVALID_ID)?;
    let watches = watch.watcher.client > 0;
    if watches && call.state.keyspace.untouched(watch, call.scope.now_ms).is_none() {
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
    let id = TransactionId::of(call.args, 2).ok_or(INVALID_ID)?;
    call.state.transactions.unlock(id);
    let outcomes = &mut call.state.transactions.outcomes;
    match outcomes.encoded_results(id) {
        Some(results) => encode::bulk(out, results),
        None => encode::integer(out, i64::from(outcomes.resolve(id))),
    }
    Ok(())
}

/// `FLOTILLA CLOSE node incarnation number`: forgets a commit that all shards have learned of.
pub(crate) fn close(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    call.state.transactions.outcomes.close(TransactionId::of(call.args, 2).ok_or(INVALID_ID)?);
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA MARK key [key ...]`: a version number that changes whenever any of these keys does.
pub(crate) fn mark(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut mark = 0;
    for key in call.args.iter().skip(2) {
        mark = hash_words(mark, call.keyspace.mark_of(call.table_of(key), key, call.now_ms()), 0);
    }
    encode::integer(out, (mark >> 1) as i64);
    Ok(())
}

#[inline]
fn has_keyword_at(args: Args<'_>, at: usize, word: &[u8]) -> bool {
    args.get(at).is_some_and(|it| it.eq_ignore_ascii_case(word))
}
