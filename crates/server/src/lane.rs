//! The event loop of a lane: polls the sockets, passes their events to the node, and executes the
//! node's outputs.
//!
//! A turn handles peer sockets, new connections, client sockets, the timer, and then the node's
//! outputs. Messages to other nodes are sent **before** the turn's frame is written, since the node
//! itself holds back messages that depend on the frame. Clients get their replies while another
//! thread writes the frame, or before the lane does. Nothing else runs on this thread.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_node::{
    Event, FileOutcome, FileTask, Freshness, Node, Notice, Now, Output, Process, Unchanged, Users,
};
use flotilla_raft::{Index, SnapshotMeta, Time};
use flotilla_shard::ShardId;
use flotilla_storage::{BuildOn, Chore, Damage};

use crate::allocator::release_empty_pages;
use crate::backup::LaneEnd;
use crate::clock::Clock;
use crate::compaction::Compaction;
use crate::config::ServerError;
use crate::console::{Console, Level, log_line, set_log_level};
use crate::dump::DumpWriter;
use crate::frames::Frames;
use crate::helper::{Answer, Helper, Job};
use crate::job_pool::JobPool;
use crate::memory::Memory;
use crate::network::Network;
use crate::opening::Opening;
use crate::space::Space;
use crate::usage;
use crate::watch::{PublishedUsers, Report, SharedState};
use crate::worker::Worker;

/// The lane runs a turn at least this often, so that the watchdog can detect a stuck lane.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// The least interval between runs of the log's housekeeping.
const CHORES_EVERY: Duration = Duration::from_millis(10);
/// A lane that has slept this long is idle, and releases its unused memory at this interval.
const IDLE_SLEEP: Duration = Duration::from_millis(10);
const RELEASE_EVERY: Duration = Duration::from_secs(1);
/// The least interval between publications of the node's status.
const PUBLISH_EVERY: Duration = Duration::from_millis(200);
/// For a timer that is this late, the node needs to know how much of the delay was its own work.
const LATE_TIMER_MICROS: u64 = 1_000;
/// The most turns for which a very late timer waits until the peer sockets are drained.
const LATE_TURNS_MAX: u32 = 16;
/// The time for which a turn handles the events that its own writes cause, before the lane polls
/// again. Commands that run one by one cause such events for as long as their pipeline lasts.
const FOLLOW_UP_MICROS: u64 = 1_000;
/// The interval between scrubs, which check that a part of the cold data is still readable.
const SCRUB_EVERY: Duration = Duration::from_secs(1);
/// The approximate size of one scrub, bytes: a gigabyte in a quarter of an hour.
const SCRUB_BYTES: u64 = 1 << 20;
/// The delay before retrying a failed chore.
const CHORE_RETRY: Duration = Duration::from_secs(5);
/// The time allowed for leadership transfers at shutdown.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// The time then allowed for replies to pending requests, beyond the request timeout.
const DRAIN_SLACK: Duration = Duration::from_millis(500);
/// The time allowed for those replies while a shard has no leader, as when the whole cluster stops.
const LEADERLESS_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// A thread that runs one kind of the node's jobs.
type Executor = Worker<flotilla_node::Job, flotilla_node::Job>;
/// The thread that writes configuration files.
type FileWriter = Worker<Box<FileTask>, Result<FileOutcome, String>>;

