//! New replicas: as replacements of dead ones (P4), and where the cluster map moves a shard (P22).
//!
//! A replica that may have forgotten a vote or an acknowledged entry is *dead*. Its node has no
//! replica of that shard and repeatedly requests a new one from all peers; the shard's leader
//! answers. The only protocol is Raft's own membership change, which needs a quorum without the
//! dead replica. A request says only which replica the node has, and the leader derives the next
//! step from its configuration. So lost requests, duplicates and a new leader do no harm. During a
//! move, the same requests tell the leader which replicas are ready.
//!
//! | the node has | the shard's leader |
//! |---|---|
//! | no replica | starts to replace the member there by an unused replica id, and sends that id on this connection |
//! | a new replica, not yet a member in its role | continues the change of an earlier leader |
//! | a new replica whose id can no longer be added | assigns another id, under which the same log continues |
//! | a new replica, and others are members there | removes the others |
//! | no replica, and no member is there | adds a learner if the map places the shard there ([`super::move_replica`]) |
//! | a replica that was removed | reports the removal; the node deletes the replica |
//!
//! A replica's *role* is voter or learner. A Raft configuration remembers the highest id that it
//! has had, and never adds that id or a lower one.
//!
//! A replica is a `Founder` if the cluster's founding has named it, and otherwise `Later`. A *move*
//! is the change of a shard's voters to the goal in the map.
//!
//! Invariants: an id is assigned once, by one leader in one term, to one boot of one disk. Only a
//! node without a live replica creates a replica for the id. So no two disks, and no disk twice,
//! are the same replica. A node that crashes before its new id is durable requests another id.
//!
//! A node with a live `Later` replica also takes a higher id, as in the third row. That node
//! creates nothing and forgets nothing: it *renames* the replica, and restarts with the same log.

use flotilla_node_base::event::{ConnId, Notice, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{
    AssignmentRequest, Capacity, Control, PacketKind, ReplicaAssignment, ReplicaRequest,
};
use flotilla_node_shards::Shards;
use flotilla_node_shards::replica::{Replica, later_id, node_in};
use flotilla_node_shards::root::membership::{REQUEST_EVERY, is_surplus};
use flotilla_raft::{Input, ReplicaId, Term, Time};
use flotilla_shard::{META, NodeId, ShardId};

use crate::Cluster;
use crate::founding::LocalReplica;

/// The state of replica requests and assignments.
#[derive(Debug, Default)]
pub(crate) struct Assignments {
    /// The time of this node's next request.
    due: Time,
    /// The last replica of each shard that this node has deleted in this boot. A late assignment of
    /// that id, or of a lower one, must not start it again.
    pub(crate) deleted: SmallMap<ShardId, ReplicaId>,
    /// The ids that this node has assigned as leader, by shard and node.
    assigned: SmallMap<(ShardId, NodeId), Assigned>,
    /// The term and time of the first request to replace a replica that is itself a replacement.
    first_requested: SmallMap<(ShardId, NodeId), (Term, Time)>,
}

/// An assigned replica id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Assigned {
    replica: ReplicaId,
    /// The term of the assignment.
    term: Term,
    /// The incarnation and nonce of the requesting boot.
    boot: (u64, u64),
}

/// Requesting replicas.
impl Cluster {
    /// Returns the shards that need a replica on this node, where that replica is dead (`None`) or
    /// not yet a member in its role. A replica that is only being moved here does not count.
    pub fn pending_replicas(
        &self,
        facts: &Facts,
        shards: &Shards,
    ) -> impl Iterator<Item = (ShardId, Option<ReplicaId>)> {
        let counts = |shard: &ShardId| {
            facts.members.wants(*shard, facts.me) && (*shard == META || votes_here(facts, *shard))
        };
        let here = facts.members.placements().map(|(shard, _)| shard).filter(counts);
        here.filter_map(|shard| match self.founding.replica(shard) {
            LocalReplica::Founder(_) => None,
            LocalReplica::Dead => Some((shard, None)),
            LocalReplica::Later(id) => (!is_member(shards, shard, id, votes_here(facts, shard)))
                .then_some((shard, Some(id))),
        })
    }

    /// Whether every replica that a shard needs on this node is a member in its role.
    pub fn has_no_pending_replicas(&self, facts: &Facts, shards: &Shards) -> bool {
        !self.may_request(facts) || self.pending_replicas(facts, shards).next().is_none()
    }

