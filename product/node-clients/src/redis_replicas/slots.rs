//! The slots that a Redis replica gets on the cluster port (P30).
//!
//! A copier of a Redis Cluster asks every primary, and adds up the answers. So the copy and the
//! stream of a cluster port have only the keys of that node's slots. The shards know nothing of
//! this: the node filters [the copy](super::copy_filter) and [the effects](ReplicaSlots::part_of).
//!
//! A *transfer* serves one `SYNC` or `PSYNC`: first a *copy* of the keys, then a *stream* of
//! effects. A node that cluster clients see as a replica sends the slots of its primary
//! (`node-shards/primaries.rs`).
//!
//! # Invariants
//! - A replication id names its slots, since the offsets of a stream depend on them.
//! - A transfer ends when the node's slots change. A connection that is older than the change may
//!   have read the former slots, and begins no transfer.

use std::sync::Arc;

use flotilla_kv::command::{Role, Route, entry_of, split};
use flotilla_kv::{Args, ArgsBuf, SlotSet};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_shards::Shards;
use flotilla_shard::{SLOTS, Slot, slot_of};

use crate::connection::Client;
use crate::status::report::cluster_address;

/// After this code, Redis and `flotilla import` try again on a new connection.
const CHANGED: &str = "NOMASTERLINK this node's slots have changed since the client connected: \
    read the cluster's map again, and begin anew";
const PRIMARY_WITHOUT_PORT: &str = "NOMASTERLINK another primary has no cluster port or is down, \
    so copies of all primaries would not add up: copy all keys from one plain port";
/// So many of a replication id's 20 bytes name its slots. Clients can't guess the others.
const FINGERPRINT_BYTES: usize = 8;

/// The slots for a new transfer to a client of the cluster port, or the error for that client.
pub(super) fn admit(
    facts: &Facts,
    io: &Io,
    shards: &Shards,
    client: &Client,
) -> Result<ReplicaSlots, &'static str> {
    let listed = &io.led_slots.listed;
    if client.connected_at() < listed.changed_at {
        return Err(CHANGED);
    }
    let slots = ReplicaSlots(Arc::clone(&listed.slots));
    let primaries = shards.primaries(facts, io);
    let mut others = primaries.iter().map(|range| range.node).filter(|node| *node != facts.me);
    // The map names such a node's plain port, which sends all keys.
    if !slots.is_whole() && others.any(|node| cluster_address(facts, io, node).is_none()) {
        return Err(PRIMARY_WITHOUT_PORT);
    }
    Ok(slots)
}

/// The slots of one transfer.
#[derive(Clone, Debug)]
pub struct ReplicaSlots(pub Arc<SlotSet>);

/// The part of an effect that concerns a replica's slots.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Part<'a> {
    /// The replica gets the command unchanged.
    Whole,
    /// The same command for fewer keys, once for each slot; none if all keys are foreign.
    Commands(Vec<ArgsBuf>),
    /// The command joins this key of the replica with a foreign one, as `RENAME` can. No stream has
    /// the value that crosses over.
    Inseparable(&'a [u8]),
    /// `SWAPDB`, which a copier must not repeat for each primary.
    Swap,
}

impl ReplicaSlots {
    /// Whether the transfer has all slots, and so needs no filter.
    pub(super) fn is_whole(&self) -> bool {
        self.0.len() == usize::from(SLOTS)
    }

    pub(super) fn has_key(&self, key: &[u8]) -> bool {
        self.0.contains(slot_of(key))
    }

    /// Hexadecimal digits that tell these slots from others.
    pub(super) fn fingerprint(&self) -> String {
        let ends = self.0.ranges().into_iter().flat_map(<[Slot; 2]>::from);
        let bytes: Vec<u8> = ends.flat_map(|slot| slot.0.to_le_bytes()).collect();
        let hash = flotilla_lua::sha1(&bytes).map(|byte| format!("{byte:02x}"));
        hash.into_iter().take(FINGERPRINT_BYTES).collect()
    }

    /// The replica's part of an effect. As in a Redis Cluster, every primary sends flushes and
    /// changes of functions.
    pub(super) fn part_of<'a>(&self, command: Args<'a>) -> Part<'a> {
        let Some(spec) = entry_of(command) else { return Part::Whole };
        let is_flush = matches!(spec.role, Role::FlushDatabase | Role::FlushAll);
        if matches!(spec.route, Route::EveryShard(_)) && !is_flush {
            return Part::Swap;
        }
        let keys = || spec.keys(command).into_iter().flatten().map(|(_, key)| key);
        if keys().all(|key| self.has_key(key)) {
            return Part::Whole;
        }
        let Some(own) = keys().find(|key| self.has_key(key)) else {
            return Part::Commands(Vec::new());
        };
        // The command has own and foreign keys. Only one such as `MSET` or `DEL` can be divided.
        let Ok(parts) = split(spec, command) else { return Part::Inseparable(own) };
        let parts = parts.into_iter().filter(|part| self.0.contains(part.slot));
        Part::Commands(parts.map(|part| part.args).collect())
    }
}
