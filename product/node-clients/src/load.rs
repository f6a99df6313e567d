//! Finds the causes of load: drives the profile, the scan of the keys and the rates (`stats`), and
//! makes this node's report for `FLOTILLA TOP`.
//!
//! The requests and the reports travel like those of `CLIENT LIST` (`client_control.rs`). The
//! driver asks in the same way for the status page.
//!
//! A command counts at its client's node, which alone knows the client. That node learns two things
//! from the shards: the keys that sampled scripts have used, and the time of the jobs that have
//! worked for a command. A command that has only waited for such a job gets none of that time.

use std::collections::BTreeSet;

use flotilla_kv::command::resolve;
use flotilla_kv::{Args, ArgsBuf};
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_base::health::import::ImportWatch;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{
    ClientsMessage, ControlAnswer, FoundClients, NodeReport, Rates, TopReport,
};
use flotilla_node_requests::{ReplyTo, Requests};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;

use crate::Clients;
use crate::client_control::Reach;
use crate::connection::{Client, StartedCommand};
use crate::control::send;
use crate::local::HotKeysCommand;
use crate::stats::Stats;
use crate::stats::hot_keys::HotKeys;
use crate::stats::key_samples::keys_of;
use crate::stats::timing::{SlowWork, TimedCommand, shortened};
use crate::status::report::Overview;
use crate::status::top::printable;

/// A report has this many entries of the slow log.
const SLOW_COMMANDS_MAX: usize = 32;
/// The declared keys of this many open calls of a client are known to be counted.
const OPEN_CALLS_MAX: usize = 64;
/// A sampled script counts for this many keys.
const SCRIPT_KEYS_MAX: usize = 64;
/// The name of the connections by which `flotilla import` writes.
const IMPORTER_NAME: &[u8] = b"flotilla-import";

impl Clients {
    /// Begins or continues to measure for `FLOTILLA TOP`.
    pub(super) fn look(&mut self, shards: &Shards, now: Time) {
        self.stats.profile.look(now);
        self.stats.key_scans.look(shards, now);
        self.connections.observe_commands();
    }

    /// Starts, stops or resets this node's tracking of hot keys.
    pub(super) fn control_hot_keys(&mut self, facts: &Facts, command: HotKeysCommand) {
        let hot_keys = &mut self.stats.profile.hot_keys;
        match command {
            HotKeysCommand::Start(options) => {
                let started = HotKeys::start(options, facts.last_now, self.stats.process);
                *hot_keys = Some(Box::new(started));
                self.connections.observe_commands();
            }
            HotKeysCommand::Stop => hot_keys.iter_mut().for_each(|it| it.stop(facts.last_now.time)),
            HotKeysCommand::Reset => *hot_keys = None,
            HotKeysCommand::Get => {}
        }
    }

    /// Begins a `FLOTILLA TOP` for the driver, unless one is under way.
    pub fn ask_for_top(&mut self, facts: &Facts, io: &mut Io, queues: &mut Requests) {
        let command = ArgsBuf::from_slices(&[b"FLOTILLA", b"TOP"]);
        let Ok(spec) = resolve(command.as_args()) else { return };
        if self.control.requests.admits_driver() {
            let reach = if facts.has(Gate::LoadReports) { Reach::AllNodes } else { Reach::OwnNode };
            let asker = (None, queues.next_number());
            self.send_request(facts, io, queues, asker, (spec, command), reach);
        }
    }

    /// Takes the nodes' answers to the driver's last `FLOTILLA TOP`.
    pub fn take_top(&mut self) -> Option<Vec<NodeReport>> {
        self.control.requests.for_driver.take()
    }

    /// The time of the next timer.
    pub(super) fn load_deadline(&self) -> Time {
        let Stats { profile, key_scans, key_samples, .. } = &self.stats;
        profile.deadline().min(key_scans.deadline()).min(key_samples.deadline())
    }

    /// Runs the timers and a slice of the scan, and answers the requests of a scan that ends.
    pub(super) fn run_load_timers(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        now: Time,
    ) {
        self.stats.profile.run_timers(now);
        self.stats.key_samples.send(facts, io, shards, now);
        let Some((requests, sizes)) = self.stats.key_scans.advance(shards, now) else { return };
        for id in requests {
            let reports = vec![NodeReport::KeySizes(sizes.clone())];
            let found = FoundClients { reports, ..FoundClients::default() };
            self.send_answer(facts, io, id, ControlAnswer::Done(found));
        }
    }

    /// Measures this node's rates once a second, tells the peers, and returns those of the cluster.
    pub fn measure_rates(&mut self, facts: &Facts, io: &mut Io, now: Time) -> Option<Rates> {
        let stats = &mut self.stats;
        let commands = &stats.commands;
        let own =
            stats.rates.measure(now, commands.total(), commands.errors(), stats.timing.all())?;
        if stats.rates.note(facts.me, own, now) && facts.has(Gate::LoadReports) {
            for node in io.linked_nodes() {
                send(io, node, ClientsMessage::Rates(own));
            }
        }
        Some(stats.rates.total(now))
    }

