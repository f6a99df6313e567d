//! Whole clusters of leases, under pauses, broken links and restarts.

use std::collections::VecDeque;

use flotilla_raft::SplitMix64;

use super::*;

const TICK: u64 = 200_000;
const STEP: u64 = 20_000;

/// Nodes that all vote in meta. A change is applied by the nodes that are not lagging.
struct Cluster {
    ids: Vec<NodeId>,
    nodes: Vec<MetadataLease>,
    /// The voters of the only data shard.
    data_shard: Vec<NodeId>,
    /// The messages on their way to each node.
    inboxes: Vec<VecDeque<(usize, MetadataLeaseMessage)>>,
    paused: Vec<bool>,
    lagging: Vec<bool>,
    /// The pairs of nodes that lose their messages.
    broken: Vec<(usize, usize)>,
    committed: u64,
    /// The newest version that any node has acknowledged.
    acknowledged: u64,
    now: Time,
}

impl Cluster {
    fn new(count: usize) -> Self {
        let (ids, now): (Vec<_>, _) = ((1..=count as u32).map(NodeId).collect(), Time(1));
        let mut cluster = Self {
            nodes: ids.iter().map(|_| MetadataLease::new(TICK, now)).collect(),
            data_shard: ids.clone(),
            ids,
            inboxes: vec![VecDeque::new(); count],
            paused: vec![false; count],
            lagging: vec![false; count],
            broken: Vec::new(),
            committed: 0,
            acknowledged: 0,
            now,
        };
        cluster.run(10 * TICK);
        cluster
    }

    fn send(&mut self, from: usize, to: usize, message: MetadataLeaseMessage) {
        if from != to && !self.broken.contains(&(from.min(to), from.max(to))) {
            self.inboxes[to].push_back((from, message));
        }
    }

    /// Runs one turn of a node, and checks the guarantee at that node.
    fn turn(&mut self, at: usize) {
        let (now, me) = (self.now, self.ids[at]);
        while let Some((from, message)) = self.inboxes[at].pop_front() {
            if let Some(answer) = self.nodes[at].on_message(self.ids[from], message, now) {
                self.send(at, from, answer);
            }
        }
        let node = &mut self.nodes[at];
        let mut asks = now >= node.next_tick_at();
        if asks {
            node.tick(now, |_| true);
        }
        if !self.lagging[at] && (node.version() < self.committed || !node.is_loaded()) {
            node.on_applied(self.committed);
            asks = true;
            if !node.is_loaded() {
                node.on_loaded();
            }
        }
        let [meta, data] = [&self.ids, &self.data_shard].map(|nodes| Voters::stable(nodes));
        node.renew(me, meta, [data].into_iter(), now);
        let has_settled = node.settle(self.ids.iter().copied().filter(|id| *id != me), now);
        self.acknowledged = self.acknowledged.max(node.acknowledged(me, [meta, data].into_iter()));
        assert!(!node.is_valid(now) || node.version() >= self.acknowledged, "node {me} is stale");
        if asks || has_settled {
            let message = node.message(asks.then_some(now));
            (0..self.ids.len()).for_each(|to| self.send(at, to, message));
        }
    }

    fn run(&mut self, micros: u64) {
        for _ in 0..micros / STEP {
            self.now = self.now + STEP;
            for at in 0..self.ids.len() {
                if !self.paused[at] {
                    self.turn(at);
                }
            }
        }
    }

    /// Commits a change, and returns the time until it is acknowledged.
    fn change(&mut self) -> u64 {
        let began = self.now;
        self.committed += 1;
        while self.acknowledged < self.committed {
            assert!(self.now.since(began) < 20 * TICK, "the change is never acknowledged");
            self.run(STEP);
        }
        self.now.since(began)
    }

    fn serves(&self, at: usize) -> bool {
        self.nodes[at].is_valid(self.now)
    }
}

#[test]
fn a_dead_node_delays_only_the_first_change() {
    let mut cluster = Cluster::new(3);
    assert!(cluster.change() <= 3 * STEP);
    cluster.paused[2] = true;
    assert!((6 * TICK..=9 * TICK).contains(&cluster.change()));
    assert!(cluster.change() <= 3 * STEP);
    assert!(cluster.serves(0) && cluster.serves(1) && !cluster.serves(2));
    cluster.paused[2] = false;
    cluster.run(3 * STEP);
    assert!(cluster.serves(2));
}

#[test]
fn a_change_waits_for_the_grant_of_a_node_that_has_left() {
    let (mut lease, mut now) = (MetadataLease::new(TICK, Time(0)), Time(100 * TICK));
    lease.on_loaded();
    let asks = MetadataLease::new(TICK, now).message(Some(now));
    assert!(lease.on_message(NodeId(2), asks, now).is_some_and(|it| it.grants.is_some()));
    lease.on_applied(1);
    for tick in 1..=GRANT_TICKS {
        now = now + TICK;
        lease.tick(now, |_| false);
        assert_eq!(lease.settle(std::iter::empty(), now), tick == GRANT_TICKS);
    }
}

