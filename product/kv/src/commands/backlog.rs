//! The internal commands with which nodes control and read the [stream of changes](crate::changes).
//!
//! Each shard keeps a backlog. The meta shard also stores the readers, and logs the ticks. A
//! reader's start point is a feed item with the reader's id that one transaction writes into all
//! backlogs. The argument `mark` is that id.
//!
//! The rows are in `internal.rs`, and `node-clients/redis_replicas` sends the commands. No client
//! can name them. Structures travel as JSON.
//!
//! Invariant: no reply in the log depends on the effects that a backlog has. A replica that is
//! short of memory drops old effects on its own, so only the readers are the same on all replicas.

use flotilla_resp::encode;
use flotilla_shard::META;
use flotilla_shard::sharding::{from_json, to_json};

use crate::args::{Args, ArgsBuf};
use crate::changes::{CLUSTER_SETTINGS, Poll, Readers, Times};
use crate::execute::{Failure, ReadCall, WriteCall};
use crate::feed::{Cursor, Tag};
use crate::keyspace::{Backlog, FeedTerms};
use crate::level::Gate;
use crate::metadata::{Kind, MetadataKind};
use crate::transactions::number;

const LOST: Failure =
    Failure::Text(b"ERR the shard has dropped changes that were not read in time");
const NO_READER: Failure = Failure::Text(b"ERR there is no such reader of changes");

