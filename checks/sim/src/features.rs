//! The product's features that a run uses. Each seed draws its own set, whatever its family.

use std::fmt;
use std::str::FromStr;

use flotilla_node::{LinkSecrets, PasswordHash};

use crate::clock::MILLI;
use crate::config::Config;
use crate::fault::{Fault, FaultMix};
use crate::random::Random;

/// The password of the user `default`.
pub(crate) const PASSWORD: &str = "open-sesame";
/// The longest value with [`Feature::Limits`], bytes. Only oversized values exceed this.
pub(crate) const VALUE_BYTES_MAX: usize = 2_500;
/// The limit of a trial with [`Feature::Kills`]. A simulated job runs to its end at once.
pub(crate) const SCRIPT_INSTRUCTIONS_MAX: u64 = 4_000_000;
/// The shortest request timeout with collections, milliseconds. Their snapshots take longer, and a
/// follower whose log is full takes no entries until its snapshot is written.
const COLLECTIONS_TIMEOUT_MS: u64 = 1_000;
/// With a drift of a third each way, one clock runs twice as fast as another. Leases assume less.
const LEASE_DRIFT_PPM_MAX: u64 = 300_000;

macro_rules! features {
    ($($(#[doc = $doc:literal])* $variant:ident $name:literal $percent:literal,)+) => {
        /// One feature of the product, or one kind of client.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Feature {
            $($(#[doc = $doc])* $variant,)+
        }

        /// Each feature with its name, and its chance in a seed that has many features, percent.
        const FEATURES: [(Feature, &str, u64); [$($name),+].len()] =
            [$((Feature::$variant, $name, $percent)),+];

        impl Feature {
            /// All features, in the order of their declaration.
            pub const ALL: [Self; FEATURES.len()] = [$(Self::$variant),+];

            /// The feature's name in options and scripts.
            pub fn name(self) -> &'static str {
                FEATURES[self as usize].1
            }
        }
    };
}

features! {
    /// Sessions send commands from the command table, and a model checks the replies.
    Commands "commands" 100,
    /// Hashes, lists, sets, sorted sets and geographic indexes.
    Collections "collections" 100,
    /// Streams and consumer groups.
    Streams "streams" 70,
    /// Short times to live in sessions.
    Expiry "expiry" 80,
    /// `MULTI` and `WATCH` in sessions.
    Transactions "transactions" 100,
    /// `EVAL` and its variants.
    Scripts "scripts" 90,
    /// Functions and loaded scripts, which shard 0 stores.
    Functions "functions" 70,
    /// A restricted user whose rules change.
    Users "users" 70,
    /// A password, from the start or set later, and strangers who lack it.
    Password "password" 50,
    /// A secret that authenticates the links between nodes, and an operator who rotates it.
    Secrets "secrets" 50,
    /// Blocking commands in sessions.
    Blocking "blocking" 80,
    /// Messages and keyspace events in sessions.
    Channels "channels" 70,
    /// Several databases, one with a quota and one with an import.
    Databases "databases" 50,
    /// `FLUSHALL`, `FLUSHDB` and `SWAPDB`. Sessions are then the only clients.
    Flushes "flushes" 35,
    /// Low limits on values, batches, entries and queues.
    Limits "limits" 40,
    /// Nodes that reach their memory limit.
    Memory "memory" 35,
    /// Commands that run as jobs, off the event loop.
    Jobs "jobs" 60,
    /// Programs of earlier feature levels, and an operator who upgrades them.
    Upgrades "upgrades" 20,
    /// Workers of queues and channels, whose jobs are counted.
    Queues "queues" 15,
    /// Transactions over lists, which are searched for cycles.
    Appends "appends" 30,
    /// Clients that cache the values of the sessions' keys.
    Tracking "tracking" 60,
    /// A budget for database 1, and with flushes a policy for all databases.
    Eviction "eviction" 40,
    /// A host that asks the Sentinel port of every node.
    Sentinel "sentinel" 40,
    /// A Redis that replicates the cluster.
    Replication "replication" 40,
    /// Keys that move between shards: splits, merges and groups.
    Moves "moves" 50,
    /// Scripts that need a trial, and an operator who kills them.
    Kills "kills" 40,
    /// Read leases, which an operator turns on and off.
    Leases "leases" 45,
    /// Search indexes, on the keys of all clients.
    Search "search" 40,
    /// Nodes that count as distant: followers commit early, and rounds and writes overlap.
    Zones "zones" 0,
}

/// Half of all runs have zones, whatever their other features.
const ZONES: (Feature, u64) = (Feature::Zones, 50);

/// A set of features. As text: `none`, `all`, or names between spaces or commas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Features(u32);

impl Features {
    /// No feature: clients use strings alone.
    pub const NONE: Self = Self(0);

    /// Draws a seed's features. `plain_percent` of the seeds get none but those of consensus: such
    /// runs are the quickest, and keep shards idle. A share of 0 asks for sessions and for many
    /// features.
    pub(crate) fn draw(seed: u64, plain_percent: u64) -> Self {
        let is_rich = plain_percent == 0;
        // A generator apart from the family's and the cluster's.
        let mut random = Random::new(seed ^ 0xfea7_u64 << 40);
        if !is_rich && random.chance(plain_percent) {
            return Self::NONE.with_some(&[(Feature::Leases, 20), ZONES], &mut random);
        }
        let density = *random.pick(if is_rich { &[60, 80, 100] } else { &[30, 60, 90] });
        let drawn = FEATURES.iter().filter(|(.., percent)| random.chance(percent * density / 100));
        let features = drawn.fold(Self::NONE, |all, (feature, ..)| all.with(*feature));
        let features = features.with_some(&[ZONES], &mut random);
        if is_rich { features.with(Feature::Commands) } else { features }
    }

    /// Draws sessions, and features that change how calls over several shards run.
    pub(crate) fn draw_for_races(seed: u64) -> Self {
        let chances = [
            (Feature::Transactions, 70),
            (Feature::Scripts, 45),
            (Feature::Expiry, 35),
            (Feature::Collections, 30),
            (Feature::Blocking, 50),
            (Feature::Leases, 30),
            (Feature::Moves, 15),
            (Feature::Replication, 20),
            (Feature::Tracking, 10),
            (Feature::Flushes, 10),
            (Feature::Kills, 20),
            (Feature::Jobs, 10),
            (Feature::Search, 15),
            ZONES,
        ];
        let random = &mut Random::new(seed ^ 0x4ace_u64 << 40);
        Self::NONE.with(Feature::Commands).with_some(&chances, random).with_searches(random)
    }

    /// Draws appends, and features that change their way or copy their keys.
    pub(crate) fn draw_for_pipelines(seed: u64) -> Self {
        let chances = [
            (Feature::Commands, 35),
            (Feature::Transactions, 70),
            (Feature::Collections, 50),
            (Feature::Blocking, 50),
            (Feature::Scripts, 40),
            (Feature::Leases, 30),
            (Feature::Moves, 25),
            (Feature::Replication, 40),
            ZONES,
        ];
        let random = &mut Random::new(seed ^ 0x919e_u64 << 40);
        Self::NONE.with(Feature::Appends).with_some(&chances, random)
    }

    /// Adds searches to many runs with moves, and the types of values that searches need.
    fn with_searches(self, random: &mut Random) -> Self {
        if self.has(Feature::Search) || (self.has(Feature::Moves) && random.chance(35)) {
            self.with(Feature::Search).with(Feature::Collections)
        } else {
            self
        }
    }

    /// Adds each of these features with its chance in percent.
    fn with_some(self, chances: &[(Feature, u64)], random: &mut Random) -> Self {
        let drawn = chances.iter().filter(|(_, percent)| random.chance(*percent));
        drawn.fold(self, |all, (feature, _)| all.with(*feature))
    }

    /// Draws sessions and up to five more features, of those that take effect within a second.
    /// Leases and zones come on top.
    pub(crate) fn draw_few(seed: u64) -> Self {
        use Feature::{
            Appends, Blocking, Collections, Commands, Databases, Eviction, Kills, Memory, Queues,
            Scripts, Secrets, Sentinel, Upgrades,
        };
        let (mut random, mut features) =
            (Random::new(seed ^ 0xfe3_u64 << 40), Self::NONE.with(Commands));
        let count = random.between(2, 6) as usize;
        while features.iter().count() < count {
            let (feature, _, percent) = *random.pick(&FEATURES);
            let is_slow =
                matches!(feature, Appends | Memory | Queues | Secrets | Sentinel | Upgrades);
            let percent = match feature {
                Feature::Moves | Feature::Replication | Feature::Search | Eviction | Kills => 90,
                _ => percent,
            };
            if !is_slow && random.chance(percent) {
                features = features.with(feature);
            }
        }
        let needs = [
            (Blocking, Collections),
            (Eviction, Databases),
            (Kills, Scripts),
            (Kills, Feature::Transactions),
        ];
        let needed = needs.into_iter().filter(|(feature, _)| features.has(*feature));
        let features = needed.fold(features, |all, (_, feature)| all.with(feature));
        features.with_some(&[(Feature::Leases, 20), ZONES], &mut random).with_searches(&mut random)
    }

    /// Whether the set has this feature.
    pub fn has(self, feature: Feature) -> bool {
        self.0 & 1 << feature as u32 != 0
    }

    /// The set with this feature.
    pub fn with(self, feature: Feature) -> Self {
        Self(self.0 | 1 << feature as u32)
    }

    /// The set without this feature.
    pub fn without(self, feature: Feature) -> Self {
        Self(self.0 & !(1 << feature as u32))
    }

    /// The features in the set.
    pub fn iter(self) -> impl Iterator<Item = Feature> {
        FEATURES.into_iter().map(|(feature, ..)| feature).filter(move |it| self.has(*it))
    }

    /// Adds the features to a family's configuration. Draws nothing from the family's sequence, so
    /// a seed has the same cluster and the same faults with any features.
    pub(crate) fn apply(self, config: &mut Config, seed: u64) {
        let random = &mut Random::new(seed ^ 0xa991_u64 << 40);
        config.features = self;
        if self.has(Feature::Leases) {
            config.drift_ppm = config.drift_ppm.min(LEASE_DRIFT_PPM_MAX);
        }
        self.add_faults(config, random);
        self.configure_nodes(config, seed, random);
        self.widen_workload(config);
        if self.has(Feature::Commands) {
            config.workload.plain_clients = config.workload.plain_clients.div_ceil(2);
        }
        if config.has_flushes() {
            let workload = &mut config.workload;
            // The slow reader is a basic client.
            let reads_slowly = config.plan.iter().any(|it| it.fault == Fault::SlowReader);
            (workload.plain_clients, workload.cluster_clients) = (reads_slowly.into(), 0);
            (workload.ballast, workload.has_workers, workload.uses_keys) = (0, false, false);
        }
    }

    fn add_faults(self, config: &mut Config, random: &mut Random) {
        let mut mix = FaultMix { from: 500 * MILLI, every: 400 * MILLI, weights: Vec::new() };
        if self.has(Feature::Upgrades) && config.old_percent == 0 {
            config.old_percent = *random.pick(&[60, 100]);
            mix.every = 150 * MILLI;
            mix.add(&[(Fault::Upgrade, 12), (Fault::Downgrade, 1), (Fault::FinishUpgrade, 8)]);
            mix.add(&[(Fault::Migration, 3)]);
        }
        if self.has(Feature::Memory) {
            mix.from += random.below(1_000) * MILLI;
            mix.every *= 2;
            mix.add(&[(Fault::MemoryFull, 3)]);
        }
        config.plan.extend(mix.plan(config.faults_until, random));
        config.plan.sort_by_key(|planned| planned.at);
    }

    fn configure_nodes(self, config: &mut Config, seed: u64, random: &mut Random) {
        let node = &mut config.node;
        // The few clients of a run would hardly ever make a node busy.
        node.busy_commands = *Random::new(!seed).pick(&[1, 1, 2, node.busy_commands]);
        if self.has(Feature::Jobs) {
            let usual = node.max_inline_elements;
            node.max_inline_elements = *Random::new(seed).pick(&[0, 10, 300, usual, usual]);
        }
        node.follower_read_bytes =
            *Random::new(seed ^ 0xf011 << 40).pick(&[0, 0, 16, node.follower_read_bytes]);
        let mut of_moves = Random::new(seed ^ 0x30fe << 40);
        node.recurrence_ms =
            if self.has(Feature::Moves) { *of_moves.pick(&[0, 20, 100]) } else { 0 };
        node.move_keys = *of_moves.pick(&[30, node.move_keys, node.move_keys]);
        if self.has(Feature::Kills) {
            node.max_script_instructions = SCRIPT_INSTRUCTIONS_MAX;
        }
        if self.has(Feature::Secrets) {
            node.link_secrets = secrets_after(0);
        }
        // Otherwise a session sets the password while the cluster runs.
        if self.has(Feature::Password) && (random.chance(50) || !self.has(Feature::Commands)) {
            node.password = Some(PasswordHash::of(PASSWORD.as_bytes()));
        }
        if self.has(Feature::Limits) {
            node.max_value_bytes = VALUE_BYTES_MAX;
            node.max_batch_bytes = *random.pick(&[100, 1_000, node.max_batch_bytes]);
            node.max_entry_bytes = *random.pick(&[200, 2_000, node.max_entry_bytes]);
            node.max_pending_commands = *random.pick(&[8, 32, node.max_pending_commands]);
            node.max_pending_bytes = *random.pick(&[4_000, node.max_pending_bytes]);
            node.max_client_pipeline = *random.pick(&[3, 16, node.max_client_pipeline]);
        }
    }

    fn widen_workload(self, config: &mut Config) {
        let workload = &mut config.workload;
        if self.has(Feature::Collections) {
            workload.collections_percent = 50;
        }
        if self.has(Feature::Streams) {
            workload.streams_percent = 25;
        }
        if self.has(Feature::Scripts) {
            workload.scripts_percent = 20;
        }
        if self.has(Feature::Appends) {
            workload.appends_percent = workload.appends_percent.max(10);
        }
        workload.has_workers |= self.has(Feature::Queues);
        if self.without(Feature::Zones) != Self::NONE {
            let timeout_ms = &mut config.node.request_timeout_ms;
            *timeout_ms = COLLECTIONS_TIMEOUT_MS.max(*timeout_ms);
        }
    }
}

impl FromStr for Features {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = FEATURES.iter().fold(Self::NONE, |all, (feature, ..)| all.with(*feature));
        let mut names = text.split([' ', ',']).filter(|name| !name.is_empty() && *name != "none");
        names.try_fold(Self::NONE, |features, name| {
            match FEATURES.iter().find(|(_, known, _)| *known == name) {
                Some((feature, ..)) => Ok(features.with(*feature)),
                None if name == "all" => Ok(all),
                None => Err(format!("there is no feature '{name}': choose from {all}")),
            }
        })
    }
}

impl fmt::Display for Features {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<&str> = self.iter().map(Feature::name).collect();
        f.write_str(&if names.is_empty() { "none".to_owned() } else { names.join(",") })
    }
}

