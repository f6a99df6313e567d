//! The shard clock, which a shard's log replicates and which alone expires keys (P9).
//!
//! - While the simulator has kept all wall clocks right, the shard clock reports no lead and never
//!   exceeds the true time by more than the wall clocks do, however late the messages are.
//! - Otherwise the clock, minus the lead that it reports, never exceeds the run's bound on wall
//!   clock errors.
//! - The clock never exceeds the median of the voters' wall clocks, so a minority of wrong clocks
//!   cannot move it.
//! - A value never expires before this clock says so. A write's timestamp is at least every clock
//!   that was applied before the write was sent, and no client sees the value gone before some
//!   replica has applied the clock that ends it. So the earliest time of an expiry is known
//!   exactly, without an allowance for wrong clocks or delays.

use std::collections::BTreeMap;

use flotilla_node::Inspection;
use flotilla_shard::{META, ShardId};

use super::{Checkers, View};
use crate::clock::Clocks;
use crate::counters::Counters;
use crate::fault::Fault;

/// A median that moves by no more than this was not set (P9): a clock that is ahead of it stays so
/// by as much as before, milliseconds. A clock that was ahead may show that much more afterwards.
const NO_JUMP_MS: u64 = 250;

/// The owners of ranges of slots: first, last, shard.
pub(crate) type Owners = Vec<(u16, u16, ShardId)>;

/// A value with a time to live.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExpiringValue {
    /// The value's key.
    pub(crate) key: String,
    /// The value, which no other write has.
    pub(crate) value: Vec<u8>,
    /// The time to live, milliseconds.
    pub(crate) lives_ms: u64,
}

/// The clocks of all shards, and the values that wait for their expiry.
#[derive(Debug, Default)]
pub(crate) struct ShardClocks {
    owners: Owners,
    /// The shards among the owners, and the added ones that have a clock.
    shards: Vec<ShardId>,
    applied: BTreeMap<ShardId, u64>,
    /// Values sent before the owners of slots were known, with their slots.
    early: Vec<(u16, ExpiringValue)>,
    /// Values sent before their shard had a clock.
    before_first_clock: BTreeMap<ShardId, Vec<ExpiringValue>>,
    /// Values by the shard clock at which they expire.
    waiting: BTreeMap<ShardId, BTreeMap<u64, Vec<ExpiringValue>>>,
    /// The same for the clock of any shard.
    anywhere: BTreeMap<u64, Vec<ExpiringValue>>,
}

impl ShardClocks {
    /// Records the owners of the slots. Only the first call counts.
    pub(crate) fn own(&mut self, owners: impl FnOnce() -> Owners) {
        if self.owners.is_empty() {
            self.owners = owners();
            self.shards = self.owned().into_keys().collect();
            for (slot, expiring) in std::mem::take(&mut self.early) {
                self.expect(slot, expiring);
            }
        }
    }

    /// The ranges of slots of each shard.
    pub(crate) fn owned(&self) -> BTreeMap<ShardId, Vec<(u16, u16)>> {
        let mut owned = BTreeMap::<ShardId, Vec<(u16, u16)>>::new();
        for &(first, last, shard) in &self.owners {
            owned.entry(shard).or_default().push((first, last));
        }
        owned
    }

    /// The lowest and the highest clock that data shards have applied, milliseconds.
    pub(crate) fn bounds_ms(&self) -> (u64, u64) {
        let clocks = || self.shards.iter().map(|it| self.applied.get(it).copied().unwrap_or(0));
        (clocks().min().unwrap_or(0), clocks().max().unwrap_or(0))
    }

    /// Records that a value is about to be written to a key of this slot.
    pub(crate) fn expect(&mut self, slot: u16, expiring: ExpiringValue) {
        let owner = self.owners.iter().find(|(first, last, _)| (*first..=*last).contains(&slot));
        match owner.map(|(_, _, shard)| (*shard, self.applied.get(shard))) {
            None => self.early.push((slot, expiring)),
            Some((shard, None)) => self.before_first_clock.entry(shard).or_default().push(expiring),
            Some((shard, Some(clock))) => {
                let due = clock + expiring.lives_ms;
                self.waiting.entry(shard).or_default().entry(due).or_default().push(expiring);
            }
        }
    }

    /// Like `expect`, for a key that may move: any shard may stamp the write, and any may expire
    /// it. No wall clock is before `earliest_ms`.
    pub(crate) fn expect_anywhere(&mut self, earliest_ms: u64, expiring: ExpiringValue) {
        let due = self.bounds_ms().0.min(earliest_ms) + expiring.lives_ms;
        self.anywhere.entry(due).or_default().push(expiring);
    }

    /// Whether this clock exceeds all that the shard has applied before.
    pub(crate) fn is_news(&self, shard: ShardId, clock_ms: u64) -> bool {
        clock_ms > self.applied.get(&shard).copied().unwrap_or(0)
    }

