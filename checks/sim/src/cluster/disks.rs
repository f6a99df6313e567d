//! Writes the frames of a log with one of three drivers, and tears them in a crash.

use flotilla_node::WriteBatch;
use flotilla_storage::{Disk as _, DiskError};

use super::crash_points::CrashPoint;
use super::{Cluster, Loss};
use crate::check::levels;
use crate::clock::Micros;
use crate::config::{Driver, Mutant};
use crate::event::ClusterEvent;
use crate::features::Feature;
use crate::machine::{DiskFault, Frame, Incoming, Process};
use crate::marks::Mark;

/// A log seals its last frame after this idle time (P3).
const SEAL_AFTER: Micros = 12_000;
/// The creation of a file on a full disk is retried after this time.
const FILE_RETRY: Micros = 100_000;
/// The maximum latency of a disk that neither stalls nor hangs.
const DISK_DELAY_MAX: Micros = 1_000_000;
/// The number of recent writes that are recorded as targets for faults.
const RECENT: usize = 32;

impl Cluster {
    /// Appends a node's batch to its log.
    pub(super) fn write(&mut self, at: usize, batch: &WriteBatch) {
        let Some(process) = &mut self.machines[at].process else { return };
        if !process.has_given_all() {
            self.counters.marks.reach(Mark::WriteLeft);
        }
        let overlaps = process.open_writes() > 0;
        process.log.remove_and_renew_shards(&batch.removed, &batch.renewed);
        let write = process.log.append(batch.node_state.as_deref(), &batch.writes);
        let early = self.config.mutant == Some(Mutant::ReportsBeforeSync);
        if early {
            let durable_through = process.log.durable_through();
            let sequence = batch.sequence;
            process.inbox.push_back(Incoming::Written { sequence, durable_through });
        }
        let replaced = self.counters.marks.count(Mark::EntryReplaced);
        let seen = self.checkers.on_write(at, write.sequence, batch, &mut self.counters);
        let known = levels::check(batch, self.machines[at].known_level);
        let seen = seen.and(known.map_err(|error| format!("node {} {error}", at + 1)));
        let replaces = self.counters.marks.count(Mark::EntryReplaced) > replaced;
        if let Err(broken) = seen {
            self.fail(broken);
        }
        let batch = (!early).then_some(batch.sequence);
        self.submit(at, Frame { write, batch, replaces, done: false, waits: false });
        if early {
            self.schedule_turn(at);
        }
        self.reach_crash_point(at, CrashPoint::WriteBegun);
        if overlaps {
            self.counters.overlapping_writes += 1;
            self.record_now_on_machine(Feature::Zones, at);
            self.reach_crash_point(at, CrashPoint::WritesOverlap);
        }
    }

    fn submit(&mut self, at: usize, frame: Frame) {
        let machine = &mut self.machines[at];
        let Some(process) = &mut machine.process else { return };
        if frame.write.offset == 0 {
            self.counters.segments += 1;
            if !machine.files.insert(frame.write.file.clone()) {
                self.counters.segments_recycled += 1;
                self.counters.marks.reach(Mark::SegmentRecycled);
            }
        }
        if !process.frames.is_empty() {
            self.counters.marks.reach(Mark::SealUnderWay);
        }
        let follows = process.frames.back().is_some_and(|last| last.waits);
        let begins = frame.write.offset == 0;
        process.frames.push_back(Frame { waits: true, ..frame });
        if !follows {
            let boot = machine.boots;
            self.make_files(at, boot);
        }
        if begins {
            self.reach_crash_point(at, CrashPoint::SegmentBegun);
        }
    }

