//! Groups: pins and keys that stay in one shard. A key brings its whole slot.
//!
//! Pins and keys are both *members*, and are compared with a key's hashed part: its `{tag}`, or
//! else the whole key. The operator adds groups by name, and the cluster finds others
//! (`finder.rs`). Groups that share a key become one. The leader of the meta shard makes these
//! edits, and `moves.rs` then moves the keys.
//!
//! Invariants:
//! - No pin begins with another pin, and no listed key with a pin. A slot is in one group at most.
//!   So each key has at most one group.
//! - No group is empty, and names are unique.
//! - The cluster may extend a group of the operator, but never joins two of them, and never loses a
//!   member that the operator has named.
//! - A refused edit changes nothing.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Sharding;
use crate::{ShardId, Slot, hashed_part, slot_of};

/// The most pins in all groups, the most keys, and the most forbidden prefixes.
pub const MEMBERS_MAX: usize = 1_024;
/// The longest pin, key or name of a group, bytes.
pub const NAME_BYTES_MAX: usize = 200;

/// Keys that live in one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// The operator's name for the group, or else its first pin or key.
    pub name: String,
    /// The keys.
    pub members: Members,
    /// The group's shard, once the planner has chosen one.
    pub shard: Option<ShardId>,
    /// The strongest reason for which the group was formed or extended.
    pub reason: GroupReason,
    /// The last day on which a call used the keys together, counted from 1970.
    pub used_on: u32,
    /// The pins and keys that the cluster has added to a group of the operator.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub found: BTreeSet<Vec<u8>>,
    /// The operator's pins and keys under such a found pin. They return when that pin ends.
    #[serde(default, skip_serializing_if = "Members::is_empty")]
    pub covered: Members,
}

/// The keys of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Members {
    /// Prefixes of hashed parts.
    pub pins: BTreeSet<Vec<u8>>,
    /// The hashed parts of single keys.
    pub keys: BTreeSet<Vec<u8>>,
}

/// The reason for a group, the weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupReason {
    /// Calls use the keys together again and again.
    UsedTogether,
    /// The values of a call were too large to travel.
    LargeValues,
    /// Scripts use some of the keys without declaring them.
    UndeclaredKeys,
    /// The operator has added or moved the group.
    Operator,
}

impl Group {
    /// A group without a shard, named after its first member.
    #[must_use]
    pub fn new(mut members: Members, reason: GroupReason, used_on: u32) -> Self {
        members.normalize();
        let mut name = members.names().next().map_or_default(|it| it.escape_ascii().to_string());
        // The escaped name is ASCII, so any length is a character boundary.
        name.truncate(NAME_BYTES_MAX);
        let found = BTreeSet::new();
        let covered = Members::default();
        Self { name, members, shard: None, reason, used_on, found, covered }
    }

    /// The pins and keys that the operator has named, if this is a group of the operator.
    fn chosen(&self) -> Members {
        let mut chosen = self.members.without(&self.found);
        chosen.extend(&self.covered);
        chosen
    }
}

impl Members {
    /// The slots of the single keys.
    pub fn slots(&self) -> impl Iterator<Item = Slot> {
        self.keys.iter().map(|key| slot_of(key))
    }

    /// The pin under which a hashed part falls; `None` if no pin is a prefix of `name`.
    #[must_use]
    pub fn pin_of(&self, name: &[u8]) -> Option<&[u8]> {
        self.pins.iter().map(Vec::as_slice).find(|pin| name.starts_with(pin))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.names().next().is_none()
    }

    /// The pins, and then the keys.
    pub fn names(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.pins.iter().chain(&self.keys)
    }

    fn extend(&mut self, other: &Self) {
        self.pins.extend(other.pins.iter().cloned());
        self.keys.extend(other.keys.iter().cloned());
    }

    fn without(&self, names: &BTreeSet<Vec<u8>>) -> Self {
        Self { pins: &self.pins - names, keys: &self.keys - names }
    }

    /// Drops the members that fall under a shorter pin.
    fn normalize(&mut self) {
        let before = self.clone();
        // `pin_of` returns the shortest matching pin, since a prefix sorts before its extensions.
        self.pins.retain(|pin| before.pin_of(pin) == Some(pin));
        self.keys.retain(|key| before.pin_of(key).is_none());
    }

