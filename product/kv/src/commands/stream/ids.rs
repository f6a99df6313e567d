//! Parses stream ids as clients write them: `ms-seq`, `ms` alone, and `-` and `+` for the ends.
//! Also generates the id of a new entry.
//!
//! The commands of streams call this file on every replica. The parsers accept exactly what Redis
//! accepts. Redis reads an id as a C string into a fixed buffer, with `strtoull`; hence the limit
//! on the length, the end at a NUL byte, and the odd spellings of numbers.
//!
//! Invariant: a new id is above the stream's last id, even if the clock is behind that id.

use crate::execute::{Failure, Lookup};
use crate::level::{Gate, is_gate_open};
use crate::parse::{parse_i64, until_nul};
use crate::values::stream::StreamId;

const INVALID: Failure =
    Failure::Text(b"ERR Invalid stream ID specified as stream command argument");

/// The maximum length of an id in bytes.
const BYTES_MAX: usize = 127;

/// The id of an entry that is to be added.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NewId {
    /// `*`: generated from the clock.
    Next,
    /// `ms-*`: the next sequence number for this time.
    NextOf(u64),
    /// An explicit id.
    Whole(StreamId),
}

impl NewId {
    /// The id for a new entry after `last`; `None` if the requested id is not above `last`, or no
    /// id is left. `now_ms` comes from [`id_time_ms`].
    pub(super) fn after(self, last: StreamId, now_ms: u64) -> Option<StreamId> {
        match self {
            Self::Next if now_ms > last.ms => Some(StreamId { ms: now_ms, seq: 0 }),
            Self::Next => last.next(),
            Self::NextOf(ms) if ms == last.ms => last.next().filter(|next| next.ms == ms),
            Self::NextOf(ms) => Some(StreamId { ms, seq: 0 }).filter(|id| *id > last),
            Self::Whole(id) => Some(id).filter(|id| *id > last),
        }
    }

    /// Parses the id of an `XADD`.
    pub(super) fn parse(text: &[u8]) -> Result<Self, Failure> {
        if until_nul(text) == b"*" {
            return Ok(Self::Next);
        }
        match until_nul(text).strip_suffix(b"-*").filter(|ms| !ms.contains(&b'-')) {
            Some(ms) if text.len() <= BYTES_MAX => number(ms).map(Self::NextOf).ok_or(INVALID),
            _ => strict_id(text).map(Self::Whole),
        }
    }
}

/// The present, as the time in an id. Clients compare ids with their own clocks, so this is the
/// time of day. The shard's clock stays ahead of that after wall clocks were set back (P9).
pub(super) fn id_time_ms(call: &impl Lookup) -> u64 {
    if !is_gate_open(Gate::WallClockIds) {
        return call.now_ms();
    }
    call.now_ms().saturating_sub(call.keyspace().ahead_ms)
}

/// Parses an id whose sequence part defaults to `missing_seq`.
fn id(text: &[u8], missing_seq: u64) -> Result<StreamId, Failure> {
    if text.len() > BYTES_MAX {
        return Err(INVALID);
    }
    let text = until_nul(text);
    match text {
        b"-" => return Ok(StreamId::ZERO),
        b"+" => return Ok(StreamId::MAX),
        _ => {}
    }
    let dash = text.iter().position(|&byte| byte == b'-');
    let (ms, seq) = match dash {
        None => (number(text), Some(missing_seq)),
        Some(dash) => (number(&text[..dash]), number(&text[dash + 1..])),
    };
    ms.zip(seq).map(|(ms, seq)| StreamId { ms, seq }).ok_or(INVALID)
}

/// Parses an id other than `-` and `+`. A missing sequence part is 0.
pub(super) fn strict_id(text: &[u8]) -> Result<StreamId, Failure> {
    if matches!(until_nul(text), b"-" | b"+") { Err(INVALID) } else { id(text, 0) }
}

/// Parses an id, `-` or `+`. A missing sequence part is 0.
pub(super) fn any_id(text: &[u8]) -> Result<StreamId, Failure> {
    id(text, 0)
}

/// Parses the lowest id of an interval; `(` marks an exclusive bound.
pub(super) fn first_of_interval(text: &[u8]) -> Result<StreamId, Failure> {
    match text {
        [b'(', text @ ..] if !text.is_empty() => {
            let wrong = Failure::Text(b"ERR invalid start ID for the interval");
            strict_id(text)?.next().ok_or(wrong)
        }
        _ => id(text, 0),
    }
}

/// Parses the highest id of an interval. A missing sequence part is the maximum.
pub(super) fn last_of_interval(text: &[u8]) -> Result<StreamId, Failure> {
    match text {
        [b'(', text @ ..] if !text.is_empty() => {
            let wrong = Failure::Text(b"ERR invalid end ID for the interval");
            if matches!(until_nul(text), b"-" | b"+") {
                return Err(INVALID);
            }
            id(text, u64::MAX)?.previous().ok_or(wrong)
        }
        _ => id(text, u64::MAX),
    }
}

/// Parses one part of an id as C does: leading blanks, a sign and zeros are allowed, and a negative
/// number wraps around from 2⁶⁴. A negative number in its shortest form is rejected.
fn number(text: &[u8]) -> Option<u64> {
    if let Some(number) = parse_i64(text) {
        return u64::try_from(number).ok();
    }
    let blanks = text.iter().take_while(|&&byte| matches!(byte, b' ' | b'\t'..=b'\r')).count();
    let (is_negative, digits) = match &text[blanks..] {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] | digits => (false, digits),
    };
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let number: u64 = core::str::from_utf8(digits).ok()?.parse().ok()?;
    Some(if is_negative { number.wrapping_neg() } else { number })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_read_as_by_redis() {
        let read = |text: &str| strict_id(text.as_bytes()).ok().map(|id| id.to_string());
        for (text, id) in [("5", "5-0"), ("5-7", "5-7"), ("05-+7", "5-7"), ("5--0", "5-0")] {
            assert_eq!(read(text).as_deref(), Some(id), "{text}");
        }
        for text in ["", "-", "+", "-5", "5-", "5--7", "x", "5-*", "18446744073709551616"] {
            assert_eq!(read(text), None, "{text}");
        }
    }

    #[test]
    fn new_ids_never_go_back() {
        let id = |ms, seq| StreamId { ms, seq };
        let new = |text: &str, last| {
            NewId::parse(text.as_bytes()).ok().and_then(|new| new.after(last, 100))
        };
        assert_eq!(new("*", id(99, 5)), Some(id(100, 0)));
        assert_eq!(new("*", id(100, 5)), Some(id(100, 6)));
        assert_eq!(new("*", id(200, u64::MAX)), Some(id(201, 0)));
        assert_eq!(new("7-*", id(7, 1)), Some(id(7, 2)));
        assert_eq!(new("7-*", id(7, u64::MAX)), None);
        assert_eq!(new("7-*", id(8, 0)), None);
        assert_eq!(new("0-*", StreamId::ZERO), Some(id(0, 1)));
        assert_eq!((new("8", id(8, 0)), new("8-1", id(8, 0))), (None, Some(id(8, 1))));
    }
}
