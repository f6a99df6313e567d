//! The options of `XADD` and `XTRIM`, and the number of entries to trim.
//!
//! Every replica trims as it applies the command, and must remove the same entries. So the result
//! depends only on the options, the feature level and the stream's contents. The caller checks
//! [`AddOrTrimOptions::work`] against its limit before it calls [`AddOrTrimOptions::trim`].
//!
//! With `~`, Redis removes only whole *blocks*, the nodes of its radix tree, which hold 100 entries
//! if these are short. Our streams have no such blocks. This module emulates them, with a block
//! boundary after every 100 entries ever added. From feature level 2 on, a client's node whose
//! `stream-node-max-entries` is another number appends that number to the `~`, so that the log has
//! it. With `DELREF` or `ACKED`, as in Redis, the blocks round only the limit.
//!
//! From level 3 on, blocks end at 4 KiB if the first or the last entry is long. A stream does not
//! store their boundaries, so a trim measures the entries from the first one on. The stream keeps
//! the *measure* of its first block: the entries and bytes that are known to lie within it. Most
//! trims end within that block and remove nothing. The measure is only a cache, and changes no
//! result.
//!
//! A replay here is that of a Redis's log (`mod.rs`).

use super::count_of;
use super::deleting::References;
use super::idempotence::Producer;
use super::ids::{NewId, strict_id};
use crate::args::{Args, ArgsBuf, ArgsIter};
use crate::execute::Failure;
use crate::execute::number::integer;
use crate::level::Gate;
use crate::parse::parse_i64;
use crate::values::stream::{Entries, Fields, Measured, StreamId};
use crate::values::{BUILT_PER_CHANGE, StreamEdit, StreamTree};

/// Number of entries in a block.
pub(super) const BLOCK: usize = 100;

/// The default of Redis's `stream-node-max-bytes`.
const BLOCK_BYTES: usize = 4 << 10;
/// About the bytes that Redis adds to the texts of a block, and to those of an entry.
const BLOCK_HEAD_BYTES: usize = 15;
const ENTRY_HEAD_BYTES: usize = 8;
/// A trim measures at most this many entries.
const MEASURED_MAX: usize = 1_000;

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

/// The options of `XADD` or `XTRIM`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AddOrTrimOptions<'a> {
    threshold: Option<Threshold>,
    /// The entries in a block, if only whole blocks are removed.
    block: Option<usize>,
    /// The feature level of the command.
    level: u8,
    /// Maximum number of entries to remove; 0 means no limit.
    limit: Option<usize>,
    /// `NOMKSTREAM`: don't create a missing stream.
    pub(super) needs_stream: bool,
    /// `KEEPREF`, `DELREF` or `ACKED`: the treatment of the consumer groups that refer to an entry.
    pub(super) references: Option<References>,
    /// `IDMP` or `IDMPAUTO`.
    pub(super) producer: Option<Producer<'a>>,
}

