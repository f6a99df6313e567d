//! Tells whether the future voters of a change are getting closer to the leader's log.
//!
//! A large state may take hours to copy, so no fixed time suits a change of members. The leader
//! looks at the future voters once in each election timeout (`leading.rs`), and the change goes on
//! as long as they make progress. A replica that is slower than the group's writes makes none.

/// The work that is left for all future voters together.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Distance {
    /// The entries that they lack.
    pub(super) entries: u64,
    /// The bytes that they have of the snapshots under way; `None` if no file is under way.
    pub(super) snapshot_bytes: Option<u64>,
    /// Whether one of them waits for a snapshot that the leader is still preparing.
    pub(super) awaits_leader: bool,
}

/// The best [`Distance`] so far.
#[derive(Default)]
pub(super) struct CatchUp {
    /// The fewest lacking entries since a snapshot last advanced; `None` before the first look.
    entries_min: Option<u64>,
    /// The last bytes of a transfer; `None` before the first transfer.
    snapshot_bytes: Option<u64>,
}

impl CatchUp {
    /// Records a look, and returns whether it shows progress.
    pub(super) fn has_advanced(&mut self, distance: Distance) -> bool {
        // Only the first snapshot counts, since a leader keeps taking them for its own log.
        let is_preparing = distance.awaits_leader && self.snapshot_bytes.is_none();
        let has_more_bytes =
            distance.snapshot_bytes.unwrap_or_default() > self.snapshot_bytes.unwrap_or_default();
        self.snapshot_bytes = distance.snapshot_bytes.or(self.snapshot_bytes);
        let lacks_fewer = self.entries_min.is_some_and(|fewest| distance.entries < fewest);
        let has_advanced = is_preparing || has_more_bytes || lacks_fewer;
        // The log grows during a transfer, so the count of entries begins anew after it.
        if has_advanced || self.entries_min.is_none() {
            self.entries_min = Some(distance.entries);
        }
        has_advanced
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges a series of lacking entries, snapshot bytes, and waits for the leader.
    fn judge<const N: usize>(looks: [(u64, Option<u64>, bool); N]) -> [bool; N] {
        let mut catch_up = CatchUp::default();
        looks.map(|(entries, snapshot_bytes, awaits_leader)| {
            catch_up.has_advanced(Distance { entries, snapshot_bytes, awaits_leader })
        })
    }

    #[test]
    fn only_a_new_low_of_lacking_entries_is_progress() {
        let looks = [50, 40, 60, 45, 39].map(|entries| (entries, None, false));
        assert_eq!(judge(looks), [false, true, false, false, true]);
    }

    #[test]
    fn snapshot_is_progress_while_it_is_prepared_or_moves() {
        let prepared = (10, None, true);
        let moving = (50, Some(7), false);
        let stuck = (60, Some(7), false);
        let prepared_again = (70, None, true);
        let installed = (40, None, false);
        let judged = judge([prepared, moving, stuck, prepared_again, installed]);
        assert_eq!(judged, [true, true, false, false, true]);
    }
}
