//! The internal commands of two-phase commit and of `WATCH` (P16), with typed arguments.
//!
//! A client's node coordinates a transaction. The primary shard decides it. A request and its
//! joined commands run in one entry. `machine/two_phase.rs` and `commands/transactions` execute the
//! requests.
//!
//! Nodes encode these commands, and shards parse them. Logs store the bytes, so neither the
//! encoding nor the tolerance of a parser may change.
//!
//! | after `FLOTILLA` | built by |
//! |---|---|
//! | `HOLD id primary WAIT\|TRY\|MORE watch` | [`Hold`] |
//! | `RUN id watch [secondary ...]` | [`Run`] |
//! | `FINISH id COMMIT\|ABORT`, `deliver id dump` | [`Finish`] |
//! | `RESOLVE id`, `CLOSE id` | [`resolve`], [`close`] |
//! | `WATCH id key [key ...]`, `UNWATCH id` | [`watch`], [`unwatch`] |
//! | `UNTOUCHED node incarnation watch`, and the same for `ATTEMPT` | [`untouched`], [`attempt`] |
//!
//! An `id` is three decimal words: node, incarnation and number. A `watch` is the one word of a
//! [`WatchCheck`]. `HOLD … TRY` and `RUN` may end with `@timestamp` ([`with_timestamp`]).

use flotilla_shard::ShardId;

use super::home_call::is_home_call;
use crate::args::{Args, ArgsBuf};
use crate::internal::Internal;
use crate::keyspace::{CheckedWatch, Watcher};
use crate::transactions::{TransactionId, WatchCheck, number};

/// The position of the id's first word, and of the first word after the id.
const ID_AT: usize = 2;
const AFTER_ID: usize = ID_AT + 3;

/// The prepare of two-phase commit. The shard computes the replies of the joined commands, and
/// locks their keys until [`Finish`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hold {
    /// The transaction.
    pub id: TransactionId,
    /// The shard whose log decides the transaction.
    pub primary: ShardId,
    /// The shard's reaction to keys that are locked already.
    pub locking: Locking,
    /// The client's watch in this shard.
    pub watch: WatchCheck,
}

/// The way in which [`Hold`] takes its locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Locking {
    /// If the keys are locked, the shard queues the request.
    Wait,
    /// If the keys are locked, the shard replies `BUSY`.
    Try,
    /// Like `Try`, and the transaction keeps the locks that it has in the shard.
    More,
}

impl Hold {
    const PRIMARY_AT: usize = AFTER_ID;
    const LOCKING_AT: usize = AFTER_ID + 1;
    const WATCH_AT: usize = AFTER_ID + 2;

    /// Builds the command.
    pub fn encode(self) -> ArgsBuf {
        let locking = match self.locking {
            Locking::Wait => "WAIT",
            Locking::Try => "TRY",
            Locking::More => "MORE",
        };
        let primary = self.primary.0.to_string();
        with_id(Internal::Hold, self.id, &[primary.as_str(), locking, &self.watch.to_word()])
    }

    /// Parses a `HOLD`; `None` for any other command.
    pub(crate) fn of(args: Args<'_>) -> Option<Self> {
        if !Internal::Hold.matches(args) {
            return None;
        }
        let locking = if has_keyword_at(args, Self::LOCKING_AT, b"wait") {
            Locking::Wait
        } else if has_keyword_at(args, Self::LOCKING_AT, b"more") {
            Locking::More
        } else {
            Locking::Try
        };
        Some(Self {
            id: id_in(args)?,
            primary: ShardId(shard_at(args, Self::PRIMARY_AT)?),
            locking,
            watch: WatchCheck::of(args, Self::WATCH_AT).unwrap_or_default(),
        })
    }

    /// The watch to check, if the client watches keys in this shard.
    pub(crate) fn watcher(self) -> Option<CheckedWatch> {
        checked_watch(self.id, self.watch)
    }
}

/// The commit point of two-phase commit. The primary executes the joined commands, and records the
/// decision in the same entry.
#[derive(Clone, Copy, Debug)]
pub struct Run<'a> {
    /// The transaction.
    pub id: TransactionId,
    /// The client's watch in the primary.
    pub watch: WatchCheck,
    /// The shards that must learn the decision.
    pub secondaries: &'a [ShardId],
}

impl Run<'_> {
    const WATCH_AT: usize = AFTER_ID;
    const SECONDARIES_AT: usize = AFTER_ID + 1;

    /// Builds the command.
    pub fn encode(self) -> ArgsBuf {
        let mut words = vec![self.watch.to_word()];
        words.extend(self.secondaries.iter().map(|shard| shard.0.to_string()));
        with_id(Internal::Run, self.id, &words)
    }

    /// Parses the secondaries of a `RUN`; [`id_in`] and [`watcher_in`] parse the other arguments.
    pub(crate) fn secondaries_in(args: Args<'_>) -> Option<Vec<u32>> {
        let end = args.len() - usize::from(timestamp_in(args).is_some());
        (Self::SECONDARIES_AT..end).map(|at| shard_at(args, at)).collect()
    }
}

