//! Idempotent producers: the options `IDMP` and `IDMPAUTO` of `XADD`, and the commands `XCFGSET`
//! and `XIDMPRECORD`.
//!
//! A producer gives each message an *idempotent id*, or lets a hash of the fields be that id. A
//! stream records which entry a message has added, for a *window* of some seconds and some records
//! per producer. An `XADD` with a recorded message adds nothing, and replies with the earlier
//! entry's id (`mod.rs`). `values/stream/idempotence.rs` stores the records.
//!
//! The records are replicated state. They expire by the time in their entry's id and by the time of
//! day of the log entries, and the hash of the fields must never change.

use flotilla_resp::encode;
use xxhash_rust::xxh3::Xxh3;

use super::NO_SUCH_KEY;
use super::ids::{id_time_ms, strict_id};
use crate::args::ArgsIter;
use crate::execute::number::integer;
use crate::execute::{Failure, Lookup, WriteCall};
use crate::feed::Tag;
use crate::level::Gate;
use crate::values::serialize::Loss;
use crate::values::stream::{Message, StreamId, Window, set_messages, set_record};
use crate::values::{StreamEdit, StreamTree};

/// The option `IDMP` or `IDMPAUTO`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Producer<'a> {
    name: &'a [u8],
    /// The idempotent id; `None` if the fields determine that id.
    message: Option<&'a [u8]>,
}

impl<'a> Producer<'a> {
    /// Consumes the option with its values; returns whether `word` is the option.
    pub(super) fn take(
        word: &[u8],
        words: &mut ArgsIter<'a>,
        producer: &mut Option<Self>,
    ) -> Result<bool, Failure> {
        let is_automatic = word.eq_ignore_ascii_case(b"idmpauto") && words.len() >= 1;
        if !(is_automatic || (word.eq_ignore_ascii_case(b"idmp") && words.len() >= 2)) {
            return Ok(false);
        }
        let name = words.next().unwrap_or_default();
        let message = if is_automatic { None } else { words.next() };
        let error: &[u8] = match (name, message) {
            _ if producer.is_some() => b"ERR syntax error, IDMP/IDMPAUTO specified multiple times",
            ([], None) => b"ERR syntax error, IDMPAUTO requires a non-empty producer ID",
            ([], _) => b"ERR syntax error, IDMP requires a non-empty producer ID",
            (_, Some([])) => b"ERR syntax error, IDMP requires a non-empty idempotent ID",
            _ => {
                *producer = Some(Self { name, message });
                return Ok(true);
            }
        };
        Err(Failure::Text(error))
    }

    /// The message with these fields. `digest` holds an automatic id.
    pub(super) fn message<'b>(
        self,
        fields: impl Iterator<Item = (&'a [u8], &'a [u8])>,
        digest: &'b mut [u8; 16],
    ) -> Message<'b>
    where
        'a: 'b,
    {
        let name = self.message.unwrap_or_else(|| {
            // A sum does not depend on the order of the fields.
            *digest = fields.map(hash_of).fold(0, u128::wrapping_add).to_le_bytes();
            digest
        });
        Message { producer: self.name, name }
    }
}

/// Hashes one field. The name's length comes first, so that the border between name and value
/// counts.
fn hash_of((name, value): (&[u8], &[u8])) -> u128 {
    let mut hasher = Xxh3::new();
    for part in [&(name.len() as u64).to_le_bytes(), name, value] {
        hasher.update(part);
    }
    hasher.digest128()
}

/// The id of the entry that a message has added, unless its record has expired. A replay of a
/// Redis's log finds none: Redis has taken these messages for new.
pub(super) fn find(
    call: &WriteCall<'_>,
    stream: &StreamTree,
    message: Message<'_>,
) -> Option<StreamId> {
    if call.state.context.is_replay {
        return None;
    }
    stream.idempotence()?.find(message, id_time_ms(call))
}

/// The time by which older records expire when the entry `id` is added. The commands of a replay
/// may be old, and the present would expire every record. So the id's time counts there.
pub(super) fn clock_for(call: &WriteCall<'_>, id: StreamId) -> u64 {
    let wall_ms = id_time_ms(call);
    if !call.state.context.is_replay {
        return wall_ms;
    }
    // An id in the future must not expire the records that are still live.
    id.ms.min(wall_ms)
}

