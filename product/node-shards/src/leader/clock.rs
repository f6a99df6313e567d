//! The clock of a shard (P9).
//!
//! The leader stamps each entry with the *shard clock*, and keys expire by these timestamps alone.
//! The shard clock follows the median of the voters' wall clocks. Every frame between nodes carries
//! the sender's wall clock, but arrives after an unknown delay. So a node knows only a lower and an
//! upper bound of each clock ([`estimate`]), and of the median. Timestamps use the lower bound. The
//! median needs the clocks of a quorum; with fewer, one wrong clock could decide alone.
//!
//! The median jumps when wall clocks are set, but the shard clock cannot go back. The leader
//! detects a jump when the median's bounds leave its earlier bounds, which no delay can cause. The
//! shard clock follows a forward jump. After a backward jump the shard clock keeps its pace and
//! runs *ahead* of the median by the size of the jump. Entries replicate this amount, and later
//! forward jumps reduce it first.
//!
//! Invariants:
//! - Entry timestamps never decrease.
//! - A reading of the shard clock is never behind the median's lower bound. A leader that knows too
//!   few clocks has no reading, and repeats the last timestamp: keys then expire late, not early.
//! - While all wall clocks are right, the amount by which the shard clock is ahead does not change.
//!   The exception is a new leader that can't tell a long pause from a correction of the wall
//!   clocks, and drops the amount (`first_ahead`).
//!
//! `Clock` has a node's estimates of its peers' wall clocks. Each leader has a `ShardClock`, from
//! which `LeaderState::entry` takes the timestamps. A leader's *baseline* is its earlier bounds of
//! the median. All bounds are offsets from the monotonic clock, so passing time does not move them.

mod estimate;

use std::collections::BTreeMap;

