//! Reads the lengths and strings of which all records of the RDB format consist.
//!
//! | first byte of a length | meaning |
//! |---|---|
//! | `00xxxxxx` | the length x |
//! | `01xxxxxx` | a length of 14 bits, big-endian |
//! | 128, 129 | a length in the next 4 or 8 bytes, big-endian |
//! | 192 to 194 | in place of a string, an integer of 1, 2 or 4 bytes |
//! | 195 | a string in LZF: its compressed length, its length, the compressed bytes |
//!
//! One [`Input`] serves both sources of the parser. Neither is trusted, so no buffer is sized by a
//! declared length.
//!
//! | source | is read | a string above the `budget` |
//! |---|---|---|
//! | a payload of `DUMP` | from memory; a declared length beyond its end fails at once | is an error; all strings share the budget |
//! | a file | in steps, with a running checksum | is skipped, and sets `has_skipped`; each string has the whole budget |

use std::borrow::Cow;
use std::io::{self, Read};

use crate::compact::{Element, decompress};
use crate::{CHECKSUM, Problem};

/// The longest string, listpack or stream node that the reader of a file holds, in bytes.
pub const TEXT_BYTES_MAX: usize = 512 << 20;

/// The size of one read from a file.
const READ_BYTES: usize = 64 << 10;

/// The bytes of a payload in memory, or of a file that is read in steps.
pub(crate) struct Input<'a> {
    buffer: Cow<'a, [u8]>,
    /// The position of the next byte in `buffer`.
    at: usize,
    file: Option<Box<File<'a>>>,
    /// The bytes that the next string may have. The strings of a payload share this budget.
    budget: usize,
    /// Whether a string of a file was skipped for its length, and read as empty.
    pub(crate) has_skipped: bool,
}

struct File<'a> {
    source: Box<dyn Read + 'a>,
    /// The length and the checksum of the bytes before the buffer.
    offset: u64,
    digest: crc_fast::Digest,
    /// A copy of the bytes before the buffer, and the limit of its length.
    copy: Option<(Vec<u8>, usize)>,
}

/// A length, or the code of a string in a special encoding.
enum Length {
    Plain(u64),
    Encoded(u8),
}

impl<'a> Input<'a> {
    pub(crate) fn of_payload(bytes: &'a [u8], budget: usize) -> Self {
        Self { buffer: bytes.into(), at: 0, file: None, budget, has_skipped: false }
    }

    pub(crate) fn of_file(source: Box<dyn Read + 'a>) -> Self {
        let file = File { source, offset: 0, digest: crc_fast::Digest::new(CHECKSUM), copy: None };
        Self { file: Some(Box::new(file)), ..Self::of_payload(&[], TEXT_BYTES_MAX) }
    }

