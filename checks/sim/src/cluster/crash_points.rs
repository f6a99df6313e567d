//! Crash points: the power fails just when a file is removed, a log is truncated, or a snapshot is
//! read or stored.
//!
//! Some orders of writes are vulnerable for only a few milliseconds, which a crash at a random time
//! rarely hits. So the fault arms a crash point, and the next machine that reaches the point
//! crashes.

use super::{Cluster, DOWNTIME_MIN};
use crate::clock::Micros;
use crate::event::{ClusterEvent, FaultEvent};
use crate::fault::Fault;
use crate::random::Random;

/// A step of the storage at which a crash can be armed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CrashPoint {
    /// A file was removed while log frames are in flight.
    FileGone,
    /// A snapshot is durable, and no log starts at it yet.
    SnapshotStored,
    /// A chunk of a snapshot was read, to be sent or to be loaded.
    ChunkRead,
    /// Durable entries were overwritten on disk.
    EntriesReplaced,
    /// The first frame of a segment is in flight.
    SegmentBegun,
    /// A write of the node has begun.
    WriteBegun,
    /// A write has begun before the previous one is durable.
    WritesOverlap,
}

impl CrashPoint {
    /// The points that the fault `CrashAtMoment` arms.
    const COMMON: [Self; 5] = [
        Self::FileGone,
        Self::SnapshotStored,
        Self::ChunkRead,
        Self::EntriesReplaced,
        Self::SegmentBegun,
    ];
}

/// The armed crashes, by crash point.
pub(crate) type ArmedCrashes = [Option<ArmedCrash>; CrashPoint::COMMON.len() + 2];

/// A crash that waits for its crash point.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ArmedCrash {
    /// The number of times that the point is passed without a crash.
    skips: u64,
    /// The time from the crash point to the power loss.
    delay: Micros,
    /// The time until the power returns.
    downtime: Micros,
}

impl Cluster {
    /// Arms a random crash point. Returns false: the fault counts only when the crash happens.
    pub(crate) fn arm_crash_point(&mut self, random: &mut Random) -> bool {
        self.arm(*random.pick(&CrashPoint::COMMON), random);
        false
    }

    /// Arms a crash during a write to the log, or between two overlapping writes.
    pub(crate) fn arm_crash_in_write(&mut self, random: &mut Random) {
        self.arm(*random.pick(&[CrashPoint::WriteBegun, CrashPoint::WritesOverlap]), random);
    }

    fn arm(&mut self, point: CrashPoint, random: &mut Random) {
        let skips = *random.pick(&[0, 0, 1, 4]);
        let soon = self.config.disk_latency;
        let delay = if random.chance(50) { 0 } else { random.below(soon.max(1)) };
        let downtime = if random.chance(50) {
            random.between(DOWNTIME_MIN, 8 * DOWNTIME_MIN)
        } else {
            self.fault_duration_from(random)
        };
        self.armed_crashes[point as usize] = Some(ArmedCrash { skips, delay, downtime });
    }

    /// Schedules the crash of a machine that has reached an armed crash point.
    pub(super) fn reach_crash_point(&mut self, at: usize, point: CrashPoint) {
        let may = self.may_begin_fault();
        let Some(crash) = self.armed_crashes[point as usize].as_mut().filter(|_| may) else {
            return;
        };
        if crash.skips > 0 {
            crash.skips -= 1;
            return;
        }
        let ArmedCrash { delay, downtime, .. } = *crash;
        self.armed_crashes[point as usize] = None;
        self.trace_line(|| format!("fault CrashAtMoment: {point:?} on node {}", at + 1));
        self.fired(Fault::CrashAtMoment, [at]);
        let boot = self.machines[at].boots;
        self.after(delay, FaultEvent::PowerOff { at, boot });
        self.after(delay + downtime, ClusterEvent::PowerOn { at });
    }
}
