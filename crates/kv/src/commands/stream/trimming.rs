//! The options of `XADD` and `XTRIM`, and the number of entries to trim.
//!
//! With `~`, Redis removes only whole blocks, which hold 100 entries if these are short. This
//! module emulates that, with a block boundary after every 100 entries ever added. From level 2 on,
//! a node whose `stream-node-max-entries` is another number appends that number to the `~`.

use flotilla_shard::LEVEL_2;

use super::count_of;
use super::ids::{NewId, strict_id};
use crate::args::{Args, ArgsBuf, ArgsIter};
use crate::execute::number::integer;
use crate::execute::{Failure, check_work};
use crate::parse::parse_i64;
use crate::values::stream::{Entries, StreamId};

/// Number of entries in a block.
pub(super) const BLOCK: usize = 100;

/// By default, approximate trimming removes at most this many blocks, and this many entries.
const LIMIT_BLOCKS: usize = 100;
const LIMIT_ENTRIES: usize = 1_000_000;

const TWO_THRESHOLDS: Failure = Failure::Text(
    b"ERR syntax error, MAXLEN and MINID options at the same time are not compatible",
);

/// The entries to keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Threshold {
    /// `MAXLEN`: this number of entries.
    Len(usize),
    /// `MINID`: the entries from this id on.
    Id(StreamId),
}

/// The trimming options.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Trimming {
    threshold: Option<Threshold>,
    /// The entries in a block, if only whole blocks are removed.
    block: Option<usize>,
    /// The feature level of the command.
    level: u8,
    /// Maximum number of entries to remove; 0 means no limit.
    limit: Option<usize>,
    /// `NOMKSTREAM`: don't create a missing stream.
    pub(super) needs_stream: bool,
}

impl Trimming {
    /// The options of `XADD`; then the id, if there is any, and the fields.
    pub(super) fn of_xadd(
        args: Args<'_>,
        level: u8,
    ) -> Result<(Self, Option<(NewId, ArgsIter<'_>)>), Failure> {
        let mut options = Self { level, ..Self::default() };
        let mut words = args.iter();
        words.nth(1);
        let mut rest = None;
        while let Some(word) = words.next() {
            if word.eq_ignore_ascii_case(b"nomkstream") {
                options.needs_stream = true;
            } else if word == b"*" || !options.take(word, &mut words)? {
                rest = Some((NewId::parse(word)?, words));
                break;
            }
        }
        options.check().map(|()| (options, rest))
    }

    /// The options of `XTRIM`.
    pub(super) fn of_xtrim(args: Args<'_>, level: u8) -> Result<Self, Failure> {
        let mut options = Self { level, ..Self::default() };
        let mut words = args.iter();
        words.nth(1);
        while let Some(word) = words.next() {
            if !options.take(word, &mut words)? {
                return Err(Failure::Syntax);
            }
        }
        if options.threshold.is_none() && matches!(options.limit, None | Some(0)) {
            return Err(Failure::Text(
                b"ERR syntax error, XTRIM must be called with a trimming strategy",
            ));
        }
        options.check().map(|()| options)
    }

    /// Consumes an option with its values; returns whether `word` is an option.
    fn take(&mut self, word: &[u8], words: &mut ArgsIter<'_>) -> Result<bool, Failure> {
        if words.len() == 0 {
            return Ok(false);
        }
        let is_len = word.eq_ignore_ascii_case(b"maxlen");
        if is_len || word.eq_ignore_ascii_case(b"minid") {
            if self.threshold.is_some() {
                return Err(TWO_THRESHOLDS);
            }
            let has_more = words.len() > 1;
            let mut value = words.next().unwrap_or_default();
            self.block = block_of(value, self.level).filter(|_| has_more);
            if self.block.is_some() || (has_more && value == b"=") {
                value = words.next().unwrap_or_default();
            }
            self.threshold = Some(if is_len {
                let len = usize::try_from(integer(value)?);
                let wrong = Failure::Text(b"ERR The MAXLEN argument must be >= 0.");
                Threshold::Len(len.map_err(|_| wrong)?)
            } else {
                Threshold::Id(strict_id(value)?)
            });
            return Ok(true);
        }
        if !word.eq_ignore_ascii_case(b"limit") {
            return Ok(false);
        }
        let value = words.next().unwrap_or_default();
        if integer(value)? < 0 {
            return Err(Failure::Text(b"ERR The LIMIT argument must be >= 0."));
        }
        self.limit = Some(count_of(value)?);
        Ok(true)
    }

    fn check(self) -> Result<(), Failure> {
        match (self.threshold, self.limit) {
            (None, Some(1..)) => Err(Failure::Text(
                b"ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            )),
            (_, Some(_)) if self.block.is_none() => Err(Failure::Text(
                b"ERR syntax error, LIMIT cannot be used without the special ~ option",
            )),
            _ => Ok(()),
        }
    }

    /// The number of entries to remove from the front.
    pub(super) fn excess(self, entries: &Entries) -> usize {
        let len = entries.len();
        let all = match self.threshold {
            None => 0,
            Some(Threshold::Len(kept)) => len.saturating_sub(kept),
            Some(Threshold::Id(id)) => entries.position(id),
        };
        let Some(block) = self.block else { return all };
        let limit = self.limit.unwrap_or(block.saturating_mul(LIMIT_BLOCKS).min(LIMIT_ENTRIES));
        let most = if limit == 0 { all } else { all.min(limit) };
        if most == len {
            return len;
        }
        let gone = (entries.head().entries_added as usize).wrapping_sub(len);
        let first = block - gone % block;
        most.checked_sub(first).map_or(0, |rest| first + rest / block * block)
    }

    /// Fails if trimming would visit too many entries; ignores an entry that `XADD` is about to
    /// add.
    pub(super) fn check_work(self, entries: &Entries) -> Result<(), Failure> {
        check_work(self.work(entries))
    }

    /// The number of entries that trimming visits.
    pub(super) fn work(self, entries: &Entries) -> usize {
        let excess = self.excess(entries);
        excess.min(entries.len() - excess)
    }
}

/// The entries in a block, if `word` asks for approximate trimming.
fn block_of(word: &[u8], level: u8) -> Option<usize> {
    match word.strip_prefix(b"~")? {
        b"" => Some(BLOCK),
        _ if level < LEVEL_2 => None,
        digits => usize::try_from(parse_i64(digits)?).ok().filter(|block| *block > 0),
    }
}

/// Rewrites an `XADD` or `XTRIM` that has `~` to trim blocks of this many entries. Returns `None`
/// if the command trims exactly, or not at all.
#[doc(hidden)]
pub fn with_trimming_block(args: Args<'_>, entries: u64) -> Option<ArgsBuf> {
    let is = |word: &[u8], names: &[&str]| {
        names.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()))
    };
    let mut at = 2;
    while !is(args.get(at)?, &["maxlen", "minid"]) {
        let option = args.get(at).filter(|word| is(word, &["nomkstream", "limit"]))?;
        at += 1 + usize::from(is(option, &["limit"]));
    }
    args.get(at + 1).filter(|word| *word == b"~")?;
    let sign = format!("~{entries}");
    let mut words: Vec<&[u8]> = args.iter().collect();
    words[at + 1] = sign.as_bytes();
    Some(ArgsBuf::from_slices(&words).with_context_of(args))
}
