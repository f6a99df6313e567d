//! The state machine of one shard: applies entries, answers reads, and computes the state hash.
//!
//! Every replica has a [`Machine`]. The replica's *host*, the node, passes it each committed Raft
//! entry in order: on the event loop, until a heavy entry pauses and a job resumes it
//! (`machine/pause.rs`). The host reads between entries. [`Machine::apply`] is a pure function of
//! the state and the entry, so all replicas reach the same state and give the same replies.
//!
//! An entry is empty, a cluster map, an eviction, the verdict on a long script, or batches of
//! commands. Each batch comes from one origin ([`crate::entry`]). The machine applies an entry with
//! batches in this order:
//!
//! 1. The machine compares the leader's state hash with its own. A difference is the only error:
//!    the replicas have diverged.
//! 2. The clock advances to the entry's timestamp, the only source of time (P9). A bounded number
//!    of expired keys is purged, and a bounded number of removed keys is freed.
//! 3. The scripts that the previous entry has deferred run.
//! 4. The batches run in order (`machine/batch.rs`). The origin's session answers a resent command
//!    with its first reply (P7). A command on a key that a cross-shard transaction has locked waits
//!    in the lock queue (`machine/groups.rs`), until a later batch unlocks the key.
//!
//! Only an entry with batches (or a clock entry, which has zero batches) carries a timestamp and a
//! state hash. The other kinds skip these steps, and run at the time of the previous entry.
//!
//! # Invariants
//! - `applied_index` and `clock_ms` never decrease.
//! - A command on a slot is executed only if the shard owns that slot at the generation that the
//!   command names. Scripts and internal requests name the whole shard, and `machine/moves.rs`
//!   refuses those that an older map has routed. A cross-shard call also runs on copies of other
//!   shards' keys (`machine/home.rs`).
//! - Between entries, no command in the lock queue could run, except those that are deferred
//!   because this entry has spent its budget for scripts, because a long script awaits the
//!   leader's verdict (`machine/trial.rs`), or because they wait for memory (`machine/metered.rs`).

mod answers;
mod awaited;
mod batch;
mod buffers;
mod expiring;
mod groups;
mod growth;
mod history;
mod home;
mod key_facts;
mod locks;
mod metered;
pub(crate) mod moves;
mod partners;
mod pause;
mod postponed;
mod reads;
mod scripts;
mod state_hash;
mod trial;
mod two_phase;
mod witness;

use std::borrow::Cow;
use std::collections::VecDeque;

use flotilla_shard::{ClusterMap, Slot, slot_of};

use self::batch::small_batch_commands;
use self::moves::Moves;
use self::pause::{Pause, Place, Progress};
use crate::cluster::map_in;
use crate::command::TABLE_VERSION;
use crate::commands::generic::whole;
use crate::entry::{EntryView, Origin};
use crate::eviction::is_eviction;
use crate::execute::event_loop::{limit_entry, require_job, take_spent};
use crate::following::MARKER;
use crate::index_catalog::Catalog;
use crate::indexes::{Indexes, WORK_PER_ELEMENT};
use crate::keyspace::DATABASES;
use crate::level::Gate;
use crate::metadata::Metadata;
use crate::rare::Limit;
use crate::scope::{Ownership, SlotSet};
use crate::selection::Selection;
use crate::session::Sessions;
use crate::snapshot::SnapshotWriter;
use crate::state::ShardState;

pub use crate::keyspace::LOOKED_AT;
pub use answers::{Answer, Answers, Outcome};
pub use expiring::Expiring;
pub use history::{Commit, Participation, Prepare, TransactionHistory};
pub use reads::ReadOutcome;
pub use state_hash::{CHECKPOINT_INTERVAL, Diverged};
pub use trial::{LongScript, TrialVerdict};
pub use witness::{RequestKey, RunningRequest, Witness};

/// Maximum number of expired keys that one entry purges, plus two for each of its commands and for
/// each key that those give an expiry.
pub const PURGED_PER_ENTRY: usize = 1_024;
/// The same below [`Gate::FastPurges`].
const PURGED_PER_OLD_ENTRY: usize = 128;

/// Maximum number of removed keys that one entry frees.
pub const FREED_PER_ENTRY: usize = 1_024;

