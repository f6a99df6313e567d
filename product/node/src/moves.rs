//! Follows the placement of keys (P14): puts each new slot map in force in all parts, and has the
//! coordinator carry out the moves that the [planner](flotilla_node_sharding) orders.
//!
//! A *move* gives keys to another shard, and yields a slot map with the next *epoch*. A node learns
//! that map from its replica of the meta shard, or sooner from a shard that has refused a request.
//! An old map does no harm, since the shards refuse the requests that it misroutes.
//!
//! Invariant: the epoch of a node's map only rises, and all parts change to a new map within one
//! call.
#![cfg_attr(
    not(test),
    deny(
        clippy::indexing_slicing,
        clippy::string_slice,
        clippy::expect_used,
        clippy::panic,
        clippy::unreachable
    )
)]

use flotilla_node_clients::Clients;
use flotilla_node_clients::metadata::stored_metadata;
use flotilla_node_requests::shard_reply::{ShardReply, bulk_in};
use flotilla_node_sharding::{Env, Order};
use flotilla_shard::SlotMap;
use flotilla_shard::sharding::from_json;

use crate::node::Node;

impl Node {
    /// Puts the placement of the local replica of the meta shard in force.
    pub(crate) fn follow_sharding(&mut self) {
        let map = self.sharding.follow(&self.facts, stored_metadata(&self.shards));
        if let Some(placement) = self.sharding.placement().filter(|_| map.is_some()) {
            self.facts.cluster_settings.has_auto_shards = placement.is_auto;
            self.facts.next_map = placement.moving.as_ref().map(|moving| moving.next.clone());
        }
        self.adopt_map(map);
    }

    /// Handles a shard's reply with the map after its last move.
    pub(crate) fn on_map_reply(&mut self, reply: ShardReply<'_>) {
        self.sharding.on_map_read(&self.facts, &self.io, &mut self.requests, reply);
        // The refused commands try again even without a newer map, or they would wait for ever.
        self.clients.connections_mut().resume_replanning();
        self.adopt_map(bulk_in(reply.bytes).and_then(from_json));
    }

    /// Lets the planner take its next step, and begins the move that it orders.
    #[cold]
    pub(crate) fn advance_sharding(&mut self) {
        self.follow_sharding();
        self.with_clients(Clients::review_gatherings);
        let Self { facts, io, shards, cluster, requests, sharding, .. } = self;
        let mut env = Env { facts, io, shards, planning: &mut cluster.planning, requests };
        if let Some(Order { planned, bytes, replays }) = sharding.advance(&mut env) {
            self.coordinate(|coordinator, env, _| {
                coordinator.begin_transfer(env, planned, bytes, replays);
            });
        }
    }

    /// Routes commands by this map from now on, if it is newer than the node's.
    fn adopt_map(&mut self, map: Option<SlotMap>) {
        let Self { facts, io, shards, requests, sharding, clients, .. } = self;
        let Some(map) = map.filter(|map| map.epoch() > facts.map_epoch()) else { return };
        let has_skipped = map.epoch() > facts.map_epoch() + 1;
        // Client-side caching compares the two maps, to invalidate the keys with a new owner.
        clients.before_new_map(facts, io, shards, &map);
        facts.data_shards = map.shards().into_iter().collect();
        facts.map = Some(map);
        // The queues need the new shards and generations before any command is planned again.
        requests.open_queues(facts);
        sharding.on_new_map();
        self.coordinate(|coordinator, env, _| coordinator.on_new_map(env));
        let Self { facts, io, shards, clients, .. } = self;
        clients.on_new_map(facts, io, shards, has_skipped);
        shards.update_growth_limits(facts, io, facts.last_now);
    }
}