use flotilla_kv::Machine;
use flotilla_node_base::event::{Notice, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_raft::Time;
use flotilla_shard::{META, NodeId};
use smallvec::SmallVec;

use crate::leader::clock::estimate::{Bounds, Estimate, offset_ms};
use crate::replica::Replica;
use crate::replicas::Replicas;

/// A larger move of the median against the monotonic clock is a jump, milliseconds. Smaller moves
/// come from clock synchronization; the shard clock then waits for the median if necessary.
const JUMP_MS: u64 = 250;
/// Jumps of at least this many milliseconds are reported to the operator.
const REPORTED_MS: u64 = 1_000;
/// The interval at which a leader checks its shard clocks for jumps, microseconds.
const CHECK_MICROS: u64 = 1_000_000;
/// Synchronized clocks drift apart by less than one part in this many.
const DRIFT_PART: u64 = 1_000;
/// A new leader cannot know whether clocks were set since the last timestamp. It assumes so if the
/// shard clock was more than this many milliseconds ahead and the median has caught up.
const CERTAIN_MS: u64 = 60_000;

/// Estimates of the other nodes' wall clocks.
#[derive(Debug, Default)]
pub struct Clock {
    estimates: SmallMap<NodeId, Estimate>,
    /// When the shard clocks were last checked for jumps.
    checked_at: Time,
}

impl Clock {
    /// Records the reading of a frame that `node` has queued on its main link.
    pub fn on_reading(&mut self, node: NodeId, wall_ms: u64) {
        self.estimates.get_or_insert(node, Estimate::default).on_reading(wall_ms);
    }

    /// Records the reading of the echo with which `node` has answered a probe.
    pub fn on_echo(&mut self, node: NodeId, wall_ms: u64, probed_at: Time) {
        if let Some(estimate) = self.estimates.get_mut(&node) {
            estimate.on_echo(wall_ms, probed_at);
        }
    }

    /// Records that `node` has a new main link.
    pub fn on_new_link(&mut self, node: NodeId) {
        if let Some(estimate) = self.estimates.get_mut(&node) {
            estimate.on_new_link();
        }
    }

    /// Takes the turn's readings into the estimates. `now` must be read after the turn's frames.
    pub fn end_turn(&mut self, now: Now) {
        for estimate in self.estimates.values_mut() {
            estimate.end_turn(now);
        }
    }

    /// Checks the shards led here for wall-clock jumps, about once a second. Replicates a jump at
    /// once, since absolute expiry times depend on it, and warns the operator.
    pub(crate) fn watch(&mut self, facts: &Facts, io: &mut Io, replicas: &mut Replicas, now: Now) {
        let since = now.time.since(self.checked_at);
        if since < CHECK_MICROS {
            return;
        }
        self.checked_at = now.time;
        let mut warnings = BTreeMap::<String, Vec<String>>::new();
        let shards = replicas.shards_of(|_| true);
        // The meta shard has no keys.
        for shard in shards.into_iter().filter(|shard| *shard != META) {
            let reading =
                replicas.get(shard).and_then(|replica| self.of_shard(facts, replica, now));
            let Some(reading) = reading else { continue };
            let Some(replica) = replicas.get_mut(shard) else { continue };
            let known_ms = replica.machine().map(Machine::ahead_ms);
            let Some(lead) = &mut replica.lead else { continue };
            if let Some(text) = lead.clock.check(reading, since) {
                warnings.entry(text).or_default().push(shard.to_string());
            }
            // The replicas learn the new amount from the next entry.
            if known_ms != Some(reading.ahead_ms) {
                lead.request_entry();
            }
        }
        for (text, shards) in warnings {
            let are = if shards.len() == 1 { "shard" } else { "shards" };
            io.notice(Notice::Warning(format!("{are} {}: {text}", shards.join(", "))));
        }
    }

    /// The clock of a shard, if this replica leads it and knows enough of its voters' clocks.
    pub(crate) fn of_shard(&self, facts: &Facts, replica: &Replica, now: Now) -> Option<Reading> {
        if !replica.is_open() {
            return None;
        }
        let median = self.median(replica.voters(), facts.me, now)?;
        Some(replica.lead.as_ref()?.clock.read(replica.machine()?, median, now))
    }

    /// The bounds of the median of the voters' wall clocks; of the lower median for an even count.
    /// `None` while fewer than a quorum of clocks are known.
    pub(crate) fn median(
        &self,
        voters: impl Iterator<Item = NodeId>,
        me: NodeId,
        now: Now,
    ) -> Option<Bounds> {
        let mut count = 0;
        let mut known = SmallVec::<Bounds, 8>::new();
        for node in voters {
            count += 1;
            if node == me {
                known.push(Bounds::exactly(offset_ms(now.wall_ms, now.time)));
            } else if let Some(bounds) = self.estimates.get(&node).and_then(|it| it.bounds) {
                known.push(bounds);
            }
        }
        // With fewer clocks than a quorum, one wrong clock could decide alone.
        if known.len() < count / 2 + 1 {
            return None;
        }
        // Of two middle clocks the lower one counts, so that one fast clock expires no key.
        let middle = (known.len() - 1) / 2;
        known.sort_unstable_by_key(|bounds| bounds.least_ms);
        let least_ms = known[middle].least_ms;
        known.sort_unstable_by_key(|bounds| bounds.most_ms);
        Some(Bounds { least_ms, most_ms: known[middle].most_ms })
    }

    /// The lower bound of [`Self::median`], milliseconds since 1970.
    pub(crate) fn median_ms(
        &self,
        voters: impl Iterator<Item = NodeId>,
        me: NodeId,
        now: Now,
    ) -> Option<u64> {
        Some(self.median(voters, me, now)?.earliest_ms(now.time))
    }

    /// The median of all nodes' wall clocks, for commands that run on this node and not in a shard.
    /// This node's own clock while fewer than a majority are known.
    pub fn of_cluster_ms(&self, facts: &Facts, io: &Io) -> u64 {
        let nodes = io.peers.map.keys().copied().chain([facts.me]);
        self.median_ms(nodes, facts.me, facts.last_now).unwrap_or(facts.last_now.wall_ms)
    }
}

/// The clock of a shard, as its leader keeps it.
#[derive(Debug, Default)]
pub(crate) struct ShardClock {
    /// The timestamp of the last entry that this leader proposed, milliseconds.
    stamp_ms: u64,
    /// How far the shard clock is ahead of the median, milliseconds.
    ahead_ms: u64,
    /// The bounds that all readings since the last jump put on the median. `None` before the first
    /// reading of the term.
    baseline: Option<Bounds>,
    /// The sum of the jumps since the last periodic check.
    jumps: Jump,
}

/// A jump of the wall clocks.
#[derive(Clone, Copy, Debug, Default)]
struct Jump {
    /// How far the median jumped forward, milliseconds; negative for a backward jump.
    median_ms: i64,
    /// How far the shard clock jumped forward as a result, milliseconds.
    clock_ms: u64,
}

/// A reading of a shard clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Reading {
    /// The timestamp that an entry would get, milliseconds.
    pub(crate) clock_ms: u64,
    /// How far the shard clock is ahead of the median, milliseconds.
    ahead_ms: u64,
    /// The bounds of the median now.
    median: Bounds,
    /// The shard clock's baseline after this reading.
    baseline: Bounds,
    /// The median's jump since the last adopted reading, if any, milliseconds; negative if
    /// backward.
    jump: Option<i64>,
}

