//! The simulated driver: time, links and disks for several hosts, all from one seed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use flotilla_raft::{SplitMix64, Time};
use flotilla_storage::{Disk as _, DiskError, DyingDisk, FrameWrite, MemoryDisk, Options};

use crate::host::{
    AnyMachine, Event, FrameOutcome, Host, Job, LinkId, Output, Request, packet_length,
};
use crate::{Config, Failure, Status};

pub(super) const NODES: usize = 5;
pub(super) const FOUNDERS: usize = 3;
pub(super) const MILLISECOND: u64 = 1000;
pub(super) const SECOND: u64 = 1_000_000;
/// A link reports an incomplete packet once in each heartbeat interval, µs.
const REPORT_MICROS: usize = 30_000;
/// A job runs in an instant, so no stop can interrupt it.
static IS_STOPPING: AtomicBool = AtomicBool::new(false);

pub(super) fn address(node: usize) -> String {
    format!("node{node}:1")
}

pub(super) fn log_options() -> Options {
    Options { segment_bytes: 256 << 10, first_segment_bytes: None, ..crate::driver::log_options() }
}

/// The state machine of one node, across its restarts, with the files that it keeps.
pub(super) trait Program {
    type Machine: Send + 'static;

    /// Returns the machine for a start of the node.
    fn start(&mut self) -> AnyMachine<Self::Machine>;
    /// Ends the changes of the files. The machine may still exist, and is dropped afterwards.
    fn crash(&mut self, is_power_failure: bool);
    /// Deletes the files of a node that is down.
    fn wipe(&mut self);
    /// Tells whether changes of the files fail for lack of room.
    fn set_disk_full(&mut self, is_full: bool);
    /// Lets one change of the files report a full disk.
    fn fail_next_change(&mut self);
}

pub(super) struct World<P: Program> {
    pub(super) random: SplitMix64,
    pub(super) now: u64,
    pub(super) nodes: Vec<Node<P>>,
    /// The nodes whose packets and dials reach nobody.
    pub(super) isolated: BTreeSet<usize>,
    /// The time that a link takes for each byte.
    pub(super) byte_micros: u64,
    /// The number of snapshots that hosts have restored.
    pub(super) restores: u64,
    links: BTreeMap<LinkId, Link>,
    /// The future: what is due at which node.
    agenda: BTreeMap<Moment, (usize, Due<P::Machine>)>,
    serial: u64,
}

pub(super) struct Node<P: Program> {
    pub(super) config: Config,
    pub(super) disk: MemoryDisk,
    pub(super) program: P,
    pub(super) host: Option<Host<P::Machine>>,
    /// The failure that has ended the last run, or prevented it.
    pub(super) failure: Option<Failure>,
    /// The disk finishes nothing before this time.
    pub(super) stalled_until: u64,
    /// The machine finishes no task before this time.
    pub(super) busy_until: u64,
    /// Whether the next write of a frame fails.
    pub(super) fails_write: bool,
    started_at: u64,
    wakes_at: u64,
    /// The end of the last job, since jobs keep their order.
    pub(super) jobs_end_at: u64,
}

/// A time, and a serial number that orders the events of that time.
type Moment = (u64, u64);

struct Link {
    ends: [usize; 2],
    /// The arrival of the last packet at each end, since packets keep their order.
    arrivals: [u64; 2],
}

enum Due<M> {
    Event(Event<M>),
    Write(FrameWrite),
    Run(Job<M>),
}

impl<P: Program> World<P> {
    /// Starts all nodes, with this version and with the [`NODES`] results of `programs`. The
    /// founders' group is still to be founded.
    pub(super) fn start_all(
        seed: u64,
        version: u32,
        programs: impl FnOnce(&mut SplitMix64) -> Vec<P>,
    ) -> Self {
        let mut random = SplitMix64::new(seed);
        let snapshot_after_bytes = 8192 << random.below(6);
        let deferred_replication = Duration::from_millis(5 * random.below(2));
        let node = |(node, program): (usize, P)| {
            let founders = (0..FOUNDERS).filter(|_| node < FOUNDERS).map(address);
            let config = Config {
                election_timeout: Duration::from_millis(300),
                request_timeout: Duration::from_secs(1),
                snapshot_after_bytes,
                deferred_replication,
                digest_interval: Duration::from_secs(1),
                version,
                ..Config::new("", address(node), founders)
            };
            Node {
                config,
                disk: MemoryDisk::new(),
                program,
                busy_until: 0,
                host: None,
                failure: None,
                stalled_until: 0,
                fails_write: false,
                started_at: 0,
                wakes_at: u64::MAX,
                jobs_end_at: 0,
            }
        };
        let mut world = Self {
            now: 0,
            nodes: programs(&mut random).into_iter().enumerate().map(node).collect(),
            isolated: BTreeSet::new(),
            byte_micros: 0,
            restores: 0,
            links: BTreeMap::new(),
            agenda: BTreeMap::new(),
            serial: 0,
            random,
        };
        (0..NODES).for_each(|node| world.start(node));
        world
    }

