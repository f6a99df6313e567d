//! Plays of the family `planning` in which changes of the membership meet paused and dead nodes,
//! lost disks and new addresses (P4, P21, P22).

use flotilla_shard::{META, MemberState, NodeId, Reason, Request, Setting, ShardId};

use super::disks::Loss;
use super::{PLAIN_PORT, World};
use crate::queue::Micros;
use crate::scenario::{MILLI, SECOND};

/// A pause that outlasts an election, and the wait of a blank disk.
const LONG_PAUSE: Micros = 2 * SECOND;
/// The time of a job while a log is replayed, and that of all the log's jobs: more than a run
/// grants a replica without jobs.
const JOB_TIME: Micros = 20 * MILLI;
const REPLAY_TIME: Micros = 12 * SECOND;

impl World {
    /// Three of five disks are unmounted while the leader is paused. The leader wakes with old
    /// acknowledgements in its sockets, and must not let the blank disks in.
    pub(super) fn unmount_under_a_paused_leader(&mut self) -> Result<(), String> {
        self.await_step("one node leads all shards", |it| {
            it.leader_of(META).is_some() && it.leader_of(META) == it.leader_of(ShardId(1))
        })?;
        self.run_until(self.now + SECOND)?;
        let leader = self.await_leader(META)?;
        let others = self.all_but(leader);
        self.set_cut(others.iter().map(|at| (*at, leader)));
        self.run_until(self.now + 2 * self.config.node.heartbeat_ms * MILLI)?;
        self.pause_for(leader, LONG_PAUSE);
        self.set_cut([]);
        self.run_until(self.now + 10 * MILLI)?;
        for &at in &others[..3] {
            self.take_disk_away(at);
            self.switch_on(at);
        }
        self.run_until(self.now + 2 * LONG_PAUSE)?;
        let is_replaced = others[..3].iter().any(|at| self.members_of(*at).is_some());
        self.mount();
        self.forbid(is_replaced, "a blank disk replaces a disk that the majority needs")
    }

    /// A blank machine starts at the address of a node that is only down, and becomes that node.
    /// The node's own machine returns at another address, and must become a member again.
    pub(super) fn take_the_address_of_a_down_node(&mut self) -> Result<(), String> {
        let down = self.grow_by_one()?;
        let node = self.id_of(down);
        let blank = self.start_spare_in_place_of(down);
        self.await_step("the blank machine is the node", |it| {
            it.id_of(blank) == node && it.is_whole(blank)
        })?;
        self.switch_on(down);
        self.await_balance()
    }

    /// The same, but the node's own machine connects before any other node has met the new disk.
    pub(super) fn return_before_the_replacement_connects(&mut self) -> Result<(), String> {
        let down = self.grow_by_one()?;
        let blank = self.start_spare_in_place_of(down);
        self.poll(10 * SECOND, |it| it.machines[blank].process.is_none().then_some(()))?;
        self.set_cut(self.all_but(blank).into_iter().flat_map(|at| [(at, blank), (blank, at)]));
        self.switch_on(down);
        self.run_until(self.now + LONG_PAUSE)?;
        self.set_cut([]);
        self.await_balance()
    }

    /// The same at an IP address, where the blank machine joins as a new node. The node that was
    /// down returns while its replicas are being replaced, and stays.
    pub(super) fn return_while_displaced(&mut self) -> Result<(), String> {
        self.give_joiners_ip_addresses();
        let down = self.grow_by_one()?;
        let node = self.id_of(down);
        let blank = self.start_spare_in_place_of(down);
        self.machines[blank].disk_slowness = 60;
        self.await_step("the node is being replaced", |it| {
            let Some(members) = it.newest_members() else { return false };
            let mut goals = members.shards.iter().filter(|it| it.sources().any(|it| it == node));
            goals.any(|it| it.goal.as_ref().is_some_and(|goal| goal.reason == Reason::Leave))
        })?;
        self.machines[blank].disk_stalled_until = self.now + LONG_PAUSE;
        self.machines[blank].disk_slowness = 1;
        self.switch_on(down);
        self.await_balance()?;
        self.forbid(self.id_of(down) != node, "a node that has returned in time leaves")
    }

    /// A node that has joined at an IP address loses its disk, and must be a member only once.
    pub(super) fn wipe_a_joiner_at_an_ip_address(&mut self) -> Result<(), String> {
        self.give_joiners_ip_addresses();
        self.await_balance()?;
        self.wipe(self.machines.len() - 1)?;
        self.await_balance()
    }

    /// The number of replicas is lowered while the planner still takes dead nodes for alive.
    pub(super) fn shrink_right_after_deaths(&mut self, (from, to): (u8, u8)) -> Result<(), String> {
        self.resize(from)?;
        let planner = self.await_leader(META)?;
        let mut victims = self.all_but(planner);
        victims.retain(|at| self.has_data(self.id_of(*at)));
        victims.truncate(usize::from(from / 2));
        let dead: Vec<NodeId> = victims.iter().map(|at| self.id_of(*at)).collect();
        if to > 1 {
            // No link breaks, and the victims' reports for the last goal are still fresh.
            let all = 0..self.machines.len();
            self.set_cut(victims.iter().flat_map(|at| all.clone().map(|other| (*at, other))));
        }
        for at in victims {
            self.process_ends(at, Loss::Nothing);
        }
        self.resize(to)?;
        let is_kept = dead.iter().any(|node| self.has_data(*node));
        self.forbid(is_kept, "a dead voter is kept, and a live one dropped")
    }

