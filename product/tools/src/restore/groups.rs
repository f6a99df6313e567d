//! Restores the groups of keys while the cluster is empty, so that no restored key has to move.
//!
//! A full restore calls this module after the cluster settings, and before the first key. The keys
//! can be used without their groups, so a failure here fails the restore only at its end.

use std::time::Duration;

use flotilla_cli::login::Login;
use flotilla_cli::progress::Progress;
use flotilla_node::SettingBackup;
use flotilla_shard::sharding::{Group, Sharding, to_json};

use crate::members::Cluster;
use crate::print::count;
use crate::settings::{Chosen, chosen_in};
use crate::sharding::{self, Request, request};

/// The restore goes on if no move ends for this long.
const PATIENCE: Duration = Duration::from_mins(1);

/// Gives the cluster at `at` the saved groups, forbidden prefixes and the settings that are stored
/// with them. Waits until the groups' slots have moved. Returns a line for each refusal.
pub(super) fn restore(
    saved: &Sharding,
    at: &str,
    login: &Login,
    progress: &mut Progress,
) -> Vec<String> {
    let mut refused = Vec::new();
    for Chosen { name, value, backup } in chosen_in(saved) {
        // The new cluster may refuse such a setting, which must not cost it the groups.
        if backup == SettingBackup::Alone {
            refused.extend(super::settings::set(at, login, name, &value, progress).err());
        }
    }
    let mut cluster = match store(saved, at, login) {
        Ok(cluster) => cluster,
        Err(error) => {
            refused.push(format!("the groups of keys and their settings: {error:#}"));
            return refused;
        }
    };
    let show = &mut |line: &str| progress.show(|| line.to_owned());
    let settled = sharding::settle(&mut cluster, PATIENCE, show);
    let late = settled.err().map(|error| format!("; their keys will move later: {error:#}"));
    let groups = count(saved.groups.len(), "group");
    progress.say(&format!("restored {groups} of keys{}", late.unwrap_or_default()));
    refused
}

/// Sends the forbidden prefixes, the settings and the groups, until the cluster has stored them.
fn store(saved: &Sharding, at: &str, login: &Login) -> anyhow::Result<Cluster> {
    let mut cluster = Cluster::new(at, login.clone())?;
    let present = sharding::report(&cluster.view, login)?.sharding;
    let forbid = |prefix: &Vec<u8>| request(&[&b"GROUP"[..], b"FORBID", prefix]);
    let mut requests: Vec<Request> = saved.forbidden.iter().map(forbid).collect();
    for Chosen { name, value, backup } in chosen_in(saved) {
        if backup == SettingBackup::WithGroups {
            requests.push(request(&["SET", name, &value]));
        }
    }
    for group in &saved.groups {
        // In a cluster of another shape, the planner chooses the shards.
        let shard = group.shard.filter(|it| saved.shards == present.shards && it.0 <= saved.shards);
        requests.push(add(&Group { shard, ..group.clone() }));
    }
    sharding::store(&mut cluster, requests)?;
    Ok(cluster)
}

/// The request that creates a group.
fn add(group: &Group) -> Request {
    let mut words = request(&["GROUP", "ADD", &group.name, "REASON"]);
    // The reason's word is its name in JSON, without the quotes.
    words.push(to_json(&group.reason).into_iter().filter(|byte| *byte != b'"').collect());
    words.extend(group.members.pins.iter().flat_map(|pin| [b"PREFIX".to_vec(), pin.clone()]));
    words.extend(group.members.keys.iter().flat_map(|key| [b"KEY".to_vec(), key.clone()]));
    words.extend(group.shard.iter().flat_map(|it| request(&["SHARD", &it.to_string()])));
    words
}
