//! Serializes a value in the format of Redis, for `DUMP` and for RDB files.
//!
//! A value becomes its type's byte and its content. The caller adds the key and its expiry, or the
//! footer of a `DUMP`. The crate `flotilla-rdb` has the basic encodings, and the parser.
//! This file writes the head of a value, and `serialize/entries.rs` the entries, in slices if the
//! caller wants that. `serialize/stream.rs` writes streams.
//!
//! The serializer chooses an old and plain type wherever that loses nothing, so that many servers
//! can read the result. If the target [`Server`] has no type for some property of the value, the
//! serializer leaves the property out, and adds a [`Loss`].
//!
//! Expired hash fields are left out, and times are converted from the shard's clock to the time of
//! day. `DUMP` may run in the log, so the bytes must be the same on all replicas.

mod entries;
mod stream;

use flotilla_rdb::VALKEY_VERSION;
use flotilla_rdb::write::{self, Type};

use super::json::json_of;
use super::stream::stream_of;
use super::{Hash, Kind, Set, SortedSet, StringView, Value, list, module_of};
use crate::hashing::KeyHasher;

pub(crate) use entries::Remainder;

const OPENS: &str = "a value opens as its own kind";

/// The format version of Redis 5.0, which has all plain types.
pub(super) const VERSION: u16 = 9;

/// The oldest server that must read a serialized value.
///
/// Redis 8.8 and Valkey 9.1 store a stream's text of 16,378 or 2,097,146 bytes in another form than
/// their predecessors. No server reads both forms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    /// Redis 7.0, and later versions of Redis and of Valkey; such texts have the older form.
    Redis7,
    /// Redis 7.4 and 8. A stream that has used a later feature needs the version with that feature,
    /// and such a text needs 8.8.
    Redis8,
    /// Valkey 9; such a text needs 9.1.
    Valkey9,
    /// Redis 7.4 and 8; such texts have the older form.
    Redis74,
    /// Valkey 9; such texts have the older form.
    Valkey90,
    /// Redis 8.8, whose format holds every value. Each value still gets its oldest type.
    Redis88,
}

impl Server {
    /// The format version of a file for this server.
    pub fn version(self) -> u16 {
        match self {
            Self::Redis7 => 10,
            Self::Redis74 | Self::Redis8 => 12,
            Self::Redis88 => 14,
            Self::Valkey90 | Self::Valkey9 => VALKEY_VERSION,
        }
    }

    /// Whether a stream's text of one of the disputed lengths gets the older form.
    fn pads_lengths(self) -> bool {
        matches!(self, Self::Redis7 | Self::Redis74 | Self::Valkey90)
    }
}

/// A property of a value that the server's format can't hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The expiry times of a hash's fields.
    FieldExpiry,
    /// The times at which the consumers of a stream last received entries.
    ActiveTimes,
    /// The stream has a text at which some versions of the server crash.
    Portability,
    /// The records, limits and counters of `XADD IDMP`.
    Producers,
    /// The state of entries that `XNACK` has released: they become pending for an extra consumer.
    Releases,
}

impl Loss {
    /// All losses, in the order of their [versions](Loss::version).
    pub const ALL: [Self; 5] =
        [Self::ActiveTimes, Self::FieldExpiry, Self::Producers, Self::Releases, Self::Portability];

    /// The loss with this [description](Loss::description).
    pub fn described(description: &[u8]) -> Option<Self> {
        Self::ALL.into_iter().find(|loss| loss.description().as_bytes() == description)
    }

    /// The oldest format version of Redis that avoids the loss.
    pub fn version(self) -> u16 {
        match self {
            Self::ActiveTimes => 11,
            Self::FieldExpiry => 12,
            Self::Producers => 13,
            Self::Releases | Self::Portability => 14,
        }
    }

    /// Whether commands give other results after the loss. The other losses concern a statistic,
    /// and the choice of servers.
    pub fn changes_data(self) -> bool {
        matches!(self, Self::FieldExpiry | Self::Producers | Self::Releases)
    }
}

/// The limit that a value has exceeded.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Excess {
    Elements,
    Bytes,
}

/// The settings for serializing a value.
pub(crate) struct Serializer<'a> {
    pub(crate) server: Server,
    /// Whether a stream may have a type of Redis 8.6 or 8.8.
    pub(crate) has_latest_streams: bool,
    /// Whether a text in the newer form gives its stream the type of Redis 8.8, which older servers
    /// refuse. Where that type is not allowed, the text counts as a [`Loss::Portability`].
    pub(crate) guards_lengths: bool,
    pub(crate) hasher: &'a KeyHasher,
    /// The shard's clock, which decides which fields have expired.
    pub(crate) now_ms: u64,
    /// Converts the shard's clock to wall-clock time.
    pub(crate) wall_ms: &'a dyn Fn(u64) -> u64,
    /// The most entries of a collection.
    pub(crate) elements_max: usize,
    /// The most bytes of the output. Flat strings and packed JSON documents are not checked.
    pub(crate) bytes_max: usize,
    /// The properties that the written values have lost. The caller takes them.
    pub(crate) losses: Vec<Loss>,
}

