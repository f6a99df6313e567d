//! Drives a node's measurements, exchanges the reports, and acts on them.
//!
//! | message | sent | says |
//! |---|---|---|
//! | `Probe` | at each *tick*, about eight times a second | the sender's clock |
//! | `Echo` | at once for a probe | that reading |
//! | `Vitals` | after each period of four ticks, and when a replica's state changes | the report |
//!
//! The messages begin at feature level 3. Below that level a node sees only who is silent.

use std::collections::BTreeMap;

use flotilla_raft::{SplitMix64, Time};
use flotilla_shard::{Gate, META, NodeId, ShardId};

use super::changes::Changes;
use super::handover::Handover;
use super::meters::{DiskMeter, LoopMeter, TcpState};
use super::progress::Progress;
use super::verdict::{Observations, Silence, dead_link, dead_links};
use super::vitals::{Reports, Vitals};
use super::{Cause, Finding, FindingKey, Health, HealthState, slowness};
use crate::clients::documents::Freshness;
use crate::context::Context;
use crate::event::{ConnId, Now};
use crate::log_line::{LogLine, LogTopic};
use crate::node::Node;
use crate::status::report::Overview;
use crate::transport::codec::Control;

/// The mean time between ticks, microseconds. The time is random, so that no rhythm of a CPU quota
/// hides from the ticks.
const TICK_MICROS: u64 = 125_000;
const TICKS_PER_PERIOD: u64 = 4;
/// A report counts for this long, microseconds.
const REPORT_AGE_MAX: u64 = 5_000_000;
/// A finding of slowness stays this long after it was last made, so that it does not flicker.
const SLOWNESS_STAYS_MICROS: u64 = 2_000_000;
/// A link counts as dead after this long, by when all nodes have noticed a node that is gone.
const DEAD_LINK_MICROS: u64 = 1_500_000;
/// A node that has served no key for this many election timeouts is not ready.
const UNREADY_TIMEOUTS: u64 = 3;
/// A node that has heard no majority for this many election timeouts sends its clients away.
const CUT_OFF_TIMEOUTS: u64 = 10;

/// The state of a node's own measurements, and what it has concluded from all reports.
#[derive(Debug)]
pub(crate) struct Monitor {
    pub(crate) tick_at: Time,
    /// The planned time from the last tick to the next.
    pause_micros: u64,
    ticks: u64,
    random: SplitMix64,
    pub(super) event_loop: LoopMeter,
    pub(crate) disk: DiskMeter,
    progress: Progress,
    /// This node's last report.
    own: Vitals,
    /// The recent findings from the reports, with the first and the last time of each.
    seen: BTreeMap<FindingKey, (Time, Time, Finding)>,
    /// The findings among them that count.
    pub(super) lasting: Vec<Finding>,
    pub(super) handover: Handover,
    changes: Changes,
    /// The time for which the node has run without serving a key, and without hearing a majority,
    /// microseconds; `None` until it has done so once.
    unserved_micros: Option<u64>,
    lonely_micros: Option<u64>,
    /// The limit of clients, while the node has reached it.
    reached_clients_max: Option<usize>,
}

impl Monitor {
    pub(crate) fn new(seed: u64, now: Time) -> Self {
        Self {
            tick_at: now + TICK_MICROS,
            pause_micros: TICK_MICROS,
            ticks: 0,
            random: SplitMix64::new(!seed),
            event_loop: LoopMeter::default(),
            disk: DiskMeter::default(),
            progress: Progress::default(),
            own: Vitals::default(),
            seen: BTreeMap::new(),
            lasting: Vec::new(),
            handover: Handover::default(),
            changes: Changes::default(),
            unserved_micros: None,
            lonely_micros: None,
            reached_clients_max: None,
        }
    }

    /// Takes the findings of a period. Slowness counts at once and stays; a dead link must last.
    fn note_findings(&mut self, findings: Vec<Finding>, now: Time) {
        for finding in findings {
            let first = self.seen.get(&finding.key()).map_or(now, |(first, ..)| *first);
            self.seen.insert(finding.key(), (first, now, finding));
        }
        self.seen.retain(|_, (_, last, it)| {
            now.since(*last) <= if it.cause == Cause::CutOff { 0 } else { SLOWNESS_STAYS_MICROS }
        });
        let lasting = self.seen.values().filter(|(first, _, it)| {
            it.cause != Cause::CutOff || now.since(*first) >= DEAD_LINK_MICROS
        });
        self.lasting = lasting.map(|(.., finding)| finding.clone()).collect();
    }
}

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
            monitor.progress.end_period(&self.shards, now.time);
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

    /// Renews this node's report, and sends it if it is due or has news for the verdict.
    fn send_report(&mut self, is_due: bool, now: Now) {
        let new = Overview::of(self, now).vitals();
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
        let serves = Overview::of(self, now).serves_a_key();
        let Self { cx, clients, .. } = self;
        cx.health.unserved_micros = count(cx.health.unserved_micros, serves);
        cx.health.lonely_micros = count(cx.health.lonely_micros, cx.hears_a_majority(now.time));
        let is_cut_off = cx.health.lonely_micros >= Some(cx.timeouts(CUT_OFF_TIMEOUTS))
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
        let health = Overview::of(self, now).health();
        if let Some(text) = self.cx.health.changes.line_for(&health) {
            let is_alarm = matches!(health.state, HealthState::Degraded | HealthState::Failing);
            let line = if is_alarm { LogLine::warning } else { LogLine::info };
            self.cx.log(line(LogTopic::Health, text).with("state", health.state.name()));
        }
    }
}

