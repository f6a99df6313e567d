//! The table of the cluster settings, which `flotilla set` changes.
//!
//! A row yields the node's parser, the tool's help, listing and
//! confirmation, and the setting's part in a backup. `flotilla set cache` has no row: it takes a
//! database and a size, and is no request to the planner.
//!
//! A value lives in the meta shard: in the cluster map, or in the stored placement of keys
//! ([`SettingStore`]). Names, values and error texts are released, and must not change.

use std::ops::RangeInclusive;

use flotilla_node_base::options::SENTINEL_MASTER_NAME;
use flotilla_node_shards::max_memory::size_bytes;
use flotilla_shard::sharding::{Edit, SEARCH_TIMEOUT_MS_MAX, ShardCount, Sharding};
use flotilla_shard::{Setting, Settings};

/// The lowest `copy-rate`, in bytes per second.
const COPY_RATE_MIN: u64 = 1 << 20;
const SENTINEL_NAME_BYTES_MAX: usize = 128;
/// The values of `max-search-timeout`. A search without `TIMEOUT` may take the lowest.
const SEARCH_TIMEOUTS_MS: RangeInclusive<u64> = 1_000..=600_000;

/// A row of the table.
#[derive(Debug)]
pub struct ClusterSetting {
    /// The name, in lower case.
    pub name: &'static str,
    /// The values, as `flotilla set --help` describes them.
    pub help: &'static str,
    /// The words that follow the name in the error for a wrong value.
    expected: &'static str,
    /// The form of a value in a request.
    pub unit: SettingUnit,
    /// The values that an operator must confirm.
    pub risk: Option<SettingRisk>,
    /// The record that holds the value.
    pub store: SettingStore,
}

/// The form of a value that nodes of every version accept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingUnit {
    /// A keyword in lower case, or a count.
    Keyword,
    /// A name, whose case matters.
    Name,
    /// A number of seconds.
    Seconds,
    /// A number of bytes per second.
    BytesPerSecond,
}

/// Valid values that do harm if they are typed by mistake.
#[derive(Debug)]
pub struct SettingRisk {
    /// The values.
    pub values: RangeInclusive<u64>,
    /// The warning.
    pub harm: &'static str,
}

/// The record of the meta shard that holds a setting.
#[derive(Clone, Copy, Debug)]
pub enum SettingStore {
    /// The cluster map. A backup has all of these settings.
    Map {
        /// Parses a value.
        parse: fn(&str) -> Option<Setting>,
        /// Formats the value, if one is set.
        show: fn(&Settings) -> Option<String>,
        /// Whether the setting would start a planner that is off. A restore must not do that.
        starts_planner: bool,
    },
    /// The stored placement of keys.
    Sharding {
        /// Parses a value.
        parse: fn(&str) -> Option<Edit>,
        /// Formats the value.
        show: fn(&Sharding) -> String,
        /// The way in which the value returns from a backup.
        backup: SettingBackup,
    },
}

/// The way in which a restore sets a value that differs from the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingBackup {
    /// Not at all: the value belongs to the shape of the old cluster.
    Omitted,
    /// Together with the groups of keys.
    WithGroups,
    /// With a request and a report of its own, since the new cluster may refuse the value.
    Alone,
}

