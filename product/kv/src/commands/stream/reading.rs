//! The commands that read stream entries: a range of one stream, or the entries after an id in
//! several streams.
//!
//! `XRANGE` and `XREAD` only read. `XREADGROUP` is a write, which every replica runs from its log:
//! an entry that it delivers becomes pending in the consumer group.
//!
//! On a shard, `XREAD` and `XREADGROUP` are single attempts, which reply null if they find nothing.
//! The client's node does the blocking, and the leader asks [`readiness`] when to wake it.
//!
//! # Invariants
//! - `XREADGROUP` checks all its keys and ids before it changes the first stream.
//! - An entry is delivered only if the reply has it. So `XREADGROUP` measures its reply first, and
//!   fails without a change if the reply would be too long. Below feature level 6, the reply of a
//!   logged command ends early instead, at [`CUT_REPLY_BYTES`].

use super::claiming::TRIES_MAX;
use super::ids::{first_of_interval, last_of_interval, strict_id};
use super::{count_of, delivered_again, no_group};
use crate::args::Args;
use crate::command::{Readiness, Role, entry_of};
use crate::execute::options::Keyword;
use crate::execute::{
    Failure, Lookup, MAX_REPLY_BYTES, ReadCall, WriteCall, check_lowered_limit, check_scan,
    check_work, full_reply_max, null_array, record_scan, record_work, reply_max, reserve_work,
    timeout,
};
use crate::level::{Gate, is_gate_open};
use crate::parse::parse_i64;
use crate::values::stream::{Delivery, Entries, Fields, Group, ReadCounter, StreamId, stream_of};
use crate::values::{StreamEdit, StreamTree, Value};
use flotilla_resp::encode;

/// Below feature level 6, a logged reply with entries ends at this size.
const CUT_REPLY_BYTES: usize = MAX_REPLY_BYTES / 2;

/// A reply of that size has about this many of the shortest entries.
const CUT_REPLY_ENTRIES: usize = 1_000_000;

/// Below feature level 6, `XREADGROUP` delivers at most this many entries of a stream.
const CUT_DELIVERIES: usize = 62_500;

/// Delivering an entry, or trying to claim one, takes as long as examining this many elements.
pub(super) const DELIVERY_ELEMENTS: usize = 16;

/// `XRANGE key start end [COUNT count]`
pub(crate) fn xrange(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let is_backwards = false;
    range(call, call.arg(2), call.arg(3), is_backwards, out)
}

/// `XREVRANGE key end start [COUNT count]`
pub(crate) fn xrevrange(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let is_backwards = true;
    range(call, call.arg(3), call.arg(2), is_backwards, out)
}

/// Replies with the entries from the bound `first` to the bound `last`.
fn range(
    call: &ReadCall<'_>,
    first: &[u8],
    last: &[u8],
    is_backwards: bool,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let first = first_of_interval(first)?;
    let last = last_of_interval(last)?;
    let mut count = usize::MAX;
    let mut words = call.args.iter().skip(4);
    while let Some(word) = words.next() {
        if !word.eq_ignore_ascii_case(b"count") {
            return Err(Failure::Syntax);
        }
        count = count_of(words.next().ok_or(Failure::Syntax)?)?;
    }
    let Some(stream) = call.stream(call.arg(1))? else {
        encode::array_header(out, 0);
        return Ok(());
    };
    // As in Redis, `COUNT 0` gives null, but only if the key exists.
    if count == 0 {
        null_array(call.args, out);
        return Ok(());
    }
    let entries = stream.entries();
    let start = entries.position(first);
    let end = entries.position_after(last);
    let count = count.min(end.saturating_sub(start));
    encode::array_header(out, count);
    if is_backwards {
        write_entries(entries.back(end).take(count), out)
    } else {
        write_entries(entries.from(start).take(count), out)
    }
}

/// Appends entries, if they fit into a reply.
pub(super) fn write_entries<'a>(
    mut entries: impl Iterator<Item = (StreamId, Fields<'a>)>,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let start = out.len();
    entries.try_for_each(|(id, fields)| {
        write_entry(id, fields, out);
        if out.len() - start > reply_max() { Err(Failure::ReplyTooLong) } else { Ok(()) }
    })
}

