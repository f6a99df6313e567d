//! The state machine of one shard: applies entries, answers reads, and computes the state hash.
//!
//! [`Machine::apply`] is a pure function of the state and the entry. The function first advances
//! the clock to the entry's timestamp (P9), purges a bounded number of expired keys and frees a
//! bounded number of removed keys. Then the function checks each batch's commands, in order,
//! against their origin's session (P7) and against slot ownership, and executes the commands that
//! pass. Applying fails in one case only: the entry carries a checkpoint hash that differs from the
//! hash this machine recorded, so the replicas have diverged.
//!
//! Invariants: `applied_index` and `clock_ms` never decrease; a command is executed only if the
//! shard owns the slot at the generation that the command names.

mod awaited;
mod cost;
mod expiring;
mod groups;
mod scripts;

use std::collections::VecDeque;
use std::ops::Range;

use flotilla_resp::encode;
use flotilla_shard::{ClusterMap, Slot};
use thiserror::Error;

use crate::args::Args;
use crate::cluster::map_in;
use crate::command::TABLE_VERSION;
use crate::documents::Documents;
use crate::entry::{Chunk, ChunkCommand, EntryView, Origin, WHOLE_SHARD};
use crate::execute;
use crate::hashing::{chain, hash_bytes, hash_words};
use crate::keyspace::DATABASES;
pub use crate::keyspace::LOOKED_AT;
use crate::scope::{Ownership, Scope, SlotSet};
use crate::session::{Admission, Position, Session, Sessions, UNSETTLED_REPLY_BYTES_MAX};
use crate::snapshot::SnapshotWriter;
use crate::state::ShardState;
use crate::transactions::{LockQueue, OpenTransaction};
pub use expiring::Expiring;
use groups::AnswerSink;

/// Maximum number of expired keys that one entry purges, plus two per command of the entry.
pub const PURGED_PER_ENTRY: usize = 128;

/// Maximum number of removed keys that one entry frees.
pub const FREED_PER_ENTRY: usize = 1_024;

/// The state hash is recorded after each entry whose index is a multiple of this.
pub const CHECKPOINT_INTERVAL: u64 = 1_024;

/// Number of checkpoints kept, so that a long-delayed entry still finds the checkpoint it names.
const CHECKPOINTS_KEPT: usize = 4;

/// Minimum number of commands in a batch for which prefetching their keys pays off.
const PREFETCH_MIN: usize = 4;

/// The replicated state of a shard.
#[derive(Debug)]
pub struct Machine {
    pub(crate) state: ShardState,
    pub(crate) sessions: Sessions,
    pub(crate) ownership: Ownership,
    pub(crate) clock_ms: u64,
    pub(crate) applied_index: u64,
    pub(crate) checkpoints: VecDeque<(u64, u64)>,
    pub(crate) writer: Option<SnapshotWriter>,
    /// The cluster map; only in the meta shard, and only after the map's first change.
    pub(crate) cluster_map: Option<Box<ClusterMap>>,
}

/// This replica's state differs from the leader's. One of the two is wrong, and this replica must
/// halt (P13).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("state diverged at index {index}: hash {own:016x} here, {theirs:016x} on the leader")]
pub struct Diverged {
    /// The checkpoint's index.
    pub index: u64,
    /// The state hash recorded here.
    pub own: u64,
    /// The state hash that the entry names.
    pub theirs: u64,
}

/// The outcomes and replies of the commands of applied entries.
#[derive(Clone, Debug, Default)]
pub struct Answers {
    answers: Vec<Answer>,
    bytes: Vec<u8>,
}

/// The outcome of one command, with the command's identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Answer {
    /// The origin that sent the command.
    pub origin: Origin,
    /// The epoch of the attempt.
    pub epoch: u64,
    /// The command's sequence number.
    pub seq: u64,
    /// The command's outcome.
    pub outcome: Outcome,
}

/// The outcome of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Executed, now or by an earlier attempt; [`Answers::reply`] has the RESP3 bytes.
    Reply(Range<usize>),
    /// Not executed by this attempt, and never will be.
    Void,
    /// Not executed: the shard does not own the slot at the generation that the command names.
    NotOwner,
    /// Not executed: the origin's node must take an incarnation above this one.
    Refused {
        /// The lowest incarnation that is not fenced off.
        min_incarnation: u64,
    },
}

