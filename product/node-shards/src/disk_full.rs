//! A full disk: this node transfers its leaderships, or rejects writes until space is free. Reads
//! continue, and work that can't be refused uses the log's reserved space.
//!
//! A leader rejects a write before staging it, so the write is provably not applied, and its client
//! is told so. A follower continues too: once the reserve is used up, its log waits for free space
//! and acknowledges nothing, as if its disk were slow.
//!
//! The driver reports a full disk when the log has nearly used up its segments. That is the last
//! resort: `growth.rs` refuses the growth of data much earlier. `root/leadership.rs` passes the
//! transfers to the Raft cores.

use flotilla_node_base::event::Notice;
use flotilla_node_io::Io;
use flotilla_raft::{Input, RequestId, Time};

use crate::replica::Replica;

/// The interval between leadership transfer attempts while the disk is full, microseconds.
const TRANSFER_EVERY_MICROS: u64 = 10_000_000;

/// A leader's reaction to a full disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Shortage {
    /// The disk has free space.
    #[default]
    None,
    /// The disk is full, and the leader has begun this transfer. The leader still stages writes,
    /// and rejects new ones only once the transfer has failed.
    Transferring(RequestId),
    /// The disk is full, and the leader rejects writes.
    Refuses,
}

impl Shortage {
    /// Handles a request that the Raft core refused, which may be the leadership transfer.
    pub(super) fn on_request_refused(&mut self, id: RequestId) {
        if *self == Self::Transferring(id) {
            *self = Self::Refuses;
        }
    }
}

/// Whether this node's log rejects client writes, and the retries of leadership transfers.
#[derive(Debug)]
pub struct FullDisk {
    is_full: bool,
    /// The time of the next leadership transfers; never while the disk has free space.
    transfer_at: Time,
}

impl Default for FullDisk {
    fn default() -> Self {
        Self { is_full: false, transfer_at: Time::NEVER }
    }
}

impl FullDisk {
    /// Takes the driver's report, and warns the operator. Returns whether the report is news.
    pub(super) fn on_report(&mut self, io: &mut Io, is_full: bool, now: Time) -> bool {
        if is_full == self.is_full {
            return false;
        }
        self.is_full = is_full;
        self.transfer_at = if is_full { now + TRANSFER_EVERY_MICROS } else { Time::NEVER };
        io.notice(Notice::Warning(if is_full {
            "the disk is full: transferring leadership, or rejecting writes (MISCONF)".to_owned()
        } else {
            "the disk has free space again: writes are accepted".to_owned()
        }));
        true
    }

    /// Returns whether the leaders must retry their transfers now, and schedules the next retry.
    pub(super) fn take_retry(&mut self, now: Time) -> bool {
        if now < self.transfer_at {
            return false;
        }
        self.transfer_at = now + TRANSFER_EVERY_MICROS;
        true
    }

    pub(super) fn is_full(&self) -> bool {
        self.is_full
    }

    /// The time of the next retry.
    pub fn deadline(&self) -> Time {
        self.transfer_at
    }
}

/// Returns the Raft input that transfers a leadership to the best eligible follower; `None` if
/// there is none. With `wait`, the leader rejects writes only once the transfer has failed.
pub(super) fn begin_transfer(io: &Io, replica: &mut Replica, wait: bool) -> Option<Input> {
    let to = replica.best_successor(io, |_| true);
    let lead = replica.lead.as_mut()?;
    let id = lead.next_id();
    lead.shortage = match to {
        Some(_) if wait => Shortage::Transferring(id),
        _ => Shortage::Refuses,
    };
    to.map(|to| Input::TransferLeadership { id, to })
}
