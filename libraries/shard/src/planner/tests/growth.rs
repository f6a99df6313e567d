use super::*;

fn in_three_zones(machine: usize) -> Site {
    Site { process: machine.to_string(), ..zone(["a", "b", "c"][machine % 3]) }
}

fn without_zone(machine: usize) -> Site {
    Site { process: machine.to_string(), ..Site::default() }
}

fn growth_of(machines: usize, site: fn(usize) -> Site) -> Growth {
    Growth::of(&(0..machines).map(site).collect::<Vec<_>>(), 3, None)
}

impl Cluster {
    /// Lets nodes join, adds the shards of compact growth, and then balances.
    fn grow(&mut self, nodes: usize, site: fn(usize) -> Site) {
        for at in 0..nodes {
            match self.members.nodes.get_mut(at) {
                Some(member) => member.site = site(at),
                None => _ = self.join(site(at)),
            }
        }
        let present = self.members.shards.len() as u32 - 1;
        for shard in present + 1..=growth_of(nodes, site).compact(present) {
            let voters = voters_of_new_shard(&self.members, &self.survey).expect("nodes are up");
            let ids = (1..).zip(voters.clone()).collect();
            self.survey
                .shards
                .insert(ShardId(shard), ShardFacts { voters: ids, index: 1, bytes: 0 });
            self.members.shards.push(Placement {
                voters,
                replicas: vec![1, 2, 3],
                index: 0,
                goal: None,
            });
        }
        self.settle();
    }
}

#[test]
fn growth_in_any_steps_gives_trios_and_copies_no_replica() {
    for site in [in_three_zones, without_zone] {
        for sizes in [vec![6, 9, 12], vec![9, 30], (4..=15).collect()] {
            let mut cluster = Cluster::new(3, 1, 3);
            for nodes in sizes {
                cluster.grow(nodes, site);
                let trios = [vec![1; nodes - nodes % 3], vec![0; nodes % 3]].concat();
                assert_eq!((cluster.replicas(), cluster.copies), (trios, 0));
            }
        }
    }
}

#[test]
fn lanes_split_nothing_and_new_machines_get_the_new_shard() {
    let lane = |node| in_three_zones(node % 3 + node / 6 * 3);
    assert_eq!(growth_of(6, lane).even(1), 1);
    let mut cluster = Cluster::new(3, 1, 3);
    cluster.grow(12, lane);
    assert_eq!(cluster.replicas(), [1, 1, 1, 0, 0, 0, 1, 1, 1, 0, 0, 0]);
}

#[test]
fn shards_overlap_only_for_a_real_gain() {
    let even = |site| [3, 4, 5, 6, 7, 8, 9, 10].map(|machines| growth_of(machines, site).even(1));
    assert_eq!(even(in_three_zones), [1, 1, 1, 2, 2, 2, 3, 3]);
    assert_eq!(even(without_zone), [1, 4, 5, 2, 7, 8, 3, 3]);
    assert_eq!(growth_of(4, in_three_zones).missing(1), ["b", "c"]);
}

#[test]
fn any_split_relieves_the_fullest_machine_and_a_shard_per_node_stays() {
    let mut below = random(1);
    for _ in 0..100 {
        let sites: Vec<_> = (0..=below(12)).map(|_| zone(["", "a", "b", "c"][below(4)])).collect();
        let growth = Growth::of(&sites, 1 + below(5), [None, Some("a")][below(2)]);
        for present in 1..15 {
            for next in [growth.compact(present), growth.even(present)] {
                assert!((present..=present.max(sites.len() as u32)).contains(&next));
                let gains = growth.fullest(next) * present < growth.fullest(present) * next;
                assert!(gains || next == present, "{sites:?}: {present} to {next}");
            }
        }
    }
}

#[test]
fn a_due_split_delays_balance_but_no_replacement() {
    let mut cluster = Cluster::new(3, 4, 3);
    cluster.join(Site::default());
    for (life, goals) in [(Life::Up, 0), (Life::Down, 4)] {
        cluster.facts(3).life = life;
        let Cluster { members, survey, .. } = &cluster;
        let next = next_steps_with(members, survey, &[], Wishes::default(), Balancing::AfterSplit);
        assert_eq!(next.shards[1..].iter().filter(|it| it.goal.is_some()).count(), goals);
    }
}
