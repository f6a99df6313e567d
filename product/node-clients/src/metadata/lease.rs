//! The metadata lease, which lets a node serve clients from its own copy of the users, functions
//! and scripts (P19). This is a pure state machine: `mod.rs` passes it the ticks and the messages,
//! and sends the messages that it returns. Nothing is stored, so a starting node assumes that its
//! former process has given every peer a grant.
//!
//! A timer ticks at a fixed interval of the node's own clock, by default half an election timeout.
//! At each tick a node sends its version of the metadata to its peers, and asks for a *grant*. A
//! peer grants if that version is recent. The grants of a majority of the meta shard's voters are a
//! lease, which counts from the time of asking. Each node also reports a *settled* version: every
//! node with an unexpired grant from it has applied that version.
//!
//! When the meta shard's majority is silent, the majority of any data shard renews the lease, so
//! that data shards serve without the meta shard. This is the *fallback*. So a change is
//! acknowledged only once at least half of the voters of *every* shard report it as settled.
//!
//! Proof: a lease's majority and an acknowledgement's half share a voter. If that voter granted
//! before its report, the holder had applied the change by then. If the voter granted afterwards,
//! it granted only to a version at or above the settled one.
//!
//! The two nodes may know different cluster maps. But a shard changes its voters only towards a
//! goal that a majority of them has heard of, and a node sends its map ahead of its grants. So
//! while a shard has a goal, its present and its future voters both count ([`Voters`]).
//!
//! Invariants: `settled <= version`; neither descends. A grantor counts a grant for longer than its
//! holder does, so the monotonic clocks may differ in rate by a fifth.

use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::transport::codec::MetadataLeaseMessage;
use flotilla_raft::Time;
use flotilla_shard::NodeId;

/// A lease lasts this many ticks.
const LEASE_TICKS: u64 = 6;
/// A grantor counts a grant for this many ticks: longer than the holder, for clocks that drift.
const GRANT_TICKS: u64 = 8;
/// After this many ticks without a grant of the meta shard's majority, a data shard's majority
/// suffices.
const FALLBACK_TICKS: u32 = 4;
/// From this many ticks without such a grant on, the node prepares for that fallback.
const DOUBT_TICKS: u32 = 2;
/// A running peer asks for a grant more often than once in this many ticks.
const HEARD_TICKS: u64 = 3;
/// After this many ticks without a renewal, the node counts as cut off.
const CUT_OFF_TICKS: u32 = 10;

/// One node's side of the protocol.
#[derive(Debug)]
pub struct MetadataLease {
    tick_micros: u64,
    /// The version of the metadata that is in force on this node.
    version: u64,
    /// The lowest version that gets a grant: this node's version two ticks ago, so that a peer
    /// which stops applying loses its lease. `None` until this node has loaded the metadata.
    recent: Option<u64>,
    /// The version at the last tick, which becomes `recent` at the next one.
    version_at_tick: u64,
    /// Every peer with an unexpired grant from this node has reported at least this version.
    settled: u64,
    peers: SmallMap<NodeId, PeerLease>,
    /// Grants from before this boot may last until this time.
    forgotten_until: Time,
    /// The time of asking for the last lease; `None` before the first one.
    renewed_at: Option<Time>,
    /// The time of asking for the last lease from the meta shard's majority.
    renewed_by_meta_at: Option<Time>,
    /// The ticks since the last renewal. A paused process counts no ticks.
    unrenewed_ticks: u32,
    /// The ticks since the last renewal by the meta shard's majority.
    ticks_without_meta: u32,
    ticked_at: Time,
}

/// The voters of a shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Voters<'a> {
    /// The voters by this node's cluster map.
    pub(crate) present: &'a [NodeId],
    /// The voters that the shard may have got since.
    pub(crate) future: &'a [NodeId],
}

impl<'a> Voters<'a> {
    /// The voters of a shard that does not change them.
    pub(crate) fn stable(nodes: &'a [NodeId]) -> Self {
        Self { present: nodes, future: nodes }
    }

    /// The highest value that a majority has reached, of the present and of the future voters.
    pub(super) fn of_majority<T: Copy + Default + Ord>(self, value: impl Fn(&NodeId) -> T) -> T {
        self.reached_by(|voters| voters / 2 + 1, value)
    }

    /// The highest value that at least one node of each possible majority has reached.
    pub(super) fn of_half<T: Copy + Default + Ord>(self, value: impl Fn(&NodeId) -> T) -> T {
        self.reached_by(|voters| voters.div_ceil(2), value)
    }

    /// The highest value that `needed` voters have reached; the default if there are no voters.
    fn reached_by<T: Copy + Default + Ord>(
        self,
        needed: fn(usize) -> usize,
        value: impl Fn(&NodeId) -> T,
    ) -> T {
        let among = |nodes: &[NodeId]| {
            let mut values: Vec<T> = nodes.iter().map(&value).collect();
            values.sort_unstable();
            values.iter().rev().take(needed(nodes.len())).min().copied().unwrap_or_default()
        };
        among(self.present).min(among(self.future))
    }
}

