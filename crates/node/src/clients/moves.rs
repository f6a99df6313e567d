//! Follows the placement of keys (P14): adopts each new slot map, starts refused commands again,
//! and carries out the moves that the [planner](super::sharding) wants.

use flotilla_kv::execute::home_call::TOO_MUCH;
use flotilla_raft::Time;
use flotilla_shard::SlotMap;
use flotilla_shard::sharding::from_json;

use crate::clients::Clients;
use crate::clients::connection::{Replan, Start, Wait};
use crate::clients::documents::documents;
use crate::cluster::Cluster;
use crate::context::Context;
use crate::coordinator::{Coordinator, WaitingClient};
use crate::event::ConnId;
use crate::requests::shard_reply::{KEYS_MOVED, ShardReply, bulk_in};
use crate::sharding::{Env, Order};
use crate::shards::Shards;

/// A refused command gets its error once it is this old and the node finds no newer map,
/// microseconds.
const REPLANNED_MICROS_MAX: u64 = 60_000_000;

/// A call waits this many request timeouts for its keys to meet.
const GATHERING_TIMEOUTS: u64 = 12;

/// A call whose values are too large to travel. It starts again once one shard has its keys.
#[derive(Debug)]
pub(super) struct Gathering {
    client: WaitingClient,
    keys: Vec<Vec<u8>>,
    until: Time,
}

impl Gathering {
    fn has_met(&self, cx: &Context) -> bool {
        let mut owners = self.keys.iter().map(|key| cx.map.as_ref()?.owner_of(key));
        owners.next().is_none_or(|first| owners.all(|it| it == first))
    }
}

impl Clients {
    pub(super) fn gather_keys(
        &mut self,
        cx: &mut Context,
        client: WaitingClient,
        keys: Vec<Vec<u8>>,
    ) {
        let until = cx.last_now.time + GATHERING_TIMEOUTS * cx.options.request_timeout_ms * 1_000;
        let call = Gathering { client, keys, until };
        if !call.has_met(cx) && self.sharding.ask_for_group(cx, &call.keys) {
            self.gatherings.push(call);
        } else {
            self.answer_waiting(cx, &call.client, &[TOO_MUCH]);
        }
    }

    fn review_gatherings(&mut self, cx: &mut Context) {
        for call in std::mem::take(&mut self.gatherings) {
            if call.has_met(cx) {
                self.answer_waiting(cx, &call.client, &[KEYS_MOVED]);
            } else if cx.last_now.time < call.until && self.sharding.ask_for_group(cx, &call.keys) {
                self.gatherings.push(call);
            } else {
                self.answer_waiting(cx, &call.client, &[TOO_MUCH]);
            }
        }
    }

    /// Puts the placement of the local replica of shard 0 in force.
    pub(super) fn follow_sharding(&mut self, cx: &mut Context, shards: &mut Shards) {
        let map = self.sharding.follow(cx, documents(shards));
        self.adopt_map(cx, shards, map);
    }

    /// Handles a shard's reply with the map after its last move.
    pub(super) fn on_map_reply(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        reply: ShardReply<'_>,
    ) {
        self.sharding.on_map_read(cx, &mut self.requests, reply);
        self.connections.resume_replanning();
        self.adopt_map(cx, shards, bulk_in(reply.bytes).and_then(from_json));
    }

    /// Lets the planner take its next step.
    #[cold]
    pub(super) fn advance_sharding(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
    ) {
        self.follow_sharding(cx, shards);
        self.review_gatherings(cx);
        let env =
            &mut Env { cx, shards, planning: &mut cluster.planning, requests: &mut self.requests };
        if let Some(Order { planned, bytes, replays }) = self.sharding.advance(env) {
            self.coordinate(cx, |it, io| it.begin_transfer(io, planned, bytes, replays));
        }
    }

    /// Starts a client's refused commands again. Returns whether its later commands may follow.
    #[cold]
    pub(super) fn restart_refused(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
        conn: ConnId,
    ) -> bool {
        loop {
            let (spec, restart) =
                match self.connections.next_replan(conn, self.sharding.awaits_map()) {
                    Replan::Restart(spec, restart) => (spec, restart),
                    step => return matches!(step, Replan::Done),
                };
            let is_paused = self.connections.connection(conn).is_some_and(|it| it.is_paused(spec));
            let Some(client) = self.connections.get_mut(conn).map(|it| &mut it.client) else {
                return false;
            };
            let start = if is_paused {
                Start::Wait(Wait::Pause)
            } else if client.is_pipeline_paused() {
                Start::Wait(Wait::Replies)
            } else if cx.last_now.time.since(client.last_input_at()) > REPLANNED_MICROS_MAX
                && cx.map_epoch() == self.sharding.refused_epoch()
            {
                client.reply(KEYS_MOVED);
                Start::Done
            } else {
                self.start_command(cx, shards, cluster, conn, spec, cx.last_now)
            };
            if !self.connections.end_restart(conn, *restart, start) {
                return false;
            }
        }
    }

    /// Routes commands by this map from now on, if it is newer than the node's.
    fn adopt_map(&mut self, cx: &mut Context, shards: &mut Shards, map: Option<SlotMap>) {
        let Some(map) = map.filter(|map| map.epoch() > cx.map_epoch()) else { return };
        self.tracking.before_new_map(cx, shards, &self.connections, &map);
        let has_skipped = map.epoch() > cx.map_epoch() + 1;
        if cx.data_shards.len() == 1 {
            self.scripts.forget_history();
        }
        (cx.data_shards, cx.map) = (map.shards().into_iter().collect(), Some(map));
        cx.divide_slots();
        self.requests.open_queues(cx);
        self.sharding.on_new_map();
        self.coordinate(cx, Coordinator::on_new_map);
        self.connections.drain_all();
        self.blocked.on_new_map(cx, shards, has_skipped);
        shards.update_growth_limits(cx, cx.last_now);
    }
}
