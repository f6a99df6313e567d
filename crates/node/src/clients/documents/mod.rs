//! Keeps a node's users, functions and loaded scripts current (P19).
//!
//! Shard 0 stores all three as documents, and every node reads them from its own replica. One
//! *version* counts the changes of all kinds. A starting node reads that version from meta's leader
//! and loads the documents up to it. From then on a [`lease`] says that the node has every
//! acknowledged change. Without the lease, commands wait at the [`gate`]. A client that changes a
//! document gets its reply when no node can serve without the change ([`changes`]).
//!
//! Below feature level 2 nodes exchange no leases, and a node that has loaded the documents always
//! serves.

pub(crate) mod changes;
pub(crate) mod gate;
mod lease;
pub(crate) mod reloads;

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::entry::WHOLE_SHARD;
use flotilla_kv::{ArgsBuf, DocumentKind, Documents};
use flotilla_raft::Time;
use flotilla_shard::{LEVEL_2, META, NodeId};

use crate::clients::Clients;
use crate::clients::requests::queue::{RequestKind, Submission};
use crate::clients::requests::{ReplyTo, commands};
use crate::cluster::Cluster;
use crate::context::Context;
use crate::event::ConnId;
use crate::shards::Shards;
use crate::transport::codec::{Control, LeaseMessage};

use changes::Change;
use lease::Lease;

/// Whether a node's documents are known to be current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// The node has every acknowledged change.
    Current,
    /// The node has just started or lost its lease, and expects to be current soon.
    CatchingUp,
    /// The node has tried in vain for a while.
    CutOff,
}

/// A node's progress with the documents, and the clients that wait for it.
#[derive(Debug)]
pub(crate) struct DocumentState {
    lease: Lease,
    freshness: Freshness,
    start: Start,
    /// Whether a message or a reply has arrived since the last pass.
    has_news: bool,
    /// The links on which this node has asked for a grant since it lost its lease.
    asked_on: BTreeSet<ConnId>,
    /// The clients that wait at the gate, with their deadlines, earliest first.
    held: BTreeSet<(Time, ConnId)>,
    /// The blocked clients whose attempts wait for the lease.
    held_attempts: BTreeSet<u64>,
    /// The committed changes whose replies wait.
    changes: Vec<Change>,
    /// The clients that wait for meta's version, by the number of the request.
    version_checks: BTreeMap<u64, ConnId>,
}

/// The progress of a starting node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Start {
    /// The node must ask meta's leader for the version.
    Due,
    /// The request has this number.
    Asked(u64),
    /// The request has failed; the next tick repeats it.
    Failed,
    /// The node must apply this version.
    Loads(u64),
}

impl DocumentState {
    /// Creates the state of a starting node.
    pub(crate) fn new(cx: &Context) -> Self {
        let tick_micros = cx.options.election_timeout_ms * 1_000 / 2;
        Self {
            lease: Lease::new(tick_micros, cx.started.time),
            freshness: Freshness::CatchingUp,
            start: Start::Due,
            has_news: false,
            asked_on: BTreeSet::new(),
            held: BTreeSet::new(),
            held_attempts: BTreeSet::new(),
            changes: Vec::new(),
            version_checks: BTreeMap::new(),
        }
    }

    /// Handles a peer's message about leases.
    pub(crate) fn on_message(
        &mut self,
        cx: &mut Context,
        from: NodeId,
        message: LeaseMessage,
        now: Time,
    ) {
        self.has_news = true;
        if let Some(answer) = self.lease.on_message(from, message, now) {
            cx.queue_control(from, &Control::Lease(answer));
        }
    }

    /// Whether a blocked client's attempt must wait for the lease. If so, records the attempt.
    pub(crate) fn holds_attempt(&mut self, number: u64) -> bool {
        let holds = !self.is_current();
        self.held_attempts.extend(holds.then_some(number));
        holds
    }

    /// Sets the freshness until the next pass.
    #[cfg(test)]
    pub(crate) fn set_freshness(&mut self, freshness: Freshness) {
        self.freshness = freshness;
    }

    /// The freshness at the start of this pass.
    #[inline]
    pub(crate) fn freshness(&self) -> Freshness {
        self.freshness
    }

    /// Whether the node had every acknowledged change at the start of this pass.
    #[inline]
    pub(crate) fn is_current(&self) -> bool {
        self.freshness == Freshness::Current
    }

    /// The time until which the node has every acknowledged change.
    pub(crate) fn current_until(&self) -> Time {
        if self.is_current() { self.lease.valid_until() } else { Time(0) }
    }

    /// Whether another pass has work to do.
    pub(crate) fn has_news(&self) -> bool {
        self.has_news
    }

    /// The time of the next tick, or the deadline of a client at the gate.
    pub(crate) fn deadline(&self) -> Time {
        let held = self.held.first().map_or(Time::NEVER, |(until, _)| *until);
        held.min(self.lease.next_tick_at())
    }

    /// Renews and settles the lease, and tells the peers. `asks` requests new grants.
    fn exchange(&mut self, cx: &mut Context, asks: bool, now: Time) {
        let (me, members) = (cx.me, &cx.members);
        if cx.level < LEVEL_2 {
            return self.lease.renew(me, &[me], std::iter::empty(), now);
        }
        let data_shards = cx.data_shards.iter().map(|shard| members.voters_of(*shard));
        self.lease.renew(me, members.voters_of(META), data_shards, now);
        let has_settled = self.lease.settle(cx.peers.map.keys().copied(), now);
        let is_valid = self.lease.is_valid(now);
        if is_valid || asks {
            self.asked_on.clear();
        }
        for node in cx.linked_nodes() {
            // Without a lease, the node asks on a new link at once.
            let is_new =
                !is_valid && cx.peers.link(node).is_some_and(|it| self.asked_on.insert(it));
            if asks || is_new || has_settled {
                let message = self.lease.message((asks || is_new).then_some(now));
                cx.queue_control(node, &Control::Lease(message));
            }
        }
    }
}

