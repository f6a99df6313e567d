//! Lends a shard's table to a job for one heavy entry or read (P15), or for its indexes (P39).
//!
//! While the table is away, the replica applies, serves and proposes nothing; its Raft core keeps
//! voting, acknowledging and sending heartbeats. A table leaves when its entry pauses, or else
//! after the end of a turn. No entry follows a job's entry in the same turn (`apply_budget.rs`), so
//! between two jobs reads, snapshots and blocked clients get a turn with the table.
//!
//! Invariant: nothing is applied between the checks of a read and the job that serves the read.
//!
//! `root/jobs.rs` hands out the jobs, and delivers their results.

use flotilla_kv::entry::Origin;
use flotilla_kv::indexes::BuildProgress;
use flotilla_kv::machine::{Answers, TrialVerdict};
use flotilla_kv::{AwaitedKey, Machine, SlotSet};
use flotilla_lua::Interrupt;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::RequestNumber;
use flotilla_raft::{Entry, Index, Time};
use flotilla_shard::ShardId;

use crate::disk_full::Shortage;
use crate::indexing::update_in_job;
use crate::leader::heavy_reads::HeavyReads;
use crate::leader::trial::TrialRun;
use crate::replica::watch::Watch;
use crate::replica::{Applied, Failure, Fault, Replica, State, payload_of};
use crate::replies::Replies;
use crate::searches::{HeavySearch, Scans};

/// An entry may hold the event loop this many times as long as a read. Beyond that, each is
/// *heavy*.
pub(crate) const ENTRY_PER_READ: usize = 5;

const HAS_RUN: &str = "the driver runs a job before it returns the job";

/// A table with the work to be done on it.
#[derive(Debug)]
pub struct TableJob {
    shard: ShardId,
    /// Tells this job from the jobs of a replica or table that has been replaced meanwhile.
    number: u64,
    machine: Box<Machine>,
    task: Task,
    /// Whether the indexes need another job before the next entry.
    is_behind: bool,
    /// The origin and the seq of the write in which the job's entry had paused.
    resumed: Option<(Origin, u64)>,
}

/// The work of a job. The options are empty until the job has run.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a replica has at most one job")]
enum Task {
    Apply { paused: PausedEntry, watch: Watch, applied: Option<Applied> },
    Read(HeavyReads),
    Search(Box<HeavySearch>),
    Index,
    Trial(TrialRun, Option<Result<TrialVerdict, String>>),
}

/// An entry that the event loop has left to a job.
#[derive(Debug)]
pub(super) struct PausedEntry {
    pub(super) entry: Entry,
    /// The answers and the figures of the part that the event loop has applied, if any.
    pub(super) answers: Answers,
    pub(super) begun: Option<Applied>,
    pub(super) audience: Audience,
}

/// The origins whose replies a job keeps: those that the event loop has kept before the pause. So a
/// replica has all of an entry's replies to an origin, or none.
#[derive(Clone, Copy, Debug)]
pub(super) enum Audience {
    Everybody,
    Only(Origin),
    Nobody,
}

impl Audience {
    fn has(self, origin: Origin) -> bool {
        match self {
            Self::Everybody => true,
            Self::Only(own) => origin == own,
            Self::Nobody => false,
        }
    }
}

/// The result of a job, once its replica has the table back.
pub(crate) enum JobResult {
    /// The job has applied an entry: its index. An error is the end of the table, also in a trial.
    Applied(Result<Index, Failure>),
    Reads(HeavyReads),
    Search(Box<HeavySearch>),
    /// The replica has taken the whole result.
    Done,
}

/// The stand-in for a table that is away.
#[derive(Debug)]
pub struct Offloaded {
    holder: Holder,
    /// The table's figures when the table left.
    pub(crate) figures: TableStats,
    /// The changes to make when the table returns.
    deferred: Vec<TableChange>,
}

/// The place of a table that is away.
#[derive(Debug)]
enum Holder {
    /// The table waits for the job that resumes its entry. It may hold half a transaction.
    Paused(Box<(Box<Machine>, PausedEntry)>),
    /// The number of the job that has the table.
    Job(u64),
}

