//! Runs a node turn by turn, as the server's event loop does, and carries out its outputs.

use flotilla_kv::execute::charged;
use flotilla_node::{Notice, Output, Unchanged};
use flotilla_raft::{Index, SnapshotMeta, Time};
use flotilla_shard::{NodeId, ShardId};
use flotilla_storage::BuildOn;

use super::Cluster;
use super::work::{Pool, SLOW_JOB_MICROS};
use crate::causes::Cause;
use crate::clock::Micros;
use crate::event::{ClusterEvent, Event};
use crate::features::Feature;
use crate::helper::Job;
use crate::machine::Incoming;
use crate::marks::Mark;
use crate::poison;

/// A process that restarts itself is back after this time.
const RESTART_DELAY: Micros = 10_000;
/// This many consecutive turns without input or output count as an endless loop.
const IDLE_TURNS_MAX: u32 = 5_000;

impl Cluster {
    /// Schedules a turn of a process, unless one is scheduled.
    pub(crate) fn schedule_turn(&mut self, at: usize) {
        let delay = self.random.between(1, self.config.turn_delay);
        let machine = &mut self.machines[at];
        let (boot, paused_until) = (machine.boots, machine.paused_until);
        let Some(process) = &mut machine.process else { return };
        if !process.has_turn_scheduled {
            process.has_turn_scheduled = true;
            self.schedule(paused_until.max(self.now + delay), Event::Turn { at, boot });
        }
    }

    /// Queues an input for a process, if that boot still runs.
    pub(crate) fn notify_node(&mut self, at: usize, boot: u64, what: Incoming) {
        if let Some(process) = self.machines[at].process_of(boot) {
            process.inbox.push_back(what);
            self.schedule_turn(at);
        }
    }

    pub(super) fn wake(&mut self, at: usize, boot: u64, due: Micros) {
        if let Some(process) = self.machines[at].process_of(boot)
            && process.wake_at == Some(due)
        {
            process.wake_at = None;
            self.schedule_turn(at);
        }
    }

    /// Runs one turn of a node. `inject` runs after the checkers have seen the turn, and may add
    /// faults that depend on the node's new state.
    pub(crate) fn turn(&mut self, at: usize, boot: u64, inject: impl FnOnce(&mut Self)) {
        let now = self.now;
        let clocks = self.machines[at].clocks;
        let paused_until = self.machines[at].paused_until;
        poison::begin_turn(self.machines[at].poison);
        let may_read_script_report = self.may_read_script_report(at);
        let Some(process) = self.machines[at].process_of(boot) else { return };
        if paused_until > now {
            self.schedule(paused_until, Event::Turn { at, boot });
            return;
        }
        process.has_turn_scheduled = false;
        process.turns += 1;
        let read = clocks.read(now);
        let idle = process.inbox.is_empty();
        let due = process.deadline <= read.time;
        self.checkers.shortcuts.begin_turn(at, now);
        let mut inbox = std::mem::take(&mut process.inbox);
        let mut has_tried_script = false;
        let charged_before = charged();
        for incoming in inbox.drain(..) {
            match &incoming {
                Incoming::Received { peer: Some((peer, postmark)), .. } => {
                    process.contacts.record(*peer, *postmark, now);
                }
                Incoming::Job(job) => has_tried_script |= job.is_killable(),
                _ => {}
            }
            // As in the server, the node gets used buffers to fill.
            let bytes = incoming.deliver(&mut process.node, read);
            process.node.reuse(bytes);
        }
        process.inbox = inbox;
        if due {
            process.node.handle(read, flotilla_node::Event::Wake);
        }
        let mut outputs = std::mem::take(&mut process.outputs);
        let write = process.node.end_turn(read, &mut outputs);
        let work = charged().wrapping_sub(charged_before);
        process.turn_work = work;
        let duration = self.work_time.of_turn(work, now);
        process.node.note_turn(read, 0);
        let (freshness, _) = process.node.users_freshness();
        match self.checkers.shortcuts.end_turn(&process.node, read.time, &mut self.counters) {
            Ok(reads) => reads.iter().for_each(|read| self.record_leased_read(read.as_args(), at)),
            Err(wrong) => self.fail(wrong),
        }
        if poison::has_died() {
            return self.die(at);
        }
        self.note_freshness(at, freshness);
        self.note_causes(at, has_tried_script);
        if may_read_script_report {
            self.machines[at].causes.believe(Cause::LongScript, now);
        }
        if self.trace.is_recording() {
            self.trace_writes(at, boot, write.as_ref());
        }
        let Some(process) = self.machines[at].process_of(boot) else { return };
        process.idle_turns =
            if idle && outputs.is_empty() && write.is_none() { process.idle_turns + 1 } else { 0 };
        let spins = process.idle_turns > IDLE_TURNS_MAX;
        self.counters.turns += 1;
        self.trace.mix(at as u64);
        for output in outputs.drain(..) {
            self.carry_out(at, boot, output);
        }
        if let Some(batch) = write {
            self.checkers.placements.on_writes(&batch.writes);
            self.record_evictions(at, &batch);
            self.write(at, &batch);
        }
        if let Some(process) = self.machines[at].process_of(boot) {
            process.outputs = outputs;
        }
        if spins {
            self.fail(format!("node {} spins without input or output", at + 1));
        }
        self.observe_keys(at);
        self.record_moves(at);
        if self.machines[at].boots == boot && self.config.changes_membership() {
            self.observe_voters(at);
        }
        self.observe(at, boot);
        self.observe_shortcuts(at, boot);
        self.observe_level(at, boot);
        self.observe_primaries(at);
        inject(self);
        self.do_chores(at, boot);
        self.feed_meters(at, boot);
        self.run_jobs(at, boot);
        self.schedule_wake(at, boot);
        self.take_time(at, duration);
    }

