//! Serves blocked clients, as in `BLPOP`, before any command that follows the push which woke them
//! (P17).
//!
//! Redis serves a blocked client within the push. Here the client's attempt to pop is a later log
//! entry. The client's node *announces* that attempt by its sequence number, and then sends it. So
//! a leader that wakes a client *reserves* the keys of the client's command:
//!
//! 1. Until the attempt arrives, the leader proposes nothing if a staged command may use the keys.
//! 2. The attempts then go first in their entry, in the order in which their clients blocked.
//! 3. A read that may use these keys waits until the attempt is applied. The reads of an exclusive
//!    call or a move of keys don't wait, since the attempt may wait for their lock.
//!
//! A move to a key of another shard is a transaction, and its reservation only delays reads.
//!
//! The push itself is answered at once, and an attempt is usually there before the pusher's next
//! command. `pushes.rs` covers the time until the push is applied. Reservations only order and
//! delay commands; no result depends on them.
//!
//! `wakeups.rs` adds the reservations, and removes each once its attempt is applied or its client
//! is late. That timeout bounds every wait here.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::command::entry_of;
use flotilla_kv::entry::Chunk;
use flotilla_kv::{Args, AwaitedKey, Machine};
use flotilla_node_base::small_map::SmallMap;
use flotilla_shard::NodeId;

use super::wakeups::BlockedClient;
use super::{LeaderRead, LeaderState, Staged};

/// A read waits for at most this many clients in a chain, where each pushes for the next, as
/// `BLMOVE` does. Clients that pass an element around in a circle would otherwise starve the read.
const CHAIN_MAX: u8 = 8;

/// The reservations of a shard.
#[derive(Debug, Default)]
pub(crate) struct Reservations {
    all: BTreeMap<BlockedClient, Reservation>,
    /// The number of reservations of each key.
    keys: BTreeMap<AwaitedKey, usize>,
    /// The numbers of all present reservations.
    numbers: BTreeSet<u64>,
    /// The last number given. Numbers begin at 1, so 0 means no reservation.
    last_number: u64,
    /// The number of the last reservation whose attempt may wake another client.
    last_chained: u64,
    /// The number of clients whose attempts are not announced yet.
    unannounced: usize,
    /// The announced attempts, by node and sequence number.
    attempts: BTreeMap<(NodeId, u64), BlockedClient>,
    /// The first sequence number of each node's latest batch. An attempt is a batch of its own, and
    /// a node's batches arrive in order. So an attempt up to this number has arrived.
    staged_through: SmallMap<NodeId, u64>,
    /// Whether the staged batches wait for attempts.
    holds_writes: bool,
    /// The staged batches with lower numbers use no reserved key.
    checked_below: u64,
}

/// One woken client's claim on its keys.
#[derive(Debug)]
struct Reservation {
    /// Rises with each reservation, so that a read can wait for those that it has met.
    number: u64,
    keys: Vec<AwaitedKey>,
    attempt: Attempt,
}

/// The leader's knowledge of a woken client's attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Attempt {
    Unannounced,
    /// A write with this sequence number.
    Announced(u64),
    /// A transaction over several shards, which is never announced.
    CrossShard,
}

/// The keys to reserve for a client.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    /// The keys of the client's command in this shard.
    pub(super) keys: Vec<AwaitedKey>,
    /// Whether the command also has a key in another shard.
    pub(super) is_cross_shard: bool,
}

/// The progress of a group of reads that has met a reservation.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ReadWait {
    /// The reads wait for the reservations up to this number; 0 if they have not begun to wait.
    through: u64,
    /// Whether one of those may cause further reservations.
    is_chained: bool,
    /// The number of times that the reads have begun to wait.
    rounds: u8,
}

impl ReadWait {
    /// Reads that wait for no further reservation.
    pub(super) const OVER: Self = Self { through: 0, is_chained: false, rounds: CHAIN_MAX };
}

impl Reservations {
    /// Reserves keys for a woken client. `is_chained` says that another client waits for a key to
    /// which this client pushes.
    pub(super) fn add(&mut self, client: BlockedClient, claim: Claim, is_chained: bool) {
        let Claim { keys, is_cross_shard } = claim;
        self.remove(client);
        self.last_number += 1;
        let number = self.last_number;
        if is_chained {
            self.last_chained = number;
        }
        for key in &keys {
            *self.keys.entry(*key).or_default() += 1;
        }
        self.numbers.insert(number);
        let attempt = if is_cross_shard { Attempt::CrossShard } else { Attempt::Unannounced };
        self.all.insert(client, Reservation { number, keys, attempt });
        self.unannounced += usize::from(!is_cross_shard);
        // The staged batches may use the new keys, and need another check.
        self.checked_below = 0;
    }

