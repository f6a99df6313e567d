//! Eviction (P27): the leader chooses keys, and an entry removes them on all replicas.
//!
//! Reads are in no log, so only the leader knows which keys are used. Its choice becomes an entry,
//! and so all replicas remove the same keys.
//!
//! A shard evicts for two reasons. A database that is a cache exceeds its budget, of which each
//! shard has the share of its slots. Or all keys exceed the shard's *allowance*, the memory that
//! its replicas have for data: then the caches go first, and then the keys that the policy names.
//!
//! | bytes | field of an eviction entry |
//! |---|---|
//! | 1 | format, 3: distinct from those of [`crate::entry`] and [`crate::cluster`] |
//! | 2 | version of the command table (P12) |
//! | per key: 1 + 2 + 8 | database, slot, hash of the key |
//! | 4 | low bits of the digest of the key's value and expiry |
//!
//! Integers are little-endian. The entry spares a key whose digest has changed, since a client has
//! written the key after the choice. The entry also spares a locked key, which a prepared
//! transaction must find again at its commit.

mod hand;

use std::collections::BTreeMap;

use flotilla_shard::slot_of;

use crate::args::Reader;
use crate::cache_settings::{CacheSettings, Order};
use crate::command::{TABLE_VERSION, table_version};
use crate::keyspace::{Aging, DatabaseSet, LockedKey, Victim};
use crate::level::Gate;
use crate::live_documents::INDEXED_DATABASE;
use crate::machine::{FREED_PER_ENTRY, Machine};
use hand::{Hand, Selection};

/// The first byte of an eviction entry.
const FORMAT: u8 = 3;
const HEADER_BYTES: usize = 3;
const VICTIM_BYTES: usize = 15;

/// The *slack* is a 64th of the limit, and at most `SLACK_BYTES_MAX`. Eviction begins that far
/// below the limit, so that it runs ahead of the writers.
const SLACK_PART: u64 = 64;
const SLACK_BYTES_MAX: u64 = 8 << 20;
/// An eviction entry frees an eighth of the slack more than is needed, so that most writes cause no
/// such entry.
const BATCH_PART: u64 = 8;
/// An entry frees about this many bytes at most.
const ENTRY_BYTES_MAX: u64 = 16 << 20;

/// The bytes that a shard must evict from some of its keys. Eviction begins at the slack below the
/// limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Excess {
    selection: Selection,
    /// The bytes above the size at which eviction begins.
    bytes: u64,
    /// The distance from that size to the limit, bytes.
    slack: u64,
    limit: u64,
}

impl Excess {
    fn of(selection: Selection, used: u64, limit: u64) -> Option<Self> {
        let slack = (limit / SLACK_PART).min(SLACK_BYTES_MAX);
        let bytes = used.saturating_sub(limit - slack);
        (bytes > 0).then_some(Self { selection, bytes, slack, limit })
    }

    /// Whether the keys exceed their limit, and not only the size at which eviction begins.
    pub fn is_above_limit(&self) -> bool {
        self.bytes > self.slack
    }

    /// Whether the keys exceed their limit, and the shard has grown by more than the slack.
    pub fn outruns_eviction(&self, grown_bytes: u64) -> bool {
        self.bytes.min(grown_bytes) > self.slack
    }
}

/// The result of a search for keys to evict.
#[derive(Debug, PartialEq, Eq)]
pub enum Choice {
    /// The payload of an entry that evicts keys.
    Entry(Vec<u8>),
    /// The search has found no key yet, and continues with the next call.
    Unfinished,
    /// No key can be evicted at present.
    Nothing,
}

/// A leader's progress in choosing keys. Not replicated state.
#[derive(Debug, Default)]
pub struct Evictor {
    hands: BTreeMap<Selection, Hand>,
}

