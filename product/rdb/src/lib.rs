//! The files of Redis 5 to 8 and Valkey 7 to 9: RDB snapshots, the payloads of `DUMP`, and
//! append-only files.
//!
//! - [`Reader`] streams a snapshot, and [`Payload`] reads the output of `DUMP`. Both use one
//!   parser, which passes a value to the caller in [`Piece`]s, whatever the value's encoding.
//! - [`Writer`] makes a snapshot from serialized values, and [`write`](mod@write) has the parts of
//!   a value.
//! - [`aof`] reads commands and manifests.
//!
//! The crate opens no files, and knows neither commands nor a keyspace. The tools use it for
//! imports and exports. Every replica also uses it for `RESTORE`, as it applies a log entry. So a
//! payload that was accepted or refused at a feature level must stay so; see [`Payload::frozen`].
//!
//! # Invariants
//! - No input causes a panic. Buffers grow with the bytes that arrive, never with a declared
//!   length.
//! - A reader holds one string, listpack or stream node at a time, and skips a string above
//!   [`TEXT_BYTES_MAX`]. A consumer group also takes 40 bytes per pending entry.
//! - A reader accepts any version number, and rejects a value by its type.
//!
//! # Types
//!
//! | type | value | first written by |
//! |---|---|---|
//! | 0 to 5 | string, list, set, sorted set with text scores, hash, sorted set | Redis 4 or earlier |
//! | 7 | a module's value, which the reader skips, except [JSON](Reader::with_json) and [known types](Reader::with_modules) | Redis 4 |
//! | 9 to 14 | zipmap, ziplists, intset, quicklist of ziplists | Redis 4 or earlier |
//! | 15, 19, 21, 26, 27 | stream | Redis 5.0, 7.0, 7.2, 8.6, 8.8 |
//! | 16 to 18, 20 | hash, sorted set, quicklist and set in listpacks | Redis 7.0, 7.2 |
//! | 22 | hash with expiring fields | Valkey 9 |
//! | 24, 25 | hash with expiring fields | Redis 7.4 |
//! | 28 | array, which the reader skips | Redis 8.8 |
//! | 29 to 36; in Valkey 23, 24 | those of `newer.rs`, only in files | Redis 8.10, Valkey 9.2 |

pub mod aof;
pub mod write;

mod compact;
mod error;
mod file;
mod input;
mod json;
mod module_data;
mod module_value;
mod newer;
mod payload;
mod piece;
mod stream;
mod value;

pub use compact::Element;
pub use error::{Error, Problem, shown};
pub use file::{INDEXES_PROPERTY, Key, Reader, Record, Writer, is_snapshot};
pub use input::TEXT_BYTES_MAX;
pub use json::JSON_TYPE;
pub use module_data::ModuleContents;
pub use payload::{Payload, append_footer};
pub use piece::{Delivery, Kind, Omission, Piece, StreamHead, StreamId};

/// The first format version of Valkey's own. Earlier versions of Valkey write the format of Redis.
pub const VALKEY_VERSION: u16 = 80;

/// The meaning of the types and opcodes on which servers disagree.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Dialect {
    Redis,
    Valkey,
    /// See [`Payload::frozen`].
    Frozen,
}

impl Dialect {
    fn of(version: u16) -> Self {
        if version >= VALKEY_VERSION { Self::Valkey } else { Self::Redis }
    }
}

/// The bytes that begin the records other than keys.
mod opcode {
    /// The bytes below this one are types.
    pub(crate) const FIRST: u8 = 240;
    /// In Redis, the next key must not be evicted.
    pub(crate) const BLESSING: u8 = 241;
    /// In Redis, the field names of hashes. In Valkey, a command.
    pub(crate) const TEMPLATE: u8 = 242;
    /// In Redis, the metadata that modules attach to a key. In Valkey, a slot import.
    pub(crate) const KEY_METADATA: u8 = 243;
    pub(crate) const SLOT_SIZES: u8 = 244;
    pub(crate) const FUNCTIONS: u8 = 245;
    pub(crate) const MODULE_DATA: u8 = 247;
    pub(crate) const IDLE_TIME: u8 = 248;
    pub(crate) const FREQUENCY: u8 = 249;
    /// A name and a value that describe the file, Redis's `AUX`.
    pub(crate) const PROPERTY: u8 = 250;
    pub(crate) const TABLE_SIZES: u8 = 251;
    pub(crate) const EXPIRY_MS: u8 = 252;
    pub(crate) const EXPIRY_SECONDS: u8 = 253;
    pub(crate) const DATABASE: u8 = 254;
    pub(crate) const END: u8 = 255;
}

const CHECKSUM: crc_fast::CrcAlgorithm = crc_fast::CrcAlgorithm::Crc64Redis;