/// Appends an entry: its id, then the name and the value of each field.
pub(super) fn write_entry(id: StreamId, fields: Fields<'_>, out: &mut Vec<u8>) {
    encode::array_header(out, 2);
    write_id_and_fields(id, fields, out);
}

/// Appends an entry for `CLAIM`, with its idle time and the number of its earlier deliveries.
fn write_claimed(
    id: StreamId,
    fields: Fields<'_>,
    idle_ms: u64,
    deliveries: u64,
    out: &mut Vec<u8>,
) {
    encode::array_header(out, 4);
    write_id_and_fields(id, fields, out);
    encode::integer(out, idle_ms as i64);
    encode::integer(out, deliveries as i64);
}

fn write_id_and_fields(id: StreamId, fields: Fields<'_>, out: &mut Vec<u8>) {
    encode::bulk(out, id.text(&mut [0; StreamId::TEXT_BYTES_MAX]));
    encode::array_header(out, 2 * fields.len());
    for (name, value) in fields {
        name.write_to(out);
        value.write_to(out);
    }
}

/// The parsed arguments of `XREAD` or `XREADGROUP`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct XreadArgs<'a> {
    /// Maximum number of entries per stream.
    count: usize,
    /// Milliseconds to wait for an entry, 0 for ever; `None` if the command does not block.
    pub(crate) timeout_ms: Option<u64>,
    /// Names of a group and of a consumer.
    group: Option<(&'a [u8], &'a [u8])>,
    /// `NOACK`: delivered entries count as acknowledged.
    is_acknowledged: bool,
    /// `CLAIM`: pending entries that have been idle this long come before new ones.
    min_idle_ms: Option<u64>,
    args: Args<'a>,
    /// The argument number of the first key, and the number of keys.
    keys: (usize, usize),
}

impl<'a> XreadArgs<'a> {
    /// Parses the arguments, and checks all but the ids. [`Self::accepts`] checks an id.
    pub(crate) fn parse(args: Args<'a>) -> Result<Self, Failure> {
        Self::parse_with(args, &mut false)
    }

    /// Like `parse`; sets `has_claim` on reaching the option `CLAIM`, valid or not.
    fn parse_with(args: Args<'a>, has_claim: &mut bool) -> Result<Self, Failure> {
        let has_group = entry_of(args).is_some_and(|spec| spec.role == Role::GroupRead);
        let mut parsed = Self {
            count: usize::MAX,
            timeout_ms: None,
            group: None,
            is_acknowledged: false,
            min_idle_ms: None,
            args,
            keys: (0, 0),
        };
        let mut words = args.iter().skip(1);
        while let Some(word) = words.next() {
            let more = words.len();
            match Keyword::of(word).as_slice() {
                b"block" if more > 0 => {
                    let ms = timeout::milliseconds(words.next().unwrap_or_default())?;
                    parsed.timeout_ms = Some(ms);
                }
                b"count" if more > 0 => {
                    let count = count_of(words.next().unwrap_or_default())?;
                    parsed.count = if count == 0 { usize::MAX } else { count };
                }
                b"streams" if more > 0 => {
                    if !more.is_multiple_of(2) {
                        return Err(unbalanced(has_group));
                    }
                    parsed.keys = (args.len() - more, more / 2);
                    return if has_group && parsed.group.is_none() {
                        Err(NO_GROUP)
                    } else {
                        Ok(parsed)
                    };
                }
                b"group" if more > 1 => {
                    if !has_group {
                        return Err(GROUP_OF_XREAD);
                    }
                    parsed.group = words.next().zip(words.next());
                }
                b"claim" if more > 0 => {
                    *has_claim = true;
                    if !has_group {
                        return Err(CLAIM_OF_XREAD);
                    }
                    let text = words.next().unwrap_or_default();
                    let ms = parse_i64(text).ok_or(IDLE_TIME_NO_INTEGER)?;
                    parsed.min_idle_ms = Some(u64::try_from(ms).map_err(|_| IDLE_TIME_NEGATIVE)?);
                }
                b"noack" if has_group => parsed.is_acknowledged = true,
                b"noack" => return Err(NOACK_OF_XREAD),
                _ => return Err(Failure::Syntax),
            }
        }
        Err(Failure::Syntax)
    }

