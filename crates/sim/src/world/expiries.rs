//! Keys with a time to live: when each may be gone, and what is seen of that. And wall clocks that
//! go far ahead together, which must not change it for long.

use flotilla_node::Inspection;
use flotilla_shard::{ShardId, slot_of};

use super::World;
use crate::check::shard_clock::{Mortal, Owners, furthest_median_ms};
use crate::clock::{Clocks, right_ms};
use crate::fault::Fault;
use crate::history::{Answer, Call, OperationId};
use crate::marks::Mark;
use crate::random::Random;
use crate::workload::Command;

/// Nobody asks for an expiry, so it has no connection to keep the order of.
const NOBODY: u64 = u64::MAX;
/// One in so many times to live is given as the time of day at which it ends.
const MOMENT_ONE_OF: u64 = 3;
/// A median that moves by no more than this was not set (P9): a clock that is ahead of it stays so
/// by as much as before, milliseconds. A clock that was ahead may show that much more afterwards.
const NO_JUMP_MS: u64 = 250;
const HOUR_MS: u64 = 3_600_000;
const YEAR_MS: u64 = 365 * 24 * HOUR_MS;

impl World {
    /// Has some of the keys with a time to live expire at a time of day, by a right clock.
    pub(super) fn name_moment(&self, command: &mut Command) {
        if let Some(lives_ms) = command.lives_ms
            && lives_ms.is_multiple_of(MOMENT_ONE_OF)
            && !command.names_moment()
        {
            command.set_moment(right_ms(self.now) + lives_ms);
        }
    }

    /// A value with a time to live is about to be written, perhaps as a time of day.
    pub(crate) fn expect_expiry(
        &mut self,
        key: &str,
        value: &[u8],
        lives_ms: u64,
        is_moment: bool,
    ) {
        self.history.mortal(value, lives_ms * 1_000);
        if is_moment {
            // By a wall clock that is wrong, that may have passed.
            self.history.invoke(key, Call::Expire(value.to_vec()), self.now, NOBODY);
            return;
        }
        let (key_name, value) = (key.to_string(), value.to_vec());
        let mortal = Mortal { key: key_name, value, lives_ms };
        self.shard_clocks.expect(slot_of(key.as_bytes()).0, mortal);
    }

    /// A node has been founded: from now on it is known who owns which slots.
    pub(crate) fn learn_owners(&mut self, at: usize) {
        let now = self.machines[at].clocks.read(self.now);
        let Some(process) = &self.machines[at].process else { return };
        self.shard_clocks.own(|| {
            let mut owners = Owners::new();
            for shard in process.node.status(now).shards {
                let ranges = shard.ranges.iter();
                owners.extend(ranges.map(|(first, last)| (*first, *last, ShardId(shard.id))));
            }
            owners
        });
    }

    /// A replica has applied a clock: what it ends may be gone from now on.
    pub(crate) fn see_clock(&mut self, at: usize, replica: &Inspection) {
        let Inspection { shard, clock_ms, ahead_ms, .. } = *replica;
        let drift = self.config.drift_ppm;
        let reckoned = |at: &usize| self.machines[*at].clocks.furthest_ms(self.now, drift);
        let median =
            |voters: &Vec<usize>| furthest_median_ms(voters.iter().map(reckoned).collect());
        let mut furthest = self.checkers.recent_voters(shard).map(median).max().unwrap_or(0);
        if self.counters.fault(Fault::ClocksAhead) == 0 {
            let right = Clocks::new(0, self.config.skew_ms as i64);
            furthest = furthest.min(right.furthest_ms(self.now, drift));
        }
        let set = [Fault::ClockJump, Fault::FrozenClock, Fault::ClocksAhead];
        let may_be_set = self.config.skew_ms > NO_JUMP_MS
            || set.iter().any(|fault| self.counters.fault(*fault) > 0);
        if may_be_set {
            furthest = furthest.saturating_add(NO_JUMP_MS);
        }
        furthest = furthest.saturating_add(ahead_ms);
        self.counters.clocks_checked += 1;
        match self.shard_clocks.on_clock(shard, clock_ms, furthest) {
            Ok(due) => {
                for Mortal { key, value, .. } in due {
                    self.history.invoke(&key, Call::Expire(value), self.now, NOBODY);
                }
            }
            Err(wrong) => self.fail(format!("node {} shard {shard}: {wrong}", at + 1)),
        }
    }

    /// A read of nothing where a value with a time was: its time was up.
    pub(crate) fn note_expiry(&mut self, id: OperationId, key: &str, answer: &Answer) {
        if key.starts_with('x') && *answer == Answer::Value(None) {
            let mut operations = self.history.operations(id).iter();
            if operations.any(|one| matches!(one.call, Call::Expire(_))) {
                self.counters.marks.reach(Mark::Expired);
            }
        }
    }

    /// The wall clocks of all machines, which may be one host, or of a majority go ahead, and come
    /// back together or one by one.
    pub(super) fn put_clocks_ahead(&mut self, first: usize, random: &mut Random) -> bool {
        let (seconds, hours) = (random.between(1_000, 20_000), random.between(1, 9) * HOUR_MS);
        let by_ms = *random.pick(&[seconds, hours, YEAR_MS]);
        let lasts = self.lasting_by(random);
        let machines = self.machines.len();
        let led_astray = if random.chance(50) { machines } else { machines / 2 + 1 };
        let apart = if random.chance(50) { 0 } else { lasts / 4 };
        for number in 0..led_astray {
            let until = self.now + lasts + random.below(apart + 1);
            let clocks = &mut self.machines[(first + number) % machines].clocks;
            clocks.lead_astray(by_ms as i64, until);
        }
        self.tell(|| format!("{led_astray} wall clocks go ahead by {by_ms} ms"));
        true
    }
}
