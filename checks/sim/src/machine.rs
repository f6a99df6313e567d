//! A simulated machine: a disk and clocks that outlive restarts, and a process with the real node
//! and log.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use flotilla_node::{
    ConnId, DiskSpace, Event, Inspection, Job, MemoryUse, Node, Now, Output, PortKind, ReadChunk,
};
use flotilla_raft::{Index, Time, WriteSeq};
use flotilla_shard::{FEATURE_LEVEL, ShardId, Slot};
use flotilla_storage::{Chore, FrameWrite, Log, MemoryDisk};

use crate::causes::Causes;
use crate::clock::{Clocks, Micros};
use crate::contacts::{Contacts, Postmark};
use crate::helper::Helper;
use crate::poison::{CrashFile, Poison};

/// A process that pauses for no longer than this counts as healthy.
const USUAL_PAUSE: Micros = 20_000;

/// A machine.
#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) disk: MemoryDisk,
    pub(crate) clocks: Clocks,
    pub(crate) crash_file: CrashFile,
    /// The effect of marked requests here, if they have one.
    pub(crate) poison: Option<Poison>,
    /// The highest feature level that the installed program knows.
    pub(crate) known_level: u8,
    /// The node state that counts as one of a level below the served ones.
    pub(crate) outdated_state: Option<Vec<u8>>,
    /// Counts the processes that ran here.
    pub(crate) boots: u64,
    /// The start time of the last process.
    pub(crate) started: Micros,
    /// The last turn in which the node had given up waiting for its lease on users (P19).
    pub(crate) stale_at: Option<Micros>,
    /// The last turn in which the node had every such change.
    pub(crate) current_at: Micros,
    /// The last turn in which that was so long ago that the node may send its clients away (P33).
    pub(crate) cut_off_at: Option<Micros>,
    /// The conditions under which this machine's node may refuse commands.
    pub(crate) causes: Causes,
    /// When the node last wrote a chunk of a snapshot, or read one for a peer.
    pub(crate) last_chunk_at: Micros,
    /// Whether the node has given up a copy, because it stalled or used up the budget.
    pub(crate) gave_up_a_copy: bool,
    pub(crate) process: Option<Process>,
    /// Connections whose peers have not noticed that the process is gone.
    pub(crate) half_open: Vec<(u64, usize)>,
    /// The factor by which the disk is slower than usual.
    pub(crate) disk_slowness: u64,
    /// The disk completes nothing before this moment.
    pub(crate) disk_stalled_until: Micros,
    /// Whether slowness and stalls affect only the log, as if other files had their own queue.
    pub(crate) is_only_log_slow: bool,
    /// Shards whose last snapshot failed on a full disk.
    pub(crate) without_room: BTreeSet<ShardId>,
    /// The fault of the next write or read.
    pub(crate) disk_fault: Option<DiskFault>,
    /// The number of file changes that succeed before one fails, if a failure is armed.
    pub(crate) fails_change: Option<u64>,
    /// Whether the power fails again during the next recovery.
    pub(crate) crashes_in_recovery: bool,
    /// The time after the next start at which the power fails again.
    pub(crate) crashes_after: Option<Micros>,
    /// Whether the disk skips syncs.
    pub(crate) lying: bool,
    /// Writes of the log that were acknowledged, newest last: file, offset and length.
    pub(crate) recent: VecDeque<(Arc<str>, u64, usize)>,
    /// Machines that were there before this one's disk was replaced, and have not met the new one.
    pub(crate) unmet_by: BTreeSet<usize>,
    /// The machine's own disk, while it is not mounted.
    pub(crate) away: Option<Box<Unmounted>>,
    /// When the first frame became durable that a rollback of the disk would lose.
    pub(crate) unannounced_since: Option<Micros>,
    /// The process does nothing before this moment.
    pub(crate) paused_until: Micros,
    /// The maximum duration of a turn, microseconds.
    pub(crate) turn_micros: Micros,
    /// Whether the node has joined a founded cluster.
    pub(crate) founded: bool,
    /// Whether a fault has lost or changed acknowledged data, and the repair is not complete.
    pub(crate) damaged: bool,
    /// Whether the last damage was a wipe, which leaves nothing that could be corrupt.
    pub(crate) was_wiped: bool,
    /// Whether exactly one log frame was made unreadable since the last boot.
    pub(crate) lacks_frame: bool,
    /// Whether a read failed during the last recovery.
    pub(crate) misread: bool,
    /// Whether the disk was ever damaged. The node may find the damage much later.
    pub(crate) ever_damaged: bool,
    /// Whether a read ever failed, which costs payloads at most.
    pub(crate) ever_misread: bool,
    /// Whether a lost replica of this machine has no successor that is a full member yet.
    pub(crate) unsettled: bool,
    /// For how long the node is partitioned together with a leader once it asks for new replicas,
    /// so that the leader cannot commit the change.
    pub(crate) pair_off_for: Option<Micros>,
    /// The error with which the node has refused its damaged disk. Such a node never runs again.
    pub(crate) refused: Option<String>,
    /// Segment files that were ever begun.
    pub(crate) files: BTreeSet<Arc<str>>,
    /// Shards whose cores have requested writes since the last boot, for the trace.
    pub(crate) traced_cores: BTreeSet<ShardId>,
}

