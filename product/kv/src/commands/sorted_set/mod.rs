//! The commands that add, remove, pop and look up single members of sorted sets. `range.rs` has the
//! ranges, `combine.rs` the unions and intersections, and [`crate::values::sorted_set`] stores a
//! set.
//!
//! Shards call these functions through the rows in `table.rs`. Every replica runs a write from its
//! log, so a result may depend only on the arguments and on replicated state. The caller has
//! checked the arity. A function that fails has changed nothing, and the caller replaces its partly
//! written reply with the error.
//!
//! Positions count from the lowest score.
//!
//! # Invariants
//! - No stored score is NaN.
//! - A sorted set that exists is not empty: `WriteCall::edit` begins a missing set, and removes one
//!   that the edit leaves empty.

pub(crate) mod blocking;
pub(crate) mod combine;
pub(crate) mod range;
pub(super) mod table;

use crate::args::{Args, ArgsIter};
use crate::execute::number::{double, integer};
use crate::execute::options::Keyword;
use crate::execute::pages::MemberPage;
use crate::execute::{
    Failure, Lookup, ReadCall, WriteCall, null_array, reply_max, reserve, reserve_popped,
    reserve_work, spend,
};
use crate::values::{SortedSet, SortedSetEdit};
use flotilla_resp::encode;

/// The options of ZADD, which may come in any number and order: a bit each.
pub(super) mod zadd_flags {
    /// Only new members.
    pub(in super::super) const NX: u8 = 1;
    /// Only existing members.
    pub(in super::super) const XX: u8 = 2;
    /// Update an existing member only to a higher score.
    pub(super) const GT: u8 = 4;
    /// Update an existing member only to a lower score.
    pub(super) const LT: u8 = 8;
    /// The reply also counts members whose score changed.
    pub(in super::super) const CH: u8 = 16;
    /// The number is added to the score, which is the reply.
    pub(super) const INCR: u8 = 32;
}

/// `ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]`
pub(crate) fn zadd(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    add(call, 0, out)
}

/// `ZINCRBY key increment member`
pub(crate) fn zincrby(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    add(call, zadd_flags::INCR, out)
}

/// Adds members, with `options` in addition to the options in the arguments.
fn add(call: &mut WriteCall<'_>, options: u8, out: &mut Vec<u8>) -> Result<(), Failure> {
    let (options, pairs) = parse_zadd_flags(call.args, options)?;
    // All scores are parsed first, so that an invalid one leaves the set unchanged.
    let scores: Vec<f64> = pairs.clone().step_by(2).map(double).collect::<Result<_, _>>()?;
    let members = pairs.skip(1).step_by(2);
    if options & zadd_flags::INCR != 0 {
        let member = members.last().expect("there is one pair");
        return increment(call, options, scores[0], member, out);
    }
    put(call, options, scores.into_iter().zip(members), out)
}

/// Sets the members' scores, and replies with the number of new members (with `CH`: or changed).
pub(super) fn put<'a>(
    call: &mut WriteCall<'_>,
    options: u8,
    entries: impl ExactSizeIterator<Item = (f64, &'a [u8])>,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    reserve_changes(entries.len())?;
    let (added, changed) = call.edit(call.arg(1), |set: &mut SortedSetEdit| {
        let mut added = 0;
        let mut changed = 0;
        for (score, member) in entries {
            let mut is_set = false;
            let old = set.update(member, |old| {
                is_set = allows(options, old, score) && old != Some(score);
                is_set.then_some(score)
            });
            added += i64::from(is_set && old.is_none());
            changed += i64::from(is_set && old.is_some());
        }
        (added, changed)
    })?;
    encode::integer(out, if options & zadd_flags::CH != 0 { added + changed } else { added });
    Ok(())
}

/// Reserves the work of adding or removing members. The first one is the work of any command.
fn reserve_changes(members: usize) -> Result<(), Failure> {
    /// Each member changes two trees, beside the work on its arguments.
    const CHANGE_ELEMENTS: usize = 4;
    reserve_work(members.saturating_sub(1) * CHANGE_ELEMENTS)
}

