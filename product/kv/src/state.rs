//! The state on which commands run: a shard's keys, and everything else that commands change.
//!
//! A [`Machine`](crate::Machine) owns one [`ShardState`], and [`crate::execute`] runs commands on
//! it. A *temporary* state has no log: a node runs a cross-shard call on one, and a move builds its
//! copy in one. The `metadata` are the cluster's metadata, such as functions and users.
//!
//! A command's result depends only on this state, on the clock of its scope, and on the feature
//! level and random seed in the [`EntryContext`]. Each entry sets both anew, so a replica that was
//! restored from a snapshot continues like all others.
//!
//! Two kinds of runs leave no trace: the dry run of a transaction's prepare
//! (`machine/two_phase.rs`), and the trial of a script (`machine/trial.rs`).

use std::mem;

use crate::execute::{MemoryNeeds, Meter};
use flotilla_lua::Interrupt;

use crate::args::Args;
use crate::command::Spec;
use crate::hashing::hash_words;
use crate::keyspace::{BEFORE_ANY_EXPIRY_MS, KeyBackup, Keyspace};
use crate::metadata::Metadata;
use crate::scripts::{Attempt, Budget, ScriptCache};
use crate::selection::Selection;
use crate::transactions::{LockQueue, LockSet, ReplayContext, Transactions};
use crate::witness::Witness;

/// An entry charges the compilation of a script only once, for up to this many scripts. The Lua
/// engine caches more than these.
const COMPILED_MAX: usize = 32;

/// A shard's keys, transactions, metadata and scripts.
#[derive(Debug)]
pub struct ShardState {
    /// The keys.
    pub keyspace: Keyspace,
    pub(crate) transactions: Transactions,
    /// The cluster's metadata, in the meta shard. A data shard has only the records that pause
    /// expiry.
    pub(crate) metadata: Option<Box<Metadata>>,
    pub(crate) scripts: ScriptCache,
    pub(crate) context: EntryContext,
    pub(crate) memory_needs: MemoryNeeds,
}

/// The inputs and the counters of the entry being applied. No snapshot holds them.
#[derive(Debug, Default)]
pub(crate) struct EntryContext {
    /// The feature level at which commands are executed. Reads between entries use it too.
    pub(crate) level: u8,
    /// The seed of random choices: the entry's index, and the number of draws in that entry.
    pub(crate) seed: (u64, u64),
    /// Whether the last command has aborted its transaction.
    pub(crate) is_aborted: bool,
    /// Bytes generated beyond the commands' payload, since the counter was last taken.
    pub(crate) generated_bytes: usize,
    /// The work of scripts, in bytes of payload that take as long.
    pub(crate) computed_bytes: usize,
    /// Instructions that the entry's scripts have run.
    pub(crate) script_work: u64,
    /// The SHA-1s of the scripts whose compilation is part of `script_work`.
    compiled: Vec<[u8; 20]>,
    /// Whether the entry has paused in a group that had all its scripts. The rollback has not
    /// restored the scripts that this group has evicted from the cache.
    pub(crate) has_checked_scripts: bool,
    /// Whether a script of level 2 or later is running.
    pub(crate) is_in_script: bool,
    /// Whether the shard is full, and the running commands' batch has used the memory that its
    /// entry grants. Scripts then may not add data.
    pub(crate) is_out_of_memory: bool,
    /// Whether the commands come from the append-only file of a Redis.
    pub(crate) is_replay: bool,
    /// The current attempt: a run of scripts that may yet be rolled back.
    pub(crate) attempt: Option<Box<Attempt>>,
    /// The budget of that attempt's long scripts.
    pub(crate) budget: Budget,
    /// The entry's grant of memory, and its use.
    pub(crate) meter: Meter,
    /// The size of a session's replies from which the entry postpones writes with long replies.
    pub(crate) kept_reply_bytes_max: usize,
    /// Names the entry's requests to the host, and refuses the skipped ones.
    pub(crate) witness: Option<Box<Witness>>,
}

