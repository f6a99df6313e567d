//! The configuration of a run: the cluster, its limits, its clients and its faults.

use flotilla_node::PortKind;
use flotilla_shard::Layout;

use crate::clock::{MILLI, Micros};
use crate::family::{
    CALM, COPIES, IDLE, LATE, LOST_SEED, ORDERLY, PAIRS, PIPELINES, PLANNING, RACES, SHORT, STAGED,
};
use crate::fault::{Fault, Planned};
use crate::features::{Feature, Features};
use crate::forcing::Forcing;
use crate::scenario::Scenario;

/// A run is a function of its seed and this configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// The name of the family.
    pub family: &'static str,
    /// The seed from which the family has drawn this configuration.
    pub seed: u64,
    /// The features that were added to the family.
    pub features: Features,
    /// The nodes and shards.
    pub layout: Layout,
    /// Limits and times of the nodes.
    pub node: flotilla_node::Options,
    /// The options of the logs.
    pub storage: flotilla_storage::Options,
    /// The divisor of the log size that a node is told: a frame takes whole blocks, and simulated
    /// frames hold little.
    pub padding: u64,
    /// The driver that writes log frames.
    pub driver: Driver,
    /// The usual latency between two nodes, microseconds.
    pub latency: Micros,
    /// Directions between machines that take longer until the repair, and by how much.
    pub detours: Vec<((usize, usize), Micros)>,
    /// The usual latency of a durable write, microseconds.
    pub disk_latency: Micros,
    /// The maximum time from an input to the node's turn, microseconds. A busy event loop finds
    /// several inputs at once.
    pub turn_delay: Micros,
    /// The maximum error of a wall clock, milliseconds.
    pub skew_ms: u64,
    /// The maximum drift of a monotonic clock, parts per million.
    pub drift_ppm: u64,
    /// Whether [`Fault::SlowLink`] may delay all links of a leader by more than a clock's jump.
    pub delays_leaders: bool,
    /// The share of sends that arrive in several pieces, percent.
    pub split_percent: u64,
    /// The extra delay of the last machine's first boot, microseconds.
    pub last_boot_delay: Micros,
    /// The share of machines that start with a program of the previous feature level, percent.
    pub old_percent: u64,
    /// The number of further machines that may join. If there are any, all machines start as
    /// `serve` does, from a list of seeds.
    pub joiners: usize,
    /// The scenario of the family `planning`, if the run has one.
    pub scenario: Option<Scenario>,
    /// The numbers of replicas that an operator may set.
    pub replica_counts: &'static [u8],
    /// The forced branches and shrunk limits.
    pub forcing: Forcing,
    /// The start of the run, and the pace of its operators.
    pub tempo: Tempo,
    /// The clients.
    pub workload: Workload,
    /// The faults, ordered by time.
    pub plan: Vec<Planned>,
    /// The machine that all faults hit, if there is one. The other machines must make progress.
    pub victim: Option<usize>,
    /// The maximum duration of a fault, microseconds.
    pub fault_duration_max: Micros,
    /// The length of the phase of faults, microseconds.
    pub faults_until: Micros,
    /// The way in which the faults are repaired.
    pub ending: Ending,
    /// Whether clients stop sending random commands at the repair.
    pub quiet_ending: bool,
    /// A deliberate bug that the checkers must catch.
    pub mutant: Option<Mutant>,
}

impl Config {
    /// Whether machines may move, join or leave in this run.
    pub(crate) fn changes_membership(&self) -> bool {
        matches!(self.family, "moving" | "elastic" | LATE | LOST_SEED | COPIES | PLANNING | ORDERLY)
            || (self.family == PAIRS && self.joiners > 0)
    }

    /// Whether this is a short run of sessions.
    pub(crate) fn is_short(&self) -> bool {
        matches!(self.family, SHORT | RACES)
    }