    /// Starts the waiting frames, as far as the disk has room for their files.
    pub(super) fn make_files(&mut self, at: usize, boot: u64) {
        loop {
            let machine = &mut self.machines[at];
            let current = machine.boots == boot;
            let Some(process) = machine.process.as_mut().filter(|_| current) else { return };
            let Some(place) = process.frames.iter().position(|frame| frame.waits) else { return };
            let Frame { write, waits, .. } = &mut process.frames[place];
            let sequence = write.sequence;
            match write.create.map_or(Ok(()), |bytes| machine.disk.create(&write.file, bytes)) {
                Ok(()) => *waits = false,
                Err(error) if error.is_no_room() => {
                    process.log.give_back();
                    self.counters.marks.reach(Mark::FrameWaits);
                    self.trace_line(|| {
                        format!("node {} can't write frame {sequence}: {error}", at + 1)
                    });
                    return self.after(FILE_RETRY, ClusterEvent::MakeFiles { at, boot });
                }
                Err(error) => {
                    // A frame without a file is neither written nor torn.
                    return self.exit_on_disk_error(at, &error);
                }
            }
            if place == 0 || self.config.driver == Driver::Asynchronous {
                self.begin_frame(at, sequence);
            }
        }
    }

    /// The time at which the disk completes an operation that starts now; `None` if the disk hangs.
    pub(super) fn disk_done(&mut self, at: usize, of_log: bool) -> Option<Micros> {
        let spared = !of_log && self.machines[at].is_only_log_slow;
        let slowness = if spared { 1 } else { self.machines[at].disk_slowness };
        let delay = self.delay(self.config.disk_latency * slowness).min(DISK_DELAY_MAX);
        let machine = &self.machines[at];
        let hangs = machine.disk_fault == Some(DiskFault::Hangs);
        let stalled_until = if spared { 0 } else { machine.disk_stalled_until };
        (!hangs).then(|| (self.now + delay).max(stalled_until))
    }

    fn begin_frame(&mut self, at: usize, frame: u64) {
        let done = self.disk_done(at, true);
        let inline = self.config.driver == Driver::Inline;
        let machine = &mut self.machines[at];
        if inline {
            // The inline driver blocks the node until the write completes, perhaps for ever.
            machine.paused_until = machine.paused_until.max(done.unwrap_or(Micros::MAX));
        }
        let boot = machine.boots;
        if let Some(done) = done {
            self.schedule(done, ClusterEvent::FrameDone { at, boot, frame });
        }
    }

    pub(super) fn frame_done(&mut self, at: usize, boot: u64, frame: u64) {
        let (lying, now) = (self.is_mutant(Mutant::LyingSync), self.now);
        let machine = &mut self.machines[at];
        let current = machine.boots == boot;
        let Some(process) = machine.process.as_mut().filter(|_| current) else { return };
        let place = process.frames.iter().position(|one| one.write.sequence == frame);
        let Some(place) = place else { return };
        let trouble = machine.disk_fault;
        if matches!(trouble, Some(DiskFault::FailsWrite | DiskFault::Repeats)) {
            machine.disk_fault = None;
        }
        if trouble == Some(DiskFault::FailsWrite) {
            let error = DiskError::Failed(format!(
                "{}: input/output error",
                process.frames[place].write.file
            ));
            return self.exit_on_disk_error(at, &error);
        }
        let Frame { write, done, replaces, .. } = &mut process.frames[place];
        let replaces = *replaces;
        let times = 1 + usize::from(trouble == Some(DiskFault::Repeats));
        for _ in 0..times {
            let result = if lying || machine.lying {
                machine.disk.write(&write.file, write.offset, &write.data)
            } else {
                machine.disk.write_durable(&write.file, write.offset, &write.data)
            };
            if let Err(error) = result {
                // Injected errors were handled above; this file differs from the log's record.
                return self.fail(format!("node {}: cannot write a frame: {error}", at + 1));
            }
        }
        *done = true;
        if machine.recent.len() == RECENT {
            machine.recent.pop_front();
        }
        machine.recent.push_back((write.file.clone(), write.offset, write.data.len()));
        process.log.written(frame);
        process.last_written = now;
        machine.unannounced_since.get_or_insert(now);
        let durable = process.log.durable_through();
        self.trace_line(|| format!("node {} has frame {frame} on disk, all to {durable}", at + 1));
        if place > 0 {
            self.counters.frames_overtaken += 1;
            self.counters.marks.reach(Mark::FramesOutOfOrder);
        }
        self.checkers.on_durable(at, frame);
        if replaces {
            self.reach_crash_point(at, CrashPoint::EntriesReplaced);
        }
        if self.trace.is_recording() {
            self.trace_disk(at, boot);
        }
        self.report_frames(at, boot);
    }

