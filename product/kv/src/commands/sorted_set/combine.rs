//! `ZUNION`, `ZINTER`, `ZDIFF` and their variants. A *source* is a sorted set, a set whose members
//! have the score 1, or a missing key, which is empty.
//!
//! Every replica runs the `…STORE` variants from its log, and must store the same scores. A sum of
//! floats depends on its order. So that order is fixed: from the smallest source to the largest, as
//! in Redis, and by the order of the arguments among sources of one size.
//!
//! A union sorts its members by hash, the order that large sources already have; equal members are
//! then adjacent.
//!
//! # Invariants
//! - No score of a result is NaN, since a sorted set could not order it.
//! - The result is complete before the destination changes. So the destination may be a source, and
//!   a command that exceeds the limit on work changes nothing.

use super::{Shape, reserve_members};
use crate::args::{Args, ArgsIter};
use crate::execute::number::integer;
use crate::execute::options::Keyword;
use crate::execute::{
    BYTES_PER_ELEMENT, Failure, Lookup, ReadCall, WriteCall, check_work, memory, reserve,
    reserve_work, work_max,
};
use crate::hashing::KeyHasher;
use crate::keyspace::Entry;
use crate::parse::double::parse_double;
use crate::values::{Element, ScoredMember, Set, SortedSet, SortedSetEdit, sort_by_score};
use flotilla_resp::encode;

use crate::level::Gate;

/// The operation on the sources.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    /// The number of members that are in all sources.
    Count,
    Difference,
}

/// The function that combines a member's scores from several sources.
#[derive(Clone, Copy, Debug, Default)]
enum Aggregate {
    #[default]
    Sum,
    Min,
    Max,
    /// The sum of the weights of the sources that have the member.
    Count,
}

impl Aggregate {
    /// The contribution of a member's score in a source with this weight.
    fn weighted(self, score: f64, weight: f64) -> f64 {
        if matches!(self, Self::Count) { weight } else { score * weight }
    }

    /// Combines the score so far, `sum`, with the next one. Opposite infinities add up to zero. A
    /// NaN `score` never becomes the minimum or maximum, since no comparison holds for NaN.
    fn of(self, sum: f64, score: f64) -> f64 {
        match self {
            Self::Sum | Self::Count => number_or_zero(sum + score),
            Self::Min => {
                if score < sum {
                    score
                } else {
                    sum
                }
            }
            Self::Max => {
                if score > sum {
                    score
                } else {
                    sum
                }
            }
        }
    }
}

/// Replaces NaN, as from infinity times 0, by 0. Redis does the same.
fn number_or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// The value of a source key.
#[derive(Clone, Copy, Debug)]
enum Source<'a> {
    Absent,
    Scored(SortedSet<'a>),
    Plain(Set<'a>),
}

/// The text of a member. A set stores integers as numbers, so their digits need a buffer.
#[derive(Clone, Copy, Debug)]
enum Member<'a> {
    Stored(&'a [u8]),
    /// A buffer for the longest `i64`, and the number of its used bytes.
    Digits([u8; 20], u8),
}

impl<'a> Member<'a> {
    fn new(element: Element<'a>) -> Self {
        if let Element::Text(text) = element {
            return Self::Stored(text);
        }
        let mut buffer = [0; 20];
        let mut digits = [0; 20];
        let text = element.text(&mut buffer);
        digits[..text.len()].copy_from_slice(text);
        Self::Digits(digits, text.len() as u8)
    }

    fn text(&self) -> &[u8] {
        match self {
            Self::Stored(text) => text,
            Self::Digits(digits, len) => &digits[..usize::from(*len)],
        }
    }
}

/// A member of the result, or of a source of a union.
#[derive(Clone, Copy, Debug)]
struct Scored<'a> {
    /// The hash of the member.
    hash: u64,
    score: f64,
    member: Member<'a>,
}

impl ScoredMember for Scored<'_> {
    fn hash(&self) -> u64 {
        self.hash
    }

    fn score(&self) -> f64 {
        self.score
    }

    fn member(&self) -> &[u8] {
        self.member.text()
    }
}

