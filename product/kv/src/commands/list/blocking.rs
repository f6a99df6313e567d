//! The blocking list commands, each as a single attempt that never waits.
//!
//! An attempt is a write in the log. If all its lists are empty, the attempt replies null and
//! changes nothing. The client's node then waits for a key, and repeats the attempt until the
//! timeout (`node-clients/blocking`).
//!
//! So a shard only checks that the timeout is valid. The node also keeps the order of the waiting
//! clients. In a transaction or a script nobody repeats the attempt, and its null is the reply.
//!
//! The client's node refuses invalid arguments before it sends the command, which saves a log
//! entry. Both sides must give the same error, so each `…_error` function calls the command's own
//! parser. `BLPOP`, `BRPOP` and `BRPOPLPUSH` have only a timeout to check, and their rows in
//! `table.rs` name `timeout::last_timeout_error`.
//!
//! The caller has checked the arity, and replaces a partly written reply with the error. A list
//! that exists is never empty (`mod.rs`).

use super::{MultiPop, Side, lmpop_arguments, move_one, pop_first};
use crate::args::Args;
use crate::execute::{Failure, Lookup, WriteCall, null_array, timeout};
use flotilla_resp::encode;

/// The index of `numkeys` among the arguments of `BLMPOP`.
const NUMKEYS_AT: usize = 2;
/// The indexes of the source's end and of the destination's end among the arguments of `BLMOVE`.
const FROM_AT: usize = 3;
const TO_AT: usize = 4;

/// `BLPOP key [key ...] timeout`
pub(crate) fn blpop(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    pop(call, Side::Left, out)
}

/// `BRPOP key [key ...] timeout`
pub(crate) fn brpop(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    pop(call, Side::Right, out)
}

/// Pops one element from the first key that exists, and replies with the key and the element.
fn pop(call: &mut WriteCall<'_>, side: Side, out: &mut Vec<u8>) -> Result<(), Failure> {
    timeout::check_last(call.args)?;
    // The keys stand between the name and the timeout.
    for key in call.args.iter().skip(1).take(call.args.len() - 2) {
        if call.list(key)?.is_some() {
            encode::array_header(out, 2);
            encode::bulk(out, key);
            call.edit(key, |list| side.pop(list, |element| element.write_to(out)))??;
            return Ok(());
        }
    }
    // The arguments carry the client's protocol, and RESP2 has a null of its own for arrays.
    null_array(call.args, out);
    Ok(())
}

/// `BLMPOP timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]`
pub(crate) fn blmpop(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let arguments = blmpop_arguments(call.args)?;
    pop_first(call, NUMKEYS_AT + 1, arguments, out)
}

/// The error for BLMPOP arguments that are invalid whatever the data.
pub(crate) fn blmpop_error(args: Args<'_>) -> Option<Vec<u8>> {
    blmpop_arguments(args).err().map(Failure::into_text)
}

/// Parses the arguments of `BLMPOP`. As in Redis, the timeout is checked last.
fn blmpop_arguments(args: Args<'_>) -> Result<MultiPop, Failure> {
    let arguments = lmpop_arguments(args, NUMKEYS_AT)?;
    timeout::check_first(args)?;
    Ok(arguments)
}

/// `BLMOVE source destination LEFT|RIGHT LEFT|RIGHT timeout`
pub(crate) fn blmove(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let (from, to) = blmove_arguments(call.args)?;
    move_one(call, from, to, out)
}

/// The error for BLMOVE arguments that are invalid whatever the data.
pub(crate) fn blmove_error(args: Args<'_>) -> Option<Vec<u8>> {
    blmove_arguments(args).err().map(Failure::into_text)
}

/// Parses the arguments of `BLMOVE`. Returns the source's end and the destination's end.
fn blmove_arguments(args: Args<'_>) -> Result<(Side, Side), Failure> {
    let from = Side::parse(args.get(FROM_AT).unwrap_or_default())?;
    let to = Side::parse(args.get(TO_AT).unwrap_or_default())?;
    timeout::check_last(args)?;
    Ok((from, to))
}

/// `BRPOPLPUSH source destination timeout`
pub(crate) fn brpoplpush(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    timeout::check_last(call.args)?;
    move_one(call, Side::Right, Side::Left, out)
}
