//! `XINFO`: reports on a stream, its consumer groups and their consumers.
//!
//! All subcommands only read. Clients parse these maps, so the fields have the names and the order
//! of Redis, and each `map_header` must count the fields that follow it. A list that is too long
//! for a reply fails the command.
//!
//! Times are stored on the shard's clock, which may be ahead of the wall clock. `wall_ms` converts
//! a stored time to a Unix time, and an idle time counts up to `ttl_clock_ms`, the present on the
//! shard's clock.

use super::group::no_such_group;
use super::ids::id_time_ms;
use super::reading::{List, write_entries, write_entry};
use super::trimming::BLOCK;
use super::{NO_SUCH_KEY, count_of};
use crate::execute::number::integer;
use crate::execute::{Failure, Lookup, MAX_REPLY_BYTES, ReadCall, check_work, memory};
use crate::level::Gate;
use crate::parse::until_nul;
use crate::values::stream::{Consumer, Entries, Group, Idempotence, ReadCounter, StreamId};
use flotilla_resp::encode;

/// The default number of entries, and of pending entries, that `XINFO STREAM FULL` returns.
const COUNT_DEFAULT: usize = 10;

/// `XINFO STREAM key [FULL [COUNT count]]`
pub(crate) fn stream(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let stream = call.stream(call.arg(2))?.ok_or(NO_SUCH_KEY)?;
    let count = full_count(call)?;
    let entries = stream.entries();
    let has_all_fields = Gate::AllStreamFields.is_open(call.level());
    let unused = has_all_fields.then(Idempotence::default);
    let producers = stream.idempotence().or(unused.as_ref());
    let of_producers = producers.map(|it| producer_fields(it, id_time_ms(call)));
    let more = of_producers.map_or(0, |fields| fields.len());
    // After the 7 fields of the head come `entries` and `groups` with `FULL`, or else `groups`,
    // `first-entry` and `last-entry`.
    encode::map_header(out, more + if count.is_some() { 9 } else { 10 });
    write_head(entries, out);
    for (name, number) in of_producers.into_iter().flatten() {
        integer_field(name, number as i64, out);
    }
    let Some(count) = count else {
        integer_field("groups", stream.groups_len() as i64, out);
        let first = entries.from(0).next();
        let last = entries.back(entries.len()).next();
        for (name, entry) in [("first-entry", first), ("last-entry", last)] {
            encode::bulk(out, name);
            match entry {
                Some((id, fields)) => write_entry(id, fields, out),
                None => encode::null(out),
            }
        }
        return Ok(());
    };
    let given = count.min(entries.len());
    encode::bulk(out, "entries");
    encode::array_header(out, given);
    write_entries(entries.from(0).take(given), out)?;
    encode::bulk(out, "groups");
    let reads = ReadCounter::of(entries, call.level());
    list(stream.groups(), out, |(name, group), out| {
        let released = group.released_len();
        let shows_released = has_all_fields || released > 0;
        encode::map_header(out, 7 + usize::from(shows_released));
        write_group(name, group, reads, out);
        integer_field("pel-count", group.pending_len() as i64, out);
        if shows_released {
            integer_field("nacked-count", released as i64, out);
        }
        encode::bulk(out, "pending");
        let pending = group.pending(StreamId::ZERO).take(count);
        list(pending, out, |(id, delivery), out| {
            encode::array_header(out, 4);
            encode::bulk(out, id.to_string());
            encode::bulk(out, group.consumer_at(delivery.consumer).map_or(&b""[..], |it| it.name));
            encode::integer(out, delivery.delivered_ms().map_or(0, |it| call.wall_ms(it) as i64));
            encode::integer(out, delivery.count as i64);
            Ok(())
        })?;
        encode::bulk(out, "consumers");
        list(group.consumers(), out, |consumer, out| {
            write_consumer(call, group, consumer, count, out)
        })
    })
}

/// The number of entries to return with `FULL`; `None` without `FULL`.
fn full_count(call: &ReadCall<'_>) -> Result<Option<usize>, Failure> {
    let mut words = call.args.iter().skip(3);
    let is_full = words.next().map(|word| word.eq_ignore_ascii_case(b"full"));
    let has_count = words.next().map(|word| word.eq_ignore_ascii_case(b"count"));
    let count = words.next();
    let behind = words.next();
    match (is_full, has_count, count, behind) {
        (None, ..) => Ok(None),
        (Some(true), None, ..) => Ok(Some(COUNT_DEFAULT)),
        // As in Redis, 0 means all, and a negative count means the default.
        (Some(true), Some(true), Some(count), None) => Ok(Some(match integer(count)? {
            0 => usize::MAX,
            ..0 => COUNT_DEFAULT,
            _ => count_of(count)?,
        })),
        _ => {
            let start = &b"ERR unknown subcommand or wrong number of arguments for '"[..];
            let parts = [start, until_nul(call.arg(1)), b"'. Try XINFO HELP."];
            Err(Failure::Rejected(parts.concat()))
        }
    }
}

