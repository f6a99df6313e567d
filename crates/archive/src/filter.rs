//! Selects the changes that a restore replays on its base.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use flotilla_kv::changes::Indexes;

use crate::tick::{Change, ChangeId, Tick};

/// Passes on the changes between a base and an id.
#[derive(Debug)]
pub struct ChangeFilter {
    /// The last entry of each data shard in the base.
    indexes: Indexes,
    /// The first id that is left out.
    pub end: ChangeId,
    /// Whether the base already has that change.
    pub is_base_too_new: bool,
    /// Every write that was acknowledged before this time is included.
    pub reached_ms: u64,
    /// The ticks with changes that still wait for a transaction: their times and ends.
    incomplete: VecDeque<(u64, Indexes)>,
}

impl ChangeFilter {
    /// Begins at a base with these last entries, which has all writes before `reached_ms`.
    pub fn new(indexes: Indexes, reached_ms: u64, end: ChangeId) -> Self {
        Self { indexes, end, is_base_too_new: false, reached_ms, incomplete: VecDeque::new() }
    }

    /// Passes a tick's selected changes to `add`, and says whether later ticks are needed.
    pub fn read<'a, E>(
        &mut self,
        tick: &Tick<'a>,
        mut add: impl FnMut(Change<'a>) -> Result<(), E>,
    ) -> Result<ControlFlow<()>, E> {
        if self.incomplete.is_empty() {
            self.reached_ms = self.reached_ms.max(tick.head.quiet_ms.min(self.end.tick - 1));
        }
        for change in tick.changes() {
            let is_in_base = self.indexes.get(&change.shard).is_some_and(|it| change.index <= *it);
            if change.id == self.end {
                self.is_base_too_new = is_in_base;
            } else if change.id < self.end && !is_in_base {
                add(change)?;
            }
        }
        if tick.head.id >= self.end.tick {
            return Ok(ControlFlow::Break(()));
        }
        self.incomplete.push_back((tick.head.complete_ms, tick.head.ends.clone()));
        let is_passed = |(_, ends): &mut (u64, Indexes)| {
            ends.iter().all(|(shard, end)| tick.passed.get(shard) > Some(end))
        };
        while let Some((complete_ms, _)) = self.incomplete.pop_front_if(is_passed) {
            self.reached_ms = self.reached_ms.max(complete_ms);
        }
        Ok(ControlFlow::Continue(()))
    }
}

#[cfg(test)]
mod tests {
    use flotilla_kv::changes::{self, numbers_item};
    use flotilla_kv::feed::{Tag, push_item};
    use flotilla_shard::sharding::to_json;

    use super::*;

    #[test]
    fn a_restore_ends_before_its_id_and_begins_behind_its_base() {
        let mut bytes = Vec::new();
        for index in 5..9 {
            numbers_item([index, 1], &mut bytes);
            push_item(Tag::Command, 0, &[b"INCR", b"n"], &mut bytes);
            push_item(Tag::End, 0, &[b""], &mut bytes);
        }
        let head = changes::Tick { id: 70, ..changes::Tick::default() };
        push_item(Tag::Tick, 0, &[&to_json(&head), b"{}"], &mut bytes);
        let tick = Tick::take(&mut &bytes[..]).expect("the tick is whole");
        let restore = |base| {
            let end = ChangeId { tick: 70, number: 2 };
            let (mut filter, mut indexes) = (ChangeFilter::new([(1, base)].into(), 0, end), vec![]);
            let flow = filter.read(&tick, |change| {
                indexes.push(change.index);
                Ok::<_, ()>(())
            });
            assert_eq!(flow, Ok(ControlFlow::Break(())));
            (indexes, filter.is_base_too_new)
        };
        assert_eq!([5, 7].map(restore), [(vec![6], false), (vec![], true)]);
    }
}
