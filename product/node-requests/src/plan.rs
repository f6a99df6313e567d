//! Turns a command without keys, such as `DBSIZE` or `SCAN`, into requests to shards.
//!
//! `node-clients/plan.rs` plans the commands with keys, and calls this module for the others. The
//! coordinator calls it for the later rounds of a `SCAN`. Planning changes no state.
//!
//! On the plain port, such a command covers all data shards. On the cluster port, the node poses as
//! one primary of a Redis Cluster, and a client asks every primary. A command there covers only
//! the shards that this node lists (`node-shards/primaries.rs`).
//!
//! Because of pins, a shard may have keys of any slot.

use flotilla_kv::SlotSet;
use flotilla_kv::args::{Args, ArgsBuf};
use flotilla_kv::command::Merge;
use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::execute::cursor as parse_cursor;
use flotilla_kv::keyspace::ScanPosition;
use flotilla_node_base::event::PortKind;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::{SLOTS, ShardId, Slot, SlotMap};
use smallvec::SmallVec;

use super::{Request, RequestList};

/// The reply to a `SCAN` that has ended: the cursor 0, and no keys.
const LAST_PAGE: &[u8] = b"*2\r\n$1\r\n0\r\n*0\r\n";

/// The result of planning a command.
pub enum Plan {
    /// The requests, grouped by shard, and the rule that merges their replies. Without a rule there
    /// is exactly one request, whose reply is the client's.
    Requests(RequestList, Option<Merge>),
    /// The command needs no shard, and has this reply.
    Reply(Vec<u8>),
}

/// The slots that a `SCAN` covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanScope {
    /// All slots, as on the plain port.
    All,
    /// The slots that a cluster client [may expect](flotilla_node_io::led_slots) at this node.
    OfNode {
        /// The time at which the client connected.
        connected_at: Time,
    },
}

/// Plans commands from the node's view of the cluster.
#[derive(Clone, Copy)]
pub struct Planner<'a> {
    pub(crate) facts: &'a Facts,
    pub(crate) io: &'a Io,
    pub(crate) shards: &'a Shards,
}

impl<'a> Planner<'a> {
    /// Creates a planner.
    pub fn of(facts: &'a Facts, io: &'a Io, shards: &'a Shards) -> Self {
        Self { facts, io, shards }
    }

    /// Sends a keyless command to every shard or, on the cluster port, to this node's shards.
    pub fn to_every_shard(self, args: Args<'_>, port_kind: PortKind) -> RequestList {
        if port_kind != PortKind::Cluster {
            return to_each(self.facts.data_shards.clone(), args);
        }
        to_each(self.shards.listed_shards(self.facts, self.io), args)
    }

    /// Limits a `SCAN` to some slots.
    fn limited(args: Args<'_>, slots: &SlotSet) -> ArgsBuf {
        let mut scan = ArgsBuf::from(args);
        if slots.len() < usize::from(SLOTS) {
            scan.push(b"SLOTS");
            scan.push(slots.to_text().as_bytes());
        }
        scan
    }

    /// The slots in a scope: all, or this node's present and recent ones.
    fn slots_to_scan(self, scope: ScanScope) -> SlotSet {
        let ScanScope::OfNode { connected_at } = scope else { return SlotSet::new().complement() };
        let mut ranges = self.io.led_slots.expected(connected_at, self.facts.last_now.time);
        ranges.extend(self.shards.listed_slots(self.facts, self.io).ranges());
        SlotSet::from_ranges(&ranges)
    }

    /// Plans a `SCAN` that asks all shards in scope for `share` keys each, for a page of `count`
    /// keys.
    pub fn plan_wide_scan(
        self,
        args: Args<'_>,
        scope: ScanScope,
        share: usize,
        count: usize,
    ) -> Plan {
        let share = share.to_string();
        let mut words: Vec<&[u8]> = args.iter().collect();
        // The last `COUNT` overrides the client's. `SLOTS all` is an option of our own: the shard
        // scans on beyond the end of its range of slots.
        words.extend([b"COUNT", share.as_bytes(), b"SLOTS", b"all"]);
        let args = ArgsBuf::from_slices(&words).with_context_of(args);
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        let slots = self.slots_to_scan(scope);
        let mut shards = self.facts.data_shards.clone();
        if let (ScanScope::OfNode { .. }, Some(map)) = (scope, &self.facts.map) {
            shards.retain(|shard| slots.intersects(&SlotSet::from_ranges(&map.ranges_of(*shard))));
        }
        let args = Self::limited(args.as_args(), &slots);
        Plan::Requests(to_each(shards, args.as_args()), Some(Merge::Pages { count }))
    }

    /// Sends `SCAN` to the shard that owns the cursor's slot, or the next slot in scope.
    ///
    /// A cursor names a slot and a position in that slot, so the cursor is valid on every node.
    pub fn plan_scan(self, args: Args<'_>, scope: ScanScope, map: &SlotMap) -> Plan {
        let cursor = args.get(1).and_then(parse_cursor);
        let position = cursor.and_then(|cursor| ScanPosition::of_cursor(cursor, self.facts.level));
        let from = position.map_or(Slot(0), ScanPosition::slot);
        let slots = self.slots_to_scan(scope);
        let owner = |slot: u16| {
            let shard = map.owner(Slot(slot))?;
            slots.contains(Slot(slot)).then_some((Slot(slot), shard))
        };
        let Some((slot, shard)) = (from.0..SLOTS).find_map(owner) else {
            return Plan::Reply(LAST_PAGE.to_vec());
        };
        let limited = Self::limited(args, &slots);
        let args = limited.as_args();
        let mut request = Request::whole(shard, WHOLE_SHARD, args.into());
        // The scan skips to the start of a later slot. A cursor that is no number stays, so that
        // the shard rejects it.
        if slot != from && cursor.is_some() {
            let first = ScanPosition::start_of(slot).cursor(self.facts.level).to_string();
            let mut words: Vec<&[u8]> = args.iter().collect();
            // The cursor was parsed from this word, so the word exists.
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
        Plan::Requests(SmallVec::from([request]), None)
    }

    /// Adds the shards with pinned keys to a `SCAN`, since those keys may have any slot. The merged
    /// page has no limit of its own.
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
}

/// Makes one request with the whole command for each shard.
fn to_each(shards: Vec<ShardId>, args: Args<'_>) -> RequestList {
    shards.into_iter().map(|shard| Request::whole(shard, WHOLE_SHARD, args.into())).collect()
}
