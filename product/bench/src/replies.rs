//! Counts Redis replies without storing them.
//!
//! A full parser would copy each value, which costs a load generator more than the rest of its
//! work. This parser skips a value's bytes, however they are split across reads, and understands
//! no nested arrays.
//!
//! `wire.rs` feeds it the bytes of one connection. The parser knows only the replies that the
//! benchmark's own commands get. After an error, the connection must be closed.

use std::fmt;

/// The size limit of a reply line; no server sends a longer one.
const LINE_BYTES_MAX: usize = 64 << 10;

/// An incremental parser of a server's replies.
#[derive(Debug, Default)]
pub(crate) struct Replies {
    /// The start of an incomplete line.
    line: Vec<u8>,
    /// The remaining bytes of the current value, including its CRLF.
    body: usize,
    /// The remaining elements of the current array, and whether one was null.
    elements: usize,
    has_null: bool,
}

/// A reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reply<'a> {
    /// A value, a number or OK.
    Value,
    /// No value.
    Null,
    /// An error, with its text.
    Error(&'a [u8]),
}

/// The server sent bytes that are not a valid reply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InvalidReply;

impl fmt::Display for InvalidReply {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("the server sent an invalid reply")
    }
}

/// The meaning of a reply's first line: a whole reply, the length of a body with its CRLF, or the
/// number of an array's elements.
enum Head<'a> {
    Whole(Reply<'a>),
    Body(usize),
    Array(usize),
}

impl Replies {
    /// Parses received bytes, and calls `on_reply` with each completed reply.
    pub(crate) fn feed(
        &mut self,
        mut bytes: &[u8],
        mut on_reply: impl FnMut(Reply<'_>),
    ) -> Result<(), InvalidReply> {
        loop {
            if self.body > 0 {
                let skipped = self.body.min(bytes.len());
                self.body -= skipped;
                bytes = &bytes[skipped..];
                if self.body > 0 {
                    return Ok(());
                }
                self.complete(Reply::Value, &mut on_reply);
            }
            let Some(end) = bytes.iter().position(|&byte| byte == b'\n') else {
                return self.keep(bytes);
            };
            let (line, rest) = bytes.split_at(end + 1);
            bytes = rest;
            let kept = std::mem::take(&mut self.line);
            let joined;
            let line = if kept.is_empty() {
                line
            } else {
                joined = [&kept, line].concat();
                &joined
            };
            match head(line)? {
                Head::Whole(reply) => self.complete(reply, &mut on_reply),
                Head::Array(count) if count > 0 && self.elements == 0 => self.elements = count,
                // No command of the benchmark gets an empty or a nested array.
                Head::Array(_) => return Err(InvalidReply),
                Head::Body(length) => self.body = length,
            }
        }
    }

    /// Reports a reply, or an array at its last element. An array with a null counts as null.
    fn complete(&mut self, reply: Reply<'_>, on_reply: &mut impl FnMut(Reply<'_>)) {
        self.elements = self.elements.saturating_sub(1);
        if self.elements > 0 {
            self.has_null |= reply == Reply::Null;
        } else {
            on_reply(if std::mem::take(&mut self.has_null) { Reply::Null } else { reply });
        }
    }

    /// Stores the start of an incomplete line. Fails if the line is too long.
    fn keep(&mut self, begin: &[u8]) -> Result<(), InvalidReply> {
        self.line.extend_from_slice(begin);
        if self.line.len() > LINE_BYTES_MAX { Err(InvalidReply) } else { Ok(()) }
    }
}

/// Parses a line, with its CRLF.
fn head(line: &[u8]) -> Result<Head<'_>, InvalidReply> {
    let (&kind, text) =
        line.strip_suffix(b"\r\n").and_then(<[u8]>::split_first).ok_or(InvalidReply)?;
    match kind {
        b'+' | b':' => Ok(Head::Whole(Reply::Value)),
        b'-' => Ok(Head::Whole(Reply::Error(text))),
        b'_' if text.is_empty() => Ok(Head::Whole(Reply::Null)),
        b'*' => length(text).map(Head::Array).ok_or(InvalidReply),
        b'$' if text == b"-1" => Ok(Head::Whole(Reply::Null)),
        b'$' => length(text).map(|length| Head::Body(length + 2)).ok_or(InvalidReply),
        _ => Err(InvalidReply),
    }
}

fn length(digits: &[u8]) -> Option<usize> {
    // No value's length has more than ten digits.
    let plausible = (1..=10).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit);
    plausible
        .then(|| digits.iter().fold(0, |length, digit| length * 10 + usize::from(digit - b'0')))
}

#[cfg(test)]
mod tests {
    use super::*;

    const STREAM: &[u8] = b"+OK\r\n$5\r\na\r\nbc\r\n$-1\r\n:-12\r\n$0\r\n\r\n-ERR no such\r\n_\r\n";

    fn fed(pieces: &[&[u8]]) -> Result<Vec<String>, InvalidReply> {
        let mut replies = Replies::default();
        let mut seen = Vec::new();
        for piece in pieces {
            replies.feed(piece, |reply| {
                seen.push(match reply {
                    Reply::Value => "value".to_owned(),
                    Reply::Null => "null".to_owned(),
                    Reply::Error(text) => String::from_utf8_lossy(text).into_owned(),
                });
            })?;
        }
        Ok(seen)
    }

    #[test]
    fn an_array_is_one_reply() {
        let (mut replies, mut nulls) = (Replies::default(), Vec::new());
        for byte in b"*2\r\n$-1\r\n$1\r\nx\r\n*1\r\n$1\r\ny\r\n".chunks(1) {
            replies.feed(byte, |reply| nulls.push(reply == Reply::Null)).expect("it is valid");
        }
        assert_eq!(nulls, [true, false]);
    }

    #[test]
    fn replies_are_the_same_wherever_the_stream_is_cut() {
        let expected = ["value", "value", "null", "value", "value", "ERR no such", "null"];
        for first in 0..=STREAM.len() {
            for second in first..=STREAM.len() {
                let pieces = [&STREAM[..first], &STREAM[first..second], &STREAM[second..]];
                assert_eq!(fed(&pieces).expect("they are replies"), expected, "{first} {second}");
            }
        }
    }

    #[test]
    fn what_is_no_reply_is_refused() {
        for bytes in [
            &b"HTTP/1.1 400 Bad Request\r\n"[..],
            b"\n",
            b"\r\n",
            b"$\r\n",
            b"$-2\r\n",
            b"$1x\r\n",
            b"$99999999999\r\n",
            b"*1\r\n*1\r\n",
            b"+OK\n",
            &b"+".repeat(LINE_BYTES_MAX + 1),
        ] {
            assert_eq!(fed(&[bytes]), Err(InvalidReply), "{:?}", &bytes[..bytes.len().min(20)]);
        }
    }
}