    /// Whether the sessions and the operator have only a second or so to bring features together.
    pub(crate) fn is_dense(&self) -> bool {
        self.is_short() || matches!(self.family, PAIRS | PIPELINES)
    }

    /// Whether nothing fails in this run: nodes only stop, join and leave as an operator asks.
    pub(crate) fn is_orderly(&self) -> bool {
        use Fault::{ChangeSetting, Join, Leave, MemoryFull, Stop};
        let is_planned =
            |it: &Planned| matches!(it.fault, Stop | Join | Leave | ChangeSetting | MemoryFull);
        (matches!(self.family, CALM | ORDERLY) || self.is_short())
            && self.old_percent == 0
            && self.plan.iter().all(is_planned)
    }

    /// Whether sessions remove or swap all keys.
    pub(crate) fn has_flushes(&self) -> bool {
        self.features.has(Feature::Commands) && self.features.has(Feature::Flushes)
    }

    /// Whether clients run scripts or functions.
    pub(crate) fn has_scripts(&self) -> bool {
        self.workload.scripts_percent > 0
            || self.features.has(Feature::Commands)
            || matches!(self.family, IDLE | STAGED)
    }

    /// Whether nodes must know every acknowledged change of users and functions. P19 promises that
    /// at the latest level, with clocks of similar rates.
    pub(crate) fn checks_freshness(&self) -> bool {
        self.old_percent == 0 && self.drift_ppm < 90_000
    }

    /// The maximum error of a wall clock, milliseconds, including the lag of a frozen clock.
    pub(crate) fn wall_error_ms(&self) -> u64 {
        let freezes = self.plan.iter().any(|planned| planned.fault == Fault::FrozenClock);
        self.skew_ms + if freezes { self.fault_duration_max / 1_000 + 1 } else { 0 }
    }
}

/// The times that differ between long and short runs. Moments count from the start of the run.
#[derive(Clone, Copy, Debug)]
pub struct Tempo {
    /// All machines are powered on before this moment.
    pub(crate) powered_on_by: Micros,
    /// A cluster without faults is founded and has its leaders at this moment.
    pub(crate) settled_by: Micros,
    /// Sessions, cachers and operators wait for this moment.
    pub(crate) clients_from: Micros,
    /// The divisor of their usual pauses during the faults.
    pub(crate) haste: u64,
}

impl Tempo {
    pub(crate) const LONG: Self =
        Self { powered_on_by: 300 * MILLI, settled_by: 1_500 * MILLI, clients_from: 0, haste: 1 };
    pub(crate) const SHORT: Self =
        Self { powered_on_by: 1, settled_by: 150 * MILLI, clients_from: 150 * MILLI, haste: 4 };
    pub(crate) const PAIRS: Self = Self { haste: 2, ..Self::SHORT };
}

/// The way in which log frames are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Driver {
    /// The node's own thread writes, and does nothing else meanwhile.
    Inline,
    /// Another thread writes, one frame after the other.
    Threaded,
    /// The system writes several frames at once, and they are done in any order.
    Asynchronous,
}

impl Driver {
    /// All variants.
    pub const ALL: [Self; 3] = [Self::Inline, Self::Threaded, Self::Asynchronous];

    /// The driver's name in scripts.
    pub fn name(self) -> &'static str {
        match self {
            Self::Inline => "inline",
            Self::Threaded => "threaded",
            Self::Asynchronous => "asynchronous",
        }
    }
}

/// The way in which the phase of faults ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// Everything is repaired.
    Whole,
    /// First only a quorum of every shard is repaired, and every shard must make progress. Then the
    /// rest is repaired too. The number seeds the choice of the quorum.
    Quorum(u64),
}