impl<'a> Serializer<'a> {
    /// Creates a serializer without limits.
    pub(crate) fn unlimited(
        server: Server,
        hasher: &'a KeyHasher,
        now_ms: u64,
        wall_ms: &'a dyn Fn(u64) -> u64,
    ) -> Self {
        let elements_max = usize::MAX;
        let bytes_max = usize::MAX;
        let has_latest_streams = matches!(server, Server::Redis8 | Server::Redis88);
        let losses = Vec::new();
        Self {
            server,
            has_latest_streams,
            guards_lengths: false,
            hasher,
            now_ms,
            wall_ms,
            elements_max,
            bytes_max,
            losses,
        }
    }

    /// Appends the type and the value of a key; returns the format version that the type requires.
    /// After an error, `out` may have a part of the value.
    pub(crate) fn write(
        &mut self,
        key: &[u8],
        value: Value<'_>,
        out: &mut Vec<u8>,
    ) -> Result<u16, Excess> {
        let (version, mut remainder) = self.begin(value, usize::MAX, out)?;
        // `begin` has checked the length of a text or a stream.
        let limit = match value.kind() {
            None | Some(Kind::LongString | Kind::Json | Kind::Stream) => usize::MAX,
            Some(_) => self.bytes_max,
        };
        if self.resume(key, value, &mut remainder, limit, out) {
            Ok(version)
        } else {
            Err(Excess::Bytes)
        }
    }

    /// Appends the type and the head of a value, and notes its losses. Returns the format version
    /// that the type requires, and the remainder for [`Serializer::resume`].
    ///
    /// Only the head of a stream takes a pass over the entries. That pass also writes them, until
    /// `out` has `limit` bytes.
    pub(crate) fn begin(
        &mut self,
        value: Value<'_>,
        limit: usize,
        out: &mut Vec<u8>,
    ) -> Result<(u16, Remainder), Excess> {
        let mut remainder = Remainder::default();
        let mut version = VERSION;
        match value.kind() {
            None | Some(Kind::LongString) => {
                let len = StringView::of(value).expect(OPENS).len();
                self.check_pieces(value, len)?;
                out.push(Type::String as u8);
                write::length(len as u64, out);
            }
            Some(Kind::Json) => {
                let len = json_of(value).expect(OPENS).text_len();
                self.check_pieces(value, len)?;
                write::json_head(len, out);
                write::module_end(&mut remainder.tail);
            }
            Some(Kind::Module) => {
                self.check_pieces(value, value.bytes() as usize)?;
                write::module_head(module_of(value).expect(OPENS).module_type(), out);
                write::module_end(&mut remainder.tail);
            }
            Some(Kind::List) => {
                out.push(Type::List as u8);
                self.count(list::rows_of(value).expect(OPENS).len(), out)?;
            }
            Some(Kind::Set) => {
                out.push(Type::Set as u8);
                self.count(Set::of(self.hasher, value).expect(OPENS).len(), out)?;
            }
            Some(Kind::SortedSet) => {
                out.push(Type::SortedSet as u8);
                self.count(SortedSet::of(self.hasher, value).expect(OPENS).len(), out)?;
            }
            Some(Kind::Hash | Kind::ExpiringHash) => {
                let hash = Hash::of(self.hasher, value, self.now_ms).expect(OPENS);
                version = self.hash_type(hash, out);
                self.count(hash.len(), out)?;
            }
            Some(Kind::Stream) => return self.stream(stream_of(value).expect(OPENS), limit, out),
        }
        Ok((version, remainder))
    }

    /// Writes the type of a hash, and returns the version that it requires. Redis and Valkey have
    /// different types for a hash with expiring fields.
    fn hash_type(&mut self, hash: Hash<'_>, out: &mut Vec<u8>) -> u16 {
        let first_ms = hash.first_expiry_ms();
        match (first_ms, self.server) {
            (None, _) | (_, Server::Redis7) => {
                self.losses.extend(first_ms.map(|_| Loss::FieldExpiry));
                out.push(Type::Hash as u8);
                VERSION
            }
            (Some(first_ms), Server::Redis74 | Server::Redis8 | Server::Redis88) => {
                out.push(Type::ExpiringHash as u8);
                out.extend_from_slice(&(self.wall_ms)(first_ms).to_le_bytes());
                Loss::FieldExpiry.version()
            }
            (Some(_), Server::Valkey90 | Server::Valkey9) => {
                out.push(Type::ValkeyExpiringHash as u8);
                self.server.version()
            }
        }
    }

    /// Fails if a value of this length is in pieces, and too long.
    fn check_pieces(&self, value: Value<'_>, len: usize) -> Result<(), Excess> {
        let is_in_pieces = matches!(value, Value::Large(_));
        if is_in_pieces && len > self.bytes_max { Err(Excess::Bytes) } else { Ok(()) }
    }

    /// Writes the number of a collection's entries, unless they are too many.
    fn count(&self, count: usize, out: &mut Vec<u8>) -> Result<(), Excess> {
        if count > self.elements_max {
            return Err(Excess::Elements);
        }
        write::length(count as u64, out);
        Ok(())
    }
}
