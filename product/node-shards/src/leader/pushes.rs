//! Keeps a command from taking the element of a blocked client that is not woken yet (P17).
//!
//! Redis serves a blocked client, as in `BLPOP`, within the push. Here the leader wakes the client
//! and [reserves](super::reservations) its keys only when it applies the push. A command in the
//! same entry, such as a pipelined `LPOP`, or in an entry that is proposed meanwhile, would come
//! first. So the leader ends the entry before such a *taker*, even within a batch. The taker and
//! all later writes wait until the push is applied, and the reservation then takes over.
//!
//! | a command that may give an awaited key data | its takers |
//! |---|---|
//! | a push, or a command such as `RENAME` | commands on that key, but no further pushes; scripts that declare that key or none; commands on all keys |
//! | a script that may write, or the commit of a prepared transaction | the same for any awaited key, but no scripts |
//!
//! Scripts don't wait for scripts. A queue such as BullMQ names its awaited key in nearly all its
//! scripts, and each would need a commit of its own.
//!
//! As with reservations and their attempts, no result of an entry depends on this file.

use std::collections::BTreeMap;

use flotilla_kv::command::{Family, blocking_timeout, entry_of};
use flotilla_kv::entry::Chunk;
use flotilla_kv::execute::transaction_commands::Finish;
use flotilla_kv::scripts::{ScriptCall, declared_keys};
use flotilla_kv::{Args, AwaitedKey, Machine};
use flotilla_raft::Index;

use super::wakeups::WakeupRegistry;
use super::{LeaderState, Staged, StagedBytes};

/// At most this many entries in a row end before a taker. Each costs two commits, so a long
/// pipeline of pushes and takers would otherwise hold the shard's writes beyond their timeout.
const EARLY_ENDS_MAX: u32 = 32;

/// The proposed commands that may wake a blocked client, until they are applied.
#[derive(Debug, Default)]
pub(crate) struct Pushes {
    /// The pushes of each unapplied entry that has any.
    unapplied: BTreeMap<Index, PushedKeys>,
    /// The pushes of the entry that was built last.
    in_entry: PushedKeys,
    /// Whether the first staged batch begins with a taker.
    holds_writes: bool,
    /// The number of entries in a row that have ended before a taker.
    early_ends: u32,
}

/// The awaited keys to which some commands may give data.
#[derive(Clone, Debug, Default)]
struct PushedKeys {
    keys: Vec<AwaitedKey>,
    /// Whether one of the commands is a script or a commit, which may push to any key.
    has_script: bool,
}

/// The keys for which a push would wake a client and reserve the element.
#[derive(Clone, Copy)]
struct Awaited<'a> {
    machine: &'a Machine,
    wakeups: &'a WakeupRegistry,
}

impl Pushes {
    /// Records that the entry which was built last has this index.
    #[inline]
    pub(super) fn on_proposed(&mut self, index: Index) {
        if !self.in_entry.is_empty() {
            self.unapplied.insert(index, std::mem::take(&mut self.in_entry));
        }
    }

    /// Forgets the pushes up to `applied`. The caller has woken the clients of these entries.
    pub(super) fn on_applied(&mut self, applied: Index) {
        if self.may_release(applied) {
            self.holds_writes = false;
        }
        self.unapplied.retain(|index, _| *index > applied);
    }

    /// Whether [`Self::on_applied`] would let the staged batches go on.
    #[inline]
    pub(super) fn may_release(&self, applied: Index) -> bool {
        self.holds_writes && self.unapplied.keys().next().is_none_or(|first| *first <= applied)
    }

    /// Whether the staged batches wait until a push is applied.
    #[inline]
    pub(super) fn holds_writes(&self) -> bool {
        self.holds_writes
    }

    /// Whether [`Self::on_applied`] has nothing to do.
    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.unapplied.is_empty() && !self.holds_writes
    }
}

impl PushedKeys {
    /// Adds the keys to which a command may give data.
    fn add(&mut self, awaited: Awaited<'_>, args: Args<'_>) {
        let Some(spec) = entry_of(args) else { return };
        if spec.may_feed_queue() || (spec.family == Family::Generic && spec.is_write()) {
            for key in awaited.keys_of(args) {
                self.insert(key);
            }
        } else if spec.is_own() && !self.has_script {
            // The commit of a transaction does not name the keys that its prepare has written.
            self.has_script = ScriptCall::of(args).is_some_and(|call| !call.is_read_only)
                || Finish::of(args).is_some_and(|finish| finish.is_committed);
        }
    }

    /// Adds the pushes of a batch.
    fn add_batch(&mut self, awaited: Awaited<'_>, batch: &Staged) {
        for command in Chunk::validated(&batch.bytes).commands() {
            self.add(awaited, command.args);
        }
    }

    fn insert(&mut self, key: AwaitedKey) {
        if let Err(at) = self.keys.binary_search(&key) {
            self.keys.insert(at, key);
        }
    }

