//! The world: holds the cluster, its clients and its faults, and routes events to them.
//!
//! Time jumps from one event to the next. Random numbers are drawn in the order of events, so a run
//! is a function of its configuration and its seed.

#[cfg(test)]
mod tests;

use crate::check::View;
use crate::clients::Clients;
use crate::clock::Micros;
use crate::cluster::Cluster;
use crate::config::{Config, Driver};
use crate::counters::Counters;
use crate::event::Event;
use crate::faults::Faults;
use crate::history::History;
use crate::network::Party;
use crate::trace::Listener;

/// A simulated cluster with its clients and faults.
#[derive(Debug)]
pub struct World {
    pub(crate) cluster: Cluster,
    pub(crate) clients: Clients,
    pub(crate) faults: Faults,
}

impl World {
    /// Creates a world whose machines are about to boot.
    pub fn new(seed: u64, config: Config, listener: Option<Listener>) -> Self {
        let mut cluster = Cluster::new(seed, config, listener);
        let clients = Clients::start(&mut cluster, seed);
        let faults = Faults::start(&mut cluster);
        Self { cluster, clients, faults }
    }

    /// Handles all events up to the time `until`. An error is the run's failure, and is final.
    pub fn run_until(&mut self, until: Micros) -> Result<(), String> {
        while let Some(event) = self.cluster.next_event(until) {
            if self.cluster.checkers.steadiness.is_due(self.cluster.now) {
                self.cluster.check_steadiness(&self.clients.basic.open_requests());
            }
            self.route(event);
        }
        self.cluster.advance_to(until)
    }

    pub(crate) fn run_for(&mut self, span: Micros) -> Result<(), String> {
        self.run_until(self.now() + span)
    }

    fn route(&mut self, event: Event) {
        let Self { cluster, clients, faults } = self;
        clients.basic.set_paused(faults.waits_for_transfer());
        match event {
            Event::Turn { at, boot } => {
                cluster.turn(at, boot, |cluster| faults.after_turn(cluster));
                let passage = crate::forcing::take_passage();
                cluster.count_back_pressure(at, passage);
                clients.sessions.join_move(cluster, passage);
                faults.fire_if_triggered(cluster, clients, at);
                clients.basic.record_expired(cluster.take_expired(), cluster.now);
            }
            Event::Arrive { id, side } => clients.deliver(cluster, id, side),
            Event::Connected { party: Party::Node { at, boot, conn }, id, .. } => {
                cluster.node_connected((at, boot, conn), id);
            }
            Event::Connected { party, dials, id } => {
                clients.dial_answered(cluster, party, dials, id);
            }
            Event::Cluster(event) => cluster.handle(event),
            Event::Client(event) => clients.handle(cluster, event),
            Event::Fault(event) => faults.handle(cluster, clients, event),
        }
    }

    /// The simulated time.
    pub fn now(&self) -> Micros {
        self.cluster.now
    }

    /// A hash of the run so far; equal runs have equal digests.
    pub fn digest(&self) -> u64 {
        self.cluster.trace.digest()
    }

    /// The counters of the run so far.
    pub fn counters(&self) -> Counters {
        let mut counters = self.cluster.counters;
        counters.branches = crate::forcing::taken();
        for machine in &self.cluster.machines {
            counters.lost_sectors += machine.disk.counters().lost_sectors;
            counters.lost_names += machine.disk.counters().lost_names;
        }
        counters.skewed_runs = u64::from(self.cluster.config.skew_ms > 100);
        counters.drifting_runs = u64::from(self.cluster.config.drift_ppm > 100_000);
        let least = counters.early_commits.min(counters.overlapping_writes);
        let least = least.min(counters.leased_reads);
        let shortcuts = |counts: bool| u64::from(counts) * least;
        counters.shortcuts_with_drift = shortcuts(counters.drifting_runs > 0);
        counters.shortcuts_with_changes = shortcuts(self.cluster.checkers.have_voters_changed());
        match self.cluster.config.driver {
            Driver::Inline => counters.inline_runs = 1,
            Driver::Threaded => counters.threaded_runs = 1,
            Driver::Asynchronous => counters.asynchronous_runs = 1,
        }
        counters
    }

    /// The operations of the basic clients, with their outcomes.
    pub fn history(&self) -> &History {
        self.clients.basic.history()
    }

    pub(crate) fn view(&self) -> View<'_> {
        self.cluster.view()
    }
}
