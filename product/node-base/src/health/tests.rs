use std::collections::BTreeMap;
use std::ops::Range;

use flotilla_raft::{SplitMix64, Time};
use flotilla_shard::{FoundingRecord, Layout, Membership, ShardId, StorageId};

use super::assessment::{Observations, Silence, dead_links};
use super::changes::Changes;
use super::handover::Handover;
use super::meters::{LinkMeter, LoopMeter, TcpState};
use super::monitor::Monitor;
use super::slowness::{Voters, find};
use super::vitals::{LeadVitals, LinkVitals, Reports, Vitals};
use super::*;

const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const SECOND: u64 = 1_000_000;

/// The reports of three nodes, of which the first leads and observes.
struct Three([Vitals; 3]);

impl Three {
    fn apart(micros: u64) -> Self {
        let link = LinkVitals {
            baseline_micros: micros,
            min_micros: micros,
            mean_micros: micros,
            ..Default::default()
        };
        Self(NODES.map(|me| {
            let links = NODES.into_iter().filter(|it| *it != me).map(|it| (it, link)).collect();
            Vitals { sync_micros: 1_000, links, ..Vitals::default() }
        }))
    }

    /// Changes both ends of the links between these pairs of positions.
    fn with_links(mut self, pairs: &[(usize, usize)], change: impl Fn(&mut LinkVitals)) -> Self {
        for (from, to) in pairs.iter().flat_map(|&(one, other)| [(one, other), (other, one)]) {
            change(self.0[from].links.get_mut(&NODES[to]).expect("the link is up"));
        }
        self
    }

    fn delayed(self, pairs: &[(usize, usize)], micros: u64) -> Self {
        self.with_links(pairs, |link| (link.min_micros, link.mean_micros) = (micros, micros))
    }

    fn with(mut self, positions: &[usize], change: impl Fn(&mut Vitals)) -> Self {
        for at in positions {
            change(&mut self.0[*at]);
        }
        self
    }

    /// The first node's assessment, and the nodes that would lead better.
    fn judge(&self, cause_of_silence: Cause) -> (Health, Vec<u32>) {
        self.judge_with([cause_of_silence; 2])
    }

    fn judge_with(&self, causes_of_silence: [Cause; 2]) -> (Health, Vec<u32>) {
        let addresses = ["a:1", "b:1", "c:1"].map(String::from);
        let layout = Layout::local(&addresses, 1, 3).expect("the layout is valid");
        let disks = [1, 2, 3].map(|byte| StorageId([byte; 16])).into();
        let members = Membership::founded(&FoundingRecord::build(layout, disks));
        let hears = |node: &NodeId| *node == NODES[0] || self.0[0].links.contains_key(node);
        let reports: Reports<'_> =
            NODES.into_iter().zip(&self.0).filter(|it| hears(&it.0)).collect();
        let lasting = &[find(&reports), dead_links(&reports, &members)].concat();
        let voters = Voters { nodes: &NODES, reports: &reports, findings: lasting };
        let better =
            [2, 3].into_iter().filter(|it| voters.is_better(NodeId(*it), NODES[0])).collect();
        let silences = causes_of_silence.map(|cause| Silence { cause, micros: SECOND });
        let silent = NODES.into_iter().filter(|it| !hears(it)).zip(silences).collect();
        let leaders = BTreeMap::from([0, 1].map(|shard| (ShardId(shard), NODES[0])));
        let seen = Observations {
            me: NODES[0],
            members: &members,
            reports,
            silent,
            leaders,
            lasting,
            credentials: Vec::new(),
        };
        (seen.assess(), better)
    }

    #[track_caller]
    fn expect(&self, summary: &str, better: &[u32]) {
        let (health, found) = self.judge(Cause::CutOff);
        assert_eq!((health.summary().as_str(), &found[..]), (summary, better));
    }
}

const OF_FIRST: &[(usize, usize)] = &[(0, 1), (0, 2)];

fn near() -> Three {
    Three::apart(1_000)
}

#[test]
fn slow_links_are_blamed_on_their_common_node() {
    let first = "degraded: node 1 has a slow link";
    near().delayed(OF_FIRST, 81_000).expect(first, &[2, 3]);
    Three::apart(80_000).delayed(OF_FIRST, 160_000).expect(first, &[2, 3]);
    near().with_links(OF_FIRST, |it| it.loss_permille = 30).expect(first, &[2, 3]);
    near().delayed(&[(2, 0), (2, 1)], 81_000).expect("degraded: node 3 has a slow link", &[]);
    near().delayed(&[(0, 1)], 81_000).expect("degraded: node 1 has a slow link to node 2", &[3]);
}

