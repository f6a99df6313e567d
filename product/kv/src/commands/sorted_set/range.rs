//! The commands that read, count, store or remove a range of a sorted set: by rank, by score, or by
//! member where all scores are the same.
//!
//! Shards call these functions through the rows in `table.rs`. Every replica runs a write from its
//! log, so a result may depend only on the arguments and on replicated state. The caller has
//! checked the arity. A function that fails has changed nothing, and the caller replaces its partly
//! written reply with the error.
//!
//! Every command first converts its range to positions (ranks from the lowest score), and then
//! reads or removes those members. The conversion takes logarithmic time, except for a short scan
//! of a small set. The positions always lie within the set, and also ascend for a reverse range.
//!
//! Redis leaves a range by member unspecified if the scores differ. Our replicas must still agree,
//! so that result is fixed for each feature level too ([`is_scanned`]).

use std::ops::Range;

use super::{Shape, reserve_members};
use crate::args::Args;
use crate::execute::number::integer;
use crate::execute::options::Keyword;
use crate::execute::{Failure, Lookup, ReadCall, WriteCall, argument, check_work};
use crate::parse::double::parse_limit;
use crate::parse::until_nul;
use crate::values::packed::ELEMENTS_MAX;
use crate::values::{SortedSet, SortedSetEdit};
use flotilla_resp::encode;

use crate::level::Gate;

/// The most members of a packed sorted set.
const SCANNED_MAX: usize = ELEMENTS_MAX / 2;

/// The kind of a range's bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Member,
}

/// A bound of a range of scores.
#[derive(Clone, Copy, Debug)]
struct Score {
    value: f64,
    /// `(`: this score is not in the range.
    is_open: bool,
}

/// A bound of a range of members.
#[derive(Clone, Copy, Debug)]
enum Member<'a> {
    /// `-`: below all members.
    Lowest,
    /// `+`: above all members.
    Highest,
    /// `[`: inclusive.
    Closed(&'a [u8]),
    /// `(`: exclusive.
    Open(&'a [u8]),
}

/// The range of members that a command selects.
#[derive(Clone, Copy, Debug)]
enum Span<'a> {
    /// From one rank to another; negative ones count from the end.
    Ranks(i64, i64),
    Scores(Score, Score),
    Members(Member<'a>, Member<'a>),
}

impl Score {
    fn parse(text: &[u8]) -> Option<Self> {
        let inner = text.strip_prefix(b"(");
        let value = parse_limit(inner.unwrap_or(text))?;
        Some(Self { value, is_open: inner.is_some() })
    }
}

impl<'a> Member<'a> {
    fn parse(text: &'a [u8]) -> Option<Self> {
        match text {
            [b'[', member @ ..] => Some(Self::Closed(member)),
            [b'(', member @ ..] => Some(Self::Open(member)),
            // Redis reads these two bounds as C strings.
            _ if until_nul(text) == b"-" => Some(Self::Lowest),
            _ if until_nul(text) == b"+" => Some(Self::Highest),
            _ => None,
        }
    }

    /// Whether a member satisfies this bound as the lower bound.
    fn admits_as_min(self, member: &[u8]) -> bool {
        match self {
            Self::Lowest => true,
            Self::Highest => false,
            Self::Closed(first) => member >= first,
            Self::Open(before) => member > before,
        }
    }

    /// Whether a member satisfies this bound as the upper bound.
    fn admits_as_max(self, member: &[u8]) -> bool {
        match self {
            Self::Lowest => false,
            Self::Highest => true,
            Self::Closed(last) => member <= last,
            Self::Open(behind) => member < behind,
        }
    }
}

impl<'a> Span<'a> {
    /// Parses both bounds, the lower one first.
    fn parse(by: By, min: &'a [u8], max: &'a [u8]) -> Result<Self, Failure> {
        match by {
            By::Rank => Ok(Self::Ranks(integer(min)?, integer(max)?)),
            By::Score => {
                let ends = Score::parse(min).zip(Score::parse(max));
                let (min, max) = ends.ok_or(Failure::Text(b"ERR min or max is not a float"))?;
                Ok(Self::Scores(min, max))
            }
            By::Member => {
                let ends = Member::parse(min).zip(Member::parse(max));
                let (min, max) =
                    ends.ok_or(Failure::Text(b"ERR min or max not valid string range item"))?;
                Ok(Self::Members(min, max))
            }
        }
    }

