//! The single encoding of a command, used on the wire, in the log and during execution.
//!
//! | bytes | field |
//! |---|---|
//! | 3 | number of arguments, the name included |
//! | 1 | database (4 bits); plus 16 for a RESP2 client, if the reply differs; plus 32 if quiet |
//! | per argument: 4 | its length |
//! | … | its bytes |
//!
//! All integers are little-endian. Bytes are validated once, by [`Args::parse`]; after that,
//! looking at an argument can't fail.
//!
//! A *quiet* command emits no keyspace events. Logs store this encoding, so it must not change. The
//! file also has `Reader`, with which the whole crate parses untrusted bytes.

use std::ops::Range;

use thiserror::Error;

/// Input bytes that are malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("malformed {what}")]
pub struct Malformed {
    /// The field that was expected.
    pub what: &'static str,
}

impl Malformed {
    /// An error that names the expected field.
    pub(crate) const fn new(what: &'static str) -> Self {
        Self { what }
    }
}

/// The bits of the first field that hold the number of arguments.
const COUNT: u32 = 0x00FF_FFFF;
/// The position of the database bits.
const DATABASE_SHIFT: u32 = 24;
const DATABASE: u32 = 0xF << DATABASE_SHIFT;
/// The bit for a client that speaks RESP2.
const RESP2: u32 = 1 << 28;
/// The bit for a command without keyspace events; from feature level 2 on.
const QUIET: u32 = 1 << 29;

/// A command: its name and arguments, as a view of encoded bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Args<'a> {
    bytes: &'a [u8],
}

impl<'a> Args<'a> {
    /// Checks that `bytes` is exactly one encoded command of at least one argument.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let first = reader.u32("argument count")?;
        if first & !(COUNT | DATABASE | RESP2 | QUIET) != 0 {
            return Err(Malformed::new("argument count"));
        }
        let count = first & COUNT;
        if count == 0 {
            return Err(Malformed::new("argument count: a command has a name"));
        }
        for _ in 0..count {
            let len = reader.u32("argument length")?;
            reader.take(len as usize, "argument")?;
        }
        reader.end("command: bytes after the last argument")?;
        Ok(Self { bytes })
    }

    /// Wraps bytes that were validated, or will be before any argument is read.
    pub(crate) fn unchecked(bytes: &'a [u8]) -> Self {
        Self { bytes }
    }

    /// Number of arguments, the name included.
    #[inline]
    pub fn len(&self) -> usize {
        (u32_at(self.bytes, 0) & COUNT) as usize
    }

    /// The database that the command is for.
    #[inline]
    pub fn database(&self) -> u8 {
        ((u32_at(self.bytes, 0) & DATABASE) >> DATABASE_SHIFT) as u8
    }

    /// Whether the reply goes to a RESP2 client. Set only for commands whose replies have a
    /// different structure in RESP2
    /// ([`Spec::replies_by_protocol`](crate::command::Spec::replies_by_protocol)).
    pub fn is_resp2(&self) -> bool {
        u32_at(self.bytes, 0) & RESP2 != 0
    }

    /// Whether the command has no keyspace events.
    pub(crate) fn is_quiet(&self) -> bool {
        u32_at(self.bytes, 0) & QUIET != 0
    }

    /// Whether the command lacks even a name, which only the view of an empty [`ArgsBuf`] does.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The name.
    #[inline]
    pub fn name(&self) -> Option<&'a [u8]> {
        // The number of arguments, and the length of the name.
        let (head, rest) = self.bytes.split_first_chunk::<8>()?;
        rest.get(..u32_at(head, 4) as usize)
    }

    /// Argument `index`, the name being 0. Takes time in proportion to `index`.
    pub fn get(&self, index: usize) -> Option<&'a [u8]> {
        if index >= self.len() {
            return None;
        }
        let mut rest = &self.bytes[4..];
        for _ in 0..index {
            rest = &rest[4 + u32_at(rest, 0) as usize..];
        }
        let len = u32_at(rest, 0) as usize;
        Some(&rest[4..4 + len])
    }

    /// The first argument after the name; equal to [`Args::get`] with index 1.
    #[inline]
    pub fn first(&self) -> Option<&'a [u8]> {
        // The number of arguments, and the length of the name.
        let (head, rest) = self.bytes.split_first_chunk::<8>()?;
        if u32_at(head, 0) & COUNT < 2 {
            return None;
        }
        let (len, rest) = rest.get(u32_at(head, 4) as usize..)?.split_first_chunk()?;
        rest.get(..u32::from_le_bytes(*len) as usize)
    }

    /// The arguments in order, the name first.
    #[inline]
    pub fn iter(&self) -> ArgsIter<'a> {
        ArgsIter { rest: &self.bytes[4..], left: self.len() }
    }

    /// Key and value, if this is a `SET` without options, as most writes are. The command must also
    /// be for database 0, and have no flag.
    #[inline]
    pub(crate) fn plain_set(self) -> Option<[&'a [u8]; 2]> {
        /// Three arguments, the first one of three bytes.
        const BEGINS: [u8; 8] = [3, 0, 0, 0, 3, 0, 0, 0];
        const NAME: u32 = u32::from_le_bytes(*b"set\0");
        // The head ends with the name's 3 bytes and the key's length.
        let (head, rest) = self.bytes.split_first_chunk::<15>()?;
        // Ignore the case of the letters, and mask out the byte after the name.
        if !head.starts_with(&BEGINS) || (u32_at(head, 8) | 0x0020_2020) & 0x00ff_ffff != NAME {
            return None;
        }
        // `rest` has the key, the value's length and the value.
        let (key, rest) = rest.split_at(u32_at(head, 11) as usize);
        Some([key, &rest[4..]])
    }

    /// Returns the encoded bytes, in the form that [`Args::parse`] accepts.
    pub fn bytes(&self) -> &'a [u8] {
        self.bytes
    }
}

