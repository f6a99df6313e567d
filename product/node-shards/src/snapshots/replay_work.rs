//! Counts the work that a restart would repeat, so that costly entries make snapshots due (P11).

/// The work that a start would repeat for a replica's entries beyond reading their payloads, in
/// bytes of payload that take as long. The work counts as log, since a short entry may be costly.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReplayWork {
    /// The work of the entries above the durable snapshot.
    bytes: u64,
    /// The part that the snapshot in progress covers.
    covered_bytes: u64,
}

impl ReplayWork {
    /// Records the work of an applied entry.
    #[inline]
    pub(crate) fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
    }

    /// Records that a snapshot of the present state begins.
    pub(crate) fn on_snapshot_begun(&mut self) {
        self.covered_bytes = self.bytes;
    }

    /// Records that this snapshot is durable.
    pub(crate) fn on_snapshot_durable(&mut self) {
        self.bytes -= std::mem::take(&mut self.covered_bytes);
    }

    /// The work of the entries above the durable snapshot.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }
}
