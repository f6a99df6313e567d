//! Chooses the home of a call, and collects the values that the other shards lend.
//!
//! A *call* is a script or command that can't be split by shard. A call runs in one of its shards,
//! its [home](super::home). The other shards send a dump of their values there, so the best home is
//! the shard with the largest values. The node learns sizes by trying: each request names a limit,
//! and a shard whose values exceed the limit replies with their sizes instead. The next attempt
//! then chooses again.
//!
//! Invariants: each key is in one group; a call has at most `BORROWED_BYTES_MAX` of dumps. The
//! choice of the home affects only the cost of a call, never its result.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use flotilla_kv::ArgsBuf;
use flotilla_kv::execute::home_call::Keys;
use flotilla_kv::execute::lending::{self, Loan};
use flotilla_node_base::limits::BORROWED_BYTES_MAX;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_requests::{CoordinatorRequest, commands};
use flotilla_raft::Time;
use flotilla_shard::{META, ShardId, SlotMap, slot_of};

use super::{Commands, Outgoing};

/// A node trusts the size of a value for this long.
const SIZE_LIFETIME_MICROS: u64 = 2_000_000;
/// The most sizes that a node remembers.
const SIZES_MAX: usize = 4_096;
/// A call that has changed its home this often borrows the other values whatever their size.
const HOME_CHANGES_MAX: u32 = 3;
/// A shard lends values up to this multiple of the home's values. Without a margin, two values of
/// about the same size would take turns as the home.
const LOAN_FACTOR: u64 = 2;

/// The sizes of the large values that shards have refused to lend. A wrong size costs only time.
#[derive(Debug, Default)]
pub(super) struct Sizes {
    by_key_hash: BTreeMap<u64, KnownSize>,
}

#[derive(Debug)]
struct KnownSize {
    bytes: u64,
    learned_at: Time,
}

impl Sizes {
    /// The size of a key's value; 0 if no shard has reported that size lately.
    fn bytes_of(&self, database: u8, key: &[u8], now: Time) -> u64 {
        match self.by_key_hash.get(&hash_of(database, key)) {
            Some(known) if now.since(known.learned_at) < SIZE_LIFETIME_MICROS => known.bytes,
            _ => 0,
        }
    }

    fn record(&mut self, group: &KeyGroup, sizes: &[u64], now: Time) {
        // A forgotten size costs only one more attempt.
        if self.by_key_hash.len() >= SIZES_MAX {
            self.by_key_hash.clear();
        }
        let large = group.keys().zip(sizes).filter(|(_, bytes)| **bytes > 0);
        for (key, &bytes) in large.take(SIZES_MAX) {
            let size = KnownSize { bytes, learned_at: now };
            self.by_key_hash.insert(hash_of(group.database, key), size);
        }
    }
}

fn hash_of(database: u8, key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    (database, key).hash(&mut hasher);
    hasher.finish()
}

/// Keys of one shard and database.
#[derive(Debug)]
pub(super) struct KeyGroup {
    pub(super) shard: ShardId,
    database: u8,
    /// Never empty.
    keys: Vec<Vec<u8>>,
    /// The values, once the shard has lent them.
    dump: Option<Vec<u8>>,
}

impl KeyGroup {
    pub(super) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().map(Vec::as_slice)
    }

    /// Addresses a command on these keys.
    pub(super) fn request(&self, purpose: CoordinatorRequest, args: ArgsBuf) -> Outgoing {
        Outgoing { purpose, slot: slot_of(&self.keys[0]).0, args }
    }

    /// Cheap commands that make a `HOLD` lock the keys.
    pub(super) fn locks(&self) -> impl Iterator<Item = Outgoing> {
        self.keys().map(|key| Outgoing {
            purpose: CoordinatorRequest::Ignored,
            slot: slot_of(key).0,
            args: commands::lock_key(self.database, key),
        })
    }

    /// A read that waits for the keys' locks, and returns their read version: a number that changes
    /// whenever a key does. That reply differs between replicas, so the read must stay out of the
    /// log.
    pub(super) fn version_read(&self, purpose: CoordinatorRequest) -> Outgoing {
        let mut mark = commands::mark(self.database, &self.keys[0]);
        for key in self.keys().skip(1) {
            mark.push(key);
        }
        self.request(purpose, mark)
    }
}

/// The keys of a call, in its home and in the shards that lend them.
#[derive(Debug)]
pub(super) struct Loans {
    pub(super) home: ShardId,
    /// The bytes of large values that a shard lends at most. Small values are lent under any limit,
    /// even 0.
    limit_bytes: u64,
    groups: Vec<KeyGroup>,
    /// The keys of all groups, with their databases.
    known: BTreeSet<(u8, Vec<u8>)>,
}

/// The reason why an attempt can't use a shard's reply to a request for values.
#[derive(Clone, Copy, Debug)]
pub(super) enum LoanError {
    /// The values are much larger than those of the home, so their shard is the better home.
    LargerThanHome,
    /// The values exceed what any call may borrow, and can't come to this home.
    AboveLimit { home: ShardId },
    /// The values of all shards together exceed what a call may borrow.
    SumAboveLimit,
    /// The reply has neither values nor sizes: the request has failed.
    NoValues,
}

/// A shard's claim to be the home. The fields are compared in their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    bytes: u64,
    has_declared_key: bool,
}

