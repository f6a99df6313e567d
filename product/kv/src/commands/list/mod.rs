//! The commands of lists. `blocking.rs` has those that wait, and [`crate::values::list`] stores a
//! list.
//!
//! Shards call these functions through the rows in `table.rs`. Every replica runs a write from its
//! log, so a result may depend only on the arguments and on replicated state. The caller has
//! checked the arity. A function that fails has changed nothing, and the caller replaces its partly
//! written reply with the error.
//!
//! A list that exists is never empty: `WriteCall::edit` begins a missing list, and removes one that
//! the edit leaves empty. An edit can't be undone, so a command first counts the elements that it
//! will visit (`check_work`), and writes a reply that could be too long.

pub(crate) mod blocking;
pub(super) mod table;

use std::ops::Range;

use crate::args::Args;
use crate::execute::number::{at_least, integer, not_lowest};
use crate::execute::options::Keyword;
use crate::execute::{
    Failure, Lookup, ReadCall, WriteCall, check_work, has_large_limit, memory, null_array,
    record_work, reply_max, reserve_popped, work_max, write_all, write_one,
};
use crate::values::{Element, ListEdit, Rows, removal_work};
use flotilla_resp::encode;

use crate::level::Gate;

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    /// The head.
    Left,
    /// The tail.
    Right,
}

impl Side {
    fn parse(word: &[u8]) -> Result<Self, Failure> {
        match Keyword::of(word).as_slice() {
            b"left" => Ok(Self::Left),
            b"right" => Ok(Self::Right),
            _ => Err(Failure::Syntax),
        }
    }

    fn push(self, list: &mut ListEdit, element: &[u8]) {
        match self {
            Self::Left => list.insert(0, element),
            Self::Right => list.push(element),
        }
    }

    /// Passes the element at this end, if any, to `visitor`, and removes the element.
    fn pop<R>(
        self,
        list: &mut ListEdit,
        visitor: impl FnOnce(Element<'_>) -> R,
    ) -> Result<Option<R>, Failure> {
        let Some(last) = list.len().checked_sub(1) else { return Ok(None) };
        let position = if self == Self::Left { 0 } else { last };
        reserve_popped(list.rows().at(position)[0].text_len())?;
        Ok(Some(list.remove(position, visitor)))
    }
}

/// `LPUSH key element [element ...]`
pub(crate) fn lpush(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let may_create = true;
    push(call, Side::Left, may_create, out)
}

/// `RPUSH key element [element ...]`
pub(crate) fn rpush(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let may_create = true;
    push(call, Side::Right, may_create, out)
}

/// `LPUSHX key element [element ...]`
pub(crate) fn lpushx(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let may_create = false;
    push(call, Side::Left, may_create, out)
}

/// `RPUSHX key element [element ...]`
pub(crate) fn rpushx(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let may_create = false;
    push(call, Side::Right, may_create, out)
}

/// Adds the arguments after the key to one end, and replies with the new length. Unless
/// `may_create`, a missing list stays missing.
fn push(
    call: &mut WriteCall<'_>,
    side: Side,
    may_create: bool,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let elements = call.args.iter().skip(2);
    let len = call.edit(call.arg(1), |list: &mut ListEdit| {
        if may_create || list.len() > 0 {
            match side {
                Side::Left => elements.for_each(|element| list.insert(0, element)),
                Side::Right => list.push_all(elements),
            }
        }
        list.len()
    })?;
    encode::integer(out, len as i64);
    Ok(())
}

/// `LPOP key [count]`
pub(crate) fn lpop(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    pop(call, Side::Left, out)
}

/// `RPOP key [count]`
pub(crate) fn rpop(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    pop(call, Side::Right, out)
}

/// Pops from one end. The reply is one element without a count, and an array with a count.
fn pop(call: &mut WriteCall<'_>, side: Side, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let count = match call.args.len() {
        2 => {
            let popped =
                call.edit(key, |list| side.pop(list, |element| element.write_to(out)))??;
            if popped.is_none() {
                encode::null(out);
            }
            return Ok(());
        }
        3 => at_least(0, call.arg(2), Failure::NOT_POSITIVE)?,
        _ => return Err(Failure::WrongArity(call.spec)),
    };
    if call.list(key)?.is_none() {
        null_array(call.args, out);
        return Ok(());
    }
    pop_many(call, key, side, count, out)
}

