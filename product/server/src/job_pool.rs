//! The threads that run a node's jobs side by side. A pool grows to one thread for each core.
//!
//! A job goes to the first of the threads with the fewest jobs. So a node with one job at a time
//! uses one thread, whose caches and allocator pages stay warm.
//!
//! Only the event loop calls a pool. A job stays with its thread, even if another thread becomes
//! idle. Each job returns exactly once, so the function `run` must always return `Some`.

use std::num::NonZero;
use std::sync::Arc;
use std::thread::available_parallelism;

use crate::config::ServerError;
use crate::worker::{Wake, Worker};

/// One event loop can't feed more threads than this.
const THREADS_MAX: usize = 16;

/// Workers that return each job after running it. Jobs may end in any order.
#[derive(Debug)]
pub(crate) struct JobPool<J> {
    /// The name of each thread.
    name: &'static str,
    threads: Vec<JobThread<J>>,
    /// Runs a job, and returns the job with its result.
    run: fn(J) -> Option<J>,
    /// Wakes the event loop when a job has ended.
    waker: Arc<dyn Wake>,
    threads_max: usize,
}

#[derive(Debug)]
struct JobThread<J> {
    worker: Worker<J, J>,
    /// The jobs that the thread has not returned yet.
    jobs: usize,
}

impl<J: Send + 'static> JobPool<J> {
    /// Starts the first thread. The others start when jobs need them.
    pub(crate) fn start(
        name: &'static str,
        threads_max: usize,
        waker: Arc<dyn Wake>,
        run: fn(J) -> Option<J>,
    ) -> Result<Self, ServerError> {
        let mut pool = Self { name, threads: Vec::new(), run, waker, threads_max };
        pool.add_thread()?;
        Ok(pool)
    }

    /// Queues a job.
    pub(crate) fn enqueue(&mut self, job: J) -> Result<(), ServerError> {
        let is_busy = self.threads.iter().all(|thread| thread.jobs > 0);
        // If the system allows no more threads, the present ones do the work.
        if is_busy && self.threads.len() < self.threads_max && self.add_thread().is_err() {
            self.threads_max = self.threads.len();
        }
        let thread = self.threads.iter_mut().min_by_key(|thread| thread.jobs);
        let thread = thread.expect("a pool has a thread");
        thread.jobs += 1;
        thread.worker.enqueue(job)
    }

    /// Returns a job that has run, if there is one. Fails if a thread with a job has died.
    pub(crate) fn take(&mut self) -> Result<Option<J>, ServerError> {
        for thread in self.threads.iter_mut().filter(|thread| thread.jobs > 0) {
            if let Some(job) = thread.worker.take()? {
                thread.jobs -= 1;
                return Ok(Some(job));
            }
        }
        Ok(None)
    }

    fn add_thread(&mut self) -> Result<(), ServerError> {
        let worker = Worker::start(self.name, Arc::clone(&self.waker), self.run)?;
        self.threads.push(JobThread { worker, jobs: 0 });
        Ok(())
    }
}

/// The size of a node's pool, which follows the affinity mask and the container's quota.
pub(crate) fn job_threads() -> usize {
    available_parallelism().map_or(1, NonZero::get).min(THREADS_MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::{Receiver, channel};

    use mio::{Poll, Token, Waker};

    use super::*;
    use crate::tests::wait_for;

    #[test]
    fn short_jobs_pass_a_long_one() {
        let poll = Poll::new().expect("a poller");
        let waker = Arc::new(Waker::new(poll.registry(), Token(0)).expect("a waker"));
        let run = |job: (u8, Receiver<()>)| job.1.recv().is_err().then_some(job);
        let mut pool = JobPool::start("test", 3, waker, run).expect("a thread");
        let (holds_long_job, gate) = channel();
        pool.enqueue((0, gate)).expect("the thread runs");
        for number in 1..4 {
            pool.enqueue((number, channel().1)).expect("the thread runs");
            assert_eq!(wait_for(|| pool.take().expect("the threads run")).0, number);
        }
        assert_eq!(pool.threads.len(), 2);
        drop(holds_long_job);
        assert_eq!(wait_for(|| pool.take().expect("the threads run")).0, 0);
    }
}