/// Adds to the score of a member, and replies with the new score.
fn increment(
    call: &mut WriteCall<'_>,
    options: u8,
    number: f64,
    member: &[u8],
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let mut result = None;
    call.edit(call.arg(1), |set: &mut SortedSetEdit| {
        set.update(member, |old| {
            let score = old.map_or(number, |old| old + number);
            result = allows(options, old, score).then_some(score);
            // Infinities of opposite signs give NaN. That score is not stored, and fails the
            // command below.
            result.filter(|score| !score.is_nan())
        });
    })?;
    match result {
        Some(score) if score.is_nan() => {
            return Err(Failure::Text(b"ERR resulting score is not a number (NaN)"));
        }
        Some(score) => encode::double(out, score),
        None => encode::null(out),
    }
    Ok(())
}

/// Whether the options let a member with the score `old` (`None`: absent) get this score.
fn allows(options: u8, old: Option<f64>, score: f64) -> bool {
    let Some(old) = old else { return options & zadd_flags::XX == 0 };
    let is_refused = options & zadd_flags::NX != 0
        || (options & zadd_flags::GT != 0 && score <= old)
        || (options & zadd_flags::LT != 0 && score >= old);
    !is_refused
}

/// Parses an option keyword.
pub(super) fn parse_zadd_flag(word: &[u8]) -> Option<u8> {
    match Keyword::of(word).as_slice() {
        b"nx" => Some(zadd_flags::NX),
        b"xx" => Some(zadd_flags::XX),
        b"gt" => Some(zadd_flags::GT),
        b"lt" => Some(zadd_flags::LT),
        b"ch" => Some(zadd_flags::CH),
        b"incr" => Some(zadd_flags::INCR),
        _ => None,
    }
}

/// Parses the options of a `ZADD` and adds `given`; also returns the score-member pairs after them.
/// There is at least one pair, and exactly one with `INCR`.
fn parse_zadd_flags(args: Args<'_>, given: u8) -> Result<(u8, ArgsIter<'_>), Failure> {
    let mut options = given;
    let mut words = args.iter();
    words.nth(1);
    let mut pairs = words.clone();
    while let Some(option) = words.next().and_then(parse_zadd_flag) {
        options |= option;
        pairs = words.clone();
    }
    if pairs.len() == 0 || !pairs.len().is_multiple_of(2) {
        return Err(Failure::Syntax);
    }
    let has_both = |one: u8, other: u8| options & one != 0 && options & other != 0;
    if has_both(zadd_flags::NX, zadd_flags::XX) {
        return Err(Failure::Text(b"ERR XX and NX options at the same time are not compatible"));
    }
    if has_both(zadd_flags::NX, zadd_flags::GT | zadd_flags::LT)
        || has_both(zadd_flags::GT, zadd_flags::LT)
    {
        return Err(Failure::Text(
            b"ERR GT, LT, and/or NX options at the same time are not compatible",
        ));
    }
    if options & zadd_flags::INCR != 0 && pairs.len() > 2 {
        return Err(Failure::Text(b"ERR INCR option supports a single increment-element pair"));
    }
    Ok((options, pairs))
}

/// `ZREM key member [member ...]`
pub(crate) fn zrem(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let members = call.args.iter().skip(2);
    reserve_changes(members.len())?;
    let removed = call.edit(call.arg(1), |set: &mut SortedSetEdit| {
        members.filter(|member| set.remove(member).is_some()).count()
    })?;
    encode::integer(out, removed as i64);
    Ok(())
}

/// `ZCARD key`
pub(crate) fn zcard(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let set = call.sorted_set(call.arg(1))?;
    encode::integer(out, set.map_or(0, SortedSet::len) as i64);
    Ok(())
}

/// `ZSCORE key member`
pub(crate) fn zscore(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let set = call.sorted_set(call.arg(1))?;
    score_or_null(set, call.arg(2), out);
    Ok(())
}