/// The outcome of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadOutcome {
    /// The reply was written.
    Done,
    /// No reply was written: the shard does not own the slot at the generation named.
    NotOwner,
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
            clock_ms: 0,
            applied_index: 0,
            checkpoints: VecDeque::new(),
            writer: None,
            cluster_map: None,
        }
    }

    /// Applies the entry at `index` and adds its commands' outcomes to `answers`. An empty payload
    /// is one of Raft's own entries (a no-op, a configuration) and only advances the applied index.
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
        self.apply_for(index, entry, |_| true, answers)
    }

    /// Like `apply`, but adds outcomes only for the origins that `is_answered` accepts: this
    /// replica answers no other origin.
    pub fn apply_for(
        &mut self,
        index: u64,
        entry: &[u8],
        is_answered: impl Fn(Origin) -> bool,
        answers: &mut Answers,
    ) -> Result<(), Diverged> {
        assert!(index > self.applied_index, "an entry is applied once, in the log's order");
        if let Some(map) = map_in(entry) {
            self.install_map(map);
        } else if !entry.is_empty() {
            let view =
                EntryView::parse_header(entry).expect("the leader writes well-formed entries");
            assert!(view.version <= TABLE_VERSION, "the entry's command table version is unknown");
            self.compare(view.check)?;
            self.state.begin_entry(index, view.version.saturating_sub(1) as u8);
            self.advance(view.stamp_ms);
            if let Some(ahead_ms) = view.ahead_ms {
                self.state.keyspace.ahead_ms = ahead_ms;
            }
            if view.count() > 1 {
                _ = self.state.keyspace.prefetch_keys(small_batch_commands(view));
            }
            if self.state.transactions.wake_deferred() {
                self.resume_unlocked(&is_answered, answers);
            }
            let chunks = view.chunks();
            let mut executed = 0;
            for chunk in chunks {
                executed += self.apply_batch(&chunk, &is_answered, answers);
                if self.state.lock_queue().is_some() {
                    self.resume_unlocked(&is_answered, answers);
                }
            }
            if self.state.transactions.outcomes.has_aborted() {
                let sessions = &self.sessions;
                self.state.transactions.forget_aborted(|id| sessions.is_completed(id));
            }
            // Each command may have set an expiring key: purge faster than such keys arrive.
            self.state.purge(view.stamp_ms, 2 * executed);
            // Each command may also have allocated a page of slots that another one removed.
            self.state.keyspace.free(4 * executed);
        }
        self.applied_index = index;
        if index.is_multiple_of(CHECKPOINT_INTERVAL) {
            self.checkpoints.push_back((index, self.state_hash()));
            if self.checkpoints.len() > CHECKPOINTS_KEPT {
                self.checkpoints.pop_front();
            }
        }
        Ok(())
    }

    /// Prefetches the keys of the small entries that are applied next; larger entries prefetch
    /// their own keys. Changes no state. Panics if [`Machine::apply`] would panic on one of the
    /// entries.
    pub fn look_ahead<'a>(&self, entries: impl Iterator<Item = &'a [u8]>) {
        let entries = entries.map_while(|entry| EntryView::parse_header(entry).ok());
        let short = entries.filter(|entry| entry.count() == 1);
        _ = self.state.keyspace.prefetch_keys(short.flat_map(small_batch_commands));
    }

    /// Prefetches the keys of the next reads, given with their slots: up to [`LOOKED_AT`] reads.
    pub fn look_ahead_of<'a>(&self, reads: impl Iterator<Item = (u16, Args<'a>)>) {
        _ = self.state.keyspace.prefetch_keys(reads);
    }

    /// Sets the feature level for the reads that follow. Each entry names its own level, and an
    /// idle shard has no entry of the cluster's present level.
    pub fn set_read_level(&mut self, level: u8) {
        self.state.set_level(level);
    }

    /// Answers a read from the applied state and appends the RESP3 reply to `out`. `now_ms` is the
    /// leader's reading of the shard's clock and affects only the remaining TTLs (P9); the applied
    /// clock decides which keys have expired.
    pub fn read(
        &self,
        args: Args<'_>,
        slot: u16,
        generation: u32,
        now_ms: u64,
        out: &mut Vec<u8>,
    ) -> ReadOutcome {
        let Some(scope) = self.read_scope(slot, generation, now_ms) else {
            return ReadOutcome::NotOwner;
        };
        self.state.view().read(&scope, args, out);
        ReadOutcome::Done
    }

    /// Like [`Machine::read`], but returns `None` and appends nothing if the read would process
    /// more than `elements` elements, or have a reply of that order.
    #[inline]
    pub fn try_read(
        &self,
        args: Args<'_>,
        (slot, generation): (u16, u32),
        now_ms: u64,
        elements: usize,
        out: &mut Vec<u8>,
    ) -> Option<ReadOutcome> {
        let Some(scope) = self.read_scope(slot, generation, now_ms) else {
            return Some(ReadOutcome::NotOwner);
        };
        self.state.view().try_read(&scope, args, elements, out).then_some(ReadOutcome::Done)
    }

    #[inline]
    fn read_scope(&self, slot: u16, generation: u32, now_ms: u64) -> Option<Scope<'_>> {
        let scope = scope_of(&self.ownership, slot, generation, self.clock_ms)?;
        Some(Scope { ttl_clock_ms: now_ms.max(self.clock_ms), ..scope })
    }

    /// The keys that expire after the applied clock and no later than `clock_ms`. The leader must
    /// commit a clock entry before it answers a read of such a key (P9).
    pub fn expiring_by(&self, clock_ms: u64) -> Expiring<'_> {
        Expiring::new(&self.state.keyspace, (self.clock_ms, clock_ms))
    }

    /// The unfinished cross-shard transactions in which this shard participates.
    pub fn open_transactions(&self) -> impl Iterator<Item = OpenTransaction> {
        let held = self.state.lock_queue().into_iter().flat_map(LockQueue::held);
        held.chain(self.state.transactions.outcomes.committed())
    }

    /// Whether the shard participates in any unfinished cross-shard transaction.
    pub fn has_open_transactions(&self) -> bool {
        self.state.lock_queue().is_some() || self.state.transactions.outcomes.has_committed()
    }

    /// Removes all keys, for when another machine replaces this one. [`Machine::free`] frees them.
    pub fn clear(&mut self) {
        self.cancel_snapshot();
        self.state.keyspace.clear_all();
    }

    /// Whether removed keys are waiting to be freed.
    pub fn has_garbage(&self) -> bool {
        self.state.keyspace.has_garbage()
    }

    /// Frees about `at_most` removed keys; returns whether all are freed. Call this in idle turns.
    pub fn free(&mut self, at_most: usize) -> bool {
        self.state.keyspace.free(at_most)
    }

    /// Returns and resets the bytes that entries generated beyond their payload: work that the
    /// length of an entry does not show.
    pub fn take_padded(&mut self) -> usize {
        std::mem::take(&mut self.state.context.generated_bytes)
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
        let is_deferred = self.state.lock_queue().is_some_and(LockQueue::has_deferred);
        if is_deferred { Some(0) } else { self.state.keyspace.next_expiry_ms() }
    }

    /// Number of keys, expired ones that were not purged yet included.
    pub fn key_count(&self) -> u64 {
        self.state.keyspace.len()
    }

    /// Number of key lookups by reads on this replica, and number of hits.
    pub fn lookups(&self) -> (u64, u64) {
        self.state.keyspace.lookups()
    }

    /// Number of changes to keys since this replica began its last snapshot. Not replicated state.
    pub fn changes_since_snapshot(&self) -> u64 {
        self.state.keyspace.changes
    }

    /// Number of keys that this replica removed because they expired. Not replicated state.
    pub fn expired(&self) -> u64 {
        self.state.keyspace.expired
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

    /// Bytes of keys and values, including the per-key table overhead.
    pub fn bytes(&self) -> u64 {
        self.state.keyspace.bytes()
    }

    /// Returns the documents, if this machine is the meta shard's and has ever had any.
    pub fn documents(&self) -> Option<&Documents> {
        self.state.documents.as_deref()
    }

    /// Whether the slot is this shard's.
    pub fn owns(&self, slot: Slot) -> bool {
        self.ownership.owned.contains(slot)
    }

    /// The slots of this shard.
    pub fn owned(&self) -> &SlotSet {
        &self.ownership.owned
    }

    /// Returns a slot's ownership generation (P7): the number of times that the slot has moved.
    pub fn generation(&self, slot: Slot) -> u32 {
        self.ownership.generation(slot)
    }

    /// Index of the last applied entry, 0 before the first.
    pub fn applied_index(&self) -> u64 {
        self.applied_index
    }

    /// The lowest incarnation of a node that may still write, if the shard knows the node.
    pub fn min_incarnation(&self, node: u32) -> Option<u64> {
        self.sessions.min_incarnation(node)
    }

    /// A hash of the whole replicated state: equal on all replicas at the same index. The cost
    /// grows with the number of replies cached in sessions, not with the number of keys.
    pub fn state_hash(&self) -> u64 {
        let hash = self.state_hash_with(self.state.keyspace.digest(), self.state.keyspace.len());
        match self.state.keyspace.ahead_ms {
            0 => hash,
            ahead_ms => hash_words(hash, ahead_ms, 0),
        }
    }

    /// The state hash for keys with this digest and count, ignoring the clock offset.
    pub(crate) fn state_hash_with(&self, keys_digest: u64, keys: u64) -> u64 {
        let owned = self.ownership.digest();
        let keys = match self.state.keyspace.swapped_databases() {
            None => keys,
            Some(databases) => hash_words(keys, hash_bytes(&databases), 0),
        };
        let keys = hash_words(keys_digest, keys, self.sessions.digest());
        let data = hash_words(self.clock_ms, keys, owned);
        let data =
            self.state.keyspace.watches().map_or(data, |it| hash_words(data, it.digest(), 0));
        let data = self.state.transactions.to_bytes().map_or(data, |bytes| chain(data, &bytes));
        let others = [self.documents().map_or(0, Documents::digest), self.state.scripts.digest()];
        let data = match others {
            [0, 0] => data,
            [documents, scripts] => hash_words(data, documents, scripts),
        };
        self.cluster_map().map_or(data, |map| chain(data, &map.encode()))
    }

    /// Index and state hash of the latest checkpoint, for the entries that this leader proposes.
    pub fn checkpoint(&self) -> Option<(u64, u64)> {
        self.checkpoints.back().copied()
    }

    /// Compares the leader's checkpoint with the local one at the same index, if that is still
    /// kept.
    fn compare(&self, check: Option<(u64, u64)>) -> Result<(), Diverged> {
        let Some((index, theirs)) = check else { return Ok(()) };
        match self.checkpoints.iter().find(|&&(at, _)| at == index) {
            Some(&(_, own)) if own != theirs => Err(Diverged { index, own, theirs }),
            _ => Ok(()),
        }
    }

    /// Advances the clock, expires watches and keys, and frees removed keys.
    fn advance(&mut self, stamp_ms: u64) {
        assert!(stamp_ms >= self.clock_ms, "stamps never go back");
        self.clock_ms = stamp_ms;
        self.state.keyspace.expire_watches(stamp_ms);
        self.state.purge(stamp_ms, PURGED_PER_ENTRY);
        self.state.keyspace.free(FREED_PER_ENTRY);
    }

    /// Applies a batch. Returns the number of commands processed, which is equal on all replicas.
    fn apply_batch(
        &mut self,
        chunk: &Chunk<'_>,
        answers_origin: &impl Fn(Origin) -> bool,
        answers: &mut Answers,
    ) -> usize {
        let head = chunk.head();
        let is_answered = answers_origin(head.origin);
        let refused = match self.sessions.admit(&head) {
            Admission::Void => Outcome::Void,
            Admission::Refused { min_incarnation } => Outcome::Refused { min_incarnation },
            Admission::Session(session) => {
                if head.unsettled.is_some() && self.state.lock_queue().is_some() {
                    self.state.transactions.lock_queue_mut().remove_abandoned(&head);
                }
                let mut at = Execution {
                    state: &mut self.state,
                    ownership: &self.ownership,
                    clock_ms: self.clock_ms,
                    session,
                };
                let mut sink = AnswerSink::new(answers, &head, is_answered);
                let mut commands = chunk.commands_with_sender();
                while commands.len() > 0 {
                    let prefetches =
                        commands.len() >= PREFETCH_MIN && at.state.lock_queue().is_none();
                    let hashes = prefetches.then(|| {
                        let next =
                            commands.clone().map(|(command, _)| (command.slot, command.args));
                        at.state.keyspace.prefetch_keys(next)
                    });
                    for number in 0..LOOKED_AT {
                        let Some((command, sender)) = commands.next() else { break };
                        if command.slot == WHOLE_SHARD || at.state.lock_queue().is_some() {
                            at.execute_joined((command, sender), &mut commands, &mut sink);
                            break;
                        }
                        let hash = hashes.as_ref().map(|hashes| hashes[number]);
                        let outcome = at.execute(&command, hash, &mut sink.answers.bytes);
                        sink.report(command.seq, outcome);
                    }
                }
                return chunk.count();
            }
        };
        let mut sink = AnswerSink::new(answers, &head, is_answered);
        chunk.commands().for_each(|command| sink.report(command.seq, refused.clone()));
        0
    }
}

