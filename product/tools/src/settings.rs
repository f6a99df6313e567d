//! `flotilla set`: lists and changes the cluster settings, by the rows of [`ClusterSetting`].
//!
//! A setting lies either in the cluster map, or with the placement of keys, and its row says which.
//! The tool converts units itself, asks before a value that puts data at risk, and returns only
//! once the cluster has stored the value. `cache` and `quota` are no rows (`cache.rs`). A
//! restore changes settings through this file too.

use std::io::Write as _;
use std::process::ExitCode;

use anyhow::{Context as _, anyhow, bail};
use flotilla_cli::login::Login;
use flotilla_node::{ClusterSetting, SettingBackup, SettingStore, SettingUnit};
use flotilla_shard::sharding::Sharding;

use crate::arguments::Set;
use crate::confirm::confirm;
use crate::members::{Cluster, refusal};
use crate::{sharding, status, units};

/// Changes a setting, or lists all.
pub fn set(set: &Set) -> anyhow::Result<ExitCode> {
    let (Some(name), Some(value)) = (&set.name, &set.value) else { return list(set) };
    let name = name.to_lowercase().replace('_', "-");
    match &name[..] {
        "cache" => return crate::cache::set(set, value),
        "quota" => return crate::cache::set_quota(set, value),
        _ => {}
    }
    if let Some(extra) = &set.size {
        bail!("{name} takes one value: remove '{extra}', or write the value without spaces");
    }
    let row = ClusterSetting::find(&name).map_err(refusal)?;
    let plain = plain_value(row.unit, value).map_err(|why| anyhow!("{name}: {why}"))?;
    if let Some(risk) = &row.risk
        && plain.parse::<u64>().is_ok_and(|number| risk.values.contains(&number))
    {
        confirm(risk.harm, set.yes)?;
    }
    // Only this setting moves keys, and the operator watches their progress.
    if name == "shards" {
        return sharding::set_shards(set, &plain);
    }
    let moves = change_setting(&set.contact.at, set.login.read()?, &name, &plain)?;
    // A bare number gets its unit in the output, in case the operator has meant another one.
    let unit = match row.unit {
        _ if value.contains(char::is_alphabetic) => String::new(),
        SettingUnit::Seconds => format!(" seconds (minutes are written {value}m)"),
        SettingUnit::BytesPerSecond => " bytes per second".to_owned(),
        SettingUnit::Keyword | SettingUnit::Name => String::new(),
    };
    let watch = match moves.lines().count() {
        0 => String::new(),
        count => format!("; {count} shards are changing: flotilla status --watch"),
    };
    writeln!(std::io::stdout(), "{name}: {value}{unit}{watch}")?;
    Ok(ExitCode::SUCCESS)
}

/// The help for a setting's name.
pub(crate) fn help() -> String {
    let rows: Vec<String> =
        ClusterSetting::all().map(|row| format!("{} ({})", row.name, row.help)).collect();
    format!(
        "Setting to change: {}, cache or quota (a database and a size). Omit to list the settings",
        rows.join(", ")
    )
}

/// Changes a setting, and waits until the cluster has the value. Returns the resulting moves.
pub(crate) fn change_setting(
    at: &str,
    login: Login,
    name: &str,
    value: &str,
) -> anyhow::Result<String> {
    let row = ClusterSetting::find(name).map_err(refusal)?;
    let words = ["SET", name, value];
    match row.store {
        SettingStore::Map { parse, .. } => {
            let wanted = parse(value).ok_or_else(|| refusal(row.wrong_value()))?;
            let mut cluster = Cluster::new(at, login)?;
            cluster.request_until(&words.map(str::to_owned), |view| wanted.is_in(&view.settings))
        }
        SettingStore::Sharding { .. } => {
            sharding::store(&mut Cluster::new(at, login)?, vec![sharding::request(&words)])?;
            Ok(String::new())
        }
    }
}

/// A value that differs from its default, and that a backup must keep.
pub(crate) struct Chosen {
    pub(crate) name: &'static str,
    pub(crate) value: String,
    pub(crate) backup: SettingBackup,
}

/// The settings that are stored with the placement of keys, and that an operator has changed.
pub(crate) fn chosen_in(sharding: &Sharding) -> Vec<Chosen> {
    let defaults = Sharding::founded(sharding.map.clone());
    let mut chosen = Vec::new();
    for row in ClusterSetting::all() {
        let SettingStore::Sharding { show, backup, .. } = row.store else { continue };
        let value = show(sharding);
        if backup != SettingBackup::Omitted && value != show(&defaults) {
            chosen.push(Chosen { name: row.name, value, backup });
        }
    }
    chosen
}

/// Prints all settings, and the caches.
fn list(set: &Set) -> anyhow::Result<ExitCode> {
    let Cluster { view, login } = Cluster::new(&set.contact.at, set.login.read()?)?;
    let mut out = std::io::stdout();
    match sharding::report(&view, &login) {
        Ok(report) => {
            for row in ClusterSetting::all() {
                if let SettingStore::Sharding { show, .. } = row.store {
                    writeln!(out, "{}", line(row, &show(&report.sharding)))?;
                }
            }
        }
        Err(error) => writeln!(out, "shards, split-after: {error:#}")?,
    }
    for row in ClusterSetting::all() {
        if let SettingStore::Map { show, .. } = row.store {
            writeln!(out, "{}", line(row, show(&view.settings).as_deref().unwrap_or("not set")))?;
        }
    }
    let node = view.nodes.iter().find(|node| node.up).context("no node answers")?;
    let says = status::ask(&node.address, &login)?;
    for quota in &says.cache.quotas {
        writeln!(out, "quota {}: {} ({} used)", quota.database, quota.quota, quota.bytes)?;
    }
    for cache in &says.cache.databases {
        writeln!(out, "cache {}: {}", cache.database, cache.budget)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn line(row: &ClusterSetting, value: &str) -> String {
    let unit = if row.unit == SettingUnit::Seconds { "s" } else { "" };
    format!("{}: {value}{unit}", row.name)
}

/// Converts a value to the form that nodes of every version accept.
fn plain_value(unit: SettingUnit, value: &str) -> Result<String, String> {
    Ok(match unit {
        SettingUnit::Seconds => units::seconds(value)?.to_string(),
        SettingUnit::BytesPerSecond => {
            units::bytes(value.strip_suffix("/s").unwrap_or(value))?.to_string()
        }
        SettingUnit::Name => value.to_owned(),
        SettingUnit::Keyword => value.to_lowercase(),
    })
}
