//! One fault at a time.

use std::time::Duration;

use flotilla_archive::{ChangeId, Segment};

use super::bucket::Bucket;
use super::{Process, World};
use crate::archive::catalog::{Archive, FIRST, LAST};
use crate::archive::choice::Wanted;
use crate::archive::host::Host as _;

const HOUR_MS: i64 = 3_600_000;

/// An archiver that has run for some seconds.
fn running() -> (World, Process) {
    let world = World::new(0);
    let process = world.start(0);
    world.wait(8);
    (world, process)
}

/// An archive whose archiver has stopped in good order.
fn stopped() -> World {
    let (world, process) = running();
    process.shared.finish().expect("the store works");
    world.kill(process);
    world
}

#[track_caller]
fn assert_refused(world: &World, process: Process, advice: &str) {
    world.wait(20);
    assert!(process.exit.get().is_some_and(|text| text.contains(advice)), "{:?}", process.exit);
    assert!(!process.shared.is_admitted());
    world.kill(process);
}

#[track_caller]
fn assert_has_no_hole(world: &World, process: Process) {
    world.assert_current();
    assert_eq!(world.bucket.files("manifest").len(), 1);
    world.kill(process);
}

#[test]
fn without_any_one_segment_the_end_is_refused_and_the_nearest_moment_restores() {
    for number in 0..stopped().bucket.files("/log/").len() {
        let world = stopped();
        let (name, _) = world.bucket.files("/log/").remove(number);
        let state = if number % 2 == 0 { "is missing" } else { "is damaged" };
        if number % 2 == 0 {
            world.bucket.remove(&name);
        } else {
            world.bucket.cut(&name);
        }
        let refusal = world.refusal(Wanted::End);
        assert!(refusal.reason.contains(&format!("{name} {state}")), "{refusal}");
        world.restore(refusal.offers[0].1).expect("the offer holds");
    }
}

#[test]
fn a_restore_waits_out_an_outage_and_calls_a_longer_one_no_damage() {
    let world = stopped();
    world.bucket.faults().down_until = world.machine.now() + Duration::from_mins(2);
    world.restore(Wanted::End).expect("the store returns");
    world.bucket.faults().down_until = Duration::MAX;
    let error = world.restore(Wanted::End).expect_err("the store stays down");
    assert!(error.to_string().contains("unreachable now"), "{error}");
    assert!(world.machine.log().contains("503; trying again"));
}

#[test]
fn times_before_and_after_a_step_of_the_clocks_give_their_writes() {
    for ahead_ms in [HOUR_MS, -HOUR_MS] {
        let (world, process) = running();
        let now = || (world.machine.wall_ms(), world.cluster.history().writes.len());
        let before = now();
        world.wait(1);
        world.step_clocks(ahead_ms, 2);
        world.wait(5);
        let after = now();
        world.wait(5);
        for (ms, writes) in [before, after] {
            assert_eq!(world.restore(Wanted::Time(ms + 1)).expect("one moment"), writes);
        }
        world.refusal(Wanted::Time(after.0 + 600_000));
        assert_has_no_hole(&world, process);
    }
}

#[test]
fn a_time_that_the_clocks_have_shown_twice_is_refused_with_both_moments() {
    let (world, process) = running();
    let ms = world.machine.wall_ms() - 2_100;
    world.step_clocks(-4_000, 8);
    let offers = world.refusal(Wanted::Time(ms)).offers;
    let writes: Vec<_> = offers.iter().map(|(_, offer)| world.restore(*offer).ok()).collect();
    assert_eq!(writes, [Some(12), Some(20)]);
    world.kill(process);
}

#[test]
fn a_base_that_has_a_later_change_is_not_used() {
    let world = stopped();
    let second = world.cluster.history().writes[2];
    world.refusal(Wanted::Before(ChangeId { tick: second.id - 1, number: 0 }));
}

#[test]
fn a_slow_store_and_an_unanswered_write_leave_the_lag_below_ten_seconds() {
    let (world, process) = running();
    world.bucket.faults().latency = Duration::from_secs(2);
    for second in 0..90 {
        world.bucket.faults().unanswered += u32::from(second == 40);
        world.wait(1);
        assert!(world.reported_age() < 10);
    }
    assert_has_no_hole(&world, process);
}