/// An unmounted disk, with the fields of its [`Machine`] that describe it.
#[derive(Debug)]
pub(crate) struct Unmounted {
    pub(crate) disk: MemoryDisk,
    pub(crate) recent: VecDeque<(Arc<str>, u64, usize)>,
    pub(crate) files: BTreeSet<Arc<str>>,
}

/// A fault of a disk's next operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskFault {
    /// The next write of the log is made twice.
    Repeats,
    /// The next write of the log fails.
    FailsWrite,
    /// A read fails at the next start, after this many successful reads.
    FailsRead(u64),
    /// The disk completes no more operations.
    Hangs,
}

impl Machine {
    /// Creates a machine that has never booted.
    pub(crate) fn new(clocks: Clocks) -> Self {
        Self {
            disk: MemoryDisk::new(),
            clocks,
            crash_file: CrashFile::default(),
            poison: None,
            known_level: FEATURE_LEVEL,
            outdated_state: None,
            boots: 0,
            stale_at: None,
            current_at: 0,
            cut_off_at: None,
            causes: Causes::default(),
            last_chunk_at: 0,
            gave_up_a_copy: false,
            started: 0,
            unmet_by: BTreeSet::new(),
            process: None,
            half_open: Vec::new(),
            disk_slowness: 1,
            without_room: BTreeSet::new(),
            disk_stalled_until: 0,
            is_only_log_slow: false,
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

    /// Whether the machine runs a member of the founded cluster.
    pub(crate) fn serves(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.node.inspect().next().is_some())
    }

    /// Whether the machine has a fault that others may notice. A short pause is normal, since the
    /// inline driver blocks the process during a write.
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
            || self.process.as_ref().is_some_and(Process::awaits_repair)
    }

    /// The running process, if it belongs to this boot.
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
    /// The bytes of other machines that the node has read.
    pub(crate) contacts: Contacts,
    /// The inputs since the last turn.
    pub(crate) inbox: VecDeque<Incoming>,
    /// The network's id of each connection, and this process's side of it.
    pub(crate) connections: BTreeMap<ConnId, (u64, usize)>,
    /// Dials without a result.
    pub(crate) dialing: BTreeSet<ConnId>,
    pub(crate) last_accepted: u64,
    /// Frames given to the disk, oldest first. The first is being written, or all are.
    pub(crate) frames: VecDeque<Frame>,
    pub(crate) last_written: Micros,
    pub(crate) helper: Helper,
    pub(crate) chores_asked: Micros,
    /// The time of the last report on the links.
    pub(crate) metered_at: Micros,
    /// The time of the scrubber's last read.
    pub(crate) scrubbed: Micros,
    /// The number of scrub rounds after which the scrubber has seen all injected rot.
    pub(crate) sound_after: u64,
    /// Failed chores that are not reported to the log yet.
    pub(crate) failed_chores: Vec<Chore>,
    /// The log's last frame when the repair was complete. The repair is durable with that frame.
    pub(crate) whole_with: Option<u64>,
    /// Whether the last file that the log wanted could not be made.
    pub(crate) lacks_files: bool,
    /// Whether the node was told that the log takes no more writes of clients.
    pub(crate) lacks_room: bool,
    /// Whether a scenario has told the node that its disk is full.
    pub(crate) is_told_full: bool,
    /// The last report of disk space to the node; `None` while the disk has no limit.
    pub(crate) space: Option<DiskSpace>,
    /// The buffer for outputs, reused across turns.
    pub(crate) outputs: Vec<Output>,
    /// Whether a turn is scheduled.
    pub(crate) has_turn_scheduled: bool,
    /// The node's deadline after its last turn.
    pub(crate) deadline: Time,
    /// When a wake is scheduled, if one is.
    pub(crate) wake_at: Option<Micros>,
    /// Consecutive turns without input or output.
    pub(crate) idle_turns: u32,
    /// By shard: the commit index after the last turn, if entries remained to be applied.
    pub(crate) behind: BTreeMap<ShardId, u64>,
    /// The counted work of the last turn.
    pub(crate) turn_work: u64,
    /// Snapshots being loaded, by shard.
    pub(crate) loading: BTreeSet<ShardId>,
    /// The led shards whose tables had a suspended script when they were last readable.
    pub(crate) pending_verdicts: BTreeSet<ShardId>,
    pub(crate) turns: u64,
    /// The node's count of reads by a lease, after the last turn.
    pub(crate) leased_reads: u64,
    /// A hash of all terms and roles, to detect a change.
    pub(crate) roles_hash: u64,
    /// The last traced write of each shard's core.
    pub(crate) traced_writes: BTreeMap<ShardId, WriteSeq>,
    /// The last write of each shard that was traced as durable.
    pub(crate) traced_durable: BTreeMap<ShardId, WriteSeq>,
    /// The last traced state of the replicas.
    pub(crate) traced_states: Vec<Inspection>,
}

