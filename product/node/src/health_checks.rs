//! Drives a node's measurements, exchanges the reports, and acts on them (P33).
//!
//! | message | sent | says |
//! |---|---|---|
//! | `Probe` | at each timer tick, about eight times a second | the sender's clock |
//! | `Echo` | at once for a probe | that reading; the frame also bounds the wall clock (P9) |
//! | `Vitals` | after each period of four ticks, and when a replica's state changes | the report |
//!
//! Only a node's [neighbours](flotilla_node_base::health::neighbours) get packets for all of these.
//! The other peers take turns for one probe a tick, and a regular report shares the next packet of
//! the metadata lease.
//!
//! A node acts only on itself: it transfers its leaderships if it is slow, and closes its clients
//! if it is cut off. Neither affects safety. [`flotilla_node_base::health`] has the state and the
//! pure functions.

use std::sync::Arc;

use flotilla_node_base::event::Now;
use flotilla_node_base::health::assessment::dead_links;
use flotilla_node_base::health::import::ImportWatch;
use flotilla_node_base::health::monitor::Tick;
use flotilla_node_base::health::neighbours::neighbours;
use flotilla_node_base::health::{HealthState, slowness};
use flotilla_node_base::log_line::{LogLine, LogTopic};
use flotilla_node_clients::metadata::Freshness;
use flotilla_node_io::transport::codec::Control;
use flotilla_shard::NodeId;

use crate::node::Node;

/// After its start, a node is unready for at most this long while it lacks a link to a running
/// peer. That peer may get the node's former address from a DNS cache, for 30 s on Kubernetes.
const FIRST_LINKS_WAIT_MICROS: u64 = 60_000_000;
/// A node that has heard no majority for this many election timeouts sends its clients away.
const CUT_OFF_TIMEOUTS: u64 = 10;

/// The peers that get probes and reports.
#[derive(Default)]
struct Audience {
    neighbours: Vec<NodeId>,
    /// The other peers that this node hears.
    others: Vec<NodeId>,
}

impl Node {
    /// Records the CPU time that the event loop's thread has used so far, microseconds. The driver
    /// calls this every few milliseconds, and before a late
    /// [`Event::Wake`](flotilla_node_base::event::Event::Wake).
    pub fn note_cpu_time(&mut self, now: Now, micros: u64) {
        let is_timer_due = self.io.health.tick_at <= now.time;
        self.io.health.event_loop.note_cpu(micros, is_timer_due);
    }

    /// Records the number of accepted connections, and the number at which the driver refuses
    /// clients.
    pub fn note_connections(&mut self, open: usize, max: usize) {
        self.io.health.reached_clients_max = (open >= max).then_some(max);
    }

    /// Whether the driver should now sync one block to the idle disk, outside the log, and then
    /// call [`Self::finish_disk_probe`].
    pub fn take_disk_probe(&mut self, now: Now) -> bool {
        self.io.health.disk.begin_probe(now.time)
    }

    /// Records the end of that sync.
    pub fn finish_disk_probe(&mut self, now: Now) {
        self.io.health.disk.end_probe(now.time);
    }

    /// Runs the tick, if it is due.
    pub(crate) fn watch_health(&mut self, now: Now) {
        let Some(tick) = self.io.health.tick(now.time) else { return };
        if tick.ends_period {
            self.end_measuring_period(now);
            self.watch_import(now);
        }
        // Before the founding there is no cluster to assess.
        if self.facts.map.is_none() {
            return;
        }
        let audience = self.audience();
        self.send_probes(&audience, now);
        // The tick also serves as the timer for the slots that cluster clients expect here.
        self.shards.note_led_slots(&self.facts, &mut self.io);
        self.send_report(&audience, tick.ends_period, now);
        self.shards.watch_lease_holders(&self.facts, &mut self.io, tick, now.time);
        self.count_outages(tick, now);
        self.watch_first_links(now);
        self.close_clients_if_cut_off();
        if tick.ends_period {
            self.update_findings(now);
            self.shards.hand_over_if_slow(&self.facts, &mut self.io, now);
            self.shards.tune_replicas(&self.facts, &mut self.io, now);
            self.cluster.founding.note_index_bytes(self.shards.note_index_bytes());
            self.log_health_change(now);
        }
    }

    /// Ends the wait for the first links for good. A peer that joins later must not make all nodes
    /// unready at once.
    fn watch_first_links(&mut self, now: Now) {
        if self.io.health.has_first_links {
            return;
        }
        let is_late = now.time.since(self.facts.started.time) >= FIRST_LINKS_WAIT_MICROS;
        self.io.health.has_first_links = is_late
            || (self.io.missing_first_links(&self.facts).is_empty()
                && self.overview(now).is_serving());
    }

    fn end_measuring_period(&mut self, now: Now) {
        let Self { io, shards, .. } = self;
        io.health.event_loop.end_period(now.time);
        io.health.disk.end_period();
        shards.progress.end_period(&shards.replicas, now.time);
        for peer in io.peers.map.values_mut() {
            peer.meter.end_period();
        }
    }