    /// Returns the argument number of the first key, and the number of keys.
    pub(crate) fn keys(self) -> (usize, usize) {
        self.keys
    }

    /// The group's name, for `XREADGROUP`.
    pub(crate) fn group(self) -> Option<&'a [u8]> {
        self.group.map(|(group, _)| group)
    }

    /// Whether the command accepts this id.
    pub(crate) fn accepts(self, id: &[u8]) -> bool {
        match id {
            b"$" | b"+" => self.group.is_none(),
            b">" => self.group.is_some(),
            _ => strict_id(id).is_ok(),
        }
    }

    /// The keys, each with the argument number of its id and the id.
    pub(crate) fn streams(self) -> impl Iterator<Item = (&'a [u8], usize, &'a [u8])> {
        let (first, count) = self.keys;
        let ids = (first + count..).zip(self.args.iter().skip(first + count));
        let keys = self.args.iter().skip(first).take(count);
        keys.zip(ids).map(|(key, (at, id))| (key, at, id))
    }

    /// The most entries that an `XREADGROUP` delivers from a stream for the id `>`.
    fn new_max(self, entries: &Entries, group: &Group) -> usize {
        let new = entries.len() - entries.position_after(group.last_id);
        let claimable = if self.min_idle_ms.is_some() { group.pending_len() } else { 0 };
        (new + claimable).min(self.count)
    }

    /// The same for any other id, which asks for the consumer's pending entries.
    fn redelivered_max(self, group: &Group) -> usize {
        let consumer = self.group.and_then(|(_, name)| group.consumer(name));
        let owned = consumer.map_or(0, |it| group.owned_len(it.number));
        owned.min(self.count)
    }

    /// Counts the reply that an `XREADGROUP` would give for one stream, after the id `start`.
    fn measure(
        self,
        (entries, group): (&Entries, &Group),
        start: StreamId,
        now_ms: u64,
        size: &mut ReplySize,
    ) -> Result<(), Failure> {
        if let Some(first) = start.next() {
            let consumer = self.group.and_then(|(_, name)| group.consumer(name));
            let owned = consumer.into_iter().flat_map(|it| group.owned(it.number, first));
            return size.add_existing(entries, owned.take(self.count).map(|(id, _)| id));
        }
        let mut claimed = Vec::new();
        if let Some(min_idle_ms) = self.min_idle_ms {
            claimed = idle_ids((entries, group), min_idle_ms, now_ms, self.count);
        }
        let new = entries.from(entries.position_after(group.last_id));
        new.take(self.count - claimed.len()).try_for_each(|(id, fields)| size.add(id, fields))?;
        size.add_existing(entries, claimed.into_iter())
    }
}

const NO_GROUP: Failure = Failure::Text(b"ERR Missing GROUP option for XREADGROUP");
const GROUP_OF_XREAD: Failure = Failure::Text(
    b"ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
);
const NOACK_OF_XREAD: Failure = Failure::Text(
    b"ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
);
const CLAIM_OF_XREAD: Failure = Failure::Text(
    b"ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.",
);
const IDLE_TIME_NO_INTEGER: Failure =
    Failure::Text(b"ERR min-idle-time is not an integer or out of range");
const IDLE_TIME_NEGATIVE: Failure = Failure::Text(b"ERR min-idle-time must be a positive integer");
const NEW_OF_XREAD: Failure = Failure::Text(
    b"ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> \
      <consumer> option.",
);

/// The error for different numbers of keys and ids.
fn unbalanced(has_group: bool) -> Failure {
    Failure::Text(if has_group {
        b"ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be \
          specified."
    } else {
        b"ERR Unbalanced 'xread' list of streams: for each stream key an ID or '$' must be \
          specified."
    })
}

/// The error for `$` or `+`, which have no meaning for a group.
fn meaningless(id: &str) -> Failure {
    let text = format!(
        "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the history \
         of this consumer by specifying a proper ID, or use the > ID to get new messages. The {id} \
         ID would just return an empty result set."
    );
    Failure::Rejected(text.into_bytes())
}

/// The error for `XREAD` or `XREADGROUP` arguments that are invalid whatever the data.
pub(crate) fn argument_error(args: Args<'_>) -> Option<Vec<u8>> {
    XreadArgs::parse(args).err().map(Failure::into_text)
}

