//! Finds the key arguments of a request.
//!
//! Routing, locks and access control all rely on this list, so the list must have every key that
//! the command's function uses. The exceptions are the keys of `SORT`'s patterns, partners
//! (`partners.rs`), and those that a script does not declare.
//!
//! A command's row in the table ([`Spec`]) gives the keys at fixed positions, as `first_key`,
//! `last_key` and `key_step`. Its [`FurtherKeys`] describes the others, such as those after a
//! count. Arguments are numbered from 0, which is the command's name. The arguments come from a
//! client: with a bad count or bad options, a request has fewer keys here, and the command itself
//! then gives the error.

use super::{FurtherKeys, Role, Spec};
use crate::args::{Args, ArgsIter};
use crate::commands::stream::reading::XreadArgs;
use crate::parse::parse_i64;
use flotilla_shard::{FEATURE_LEVEL, Slot, slot_of};

use crate::level::Gate;
use thiserror::Error;

/// The options of `SORT` whose operand is a pattern of keys.
const PATTERN_OPTIONS: &[&str] = &["by", "get"];

/// An error in finding the keys of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum KeysError {
    /// The command takes no keys at all.
    #[error("ERR The command has no key arguments")]
    NoKeys,
    /// The command does not allow this number of arguments.
    #[error("ERR Invalid number of arguments specified for command")]
    WrongArity,
    /// The keys are in several slots, and the command can't be split by slot.
    #[error("CROSSSLOT Keys in request don't hash to the same slot")]
    CrossSlot,
}

impl Spec {
    /// The keys of a request of this command with their argument numbers, in request order.
    ///
    /// Fails if the request has no key: the caller either knows from [`Spec::has_keys`] that the
    /// command takes keys, or wants the error.
    pub fn keys<'a>(
        &self,
        args: Args<'a>,
    ) -> Result<impl Iterator<Item = (usize, &'a [u8])> + use<'a>, KeysError> {
        self.keys_at(args, FEATURE_LEVEL)
    }

    /// The keys that an entry of this feature level finds. Replicated state may depend only on
    /// these, so that old entries replay as they first ran.
    #[inline]
    pub(crate) fn keys_at<'a>(
        &self,
        args: Args<'a>,
        level: u8,
    ) -> Result<impl Iterator<Item = (usize, &'a [u8])> + use<'a>, KeysError> {
        let last = self.last_key_of(args.len())?;
        // Without fixed keys, all three numbers are 0, and the minimum of 1 makes `fixed` empty.
        let first = (self.first_key as usize).max(1);
        let step = (self.key_step as usize).max(1);
        let fixed = Positions { next: first, step, end: args.len().min(last + 1) };
        let destination = match self.further_keys {
            FurtherKeys::After(from, keywords) => self.key_after(args, from, keywords, level),
            _ => None,
        };
        let listed = self.further_keys.listed_in(args);
        Ok(Keys { args, words: args.iter(), positions: fixed, listed, destination })
    }

    /// The operand of the last of `keywords`, among the options that begin at argument `from`.
    #[cold]
    fn key_after<'a>(
        &self,
        args: Args<'a>,
        from: usize,
        keywords: &[&str],
        level: u8,
    ) -> Option<(usize, &'a [u8])> {
        if !Gate::OwnedWrites.is_open(level) {
            // Below feature level 4, an operand that is named like a keyword counts as that
            // keyword. Old entries must replay with the keys that they found.
            let pairs = args.iter().skip(from).zip(args.iter().enumerate().skip(from + 1));
            return pairs.filter(|(word, _)| is_among(word, keywords)).last().map(|(_, key)| key);
        }
        // Each operand is skipped with its keyword, so `STORE store` names the key `store`.
        let mut key = None;
        let mut words = args.iter().enumerate().skip(from);
        while let Some((_, word)) = words.next() {
            if is_among(word, keywords) {
                key = words.next().or(key);
            } else if self.role == Role::Sort && is_among(word, PATTERN_OPTIONS) {
                words.next();
            }
        }
        key
    }

    /// The first argument of a request, if that is its only key. Much faster than [`Spec::keys`].
    #[inline]
    pub fn only_key<'a>(&self, args: Args<'a>) -> Option<&'a [u8]> {
        let is_first = self.first_key == 1 && self.further_keys == FurtherKeys::None;
        if !is_first {
            return None;
        }
        let last = self.last_key_of(args.len()).ok()?;
        // A key and its values form a group of `key_step` arguments, as in `MSET k v`.
        let has_one_group = (1..=self.key_step as usize).contains(&last);
        if has_one_group { args.first() } else { None }
    }

    /// The slot that all keys of a request share, or `None` if they lie in several: then the
    /// request has to be [`super::split`].
    #[inline]
    pub fn one_slot(&self, args: Args<'_>) -> Result<Option<Slot>, KeysError> {
        if self.has_one_key() && self.arity_allows(args.len()) {
            return Ok(args.get(1).map(slot_of));
        }
        self.slot_of_all(args)
    }

    /// The general case of `one_slot`, for any key positions.
    fn slot_of_all(&self, args: Args<'_>) -> Result<Option<Slot>, KeysError> {
        let mut slots = self.keys(args)?.map(|(_, key)| slot_of(key));
        let first = slots.next().ok_or(KeysError::WrongArity)?;
        Ok(slots.all(|slot| slot == first).then_some(first))
    }

    /// Whether a request reads keys that are not among its arguments: those of `SORT`'s patterns,
    /// or partners.
    pub fn reads_unnamed_keys(&self, args: Args<'_>) -> bool {
        (self.role == Role::Sort && names_patterns(args)) || self.reads_partners(args)
    }

    /// The argument number of the last key at a fixed position, in a request of `argc` arguments; 0
    /// if the command has only other keys.
    pub(super) fn last_key_of(&self, argc: usize) -> Result<usize, KeysError> {
        if !self.has_keys() {
            return Err(KeysError::NoKeys);
        }
        if !self.arity_allows(argc) {
            return Err(KeysError::WrongArity);
        }
        if self.first_key == 0 {
            return Ok(0);
        }
        let distance = self.last_key.unsigned_abs() as usize;
        Ok(if self.last_key < 0 { argc - distance } else { distance })
    }
}

