//! Decodes the requests of clients: arrays of bulk strings, and inline commands, which are plain
//! lines. Each connection has one decoder. The input is untrusted, and arrives in any pieces.
//!
//! Empty lines and empty arrays between requests are *skipped* bytes: they get no reply. The
//! decoder remembers its position, so it scans a request once even if the request arrives in a
//! thousand pieces. Arguments are ranges of the caller's buffer and are not copied. Only an inline
//! command is unquoted into the decoder's own buffer. Every limit is checked when a header arrives,
//! before the declared bytes do, so the result does not depend on how the input was split.
//!
//! Source: the RESP protocol specification of Redis. The error texts match those of Redis.

use alloc::vec::Vec;
use core::ops::Range;

use crate::ProtocolError;
use crate::inline;
use crate::limits::{ARGUMENTS_MAX, INLINE_BYTES_MAX, REQUEST_BYTES_MAX, VALUE_BYTES_MAX};
use crate::number::{Header, header, short_header};

/// The size limits of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum bytes of one argument.
    pub max_bulk: usize,
    /// The maximum bytes of a whole array, headers included. Capped at 1 GiB.
    pub max_request_bytes: usize,
    /// The maximum number of arguments in a request.
    pub max_elements: usize,
    /// The maximum bytes of an inline command, without its line ending.
    pub max_inline: usize,
}

impl Default for Limits {
    /// Arguments of 16 MiB, requests of 64 MiB and 1,048,576 arguments, lines of 64 KiB.
    fn default() -> Self {
        Self {
            max_bulk: VALUE_BYTES_MAX,
            max_request_bytes: REQUEST_BYTES_MAX,
            max_elements: ARGUMENTS_MAX,
            max_inline: INLINE_BYTES_MAX,
        }
    }
}

/// The hard limit on a request's size, and on the skipped bytes before it. So positions fit in 32
/// bits.
pub(crate) const MAX_REQUEST_BYTES: usize = 1 << 30;

/// The argument capacity retained between requests.
const KEPT_ARGS: usize = 64;

/// The capacity for unquoted arguments retained between requests, bytes.
const KEPT_BYTES: usize = 1024;

/// Reads requests from the front of a growing buffer.
///
/// The buffer passed to [`RequestDecoder::decode`] must begin at the first unconsumed byte. After a
/// request, the caller drops [`Request::consumed`] bytes. After `None`, the caller calls again with
/// the same bytes followed by new ones. After an error, no further input can be read from the
/// connection.
#[derive(Debug)]
pub struct RequestDecoder {
    limits: Limits,
    state: State,
    /// The start of the current request. Only empty lines and empty arrays precede it.
    start: usize,
    /// The position up to which the buffer has been scanned.
    position: usize,
    /// The arguments so far, as ranges of the buffer or of `unquoted`.
    args: Vec<Range<u32>>,
    /// The unquoted arguments of an inline command.
    unquoted: Vec<u8>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// At the first byte of a request.
    Start,
    /// Before the header of an argument, `missing` of which are still to come.
    Header { missing: u32 },
    /// Before the bytes of an argument, whose header was read.
    Body { missing: u32, length: u32 },
    /// Inside an inline command.
    Line,
    /// A request was returned to the caller.
    Done,
}

/// The result of one scan of the buffer.
enum Found {
    /// The request is complete. The arguments of an inline command are in `unquoted`.
    Request { is_inline: bool },
    /// More bytes are needed.
    Nothing,
}

impl RequestDecoder {
    /// Creates a decoder for a new connection. The decoder allocates no memory until a request
    /// arrives.
    pub fn new(limits: Limits) -> Self {
        let args = Vec::new();
        let unquoted = Vec::new();
        let mut decoder =
            Self { limits, state: State::Start, start: 0, position: 0, args, unquoted };
        decoder.set_limits(limits);
        decoder
    }

    /// Sets the limits for the following requests. Call this only between requests.
    pub fn set_limits(&mut self, limits: Limits) {
        let max_request_bytes = limits.max_request_bytes.min(MAX_REQUEST_BYTES);
        let max_inline = limits.max_inline.min(MAX_REQUEST_BYTES);
        self.limits = Limits { max_request_bytes, max_inline, ..limits };
    }