    /// Counts the keys that a sampled script has `used` without declaring them, for the profile and
    /// for `OBJECT FREQ`. The declared ones are counted when a command starts, and by the leader.
    pub(super) fn count_script_keys(&mut self, facts: &Facts, conn: ConnId, used: &[ArgsBuf]) {
        let Some(caller) = self.connections.get(conn) else { return };
        let open = caller.client.stored_commands().take(OPEN_CALLS_MAX);
        let declared: BTreeSet<_> =
            open.flat_map(|(_, it)| it.commands()).flat_map(keys_of).collect();
        let used = used.iter().flat_map(|args| keys_of(args.as_args()));
        let undeclared: BTreeSet<_> =
            used.filter(|key| !declared.contains(key)).take(SCRIPT_KEYS_MAX).collect();
        let calls = std::mem::take(&mut self.stats.unsampled_scripts).max(1);
        for (database, key) in &undeclared {
            self.stats.profile.on_script_key(*database, key, calls);
        }
        if !undeclared.is_empty() {
            self.stats.key_samples.add(facts, undeclared, calls);
        }
    }

    /// Records that a job has worked for a pending request with these arguments.
    pub fn on_job_of_request(&mut self, facts: &Facts, to: ReplyTo, args: Args<'_>, micros: u64) {
        let place = match to {
            ReplyTo::Client { conn, place } => {
                let Some(caller) = self.connections.get(conn) else { return };
                let job = Worked { client: &caller.client, place, micros };
                return job.record(facts, &mut self.stats, std::iter::once(args), shortened(args));
            }
            ReplyTo::Script { run, .. } => self.scripts.place_of(run),
            _ => None,
        };
        self.on_job_of_command(facts, to.conn(), place, micros);
    }

    /// Records that a job has worked for a client's command that runs in parts: the one with this
    /// reply slot, or else the oldest.
    pub fn on_job_of_command(
        &mut self,
        facts: &Facts,
        conn: ConnId,
        place: Option<u64>,
        micros: u64,
    ) {
        let Some(caller) = self.connections.get(conn) else { return };
        let is_named = |(of, _): &&(u64, StartedCommand)| place.is_none_or(|place| place == *of);
        if let Some((place, command)) = caller.client.stored_commands().find(is_named) {
            let job = Worked { client: &caller.client, place: *place, micros };
            job.record(facts, &mut self.stats, command.commands(), command.shortened());
        }
    }
}

/// The time that a job has worked for the command of a reply slot.
struct Worked<'a> {
    client: &'a Client,
    place: u64,
    micros: u64,
}

impl Worked<'_> {
    /// Passes the time to the profile and to the slow log, which shows the command as `args`.
    fn record<'a>(
        self,
        facts: &Facts,
        stats: &mut Stats,
        commands: impl Iterator<Item = Args<'a>> + Clone,
        args: ArgsBuf,
    ) {
        let Self { client, place, micros } = self;
        let Some(TimedCommand { spec: Some(spec), since }) = client.waiting_command(place) else {
            return;
        };
        stats.profile.on_job(client.sender(), commands, micros);
        let conn = ConnId(client.id());
        let client = client.sender().names();
        let work = SlowWork { conn, since, micros, args, client, is_of_job: true };
        stats.timing.note_job(facts.last_now, spec, work);
    }
}

impl Overview<'_> {
    /// This node's part of `FLOTILLA TOP`.
    pub(crate) fn top_report(&self) -> TopReport {
        let stats = &self.clients.stats;
        let load = stats.profile.report(self.now.time);
        let with_text = |sha1: &Vec<u8>| {
            Some((sha1.clone(), self.clients.scripts.start_of_text(self.shards, sha1)?))
        };
        TopReport {
            node: self.facts.me,
            script_texts: load.scripts.iter().filter_map(|row| with_text(&row.name)).collect(),
            load,
            memory: stats.key_scans.memory(self.now.time),
            slow_log: stats.timing.slow_log.newest(SLOW_COMMANDS_MAX),
            activities: [self.builds(), self.imports()].concat(),
        }
    }

    /// This node's builds of search indexes, a sentence each.
    fn builds(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for replica in self.shards.replicas.values() {
            for build in self.index_builds(replica) {
                lines.push(format!(
                    "node {} builds the index {}: shard {} at {} %{}",
                    self.facts.me,
                    printable(build.name.as_bytes()),
                    replica.shard,
                    build.percent,
                    if build.is_paused { " (waits for memory)" } else { "" },
                ));
            }
        }
        lines
    }

    /// The import that the cluster follows, at the leader of its marker, or else the imports that
    /// write through this node.
    fn imports(&self) -> Vec<String> {
        if let Some(shard) = self.facts.shard_of_import_marker() {
            let leads = self.shards.replicas.get(shard).is_some_and(|it| it.lead.is_some());
            return self
                .io
                .health
                .import
                .iter()
                .filter(|_| leads)
                .map(ImportWatch::progress)
                .collect();
        }
        let clients = self.clients.connections.iter().map(|caller| &caller.client);
        let importers = clients.filter(|client| client.name() == IMPORTER_NAME);
        let bytes = importers.map(Client::received_bytes).reduce(|sum, more| sum + more);
        let line = |bytes| {
            let mebibytes = bytes as f64 / f64::from(1 << 20);
            format!("`flotilla import` has sent {mebibytes:.1} MiB to node {}", self.facts.me)
        };
        bytes.into_iter().map(line).collect()
    }
}
