//! One machine of the world: a disk and clocks that outlive the process on it, and the process:
//! the very node and log that the server runs, with what the server keeps for them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use flotilla_node::{
    ConnId, DiskSpace, Event, Inspection, Job, MemoryUse, Node, Now, Output, PortKind, ReadChunk,
};
use flotilla_raft::{Index, Time, WriteSeq};
use flotilla_shard::{FEATURE_LEVEL, ShardId, Slot};
use flotilla_storage::{Chore, FrameWrite, Log, MemoryDisk};

use crate::clock::{Clocks, Micros};
use crate::helper::Helper;

/// A process that stands still for no longer than this is as well as others.
const USUAL_PAUSE: Micros = 20_000;

/// A machine.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) disk: MemoryDisk,
    pub(crate) clocks: Clocks,
    /// The highest feature level that the program knows which is installed there.
    pub(crate) known_level: u8,
    /// Counts the processes that ran here.
    pub(crate) boots: u64,
    /// When the last process began.
    pub(crate) started: Micros,
    /// The last turn in which the node knew that it may lack a change of users (P19).
    pub(crate) stale_at: Option<Micros>,
    pub(crate) process: Option<Process>,
    /// Connections whose other sides don't know yet that the process is gone.
    pub(crate) half_open: Vec<(u64, usize)>,
    /// By how much the disk is slower than usual.
    pub(crate) disk_slowness: u64,
    /// The disk completes nothing before this moment.
    pub(crate) disk_stalled_until: Micros,
    /// Whether only the log suffers from both: other files are on another queue of it.
    pub(crate) only_log_suffers: bool,
    /// Shards whose last snapshot had no room, and that have had none since.
    pub(crate) without_room: BTreeSet<ShardId>,
    /// What the disk does to the next write or read.
    pub(crate) disk_fault: Option<DiskFault>,
    /// A change of a file fails after so many others, if one is to fail.
    pub(crate) fails_change: Option<u64>,
    /// The power goes once more while the next process reads its log.
    pub(crate) crashes_in_recovery: bool,
    /// The power goes once more so long after the next process has begun.
    pub(crate) crashes_after: Option<Micros>,
    /// The disk pretends to sync.
    pub(crate) lying: bool,
    /// Writes of the log that were acknowledged, newest last: file, offset and length.
    pub(crate) recent: VecDeque<(Arc<str>, u64, usize)>,
    /// Machines that were there before this one's disk was replaced, and have not met the new one.
    pub(crate) unmet_by: BTreeSet<usize>,
    /// The machine's own disk, while it is not mounted.
    pub(crate) away: Option<Box<Unmounted>>,
    /// When the first frame was durable that an image lacks, or that is a lie.
    pub(crate) unannounced_since: Option<Micros>,
    /// The process does nothing before this moment.
    pub(crate) paused_until: Micros,
    /// Every turn takes so long at most, microseconds.
    pub(crate) turn_micros: Micros,
    /// Whether it was seen to belong to a founded cluster.
    pub(crate) founded: bool,
    /// Whether its disk was made to lose or change what had been acknowledged.
    pub(crate) damaged: bool,
    /// Whether its disk was blank when it was spoiled last: nothing there can be damaged.
    pub(crate) was_wiped: bool,
    /// Whether one frame of its log, and nothing else, was made unreadable since its last boot.
    pub(crate) lacks_frame: bool,
    /// Whether a read failed when its log was read last.
    pub(crate) misread: bool,
    /// Whether its disk was ever spoiled: damage may be found much later.
    pub(crate) ever_damaged: bool,
    /// Whether a read ever failed, which costs payloads at most.
    pub(crate) ever_misread: bool,
    /// Whether a replica that died there has no successor that is a member as it should be.
    pub(crate) unsettled: bool,
    /// For how long only a leader is to hear it once it asks for new replicas: what that one begins
    /// will not be committed.
    pub(crate) pair_off_for: Option<Micros>,
    /// Why the node will not run again: it has refused its disk, which had been spoiled.
    pub(crate) refused: Option<String>,
    /// Segment files that were ever begun.
    pub(crate) files: BTreeSet<Arc<str>>,
    /// Shards whose cores have asked for writes since the last boot, for the story.
    pub(crate) traced_cores: BTreeSet<ShardId>,
}

/// An unmounted disk, with the fields of its [`Machine`] that describe it.
#[derive(Debug)]
pub(crate) struct Unmounted {
    pub(crate) disk: MemoryDisk,
    pub(crate) recent: VecDeque<(Arc<str>, u64, usize)>,
    pub(crate) files: BTreeSet<Arc<str>>,
}

/// What a disk does to the next operation of a kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskFault {
    /// It makes the next write of the log twice.
    Repeats,
    /// It fails the next write of the log.
    FailsWrite,
    /// It fails a read at the next start, after so many that succeed.
    FailsRead(u64),
    /// It answers no more.
    Hangs,
}

