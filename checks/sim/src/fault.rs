//! The classes of faults, and the plans that schedule them.

use std::fmt;

use crate::clock::Micros;
use crate::random::Random;

macro_rules! faults {
    ($($(#[doc = $doc:literal])* $name:ident,)+) => {
        /// One class of fault. Each has a counter that proves that it fired.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Fault {
            $($(#[doc = $doc])* $name,)+
        }

        impl Fault {
            /// All classes, in the order of [`Fault::number`].
            pub const ALL: [Self; [$(stringify!($name)),+].len()] = [$(Self::$name),+];

            /// The variant's name.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$name => stringify!($name),)+
                }
            }
        }
    };
}

faults! {
    /// A node loses its power.
    Crash,
    /// A node that leads a shard loses its power.
    CrashLeader,
    /// A node whose log is being written to loses its power, and is soon back.
    CrashWriter,
    /// A node loses its power at a crash point: a file is removed, entries are replaced, a snapshot
    /// is read or stored, or a segment begins.
    CrashAtMoment,
    /// A node loses its power several times while it starts.
    CrashLoop,
    /// A node loses its power while it reads its log, and reads it again.
    CrashInRecovery,
    /// All nodes lose their power.
    PowerLoss,
    /// A process is killed while it writes its log. Its unsynced writes stay readable, and are lost
    /// if the power fails soon after the restart.
    Kill,
    /// A process pauses for less than an election timeout.
    Pause,
    /// A process pauses for longer than an election timeout.
    LongPause,
    /// Every turn of a process takes long.
    SlowNode,
    /// The network splits into two parts.
    Halves,
    /// A node is cut off.
    Isolate,
    /// A node that leads a shard is cut off.
    IsolateLeader,
    /// A node that leads a shard is cut off together with one other.
    PairOff,
    /// The network splits into two parts, and one node reaches both.
    Bridge,
    /// Every node reaches its two neighbours only.
    Ring,
    /// Bytes pass between two parts in one direction only.
    OneWay,
    /// A node is cut off and comes back, many times in a row.
    Flapping,
    /// Entries of an old term reach a majority, and are replaced [Raft, Figure 8].
    Figure8,
    /// A snapshot transfer is interrupted: its connection breaks, or its sender is cut off.
    TornTransfer,
    /// A connection between nodes breaks.
    Reset,
    /// A client's connection breaks.
    ClientReset,
    /// A client asks for large replies and reads nothing for a while.
    SlowReader,
    /// A link holds all bytes for a while, and then delivers them at once.
    Clog,
    /// Messages between two nodes take long, or those between a leader and all others.
    SlowLink,
    /// Packets between two nodes are lost, and TCP retransmits them after its timeout.
    PacketLoss,
    /// A bit of a message between two nodes is flipped.
    WireFlip,
    /// A message between two nodes arrives twice.
    Duplicate,
    /// A message between two nodes is overtaken by the next one.
    Overtake,
    /// A snapshot chunk or its acknowledgement is lost, and the connection stays open.
    Vanish,
    /// A disk becomes slow.
    SlowDisk,
    /// A disk does not answer for a while.
    DiskStall,
    /// A disk hangs until its machine is restarted.
    DiskHang,
    /// A write of the log is made twice.
    RepeatedWrite,
    /// The disk has no room for another file.
    NoSpace,
    /// A write of the log fails, which ends the process.
    WriteError,
    /// A sync or another change of a file fails, which ends the process. The unsynced data is lost.
    SyncError,
    /// A file can't be read when a node starts; the next attempt succeeds.
    ReadError,
    /// Bits on a disk flip.
    Rot,
    /// An acknowledged write is missing after a restart.
    LostWrite,
    /// An acknowledged write lands at a wrong offset, over other data.
    MisdirectedWrite,
    /// A machine comes back with a blank disk.
    WipedDisk,
    /// So many machines restart without their disks that the others are no majority. The disks
    /// return later.
    Unmounted,
    /// A machine restarts with an older image of its disk.
    OlderDisk,
    /// Syncs report success without effect, and then the power fails.
    LyingSync,
    /// A wall clock jumps.
    ClockJump,
    /// A wall clock freezes for a while.
    FrozenClock,
    /// The wall clocks of a majority, or of all machines, jump ahead by seconds, hours or a year,
    /// and are corrected later.
    ClocksAhead,
    /// A node is replaced by a program that knows the latest feature level.
    Upgrade,
    /// A node is replaced by a program that does not know the latest feature level.
    Downgrade,
    /// An operator wants the cluster to use the latest feature level.
    FinishUpgrade,
    /// A machine comes back at another address, two swap theirs, or all get new ones.
    NewAddress,
    /// One or two machines are asked to stop, and stop when they may.
    Stop,
    /// A further machine is started with the seeds.
    Join,
    /// An operator removes a node, or cancels the removal.
    Leave,
    /// An operator changes the number of replicas, or the time after which a node is replaced.
    ChangeSetting,
    /// All nodes stop, and start with the latest program on disks of a level that it migrates.
    Migration,
    /// A node is at its memory limit for a while.
    MemoryFull,
}

impl Fault {
    /// Whether only a family or a feature draws this fault.
    pub(crate) fn is_opt_in(self) -> bool {
        self >= Self::Upgrade
    }

    /// The index in [`Fault::ALL`].
    pub fn number(self) -> usize {
        self as usize
    }

    /// The fault with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|fault| fault.name() == name)
    }

    /// The reason why the fault is disabled, if it is.
    pub fn obstacle(self) -> Option<&'static str> {
        NOT_SURVIVED_YET.iter().find(|(fault, _)| *fault == self).map(|(_, why)| *why)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The faults that are disabled because the product cannot survive them, each with the reason. No
/// family draws these faults, but a script can. `tests/off.rs` proves that each one does harm, so a
/// fix of the product must remove the fault from the list.
///
/// The list is empty. [`Fault::OlderDisk`] and [`Fault::LyingSync`] leave no trace on the node
/// itself, so they are injected only if all other nodes are reachable and have not restarted; then
/// the peers notice them (P4). Rot of the last frame within 12 ms of its write is not drawn (P3).
pub const NOT_SURVIVED_YET: [(Fault, &str); 0] = [];

/// A fault with its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Planned {
    /// The time since the start of the run.
    pub at: Micros,
    /// The class.
    pub fault: Fault,
    /// The seed of the fault's details, such as its target and duration. Removing another fault
    /// from the plan does not change them.
    pub word: u64,
}

