//! The operator who makes database 1 a cache, fills it, and sets a policy (P27).
//!
//! The sessions' model lets only those keys vanish that these settings name. A policy concerns the
//! keys of all clients, so only runs with flushes have one: their only clients are sessions.

use flotilla_node::PortKind;

use super::poller::{Poller, Received};
use crate::clock::{MILLI, Micros};
use crate::cluster::Cluster;
use crate::features::Feature;
use crate::mixed::model::{Evictable, cells_everywhere, cells_in};
use crate::mixed::{ALL_KEYS, PREFIX};
use crate::network::{Party, Piece};

/// The usual time between two steps of the operator, and two measurements of memory.
const PACE: Micros = 60 * MILLI;
/// The budgets of database 1, bytes; 0 makes it an ordinary database again.
const BUDGETS: [u64; 5] = [0, 100, 400, 1_500, 6_000];
const POLICIES: [&str; 8] = [
    "noeviction",
    "allkeys-lru",
    "allkeys-lfu",
    "allkeys-random",
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
    "volatile-ttl",
];

/// The operator.
#[derive(Debug)]
pub(crate) struct CacheOperator {
    poller: Poller<()>,
    /// The run's policy; `None` in a run without eviction.
    policy: Option<&'static str>,
    /// Whether the connection has sent the settings.
    is_set_up: bool,
}

impl CacheOperator {
    pub(super) fn start(cluster: &mut Cluster) -> Self {
        let poller = Poller::new(Party::CacheOperator);
        let policy = cluster.config.features.has(Feature::Eviction).then(|| {
            poller.wake_after(cluster, PACE);
            if cluster.config.has_flushes() { *cluster.random.pick(&POLICIES) } else { POLICIES[0] }
        });
        Self { poller, policy, is_set_up: false }
    }

    /// Lets the nodes measure their memory. During the faults, changes the settings or adds a key.
    pub(super) fn poll(&mut self, cluster: &mut Cluster) {
        let is_busy = cluster.is_in_fault_phase();
        self.poller.wake_after(cluster, if is_busy { PACE } else { 4 * PACE });
        (0..cluster.machines.len()).for_each(|at| cluster.report_memory(at));
        let machine = cluster.random.position(cluster.machines.len());
        if !is_busy || !self.poller.connect(cluster, machine, PortKind::Plain) {
            return;
        }
        let commands = if std::mem::replace(&mut self.is_set_up, true) && cluster.random.chance(92)
        {
            let value = "v".repeat(cluster.random.between(1, 300) as usize);
            vec![format!("SET {PREFIX}filler:{} {value}", cluster.now)]
        } else {
            vec![
                format!("FLOTILLA CACHE DATABASE 1 {}", cluster.random.pick(&BUDGETS)),
                format!("CONFIG SET maxmemory-policy {}", self.policy.unwrap_or_default()),
                "SELECT 1".to_owned(),
            ]
        };
        self.poller.send(cluster, commands.into_iter().map(|command| (command, ())));
    }

    pub(super) fn on_dialed(&mut self, id: Option<u64>) {
        self.is_set_up = false;
        self.poller.on_dialed(id);
    }

    pub(super) fn receive(&mut self, cluster: &mut Cluster, id: u64, piece: Piece) {
        self.poller.receive(id, piece);
        while let Some(Received::Reply((), reply)) = self.poller.take() {
            let Some(error) = reply.as_error() else { continue };
            if error.starts_with("OOM") && !cluster.has_lacked_memory() {
                cluster.fail(format!("a full cache refuses a write: {error}"));
            }
            self.poller.hang_up(cluster);
        }
    }

    /// The keys of the sessions that this run may evict.
    pub(crate) fn evictable(&self, cluster: &Cluster) -> Evictable {
        let Some(policy) = self.policy else { return Evictable::default() };
        let is = |kind| policy.starts_with(kind) && cluster.has_lacked_memory();
        let cells = if is("allkeys") { cells_everywhere(ALL_KEYS) } else { cells_in(1, ALL_KEYS) };
        Evictable { cells, has_volatile: is("volatile") }
    }
}

/// Checks that no node has more bytes of a cache than its budget.
pub(crate) fn check_budget(cluster: &Cluster) -> Result<(), String> {
    let lost = cluster.lost_machines();
    let machines = (0..cluster.machines.len()).filter(|at| !lost.contains(at));
    let mut caches =
        machines.filter_map(|at| cluster.status_of(at)).flat_map(|it| it.cache.databases);
    let full = caches.find(|cache| cache.bytes > cache.budget);
    full.map_or(Ok(()), |cache| Err(format!("a cache stays above its budget: {cache:?}")))
}
