//! Runs commands on one node while their transaction locks all data shards (P16).
//!
//! The node's temporary keyspace gets each value when a command first names its key. A large value
//! stays in its shard, which tries the commands on a copy (`shipping`), also under a new name
//! (`renaming`). Commands on all keys merge the shards' replies with the call's own changes
//! (`listings`). The result is a list of ordinary writes, which the transaction commits.
//!
//! Invariants: a command runs only on keys whose true value the temporary keyspace has; a changed
//! value stays there until its write is listed; no stand-in is ever written to a shard.

mod listings;
pub(crate) mod reads;
mod renaming;
mod shipping;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use flotilla_resp::encode;
use flotilla_shard::{ShardId, SlotMap, slot_of};

use self::reads::LockedRead;
use self::shipping::Large;
use crate::args::{Args, ArgsBuf};
use crate::command::{Role, Spec, entry_of};
use crate::execute::home_call::TOO_MUCH;
use crate::execute::lending::{self, LentValue, Loan};
use crate::keyspace::DATABASES;
use crate::limits::MAX_REPLY_BYTES;
use crate::rare::Limit;
use crate::scope::{Scope, SlotSet};
use crate::scripts::{key_in_other_database, pattern_keys};
use crate::state::ShardState;
use crate::transactions::TransactionId;

/// A larger value stays in its shard, as long as the commands allow.
const FETCHED_BYTES: u64 = 16 << 10;
/// A read also fetches this many keys that the call will probably use.
const PREFETCHED_KEYS: usize = 256;
/// Beyond this size, the temporary keyspace drops the small values that the call has only read.
const KEPT_BYTES: u64 = 8 << 20;

/// Sends reads to shards, and waits for their replies. `None` ends the call.
pub type ReadShards<'a> = &'a mut dyn FnMut(Vec<(ShardId, ArgsBuf)>) -> Option<Vec<Vec<u8>>>;
/// A key with its database.
type Key = (u8, Vec<u8>);

/// All keys of a cluster, as one call sees them.
pub struct LockedKeys<'a> {
    id: TransactionId,
    map: &'a SlotMap,
    read_shards: ReadShards<'a>,
    now_ms: u64,
    /// Whether an importer has paused expiry in the shards (P31).
    pauses_expiry: bool,
    databases: [Database; DATABASES as usize],
    /// Keys that a listing or an earlier attempt has named.
    expected: VecDeque<Key>,
    /// The keys that writes have named since the last flush or swap, each with the hash of its
    /// value before; `None` if it was absent.
    named: BTreeMap<Key, Option<u64>>,
    writes: Vec<ArgsBuf>,
    written_bytes: usize,
    /// Whether the temporary keyspace announces the changes, so that the shards must not.
    is_quiet: bool,
    /// The size of the temporary keyspace when it last dropped values.
    kept_bytes: u64,
    /// The size, the source and the target of the largest value that has changed its shard.
    largest_sent: Option<(u64, [Key; 2])>,
    error: Option<Vec<u8>>,
}

#[derive(Debug, Default)]
struct Database {
    /// Its number in the shards; `None` after a flush.
    source: Option<u8>,
    /// The keys for which the temporary keyspace is right, also if they are absent there.
    local: BTreeMap<Vec<u8>, Local>,
    /// The number of those keys that exist in the shards.
    hidden: i64,
    /// A key that is local too has a stand-in in the temporary keyspace.
    large: BTreeMap<Vec<u8>, Large>,
}

#[derive(Clone, Copy, Debug)]
struct Local {
    is_in_shard: bool,
    may_drop: bool,
}

impl Local {
    fn kept(is_in_shard: bool) -> Self {
        Self { is_in_shard, may_drop: false }
    }
}

impl Database {
    fn knows(&self, key: &[u8]) -> bool {
        self.source.is_none() || self.local.contains_key(key) || self.large.contains_key(key)
    }

    fn add_local(&mut self, key: &[u8], local: Local) {
        self.hidden += i64::from(local.is_in_shard);
        let before = self.local.insert(key.to_vec(), local);
        assert!(before.is_none(), "no fetched value replaces the call's own changes");
    }
}

