//! Machines that move to other addresses, stop in good order, join and leave.
//!
//! After the faults, an operator starts the machines that never joined or have left. The planner
//! must then come to rest with every machine a member, and with replicas spread evenly.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_node::{Options, Serve, Status};
use flotilla_shard::{Layout, META, MemberState, Membership, NodeId, Request, Setting, Site};
use flotilla_storage::MemoryDisk;

use super::faults::DARK_MIN;
use super::{Happening, PLAIN_PORT, World};
use crate::check::placements::Placements;
use crate::elastic::{LOST_SEED, Play};
use crate::fault::Fault;
use crate::queue::Micros;
use crate::random::Random;

/// A machine that stops is looked at this often.
const STOP_LOOK: Micros = 5_000;
/// It waits this long for a permission.
const STOP_WAIT: Micros = 1_500_000;
/// Blank seeds wait for members of an earlier cluster this long, milliseconds.
const FOUNDING_DELAY_MS: u64 = 100;
/// And this long where they could found a second one: members call every second.
const LONG_FOUNDING_DELAY_MS: u64 = 2_500;
/// The planner has this long to come to rest.
const AT_REST_WITHIN: Micros = 90_000_000;

/// The addresses of the machines, and their numbers in the cluster.
#[derive(Debug)]
pub(crate) struct Places {
    /// By machine.
    pub(crate) addresses: Vec<String>,
    /// How many addresses were handed out.
    given: usize,
    /// The machine that has or had each number.
    pub(crate) machines: BTreeMap<NodeId, usize>,
    /// The machines that are not started before they join.
    pub(crate) spare: BTreeSet<usize>,
    /// The machines that have left once, and so found no cluster.
    have_left: BTreeSet<usize>,
    /// The machines that were told to stop.
    stopping: BTreeSet<usize>,
    /// The replicas that were seen able to vote.
    pub(crate) were_ready: BTreeSet<(flotilla_shard::ShardId, u64)>,
    /// The id of the cluster that was founded first.
    pub(crate) cluster: Option<String>,
    /// The machines that have lost a link, each with the node at its other end.
    pub(crate) links_lost: BTreeSet<(usize, NodeId)>,
    /// Whether a leader has given up a copy, because it stalled or used up the budget.
    pub(crate) gave_up_a_copy: bool,
    pub(super) placements: Placements,
}

impl Places {
    pub(crate) fn new(layout: &Layout, joiners: usize) -> Self {
        let (founders, all) = (layout.nodes.len(), layout.nodes.len() + joiners);
        Self {
            addresses: layout.nodes.iter().cloned().chain((founders..all).map(name)).collect(),
            given: all,
            machines: layout.node_ids().zip(0..).collect(),
            spare: (founders..all).collect(),
            have_left: BTreeSet::new(),
            stopping: BTreeSet::new(),
            were_ready: BTreeSet::new(),
            cluster: None,
            links_lost: BTreeSet::new(),
            gave_up_a_copy: false,
            placements: Placements::default(),
        }
    }

    /// Gives a machine an address that none has had.
    pub(super) fn rename(&mut self, at: usize) {
        self.addresses[at] = name(self.given);
        self.given += 1;
    }
}

/// A host name, or for every third number an IP address: a blank node treats the two differently.
fn name(number: usize) -> String {
    if number % 3 == 2 {
        format!("10.1.{}.{}:{PLAIN_PORT}", number / 256, number % 256)
    } else {
        format!("host-{}:{PLAIN_PORT}", number + 1)
    }
}

