//! A replica that gets a snapshot eventually catches up, however much clients write (P24).
//!
//! A *copy* lasts from the first chunk of the snapshot until the receiver keeps up with the log and
//! votes. The leader keeps the log for that long, within one budget for the whole node.
//!
//! | the budget is used | the leader |
//! |---|---|
//! | not at all | sends at its rate, which it halves while commits take twice their usual time |
//! | in part | sends as fast as it can |
//! | half | delays the writes of the copied shards, increasingly as the budget shrinks |
//! | completely | drops the log; the receiver needs another snapshot |
//!
//! A copy that makes no progress is given up, so that a broken disk costs neither memory nor speed.
//!
//! The leader keeps that log on disk, by deferring its own snapshots. A follower that needs entries
//! from the disk counts as a copy too.
//!
//! The *budget* is the bytes by which the node's log may exceed its usual maximum. `rounds.rs`
//! defers the snapshots, and the sender asks here for its rate. The node calls [`CatchUp::watch`]
//! at the end of each turn, which also tells the Raft cores how much log to hold.

use flotilla_node_base::Durations;
use flotilla_node_base::event::Notice;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_raft::{FollowerState, Index, ReplicaId, Time};
use flotilla_shard::{NodeId, ShardId};

use crate::replica::Replica;
use crate::replicas::Replicas;
use crate::snapshots::log_size::{FULL_FACTOR, LogMeter};
use crate::snapshots::pace::paced;
use crate::snapshots::send::Sender;

/// A copy without progress is given up after this many election timeouts: 30 s by default.
pub const STALLED_TIMEOUTS: u64 = 75;
/// Writes are delayed only for a copy that has moved within this many election timeouts.
const MOVING_TIMEOUTS: u64 = 10;
/// Delayed writes would use up the rest of the budget in this many seconds.
const SECONDS_LEFT: u64 = 12;
/// The longest delay of one entry, microseconds: far less than the request timeout.
const DELAY_MICROS_MAX: u64 = 250_000;
/// The rate of copies is adapted this often, microseconds.
const ADAPT_EVERY: u64 = 500_000;
/// The maximum number of times that the rate is halved: from 64 MiB/s to 16.
const HALVINGS_MAX: u32 = 2;

/// The copies of shards that are led here.
#[derive(Debug, Default)]
pub struct CatchUp {
    copies: SmallMap<(ShardId, ReplicaId), Copy>,
    /// The shards whose writes are delayed.
    delays: SmallMap<ShardId, Delay>,
    /// The time of the next progress check.
    check_at: Time,
    /// The nodes to which a copy has stalled, and until when the planner gets that report.
    stalled: SmallMap<NodeId, Time>,
    rate: Rate,
}

/// One replica that catches up.
#[derive(Debug)]
struct Copy {
    /// The chunks that the receiver has acknowledged, and its matched index, at the last progress.
    progress: (u32, Index),
    /// The time of the last progress.
    moved_at: Time,
    /// The leader's commit index at the last check at which the follower was replicating. Before
    /// that it is `u64::MAX`, which no follower can reach.
    commit: Index,
    /// The bytes that the shard had appended at the first check.
    appended: Option<u64>,
    /// Whether the copy has stalled or used up the budget. The leader keeps no log for the copy
    /// until it sends the next snapshot.
    is_given_up: bool,
}

/// The throttling of one shard's writes.
#[derive(Debug)]
struct Delay {
    /// The bytes that the shard had appended at the last turn.
    appended: u64,
    /// When the next entry may be proposed.
    until: Time,
}

/// Adapts the rate of copies to the latency of commits.
#[derive(Debug, Default)]
struct Rate {
    /// The number of times that the rate is halved at present.
    halvings: u32,
    /// The mean time of a commit while nothing is sent, microseconds.
    usual_micros: u64,
    /// The number of commits and the sum of their times, as of `counted_at`.
    counted: (u64, u64),
    counted_at: Time,
}

impl CatchUp {
    /// Begins to track a copy when a snapshot is being sent to a replica.
    pub fn begin(&mut self, key: (ShardId, ReplicaId), now: Time) {
        let copy = Copy {
            progress: (0, Index(0)),
            moved_at: now,
            commit: Index(u64::MAX),
            appended: None,
            is_given_up: false,
        };
        if self.copies.get(&key).is_none_or(|known| known.is_given_up) {
            self.copies.insert(key, copy);
        }
    }

    /// Begins to track a copy when a replica needs entries from the disk. A copy that was given up
    /// stays so.
    pub(crate) fn begin_from_disk(&mut self, key: (ShardId, ReplicaId), now: Time) {
        if !self.copies.contains_key(&key) {
            self.begin(key, now);
        }
    }

    /// Adapts the rate of copies to the recent commit times, if that is due.
    #[inline]
    pub(crate) fn watch_rate(&mut self, commit_times: &Durations, now: Time) {
        if now.since(self.rate.counted_at) >= ADAPT_EVERY {
            self.adapt_rate(commit_times, now);
        }
    }

