//! The progress and the load of a node's replicas, for its health report (P33).
//!
//! A number of missing entries says little, since it grows with the load. So lag is judged by time:
//! the node samples each commit index once a *period* (about half a second), and a replica is
//! *behind* if it lacks an entry that was committed some seconds ago. A leader judges its
//! followers' logs, and each replica judges what it has applied itself.

use std::collections::BTreeMap;

use flotilla_node_base::facts::Facts;
use flotilla_node_base::health::meters::Window;
use flotilla_node_base::health::vitals::{LeadVitals, Unfit, Vitals};
use flotilla_raft::{FollowerState, Index, Term, Time};
use flotilla_shard::ShardId;

use super::replica::Replica;
use super::replicas::Replicas;

/// A replica is behind if it lacks an entry that was committed this many periods ago: about three
/// and a half seconds.
const BEHIND_PERIODS: usize = 7;
/// Rates are taken over this many periods.
const RATE_PERIODS: usize = 2;

/// The counters of each replica at the ends of the last periods.
#[derive(Debug, Default)]
pub struct Progress(BTreeMap<ShardId, Window<Counters>>);

/// One sample of a replica.
#[derive(Clone, Copy, Debug, Default)]
struct Counters {
    at: Time,
    term: Term,
    commit: Index,
    /// Whether a job has the table: every replica takes that long, so none is behind.
    has_job: bool,
    /// The key lookups of reads since the start.
    reads: u64,
    /// The commands that the replica has proposed in its term as leader.
    writes: u64,
}

impl Progress {
    /// Samples the counters of all replicas, and forgets the replicas that have gone.
    pub fn end_period(&mut self, replicas: &Replicas, now: Time) {
        self.0.retain(|shard, _| replicas.get(*shard).is_some());
        for replica in replicas.values() {
            self.0.entry(replica.shard).or_default().push(Counters {
                at: now,
                term: replica.raft.term(),
                commit: replica.raft.commit_index(),
                has_job: replica.is_offloaded(),
                reads: replica.lookups().0,
                writes: replica.lead.as_ref().map_or(0, |lead| lead.in_flight.total()),
            });
        }
    }

    /// Adds the replicas' part to a node's report.
    pub fn describe(&self, facts: &Facts, replicas: &Replicas, vitals: &mut Vitals) {
        for shard in facts.members.votes_of(facts.me) {
            let unfit = match replicas.get(shard) {
                Some(replica) if replica.is_halted() => Unfit::Halted,
                Some(replica) if replica.is_loaded() && !self.applies_late(replica) => continue,
                _ => Unfit::CatchingUp,
            };
            vitals.unfit.insert(shard, unfit);
        }
        for replica in replicas.values() {
            let reads = self.rate(replica.shard, |counters| counters.reads);
            if reads > 0 {
                vitals.reads_per_second.insert(replica.shard, reads);
            }
            if replica.lead.is_some() {
                vitals.leads.insert(replica.shard, self.lead(replica));
            }
        }
    }

    /// A leader's view of its shard's size, load and followers.
    fn lead(&self, replica: &Replica) -> LeadVitals {
        let table = replica.table_figures();
        let raft = replica.raft.status();
        let writes_per_second = self.rate(replica.shard, |counters| counters.writes);
        let details = (table.expiring_keys > 0 || !table.databases.is_empty())
            .then_some((table.expiring_keys, table.databases));
        let mut lead = LeadVitals {
            keys: table.keys,
            bytes: table.bytes,
            writes_per_second,
            details,
            ..LeadVitals::default()
        };
        let overdue = self.overdue(replica.shard);
        for follower in &raft.followers {
            let Some(node) = replica.node_of(follower.id) else { continue };
            // A new leader knows nothing about a follower until the follower has acknowledged.
            let is_known = follower.matched.0 > 0 || self.has_led_long(replica);
            let lag = raft.commit.0.saturating_sub(follower.matched.0);
            if is_known && lag > 0 {
                lead.lag_entries.insert(node, lag);
            }
            let is_behind = follower.state == FollowerState::Snapshot
                || (is_known && follower.matched < overdue);
            // A learner is expected to lag, and counts for no majority.
            if is_behind && replica.raft.configuration().is_voter(follower.id) {
                lead.behind.push(node);
            }
        }
        lead
    }

    /// Whether the term is so old that every healthy follower has acknowledged.
    fn has_led_long(&self, replica: &Replica) -> bool {
        self.ago(replica.shard, BEHIND_PERIODS)
            .is_some_and(|counters| counters.term == replica.raft.term())
    }

    /// Whether a replica has not applied an overdue entry, and no recent job explains that.
    fn applies_late(&self, replica: &Replica) -> bool {
        let had_job = |ago| self.ago(replica.shard, ago).is_some_and(|counters| counters.has_job);
        replica.applied < self.overdue(replica.shard) && !(0..=BEHIND_PERIODS).any(had_job)
    }

    /// The index that every replica should have by now; 0 while the local replica has too few
    /// samples.
    fn overdue(&self, shard: ShardId) -> Index {
        self.ago(shard, BEHIND_PERIODS).unwrap_or_default().commit
    }

    /// The growth of a counter per second.
    fn rate(&self, shard: ShardId, counter: fn(Counters) -> u64) -> u64 {
        let Some(last) = self.ago(shard, 0) else { return 0 };
        let Some(first) = self.ago(shard, RATE_PERIODS) else { return 0 };
        // The count of writes starts over with each leadership.
        let growth = counter(last).saturating_sub(counter(first));
        growth * 1_000_000 / last.at.since(first.at).max(1)
    }

    /// The sample that was taken this many periods before the latest one, if the replica is that
    /// old.
    fn ago(&self, shard: ShardId, periods: usize) -> Option<Counters> {
        self.0.get(&shard)?.ago(periods)
    }
}
