//! The user's settings in the units of the Raft core (microseconds), and the creation of that core.
//!
//! `Config::validate` has bounded the timeouts, so no conversion overflows and no interval is 0.

use flotilla_raft::{Raft, Recovered, ReplicaId, Time};

use super::control::Versions;
use super::identity::Identity;
use super::packet::PROTOCOL;
use crate::Config;

/// A leader whose disk stalls for this many election timeouts steps down.
const STALL_TIMEOUTS: u64 = 4;
/// The core keeps this many bytes of applied entries in memory, for followers that lag. It passes
/// as many to the applier, and keeps as many behind those. All other entries are only on disk.
const WINDOW_BYTES: usize = 4 << 20;
/// Reads need not wait for the round before theirs, which matters between distant replicas.
const OPEN_READ_ROUNDS_MAX: usize = 4;

/// The parts of a [`Config`] that the host needs.
pub(super) struct Settings {
    /// In ascending order, so that all members agree on the first founder.
    pub(super) founders: Vec<String>,
    pub(super) election_micros: u64,
    pub(super) heartbeat_micros: u64,
    pub(super) request_micros: u64,
    /// The period of deferred replication; 0 if that is off. The core caps it at the heartbeat
    /// interval.
    pub(super) deferral_micros: u64,
    pub(super) snapshot_after_bytes: u64,
    /// The highest versions that this replica can apply.
    pub(super) versions: Versions,
    pub(super) digest_micros: u64,
}

impl Settings {
    pub(super) fn new(config: &Config) -> Self {
        let mut founders = config.founders.clone();
        founders.sort();
        let election_micros = config.election_timeout.as_micros() as u64;
        Self {
            founders,
            election_micros,
            heartbeat_micros: config.heartbeat_interval().as_micros() as u64,
            request_micros: config.request_timeout.as_micros() as u64,
            deferral_micros: config.deferred_replication.min(config.election_timeout).as_micros()
                as u64,
            snapshot_after_bytes: config.snapshot_after_bytes,
            versions: Versions { protocol: PROTOCOL, commands: config.version },
            digest_micros: config.digest_interval.as_micros().try_into().unwrap_or(u64::MAX),
        }
    }

    /// Creates the core. Without a group, the core has no id and no voters, and stays idle.
    pub(super) fn core(
        &self,
        identity: &Identity,
        mut recovered: Recovered,
        seed: u64,
        now: Time,
    ) -> Raft {
        let id = identity.group.as_ref().map_or(ReplicaId(0), |group| group.own);
        fill_first_configuration(&mut recovered, identity);
        let config = flotilla_raft::Config {
            election_timeout: self.election_micros,
            heartbeat_interval: self.heartbeat_micros,
            stall_timeout: STALL_TIMEOUTS * self.election_micros,
            max_window_bytes: WINDOW_BYTES,
            // The first founder leads a new group without waiting for an election timeout.
            campaign_at_start: id == ReplicaId(1),
            ..flotilla_raft::Config::new(id, seed)
        };
        let mut raft = Raft::new(config, recovered, now);
        raft.load_payloads_on_demand();
        raft.set_max_unapplied_bytes(WINDOW_BYTES);
        raft.set_open_rounds_max(OPEN_READ_ROUNDS_MAX);
        raft
    }
}

/// Supplies the configuration of a log that begins at no snapshot. The log stores none, and every
/// replica, even one that joins later, must begin with the founders.
pub(super) fn fill_first_configuration(recovered: &mut Recovered, identity: &Identity) {
    if let Some(group) = &identity.group
        && recovered.snapshot.index.0 == 0
    {
        recovered.snapshot.configuration = group.first_configuration();
    }
}