    /// Five replicas become one just after a node has lost its disk.
    pub(super) fn shrink_right_after_a_wipe(&mut self) -> Result<(), String> {
        self.resize(5)?;
        let planner = self.await_leader(META)?;
        self.wipe(self.all_but(planner)[0])?;
        self.resize(1)?;
        self.await_step("the wiped node is whole", Self::is_unhurt)
    }

    /// The only seed leaves, and then all members get new addresses. The seed is blank by then, or
    /// still runs as a node that has left.
    pub(super) fn move_after_the_seed_left(&mut self, is_blank: bool) -> Result<(), String> {
        self.operate(&Request::Leave(vec![NodeId(1)]))?;
        self.await_step("the seed has left", |it| {
            let has_left = |at| Some(it.members_of(at)?.state_of(NodeId(1)) == MemberState::Left);
            (0..it.machines.len()).all(|at| has_left(at) == Some(true))
        })?;
        self.run_until(self.now + 100 * MILLI)?;
        let moved = usize::from(!is_blank)..self.machines.len();
        for at in moved.clone() {
            self.process_ends(at, Loss::Nothing);
            self.places.rename(at);
        }
        moved.for_each(|at| self.switch_on(at));
        self.await_step("the members have found each other", |it| it.leader_of(META).is_some())
    }

    /// A paused leader wakes, assigns a replica id, and learns in the same turn that it is deposed.
    pub(super) fn assign_an_id_when_deposed(&mut self) -> Result<(), String> {
        // A request that gets no reply would end the link that holds the node's request.
        self.clients.iter_mut().for_each(|client| client.improvises = false);
        self.run_until(self.now + SECOND)?;
        let (shard, planner) = (ShardId(1), self.await_leader(META)?);
        let leader = self.await_leader(shard)?;
        let is_target = |at: &usize| *at != planner && !self.has_replica(*at, shard);
        let target = (0..self.machines.len()).find(is_target).ok_or("all nodes have a replica")?;
        let others = self.all_but(target);
        self.set_cut(others.iter().map(|at| (target, *at)));
        self.operate(&Request::Set(Setting::Replicas(5)))?;
        let node = self.id_of(target);
        self.await_step("leader and target have the goal", |it| {
            [leader, target]
                .iter()
                .all(|at| it.members_of(*at).is_some_and(|it| it.wants(shard, node)))
        })?;
        // The other target is added first: a leader makes one change at a time.
        self.run_until(self.now + 400 * MILLI)?;
        self.pause_for(leader, 4 * self.config.node.election_timeout_ms * MILLI);
        self.set_cut(others.iter().filter(|at| **at != leader).map(|at| (target, *at)));
        self.await_step("the target has a replica", |it| {
            it.has_replica(target, shard) || it.now > it.machines[leader].paused_until + SECOND
        })
    }

    /// A node restarts, and replays a long log of which every entry is a job.
    pub(super) fn replay_a_log_of_jobs(&mut self) -> Result<(), String> {
        self.await_step("the log is long", |it| {
            it.checkers.last_committed(ShardId(1)) * JOB_TIME >= REPLAY_TIME
        })?;
        self.config.latency = JOB_TIME;
        let leader = self.await_leader(ShardId(1))?;
        self.process_ends(self.all_but(leader)[0], Loss::Nothing);
        Ok(())
    }

    /// Lets one machine join, and waits until its node has its share.
    fn grow_by_one(&mut self) -> Result<usize, String> {
        self.await_leader(ShardId(1))?;
        let at = self.join_one()?;
        self.await_step("the new node has its share", |it| {
            it.has_data(it.id_of(at)) && it.newest_members().is_some_and(|it| !it.is_changing())
        })?;
        Ok(at)
    }

    /// Switches a machine off, and starts a blank one with its address.
    fn start_spare_in_place_of(&mut self, down: usize) -> usize {
        let blank = self.places.spare.pop_first().expect("the family has two joiners");
        self.process_ends(down, Loss::Nothing);
        self.places.addresses.swap(down, blank);
        self.switch_on(blank);
        blank
    }

    fn give_joiners_ip_addresses(&mut self) {
        for at in self.places.spare.clone() {
            self.places.addresses[at] = format!("10.0.1.{at}:{PLAIN_PORT}");
        }
    }

    fn pause_for(&mut self, at: usize, span: Micros) {
        self.machines[at].paused_until = self.now + span;
        self.note_unwell();
    }

    fn all_but(&self, at: usize) -> Vec<usize> {
        (0..self.machines.len()).filter(|other| *other != at).collect()
    }
}
