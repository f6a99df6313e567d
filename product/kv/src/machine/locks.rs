//! The locks that commands need, and the checks of reads against the lock queue (P16).
//!
//! A cross-shard transaction locks its keys from its prepare to its decision. Commands that need
//! such a key take a numbered place in the [lock queue](crate::transactions). [`locks_of`] computes
//! the locks of a command group. The lock queue is replicated and hashed, so every replica must
//! compute the same locks: each rule that a later feature level has added stands behind a `Gate`.
//!
//! A read is in no log, and takes no place. The leader keeps the read in memory, and asks the
//! methods of [`Machine`] here whether the read must wait
//! (`node-shards/src/leader/read_queue/locked.rs`). Those methods change nothing.
//!
//! Beside real keys, a group locks *pseudo keys*, which only order groups:
//!
//! | slot | hash | orders |
//! |---|---|---|
//! | [`SENDERS`] | node and connection | the commands of one connection |
//! | [`SENDERS`] | bit 63, node and watch | the requests for one watch |
//! | 0 | node and transaction | a transaction without keys, behind a lock on the whole shard |
//!
//! A collision of two such hashes only causes a needless wait.

use flotilla_shard::slot_of;
use smallvec::SmallVec;

use super::Machine;
use super::groups::Group;
use crate::args::Args;
use crate::command::{Role, Spec, entry_of};
use crate::entry::{Chunk, ChunkCommand, WHOLE_SHARD};
use crate::execute::home_call::{ShardDumps, commands_of};
use crate::execute::transaction_commands::{attempted_watch, begun_by, watcher_in};
use crate::keyspace::Watcher;
use crate::level::Gate;
use crate::scope::SlotSet;
use crate::scripts::{ScriptCall, declared_keys_at, is_script};
use crate::state::ShardState;
use crate::transactions::{LockQueue, LockSet, OpenTransaction, TransactionId};

/// The slot of the pseudo keys for connections and watches. No real key has this slot.
const SENDERS: u16 = WHOLE_SHARD;

impl Machine {
    /// Whether a read conflicts with a place of the lock queue ahead of the place `before`. `from`
    /// is the read's node and the number of its connection. Later places don't count, so that
    /// steady writes can't starve the read.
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
            &SmallVec::from([read]),
            self.clock_ms,
        );
        lock_queue.has_lock_conflict(&locks, before)
    }

    /// Whether one transaction has locked the whole shard.
    pub fn is_locked_whole(&self) -> bool {
        self.state.lock_queue().is_some_and(LockQueue::is_held_whole)
    }

    /// The place of the command that has waited longest in the lock queue.
    pub fn first_waiting_place(&self) -> Option<u64> {
        self.state.lock_queue()?.first_waiter()
    }

    /// Whether reads that are served together must also wait for a transaction that was prepared
    /// after their arrival. That transaction may have committed in another shard, and the reads
    /// must not show a later state without its changes. The danger exists if the transaction holds
    /// one of the keys, and since its prepare that key has expired, or one of several keys has
    /// changed.
    pub fn may_miss_transaction<'a>(&self, reads: impl Iterator<Item = Args<'a>>) -> bool {
        let keyspace = &self.state.keyspace;
        let Some(lock_queue) = self.state.lock_queue() else { return false };
        let mut keys = 0;
        let mut first_prepare_index = u64::MAX;
        let mut last_change_index = 0;
        for args in reads {
            let Some(spec) = entry_of(args) else { continue };
            // These reads are part of a cross-shard read, which validates its values afterwards.
            if spec.role == Role::Mark {
                return false;
            }
            // A search names no keys, and may see any of them.
            if spec.role == Role::Search && self.has_held_key_expired() {
                return true;
            }
            for (_, key) in spec.keys(args).into_iter().flatten() {
                let slot = slot_of(key);
                let table = keyspace.table(slot, args.database());
                // The index and the clock of the entry that has prepared the key's holder.
                if let Some((index, ms)) = lock_queue.held_since(keyspace.locked_key(slot.0, key)) {
                    // The transaction runs at the time of its prepare, and may extend the key's
                    // life. A read must not find the key gone, and a later read find it alive.
                    let due_ms = keyspace.find(table, key, ms).and_then(|found| found.due_ms());
                    if due_ms.is_some_and(|due_ms| ms < due_ms && due_ms <= self.clock_ms) {
                        return true;
                    }
                    first_prepare_index = first_prepare_index.min(index);
                }
                last_change_index = last_change_index.max(keyspace.changed_at(table));
                keys += 1;
            }
        }
        // A read of a single key can always take effect before the transaction.
        keys > 1 && first_prepare_index < last_change_index
    }

    /// Whether a queued command other than a read-only script may lock a key of this read. Only the
    /// simulator's checker of reads asks.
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
            // Only real keys are compared, so the connection does not matter.
            let any_sender = (0, 0);
            let locks =
                locks_of(&self.state, &self.ownership.owned, any_sender, &rest, self.clock_ms);
            // A script can write keys that it does not declare.
            let has_script = rest.iter().any(|command| is_script(command.args));
            has_script || locks.whole || keys.iter().any(|key| locks.has(*key))
        })
    }

    /// Whether any key has expired since a transaction began to hold that key.
    pub fn has_held_key_expired(&self) -> bool {
        let Some(lock_queue) = self.state.lock_queue() else { return false };
        let Some(first_ms) = lock_queue.held().map(|it| it.since_ms).min() else { return false };
        let mut due = self.state.keyspace.locks_due_between(first_ms, self.clock_ms);
        due.any(|(key, due_ms)| lock_queue.held_since(key).is_some_and(|(_, ms)| ms < due_ms))
    }

    /// The number of the next place in the lock queue; `None` if the queue is empty.
    pub fn lock_queue_end(&self) -> Option<u64> {
        self.state.lock_queue().map(|_| self.state.next_place())
    }

    /// The cross-shard transactions that hold locks here, and those that this shard has committed
    /// as their primary and not yet forgotten. Recovery looks among these for orphans.
    pub fn open_transactions(&self) -> impl Iterator<Item = OpenTransaction> {
        let held = self.state.lock_queue().into_iter().flat_map(LockQueue::held);
        held.chain(self.state.transactions.outcomes.committed())
    }

    /// The transactions that hold locks in this shard, or wait for them.
    pub fn queued_transactions(&self) -> impl Iterator<Item = TransactionId> {
        self.state.lock_queue().into_iter().flat_map(LockQueue::transactions)
    }

    /// The values of other shards that a committed call has changed here, in its home. Empty if the
    /// call has changed none, or the shard has forgotten the commit.
    pub fn results_of(&self, id: TransactionId) -> ShardDumps {
        self.state.transactions.outcomes.results(id).cloned().unwrap_or_default()
    }

    /// Whether the shard participates in any unfinished cross-shard transaction.
    pub fn has_open_transactions(&self) -> bool {
        self.state.lock_queue().is_some() || self.state.transactions.outcomes.has_committed()
    }
}