    /// Reads the marker of `flotilla import --follow` from the local replica.
    fn watch_import(&mut self, now: Now) {
        let Self { facts, io, shards, .. } = self;
        let Some(replica) = facts.shard_of_import_marker().and_then(|it| shards.replicas.get(it))
        else {
            io.health.import = None;
            return;
        };
        let watch = io.health.import.get_or_insert_with(|| ImportWatch::new(now.time));
        if let Some(machine) = replica.machine() {
            watch.note(machine.import_marker().as_deref(), now.time);
        }
    }

    fn audience(&self) -> Audience {
        let facts = &self.facts;
        let io = &self.io;
        if !facts.is_founded() {
            return Audience::default();
        }
        // Messages to a silent peer would only pile up.
        let heard =
            io.peers.map.keys().copied().filter(|node| io.hears(facts, *node, facts.last_now.time));
        let chosen = neighbours(&facts.members, facts.me);
        let (neighbours, others) = heard.partition(|node| chosen.contains(node));
        Audience { neighbours, others }
    }

    fn send_probes(&mut self, audience: &Audience, now: Now) {
        // The status and the metrics show the round trip to every peer.
        let other = self.io.health.in_turn(&audience.others);
        let is_due = |node: &NodeId| Some(*node) == other || self.io.needs_probe(*node, now.time);
        let others: Vec<NodeId> = audience.others.iter().copied().filter(is_due).collect();
        for node in audience.neighbours.iter().copied().chain(others) {
            self.io.queue_control(node, &Control::Probe(now.time.0));
        }
    }

    /// Renews this node's report, and sends it if it is due or has news.
    fn send_report(&mut self, audience: &Audience, is_due: bool, now: Now) {
        let report = self.overview(now).vitals();
        let io = &mut self.io;
        let has_news = report.has_news_since(&io.health.own_report);
        io.health.own_report = report;
        if !is_due && !has_news {
            return;
        }
        // Only the links to neighbours are probed often enough to be judged.
        let mut shared = Box::new(io.health.own_report.clone());
        for node in &audience.others {
            shared.links.remove(node);
        }
        let message = Arc::new(Control::Vitals(shared));
        for &node in audience.neighbours.iter().chain(&audience.others) {
            let Some(outbox) = io.peers.outbox(node) else { continue };
            if has_news || audience.neighbours.contains(&node) {
                // An older report must not follow this one.
                outbox.deferred.report = None;
                io.queue_control(node, &message);
            } else {
                outbox.deferred.report = Some(Arc::clone(&message));
            }
        }
    }

    /// Counts the time in which the node is of no use to its clients.
    fn count_outages(&mut self, tick: Tick, now: Now) {
        let serves_a_key = self.overview(now).serves_a_key();
        let hears_a_majority = self.io.hears_a_majority(&self.facts, now.time);
        self.io.health.without_service.on_tick(tick, serves_a_key);
        self.io.health.without_majority.on_tick(tick, hears_a_majority);
    }

    /// Closes the clients of a node that has lost the majority. Subscribers and blocked clients
    /// send nothing, so no error would ever make them try another node.
    fn close_clients_if_cut_off(&mut self) {
        let Self { facts, io, clients, .. } = self;
        let limit_micros = facts.election_timeouts_micros(CUT_OFF_TIMEOUTS);
        // A node that has never heard a majority is still starting, and keeps its clients.
        let has_lost_majority =
            io.health.without_majority.micros.is_some_and(|micros| micros >= limit_micros);
        // The node must also have failed for a while to renew its metadata lease (P19).
        let is_cut_off = has_lost_majority && clients.metadata().freshness() == Freshness::CutOff;
        // Clients are closed once, so that an operator can connect afterwards for the status.
        if is_cut_off && !facts.run_state.is_cut_off {
            let text = "this node reaches no majority: closing its clients, so that they use \
                        another node";
            io.log(LogLine::warning(LogTopic::Health, text));
            clients.send_away();
        }
        facts.run_state.is_cut_off = is_cut_off;
    }

    /// Finds the slow nodes, and the slow or dead links, in the current reports.
    fn update_findings(&mut self, now: Now) {
        let facts = &self.facts;
        let io = &mut self.io;
        let reports = io.reports(facts, now.time);
        let mut findings = slowness::find(&reports);
        findings.extend(dead_links(&reports, &facts.members));
        findings.extend(io.one_way_links(facts, now.time));
        io.health.note_findings(findings, now.time);
    }

    fn log_health_change(&mut self, now: Now) {
        let health = self.overview(now).health();
        if let Some(text) = self.io.health.changes.line_for(&health) {
            let is_alarm = matches!(health.state, HealthState::Degraded | HealthState::Failing);
            let line = if is_alarm { LogLine::warning } else { LogLine::info };
            self.io.log(line(LogTopic::Health, text).with("state", health.state.name()));
        }
    }
}
