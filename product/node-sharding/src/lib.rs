//! The placement of keys as this node knows it (P14, P32).
//!
//! The placement, a [`Sharding`], is one record in the meta shard, with the slot map, the wanted
//! number of shards, the move of keys that is under way, and the groups. Every node follows that
//! record, and [samples](sampling) its clients' calls to find groups. The meta shard's leader also
//! takes the operator's [`edits`], and runs the [`planner`]. `node/moves.rs` drives this module,
//! and puts new maps in force.
//!
//! The meta shard records a move's new map only after the move's end. So a node that is refused
//! reads the map from the refusing shard, and keys are served while the meta shard has no majority.
//!
//! Invariant: at most one read of the map is open at each shard.

// A layer is no library: its documentation is read with its private items.
#![allow(rustdoc::private_intra_doc_links)]

mod edits;
pub mod planner;
mod samples;
mod sampling;
pub mod ticker;

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::{Metadata, WHOLE_SHARD, moves};
use flotilla_node_base::facts::Facts;
use flotilla_node_cluster::planning::Planning;
use flotilla_node_coordinator::MoveResult;
use flotilla_node_io::Io;
use flotilla_node_requests::queue::Submission;
use flotilla_node_requests::{ReplyTo, RequestKind, Requests, ShardReply};
use flotilla_node_shards::Shards;
use flotilla_node_shards::replica::Replica;
use flotilla_raft::Time;
use flotilla_shard::sharding::{Sharding, from_json};
use flotilla_shard::{META, ShardId, SlotMap};
use serde::{Deserialize, Serialize};

use self::planner::Planner;
use self::sampling::Sampler;
pub use edits::sharding_edit;
pub use planner::Order;
pub use samples::{Sampled, Samples};
pub use sampling::EndedCall;

/// A node's knowledge of the placement of keys, and its work on it.
#[derive(Debug, Default)]
pub struct ShardingState {
    /// `None` before the founding.
    stored: Option<Stored>,
    /// The shards whose map is being read.
    asked: BTreeSet<ShardId>,
    /// Those of them that have refused a request. The refused commands wait for these reads.
    awaited: BTreeSet<ShardId>,
    /// The shards that have told this node's caching clients of a move. Each has whether its open
    /// read of the map began before that news, and so may miss the move.
    moved: BTreeMap<ShardId, bool>,
    /// The epoch of this node's map when a shard last refused a request, since keys had moved.
    refused_epoch: u64,
    sampler: Sampler,
    planner: Planner,
    /// The time of the next step; `None` until there is a reason for a first one.
    due_at: Option<Time>,
    /// The time at which the node next asks whether a recorded move has happened.
    poll_at: Time,
}

/// The placement in the meta shard, or the placement of the founding.
#[derive(Debug)]
struct Stored {
    sharding: Sharding,
    /// The version of the record in the meta shard; 0 for the placement of the founding.
    version: u64,
    /// Whether the meta shard has a record.
    is_written: bool,
}

/// The lower layers of the node, borrowed for one call.
pub struct Env<'a> {
    /// What the node knows about itself and the cluster.
    pub facts: &'a Facts,
    /// The node's outputs and links.
    pub io: &'a mut Io,
    /// The node's replicas and leaders.
    pub shards: &'a Shards,
    /// The planner of replicas.
    pub planning: &'a mut Planning,
    /// The node's queues of requests to the shards.
    pub requests: &'a mut Requests,
}

/// The reply of `FLOTILLA SHARDING`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardingReport {
    /// The placement, with the node's newest map.
    pub sharding: Sharding,
    /// The estimated bytes of each group, as far as the node has measured them as leader of the
    /// meta shard.
    pub group_bytes: Vec<Option<u64>>,
    /// The planner's work and its reasons to wait, on the meta shard's leader.
    pub notes: Vec<String>,
}