static TABLE: &[ClusterSetting] = &[
    ClusterSetting {
        name: "shards",
        help: "a number or auto",
        expected: "is auto or a number",
        unit: SettingUnit::Keyword,
        risk: Some(SettingRisk {
            values: 129..=1024,
            harm: "a shard's Raft group stays for good, and more shards than nodes cost throughput",
        }),
        store: SettingStore::Sharding {
            parse: parse_shards,
            show: show_shards,
            backup: SettingBackup::Omitted,
        },
    },
    ClusterSetting {
        name: "split-after",
        help: "such as 10m",
        expected: "is a time such as 30s, 5m or 1h",
        unit: SettingUnit::Seconds,
        risk: None,
        store: SettingStore::Sharding {
            parse: |value| millis(value).map(Edit::SplitAfter),
            show: |sharding| (sharding.split_after_ms / 1_000).to_string(),
            backup: SettingBackup::WithGroups,
        },
    },
    ClusterSetting {
        name: "replicas",
        help: "1, 3 or 5",
        expected: "is 1, 3 or 5",
        unit: SettingUnit::Keyword,
        risk: Some(SettingRisk {
            values: 1..=1,
            harm: "with one replica, the loss of any disk loses keys for good",
        }),
        store: SettingStore::Map {
            parse: |value| value.parse().ok().map(Setting::Replicas),
            show: |settings| settings.replicas.map(|count| count.to_string()),
            starts_planner: true,
        },
    },
    ClusterSetting {
        name: "replace-after",
        help: "such as 5m",
        expected: "is a time such as 30s, 5m or 1h",
        unit: SettingUnit::Seconds,
        risk: Some(SettingRisk {
            values: 0..=0,
            harm: "0 does not mean never: a node loses its replicas after seconds of silence",
        }),
        store: SettingStore::Map {
            parse: |value| millis(value).map(Setting::ReplaceAfter),
            show: |settings| Some((settings.replace_after_ms / 1_000).to_string()),
            starts_planner: false,
        },
    },
    ClusterSetting {
        name: "copy-rate",
        help: "such as 64mb",
        expected: "is bytes per second, at least 1mb",
        unit: SettingUnit::BytesPerSecond,
        risk: None,
        store: SettingStore::Map {
            parse: parse_copy_rate,
            show: |settings| settings.copy_rate.map(|rate| rate.to_string()),
            starts_planner: false,
        },
    },
    ClusterSetting {
        name: "moves",
        help: "on or off",
        expected: "is on or off",
        unit: SettingUnit::Keyword,
        risk: None,
        store: SettingStore::Map {
            parse: |value| parse_switch(value, "on", "off").map(Setting::Moves),
            show: |settings| Some(show_switch(settings.moves, "on", "off")),
            starts_planner: true,
        },
    },
    ClusterSetting {
        name: "leaders",
        help: "spread or as-founded",
        expected: "is spread or as-founded",
        unit: SettingUnit::Keyword,
        risk: None,
        store: SettingStore::Map {
            parse: |value| parse_switch(value, "spread", "as-founded").map(Setting::SpreadLeaders),
            show: |settings| Some(show_switch(settings.spreads_leaders, "spread", "as-founded")),
            starts_planner: true,
        },
    },
    ClusterSetting {
        name: "leader-zone",
        help: "a zone or off",
        expected: "is a zone or off",
        unit: SettingUnit::Name,
        risk: None,
        store: SettingStore::Sharding {
            parse: |value| {
                let is_zone = !value.eq_ignore_ascii_case("off");
                Some(Edit::LeaderZone(is_zone.then(|| value.to_owned())))
            },
            show: |sharding| sharding.leader_zone.as_deref().unwrap_or("off").to_owned(),
            backup: SettingBackup::Alone,
        },
    },
    ClusterSetting {
        name: "reads",
        help: "quorum or lease",
        expected: "is quorum or lease",
        unit: SettingUnit::Keyword,
        risk: None,
        store: SettingStore::Sharding {
            parse: |value| parse_switch(value, "lease", "quorum").map(Edit::ReadLeases),
            show: |sharding| show_switch(sharding.has_read_leases, "lease", "quorum"),
            backup: SettingBackup::Alone,
        },
    },
    ClusterSetting {
        name: "sentinel-name",
        help: "such as mymaster",
        expected: "has 1 to 128 ASCII characters, and no spaces",
        unit: SettingUnit::Name,
        risk: None,
        store: SettingStore::Sharding {
            parse: parse_sentinel_name,
            show: |sharding| {
                sharding.sentinel_name.as_deref().unwrap_or(SENTINEL_MASTER_NAME).to_owned()
            },
            backup: SettingBackup::Alone,
        },
    },
    ClusterSetting {
        name: "max-search-timeout",
        help: "such as 30s",
        expected: "is a time from 1s to 10m",
        unit: SettingUnit::Seconds,
        risk: None,
        store: SettingStore::Sharding {
            parse: parse_search_timeout,
            show: |sharding| {
                let timeout_ms = sharding.search_timeout_ms_max.unwrap_or(SEARCH_TIMEOUT_MS_MAX);
                (timeout_ms / 1_000).to_string()
            },
            backup: SettingBackup::Alone,
        },
    },
];