impl ShardClock {
    /// Reads the shard clock, given the median of the wall clocks. All entries of earlier terms
    /// must be applied.
    pub(crate) fn read(&self, machine: &Machine, median: Bounds, now: Now) -> Reading {
        let last_ms = self.stamp_ms.max(machine.clock_ms());
        let (ahead_ms, jump, baseline) = if let Some(baseline) = self.baseline {
            // The median has jumped only as far as its bounds have left the baseline.
            let moved_ms = baseline.distance_ms(median);
            if moved_ms.unsigned_abs() <= JUMP_MS {
                (self.ahead_ms, None, baseline.narrowed(median))
            } else {
                (ahead_after_jump(self.ahead_ms, moved_ms), Some(moved_ms), median)
            }
        } else {
            let latest_ms = median.latest_ms(now.time);
            let (ahead_ms, jump) = first_ahead(machine.ahead_ms(), last_ms, latest_ms);
            // This is the term's first reading. The last timestamp also bounds the median from
            // below. If a later, tighter upper bound falls under it, the clocks were set back, and
            // the baseline then shows that jump.
            let least_ms = offset_ms(last_ms.saturating_sub(ahead_ms), now.time);
            (ahead_ms, jump, median.narrowed(Bounds { least_ms, most_ms: i64::MAX }))
        };
        let median_ms = median.earliest_ms(now.time);
        // After a step back that is too small for a jump, the shard clock waits at `last_ms`.
        let clock_ms = last_ms.max(median_ms.saturating_add(ahead_ms));
        Reading { clock_ms, ahead_ms, median, baseline, jump }
    }

    /// Adopts a reading and records its jump, if any.
    fn take(&mut self, reading: Reading) {
        if let Some(by_ms) = reading.jump {
            // A forward jump first uses up the amount by which the clock was ahead.
            let used_up_ms = self.ahead_ms.saturating_sub(reading.ahead_ms);
            let clock_ms = u64::try_from(by_ms).unwrap_or(0).saturating_sub(used_up_ms);
            self.jumps.median_ms = self.jumps.median_ms.saturating_add(by_ms);
            self.jumps.clock_ms = self.jumps.clock_ms.saturating_add(clock_ms);
        }
        self.baseline = Some(reading.baseline);
        self.ahead_ms = reading.ahead_ms;
    }

    /// Returns the next entry's timestamp, which never decreases, and how far the clock is ahead if
    /// the replicas do not know that yet. Without a reading the clock stands still.
    pub(crate) fn timestamp(
        &mut self,
        reading: Option<Reading>,
        machine: &Machine,
    ) -> (u64, Option<u64>) {
        self.stamp_ms = self.stamp_ms.max(machine.clock_ms());
        let Some(reading) = reading else { return (self.stamp_ms, None) };
        self.take(reading);
        self.stamp_ms = self.stamp_ms.max(reading.clock_ms);
        let changed_ahead_ms = (self.ahead_ms != machine.ahead_ms()).then_some(self.ahead_ms);
        (self.stamp_ms, changed_ahead_ms)
    }

    /// Runs the periodic check, `since` microseconds after the previous one. Returns a warning for
    /// the operator, if any.
    fn check(&mut self, reading: Reading, since: u64) -> Option<String> {
        self.take(reading);
        // The baseline follows the median's drift, which would otherwise add up to a jump.
        let drift_ms = i64::try_from(since / 1_000 / DRIFT_PART).unwrap_or(i64::MAX);
        self.baseline = Some(reading.baseline.widened(drift_ms).narrowed(reading.median));
        let jump = std::mem::take(&mut self.jumps);
        (jump.median_ms.unsigned_abs() >= REPORTED_MS).then(|| jump.text(self.ahead_ms))
    }
}

impl Jump {
    /// Describes the jump's effect on a shard whose clock is now `ahead_ms` ahead of the median.
    fn text(self, ahead_ms: u64) -> String {
        let by = span(self.median_ms.unsigned_abs());
        if self.median_ms < 0 {
            let ahead = span(ahead_ms);
            format!(
                "the wall clocks of a majority went back by {by}: existing keys still expire by a \
                 clock that is {ahead} ahead of them, and new expiry times are correct; no action \
                 is needed"
            )
        } else if self.clock_ms >= REPORTED_MS {
            let skipped = span(self.clock_ms);
            format!(
                "the wall clocks of a majority went ahead by {by}: keys that had less than \
                 {skipped} to live have expired; if these clocks are wrong, correct them, and new \
                 expiry times are correct at once"
            )
        } else {
            format!(
                "the wall clocks of a majority went ahead by {by}, after they had been behind: no \
                 key has expired as a result"
            )
        }
    }
}