/// The parsed arguments of `LMPOP` and `BLMPOP`.
#[derive(Clone, Copy)]
struct MultiPop {
    /// The number of keys.
    keys: usize,
    side: Side,
    count: usize,
}

/// `LMPOP numkeys key [key ...] LEFT|RIGHT [COUNT count]`
pub(crate) fn lmpop(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let arguments = lmpop_arguments(call.args, 1)?;
    pop_first(call, 2, arguments, out)
}

/// Pops elements from the first existing key and replies with them. The keys begin at argument
/// `first`.
fn pop_first(
    call: &mut WriteCall<'_>,
    first: usize,
    request: MultiPop,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    for key in call.args.iter().skip(first).take(request.keys) {
        if call.list(key)?.is_some() {
            encode::array_header(out, 2);
            encode::bulk(out, key);
            return pop_many(call, key, request.side, request.count, out);
        }
    }
    null_array(call.args, out);
    Ok(())
}

/// The error for LMPOP arguments that are invalid whatever the data. The client's node refuses the
/// command with this text.
pub(crate) fn lmpop_error(args: Args<'_>) -> Option<Vec<u8>> {
    lmpop_arguments(args, 1).err().map(Failure::into_text)
}

/// Parses the number of keys at argument `at`, the end of the list and the number of elements.
fn lmpop_arguments(args: Args<'_>, at: usize) -> Result<MultiPop, Failure> {
    let mut words = args.iter().skip(at);
    let keys = words.next().ok_or(Failure::Syntax)?;
    let keys = at_least(1, keys, Failure::NO_KEYS)?;
    let side = Side::parse(words.nth(keys).ok_or(Failure::Syntax)?)?;
    let count = match (words.next(), words.next(), words.next()) {
        (None, ..) => 1,
        (Some(word), Some(count), next) if word.eq_ignore_ascii_case(b"count") => {
            let count = at_least(1, count, b"ERR count should be greater than 0")?;
            if next.is_some() {
                return Err(Failure::Syntax);
            }
            count
        }
        _ => return Err(Failure::Syntax),
    };
    Ok(MultiPop { keys, side, count })
}

/// Replies with up to `count` elements from an end of a list, and removes them.
fn pop_many(
    call: &mut WriteCall<'_>,
    key: &[u8],
    side: Side,
    count: usize,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let Some(list) = call.list(key)? else {
        encode::array_header(out, 0);
        return Ok(());
    };
    let len = list.len();
    let count = count.min(len);
    check_work(count)?;
    encode::array_header(out, count);
    match side {
        Side::Left => write_all(list.elements(0).take(count), out)?,
        Side::Right => write_all(list.entries_back(len).take(count).map(|(_, [it])| it), out)?,
    }
    let kept = if side == Side::Left { count..len } else { 0..len - count };
    call.edit(key, |list: &mut ListEdit| list.keep(kept.start, kept.end))
}

/// `LLEN key`
pub(crate) fn llen(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    encode::integer(out, call.list(call.arg(1))?.map_or(0, Rows::len) as i64);
    Ok(())
}

/// `LRANGE key start stop`
pub(crate) fn lrange(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let start = integer(call.arg(2))?;
    let stop = integer(call.arg(3))?;
    let Some(list) = call.list(call.arg(1))? else {
        encode::array_header(out, 0);
        return Ok(());
    };
    let range = range(list.len(), start, stop);
    encode::array_header(out, range.len());
    write_all(list.elements(range.start).take(range.len()), out)
}

/// `LTRIM key start stop`
pub(crate) fn ltrim(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let start = integer(call.arg(2))?;
    let stop = integer(call.arg(3))?;
    if let Some(list) = call.list(key)? {
        let len = list.len();
        let kept = range(len, start, stop);
        check_work(trimming_work(len, start, stop))?;
        let is_always_change = Gate::EqualWrites.is_open(call.level());
        call.edit(key, |list: &mut ListEdit| {
            list.keep(kept.start, kept.end);
            // Redis counts a trim that removes nothing as a change.
            if is_always_change {
                list.mark_changed();
            }
        })?;
    }
    encode::ok(out);
    Ok(())
}