/// The commands, with their slots, of the batches that are too small to prefetch on their own.
fn small_batch_commands(entry: EntryView<'_>) -> impl Iterator<Item = (u16, Args<'_>)> {
    let chunks = entry.chunks().filter(|chunk| chunk.count() < PREFETCH_MIN);
    chunks.flat_map(|chunk| chunk.commands()).map(|command| (command.slot, command.args))
}

/// The reply to a command that was not executed because the session's reply cache is full.
const REPLY_CACHE_FULL: &str = "ERR the command was not executed: replies of 64 MiB to this node's \
     earlier commands are not taken yet; send fewer at once";

/// The state on which the commands of one batch are executed.
struct Execution<'a> {
    state: &'a mut ShardState,
    ownership: &'a Ownership,
    clock_ms: u64,
    session: &'a mut Session,
}

impl Execution<'_> {
    /// Records and writes `reply` without executing the command; a retry gets the same reply.
    #[cold]
    fn reply_without_executing(
        &mut self,
        command: &ChunkCommand<'_>,
        reply: impl Fn(&mut Vec<u8>),
        out: &mut Vec<u8>,
    ) -> Outcome {
        let start = out.len();
        match self.session.position(command.seq) {
            Position::Void => return Outcome::Void,
            Position::Recorded(reply) => out.extend_from_slice(reply),
            Position::New(place) => {
                reply(out);
                self.session.record_at(place, command.seq, command.slot, &out[start..]);
            }
        }
        Outcome::Reply(start..out.len())
    }

    /// Whether a command must be rejected because earlier replies fill the session's reply cache.
    #[inline]
    fn is_reply_cache_full(&self, command: &ChunkCommand<'_>) -> bool {
        self.session.reply_bytes() >= UNSETTLED_REPLY_BYTES_MAX
            && execute::may_have_long_reply(command.args)
    }

    /// Executes a command at most once and appends its reply to `out`. `hash` is the hash of the
    /// first argument, if known.
    #[inline]
    fn execute(
        &mut self,
        command: &ChunkCommand<'_>,
        hash: Option<u64>,
        out: &mut Vec<u8>,
    ) -> Outcome {
        let start = out.len();
        match self.session.position(command.seq) {
            Position::Void => return Outcome::Void,
            Position::Recorded(reply) => out.extend_from_slice(reply),
            Position::New(place) => {
                let (slot, generation) = (command.slot, command.generation);
                let scope = scope_of(self.ownership, slot, generation, self.clock_ms);
                let Some(scope) = scope else { return Outcome::NotOwner };
                if self.is_reply_cache_full(command) {
                    // Long replies of short commands must not fill the memory of every replica.
                    encode::error(out, REPLY_CACHE_FULL);
                } else {
                    self.state.write_hashed(&scope, command.args, hash, out);
                }
                self.session.record_at(place, command.seq, command.slot, &out[start..]);
            }
        }
        Outcome::Reply(start..out.len())
    }
}