impl ClusterSetting {
    /// All rows, in the order of the help.
    pub fn all() -> impl Iterator<Item = &'static Self> {
        TABLE.iter()
    }

    /// The row with this name, or the text of an error reply.
    pub fn find(name: &str) -> Result<&'static Self, String> {
        Self::all().find(|row| row.name == name).ok_or_else(|| {
            let names: Vec<&str> = Self::all().map(|row| row.name).collect();
            format!("ERR unknown setting: use one of {} and cache", names.join(", "))
        })
    }

    /// The text of the error reply to a wrong value.
    pub fn wrong_value(&self) -> String {
        format!("ERR {} {}", self.name, self.expected)
    }
}

fn parse_shards(value: &str) -> Option<Edit> {
    if value.eq_ignore_ascii_case("auto") {
        return Some(Edit::Shards(ShardCount::Auto));
    }
    Some(Edit::Shards(ShardCount::Fixed(value.parse().ok()?)))
}

fn show_shards(sharding: &Sharding) -> String {
    let count = sharding.shards;
    if sharding.is_auto { format!("auto (now {count})") } else { count.to_string() }
}

fn parse_copy_rate(value: &str) -> Option<Setting> {
    let rate = size_bytes(value).ok()?;
    (rate >= COPY_RATE_MIN).then_some(Setting::CopyRate(rate))
}

fn parse_sentinel_name(name: &str) -> Option<Edit> {
    if name.is_empty() || name.len() > SENTINEL_NAME_BYTES_MAX {
        return None;
    }
    // Sentinel's events separate their words by spaces.
    if !name.bytes().all(|byte| byte.is_ascii_graphic()) {
        return None;
    }
    Some(Edit::SentinelName((name != SENTINEL_MASTER_NAME).then(|| name.to_owned())))
}

fn parse_search_timeout(value: &str) -> Option<Edit> {
    let timeout_ms = millis(value).filter(|timeout_ms| SEARCH_TIMEOUTS_MS.contains(timeout_ms))?;
    Some(Edit::SearchTimeoutMax((timeout_ms != SEARCH_TIMEOUT_MS_MAX).then_some(timeout_ms)))
}

/// Returns `true` for the word `on` and `false` for the word `off`, in any case.
fn parse_switch(value: &str, on: &str, off: &str) -> Option<bool> {
    if value.eq_ignore_ascii_case(on) {
        Some(true)
    } else if value.eq_ignore_ascii_case(off) {
        Some(false)
    } else {
        None
    }
}

fn show_switch(is_on: bool, on: &str, off: &str) -> String {
    if is_on { on } else { off }.to_owned()
}

/// Parses a duration into milliseconds; a number without a unit means seconds.
fn millis(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic).unwrap_or(text.len()));
    let unit = match unit {
        "" | "s" => 1_000,
        "m" | "min" => 60_000,
        "h" => 3_600_000,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shown_values_of_the_map_parse_to_the_same_settings() {
        let settings = Settings {
            replicas: Some(5),
            replace_after_ms: 77_000,
            copy_rate: Some(COPY_RATE_MIN),
            moves: true,
            spreads_leaders: false,
        };
        for row in ClusterSetting::all() {
            if let SettingStore::Map { parse, show, .. } = row.store {
                let parsed = show(&settings).and_then(|value| parse(&value));
                assert!(parsed.is_some_and(|parsed| parsed.is_in(&settings)), "{}", row.name);
            }
        }
    }
}