/// The number of elements that `LTRIM` visits in a list of `len` elements: at each border of the
/// kept range, those on its shorter side.
fn trimming_work(len: usize, start: i64, stop: i64) -> usize {
    let kept = range(len, start, stop);
    let through = |border: usize| border.min(len - border);
    through(kept.start) + through(kept.end)
}

/// The positions from `start` to `stop`, both included; negative ones count from the end.
fn range(len: usize, start: i64, stop: i64) -> Range<usize> {
    let from_front = |at: i64| if at < 0 { at.saturating_add(len as i64) } else { at };
    let start = from_front(start).max(0);
    let stop = from_front(stop).min(len as i64 - 1);
    if start > stop { 0..0 } else { start as usize..stop as usize + 1 }
}

/// `LINDEX key index`
pub(crate) fn lindex(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    // As in Redis, an invalid index is an error only if the key exists.
    let list = call.list(call.arg(1))?;
    match list {
        Some(list) => match position(list.len(), call.arg(2))? {
            Some(at) => write_one(list.at(at)[0], out)?,
            None => encode::null(out),
        },
        None => encode::null(out),
    }
    Ok(())
}

/// `LSET key index element`
pub(crate) fn lset(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let element = call.arg(3);
    let list = call.list(key)?.ok_or(Failure::Text(b"ERR no such key"))?;
    let at = position(list.len(), call.arg(2))?.ok_or(Failure::Text(b"ERR index out of range"))?;
    call.edit(key, |list: &mut ListEdit| list.set(at, element))?;
    encode::ok(out);
    Ok(())
}

/// Resolves an index to a position; a negative index counts from the end. Returns `None` for an
/// index outside the list.
fn position(len: usize, index: &[u8]) -> Result<Option<usize>, Failure> {
    let index = integer(index)?;
    let from_front = if index < 0 { index.saturating_add(len as i64) } else { index };
    Ok(usize::try_from(from_front).ok().filter(|&at| at < len))
}

/// `LINSERT key BEFORE|AFTER pivot element`
pub(crate) fn linsert(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    // The new element's position, counted from the pivot.
    let behind = match Keyword::of(call.arg(2)).as_slice() {
        b"before" => 0,
        b"after" => 1,
        _ => return Err(Failure::Syntax),
    };
    let key = call.arg(1);
    let pivot = call.arg(3);
    let element = call.arg(4);
    let Some(list) = call.list(key)? else {
        encode::integer(out, 0);
        return Ok(());
    };
    let mut found = None;
    search(list, pivot, Side::Left, usize::MAX, |position| {
        found = Some(position);
        false
    })?;
    let len = match found {
        // The list lacks the pivot.
        None => -1,
        Some(position) => call.edit(key, |list: &mut ListEdit| {
            list.insert(position + behind, element);
            list.len() as i64
        })?,
    };
    encode::integer(out, len);
    Ok(())
}

/// `LREM key count element`: a negative count removes from the tail on, 0 removes all.
pub(crate) fn lrem(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let count = not_lowest(call.arg(2))?;
    let element = call.arg(3);
    let Some(list) = call.list(key)? else {
        encode::integer(out, 0);
        return Ok(());
    };
    let most = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize };
    let side = if count < 0 { Side::Right } else { Side::Left };
    let mut count = 0;
    // The positions from the first to the last match.
    let mut span = list.len()..0;
    search(list, element, side, usize::MAX, |position| {
        count += 1;
        span = span.start.min(position)..span.end.max(position + 1);
        count < most
    })?;
    check_work(removal_work(list.len(), count))?;
    if count > 0 {
        call.edit(key, |list: &mut ListEdit| list.remove_equal(element, span, count))?;
    }
    encode::integer(out, count as i64);
    Ok(())
}

