//! The events of a run, grouped by the part of the world that handles them.
//!
//! `at` is the index of a machine. `boot` counts that machine's processes, so that an event for a
//! process that has ended is ignored. `id` names a connection of the network.

use flotilla_node::PortKind;

use crate::clock::Micros;
use crate::network::Party;

/// An entry of the event queue. The first three concern several parts of the world.
#[derive(Debug)]
pub(crate) enum Event {
    /// A node runs one turn.
    Turn {
        at: usize,
        boot: u64,
    },
    /// Bytes from one side of a connection may have arrived.
    Arrive {
        id: u64,
        side: usize,
    },
    /// The result of a dial reaches the party that dialled.
    Connected {
        party: Party,
        dials: u64,
        id: Option<u64>,
    },
    Cluster(ClusterEvent),
    Client(ClientEvent),
    Fault(FaultEvent),
}

/// An event of the machines and their network.
#[derive(Debug)]
pub(crate) enum ClusterEvent {
    /// The sync that probes an idle disk ends.
    DiskProbed { at: usize, boot: u64 },
    /// A machine boots.
    PowerOn { at: usize },
    /// A deadline of a node may have come.
    Wake { at: usize, boot: u64, due: Micros },
    /// The write of a frame completes.
    FrameDone { at: usize, boot: u64, frame: u64 },
    /// The log may have been idle for long enough.
    Seal { at: usize, boot: u64 },
    /// The creation of a segment file on a full disk is retried.
    MakeFiles { at: usize, boot: u64 },
    /// A job of the helper thread completes.
    HelperDone { at: usize, boot: u64 },
    /// A job of the node has run.
    JobDone { at: usize, boot: u64, job: flotilla_node::Job },
    /// A dial reaches its destination.
    Dialed { dial: Dial },
    /// An operator asks a node for the next feature level, now and `times` more times.
    RaiseLevel { at: usize, times: u64 },
}

/// An event of a client.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ClientEvent {
    /// A basic client dials or sends.
    Step { client: usize },
    /// A basic client sends more requests before it has its replies.
    SendMore { client: usize, id: u64 },
    /// A basic client disconnects if this request is still unanswered.
    ClientTimeout { client: usize, dials: u64, sent: Micros },
    /// A worker dials or sends.
    Work { worker: usize },
    /// A worker disconnects if this request is still unanswered.
    WorkerTimeout { worker: usize, dials: u64, since: Micros },
    /// A session dials or sends.
    SessionStep { session: usize },
    /// The idle sessions of a machine send at once.
    WakeSessions { at: usize },
    /// A client with a fixed pace dials or sends.
    Poll { party: Party },
    /// The operator changes the number of shards, or a group.
    MoveKeys,
    /// The operator takes the next step of a backup.
    BackUp,
    /// The operator turns read leases on or off.
    SetReads,
    /// A node reads its file of secrets, or the operator changes that file.
    RotateSecret,
    /// A session closes this connection.
    HangUp { session: usize, id: u64 },
    /// A session disconnects if the call with this number is still unanswered.
    SessionTimeout { session: usize, call: u64 },
    /// A client that does not read asks for large replies.
    LargeRead { client: usize, id: u64 },
    /// The client of a `LargeRead` resumes reading its replies.
    ReadsAgain { id: u64 },
}

/// The start, next step or end of a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FaultEvent {
    /// A planned fault.
    Fault { number: usize },
    /// A partition heals.
    Heal { partition: u64 },
    /// A flapping node is cut off or reconnected.
    Flap { at: usize, times: u64, every: Micros },
    /// The faults of a link end.
    LinkRecovers { from: usize, to: usize },
    /// A slow machine returns to its usual speed.
    NodeRecovers { at: usize },
    /// A disk has room again.
    SpaceReturns { at: usize },
    /// A node has memory again.
    MemoryReturns { at: usize },
    /// A frozen wall clock resumes.
    ClockResumes { at: usize },
    /// A disk that has skipped syncs loses the unsynced writes.
    LoseUnsyncedWrites { at: usize },
    /// A disk loses writes that only one other disk has. The event repeats until the log is sealed.
    Forget { at: usize, word: u64, tries: u32 },
    /// The unmounted disks are mounted again.
    Mounted,
    /// A slow disk returns to its usual speed.
    DiskRecovers { at: usize },
    /// A process is asked to stop. The process ends once it may, and stops waiting for permission
    /// at `until`.
    Stop { at: usize, boot: u64, until: Micros },
    /// A machine loses its power, if that boot still runs.
    PowerOff { at: usize, boot: u64 },
}

/// A connection attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dial {
    pub(crate) party: Party,
    /// The client's number of this dial.
    pub(crate) dials: u64,
    pub(crate) to: usize,
    pub(crate) port_kind: PortKind,
    pub(crate) attempts: u32,
}

impl From<ClusterEvent> for Event {
    fn from(event: ClusterEvent) -> Self {
        Self::Cluster(event)
    }
}

impl From<ClientEvent> for Event {
    fn from(event: ClientEvent) -> Self {
        Self::Client(event)
    }
}

impl From<FaultEvent> for Event {
    fn from(event: FaultEvent) -> Self {
        Self::Fault(event)
    }
}