/// Whether an `XREAD` or `XREADGROUP` has the option `CLAIM`.
pub(crate) fn has_claim(args: Args<'_>) -> bool {
    let mut has_claim = false;
    _ = XreadArgs::parse_with(args, &mut has_claim);
    has_claim
}

/// The feature level that the options of an `XREAD` or `XREADGROUP` require.
pub(super) fn level_of(args: Args<'_>) -> u8 {
    if has_claim(args) { Gate::Redis8Options.level() } else { 0 }
}

/// The pending entries that have been idle long enough and are still in the stream, the idlest
/// first, each with its idle time. `None` if the group has no index by time. The search covers the
/// `wanted` number of pending entries, and at least [`TRIES_MAX`].
fn claimable<'a>(
    (entries, group): (&'a Entries, &'a Group),
    min_idle_ms: u64,
    now_ms: u64,
    wanted: usize,
) -> Option<impl Iterator<Item = (StreamId, Delivery, u64)>> {
    let with_idle_time = move |(id, delivery): (StreamId, Delivery)| {
        let idle_ms = now_ms.saturating_sub(delivery.delivered_ms().unwrap_or(0));
        (idle_ms >= min_idle_ms).then_some((id, delivery, idle_ms))
    };
    let idle = group.by_idleness()?.take(wanted.max(TRIES_MAX)).map_while(with_idle_time);
    Some(idle.filter(|(id, ..)| entries.get(*id).is_some()))
}

/// The first `count` ids of [`claimable`], also for a group that has no index by time yet.
fn idle_ids(
    (entries, group): (&Entries, &Group),
    min_idle_ms: u64,
    now_ms: u64,
    count: usize,
) -> Vec<StreamId> {
    if let Some(idle) = claimable((entries, group), min_idle_ms, now_ms, count) {
        return idle.take(count).map(|(id, ..)| id).collect();
    }
    let mut indexed = group.clone();
    indexed.index_by_time();
    idle_ids((entries, &indexed), min_idle_ms, now_ms, count)
}

/// Whether a key with this value can serve a client that is blocked on a stream read, and how many
/// such clients. `WrongKind` here mostly means that the stream has nothing for this command, but
/// may have entries for a client that waits with another id or group.
pub(crate) fn readiness(
    value: Option<Value<'_>>,
    args: Args<'_>,
    key: &[u8],
    now_ms: u64,
) -> Readiness {
    let Ok(parsed) = XreadArgs::parse(args) else { return Readiness::Nothing };
    // The command will fail for an invalid id.
    if !parsed.streams().all(|(.., id)| parsed.accepts(id)) {
        return Readiness::WrongKind;
    }
    let stream = value.and_then(stream_of);
    let id = parsed.streams().find(|(name, ..)| *name == key).map(|(.., id)| id);
    let (Some(stream), Some(id)) = (stream, id) else {
        return match (parsed.group, value) {
            // Without its stream a consumer gets an error, even if the consumer is blocked.
            (Some(_), _) => Readiness::For(usize::MAX),
            (None, Some(_)) => Readiness::WrongKind,
            (None, None) => Readiness::Nothing,
        };
    };
    let entries = stream.entries();
    let Some((group, _)) = parsed.group else {
        let last_id = strict_id(id).unwrap_or(entries.head().last_id);
        let has_more = entries.position_after(last_id) < entries.len();
        return if has_more { Readiness::For(usize::MAX) } else { Readiness::WrongKind };
    };
    match stream.group(group) {
        Some(group) if id == b">" => {
            // Each woken client takes up to `COUNT` entries. All claimable ones count as one.
            let new = entries.len() - entries.position_after(group.last_id);
            // Without the index, an attempt must build the index and find out.
            let may_claim = parsed.min_idle_ms.is_some_and(|min_idle_ms| {
                let idle = claimable((entries, group), min_idle_ms, now_ms, 1);
                idle.map_or(group.pending_len() > 0, |mut idle| idle.next().is_some())
            });
            match new + usize::from(may_claim) {
                0 => Readiness::WrongKind,
                count => Readiness::For(count.div_ceil(parsed.count)),
            }
        }
        // The reply is an error, or the consumer's pending entries.
        _ => Readiness::For(usize::MAX),
    }
}

