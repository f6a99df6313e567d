//! The operator's requests about the placement of keys, as arguments of `FLOTILLA CHANGE [DRYRUN]`.
//!
//! | request | meaning |
//! |---|---|
//! | `SET name value` | changes a [`ClusterSetting`] that is stored with the placement |
//! | `GROUP ADD name [PREFIX prefix] [KEY key] [SHARD number] [REASON reason]` | adds or extends a group; prefixes and keys may repeat |
//! | `GROUP MOVE name shard`, `GROUP REMOVE name` | places or ends a group |
//! | `GROUP FORBID prefix`, `GROUP ALLOW prefix` | limits the groups that the cluster finds |
//!
//! The reply is empty once the change is in force. Until then the operator repeats the request.
//!
//! Only the meta shard's leader takes a request. It checks the request against the stored
//! placement, and queues an [`Edit`] for the planner, in memory. A change of leader may lose that
//! queue, which is why the operator repeats.

use flotilla_kv::Args;
use flotilla_node_base::facts::Facts;
use flotilla_node_cluster::requests::NOT_META_LEADER;
use flotilla_node_cluster::settings::{ClusterSetting, SettingStore};
use flotilla_node_shards::Shards;
use flotilla_shard::sharding::{Edit, Group, GroupReason, Members, from_json};
use flotilla_shard::{ShardId, hashed_part};

use super::{ShardingState, leads_meta, today};

const USAGE: &str = "ERR usage: FLOTILLA CHANGE [DRYRUN] GROUP ADD name [PREFIX prefix]… \
    [KEY key]… [SHARD number] | MOVE name shard | REMOVE name | FORBID prefix | ALLOW prefix";

impl ShardingState {
    /// Answers `FLOTILLA CHANGE` with the lines of its reply, or the text of an error. Returns
    /// `None` for requests about nodes.
    pub fn on_request(
        &mut self,
        facts: &Facts,
        shards: &Shards,
        args: Args<'_>,
    ) -> Option<Result<Vec<String>, String>> {
        let is_dry_run = args.get(2)?.eq_ignore_ascii_case(b"dryrun");
        let words: Vec<&[u8]> = args.iter().skip(2 + usize::from(is_dry_run)).collect();
        let edit = sharding_edit(&words, today(facts))?;
        Some(match edit.and_then(|edit| self.edit(facts, shards, edit, is_dry_run)) {
            Ok(true) => Ok(Vec::new()),
            Ok(false) => Ok(vec!["accepted".to_owned()]),
            Err(text) => Err(text),
        })
    }

    /// Checks an edit, and queues it unless this is a dry run. Returns whether it is in force
    /// already.
    pub fn edit(
        &mut self,
        facts: &Facts,
        shards: &Shards,
        edit: Edit,
        is_dry_run: bool,
    ) -> Result<bool, String> {
        if !leads_meta(shards) {
            return Err(NOT_META_LEADER.to_owned());
        }
        let stored = self.stored.as_ref().ok_or(NOT_META_LEADER)?;
        if let Edit::LeaderZone(Some(zone)) = &edit {
            check_leader_zone(facts, zone)?;
        }
        let mut next = stored.sharding.clone();
        next.apply(&edit).map_err(|why| format!("ERR {why}"))?;
        // A queued edit might still undo what the stored placement has.
        let is_in_force = next == stored.sharding && stored.is_written && !self.planner.has_edits();
        if !is_in_force && !is_dry_run {
            self.planner.queue(edit);
            self.wake();
        }
        Ok(is_in_force)
    }
}

/// Parses the words of a request, or returns the text of an error reply. Returns `None` for other
/// requests. `today` counts days from 1970, and dates a new group.
#[must_use]
pub fn sharding_edit(words: &[&[u8]], today: u32) -> Option<Result<Edit, String>> {
    let [noun, verb, first, rest @ ..] = words else { return None };
    let text = |word: &[u8]| String::from_utf8_lossy(word).into_owned();
    let edit = match (&noun.to_ascii_lowercase()[..], &verb.to_ascii_lowercase()[..], rest) {
        (b"set", name, []) => {
            let row = ClusterSetting::find(&text(name)).ok()?;
            let SettingStore::Sharding { parse, .. } = row.store else { return None };
            return Some(parse(&text(first)).ok_or_else(|| row.wrong_value()));
        }
        (b"group", b"add", _) => group(text(first), rest, today).map(Edit::Add),
        (b"group", b"move", [shard]) => {
            number(shard).map(|shard| Edit::Move(text(first), ShardId(shard)))
        }
        (b"group", b"remove", []) => Some(Edit::Remove(text(first))),
        (b"group", b"forbid", []) => Some(Edit::Forbid(first.to_vec())),
        (b"group", b"allow", []) => Some(Edit::Allow(first.to_vec())),
        (b"group", ..) => None,
        _ => return None,
    };
    Some(edit.ok_or_else(|| USAGE.to_owned()))
}

/// Refuses a zone without a node, and says how to get one.
fn check_leader_zone(facts: &Facts, zone: &str) -> Result<(), String> {
    let zones = Vec::from_iter(facts.members.zones());
    if zones.contains(&zone) {
        return Ok(());
    }
    Err(if !zones.is_empty() {
        format!("ERR no node is in that zone: use {} or off", zones.join(", "))
    } else if facts.options.site.zone.is_empty() {
        "ERR no node has a zone: start the nodes with --zone NAME".to_owned()
    } else if facts.options.serve.is_some() || facts.members.settings.moves {
        "TRYAGAIN the planner waits for the zones of all nodes".to_owned()
    } else {
        "ERR the planner is off, and knows no zones: run `flotilla set moves on`".to_owned()
    })
}

/// Parses the options of `GROUP ADD`; `None` if they are malformed.
fn group(name: String, options: &[&[u8]], today: u32) -> Option<Group> {
    let mut members = Members::default();
    let mut shard = None;
    let mut reason = GroupReason::Operator;
    for pair in options.chunks(2) {
        let value = *pair.get(1)?;
        match &pair[0].to_ascii_lowercase()[..] {
            b"prefix" => _ = members.pins.insert(value.to_vec()),
            b"key" => _ = members.keys.insert(hashed_part(value).to_vec()),
            b"shard" => shard = Some(ShardId(number(value)?)),
            b"reason" => reason = from_json(&[b"\"", value, b"\""].concat())?,
            _ => return None,
        }
    }
    Some(Group { name, shard, ..Group::new(members, reason, today) })
}

fn number(word: &[u8]) -> Option<u32> {
    str::from_utf8(word).ok()?.parse().ok()
}
