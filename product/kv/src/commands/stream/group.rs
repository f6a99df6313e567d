//! The commands that manage consumer groups and their pending entries: `XGROUP`, `XACK` and
//! `XPENDING`.
//!
//! `reading.rs` delivers entries, `claiming.rs` transfers them, and `values/stream/group.rs` stores
//! a group.
//!
//! Shards call these functions through the rows in `table.rs`. Every replica runs a write from its
//! log, so a result may depend only on the arguments and on replicated state. The caller has
//! checked the arity. A function that fails has changed nothing, and the caller replaces its partly
//! written reply with the error. `WriteCall::edit` creates a missing stream, so each write first
//! checks that the key exists.

use super::ids::{any_id, first_of_interval, last_of_interval, strict_id};
use super::reading::List;
use super::{count_of, no_group};
use crate::execute::number::integer;
use crate::execute::{
    Failure, Lookup, MAX_REPLY_BYTES, ReadCall, WriteCall, check_work, memory, null_array, work_max,
};
use crate::parse::until_nul;
use crate::values::StreamEdit;
use crate::values::stream::{Group, StreamId, StreamTree};
use flotilla_resp::encode;

use crate::level::Gate;

const NO_STREAM: Failure = Failure::Text(
    b"ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to \
      use the MKSTREAM option to create an empty stream automatically.",
);

/// `XGROUP CREATE key group id|$ [MKSTREAM] [ENTRIESREAD entries-read]`
pub(crate) fn create(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let is_create = true;
    let (may_create, entries_read) = options(call, is_create)?;
    let key = call.arg(2);
    let name = call.arg(3);
    let stream = call.stream(key)?;
    if stream.is_none() && !may_create {
        return Err(NO_STREAM);
    }
    let last_id = match call.arg(4) {
        b"$" => last_id(stream),
        id => strict_id(id)?,
    };
    if stream.is_some_and(|stream| stream.group(name).is_some()) {
        return Err(Failure::Text(b"BUSYGROUP Consumer Group name already exists"));
    }
    let group = Group::new(last_id, within_added(call, stream, entries_read));
    call.edit_unwatched(key, |stream: &mut StreamEdit| stream.put_group(name, group))?;
    encode::ok(out);
    Ok(())
}

/// `XGROUP SETID key group id|$ [ENTRIESREAD entries-read]`
pub(crate) fn setid(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let is_create = false;
    let (_, entries_read) = options(call, is_create)?;
    let key = call.arg(2);
    let name = call.arg(3);
    let stream = stream_with_group(call, key, name)?;
    let last_id = match call.arg(4) {
        b"$" => last_id(Some(stream)),
        id => any_id(id)?,
    };
    let entries_read = within_added(call, Some(stream), entries_read);
    call.edit_unwatched(key, |stream: &mut StreamEdit| {
        stream.change_group(name, |_, group| {
            group.last_id = last_id;
            group.entries_read = entries_read;
        });
    })?;
    // Redis emits the event even if the group stays the same.
    call.report("xgroup-setid");
    encode::ok(out);
    Ok(())
}

/// Parses the options after the id. Returns whether to create the stream, and the number of entries
/// that the group has read; that number is `None` if it is missing or -1, for unknown.
fn options(call: &WriteCall<'_>, is_create: bool) -> Result<(bool, Option<u64>), Failure> {
    let mut may_create = false;
    let mut entries_read = None;
    let mut words = call.args.iter().skip(5);
    while let Some(word) = words.next() {
        if is_create && word.eq_ignore_ascii_case(b"mkstream") {
            may_create = true;
        } else if word.eq_ignore_ascii_case(b"entriesread") && words.len() > 0 {
            let read = integer(words.next().unwrap_or_default())?;
            if read < -1 {
                return Err(Failure::Text(b"ERR value for ENTRIESREAD must be positive or -1"));
            }
            entries_read = u64::try_from(read).ok();
        } else {
            let verb = String::from_utf8_lossy(until_nul(call.arg(1))).into_owned();
            let text = format!(
                "ERR unknown subcommand or wrong number of arguments for '{verb}'. Try XGROUP HELP."
            );
            return Err(Failure::Rejected(text.into_bytes()));
        }
    }
    Ok((may_create, entries_read))
}

