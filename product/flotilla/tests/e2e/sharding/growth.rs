//! Clusters that gain and lose nodes. Tests with `at_full_size` in their names take minutes, and
//! run in `.ci/run growth`.

use std::sync::atomic::{AtomicBool, Ordering};

use flotilla_sim::Random;

use super::*;

const TENANTS: u64 = 50;
const VALUE_BYTES: usize = 1_000;
/// Adds a job and deletes the oldest one, so the queue keeps its size. Jobs are undeclared keys.
const ROTATE: &str = "local id = redis.call('INCR', KEYS[1]) \
    redis.call('SET', ARGV[1] .. id, ARGV[2]) redis.call('RPUSH', KEYS[2], id) \
    return redis.call('DEL', ARGV[1] .. redis.call('LPOP', KEYS[2]))";
const CACHED_KEYS: usize = 30_000;
/// The planner measures the shards more than twice in this time.
const QUIET: Duration = Duration::from_secs(30);

fn queue_of(tenant: u64) -> String {
    format!("bull:tenant{tenant}:")
}

/// Gives the tenants backlogs between 0.1 and 3 MB.
fn fill_queues(port: u16) {
    for tenant in 0..TENANTS {
        let (queue, jobs) = (queue_of(tenant), 100 + (tenant * tenant * 6 / 5) as usize);
        store(port, &queue, jobs, VALUE_BYTES);
        let mut pipeline = redis::pipe();
        pipeline.set(format!("{queue}id"), jobs);
        pipeline.rpush(format!("{queue}wait"), (1..=jobs).collect::<Vec<_>>());
        pipeline.exec(&mut client(port)).expect("the queue is stored");
    }
}

/// Rotates about 200 jobs a second, and writes a tenth as many cached keys, each with a counter.
fn work(port: u16, is_over: &AtomicBool) {
    let (mut client, mut random) = (client(port), Random::new(1));
    let value = vec![b'y'; VALUE_BYTES];
    for round in (0_u64..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let (queue, mut call) = (queue_of(random.word() % TENANTS), redis::cmd("EVAL"));
        call.arg(ROTATE).arg(2).arg(format!("{queue}id")).arg(format!("{queue}wait"));
        assert_eq!(call.arg(queue).arg(&value).query(&mut client), Ok(1));
        if round % 10 == 0 {
            let key = format!("app:{}", random.word() % CACHED_KEYS as u64 + 1);
            let mut pipeline = redis::pipe();
            pipeline.atomic().set(key, &value).incr("app:writes", 1);
            pipeline.exec(&mut client).expect("clients see nothing");
        }
        thread::sleep(Duration::from_millis(4));
    }
}

/// Ends the load also when the test fails.
struct Ending<'a>(&'a AtomicBool);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn queues_and_a_cache_spread_over_five_nodes_and_then_stay_at_full_size() {
    let mut cluster = start_auto(3, &[]);
    let (port, is_over) = (cluster.port(1), AtomicBool::new(false));
    fill_queues(port);
    store(port, "app:", CACHED_KEYS, VALUE_BYTES);
    let keys: usize = wire(port).say("DBSIZE").parse().expect("a number");
    let queues: BTreeSet<String> = (0..TENANTS).map(queue_of).collect();
    thread::scope(|scope| {
        let _ending = Ending(&is_over);
        scope.spawn(|| work(port, &is_over));
        wait_long("a group for each queue", || pins(port).len() >= queues.len());
        assert_eq!(pins(port), queues);
        let grown_at = Instant::now();
        grow_to_five(&mut cluster, "5");
        let mut last = (None, Instant::now());
        wait_long("the moves end", || {
            let status = cluster.status(1);
            let placement = Some((status.epoch, status.map_version));
            if placement != last.0 {
                last = (placement, Instant::now());
            }
            last.1.elapsed() > QUIET
        });
        eprintln!("epoch and version {:?} after {:?}", last.0, last.1 - grown_at);
    });
    assert_eq!(pins(port), queues);
    assert_eq!(wire(port).say("DBSIZE"), (keys + 1).to_string());
    let bytes = |place| cluster.status(place).data_replicas().map(|it| it.bytes).sum::<u64>();
    let bytes: Vec<u64> = (1..=5).map(bytes).collect();
    let share = bytes.iter().sum::<u64>() / 5;
    let percents: Vec<u64> = bytes.iter().map(|it| 100 * it / share).collect();
    eprintln!("the nodes have {percents:?} % of {share} bytes");
    assert!(bytes.iter().all(|it| it.abs_diff(share) <= share / 5));
}