    /// Whether replicas or the map have changed since the founding, so that requests may be needed.
    fn may_request(&self, facts: &Facts) -> bool {
        self.founding.has_replaced() || facts.map_version() > 1
    }

    /// Returns the time of the next request.
    pub fn next_request_at(&self, facts: &Facts) -> Time {
        if self.has_started() && self.may_request(facts) {
            self.assignments.due
        } else {
            Time::NEVER
        }
    }

    /// If due, brings the local replicas in line with the map, and sends this node's requests to
    /// all peers and to the local leaders. Only a shard's leader answers.
    pub fn request_replicas(&mut self, facts: &Facts, io: &mut Io, shards: &mut Shards, now: Now) {
        if now.time < self.next_request_at(facts) {
            return;
        }
        self.assignments.due = now.time + REQUEST_EVERY;
        self.found_added_shards(facts, io, shards, now);
        self.delete_unwanted_nonmembers(facts, io, shards);
        self.remove_leftovers(facts, shards);
        let all = facts.members.placements().map(|(shard, _)| shard);
        let requests = AssignmentRequest {
            shards: all.filter_map(|it| self.request(facts, shards, it)).collect(),
        };
        if requests.shards.is_empty() {
            return;
        }
        let mut body = Vec::new();
        requests.encode(&mut body);
        for node in io.linked_nodes() {
            if let Some(outbox) = io.peers.outbox(node) {
                outbox.first.push((PacketKind::AssignmentRequest, body.clone()));
            }
        }
        // This node's own replica may lead. Its request then reports its readiness and advances a
        // move.
        let boot = (facts.origin.incarnation, facts.origin.nonce);
        for request in requests.shards {
            if shards.replicas.get(request.shard).is_some_and(|it| it.raft.is_voter()) {
                self.answer(facts, io, shards, (facts.me, boot), request, now);
            }
        }
    }

    /// Returns this node's request for one shard, if there is one. The request's `is_ready` says
    /// whether the replica could vote now.
    fn request(&self, facts: &Facts, shards: &Shards, shard: ShardId) -> Option<ReplicaRequest> {
        let living = self.founding.live_replica(shard);
        let is_wanted = facts.members.wants(shard, facts.me);
        let replica = shards.replicas.get(shard);
        let has_surplus = |replica: &Replica| {
            let mut learners = replica.raft.configuration().learners.iter();
            replica.raft.is_leader() && learners.any(|id| is_surplus(facts, replica, *id))
        };
        // A node without a replica asks only once the data of a deleted predecessor is gone. A new
        // replica asks until it is a member. A member asks only during a change: to learn of its
        // removal, to report its readiness for a move, or, as the leader, to drop a learner that
        // the map does not want.
        let asks = match self.founding.replica(shard) {
            LocalReplica::Dead => {
                is_wanted && !shards.is_retired(shard) && !shards.log_writes.is_removing(shard)
            }
            LocalReplica::Later(id) if !is_member(shards, shard, id, votes_here(facts, shard)) => {
                true
            }
            LocalReplica::Founder(_) | LocalReplica::Later(_) => {
                !is_wanted
                    || facts.members.placement(shard).is_some_and(|it| it.goal.is_some())
                    || replica.is_some_and(has_surplus)
            }
        };
        let has_room = !shards.is_disk_full() && shards.growth.own().disk != Capacity::Full;
        let could_join = has_room && replica.is_some_and(Replica::could_vote);
        // A move leaves the old voter in place until the new one can search. The successor of a
        // lost voter must not wait for its indexes, since the shard is short of a vote.
        let awaits_indexes =
            !votes_here(facts, shard) && replica.is_some_and(Replica::is_recovering_indexes);
        // A voter needs no room to stay one: a move may be what makes room.
        let could_stay = |voter: &Replica| voter.is_loaded() && voter.raft.damaged() == 0;
        let voter = replica.filter(|replica| replica.raft.is_voter());
        let is_ready =
            !facts.run_state.is_stopping && voter.map_or(could_join && !awaits_indexes, could_stay);
        let deleted = self.assignments.deleted.get(&shard).copied().unwrap_or(ReplicaId(0));
        asks.then_some(ReplicaRequest { shard, living, deleted, is_ready })
    }