/// The state of the protocol with one peer.
#[derive(Clone, Copy, Debug, Default)]
struct PeerLease {
    /// The peer's last reported versions.
    version: u64,
    settled: u64,
    /// The time of asking for the peer's last grant.
    granted_at: Option<Time>,
    /// The end of this node's last grant to the peer.
    holds_until: Time,
    /// The arrival of the peer's last message.
    heard_at: Time,
}

impl MetadataLease {
    /// Creates the state of a starting node, which has no lease.
    pub(crate) fn new(tick_micros: u64, now: Time) -> Self {
        Self {
            tick_micros,
            version: 0,
            recent: None,
            version_at_tick: 0,
            settled: 0,
            peers: SmallMap::default(),
            forgotten_until: now + GRANT_TICKS * tick_micros,
            renewed_at: None,
            renewed_by_meta_at: None,
            unrenewed_ticks: 0,
            ticks_without_meta: 0,
            ticked_at: now,
        }
    }

    /// Records that a newer version is in force on this node. The caller must have applied that
    /// version to all its clients, since the next message reports it, and must never pass a lower
    /// one.
    pub(crate) fn on_applied(&mut self, version: u64) {
        self.version = version;
    }

    /// Records that this node has every change that was acknowledged before its start.
    pub(crate) fn on_loaded(&mut self) {
        self.recent = Some(self.version);
        self.version_at_tick = self.version;
    }

    /// Counts a tick, and forgets the peers that are no members and hold no grant.
    pub(crate) fn tick(&mut self, now: Time, is_peer: impl Fn(NodeId) -> bool) {
        if now.since(self.ticked_at) >= u64::from(FALLBACK_TICKS) * self.tick_micros {
            // The process was paused: the peers have had no chance to answer.
            self.unrenewed_ticks = 0;
            self.ticks_without_meta = 0;
        }
        self.ticked_at = now;
        self.unrenewed_ticks = self.unrenewed_ticks.saturating_add(1);
        self.ticks_without_meta = self.ticks_without_meta.saturating_add(1);
        let version_at_tick = std::mem::replace(&mut self.version_at_tick, self.version);
        if self.is_loaded() {
            self.recent = Some(version_at_tick);
        }
        self.peers.retain(|node, peer| is_peer(*node) || peer.holds_until > now);
    }

    /// Handles a peer's message. Returns the answer, if the peer gets a grant.
    pub(crate) fn on_message(
        &mut self,
        from: NodeId,
        message: MetadataLeaseMessage,
        now: Time,
    ) -> Option<MetadataLeaseMessage> {
        let unknown = PeerLease { holds_until: self.forgotten_until, ..PeerLease::default() };
        let peer = self.peers.get_or_insert(from, || unknown);
        peer.heard_at = now;
        peer.version = message.version;
        peer.settled = message.settled;
        // A grant returns the time of this node's request, which can't be in the future.
        peer.granted_at = peer.granted_at.max(message.grants.map(|at| Time(at).min(now)));
        let asks_at = message.asks_at?;
        // A node that has not loaded the metadata grants nothing. A peer that has stopped applying
        // gets no grant either, or it would hold up every change.
        if message.version < self.recent? {
            return None;
        }
        // Even without a grant, the settled version waits for the peer from here on. Under a stream
        // of changes, the peer could otherwise never catch up with that version.
        peer.holds_until = now + GRANT_TICKS * self.tick_micros;
        // A node without a lease does not wait for its next tick to ask.
        let asks_back = message.grants.is_none() && !self.is_valid(now);
        let answer = self.message(asks_back.then_some(now));
        // This node may have reported the settled version, and a change may be acknowledged by it.
        if message.version < self.settled {
            return None;
        }
        Some(MetadataLeaseMessage { grants: Some(asks_at), ..answer })
    }

