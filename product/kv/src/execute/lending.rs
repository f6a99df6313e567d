//! Values that a shard lends to the home of a call (P16).
//!
//! A script or command whose keys are in several shards runs in one of them, on copies of the other
//! shards' values. The lender gets `lend` joined to a `HOLD`, which locks the keys; a single read
//! takes no locks, and validates the values afterwards. The changed values return in the same
//! format.
//!
//! `FLOTILLA lend limit key [key ...]` replies with a dump of the keys' values. Only shards look
//! into a dump. It has one record for each key, with little-endian numbers:
//!
//! | bytes | field |
//! |---|---|
//! | 1 | the database |
//! | 8 | the expiry in Unix milliseconds, or 0 |
//! | 4 + n | the key |
//! | 4 + n | the value as `DUMP` writes it; empty if the key is absent |
//!
//! If the large values among the keys have more than `limit` bytes, the shard lends nothing. The
//! reply then has the size of each key's value, or 0 for a small one. The client's node chooses a
//! better home by these sizes.
//!
//! A dump has times of day, since the clocks of two shards may be ahead by different offsets.

use flotilla_resp::{Value as Reply, encode, parse_value};
use flotilla_shard::slot_of;

use super::{ELEMENT_BYTES, Failure, Lookup, ReadCall, check_work, reply_max};
use crate::args::{Args, ArgsBuf, Reader};
use crate::command::{Role, entry_of};
use crate::commands::generic::dump;
use crate::internal::Internal;
use crate::keyspace::{DATABASES, Entry, Keyspace};
use crate::limits::SMALL_VALUE_BYTES_MAX;
use crate::scope::{Scope, SlotSet};
use crate::state::ShardState;
use crate::transactions::number;

/// The index of the first key of `lend` and of `compute_ro`.
pub(crate) const KEYS_AT: usize = 3;

/// A shard's reply to [`request`].
#[derive(Debug, PartialEq, Eq)]
pub enum Loan {
    /// The values.
    Dump(Vec<u8>),
    /// The values are above the limit. Each key's size in bytes, or 0 if its value is small.
    TooLarge(Vec<u64>),
}

impl Loan {
    /// Decodes a reply; `None` for an error.
    pub fn read(reply: &[u8]) -> Option<Self> {
        let size = |it: &Reply| if let Reply::Integer(size) = it { *size as u64 } else { 0 };
        match parse_value(reply).ok()??.0 {
            Reply::Bulk(dump) => Some(Self::Dump(dump)),
            Reply::Array(sizes) => Some(Self::TooLarge(sizes.iter().map(size).collect())),
            _ => None,
        }
    }
}

/// Builds the request for the values of keys of one shard and database.
pub fn request<'a>(database: u8, limit: u64, keys: impl Iterator<Item = &'a [u8]>) -> ArgsBuf {
    with_keys(Internal::Lend.encode([limit.to_string().as_bytes()]), database, keys)
}

/// Builds `FLOTILLA compute_ro input key [key ...]`, which answers a read on lent values and on
/// these keys of the home. The input is the command and the dumps.
pub fn read_at_home<'a>(
    command: Args<'_>,
    dumps: &[u8],
    keys: impl Iterator<Item = &'a [u8]>,
) -> ArgsBuf {
    let input = ArgsBuf::from_slices(&[command.bytes(), dumps]);
    with_keys(Internal::ComputeReadOnly.encode([input.as_args().bytes()]), command.database(), keys)
}

fn with_keys<'a>(mut args: ArgsBuf, database: u8, keys: impl Iterator<Item = &'a [u8]>) -> ArgsBuf {
    keys.for_each(|key| args.push(key));
    args.set_database(database);
    args
}

/// One record of a dump.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LentValue<'a> {
    pub(crate) database: u8,
    pub(crate) key: &'a [u8],
    /// Unix milliseconds, or 0 for no expiry. A withheld value has its size here.
    pub(crate) expires_at_ms: u64,
    /// The value as `DUMP` writes it; empty if the key is absent, or its value is withheld.
    pub(crate) payload: &'a [u8],
}