    /// The positions of all members of a range that is not reversed.
    fn all_positions(self, set: SortedSet<'_>, level: u8) -> Range<usize> {
        let is_reverse = false;
        let skipped = 0;
        self.positions(set, is_reverse, skipped, level)
    }

    /// The positions of the range's members, without the first `skipped` ones. `is_reverse` means
    /// descending order, in which ranks count from the highest member.
    fn positions(
        self,
        set: SortedSet<'_>,
        is_reverse: bool,
        skipped: usize,
        level: u8,
    ) -> Range<usize> {
        let all = match self {
            Self::Ranks(first, last) => ranks(set.len(), first, last, is_reverse),
            Self::Scores(min, max) => {
                // The number of members below a score, or up to that score if it `is_included`.
                let before = |end: Score, is_included: bool| {
                    if is_included {
                        set.position_after(end.value)
                    } else {
                        set.position(end.value, b"")
                    }
                };
                before(min, min.is_open)..before(max, !max.is_open)
            }
            Self::Members(min, max) if is_scanned(set, level) => {
                return scan_lex_range(set, (min, max), is_reverse, skipped);
            }
            Self::Members(min, max) => {
                search_lex_bound(set, min, false)..search_lex_bound(set, max, true)
            }
        };
        let skipped = skipped.min(all.len());
        // A minimum above the maximum gives an empty range.
        let end = all.end.max(all.start);
        if is_reverse { all.start..end - skipped } else { all.start + skipped..end }
    }
}

/// Whether a range by member is found by a scan, and not by a binary search. The two differ if the
/// scores do. A set that was once large stays a tree, while its copy is packed. So from feature
/// level 2 on the length decides, and both give the same reply.
fn is_scanned(set: SortedSet<'_>, level: u8) -> bool {
    set.is_small() || (Gate::ExactCopies.is_open(level) && set.len() <= SCANNED_MAX)
}

/// The positions from one rank to another, both included and clamped to the set.
fn ranks(len: usize, first: i64, last: i64, is_reverse: bool) -> Range<usize> {
    let from_start = |rank: i64| if rank < 0 { rank.saturating_add(len as i64) } else { rank };
    let first = from_start(first).max(0).min(len as i64) as usize;
    let end = (from_start(last).max(-1).min(len as i64 - 1) + 1) as usize;
    let end = end.max(first);
    if is_reverse { len - end..len - first } else { first..end }
}

/// The positions of a range by member, found by a linear scan as Redis does in a small set. So the
/// result equals that of Redis even if the scores differ. Like Redis, the scan does not check
/// whether the `skipped` members are in the range.
fn scan_lex_range(
    set: SortedSet<'_>,
    (min, max): (Member<'_>, Member<'_>),
    is_reverse: bool,
    skipped: usize,
) -> Range<usize> {
    let len = set.len();
    let is_inside =
        |(_, member): (f64, &[u8])| min.admits_as_min(member) && max.admits_as_max(member);
    // A range that begins after the last member, or ends before the first, is empty.
    let reaches = set.entries_back(len).next().is_some_and(|(_, last)| min.admits_as_min(last))
        && set.entries(0).next().is_some_and(|(_, first)| max.admits_as_max(first));
    if !reaches {
        return 0..0;
    }
    if is_reverse {
        let above =
            set.entries_back(len).take_while(|(_, member)| !max.admits_as_max(member)).count();
        if !set.entries_back(len - above).next().is_some_and(is_inside) {
            return 0..0;
        }
        let end = (len - above).saturating_sub(skipped);
        let inside = set.entries_back(end).take_while(|(_, member)| min.admits_as_min(member));
        end - inside.count()..end
    } else {
        let below = set.entries(0).take_while(|(_, member)| !min.admits_as_min(member)).count();
        if !set.entries(below).next().is_some_and(is_inside) {
            return 0..0;
        }
        let start = below.saturating_add(skipped).min(len);
        let inside = set.entries(start).take_while(|(_, member)| max.admits_as_max(member));
        start..start + inside.count()
    }
}

