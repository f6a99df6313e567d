//! Plans a command: turns it into requests to shards, by this node's slot map.
//!
//! A command with one key becomes one request. A command such as `MSET` over several slots is split
//! by slot, and its replies are combined. A read is split only by shard. A
//! command such as `RENAME` can't be split: its one request is marked `spans_shards` if the
//! coordinator must run it. `node-requests/plan.rs` plans the commands without keys.
//!
//! On the cluster port the node behaves like a primary of a Redis Cluster: a command must keep to
//! one slot, and gets `MOVED` for a slot of another node. A redirect only spreads the load, since
//! every node can forward every command. A command on all keys covers that primary's shards.
//!
//! # Invariants
//! - The requests of a plan are grouped by shard, so that one shard's parts join into one atomic
//!   entry (P8).
//! - A plan sends nothing. If the map is outdated, the shard refuses the request (P14).
//! - A node sends no `MOVED` if the other node might send the client back.

use flotilla_kv::args::{Args, ArgsBuf};
use flotilla_kv::command::{Combine, Merge, Part, Role, Route, Spec, split_by, split_read};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::execute::may_leave_slot;
use flotilla_kv::feed::FLUSH_BY_KEY;
use flotilla_kv::internal;
use flotilla_node_base::buffer_pool::BufferPool;
use flotilla_node_base::event::PortKind;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::gate::Gate;
use flotilla_node_io::Io;
use flotilla_node_requests::errors::{NOT_FOUNDED, NOT_SERVED, SEVERAL_SLOTS};
use flotilla_node_requests::plan::{Plan, Planner, ScanScope};
use flotilla_node_requests::{Request, RequestList};
use flotilla_node_shards::Shards;
use flotilla_node_shards::cache::tiny_sizes::refusal_of_change;
use flotilla_shard::{FEATURE_LEVEL, META, NodeId, ShardId, Slot, SlotMap, slot_of};
use smallvec::SmallVec;

use crate::connection::Client;
use crate::metadata::changes::flush_changes_metadata;
use crate::status::report::cluster_address;

/// The reply of a replica's cluster port to a flush, as in Redis.
pub(crate) const FLUSH_AT_REPLICA: &[u8] =
    b"-READONLY You can't write against a read only replica.\r\n";

/// Plans a client's current command, which stands outside a transaction. Refuses a command that may
/// grow a shard without space.
pub fn plan_command(
    facts: &Facts,
    io: &mut Io,
    shards: &Shards,
    client: &Client,
    spec: &'static Spec,
) -> Plan {
    // A cluster client's scan must also cover the slots that this node has lost lately.
    if spec.route == Route::Scan && client.port_kind() == PortKind::Cluster {
        shards.note_led_slots(facts, io);
        io.led_slots.on_scan(facts.last_now.time);
    }
    // The planner changes the pool while it borrows the rest of `io`.
    let mut pool = std::mem::take(&mut io.pool);
    let plan = CommandPlanner::of(facts, io, shards).plan(client, spec, client.args(), &mut pool);
    io.pool = pool;
    let Plan::Requests(requests, _) = &plan else { return plan };
    let concerned = requests.iter().map(|request| request.shard);
    shards.growth.refusal(spec, client.args(), concerned).map_or(plan, Plan::Reply)
}

/// Whether a cluster client's command on all keys may go by a map in which this node has other
/// slots. The node then closes the connection, which makes a library read the map again.
pub(crate) fn has_outdated_map(
    facts: &Facts,
    io: &mut Io,
    shards: &Shards,
    client: &Client,
    spec: &Spec,
) -> bool {
    // An `EXEC` that has started must get its outcome.
    if client.port_kind() != PortKind::Cluster || client.has_started(spec) {
        return false;
    }
    let is_on_all_keys = |spec: &Spec| matches!(spec.route, Route::EveryShard(_));
    let mut queued = client.queued().unwrap_or_default().iter();
    let is_in_transaction = spec.route == Route::Exec && queued.any(|it| is_on_all_keys(it.spec));
    if !is_on_all_keys(spec) && !is_in_transaction {
        return false;
    }
    shards.note_led_slots(facts, io);
    client.map_read_at < io.led_slots.listed.outdated_at
}