/// Records and counts the message that has added an entry. Also frees some expired records.
pub(super) fn record(stream: &mut StreamEdit, message: Message<'_>, id: StreamId, now_ms: u64) {
    stream.change_idempotence(|it| {
        it.purge(now_ms);
        it.record(message, id);
        it.added = it.added.wrapping_add(1);
    });
}

/// Checks the two names of a message.
pub(super) fn message_of<'a>(producer: &'a [u8], name: &'a [u8]) -> Result<Message<'a>, Failure> {
    if producer.is_empty() {
        return Err(Failure::Text(b"ERR producer ID must be non-empty"));
    }
    if name.is_empty() {
        return Err(Failure::Text(b"ERR idempotent ID must be non-empty"));
    }
    Ok(Message { producer, name })
}

/// Records the effects that an `XADD` needs if `XIDMPRECORD` can't repeat its message: the
/// counters, and the record of an `added` message whose entry is trimmed at once.
pub(super) fn record_effects(
    call: &mut WriteCall<'_>,
    added: Option<(Message<'_>, StreamId)>,
) -> Result<(), Failure> {
    let key = call.arg(1);
    let database = call.args.database();
    if !call.state.keyspace.feeds().is_some_and(|feeds| feeds.awaits_entry) {
        return Ok(());
    }
    let Some(state) = call.stream(key)?.and_then(StreamTree::idempotence) else { return Ok(()) };
    let counters = [state.added, state.duplicates];
    let is_exact = Gate::ExactStreamEffects.is_open(call.level());
    let Some(feeds) = call.state.keyspace.feeds_mut() else { return Ok(()) };
    if is_exact {
        let emit = &mut |words: &[&[u8]]| feeds.push(Tag::StreamState, database, words);
        if let Some((message, id)) = added {
            set_record(key, message, id, emit);
        }
        set_messages(key, counters, emit);
    } else if added.is_some() {
        feeds.push(Tag::Loss, database, &[key, Loss::Producers.description().as_bytes()]);
    }
    Ok(())
}

/// `XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE count]`: a change removes all records.
pub(crate) fn xcfgset(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let stream = call.stream(call.arg(1))?.ok_or(NO_SUCH_KEY)?;
    let old = stream.idempotence().map_or_default(|it| it.window);
    let mut seconds = None;
    let mut records = None;
    let mut words = call.args.iter().skip(2);
    while let Some(word) = words.next() {
        let value = words.next().ok_or(Failure::Syntax)?;
        let name = String::from_utf8_lossy(word).to_ascii_uppercase();
        let (limit, most, unit) = match name.as_str() {
            "IDMP-DURATION" => (&mut seconds, Window::MAX.seconds, "seconds"),
            "IDMP-MAXSIZE" => (&mut records, Window::MAX.records, "entries"),
            _ => return Err(Failure::Syntax),
        };
        if limit.is_some() {
            return Err(Failure::Rejected(format!("ERR {name} specified multiple times").into()));
        }
        *limit = u64::try_from(integer(value)?).ok().filter(|it| (1..=most).contains(it));
        if limit.is_none() {
            let text = format!("ERR {name} must be between 1 and {most} {unit}");
            return Err(Failure::Rejected(text.into()));
        }
    }
    if seconds.or(records).is_none() {
        return Err(Failure::Text(b"ERR At least one parameter must be specified"));
    }
    let window =
        Window { seconds: seconds.unwrap_or(old.seconds), records: records.unwrap_or(old.records) };
    if window != old {
        call.edit_unwatched(call.arg(1), |stream: &mut StreamEdit| stream.set_window(window))?;
    }
    encode::ok(out);
    Ok(())
}

/// `XIDMPRECORD key producer-id idempotent-id id`: records the message of an existing entry.
pub(crate) fn xidmprecord(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let id = strict_id(call.arg(4))?;
    let message = message_of(call.arg(2), call.arg(3))?;
    let stream = call.stream(key)?.ok_or(NO_SUCH_KEY)?;
    stream.entries().get(id).ok_or(Failure::Text(b"ERR No such message in stream"))?;
    match find(call, stream, message) {
        None => {
            let now_ms = clock_for(call, id);
            call.edit_unwatched(key, |stream: &mut StreamEdit| {
                record(stream, message, id, now_ms);
            })?;
        }
        Some(known) if known == id => {}
        Some(_) => {
            return Err(Failure::Text(
                b"ERR IID already exists for this producer with a different stream ID",
            ));
        }
    }
    encode::ok(out);
    Ok(())
}
