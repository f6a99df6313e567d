//! Disk use is bounded: under overwrites with snapshots, and when a shard can't be snapshotted.

use flotilla_raft::{Index, Term};
use flotilla_shard::ShardId;
use flotilla_storage::{Chore, Options, inspect_segment};

use crate::support::{Lane, entry, files, meta, small, write};

#[test]
fn endless_overwrites_with_snapshots_stay_within_a_few_segments() {
    let mut lane = Lane::new(small());
    let mut most = 0;
    for index in 1..1500 {
        lane.turn(&[write(1, 1, index, index), write(2, 1, index, index)]);
        for shard in lane.log.oldest_live_shards() {
            lane.reset(shard, &meta(index, 1));
        }
        lane.chores();
        most = most.max(lane.disk.used_bytes());
    }
    assert!(most < 8 * (32 << 10), "{most} bytes were used");
    assert!(lane.log.disk_bytes() <= most && lane.log.live_bytes() < 3 * (32 << 10));
    assert!(lane.log.bytes_since_snapshot() < 64 << 10);
    lane.reopen();
}

/// Snapshots free several segments at once, and the log grows as long again. It had new files made
/// and filled each time, which was as much work for the disk as the log itself.
#[test]
fn a_log_that_grows_and_shrinks_keeps_its_files_while_there_is_room() {
    let mut lane = Lane::new(Options { max_segments: 8, ..small() });
    let grow_and_shrink = |lane: &mut Lane, cycle: u64| {
        let mut files_made = 0;
        for index in cycle * 25 + 1..=cycle * 25 + 25 {
            lane.turn(&[write(1, 1, index, index)]);
            if index % 25 == 0 {
                lane.reset(ShardId(1), &meta(index, 1));
            }
            let chores = lane.log.housekeeping();
            files_made += chores.iter().filter(|it| matches!(it, Chore::Prepare { .. })).count();
            crate::support::run_all(&mut lane.disk, &mut lane.log, chores);
        }
        files_made
    };
    assert!(grow_and_shrink(&mut lane, 0) > 2, "it grows by several");
    let made: usize = (1..10).map(|cycle| grow_and_shrink(&mut lane, cycle)).sum();
    assert!(made <= 3, "{made} files: one where it grows by more than before");
    // At rest, once it is said and attested what is not needed, it leaves the room to others.
    (0..3).for_each(|_| lane.turn(&[]));
    for _ in 0..=301 {
        let chores = lane.log.scrub(1 << 20).into_iter().collect();
        crate::support::run_all(&mut lane.disk, &mut lane.log, chores);
    }
    assert!(grow_and_shrink(&mut lane, 10) > 2);
    assert_eq!(grow_and_shrink(&mut lane, 11), 0);
    lane.log.give_back();
    grow_and_shrink(&mut lane, 12);
    assert!(grow_and_shrink(&mut lane, 13) > 2, "a full disk is not kept full");
    lane.reopen();
}

#[test]
fn without_snapshots_the_log_grows_and_names_who_keeps_it() {
    let mut lane = Lane::new(Options { max_segments: 1000, ..small() });
    for index in 1..40 {
        lane.turn(&[write(1, 1, index, index)]);
        lane.chores();
    }
    assert_eq!(lane.log.oldest_live_shards(), [ShardId(1)]);
    let before = lane.log.live_bytes();
    assert!(before > 4 * (32 << 10));
    assert!(lane.log.shard_bytes_since_snapshot(ShardId(1)) > 0);
    lane.reset(ShardId(1), &meta(39, 1));
    assert_eq!(lane.log.shard_bytes_since_snapshot(ShardId(1)), 0);
    // One frame makes it durable, the next says so, the third attests that.
    for term in 2..6 {
        lane.turn(&[write(2, term, 1, 1)]);
    }
    lane.chores();
    assert!(lane.log.live_bytes() < 3 * (32 << 10), "{}", lane.log.live_bytes());
    lane.reopen();
}

