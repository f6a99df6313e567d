//! A consumer group's counter of read entries, and its lag: `entries-read` and `lag` of
//! `XINFO GROUPS`.
//!
//! Both numbers include entries that were trimmed since. So they are unknown if single entries were
//! deleted after the last entry that the group has read. Such a deletion leaves a *gap*, of which a
//! stream remembers only the highest id.
//!
//! The rules copy those of Redis case by case, including the cases in which Redis gives up. The
//! counter is replicated state, so an old entry must replay by its own rules: those of Redis 7.0
//! below feature level 3, and those of Redis 8 from then on.

use super::{Entries, Group, Head, StreamId};
use crate::level::Gate;

/// The inputs for computing the number of entries that were added up to a given id.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadCounter {
    head: Head,
    len: u64,
    /// The id of the first existing entry, or zero.
    first_id: StreamId,
    /// Whether the rules are those of Redis 8, and not those of Redis 7.0.
    notices_trims: bool,
}

impl ReadCounter {
    /// Collects the inputs from a stream's entries, for the rules of a feature level.
    pub(crate) fn of(entries: &Entries, level: u8) -> Self {
        let notices_trims = Gate::LagAfterTrims.is_open(level);
        let first_id = entries.first_id().unwrap_or(StreamId::ZERO);
        Self { head: entries.head(), len: entries.len() as u64, first_id, notices_trims }
    }

    /// Whether an entry at this id or later was deleted from among the existing entries. Redis
    /// calls this `streamRangeHasTombstones`.
    fn has_gap_from(&self, id: StreamId) -> bool {
        let gap = self.head.max_deleted_id;
        self.len > 0 && gap != StreamId::ZERO && self.first_id <= gap && id <= gap
    }

    /// The number of entries ever added up to this id, if it can be determined. Redis calls this
    /// `streamEstimateDistanceFromFirstEverEntry`.
    pub(crate) fn up_to(&self, id: StreamId) -> Option<u64> {
        let Head { last_id, max_deleted_id, entries_added } = self.head;
        if entries_added == 0 {
            return Some(0);
        }
        if id == last_id || (self.len == 0 && id < last_id) {
            return Some(entries_added);
        }
        // Without a gap, the count is also known up to the first entry: all missing entries were
        // trimmed.
        let has_no_gap = max_deleted_id == StreamId::ZERO || max_deleted_id < self.first_id;
        let is_before_gap = self.notices_trims && id != StreamId::ZERO && id < max_deleted_id;
        if id > last_id || !has_no_gap || id > self.first_id || is_before_gap {
            return None;
        }
        Some(entries_added.wrapping_sub(self.len) + u64::from(id == self.first_id))
    }

    /// Advances a group past a newly delivered entry.
    pub(crate) fn advance(&self, group: &mut Group, id: StreamId) {
        // The counter may simply grow only if no entry between the group's position and `id` is
        // missing.
        let is_next = if self.notices_trims {
            group.last_id >= self.first_id && !self.has_gap_from(group.last_id)
        } else {
            !self.has_gap_from(id)
        };
        group.entries_read = match group.entries_read {
            Some(read) if is_next => Some(read.saturating_add(1)),
            _ if self.head.entries_added > 0 => self.up_to(id),
            unknown => unknown,
        };
        group.last_id = id;
    }

    /// The number of entries that a group has yet to read, if it can be determined.
    pub(crate) fn lag(&self, group: &Group) -> Option<i64> {
        let added = self.head.entries_added;
        if added == 0 {
            return Some(0);
        }
        let is_all_unread = group.last_id.max(self.head.max_deleted_id) < self.first_id;
        if self.notices_trims && (self.len == 0 || is_all_unread) {
            return Some(self.len as i64);
        }
        let read = if self.has_gap_from(group.last_id) { None } else { group.entries_read };
        read.or_else(|| self.up_to(group.last_id)).map(|read| added.wrapping_sub(read) as i64)
    }
}