/// The clients of a run and their commands.
#[derive(Clone, Debug)]
pub struct Workload {
    /// Clients of plain ports.
    pub plain_clients: usize,
    /// Clients of cluster ports.
    pub cluster_clients: usize,
    /// The maximum depth of a pipeline.
    pub pipeline_max: u64,
    /// A client's usual pause between requests, microseconds.
    pub rest: Micros,
    /// The sessions that send calls on keys.
    pub sessions: usize,
    /// The chance that such a session dials a cluster port, percent.
    pub cluster_session_percent: u64,
    /// The port on which a client lists all keys, if the run has that client.
    pub scanned_port: Option<PortKind>,
    /// The chance that a session goes on without a pause, percent.
    pub burst_percent: u64,
    /// A session's usual pause between pipelines, microseconds.
    pub session_rest: Micros,
    /// The share of the writes of sessions that another session reads back at once, percent.
    pub read_back_percent: u64,
    /// Whether all clients pause until the same moment, so that their requests contend.
    pub together: bool,
    /// The target rate, operations per second. Clients shorten their pauses while the run is below
    /// this rate.
    pub pace: u64,
    /// The share of commands on keys with a time to live, percent.
    pub expiring_percent: u64,
    /// The longest time to live, milliseconds.
    pub lives_max_ms: u64,
    /// Keys of each kind that are in use at a time.
    pub keys: usize,
    /// The share of commands on collections, percent.
    pub collections_percent: u64,
    /// The share of commands on streams and consumer groups, percent.
    pub streams_percent: u64,
    /// The share of transactions that append to and read lists, percent.
    pub appends_percent: u64,
    /// The extra share of commands that append to a string or read it, percent.
    pub tokens_percent: u64,
    /// The extra share of commands on keys that are written together, percent.
    pub groups_percent: u64,
    /// The share of commands that run in a script, percent.
    pub scripts_percent: u64,
    /// The share of reads, percent.
    pub read_percent: u64,
    /// Bytes added to some values, so that logs and snapshots grow.
    pub filler: usize,
    /// Keys that are written at the beginning and never again.
    pub ballast: u64,
    /// The share of pipelines whose client disconnects before the replies, per mille.
    pub impatient_permille: u64,
    /// Whether clients give up every request that is not answered in time.
    pub has_timeouts: bool,
    /// The share of pipelines that are followed by another one before the replies, percent.
    pub eager_percent: u64,
    /// Whether there are clients of queues and channels too.
    pub has_workers: bool,
    /// The time that a worker adds to each pause during the faults, microseconds.
    pub worker_delay: Micros,
    /// Whether the basic clients use keys, or only send `ECHO`.
    pub uses_keys: bool,
}

/// A deliberate bug in the simulated drivers or clients, which the checkers must catch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// A write is reported durable before it is on the disk.
    ReportsBeforeSync,
    /// A sync does nothing.
    LyingSync,
    /// A node boots without its log entries, but with its votes and its identity.
    ForgetsLog,
    /// A node boots without its last votes.
    ForgetsVotes,
    /// A node boots without its last log entry.
    ForgetsLastEntry,
    /// An unanswered request is sent again, as if it were new.
    RepeatsRequests,
    /// A read returns the result of an earlier read.
    StaleReads,
    /// A write is acknowledged although it was not sent.
    LosesWrites,
    /// Two answers to one client are swapped.
    SwapsReplies,
    /// An expired key is still read with its value.
    UndeadKeys,
    /// A key gets half of its time to live.
    HastyExpiry,
    /// All wall clocks are far ahead of the run's bound.
    HastyClocks,
    /// A read sees only a part of a write to several keys of one slot.
    TornWrites,
}

impl Mutant {
    /// All variants.
    pub const ALL: [Self; 13] = [
        Self::ReportsBeforeSync,
        Self::LyingSync,
        Self::ForgetsLog,
        Self::ForgetsVotes,
        Self::ForgetsLastEntry,
        Self::RepeatsRequests,
        Self::StaleReads,
        Self::LosesWrites,
        Self::SwapsReplies,
        Self::UndeadKeys,
        Self::HastyExpiry,
        Self::HastyClocks,
        Self::TornWrites,
    ];
}
