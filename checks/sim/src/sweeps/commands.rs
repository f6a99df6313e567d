//! Sends each command to every port of every kind of node: with one shard and with several, in
//! both protocols, alone, in a transaction and in scripts.
//!
//! No node may end or hang, and each request gets one well-formed reply, unless its row names an
//! [`Exception`]. Afterwards the declared keys are deleted, and no shard may have a key left.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::command::{Flag, Spec};
use flotilla_node::PortKind;
use flotilla_resp::Value;
use flotilla_shard::{Layout, NodeId};

use super::deployment::{Deployment, ask, await_serving, found_listed};
use super::exchange::{Exception, Exchange, Round, Wrapping};
use super::forms::{Form, Key, Words, keywords, rows, words};
use super::{Depth, Sweep, without_panic};
use crate::clock::{Micros, SECOND};
use crate::cluster::Cluster;
use crate::layout::address;
use crate::random::Random;
use crate::wait::{await_step, poll};
use crate::world::World;

/// The machine that leads all shards, a follower of all, and a member without a replica.
const LEADER: usize = 0;
const FOLLOWER: usize = 1;
const WITHOUT_REPLICA: usize = 3;
const PORTS: [PortKind; 3] = [PortKind::Plain, PortKind::Cluster, PortKind::Sentinel];
const WRAPPINGS: [Wrapping; 4] =
    [Wrapping::Alone, Wrapping::Transaction, Wrapping::Script, Wrapping::BareScript];
const SHARD_COUNTS: [usize; 2] = [1, 3];
/// A member answers before a request's timeout could hide a hang.
const MEMBER_PATIENCE: Micros = 2 * SECOND;
/// At a joining node, each command of a pipeline may wait for its timeout.
const JOINER_PATIENCE: Micros = 30 * SECOND;

/// The nodes that get the commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Members,
    /// A blank node that reaches no seed.
    Blank,
    /// A node that has just become a member, and has none of the cluster's state yet.
    Admitted,
}

/// Rows that run on one cluster.
#[derive(Clone, Debug)]
struct Part {
    rows: Vec<&'static Spec>,
    target: Target,
    shards: usize,
    depth: Depth,
}

pub(super) fn sweeps(depth: Depth) -> Vec<Sweep> {
    let mut parts = BTreeMap::new();
    for target in [Target::Members, Target::Blank, Target::Admitted] {
        for shards in SHARD_COUNTS {
            if depth == Depth::Quick && shards == 1 {
                continue;
            }
            for spec in rows() {
                let name = format!("commands/{}/{target:?}/{shards}", batch_of(spec, depth));
                let empty = Part { rows: Vec::new(), target, shards, depth };
                parts.entry(name.to_lowercase()).or_insert(empty).rows.push(spec);
            }
        }
    }
    parts.into_iter().map(|(name, part)| Sweep::new(name, move || part.run())).collect()
}

/// The name of the rows with which a row shares its cluster.
fn batch_of(spec: &Spec, depth: Depth) -> &'static str {
    match (Exception::of(spec), depth) {
        (Some(Exception::Stops | Exception::Closes | Exception::Pauses), _) => spec.name,
        (_, Depth::Full) if spec.has(Flag::Admin) => spec.name,
        (_, Depth::Full) => spec.family.name(),
        (_, Depth::Quick) if spec.has(Flag::Admin) => "admin",
        (_, Depth::Quick) => "others",
    }
}

impl Part {
    fn run(&self) -> Result<usize, String> {
        if self.target != Target::Members {
            return self.run_at_joiner();
        }
        let mut world = self.found_members()?;
        let mut cases = 0;
        for rows in self.rows.chunk_by(|one, next| self.may_share_round(one, next)) {
            let members = [LEADER, FOLLOWER, WITHOUT_REPLICA];
            let usual: Vec<_> = rows.iter().flat_map(|it| self.exchanges(it, &members)).collect();
            let distorted = rows.iter().flat_map(|it| self.distorted_exchanges(it)).collect();
            for exchanges in [usual, distorted] {
                without_panic(|| self.run_at_members(&mut world, &exchanges)).map_err(
                    |reason| {
                        let names: Vec<_> = rows.iter().map(|spec| spec.name).collect();
                        format!("{}: {reason}", names.join(" "))
                    },
                )?;
                cases += exchanges.len();
            }
        }
        Ok(cases)
    }