    /// Ends copies that are done or hopeless, and delays writes where the budget runs out.
    #[inline]
    pub(crate) fn watch(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        replicas: &mut Replicas,
        sender: &Sender,
        log: &LogMeter,
        now: Time,
    ) {
        if self.copies.is_empty() {
            return;
        }
        // Collected before the check, so that a shard whose last copy ends is released below.
        let mut shards: Vec<ShardId> = self.copies.keys().map(|key| key.0).collect();
        shards.dedup();
        let (left, budget) = self.budget(facts, replicas, log);
        // The budget is the whole node's, so its end gives up the copies of all shards.
        if left == 0 && self.copies.values().any(|copy| !copy.is_given_up) {
            let text = "a replica does not catch up: the leader drops the log kept for it, and \
                        sends another snapshot";
            io.notice(Notice::Warning(text.to_owned()));
            self.copies.values_mut().for_each(|copy| copy.is_given_up = true);
        } else if now >= self.check_at {
            self.check_at = now + facts.options.election_timeout_ms * 1_000 / 2;
            self.check_progress(facts, io, replicas, sender, now);
        }
        let timeout = MOVING_TIMEOUTS * facts.options.election_timeout_ms * 1_000;
        for shard in shards {
            let is_moving =
                self.of(shard).any(|it| !it.is_given_up && now.since(it.moved_at) < timeout);
            // The limit on the shard's writes, bytes per second; `None` for no limit.
            let rate = (is_moving && left <= budget / 2).then_some(left / SECONDS_LEFT);
            self.delay_writes(replicas, shard, rate, now);
            // The core keeps any amount of log for a copy: this budget is the limit.
            let held = |copy: &Copy| if copy.is_given_up { 0 } else { usize::MAX };
            let held = self.of(shard).map(held).max();
            if let Some(replica) = replicas.get_mut(shard) {
                replica.raft.set_max_held_bytes(held.unwrap_or(facts.held_bytes_per_shard()));
            }
        }
    }

    /// Halves the rate while commits take twice their usual time, and otherwise doubles it again.
    fn adapt_rate(&mut self, commit_times: &Durations, now: Time) {
        let rate = &mut self.rate;
        let counted = (commit_times.count(), commit_times.sum());
        let (count, micros) = std::mem::replace(&mut rate.counted, counted);
        rate.counted_at = now;
        let mean = (counted.1 - micros).checked_div(counted.0 - count);
        if self.copies.is_empty() {
            rate.usual_micros = mean.unwrap_or(0);
            rate.halvings = 0;
        } else if rate.usual_micros > 0 && mean.is_some_and(|mean| mean > 2 * rate.usual_micros) {
            rate.halvings = (rate.halvings + 1).min(HALVINGS_MAX);
        } else {
            rate.halvings = rate.halvings.saturating_sub(1);
        }
    }

    /// Ends the copies whose replica keeps up or is gone, and gives up those that have stalled.
    pub fn check_progress(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        replicas: &Replicas,
        sender: &Sender,
        now: Time,
    ) {
        let timeout = STALLED_TIMEOUTS * facts.options.election_timeout_ms * 1_000;
        let Self { copies, stalled, .. } = self;
        copies.retain(|&(shard, to), copy| {
            let Some(replica) = replicas.get(shard) else { return false };
            copy.appended.get_or_insert(replica.raft.appended_bytes());
            let status = replica.raft.status();
            let follower = status.followers.iter().find(|follower| follower.id == to);
            let node = replica.node_of(to).filter(|node| io.peers.is_linked(*node));
            // The copy ends if this node has stopped leading, or the receiver is no member or has
            // no link.
            let (Some(follower), Some(node)) = (follower, node) else { return false };
            // The follower has all entries that were committed at the previous check.
            let keeps_up = follower.state == FollowerState::Replicate
                && follower.matched >= std::mem::replace(&mut copy.commit, status.commit);
            // The copy of a learner that the map wants as a voter lasts until that learner votes.
            let is_to_vote =
                facts.members.placement(shard).is_some_and(|it| it.wanted().contains(&node));
            if keeps_up && (replica.raft.configuration().is_voter(to) || !is_to_vote) {
                return false;
            }
            let chunks = sender.acked_chunks((shard, to));
            if keeps_up || chunks > copy.progress.0 || follower.matched > copy.progress.1 {
                copy.progress = (chunks.max(copy.progress.0), follower.matched);
                copy.moved_at = now;
            }
            if now.since(copy.moved_at) >= timeout && !copy.is_given_up {
                copy.is_given_up = true;
                stalled.insert(node, now + timeout);
                let text =
                    format!("shard {shard}: the copy to node {node} has stalled and was aborted");
                io.notice(Notice::Warning(text));
            }
            true
        });
    }

