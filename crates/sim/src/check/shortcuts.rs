//! Compares each shortcut with the truth at the moment of its use, within the node's turn.
//!
//! The node shows its steps to a [probe], which passes them to [`Reads`] and [`BacklogCheck`]. The
//! keyspace itself checks its rollbacks whenever the simulator runs.

use std::cell::RefCell;
use std::collections::BTreeMap;

use flotilla_kv::ArgsBuf;
use flotilla_node::Node;
use flotilla_node::probe::{self, ReadId, Step};
use flotilla_shard::{META, ShardId};

use super::backlogs::BacklogCheck;
use super::reads::Reads;
use crate::clock::{MILLI, Micros};
use crate::counters::Counters;

/// A shard without a commit for this long is idle: its leases have been renewed without entries,
/// and its clock is behind.
const IDLE_AFTER: Micros = 500 * MILLI;

thread_local! {
    /// The running turn. A probe is a plain function, and has no state of its own.
    static TURN: RefCell<Option<Turn>> = const { RefCell::new(None) };
}

/// The truth about all shards.
#[derive(Debug, Default)]
pub(crate) struct Shortcuts(BTreeMap<ShardId, Truth>);

#[derive(Debug, Default)]
struct Truth {
    reads: Reads,
    backlog: BacklogCheck,
    committed_at: Micros,
}

/// One turn of a node, with the counts of its checks.
#[derive(Default)]
struct Turn {
    shards: BTreeMap<ShardId, Truth>,
    machine: usize,
    now: Micros,
    failure: Option<String>,
    read_indexes: u64,
    replies: u64,
    idle_replies: u64,
    lagging_replies: u64,
    replays: u64,
    leased_reads: Vec<ArgsBuf>,
}

impl Shortcuts {
    /// Watches the node of a machine until [`Self::end_turn`].
    pub(crate) fn begin_turn(&mut self, machine: usize, now: Micros) {
        let shards = std::mem::take(&mut self.0);
        TURN.set(Some(Turn { shards, machine, now, ..Turn::default() }));
        probe::install(Some(on_step));
    }

    /// Records the turn's reads and commits. Returns the reads that a lease has served; the error
    /// is the turn's first wrong shortcut.
    pub(crate) fn end_turn(
        &mut self,
        node: &Node,
        counters: &mut Counters,
    ) -> Result<Vec<ArgsBuf>, String> {
        probe::install(None);
        let turn = TURN.take().expect("a turn has begun");
        self.0 = turn.shards;
        counters.read_indexes_checked += turn.read_indexes;
        counters.replies_checked += turn.replies;
        counters.idle_replies_checked += turn.idle_replies;
        counters.lagging_replies_checked += turn.lagging_replies;
        counters.backlogs_replayed += turn.replays;
        for (shard, next_read) in node.next_reads() {
            let truth = self.0.entry(shard).or_default();
            truth.reads.on_begun(node.origin(), next_read);
            if node.core(shard).is_some_and(|core| truth.reads.on_commit(core.commit_index())) {
                truth.committed_at = turn.now;
            }
        }
        turn.failure.map_or(Ok(turn.leased_reads), Err)
    }
}

impl Turn {
    fn check(&mut self, shard: ShardId, step: Step<'_>) -> Result<(), String> {
        let truth = self.shards.entry(shard).or_default();
        match step {
            Step::Applied(table, _) => {
                self.lagging_replies += truth.reads.on_applied(table)?;
                self.replays += u64::from(truth.backlog.on_applied(self.machine, table)?);
                Ok(())
            }
            Step::ReadIndex(read, index) => {
                self.read_indexes += 1;
                truth.reads.on_read_index(read, index)
            }
            Step::Replied(reply) => {
                let is_idle = shard != META && self.now - truth.committed_at >= IDLE_AFTER;
                self.replies += 1;
                self.idle_replies += u64::from(is_idle && reply.slot != flotilla_kv::WHOLE_SHARD);
                if reply.read == ReadId::Leased {
                    self.leased_reads.push(reply.args.into());
                }
                truth.reads.on_reply(reply)
            }
            _ => Ok(()),
        }
    }
}

fn on_step(shard: ShardId, step: Step<'_>) {
    TURN.with_borrow_mut(|turn| {
        let turn = turn.as_mut().expect("a turn has begun");
        if let Err(wrong) = turn.check(shard, step) {
            let failure = format!("node {} shard {shard}: {wrong}", turn.machine + 1);
            turn.failure.get_or_insert(failure);
        }
    });
}
