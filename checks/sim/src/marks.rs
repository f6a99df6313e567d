//! Coverage marks: named rare branches. A batch of seeds lists the marks that it never reached,
//! which shows when a change has made the simulator too tame.

macro_rules! marks {
    ($($(#[doc = $doc:literal])* $name:ident,)+) => {
        /// A rare event that some runs must reach.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mark {
            $($(#[doc = $doc])* $name,)+
        }

        impl Mark {
            /// All marks.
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

marks! {
    /// A node crashed before the cluster was founded.
    CrashBeforeFounding,
    /// A blocking command of a session timed out.
    BlockedInVain,
    /// A command was refused at the memory limit.
    NoMemory,
    /// A command was denied by the ACL.
    Denied,
    /// A client without the password was refused.
    StrangerRefused,
    /// A limit stopped a script.
    ScriptStopped,
    /// The replicas repeated a script after its trial.
    ScriptRepeated,
    /// A kill ended the script of a session.
    ScriptKilled,
    /// A session got `BUSY`.
    BehindScript,
    /// A crash left part of a frame on the disk.
    TornFrame,
    /// A crash came in the middle of the work on a file.
    TornFile,
    /// A crash lost a creation, rename or removal of a file, because the directory was not synced.
    LostName,
    /// Recovery cut a tail that was never acknowledged.
    CutTail,
    /// Recovery found a frame that was still in flight at the crash.
    UnreportedFrame,
    /// The cluster has reached a feature level that it was not founded with.
    LevelRaised,
    /// A program refused a disk of a later feature level.
    RefusedLevel,
    /// A node refused a link with a program that does not know the cluster's feature level.
    RefusedLinkOfLevel,
    /// Recovery refused a damaged disk.
    RefusedDisk,
    /// A node gave up, since its disk had been wiped.
    RefusedNewborn,
    /// A replica came up with entries whose payloads could not be read.
    CameUpDamaged,
    /// A replica booted that may have lost a vote or an acknowledged entry.
    CameUpLost,
    /// A replica came up with a snapshot that could not be read.
    CameUpStateless,
    /// Payloads that were damaged came back from a peer.
    EntriesRepaired,
    /// A disk that had lost data got a new identity.
    DiskRenewed,
    /// A blank disk was not allowed to replace an unmounted one.
    KeptOut,
    /// A disk was damaged without harm.
    HarmlessDamage,
    /// A frame of the log waited for a file, since the disk was full.
    FrameWaits,
    /// There was more to write than one frame takes.
    WriteLeft,
    /// A log could not grow, since the disk was full.
    LacksRoom,
    /// There was room again.
    RoomAgain,
    /// A follower took no more entries until a snapshot had made its log shorter.
    LogFull,
    /// There was no room for a snapshot.
    SnapshotWithoutRoom,
    /// A client was told that the leader's disk was full.
    NoRoom,
    /// A file of a snapshot could not be read.
    UnreadableChunk,
    /// A snapshot kept parts of the one before it.
    SnapshotBuiltOn,
    /// A node took a snapshot from another.
    SnapshotInstalled,
    /// A replica held a read lease.
    LeaseHeld,
    /// A node crashed while it read a snapshot.
    CrashWhileLoading,
    /// A segment file was used again.
    SegmentRecycled,
    /// Old entries were read for relocation.
    EntriesCarried,
    /// A durable entry was replaced by one of another term.
    EntryReplaced,
    /// An uncommitted entry on a majority of disks was replaced [Raft §5.4.2, Figure 8].
    MajorityReplaced,
    /// Two nodes led the same shard at one moment, in different terms.
    TwoLeaders,
    /// A leader began a transfer to its shard's preferred leader.
    LeadGoesHome,
    /// A leader began with entries of older terms that were not committed.
    LeaderWithOldEntries,
    /// A frame was done before an older one.
    FramesOutOfOrder,
    /// A sealing frame was in flight together with another frame.
    SealUnderWay,
    /// A node closed a link that delivered corrupt bytes.
    LinkRefused,
    /// A node closed a link on which a frame was lost, duplicated or reordered.
    FrameOutOfTurn,
    /// A node stopped reading from a connection.
    ReaderPaused,
    /// Replies piled up that a client did not read.
    Congested,
    /// A client that had half-closed its connection got all its replies.
    HalfClosed,
    /// A process ended by itself, since its disk failed.
    DiskDeath,
    /// A request was held until its node gave up: `UNCERTAIN`.
    Uncertain,
    /// A request was refused without a leader: `CLUSTERDOWN`.
    ClusterDown,
    /// A request was refused while a node started: `LOADING`.
    Loading,
    /// A client followed `MOVED`.
    Moved,
    /// A key expired between two reads.
    Expired,
    /// A quorum made progress without the rest.
    QuorumAlone,
    /// Only one node reached all others, and had to serve everything.
    BridgeAlone,
    /// A shard came to a term above 20.
    HighTerm,
}

impl Mark {
    /// The mark with this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|mark| mark.name() == name)
    }
}

/// How often each mark was reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marks([u64; Mark::ALL.len()]);

impl Default for Marks {
    fn default() -> Self {
        Self([0; Mark::ALL.len()])
    }
}

impl Marks {
    /// Counts a mark once.
    pub(crate) fn reach(&mut self, mark: Mark) {
        self.0[mark as usize] += 1;
    }

    /// Adds to a mark's count.
    pub fn add_to(&mut self, mark: Mark, count: u64) {
        self.0[mark as usize] += count;
    }

    /// A mark's count.
    pub fn count(&self, mark: Mark) -> u64 {
        self.0[mark as usize]
    }

    /// Adds another run's counts.
    pub fn add(&mut self, other: &Self) {
        for (mine, theirs) in self.0.iter_mut().zip(other.0) {
            *mine += theirs;
        }
    }

    /// The marks that were never reached.
    pub fn unreached(&self) -> impl Iterator<Item = Mark> {
        Mark::ALL.into_iter().filter(|mark| self.count(*mark) == 0)
    }
}