/// Whether a `SORT` has a pattern with a star after `BY` or `GET`. An operand named like these
/// options may give a needless `true`.
#[cold]
fn names_patterns(args: Args<'_>) -> bool {
    let pairs = args.iter().skip(2).zip(args.iter().skip(3));
    let mut patterns = pairs.filter(|(word, _)| is_among(word, PATTERN_OPTIONS));
    patterns.any(|(_, pattern)| pattern.contains(&b'*'))
}

fn is_among(word: &[u8], keywords: &[&str]) -> bool {
    keywords.iter().any(|keyword| word.eq_ignore_ascii_case(keyword.as_bytes()))
}

impl FurtherKeys {
    /// The keys of a request that stand in a list; empty if the key count is invalid or exceeds the
    /// arguments.
    fn listed_in(self, args: Args<'_>) -> Positions {
        let step = if matches!(self, Self::CountedPairs(_)) { 2 } else { 1 };
        let (skipped, count) = match self {
            Self::Counted(at) | Self::CountedPairs(at) => {
                let count =
                    args.get(at).and_then(parse_i64).and_then(|it| usize::try_from(it).ok());
                let count =
                    count.filter(|&count| count <= args.len().saturating_sub(at + 1) / step);
                (at + 1, count.unwrap_or(0))
            }
            Self::Streams(_) => XreadArgs::parse(args).map_or((0, 0), XreadArgs::keys),
            Self::None | Self::After(..) => (0, 0),
        };
        Positions { next: skipped, step, end: args.len().min(skipped + count * step) }
    }
}

/// Evenly spaced argument numbers below `end`.
#[derive(Default)]
struct Positions {
    next: usize,
    step: usize,
    end: usize,
}

/// The keys of a request: the fixed ones, the listed ones, and then a destination. A chain of the
/// standard adapters would take several times as long.
struct Keys<'a> {
    args: Args<'a>,
    words: ArgsIter<'a>,
    positions: Positions,
    listed: Positions,
    destination: Option<(usize, &'a [u8])>,
}

impl<'a> Iterator for Keys<'a> {
    type Item = (usize, &'a [u8]);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.positions.next >= self.positions.end {
            if self.listed.next >= self.listed.end {
                return self.destination.take();
            }
            self.positions = std::mem::take(&mut self.listed);
            self.words = self.args.iter();
        }
        let position = self.positions.next;
        self.positions.next += self.positions.step;
        while self.args.len() - self.words.len() < position {
            self.words.next();
        }
        Some((position, self.words.next()?))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_only_key_is_all_that_the_general_way_finds() {
        let words: [&[u8]; 6] = [b"name", b"1", b"2", b"3", b"4", b"5"];
        let mut found = 0;
        for (spec, count) in crate::command::all().flat_map(|it| (1..=6).map(move |n| (it, n))) {
            let args = crate::ArgsBuf::from_slices(&words[..count]);
            let Some(key) = spec.only_key(args.as_args()) else { continue };
            let all: Vec<_> = spec.keys(args.as_args()).into_iter().flatten().collect();
            assert_eq!(all, [(1, key)], "{} with {count} words", spec.name);
            found += usize::from(!spec.has_one_key());
        }
        assert!(found > 0, "MSET and DEL may have one key");
    }
}
