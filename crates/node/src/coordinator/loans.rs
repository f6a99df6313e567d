//! Chooses the home of a call, and collects the values that the other shards lend.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use flotilla_kv::ArgsBuf;
use flotilla_kv::execute::home_call::Keys;
use flotilla_kv::execute::lending::{self, Loan};
use flotilla_raft::Time;
use flotilla_shard::{ShardId, SlotMap, slot_of};

use crate::coordinator::Outgoing;
use crate::limits::BORROWED_BYTES_MAX;
use crate::requests::{CoordinatorRequest, commands};
use crate::small_map::SmallMap;

/// A node trusts the size of a value for this long.
const SIZE_LIFETIME_MICROS: u64 = 2_000_000;
/// The most sizes that a node remembers.
const SIZES_MAX: usize = 4_096;
/// A call that has changed its home this often borrows the other values whatever their size.
const MOVES_MAX: u32 = 3;

/// The sizes of the large values that shards have refused to lend. A wrong size costs only time.
#[derive(Debug, Default)]
pub(super) struct Sizes(BTreeMap<u64, (u64, Time)>);

impl Sizes {
    fn of(&self, database: u8, key: &[u8], now: Time) -> u64 {
        let known = self.0.get(&hash_of(database, key));
        known.filter(|(_, at)| now.since(*at) < SIZE_LIFETIME_MICROS).map_or(0, |(size, _)| *size)
    }

    fn record(&mut self, keys: &KeyGroup, sizes: &[u64], now: Time) {
        if self.0.len() >= SIZES_MAX {
            self.0.clear();
        }
        let sized = keys.keys.iter().zip(sizes).filter(|(_, size)| **size > 0).take(SIZES_MAX);
        self.0.extend(sized.map(|(key, size)| (hash_of(keys.database, key), (*size, now))));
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
        (purpose, slot_of(&self.keys[0]).0, args)
    }

    /// Cheap commands that make a `HOLD` lock the keys.
    pub(super) fn locks(&self) -> impl Iterator<Item = Outgoing> {
        self.keys().map(|key| {
            (CoordinatorRequest::Ignored, slot_of(key).0, commands::lock_key(self.database, key))
        })
    }

    /// A read that waits for the keys' locks, and tells when they last changed. Its reply differs
    /// between replicas, so it must stay out of the log.
    pub(super) fn mark(&self, purpose: CoordinatorRequest) -> Outgoing {
        let mut mark = commands::mark(self.database, &self.keys[0]);
        self.keys().skip(1).for_each(|key| mark.push(key));
        self.request(purpose, mark)
    }
}

/// The keys of a call, in its home and in the shards that lend them.
#[derive(Debug)]
pub(super) struct Loans {
    pub(super) home: ShardId,
    /// The bytes of large values that a shard lends at most.
    limit: u64,
    groups: Vec<KeyGroup>,
    known: BTreeSet<(u8, Vec<u8>)>,
}

/// The reason why a shard has lent nothing.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum NoLoan {
    /// Its values are larger than those of the home.
    TooLarge,
    /// The request has failed, or the lent values are above the limit of a call.
    Error,
}

impl Loans {
    /// Chooses the shard with the largest values as the home, or else the highest shard of a
    /// declared key, since only the highest shard may wait. Returns `None` without keys.
    pub(super) fn new(
        map: &SlotMap,
        [declared, undeclared]: [Keys; 2],
        (sizes, now): (&Sizes, Time),
        moves: u32,
    ) -> Option<Self> {
        let mut loans = Self::without_home(map, declared);
        let declared = loans.groups.len();
        loans.add(map, undeclared);
        let mut ranks: SmallMap<ShardId, (u64, bool)> = SmallMap::default();
        for (at, group) in loans.groups.iter().enumerate() {
            let (bytes, is_declared) = ranks.get_or_default(group.shard);
            *bytes += group.keys().map(|key| sizes.of(group.database, key, now)).sum::<u64>();
            *is_declared |= at < declared;
        }
        let (home, (bytes, _)) = ranks.into_iter().max_by_key(|(_, rank)| *rank)?;
        // Two values of about the same size must not take turns.
        let limit = if moves < MOVES_MAX { 2 * bytes } else { u64::MAX };
        Some(Self { home, limit: limit.min(BORROWED_BYTES_MAX as u64), ..loans })
    }

    pub(super) fn without_home(map: &SlotMap, keys: Keys) -> Self {
        let mut loans = Self { home: ShardId(0), limit: 0, groups: vec![], known: BTreeSet::new() };
        loans.add(map, keys);
        loans
    }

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
        let group = |((shard, database), keys)| KeyGroup { shard, database, keys, dump: None };
        self.groups.extend(groups.into_iter().map(group));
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
        let missing = self.lent().filter(move |(_, it)| it.shard == shard && it.dump.is_none());
        missing.map(|(index, group)| {
            let lend = lending::request(group.database, self.limit, group.keys());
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
        (sizes, now): (&mut Sizes, Time),
    ) -> Result<(), NoLoan> {
        let group = &mut self.groups[index as usize];
        match Loan::read(reply).ok_or(NoLoan::Error)? {
            Loan::Parcel(dump) => group.dump = Some(dump),
            Loan::TooLarge(named) => {
                sizes.record(group, &named, now);
                return Err(NoLoan::TooLarge);
            }
        }
        let dumps = self.groups.iter().filter_map(|group| group.dump.as_ref());
        let bytes: usize = dumps.map(Vec::len).sum();
        if bytes <= BORROWED_BYTES_MAX { Ok(()) } else { Err(NoLoan::Error) }
    }

    /// Whether the shards were asked for as much as a call may borrow.
    pub(super) fn is_unlimited(&self) -> bool {
        self.limit == BORROWED_BYTES_MAX as u64
    }

    /// The values that the shards selected by `is_wanted` have lent, as one dump.
    pub(super) fn dump(&self, is_wanted: impl Fn(ShardId) -> bool) -> Vec<u8> {
        let wanted = self.groups.iter().filter(|group| is_wanted(group.shard));
        wanted.filter_map(|group| group.dump.as_deref()).collect::<Vec<_>>().concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_covers_all_keys_of_its_shard() {
        let (map, names) = (SlotMap::from_owners(1, |_| Some(ShardId(1))), [b"a", b"b", b"c"]);
        let loans = Loans::without_home(&map, names.map(|key| (0, key.to_vec())).into());
        let (_, group) = loans.lent().next().expect("the shard has keys");
        let (.., mark) = group.mark(CoordinatorRequest::Mark(0));
        assert_eq!(mark.as_args().iter().skip(2).collect::<Vec<_>>(), names);
    }
}
