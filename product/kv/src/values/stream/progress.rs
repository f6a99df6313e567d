//! The progress of all consumer groups of a stream, so that an `XADD` with `ACKED` or `DELREF` need
//! not visit each group to find that it has nothing to do.
//!
//! `DELREF` removes trimmed entries from the groups' pending entries, and has nothing to do if
//! `pending` is 0. `ACKED` trims only entries that all groups have received and acknowledged. So
//! `ACKED` looks at no entry after `read_by_all`, and at no group if `pending` is 0.
//!
//! Invariant: a [`Progress`] is the sum of the [`GroupProgress`] of all groups. `stream.rs` keeps
//! that rule: it adds each new group, removes each removed one, and replaces a group's part after
//! each change.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Group, StreamId};

/// A summary of a stream's groups. Snapshots omit it, and loading rebuilds it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The number of pending entries in all groups.
    pending: usize,
    /// Maps an id to the number of groups that have this id as their last delivered one. No count
    /// is 0, so the first key is the position of the slowest group. Clones of the stream share the
    /// map, and the first change after a clone copies the map.
    last_ids: Arc<BTreeMap<StreamId, usize>>,
}

/// One group's part of the [`Progress`].
#[derive(Clone, Copy, Debug)]
pub(super) struct GroupProgress {
    pending: usize,
    last_id: StreamId,
}

impl Progress {
    /// The pending entries of all groups.
    pub(crate) fn pending(&self) -> usize {
        self.pending
    }

    /// The id up to which every group has had the entries delivered, acknowledged or not; `None`
    /// without groups.
    pub(crate) fn read_by_all(&self) -> Option<StreamId> {
        self.last_ids.first_key_value().map(|(id, _)| *id)
    }

    /// Adds a group's part.
    pub(super) fn add(&mut self, group: GroupProgress) {
        self.pending += group.pending;
        *Arc::make_mut(&mut self.last_ids).entry(group.last_id).or_default() += 1;
    }

    /// Subtracts a part. The caller must pass the part exactly as it was last added.
    pub(super) fn remove(&mut self, group: GroupProgress) {
        self.pending -= group.pending;
        let last_ids = Arc::make_mut(&mut self.last_ids);
        let groups = last_ids.get_mut(&group.last_id).expect("each group was added");
        *groups -= 1;
        if *groups == 0 {
            last_ids.remove(&group.last_id);
        }
    }

    /// Replaces a group's part. Leaves the shared map alone unless the group's position has
    /// changed.
    pub(super) fn replace(&mut self, before: GroupProgress, after: GroupProgress) {
        if before.last_id == after.last_id {
            self.pending = self.pending - before.pending + after.pending;
        } else {
            self.add(after);
            self.remove(before);
        }
    }
}

impl Group {
    pub(super) fn progress(&self) -> GroupProgress {
        GroupProgress { pending: self.pending_len(), last_id: self.last_id }
    }
}