/// The event loop of one node, with everything that the loop drives.
#[derive(Debug)]
pub(crate) struct Lane {
    node: Node,
    clock: Clock,
    network: Network,
    frames: Frames,
    helper: Helper,
    file_maker: Helper,
    remover: Helper,
    executor: JobPool<flotilla_node::Job>,
    disk_probe: Worker<(), ()>,
    script_executor: Executor,
    /// Runs the jobs for which only one search waits.
    search_executor: JobPool<flotilla_node::Job>,
    backups: LaneEnd,
    shared: Arc<SharedState>,
    console: Console,
    outputs: Vec<Output>,
    /// Whether the HTTP port is open, so that the published status has readers.
    publishes: bool,
    published: Option<Instant>,
    /// Whether the published status says that the node is not ready.
    is_published_unready: bool,
    /// The users that the HTTP port has, with their lease.
    published_users: Option<(Arc<Users>, (Freshness, Time))>,
    chores_asked: Instant,
    failed_chores: Vec<(Instant, Chore)>,
    /// Files to be removed.
    removals: VecDeque<Chore>,
    /// Whether a file is being removed.
    removing: bool,
    scrubbed: Instant,
    /// Whether the node was notified that the disk is full.
    was_full: bool,
    space: Space,
    memory: Option<Memory>,
    /// The node's next deadline, as of the end of the last turn.
    due: Time,
    /// Whether the node has handled events since it last ended a turn.
    is_turn_open: bool,
    /// A timer later than this waits until the peer sockets are drained, microseconds.
    late_micros: u64,
    late_turns: u32,
    /// The earliest time of the next release of unused memory.
    release_at: Instant,
    compaction: Compaction,
    file_writer: Option<FileWriter>,
    dump_writer: DumpWriter,
    opening: Option<Opening>,
}

/// The components of a lane.
#[derive(Debug)]
pub(crate) struct Parts {
    /// The node's state machine.
    pub(crate) node: Node,
    /// The clock that the node was started with.
    pub(crate) clock: Clock,
    /// All sockets.
    pub(crate) network: Network,
    /// The log.
    pub(crate) frames: Frames,
    /// The thread for snapshots and for all reads.
    pub(crate) helper: Helper,
    /// The thread that creates segment files, for which the log may be waiting.
    pub(crate) file_maker: Helper,
    /// The thread that removes files, which frees their space slowly.
    pub(crate) remover: Helper,
    /// The threads for commands that are too heavy for the lane.
    pub(crate) executor: JobPool<flotilla_node::Job>,
    /// The thread that syncs a block while the log is idle.
    pub(crate) disk_probe: Worker<(), ()>,
    /// The thread for scripts that may run until a client kills them.
    pub(crate) script_executor: Executor,
    /// Runs the jobs for which only one search waits.
    pub(crate) search_executor: JobPool<flotilla_node::Job>,
    /// The backup requests from the HTTP port.
    pub(crate) backups: LaneEnd,
    /// The state shared with other threads.
    pub(crate) shared: Arc<SharedState>,
    /// The tracker of free disk space.
    pub(crate) space: Space,
    /// The memory usage and limit of the process.
    pub(crate) memory: Option<Memory>,
    /// Whether the HTTP port is open.
    pub(crate) publishes: bool,
    /// Half an election timeout, microseconds.
    pub(crate) late_micros: u64,
    /// The thread for `CONFIG REWRITE`, `ACL SAVE` and `ACL LOAD`.
    pub(crate) file_writer: Option<FileWriter>,
    /// The thread for `SAVE`.
    pub(crate) dump_writer: DumpWriter,
    /// The work that waits for the node's start.
    pub(crate) opening: Option<Opening>,
}

impl Lane {
    /// Creates a lane that is ready to run.
    pub(crate) fn new(parts: Parts) -> Self {
        let Parts {
            node,
            clock,
            network,
            frames,
            helper,
            file_maker,
            remover,
            executor,
            disk_probe,
            script_executor,
            search_executor,
            backups,
            shared,
            space,
            memory,
            publishes,
            late_micros,
            file_writer,
            dump_writer,
            opening,
        } = parts;
        Self {
            console: Console::new(node.is_founded()),
            node,
            clock,
            network,
            frames,
            helper,
            file_maker,
            remover,
            executor,
            disk_probe,
            script_executor,
            search_executor,
            backups,
            shared,
            outputs: Vec::new(),
            publishes,
            published: None,
            is_published_unready: false,
            published_users: None,
            chores_asked: Instant::now(),
            failed_chores: Vec::new(),
            removals: VecDeque::new(),
            removing: false,
            scrubbed: Instant::now(),
            was_full: false,
            space,
            memory,
            due: Time(0),
            is_turn_open: false,
            late_micros,
            late_turns: 0,
            release_at: Instant::now(),
            compaction: Compaction::default(),
            file_writer,
            dump_writer,
            opening,
        }
    }

