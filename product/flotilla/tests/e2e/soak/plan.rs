//! The plans of the soak: their clients, and one round of their faults.

use flotilla_shard::{FEATURE_LEVEL, OLDEST_SERVED_LEVEL};
use flotilla_sim::Random;

use super::faults::Fault;
use super::workloads::Workload;
use super::{strangers, workloads};
use crate::support::Ailment;

/// The ways in which a node is half dead.
const AILMENTS: [Ailment; 5] = [
    Ailment::Delay(40),
    Ailment::Loss(5),
    Ailment::Loss(100),
    Ailment::SlowDisk(150),
    Ailment::Starved(80),
];
/// A round of chaos kills so many leaders, of the shards in turn.
const KILLS_PER_ROUND: usize = 12;

/// The clients and faults of a soak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Plan {
    /// All features in zones and near a memory limit, with faults that may overlap.
    Everything,
    /// Leaders are killed, and nodes restart, join, move and leave, under full load.
    Chaos,
    /// Nodes of the last release are upgraded one by one, go back, and are upgraded for good.
    Upgrade,
    /// A cluster in zones, at a level that is no longer served, stops once under load. Its nodes
    /// are killed while they migrate.
    Migration,
}

impl Plan {
    /// The feature level at the founding.
    pub(super) fn first_level(self) -> u8 {
        match self {
            Self::Everything | Self::Chaos => FEATURE_LEVEL,
            Self::Upgrade => OLDEST_SERVED_LEVEL,
            Self::Migration => OLDEST_SERVED_LEVEL - 1,
        }
    }

    /// Whether the cluster begins with the last release's program, and so has only one round.
    pub(super) fn begins_old(self) -> bool {
        self.first_level() < FEATURE_LEVEL
    }

    /// Whether the workloads edit and search large JSON documents.
    pub(super) fn has_reports(self) -> bool {
        matches!(self, Self::Everything | Self::Upgrade)
    }

    /// Whether one node fails at a time, so that the clients of the others must notice nothing.
    pub(super) fn spares_clients(self) -> bool {
        matches!(self, Self::Chaos | Self::Upgrade)
    }

    pub(super) fn workloads(self) -> Vec<Workload> {
        let lists = match self {
            Self::Everything => vec![workloads::all(), strangers::all(), recorders(2, 1)],
            Self::Chaos => vec![workloads::never_refused(), recorders(6, 0)],
            Self::Upgrade => {
                vec![workloads::light(), workloads::of_level_5(), recorders(4, 1)]
            }
            Self::Migration => vec![workloads::light(), recorders(4, 1)],
        };
        lists.into_iter().flatten().collect()
    }

    /// A whole round with fewer recorded and answered operations proves little.
    pub(super) fn operations_min(self) -> usize {
        if self == Self::Chaos { 6_000 } else { 200 }
    }

    /// Each of the plan's kinds of fault.
    pub(super) fn round(self, shards: u64, random: &mut Random) -> Vec<Fault> {
        let mut others = vec![Fault::Restart, Fault::Wipe];
        match self {
            Self::Everything => {
                others.extend([Fault::Kill, Fault::KillAll, Fault::Pause]);
                others.extend([Fault::Backup, Fault::Archive, Fault::BackupFromData]);
                others.extend([Fault::Follow, Fault::Reshard, Fault::Reshard]);
                others.extend([Fault::Regroup, Fault::SwitchReads].repeat(3));
                others.extend(AILMENTS.map(Fault::Sick));
                others.extend([Fault::Rotate; 3]);
            }
            Self::Chaos => {
                let shards = (0..=shards as u32).cycle().take(KILLS_PER_ROUND);
                others.extend(shards.map(Fault::KillLeader));
            }
            Self::Upgrade => return upgrade(),
            Self::Migration => {
                return vec![Fault::Migrate, Fault::Archive, Fault::FinishUpgrade, Fault::Backup];
            }
        }
        // A node is added before that node is wiped and before any is removed.
        let mut faults = vec![Fault::Add, Fault::WipeAdded, Fault::Remove];
        if self == Self::Chaos {
            // The removal has freed a place.
            faults.push(Fault::Readdress);
        }
        for fault in others {
            faults.insert(random.position(faults.len() + 1), fault);
        }
        faults
    }
}

fn upgrade() -> Vec<Fault> {
    let mut steps = vec![Fault::SwitchReads];
    steps.extend([1, 2, 3].map(Fault::Upgrade));
    // The old program must also read the disk that a new one has filled.
    steps.push(Fault::Wipe);
    steps.extend([1, 2, 3].map(Fault::Downgrade));
    steps.extend([Fault::Upgrade(3), Fault::KillLeader(1), Fault::Upgrade(2), Fault::Upgrade(1)]);
    // The new archiver continues the archive of the old one.
    steps.extend([Fault::Archive, Fault::FinishUpgrade, Fault::Restart, Fault::Archive]);
    steps
}

/// Clients whose histories are checked, with so many pauses between their steps.
fn recorders(count: usize, pauses: u32) -> Vec<Workload> {
    let recorder = |_| {
        Workload::new("recorded pipelines", pauses, |session, ledger| {
            ledger.histories.step(session)
        })
    };
    (0..count).map(recorder).collect()
}
