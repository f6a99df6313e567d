//! Forces the product's rare branches and shrinks its limits, at the points of
//! [`flotilla_kv::rare`]. Each short run draws a few of them.

use std::cell::RefCell;

use flotilla_kv::rare::{Branch, Limit, simulate};

use crate::clock::{Micros, SECOND};
use crate::random::Random;

/// Forced recovery can abort every attempt of a call, so each such period ends with a pause. The
/// request timeout of a run without faults covers a whole pause.
const RECOVERY_PERIOD: Micros = 2 * SECOND;
const RECOVERY_PAUSE: Micros = SECOND / 2;

/// The number of times that each branch was taken, with or without force.
pub(crate) type Taken = [u64; Branch::ALL.len()];

/// The points that a node has passed in one turn, one bit for each branch.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Passage {
    passed: u64,
    taken: u64,
}

impl Passage {
    /// Whether the node has come to this point, whichever way the node went on.
    pub(crate) fn has_passed(self, branch: Branch) -> bool {
        self.passed >> branch as u8 & 1 == 1
    }

    pub(crate) fn has_taken(self, branch: Branch) -> bool {
        self.taken >> branch as u8 & 1 == 1
    }
}

/// The points of one run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forcing {
    /// Each forced branch with its chance, per mille.
    branches: Vec<(Branch, u64)>,
    limits: Vec<Limit>,
    /// Each fault waits until a node passes one of these points, and hits that node.
    pub(crate) triggers: Vec<Branch>,
}

struct State {
    forcing: Forcing,
    random: Random,
    taken: Taken,
    is_triggered: bool,
    passage: Passage,
    /// The time since the run began.
    age: Micros,
}

thread_local! {
    static STATE: RefCell<Option<State>> = const { RefCell::new(None) };
}

impl Forcing {
    pub(crate) fn draw(random: &mut Random) -> Self {
        use Branch::{DecisionRepeated, DecisionWaits, LockRefused, MoveFails};
        let mut forcing = Self::default();
        for &branch in Branch::ALL {
            // The share of runs in percent, and the chances. Some points are passed in each turn.
            let (share, chances) = match branch {
                Branch::RequestsWait => (65, [100, 600]),
                Branch::SnapshotDue => (25, [3, 20]),
                Branch::RequestsResent => (15, [5, 30]),
                Branch::EntryPauses => (30, [20, 150]),
                MoveFails | DecisionRepeated | LockRefused => (12, [20, 80]),
                Branch::SharedReadFails | Branch::FollowerRefuses | DecisionWaits => {
                    (40, [200, 500])
                }
                Branch::BatchSplits | Branch::MoveSwitchesEarly => (50, [300, 900]),
                Branch::WritePostponed
                | Branch::WaitingWritePostponed
                | Branch::QueueFull
                | Branch::LeasedClusterRead
                | Branch::JsonPiecesEdited
                | Branch::StringPiecesWritten
                | Branch::OverwritesHashed
                | Branch::GrowthPostponed
                | Branch::GrowthRefused => continue,
                _ => (25, [50, 300]),
            };
            if random.chance(share) {
                forcing.branches.push((branch, *random.pick(&chances)));
            }
        }
        forcing.limits.extend(Limit::ALL.iter().filter(|_| random.chance(30)));
        if forcing.branches.iter().any(|it| it.0 == Branch::OrphanRecovered) {
            forcing.limits.push(Limit::RecoveryMicros);
        }
        // Otherwise hardly any value is large enough to stay in its shard during such a call.
        if forcing.branches.iter().any(|it| it.0 == Branch::CallIsExclusive) {
            forcing.limits.push(Limit::FetchedBytes);
        }
        if forcing.limits.contains(&Limit::LongReplyBytes) {
            forcing.branches.push((Branch::ReplyPostponed, 300));
        }
        if random.chance(40) {
            let steps = [LockRefused, DecisionWaits, DecisionRepeated];
            forcing.triggers = vec![MoveFails, Branch::WaitingWritePostponed, *random.pick(&steps)];
        }
        forcing
    }

    /// Makes sure that some requests wait.
    pub(crate) fn with_late_requests(mut self, random: &mut Random) -> Self {
        self.branches.retain(|(branch, _)| *branch != Branch::RequestsWait);
        self.branches.push((Branch::RequestsWait, *random.pick(&[30, 100, 300])));
        self
    }

    /// Makes sure that the memory budget is tiny.
    pub(crate) fn tighten_budget(&mut self) {
        self.limits.push(Limit::Budget);
    }

    /// Whether the run shrinks this limit.
    pub(crate) fn shrinks(&self, limit: Limit) -> bool {
        self.limits.contains(&limit)
    }

    /// The points of a long run: half of them have a tiny memory budget.
    pub(crate) fn of_long_run(seed: u64) -> Self {
        let is_tight = Random::new(seed ^ 0xb0d6 << 40).chance(50);
        Self { limits: is_tight.then_some(Limit::Budget).into_iter().collect(), ..Self::default() }
    }

    /// Applies the points to all nodes of this thread, in place of those of the last run.
    pub(crate) fn begin(&self, seed: u64) {
        let (forcing, random) = (self.clone(), Random::new(seed ^ 0xf0ce << 40));
        let passage = Passage::default();
        let state = State { forcing, random, taken: [0; _], is_triggered: false, passage, age: 0 };
        STATE.set(Some(state));
        simulate(Some(choose), &self.limits);
    }
}

/// Sets the time since the run began.
pub(crate) fn set_age(age: Micros) {
    with_state(|state| state.age = age);
}

/// Forces no more branches, so that all work ends.
pub(crate) fn relax() {
    with_state(|state| state.forcing.branches.clear());
}

/// Whether a node has passed a trigger since the last call.
pub(crate) fn take_trigger() -> bool {
    with_state(|state| std::mem::take(&mut state.is_triggered))
}

/// The points that were passed since the last call.
pub(crate) fn take_passage() -> Passage {
    with_state(|state| std::mem::take(&mut state.passage))
}

pub(crate) fn taken() -> Taken {
    with_state(|state| state.taken)
}

fn choose(branch: Branch, is_due: bool) -> bool {
    with_state(|State { forcing, random, taken, is_triggered, passage, age }| {
        let is_paused = branch == Branch::OrphanRecovered
            && *age % RECOVERY_PERIOD >= RECOVERY_PERIOD - RECOVERY_PAUSE;
        let mut forced = forcing.branches.iter().filter(|it| it.0 == branch);
        let is_taken = is_due || (!is_paused && forced.any(|it| random.below(1_000) < it.1));
        *is_triggered |= forcing.triggers.contains(&branch);
        passage.passed |= 1 << branch as u8;
        passage.taken |= u64::from(is_taken) << branch as u8;
        taken[branch as usize] += u64::from(is_taken);
        is_taken
    })
}

fn with_state<T>(work: impl FnOnce(&mut State) -> T) -> T {
    STATE.with_borrow_mut(|state| work(state.as_mut().expect("a run has begun")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forced_recovery_pauses_and_a_due_one_does_not() {
        let branches = vec![(Branch::OrphanRecovered, 1_000), (Branch::LockRefused, 1_000)];
        Forcing { branches, ..Forcing::default() }.begin(1);
        set_age(RECOVERY_PERIOD - 1);
        assert!(!Branch::OrphanRecovered.is_forced());
        assert!(Branch::OrphanRecovered.or(true));
        assert!(Branch::LockRefused.is_forced());
        set_age(RECOVERY_PERIOD);
        assert!(Branch::OrphanRecovered.is_forced());
    }
}
