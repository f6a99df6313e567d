//! Writes the log's frames to a real disk, and reports which of the node's batches are durable.
//!
//! All shards of a node share one log. A *batch* has the node's writes of one or more turns of its
//! event loop. `Log` encodes a batch as a frame, and chooses its position in a segment, but does no
//! IO. This module makes each frame durable with one write and sync. The node acknowledges entries
//! and votes on the strength of [`Frames::next_written`].
//!
//! The lane calls all methods. While the disk is fast, the lane writes *inline*: by itself, after
//! it has answered its clients. Otherwise *writer threads* write several frames side by side, and
//! each starts at once.
//!
//! If no file is ready for a frame that begins a segment, the frame waits while another thread
//! creates the file, as it would for a slow disk. On a full disk the frame keeps waiting: nothing
//! was written, so nothing has failed.
//!
//! There is no `io_uring` driver: ext4 does not start an `O_DSYNC` write at once, so the kernel
//! hands each write to a worker thread (`iou-wrk`), and both throughput and latency are worse than
//! with the threads here. XFS may differ.
//!
//! # Invariants
//! - Frames are reported durable in sequence order, even if their writes end in another order.
//! - The lane writes a frame only while the writer threads have none.
//! - No frame overtakes a waiting frame.
//! - A failed write is never retried, and ends the process: the disk's content is unknown.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_disk::{FileDisk, LogFile};
use flotilla_node::{Durations, OPEN_WRITES_MAX, WriteBatch};
use flotilla_storage::{AlignedBuffer, DiskError, FrameWrite, Log};

use crate::config::ServerError;
use crate::text_log::{Level, log_line};
use crate::worker::{Wake, Worker};

/// The lane writes inline while the smoothed write latency is below this, microseconds.
const INLINE_BELOW_MICROS: u64 = 150;
/// The higher limit for a frame of at most [`SMALL_BYTES`]: the lane then has little else to do,
/// and requests that arrive meanwhile form one batch.
const SMALL_INLINE_BELOW_MICROS: u64 = 400;
const SMALL_BYTES: usize = 8 << 10;
/// Latency samples are capped at this, so that one hiccup does not move all writes to the thread,
/// microseconds.
const SAMPLE_MAX_MICROS: u64 = 4 * INLINE_BELOW_MICROS;
/// A write this slow is a stall: other nodes may take the lane for dead. A stall's sample is so
/// large that the next hundred writes go to the thread, however fast they are; another stall
/// restarts that count. Microseconds.
const STALL_MICROS: u64 = 50_000;
const STALL_SAMPLE_MICROS: u64 = 1_000_000;
/// The newest sample has a weight of one in this many.
const SMOOTHING: u64 = 16;
/// The delay before retrying a file that did not fit on the disk.
const FILE_RETRY: Duration = Duration::from_secs(1);
/// After this long without a write, the log writes a *seal*: a frame which records that the last
/// frame is durable. Recovery can then tell damage to that frame from a torn write (P3). A busy log
/// has no such pause.
pub(crate) const SEAL_AFTER: Duration = Duration::from_millis(12);

/// Appends batches to the log.
#[derive(Debug)]
pub(crate) struct Frames {
    log: Log,
    disk: FileDisk,
    /// The segment that each writer wrote last. Writers share no descriptor, since the kernel
    /// reports a failed sync only once for each.
    open: [Option<(Arc<str>, Arc<LogFile>)>; OPEN_WRITES_MAX],
    /// The moving average of the write latency, which chooses between the lane and the threads.
    smoothed_micros: u64,
    sync_times: Durations,
    /// One thread for each write that the node may have in flight. Frames go to the threads in
    /// turn.
    writers: Vec<Writer>,
    /// The frame that the lane will write inline.
    inline: Option<(InFlight, Arc<LogFile>, FrameWrite)>,
    /// The frames that the writer threads have, oldest first.
    in_flight: VecDeque<InFlight>,
    /// The newest frames, each with its batch, which wait for the segment file that the first of
    /// them begins.
    waiting: VecDeque<(FrameWrite, Option<u64>)>,
    /// When to create or retry that file; `None` while it is being created.
    file_due: Option<Instant>,
    /// Whether the last attempt to create that file found the disk full.
    lacks_file: bool,
    /// The sequence numbers of the batches that are durable and not yet reported.
    written: VecDeque<u64>,
    /// The time at which the last frame was reported durable.
    last_write: Instant,
}

