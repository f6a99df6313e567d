mod growth;

use super::*;
use crate::{FoundingRecord, Layout, Placement, StorageId};

/// A cluster whose moves succeed when the test says so.
struct Cluster {
    members: Membership,
    survey: Survey,
    /// Replicas of data shards that were copied.
    copies: usize,
    leader_zone: Option<&'static str>,
    first_spare: Option<ShardId>,
}

impl Cluster {
    fn new(nodes: usize, shards: usize, replicas: usize) -> Self {
        let addresses: Vec<String> = (1..=nodes).map(|node| format!("host{node}:7000")).collect();
        let layout = Layout::local(&addresses, shards, replicas).expect("the numbers fit");
        let ids = (1..=nodes).map(|node| StorageId([node as u8; 16])).collect();
        let mut members = Membership::founded(&FoundingRecord::build(layout, ids));
        (members.settings.moves, members.settings.spreads_leaders) = (true, true);
        let facts = |(shard, placement): (ShardId, &crate::Placement)| {
            let voters = placement.replicas.iter().copied().zip(placement.voters.clone()).collect();
            (shard, ShardFacts { voters, index: 10_000, bytes: 100 })
        };
        let shards = members.placements().map(facts).collect();
        let nodes = members.node_ids().map(|node| (node, up())).collect();
        Self {
            members,
            survey: Survey { nodes, shards },
            copies: 0,
            leader_zone: None,
            first_spare: None,
        }
    }

    fn ask(&mut self, request: Request) -> Result<(), String> {
        self.members = grant(&self.members, &self.survey, &request)?;
        Ok(())
    }

    fn join(&mut self, site: Site) -> NodeId {
        let node = NodeId::at(self.members.nodes.len());
        let (storage_id, address) = (StorageId([node.0 as u8; 16]), format!("host{node}:7000"));
        self.ask(Request::Join(Applicant { storage_id, address, site })).expect("there is room");
        self.survey.nodes.insert(node, up());
        node
    }

    fn facts(&mut self, node: u32) -> &mut NodeFacts {
        self.survey.nodes.get_mut(&NodeId(node)).expect("the node has joined")
    }

    fn step(&mut self) {
        self.members = next_steps_led_from(
            &self.members,
            &self.survey,
            &[],
            Wishes { leader_zone: self.leader_zone, first_spare: self.first_spare },
        );
    }

    /// Plans and finishes moves until nothing is left to do; `check` sees every goal.
    fn settle_with(&mut self, check: impl Fn(&Self, &crate::Placement)) {
        for _ in 0..1_000 {
            let before = self.members.clone();
            self.step();
            self.members
                .shards
                .iter()
                .filter(|it| it.goal.is_some())
                .for_each(|it| check(self, it));
            self.copies += self.members.shards[1..].iter().flat_map(Placement::targets).count();
            if !self.survey.finish_moves(&self.members) && before == self.members {
                return;
            }
        }
        panic!("the planner does not end");
    }

    fn settle(&mut self) {
        self.settle_with(|cluster, placement| {
            let is_usable = |node| {
                cluster.survey.is_up(node) && cluster.members.state_of(node) == MemberState::Active
            };
            assert!(placement.targets().all(is_usable), "{placement:?}");
        });
    }

    fn replicas(&self) -> Vec<usize> {
        let count = |node| self.members.votes_of(node).filter(|shard| *shard != META).count();
        self.members.node_ids().map(count).collect()
    }

    fn leaders(&self) -> Vec<usize> {
        let count =
            |node| self.members.shards[1..].iter().filter(|it| it.voters[0] == node).count();
        self.members.node_ids().map(count).collect()
    }
}

fn up() -> NodeFacts {
    NodeFacts { life: Life::Up, room_bytes: u64::MAX, is_drained: true, ..NodeFacts::default() }
}

/// Draws numbers below a bound.
fn random(mut state: u64) -> impl FnMut(usize) -> usize {
    move |bound| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (state >> 33) as usize % bound
    }
}

fn zone(name: &str) -> Site {
    Site { zone: name.to_owned(), ..Site::default() }
}

#[test]
fn a_fourth_node_gets_its_share_by_the_fewest_copies() {
    let mut cluster = Cluster::new(3, 64, 3);
    cluster.join(Site::default());
    cluster.settle();
    assert_eq!((cluster.replicas(), cluster.leaders()), (vec![48; 4], vec![16; 4]));
    assert_eq!((cluster.copies, cluster.members.voters_of(META).len()), (48, 3));
    cluster.join(Site::default());
    cluster.settle();
    assert_eq!(cluster.members.voters_of(META).len(), 5);
}

