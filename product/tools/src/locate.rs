//! `flotilla where`: shows the slot, shard, nodes and group of keys.
//!
//! A key belongs to the shard of its slot, unless a pin takes the key elsewhere. The nodes'
//! statuses have only the slots, so the command also asks for the groups. If the user may not read
//! them, the slots decide, with a warning if keys have ever moved.

use std::ffi::OsString;
use std::io::Write as _;
use std::os::unix::ffi::OsStrExt as _;
use std::process::ExitCode;

use anyhow::Context as _;
use flotilla_resp::Value;
use flotilla_shard::sharding::{GroupReason, Sharding};
use flotilla_shard::{ShardId, hashed_part, slot_of};
use serde::Serialize;

use crate::arguments::Where;
use crate::groups::{reason_text, shown_name};
use crate::status::{self, joined, table};
use crate::view::ClusterView;
use crate::{print, sharding};

/// Runs the subcommand. Exits with 1 if a key's shard has no leader.
pub fn run(asked: &Where) -> anyhow::Result<ExitCode> {
    let login = asked.login.read()?;
    let view = status::look_at_founded(&asked.contact.at, &login)?;
    let sharding = sharding::report(&view, &login).map(|report| report.sharding);
    if let Err(error) = &sharding
        && view.has_moved_keys()
    {
        writeln!(std::io::stderr(), "warning: a pinned key may be in another shard: {error:#}")?;
    }
    let place = |key| KeyLocation::of(key, &view, sharding.as_ref().ok());
    let places: Vec<KeyLocation> = asked.keys.iter().map(place).collect::<anyhow::Result<_>>()?;
    let mut out = std::io::stdout().lock();
    if asked.json {
        writeln!(out, "{}", serde_json::to_string_pretty(&places)?)?;
    } else {
        let mut table = table(["key", "slot", "shard", "leader", "replicas"]);
        for place in &places {
            table.add_row(place.row());
        }
        writeln!(out, "{table}")?;
        for note in places.iter().filter_map(KeyLocation::note) {
            writeln!(out, "{note}")?;
        }
    }
    let led = places.iter().all(|place| place.leader.is_some());
    Ok(if led { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The location of a key.
#[derive(Debug, Serialize)]
struct KeyLocation {
    /// The key, with invalid UTF-8 replaced.
    key: String,
    /// The exact key, for the table.
    #[serde(skip)]
    bytes: Vec<u8>,
    slot: u16,
    shard: u32,
    /// The shard's leader, if known.
    leader: Option<Home>,
    /// All nodes with a replica of the shard.
    replicas: Vec<Home>,
    group: Option<Grouping>,
    /// The shard to which the key's group or the running move takes the key.
    moving_to: Option<ShardId>,
}

/// A key's group.
#[derive(Debug, Serialize)]
struct Grouping {
    name: String,
    reason: GroupReason,
    /// The prefix that pins the key; `None` if the key's slot is in the group.
    pin: Option<String>,
}

/// A node with a replica.
#[derive(Debug, Serialize)]
struct Home {
    node: u32,
    address: String,
}

impl KeyLocation {
    /// Locates a key by the full map in `sharding`, or else by the slots in `view`.
    fn of(key: &OsString, view: &ClusterView, sharding: Option<&Sharding>) -> anyhow::Result<Self> {
        let bytes = key.as_bytes().to_vec();
        let slot = slot_of(&bytes).0;
        let owns = |ranges: &[(u16, u16)]| {
            ranges.iter().any(|&(first, last)| (first..=last).contains(&slot))
        };
        let owner = sharding.and_then(|it| it.map.owner_of(&bytes));
        let shard =
            view.shards.iter().find(|it| owner.map_or(owns(&it.ranges), |id| id.0 == it.id));
        let shard = shard.with_context(|| format!("no shard is known to own slot {slot}"))?;
        let group = sharding.and_then(|it| it.group_of(&bytes));
        let next_owner = || sharding?.moving.as_ref()?.next.owner_of(&bytes);
        // A group's shard is the key's destination even before the move begins.
        let moving_to = group.and_then(|it| it.shard).or_else(next_owner);
        let group = group.map(|it| Grouping {
            name: it.name.clone(),
            reason: it.reason,
            pin: it
                .members
                .pin_of(hashed_part(&bytes))
                .map(|it| String::from_utf8_lossy(it).into()),
        });
        let home = |node| Home { node, address: view.address(node) };
        Ok(Self {
            key: key.to_string_lossy().into_owned(),
            bytes,
            slot,
            shard: shard.id,
            leader: shard.leader.map(home),
            replicas: shard.replicas.iter().map(|replica| home(replica.node)).collect(),
            group,
            moving_to: moving_to.filter(|to| to.0 != shard.id),
        })
    }

    /// A sentence about the key's group and move, if there is either.
    fn note(&self) -> Option<String> {
        let group = self.group.as_ref().map(|Grouping { name, reason, pin }| {
            let how = match pin {
                Some(pin) => format!("is pinned by the prefix {} to", quoted(pin.as_bytes())),
                None => "belongs with its slot to".to_owned(),
            };
            format!("{how} the group {} ({})", shown_name(name), reason_text(*reason))
        });
        let moving = self.moving_to.map(|shard| format!("is moving to shard {shard}"));
        let parts: Vec<String> = group.into_iter().chain(moving).collect();
        (!parts.is_empty()).then(|| format!("{} {}", quoted(&self.bytes), parts.join(", and ")))
    }

    fn row(&self) -> [String; 5] {
        let named = |home: &Home| format!("{} ({})", home.node, home.address);
        [
            quoted(&self.bytes),
            self.slot.to_string(),
            self.shard.to_string(),
            self.leader.as_ref().map_or_else(|| "none".to_owned(), named),
            joined(self.replicas.iter().map(named)),
        ]
    }
}

fn quoted(bytes: &[u8]) -> String {
    print::for_people(&Value::Bulk(bytes.to_vec()))
}