    /// Drops the members that may have keys under a prefix, but only those that `is_found` accepts.
    fn exclude(&mut self, prefix: &[u8], is_found: impl Fn(&[u8]) -> bool) {
        self.pins.retain(|pin| !overlap(pin, prefix) || !is_found(pin));
        self.keys.retain(|key| !key.starts_with(prefix) || !is_found(key));
    }
}

impl Sharding {
    /// The group in whose shard a key lives. A pin takes precedence over the key's slot.
    #[must_use]
    pub fn group_of(&self, key: &[u8]) -> Option<&Group> {
        let name = hashed_part(key);
        let slot = slot_of(key);
        let pinned = self.groups.iter().find(|group| group.members.pin_of(name).is_some());
        pinned.or_else(|| self.groups.iter().find(|it| it.members.slots().any(|it| it == slot)))
    }

    /// The groups that become one if `new` is added: those with its name, with one of its keys or
    /// their slots, or with a member that overlaps one of its pins.
    #[must_use]
    pub fn joined_by(&self, new: &Group) -> Vec<&Group> {
        let of_keys = new.members.keys.iter().filter_map(|key| self.group_of(key));
        let names: BTreeSet<&String> = of_keys.map(|it| &it.name).chain([&new.name]).collect();
        let is_joined = |old: &&Group| {
            names.contains(&old.name)
                || new.members.pins.iter().any(|pin| old.members.pin_of(pin).is_some())
                || old.members.names().any(|name| new.members.pin_of(name).is_some())
        };
        self.groups.iter().filter(is_joined).collect()
    }

    /// Whether a found group is allowed, and would change the groups. A stronger reason or a later
    /// day of use is a change too.
    #[must_use]
    pub fn lacks(&self, found: &Group) -> bool {
        let Members { pins, keys } = &found.members;
        let covers = |old: &Group| {
            let is_pinned = |name: &Vec<u8>| old.members.pin_of(name).is_some();
            pins.iter().all(is_pinned)
                && keys.iter().all(|key| old.members.keys.contains(key) || is_pinned(key))
                && old.reason >= found.reason
                && old.used_on >= found.used_on
        };
        !self.groups.iter().any(covers) && self.check_group(found).is_ok()
    }

    /// Adds a group, and joins it with all groups that it overlaps. An error is a text for the
    /// operator.
    pub(super) fn add_group(&mut self, new: &Group) -> Result<(), String> {
        self.check_group(new)?;
        let joined = self.joined_by(new);
        let is_operators = |group: &&Group| group.reason == GroupReason::Operator;
        let all = || joined.iter().copied().chain([new]);
        // A found group that overlaps two groups of the operator would join them.
        if !is_operators(&new) && all().filter(is_operators).count() > 1 {
            return Err("only the operator joins the operator's groups".to_owned());
        }
        // The result takes the name and the shard of the operator's newest part, or else of the
        // oldest group.
        let mut group = all().rfind(is_operators).or(all().next()).unwrap_or(new).clone();
        for part in all() {
            group.members.extend(&part.members);
            group.shard = group.shard.or(part.shard);
            group.reason = group.reason.max(part.reason);
            group.used_on = group.used_on.max(part.used_on);
        }
        group.members.normalize();
        // `forbid` and the review of sizes (`sizes.rs`) drop only found members, and then restore
        // the operator's members under a dropped pin. So `found` gets the members that the operator
        // has not named, and `covered` the named ones that `normalize` has dropped.
        if is_operators(&&group) {
            let mut chosen = Members::default();
            all().filter(is_operators).for_each(|part| chosen.extend(&part.chosen()));
            chosen.normalize();
            let [names, chosen_names] =
                [&group.members, &chosen].map(|it| it.names().cloned().collect::<BTreeSet<_>>());
            group.found = &names - &chosen_names;
            group.covered = chosen.without(&names);
        }
        let names: Vec<String> = joined.iter().map(|it| it.name.clone()).collect();
        let others = || self.groups.iter().filter(|it| !names.contains(&it.name));
        let members = || others().chain([&group]).flat_map(|it| [&it.members, &it.covered]);
        let pins: usize = members().map(|it| it.pins.len()).sum();
        // A quarter of the limit is kept for the operator and for calls that need a group. An edit
        // that adds no member may use it too.
        let is_needed = matches!(new.reason, GroupReason::Operator | GroupReason::LargeValues)
            || joined.iter().any(|it| it.members == group.members);
        let most = if is_needed { MEMBERS_MAX } else { MEMBERS_MAX / 4 * 3 };
        if pins.max(members().map(|it| it.keys.len()).sum()) > most {
            return Err(format!(
                "all groups together have at most {MEMBERS_MAX} prefixes and {MEMBERS_MAX} keys: \
                 remove a group first"
            ));
        }
        // The joined group is as old as its oldest part.
        let at = self.groups.iter().take_while(|it| !names.contains(&it.name)).count();
        self.groups.retain(|it| !names.contains(&it.name));
        self.groups.insert(at, group);
        Ok(())
    }

