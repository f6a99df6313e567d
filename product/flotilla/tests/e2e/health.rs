//! Half-dead nodes: every output names them, they lose their leaderships, and their clients leave.

use std::time::{Duration, Instant};

use flotilla_server::HealthState;
use rustix::process::Signal;

use crate::support::{Ailment, Cluster, ClusterExt as _, Wire, flotilla, http, wait_for};

/// A cause is named, and the clients of a cut-off node are closed, within this time.
const NOTICED_WITHIN: Duration = Duration::from_secs(10);

/// One shard on nodes in the given zones, which can be made sick. Place and node number agree.
fn zoned(zones: &[&'static str], prepare: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::of_serve();
    (cluster.host, cluster.flags[0]) = ("127.0.0.1", "--shards=1");
    cluster.seeds = (1..=zones.len()).collect();
    prepare(&mut cluster);
    for (place, zone) in (1..).zip(zones) {
        cluster.flags.push(format!("--zone={zone}").leak());
        cluster.start_node(place);
        cluster.flags.pop();
    }
    cluster.wait_until_well();
    cluster
}

/// Three zones with network disks, whose links have been measured.
fn frail() -> Cluster {
    let cluster = zoned(&["a", "b", "c"], |it| {
        it.prepare_ailments(3);
        (1..=3).for_each(|place| it.sicken(place, Ailment::SlowDisk(1)));
    });
    wait_for("the first figures", || cluster.status(1).health.nodes.get(1)?.round_trip_micros);
    cluster
}

fn get(cluster: &Cluster, place: usize, path: &str) -> String {
    http(cluster.port(place) + 20_000, path)
}

fn wire(port: u16) -> Wire {
    Wire::connect(port).expect("the node listens")
}

fn leader(cluster: &Cluster, asked: usize) -> usize {
    wait_for("a leader", || cluster.status(asked).shards[1].leader) as usize
}

/// Waits until `flotilla status` prints a text, and returns all that it has printed.
fn await_status(cluster: &Cluster, text: &str) -> String {
    wait_for(text, || Some(cluster.run(&["status"]).1).filter(|said| said.contains(text)))
}

/// Waits until `/readyz` of a node has a text, and returns the response.
fn await_readyz(cluster: &Cluster, place: usize, text: &str) -> String {
    wait_for(text, || Some(get(cluster, place, "/readyz")).filter(|said| said.contains(text)))
}

#[test]
#[ignore = "slow"]
fn node_beside_two_hung_ones_says_so_everywhere() {
    let mut cluster = zoned(&["a", "b", "c"], |_| ());
    await_status(&cluster, "any one zone may fail: a or b or c");
    (1..=2).for_each(|place| cluster.process(place).signal(Signal::STOP));
    for text in ["node 1 is hung", "node 2 is hung", "503 Service"] {
        await_readyz(&cluster, 3, text);
    }
    let metrics = get(&cluster, 3, "/metrics");
    for line in ["flotilla_shards_without_leader 2", "flotilla_health{state=\"failing\"} 1"] {
        assert!(metrics.contains(line), "{metrics}");
    }
    assert!(get(&cluster, 3, "/page.json").contains("\"state\":\"failing\""));
    cluster.wait_until_it_says(3, "health: failing: node 1 is hung");
    let said = await_status(&cluster, "no majority for shards meta, 1");
    assert!(!said.contains("may fail"), "{said}");
    (1..=2).for_each(|place| cluster.process(place).signal(Signal::CONT));
    cluster.wait_until_well();
}

#[test]
fn five_replicas_survive_two_losses_and_are_unready_after_three() {
    let mut cluster = zoned(&["a", "a", "a", "b", "b"], |it| it.flags.push("--replicas=5"));
    let said = await_status(&cluster, "only zone b may fail");
    assert!(said.contains("would stop without zone a"), "{said}");
    await_status(&cluster, "any 2 nodes may fail");
    (1..=3).for_each(|place| cluster.kill(place));
    await_readyz(&cluster, 5, "node 3 is down");
    assert!(await_readyz(&cluster, 5, "can serve no key").contains("503 Service"));
}

#[test]
fn status_advises_no_recovery_for_nodes_that_only_it_cannot_reach() {
    let cluster = frail();
    assert_eq!(cluster.wire(1).say("ACL SETUSER default -flotilla|relay"), "OK");
    let mut status = flotilla();
    status.args(["status", "--at", &cluster.address(1)]).env("LD_PRELOAD", cluster.file("shim.so"));
    // No node runs at this place.
    let nowhere = cluster.port(8).to_string();
    status.envs([2, 3].map(|place| (format!("SHIM_ROUTE_{}", cluster.port(place)), &nowhere)));
    let said = String::from_utf8(status.output().expect("it starts").stdout).expect("it is text");
    assert!(said.contains("up, by its peers") && said.contains("any one node may fail"), "{said}");
    assert!(!said.contains("--from-data"), "{said}");
}

#[test]
fn hung_disk_of_idle_follower_is_named_and_does_not_count() {
    let mut cluster = frail();
    let sick = leader(&cluster, 1) % 3 + 1;
    cluster.sicken(sick, Ailment::SlowDisk(600_000));
    assert!(await_readyz(&cluster, sick, "disk hangs").contains("503 Service"));
    let said = await_status(&cluster, &format!("node {sick} has a slow disk: a sync has hung"));
    assert!(said.contains("at risk") && !said.contains("any one"), "{said}");
    cluster.wait_until_it_says(sick, "a sync has hung");
    cluster.cure();
    cluster.wait_until_well();
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn slow_leader_is_named_and_hands_over_without_an_error() {
    let slow = [Ailment::Delay(40), Ailment::Loss(5), Ailment::SlowDisk(100), Ailment::Starved(80)];
    for ailment in slow {
        let mut cluster = frail();
        let sick = leader(&cluster, 1);
        let (well, began) = (sick % 3 + 1, Instant::now());
        let mut client = wire(cluster.port(well));
        cluster.sicken(sick, ailment);
        let (claim, mut was_named) = (format!("node {sick} {}", ailment.claim()), false);
        wait_for(&claim, || {
            assert_eq!(client.say("SET k v"), "OK");
            was_named |= cluster.status(well).health.summary().contains(&claim);
            (was_named && leader(&cluster, well) != sick).then_some(())
        });
        assert!(began.elapsed() < NOTICED_WITHIN, "{ailment:?} took {:?}", began.elapsed());
    }
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn cut_off_node_sends_its_clients_away() {
    let mut cluster = frail();
    let [mut idle, mut subscriber, mut worker] = [(); 3].map(|()| wire(cluster.port(1)));
    let mut listener = wire(cluster.port(1) + 2_000);
    assert_eq!(idle.say("SET k v"), "OK");
    assert_eq!(subscriber.say("SUBSCRIBE news"), "subscribe news 1");
    assert_eq!(listener.say("PSUBSCRIBE *"), "psubscribe * 1");
    worker.send(b"BRPOP jobs 0\r\n").expect("it is connected");
    let began = Instant::now();
    cluster.sicken(1, Ailment::Loss(100));
    for client in [idle, subscriber, worker, listener] {
        client.ended().expect("the node closes the connection");
    }
    let mut late = wire(cluster.port(1));
    assert!(late.say("GET k").starts_with("CLUSTERDOWN"));
    late.ended().expect("the node closes the connection");
    for place in [1, 2] {
        await_readyz(&cluster, place, "node 1 is cut off");
    }
    assert!(began.elapsed() < NOTICED_WITHIN, "{:?}", began.elapsed());
    let master = wire(cluster.port(1) + 2_000).say("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster");
    assert!(master.contains("ask another sentinel"), "{master}");
    assert_eq!(cluster.status(1).health.tolerance, None);
    cluster.cure();
    cluster.wait_until_well();
    assert_eq!(wire(cluster.port(1)).say("GET k"), "v");
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn default_timeouts_work_with_80_ms_between_nodes() {
    let mut cluster = zoned(&["a", "b", "c"], |it| {
        it.prepare_ailments(3);
        (1..=3).for_each(|place| it.sicken(place, Ailment::Delay(40)));
    });
    let first = leader(&cluster, 1);
    let mut client = wire(cluster.port(first % 3 + 1));
    for count in 1..=40 {
        assert_eq!(client.say("INCR n"), count.to_string());
        if count == 30 {
            let is_well = || cluster.status(first).health.state == HealthState::Well;
            wait_for("distance raises no alarm", || is_well().then_some(()));
            cluster.kill(first);
        }
    }
}

#[test]
#[ignore = "needs a release build in FLOTILLA, and a machine of its own"]
fn full_load_raises_no_alarm_and_moves_no_leader() {
    let mut cluster = zoned(&["a", "b", "c"], |_| ());
    let (code, said) =
        cluster.run(&["bench", "--workload", "set", "--pipeline", "16", "--seconds", "10"]);
    assert_eq!(code, Some(0), "{said}");
    for place in 1..=3 {
        let log = cluster.process(place).printed();
        assert!(log.contains("health: well") && !log.contains("health: degraded"), "{log}");
        assert!(!log.contains("hands over"), "{log}");
    }
}