impl<'a> IntoIterator for Args<'a> {
    type Item = &'a [u8];
    type IntoIter = ArgsIter<'a>;

    fn into_iter(self) -> ArgsIter<'a> {
        self.iter()
    }
}

impl<'a> IntoIterator for &Args<'a> {
    type Item = &'a [u8];
    type IntoIter = ArgsIter<'a>;

    fn into_iter(self) -> ArgsIter<'a> {
        self.iter()
    }
}

/// Appends the encoding of a command.
pub(crate) fn append_encoded<'a>(
    database: u8,
    words: impl Iterator<Item = &'a [u8]>,
    out: &mut Vec<u8>,
) {
    let start = out.len();
    let mut first = u32::from(database) << DATABASE_SHIFT;
    out.extend_from_slice(&[0; 4]);
    for word in words {
        out.extend_from_slice(&(word.len() as u32).to_le_bytes());
        out.extend_from_slice(word);
        first += 1;
    }
    out[start..start + 4].copy_from_slice(&first.to_le_bytes());
}

/// The arguments of a command, in order.
#[derive(Clone, Debug)]
pub struct ArgsIter<'a> {
    rest: &'a [u8],
    left: usize,
}

impl<'a> Iterator for ArgsIter<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        if self.left == 0 {
            return None;
        }
        let len = u32_at(self.rest, 0) as usize;
        let (arg, rest) = self.rest[4..].split_at(len);
        self.rest = rest;
        self.left -= 1;
        Some(arg)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for ArgsIter<'_> {}

/// A command being built, in the encoding of [`Args`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArgsBuf {
    bytes: Vec<u8>,
}

impl Default for ArgsBuf {
    fn default() -> Self {
        Self { bytes: vec![0; 4] }
    }
}

impl From<Args<'_>> for ArgsBuf {
    fn from(args: Args<'_>) -> Self {
        Self { bytes: args.bytes.to_vec() }
    }
}

