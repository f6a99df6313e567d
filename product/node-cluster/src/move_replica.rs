//! A shard's leader brings its configuration to the goal in the cluster map (P22).
//!
//! During a move, the map lists a shard's voters and its goal. The *target* of a move gains a
//! voter, and the *source* loses one. The map may be out of date, so only the shard's own log
//! decides who votes. Every node with a replica of a moving shard reports to the leader several
//! times a second (`replace_replica.rs`), and each report lets the leader take the next step
//! (`node-shards/root/membership.rs`).
//!
//! | step | actor | when |
//! |---|---|---|
//! | ask for a replica | the target | the map places the shard there |
//! | add a learner with a new id | the leader | the leader's map agrees |
//! | transfer leadership | the leader | all new voters are ready, and the leader must move |
//! | one joint change | the leader | all new voters are ready |
//! | delete the old replica | the source | a leader confirms that its id is gone for good |
//!
//! # Invariants
//! - A leader follows a placement only if the placement was made for the current voters, so that an
//!   old map changes nothing.
//! - A learner votes only after its node has reported a loaded table with its indexes, and free
//!   disk space.
//! - A joint change begins only while a majority of the new voters reports to the leader. A smaller
//!   set of voters keeps no dead voter in place of a live one.
//! - A replica is deleted by its id, and is durably marked dead before its data goes.

use flotilla_node_base::event::Notice;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_shards::Shards;
use flotilla_raft::ReplicaId;
use flotilla_shard::ShardId;

use crate::Cluster;

impl Cluster {
    /// Deletes the replica `id` of a shard, if this node has that replica.
    pub fn delete_replica(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        (shard, id): (ShardId, ReplicaId),
    ) {
        // A late confirmation may name the predecessor of the current replica.
        if self.founding.live_replica(shard) != Some(id) || !self.has_started() {
            return;
        }
        io.notice(Notice::Info(format!("shard {shard}: deleted the local replica")));
        self.assignments.deleted.insert(shard, id);
        self.founding.set_replica(shard, None);
        shards.retire(facts, io, shard);
        self.assignments.request_at_once();
    }

    /// Removes from the disk the data of replicas that are durably dead and have no successor.
    pub(crate) fn remove_leftovers(&self, facts: &Facts, shards: &mut Shards) {
        // After a crash, a replica that counts as alive but has no data would have forgotten its
        // votes.
        if !self.founding.is_durable() {
            return;
        }
        for shard in shards.leftovers() {
            // The remains of a dead replica can begin the log of its successor.
            let is_needed = facts.members.wants(shard, facts.me) && !shards.is_retired(shard);
            if self.founding.live_replica(shard).is_none() && !is_needed {
                shards.remove_data(shard);
            }
        }
    }
}
