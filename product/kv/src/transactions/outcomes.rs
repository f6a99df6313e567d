//! The commit and abort decisions of a transaction's primary shard (P16).
//!
//! Two parties may race for the decision. The coordinator, a client's node, asks to `commit`.
//! Recovery, which takes the coordinator for dead, asks to `resolve`, and that aborts an undecided
//! transaction. Both requests are log entries, so the first one wins on every replica.
//! `commands/transactions/two_phase.rs` and `machine/home.rs` execute them.
//!
//! | record | `commit` | `resolve` | the record ends by |
//! |---|---|---|---|
//! | none | commits | aborts | |
//! | committed | returns true | returns true | `close` |
//! | aborted | returns false | returns false | `forget_aborted` |
//!
//! Invariant: no transaction is both committed and aborted. A forgotten transaction looks like an
//! undecided one, so the callers of `close` and `forget_aborted` must keep the rules stated there.
//! The secondary shards hold locks until they learn the decision.
//!
//! Snapshots and the state hash have this encoding. Integers are little-endian, and an id has 20
//! bytes.
//!
//! | bytes | field |
//! |---|---|
//! | 8 | number of commits |
//! | each: 20 + 8 + 8 + 4 n | id, time, number of secondaries, the secondaries |
//! | 8 | number of aborts |
//! | each: 20 | id |
//! | up to the end, each: 20 + 4 + … | id, length of the results, the results |

use std::collections::{BTreeMap, BTreeSet};

use super::{OpenTransaction, TransactionId, TransactionRole};
use crate::args::{Malformed, Reader};
use crate::execute::home_call::{ShardDumps, encode_dumps, owned_dumps};

/// The decisions that may still be queried.
///
/// A commit is forgotten once all shards of the transaction know the decision. An abort is
/// forgotten once the transaction's node can no longer request the commit: the node has completed
/// all its requests up to the transaction's number, which is one of its sequence numbers.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outcomes {
    committed: BTreeMap<TransactionId, Committed>,
    aborted: BTreeSet<TransactionId>,
    /// The values of other shards that committed calls have changed here, in their home. Recovery
    /// delivers them if the coordinator dies.
    results: BTreeMap<TransactionId, ShardDumps>,
}

/// A transaction that is committed here, and that other shards may still have to apply.
#[derive(Clone, Debug)]
struct Committed {
    /// The shard's clock at the commit.
    since_ms: u64,
    /// The secondaries, which must learn the decision.
    shards: Vec<u32>,
}

impl Outcomes {
    /// Commits a transaction unless it is aborted; returns whether it is committed.
    pub(crate) fn commit(&mut self, id: TransactionId, shards: Vec<u32>, since_ms: u64) -> bool {
        let may_commit = !self.aborted.contains(&id);
        if may_commit {
            self.committed.insert(id, Committed { since_ms, shards });
        }
        may_commit
    }

    /// Keeps the results of a committed call, until the decision is forgotten.
    pub(crate) fn keep_results(&mut self, id: TransactionId, results: ShardDumps) {
        if !results.is_empty() {
            self.results.insert(id, results);
        }
    }

    /// The results of a committed call, if it has changed lent values.
    pub(crate) fn results(&self, id: TransactionId) -> Option<&ShardDumps> {
        self.results.get(&id)
    }

    /// Like `results`, encoded.
    pub(crate) fn encoded_results(&self, id: TransactionId) -> Option<Vec<u8>> {
        Some(encode_dumps(self.results(id)?.iter().map(|(shard, it)| (*shard, &it[..]))))
    }

    /// Whether recovery has aborted a transaction.
    pub(crate) fn is_aborted(&self, id: TransactionId) -> bool {
        self.aborted.contains(&id)
    }

    /// Forces a decision: aborts the transaction unless it is committed. Returns whether it is
    /// committed.
    pub(crate) fn resolve(&mut self, id: TransactionId) -> bool {
        let is_committed = self.committed.contains_key(&id);
        // The secondaries will unlock, so a commit that is still on its way must be refused.
        if !is_committed {
            self.aborted.insert(id);
        }
        is_committed
    }

    /// Forgets a committed transaction. The caller must know that all its shards have the decision:
    /// a later `resolve` records an abort, and a secondary that is still prepared would obey that
    /// abort.
    pub(crate) fn close(&mut self, id: TransactionId) {
        self.committed.remove(&id);
        self.results.remove(&id);
    }

    /// Forgets the aborted transactions for which `over` holds. That must mean that no commit can
    /// arrive any more, since `commit` would accept one.
    pub(crate) fn forget_aborted(&mut self, over: impl Fn(TransactionId) -> bool) {
        self.aborted.retain(|id| !over(*id));
    }

    /// Whether any abort is recorded.
    pub(crate) fn has_aborted(&self) -> bool {
        !self.aborted.is_empty()
    }

    /// Whether any commit is recorded.
    pub(crate) fn has_committed(&self) -> bool {
        !self.committed.is_empty()
    }

    /// Whether no decision is recorded.
    pub(crate) fn is_empty(&self) -> bool {
        self.committed.is_empty() && self.aborted.is_empty()
    }

    /// The committed transactions.
    pub(crate) fn committed(&self) -> impl Iterator<Item = OpenTransaction> {
        self.committed.iter().map(|(id, it)| OpenTransaction {
            id: *id,
            since_ms: it.since_ms,
            role: TransactionRole::Committed(it.shards.clone()),
        })
    }

    /// Encodes the decisions for a snapshot.
    pub(crate) fn write_to(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&(self.committed.len() as u64).to_le_bytes());
        for (id, Committed { since_ms, shards }) in &self.committed {
            id.write_to(out);
            out.extend_from_slice(&since_ms.to_le_bytes());
            out.extend_from_slice(&(shards.len() as u64).to_le_bytes());
            out.extend(shards.iter().flat_map(|shard| shard.to_le_bytes()));
        }
        out.extend_from_slice(&(self.aborted.len() as u64).to_le_bytes());
        self.aborted.iter().for_each(|id| id.write_to(out));
        // Results exist from feature level 2 on, and reach to the end of the record.
        for id in self.results.keys() {
            let results = self.encoded_results(*id).unwrap_or_default();
            id.write_to(out);
            out.extend_from_slice(&(results.len() as u32).to_le_bytes());
            out.extend(results);
        }
    }

    /// Decodes the result of `write_to`, and reads all remaining bytes.
    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut outcomes = Self::default();
        for _ in 0..reader.u64("number of committed transactions")? {
            let id = TransactionId::read(reader)?;
            let since_ms = reader.u64("time of a transaction")?;
            let count = reader.u64("number of shards")?;
            let shards = (0..count).map(|_| reader.u32("shard of a transaction"));
            let shards = shards.collect::<Result<_, _>>()?;
            outcomes.committed.insert(id, Committed { since_ms, shards });
        }
        for _ in 0..reader.u64("number of aborted transactions")? {
            outcomes.aborted.insert(TransactionId::read(reader)?);
        }
        while !reader.is_empty() {
            let id = TransactionId::read(reader)?;
            let length = reader.u32("length of results")?;
            let results = owned_dumps(reader.take(length as usize, "results")?);
            outcomes.results.insert(id, results.ok_or(Malformed::new("results"))?);
        }
        Ok(outcomes)
    }
}
