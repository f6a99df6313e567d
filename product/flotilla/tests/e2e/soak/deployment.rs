//! The nodes of a soak: `serve` with a secret, a password and TLS, watched for ends and panics.

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_cli::login::Login;
use rustix::process::Signal;
use serde_json::Value;

use super::memory_cgroup::MemoryCgroup;
use super::plan::Plan;
use super::roster::{Duty, Roster};
use super::session::Session;
use crate::archive;
use crate::io_threads::threaded_io;
use crate::memory::resident_max;
use crate::support::{
    Cluster, ClusterExt as _, PATIENCE, Process, Resident, is_running, program, released_program,
    wait_for,
};

/// The places that nodes take: the three seeds, and one more.
pub(super) const PLACES: [usize; 4] = [1, 2, 3, 4];
/// The memory limit of each node, bytes.
pub(super) const MEMORY_LIMIT: u64 = 32 << 20;

/// The paced workloads never make a node busy, so the nodes use their IO threads under any load.
const IO_THREADS: [&str; 2] = ["--io-threads=3", "--io-threads-always-active"];
/// The password that replaces the one of the nodes' file.
const LATER_PASSWORD: &str = "the-later-password";
/// The time between two looks at the processes.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The time between two runs of `flotilla status`.
const STATUS_EVERY: Duration = Duration::from_millis(400);
/// A verb such as `leave` or `backup` ends within this time.
const VERB_WITHIN: Duration = Duration::from_secs(90);

/// A cluster in which the node at each place has the disk of the same number.
pub(super) struct Deployment {
    pub(super) nodes: Cluster,
    pub(super) plan: Plan,
    pub(super) roster: Arc<Roster>,
    /// The places whose nodes run the old release. While there is one, a new archiver does too.
    pub(super) old_places: BTreeSet<usize>,
    /// The place of a node that is told to leave, and so may end.
    pub(super) leaving: Option<usize>,
    /// The number of shards at the founding.
    pub(super) shards: u64,
    tls: Login,
    pub(super) password: &'static str,
    archiver: Option<Process>,
    /// The cgroups of all nodes so far. They come last, and so outlive their processes.
    cgroups: Vec<MemoryCgroup>,
}

impl Deployment {
    /// Starts the three seeds of a plan, and waits until they serve.
    pub(super) fn found(plan: Plan, shards: u64, host: &'static str) -> Self {
        let mut cluster = Self::prepare(plan, shards, host);
        if !plan.spares_clients() {
            cluster.nodes.prepare_ailments(PLACES.len());
            cluster.nodes.spread_over_zones();
        }
        if plan.begins_old() {
            cluster.old_places.extend(&cluster.nodes.seeds);
        }
        cluster.start_seeds()
    }

    /// Starts a second cluster of one node.
    pub(super) fn found_second(&self, shards: u64) -> Self {
        let mut second = Self::prepare(self.plan, shards, self.nodes.host);
        second.nodes.seeds.truncate(1);
        second.start_seeds()
    }

    fn prepare(plan: Plan, shards: u64, host: &'static str) -> Self {
        let mut nodes = Cluster::of_serve();
        nodes.host = host;
        // Small logs have snapshots made and sent.
        nodes.flags = vec!["--snapshot-log-bytes=1000000"];
        nodes.set_flag("--shards", shards);
        if plan == Plan::Everything {
            nodes.set_flag("--max-memory", MEMORY_LIMIT);
        }
        Self {
            tls: nodes.secure(),
            nodes,
            plan,
            roster: Arc::default(),
            old_places: BTreeSet::new(),
            leaving: None,
            shards,
            password: Cluster::PASSWORD,
            archiver: None,
            cgroups: Vec::new(),
        }
    }

    fn start_seeds(mut self) -> Self {
        self.nodes.flags.push("--founding-delay-ms=100");
        for place in self.nodes.seeds.clone() {
            self.start_node(place);
        }
        self.nodes.flags.pop();
        self.wait_until_well();
        self
    }

