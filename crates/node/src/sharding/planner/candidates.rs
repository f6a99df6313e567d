//! Found groups wait here until their pins are measured, and have shown that they last.
//!
//! Groups of chat rooms or sessions fall idle soon after their keys have moved. After a few of
//! those, a group that only gains speed must be in use for a minute before it forms.

use std::collections::BTreeMap;

use flotilla_shard::sharding::{Group, GroupReason, Members, Sharding, Sizes};

const CANDIDATES_MAX: usize = 512;
/// A candidate or a young group has died after this many seconds without a report.
const SILENT_SECONDS: u64 = 5;
const PROBATION_SECONDS: u64 = 60;
/// This many early deaths begin the probation, and it ends this long after the last one.
const DEATHS_MIN: usize = 4;
const MEMORY_SECONDS: u64 = 600;

#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// Each with the seconds of its first and its last report.
    waiting: BTreeMap<Members, (Group, u64, u64)>,
    /// The admitted candidates of the last minute, each with its second.
    young: Vec<(Members, u64)>,
    /// The number of early deaths, and the second of the last one.
    deaths: (usize, u64),
}

impl Candidates {
    pub(super) fn add(&mut self, group: Group, second: u64) {
        let first = self.waiting.remove(&group.members).map_or(second, |it| it.1);
        if self.waiting.len() < CANDIDATES_MAX {
            self.waiting.insert(group.members.clone(), (group, first, second));
        }
    }

    pub(super) fn pins(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.waiting.keys().flat_map(|members| &members.pins)
    }

    /// Returns the groups that have earned their place.
    pub(super) fn admit(&mut self, sharding: &Sharding, sizes: &Sizes, second: u64) -> Vec<Group> {
        let is_wary = self.deaths.0 >= DEATHS_MIN;
        self.young.retain(|(_, since)| second < since + PROBATION_SECONDS);
        let is_idle =
            |(members, _): &mut (Members, u64)| sizes.idle_seconds(members) > SILENT_SECONDS;
        let died = self.young.extract_if(.., is_idle).count();
        let silent =
            self.waiting.extract_if(.., |_, it| second > it.2 + 2 * SILENT_SECONDS).count();
        if died > 0 || (is_wary && silent > 0) {
            self.deaths = (self.deaths.0 + died, second);
        } else if second > self.deaths.1 + MEMORY_SECONDS {
            self.deaths.0 = 0;
        }
        let is_ready = |_: &Members, (group, first, last): &mut (Group, u64, u64)| {
            let waits = is_wary && group.reason == GroupReason::UsedTogether;
            (!waits || *last >= *first + PROBATION_SECONDS) && sharding.is_worth(group, sizes)
        };
        let ready: Vec<Group> = self.waiting.extract_if(.., is_ready).map(|(_, it)| it.0).collect();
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
