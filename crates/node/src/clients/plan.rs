//! Plans a command: turns it into requests to shards.
//!
//! A command with one key becomes one request. A command over several slots is split by slot (P8);
//! the parts for one shard are joined into one atomic entry, and the replies are combined. Keyless
//! commands go to every shard. On the cluster port, where clients ask every leader, keyless reads
//! go only to the shards led here.

use flotilla_kv::args::{Args, ArgsBuf};
use flotilla_kv::command::{Merge, Part, Route, Spec, split_by};
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::execute::{cursor as parse_cursor, may_leave_slot};
use flotilla_kv::keyspace::ScanPosition;
use flotilla_shard::{Gate, META, SLOTS, ShardId, Slot, SlotMap, slot_of};
use smallvec::smallvec;

use crate::buffer_pool::BufferPool;
use crate::clients::connection::Client;
use crate::clients::requests::errors::{NOT_FOUNDED, NOT_SERVED, SEVERAL_SLOTS};
use crate::clients::requests::{Request, RequestList};
use crate::context::Context;
use crate::event::PortKind;
use crate::shards::Shards;
use crate::shards::cache::tiny_sizes::refusal_of_change;

/// The error for a cross-shard command that cannot be split.
const SEVERAL_SHARDS: &[u8] = b"-CROSSSLOT the keys are in several shards, and this command needs \
    them in one: use the same {tag} in all keys\r\n";

/// The error for a `SORT` that has `BY` or `GET` patterns and keys in several shards, below
/// feature level 2.
const PATTERNS: &[u8] = b"-CROSSSLOT BY or GET of SORT may name keys of any shard, so this \
    command needs all its keys in one shard: use the same {tag} in all keys\r\n";

/// The result of planning a command.
pub(crate) enum Plan {
    /// Requests, and how their replies combine; `None` for a single one.
    Requests(RequestList, Option<Merge>),
    /// An immediate reply.
    Reply(Vec<u8>),
}

/// Plans a client's current command, which stands outside a transaction. Refuses a command that may
/// grow a shard without space.
pub(crate) fn plan_command(
    cx: &mut Context,
    shards: &Shards,
    client: &Client,
    spec: &'static Spec,
) -> Plan {
    let mut pool = std::mem::take(&mut cx.pool);
    let plan = Planner::of(cx, shards).plan(client, spec, client.args(), &mut pool);
    cx.pool = pool;
    let Plan::Requests(requests, _) = &plan else { return plan };
    let concerned = requests.iter().map(|request| request.shard);
    shards.growth.refusal(spec, concerned).map_or(plan, Plan::Reply)
}

/// Plans commands from the node's view of the cluster.
#[derive(Clone, Copy)]
pub(crate) struct Planner<'a> {
    cx: &'a Context,
    shards: &'a Shards,
}

impl<'a> Planner<'a> {
    /// Creates a planner.
    pub(crate) fn of(cx: &'a Context, shards: &'a Shards) -> Self {
        Self { cx, shards }
    }

    /// Plans a client's command.
    pub(crate) fn plan(
        self,
        client: &Client,
        spec: &'static Spec,
        args: Args<'_>,
        pool: &mut BufferPool,
    ) -> Plan {
        let port_kind = client.port_kind();
        let Some(map) = &self.cx.map else {
            return Plan::Reply(NOT_FOUNDED.to_vec());
        };
        match spec.route {
            Route::Keyed => self.plan_keyed(spec, client, args, map, pool),
            Route::Meta => {
                if let Some(error) = refusal_of_change(self.cx, self.shards, spec, args) {
                    return Plan::Reply(format!("-ERR {error}\r\n").into_bytes());
                }
                let request = Request::whole(META, WHOLE_SHARD, pool.copy(args));
                Plan::Requests(smallvec![request], None)
            }
            Route::EveryShard(merge) => {
                // Leaders change without notice to clients, so a write goes to every shard:
                // flushing a shard twice is harmless, but missing one is not.
                let port_kind = if spec.is_write() { PortKind::Plain } else { port_kind };
                Plan::Requests(self.to_every_shard(args, port_kind), Some(merge))
            }
            Route::Scan => self.plan_scan(args, port_kind, map),
            // The node itself executes all other commands.
            _ => Plan::Reply(Vec::new()),
        }
    }

    /// Sends a keyless command to every shard or, on the cluster port, to the shards led here.
    fn to_every_shard(self, args: Args<'_>, port_kind: PortKind) -> RequestList {
        let shards = match port_kind {
            PortKind::Plain | PortKind::Sentinel => self.cx.data_shards.clone(),
            PortKind::Cluster => self.shards.shards_led_here(),
        };
        shards.into_iter().map(|shard| Request::whole(shard, WHOLE_SHARD, args.into())).collect()
    }

    /// Plans a `SCAN` that asks all shards of the port for `share` keys each, for a page of `count`
    /// keys. Needs feature level 2.
    pub(crate) fn plan_wide_scan(
        self,
        args: Args<'_>,
        port_kind: PortKind,
        share: usize,
        count: usize,
    ) -> Plan {
        let share = share.to_string();
        let mut words: Vec<&[u8]> = args.iter().collect();
        words.extend([b"COUNT", share.as_bytes(), b"SLOTS", b"all"]);
        let args = ArgsBuf::from_slices(&words).with_context_of(args);
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        Plan::Requests(self.to_every_shard(args.as_args(), port_kind), Some(Merge::Pages { count }))
    }

