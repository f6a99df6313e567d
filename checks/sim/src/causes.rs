//! The conditions of a machine that make nodes refuse commands, and when each has ended.

use crate::clock::Micros;

/// A condition of one machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The node has a suspended script, or runs one that a client could kill: `BUSY`.
    LongScript,
    /// The node leads a shard whose suspended script has no applied verdict yet: `UNKILLABLE`.
    PendingVerdict,
    /// `OOM`.
    FullMemory,
    /// `MISCONF`.
    FullDisk,
}

impl Cause {
    pub(crate) const ALL: [Self; 4] =
        [Self::LongScript, Self::PendingVerdict, Self::FullMemory, Self::FullDisk];
}

/// The records of one machine. They outlive its processes.
#[derive(Debug, Default)]
pub(crate) struct Causes([Record; Cause::ALL.len()]);

#[derive(Clone, Copy, Debug, Default)]
struct Record {
    /// Whether the machine had the condition after its last turn.
    is_present: bool,
    /// The end of the machine's own condition, unless that is present.
    ended: Option<Micros>,
    /// The last turn in which the node could believe that any machine had the condition.
    believed_at: Option<Micros>,
}

impl Causes {
    /// Records whether the machine has a condition after a turn.
    pub(crate) fn observe(&mut self, cause: Cause, is_present: bool, now: Micros) {
        let was_present = std::mem::replace(&mut self.0[cause as usize].is_present, is_present);
        if was_present {
            self.extend(cause, now);
        }
    }

    /// Records that a condition lasts at least until this time.
    pub(crate) fn extend(&mut self, cause: Cause, until: Micros) {
        let record = &mut self.0[cause as usize];
        record.ended = record.ended.max(Some(until));
    }

    /// Records that the node may know of a machine with this condition, and not of its end.
    pub(crate) fn believe(&mut self, cause: Cause, now: Micros) {
        self.0[cause as usize].believed_at = Some(now);
    }

    /// The end of the machine's own condition; `None` if the machine has never had it.
    pub(crate) fn end_of(&self, cause: Cause) -> Option<Micros> {
        let record = self.0[cause as usize];
        if record.is_present { Some(Micros::MAX) } else { record.ended }
    }

    pub(crate) fn believed_at(&self, cause: Cause) -> Option<Micros> {
        self.0[cause as usize].believed_at
    }
}
