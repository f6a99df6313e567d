//! The output of `flotilla groups`. Clients choose the names of keys, so all names are escaped.
//!
//! One [`Listing`] gives both the table and `--json`, whose fields are those of the types here.

use std::collections::BTreeSet;

use flotilla_cli::progress::mib;
use flotilla_node::ShardingReport;
use flotilla_resp::Value;
use flotilla_shard::sharding::{Group, GroupReason};
use flotilla_shard::{ShardId, Slot, SlotMap};
use serde::{Serialize, Serializer};

use crate::print::for_people;
use crate::sharding::Summary;
use crate::status::{joined, table};

/// The groups of a cluster.
#[derive(Debug, Serialize)]
pub(super) struct Listing<'a> {
    sharding: Summary,
    groups: Vec<Row<'a>>,
    /// The prefixes that the cluster keeps out of the groups that it finds.
    forbidden: Names<'a>,
    /// The prefixes that are not pinned, since one node can't hold their keys.
    oversized: Names<'a>,
    notes: &'a [String],
}

/// One group.
#[derive(Debug, Serialize)]
struct Row<'a> {
    name: &'a str,
    pins: Names<'a>,
    keys: Names<'a>,
    /// The slot of each key.
    slots: Vec<Slot>,
    /// The shard in which the group belongs; `None` until the planner has chosen one.
    shard: Option<ShardId>,
    /// The other shards that still own keys of the group.
    moving_from: BTreeSet<ShardId>,
    /// An estimate, once the planner has measured the group.
    bytes: Option<u64>,
    reason: GroupReason,
}

/// Keys or prefixes. In JSON, invalid UTF-8 is replaced.
#[derive(Debug)]
struct Names<'a>(&'a BTreeSet<Vec<u8>>);

impl<'a> Listing<'a> {
    pub(super) fn of(ShardingReport { sharding, group_bytes, notes }: &'a ShardingReport) -> Self {
        let groups = sharding.groups.iter().zip(group_bytes);
        Self {
            sharding: Summary::of(sharding),
            groups: groups.map(|(group, bytes)| Row::of(group, *bytes, &sharding.map)).collect(),
            forbidden: Names(&sharding.forbidden),
            oversized: Names(&sharding.oversized),
            notes,
        }
    }

    pub(super) fn text(&self) -> String {
        let mut table = table(["group", "pins", "keys (slot)", "shard", "size", "reason"]);
        table.add_rows(self.groups.iter().map(Row::cells));
        let groups =
            if self.groups.is_empty() { "no groups".into() } else { format!("\n{table}\n") };
        let mut lines = vec![self.sharding.line(), groups];
        for (title, names) in [
            ("forbidden prefixes", &self.forbidden),
            ("not pinned, since one node can't hold their keys", &self.oversized),
        ] {
            if !names.0.is_empty() {
                lines.push(format!("{title}: {}", joined(names.quoted())));
            }
        }
        lines.extend_from_slice(self.notes);
        lines.join("\n") + "\n"
    }
}

impl<'a> Row<'a> {
    fn of(group: &'a Group, bytes: Option<u64>, map: &SlotMap) -> Self {
        let Group { name, members, shard, reason, .. } = group;
        // The keys under a prefix have any slots, and move slot by slot.
        let of_pins =
            members.pins.iter().flat_map(|pin| Slot::all().map(|slot| map.owner_in(slot, pin)));
        let owners = members.slots().map(|slot| map.owner(slot)).chain(of_pins);
        Self {
            name,
            pins: Names(&members.pins),
            keys: Names(&members.keys),
            slots: members.slots().collect(),
            shard: *shard,
            moving_from: owners.filter(|it| shard.is_some() && it != shard).flatten().collect(),
            bytes,
            reason: *reason,
        }
    }

    fn cells(&self) -> [String; 6] {
        let lines = |all: Vec<String>| if all.is_empty() { "-".into() } else { all.join("\n") };
        let keys = self.keys.quoted().zip(&self.slots).map(|(key, slot)| format!("{key} ({slot})"));
        let shard = match self.shard {
            None => "not chosen yet".to_owned(),
            Some(shard) if self.moving_from.is_empty() => shard.to_string(),
            Some(shard) => format!("{shard} (moving from {})", joined(self.moving_from.iter())),
        };
        let size = match self.bytes {
            None => "?".to_owned(),
            Some(bytes) if bytes < 1 << 20 => format!("{} KiB", bytes.div_ceil(1 << 10)),
            Some(bytes) => mib(bytes),
        };
        let pins = lines(self.pins.quoted().collect());
        let keys = lines(keys.collect());
        [shown_name(self.name), pins, keys, shard, size, reason_text(self.reason).to_owned()]
    }
}

impl Names<'_> {
    fn quoted(&self) -> impl Iterator<Item = String> {
        self.0.iter().map(|name| for_people(&Value::Bulk(name.clone())))
    }
}

impl Serialize for Names<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.0.iter().map(|name| String::from_utf8_lossy(name)))
    }
}

/// Escapes only the unprintable characters of a group's name, so that operators can type the name.
pub(crate) fn shown_name(name: &str) -> String {
    let shown = |it: char| {
        if it.is_ascii_graphic() { it.to_string() } else { it.escape_debug().to_string() }
    };
    name.chars().map(shown).collect()
}

/// The reason for a group, in words for the operator.
pub(crate) fn reason_text(reason: GroupReason) -> &'static str {
    match reason {
        GroupReason::UsedTogether => "used together",
        GroupReason::LargeValues => "large values in one call",
        GroupReason::UndeclaredKeys => "scripts use undeclared keys",
        GroupReason::Operator => "set by the operator",
    }
}
