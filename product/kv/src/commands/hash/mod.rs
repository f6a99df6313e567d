//! The commands of hashes, with those that set and read the expiry of single fields.
//! `with_expiry.rs` has `HGETDEL`, `HGETEX` and `HSETEX`, and [`crate::values::hash`] stores a
//! hash.
//!
//! Shards call these functions through the rows in `table.rs`. Every replica runs a write from its
//! log, so a result may depend only on the arguments and on replicated state. The caller has
//! checked the arity. A function that fails has changed nothing, and the caller replaces its partly
//! written reply with the error.
//!
//! An expired field is absent, even before a purge removes it. A read skips such fields by the
//! shard's replicated clock. `WriteCall::edit_hash` removes them before an edit, so `view(0)`, a
//! view at time 0, suffices within an edit. An edit also creates a missing hash, and removes one
//! that it leaves empty.
//!
//! Expiries are stored on the shard's clock, which is ahead of the wall clock after that was set
//! back. So Unix times are converted in both directions.

pub(super) mod table;

mod with_expiry;

use crate::args::Args;
use crate::execute::number::integer;
use crate::execute::options::{Keyword, Unit};
use crate::execute::pages::MemberPage;
use crate::execute::{Failure, Lookup, ReadCall, WriteCall, reply_max, reserve_work, write_one};
use crate::parse::parse_i64;
use crate::values::{Element, Hash, HashEdit};
use flotilla_resp::encode;

use crate::level::Gate;

/// `HSET key field value [field value ...]`
pub(crate) fn hset(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let added = set_all(call)?;
    encode::integer(out, added);
    Ok(())
}

/// `HMSET key field value [field value ...]`
pub(crate) fn hmset(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    set_all(call)?;
    encode::ok(out);
    Ok(())
}

/// Sets all fields and returns the number of new fields.
fn set_all(call: &mut WriteCall<'_>) -> Result<i64, Failure> {
    // The arity can't express that each field needs a value.
    if !call.args.len().is_multiple_of(2) {
        return Err(Failure::WrongArity(call.spec));
    }
    let mut words = call.args.iter().skip(2);
    call.edit_hash(call.arg(1), |hash| {
        let mut added = 0;
        while let (Some(field), Some(value)) = (words.next(), words.next()) {
            added += i64::from(hash.put([field, value]));
        }
        added
    })
}

/// `HSETNX key field value`
pub(crate) fn hsetnx(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let field = call.arg(2);
    let value = call.arg(3);
    let is_new = call
        .edit_hash(call.arg(1), |hash| !hash.view(0).contains(field) && hash.put([field, value]))?;
    encode::integer(out, i64::from(is_new));
    Ok(())
}

/// `HDEL key field [field ...]`
pub(crate) fn hdel(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let fields = call.args.iter().skip(2);
    let removed =
        call.edit_hash(call.arg(1), |hash| fields.filter(|field| hash.remove(field)).count())?;
    encode::integer(out, removed as i64);
    Ok(())
}

/// `HINCRBY key field increment`
pub(crate) fn hincrby(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let field = call.arg(2);
    let increment = integer(call.arg(3))?;
    let number = call.edit_hash(call.arg(1), |hash| {
        let before = match hash.view(0).get(field) {
            None => 0,
            Some([_, Element::Integer(value)]) => value,
            Some([_, Element::Text(text)]) => {
                parse_i64(text).ok_or(Failure::HashValueNotInteger)?
            }
        };
        let number = before.checked_add(increment).ok_or(Failure::CounterOverflow)?;
        hash.put_value(field, Element::Integer(number));
        Ok::<_, Failure>(number)
    })??;
    encode::integer(out, number);
    Ok(())
}

/// `HGET key field`
pub(crate) fn hget(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let hash = call.hash(call.arg(1))?;
    value_or_null(hash, call.arg(2), out)
}

/// `HMGET key field [field ...]`
pub(crate) fn hmget(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let hash = call.hash(call.arg(1))?;
    let start = out.len();
    encode::array_header(out, call.args.len() - 2);
    for field in call.args.iter().skip(2) {
        value_or_null(hash, field, out)?;
        if out.len() - start > reply_max() {
            return Err(Failure::ReplyTooLong);
        }
    }
    Ok(())
}

