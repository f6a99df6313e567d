//! `SLOWLOG` and its subcommands, except `HELP`.
//!
//! This file only formats this node's slow log (`stats/timing/slow_log.rs`), as Redis 7 does.
//! Blocking commands are not timed. Commands of one name that arrive together and are answered
//! together share one entry.
//!
//! The command table has checked that `LEN` and `RESET` have no further argument.

use flotilla_kv::command::SlowLogVerb;
use flotilla_resp::encode;

use super::{Change, NodeAction, View, done, integer};
use crate::connection::Client;

/// The default number of entries for `SLOWLOG GET`.
const COUNT_DEFAULT: usize = 10;

const TOO_MANY_ARGUMENTS: &str =
    "ERR unknown subcommand or wrong number of arguments for 'GET'. Try SLOWLOG HELP.";

/// Answers a `SLOWLOG` subcommand. `RESET` replies `OK`, and returns the action by which the node
/// then clears the log.
pub(super) fn reply(
    client: &Client,
    verb: SlowLogVerb,
    view: &dyn View,
    out: &mut Vec<u8>,
) -> Change {
    let log = &view.timing().slow_log;
    match verb {
        SlowLogVerb::Len => encode::integer(out, log.entries().len() as i64),
        SlowLogVerb::Reset => {
            return done(NodeAction::ResetSlowLog, out);
        }
        SlowLogVerb::Get => match count(client) {
            Err(error) => encode::error(out, error),
            Ok(count) => {
                encode::array_header(out, log.entries().len().min(count));
                // The log yields its newest entry first, as Redis does.
                for entry in log.entries().take(count) {
                    encode::array_header(out, 6);
                    encode::integer(out, entry.id as i64);
                    encode::integer(out, entry.unix_seconds as i64);
                    encode::integer(out, entry.work.micros as i64);
                    let args = entry.work.args.as_args();
                    encode::array_header(out, args.len());
                    args.iter().for_each(|word| encode::bulk(out, word));
                    encode::bulk(out, &entry.work.client.address);
                    encode::bulk(out, &entry.work.client.name);
                }
            }
        },
    }
    Change::default()
}

/// Parses the number of entries that `SLOWLOG GET [count]` requests; -1 asks for all.
fn count(client: &Client) -> Result<usize, &'static str> {
    let args = client.args();
    let Some(word) = args.get(2) else { return Ok(COUNT_DEFAULT) };
    // The command table has no upper bound for the arguments of `GET`.
    if args.get(3).is_some() {
        return Err(TOO_MANY_ARGUMENTS);
    }
    match integer(word) {
        Some(-1) => Ok(usize::MAX),
        Some(count @ 0..) => Ok(count as usize),
        _ => Err("ERR count should be greater than or equal to -1"),
    }
}