    /// Ends a process that a request has killed. Its supervisor starts the next one.
    fn die(&mut self, at: usize) {
        self.machines[at].crash_file.deaths += 1;
        self.process_ends(at, super::Loss::Nothing);
        self.after(RESTART_DELAY, ClusterEvent::PowerOn { at });
    }

    /// Runs the node's jobs, and returns each some time later.
    fn run_jobs(&mut self, at: usize, boot: u64) {
        while let Some(mut job) =
            self.machines[at].process_of(boot).and_then(|it| it.node.take_job())
        {
            let charged_before = charged();
            job.run();
            if poison::has_died() {
                return self.die(at);
            }
            let work = charged().wrapping_sub(charged_before);
            let extra = match Pool::of(at, boot, &job) {
                Some(pool) => self.queue_job(pool, work),
                None => self.trial_micros,
            };
            job.set_duration(extra);
            let delay = self.delay(self.config.latency) + extra;
            if job.is_killable() {
                self.machines[at].causes.extend(Cause::LongScript, self.now + delay);
            }
            // The jobs that load a snapshot run no command.
            if self.machines[at].process.as_ref().is_some_and(|it| it.loading.is_empty()) {
                self.record_on_machine(Feature::Jobs, at, self.now, self.now + delay);
            }
            self.after(delay, ClusterEvent::JobDone { at, boot, job });
        }
    }

    /// Returns the time until a thread of the pool has done this work.
    fn queue_job(&mut self, pool: Pool, work: u64) -> Micros {
        let threads = self.config.node.job_threads;
        let (wait, duration) = self.work_time.queue_job(pool, threads, work, self.now);
        if duration >= SLOW_JOB_MICROS {
            self.counters.slow_jobs += 1;
            self.counters.slow_search_jobs += u64::from(pool.is_search);
            self.trace_line(|| format!("a job in {pool:?} waits {wait} µs, takes {duration} µs"));
        }
        wait + duration
    }

    /// Keeps a machine busy for the duration of its turn, and a slow machine for a while.
    fn take_time(&mut self, at: usize, duration: Micros) {
        if duration > 0 {
            let machine = &mut self.machines[at];
            machine.paused_until = machine.paused_until.max(self.now + duration);
        }
        let most = self.machines[at].turn_micros;
        if most > 0 {
            let busy = self.now + self.random.between(1, most);
            let machine = &mut self.machines[at];
            machine.paused_until = machine.paused_until.max(busy);
        }
    }