    /// Whether a command is a taker of these pushes.
    fn has_taker(&self, awaited: Awaited<'_>, args: Args<'_>) -> bool {
        if self.is_empty() {
            return false;
        }
        let Some(spec) = entry_of(args) else { return false };
        let is_pushed = |key| self.keys.binary_search(&key).is_ok();
        // Of the internal commands, only the call of a script counts.
        if spec.is_own() {
            let may_take =
                |call: ScriptCall<'_>| call.keys.is_empty() || awaited.keys_of(args).any(is_pushed);
            return !self.keys.is_empty() && ScriptCall::of(args).is_some_and(may_take);
        }
        if !spec.has_keys() {
            return true;
        }
        spec.may_see_queue() && awaited.keys_of(args).any(|key| self.has_script || is_pushed(key))
    }

    #[inline]
    fn is_empty(&self) -> bool {
        self.keys.is_empty() && !self.has_script
    }
}

impl Awaited<'_> {
    /// Those of a command's declared keys that are awaited.
    fn keys_of(self, args: Args<'_>) -> impl Iterator<Item = AwaitedKey> {
        let names = declared_keys(args).into_iter();
        let keys = names.filter_map(move |key| self.machine.awaited_key(args.database(), key));
        keys.filter(move |key| self.wakeups.would_reserve(*key))
    }
}

impl LeaderState {
    /// Returns the number of staged batches before the first taker, and splits that taker's batch.
    #[inline(never)]
    pub(super) fn stage_until_taker(&mut self, machine: &Machine) -> usize {
        let has_ends_left = self.pushes.early_ends < EARLY_ENDS_MAX;
        let taker = if has_ends_left { self.first_taker(machine) } else { None };
        let Some((mut end, commands)) = taker else {
            self.pushes.early_ends = 0;
            return self.staged.len();
        };
        self.pushes.early_ends += 1;
        if commands > 0 {
            let rest = self.staged[end].split_off(commands);
            end += 1;
            self.staged.insert(end, rest);
        }
        self.move_attempts_before(end)
    }

    /// Records the pushes of the first `count` staged batches, which form the next entry. `ready`
    /// is the result of [`Self::stage_until_taker`].
    #[inline(never)]
    pub(super) fn note_pushes(&mut self, machine: &Machine, count: usize, ready: usize) {
        let awaited = Awaited { machine, wakeups: &self.wakeups };
        let mut pushed = PushedKeys::default();
        self.staged[..count].iter().for_each(|batch| pushed.add_batch(awaited, batch));
        self.pushes.in_entry = pushed;
        self.pushes.holds_writes = count == ready && ready < self.staged.len();
    }

    /// The position of the staged batch with the first taker, and the number of its commands before
    /// the taker's group of joined commands.
    fn first_taker(&self, machine: &Machine) -> Option<(usize, usize)> {
        let awaited = Awaited { machine, wakeups: &self.wakeups };
        let mut pushed = PushedKeys::default();
        for earlier in self.pushes.unapplied.values() {
            earlier.keys.iter().for_each(|key| pushed.insert(*key));
            pushed.has_script |= earlier.has_script;
        }
        // Attempts go first in their entry, and that of a `BLMOVE` pushes.
        for batch in self.staged.iter().filter(|it| self.wakeups.reservations.is_attempt(it)) {
            pushed.add_batch(awaited, batch);
        }
        let mut group = Vec::new();
        for (position, batch) in self.staged.iter().enumerate() {
            for (number, command) in Chunk::validated(&batch.bytes).commands().enumerate() {
                // A blocking command has had its turn among the blocked clients.
                let has_waited = || batch.commands == 1 && blocking_timeout(command.args).is_some();
                if pushed.has_taker(awaited, command.args) && !has_waited() {
                    return Some((position, number - group.len()));
                }
                // As in Redis, a transaction may take the element that it has pushed itself.
                group.push(command.args);
                if !command.joined {
                    group.drain(..).for_each(|args| pushed.add(awaited, args));
                }
            }
        }
        None
    }

    /// Moves the staged attempts ahead of the batch at position `end`, since the batches before it
    /// may use their reserved keys. Returns that batch's new position.
    fn move_attempts_before(&mut self, mut end: usize) -> usize {
        let behind = end..self.staged.len();
        for position in behind {
            let (earlier, [attempt, ..]) = self.staged.split_at_mut(position) else { break };
            if !self.wakeups.reservations.is_attempt(attempt) {
                continue;
            }
            let overtaken = &mut earlier[end..];
            // A session admits no batch before the one that begins its epoch.
            if overtaken.iter().any(|batch| batch.origin == attempt.origin && batch.begins) {
                continue;
            }
            for batch in overtaken.iter_mut().filter(|batch| batch.origin == attempt.origin) {
                batch.unlogged_from = batch.unlogged_from.max(attempt.first_seq + 1);
            }
            self.staged[end..=position].rotate_right(1);
            end += 1;
        }
        end
    }
}

impl Staged {
    /// Keeps the first `count` commands, and returns the others as the next batch.
    fn split_off(&mut self, count: usize) -> Self {
        let [first, rest] = Chunk::validated(&self.bytes).split_at(count);
        let next = Chunk::validated(&rest).commands().next();
        let first_seq = next.expect("the rest has the taker").seq;
        let rest = Self {
            begins: false,
            first_seq,
            unlogged_from: self.unlogged_from.max(first_seq),
            commands: self.commands - count,
            bytes: StagedBytes::Own(rest),
            ..*self
        };
        self.commands = count;
        self.bytes = StagedBytes::Own(first);
        rest
    }
}
