//! The leaders' heavy reads and searches, and the scans that run outside their shard (P39).
//!
//! A heavy search is a job with the shard's table, like any heavy read. If most of its work is a
//! scan of vectors, that job only shares the vectors, copy on write, and returns the table. The
//! shard serves reads and writes while the scan runs, in one job for each free thread. Then the
//! read passes the checks for moves, locks and expiry again, and a last job answers it from the
//! present state. The distances are only a cache: that job measures the vectors that have changed.
//!
//! A search at a [cut](crate::cut) loses its barrier during the scan. The leader then only reports
//! the scan, and the search's attempt in the next cut finds the distances.
//!
//! Later reads overtake the scan. None is of the same client, since a search runs alone.

use std::collections::{BTreeMap, VecDeque};
use std::panic::{AssertUnwindSafe, catch_unwind};

use flotilla_kv::execute::charge;
use flotilla_kv::indexes::{NotReady, Searched};
use flotilla_kv::rare::Limit;
use flotilla_kv::{Machine, Origin};
use flotilla_lua::Interrupt;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::transport::codec::RequestNumber;
use flotilla_search::{Distances, Scan};
use flotilla_shard::ShardId;

use crate::cut::SCANNED_REPLY;
use crate::leader::barriers::Answers;
use crate::leader::heavy_reads::HeavyReads;
use crate::replicas::{Flags, Replicas};
use crate::replies::Replies;

/// The most scans under way on a node. Each keeps old vectors alive. The origin of a further search
/// asks again.
const SCANS_MAX: usize = 8;
/// The least work of a part of a scan, about 2 ms. Each part must find its own near vectors before
/// it can skip the others.
const PART_WORK_MIN: u64 = 2_000_000;

/// The scans of a node's leaders.
#[derive(Debug, Default)]
pub struct Scans {
    /// The jobs that the driver has yet to take.
    due: VecDeque<Box<ScanJob>>,
    /// The scans with unfinished jobs, by number.
    under_way: BTreeMap<u64, RunningScan>,
    /// The number of the next scan.
    next_number: u64,
    /// The latest results whose reads are not answered. A read that finds none scans again.
    results: VecDeque<(ReadKey, Vec<Distances>)>,
    /// The shard whose heavy read gets the next free thread.
    next_shard: ShardId,
}

/// Identifies a read, also after its origin has sent it again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ReadKey {
    shard: ShardId,
    origin: Origin,
    /// The read's id; or for a read at a cut, the number that all its attempts share.
    number: u64,
    is_of_cut: bool,
}

/// A search for a job with the shard's table.
#[derive(Debug)]
pub(super) struct HeavySearch {
    pub(super) reads: HeavyReads,
    /// The results of the parts of the search's scan, once that scan has run.
    scanned: Option<Vec<Distances>>,
    /// The scan that the job has handed out in place of a reply.
    scan: Option<Box<Scan>>,
}

/// The scan of one search.
#[derive(Debug)]
struct RunningScan {
    read: ReadKey,
    /// The id of the request that waits for the scan.
    id: u64,
    /// The number of parts that have not returned.
    jobs_left: usize,
    scanned: Vec<Distances>,
}

/// One part of a scan.
#[derive(Debug)]
pub struct ScanJob {
    /// The number of the whole scan.
    number: u64,
    /// Raised once no client waits for the result.
    interrupt: Interrupt,
    part: Option<Scan>,
    distances: Option<Distances>,
}

impl Scans {
    /// Prepares the job for a search, with the result of its scan if there is one.
    pub(super) fn begin_search(&mut self, shard: ShardId, mut reads: HeavyReads) -> HeavySearch {
        // A cut needs the distances in all shards at once. So a search at a cut gets one scan, and
        // without a result or a free scan its job measures the vectors.
        if reads.cut.is_some_and(|(_, history)| history.has_scanned || self.is_full()) {
            reads.scan_work_max = u64::MAX;
        }
        let own = key_of(shard, &reads);
        let place = self.results.iter().position(|(key, _)| *key == own);
        let result = place.and_then(|place| self.results.remove(place));
        HeavySearch { reads, scanned: result.map(|(_, scanned)| scanned), scan: None }
    }

    /// The read that a part of a scan serves.
    pub fn request_of(&self, job: &ScanJob) -> Option<(ShardId, Origin, RequestNumber)> {
        let scan = self.under_way.get(&job.number)?;
        Some((scan.read.shard, scan.read.origin, RequestNumber::Read(scan.id)))
    }

    /// Returns the next job for the driver.
    pub fn take_job(&mut self) -> Option<Box<ScanJob>> {
        self.due.pop_front()
    }

    /// Takes a search whose job has returned the table. Returns the search if it has its reply,
    /// which the caller delivers. Returns `None` if the search waits for its scan, or was rejected
    /// meanwhile.
    pub(super) fn finish_search(
        &mut self,
        facts: &Facts,
        replicas: &mut Replicas,
        shard: ShardId,
        search: HeavySearch,
    ) -> Option<HeavyReads> {
        let HeavySearch { mut reads, scan, .. } = search;
        let Some(scan) = scan else { return Some(reads) };
        if self.is_full() && reads.cut.is_none() {
            reads.add_reply(NotReady::Busy.reply().to_vec());
            return Some(reads);
        }
        let lead = replicas.lead_mut(shard)?;
        // Without its heavy reads, the leader has rejected the search meanwhile.
        if lead.reads.end_heavy_turn() {
            let interrupt = lead.reads.begin_scan(reads.first().clone());
            let running = RunningScan {
                read: key_of(shard, &reads),
                id: reads.first().id,
                jobs_left: 0,
                scanned: Vec::new(),
            };
            self.begin_scan(running, *scan, &interrupt, facts.options.job_threads);
        }
        None
    }