    /// Starts a node that is down, or records why it can't start.
    pub(super) fn start(&mut self, node: usize) {
        let Node { config, disk, program, host, failure, started_at, .. } = &mut self.nodes[node];
        if host.is_some() {
            return;
        }
        let machine = program.start();
        let recovered = Host::recover(config, log_options(), disk, machine, self.random.draw());
        *failure = recovered.as_ref().err().cloned();
        *host = recovered.ok();
        *started_at = self.now;
        self.turn(node, |_| {});
    }

    /// Kills a node amid its disk operations. A power failure also loses unsynced data, and closes
    /// no link.
    pub(super) fn crash(&mut self, node: usize, is_power_failure: bool) {
        let Node { host, disk, program, wakes_at, .. } = &mut self.nodes[node];
        *wakes_at = u64::MAX;
        let mut has_begun_job = false;
        // The machine is in one of these, or in the host, and must outlast the program's crash.
        let mut unfinished = Vec::new();
        let mut unreported = Vec::new();
        for (_, (_, due)) in self.agenda.extract_if(.., |_, (at, _)| *at == node) {
            match due {
                Due::Write(frame) if frame.create.is_none() => {
                    disk.write(&frame.file, frame.offset, &frame.data).expect("the file has room");
                }
                Due::Run(job @ Job::Machine(..)) => {
                    if self.random.below(2) == 0 {
                        unreported.push(job.run(disk, &IS_STOPPING));
                    } else {
                        unfinished.push(job);
                    }
                }
                Due::Run(job) if !has_begun_job => {
                    has_begun_job = true;
                    job.run(&mut DyingDisk::new(disk, self.random.below(5)), &IS_STOPPING);
                }
                _ => {}
            }
        }
        program.crash(is_power_failure);
        *host = None;
        if is_power_failure {
            disk.crash(self.random.draw());
        }
        for link in self.links_of(node) {
            if is_power_failure {
                self.links.remove(&link);
            } else {
                self.close(link);
            }
        }
    }

    /// Replaces a node's disk with an empty one.
    pub(super) fn wipe(&mut self, node: usize) {
        self.crash(node, false);
        self.nodes[node].disk = MemoryDisk::new();
        self.nodes[node].program.wipe();
        self.nodes[node].failure = None;
    }

    /// Ends a link. Each end learns so after the packets that are under way.
    pub(super) fn close(&mut self, link: LinkId) {
        let Some(Link { ends, arrivals }) = self.links.remove(&link) else { return };
        for (node, arrival) in ends.into_iter().zip(arrivals) {
            let event = Event::Disconnected { link, reason: "closed".to_owned() };
            self.schedule(arrival.max(self.now), node, Due::Event(event));
        }
    }

    /// Delays the packets to one end of a link.
    pub(super) fn delay(&mut self, link: LinkId, micros: u64) {
        let end = self.random.below(2) as usize;
        let arrival = &mut self.links.get_mut(&link).expect("the link is open").arrivals[end];
        *arrival = self.now.max(*arrival) + micros;
    }

    pub(super) fn links_of(&self, node: usize) -> Vec<LinkId> {
        let links = self.links.iter().filter(|(_, link)| link.ends.contains(&node));
        links.map(|(id, _)| *id).collect()
    }

    /// Passes requests to a node in one turn. A node that is down drops them.
    pub(super) fn request(
        &mut self,
        node: usize,
        requests: impl IntoIterator<Item = Request<P::Machine>>,
    ) {
        self.turn(node, |host| requests.into_iter().for_each(|request| host.on_request(request)));
    }

    pub(super) fn status(&self, node: usize) -> Option<Status> {
        self.nodes[node].host.as_ref().map(Host::status)
    }

    /// Chooses a node for a client, mostly one that takes itself for a member.
    pub(super) fn choose_node(&mut self) -> usize {
        let first = self.random.below(NODES as u64) as usize;
        if self.is_member(first) {
            return first;
        }
        let mut others = (1..NODES).map(|step| (first + step) % NODES);
        let member = others.find(|&node| self.is_member(node));
        member.filter(|_| self.random.below(20) > 0).unwrap_or(first)
    }

    pub(super) fn is_member(&self, node: usize) -> bool {
        self.status(node).is_some_and(|status| status.is_member)
    }

    /// Runs all that happens in the next `micros`.
    pub(super) fn run(&mut self, micros: u64) {
        let end = self.now + micros;
        loop {
            let sleeper = (0..NODES).min_by_key(|&node| self.nodes[node].wakes_at).expect("nodes");
            let wakes_at = self.nodes[sleeper].wakes_at;
            let due_at = self.agenda.first_key_value().map_or(u64::MAX, |((at, _), _)| *at);
            self.now = self.now.max(wakes_at.min(due_at).min(end));
            if wakes_at.min(due_at) > end {
                return;
            }
            if wakes_at < due_at {
                self.turn(sleeper, |_| {});
            } else if let Some((_, (node, due))) = self.agenda.pop_first() {
                let event = self.finish(node, due);
                self.turn(node, |host| host.on_event(event));
            }
        }
    }