/// `ZMSCORE key member [member ...]`
pub(crate) fn zmscore(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let set = call.sorted_set(call.arg(1))?;
    encode::array_header(out, call.args.len() - 2);
    call.args.iter().skip(2).for_each(|member| score_or_null(set, member, out));
    Ok(())
}

fn score_or_null(set: Option<SortedSet<'_>>, member: &[u8], out: &mut Vec<u8>) {
    match set.and_then(|set| set.score(member)) {
        Some(score) => encode::double(out, score),
        None => encode::null(out),
    }
}

/// `ZRANK key member [WITHSCORE]`
pub(crate) fn zrank(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    rank(call, |_, before| before, out)
}

/// `ZREVRANK key member [WITHSCORE]`
pub(crate) fn zrevrank(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    rank(call, |len, before| len - 1 - before, out)
}

/// Replies with a member's rank. `rank_of` gets the size of the set, and the member's position.
fn rank(
    call: &ReadCall<'_>,
    rank_of: fn(usize, usize) -> usize,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    if call.args.len() > 4 {
        return Err(Failure::WrongArity(call.spec));
    }
    let has_score = call.args.get(3);
    if !has_score.is_none_or(|word| word.eq_ignore_ascii_case(b"withscore")) {
        return Err(Failure::Syntax);
    }
    let set = call.sorted_set(call.arg(1))?;
    let member = call.arg(2);
    let found = set.and_then(|set| set.score(member).map(|score| (set, score)));
    match found {
        None if has_score.is_some() => null_array(call.args, out),
        None => encode::null(out),
        Some((set, score)) => {
            if has_score.is_some() {
                encode::array_header(out, 2);
            }
            encode::integer(out, rank_of(set.len(), set.position(score, member)) as i64);
            if has_score.is_some() {
                encode::double(out, score);
            }
        }
    }
    Ok(())
}

/// The format of members in a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Shape {
    /// Members without their scores.
    Members,
    /// Each member followed by its score.
    Flat,
    /// Each member in an array with its score.
    Pairs,
}

impl Shape {
    /// The shape for a client, with scores or without.
    pub(super) fn of(args: Args<'_>, has_scores: bool) -> Self {
        match (has_scores, args.is_resp2()) {
            (false, _) => Self::Members,
            (true, true) => Self::Flat,
            (true, false) => Self::Pairs,
        }
    }

    /// Appends an array of `count` members.
    pub(super) fn write<'a>(
        self,
        count: usize,
        entries: impl Iterator<Item = (f64, &'a [u8])>,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let start = out.len();
        encode::array_header(out, if self == Self::Flat { 2 * count } else { count });
        for (score, member) in entries.take(count) {
            if self == Self::Pairs {
                encode::array_header(out, 2);
            }
            encode::bulk(out, member);
            if self != Self::Members {
                encode::double(out, score);
            }
            if out.len() - start > reply_max() {
                return Err(Failure::ReplyTooLong);
            }
        }
        Ok(())
    }
}

/// Reserves the memory and the work for building a sorted set of these members.
pub(super) fn reserve_members<'a>(members: impl Iterator<Item = &'a [u8]>) -> Result<(), Failure> {
    /// The memory of a member beside its texts: in the set's two trees, and in the list that builds
    /// them.
    const MEMBER_BYTES: usize = 96;
    /// Sorting and storing so many of these bytes takes as long as examining one element.
    const BUILT_BYTES_PER_ELEMENT: usize = 16;
    let bytes = members.map(|member| 2 * member.len() + MEMBER_BYTES).sum();
    reserve(bytes)?;
    reserve_work(bytes / BUILT_BYTES_PER_ELEMENT)
}

/// The end from which members are popped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Lowest,
    Highest,
}

/// `ZPOPMIN key [count]`
pub(crate) fn zpopmin(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    pop(call, End::Lowest, out)
}