/// The parts of a shard's state that reads use.
#[derive(Clone, Copy)]
pub(crate) struct ShardView<'a> {
    pub(crate) keyspace: &'a Keyspace,
    pub(crate) metadata: Option<&'a Metadata>,
    pub(crate) context: &'a EntryContext,
    pub(crate) lock_queue: Option<&'a LockQueue>,
}

/// The counters that a group advances, even if its changes are rolled back.
#[derive(Clone, Copy)]
pub(crate) struct Counters {
    seed: (u64, u64),
    script_work: u64,
    compiled_scripts: usize,
    script_clock_micros: u64,
    held_bytes: u64,
}

/// The state that a dry run may change, saved before the dry run.
pub(crate) struct DryRunBackup {
    keys: KeyBackup,
    /// Everything but the keys, if the commands run on a temporary state.
    rest: Option<(Transactions, Option<Box<Metadata>>, ScriptCache, EntryContext)>,
}

impl ShardState {
    /// Creates an empty state at feature level 0, with the seed from the founding record.
    pub fn new(hash_seed: u64) -> Self {
        Self {
            keyspace: Keyspace::new(hash_seed),
            transactions: Transactions::default(),
            metadata: None,
            scripts: ScriptCache::default(),
            context: EntryContext::default(),
            memory_needs: MemoryNeeds::default(),
        }
    }

    /// Sets the feature level at which commands are executed.
    pub fn set_level(&mut self, level: u8) {
        self.context.level = level;
    }

    /// Seeds the following random choices with this number.
    pub fn set_random_seed(&mut self, number: u64) {
        self.context.seed = (number, 0);
    }

    /// Makes scripts see times after this one, in microseconds.
    pub fn advance_script_clock(&mut self, micros: u64) {
        self.scripts.advance_clock(micros);
    }

    /// Lets the long scripts on a temporary state run this many instructions, or until `interrupt`.
    pub fn set_script_budget(&mut self, instructions: u64, interrupt: Interrupt) {
        self.context.budget = Budget::of(instructions, Some(interrupt));
    }

    /// Begins the entry at `index`, with a new random seed and a new budget for scripts.
    pub(crate) fn begin_entry(&mut self, index: u64, level: u8) {
        self.keyspace.begin_entry(index);
        self.set_level(level);
        self.set_random_seed(index);
        self.context.script_work = 0;
        self.context.compiled.clear();
    }

    /// The random seed for the next command of this entry: equal on all replicas.
    pub(crate) fn next_seed(&mut self) -> u64 {
        let (index, draws) = &mut self.context.seed;
        *draws += 1;
        hash_words(self.keyspace.hash_seed(), *index, *draws)
    }

    /// The counters before a group, in which the entry may pause.
    #[inline]
    pub(crate) fn counters(&self) -> Counters {
        Counters {
            seed: self.context.seed,
            script_work: self.context.script_work,
            compiled_scripts: self.context.compiled.len(),
            script_clock_micros: self.scripts.clock_micros,
            held_bytes: self.context.meter.held_bytes,
        }
    }

    /// Sets the counters back, so that a job can repeat a group as if for the first time.
    pub(crate) fn rewind(&mut self, before: Counters) {
        self.context.seed = before.seed;
        self.context.script_work = before.script_work;
        self.context.compiled.truncate(before.compiled_scripts);
        self.scripts.clock_micros = before.script_clock_micros;
        self.context.meter.held_bytes = before.held_bytes;
    }

    /// Removes up to `at_most` expired keys, and stops at a key that a transaction holds. That
    /// transaction commits at the time of its prepare, and must find the key again.
    #[inline]
    pub(crate) fn purge(&mut self, now_ms: u64, at_most: usize) {
        if self.imported().is_some() {
            return self.sweep(now_ms, at_most);
        }
        let is_held = |key| self.transactions.lock_queue().is_some_and(|queue| queue.is_held(key));
        self.keyspace.purge_unlocked(self.expiry_clock(now_ms), at_most, is_held);
    }

