//! Clusters in zones: uneven ones, and reads by leases.

use rustix::process::Signal;

use crate::backup::{backup, restore, succeeded};
use crate::support::{Cluster, ClusterExt as _, wait_for};

#[test]
fn chosen_zone_leads_and_the_largest_zone_may_fail() {
    let mut cluster = Cluster::of_serve().keeping_slow_leaders();
    cluster.seeds = (1..=5).collect();
    for (place, zone) in (1..).zip(["a", "a", "a", "B", "c"]) {
        cluster.start_node_with(place, &["--zone", zone]);
    }
    cluster.wait_until_well();
    assert!(cluster.wire(4).say("INFO server").contains("availability_zone:B\r\n"));
    assert!(cluster.wire(4).say("HELLO 2").ends_with("availability_zone B"));

    let (code, said) = cluster.run(&["set", "leader-zone", "d"]);
    assert!(code == Some(1) && said.contains("use B, a, c or off"), "{said}");
    assert_eq!(cluster.run(&["set", "leader-zone", "B"]).0, Some(0));
    assert!(cluster.run(&["set"]).1.contains("leader-zone: B\n"));
    wait_for("zone B leads all shards, and zone c has their replicas", || {
        let led = cluster.status(4).replicas.iter().filter(|it| it.role == "leader").count();
        (led == 5 && cluster.status(5).replicas.len() == 5).then_some(())
    });
    cluster.wait_until_well();
    cluster.wait_until_it_says(4, "reason=\"to spread the voters over zones");

    for place in [1, 2, 3, 5] {
        cluster.kill(place);
    }
    cluster.start_node_with(5, &["--zone=c"]);
    for command in ["MSET a 1 b 2 c 3 d 4", "ACL SETUSER ann on"] {
        wait_for(command, || (cluster.wire(5).say(command) == "OK").then_some(()));
    }
    let (code, said) = cluster.run(&["backup", "--to", &cluster.file("backup").to_string_lossy()]);
    assert_eq!(code, Some(0), "{said}");
}

#[test]
fn every_node_reads_by_its_lease_and_a_paused_one_returns_no_stale_value() {
    let mut cluster = Cluster::of_serve();
    cluster.flags[0] = "--shards=1";
    for (place, zone) in (1..).zip(["a", "b", "c"]) {
        cluster.start_node_with(place, &["--zone", zone]);
    }
    cluster.wait_until_well();
    let (code, said) = cluster.run(&["set", "reads", "fast"]);
    assert!(code == Some(1) && said.contains("quorum or lease"), "{said}");
    assert_eq!(cluster.run(&["set", "cache", "1", "1mb"]).0, Some(0));
    assert_eq!(cluster.run(&["set", "reads", "lease"]).0, Some(0));
    let is_leased = |cluster: &Cluster, place| {
        let before = cluster.status(place).leased_reads;
        cluster.wire(place).say("GET k");
        cluster.status(place).leased_reads > before
    };
    for place in 1..=3 {
        wait_for("the node reads by its lease", || is_leased(&cluster, place).then_some(()));
        let (mut paused, other) = (cluster.wire(place), place % 3 + 1);
        cluster.process(place).signal(Signal::STOP);
        let write = format!("SET k {place}");
        wait_for(&write, || (cluster.wire(other).say(&write) == "OK").then_some(()));
        paused.send(b"GET k\r\n").expect("the kernel takes the command");
        cluster.process(place).signal(Signal::CONT);
        assert_eq!(paused.next_words(), place.to_string());
    }

    let (saved, target) = (cluster.file("backup"), Cluster::of_one(&[]).start());
    succeeded(backup(cluster.port(1), &saved, &[]));
    succeeded(restore(target.port(1), &saved, &[]));
    assert!(target.run(&["set"]).1.contains("reads: lease\n"));

    assert_eq!(cluster.run(&["set", "reads", "quorum"]).0, Some(0));
    wait_for("no node reads by a lease", || {
        (1..=3).all(|it| !is_leased(&cluster, it)).then_some(())
    });
}