impl ShardingState {
    /// Reads the stored placement again if it has changed. Returns its map in that case.
    pub fn follow(&mut self, facts: &Facts, metadata: Option<&Metadata>) -> Option<SlotMap> {
        let (version, bytes) = metadata.map_or((0, None), Metadata::sharding);
        if self.stored.as_ref().is_some_and(|stored| stored.version >= version) {
            return None;
        }
        let founded = || Some(Sharding::founded(facts.record.as_ref()?.map.clone()));
        let sharding = bytes.map_or_else(founded, from_json)?;
        let is_written = bytes.is_some();
        // A cluster whose placement nobody has changed needs no steps.
        if is_written || facts.options.first_shards.is_some() {
            self.wake();
        }
        self.poll_at = facts.last_now.time + tick_micros(facts);
        Some(self.stored.insert(Stored { sharding, version, is_written }).sharding.map.clone())
    }

    /// Reports found groups, and plans on the meta shard's leader. Returns a move to carry out.
    pub fn advance(&mut self, env: &mut Env<'_>) -> Option<Order> {
        let now = env.facts.last_now.time;
        self.due_at = Some(now + tick_micros(env.facts));
        self.report_found(env);
        self.report_calls(env);
        // A node whose clients are all blocked gets no refusal, and so must ask whether the move
        // has happened.
        if let Some(moving) = &self.stored.as_ref()?.sharding.moving
            && moving.next.epoch() > env.facts.map_epoch()
            && now >= self.poll_at
        {
            self.poll_at = now + tick_micros(env.facts);
            self.read_map(env.facts, env.requests, moving.to);
        }
        if !leads_meta(env.shards) || env.facts.is_migrating() {
            self.planner.resign();
            return None;
        }
        let order = self.planner.advance(env, self.stored.as_ref()?);
        // The pause between two moves may end before the next regular step.
        if let Some(until) = self.planner.pauses_until(now) {
            self.due_at = self.due_at.min(Some(until));
        }
        order
    }

    /// Reads the map of a shard that has refused a request under the node's present map.
    pub fn on_refusal(&mut self, facts: &Facts, requests: &mut Requests, shard: ShardId) {
        self.refused_epoch = facts.map_epoch();
        self.awaited.insert(shard);
        self.read_map(facts, requests, shard);
    }

    /// Records the end of a read of a shard's map. The caller puts that map in force.
    pub fn on_map_read(
        &mut self,
        facts: &Facts,
        io: &Io,
        requests: &mut Requests,
        reply: ShardReply<'_>,
    ) {
        let shard = reply.shard;
        self.asked.remove(&shard);
        self.awaited.remove(&shard);
        // Clients that cache keys must learn of the move (P28), so the node reads until it has a
        // map from after the news.
        if let Some(is_outdated) = self.moved.remove(&shard)
            && (is_outdated || reply.is_error())
            && io.notifications.has_tracking_clients
        {
            self.on_news_of_move(facts, requests, shard);
        }
    }

    /// Reads the map of a shard whose tracked keys may have moved, until that succeeds.
    pub fn on_news_of_move(&mut self, facts: &Facts, requests: &mut Requests, shard: ShardId) {
        self.moved.insert(shard, self.asked.contains(&shard));
        self.read_map(facts, requests, shard);
    }

    /// Records that the node has a newer map, with which refused commands can try again.
    pub fn on_new_map(&mut self) {
        self.awaited.clear();
    }

    /// Handles the reply to a request of the planner.
    pub fn on_reply(&mut self, number: u64, reply: ShardReply<'_>) {
        self.planner.on_reply(number, reply);
        if !reply.is_error() {
            self.wake();
        }
    }

    /// Handles the end of the move that this node has driven.
    pub fn on_move_ended(&mut self, facts: &Facts, io: &mut Io, result: MoveResult) {
        self.planner.on_move_ended(facts, io, result);
        self.wake();
    }

    /// Whether refused commands wait for a map.
    pub fn awaits_map(&self) -> bool {
        !self.awaited.is_empty()
    }

