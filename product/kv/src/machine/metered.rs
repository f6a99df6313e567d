//! Runs command groups without scripts under the [meter](crate::execute::meter), and lets requests
//! wait for memory (P41).
//!
//! | the group | stays within its limit by |
//! |---|---|
//! | a lone command | its reservations, which precede its first change |
//! | a transaction in one shard | the undo log |
//! | a transaction with a flush, a watch or several shards | a dry run before the real one |
//! | a loan of values to a call in another shard | the sizes of those values |
//!
//! The undo log covers neither the steps of two-phase commit nor a flush that drops whole tables.
//! After the dry run, such a group has no limit: a prepared transaction must be able to commit.
//!
//! Most entries grant little, since all shards of a node take memory at the same time. A request
//! that needs more is deferred in the lock queue, like a long script. Its leader then obtains a
//! *final* grant, under which the request runs or is refused (`node-shards/grants.rs`).
//!
//! Invariant: a group that waits or is refused has changed nothing.

use std::mem;

use crate::execute::lending::lent_bytes;
use flotilla_resp::encode;
use smallvec::SmallVec;

use super::Machine;
use super::answers::AnswerSink;
use super::batch::{Execution, REPLY_CACHE_FULL, scope_of};
use super::groups::{Group, LockRequest, NO_SENDER, bytes_of, prefetch};
use super::locks::locks_of;
use crate::args::Args;
use crate::command::{Role, Spec, entry_of};
use crate::entry::{ChunkCommand, Grant};
use crate::execute::transaction_commands::{Hold, begun_by};
use crate::execute::{
    MemoryWait, Meter, NEEDS_MEMORY, Verdict, is_paused, may_need_memory, reserve,
};
use crate::publications::is_publish;
use crate::transactions::{QueuedGroup, State};

impl Machine {
    /// The wait of the requests that the last entry has deferred for their memory.
    #[inline]
    pub fn memory_wait(&self) -> Option<MemoryWait> {
        // A later command of that entry may have aborted the request. No entry would then be due,
        // and the wait would never end.
        self.state.memory_needs.wait.filter(|_| self.has_deferred())
    }

    /// The bytes by which the prepared transactions will grow the table.
    pub(crate) fn promised_bytes(&self) -> u64 {
        self.state.memory_needs.promised_bytes(self.state.lock_queue())
    }

    /// Begins the account of an entry with batches.
    #[inline]
    pub(super) fn begin_metering(&mut self, grant: Option<Grant>) {
        self.state.context.meter = Meter::new(grant);
        self.state.memory_needs.begin_entry(grant.is_some_and(|grant| grant.is_final));
    }
}

