//! The state hash, and the checkpoints by which replicas detect that they have diverged (P13).
//!
//! Every replica records its state hash at fixed indexes: a state checkpoint. The leader writes its
//! latest checkpoint into each entry, and a replica with another hash at that index halts. A
//! snapshot ends with a hash that includes the state hash, so a restore is checked too.
//!
//! Logs and snapshots store these hashes, so the hash of a given state must never change. That is
//! why each optional part, such as watches or moves, enters the hash only if the shard has that
//! part: a state without it hashes as in the releases before. Search indexes, feeds and the effects
//! in the backlog may differ between replicas, and are left out.

use thiserror::Error;

use flotilla_shard::sharding::to_json;

use super::Machine;
use crate::hashing::{chain, hash_bytes, hash_words};
use crate::metadata::Metadata;

/// The state hash is recorded after each entry whose index is a multiple of this.
pub const CHECKPOINT_INTERVAL: u64 = 1_024;

/// Number of checkpoints kept, so that a long-delayed entry still finds the checkpoint it names.
const CHECKPOINTS_KEPT: usize = 4;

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

impl Machine {
    /// Records the state hash at the applied index.
    pub(super) fn record_checkpoint(&mut self) {
        self.checkpoints.push_back((self.applied_index, self.state_hash()));
        if self.checkpoints.len() > CHECKPOINTS_KEPT {
            self.checkpoints.pop_front();
        }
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

    /// Panics if the sessions or the lock queue break an invariant. All replicas would break it
    /// alike, so the state hash can't show that.
    pub fn check_invariants(&self) {
        self.sessions.check_invariants();
        if let Some(lock_queue) = self.state.lock_queue() {
            lock_queue.check_invariants();
        }
    }

    /// The state hash for keys with this digest and count, ignoring the clock offset. The audit of
    /// a snapshot has these two numbers, but no table.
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
        let others = [self.metadata().map_or(0, Metadata::digest), self.state.scripts.digest()];
        let data = match others {
            [0, 0] => data,
            [metadata, scripts] => hash_words(data, metadata, scripts),
        };
        let data = self.moves.chain(data);
        let data = self.readers().map_or(data, |readers| chain(data, &to_json(readers)));
        self.cluster_map().map_or(data, |map| chain(data, &map.encode()))
    }

    /// Index and state hash of the latest checkpoint, for the entries that this leader proposes.
    pub fn checkpoint(&self) -> Option<(u64, u64)> {
        self.checkpoints.back().copied()
    }

    /// Compares the leader's checkpoint with the local one at the same index, if that is still
    /// kept.
    pub(super) fn compare(&self, check: Option<(u64, u64)>) -> Result<(), Diverged> {
        let Some((index, theirs)) = check else { return Ok(()) };
        if self.state.context.witness.as_ref().is_some_and(|it| it.ignores_state_hash) {
            return Ok(());
        }
        match self.checkpoints.iter().rfind(|&&(at, _)| at == index) {
            Some(&(_, own)) if own != theirs => Err(Diverged { index, own, theirs }),
            // Without a checkpoint at that index, the replica has nothing to compare.
            _ => Ok(()),
        }
    }
}