/// `ZPOPMAX key [count]`
pub(crate) fn zpopmax(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    pop(call, End::Highest, out)
}

fn pop(call: &mut WriteCall<'_>, end: End, out: &mut Vec<u8>) -> Result<(), Failure> {
    if call.args.len() > 3 {
        return Err(Failure::Syntax);
    }
    let (shape, count) = match call.args.get(2) {
        // Without a count, the reply is flat in RESP3 too.
        None => (Shape::Flat, 1),
        Some(count) => {
            let count = integer(count).ok().and_then(|count| usize::try_from(count).ok());
            let count =
                count.ok_or(Failure::Text(b"ERR value is out of range, must be positive"))?;
            (Shape::of(call.args, true), count)
        }
    };
    pop_from(call, call.arg(1), Pop { end, count, shape }, out)
}

/// Popping a member and writing its score takes as long as examining this many elements.
const POPPED_ELEMENTS: usize = 4;

/// The members to pop from a sorted set, and their shape in the reply.
#[derive(Clone, Copy)]
struct Pop {
    end: End,
    count: usize,
    shape: Shape,
}

/// The parsed arguments of `ZMPOP` and `BZMPOP`.
#[derive(Clone, Copy)]
struct MultiPop {
    /// The number of keys.
    keys: usize,
    pop: Pop,
}

/// Pops up to `count` members from one end of a sorted set and appends them to the reply.
fn pop_from(
    call: &mut WriteCall<'_>,
    key: &[u8],
    Pop { end, count, shape }: Pop,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    call.edit(key, |set: &mut SortedSetEdit| {
        let view = set.view();
        let len = set.view().len();
        // A shortcut for the usual pop, with the same result as the code below.
        if count == 1 && shape == Shape::Flat && len > 0 {
            encode::array_header(out, 2);
            return pop_one(set, end, out);
        }
        let count = count.min(len);
        reserve_work(count * POPPED_ELEMENTS)?;
        // The reply may be too long, so it precedes the removal.
        let positions = match end {
            End::Lowest => {
                shape.write(count, view.entries(0), out)?;
                0..count
            }
            End::Highest => {
                shape.write(count, view.entries_back(len), out)?;
                len - count..len
            }
        };
        set.remove_range(positions);
        Ok(())
    })?
}

/// Pops one member from a sorted set that is not empty, and appends the member and its score.
fn pop_one(set: &mut SortedSetEdit, end: End, out: &mut Vec<u8>) -> Result<(), Failure> {
    let position = if end == End::Lowest { 0 } else { set.view().len() - 1 };
    let popped = set.view().entries(position).next();
    reserve_popped(popped.map_or(0, |(_, member)| member.len()))?;
    spend(POPPED_ELEMENTS);
    set.remove_at(position, |score, member| {
        encode::bulk(out, member);
        encode::double(out, score);
    });
    Ok(())
}

/// `ZMPOP numkeys key [key ...] <MIN | MAX> [COUNT count]`
pub(crate) fn zmpop(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let arguments = zmpop_arguments(call.args, 1)?;
    pop_first(call, 2, arguments, out)
}

/// Pops members from the first existing key and appends them to the reply. The keys begin at
/// argument `first`.
fn pop_first(
    call: &mut WriteCall<'_>,
    first: usize,
    request: MultiPop,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    for key in call.args.iter().skip(first).take(request.keys) {
        if call.sorted_set(key)?.is_some() {
            encode::array_header(out, 2);
            encode::bulk(out, key);
            return pop_from(call, key, request.pop, out);
        }
    }
    null_array(call.args, out);
    Ok(())
}

