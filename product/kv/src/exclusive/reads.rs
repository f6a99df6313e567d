//! A shard's side of an exclusive call: the reads of the transaction that locks the shard.
//!
//! An exclusive call locks all data shards, and runs on its client's node ([`super`]). These reads
//! are in no log. `FLOTILLA read_locked transaction time kind …` bypasses the locks, and sees the
//! shard at that time, or at the time of the lock if that is later. Its reply is a bulk string, or
//! an error that ends the call.
//!
//! | kind | further arguments | content of the reply |
//! |---|---|---|
//! | 0, `Time` | | Unix milliseconds (8 bytes, little-endian); 1 if expiry is paused, else 0 |
//! | 1, `Values` | a size limit, keys | [`LentValue`]s; only the size of a value above the limit |
//! | 2, `Listing` | a command on all keys | the command's reply |
//! | 3, `DryRun` | a key, a name for its copy, commands | 1 if the copy remains; the last reply |
//!
//! Invariant: the reads of one call see the same keys at the same time, and change nothing.

use flotilla_resp::encode;
use flotilla_shard::slot_of;

use super::scope_of;
use crate::args::{Args, ArgsBuf};
use crate::entry::Chunk;
use crate::execute::lending::LentValue;
use crate::execute::transaction_commands::watcher_in;
use crate::execute::{Failure, Lookup, ReadCall, check_work, lowered_limit};
use crate::internal::Internal;
use crate::keyspace::{BEFORE_ANY_EXPIRY_MS, Entry};
use crate::metadata::Metadata;
use crate::scope::Scope;
use crate::selection::Selection;
use crate::state::ShardView;
use crate::transactions::{TransactionId, number};
use crate::values::hash::first_expiry_ms;

pub(super) const NOT_LOCKED: &[u8] = b"-ABORTED the transaction has lost its locks\r\n";
const MALFORMED: Failure = Failure::NotExecutableHere;
/// The positions of the arguments. A transaction's id takes three.
const TRANSACTION_AT: usize = 2;
const TIME_AT: usize = 5;
const KIND_AT: usize = 6;
const REST_AT: usize = 7;
/// After its first key, a reply leaves out the values that would make it longer than this.
const VALUES_BYTES_MAX: u64 = 1 << 20;
/// A value that expires sooner is never withheld, since it might be gone before the commit.
const LIFETIME_MS_MIN: u64 = 3_600_000;

/// The kinds of reads, in the order of their numbers on the wire.
#[derive(Clone, Copy, Debug)]
pub(super) enum LockedRead {
    Time,
    Values,
    Listing,
    DryRun,
}

impl LockedRead {
    const ALL: [Self; 4] = [Self::Time, Self::Values, Self::Listing, Self::DryRun];

    /// Encodes a read of the transaction `id`, whose call runs at the Unix time `wall_ms`.
    pub(super) fn encode<'a>(
        self,
        id: TransactionId,
        wall_ms: u64,
        database: u8,
        rest: impl IntoIterator<Item = &'a [u8]>,
    ) -> ArgsBuf {
        let numbers = [id.node.into(), id.incarnation, id.number, wall_ms, self as u64];
        let mut args = Internal::ReadLocked.encode_with_numbers(&[], &numbers);
        rest.into_iter().for_each(|word| args.push(word));
        args.set_database(database);
        args
    }
}

/// `FLOTILLA read_locked transaction time kind …`
pub(crate) fn read_locked(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let id = TransactionId::of(call.args, TRANSACTION_AT).ok_or(MALFORMED)?;
    let held = call.lock_queue.and_then(|queue| queue.prepared().find(|(held, _)| held.id == id));
    // Once recovery has released the locks, two reads could see different states.
    let Some((held, group)) = held else {
        out.extend_from_slice(NOT_LOCKED);
        return Ok(());
    };
    let wall_ms = number(call.args, TIME_AT).ok_or(MALFORMED)?;
    // The call's time stands still, as in a script of Redis. But a key that had expired before the
    // lock must not come back.
    let now_ms = (wall_ms + call.keyspace.ahead_ms).max(held.context.now_ms);
    let present_ms = call.scope.ttl_clock_ms;
    let scope = Scope { now_ms, ttl_clock_ms: now_ms, ..*call.scope };
    let call = &ReadCall { scope: &scope, ..*call };
    let kind = number(call.args, KIND_AT).ok_or(MALFORMED)?;
    let body = match LockedRead::ALL.get(kind as usize).ok_or(MALFORMED)? {
        LockedRead::Time => {
            let time_ms = latest_call_time_ms(call, group, held.context.now_ms, present_ms);
            let is_paused = call.metadata.is_some_and(Metadata::pauses_expiry);
            let words = call.metadata.and_then(Metadata::imported).map(|it| it.words());
            let selection = words.as_ref().map_or_default(|it| it.as_args().bytes());
            [&call.wall_ms(time_ms).to_le_bytes()[..], selection, &[is_paused.into()]].concat()
        }
        LockedRead::Values => values(call)?,
        LockedRead::Listing => listing(call)?,
        LockedRead::DryRun => dry_run(call)?,
    };
    encode::bulk(out, body);
    Ok(())
}