/// The sizes and counters of a table, for status reports and for planning.
#[derive(Clone, Debug, Default)]
pub struct TableStats {
    /// The number of keys.
    pub keys: u64,
    /// The number of keys with an expiry time.
    pub expiring_keys: u64,
    /// Number, keys and expiring keys of each non-empty database above 0.
    pub databases: Vec<(u8, u64, u64)>,
    /// The size of the keys and values.
    pub bytes: u64,
    /// The memory that they take, bytes.
    pub memory: u64,
    /// The part of `memory` that search indexes take.
    pub index_bytes: u64,
    /// The unfinished builds of search indexes.
    pub index_builds: Vec<BuildProgress>,
    /// The key lookups by reads, and the hits.
    pub(crate) lookups: (u64, u64),
    /// The fields of hashes that the table has removed because they had expired.
    pub expired_fields: u64,
    /// The changes to keys since the last snapshot began.
    pub changes: u64,
    /// The lead of the shard's clock over the wall clock, milliseconds.
    pub(crate) ahead_ms: u64,
}

/// A change to a table's local state, which can wait while the table is away.
#[derive(Debug)]
pub enum TableChange {
    /// Ends the snapshot that is being written.
    CancelSnapshot,
    /// Leaves these slots out of that snapshot.
    ReuseSlots(SlotSet),
    /// Stops reporting the changes of a key.
    Unawait(AwaitedKey),
}

impl TableJob {
    /// Applies the entry, executes the reads, updates the indexes, or tries the script.
    pub fn run(&mut self) {
        match &mut self.task {
            Task::Apply { paused, watch, applied } => {
                let PausedEntry { entry, answers, begun, audience } = paused;
                self.resumed = self.machine.paused_request(payload_of(entry));
                let is_answered = |origin| audience.has(origin);
                let rest = watch.apply_in_job(&mut self.machine, entry, is_answered, answers);
                *applied = Some(rest.after(begun.take()));
                // Entries go before the indexes, so a series of heavy entries would starve them.
                // Hence this job updates the indexes too.
                if applied.as_ref().is_some_and(|applied| applied.failure.is_none()) {
                    self.is_behind = update_in_job(&mut self.machine);
                }
            }
            Task::Read(reads) => reads.execute(&self.machine),
            Task::Search(search) => search.execute(&mut self.machine),
            Task::Index => self.is_behind = update_in_job(&mut self.machine),
            Task::Trial(trial, result) => *result = Some(trial.execute(&mut self.machine)),
        }
    }

    /// The request for which the job has worked, once it has run. An entry's later requests count
    /// for the one in which the entry had paused.
    pub fn request(&self) -> Option<(ShardId, Origin, RequestNumber)> {
        let of_read = |reads: &HeavyReads| {
            let read = reads.first();
            (read.origin, RequestNumber::Read(read.id))
        };
        let (origin, request) = match &self.task {
            Task::Read(reads) => of_read(reads),
            Task::Search(search) => of_read(&search.reads),
            Task::Trial(trial, _) => (trial.request.0, RequestNumber::Write(trial.request.1)),
            _ => self.resumed.map(|(origin, seq)| (origin, RequestNumber::Write(seq)))?,
        };
        Some((self.shard, origin, request))
    }

    /// The shard whose table the job has.
    pub(crate) fn shard(&self) -> ShardId {
        self.shard
    }

    /// Whether this replica waits for the job. A replica that was deleted and has started again, or
    /// has received a snapshot, does not.
    pub(crate) fn is_of(&self, replica: &Replica) -> bool {
        replica.job() == Some(self.number)
    }

    /// Returns the cleared table of a job for which no replica waits.
    pub(crate) fn into_garbage(mut self) -> Machine {
        self.machine.clear();
        *self.machine
    }