    /// Returns the request at the front of `buffer`, or `None` while it is incomplete. Empty lines
    /// and empty arrays before the request are skipped; [`Request::consumed`] includes them.
    #[inline]
    pub fn decode<'a>(
        &'a mut self,
        buffer: &'a [u8],
    ) -> Result<Option<Request<'a>>, ProtocolError> {
        if self.state == State::Done {
            self.reset();
        }
        let Found::Request { is_inline } = self.advance(buffer)? else { return Ok(None) };
        self.state = State::Done;
        let bytes = if is_inline { &self.unquoted } else { buffer };
        Ok(Some(Request { bytes, args: &self.args, consumed: self.position }))
    }

    /// The fast path for the common case: a complete array within all limits at the front of
    /// `buffer`. Passes each argument to `each` and returns the number of bytes consumed. After
    /// `None`, discard the arguments passed to `each` and call [`RequestDecoder::decode`] instead.
    #[inline]
    pub fn decode_whole<'a>(
        &mut self,
        buffer: &'a [u8],
        mut each: impl FnMut(&'a [u8]),
    ) -> Option<usize> {
        if self.state == State::Done {
            self.reset();
        }
        // `decode` has begun this request, or has skipped bytes before it.
        if self.state != State::Start || self.start > 0 {
            return None;
        }
        let (elements, mut end) = short_header(buffer, 0, b'*')?;
        if elements == 0 || elements > self.limits.max_elements {
            return None;
        }
        for _ in 0..elements {
            let (length, start) = short_header(buffer, end, b'$')?;
            let (arg, rest) = buffer[start..].split_at_checked(length)?;
            if length > self.limits.max_bulk || rest.len() < 2 {
                return None;
            }
            each(arg);
            // As in `arguments`, the two bytes after an argument are skipped unchecked.
            end = start + length + 2;
        }
        (end <= self.limits.max_request_bytes).then_some(end)
    }

    /// Returns the number of bytes at the front of the buffer that hold only empty lines and empty
    /// arrays. The caller must drop those bytes. Call this after `None`; otherwise it returns 0.
    pub fn take_skipped(&mut self) -> usize {
        // The ranges of arguments count from the buffer's front, which must then stay.
        if self.state == State::Done || !self.args.is_empty() {
            return 0;
        }
        self.position -= self.start;
        core::mem::take(&mut self.start)
    }

    /// The length that the buffer needs for the argument being read, as its header declares; 0
    /// outside an argument.
    pub fn declared_bytes(&self) -> usize {
        match self.state {
            State::Body { length, .. } => self.position + length as usize + 2,
            _ => 0,
        }
    }

    /// Frees all memory unless a request is partly read. Call this when the buffer is empty.
    pub fn rest(&mut self) {
        if matches!(self.state, State::Start | State::Done) {
            self.reset();
            self.args = Vec::new();
            self.unquoted = Vec::new();
        }
    }

    fn reset(&mut self) {
        self.state = State::Start;
        self.start = 0;
        self.position = 0;
        self.args.clear();
        self.unquoted.clear();
        // One large request must not hold memory as long as its connection lives.
        if self.args.capacity() > KEPT_ARGS {
            self.args.shrink_to(KEPT_ARGS);
        }
        if self.unquoted.capacity() > KEPT_BYTES {
            self.unquoted.shrink_to(KEPT_BYTES);
        }
    }

    /// Scans the buffer from `position` on, up to the end of a request or of the buffer.
    #[inline]
    fn advance(&mut self, buffer: &[u8]) -> Result<Found, ProtocolError> {
        loop {
            match self.state {
                State::Start => match buffer.get(self.start) {
                    None => return Ok(Found::Nothing),
                    Some(b'*') => {
                        if !self.array_header(buffer)? {
                            return Ok(Found::Nothing);
                        }
                    }
                    Some(_) => self.state = State::Line,
                },
                State::Line => {
                    if !self.line(buffer)? {
                        return Ok(Found::Nothing);
                    }
                    if !self.args.is_empty() {
                        return Ok(Found::Request { is_inline: true });
                    }
                    self.skip()?;
                }
                State::Header { .. } | State::Body { .. } => return self.arguments(buffer),
                State::Done => unreachable!("a decoder that gave a request out was reset"),
            }
        }
    }

    /// Begins the next request at `position`, after an empty line or an empty array.
    fn skip(&mut self) -> Result<(), ProtocolError> {
        self.state = State::Start;
        self.start = self.position;
        // Only a caller that never drops the skipped bytes reaches this limit.
        let limit = MAX_REQUEST_BYTES;
        if self.start > limit { Err(ProtocolError::TooBigRequest { limit }) } else { Ok(()) }
    }

    /// Reads `*<elements>\r\n`; false while it is incomplete.
    #[inline]
    fn array_header(&mut self, buffer: &[u8]) -> Result<bool, ProtocolError> {
        let (elements, next) = match header(buffer, self.start + 1) {
            Header::Number(elements, next) => (elements, next),
            Header::Incomplete => return Ok(false),
            Header::Malformed => return Err(ProtocolError::InvalidMultibulkLength),
        };
        self.position = next;
        // As in Redis, an empty or null array is no request, and gets no reply.
        if elements <= 0 {
            self.skip()?;
            return Ok(true);
        }
        match u32::try_from(elements) {
            Ok(missing) if missing as usize <= self.limits.max_elements => {
                self.state = State::Header { missing };
                Ok(true)
            }
            _ => Err(ProtocolError::InvalidMultibulkLength),
        }
    }

    /// Reads arguments until the last one or the end of the buffer.
    #[inline]
    fn arguments(&mut self, buffer: &[u8]) -> Result<Found, ProtocolError> {
        loop {
            match self.state {
                State::Header { missing: 0 } => return Ok(Found::Request { is_inline: false }),
                State::Header { missing } => {
                    let Some(length) = self.bulk_header(buffer)? else { return Ok(Found::Nothing) };
                    self.state = State::Body { missing, length };
                }
                State::Body { missing, length } => {
                    let end = self.position + length as usize;
                    if buffer.len() < end + 2 {
                        return Ok(Found::Nothing);
                    }
                    self.args.push(self.position as u32..end as u32);
                    // Like Redis 7, this skips the two bytes after an argument without checking
                    // them.
                    self.position = end + 2;
                    self.state = State::Header { missing: missing - 1 };
                }
                State::Start | State::Line | State::Done => {
                    unreachable!("arguments follow the header of an array")
                }
            }
        }
    }

    /// Reads `$<length>\r\n`; `None` while it is incomplete.
    #[inline]
    fn bulk_header(&mut self, buffer: &[u8]) -> Result<Option<u32>, ProtocolError> {
        match buffer.get(self.position) {
            None => return Ok(None),
            Some(b'$') => {}
            Some(&other) => return Err(ProtocolError::ExpectedBulk(other)),
        }
        let (length, next) = match header(buffer, self.position + 1) {
            Header::Number(length, next) => (length, next),
            Header::Incomplete => return Ok(None),
            Header::Malformed => return Err(ProtocolError::InvalidBulkLength),
        };
        let length = match u32::try_from(length) {
            Ok(length) if length as usize <= self.limits.max_bulk => length,
            _ => return Err(ProtocolError::InvalidBulkLength),
        };
        self.check_size((next - self.start).saturating_add(length as usize + 2))?;
        self.position = next;
        Ok(Some(length))
    }

    /// Checks a request of `bytes` bytes against the size limit.
    #[inline]
    fn check_size(&self, bytes: usize) -> Result<(), ProtocolError> {
        let limit = self.limits.max_request_bytes;
        if bytes > limit { Err(ProtocolError::TooBigRequest { limit }) } else { Ok(()) }
    }

    /// Reads an inline command and splits it; false while the line is incomplete.
    fn line(&mut self, buffer: &[u8]) -> Result<bool, ProtocolError> {
        // Earlier calls have searched the bytes before `position`.
        let seen = self.position;
        let newline = buffer[seen..].iter().position(|&byte| byte == b'\n');
        let end = newline.map_or(buffer.len(), |distance| seen + distance);
        if end - self.start > self.limits.max_inline {
            return Err(ProtocolError::TooBigInline);
        }
        if newline.is_none() {
            self.position = end;
            return Ok(false);
        }
        let line = &buffer[self.start..end];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        inline::split(line, &mut self.unquoted, &mut self.args)?;
        self.position = end + 1;
        Ok(true)
    }
}

