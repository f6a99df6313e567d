//! Back pressure from archivers (P38): a leader holds writes while an archiver is behind.
//!
//! A shard drops the oldest effects of its backlog when the memory is short. That tears a hole into
//! an archive, unless the archiver has those effects in its spool. So the *unspooled* effects on a
//! node have a limit, well below the size at which the node drops any. The leader holds the writes,
//! since a client's node may have no replica of the shard. The node's replica of the meta shard
//! tells how far each spool reaches.
//!
//! An archiver that is dead, hung or too slow must not stop the cluster. So each wait has a
//! [`Goal`]. An archiver that misses its goal is *late*, and no write waits for a late archiver.
//!
//! Invariant: one wait lasts at most [`WAIT_MICROS_MAX`], and an archiver's failed waits are at
//! least [`LATE_MICROS_MIN`] apart.

use std::collections::BTreeMap;

use flotilla_kv::Machine;
use flotilla_kv::changes::{Reader, Readers};
use flotilla_node_base::event::Notice;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_raft::Time;
use flotilla_shard::{META, ShardId};

use crate::replica::Replica;
use crate::replicas::Replicas;

/// The time that an archiver has for a goal, unless the request timeout is short.
const WAIT_MICROS_MAX: u64 = 3_000_000;
/// A goal lies this far beyond the effects that exceed the limit, so an archiver that slows the
/// writers takes at least so many bytes in each wait.
const GOAL_BYTES: u64 = 8 << 20;
/// An archiver stays late this long, so failed waits take less than a tenth of the time.
pub const LATE_MICROS_MIN: u64 = 10 * WAIT_MICROS_MAX;

/// The waits for all archivers.
#[derive(Debug, Default)]
pub(super) struct ArchivePace {
    /// By the archiver's name. An archiver without an entry keeps up.
    lagging: BTreeMap<String, Lag>,
    /// The shards whose writes wait.
    held: Vec<ShardId>,
}

#[derive(Debug)]
enum Lag {
    /// Writes have waited for the archiver since this time.
    Awaited { goal: Goal, since: Time, has_paused: bool },
    /// The archiver is late until this time, and until it has passed the goal.
    Late { goal: Goal, until: Time },
}

/// An entry whose effects an archiver must spool.
#[derive(Clone, Copy, Debug)]
struct Goal {
    shard: ShardId,
    index: u64,
}

impl ArchivePace {
    /// Holds or releases the writes of the shards that this node leads.
    #[inline]
    pub(super) fn pace_writes(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        replicas: &mut Replicas,
        now: Time,
    ) {
        if readers_in(replicas).is_some() || !self.held.is_empty() {
            self.hold_writes(facts, io, replicas, now);
        }
    }

    fn hold_writes(&mut self, facts: &Facts, io: &mut Io, replicas: &mut Replicas, now: Time) {
        let held = self.shards_to_hold(facts, io, replicas, now);
        // A mutable borrow invalidates a replica's cached summary, so only these are borrowed.
        for shard in self.held.iter().chain(&held) {
            if let Some(lead) = replicas.lead_mut(*shard) {
                lead.awaits_archiver = held.contains(shard);
            }
        }
        self.held = held;
    }

    fn shards_to_hold(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        replicas: &Replicas,
        now: Time,
    ) -> Vec<ShardId> {
        let mut held = Vec::new();
        let Some(readers) = readers_in(replicas) else { return held };
        let limit = facts.budget.unspooled_share();
        let machines = replicas.values().filter_map(Replica::machine);
        if machines.map(Machine::feed_bytes).sum::<u64>() <= limit {
            return held;
        }
        self.lagging.retain(|name, lag| readers.all.get(name).is_some_and(|it| !lag.ends(it, now)));
        for (name, archiver) in archivers(readers) {
            let Some((shards, goal)) = shards_behind(replicas, archiver, limit) else { continue };
            let new = Lag::Awaited { goal, since: now, has_paused: false };
            if self.lagging.entry(name.clone()).or_insert(new).holds(facts, io, name, now) {
                held.extend(shards);
            }
        }
        held
    }