/// The secrets of the file after so many steps: the next secret is added, moves to the front, and
/// then stands alone.
pub(crate) fn secrets_after(step: u64) -> LinkSecrets {
    let old = format!("secret {} of the nodes", step / 3);
    let new = format!("secret {} of the nodes", step / 3 + 1);
    let lines = match step % 3 {
        0 => vec![old],
        1 => vec![old, new],
        _ => vec![new, old],
    };
    LinkSecrets::new(lines.iter().map(String::as_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::families::{LONG_EVERY, config_of};

    #[test]
    fn features_are_read_as_they_are_written() {
        for features in (0..50).map(|seed| Features::draw(seed, 35)) {
            assert_eq!(features.to_string().parse(), Ok(features));
        }
        assert!("scripts,colour".parse::<Features>().is_err_and(|it| it.contains("'colour'")));
    }

    #[test]
    fn every_feature_meets_every_other_on_one_shard_and_on_several() {
        let configs: Vec<Config> = (0..2_000).map(|it| config_of(it * LONG_EVERY)).collect();
        for (one, ..) in FEATURES {
            for (other, ..) in FEATURES {
                let wanted = [one, other, Feature::Commands];
                let meet = |it: &&Config| wanted.iter().all(|feature| it.features.has(*feature));
                let shards = || configs.iter().filter(meet).map(|it| it.layout.shard_ids().count());
                assert!(shards().any(|count| count == 1), "{one:?} and {other:?} on one shard");
                assert!(shards().any(|count| count > 1), "{one:?} and {other:?} on several");
            }
        }
    }
}
