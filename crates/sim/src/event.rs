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
    /// A process looks at what has happened.
    Turn {
        at: usize,
        boot: u64,
    },
    /// Something may have arrived from that side.
    Arrive {
        id: u64,
        side: usize,
    },
    /// The answer to a dial is back.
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
    /// A machine is switched on.
    PowerOn { at: usize },
    /// A deadline of a node may have come.
    Wake { at: usize, boot: u64, due: Micros },
    /// A frame may be on the disk.
    FrameDone { at: usize, boot: u64, frame: u64 },
    /// The log may have been idle for long enough.
    Seal { at: usize, boot: u64 },
    /// Frames wait for a file for which there was no room.
    MakeFiles { at: usize, boot: u64 },
    /// A job of the helper is done.
    HelperDone { at: usize, boot: u64 },
    /// A job of the node has run.
    JobDone { at: usize, boot: u64, job: flotilla_node::Job },
    /// A dial reaches its destination.
    Dialed { dial: Dial },
    /// An operator asks a node for the next feature level, and so many times more.
    RaiseLevel { at: usize, times: u64 },
}

/// An event of a client.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ClientEvent {
    /// A client may go on.
    Step { client: usize },
    /// A client that waits for answers asks for more.
    SendMore { client: usize, id: u64 },
    /// A client may lose its patience.
    ClientTimeout { client: usize, dials: u64, sent: Micros },
    /// A worker may go on.
    Work { worker: usize },
    /// A worker may not want to wait any longer.
    WorkerTimeout { worker: usize, dials: u64, since: Micros },
    /// A session may go on.
    SessionStep { session: usize },
    /// The idle sessions of a machine send at once.
    WakeSessions { at: usize },
    /// A session closes this connection.
    HangUp { session: usize, id: u64 },
    /// A client that does not read asks for much.
    LargeRead { client: usize, id: u64 },
    /// A client reads on.
    ReadsAgain { id: u64 },
}

/// The start, next step or end of a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FaultEvent {
    /// A planned fault.
    Fault { number: usize },
    /// A partition is over.
    Heal { partition: u64 },
    /// A node that comes and goes does so again.
    Flap { at: usize, times: u64, every: Micros },
    /// What troubles a link is over.
    LinkRecovers { from: usize, to: usize },
    /// A machine is as quick as usual.
    NodeRecovers { at: usize },
    /// A disk has room again.
    SpaceReturns { at: usize },
    /// A node has memory again.
    MemoryReturns { at: usize },
    /// A wall clock goes on.
    ClockResumes { at: usize },
    /// A disk that lied about its syncs loses what was not synced.
    LoseUnsyncedWrites { at: usize },
    /// A disk loses what only it and a leader's have, once it is at rest; else this is tried again.
    Forget { at: usize, word: u64, tries: u32 },
    /// Disks that were away are there again.
    Mounted,
    /// A disk is as quick as usual.
    DiskRecovers { at: usize },
    /// A process is told to stop, and ends once it may; at `until` in any case.
    Stop { at: usize, boot: u64, until: Micros },
    /// A machine loses its power, if that boot still runs.
    PowerOff { at: usize, boot: u64 },
}

/// A connection in the making.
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
