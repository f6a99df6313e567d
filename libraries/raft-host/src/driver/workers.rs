//! The threads that use the disk, and the thread of the state machine.
//!
//! The driver (`mod.rs`) queues the host's work here, and gets each result as a notice. All jobs
//! but the log's chores (`host/journal.rs`) and the machine's tasks concern snapshots.
//!
//! Each thread works in the order of its queue. The host relies on that for snapshots: a file is
//! made durable or removed only after all writes to it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread::{Builder, JoinHandle};

use flotilla_disk::{FileDisk, LogFile};
use flotilla_storage::{Chore, DiskError, FrameWrite};
use tokio::runtime::Handle;

use super::{Directory, Inbox, Notice};
use crate::Failure;
use crate::error::panic_text;
use crate::host::{Event, FrameOutcome, Job};

/// Five threads, so that no frame and no load of entries waits for a new segment, no new segment
/// for a snapshot, and none of them for the state machine.
///
/// The host bounds the queues: it has one frame, one task, one snapshot, a load for each member and
/// a window of chunks in flight.
pub(super) struct Workers<M> {
    frames: Sender<FrameWrite>,
    loads: Sender<Job<M>>,
    chores: Sender<Job<M>>,
    snapshots: Sender<Job<M>>,
    machine: Sender<Job<M>>,
    /// Ends the long jobs early.
    is_stopping: Arc<AtomicBool>,
}

impl<M> Drop for Workers<M> {
    fn drop(&mut self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }
}

impl<M: Send + 'static> Workers<M> {
    /// Starts the threads. They end once the workers are dropped.
    pub(super) fn start(
        directory: &Directory,
        inbox: &Inbox<M>,
    ) -> Result<(Self, [JoinHandle<()>; 5]), Failure> {
        let mut writer = FrameWriter::default();
        let write = move |frame: FrameWrite, disk: &mut FileDisk| {
            let outcome = writer.write(&frame, disk);
            Event::Written(frame, outcome)
        };
        let is_stopping = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&is_stopping);
        let run = move |job: Job<M>, disk: &mut FileDisk| Event::Done(job.run(disk, &flag));
        let (frames, first) = spawn("raft log", directory, inbox, write)?;
        let (chores, second) = spawn("raft chores", directory, inbox, run.clone())?;
        let (snapshots, third) = spawn("raft snapshots", directory, inbox, run.clone())?;
        let (machine, fourth) = spawn("raft machine", directory, inbox, run.clone())?;
        let (loads, fifth) = spawn("raft loads", directory, inbox, run)?;
        let workers = Self { frames, loads, chores, snapshots, machine, is_stopping };
        Ok((workers, [first, second, third, fourth, fifth]))
    }

    /// Queues a frame, whose result is an [`Event::Written`].
    pub(super) fn write(&self, frame: FrameWrite) {
        // A thread that has ended has also reported why.
        let _ = self.frames.send(frame);
    }

    /// Queues a job, whose result is an [`Event::Done`].
    pub(super) fn run(&self, job: Job<M>) {
        let queue = match job {
            Job::Chore(Chore::Read(_)) => &self.loads,
            Job::Chore(_) => &self.chores,
            Job::Machine(..) => &self.machine,
            _ => &self.snapshots,
        };
        let _ = queue.send(job);
    }
}

/// Starts a thread that turns each task of its queue into an event.
fn spawn<M: Send + 'static, T: Send + 'static>(
    name: &str,
    directory: &Directory,
    inbox: &Inbox<M>,
    mut work: impl FnMut(T, &mut FileDisk) -> Event<M> + Send + 'static,
) -> Result<(Sender<T>, JoinHandle<()>), Failure> {
    let (queue, tasks) = channel();
    let directory = directory.another();
    let inbox = inbox.clone();
    let runtime = Handle::current();
    let thread = Builder::new().name(name.to_owned()).spawn(move || {
        // The user's code may spawn tasks, as it could in a task of its own.
        let _context = runtime.enter();
        // The closure must own the lock too, not only the field that it uses.
        let mut directory = directory;
        for task in tasks {
            let notice = match catch_unwind(AssertUnwindSafe(|| work(task, &mut directory.disk))) {
                Ok(event) => Notice::Event(event),
                Err(panic) => Notice::Panicked(panic_text(&*panic)),
            };
            let is_last = matches!(notice, Notice::Panicked(_));
            if inbox.blocking_send(notice).is_err() || is_last {
                return;
            }
        }
    });
    let thread = thread.map_err(|error| Failure::Aborted(format!("no new thread: {error}")))?;
    Ok((queue, thread))
}

/// Writes frames, and keeps the active segment open.
#[derive(Default)]
struct FrameWriter {
    /// The name and the file of the segment of the last frame.
    segment: Option<(Arc<str>, LogFile)>,
}

impl FrameWriter {
    /// Makes a frame durable, and first creates its segment if no prepared one was ready. Only that
    /// creation may be repeated after a full disk. A failed write is fatal, since the file's
    /// content is then unknown.
    fn write(&mut self, frame: &FrameWrite, disk: &mut FileDisk) -> FrameOutcome {
        if let Some(bytes) = frame.create {
            match disk.create_unfilled(&frame.file, bytes) {
                Ok(()) => {}
                Err(DiskError::NoRoom(_)) => return FrameOutcome::NoRoom,
                Err(error) => return FrameOutcome::Failed(error),
            }
        }
        self.write_durably(frame, disk)
            .map_or_else(FrameOutcome::Failed, |()| FrameOutcome::Durable)
    }

    fn write_durably(&mut self, frame: &FrameWrite, disk: &FileDisk) -> Result<(), DiskError> {
        let (_, file) = match self.segment.take().filter(|(name, _)| *name == frame.file) {
            Some(open) => self.segment.insert(open),
            None => self.segment.insert((Arc::clone(&frame.file), disk.open_log(&frame.file)?)),
        };
        file.write_durably(frame.offset, &frame.data)
    }
}