    /// Limits a shard's appends to `bytes_per_second`; `None` removes the limit.
    pub fn delay_writes(
        &mut self,
        replicas: &mut Replicas,
        shard: ShardId,
        bytes_per_second: Option<u64>,
        now: Time,
    ) {
        let delays = &mut self.delays;
        let replica = replicas.get_mut(shard);
        let (Some(rate), Some(Replica { raft, lead: Some(lead), .. })) =
            (bytes_per_second, replica)
        else {
            if delays.remove(&shard).is_some()
                && let Some(lead) = replicas.lead_mut(shard)
            {
                lead.is_delayed = false;
            }
            return;
        };
        let appended = raft.appended_bytes();
        let delay = delays.get_or_insert(shard, || Delay { appended, until: now });
        let bytes = appended.saturating_sub(std::mem::replace(&mut delay.appended, appended));
        if bytes > 0 {
            delay.until = paced(delay.until, bytes, rate, now).min(now + DELAY_MICROS_MAX);
        }
        lead.is_delayed = now < delay.until;
    }

    /// The remaining bytes of the budget, and the whole budget: the amount by which the log may
    /// exceed its size without any copy.
    pub(super) fn budget(&self, facts: &Facts, replicas: &Replicas, log: &LogMeter) -> (u64, u64) {
        let data: u64 = replicas.values().filter_map(Replica::known_bytes).sum();
        let budget = facts.options.catch_up_bytes.max(data / 2);
        // Without a copy, the log may reach this multiple of the snapshot threshold.
        let usual = FULL_FACTOR * facts.options.snapshot_log_bytes.max(data / 2);
        let kept: u64 = replicas.values().map(|it| it.raft.kept_log_bytes()).sum();
        let kept = kept.max(self.kept_on_disk(replicas, log));
        ((usual + budget).saturating_sub(kept), budget)
    }

    /// The log since the last snapshot, or since the copies began if that is more, bytes.
    fn kept_on_disk(&self, replicas: &Replicas, log: &LogMeter) -> u64 {
        let since_copy = |replica: &Replica| {
            let copies = self.of(replica.shard).filter(|copy| !copy.is_given_up);
            replica.raft.appended_bytes().checked_sub(copies.filter_map(|it| it.appended).min()?)
        };
        log.grown_on_disk().max(replicas.values().filter_map(since_copy).sum())
    }

    /// Lowers a rate of sending, as far as copies have slowed the commits.
    pub(super) fn slowed(&self, bytes_per_second: u64) -> u64 {
        bytes_per_second >> self.rate.halvings
    }

    /// Panics unless only the writes of shards that are being copied are delayed, and stalled
    /// copies are given up.
    pub(crate) fn check(&self, facts: &Facts, replicas: &Replicas) {
        let stalled_micros_max = (STALLED_TIMEOUTS + 1) * facts.options.election_timeout_ms * 1_000;
        for copy in self.copies.values().filter(|copy| !copy.is_given_up) {
            let stalled_micros = self.check_at.since(copy.moved_at);
            assert!(stalled_micros <= stalled_micros_max, "no log is kept for a stalled copy");
        }
        for replica in replicas.values() {
            let is_delayed = replica.lead.as_ref().is_some_and(|lead| lead.is_delayed);
            let is_copied = self.of(replica.shard).next().is_some();
            assert!(!is_delayed || is_copied, "only a copy delays writes");
        }
    }

    /// The time of the next progress check or the end of a write delay, whichever is first.
    pub fn deadline(&self, now: Time) -> Time {
        if self.copies.is_empty() {
            return Time::NEVER;
        }
        let delays = self.delays.values().map(|delay| delay.until).filter(|until| *until > now);
        delays.fold(self.check_at, Time::min)
    }

    /// The nodes to which a copy has stalled lately.
    pub fn stalled(&self, now: Time) -> Vec<NodeId> {
        self.stalled.iter().filter(|(_, until)| **until > now).map(|(node, _)| *node).collect()
    }

    /// Ends the tracking of a copy. `watch` visits only shards with a copy, so the end of a shard's
    /// last copy releases its writes and its log here.
    pub fn forget(
        &mut self,
        facts: &Facts,
        replicas: &mut Replicas,
        key: (ShardId, ReplicaId),
        now: Time,
    ) {
        let shard = key.0;
        if self.copies.remove(&key).is_none() || self.of(shard).next().is_some() {
            return;
        }
        self.delay_writes(replicas, shard, None, now);
        if let Some(replica) = replicas.get_mut(shard) {
            replica.raft.set_max_held_bytes(facts.held_bytes_per_shard());
        }
    }

    /// Whether the leader of a shard keeps its log for a copy.
    pub fn keeps_log_of(&self, shard: ShardId) -> bool {
        self.of(shard).any(|copy| !copy.is_given_up)
    }

    /// The copies of a shard.
    fn of(&self, shard: ShardId) -> impl Iterator<Item = &Copy> {
        self.copies.iter().filter(move |(key, _)| key.0 == shard).map(|(_, copy)| copy)
    }
}