impl Execution<'_> {
    /// Executes or refuses a group that has no lock conflict and takes no locks. Returns false if
    /// the group must wait for memory or for a job instead.
    pub(super) fn execute_within_memory(
        &mut self,
        group: &Group<'_>,
        sink: &mut AnswerSink<'_>,
    ) -> bool {
        if let [command] = &group[..] {
            let outcome = self.execute_alone(command, None, &mut sink.answers.bytes);
            // No command follows that a broken watch could abort.
            self.state.context.is_aborted = false;
            return outcome.map(|outcome| sink.report(command.seq, outcome)).is_some();
        }
        let verdict = if self.is_metered(group) && group.iter().all(|it| is_undoable(it.args)) {
            self.execute_undoably(group, sink)
        } else {
            let verdict = self.rehearse(group);
            if verdict == Verdict::Fits {
                self.execute_all(group, sink);
            }
            verdict
        };
        if verdict == Verdict::Refused {
            self.refuse_for_memory(group, sink);
        }
        verdict != Verdict::Waits
    }

    /// Whether a group has a limit. A group that its origin must route again runs no command.
    fn is_metered(&self, group: &Group<'_>) -> bool {
        let is_here = |command: &ChunkCommand<'_>| {
            scope_of(self.ownership, command.slot, command.generation, self.clock_ms).is_some()
        };
        self.state.context.meter.is_on()
            && group.iter().any(|command| may_need_memory(command.args))
            && group.iter().all(is_here)
    }

    /// Executes a transaction under the undo log, and records its replies if it fits.
    fn execute_undoably(&mut self, group: &Group<'_>, sink: &mut AnswerSink<'_>) -> Verdict {
        let start = sink.answers.bytes.len();
        let out = &mut sink.answers.bytes;
        let is_cache_full: SmallVec<bool, 4> =
            group.iter().map(|command| self.is_reply_cache_full(command)).collect();
        let mut ends = SmallVec::<usize, 4>::new();
        let verdict = self.state.run_undoably(argument_bytes(group), |state| {
            for (at, command) in group.iter().enumerate() {
                prefetch(&state.keyspace, group, at);
                let scope =
                    scope_of(self.ownership, command.slot, command.generation, self.clock_ms);
                if is_cache_full[at] {
                    encode::error(out, REPLY_CACHE_FULL);
                } else {
                    state.write(&scope.expect("the group is this shard's"), command.args, out);
                }
                ends.push(out.len());
                if state.context.meter.is_exceeded() {
                    break;
                }
            }
        });
        if verdict == Verdict::Fits {
            self.record_all(group, start, &ends, sink);
        } else {
            sink.answers.bytes.truncate(start);
        }
        verdict
    }

    /// Meters a prepare, which either lends values or has the commands of a transaction.
    pub(super) fn meter_prepare(&mut self, group: &Group<'_>) -> Verdict {
        let lent = |it: &ChunkCommand<'_>| lent_bytes(&self.state.keyspace, it.args, self.clock_ms);
        let bytes: u64 = group.iter().map(lent).sum();
        if bytes == 0 {
            return self.rehearse(group);
        }
        self.state.begin_request(argument_bytes(group));
        self.state.context.meter.add_reply(bytes as usize);
        self.state.end_request()
    }

    /// Meters the clients' commands of a group in a dry run. If a prepare fits, the memory of its
    /// commit stays reserved.
    fn rehearse(&mut self, group: &Group<'_>) -> Verdict {
        if !self.is_metered(group) {
            return Verdict::Fits;
        }
        let commands: Group<'_> = group.iter().copied().filter(|it| is_on_keys(it.args)).collect();
        let owned = &self.ownership.owned;
        let locks = locks_of(self.state, owned, (0, NO_SENDER), &commands, self.clock_ms);
        let specs = commands.iter().filter_map(|command| entry_of(command.args));
        let empties = specs.filter(|spec| !spec.has_keys()).any(Spec::is_write);
        self.state.begin_request(argument_bytes(group));
        // A dry run copies the flat strings at its keys, and again when it restores them.
        let copied_bytes = 2 * self.state.keyspace.dry_run_bytes(locks.keys());
        if self.state.within_memory(|_| reserve(copied_bytes)).is_err() {
            return self.state.end_request();
        }
        // The dry run may replace the whole context.
        let meter = mem::take(&mut self.state.context.meter);
        let backup = self.state.begin_dry_run(&locks, empties);
        self.state.context.meter = meter;
        for command in &commands {
            let scope = scope_of(self.ownership, command.slot, command.generation, self.clock_ms);
            let scope = scope.expect("the group is this shard's");
            self.state.write(&scope, command.args, &mut Vec::new());
            if self.state.context.meter.is_exceeded() {
                break;
            }
        }
        let meter = mem::take(&mut self.state.context.meter);
        let growth_bytes = meter.growth_bytes();
        self.state.end_dry_run(&locks, backup);
        self.state.context.meter = meter;
        let verdict = self.state.end_request();
        if let Some(hold) = Hold::of(group[0].args).filter(|_| verdict == Verdict::Fits) {
            self.state.context.meter.held_bytes += growth_bytes;
            let lock_queue = self.state.transactions.lock_queue();
            self.state.memory_needs.promise(lock_queue, hold.id, growth_bytes);
        }
        verdict
    }

    /// Answers each command of a group with `OOM`.
    pub(super) fn refuse_for_memory(&mut self, group: &Group<'_>, sink: &mut AnswerSink<'_>) {
        for command in group {
            let error = |out: &mut Vec<u8>| encode::error(out, NEEDS_MEMORY);
            let outcome = self.reply_without_executing(command, error, &mut sink.answers.bytes);
            sink.report(command.seq, outcome);
        }
    }

    /// Lets a group that has just arrived wait for memory, in a new place of the lock queue.
    #[cold]
    pub(super) fn queue_for_memory(
        &mut self,
        group: &Group<'_>,
        sender: u8,
        sink: &AnswerSink<'_>,
    ) {
        let client = (sink.head.origin.node, sender);
        let locks = locks_of(self.state, &self.ownership.owned, client, group, self.clock_ms);
        let request = LockRequest { place: self.state.next_place(), locks };
        self.defer_for_memory(group, request, Some(sender), sink);
    }

    /// Lets a group wait for memory. The group keeps its place, so no command on its keys or from
    /// its connection overtakes it. If the entry has paused, the group only waits for the job.
    pub(super) fn defer_for_memory(
        &mut self,
        group: &Group<'_>,
        request: LockRequest,
        sender: Option<u8>,
        sink: &AnswerSink<'_>,
    ) {
        if is_paused() {
            return self.pause_before(request, sender);
        }
        let LockRequest { place, locks } = request;
        let state = State::Waits(begun_by(group[0].args));
        let group = bytes_of(sink.head, sender.unwrap_or(NO_SENDER), group);
        self.state.transactions.lock_queue_mut().defer(place, QueuedGroup { locks, state, group });
        self.note_memory_wait();
    }

    /// Tells the host that a deferred group needs a final grant.
    pub(super) fn note_memory_wait(&mut self) {
        let now = MemoryWait { index: self.state.keyspace.index(), since_ms: self.clock_ms };
        self.state.memory_needs.on_deferred(now);
    }
}

/// The length of a group's arguments.
pub(super) fn argument_bytes(group: &Group<'_>) -> usize {
    group.iter().map(|command| command.args.bytes().len()).sum()
}

/// Whether a command is a client's, and works on keys.
fn is_on_keys(args: Args<'_>) -> bool {
    entry_of(args).is_some_and(|spec| !spec.is_own() || spec.role == Role::Pack)
        && !is_publish(args)
}

/// Whether the undo log can cheaply roll a command back.
fn is_undoable(args: Args<'_>) -> bool {
    let is_flush = |spec: &Spec| matches!(spec.role, Role::FlushAll | Role::FlushDatabase);
    is_publish(args) || (is_on_keys(args) && !entry_of(args).is_some_and(is_flush))
}

#[cfg(test)]
mod tests;
