//! `XCLAIM`, `XAUTOCLAIM` and `XNACK`: they transfer pending entries to another consumer, or
//! *release* them, so that any consumer can claim them at once.
//!
//! Claiming an entry that is no longer in the stream removes it from the pending entries.
//!
//! Every replica runs these writes from its log, and idle times count on the shard's replicated
//! clock. All errors precede the edit. So a claim measures its reply first, and an entry is
//! transferred only if the reply has it. Below feature level 6, a long reply ends early instead.

use super::ids::{first_of_interval, strict_id};
use super::reading::{DELIVERY_ELEMENTS, List, ReplySize, delivered_bytes_max, write_entry};
use super::{delivered_again, no_group};
use crate::args::Args;
use crate::execute::number::{at_least, integer};
use crate::execute::options::Keyword;
use crate::execute::{Failure, Lookup, WriteCall, check_scan, record_scan};
use crate::level::{Gate, is_gate_open};
use crate::parse::{parse_i64, until_nul};
use crate::values::StreamEdit;
use crate::values::stream::{Delivery, Entries, Group, StreamId};
use flotilla_resp::encode;

/// Number of pending entries that `XAUTOCLAIM` examines per entry that it may claim.
const TRIES_PER_ENTRY: usize = 10;

/// Maximum number of pending entries that one `XAUTOCLAIM` examines below feature level 6.
pub(super) const TRIES_MAX: usize = 100_000;

/// The largest count of `XAUTOCLAIM`. Redis divides by the 16 bytes of an id.
const COUNT_MAX: i64 = i64::MAX / 16;

/// The default count of `XAUTOCLAIM`.
const COUNT_DEFAULT: usize = 100;

/// The parameters of an `XCLAIM` or `XAUTOCLAIM`.
struct Claim<'a> {
    consumer: &'a [u8],
    /// Only entries that were delivered at least this long ago are claimed.
    min_idle_ms: i64,
    /// The delivery time to record.
    delivered_ms: u64,
    /// The delivery count to record, if one was given.
    count: Option<u64>,
    /// Whether entries that are not pending may be claimed too.
    is_forced: bool,
    /// Whether the reply has ids only.
    has_ids_only: bool,
    now_ms: u64,
    level: u8,
}

/// The outcome of claiming one entry.
enum Claimed {
    /// The entry now belongs to the claiming consumer.
    Yes,
    /// The entry was not claimed.
    No,
    /// The entry is no longer in the stream, and was removed from the pending entries.
    Gone,
    /// The reply is full.
    ReplyFull,
}