/// The keys that an entry may also purge and free for each of its commands.
const PURGED_PER_COMMAND: usize = 2;
const FREED_PER_COMMAND: usize = 4;

/// Processing an element takes about as long as applying this many bytes of payload.
const PAYLOAD_BYTES_PER_ELEMENT: usize = 16;

/// The replicated state of a shard.
#[derive(Debug)]
pub struct Machine {
    /// The keys, and everything else that commands change.
    pub(crate) state: ShardState,
    /// The replies that answer resent commands.
    pub(crate) sessions: Sessions,
    pub(crate) ownership: Ownership,
    pub(crate) moves: Box<Moves>,
    /// The timestamp of the last entry that has one.
    pub(crate) clock_ms: u64,
    pub(crate) applied_index: u64,
    /// The latest state checkpoints, each with its entry's index, oldest first
    /// (`machine/state_hash.rs`).
    pub(crate) checkpoints: VecDeque<(u64, u64)>,
    /// The snapshot that is being written. Not replicated state.
    pub(crate) writer: Option<SnapshotWriter>,
    /// The cluster map; only in the meta shard, and only after the map's first change.
    pub(crate) cluster_map: Option<Box<ClusterMap>>,
    /// The search indexes. Not replicated state.
    pub(crate) indexes: Option<Box<Indexes>>,
    /// The entry that a job must resume.
    pub(crate) pause: Option<Box<Pause>>,
}

impl Machine {
    /// Creates an empty machine that owns these inclusive slot ranges, all at generation 0.
    /// The seed comes from the cluster's founding record.
    pub fn new(hash_seed: u64, owned: &[(Slot, Slot)]) -> Self {
        let owned = SlotSet::from_ranges(owned);
        Self {
            state: ShardState::new(hash_seed),
            sessions: Sessions::default(),
            ownership: Ownership { owned, ..Ownership::default() },
            moves: Box::default(),
            clock_ms: 0,
            applied_index: 0,
            checkpoints: VecDeque::new(),
            writer: None,
            cluster_map: None,
            indexes: None,
            pause: None,
        }
    }

    /// Applies the entry at `index` and adds its commands' outcomes to `answers`. An empty payload
    /// is one of Raft's own entries (a no-op, a configuration) and only advances the applied index.
    /// If the entry has paused, applies its rest.
    ///
    /// # Errors
    /// [`Diverged`]: nothing was applied, and the machine must not be used further.
    ///
    /// # Panics
    /// If the entry is malformed (the leader validated the batches of other nodes, and checksums
    /// have protected the entry since), if its command table version is unknown, if its index was
    /// already applied, or if its timestamp is below the previous one. After a panic the machine
    /// must not be used further.
    pub fn apply(
        &mut self,
        index: u64,
        entry: &[u8],
        answers: &mut Answers,
    ) -> Result<(), Diverged> {
        self.try_apply(index, entry, usize::MAX, |_| true, answers).map(|_| ())
    }

    /// Like `apply`, but pauses before the work exceeds so many `elements`, and then returns false.
    /// The caller must then pass the same entry and answers with the limit `usize::MAX`, and must
    /// not read the machine before.
    ///
    /// Adds outcomes only for the origins that `is_answered` accepts: this replica answers no other
    /// origin.
    pub fn try_apply(
        &mut self,
        index: u64,
        entry: &[u8],
        elements: usize,
        is_answered: impl Fn(Origin) -> bool,
        answers: &mut Answers,
    ) -> Result<bool, Diverged> {
        assert!(index > self.applied_index, "an entry is applied once, in the log's order");
        if !limit_entry(elements, || self.apply_payload(index, entry, &is_answered, answers))? {
            return Ok(false);
        }
        // Reads and snapshots must not see changes that may yet be rolled back.
        assert!(self.state.context.attempt.is_none(), "each attempt ends within its entry");
        self.state.keyspace.end_entry(self.clock_ms);
        self.applied_index = index;
        if index.is_multiple_of(CHECKPOINT_INTERVAL) {
            self.record_checkpoint();
        }
        Ok(true)
    }