impl Loans {
    /// Chooses the home of commands, and groups their keys. Returns `None` without keys.
    pub(super) fn new(
        map: &SlotMap,
        commands: &Commands,
        sizes: &Sizes,
        now: Time,
    ) -> Option<Self> {
        let mut loans = Self::without_home(map, commands.declared_keys());
        let declared_groups = loans.groups.len();
        loans.add(map, commands.scripts.extra_keys.clone());
        let mut ranks: SmallMap<ShardId, Rank> = SmallMap::default();
        for (index, group) in loans.groups.iter().enumerate() {
            let rank = ranks.get_or_default(group.shard);
            for key in group.keys() {
                rank.bytes += sizes.bytes_of(group.database, key, now);
            }
            rank.has_declared_key |= index < declared_groups;
        }
        // Among equal ranks the highest shard wins, since only that shard may wait for locks.
        let (home, rank) = ranks.into_iter().max_by_key(|(_, rank)| *rank)?;
        let may_change_home = commands.home.home_changes < HOME_CHANGES_MAX;
        let limit_bytes = if may_change_home { LOAN_FACTOR * rank.bytes } else { u64::MAX };
        Some(Self { home, limit_bytes: limit_bytes.min(BORROWED_BYTES_MAX as u64), ..loans })
    }

    /// Groups the keys without choosing a home, for a read that needs the read versions of all
    /// groups. The meta shard stands in as the home: it owns no key, so all groups count as lent.
    pub(super) fn without_home(map: &SlotMap, keys: Keys) -> Self {
        let mut loans = Self { home: META, limit_bytes: 0, groups: vec![], known: BTreeSet::new() };
        loans.add(map, keys);
        loans
    }

    /// The number of groups. A group's index is below that number.
    pub(super) fn group_count(&self) -> usize {
        self.groups.len()
    }

    /// Adds the keys that are new, in groups of their own.
    pub(super) fn add(&mut self, map: &SlotMap, keys: Keys) {
        let mut groups: BTreeMap<(ShardId, u8), Vec<Vec<u8>>> = BTreeMap::new();
        for (database, key) in keys {
            if let Some(shard) = map.owner_of(&key)
                && self.known.insert((database, key.clone()))
            {
                groups.entry((shard, database)).or_default().push(key);
            }
        }
        for ((shard, database), keys) in groups {
            self.groups.push(KeyGroup { shard, database, keys, dump: None });
        }
    }

    /// The keys in the home.
    pub(super) fn at_home(&self) -> impl Iterator<Item = &KeyGroup> {
        self.groups.iter().filter(|group| group.shard == self.home)
    }

    /// The keys in other shards, each group with its index.
    pub(super) fn lent(&self) -> impl Iterator<Item = (u32, &KeyGroup)> {
        (0..).zip(&self.groups).filter(|(_, group)| group.shard != self.home)
    }

    /// The requests for the values that a shard has not lent yet.
    pub(super) fn requests(&self, shard: ShardId) -> impl Iterator<Item = Outgoing> {
        let missing =
            self.lent().filter(move |(_, group)| group.shard == shard && group.dump.is_none());
        missing.map(|(index, group)| {
            let lend = lending::request(group.database, self.limit_bytes, group.keys());
            group.request(CoordinatorRequest::Loan(index), lend)
        })
    }

    /// The shards that have not lent all their values yet, ascending.
    pub(super) fn missing(&self) -> Vec<ShardId> {
        let missing = self.lent().filter(|(_, group)| group.dump.is_none());
        missing.map(|(_, group)| group.shard).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Stores the reply to a request, or records the sizes that the reply names.
    pub(super) fn on_reply(
        &mut self,
        index: u32,
        reply: &[u8],
        sizes: &mut Sizes,
        now: Time,
    ) -> Result<(), LoanError> {
        let group = &mut self.groups[index as usize];
        match Loan::read(reply).ok_or(LoanError::NoValues)? {
            Loan::Dump(dump) => group.dump = Some(dump),
            Loan::TooLarge(reported) => {
                sizes.record(group, &reported, now);
                if self.limit_bytes == BORROWED_BYTES_MAX as u64 {
                    return Err(LoanError::AboveLimit { home: self.home });
                }
                return Err(LoanError::LargerThanHome);
            }
        }
        // All dumps go to the home in one request.
        if self.dumps().map(<[u8]>::len).sum::<usize>() > BORROWED_BYTES_MAX {
            return Err(LoanError::SumAboveLimit);
        }
        Ok(())
    }

    /// The values that one shard has lent, as one dump.
    pub(super) fn dump_of(&self, shard: ShardId) -> Vec<u8> {
        let groups = self.groups.iter().filter(|group| group.shard == shard);
        groups.filter_map(|group| group.dump.as_deref()).collect::<Vec<_>>().concat()
    }

    /// All lent values, as one dump.
    pub(super) fn dump_of_all(&self) -> Vec<u8> {
        self.dumps().collect::<Vec<_>>().concat()
    }

    fn dumps(&self) -> impl Iterator<Item = &[u8]> {
        self.groups.iter().filter_map(|group| group.dump.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_covers_all_keys_of_its_shard() {
        let map = SlotMap::from_owners(1, |_| Some(ShardId(1)));
        let names = [b"a", b"b", b"c"];
        let loans = Loans::without_home(&map, names.map(|key| (0, key.to_vec())).into());
        let (_, group) = loans.lent().next().expect("the shard has keys");
        let mark = group.version_read(CoordinatorRequest::Mark(0)).args;
        assert_eq!(mark.as_args().iter().skip(2).collect::<Vec<_>>(), names);
    }
}