impl Machine {
    /// A machine that was never switched on.
    pub(crate) fn new(clocks: Clocks) -> Self {
        Self {
            disk: MemoryDisk::new(),
            clocks,
            known_level: FEATURE_LEVEL,
            boots: 0,
            stale_at: None,
            started: 0,
            unmet_by: BTreeSet::new(),
            process: None,
            half_open: Vec::new(),
            disk_slowness: 1,
            without_room: BTreeSet::new(),
            disk_stalled_until: 0,
            only_log_suffers: false,
            disk_fault: None,
            fails_change: None,
            crashes_in_recovery: false,
            crashes_after: None,
            lying: false,
            recent: VecDeque::new(),
            away: None,

            unannounced_since: None,

            paused_until: 0,
            turn_micros: 0,
            founded: false,
            damaged: false,
            ever_damaged: false,
            ever_misread: false,
            was_wiped: false,
            lacks_frame: false,
            misread: false,
            unsettled: false,
            pair_off_for: None,
            refused: None,
            files: BTreeSet::new(),
            traced_cores: BTreeSet::new(),
        }
    }

    /// Whether it runs as a member of the founded cluster.
    pub(crate) fn serves(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.node.inspect().next().is_some())
    }

    /// Whether something is wrong with it that others may notice. A process that writes its log
    /// itself stands still meanwhile, which is usual for a moment.
    pub(crate) fn is_unhealthy(&self, now: Micros) -> bool {
        !self.serves()
            || !self.founded
            || self.unsettled
            || self.lying
            || self.paused_until > now + USUAL_PAUSE
            || self.turn_micros > 0
            || self.disk_slowness > 1
            || self.disk_stalled_until > now
            || self.disk_fault.is_some()
            || self.disk.is_limited()
            || self.process.as_ref().is_some_and(Process::is_hurt)
    }

    /// The running process, if it is that boot's.
    pub(crate) fn process_of(&mut self, boot: u64) -> Option<&mut Process> {
        let current = self.boots == boot;
        self.process.as_mut().filter(|_| current)
    }
}

/// A process.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) node: Node,
    pub(crate) log: Log,
    /// Since when the node is at its memory limit.
    pub(crate) memory_full_since: Option<Micros>,
    /// What has happened since the last turn.
    pub(crate) inbox: VecDeque<Incoming>,
    /// The network's name of each connection, and this side of it.
    pub(crate) connections: BTreeMap<ConnId, (u64, usize)>,
    /// Dials not answered.
    pub(crate) dialing: BTreeSet<ConnId>,
    pub(crate) last_accepted: u64,
    /// Frames given to the disk, oldest first. The first is being written, or all are.
    pub(crate) frames: VecDeque<Frame>,
    pub(crate) last_written: Micros,
    pub(crate) helper: Helper,
    pub(crate) chores_asked: Micros,
    /// When a part of what is cold was read last.
    pub(crate) scrubbed: Micros,
    /// What rots while the process runs was looked at when the scrubber has made so many rounds.
    pub(crate) sound_after: u64,
    /// Chores that failed, to be told to the log later.
    pub(crate) failed_chores: Vec<Chore>,
    /// When all that was damaged had come back, the log's last frame then: with it all is durable.
    pub(crate) whole_with: Option<u64>,
    /// Whether the last file that the log wanted could not be made.
    pub(crate) lacks_files: bool,
    /// Whether the node was told that the log takes no more writes of clients.
    pub(crate) lacks_room: bool,
    /// What the node was told of its disk last; nothing while that had no limit.
    pub(crate) space: Option<DiskSpace>,
    /// Memory of outputs, for the next turn.
    pub(crate) outputs: Vec<Output>,
    /// Whether a turn is scheduled.
    pub(crate) has_turn_scheduled: bool,
    /// When the node wanted to be woken after its last turn.
    pub(crate) deadline: Time,
    /// When a wake is scheduled, if one is.
    pub(crate) wake_at: Option<Micros>,
    /// Turns in a row for which nothing had happened and from which nothing followed.
    pub(crate) idle_turns: u32,
    /// What was committed and not in the table after the last turn, by shard.
    pub(crate) behind: BTreeMap<ShardId, u64>,
    /// Snapshots being loaded, by shard.
    pub(crate) loading: BTreeSet<ShardId>,
    pub(crate) turns: u64,
    /// A word for all terms, roles and commit indexes, to see when one has changed.
    pub(crate) roles_hash: u64,
    /// The last write of each shard's core that was told, for the story.
    pub(crate) traced_writes: BTreeMap<ShardId, WriteSeq>,
    /// The last write of each shard that was told to be on disk.
    pub(crate) traced_durable: BTreeMap<ShardId, WriteSeq>,
    /// What was told of its replicas last, for the story.
    pub(crate) told: Vec<Inspection>,
}