    /// Applies an entry of any kind. Returns false if the entry has paused, perhaps at its start.
    #[inline]
    fn apply_payload(
        &mut self,
        index: u64,
        entry: &[u8],
        is_answered: &dyn Fn(Origin) -> bool,
        answers: &mut Answers,
    ) -> Result<bool, Diverged> {
        if let Some(map) = map_in(entry) {
            self.install_map(map);
        } else if is_eviction(entry) {
            self.evict(index, entry);
        } else if trial::is_verdict(entry) {
            if trial::runs_script(entry) && require_job().is_err() {
                return Ok(false);
            }
            self.apply_verdict(index, entry, is_answered, answers);
        } else if !entry.is_empty() {
            let view =
                EntryView::parse_header(entry).expect("the leader writes well-formed entries");
            // Under a final grant, each command first frees all removed keys.
            if view.grant.is_some_and(|grant| grant.is_final) && require_job().is_err() {
                return Ok(false);
            }
            let (mut progress, resumed) = match self.pause.take() {
                Some(pause) => (pause.progress, Some(pause.place)),
                None => (self.begin_batches(index, view)?, None),
            };
            let applied = self.apply_batches(view, &mut progress, resumed, is_answered, answers);
            if let Err(place) = applied {
                self.pause = Some(Box::new(Pause { progress, place }));
                return Ok(false);
            }
            self.end_batches(view, progress);
        }
        Ok(true)
    }

    /// Takes the steps of an entry before its first command.
    #[inline]
    fn begin_batches(&mut self, index: u64, view: EntryView<'_>) -> Result<Progress, Diverged> {
        assert!(view.version <= TABLE_VERSION, "the entry's command table version is unknown");
        // The comparison comes first, so that a diverged replica applies nothing.
        self.compare(view.check)?;
        self.state.begin_entry(index, level_of(view));
        self.begin_metering(view.grant);
        self.state.context.kept_reply_bytes_max = postponed::threshold_bytes(&view);
        self.advance(view.stamp_ms);
        if let Some(ahead_ms) = view.ahead_ms {
            self.state.keyspace.shift_clock(ahead_ms);
        }
        // `look_ahead` has prefetched the keys of an entry with a single batch.
        if view.count() > 1 {
            self.state.keyspace.prefetch(small_batch_commands(view));
        }
        Ok(Progress {
            batches: 0,
            commands: 0,
            expiring_before: self.state.keyspace.expiring(),
            generation_before: self.ownership.generation,
        })
    }

    /// Applies the commands of an entry, from its start or from the place of its pause. An error is
    /// the place at which the entry pauses.
    #[inline]
    fn apply_batches(
        &mut self,
        view: EntryView<'_>,
        progress: &mut Progress,
        resumed: Option<Place>,
        is_answered: &dyn Fn(Origin) -> bool,
        answers: &mut Answers,
    ) -> Result<(), Place> {
        let mut in_batch = None;
        match resumed {
            // Deferred scripts arrived before this entry's batches, and get its budget first.
            None if self.state.transactions.wake_deferred() => {
                self.run_unlocked(is_answered, answers)?;
            }
            None | Some(Place::BeforeBatch) => {}
            Some(Place::InBatch(place)) => in_batch = Some(place),
            Some(Place::InQueue(group, step)) => {
                self.resume_queued(&group, step, is_answered, answers);
                self.run_unlocked(is_answered, answers)?;
            }
        }
        for chunk in view.chunks().skip(progress.batches) {
            progress.commands +=
                self.apply_batch(&chunk, view.room, in_batch.take(), is_answered, answers)?;
            progress.batches += 1;
            // The batch may have released locks.
            if self.state.lock_queue().is_some() {
                self.run_unlocked(is_answered, answers)?;
            }
        }
        Ok(())
    }

    /// Takes the steps of an entry after its last command.
    #[inline]
    fn end_batches(&mut self, view: EntryView<'_>, progress: Progress) {
        // The abort of a cross-shard transaction is recorded only to refuse a late commit. None
        // can arrive once the coordinator's low-water mark has passed the transaction.
        if self.state.transactions.outcomes.has_aborted() {
            let sessions = &self.sessions;
            self.state.transactions.forget_aborted(|id| sessions.is_completed(id));
        }
        // The following removals belong to no client's command.
        self.state.keyspace.set_writer(None, false);
        let Progress { commands: mut executed, expiring_before, generation_before, .. } = progress;
        let level = level_of(view);
        // Purge faster than expiring keys arrive. One script may have set many.
        // A move brings many at no cost.
        if Gate::FastPurges.is_open(level) && self.ownership.generation == generation_before {
            executed += self.state.keyspace.expiring().saturating_sub(expiring_before) as usize;
        }
        self.state.purge(view.stamp_ms, PURGED_PER_COMMAND * executed);
        // A flush puts the slots' tables into the queue of memory to free. One command may have
        // allocated the tables of 64 slots before that, so the freeing must keep pace with the
        // commands too.
        self.state.keyspace.free(FREED_PER_COMMAND * executed);
    }