#[test]
fn a_longer_interval_saves_requests() {
    let [often, seldom] = [1, 20].map(|seconds| {
        let mut world = World::new(0);
        world.options.interval = Duration::from_secs(seconds);
        let process = world.start(0);
        world.wait(10);
        world.bucket.faults().requests = 0;
        world.wait(100);
        let requests = world.bucket.faults().requests;
        assert_has_no_hole(&world, process);
        requests
    });
    assert!(often <= 200 && seldom <= 20, "{often} and {seldom} requests");
}

#[test]
fn a_restore_lists_no_hours_before_its_base() {
    let requests = |old_hours: u64| {
        let world = stopped();
        let chain = world.last_segment().expect("there are segments").chain;
        for after in (1..=old_hours).map(|hour| chain - hour * HOUR_MS as u64) {
            let name = Segment::between(chain, after, after + 1).name();
            world.bucket.store().put(&name, Vec::new()).expect("there is room");
        }
        world.bucket.faults().requests = 0;
        for wanted in [Wanted::End, Wanted::Time(chain + 5_000)] {
            world.restore(wanted).expect("the archive is sound");
        }
        world.bucket.faults().requests
    };
    assert_eq!(requests(2), requests(168));
}

#[test]
fn a_spool_that_is_lost_or_damaged_during_an_outage_leaves_no_hole() {
    for spool in [0, 1] {
        let (world, process) = running();
        world.bucket.faults().down_until = world.machine.now() + Duration::from_secs(40);
        world.wait(20);
        world.kill(process);
        let files = world.spools.path().join("0/c1-archive").read_dir().expect("it exists");
        let newest = files.flatten().map(|entry| entry.path()).max().expect("segments wait");
        std::fs::write(newest, "torn").expect("there is room");
        let process = world.start(spool);
        world.wait(40);
        assert_has_no_hole(&world, process);
    }
}

#[test]
fn a_lost_file_ages_the_reported_moment_until_a_new_base_is_stored() {
    for part in ["manifest", ".snap", "/log/"] {
        let (world, process) = running();
        world.wait(30);
        world.bucket.remove(&world.bucket.files(part)[0].0);
        world.bucket.faults().bytes_max = Some(0);
        world.wait(12);
        assert!(world.reported_age() > 30 && world.machine.log().contains("needs a new base"));
        world.bucket.faults().bytes_max = None;
        world.wait(20);
        world.assert_current();
        world.kill(process);
    }
}

#[test]
fn an_archive_without_its_record_restores_and_is_continued() {
    let world = stopped();
    world.bucket.remove("archive.json");
    world.restore(Wanted::End).expect("all data is there");
    let process = world.start(1);
    world.wait(8);
    assert_eq!(world.bucket.files("archive.json").len(), 1);
    assert_has_no_hole(&world, process);
}