impl ArgsBuf {
    /// A command without a name yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// An empty command with room for so many encoded bytes.
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        let mut buf = Self { bytes: Vec::with_capacity(bytes) };
        buf.clear();
        buf
    }

    /// A command of these arguments, the name first.
    pub fn from_slices(args: &[&[u8]]) -> Self {
        let length = 4 + encoded_len(args);
        let mut buf = Self::with_capacity(length);
        buf.set(args.iter().copied());
        buf
    }

    /// A command of the arguments at these ascending ranges of `bytes`, in the same allocation.
    /// Panics unless four bytes precede each argument, and four more the first one.
    pub fn in_place(
        mut bytes: Vec<u8>,
        ranges: impl ExactSizeIterator<Item = Range<usize>>,
    ) -> Self {
        bytes[..4].copy_from_slice(&length_field(ranges.len()));
        let mut end = 4;
        for range in ranges {
            let start = end + 4;
            assert!(start <= range.start, "no argument is overwritten before it has moved");
            bytes[end..start].copy_from_slice(&length_field(range.len()));
            end = start + range.len();
            bytes.copy_within(range, start);
        }
        bytes.truncate(end);
        Self { bytes }
    }

    /// Sets the command's database, which must be below 16.
    pub fn set_database(&mut self, database: u8) {
        let bits = u32::from(database) << DATABASE_SHIFT & DATABASE;
        self.set_bits(DATABASE, bits);
    }

    /// Marks the command as coming from a RESP2 client.
    pub fn set_resp2(&mut self) {
        self.set_bits(RESP2, RESP2);
    }

    /// Turns off the command's keyspace events, because its sender publishes others instead. Needs
    /// feature level 2.
    pub fn set_quiet(&mut self) {
        self.set_bits(QUIET, QUIET);
    }

    /// Copies the database and protocol of another command.
    #[must_use]
    pub fn with_context_of(mut self, other: Args<'_>) -> Self {
        let context = DATABASE | RESP2;
        self.set_bits(context, u32_at(other.bytes, 0) & context);
        self
    }

    fn set_bits(&mut self, mask: u32, bits: u32) {
        if let Some(first) = self.bytes.first_chunk_mut() {
            *first = (u32::from_le_bytes(*first) & !mask | bits).to_le_bytes();
        }
    }

    /// Removes the name and all arguments, and keeps the allocation.
    #[inline]
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.bytes.extend_from_slice(&[0; 4]);
    }

    /// Releases unused memory.
    pub fn shrink_to_fit(&mut self) {
        self.bytes.shrink_to_fit();
    }

    /// Adds an argument. Panics if the argument is 4 GiB or longer.
    #[inline(always)]
    pub fn push(&mut self, arg: &[u8]) {
        self.bytes.reserve(4 + arg.len());
        self.bytes.extend(length_field(arg.len()));
        self.bytes.extend_from_slice(arg);
        if let Some(count) = self.bytes.first_chunk_mut() {
            // The count is in the low bits, so the database and the flags stay.
            *count = (u32::from_le_bytes(*count) + 1).to_le_bytes();
        }
    }

    /// Replaces the command with these arguments, reusing the allocation. Panics if an argument is
    /// 4 GiB or longer.
    pub fn set<'a>(&mut self, args: impl ExactSizeIterator<Item = &'a [u8]>) {
        self.bytes.clear();
        self.bytes.extend_from_slice(&length_field(args.len()));
        for arg in args {
            self.bytes.extend_from_slice(&length_field(arg.len()));
            self.bytes.extend_from_slice(arg);
        }
    }

    /// Replaces the command with a copy of `args`, reusing the allocation.
    pub fn copy_from(&mut self, args: Args<'_>) {
        self.bytes.clear();
        self.bytes.extend_from_slice(args.bytes);
    }

    /// Allocated bytes, used or not.
    #[inline]
    pub fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// The command as a view.
    #[inline]
    pub fn as_args(&self) -> Args<'_> {
        Args { bytes: &self.bytes }
    }

    /// The encoded bytes.
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