    /// Ends a client's reservation, if any.
    pub(super) fn remove(&mut self, client: BlockedClient) {
        let Some(Reservation { number, keys, attempt }) = self.all.remove(&client) else { return };
        self.numbers.remove(&number);
        match attempt {
            Attempt::Unannounced => self.unannounced -= 1,
            Attempt::Announced(seq) => _ = self.attempts.remove(&(client.1, seq)),
            Attempt::CrossShard => {}
        }
        for key in keys {
            if let Some(count) = self.keys.remove(&key).filter(|count| *count > 1) {
                self.keys.insert(key, count - 1);
            }
        }
        if self.all.is_empty() {
            self.holds_writes = false;
            self.staged_through = SmallMap::default();
        }
    }

    /// Records the sequence number of a client's attempt. The attempt follows on the same link.
    pub(super) fn announce(&mut self, client: BlockedClient, seq: u64) {
        if let Some(reservation) =
            self.all.get_mut(&client).filter(|it| it.attempt == Attempt::Unannounced)
        {
            reservation.attempt = Attempt::Announced(seq);
            self.unannounced -= 1;
            self.attempts.insert((client.1, seq), client);
        }
    }

    /// Records that a node's batch with this first sequence number was staged.
    #[inline]
    pub(super) fn on_staged(&mut self, node: NodeId, first_seq: u64) {
        if !self.is_empty() {
            self.staged_through.insert(node, first_seq);
        }
    }

    /// Whether no key is reserved.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The number of a client's reservation.
    pub(super) fn number_of(&self, client: BlockedClient) -> Option<u64> {
        self.all.get(&client).map(|reservation| reservation.number)
    }

    /// Whether the staged batches wait for attempts.
    #[inline]
    pub(super) fn holds_writes(&self) -> bool {
        self.holds_writes
    }

    /// Whether a client's attempt has reached this leader; `None` if the leader expects none.
    pub(super) fn has_arrived(&self, client: BlockedClient) -> Option<bool> {
        match self.all.get(&client)?.attempt {
            Attempt::Unannounced => Some(false),
            Attempt::Announced(seq) => Some(self.staged_through.get(&client.1) >= Some(&seq)),
            Attempt::CrossShard => None,
        }
    }

    /// The client whose attempt has this sequence number.
    pub(super) fn client_of(&self, node: NodeId, seq: u64) -> Option<BlockedClient> {
        self.attempts.get(&(node, seq)).copied()
    }

    /// Whether a batch is the attempt of a client with a reservation.
    pub(super) fn is_attempt(&self, batch: &Staged) -> bool {
        batch.commands == 1 && self.client_of(NodeId(batch.origin.node), batch.first_seq).is_some()
    }

    /// Sorts batches, stably: first the attempts, in the order in which their clients blocked. No
    /// batch overtakes an earlier batch of its node for which `is_barrier` holds.
    fn attempts_first<S: Borrow<Staged>>(
        &self,
        batches: impl IntoIterator<Item = S>,
        is_barrier: fn(&Staged) -> bool,
    ) -> Vec<S> {
        let mut barriers = SmallMap::default();
        let mut ranked = Vec::new();
        for batch in batches {
            let staged: &Staged = batch.borrow();
            let node = NodeId(staged.origin.node);
            // An attempt is a batch of one command. Attempts sort first, by their clients' places.
            let client = self.client_of(node, staged.first_seq).filter(|_| staged.commands == 1);
            let own = (client.is_none(), client);
            let rank = barriers.get(&node).map_or(own, |barrier| own.max(*barrier));
            if is_barrier(staged) {
                barriers.insert(node, rank);
            }
            ranked.push((rank, batch));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|(_, batch)| batch).collect()
    }

    /// Whether a command may use a reserved key. A script or a keyless command may use any key.
    fn may_use(&self, machine: &Machine, args: Args<'_>) -> bool {
        let spec = entry_of(args).filter(|spec| !spec.reads_unnamed_keys(args));
        let Some(mut keys) = spec.and_then(|spec| spec.keys(args).ok()) else { return true };
        keys.any(|(_, key)| {
            machine
                .awaited_key(args.database(), key)
                .is_some_and(|key| self.keys.contains_key(&key))
        })
    }

    /// Whether a group of reads still waits for the reservations that it has met.
    #[inline]
    pub(super) fn holds(&self, wait: ReadWait) -> bool {
        wait.through > 0 && self.numbers.first().is_some_and(|first| *first <= wait.through)
    }