#[test]
fn a_lease_counts_from_its_request_however_late_the_grant_is() {
    let (voters, asked_at) = ([1, 2, 3].map(NodeId), Time(100 * TICK));
    let [mut holder, mut grantor] = [(); 2].map(|()| MetadataLease::new(TICK, Time(0)));
    holder.on_loaded();
    grantor.on_loaded();
    let grant = grantor.on_message(voters[0], holder.message(Some(asked_at)), asked_at);
    let now = asked_at + 4 * TICK;
    holder.on_message(voters[1], grant.expect("the holder is up to date"), now);
    holder.renew(voters[0], Voters::stable(&voters), std::iter::empty(), now);
    assert_eq!(holder.valid_until(), asked_at + LEASE_TICKS * TICK);
}

#[test]
fn a_change_waits_until_a_majority_has_settled_it() {
    let (voters, now) = ([1, 2, 3].map(NodeId), Time(100 * TICK));
    let mut lease = MetadataLease::new(TICK, Time(0));
    lease.on_applied(1);
    assert!(lease.settle(std::iter::empty(), now));
    for settled in [0, 1] {
        let report = MetadataLeaseMessage { version: 1, settled, asks_at: None, grants: None };
        lease.on_message(voters[1], report, now);
        assert_eq!(lease.acknowledged(voters[0], [Voters::stable(&voters)].into_iter()), settled);
    }
}

#[test]
fn a_node_that_stops_applying_loses_its_lease_only_at_a_change() {
    let mut cluster = Cluster::new(3);
    (cluster.lagging[2], cluster.broken) = (true, vec![(0, 2)]);
    cluster.run(20 * TICK);
    assert!(cluster.serves(2));
    assert!(cluster.change() <= 11 * TICK);
    cluster.run(u64::from(CUT_OFF_TICKS) * TICK);
    assert!(!cluster.serves(2) && cluster.nodes[2].is_cut_off() && cluster.nodes[2].is_behind());
}

#[test]
fn the_majority_of_a_data_shard_serves_without_the_majority_of_meta() {
    let mut cluster = Cluster::new(5);
    cluster.data_shard.truncate(3);
    cluster.paused[2..].fill(true);
    for _ in 0..200 {
        cluster.run(STEP);
        assert!(cluster.serves(0) && cluster.serves(1));
    }
    cluster.paused[1] = true;
    cluster.run(7 * TICK);
    assert!(!cluster.serves(0));
}

#[test]
fn change_waits_for_a_data_shard_that_is_cut_off() {
    let mut cluster = Cluster::new(5);
    cluster.data_shard.truncate(3);
    cluster.broken = [0, 1].into_iter().flat_map(|a| [2, 3, 4].map(|b| (a, b))).collect();
    cluster.lagging[..2].fill(true);
    cluster.committed += 1;
    cluster.run(50 * TICK);
    assert!(cluster.serves(0) && cluster.acknowledged == 0);
    cluster.broken.clear();
    cluster.lagging.fill(false);
    cluster.change();
}

#[test]
fn lease_and_acknowledgement_need_the_present_and_the_future_voters() {
    let nodes = [1, 2, 3, 4].map(NodeId);
    let moving = Voters { present: &nodes[..3], future: &nodes[1..] };
    for (ids, suffice) in [([1, 2], false), ([3, 4], false), ([2, 3], true)] {
        let has_answered = |node: &NodeId| ids.contains(&node.0);
        assert_eq!(moving.of_majority(has_answered), suffice, "{ids:?}");
        assert_eq!(moving.of_half(has_answered), suffice, "{ids:?}");
    }
    // One of two voters denies every lease to the other.
    let pair = Voters::stable(&nodes[..2]);
    assert!(pair.of_half(|node| node.0 == 1) && !pair.of_majority(|node| node.0 == 1));
}

#[test]
fn the_only_voter_of_a_data_shard_asks_its_peers_after_a_pause() {
    let mut cluster = Cluster::new(3);
    cluster.data_shard.truncate(1);
    (cluster.paused[0], cluster.broken) = (true, vec![(0, 1), (0, 2)]);
    cluster.committed += 1;
    cluster.run(20 * TICK);
    (cluster.paused[0], cluster.lagging[0], cluster.broken) = (false, true, Vec::new());
    cluster.run(20 * TICK);
    assert!(!cluster.serves(0));
}

#[test]
fn no_node_with_a_lease_lacks_an_acknowledged_change() {
    for seed in 0..60 {
        let (mut random, count) = (SplitMix64::new(seed), 3 + seed as usize % 3);
        let mut cluster = Cluster::new(count);
        cluster.data_shard.truncate(1 + random.below(count as u64) as usize);
        for _ in 0..150 {
            let [at, other] = [0; 2].map(|_| random.below(count as u64) as usize);
            match random.below(8) {
                0 => cluster.paused[at] ^= true,
                1 => cluster.lagging[at] ^= true,
                2 => cluster.broken.push((at.min(other), at.max(other))),
                3 => cluster.broken.retain(|(a, b)| *a != at && *b != at),
                4 => {
                    cluster.nodes[at] = MetadataLease::new(TICK, cluster.now);
                    cluster.inboxes[at].clear();
                }
                _ => cluster.committed += 1,
            }
            cluster.run(random.below(4 * TICK));
        }
        (cluster.paused, cluster.lagging) = (vec![false; count], vec![false; count]);
        cluster.broken.clear();
        cluster.change();
        cluster.run(2 * TICK);
        assert!((0..count).all(|at| cluster.serves(at)), "seed {seed}");
    }
}