impl<'a> Source<'a> {
    /// Looks up a source; fails if the key holds another type.
    fn find(call: &'a impl Lookup, key: &[u8]) -> Result<Self, Failure> {
        let Some(Entry { value, .. }) = call.entry(key) else { return Ok(Self::Absent) };
        let hasher = call.keyspace().hasher();
        let scored = SortedSet::of(hasher, value).map(Self::Scored);
        scored.or_else(|| Set::of(hasher, value).map(Self::Plain)).ok_or(Failure::WrongType)
    }

    fn len(self) -> usize {
        match self {
            Self::Absent => 0,
            Self::Scored(set) => set.len(),
            Self::Plain(set) => set.len(),
        }
    }

    fn tree_bytes(self) -> usize {
        match self {
            Self::Absent => 0,
            Self::Scored(set) => set.tree_bytes(),
            Self::Plain(set) => set.tree_bytes(),
        }
    }

    fn score(self, member: &[u8]) -> Option<f64> {
        match self {
            Self::Absent => None,
            Self::Scored(set) => set.score(member),
            Self::Plain(set) => set.contains(member).then_some(1.0),
        }
    }

    /// Passes all members with their scores and hashes to `visitor`, until `visitor` returns
    /// `false`. Large sorted sets yield their members in hash order.
    fn visit(self, hasher: &KeyHasher, mut visitor: impl FnMut(Scored<'a>) -> bool) {
        let hashed =
            |member: Member<'a>, score| Scored { hash: hasher.hash(member.text()), score, member };
        match self {
            Self::Absent => {}
            Self::Plain(set) => {
                let mut entries = set.rows().entries(0);
                entries.all(|(_, [member])| visitor(hashed(Member::new(member), 1.0)));
            }
            Self::Scored(set) => {
                if let Some(mut members) = set.hashed_from(0) {
                    members.all(|(hash, member, score)| {
                        visitor(Scored { hash, score, member: Member::Stored(member) })
                    });
                } else {
                    let mut entries = set.entries(0);
                    entries.all(|(score, member)| visitor(hashed(Member::Stored(member), score)));
                }
            }
        }
    }
}

/// The options after a command's keys.
struct Options {
    /// The factor of each source's scores.
    weights: Vec<f64>,
    aggregate: Aggregate,
    /// `WITHSCORES`
    has_scores: bool,
    /// `LIMIT`: stop counting at this number.
    limit: usize,
}

impl Options {
    /// Parses the options of an operation on this number of `sources`. A command that `stores` its
    /// result has no `WITHSCORES`.
    fn parse(
        mut words: ArgsIter<'_>,
        sources: usize,
        operation: Operation,
        stores: bool,
        level: u8,
    ) -> Result<Self, Failure> {
        let weights = vec![1.0; sources];
        let aggregate = Aggregate::default();
        let mut options = Self { weights, aggregate, has_scores: false, limit: usize::MAX };
        let aggregates = matches!(operation, Operation::Union | Operation::Intersection);
        while let Some(word) = words.next() {
            if aggregates && words.len() >= sources && word.eq_ignore_ascii_case(b"weights") {
                for (weight, word) in options.weights.iter_mut().zip(words.by_ref()) {
                    let value = parse_double(word);
                    *weight = value.ok_or(Failure::Text(b"ERR weight value is not a float"))?;
                }
            } else if aggregates && words.len() >= 1 && word.eq_ignore_ascii_case(b"aggregate") {
                options.aggregate =
                    match words.next().map(Keyword::of).as_ref().map(Keyword::as_slice) {
                        Some(b"sum") => Aggregate::Sum,
                        Some(b"min") => Aggregate::Min,
                        Some(b"max") => Aggregate::Max,
                        Some(b"count") if Gate::AggregateCount.is_open(level) => Aggregate::Count,
                        _ => return Err(Failure::Syntax),
                    };
            } else if operation != Operation::Count
                && !stores
                && word.eq_ignore_ascii_case(b"withscores")
            {
                options.has_scores = true;
            } else if operation == Operation::Count
                && words.len() >= 1
                && word.eq_ignore_ascii_case(b"limit")
            {
                let limit = words.next().and_then(|limit| integer(limit).ok());
                let limit = limit.and_then(|limit| usize::try_from(limit).ok());
                let limit = limit.ok_or(Failure::Text(b"ERR LIMIT can't be negative"))?;
                options.limit = if limit == 0 { usize::MAX } else { limit };
            } else {
                return Err(Failure::Syntax);
            }
        }
        Ok(options)
    }
}

/// Parses the number of sources in the argument `at`, and checks that so many keys follow.
fn sources(args: Args<'_>, at: usize) -> Result<usize, Failure> {
    let count = integer(args.get(at).ok_or(Failure::Syntax)?)?;
    if count < 1 {
        let name = args.name().unwrap_or_default().to_ascii_lowercase();
        let text = [b"ERR at least 1 input key is needed for '", &name[..], b"' command"].concat();
        return Err(Failure::Rejected(text));
    }
    let count = usize::try_from(count).ok().filter(|&count| count < args.len() - at);
    count.ok_or(Failure::Syntax)
}

/// The error for an invalid number of sources in the first argument.
pub(crate) fn numkeys_error(args: Args<'_>) -> Option<Vec<u8>> {
    sources(args, 1).err().map(Failure::into_text)
}

/// The feature level that the options of a union or intersection require. The number of sources is
/// the argument `AT`.
pub(crate) fn level_of<const AT: usize>(args: Args<'_>) -> u8 {
    // Invalid arguments need no level: they are an error at each one.
    let Ok(count) = sources(args, AT) else { return 0 };
    let level = Gate::AggregateCount.level();
    let stores = AT > 1;
    let mut words = args.iter();
    words.nth(AT + count);
    match Options::parse(words, count, Operation::Union, stores, level) {
        Ok(Options { aggregate: Aggregate::Count, .. }) => level,
        _ => 0,
    }
}

/// The result of an operation.
struct Combined<'a> {
    /// The result's members, not sorted by score.
    members: Vec<Scored<'a>>,
    /// Whether the reply includes the scores.
    has_scores: bool,
}

