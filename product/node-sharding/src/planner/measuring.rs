//! Measures the bytes and the calls of the groups, for the planner on the meta shard's leader.
//!
//! A group's *members* are its pins and single keys. Each round asks every data shard for its total
//! bytes and for those of each member. Rounds run when the members change, and from time to time. A
//! round counts only once all shards have replied, so the planner never sees sizes with a shard
//! missing. The nodes report the calls on each member by themselves.
//!
//! All figures are estimates, and a wrong one costs only a needless or a late move.

use std::collections::BTreeMap;

use flotilla_kv::moves;
use flotilla_node_requests::shard_reply::{ShardReply, bulk_in};
use flotilla_raft::Time;
use flotilla_shard::sharding::{Members, Sharding, Sizes, from_json};

use super::candidates::Candidates;
use super::submit;
use crate::{Env, second, tick_micros};

/// The time between two rounds, in ticks of the planner.
const ROUND_TICKS: u64 = 25;
/// The same while the groups are crowded, and those of deleted keys must make room.
const CROWDED_ROUND_TICKS: u64 = 5;
/// Calls are summed over this many seconds.
const COUNTED_SECONDS: u64 = 2;

/// A new rate of calls has one part in this number of the moving average.
const AVERAGE_PARTS: u64 = 4;

/// The result of the last round of reads, and the running round.
#[derive(Debug, Default)]
pub struct Measuring {
    sizes: Sizes,
    round: Option<Round>,
    /// The time of the next regular round.
    due_at: Time,
    /// The reported calls since the second `counted_at`.
    calls: BTreeMap<Vec<u8>, u64>,
    counted_at: u64,
}

/// A round whose replies are not complete.
#[derive(Debug)]
struct Round {
    /// The number that the round's requests carry.
    number: u64,
    members: Members,
    /// The number of shards that have not replied.
    missing: usize,
    sizes: Sizes,
}

impl Measuring {
    /// Adds a node's report: members, each with its calls. Unknown members are ignored.
    pub(crate) fn add_calls(&mut self, calls: Vec<(Vec<u8>, u64)>) {
        for (name, calls) in calls.into_iter().filter(|it| self.sizes.uses.contains_key(&it.0)) {
            *self.calls.entry(name).or_default() += calls;
        }
    }

    /// Turns the reported calls into rates, if that is due, and begins to count for new members.
    fn update_uses(&mut self, members: &Members, second: u64) {
        let uses = &mut self.sizes.uses;
        let seconds = second - self.counted_at;
        if seconds >= COUNTED_SECONDS {
            uses.retain(|name, _| members.pins.contains(name) || members.keys.contains(name));
            for (name, it) in &mut *uses {
                let calls = self.calls.get(name).copied().unwrap_or(0);
                let rate = calls / seconds;
                it.calls = ((AVERAGE_PARTS - 1) * it.calls + rate) / AVERAGE_PARTS;
                it.peak = it.peak.max(rate);
                it.idle_seconds = if calls > 0 { 0 } else { it.idle_seconds + seconds };
                it.seconds += seconds;
            }
            self.calls = BTreeMap::new();
            self.counted_at = second;
        }
        members.names().for_each(|name| _ = uses.entry(name.clone()).or_default());
    }

    /// Begins a round if one is due. Returns whether the sizes cover all groups.
    pub(super) fn advance(
        &mut self,
        env: &mut Env<'_>,
        sharding: &Sharding,
        candidates: &Candidates,
    ) -> bool {
        let mut members = sharding.measured();
        let now = env.facts.last_now.time;
        // A new candidate must not hold up the decisions about the existing groups.
        let is_covered = self.sizes.covers(&members);
        members.pins.extend(candidates.pins().cloned());
        self.update_uses(&members, second(env.facts));
        // One shard without groups has nothing to balance.
        let has_use = members != Members::default() || sharding.shards > 1;
        if self.round.is_none() && has_use && (!self.sizes.covers(&members) || now >= self.due_at) {
            let ticks = if sharding.is_crowded() { CROWDED_ROUND_TICKS } else { ROUND_TICKS };
            self.due_at = now + ticks * tick_micros(env.facts);
            let number = env.requests.next_number();
            let shards = env.facts.data_shards.clone();
            for shard in &shards {
                submit(env, *shard, number, moves::sizes(&members));
            }
            let memory_bytes = env.shards.growth.memory().map_or(0, |memory| memory.max_bytes);
            let sizes = Sizes { memory_bytes, ..Sizes::default() };
            self.round = Some(Round { number, members, missing: shards.len(), sizes });
        }
        is_covered
    }

    /// Stores a shard's sizes. An error ends the round without a result.
    pub(super) fn on_reply(&mut self, number: u64, reply: ShardReply<'_>) {
        let Some(mut round) = self.round.take_if(|round| round.number == number) else { return };
        // The reply has the shard's total, and then the bytes of each pin and of each key.
        let numbers: Vec<u64> = bulk_in(reply.bytes).and_then(from_json).unwrap_or_default();
        let Some((all, each)) = numbers.split_first() else { return };
        round.sizes.shards.insert(reply.shard, *all);
        for (name, bytes) in round.members.pins.iter().chain(&round.members.keys).zip(each) {
            let by_shard = round.sizes.members.entry(name.clone()).or_default();
            by_shard.extend((*bytes > 0).then_some((reply.shard, *bytes)));
        }
        round.missing -= 1;
        if round.missing == 0 {
            self.sizes = Sizes { uses: std::mem::take(&mut self.sizes.uses), ..round.sizes };
        } else {
            self.round = Some(round);
        }
    }

    /// The sizes of the last complete round, with the current rates of calls.
    pub(super) fn sizes(&self) -> &Sizes {
        &self.sizes
    }
}

/// States that tests start from.
impl Measuring {
    /// The state after a round with this result.
    pub fn with_sizes(sizes: Sizes) -> Self {
        Self { sizes, ..Self::default() }
    }
}