/// The fields about idempotent producers.
fn producer_fields(state: &Idempotence, now_ms: u64) -> [(&'static str, u64); 6] {
    let [producers, records] = state.tracked(now_ms);
    [
        ("idmp-duration", state.window.seconds),
        ("idmp-maxsize", state.window.records),
        ("pids-tracked", producers as u64),
        ("iids-tracked", records as u64),
        ("iids-added", state.added),
        ("iids-duplicates", state.duplicates),
    ]
}

/// Writes the 7 fields with which each form of `XINFO STREAM` begins.
fn write_head(entries: &Entries, out: &mut Vec<u8>) {
    let len = entries.len();
    let head = entries.head();
    // We have no radix tree, so its sizes are derived: Redis begins a block after every `BLOCK`
    // entries, and the first block may have lost some.
    let gone = (head.entries_added as usize).wrapping_sub(len) % BLOCK;
    let blocks = if len == 0 { 0 } else { (gone + len).div_ceil(BLOCK) };
    integer_field("length", len as i64, out);
    integer_field("radix-tree-keys", blocks as i64, out);
    integer_field("radix-tree-nodes", blocks as i64 + 1, out);
    id_field("last-generated-id", head.last_id, out);
    id_field("max-deleted-entry-id", head.max_deleted_id, out);
    integer_field("entries-added", head.entries_added as i64, out);
    id_field("recorded-first-entry-id", entries.first_id().unwrap_or(StreamId::ZERO), out);
}

/// Writes a group's name, last id and read counters.
fn write_group(name: &[u8], group: &Group, reads: ReadCounter, out: &mut Vec<u8>) {
    encode::bulk(out, "name");
    encode::bulk(out, name);
    id_field("last-delivered-id", group.last_id, out);
    write_reads(group, reads, out);
}

/// Writes the number of entries that a group has read, and of those that it has yet to read. Each
/// is null if it is unknown.
fn write_reads(group: &Group, reads: ReadCounter, out: &mut Vec<u8>) {
    let entries_read = group.entries_read.map(|read| read as i64);
    for (name, number) in [("entries-read", entries_read), ("lag", reads.lag(group))] {
        encode::bulk(out, name);
        match number {
            Some(number) => encode::integer(out, number),
            None => encode::null(out),
        }
    }
}

/// Writes a consumer for `XINFO STREAM FULL`, with up to `count` of its pending entries.
fn write_consumer(
    call: &ReadCall<'_>,
    group: &Group,
    consumer: Consumer<'_>,
    count: usize,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    encode::map_header(out, 5);
    encode::bulk(out, "name");
    encode::bulk(out, consumer.name);
    integer_field("seen-time", call.wall_ms(consumer.seen_ms) as i64, out);
    let active_ms = consumer.active_ms.map_or(-1, |at_ms| call.wall_ms(at_ms) as i64);
    integer_field("active-time", active_ms, out);
    integer_field("pel-count", group.owned_len(consumer.number) as i64, out);
    encode::bulk(out, "pending");
    let owned = group.owned(consumer.number, StreamId::ZERO).take(count);
    list(owned, out, |(id, delivery), out| {
        encode::array_header(out, 3);
        encode::bulk(out, id.to_string());
        encode::integer(out, call.wall_ms(delivery.at_ms) as i64);
        encode::integer(out, delivery.count as i64);
        Ok(())
    })
}

/// `XINFO GROUPS key`
pub(crate) fn groups(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let stream = call.stream(call.arg(2))?.ok_or(NO_SUCH_KEY)?;
    let reads = ReadCounter::of(stream.entries(), call.level());
    list(stream.groups(), out, |(name, group), out| {
        encode::map_header(out, 6);
        encode::bulk(out, "name");
        encode::bulk(out, name);
        integer_field("consumers", group.consumers_len() as i64, out);
        integer_field("pending", group.pending_len() as i64, out);
        id_field("last-delivered-id", group.last_id, out);
        write_reads(group, reads, out);
        Ok(())
    })
}

/// `XINFO CONSUMERS key group`
pub(crate) fn consumers(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(2);
    let name = call.arg(3);
    let group = call.stream(key)?.ok_or(NO_SUCH_KEY)?.group(name);
    let group = group.ok_or_else(|| no_such_group(key, name))?;
    check_work(group.consumers_len())?;
    let since = |at_ms: u64| call.scope.ttl_clock_ms.saturating_sub(at_ms) as i64;
    list(group.consumers(), out, |consumer, out| {
        encode::map_header(out, 4);
        encode::bulk(out, "name");
        encode::bulk(out, consumer.name);
        integer_field("pending", group.owned_len(consumer.number) as i64, out);
        integer_field("idle", since(consumer.seen_ms), out);
        integer_field("inactive", consumer.active_ms.map_or(-1, since), out);
        Ok(())
    })
}

fn integer_field(name: &str, number: i64, out: &mut Vec<u8>) {
    encode::bulk(out, name);
    encode::integer(out, number);
}

fn id_field(name: &str, id: StreamId, out: &mut Vec<u8>) {
    encode::bulk(out, name);
    encode::bulk(out, id.to_string());
}

/// Appends a list, if it fits into a reply.
fn list<T>(
    items: impl Iterator<Item = T>,
    out: &mut Vec<u8>,
    mut write: impl FnMut(T, &mut Vec<u8>) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut list = List::new(MAX_REPLY_BYTES.min(memory::reply_bytes_left()));
    for item in items {
        let mut written = Ok(());
        let is_added = list.push(|out| written = write(item, out));
        written?;
        if !is_added {
            return Err(Failure::ReplyTooLong);
        }
    }
    list.write_to(out);
    Ok(())
}