    /// Prefetches the keys of the small entries that are applied next; larger entries prefetch
    /// their own keys. Changes no state. Panics if [`Machine::apply`] would panic on one of the
    /// entries.
    pub fn look_ahead<'a>(&self, entries: impl Iterator<Item = &'a [u8]>) {
        let entries = entries.map_while(|entry| EntryView::parse_header(entry).ok());
        let short = entries.filter(|entry| entry.count() == 1);
        self.state.keyspace.prefetch(short.flat_map(small_batch_commands));
    }

    /// Removes all keys before another machine replaces this one. The caller must apply no further
    /// entry: this change is in no log. [`Machine::free`] frees them.
    pub fn clear(&mut self) {
        self.cancel_snapshot();
        // An empty catalog drops all search indexes, which are then freed in steps too.
        if let Some(indexes) = &mut self.indexes {
            indexes.follow(&Catalog::default(), &mut self.state.keyspace);
        }
        self.state.keyspace.clear_all();
    }

    /// Whether removed keys are waiting to be freed.
    pub fn has_garbage(&self) -> bool {
        self.state.keyspace.has_garbage()
    }

    /// Frees about `at_most` removed keys; returns whether all are freed. Call this in idle turns.
    pub fn free(&mut self, at_most: usize) -> bool {
        let work = (at_most as u64).saturating_mul(WORK_PER_ELEMENT);
        self.state.keyspace.free(at_most) && self.indexes.as_mut().is_none_or(|it| it.free(work))
    }

    /// Returns and resets the bytes that entries generated beyond their payload: work that the
    /// length of an entry does not show.
    pub fn take_padded(&mut self) -> usize {
        let context = &mut self.state.context;
        std::mem::take(&mut context.generated_bytes) + std::mem::take(&mut context.computed_bytes)
    }

    /// Returns and resets the work of scripts and of the elements that this thread has examined, in
    /// bytes of payload that take as long. [`Machine::take_padded`] then has only copied bytes.
    #[inline]
    pub fn take_computed(&mut self) -> usize {
        std::mem::take(&mut self.state.context.computed_bytes)
            + take_spent() * PAYLOAD_BYTES_PER_ELEMENT
    }

    /// The timestamp of the last applied entry, on the shard's clock: Unix milliseconds plus
    /// [`Machine::ahead_ms`].
    pub fn clock_ms(&self) -> u64 {
        self.clock_ms
    }

    /// Milliseconds by which the shard's clock is ahead of the wall clock: the shard's clock keeps
    /// running when wall clocks are set back (P9).
    pub fn ahead_ms(&self) -> u64 {
        self.state.keyspace.ahead_ms
    }

    /// When the next key expires, on the shard's clock; in the past if keys wait to be purged. The
    /// leader commits a clock entry at that time.
    ///
    /// Scripts that were deferred to the next entry are due at once.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        if self.has_deferred() {
            return Some(0);
        }
        let next_ms = self.state.keyspace.next_expiry_ms()?;
        let Some(metadata) = self.metadata().filter(|it| it.pauses_expiry()) else {
            return Some(next_ms);
        };
        // During `flotilla import --follow`, only the followed Redis removes its expired keys. So a
        // clock entry, which only advances the time, serves only a sweep of the other keys.
        metadata.imported().map(|_| next_ms.max(metadata.sweep().next_step_ms()))
    }

    /// Number of keys, expired ones that were not purged yet included.
    pub fn key_count(&self) -> u64 {
        self.state.keyspace.len()
    }

    /// Number of key lookups by reads on this replica, and number of hits.
    pub fn lookups(&self) -> (u64, u64) {
        self.state.keyspace.lookups()
    }

    /// Number of changes to keys that this replica has applied. Not replicated state.
    pub fn key_changes(&self) -> u64 {
        self.state.keyspace.changes
    }

    /// Number of keys that this replica removed because they expired. Not replicated state.
    pub fn expired(&self) -> u64 {
        self.state.keyspace.expired
    }

    /// The same for the fields of hashes.
    pub fn expired_fields(&self) -> u64 {
        self.state.keyspace.expired_fields
    }

    /// Number of keys that expire.
    pub fn expiring_count(&self) -> u64 {
        self.state.keyspace.expiring()
    }

    /// The non-empty databases above 0, each as (number, keys, expiring keys).
    pub fn other_databases(&self) -> Vec<(u8, u64, u64)> {
        let counted =
            (1..DATABASES).map(|database| (database, self.state.keyspace.database_len(database)));
        let used = counted.filter(|(_, (keys, _))| *keys > 0);
        used.map(|(database, (keys, expiring))| (database, keys, expiring)).collect()
    }

    /// Number of keys of a slot, expired ones that were not purged yet included.
    pub fn slot_key_count(&self, slot: Slot) -> u64 {
        self.state.keyspace.slot_len(slot)
    }

    /// Appends the reply of `CLUSTER GETKEYSINSLOT`.
    pub fn list_slot_keys(&self, slot: Slot, count: usize, out: &mut Vec<u8>) {
        crate::level::set_level(self.state.context.level);
        whole::keys_in_slot(&self.state.keyspace, (slot, count), self.clock_ms, out);
    }

    /// The value of an importer's [`MARKER`], if this shard has that key.
    pub fn import_marker(&self) -> Option<Cow<'_, [u8]>> {
        let database = self.state.imported().map_or(0, Selection::database_of_marker);
        let keyspace = &self.state.keyspace;
        keyspace.short_string(keyspace.table(slot_of(MARKER), database), MARKER, self.clock_ms)
    }

    /// Bytes of keys and values, including the per-key table overhead.
    pub fn bytes(&self) -> u64 {
        self.state.keyspace.bytes()
    }

    /// Returns the cluster's metadata, such as functions and users, if this machine is the meta
    /// shard's and has ever had any. A data shard has only the records that pause expiry.
    pub fn metadata(&self) -> Option<&Metadata> {
        self.state.metadata.as_deref()
    }

    /// Whether the slot is this shard's.
    pub fn owns(&self, slot: Slot) -> bool {
        self.ownership.owned.contains(slot)
    }

    /// The slots of this shard.
    pub fn owned(&self) -> &SlotSet {
        &self.ownership.owned
    }

    /// Returns the generation that commands for a slot must name. It is the same for all slots, and
    /// rises whenever the shard gains or loses keys (P14).
    pub fn generation(&self, _slot: Slot) -> u32 {
        self.ownership.generation
    }

    /// Index of the last applied entry, 0 before the first.
    pub fn applied_index(&self) -> u64 {
        self.applied_index
    }

    /// The lowest incarnation of a node that may still write, if the shard knows the node.
    pub fn min_incarnation(&self, node: u32) -> Option<u64> {
        self.sessions.min_incarnation(node)
    }

    /// Advances the clock, expires watches and keys, and frees removed keys.
    fn advance(&mut self, stamp_ms: u64) {
        assert!(stamp_ms >= self.clock_ms, "stamps never go back");
        let earlier_ms = std::mem::replace(&mut self.clock_ms, stamp_ms);
        self.state.keyspace.expire_watches(stamp_ms);
        let is_fast = Gate::FastPurges.is_open(self.state.context.level);
        let keys_max = if is_fast { PURGED_PER_ENTRY } else { PURGED_PER_OLD_ENTRY };
        self.state.purge(stamp_ms, Limit::Purges.of(keys_max, 1));
        self.state.keyspace.free(FREED_PER_ENTRY);
        // The purge may lag behind, but clients must drop their cached copies of all expired keys.
        if self.state.keyspace.records_changed_keys() {
            self.state.keyspace.note_unpurged(earlier_ms, self.state.expiry_clock(stamp_ms));
        }
    }
}

/// The feature level of an entry: that of its leader, also when a later program replays the entry.
/// The version of the command table is that level plus one.
fn level_of(entry: EntryView<'_>) -> u8 {
    entry.version.saturating_sub(1) as u8
}