    /// Runs until a stop is requested, then seals the log.
    pub(crate) fn run(mut self, stop_wait: Duration) -> Result<(), ServerError> {
        // Measure first, so that the first message to other nodes names this node's file system.
        self.measure(Instant::now());
        self.finish_turn(self.clock.now())?;
        while !self.shared.is_stopping() {
            if let Some(opening) = &self.opening
                && opening.advance(self.node.has_started(self.clock.now()), &mut self.network)
            {
                self.opening = None;
            }
            self.turn()?;
        }
        log_line(Level::Info, "stopping");
        self.transfer_leaderships(stop_wait)?;
        self.stop()
    }

    fn turn(&mut self) -> Result<(), ServerError> {
        // A timer fires only if it was due before the poll: after a long pause, the lane first
        // reads the messages that may make the timer obsolete.
        let before = self.clock.now();
        let awake = self.wait(before)?;
        self.shared.count_turn();
        let now = self.clock.now();
        self.collect_file_results(now)?;
        while let Some(job) = self.script_executor.take()? {
            self.node.finish_job(now, job);
        }
        for executor in [&mut self.executor, &mut self.search_executor] {
            while let Some(job) = executor.take()? {
                self.node.finish_job(now, job);
            }
        }
        let node = &mut self.node;
        self.network.deliver(&mut |event| node.handle(now, event));
        self.wake_if_due(before, now);
        // The process may have been paused before it read the requests, and have lost its lease.
        self.finish_turn(self.clock.now())?;
        self.note_turn(awake);
        Ok(())
    }

    /// Records the turn's duration, and warns if other nodes may have taken this node for dead.
    fn note_turn(&mut self, began: Now) {
        let micros = self.clock.now().time.since(began.time);
        self.node.note_turn(began, micros);
        if micros > self.late_micros {
            let millis = micros / 1_000;
            log_line(
                Level::Warning,
                format_args!(
                    "the event loop was blocked for {millis} ms; this may cause elections"
                ),
            );
        }
    }

    /// Polls the sockets, sleeping if there is no work, and then does background work. Returns the
    /// time of waking up.
    fn wait(&mut self, before: Now) -> Result<Now, ServerError> {
        if let Some((name, bytes)) = self.frames.next_file(Instant::now()) {
            self.file_maker.enqueue(Job::Create { name, bytes })?;
        }
        let busy = self.network.is_ready() || self.due <= before.time;
        let asleep_from = Instant::now();
        let timeout = if busy {
            Duration::ZERO
        } else {
            self.deadline(asleep_from).saturating_duration_since(asleep_from)
        };
        self.poll(timeout)?;
        let awake = self.clock.now();
        let now = Instant::now();
        self.network.check_links(now);
        self.do_chores(now)?;
        self.publish_if_due(now);
        self.compaction.advance(&mut self.node, now);
        if now >= self.release_at && now - asleep_from >= IDLE_SLEEP {
            self.release_at = now + RELEASE_EVERY;
            release_empty_pages();
        }
        let idle = !self.network.is_ready() && self.due > before.time;
        if idle && self.frames.seal_due().is_some_and(|due| due <= now) {
            self.frames.seal()?;
        }
        Ok(awake)
    }

    fn poll(&mut self, timeout: Duration) -> Result<(), ServerError> {
        self.network.poll(timeout).map_err(ServerError::system("can't poll the sockets"))
    }

    /// Returns the next time at which work is due even if no socket is ready.
    fn deadline(&self, now: Instant) -> Instant {
        let mut until = now + SLEEP_MAX;
        if self.due != Time::NEVER {
            let wait = Duration::from_micros(self.due.since(self.clock.time()));
            until = until.min(now + wait.min(SLEEP_MAX));
        }
        until
            .min(self.frames.seal_due().unwrap_or(until))
            .min(self.network.deadline().unwrap_or(until))
            .min(self.compaction.deadline().unwrap_or(until))
    }