#[test]
fn slow_node_does_not_make_the_other_ends_of_its_links_sick() {
    let three = near().delayed(&[(2, 0), (2, 1)], 81_000);
    let mut monitor = Monitor::new(1, Time(0));
    monitor.note_findings(find(&NODES.into_iter().zip(&three.0).collect()), Time(0));
    assert_eq!(NODES.map(|node| monitor.findings_about(node).count()), [0, 0, 1]);
}

#[test]
fn distance_and_load_raise_no_alarm() {
    Three::apart(80_000).expect("well", &[]);
    let late = || near().delayed(OF_FIRST, 30_000);
    late().with(&[0], |it| (it.wait_micros, it.sync_micros) = (10_000, 30_000)).expect("well", &[]);
    late().with_links(OF_FIRST, |it| it.is_busy = true).expect("well", &[]);
    late().with_links(OF_FIRST, |it| it.baseline_micros = 30_000).expect("well", &[2, 3]);
}

#[test]
fn leader_stays_where_all_are_slow_alike() {
    let starved = |it: &mut Vitals| {
        (it.wait_micros, it.pause_micros) = (it.wait_micros + 20_000, it.pause_micros + 20_000);
    };
    near().with(&[0], starved).expect("degraded: node 1 is starved of CPU", &[2, 3]);
    assert_eq!(near().with(&[0, 0, 1, 2], starved).judge(Cause::Hung).1, [0; 0]);
    assert_eq!(near().with(&[0, 0, 0, 0, 0, 1, 2], starved).judge(Cause::Hung).1, [2, 3]);
    let both = "degraded: node 1 has a slow disk; node 2 has a slow disk";
    near().with(&[0, 1], |it| it.sync_micros = 300_000).expect(both, &[3]);
    near().with(&[0, 1, 2], |it| it.sync_micros = 20_000).expect("well", &[]);
}

#[test]
fn dead_link_moves_leadership_to_the_node_between() {
    let mut three = near();
    three.0[0].links.remove(&NODES[1]);
    three.expect("degraded: node 1 is cut off from node 2", &[3]);
}

#[test]
fn cut_off_node_knows_less_than_one_beside_hung_nodes() {
    let alone = near().with(&[0], |it| it.links.clear());
    alone.expect("failing: node 1 is cut off; node 2 is out of reach; node 3 is out of reach", &[]);
    assert_eq!(alone.judge(Cause::CutOff).0.tolerance, None);
    assert_eq!(alone.judge_with([Cause::CutOff, Cause::Unknown]).0.tolerance, None);
    let tolerance = alone.judge(Cause::Hung).0.tolerance.expect("the node sees the machines");
    assert_eq!(tolerance.lines, ["no majority for shards meta, 1"]);
}

#[test]
fn replica_that_is_behind_leaves_no_spare() {
    let lead = || (ShardId(1), LeadVitals { behind: vec![NODES[2]], ..LeadVitals::default() });
    let (health, _) = near().with(&[0], |it| it.leads = [lead()].into()).judge(Cause::Hung);
    assert_eq!(health.summary(), "degraded: node 3 is behind");
    let lines = health.tolerance.expect("all have reported").lines;
    assert_eq!(lines, ["at risk: shard 1 would stop without node 1 or 2"]);
}

#[test]
fn hung_disk_leaves_no_spare() {
    let (health, _) =
        near().with(&[2], |it| it.hung_sync_micros = Some(4 * SECOND)).judge(Cause::Hung);
    assert_eq!(health.tolerance.expect("all have reported").nodes, 0);
}

#[test]
fn measurements_ignore_an_outlier_and_follow_a_lasting_change() {
    let (mut meter, mut now) = (LinkMeter::default(), Time(0));
    let means = [1, 1, 1, 900, 1, 1, 1, 1, 1, 1, 1, 1, 80, 80, 80].map(|round_trip| {
        now = now + SECOND;
        meter.on_echo(now, now + round_trip);
        meter.end_period();
        meter.vitals().mean_micros
    });
    assert_eq!(means, [0, 0, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 80]);
}

/// For each period, whether a link is called slow. `one_way` gives the period's range of delays in
/// milliseconds.
fn alarms(periods: u64, one_way: impl Fn(u64) -> Range<u64>) -> Vec<bool> {
    let mut random = SplitMix64::new(1);
    let mut meters = [LinkMeter::default(), LinkMeter::default()];
    let mut now = Time(0);
    let mut three = near();
    let mut alarms = Vec::new();
    for Range { start, end } in (0..periods).map(one_way) {
        let mut delay = || start * 1_000 + random.below((end - start) * 1_000);
        for (at, meter) in meters.iter_mut().enumerate() {
            for _ in 0..4 {
                now = now + SECOND;
                meter.on_echo(now, now + delay() + delay());
            }
            meter.end_period();
            three.0[at].links.insert(NODES[1 - at], meter.vitals());
        }
        alarms.push(!find(&NODES.into_iter().zip(&three.0).collect()).is_empty());
    }
    alarms
}

