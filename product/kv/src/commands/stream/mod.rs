//! The commands that add entries to a stream, trim it, and set its last id. Deleting, reading,
//! consumer groups and `XINFO` have files of their own, and [`crate::values::stream`] stores a
//! stream.
//!
//! Shards call these functions through the rows in `table.rs`. Every replica runs a write from its
//! log, so a result may depend only on the arguments and on replicated state. The caller has
//! checked the arity. A function that fails has changed nothing, and the caller replaces its partly
//! written reply with the error. A generated id has the time of day of its log entry, and is above
//! the stream's last id.
//!
//! Redis rewrites commands for its append-only file and its replication stream, so a replay of
//! either accepts some forms that a client may not send.
//!
//! The effects of most writes follow from a comparison of the old and the new stream. `XADD` is
//! frequent, so it records its own effects when the keyspace asks for that.

pub(crate) mod claiming;
pub(crate) mod group;
pub(crate) mod info;
pub(crate) mod reading;
pub(super) mod table;

mod deleting;
mod idempotence;
mod ids;
mod state;
mod trimming;

use crate::args::Args;
use crate::execute::number::integer;
use crate::execute::{Failure, Lookup, ReadCall, WriteCall, check_work, reserve_work};
use crate::feed::Tag;
use crate::parse::until_nul;
use crate::values::StreamEdit;
use crate::values::stream::{Head, Message, StreamId};
use deleting::References;
use flotilla_resp::encode;
use flotilla_shard::FEATURE_LEVEL;

use crate::level::Gate;
use ids::{NewId, id_time_ms, strict_id};
use trimming::AddOrTrimOptions;
pub use trimming::with_trimming_block;

const ZERO_ID: Failure = Failure::Text(b"ERR The ID specified in XADD must be greater than 0-0");
const LOW_ID: Failure = Failure::Text(
    b"ERR The ID specified in XADD is equal or smaller than the target stream top item",
);
const EXPLICIT_ID: Failure =
    Failure::Text(b"ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs");
const NO_MORE_IDS: Failure =
    Failure::Text(b"ERR The stream has exhausted the last possible ID, unable to add more items");

/// `XADD key [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [IDMPAUTO producer | IDMP producer message]
/// [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value [field value ...]`
pub(crate) fn xadd(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let (trimming, rest) = AddOrTrimOptions::of_xadd(
        call.args,
        call.level(),
        call.state.is_replay(call.spec, call.args),
    )?;
    let (new_id, fields) = rest.ok_or(Failure::WrongArity(call.spec))?;
    // Redis logs an idempotent message with the id that it has generated, so a replay has both.
    if trimming.producer.is_some()
        && new_id != NewId::Next
        && !call.state.is_replay(call.spec, call.args)
    {
        return Err(EXPLICIT_ID);
    }
    if fields.len() < 2 || !fields.len().is_multiple_of(2) {
        return Err(Failure::WrongArity(call.spec));
    }
    if new_id == NewId::Whole(StreamId::ZERO) {
        return Err(ZERO_ID);
    }
    let key = call.arg(1);
    let stream = call.stream(key)?;
    if stream.is_none() && trimming.needs_stream {
        encode::null(out);
        return Ok(());
    }
    let mut digest = [0; 16];
    let pairs = fields.clone().step_by(2).zip(fields.clone().skip(1).step_by(2));
    let message = trimming.producer.map(|producer| producer.message(pairs.clone(), &mut digest));
    // The producer has sent this message before. Nothing is added or trimmed.
    if let Some(id) = message.and_then(|message| idempotence::find(call, stream?, message)) {
        call.edit(key, |stream: &mut StreamEdit| {
            stream.change_idempotence(|it| it.duplicates = it.duplicates.wrapping_add(1));
        })?;
        idempotence::record_effects(call, None)?;
        encode::bulk(out, id.to_string());
        return Ok(());
    }
    let last_id = stream.map_or(StreamId::ZERO, |stream| stream.entries().head().last_id);
    if last_id == StreamId::MAX {
        return Err(NO_MORE_IDS);
    }
    let id = new_id.after(last_id, id_time_ms(call)).ok_or(LOW_ID)?;
    let old_len = stream.map_or(0, |stream| stream.entries().len());
    if let Some(stream) = stream {
        check_work(trimming.work(stream))?;
        reserve_work(trimming.removal_work(stream))?;
    }
    let now_ms = idempotence::clock_for(call, id);
    let trimmed = call.edit(key, |stream: &mut StreamEdit| {
        stream.append(id, pairs);
        if let Some(message) = message {
            idempotence::record(stream, message, id, now_ms);
        }
        trimming.trim(stream)
    })?;
    call.report("xadd");
    if trimmed > 0 {
        call.report("xtrim");
    }
    let mut text = [0; StreamId::TEXT_BYTES_MAX];
    let added = message.map(|message| (message, id));
    let id = id.text(&mut text);
    // `awaits_entry` asks this command to record its own effects. They name the generated id and
    // the exact remaining length: the receiver has another clock, and would round a trim with `~`
    // differently.
    if let Some(feeds) = call.state.keyspace.feeds_mut().filter(|feeds| feeds.awaits_entry) {
        let database = call.args.database();
        let len = old_len + 1 - trimmed;
        let kept = (trimmed > 0).then(|| len.to_string());
        let trim = kept.iter().flat_map(|len| [b"MAXLEN", len.as_bytes()]);
        let head = [b"XADD", key].into_iter().chain(trim).chain([id]);
        feeds.push_words(Tag::Command, database, head.chain(fields));
        if let Some(Message { producer, name }) = message.filter(|_| len > 0) {
            let words = [b"XIDMPRECORD", key, producer, name, id];
            feeds.push(Tag::StreamState, database, &words);
        } else if added.is_some() {
            // `XIDMPRECORD` needs the entry, and the trim has removed that entry.
            idempotence::record_effects(call, added)?;
        }
    }
    encode::bulk(out, id);
    Ok(())
}