impl Overview<'_> {
    /// Returns this node's verdict.
    pub(crate) fn health(&self) -> Health {
        let (cx, now) = (self.cx, self.now.time);
        let unheard = cx.peers.map.iter().filter(|(node, _)| !cx.hears(**node, now));
        let silent = unheard.map(|(node, peer)| {
            let since = peer.heard_at.max(cx.started.time);
            let cause = peer.meter.cause_of_silence(since + cx.silence_max(), now);
            (*node, Silence { cause, micros: now.since(since) })
        });
        let leaders = cx.all_shards().filter_map(|it| Some((it, self.leader_in_reach(it)?)));
        Observations {
            me: cx.me,
            members: &cx.members,
            reports: cx.reports(now),
            silent: silent.collect(),
            leaders: leaders.collect(),
            lasting: &cx.health.lasting,
        }
        .verdict()
    }

    /// The leader of a shard, if this node hears it.
    pub(crate) fn leader_in_reach(&self, shard: ShardId) -> Option<NodeId> {
        let (_, leader) = self.shards.target_of(self.cx, shard)?;
        self.cx.hears(leader, self.now.time).then_some(leader)
    }

    /// The reason from the measurements why this node should get no clients, if there is one. An
    /// election is none: all nodes would be unready at once.
    pub(crate) fn unfit_for_clients(&self) -> Option<&'static str> {
        let monitor = &self.cx.health;
        let patience = self.cx.timeouts(UNREADY_TIMEOUTS);
        if monitor.own.hung_sync.is_some() {
            Some("this node's disk hangs")
        } else if self.serves_a_key() {
            None
        } else if self.cx.is_isolated() {
            Some("this node reaches no other node")
        } else {
            let is_lasting = monitor.unserved_micros.is_none_or(|micros| micros >= patience);
            is_lasting.then_some("this node can serve no key")
        }
    }

    fn serves_a_key(&self) -> bool {
        self.clients.documents().freshness() != Freshness::CutOff
            && self.cx.data_shards.iter().any(|shard| self.leader_in_reach(*shard).is_some())
    }

    fn vitals(&self) -> Vitals {
        let (cx, shards, now) = (self.cx, self.shards, self.now.time);
        let heard = cx.peers.map.iter().filter(|(node, _)| cx.hears(**node, now));
        let mut vitals = Vitals {
            wait: cx.health.event_loop.wait(),
            pause: cx.health.event_loop.pause(),
            sync: cx.health.disk.sync(),
            // A write to a full disk waits for room.
            hung_sync: cx.health.disk.hung_sync(now).filter(|_| !shards.is_disk_full),
            used_memory: shards.growth.memory.map_or(0, |memory| memory.used_bytes),
            max_memory: shards.growth.memory.map_or(0, |memory| memory.max_bytes),
            heavy_shard: cx.heavy_shard.clone(),
            shortages: shards.shortages(cx, shards.growth.own),
            is_resting: cx.health.handover.is_resting(now),
            links: heard.map(|(node, peer)| (*node, peer.meter.vitals())).collect(),
            is_scanned: Gate::ScanReports.is_open(cx.level) && cx.led_slots.is_scanned(now),
            ..Vitals::default()
        };
        if let Some(max) = cx.health.reached_clients_max {
            vitals.shortages.push(format!(
                "the limit of {max} clients is reached, and new ones are refused; close idle \
                 clients, or raise `ulimit -n` and any `maxclients`"
            ));
        }
        if shards.replicas.get(flotilla_shard::META).is_some_and(|meta| meta.lead.is_some()) {
            let readers = crate::ReaderStatus::all(shards, cx.last_now.wall_ms);
            vitals.stopped_readers.extend(readers.iter().filter_map(crate::ReaderStatus::trouble));
        }
        cx.health.progress.describe(*self, &mut vitals);
        vitals
    }
}

impl Context {
    /// The links to peers that speak but send no reports, since they don't hear this node. Such a
    /// finding begins early enough to count before the last report ends.
    fn one_way_links(&self, now: Time) -> Vec<Finding> {
        let dead = self.peers.map.iter().filter_map(|(node, peer)| {
            let is_late =
                peer.vitals.as_ref().is_none_or(|it| now.since(it.0) > REPORT_AGE_MAX / 2);
            let is_deaf = is_late && self.hears(*node, now) && self.has(Gate::HealthReports);
            is_deaf.then(|| dead_link(self.me, *node))
        });
        dead.collect()
    }

