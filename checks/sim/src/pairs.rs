//! Pairs of a feature with another feature or with a fault, and the runs in which they have met.
//!
//! [`crate::acts`] says what a meeting is. A large batch of seeds fails unless each pair meets, or
//! stands in [`APART`] and never meets.

use std::fmt;
use std::str::FromStr;

use crate::config::Config;
use crate::fault::Fault;
use crate::features::Feature::{
    self, Appends, Blocking, Commands, Databases, Eviction, Expiry, Flushes, Functions, Queues,
    Scripts, Search, Streams, Tracking, Transactions, Users,
};

/// The pairs that can't meet: a feature, the features that it never meets, and the reason.
const APART: [(Feature, &[Feature], &str); 6] = [
    (
        Queues,
        &[Commands, Expiry, Transactions, Scripts, Functions, Users, Databases, Appends],
        "an audit accounts for each job, so only the workers' plain pushes and pops change a queue",
    ),
    (
        Appends,
        &[Commands, Streams, Expiry, Functions, Users, Blocking, Databases],
        "the search for cycles needs lists that only the basic clients' appends change",
    ),
    (Flushes, &[Queues, Appends], "a run with flushes has neither, since both audit their keys"),
    (Eviction, &[Queues, Appends], "database 0 loses keys only in runs with flushes"),
    (Tracking, &[Queues, Appends], "cachers read only their own keys and those of the sessions"),
    (Search, &[Queues, Appends], "no index has the prefix of a queue or of an appended list"),
];

const ACTORS: usize = Feature::ALL.len() + Fault::ALL.len();
const _: () = assert!(ACTORS <= u128::BITS as usize, "a set of actors has a bit for each");

/// A feature, and a later feature or a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pair(Feature, Actor);

impl Pair {
    /// All pairs, in a fixed order.
    pub fn all() -> impl Iterator<Item = Self> {
        Feature::ALL.into_iter().flat_map(|feature| {
            let features = Feature::ALL.into_iter().map(Actor::Feature);
            let actors = features.chain(Fault::ALL.map(Actor::Fault));
            actors.skip(feature as usize + 1).map(move |other| Self(feature, other))
        })
    }

    /// The reason why the pair can't meet, if there is one.
    pub fn obstacle(self) -> Option<&'static str> {
        let (one, other) = match self {
            Self(_, Actor::Fault(fault)) => return fault.obstacle(),
            Self(one, Actor::Feature(other)) => (one, other),
        };
        let row = APART.iter().find(|(feature, others, _)| {
            (*feature == one && others.contains(&other))
                || (*feature == other && others.contains(&one))
        });
        row.map(|(.., reason)| *reason)
    }

    /// Whether a run has both features, or the feature and an attempt of the fault.
    pub(crate) fn is_planned_in(self, config: &Config) -> bool {
        let has_other = match self.1 {
            Actor::Feature(feature) => config.features.has(feature),
            Actor::Fault(fault) => config.plan.iter().any(|planned| planned.fault == fault),
        };
        has_other && config.features.has(self.0)
    }
}

impl fmt::Display for Pair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let other = match self.1 {
            Actor::Feature(feature) => feature.name(),
            Actor::Fault(fault) => fault.name(),
        };
        f.pad(&format!("{} + {other}", self.0.name()))
    }
}

/// The pairs that have met in one run. As text: a hexadecimal number for each feature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Meetings([Actors; Feature::ALL.len()]);

impl Default for Meetings {
    fn default() -> Self {
        Self([Actors::NONE; _])
    }
}

impl Meetings {
    /// Records that each of some actors has met each of some others.
    pub(crate) fn add(&mut self, some: Actors, others: Actors) {
        for (these, those) in [(some, others), (others, some)] {
            for feature in these.feature_numbers() {
                self.0[feature].0 |= those.0;
            }
        }
    }

    /// Whether the pair has met.
    pub fn has(&self, pair: Pair) -> bool {
        self.0[pair.0 as usize].has_all(Actors::of(pair.1))
    }

    /// Whether [`Self::add`] would change nothing.
    pub(crate) fn has_all(&self, some: Actors, others: Actors) -> bool {
        some.feature_numbers().all(|feature| self.0[feature].has_all(others))
            && others.feature_numbers().all(|feature| self.0[feature].has_all(some))
    }
}

