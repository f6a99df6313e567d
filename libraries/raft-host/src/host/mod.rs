//! All decisions of a replica, as a pure state machine around the Raft core.
//!
//! A driver runs *turns*, the iterations of its event loop: [`Host::begin_turn`], any number of
//! requests and events, and [`Host::end_turn`], whose [`Output`]s it carries out. The host reads no
//! clock, and uses a disk or the state machine only in its recovery and in [`Job`]s. So the tests
//! run it under seeded faults.
//!
//! | part | keeps |
//! |---|---|
//! | [`proposals`], [`reads`], [`changes`] | the requests of this replica's callers |
//! | [`leading`] | the requests of all replicas, at the leader |
//! | [`journal`] | the log, and the writes that wait for it |
//! | [`applier`], [`state`], [`ledger`] | the replicated state, and the work that waits for it |
//! | [`versions`], [`digests`] | the checks that all replicas apply alike |
//! | [`compaction`], [`transfers`] | the snapshots |
//! | [`identity`], [`peers`] | the ids of the members, and the links to them |
//!
//! The *core* is [`Raft`]. The *callers* are this replica's own program. Their commands of one turn
//! form a *batch*, which becomes one entry.
//!
//! Invariants:
//! - Each request gets exactly one reply, at the latest when the host stops serving.
//! - The core hears of a write only once it is durable. The core holds back the messages that
//!   depend on a write, so packets need not wait for the turn's frame.
//! - After a failed write, the host sends and writes nothing more.

mod any_machine;
mod applier;
mod applying;
mod batch;
mod catch_up;
mod changes;
mod compaction;
mod control;
mod digests;
mod identity;
mod intake;
mod jobs;
mod journal;
mod leading;
mod ledger;
mod network;
mod packet;
mod peers;
mod proposals;
mod reads;
mod records;
mod recovery;
mod report;
mod resume;
mod sessions;
mod settings;
mod snapshot_file;
mod snapshots;
mod state;
mod transfers;
mod versions;

pub(crate) use any_machine::AnyMachine;
use applier::Applier;
pub(crate) use changes::Change;
use changes::Changes;
use compaction::Compaction;
use digests::Digests;
use flotilla_raft::{Effect, Index, Input, Note, Raft, ReplicaId, RequestId, SplitMix64, Time};
use flotilla_storage::{Chore, FrameWrite};
use identity::Identity;
pub(crate) use intake::{BUNDLE_BYTES_MAX, Bundle, Intake};
pub(crate) use jobs::{Done, Job};
pub(crate) use journal::FrameOutcome;
use journal::{GROUP, Journal};
use leading::Leading;
pub(crate) use ledger::Application;
use packet::Packet;
pub(crate) use packet::packet_length;
use peers::Peers;
pub(crate) use peers::{LinkId, NO_ANSWER_YET};
use proposals::Proposals;
use reads::Reads;
pub(crate) use reads::{Freshness, Query, View};
pub(crate) use recovery::{force_recovery, inspect};
use settings::Settings;
use tokio::sync::oneshot;
use transfers::Transfers;

use crate::{COMMAND_BYTES_MAX, Cause, Counters, Error, Failure, Status, Ticket};

/// A stopping replica waits at most this many election timeouts for other members.
const STOP_TIMEOUTS: u64 = 4;
const SECOND_MICROS: u64 = 1_000_000;

/// The way back to a caller, who may have stopped waiting.
pub(crate) type Reply<T> = oneshot::Sender<Result<T, Error>>;

/// A call of this replica's own program.
pub(crate) enum Request<M> {
    Propose {
        ticket: Option<Ticket>,
        command: Vec<u8>,
        reply: Reply<Vec<u8>>,
    },
    /// Several short proposals without a ticket.
    ProposeAll(Bundle),
    Read {
        freshness: Freshness,
        query: Query<M>,
    },
    Change {
        change: Change,
        reply: Reply<()>,
    },
    Status(oneshot::Sender<Status>),
    /// Begins a graceful stop.
    Stop,
}