/// `FLOTILLA backlog_open mark limit [name reader]`: begins the backlog unless it exists, and adds
/// a reader's start point. The meta shard also stores the `reader` under its `name`. With a `limit`
/// above 0, also freezes a copy of the keys for a full sync; the copy may take that many bytes.
pub(super) fn open(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mark = call.arg(2);
    let bytes_max = number_at(call.args, 3)?;
    let times = times_of(call);
    let reader = call.args.get(5).map(|json| from_json(json).ok_or(Failure::Syntax)).transpose()?;
    let now_ms = call.scope.now_ms;
    let owned = call.scope.owned;
    // One command freezes the copy and writes the start point, so no write falls between them.
    if bytes_max > 0 {
        let terms = FeedTerms { id: mark, bytes_max, now_ms, owned };
        call.state.keyspace.open_copy(terms, call.state.expiry_clock_of_copy(now_ms));
    }
    let index = call.state.keyspace.index();
    // Only a move of keys names an epoch.
    let epoch = 0;
    let backlog = call.state.keyspace.open_backlog(owned, mark, epoch);
    // Only the request for the meta shard has the reader.
    if let Some(reader) = reader {
        backlog.readers.get_or_insert_default().add(text_at(call.args, 4)?, reader, index, times);
    }
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA backlog_tick poll`, in the meta shard: logs a tick from the data shards' backlog ends
/// in `poll`. Replies with the first entry of each shard that some reader still needs, or with null
/// if no reader is left.
pub(super) fn tick(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let poll: Poll = from_json(call.arg(2)).ok_or(Failure::Syntax)?;
    let times = times_of(call);
    if Gate::CheckedArchives.is_open(call.state.context.level) {
        readers_of(call)?.last.wall_ms = Some(times.wall_ms);
        record_settings(call, &poll)?;
    }
    let readers = readers_of(call)?;
    let tick = ArgsBuf::from_slices(&[&to_json(readers.tick(&poll, times))]);
    let needs = readers.needs();
    // The meta shard stops last, since only its ticks stop the backlogs of the data shards.
    let is_over = readers.all.is_empty() && readers.have_no_backlogs();
    let keyspace = &mut call.state.keyspace;
    keyspace.add_unit(Tag::Tick, tick);
    let first = needs.as_ref().and_then(|needs| needs.get(&META.0)).copied();
    // Without a reader, only the running entry's effects stay.
    keyspace.trim_backlog(first.unwrap_or(keyspace.index()));
    if is_over {
        // Readers are registered in this log, so none can have begun since the check above.
        keyspace.stop_backlog(u64::MAX);
    }
    encode::bulk(out, to_json(&needs));
    Ok(())
}

/// Adds the users, settings and indexes that have changed since the last tick to the stream.
fn record_settings(call: &mut WriteCall<'_>, poll: &Poll) -> Result<(), Failure> {
    let mut recorded = readers_of(call)?.recorded.unwrap_or_default();
    let feeds = call.state.keyspace.feeds_mut().ok_or(NO_READER)?;
    if let Some(metadata) = &call.state.metadata {
        for (kind, version) in [
            (MetadataKind::Users.into(), &mut recorded.users),
            (Kind::SETTINGS, &mut recorded.documents),
            (Kind::INDEXES, &mut recorded.indexes),
        ] {
            if *version != metadata.version_of(kind) {
                *version = metadata.version_of(kind);
                feeds.push(Tag::Settings, 0, &metadata.words_of(kind));
            }
        }
    }
    if let Some(settings) = poll.settings {
        recorded.settings = Some(settings);
        feeds.push(Tag::Settings, 0, &[CLUSTER_SETTINGS, &to_json(&settings)]);
    }
    readers_of(call)?.recorded = Some(recorded);
    Ok(())
}

/// `FLOTILLA backlog_trim index`: frees the effects of the entries before `index`.
pub(super) fn trim(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    call.state.keyspace.trim_backlog(number_at(call.args, 2)?);
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA backlog_stop index`: ends the backlog, unless a reader has begun after the entry
/// `index`.
pub(super) fn stop(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    call.state.keyspace.stop_backlog(number_at(call.args, 2)?);
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA backlog_page index offset bytes`: replies with up to `bytes` of effects, from an
/// offset in an entry's effects on. Fails if this replica lacks some of them.
pub(super) fn page(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let from = Cursor::in_entry(number_at(call.args, 2)?, number_at(call.args, 3)?);
    let size = number_at(call.args, 4)? as usize;
    let backlog = backlog_of(call)?.ok_or(LOST)?;
    encode::bulk(out, backlog.page(from, size).ok_or(LOST)?);
    Ok(())
}

/// `FLOTILLA backlog_span`: replies with the range of entries that the backlog has, or with null
/// without a backlog.
pub(super) fn span(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    encode::bulk(out, to_json(&backlog_of(call)?.map(Backlog::span)));
    Ok(())
}

/// `FLOTILLA reader_get name`: replies with the stored reader, or with null.
pub(super) fn reader(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let name = text_at(call.args, 2)?;
    let reader = call.keyspace.readers().and_then(|readers| readers.all.get(name));
    encode::bulk(out, to_json(&reader));
    Ok(())
}

/// `FLOTILLA reader_ack name mark position stored [report]`: stores how far a reader has got, and
/// an archiver's report. Fails if the reader is lost, dropped or replaced.
pub(super) fn acknowledge(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let name = text_at(call.args, 2)?;
    let mark = text_at(call.args, 3)?;
    let position = from_json(call.arg(4)).ok_or(Failure::Syntax)?;
    let stored = number_at(call.args, 5)?;
    let times = times_of(call);
    let report = call.args.get(6).map(|json| from_json(json).ok_or(Failure::Syntax)).transpose()?;
    let readers = readers_of(call)?;
    if !readers.acknowledge(name, mark, position, stored, times) {
        return Err(NO_READER);
    }
    readers.report(name, report.unwrap_or_default());
    encode::ok(out);
    Ok(())
}

/// `FLOTILLA reader_drop name [mark tick]`: removes a reader. With a tick, declares the reader
/// lost, since effects after that tick are gone.
pub(super) fn drop_reader(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let args = call.args;
    let name = text_at(args, 2)?;
    let readers = readers_of(call)?;
    match number(args, 4) {
        Some(tick) => readers.lose(name, text_at(args, 3)?, tick),
        None => _ = readers.all.remove(name).ok_or(NO_READER)?,
    }
    encode::ok(out);
    Ok(())
}

/// The shard's backlog, if it has one. Fails for a read in the log: replicas may have dropped
/// different effects, and would reply differently.
fn backlog_of<'a>(call: &ReadCall<'a>) -> Result<Option<&'a Backlog>, Failure> {
    if call.is_logged { Err(Failure::NotExecutableHere) } else { Ok(call.keyspace.backlog()) }
}

/// The readers. Fails unless this is the meta shard, and it has a backlog.
fn readers_of<'a>(call: &'a mut WriteCall<'_>) -> Result<&'a mut Readers, Failure> {
    call.state.keyspace.backlog_mut().and_then(|backlog| backlog.readers.as_mut()).ok_or(NO_READER)
}

/// The entry's time by the shard's clock, and as a time of day. The shard's clock is ahead after
/// the wall clocks were set back.
fn times_of(call: &WriteCall<'_>) -> Times {
    let clock_ms = call.scope.now_ms;
    Times { clock_ms, wall_ms: clock_ms.saturating_sub(call.state.keyspace.ahead_ms) }
}

fn number_at(args: Args<'_>, at: usize) -> Result<u64, Failure> {
    number(args, at).ok_or(Failure::Syntax)
}

fn text_at(args: Args<'_>, at: usize) -> Result<&str, Failure> {
    args.get(at).and_then(|word| str::from_utf8(word).ok()).ok_or(Failure::Syntax)
}