impl Evictor {
    /// Chooses keys for an excess, in bounded time. The previous eviction entry must be applied, or
    /// its keys would count again.
    pub fn choose(&mut self, machine: &Machine, excess: Excess) -> Choice {
        let Excess { selection, bytes, slack, limit } = excess;
        let wanted = (bytes + slack / BATCH_PART).min(ENTRY_BYTES_MAX);
        let hand = self.hands.entry(selection).or_default();
        let victims = hand.choose(machine, selection, wanted, limit - slack);
        if victims.is_empty() {
            return if hand.gives_up() { Choice::Nothing } else { Choice::Unfinished };
        }
        let mut entry = Vec::with_capacity(HEADER_BYTES + victims.len() * VICTIM_BYTES);
        entry.push(FORMAT);
        entry.extend(table_version(Gate::Eviction.level()).to_le_bytes());
        for Victim { database, key: (slot, hash), digest } in victims {
            entry.push(database);
            entry.extend(slot.to_le_bytes());
            entry.extend(hash.to_le_bytes());
            entry.extend(digest.to_le_bytes());
        }
        Choice::Entry(entry)
    }
}

/// Whether an entry evicts keys.
#[inline]
pub fn is_eviction(entry: &[u8]) -> bool {
    entry.first() == Some(&FORMAT)
}

/// The [hashes](Machine::key_hash) of the keys that an eviction entry may remove.
pub fn evicted_hashes(entry: &[u8]) -> impl Iterator<Item = u64> {
    let victims = entry.get(HEADER_BYTES..).unwrap_or_default().chunks(VICTIM_BYTES);
    victims.filter_map(read_victim).map(|victim| victim.key.1)
}

fn read_victim(bytes: &[u8]) -> Option<Victim> {
    let mut reader = Reader::new(bytes);
    let what = "key to evict";
    let database = reader.u8(what).ok()?;
    let key = (reader.u16(what).ok()?, reader.u64(what).ok()?);
    Some(Victim { database, key, digest: reader.u32(what).ok()? })
}

impl CacheSettings {
    /// Whether eviction ranks the keys of a database by their uses.
    pub fn counts_uses_in(&self, database: u8) -> bool {
        matches!(self.policy.0, Some((_, Order::Frequency | Order::Recency)))
            || self.budgets.contains_key(&database)
    }

    /// The keys of these caches, in the order of the policy if that goes by uses.
    fn selection_of(&self, databases: DatabaseSet) -> Selection {
        let is_frequency = matches!(self.policy.0, Some((_, Order::Frequency)));
        let order = if is_frequency { Order::Frequency } else { Order::Recency };
        Selection { databases, is_volatile: false, order }
    }

    fn caches(&self) -> DatabaseSet {
        self.budgets.keys().copied().collect()
    }
}

impl Machine {
    /// The memory of all keys, values, expiries and search indexes, bytes.
    pub fn memory(&self) -> u64 {
        self.state.keyspace.memory() + self.index_bytes() + self.promised_bytes()
    }

    /// The memory of a database's keys, values and expiries, bytes.
    pub fn database_memory(&self, database: u8) -> u64 {
        self.state.keyspace.database_memory(database)
    }

    /// The memory of the old values that an unfinished snapshot holds, bytes.
    pub fn copied_bytes(&self) -> u64 {
        self.state.keyspace.copied_bytes()
    }

    /// Number of keys that this replica has evicted. Not replicated state.
    pub fn evicted(&self) -> u64 {
        self.state.keyspace.evicted
    }

    /// About how often a key was used lately; 0 if uses are not recorded.
    pub fn recent_uses(&self, key: &[u8]) -> u32 {
        self.state.keyspace.recent_uses(key)
    }

    /// The hash by which all replicas of this shard know a key.
    pub fn key_hash(&self, key: &[u8]) -> u64 {
        self.state.keyspace.hasher().hash(key)
    }

    /// Whether a key exists, by the applied clock.
    pub fn contains_key(&self, database: u8, key: &[u8]) -> bool {
        let keyspace = &self.state.keyspace;
        keyspace.find(keyspace.table(slot_of(key), database), key, self.clock_ms()).is_some()
    }

    /// Records that another replica has read the keys with these hashes, if uses are recorded.
    pub fn note_uses(&self, database: u8, hashes: &[u64]) {
        self.state.keyspace.note_uses(database, hashes);
    }

    /// The memory of the databases that are caches, bytes.
    pub fn cached_memory(&self, settings: &CacheSettings) -> u64 {
        self.budgets(settings).map(|(database, _)| self.database_memory(database)).sum()
    }