#[test]
fn steady_jitter_raises_no_alarm() {
    for one_way in [0..6, 0..20, 5..15, 30..50, 0..100] {
        assert!(!alarms(1_200, |_| one_way.clone()).contains(&true), "{one_way:?}");
    }
    let late_jitter = alarms(300, |period| if period < 100 { 0..1 } else { 0..20 });
    assert!(!late_jitter[164..].contains(&true), "new jitter is usual after half a minute");
}

#[test]
fn longer_delay_is_named_despite_jitter_and_never_becomes_usual() {
    for (before, after) in [(0..20, 40..60), (0..100, 40..41), (0..1, 4..5)] {
        let alarms = alarms(400, |period| if period < 100 { &before } else { &after }.clone());
        assert!(!alarms[104..].contains(&false), "{before:?}, then {after:?}");
    }
}

/// Regression: retransmissions passed for jitter on the node's loaded link, which so seemed well.
#[test]
fn lossy_node_is_blamed_although_retransmissions_delay_most_probes() {
    for lost in [13, 20, 49] {
        let mut meter = LinkMeter::default();
        let mut now = Time(0);
        for _ in 0..20 {
            for round_trip_micros in [1_000, 190_000, 60_000, 130_000] {
                now = now + SECOND;
                meter.on_echo(now, now + round_trip_micros);
            }
            meter.on_tcp(TcpState::Answers { sent: 1_000, lost }, true, now);
            meter.end_period();
        }
        near()
            .with_links(&[(0, 2)], |it| *it = meter.vitals())
            .with_links(&[(1, 2)], |it| it.loss_permille = lost.into())
            .expect("degraded: node 3 has a slow link", &[]);
    }
}

#[test]
fn jitter_from_a_busy_event_loop_is_no_distance() {
    let uneven =
        near().with_links(OF_FIRST, |it| (it.baseline_micros, it.mean_micros) = (9_000, 9_000));
    uneven.with(&[0], |it| it.wait_micros = 7_000).expect("well", &[]);
}

#[test]
fn own_work_is_no_pause() {
    for (work, pause) in [(0, 50_000), (25_000, 0)] {
        let mut meter = LoopMeter::default();
        for period in 1..=3 {
            meter.note_cpu(period * work, true);
            meter.on_timer(51_000);
            meter.end_period(Time(period * SECOND));
        }
        assert_eq!((meter.wait_micros(), meter.pause_micros()), (50_000, pause));
    }
}

#[test]
fn cooldown_counts_from_recovery_and_grows() {
    let (mut handover, mut now) = (Handover::default(), Time(0));
    let mut cooldown = |was_busy, slow_seconds| {
        handover.begin_cooldown(was_busy, now);
        let seconds = (1..10_000).find(|second| {
            now = now + SECOND;
            handover.end_period(*second <= slow_seconds, false, now);
            !handover.is_in_cooldown(now)
        });
        seconds.expect("a cooldown ends") - slow_seconds
    };
    assert_eq!(cooldown(true, 100), 30);
    assert_eq!(cooldown(true, 3), 600, "the load had made the node slow");
    assert_eq!([cooldown(false, 3), cooldown(false, 3)], [2_400, 3_600]);
}

#[test]
fn log_skips_a_transient_assessment() {
    let (well, _) = near().judge(Cause::Hung);
    let electing = Health { state: HealthState::Failing, ..well.clone() };
    let mut changes = Changes::default();
    let mut lines = |health, periods| (0..periods).filter_map(|_| changes.line_for(health)).count();
    let counts = [lines(&well, 30), lines(&electing, 2), lines(&well, 30), lines(&electing, 30)];
    assert_eq!(counts, [1, 0, 0, 1]);
}

#[test]
fn report_keeps_its_released_field_names() {
    let json = concat!(
        r#"{"wait":1,"pause":2,"sync":3,"hung_sync":4,"used_memory":5,"max_memory":6,"#,
        r#""shortages":[],"is_resting":true,"#,
        r#""links":{"2":{"baseline":1,"min":2,"mean":3,"max":4,"loss":5,"is_busy":true}},"#,
        r#""unfit":{"1":"Lost"},"reads":{"1":7},"#,
        r#""leads":{"1":{"keys":1,"bytes":2,"writes":3,"lag":{"2":4},"behind":[2]}}}"#,
    );
    let report: Vitals = serde_json::from_str(json).expect("the report is valid");
    assert_eq!(serde_json::to_string(&report).expect("a report can be encoded"), json);
}
