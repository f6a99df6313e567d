//! Acts: where and when the simulator has seen a feature or a fault do something.
//!
//! Two acts *meet* if their spans of time overlap and they touch the same place. The act with the
//! wider [`Scope`] decides what a place is: a key, a shard or a machine. Recording an act draws no
//! random number, and so leaves the course of a run alone.

use std::collections::BTreeSet;

use flotilla_shard::SlotMap;

use crate::clock::{MILLI, Micros};
use crate::pairs::{Actors, Meetings};

/// The span of an act that the simulator sees at a single moment, such as a reply by a lease: about
/// the time of a call.
pub(crate) const MOMENT: Micros = 5 * MILLI;

/// All acts of a run.
#[derive(Debug, Default)]
pub(crate) struct Acts(Vec<Act>);

impl Acts {
    pub(crate) fn record(&mut self, act: Act) {
        assert!(act.from <= act.until, "an act ends after it begins");
        self.0.push(act);
    }

    /// The keys that acts have named, the latest first, with repetitions.
    pub(crate) fn latest_keys(&self) -> impl Iterator<Item = &Key> {
        self.0.iter().rev().flat_map(|act| act.scope.named_keys().unwrap_or_default())
    }

    /// The pairs that have met in these acts and in those that still go on.
    pub(crate) fn meetings(&self, unfinished: &[Act]) -> Meetings {
        let known_keys: BTreeSet<&Key> = self.latest_keys().collect();
        let mut acts: Vec<&Act> = self.0.iter().chain(unfinished).collect();
        acts.sort_by_key(|act| act.from);
        let mut meetings = Meetings::default();
        let mut going_on: Vec<&Act> = Vec::new();
        for act in acts {
            going_on.retain(|earlier| earlier.until >= act.from);
            meetings.add(act.actors, act.actors);
            for earlier in &going_on {
                let is_news = !meetings.has_all(act.actors, earlier.actors);
                if is_news && act.shares_place(earlier, &known_keys) {
                    meetings.add(act.actors, earlier.actors);
                }
            }
            going_on.push(act);
        }
        meetings
    }
}

/// Features or a fault at work, in one place and for a span of time.
#[derive(Clone, Debug)]
pub(crate) struct Act {
    /// Several features may take part in one act, as in a script within a transaction.
    pub(crate) actors: Actors,
    pub(crate) scope: Scope,
    /// The shards of the keys; none for an act on machines.
    pub(crate) shards: NumberSet,
    /// The machine that serves the act, and the voters of its shards.
    pub(crate) machines: NumberSet,
    pub(crate) from: Micros,
    pub(crate) until: Micros,
}

impl Act {
    /// A prefix and a move name no key, so they share only one of the `known_keys`.
    fn shares_place(&self, other: &Self, known_keys: &BTreeSet<&Key>) -> bool {
        match (&self.scope, &other.scope) {
            (Scope::Machines, _) | (_, Scope::Machines) => self.machines.intersects(other.machines),
            (Scope::Shards, _) | (_, Scope::Shards) => self.shards.intersects(other.shards),
            (Scope::Keys(keys), scope) | (scope, Scope::Keys(keys)) => {
                keys.iter().any(|key| scope.has(key))
            }
            (one, other) => known_keys.iter().any(|key| one.has(key) && other.has(key)),
        }
    }
}

/// The things that an act touches.
#[derive(Clone, Debug)]
pub(crate) enum Scope {
    /// These keys.
    Keys(Vec<Key>),
    /// The keys of database 0 with this prefix.
    Prefix(String),
    /// The keys whose owner differs between these maps.
    Moved(Box<[SlotMap; 2]>),
    /// The act's shards as a whole.
    Shards,
    /// The act's machines as a whole.
    Machines,
}

impl Scope {
    pub(crate) fn named_keys(&self) -> Option<&[Key]> {
        if let Self::Keys(keys) = self { Some(keys) } else { None }
    }

    fn has(&self, key: &Key) -> bool {
        match self {
            Self::Keys(keys) => keys.contains(key),
            Self::Prefix(prefix) => key.database == 0 && key.name.starts_with(prefix.as_bytes()),
            Self::Moved(maps) => maps[0].owner_of(&key.name) != maps[1].owner_of(&key.name),
            Self::Shards | Self::Machines => unreachable!("such acts meet without keys"),
        }
    }
}

/// A key in a database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Key {
    pub(crate) database: u8,
    pub(crate) name: Vec<u8>,
}

impl Key {
    pub(crate) fn new(database: u8, name: impl Into<Vec<u8>>) -> Self {
        Self { database, name: name.into() }
    }
}

/// A set of machines or shards. Numbers wrap at 64; only the sweeps get there, and they count no
/// pairs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NumberSet(u64);