impl std::fmt::Debug for LockedKeys<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("LockedKeys").field("id", &self.id).finish_non_exhaustive()
    }
}

impl<'a> LockedKeys<'a> {
    /// Begins the call of the transaction `id`, which will probably use the `expected` keys.
    pub fn new(
        id: TransactionId,
        map: &'a SlotMap,
        read_shards: ReadShards<'a>,
        expected: Vec<Key>,
        is_quiet: bool,
    ) -> Self {
        let mut keys = Self {
            id,
            map,
            read_shards,
            now_ms: 0,
            pauses_expiry: false,
            databases: std::array::from_fn(|at| Database {
                source: Some(at as u8),
                ..Database::default()
            }),
            expected: expected.into(),
            named: BTreeMap::new(),
            writes: Vec::new(),
            written_bytes: 0,
            is_quiet,
            kept_bytes: 0,
            largest_sent: None,
            error: None,
        };
        let times = keys.read_all(&LockedRead::Time.encode((id, 0), 0, [])).unwrap_or_default();
        keys.pauses_expiry = times.iter().any(|it| it.last() == Some(&1));
        let times = times.iter().filter_map(|it| Some(u64::from_le_bytes(*it.first_chunk()?)));
        keys.now_ms = times.min().unwrap_or(0);
        keys
    }

    /// The call's time: the earliest clock of a shard once all are locked, so that no key expires
    /// which a shard has shown.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Whether the call can't go on.
    pub fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    /// Either answers a command and returns true, or prepares `state` for the command.
    pub fn answers(&mut self, state: &mut ShardState, args: Args<'_>, out: &mut Vec<u8>) -> bool {
        if self.pauses_expiry && !state.pauses_expiry() {
            pause_expiry(state);
        }
        let answered = match entry_of(args) {
            // After a failed read, a key that exists could look absent.
            _ if self.has_failed() => None,
            Some(spec) if spec.has_keys() => self.answer_keyed(state, spec, args, out),
            Some(spec) if spec.is_write() => self.flush_or_swap(state, spec, args, out),
            Some(spec) => self.list(state, spec, args, out),
            None => Some(false),
        };
        answered.unwrap_or_else(|| {
            out.extend_from_slice(self.error.get_or_insert_with(|| TOO_MUCH.to_vec()));
            true
        })
    }

    /// The writes in their order, or the call's error. A write without a key is for all shards.
    pub fn into_writes(mut self, state: &mut ShardState) -> Result<Vec<ArgsBuf>, Vec<u8>> {
        let written = self.write_named(state).ok_or_else(|| TOO_MUCH.to_vec());
        self.error.map_or(written.map(|()| self.writes), Err)
    }