    fn wake_if_due(&mut self, before: Now, now: Now) {
        if self.due > before.time {
            return;
        }
        // The messages of this turn may have postponed the deadline.
        let deadline = self.node.deadline();
        if deadline > before.time {
            return;
        }
        let late = before.time.since(deadline) > self.late_micros;
        if late && self.network.peers_ready() && self.late_turns < LATE_TURNS_MAX {
            self.late_turns += 1;
            return;
        }
        self.late_turns = 0;
        if now.time.since(deadline) > LATE_TIMER_MICROS {
            self.node.note_cpu_time(now, usage::thread_micros());
        }
        self.node.handle(now, Event::Wake);
    }

    /// Ends the turn and executes the node's outputs, until no more events follow or the sockets
    /// are due. The most urgent work comes first: packets to nodes, then the log, then replies to
    /// clients.
    fn finish_turn(&mut self, mut now: Now) -> Result<(), ServerError> {
        let mut follows_up_since = None;
        loop {
            let mut outputs = std::mem::take(&mut self.outputs);
            let write = self.node.end_turn(now, &mut outputs);
            self.publish_users();
            let carried_out = outputs.drain(..).try_for_each(|output| self.execute(output));
            self.outputs = outputs;
            carried_out?;
            while let Some(job) = self.node.take_job() {
                if job.is_killable() {
                    self.script_executor.enqueue(job)?;
                } else if job.is_of_search() {
                    self.search_executor.enqueue(job)?;
                } else {
                    self.executor.enqueue(job)?;
                }
            }
            self.network.flush_peers();
            if let Some(batch) = &write {
                self.frames.append(batch)?;
            }
            self.network.flush_clients();
            while let Some(bytes) = self.network.next_spent() {
                self.node.reuse(bytes);
            }
            self.frames.write_inline()?;
            if write.is_some() {
                now = self.clock.now();
            }
            let node = &mut self.node;
            let mut more = self.network.deliver_pending(&mut |event| node.handle(now, event));
            more |= self.notify_written(now);
            self.is_turn_open = more;
            if !more {
                self.due = self.node.deadline();
                return Ok(());
            }
            now = self.clock.now();
            if now.time.since(*follows_up_since.get_or_insert(now.time)) > FOLLOW_UP_MICROS {
                self.due = Time(0);
                return Ok(());
            }
        }
    }

    /// Notifies the node of the batches that have become durable. Returns whether there were any.
    fn notify_written(&mut self, now: Now) -> bool {
        let mut any = false;
        while let Some(sequence) = self.frames.next_written() {
            let durable_through = self.frames.log().durable_through();
            self.node.handle(now, Event::Written { sequence, durable_through });
            any = true;
        }
        any
    }

    fn execute(&mut self, output: Output) -> Result<(), ServerError> {
        match output {
            Output::Send { conn, bytes } => self.network.send(conn, bytes),
            Output::Close { conn } => self.network.close(conn),
            Output::Abort { conn } => self.network.abort(conn),
            Output::Relay { conn, address } => self.network.relay_at_close(conn, &address),
            Output::Pause { conn } => self.network.set_paused(conn, true),
            Output::Resume { conn } => self.network.set_paused(conn, false),
            Output::Dial { conn, address } => self.network.dial(conn, &address),
            Output::Repair { shard, entries } => self.frames.log().repair(shard, entries),
            Output::ReadEntries { shard, from, bytes } => {
                let read = self.frames.log().read_entries(shard, from, bytes);
                self.helper.enqueue(Job::Chore(read))?;
            }
            Output::SnapshotBegin { shard, meta, upon } => {
                self.begin_snapshot(shard, *meta, upon)?;
            }
            Output::SnapshotAppend { shard, chunk } => {
                self.helper.enqueue(Job::Append { shard, chunk })?;
            }
            Output::SnapshotFinish { shard } => self.helper.enqueue(Job::Finish { shard })?,
            Output::SnapshotAbort { shard } => self.helper.enqueue(Job::Abort { shard })?,
            Output::SnapshotRead { shard, index, number } => {
                self.read_snapshot(shard, index, number)?;
            }
            Output::Notice(Notice::Restart(reason)) => {
                log_line(Level::Warning, format_args!("{reason}; restarting the node"));
                // A stopping node does not restart.
                if !self.shared.is_stopping() {
                    return Err(ServerError::Restart);
                }
            }
            Output::Notice(Notice::Stop { is_forced }) => {
                if is_forced {
                    self.shared.force_stop();
                }
                self.shared.stop(&*self.network.waker());
            }
            Output::Notice(Notice::WriteFile(task)) => {
                self.file_writer.as_ref().expect("a node with files has a writer").enqueue(task)?;
            }
            Output::Notice(Notice::Save) => {
                self.dump_writer.begin(&mut self.node, &mut self.network)?;
            }
            Output::Notice(Notice::Fatal(reason)) => return Err(ServerError::Node(reason)),
            Output::Notice(notice) => {
                self.console.notice(&notice);
                // Every `CONFIG SET` has a line, which the former level still decides on.
                set_log_level(self.node.options().log_level);
            }
        }
        Ok(())
    }

