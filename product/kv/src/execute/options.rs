//! Command options: keywords, the options of SET and GETEX, and the conversion of expiries to the
//! shard's clock.
//!
//! The functions of commands call these on every replica. As in Redis, the options are parsed
//! first, and the number of an expiry later: so a syntax error hides an invalid number.

use xxhash_rust::xxh3::{Xxh3Default, xxh3_64};

use super::number::integer;
use super::strings::check_read;
use super::{BYTES_PER_ELEMENT, Failure, WriteCall, record_scan};
use crate::args::ArgsIter;
use crate::scope::Scope;
use crate::values::StringView;

/// The unit of an expiry argument, relative or absolute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    /// `EX`: seconds from now.
    Seconds,
    /// `PX`: milliseconds from now.
    Milliseconds,
    /// `EXAT`: Unix time in seconds.
    SecondsAt,
    /// `PXAT`: Unix time in milliseconds.
    MillisecondsAt,
}

impl Unit {
    /// The unit that an option names.
    pub(crate) fn of(keyword: &Keyword) -> Option<Self> {
        match keyword.as_slice() {
            b"ex" => Some(Self::Seconds),
            b"px" => Some(Self::Milliseconds),
            b"exat" => Some(Self::SecondsAt),
            b"pxat" => Some(Self::MillisecondsAt),
            _ => None,
        }
    }

    /// Whether the number is milliseconds already.
    pub(crate) fn is_milliseconds(self) -> bool {
        matches!(self, Self::Milliseconds | Self::MillisecondsAt)
    }

    /// Whether the number counts from now.
    pub(crate) fn is_relative(self) -> bool {
        matches!(self, Self::Seconds | Self::Milliseconds)
    }
}

/// The condition under which SET writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Condition<'a> {
    /// Always.
    #[default]
    None,
    /// `NX`: the key does not exist.
    Absent,
    /// `XX`: the key exists.
    Present,
    /// A comparison with the key's current string.
    Holds(Comparison, &'a [u8]),
}

/// A comparison of a key's string with an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    /// `IFEQ`: the string is equal.
    Equal,
    /// `IFNE`: the string differs, or the key is absent.
    Unequal,
    /// `IFDEQ`: the string has this digest.
    DigestEqual,
    /// `IFDNE`: the string has another digest, or the key is absent.
    DigestUnequal,
}

impl Comparison {
    /// Parses a comparison keyword.
    pub(crate) fn of(word: &[u8]) -> Option<Self> {
        match Keyword::of(word).as_slice() {
            b"ifeq" => Some(Self::Equal),
            b"ifne" => Some(Self::Unequal),
            b"ifdeq" => Some(Self::DigestEqual),
            b"ifdne" => Some(Self::DigestUnequal),
            _ => None,
        }
    }

    /// Whether the comparison of `value` with the argument `other` holds.
    pub(crate) fn holds(
        self,
        value: Option<StringView<'_>>,
        other: &[u8],
    ) -> Result<bool, Failure> {
        let is_equal = match self {
            Self::Equal | Self::Unequal => value.is_some_and(|value| value.equals(other)),
            Self::DigestEqual | Self::DigestUnequal if other.len() != DIGEST_DIGITS => {
                return Err(Failure::Text(b"ERR must be exactly 16 hexadecimal characters"));
            }
            Self::DigestEqual | Self::DigestUnequal => {
                let digest = value.map(digest).transpose()?;
                digest.is_some_and(|digest| digest.as_bytes().eq_ignore_ascii_case(other))
            }
        };
        Ok(is_equal == matches!(self, Self::Equal | Self::DigestEqual))
    }
}

/// Digits of a digest.
const DIGEST_DIGITS: usize = 16;

/// The digest of a string: XXH3 with 64 bits, in hexadecimal digits. Counts its work.
pub(crate) fn digest(value: StringView<'_>) -> Result<String, Failure> {
    check_read(value, value.len())?;
    record_scan(value.len() / BYTES_PER_ELEMENT);
    let hash = if let StringView::Flat(text) = value {
        xxh3_64(text)
    } else {
        let mut hasher = Xxh3Default::new();
        value.parts(0..value.len()).for_each(|part| hasher.update(part));
        hasher.digest()
    };
    Ok(format!("{hash:016x}"))
}

/// The command's change to the key's expiry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Expiry<'a> {
    /// No expiry option was given.
    #[default]
    Unspecified,
    /// `KEEPTTL`: keep the expiry.
    Keep,
    /// `PERSIST`: remove the expiry.
    Persist,
    /// A new expiry, not yet parsed as a number.
    New(Unit, &'a [u8]),
}

/// A possible keyword, converted to lower case without allocating.
pub(crate) struct Keyword {
    bytes: [u8; Self::BYTES_MAX],
    length: usize,
}

impl Keyword {
    /// Maximum length of a keyword that is matched this way; a longer argument matches none.
    const BYTES_MAX: usize = 8;

