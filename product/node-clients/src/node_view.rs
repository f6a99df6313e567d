//! The node as its node-local commands see it.
//!
//! The part `local` computes the replies of `INFO`, `CLIENT`, `CLUSTER` and the like. That part may
//! not name the parts above it, so it asks through the trait [`View`], where each method is
//! documented. This file answers from the node's present state, and changes nothing. The figures
//! come from the local replicas, without a quorum, and so may lag.

use std::collections::BTreeMap;

use flotilla_access::{AccessLog, Secrets, Users};
use flotilla_kv::command::PubSubVerb;
use flotilla_node_base::boot::Durability;
use flotilla_node_base::event::{ConnId, Now};
use flotilla_node_base::options::Options;
use flotilla_node_shards::primaries::Roles;
use flotilla_resp::encode;
use flotilla_shard::{ShardId, Slot};

use crate::connection::{Census, Client, id_base_of};
use crate::local::View;
use crate::redis_replicas::RedisReplicaStatus;
use crate::settings::Settings;
use crate::stats::Stats;
use crate::stats::activity::Traffic;
use crate::stats::command_counts::CommandCount;
use crate::status::report::Overview;
use crate::status::{Process, Status};

impl View for Overview<'_> {
    fn now(&self) -> Now {
        self.now
    }

    fn level_waits_for(&self) -> String {
        self.cluster.level_waits_for(self.facts, self.io)
    }

    fn options(&self) -> &Options {
        &self.facts.options
    }

    fn settings(&self) -> &Settings {
        &self.clients.settings
    }

    fn users(&self) -> &Users {
        self.clients.acl.users()
    }

    fn are_users_current(&self) -> bool {
        self.clients.metadata.is_current()
    }

    fn access_log(&self) -> &AccessLog {
        self.clients.acl.log()
    }

    fn secrets(&self) -> &Secrets {
        self.clients.acl.secrets()
    }

    fn status(&self) -> Status {
        self.report()
    }

    fn sentinel_master(&self, client: &Client) -> Option<u32> {
        self.clients.sentinel.master_of(self.facts, self.io, client).map(|node| node.0)
    }

    fn sentinel_name(&self) -> &str {
        &self.facts.cluster_settings.sentinel_name
    }

    fn redis_replicas(&self) -> Vec<RedisReplicaStatus> {
        self.clients.redis_replicas.statuses(&self.clients.connections, self.now.time)
    }

    fn is_importing(&self) -> bool {
        self.facts.importer > 0
    }

    fn indexes_version(&self) -> u64 {
        self.shards.indexing.catalog().version()
    }

    fn each_client(&self, visit: &mut dyn FnMut(&Client)) {
        for caller in self.clients.connections.iter() {
            visit(&caller.client);
        }
        // A connection of the plain port counts against the limit of clients before its first byte.
        for (_, new) in self.io.links.new_connections.iter() {
            let since = Now { time: new.since, ..self.now };
            let mut client =
                Client::new(new.connected.clone(), self.options(), self.users(), since);
            client.id_base = id_base_of(self.facts.me);
            visit(&client);
        }
    }

    fn census(&self) -> (Census, u64) {
        (self.clients.connections.census(), self.clients.blocked_count())
    }

    fn has_client(&self, id: u64) -> bool {
        self.clients.connections.get(ConnId(id)).is_some()
    }

    fn is_client_paused(&self, id: u64) -> bool {
        self.clients.connections.paused().contains(&ConnId(id))
    }

    fn blocked_clients(&self) -> Vec<u64> {
        self.clients.blocked.clients().collect()
    }

    fn cluster_status(&self) -> Status {
        self.clients.last_map.as_ref().map_or_else(|| self.report(), |map| map.status.clone())
    }

    fn roles(&self) -> Roles {
        let last_map = self.clients.last_map.as_ref();
        last_map.map_or_else(|| self.shards.roles(self.facts, self.io), |map| map.roles.clone())
    }

    fn announced_keys(&self, status: &Status) -> BTreeMap<u8, (u64, u64)> {
        let listed = self.shards.listed_shards(self.facts, self.io);
        status.databases_of_shards(|shard| listed.contains(&ShardId(shard)))
    }

    fn keys_in_slot(&self, slot: Slot) -> Option<u64> {
        let shard = self.facts.map.as_ref()?.owner(slot)?;
        Some(self.shards.replicas.get(shard)?.machine()?.slot_key_count(slot))
    }

    fn list_keys_in_slot(&self, slot: Slot, count: usize, out: &mut Vec<u8>) {
        let shard = self.facts.map.as_ref().and_then(|map| map.owner(slot));
        match shard.and_then(|shard| self.shards.replicas.get(shard)).map(|it| it.machine()) {
            // This node has no replica of the slot.
            None => encode::array_header(out, 0),
            // A job has the table, or the replica is loading.
            Some(None) => encode::error(out, "TRYAGAIN this node's replica of the slot is busy"),
            Some(Some(machine)) => machine.list_slot_keys(slot, count, out),
        }
    }

    fn save_status(&self) -> super::local::SaveStatus {
        self.clients.saves.status
    }

    fn unsaved_changes(&self) -> u64 {
        self.clients.saves.unsaved_changes(self.shards)
    }

    fn script_counts(&self) -> [usize; 3] {
        self.clients.scripts.counts(self.shards)
    }

    fn durability(&self) -> Durability {
        self.facts.durable_disk
    }

    fn commands(&self) -> Vec<CommandCount> {
        self.clients.stats.commands.by_name()
    }

    fn error_codes(&self) -> Vec<(Vec<u8>, u64)> {
        let codes = self.clients.stats.commands.errors_by_code().iter();
        codes.map(|(code, count)| (code.clone(), *count)).collect()
    }

    fn traffic(&self) -> (Traffic, Traffic) {
        let activity = &self.clients.stats.activity;
        let commands = self.clients.stats.commands.total();
        (activity.traffic(commands), activity.per_second(self.now.time, commands))
    }

    fn channels(&self) -> [usize; 3] {
        self.clients.pubsub.local_counts()
    }

    fn describe_channels(&self, client: &Client, verb: PubSubVerb, out: &mut Vec<u8>) {
        self.clients.pubsub.introspect(verb, client.args(), client.port_kind(), out);
    }

    fn stats(&self) -> &Stats {
        &self.clients.stats
    }

    fn process(&self) -> Process {
        self.clients.stats.process
    }
}