/// Limits a number of read entries to those ever added, as Redis 8 does. Entries below feature
/// level 2 must replay without that limit.
fn within_added(
    call: &WriteCall<'_>,
    stream: Option<&StreamTree>,
    read: Option<u64>,
) -> Option<u64> {
    let added = stream.map_or(0, |stream| stream.entries().head().entries_added);
    read.map(|read| if Gate::Redis8Options.is_open(call.level()) { read.min(added) } else { read })
}

/// The id that `$` stands for.
fn last_id(stream: Option<&StreamTree>) -> StreamId {
    stream.map_or(StreamId::ZERO, |stream| stream.entries().head().last_id)
}

/// The stream in a key, which must have this group.
fn stream_with_group<'a>(
    call: &'a impl Lookup,
    key: &[u8],
    group: &[u8],
) -> Result<&'a StreamTree, Failure> {
    let stream = call.stream(key)?.ok_or(NO_STREAM)?;
    if stream.group(group).is_some() { Ok(stream) } else { Err(no_such_group(key, group)) }
}

/// The error for a missing group of an existing stream.
pub(super) fn no_such_group(key: &[u8], group: &[u8]) -> Failure {
    let start = &b"NOGROUP No such consumer group '"[..];
    let parts = [start, until_nul(group), b"' for key name '", until_nul(key), b"'"];
    Failure::Rejected(parts.concat())
}

/// `XGROUP DESTROY key group`
pub(crate) fn destroy(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(2);
    let name = call.arg(3);
    call.stream(key)?.ok_or(NO_STREAM)?;
    let was_there =
        call.edit_unwatched(key, |stream: &mut StreamEdit| stream.remove_group(name))?;
    encode::integer(out, i64::from(was_there));
    Ok(())
}

/// `XGROUP CREATECONSUMER key group consumer`
pub(crate) fn createconsumer(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(2);
    let name = call.arg(3);
    let consumer = call.arg(4);
    let stream = stream_with_group(call, key, name)?;
    let is_new = stream.group(name).is_some_and(|group| group.consumer(consumer).is_none());
    if is_new {
        let now_ms = call.scope.now_ms;
        call.edit_unwatched(key, |stream: &mut StreamEdit| {
            stream.change_group(name, |_, group| group.note_consumer(consumer, now_ms, None));
        })?;
    }
    encode::integer(out, i64::from(is_new));
    Ok(())
}

/// `XGROUP DELCONSUMER key group consumer`
pub(crate) fn delconsumer(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(2);
    let name = call.arg(3);
    let consumer = call.arg(4);
    let group = stream_with_group(call, key, name)?.group(name);
    let found = group.and_then(|group| Some((group, group.consumer(consumer)?)));
    let mut pending = 0;
    if let Some((group, found)) = found {
        pending = group.owned_len(found.number);
        check_work(group.removal_work(pending))?;
        call.edit_unwatched(key, |stream: &mut StreamEdit| stream.remove_consumer(name, consumer))?;
    }
    encode::integer(out, pending as i64);
    Ok(())
}

/// `XACK key group id [id ...]`
pub(crate) fn xack(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let name = call.arg(2);
    if call.stream(key)?.and_then(|stream| stream.group(name)).is_none() {
        encode::integer(out, 0);
        return Ok(());
    }
    // All ids are parsed first, so that an invalid one acknowledges nothing.
    let ids: Vec<StreamId> = call.args.iter().skip(3).map(strict_id).collect::<Result<_, _>>()?;
    let count = call.edit_unwatched(key, |stream: &mut StreamEdit| {
        stream.change_group(name, |_, group| {
            ids.into_iter().filter(|id| group.acknowledge(*id)).count()
        })
    })?;
    encode::integer(out, count.unwrap_or(0) as i64);
    Ok(())
}

/// `XPENDING key group [[IDLE min-idle-time] start end count [consumer]]`
pub(crate) fn xpending(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let range = PendingRange::parse(call)?;
    let key = call.arg(1);
    let name = call.arg(2);
    let group = call.stream(key)?.and_then(|stream| stream.group(name));
    let group = group.ok_or_else(|| no_group(key, name, ""))?;
    match range {
        None => summary(call, group, out),
        Some(range) => range.list(group, call.scope.ttl_clock_ms, out),
    }
}