/// Gives a `HOLD` or a `RUN` its transaction's timestamp. The request then waits for locked keys,
/// but only behind older transactions; otherwise the shard replies `BUSY`.
pub fn with_timestamp(mut request: ArgsBuf, timestamp: u64) -> ArgsBuf {
    request.push(format!("@{timestamp}").as_bytes());
    request
}

/// The timestamp of a `HOLD` or a `RUN` that has one.
pub(crate) fn timestamp_in(args: Args<'_>) -> Option<u64> {
    if !Internal::Hold.matches(args) && !Internal::Run.matches(args) {
        return None;
    }
    str::from_utf8(args.iter().last()?.strip_prefix(b"@")?).ok()?.parse().ok()
}

/// The decision of two-phase commit. The shard applies or discards the prepared commands, and
/// releases their locks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Finish<'a> {
    /// The transaction.
    pub id: TransactionId,
    /// Whether the transaction is committed.
    pub is_committed: bool,
    /// The values that the shard has lent to a call in another shard, if the committed call has
    /// changed them. The shard stores them.
    pub results: Option<&'a [u8]>,
}

impl<'a> Finish<'a> {
    /// Builds `FINISH`, or `deliver` if the decision has results.
    pub fn encode(self) -> ArgsBuf {
        if let Some(dump) = self.results {
            assert!(self.is_committed, "only a commit has results");
            return with_id(Internal::Deliver, self.id, &[dump]);
        }
        let decision = if self.is_committed { "COMMIT" } else { "ABORT" };
        with_id(Internal::Finish, self.id, &[decision])
    }

    /// Parses a `FINISH` or a `deliver`; `None` for any other command.
    pub fn of(args: Args<'a>) -> Option<Self> {
        if Internal::Deliver.matches(args) {
            Some(Self { id: id_in(args)?, is_committed: true, results: args.get(AFTER_ID) })
        } else if Internal::Finish.matches(args) {
            let is_committed = has_keyword_at(args, AFTER_ID, b"commit");
            Some(Self { id: id_in(args)?, is_committed, results: None })
        } else {
            None
        }
    }
}

/// Builds `RESOLVE`: the primary reports a commit, or else records an abort.
pub fn resolve(id: TransactionId) -> ArgsBuf {
    with_id::<&str>(Internal::Resolve, id, &[])
}

/// Builds `CLOSE`: the primary forgets a commit.
pub fn close(id: TransactionId) -> ArgsBuf {
    with_id::<&str>(Internal::Close, id, &[])
}

/// Builds `WATCH`: the shard begins or extends a watch.
pub fn watch(watch: TransactionId, keys: &[&[u8]]) -> ArgsBuf {
    with_id(Internal::Watch, watch, keys)
}

/// Builds `UNWATCH`: the shard ends a watch.
pub fn unwatch(watch: TransactionId) -> ArgsBuf {
    with_id::<&str>(Internal::Unwatch, watch, &[])
}

/// Builds `UNTOUCHED`: the shard skips the joined commands if the watch is broken. For `keys`, see
/// [`WatchCheck::keys`].
pub fn untouched(watch: TransactionId, keys: usize) -> ArgsBuf {
    with_check(Internal::Untouched, watch, keys)
}

/// Builds `ATTEMPT`: like [`untouched`], and the shard undoes the commands if a script must
/// restart. A watch with the number 0 is never broken.
pub fn attempt(watch: TransactionId, keys: usize) -> ArgsBuf {
    with_check(Internal::Attempt, watch, keys)
}

/// Builds `MARK` for a first key: the shard reports a version number of the keys.
pub fn mark(database: u8, key: &[u8]) -> ArgsBuf {
    Internal::Mark.encode_with_key(database, key)
}

/// The id with which the arguments of these commands begin.
pub(crate) fn id_in(args: Args<'_>) -> Option<TransactionId> {
    TransactionId::of(args, ID_AT)
}

/// The keys of a `WATCH`.
pub(crate) fn watched_keys(args: Args<'_>) -> impl Iterator<Item = &[u8]> {
    args.iter().skip(AFTER_ID)
}

/// The watch of an `UNTOUCHED` or an `ATTEMPT`, which takes the place of the id's number.
pub(crate) fn check_in(args: Args<'_>) -> Option<CheckedWatch> {
    CheckedWatch::of(args, AFTER_ID - 1)
}