impl<'a> LentValue<'a> {
    /// A record that has the size of its value in place of the expiry, and no payload. A shard
    /// sends such records only to an [exclusive call](crate::exclusive).
    pub(crate) fn withheld(key: &'a [u8], bytes: u64) -> Self {
        Self { database: 0, key, expires_at_ms: bytes, payload: &[] }
    }

    /// The size of the value, if this is a record of [`LentValue::withheld`].
    pub(crate) fn withheld_bytes(self) -> Option<u64> {
        (!self.exists() && self.expires_at_ms > 0).then_some(self.expires_at_ms)
    }

    /// Appends the record of a key to a dump.
    pub(crate) fn write_entry(
        call: &ReadCall<'_>,
        key: &[u8],
        entry: Option<Entry<'_>>,
        dump: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let payload =
            entry.map_or(Ok(Vec::new()), |entry| dump::payload_of(call, key, entry.value))?;
        let expires_at_ms = entry.and_then(|it| it.expires_at_ms).map_or(0, |at| call.wall_ms(at));
        LentValue { database: call.args.database(), key, expires_at_ms, payload: &payload }
            .write_to(dump);
        if dump.len() > reply_max() { Err(Failure::ReplyTooLong) } else { Ok(()) }
    }

    /// Whether the value exists, and no part of it expires.
    pub(crate) fn is_lasting(self) -> bool {
        self.exists() && self.expires_at_ms == 0 && !dump::has_expiring_fields(self.payload)
    }

    /// The command that gives the key this value.
    pub(crate) fn to_write(self) -> ArgsBuf {
        if !self.exists() {
            return ArgsBuf::from_slices(&[b"DEL", self.key]);
        }
        let at = self.expires_at_ms.to_string();
        let mut restore = ArgsBuf::from_slices(&[
            b"RESTORE",
            self.key,
            at.as_bytes(),
            self.payload,
            b"REPLACE",
            b"ABSTTL",
        ]);
        // The call may commit before the shard's leader knows the feature level of the type. Only a
        // quiet `RESTORE` takes a module's value whatever the level of its entry.
        if dump::is_module_dump(self.payload) {
            restore.set_quiet();
        }
        restore
    }

    /// The records of a dump, up to a malformed one.
    pub(crate) fn all(dump: &'a [u8]) -> impl Iterator<Item = Self> {
        let mut reader = Reader::new(dump);
        std::iter::from_fn(move || {
            let database = reader.u8("database").ok().filter(|it| *it < DATABASES)?;
            let expires_at_ms = reader.u64("expiry").ok()?;
            let mut text = || {
                let length = reader.u32("length").ok()?;
                reader.take(length as usize, "text").ok()
            };
            Some(Self { database, expires_at_ms, key: text()?, payload: text()? })
        })
    }

    pub(crate) fn write_to(self, out: &mut Vec<u8>) {
        out.push(self.database);
        out.extend_from_slice(&self.expires_at_ms.to_le_bytes());
        for text in [self.key, self.payload] {
            out.extend_from_slice(&(text.len() as u32).to_le_bytes());
            out.extend_from_slice(text);
        }
    }

    /// Whether the key has a value.
    pub(crate) fn exists(self) -> bool {
        !self.payload.is_empty()
    }

    /// Whether [`LentValue::store`] will accept the value.
    pub(crate) fn is_readable(self) -> bool {
        !self.exists() || dump::is_readable(self.payload)
    }

    /// Gives the key this value, without keyspace events. Returns false if `RESTORE` refuses the
    /// value, as malformed or at a limit.
    pub(crate) fn store(self, state: &mut ShardState, now_ms: u64) -> bool {
        let slot = slot_of(self.key);
        let keyspace = &mut state.keyspace;
        if !self.exists() {
            keyspace.remove(keyspace.table(slot, self.database), self.key, now_ms);
            // No command runs, so the readers of changes need their `DEL` from here.
            keyspace.feed_removal(keyspace.table(slot, self.database), self.key);
            return true;
        }
        let mut restore = self.to_write();
        restore.set_database(self.database);
        restore.set_quiet();
        // In the home, the key belongs to another shard.
        let scope = Scope { slot: Some(slot), now_ms, ttl_clock_ms: now_ms, owned: SlotSet::all() };
        let mut reply = Vec::new();
        state.write(&scope, restore.as_args(), &mut reply);
        reply == encode::OK
    }
}