/// The command's scope, if the shard owns the slot at the generation that the command names.
fn scope_of(ownership: &Ownership, slot: u16, generation: u32, now_ms: u64) -> Option<Scope<'_>> {
    let whole = slot == WHOLE_SHARD;
    if !whole && !ownership.admits(Slot(slot), generation) {
        return None;
    }
    let slot = (!whole).then_some(Slot(slot));
    Some(Scope { slot, now_ms, ttl_clock_ms: now_ms, owned: &ownership.owned })
}

impl Answers {
    /// The answers, in the order of the commands.
    pub fn iter(&self) -> std::slice::Iter<'_, Answer> {
        self.answers.iter()
    }

    /// The reply of one of these answers, as RESP3 bytes; empty if its command has none.
    pub fn reply(&self, answer: &Answer) -> &[u8] {
        match &answer.outcome {
            Outcome::Reply(range) => &self.bytes[range.clone()],
            Outcome::Void | Outcome::NotOwner | Outcome::Refused { .. } => &[],
        }
    }

    /// The bytes of all replies; each outcome names the range of its reply.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Number of answers.
    pub fn len(&self) -> usize {
        self.answers.len()
    }

    /// Whether there are no answers.
    pub fn is_empty(&self) -> bool {
        self.answers.is_empty()
    }

    /// Removes all answers and keeps the allocation, up to a limit.
    pub fn clear(&mut self) {
        const KEPT_BYTES: usize = 1 << 20;
        self.answers.clear();
        self.bytes.clear();
        self.bytes.shrink_to(KEPT_BYTES);
    }
}

impl<'a> IntoIterator for &'a Answers {
    type Item = &'a Answer;
    type IntoIter = std::slice::Iter<'a, Answer>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}
