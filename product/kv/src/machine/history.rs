//! The cross-shard transactions in a shard's log, for a recovery without the cluster (P26).
//!
//! `flotilla backup --from-data` replays the logs of stopped nodes (`node-cluster/src/salvage`).
//! The logs of different shards may end at different times, so the tool must find out how far each
//! transaction has come in each shard. But a shard forgets a transaction once the transaction has
//! ended. A [`TransactionHistory`] watches a machine while the machine replays a log, and remembers
//! each transaction since the snapshot. No running node uses this file.
//!
//! A transaction's number is a queue position at its coordinator, and precedes the positions of its
//! requests.

use std::collections::{BTreeMap, BTreeSet};

use super::Machine;
use super::batch::Execution;
use crate::args::Args;
use crate::command::{Spec, entry_of};
use crate::entry::{Chunk, EntryView};
use crate::execute::home_call::{HomeCall, ShardDumps};
use crate::execute::lending::LentValue;
use crate::execute::transaction_commands::{Finish, begun_by};
use crate::scripts::declared_keys;
use crate::session::{Session, Sessions};
use crate::transactions::{LockQueue, TransactionId, TransactionRole, Transactions};

/// The transactions that a shard took part in between a snapshot and the end of a log.
#[derive(Debug)]
pub struct TransactionHistory {
    parts: BTreeMap<TransactionId, Participation>,
    /// The transactions that hold locks after the last entry.
    held: BTreeSet<TransactionId>,
    /// The sessions in the snapshot, and at the end of the log. They show how many of a
    /// coordinator's requests the shard had seen by then.
    at_start: Sessions,
    at_end: Sessions,
}

/// One shard's part in a transaction.
#[derive(Clone, Debug, Default)]
pub struct Participation {
    /// The keys that the shard's requests name, each with its database.
    pub keys: BTreeSet<(u8, Vec<u8>)>,
    /// The position of the last request, if the log or the lock queue has that request.
    pub position: Option<u64>,
    /// Whether the shard is the home of a call on lent values.
    pub is_home: bool,
    /// The last prepare.
    pub prepare: Option<Prepare>,
    /// The commit. A part with neither locks nor a commit was aborted, or still waits.
    pub commit: Option<Commit>,
}

/// The entry in which a shard has locked a transaction's keys.
#[derive(Clone, Copy, Debug)]
pub struct Prepare {
    /// The entry's index.
    pub index: u64,
    /// The transaction's primary shard.
    pub primary: u32,
    /// Whether the prepared commands write.
    pub has_writes: bool,
}

/// The entry in which a shard has executed its part of a transaction.
#[derive(Clone, Debug, Default)]
pub struct Commit {
    /// The entry's index, or the snapshot's.
    pub index: u64,
    /// The shard's clock at that index.
    pub clock_ms: u64,
    /// On the primary: the other shards.
    pub secondaries: Option<Vec<u32>>,
    /// On a home: the lent values that the call has changed.
    pub results: ShardDumps,
    /// On a lender: its changed values.
    pub delivered: Option<Vec<u8>>,
}

impl TransactionHistory {
    /// Begins with the open transactions of a machine that was restored from a snapshot.
    pub fn new(machine: &Machine) -> Self {
        let at_start = machine.sessions.clone();
        let at_end = Sessions::default();
        let mut history = Self { parts: BTreeMap::new(), held: BTreeSet::new(), at_start, at_end };
        for group in machine.state.lock_queue().into_iter().flat_map(LockQueue::groups) {
            history.note_requests(machine, &Chunk::validated(group));
        }
        history.note_open_transactions(machine);
        history
    }

    /// Records an entry that the machine has just applied. The caller must pass every entry, in
    /// order: the history finds a commit by comparing the locks before and after its entry.
    pub fn note_entry(&mut self, machine: &Machine, entry: &[u8]) {
        for batch in EntryView::parse_header(entry).iter().flat_map(EntryView::chunks) {
            self.note_requests(machine, &batch);
        }
        self.note_open_transactions(machine);
    }

    /// Records the end of the log, and drops the transactions that have neither locked nor
    /// committed.
    pub fn note_end(&mut self, machine: &Machine) {
        self.at_end = machine.sessions.clone();
        self.parts.retain(|_, part| part.prepare.is_some() || part.commit.is_some());
    }

    /// The transactions that the shard has prepared or committed.
    pub fn parts(&self) -> &BTreeMap<TransactionId, Participation> {
        &self.parts
    }

    /// Whether the transaction holds locks at the end of the log.
    pub fn holds(&self, id: TransactionId) -> bool {
        self.held.contains(&id)
    }

    /// Whether the shard may have done its part before the snapshot, where this history can't see
    /// that part. That is so if the snapshot has a request that the coordinator made after the
    /// transaction began.
    pub fn may_be_in_snapshot(&self, id: TransactionId) -> bool {
        self.at_start.is_completed(id) || self.at_start.has_request_after(id, id.number)
    }

