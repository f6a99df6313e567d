//! Back pressure for writes with long replies, such as `GETEX` or `LPOP` (P7).
//!
//! Every replica keeps a reply in its session until the origin has the reply. When the replies pile
//! up, the shard *closes* the origin's queue epoch: the shard skips the next such write and all
//! that follow it. The origin takes its replies, and resends the rest in a new epoch, which frees
//! those replies.
//!
//! The checks run before a command group, when the group arrives and when it leaves the lock queue.
//! They read only replicated state, so all replicas decide alike.
//!
//! Invariant: no later command of the origin overtakes a skipped one.

use super::answers::{AnswerSink, Outcome};
use super::batch::Execution;
use super::groups::{Group, group_of};
use super::trial::awaits_verdict;
use crate::entry::{Chunk, ChunkCommand, EntryView};
use crate::execute::may_have_long_reply;
use crate::level::Gate;
use crate::limits::UNSETTLED_REPLY_BYTES_MAX;
use crate::rare::{Branch, Limit};
use crate::transactions::{QueuedGroup, State};

/// A session's replies get one in so many parts of a batch's room: each node has a session, and
/// each reply exists several times on its way.
const ROOM_PARTS: u64 = 8;
/// Each postponement costs a round trip, so a session may always keep this much.
const THRESHOLD_BYTES_MIN: usize = 1 << 20;

/// The size of a session's replies from which an entry postpones writes. That is at most half of
/// the limit, and the other half is for the replies of one group, which can't stop halfway.
#[inline]
pub(super) fn threshold_bytes(entry: &EntryView<'_>) -> usize {
    let most = UNSETTLED_REPLY_BYTES_MAX / 2;
    let bytes = match (entry.grant, entry.room) {
        (Some(_), Some(room)) => {
            ((room.bytes / ROOM_PARTS) as usize).clamp(THRESHOLD_BYTES_MIN, most)
        }
        _ => most,
    };
    Limit::LongReplyBytes.of(bytes, 256)
}

impl Execution<'_> {
    /// Skips the rest of a batch if the group that `first` begins has no room for its replies.
    /// Returns true if the rest is skipped.
    #[cold]
    pub(super) fn postpones_rest<'a>(
        &mut self,
        first: ChunkCommand<'a>,
        mut others: impl Iterator<Item = (ChunkCommand<'a>, u8)>,
        sink: &mut AnswerSink<'_>,
    ) -> bool {
        let group = group_of(first, &mut others);
        if !self.lacks_reply_room(&group) {
            return false;
        }
        Branch::WritePostponed.note();
        self.postpone(group.into_iter().chain(others.map(|(command, _)| command)), sink);
        true
    }

    /// Skips these commands, which end their batch, and all later batches of the epoch.
    pub(super) fn postpone<'a>(
        &mut self,
        rest: impl Iterator<Item = ChunkCommand<'a>>,
        sink: &mut AnswerSink<'_>,
    ) {
        for command in rest {
            sink.report(command.seq, Outcome::Void);
        }
        sink.report_closed(self.session.close_epoch());
    }

    /// Skips a group that leaves the lock queue if it has no room for its replies, and then returns
    /// true. The origin's other waiting groups are skipped too, since they would overtake this one.
    pub(super) fn postpones_waiting(
        &mut self,
        group: &Group<'_>,
        place: &QueuedGroup,
        sink: &mut AnswerSink<'_>,
    ) -> bool {
        if !self.lacks_reply_room(group) || !may_queue_again(place) {
            return false;
        }
        let lock_queue = self.state.transactions.lock_queue_mut();
        let origin = sink.head.origin;
        // If one group must stay, none is skipped, and this one runs.
        if !lock_queue.waiting_of(origin).filter_map(|it| lock_queue.place(it)).all(may_queue_again)
        {
            return false;
        }
        Branch::WaitingWritePostponed.note();
        for number in lock_queue.waiting_of(origin).collect::<Vec<_>>() {
            lock_queue.remove(number);
        }
        sink.report_closed(self.session.close_epoch());
        true
    }

    /// Whether the group may have a long reply, and the replies to earlier commands fill the
    /// session.
    fn lacks_reply_room(&self, group: &Group<'_>) -> bool {
        let threshold_bytes = self.state.context.kept_reply_bytes_max;
        if self.session.reply_bytes() < threshold_bytes {
            return false;
        }
        // Entries of lower feature levels must replay as they ran.
        if !Gate::PostponedWrites.is_open(self.state.context.level) {
            return false;
        }
        // Only the replies to earlier commands count. An origin that has lost later replies resends
        // their commands behind this group. If those replies postponed the group, the origin would
        // never get them, and the group would wait for ever. A resent group that has a reply gives
        // `None`, and is not postponed.
        group.iter().any(|command| may_have_long_reply(command.args))
            && self.session.reply_bytes_before(group[0].seq) >= Some(threshold_bytes)
    }
}

/// Whether a waiting group may lose its place in the lock queue, and be resent. A transaction's
/// request may not: the transaction may have read the keys that its place locks. Nor may a script
/// that awaits the leader's verdict (`trial.rs`), since the verdict names the place.
fn may_queue_again(place: &QueuedGroup) -> bool {
    place.state == State::Waits(None)
        && !awaits_verdict(&Chunk::validated(&place.group).commands().collect())
}

#[cfg(test)]
mod tests;
