//! `XSETSTATE`, by which restores and imports set the state of a stream that no command of Redis
//! can set. `values/stream/state.rs` has the forms, and makes these commands.

use flotilla_resp::encode;

use super::idempotence::{clock_for, message_of};
use super::ids::strict_id;
use super::{NO_SUCH_KEY, no_group};
use crate::execute::options::Keyword;
use crate::execute::{Failure, Lookup, WriteCall};
use crate::values::StreamEdit;
use crate::values::stream::{Delivery, Group};

/// Idle times are signed differences, which a later time could overflow.
const TIME_MS_MAX: u64 = 1 << 62;

/// `XSETSTATE key CONSUMER|PENDING|RELEASED|RECORD|MESSAGES argument [argument ...]`
pub(crate) fn xsetstate(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    call.stream(key)?.ok_or(NO_SUCH_KEY)?;
    let words: Vec<&[u8]> = call.args.iter().skip(3).collect();
    match (Keyword::of(call.arg(2)).as_slice(), &words[..]) {
        (b"consumer", &[group, consumer, seen, active]) => {
            let seen_ms = shard_ms(call, seen)?;
            let active_ms = if active == b"-1" { None } else { Some(shard_ms(call, active)?) };
            change_group(call, group, |group| {
                group.note_consumer(consumer, seen_ms, active_ms);
            })?;
        }
        (b"pending", &[group, consumer, id, at, count]) => {
            let id = strict_id(id)?;
            let at_ms = shard_ms(call, at)?;
            let count = unsigned(count)?;
            let owner = call.stream(key)?.and_then(|it| it.group(group)?.consumer(consumer));
            let consumer = owner.ok_or(Failure::Text(b"ERR no such group or consumer"))?.number;
            let delivery = Delivery { consumer, at_ms, count };
            change_group(call, group, |group| group.deliver(id, delivery))?;
        }
        (b"released", &[group, id, count]) => {
            let id = strict_id(id)?;
            let count = unsigned(count)?;
            change_group(call, group, |group| group.release(id, count))?;
        }
        (b"record", &[producer, name, id]) => {
            let id = strict_id(id)?;
            let message = message_of(producer, name)?;
            let now_ms = clock_for(call, id);
            call.edit(key, |stream: &mut StreamEdit| {
                stream.change_idempotence(|it| {
                    it.purge(now_ms);
                    it.record(message, id);
                });
            })?;
        }
        (b"messages", &[added, duplicates]) => {
            let counters = (unsigned(added)?, unsigned(duplicates)?);
            call.edit(key, |stream: &mut StreamEdit| {
                stream.change_idempotence(|it| (it.added, it.duplicates) = counters);
            })?;
        }
        _ => return Err(Failure::Syntax),
    }
    encode::ok(out);
    Ok(())
}

/// Edits a consumer group of the command's stream.
fn change_group(
    call: &mut WriteCall<'_>,
    name: &[u8],
    change: impl FnOnce(&mut Group),
) -> Result<(), Failure> {
    let key = call.arg(1);
    if call.stream(key)?.and_then(|stream| stream.group(name)).is_none() {
        return Err(no_group(key, name, ""));
    }
    call.edit(key, |stream: &mut StreamEdit| {
        stream.change_group(name, |_, group| change(group));
    })
}

/// Parses a Unix time, and converts it to the shard's clock, which may be ahead.
fn shard_ms(call: &WriteCall<'_>, text: &[u8]) -> Result<u64, Failure> {
    Ok(unsigned(text)?.min(TIME_MS_MAX) + call.state.keyspace.ahead_ms)
}

/// Parses a number, which may have all 64 bits, as in the payload of a `RESTORE`.
fn unsigned(text: &[u8]) -> Result<u64, Failure> {
    let number = str::from_utf8(text).ok().and_then(|text| text.parse().ok());
    number.ok_or(Failure::Text(b"ERR value is not an integer or out of range"))
}
