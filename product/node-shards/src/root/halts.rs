//! Halts a replica that can't pass an entry, and resumes it (P13).
//!
//! A replica *drops* its table when an entry panics, or when the table may have the effects of a
//! skipped request. Its core then has a lost state: it goes on voting and acknowledging, and asks
//! the other replicas for a snapshot. Whether the replica may load its snapshot follows only from
//! the crash notes and the skips (`Watch::obstacle`). The node asks them at the replica's start,
//! for each received snapshot, and at each timer.
//!
//! | the obstacle goes when | and the replica |
//! |---|---|
//! | a peer's snapshot includes the entry | loads that snapshot |
//! | an operator retries the entry, or skips its request | loads its own snapshot, and replays its log |
//!
//! A replica whose state hash differs from the leader's stays halted, and its core gets no input.
//! The leader may be the wrong one, so its snapshot is no cure.
//!
//! Invariant: a leader resigns when it drops its table, so no term outlasts the table that it has
//! served from.

use flotilla_node_base::crash_notes::{Halt, HaltCause};
use flotilla_node_base::event::{Notice, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::skips::Skip;
use flotilla_node_io::Io;
use flotilla_raft::{Effect, Index, Input};
use flotilla_shard::ShardId;

use crate::Shards;
use crate::replica::{Failure, Fault, Replica};

impl Shards {
    /// Handles an entry or a trial that has left its table unusable. The core's effects go to
    /// `more`.
    #[cold]
    pub(super) fn on_failure(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        failure: Failure,
        more: &mut Vec<Effect>,
        now: Now,
    ) {
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        let Failure { index, fault } = failure;
        let warning = match fault {
            Fault::Diverged(text) => {
                let halt = Halt { entry: index.0, cause: HaltCause::Diverged(text), request: None };
                self.crash_notes.acquit(shard);
                report_halt(io, replica, halt);
                return self.end_leadership(facts, shard);
            }
            Fault::Panic(message) => {
                replica.watch.on_panic(index, &message);
                format!("entry {index} has panicked ({message})")
            }
            Fault::PanicInTrial(message) => format!("a script's trial has panicked ({message})"),
        };
        let obstacle = replica.obstacle();
        match obstacle {
            Some(halt) => report_halt(io, replica, halt),
            None => io.notice(Notice::Warning(format!(
                "shard {shard}: {warning}; the replica loads its data again"
            ))),
        }
        self.drop_table(facts, io, shard, more, now);
    }

    /// Halts a replica that must not go on from the snapshot that it is about to load. Returns
    /// whether the replica is halted.
    pub(super) fn halt_at_obstacle(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        more: &mut Vec<Effect>,
        now: Now,
    ) -> bool {
        let Some(replica) = self.replicas.get_mut(shard) else { return false };
        let Some(halt) = replica.obstacle() else {
            report_resumption(io, replica);
            return false;
        };
        report_halt(io, replica, halt);
        self.drop_table(facts, io, shard, more, now);
        true
    }

    /// Lets each replica without a table and without an obstacle load its own snapshot.
    pub fn resume_halted(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        let halted = self.replicas.values().filter(|it| it.is_halted() && !it.has_diverged());
        for shard in halted.map(|replica| replica.shard).collect::<Vec<_>>() {
            let Some(replica) = self.replicas.get_mut(shard) else { continue };
            if let Some(halt) = replica.obstacle() {
                report_halt(io, replica, halt);
            // A snapshot of the dropped table may be about to replace the present one.
            } else if !self.snapshots.creator.is_finishing(shard) {
                report_resumption(io, replica);
                replica.reload(facts);
                self.step(facts, io, shard, Input::StateFound, now);
                self.loading.load_next(facts, io, &mut self.replicas);
            }
        }
    }

    /// Lets a halted replica try its fatal entry again, or explains why not.
    pub fn retry(&mut self, shard: ShardId) -> Result<(), String> {
        let halt = self.replicas.get(shard).and_then(|replica| replica.halt.as_ref());
        if !halt.is_some_and(Halt::is_of_entry) {
            return Err(format!("no entry has halted this node's replica of shard {shard}"));
        }
        self.crash_notes.acquit(shard);
        Ok(())
    }

    /// The skips that the replicas follow.
    pub fn skips(&self) -> &[Skip] {
        &self.skips
    }

    /// The index of the newest snapshot of a shard that this disk has, or will have in a moment.
    pub fn newest_snapshot(&self, shard: ShardId) -> Index {
        let own = self.replicas.get(shard).map(|replica| replica.snapshot.index);
        let durable = own.unwrap_or_else(|| self.dormant.snapshot_index(shard));
        durable.max(self.snapshots.finishing_index(shard).unwrap_or_default())
    }

    /// Makes the shard's replica follow a skip from now on.
    pub fn add_skip(&mut self, facts: &Facts, io: &mut Io, skip: Skip, now: Now) {
        self.skips.push(skip);
        let shard = skip.request.shard;
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        replica.watch.add_skip(skip);
        if replica.has_diverged() {
            return;
        }
        // The sender may not have known of the skip.
        self.snapshots.receiver.abort_unless_finishing(io, shard);
        let mut effects = Vec::new();
        // A job may be applying the next entry.
        if replica.applied.next().0 >= skip.request.entry {
            self.drop_table(facts, io, shard, &mut effects, now);
        } else {
            // The state hashes of a new term are compared again.
            replica.raft.resign(now.time, &mut effects);
        }
        self.execute_effects(facts, io, shard, effects, now);
    }

    /// Notes how far the replicas have come, for the word that a later skip needs of them.
    pub fn note_applied(&self) {
        for replica in self.replicas.values().filter(|replica| replica.has_table()) {
            self.crash_notes.end(replica.shard, replica.applied.0);
            self.crash_notes.store(replica.shard);
        }
    }

    /// Frees a replica's table, and tells its core, whose effects go to `more`.
    fn drop_table(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shard: ShardId,
        more: &mut Vec<Effect>,
        now: Now,
    ) {
        self.end_leadership(facts, shard);
        self.snapshots.abort_own(io, shard);
        let Some(replica) = self.replicas.get_mut(shard) else { return };
        replica.drop_table();
        replica.raft.resign(now.time, more);
        replica.step(io, Input::StateLost, more, now.time);
        // The replay will need the entries that were lost after they had been applied.
        let indexes = replica.lost_entries().to_vec();
        replica.step(io, Input::Damaged { indexes }, more, now.time);
        replica.tune(facts, io);
        self.loading.load_next(facts, io, &mut self.replicas);
    }

    /// Rejects the requests that wait at a leader without a table.
    fn end_leadership(&mut self, facts: &Facts, shard: ShardId) {
        if let Some(lead) = self.replicas.get_mut(shard).and_then(|replica| replica.lead.take()) {
            lead.give_up(shard, &mut self.replies);
        }
        self.leaders.forget(shard, facts.me);
    }
}

/// Records why a replica is halted, and tells the operator unless that is known.
fn report_halt(io: &mut Io, replica: &mut Replica, halt: Halt) {
    if replica.halt.as_ref() == Some(&halt) {
        return;
    }
    let text = halt.text_with_keys();
    let waits = "the replica waits for a peer's snapshot";
    let if_all = "If all replicas have halted, run `flotilla retry`";
    let reason = match (&halt.cause, replica.watch.request_of(&halt)) {
        (HaltCause::Diverged(_), _) => format!("{text}; the other replicas keep running"),
        (HaltCause::Outdated, _) => format!("{text}; {waits}"),
        (_, Some(id)) => format!("{text} (request {id}); {waits}. {if_all} or `flotilla skip`"),
        (_, None) => format!("{text}; {waits}. {if_all}"),
    };
    io.notice(Notice::Halted { shard: replica.shard, index: Index(halt.entry), reason });
    replica.halt = Some(halt);
}

/// Records that a replica goes on, and tells the operator if it was halted.
fn report_resumption(io: &mut Io, replica: &mut Replica) {
    if replica.halt.take().is_some() {
        let shard = replica.shard;
        let index = replica.snapshot.index;
        io.notice(Notice::Info(format!(
            "shard {shard}: the halted replica resumes from its snapshot at index {index}"
        )));
    }
}