/// The slots that a client's `SCAN` covers.
pub(crate) fn scan_scope(client: &Client) -> ScanScope {
    match client.port_kind() {
        PortKind::Plain | PortKind::Sentinel => ScanScope::All,
        PortKind::Cluster => ScanScope::OfNode { connected_at: client.connected_at() },
    }
}

/// Plans a client's commands, by its port and its session.
#[derive(Clone, Copy)]
pub(crate) struct CommandPlanner<'a> {
    facts: &'a Facts,
    io: &'a Io,
    shards: &'a Shards,
}

impl<'a> CommandPlanner<'a> {
    pub(crate) fn of(facts: &'a Facts, io: &'a Io, shards: &'a Shards) -> Self {
        Self { facts, io, shards }
    }

    /// Plans a client's command. A command that the node executes itself gets an empty reply.
    pub(crate) fn plan(
        self,
        client: &Client,
        spec: &'static Spec,
        args: Args<'_>,
        pool: &mut BufferPool,
    ) -> Plan {
        let port_kind = client.port_kind();
        let Some(map) = &self.facts.map else {
            return Plan::Reply(NOT_FOUNDED.to_vec());
        };
        match spec.route {
            Route::Keyed => self.with_partners(
                self.plan_keyed(spec, client, args, map, pool),
                client,
                spec,
                args,
            ),
            // The series of a label may lie in any shard, also for a cluster client.
            Route::EveryShard(merge @ Merge::Series) => {
                let planner = Planner::of(self.facts, self.io, self.shards);
                let mut requests = planner.to_every_shard(args, PortKind::Plain);
                if requests.len() == 1 || !spec.reads_partners(args) {
                    return Plan::Requests(requests, Some(merge));
                }
                // An exclusive call runs the command once, on this node.
                requests.truncate(1);
                self.with_partners(Plan::Requests(requests, None), client, spec, args)
            }
            Route::Meta => {
                if let Some(error) = refusal_of_change(self.facts, &self.shards.growth, spec, args)
                {
                    return Plan::Reply(format!("-ERR {error}\r\n").into_bytes());
                }
                let request = Request::whole(META, WHOLE_SHARD, pool.copy(args));
                Plan::Requests(SmallVec::from([request]), None)
            }
            Route::EveryShard(merge) => {
                let plan = if spec.is_write() && port_kind == PortKind::Cluster {
                    self.plan_write_of_primary(spec, args, merge)
                } else {
                    let planner = Planner::of(self.facts, self.io, self.shards);
                    Plan::Requests(planner.to_every_shard(args, port_kind), Some(merge))
                };
                self.with_drop_of_indexes(plan, spec, args)
            }
            Route::Scan => Planner::of(self.facts, self.io, self.shards).plan_scan(
                args,
                scan_scope(client),
                map,
            ),
            // The node itself executes all other commands.
            _ => Plan::Reply(Vec::new()),
        }
    }

    /// Makes a command a call over several shards, if it may need partners of other shards (P42).
    fn with_partners(self, mut plan: Plan, client: &Client, spec: &Spec, args: Args<'_>) -> Plan {
        let is_call = (client.needs_partners && spec.may_write_partners())
            || (spec.reads_partners(args) && self.facts.data_shards.len() > 1);
        if is_call && let Plan::Requests(requests, _) = &mut plan {
            requests.iter_mut().for_each(|request| request.spans_shards = true);
        }
        plan
    }

    /// Adds the meta shard's part to the plan of a flush that drops indexes.
    pub(crate) fn with_drop_of_indexes(self, plan: Plan, spec: &Spec, args: Args<'_>) -> Plan {
        let Plan::Requests(mut requests, merge) = plan else { return plan };
        if !flush_changes_metadata(self.facts, self.shards, spec, args) {
            return Plan::Requests(requests, merge);
        }
        requests.push(Request::whole(META, WHOLE_SHARD, internal::drop_all_with_keys()));
        Plan::Requests(requests, spec.merge_of_shards())
    }

