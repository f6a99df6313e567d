//! A blank node joins a founded cluster, and all nodes follow the membership in the cluster map
//! (P22).
//!
//! A blank node introduces itself at the seeds, is authenticated, and learns the map. The node
//! repeats its join request until the map names its disk. The meta shard's leader commits the join,
//! keyed by the disk, so a repeated request adds nothing. Data comes last: the planner
//! (`planning.rs`) gives the new node its share.
//!
//! A blank node that is itself a seed may found a cluster instead, but only after it has been out
//! of contact with all founded nodes for a while.

use flotilla_node_base::event::{ConnId, Notice, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::Control;
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::{
    Applicant, Life, META, MemberState, Membership, NodeFacts, NodeId, Request, Survey, grant,
};

use crate::{Cluster, move_log};

/// The interval at which a blank node repeats its join request, microseconds.
const ASK_EVERY: u64 = 200_000;

impl Cluster {
    /// Returns the time at which a blank node next asks to join or begins to found.
    pub fn next_joining_at(&self) -> Time {
        let asks_at = if self.founding.wants_to_join() { self.join_at } else { Time::NEVER };
        asks_at.min(self.found_at)
    }

    /// Allows the founding once no founded node has been in contact for a while, or asks to join.
    pub fn join_or_found(&mut self, facts: &Facts, io: &mut Io, now: Now) {
        // A link to a member that is still open counts as contact, even without a new hello.
        if now.time >= self.found_at && facts.record.is_none() && io.links.reaches_a_member() {
            self.postpone_founding(facts, now.time);
        } else if now.time >= self.found_at {
            self.found_at = Time::NEVER;
            self.founding.allow_founding(true);
        }
        if !self.founding.wants_to_join() || now.time < self.join_at {
            return;
        }
        self.join_at = now.time + ASK_EVERY;
        let (_, storage_id) = self.founding.own_disk();
        let site = facts.options.site.clone();
        let join = Control::Join(Applicant { storage_id, address: facts.address.clone(), site });
        for conn in io.links.dialed_to_members() {
            io.send_control(conn, &join, now);
        }
    }

    /// Delays the founding after contact with a founded node: blank seeds must not found a second
    /// cluster while members of the first still hold its data.
    pub(crate) fn postpone_founding(&mut self, facts: &Facts, now: Time) {
        if let Some(seed) = facts.options.serve.as_ref().filter(|serve| serve.may_found)
            && facts.record.is_none()
        {
            self.found_at = now + seed.founding_delay_ms * 1_000;
            self.founding.allow_founding(false);
        }
    }

    /// Handles a blank node's join request on this link.
    pub fn on_applicant(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &Shards,
        conn: ConnId,
        applicant: Applicant,
        now: Now,
    ) {
        if facts.record.is_none() {
            return;
        }
        let Some(link) = io.links.get(conn) else { return };
        // A node may apply only for the disk that its authenticated hello has named.
        if link.hello.as_ref().is_none_or(|hello| hello.storage_id != applicant.storage_id) {
            return;
        }
        let request = Request::Join(applicant.clone());
        let refusal = if !link.is_local && !facts.options.accepts_remote_joins {
            Some("without a secret or TLS, only nodes on this machine can join".to_owned())
        } else if facts.is_migrating() {
            Some(facts.migration_notice())
        } else {
            grant(&facts.members, &own_survey(facts, io, now.time), &request).err()
        };
        // An applicant that the map names has joined, and gets the record. Any other goes to the
        // leader. Without a leader the request is dropped, and the applicant repeats it.
        if let Some(reason) = refusal {
            io.send_control(conn, &Control::Refused(format!("join refused: {reason}")), now);
        } else if facts.members.node_of(applicant.storage_id).is_some() {
            self.send_record(facts, io, conn, Vec::new(), now);
        } else if let Some((_, leader)) = shards.target_of(facts, io, META) {
            if leader == facts.me {
                self.planning.take_request(request);
            } else {
                io.queue_control(leader, &Control::Join(applicant));
            }
        }
    }

    /// Adopts the membership of a newer map. The node updates its links afterwards.
    pub(crate) fn adopt_members(&mut self, facts: &mut Facts, io: &mut Io, members: Membership) {
        let before = std::mem::replace(&mut facts.members, members);
        for (member, node) in facts.members.nodes.clone().iter().zip((0..).map(NodeId::at)) {
            let was = before.member(node).map(|member| member.state);
            let news = match (was, member.state) {
                (Some(was), state) if was == state => continue,
                (None, MemberState::Left) => continue,
                (None, _) => format!("has joined at {}", member.address),
                (_, MemberState::Active) => "stays".to_owned(),
                (_, MemberState::Leaving) => "leaves".to_owned(),
                (_, MemberState::Left) => "has left and can be switched off".to_owned(),
            };
            io.notice(Notice::Info(format!("node {node} {news}")));
        }
        if self.has_started() {
            for line in move_log::changes(&before, &facts.members) {
                io.log(line);
            }
        }
        // A node that leaves in order drains first, and may then just be switched off. Any other
        // node that finds itself removed restarts, and its next boot sees that it has left.
        let was_serving = !facts.run_state.is_draining || !self.has_started();
        // A node that has left forwards no more commands. A node that may begin to drain now goes
        // on for one request timeout.
        if facts.members.state_of(facts.me) == MemberState::Left {
            facts.run_state.forwards_until = Time(0);
        } else if !facts.run_state.is_draining {
            facts.run_state.forwards_until = facts.request_deadline();
        }
        facts.run_state.is_draining = facts.has_no_voters_left();
        if facts.members.state_of(facts.me) == MemberState::Left && was_serving {
            self.founding.restart(format!("node {} was removed while it was down", facts.me));
        }
        // If several maps arrive in one turn, the node compares with the membership before all of
        // them.
        self.changes.members_before.get_or_insert(before);
        self.assignments.request_at_once();
        self.planning.report_at_once();
    }
}

/// The state of each member as this node sees it, by which the node tells an applicant that the
/// cluster is full. The meta shard's leader decides a join by the reports of all nodes.
fn own_survey(facts: &Facts, io: &Io, now: Time) -> Survey {
    let known = |node| {
        let heard_at = io.peers.map.get(&node).map_or(now, |peer| peer.heard_at);
        let life = if io.hears(facts, node, now) {
            Life::Up
        } else if now.since(heard_at) / 1_000 < facts.members.settings.replace_after_ms {
            Life::Silent
        } else {
            Life::Down
        };
        (node, NodeFacts { life, ..NodeFacts::default() })
    };
    Survey { nodes: facts.members.node_ids().map(known).collect(), ..Survey::default() }
}