    /// Deletes the replicas that the map does not want and that never became members: no leader
    /// knows whether it may confirm their removal.
    fn delete_unwanted_nonmembers(&mut self, facts: &Facts, io: &mut Io, shards: &mut Shards) {
        let nonmembers = shards.replicas.values().filter(|replica| {
            !facts.members.wants(replica.shard, facts.me)
                && !votes_here(facts, replica.shard)
                && replica.id > replica.raft.configuration().highest_id()
        });
        for nonmember in nonmembers.map(|replica| (replica.shard, replica.id)).collect::<Vec<_>>() {
            self.delete_replica(facts, io, shards, nonmember);
        }
    }

    /// Handles a leader's assignment of a new replica to this node.
    pub fn on_replica_assignment(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        admitted: ReplicaAssignment,
        now: Now,
    ) {
        let ReplicaAssignment { shard, replica } = admitted;
        // An id names its node. A disk that is about to be renewed takes no id. A restart for a
        // renaming is no obstacle: the node accepts the ids of further shards until then, since a
        // leader whose id is ignored would wait ten election timeouts before it assigns another.
        if node_in(replica) != Some(facts.me)
            || (self.founding.awaits_restart() && !self.founding.is_renaming())
        {
            return;
        }
        // A late or unasked assignment must not create a replica.
        let is_new = self.assignments.deleted.get(&shard).is_none_or(|deleted| *deleted < replica);
        let is_asked = is_new && self.request(facts, shards, shard).is_some();
        match self.founding.replica(shard) {
            LocalReplica::Dead
                if is_asked && self.has_started() && !self.founding.awaits_restart() =>
            {
                io.notice(if votes_here(facts, shard) {
                    Notice::Warning(format!(
                        "shard {shard}: the new replica {replica} replaces the dead local replica"
                    ))
                } else {
                    Notice::Info(format!("shard {shard}: this node gets a replica"))
                });
                self.founding.set_replica(shard, Some(replica.0));
                shards.start_replica(
                    facts,
                    io,
                    shard,
                    (replica, self.founding.first_voters(shard)),
                    now,
                );
            }
            // The current id arrived too late to be used: the same log continues under a new id.
            LocalReplica::Later(id) if replica > id => {
                shards.replicas.remove(shard);
                let reason = format!("shard {shard}: the local replica is now {replica}");
                self.founding.rename_replica(shard, replica.0, reason);
            }
            LocalReplica::Founder(_) | LocalReplica::Dead | LocalReplica::Later(_) => {}
        }
    }
}

/// Whether the map says that a shard has a voter on this node.
fn votes_here(facts: &Facts, shard: ShardId) -> bool {
    facts.members.voters_of(shard).contains(&facts.me)
}

/// Whether this node's replica of a shard is a committed member in its role.
pub fn is_member(shards: &Shards, shard: ShardId, id: ReplicaId, votes: bool) -> bool {
    // The leader that this replica follows may be deposed, and its change discarded.
    let is_committed_member = |replica: &Replica| {
        replica.raft.is_configuration_committed() && is_sole_member_on_node(replica, id, votes)
    };
    shards.replicas.get(shard).is_some_and(is_committed_member)
}

impl Assignments {
    /// Makes the next request due at once.
    pub(crate) fn request_at_once(&mut self) {
        self.due = Time(0);
    }

    /// Whether a node has asked for a replica of a shard before in this term, at least half a
    /// request interval ago. Notes the first request. That one may be stale: it has waited on a
    /// link with a backlog, and the previous leader has answered another since. Copies from one
    /// backlog arrive together, and so don't count as a repetition.
    fn is_repeated(&mut self, who: (ShardId, NodeId), term: Term, now: Time) -> bool {
        let first_requested = self.first_requested.get_or_insert(who, || (term, now));
        if first_requested.0 != term {
            *first_requested = (term, now);
        }
        now.since(first_requested.1) >= REQUEST_EVERY / 2
    }
}

/// Whether a replica can start a membership change.
fn may_admit(replica: &Replica) -> bool {
    replica.raft.is_leader() && !replica.raft.configuration().is_joint()
}

