//! Builds a replica at its start: its members, the options of its Raft core, and its empty table.
//!
//! The founding record names the first members of the shards that the cluster was founded with. The
//! cluster map names the first voters of a shard that was added later. Those members count only
//! until the shard has a snapshot, which has its own configuration.

use flotilla_node_base::event::Now;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_raft::{Config, Configuration, Raft, Recovered, ReplicaId};
use flotilla_shard::{META, ShardId};

use crate::replica::watch::Watch;
use crate::replica::{Member, Replica, node_in};

impl Replica {
    /// Creates the replica `id` from its recovered state. Only an added shard has `first_voters`.
    pub(crate) fn start(
        facts: &Facts,
        io: &mut Io,
        (shard, id): (ShardId, ReplicaId),
        first_voters: &[u64],
        mut recovered: Recovered,
        watch: Watch,
        now: Now,
    ) -> Self {
        let record = facts.record.as_ref().expect("only a founded node has replicas");
        let added =
            first_voters.iter().copied().map(ReplicaId).filter_map(|replica| {
                Some(Member { replica, node: node_in(replica)?, voter: true })
            });
        let members: Vec<Member> = record
            .replicas_of(shard)
            .iter()
            .map(|member| Member {
                replica: ReplicaId(member.id),
                node: member.node,
                voter: member.voter,
            })
            .chain(added)
            .collect();
        if recovered.snapshot.index.0 == 0 {
            recovered.snapshot.configuration = founding_configuration(&members);
        }
        // Each shard draws its own election timeouts.
        let mut config = Config::new(id, facts.seed ^ u64::from(shard.0) << 32);
        config.election_timeout = facts.options.election_timeout_ms * 1_000;
        config.heartbeat_interval = facts.options.heartbeat_ms * 1_000;
        config.stall_timeout = facts.options.beyond_election_micros(config.stall_timeout);
        config.max_message_bytes = facts.options.max_append_bytes;
        config.max_held_bytes = facts.held_bytes_per_shard();
        // The entries that a leader keeps in memory below its snapshot stay a small part of the log
        // that it may hold for a lagging follower.
        config.max_trailing_bytes = config.max_trailing_bytes.min(config.max_held_bytes / 8);
        // One voter of a new shard campaigns at once, so that the shard soon has a leader: for an
        // added shard the voter on the map's first node, and otherwise the first voter.
        let first = facts.members.voters_of(shard).first().filter(|_| !first_voters.is_empty());
        let preferred =
            members.iter().find(|it| it.voter && first.is_none_or(|node| *node == it.node));
        config.campaign_at_start = preferred.is_some_and(|member| member.replica == id);
        let snapshot = recovered.snapshot.clone();
        // A data shard keeps only its share of applied entries in memory.
        if shard != META {
            config.max_window_bytes = facts.budget.log_tail() as usize;
        }
        let mut raft = Raft::new(config, recovered, now.time);
        // The log's recovery has left most payloads on the disk.
        raft.load_payloads_on_demand();
        raft.enable_read_leases();
        // No learner becomes a voter before its node has reported that its table is loaded.
        raft.set_promotable(Some(Vec::new()));
        let mut replica = Self::new(shard, id, members, raft, snapshot, record, watch);
        replica.tune(facts, io);
        replica
    }
}

/// The configuration of a shard before its first entry.
fn founding_configuration(members: &[Member]) -> Configuration {
    let ids = |voter: bool| {
        let mut ids: Vec<ReplicaId> = members
            .iter()
            .filter(|member| member.voter == voter)
            .map(|member| member.replica)
            .collect();
        ids.sort_unstable();
        ids
    };
    Configuration { voters: ids(true), learners: ids(false), ..Configuration::default() }
}