    /// Handles the echo of this node's probe.
    pub(crate) fn on_echo(&mut self, node: NodeId, sent_at: u64, now: Time) {
        if let Some(peer) = self.peers.map.get_mut(&node) {
            peer.meter.on_echo(Time(sent_at), now);
        }
    }

    /// Handles a peer's report.
    pub(crate) fn on_vitals(&mut self, node: NodeId, vitals: Box<Vitals>, now: Time) {
        if vitals.is_scanned {
            self.led_slots.on_any_scan(now);
        }
        if let Some(peer) = self.peers.map.get_mut(&node) {
            peer.vitals = Some((now, vitals));
        }
    }

    /// Handles TCP's word on a link or a dial.
    pub(crate) fn on_tcp(&mut self, conn: ConnId, state: TcpState, now: Time) {
        let node = self.links.get(conn).and_then(|link| link.node.or(link.expected));
        if let Some(peer) = node.and_then(|node| self.peers.map.get_mut(&node)) {
            peer.meter.on_tcp(state, peer.link == Some(conn), now);
        }
    }

    /// Whether a node is this one, or has a link on which it has spoken lately. Below feature level
    /// 2, two followers have nothing to say to each other.
    pub(crate) fn hears(&self, node: NodeId, now: Time) -> bool {
        self.peers.map.get(&node).map_or(node == self.me, |peer| {
            let speaks = !Gate::DocumentLeases.is_open(self.level)
                || now.since(peer.heard_at) < self.silence_max();
            peer.link.is_some() && speaks
        })
    }

    /// Whether a recent report says that its sender hears a node.
    pub(crate) fn is_heard_by_any(&self, node: NodeId) -> bool {
        self.reports(self.last_now.time).values().any(|it| it.links.contains_key(&node))
    }

    /// Whether this node hears a majority of the voters of any shard.
    pub(crate) fn hears_a_majority(&self, now: Time) -> bool {
        self.members.placements().any(|(_, it)| {
            2 * it.voters.iter().filter(|node| self.hears(**node, now)).count() > it.voters.len()
        })
    }

    /// Whether no report speaks against a follower of a shard that this node leads.
    pub(crate) fn keeps_up(&self, shard: ShardId, node: NodeId) -> bool {
        let is_fit = |it: &Vitals| it.hung_sync.is_none() && !it.unfit.contains_key(&shard);
        let lead = self.health.own.leads.get(&shard);
        self.report_of(node).is_none_or(is_fit) && lead.is_none_or(|it| !it.behind.contains(&node))
    }

    /// The time for which a shard's leader may defer entries to a follower. Deferral saves the
    /// processors of a shared machine, but makes each commit depend on the other follower. So the
    /// voters must be well, and in one place. A change of documents waits for all nodes, so meta
    /// defers nothing.
    pub(crate) fn reserve_micros(&self, shard: ShardId) -> u64 {
        let names_machine = !self.options.site.machine.is_empty();
        let place = |node| {
            let host = self.address_of(node).rsplit_once(':').filter(|_| names_machine);
            (host.map(|(host, _)| host), self.members.member(node).map(|it| &it.site.zone))
        };
        let may_wait = |&node: &NodeId| place(node) == place(self.me) && !self.is_sick(node);
        let defers = shard != META && self.members.voters_of(shard).iter().all(may_wait);
        if defers { self.options.reserve_micros.min(self.options.heartbeat_ms * 1_000) } else { 0 }
    }

    /// Whether a lasting finding concerns a node.
    pub(crate) fn is_sick(&self, node: NodeId) -> bool {
        self.health.lasting.iter().any(|it| it.concerns(node))
    }

    /// A peer's last report.
    pub(super) fn report_of(&self, node: NodeId) -> Option<&Vitals> {
        Some(&self.peers.map.get(&node)?.vitals.as_ref()?.1)
    }

    /// The recent reports of this node and the peers that it hears.
    pub(super) fn reports(&self, now: Time) -> Reports<'_> {
        let of_peers = self.peers.map.iter().filter_map(|(node, peer)| {
            let (at, vitals) = peer.vitals.as_ref()?;
            (self.hears(*node, now) && now.since(*at) < REPORT_AGE_MAX)
                .then_some((*node, &**vitals))
        });
        of_peers.chain([(self.me, &self.health.own)]).collect()
    }

    /// The longest silence of a running peer: five requests for a lease (P19), a second by default.
    fn silence_max(&self) -> u64 {
        5 * (self.timeouts(1) / 2).max(self.options.lease_tick_ms.unwrap_or(0) * 1_000)
    }

    /// The length of so many election timeouts, microseconds.
    fn timeouts(&self, count: u64) -> u64 {
        count * self.options.election_timeout_ms * 1_000
    }

    /// Sends a message to the peers. A silent peer gets none, since they would only pile up.
    fn broadcast(&mut self, message: &Control) {
        for node in self.linked_nodes() {
            if Gate::HealthReports.is_open(self.level) && self.hears(node, self.last_now.time) {
                self.queue_control(node, message);
            }
        }
    }
}