impl fmt::Display for Meetings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|actors| format!("{:x}", actors.0)).join(","))
    }
}

impl FromStr for Meetings {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rows = text.split(',').map(|word| u128::from_str_radix(word, 16).ok().map(Actors));
        let rows = rows.collect::<Option<Vec<Actors>>>().and_then(|rows| rows.try_into().ok());
        rows.map(Self)
            .ok_or_else(|| format!("'{text}' lacks a hexadecimal number for each feature"))
    }
}

/// The number of runs in which each pair has met.
#[derive(Clone, Debug)]
pub struct PairCounts(Vec<(Pair, u64)>);

impl Default for PairCounts {
    fn default() -> Self {
        Self(Pair::all().map(|pair| (pair, 0)).collect())
    }
}

impl PairCounts {
    /// Adds one run.
    pub fn add(&mut self, meetings: &Meetings) {
        for (pair, runs) in &mut self.0 {
            *runs += u64::from(meetings.has(*pair));
        }
    }

    /// All pairs with their numbers of runs, the rarest first.
    pub fn rarest_first(&self) -> Vec<(Pair, u64)> {
        let mut counts = self.0.clone();
        counts.sort_by_key(|(_, runs)| *runs);
        counts
    }
}

/// Something that acts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Actor {
    Feature(Feature),
    Fault(Fault),
}

impl From<Feature> for Actor {
    fn from(feature: Feature) -> Self {
        Self::Feature(feature)
    }
}

impl From<Fault> for Actor {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

/// A set of actors: a bit for each feature, and then one for each fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Actors(u128);

impl Actors {
    pub(crate) const NONE: Self = Self(0);

    pub(crate) fn of(actor: impl Into<Actor>) -> Self {
        match actor.into() {
            Actor::Feature(feature) => Self(1 << feature as usize),
            Actor::Fault(fault) => Self(1 << (Feature::ALL.len() + fault.number())),
        }
    }

    /// The set of the features that come with `true`.
    pub(crate) fn among(features: &[(Feature, bool)]) -> Self {
        let chosen = features.iter().filter(|(_, is_chosen)| *is_chosen);
        chosen.fold(Self::NONE, |all, (feature, _)| all.with(*feature))
    }

    pub(crate) fn with(self, feature: Feature) -> Self {
        self.and(Self::of(feature))
    }

    pub(crate) fn and(self, others: Self) -> Self {
        Self(self.0 | others.0)
    }

    fn has_all(self, others: Self) -> bool {
        self.0 & others.0 == others.0
    }

    fn feature_numbers(self) -> impl Iterator<Item = usize> {
        let mut bits = self.0;
        let numbers = std::iter::from_fn(move || {
            let lowest = bits.trailing_zeros() as usize;
            bits &= bits.checked_sub(1)?;
            Some(lowest)
        });
        numbers.take_while(|number| *number < Feature::ALL.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pair_is_listed_once() {
        let features = Feature::ALL.len();
        let expected = features * (features - 1) / 2 + features * Fault::ALL.len();
        assert_eq!(Pair::all().count(), expected);
        let apart = Pair::all().filter(|pair| matches!(pair.1, Actor::Feature(_)));
        let listed: usize = APART.iter().map(|(_, others, _)| others.len()).sum();
        assert_eq!(apart.filter_map(Pair::obstacle).count(), listed);
    }

    #[test]
    fn pair_counts_once_in_a_run() {
        let mut meetings = Meetings::default();
        meetings.add(Actors::of(Fault::MemoryFull), Actors::of(Search));
        meetings.add(Actors::of(Search), Actors::of(Fault::MemoryFull));
        let mut counts = PairCounts::default();
        for run in [&meetings, &Meetings::default(), &meetings] {
            counts.add(run);
        }
        let mut met = counts.rarest_first();
        met.retain(|(_, runs)| *runs > 0);
        assert_eq!(met, [(Pair(Search, Fault::MemoryFull.into()), 2)]);
    }

    #[test]
    fn meetings_are_read_as_they_are_written() {
        let mut meetings = Meetings::default();
        meetings.add(Actors::of(Search).with(Commands), Actors::of(Fault::MemoryFull));
        assert_eq!(meetings.to_string().parse(), Ok(meetings));
        assert!("0,1".parse::<Meetings>().is_err());
    }
}