    /// Sets a group's shard. The group becomes the operator's, so that no balancing moves it back.
    pub(super) fn move_group(&mut self, name: &str, shard: ShardId) -> Result<(), String> {
        self.check_shard(shard)?;
        let group = self.groups.iter_mut().find(|group| group.name == name);
        let group = group.ok_or("no group has this name: `flotilla groups` lists them")?;
        group.shard = Some(shard);
        group.reason = GroupReason::Operator;
        Ok(())
    }

    /// Forbids found groups under a prefix, and drops the found members that overlap it.
    pub(super) fn forbid(&mut self, prefix: &[u8]) -> Result<(), String> {
        let is_full = self.forbidden.len() >= MEMBERS_MAX && !self.forbidden.contains(prefix);
        if is_full || prefix.len() > NAME_BYTES_MAX {
            return Err(format!(
                "at most {MEMBERS_MAX} prefixes of {NAME_BYTES_MAX} bytes can be forbidden: use a \
                 shorter prefix"
            ));
        }
        self.forbidden.insert(prefix.to_vec());
        for Group { members, found, reason, .. } in &mut self.groups {
            members
                .exclude(prefix, |name| *reason != GroupReason::Operator || found.contains(name));
        }
        self.uncover();
        self.groups.retain(|group| !group.members.is_empty());
        Ok(())
    }

    /// Restores the operator's members that a found pin had covered, once that pin has ended.
    pub(super) fn uncover(&mut self) {
        let has_lost =
            |it: &&Group| it.covered.names().any(|name| it.members.pin_of(name).is_none());
        let lost = |it: &Group| Group {
            name: it.name.clone(),
            ..Group::new(it.covered.clone(), GroupReason::Operator, it.used_on)
        };
        for group in self.groups.iter().filter(has_lost).map(lost).collect::<Vec<_>>() {
            // Covered members have passed all checks, and still count towards the limits.
            _ = self.add_group(&group);
        }
    }

    /// Checks a group's names and shard. A found group must also avoid forbidden prefixes and
    /// oversized pins.
    fn check_group(
        &self,
        Group { name, members, shard, reason, .. }: &Group,
    ) -> Result<(), String> {
        let mut lengths = members.names().map(Vec::len).chain([name.len()]);
        if members.is_empty() || lengths.any(|length| !(1..=NAME_BYTES_MAX).contains(&length)) {
            return Err(format!(
                "a group needs a name, and a prefix or a key, each of 1 to {NAME_BYTES_MAX} bytes"
            ));
        }
        shard.map_or(Ok(()), |shard| self.check_shard(shard))?;
        if *reason == GroupReason::Operator {
            return Ok(());
        }
        // The found group is accepted only if none of the rules below removes a member.
        let mut allowed = members.clone();
        self.forbidden.iter().for_each(|prefix| allowed.exclude(prefix, |_| true));
        allowed.pins.retain(|pin| !self.oversized.iter().any(|it| overlap(pin, it)));
        // A found pin may cover the pins of only one group. Otherwise one call could turn the pins
        // `bull:a:` and `bull:b:` into `bull:`.
        allowed.pins.retain(|pin| {
            let is_inside = |it: &&Group| it.members.pins.iter().any(|it| it.starts_with(pin));
            self.groups.iter().filter(is_inside).count() <= 1
        });
        if allowed == *members { Ok(()) } else { Err("the group has a forbidden prefix".into()) }
    }

    fn check_shard(&self, shard: ShardId) -> Result<(), String> {
        if (1..=self.shards).contains(&shard.0) {
            return Ok(());
        }
        Err(format!("keys live in shards 1 to {}, not in shard {shard}", self.shards))
    }
}

/// Whether a key can begin with both prefixes.
pub(super) fn overlap(one: &[u8], other: &[u8]) -> bool {
    one.starts_with(other) || other.starts_with(one)
}