    fn carry_out(&mut self, at: usize, boot: u64, output: Output) {
        match output {
            Output::Send { conn, bytes } => {
                self.trace.mix_bytes(&bytes);
                if let Some((id, side)) = self.connection_of(at, boot, conn) {
                    self.send_of_node(id, side, bytes);
                    self.report_congestion(id, side, (at, boot, conn));
                }
            }
            Output::Close { conn } | Output::Abort { conn } => self.close_of_node(at, boot, conn),
            Output::Relay { .. } => unreachable!("no simulated client asks for a relay"),
            Output::Pause { conn } => {
                self.counters.marks.reach(Mark::ReaderPaused);
                if self.config.features.has(Feature::Limits) {
                    self.record_now_on_machine(Feature::Limits, at);
                }
                self.pause(at, boot, conn, true);
            }
            Output::Resume { conn } => self.pause(at, boot, conn, false),
            Output::Dial { conn, address } => self.dial_of_node(at, boot, conn, &address),
            Output::Repair { shard, entries } => {
                let Some(process) = self.machines[at].process_of(boot) else { return };
                self.counters.entries_repaired += entries.len() as u64;
                self.counters.marks.reach(Mark::EntriesRepaired);
                self.checkers.on_repair(at, shard, &entries);
                process.log.repair(shard, entries);
            }
            Output::ReadEntries { shard, from, bytes } => {
                let Some(process) = self.machines[at].process_of(boot) else { return };
                let read = process.log.read_entries(shard, from, bytes);
                let followers = process.node.core(shard).map(|core| core.status().followers);
                let is_for_follower = followers.iter().flatten().any(|it| it.next == from);
                self.counters.entries_loaded_to_send += u64::from(is_for_follower);
                let is_applied =
                    process.node.inspect().any(|it| it.shard == shard && it.applied >= from);
                self.counters.entries_loaded_to_repair += u64::from(is_applied && !is_for_follower);
                self.counters.entries_loaded_to_apply += u64::from(!is_applied && !is_for_follower);
                self.counters.entries_loaded += 1;
                self.submit_job(at, Job::Chore(read));
            }
            Output::SnapshotBegin { shard, meta, upon } => {
                self.checkers.transfers.on_begin(at, shard);
                self.begin_snapshot(at, boot, shard, *meta, upon);
            }
            Output::SnapshotAppend { shard, chunk } => {
                self.checkers.transfers.on_append(at, shard, &chunk);
                self.machines[at].last_chunk_at = self.now;
                self.submit_job(at, Job::Append { shard, chunk });
            }
            Output::SnapshotFinish { shard } => self.submit_job(at, Job::Finish { shard }),
            Output::SnapshotAbort { shard } => self.submit_job(at, Job::Abort { shard }),
            Output::SnapshotRead { shard, index, number } => {
                self.machines[at].last_chunk_at = self.now;
                self.read_snapshot(at, boot, shard, index, number);
            }
            Output::Notice(notice) => self.on_notice(at, &notice),
        }
    }

    fn begin_snapshot(
        &mut self,
        at: usize,
        boot: u64,
        shard: ShardId,
        meta: SnapshotMeta,
        upon: Option<Unchanged>,
    ) {
        let Some(process) = self.machines[at].process_of(boot) else { return };
        let upon = upon.map(|Unchanged { since, slots }| {
            let former = process.log.snapshot_to_build_on(shard, since).cloned();
            BuildOn { index: meta.index, former, unchanged: slots }
        });
        let (writer, name) = process.log.snapshot_writer(shard, meta);
        self.submit_job(at, Job::Begin { shard, writer: Box::new(writer), name, upon });
    }

    fn read_snapshot(&mut self, at: usize, boot: u64, shard: ShardId, index: Index, number: u32) {
        let Some(process) = self.machines[at].process_of(boot) else { return };
        if let Some(file) = process.log.snapshot_at(shard, index).cloned() {
            process.log.hold_snapshot(&file.name);
            self.submit_job(at, Job::Read { file: Box::new(file), number });
        } else {
            let reason = format!("there is no snapshot of shard {shard} at index {index} any more");
            let result = Err(reason);
            self.notify_node(at, boot, Incoming::SnapshotChunk { shard, index, number, result });
        }
    }