    /// Whether the setting `reads` is `lease`, if the settings are known.
    pub fn has_read_leases(&self) -> Option<bool> {
        Some(self.stored.as_ref()?.sharding.has_read_leases)
    }

    /// The setting `leader-zone`.
    pub fn leader_zone(&self) -> Option<String> {
        self.stored.as_ref()?.sharding.leader_zone.clone()
    }

    /// The setting `sentinel-name`.
    pub fn sentinel_name(&self) -> &str {
        let name = self.stored.as_ref().and_then(|it| it.sharding.sentinel_name.as_deref());
        name.unwrap_or(flotilla_node_base::options::SENTINEL_MASTER_NAME)
    }

    /// The setting `max-search-timeout`.
    pub fn search_timeout_ms_max(&self) -> u64 {
        let timeout_ms = self.stored.as_ref().and_then(|it| it.sharding.search_timeout_ms_max);
        timeout_ms.unwrap_or(flotilla_shard::sharding::SEARCH_TIMEOUT_MS_MAX)
    }

    /// The epoch of the last map by which a shard has refused a request.
    pub fn refused_epoch(&self) -> u64 {
        self.refused_epoch
    }

    /// The time for [`Self::advance`].
    pub fn deadline(&self) -> Time {
        self.due_at.unwrap_or(Time::NEVER)
    }

    /// The reply of `FLOTILLA SHARDING`; `None` before the founding.
    pub fn report(&self, facts: &Facts) -> Option<ShardingReport> {
        let mut sharding =
            Sharding { map: facts.map.clone()?, ..self.stored.as_ref()?.sharding.clone() };
        // The node may know a later map than its replica of the meta shard.
        sharding.moving.take_if(|moving| moving.next.epoch() < facts.map_epoch());
        let group_bytes = sharding.groups.iter().map(|it| self.planner.bytes_of(it)).collect();
        Some(ShardingReport { sharding, group_bytes, notes: self.notes(facts) })
    }

    /// The planner's work and its reasons to wait; empty unless this node leads the meta shard.
    pub fn notes(&self, facts: &Facts) -> Vec<String> {
        self.stored.as_ref().map_or_default(|it| self.planner.notes(facts, &it.sharding))
    }

    /// Makes the next step due at once.
    fn wake(&mut self) {
        self.due_at = Some(Time(0));
    }

    /// Asks a shard for the map after its last move, unless such a read is open.
    fn read_map(&mut self, facts: &Facts, requests: &mut Requests, shard: ShardId) {
        let read = || {
            Submission::single(WHOLE_SHARD, moves::map(), ReplyTo::Map, facts.request_deadline())
        };
        if !self.asked.contains(&shard) && requests.submit_own(shard, RequestKind::Read, read()) {
            self.asked.insert(shard);
        }
    }

    /// At the meta shard's leader: a shard that stays far above its even part of the data, with the
    /// cause.
    pub fn heavy_shard(&self) -> Option<(ShardId, String)> {
        self.planner.heavy_shard.clone()
    }

    /// The placement of keys in force, once the node has one.
    pub fn placement(&self) -> Option<&Sharding> {
        self.stored.as_ref().map(|stored| &stored.sharding)
    }
}

/// Whether this node leads the meta shard, and has applied all entries of earlier terms.
fn leads_meta(shards: &Shards) -> bool {
    shards.replicas.get(META).is_some_and(Replica::is_open)
}

/// The interval between two regular steps of the planner.
pub fn tick_micros(facts: &Facts) -> u64 {
    facts.options.planning_micros()
}

/// The day of the wall clock, counted from 1970.
fn today(facts: &Facts) -> u32 {
    (facts.last_now.wall_ms / 86_400_000) as u32
}

/// The monotonic clock in the "seconds" by which groups are found. The simulator shortens them.
/// Always 0 if the node finds no groups.
fn second(facts: &Facts) -> u64 {
    (facts.last_now.time.0 / 1_000).checked_div(facts.options.recurrence_ms).unwrap_or(0)
}