#[test]
fn a_difference_of_one_moves_nothing() {
    let mut cluster = Cluster::new(3, 1, 3);
    cluster.join(Site::default());
    cluster.settle();
    assert_eq!((cluster.replicas(), cluster.copies), (vec![1, 1, 1, 0], 0));
}

#[test]
fn a_join_that_is_asked_twice_gives_one_number() {
    let mut cluster = Cluster::new(3, 4, 3);
    let node = cluster.join(Site::default());
    let member = cluster.members.member(node).expect("it has joined").clone();
    let again =
        Applicant { storage_id: member.storage_id, address: member.address, site: zone("") };
    cluster.ask(Request::Join(again)).expect("asking again does no harm");
    assert_eq!(cluster.members.nodes.len(), 4);
}

#[test]
fn leaving_nodes_are_emptied_and_give_up_meta_last() {
    let mut cluster = Cluster::new(5, 16, 3);
    cluster.ask(Request::Leave(vec![NodeId(1), NodeId(2)])).expect("three stay");
    cluster.step();
    assert_eq!(cluster.members.shards[0].goal, None, "their data is still there");
    cluster.settle();
    assert_eq!(cluster.members.node_ids().collect::<Vec<_>>(), [3, 4, 5].map(NodeId));
    assert_eq!((cluster.replicas(), cluster.members.voters_of(META).len()), (vec![16; 3], 3));
}

#[test]
fn a_leave_ends_only_when_no_leader_can_make_the_node_a_voter() {
    let mut cluster = Cluster::new(4, 8, 3);
    cluster.ask(Request::Leave(vec![NodeId(4)])).expect("three nodes stay");
    cluster.facts(4).may_become_voter = true;
    cluster.settle();
    assert_eq!(cluster.replicas()[3], 0);
    assert_eq!(cluster.members.state_of(NodeId(4)), MemberState::Leaving);
    cluster.facts(4).may_become_voter = false;
    cluster.settle();
    assert_eq!(cluster.members.state_of(NodeId(4)), MemberState::Left);
}

#[test]
fn a_leave_that_can_not_end_is_refused_with_its_reason() {
    let refusal = |cluster: &mut Cluster| {
        cluster.ask(Request::Leave(vec![NodeId(3)])).expect_err("the leave could not end")
    };
    let mut cluster = Cluster::new(3, 4, 3);
    assert_eq!(
        refusal(&mut cluster),
        "node 3 can't leave: 3 replicas need 3 nodes and 2 would stay; add one, or: flotilla set \
         replicas 1"
    );
    cluster.join(Site::default());
    cluster.facts(4).room_bytes = 250;
    assert!(refusal(&mut cluster).contains("no other node has room"));
    *cluster.facts(4) = NodeFacts::default();
    assert!(refusal(&mut cluster).ends_with("needs it while nodes 4 are down"));
}

#[test]
fn stay_cancels_the_moves_of_a_leave() {
    let mut cluster = Cluster::new(4, 8, 3);
    cluster.ask(Request::Leave(vec![NodeId(4)])).expect("three stay");
    cluster.step();
    assert!(cluster.members.shards.iter().any(|it| it.goal.is_some()));
    cluster.ask(Request::Stay(vec![NodeId(4)])).expect("it has not left");
    cluster.step();
    assert!(!cluster.members.is_changing());
}

#[test]
fn a_dead_node_is_replaced_but_a_dead_rack_is_not() {
    let mut cluster = Cluster::new(7, 14, 3);
    let before = cluster.replicas();
    cluster.facts(7).life = Life::Silent;
    cluster.settle();
    assert_eq!(cluster.replicas(), before, "the node may only be restarting");
    (cluster.facts(6).life, cluster.facts(7).life) = (Life::Down, Life::Down);
    cluster.settle();
    assert!(is_outage(&cluster.members, &cluster.survey) && cluster.replicas() == before);
    cluster.facts(6).life = Life::Up;
    cluster.settle_with(|_, placement| assert_eq!(placement.wanted().len(), 3));
    assert_eq!(cluster.replicas(), [7, 7, 7, 7, 7, 7, 0]);
}