/// `LPOS key element [RANK rank] [COUNT count] [MAXLEN len]`
pub(crate) fn lpos(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut rank = 1;
    let mut count = None;
    let mut examined_max = 0;
    let mut words = call.args.iter().skip(3);
    while let Some(word) = words.next() {
        let value = words.next().ok_or(Failure::Syntax)?;
        match Keyword::of(word).as_slice() {
            b"rank" => rank = not_lowest(value)?,
            b"count" => count = Some(at_least(0, value, b"ERR COUNT can't be negative")?),
            b"maxlen" => examined_max = at_least(0, value, b"ERR MAXLEN can't be negative")?,
            _ => return Err(Failure::Syntax),
        }
        if rank == 0 {
            return Err(Failure::RankIsZero);
        }
    }
    let list = call.list(call.arg(1))?;
    let side = if rank < 0 { Side::Right } else { Side::Left };
    // For `MAXLEN` and `COUNT`, 0 means no limit.
    let examined_max = if examined_max == 0 { usize::MAX } else { examined_max };
    let most = match count {
        None => 1,
        Some(0) => usize::MAX,
        Some(count) => count,
    };
    // Each position takes at least four bytes of the reply, which would fail after so many.
    let most = most.min(memory::reply_bytes_left() / 4 + 1);
    let mut skipped = rank.unsigned_abs() - 1;
    let mut positions = Vec::new();
    if let Some(list) = list {
        search(list, call.arg(2), side, examined_max, |position| {
            if skipped > 0 {
                skipped -= 1;
                return true;
            }
            positions.push(position);
            positions.len() < most
        })?;
    }
    match (count, positions.first()) {
        (Some(_), _) => {
            let end = out.len() + reply_max();
            encode::array_header(out, positions.len());
            for &position in &positions {
                encode::integer(out, position as i64);
                if out.len() > end {
                    return Err(Failure::ReplyTooLong);
                }
            }
        }
        (None, Some(&position)) => encode::integer(out, position as i64),
        (None, None) => encode::null(out),
    }
    Ok(())
}

/// Passes each position of an element to `visitor`, until `visitor` returns `false`. The search
/// starts at one end of the list and examines up to `at_most` elements.
///
/// Fails if the limit on work ends the search before `visitor` or `at_most` does.
fn search(
    list: Rows<'_, 1>,
    text: &[u8],
    side: Side,
    at_most: usize,
    mut visitor: impl FnMut(usize) -> bool,
) -> Result<(), Failure> {
    let len = list.len();
    let wanted = Element::new(text);
    let allowed = at_most.min(work_max());
    let mut examined = 0;
    let mut examine = |element: Element<'_>, position| {
        examined += 1;
        element != wanted || visitor(position)
    };
    let wants_more = match side {
        Side::Left => {
            let mut elements = list.elements(0).take(allowed).zip(0..);
            elements.all(|(element, position)| examine(element, position))
        }
        Side::Right => {
            let mut elements = list.entries_back(len).take(allowed).zip(1..);
            elements.all(|((_, [element]), number)| examine(element, len - number))
        }
    };
    // Earlier feature levels count the whole list, wherever the search ends.
    record_work(if has_large_limit() { examined } else { allowed.min(len) });
    if wants_more && len.min(at_most) > allowed { Err(Failure::TooMuchWork) } else { Ok(()) }
}

/// `LMOVE source destination LEFT|RIGHT LEFT|RIGHT`
pub(crate) fn lmove(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let from = Side::parse(call.arg(3))?;
    let to = Side::parse(call.arg(4))?;
    move_one(call, from, to, out)
}

/// `RPOPLPUSH source destination`
pub(crate) fn rpoplpush(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    move_one(call, Side::Right, Side::Left, out)
}

/// Moves an element from the list in argument 1 to the list in argument 2, and replies with it.
fn move_one(
    call: &mut WriteCall<'_>,
    from: Side,
    to: Side,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let source = call.arg(1);
    let destination = call.arg(2);
    if call.list(source)?.is_none() {
        encode::null(out);
        return Ok(());
    }
    // The destination must not fail after the pop, or the element would be lost.
    call.list(destination)?;
    call.check_writable(destination)?;
    // A list of one element that is moved to itself is never empty in between, and keeps its
    // expiry.
    let is_same = source == destination;
    let moved = call.edit(source, |list: &mut ListEdit| {
        let moved = from.pop(list, |element| element.text(&mut [0; 20]).to_vec())?;
        let moved = moved.expect("an existing list is not empty");
        if is_same {
            to.push(list, &moved);
        }
        Ok::<_, Failure>(moved)
    })??;
    if !is_same {
        call.edit(destination, |list| to.push(list, &moved))?;
    }
    encode::bulk(out, &moved);
    Ok(())
}