impl World {
    /// The list and the options that a machine is started with: those of `run`, or of `serve` where
    /// machines can join.
    pub(super) fn command_line(&self, at: usize, options: Options) -> (Layout, NodeId, Options) {
        let (founders, own) = (self.config.layout.nodes.len(), &self.places.addresses[at]);
        let seeds = self.places.addresses[..founders].to_vec();
        let layout = Layout { nodes: seeds.clone(), ..self.config.layout.clone() };
        if self.config.joiners == 0 {
            return (layout, NodeId::at(at), options);
        }
        let is_seed = at < founders;
        let may_found = is_seed && !self.places.have_left.contains(&at);
        let is_lost = self.config.family == LOST_SEED;
        let founding_delay_ms = if is_lost { LONG_FOUNDING_DELAY_MS } else { FOUNDING_DELAY_MS };
        let serve = Serve { seeds, may_found, founding_delay_ms, replicas: Some(3) };
        let process =
            if self.config.play == Some(Play::SharedProcesses) { at % founders } else { at };
        let site = Site { process: format!("machine {process}"), ..Site::default() };
        let options = Options { serve: Some(serve), accepts_remote_joins: true, site, ..options };
        let alone =
            || Layout::local(std::slice::from_ref(own), 1, 1).expect("one node is a layout");
        if is_seed { (layout, NodeId::at(at), options) } else { (alone(), NodeId(1), options) }
    }

    pub(super) fn change_places(&mut self, fault: Fault, at: usize, random: &mut Random) -> bool {
        match fault {
            Fault::NewAddress => self.readdress(at, random),
            Fault::Stop => self.stop_some(at, random),
            Fault::Join => self.places.spare.pop_first().is_some_and(|at| {
                self.switch_on(at);
                true
            }),
            _ => {
                let Some(node) = self.status_of(at).map(|status| NodeId(status.me)) else {
                    return false;
                };
                let request = match (fault, random.below(4)) {
                    (Fault::Leave, 0) => Request::Stay(vec![node]),
                    (Fault::Leave, _) => Request::Leave(vec![node]),
                    (_, 0) => Request::Set(Setting::ReplaceAfter(random.between(0, 3_000))),
                    _ => Request::Set(Setting::Replicas(*random.pick(self.config.replica_counts))),
                };
                self.machines[at].founded && self.request(&request)
            }
        }
    }

    /// Asks all nodes, of which meta's leader answers. Returns whether the request is granted.
    pub(super) fn request(&mut self, request: &Request) -> bool {
        let granted = (0..self.machines.len()).find(|&at| {
            let now = self.machines[at].clocks.read(self.now);
            let process = self.machines[at].process.as_mut();
            process.is_some_and(|it| it.node.request(request.clone(), now).is_ok())
        });
        self.tell(|| format!("{request:?} is granted by machine {granted:?}, from 0"));
        granted.inspect(|at| self.stir(*at)).is_some()
    }

    /// One machine gets a new address, two swap theirs, or all get new ones.
    fn readdress(&mut self, at: usize, random: &mut Random) -> bool {
        if !self.is_unhurt() {
            return false;
        }
        let (all, other) = (self.machines.len(), random.position(self.machines.len()));
        let moved: Vec<usize> = match random.below(3) {
            0 if other != at => {
                self.places.addresses.swap(at, other);
                self.crash(at, random);
                self.crash(other, random);
                return true;
            }
            1 => (0..all).collect(),
            _ => vec![at],
        };
        for at in moved {
            self.places.rename(at);
            self.crash(at, random);
        }
        self.tell(|| "machines have new addresses".to_owned());
        true
    }

    /// Whether every node has all its links and replicas, and knows the present address of a
    /// machine, so that a blank disk there is taken for its successor.
    pub(super) fn is_known_everywhere(&self, at: usize) -> bool {
        let is_linked = |status: Status| status.nodes.iter().all(|node| node.linked);
        let is_calm = |one: usize| {
            let process = self.machines[one].process.as_ref();
            self.status_of(one).is_some_and(is_linked)
                && process.is_some_and(|it| it.node.has_all_memberships() == Some(true))
        };
        let mut members = (0..self.machines.len()).filter(|at| !self.places.spare.contains(at));
        members.all(|one| is_calm(one) && self.knows_address(one, at))
    }

    /// Whether the node on one machine has the present address of another.
    pub(super) fn knows_address(&self, at: usize, of: usize) -> bool {
        let mut nodes = self.status_of(at).into_iter().flat_map(|status| status.nodes);
        nodes.any(|node| format!("{}:{}", node.ip, node.port) == self.places.addresses[of])
    }