impl<'a> AddOrTrimOptions<'a> {
    /// Parses the options of an `XADD`. Also returns the id and the fields, unless the arguments
    /// end before the id.
    pub(super) fn of_xadd(
        args: Args<'a>,
        level: u8,
        is_replay: bool,
    ) -> Result<(Self, Option<(NewId, ArgsIter<'a>)>), Failure> {
        let mut options = Self { level, ..Self::default() };
        let mut words = args.iter();
        words.nth(1);
        let mut rest = None;
        while let Some(word) = words.next() {
            if word.eq_ignore_ascii_case(b"nomkstream") {
                options.needs_stream = true;
            } else if word == b"*" || !options.take_of_xadd(word, &mut words)? {
                rest = Some((NewId::parse(word)?, words));
                break;
            }
        }
        options.check(is_replay).map(|()| (options, rest))
    }

    /// The options of `XTRIM`.
    pub(super) fn of_xtrim(args: Args<'_>, level: u8, is_replay: bool) -> Result<Self, Failure> {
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
        options.check(is_replay).map(|()| options)
    }

    /// Like `take`, with the options that only `XADD` has.
    fn take_of_xadd(&mut self, word: &[u8], words: &mut ArgsIter<'a>) -> Result<bool, Failure> {
        Ok(self.take(word, words)?
            || (Gate::Redis8Options.is_open(self.level)
                && Producer::take(word, words, &mut self.producer)?))
    }

    /// Consumes an option with its values; returns whether `word` is an option.
    fn take(&mut self, word: &[u8], words: &mut ArgsIter<'_>) -> Result<bool, Failure> {
        if Gate::Redis8Options.is_open(self.level) && self.references.is_none() {
            self.references = References::of(word);
            if self.references.is_some() {
                return Ok(true);
            }
        }
        // All other options need a value.
        if words.len() == 0 {
            return Ok(false);
        }
        // `MAXLEN` or `MINID`, then an optional sign (`=` or `~`), then the threshold.
        let is_len = word.eq_ignore_ascii_case(b"maxlen");
        if is_len || word.eq_ignore_ascii_case(b"minid") {
            if self.threshold.is_some() {
                return Err(TWO_THRESHOLDS);
            }
            // A sign counts as one only if a threshold follows it.
            let has_more = words.len() > 1;
            let mut value = words.next().unwrap_or_default();
            self.block = if has_more { block_of(value, self.level) } else { None };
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

    /// Refuses a `LIMIT` without `~`, except in a replay: in an append-only file, Redis replaces
    /// `~` by `=` but keeps `LIMIT`, which then has no effect.
    fn check(self, is_replay: bool) -> Result<(), Failure> {
        match (self.threshold, self.limit) {
            (None, Some(1..)) => Err(Failure::Text(
                b"ERR syntax error, LIMIT cannot be used without specifying a trimming strategy",
            )),
            (_, Some(_)) if self.block.is_none() && !is_replay => Err(Failure::Text(
                b"ERR syntax error, LIMIT cannot be used without the special ~ option",
            )),
            _ => Ok(()),
        }
    }

    /// The feature level that the options require.
    pub(super) fn required_level(self) -> u8 {
        if self.references.is_some() || self.producer.is_some() {
            Gate::Redis8Options.level()
        } else {
            0
        }
    }

    /// The number of entries to remove, if no group refers to any.
    pub(super) fn excess(self, entries: &Entries) -> usize {
        let len = entries.len();
        // The entries that an exact trim would remove.
        let all = match self.threshold {
            None => 0,
            Some(Threshold::Len(kept)) => len.saturating_sub(kept),
            Some(Threshold::Id(id)) => entries.position(id),
        };
        if all == 0 {
            return 0;
        }
        let Some(block) = self.block else { return all };
        let limit = self.limit.unwrap_or(block.saturating_mul(LIMIT_BLOCKS).min(LIMIT_ENTRIES));
        let limit = if limit == 0 { len } else { limit.min(len) };
        // Rounds a number of entries down to whole blocks. Earlier trims may have shortened the
        // first block, and the last block is whole at any length.
        let whole_blocks = |most: usize| {
            if most == len {
                return len;
            }
            // The entries that were ever added and are gone.
            let gone = (entries.head().entries_added as usize).wrapping_sub(len);
            let first = block - gone % block;
            most.checked_sub(first).map_or(0, |rest| first + rest / block * block)
        };
        // Whether a block of entries like the one at this position would exceed its bytes.
        let is_long = |at| {
            entries.from(at).next().is_some_and(|(_, it)| Sizes::of(it).entry > BLOCK_BYTES / block)
        };
        // Whether the bytes decide where blocks end. A trim of nothing or of all needs no boundary.
        let ends_by_size = || {
            Gate::BlocksBySize.is_open(self.level)
                && (1..len).contains(&all.min(limit))
                && (is_long(0) || is_long(len - 1))
        };
        // This spares the measuring: neither kind of boundary lies within the entries to remove.
        let is_in_first_block = all.min(limit) < block.min(entries.measured().entries.into());
        match self.references.unwrap_or_default() {
            References::Keep if is_in_first_block && whole_blocks(all.min(limit)) == 0 => 0,
            References::Keep if ends_by_size() => start_of_block(entries, all.min(limit), block),
            References::Keep => whole_blocks(all.min(limit)),
            References::Delete | References::Respect => all.min(whole_blocks(limit)),
        }
    }

    /// Removes the excess entries, and returns their number.
    pub(super) fn trim(self, stream: &mut StreamEdit) -> usize {
        if let Some(block) = self.block {
            stream.set_measured(measure(stream.view().entries(), block));
        }
        let excess = self.excess(stream.view().entries());
        match self.references.unwrap_or_default() {
            _ if excess == 0 => return 0,
            References::Keep => {}
            References::Delete if stream.view().progress().pending() == 0 => {}
            // The trimmed entries leave the pending entries of each group. An id whose entry was
            // deleted earlier stays pending.
            References::Delete => stream.change_groups(|entries, group| {
                let kept = entries.from(excess).next().map(|(id, _)| id);
                let pending = group.pending(entries.first_id().unwrap_or_default());
                let ids = pending.map(|(id, _)| id).take_while(|id| kept.is_none_or(|it| *id < it));
                for id in ids.filter(|id| entries.get(*id).is_some()).collect::<Vec<_>>() {
                    group.acknowledge(id);
                }
            }),
            References::Respect if stream.view().groups_len() == 0 => {}
            References::Respect => {
                // Entries that a group still needs stay, so the removed ones may have gaps between
                // them.
                let view = stream.view();
                let ids: Vec<_> = view.acknowledged(self.candidates(view)).take(excess).collect();
                return ids.into_iter().filter(|id| stream.remove(*id)).count();
            }
        }
        stream.remove_front(excess);
        excess
    }

    /// The number of entries at the front that all groups have read and that `MINID` does not keep.
    fn candidates(self, stream: &StreamTree) -> usize {
        let last_id = stream.progress().read_by_all().unwrap_or(StreamId::MAX);
        let read = stream.entries().position_after(last_id);
        match self.threshold {
            Some(Threshold::Id(id)) => read.min(stream.entries().position(id)),
            Some(Threshold::Len(_)) | None => read,
        }
    }

    /// The most entries that trimming visits; ignores an entry that `XADD` is about to add.
    pub(super) fn work(self, stream: &StreamTree) -> usize {
        let excess = self.excess(stream.entries());
        // Removing the front visits the removed entries or the remaining ones, whichever are fewer.
        let cutting = excess.min(stream.entries().len() - excess);
        match self.references.unwrap_or_default() {
            References::Keep => cutting,
            References::Delete => cutting + stream.groups_len() + pending_among(stream, excess),
            References::Respect => {
                let visited = self.candidates(stream).min(excess + stream.progress().pending());
                cutting + visited.saturating_mul(stream.groups_len())
            }
        }
    }

    /// The work beyond [`Self::work`], which counts an entry that is removed alone like one that is
    /// only visited. No limit depends on this part.
    pub(super) fn removal_work(self, stream: &StreamTree) -> usize {
        let removed = match self.references.unwrap_or_default() {
            References::Keep => 0,
            References::Delete => pending_among(stream, self.excess(stream.entries())),
            References::Respect if stream.groups_len() == 0 => 0,
            References::Respect => self.excess(stream.entries()).min(self.candidates(stream)),
        };
        removed.saturating_mul(BUILT_PER_CHANGE)
    }
}

/// The most deliveries that all groups have pending among the first `count` entries.
fn pending_among(stream: &StreamTree, count: usize) -> usize {
    if count == 0 || stream.progress().pending() == 0 {
        return 0;
    }
    stream.groups().map(|(_, group)| group.pending_len().min(count)).sum()
}

/// The position at which the block of the entry at `position` begins, if blocks end after `block`
/// entries or before an entry that does not fit.
fn start_of_block(entries: &Entries, position: usize, block: usize) -> usize {
    if position < block.min(entries.measured().entries.into()) {
        return 0;
    }
    // This bounds the work. Further in than `MEASURED_MAX`, a block is taken to begin here.
    let mut start = position.saturating_sub(MEASURED_MAX);
    let mut bytes = 0;
    for (at, (_, fields)) in (start..=position).zip(entries.from(start)) {
        let sizes = Sizes::of(fields);
        if at == start || at - start == block || bytes + sizes.texts >= BLOCK_BYTES {
            start = at;
            bytes = sizes.head;
        }
        bytes += sizes.entry;
    }
    start
}

/// Extends the measure of a stream's first block, up to `block` entries.
fn measure(entries: &Entries, block: usize) -> Measured {
    let mut measured = entries.measured();
    let known = usize::from(measured.entries);
    if known >= block.min(entries.len()) || usize::from(measured.bytes) == BLOCK_BYTES {
        return measured;
    }
    for (_, fields) in entries.from(known).take(block - known) {
        let sizes = Sizes::of(fields);
        let is_first = measured.entries == 0;
        let bytes = if is_first { sizes.head } else { measured.bytes.into() };
        if !is_first && bytes + sizes.texts >= BLOCK_BYTES {
            // The block is full, which spares later calls the measuring.
            measured.bytes = BLOCK_BYTES as u16;
            break;
        }
        measured.entries += 1;
        measured.bytes = (bytes + sizes.entry).min(BLOCK_BYTES) as u16;
    }
    measured
}

/// About the bytes that an entry has in Redis. They depend only on the entry's texts, so that a
/// copy of a stream is trimmed like its original.
struct Sizes {
    /// The names and values alone.
    texts: usize,
    /// The start of a block that begins with the entry, which stores the names once.
    head: usize,
    /// The entry within a block.
    entry: usize,
}

impl Sizes {
    fn of(fields: Fields<'_>) -> Self {
        // In Redis's listpack, a text has a code and a trailing length, which each grow by a byte.
        let stored = |len: usize| len + 2 + usize::from(len >= 64) + usize::from(len >= 126);
        let mut sizes = Self { texts: 0, head: BLOCK_HEAD_BYTES, entry: ENTRY_HEAD_BYTES };
        for (name, value) in fields.map(|(name, value)| (name.text_len(), value.text_len())) {
            sizes.texts += name + value;
            sizes.head += stored(name);
            sizes.entry += stored(value);
        }
        sizes
    }
}

/// The number of entries in a block, if `word` asks for approximate trimming: `~`, or `~` and a
/// number.
fn block_of(word: &[u8], level: u8) -> Option<usize> {
    match word.strip_prefix(b"~")? {
        b"" => Some(BLOCK),
        _ if !Gate::ApproximateTrims.is_open(level) => None,
        digits => usize::try_from(parse_i64(digits)?).ok().filter(|block| *block > 0),
    }
}

/// Rewrites an `XADD` or `XTRIM` that has `~` to trim blocks of this many entries. Returns `None`
/// if the command trims exactly, or not at all.
pub fn with_trimming_block(args: Args<'_>, entries: u64) -> Option<ArgsBuf> {
    let is = |word: &[u8], names: &[&str]| {
        names.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()))
    };
    // Finds `MAXLEN` or `MINID` by skipping each other option with its values. Any other word is
    // the id of an `XADD`, or an error.
    let mut at = 2;
    while !is(args.get(at)?, &["maxlen", "minid"]) {
        at += match args.get(at)? {
            word if is(word, &["nomkstream"]) || References::of(word).is_some() => 1,
            word if is(word, &["limit", "idmpauto"]) => 2,
            word if is(word, &["idmp"]) => 3,
            _ => return None,
        };
    }
    args.get(at + 1).filter(|word| *word == b"~")?;
    let sign = format!("~{entries}");
    let mut words: Vec<&[u8]> = args.iter().collect();
    words[at + 1] = sign.as_bytes();
    Some(ArgsBuf::from_slices(&words).with_context_of(args))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hashing::{KeyHasher, hash_words};
    use crate::values::{Collection, Form};

    #[test]
    fn kept_measure_does_not_change_a_trim() {
        let open = || StreamEdit::open(&KeyHasher::new(1), Form::Packed(Vec::new()));
        let (mut stream, mut twin) = (open(), open());
        let mut shortened = 0;
        for ms in 1..3_000 {
            let random = |salt, end: u64| hash_words(ms, salt, 0) % end;
            let longest = [5, 100, 400, 6_000][ms as usize / 250 % 4];
            let value = vec![b'v'; random(0, longest) as usize];
            let trimming = AddOrTrimOptions {
                threshold: Some(Threshold::Len(60 + random(1, 3) as usize)),
                block: Some(if random(2, 40) == 0 { 7 } else { BLOCK }),
                level: Gate::BlocksBySize.level(),
                ..AddOrTrimOptions::default()
            };
            for it in [&mut stream, &mut twin] {
                it.append(StreamId { ms, seq: 0 }, [(&b"field"[..], &value[..])].into_iter());
                if random(3, 8) == 0 {
                    it.remove(StreamId { ms: ms.saturating_sub(random(4, 120)), seq: 0 });
                }
            }
            shortened += usize::from(stream.view().entries().measured().entries > 1);
            let excess = trimming.excess(twin.view().entries());
            twin.remove_front(excess);
            assert_eq!(trimming.trim(&mut stream), excess, "entry {ms}");
        }
        assert!(shortened > 1_000, "{shortened}");
    }
}
