//! The shards' side of the [budget](flotilla_node_base::budget): logs, snapshots, feeds and moves.
//!
//! After each memory measurement, the node counts the shards' buffers, computes a new budget, and
//! calls [`spend`]. That divides the logs' share among the Raft cores, which enforce it. A feed,
//! for a Redis replica or a save, is dropped if feeds exceed their share.
//!
//! A snapshot copies on write, so it keeps the *old values* of the keys that change before the
//! snapshot reaches them. At the end of each turn, [`SnapshotPace`] makes writes wait while the old
//! values exceed their limit.

use flotilla_node_base::budget::{Buffer, Buffers};
use flotilla_node_base::facts::Facts;
use flotilla_raft::Time;
use flotilla_shard::META;

use crate::archive_pace::ArchivePace;
use crate::replica::Replica;
use crate::replicas::Replicas;

/// The logs' budget is divided in this many *steps*. Each share is a whole number of steps, so that
/// it seldom changes.
const STEPS: u64 = 64;
/// An idle shard may have this many steps of writes in flight, so that a new load starts quickly.
const IN_FLIGHT_STEPS_MIN: u64 = STEPS / 8;
/// Each measurement forgets one in this many of a log's recent bytes (a moving average).
const DECAY_PARTS: u64 = 8;
/// After a wait has timed out, old values may grow by this part of their limit before the next one.
const REGROWTH_PARTS: u64 = 16;
/// Writes wait for a snapshot at most this long at a time, microseconds. One large old value would
/// else stop them until the snapshot reaches its key.
const HELD_MICROS_MAX: u64 = 250_000;
/// A follower that waits for its snapshot looks again after this time, microseconds.
const DEFERRED_MICROS: u64 = 5_000;

/// One replica's share of the logs' budget, which follows its share of the writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogShare {
    /// The bytes that the log had appended at the last measurement.
    appended: u64,
    /// The appended bytes, of which older ones count less.
    recent: u64,
    /// The bytes of applied entries that the log keeps in memory.
    tail: u64,
    /// The bytes of entries at each stage before they are applied.
    in_flight: u64,
}

/// Makes writes wait while the old values of snapshots, or of saves, exceed their share.
/// `node-clients/write_limits.rs` has a second one for saves.
#[derive(Debug, Default)]
pub struct SnapshotPace {
    /// The start of the present wait, if writes wait.
    held_since: Option<Time>,
    /// The old values when writes last went on although there were too many.
    forgiven: u64,
}

impl SnapshotPace {
    /// Returns whether writes must wait, given `old` bytes of old values and their `limit`. A wait
    /// lasts at most `held_micros_max`. Then writes go on until the old values have grown by one in
    /// [`REGROWTH_PARTS`] of the limit.
    pub fn holds(&mut self, old: u64, limit: u64, held_micros_max: u64, now: Time) -> bool {
        let is_overdue = self.held_since.is_some_and(|since| now.since(since) >= held_micros_max);
        self.forgiven = if is_overdue { old } else { self.forgiven.min(old) };
        let holds = old > limit.max(self.forgiven + limit / REGROWTH_PARTS);
        self.held_since = holds.then(|| self.held_since.unwrap_or(now));
        holds
    }

    /// Lets leaders stop proposing, and followers stop applying, while the snapshot that the node
    /// `is_creating` must catch up.
    #[inline]
    pub(super) fn pace_writes(
        &mut self,
        facts: &Facts,
        replicas: &mut Replicas,
        is_creating: bool,
        now: Time,
    ) {
        if is_creating || self.held_since.is_some() {
            self.hold_writes(facts, replicas, is_creating, now);
        }
    }

    /// Makes the replicas with old values wait, or releases them.
    fn hold_writes(
        &mut self,
        facts: &Facts,
        replicas: &mut Replicas,
        is_creating: bool,
        now: Time,
    ) {
        let old = if is_creating { replicas.old_value_bytes() } else { 0 };
        let limit = facts.budget.old_values_hard_limit();
        let has_held = self.held_since.is_some();
        let holds = self.holds(old, limit, HELD_MICROS_MAX, now);
        // No replica waits, and none has to be released.
        if !holds && !has_held {
            return;
        }
        for replica in replicas.values_mut() {
            // A shard without old values is not the cause, and goes on.
            let waits =
                holds && replica.machine().is_some_and(|machine| machine.copied_bytes() > 0);
            match &mut replica.lead {
                Some(lead) => lead.awaits_snapshot = waits,
                // A follower can't stop its leader's proposals, so it applies them later.
                None if waits => replica.deferred_until = Some(now + DEFERRED_MICROS),
                // A follower's wait ends by its timer.
                None => {}
            }
        }
    }
}