    /// Sends `SCAN` to the shard that owns the cursor's slot, or the next slot served here.
    pub(crate) fn plan_scan(self, args: Args<'_>, port_kind: PortKind, map: &SlotMap) -> Plan {
        let cursor = args.get(1).and_then(parse_cursor);
        let position = cursor.and_then(|cursor| ScanPosition::of_cursor(cursor, self.cx.level));
        let from = position.map_or(Slot(0), ScanPosition::slot);
        let led = self.shards.shards_led_here();
        let owner = |slot: u16| {
            let shard = map.owner(Slot(slot))?;
            (port_kind == PortKind::Plain || led.contains(&shard)).then_some((Slot(slot), shard))
        };
        let Some((slot, shard)) = (from.0..SLOTS).find_map(owner) else {
            return Plan::Reply(b"*2\r\n$1\r\n0\r\n*0\r\n".to_vec());
        };
        let mut request = Request::whole(shard, WHOLE_SHARD, args.into());
        // The shard rejects an invalid cursor.
        if slot != from && cursor.is_some() {
            let first = ScanPosition::start_of(slot).cursor(self.cx.level).to_string();
            let mut words: Vec<&[u8]> = args.iter().collect();
            words[1] = first.as_bytes();
            request = Request::whole(
                shard,
                WHOLE_SHARD,
                ArgsBuf::from_slices(&words).with_context_of(args),
            );
        }
        if map.has_pins() && position.is_some() {
            return Self::with_pinned_keys(request, map);
        }
        Plan::Requests(smallvec![request], None)
    }

    /// Adds the shards with pinned keys to a `SCAN` of a range of slots.
    fn with_pinned_keys(request: Request, map: &SlotMap) -> Plan {
        let mut args = ArgsBuf::from(request.args());
        args.push(b"SLOTS");
        args.push(b"all");
        let others = map.shards_with_pins().into_iter().filter(|shard| *shard != request.shard);
        let others: Vec<_> =
            others.map(|it| Request::whole(it, WHOLE_SHARD, args.clone())).collect();
        Plan::Requests(
            [request].into_iter().chain(others).collect(),
            Some(Merge::Pages { count: u32::MAX }),
        )
    }

    /// Plans a command with keys: one request if they share a slot, else one per slot.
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
            // A replica forwards a `READONLY` client's read to the leader, so it is never stale.
            let may_stay = !spec.is_write()
                && client.is_read_only()
                && self.shards.replicas.get(shard).is_some();
            if port_kind == PortKind::Cluster
                && !may_stay
                && let Some(moved) = self.moved(client, slot)
            {
                return Plan::Reply(moved);
            }
            let pinned = map.has_pins().then(|| shard_of(spec, args, map)).flatten();
            if let (shard, _, true) = pinned.unwrap_or((shard, slot, true)) {
                let request = Request::whole(shard, slot.0, pool.copy(args));
                return Plan::Requests(smallvec![request], None);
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
        if !is_common && !self.cx.has(Gate::Transactions) {
            return Plan::Reply(SEVERAL_SHARDS.to_vec());
        }
        if !is_common && !self.cx.has(Gate::SortOverShards) && spec.reads_pattern_keys(args) {
            return Plan::Reply(PATTERNS.to_vec());
        }
        let mut request = Request::whole(shard, slot.0, pool.copy(args));
        request.spans_shards = !is_common || self.may_sort_over_shards(spec, args);
        Plan::Requests(smallvec![request], None)
    }

    /// Whether a command is a `SORT` whose patterns may name keys of other shards.
    fn may_sort_over_shards(self, spec: &Spec, args: Args<'_>) -> bool {
        spec.reads_pattern_keys(args)
            && self.cx.has(Gate::SortOverShards)
            && self.cx.data_shards.len() > 1
            && may_leave_slot(args)
    }

    /// The `MOVED` reply, if the shard's leader is known, remote and reachable. Otherwise this node
    /// queues the request. Cluster clients know only slots, so a node forwards their pinned keys.
    pub(crate) fn moved(self, client: &Client, slot: Slot) -> Option<Vec<u8>> {
        let shard = self.cx.map.as_ref()?.owner(slot)?;
        // The slot's old leader may have a newer map, and would send the client back.
        if self.cx.next_map.as_ref().is_some_and(|next| next.owner(slot) != Some(shard)) {
            return None;
        }
        let leader =
            self.shards.leaders.get(shard).1.filter(|leader| self.cx.peers.is_linked(*leader))?;
        let (ip, port) = self.cx.cluster_address(leader)?;
        let ip = client.reachable_ip(&ip);
        Some(format!("-MOVED {slot} {ip}:{port}\r\n").into_bytes())
    }
}

/// Splits a command over several slots into one request per slot.
fn plan_split(spec: &'static Spec, args: Args<'_>, map: &SlotMap, combine: Merge) -> Plan {
    let parts = split_by(spec, args, |slot, key| map.owner_in(slot, key)).unwrap_or_default();
    let request = |part: Part| {
        let shard = map.owner_in(part.slot, part.args.as_args().get(spec.first_key as usize)?)?;
        let mut request = Request::whole(shard, part.slot.0, part.args);
        // Only the values of a read must be put back in the order of its keys.
        if !spec.is_write() {
            request.positions = part.positions;
        }
        Some(request)
    };
    let count = parts.len();
    let mut requests = RequestList::with_capacity(count);
    requests.extend(parts.into_iter().map_while(request));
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
