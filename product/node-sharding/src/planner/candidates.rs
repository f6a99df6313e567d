//! Found groups wait here until their pins are measured, and have shown that they last (P32).
//!
//! Nodes find groups in samples of their calls, and report them again and again to the meta shard's
//! leader. There, each is a *candidate* until the planner admits it. Admission costs a move of
//! keys.
//!
//! Groups of chat rooms or sessions fall idle soon after their keys have moved. After a few such
//! *early deaths*, a group that only gains speed must be in use for a minute before it forms: the
//! *probation*.
//!
//! A wrong decision costs only time. All times are in the seconds of `sharding::second`.

use std::collections::BTreeMap;

use flotilla_shard::sharding::{Group, GroupReason, Members, Sharding, Sizes};

/// More candidates are dropped; their nodes report them again.
const CANDIDATES_MAX: usize = 512;
/// A young group has died after this many seconds without a call. A candidate is dropped after
/// twice as many without a report.
const SILENT_SECONDS: u64 = 5;
/// The length of the probation, and the time for which an admitted group counts as young.
const PROBATION_SECONDS: u64 = 60;
/// From this many early deaths on, candidates are on probation.
const DEATHS_MIN: usize = 4;
/// The deaths are forgotten this long after the last one.
const MEMORY_SECONDS: u64 = 600;

/// The groups that wait for admission, and the fate of those that were admitted lately.
#[derive(Debug, Default)]
pub struct Candidates {
    waiting: BTreeMap<Members, Candidate>,
    /// The admitted candidates of the last minute, each with its second.
    young: Vec<(Members, u64)>,
    /// The number of early deaths.
    deaths: usize,
    last_death_second: u64,
}

/// A found group, with the seconds of its first and its last report.
#[derive(Debug)]
struct Candidate {
    group: Group,
    first_second: u64,
    last_second: u64,
}

impl Candidates {
    /// Records a report of a group.
    pub(super) fn add(&mut self, group: Group, second: u64) {
        let first_second = self.waiting.remove(&group.members).map_or(second, |it| it.first_second);
        if self.waiting.len() < CANDIDATES_MAX {
            let members = group.members.clone();
            self.waiting.insert(members, Candidate { group, first_second, last_second: second });
        }
    }

    /// The pins of all candidates, which the planner must measure.
    pub(super) fn pins(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.waiting.keys().flat_map(|members| &members.pins)
    }

    /// Removes and returns the candidates that are worth a move, and are past any probation.
    pub(super) fn admit(&mut self, sharding: &Sharding, sizes: &Sizes, second: u64) -> Vec<Group> {
        let is_wary = self.deaths >= DEATHS_MIN;
        self.young.retain(|(_, since)| second < since + PROBATION_SECONDS);
        let is_idle =
            |(members, _): &mut (Members, u64)| sizes.idle_seconds(members) > SILENT_SECONDS;
        let died = self.young.extract_if(.., is_idle).count();
        let silent = self
            .waiting
            .extract_if(.., |_, it| second > it.last_second + 2 * SILENT_SECONDS)
            .count();
        // A candidate that falls silent on probation shows that the probation is still needed.
        if died > 0 || (is_wary && silent > 0) {
            self.deaths += died;
            self.last_death_second = second;
        } else if second > self.last_death_second + MEMORY_SECONDS {
            self.deaths = 0;
        }
        let is_ready = |_: &Members, candidate: &mut Candidate| {
            let Candidate { group, first_second, last_second } = &*candidate;
            // The other reasons for a group spare a call its restarts or its failure.
            let waits = is_wary && group.reason == GroupReason::UsedTogether;
            (!waits || *last_second >= *first_second + PROBATION_SECONDS)
                && sharding.is_worth(group, sizes)
        };
        let ready: Vec<Group> =
            self.waiting.extract_if(.., is_ready).map(|(_, it)| it.group).collect();
        let optional = ready.iter().filter(|it| it.reason == GroupReason::UsedTogether);
        self.young.extend(optional.map(|it| (it.members.clone(), second)));
        ready
    }
}

#[cfg(test)]
mod tests {
    use flotilla_shard::sharding::Use;
    use flotilla_shard::{SLOTS, ShardId, Slot, SlotMap};

    use super::*;

    #[test]
    fn short_lived_groups_stop_forming_and_a_lasting_one_still_does() {
        let map = SlotMap::new(1, vec![(Slot(0), Slot(SLOTS - 1), ShardId(1))]).expect("one range");
        let (sharding, mut sizes, mut candidates) =
            (Sharding::founded(map), Sizes::default(), Candidates::default());
        let group = |name: &str| {
            Group::new(
                Members { keys: [name.into()].into(), ..Members::default() },
                GroupReason::UsedTogether,
                0,
            )
        };
        let mut formed = Vec::new();
        for second in 0..2_000 {
            sizes.uses.values_mut().for_each(|it| it.idle_seconds += 1);
            sizes.uses.insert(format!("room{second}").into(), Use::default());
            candidates.add(group(&format!("room{second}")), second);
            if (100..=160).contains(&second) {
                candidates.add(group("queue"), second);
            }
            formed.extend(candidates.admit(&sharding, &sizes, second).iter().map(|_| second));
        }
        assert_eq!(formed, (0..10).chain([160]).collect::<Vec<_>>());
    }
}