impl Claim<'_> {
    /// Records that the consumer was seen; returns its number.
    fn begin(&self, group: &mut Group) -> u64 {
        let active_ms = group.consumer(self.consumer).and_then(|consumer| consumer.active_ms);
        group.note_consumer(self.consumer, self.now_ms, active_ms)
    }

    /// Whether the options allow the claim of an entry with this last delivery.
    fn allows(&self, before: Option<Delivery>) -> bool {
        // A released entry has no delivery time, and is always idle enough.
        let is_idle = |delivery: Delivery| {
            let is_old = |at_ms| self.now_ms as i64 - at_ms as i64 >= self.min_idle_ms;
            self.min_idle_ms <= 0 || delivery.delivered_ms().is_none_or(is_old)
        };
        // A pending entry must be idle long enough. Any other entry needs `FORCE`.
        before.map_or(self.is_forced, is_idle)
    }

    /// Fails if the reply would be too long for a claim of up to `count` of these entries.
    fn check_reply(
        &self,
        (entries, group): (&Entries, &Group),
        ids: &[StreamId],
        count: usize,
    ) -> Result<(), Failure> {
        if self.has_ids_only || !is_gate_open(Gate::WholeStreamReplies) {
            return Ok(());
        }
        let claimed = ids.iter().copied().filter(|id| self.allows(group.delivery(*id)));
        ReplySize::default().add_existing(entries, claimed.take(count))
    }

    /// Transfers an entry to the consumer with this number, if the options allow it, and adds the
    /// entry to `list`.
    fn claim(
        &self,
        entries: &Entries,
        group: &mut Group,
        number: u64,
        id: StreamId,
        list: &mut List,
    ) -> Claimed {
        record_scan(DELIVERY_ELEMENTS);
        let before = group.delivery(id);
        let Some(fields) = entries.get(id) else {
            let was_pending = group.acknowledge(id);
            return if was_pending { Claimed::Gone } else { Claimed::No };
        };
        if !self.allows(before) {
            return Claimed::No;
        }
        // The reply comes first: an entry that does not fit must keep its owner.
        let is_added = list.push(|out| {
            if self.has_ids_only {
                encode::bulk(out, id.to_string());
            } else {
                write_entry(id, fields, out);
            }
        });
        if !is_added {
            return Claimed::ReplyFull;
        }
        // As in Redis, an entry that `FORCE` makes pending begins at 1, and `JUSTID` is no
        // delivery.
        let counted = before.map_or(1, |delivery| delivery.count);
        let next = if self.has_ids_only { counted } else { delivered_again(counted, self.level) };
        let count = self.count.unwrap_or(next);
        group.deliver(id, Delivery { consumer: number, at_ms: self.delivered_ms, count });
        Claimed::Yes
    }

    /// Records the consumer's active time, if the consumer has received entries.
    fn end(&self, group: &mut Group, has_claimed: bool) {
        if has_claimed {
            group.note_consumer(self.consumer, self.now_ms, Some(self.now_ms));
        }
    }
}

/// The entries of a stream and one of its groups; an error if either is missing.
fn entries_and_group<'a>(
    call: &'a WriteCall<'_>,
    key: &[u8],
    name: &[u8],
) -> Result<(&'a Entries, &'a Group), Failure> {
    let found = call.stream(key)?.and_then(|it| Some((it.entries(), it.group(name)?)));
    found.ok_or_else(|| no_group(key, name, ""))
}

/// `XCLAIM key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds]
/// [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]`
pub(crate) fn xclaim(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let name = call.arg(2);
    let found = entries_and_group(call, key, name)?;
    let wrong = Failure::Text(b"ERR Invalid min-idle-time argument for XCLAIM");
    let min_idle_ms = parse_i64(call.arg(4)).ok_or(wrong)?;
    // The options begin at the first argument that is no id.
    let ids: Vec<StreamId> = call.args.iter().skip(5).map_while(|id| strict_id(id).ok()).collect();
    let now_ms = call.scope.now_ms;
    let mut claim = Claim {
        consumer: call.arg(3),
        min_idle_ms,
        delivered_ms: now_ms,
        count: None,
        is_forced: false,
        has_ids_only: false,
        now_ms,
        level: call.level(),
    };
    let last_id = claim.parse_options(call, 5 + ids.len())?;
    claim.check_reply(found, &ids, ids.len())?;
    let mut list = List::new(delivered_bytes_max());
    call.edit_unwatched(key, |stream: &mut StreamEdit| {
        stream.change_group(name, |entries, group| {
            group.last_id = group.last_id.max(last_id);
            let number = claim.begin(group);
            for id in ids {
                if let Claimed::ReplyFull = claim.claim(entries, group, number, id, &mut list) {
                    break;
                }
            }
            claim.end(group, list.len > 0);
        });
    })?;
    list.write_to(out);
    Ok(())
}

