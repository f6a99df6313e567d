//! Background disk work of a process: snapshots, log maintenance, scrubbing, and disk space.

use flotilla_node::DiskSpace;
use flotilla_storage::{Chore, Damage, FailingDisk};

use super::Cluster;
use super::crash_points::CrashPoint;
use crate::check::{bounds, snapshots};
use crate::clock::Micros;
use crate::event::ClusterEvent;
use crate::fault::Fault;
use crate::helper::{Done, Job};
use crate::machine::Incoming;
use crate::marks::Mark;

/// The minimum time between two rounds of log maintenance.
const CHORES_EVERY: Micros = 10_000;
/// The scrubber reads a part of the cold data this often.
const SCRUB_EVERY: Micros = 200_000;
/// The approximate size of that part, bytes.
const SCRUB_BYTES: u64 = 32 << 10;

impl Cluster {
    pub(super) fn do_chores(&mut self, at: usize, boot: u64) {
        let now = self.now;
        let Some(process) = self.machines[at].process_of(boot) else { return };
        if now < process.chores_asked + CHORES_EVERY {
            return;
        }
        process.chores_asked = now;
        let damage = process.log.take_damage();
        self.report_damage(at, boot, damage);
        self.write_waiting(at);
        let Some(process) = self.machines[at].process_of(boot) else { return };
        for chore in std::mem::take(&mut process.failed_chores) {
            process.log.chore_failed(&chore);
            process.lacks_files |= matches!(chore, Chore::Prepare { .. });
        }
        let mut chores = process.log.housekeeping();
        process.node.note_log_on_disk(process.log.live_bytes() / self.config.padding);
        if now >= process.scrubbed + SCRUB_EVERY {
            process.scrubbed = now;
            chores.extend(process.log.scrub(SCRUB_BYTES));
        }
        let is_full = process.log.is_exhausted() || process.frames.iter().any(|frame| frame.waits);
        let news = std::mem::replace(&mut process.lacks_room, is_full) != is_full;
        let reserve = bounds::check_reserve(process);
        for chore in chores {
            self.submit_job(at, Job::Chore(chore));
        }
        if let Err(broken) = reserve {
            self.fail(format!("node {}: {broken}", at + 1));
        }
        if news {
            self.counters.marks.reach(if is_full { Mark::LacksRoom } else { Mark::RoomAgain });
            self.notify_node(at, boot, Incoming::DiskFull { is_full });
        }
        self.report_space(at, boot);
    }

    /// Reports the disk's space to the node while the disk has a limit. Every second machine gets
    /// no report, as under a quota that the kernel does not show; there the log's reserve must
    /// suffice.
    fn report_space(&mut self, at: usize, boot: u64) {
        if !at.is_multiple_of(2) {
            return;
        }
        let limited = self.machines[at].disk.is_limited();
        let free = self.machines[at].disk.free_bytes();
        let Some(process) = self.machines[at].process_of(boot) else { return };
        let is_full = process.log.lacks_room();
        if !limited && !is_full && process.space.is_none() {
            return;
        }
        let space = process.log.space();
        let disk = DiskSpace {
            place: 0,
            total_bytes: 0,
            free_bytes: free.saturating_add(space.needless_bytes),
            free_inodes: None,
            is_full,
            log_bytes: space.log_bytes,
            ready_bytes: space.ready_bytes,
            snapshot_bytes: space.snapshot_bytes,
            all_snapshots_bytes: space.all_snapshots_bytes,
            segment_bytes: space.segment_bytes,
        };
        let told = (limited || is_full).then(|| disk.clone());
        if std::mem::replace(&mut process.space, told) != Some(disk.clone()) {
            self.notify_node(at, boot, Incoming::Disk(disk));
        }
    }

    /// Reports damage that was found while the node runs.
    fn report_damage(&mut self, at: usize, boot: u64, damage: Vec<Damage>) {
        for damage in damage {
            self.counters.rot_found += 1;
            self.trace_line(|| format!("node {}: {damage}", at + 1));
            match damage {
                Damage::Frame { entries, .. } => {
                    for (shard, indexes) in entries {
                        self.notify_node(at, boot, Incoming::Damaged { shard, indexes });
                    }
                }
                Damage::Snapshot { file, .. } => {
                    let (shard, index) = (file.shard, file.meta.index);
                    self.notify_node(at, boot, Incoming::SnapshotDamaged { shard, index });
                }
            }
        }
    }

    /// Queues a job for the helper thread.
    pub(super) fn submit_job(&mut self, at: usize, job: Job) {
        let Some(process) = &mut self.machines[at].process else { return };
        if matches!(&job, Job::Chore(Chore::Load(_))) {
            self.counters.marks.reach(Mark::EntriesCarried);
        }
        if process.helper.give(job) {
            self.begin_job(at);
        }
    }