    /// One or two machines are told to stop while nothing else goes wrong.
    fn stop_some(&mut self, at: usize, random: &mut Random) -> bool {
        if !self.network.cut.is_empty() || !self.is_unhurt() || !self.is_known_everywhere(at) {
            return false;
        }
        self.calm_until = self.now + 2 * STOP_WAIT;
        let other = random.position(self.machines.len());
        for at in BTreeSet::from([at, other]) {
            let (boot, delay) = (self.machines[at].boots, random.below(2 * self.config.latency));
            self.after(delay, Happening::Stop { at, boot, until: self.now + STOP_WAIT });
        }
        true
    }

    /// A machine that stops goes if it may, or has waited long enough.
    pub(super) fn go_on_stopping(&mut self, at: usize, boot: u64, until: Micros) {
        let (now, read) = (self.now, self.machines[at].clocks.read(self.now));
        let Some(process) = self.machines[at].process_of(boot) else {
            self.places.stopping.remove(&at);
            return;
        };
        process.node.begin_stop(read);
        let may_go = process.node.stop_blocker().is_none() && !process.node.is_transferring();
        self.places.stopping.insert(at);
        if !may_go && now < until {
            self.stir(at);
            // Calls should be under way when the node stops.
            self.after(STOP_LOOK.saturating_sub(2 * self.config.latency), Happening::Hurry { at });
            return self.after(STOP_LOOK, Happening::Stop { at, boot, until });
        }
        if may_go && let Some(shard) = self.loses_majority(at) {
            self.fail(format!("node {} may stop although shard {shard} needs it", at + 1));
        }
        if self.drain(at, until + STOP_WAIT) {
            return self.after(STOP_LOOK, Happening::Stop { at, boot, until });
        }
        self.process_ends(at, super::disks::Loss::Nothing);
        self.places.stopping.remove(&at);
        let dark = self.lasting();
        self.after(dark, Happening::SwitchOn { at });
    }

    /// A shard that has a majority of running voters, and none without this machine, while another
    /// machine that it is linked with stays.
    fn loses_majority(&self, at: usize) -> Option<u32> {
        let status = self.status_of(at)?;
        let is_linked = |node: u32| status.nodes.iter().any(|it| it.id == node && it.linked);
        let machine = |node: u32| self.places.machines.get(&NodeId(node)).copied();
        let runs =
            |node: &&u32| machine(**node).is_some_and(|at| self.machines[at].process.is_some());
        let stays =
            |node: &u32| machine(*node).is_some_and(|at| !self.places.stopping.contains(&at));
        let needs = status.shards.iter().find(|shard| {
            let running: Vec<&u32> = shard.voters.iter().filter(runs).collect();
            shard.voters.len() >= 3
                && running.len() == shard.voters.len() / 2 + 1
                && running.contains(&&status.me)
                && running.iter().all(|node| is_linked(**node))
                && running.iter().any(|node| stays(node))
        });
        needs.map(|shard| shard.id)
    }

    /// The checkers learn who votes in the shards that a machine leads; a new voter must have been
    /// able to vote.
    pub(super) fn see_voters(&mut self, at: usize) {
        let Some(process) = &self.machines[at].process else { return };
        let is_news = self.places.machines.get(&process.node.id()) != Some(&at);
        if is_news && process.node.has_all_memberships().is_some() {
            // A machine whose place another one has taken has announced that number at its start.
            self.places.machines.insert(process.node.id(), at);
        }
        let misplaced =
            self.places.placements.observe((at, self.machines[at].boots), &process.node);
        let mut early = None;
        for replica in process.node.inspect() {
            let Some(core) = process.node.core(replica.shard) else { continue };
            if replica.could_vote {
                self.places.were_ready.insert((replica.shard, core.id().0));
            }
            if !replica.leads {
                continue;
            }
            let mut later = core.configuration().voters.iter().filter(|id| id.0 >> 32 > 0);
            let is_ready = |id: &&flotilla_raft::ReplicaId| {
                self.places.were_ready.contains(&(replica.shard, id.0))
            };
            early = early.or(later.find(|id| !is_ready(id)).map(|id| (replica.shard, *id)));
            let nodes = process.node.voters(replica.shard);
            let machines = nodes.iter().filter_map(|node| self.places.machines.get(node).copied());
            self.checkers.on_voters(replica.shard, machines.collect());
        }
        if let Some((shard, id)) = early {
            self.fail(format!("shard {shard}: replica {id} votes, and its table was never loaded"));
        }
        if let Err(reason) = misplaced {
            self.fail(reason);
        }
    }