#[test]
fn the_number_of_replicas_changes_in_one_step_and_silent_voters_go_first() {
    let mut cluster = Cluster::new(5, 10, 1);
    for count in [3, 5, 3, 1, 5] {
        cluster.ask(Request::Set(Setting::Replicas(count))).expect("there are five nodes");
        cluster.settle_with(|_, it| assert_eq!(it.wanted().len(), usize::from(count)));
        assert_eq!(cluster.replicas(), [2 * usize::from(count); 5]);
    }
    cluster.facts(2).life = Life::Silent;
    cluster.ask(Request::Set(Setting::Replicas(3))).expect("there are five nodes");
    cluster.settle();
    assert_eq!(cluster.replicas()[1], 0);
    assert!(cluster.ask(Request::Set(Setting::Replicas(2))).is_err());
}

#[test]
fn a_goal_that_keeps_a_dead_voter_in_place_of_a_live_one_is_made_anew() {
    let mut cluster = Cluster::new(5, 5, 5);
    cluster.ask(Request::Set(Setting::Replicas(3))).expect("there are five nodes");
    cluster.step();
    let keeps = |cluster: &Cluster| {
        cluster.members.shards[1..].iter().any(|it| it.wanted().contains(&NodeId(2)))
    };
    assert!(keeps(&cluster));
    cluster.facts(2).life = Life::Silent;
    cluster.step();
    assert!(!keeps(&cluster));
}

#[test]
fn displaced_nodes_leave_also_in_an_outage_unless_they_return() {
    let mut cluster = Cluster::new(5, 5, 5);
    let displaced = [NodeId(4), NodeId(5)];
    for node in displaced {
        cluster.facts(node.0).life = Life::Silent;
        cluster.join(Site::default());
    }
    assert!(is_outage(&cluster.members, &cluster.survey));
    let step = |cluster: &mut Cluster, displaced: &[NodeId]| {
        cluster.members = next_steps_without(&cluster.members, &cluster.survey, displaced);
    };
    step(&mut cluster, &displaced);
    assert!(cluster.members.is_changing());
    for node in displaced {
        cluster.facts(node.0).life = Life::Up;
    }
    step(&mut cluster, &[]);
    let mut goals = cluster.members.shards.iter().filter_map(|it| it.goal.as_ref());
    assert!(goals.all(|goal| goal.reason == Reason::Balance), "both have returned");

    for node in displaced {
        cluster.facts(node.0).life = Life::Silent;
    }
    for _ in 0..10 {
        step(&mut cluster, &displaced);
        cluster.survey.finish_moves(&cluster.members);
    }
    assert_eq!(cluster.members.node_ids().collect::<Vec<_>>(), [1, 2, 3, 6, 7].map(NodeId));
}

#[test]
fn voters_are_spread_over_zones_and_never_share_a_process() {
    let mut cluster = Cluster::new(3, 12, 3);
    for (node, name) in [(1, "a"), (2, "a"), (3, "b")] {
        cluster.facts(node).site = Some(zone(name));
    }
    let lane = Site { process: "host4:7000".to_owned(), ..zone("c") };
    cluster.join(lane.clone());
    cluster.join(lane);
    cluster.settle();
    assert_eq!(cluster.replicas(), [6, 6, 12, 6, 6]);
    assert!(cluster.ask(Request::Set(Setting::Replicas(5))).is_err(), "four processes");

    let mut cluster = Cluster::new(1, 4, 1);
    cluster.members.settings.replicas = Some(3);
    let lane = Site { process: "host2:7000".to_owned(), ..Site::default() };
    let (one, other) = (cluster.join(lane.clone()), cluster.join(lane));
    let full = cluster.join(Site::default());
    cluster.facts(full.0).room_bytes = 0;
    cluster
        .settle_with(|_, it| assert!(!it.wanted().contains(&one) || !it.wanted().contains(&other)));
}

#[test]
fn an_old_report_does_not_turn_a_placement_back() {
    let mut cluster = Cluster::new(3, 2, 3);
    let old = cluster.survey.shards.clone();
    cluster.join(Site::default());
    cluster.settle();
    let settled = cluster.members.clone();
    cluster.survey.shards = old;
    cluster.step();
    assert_eq!(cluster.members, settled);
}

#[test]
fn random_joins_leaves_and_deaths_end_balanced() {
    let mut below = random(1);
    let mut cluster = Cluster::new(3, 32, 3);
    for _ in 0..120 {
        let nodes: Vec<NodeId> = cluster.members.node_ids().collect();
        if nodes.len() == 3 || (nodes.len() < 12 && below(2) == 0) {
            cluster.join(Site::default());
        } else {
            let node = nodes[below(nodes.len())];
            cluster.facts(node.0).life = [Life::Up, Life::Down][below(2)];
            cluster.ask(Request::Leave(vec![node])).expect("three stay");
        }
        cluster.settle();
        for counts in [cluster.replicas(), cluster.leaders()] {
            let ends = counts.iter().min().zip(counts.iter().max());
            assert!(ends.is_some_and(|(min, max)| max - min <= 1), "{counts:?}");
        }
    }
}