/// The locks that a group needs: its keys, and its connection, so that the group waits behind the
/// connection's earlier commands. An empty set conflicts with nothing, so a decision never waits.
pub(super) fn locks_of(
    state: &ShardState,
    owned: &SlotSet,
    (node, sender): (u32, u8),
    group: &Group<'_>,
    now_ms: u64,
) -> LockSet {
    let keyspace = &state.keyspace;
    let level = state.context.level;
    let mut keys = Vec::with_capacity(group.len() + 1);
    let mut whole = false;
    let is_of_node = |command: &ChunkCommand<'_>| {
        command.slot == WHOLE_SHARD && entry_of(command.args).is_some_and(Spec::is_own)
    };
    // The role of the first command, for the two rules on watches below. Those rules begin at this
    // gate's feature level, so an older entry gets no role.
    let first = if Gate::Packs.is_open(level) {
        entry_of(group[0].args).map(|spec| spec.role)
    } else {
        None
    };
    // A node's own requests, such as a decision, must not wait behind a client's commands. But a
    // script or a watched `EXEC` comes from a client, although an internal request carries it.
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
        // A script that uses further keys finds out by running whether those are locked.
        if let Some(declared) = ScriptCall::keys_of(*args) {
            keys.extend(declared.map(|key| keyspace.locked_key(slot_of(key).0, key)));
            continue;
        }
        let Some(spec) = entry_of(*args) else { continue };
        // A call over several shards: the shards that lend the other keys have locked those.
        if spec.role == Role::Compute {
            let declared = commands_of(*args)
                .flat_map(|command| declared_keys_at(command, level))
                .filter(|it| owned.has_key(slot_of(it), it));
            keys.extend(declared.map(|key| keyspace.locked_key(slot_of(key).0, key)));
        }
        if spec.may_write_partners() {
            let partners = spec.all_partners(keyspace, *args).into_iter();
            let partners = partners.filter(|partner| owned.has_key(slot_of(partner), partner));
            keys.extend(partners.map(|partner| keyspace.locked_key(slot_of(partner).0, partner)));
            // A series may get a further partner while the write waits. In a cluster of one shard,
            // the client's later commands would overtake a write that is refused for that.
            whole |= owned.is_full();
        }
        if spec.reads_unnamed_keys(*args) {
            // `SORT` with a pattern may read any key, and so may a read of partners.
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
            // A client's command without keys, such as `FLUSHDB`, or a request for all shards.
            whole = true;
        } else if let Some(watcher) = watcher_in(*args)
            .or_else(|| attempted_watch(*args).filter(|_| Gate::OrderedLocks.is_open(level)))
        {
            // The request checks a watch, and so needs the watched keys. A transaction that holds
            // one of them may have committed in another shard, and will then break the watch.
            keys.extend(keyspace.untouched(watcher, now_ms).into_iter().flatten());
        }
    }
    // A transaction without keys here must still wait for the whole-shard lock that opens a feed
    // for a Redis replica. Otherwise its commit could precede the start of this shard's feed.
    if keys.is_empty()
        && Gate::Feeds.is_open(level)
        && let Some(id) = begun_by(group[0].args)
    {
        keys.push((0, u64::from(id.node) << 40 ^ id.number));
    }
    LockSet::new(keys, whole)
}
