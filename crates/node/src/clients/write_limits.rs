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
use flotilla_raft::Time;
use flotilla_shard::META;

use crate::clients::Clients;
use crate::clients::connection::Wait;
use crate::event::ConnId;
use crate::facts::Facts;
use crate::io::Io;
use crate::requests::{Request, Requests};
use crate::shards::Shards;
use crate::shards::buffers::SnapshotPace;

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
    use std::collections::BTreeMap;

    use flotilla_kv::feed::{Cursor, FeedRequests, SAVE_ID_PREFIX};
    use flotilla_kv::{ArgsBuf, Server};
    use flotilla_resp::encode_command;

    use super::*;
    use crate::budget::{Budget, Buffers};
    use crate::event::{Event, MemoryUse};
    use crate::testing::{CLIENT, Host};

    const DEPTH: usize = 12;

    /// A node that has learnt that its client's replies are short, and so pipelines deeply.
    fn host() -> Host {
        let mut host = Host::with_shards(1, None, BTreeMap::new());
        (0..40).for_each(|_| host.ask("SET k 0"));
        host
    }

    /// Pipelines a command with a last word of `bytes`. Returns how many start before a reply.
    fn started(mut host: Host, command: &str, bytes: usize) -> usize {
        let value = vec![b'v'; bytes];
        let words: Vec<_> = command.split(' ').map(str::as_bytes).chain([&value[..]]).collect();
        let mut pipeline = Vec::new();
        (0..DEPTH).for_each(|_| encode_command(&words, &mut pipeline));
        host.take_answer();
        host.node.handle(host.now, Event::Received { conn: CLIENT, bytes: &pipeline });
        let mut outputs = Vec::new();
        let write = host.node.end_turn(host.now, &mut outputs);
        let caller = host.node.clients.connections.get(CLIENT).expect("the client is connected");
        let started = caller.client.pending();
        host.carry_out_all(outputs, write);
        host.wait(100_000);
        assert_eq!(host.take_answer().lines().count(), DEPTH, "the whole pipeline is answered");
        started
    }

    #[test]
    fn client_opens_only_some_milliseconds_of_writes() {
        assert_eq!(started(host(), "SET k", 1_000), DEPTH);
        assert_eq!(started(host(), "SET k", 140_000), 4);
        assert_eq!(started(host(), "MSET {k}a 1 {k}b", 140_000), 4);
        let of_many_slots: Vec<_> = (0..200).map(|key| format!("k{key} 1")).collect();
        assert_eq!(started(host(), &format!("MSET {} k", of_many_slots.join(" ")), 140_000), 4);
    }

    #[test]
    fn indexing_counts_as_work_of_a_write() {
        let indexed = || {
            let mut host = host();
            host.ask("FT.CREATE i PREFIX 1 d SCHEMA t TEXT");
            host
        };
        assert!(started(indexed(), "HSET d t", 30_000) < DEPTH);
        assert_eq!(started(indexed(), "HSET other t", 30_000), DEPTH);
    }

    #[test]
    fn full_node_with_an_index_admits_few_writes_at_a_time() {
        let mut host = host();
        host.may_warn = true;
        host.ask("FT.CREATE i PREFIX 1 d SCHEMA t TEXT");
        let full = MemoryUse { used_bytes: 2 << 30, max_bytes: 1 << 30, ..MemoryUse::default() };
        host.tell(Event::Memory(full));
        assert_eq!(started(host, "HDEL other", 30_000), 3);
    }

    #[test]
    fn long_values_and_distant_peers_keep_a_pipeline() {
        let near = WriteLimits::default();
        assert!(!near.is_exceeded(1, 1, u64::MAX) && near.is_exceeded(2, 1, OPEN_WORK));
        let distant = WriteLimits { commit_nanos: 10 * OPEN_WORK, ..near };
        assert!(!distant.is_exceeded(10, 1, OPEN_WORK));
    }

    #[test]
    fn writes_wait_for_a_save_until_it_advances_or_hangs() {
        let mut host = Host::start(None, BTreeMap::new());
        host.node.facts.options.snapshot_log_bytes = u64::MAX;
        // The share of a full cache is 8 MiB.
        host.node.facts.budget = Budget::new(128 << 20, 128 << 20, Buffers::default());
        (0..3).for_each(|key| host.ask(&format!("SETRANGE {{k}}{key} 9000000 v")));
        let id = format!("{SAVE_ID_PREFIX}0");
        let feed = FeedRequests { id, bytes_max: 1 << 30, page_bytes: 1, server: Server::Redis7 };
        let tell_shards = |host: &mut Host, request: ArgsBuf| {
            for shard in host.node.facts.data_shards.clone() {
                host.node.requests.tell(&host.node.facts, shard, request.clone());
            }
        };
        let answer_after_ms = |host: &mut Host, span_ms: u64| {
            host.wait(span_ms * 1_000);
            host.take_answer()
        };
        tell_shards(&mut host, feed.open());
        answer_after_ms(&mut host, 10);
        host.ask("DEL {k}0");
        assert_eq!(answer_after_ms(&mut host, 10), ":1\r\n");

        host.ask("EXISTS {k}0");
        host.ask("SET {k}1 v");
        assert_eq!(answer_after_ms(&mut host, 900), ":0\r\n", "only the write waits");
        assert_eq!(answer_after_ms(&mut host, 200), "+OK\r\n", "the wait is bounded");

        host.ask("MSET {k}2 v {k}3 v");
        assert_eq!(answer_after_ms(&mut host, 100), "");
        tell_shards(&mut host, feed.ack(Cursor::END, Cursor::END));
        assert_eq!(answer_after_ms(&mut host, 20), "+OK\r\n");
    }
}