    /// Starts the node of a place with that place's program.
    pub(super) fn start_node(&mut self, place: usize) {
        let is_old = self.old_places.contains(&place);
        let flags: &[&str] = match (is_old, self.plan) {
            (false, _) => &IO_THREADS,
            (true, Plan::Migration) => &["--known-level=4"],
            (true, _) => &[],
        };
        self.with_program(is_old, |nodes| nodes.start_node_with(place, flags));
        if self.plan == Plan::Everything {
            let process = self.nodes.process(place).id();
            match MemoryCgroup::confine(process, resident_max(MEMORY_LIMIT)) {
                Ok(cgroup) => self.cgroups.push(cgroup),
                Err(error) => eprintln!("node {place} gets no limit from the kernel: {error}"),
            }
        }
    }

    fn with_program<T>(&mut self, is_old: bool, act: impl FnOnce(&mut Cluster) -> T) -> T {
        if is_old {
            self.nodes.program = released_program();
        }
        let result = act(&mut self.nodes);
        program().clone_into(&mut self.nodes.program);
        result
    }

    /// A verb of the oldest program that a node runs.
    pub(super) fn oldest_verb(&mut self, words: &[&str]) -> Command {
        self.with_program(!self.old_places.is_empty(), |nodes| nodes.verb(words))
    }

    /// Tells clients how far they may rely on the node at a place.
    pub(super) fn set_duty(&self, place: usize, duty: Duty) {
        self.roster.set(self.nodes.address(place), duty);
    }

    /// Waits until all running nodes can serve, and lets clients rely on them.
    pub(super) fn wait_until_serving(&self) {
        self.nodes.wait_until_ready();
        for place in self.nodes.running() {
            self.set_duty(place, Duty::Serving);
        }
    }

    /// Replaces the password of the user `default`. Nodes still start with the former one.
    pub(super) fn change_password(&mut self, session: &mut Session) {
        let mut later = session.anonymous().logged_in("default", LATER_PASSWORD);
        session.insist("a second password is added", |session| {
            session.run(&format!("ACL SETUSER default >{LATER_PASSWORD}")).map(drop)
        });
        later.insist("the first password is removed", |session| {
            session.run(&format!("CONFIG SET requirepass {LATER_PASSWORD}")).map(drop)
        });
        self.use_later_password();
    }

    /// Has sessions and verbs log in with the password that has replaced the first one.
    pub(super) fn use_later_password(&mut self) {
        self.password = LATER_PASSWORD;
        std::fs::write(self.nodes.file("client-password"), LATER_PASSWORD).expect("there is room");
    }

    /// Starts the archiver. An earlier one must have left no hole, and is killed.
    pub(super) fn start_archiver(&mut self) {
        let printed = self.archiver.take().map(|earlier| earlier.printed());
        assert!(
            !printed.as_ref().is_some_and(|it| it.contains("can't be restored")),
            "{printed:?}"
        );
        let mut backup = self.oldest_verb(&["backup"]);
        backup.arg("--to").arg(self.nodes.file("archive"));
        let archiver = self.archiver.insert(archive::archiver(backup, &self.nodes.file("")));
        assert!(!archiver.printed().contains("can't be restored"), "{}", archiver.printed());
        if printed.is_none() {
            // A node serves one backup at a time.
            archive::wait_until_printed(archiver, "stored a base");
        }
    }

    /// Kills the archiver. The next one continues its archive.
    pub(super) fn stop_archiver(&mut self) {
        self.archiver.iter().for_each(|archiver| archiver.signal(Signal::KILL));
    }

    /// A session of the user `default` with any node that runs or will run.
    pub(super) fn session(&self, seed: u64) -> Session {
        let places = if self.nodes.seeds.len() > 1 { &PLACES[..] } else { &self.nodes.seeds };
        self.stranger(places, seed).logged_in("default", self.password)
    }

