//! The failures that an archiver reports to its cluster while it goes on storing changes.

use super::World;
use super::bucket::Faults;

fn reported_failure(world: &World) -> Option<String> {
    world.cluster.history().reader.as_ref()?.failure.clone()
}

#[track_caller]
fn assert_reported_while_it_lasts(strike: fn(&mut Faults), cause: &str) {
    let mut world = World::new(0);
    world.options.keep_ms = Some(5_000);
    let process = world.start(0);
    world.wait(20);
    strike(&mut world.bucket.faults());
    world.wait(5);
    assert_eq!(reported_failure(&world), None, "a short failure is no finding");
    world.wait(30);
    for _ in 0..30 {
        world.wait(1);
        let failure = reported_failure(&world).expect("the cluster knows of the failure");
        assert!(failure.contains(cause) && failure.contains("403"), "{failure}");
    }
    world.assert_current();
    *world.bucket.faults() = Faults::default();
    world.wait(70);
    assert_eq!(reported_failure(&world), None);
    world.kill(process);
}

#[test]
fn bases_that_keep_failing_are_reported() {
    let strike = |faults: &mut Faults| faults.unwritable = Some("/base/");
    assert_reported_while_it_lasts(strike, "the base has failed");
}

#[test]
fn deletions_that_keep_failing_are_reported() {
    let strike = |faults: &mut Faults| faults.refuses_deletes = true;
    assert_reported_while_it_lasts(strike, "can't delete old files");
}

#[test]
fn renewals_that_keep_failing_are_reported() {
    let strike = |faults: &mut Faults| faults.unwritable = Some("archive.json");
    assert_reported_while_it_lasts(strike, "can't renew the lease");
}

#[test]
fn base_that_does_not_end_is_reported() {
    let mut world = World::new(0);
    world.options.keep_ms = Some(5_000);
    let process = world.start(0);
    world.wait(20);
    world.cluster.history().stalls_backups = true;
    world.wait(500);
    assert_eq!(reported_failure(&world), None, "a base may take long");
    world.wait(130);
    assert!(reported_failure(&world).is_some_and(|it| it.contains("a base is under way")));
    world.cluster.history().stalls_backups = false;
    world.wait(10);
    assert_eq!(reported_failure(&world), None);
    world.kill(process);
}