    fn on_notice(&mut self, at: usize, notice: &Notice) {
        self.trace_line(|| format!("node {} says {notice:?}", at + 1));
        match notice {
            Notice::Link { node, up: true } => {
                if self.config.features.has(Feature::Secrets) {
                    self.record_now_on_machine(Feature::Secrets, at);
                }
                if let Some(met) = self.machines.get_mut(node.0 as usize - 1)
                    && met.process.is_some()
                {
                    met.unmet_by.remove(&at);
                }
            }
            Notice::TransfersToPreferred { shard } => {
                self.counters.marks.reach(Mark::LeadGoesHome);
                self.checkers.steadiness.handed_over(*shard, self.now);
            }
            Notice::HandsOver { shard, .. } => {
                self.checkers.steadiness.handed_over(*shard, self.now);
            }
            Notice::Restart(_) => {
                self.counters.disks_renewed += 1;
                self.counters.marks.reach(Mark::DiskRenewed);
                self.power_off(at);
                self.after(RESTART_DELAY, ClusterEvent::PowerOn { at });
            }
            Notice::Fatal(reason) if self.machines[at].damaged => {
                self.counters.marks.reach(Mark::RefusedNewborn);
                self.power_off(at);
                self.refuse(at, reason.clone());
            }
            Notice::Fatal(reason) => self.fail(format!("node {} exits: {reason}", at + 1)),
            Notice::Halted { shard, index, reason } if !self.checkers.expects_halts => self
                .fail(format!("node {} shard {shard} halted at entry {index}: {reason}", at + 1)),
            Notice::Link { node, up: false } => {
                self.hosts.links_lost.insert((at, *node));
            }
            Notice::Founded { cluster } => {
                if self.hosts.cluster.get_or_insert_with(|| cluster.clone()) != cluster {
                    self.fail(format!("node {} is in a second cluster", at + 1));
                }
                self.machines[at].founded = true;
                if let Some(process) = &self.machines[at].process {
                    let me = process.node.status(self.machines[at].clocks.read(self.now)).me;
                    self.hosts.machines.insert(NodeId(me), at);
                }
                self.learn_owners(at);
            }
            Notice::Warning(text) if text.contains("cannot replace the previous one yet") => {
                self.counters.marks.reach(Mark::KeptOut);
            }
            Notice::Warning(text)
                if text.contains("does not catch up") || text.contains("has stalled") =>
            {
                self.machines[at].gave_up_a_copy = true;
            }
            Notice::Log(line) if line.message.contains("the replicas repeat it") => {
                self.counters.marks.reach(Mark::ScriptRepeated);
            }
            // The next attempt replays nothing, and would hide this bug.
            Notice::Warning(text) if text.contains("the copy differs") => {
                self.fail(format!("node {}: {text}", at + 1));
            }
            // Checksums catch a disk's damage earlier. A repair by peers would hide this bug.
            Notice::Warning(text) if text.contains("can't be loaded (malformed snapshot") => {
                self.fail(format!("node {} rejects an intact file: {text}", at + 1));
            }
            Notice::Warning(text) if text.contains("install a later one") => {
                self.counters.marks.reach(Mark::RefusedLinkOfLevel);
            }
            Notice::Warning(text) if text.contains("a frame of a link") => {
                self.counters.marks.reach(Mark::LinkRefused);
            }
            Notice::Warning(text) if text.contains("of a link came in the place of frame") => {
                self.counters.marks.reach(Mark::FrameOutOfTurn);
            }
            _ => {}
        }
    }

    fn schedule_wake(&mut self, at: usize, boot: u64) {
        let now = self.now;
        let clocks = self.machines[at].clocks;
        let Some(process) = self.machines[at].process_of(boot) else { return };
        let deadline = process.node.deadline();
        process.deadline = deadline;
        if deadline == Time::NEVER {
            return;
        }
        let due = clocks.moment(deadline);
        if due <= now {
            self.schedule_turn(at);
        } else if process.wake_at.is_none_or(|at| due < at) {
            process.wake_at = Some(due);
            self.schedule(due, ClusterEvent::Wake { at, boot, due });
        }
    }
}
