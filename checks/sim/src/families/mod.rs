//! The families of runs. A seed chooses a family, and the family draws the run's configuration: its
//! cluster, workload and faults.

mod consensus;
mod defaults;
mod disks;
mod membership;
mod pairs;
mod requests;
mod sessions;
mod short;
mod snapshots;
mod swarm;
mod transactions;

use crate::config::Config;
use crate::family::{
    CALM, COPIES, GROUPS, HURT_GROUPS, IDLE, LANES, LATE, LOCKS, LOST_SEED, ORDERLY, PACKETS,
    PAIRS, PARTS, PIPELINES, PLANNING, RACES, RESTARTS, SHORT, SICKNESS, STAGED,
};
use crate::fault::FaultMix;
use crate::features::{Feature, Features};
use crate::forcing::Forcing;
use crate::random::Random;
use crate::scenario::Scenario;
pub use pairs::seed_aimed_at;

/// The multiples of this prime are the seeds of long runs. All other runs are short.
pub const LONG_EVERY: u64 = 29;
/// The seeds of short runs go to these families in turn.
const SHORT_CYCLE: [&str; 11] =
    [SHORT, RACES, STAGED, SHORT, RACES, PARTS, SHORT, RACES, STAGED, SHORT, PIPELINES];
/// One of this many short runs is of the family `pairs` instead: a prime, so that the workers of
/// `sim-many` share these costly runs.
const PAIRS_EVERY: u64 = 19;
/// Long runs go to the families in cycles of this length: a prime, so that the seeds of a family
/// have all remainders.
const CYCLE: u64 = 139;
/// One of this many long runs is of the family `planning`, outside the cycles. Its
/// scenarios are quick, and each is the only test of some rule.
const SCENARIO_EVERY: u64 = 5;

/// All families. The order of the rows and their shares decide which family a seed gets.
pub(crate) const FAMILIES: [Family; 55] = [
    Family::new("founding", 1, consensus::founding),
    Family::new("leaders crash", 1, consensus::leaders_crash),
    Family::new("power loss", 2, consensus::power_loss),
    Family::new("partitions", 3, consensus::partitions).plain(80),
    Family::new("snapshots", 3, snapshots::snapshots),
    Family::new("segments", 2, disks::segments),
    Family::new("one node", 1, consensus::one_node),
    Family::new("slow", 1, consensus::slow),
    Family::new("clocks", 2, consensus::clocks),
    Family::new("votes", 1, consensus::votes),
    Family::new("figure 8", 2, consensus::figure_8),
    Family::new("failing disks", 2, disks::failing_disks),
    Family::new("damage", 11, disks::damage),
    Family::new("wires", 1, requests::wires),
    Family::new("everything", 1, consensus::everything),
    Family::new("request queues", 4, requests::request_queues),
    Family::new("catching up", 1, snapshots::catching_up),
    Family::new("expiring parts", 1, snapshots::expiring_parts),
    Family::new("full disks", 1, disks::full_disks),
    Family::new("crowded wires", 1, requests::crowded_wires),
    Family::new("crowded request queues", 2, requests::crowded_request_queues),
    Family::new("stragglers", 1, snapshots::stragglers),
    Family::new("torn transfers", 1, snapshots::torn_transfers),
    Family::new(LANES, 2, own_world).limit(no_features),
    Family::new(HURT_GROUPS, 3, own_world).limit(no_features),
    Family::new(GROUPS, 8, own_world).limit(no_features),
    Family::new(PACKETS, 4, own_world).limit(no_features),
    Family::new("one victim", 2, consensus::one_victim).limit(undisturbed),
    Family::new("upgrades", 3, consensus::upgrades),
    Family::new("moving", 2, membership::moving),
    Family::new("elastic", 4, membership::elastic),
    Family::new(LATE, 5, membership::late).limit(undisturbed).plain(85),
    Family::new(LOST_SEED, 2, membership::lost_seed).limit(undisturbed).plain(85),
    Family::new(COPIES, 2, membership::copies).limit(undisturbed_keys),
    Family::new(PLANNING, 0, membership::planning)
        .limit(undisturbed)
        .plain(85)
        .staging(&Scenario::ALL),
    Family::new("collections", 1, snapshots::collections).limit(latest_level),
    Family::new("consumers", 1, snapshots::consumers).limit(latest_level),
    Family::new("transactions", 1, transactions::transactions),
    Family::new("appends", 2, transactions::appends).limit(latest_level),
    Family::new(LOCKS, 2, transactions::locks).limit(undisturbed_keys),
    Family::new("queues", 1, transactions::queues).limit(latest_level),
    Family::new(CALM, 12, sessions::calm).plain(0),
    Family::new(ORDERLY, 2, sessions::orderly).plain(0),
    Family::new(RESTARTS, 6, sessions::restarts).plain(0),
    Family::new(SICKNESS, 3, sessions::sickness).limit(undisturbed).plain(60),
    Family::new("swarm", 25, swarm::swarm),
    Family::new(SHORT, 0, short::short),
    Family::new(PARTS, 0, own_world).limit(no_features),
    Family::new(RACES, 0, short::races),
    Family::new(PIPELINES, 0, short::pipelines),
    Family::new(PAIRS, 0, pairs::pairs),
    Family::new(STAGED, 0, short::staged).limit(only_zones),
    Family::new(IDLE, 0, transactions::idle).limit(only_zones),
    Family::new("speed", 0, swarm::speed),
    Family::new("sectors", 0, disks::sectors).limit(no_features),
];

type Configure = fn(&mut Config, &mut FaultMix, &mut Random);