impl Clients {
    /// Puts the documents of the local replica in force, and decides whether clients are served in
    /// this pass.
    #[inline]
    pub(crate) fn follow_documents(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
        now: Time,
    ) {
        let state = &self.documents;
        let is_unchanged = documents(shards).map_or(0, version_of) == state.lease.version();
        if !is_unchanged
            || state.has_news
            || now >= state.deadline()
            || now >= state.current_until()
        {
            self.update_documents(cx, shards, cluster, now);
        }
    }

    #[cold]
    fn update_documents(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
        now: Time,
    ) {
        let state = &mut self.documents;
        state.has_news = false;
        let is_tick = now >= state.lease.next_tick_at();
        if is_tick {
            state.lease.tick(now, |node| cx.peers.map.get(&node).is_some());
        }
        // The replica has no documents, or older ones, while it loads a snapshot.
        let stored = documents(shards).map_or(0, version_of);
        let is_newer = stored > state.lease.version();
        if is_newer {
            self.apply_documents(cx, shards, cluster, stored);
        }
        let has_loaded = !self.documents.lease.is_loaded() && self.load_documents(cx, is_tick);
        let state = &mut self.documents;
        state.exchange(cx, is_tick || is_newer || has_loaded, now);
        let freshness = match &state.lease {
            lease if lease.is_valid(now) && stored == lease.version() => Freshness::Current,
            lease if lease.is_cut_off() || cx.is_draining => Freshness::CutOff,
            _ => Freshness::CatchingUp,
        };
        let has_changed = std::mem::replace(&mut state.freshness, freshness) != freshness;
        if has_changed && freshness == Freshness::Current {
            self.confirm_logins(cx, shards);
            for number in std::mem::take(&mut self.documents.held_attempts) {
                self.begin_attempt(cx, number);
            }
        }
        if is_tick && freshness == Freshness::CutOff && self.documents.lease.is_behind() {
            // Messages arrive, and the node can't tell who may still receive them.
            self.close_subscribers(cx, shards);
        }
        self.release_held(if has_changed { Time::NEVER } else { now });
        self.wake_for_scripts(shards);
        self.retry_user_changes(cx);
        self.acknowledge_changes(cx, now);
    }

    /// Puts a newer version of the local replica in force.
    fn apply_documents(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        cluster: &mut Cluster,
        version: u64,
    ) {
        self.catalog.refresh(documents(shards));
        self.apply_users(cx, shards, cluster);
        self.documents.lease.on_applied(version);
        if shards.target_of(cx, META).is_some_and(|(_, leader)| leader == cx.me) {
            // A read round carries the commit index to the followers before the next heartbeat.
            self.read_version(cx);
        }
    }

    /// Takes the next step of a starting node. Returns whether the documents are now loaded.
    fn load_documents(&mut self, cx: &Context, is_tick: bool) -> bool {
        match self.documents.start {
            Start::Due if cx.map.is_some() => {}
            Start::Failed if is_tick => {}
            Start::Loads(version) if self.documents.lease.version() >= version => {
                self.documents.lease.on_loaded();
                return true;
            }
            _ => return false,
        }
        self.documents.start = Start::Asked(self.read_version(cx));
        false
    }

    /// Asks meta's leader for the version of the documents. Returns the request's number.
    pub(crate) fn read_version(&mut self, cx: &Context) -> u64 {
        self.send_to_meta(cx, RequestKind::Read, commands::versions())
    }

    /// Sends a request of the node itself to meta. Returns the number that comes with the reply.
    pub(crate) fn send_to_meta(&mut self, cx: &Context, kind: RequestKind, args: ArgsBuf) -> u64 {
        let number = self.requests.next_number();
        let reply_to = ReplyTo::Documents { number };
        let submission = Submission::single(WHOLE_SHARD, args, reply_to, cx.request_deadline());
        self.requests.submit_own(META, kind, submission);
        number
    }

    /// Handles meta's reply to a request about documents. Returns false for any other reply.
    pub(crate) fn on_documents_reply(
        &mut self,
        cx: &mut Context,
        number: u64,
        reply: &[u8],
    ) -> bool {
        let state = &mut self.documents;
        let is_known = if state.start == Start::Asked(number) {
            // A program that knows only level 0 has neither documents nor the command.
            let has_none = cx.level == 0 && reply.starts_with(b"-ERR ");
            let version = version_in(reply).or(has_none.then_some(0));
            state.start = version.map_or(Start::Failed, Start::Loads);
            true
        } else {
            state.on_change_version(number, reply)
                || self.on_check_reply(number, reply)
                || self.on_lookup_reply(number, reply)
                || self.on_users_reply(cx, number, reply)
        };
        self.documents.has_news |= is_known;
        is_known
    }
}

/// The documents in this node's replica of the meta shard.
pub(crate) fn documents(shards: &Shards) -> Option<&Documents> {
    shards.replicas.get(META)?.machine()?.documents()
}

/// The number of changes to documents of all kinds.
pub(crate) fn version_of(documents: &Documents) -> u64 {
    let kinds = [DocumentKind::Functions, DocumentKind::Scripts, DocumentKind::Users];
    kinds.into_iter().map(|kind| documents.version(kind)).sum()
}

/// Parses the reply of `FLOTILLA VERSIONS`, which has a number for each kind, into their sum.
pub(crate) fn version_in(reply: &[u8]) -> Option<u64> {
    let text = str::from_utf8(reply).ok()?.strip_prefix('+')?;
    text.trim_end().split(' ').map(|number| number.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests;