impl Process {
    /// Whether the node has given out all it wants to be written: what comes while a batch is open,
    /// and what one does not take, waits for the next.
    pub(crate) fn has_given_all(&self) -> bool {
        self.node.unwritten().is_empty()
    }

    /// Whether a replica here waits for payloads or a state that its disk has lost.
    fn is_hurt(&self) -> bool {
        let mut cores = self.node.inspect().filter_map(|replica| self.node.core(replica.shard));
        cores.any(|core| core.damaged() > 0 || core.lacks_state())
    }

    /// A process that has just begun.
    pub(crate) fn new(node: Node, log: Log) -> Self {
        Self {
            node,
            log,
            memory_full_since: None,
            inbox: VecDeque::new(),
            connections: BTreeMap::new(),
            dialing: BTreeSet::new(),
            last_accepted: 0,
            frames: VecDeque::new(),
            last_written: 0,
            helper: Helper::default(),
            chores_asked: 0,
            scrubbed: 0,
            sound_after: 0,
            failed_chores: Vec::new(),
            whole_with: None,
            lacks_files: false,
            lacks_room: false,
            space: None,
            outputs: Vec::new(),
            has_turn_scheduled: false,
            deadline: Time(0),
            wake_at: None,
            idle_turns: 0,
            behind: BTreeMap::new(),
            loading: BTreeSet::new(),
            turns: 0,
            roles_hash: 0,
            traced_writes: BTreeMap::new(),
            traced_durable: BTreeMap::new(),
            told: Vec::new(),
        }
    }
}

/// A frame of the log on its way to the disk.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) write: FrameWrite,
    /// The node's batch in it, to be reported.
    pub(crate) batch: Option<u64>,
    /// Whether it puts other entries in the place of durable ones.
    pub(crate) replaces: bool,
    /// Whether it is on the disk, and waits for those before it.
    pub(crate) done: bool,
    /// Whether there is no room yet for its file, or for that of a frame before it.
    pub(crate) waits: bool,
}

/// An event that waits for the next turn.
#[derive(Debug)]
pub(crate) enum Incoming {
    Accepted { conn: ConnId, port_kind: PortKind, remote: String, local: String },
    Dialed { conn: ConnId, connected: bool },
    Received { conn: ConnId, bytes: Vec<u8> },
    Closed { conn: ConnId },
    Ended { conn: ConnId },
    Congested { conn: ConnId, congested: bool },
    Written { sequence: u64, durable_through: u64 },
    Damaged { shard: ShardId, indexes: Vec<Index> },
    SnapshotDamaged { shard: ShardId, index: Index },
    SnapshotReused { shard: ShardId, index: Index, slots: Vec<(Slot, Slot)> },
    SnapshotAppended { shard: ShardId },
    SnapshotStored { shard: ShardId, index: Index },
    SnapshotFailed { shard: ShardId },
    DiskFull { is_full: bool },
    Disk(DiskSpace),
    Memory(MemoryUse),
    Job(Job),
    SnapshotChunk { shard: ShardId, index: Index, number: u32, result: Result<ReadChunk, String> },
}

impl Incoming {
    /// Hands the event to the node. Gives back the bytes that came with it.
    pub(crate) fn deliver(self, node: &mut Node, now: Now) -> Vec<u8> {
        let mut take = |event| node.handle(now, event);
        match self {
            Self::Received { conn, bytes } => {
                node.handle(now, Event::Received { conn, bytes: &bytes });
                return bytes;
            }
            Self::Job(job) => node.finish_job(now, job),
            Self::Accepted { conn, port_kind, remote, local } => {
                take(Event::Accepted { conn, port_kind, remote, local });
            }
            Self::Dialed { conn, connected } => take(Event::Dialed { conn, connected }),
            Self::Closed { conn } => take(Event::Closed { conn }),
            Self::Ended { conn } => take(Event::Ended { conn }),
            Self::Congested { conn, congested } => take(Event::Congested { conn, congested }),
            Self::Written { sequence, durable_through } => {
                take(Event::Written { sequence, durable_through });
            }
            Self::SnapshotReused { shard, index, slots } => {
                take(Event::SnapshotReused { shard, index, slots });
            }
            Self::Damaged { shard, indexes } => take(Event::Damaged { shard, indexes }),
            Self::SnapshotDamaged { shard, index } => take(Event::SnapshotDamaged { shard, index }),
            Self::SnapshotAppended { shard } => take(Event::SnapshotAppended { shard }),
            Self::SnapshotStored { shard, index } => take(Event::SnapshotStored { shard, index }),
            Self::SnapshotFailed { shard } => take(Event::SnapshotFailed { shard }),
            Self::DiskFull { is_full } => take(Event::DiskFull { is_full }),
            Self::Disk(space) => take(Event::Disk(space)),
            Self::Memory(memory) => take(Event::Memory(memory)),
            Self::SnapshotChunk { shard, index, number, result } => {
                take(Event::SnapshotChunk { shard, index, number, result });
            }
        }
        Vec::new()
    }
}
