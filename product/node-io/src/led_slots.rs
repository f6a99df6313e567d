//! The slots whose primary this node was lately, which a client with an older map expects here.
//!
//! A cluster client scans each primary that it knows, in any order. A slot may meanwhile go to a
//! node that the client has finished, or does not know. So a node also lists the slots that it has
//! lost since the client may have read the map, and asks their shards for the keys.
//!
//! No cursor has room for that time, and the client may have begun at another node. So the time is
//! the earlier of two: when the client connected, and since when any node has been scanned without
//! a long pause. Too early a time only repeats keys, which `SCAN` may do.
//!
//! `KEYS`, `DBSIZE`, a flush and a copy must cover no slot twice, so a node can't add the lost
//! slots to these. The node instead refuses a connection that is older than such a change of its
//! [`ListedSlots`], and the client reads the map again.
//!
//! `node-requests/plan.rs` asks for the slots of each page.

use std::collections::VecDeque;
use std::sync::Arc;

use flotilla_kv::SlotSet;
use flotilla_raft::Time;
use flotilla_shard::Slot;

/// A lost slot is forgotten after this long, so that its keys don't repeat for ever.
const KEPT_MICROS: u64 = 3_600_000_000;
/// All scans have ended if no node has served a page for this long.
const PAUSE_MICROS_MAX: u64 = 300_000_000;
/// Within this time all nodes have the report of a scan.
const REPORT_MICROS: u64 = 2_000_000;
/// With more former sets of slots, the oldest two become one.
const FORMER_MAX: usize = 64;

/// This node's present and former slots, and the times of scans.
#[derive(Debug, Default)]
pub struct LedSlots {
    /// All slots that this node lists, also those without keys.
    pub listed: ListedSlots,
    /// This node's ranges at the last look, without those of empty shards.
    ranges: Vec<(Slot, Slot)>,
    /// The earlier sets of slots, each with the time of its end, oldest first.
    former: VecDeque<(Time, SlotSet)>,
    /// The last page that this node has served.
    scanned_at: Option<Time>,
    /// The first and the last page at any node since the last long pause.
    scans: Option<(Time, Time)>,
}

impl LedSlots {
    /// Records the ranges whose primary, or whose primary's replica, this node is now.
    pub fn update(&mut self, ranges: Vec<(Slot, Slot)>, now: Time) {
        if ranges == self.ranges {
            return;
        }
        self.former.push_back((now, SlotSet::from_ranges(&self.ranges)));
        // The union ends with the later set, so no slot is forgotten too early.
        if self.former.len() > FORMER_MAX {
            let both = [self.former[0].1.ranges(), self.former[1].1.ranges()].concat();
            self.former[1].1 = SlotSet::from_ranges(&both);
            self.former.pop_front();
        }
        self.ranges = ranges;
    }

    /// Records that a cluster client asks this node for a page.
    pub fn on_scan(&mut self, now: Time) {
        self.scanned_at = Some(now);
        self.on_any_scan(now);
    }

    /// Records that this node or another one is being scanned.
    pub(crate) fn on_any_scan(&mut self, now: Time) {
        self.scans = Some((self.scanned_since(now), now));
    }

    /// Whether this node's report must tell of a scan.
    pub fn is_scanned(&self, now: Time) -> bool {
        self.scanned_at.is_some_and(|at| now.since(at) < REPORT_MICROS)
    }

    /// The ranges that a client may expect at this node: the present ones, and those lost since its
    /// scan may have begun. They may overlap.
    pub fn expected(&self, connected_at: Time, now: Time) -> Vec<(Slot, Slot)> {
        let age_max = now.since(connected_at.min(self.scanned_since(now))) + REPORT_MICROS;
        let recent =
            self.former.iter().filter(|(end, _)| now.since(*end) < age_max.min(KEPT_MICROS));
        recent.flat_map(|(_, slots)| slots.ranges()).chain(self.ranges.iter().copied()).collect()
    }

    /// The start of the present series of scans at any node; `now` if there is none.
    fn scanned_since(&self, now: Time) -> Time {
        match self.scans {
            Some((first, last)) if now.since(last) < PAUSE_MICROS_MAX => first,
            _ => now,
        }
    }
}

/// The slots whose keys a cluster port lists, and the times of their changes.
#[derive(Debug, Default)]
pub struct ListedSlots {
    /// The slots at the last look.
    pub slots: Arc<SlotSet>,
    /// The time of their last change.
    pub changed_at: Time,
    /// The last change after which the primaries of an older map may not add up.
    pub outdated_at: Time,
}

impl ListedSlots {
    /// Records the present slots, which are those of another node if this one `is_replica`.
    pub fn update(&mut self, slots: SlotSet, is_replica: bool, now: Time) {
        if slots == *self.slots {
            return;
        }
        // A map from a time without slots sends no client here. A node gives up all its slots only
        // to a primary that clients know, and that primary's gain makes up for the loss.
        let is_handover = self.slots.is_empty()
            || slots.is_empty()
            || (!is_replica && !self.slots.intersects(&slots.complement()));
        if !is_handover {
            self.outdated_at = now;
        }
        self.slots = Arc::new(slots);
        self.changed_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000_000;

    #[test]
    fn only_a_loss_of_some_slots_or_a_change_of_a_replica_outdates_a_map() {
        let mut listed = ListedSlots::default();
        let steps = [
            (Some(9), false, false),
            (Some(19), false, false),
            (Some(9), false, true),
            (Some(19), true, true),
            (None, false, false),
        ];
        for (now, (last, is_replica, outdates)) in (1..).map(Time).zip(steps) {
            let ranges: Vec<_> = last.map(|last| (Slot(0), Slot(last))).into_iter().collect();
            listed.update(SlotSet::from_ranges(&ranges), is_replica, now);
            assert_eq!((listed.changed_at, listed.outdated_at == now), (now, outdates));
        }
    }

    #[test]
    fn a_lost_slot_is_listed_only_while_a_client_may_expect_it() {
        let [lost, other] = [0, 200].map(|first| (Slot(first), Slot(first + 99)));
        let mut led = LedSlots::default();
        led.update(vec![lost], Time(0));
        led.on_any_scan(Time(MINUTE));
        for change in 0..2 * FORMER_MAX {
            led.update(vec![other; change % 2], Time(2 * MINUTE));
        }
        let is_listed = |connected: u64, now: u64| {
            led.expected(Time(connected * MINUTE), Time(now * MINUTE)).contains(&lost)
        };
        assert!(is_listed(3, 3), "the scan may have begun at another node");
        assert!(!is_listed(3, 9), "that scan has ended");
        assert!(is_listed(1, 9), "the client may have the old map");
        assert!(!is_listed(1, 70));
    }
}