/// A kind of run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Family {
    pub(crate) name: &'static str,
    /// The number of the family's seeds in a cycle.
    share: u64,
    /// Changes the default configuration and faults.
    configure: Configure,
    /// Removes the features that the family cannot run with.
    limit: fn(Features) -> Features,
    /// The chance that a seed draws no feature, percent.
    plain_percent: u64,
    /// The scenarios, of which each seed runs one.
    scenarios: &'static [Scenario],
}

impl Family {
    const fn new(name: &'static str, share: u64, configure: Configure) -> Self {
        Self { name, share, configure, limit: |all| all, plain_percent: 35, scenarios: &[] }
    }

    const fn limit(self, limit: fn(Features) -> Features) -> Self {
        Self { limit, ..self }
    }

    const fn plain(self, plain_percent: u64) -> Self {
        Self { plain_percent, ..self }
    }

    const fn staging(self, scenarios: &'static [Scenario]) -> Self {
        Self { scenarios, ..self }
    }

    fn named(name: &str) -> Self {
        let family = FAMILIES.iter().find(|family| family.name == name);
        *family.unwrap_or_else(|| panic!("there is no family {name}"))
    }

    fn config(self, seed: u64, features: Features) -> Config {
        // A generator apart from the cluster's.
        let random = &mut Random::new(seed ^ 0x5ce0_a810);
        let (mut config, mut mix) = defaults::usual(random);
        let features = (self.limit)(features);
        (config.family, config.seed, config.features) = (self.name, seed, features);
        config.forcing = Forcing::of_long_run(seed);
        config.scenario =
            (seed as usize).checked_rem(self.scenarios.len()).map(|at| self.scenarios[at]);
        (self.configure)(&mut config, &mut mix, random);
        config.plan.extend(mix.plan(config.faults_until, random));
        config.padding = *random.pick(&[2, 8, 64, 64, 64, 64]);
        features.apply(&mut config, seed);
        sessions::add_cluster_clients(&mut config, seed);
        config
    }
}

/// Returns the configuration that a seed stands for.
pub fn config_of(seed: u64) -> Config {
    if !seed.is_multiple_of(LONG_EVERY) {
        let usual = SHORT_CYCLE[seed as usize % SHORT_CYCLE.len()];
        return family(if seed.is_multiple_of(PAIRS_EVERY) { PAIRS } else { usual }, seed);
    }
    let long = seed / LONG_EVERY;
    if long.is_multiple_of(SCENARIO_EVERY) {
        return family(PLANNING, seed);
    }
    let position = (long - long / SCENARIO_EVERY) % CYCLE;
    // Each round has the families with seeds left, so neighbouring seeds are of different families.
    let round = |number| FAMILIES.iter().filter(move |family| family.share > number);
    let drawn = (0..CYCLE).flat_map(round).nth(position as usize);
    family(drawn.expect("the shares add up to a cycle").name, seed)
}

/// Whether there is a family of this name.
pub fn is_family(name: &str) -> bool {
    FAMILIES.iter().any(|family| family.name == name)
}

/// Returns a family's configuration for a seed, with the seed's features. Panics if there is no
/// such family.
pub fn family(name: &str, seed: u64) -> Config {
    let usual = || Features::draw(seed, Family::named(name).plain_percent);
    let features = match name {
        SHORT => Features::draw_few(seed),
        RACES => Features::draw_for_races(seed),
        PIPELINES => Features::draw_for_pipelines(seed),
        PAIRS => pairs::features_of(seed),
        // Clocks drift only in these families, and would seldom meet both features by chance.
        "clocks" | "swarm" if seed.is_multiple_of(3) => {
            usual().with(Feature::Leases).with(Feature::Zones)
        }
        _ => usual(),
    };
    family_with(name, seed, features)
}

/// Returns a family's configuration for a seed, with those of the features that the family allows.
/// Panics if there is no such family.
pub fn family_with(name: &str, seed: u64, features: Features) -> Config {
    Family::named(name).config(seed, features)
}

/// Configures a family that runs a world of its own, and so uses no [`Config`].
fn own_world(_: &mut Config, mix: &mut FaultMix, _: &mut Random) {
    mix.weights.clear();
}

fn no_features(_: Features) -> Features {
    Features::NONE
}

fn only_zones(features: Features) -> Features {
    let zones = features.iter().filter(|it| *it == Feature::Zones);
    zones.fold(Features::NONE, Features::with)
}

/// For families whose clients need the latest feature level.
fn latest_level(features: Features) -> Features {
    features.without(Feature::Upgrades)
}

/// For families that bear no faults besides their own.
fn undisturbed(features: Features) -> Features {
    latest_level(features)
        .without(Feature::Memory)
        .without(Feature::Eviction)
        .without(Feature::Moves)
        .without(Feature::Kills)
        .without(Feature::Search)
}

/// For such families that also need their keys to stay.
fn undisturbed_keys(features: Features) -> Features {
    undisturbed(features).without(Feature::Flushes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_consecutive_seeds_have_every_scenario() {
        let scenarios: Vec<_> =
            (1_000..1_120).filter_map(|it| config_of(it * LONG_EVERY).scenario).collect();
        assert!(Scenario::ALL.iter().all(|scenario| scenarios.contains(scenario)), "{scenarios:?}");
    }

    #[test]
    fn every_cycle_gives_each_family_its_seeds() {
        // Four cycles, and one scenario after every four of their seeds.
        let seeds = CYCLE..(1 + SCENARIO_EVERY) * CYCLE;
        let drawn: Vec<&str> = seeds.map(|it| config_of(it * LONG_EVERY).family).collect();
        for Family { name, share: seeds, .. } in FAMILIES {
            let seeds = if name == PLANNING { CYCLE } else { (SCENARIO_EVERY - 1) * seeds };
            assert_eq!(drawn.iter().filter(|it| **it == name).count() as u64, seeds, "{name}");
        }
    }
}