    fn begin_job(&mut self, at: usize) {
        let boot = self.machines[at].boots;
        if let Some(done) = self.disk_done(at, false) {
            self.schedule(done, ClusterEvent::HelperDone { at, boot });
        }
    }

    pub(super) fn helper_done(&mut self, at: usize, boot: u64) {
        let machine = &mut self.machines[at];
        let current = machine.boots == boot;
        let Some(process) = machine.process.as_mut().filter(|_| current) else { return };
        let mut disk = FailingDisk::new(&mut machine.disk, &mut machine.fails_change);
        let done = process.helper.work(&mut disk);
        if disk.has_failed() {
            self.fired(Fault::SyncError, [at]);
            return match done {
                Err(error) => self.exit_on_disk_error(at, &error),
                Ok(_) => self
                    .fail(format!("node {} keeps running after a failed file operation", at + 1)),
            };
        }
        let more = process.helper.is_busy();
        let point = match &done {
            Ok(Done::Chore(Chore::Remove { .. })) if !process.frames.is_empty() => {
                Some(CrashPoint::FileGone)
            }
            Ok(Done::Stored(_)) => Some(CrashPoint::SnapshotStored),
            Ok(Done::Chunk { .. }) => Some(CrashPoint::ChunkRead),
            _ => None,
        };
        let mut arrived = Ok(());
        let incoming = match done {
            // No injected fault causes this error: a file is missing.
            Err(error) => return self.fail(format!("node {}: the helper failed: {error}", at + 1)),
            Ok(Done::Nothing) => None,
            Ok(Done::Chore(chore)) => {
                process.log.chore_done(&chore);
                process.lacks_files &= !matches!(chore, Chore::Prepare { .. });
                match chore {
                    Chore::Read(read) => {
                        let (shard, from) = (read.shard, read.from);
                        let entries = process.log.finish_read(read);
                        entries.map(|entries| Incoming::EntriesRead { shard, from, entries })
                    }
                    _ => None,
                }
            }
            Ok(Done::ChoreFailed(chore)) => {
                process.failed_chores.push(chore);
                None
            }
            Ok(Done::NoRoom(shard)) => {
                process.log.give_back();
                self.counters.marks.reach(Mark::SnapshotWithoutRoom);
                machine.without_room.insert(shard);
                Some(Incoming::SnapshotFailed { shard })
            }
            Ok(Done::Begun { shard, index, kept }) => {
                if !kept.is_empty() {
                    self.counters.marks.reach(Mark::SnapshotBuiltOn);
                }
                Some(Incoming::SnapshotReused { shard, index, slots: kept })
            }
            Ok(Done::Appended(shard)) => Some(Incoming::SnapshotAppended { shard }),
            Ok(Done::Stored(stored)) => {
                let (shard, index) = (stored.file.shard, stored.file.meta.index);
                // A node that has applied less has received the snapshot from a leader. But a
                // halted replica may have begun its own snapshot before it has dropped its table.
                let receives = process.node.receives_snapshot(shard);
                let mut replicas = process.node.inspect().filter(|it| it.shard == shard);
                if replicas.any(|it| it.applied < index && (receives || !it.halted)) {
                    self.counters.transfers_checked += 1;
                    arrived = self.checkers.transfers.check(at, shard, index);
                }
                // Rot may hit the file while it is written. The scrubber then finds the damage.
                let is_checked = self.config.is_short() && !machine.ever_damaged;
                if let Some(seed) = process.node.hash_seed().filter(|_| is_checked) {
                    self.counters.snapshots_checked += 1;
                    let state = snapshots::state_of(&mut machine.disk, &stored.file, seed);
                    let same = state
                        .map_err(|error| error.to_string())
                        .and_then(|hash| self.checkers.states.on_state(shard, index.0, hash, at));
                    let wrong = |why| format!("node {}'s snapshot of shard {shard}: {why}", at + 1);
                    arrived = arrived.and(same.map(drop).map_err(wrong));
                }
                process.log.snapshot_durable(stored);
                machine.without_room.remove(&shard);
                self.counters.snapshots_made += 1;
                Some(Incoming::SnapshotStored { shard, index })
            }
            Ok(Done::Chunk { shard, index, number, name, result }) => {
                process.log.release_snapshot(&name);
                if let Ok(read) = &result {
                    self.checkers.transfers.on_read(shard, index, number, read);
                }
                if result.is_err() {
                    process.log.snapshot_unreadable(&name);
                    self.counters.marks.reach(Mark::UnreadableChunk);
                }
                Some(Incoming::SnapshotChunk { shard, index, number, result })
            }
        };
        if let Err(broken) = arrived {
            self.fail(broken);
        }
        if more {
            self.begin_job(at);
        }
        if let Some(point) = point {
            self.reach_crash_point(at, point);
        }
        if let Some(incoming) = incoming {
            self.notify_node(at, boot, incoming);
        }
    }
}