    fn begin_snapshot(
        &mut self,
        shard: ShardId,
        meta: SnapshotMeta,
        upon: Option<Unchanged>,
    ) -> Result<(), ServerError> {
        let log = self.frames.log();
        let upon = upon.map(|Unchanged { since, slots }| {
            let former = log.snapshot_to_build_on(shard, since).cloned();
            BuildOn { index: meta.index, former, unchanged: slots }
        });
        let (writer, name) = log.snapshot_writer(shard, meta);
        self.space.begin(shard, name.clone());
        self.helper.enqueue(Job::Begin { shard, writer: Box::new(writer), name, upon })
    }

    fn read_snapshot(
        &mut self,
        shard: ShardId,
        index: Index,
        number: u32,
    ) -> Result<(), ServerError> {
        let Some(file) = self.frames.log().snapshot_at(shard, index).cloned() else {
            let reason = format!("the snapshot of shard {shard} at index {index} no longer exists");
            let event = Event::SnapshotChunk { shard, index, number, result: Err(reason) };
            self.network.push_event(event);
            return Ok(());
        };
        self.frames.log().hold_snapshot(&file.name);
        self.helper.enqueue(Job::Read { file: Box::new(file), number })
    }

    /// Returns the next result of any helper thread.
    fn next_answer(&self) -> Result<Option<Answer>, ServerError> {
        for thread in [&self.file_maker, &self.remover, &self.helper] {
            if let Some(answer) = thread.take()? {
                return Ok(Some(answer));
            }
        }
        Ok(None)
    }

    /// Passes the results of the helper threads and the writer thread to the node.
    fn collect_file_results(&mut self, now: Now) -> Result<(), ServerError> {
        self.frames.collect()?;
        if self.disk_probe.take()?.is_some() {
            self.node.finish_disk_probe(now);
        }
        self.dump_writer.poll(&mut self.node, &mut self.network)?;
        while let Some(outcome) = self.file_writer.as_ref().map_or(Ok(None), Worker::take)? {
            self.node.finish_file_task(outcome);
        }
        self.notify_written(now);
        while let Some(answer) = self.next_answer()? {
            if let Answer::ChoreDone(Chore::Remove { name })
            | Answer::ChoreFailed(Chore::Remove { name }, _) = &answer
            {
                self.removing = false;
                self.space.removed(name);
            }
            let event = match answer {
                Answer::ChoreDone(chore) => {
                    self.frames.log().chore_done(&chore);
                    let Chore::Read(read) = chore else { continue };
                    let (shard, from) = (read.shard, read.from);
                    let Some(entries) = self.frames.log().finish_read(read) else { continue };
                    Event::EntriesRead { shard, from, entries }
                }
                Answer::ChoreFailed(chore, reason) => {
                    self.frames.log().chore_fails(&chore);
                    log_line(Level::Warning, format_args!("{reason}; will retry"));
                    self.failed_chores.push((Instant::now() + CHORE_RETRY, chore));
                    continue;
                }
                Answer::Created(made) => {
                    self.frames.on_file(made)?;
                    continue;
                }
                Answer::NoRoom { shard, reason } => {
                    self.space.end(shard, true);
                    self.frames.log().give_back();
                    log_line(Level::Warning, format_args!("{reason}; will retry"));
                    Event::SnapshotFailed { shard }
                }
                Answer::Begun { shard, index, kept } => {
                    Event::SnapshotReused { shard, index, slots: kept }
                }
                Answer::Appended { shard } => Event::SnapshotAppended { shard },
                Answer::Stored(stored) => {
                    let (shard, index) = (stored.file.shard, stored.file.meta.index);
                    self.space.end(shard, false);
                    self.frames.log().snapshot_durable(stored);
                    Event::SnapshotStored { shard, index }
                }
                Answer::Chunk { shard, index, number, name, result } => {
                    if result.is_err() {
                        self.frames.log().snapshot_unreadable(&name);
                    }
                    self.frames.log().release_snapshot(&name);
                    Event::SnapshotChunk { shard, index, number, result }
                }
                Answer::Failed(reason) => return Err(ServerError::Disk(reason)),
            };
            self.node.handle(now, event);
        }
        self.backups.serve(&mut self.node, self.frames.log(), now);
        self.remove_next()
    }