impl Cluster {
    fn in_zones(zones: &[&str], shards: usize) -> Self {
        let mut cluster = Self::new(zones.len(), shards, 3);
        for (node, name) in (1..).zip(zones) {
            cluster.facts(node).site = Some(zone(name));
        }
        cluster.settle();
        cluster
    }

    fn zones_up(&self, nodes: &[NodeId]) -> Vec<&str> {
        let up = nodes.iter().filter(|node| self.survey.is_up(**node));
        up.map(|node| self.members.nodes[position(*node)].site.zone.as_str()).collect()
    }

    /// Checks that any of three or more zones may fail, and that the leader zone leads.
    fn check_zones(&self, seed: u64) {
        let all = self.zones_up(&self.members.node_ids().collect::<Vec<_>>());
        if all.iter().collect::<BTreeSet<_>>().len() < 3 {
            return;
        }
        for (shard, Placement { voters, .. }) in self.members.placements() {
            let zones = self.zones_up(voters);
            let may_fail = |lost| 2 * zones.iter().filter(|it| *it != lost).count() > voters.len();
            let leads =
                self.leader_zone.is_none_or(|zone| !all.contains(&zone) || zones[0] == zone);
            assert!(
                all.iter().all(may_fail) && leads,
                "seed {seed}: shard {shard} on {voters:?}: {zones:?} of {all:?}"
            );
        }
    }
}

#[test]
fn meta_has_five_voters_only_if_any_zone_may_fail() {
    let mut cluster = Cluster::in_zones(&["a", "a", "a", "b", "c"], 1);
    assert_eq!(cluster.zones_up(cluster.members.voters_of(META)), ["a", "b", "c"]);
    let second = cluster.join(zone("b"));
    for (life, voters) in [(Life::Silent, 3), (Life::Up, 5), (Life::Silent, 5), (Life::Down, 3)] {
        cluster.facts(second.0).life = life;
        cluster.settle();
        assert_eq!(cluster.members.voters_of(META).len(), voters, "{life:?}");
    }
}

#[test]
fn leaders_are_even_within_the_leader_zone_and_spread_again_without_it() {
    let mut cluster = Cluster::in_zones(&["a", "b", "c", "a", "b", "c"], 12);
    for (leader_zone, leaders) in [(Some("b"), [0, 6, 0, 0, 6, 0]), (None, [2; 6])] {
        cluster.leader_zone = leader_zone;
        cluster.settle();
        assert_eq!(cluster.leaders(), leaders);
    }
}

#[test]
#[ignore = "slow"]
fn any_zone_may_fail_after_random_foundings_joins_leaves_and_replacements() {
    const ZONES: [&str; 8] = ["a", "a", "a", "b", "b", "c", "c", "d"];
    for seed in 0..300 {
        let mut below = random(seed);
        let zones: Vec<&str> = (0..3 + below(5)).map(|_| ZONES[below(8)]).collect();
        let mut cluster = Cluster::in_zones(&zones, 1 + below(6));
        for _ in 0..12 {
            cluster.check_zones(seed);
            let nodes: Vec<NodeId> = cluster.members.node_ids().collect();
            let node = nodes[below(nodes.len())];
            let has_spare = cluster.zones_up(&nodes).len() > 3;
            match below(5) {
                0 if has_spare => cluster.facts(node.0).life = Life::Down,
                1 if has_spare => _ = cluster.ask(Request::Leave(vec![node])),
                2 => cluster.facts(node.0).life = Life::Up,
                3 => cluster.leader_zone = ZONES.get(below(12)).copied(),
                _ => _ = cluster.join(zone(ZONES[below(8)])),
            }
            cluster.settle();
            if is_outage(&cluster.members, &cluster.survey) {
                break;
            }
        }
    }
}

#[test]
fn spare_shards_go_beside_shard_1_and_spread_again_for_a_split() {
    let mut cluster = Cluster::new(5, 5, 3);
    for (first_spare, expected) in [(Some(ShardId(2)), [0, 0, 5, 5, 5]), (None, [3; 5])] {
        cluster.first_spare = first_spare;
        cluster.settle();
        let members = &cluster.members;
        let mut counts: Vec<_> = members
            .node_ids()
            .map(|it| members.votes_of(it).filter(|it| *it != META).count())
            .collect();
        counts.sort_unstable();
        assert_eq!(counts, expected);
    }
}