    /// Like `purge`, while the expiry of some keys is paused.
    #[cold]
    fn sweep(&mut self, now_ms: u64, at_most: usize) {
        // The meta shard has the selection too, but no keys.
        let Some(metadata) = self.metadata.as_mut().filter(|it| it.pauses_expiry()) else { return };
        let is_held = |key| self.transactions.lock_queue().is_some_and(|it| it.is_held(key));
        let is_kept = |database, key: &[u8]| metadata.pauses_expiry_of(database, key);
        let before = metadata.sweep();
        let sweep = self.keyspace.sweep(before, now_ms, at_most, &is_kept, &is_held);
        if sweep != before {
            metadata.set_sweep(sweep);
        }
    }

    /// Takes the random seed and the clock offset of `other`, and returns the present ones for
    /// switching back. The caller passes the time itself, in each command's scope.
    pub(crate) fn switch_to(&mut self, other: ReplayContext) -> ReplayContext {
        let present = self.replay_context(other.now_ms);
        self.context.seed = other.seed;
        self.keyspace.ahead_ms = other.ahead_ms;
        present
    }

    /// Starts a dry run on these keys, to compute a transaction's replies before its commit (P16).
    /// The locks then keep other commands from changing the keys, so executing the commands again
    /// with the same [`ReplayContext`] gives the same replies.
    ///
    /// Copies of the keys can't undo a write without keys, such as `FLUSHDB` or `FUNCTION LOAD`.
    /// With such a write (`empties`), the commands run on a temporary state.
    pub(crate) fn begin_dry_run(&mut self, locks: &LockSet, empties: bool) -> DryRunBackup {
        let keys = self.keyspace.begin_dry_run(locks.keys(), empties);
        let rest = empties.then(|| {
            let EntryContext { level, seed, .. } = self.context;
            let fresh = EntryContext { level, seed, ..EntryContext::default() };
            let context = mem::replace(&mut self.context, fresh);
            let metadata = self.metadata.clone();
            (mem::take(&mut self.transactions), metadata, mem::take(&mut self.scripts), context)
        });
        DryRunBackup { keys, rest }
    }

    /// Rolls back a dry run. Its random draws stay counted.
    pub(crate) fn end_dry_run(&mut self, locks: &LockSet, before: DryRunBackup) {
        self.keyspace.end_dry_run(locks.keys(), before.keys);
        if let Some(rest) = before.rest {
            let seed = self.context.seed;
            (self.transactions, self.metadata, self.scripts, self.context) = rest;
            self.context.seed = seed;
        }
    }

    /// Runs `trial` as the entry at `index` would, and then restores the keys, the script cache and
    /// the context. No watch, feed or subscriber sees the changes (P34).
    pub(crate) fn without_trace<R>(
        &mut self,
        index: u64,
        level: u8,
        trial: impl FnOnce(&mut Self) -> R,
    ) -> R {
        let fresh = EntryContext { level, seed: (index, 0), ..EntryContext::default() };
        let context_before = mem::replace(&mut self.context, fresh);
        let scripts_before = self.scripts.clone();
        let observers = self.keyspace.begin_trial();
        let result = trial(self);
        self.keyspace.end_trial(observers);
        self.context = context_before;
        self.scripts = scripts_before;
        result
    }

    /// Whether the shard follows a Redis, which alone decides when its keys are removed (P31).
    #[inline]
    pub(crate) fn pauses_expiry(&self) -> bool {
        self.metadata.as_ref().is_some_and(|it| it.pauses_expiry())
    }

    /// The keys of that Redis, unless these are all keys.
    #[inline]
    pub(crate) fn imported(&self) -> Option<&Selection> {
        self.metadata.as_ref()?.imported().map(|it| &**it)
    }

