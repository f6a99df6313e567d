//! The log and snapshots on a real directory, written inline and by the writer thread.

mod injected;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flotilla_disk::{FileDisk, WriteMode};
use flotilla_node::{ReadChunk, SnapshotChunk, WriteBatch};
use flotilla_raft::{
    Configuration, Entry, EntryKind, HardState, Index, Payload, ReplicaId, SnapshotMeta, Term,
    Write, WriteSeq,
};
use flotilla_shard::ShardId;
use flotilla_storage::{Disk as _, Log, Options, RecoveredLane, SnapshotFile};
use mio::{Poll, Token, Waker};

use crate::frames::Frames;
use crate::helper::{self, Job, JobOutcome};
use crate::probe::Probe;

const SHARD: ShardId = ShardId(1);

fn recover(directory: &Path, mode: WriteMode, seed: u64) -> (Log, RecoveredLane) {
    recover_with(directory, mode, seed, 64 << 10)
}

fn recover_with(
    directory: &Path,
    mode: WriteMode,
    seed: u64,
    segment_bytes: u64,
) -> (Log, RecoveredLane) {
    let mut disk = FileDisk::new(directory, mode);
    let options = Options { segment_bytes, ..Options::default() };
    Log::recover(&mut disk, options, seed).expect("the log is whole")
}

/// Returns a batch with one entry.
pub(crate) fn batch(sequence: u64) -> WriteBatch {
    let entry = Entry {
        index: Index(sequence),
        term: Term(1),
        kind: EntryKind::Normal,
        payload: Payload::new(vec![sequence as u8; 3_000]),
    };
    let write = Write {
        seq: WriteSeq(sequence),
        hard_state: HardState { term: Term(1), voted_for: Some(ReplicaId(1)) },
        snapshot: None,
        entries: vec![entry],
    };
    let (removed, renewed) = (Vec::new(), Vec::new());
    WriteBatch { sequence, node_state: None, removed, renewed, writes: vec![(SHARD, write)] }
}

/// Polls `look` until it returns a value; panics if that takes too long.
pub(crate) fn wait_for<T>(mut look: impl FnMut() -> Option<T>) -> T {
    let until = Instant::now() + Duration::from_secs(20);
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < until, "timed out");
        std::thread::yield_now();
    }
}

fn waker(poll: &Poll) -> Arc<Waker> {
    Arc::new(Waker::new(poll.registry(), Token(0)).expect("a waker"))
}

/// Creates the file that the log waits for, as the helper does for the lane.
fn make_file(frames: &mut Frames, disk: &mut FileDisk) {
    if let Some((name, bytes)) = frames.next_file(Instant::now()) {
        let names = disk.list().expect("the directory can be read");
        assert!(!names.iter().any(|there| **there == *name), "the lane did not create the file");
        let made = disk.create_unfilled(&name, bytes).map_err(|error| error.to_string());
        frames.on_file(made).expect("the disk has space");
    }
}

#[test]
fn frames_come_back_however_they_were_written() {
    let poll = Poll::new().expect("a poller");
    let waker = waker(&poll);
    let directory = tempfile::tempdir().expect("a directory for the test");
    let probe = Probe::measure_disk(directory.path()).expect("a writable directory");
    let slow_disk_micros = 1_000;
    for (name, mode, sync_micros) in [
        ("inline", probe.mode, 0),
        ("thread", probe.mode, slow_disk_micros),
        ("synced", WriteMode::WriteThenSync, 0),
        ("synced by the thread", WriteMode::WriteThenSync, slow_disk_micros),
    ] {
        let path = directory.path().join(name);
        std::fs::create_dir(&path).expect("the disk has space");
        let (log, lane) = recover(&path, mode, 7);
        assert!(lane.fresh);
        let mut disk = FileDisk::new(&path, mode);
        let frames = Frames::new(log, disk.another(), sync_micros, waker.clone());
        let mut frames = frames.expect("a thread");
        let count = 60;
        for sequence in 1..=count {
            frames.append(&batch(sequence)).expect("the disk has space");
            make_file(&mut frames, &mut disk);
            let written = wait_for(|| {
                frames.collect().expect("the disk has space");
                frames.next_written()
            });
            assert_eq!(written, sequence);
        }
        assert!(frames.seal_due().is_some(), "the last frame is not attested");
        frames.finish().expect("the disk has space");
        let (_, lane) = recover(&path, mode, 8);
        assert_eq!(lane.shards[&SHARD].entries.len() as u64, count, "{name}");
        assert_eq!(lane.report.cut, None);
    }
}

fn chunk(content: &[u8]) -> SnapshotChunk {
    SnapshotChunk { slots: None, content: content.to_vec() }
}

#[test]
fn a_snapshot_is_written_completed_and_read_by_the_helper() {
    let poll = Poll::new().expect("a poller");
    let directory = tempfile::tempdir().expect("a directory for the test");
    let mode = Probe::measure_disk(directory.path()).expect("a writable directory").mode;
    let (mut log, _) = recover(directory.path(), mode, 7);
    let helper =
        helper::start("helper thread", FileDisk::new(directory.path(), mode), waker(&poll));
    let helper = helper.expect("a thread");
    let enqueue = |job| helper.enqueue(job).expect("the thread runs");
    let answer = || wait_for(|| helper.take().expect("the thread runs"));

    let configuration = Configuration { voters: vec![ReplicaId(1)], ..Configuration::default() };
    let meta = SnapshotMeta { index: Index(5), term: Term(1), configuration };
    for complete in [false, true] {
        let (writer, name) = log.snapshot_writer(SHARD, meta.clone());
        enqueue(Job::Begin { shard: SHARD, writer: Box::new(writer), name, upon: None });
        enqueue(Job::Append { shard: SHARD, chunk: chunk(&[1; 10_000]) });
        assert!(matches!(answer(), JobOutcome::Appended { .. }));
        if !complete {
            enqueue(Job::Abort { shard: SHARD });
        }
    }
    enqueue(Job::Append { shard: SHARD, chunk: chunk(b"second") });
    assert!(matches!(answer(), JobOutcome::Appended { .. }));
    enqueue(Job::Finish { shard: SHARD });
    let JobOutcome::Stored(stored) = answer() else { panic!("expected a stored snapshot") };
    let file = stored.file;
    let names: Vec<_> = std::fs::read_dir(directory.path())
        .expect("the path exists")
        .map(|entry| entry.expect("the path exists").file_name().into_string().expect("plain"))
        .filter(|name| name.contains("snap"))
        .collect();
    assert_eq!(names, std::slice::from_ref(&file.name), "the aborted file is removed");

    let expected = [Some(chunk(&[1; 10_000])), Some(chunk(b"second")), None];
    for (number, expected) in (0..).zip(expected) {
        enqueue(Job::Read { file: Box::new(file.clone()), number });
        let JobOutcome::Chunk { result, .. } = answer() else { panic!("expected a chunk") };
        let digest = file.digest;
        assert_eq!(result, Ok(ReadChunk { digest, chunks: 2, chunk: expected }));
    }
    let gone = SnapshotFile { name: "gone.snap".to_owned(), ..file };
    enqueue(Job::Read { file: Box::new(gone), number: 0 });
    let JobOutcome::Chunk { result, .. } = answer() else { panic!("expected a chunk") };
    assert!(result.expect_err("there is no such file").contains("gone.snap"));
}