/// The present, or else the time of the lock if a watched key may have expired since. The lock has
/// checked the watch, so the call must still see that key.
fn latest_call_time_ms(call: &ReadCall<'_>, group: &[u8], locked_ms: u64, present_ms: u64) -> u64 {
    let hold = Chunk::validated(group).commands().next();
    let is_watched = hold.is_some_and(|hold| watcher_in(hold.args).is_some());
    if is_watched && call.keyspace.expires_between(locked_ms, present_ms) {
        return locked_ms;
    }
    present_ms
}

/// The records of the requested keys. A large value is *withheld*: its record has only the size.
fn values(call: &ReadCall<'_>) -> Result<Vec<u8>, Failure> {
    let bytes_max = number(call.args, REST_AT).ok_or(MALFORMED)?;
    let mut records = Vec::new();
    let paused = Scope { now_ms: BEFORE_ANY_EXPIRY_MS, ..*call.scope };
    for key in call.args.iter().skip(REST_AT + 1) {
        let database = call.args.database();
        // While the shard follows a Redis, only that server removes its keys (P31).
        let is_paused = call.metadata.is_some_and(|it| it.pauses_expiry_of(database, key));
        let call = &ReadCall { scope: if is_paused { &paused } else { call.scope }, ..*call };
        let table = call.keyspace.table(slot_of(key), database);
        let entry = call.keyspace.find(table, key, call.now_ms());
        let bytes = entry.map_or(0, |entry| entry.value.bytes());
        if bytes > bytes_max && entry.is_some_and(|entry| outlives_call(call, entry)) {
            LentValue::withheld(key, bytes).write_to(&mut records);
        } else if records.is_empty() || records.len() as u64 + bytes <= VALUES_BYTES_MAX {
            // The call waits for the first key. It asks again for another key that it needs.
            LentValue::write_entry(call, key, entry, &mut records)?;
        }
    }
    Ok(records)
}

/// Whether neither a key nor a field of its hash expires before the call can commit.
fn outlives_call(call: &ReadCall<'_>, entry: Entry<'_>) -> bool {
    let horizon_ms = call.scope.ttl_clock_ms + LIFETIME_MS_MIN;
    let expiries_ms = [entry.expires_at_ms, first_expiry_ms(entry.value)];
    expiries_ms.into_iter().flatten().all(|at_ms| at_ms > horizon_ms)
}

fn listing(call: &ReadCall<'_>) -> Result<Vec<u8>, Failure> {
    let command = command_of(call, call.args.get(REST_AT).ok_or(MALFORMED)?)?;
    let ReadCall { keyspace, metadata, context, lock_queue, .. } = *call;
    let view = ShardView { keyspace, metadata, context, lock_queue };
    let mut reply = Vec::new();
    view.admit_and_read(call.scope, command.as_args(), &mut reply)?;
    Ok(reply)
}

/// Runs commands on a copy of one value. Collections are copy-on-write, so the cost does not grow
/// with their size.
fn dry_run(call: &ReadCall<'_>) -> Result<Vec<u8>, Failure> {
    check_work(call.args.len())?;
    let database = call.args.database();
    let key = call.args.get(REST_AT).ok_or(MALFORMED)?;
    let table = call.keyspace.table(slot_of(key), database);
    let entry = call.keyspace.find(table, key, call.now_ms()).ok_or(MALFORMED)?;

    let mut state = call.empty_state();
    state.set_random_seed(call.seed);
    if call.metadata.is_some_and(|it| it.pauses_expiry_of(database, key)) {
        state.metadata = Some(Box::new(Metadata::pausing(&Selection::default())));
    }
    // The call may have renamed the key, and its commands use the new name.
    let copy_name = call.args.get(REST_AT + 1).ok_or(MALFORMED)?;
    let copy_table = state.keyspace.table(slot_of(copy_name), database);
    state.keyspace.set_value(copy_table, copy_name, entry.value, entry.expires_at_ms);

    let elements_max = lowered_limit();
    let now_ms = call.scope.ttl_clock_ms;
    // The first byte will say whether the copy remains.
    let mut body = vec![0];
    for command in call.args.iter().skip(REST_AT + 2) {
        let command = command_of(call, command)?;
        let scope = scope_of(command.as_args(), now_ms);
        // The call has the replies of all commands but the last.
        body.truncate(1);
        if !state.write_within(&scope, command.as_args(), elements_max, &mut body) {
            return Err(Failure::TooMuchWork);
        }
    }
    let copy_remains = state.keyspace.find(copy_table, copy_name, now_ms).is_some();
    body[0] = copy_remains.into();
    Ok(body)
}

/// An encoded command, in the database of the read.
fn command_of(call: &ReadCall<'_>, bytes: &[u8]) -> Result<ArgsBuf, Failure> {
    let mut command = ArgsBuf::from(Args::parse(bytes).map_err(|_| MALFORMED)?);
    command.set_database(call.args.database());
    Ok(command)
}
