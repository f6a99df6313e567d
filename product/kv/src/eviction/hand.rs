//! The choice of keys: a hand goes round all keys, as in the clock algorithm, and takes those that
//! rank in the top fifth.
//!
//! The threshold comes from a sample of the last round. So it holds for the whole shard, also if
//! neighbouring keys are all hot or all cold, and a key that goes costs about five visits.
//!
//! A key's *rank* says how soon it should go, by the policy: the coldest, the first to expire, or
//! any. A *round* is one pass over the keys, and takes many calls. Only the leader has a hand, and
//! nothing here is replicated: [`super`] turns the victims into an entry.

use std::collections::VecDeque;

use crate::cache_settings::Order;
use crate::hashing::hash_words;
use crate::keyspace::{Candidate, DatabaseSet, Position, Victim};
use crate::machine::Machine;

/// A round takes one key in this many.
const TAKEN_PART: usize = 5;
/// The size of the sample.
const SAMPLES: usize = 512;
/// The threshold is computed anew whenever a sixteenth of the sample has been replaced.
const RENEWED_PART: usize = 16;
/// One call visits about this many keys and tables.
const VISITS_MAX: usize = 32_768;
/// The hand gives up after this many rounds without a victim. The first round may have begun in the
/// middle of the keys, and the second one may only have renewed the sample.
const ROUNDS_MAX: u8 = 3;

/// The keys that may be evicted, and their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Selection {
    pub(super) databases: DatabaseSet,
    /// Whether only keys that expire may be evicted.
    pub(super) is_volatile: bool,
    pub(super) order: Order,
}

/// The round over the keys of one selection.
#[derive(Debug, Default)]
pub(super) struct Hand {
    position: Position,
    rounds: u64,
    /// The rounds in a row that have ended without a victim.
    rounds_in_vain: u8,
    /// The ranks of evenly spaced keys of the last round, oldest first.
    sample: VecDeque<u64>,
    /// The keys to pass until the next sample.
    gap: u64,
    /// The lowest rank that is taken; `None` while the sample is too small.
    threshold: Option<u64>,
    samples_since_threshold: usize,
}

impl Hand {
    /// Chooses unlocked keys with about `wanted` bytes, or fewer: a call with victims ends with its
    /// round, so that no key is chosen twice. A key above `size_max` goes whatever its rank: all
    /// others could not make room for it.
    pub(super) fn choose(
        &mut self,
        machine: &Machine,
        of: Selection,
        wanted: u64,
        size_max: u64,
    ) -> Vec<Victim> {
        let keyspace = &machine.state.keyspace;
        let lens = of.databases.iter().map(|database| keyspace.database_len(database));
        let keys: u64 =
            lens.map(|(all, expiring)| if of.is_volatile { expiring } else { all }).sum();
        let imported = machine.state.imported();
        let mut victims = Vec::new();
        let mut bytes = 0;
        let mut visits = 0;
        while bytes < wanted && visits < VISITS_MAX && self.rounds_in_vain < ROUNDS_MAX {
            let position = self.position;
            let next = keyspace.visit_candidates(position, (of.databases, of.is_volatile), |it| {
                visits += 1;
                // The entry would spare this key.
                if machine.is_locked(it.key) {
                    return;
                }
                // Only the followed server evicts an importer's keys (P31).
                if imported.is_some_and(|selection| it.is_reserved_by(selection)) {
                    return;
                }
                let rank = self.rank(machine, of.order, &it);
                self.note(rank, keys);
                let is_due = self.threshold.is_some_and(|threshold| rank >= threshold);
                if bytes < wanted && (is_due || it.memory() > size_max) {
                    victims.push(it.chosen());
                    bytes += it.memory();
                }
            });
            visits += 1;
            self.position = next.unwrap_or_default();
            if next.is_none() {
                self.end_round(victims.is_empty());
                if !victims.is_empty() {
                    break;
                }
            }
        }
        if !victims.is_empty() {
            self.rounds_in_vain = 0;
        }
        victims
    }

    /// Whether the last rounds have found nothing. The next call begins a new search.
    pub(super) fn gives_up(&mut self) -> bool {
        let gives_up = self.rounds_in_vain >= ROUNDS_MAX;
        if gives_up {
            *self = Self::default();
        }
        gives_up
    }

    /// The highest rank goes first.
    fn rank(&self, machine: &Machine, order: Order, candidate: &Candidate<'_>) -> u64 {
        let (_, hash) = candidate.key;
        match order {
            Order::Recency | Order::Frequency => machine.state.keyspace.coldness(hash).into(),
            // Each round has another order.
            Order::Random => hash_words(hash, self.rounds, 0),
            Order::Expiry => {
                let at_ms = candidate.expires_at_ms().unwrap_or(u64::MAX);
                // The complement turns the shortest time to live into the highest rank.
                !at_ms.saturating_sub(machine.clock_ms())
            }
        }
    }

    /// Adds the rank of a visited key to the sample, if that key is next. There are `keys` keys.
    fn note(&mut self, rank: u64, keys: u64) {
        if let Some(gap) = self.gap.checked_sub(1) {
            self.gap = gap;
            return;
        }
        let size = SAMPLES.min(keys as usize).max(1);
        self.sample.push_back(rank);
        self.sample.drain(..self.sample.len().saturating_sub(size));
        if self.sample.len() == size {
            self.gap = (keys / size as u64).saturating_sub(1);
            self.samples_since_threshold += 1;
            if self.threshold.is_none() || self.samples_since_threshold > size / RENEWED_PART {
                self.renew_threshold();
            }
        }
    }

    fn end_round(&mut self, was_in_vain: bool) {
        self.rounds += 1;
        self.rounds_in_vain += u8::from(was_in_vain);
        self.renew_threshold();
    }

    /// Sets the threshold to the rank that the top fifth of the sample reaches.
    fn renew_threshold(&mut self) {
        let mut ranks: Vec<u64> = self.sample.iter().copied().collect();
        let at = (ranks.len() - ranks.len() / TAKEN_PART).checked_sub(1);
        self.threshold = at.map(|at| *ranks.select_nth_unstable(at).1);
        self.samples_since_threshold = 0;
    }
}