/// Whether an `XADD` at most removes the oldest entries, and leaves the groups alone. Only then can
/// a `MAXLEN` express its trim as an effect.
pub(crate) fn trims_oldest_only(args: Args<'_>) -> bool {
    let is_replay = true;
    let options = AddOrTrimOptions::of_xadd(args, FEATURE_LEVEL, is_replay);
    options.is_ok_and(|(it, _)| it.references.unwrap_or_default() == References::Keep)
}

/// The feature level that the options of an `XADD` require; 0 if they are invalid.
fn level_of_xadd(args: Args<'_>) -> u8 {
    let is_replay = false;
    AddOrTrimOptions::of_xadd(args, FEATURE_LEVEL, is_replay)
        .map_or(0, |(trimming, _)| trimming.required_level())
}

/// The feature level that the options of an `XTRIM` require.
fn level_of_xtrim(args: Args<'_>) -> u8 {
    let is_replay = false;
    AddOrTrimOptions::of_xtrim(args, FEATURE_LEVEL, is_replay)
        .map_or(0, AddOrTrimOptions::required_level)
}

/// `XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF|DELREF|ACKED]`
pub(crate) fn xtrim(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let trimming = AddOrTrimOptions::of_xtrim(
        call.args,
        call.level(),
        call.state.is_replay(call.spec, call.args),
    )?;
    let key = call.arg(1);
    let mut count = 0;
    if let Some(stream) = call.stream(key)?.filter(|it| trimming.excess(it.entries()) > 0) {
        check_work(trimming.work(stream))?;
        reserve_work(trimming.removal_work(stream))?;
        count = call.edit(key, |stream: &mut StreamEdit| trimming.trim(stream))?;
    }
    encode::integer(out, count as i64);
    Ok(())
}

/// `XLEN key`
pub(crate) fn xlen(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let len = call.stream(call.arg(1))?.map_or(0, |stream| stream.entries().len());
    encode::integer(out, len as i64);
    Ok(())
}

/// `XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]`: the last id may
/// not fall below an existing or a deleted entry, or an id could be used twice.
pub(crate) fn xsetid(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let last_id = strict_id(call.arg(2))?;
    let mut entries_added = None;
    let mut max_deleted_id = StreamId::ZERO;
    let mut words = call.args.iter().skip(3);
    while let Some(word) = words.next() {
        let value = words.next().ok_or(Failure::Syntax)?;
        if word.eq_ignore_ascii_case(b"entriesadded") {
            let count = u64::try_from(integer(value)?);
            let wrong = Failure::Text(b"ERR entries_added must be positive");
            entries_added = Some(count.map_err(|_| wrong)?);
        } else if word.eq_ignore_ascii_case(b"maxdeletedid") {
            max_deleted_id = strict_id(value)?;
            if last_id < max_deleted_id {
                return Err(Failure::Text(
                    b"ERR The ID specified in XSETID is smaller than the provided \
                      max_deleted_entry_id",
                ));
            }
        } else {
            return Err(Failure::Syntax);
        }
    }
    let key = call.arg(1);
    let entries = call.stream(key)?.ok_or(NO_SUCH_KEY)?.entries();
    let head = entries.head();
    if last_id < head.max_deleted_id {
        return Err(Failure::Text(
            b"ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
        ));
    }
    if entries.top_id().is_some_and(|top_id| last_id < top_id) {
        return Err(Failure::Text(
            b"ERR The ID specified in XSETID is smaller than the target stream top item",
        ));
    }
    if entries_added.is_some_and(|added| added < entries.len() as u64) {
        return Err(Failure::Text(
            b"ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    // As in Redis, 0-0 counts as a missing option.
    let is_given = max_deleted_id != StreamId::ZERO;
    let head = Head {
        last_id,
        max_deleted_id: if is_given { max_deleted_id } else { head.max_deleted_id },
        entries_added: entries_added.unwrap_or(head.entries_added),
    };
    call.edit_unwatched(key, |stream: &mut StreamEdit| stream.set_head(head))?;
    // Redis emits the event even if the metadata stays the same.
    call.report("xsetid");
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA LASTID key`: replies with the stream's last id, or 0-0 for a missing key. A node
/// resolves the `$` of a blocking `XREAD` with this, so that a later attempt misses no entry.
pub(crate) fn lastid(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let stream = call.stream(call.arg(2))?;
    let last_id = stream.map_or(StreamId::ZERO, |stream| stream.entries().head().last_id);
    encode::bulk(out, last_id.to_string());
    Ok(())
}

const NO_SUCH_KEY: Failure = Failure::Text(b"ERR no such key");

/// The error for a missing key or group; `after` ends the text.
fn no_group(key: &[u8], group: &[u8], after: &str) -> Failure {
    let parts =
        [&b"NOGROUP No such key '"[..], until_nul(key), b"' or consumer group '", until_nul(group)];
    Failure::Rejected([&parts.concat()[..], b"'", after.as_bytes()].concat())
}

/// Parses the number after `COUNT`; a negative number counts as 0.
fn count_of(text: &[u8]) -> Result<usize, Failure> {
    integer(text).map(|count| usize::try_from(count).unwrap_or(0))
}

/// The number of deliveries after one more. From feature level 2 on, the number stops at
/// `i64::MAX`, which marks a message as failed for good.
fn delivered_again(count: u64, level: u8) -> u64 {
    count.saturating_add(1).min(if Gate::Redis8Options.is_open(level) {
        i64::MAX as u64
    } else {
        u64::MAX
    })
}