/// A complete request: at least one argument, the first of which names the command.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    bytes: &'a [u8],
    args: &'a [Range<u32>],
    consumed: usize,
}

impl<'a> Request<'a> {
    /// The positions of the arguments in the buffer; `None` for an inline command, whose arguments
    /// are unquoted elsewhere.
    pub fn ranges_in(&self, buffer: &[u8]) -> Option<&'a [Range<u32>]> {
        core::ptr::eq(self.bytes, buffer).then_some(self.args)
    }

    /// The number of bytes at the front of the buffer that the request occupies.
    pub fn consumed(&self) -> usize {
        self.consumed
    }

    /// The number of arguments, including the command's name: at least 1.
    #[expect(clippy::len_without_is_empty, reason = "a request is never empty")]
    pub fn len(&self) -> usize {
        self.args.len()
    }

    /// The argument at `position`. Panics if `position` is out of range.
    #[inline]
    pub fn arg(&self, position: usize) -> &'a [u8] {
        slice(self.bytes, &self.args[position])
    }

    /// The arguments in order, the command's name first.
    pub fn args(&self) -> impl ExactSizeIterator<Item = &'a [u8]> + DoubleEndedIterator + use<'a> {
        let bytes = self.bytes;
        self.args.iter().map(move |range| slice(bytes, range))
    }
}

#[inline]
fn slice<'a>(bytes: &'a [u8], range: &Range<u32>) -> &'a [u8] {
    &bytes[range.start as usize..range.end as usize]
}

#[cfg(test)]
mod tests;