impl<'a> Combined<'a> {
    /// Combines the sources, whose number is the argument `at`: 1, or 2 after a destination.
    fn new(
        call: &'a impl Lookup,
        args: Args<'_>,
        at: usize,
        operation: Operation,
    ) -> Result<Self, Failure> {
        let count = sources(args, at)?;
        let keys = args.iter().skip(at + 1).take(count);
        let rest = at + count;
        // As in Redis, `WRONGTYPE` precedes the errors of the options.
        let found: Vec<_> = keys.map(|key| Source::find(call, key)).collect::<Result<_, _>>()?;
        let mut words = args.iter();
        words.nth(rest);
        let stores = at > 1;
        let options = Options::parse(words, count, operation, stores, call.context().level)?;
        let mut sources: Vec<_> = found.into_iter().zip(options.weights.iter().copied()).collect();
        if operation != Operation::Difference {
            // Scores are added up from the smallest source on. The sort must be stable.
            sources.sort_by_key(|(source, _)| source.len());
        }
        // Long members are hashed and compared: all of a union, or else those of the first source
        // once for each source.
        let bytes = match (operation, &sources[..]) {
            (Operation::Union, _) | (_, []) => sources.iter().map(|(it, _)| it.tree_bytes()).sum(),
            (_, [(first, _), ..]) => first.tree_bytes() * sources.len(),
        };
        reserve_work(bytes / BYTES_PER_ELEMENT)?;
        let hasher = call.keyspace().hasher();
        let members = match operation {
            Operation::Union => union(hasher, &sources, options.aggregate)?,
            Operation::Difference => difference(hasher, &sources)?,
            Operation::Intersection | Operation::Count => {
                intersection(hasher, &sources, options.aggregate, options.limit)?
            }
        };
        Ok(Self { members, has_scores: options.has_scores })
    }
}

