//! Compound commands: many single-key commands of one transaction as one request (P15).
//!
//! Each request costs a number, a session record and an answer on the event loops of all nodes. A
//! compound has these costs once, and its commands run in one job.
//!
//! A compound is `FLOTILLA pack key command [key command ...]`, or `pack_ro` if no command writes.
//! Each command is encoded as [`Args`], and its key is repeated so that locks and expiries treat
//! the compound like any command with several keys. In the reply, each command's reply is a bulk
//! string.
//!
//! Each command runs as it would alone: an error is that command's reply, and the others go on.

use flotilla_resp::encode;
use flotilla_shard::{Slot, slot_of};

use super::reply_too_long;
use super::{
    Failure, ReadCall, WriteCall, admit, check_lowered_limit, finish_reply, may_have_long_reply,
    run_read,
};
use super::{full_reply_max, memory, require_job};
use crate::args::{Args, ArgsBuf};
use crate::command::{Role, Route, Run, Spec, entry_of};
use crate::hashing::hash_words;
use crate::internal::Internal;
use crate::parse::parse_i64;
use crate::scope::Scope;

/// The key of a command that may go into a compound; `None` if the command may use another key or
/// database, or carries a serialized value.
pub fn key_of<'a>(spec: &Spec, args: Args<'a>) -> Option<&'a [u8]> {
    let is_plain = spec.route == Route::Keyed
        && !matches!(spec.role, Role::Restore | Role::Move)
        && !spec.reads_unnamed_keys(args)
        && !spec.may_write_partners();
    if is_plain { spec.only_key(args) } else { None }
}

/// Begins a compound of commands for one database.
pub fn begin(is_write: bool, database: u8) -> ArgsBuf {
    let mut compound =
        if is_write { Internal::Compound } else { Internal::CompoundReadOnly }.encode([]);
    compound.set_database(database);
    // The commands have their own events.
    compound.set_quiet();
    compound
}

/// Adds a command with its key to a compound.
pub fn add(compound: &mut ArgsBuf, key: &[u8], args: Args<'_>) {
    compound.push(key);
    compound.push(args.bytes());
}

/// Takes the next command's reply off the reply of a compound. An error of the whole compound is
/// the reply of each command.
pub fn next_reply<'a>(replies: &mut &'a [u8]) -> &'a [u8] {
    if replies.starts_with(b"-") {
        return replies;
    }
    next_bulk(replies).unwrap_or(b"-ERR a shard gave a reply of an unexpected form\r\n")
}

/// Takes the bulk string with which `replies` begin.
pub(crate) fn next_bulk<'a>(replies: &mut &'a [u8]) -> Option<&'a [u8]> {
    let all = replies.strip_prefix(b"$")?;
    let digits = all.iter().position(|byte| *byte == b'\r')?;
    let length = usize::try_from(parse_i64(&all[..digits])?).ok()?;
    let (reply, rest) = all.get(digits + 2..)?.split_at_checked(length)?;
    *replies = rest.get(2..)?;
    Some(reply)
}

/// Whether the reply of any command of a compound can be as long as a value.
pub(crate) fn has_long_reply(compound: Args<'_>) -> bool {
    commands(compound).flatten().any(|(_, args)| may_have_long_reply(args))
}

/// `FLOTILLA pack key command [key command ...]`
pub(crate) fn write(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    // A later command could not pause, since the earlier ones have changed keys.
    require_job()?;
    let scope = call.scope;
    run_each(call.args, out, |slot, args, reply| {
        call.state.write(&Scope { slot: Some(slot), ..*scope }, args, reply);
        if call.state.context.meter.is_exceeded() { Err(Failure::NeedsMemory) } else { Ok(()) }
    })
}

/// `FLOTILLA pack_ro key command [key command ...]`
pub(crate) fn read(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    // Under a lowered limit, the whole compound fails and runs again as a job. Otherwise that
    // limit's error would become the reply of a single command.
    check_lowered_limit(usize::MAX)?;
    let mut seed = call.seed;
    run_each(call.args, out, |slot, args, reply| {
        let scope = Scope { slot: Some(slot), ..*call.scope };
        // Each command gets random choices of its own.
        seed = hash_words(seed, 0, 0);
        let done = match admit(&scope, args) {
            Some(spec @ Spec { run: Run::Read(run), .. }) => {
                run_read(*run, ReadCall { scope: &scope, spec, args, seed, ..*call }, reply)
            }
            _ => Err(Failure::NotExecutableHere),
        };
        match memory::with_cause(done) {
            Err(Failure::NeedsMemory) => return Err(Failure::NeedsMemory),
            done => finish_reply(done, 0, reply),
        }
        memory::reserve(reply.len() * memory::READ_REPLY_COPIES)
    })
}

/// Runs the commands of a compound in order, and appends their replies. A lack of memory fails the
/// whole compound, and the meter then rolls its writes back.
fn run_each(
    compound: Args<'_>,
    out: &mut Vec<u8>,
    mut run: impl FnMut(Slot, Args<'_>, &mut Vec<u8>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let end = out.len() + full_reply_max();
    let mut reply = Vec::new();
    for command in commands(compound) {
        reply.clear();
        match command {
            None => Failure::NotExecutableHere.write_to(&mut reply),
            // The reply is full. Commands with short replies still run.
            Some((_, args)) if out.len() > end && may_have_long_reply(args) => {
                reply.extend(reply_too_long(full_reply_max()));
            }
            Some((slot, args)) => run(slot, args, &mut reply)?,
        }
        encode::bulk(out, &reply);
    }
    Ok(())
}

/// The commands of a compound with their slots; `None` for a malformed command.
pub(crate) fn commands(compound: Args<'_>) -> impl Iterator<Item = Option<(Slot, Args<'_>)>> {
    let mut words = compound.iter().skip(2);
    std::iter::from_fn(move || {
        let key = words.next()?;
        let command = words.next()?;
        // The locks cover the listed key, so the command must use no other.
        let has_key =
            |args: &Args<'_>| entry_of(*args).and_then(|it| key_of(it, *args)) == Some(key);
        Some(Args::parse(command).ok().filter(has_key).map(|args| (slot_of(key), args)))
    })
}