    /// Lowercases `word`; a word that is too long becomes empty.
    pub(crate) fn of(word: &[u8]) -> Self {
        let word = if word.len() <= Self::BYTES_MAX { word } else { &[] };
        let mut bytes = [0; Self::BYTES_MAX];
        bytes[..word.len()].copy_from_slice(word);
        bytes.make_ascii_lowercase();
        Self { bytes, length: word.len() }
    }

    /// Returns the keyword's bytes.
    pub(crate) fn as_slice(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

/// The options of a SET or GETEX.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Options<'a> {
    pub(crate) condition: Condition<'a>,
    /// `GET`: the reply is the key's old string.
    pub(crate) get: bool,
    pub(crate) expiry: Expiry<'a>,
}

/// The command that the options belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OptionsOf {
    /// `SET`: everything but PERSIST.
    Set,
    /// `GETEX`: only the expiry options, without KEEPTTL.
    Getex,
    /// `MSETEX`: everything but PERSIST, GET and the string comparisons.
    Msetex,
}

impl<'a> Options<'a> {
    /// Parses all remaining arguments. As in Redis, an option may be repeated but not contradicted.
    pub(crate) fn parse(mut words: ArgsIter<'a>, of: OptionsOf) -> Result<Self, Failure> {
        let mut options = Self::default();
        while let Some(word) = words.next() {
            let fits = match Keyword::of(word).as_slice() {
                b"nx" => of != OptionsOf::Getex && options.add_condition(Condition::Absent),
                b"xx" => of != OptionsOf::Getex && options.add_condition(Condition::Present),
                b"get" => {
                    options.get = true;
                    of == OptionsOf::Set
                }
                b"keepttl" => of != OptionsOf::Getex && options.expire(Expiry::Keep),
                b"persist" => of == OptionsOf::Getex && options.expire(Expiry::Persist),
                b"ex" => options.expire_at(Unit::Seconds, words.next()),
                b"px" => options.expire_at(Unit::Milliseconds, words.next()),
                b"exat" => options.expire_at(Unit::SecondsAt, words.next()),
                b"pxat" => options.expire_at(Unit::MillisecondsAt, words.next()),
                _ => match (Comparison::of(word), of) {
                    (Some(comparison), OptionsOf::Set) => {
                        let other = words.next().ok_or(Failure::Syntax)?;
                        // Unlike `NX` and `XX`, a comparison may not be repeated.
                        let is_first = options.condition == Condition::None;
                        is_first && options.add_condition(Condition::Holds(comparison, other))
                    }
                    _ => false,
                },
            };
            if !fits {
                return Err(Failure::Syntax);
            }
        }
        Ok(options)
    }

    /// Adds a condition; returns whether the condition is compatible with the earlier options.
    fn add_condition(&mut self, condition: Condition<'a>) -> bool {
        let fits = self.condition == Condition::None || self.condition == condition;
        self.condition = condition;
        fits
    }

    /// Adds an expiry option; returns whether the option is compatible with the earlier options.
    fn expire(&mut self, expiry: Expiry<'a>) -> bool {
        let fits = self.expiry == Expiry::Unspecified || self.expiry == expiry;
        self.expiry = expiry;
        fits
    }

    /// Adds a new expiry; the last of several in the same unit wins.
    fn expire_at(&mut self, unit: Unit, number: Option<&'a [u8]>) -> bool {
        let Some(number) = number else { return false };
        let fits = match self.expiry {
            Expiry::Unspecified => true,
            Expiry::New(before, _) => before == unit,
            Expiry::Keep | Expiry::Persist => false,
        };
        self.expiry = Expiry::New(unit, number);
        fits
    }
}

impl WriteCall<'_> {
    /// Converts a new expiry to milliseconds on the shard's clock. The expiry must be after 1970
    /// and, if it is relative, after now.
    pub(crate) fn expires_at_ms(&self, unit: Unit, number: &[u8]) -> Result<u64, Failure> {
        let invalid = Failure::InvalidExpire(self.spec.name);
        let number = integer(number)?;
        if number <= 0 {
            return Err(invalid);
        }
        self.shard_ms(unit, number).and_then(|at_ms| u64::try_from(at_ms).ok()).ok_or(invalid)
    }

    /// Converts an expiry that may be in the past; `None` if the result overflows 64 bits.
    ///
    /// Relative times count on the shard's clock. Unix times refer to the wall clock, and the
    /// shard's clock may be ahead of that (P9).
    pub(crate) fn shard_ms(&self, unit: Unit, number: i64) -> Option<i64> {
        let ms = if unit.is_milliseconds() { number } else { number.checked_mul(1000)? };
        let Scope { now_ms, ttl_clock_ms, .. } = *self.scope;
        // While expiry is paused, `now_ms` is a time at which nothing has expired, not the present.
        let is_paused = self.state.pauses_expiry_for(self.spec, self.args);
        let now_ms = if is_paused { ttl_clock_ms } else { now_ms };
        let from_ms = if unit.is_relative() { now_ms } else { self.state.keyspace.ahead_ms };
        ms.checked_add(i64::try_from(from_ms).ok()?)
    }
}