    fn finish(&mut self, node: usize, due: Due<P::Machine>) -> Event<P::Machine> {
        let Node { disk, program, fails_write, .. } = &mut self.nodes[node];
        match due {
            Due::Event(event) => event,
            Due::Run(job) => {
                self.restores += u64::from(job.is_restore());
                program.set_disk_full(disk.is_limited());
                Event::Done(job.run(disk, &IS_STOPPING))
            }
            Due::Write(frame) if std::mem::take(fails_write) => {
                Event::Written(frame, FrameOutcome::Failed(DiskError::Failed("EIO".to_owned())))
            }
            Due::Write(frame) => {
                if frame.create.is_some_and(|bytes| disk.create(&frame.file, bytes).is_err()) {
                    return Event::Written(frame, FrameOutcome::NoRoom);
                }
                disk.write_durable(&frame.file, frame.offset, &frame.data).expect("it has room");
                Event::Written(frame, FrameOutcome::Durable)
            }
        }
    }

    fn turn(&mut self, node: usize, act: impl FnOnce(&mut Host<P::Machine>)) {
        let Node { host: Some(host), started_at, wakes_at, .. } = &mut self.nodes[node] else {
            return;
        };
        host.begin_turn(Time(self.now - *started_at));
        act(host);
        let outputs: Vec<_> = host.end_turn().collect();
        *wakes_at = (*started_at + host.deadline().0).max(self.now + 1);
        let outcome = host.outcome();
        for output in outputs {
            self.carry_out(node, output);
        }
        if let Some(outcome) = outcome {
            self.nodes[node].failure = outcome.err();
            self.crash(node, false);
        }
    }

    fn carry_out(&mut self, node: usize, output: Output<P::Machine>) {
        let disk_ready_at = self.now.max(self.nodes[node].stalled_until);
        match output {
            Output::Dial(address) => self.dial(node, address),
            Output::Send(link, bytes) => self.send(node, link, &bytes),
            Output::Close(link) => self.close(link),
            Output::Write(frame) => {
                let at = disk_ready_at + self.latency();
                self.schedule(at, node, Due::Write(frame));
            }
            Output::Run(job @ Job::Chore(_)) => {
                let at = disk_ready_at + self.latency();
                self.schedule(at, node, Due::Run(job));
            }
            Output::Run(job @ Job::Machine(..)) => {
                let at = self.now.max(self.nodes[node].busy_until) + self.latency() / 4;
                self.schedule(at, node, Due::Run(job));
            }
            Output::Run(job) => {
                let at = disk_ready_at.max(self.nodes[node].jobs_end_at) + 4 * self.latency();
                self.nodes[node].jobs_end_at = at;
                self.schedule(at, node, Due::Run(job));
            }
        }
    }

    fn dial(&mut self, from: usize, dialed: String) {
        let to = (0..NODES).find(|&node| address(node) == dialed);
        let at = self.now + self.latency();
        let Some(to) = to.filter(|&to| self.nodes[to].host.is_some() && self.reaches(from, to))
        else {
            let event = Event::DialFailed { address: dialed, reason: "refused".to_owned() };
            return self.schedule(at, from, Due::Event(event));
        };
        let link = LinkId(self.serial);
        self.links.insert(link, Link { ends: [from, to], arrivals: [at; 2] });
        self.schedule(at, from, Due::Event(Event::Connected { link, dialed: Some(dialed) }));
        self.schedule(at, to, Due::Event(Event::Connected { link, dialed: None }));
    }

    fn send(&mut self, from: usize, link: LinkId, mut bytes: &[u8]) {
        let Some(Link { ends, arrivals }) = self.links.get(&link) else { return };
        let end = usize::from(ends[0] == from);
        let to = ends[end];
        let earliest = arrivals[end];
        if !self.reaches(from, to) {
            // A link loses nothing in its middle, so it ends here, and neither end is told.
            self.links.remove(&link);
            return;
        }
        let mut at = earliest.max(self.now + self.latency());
        while let Some((prefix, rest)) = bytes.split_first_chunk() {
            let (body, rest) = rest.split_at(packet_length(*prefix).expect("a valid packet"));
            let began = at;
            at += body.len() as u64 * self.byte_micros;
            for report_at in (began..at).step_by(REPORT_MICROS).skip(1) {
                self.schedule(report_at, to, Due::Event(Event::Arriving(link)));
            }
            self.schedule(at, to, Due::Event(Event::Packet { link, body: body.to_vec() }));
            bytes = rest;
        }
        self.links.get_mut(&link).expect("the link is open").arrivals[end] = at;
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        self.isolated.contains(&from) == self.isolated.contains(&to)
    }

    /// The time of a packet or of a write: mostly short, and now and then long.
    fn latency(&mut self) -> u64 {
        let longest = if self.random.below(30) == 0 { 30 * MILLISECOND } else { MILLISECOND };
        100 + self.random.below(longest)
    }

    fn schedule(&mut self, at: u64, node: usize, due: Due<P::Machine>) {
        self.serial += 1;
        if self.nodes[node].host.is_some() {
            self.agenda.insert((at, self.serial), (node, due));
        }
    }
}