/// Whether the replica `id` is a voter (if `votes`) or a learner (if not) of a configuration that
/// is not joint, and is the only member on its node.
fn is_sole_member_on_node(replica: &Replica, id: ReplicaId, votes: bool) -> bool {
    let configuration = replica.raft.configuration();
    let members = if votes { &configuration.voters } else { &configuration.learners };
    let node = replica.node_of(id);
    !configuration.is_joint()
        && members.contains(&id)
        && node.is_some_and(|node| replica.on_node(node) == [id])
}

/// Assigning replicas.
impl Cluster {
    /// Handles a node's request for new replicas, or for membership of its assigned replicas.
    pub fn on_assignment_request(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        (conn, node): (ConnId, NodeId),
        requests: &AssignmentRequest,
        now: Now,
    ) {
        let Some(hello) = io.links.get(conn).and_then(|link| link.hello.as_ref()) else {
            return;
        };
        let boot = (hello.incarnation, hello.nonce);
        // This node's own requests come through `request_replicas`, never over a link.
        if node == facts.me {
            return;
        }
        for &request in &requests.shards {
            if let Some(assigned) = self.answer(facts, io, shards, (node, boot), request, now)
                && let Some(outbox) = io.peers.outbox(node)
            {
                let mut body = Vec::new();
                ReplicaAssignment { shard: request.shard, replica: assigned }.encode(&mut body);
                outbox.first.push((PacketKind::ReplicaAssignment, body));
            }
        }
    }

    /// Answers the request of one boot of a node, if this node leads the shard. Returns a new id
    /// for the requester.
    fn answer(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        (node, boot): (NodeId, (u64, u64)),
        request: ReplicaRequest,
        now: Now,
    ) -> Option<ReplicaId> {
        let ReplicaRequest { shard, living, deleted, is_ready } = request;
        if !shards.replicas.get(shard).is_some_and(may_admit) {
            return None;
        }
        let replica = shards.replicas.get_mut(shard)?;
        if let Some(id) = living {
            replica.note_ready(id, is_ready, now.time);
        }
        // The node's other members are dead, and their earlier reports must not count for a move.
        for dead in replica.on_node(node).into_iter().filter(|id| Some(*id) != living) {
            replica.ready_at.remove(&dead);
        }
        // The node has deleted the assigned replica, and would ignore that id.
        if self.assignments.assigned.get(&(shard, node)).is_some_and(|it| it.replica <= deleted) {
            self.assignments.assigned.remove(&(shard, node));
        }
        let here = replica.on_node(node);
        let configuration = replica.raft.configuration();
        // The arms are the rows of the module's table. `here` has the configuration's members on
        // the requester's node.
        let assigned = match living {
            None => self.assign_id(facts, io, shards, (shard, node), boot, now),
            Some(id) if !here.is_empty() => {
                self.advance_membership(facts, io, shards, (shard, node, id), boot, now)
            }
            // The id can never be added again. The removal is final once the configuration is
            // committed.
            Some(id) if id <= configuration.highest_id() => {
                if replica.raft.is_configuration_committed() {
                    io.queue_control(node, &Control::Removed(shard, id.0));
                }
                None
            }
            // The id is above all that the configuration has had: an earlier leader has assigned
            // it, and its change was lost.
            Some(id) => {
                if shards.may_add(facts, shard, node) {
                    shards.add_learner(facts, io, shard, id, now);
                }
                None
            }
        };
        shards.approach_goal(facts, io, shard, now);
        assigned
    }

