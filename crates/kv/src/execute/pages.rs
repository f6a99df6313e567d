//! `HSCAN`, `SSCAN` and `ZSCAN`: a collection page by page.
//!
//! A packed string is returned whole, with cursor 0. A tree's entries are ordered by the hashes of
//! their keys, and the cursor is the first 53 bits of a hash, since JavaScript clients parse it as
//! a number. A page ends between two such prefixes, so every member that exists during the whole
//! scan is returned.

use super::failure::Failure;
use super::number::{integer, parse_i64};
use super::options::Keyword;
use super::whole::cursor;
use super::{Glob, reply_max};
use crate::args::ArgsIter;
use crate::command::until_nul;
use flotilla_resp::encode;

/// The number of hash bits that a cursor does not hold.
const TAIL_BITS: u32 = 64 - 53;

/// The default and the maximum number of entries per page.
const COUNT_DEFAULT: usize = 10;
const COUNT_MAX: usize = 10_000;

/// The parsed request for a page of a collection.
pub(super) struct MemberPage {
    cursor: u64,
    pattern: Option<Glob>,
    count: usize,
    /// Whether the reply includes the fields' values; `NOVALUES` turns this off.
    pub(super) has_values: bool,
    /// An error in the options; reported only if the key exists.
    option_error: Option<Failure>,
}

impl MemberPage {
    /// Parses the cursor and the options after it. Only `HSCAN` accepts `NOVALUES`.
    pub(super) fn parse(mut words: ArgsIter<'_>, may_omit_values: bool) -> Result<Self, Failure> {
        let cursor = words.next().and_then(member_cursor).ok_or(Failure::InvalidCursor)?;
        let (pattern, count) = (None, COUNT_DEFAULT);
        let mut page = Self { cursor, pattern, count, has_values: true, option_error: None };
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
                    self.count = (count as usize).min(COUNT_MAX);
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
    pub(super) fn first_hash(&self) -> u64 {
        self.cursor << TAIL_BITS
    }

    /// Appends the reply. `hashed` yields a tree's entries with their hashes, from
    /// [`MemberPage::first_hash`] on; `all` yields the entries of a packed string. `write` appends
    /// an entry whose key has matched, and returns the number of elements written.
    pub(super) fn reply<E: Copy>(
        &self,
        hashed: Option<impl Iterator<Item = (u64, E)>>,
        all: impl Iterator<Item = E>,
        key_matches: impl Fn(E, &Glob) -> bool,
        write: impl Fn(E, &mut Vec<u8>) -> usize,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let mut all = all.peekable();
        let exists = hashed.is_some() || all.peek().is_some();
        if let Some(option_error) = self.option_error.as_ref().filter(|_| exists) {
            return Err(option_error.clone());
        }
        let (mut elements, mut encoded, mut next) = (0, Vec::new(), 0);
        let mut visitor = |entry: E| {
            if self.pattern.as_ref().is_none_or(|pattern| key_matches(entry, pattern)) {
                elements += write(entry, &mut encoded);
            }
            encoded.len() <= reply_max()
        };
        let mut fits = true;
        if let Some(hashed) = hashed {
            let mut last = None;
            for (number, (hash, entry)) in hashed.enumerate() {
                let prefix = hash >> TAIL_BITS;
                if number >= self.count && last != Some(prefix) {
                    next = prefix;
                    break;
                }
                last = Some(prefix);
                fits = fits && visitor(entry);
            }
        } else {
            fits = all.all(visitor);
        }
        if !fits {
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