impl Claim<'_> {
    /// Parses the options from argument `first` on; returns the `LASTID` for the group.
    fn parse_options(&mut self, call: &WriteCall<'_>, first: usize) -> Result<StreamId, Failure> {
        let mut last_id = StreamId::ZERO;
        let mut delivered_ms = None;
        let mut words = call.args.iter().skip(first);
        while let Some(word) = words.next() {
            let has_value = words.len() > 0;
            let mut number = |wrong: &'static [u8]| {
                parse_i64(words.next().unwrap_or_default()).ok_or(Failure::Text(wrong))
            };
            match word.to_ascii_lowercase().as_slice() {
                b"force" => self.is_forced = true,
                b"justid" => self.has_ids_only = true,
                b"idle" if has_value => {
                    let idle_ms = number(b"ERR Invalid IDLE option argument for XCLAIM")?;
                    delivered_ms = (self.now_ms as i64).checked_sub(idle_ms);
                }
                b"time" if has_value => {
                    let at_ms = number(b"ERR Invalid TIME option argument for XCLAIM")?;
                    // Converts the Unix time to the shard's clock, which may be ahead.
                    delivered_ms = at_ms.checked_add(call.state.keyspace.ahead_ms as i64);
                }
                b"retrycount" if has_value => {
                    let count = number(b"ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
                    self.count = u64::try_from(count).ok();
                }
                b"lastid" if has_value => last_id = strict_id(words.next().unwrap_or_default())?,
                _ => {
                    let start = &b"ERR Unrecognized XCLAIM option '"[..];
                    return Err(Failure::Rejected([start, until_nul(word), b"'"].concat()));
                }
            }
        }
        // A negative or future time counts as now.
        let delivered_ms = delivered_ms.and_then(|at_ms| u64::try_from(at_ms).ok());
        self.delivered_ms = delivered_ms.map_or(self.now_ms, |at_ms| at_ms.min(self.now_ms));
        Ok(last_id)
    }
}

/// The options of an `XAUTOCLAIM`.
#[derive(Clone, Copy)]
struct AutoClaim {
    count: usize,
    has_ids_only: bool,
}

impl AutoClaim {
    fn parse(args: Args<'_>) -> Result<Self, Failure> {
        let mut count = COUNT_DEFAULT;
        let mut has_ids_only = false;
        let mut words = args.iter().skip(6);
        while let Some(word) = words.next() {
            match Keyword::of(word).as_slice() {
                b"count" if words.len() > 0 => {
                    let number = integer(words.next().unwrap_or_default()).ok();
                    let number = number.filter(|number| (1..=COUNT_MAX).contains(number));
                    count = number.ok_or(Failure::Text(b"ERR COUNT must be > 0"))? as usize;
                }
                b"justid" => has_ids_only = true,
                _ => return Err(Failure::Syntax),
            }
        }
        Ok(Self { count, has_ids_only })
    }

    /// The most pending entries that the command examines.
    fn tries_max(self, group: &Group) -> usize {
        self.count.saturating_mul(TRIES_PER_ENTRY).min(group.pending_len())
    }
}

/// `XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]`
pub(crate) fn xautoclaim(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let wrong = Failure::Text(b"ERR Invalid min-idle-time argument for XAUTOCLAIM");
    let min_idle_ms = parse_i64(call.arg(4)).ok_or(wrong)?;
    let start = first_of_interval(call.arg(5))?;
    let options = AutoClaim::parse(call.args)?;
    let key = call.arg(1);
    let name = call.arg(2);
    let now_ms = call.scope.now_ms;
    let (entries, group) = entries_and_group(call, key, name)?;
    let mut tries = options.tries_max(group);
    if !is_gate_open(Gate::WholeStreamReplies) {
        tries = tries.min(TRIES_MAX);
    }
    check_scan(tries * DELIVERY_ELEMENTS)?;
    let claim = Claim {
        consumer: call.arg(3),
        min_idle_ms,
        delivered_ms: now_ms,
        count: None,
        is_forced: false,
        has_ids_only: options.has_ids_only,
        now_ms,
        level: call.level(),
    };
    // One more id than may be tried, since that id becomes the cursor.
    let tried: Vec<_> = group.pending(start).take(tries + 1).map(|(id, _)| id).collect();
    claim.check_reply((entries, group), &tried[..tries.min(tried.len())], options.count)?;
    let mut claimed = List::new(delivered_bytes_max());
    let mut gone = List::new(usize::MAX);
    // The cursor for the next call; 0-0 means that all pending entries were examined.
    let mut next = StreamId::ZERO;
    call.edit_unwatched(key, |stream: &mut StreamEdit| {
        stream.change_group(name, |entries, group| {
            let number = claim.begin(group);
            let mut left = options.count;
            for (number_of_try, &id) in tried.iter().enumerate() {
                if number_of_try == tries || left == 0 {
                    next = id;
                    break;
                }
                match claim.claim(entries, group, number, id, &mut claimed) {
                    Claimed::Yes => left -= 1,
                    Claimed::No => {}
                    Claimed::Gone => {
                        gone.push(|out| encode::bulk(out, id.to_string()));
                        left -= 1;
                    }
                    Claimed::ReplyFull => {
                        next = id;
                        break;
                    }
                }
            }
            claim.end(group, claimed.len > 0);
        });
    })?;
    encode::array_header(out, 3);
    encode::bulk(out, next.to_string());
    claimed.write_to(out);
    gone.write_to(out);
    Ok(())
}