/// The members of all sources, each given with its weight.
fn union<'a>(
    hasher: &KeyHasher,
    sources: &[(Source<'a>, f64)],
    aggregate: Aggregate,
) -> Result<Vec<Scored<'a>>, Failure> {
    let len = sources.iter().map(|(source, _)| source.len()).sum();
    check_work(len)?;
    // The sort needs a copy of the list.
    reserve(2 * len * size_of::<Scored<'_>>())?;
    let mut all = Vec::with_capacity(len);
    for &(source, weight) in sources {
        source.visit(hasher, |it| {
            all.push(Scored { score: number_or_zero(aggregate.weighted(it.score, weight)), ..it });
            true
        });
    }
    // Equal members stay in the order of their sources.
    all.sort_by(|a, b| a.hash.cmp(&b.hash).then_with(|| a.member().cmp(b.member())));
    all.dedup_by(|next, first| {
        let is_same = next.hash == first.hash && next.member() == first.member();
        if is_same {
            first.score = aggregate.of(first.score, next.score);
        }
        is_same
    });
    Ok(all)
}

/// Up to `limit` members that all sources have. Walks the first source, which is the smallest.
fn intersection<'a>(
    hasher: &KeyHasher,
    sources: &[(Source<'a>, f64)],
    aggregate: Aggregate,
    limit: usize,
) -> Result<Vec<Scored<'a>>, Failure> {
    let Some((&(first, weight), others)) = sources.split_first() else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    let mut pushed = Ok(());
    let mut examined = 0;
    first.visit(hasher, |it| {
        let mut score = Some(number_or_zero(aggregate.weighted(it.score, weight)));
        for &(other, weight) in others {
            examined += 1;
            let other_score = other.score(it.member.text());
            score = score
                .zip(other_score)
                .map(|(sum, it)| aggregate.of(sum, aggregate.weighted(it, weight)));
            if score.is_none() {
                break;
            }
        }
        examined += 1;
        if let Some(score) = score {
            pushed = memory::push(&mut found, Scored { score, ..it });
        }
        pushed.is_ok() && found.len() < limit && examined <= work_max()
    });
    check_work(examined)?;
    pushed.map(|()| found)
}

/// The members of the first source that no other source has.
fn difference<'a>(
    hasher: &KeyHasher,
    sources: &[(Source<'a>, f64)],
) -> Result<Vec<Scored<'a>>, Failure> {
    let Some((&(first, _), others)) = sources.split_first() else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    let mut pushed = Ok(());
    let mut examined = 0;
    first.visit(hasher, |it| {
        examined += 1;
        let is_elsewhere = others.iter().any(|(other, _)| {
            examined += 1;
            other.score(it.member.text()).is_some()
        });
        if !is_elsewhere {
            pushed = memory::push(&mut found, it);
        }
        pushed.is_ok() && examined <= work_max()
    });
    check_work(examined)?;
    pushed.map(|()| found)
}

/// `ZUNION numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE function] [WITHSCORES]`
pub(crate) fn zunion(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    list(call, Operation::Union, out)
}

/// `ZINTER numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE function] [WITHSCORES]`
pub(crate) fn zinter(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    list(call, Operation::Intersection, out)
}

/// `ZDIFF numkeys key [key ...] [WITHSCORES]`
pub(crate) fn zdiff(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    list(call, Operation::Difference, out)
}

/// Replies with the result of an operation, in the order of the scores.
fn list(call: &ReadCall<'_>, operation: Operation, out: &mut Vec<u8>) -> Result<(), Failure> {
    let Combined { mut members, has_scores } = Combined::new(call, call.args, 1, operation)?;
    sort_by_score(&mut members);
    let entries = members.iter().map(|it| (it.score, it.member()));
    Shape::of(call.args, has_scores).write(members.len(), entries, out)
}

/// `ZINTERCARD numkeys key [key ...] [LIMIT limit]`
pub(crate) fn zintercard(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let combined = Combined::new(call, call.args, 1, Operation::Count)?;
    encode::integer(out, combined.members.len() as i64);
    Ok(())
}

/// `ZUNIONSTORE destination numkeys key [key ...] [WEIGHTS ...] [AGGREGATE function]`
pub(crate) fn zunionstore(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    store(call, Operation::Union, out)
}

/// `ZINTERSTORE destination numkeys key [key ...] [WEIGHTS ...] [AGGREGATE function]`
pub(crate) fn zinterstore(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    store(call, Operation::Intersection, out)
}

/// `ZDIFFSTORE destination numkeys key [key ...]`
pub(crate) fn zdiffstore(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    store(call, Operation::Difference, out)
}

/// Replaces the first key with the result of an operation, and replies with its size.
fn store(call: &mut WriteCall<'_>, operation: Operation, out: &mut Vec<u8>) -> Result<(), Failure> {
    let mut members = Combined::new(&*call, call.args, 2, operation)?.members;
    reserve_members(members.iter().map(ScoredMember::member))?;
    let set = SortedSetEdit::from_members(call.state.keyspace.hasher(), &mut members);
    encode::integer(out, set.view().len() as i64);
    call.store(call.arg(1), set);
    Ok(())
}
