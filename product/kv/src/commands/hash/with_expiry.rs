//! `HGETDEL`, `HGETEX` and `HSETEX` of Redis 8: they read or set hash fields, and remove the fields
//! or change their expiry in the same command.
//!
//! All three are writes, which every replica runs from its log. Parsing and the limit on the reply
//! come before the first change, so a command that fails changes nothing. The functions report
//! their own keyspace events, since those depend on the outcome. As in `mod.rs`, an expired field
//! is absent, and a hash without fields is removed.

use std::collections::BTreeSet;

use flotilla_resp::encode;

use super::{Fields, field_expiry_ms, report_fields, value_or_null};
use crate::args::ArgsIter;
use crate::execute::options::{Condition, Keyword, Unit};
use crate::execute::{Failure, Lookup, WriteCall, reply_max};
use crate::parse::{parse_i64, until_nul};
use crate::values::Element;

/// The change to the expiry of the named fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Change {
    /// `KEEPTTL`
    Keep,
    /// `PERSIST`
    Persist,
    /// The fields expire at this time of the shard's clock.
    Expire(u64),
    /// The fields are removed, since the time has passed.
    Remove,
}

/// `HGETDEL key FIELDS count field [field ...]`
pub(crate) fn hgetdel(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    // `WRONGTYPE` precedes the errors of the arguments, here and in `HGETEX`.
    call.hash(call.arg(1))?;
    let fields = Fields::parse(call.args, 2)?;
    get(call, &fields.iter(), Change::Remove, out)
}

/// `HGETEX key [EX … | PX … | EXAT … | PXAT … | PERSIST] FIELDS count field [field ...]`
pub(crate) fn hgetex(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    call.hash(call.arg(1))?;
    let sets = false;
    let options = Options::parse(call, sets)?;
    get(call, &options.words(), options.change.unwrap_or(Change::Keep), out)
}

/// Replies with the values of fields, then changes their expiry.
fn get<'a>(
    call: &mut WriteCall<'_>,
    fields: &(impl ExactSizeIterator<Item = &'a [u8]> + Clone),
    change: Change,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let hash = call.hash(call.arg(1))?;
    let start = out.len();
    let mut removed = BTreeSet::new();
    encode::array_header(out, fields.len());
    for field in fields.clone() {
        // The removal follows the reply. A field that is named twice must still be null the second
        // time.
        let is_gone = change == Change::Remove && !removed.insert(field);
        if is_gone {
            encode::null(out);
        } else {
            value_or_null(hash, field, out)?;
        }
        if out.len() - start > reply_max() {
            return Err(Failure::ReplyTooLong);
        }
    }
    if hash.is_some() { change_expiry(call, fields.clone(), change) } else { Ok(()) }
}

/// `HSETEX key [FNX | FXX] [EX … | PX … | EXAT … | PXAT … | KEEPTTL] FIELDS count field value
/// [field value ...]`: all or none.
pub(crate) fn hsetex(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let sets = true;
    let options = Options::parse(call, sets)?;
    let hash = call.hash(key)?;
    let fields = || options.words().step_by(2);
    let exists = |field| hash.is_some_and(|hash| hash.contains(field));
    let is_admitted = match options.condition {
        Condition::Absent => !fields().any(exists),
        Condition::Present => fields().all(exists),
        Condition::None | Condition::Holds(..) => true,
    };
    if is_admitted {
        call.edit_hash(key, |hash| {
            for (field, value) in fields().zip(options.words().skip(1).step_by(2)) {
                // Without an option, a field loses its expiry, as in `HSET`. With one, the old
                // expiry stays until the option is applied below.
                match options.change {
                    Some(_) => hash.put_value(field, Element::new(value)),
                    None => _ = hash.put([field, value]),
                }
            }
        })?;
        call.report("hset");
        change_expiry(call, fields(), options.change.unwrap_or(Change::Keep))?;
    }
    encode::integer(out, i64::from(is_admitted));
    Ok(())
}