    /// The means to stop the job, which only a trial has.
    pub fn interrupt(&self) -> Option<&Interrupt> {
        match &self.task {
            Task::Trial(trial, _) => Some(&trial.interrupt),
            Task::Apply { .. } | Task::Read(_) | Task::Search(_) | Task::Index => None,
        }
    }
}

impl Replica {
    /// Whether a paused entry, a heavy read, a trial or an index waits for a job that could begin.
    pub fn needs_job(&self) -> bool {
        if let State::Offloaded(away) = &self.state {
            return matches!(away.holder, Holder::Paused(_));
        }
        let has_trial = self.lead.as_ref().is_some_and(|lead| lead.trials.needs_job());
        (self.has_heavy_reads() || has_trial || self.needs_index_job) && self.machine().is_some()
    }

    /// Whether the replica leads and has long work, of which its node then tells the others: a job,
    /// heavy reads, a trial, or scripts that wait for the next entry. On a full disk those scripts
    /// get no entry, and so don't count.
    #[inline]
    pub(crate) fn is_busy(&self) -> bool {
        let Some(lead) = &self.lead else { return false };
        let has_deferred = |it: &Machine| it.has_deferred() && lead.shortage == Shortage::None;
        self.is_offloaded()
            || self.needs_job()
            || lead.reads.has_waiting_heavy_reads()
            || lead.trials.blocks_proposals()
            || self.machine().is_some_and(has_deferred)
    }

    /// The number of the job that has the table, if one has.
    pub fn job(&self) -> Option<u64> {
        match &self.state {
            State::Offloaded(Offloaded { holder: Holder::Job(number), .. }) => Some(*number),
            _ => None,
        }
    }

    /// Whether the leader has checked heavy reads, which must see the present state.
    pub(crate) fn has_heavy_reads(&self) -> bool {
        self.lead.as_ref().is_some_and(|lead| lead.reads.heavy_reads().is_some())
    }

    /// The figures of the table; all 0 while the table is loading or halted.
    pub fn table_figures(&self) -> TableStats {
        match &self.state {
            State::Serving(machine) => TableStats {
                keys: machine.key_count(),
                expiring_keys: machine.expiring_count(),
                databases: machine.other_databases(),
                bytes: machine.bytes(),
                memory: machine.memory(),
                index_bytes: machine.index_bytes(),
                index_builds: machine.index_builds(),
                lookups: machine.lookups(),
                expired_fields: machine.expired_fields(),
                changes: machine.key_changes(),
                ahead_ms: machine.ahead_ms(),
            },
            State::Offloaded(away) => away.figures.clone(),
            State::Loading { .. } | State::Halted => TableStats::default(),
        }
    }

    /// Records whether the search indexes have more work than the event loop may do.
    pub(crate) fn set_needs_index_job(&mut self, needs_job: bool) {
        self.needs_index_job = needs_job;
    }

    /// Takes the table back from the job that has it, and queues the replies of the job's entry.
    pub(crate) fn finish_job(
        &mut self,
        facts: &Facts,
        io: &Io,
        job: TableJob,
        replies: &mut Replies,
        now: Time,
    ) -> JobResult {
        assert!(job.is_of(self), "a table returns only to the replica that waits for it");
        let TableJob { machine, task, is_behind, .. } = job;
        // The job's time must not count as a stall of the apply loop.
        self.raft.report_applying(now);
        self.needs_index_job |= is_behind;
        if let State::Offloaded(away) = std::mem::replace(&mut self.state, State::Serving(machine))
        {
            away.deferred.into_iter().for_each(|change| self.state.change_table(change));
        }
        match task {
            Task::Apply { paused: PausedEntry { entry, answers, .. }, applied, .. } => {
                let applied = applied.expect(HAS_RUN);
                let done = self.finish_heavy_entry(facts, io, &entry, (applied, &answers), replies);
                JobResult::Applied(done.map(|()| entry.index))
            }
            Task::Trial(_, result) => match result.expect(HAS_RUN) {
                Ok(verdict) => {
                    if let Some(lead) = &mut self.lead {
                        lead.trials.on_tried(verdict);
                    }
                    JobResult::Done
                }
                Err(reason) => {
                    self.state = State::Halted;
                    let fault = Fault::PanicInTrial(reason);
                    JobResult::Applied(Err(Failure { index: self.applied, fault }))
                }
            },
            Task::Read(reads) => JobResult::Reads(reads),
            Task::Search(search) => JobResult::Search(search),
            Task::Index => JobResult::Done,
        }
    }

