//! Restores the settings of `flotilla set` that the cluster map holds, before the keys of a full
//! restore.
//!
//! The new cluster may have another shape than the old one, so not every setting is copied:
//!
//! - `replicas` never decreases, and never exceeds the number of nodes.
//! - A cluster whose planner is off does not begin to move replicas and leaders. `flotilla run` and
//!   `up` found such clusters.
//! - The values that only say that the old cluster's planner was off are not passed on.

use std::time::{Duration, Instant};

use flotilla_cli::login::Login;
use flotilla_cli::progress::Progress;
use flotilla_node::{ClusterSetting, SettingStore};
use flotilla_shard::Settings;

use crate::members::Cluster;
use crate::settings::change_setting;
use crate::status::look_at_founded;

/// A cluster that has a planner sets its defaults within this time. The wait can't tell it from a
/// cluster without one.
const FIRST_PLAN_WITHIN: Duration = Duration::from_secs(2);

/// Gives the cluster at `at` the saved settings, as far as they fit its shape. Returns a line for
/// each one that the cluster has refused. That is no reason to withhold the keys.
pub(super) fn restore(
    saved: &Settings,
    at: &str,
    login: &Login,
    progress: &mut Progress,
) -> anyhow::Result<Vec<String>> {
    let view = look_at_founded(at, login)?;
    let nodes = view.nodes.iter().filter(|node| view.is_active(node.id)).count();
    // The last shard stands for all data shards; the first one is the meta shard.
    let voters =
        view.shards.last().map_or(0, |it| it.replicas.iter().filter(|it| it.voter).count());
    // The new cluster may have another shape, and a restore never makes it less redundant.
    let fits = |count: u8| (voters..=nodes).contains(&count.into());
    let mut refused = Vec::new();
    for (name, value) in differences(saved, &view.settings) {
        let replicas = if name == "replicas" { saved.replicas } else { None };
        let reason = match replicas {
            // The cluster has that many replicas already, without the setting.
            Some(count) if usize::from(count) == voters => continue,
            _ if has_no_planner(&view.settings) && starts_planner(name) => {
                "this cluster keeps its initial replica placement".to_owned()
            }
            Some(count) if !fits(count) => format!("this cluster has {voters} on {nodes} nodes"),
            _ => {
                refused.extend(set(at, login, name, &value, progress).err());
                continue;
            }
        };
        progress.say(&format!("not restored: `flotilla set {name} {value}`: {reason}"));
    }
    Ok(refused)
}

/// Restores one setting. The error has the command for the operator, and the cause.
pub(super) fn set(
    at: &str,
    login: &Login,
    name: &str,
    value: &str,
    progress: &mut Progress,
) -> Result<(), String> {
    change_setting(at, login.clone(), name, value)
        .map_err(|error| format!("`flotilla set {name} {value}`: {error:#}"))?;
    progress.say(&format!("restored the setting {name}: {value}"));
    Ok(())
}

/// Gives a cluster that was just founded the time for its first plan, which sets its defaults.
pub(super) fn await_planner(at: &str, login: &Login) -> anyhow::Result<()> {
    let mut cluster = Cluster::new(at, login.clone())?;
    let until = Instant::now() + FIRST_PLAN_WITHIN;
    while has_no_planner(&cluster.view.settings) && Instant::now() < until {
        cluster.look();
    }
    Ok(())
}

/// The saved settings that the cluster lacks, by the names and values of `flotilla set`.
fn differences(saved: &Settings, present: &Settings) -> Vec<(&'static str, String)> {
    let mut saved = *saved;
    // No operator has chosen these values, so they are not passed on.
    if has_no_planner(&saved) {
        saved.moves = present.moves;
        saved.spreads_leaders = present.spreads_leaders;
    }
    let mut differing = Vec::new();
    for row in ClusterSetting::all() {
        if let SettingStore::Map { show, .. } = row.store
            && let Some(value) = show(&saved)
            && show(present).as_ref() != Some(&value)
        {
            differing.push((row.name, value));
        }
    }
    differing
}

/// Whether a change of this setting would switch the planner on.
fn starts_planner(name: &str) -> bool {
    ClusterSetting::find(name)
        .is_ok_and(|row| matches!(row.store, SettingStore::Map { starts_planner: true, .. }))
}

/// Whether the planner is off, as `run` and `up` found their clusters.
pub(super) fn has_no_planner(settings: &Settings) -> bool {
    (settings.replicas, settings.moves, settings.spreads_leaders) == (None, false, false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_chosen_settings_that_differ_are_restored() {
        let of_run = Settings { replace_after_ms: 300_000, ..Settings::default() };
        let of_serve = Settings { replicas: Some(3), moves: true, spreads_leaders: true, ..of_run };
        assert_eq!(differences(&of_serve, &of_serve), []);
        assert_eq!(differences(&of_run, &of_serve), []);
        let chosen = Settings { replace_after_ms: 60_000, moves: false, ..of_serve };
        let expected = [("replace-after", "60".to_owned()), ("moves", "off".to_owned())];
        assert_eq!(differences(&chosen, &of_serve), expected);
    }
}