/// A result of the driver's sockets and threads.
pub(crate) enum Event<M> {
    /// A link has begun; with an address if it answers an [`Output::Dial`].
    Connected {
        link: LinkId,
        dialed: Option<String>,
    },
    DialFailed {
        address: String,
        reason: String,
    },
    Packet {
        link: LinkId,
        body: Vec<u8>,
    },
    /// A part of a packet has arrived. A link reports this at most once in a heartbeat interval.
    Arriving(LinkId),
    Disconnected {
        link: LinkId,
        reason: String,
    },
    /// The result of an [`Output::Write`].
    Written(FrameWrite, FrameOutcome),
    /// The result of an [`Output::Run`].
    Done(Done<M>),
}

/// Work for the driver.
pub(crate) enum Output<M> {
    /// Open a link to this address.
    Dial(String),
    /// Send these whole packets.
    Send(LinkId, Vec<u8>),
    Close(LinkId),
    /// Make this frame durable.
    Write(FrameWrite),
    /// Run this job off the replica's task.
    Run(Job<M>),
}

/// One replica.
pub(crate) struct Host<M> {
    settings: Settings,
    random: SplitMix64,
    now: Time,
    phase: Phase,
    /// Whether the machine is still restoring the snapshot that the start has found.
    is_starting: bool,
    timers: Timers,
    /// A random number that identifies this *run*: the time from one start to the stop.
    run: u64,
    /// The last frame of the log that this start has found. A peer that has heard of a later frame
    /// from an earlier run proves that the directory is an old copy.
    recovered_frame: u64,
    /// The id of the last request to the core.
    last_id: u64,
    /// The highest commit index that a leader has sent, which this replica's log may not reach.
    heard_commit: Index,
    /// The highest index at which, by a peer's word, this replica is no member; 0 if none.
    removed_at: Index,
    counters: Counters,
    /// Whether the watches are due for a new status.
    is_report_due: bool,
    identity: Identity,
    raft: Raft,
    /// A buffer for the core's effects; empty between two steps.
    effects: Vec<Effect>,
    journal: Journal,
    peers: Peers,
    applier: Applier<M>,
    digests: Digests,
    compaction: Compaction,
    transfers: Transfers,
    proposals: Proposals,
    reads: Reads<M>,
    changes: Changes,
    leading: Leading,
    outputs: Vec<Output<M>>,
}

/// The stages of a replica's run, in their order.
enum Phase {
    Running,
    /// The replica finishes its requests and gives up its leadership, until this time at most.
    Draining(Time),
    /// The replica only finishes its writes, and then stops with this result.
    Closing(Result<(), Failure>),
    Stopped(Result<(), Failure>),
}

/// The next times of the periodic work.
#[derive(Default)]
struct Timers {
    /// Every heartbeat interval: timeouts, retries and dials.
    tick: Time,
    /// Every election timeout: pings, and the check for silent links.
    ping: Time,
    /// Every second: retries after a full disk, and the search for damage.
    second: Time,
}