/// Replies with the number of pending entries, the first and last id, and each consumer's count.
fn summary(call: &ReadCall<'_>, group: &Group, out: &mut Vec<u8>) -> Result<(), Failure> {
    encode::array_header(out, 4);
    encode::integer(out, group.pending_len() as i64);
    let first = group.pending(StreamId::ZERO).next().map(|(id, _)| id);
    let Some((first, last)) = first.zip(group.last_pending_id()) else {
        encode::null(out);
        encode::null(out);
        null_array(call.args, out);
        return Ok(());
    };
    encode::bulk(out, first.to_string());
    encode::bulk(out, last.to_string());
    check_work(group.consumers_len())?;
    let mut list = List::new(MAX_REPLY_BYTES.min(memory::reply_bytes_left()));
    let owners = group.consumers().map(|it| (it.name, group.owned_len(it.number)));
    let are_all_added = owners.filter(|(_, count)| *count > 0).all(|(name, count)| {
        list.push(|out| {
            encode::array_header(out, 2);
            encode::bulk(out, name);
            encode::bulk(out, count.to_string());
        })
    });
    list.write_to(out);
    if are_all_added { Ok(()) } else { Err(Failure::ReplyTooLong) }
}

/// The range and the filters of the pending entries that `XPENDING` lists.
struct PendingRange<'a> {
    first: StreamId,
    last: StreamId,
    count: usize,
    min_idle_ms: i64,
    consumer: Option<&'a [u8]>,
}

impl<'a> PendingRange<'a> {
    /// Parses the arguments after the group; `None` if there are none, which asks for the summary.
    fn parse(call: &ReadCall<'a>) -> Result<Option<Self>, Failure> {
        let argc = call.args.len();
        if argc == 3 {
            return Ok(None);
        }
        if !(6..=9).contains(&argc) {
            return Err(Failure::Syntax);
        }
        // `start` is the index of the first id among the arguments.
        let mut start = 3;
        let mut min_idle_ms = 0;
        if call.arg(3).eq_ignore_ascii_case(b"idle") {
            min_idle_ms = integer(call.arg(4))?;
            if argc < 8 {
                return Err(Failure::Syntax);
            }
            start = 5;
        }
        let count = count_of(call.arg(start + 2))?;
        let first = first_of_interval(call.arg(start))?;
        let last = last_of_interval(call.arg(start + 1))?;
        let consumer = call.args.get(start + 3);
        Ok(Some(Self { first, last, count, min_idle_ms, consumer }))
    }

    /// Replies with the pending entries that pass the filters. Fails at the limits on the work and
    /// on the reply, since a truncated list would look complete.
    fn list(self, group: &Group, now_ms: u64, out: &mut Vec<u8>) -> Result<(), Failure> {
        let mut list = List::new(MAX_REPLY_BYTES.min(memory::reply_bytes_left()));
        let mut seen = 0;
        let mut is_too_long = false;
        // Returns whether the walk goes on.
        let mut append = |(id, delivery): (StreamId, crate::values::stream::Delivery)| {
            seen += 1;
            if id > self.last || list.len == self.count || seen > work_max() {
                return false;
            }
            // This clock may be behind the clock that recorded the delivery.
            let idle_ms = delivery.delivered_ms().map(|at_ms| now_ms.saturating_sub(at_ms) as i64);
            if idle_ms.is_some_and(|idle_ms| idle_ms < self.min_idle_ms) {
                return true;
            }
            let consumer = group.consumer_at(delivery.consumer);
            // An entry that `XNACK` has released has neither a consumer nor an idle time.
            is_too_long = !list.push(|out| {
                encode::array_header(out, 4);
                encode::bulk(out, id.to_string());
                encode::bulk(out, consumer.map_or(&b""[..], |it| it.name));
                encode::integer(out, idle_ms.unwrap_or(-1));
                encode::integer(out, delivery.count as i64);
            });
            !is_too_long
        };
        match self.consumer.map(|name| group.consumer(name)) {
            None => _ = group.pending(self.first).all(&mut append),
            Some(Some(consumer)) => _ = group.owned(consumer.number, self.first).all(&mut append),
            // An unknown consumer has no entries.
            Some(None) => {}
        }
        if is_too_long {
            return Err(Failure::ReplyTooLong);
        }
        check_work(seen)?;
        list.write_to(out);
        Ok(())
    }
}
