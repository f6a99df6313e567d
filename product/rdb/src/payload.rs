//! Reads the payloads of `DUMP` and `FUNCTION DUMP`, and writes their footer.
//!
//! | bytes | field |
//! |---|---|
//! | … | a type byte and a value; or per function library, the byte 245 and the code |
//! | 2 | version of the format, little-endian |
//! | 8 | CRC-64 of all preceding bytes, little-endian |
//!
//! Any client can send a payload with a right checksum, so the body is untrusted. Every replica
//! parses it as it applies a `RESTORE`, and all must come to the same result. The caller therefore
//! selects the grammar by the entry's feature level, with [`Payload::frozen`],
//! [`Payload::with_json`] and [`Payload::with_modules`].

use flotilla_module::ModuleType;

use crate::input::Input;
use crate::value::Parser;
use crate::{CHECKSUM, Dialect, Kind, Omission, Piece, Problem, opcode};

/// A payload whose checksum is right.
#[derive(Clone, Copy, Debug)]
pub struct Payload<'a> {
    /// The bytes before version and checksum.
    pub body: &'a [u8],
    /// The format version.
    pub version: u16,
    dialect: Dialect,
    /// The limit on a JSON document; `None` if documents are skipped.
    json_bytes_max: Option<usize>,
    module_types: &'static [&'static ModuleType],
}

impl<'a> Payload<'a> {
    /// Checks a payload; `None` if its checksum is wrong.
    pub fn open(bytes: &'a [u8]) -> Option<Self> {
        let (summed, sum) = bytes.split_last_chunk()?;
        let (body, version) = summed.split_last_chunk()?;
        let version = u16::from_le_bytes(*version);
        let is_whole = crc_fast::checksum(CHECKSUM, summed) == u64::from_le_bytes(*sum);
        is_whole.then_some(Self {
            body,
            version,
            dialect: Dialect::of(version),
            json_bytes_max: None,
            module_types: &[],
        })
    }

    /// Restricts the payload to a grammar that never changes, for replaying old logs: the types of
    /// Redis 5.0 to 7.4 without zipmaps and modules. `None` if the version is later.
    pub fn frozen(self) -> Option<Self> {
        /// The format version of Redis 7.4.
        const FROZEN_VERSION_MAX: u16 = 12;
        (self.version <= FROZEN_VERSION_MAX).then_some(Self { dialect: Dialect::Frozen, ..self })
    }

    /// Reads a JSON document as [`Reader::with_json`](crate::Reader::with_json) does.
    pub fn with_json(self) -> Self {
        self.with_json_within(flotilla_json::BYTES_MAX)
    }

    /// Like [`Payload::with_json`], but omits a document whose compact text exceeds `bytes_max`.
    pub fn with_json_within(self, bytes_max: usize) -> Self {
        Self { json_bytes_max: Some(bytes_max), ..self }
    }

    /// Reads a value of these types as [`Reader::with_modules`](crate::Reader::with_modules) does.
    pub fn with_modules(self, module_types: &'static [&'static ModuleType]) -> Self {
        Self { module_types, ..self }
    }

    /// Passes the value's pieces to `sink`, and returns its kind and the part that was skipped, if
    /// any. Bytes after the value are ignored. After an error, `sink` may have got some pieces. The
    /// error is [`Problem::TooLong`] if the value's strings exceed `budget` bytes.
    pub fn value(
        self,
        budget: usize,
        sink: &mut dyn FnMut(Piece<'_>),
    ) -> Result<(Kind, Option<Omission>), Problem> {
        let mut parser = Parser::new(Input::of_payload(self.body, budget), self.dialect);
        parser.json_bytes_max = self.json_bytes_max;
        parser.module_types = self.module_types;
        let mut read = || {
            let mut code = parser.input.byte()?;
            let mut metadata = None;
            if code == opcode::KEY_METADATA && self.dialect == Dialect::Redis {
                parser.skip_metadata()?;
                code = parser.input.byte()?;
                metadata = Some(Omission::Metadata);
            }
            Ok((parser.next_kind(code)?, parser.value(code, sink)?.or(metadata)))
        };
        read().map_err(|other| if parser.input.is_exhausted() { Problem::TooLong } else { other })
    }

    /// Reads the code of each function library, within `budget` bytes in all.
    pub fn functions(self, budget: usize) -> Result<Vec<Vec<u8>>, Problem> {
        let mut parser = Parser::new(Input::of_payload(self.body, budget), self.dialect);
        let mut codes = Vec::new();
        while let Ok(code) = parser.input.byte() {
            if code != opcode::FUNCTIONS {
                return Err(Problem::Type(code));
            }
            codes.push(parser.text()?.to_vec());
        }
        Ok(codes)
    }
}

/// Completes a payload with version and checksum.
pub fn append_footer(body: &mut Vec<u8>, version: u16) {
    body.extend_from_slice(&version.to_le_bytes());
    let sum = crc_fast::checksum(CHECKSUM, body);
    body.extend_from_slice(&sum.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_read(body: &[u8]) -> bool {
        Payload {
            body,
            version: 12,
            dialect: Dialect::Redis,
            json_bytes_max: None,
            module_types: &[],
        }
        .value(1 << 20, &mut |_| ())
        .is_ok()
    }

    /// Values that Redis servers of several versions have dumped.
    const VALUES: [&[u8]; 8] = [
        b"\x00\xc3\x0a(\x02aba\xe0\x1a\x01\x01ab",
        b"\x12\x01\x02\x10\x10\x00\x00\x00\x03\x00\x81x\x02\xc1,\x02\xdf\xfb\x02\xff",
        b"\x0b\x10\x04\x00\x00\x00\x02\x00\x00\x00\x01\x00\x00\x00p\x11\x01\x00",
        b"\x19\x00\xd8\xc3,\xbb\x03\x00\x00\x1d\x1d\x00\x00\x00\x06\x00\x81f\x02\x01\x01\xf4\
          \x00\xd8\xc3,\xbb\x03\x00\x00\x09\x81g\x02\x02\x01\x00\x01\xff",
        b"\x11\x14\x14\x00\x00\x00\x04\x00\x81a\x02\x831.5\x04\x81b\x02\x02\x01\xff",
        b"\x00\x01a",
        b"\x0d\x19\x19\x00\x00\x00\x12\x00\x00\x00\x04\x00\x00\x01f\x03\xfd\x02\x01g\x03\
          \x04text\xff",
        b"\x00\xc0\x0c",
    ];

    /// Payloads are untrusted: a damaged payload is rejected, or is read as another value.
    #[test]
    fn damaged_values_are_read_or_refused() {
        for value in VALUES {
            assert!(is_read(value), "{value:?}");
            for at in 0..value.len() {
                assert!(!is_read(&value[..at]), "{value:?} cut at {at}");
                for flipped in [1, 0x40, 0x80, 0xFF] {
                    let mut damaged = value.to_vec();
                    damaged[at] ^= flipped;
                    is_read(&damaged);
                }
            }
        }
    }

    #[test]
    fn the_strings_of_a_payload_share_a_budget() {
        let payload = Payload {
            body: b"\x01\x02\x02ab\x02cd",
            version: 9,
            dialect: Dialect::Frozen,
            json_bytes_max: None,
            module_types: &[],
        };
        assert!(payload.value(4, &mut |_| ()).is_ok());
        assert!(matches!(payload.value(3, &mut |_| ()), Err(Problem::TooLong)));
    }
}
