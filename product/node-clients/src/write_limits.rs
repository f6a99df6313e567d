//! Back pressure on pipelined writes, for fairness and for the memory of indexes and saves (P35).
//!
//! A shard applies writes in the order of its log, so a write waits for all writes ahead. Each
//! client may therefore have only some milliseconds of work open in a shard, and the rest of its
//! pipeline stays in its socket. The node takes the client's open writes to be like its next one.
//!
//! An index takes many times the memory of a write, and only after the commit. So the pending
//! writes of all clients together are limited to the bytes whose indexing fits into the memory.
//!
//! A save keeps the old value of each key that changes before the save has read it. Each node with
//! a replica holds its clients' writes while these values exceed their share. The leader can't hold
//! them as it does for a snapshot, since the writes that free the old values would wait too.
//!
//! These limits only delay writes. Both the fast path (`dispatch.rs`) and planned commands
//! (`submit.rs`) ask here before a write enters its queue. *Work* is an estimate of CPU time, about
//! nanoseconds.

use flotilla_kv::args::Args;
use flotilla_kv::execute::WORK_PER_BYTE;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_requests::{Request, Requests};
use flotilla_node_shards::Shards;
use flotilla_node_shards::buffers::SnapshotPace;
use flotilla_raft::Time;
use flotilla_shard::META;

use crate::Clients;
use crate::connection::Wait;

/// The work that a client may have open in a shard if commits are quick, about nanoseconds.
const OPEN_WORK: u64 = 4_000_000;
/// A node without memory for indexing still admits so many bytes, so that deletions share commits.
const ROOM_BYTES_MIN: usize = 64 << 10;
/// Writes wait for a save at most this long at a time, so a save that hangs fails in the end.
const HELD_MICROS_MAX: u64 = 1_000_000;
/// A busy node looks this often for a save, which any node may have begun.
const SAVE_CHECK_MICROS: u64 = 5_000;

/// The limits on pipelined writes.
#[derive(Debug, Default)]
pub(super) struct WriteLimits {
    /// The time of a commit on the network, nanoseconds. A client with less open work than that
    /// would leave its shard idle.
    commit_nanos: u64,
    /// The old values that saves have kept at the last check, bytes.
    save_bytes: u64,
    /// The time of the next check.
    save_check_at: Time,
    save_pace: SnapshotPace,
    /// Whether all writes wait for a save.
    awaits_save: bool,
}

impl WriteLimits {
    /// Adapts the limits to the distance of the peers. The time of a sync does not count: that time
    /// grows with the open writes, so a bulk load would raise its own limit.
    pub(super) fn measure(&mut self, io: &Io) {
        let round_trips = io.peers.map.values().map(|peer| peer.meter.vitals().baseline_micros);
        // A write travels to the leader, and on to a follower.
        let commit_micros = 2 * round_trips.max().unwrap_or(0);
        self.commit_nanos = commit_micros * 1_000;
    }

    /// No limit concerns a client whose open writes have fewer bytes than this. With indexes or a
    /// slow save, that is 0, so every write gets the exact check.
    #[inline(always)]
    pub(super) fn free_bytes(&self, shards: &Shards) -> u64 {
        let is_usual = !self.awaits_save && shards.indexing.catalog().is_empty();
        if is_usual { OPEN_WORK / WORK_PER_BYTE } else { 0 }
    }

    /// The reason why a write of one key must wait, behind `open` writes of its client.
    #[inline(never)]
    pub(super) fn wait_of_write(
        &self,
        shards: &Shards,
        requests: &Requests,
        args: Args<'_>,
        open: u32,
    ) -> Option<Wait> {
        if self.is_exceeded(open, 1, work_of(shards, args)) {
            return Some(Wait::Replies);
        }
        self.wait_for_memory(shards, requests)
    }

    /// The wait of all writes while a save or the indexes need the free memory.
    fn wait_for_memory(&self, shards: &Shards, requests: &Requests) -> Option<Wait> {
        (self.awaits_save || lacks_index_room(shards, requests)).then_some(Wait::Capacity)
    }

    /// Whether a command of `parts` requests and this much work must wait behind `open` requests.
    /// `parts` must not be 0.
    fn is_exceeded(&self, open: u32, parts: usize, work: u64) -> bool {
        // Two commands may always be open, so that a long value arrives while another commits.
        open as usize > parts
            && u64::from(open).saturating_mul(work / parts as u64)
                > OPEN_WORK.max(self.commit_nanos)
    }
}

impl Clients {
    /// Begins or ends the wait of writes for a save.
    #[inline]
    pub(super) fn pace_for_saves(&mut self, facts: &Facts, shards: &Shards, now: Time) {
        if now >= self.write_limits.save_check_at {
            self.check_saves(facts, shards, now);
        }
    }

    #[inline(never)]
    fn check_saves(&mut self, facts: &Facts, shards: &Shards, now: Time) {
        let limits = &mut self.write_limits;
        let old = shards.save_bytes(limits.save_bytes);
        limits.save_bytes = old;
        // During a save the old values may grow quickly, so each pass checks.
        limits.save_check_at = if old > 0 { now } else { now + SAVE_CHECK_MICROS };
        let holds = limits.save_pace.holds(old, facts.budget.save_share(), HELD_MICROS_MAX, now);
        // No reply need arrive that would wake the waiting clients.
        if std::mem::replace(&mut limits.awaits_save, holds) && !holds {
            self.connections.release_throttled();
        }
    }

    /// The reason why a client's planned writes must wait; `None` if they may go.
    pub(super) fn wait_of_writes(
        &self,
        shards: &Shards,
        queues: &Requests,
        conn: ConnId,
        requests: &[Request],
    ) -> Option<Wait> {
        // The meta shard has no keys to index or to save, and the drop of an index must get
        // through.
        if requests.iter().all(|request| request.shard == META) {
            return None;
        }
        let caller = self.connections.get(conn)?;
        let open_in = |request: &Request| caller.open.get(&request.shard).map(|open| open.logged);
        let work = |request: &Request| work_of(shards, request.args());
        if let Some(open) = requests.iter().filter_map(open_in).max()
            && self.write_limits.is_exceeded(open, requests.len(), requests.iter().map(work).sum())
        {
            return Some(Wait::Replies);
        }
        self.write_limits.wait_for_memory(shards, queues)
    }
}

/// The estimated work of a write with its indexing.
fn work_of(shards: &Shards, args: Args<'_>) -> u64 {
    let indexing = args.first().map_or(0, |key| shards.index_work_per_byte(key));
    (args.bytes().len() as u64).saturating_mul(WORK_PER_BYTE + indexing)
}

/// Whether the indexing of the pending writes may take all free memory.
fn lacks_index_room(shards: &Shards, requests: &Requests) -> bool {
    let room = shards.index_write_room();
    // Reads count among the pending bytes, but reads alone must not starve a write.
    room != usize::MAX && requests.bytes() >= room.max(ROOM_BYTES_MIN) && requests.has_writes()
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn long_values_and_distant_peers_keep_a_pipeline() {
        let near = WriteLimits::default();
        assert!(!near.is_exceeded(1, 1, u64::MAX) && near.is_exceeded(2, 1, OPEN_WORK));
        let distant = WriteLimits { commit_nanos: 10 * OPEN_WORK, ..near };
        assert!(!distant.is_exceeded(10, 1, OPEN_WORK));
    }
}