/// On a full disk clients' writes are refused until there is room, so there may be no other frame.
#[test]
fn a_log_at_rest_frees_what_a_snapshot_has_left_behind() {
    // The last of so many frames leaves more or less of its segment.
    for count in 40..48 {
        let options = Options { spare_segments: 2, max_segments: 1000, ..small() };
        let mut lane = Lane::new(options);
        for index in 1..=count {
            lane.turn(&[write(1, 1, index, index)]);
            lane.chores();
        }
        lane.reset(ShardId(1), &meta(count, 1));
        lane.log.give_back();
        let (before, last) = (lane.log.disk_bytes(), lane.log.sequence());
        assert!(before > 6 * (32 << 10));
        lane.write_waiting();
        lane.chores();
        assert!(lane.log.disk_bytes() <= 4 * (32 << 10), "{count}: {}", lane.log.disk_bytes());
        // One frame says it, and one attests that; some more where these begin a segment.
        assert!(lane.log.sequence() <= last + 5, "{count}");
        lane.reopen();
    }
}

#[test]
fn an_idle_shard_is_relocated_and_keeps_vote_and_entries() {
    let mut lane = Lane::new(small());
    lane.turn(&[write(5, 3, 1, 20)]);
    let (mut most, mut relocated) = (0, 0);
    for index in 1..600 {
        lane.turn(&[write(1, 1, index, index)]);
        if index % 5 == 0 {
            lane.reset(ShardId(1), &meta(index, 1));
        }
        let chores = lane.log.housekeeping();
        relocated += chores.iter().filter(|chore| matches!(chore, Chore::Load(_))).count();
        crate::support::run_all(&mut lane.disk, &mut lane.log, chores);
        most = most.max(lane.disk.used_bytes());
        if index % 50 == 0 {
            lane = lane.reopen();
        }
    }
    assert!(relocated > 20 && most < 9 * (32 << 10), "{relocated} loads, {most} bytes");
    let shard = &lane.twin.shards[&ShardId(5)];
    assert_eq!((shard.hard_state.term, shard.entries.len()), (Term(3), 20));
    assert_eq!(shard.entries[19], entry(ShardId(5), 20, 3));
}

/// An empty result would cost the follower that waits for these entries a whole snapshot.
#[test]
fn read_that_meets_a_relocation_is_repeated() {
    let mut lane = Lane::new(small());
    lane.turn(&[write(5, 3, 1, 20)]);
    let begin = |lane: &Lane| lane.log.read_entries(ShardId(5), Index(1), 1);
    let finish = |lane: &mut Lane, mut chore: Chore| {
        chore.run(&mut lane.disk).expect("the disk has space");
        lane.log.chore_done(&chore);
        let Chore::Read(read) = chore else { return None };
        lane.log.finish_read(read).map(|entries| entries.first().cloned())
    };
    let repeat = |lane: &mut Lane| -> Vec<_> {
        lane.log.housekeeping().into_iter().filter_map(|it| finish(lane, it)).collect()
    };
    let expected = [Some(entry(ShardId(5), 1, 3))];
    let (slow, mut repeated) = (begin(&lane), 0);
    for index in 1..100 {
        let frame = lane.log.append(None, &[]);
        let early = begin(&lane);
        let answer = finish(&mut lane, early);
        repeated += u32::from(answer.is_none());
        lane.store(frame);
        lane.turn(&[write(1, 1, index, index)]);
        lane.reset(ShardId(1), &meta(index, 1));
        assert_eq!(answer.into_iter().chain(repeat(&mut lane)).collect::<Vec<_>>(), expected);
    }
    assert!(repeated > 0, "some read comes before the write of its frame");
    assert_eq!(finish(&mut lane, slow), None, "its segment has been reused");
    assert_eq!(repeat(&mut lane), expected);
    assert_eq!(lane.log.take_damage(), []);
}

#[test]
fn a_segment_that_is_being_read_is_not_used_again() {
    let mut lane = Lane::new(small());
    lane.turn(&[write(5, 3, 1, 20)]);
    let mut open = None;
    for index in 1..200 {
        lane.turn(&[write(1, 1, index, index)]);
        lane.reset(ShardId(1), &meta(index, 1));
        for mut chore in lane.log.housekeeping() {
            if matches!(chore, Chore::Load(_)) {
                // It is slow, and what it reads dies meanwhile.
                lane.reset(ShardId(5), &meta(20, 3));
                open = Some(chore);
            } else {
                chore.run(&mut lane.disk).expect("a chore");
                lane.log.chore_done(&chore);
            }
        }
    }
    let mut load = open.expect("something was to be relocated");
    let held = lane.log.disk_bytes();
    load.run(&mut lane.disk).expect("it is still there");
    lane.log.chore_done(&load);
    lane.chores();
    assert!(lane.log.disk_bytes() < held / 4);
    lane.reopen();
}