/// Changes the expiry of those fields that exist, and reports the events.
fn change_expiry<'a>(
    call: &mut WriteCall<'_>,
    fields: impl Iterator<Item = &'a [u8]>,
    change: Change,
) -> Result<(), Failure> {
    let event = match change {
        Change::Keep => return Ok(()),
        Change::Persist => "hpersist",
        Change::Expire(_) => "hexpire",
        Change::Remove => "hdel",
    };
    let changed = call.edit_hash(call.arg(1), |hash| {
        let changes = |field: &&[u8]| match change {
            Change::Keep => false,
            Change::Persist => hash.persist(field),
            Change::Expire(at_ms) => {
                // `edit_hash` has removed the expired fields, so the view needs no clock.
                let exists = hash.view(0).contains(field);
                if exists {
                    hash.expire(field, at_ms);
                }
                exists
            }
            Change::Remove => hash.remove(field),
        };
        fields.filter(changes).count()
    })?;
    if changed > 0 {
        report_fields(call, event);
    }
    Ok(())
}

/// The options of `HGETEX` and `HSETEX`, which may come in any order.
struct Options<'a> {
    /// `FNX` or `FXX`.
    condition: Condition<'a>,
    change: Option<Change>,
    /// The fields or values behind `FIELDS count`.
    listed: std::iter::Take<ArgsIter<'a>>,
}

impl<'a> Options<'a> {
    /// Parses the arguments after the key: those of `HSETEX` if `sets`, or else those of `HGETEX`.
    fn parse(call: &WriteCall<'a>, sets: bool) -> Result<Self, Failure> {
        let mut condition = Condition::None;
        let mut change = None;
        let mut listed = None;
        let mut words = call.args.iter();
        words.nth(1);
        while let Some(word) = words.next() {
            let keyword = Keyword::of(word);
            match (keyword.as_slice(), Unit::of(&keyword), sets) {
                (b"fields", ..) if listed.is_some() => {
                    return Err(Failure::Text(b"ERR FIELDS keyword specified multiple times"));
                }
                (b"fields", ..) => {
                    let count = words.next().ok_or(Failure::WrongArity(call.spec))?;
                    let count = parse_i64(count).and_then(|count| i32::try_from(count).ok());
                    let count = count.filter(|count| *count > 0);
                    let count = count.ok_or(Failure::Text(b"ERR invalid number of fields"))?;
                    let len = count as usize * (1 + usize::from(sets));
                    listed = Some(words.clone().take(len));
                    words.nth(len - 1).ok_or(Failure::Text(b"ERR wrong number of arguments"))?;
                }
                (b"fnx" | b"fxx", _, true) if condition != Condition::None => {
                    return Err(Failure::Text(
                        b"ERR Only one of FXX or FNX arguments can be specified",
                    ));
                }
                (b"fnx", _, true) => condition = Condition::Absent,
                (b"fxx", _, true) => condition = Condition::Present,
                (b"keepttl", _, true) | (b"persist", _, false) | (_, Some(_), _)
                    if change.is_some() =>
                {
                    return Err(two_expiries(sets));
                }
                (b"keepttl", _, true) => change = Some(Change::Keep),
                (b"persist", _, false) => change = Some(Change::Persist),
                (_, Some(unit), _) => {
                    let number = words.next().ok_or(Failure::Text(b"ERR missing expire time"))?;
                    let at_ms = field_expiry_ms(call, unit, number)?;
                    let has_passed = at_ms <= call.scope.now_ms;
                    change = Some(if has_passed { Change::Remove } else { Change::Expire(at_ms) });
                }
                _ => {
                    let text = [b"ERR unknown argument: ", until_nul(word)].concat();
                    return Err(Failure::Rejected(text));
                }
            }
        }
        let listed = listed.ok_or(Failure::Text(b"ERR missing FIELDS argument"))?;
        Ok(Self { condition, change, listed })
    }

    /// The fields; for `HSETEX`, each is followed by its value.
    fn words(&self) -> std::iter::Take<ArgsIter<'a>> {
        self.listed.clone()
    }
}

fn two_expiries(sets: bool) -> Failure {
    let last = if sets { "KEEPTTL" } else { "PERSIST" };
    let text = format!("ERR Only one of EX, PX, EXAT, PXAT or {last} arguments can be specified");
    Failure::Rejected(text.into_bytes())
}
