//! Repairs damaged data on this node's disk from its peers (P3).
//!
//! The Raft core knows which payloads are lost and requests them from peers. This module does the
//! rest: it writes the repaired payloads to the log, refetches an unreadable state, and creates a
//! snapshot early if a peer needs one.
//!
//! An unreadable file may become readable later, and the peers may have the same fault. So a
//! replica without a state also keeps retrying its own file.

use flotilla_raft::{Entry, Index, Input, ReplicaId, Time};
use flotilla_shard::ShardId;

use crate::context::Context;
use crate::event::{Notice, Now, Output};
use crate::shards::Shards;
use crate::shards::replica::Replica;

/// The delay before the first retry, microseconds. Each further delay doubles.
const FIRST_PAUSE_MICROS: u64 = 1_000_000;
/// The longest delay between retries, microseconds.
const LONGEST_PAUSE_MICROS: u64 = 8_000_000;

/// The time of the next retry, with exponential backoff.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backoff {
    pub(crate) at: Time,
    pause: u64,
}

impl Default for Backoff {
    fn default() -> Self {
        Self { at: Time::NEVER, pause: FIRST_PAUSE_MICROS }
    }
}

impl Backoff {
    /// Schedules the next retry after a failure.
    pub(crate) fn postpone(&mut self, now: Time) {
        self.at = now + self.pause;
        self.pause = LONGEST_PAUSE_MICROS.min(self.pause * 2);
    }
}

impl Shards {
    /// Writes payloads to the log that were found at a peer or are still in memory.
    pub(crate) fn repair(&mut self, cx: &mut Context, shard: ShardId, entries: Vec<Entry>) {
        self.repaired += entries.len() as u64;
        cx.outputs.push(Output::Repair { shard, entries });
    }

    /// Handles payloads that the log has lost. A replica that has not started is told at its start.
    pub(crate) fn on_damaged(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        indexes: Vec<Index>,
        now: Now,
    ) {
        if let Some(Replica { raft, lost_entries, .. }) = self.replicas.get_mut(shard) {
            // Peers repair the entries that are still to be applied. A snapshot replaces the
            // others.
            lost_entries.extend(indexes.iter().filter(|index| **index <= raft.commit_index()));
            lost_entries.retain(|index| raft.is_only_on_disk(*index));
            lost_entries.sort_unstable();
            self.step(cx, shard, Input::Damaged { indexes }, now);
        } else {
            self.holes.entry(shard).or_default().extend(indexes);
        }
    }

    /// Handles a replica whose initial snapshot is unreadable.
    pub(crate) fn lose_state(&mut self, cx: &mut Context, shard: ShardId, reason: &str, now: Now) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        replica.lose_state(now.time);
        if replica.raft.lacks_state() {
            return;
        }
        let index = replica.snapshot.index;
        cx.notice(Notice::Warning(format!(
            "the snapshot of shard {shard} at index {index} can't be loaded ({reason}): this \
             replica still votes and acknowledges writes, and fetches another snapshot from its \
             peers"
        )));
        // The replay begins again, and needs the entries that were lost meanwhile.
        let indexes = replica.lost_entries.clone();
        self.step(cx, shard, Input::StateLost, now);
        self.step(cx, shard, Input::Damaged { indexes }, now);
    }

    /// Retries loading the unreadable snapshots whose retry is due.
    pub(crate) fn retry_lost_states(&mut self, cx: &mut Context, now: Now) {
        let mut tried = false;
        for replica in self.replicas.values_mut() {
            if replica.raft.lacks_state() && replica.next_attempt.at <= now.time {
                replica.retry_load();
                tried = true;
            }
        }
        if tried {
            self.load_next(cx);
        }
    }

    /// Handles a completely loaded table. If the table restores a lost state, the core resumes.
    pub(crate) fn on_loaded(&mut self, cx: &mut Context, shard: ShardId, now: Now) {
        cx.notifications.map_may_change = true;
        let Some(replica) = self.replicas.get(shard) else { return };
        if replica.raft.lacks_state() {
            let index = replica.snapshot.index;
            cx.notice(Notice::Warning(format!(
                "the snapshot of shard {shard} at index {index} was loaded on a later attempt"
            )));
            self.step(cx, shard, Input::StateFound, now);
        }
    }

    /// Handles a snapshot that has become unreadable while its state is in memory. A new snapshot
    /// replaces it as soon as the applied index is higher. A leader proposes an entry for that; a
    /// follower gets one eventually ([`crate::shards::leader::idle_entry`]).
    pub(crate) fn on_snapshot_damaged(&mut self, shard: ShardId, index: Index) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        if replica.snapshot.index != index {
            return;
        }
        replica.snapshot_damaged = true;
        if let Some(lead) = replica.lead.as_mut().filter(|_| replica.applied == index) {
            lead.request_entry();
        }
    }

    /// Schedules a snapshot for a peer that has lost its state and needs a newer one than this node
    /// has. The snapshot is sent when the core requests it again.
    pub(crate) fn schedule_snapshot_for(
        &mut self,
        cx: &mut Context,
        shard: ShardId,
        to: ReplicaId,
        now: Now,
    ) {
        // A copy from the log must not defer the snapshot that replaces it.
        self.catch_up.forget((shard, to));
        if !self.snapshots.is_due(shard) {
            self.snapshots.due.push_back(shard);
        }
        self.step(cx, shard, Input::SnapshotSent { to, delivered: None }, now);
    }

    /// Schedules new snapshots at once, not in the next round, for shards with a damaged one.
    pub(crate) fn plan_replacements(&mut self) {
        if !self.replicas.summary().lacks_snapshot {
            return;
        }
        for replica in self.replicas.values() {
            let is_due = self.snapshots.due.contains(&replica.shard);
            if replica.mending_snapshot().is_some_and(|least| replica.applied >= least) && !is_due {
                self.snapshots.due.push_back(replica.shard);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::FIRST_PAUSE_MICROS;
    use crate::testing::Host;

    /// The peers that might have the state have the same fault, or, as here, do not exist.
    #[test]
    fn a_state_that_could_not_be_read_is_looked_for_again() {
        let mut host = Host::start(None, BTreeMap::new());
        for number in 0..8 {
            host.ask(&format!("SET key{number} {}", "x".repeat(200 << 10)));
            host.wait(20_000);
        }
        host.wait(1_000_000);
        let mut host = host.restart();
        host.may_warn = true;
        while !host.reads.is_empty() {
            host.fail_read();
        }
        host.wait(FIRST_PAUSE_MICROS / 2);
        assert!(host.reads.is_empty() && !host.status().ready);
        host.wait(FIRST_PAUSE_MICROS);
        while !host.reads.is_empty() {
            host.read();
        }
        host.wait(50_000);
        assert!(host.status().ready, "{:?}", host.status().waiting_for);
        host.take_answer();
        host.ask("STRLEN key0");
        assert_eq!(host.take_answer(), format!(":{}\r\n", 200 << 10));
    }
}
