//! Serializes a value in the format of Redis, for `DUMP` and for RDB files.
//!
//! A value becomes its type's byte and its content. The caller adds the key and its expiry, or the
//! footer of a `DUMP`. The crate `flotilla-rdb` has the basic encodings, and the parser.
//! `serialize/stream.rs` writes streams.
//!
//! The serializer chooses an old and plain type wherever that loses nothing, so that many servers
//! can read the result. If the target [`Server`] has no type for some property of the value, the
//! serializer leaves the property out, and adds a [`Loss`].
//!
//! Expired hash fields are left out, and times are converted from the shard's clock to the time of
//! day. `DUMP` may run in the log, so the bytes must be the same on all replicas.

mod stream;

use flotilla_rdb::VALKEY_VERSION;
use flotilla_rdb::write::{self, Type};

use super::json::json_of;
use super::stream::stream_of;
use super::{Element, Hash, Kind, Set, SortedSet, Value, list};
use crate::hashing::KeyHasher;

/// The format version of Redis 5.0, which has all plain types.
const VERSION: u16 = 9;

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
    /// The most bytes of the output. Strings and packed JSON documents are not checked.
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

    /// Appends type and value; returns the format version that the type requires. After an error,
    /// `out` may have a part of the value.
    pub(crate) fn write(&mut self, value: Value<'_>, out: &mut Vec<u8>) -> Result<u16, Excess> {
        const OPENS: &str = "a value opens as its own kind";
        let kind = match value {
            Value::String(text) => {
                out.push(Type::String as u8);
                write::text(text, out);
                return Ok(VERSION);
            }
            Value::Packed(kind, _) => kind,
            Value::Large(large) => large.kind(),
        };
        match kind {
            Kind::List => {
                let list = list::rows_of(value).expect(OPENS);
                out.push(Type::List as u8);
                self.each(list.len(), list.entries(0), out, |(_, [it]), out| element(it, out))?;
            }
            Kind::Set => {
                let set = Set::of(self.hasher, value).expect(OPENS).rows();
                out.push(Type::Set as u8);
                self.each(set.len(), set.entries(0), out, |(_, [it]), out| element(it, out))?;
            }
            Kind::SortedSet => {
                let set = SortedSet::of(self.hasher, value).expect(OPENS);
                out.push(Type::SortedSet as u8);
                self.each(set.len(), set.entries(0), out, |(score, member), out| {
                    write::text(member, out);
                    out.extend_from_slice(&score.to_le_bytes());
                })?;
            }
            Kind::Hash | Kind::ExpiringHash => {
                return self.hash(Hash::of(self.hasher, value, self.now_ms).expect(OPENS), out);
            }
            Kind::Json => {
                let document = json_of(value).expect(OPENS);
                if matches!(value, Value::Large(_)) && document.text_len() > self.bytes_max {
                    return Err(Excess::Bytes);
                }
                write::json(&document.root().text(), out);
            }
            Kind::Stream => return self.stream(stream_of(value).expect(OPENS), out),
        }
        Ok(VERSION)
    }

    /// Writes a hash. Redis and Valkey have different types for a hash with expiring fields.
    fn hash(&mut self, hash: Hash<'_>, out: &mut Vec<u8>) -> Result<u16, Excess> {
        // The search for the earliest expiry visits all fields, which a first try on the event loop
        // must not do.
        self.check_count(hash.len())?;
        let expiry = |field: Element<'_>| hash.expires_at_ms(field.text(&mut [0; 20]));
        let pair = |[field, value]: [Element<'_>; 2], out: &mut Vec<u8>| {
            element(field, out);
            element(value, out);
        };
        let first_ms = hash.entries().filter_map(|[field, _]| expiry(field)).min();
        match (first_ms, self.server) {
            (None, _) | (_, Server::Redis7) => {
                self.losses.extend(first_ms.map(|_| Loss::FieldExpiry));
                out.push(Type::Hash as u8);
                self.each(hash.len(), hash.entries(), out, pair)?;
                return Ok(VERSION);
            }
            (Some(first_ms), Server::Redis74 | Server::Redis8 | Server::Redis88) => {
                out.push(Type::ExpiringHash as u8);
                out.extend_from_slice(&(self.wall_ms)(first_ms).to_le_bytes());
                self.each(hash.len(), hash.entries(), out, |entry, out| {
                    // Redis stores a time relative to the earliest one, plus 1, since 0 means no
                    // expiry.
                    write::length(expiry(entry[0]).map_or(0, |at_ms| at_ms - first_ms + 1), out);
                    pair(entry, out);
                })?;
                return Ok(Loss::FieldExpiry.version());
            }
            (Some(_), Server::Valkey90 | Server::Valkey9) => {
                out.push(Type::ValkeyExpiringHash as u8);
                self.each(hash.len(), hash.entries(), out, |entry, out| {
                    pair(entry, out);
                    // Valkey stores -1 for no expiry.
                    let at_ms = expiry(entry[0]).map_or(u64::MAX, self.wall_ms);
                    out.extend_from_slice(&at_ms.to_le_bytes());
                })?;
            }
        }
        Ok(self.server.version())
    }

    /// Fails if a collection has too many entries.
    fn check_count(&self, count: usize) -> Result<(), Excess> {
        if count > self.elements_max { Err(Excess::Elements) } else { Ok(()) }
    }

    /// Writes a count, and then the entries, as long as they are within the limits.
    fn each<E>(
        &self,
        count: usize,
        entries: impl Iterator<Item = E>,
        out: &mut Vec<u8>,
        write: impl Fn(E, &mut Vec<u8>),
    ) -> Result<(), Excess> {
        self.check_count(count)?;
        write::length(count as u64, out);
        for entry in entries {
            write(entry, out);
            if out.len() > self.bytes_max {
                return Err(Excess::Bytes);
            }
        }
        Ok(())
    }
}

fn element(element: Element<'_>, out: &mut Vec<u8>) {
    write::text(element.text(&mut [0; 20]), out);
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::values::hash::HashEdit;
    use crate::values::{Collection as _, Form, packed};

    #[test]
    fn hash_above_the_limit_is_refused_before_its_earliest_expiry_is_known() {
        let hasher = KeyHasher::new(1);
        let mut hash = HashEdit::open(&hasher, Form::Packed(packed::empty(Kind::Hash)));
        for field in [b"a", b"b"] {
            hash.put([field, b"value"]);
            hash.expire(field, 100);
        }
        let attempt = |elements_max| {
            let has_seen_expiry = Cell::new(false);
            let wall_ms = |at_ms| {
                has_seen_expiry.set(true);
                at_ms
            };
            let unlimited = Serializer::unlimited(Server::Redis8, &hasher, 0, &wall_ms);
            let mut serializer = Serializer { elements_max, ..unlimited };
            (serializer.hash(hash.view(0), &mut Vec::new()).is_ok(), has_seen_expiry.get())
        };
        assert_eq!(attempt(2), (true, true));
        assert_eq!(attempt(1), (false, false));
    }
}