    /// Plans a write of all keys on the cluster port. A flush covers this primary's shards.
    fn plan_write_of_primary(self, spec: &Spec, args: Args<'_>, merge: Merge) -> Plan {
        let Self { facts, io, shards } = self;
        let planner = Planner::of(facts, io, shards);
        let is_flush = matches!(spec.role, Role::FlushAll | Role::FlushDatabase);
        if !is_flush || !facts.has(Gate::LeadersAsPrimaries) {
            return Plan::Requests(planner.to_every_shard(args, PortKind::Plain), Some(merge));
        }
        if shards.own_primary(facts, io).is_some() {
            return Plan::Reply(FLUSH_AT_REPLICA.to_vec());
        }
        let mut flush = ArgsBuf::from(args);
        // The readers of the stream of changes would take a plain flush for one of all shards.
        if shards.listed_shards(facts, io) != facts.data_shards {
            flush.push(FLUSH_BY_KEY);
        }
        Plan::Requests(planner.to_every_shard(flush.as_args(), PortKind::Cluster), Some(merge))
    }

    /// Plans a command with keys: one request if they share a slot, else one per part.
    fn plan_keyed(
        self,
        spec: &'static Spec,
        client: &Client,
        args: Args<'_>,
        map: &SlotMap,
        pool: &mut BufferPool,
    ) -> Plan {
        let port_kind = client.port_kind();
        let one_slot = match spec.one_slot(args) {
            Ok(one_slot) => one_slot,
            Err(error) => return Plan::Reply(format!("-{error}\r\n").into_bytes()),
        };
        if port_kind == PortKind::Plain && self.may_sort_over_shards(spec, args) {
            return self.plan_whole(spec, args, map, pool);
        }
        if let Some(slot) = one_slot {
            let Some(shard) = map.owner(slot) else { return Plan::Reply(NOT_SERVED.to_vec()) };
            // A replica serves a `READONLY` client as on the plain port, so no read is stale.
            let may_stay = self.may_read_replica(client, spec, shard, slot);
            if port_kind == PortKind::Cluster
                && !may_stay
                && let Some(moved) = self.moved(client, slot)
            {
                return Plan::Reply(moved);
            }
            // Pins can put two keys of one slot into different shards.
            let pinned = if map.has_pins() { shard_of(spec, args, map) } else { None };
            let (shard, has_all_keys) =
                pinned.map_or((shard, true), |(shard, _, all)| (shard, all));
            if has_all_keys {
                let request = Request::whole(shard, slot.0, pool.copy(args));
                return Plan::Requests(SmallVec::from([request]), None);
            }
        } else if port_kind == PortKind::Cluster {
            return Plan::Reply(SEVERAL_SLOTS.to_vec());
        }
        match spec.combine {
            Some(combine) => plan_split(spec, args, map, Merge::Combine(combine)),
            None => self.plan_whole(spec, args, map, pool),
        }
    }

    /// Plans a command over several slots that cannot be split.
    fn plan_whole(self, spec: &Spec, args: Args<'_>, map: &SlotMap, pool: &mut BufferPool) -> Plan {
        let Some((shard, slot, is_common)) = shard_of(spec, args, map) else {
            return Plan::Reply(NOT_SERVED.to_vec());
        };
        let mut request = Request::whole(shard, slot.0, pool.copy(args));
        request.spans_shards = !is_common || self.may_sort_over_shards(spec, args);
        Plan::Requests(SmallVec::from([request]), None)
    }

    /// Whether a command is a `SORT` whose patterns may name keys of other shards.
    fn may_sort_over_shards(self, spec: &Spec, args: Args<'_>) -> bool {
        let has_patterns = spec.role == Role::Sort && spec.reads_unnamed_keys(args);
        has_patterns && self.facts.data_shards.len() > 1 && may_leave_slot(args)
    }

    /// Whether a command reads, after `READONLY`, a shard or a primary that this node replicates.
    fn may_read_replica(self, client: &Client, spec: &Spec, shard: ShardId, slot: Slot) -> bool {
        if spec.is_write() || !client.is_read_only() {
            return false;
        }
        let Self { facts, io, shards } = self;
        let has_slot = |primary| shards.primary_of(facts, io, slot) == Some(primary);
        shards.replicas.get(shard).is_some() || shards.own_primary(facts, io).is_some_and(has_slot)
    }

