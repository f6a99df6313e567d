//! The names of the families that the simulator treats specially. `families/` defines all families.

/// Scenarios about addresses, seeds, copies, the planner and locks.
pub(crate) const LATE: &str = "late";
pub(crate) const LOST_SEED: &str = "lost seed";
pub(crate) const COPIES: &str = "copies";
pub(crate) const PLANNING: &str = "planning";
pub(crate) const LOCKS: &str = "locks";
/// Scenarios on a cluster without other clients, whose requests would hide a lost wakeup.
pub(crate) const IDLE: &str = "idle";
/// A node is half dead for a while, and the others must find that out.
pub(crate) const SICKNESS: &str = "sickness";

/// Less than a second of dense calls, with few features and at most a few faults.
pub(crate) const SHORT: &str = "short";
/// A short run whose sessions contend for a few keys in several shards.
pub(crate) const RACES: &str = "races";
/// A short run whose clients pipeline over shards, and give up while their node hangs.
pub(crate) const PIPELINES: &str = "pipelines";
/// A short run with a few scenarios of the family `idle`.
pub(crate) const STAGED: &str = "staged";
/// A short run with nearly all features, under a few rare faults.
pub(crate) const PAIRS: &str = "pairs";
/// A short run of a few consensus groups and logs, without nodes.
pub(crate) const PARTS: &str = "parts";
/// Nothing fails, so every wakeup and every message is due in time.
pub(crate) const CALM: &str = "calm";
/// Nodes stop, join and leave as an operator asks, which must cost no client its reply.
pub(crate) const ORDERLY: &str = "orderly";
/// Nodes restart, lose disks and load snapshots.
pub(crate) const RESTARTS: &str = "restarts";

/// Consensus cores alone; in the second family every group starts with damaged logs.
pub(crate) const GROUPS: &str = "groups";
pub(crate) const HURT_GROUPS: &str = "hurt groups";
/// A node's log alone.
pub(crate) const LANES: &str = "lanes";
/// Three nodes without disks, whose packets a schedule orders.
pub(crate) const PACKETS: &str = "packets";