/// Formats a duration in the largest unit that fits at least twice.
fn span(ms: u64) -> String {
    const UNITS: [(u64, &str); 4] =
        [(86_400_000, "days"), (3_600_000, "hours"), (60_000, "minutes"), (1_000, "seconds")];
    let (unit_ms, unit) =
        UNITS.into_iter().find(|(unit_ms, _)| ms >= 2 * unit_ms).unwrap_or((1, "ms"));
    format!("{} {unit}", (ms + unit_ms / 2) / unit_ms)
}

/// For a new leader: how far the shard clock is ahead, and the median's jump since the last
/// timestamp, if any. `last_ms` is that timestamp, `known_ms` is how far the clock was ahead then,
/// as replicated, and `median_ms` is the median's upper bound.
fn first_ahead(known_ms: u64, last_ms: u64, median_ms: u64) -> (u64, Option<i64>) {
    if known_ms > CERTAIN_MS && median_ms >= last_ms {
        // The shard clock was far ahead, and the median has since reached the last timestamp.
        // Either that much time has passed without an entry, or slow wall clocks were corrected.
        // After a correction, staying ahead would expire all keys early. So the leader drops the
        // amount, which at worst lets some keys live longer.
        return (0, None);
    }
    // The last timestamp lies this far beyond all that the median explains, so the wall clocks have
    // gone back by at least as much.
    let lost_ms = last_ms.saturating_sub(median_ms.saturating_add(known_ms));
    if lost_ms <= JUMP_MS {
        return (known_ms, None);
    }
    (known_ms.saturating_add(lost_ms), Some(-i64::try_from(lost_ms).unwrap_or(i64::MAX)))
}

/// How far the shard clock is ahead after a jump of the median.
fn ahead_after_jump(ahead_ms: u64, jumped_ms: i64) -> u64 {
    match u64::try_from(jumped_ms) {
        Ok(jumped_ms) => ahead_ms.saturating_sub(jumped_ms),
        Err(_) => ahead_ms.saturating_add(jumped_ms.unsigned_abs()),
    }
}

/// How far the wall clock has jumped since `before`, milliseconds; negative if backward.
pub fn wall_shift_ms(now: Now, before: Now) -> i64 {
    offset_ms(now.wall_ms, now.time).saturating_sub(offset_ms(before.wall_ms, before.time))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

    fn at(ms: u64, wall_ms: u64) -> Now {
        Now { time: Time(ms * 1_000), wall_ms }
    }

    #[test]
    fn a_minority_of_clocks_decides_nothing() {
        let clock = Clock::default();
        assert_eq!(clock.median_ms(NODES.into_iter(), NodeId(1), at(0, 500)), None);
        assert_eq!(clock.median_ms(NODES.into_iter().take(1), NodeId(1), at(0, 500)), Some(500));
    }

    #[test]
    fn one_wrong_clock_does_not_move_the_median_and_it_advances() {
        let mut clock = Clock::default();
        clock.on_reading(NodeId(2), 1_000);
        clock.on_reading(NodeId(3), 999_999);
        clock.end_turn(at(0, 1_001));
        assert_eq!(clock.median_ms(NODES.into_iter(), NodeId(1), at(0, 1_001)), Some(1_001));
        assert_eq!(clock.median_ms(NODES.into_iter(), NodeId(1), at(50, 1_051)), Some(1_051));
    }

    /// An operator may stop a cluster with slow clocks, correct them and restart. That must not
    /// expire every key with a TTL.
    #[test]
    fn a_leader_that_begins_takes_an_hour_for_an_hour_only_once() {
        assert_eq!(first_ahead(0, 1_000, 2_000), (0, None));
        assert_eq!(first_ahead(0, 9_000, 2_000), (7_000, Some(-7_000)));
        assert_eq!(first_ahead(7_000, 9_000, 3_000), (7_000, None), "a second has passed");
        assert_eq!(first_ahead(7_000, 9_000, 1_900), (7_000, None), "no jump");
        assert_eq!(first_ahead(7_000, 9_000, 99_000), (7_000, None));
        assert_eq!(first_ahead(3_600_000, 9_000_000, 9_000_000), (0, None));
    }

    #[test]
    fn times_are_told_in_units_that_people_use() {
        let spans = [1_499, 3_499, 119_000, 5 * 3_600_000, 365 * 86_400_000].map(span);
        assert_eq!(spans, ["1499 ms", "3 seconds", "119 seconds", "5 hours", "365 days"]);
    }
}