/// `FLOTILLA lend limit key [key ...]`
pub(crate) fn lend(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    if let Some(sizes) = sizes_above_limit(call.keyspace, call.args, call.now_ms()) {
        encode::array_header(out, sizes.len());
        for size in sizes {
            encode::integer(out, size as i64);
        }
        return Ok(());
    }
    check_work(call.args.len())?;
    let mut dump = Vec::new();
    for key in call.args.iter().skip(KEYS_AT) {
        let entry = call.keyspace.find(call.table_of(key), key, call.now_ms());
        call.keyspace.note_use(call.table_of(key), key);
        LentValue::write_entry(call, key, entry, &mut dump)?;
    }
    encode::bulk(out, dump);
    Ok(())
}

/// Whether a command is a request that the shard answers with [`Loan::TooLarge`].
pub(crate) fn is_too_large(keyspace: &Keyspace, args: Args<'_>, now_ms: u64) -> bool {
    entry_of(args).is_some_and(|spec| spec.role == Role::Lend)
        && sizes_above_limit(keyspace, args, now_ms).is_some()
}

/// The size of the values that a command lends, apart from small ones; 0 for other commands.
pub(crate) fn lent_bytes(keyspace: &Keyspace, args: Args<'_>, now_ms: u64) -> u64 {
    if entry_of(args).is_none_or(|spec| spec.role != Role::Lend) {
        return 0;
    }
    let bytes = sizes(keyspace, args, now_ms).sum();
    if Some(bytes) > number(args, 2) { 0 } else { bytes }
}

/// The sizes for [`Loan::TooLarge`]; `None` if the shard lends the values.
fn sizes_above_limit(keyspace: &Keyspace, lend: Args<'_>, now_ms: u64) -> Option<Vec<u64>> {
    let sizes = sizes(keyspace, lend, now_ms);
    (sizes.clone().sum::<u64>() > number(lend, 2)?).then(|| sizes.collect())
}

/// The size of each value that a loan names; 0 for a small one.
fn sizes(keyspace: &Keyspace, lend: Args<'_>, now_ms: u64) -> impl Iterator<Item = u64> + Clone {
    lend.iter().skip(KEYS_AT).map(move |key| {
        let entry = keyspace.find(keyspace.table(slot_of(key), lend.database()), key, now_ms);
        entry.map(|it| it.value.bytes()).filter(|it| *it > SMALL_VALUE_BYTES_MAX).unwrap_or(0)
    })
}

/// `FLOTILLA compute_ro input key [key ...]`: reads in a temporary keyspace, which shares the large
/// collections of this shard.
pub(crate) fn compute_read_only(call: &ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    const MALFORMED: Failure = Failure::NotExecutableHere;
    let input = Args::parse(call.arg(2)).map_err(|_| MALFORMED)?;
    let command = input.get(0).and_then(|it| Args::parse(it).ok()).ok_or(MALFORMED)?;
    let dumps = input.get(1).ok_or(MALFORMED)?;
    check_work(dumps.len() / ELEMENT_BYTES)?;
    let mut state = call.empty_state();
    for value in LentValue::all(dumps) {
        // The lender has found the key alive. So the value is stored without its expiry, which
        // could have passed by this shard's clock.
        if !(LentValue { expires_at_ms: 0, ..value }).store(&mut state, call.now_ms()) {
            return Err(Failure::TooMuchWork);
        }
    }
    for key in call.args.iter().skip(KEYS_AT) {
        if let Some(entry) = call.entry(key) {
            let at = state.keyspace.table(slot_of(key), command.database());
            state.keyspace.set_value(at, key, entry.value, entry.expires_at_ms);
        }
    }
    let first = entry_of(command).and_then(|spec| spec.keys(command).ok()?.next());
    let slot = first.map(|(_, key)| slot_of(key));
    let scope = Scope { slot, owned: SlotSet::all(), ..*call.scope };
    state.view().admit_and_read(&scope, command, out)
}

impl ReadCall<'_> {
    /// A temporary state with this shard's seed, level and clock.
    pub(crate) fn empty_state(&self) -> ShardState {
        let mut state = ShardState::new(self.keyspace.hash_seed());
        state.set_level(self.level());
        state.keyspace.ahead_ms = self.keyspace.ahead_ms;
        state
    }
}