/// A frame that is being written.
#[derive(Clone, Copy, Debug)]
struct InFlight {
    /// The frame's sequence number in the log.
    frame: u64,
    /// The memory of the frame's buffer.
    bytes: usize,
    /// The index of the writer whose descriptor the write uses.
    writer: usize,
    /// The sequence number of the node's batch in the frame, if any; a seal has none.
    batch: Option<u64>,
}

impl Frames {
    /// Takes over a recovered log. `sync_micros` is the measured latency of a durable write.
    pub(crate) fn new(
        log: Log,
        disk: FileDisk,
        sync_micros: u64,
        waker: Arc<dyn Wake>,
    ) -> Result<Self, ServerError> {
        let writer = |(file, frame): (Arc<LogFile>, FrameWrite)| Some(write(&file, frame));
        Ok(Self {
            log,
            disk,
            open: Default::default(),
            smoothed_micros: sync_micros.min(SAMPLE_MAX_MICROS),
            sync_times: Durations::default(),
            writers: std::iter::repeat_n(waker, OPEN_WRITES_MAX)
                .map(|waker| Worker::start("log writer", waker, writer))
                .collect::<Result<_, _>>()?,
            inline: None,
            in_flight: VecDeque::new(),
            waiting: VecDeque::new(),
            file_due: None,
            lacks_file: false,
            written: VecDeque::new(),
            last_write: Instant::now(),
        })
    }

    /// Returns the log, for operations that write no frame.
    pub(crate) fn log(&mut self) -> &mut Log {
        &mut self.log
    }

    /// Returns the latencies of frames, from the write to the end of the sync.
    pub(crate) fn sync_times(&self) -> &Durations {
        &self.sync_times
    }

    /// The memory of the frames that are not written yet, and of the buffer for the next one.
    pub(crate) fn bytes(&self) -> u64 {
        let inline = self.inline.iter().map(|(in_flight, ..)| in_flight);
        let submitted = self.in_flight.iter().chain(inline).map(|it| it.bytes);
        let waiting = self.waiting.iter().map(|(frame, _)| frame.data.capacity());
        (submitted.chain(waiting).sum::<usize>() + self.log.spare_bytes()) as u64
    }

    /// Appends a batch. The caller must call [`Frames::write_inline`] later in the turn, since the
    /// frame may wait for that. [`Frames::next_written`] returns its sequence once it is durable.
    pub(crate) fn append(&mut self, batch: &WriteBatch) -> Result<(), ServerError> {
        self.log.remove_and_renew_shards(&batch.removed, &batch.renewed);
        let frame = self.log.append(batch.node_state.as_deref(), &batch.writes);
        self.submit(frame, Some(batch.sequence))
    }

    /// Returns when to seal the last frame; `None` if the frame is sealed or a write is pending.
    pub(crate) fn seal_due(&self) -> Option<Instant> {
        (self.is_idle() && self.log.needs_seal()).then(|| self.last_write + SEAL_AFTER)
    }

    /// Fails if another process has taken the data directory over. An idle node would otherwise go
    /// on answering reads from its outdated tables.
    pub(crate) fn check_directory(&self) -> Result<(), ServerError> {
        self.disk.check_owned().map_err(fatal)
    }

    /// Whether no frame is being written or waiting.
    fn is_idle(&self) -> bool {
        self.inline.is_none() && self.in_flight.is_empty() && self.waiting.is_empty()
    }

    /// Whether the disk is too full for client writes: at most the log's reserve is left.
    pub(crate) fn is_full(&self) -> bool {
        self.lacks_file || self.log.is_exhausted()
    }

    /// Whether a frame waits for a file that did not fit on the disk.
    pub(crate) fn lacks_file(&self) -> bool {
        self.lacks_file
    }

    /// Returns the name and size of the file that a frame waits for, if an attempt is due. The
    /// caller creates the file and reports the result to [`Frames::on_file`]. Until then, this
    /// returns `None`.
    pub(crate) fn next_file(&mut self, now: Instant) -> Option<(Arc<str>, u64)> {
        let (first, _) = self.waiting.front()?;
        self.file_due.take_if(|due| *due <= now)?;
        let bytes = first.create.expect("the frame begins a file");
        Some((Arc::clone(&first.file), bytes))
    }

