//! The event loop of a node, its lane: polls the sockets, passes their events to the node, and
//! executes the node's outputs.
//!
//! A turn handles peer sockets, new connections, client sockets, the timer, and then the node's
//! outputs. Messages to other nodes are sent **before** the turn's frame is written, since the node
//! itself holds back messages that depend on the frame. Clients get their replies while another
//! thread writes the frame, or before the lane does. Nothing else runs on this thread.
//!
//! | file | job |
//! |---|---|
//! | [`parts`] | builds a lane from the components that `start.rs` has made |
//! | [`outputs`] | executes one output of the node |
//! | [`timer`] | decides when the node's timers fire |
//! | [`files`] | the threads for snapshots, segment files and reads of the log |
//! | [`job_threads`] | the threads for the node's heavy work |
//! | [`housekeeping`] | the measurements and the log's chores, between turns |
//! | [`publisher`] | the status and the users for the HTTP port |
//! | [`shutdown`] | the last turns: the final dump, transfers of leadership, the pending replies |

mod files;
mod housekeeping;
mod job_threads;
mod outputs;
mod parts;
mod publisher;
mod shutdown;
mod timer;

use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_node::{Event, Node, Now, Output};
use flotilla_raft::Time;

use crate::allocator::release_empty_pages;
use crate::backup::LaneEnd;
use crate::clock::Clock;
use crate::config::ServerError;
use crate::credentials::Credentials;
use crate::defragmentation::Defragmentation;
use crate::dump::DumpWriter;
use crate::file_tasks::FileTasks;
use crate::frames::Frames;
use crate::lane::files::Files;
use crate::lane::job_threads::JobThreads;
use crate::lane::publisher::Publisher;
use crate::lane::timer::Timer;
use crate::memory::Memory;
use crate::network::Network;
use crate::opening::Opening;
use crate::shared_state::SharedState;
use crate::text_log::{Level, TextLog, log_line};
use crate::tls_switch::TlsSwitch;
use crate::worker::Worker;

pub(crate) use parts::Parts;

/// The lane runs a turn at least this often, so that the watchdog can detect a stuck lane.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// A lane that has slept this long in one poll is idle, and may release its unused memory.
const IDLE_SLEEP: Duration = Duration::from_millis(10);
/// The least interval between two releases of unused memory.
const RELEASE_EVERY: Duration = Duration::from_secs(1);
/// The time for which a turn handles the events that its own writes cause, before the lane polls
/// again. Commands that run one by one cause such events for as long as their pipeline lasts.
const FOLLOW_UP_MICROS: u64 = 1_000;

/// The event loop of one node, with everything that the loop drives.
#[derive(Debug)]
pub(crate) struct Lane {
    node: Node,
    clock: Clock,
    network: Network,
    /// The log.
    frames: Frames,
    files: Files,
    jobs: JobThreads,
    /// The thread that syncs a block while the log is idle.
    disk_probe: Worker<(), ()>,
    backups: LaneEnd,
    shared: Arc<SharedState>,
    text_log: TextLog,
    /// The buffer for the node's outputs; empty between turns.
    outputs: Vec<Output>,
    publisher: Publisher,
    timer: Timer,
    /// The time of the last housekeeping.
    housekept_at: Instant,
    /// Whether the node was notified that the disk is full.
    was_full: bool,
    memory: Option<Memory>,
    /// Whether the node has handled events since it last ended a turn. A stopping lane must then
    /// run another turn, which may have replies.
    is_turn_open: bool,
    /// The earliest time of the next release of unused memory.
    release_at: Instant,
    defragmentation: Defragmentation,
    file_tasks: Option<FileTasks>,
    credentials: Credentials,
    dump_writer: DumpWriter,
    opening: Option<Opening>,
    tls_switch: Option<TlsSwitch>,
}

/// The end of a lane's wait.
struct Wakeup {
    /// The poll has found all messages that had arrived by about this time.
    polled_at: Time,
    awake_at: Time,
}