    /// A session without a login.
    pub(super) fn stranger(&self, places: &[usize], seed: u64) -> Session {
        let addresses = places.iter().map(|place| self.nodes.address(*place));
        Session::new(addresses.collect(), self.tls.clone(), seed)
    }

    /// Lets time pass, and watches the nodes meanwhile.
    pub(super) fn watch_for(&mut self, span: Duration) {
        let until = Instant::now() + span;
        while Instant::now() < until {
            std::thread::sleep(LOOK_EVERY);
            for place in self.nodes.running() {
                let is_there = is_running(self.nodes.process(place).id());
                assert!(
                    is_there || self.leaving == Some(place),
                    "node {place} has ended by itself"
                );
                let peak = Resident::of(self.nodes.process(place).id()).map_or(0, |it| it.peak);
                assert!(
                    self.plan != Plan::Everything || peak <= resident_max(MEMORY_LIMIT),
                    "node {place} had {peak} resident bytes"
                );
            }
        }
    }

    /// Waits until `flotilla status` ends with 0 and lists the running nodes, and no others.
    pub(super) fn wait_until_well(&mut self) {
        let until = Instant::now() + PATIENCE;
        loop {
            self.watch_for(STATUS_EVERY);
            let output = self.nodes.verb(&["status", "--json"]).output().expect("it starts");
            let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let listed = status["nodes"].as_array().map_or(0, Vec::len);
            if output.status.success() && listed == self.nodes.running().len() {
                break;
            }
            let errors = String::from_utf8_lossy(&output.stderr);
            let is_early = Instant::now() < until;
            assert!(
                is_early,
                "the cluster is not well {PATIENCE:?} after a fault: {errors}{status}"
            );
        }
        self.nodes.running().into_iter().for_each(|place| self.check_log(place));
    }

    /// Waits until the verdict of `flotilla status` makes a claim about the node at a place.
    pub(super) fn wait_until_named(&mut self, place: usize, claim: &str) {
        let address = self.nodes.address(place);
        wait_for(&format!("{address} {claim}"), || {
            self.watch_for(STATUS_EVERY);
            let status: Value =
                serde_json::from_str(&self.nodes.run(&["status", "--json"]).1).ok()?;
            let node = status["nodes"].as_array()?.iter().find(|it| it["address"] == *address)?;
            let findings = status["health"]["findings"].to_string();
            findings.contains(&format!("node {} {claim}:", node["id"])).then_some(())
        });
    }

    /// Fails unless IO threads have read and written on each node of this version.
    pub(super) fn check_io_threads(&self) {
        for place in self.nodes.running().into_iter().filter(|it| !self.old_places.contains(it)) {
            let mut session = self.session(0).with_node(self.nodes.address(place));
            wait_for(&format!("the IO threads of node {place} have served"), || {
                (threaded_io(&session.run("INFO stats").ok()?) > 0).then_some(())
            });
        }
    }

    /// Fails if the node at a place has logged a panic, which may have halted only one replica.
    pub(super) fn check_log(&mut self, place: usize) {
        let log = self.nodes.process(place).printed();
        assert!(!log.contains("panicked"), "node {place} has logged a panic");
    }

    /// Runs a verb that must succeed, and watches the nodes meanwhile.
    pub(super) fn operate(&mut self, verb: Command) {
        let (shown, log) = (format!("{verb:?}"), self.nodes.file("log-of-verb"));
        std::fs::write(&log, "").expect("there is room");
        let (mut process, until) = (Process::start(verb, &log), Instant::now() + VERB_WITHIN);
        while is_running(process.id()) {
            assert!(Instant::now() < until, "{shown} has not ended in {VERB_WITHIN:?}");
            self.watch_for(LOOK_EVERY);
        }
        assert!(process.wait().success(), "{shown} has failed");
    }
}
