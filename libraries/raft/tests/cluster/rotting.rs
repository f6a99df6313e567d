//! Groups of three whose followers commit early, while payloads that are only on disk are damaged
//! under running replicas.
//!
//! Other runs damage only the disk of a replica that is down. Such a replica knows its holes before
//! it leads, and so never has an announced entry after a hole.

use flotilla_raft::{Entry, Input, Raft, ReplicaId, Term};

use super::host::Host;
use super::hurt::Past;
use super::options::Options;
use super::world::{Dice, MS, World};
use super::{Cluster, voters};

/// The periods of a run. Each ends with a fault.
const PERIODS: u64 = 6;
/// The rounds of requests and damage in one period.
const ROUNDS: u64 = 25;

impl World {
    /// Whether `id` has announced an entry that nobody has committed.
    fn has_announced(&self, id: ReplicaId) -> bool {
        self.cluster.judge.announcements.iter().any(|known| known.signal.from == id)
    }

    /// Damages an unapplied payload that `id` has only on disk, and tells the core.
    fn rot_while_running(&mut self, id: ReplicaId) {
        // A replica without its state may depend on any entry of the others.
        let lacks_state = |host: &Host| host.raft.as_ref().is_some_and(Raft::lacks_state);
        if !self.cluster.is_up(id) || self.cluster.hosts.values().any(lacks_state) {
            return;
        }
        let host = self.cluster.host(id);
        let raft = self.cluster.raft(id);
        let may_rot = |entry: &&Entry| {
            entry.index > host.applied_index()
                && raft.is_only_on_disk(entry.index)
                && self.may_rot(id, entry)
        };
        let entries: Vec<&Entry> = host.disk.entries.iter().filter(may_rot).collect();
        if entries.is_empty() {
            return;
        }
        let index = entries[self.dice.below(entries.len() as u64) as usize].index;

        if self.has_announced(id) && index > self.cluster.judge.checked_commit {
            self.cluster.judge.damaged_announced += 1;
        }
        let host = self.cluster.host_mut(id);
        host.disk.damage(index);
        host.asked.damage(index);
        self.cluster.step(id, Input::Damaged { indexes: vec![index] });
    }
}

/// The run of a seed. Panics if the group loses an entry, or stays stuck after the faults.
pub(crate) fn run_rotting(seed: u64) -> World {
    let mut dice = Dice::of(seed);
    let mut past = Past::new(voters(3));
    for term in 1..=3 + dice.below(6) {
        past.play(Term(term), &mut dice);
    }
    let mut cluster = Cluster::new(&voters(3), seed);
    let options = Options::with_early_commits_from_disk(dice.percent(25));
    for host in cluster.hosts.values_mut() {
        host.options = options;
    }
    past.begin(&mut cluster, &mut dice);
    cluster.judge.checked_commit = cluster.judge.committed_index();

    let delay_max = [2, 20, 80][dice.below(3) as usize] * MS;
    let write_max = (1 + dice.below(10)) * MS;
    let calm = World::without_faults(cluster, dice);
    let mut world = World { delay_max, write_max, load_percent: 30, ..calm };
    // Followers that get few entries leave a new leader's tail on that leader's disk alone.
    if world.dice.percent(70) {
        world.starved = world.cluster.ids();
    }
    for _ in 0..PERIODS {
        for _ in 0..ROUNDS {
            let pause = (1 + world.dice.below(40)) * MS;
            world.run_until(world.cluster.now + pause);
            world.use_it();
            world.use_options();
            for id in world.cluster.ids() {
                if world.dice.percent(5) || world.has_announced(id) {
                    world.rot_while_running(id);
                }
            }
        }
        world.shake();
        world.cluster.judge.check_logs(&world.cluster.hosts);
    }
    world.heal_and_check();
    world.cluster.judge.check_logs(&world.cluster.hosts);
    world
}
