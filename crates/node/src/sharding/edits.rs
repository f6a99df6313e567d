//! The operator's requests about the placement of keys, as arguments of `FLOTILLA CHANGE [DRYRUN]`.
//!
//! | request | meaning |
//! |---|---|
//! | `SET shards auto\|number`, `SET split-after time` | the number of shards |
//! | `SET leader-zone zone\|off` | the zone that should lead |
//! | `SET reads lease\|quorum` | whether replicas read by leases |
//! | `SET sentinel-name name` | the name by which clients ask Sentinel |
//! | `GROUP ADD name [PREFIX prefix] [KEY key] [SHARD number] [REASON reason]` | adds or extends a group; prefixes and keys may repeat |
//! | `GROUP MOVE name shard`, `GROUP REMOVE name` | places or ends a group |
//! | `GROUP FORBID prefix`, `GROUP ALLOW prefix` | limits the groups that the cluster finds |
//!
//! The reply is empty once the change is in force. Until then the operator repeats the request.

use flotilla_kv::Args;
use flotilla_shard::sharding::{Edit, Group, GroupReason, Members, ShardCount, from_json};
use flotilla_shard::{Gate, ShardId, hashed_part};

use super::{ShardingState, leads_meta, today};
use crate::cluster::requests::{NOT_META_LEADER, millis};
use crate::context::Context;
use crate::options::SENTINEL_MASTER_NAME;
use crate::requests::errors::needs_level;
use crate::shards::Shards;

const USAGE: &str = "ERR usage: FLOTILLA CHANGE [DRYRUN] GROUP ADD name [PREFIX prefix]… \
    [KEY key]… [SHARD number] | MOVE name shard | REMOVE name | FORBID prefix | ALLOW prefix";

impl ShardingState {
    /// Answers `FLOTILLA CHANGE`. `None` for requests about nodes.
    pub(crate) fn on_request(
        &mut self,
        cx: &Context,
        shards: &Shards,
        args: Args<'_>,
    ) -> Option<Result<Vec<String>, String>> {
        let is_dry_run = args.get(2)?.eq_ignore_ascii_case(b"dryrun");
        let words: Vec<&[u8]> = args.iter().skip(2 + usize::from(is_dry_run)).collect();
        let done =
            sharding_edit(&words, today(cx))?.and_then(|it| self.edit(cx, shards, it, is_dry_run));
        Some(
            done.map(
                |is_in_force| if is_in_force { Vec::new() } else { vec!["accepted".to_owned()] },
            ),
        )
    }

    /// Checks an edit, and queues it unless this is a dry run. Returns whether it is in force
    /// already.
    pub(crate) fn edit(
        &mut self,
        cx: &Context,
        shards: &Shards,
        edit: Edit,
        is_dry_run: bool,
    ) -> Result<bool, String> {
        if !cx.has(Gate::KeyMoves) {
            return Err(needs_level("moving keys", Gate::KeyMoves.level(), cx.level));
        }
        let stored = self.stored.as_ref().filter(|_| leads_meta(shards)).ok_or(NOT_META_LEADER)?;
        if let Edit::LeaderZone(Some(zone)) = &edit {
            check_leader_zone(cx, zone)?;
        }
        if edit == Edit::ReadLeases(true) && !cx.has(Gate::Signals) {
            return Err(needs_level("reads lease", Gate::Signals.level(), cx.level));
        }
        if matches!(edit, Edit::SentinelName(Some(_))) && !cx.has(Gate::SentinelName) {
            return Err(needs_level("sentinel-name", Gate::SentinelName.level(), cx.level));
        }
        let mut next = stored.sharding.clone();
        next.apply(&edit).map_err(|why| format!("ERR {why}"))?;
        let is_in_force = next == stored.sharding && stored.is_written && !self.planner.has_edits();
        if !is_in_force && !is_dry_run {
            self.planner.queue(edit);
            self.wake();
        }
        Ok(is_in_force)
    }
}

/// Parses a request on this day, or returns the text of an error reply. `None` for other requests.
#[must_use]
pub fn sharding_edit(words: &[&[u8]], today: u32) -> Option<Result<Edit, String>> {
    let [noun, verb, first, rest @ ..] = words else { return None };
    let text = |word: &[u8]| String::from_utf8_lossy(word).into_owned();
    let (edit, error) = match (&noun.to_ascii_lowercase()[..], &verb.to_ascii_lowercase()[..], rest)
    {
        (b"set", b"shards", []) => {
            let auto = first.eq_ignore_ascii_case(b"auto").then_some(ShardCount::Auto);
            let count = auto.or(number(first).map(ShardCount::Fixed));
            (count.map(Edit::Shards), "ERR shards is auto or a number")
        }
        (b"set", b"split-after", []) => (
            millis(&text(first)).map(Edit::SplitAfter),
            "ERR split-after is a time such as 30s, 5m or 1h",
        ),
        (b"set", b"leader-zone", []) => {
            let zone = (!first.eq_ignore_ascii_case(b"off")).then(|| text(first));
            return Some(Ok(Edit::LeaderZone(zone)));
        }
        (b"set", b"reads", []) => {
            let is_on = first.eq_ignore_ascii_case(b"lease");
            let is_known = is_on || first.eq_ignore_ascii_case(b"quorum");
            (is_known.then_some(Edit::ReadLeases(is_on)), "ERR reads is quorum or lease")
        }
        (b"set", b"sentinel-name", []) => {
            // Sentinel's events separate their words by spaces.
            let is_valid = matches!(first.len(), 1..=128) && first.iter().all(u8::is_ascii_graphic);
            let name = Some(text(first)).filter(|name| name != SENTINEL_MASTER_NAME);
            let error = "ERR sentinel-name has 1 to 128 ASCII characters, and no spaces";
            (is_valid.then_some(Edit::SentinelName(name)), error)
        }
        (b"group", b"add", _) => (group(text(first), rest, today).map(Edit::Add), USAGE),
        (b"group", b"move", [shard]) => {
            (number(shard).map(|it| Edit::Move(text(first), ShardId(it))), USAGE)
        }
        (b"group", b"remove", []) => (Some(Edit::Remove(text(first))), USAGE),
        (b"group", b"forbid", []) => (Some(Edit::Forbid(first.to_vec())), USAGE),
        (b"group", b"allow", []) => (Some(Edit::Allow(first.to_vec())), USAGE),
        (b"group", ..) => (None, USAGE),
        _ => return None,
    };
    Some(edit.ok_or_else(|| error.to_owned()))
}

fn check_leader_zone(cx: &Context, zone: &str) -> Result<(), String> {
    if !cx.has(Gate::LeaderZone) {
        return Err(needs_level("leader-zone", Gate::LeaderZone.level(), cx.level));
    }
    let zones = Vec::from_iter(cx.members.zones());
    if zones.contains(&zone) {
        return Ok(());
    }
    Err(if !zones.is_empty() {
        format!("ERR no node is in that zone: use {} or off", zones.join(", "))
    } else if cx.options.site.zone.is_empty() {
        "ERR no node has a zone: start the nodes with --zone NAME".to_owned()
    } else if cx.options.serve.is_some() || cx.members.settings.moves {
        "TRYAGAIN the planner waits for the zones of all nodes".to_owned()
    } else {
        "ERR the planner is off, and knows no zones: run `flotilla set moves on`".to_owned()
    })
}

fn group(name: String, options: &[&[u8]], today: u32) -> Option<Group> {
    let (mut members, mut shard, mut reason) = (Members::default(), None, GroupReason::Operator);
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