    /// Checks that an applied clock does not exceed `furthest_ms`. Returns the values that may be
    /// gone from now on.
    pub(crate) fn on_clock(
        &mut self,
        shard: ShardId,
        clock_ms: u64,
        furthest_ms: u64,
    ) -> Result<Vec<ExpiringValue>, String> {
        if !self.is_news(shard, clock_ms) {
            return Ok(Vec::new());
        }
        self.applied.insert(shard, clock_ms);
        if shard != META && !self.shards.contains(&shard) {
            self.shards.push(shard);
        }
        if clock_ms > furthest_ms {
            let ahead = clock_ms - furthest_ms;
            return Err(format!("its clock is {ahead} ms ahead of every clock there can be"));
        }
        // A value from before the first observed clock may already be gone by that clock, since one
        // turn can apply several entries.
        let before_first_clock = self.before_first_clock.remove(&shard).unwrap_or_default();
        let waiting = self.waiting.entry(shard).or_default();
        let later = waiting.split_off(&(clock_ms + 1));
        let due = std::mem::replace(waiting, later);
        let anywhere = self.anywhere.extract_if(..=clock_ms, |_, _| true).map(|(_, values)| values);
        Ok(before_first_clock
            .into_iter()
            .chain(due.into_values().chain(anywhere).flatten())
            .collect())
    }
}

/// The highest possible lower median of at least a quorum of clocks, given an upper bound of each
/// voter's clock: more than half of a quorum must reach it.
pub(crate) fn furthest_median_ms(mut voters: Vec<u64>) -> u64 {
    voters.sort_unstable_by(|one, other| other.cmp(one));
    let quorum = voters.len() / 2 + 1;
    voters[quorum / 2]
}

/// Whether no wall clock has ever differed by a jump from another, or from a monotonic clock.
fn are_wall_clocks_right(view: View<'_>, counters: &Counters) -> bool {
    let drift = view.config.drift_ppm;
    let clocks = || view.machines.iter().map(|machine| machine.clocks);
    let furthest_ms = clocks().map(|it| it.furthest_ms(view.now, drift)).max().unwrap_or(0);
    let earliest_ms = clocks().map(|it| it.earliest_ms(view.now, drift)).min().unwrap_or(0);
    furthest_ms - earliest_ms <= NO_JUMP_MS && counters.fault(Fault::FrozenClock) == 0
}

/// The latest time that a replica's shard clock may show now, by the wall clocks of the voters.
/// Fails if the shard clock claims a lead that no wall clock explains.
pub(crate) fn furthest_ms(
    view: View<'_>,
    checkers: &Checkers,
    counters: &Counters,
    replica: &Inspection,
) -> Result<u64, String> {
    let Inspection { shard, ahead_ms, .. } = *replica;
    let drift = view.config.drift_ppm;
    let reckoned = |at: &usize| view.machines[*at].clocks.furthest_ms(view.now, drift);
    let median = |voters: &Vec<usize>| furthest_median_ms(voters.iter().map(reckoned).collect());
    let mut furthest = checkers.recent_voters(shard).map(median).max().unwrap_or(0);
    if counters.fault(Fault::ClocksAhead) == 0 {
        let right = Clocks::new(0, view.config.skew_ms as i64);
        furthest = furthest.min(right.furthest_ms(view.now, drift));
    }
    if !are_wall_clocks_right(view, counters) {
        return Ok(furthest.saturating_add(NO_JUMP_MS).saturating_add(ahead_ms));
    }
    if ahead_ms > 0 {
        return Err(format!("its clock runs {ahead_ms} ms ahead, but no wall clock was set back"));
    }
    Ok(furthest)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(1);
    const NEVER: u64 = u64::MAX;

    fn expiring(key: &str, lives_ms: u64) -> ExpiringValue {
        ExpiringValue { key: key.to_string(), value: b"v".to_vec(), lives_ms }
    }

    fn due(clocks: &mut ShardClocks, clock_ms: u64) -> Vec<String> {
        let due = clocks.on_clock(SHARD, clock_ms, NEVER).expect("no clock is too far");
        due.into_iter().map(|expiring| expiring.key).collect()
    }

    #[test]
    fn a_value_may_be_gone_when_its_shards_clock_has_passed_its_life() {
        let mut clocks = ShardClocks::default();
        clocks.own(|| vec![(0, 99, SHARD), (100, 16_383, ShardId(2))]);
        assert_eq!(due(&mut clocks, 1_000), [""; 0]);
        clocks.expect(7, expiring("a", 50));
        clocks.expect(100, expiring("of another shard", 1));
        assert_eq!(due(&mut clocks, 1_049), [""; 0]);
        clocks.expect(7, expiring("b", 1));
        assert_eq!(due(&mut clocks, 1_050), ["a", "b"]);
        assert_eq!(due(&mut clocks, 2_000), [""; 0], "once");
    }

    #[test]
    fn from_when_lives_what_is_asked_for_before_there_is_a_clock_nobody_knows() {
        let mut clocks = ShardClocks::default();
        clocks.expect(7, expiring("before the founding", 10));
        clocks.own(|| vec![(0, 16_383, SHARD)]);
        clocks.expect(7, expiring("before the first entry", 20));
        assert_eq!(due(&mut clocks, 500), ["before the founding", "before the first entry"]);
    }

    #[test]
    fn a_clock_beyond_all_others_is_noticed() {
        let mut clocks = ShardClocks::default();
        assert!(clocks.on_clock(SHARD, 1_000, 1_000).is_ok());
        assert!(clocks.on_clock(SHARD, 1_001, 1_000).is_err());
    }

    #[test]
    fn a_clock_that_is_ahead_does_not_move_the_median_by_itself() {
        let furthest = |voters: &[u64]| furthest_median_ms(voters.to_vec());
        assert_eq!(furthest(&[7]), 7);
        assert_eq!(furthest(&[7, 900]), 7, "of an even number the lower one");
        assert_eq!(furthest(&[7, 900, 3]), 7);
        assert_eq!(furthest(&[7, 900, 3, 950]), 900, "the two of three that are known");
        assert_eq!(furthest(&[7, 900, 3, 950, 990, 995, 2]), 950);
    }
}
