//! The one map of the coordinator's work, by the number that the work's requests carry.
//!
//! An attempt keeps its number while it passes through its stages:
//!
//! ```text
//! Computation ─► (Offloaded) ─► Transaction ─► SecondPhase
//!                               CallAtHome  ─► SecondPhase
//! ```
//!
//! An abort leads from any stage straight to the second phase. So a reply may arrive for a stage
//! that has ended. Each lookup names the stage that it expects, and finds nothing in that case.
//!
//! The node's low-water mark is the lowest number that it may still ask a shard to execute. The
//! mark must not pass an attempt that may still commit, since the shards forget the aborts below
//! that mark.
//!
//! Invariants: a number is in one stage at a time; each number of the map is in exactly one index,
//! that of its stage's [`Class`]; all iteration is in ascending order of numbers.

use std::collections::BTreeSet;

use flotilla_node_base::id_map::IdHashMap;

use super::at_origin::{Computation, Offloaded};
use super::home::CallAtHome;
use super::reachability::Delayed;
use super::scan::Scan;
use super::second_phase::SecondPhase;
use super::transaction::Transaction;
use super::validated_read::ValidatedRead;

/// All work in progress.
#[derive(Debug, Default)]
pub(super) struct WorkMap {
    by_number: IdHashMap<u64, Work>,
    /// The numbers of each class. Timers and the low-water mark are computed in every turn, and
    /// must not walk over the work of other classes.
    by_class: [BTreeSet<u64>; Class::ALL.len()],
}

impl WorkMap {
    /// Adds work under a number that is new, or whose previous stage was removed.
    pub(super) fn insert<S: Stage>(&mut self, number: u64, stage: S) {
        let previous = self.by_number.insert(number, stage.into_work());
        assert!(previous.is_none(), "a number is in one stage at a time");
        self.by_class[S::CLASS as usize].insert(number);
    }

    /// Removes the work `number`, if that work is in the stage `S`.
    pub(super) fn remove<S: Stage>(&mut self, number: u64) -> Option<S> {
        self.get::<S>(number)?;
        Some(self.take(number))
    }

    /// Removes work that the caller has just found in the stage `S`.
    pub(super) fn take<S: Stage>(&mut self, number: u64) -> S {
        self.by_class[S::CLASS as usize].remove(&number);
        self.by_number.remove(&number).and_then(S::from_work).expect("the work is in this stage")
    }

    /// The work `number`, if that work is in the stage `S`.
    pub(super) fn get_mut<S: Stage>(&mut self, number: u64) -> Option<&mut S> {
        self.by_number.get_mut(&number).and_then(S::from_mut)
    }

    /// The work `number`, if that work is in the stage `S`.
    pub(super) fn get<S: Stage>(&self, number: u64) -> Option<&S> {
        self.by_number.get(&number).and_then(S::from_ref)
    }

    /// All work in the stage `S`, with its numbers.
    pub(super) fn iter<S: Stage>(&self) -> impl Iterator<Item = (u64, &S)> {
        self.numbers(S::CLASS).iter().filter_map(|&number| Some((number, self.get(number)?)))
    }

    /// All work in the stage `S`.
    pub(super) fn values<S: Stage>(&self) -> impl Iterator<Item = &S> {
        self.iter().map(|(_, stage)| stage)
    }

    /// The numbers of the work of a class.
    #[inline]
    pub(super) fn numbers(&self, class: Class) -> &BTreeSet<u64> {
        &self.by_class[class as usize]
    }

    /// The lowest number of an attempt that may still ask its primary shard to commit.
    pub(super) fn lowest_undecided(&self) -> Option<u64> {
        let undecided = Class::ALL.into_iter().filter(|class| class.is_undecided());
        undecided.filter_map(|class| self.numbers(class).first().copied()).min()
    }

    /// Whether the work `number` is in progress, in any stage.
    pub(super) fn contains(&self, number: u64) -> bool {
        self.by_number.contains_key(&number)
    }
}

/// The stages that the coordinator counts or visits together.
#[derive(Clone, Copy, Debug)]
pub(super) enum Class {
    /// An attempt waits for the shards' locks, values or commit.
    FirstPhase,
    /// An attempt holds its locks, and its commands run in jobs.
    InJob,
    /// An attempt has ended, and its decision must still reach some shards.
    SecondPhase,
    /// A read without locks waits for its parts or read versions.
    ValidatedRead,
    /// Other work without locks waits for plain reads.
    PlainRead,
}

impl Class {
    const ALL: [Self; 5] =
        [Self::FirstPhase, Self::InJob, Self::SecondPhase, Self::ValidatedRead, Self::PlainRead];

    fn is_undecided(self) -> bool {
        match self {
            Self::FirstPhase | Self::InJob => true,
            Self::SecondPhase | Self::ValidatedRead | Self::PlainRead => false,
        }
    }
}

/// The state of work in one stage: the content of one variant of [`Work`].
pub(super) trait Stage: Sized + 'static {
    const CLASS: Class;

    fn into_work(self) -> Work;
    fn from_work(work: Work) -> Option<Self>;
    fn from_ref(work: &Work) -> Option<&Self>;
    fn from_mut(work: &mut Work) -> Option<&mut Self>;
}

/// Defines [`Work`] with a variant for each type, and makes each type a [`Stage`] of its class.
macro_rules! stages {
    ($($stage:ident: $class:expr,)+) => {
        /// Work in any stage. The stages are boxed, since the hash table never shrinks.
        #[derive(Debug)]
        pub(crate) enum Work {
            $($stage(Box<$stage>),)+
        }

        $(impl Stage for $stage {
            const CLASS: Class = $class;

            fn into_work(self) -> Work {
                Work::$stage(Box::new(self))
            }

            fn from_work(work: Work) -> Option<Self> {
                if let Work::$stage(stage) = work { Some(*stage) } else { None }
            }

            fn from_ref(work: &Work) -> Option<&Self> {
                if let Work::$stage(stage) = work { Some(stage) } else { None }
            }

            fn from_mut(work: &mut Work) -> Option<&mut Self> {
                if let Work::$stage(stage) = work { Some(stage) } else { None }
            }
        })+
    };
}

stages! {
    Transaction: Class::FirstPhase,
    CallAtHome: Class::FirstPhase,
    Computation: Class::FirstPhase,
    Offloaded: Class::InJob,
    SecondPhase: Class::SecondPhase,
    ValidatedRead: Class::ValidatedRead,
    Scan: Class::PlainRead,
    Delayed: Class::PlainRead,
}