/// `XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]`: one attempt, which
/// never waits.
pub(crate) fn xread(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let parsed = XreadArgs::parse(call.args)?;
    // All keys and ids are checked before the reply begins.
    let mut starts = Vec::new();
    for (key, _, id) in parsed.streams() {
        let entries = call.stream(key)?.map(StreamTree::entries);
        starts.push(start_of(entries, id)?);
    }
    let mut total = 0;
    let is_whole = !call.is_logged || is_gate_open(Gate::WholeStreamReplies);
    let mut reply = Reply::new(call.args, if is_whole { reply_max() } else { CUT_REPLY_BYTES });
    for ((key, ..), start) in parsed.streams().zip(starts) {
        let Some(stream) = call.stream(key)? else { continue };
        let entries = stream.entries();
        let position = entries.position_after(start);
        if position < entries.len() && !reply.is_full() {
            let count = parsed.count.min(entries.len() - position);
            // In older entries, this count would change where scripts reach their limits.
            if !call.is_logged || Gate::CountedScans.is_open(call.level()) {
                total += count;
                check_lowered_limit(total)?;
                record_work(if is_whole { count } else { count.min(CUT_REPLY_ENTRIES) });
            } else {
                reserve_work(count)?;
            }
            reply.stream(key, |list| {
                let mut entries = entries.from(position).take(parsed.count);
                entries.all(|(id, fields)| list.push(|out| write_entry(id, fields, out)));
            });
        }
    }
    let is_too_long = is_whole && reply.is_full();
    // The work of a failed read counts by the bytes that it leaves in `out`.
    reply.finish(out);
    if is_too_long { Err(Failure::ReplyTooLong) } else { Ok(()) }
}

/// The id after which an `XREAD` with the argument `id` reads a stream.
fn start_of(entries: Option<&Entries>, id: &[u8]) -> Result<StreamId, Failure> {
    let last_id = || entries.map_or(StreamId::ZERO, |entries| entries.head().last_id);
    match id {
        b"$" => Ok(last_id()),
        // The last existing entry, or else the next one to arrive.
        b"+" => {
            let top_id = entries.and_then(Entries::top_id);
            Ok(top_id.and_then(StreamId::previous).unwrap_or_else(last_id))
        }
        b">" => Err(NEW_OF_XREAD),
        _ => strict_id(id),
    }
}

/// `XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time]
/// [NOACK] STREAMS key [key ...] id [id ...]`: one attempt, which never waits.
pub(crate) fn xreadgroup(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut parsed = XreadArgs::parse(call.args)?;
    let (group, consumer) = parsed.group.ok_or(NO_GROUP)?;
    let is_whole = is_gate_open(Gate::WholeStreamReplies);
    if !is_whole {
        parsed.count = parsed.count.min(CUT_DELIVERIES);
    }
    let mut starts = Vec::new();
    let mut deliveries = 0;
    for (key, _, id) in parsed.streams() {
        let found = call.stream(key)?.and_then(|it| Some((it.entries(), it.group(group)?)));
        let Some((entries, found)) = found else {
            return Err(no_group(key, group, " in XREADGROUP with GROUP option"));
        };
        if parsed.min_idle_ms.is_some() {
            check_work(found.indexing_work())?;
        }
        starts.push(match id {
            b"$" => return Err(meaningless("$")),
            b"+" => return Err(meaningless("+")),
            // `>` asks for new entries. The highest id stands for it: that id has no successor, so
            // the second loop calls `deliver_new`.
            b">" => StreamId::MAX,
            _ => strict_id(id)?,
        });
        deliveries += if starts.last() == Some(&StreamId::MAX) {
            parsed.new_max(entries, found)
        } else {
            parsed.redelivered_max(found)
        };
    }
    check_scan(deliveries * DELIVERY_ELEMENTS)?;
    let now_ms = call.scope.now_ms;
    if is_whole {
        let mut size = ReplySize::default();
        for ((key, ..), start) in parsed.streams().zip(&starts) {
            let found = call.stream(key)?.and_then(|it| Some((it.entries(), it.group(group)?)));
            let found = found.expect("the first loop has found each group");
            parsed.measure(found, *start, now_ms, &mut size)?;
        }
    }
    let level = call.level();
    let mut reply = Reply::new(call.args, delivered_bytes_max());
    for ((key, ..), start) in parsed.streams().zip(starts) {
        call.edit_unwatched(key, |stream: &mut StreamEdit| {
            stream.change_group(group, |entries, group| {
                let mut reader = Reader { entries, group, consumer, now_ms, level };
                match start.next() {
                    Some(first) => reader.redeliver(key, first, parsed, &mut reply),
                    None => reader.deliver_new(key, parsed, &mut reply),
                }
            });
        })?;
    }
    reply.finish(out);
    Ok(())
}

