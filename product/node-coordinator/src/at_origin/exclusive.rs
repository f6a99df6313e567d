//! An exclusive call locks whole data shards, and so may use any of their keys (P16).
//!
//! This is the slow path for commands that no shard can run. Scripts that use the whole keyspace,
//! or keep finding undeclared keys, lock all shards. Other calls lock those of their declared keys.
//! The commands run once, in a [`Coroutine`] on a temporary keyspace. When they need a value,
//! [`LockedKeys`] suspends the coroutine, and the node reads the value from its locked shard. Each
//! [job](super::job) takes the commands up to their next reads, so a script is never restarted for
//! a key, and can be killed at any time.
//!
//! Invariants: the run begins only after its shards are locked; no shard changes before the commit;
//! each shard gets the writes of each key in the order of the run.

use std::collections::BTreeMap;

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::entry_of;
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::exclusive::LockedKeys;
use flotilla_kv::execute::compound;
use flotilla_kv::rare::Limit;
use flotilla_lua::{Coroutine, Interrupt, Yielded};
use flotilla_node_requests::Request;
use flotilla_shard::{META, ShardId, SlotMap, slot_of};

use super::Computation;
use super::execute::{Computed, Environment, Execution};

/// From this many writes on, a request for each would stall the event loop, so the writes travel as
/// [compound] commands (P15).
const COMPOUND_WRITES_MIN: usize = 1_024;
const NO_THREAD: &[u8] = b"-ERR the command was not executed: its thread has failed or could not \
    start; see the node's log and its limit on processes\r\n";

type Reads = Vec<(ShardId, ArgsBuf)>;

/// The run of an exclusive computation.
#[derive(Debug)]
pub(super) struct Exclusive {
    /// `None` if the coroutine's thread could not start.
    run: Option<Coroutine<Reads, Vec<Vec<u8>>, Computed>>,
    /// The reads for which the run waits, and the replies so far, in any order.
    reads: Reads,
    replies: Vec<Vec<u8>>,
}

impl Exclusive {
    /// Prepares the run, which begins with the first [`Self::resume`].
    pub(super) fn new(
        computation: &Computation,
        environment: Environment,
        interrupt: Option<Interrupt>,
        map: SlotMap,
    ) -> Self {
        let Computation { attempt, commands, .. } = computation;
        assert!(attempt.is_locked(), "an exclusive call reads only locked shards");
        assert!(!commands.is_batch(), "an exclusive call runs the commands of one client");
        let id = attempt.id();
        let shards: Vec<ShardId> = attempt.participants().filter(|it| *it != META).collect();
        let expected = [commands.declared_keys(), commands.scripts.extra_keys.clone()].concat();
        let requests = commands.requests.clone();
        let scripts = commands.scripts.clone();
        // The simulator's limits are thread-local, and the coroutine has a thread of its own.
        let inherit_limits = flotilla_kv::rare::inherit_limits();
        let run = Coroutine::new(move |read_shards| {
            inherit_limits();
            let locked = LockedKeys::new(
                id,
                &map,
                &shards,
                read_shards,
                expected,
                environment.records_events,
            );
            // The run and the locked shards must agree on which keys have expired.
            let now_ms = locked.now_ms().unwrap_or(environment.now_ms);
            let environment = Environment { now_ms, ..environment };
            let execution =
                Execution { requests: &requests, scripts: &scripts, environment, interrupt };
            execution.on_locked(locked, &map)
        });
        Self { run: run.ok(), reads: Vec::new(), replies: Vec::new() }
    }

    /// Runs the commands to their end. Returns `None` if they first need the replies to
    /// [`Self::reads`].
    pub(super) fn resume(&mut self) -> Option<Computed> {
        assert!(self.has_all_replies(), "a run goes on only with all replies");
        self.reads.clear();
        let replies = std::mem::take(&mut self.replies);
        match self.run.as_ref().and_then(|run| run.resume(replies)) {
            Some(Yielded::Asks(reads)) => {
                assert!(!reads.is_empty(), "only a reply resumes a run");
                self.reads = reads;
                None
            }
            Some(Yielded::Returns(computed)) => Some(computed),
            None => Some(Computed { error: Some(NO_THREAD.to_vec()), ..Computed::default() }),
        }
    }

    /// Stores the reply to one of the reads. The run itself handles errors.
    pub(super) fn add_reply(&mut self, reply: &[u8]) {
        self.replies.push(reply.to_vec());
    }

    /// The reads for which the run waits, each with its shard.
    pub(super) fn reads(&self) -> &[(ShardId, ArgsBuf)] {
        &self.reads
    }

    pub(super) fn has_all_replies(&self) -> bool {
        self.replies.len() == self.reads.len()
    }
}

/// A write with its destination. A compound command may still grow.
struct RoutedWrite {
    shard: ShardId,
    slot: u16,
    args: ArgsBuf,
}

/// Addresses the writes of a run to their shards. With `may_compound`, many writes share one
/// compound command.
pub(super) fn requests_of(writes: Vec<ArgsBuf>, map: &SlotMap, may_compound: bool) -> Vec<Request> {
    let compounds =
        may_compound && writes.len() >= Limit::PackedCommands.of(COMPOUND_WRITES_MIN, 2);
    let mut routed: Vec<RoutedWrite> = Vec::new();
    // For a shard and a database, the index of the compound command that the next write may join.
    let mut open: BTreeMap<(ShardId, u8), usize> = BTreeMap::new();
    for write in writes {
        let args = write.as_args();
        let spec = entry_of(args).filter(|spec| spec.has_keys());
        if let Some(spec) = spec
            && let Some(key) = args.get(1)
            && let Some(shard) = map.owner_of(key)
        {
            let slot = slot_of(key).0;
            if compounds && compound::key_of(spec, args).is_some() {
                let at = *open.entry((shard, args.database())).or_insert_with(|| {
                    let args = compound::begin(true, args.database());
                    routed.push(RoutedWrite { shard, slot, args });
                    routed.len() - 1
                });
                compound::add(&mut routed[at].args, key, args);
            } else {
                // No later write may overtake this one, which may reach into another database.
                open.retain(|(owner, _), _| *owner != shard);
                routed.push(RoutedWrite { shard, slot, args: write });
            }
        } else {
            // A flush or a swap goes to all shards, and no later write may overtake it.
            open.clear();
            for shard in map.shards() {
                routed.push(RoutedWrite { shard, slot: WHOLE_SHARD, args: write.clone() });
            }
        }
    }
    routed.into_iter().map(|write| Request::whole(write.shard, write.slot, write.args)).collect()
}