    fn answer_keyed(
        &mut self,
        state: &mut ShardState,
        spec: &Spec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> Option<bool> {
        self.drop_unchanged(state)?;
        let own = spec.keys(args).into_iter().flatten().map(|(_, key)| (args.database(), key));
        let keys: Vec<Key> = own
            .chain(key_in_other_database(args))
            .map(|(database, key)| (database, key.to_vec()))
            .collect();
        self.fetch(state, &keys)?;
        if keys.iter().any(|key| self.is_large(key))
            && self.ship(state, (spec, args), &keys, out)?
        {
            return Some(true);
        }
        self.fetch_large(state, &keys)?;
        // `SORT` finds further keys in its data.
        let further = pattern_keys(state, args, self.now_ms, usize::MAX).into_iter().flatten();
        let further: Vec<Key> = further.map(|key| (args.database(), key)).collect();
        self.fetch(state, &further)?;
        self.fetch_large(state, &further)?;
        for key in keys.into_iter().filter(|_| spec.is_write()) {
            self.name(state, key)?;
        }
        Some(false)
    }

    /// Makes each of these keys local or large.
    fn fetch(&mut self, state: &mut ShardState, keys: &[Key]) -> Option<()> {
        for (at, first) in keys.iter().enumerate() {
            let known = &self.databases[usize::from(first.0)];
            if !known.knows(&first.1) {
                let next = keys[at..].iter().take(2 * PREFETCHED_KEYS).cloned();
                let (expected, mut seen) = (
                    std::iter::from_fn(|| self.expected.pop_front()).take(PREFETCHED_KEYS),
                    BTreeSet::new(),
                );
                let page: Vec<Key> = next
                    .chain(expected)
                    .filter(|(database, key)| {
                        *database == first.0 && !known.knows(key) && seen.insert(key.clone())
                    })
                    .collect();
                self.fetch_page(state, &page)?;
            }
        }
        Some(())
    }

    /// Fetches keys of one database, each with its value if that is small. Only the first key is
    /// certain to arrive.
    fn fetch_page(&mut self, state: &mut ShardState, keys: &[Key]) -> Option<()> {
        let (database, limit) = (keys[0].0, Limit::FetchedBytes.of(FETCHED_BYTES, 8));
        let (source, mut reads) = (self.databases[usize::from(database)].source?, BTreeMap::new());
        for (_, key) in keys {
            let begin = || {
                LockedRead::Values.encode(
                    (self.id, self.now_ms),
                    source,
                    [limit.to_string().as_bytes()],
                )
            };
            reads.entry(self.map.owner_of(key)?).or_insert_with(begin).push(key);
        }
        for parcel in self.read(reads.into_iter().collect())? {
            for value in LentValue::all(&parcel) {
                let known = &mut self.databases[usize::from(database)];
                if let Some(bytes) = value.withheld_bytes() {
                    let origin = (source, value.key.to_vec());
                    known.large.insert(value.key.to_vec(), Large::at(origin, bytes));
                } else {
                    let local = Local { is_in_shard: value.exists(), may_drop: true };
                    known.add_local(value.key, local);
                    LentValue { database, ..value }.store(state, self.now_ms).then_some(())?;
                }
            }
        }
        has_room(state).then_some(())
    }

    /// Bounds the memory of a call that reads many keys.
    fn drop_unchanged(&mut self, state: &mut ShardState) -> Option<()> {
        let keyspace = &mut state.keyspace;
        // Changed values stay. Waiting for twice their size keeps the total work linear.
        if keyspace.bytes() > Limit::FetchedBytes.of(KEPT_BYTES, 0).max(2 * self.kept_bytes) {
            for (number, Database { local, hidden, .. }) in (0..).zip(&mut self.databases) {
                for (key, local) in local.extract_if(.., |_, it| it.may_drop) {
                    *hidden -= i64::from(local.is_in_shard);
                    assert!(*hidden >= 0, "each local key is counted once");
                    keyspace.remove(keyspace.table(slot_of(&key), number), &key, 0);
                }
            }
            self.kept_bytes = keyspace.bytes();
        }
        (self.kept_bytes <= 2 * MAX_REPLY_BYTES as u64).then_some(())
    }

    /// Notes that a write may change a local key.
    fn name(&mut self, state: &mut ShardState, key: Key) -> Option<()> {
        assert!(self.databases[usize::from(key.0)].knows(&key.1), "a write finds its key fetched");
        if !self.named.contains_key(&key) {
            let before = hash_of(state, &self.record_of(state, &key)?);
            let awaited = state.keyspace.awaited_key(slot_of(&key.1), key.0, &key.1);
            state.keyspace.set_awaited(awaited, true);
            if let Some(local) = self.databases[usize::from(key.0)].local.get_mut(&key.1) {
                // A second fetch would bring the old value back.
                local.may_drop = false;
            }
            self.named.insert(key, before);
        }
        Some(())
    }

    /// Adds the writes of the named keys. A write of the same value still breaks watches, and a
    /// change of a consumer group shows only in the value.
    fn write_named(&mut self, state: &mut ShardState) -> Option<()> {
        let written = state.keyspace.take_awaited_changes().unwrap_or_default().changed;
        for (key, before) in std::mem::take(&mut self.named) {
            let awaited = state.keyspace.awaited_key(slot_of(&key.1), key.0, &key.1);
            assert!(!self.is_large(&key), "no stand-in is written to a shard");
            state.keyspace.set_awaited(awaited, false);
            let record = self.record_of(state, &key)?;
            if written.contains(&awaited) || hash_of(state, &record) != before {
                // After the commit, a shard could no longer refuse the value.
                let value = LentValue::all(&record).next().filter(|it| it.is_readable())?;
                // A key that was created and removed again must still break its watches.
                let touch = ArgsBuf::from_slices(&[b"SET", value.key, b""]);
                let touch = (before.is_none() && !value.is_lasting()).then_some(touch);
                for mut write in touch.into_iter().chain([value.to_write()]) {
                    write.set_database(key.0);
                    if self.is_quiet {
                        write.set_quiet();
                    }
                    self.add_write(write)?;
                }
            }
        }
        Some(())
    }

    fn add_write(&mut self, write: ArgsBuf) -> Option<()> {
        self.written_bytes += write.as_args().bytes().len();
        self.writes.push(write);
        (self.written_bytes <= MAX_REPLY_BYTES).then_some(())
    }

    fn flush_or_swap(
        &mut self,
        state: &mut ShardState,
        spec: &Spec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> Option<bool> {
        // The earlier writes belong to the databases as they were before this command.
        self.write_named(state)?;
        let reply = self.run(state, args);
        if reply == encode::OK {
            let database = |at| crate::parse::parse_i64(args.get(at)?).map(|it| it as usize);
            match spec.role {
                Role::FlushAll => self.databases = Default::default(),
                Role::FlushDatabase => {
                    self.databases[usize::from(args.database())] = Database::default();
                }
                _ => self.databases.swap(database(1)?, database(2)?),
            }
            self.add_write(args.into())?;
        }
        out.extend(reply);
        Some(true)
    }

    /// A local key's value, as a parcel.
    fn record_of(&self, state: &ShardState, (database, key): &Key) -> Option<Vec<u8>> {
        let (lend, mut reply) =
            (lending::request(*database, u64::MAX, [&key[..]].into_iter()), Vec::new());
        let scope = scope_of(lend.as_args(), state.expiry_clock(self.now_ms));
        state.view().read(&scope, lend.as_args(), &mut reply);
        if let Loan::Parcel(record) = Loan::read(&reply)? { Some(record) } else { None }
    }

    /// Executes a command in the temporary keyspace.
    fn run(&self, state: &mut ShardState, args: Args<'_>) -> Vec<u8> {
        let mut reply = Vec::new();
        state.write(&scope_of(args, self.now_ms), args, &mut reply);
        reply
    }

    fn read_all(&mut self, read: &ArgsBuf) -> Option<Vec<Vec<u8>>> {
        self.read(self.map.shards().into_iter().map(|shard| (shard, read.clone())).collect())
    }

    /// Returns the bodies of the replies. Any error ends the call.
    fn read(&mut self, reads: Vec<(ShardId, ArgsBuf)>) -> Option<Vec<Vec<u8>>> {
        let replies = (self.read_shards)(reads).unwrap_or_else(|| vec![reads::NOT_LOCKED.to_vec()]);
        let body = |reply: Vec<u8>| {
            if let Some(Loan::Parcel(body)) = Loan::read(&reply) { Ok(body) } else { Err(reply) }
        };
        let bodies: Result<_, _> = replies.into_iter().map(body).collect();
        bodies.map_err(|error| self.error = Some(error)).ok()
    }
}

/// Whether the temporary keyspace may keep the values that it has fetched.
fn has_room(state: &ShardState) -> bool {
    state.keyspace.bytes() <= 4 * MAX_REPLY_BYTES as u64
}

fn pause_expiry(state: &mut ShardState) {
    let pause = ArgsBuf::from_slices(&[b"FLOTILLA", b"EXPIRY", b"PAUSE"]);
    state.write(&scope_of(pause.as_args(), 0), pause.as_args(), &mut Vec::new());
}

fn hash_of(state: &ShardState, record: &[u8]) -> Option<u64> {
    LentValue::all(record).any(LentValue::exists).then(|| state.keyspace.hasher().hash(record))
}

/// The scope of a command whose keys may be in any slots.
pub(crate) fn scope_of(args: Args<'_>, now_ms: u64) -> Scope<'static> {
    let first = entry_of(args).and_then(|spec| spec.keys(args).ok()?.next());
    Scope {
        slot: first.map(|(_, key)| slot_of(key)),
        now_ms,
        ttl_clock_ms: now_ms,
        owned: SlotSet::all(),
    }
}