    /// Extends the lease by the grants so far. `meta` and `data_shards` are the shards' voters. If
    /// the meta shard has had no majority for a while, the majority of any data shard counts, so
    /// that data shards serve without the meta shard.
    pub(crate) fn renew<'a>(
        &mut self,
        me: NodeId,
        meta: Voters<'_>,
        data_shards: impl Iterator<Item = Voters<'a>>,
        now: Time,
    ) {
        if !self.is_loaded() {
            return;
        }
        // The latest request that a majority has granted, or a later one. A node always grants
        // itself.
        let granted_at = |voters: Voters<'_>| {
            voters.of_majority(|node| {
                if *node == me { Some(now) } else { self.peers.get(node)?.granted_at }
            })
        };
        let mut renewed_at = granted_at(meta);
        if renewed_at > self.renewed_by_meta_at {
            self.renewed_by_meta_at = renewed_at;
            self.ticks_without_meta = 0;
        } else if self.ticks_without_meta >= FALLBACK_TICKS && !self.is_behind() {
            // The fallback is only for a node that knows of no change which it lacks.
            renewed_at = data_shards.map(granted_at).max().flatten();
        }
        if renewed_at > self.renewed_at {
            self.renewed_at = renewed_at;
            self.unrenewed_ticks = 0;
        }
    }

    /// Raises the settled version as far as these peers allow, and former peers that still hold a
    /// grant. Returns whether the version has risen.
    pub(crate) fn settle(&mut self, peers: impl Iterator<Item = NodeId>, now: Time) -> bool {
        let held_version = |node: NodeId| match self.peers.get(&node) {
            Some(peer) => (peer.holds_until > now).then_some(peer.version),
            // A peer that this process has not heard may hold a grant of the former one, at any
            // version.
            None => (self.forgotten_until > now).then_some(0),
        };
        let peers = peers.chain(self.peers.keys().copied());
        let settled = peers.filter_map(held_version).fold(self.version, u64::min);
        let has_risen = settled > self.settled;
        self.settled = self.settled.max(settled);
        has_risen
    }

    /// The message that reports this node's versions, and asks for a grant if `asks_at` is given.
    pub fn message(&self, asks_at: Option<Time>) -> MetadataLeaseMessage {
        MetadataLeaseMessage {
            version: self.version,
            settled: self.settled,
            asks_at: asks_at.map(|at| at.0),
            grants: None,
        }
    }

    /// The newest version that may be acknowledged: the version is settled on this node, and on
    /// half of the voters of each of these shards.
    pub(crate) fn acknowledged<'a>(
        &self,
        me: NodeId,
        shards: impl Iterator<Item = Voters<'a>>,
    ) -> u64 {
        let settled = |node: &NodeId| match self.peers.get(node) {
            None if *node == me => self.settled,
            peer => peer.map_or(0, |peer| peer.settled),
        };
        shards.map(|voters| voters.of_half(settled)).fold(self.settled, u64::min)
    }

    /// Whether a peer's message repeats its versions, while the meta shard's majority renews this
    /// lease.
    pub(crate) fn is_routine(
        &self,
        from: NodeId,
        message: MetadataLeaseMessage,
        now: Time,
    ) -> bool {
        let Some(peer) = self.peers.get(&from) else { return false };
        let repeats = peer.version == message.version && peer.settled == message.settled;
        repeats && self.is_valid(now) && self.ticks_without_meta < DOUBT_TICKS
    }

    /// Whether a peer may hold a grant of this node.
    pub(crate) fn has_granted(&self, node: NodeId, now: Time) -> bool {
        now < self.peers.get(&node).map_or(self.forgotten_until, |peer| peer.holds_until)
    }

    /// Whether a peer's lease messages arrive.
    pub(crate) fn has_heard(&self, node: NodeId, now: Time) -> bool {
        let heard_micros = HEARD_TICKS * self.tick_micros;
        self.peers.get(&node).is_some_and(|peer| now.since(peer.heard_at) < heard_micros)
    }

    /// The end of the last grant of `node` to this node, which is `me`.
    pub(super) fn granted_by_until(&self, me: NodeId, node: NodeId, now: Time) -> Time {
        let of_peer = || self.peers.get(&node)?.granted_at;
        let granted_at = if node == me { Some(now) } else { of_peer() };
        granted_at.map_or(Time(0), |at| at + LEASE_TICKS * self.tick_micros)
    }

    /// The version in force on this node.
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Whether this node has loaded the metadata since its start.
    pub(crate) fn is_loaded(&self) -> bool {
        self.recent.is_some()
    }

    /// The end of the lease.
    pub(crate) fn valid_until(&self) -> Time {
        self.renewed_at.map_or(Time(0), |at| at + LEASE_TICKS * self.tick_micros)
    }

    /// Whether this node has a lease.
    pub(crate) fn is_valid(&self, now: Time) -> bool {
        now < self.valid_until()
    }

    /// Whether this node has asked in vain for so long that no renewal is to be expected soon.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.unrenewed_ticks >= CUT_OFF_TICKS
    }

    /// Whether a peer reports a version that may be acknowledged and that this node lacks.
    pub(crate) fn is_behind(&self) -> bool {
        self.peers.values().any(|peer| peer.settled > self.version)
    }

    /// The time for which a silent peer may delay an acknowledgement, microseconds.
    pub(crate) fn grant_micros(&self) -> u64 {
        GRANT_TICKS * self.tick_micros
    }

    /// The time of the next tick.
    pub(crate) fn next_tick_at(&self) -> Time {
        self.ticked_at + self.tick_micros
    }
}

#[cfg(test)]
mod tests;
