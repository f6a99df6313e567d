//! A snapshot key with a value of any type, and the forms in which another server takes it: the RDB
//! format, a payload for `RESTORE`, or plain commands.
//!
//! [`Audit`](super::Audit) passes such items to backups and exports, and only for keys that had not
//! expired at the snapshot's last entry.
//!
//! A shard stores times on the *shard's clock*. That clock keeps running when wall clocks are set
//! back, and is then ahead of Unix time by an *offset*, which is never negative. Another server
//! knows nothing of that offset, so every time that leaves this file is a Unix time. The audit has
//! converted the key's own expiry already. The methods here convert the times within the value,
//! such as the expiries of hash fields.
//!
//! A hash may still store fields that have expired. `serialize` and `dump` omit those fields.
//! `commands` writes them with their past expiry times, so the server that runs the commands
//! removes them. `bytes` and the digests cover them too.

use flotilla_rdb::{Key, append_footer};
use flotilla_shard::Slot;

use super::SnapshotKey;
use crate::hashing::KeyHasher;
use crate::values::serialize::{Loss, Serializer, Server};
use crate::values::stream::stream_of;
use crate::values::{Hash, Value, hash};

/// A key in a snapshot with its value.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotItem<'a> {
    pub(crate) key: SnapshotKey<'a>,
    pub(crate) value: Value<'a>,
    pub(super) database: u8,
    pub(super) key_digest: u64,
    /// The offset of the shard's clock, in milliseconds.
    pub(super) ahead_ms: u64,
    /// The shard's clock at the snapshot's last entry, which decides which fields have expired.
    pub(super) now_ms: u64,
    pub(super) hasher: &'a KeyHasher,
}

impl<'a> SnapshotItem<'a> {
    /// The key's slot.
    pub fn slot(&self) -> Slot {
        self.key.slot
    }

    /// The key.
    pub fn key(&self) -> &'a [u8] {
        self.key.key
    }

    /// The key's database.
    pub fn database(&self) -> u8 {
        self.database
    }

    /// When the key expires, in Unix milliseconds; `None` if never.
    pub fn expires_at_ms(&self) -> Option<u64> {
        self.key.expires_at_ms
    }

    /// The earliest expiry of a hash's fields, in Unix milliseconds; `None` if no field has one.
    /// The time is in the past if an expired field is still stored.
    pub fn first_field_expires_at_ms(&self) -> Option<u64> {
        hash::first_expiry_ms(self.value).map(|at_ms| at_ms.saturating_sub(self.ahead_ms))
    }

    /// The time at which a hash loses its last field, in Unix milliseconds; `None` if a field has
    /// no expiry, or the value is no hash.
    pub fn last_field_expires_at_ms(&self) -> Option<u64> {
        let mut latest_ms = None;
        hash::each_expiry(self.value, &mut |at_ms, _| {
            latest_ms = Some(at_ms);
            true
        });
        let latest_ms = latest_ms?;
        let remaining = Hash::of(self.hasher, self.value, latest_ms)?.len();
        (remaining == 0).then_some(latest_ms.saturating_sub(self.ahead_ms))
    }

    /// The value's type, as `TYPE` names it.
    pub fn kind(&self) -> &'static str {
        self.value.type_name()
    }

    /// Bytes of key and value, as [`KeySums`](super::KeySums) adds them up.
    pub fn bytes(&self) -> u64 {
        self.key.key.len() as u64 + self.value.bytes()
    }

    /// The key's contribution to the digest of [`KeySums`](super::KeySums): a hash of the key's
    /// table number, name, value and expiry, under the cluster's hash seed.
    pub fn key_digest(&self) -> u64 {
        self.key_digest
    }

    /// The result of `FLOTILLA DIGEST` for this key: a hash of the value alone, equal in all
    /// clusters. The hash ignores the times within the value, so none needs a conversion.
    pub fn contents_digest(&self) -> u64 {
        self.value.contents_digest()
    }

    /// Appends the type and the value in the format of `server`, and returns what that format can't
    /// hold. Returns `None` for a hash whose fields have all expired.
    pub fn serialize(&self, server: Server, out: &mut Vec<u8>) -> Option<Vec<Loss>> {
        self.write(server, true, out).map(|(_, losses)| losses)
    }

    /// Returns the key's description for an RDB file (database, name, kind and expiry), and the
    /// whole value as a payload for `RESTORE`. Returns `None` for a hash whose fields have all
    /// expired.
    pub fn dump(&self) -> Option<(Key, Vec<u8>)> {
        // The capacity is only an estimate, with 32 bytes for the type, lengths and footer.
        let mut payload = Vec::with_capacity(self.value.bytes() as usize + 32);
        // The format of Redis 8 has field expiries and the latest stream types. Without `guards`
        // that format holds every value, so the ignored list of losses is empty.
        let (version, _) = self.write(Server::Redis8, false, &mut payload)?;
        append_footer(&mut payload, version);
        let database = self.database.into();
        let name = self.key().into();
        let kind = self.value.redis_kind();
        Some((Key { database, name, kind, expires_at_ms: self.expires_at_ms() }, payload))
    }

    /// Appends the value, and returns the RDB version that it needs and its losses; `None` for a
    /// hash whose fields have all expired.
    ///
    /// Servers disagree on the form of a stream's text of two particular lengths (see `Server`).
    /// With `guards`, a stream with such a text gets the type of Redis 8.8, so that an older server
    /// refuses the stream and does not misread it. If `server` lacks that type, the text counts as
    /// a loss.
    fn write(&self, server: Server, guards: bool, out: &mut Vec<u8>) -> Option<(u16, Vec<Loss>)> {
        if Hash::of(self.hasher, self.value, self.now_ms).is_some_and(|hash| hash.len() == 0) {
            return None;
        }
        let wall_ms = |at_ms: u64| at_ms.saturating_sub(self.ahead_ms);
        let mut serializer = Serializer::unlimited(server, self.hasher, self.now_ms, &wall_ms);
        serializer.guards_lengths = guards;
        let version = serializer.write(self.key(), self.value, out).expect("there is no limit");
        Some((version, serializer.losses))
    }

    /// Passes to `emit` the commands that create this key with its value, without its expiry. The
    /// key must not exist yet; each command after the first adds to the value. Unlike
    /// [`Self::dump`], the commands omit a stream's idle times and deleted pending entries.
    pub fn commands(&self, emit: &mut dyn FnMut(&[&[u8]])) {
        let key = self.key.key;
        let value = self.value;
        let wall_ms = |at_ms: u64| at_ms.saturating_sub(self.ahead_ms);
        if let Some(stream) = stream_of(value) {
            return stream.commands(key, wall_ms, emit);
        }
        value.adding_commands(key, emit);
        for (at_ms, field) in hash::expiries(value) {
            let at_ms = wall_ms(at_ms).to_string();
            emit(&[b"HPEXPIREAT", key, at_ms.as_bytes(), b"FIELDS", b"1", &field]);
        }
    }
}