/// The transaction of a `HOLD`, a `RUN` or a [call at home](super::home_call); `None` for any other
/// command.
pub(crate) fn begun_by(args: Args<'_>) -> Option<TransactionId> {
    // Scripts are the most frequent internal command.
    if Internal::Eval.matches_exactly(args) {
        return None;
    }
    let begins = Internal::Hold.matches(args) || Internal::Run.matches(args) || is_home_call(args);
    if begins { id_in(args) } else { None }
}

/// The watch that an `UNTOUCHED`, a `HOLD`, a `RUN` or a call at home checks.
pub(crate) fn watcher_in(args: Args<'_>) -> Option<CheckedWatch> {
    if Internal::Untouched.matches(args) {
        return check_in(args);
    }
    let id = begun_by(args)?;
    // A call at home begins with the same arguments as `HOLD`.
    let watch_at = if Internal::Run.matches(args) { Run::WATCH_AT } else { Hold::WATCH_AT };
    checked_watch(id, WatchCheck::of(args, watch_at)?)
}

/// The watch that an `ATTEMPT` checks; `None` for any other command.
pub(crate) fn attempted_watch(args: Args<'_>) -> Option<CheckedWatch> {
    if Internal::Attempt.matches(args) { check_in(args) } else { None }
}

/// A transaction's watch belongs to the transaction's node. The number 0 stands for no watch.
fn checked_watch(id: TransactionId, watch: WatchCheck) -> Option<CheckedWatch> {
    if watch.number == 0 {
        return None;
    }
    let watcher = Watcher { node: id.node, incarnation: id.incarnation, client: watch.number };
    Some(CheckedWatch { watcher, keys: watch.keys })
}

fn with_id<W: AsRef<[u8]>>(command: Internal, id: TransactionId, words: &[W]) -> ArgsBuf {
    let id = [id.node.into(), id.incarnation, id.number].map(|number: u64| number.to_string());
    command.encode(id.iter().map(String::as_bytes).chain(words.iter().map(AsRef::as_ref)))
}

fn with_check(command: Internal, watch: TransactionId, keys: usize) -> ArgsBuf {
    let check = WatchCheck { number: watch.number, keys };
    let words = [watch.node.to_string(), watch.incarnation.to_string(), check.to_word()];
    command.encode(words.iter().map(String::as_bytes))
}

fn shard_at(args: Args<'_>, at: usize) -> Option<u32> {
    u32::try_from(number(args, at)?).ok()
}

#[inline]
fn has_keyword_at(args: Args<'_>, at: usize, keyword: &[u8]) -> bool {
    args.get(at).is_some_and(|word| word.eq_ignore_ascii_case(keyword))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: TransactionId = TransactionId { node: 1, incarnation: 2, number: 3 };
    const WATCH: WatchCheck = WatchCheck { number: 7, keys: 4 };

    fn line(args: &ArgsBuf) -> String {
        args.as_args().iter().map(String::from_utf8_lossy).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn hold_keeps_its_stored_words_and_parses_back() {
        for (locking, word) in
            [(Locking::Wait, "WAIT"), (Locking::Try, "TRY"), (Locking::More, "MORE")]
        {
            let hold = Hold { id: ID, primary: ShardId(5), locking, watch: WATCH };
            assert_eq!(line(&hold.encode()), format!("FLOTILLA HOLD 1 2 3 5 {word} 7/4"));
            assert_eq!(Hold::of(hold.encode().as_args()), Some(hold));
        }
    }

    #[test]
    fn run_keeps_its_stored_words_and_parses_back() {
        let run = Run { id: ID, watch: WATCH, secondaries: &[ShardId(5), ShardId(6)] }.encode();
        assert_eq!(line(&run), "FLOTILLA RUN 1 2 3 7/4 5 6");
        assert_eq!(Run::secondaries_in(run.as_args()), Some(vec![5, 6]));
        let watch = watcher_in(run.as_args()).expect("the command has a watch");
        assert_eq!((watch.watcher.client, watch.keys), (7, 4));
    }

    #[test]
    fn finish_keeps_its_stored_words_and_parses_back() {
        for (is_committed, results, expected) in [
            (false, None, "FLOTILLA FINISH 1 2 3 ABORT"),
            (true, None, "FLOTILLA FINISH 1 2 3 COMMIT"),
            (true, Some(&b"values"[..]), "FLOTILLA deliver 1 2 3 values"),
        ] {
            let finish = Finish { id: ID, is_committed, results };
            assert_eq!(line(&finish.encode()), expected);
            assert_eq!(Finish::of(finish.encode().as_args()), Some(finish));
        }
    }
}