#[test]
fn what_is_mostly_live_is_not_relocated() {
    let mut lane = Lane::new(Options { max_segments: 2, segment_bytes: 256 << 10, ..small() });
    for index in 0..150 {
        // About a block of entries in each frame.
        lane.turn(&[write(1, 1, index * 40 + 1, index * 40 + 40)]);
        let loads = lane.log.housekeeping().into_iter();
        assert!(lane.log.bytes_since_snapshot() > 0);
        assert_eq!(loads.filter(|chore| matches!(chore, Chore::Load(_))).count(), 0);
    }
    assert!(lane.log.live_bytes() > 4 * (256 << 10));
}

#[test]
fn an_entry_larger_than_a_segment_gets_a_segment_of_its_own() {
    let mut lane = Lane::new(small());
    for index in 1..4 {
        let (shard, mut turn) = write(1, 1, index, index);
        turn.entries[0].payload = flotilla_raft::Payload::new(vec![index as u8; 100 << 10]);
        lane.turn(&[(shard, turn), write(2, 1, index, index)]);
    }
    let mut lane = lane.reopen();
    lane.reset(ShardId(1), &meta(3, 1));
    lane.reset(ShardId(2), &meta(3, 1));
    for term in 2..6 {
        lane.turn(&[write(2, term, 4, 4)]);
        lane.chores();
    }
    assert!(lane.disk.used_bytes() < 5 * (32 << 10), "{}", lane.disk.used_bytes());
    lane.reopen();
}

#[test]
fn a_removed_shard_is_gone_after_the_next_frame() {
    let mut lane = Lane::new(small());
    lane.turn(&[write(1, 1, 1, 3), write(2, 1, 1, 3)]);
    lane.reset(ShardId(1), &meta(2, 1));
    lane.log.remove_shard(ShardId(1));
    lane.turn(&[write(2, 1, 4, 4)]);
    lane.twin.shards.remove(&ShardId(1));
    lane.seal();
    lane.chores();
    assert_eq!(lane.log.snapshot_file(ShardId(1)), None);
    assert!(crate::support::files(&mut lane.disk, ".snap").is_empty());
    let mut lane = lane.reopen();
    lane.turn(&[write(1, 9, 1, 1)]);
    let lane = lane.reopen();
    assert_eq!(lane.twin.last(ShardId(1)), (Index(1), Term(9)));
}

#[test]
fn a_chore_that_fails_is_given_out_again() {
    let mut lane = Lane::new(small());
    let chores = lane.log.housekeeping();
    assert!(matches!(&chores[..], [Chore::Prepare { .. }]), "{chores:?}");
    assert!(lane.log.housekeeping().is_empty());
    lane.log.chore_failed(&chores[0]);
    let again = lane.log.housekeeping();
    assert!(matches!(&again[..], [Chore::Prepare { .. }]));
    let ready = lane.log.ready_bytes();
    crate::support::run_all(&mut lane.disk, &mut lane.log, again);
    assert_eq!(lane.log.ready_bytes(), ready + (32 << 10));
}

#[test]
fn entries_of_many_frames_are_relocated_as_one_run() {
    let idle = ShardId(5);
    let mut lane = Lane::new(Options {
        relocation_frame_bytes: 64 << 10,
        relocation_load_bytes: 64 << 10,
        max_segments: 6,
        ..small()
    });
    for index in 1..=20 {
        lane.turn(&[write(idle.0, 1, index, index)]);
    }
    for index in 1..200 {
        lane.turn(&[write(1, 1, index, index)]);
        lane.reset(ShardId(1), &meta(index, 1));
        lane.chores();
    }
    let mut relocated = Vec::new();
    for file in files(&mut lane.disk, ".log") {
        let view = inspect_segment(&mut lane.disk, &file).expect("it can be read");
        let records = view.frames.into_iter().flat_map(|frame| frame.records);
        relocated.extend(records.filter(|(shard, _)| *shard == Some(idle)).map(|(_, what)| what));
    }
    relocated.retain(|what| what.ends_with("again"));
    assert!((1..=8).contains(&relocated.len()), "{relocated:?}");
    lane.reopen();
}
