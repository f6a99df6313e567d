//! A leader's heavy searches, and the scans of vectors that run outside their shard (P39).
//!
//! A heavy search is a job with the shard's table, like any heavy read. If most of its work is a
//! scan of vectors, that job only shares the vectors, copy on write, and returns the table. The
//! shard serves reads and writes while a second job computes the distances. Then the read passes
//! the checks for locks and expiry again, and a third job answers it from the present state. The
//! distances are only a cache: that job computes those of the vectors that have changed.
//!
//! Later reads overtake the scan. None is of the same client, since a search runs alone.

use std::collections::VecDeque;

use flotilla_kv::indexes::{NotReady, Searched};
use flotilla_kv::rare::Limit;
use flotilla_kv::{Machine, Origin};
use flotilla_raft::Term;
use flotilla_search::{Distances, Scan};
use flotilla_shard::ShardId;

use crate::shards::Shards;
use crate::shards::leader::reads::HeavyReads;
use crate::shards::leader::{LeaderRead, refuse};

/// The most scans under way on a node. Each keeps old vectors alive, and its read must not time out
/// behind the others. The origin of a further search asks again.
const SCANS_MAX: usize = 8;

/// The scans of a node's leaders.
#[derive(Debug, Default)]
pub(crate) struct Scans {
    /// The jobs that the driver has yet to take.
    pub(crate) due: VecDeque<Box<ScanJob>>,
    under_way: usize,
    /// The latest results whose reads are not answered. A read that finds none scans again.
    results: VecDeque<(ReadKey, Distances)>,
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
    shard: ShardId,
    /// The term in which the read was confirmed.
    term: Term,
    read: LeaderRead,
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
        self.distances = self.scan.take().map(|scan| scan.run());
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
        if lead.heavy_reads.take().is_some() {
            let read = reads.first().clone();
            let job = ScanJob { shard, term: lead.term, read, scan, distances: None };
            self.scans.due.push_back(Box::new(job));
            self.scans.under_way += 1;
        }
    }

    /// Returns the read of a finished scan to its leader.
    pub(crate) fn finish_scan(&mut self, job: ScanJob) {
        let ScanJob { shard, term, read, distances, .. } = job;
        self.scans.under_way -= 1;
        let key = key_of(shard, &read);
        if let Some(replica) = self.replicas.get_mut(shard)
            && let Some(lead) = replica.lead.as_mut().filter(|lead| lead.term == term)
        {
            lead.serve_again(read, replica.applied);
            self.scans.results.truncate(2 * SCANS_MAX);
            if let Some(distances) = distances {
                self.scans.results.push_front((key, distances));
            }
        } else {
            refuse(shard, read.origin, read.epoch, u64::MAX, &mut self.replies);
        }
    }
}

fn key_of(shard: ShardId, read: &LeaderRead) -> ReadKey {
    (shard, read.origin, read.id)
}
