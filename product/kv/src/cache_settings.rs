//! The settings that make a cluster, or some of its databases, a cache, and the quotas of
//! databases. [`crate::eviction`] acts on the former, and the clients' nodes on the latter.
//!
//! The meta shard stores them among its [metadata](crate::metadata), from feature level 2 on. The
//! records of that kind also hold other settings, which this file skips.
//!
//! | record | content |
//! |---|---|
//! | `policy` | the name of a [`Policy`] |
//! | the number of a database, in decimal | its budget: bytes, in decimal |
//! | `quota ` and such a number, from level 6 on | the database's quota, likewise |

use std::collections::BTreeMap;

use crate::keyspace::DATABASES;
use crate::metadata::{Kind, Metadata};

/// The name of the policy's record.
pub(crate) const POLICY: &[u8] = b"policy";
/// The start of the name of a quota's record.
pub(crate) const QUOTA: &[u8] = b"quota ";

/// The order in which keys are evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Order {
    /// The keys that were not used lately go first.
    Recency,
    /// The keys that are used least go first.
    Frequency,
    Random,
    /// The keys that expire soonest go first.
    Expiry,
}

/// Redis's policies in its order: the name, whether only expiring keys are evicted, and the order.
const POLICIES: [(&str, Option<(bool, Order)>); 8] = [
    ("volatile-lru", Some((true, Order::Recency))),
    ("volatile-lfu", Some((true, Order::Frequency))),
    ("volatile-random", Some((true, Order::Random))),
    ("volatile-ttl", Some((true, Order::Expiry))),
    ("allkeys-lru", Some((false, Order::Recency))),
    ("allkeys-lfu", Some((false, Order::Frequency))),
    ("allkeys-random", Some((false, Order::Random))),
    ("noeviction", None),
];

/// A value of `maxmemory-policy`: whether only expiring keys are evicted, and in which order. The
/// default is `None`, for `noeviction`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy(pub(crate) Option<(bool, Order)>);

impl Policy {
    /// Parses a policy's name in any case. The error lists the names.
    pub fn parse(word: &[u8]) -> Result<Self, String> {
        let found = POLICIES.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
        found.map(|(_, rule)| Self(*rule)).ok_or_else(|| {
            let names = POLICIES.map(|(name, _)| name).join(", ");
            format!("argument(s) must be one of the following: {names}")
        })
    }

    /// The name, as Redis has it.
    pub fn name(self) -> &'static str {
        let found = POLICIES.iter().find(|(_, rule)| *rule == self.0);
        found.expect("every policy comes from the list").0
    }
}

/// The keys that a cluster may evict, and the databases that may not grow beyond a size.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CacheSettings {
    /// The policy at a node's memory limit, for all databases.
    pub policy: Policy,
    /// The databases that are caches, each with its budget over all shards, bytes.
    pub budgets: BTreeMap<u8, u64>,
    /// The databases with a quota, each with that quota over all shards, bytes.
    pub quotas: BTreeMap<u8, u64>,
}

impl CacheSettings {
    /// Reads the settings from the meta shard's metadata.
    pub fn of(metadata: &Metadata) -> Self {
        let mut settings = Self::default();
        for (name, value) in metadata.iter_of(Kind::SETTINGS) {
            if name == POLICY {
                settings.policy = Policy::parse(value).unwrap_or_default();
            } else if let Some(database) = name.strip_prefix(QUOTA) {
                settings.quotas.extend(database_in(database).zip(number_in(value)));
            } else {
                settings.budgets.extend(database_in(name).zip(number_in(value)));
            }
        }
        settings
    }

    /// Whether any key may be evicted.
    #[inline]
    pub fn evicts(&self) -> bool {
        self.policy.0.is_some() || !self.budgets.is_empty()
    }

    /// Whether keys of this database may be evicted.
    pub fn evicts_from(&self, database: u8) -> bool {
        self.policy.0.is_some() || self.budgets.contains_key(&database)
    }
}

/// The sentence on a database that has reached its quota.
pub fn over_quota(database: u8) -> String {
    format!(
        "database {database} has reached its quota: delete keys, or raise the quota with `flotilla \
         set quota`"
    )
}

/// Parses the number of a database.
pub(crate) fn database_in(word: &[u8]) -> Option<u8> {
    u8::try_from(number_in(word)?).ok().filter(|database| *database < DATABASES)
}

pub(crate) fn number_in(word: &[u8]) -> Option<u64> {
    str::from_utf8(word).ok()?.parse().ok()
}
