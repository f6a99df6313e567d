//! Starts machines with the options that `serve` and `run` give their nodes, and talks to them.

use flotilla_node::{Options, PortKind, Serve, Timeouts};
use flotilla_resp::Value;
use flotilla_shard::sharding::ShardCount;
use flotilla_shard::{Layout, NodeId, Site};

use crate::clock::{MILLI, Micros, SECOND};
use crate::config::{Config, Tempo, Workload};
use crate::families::family_with;
use crate::family::ORDERLY;
use crate::features::Features;
use crate::forcing::Forcing;
use crate::layout::address;
use crate::wait::await_step;
use crate::world::World;

/// The usual time of a message and of a write, so that a dial takes less than a millisecond.
const LATENCY: Micros = 100;
/// A reply comes within this time at the longest request timeout.
const ANSWERED_WITHIN: Micros = *Timeouts::REQUEST_MS.end() * MILLI + SECOND;

/// The flags of `serve` on the seeds, and on one further machine with one lane.
#[derive(Clone, Debug)]
pub(super) struct Deployment {
    pub(super) seeds: usize,
    pub(super) lanes: usize,
    pub(super) shards: Option<usize>,
    pub(super) replicas: u8,
    pub(super) options: Options,
    /// Whether the further machine has the default options.
    pub(super) has_plain_joiner: bool,
}

impl Default for Deployment {
    fn default() -> Self {
        let options = Timeouts::new(None, None).expect("the defaults fit").options();
        Self { seeds: 3, lanes: 1, shards: None, replicas: 3, options, has_plain_joiner: false }
    }
}

impl Deployment {
    /// The machine that is off at first. The simulator has a machine for each lane.
    pub(super) fn joiner(&self) -> usize {
        self.seeds * self.lanes
    }

    /// The machines that stand for the lanes of one seed.
    pub(super) fn process_of(&self, machine: usize) -> Vec<usize> {
        if machine == self.joiner() {
            return vec![machine];
        }
        (machine % self.seeds..self.joiner()).step_by(self.seeds).collect()
    }

    /// Starts the seeds, and waits until they serve.
    pub(super) fn found(&self) -> Result<World, String> {
        let founders: Vec<String> = (0..self.joiner()).map(address).collect();
        let replicas = self.seeds.min(self.replicas.into());
        let layout =
            Layout::in_processes(&founders, self.lanes, self.shards.unwrap_or(1), replicas);
        let layout = layout.map_err(|error| error.to_string())?;
        let mut world = new_world(layout.clone(), self.options.clone(), 1);
        let hosts = &mut world.cluster.hosts;
        for at in 0..self.joiner() {
            hosts.command_lines.insert(at, (layout.clone(), NodeId::at(at), self.options_of(at)));
        }
        let alone = Layout::local(&hosts.addresses[self.joiner()..], 1, 1).expect("one node fits");
        hosts
            .command_lines
            .insert(self.joiner(), (alone, NodeId(1), self.options_of(self.joiner())));
        await_serving(&mut world, 0..self.joiner())?;
        Ok(world)
    }

    fn options_of(&self, machine: usize) -> Options {
        let is_seed = machine < self.joiner();
        let is_plain = self.has_plain_joiner && !is_seed;
        let process = self.process_of(machine)[0].to_string();
        Options {
            serve: Some(Serve {
                seeds: (0..self.seeds).map(address).collect(),
                may_found: is_seed,
                founding_delay_ms: 10,
                replicas: Some(self.replicas),
            }),
            first_shards: Some(
                self.shards.map_or(ShardCount::Auto, |it| ShardCount::Fixed(it as u32)),
            ),
            site: Site { zone: format!("zone-{process}"), machine: process.clone(), process },
            accepts_remote_joins: true,
            ..if is_plain { Self::default().options } else { self.options.clone() }
        }
    }
}

/// Starts the nodes of a fixed layout as `run` does, and waits until they serve.
pub(super) fn found_listed(layout: Layout) -> Result<World, String> {
    let nodes = layout.nodes.len();
    let mut world = new_world(layout, Deployment::default().options, 0);
    await_serving(&mut world, 0..nodes)?;
    Ok(world)
}

/// A world without faults and without clients.
fn new_world(layout: Layout, node: Options, joiners: usize) -> World {
    let usual = family_with(ORDERLY, 1, Features::NONE);
    let workload = Workload {
        plain_clients: 0,
        cluster_clients: 0,
        ballast: 0,
        has_workers: false,
        // The checkers must allow for the scripts of a sweep.
        scripts_percent: 100,
        ..usual.workload
    };
    let config = Config {
        layout,
        node,
        joiners,
        workload,
        features: Features::NONE,
        forcing: Forcing::default(),
        plan: Vec::new(),
        tempo: Tempo::SHORT,
        latency: LATENCY,
        disk_latency: LATENCY,
        split_percent: 0,
        ..usual
    };
    let mut world = World::new(1, config, None);
    world.cluster.in_fault_phase = false;
    world
}

/// Waits until these machines serve clients.
pub(super) fn await_serving(
    world: &mut World,
    machines: impl IntoIterator<Item = usize>,
) -> Result<(), String> {
    machines.into_iter().try_for_each(|at| {
        await_step(world, &format!("machine {} serves", at + 1), |cluster| {
            let now = cluster.machines[at].clocks.read(cluster.now);
            cluster.node_at(at).is_some_and(|node| node.has_started(now) && node.reaches_leaders())
        })
    })
}

/// Sends a pipeline on a new connection, and returns the replies.
pub(super) fn ask(
    world: &mut World,
    machine: usize,
    pipeline: &[Vec<impl AsRef<[u8]>>],
) -> Result<Vec<Value>, String> {
    let client = world.clients.scripted.dial(&mut world.cluster, machine, PortKind::Plain);
    world.run_for(MILLI)?;
    let commands: Vec<_> = pipeline.iter().map(Vec::as_slice).collect();
    world.clients.scripted.send(&mut world.cluster, client, &commands);
    let until = world.now() + ANSWERED_WITHIN;
    while !world.clients.scripted.is_ready(client) {
        if world.now() >= until {
            return Err(format!("machine {} does not answer", machine + 1));
        }
        world.run_for(MILLI)?;
    }
    world.clients.scripted.hang_up(&mut world.cluster, client);
    Ok(world.clients.scripted.take_replies(client))
}