    /// Submits the waiting frames once their file exists. An error in `made` means a full disk, and
    /// schedules a retry.
    pub(crate) fn on_file(&mut self, made: Result<(), String>) -> Result<(), ServerError> {
        if let Err(reason) = made {
            if !self.lacks_file {
                log_line(
                    Level::Warning,
                    format_args!("{reason}; log writes wait for free disk space"),
                );
            }
            // Removing the files that the log keeps for reuse may make room.
            self.log.give_back();
            self.lacks_file = true;
            self.file_due = Some(Instant::now() + FILE_RETRY);
            return Ok(());
        }
        self.lacks_file = false;
        let mut waiting = std::mem::take(&mut self.waiting);
        if let Some((first, _)) = waiting.front_mut() {
            first.create = None;
        }
        // A later frame may begin another file, and then waits again, with all frames behind it.
        waiting.into_iter().try_for_each(|(frame, batch)| self.submit(frame, batch))
    }

    /// Writes a frame that records the last frame as durable, if the log needs one. An inline seal
    /// waits for the next [`Frames::collect`] or [`Frames::write_inline`].
    pub(crate) fn seal(&mut self) -> Result<(), ServerError> {
        match self.log.seal() {
            Some(frame) => self.submit(frame, None),
            None => Ok(()),
        }
    }

    /// Writes a frame without a batch if the log needs one, as for entries that it has copied out
    /// of an old segment, or repaired. A busy log puts those into the frame of the next batch.
    pub(crate) fn write_if_needed(&mut self) -> Result<(), ServerError> {
        if self.is_idle() && self.log.needs_frame() {
            let frame = self.log.append(None, &[]);
            self.submit(frame, None)?;
        }
        Ok(())
    }

    /// Returns the sequence number of the next batch that has become durable.
    pub(crate) fn next_written(&mut self) -> Option<u64> {
        self.written.pop_front()
    }

    /// Writes the pending inline frame, if any. Call this after the turn's other work.
    pub(crate) fn write_inline(&mut self) -> Result<(), ServerError> {
        let Some((in_flight, file, frame)) = self.inline.take() else { return Ok(()) };
        // Otherwise this frame would be reported durable before an earlier one.
        assert!(self.in_flight.is_empty(), "an inline frame is the only frame in flight");
        self.on_outcome(in_flight, write(&file, frame))
    }

    /// Writes the pending inline frame and collects the writer threads' results.
    pub(crate) fn collect(&mut self) -> Result<(), ServerError> {
        self.write_inline()?;
        // Only the oldest frame's writer is asked. Later results wait in their channels, and so
        // keep the order.
        while let Some(oldest) = self.in_flight.front() {
            match self.writers[oldest.writer].take()? {
                Some(outcome) => self.on_writer_outcome(outcome)?,
                None => return Ok(()),
            }
        }
        Ok(())
    }

    /// Shuts down: waits for the writer threads and seals the log. Frames that still wait for their
    /// file were never acknowledged, and are dropped.
    pub(crate) fn finish(mut self) -> Result<(), ServerError> {
        self.write_rest()?;
        if !self.waiting.is_empty() {
            return Ok(());
        }
        self.seal()?;
        self.write_rest()
    }

    /// Writes the remaining frames and creates their files, as far as space allows.
    fn write_rest(&mut self) -> Result<(), ServerError> {
        while let Some((name, bytes)) = self.next_file(Instant::now()) {
            match self.disk.create_unfilled(&name, bytes) {
                Err(error) if !error.is_no_room() => return Err(fatal(error)),
                made => self.on_file(made.map_err(|error| error.to_string()))?,
            }
        }
        self.wait_for_writer()
    }

    /// Blocks until all frames but the waiting ones are durable.
    fn wait_for_writer(&mut self) -> Result<(), ServerError> {
        self.write_inline()?;
        while let Some(oldest) = self.in_flight.front() {
            let outcome = self.writers[oldest.writer].wait()?;
            self.on_writer_outcome(outcome)?;
        }
        Ok(())
    }

