//! A shard's side: the reads of the transaction that locks the shard.
//!
//! `FLOTILLA read_locked transaction time kind …` passes the locks, and sees the shard at that
//! time, or at the time of the lock if that is later. Its reply is a bulk string, or an error that
//! ends the call.

use flotilla_resp::encode;
use flotilla_shard::slot_of;

use super::{pause_expiry, scope_of};
use crate::args::{Args, ArgsBuf};
use crate::documents::Documents;
use crate::execute::lending::LentValue;
use crate::execute::{Failure, Lookup, ReadCall, check_work, lowered_limit};
use crate::internal::Internal;
use crate::scope::Scope;
use crate::state::ShardView;
use crate::transactions::{TransactionId, number};
use crate::values::hash::first_expiry_ms;

pub(super) const NOT_LOCKED: &[u8] = b"-ABORTED the transaction has lost its locks\r\n";
const MALFORMED: Failure = Failure::NotExecutableHere;
/// The position of the first argument behind the kind.
const REST_AT: usize = 7;
/// Behind its first key, a parcel leaves out the values that would make it longer.
const PARCEL_BYTES: u64 = 1 << 20;
/// A value that expires sooner is never withheld, since it might be gone before the commit.
const LIFETIME_MS_MIN: u64 = 3_600_000;

/// The kinds of reads, with their further arguments.
#[derive(Clone, Copy, Debug)]
pub(super) enum LockedRead {
    /// The shard's present Unix time in milliseconds, and whether it pauses expiry.
    Time,
    /// A limit and keys: a parcel, which withholds the values above the limit.
    Values,
    /// A command on all keys: its reply.
    Listing,
    /// A key, a name for a copy of its value, and commands on that name: whether the copy is left,
    /// and the last reply.
    Trial,
}

impl LockedRead {
    pub(super) fn encode<'a>(
        self,
        (id, wall_ms): (TransactionId, u64),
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

pub(crate) fn read_locked(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let id = TransactionId::of(call.args, 2).ok_or(MALFORMED)?;
    // Once recovery has released the locks, two reads could see different states.
    let Some((held, _)) = call.lock_queue.and_then(|it| it.prepared().find(|(it, _)| it.id == id))
    else {
        out.extend_from_slice(NOT_LOCKED);
        return Ok(());
    };
    let now_ms =
        (number(call.args, 5).ok_or(MALFORMED)? + call.keyspace.ahead_ms).max(held.context.now_ms);
    let present_ms = call.wall_ms(call.scope.ttl_clock_ms);
    let scope = Scope { now_ms, ttl_clock_ms: now_ms, ..*call.scope };
    let call = &ReadCall { scope: &scope, ..*call };
    let kinds = [LockedRead::Time, LockedRead::Values, LockedRead::Listing, LockedRead::Trial];
    let body = match number(call.args, REST_AT - 1)
        .and_then(|at| kinds.get(at as usize))
        .ok_or(MALFORMED)?
    {
        LockedRead::Time => [&present_ms.to_le_bytes()[..], &[is_paused(call).into()]].concat(),
        LockedRead::Values if is_paused(call) => {
            values(&ReadCall { scope: &Scope { now_ms: 0, ..scope }, ..*call })?
        }
        LockedRead::Values => values(call)?,
        LockedRead::Listing => listing(call)?,
        LockedRead::Trial => trial(call)?,
    };
    encode::bulk(out, body);
    Ok(())
}

fn is_paused(call: &ReadCall<'_>) -> bool {
    call.documents.is_some_and(Documents::pauses_expiry)
}

fn values(call: &ReadCall<'_>) -> Result<Vec<u8>, Failure> {
    let (limit, mut parcel) = (number(call.args, REST_AT).ok_or(MALFORMED)?, Vec::new());
    for key in call.args.iter().skip(REST_AT + 1) {
        let entry = call.keyspace.find(
            call.keyspace.table(slot_of(key), call.args.database()),
            key,
            call.now_ms(),
        );
        let large = entry.filter(|entry| {
            let expiries = [entry.expires_at_ms, first_expiry_ms(entry.value)];
            entry.value.bytes() > limit
                && expiries
                    .iter()
                    .flatten()
                    .all(|at| *at > call.scope.ttl_clock_ms + LIFETIME_MS_MIN)
        });
        match large {
            Some(entry) => LentValue::withheld(key, entry.value.bytes()).write_to(&mut parcel),
            None if !parcel.is_empty()
                && parcel.len() as u64 + entry.map_or(0, |it| it.value.bytes()) > PARCEL_BYTES => {}
            None => LentValue::write_entry(call, key, entry, &mut parcel)?,
        }
    }
    Ok(parcel)
}

fn listing(call: &ReadCall<'_>) -> Result<Vec<u8>, Failure> {
    let ReadCall { keyspace, documents, context, lock_queue, .. } = *call;
    let (command, mut reply) =
        (command_of(call, call.args.get(REST_AT).ok_or(MALFORMED)?)?, Vec::new());
    ShardView { keyspace, documents, context, lock_queue }.admit_and_read(
        call.scope,
        command.as_args(),
        &mut reply,
    )?;
    Ok(reply)
}

/// The copy of a collection shares its nodes, so the cost does not grow with its size.
fn trial(call: &ReadCall<'_>) -> Result<Vec<u8>, Failure> {
    check_work(call.args.len())?;
    let (key, database) = (call.args.get(REST_AT).ok_or(MALFORMED)?, call.args.database());
    let entry = call
        .keyspace
        .find(call.keyspace.table(slot_of(key), database), key, call.now_ms())
        .ok_or(MALFORMED)?;
    let mut state = call.empty_state();
    state.set_random_seed(call.seed);
    if is_paused(call) {
        pause_expiry(&mut state);
    }
    let name = call.args.get(REST_AT + 1).ok_or(MALFORMED)?;
    let at = state.keyspace.table(slot_of(name), database);
    state.keyspace.set_value(at, name, entry.value, entry.expires_at_ms);
    let (elements, now_ms, mut body) = (lowered_limit(), call.scope.ttl_clock_ms, vec![0]);
    for command in call.args.iter().skip(REST_AT + 2) {
        let command = command_of(call, command)?;
        body.truncate(1);
        if !state.write_within(
            &scope_of(command.as_args(), now_ms),
            command.as_args(),
            elements,
            &mut body,
        ) {
            return Err(Failure::TooMuchWork);
        }
    }
    body[0] = state.keyspace.find(at, name, now_ms).is_some().into();
    Ok(body)
}

/// An encoded command, in the database of the read.
fn command_of(call: &ReadCall<'_>, bytes: &[u8]) -> Result<ArgsBuf, Failure> {
    let mut command = ArgsBuf::from(Args::parse(bytes).map_err(|_| MALFORMED)?);
    command.set_database(call.args.database());
    Ok(command)
}