    /// Whether a cluster client's command has one key, and has come to the right node.
    #[inline(never)]
    pub(super) fn is_well_routed(self, client: &Client, spec: &Spec) -> bool {
        let Some(key) = client.args().first() else { return false };
        let slot = slot_of(key);
        let Some(shard) = self.facts.map.as_ref().and_then(|map| map.owner(slot)) else {
            return false;
        };
        spec.has_one_key()
            && (self.shards.primary_of(self.facts, self.io, slot) == Some(self.facts.me)
                || self.may_read_replica(client, spec, shard, slot))
    }

    /// The `MOVED` reply, if the slot's primary is known, remote and reachable. Otherwise this node
    /// queues the request. Cluster clients know only slots, so a node forwards their pinned keys.
    pub(crate) fn moved(self, client: &Client, slot: Slot) -> Option<Vec<u8>> {
        let primary = self.shards.primary_of(self.facts, self.io, slot)?;
        if !self.io.peers.is_linked(primary) || self.may_have_moved(slot) {
            return None;
        }
        if !self.facts.has(Gate::LeadersAsPrimaries) && self.runs_previous_release(primary) {
            return None;
        }
        let (ip, port) = cluster_address(self.facts, self.io, primary)?;
        let ip = client.reachable_ip(&ip);
        Some(format!("-MOVED {slot} {ip}:{port}\r\n").into_bytes())
    }

    /// Whether a recorded move may have given a slot to another shard already. The slot's primary
    /// might then send a client back.
    fn may_have_moved(self, slot: Slot) -> bool {
        let (Some(map), Some(next)) = (&self.facts.map, &self.facts.next_map) else { return false };
        next.owner(slot) != map.owner(slot)
    }

    /// Whether a peer runs the previous release. Such a leader redirects some slots to followers.
    fn runs_previous_release(self, node: NodeId) -> bool {
        let hello = self.io.peers.map.get(&node).and_then(|peer| peer.hello.as_ref());
        hello.is_some_and(|hello| hello.levels.known < FEATURE_LEVEL)
    }
}

/// Splits a command over several slots into one request per slot, or a read into one per shard. The
/// requests are grouped by shard, and keep their order within a shard.
fn plan_split(spec: &'static Spec, args: Args<'_>, map: &SlotMap, combine: Merge) -> Plan {
    let owner = |slot, key: &[u8]| map.owner_in(slot, key);
    let parts =
        if spec.is_write() { split_by(spec, args, owner) } else { split_read(spec, args, owner) };
    let parts = parts.unwrap_or_default();
    let request = |part: Part| {
        let shard = map.owner_in(part.slot, part.args.as_args().get(spec.first_key as usize)?)?;
        let mut request = Request::whole(shard, part.slot.0, part.args);
        // Only such replies must be put back in the order of the keys.
        if !spec.is_write() || combine == Merge::Combine(Combine::Interleave) {
            request.positions = part.positions;
        }
        Some(request)
    };
    let count = parts.len();
    let mut requests = RequestList::with_capacity(count);
    requests.extend(parts.into_iter().map_while(request));
    // The loop has stopped at a key without an owner.
    if requests.len() < count {
        return Plan::Reply(NOT_SERVED.to_vec());
    }
    // Group the parts by shard, so that each shard's parts join into one entry.
    requests.sort_by_key(|request| request.shard);
    Plan::Requests(requests, Some(combine))
}

/// Makes an unsplit command one request to the shard of its first key.
pub(crate) fn whole_request(spec: &Spec, args: &ArgsBuf, map: &SlotMap) -> Option<Request> {
    let (shard, slot, is_common) = shard_of(spec, args.as_args(), map)?;
    let mut request = Request::whole(shard, slot.0, args.clone());
    request.spans_shards = !is_common;
    Some(request)
}

/// The shard and the slot of a command's first key, and whether that shard has all its keys.
/// Returns `None` for a command without keys, or if the first key has no owner.
pub(super) fn shard_of(
    spec: &Spec,
    args: Args<'_>,
    map: &SlotMap,
) -> Option<(ShardId, Slot, bool)> {
    let mut keys = spec.keys(args).ok()?.map(|(_, key)| key);
    let first = keys.next()?;
    let slot = slot_of(first);
    let shard = map.owner_in(slot, first)?;
    Some((shard, slot, keys.all(|key| map.owner_of(key) == Some(shard))))
}
