//! Clusters in uneven zones.

use crate::support::{KEEP_LEADERS, Seeded, wait_for};

#[test]
fn chosen_zone_leads_and_the_largest_zone_may_fail() {
    let mut cluster = Seeded::blank();
    cluster.seeds = (1..=5).collect();
    for (place, zone) in (1..).zip(["a", "a", "a", "B", "c"]) {
        cluster.serve_with(place, &["--zone", zone, KEEP_LEADERS]);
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
    cluster.serve_with(5, &["--zone=c"]);
    for command in ["MSET a 1 b 2 c 3 d 4", "ACL SETUSER ann on"] {
        wait_for(command, || (cluster.wire(5).say(command) == "OK").then_some(()));
    }
    let (code, said) = cluster.run(&["backup", "--to", &cluster.file("backup").to_string_lossy()]);
    assert_eq!(code, Some(0), "{said}");
}
