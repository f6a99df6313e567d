//! The leader's service to all replicas: it appends their batches and carries out their changes.
//!
//! A *change* names the wanted members or the wanted leader by address (`changes.rs`). The leader
//! runs one change at a time: it waits for links to the addresses, finds the replica id of each,
//! and then asks the Raft core. A link's hello shows the peer's disk and group. A new disk gets a
//! new id in the roster (`identity.rs`). For a change of one member, the leader takes the other
//! members from its configuration in the same step in which the core begins the change.
//!
//! Invariants: a batch is refused only if it is in no log; a change is reported invalid only before
//! it has changed the configuration.

use std::collections::VecDeque;

use flotilla_raft::{Index, Input, Payload, Refusal, ReplicaId, RequestId, Time};

use super::catch_up::{CatchUp, Distance};
use super::changes::CHANGE_TIMEOUT_MICROS;
use super::control::Versions;
use super::identity::{Group, ROSTER_MAX};
use super::packet::Packet;
use super::{Change, Host, LinkId, batch};
use crate::Cause;
use crate::config::MEMBERS_MAX;

/// The id of the core's requests whose answer the host does not need. All other ids begin at 1.
const UNANSWERED: RequestId = RequestId(0);
/// A change waits this many election timeouts for links to its addresses.
const LINK_WAIT_TIMEOUTS: u64 = 2;

/// The state that ends with a leader's term.
#[derive(Default)]
pub(super) struct Leading {
    /// The followers that wait for the commit of their batches, in the order of the log.
    awaited_commits: VecDeque<(Index, ReplicaId)>,
    /// Until this time, the leader sends each entry to all followers at once, because callers wait
    /// at followers.
    hurries_until: Time,
    pub(super) change: Option<RunningChange>,
    /// The highest versions that this leader has appended.
    pub(super) versions: Versions,
}

/// The change that the leader is carrying out.
pub(super) struct RunningChange {
    /// The id that the asking replica has chosen, the same in each of its attempts.
    id: u64,
    /// The link to the replica that has asked; `None` for this replica.
    origin: Option<LinkId>,
    pub(super) change: Change,
    /// The end of the wait for links.
    links_due_at: Time,
    /// The request to the core, once all addresses have their ids.
    request: Option<RequestId>,
    /// The future voters, which must catch up. Empty before the first request to the core.
    newcomers: Vec<ReplicaId>,
    catch_up: CatchUp,
    /// The time of the last progress of the future voters, or of the change's beginning.
    advanced_at: Time,
}

