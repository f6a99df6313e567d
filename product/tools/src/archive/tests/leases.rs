//! The lease in stores whose conditional writes are faulty.

use super::World;
use super::bucket::WrongRefusals;
use crate::archive::host::Host as _;
use crate::archive::record::{Record, Writer};
use crate::backup::MANIFEST;

/// The age of the lease in the store, seconds; `None` if it is free.
fn lease_age(world: &World) -> Option<u64> {
    let (_, record) = Record::read(&world.bucket.store()).expect("the store works");
    let writer = record.expect("the archive has a record").writer?;
    Some((world.machine.wall_ms() - writer.renewed_ms) / 1_000)
}

#[test]
fn lease_is_renewed_released_and_taken_over_in_a_store_that_refuses_right_conditions() {
    for refusals in [WrongRefusals::QuotedTags, WrongRefusals::All] {
        let world = World::new(0);
        world.bucket.faults().wrong_refusals = Some(refusals);
        let first = world.start(0);
        world.wait(30);
        assert!(lease_age(&world).is_some_and(|seconds| seconds <= 5), "{refusals:?}");
        let rival = world.start(1);
        world.wait(20);
        assert!(rival.exit.get().is_some_and(|text| text.contains("is writing to")));
        world.kill(rival);
        first.shared.finish().expect("the store works");
        assert_eq!(lease_age(&world), None);
        world.kill(first);
        let successor = world.start(2);
        world.wait(5);
        world.assert_current();
        world.kill(successor);
        let has_warned = world.machine.log().contains("refuses conditional writes");
        assert_eq!(has_warned, refusals == WrongRefusals::All);
    }
}

#[test]
fn unquoted_tag_still_keeps_a_changed_file_from_being_replaced() {
    let world = World::new(0);
    world.bucket.faults().wrong_refusals = Some(WrongRefusals::QuotedTags);
    let store = world.bucket.store();
    let read = || store.get_versioned("file").expect("the store works");
    let replace = |old, text: &str| store.replace("file", old, text.into()).expect("it works");
    assert!(replace(None, "first"));
    let first = read();
    assert!(replace(first.as_ref(), "second"));
    assert!(!replace(first.as_ref(), "third") && !replace(None, "third"));
    assert_eq!(read().map(|file| file.bytes), Some(b"second".into()));
}

#[test]
fn store_that_does_not_keep_the_lease_is_refused_at_the_start() {
    let world = World::new(0);
    world.bucket.faults().drops_records = true;
    let process = world.start(0);
    world.wait(5);
    assert!(process.exit.get().is_some_and(|text| text.contains("does not keep the lease")));
    world.kill(process);
}

#[test]
fn lease_that_cannot_be_renewed_or_released_is_reported() {
    let world = World::new(0);
    let process = world.start(0);
    world.wait(8);
    world.bucket.faults().unwritable = Some("archive.json");
    world.wait(20);
    assert!(world.machine.log().contains("can't renew the lease"));
    let error = process.shared.finish().expect_err("the lease stays");
    assert!(error.to_string().contains("can't release the lease"), "{error}");
    world.kill(process);
}

#[test]
fn archiver_without_the_lease_spares_the_unfinished_base_of_a_faster_rival() {
    let world = World::new(0);
    let first = world.start(0);
    world.wait(10);
    first.shared.finish().expect("the store works");
    world.kill(first);
    for (name, _) in world.bucket.files(MANIFEST) {
        world.bucket.remove(&name);
    }
    let unfinished = world.bucket.files("/base/");
    assert!(!unfinished.is_empty());
    let (_, record) = Record::read(&world.bucket.store()).expect("the store works");
    let rival = Writer {
        lock: "rival".to_owned(),
        process: "the rival".to_owned(),
        renewed_ms: world.machine.wall_ms(),
    };
    // With this interval, the rival's lease outlasts the test.
    let record =
        Record { writer: Some(rival), interval_ms: 600_000, ..record.expect("it was written") };
    world.bucket.faults().written_by_rival = Some(serde_json::to_vec(&record).expect("it is JSON"));
    world.bucket.faults().unwritable = Some("archive.json");
    let second = world.start(0);
    world.wait(30);
    assert!(world.bucket.faults().written_by_rival.is_none(), "the rival has taken the lease");
    assert_eq!(world.bucket.files("/base/"), unfinished);
    world.kill(second);
}
