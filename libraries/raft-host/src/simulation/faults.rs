//! Random faults, and an operator who follows the guide.

use flotilla_storage::Disk as _;

use super::requests::{Pending, change, poll};
use super::world::{FOUNDERS, MILLISECOND, NODES, Program, SECOND, World, address};
use crate::host::{Change, Request};
use crate::{Cause, Failure, Status};

/// Covers a change of members that an earlier fault has left waiting for its whole timeout.
const RECOVERY_MICROS_MAX: u64 = 90 * SECOND;

pub(super) struct Operator {
    /// The only node whose disk loses data, so that a majority always keeps its data.
    fragile: usize,
    pub(super) voters: Vec<usize>,
    learners: Vec<usize>,
    /// Whether the group may have other members than these.
    is_unsettled: bool,
    pending: Option<Pending<()>>,
    pub(super) changes: u64,
    /// The highest version to which the nodes are upgraded.
    version_max: u32,
}

impl Operator {
    pub(super) fn new(world: &mut World<impl Program>, version_max: u32) -> Self {
        Self {
            fragile: world.random.below(FOUNDERS as u64) as usize,
            voters: (0..FOUNDERS).collect(),
            learners: Vec::new(),
            is_unsettled: false,
            pending: None,
            changes: 0,
            version_max,
        }
    }

    /// Causes one random fault, or ends some.
    pub(super) fn disturb(&mut self, world: &mut World<impl Program>) {
        let leader = (0..NODES).find(|&node| world.status(node).is_some_and(|it| it.is_leader()));
        let any = world.random.below(NODES as u64) as usize;
        let node = leader.filter(|_| world.random.below(2) == 0).unwrap_or(any);
        let micros = world.random.below(1500 * MILLISECOND);
        let links = world.links_of(node);
        let link = links.get(world.random.below(links.len() as u64) as usize).copied();
        match world.random.below(28) {
            0 | 1 => world.crash(node, false),
            2 => world.crash(node, true),
            3 => (0..NODES).for_each(|node| world.crash(node, true)),
            4 => world.request(node, [Request::Stop]),
            5 => _ = world.isolated.insert(node),
            6 | 7 => link.into_iter().for_each(|link| world.close(link)),
            8 | 9 => link.into_iter().for_each(|link| world.delay(link, micros)),
            10 => world.nodes[node].stalled_until = world.now + micros,
            11 => world.nodes[node].disk.set_capacity(Some(0)),
            12 => world.request(any, [change(Change::Leader(address(node))).0]),
            13 => self.wipe(world, self.fragile),
            14 => self.rot(world),
            15 if !self.is_unsettled => self.choose_members(world),
            16 | 17 => heal(world),
            18 => world.nodes[node].busy_until = world.now + micros,
            19 => world.nodes[node].program.fail_next_change(),
            // Each node gets the new program at its next start.
            20 if world.nodes[node].config.version < self.version_max => {
                world.nodes.iter_mut().for_each(|node| node.config.version += 1);
            }
            _ => (0..NODES).for_each(|node| world.start(node)),
        }
    }

    /// Replaces damaged directories, and repeats the change of members until it is complete.
    /// Returns whether no work is left.
    pub(super) fn attend(&mut self, world: &mut World<impl Program>) -> bool {
        for node in 0..NODES {
            match &world.nodes[node].failure {
                None | Some(Failure::DiskFull(_) | Failure::Version(_)) => {}
                Some(Failure::Damaged(_)) if node == self.fragile => self.wipe(world, node),
                Some(failure) => panic!("node {node}: {failure}"),
            }
        }
        if let Some(pending) = &mut self.pending {
            let Some(result) = poll(pending) else { return false };
            self.pending = None;
            match result {
                Ok(()) if self.members().all(|node| world.is_member(node)) => self.settle(world),
                Err(error) => {
                    self.empty_removed(world, error.cause());
                    stop_outdated(world, error.cause());
                }
                Ok(()) => {}
            }
        } else if self.is_unsettled {
            let addresses = |nodes: &[usize]| nodes.iter().copied().map(address).collect();
            let goal = Change::Members {
                voters: addresses(&self.voters),
                learners: addresses(&self.learners),
            };
            let (request, pending) = change(goal);
            self.pending = Some(pending);
            let node = world.random.below(NODES as u64) as usize;
            if world.is_member(node) {
                world.request(node, [request]);
            }
        }
        !self.is_unsettled
    }

