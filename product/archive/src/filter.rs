//! Selects the changes that a restore replays on its base backup, and works out the time up to
//! which the result is complete (P38).
//!
//! The caller (`product/tools/src/archive/moment.rs`) passes each tick after the base's start to
//! [`ChangeFilter::read`], in order. A base copies each shard at an index of its own, some time
//! after that start. Each change names the shard and the entry that have committed it, so the
//! filter can tell whether the base has the change.
//!
//! A change's id is its tick and a number within that tick. A tick's id is its time of day in
//! milliseconds, unless a clock was set back. A tick has the last entry with effects of each shard
//! (`ends`), and two times (`product/kv/src/changes.rs`). Every write that was acknowledged before
//! `complete_ms` lies within `ends`. Until `quiet_ms`, the same was true of the previous tick.
//!
//! # Invariants
//! - A change is replayed exactly if its id is below `end` and the base lacks it. So no `INCR`
//!   counts twice.
//! - A base may have changes from `end` on, such as the flush that a user wants to undo. After
//!   [`ChangeFilter::check_base`], the filter detects that. The caller must then use the result
//!   only if `is_base_too_new` is false and [`ChangeFilter::has_passed_base`] holds.
//! - `reached_ms` claims a time only once the stream has passed all entries that the shards had
//!   reported by then.

use std::collections::VecDeque;
use std::ops::ControlFlow;

use flotilla_kv::changes::Indexes;
use flotilla_kv::feed::Tag;
use flotilla_shard::META;

use crate::clock::TICK_PAUSE_MS_MAX;
use crate::tick::{Change, ChangeId, TickChanges};

/// Passes on the changes between a base and an id.
#[derive(Debug)]
pub struct ChangeFilter {
    /// The last entry of each data shard in the base.
    indexes: Indexes,
    /// For each shard, the base's last entry with effects. A shard leaves this map once the stream
    /// has passed that entry. Empty unless the base is being checked.
    unpassed: Indexes,
    /// The first id that is left out.
    pub end: ChangeId,
    /// Whether the base already has a change that must be left out.
    pub is_base_too_new: bool,
    /// Every write that was acknowledged before this time is included.
    pub reached_ms: u64,
    /// The ticks with changes that still wait for a transaction. Each has the time up to which it
    /// will be complete, and the last entry with effects of each shard.
    incomplete: VecDeque<(u64, Indexes)>,
    /// The id of the last tick that was read.
    last_id: u64,
    /// The time of the last tick before `end`.
    last_ms: u64,
}

impl ChangeFilter {
    /// Begins at a base that has the data shards' entries up to `indexes`, and all writes before
    /// `reached_ms`. `end` is the first id to leave out.
    pub fn new(indexes: Indexes, reached_ms: u64, end: ChangeId) -> Self {
        Self {
            indexes,
            unpassed: Indexes::new(),
            end,
            is_base_too_new: false,
            reached_ms,
            incomplete: VecDeque::new(),
            last_id: 0,
            last_ms: 0,
        }
    }

    /// Makes the filter read on after its end, until the stream has passed the base's last entries
    /// with effects. Only then is it certain that the base has no later change.
    pub fn check_base(&mut self, last_effects: Indexes) {
        self.unpassed = last_effects;
    }

    /// Whether the stream has passed all changes of keys that the base has. The meta shard has no
    /// keys, and does not count.
    pub fn has_passed_base(&self) -> bool {
        self.unpassed.keys().all(|shard| *shard == META.0)
    }

    /// Passes a tick's selected changes to `add`, and says whether later ticks are needed.
    ///
    /// # Panics
    /// Unless the ticks come in their order.
    pub fn read<'a, E>(
        &mut self,
        tick: &TickChanges<'a>,
        mut add: impl FnMut(Change<'a>) -> Result<(), E>,
    ) -> Result<ControlFlow<()>, E> {
        assert!(tick.head.id > self.last_id, "no change is replayed twice");
        for change in tick.changes() {
            if change.id >= self.end {
                // The change is left out, so the base is too new if it has the change's entry.
                // Users and settings carry the index of the tick after their change, and not their
                // own. So such a change counts as in the base for as long as the stream has not
                // passed the base's meta shard.
                let is_setting = change.items().any(|(tag, _)| tag == Tag::Settings);
                self.is_base_too_new |= self
                    .unpassed
                    .get(&change.shard)
                    .is_some_and(|last| change.index <= *last || is_setting);
            } else if !self.is_in_base(change) {
                add(change)?;
            }
        }
        // `passed` has the first entry of each shard that the stream has yet to deliver.
        self.unpassed.retain(|shard, last| tick.passed.get(shard) <= Some(last));
        self.note_time(tick);
        self.last_id = tick.head.id;
        // Ticks beyond the end matter only while the verdict on the base is open.
        if tick.head.id >= self.end.tick && (self.unpassed.is_empty() || self.is_base_too_new) {
            return Ok(ControlFlow::Break(()));
        }
        Ok(ControlFlow::Continue(()))
    }

    fn is_in_base(&self, change: Change<'_>) -> bool {
        self.indexes.get(&change.shard).is_some_and(|applied| change.index <= *applied)
    }

    /// Advances `reached_ms` by the times that a tick records.
    fn note_time(&mut self, tick: &TickChanges<'_>) {
        let head = &tick.head;
        let time_ms = head.time_ms();
        // Until `quiet_ms`, no shard had effects beyond the previous tick. The result therefore
        // reaches that time, if the previous tick is included and no transaction is incomplete.
        if self.last_id < self.end.tick && self.incomplete.is_empty() && head.quiet_ms <= time_ms {
            self.reached_ms = self.reached_ms.max(head.quiet_ms.min(self.end.tick - 1));
        }
        // This tick is left out, wholly or in part, so its own time proves nothing.
        if head.id >= self.end.tick {
            return;
        }
        // After the clocks were set back, the earlier times would claim writes that are yet to
        // come.
        if time_ms < self.last_ms {
            self.reached_ms = self.reached_ms.min(time_ms.saturating_sub(TICK_PAUSE_MS_MAX));
            self.incomplete.iter_mut().for_each(|(complete_ms, _)| *complete_ms = 0);
        }
        self.last_ms = time_ms;
        self.incomplete.push_back((head.complete_ms.min(time_ms), head.ends.clone()));
        // An acknowledged transaction may still wait for the part of another shard.
        let is_passed = |(_, ends): &mut (u64, Indexes)| {
            ends.iter().all(|(shard, end)| tick.passed.get(shard) > Some(end))
        };
        while let Some((complete_ms, _)) = self.incomplete.pop_front_if(is_passed) {
            self.reached_ms = self.reached_ms.max(complete_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use flotilla_kv::changes::{self, numbers_item};
    use flotilla_kv::feed::push_item;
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
        push_item(Tag::Tick, 0, &[&to_json(&head), br#"{"1":9}"#], &mut bytes);
        let tick = TickChanges::take(&mut &bytes[..]).expect("the tick is whole");
        let restore = |base| {
            let end = ChangeId { tick: 70, number: 2 };
            let (mut filter, mut indexes) = (ChangeFilter::new([(1, base)].into(), 0, end), vec![]);
            filter.check_base([(1, base)].into());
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
