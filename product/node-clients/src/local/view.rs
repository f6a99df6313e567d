//! The read-only interface from node-local commands to the node.
//!
//! The replies describe this node at this moment, and may lag behind the cluster.
//! `node_view.rs` implements the interface, and the tests have a fixed model.

use std::collections::BTreeMap;

use flotilla_access::{AccessLog, Secrets, Users};
use flotilla_kv::command::PubSubVerb;
use flotilla_node_base::boot::Durability;
use flotilla_node_base::event::Now;
use flotilla_node_base::options::Options;
use flotilla_node_shards::primaries::Roles;
use flotilla_shard::Slot;

use crate::connection::{Census, Client};
use crate::redis_replicas::RedisReplicaStatus;
use crate::settings::Settings;
use crate::stats::Stats;
use crate::stats::activity::Traffic;
use crate::stats::command_counts::CommandCount;
use crate::stats::timing::Timing;
use crate::status::{Process, Status};

/// The node as node-local commands see it. Each value is computed on demand, so a command pays only
/// for the values that it uses.
pub(crate) trait View {
    /// The clocks of this turn.
    fn now(&self) -> Now;

    /// Describes the obstacles to raising the feature level; empty if there are none.
    fn level_waits_for(&self) -> String;

    /// The limits and times in force.
    fn options(&self) -> &Options;

    /// The settings that clients can change with `CONFIG SET`.
    fn settings(&self) -> &Settings;

    /// The ACL users.
    fn users(&self) -> &Users;

    /// Whether the users include every acknowledged change.
    fn are_users_current(&self) -> bool;

    /// The log of recent ACL denials.
    fn access_log(&self) -> &AccessLog;

    /// The source of random passwords.
    fn secrets(&self) -> &Secrets;

    /// The node's view of itself and the cluster.
    fn status(&self) -> Status;

    /// The number of the node that Sentinel names as a client's master.
    fn sentinel_master(&self, client: &Client) -> Option<u32>;

    /// The name by which clients ask Sentinel for the cluster.
    fn sentinel_name(&self) -> &str;

    /// The Redis servers that replicate the cluster through this node.
    fn redis_replicas(&self) -> Vec<RedisReplicaStatus>;

    /// Whether the writes are reserved for an importer.
    fn is_importing(&self) -> bool;

    /// The number of changes to search indexes and aliases so far.
    fn indexes_version(&self) -> u64;

    /// Visits the connected clients in any order; may skip the calling client.
    fn each_client(&self, visit: &mut dyn FnMut(&Client));

    /// The totals over all clients, and the number of blocked clients.
    fn census(&self) -> (Census, u64);

    /// Whether a client with this id is connected.
    fn has_client(&self, id: u64) -> bool;

    /// The ids of the blocked clients, as in `CLIENT ID`.
    fn blocked_clients(&self) -> Vec<u64>;

    /// Whether a client waits for the end of `CLIENT PAUSE`.
    fn is_client_paused(&self, id: u64) -> bool;

    /// The status from which the `CLUSTER` commands describe the cluster. A node that drains before
    /// it leaves gives its last whole map (`leaving.rs`).
    fn cluster_status(&self) -> Status {
        self.status()
    }

    /// The primaries and replicas that cluster clients should ask.
    fn roles(&self) -> Roles;

    /// The keys and the expiring keys that this node counts for cluster clients, by database.
    fn announced_keys(&self, status: &Status) -> BTreeMap<u8, (u64, u64)>;

    /// The number of keys in a slot; `None` if this node has no replica of the slot's shard.
    fn keys_in_slot(&self, slot: Slot) -> Option<u64>;

    /// Appends the reply with up to `count` keys that the local replica has in a slot.
    fn list_keys_in_slot(&self, slot: Slot, count: usize, out: &mut Vec<u8>);

    /// The outcome of `SAVE` and `BGSAVE` on this node.
    fn save_status(&self) -> super::SaveStatus;

    /// The number of changes that this node has applied since its last dump.
    fn unsaved_changes(&self) -> u64;

    /// The numbers of scripts, functions and libraries that this node knows, in this order.
    fn script_counts(&self) -> [usize; 3];

    /// Whether synced data survives a power loss.
    fn durability(&self) -> Durability;

    /// The statistics of each command, sorted by name.
    fn commands(&self) -> Vec<CommandCount>;

    /// The number of error replies by code.
    fn error_codes(&self) -> Vec<(Vec<u8>, u64)>;

    /// The traffic since the start, and the recent rates per second.
    fn traffic(&self) -> (Traffic, Traffic);

    /// The numbers of channels, patterns and shard channels with a local subscriber, in this order.
    fn channels(&self) -> [usize; 3];

    /// Appends the reply to a client's `PUBSUB`.
    fn describe_channels(&self, client: &Client, verb: PubSubVerb, out: &mut Vec<u8>);

    /// The other statistics of the clients.
    fn stats(&self) -> &Stats;

    /// The latency statistics.
    fn timing(&self) -> &Timing {
        &self.stats().timing
    }

    /// The process statistics last reported by the driver.
    fn process(&self) -> Process;
}
