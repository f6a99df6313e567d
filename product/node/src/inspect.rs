//! The internal state of a node at any moment, for the simulator's checkers and for tests; clients
//! never see this state.
//!
//! A checker may call these methods between any two events. They must not change the node, or a
//! checked run would differ from an unchecked one.

use flotilla_kv::command::entry_of;
use flotilla_kv::scripts::Message;
use flotilla_kv::{Args, OpenTransaction, Origin};
use flotilla_node_base::probe::BlockedClient;
use flotilla_node_shards::replica::{Replica, State};
use flotilla_node_shards::replicas::Flags;
use flotilla_raft::{Index, Raft, ReplicaId, Term, Time, Write};
use flotilla_shard::{META, Membership, NodeId, ShardId};

use crate::node::Node;

/// One replica of a node at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inspection {
    /// The replica's shard.
    pub shard: ShardId,
    /// The current term.
    pub term: Term,
    /// Whether the replica leads that term.
    pub leads: bool,
    /// The commit index.
    pub commit: Index,
    /// The index of the last log entry, durable or not.
    pub last: Index,
    /// The applied index; the index of the snapshot while that is being loaded.
    pub applied: Index,
    /// Whether the table can be read: not while a snapshot is being loaded, or after a halt.
    pub readable: bool,
    /// The shard's clock as of the entry applied last, milliseconds since 1970; 0 while the table
    /// can't be read.
    pub clock_ms: u64,
    /// The lead of that clock over the median of the voters' wall clocks, milliseconds.
    pub ahead_ms: u64,
    /// Whether a job has the table, which can't be read meanwhile.
    pub is_offloaded: bool,
    /// Whether the table is about to leave for a job.
    pub awaits_job: bool,
    /// The time until which a follower applies nothing, so that its snapshot catches up.
    pub deferred_until: Option<Time>,
    /// Whether the replica has dropped its table, and loads none (P13).
    pub halted: bool,
    /// Whether the replica accepts no entries for now, since the log is full.
    pub has_full_log: bool,
    /// Whether the replica has seen itself become a member, and has applied all committed entries.
    pub could_vote: bool,
}

impl Node {
    /// Returns every replica of this node, ordered by shard.
    pub fn inspect(&self) -> impl Iterator<Item = Inspection> {
        self.shards.replicas.values().map(|replica| Inspection {
            shard: replica.shard,
            term: replica.raft.term(),
            leads: replica.raft.is_leader(),
            commit: replica.raft.commit_index(),
            last: replica.raft.last_index(),
            applied: replica.applied,
            readable: replica.machine().is_some(),
            clock_ms: replica.machine().map_or(0, flotilla_kv::Machine::clock_ms),
            ahead_ms: replica.machine().map_or(0, flotilla_kv::Machine::ahead_ms),
            is_offloaded: replica.is_offloaded(),
            awaits_job: replica.needs_job(),
            deferred_until: replica.deferred_until,
            halted: matches!(replica.state, State::Halted),
            has_full_log: self.shards.has_full_log(replica.shard),
            could_vote: replica.could_vote(),
        })
    }

    /// Whether the shard's open snapshot file is one that a peer has sent.
    pub fn receives_snapshot(&self, shard: ShardId) -> bool {
        self.shards.snapshots.receiver.has_file(shard)
    }

    /// Returns the Raft core of this node's replica of a shard, if there is one.
    pub fn core(&self, shard: ShardId) -> Option<&Raft> {
        self.shards.replicas.get(shard).map(|replica| &replica.raft)
    }

    /// Returns the nodes with a voter of a shard, according to the local replica.
    pub fn voters(&self, shard: ShardId) -> Vec<NodeId> {
        self.shards.replicas.get(shard).into_iter().flat_map(Replica::voters).collect()
    }

    /// Returns the unfinished cross-shard transactions in this node's replica of a shard.
    pub fn open_transactions(&self, shard: ShardId) -> impl Iterator<Item = OpenTransaction> {
        let machine = self.shards.replicas.get(shard).and_then(Replica::machine);
        machine.into_iter().flat_map(flotilla_kv::Machine::open_transactions)
    }

    /// Counts the cross-shard transactions that hold locks in this node's replica of a shard.
    pub fn lock_holders(&self, shard: ShardId) -> usize {
        let open = self.open_transactions(shard);
        open.filter(|it| matches!(it.role, flotilla_kv::TransactionRole::Prepared(_))).count()
    }

    /// Returns the lowest incarnation of a node whose writes the local replica of a shard accepts;
    /// `None` if the replica has no session of that node.
    pub fn min_incarnation(&self, shard: ShardId, node: NodeId) -> Option<u64> {
        self.shards.replicas.get(shard)?.machine()?.min_incarnation(node.0)
    }

    /// Returns the version of the newest cluster map known here, and of the map that the local
    /// replica of the meta shard has applied; 0 for none.
    pub fn map_versions(&self) -> (u64, u64) {
        let meta = self.shards.replicas.get(META).and_then(Replica::machine);
        let applied = meta.and_then(flotilla_kv::Machine::cluster_map).map_or(0, |map| map.version);
        (self.facts.map_version(), applied)
    }

    /// Whether this node runs a script that is in no job now, since it waits for reads of shards.
    pub fn has_parked_script(&self) -> bool {
        self.coordinator.has_parked_script()
    }