#[test]
#[ignore = "needs a release build in FLOTILLA"]
fn health_names_a_lasting_imbalance_and_its_cause_at_full_size() {
    let cluster = Cluster::of_serve().start();
    let port = cluster.port(1);
    let finding = |place| {
        let mut texts = cluster.status(place).health.findings.into_iter().map(|it| it.text);
        texts.find(|it| it.contains("has too large a share"))
    };
    let all_name = |cause| (1..=3).all(|place| finding(place).is_some_and(|it| it.contains(cause)));
    store(port, "{tag}", 300, 100_000);
    assert_eq!(finding(1), None, "a passing imbalance is no finding");
    wait_long("the tag is the cause", || all_name("many with one {tag}"));
    assert!(cluster.run(&["status"]).1.contains("has too large a share"));
    assert_eq!(wire(port).say("FLUSHALL"), "OK");
    wait_long("the finding ends", || (1..=3).all(|place| finding(place).is_none()));
    verb(port, "groups add reports 2 --prefix report:");
    store(port, "report:", 300, 100_000);
    wait_long("the group is the cause", || all_name("its groups, above all 'reports'"));
}

#[test]
#[ignore = "slow"]
fn dead_node_counts_for_no_shard() {
    let mut cluster = start_auto(3, &[]);
    operate(&cluster, &["set", "replace-after", "1s"]);
    cluster.kill(3);
    cluster.start_node(4);
    wait_for("the new node has the dead one's replica", || {
        cluster.status(4).data_replicas().any(|it| it.role != "learner").then_some(())
    });
    let said = cluster.run(&["status"]).1;
    assert!(!said.contains("splitting into"), "{said}");
    (5..=6).for_each(|place| cluster.start_node(place));
    wait_for("five living nodes are too few", || {
        let said = cluster.run(&["status"]).1;
        (said.contains(&cluster.address(5))
            && said.contains(&cluster.address(6))
            && said.contains("needs 1 more machine"))
        .then_some(())
    });
    cluster.start_node(7);
    wait_for("a shard for every three living nodes", || {
        cluster.run(&["status"]).1.contains("splitting into 2 shards in").then_some(())
    });
}

#[test]
#[ignore = "slow"]
fn merged_cluster_does_without_the_nodes_that_have_no_keys() {
    let mut cluster = start_auto(5, &[]);
    let written = fill(cluster.port(1));
    operate(&cluster, &["set", "shards", "5"]);
    operate(&cluster, &["status", "--wait"]);
    let counts = format!("db0:keys={KEYS},expires={}", KEYS / 5);
    for place in 1..=5 {
        assert!(cluster.status(place).data_replicas().count() < 5);
        wait_for(&counts, || {
            cluster.wire(place).say("INFO keyspace").contains(&counts).then_some(())
        });
    }

    operate(&cluster, &["set", "shards", "1"]);
    let has_keys = |place: &usize| cluster.status(*place).data_replicas().any(|it| it.shard == 1);
    let (kept, lost): (Vec<usize>, Vec<usize>) = (1..=5).partition(has_keys);
    assert_eq!(lost.len(), 2);
    for place in &lost {
        cluster.kill(*place);
    }
    let port = cluster.port(kept[0]);
    assert_eq!(contents(port), written);
    let to = cluster.file("backup");
    operate(&cluster, &["backup", "--to", &to.display().to_string()]);
    assert_eq!(crate::backup::manifest_keys(&crate::backup::manifest(&to)), KEYS);
    let said = cluster.run(&["status"]).1;
    assert!(!said.contains("new cluster"), "{said}");
    operate(&cluster, &["leave", &cluster.address(lost[0]), &cluster.address(lost[1])]);
    cluster.wait_until_well();
    operate(&cluster, &["set", "shards", "3"]);
    assert_eq!(contents(port), written);
}
