//! The threads that run the node's jobs (P15).
//!
//! Each kind of job has threads of its own, so that no shard's table waits behind a script that
//! never ends, or behind a search. The lane returns every finished job to the node.

use flotilla_node::{Job, Node, Now};

use crate::config::ServerError;
use crate::job_pool::JobPool;
use crate::worker::Worker;

/// The threads for all jobs of one node.
#[derive(Debug)]
pub(super) struct JobThreads {
    /// Runs the commands that are too heavy for the lane, and all jobs of no other kind.
    general: JobPool<Job>,
    /// Runs the scripts that may go on until a client kills them.
    scripts: Worker<Job, Job>,
    /// Runs the jobs for which only one search waits.
    searches: JobPool<Job>,
}

impl JobThreads {
    pub(super) fn new(
        general: JobPool<Job>,
        scripts: Worker<Job, Job>,
        searches: JobPool<Job>,
    ) -> Self {
        Self { general, scripts, searches }
    }

    /// Hands a job to a thread of its kind. Fails if that thread has died.
    pub(super) fn enqueue(&mut self, job: Job) -> Result<(), ServerError> {
        if job.is_killable() {
            self.scripts.enqueue(job)
        } else if job.is_search() {
            self.searches.enqueue(job)
        } else {
            self.general.enqueue(job)
        }
    }

    /// Returns the finished jobs to the node. Fails if a thread has died.
    #[inline]
    pub(super) fn collect(&mut self, node: &mut Node, now: Now) -> Result<(), ServerError> {
        while let Some(job) = self.scripts.take()? {
            node.finish_job(now, job);
        }
        for pool in [&mut self.general, &mut self.searches] {
            while let Some(job) = pool.take()? {
                node.finish_job(now, job);
            }
        }
        Ok(())
    }
}