    /// The caches with their budgets, except one whose keys all belong to an importer (P31).
    fn budgets(&self, settings: &CacheSettings) -> impl Iterator<Item = (u8, u64)> {
        let is_imported =
            |database| self.state.imported().is_some_and(|it| it.has_all_of(database));
        let all = settings.budgets.iter().map(|(database, budget)| (*database, *budget));
        all.filter(move |(database, _)| !is_imported(*database))
    }

    /// The memory that counts towards a database's quota: its keys, and their search indexes.
    pub fn quota_memory(&self, database: u8) -> u64 {
        let of_indexes = if database == INDEXED_DATABASE { self.index_bytes() } else { 0 };
        self.database_memory(database) + of_indexes
    }

    /// The memory of all keys that may be evicted, bytes; an estimate under a volatile policy.
    pub fn evictable_memory(&self, settings: &CacheSettings) -> u64 {
        let keyspace = &self.state.keyspace;
        let cached = self.cached_memory(settings);
        let others = || DatabaseSet::ALL.iter().filter(|it| !settings.budgets.contains_key(it));
        match settings.policy.0 {
            None => cached,
            Some((false, _)) => self.memory(),
            // A volatile policy evicts only keys that expire.
            Some((true, _)) => {
                let keys: u64 = others().map(|it| keyspace.database_len(it).1).sum();
                (cached + keys * keyspace.mean_volatile_memory(others().collect()))
                    .min(self.memory())
            }
        }
    }

    /// Records the uses of the keys that these settings evict by their uses. A leader calls this
    /// several times a second; a follower passes `None`.
    pub fn record_usage(&mut self, settings: Option<&CacheSettings>) {
        let wanted = settings.and_then(|settings| match settings.policy.0 {
            Some((_, Order::Frequency)) => Some((DatabaseSet::ALL, Aging::FREQUENCY)),
            Some((_, Order::Recency)) => Some((DatabaseSet::ALL, Aging::RECENCY)),
            _ => (!settings.budgets.is_empty()).then(|| (settings.caches(), Aging::RECENCY)),
        });
        self.state.keyspace.record_usage(wanted);
    }

    /// The largest excess of this shard, given its allowance in bytes.
    pub fn excess(&self, settings: &CacheSettings, allowance: u64) -> Option<Excess> {
        let keyspace = &self.state.keyspace;
        let has_cached = self.budgets(settings).any(|(it, _)| keyspace.database_len(it).0 > 0);
        // The keys that go at the allowance. The caches go first, whatever the policy.
        let at_limit = match settings.policy.0 {
            _ if has_cached => Some(settings.selection_of(settings.caches())),
            Some((true, _)) if keyspace.expiring() == 0 => None,
            rule => rule.map(|(is_volatile, order)| Selection {
                databases: DatabaseSet::ALL,
                is_volatile,
                order,
            }),
        };
        let of_all = at_limit.and_then(|it| Excess::of(it, self.memory(), allowance));
        let of_caches = self.budgets(settings).filter_map(|(database, budget)| {
            let share = self.owned().share_of(budget);
            let selection = settings.selection_of([database].into_iter().collect());
            Excess::of(selection, keyspace.database_memory(database), share)
        });
        of_caches.chain(of_all).max_by_key(|excess| excess.bytes)
    }

    /// Whether a transaction holds a key, or a command waits for it.
    fn is_locked(&self, key: LockedKey) -> bool {
        self.state.lock_queue().is_some_and(|queue| queue.is_taken(key, u64::MAX))
    }

    /// Applies an eviction entry.
    #[cold]
    pub(crate) fn evict(&mut self, index: u64, entry: &[u8]) {
        let (header, victims) = entry.split_at(HEADER_BYTES);
        let version = u16::from_le_bytes([header[1], header[2]]);
        assert!(version <= TABLE_VERSION, "the entry's command table version is unknown");
        let victims = victims.chunks(VICTIM_BYTES).map(read_victim);
        let victims = victims.map(|it| it.expect("the leader writes well-formed entries"));
        let unlocked: Vec<Victim> = victims.filter(|it| !self.is_locked(it.key)).collect();
        // The tables record this index, so that a snapshot does not reuse their older parts.
        self.state.keyspace.begin_entry(index);
        self.state.keyspace.evict(&unlocked);
        self.state.keyspace.free(FREED_PER_ENTRY);
    }
}
