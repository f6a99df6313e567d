//! Hands heavy work to jobs on other threads, and delivers their results (P15).
//!
//! A *table job* takes a replica's table for a heavy entry, a heavy read, a script's trial, or its
//! indexes (`replica/offload.rs`). A *scan* measures vectors while its shard goes on
//! (`searches.rs`). The driver takes the jobs after each turn, and returns each one.

use flotilla_node_base::event::Now;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_shard::ShardId;

use crate::Shards;
use crate::leader::heavy_reads::HeavyReads;
use crate::replica::offload::{JobResult, TableJob};
use crate::replicas::Flags;
use crate::searches::ScanJob;

impl Shards {
    /// Lends out the table of a replica that has a heavy read or entry waiting.
    #[inline]
    pub fn take_job(&mut self) -> Option<Box<TableJob>> {
        if !self.replicas.summary().has(Flags::NEEDS_JOB) {
            return None;
        }
        let shard = *self.replicas.shards_of(|it| it.has(Flags::NEEDS_JOB)).first()?;
        self.jobs += 1;
        self.replicas.get_mut(shard)?.start_table_job(self.jobs, &mut self.scans)
    }

    /// Takes a table back, and delivers the results of its job.
    pub fn finish_job(&mut self, facts: &Facts, io: &mut Io, job: TableJob, now: Now) {
        let shard = job.shard();
        let Some(replica) = self.replicas.get_mut(shard).filter(|replica| job.is_of(replica))
        else {
            // The replica was deleted or has received a snapshot.
            return self.garbage.add(job.into_garbage());
        };
        match replica.finish_job(facts, io, job, &mut self.replies, now.time) {
            JobResult::Applied(applied) => {
                self.apply_budget.rest(shard);
                let mut effects = self.effect_pool.pop().unwrap_or_default();
                self.on_applied(facts, io, shard, applied.map(Some), &mut effects, now);
                self.execute_effects(facts, io, shard, effects, now);
            }
            JobResult::Reads(reads) => self.finish_reads(shard, reads),
            JobResult::Search(search) => {
                if let Some(reads) =
                    self.scans.finish_search(facts, &mut self.replicas, shard, *search)
                {
                    self.finish_reads(shard, reads);
                }
            }
            JobResult::Done => {}
        }
    }

    /// Delivers the replies of heavy reads.
    fn finish_reads(&mut self, shard: ShardId, reads: HeavyReads) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        if let Some(table) = replica.machine() {
            reads.show_replies(shard, table);
        }
        if let Some(lead) = &mut replica.lead {
            lead.answer_heavy_reads(shard, reads, &mut self.replies);
        }
    }

    /// Handles a part of a scan. After the last part the search gets its turn, if it still waits.
    pub fn finish_scan(&mut self, job: ScanJob) {
        self.scans.finish_scan(&mut self.replicas, job, &mut self.replies);
    }

    /// Gives the waiting heavy reads their turns, as far as threads are free: a table that waits
    /// for a thread serves nothing.
    #[inline]
    pub fn begin_heavy_turns(&mut self, facts: &Facts) {
        if self.replicas.summary().has(Flags::BUSY) {
            self.scans.share_threads(facts, &mut self.replicas);
        }
    }
}
