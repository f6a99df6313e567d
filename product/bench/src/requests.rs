//! Generates the sequence of operations: each with its kind, its key and the size of its value.
//!
//! `generator.rs` takes the next operation whenever a connection has room. A sequence either writes
//! each key once, to fill a system, or is random and endless. A seed fixes the random one, so
//! compared systems get the same requests.

use std::sync::Arc;

use flotilla_raft::SplitMix64;

use super::keys::{Distribution, Keys};
use super::sizes::Sizes;
use super::slot_map::SlotMap;
use super::workload::Mix;

/// The kind of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// GET
    Read,
    /// SET
    Write,
    /// GET, then SET of the same key after the reply: one operation, two requests
    Modify,
    /// GET, then SET of the same key if there was no value
    CacheAside,
    /// MGET of ten keys
    ReadMany,
    /// EVAL of a rate limiter
    Limit,
}

impl Kind {
    /// All kinds, in the order of their discriminants.
    pub(crate) const ALL: [Self; 6] =
        [Self::Read, Self::Write, Self::Modify, Self::CacheAside, Self::ReadMany, Self::Limit];

    /// The name used in reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Modify => "read_modify_write",
            Self::CacheAside => "cache_aside",
            Self::ReadMany => "mget",
            Self::Limit => "eval",
        }
    }
}

/// One operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Operation {
    pub(crate) kind: Kind,
    /// The key's number.
    pub(crate) key: u64,
    /// The size of the value, if one is set.
    pub(crate) value_bytes: usize,
}

/// An endless or finite sequence of operations.
#[derive(Debug)]
pub(crate) struct Requests {
    random: SplitMix64,
    keys: Keys,
    sizes: Sizes,
    order: Order,
    /// The slot map, if each server receives only the keys that it owns.
    slot_map: Option<Arc<SlotMap>>,
}

#[derive(Debug)]
enum Order {
    /// SETs, each key once, in order, up to, not including, `end`.
    Once {
        /// The next key per server, or a single counter without a slot map.
        next: Vec<u64>,
        end: u64,
    },
    /// Random operations. A draw below `read_limit` gives the kind `read`, one below `modify_limit`
    /// a read-modify-write, and any other a SET.
    Random { read: Kind, read_limit: u64, modify_limit: u64 },
}

/// The range of the random number that selects an operation's kind.
const DRAWS: u64 = 1 << 32;

impl Requests {
    /// Sets every key once.
    pub(crate) fn fill(keys: u64, sizes: Sizes) -> Self {
        let order = Order::Once { next: Vec::new(), end: keys };
        let keys = Keys::new(keys, Distribution::Uniform);
        Self { random: SplitMix64::new(0), keys, sizes, order, slot_map: None }
    }

    /// Generates an endless random sequence.
    pub(crate) fn random(keys: u64, sizes: Sizes, mix: &Mix, seed: u64) -> Self {
        let limit = |share: f64| (share * DRAWS as f64) as u64;
        let read_limit = limit(mix.reads);
        let modify_limit = limit(mix.reads + mix.modifies);

        let order = Order::Random { read: mix.read, read_limit, modify_limit };
        let keys = Keys::new(keys, mix.distribution);
        let keys = if mix.has_scans { keys.with_scans() } else { keys };
        Self { random: SplitMix64::new(seed), keys, sizes, order, slot_map: None }
    }

    /// Restricts each server to its keys in the slot map `slot_map`. Every server must own at least
    /// one key, or its random draws would never end.
    pub(crate) fn with_slot_map(self, slot_map: Option<Arc<SlotMap>>) -> Self {
        Self { slot_map, ..self }
    }

    /// The operations for the server with this index.
    pub(crate) fn of(&mut self, server: usize) -> impl Iterator<Item = Operation> {
        std::iter::from_fn(move || self.next_of(server))
    }

    /// The next operation for a server; `None` once a fill has written all of that server's keys.
    fn next_of(&mut self, server: usize) -> Option<Operation> {
        let slot_map = self.slot_map.as_deref();
        let has = |key: &u64| slot_map.is_none_or(|slot_map| slot_map.has(server, *key));
        let (kind, key) = match &mut self.order {
            Order::Once { next, end } => {
                let whose = if slot_map.is_some() { server } else { 0 };
                next.resize(next.len().max(whose + 1), 0);
                let key = (next[whose]..*end).find(has);
                next[whose] = key.map_or(*end, |key| key + 1);
                (Kind::Write, key?)
            }
            Order::Random { read, read_limit, modify_limit } => {
                let draw = self.random.draw() & (DRAWS - 1);
                let kind = if draw < *read_limit {
                    *read
                } else if draw < *modify_limit {
                    Kind::Modify
                } else {
                    Kind::Write
                };
                // Keys of other servers are drawn and dropped.
                let mut draws = std::iter::repeat_with(|| self.keys.draw(&mut self.random));
                (kind, draws.find(has)?)
            }
        };
        let value_bytes = match kind {
            Kind::Read | Kind::ReadMany | Kind::Limit => 0,
            Kind::Write | Kind::Modify | Kind::CacheAside => self.sizes.draw(&mut self.random),
        };
        Some(Operation { kind, key, value_bytes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slot_map::tests::halves;
    use crate::workload::Workload;

    #[test]
    fn filling_sets_every_key_once() {
        let all: Vec<_> = Requests::fill(11, Sizes::of(28)).of(0).collect();
        assert_eq!(all.len(), 11);
        for (key, operation) in all.into_iter().enumerate() {
            let expected = Operation { kind: Kind::Write, key: key as u64, value_bytes: 28 };
            assert_eq!(operation, expected);
        }
    }

    #[test]
    fn shares_and_keys_are_as_asked() {
        for share in [0.0, 0.25, 1.0] {
            let mix = Mix::of_share(share);
            let mut requests = Requests::random(10, Sizes::of(1), &mix, 7);
            let all: Vec<_> = requests.of(0).take(10_000).collect();
            let reads = all.iter().filter(|one| one.kind == Kind::Read).count();
            assert!((reads as f64 - share * 10_000.0).abs() < 200.0, "{share}: {reads}");
            for key in 0..10 {
                let hits = all.iter().filter(|one| one.key == key).count();
                assert!((800..1_200).contains(&hits), "{key}: {hits}");
            }
        }
        let mix = Workload::YcsbF.mix();
        let mut requests = Requests::random(10, Sizes::of(1), &mix, 7);
        let all = requests.of(0).take(10_000);
        let modifies = all.filter(|one| one.kind == Kind::Modify).count();
        assert!((4_800..5_200).contains(&modifies), "{modifies}");
    }

    #[test]
    fn each_server_is_asked_for_what_it_has() {
        let slot_map = Arc::new(halves());
        let mut fill = Requests::fill(50, Sizes::of(1)).with_slot_map(Some(Arc::clone(&slot_map)));
        let mut set: Vec<u64> = [0, 1]
            .into_iter()
            .flat_map(|server| fill.of(server).map(|one| one.key).collect::<Vec<_>>())
            .collect();
        set.sort_unstable();
        assert_eq!(set, (0..50).collect::<Vec<_>>());
        let mut random = Requests::random(50, Sizes::of(1), &Mix::of_share(0.5), 3)
            .with_slot_map(Some(Arc::clone(&slot_map)));
        for server in [0, 1, 0] {
            assert!(random.of(server).take(200).all(|one| slot_map.has(server, one.key)));
        }
    }
}
