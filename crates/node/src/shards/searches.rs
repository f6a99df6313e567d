//! The leaders' heavy reads and searches, and the scans that run outside their shard (P39).
//!
//! A heavy search is a job with the shard's table, like any heavy read. If most of its work is a
//! scan of vectors, that job only shares the vectors, copy on write, and returns the table. The
//! shard serves reads and writes while a second job computes the distances. Then the read passes
//! the checks for locks and expiry again, and a third job answers it from the present state. The
//! distances are only a cache: that job computes those of the vectors that have changed.
//!
//! Later reads overtake the scan. None is of the same client, since a search runs alone.

use std::collections::{BTreeSet, VecDeque};

use flotilla_kv::execute::charge;
use flotilla_kv::indexes::{NotReady, Searched};
use flotilla_kv::rare::Limit;
use flotilla_kv::{Machine, Origin};
use flotilla_lua::Interrupt;
use flotilla_search::{Distances, Scan};
use flotilla_shard::ShardId;

use crate::context::Context;
use crate::shards::Shards;
use crate::shards::leader::LeaderRead;
use crate::shards::leader::heavy_reads::HeavyReads;

/// The most scans under way on a node. Each keeps old vectors alive. The origin of a further search
/// asks again.
const SCANS_MAX: usize = 8;

/// The scans of a node's leaders.
#[derive(Debug, Default)]
pub(crate) struct Scans {
    /// The jobs that the driver has yet to take.
    pub(crate) due: VecDeque<Box<ScanJob>>,
    under_way: usize,
    /// The latest results whose reads are not answered. A read that finds none scans again.
    results: VecDeque<(ReadKey, Distances)>,
    /// The shard whose heavy read gets the next free thread.
    next_shard: ShardId,
}

/// Identifies a read, also after its origin has sent it again.
type ReadKey = (ShardId, Origin, u64);

/// A search for a job with the shard's table.
#[derive(Debug)]
pub(super) struct HeavySearch {
    reads: HeavyReads,
    distances: Option<Distances>,
    /// The scan that the job has handed out in place of a reply.
    scan: Option<Box<Scan>>,
}

/// The scan of one search.
#[derive(Debug)]
pub(crate) struct ScanJob {
    read: ReadKey,
    /// Raised once nobody waits for the result.
    interrupt: Interrupt,
    scan: Option<Box<Scan>>,
    distances: Option<Distances>,
}

impl Scans {
    /// Prepares the job for a search, with the result of its scan if there is one.
    pub(super) fn begin_search(&mut self, shard: ShardId, reads: HeavyReads) -> HeavySearch {
        let own = key_of(shard, reads.first());
        let place = self.results.iter().position(|(key, _)| *key == own);
        let result = place.and_then(|place| self.results.remove(place));
        HeavySearch { reads, distances: result.map(|(_, distances)| distances), scan: None }
    }
}

impl HeavySearch {
    pub(super) fn execute(&mut self, machine: &mut Machine) {
        let HeavyReads { scan_work_max, bytes_max, .. } = self.reads;
        let args = self.reads.first().args.as_args();
        match machine.search(args, self.distances.take().as_ref(), scan_work_max, bytes_max) {
            Searched::Reply(reply) => self.reads.add_reply(reply),
            Searched::Scan(scan) => self.scan = Some(scan),
        }
    }
}

impl ScanJob {
    pub(crate) fn run(&mut self) {
        charge(self.scan.as_ref().map_or(0, |scan| scan.work()));
        let is_wanted = || !self.interrupt.is_raised();
        self.distances = self.scan.take().and_then(|scan| scan.run_while(&is_wanted));
    }
}

impl Shards {
    /// Answers a search whose job has returned the table, or sets the search aside for its scan.
    pub(super) fn finish_search(&mut self, shard: ShardId, search: HeavySearch) {
        let HeavySearch { mut reads, scan, .. } = search;
        if scan.is_none() {
            return self.finish_reads(shard, reads);
        }
        if self.scans.under_way >= Limit::VectorScans.of(SCANS_MAX, 1) {
            reads.add_reply(NotReady::Busy.reply().to_vec());
            return self.finish_reads(shard, reads);
        }
        let Some(lead) = self.replicas.get_mut(shard).and_then(|it| it.lead.as_mut()) else {
            return;
        };
        // Without its heavy reads, the leader has rejected the search meanwhile.
        if lead.end_heavy_turn() {
            let read = key_of(shard, reads.first());
            let interrupt = lead.heavy_queue.begin_scan(reads.first().clone());
            self.scans.due.push_back(Box::new(ScanJob { read, interrupt, scan, distances: None }));
            self.scans.under_way += 1;
        }
    }

    /// Gives the result of a scan to its search, if that one still waits.
    pub(crate) fn finish_scan(&mut self, job: ScanJob) {
        self.scans.under_way -= 1;
        let (shard, origin, id) = job.read;
        if let Some(distances) = job.distances
            && let Some(lead) = self.replicas.get_mut(shard).and_then(|it| it.lead.as_mut())
            && lead.heavy_queue.end_scan(origin, id)
        {
            self.scans.results.truncate(2 * SCANS_MAX);
            self.scans.results.push_front((job.read, distances));
        }
    }

    /// Gives the waiting heavy reads their turns, as far as threads are free: a table that waits
    /// for a thread serves nothing.
    #[inline]
    pub(crate) fn begin_heavy_turns(&mut self, cx: &Context) {
        if self.replicas.summary().is_busy {
            self.share_threads(cx);
        }
    }

    #[cold]
    fn share_threads(&mut self, cx: &Context) {
        let threads = cx.options.job_threads;
        let leads = self.replicas.values().filter_map(|replica| replica.lead.as_ref());
        let mut free = threads.saturating_sub(leads.filter(|it| it.has_heavy_turn()).count());
        let mut shards = self.replicas.shards_of(|it| it.is_busy);
        let first = shards.partition_point(|shard| *shard < self.scans.next_shard);
        shards.rotate_left(first);
        for shard in shards {
            let Some(replica) = self.replicas.get_mut(shard) else { continue };
            if replica.machine().is_none() {
                continue;
            }
            let (applied, last) = (replica.applied, replica.raft.last_index());
            let Some(lead) = &mut replica.lead else { continue };
            if lead.is_heavy_turn_due(applied, last, cx.last_now.time) && free > 0 {
                lead.begin_heavy_turn();
                free -= 1;
                self.scans.next_shard = ShardId(shard.0.wrapping_add(1));
            }
        }
    }

    /// Handles an origin's notice that the clients of these reads have gone.
    pub(crate) fn abandon_reads(&mut self, shard: ShardId, origin: Origin, ids: &BTreeSet<u64>) {
        if let Some(lead) = self.replicas.get_mut(shard).and_then(|it| it.lead.as_mut()) {
            lead.abandon_reads(shard, origin, ids, &mut self.replies);
        }
    }
}

fn key_of(shard: ShardId, read: &LeaderRead) -> ReadKey {
    (shard, read.origin, read.id)
}