/// The number of members before a bound, in a large set whose scores are all equal. `is_last` marks
/// the upper bound, which counts its own member if it is inclusive.
fn search_lex_bound(set: SortedSet<'_>, end: Member<'_>, is_last: bool) -> usize {
    let score = set.entries(0).next().map_or(0.0, |(score, _)| score);
    let (member, is_included) = match end {
        Member::Lowest => return 0,
        Member::Highest => return set.len(),
        Member::Closed(member) => (member, is_last),
        Member::Open(member) => (member, !is_last),
    };
    let exists = is_included && set.score(member) == Some(score);
    set.position(score, member) + usize::from(exists)
}

/// The kind and the direction of a range, where a command's name fixes both.
#[derive(Clone, Copy)]
struct Order {
    by: By,
    is_reverse: bool,
}

/// The parsed arguments of ZRANGE or one of its variants.
struct RangeArgs<'a> {
    span: Span<'a>,
    is_reverse: bool,
    has_scores: bool,
    /// `LIMIT`: the members to skip, and the members to take. A negative count means all.
    offset: i64,
    count: i64,
}

impl<'a> RangeArgs<'a> {
    /// Parses the arguments from the first bound on. Options can't repeat a range kind or order
    /// that the command's name fixes, and ZRANGESTORE (`stores`) always includes the scores.
    fn parse(
        args: Args<'a>,
        from: usize,
        named: Option<Order>,
        stores: bool,
    ) -> Result<Self, Failure> {
        let (mut given_by, mut given_reverse) = named.map(|it| (it.by, it.is_reverse)).unzip();
        let mut has_scores = false;
        let mut offset = 0;
        let mut count = -1;
        let mut words = args.iter().skip(from + 2);
        while let Some(word) = words.next() {
            match Keyword::of(word).as_slice() {
                b"limit" if words.len() >= 2 => {
                    offset = integer(words.next().ok_or(Failure::Syntax)?)?;
                    count = integer(words.next().ok_or(Failure::Syntax)?)?;
                }
                b"rev" if given_reverse.is_none() => given_reverse = Some(true),
                b"bylex" if given_by.is_none() => given_by = Some(By::Member),
                b"byscore" if given_by.is_none() => given_by = Some(By::Score),
                _ if !stores && word.eq_ignore_ascii_case(b"withscores") => has_scores = true,
                _ => return Err(Failure::Syntax),
            }
        }
        let by = given_by.unwrap_or(By::Rank);
        let is_reverse = given_reverse.unwrap_or(false);
        // As in Redis, only the count shows that `LIMIT` was given.
        if count != -1 && by == By::Rank {
            return Err(Failure::Text(
                b"ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                  BYLEX",
            ));
        }
        if has_scores && by == By::Member {
            return Err(Failure::Text(
                b"ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        if by == By::Rank {
            // `LIMIT offset -1` has passed the check above. Redis ignores its offset.
            offset = 0;
        }
        // A reverse range by score or by member names its maximum first.
        let first = argument(args, from);
        let second = argument(args, from + 1);
        let (min, max) =
            if is_reverse && by != By::Rank { (second, first) } else { (first, second) };
        Ok(Self { span: Span::parse(by, min, max)?, is_reverse, has_scores, offset, count })
    }

    /// The positions of the requested members.
    fn positions(&self, set: SortedSet<'_>, level: u8) -> Range<usize> {
        let all = match usize::try_from(self.offset) {
            Ok(skipped) => self.span.positions(set, self.is_reverse, skipped, level),
            // A negative offset selects nothing.
            Err(_) => 0..0,
        };
        let count = usize::try_from(self.count).unwrap_or(usize::MAX).min(all.len());
        if self.is_reverse { all.end - count..all.end } else { all.start..all.start + count }
    }
}

/// `ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`
pub(crate) fn zrange(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    list(call, None, out)
}

/// `ZREVRANGE key start stop [WITHSCORES]`
pub(crate) fn zrevrange(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    list(call, Some(Order { by: By::Rank, is_reverse: true }), out)
}

/// `ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]`
pub(crate) fn zrangebyscore(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    list(call, Some(Order { by: By::Score, is_reverse: false }), out)
}

/// `ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]`
pub(crate) fn zrevrangebyscore(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    list(call, Some(Order { by: By::Score, is_reverse: true }), out)
}

/// `ZRANGEBYLEX key min max [LIMIT offset count]`
pub(crate) fn zrangebylex(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    list(call, Some(Order { by: By::Member, is_reverse: false }), out)
}

/// `ZREVRANGEBYLEX key max min [LIMIT offset count]`
pub(crate) fn zrevrangebylex(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    list(call, Some(Order { by: By::Member, is_reverse: true }), out)
}

/// Replies with the members of a range. `named` is the order that the command's name fixes, if any.
fn list(call: &ReadCall<'_>, named: Option<Order>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let stores = false;
    let parsed = RangeArgs::parse(call.args, 2, named, stores)?;
    let Some(set) = call.sorted_set(call.arg(1))? else {
        encode::array_header(out, 0);
        return Ok(());
    };
    let positions = parsed.positions(set, call.level());
    let shape = Shape::of(call.args, parsed.has_scores);
    if parsed.is_reverse {
        shape.write(positions.len(), set.entries_back(positions.end), out)
    } else {
        shape.write(positions.len(), set.entries(positions.start), out)
    }
}

/// `ZRANGESTORE dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]`
pub(crate) fn zrangestore(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let stores = true;
    let parsed = RangeArgs::parse(call.args, 3, None, stores)?;
    let found = match call.sorted_set(call.arg(2))? {
        None => SortedSetEdit::empty(call.state.keyspace.hasher()),
        Some(set) => {
            let positions = parsed.positions(set, call.level());
            check_work(positions.len())?;
            reserve_members(set.entries(positions.start).take(positions.len()).map(|(_, it)| it))?;
            SortedSetEdit::part_of(set, positions)
        }
    };
    encode::integer(out, found.view().len() as i64);
    call.store(call.arg(1), found);
    Ok(())
}

/// `ZCOUNT key min max`
pub(crate) fn zcount(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    count(call, By::Score, out)
}

/// `ZLEXCOUNT key min max`
pub(crate) fn zlexcount(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    count(call, By::Member, out)
}

fn count(call: &ReadCall<'_>, by: By, out: &mut Vec<u8>) -> Result<(), Failure> {
    let span = Span::parse(by, call.arg(2), call.arg(3))?;
    let set = call.sorted_set(call.arg(1))?;
    let positions = set.map(|set| span.all_positions(set, call.level()));
    encode::integer(out, positions.unwrap_or_default().len() as i64);
    Ok(())
}

/// `ZREMRANGEBYRANK key start stop`
pub(crate) fn zremrangebyrank(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    remove(call, By::Rank, out)
}

/// `ZREMRANGEBYSCORE key min max`
pub(crate) fn zremrangebyscore(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    remove(call, By::Score, out)
}

/// `ZREMRANGEBYLEX key min max`
pub(crate) fn zremrangebylex(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    remove(call, By::Member, out)
}

/// Removes the members of a range, and replies with their number.
fn remove(call: &mut WriteCall<'_>, by: By, out: &mut Vec<u8>) -> Result<(), Failure> {
    let key = call.arg(1);
    let span = Span::parse(by, call.arg(2), call.arg(3))?;
    let set = call.sorted_set(key)?;
    let level = call.level();
    let (len, positions) = set.map_or((0, 0..0), |set| (set.len(), span.all_positions(set, level)));
    let removed = positions.len();
    if removed == len {
        // Removing the key frees the whole set incrementally.
        call.remove(key);
    } else if removed > 0 {
        check_work(removed)?;
        call.edit(key, |set: &mut SortedSetEdit| set.remove_range(positions))?;
    }
    encode::integer(out, removed as i64);
    Ok(())
}
