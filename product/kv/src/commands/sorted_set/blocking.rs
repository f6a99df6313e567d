//! The blocking commands of sorted sets, each as a single attempt that never waits.
//!
//! An attempt is a write in the log. If all its sorted sets are empty, the attempt replies null and
//! changes nothing. The client's node then waits for a key, and repeats the attempt until the
//! timeout (`node-clients/blocking`). So a shard only checks that the timeout is valid. In a
//! transaction or a script nobody repeats the attempt, and its null is the reply.
//!
//! The client's node refuses invalid arguments before it sends the command. Both sides must give
//! the same error, so `bzmpop_error` calls the command's own parser. The rows of the other two
//! commands name `timeout::last_timeout_error`.
//!
//! The caller has checked the arity, and replaces a partly written reply with the error.

use super::{End, MultiPop, SortedSetEdit, pop_first, pop_one, zmpop_arguments};
use crate::args::Args;
use crate::execute::{Failure, Lookup, WriteCall, null_array, timeout};
use flotilla_resp::encode;

/// The index of `numkeys` among the arguments of `BZMPOP`.
const NUMKEYS_AT: usize = 2;

/// `BZPOPMIN key [key ...] timeout`
pub(crate) fn bzpopmin(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    pop(call, End::Lowest, out)
}

/// `BZPOPMAX key [key ...] timeout`
pub(crate) fn bzpopmax(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    pop(call, End::Highest, out)
}

/// Pops one member from the first key that exists, and replies with the key, the member and its
/// score.
fn pop(call: &mut WriteCall<'_>, end: End, out: &mut Vec<u8>) -> Result<(), Failure> {
    timeout::check_last(call.args)?;
    // The keys stand between the name and the timeout.
    for key in call.args.iter().skip(1).take(call.args.len() - 2) {
        if call.sorted_set(key)?.is_some() {
            encode::array_header(out, 3);
            encode::bulk(out, key);
            return call.edit(key, |set: &mut SortedSetEdit| pop_one(set, end, out))?;
        }
    }
    null_array(call.args, out);
    Ok(())
}

/// `BZMPOP timeout numkeys key [key ...] <MIN | MAX> [COUNT count]`
pub(crate) fn bzmpop(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let arguments = bzmpop_arguments(call.args)?;
    pop_first(call, NUMKEYS_AT + 1, arguments, out)
}

/// The error for BZMPOP arguments that are invalid whatever the data.
pub(crate) fn bzmpop_error(args: Args<'_>) -> Option<Vec<u8>> {
    bzmpop_arguments(args).err().map(Failure::into_text)
}

/// Parses the arguments of `BZMPOP`. As in Redis, the timeout is checked last.
fn bzmpop_arguments(args: Args<'_>) -> Result<MultiPop, Failure> {
    let arguments = zmpop_arguments(args, NUMKEYS_AT)?;
    timeout::check_first(args)?;
    Ok(arguments)
}
