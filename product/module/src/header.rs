//! The header of a value, as snapshots store it and digests cover it.
//!
//! | field | bytes |
//! |---|---|
//! | a number | 8, little-endian |
//! | a double | its bits as a number |
//! | a string | its length as a number, and its bytes |

use crate::Invalid;
use crate::digest::{WORD_BYTES, chain, of_words};

/// Hashes the fields of a header, and may also store them.
#[derive(Debug)]
pub struct HeaderWriter<'a> {
    out: Option<&'a mut Vec<u8>>,
    written_bytes: usize,
    digest: u64,
}

impl<'a> HeaderWriter<'a> {
    /// A writer that only hashes.
    #[inline]
    pub fn hashing() -> Self {
        Self { out: None, written_bytes: 0, digest: 0 }
    }

    /// A writer that appends to `out`.
    pub fn appending(out: &'a mut Vec<u8>) -> Self {
        Self { out: Some(out), ..Self::hashing() }
    }

    /// Writes a number.
    #[inline]
    pub fn number(&mut self, number: u64) {
        self.hash(number);
        self.append(&number.to_le_bytes());
    }

    /// Writes a double.
    #[inline]
    pub fn double(&mut self, double: f64) {
        self.number(double.to_bits());
    }

    /// Writes a string.
    #[inline]
    pub fn string(&mut self, string: &[u8]) {
        self.number(string.len() as u64);
        self.hash(of_words(0, 0, string));
        self.append(string);
    }

    /// The hash of the fields so far.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    pub(crate) fn written_bytes(&self) -> usize {
        self.written_bytes
    }

    /// Adds a term to the digest. The processor computes the terms of a sum side by side, which it
    /// could not do for a chain.
    #[inline]
    fn hash(&mut self, word: u64) {
        let place = chain(0, self.written_bytes as u64);
        self.digest = self.digest.wrapping_add(chain(place, word));
    }

    #[inline]
    fn append(&mut self, bytes: &[u8]) {
        self.written_bytes += bytes.len();
        if let Some(out) = &mut self.out {
            out.extend_from_slice(bytes);
        }
    }
}

/// Reads the fields that a [`HeaderWriter`] has stored.
#[derive(Debug)]
pub struct HeaderReader<'a> {
    rest: &'a [u8],
}

impl<'a> HeaderReader<'a> {
    /// Begins at the first field.
    pub fn new(header: &'a [u8]) -> Self {
        Self { rest: header }
    }

    /// Reads a number.
    pub fn number(&mut self) -> Result<u64, Invalid> {
        let (number, rest) = self.rest.split_first_chunk::<WORD_BYTES>().ok_or(Invalid)?;
        self.rest = rest;
        Ok(u64::from_le_bytes(*number))
    }

    /// Reads a double.
    pub fn double(&mut self) -> Result<f64, Invalid> {
        self.number().map(f64::from_bits)
    }

    /// Reads a string.
    pub fn string(&mut self) -> Result<&'a [u8], Invalid> {
        let len = self.number()? as usize;
        self.rest.split_off(..len).ok_or(Invalid)
    }

    /// Whether all fields are read.
    pub fn is_at_end(&self) -> bool {
        self.rest.is_empty()
    }
}