    /// Reports the durable prefix of the batches to the node, and starts the next frame.
    fn report_frames(&mut self, at: usize, boot: u64) {
        while let Some(process) = self.machines[at].process_of(boot) {
            let Some(frame) = process.frames.pop_front_if(|frame| frame.done) else { break };
            process.log.reuse(frame.write.data);
            let durable_through = process.log.durable_through();
            if let Some(sequence) = frame.batch {
                self.notify_node(at, boot, Incoming::Written { sequence, durable_through });
            }
        }
        let Some(process) = self.machines[at].process_of(boot) else { return };
        match process.frames.front() {
            Some(frame) if self.config.driver != Driver::Asynchronous && !frame.waits => {
                let sequence = frame.write.sequence;
                self.begin_frame(at, sequence);
            }
            Some(_) => {}
            None => self.after(SEAL_AFTER, ClusterEvent::Seal { at, boot }),
        }
    }

    pub(super) fn seal(&mut self, at: usize, boot: u64) {
        let now = self.now;
        let paused = self.machines[at].paused_until > now;
        let Some(process) = self.machines[at].process_of(boot) else { return };
        let idle = process.frames.is_empty() && process.last_written + SEAL_AFTER <= now;
        if !idle || paused {
            return;
        }
        if let Some(write) = process.log.seal() {
            self.checkers.on_seal(at, write.sequence);
            self.submit(
                at,
                Frame { write, batch: None, replaces: false, done: false, waits: false },
            );
        }
    }

    /// Writes a frame for relocated or repaired entries, which no turn has asked for.
    pub(super) fn write_waiting(&mut self, at: usize) {
        let Some(process) = &mut self.machines[at].process else { return };
        if process.frames.is_empty() && process.log.needs_frame() {
            let write = process.log.append(None, &[]);
            self.checkers.on_seal(at, write.sequence);
            self.submit(
                at,
                Frame { write, batch: None, replaces: false, done: false, waits: false },
            );
        }
    }

    /// Ends a process whose write or sync has failed, and schedules its restart.
    pub(super) fn exit_on_disk_error(&mut self, at: usize, error: &DiskError) {
        self.trace_line(|| format!("node {} ends: {error}", at + 1));
        if !self.in_fault_phase {
            return self.fail(format!("node {}: {error}", at + 1));
        }
        self.counters.marks.reach(Mark::DiskDeath);
        self.power_off(at);
        let delay = self.fault_duration();
        self.after(delay, ClusterEvent::PowerOn { at });
    }

    /// Tears the writes of an ending process: any part of the frames and files in flight may
    /// persist.
    pub(super) fn tear_disk(&mut self, at: usize, process: &mut Process, loss: Loss) {
        let all = self.config.driver == Driver::Asynchronous;
        self.counters.crashes_in_overlap += u64::from(process.open_writes() > 1);
        let machine = &mut self.machines[at];
        let count = if all { process.frames.len() } else { process.frames.len().min(1) };
        // A frame without a file cannot be torn.
        let under_way = |frame: &&Frame| !frame.done && !frame.waits;
        for frame in process.frames.iter().take(count).filter(under_way) {
            if self.random.chance(75) {
                self.counters.torn_frames += 1;
                self.counters.marks.reach(Mark::TornFrame);
                let (sequence, file) = (frame.write.sequence, &frame.write.file);
                self.trace.trace_line(|| format!("  of frame {sequence} in {file} a part is kept"));
                let write = &frame.write;
                let kept = machine.disk.write(&write.file, write.offset, &write.data);
                kept.expect("the file is as long as it will be");
            }
        }
        let (steps, seed) = (self.random.below(5), self.random.word());
        if process.helper.tear(&mut machine.disk, steps as usize) {
            self.counters.torn_files += 1;
            self.counters.marks.reach(Mark::TornFile);
        }
        if loss == Loss::Nothing {
            return;
        }
        let names = machine.disk.counters().lost_names;
        machine.disk.crash(seed);
        if machine.disk.counters().lost_names > names {
            self.counters.marks.reach(Mark::LostName);
        }
        let lost = machine.disk.counters().lost_sectors;
        self.trace.mix(lost);
    }
}