/// A consumer that reads a stream.
struct Reader<'a> {
    entries: &'a Entries,
    group: &'a mut Group,
    consumer: &'a [u8],
    now_ms: u64,
    level: u8,
}

impl Reader<'_> {
    /// Delivers the idle entries that `CLAIM` asks for, then the entries that no consumer of the
    /// group has received yet.
    fn deliver_new(&mut self, key: &[u8], parsed: XreadArgs<'_>, reply: &mut Reply<'_>) {
        let now_ms = self.now_ms;
        let count = parsed.count;
        // Even an attempt that finds nothing creates the consumer, and records when it was seen.
        let known = self.group.consumer(self.consumer);
        let active_ms = known.and_then(|consumer| consumer.active_ms);
        let consumer = self.group.note_consumer(self.consumer, now_ms, active_ms);
        let mut claimed = Vec::new();
        if let Some(min_idle_ms) = parsed.min_idle_ms {
            self.group.index_by_time();
            let idle = claimable((self.entries, self.group), min_idle_ms, now_ms, count);
            claimed.extend(idle.into_iter().flatten().take(count));
        }
        let position = self.entries.position_after(self.group.last_id);
        if (position == self.entries.len() && claimed.is_empty()) || reply.is_full() {
            return;
        }
        let reads = ReadCounter::of(self.entries, self.level);
        reply.stream(key, |list| {
            for &(id, Delivery { count, .. }, idle_ms) in &claimed {
                let fields = self.entries.get(id).expect("a claimable entry is in the stream");
                if !list.push(|out| write_claimed(id, fields, idle_ms, count, out)) {
                    return;
                }
                record_scan(DELIVERY_ELEMENTS);
                let count = delivered_again(count, self.level);
                self.group.deliver(id, Delivery { consumer, at_ms: now_ms, count });
            }
            for (id, fields) in self.entries.from(position).take(count - claimed.len()) {
                let is_added = list.push(|out| match parsed.min_idle_ms {
                    None => write_entry(id, fields, out),
                    // A new entry has no idle time and no earlier delivery.
                    Some(_) => write_claimed(id, fields, 0, 0, out),
                });
                if !is_added {
                    return;
                }
                record_scan(if parsed.is_acknowledged { 1 } else { DELIVERY_ELEMENTS });
                reads.advance(self.group, id);
                if !parsed.is_acknowledged {
                    self.group.deliver(id, Delivery { consumer, at_ms: now_ms, count: 1 });
                }
            }
        });
        // The consumer is *active* only if it has got a pending entry.
        if !parsed.is_acknowledged || !claimed.is_empty() {
            self.group.note_consumer(self.consumer, now_ms, Some(now_ms));
        }
    }

    /// Redelivers the consumer's pending entries from the id `first` on. An entry that has left the
    /// stream is listed without fields, and does not count as delivered.
    fn redeliver(
        &mut self,
        key: &[u8],
        first: StreamId,
        parsed: XreadArgs<'_>,
        reply: &mut Reply<'_>,
    ) {
        let known = self.group.consumer(self.consumer);
        let active_ms = known.and_then(|consumer| consumer.active_ms);
        let number = self.group.note_consumer(self.consumer, self.now_ms, active_ms);
        if reply.is_full() {
            return;
        }
        let owned: Vec<_> = self.group.owned(number, first).take(parsed.count).collect();
        record_scan(owned.len() * DELIVERY_ELEMENTS);
        let args = parsed.args;
        reply.stream(key, |list| {
            for (id, delivery) in owned {
                let fields = self.entries.get(id);
                let exists = fields.is_some();
                let is_added = list.push(|out| {
                    if let Some(fields) = fields {
                        return write_entry(id, fields, out);
                    }
                    encode::array_header(out, 2);
                    encode::bulk(out, id.to_string());
                    null_array(args, out);
                });
                if !is_added {
                    break;
                }
                if exists {
                    let count = delivered_again(delivery.count, self.level);
                    self.group.deliver(id, Delivery { at_ms: self.now_ms, count, ..delivery });
                }
            }
        });
    }
}