    /// Whether expiry is paused for every key.
    #[inline]
    pub(crate) fn pauses_all_expiry(&self) -> bool {
        self.pauses_expiry() && self.imported().is_none()
    }

    /// Whether expiry is paused for all keys of a command. Only the importer writes such keys.
    #[inline]
    pub(crate) fn pauses_expiry_for(&self, spec: &Spec, args: Args<'_>) -> bool {
        let has_all_keys = |selection: &Selection| {
            let mut keys = spec.keys(args).into_iter().flatten();
            spec.has_keys() && keys.all(|(_, key)| selection.reserves(args.database(), key))
        };
        self.pauses_expiry() && self.imported().is_none_or(has_all_keys)
    }

    /// The time by which entries find keys expired: never, while expiry is paused for all keys.
    #[inline]
    pub(crate) fn expiry_clock(&self, now_ms: u64) -> u64 {
        if self.pauses_all_expiry() { BEFORE_ANY_EXPIRY_MS } else { now_ms }
    }

    /// The same for one key.
    pub(crate) fn expiry_clock_of(&self, database: u8, key: &[u8], now_ms: u64) -> u64 {
        let is_paused = self.metadata.as_ref().is_some_and(|it| it.pauses_expiry_of(database, key));
        if is_paused { BEFORE_ANY_EXPIRY_MS } else { now_ms }
    }

    /// The same for the copy of a feed. During an import the copy has all expired keys, and the
    /// reader gets a `DEL` for each one that goes.
    pub(crate) fn expiry_clock_of_copy(&self, now_ms: u64) -> u64 {
        if self.pauses_expiry() { BEFORE_ANY_EXPIRY_MS } else { now_ms }
    }

    /// Whether a write comes from a Redis's append-only file or replication stream.
    pub(crate) fn is_replay(&self, spec: &Spec, args: Args<'_>) -> bool {
        self.context.is_replay || self.pauses_expiry_for(spec, args)
    }

    /// The view for reads.
    #[inline]
    pub(crate) fn view(&self) -> ShardView<'_> {
        ShardView {
            keyspace: &self.keyspace,
            metadata: self.metadata.as_deref(),
            context: &self.context,
            lock_queue: self.lock_queue(),
        }
    }

    /// An empty state that orders keys as this one does, at the same feature level.
    pub(crate) fn empty_twin(&self) -> Self {
        let mut twin = Self::new(self.keyspace.hash_seed());
        twin.set_level(self.context.level);
        twin
    }

    /// The lock queue, if any key is locked or any script is deferred.
    #[inline]
    pub(crate) fn lock_queue(&self) -> Option<&LockQueue> {
        self.transactions.lock_queue()
    }

    /// The number of the next place in the lock queue.
    pub(crate) fn next_place(&self) -> u64 {
        let index = self.keyspace.index();
        self.lock_queue().map_or_else(|| LockQueue::first_place(index), |queue| queue.next(index))
    }

    /// The time and the random seed that the next command will use.
    pub(crate) fn replay_context(&self, now_ms: u64) -> ReplayContext {
        ReplayContext { now_ms, seed: self.context.seed, ahead_ms: self.keyspace.ahead_ms }
    }
}

impl EntryContext {
    /// Accounts for `work` instructions that a script has run.
    pub(crate) fn note_script(&mut self, work: u64) {
        self.script_work += work;
        self.computed_bytes += work as usize;
    }

    /// Accounts for the compilation of a script, unless this entry has done so. The count must not
    /// depend on this replica's cache of compiled scripts, since it decides which scripts are
    /// deferred.
    pub(crate) fn note_compilation(&mut self, sha1: [u8; 20], work: u64) {
        if !self.compiled.contains(&sha1) {
            self.script_work += work;
            if self.compiled.len() < COMPILED_MAX {
                self.compiled.push(sha1);
            }
        }
    }
}
