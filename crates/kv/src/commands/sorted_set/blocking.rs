//! Blocking sorted-set commands. On a shard each is a single attempt that never waits; the client's
//! node repeats the attempt.

use super::{End, SortedSetEdit, pop_first, zmpop_arguments};
use crate::args::Args;
use crate::execute::{Failure, Lookup, WriteCall, null_array, timeout};
use flotilla_resp::encode;

/// `BZPOPMIN key [key ...] timeout`
pub(crate) fn bzpopmin(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    pop(call, End::Lowest, out)
}

/// `BZPOPMAX key [key ...] timeout`
pub(crate) fn bzpopmax(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    pop(call, End::Highest, out)
}

fn pop(call: &mut WriteCall<'_>, end: End, out: &mut Vec<u8>) -> Result<(), Failure> {
    timeout::check_last(call.args)?;
    for key in call.args.iter().skip(1).take(call.args.len() - 2) {
        let Some(set) = call.sorted_set(key)? else { continue };
        let position = if end == End::Lowest { 0 } else { set.len() - 1 };
        encode::array_header(out, 3);
        encode::bulk(out, key);
        return call.edit(key, |set: &mut SortedSetEdit| {
            set.remove_at(position, |score, member| {
                encode::bulk(out, member);
                encode::double(out, score);
            });
        });
    }
    null_array(call.args, out);
    Ok(())
}

/// `BZMPOP timeout numkeys key [key ...] <MIN | MAX> [COUNT count]`
pub(crate) fn bzmpop(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let arguments = zmpop_arguments(call.args, 2)?;
    timeout::check_first(call.args)?;
    pop_first(call, 3, arguments, out)
}

/// The error for BZMPOP arguments that are invalid whatever the data.
pub(crate) fn bzmpop_error(args: Args<'_>) -> Option<Vec<u8>> {
    let checked = zmpop_arguments(args, 2).and_then(|_| timeout::check_first(args));
    checked.err().map(Failure::into_text)
}
