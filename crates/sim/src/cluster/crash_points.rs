//! Crashes that wait for their moment: the power goes just as a file goes, as a log is cut back, or
//! as a snapshot is read or begins to count.
//!
//! What only one order of events may lead to is in danger for a few milliseconds, and a crash at
//! any other time is none of it. So a fault waits for such a moment, on whichever machine it comes.

use super::{Cluster, DOWNTIME_MIN};
use crate::clock::Micros;
use crate::event::{ClusterEvent, FaultEvent};
use crate::fault::Fault;
use crate::random::Random;

/// What a crash waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CrashPoint {
    /// A file was removed while frames of the log are under way.
    FileGone,
    /// A snapshot is durable, and no log begins at it yet.
    SnapshotStored,
    /// A chunk of a snapshot was read, to be sent or to be loaded.
    ChunkRead,
    /// The log has other entries on its disk now in the place of durable ones.
    EntriesReplaced,
    /// The first frame of a segment is under way.
    SegmentBegun,
}

impl CrashPoint {
    const ALL: [Self; 5] = [
        Self::FileGone,
        Self::SnapshotStored,
        Self::ChunkRead,
        Self::EntriesReplaced,
        Self::SegmentBegun,
    ];
}

/// The crashes that wait, each for another kind of moment.
pub(crate) type ArmedCrashes = [Option<ArmedCrash>; CrashPoint::ALL.len()];

/// A crash that waits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ArmedCrash {
    /// So many of these moments pass before.
    skips: u64,
    /// The power goes so much later.
    delay: Micros,
    /// And comes back after so long.
    downtime: Micros,
}

impl Cluster {
    /// From now on the next moment of a kind costs a machine its power.
    pub(crate) fn arm_crash_point(&mut self, random: &mut Random) -> bool {
        let point = *random.pick(&CrashPoint::ALL);
        let skips = *random.pick(&[0, 0, 1, 4]);
        let soon = self.config.disk_latency;
        let delay = if random.chance(50) { 0 } else { random.below(soon.max(1)) };
        let downtime = if random.chance(50) {
            random.between(DOWNTIME_MIN, 8 * DOWNTIME_MIN)
        } else {
            self.fault_duration_from(random)
        };
        self.armed_crashes[point as usize] = Some(ArmedCrash { skips, delay, downtime });
        false
    }

    /// A moment has come on a machine.
    pub(super) fn reach_crash_point(&mut self, at: usize, point: CrashPoint) {
        let may = self.in_fault_phase && !self.are_faults_suspended();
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
        self.counters.fired(Fault::CrashAtMoment);
        let boot = self.machines[at].boots;
        self.after(delay, FaultEvent::PowerOff { at, boot });
        self.after(delay + downtime, ClusterEvent::PowerOn { at });
    }
}