    fn do_chores(&mut self, now: Instant) -> Result<(), ServerError> {
        if now.duration_since(self.chores_asked) < CHORES_EVERY {
            return Ok(());
        }
        self.chores_asked = now;
        self.report_damage();
        self.feed_meters()?;
        self.measure(now);
        let log = self.frames.log();
        self.failed_chores.retain(|(retry_at, chore)| {
            let due = *retry_at <= now;
            if due {
                log.chore_failed(chore);
            }
            !due
        });
        let mut chores = log.housekeeping();
        if now.duration_since(self.scrubbed) >= SCRUB_EVERY {
            self.scrubbed = now;
            chores.extend(log.scrub(SCRUB_BYTES));
        }
        self.node.note_log_on_disk(log.live_bytes());
        for chore in chores {
            if let Chore::Remove { name } = &chore {
                self.space.queue_removal(name);
                self.removals.push_back(chore);
            } else if matches!(chore, Chore::Prepare { .. }) {
                if self.frames.lacks_file() {
                    // The disk may have space for only one file, and a frame waits for its own.
                    self.failed_chores.push((now + CHORE_RETRY, chore));
                } else {
                    self.file_maker.enqueue(Job::Chore(chore))?;
                }
            } else {
                self.helper.enqueue(Job::Chore(chore))?;
            }
        }
        self.remove_next()?;
        self.frames.write_waiting()?;
        self.notify_disk_full();
        Ok(())
    }

    /// Reports this thread's CPU time, and probes the disk if the node asks for that.
    fn feed_meters(&mut self) -> Result<(), ServerError> {
        let now = self.clock.now();
        let cpu_micros = usage::thread_micros();
        self.node.note_cpu_time(now, cpu_micros);
        self.network.judge_load(Instant::now(), Duration::from_micros(cpu_micros));
        if self.node.take_disk_probe(now) { self.disk_probe.enqueue(()) } else { Ok(()) }
    }

    /// Reports disk space and memory usage to the node, and sets the log's disk budget.
    fn measure(&mut self, now: Instant) {
        let log = self.frames.log();
        let Some(disk) = self.space.measure(log, now) else { return };
        let free = disk.free_bytes;
        let now = self.clock.now();
        self.node.handle(now, Event::Disk(disk));
        self.node.note_connections(self.network.accepted_sockets(), self.network.accepted_max());
        if let Some(memory) = &self.memory {
            let memory =
                memory.measure(&mut self.node, self.frames.bytes(), self.network.io_buffers());
            self.node.handle(now, Event::Memory(memory));
            self.compaction.on_measurement(&memory, Instant::now());
        }
        let allowance = self.space.allowance(free, self.node.reserved_disk_bytes());
        let log = self.frames.log();
        log.allow_files(allowance);
        if allowance < log.space().needless_bytes {
            log.give_back();
        }
    }

    /// Starts the removal of the next file, one at a time.
    fn remove_next(&mut self) -> Result<(), ServerError> {
        if !self.removing
            && let Some(chore) = self.removals.pop_front()
        {
            self.removing = true;
            self.remover.enqueue(Job::Chore(chore))?;
        }
        Ok(())
    }