/// Parses the number of keys at argument `at`, the end of the sorted set and the number of members.
fn zmpop_arguments(args: Args<'_>, at: usize) -> Result<MultiPop, Failure> {
    let keys = zmpop_keys(args, at)?;
    let mut words = args.iter().skip(at + 1 + keys);
    let end = match words.next().map(Keyword::of).as_ref().map(Keyword::as_slice) {
        Some(b"min") => End::Lowest,
        Some(b"max") => End::Highest,
        _ => return Err(Failure::Syntax),
    };
    let mut count = None;
    while let Some(word) = words.next() {
        let is_expected = count.is_none() && word.eq_ignore_ascii_case(b"count");
        if !is_expected {
            return Err(Failure::Syntax);
        }
        let number = words.next().ok_or(Failure::Syntax)?;
        let number = integer(number).ok().and_then(|number| usize::try_from(number).ok());
        let number = number.filter(|&number| number > 0);
        count = Some(number.ok_or(Failure::Text(b"ERR count should be greater than 0"))?);
    }
    Ok(MultiPop { keys, pop: Pop { end, count: count.unwrap_or(1), shape: Shape::Pairs } })
}

/// Parses a ZMPOP's number of keys at argument `at`. Another argument must follow the keys.
fn zmpop_keys(args: Args<'_>, at: usize) -> Result<usize, Failure> {
    let count = args.get(at).and_then(|count| integer(count).ok()).filter(|&count| count > 0);
    let count = count.ok_or(Failure::Text(b"ERR numkeys should be greater than 0"))?;
    let count = usize::try_from(count).ok().filter(|&count| count < args.len() - at - 1);
    count.ok_or(Failure::Syntax)
}

/// The error for an invalid number of keys of a ZMPOP.
pub(crate) fn zmpop_error(args: Args<'_>) -> Option<Vec<u8>> {
    zmpop_keys(args, 1).err().map(Failure::into_text)
}

/// `ZRANDMEMBER key [count [WITHSCORES]]`
pub(crate) fn zrandmember(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let count = call.args.get(2).map(integer).transpose()?;
    // This number can't be negated. The text, with its missing word, is that of Redis.
    if count == Some(i64::MIN) {
        return Err(Failure::Text(
            b"ERR value is out of range, value must between -9223372036854775807 and \
              9223372036854775807",
        ));
    }
    let has_scores = match call.args.get(3) {
        None => false,
        Some(word) if word.eq_ignore_ascii_case(b"withscores") && call.args.len() == 4 => true,
        Some(_) => return Err(Failure::Syntax),
    };
    // As in Redis, twice the count must fit into an `i64`.
    if has_scores && count.is_some_and(|count| count.unsigned_abs() > i64::MAX as u64 / 2) {
        return Err(Failure::OutOfRange);
    }
    let set = call.sorted_set(call.arg(1))?;
    let Some(count) = count else {
        let at = set.map(|set| (set, call.random().below(set.len())));
        match at.and_then(|(set, position)| set.entries(position).next()) {
            Some((_, member)) => encode::bulk(out, member),
            None => encode::null(out),
        }
        return Ok(());
    };
    let positions = call.random().positions(set.map_or(0, SortedSet::len), count)?;
    let chosen = positions.iter().filter_map(|&at| set.and_then(|set| set.entries(at).next()));
    Shape::of(call.args, has_scores).write(positions.len(), chosen, out)
}

/// `ZSCAN key cursor [MATCH pattern] [COUNT count]`
pub(crate) fn zscan(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut words = call.args.iter();
    words.nth(1);
    let may_omit_values = false;
    let page = MemberPage::parse(words, may_omit_values, call.level())?;
    let set = call.sorted_set(call.arg(1))?;
    let hashed = set.and_then(|set| set.hashed_from(page.first_hash()));
    // `reply` gets a tree's members from the cursor on (`None` for a packed string), all members, a
    // test for `MATCH`, and a writer that returns the number of elements that it has written.
    page.reply(
        hashed.map(|members| members.map(|(hash, member, score)| (hash, (score, member)))),
        set.into_iter().flat_map(|set| set.entries(0)),
        |(_, member), pattern| pattern.matches(member),
        |(score, member), out| {
            encode::bulk(out, member);
            encode::double_bulk(out, score);
            2
        },
        out,
    )
}