/// `XNACK key group SILENT|FAIL|FATAL IDS numids id [id ...] [RETRYCOUNT count] [FORCE]`
pub(crate) fn xnack(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let name = call.arg(2);
    entries_and_group(call, key, name)?;
    // The delivery count after the release: `SILENT` takes the last delivery back, and `FATAL`
    // marks the entry as failed for good.
    let count_after: fn(u64) -> u64 = match Keyword::of(call.arg(3)).as_slice() {
        b"silent" => |count| count.saturating_sub(1),
        b"fail" => |count| count,
        b"fatal" => |_| i64::MAX as u64,
        _ => return Err(Failure::Text(b"ERR mode must be SILENT, FAIL, or FATAL")),
    };
    let Release { ids, count, is_forced } = Release::parse(call)?;
    let released = call.edit_unwatched(key, |stream: &mut StreamEdit| {
        stream.change_group(name, |entries, group| {
            let release = |id: &StreamId| {
                let before = match group.delivery(*id) {
                    Some(delivery) => delivery.count,
                    None if is_forced && entries.get(*id).is_some() => 0,
                    None => return false,
                };
                group.release(*id, count.unwrap_or(count_after(before)));
                true
            };
            ids.into_iter().filter(release).count()
        })
    })?;
    encode::integer(out, released.unwrap_or(0) as i64);
    Ok(())
}

/// The options of an `XNACK`, which may come in any order.
struct Release {
    ids: Vec<StreamId>,
    /// The delivery count to record, if one was given.
    count: Option<u64>,
    /// Whether entries that are not pending are released too.
    is_forced: bool,
}

impl Release {
    fn parse(call: &WriteCall<'_>) -> Result<Self, Failure> {
        const TOO_FEW: Failure = Failure::Text(b"ERR number of IDs doesn't match numids");
        const NEGATIVE: Failure = Failure::Text(b"ERR Invalid RETRYCOUNT value, must be >= 0");
        let mut ids = None;
        let mut count = None;
        let mut is_forced = false;
        let mut words = call.args.iter().skip(4);
        while let Some(word) = words.next() {
            if word.eq_ignore_ascii_case(b"force") {
                is_forced = true;
            } else if word.eq_ignore_ascii_case(b"ids")
                && let Some(len) = words.next()
            {
                let len = at_least(1, len, b"ERR numids must be a positive integer")?;
                ids = Some(words.clone().take(len));
                words.nth(len - 1).ok_or(TOO_FEW)?;
            } else if word.eq_ignore_ascii_case(b"retrycount")
                && let Some(number) = words.next()
            {
                count = Some(u64::try_from(integer(number)?).map_err(|_| NEGATIVE)?);
            } else {
                let start = &b"ERR Unrecognized XNACK option '"[..];
                return Err(Failure::Rejected([start, until_nul(word), b"'"].concat()));
            }
        }
        let ids = ids.ok_or(Failure::Text(b"ERR syntax error, expected IDS keyword"))?;
        Ok(Self { ids: ids.map(strict_id).collect::<Result<_, _>>()?, count, is_forced })
    }
}
