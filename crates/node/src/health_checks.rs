//! Drives a node's measurements, exchanges the reports, and acts on them.
//!
//! | message | sent | says |
//! |---|---|---|
//! | `Probe` | at each *tick*, about eight times a second | the sender's clock |
//! | `Echo` | at once for a probe | that reading |
//! | `Vitals` | after each period of four ticks, and when a replica's state changes | the report |
//!
//! The messages begin at feature level 3. Below that level a node sees only who is silent.

use crate::clients::documents::Freshness;
use crate::event::Now;
use crate::health::assessment::dead_links;
use crate::health::monitor::TICK_MICROS;
use crate::health::{HealthState, slowness};
use crate::log_line::{LogLine, LogTopic};
use crate::node::Node;
use crate::transport::codec::Control;

const TICKS_PER_PERIOD: u64 = 4;
/// A node that has heard no majority for this many election timeouts sends its clients away.
const CUT_OFF_TIMEOUTS: u64 = 10;

impl Node {
    /// Records the CPU time that the event loop's thread has used so far, microseconds. The driver
    /// calls this every few milliseconds, and before a late [`Event::Wake`](crate::Event::Wake).
    pub fn note_cpu_time(&mut self, now: Now, micros: u64) {
        self.cx.health.event_loop.note_cpu(micros, self.cx.health.tick_at <= now.time);
    }

    /// Records the number of accepted connections, and the number at which the driver refuses
    /// clients.
    pub fn note_connections(&mut self, open: usize, max: usize) {
        self.cx.health.reached_clients_max = (open >= max).then_some(max);
    }

    /// Whether the driver should now sync one block to the idle disk, outside the log, and then
    /// call [`Self::finish_disk_probe`].
    pub fn take_disk_probe(&mut self, now: Now) -> bool {
        self.cx.health.disk.begin_probe(now.time)
    }

    /// Records the end of that sync.
    pub fn finish_disk_probe(&mut self, now: Now) {
        self.cx.health.disk.end_probe(now.time);
    }

    /// Runs the tick, if it is due.
    pub(crate) fn watch_health(&mut self, now: Now) {
        let monitor = &mut self.cx.health;
        if now.time < monitor.tick_at {
            return;
        }
        monitor.event_loop.on_timer(now.time.since(monitor.tick_at));
        let pause = TICK_MICROS / 2 + monitor.random.below(TICK_MICROS);
        let passed = std::mem::replace(&mut monitor.pause_micros, pause);
        monitor.tick_at = now.time + pause;
        monitor.ticks += 1;
        let ends_period = monitor.ticks.is_multiple_of(TICKS_PER_PERIOD);
        if ends_period {
            monitor.event_loop.end_period(now.time);
            monitor.disk.end_period();
            self.shards.progress.end_period(&self.shards.replicas, now.time);
            self.cx.peers.map.values_mut().for_each(|peer| peer.meter.end_period());
        }
        if self.cx.map.is_none() {
            return;
        }
        self.cx.broadcast(&Control::Probe(now.time.0));
        self.shards.note_led_slots(&mut self.cx);
        self.send_report(ends_period, now);
        self.watch_own_service(passed, now);
        if ends_period {
            self.judge_period(now);
        }
    }

    /// Renews this node's report, and sends it if it is due or has news for the assessment.
    fn send_report(&mut self, is_due: bool, now: Now) {
        let new = self.overview(now).vitals();
        let old = &self.cx.health.own;
        let has_news = new.unfit != old.unfit
            || new.is_scanned != old.is_scanned
            || new.shortages.len() != old.shortages.len()
            || !new.links.keys().eq(old.links.keys())
            || !new.leads.values().map(|it| &it.behind).eq(old.leads.values().map(|it| &it.behind));
        if is_due || has_news {
            self.cx.broadcast(&Control::Vitals(Box::new(new.clone())));
        }
        self.cx.health.own = new;
    }

    /// Counts the time in which the node is of no use to its clients, and then sends them away.
    /// `passed` is the planned time since the last tick, so a stall of the node does not count.
    fn watch_own_service(&mut self, passed: u64, now: Now) {
        let count = |micros: Option<u64>, is_well: bool| {
            if is_well { Some(0) } else { micros.map(|it| it + passed) }
        };
        let serves = self.overview(now).serves_a_key();
        let Self { cx, clients, .. } = self;
        cx.health.unserved_micros = count(cx.health.unserved_micros, serves);
        cx.health.without_majority_micros =
            count(cx.health.without_majority_micros, cx.hears_a_majority(now.time));
        let is_cut_off = cx.health.without_majority_micros
            >= Some(cx.election_timeouts_micros(CUT_OFF_TIMEOUTS))
            && clients.documents().freshness() == Freshness::CutOff;
        if is_cut_off && !cx.is_cut_off {
            let text = "this node reaches no majority: closing its clients, so that they use \
                        another node";
            cx.log(LogLine::warning(LogTopic::Health, text));
            clients.send_away();
        }
        cx.is_cut_off = is_cut_off;
    }

    fn judge_period(&mut self, now: Now) {
        let Self { cx, shards, .. } = self;
        let reports = cx.reports(now.time);
        let links = [dead_links(&reports, &cx.members), cx.one_way_links(now.time)].concat();
        let findings = [slowness::find(&reports), links].concat();
        cx.health.note_findings(findings, now.time);
        shards.hand_over_if_slow(cx, now);
        shards.tune_replicas(cx, now);
        let health = self.overview(now).health();
        if let Some(text) = self.cx.health.changes.line_for(&health) {
            let is_alarm = matches!(health.state, HealthState::Degraded | HealthState::Failing);
            let line = if is_alarm { LogLine::warning } else { LogLine::info };
            self.cx.log(line(LogTopic::Health, text).with("state", health.state.name()));
        }
    }
}
