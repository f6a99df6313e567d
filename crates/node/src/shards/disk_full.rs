//! A full disk: this node transfers its leaderships, or rejects writes until space is free. Reads
//! continue, and work that can't be refused uses the log's reserved space.
//!
//! A leader rejects a write before staging it, so the write is provably not applied, and its client
//! is told so. A follower continues too: once the reserve is used up, its log waits for free space
//! and acknowledges nothing, as if its disk were slow.

use flotilla_raft::{Input, RequestId, Time};
use flotilla_shard::ShardId;

use crate::context::Context;
use crate::event::{Notice, Now, Output};
use crate::shards::Shards;
use crate::shards::offload::TableChange;
use crate::transport::codec::SnapshotOutcome;

/// The interval between leadership transfer attempts while the disk is full, microseconds.
const TRANSFER_EVERY_MICROS: u64 = 10_000_000;
/// The delay before retrying a snapshot that failed on a full disk, microseconds.
const SNAPSHOT_RETRY_MICROS: u64 = 5_000_000;

/// A leader's reaction to a full disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Shortage {
    /// The disk has free space.
    #[default]
    None,
    /// The disk is full and a leadership transfer is in progress; writes wait for the outcome.
    Transferring(RequestId),
    /// The disk is full, and the leader rejects writes.
    Refuses,
}

impl Shards {
    /// Handles the report that the disk is full, or has free space again.
    pub(crate) fn on_disk_full(&mut self, cx: &mut Context, is_full: bool, now: Now) {
        if is_full == self.is_disk_full {
            return;
        }
        self.is_disk_full = is_full;
        self.transfer_at = if is_full { now.time + TRANSFER_EVERY_MICROS } else { Time::NEVER };
        cx.notice(Notice::Warning(if is_full {
            "the disk is full: transferring leadership, or rejecting writes (MISCONF)".to_owned()
        } else {
            "the disk has free space again: writes are accepted".to_owned()
        }));
        for shard in self.shards_with_lead() {
            if is_full {
                self.try_transfer(cx, shard, true, now);
            } else if let Some(lead) = self.replicas.get_mut(shard).and_then(|r| r.lead.as_mut()) {
                lead.shortage = Shortage::None;
            }
        }
    }

    /// Retries the leadership transfers, since a follower may have caught up. Retries are rare,
    /// because a transfer is useless if all disks are full.
    pub(crate) fn retry_transfers(&mut self, cx: &mut Context, now: Now) {
        if now.time < self.transfer_at {
            return;
        }
        self.transfer_at = now.time + TRANSFER_EVERY_MICROS;
        for shard in self.shards_with_lead() {
            self.try_transfer(cx, shard, false, now);
        }
    }

    /// Transfers leadership to the best eligible follower. Until the outcome is known, writes
    /// `wait` or are rejected.
    fn try_transfer(&mut self, cx: &mut Context, shard: ShardId, wait: bool, now: Now) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        let peers = &cx.peers.map;
        let to = replica.raft.best_successor_of(|id| {
            let peer = replica.node_of(id).and_then(|node| peers.get(&node));
            peer.is_some_and(|peer| peer.link.is_some() && peer.is_fit)
        });
        let Some(lead) = &mut replica.lead else { return };
        let id = lead.next_id();
        lead.shortage = match to {
            Some(_) if wait => Shortage::Transferring(id),
            _ => Shortage::Refuses,
        };
        if let Some(to) = to {
            self.step(cx, shard, Input::TransferLeadership { id, to }, now);
        }
    }

    /// Handles a request that the Raft core refused, which may be the leadership transfer.
    pub(crate) fn on_request_refused(&mut self, shard: ShardId, id: RequestId) {
        let lead = self.replicas.get_mut(shard).and_then(|replica| replica.lead.as_mut());
        if let Some(lead) = lead.filter(|lead| lead.shortage == Shortage::Transferring(id)) {
            lead.shortage = Shortage::Refuses;
        }
    }

    /// The shards that this node leads, meta included.
    pub(crate) fn shards_with_lead(&self) -> Vec<ShardId> {
        let led = self.replicas.values().filter(|replica| replica.lead.is_some());
        led.map(|replica| replica.shard).collect()
    }

    /// Handles a snapshot append or finish that failed on a full disk; the file is gone. This event
    /// replaces the answer that was due.
    pub(crate) fn on_snapshot_failed(&mut self, cx: &mut Context, shard: ShardId, now: Now) {
        if self.snapshots.is_stale_append(shard) {
            return;
        }
        if let Some(receiving) = self.snapshots.receiving.get(&shard) {
            let conn = receiving.conn;
            let reply = receiving.reply(shard, receiving.number, SnapshotOutcome::Refused);
            // All later operations on the file fail as well; this is the first of their answers.
            self.snapshots.abort_receiving(shard);
            self.snapshots.is_stale_append(shard);
            cx.outputs.push(Output::SnapshotAbort { shard });
            cx.reply_snapshot(conn, &reply, now);
            return;
        }
        let Some(creating) = self.snapshots.creating.as_mut().filter(|m| m.shard == shard) else {
            return;
        };
        if creating.finishing && creating.appends_open > 0 {
            // Finishing the file fails as well, and that answer is still to come.
            creating.appends_open -= 1;
            return;
        }
        if creating.finishing {
            self.snapshots.creating = None;
        } else {
            creating.appends_open -= 1;
            self.snapshots.abort_creating(shard);
            cx.outputs.push(Output::SnapshotAbort { shard });
            self.change_table(shard, TableChange::CancelSnapshot);
        }
        // A requester that still needs the snapshot asks again.
        if self.log_size(cx).is_some() && !self.snapshots.due.contains(&shard) {
            self.snapshots.due.push_front(shard);
        }
        // Alternate full and incremental snapshots: the latter need less space, but free less.
        self.snapshots.prefers_incremental = !self.snapshots.prefers_incremental;
        self.snapshots.not_before = now.time + SNAPSHOT_RETRY_MICROS;
    }
}
