//! Finds the points in the stream of changes that are states of the cluster's single order (P38).
//!
//! A tick lists the changes of one shard after those of another, so most ids lie between a later
//! write and an earlier one. A restore ends only at a *moment*:
//!
//! | a moment is the point | since |
//! |---|---|
//! | after a tick that is a cut | all shards' ends are of one instant (P40) |
//! | anywhere, in a cluster of one shard | its log has the order |
//! | between two cuts, if only one shard has changes there | that shard's log has their order |
//! | before and after a flush | the flush has locked all shards |
//!
//! A tick from below feature level 6 does not say whether it is a cut, and all its ids count.

use flotilla_shard::META;

use crate::tick::{ChangeId, TickChanges};

/// Finds the last moment up to an id.
#[derive(Debug)]
pub struct MomentSearch {
    /// The highest id that may be the result.
    end: ChangeId,
    /// The id of the last tick that was read.
    last_id: u64,
    /// Whether the point before the next tick is a moment.
    is_at_moment: bool,
    /// The first id after the last moment so far.
    pub found: Option<ChangeId>,
}

impl MomentSearch {
    /// Begins a search, at any tick before `end`.
    pub fn new(end: ChangeId) -> Self {
        Self { end, last_id: 0, is_at_moment: false, found: None }
    }

    /// Reads the next tick. No tick may be left out.
    pub fn read(&mut self, tick: &TickChanges<'_>) {
        if std::mem::replace(&mut self.last_id, tick.head.id) >= self.end.tick {
            return;
        }
        let began_at_moment = std::mem::replace(&mut self.is_at_moment, tick.ends_at_moment());
        let mut shards = tick.changes().map(|change| change.shard).filter(|it| *it != META.0);
        let has_one_shard = shards.next().is_none_or(|first| shards.all(|shard| shard == first));
        let is_ordered = tick.head.is_cut.is_none()
            || tick.head.ends.len() == 1
            || (began_at_moment && self.is_at_moment && has_one_shard);
        // The ids between two ticks all name the same point.
        if began_at_moment || is_ordered {
            self.offer(ChangeId { tick: tick.head.id, number: 0 }.min(self.end));
        }
        for change in tick.changes() {
            if is_ordered || change.flush(None).is_some() {
                self.offer(change.id);
                self.offer(ChangeId { number: change.id.number + 1, ..change.id });
            }
        }
        if self.is_at_moment {
            self.offer(ChangeId::after(tick.head.id));
        }
    }

    fn offer(&mut self, id: ChangeId) {
        if id <= self.end {
            self.found = self.found.max(Some(id));
        }
    }
}

impl TickChanges<'_> {
    /// Whether the changes up to and including this tick's give a state of the single order.
    pub fn ends_at_moment(&self) -> bool {
        let Some(is_cut) = self.head.is_cut else { return true };
        // A transaction may still wait for a shard that was no part of the cut.
        is_cut && self.head.ends.iter().all(|(shard, end)| self.passed.get(shard) > Some(end))
    }
}

#[cfg(test)]
mod tests {
    use flotilla_kv::changes::{self, numbers_item};
    use flotilla_kv::feed::{Tag, push_item};
    use flotilla_shard::sharding::to_json;

    use super::*;

    /// The moment for an id, among ticks with the ids 10, 20 and so on. Each has one change for
    /// each of its shards, which is a flush in shard 9.
    fn moment(ticks: &[(Option<bool>, &[u64])], end: &str) -> Option<String> {
        let mut search = MomentSearch::new(end.parse().expect("the id is valid"));
        for (number, &(is_cut, shards)) in (1..).zip(ticks) {
            let mut bytes = Vec::new();
            for &shard in shards {
                numbers_item([1, shard], &mut bytes);
                let command: &[&[u8]] = if shard == 9 { &[b"FLUSHALL"] } else { &[b"INCR", b"n"] };
                push_item(Tag::Command, 0, command, &mut bytes);
                push_item(Tag::End, 0, &[b""], &mut bytes);
            }
            let head = changes::Tick { id: 10 * number, is_cut, ..changes::Tick::default() };
            push_item(Tag::Tick, 0, &[&to_json(&head), b"{}"], &mut bytes);
            search.read(&TickChanges::take(&mut &bytes[..]).expect("the tick is whole"));
        }
        search.found.map(|id| id.to_string())
    }

    #[test]
    fn id_among_the_changes_of_several_shards_goes_back_to_the_last_cut() {
        let ticks: &[(_, &[u64])] =
            &[(Some(true), &[1]), (Some(true), &[1, 2]), (Some(false), &[1]), (Some(true), &[1])];
        let found = ["20-1", "21-0", "31-0", "40-1", "41-0"].map(|end| moment(ticks, end));
        assert_eq!(found.map(Option::unwrap_or_default), ["20-0", "21-0", "30-0", "30-0", "41-0"]);
        assert_eq!(moment(&ticks[2..], "20-0"), None);
    }

    #[test]
    fn id_stays_within_one_shard_before_a_flush_and_below_level_6() {
        for second in [(Some(true), &[1, 1, 0][..]), (Some(false), &[1, 9, 2]), (None, &[1, 2])] {
            assert_eq!(moment(&[(Some(true), &[1]), second], "20-1").as_deref(), Some("20-1"));
        }
    }
}