impl Lane {
    /// Runs until a stop is requested, then seals the log.
    pub(crate) fn run(mut self, stop_wait: Duration) -> Result<(), ServerError> {
        // Measure first, so that the first message to other nodes names this node's file system.
        self.measure(Instant::now(), false);
        self.credentials.offer_if_due(&mut self.node, Instant::now());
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
        let is_saved = self.save_for_signal()?;
        self.transfer_leaderships(stop_wait)?;
        self.stop()?;
        if !is_saved {
            return Err(ServerError::Node(shutdown::NOT_SAVED.to_owned()));
        }
        Ok(())
    }

    /// Waits for work, hands all events to the node, and executes its outputs.
    fn turn(&mut self) -> Result<(), ServerError> {
        // A timer fires only if it was due before the poll: after a long pause, the lane first
        // reads the messages that may make the timer obsolete.
        let Wakeup { polled_at, awake_at } = self.wait()?;
        self.shared.count_turn();
        let now = self.clock.now();
        self.collect_file_results(now)?;
        self.jobs.collect(&mut self.node, now)?;
        let node = &mut self.node;
        self.network.deliver(&mut |event| node.handle(now, event));
        self.timer.fire_if_due(&mut self.node, &self.network, polled_at, now);
        // The turn ends at a fresh reading of the clock. The process may have been paused since
        // `now`, and a lease that has ended meanwhile must not answer the requests just read.
        self.finish_turn(self.clock.now())?;
        self.note_turn(awake_at, now);
        Ok(())
    }

    /// Records the turn's duration, and warns if other nodes may have taken this node for dead.
    fn note_turn(&mut self, awake_at: Time, now: Now) {
        let micros = self.clock.time().since(awake_at);
        self.node.note_turn(Now { time: awake_at, ..now }, micros);
        if self.timer.is_long(micros) {
            let millis = micros / 1_000;
            log_line(
                Level::Warning,
                format_args!(
                    "the event loop was blocked for {millis} ms; this may cause elections"
                ),
            );
        }
    }

    /// Polls the sockets, sleeping if there is no work, and then does background work.
    fn wait(&mut self) -> Result<Wakeup, ServerError> {
        let asleep_from = Instant::now();
        if let Some((name, bytes)) = self.frames.next_file(asleep_from) {
            self.files.create_segment(name, bytes)?;
        }
        let before = self.clock.time();
        let busy = self.network.is_ready() || self.timer.is_due(before);
        let timeout = if busy {
            Duration::ZERO
        } else {
            self.deadline(asleep_from, before).saturating_duration_since(asleep_from)
        };
        self.poll(timeout)?;
        let awake_at = self.clock.time();
        let polled_at = if self.timer.has_just_come(before, awake_at) { awake_at } else { before };
        let now = Instant::now();
        let slept = now - asleep_from;
        self.network.check_links(now);
        self.keep_house(now, slept >= IDLE_SLEEP)?;
        self.publisher.publish_status_if_due(&mut self.node, &self.network, &self.frames, now);
        self.defragmentation.advance(&mut self.node, now);
        if is_release_due(self.release_at, slept, now) {
            self.release_at = now + RELEASE_EVERY;
            release_empty_pages();
        }
        // An idle lane writes an empty frame, which records that the last one is durable. Recovery
        // can then tell later damage from a torn write.
        let idle = !self.network.is_ready() && !self.timer.is_due(polled_at);
        if idle && self.frames.seal_due().is_some_and(|due| due <= now) {
            self.frames.seal()?;
        }
        Ok(Wakeup { polled_at, awake_at })
    }

    /// Sleeps until a socket is ready, a thread has woken the lane, or `timeout` has passed.
    fn poll(&mut self, timeout: Duration) -> Result<(), ServerError> {
        self.network.poll(timeout).map_err(ServerError::system("can't poll the sockets"))
    }