/// Reads fixed-width integers and byte strings from the front of untrusted bytes.
#[derive(Clone, Debug)]
pub(crate) struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Reads `bytes` from their start.
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Whether all bytes were read.
    pub(crate) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Number of bytes not yet read.
    pub(crate) fn left(&self) -> usize {
        self.rest.len()
    }

    /// The next `len` bytes.
    #[inline]
    pub(crate) fn take(&mut self, len: usize, what: &'static str) -> Result<&'a [u8], Malformed> {
        let (taken, rest) = self.rest.split_at_checked(len).ok_or(Malformed::new(what))?;
        self.rest = rest;
        Ok(taken)
    }

    /// The next `N` bytes.
    #[inline]
    pub(crate) fn array<const N: usize>(
        &mut self,
        what: &'static str,
    ) -> Result<[u8; N], Malformed> {
        let (taken, rest) = self.rest.split_first_chunk::<N>().ok_or(Malformed::new(what))?;
        self.rest = rest;
        Ok(*taken)
    }

    /// The next byte.
    #[inline]
    pub(crate) fn u8(&mut self, what: &'static str) -> Result<u8, Malformed> {
        self.array::<1>(what).map(|[byte]| byte)
    }

    /// The next two bytes.
    #[inline]
    pub(crate) fn u16(&mut self, what: &'static str) -> Result<u16, Malformed> {
        self.array(what).map(u16::from_le_bytes)
    }

    /// The next four bytes.
    #[inline]
    pub(crate) fn u32(&mut self, what: &'static str) -> Result<u32, Malformed> {
        self.array(what).map(u32::from_le_bytes)
    }

    /// The next eight bytes.
    #[inline]
    pub(crate) fn u64(&mut self, what: &'static str) -> Result<u64, Malformed> {
        self.array(what).map(u64::from_le_bytes)
    }

    /// Fails if unread bytes remain.
    pub(crate) fn end(&self, what: &'static str) -> Result<(), Malformed> {
        if self.is_empty() { Ok(()) } else { Err(Malformed::new(what)) }
    }
}

/// The bytes of these arguments with their lengths.
pub(crate) fn encoded_len(args: &[&[u8]]) -> usize {
    args.iter().map(|arg| 4 + arg.len()).sum()
}

/// Encodes a length.
#[inline]
fn length_field(length: usize) -> [u8; 4] {
    u32::try_from(length).expect("requests are limited far below 4 GiB (P15)").to_le_bytes()
}

/// The integer at `at`. Panics if the bytes end inside the integer.
#[inline]
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let field = bytes[at..].first_chunk().expect("validated bytes hold the whole field");
    u32::from_le_bytes(*field)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_built_is_parsed() {
        let buf = ArgsBuf::from_slices(&[b"SET", b"", b"value"]);
        let args = Args::parse(buf.as_args().bytes()).expect("built by ArgsBuf");
        assert_eq!(args.len(), 3);
        assert_eq!(args.iter().collect::<Vec<_>>(), [&b"SET"[..], b"", b"value"]);
        assert_eq!(args.get(2), Some(&b"value"[..]));
        assert_eq!(args.get(3), None);
        assert_eq!(args.iter().len(), 3);
    }

    #[test]
    fn database_and_protocol_go_with_a_command() {
        let mut buf = ArgsBuf::from_slices(&[b"GET", b"k"]);
        assert_eq!((buf.as_args().database(), buf.as_args().is_resp2()), (0, false));
        buf.set_database(15);
        buf.set_resp2();
        buf.push(b"more");
        let other = ArgsBuf::from_slices(&[b"GET"]).with_context_of(buf.as_args());
        for args in [buf.as_args(), other.as_args()] {
            let args = Args::parse(args.bytes()).expect("built by ArgsBuf");
            assert_eq!((args.database(), args.is_resp2()), (15, true));
        }
        assert_eq!((buf.as_args().len(), buf.as_args().iter().len()), (3, 3));
    }

    #[test]
    fn a_buffer_is_set_anew() {
        let mut buf = ArgsBuf::from_slices(&[b"GET", b"k"]);
        let other: [&[u8]; 3] = [b"SET", b"", b"value"];
        buf.set(other.into_iter());
        assert_eq!(buf, ArgsBuf::from_slices(&other));
        buf.set([].into_iter());
        assert!(buf.as_args().is_empty());
        buf.push(b"PING");
        assert_eq!(buf, ArgsBuf::from_slices(&[b"PING"]));
    }

    #[test]
    fn every_cut_and_every_excess_is_refused() {
        let bytes = ArgsBuf::from_slices(&[b"SET", b"key", b"value"]).into_bytes();
        for end in 0..bytes.len() {
            assert!(Args::parse(&bytes[..end]).is_err(), "cut at {end}");
        }
        let mut longer = bytes.clone();
        longer.push(0);
        assert!(Args::parse(&longer).is_err());
        assert!(Args::parse(&[0; 4]).is_err(), "a command without a name");
        let mut declared = bytes;
        declared[4..8].copy_from_slice(&u32::MAX.to_le_bytes());
        assert!(Args::parse(&declared).is_err());
    }
}