    /// Logs damage found at runtime, and reports the damage to the node for repair.
    fn report_damage(&mut self) {
        for damage in self.frames.log().take_damage() {
            log_line(Level::Warning, &damage);
            match damage {
                Damage::Frame { entries, .. } => {
                    for (shard, indexes) in entries {
                        self.network.push_event(Event::Damaged { shard, indexes });
                    }
                }
                Damage::Snapshot { file, .. } => {
                    let (shard, index) = (file.shard, file.meta.index);
                    self.network.push_event(Event::SnapshotDamaged { shard, index });
                }
            }
        }
    }

    /// Notifies the node when the disk becomes full, and when space is free again.
    fn notify_disk_full(&mut self) {
        let is_full = self.frames.is_full();
        if std::mem::replace(&mut self.was_full, is_full) != is_full {
            self.network.push_event(Event::DiskFull { is_full });
        }
    }

    /// Publishes the users for the HTTP port, if they or their lease have changed.
    fn publish_users(&mut self) {
        let (users, (freshness, until)) = (self.node.users(), self.node.users_freshness());
        let is_same = self.published_users.as_ref().is_some_and(|(known, lease)| {
            Arc::ptr_eq(known, &users) && *lease == (freshness, until)
        });
        if self.publishes && !is_same {
            self.published_users = Some((Arc::clone(&users), (freshness, until)));
            let current_until = self.clock.instant(until);
            self.shared.publish_users(PublishedUsers { users, freshness, current_until });
        }
    }

    /// Publishes the status at intervals, and as soon as the node becomes ready: a client that has
    /// been served must not find `/readyz` failing.
    fn publish_if_due(&mut self, now: Instant) {
        let due = self.published.is_none_or(|last| now.duration_since(last) >= PUBLISH_EVERY)
            || (self.is_published_unready && self.node.is_ready(self.clock.now()));
        if !due {
            return;
        }
        self.published = Some(now);
        self.node.note_process(Process { io: self.network.io_activity(), ..usage::process() });
        log::logger().flush();
        if self.publishes {
            self.shared.set_protected(self.node.is_protected());
            let status = self.node.status(self.clock.now());
            self.is_published_unready = !status.ready;
            let report = Report {
                status,
                figures: self.node.figures(),
                sync_times: self.frames.sync_times().clone(),
                certificate_expires_at: None,
            };
            self.shared.page().update(&self.node, &report);
            self.shared.publish(report);
        }
    }

    /// Keeps serving until leadership is transferred, and for at most `timeout` while a shard
    /// needs this node.
    fn transfer_leaderships(&mut self, timeout: Duration) -> Result<(), ServerError> {
        let (began, now) = (Instant::now(), self.clock.now());
        self.node.begin_stop(now);
        self.finish_turn(now)?;
        let mut logged = None;
        while !self.shared.is_stop_forced() {
            let waited = began.elapsed();
            let reason = self.node.stop_blocker().filter(|_| waited < timeout);
            if reason.is_none()
                && (waited >= TRANSFER_TIMEOUT.max(timeout) || !self.node.is_transferring())
            {
                break;
            }
            if let Some(text) = reason.as_ref().filter(|_| reason != logged && waited >= SLEEP_MAX)
            {
                let seconds = timeout.as_secs();
                log_line(
                    Level::Warning,
                    format_args!("delaying shutdown for up to {seconds} s: {text}"),
                );
                logged = reason;
            }
            self.turn()?;
        }
        Ok(())
    }

    /// Stops accepting clients and requests, answers pending requests, and seals the log.
    fn stop(mut self) -> Result<(), ServerError> {
        self.network.stop_listening();
        let began = Instant::now();
        let timeout = Duration::from_millis(self.node.options().request_timeout_ms) + DRAIN_SLACK;
        let has_time = |lane: &Self| {
            let is_served = lane.node.reaches_leaders();
            began.elapsed() < if is_served { timeout } else { LEADERLESS_DRAIN_TIMEOUT }
        };
        let owes = |lane: &Self| {
            lane.is_turn_open
                || lane.network.has_pending_requests()
                || lane.node.has_pending_requests()
        };
        while owes(&self) && has_time(&self) {
            self.turn()?;
        }
        self.frames.finish()
    }
}