    /// Whether two rows are sent at the same time, which is faster, and blurs the cause of a panic.
    fn may_share_round(&self, one: &Spec, other: &Spec) -> bool {
        let is_harmless = |spec: &Spec| spec.has_keys() || !spec.is_write();
        self.depth == Depth::Quick
            && one.family == other.family
            && is_harmless(one)
            && is_harmless(other)
    }

    fn found_members(&self) -> Result<World, String> {
        let nodes = (0..=WITHOUT_REPLICA).map(address).collect();
        let replicas: Vec<NodeId> = (LEADER..WITHOUT_REPLICA).map(NodeId::at).collect();
        let mut world = found_listed(Layout { nodes, shards: vec![replicas; self.shards] })?;
        await_step(&mut world, "one node leads all shards", |cluster| {
            cluster.config.layout.shard_ids().all(|shard| cluster.leader_of(shard) == Some(LEADER))
        })?;
        Ok(world)
    }

    /// Runs the exchanges of one round, and leaves a working cluster without keys.
    fn run_at_members(&self, world: &mut World, exchanges: &[Exchange]) -> Result<(), String> {
        let Some(Exchange { form, is_distorted, .. }) = exchanges.first() else { return Ok(()) };
        let keys: BTreeSet<Key> = exchanges.iter().flat_map(|it| it.form.declared_keys()).collect();
        let scripts: BTreeSet<Words> =
            exchanges.iter().flat_map(|it| it.form.script_setup()).collect();
        let mut setup = Vec::from_iter(scripts);
        setup.extend(keys.iter().flat_map(|(_, key)| form.key_setup(key)));
        ask(world, LEADER, &setup)?;
        let boots = world.cluster.counters.boots;
        Round::connect(world, exchanges)?.run(world, MEMBER_PATIENCE)?;
        check_no_restart(world, boots)?;
        if *is_distorted && Exception::of(form.spec) == Some(Exception::Pauses) {
            return Ok(());
        }
        let replies = ask(world, FOLLOWER, &cleanup(&keys))?;
        match replies.iter().find_map(Value::as_error) {
            // An administrator may forbid writes, for example by a memory limit.
            Some(_) if form.spec.has(Flag::Admin) => *world = self.found_members()?,
            Some(error) => return Err(format!("afterwards a write gets {error}")),
            None => await_step(world, "no undeclared key is left", |cluster| {
                let table = |shard| cluster.node_at(LEADER)?.table(shard);
                cluster
                    .config
                    .layout
                    .shard_ids()
                    .all(|it| table(it).is_some_and(|it| it.key_count() == 0))
            })?,
        }
        Ok(())
    }

    /// Sends all rows at once, since the node soon is a member like the others.
    fn run_at_joiner(&self) -> Result<usize, String> {
        let deployment = Deployment { shards: Some(self.shards), ..Deployment::default() };
        let joiner = deployment.joiner();
        let exchanges: Vec<_> =
            self.rows.iter().flat_map(|it| self.exchanges(it, &[joiner])).collect();
        let world = &mut deployment.found()?;
        world.cluster.hosts.spare.clear();
        world.cluster.power_on(joiner);
        if self.target == Target::Admitted {
            // The node starts anew with its number, and takes clients from then on.
            let admitted = |it: &Cluster| it.node_at(joiner)?.is_founded().then_some(());
            poll(world, JOINER_PATIENCE, admitted)?.ok_or("the node does not join")?;
        }
        let boots = world.cluster.counters.boots;
        world.cluster.partition_into(&[&[joiner]]);
        let round = Round::connect(world, &exchanges)?;
        if self.target == Target::Admitted {
            world.cluster.set_cut([]);
        }
        round.run(world, JOINER_PATIENCE)?;
        check_no_restart(world, boots)?;
        world.cluster.set_cut([]);
        await_serving(world, [joiner])?;
        Ok(exchanges.len())
    }

