//! Worker threads, and channels to the lane.
//!
//! The lane must not block, so it queues slow work at a [`Worker`], and takes the answers in later
//! turns. The lane sleeps until a socket is ready, so a sender also wakes it. The channels have no
//! bounds: each caller limits its own jobs. A worker that panics makes the lane's next call fail,
//! which ends the node.
//!
//! Invariants: a message is in the channel before the lane is woken, so a lane that drains the
//! channel after each sleep misses nothing; a worker runs its jobs in order.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::allocator::{count_separately, release_empty_pages};
use crate::config::ServerError;
use crate::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use crate::sync::thread;
use crate::text_log::inherit_node;

/// A worker that has had no job for this long releases its unused memory.
pub(crate) const IDLE_AFTER: Duration = Duration::from_secs(1);

/// Ends a lane's current sleep or, if the lane is awake, its next one.
pub(crate) trait Wake: fmt::Debug + Send + Sync {
    /// Wakes the lane.
    fn wake(&self);
}

impl Wake for mio::Waker {
    fn wake(&self) {
        // If this fails, the lane still wakes up within a second.
        let _ = self.wake();
    }
}

/// The other end of a channel has been dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Gone;

/// The sending end of a channel to the lane.
#[derive(Debug)]
pub(crate) struct ToLane<M> {
    messages: Sender<M>,
    waker: Arc<dyn Wake>,
}

impl<M> Clone for ToLane<M> {
    fn clone(&self) -> Self {
        Self { messages: self.messages.clone(), waker: Arc::clone(&self.waker) }
    }
}

/// Creates a channel to the lane that `waker` wakes.
pub(crate) fn to_lane<M>(waker: Arc<dyn Wake>) -> (ToLane<M>, Receiver<M>) {
    let (messages, received) = channel();
    (ToLane { messages, waker }, received)
}

impl<M> ToLane<M> {
    /// Sends a message, and wakes the lane.
    pub(crate) fn send(&self, message: M) -> Result<(), Gone> {
        self.messages.send(message).map_err(|_| Gone)?;
        self.waker.wake();
        Ok(())
    }
}

/// The lane's handle to a worker thread that turns jobs `J` into answers `A`.
#[derive(Debug)]
pub(crate) struct Worker<J, A> {
    name: &'static str,
    jobs: Sender<J>,
    answers: Receiver<A>,
}

impl<J: Send + 'static, A: Send + 'static> Worker<J, A> {
    /// Starts the thread, which ends when the handle is dropped. `work` runs each job and may
    /// return an answer.
    pub(crate) fn start(
        name: &'static str,
        waker: Arc<dyn Wake>,
        mut work: impl FnMut(J) -> Option<A> + Send + 'static,
    ) -> Result<Self, ServerError> {
        let (jobs, to_do) = channel();
        let (done, answers) = to_lane(waker);
        spawn(name, move || {
            count_separately();
            while let Some(job) = next_job(&to_do) {
                if let Some(answer) = work(job)
                    && done.send(answer).is_err()
                {
                    return;
                }
            }
        })?;
        Ok(Self { name, jobs, answers })
    }

    /// Queues a job.
    pub(crate) fn enqueue(&self, job: J) -> Result<(), ServerError> {
        self.jobs.send(job).map_err(|_| self.gone())
    }

    /// Returns the next answer, if there is one. Fails if the thread has died.
    pub(crate) fn take(&self) -> Result<Option<A>, ServerError> {
        match self.answers.try_recv() {
            Ok(answer) => Ok(Some(answer)),
            Err(TryRecvError::Empty) => Ok(None),
            Err(TryRecvError::Disconnected) => Err(self.gone()),
        }
    }

    /// Waits for the next answer. This blocks the lane, and is only for its shutdown.
    pub(crate) fn wait(&self) -> Result<A, ServerError> {
        self.answers.recv().map_err(|_| self.gone())
    }

    fn gone(&self) -> ServerError {
        let name = self.name;
        ServerError::Node(format!(
            "the {name} has exited unexpectedly, which is a bug: see the lines above"
        ))
    }
}

/// Waits for a worker's next job; `None` if the lane has dropped its handle.
fn next_job<J>(jobs: &Receiver<J>) -> Option<J> {
    jobs.recv_timeout(IDLE_AFTER).ok().or_else(|| {
        release_empty_pages();
        jobs.recv().ok()
    })
}

/// Starts a detached thread, which logs for the caller's node.
pub(crate) fn spawn(name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), ServerError> {
    thread::Builder::new()
        .name(name.to_owned())
        .spawn(inherit_node(run))
        .map(drop)
        .map_err(ServerError::system("can't start a thread"))
}