impl NumberSet {
    pub(crate) fn has(self, number: usize) -> bool {
        self.intersects([number].into_iter().collect())
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub(crate) fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    fn intersects(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

impl FromIterator<usize> for NumberSet {
    fn from_iter<I: IntoIterator<Item = usize>>(numbers: I) -> Self {
        Self(numbers.into_iter().fold(0, |bits, number| bits | 1 << (number % 64)))
    }
}

#[cfg(test)]
mod tests {
    use flotilla_shard::{SLOTS, ShardId, Slot, slot_of};

    use super::*;
    use crate::fault::Fault;
    use crate::features::Feature::{Eviction, Kills, Moves, Scripts, Search, Transactions};
    use crate::pairs::{Actor, Pair};

    /// An act from 10 to 20 µs in shard 1, whose only voter is machine 0.
    fn act(actor: impl Into<Actor>, scope: Scope) -> Act {
        let actors = Actors::of(actor);
        Act { actors, scope, shards: only(1), machines: only(0), from: 10, until: 20 }
    }

    fn only(number: usize) -> NumberSet {
        [number].into_iter().collect()
    }

    fn keys(database: u8, names: &[&str]) -> Scope {
        Scope::Keys(names.iter().map(|name| Key::new(database, *name)).collect())
    }

    /// The move of this key's slot.
    fn move_of(key: &str) -> Scope {
        let before = SlotMap::new(1, vec![(Slot(0), Slot(SLOTS - 1), ShardId(1))]).expect("valid");
        let moved = slot_of(key.as_bytes());
        let after = SlotMap::from_owners(2, |slot| Some(ShardId(1 + u32::from(slot == moved))));
        Scope::Moved(Box::new([before, after]))
    }

    /// The names of the pairs that meet, which must not depend on the order of the records.
    fn met(acts: &[Act]) -> Vec<String> {
        let meetings = Acts(acts.to_vec()).meetings(&[]);
        assert_eq!(Acts(acts.iter().rev().cloned().collect()).meetings(&[]), meetings);
        Pair::all().filter(|pair| meetings.has(*pair)).map(|pair| pair.to_string()).collect()
    }

    #[test]
    fn acts_on_one_key_meet_only_at_the_same_time() {
        let script = act(Scripts, keys(0, &["a", "b"]));
        let eviction = |from| Act { from, until: 30, ..act(Eviction, keys(0, &["b"])) };
        assert_eq!(met(&[script.clone(), eviction(20)]), ["scripts + eviction"]);
        assert_eq!(met(&[script, eviction(21)]), [""; 0]);
    }

    #[test]
    fn acts_on_other_keys_of_one_shard_do_not_meet() {
        let script = act(Scripts, keys(0, &["a"]));
        assert_eq!(met(&[script.clone(), act(Eviction, keys(0, &["b"]))]), [""; 0]);
        assert_eq!(met(&[script, act(Eviction, keys(1, &["a"]))]), [""; 0]);
    }

    #[test]
    fn features_of_one_act_meet_each_other() {
        let actors = Actors::of(Scripts).with(Transactions);
        assert_eq!(
            met(&[Act { actors, ..act(Scripts, keys(0, &["a"])) }]),
            ["transactions + scripts"]
        );
    }

    #[test]
    fn long_act_meets_acts_that_do_not_meet_each_other() {
        let crash = Act { from: 0, until: 100, ..act(Fault::Crash, Scope::Machines) };
        let eviction = Act { from: 50, until: 60, ..act(Eviction, keys(0, &["a"])) };
        let acts = [crash, act(Scripts, keys(0, &["a"])), eviction];
        assert_eq!(met(&acts), ["scripts + Crash", "eviction + Crash"]);
    }

    #[test]
    fn act_without_keys_meets_only_in_its_shard_or_on_its_machine() {
        let script = act(Scripts, keys(0, &["a"]));
        let trial = |shard| Act { shards: only(shard), ..act(Kills, Scope::Shards) };
        assert_eq!(met(&[script.clone(), trial(1)]), ["scripts + kills"]);
        assert_eq!(met(&[script.clone(), trial(2)]), [""; 0]);
        let crash = Act { machines: only(1), ..act(Fault::Crash, Scope::Machines) };
        assert_eq!(met(&[script, crash]), [""; 0]);
    }

    #[test]
    fn search_and_move_meet_on_a_known_key_that_both_cover() {
        let search = act(Search, Scope::Prefix("doc:".to_owned()));
        let earlier = Act { from: 0, until: 1, ..act(Scripts, keys(0, &["doc:1", "other"])) };
        let with_move = |key| met(&[earlier.clone(), search.clone(), act(Moves, move_of(key))]);
        assert_eq!(with_move("doc:1"), ["moves + search"]);
        assert_eq!(with_move("other"), [""; 0]);
        assert_eq!(with_move("doc:2"), [""; 0]);
        assert_eq!(met(&[search, act(Scripts, keys(1, &["doc:1"]))]), [""; 0]);
    }
}