#[test]
fn a_record_of_format_1_is_continued_as_format_2() {
    let world = stopped();
    let store = world.bucket.store();
    store.put("archive.json", br#"{"format":1,"cluster":"c1"}"#.to_vec()).expect("there is room");
    let process = world.start(1);
    world.wait(8);
    let record = Archive::open(&store).expect("the store works").record;
    assert_eq!(record.map(|record| record.format), Some(2));
    assert_has_no_hole(&world, process);
}

#[test]
fn a_shorter_keep_frees_a_full_store_without_bulk_deletes() {
    let mut world = World::new(0);
    world.options.keep_ms = Some(40_000);
    let process = world.start(0);
    world.wait(60);
    world.kill(process);
    world.bucket.faults().bytes_max = Some(world.bucket.bytes());
    world.bucket.faults().lacks_bulk_delete = true;
    world.options.keep_ms = Some(10_000);
    let process = world.start(0);
    world.wait(10);
    assert!(world.machine.log().contains("deleting 1 base and"));
    world.assert_current();
    world.kill(process);
}

#[test]
fn clocks_that_leap_ahead_delete_nothing_of_the_kept_time() {
    let mut world = World::new(0);
    world.options.keep_ms = Some(40_000);
    let process = world.start(0);
    world.wait(90);
    world.step_clocks(24 * HOUR_MS, 15);
    assert!(!world.machine.log().contains("deleting"));
    world.wait(40);
    world.kill(process);
    let store = world.bucket.store();
    let mut archive = Archive::open(&store).expect("the store works");
    archive.list(FIRST..=LAST).expect("the store works");
    assert!(world.machine.log().contains("deleting"));
    assert_eq!(archive.faults(&archive.catalog.restorable()), [""; 0]);
}

#[test]
fn a_second_archiver_of_a_place_or_of_a_name_is_refused() {
    let (mut world, first) = running();
    assert_refused(&world, world.start(1), "stop that one first");
    let elsewhere = Bucket::new(world.machine.clone(), 0);
    for place in [1, 2] {
        world.options.place = place;
        assert_refused(&world, world.start_for(&world.cluster, &elsewhere, 2), "its own --name");
    }
    assert_eq!(elsewhere.files(""), []);
    world.options.name = "other".to_owned();
    assert_refused(&world, world.start(3), "pass --name archive");
    assert_has_no_hole(&world, first);
}

#[test]
fn of_two_archivers_that_start_at_once_one_stays() {
    let world = World::new(0);
    world.bucket.faults().latency = Duration::from_millis(400);
    let [first, second] = [0, 1].map(|spool| world.start(spool));
    world.wait(10);
    assert_refused(&world, second, "another archiver");
    assert_has_no_hole(&world, first);
}

#[test]
fn a_clone_is_refused_also_while_the_archiver_is_away() {
    let (mut world, process) = running();
    let [clone, overflown] = [(); 2].map(|()| world.cluster.copy());
    overflown.history().reader.as_mut().expect("there is one").lost = true;
    world.wait(70);
    world.kill(process);
    let cold = world.cluster.copy();
    cold.history().address = "staging";
    let files = world.bucket.files("");
    for (spool, cluster) in (1..).zip([&clone, &overflown, &cold]) {
        assert_refused(&world, world.start_for(cluster, &world.bucket, spool), "a clone");
    }
    assert_eq!(world.bucket.files(""), files);
    world.cluster = clone;
    world.options.takes_over = true;
    let process = world.start(1);
    world.wait(20);
    world.assert_current();
    world.kill(process);
}

#[test]
fn a_base_in_parts_is_stored_once_although_its_last_answer_is_lost() {
    let world = World::new(0);
    world.bucket.faults().has_small_parts = true;
    world.bucket.faults().loses_completions = true;
    let process = world.start(0);
    world.wait(8);
    assert!(world.machine.log().contains("503") && !world.machine.log().contains("has failed"));
    assert_has_no_hole(&world, process);
}

#[test]
fn the_parts_of_a_killed_archiver_are_removed_by_the_next_one() {
    let world = World::new(0);
    world.bucket.faults().has_small_parts = true;
    world.bucket.faults().latency = Duration::from_secs(2);
    let process = world.start(0);
    while world.bucket.bytes_of_parts() == 0 {
        assert!(world.machine.now() < Duration::from_mins(1), "no upload begins");
        world.wait(1);
    }
    world.kill(process);
    assert!(world.bucket.bytes_of_parts() > 0);
    world.bucket.faults().latency = Duration::ZERO;
    let process = world.start(0);
    world.wait(10);
    assert_eq!(world.bucket.bytes_of_parts(), 0);
    assert_has_no_hole(&world, process);
}

#[test]
fn a_chain_with_only_a_base_is_continued_at_its_start() {
    let world = World::new(0);
    world.bucket.faults().unanswered = u32::MAX;
    let process = world.start(0);
    world.wait(8);
    world.kill(process);
    assert_eq!((world.bucket.files("manifest").len(), world.last_segment()), (1, None));
    world.bucket.faults().unanswered = 0;
    let process = world.start(1);
    world.wait(25);
    assert_has_no_hole(&world, process);
}

#[test]
fn an_archiver_without_a_node_warns_and_exits_after_five_minutes() {
    let (world, process) = running();
    world.cluster.history().is_away = true;
    world.wait(295);
    assert_eq!(process.exit.get(), None);
    assert_eq!(world.machine.log().matches("trying again").count(), 5);
    world.wait(10);
    assert!(process.exit.get().is_some_and(|text| text.contains("Start again with --at")));
    world.kill(process);
}

#[test]
fn a_full_store_keeps_its_only_base_and_the_archiver_says_what_to_do() {
    let mut world = stopped();
    let files = world.bucket.files("");
    world.bucket.faults().bytes_max = Some(world.bucket.bytes());
    world.options.keep_ms = Some(1_000);
    let process = world.start(0);
    world.wait(10);
    assert!(world.machine.log().contains("give it room for another base"));
    assert_eq!(world.bucket.files(""), files);
    world.bucket.faults().bytes_max = None;
    world.wait(20);
    assert!(world.machine.log().contains("deleting 1 base and"));
    world.assert_current();
    world.kill(process);
}