/// The classes of faults that a run draws, and their rate.
#[derive(Clone, Debug)]
pub(crate) struct FaultMix {
    /// Faults begin after this time.
    pub(crate) from: Micros,
    /// The usual time between two faults, microseconds.
    pub(crate) every: Micros,
    /// The classes, with their weights.
    pub(crate) weights: Vec<(Fault, u64)>,
}

impl FaultMix {
    pub(crate) fn add(&mut self, weights: &[(Fault, u64)]) {
        self.weights.extend_from_slice(weights);
    }

    /// Draws the time, class and seed of each fault.
    pub(crate) fn plan(&self, until: Micros, random: &mut Random) -> Vec<Planned> {
        let allowed = self.weights.iter().filter(|(fault, _)| fault.obstacle().is_none());
        let weights: Vec<(Fault, u64)> = allowed.copied().collect();
        let total: u64 = weights.iter().map(|(_, weight)| weight).sum();
        let mut plan = Vec::new();
        let mut at = self.from;
        while total > 0 && at < until {
            let mut drawn = random.below(total);
            let chosen = weights.iter().find(|(_, weight)| {
                let here = drawn < *weight;
                drawn = drawn.saturating_sub(*weight);
                here
            });
            let (fault, _) = *chosen.expect("it is drawn below the sum of the weights");
            plan.push(Planned { at, fault, word: random.word() });
            at += random.heavy_tailed(self.every);
        }
        plan
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_are_many_and_each_has_its_own_name_and_number() {
        assert!(Fault::ALL.len() - NOT_SURVIVED_YET.len() >= 30);
        for (number, fault) in Fault::ALL.into_iter().enumerate() {
            assert_eq!(fault.number(), number);
            assert_eq!(Fault::named(fault.name()), Some(fault));
        }
    }
}