/// Adds the buffers of the replicas' logs and tables to a measurement.
pub(super) fn count(replicas: &Replicas, used: &mut Buffers) {
    used[Buffer::Log] = replicas.values().map(|replica| replica.raft.memory_bytes()).sum();
    for machine in replicas.values().filter_map(Replica::machine) {
        used[Buffer::Snapshots] += machine.copied_bytes();
        used[Buffer::Feeds] += machine.feed_bytes();
        used[Buffer::Moves] += machine.move_bytes();
        used[Buffer::Replies] += machine.kept_reply_bytes();
    }
}

/// Applies the shares of a new budget, and drops the longest feed if the feeds exceed theirs.
pub(super) fn spend(facts: &Facts, replicas: &mut Replicas, pace: &ArchivePace) {
    share_among_logs(facts, replicas);
    let excess = facts.budget.used[Buffer::Feeds].saturating_sub(facts.budget.feeds_share());
    if excess == 0 {
        return;
    }
    // The effects that writes wait for stay, as long as they alone fit into the share.
    let awaited = |replica| pace.awaited_bytes(replicas, replica);
    let keeps_awaited = replicas.values().map(awaited).sum::<u64>() <= facts.budget.feeds_share();
    let spare_bytes = replicas.values().filter_map(|replica| {
        let kept = if keeps_awaited { awaited(replica) } else { 0 };
        Some((replica.machine()?.feed_bytes() - kept, replica.shard))
    });
    // The reader learns of its loss when it reads on, and the node then logs a warning.
    if let Some((spare, shard)) = spare_bytes.max()
        && let Some(machine) = replicas.get_mut(shard).and_then(Replica::machine_mut)
    {
        machine.drop_longest_feed(excess.min(spare) as usize);
    }
}

/// Divides the logs' budget among the data shards, in proportion to their recent writes.
fn share_among_logs(facts: &Facts, replicas: &mut Replicas) {
    let data_replicas = || replicas.values().filter(|replica| replica.shard != META);
    let added_bytes = |replica: &Replica| {
        replica.raft.appended_bytes().saturating_sub(replica.log_share.appended)
    };
    // An idle node keeps the proportions of its last load.
    let is_idle = data_replicas().all(|replica| added_bytes(replica) == 0);
    let kept_parts = if is_idle { DECAY_PARTS } else { DECAY_PARTS - 1 };
    let recent_bytes = |replica: &Replica| {
        replica.log_share.recent / DECAY_PARTS * kept_parts + added_bytes(replica)
    };
    // A shard without writes has a weight too, and so gets at least one step.
    let weight = |replica: &Replica| recent_bytes(replica) + 1;
    let total_weight: u64 = data_replicas().map(weight).sum();

    // Only a changed replica is borrowed mutably, since that invalidates its cached summary.
    let mut changed = Vec::new();
    for replica in data_replicas() {
        let steps = (weight(replica) * STEPS).div_ceil(total_weight);
        // The tail serves followers that lag.
        let has_followers = replica.raft.configuration().members().len() > 1;
        let tail_steps = if has_followers { steps } else { 1 };
        let share = LogShare {
            appended: replica.raft.appended_bytes(),
            recent: recent_bytes(replica),
            tail: facts.budget.log_tail() * tail_steps / STEPS,
            in_flight: facts.budget.in_flight() * steps.max(IN_FLIGHT_STEPS_MIN) / STEPS,
        };
        if share != replica.log_share {
            changed.push((replica.shard, share));
        }
    }
    for (shard, share) in changed {
        let Some(Replica { raft, log_share, .. }) = replicas.get_mut(shard) else {
            continue;
        };
        *log_share = share;
        raft.set_max_window_bytes(share.tail as usize);
        raft.set_max_inflight_bytes(share.in_flight as usize);
        raft.set_max_unapplied_bytes(share.in_flight as usize);
        raft.set_max_pending_bytes(share.in_flight as usize);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_wait_for_a_snapshot_only_for_a_limited_time() {
        let mut pace = SnapshotPace::default();
        let holds = [0, HELD_MICROS_MAX - 1, HELD_MICROS_MAX]
            .map(|micros| pace.holds(2_000, 1_000, HELD_MICROS_MAX, Time(micros)));
        assert_eq!(holds, [true, true, false]);
    }
}
