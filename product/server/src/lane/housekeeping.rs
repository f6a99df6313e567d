//! The lane's work between turns: measures disk, memory and CPU time for the node, reports damage,
//! and starts the log's chores.
//!
//! The node does no IO, so it knows its resources only by these reports. The lane runs this work
//! after a poll and before that turn's events.

use std::time::{Duration, Instant};

use flotilla_node::Event;
use flotilla_storage::Damage;

use crate::config::ServerError;
use crate::lane::Lane;
use crate::text_log::{Level, log_line};
use crate::usage;

/// The least interval between runs of the log's housekeeping.
const CHORES_EVERY: Duration = Duration::from_millis(10);

impl Lane {
    /// Does all housekeeping, unless the last run was recent.
    #[inline]
    pub(super) fn keep_house(&mut self, now: Instant, is_idle: bool) -> Result<(), ServerError> {
        if now.duration_since(self.housekept_at) < CHORES_EVERY {
            return Ok(());
        }
        self.housekept_at = now;
        self.frames.check_directory()?;
        self.tls_switch.take_if(|switch| switch.advance(&self.node, &mut self.network));
        self.credentials.offer_if_due(&mut self.node, now);
        self.report_damage();
        self.feed_meters()?;
        self.measure(now, is_idle);
        let chores = self.files.due_chores(self.frames.log(), now);
        self.node.note_log_on_disk(self.frames.log().live_bytes());
        self.files.begin_chores(chores, self.frames.lacks_file(), now)?;
        self.frames.write_if_needed()?;
        self.notify_disk_full();
        Ok(())
    }

    /// Reports this thread's CPU time, and probes the disk if the node asks for that.
    fn feed_meters(&mut self) -> Result<(), ServerError> {
        let now = self.clock.now();
        let cpu_micros = usage::thread_micros();
        self.node.note_cpu_time(now, cpu_micros);
        self.network.judge_load(Instant::now(), Duration::from_micros(cpu_micros));
        if self.node.take_disk_probe(now) { self.disk_probe.enqueue(()) } else { Ok(()) }
    }

    /// Reports disk space and memory usage to the node, and sets the log's disk budget.
    pub(super) fn measure(&mut self, now: Instant, is_idle: bool) {
        let log = self.frames.log();
        let Some(disk) = self.files.space().measure(log, now, is_idle) else { return };
        let free = disk.free_bytes;
        let now = self.clock.now();
        self.node.handle(now, Event::Disk(disk));
        self.node.note_connections(self.network.accepted_sockets(), self.network.accepted_max());
        if let Some(memory) = &self.memory {
            let memory =
                memory.measure(&mut self.node, self.frames.bytes(), self.network.io_buffers());
            self.node.handle(now, Event::Memory(memory));
            self.defragmentation.on_measurement(&memory, Instant::now());
        }
        // The log may not take the space that snapshots need, and frees spare segments that do.
        let allowance = self.files.space().allowance(free, self.node.reserved_disk_bytes());
        let log = self.frames.log();
        log.allow_files(allowance);
        if allowance < log.space().needless_bytes {
            log.give_back();
        }
    }

    /// Logs damage found at runtime, and reports the damage to the node for repair.
    fn report_damage(&mut self) {
        for damage in self.frames.log().take_damage() {
            log_line(Level::Warning, &damage);
            match damage {
                Damage::Frame { entries, .. } => {
                    for (shard, indexes) in entries {
                        self.network.push_event(Event::Damaged { shard, indexes });
                    }
                }
                Damage::Snapshot { file, .. } => {
                    let shard = file.shard;
                    let index = file.meta.index;
                    self.network.push_event(Event::SnapshotDamaged { shard, index });
                }
            }
        }
    }

    /// Notifies the node when the disk becomes full, and when space is free again.
    fn notify_disk_full(&mut self) {
        let is_full = self.frames.is_full();
        if std::mem::replace(&mut self.was_full, is_full) != is_full {
            self.network.push_event(Event::DiskFull { is_full });
        }
    }
}
