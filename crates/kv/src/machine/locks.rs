//! The locks that commands need, and the checks of reads against the lock queue (P16).

use flotilla_shard::{Gate, slot_of};
use smallvec::smallvec;

use super::Machine;
use super::groups::Group;
use crate::args::Args;
use crate::command::{Role, Spec, entry_of};
use crate::entry::{Chunk, ChunkCommand, WHOLE_SHARD};
use crate::execute::home_call::{ShardDumps, commands_of};
use crate::execute::transaction_commands::{attempted_watch, begun_by, watcher_in};
use crate::keyspace::Watcher;
use crate::scope::SlotSet;
use crate::scripts::{ScriptCall, declared_keys_at, is_script};
use crate::state::ShardState;
use crate::transactions::{LockQueue, LockSet, OpenTransaction, TransactionId};

/// A pseudo slot without keys: with a sender number, it names a connection in the lock queue.
const SENDERS: u16 = WHOLE_SHARD;

impl Machine {
    /// Whether a read from this sender (a node and one of its connections) conflicts with an entry
    /// of the lock queue ahead of position `before`.
    pub fn has_lock_conflict(
        &self,
        from: (u32, u8),
        args: Args<'_>,
        slot: u16,
        before: u64,
    ) -> bool {
        let Some(lock_queue) = self.state.lock_queue() else { return false };
        let read = ChunkCommand { seq: 0, slot, generation: 0, joined: false, args };
        let (node, sender) = from;
        let locks = locks_of(
            &self.state,
            &self.ownership.owned,
            (node, sender),
            &smallvec![read],
            self.clock_ms,
        );
        lock_queue.has_lock_conflict(&locks, before)
    }

    /// Whether joined reads could see a later state than a transaction's, and miss that
    /// transaction. It holds one of the keys, and since it was prepared that key has expired, or
    /// one of several keys has changed.
    /// Reads with a mark are validated later, and never count.
    #[doc(hidden)]
    pub fn may_miss_transaction<'a>(&self, reads: impl Iterator<Item = Args<'a>>) -> bool {
        let keyspace = &self.state.keyspace;
        let Some(lock_queue) = self.state.lock_queue() else { return false };
        let (mut keys, mut prepared, mut changed) = (0, u64::MAX, 0);
        for args in reads {
            let Some(spec) = entry_of(args) else { continue };
            if spec.role == Role::Mark {
                return false;
            }
            if spec.role == Role::Search && self.has_held_key_expired(lock_queue) {
                return true;
            }
            for (_, key) in spec.keys(args).into_iter().flatten() {
                let slot = slot_of(key);
                let table = keyspace.table(slot, args.database());
                if let Some((index, ms)) = lock_queue.held_since(keyspace.locked_key(slot.0, key)) {
                    let due_ms = keyspace.find(table, key, ms).and_then(|found| found.due_ms());
                    if due_ms.is_some_and(|due_ms| ms < due_ms && due_ms <= self.clock_ms) {
                        return true;
                    }
                    prepared = prepared.min(index);
                }
                changed = changed.max(keyspace.changed_at(table));
                keys += 1;
            }
        }
        keys > 1 && prepared < changed
    }

    /// Whether a queued command other than a read-only script may lock a key of this read.
    #[doc(hidden)]
    pub fn is_locked_for_change(&self, read: Args<'_>) -> bool {
        let Some(lock_queue) = self.state.lock_queue() else { return false };
        let Some(spec) = entry_of(read) else { return false };
        let locked_key = |(_, key)| self.state.keyspace.locked_key(slot_of(key).0, key);
        let keys: Vec<_> = spec.keys(read).into_iter().flatten().map(locked_key).collect();
        lock_queue.groups().any(|group| {
            let chunk = Chunk::validated(group);
            let rest: Group<'_> =
                chunk.commands().filter(|it| !ScriptCall::forbids_writes(it.args)).collect();
            if rest.is_empty() {
                return false;
            }
            let locks = locks_of(&self.state, &self.ownership.owned, (0, 0), &rest, self.clock_ms);
            // A script can write keys that it does not declare.
            let has_script = rest.iter().any(|command| is_script(command.args));
            has_script || locks.whole || keys.iter().any(|key| locks.has(*key))
        })
    }

    /// Whether any key has expired since a transaction began to hold that key.
    fn has_held_key_expired(&self, lock_queue: &LockQueue) -> bool {
        let Some(first_ms) = lock_queue.held().map(|it| it.since_ms).min() else { return false };
        let mut due = self.state.keyspace.locks_due_between(first_ms, self.clock_ms);
        due.any(|(key, due_ms)| lock_queue.held_since(key).is_some_and(|(_, ms)| ms < due_ms))
    }

    /// The position at the end of the lock queue; `None` if the queue is empty.
    pub fn lock_queue_end(&self) -> Option<u64> {
        self.state.lock_queue().map(|_| self.state.next_place())
    }

    /// The unfinished cross-shard transactions in which this shard participates.
    pub fn open_transactions(&self) -> impl Iterator<Item = OpenTransaction> {
        let held = self.state.lock_queue().into_iter().flat_map(LockQueue::held);
        held.chain(self.state.transactions.outcomes.committed())
    }

    /// The transactions that hold locks in this shard, or wait for them.
    #[doc(hidden)]
    pub fn queued_transactions(&self) -> impl Iterator<Item = TransactionId> {
        self.state.lock_queue().into_iter().flat_map(LockQueue::transactions)
    }

    /// The lent values that a committed call has changed in this shard, its home.
    #[doc(hidden)]
    pub fn results_of(&self, id: TransactionId) -> ShardDumps {
        self.state.transactions.outcomes.results(id).cloned().unwrap_or_default()
    }

    /// Whether the shard participates in any unfinished cross-shard transaction.
    pub fn has_open_transactions(&self) -> bool {
        self.state.lock_queue().is_some() || self.state.transactions.outcomes.has_committed()
    }
}