    /// The memory budget, as of the last measurement.
    pub fn budget_bytes(&self) -> u64 {
        self.facts.budget.bytes()
    }

    /// The bytes of each buffer that draws from the budget, as of the last measurement.
    pub fn buffers(&self) -> impl Iterator<Item = (String, u64)> {
        self.facts.budget.used.named()
    }

    /// The reads that this node has answered by a read lease.
    pub fn leased_reads(&self) -> u64 {
        self.clients.stats().leased_reads
    }

    /// Executes a read by this node's read lease, if a client's read would be served so. Only the
    /// [probe](flotilla_node_base::probe) sees the reply.
    pub fn try_leased_read(&self, shard: ShardId, slot: u16, args: Args<'_>) {
        // The read would count as a use of its keys, and so change later evictions.
        if self.shards.cache.settings().counts_uses_in(args.database()) {
            return;
        }
        if let Some(spec) = entry_of(args) {
            _ = self.shards.read_by_lease(&self.facts, shard, slot, spec, args, &mut Vec::new());
        }
    }

    /// Returns the clients that are blocked on keys of a shard, if this node leads that shard.
    pub fn blocked_clients(&self, shard: ShardId) -> impl Iterator<Item = BlockedClient<'_>> {
        let lead = self.shards.replicas.get(shard).and_then(|replica| replica.lead.as_ref());
        lead.into_iter().flat_map(|lead| lead.wakeups.clients())
    }

    /// Whether a client of this node has the reply to a subscription that matches a message.
    pub fn has_confirmed_subscriber(&self, message: &Message) -> bool {
        self.clients.pubsub().has_confirmed_subscriber(message)
    }

    /// Returns the version of the users, functions and scripts that is in force on this node.
    pub fn metadata_version(&self) -> u64 {
        self.clients.metadata().version()
    }

    /// Returns the newest such version that this node would acknowledge to a client.
    pub fn acknowledged_version(&self) -> u64 {
        self.clients.metadata().acknowledged(&self.facts)
    }

    /// Returns the epoch of this node's seeds, which tells a cluster from its clones.
    pub fn seeds_epoch(&self) -> u64 {
        self.cluster.founding.seeds().epoch
    }

    /// Returns the table of this node's replica of a shard, if the table can be read.
    pub fn table(&self, shard: ShardId) -> Option<&flotilla_kv::Machine> {
        self.shards.replicas.get(shard)?.machine()
    }

    /// Returns the origin of this node's requests: its number and its boot.
    pub fn origin(&self) -> Origin {
        self.facts.origin
    }

    /// Returns the number that this node's next read of each shard gets.
    pub fn next_reads(&self) -> impl Iterator<Item = (ShardId, u64)> {
        self.requests.next_reads()
    }

    /// Returns this node's number.
    pub fn id(&self) -> NodeId {
        self.facts.me
    }

    /// Returns the node of a replica of a shard, if this node has a replica of that shard.
    pub fn node_of(&self, shard: ShardId, replica: ReplicaId) -> Option<NodeId> {
        self.shards.replicas.get(shard)?.node_of(replica)
    }

    /// Returns the nodes and placements of the newest map; empty before the founding.
    pub fn members(&self) -> &Membership {
        &self.facts.members
    }

    /// Returns the writes of the Raft cores that are in no batch yet, in order within a shard.
    pub fn unwritten(&self) -> &[(ShardId, Write)] {
        &self.shards.log_writes.waiting
    }

    /// The seed of the tables' hashes; `None` before the founding.
    pub fn hash_seed(&self) -> Option<u64> {
        self.facts.record.as_ref().map(|record| record.hash_seed)
    }

    /// Returns a hash of a replica's table and sessions; `None` while the table can't be read, or
    /// if this node has no such replica. The hash costs some thousand cycles, so call this only
    /// when the applied index has changed.
    pub fn state_hash(&self, shard: ShardId) -> Option<u64> {
        self.table(shard).map(flotilla_kv::Machine::state_hash)
    }

    /// Whether every replica that this node had at the founding, or its replacement, is a member in
    /// its role; `None` before the node has checked its disk with its peers.
    pub fn has_all_memberships(&self) -> Option<bool> {
        self.cluster
            .has_started()
            .then(|| self.cluster.has_no_pending_replicas(&self.facts, &self.shards))
    }

    /// Whether every replica that this node had at the founding, or its replacement, is a member in
    /// its role, readable and undamaged.
    pub fn is_whole(&self) -> bool {
        let whole = |replica: &Replica| {
            replica.has_table() && !replica.raft.lacks_state() && replica.raft.damaged() == 0
        };
        self.cluster.has_started()
            && self.cluster.has_no_pending_replicas(&self.facts, &self.shards)
            && self.shards.replicas.values().all(whole)
    }

    /// Whether the snapshot of a local replica is unreadable and has no successor yet.
    pub fn lacks_snapshot(&self) -> bool {
        self.shards.replicas.summary().has(Flags::LACKS_SNAPSHOT)
    }

    /// Checks all local invariants of all replicas, in time linear in their logs. Panics with the
    /// violated invariant.
    pub fn check_invariants(&self) {
        self.shards.replicas.check();
        self.requests.check();
        self.clients.check_invariants();
        self.shards.check_copies(&self.facts);
        for replica in self.shards.replicas.values() {
            replica.raft.check_invariants();
        }
    }
}