    /// Sets the table aside until a job resumes its entry.
    pub(super) fn pause(&mut self, paused: PausedEntry) {
        let figures = self.table_figures();
        let State::Serving(machine) = std::mem::replace(&mut self.state, State::Halted) else {
            unreachable!("only a replica with its table applies an entry")
        };
        let holder = Holder::Paused(Box::new((machine, paused)));
        self.state = State::Offloaded(Offloaded { holder, figures, deferred: Vec::new() });
    }

    /// Gives the table to a new job, for the most urgent waiting work; `None` if no work waits.
    ///
    /// The caller must have checked [`Replica::needs_job`], and never uses a `number` twice.
    pub(crate) fn start_table_job(
        &mut self,
        number: u64,
        scans: &mut Scans,
    ) -> Option<Box<TableJob>> {
        let holder = Holder::Job(number);
        let (machine, task) = if let State::Offloaded(away) = &mut self.state {
            let Holder::Paused(paused) = std::mem::replace(&mut away.holder, holder) else {
                unreachable!("a table has one job at a time")
            };
            let (machine, paused) = *paused;
            (machine, Task::Apply { paused, watch: self.watch.clone(), applied: None })
        } else {
            let task = self.take_task(scans)?;
            let away = Offloaded { holder, figures: self.table_figures(), deferred: Vec::new() };
            let State::Serving(machine) =
                std::mem::replace(&mut self.state, State::Offloaded(away))
            else {
                unreachable!("only a replica with its table needs a job")
            };
            (machine, task)
        };
        let shard = self.shard;
        Some(Box::new(TableJob { shard, number, machine, task, is_behind: false, resumed: None }))
    }

    /// Returns the most urgent work that waits for a job.
    fn take_task(&mut self, scans: &mut Scans) -> Option<Task> {
        // The leader keeps a copy, so that it can reject the reads while the job runs.
        if let Some(reads) = self.lead.as_ref().and_then(|lead| lead.reads.heavy_reads().cloned()) {
            if reads.is_search() {
                return Some(Task::Search(Box::new(scans.begin_search(self.shard, reads))));
            }
            return Some(Task::Read(reads));
        }
        if let Some(trial) = self.lead.as_mut().and_then(|lead| lead.trials.take_run()) {
            return Some(Task::Trial(trial, None));
        }
        std::mem::take(&mut self.needs_index_job).then_some(Task::Index)
    }
}

impl State {
    /// Returns the cleared table, unless a job has it or there is none.
    pub(super) fn into_garbage(self) -> Option<Machine> {
        let mut machine = match self {
            Self::Serving(machine) => machine,
            Self::Offloaded(Offloaded { holder: Holder::Paused(paused), .. }) => paused.0,
            Self::Offloaded(_) | Self::Loading { .. } | Self::Halted => return None,
        };
        machine.clear();
        Some(*machine)
    }

    /// Makes a change to the table now, or when the table returns from its job.
    pub(crate) fn change_table(&mut self, change: TableChange) {
        match (self, change) {
            (Self::Serving(machine), TableChange::CancelSnapshot) => machine.cancel_snapshot(),
            (Self::Serving(machine), TableChange::ReuseSlots(slots)) => {
                if machine.is_writing_snapshot() {
                    machine.leave_out(&slots);
                }
            }
            (Self::Serving(machine), TableChange::Unawait(key)) => machine.set_awaited(key, false),
            (Self::Offloaded(away), change) => away.deferred.push(change),
            // The table that the change concerns is gone.
            (Self::Loading { .. } | Self::Halted, _) => {}
        }
    }
}