    /// `serve` empties the directory of a node that has left.
    pub(super) fn begin_anew(&mut self, at: usize) {
        self.tell(|| format!("machine {} has left, and begins anew", at + 1));
        let machine = &mut self.machines[at];
        (machine.disk, machine.founded, machine.spoiled) = (MemoryDisk::new(), false, false);
        machine.files.clear();
        machine.recent.clear();
        self.places.have_left.insert(at);
        self.checkers.forget_disk(at);
        self.after(DARK_MIN, Happening::SwitchOn { at });
    }

    /// Lets time pass until every machine is a member and the planner has nothing left to do.
    pub(crate) fn await_balance(&mut self) -> Result<(), String> {
        let until = self.now + AT_REST_WITHIN;
        self.places.spare.clear();
        let mut calm_since = self.now;
        loop {
            // No node can join a cluster at level 0.
            if self.level == Some(0) {
                self.wish_level(0, 0);
            }
            let mut unrest = self.unrest();
            for at in 0..self.machines.len() {
                let members = self.members_of(at);
                let me = self.status_of(at).map(|status| NodeId(status.me));
                match members.zip(me).map(|(members, me)| members.state_of(me)) {
                    Some(MemberState::Left) => drop(self.power_goes(at)),
                    Some(MemberState::Leaving) if self.now + AT_REST_WITHIN / 2 > until => {
                        // The operator gives up a leave that can't end any more.
                        self.request(&Request::Stay(me.into_iter().collect()));
                    }
                    _ => {}
                }
                if self.machines[at].process.is_none() {
                    unrest = Some(format!("machine {} is off", at + 1));
                    self.switch_on(at);
                }
            }
            match unrest {
                Some(why) if self.now >= until => return Err(format!("no balance: {why}")),
                Some(_) => calm_since = self.now,
                None if self.now >= calm_since + 2_000_000 => return Ok(()),
                None => {}
            }
            self.run_until(self.now + 200_000)?;
        }
    }

    /// The first thing that the planner has yet to do.
    fn unrest(&self) -> Option<String> {
        let Some(members) = self.members_of(0) else {
            return Some("machine 1 is no member".into());
        };
        if members.is_changing() || members.node_ids().count() != self.machines.len() {
            return Some(format!("the membership is {members:?}"));
        }
        for at in 0..self.machines.len() {
            let Some(status) = self.status_of(at).filter(|_| self.members_of(at) == Some(members))
            else {
                return Some(format!("machine {} has another map", at + 1));
            };
            let wanted =
                members.placements().filter(|(it, _)| members.wants(*it, NodeId(status.me)));
            if !wanted.map(|(shard, _)| shard.0).eq(status.replicas.iter().map(|it| it.shard))
                || !status.ready
            {
                return Some(format!("machine {} has {:?}", at + 1, status.replicas));
            }
        }
        let count = |node| members.votes_of(node).filter(|shard| *shard != META).count();
        let counts: Vec<usize> = members.node_ids().map(count).collect();
        let spread = counts.iter().max()? - counts.iter().min()?;
        (spread > 1).then(|| format!("the nodes have {counts:?} replicas"))
    }

    pub(super) fn members_of(&self, at: usize) -> Option<&Membership> {
        let members = self.machines[at].process.as_ref()?.node.members();
        (!members.nodes.is_empty()).then_some(members)
    }

    fn status_of(&self, at: usize) -> Option<Status> {
        let machine = &self.machines[at];
        Some(machine.process.as_ref()?.node.status(machine.clocks.read(self.now)))
    }
}