impl Process {
    /// Whether the node has submitted all its writes. A write that arrives while a batch is open,
    /// or does not fit, waits for the next batch.
    pub(crate) fn has_given_all(&self) -> bool {
        self.node.unwritten().is_empty()
    }

    /// The node's writes that the disk has not completed.
    pub(crate) fn open_writes(&self) -> usize {
        self.frames.iter().filter(|frame| frame.batch.is_some()).count()
    }

    /// Whether a replica here waits for payloads or a state that its disk has lost.
    fn awaits_repair(&self) -> bool {
        let mut cores = self.node.inspect().filter_map(|replica| self.node.core(replica.shard));
        cores.any(|core| core.damaged() > 0 || core.lacks_state())
    }

    /// Creates a process that has just started.
    pub(crate) fn new(node: Node, log: Log) -> Self {
        Self {
            node,
            log,
            memory_full_since: None,
            contacts: Contacts::default(),
            inbox: VecDeque::new(),
            connections: BTreeMap::new(),
            dialing: BTreeSet::new(),
            last_accepted: 0,
            frames: VecDeque::new(),
            last_written: 0,
            metered_at: 0,
            helper: Helper::default(),
            chores_asked: 0,
            scrubbed: 0,
            sound_after: 0,
            failed_chores: Vec::new(),
            whole_with: None,
            lacks_files: false,
            lacks_room: false,
            is_told_full: false,
            space: None,
            outputs: Vec::new(),
            has_turn_scheduled: false,
            deadline: Time(0),
            wake_at: None,
            idle_turns: 0,
            behind: BTreeMap::new(),
            turn_work: 0,
            loading: BTreeSet::new(),
            pending_verdicts: BTreeSet::new(),
            turns: 0,
            leased_reads: 0,
            roles_hash: 0,
            traced_writes: BTreeMap::new(),
            traced_durable: BTreeMap::new(),
            traced_states: Vec::new(),
        }
    }
}

/// A frame of the log on its way to the disk.
#[derive(Debug)]
pub(crate) struct Frame {
    pub(crate) write: FrameWrite,
    /// The node's batch in it, to be reported.
    pub(crate) batch: Option<u64>,
    /// Whether the frame overwrites durable entries.
    pub(crate) replaces: bool,
    /// Whether the frame is durable and waits for earlier frames.
    pub(crate) done: bool,
    /// Whether the frame, or an earlier one, waits for room for its file.
    pub(crate) waits: bool,
}

/// An input that waits for the node's next turn.
#[derive(Debug)]
pub(crate) enum Incoming {
    Accepted { conn: ConnId, port_kind: PortKind, remote: String, local: String },
    Dialed { conn: ConnId, connected: bool },
    Received { conn: ConnId, bytes: Vec<u8>, peer: Option<(usize, Postmark)> },
    Closed { conn: ConnId },
    Ended { conn: ConnId },
    Congested { conn: ConnId, congested: bool },
    Written { sequence: u64, durable_through: u64 },
    Damaged { shard: ShardId, indexes: Vec<Index> },
    EntriesRead { shard: ShardId, from: Index, entries: Vec<flotilla_raft::Entry> },
    SnapshotDamaged { shard: ShardId, index: Index },
    SnapshotReused { shard: ShardId, index: Index, slots: Vec<(Slot, Slot)> },
    SnapshotAppended { shard: ShardId },
    SnapshotStored { shard: ShardId, index: Index },
    SnapshotFailed { shard: ShardId },
    DiskFull { is_full: bool },
    Disk(DiskSpace),
    Memory(MemoryUse),
    Tcp { conn: ConnId, state: flotilla_node::TcpState },
    DiskProbed,
    Job(Job),
    SnapshotChunk { shard: ShardId, index: Index, number: u32, result: Result<ReadChunk, String> },
}

impl Incoming {
    /// Passes the input to the node. Returns the input's buffer for reuse.
    pub(crate) fn deliver(self, node: &mut Node, now: Now) -> Vec<u8> {
        let mut take = |event| node.handle(now, event);
        match self {
            Self::Received { conn, bytes, .. } => {
                node.handle(now, Event::Received { conn, bytes: &bytes });
                return bytes;
            }
            Self::Tcp { conn, state } => take(Event::Tcp { conn, state }),
            Self::DiskProbed => node.finish_disk_probe(now),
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
            Self::EntriesRead { shard, from, entries } => {
                take(Event::EntriesRead { shard, from, entries });
            }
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