fn value_or_null(hash: Option<Hash<'_>>, field: &[u8], out: &mut Vec<u8>) -> Result<(), Failure> {
    let Some([_, value]) = hash.and_then(|hash| hash.get(field)) else {
        encode::null(out);
        return Ok(());
    };
    write_one(value, out)
}

/// `HEXISTS key field`
pub(crate) fn hexists(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let hash = call.hash(call.arg(1))?;
    encode::integer(out, i64::from(hash.is_some_and(|hash| hash.contains(call.arg(2)))));
    Ok(())
}

/// `HSTRLEN key field`
pub(crate) fn hstrlen(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let value = call.hash(call.arg(1))?.and_then(|hash| hash.get(call.arg(2)));
    encode::integer(out, value.map_or(0, |[_, value]| value.text_len()) as i64);
    Ok(())
}

/// `HLEN key`
pub(crate) fn hlen(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    encode::integer(out, call.hash(call.arg(1))?.map_or(0, Hash::len) as i64);
    Ok(())
}

/// `HGETALL key`
pub(crate) fn hgetall(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let hash = call.hash(call.arg(1))?;
    encode::map_header(out, hash.map_or(0, Hash::len));
    every_entry(hash, |[field, value], out| [field, value].map(|it| it.write_to(out)), out)
}

/// `HKEYS key`
pub(crate) fn hkeys(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let hash = call.hash(call.arg(1))?;
    encode::array_header(out, hash.map_or(0, Hash::len));
    every_entry(hash, |[field, _], out| field.write_to(out), out)
}

/// `HVALS key`
pub(crate) fn hvals(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let hash = call.hash(call.arg(1))?;
    encode::array_header(out, hash.map_or(0, Hash::len));
    every_entry(hash, |[_, value], out| value.write_to(out), out)
}