    /// Moves the consumed bytes of a file from the buffer into the checksum and the copy. Drops a
    /// copy that would exceed its limit. Returns `None` for a payload.
    fn settle(&mut self) -> Option<&mut File<'a>> {
        let file = self.file.as_deref_mut()?;
        let consumed = &self.buffer[..self.at];
        file.offset += consumed.len() as u64;
        file.digest.update(consumed);
        file.copy.take_if(|(copy, most)| copy.len() + consumed.len() > *most);
        if let Some((copy, _)) = &mut file.copy {
            copy.extend_from_slice(consumed);
        }
        self.buffer.to_mut().drain(..std::mem::take(&mut self.at));
        Some(file)
    }

    /// Replaces the buffer, which was consumed, with at least one byte.
    #[cold]
    fn refill(&mut self) -> Result<(), Problem> {
        self.settle();
        let Some(file) = &mut self.file else { return Err(Problem::Cut) };
        let mut source = file.source.by_ref().take(READ_BYTES as u64);
        match source.read_to_end(self.buffer.to_mut())? {
            0 => Err(Problem::Cut),
            _ => Ok(()),
        }
    }

    /// Passes the next `len` bytes to `take`, in parts.
    fn parts(&mut self, mut len: u64, mut take: impl FnMut(&[u8])) -> Result<(), Problem> {
        loop {
            let part = len.min((self.buffer.len() - self.at) as u64) as usize;
            take(&self.buffer[self.at..self.at + part]);
            self.at += part;
            len -= part as u64;
            if len == 0 {
                return Ok(());
            }
            self.refill()?;
        }
    }

    pub(crate) fn byte(&mut self) -> Result<u8, Problem> {
        if self.at == self.buffer.len() {
            self.refill()?;
        }
        self.at += 1;
        Ok(self.buffer[self.at - 1])
    }

    pub(crate) fn array<const LEN: usize>(&mut self) -> Result<[u8; LEN], Problem> {
        let mut array = [0; LEN];
        for byte in &mut array {
            *byte = self.byte()?;
        }
        Ok(array)
    }

    /// The next bytes, which stay unread; `None` if the input ends before.
    pub(crate) fn peek<const LEN: usize>(&mut self) -> Result<Option<&[u8; LEN]>, Problem> {
        if self.buffer.len() - self.at < LEN {
            self.settle();
            if let Some(file) = &mut self.file {
                let missing = LEN - self.buffer.len();
                file.source.by_ref().take(missing as u64).read_to_end(self.buffer.to_mut())?;
            }
        }
        Ok(self.buffer[self.at..].first_chunk())
    }

    /// Reads a time in Unix milliseconds.
    pub(crate) fn time(&mut self) -> Result<u64, Problem> {
        self.array().map(u64::from_le_bytes)
    }

    fn any_length(&mut self) -> Result<Length, Problem> {
        let first = self.byte()?;
        Ok(match first {
            0..0x40 => Length::Plain(first.into()),
            0x40..0x80 => Length::Plain(u64::from(first & 0x3F) << 8 | u64::from(self.byte()?)),
            0x80 => Length::Plain(u32::from_be_bytes(self.array()?).into()),
            0x81 => Length::Plain(u64::from_be_bytes(self.array()?)),
            0xC0.. => Length::Encoded(first & 0x3F),
            _ => return Err(Problem::Damaged("length")),
        })
    }

    pub(crate) fn length(&mut self) -> Result<u64, Problem> {
        match self.any_length()? {
            Length::Plain(length) => Ok(length),
            Length::Encoded(_) => Err(Problem::Damaged("length")),
        }
    }

    pub(crate) fn skip_lengths(&mut self, count: usize) -> Result<(), Problem> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    /// Reads a number of elements, each of which takes at least one byte.
    pub(crate) fn count(&mut self) -> Result<u64, Problem> {
        let count = self.length()?;
        self.expect(count).map(|()| count)
    }

    /// Fails if fewer bytes are left of a payload. The length of a file is unknown.
    fn expect(&self, len: u64) -> Result<(), Problem> {
        let is_short = self.file.is_none() && len > (self.buffer.len() - self.at) as u64;
        if is_short { Err(Problem::Cut) } else { Ok(()) }
    }

    /// Replaces `out` with the next `len` bytes.
    pub(crate) fn bytes(&mut self, len: u64, out: &mut Vec<u8>) -> Result<(), Problem> {
        out.clear();
        self.parts(len, |part| out.extend_from_slice(part))
    }

    /// Replaces `out` with the next string; a skipped string leaves `out` empty.
    pub(crate) fn text(&mut self, out: &mut Vec<u8>) -> Result<(), Problem> {
        out.clear();
        let number: i64 = match self.any_length()? {
            Length::Plain(len) if self.admit(len, len)? => return self.bytes(len, out),
            Length::Plain(_) => return Ok(()),
            Length::Encoded(0) => i8::from_le_bytes(self.array()?).into(),
            Length::Encoded(1) => i16::from_le_bytes(self.array()?).into(),
            Length::Encoded(2) => i32::from_le_bytes(self.array()?).into(),
            Length::Encoded(3) => return self.compressed_text(out),
            Length::Encoded(_) => return Err(Problem::Damaged("string")),
        };
        out.extend_from_slice(&Element::Integer(number).text());
        // The digits count against the budget too.
        self.admit(0, out.len() as u64).map(drop)
    }

    fn compressed_text(&mut self, out: &mut Vec<u8>) -> Result<(), Problem> {
        let stored = self.length()?;
        let len = self.length()?;
        let budget = self.budget;
        let mut compressed = Vec::new();
        if self.admit(stored, len)? {
            self.bytes(stored, &mut compressed)?;
            if decompress(&compressed, len as usize, out).is_none() {
                // An exhausted budget would turn the error into `TooLong`.
                self.budget = budget;
                return Err(Problem::Damaged("compressed string"));
            }
        }
        Ok(())
    }

    /// Decides whether to read a string of `len` bytes that takes `stored` bytes of the input. In a
    /// payload, charges the budget, or fails. In a file, skips a string that is too long and
    /// returns `false`.
    fn admit(&mut self, stored: u64, len: u64) -> Result<bool, Problem> {
        self.expect(stored)?;
        if self.file.is_none() {
            // The empty budget lets `Payload::value` report the failure as `TooLong`.
            if len > self.budget as u64 {
                self.budget = 0;
                return Err(Problem::TooLong);
            }
            self.budget -= len as usize;
            return Ok(true);
        }
        if stored.max(len) <= self.budget as u64 {
            return Ok(true);
        }
        self.has_skipped = true;
        self.parts(stored, |_| ()).map(|()| false)
    }

    /// Begins to copy the bytes that are read from a file, after the bytes `start`, up to a limit.
    pub(crate) fn begin_copy(&mut self, start: Vec<u8>, bytes_max: usize) {
        if let Some(file) = self.settle() {
            file.copy = Some((start, bytes_max));
        }
    }

    /// Returns the copy, unless it has exceeded its limit.
    pub(crate) fn end_copy(&mut self) -> Option<Vec<u8>> {
        self.settle()?.copy.take().map(|(copy, _)| copy)
    }

    /// The checksum of all bytes that were read from a file.
    pub(crate) fn checksum(&mut self) -> u64 {
        self.settle().map_or(0, |file| file.digest.finalize())
    }

    /// The bytes that were not read yet.
    pub(crate) fn into_rest(self) -> Box<dyn Read + 'a> {
        let buffered = io::Cursor::new(self.buffer[self.at..].to_vec());
        match self.file {
            Some(file) => Box::new(buffered.chain(file.source)),
            None => Box::new(buffered),
        }
    }

    /// The number of bytes that were read.
    pub(crate) fn offset(&self) -> u64 {
        self.file.as_ref().map_or(0, |file| file.offset) + self.at as u64
    }

    /// Whether the strings of a payload have used up their budget.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.budget == 0
    }
}
