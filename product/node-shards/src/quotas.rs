//! The quotas of databases: a database at its quota refuses the commands that may add data.
//!
//! A quota holds for the sum over all shards, so that one stream can use all of it. Each node adds
//! that sum up itself, at the end of each turn. For each shard, the node takes the newer of two
//! sizes: that of its own replica, and the last one that the shard's leader has reported.
//!
//! As with Redis's `maxmemory`, a command is refused before it starts (`growth.rs`). So a database
//! may exceed its quota by the writes that are under way. No replica consults a quota.

use std::collections::BTreeMap;

use flotilla_kv::cache_settings::over_quota;
use flotilla_kv::keyspace::DatabaseSet;
use flotilla_node_base::event::Notice;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{Control, DatabaseSizes};
use flotilla_raft::Time;
use flotilla_shard::{META, ShardId};

use crate::replicas::Replicas;

/// A leader reports changed sizes this often, microseconds.
const REPORT_EVERY_MICROS: u64 = 20_000;
/// A leader repeats its report this often, for the peers that have restarted or lost their link.
const REPEAT_EVERY_MICROS: u64 = 1_000_000;
/// A database that stays around its quota gets a warning at most this often.
const WARN_EVERY_MICROS: u64 = 60_000_000;

/// The quotas, and the sizes of their databases.
#[derive(Debug, Default)]
pub struct Quotas {
    /// The quota of each database that has one, bytes.
    limits: BTreeMap<u8, u64>,
    /// The newest known sizes of those databases in each shard.
    sizes: SmallMap<ShardId, DatabaseSizes>,
    /// The databases that have reached their quotas.
    full: DatabaseSet,
    /// Whether a shard that is led here has changed its sizes since the last report.
    has_news: bool,
    reported_at: Time,
    /// The time from which each full database gets another warning.
    warn_at: BTreeMap<u8, Time>,
}

impl Quotas {
    /// Puts the stored quotas in force.
    pub(crate) fn set_limits(&mut self, limits: &BTreeMap<u8, u64>) {
        if self.limits != *limits {
            self.limits.clone_from(limits);
            self.has_news = true;
            if limits.is_empty() {
                *self = Self::default();
            }
        }
    }

    /// Takes a leader's report, unless this node knows newer sizes.
    pub fn on_report(&mut self, shard: ShardId, sizes: DatabaseSizes) {
        if self.sizes.get(&shard).is_none_or(|known| known.index <= sizes.index) {
            self.sizes.insert(shard, sizes);
        }
    }

    /// Reads the local replicas, decides which databases are full, and sends a due report.
    #[inline(never)]
    pub(crate) fn update(&mut self, facts: &Facts, io: &mut Io, replicas: &Replicas, now: Time) {
        for replica in replicas.values().filter(|replica| replica.shard != META) {
            // A table that loads, or is away with a job, keeps its last sizes.
            let Some(machine) = replica.machine() else { continue };
            let known = self.sizes.get_or_default(replica.shard);
            if known.index > machine.applied_index() {
                continue;
            }
            known.index = machine.applied_index();
            for &database in self.limits.keys() {
                let bytes = machine.quota_memory(database);
                let has_changed = known.bytes.insert(database, bytes) != Some(bytes);
                self.has_news |= has_changed && replica.lead.is_some();
            }
        }
        self.sizes.retain(|shard, _| facts.data_shards.contains(shard));
        let full = self.all().filter(|(_, quota, bytes)| bytes >= quota);
        self.full = full.map(|(database, ..)| database).collect();
        self.warn(io, now);
        let pause = if self.has_news { REPORT_EVERY_MICROS } else { REPEAT_EVERY_MICROS };
        if now.since(self.reported_at) >= pause {
            self.report(facts, io, replicas, now);
        }
    }

    fn warn(&mut self, io: &mut Io, now: Time) {
        for database in self.full.iter() {
            let warn_at = self.warn_at.entry(database).or_default();
            if *warn_at <= now {
                *warn_at = now + WARN_EVERY_MICROS;
                io.notice(Notice::Warning(format!("writes are refused: {}", over_quota(database))));
            }
        }
    }

    /// Sends the sizes of the shards that are led here to all peers.
    fn report(&mut self, facts: &Facts, io: &mut Io, replicas: &Replicas, now: Time) {
        self.has_news = false;
        self.reported_at = now;
        let is_led = |shard| replicas.get(shard).is_some_and(|it| it.lead.is_some());
        let led = self.sizes.iter().filter(|(shard, _)| is_led(**shard));
        let led: Vec<_> = led.map(|(shard, sizes)| (*shard, sizes.clone())).collect();
        if led.is_empty() {
            return;
        }
        let report = Control::DatabaseSizes(led);
        // Messages to a silent peer would only pile up.
        let heard = io.peers.map.keys().copied().filter(|node| io.hears(facts, *node, now));
        for node in heard.collect::<Vec<_>>() {
            io.queue_control(node, &report);
        }
    }

    /// Whether any database has a quota.
    #[inline]
    pub(crate) fn exist(&self) -> bool {
        !self.limits.is_empty()
    }

    /// The databases that have reached their quotas.
    pub fn full(&self) -> DatabaseSet {
        self.full
    }

    /// Each database with a quota: its number, the quota, and its bytes in all shards.
    pub fn all(&self) -> impl Iterator<Item = (u8, u64, u64)> {
        self.limits.iter().map(|(database, quota)| {
            (*database, *quota, self.sizes.values().filter_map(|it| it.bytes.get(database)).sum())
        })
    }
}