    /// The bytes of a replica's backlog that the node must not drop: those that an archiver lacks,
    /// unless that archiver is late.
    pub(super) fn awaited_bytes(&self, replicas: &Replicas, replica: &Replica) -> u64 {
        let is_late = |name| matches!(self.lagging.get(name), Some(Lag::Late { .. }));
        let all = readers_in(replicas).into_iter().flat_map(archivers);
        let awaited = all.filter(|(name, _)| !is_late(*name));
        awaited.map(|(_, archiver)| unspooled_bytes(replica, archiver)).max().unwrap_or(0)
    }
}

impl Lag {
    /// Whether the archiver has caught up.
    fn ends(&self, archiver: &Reader, now: Time) -> bool {
        let has_passed = |goal: &Goal| archiver.first_unspooled(goal.shard.0) > goal.index;
        match self {
            Self::Awaited { goal, .. } => has_passed(goal),
            Self::Late { goal, until } => has_passed(goal) && *until <= now,
        }
    }

    /// Returns whether writes wait in this turn. Declares an archiver late after its time.
    fn holds(&mut self, facts: &Facts, io: &mut Io, name: &str, now: Time) -> bool {
        let Self::Awaited { goal, since, has_paused } = self else { return false };
        // A held write must still commit within its request timeout.
        let wait_micros = WAIT_MICROS_MAX.min(facts.options.request_timeout_ms * 1_000 * 2 / 3);
        if now.since(*since) >= wait_micros {
            io.notice(Notice::Warning(format!(
                "the archiver '{name}' does not keep up, so writes no longer wait for it, and its \
                 archive may get a hole: check that it runs, and has CPU time and a free disk"
            )));
            *self = Self::Late { goal: *goal, until: now + LATE_MICROS_MIN };
            return false;
        }
        // The archiver gets a transaction only with all its parts, and one part may be held.
        if now.since(*since) >= wait_micros / 2 && !*has_paused {
            *has_paused = true;
            return false;
        }
        true
    }
}

/// The led shards that must wait for an archiver, and the goal of a new wait. `None` if the node's
/// unspooled effects are within `limit`, or if other nodes lead the shards that have too many.
fn shards_behind(
    replicas: &Replicas,
    archiver: &Reader,
    limit: u64,
) -> Option<(Vec<ShardId>, Goal)> {
    let data_replicas = replicas.values().filter(|replica| replica.shard != META);
    let mut sizes: Vec<_> = data_replicas.map(|it| (it, unspooled_bytes(it, archiver))).collect();
    let excess = sizes.iter().map(|(_, bytes)| bytes).sum::<u64>().checked_sub(limit)?;
    // A shard within its even part goes on, so the node has less than twice the limit.
    let even_part = limit / sizes.len().max(1) as u64;
    sizes.retain(|(replica, bytes)| replica.lead.is_some() && *bytes > even_part);

    let (largest, _) = sizes.iter().max_by_key(|(_, bytes)| *bytes)?;
    let mut goal = Goal { shard: largest.shard, index: 0 };
    let mut goal_bytes = 0;
    for (last_index, bytes) in unspooled_blocks(largest, archiver) {
        goal.index = last_index;
        goal_bytes += bytes;
        if goal_bytes >= excess + GOAL_BYTES {
            break;
        }
    }
    Some((sizes.iter().map(|(replica, _)| replica.shard).collect(), goal))
}

fn unspooled_bytes(replica: &Replica, archiver: &Reader) -> u64 {
    unspooled_blocks(replica, archiver).map(|(_, bytes)| bytes).sum()
}

/// The blocks of a backlog that an archiver lacks, each as its last entry and its bytes.
fn unspooled_blocks(replica: &Replica, archiver: &Reader) -> impl Iterator<Item = (u64, u64)> {
    let first = archiver.first_unspooled(replica.shard.0);
    replica.machine().into_iter().flat_map(move |machine| machine.backlog_blocks(first))
}

/// The archivers that can continue, with their names.
fn archivers(readers: &Readers) -> impl Iterator<Item = (&String, &Reader)> {
    readers.all.iter().filter(|(_, reader)| reader.archive.is_some() && !reader.is_lost)
}

/// The readers of the stream of changes, as this node's replica of the meta shard has them.
#[inline]
pub fn readers_in(replicas: &Replicas) -> Option<&Readers> {
    replicas.get(META)?.machine()?.readers()
}