    /// Hands a frame to a writer thread, keeps it for the next [`Frames::write_inline`], or makes
    /// it wait for a file. `batch` is the sequence number of the node's batch in the frame.
    fn submit(&mut self, frame: FrameWrite, batch: Option<u64>) -> Result<(), ServerError> {
        // An earlier inline frame must not be overtaken, or replaced below.
        self.write_inline()?;
        if !self.waiting.is_empty() {
            self.waiting.push_back((frame, batch));
            return Ok(());
        }
        if frame.create.is_some() {
            self.waiting.push_back((frame, batch));
            self.file_due = Some(Instant::now());
            return Ok(());
        }
        // Frames in flight go to the writers in turn, so that their writes overlap. A lone frame
        // always uses the first writer.
        let writer = self.in_flight.back().map_or(0, |last| (last.writer + 1) % OPEN_WRITES_MAX);
        let file = self.segment(writer, &frame)?;
        let in_flight =
            InFlight { frame: frame.sequence, bytes: frame.data.capacity(), batch, writer };
        if self.in_flight.is_empty() && self.smoothed_micros < inline_below(&frame) {
            self.inline = Some((in_flight, file, frame));
            Ok(())
        } else {
            self.in_flight.push_back(in_flight);
            self.writers[writer].enqueue((file, frame))
        }
    }

    /// Returns a writer's descriptor of a frame's segment file, and opens the file if necessary.
    fn segment(&mut self, writer: usize, frame: &FrameWrite) -> Result<Arc<LogFile>, ServerError> {
        match &self.open[writer] {
            Some((name, file)) if *name == frame.file => Ok(Arc::clone(file)),
            _ => {
                // An idle writer must not keep the space of a removed file.
                self.open.iter_mut().for_each(|it| _ = it.take_if(|(name, _)| *name != frame.file));
                let file = Arc::new(self.disk.open_log(&frame.file).map_err(fatal)?);
                self.open[writer] = Some((Arc::clone(&frame.file), Arc::clone(&file)));
                Ok(file)
            }
        }
    }

    /// Handles the outcome of the oldest frame at the writer threads.
    fn on_writer_outcome(&mut self, outcome: Outcome) -> Result<(), ServerError> {
        let in_flight = self.in_flight.pop_front().expect("the writer answers once per frame");
        self.on_outcome(in_flight, outcome)
    }

    /// Reports a frame as durable to the log, and queues its batch for the node. Fails if the write
    /// has failed.
    fn on_outcome(&mut self, in_flight: InFlight, outcome: Outcome) -> Result<(), ServerError> {
        outcome.result.map_err(fatal)?;
        self.log.reuse(outcome.data);
        self.smoothed_micros = smoothed(self.smoothed_micros, outcome.micros);
        self.sync_times.record(outcome.micros, 1);
        self.log.written(in_flight.frame);
        self.written.extend(in_flight.batch);
        self.last_write = Instant::now();
        Ok(())
    }
}

/// The smoothed write latency below which the lane writes this frame inline, microseconds.
fn inline_below(frame: &FrameWrite) -> u64 {
    if frame.data.len() <= SMALL_BYTES { SMALL_INLINE_BELOW_MICROS } else { INLINE_BELOW_MICROS }
}

/// Updates the smoothed write latency with a write that took `micros`.
fn smoothed(before: u64, micros: u64) -> u64 {
    let sample =
        if micros < STALL_MICROS { micros.min(SAMPLE_MAX_MICROS) } else { STALL_SAMPLE_MICROS };
    (before * (SMOOTHING - 1) + sample) / SMOOTHING
}

fn fatal(error: DiskError) -> ServerError {
    ServerError::Disk(error.to_string())
}

/// The result of writing a frame.
#[derive(Debug)]
struct Outcome {
    result: Result<(), DiskError>,
    /// The duration of the write.
    micros: u64,
    /// The frame's buffer, for reuse.
    data: AlignedBuffer,
}

/// Writes and syncs a frame, on the lane or on a writer thread.
fn write(file: &LogFile, frame: FrameWrite) -> Outcome {
    let start = Instant::now();
    let result = file.write_durably(frame.offset, &frame.data);
    let micros = u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX);
    Outcome { result, micros, data: frame.data }
}

/// The lane's end of a writer thread.
type Writer = Worker<(Arc<LogFile>, FrameWrite), Outcome>;

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the writes that go to the thread after one that took `micros`.
    fn writes_moved(micros: u64) -> usize {
        let quick = std::iter::successors(Some(smoothed(60, micros)), |it| Some(smoothed(*it, 60)));
        quick.take_while(|smoothed| *smoothed >= INLINE_BELOW_MICROS).count()
    }

    /// If one write in eight takes a second, the lane must not make those writes itself.
    #[test]
    fn a_hiccup_moves_no_others_to_the_thread_and_a_stall_moves_a_hundred() {
        assert_eq!(writes_moved(STALL_MICROS - 1), 0);
        assert!((80..200).contains(&writes_moved(STALL_MICROS)));
    }
}