    pub(super) fn members(&self) -> impl Iterator<Item = usize> {
        self.voters.iter().chain(&self.learners).copied()
    }

    fn choose_members(&mut self, world: &mut World<impl Program>) {
        let first = world.random.below(NODES as u64) as usize;
        let mut nodes = (first..).map(|node| node % NODES).take(NODES);
        self.voters = nodes.by_ref().take(3 + world.random.below(3) as usize).collect();
        self.learners = nodes.take(world.random.below(2) as usize).collect();
        self.is_unsettled = true;
    }

    /// Empties the directories of the removed members.
    fn settle(&mut self, world: &mut World<impl Program>) {
        self.is_unsettled = false;
        self.changes += 1;
        for node in (0..NODES).filter(|node| !self.members().any(|member| member == *node)) {
            world.nodes[node].config.founders.clear();
            world.wipe(node);
        }
    }

    /// Empties the directory of a replica whose id has become unusable before it was added.
    fn empty_removed(&mut self, world: &mut World<impl Program>, cause: &Cause) {
        let is_named =
            |&node: &usize| cause.to_string().contains(&format!("{} was", address(node)));
        if let Some(node) = (0..NODES).find(is_named) {
            self.wipe(world, node);
        }
    }

    fn wipe(&mut self, world: &mut World<impl Program>, node: usize) {
        world.wipe(node);
        self.is_unsettled = true;
    }

    /// Flips a bit in one of the fragile node's files, while it runs or before it restarts.
    fn rot(&mut self, world: &mut World<impl Program>) {
        // Damage in the last frame looks like a torn write, unless a clean stop has sealed the log.
        let stops = world.random.below(2) == 0 && world.nodes[self.fragile].host.is_some();
        if stops {
            world.request(self.fragile, [Request::Stop]);
            world.run(2 * SECOND);
        }
        let node = &mut world.nodes[self.fragile];
        let is_sealed = stops && node.host.is_none() && !node.disk.is_limited();
        let mut names = node.disk.list().expect("a disk in memory");
        names.retain(|name| is_sealed || name.contains(".snap"));
        for name in names {
            let size = node.disk.size(&name).expect("a listed file");
            // Most of a frame is padding, so aim at the beginning of a block.
            let offset = (world.random.below(size) & !4095) + world.random.below(200);
            node.disk.flip(&name, offset, 0);
        }
    }
}

/// Stops a replica whose program is too old to be added.
fn stop_outdated(world: &mut World<impl Program>, cause: &Cause) {
    let is_named = |&node: &usize| cause.to_string().contains(&format!("{} has", address(node)));
    if let Some(node) = (0..NODES).find(is_named) {
        world.crash(node, false);
    }
}

/// Ends all faults.
fn heal(world: &mut World<impl Program>) {
    world.isolated.clear();
    for node in 0..NODES {
        world.nodes[node].disk.set_capacity(None);
        world.start(node);
    }
}

/// Ends all faults, and waits until every member is healthy and has applied the whole log.
/// `are_clients_done` runs in each step, and may fail the wait.
pub(super) fn recover<P: Program>(
    world: &mut World<P>,
    operator: &mut Operator,
    mut are_clients_done: impl FnMut(&mut World<P>) -> Result<bool, String>,
) -> Result<(), String> {
    let deadline = world.now + RECOVERY_MICROS_MAX;
    // A stop, or a delay on a link or a disk, may still be under way.
    let earliest = world.now + 2 * SECOND;
    loop {
        heal(world);
        world.run(50 * MILLISECOND);
        let is_quiet = are_clients_done(world)? & operator.attend(world);
        let views: Vec<_> = operator.members().map(|node| world.status(node)).collect();
        let leader = views.iter().flatten().find(|view| view.is_leader());
        let is_healthy = |view: &Status| {
            leader.is_some_and(|leader| view.applied_index == leader.last_index)
                && view.members.len() == views.len()
                && view.members.iter().all(|member| member.problem.is_none())
        };
        if is_quiet
            && world.now > earliest
            && views.iter().all(|it| it.as_ref().is_some_and(is_healthy))
        {
            return Ok(());
        }
        if world.now >= deadline {
            return Err(format!("the group does not recover: {views:#?}"));
        }
    }
}