/// Writes every entry, if they fit into a reply.
fn every_entry<R>(
    hash: Option<Hash<'_>>,
    write: impl Fn([Element<'_>; 2], &mut Vec<u8>) -> R,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    // Short entries take more time than the length of their reply shows.
    reserve_work(hash.map_or(0, Hash::len))?;
    let start = out.len();
    for entry in hash.into_iter().flat_map(Hash::entries) {
        write(entry, out);
        if out.len() - start > reply_max() {
            return Err(Failure::ReplyTooLong);
        }
    }
    Ok(())
}

/// `HRANDFIELD key [count [WITHVALUES]]`
pub(crate) fn hrandfield(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let with_values = match call.args.get(3) {
        None => false,
        Some(word) if word.eq_ignore_ascii_case(b"withvalues") && call.args.len() == 4 => true,
        Some(_) => return Err(Failure::Syntax),
    };
    let count = call.args.get(2).map(integer).transpose()?;
    let hash = call.hash(call.arg(1))?;
    let Some(count) = count else {
        match hash {
            // A hash whose fields have all expired is absent, so this hash is not empty.
            Some(hash) => hash.at(call.random().below(hash.len()))[0].write_to(out),
            None => encode::null(out),
        }
        return Ok(());
    };
    let positions = call.random().positions(hash.map_or(0, Hash::len), count)?;
    // With values, RESP3 has an array for each pair, and RESP2 has one flat array.
    let is_flat = !with_values || call.args.is_resp2();
    let width = if with_values && is_flat { 2 } else { 1 };
    encode::array_header(out, positions.len() * width);
    let start = out.len();
    for entry in positions.into_iter().filter_map(|at| hash.map(|hash| hash.at(at))) {
        if !is_flat {
            encode::array_header(out, 2);
        }
        entry.iter().take(1 + usize::from(with_values)).for_each(|it| it.write_to(out));
        if out.len() - start > reply_max() {
            return Err(Failure::ReplyTooLong);
        }
    }
    Ok(())
}

/// `HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]`
pub(crate) fn hscan(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut words = call.args.iter();
    words.nth(1);
    let may_omit_values = true;
    let page = MemberPage::parse(words, may_omit_values, call.level())?;
    let hash = call.hash(call.arg(1))?;
    // `reply` gets a tree's fields from the cursor on (`None` for a packed string), all fields, a
    // test for `MATCH`, and a writer that returns the number of elements that it has written.
    let width = 1 + usize::from(page.has_values);
    page.reply(
        hash.and_then(|hash| hash.starting_at(page.first_hash())),
        hash.into_iter().flat_map(Hash::entries),
        |[field, _], pattern| pattern.matches(field.text(&mut [0; 20])),
        |entry, out| {
            entry.iter().take(width).for_each(|element| element.write_to(out));
            width
        },
        out,
    )
}

/// `HEXPIRE key seconds [NX | XX | GT | LT] FIELDS count field [field ...]`
pub(crate) fn hexpire(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    expire_fields(call, Unit::Seconds, out)
}

/// `HPEXPIRE key milliseconds [NX | XX | GT | LT] FIELDS count field [field ...]`
pub(crate) fn hpexpire(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    expire_fields(call, Unit::Milliseconds, out)
}

/// `HEXPIREAT key unix-seconds [NX | XX | GT | LT] FIELDS count field [field ...]`
pub(crate) fn hexpireat(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    expire_fields(call, Unit::SecondsAt, out)
}

/// `HPEXPIREAT key unix-milliseconds [NX | XX | GT | LT] FIELDS count field [field ...]`
pub(crate) fn hpexpireat(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    expire_fields(call, Unit::MillisecondsAt, out)
}

/// Sets the expiry of the named fields, and replies with an outcome for each. A time in the past
/// removes the fields.
fn expire_fields(call: &mut WriteCall<'_>, unit: Unit, out: &mut Vec<u8>) -> Result<(), Failure> {
    // As in Redis, `WRONGTYPE` precedes the errors of the arguments.
    call.hash(call.arg(1))?;
    let at_ms = field_expiry_ms(call, unit, call.arg(2))?;
    let condition = Keyword::of(call.arg(3));
    let condition = condition.as_slice();
    let has_condition = matches!(condition, b"nx" | b"xx" | b"gt" | b"lt");
    let fields = Fields::parse(call.args, if has_condition { 4 } else { 3 })?;
    let now_ms = call.scope.now_ms;
    let mut has_changed = false;
    edit_fields(call, &fields, out, |hash, field| {
        let old_ms = hash.view(now_ms).expires_at_ms(field);
        // A field without an expiry counts as expiring after any time.
        let is_admitted = match condition {
            b"nx" => old_ms.is_none(),
            b"xx" => old_ms.is_some(),
            b"gt" => old_ms.is_some_and(|old_ms| at_ms > old_ms),
            b"lt" => old_ms.is_none_or(|old_ms| at_ms < old_ms),
            _ => true,
        };
        if !is_admitted {
            return CONDITION_NOT_MET;
        }
        has_changed = true;
        if at_ms <= now_ms {
            hash.remove(field);
            return FIELD_REMOVED;
        }
        hash.expire(field, at_ms);
        EXPIRY_CHANGED
    })?;
    if has_changed {
        report_fields(call, if at_ms <= now_ms { "hdel" } else { "hexpire" });
    }
    Ok(())
}

/// Reports a change of fields, and the removal of a hash that has lost its last field.
fn report_fields(call: &mut WriteCall<'_>, event: &'static str) {
    call.report(event);
    if call.entry(call.arg(1)).is_none() {
        call.report("del");
    }
}

/// Converts the expiry of fields, which may be in the past, to the shard's clock.
fn field_expiry_ms(call: &WriteCall<'_>, unit: Unit, number: &[u8]) -> Result<u64, Failure> {
    let number = integer(number)?;
    if number < 0 {
        return Err(Failure::NegativeExpire);
    }
    let at_ms = call.shard_ms(unit, number).and_then(|at_ms| u64::try_from(at_ms).ok());
    // From level 2 on, the limit is a time of day, whatever the offset of the clock.
    let ahead_ms = if Gate::Redis8Options.is_open(call.state.context.level) {
        call.state.keyspace.ahead_ms
    } else {
        0
    };
    at_ms
        .filter(|&at_ms| at_ms < FIELD_EXPIRY_MAX_MS + ahead_ms)
        .ok_or(Failure::InvalidExpire(call.spec.name))
}

/// `HPERSIST key FIELDS count field [field ...]`
pub(crate) fn hpersist(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let fields = Fields::parse(call.args, 2)?;
    edit_fields(call, &fields, out, |hash, field| {
        let had_expiry = hash.persist(field);
        if had_expiry { EXPIRY_CHANGED } else { NO_EXPIRY }
    })
}

/// Edits the existing fields, and replies with the result of `edit` for each.
fn edit_fields(
    call: &mut WriteCall<'_>,
    fields: &Fields<'_>,
    out: &mut Vec<u8>,
    mut edit: impl FnMut(&mut HashEdit, &[u8]) -> i64,
) -> Result<(), Failure> {
    let now_ms = call.scope.now_ms;
    let exists = call.hash(call.arg(1))?.is_some();
    let outcomes: Vec<i64> = if exists {
        call.edit_hash(call.arg(1), |hash| {
            let mut outcome = |field: &[u8]| {
                if hash.view(now_ms).contains(field) { edit(hash, field) } else { NO_FIELD }
            };
            fields.iter().map(&mut outcome).collect()
        })?
    } else {
        fields.iter().map(|_| NO_FIELD).collect()
    };
    integers(&outcomes, out);
    Ok(())
}

/// `HTTL key FIELDS count field [field ...]`
pub(crate) fn httl(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    reply_times(call, |at_ms| at_ms.saturating_sub(call.scope.ttl_clock_ms).div_ceil(1_000), out)
}

/// `HPTTL key FIELDS count field [field ...]`
pub(crate) fn hpttl(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    reply_times(call, |at_ms| at_ms.saturating_sub(call.scope.ttl_clock_ms), out)
}

/// `HEXPIRETIME key FIELDS count field [field ...]`
pub(crate) fn hexpiretime(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    reply_times(call, |at_ms| call.wall_ms(at_ms).div_ceil(1_000), out)
}

/// `HPEXPIRETIME key FIELDS count field [field ...]`
pub(crate) fn hpexpiretime(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    reply_times(call, |at_ms| call.wall_ms(at_ms), out)
}

/// Replies with the expiry of each named field, converted by `time`.
fn reply_times(
    call: &ReadCall<'_>,
    time: impl Fn(u64) -> u64,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let fields = Fields::parse(call.args, 2)?;
    let hash = call.hash(call.arg(1))?;
    let outcome = |field: &[u8]| match hash.filter(|hash| hash.contains(field)) {
        None => NO_FIELD,
        Some(hash) => hash.expires_at_ms(field).map_or(NO_EXPIRY, |at_ms| time(at_ms) as i64),
    };
    integers(&fields.iter().map(outcome).collect::<Vec<_>>(), out);
    Ok(())
}

/// The replies for one field, as in Redis.
const NO_FIELD: i64 = -2;
const NO_EXPIRY: i64 = -1;
const CONDITION_NOT_MET: i64 = 0;
const EXPIRY_CHANGED: i64 = 1;
const FIELD_REMOVED: i64 = 2;

/// Redis keeps the times of fields in 46 bits.
const FIELD_EXPIRY_MAX_MS: u64 = 1 << 46;

/// The fields after `FIELDS count`.
struct Fields<'a> {
    args: Args<'a>,
    /// The index of the first field among the arguments.
    first: usize,
}

impl<'a> Fields<'a> {
    /// Parses the arguments from `at` on.
    fn parse(args: Args<'a>, at: usize) -> Result<Self, Failure> {
        let word = args.get(at).ok_or(Failure::FieldsMissing)?;
        if !word.eq_ignore_ascii_case(b"fields") {
            return Err(Failure::FieldsMissing);
        }
        let count = args.get(at + 1).and_then(parse_i64).filter(|&count| count > 0);
        // `FIELDS` follows the key directly, unless a time stands between them.
        let count = count.ok_or(Failure::FieldCount { sets_expiry: at > 2 })?;
        let first = at + 2;
        if args.len() - first != count as usize {
            return Err(Failure::FieldCountDiffers);
        }
        Ok(Self { args, first })
    }

    fn iter(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone {
        self.args.iter().skip(self.first)
    }
}

fn integers(numbers: &[i64], out: &mut Vec<u8>) {
    encode::array_header(out, numbers.len());
    for &number in numbers {
        encode::integer(out, number);
    }
}