    /// Whether the log is known to reach beyond the first phase of a transaction, the prepares.
    /// `position` is that of the request which has committed the transaction. The coordinator
    /// commits after all prepares, so a log with a later request has this shard's prepare.
    pub fn has_first_phase(&self, id: TransactionId, position: Option<u64>) -> bool {
        self.at_end.is_completed(id)
            || position.is_some_and(|position| self.at_end.has_request_after(id, position))
    }

    /// Records the keys and positions of a batch's requests, and the commits of secondaries.
    fn note_requests(&mut self, machine: &Machine, batch: &Chunk<'_>) {
        // The commands that are joined to a request belong to its transaction.
        let mut joined_to = None;
        for command in batch.commands() {
            let id = joined_to.or_else(|| begun_by(command.args));
            if let Some(id) = id {
                let part = self.parts.entry(id).or_default();
                part.position = part.position.max(Some(command.seq));
                part.note_keys(command.args);
            } else if let Some(finish) = Finish::of(command.args)
                && finish.is_committed
                && self.held.contains(&finish.id)
                && !holds(machine, finish.id)
            {
                // The transaction held locks before this entry and holds none after it, so this
                // decision has taken effect.
                let delivered = finish.results.map(<[u8]>::to_vec);
                let part = self.parts.entry(finish.id).or_default();
                part.commit = Some(Commit { delivered, ..Commit::now(machine) });
            }
            joined_to = if command.joined { id } else { None };
        }
    }

    /// Records the prepares in the lock queue and the primary's commits, before the shard forgets
    /// them.
    fn note_open_transactions(&mut self, machine: &Machine) {
        self.held.clear();
        let queue = machine.state.lock_queue();
        for (prepared, group) in queue.into_iter().flat_map(LockQueue::prepared) {
            self.held.insert(prepared.id);
            let part = self.parts.entry(prepared.id).or_default();
            // The random seed begins with the index of the prepare's entry.
            let (index, _) = prepared.context.seed;
            // A late copy of a prepare may follow the commit, and changes nothing.
            if part.commit.is_none() && part.prepare.is_none_or(|known| known.index != index) {
                let mut commands = Chunk::validated(group).commands().skip(1);
                let has_writes = commands.any(|it| entry_of(it.args).is_some_and(Spec::is_write));
                part.prepare = Some(Prepare { index, primary: prepared.primary, has_writes });
            }
        }
        for open in machine.state.transactions.outcomes.committed() {
            let part = self.parts.entry(open.id).or_default();
            if let (None, TransactionRole::Committed(shards)) = (&part.commit, open.role) {
                let secondaries = Some(shards);
                let results = machine.results_of(open.id);
                part.is_home |= !results.is_empty();
                part.commit = Some(Commit { secondaries, results, ..Commit::now(machine) });
            }
        }
    }
}

impl Participation {
    /// Whether the shard has locked all keys of a dump.
    pub fn has_locked(&self, dump: &[u8]) -> bool {
        LentValue::all(dump).all(|it| self.keys.contains(&(it.database, it.key.to_vec())))
    }

    fn note_keys(&mut self, args: Args<'_>) {
        self.keys.extend(declared_keys(args).iter().map(|key| (args.database(), key.to_vec())));
        if let Some(call) = HomeCall::of(args) {
            self.is_home = true;
            call.commands.iter().for_each(|command| self.note_keys(*command));
            let lent = call.dumps.iter().flat_map(|(_, dump)| LentValue::all(dump));
            self.keys.extend(lent.map(|value| (value.database, value.key.to_vec())));
        }
    }
}

impl Commit {
    fn now(machine: &Machine) -> Self {
        Self { index: machine.applied_index, clock_ms: machine.clock_ms, ..Self::default() }
    }
}

impl Machine {
    /// Ends all transactions outside the log: commits those of `commits`, each with the shard's
    /// changed lent values, and aborts the others. Commands that wait for locks are dropped, since
    /// no client has had their replies.
    pub fn end_transactions(&mut self, commits: &BTreeMap<TransactionId, Option<Vec<u8>>>) {
        // A commit records no reply, so any session will do.
        let session = &mut Session::default();
        let mut execution = Execution {
            state: &mut self.state,
            ownership: &mut self.ownership,
            moves: &mut self.moves,
            clock_ms: self.clock_ms,
            session,
            paused: None,
        };
        for (id, results) in commits {
            let finish = Finish { id: *id, is_committed: true, results: results.as_deref() };
            if let Some(decided) = execution.decide(&finish) {
                execution.commit(decided, finish.results);
            }
        }
        self.state.transactions = Transactions::default();
    }
}

fn holds(machine: &Machine, id: TransactionId) -> bool {
    machine.state.lock_queue().is_some_and(|it| it.place_of(id).is_some_and(|at| it.holds(at)))
}
