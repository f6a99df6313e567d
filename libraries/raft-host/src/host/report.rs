//! Describes the replica and its group, for [`Status`] and for the errors of requests.
//!
//! All answers come from this replica's own state and from its peers' hellos (`network.rs`).
//! Nothing here decides or asks a peer. A member's id is bound to one disk, so a replica at a
//! member's address may still be a stranger to that id.

use flotilla_raft::ReplicaId;

use super::Host;
use crate::{Cause, Member, Problem, Status};

impl<M: Send + 'static> Host<M> {
    /// Returns the status for the watches, if a tick has passed or the leader has changed.
    pub(crate) fn take_report(&mut self) -> Option<Status> {
        std::mem::take(&mut self.is_report_due).then(|| self.status())
    }

    pub(crate) fn status(&self) -> Status {
        let core = self.raft.status();
        let configuration = self.raft.configuration();
        let member = |id: ReplicaId| {
            let address = self.identity.address_of(id)?;
            let follower = core.followers.iter().find(|follower| follower.id == id);
            let own = (id == core.id && self.raft.is_leader()).then_some(core.durable_index);
            Some(Member {
                address: address.clone(),
                is_voter: configuration.is_voter(id),
                matched_index: own.or(follower.map(|it| it.matched)).map(|index| index.0),
                problem: self.problem_at(address, Some(id)),
            })
        };
        let founder = |address: &String| Member {
            address: address.clone(),
            is_voter: true,
            matched_index: None,
            problem: self.problem_at(address, None),
        };
        Status {
            address: self.identity.address.clone(),
            is_member: self.is_member(),
            leader: core.leader.and_then(|id| self.identity.address_of(id)).cloned(),
            term: core.term.0,
            last_index: core.last_index.0,
            commit_index: core.commit.0,
            applied_index: self.applier.applied().0,
            snapshot_index: self.compaction.newest().0,
            members: match self.identity.group {
                Some(_) => configuration.members().into_iter().filter_map(member).collect(),
                None => self.settings.founders.iter().map(founder).collect(),
            },
            log_bytes: self.journal.log.bytes_since_snapshot(),
            transfers: self.transfers.report(&self.identity, core.commit),
            counters: self.counters,
        }
    }

    /// The most likely reason why a request has not finished.
    pub(super) fn obstacle(&self) -> Cause {
        if !self.is_member() {
            Cause::NotMember
        } else if self.is_repairing() {
            Cause::Repairing
        } else if self.is_disk_full() {
            Cause::DiskFull
        } else if self.reachable_leader().is_none() {
            Cause::NoLeader
        } else if self.needs_full_peer() {
            Cause::DiskFull
        } else {
            Cause::Timeout
        }
    }

    /// Whether the leader has reported a full disk, or so many voters that no majority is left.
    fn needs_full_peer(&self) -> bool {
        let is_full = |id: ReplicaId| self.peers.route(id).is_some() && !self.peers.is_fit(id);
        let voters = &self.raft.configuration().voters;
        let with_room = voters.iter().filter(|voter| !is_full(**voter)).count();
        self.raft.leader().is_some_and(is_full) || with_room <= voters.len() / 2
    }

    /// The problem of the member `id` at this address. Without an id, no group exists here yet, and
    /// the address is a founder's.
    fn problem_at(&self, address: &str, id: Option<ReplicaId>) -> Option<Problem> {
        if address == self.identity.address {
            return self.own_problem(id);
        }
        let Some(link) = self.peers.link_at(address) else {
            return Some(Problem::Unreachable(self.peers.dial_error(address).to_owned()));
        };
        let hello = link.hello.as_ref()?;
        let fellow = self.identity.replica_id_of(&hello.identity);
        if id.is_none() {
            let founders = &self.settings.founders;
            let agrees = match &hello.identity.group {
                Some(group) => group.founders().eq(founders),
                None => hello.founders == *founders,
            };
            (!agrees).then_some(Problem::OtherGroup)
        } else if fellow == id && id.is_some_and(|id| self.digests.differ(self.raft.id(), id)) {
            Some(Problem::Diverged)
        } else if fellow == id {
            link.is_disk_full.then_some(Problem::DiskFull)
        } else if fellow.is_none() && hello.identity.group.is_some() {
            Some(Problem::OtherGroup)
        } else {
            // The replica there has no group yet, or has a new id in this one.
            Some(Problem::NewDirectory)
        }
    }

    /// The problem of the member or founder that has this replica's address.
    fn own_problem(&self, id: Option<ReplicaId>) -> Option<Problem> {
        // The group may still list this address with the id of a former disk. A founder without a
        // group has lost its disk if its peers are in that group already.
        let is_replacement = match id {
            Some(id) => id != self.raft.id(),
            None => self.knows_founded_group(),
        };
        if is_replacement {
            Some(Problem::NewDirectory)
        } else if self.is_removed() {
            Some(Problem::Removed)
        } else if self.is_repairing() {
            Some(Problem::Repairing)
        } else {
            self.is_disk_full().then_some(Problem::DiskFull)
        }
    }

    fn is_member(&self) -> bool {
        self.raft.configuration().is_member(self.raft.id()) && !self.is_removed()
    }

    /// Whether a peer has told of a removal that this replica's own log does not cover.
    pub(super) fn is_removed(&self) -> bool {
        self.raft.commit_index() < self.removed_at
    }

    fn is_repairing(&self) -> bool {
        self.raft.lacks_state() || self.raft.damaged() > 0
    }
}