/// The size at which the reply of a write ends, which delivers or claims entries. From feature
/// level 6 on, [`ReplySize`] has refused a longer reply before. The spare bytes are for the parts
/// that the measure leaves out: keys, idle times, and the ids of deleted entries.
pub(super) fn delivered_bytes_max() -> usize {
    if is_gate_open(Gate::WholeStreamReplies) { 2 * full_reply_max() } else { CUT_REPLY_BYTES }
}

/// Measures the entries in the reply of a write, which can't fail once it has changed a group.
#[derive(Default)]
pub(super) struct ReplySize {
    bytes: usize,
    /// The last entry, as in a reply.
    entry: Vec<u8>,
}

impl ReplySize {
    /// Counts an entry, and fails if the reply is too long.
    fn add(&mut self, id: StreamId, fields: Fields<'_>) -> Result<(), Failure> {
        self.entry.clear();
        write_entry(id, fields, &mut self.entry);
        self.bytes += self.entry.len();
        if self.bytes > reply_max() { Err(Failure::ReplyTooLong) } else { Ok(()) }
    }

    /// Like `add`, for each of these ids that is in the stream.
    pub(super) fn add_existing(
        &mut self,
        entries: &Entries,
        ids: impl Iterator<Item = StreamId>,
    ) -> Result<(), Failure> {
        let mut existing = ids.filter_map(|id| Some((id, entries.get(id)?)));
        existing.try_for_each(|(id, fields)| self.add(id, fields))
    }
}

/// A reply with entries by stream key: a map, or pairs in RESP2. A full reply takes no more.
struct Reply<'a> {
    args: Args<'a>,
    streams: usize,
    bytes: Vec<u8>,
    bytes_max: usize,
}

impl<'a> Reply<'a> {
    fn new(args: Args<'a>, bytes_max: usize) -> Self {
        Self { args, streams: 0, bytes: Vec::new(), bytes_max }
    }

    fn is_full(&self) -> bool {
        self.bytes.len() > self.bytes_max
    }

    /// Adds a stream with the entries that `fill` lists.
    fn stream(&mut self, key: &[u8], fill: impl FnOnce(&mut List)) {
        let bytes_max = self.bytes_max.saturating_sub(self.bytes.len());
        let mut list = List::new(bytes_max);
        fill(&mut list);
        if self.args.is_resp2() {
            encode::array_header(&mut self.bytes, 2);
        }
        encode::bulk(&mut self.bytes, key);
        list.write_to(&mut self.bytes);
        self.streams += 1;
    }

    fn finish(self, out: &mut Vec<u8>) {
        match (self.streams, self.args.is_resp2()) {
            (0, _) => null_array(self.args, out),
            (streams, true) => encode::array_header(out, streams),
            (streams, false) => encode::map_header(out, streams),
        }
        out.extend_from_slice(&self.bytes);
    }
}

/// An array reply whose length is not known in advance. The last element may exceed the byte limit.
#[derive(Debug, Default)]
pub(super) struct List {
    pub(super) len: usize,
    bytes: Vec<u8>,
    /// The byte limit, at which the list accepts no more elements.
    bytes_max: usize,
}

impl List {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Adds the element that `write` writes, or returns `false` if full. The first element always
    /// fits, so that a reader makes progress.
    pub(super) fn push(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> bool {
        let fits = self.len == 0 || self.bytes.len() < self.bytes_max;
        if fits {
            write(&mut self.bytes);
            self.len += 1;
        }
        fits
    }

    /// Appends the array to `out`.
    pub(super) fn write_to(&self, out: &mut Vec<u8>) {
        encode::array_header(out, self.len);
        out.extend_from_slice(&self.bytes);
    }
}