    /// Returns a new replica id for a node without a replica, once the membership change has begun.
    /// Returns `None` if no change can begin now; the node then repeats its request.
    fn assign_id(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        (shard, node): (ShardId, NodeId),
        boot: (u64, u64),
        now: Now,
    ) -> Option<ReplicaId> {
        let replica = shards.replicas.get_mut(shard)?;
        let term = replica.raft.term();
        // The answer may have been lost, so the same boot gets the same id. Another boot may have
        // used the id and forgotten it.
        if let Some(assigned) = self.assignments.assigned.get(&(shard, node))
            && (assigned.term, assigned.boot) == (term, boot)
        {
            return Some(assigned.replica);
        }
        // Of several members on the node, replace the voter, or else the last one.
        let here = replica.on_node(node);
        let votes = |id: &&ReplicaId| replica.raft.configuration().is_voter(**id);
        let dead = here.iter().find(votes).or(here.last()).copied();
        // The request may have waited on a link while an earlier leader gave the node a new
        // replica. Replacing that live replica would be wasteful, so the node must ask again. A
        // replica from the founding, which `members` lists, can't be newer than the request.
        let is_later = |dead| !replica.members.iter().any(|member| member.replica == dead);
        if dead.is_some_and(is_later)
            && !self.assignments.is_repeated((shard, node), term, now.time)
        {
            return None;
        }
        let lead = replica.lead.as_mut()?;
        let id = lead.next_id();
        // `id` names the proposal, and `by` is the new replica. That id contains the term and a
        // count within the term, so no other leader assigns it.
        let by = later_id(term, lead.admitted + 1, node)?;
        match dead {
            Some(dead) => {
                shards.step(facts, io, shard, Input::ReplaceReplica { id, dead, by }, now);
            }
            None if shards.may_add(facts, shard, node) => {
                shards.add_learner(facts, io, shard, by, now);
            }
            None => return None,
        }
        let replica = shards.replicas.get_mut(shard)?;
        // The Raft core has refused the change. Nobody has heard of the id, so it stays unused.
        if !replica.raft.configuration().is_member(by) {
            return None;
        }
        if let Some(lead) = &mut replica.lead {
            lead.admitted += 1;
        }
        if let Some(dead) = dead {
            io.notice(Notice::Warning(format!(
                "shard {shard}: replica {dead} of node {node} is dead, and {by} replaces it"
            )));
        }
        self.assignments.first_requested.remove(&(shard, node));
        self.assignments.assigned.insert((shard, node), Assigned { replica: by, term, boot });
        Some(by)
    }

    /// Takes the next step to make a live replica the only member on its node. Returns another id
    /// if the replica can no longer become a member under its own id. If a member on the node is a
    /// voter, the replica takes that role.
    pub fn advance_membership(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        (shard, node, living): (ShardId, NodeId, ReplicaId),
        boot: (u64, u64),
        now: Now,
    ) -> Option<ReplicaId> {
        let replica = shards.replicas.get_mut(shard)?;
        let (here, configuration) = (replica.on_node(node), replica.raft.configuration());
        let votes = here.iter().any(|member| configuration.is_voter(*member));
        if is_sole_member_on_node(replica, living, votes) {
            return None;
        }
        let configuration = configuration.clone();
        // The configuration has had a higher id since the assignment, and so never adds this one.
        if !configuration.is_member(living) && living <= configuration.highest_id() {
            return self.assign_id(facts, io, shards, (shard, node), boot, now);
        }
        let id = replica.lead.as_mut()?.next_id();
        let proper = if votes { &configuration.voters } else { &configuration.learners };
        // With its role, the replica only needs the node's other members removed. Otherwise it
        // replaces one of them, or changes its own role.
        let input = if proper.contains(&living) {
            let stays = |id: &ReplicaId| *id == living || !here.contains(id);
            let keep = |ids: &[ReplicaId]| ids.iter().copied().filter(stays).collect();
            let voters = keep(&configuration.voters);
            let learners = keep(&configuration.learners);
            Input::ChangeMembership { id, voters, learners }
        } else {
            let dead = here.iter().copied().find(|id| *id != living && proper.contains(id));
            let dead = dead.or_else(|| here.iter().copied().find(|id| *id != living));
            if let Some(dead) = dead {
                Input::ReplaceReplica { id, dead, by: living }
            } else {
                let mut voters = configuration.voters;
                let mut learners = configuration.learners;
                learners.retain(|id| *id != living);
                if votes { &mut voters } else { &mut learners }.push(living);
                Input::ChangeMembership { id, voters, learners }
            }
        };
        shards.step(facts, io, shard, input, now);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The request waited on a busy link, and the previous leader answered it meanwhile.
    #[test]
    fn a_request_of_long_ago_replaces_nobody() {
        let (mut assignments, who) = (Assignments::default(), (ShardId(1), NodeId(2)));
        let mut is_repeated = |term, micros| assignments.is_repeated(who, Term(term), Time(micros));
        assert!(!is_repeated(3, 0) && !is_repeated(3, 1_000), "both came at once");
        assert!(is_repeated(3, REQUEST_EVERY));
        assert!(!is_repeated(4, REQUEST_EVERY), "a new term starts over");
    }
}