/// The locks that a group needs: its keys, and its connection, so that the group waits behind the
/// connection's earlier commands.
pub(super) fn locks_of(
    state: &ShardState,
    owned: &SlotSet,
    (node, sender): (u32, u8),
    group: &Group<'_>,
    now_ms: u64,
) -> LockSet {
    let (keyspace, level) = (&state.keyspace, state.context.level);
    let (mut keys, mut whole) = (Vec::with_capacity(group.len() + 1), false);
    let is_of_node = |command: &ChunkCommand<'_>| {
        let spec = entry_of(command.args).filter(|_| command.slot == WHOLE_SHARD);
        spec.is_some_and(Spec::is_own)
    };
    let first =
        entry_of(group[0].args).filter(|_| Gate::Packs.is_open(level)).map(|spec| spec.role);
    if is_script(group[0].args) || !is_of_node(&group[0]) || first == Some(Role::CheckWatch) {
        keys.push((SENDERS, u64::from(node) << 8 | u64::from(sender)));
    }
    // The end of a watch must not overtake a `WATCH` that waits for a locked key.
    if first == Some(Role::ChangeWatch)
        && let Some(watcher) = Watcher::of(group[0].args)
    {
        keys.push((SENDERS, 1 << 63 | u64::from(watcher.node) << 40 ^ watcher.client));
    }
    for ChunkCommand { slot, args, .. } in group {
        if let Some(declared) = ScriptCall::keys_of(*args) {
            keys.extend(declared.map(|key| keyspace.locked_key(slot_of(key).0, key)));
            continue;
        }
        let Some(spec) = entry_of(*args) else { continue };
        if spec.role == Role::Compute {
            let declared = commands_of(*args)
                .flat_map(|command| declared_keys_at(command, level))
                .filter(|it| owned.has_key(slot_of(it), it));
            keys.extend(declared.map(|key| keyspace.locked_key(slot_of(key).0, key)));
        }
        if spec.reads_pattern_keys(*args) {
            whole = true;
            // A dry run restores only the listed keys, so the destination must be among them.
            let named = spec
                .keys_at(*args, level)
                .into_iter()
                .flatten()
                .filter(|_| Gate::SortOverShards.is_open(level));
            keys.extend(named.map(|(_, key)| keyspace.locked_key(slot_of(key).0, key)));
        } else if let Some(key) = spec.only_key(*args).filter(|_| *slot != WHOLE_SHARD) {
            keys.push(keyspace.locked_key(*slot, key));
        } else if *slot != WHOLE_SHARD {
            let named = spec.keys_at(*args, level).into_iter().flatten();
            keys.extend(named.map(|(_, key)| keyspace.locked_key(slot_of(key).0, key)));
        } else if !spec.is_own() || spec.merge_of_shards().is_some() {
            whole = true;
        } else if let Some(watcher) = watcher_in(*args)
            .or_else(|| attempted_watch(*args).filter(|_| Gate::OrderedLocks.is_open(level)))
        {
            keys.extend(keyspace.untouched(watcher, now_ms).into_iter().flatten());
        }
    }
    // A transaction without keys here must still wait for the whole-shard lock that opens a feed.
    if keys.is_empty()
        && Gate::Feeds.is_open(level)
        && let Some(id) = begun_by(group[0].args)
    {
        keys.push((0, u64::from(id.node) << 40 ^ id.number));
    }
    LockSet::new(keys, whole)
}