impl<M: Send + 'static> Host<M> {
    /// Appends a batch to the log. After an error, the batch is in no log.
    pub(super) fn append(&mut self, payload: Payload) -> Result<(), Cause> {
        if !self.raft.is_leader() {
            return Err(Cause::NoLeader);
        }
        if self.is_disk_full() {
            return Err(Cause::DiskFull);
        }
        if self.is_overloaded() {
            return Err(Cause::Overloaded);
        }
        let before = self.raft.last_index();
        self.step(Input::Propose { id: UNANSWERED, payload });
        // The core appends or refuses within the step, and a leader refuses only while it is busy.
        if self.raft.last_index() > before { Ok(()) } else { Err(Cause::Overloaded) }
    }

    /// Appends a follower's batch, and lets that follower learn of the commit as early as possible.
    pub(super) fn append_for(&mut self, from: ReplicaId, payload: Payload) -> Result<(), Cause> {
        // A former member would never apply its batch.
        if self.raft.is_leader() && !self.raft.configuration().is_member(from) {
            return Err(Cause::NotMember);
        }
        // No follower would accept the packet with such an entry.
        if payload.len() > batch::BYTES_MAX {
            return Err(Cause::TooLarge { bytes: payload.len() });
        }
        self.suspend_deferral();
        self.append(payload)?;
        self.raft.commit_early_at(from);
        self.leading.awaited_commits.push_back((self.raft.last_index(), from));
        Ok(())
    }

    /// Tells the waiting followers of their commits, which the next append might carry too late.
    pub(super) fn signal_commits(&mut self) {
        let commit = self.raft.commit_index();
        let awaited = &mut self.leading.awaited_commits;
        while let Some((_, follower)) = awaited.pop_front_if(|(index, _)| *index <= commit) {
            self.raft.signal_commit_to(follower);
        }
    }

    /// Suspends deferred replication for an election timeout. A follower outside the fastest quorum
    /// would get its entries late, and its callers wait until that follower has applied them.
    pub(super) fn suspend_deferral(&mut self) {
        self.leading.hurries_until = self.now + self.settings.election_micros;
        self.tune_replication();
    }

    /// Turns deferred replication off or on, as `hurries_until` demands.
    pub(super) fn tune_replication(&mut self) {
        let hurries = self.now < self.leading.hurries_until;
        self.raft.set_reserve_period(if hurries { 0 } else { self.settings.deferral_micros });
    }

    /// Asks the core to transfer the leadership to the voter with the longest log, among those with
    /// a link and room on their disk. Returns whether there is such a voter; false at a follower.
    /// The core may refuse, so callers repeat the call.
    pub(super) fn try_transfer_leadership(&mut self) -> bool {
        let voters = &self.raft.configuration().voters;
        let followers = self.raft.status().followers.into_iter();
        let fit = followers.filter(|it| voters.contains(&it.id) && self.peers.is_fit(it.id));
        let Some(successor) = fit.max_by_key(|it| it.matched) else { return false };
        self.step(Input::TransferLeadership { id: UNANSWERED, to: successor.id });
        true
    }

    /// Ends the term's service. The running change's replica repeats it at the next leader.
    pub(super) fn on_stepped_down(&mut self) {
        self.finish_change(Err(Cause::NoLeader));
        self.leading = Leading::default();
    }

    /// Passes a caller's change to the leader, which may be this replica.
    pub(super) fn send_change(&mut self, leader: ReplicaId, id: u64, change: Change) {
        if leader == self.raft.id() {
            return self.begin_change(id, None, change);
        }
        let packet = Packet::Change { id, change };
        if self.peers.hello_of(leader).is_some_and(|hello| hello.protocol < packet.protocol()) {
            let reason = "the leader has release 0.5.0: upgrade it, or call change_members";
            return self.changes.on_answer(id, Err(Cause::Invalid(reason.to_owned())));
        }
        self.peers.send_to(leader, &packet);
    }

    /// Begins the change `id`, or answers with a refusal. `origin` is the link to the replica that
    /// asks, or `None` for this replica.
    pub(super) fn begin_change(&mut self, id: u64, origin: Option<LinkId>, change: Change) {
        let admitted = match &mut self.leading.change {
            // A repeated request may come over a new link.
            Some(running) if running.id == id => {
                running.origin = origin;
                return;
            }
            Some(_) => Err(Cause::Overloaded),
            None if !self.raft.is_leader() => Err(Cause::NoLeader),
            None => change.check(),
        };
        if admitted.is_err() {
            return self.answer_change(id, origin, admitted);
        }
        let links_due_at = self.now + LINK_WAIT_TIMEOUTS * self.settings.election_micros;
        self.leading.change = Some(RunningChange {
            id,
            origin,
            change,
            links_due_at,
            request: None,
            newcomers: Vec::new(),
            catch_up: CatchUp::default(),
            advanced_at: self.now,
        });
        self.advance_change();
    }

    /// Passes the running change to the core, once the replicas at its addresses are known.
    pub(super) fn advance_change(&mut self) {
        let Some(running) = self.leading.change.as_ref().filter(|it| it.request.is_none()) else {
            return;
        };
        // The change waits for links to the present members too. A member may have lost its disk
        // and need a new id, which only its hello shows.
        let is_known = |address: &&String| {
            **address == self.identity.address || self.peers.hello_at(address).is_some()
        };
        let needs_links = !matches!(running.change, Change::Remove(_));
        let has_links = running.change.addresses().iter().all(is_known);
        if needs_links && !has_links && self.now < running.links_due_at {
            return;
        }
        // The core would refuse now. An id that was bound for a refused change becomes unusable
        // once another change has added a higher one.
        let is_settled = self.raft.has_commit_of_term()
            && self.raft.is_configuration_committed()
            && !self.raft.configuration().is_joint();
        if !is_settled {
            return;
        }
        let change = running.change.clone();
        let is_repetition = !running.newcomers.is_empty();
        let id = RequestId(self.next_id());
        match self.input_for(id, &change) {
            Ok(input) => self.start_request(id, input),
            // The first request has added learners, and an invalid change must have had no effect.
            Err(_) if is_repetition => self.finish_change(Err(Cause::Lagging)),
            Err(reason) => self.finish_change(Err(Cause::Invalid(reason))),
        }
    }

    fn start_request(&mut self, id: RequestId, input: Input) {
        let running = self.leading.change.as_mut().expect("the change is running");
        running.request = Some(id);
        if let Input::ChangeMembership { voters, .. } = &input {
            running.newcomers.clone_from(voters);
            running.newcomers.retain(|id| !self.raft.configuration().is_voter(*id));
        }
        self.step(input);
    }

    /// Tells the asking replica if the future voters have made progress since the last call.
    pub(super) fn check_catch_up(&mut self) {
        let Some(running) = &self.leading.change else { return };
        let distance = self.distance_of(&running.newcomers);
        let running = self.leading.change.as_mut().expect("the change is running");
        if running.newcomers.is_empty() || !running.catch_up.has_advanced(distance) {
            return;
        }
        running.advanced_at = self.now;
        match running.origin {
            Some(link) => self.peers.send(link, &Packet::ChangeAdvances { id: running.id }),
            None => self.changes.on_progress(running.id, self.now),
        }
    }

    fn distance_of(&self, newcomers: &[ReplicaId]) -> Distance {
        let core = self.raft.status();
        let mut distance = Distance::default();
        for follower in core.followers.iter().filter(|it| newcomers.contains(&it.id)) {
            distance.entries += core.last_index.0 - follower.matched.0;
            if let Some(bytes) = self.transfers.stored_bytes_at(follower.id) {
                *distance.snapshot_bytes.get_or_insert(0) += bytes;
            } else if self.peers.is_fit(follower.id) {
                distance.awaits_leader |=
                    self.compaction.is_preparing() || self.transfers.has_file_for(follower.id);
            }
        }
        distance
    }

    /// Takes the core's answer to a request, which may be that of the running change.
    pub(super) fn on_core_answer(&mut self, id: RequestId, result: Result<(), Refusal>) {
        let Some(running) = self.leading.change.as_mut().filter(|it| it.request == Some(id)) else {
            return;
        };
        // The core's patience is a fixed number of rounds and timeouts. The next tick asks again.
        let is_hopeful = self.now.since(running.advanced_at) < CHANGE_TIMEOUT_MICROS
            && running.newcomers.iter().all(|id| self.peers.route(*id).is_some());
        if result == Err(Refusal::NotCaughtUp) && is_hopeful {
            running.request = None;
            return;
        }
        self.finish_change(result.map_err(|refusal| match refusal {
            Refusal::NotLeader => Cause::NoLeader,
            Refusal::Busy | Refusal::NotYet => Cause::Overloaded,
            Refusal::NotCaughtUp | Refusal::Aborted => Cause::Lagging,
            Refusal::Invalid | Refusal::IdUsed => {
                Cause::Invalid("the leader can't make this change".to_owned())
            }
        }));
    }

    /// Translates a change's addresses into the core's request, and binds ids to new disks. An
    /// error is a text for the caller.
    fn input_for(&mut self, id: RequestId, change: &Change) -> Result<Input, String> {
        match change {
            Change::Members { voters, learners } => {
                // All addresses are checked before any id is bound. A replica keeps the id that a
                // refused change has bound, and could not join once a higher id had joined.
                for address in change.addresses() {
                    self.known_id(address)?;
                }
                let voters = voters.iter().map(|it| self.admit(it)).collect::<Result<_, _>>()?;
                let learners =
                    learners.iter().map(|it| self.admit(it)).collect::<Result<_, _>>()?;
                Ok(Input::ChangeMembership { id, voters, learners })
            }
            Change::AddVoter(address) | Change::AddLearner(address) => {
                let (mut voters, mut learners) = self.members_apart_from(address);
                if voters.len() + learners.len() >= MEMBERS_MAX {
                    return Err(format!("a group has at most {MEMBERS_MAX} members"));
                }
                let had_vote = voters.len() < self.raft.configuration().voters.len();
                let gets_vote = had_vote || matches!(change, Change::AddVoter(_));
                let list = if gets_vote { &mut voters } else { &mut learners };
                list.push(self.admit(address)?);
                Ok(Input::ChangeMembership { id, voters, learners })
            }
            Change::Remove(address) => {
                if !self.identity.knows_address(address) {
                    return Err(format!("{address} has never been a member"));
                }
                let (voters, learners) = self.members_apart_from(address);
                if voters.is_empty() {
                    return Err(format!("{address} is the only voter: add another first"));
                }
                Ok(Input::ChangeMembership { id, voters, learners })
            }
            Change::Leader(address) => {
                let to = self.member_at(address);
                let to = to.filter(|to| self.raft.configuration().voters.contains(to));
                let to = to.ok_or_else(|| format!("{address} is no voter"))?;
                Ok(Input::TransferLeadership { id, to })
            }
        }
    }

    /// The id of the replica that runs at an address now; `None` for a disk that needs a new id. An
    /// error says why that replica can't be a member.
    fn known_id(&self, address: &str) -> Result<Option<ReplicaId>, String> {
        if address == self.identity.address {
            return Ok(Some(self.raft.id()));
        }
        // An unreachable member may stay a member, but no unreachable replica can be added.
        let Some(hello) = self.peers.hello_at(address) else {
            let error = self.peers.dial_error(address);
            let member = self.member_at(address);
            return member.map(Some).ok_or(format!("{address} is unreachable: {error}"));
        };
        self.check_versions(hello)?;
        let configuration = self.raft.configuration();
        // The core takes a new member only with an id above all that the group has used.
        let is_usable =
            |id: &ReplicaId| configuration.is_member(*id) || *id > configuration.highest_id();
        if hello.identity.group.is_some() {
            return match self.identity.replica_id_of(&hello.identity) {
                Some(id) if is_usable(&id) => Ok(Some(id)),
                Some(_) => Err(format!(
                    "{address} was removed, or left out of a change: start it on an empty directory"
                )),
                None => Err(format!("{address} belongs to another group")),
            };
        }
        // The peer has no group yet, but an earlier attempt may have bound an id to its disk.
        let group = self.identity.group.as_ref().expect("a leader has a group");
        Ok(group.id_of(&hello.identity.binding()).filter(is_usable))
    }

    /// Returns the id for the replica that runs at an address now, and binds one to a new disk.
    fn admit(&mut self, address: &str) -> Result<ReplicaId, String> {
        if let Some(id) = self.known_id(address)? {
            return Ok(id);
        }
        let binding =
            self.peers.hello_at(address).expect("only a link shows a new disk").identity.binding();
        let group: &mut Group = self.identity.group.as_mut().expect("a leader has a group");
        let id = group.bind(self.raft.term(), binding);
        let id = id.ok_or(format!("the group has had {ROSTER_MAX} members, and takes no more"))?;
        // Each follower gets the binding before the entry that names the id, and so can reach
        // every member of its configuration after a restart.
        self.publish_identity();
        Ok(id)
    }

    /// The voters and the learners that have other addresses than this.
    fn members_apart_from(&self, address: &str) -> (Vec<ReplicaId>, Vec<ReplicaId>) {
        let is_other =
            |id: &ReplicaId| self.identity.address_of(*id).is_none_or(|it| it != address);
        let others = |ids: &[ReplicaId]| ids.iter().copied().filter(is_other).collect();
        let configuration = self.raft.configuration();
        (others(&configuration.voters), others(&configuration.learners))
    }

    /// The newest member that has this address.
    fn member_at(&self, address: &str) -> Option<ReplicaId> {
        let members = self.raft.configuration().members();
        members
            .into_iter()
            .rfind(|id| self.identity.address_of(*id).is_some_and(|it| it == address))
    }

    fn finish_change(&mut self, result: Result<(), Cause>) {
        if let Some(RunningChange { id, origin, .. }) = self.leading.change.take() {
            self.answer_change(id, origin, result);
        }
    }

    fn answer_change(&mut self, id: u64, origin: Option<LinkId>, result: Result<(), Cause>) {
        match origin {
            Some(link) => self.peers.send(link, &Packet::Changed { id, result }),
            None => self.changes.on_answer(id, result),
        }
    }
}