    /// Whether reads must wait for attempts. The reads wait only for the present reservations, and
    /// for those that follow from them, so that a busy queue can't starve them.
    ///
    /// `wait` keeps the progress of these reads from call to call.
    pub(super) fn delays(
        &self,
        machine: &Machine,
        reads: &[LeaderRead],
        wait: &mut ReadWait,
    ) -> bool {
        if self.holds(*wait) {
            return true;
        }
        let is_chained = self.numbers.contains(&self.last_chained);
        let waits = match wait.rounds {
            _ if self.is_empty() => false,
            // The first look. A chain may push to keys that are not reserved yet, so any read waits
            // for it.
            0 => is_chained || reads.iter().any(|read| self.may_use(machine, read.args.as_args())),
            rounds => wait.is_chained && rounds < CHAIN_MAX,
        };
        if waits {
            *wait = ReadWait { through: self.last_number, is_chained, rounds: wait.rounds + 1 };
        }
        waits
    }
}

impl LeaderState {
    /// Decides whether the staged batches must wait for attempts that are on their way.
    pub(crate) fn await_attempts(&mut self, machine: &Machine) {
        let reservations = &mut self.wakeups.reservations;
        // Some woken client's attempt has not reached this leader.
        let lacks_any = reservations.unannounced > 0
            || reservations
                .attempts
                .values()
                .any(|client| reservations.has_arrived(*client) == Some(false));
        let mut unchecked = self.staged.iter().filter(|it| it.number >= reservations.checked_below);
        let conflicts = |staged: &Staged| {
            let mut commands = Chunk::validated(&staged.bytes).commands();
            commands.any(|command| reservations.may_use(machine, command.args))
        };
        // Once batches wait, they wait until no attempt is missing.
        let holds = lacks_any && (reservations.holds_writes || unchecked.any(conflicts));
        if lacks_any && !holds {
            reservations.checked_below = self.next_batch;
        }
        reservations.holds_writes = holds;
    }

    /// Moves attempts ahead of other nodes' batches, for the case that the staged batches need
    /// several entries. A node's own batches keep their order: the leader may propose only some.
    #[cold]
    pub(super) fn stage_attempts_first(&mut self) {
        let staged = std::mem::take(&mut self.staged);
        self.staged = self.wakeups.reservations.attempts_first(staged, |_| true);
    }

    /// The first `count` staged batches in the order for their entry: attempts first. A session
    /// takes an origin's commands in any order, once the batch that begins their epoch is applied.
    #[cold]
    pub(super) fn entry_order(&self, count: usize) -> Vec<&Staged> {
        self.wakeups.reservations.attempts_first(&self.staged[..count], |staged| staged.begins)
    }
}

#[cfg(test)]
mod tests {
    use flotilla_kv::entry::Origin;
    use flotilla_node_io::transport::codec::BlockedId;
    use flotilla_raft::Term;

    use super::*;
    use crate::leader::StagedBytes;

    /// A leader with these batches: node, sequence number, and for an attempt its client's place in
    /// the line. The first batch of each node begins its epoch.
    fn leader(batches: &[(u32, u64, Option<u64>)]) -> LeaderState {
        let mut lead = LeaderState::new(Term(1), 1 << 20);
        for (&(node, first_seq, place), number) in batches.iter().zip(0..) {
            let origin = Origin { node, incarnation: 1, nonce: 1, lane: 0 };
            let begins = lead.staged.iter().all(|staged| staged.origin != origin);
            let (epoch, commands, bytes) = (1, 1, StagedBytes::Own(Vec::new()));
            lead.staged.push(Staged {
                number,
                origin,
                epoch,
                begins,
                first_seq,
                unlogged_from: first_seq,
                commands,
                bytes,
            });
            if let Some(at_ms) = place {
                let client = (BlockedId { at_ms, number }, NodeId(node));
                let claim = Claim { keys: Vec::new(), is_cross_shard: false };
                lead.wakeups.reservations.add(client, claim, false);
                lead.wakeups.reservations.announce(client, first_seq);
            }
        }
        lead
    }

    fn numbers<'a>(batches: impl IntoIterator<Item = &'a Staged>) -> Vec<u64> {
        batches.into_iter().map(|staged| staged.first_seq).collect()
    }

    #[test]
    fn attempts_keep_their_line_behind_a_batch_that_begins_an_epoch() {
        let lead =
            leader(&[(1, 10, Some(1)), (1, 11, Some(3)), (2, 20, Some(2)), (3, 30, Some(4))]);
        assert_eq!(numbers(lead.entry_order(4)), [10, 20, 11, 30]);
    }

    #[test]
    fn an_attempt_overtakes_its_own_node_only_within_an_entry() {
        let mut lead =
            leader(&[(1, 10, Some(2)), (1, 11, None), (1, 12, Some(3)), (2, 20, Some(1))]);
        lead.stage_attempts_first();
        assert_eq!(numbers(&lead.staged), [20, 10, 11, 12]);
        assert_eq!(numbers(lead.entry_order(4)), [20, 10, 12, 11]);
    }
}