    /// Handles a part of a scan. After the last part the search gets its turn, if it still waits.
    pub(super) fn finish_scan(
        &mut self,
        replicas: &mut Replicas,
        job: ScanJob,
        replies: &mut Replies,
    ) {
        let Some(scan) = self.finish_part(job.number, job.distances) else { return };
        let ReadKey { shard, origin, is_of_cut, .. } = scan.read;
        if !job.interrupt.is_raised()
            && let Some(lead) = replicas.lead_mut(shard)
            && let Some(read) = lead.reads.end_scan(origin, scan.id)
        {
            if is_of_cut {
                Answers { shard, replies }.send(&read, SCANNED_REPLY);
            } else {
                lead.reads.resume_search(read);
            }
            // A read that is rejected from here on never takes its result, so the oldest results
            // are dropped.
            self.results.truncate(2 * SCANS_MAX);
            self.results.push_front((scan.read, scan.scanned));
        }
    }

    /// Gives the free threads to the waiting heavy reads. The shards take turns.
    #[cold]
    pub(super) fn share_threads(&mut self, facts: &Facts, replicas: &mut Replicas) {
        let threads = facts.options.job_threads;
        let leads = replicas.values().filter_map(|replica| replica.lead.as_ref());
        let mut free = threads.saturating_sub(leads.filter(|it| it.reads.has_heavy_turn()).count());
        let mut shards = replicas.shards_of(|it| it.has(Flags::BUSY));
        let first = shards.partition_point(|shard| *shard < self.next_shard);
        shards.rotate_left(first);
        for shard in shards {
            let Some(replica) = replicas.get_mut(shard) else { continue };
            if replica.machine().is_none() {
                continue;
            }
            let applied = replica.applied;
            let last = replica.raft.last_index();
            // The shard's writes and new reads wait for a barrier's heavy read anyway, so its table
            // may as well wait for a thread.
            let is_urgent = replica.has_urgent_read();
            let Some(lead) = &mut replica.lead else { continue };
            // This call also advances the queue's pause, so it runs even without a free
            // thread.
            let is_due = lead.is_heavy_turn_due(applied, last, facts.last_now.time);
            if is_urgent || (is_due && free > 0) {
                lead.reads.begin_heavy_turn(applied, facts.last_now.time);
                free = free.saturating_sub(1);
                self.next_shard = ShardId(shard.0.wrapping_add(1));
            }
        }
    }

    /// Splits a scan over those of the `threads` that have no other scan.
    fn begin_scan(
        &mut self,
        running: RunningScan,
        scan: Scan,
        interrupt: &Interrupt,
        threads: usize,
    ) {
        let busy: usize = self.under_way.values().map(|scan| scan.jobs_left).sum();
        // A short scan is not worth several threads.
        let worthwhile = (scan.work() / PART_WORK_MIN) as usize;
        // The simulator may force three parts, whatever the work.
        let jobs = Limit::VectorScans.of(threads.saturating_sub(busy).min(worthwhile).max(1), 3);
        let number = self.next_number;
        self.next_number += 1;
        self.under_way.insert(number, RunningScan { jobs_left: jobs, ..running });
        for part in scan.split(jobs) {
            let interrupt = interrupt.clone();
            let job = ScanJob { number, interrupt, part: Some(part), distances: None };
            self.due.push_back(Box::new(job));
        }
    }

    /// Keeps the result of a job. Returns the job's scan, if that scan has no other job left.
    fn finish_part(&mut self, number: u64, distances: Option<Distances>) -> Option<RunningScan> {
        let scan = self.under_way.get_mut(&number).expect("a scan outlasts its jobs");
        scan.scanned.extend(distances);
        scan.jobs_left -= 1;
        if scan.jobs_left > 0 {
            return None;
        }
        self.under_way.remove(&number)
    }

    /// Whether no further scan should begin. The searches at cuts whose jobs have begun may exceed
    /// the limit, by one for each shard.
    fn is_full(&self) -> bool {
        self.under_way.len() >= Limit::VectorScans.of(SCANS_MAX, 1)
    }
}

impl HeavySearch {
    /// Answers the search from the table, or prepares the scan of its vectors.
    pub(super) fn execute(&mut self, machine: &mut Machine) {
        let HeavyReads { scan_work_max, bytes_max, .. } = self.reads;
        let read = self.reads.first();
        let args = read.args.as_args();
        // Keys may have moved while the search waited for its turn or its scan. With the parts of
        // the other shards, this part would then repeat or miss those keys.
        if machine.is_outdated_read(args, read.generation) {
            self.reads.add_refusal();
            return;
        }
        let distances = self.scanned.take().map(Distances::merge);
        match machine.search(args, distances.as_ref(), scan_work_max, bytes_max) {
            Searched::Reply(reply) => self.reads.add_reply(reply),
            Searched::Scan(scan) => self.scan = Some(scan),
        }
    }
}

impl ScanJob {
    /// Measures the part's vectors, until no client waits for the result.
    pub fn run(&mut self) {
        let part = self.part.take().expect("a job runs once");
        charge(part.work());
        let is_wanted = || !self.interrupt.is_raised();
        // After a panic, the search measures these vectors itself, and fails alone if that panics.
        let outcome = catch_unwind(AssertUnwindSafe(|| part.run_while(&is_wanted)));
        self.distances = outcome.unwrap_or(None);
    }
}

fn key_of(shard: ShardId, reads: &HeavyReads) -> ReadKey {
    let read = reads.first();
    let number = reads.cut.map_or(read.id, |(_, history)| history.number);
    ReadKey { shard, origin: read.origin, number, is_of_cut: reads.cut.is_some() }
}
