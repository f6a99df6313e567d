//! `HSCAN`, `SSCAN` and `ZSCAN`: a collection page by page.
//!
//! A packed collection is returned whole, with cursor 0. A tree's entries are ordered by the hashes
//! of their keys; the cursor is a prefix of a hash. A page ends between two such prefixes, so every
//! member that exists during the whole scan is returned. All replicas hash alike, so a cursor is
//! valid at any of them.
//!
//! From feature level 2 on a cursor has 31 bits, since some clients keep only a signed 32-bit
//! integer. Earlier cursors have 53 bits, and stay valid.

use super::number::integer;
use super::options::Keyword;
use super::{Failure, MAX_REPLY_BYTES, check_lowered_limit, reply_max, spend};
use crate::args::ArgsIter;
use crate::commands::generic::whole::cursor;
use crate::keyspace::COUNT_MAX;
use crate::parse::{Glob, parse_i64, until_nul};
use flotilla_resp::encode;

use crate::level::Gate;

/// The number of hash bits in the two forms of a cursor.
const SHORT_BITS: u32 = 31;
const LONG_BITS: u32 = 53;

/// The default number of entries per page.
const COUNT_DEFAULT: usize = 10;

/// The most entries that a page examines from feature level 2 on.
const LARGE_COUNT_MAX: usize = 1_000_000;

/// The limits of a page of keys or members.
#[derive(Clone, Copy)]
pub(crate) struct PageSize {
    /// The number of entries to examine.
    pub(crate) count: usize,
    /// The length of the reply at which the page ends early.
    bytes: usize,
}

impl PageSize {
    /// The limits for a `COUNT` at a feature level.
    pub(crate) fn of(count: usize, level: u8) -> Self {
        if Gate::LongCommands.is_open(level) {
            Self { count: count.min(LARGE_COUNT_MAX), bytes: MAX_REPLY_BYTES / 4 }
        } else {
            Self { count: count.min(COUNT_MAX), bytes: usize::MAX }
        }
    }

    /// Fails if a page of a collection with `len` entries is too much for the event loop's lowered
    /// limit. A page with a small `COUNT` always passes.
    pub(crate) fn check(self, len: usize) -> Result<(), Failure> {
        if self.count > COUNT_MAX { check_lowered_limit(self.count.min(len)) } else { Ok(()) }
    }

    /// Whether a reply of this length may grow further.
    pub(crate) fn has_room(self, bytes: usize) -> bool {
        bytes < self.bytes
    }
}

/// The parsed request for a page of a collection.
pub(crate) struct MemberPage {
    cursor: u64,
    pattern: Option<Glob>,
    size: PageSize,
    level: u8,
    /// Whether the reply includes the fields' values; `NOVALUES` turns this off.
    pub(crate) has_values: bool,
    /// An error in the options. As in Redis, the client gets it only if the key exists.
    option_error: Option<Failure>,
}

impl MemberPage {
    /// Parses the cursor and the options after it. Only `HSCAN` accepts `NOVALUES`.
    pub(crate) fn parse(
        mut words: ArgsIter<'_>,
        may_omit_values: bool,
        level: u8,
    ) -> Result<Self, Failure> {
        let cursor = words.next().and_then(member_cursor).ok_or(Failure::InvalidCursor)?;
        let size = PageSize::of(COUNT_DEFAULT, level);
        let mut page =
            Self { cursor, pattern: None, size, level, has_values: true, option_error: None };
        page.option_error = page.parse_options(words, may_omit_values).err();
        Ok(page)
    }

    fn parse_options(
        &mut self,
        mut words: ArgsIter<'_>,
        may_omit_values: bool,
    ) -> Result<(), Failure> {
        while let Some(word) = words.next() {
            match Keyword::of(word).as_slice() {
                b"match" => {
                    let pattern = words.next().ok_or(Failure::Syntax)?;
                    let glob = Glob::new(pattern, usize::MAX).ok_or(Failure::PatternTooLong)?;
                    self.pattern = Some(glob);
                }
                b"count" => {
                    let count = integer(words.next().ok_or(Failure::Syntax)?)?;
                    if count < 1 {
                        return Err(Failure::Syntax);
                    }
                    self.size = PageSize::of(count as usize, self.level);
                }
                b"novalues" if may_omit_values => self.has_values = false,
                b"novalues" => {
                    return Err(Failure::Text(b"ERR NOVALUES option can only be used in HSCAN"));
                }
                _ => return Err(Failure::Syntax),
            }
        }
        Ok(())
    }

    /// The hash of the first entry of the page.
    pub(crate) fn first_hash(&self) -> u64 {
        // A cursor that is too large for the short form is from before an upgrade.
        let bits = if self.cursor < 1 << SHORT_BITS { self.cursor_bits() } else { LONG_BITS };
        self.cursor << (64 - bits)
    }

    /// The number of hash bits in the next cursor.
    fn cursor_bits(&self) -> u32 {
        if Gate::WideScans.is_open(self.level) { SHORT_BITS } else { LONG_BITS }
    }

    /// Appends the reply. `hashed` yields a tree's entries with their hashes, from
    /// [`MemberPage::first_hash`] on; `all` yields the entries of a packed string. `write` appends
    /// an entry whose key has matched, and returns the number of elements written.
    pub(crate) fn reply<E: Copy>(
        &self,
        hashed: Option<impl Iterator<Item = (u64, E)>>,
        all: impl Iterator<Item = E>,
        key_matches: impl Fn(E, &Glob) -> bool,
        write: impl Fn(E, &mut Vec<u8>) -> usize,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let mut all = all.peekable();
        let exists = hashed.is_some() || all.peek().is_some();
        if exists && let Some(option_error) = &self.option_error {
            return Err(option_error.clone());
        }
        let mut elements = 0;
        let mut encoded = Vec::new();
        // The next cursor; 0 ends the scan.
        let mut next = 0;
        let mut visitor = |entry: E| {
            if self.pattern.as_ref().is_none_or(|pattern| key_matches(entry, pattern)) {
                elements += write(entry, &mut encoded);
            }
            encoded.len()
        };
        if let Some(hashed) = hashed {
            let mut last = None;
            let mut bytes = 0;
            for (number, (hash, entry)) in hashed.enumerate() {
                let prefix = hash >> (64 - self.cursor_bits());
                let is_full = number >= self.size.count || !self.size.has_room(bytes);
                // No cursor points between two entries with the same prefix, so a full page goes
                // on.
                if is_full && last != Some(prefix) {
                    next = prefix;
                    break;
                }
                self.size.check(number)?;
                spend(1);
                last = Some(prefix);
                bytes = visitor(entry);
                if bytes > reply_max() {
                    return Err(Failure::ReplyTooLong);
                }
            }
        } else if all.any(|entry| visitor(entry) > reply_max()) {
            return Err(Failure::ReplyTooLong);
        }
        encode::array_header(out, 2);
        encode::bulk(out, next.to_string());
        encode::array_header(out, elements);
        out.extend_from_slice(&encoded);
        Ok(())
    }
}

/// Parses a cursor as Redis 7.4 does: leading spaces are allowed, and a plain negative number is
/// invalid.
fn member_cursor(text: &[u8]) -> Option<u64> {
    let text = until_nul(text);
    let digits = text.trim_ascii_start();
    let is_negative = parse_i64(text).is_some_and(|number| number < 0);
    if digits.is_empty() || is_negative { None } else { cursor(digits) }
}