impl<M: Send + 'static> Host<M> {
    /// Sets the time, which must not go back.
    pub(crate) fn begin_turn(&mut self, now: Time) {
        self.now = now;
    }

    /// Queues a caller's request for the end of the turn. A replica that is stopping refuses new
    /// work.
    pub(crate) fn on_request(&mut self, request: Request<M>) {
        let is_running = matches!(self.phase, Phase::Running);
        self.counters.reads += u64::from(matches!(request, Request::Read { .. }));
        match request {
            Request::Propose { ticket, command, reply } => {
                self.counters.proposals += 1;
                match self.check_proposal(ticket, &command) {
                    Ok(()) => self.proposals.add(ticket, &command, reply, self.now),
                    Err(cause) => _ = reply.send(Err(Error::NotApplied(cause))),
                }
            }
            Request::ProposeAll(mut bundle) => {
                let commands = bundle.close();
                self.counters.proposals += bundle.count() as u64;
                // A whole bundle is shorter than the longest command.
                match self.check_proposal(None, &commands) {
                    Ok(()) => self.proposals.add_all(bundle, &commands, self.now),
                    Err(cause) => bundle.answer(Err(Error::NotApplied(cause))),
                }
            }
            Request::Read { freshness: Freshness::Linearizable, query } if self.is_removed() => {
                query(Err(Cause::NotMember));
            }
            Request::Read { freshness, query } if is_running => {
                self.reads.add(freshness, query, self.now);
            }
            Request::Change { change, reply } if is_running => {
                let deadline = self.now + self.settings.request_micros;
                self.changes.add(self.random.draw(), change, reply, deadline);
            }
            Request::Stop if is_running => {
                self.enter(Phase::Draining(
                    self.now + STOP_TIMEOUTS * self.settings.election_micros,
                ));
            }
            Request::Status(reply) => _ = reply.send(self.status()),
            Request::Read { query, .. } => query(Err(Cause::Stopped)),
            Request::Change { reply, .. } => _ = reply.send(Err(Error::NotApplied(Cause::Stopped))),
            Request::Stop => {}
        }
    }

    /// Handles a result of the driver. A replica that has stopped serving takes only the results of
    /// its writes.
    pub(crate) fn on_event(&mut self, event: Event<M>) {
        match event {
            Event::Written(frame, outcome) => self.on_written(frame, outcome),
            _ if !self.is_serving() => {}
            Event::Connected { link, dialed } => self.on_connected(link, dialed),
            Event::DialFailed { address, reason } => {
                self.peers.on_dial_failed(
                    address,
                    reason,
                    self.now,
                    self.settings.heartbeat_micros,
                );
            }
            Event::Packet { link, body } => self.on_packet(link, body),
            Event::Arriving(link) => self.on_arriving(link),
            Event::Disconnected { link, reason } => self.on_disconnected(link, reason),
            Event::Done(done) => self.on_done(done),
        }
    }

    /// Does the work that this turn's events or the time have made due, and returns the outputs.
    pub(crate) fn end_turn(&mut self) -> impl Iterator<Item = Output<M>> {
        if self.is_serving() {
            // Each step may create work for a later one: requests may commit entries or release
            // reads, and all steps may add packets.
            self.run_timers();
            self.raise_versions();
            self.send_requests();
            self.start_task();
            self.poll_senders();
            self.drain();
            self.signal_commits();
            for signal in self.raft.take_signals() {
                self.peers.send_to(signal.to, &Packet::Signal(signal));
            }
            self.peers.flush(&mut self.outputs);
        }
        if !matches!(self.phase, Phase::Stopped(_)) {
            self.journal.flush(self.now, !self.is_serving(), &mut self.outputs);
        }
        if let Phase::Closing(outcome) = &self.phase
            && self.journal.is_idle()
        {
            self.enter(Phase::Stopped(outcome.clone()));
        }
        self.outputs.drain(..)
    }

    /// Stops at once, without another write or message.
    pub(crate) fn fail(&mut self, failure: Failure) {
        self.outputs.clear();
        self.enter(Phase::Stopped(Err(failure)));
    }

    /// The time of the next turn, if no event comes earlier.
    pub(crate) fn deadline(&self) -> Time {
        if !self.is_serving() {
            // Only the result of a write is awaited, and that event starts a turn by itself.
            return self.now + SECOND_MICROS;
        }
        let work = self.journal.deadline().min(self.applier.deadline(self.now));
        self.timers.tick.min(self.raft.deadline()).min(work)
    }

    /// Whether the machine has got the directory's snapshot, or can't get it for now.
    pub(crate) fn has_started(&self) -> bool {
        !self.is_starting
    }

    /// The result of the run, once the host has stopped.
    pub(crate) fn outcome(&self) -> Option<Result<(), Failure>> {
        match &self.phase {
            Phase::Stopped(outcome) => Some(outcome.clone()),
            _ => None,
        }
    }

    /// Returns the cause for which a proposal is refused before it can reach any log.
    fn check_proposal(&self, ticket: Option<Ticket>, command: &[u8]) -> Result<(), Cause> {
        if !matches!(self.phase, Phase::Running) {
            return Err(Cause::Stopped);
        }
        if self.is_removed() {
            return Err(Cause::NotMember);
        }
        if command.len() > COMMAND_BYTES_MAX {
            return Err(Cause::TooLarge { bytes: command.len() });
        }
        // The index in a ticket means nothing in another group's log.
        match (ticket, &self.identity.group) {
            (Some(_), None) => Err(Cause::NotMember),
            (Some(ticket), Some(group)) if ticket.group != group.id => {
                Err(Cause::Invalid("the ticket is from another group".to_owned()))
            }
            _ => Ok(()),
        }
    }

    fn on_written(&mut self, frame: FrameWrite, outcome: FrameOutcome) {
        self.compaction.on_frame(frame.data.len());
        if matches!(outcome, FrameOutcome::Durable) {
            self.counters.log_writes += 1;
            self.counters.log_written_bytes += frame.data.len() as u64;
        }
        match self.journal.on_written(frame, outcome, self.now) {
            Ok(Some(write)) if self.is_serving() => self.step(Input::Written(write)),
            Ok(_) => {}
            Err(error) => self.fail(Failure::of_disk(error)),
        }
    }

    fn on_done(&mut self, done: Done<M>) {
        match done {
            Done::Chore(Chore::Read(load), _) => {
                let from = load.from;
                if let Some(entries) = self.journal.log.finish_read(load) {
                    self.step(Input::Loaded { from, entries });
                }
            }
            Done::Chore(chore, result) => {
                if let Err(error) = self.journal.on_chore(chore, result) {
                    self.fail(Failure::of_disk(error));
                }
            }
            Done::Save(result) => self.on_saved(result),
            Done::Machine(state, outcome) => self.on_task_done(state, outcome),
            Done::Outline { file, result } => self.on_outline(&file, result),
            Done::Read { to, file, number, bytes } => self.on_chunk_read(to, &file, number, bytes),
            Done::Store(chunk, result) => self.on_chunk_stored(&chunk, result),
            Done::Install(result) => self.on_installed(result),
            Done::Discard => {}
        }
    }

    /// Steps the core, and carries out its effects.
    fn step(&mut self, input: Input) {
        let term = self.raft.term();
        self.raft.step(self.now, input, &mut self.effects);
        if self.raft.term() > term && self.raft.status().voted_for == Some(self.raft.id()) {
            self.counters.elections += 1;
        }
        self.run_effects();
    }

    /// Passes each effect of the core to its part. None of these steps the core.
    fn run_effects(&mut self) {
        let mut effects = std::mem::take(&mut self.effects);
        for effect in effects.drain(..) {
            match effect {
                Effect::Write(write) => self.journal.write(write),
                Effect::Repair { entries } => self.journal.log.repair(GROUP, entries),
                Effect::Send(message) => self.peers.send_to(message.to, &Packet::Message(message)),
                Effect::Apply { entries } => self.applier.on_committed(entries),
                Effect::Restore(meta) => self.restore(&meta),
                Effect::SendSnapshot { to, at_least, term } => {
                    self.send_snapshot(to, at_least, term);
                }
                // No configuration of this host has leases, so every read index is a quorum's.
                Effect::ReadReady { id, index, .. } => self.reads.on_ready(id.0, index),
                Effect::Completed { id } => self.on_core_answer(id, Ok(())),
                Effect::Refuse { id, reason } => {
                    // Reads and changes draw their ids from one counter, so at most one of them
                    // knows this id.
                    self.reads.on_refused(id.0);
                    self.on_core_answer(id, Err(reason));
                }
                Effect::Note(note) => self.on_note(note),
                // A batch is recognized by its id, at whichever index it commits.
                Effect::Proposed { .. } => {}
                Effect::Load { from, bytes } => {
                    let read = self.journal.log.read_entries(GROUP, from, bytes as u64);
                    self.outputs.push(Output::Run(Job::Chore(read)));
                }
            }
        }
        self.effects = effects;
    }

    fn on_note(&mut self, note: Note) {
        let address = &self.identity.address;
        match note {
            Note::LeaderChanged { leader, .. } => {
                self.counters.leader_changes += u64::from(leader.is_some());
                self.is_report_due = true;
                self.repeat_requests();
                self.reads.on_leader_changed();
            }
            Note::SteppedDown { .. } => self.on_stepped_down(),
            // A `LeaderChanged` comes with it.
            Note::BecameLeader { .. } => {}
            Note::Stalled { what } => log::warn!("{address}: stepping down, stalled by {what:?}"),
        }
    }

    /// Sends all waiting batches and changes again, after the leader or the link to it has changed.
    /// Both are safe to repeat.
    fn repeat_requests(&mut self) {
        self.proposals.repeat_all();
        self.changes.repeat_all();
    }

    fn run_timers(&mut self) {
        if self.now >= self.raft.deadline() {
            self.excuse_slow_machine();
            self.step(Input::Wake);
        }
        if self.now < self.timers.tick {
            return;
        }
        // The core's heartbeats fall on the same instants, so one wake-up serves both.
        let period = self.settings.heartbeat_micros;
        self.timers.tick = Time(self.now.0 - self.now.0 % period + period);
        self.is_report_due = true;
        // Requests that expire in this tick fail with this cause.
        let obstacle = self.obstacle();
        self.proposals.on_tick(self.now, &obstacle);
        self.reads.expire(self.now, &obstacle);
        self.changes.on_tick(self.now, &obstacle);
        self.advance_change();
        self.tune_replication();
        self.repair_damage();
        self.make_entry_for_snapshot();
        self.ask_for_digests();
        self.dial();
        if self.now >= self.timers.ping {
            self.timers.ping = self.now + self.settings.election_micros;
            self.check_links();
            self.check_catch_up();
        }
        if self.now >= self.timers.second {
            self.timers.second = self.now + SECOND_MICROS;
            self.journal.on_second(&mut self.outputs);
            self.relieve_full_disk();
        }
    }

    /// Frees the log's segments by a snapshot, and lets a voter with room lead.
    fn relieve_full_disk(&mut self) {
        if self.is_disk_full() {
            log::warn!("{}: the disk is full", self.identity.address);
            self.compaction.want();
            self.try_transfer_leadership();
        }
    }

    /// Passes the callers' due requests to the leader, which may be this replica.
    fn send_requests(&mut self) {
        self.reads.close_round(self.now);
        let Some(leader) = self.reachable_leader() else { return };
        let is_leader = leader == self.raft.id();
        // Each round of reads asks the core for a read index, under the id that `next_id` returns
        // next. A refused round would ask again. But the core refuses within the step only if it
        // knows no leader, so this loop ends.
        while self.reads.ask(self.last_id + 1) {
            let id = RequestId(self.next_id());
            self.step(Input::Read { id });
        }
        // A new batch names this index as lying before all its copies. The table of sessions
        // refuses a batch if it may have forgotten a later copy, so a higher index is better.
        let committed = self.heard_commit.max(self.raft.commit_index());
        // With an exhausted disk, this replica takes no commands into its log or its machine, and
        // so would not learn the outcome of its batches.
        while !self.journal.is_exhausted()
            && !self.applier.is_full()
            && let Some((attempt, batch)) = self.proposals.next_attempt(committed)
        {
            if !is_leader {
                self.peers.send_to(leader, &Packet::Propose { attempt, batch });
            } else if let Err(cause) = self.append(batch) {
                self.proposals.on_refused(attempt, cause);
            }
        }
        while let Some((id, change)) = self.changes.next_attempt(self.now) {
            self.send_change(leader, id, change);
        }
    }

    /// Takes the next step of a graceful stop: finishes the callers' requests, then transfers the
    /// leadership, and then closes. A follower has no leadership to transfer.
    fn drain(&mut self) {
        let Phase::Draining(deadline) = self.phase else { return };
        if self.now < deadline {
            let has_requests = !self.proposals.is_empty() || !self.reads.is_empty();
            if has_requests {
                return;
            }
            // A change may take a minute, and must leave the last election timeout to the transfer.
            if !self.changes.is_empty() && self.now + self.settings.election_micros < deadline {
                return;
            }
            // A leader with a possible successor asks again in each turn, until it has stepped
            // down.
            if self.try_transfer_leadership() {
                return;
            }
        }
        self.enter(Phase::Closing(Ok(())));
    }

    /// Moves to a later phase. Once the replica stops serving, fails all waiting requests.
    fn enter(&mut self, phase: Phase) {
        // The first failure is the cause of all later ones.
        if matches!(self.phase, Phase::Stopped(_)) {
            return;
        }
        self.phase = phase;
        if !self.is_serving() {
            // Every deadline is before `Time::NEVER`, so all reads and changes expire.
            self.proposals.fail_all(&Cause::Stopped);
            self.reads.close_round(self.now);
            self.reads.expire(Time::NEVER, &Cause::Stopped);
            self.changes.on_tick(Time::NEVER, &Cause::Stopped);
        }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Whether the replica still handles packets, timers and the requests that it has.
    fn is_serving(&self) -> bool {
        matches!(self.phase, Phase::Running | Phase::Draining(_))
    }

    /// The leader, if it is this replica or has a link.
    fn reachable_leader(&self) -> Option<ReplicaId> {
        self.raft.leader().filter(|&id| id == self.raft.id() || self.peers.route(id).is_some())
    }
}