    /// A row's valid requests on each port of these machines.
    fn exchanges(&self, spec: &'static Spec, machines: &[usize]) -> Vec<Exchange> {
        let mut random = Random::new(spec.number.into());
        let forms = Form::draw(spec, if self.depth == Depth::Full { 40 } else { 4 });
        let keywords = keywords(spec);
        let mut exchanges = Vec::new();
        let mut places: Vec<_> =
            machines.iter().flat_map(|it| PORTS.map(|port| (*it, port))).collect();
        // The shards that such a command asks depend on the port, and on the shards led there.
        let depends_on_leaders = !spec.has_keys() && !spec.is_of_node() && !spec.is_of_meta();
        if self.depth == Depth::Quick && !depends_on_leaders {
            // Each machine gets one port, and each row begins with another.
            let ports = PORTS.into_iter().cycle().skip(spec.number.into());
            places = machines.iter().copied().zip(ports).collect();
        }
        for (machine, port) in places {
            let mut manners = Manner::all(spec);
            if self.depth == Depth::Quick {
                manners =
                    vec![if depends_on_leaders { manners[0] } else { *random.pick(&manners) }];
            }
            for Manner { wrapping, is_resp3, names } in manners {
                let form = random.pick(&forms);
                let prefix = format!("{}:{}:", spec.number, exchanges.len());
                let form = match names {
                    Names::OneSlot => form.with_keys(&format!("{{{prefix}}}")),
                    Names::AnySlots => form.with_keys(&prefix),
                    Names::Keyword => {
                        form.with_keys(&prefix).named_like(random.pick::<&str>(&keywords), 1)
                    }
                };
                exchanges.push(Exchange {
                    form,
                    is_distorted: false,
                    machine,
                    port,
                    is_resp3,
                    wrapping,
                });
            }
        }
        exchanges
    }

    /// A row's requests with missing and odd arguments, at a follower.
    fn distorted_exchanges(&self, spec: &'static Spec) -> Vec<Exchange> {
        let drawn = match self.depth {
            Depth::Quick => 0,
            Depth::Full if spec.is_of_node() => 6,
            // The sweep of keys distorts many more requests of such a row.
            Depth::Full => 1,
        };
        let wrappings = [Wrapping::Alone, Wrapping::Transaction, Wrapping::Script];
        let mut exchanges = Vec::new();
        for form in Form::draw(spec, drawn).iter().flat_map(|it| it.with_keys("key").distortions())
        {
            exchanges.extend(wrappings.iter().map(|&wrapping| Exchange {
                form: form.clone(),
                is_distorted: true,
                machine: FOLLOWER,
                port: PortKind::Plain,
                is_resp3: false,
                wrapping,
            }));
        }
        exchanges
    }
}

/// One way to send a request to a port.
#[derive(Clone, Copy, Debug)]
struct Manner {
    wrapping: Wrapping,
    is_resp3: bool,
    names: Names,
}

/// The names of a request's keys.
#[derive(Clone, Copy, Debug)]
enum Names {
    OneSlot,
    AnySlots,
    /// The last key is named like one of the command's keywords.
    Keyword,
}

impl Manner {
    /// All manners that differ for a row, the plainest first.
    fn all(spec: &Spec) -> Vec<Self> {
        let mut namings = vec![Names::OneSlot];
        if spec.has_keys() && !spec.has_one_key() {
            namings.push(Names::AnySlots);
        }
        if spec.has_keys() && !keywords(spec).is_empty() {
            namings.push(Names::Keyword);
        }
        let mut all = Vec::new();
        for wrapping in
            WRAPPINGS.into_iter().filter(|it| *it != Wrapping::BareScript || spec.has_keys())
        {
            for &names in &namings {
                all.extend([false, true].map(|is_resp3| Self { wrapping, is_resp3, names }));
            }
        }
        all
    }
}

/// A panic or an exit fails the run at once, but the simulator carries out a node's restart.
fn check_no_restart(world: &World, boots: u64) -> Result<(), String> {
    if world.cluster.counters.boots == boots {
        Ok(())
    } else {
        Err("a node has restarted".to_owned())
    }
}

/// The commands that show that the cluster takes writes, and delete these keys.
pub(super) fn cleanup(keys: &BTreeSet<Key>) -> Vec<Words> {
    let mut pipeline = vec![words(&["SET", "probe", "1"]), words(&["DEL", "probe"])];
    let mut selected = 0;
    for (database, key) in keys {
        if std::mem::replace(&mut selected, *database) != *database {
            pipeline.push(words(&["SELECT", &database.to_string()]));
        }
        pipeline.push(vec!["DEL".into(), key.clone()]);
    }
    pipeline
}
