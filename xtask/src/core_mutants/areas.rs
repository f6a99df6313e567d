//! The five areas of the safety code, each of which gets an equal share of a draw.

use anyhow::ensure;

use super::run::Test;
use super::{Mutant, list};

const PACKAGES: [&str; 6] = [
    "flotilla-raft",
    "flotilla-kv",
    "flotilla-node-shards",
    "flotilla-node-coordinator",
    "flotilla-node-sharding",
    "flotilla-node-clients",
];

/// A part of the safety code.
pub(super) struct Area {
    pub(super) name: &'static str,
    /// Patterns of its files below `product` or `libraries`.
    files: &'static [&'static str],
    /// The [names](Test::name) of its test binaries, each with its filters.
    tests: &'static [(&'static str, &'static [&'static str])],
}

pub(super) static AREAS: [Area; 5] = [
    Area {
        name: "coordinator",
        files: &["node-coordinator/src/**"],
        tests: &[
            ("node-coordinator/flotilla_node_coordinator", &[]),
            ("node/flotilla_node", &["coordinator", "over_shards::", "five_shards"]),
        ],
    },
    Area {
        name: "leases",
        files: &[
            "raft/src/{read_lease,early_commit}.rs",
            "raft/src/read_lease/**",
            "node-shards/src/{leased_reads,read_guard,leader/early_replies}.rs",
        ],
        tests: &[
            ("raft/distant", &[]),
            ("raft/random", &[]),
            ("node-shards/flotilla_node_shards", &["leased_reads::"]),
            ("node/flotilla_node", &["leased_reads::", "dialogues::leases"]),
            ("sim/flotilla_sim", &["round_trips::"]),
        ],
    },
    Area {
        name: "exclusive calls",
        files: &["kv/src/exclusive.rs", "kv/src/exclusive/**"],
        tests: &[
            ("kv/flotilla_kv", &["exclusive::"]),
            ("node/flotilla_node", &["twins::", "dialogues::exclusive"]),
        ],
    },
    Area {
        name: "trials",
        files: &[
            "kv/src/machine/trial.rs",
            "node-shards/src/leader/trial.rs",
            "node-clients/src/scripts/kills.rs",
        ],
        tests: &[
            ("kv/lua", &["trials::"]),
            ("node-clients/flotilla_node_clients", &["scripts::"]),
            (
                "node/flotilla_node",
                &["scripts::", "scripts_kills::", "offload::", "long_work::", "dialogues::trials"],
            ),
        ],
    },
    Area {
        name: "stream of changes",
        files: &[
            "kv/src/{changes,keyspace/feeds,keyspace/feeds/backlog}.rs",
            "node-clients/src/redis_replicas/**",
            "node-sharding/src/ticker.rs",
        ],
        tests: &[
            ("kv/flotilla_kv", &["changes::", "feeds::"]),
            ("node-clients/flotilla_node_clients", &["redis_replicas::"]),
            ("node/flotilla_node", &["redis_replicas", "ticker::", "dialogues::changes"]),
        ],
    },
];

impl Area {
    /// The area's mutations whose names match `only`.
    pub(super) fn mutants(&self, only: Option<&str>) -> anyhow::Result<Vec<Mutant>> {
        let files: Vec<String> = self.files.iter().map(|file| format!("*/{file}")).collect();
        list(&PACKAGES, &files, only)
    }

    /// The filters of a test binary, if the area has tests in that binary.
    pub(super) fn filters(&self, binary: &str) -> Option<&'static [&'static str]> {
        self.tests.iter().find(|(name, _)| *name == binary).map(|(_, filters)| *filters)
    }
}

/// Fails if an area names a test binary that is not among `binaries`.
pub(super) fn check_names(binaries: &[Test]) -> anyhow::Result<()> {
    for (name, _) in AREAS.iter().flat_map(|area| area.tests) {
        let exists = binaries.iter().any(|binary| binary.name == *name);
        ensure!(exists, "there is no test binary {name}");
    }
    Ok(())
}