    /// Returns the next time at which work is due even if no socket is ready.
    fn deadline(&self, now: Instant, time: Time) -> Instant {
        let mut until = now + SLEEP_MAX;
        let due = self.timer.due();
        if due != Time::NEVER {
            let wait = Duration::from_micros(due.since(time));
            until = until.min(now + wait.min(SLEEP_MAX));
        }
        until
            .min(self.frames.seal_due().unwrap_or(until))
            .min(self.network.deadline().unwrap_or(until))
            .min(self.defragmentation.deadline().unwrap_or(until))
    }

    /// Ends the turn and executes the node's outputs, until no more events follow or the sockets
    /// are due. The most urgent work comes first: packets to nodes, then the log, then replies to
    /// clients. This order needs no wait for the disk: the node holds back each output that depends
    /// on a frame until `Event::Written`.
    fn finish_turn(&mut self, mut now: Now) -> Result<(), ServerError> {
        let mut follows_up_since = None;
        loop {
            let mut outputs = std::mem::take(&mut self.outputs);
            let write = self.node.end_turn(now, &mut outputs);
            self.publisher.publish_users(&self.node);
            // The buffer is kept for the next turn, also after an error.
            let carried_out = outputs.drain(..).try_for_each(|output| self.execute(output));
            self.outputs = outputs;
            carried_out?;
            while let Some(job) = self.node.take_job() {
                self.jobs.enqueue(job)?;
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
            // The lane may have waited for the disk.
            if write.is_some() {
                now = self.clock.now();
            }
            let node = &mut self.node;
            // The outputs may have caused events, such as a closed connection or a finished write.
            let mut more = self.network.deliver_pending(&mut |event| node.handle(now, event));
            more |= self.notify_written(now);
            self.is_turn_open = more;
            if !more {
                self.timer.set(self.node.deadline());
                return Ok(());
            }
            now = self.clock.now();
            let since = *follows_up_since.get_or_insert(now.time);
            if is_poll_due(since, now.time) {
                // The next turn comes at once, after a poll that does not sleep.
                self.timer.set(Time(0));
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

    /// Passes the results of the helper threads and the writer thread to the node.
    fn collect_file_results(&mut self, now: Now) -> Result<(), ServerError> {
        self.frames.collect()?;
        if self.disk_probe.take()?.is_some() {
            self.node.finish_disk_probe(now);
        }
        self.dump_writer.poll(&mut self.node, &mut self.network)?;
        if let Some(tasks) = &self.file_tasks {
            tasks.collect(&mut self.node)?;
        }
        self.notify_written(now);
        while let Some(event) = self.files.next_event(&mut self.frames)? {
            self.node.handle(now, event);
        }
        self.backups.serve(&mut self.node, self.frames.log(), now);
        self.files.remove_next()
    }
}

/// Whether a turn must stop handling the events that its own writes cause, and poll the sockets.
fn is_poll_due(follows_up_since: Time, now: Time) -> bool {
    now.since(follows_up_since) > FOLLOW_UP_MICROS
}

/// Whether a lane releases its unused memory after a poll in which it has `slept` this long.
fn is_release_due(release_at: Instant, slept: Duration, now: Instant) -> bool {
    now >= release_at && slept >= IDLE_SLEEP
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn poll_is_due_at_any_time_after_a_millisecond_of_follow_ups() {
        let since = Time(5_000_000);
        let is_due = |micros: u64| is_poll_due(since, Time(since.0 + micros));
        assert_eq!([0, 999, 1_000].map(is_due), [false; 3]);
        assert_eq!([1_001, 1_700, 60_000_000].map(is_due), [true; 3]);
    }

    #[test]
    fn only_an_idle_lane_releases_memory_and_not_before_its_time() {
        let early = Instant::now();
        let due = early + RELEASE_EVERY;
        let late = due + RELEASE_EVERY;
        let releases = |slept| [early, due, late].map(|now| is_release_due(due, slept, now));
        assert_eq!(releases(IDLE_SLEEP / 2), [false; 3]);
        assert_eq!(releases(IDLE_SLEEP), [false, true, true]);
        assert_eq!(releases(SLEEP_MAX), [false, true, true]);
    }
}
