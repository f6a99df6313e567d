//! `BITOP`: bitwise operations on whole strings.
//!
//! Every replica runs the command from its log. The result has the length of the longest source; a
//! shorter or missing source counts as padded with zeros. The result is complete before the
//! destination changes, so the destination may be a source, and an error changes nothing.
//! The command combines one piece of all sources at a time, so it needs memory only for its result.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::ops::Range;

use flotilla_resp::encode;

use crate::args::Args;
use crate::execute::options::Keyword;
use crate::execute::{
    BYTES_PER_ELEMENT, Failure, Lookup, WriteCall, check_work, event_loop::check_step, record_work,
    reserve,
};
use crate::level::Gate;
use crate::limits::SOURCE_BYTES_MAX;
use crate::values::string::{needs_pieces, piece_bytes};
use crate::values::{StringTree, StringView};

const NOT_OF_SEVERAL: Failure =
    Failure::Text(b"ERR BITOP NOT must be called with a single source key.");
const SOURCES_TOO_LONG: Failure =
    Failure::Text(b"ERR the source keys have over 256 MiB together: name fewer at once");

/// An operation of `BITOP`. *The others* are the sources after the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    /// The bits of the first source that none of the others has.
    Diff,
    /// The bits of the others that the first source lacks.
    Diff1,
    /// The bits of the first source that one of the others has too.
    AndOr,
    /// The bits that exactly one source has.
    One,
}

impl Operation {
    fn of(word: &[u8]) -> Option<Self> {
        Some(match Keyword::of(word).as_slice() {
            b"and" => Self::And,
            b"or" => Self::Or,
            b"xor" => Self::Xor,
            b"not" => Self::Not,
            b"diff" => Self::Diff,
            b"diff1" => Self::Diff1,
            b"andor" => Self::AndOr,
            b"one" => Self::One,
            _ => return None,
        })
    }

    /// Combines a range of bytes that the longest source has. `others` must be sorted by falling
    /// length.
    fn apply_to_range(
        self,
        first: StringView<'_>,
        others: &[StringView<'_>],
        range: Range<usize>,
    ) -> Vec<u8> {
        // All sources that end before the range have the effect of one, so the work follows the
        // total length, however many short sources there are.
        let reaching = others.partition_point(|other| other.len() > range.start);
        let others = others.iter().take(reaching + 1).map(|other| part_of(*other, &range));
        let others: Vec<_> = others.collect();
        let others: Vec<&[u8]> = others.iter().map(AsRef::as_ref).collect();
        self.apply(&part_of(first, &range), &others, range.len())
    }

    /// Combines strings whose longest has `len` bytes. `Not` has no `others`.
    fn apply(self, first: &[u8], others: &[&[u8]], len: usize) -> Vec<u8> {
        let padded = |source: &[u8]| {
            let mut bytes = Vec::with_capacity(len);
            bytes.extend_from_slice(source);
            bytes.resize(len, 0);
            bytes
        };
        let union = || merge(vec![0; len], others, |one, other| one | other);
        match self {
            Self::And => {
                // `merge` leaves the bytes after a source's end alone, but here these must be 0.
                let shortest = others.iter().map(|other| other.len()).fold(first.len(), usize::min);
                merge(padded(&first[..shortest]), others, |one, other| one & other)
            }
            Self::Or => merge(padded(first), others, |one, other| one | other),
            Self::Xor => merge(padded(first), others, |one, other| one ^ other),
            Self::Not => first.iter().map(|byte| !byte).collect(),
            Self::Diff => merge(padded(first), others, |one, other| one & !other),
            Self::Diff1 => merge(union(), &[first], |others, first| others & !first),
            Self::AndOr => merge(padded(first), &[&union()], |first, others| first & others),
            Self::One => {
                // The bits that at least one source has, and those that at least two have.
                let mut seen = padded(first);
                let mut repeated: Vec<u8> = vec![0; len];
                for other in others {
                    for ((seen, repeated), byte) in seen.iter_mut().zip(&mut repeated).zip(*other) {
                        *repeated |= *seen & byte;
                        *seen |= *byte;
                    }
                }
                merge(seen, &[&repeated], |seen, repeated| seen & !repeated)
            }
        }
    }
}

/// The bytes that a source has in a range.
fn part_of<'a>(source: StringView<'a>, range: &Range<usize>) -> Cow<'a, [u8]> {
    source.bytes(range.start..range.end.min(source.len()))
}

/// Combines each source into `result`, as far as the source reaches.
fn merge(mut result: Vec<u8>, sources: &[&[u8]], combine: impl Fn(u8, u8) -> u8) -> Vec<u8> {
    for source in sources {
        result.iter_mut().zip(*source).for_each(|(one, other)| *one = combine(*one, *other));
    }
    result
}

/// The feature level that the operation of a `BITOP` requires.
pub(crate) fn level_of_bitop(args: Args<'_>) -> u8 {
    match args.get(1).and_then(Operation::of) {
        Some(Operation::Diff | Operation::Diff1 | Operation::AndOr | Operation::One) => {
            Gate::Redis8Options.level()
        }
        _ => 0,
    }
}

/// `BITOP operation destkey key [key ...]`: shorter strings are padded with zeros.
pub(crate) fn bitop(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let operation = Operation::of(call.arg(1)).ok_or(Failure::Syntax)?;
    // An older replica does not know the operation, and replies with this error.
    if level_of_bitop(call.args) > call.level() {
        return Err(Failure::Syntax);
    }
    // The arity guarantees one source.
    let source_count = call.args.len() - 3;
    match (operation, source_count) {
        (Operation::Not, 2..) => return Err(NOT_OF_SEVERAL),
        (Operation::Diff | Operation::Diff1 | Operation::AndOr, 1) => {
            let name = String::from_utf8_lossy(call.arg(1)).to_ascii_uppercase();
            let text = format!("ERR BITOP {name} must be called with at least two source keys.");
            return Err(Failure::Rejected(text.into_bytes()));
        }
        _ => {}
    }
    let has_pieces = Gate::StringPieces.is_open(call.level());
    let mut sources = Vec::new();
    let mut longest: usize = 0;
    let mut total: usize = 0;
    for key in call.args.iter().skip(3) {
        let source = call.string(key)?.map_or(StringView::EMPTY, |found| found.value);
        longest = longest.max(source.len());
        total += source.len();
        if total > SOURCE_BYTES_MAX && !has_pieces {
            return Err(SOURCES_TOO_LONG);
        }
        sources.push(source);
    }
    if has_pieces {
        check_work(total / BYTES_PER_ELEMENT)?;
    } else {
        check_step(total / BYTES_PER_ELEMENT)?;
        record_work(total / BYTES_PER_ELEMENT);
    }
    reserve(longest)?;
    let (first, others) = sources.split_first_mut().expect("the arity guarantees one source");
    others.sort_by_key(|other| Reverse(other.len()));

    let destination = call.arg(2);
    if longest == 0 {
        // As in Redis, an empty result deletes the destination.
        call.remove(destination);
    } else if needs_pieces(longest, call.level()) {
        let mut result = StringTree::default();
        for start in (0..longest).step_by(piece_bytes()) {
            let range = start..longest.min(start + piece_bytes());
            result.write(start, &operation.apply_to_range(*first, others, range));
        }
        call.check_writable(destination)?;
        call.state.keyspace.set_pieces(call.table_of(destination), destination, result, None);
    } else {
        let result = operation.apply_to_range(*first, others, 0..longest);
        call.set_string(destination, &result, None);
    }
    call.state.context.generated_bytes += longest;
    encode::integer(out, longest as i64);
    Ok(())
}
