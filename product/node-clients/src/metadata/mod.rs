//! Keeps a node's users, functions and loaded scripts current (P19).
//!
//! The meta shard stores all three as metadata, with the settings and the definitions of indexes.
//! Every node reads them from its own replica, which may be stale. One *version* counts the changes
//! of all kinds. A version is *in force* once the node's parts have adopted it.
//!
//! A starting node reads the version from the meta shard's leader, and loads the metadata up to it.
//! From then on, the metadata [`lease`] says that the node has every acknowledged change. Without
//! the lease, commands wait at the [`gate`]. A client that changes the metadata gets its reply when
//! no node can serve without the change ([`changes`]).
//!
//! Each pass of the event loop first puts the replica's metadata in force, and then calls
//! [`MetadataState::update`], if [`MetadataState::needs_update`] says so. The [`Freshness`] that
//! this decides holds for all commands of the pass. Timers run before the passes, and a turn may
//! have no pass, so the node calls [`MetadataState::expire_lease`] in both places.

pub(crate) mod changes;
pub(crate) mod gate;
pub mod lease;
mod libraries;
pub(crate) mod quorums;
pub(crate) mod reloads;
pub(crate) mod unclaimed;

use std::collections::BTreeSet;

use flotilla_kv::{Args, Metadata};
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::id_map::IdMap;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::MetadataLeaseMessage;
use flotilla_node_requests::shard_reply::version_in;
use flotilla_node_requests::{ReplyTo, RequestKind, Requests, ShardReply, VersionRead, commands};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::{META, NodeId, ShardId};

use crate::connection::Connections;
use changes::Change;
use lease::{MetadataLease, Voters};
use libraries::LibraryChanges;

/// Whether a node's metadata is known to be current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// The node has every acknowledged change.
    Current,
    /// The node has just started or lost its lease, and expects to be current soon.
    CatchingUp,
    /// The node has tried in vain for a while.
    CutOff,
}

/// A state of the lease on which the node must act.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MetadataLeaseEvent {
    /// The node has every acknowledged change again, or for the first time.
    BecameCurrent,
    /// The node is cut off, and knows that it lacks a change.
    MissesChanges,
}

/// A node's progress with the metadata, and the clients that wait for it.
#[derive(Debug)]
pub struct MetadataState {
    /// Tells whether this node has every acknowledged change.
    pub lease: MetadataLease,
    freshness: Freshness,
    startup: Startup,
    /// Whether a message or a reply has arrived since the last pass.
    has_news: bool,
    /// The links on which this node, without a lease, has asked for a grant out of turn.
    asked_on: BTreeSet<ConnId>,
    /// The clients that wait at the gate, with their deadlines, earliest first.
    at_gate: BTreeSet<(Time, ConnId)>,
    /// The committed changes whose replies wait.
    changes: Vec<Change>,
    libraries: LibraryChanges,
    /// The clients that reload a script and wait for the version ([`reloads`]), by the number of
    /// the request.
    version_checks: IdMap<u64, ConnId>,
}

/// The progress of a starting node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Startup {
    /// The node must ask the meta shard's leader for the version.
    Due,
    /// The request is in flight.
    Asked,
    /// The request has failed; the next tick repeats it.
    Failed,
    /// The node must apply this version.
    Loads(u64),
}

impl MetadataState {
    /// Creates the state of a starting node.
    pub fn new(facts: &Facts) -> Self {
        let tick_micros = facts.options.lease_tick_micros();
        Self {
            lease: MetadataLease::new(tick_micros, facts.started.time),
            freshness: Freshness::CatchingUp,
            startup: Startup::Due,
            has_news: false,
            asked_on: BTreeSet::new(),
            at_gate: BTreeSet::new(),
            changes: Vec::new(),
            libraries: LibraryChanges::default(),
            version_checks: IdMap::default(),
        }
    }

    /// Handles a peer's message about leases.
    pub fn on_message(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        from: NodeId,
        message: MetadataLeaseMessage,
        now: Time,
    ) {
        io.note_contact(facts, now);
        // While the meta shard's voters renew the leases, the grants of other nodes are only a
        // fallback. So such a grant needs no pass here, and no packet of its own.
        let is_routine = self.lease.is_routine(from, message, now);
        let meta = facts.members.voters_of(META);
        self.has_news |= !is_routine || meta.contains(&from);
        let Some(answer) = self.lease.on_message(from, message, now) else { return };
        if !is_routine || meta.contains(&facts.me) {
            io.queue_lease(from, answer);
        } else if let Some(outbox) = io.peers.outbox(from) {
            // The grant leaves with this node's next request. A lease counts from the request, so a
            // late grant is safe.
            outbox.deferred.grant = answer.grants;
        }
    }

    /// Handles the meta shard's reply to a read of the version.
    pub(crate) fn on_reply(
        &mut self,
        connections: &mut Connections,
        number: u64,
        purpose: VersionRead,
        reply: ShardReply<'_>,
    ) {
        let version = version_in(reply.bytes);
        let was_awaited = match purpose {
            VersionRead::Startup => {
                self.startup = version.map_or(Startup::Failed, Startup::Loads);
                Some(())
            }
            VersionRead::Change => self.on_change_version(number, version),
            VersionRead::Reload => self.on_reload_version(connections, number, version),
            VersionRead::Commit | VersionRead::Locks => None,
        };
        // `Some` says that the reply has changed a state, on which the next pass must act.
        self.has_news |= was_awaited.is_some();
    }

    /// Ends [`Freshness::Current`] if the lease has ended since the last pass, as during a pause of
    /// the process. The next pass decides again.
    pub(crate) fn expire_lease(&mut self, now: Time) {
        if self.is_current() && !self.lease.is_valid(now) {
            self.freshness = Freshness::CatchingUp;
        }
    }

    /// Asks the peers for grants out of turn, if this node has no lease.
    pub(crate) fn ask_again(&mut self) {
        self.asked_on.clear();
        self.has_news = true;
    }

    /// Makes the next pass call [`Self::update`].
    pub(crate) fn request_update(&mut self) {
        self.has_news = true;
    }

    /// Renews the lease, decides whether clients are served in this pass, and wakes those that may
    /// go on. The metadata of the local replica must be in force. Returns an event on which the
    /// caller must act.
    pub(crate) fn update(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &Shards,
        requests: &mut Requests,
        connections: &mut Connections,
        now: Time,
    ) -> Option<MetadataLeaseEvent> {
        self.has_news = false;
        let is_tick = now >= self.lease.next_tick_at();
        if is_tick {
            self.lease.tick(now, |node| io.peers.map.get(&node).is_some());
        }
        // The replica has no metadata, or an older version, while it loads a snapshot.
        let stored = stored_version(shards);
        let is_newer = stored > self.lease.version();
        if is_newer {
            self.lease.on_applied(stored);
            self.follow_libraries(shards);
            // This read carries the commit index to the followers before the next heartbeat. The
            // change's reply waits for them.
            if shards.target_of(facts, io, META).is_some_and(|(_, leader)| leader == facts.me) {
                read_version(facts, requests, VersionRead::Commit);
            }
        }
        let has_loaded = !self.lease.is_loaded() && self.load(facts, requests, is_tick);
        self.exchange(facts, io, shards, is_tick || is_newer || has_loaded, now);
        // A node that leaves the cluster may never catch up, so its commands must not wait for
        // that.
        let freshness = match &self.lease {
            lease if lease.is_valid(now) && stored == lease.version() => Freshness::Current,
            lease if lease.is_cut_off() || facts.run_state.is_draining => Freshness::CutOff,
            _ => Freshness::CatchingUp,
        };
        let has_changed = std::mem::replace(&mut self.freshness, freshness) != freshness;
        // After a change of the freshness, each waiting client needs a new decision.
        self.wake_at_gate(connections, if has_changed { Time::NEVER } else { now });
        match freshness {
            Freshness::Current if has_changed => Some(MetadataLeaseEvent::BecameCurrent),
            Freshness::CutOff if is_tick && self.lease.is_behind() => {
                Some(MetadataLeaseEvent::MissesChanges)
            }
            _ => None,
        }
    }

    /// Claims the changes of libraries that a command asks for. If all were [`unclaimed`], returns
    /// the reply of the command that has made them.
    pub(crate) fn claim_libraries(&mut self, facts: &Facts, args: Args<'_>) -> Option<Vec<u8>> {
        self.libraries.claim(args, facts.level)
    }

    /// Whether this node has loaded the metadata since its start.
    pub(crate) fn is_loaded(&self) -> bool {
        self.lease.is_loaded()
    }

    /// Whether this pass must call [`Self::update`].
    #[inline]
    pub fn needs_update(&self, shards: &Shards, now: Time) -> bool {
        stored_version(shards) != self.lease.version()
            || self.has_news
            || now >= self.deadline()
            || now >= self.current_until()
    }

    /// Whether the local replica has newer metadata than that in force.
    pub(crate) fn is_behind_replica(&self, shards: &Shards) -> bool {
        stored_version(shards) > self.lease.version()
    }

    /// Sets the freshness until the next pass.
    pub fn set_freshness(&mut self, freshness: Freshness) {
        self.freshness = freshness;
    }

    /// The freshness at the start of this pass.
    #[inline]
    pub fn freshness(&self) -> Freshness {
        self.freshness
    }

    /// Whether the node had every acknowledged change at the start of this pass.
    #[inline]
    pub(crate) fn is_current(&self) -> bool {
        self.freshness == Freshness::Current
    }

    /// The version that is in force on this node.
    pub fn version(&self) -> u64 {
        self.lease.version()
    }

    /// The time until which the node has every acknowledged change; 0 if it may lack one now.
    pub fn current_until(&self) -> Time {
        if self.is_current() { self.lease.valid_until() } else { Time(0) }
    }

    /// Whether another pass has work to do.
    pub(crate) fn has_news(&self) -> bool {
        self.has_news
    }

    /// The time of the next tick, or the deadline of a client at the gate.
    pub(crate) fn deadline(&self) -> Time {
        let at_gate = self.at_gate.first().map_or(Time::NEVER, |(until, _)| *until);
        at_gate.min(self.lease.next_tick_at())
    }

    /// Notes the changes of libraries. No client may claim those that a starting node loads: they
    /// are history.
    fn follow_libraries(&mut self, shards: &Shards) {
        if let Some(metadata) = stored_metadata(shards) {
            self.libraries.follow(metadata);
        }
        if !self.is_loaded() {
            self.libraries.claim_all();
        }
    }

    /// Takes the next step of a starting node. Returns whether that step has completed the loading.
    fn load(&mut self, facts: &Facts, requests: &mut Requests, is_tick: bool) -> bool {
        match self.startup {
            Startup::Due if facts.may_serve() => {}
            Startup::Failed if is_tick => {}
            Startup::Loads(version) if self.lease.version() >= version => {
                self.lease.on_loaded();
                return true;
            }
            _ => return false,
        }
        read_version(facts, requests, VersionRead::Startup);
        self.startup = Startup::Asked;
        false
    }

    /// Renews and settles the lease, and tells the peers. `asks` requests new grants.
    fn exchange(&mut self, facts: &Facts, io: &mut Io, shards: &Shards, asks: bool, now: Time) {
        let me = facts.me;
        // Before the founding, the node knows no voters.
        if !facts.is_founded() {
            return;
        }
        let data_shards = facts.data_shards.iter().map(|shard| grantors_of(facts, shards, *shard));
        self.lease.renew(me, grantors_of(facts, shards, META), data_shards, now);
        let has_settled = self.lease.settle(io.peers.map.keys().copied(), now);
        let is_valid = self.lease.is_valid(now);
        if is_valid || asks {
            self.asked_on.clear();
        }
        for node in io.linked_nodes() {
            // Without a lease, the node asks on a new link at once.
            let is_new =
                !is_valid && io.peers.link(node).is_some_and(|it| self.asked_on.insert(it));
            if asks || is_new || has_settled {
                let message = self.lease.message((asks || is_new).then_some(now));
                io.queue_lease(node, message);
            }
        }
    }
}

/// The voters of a shard by this node's cluster map.
fn voters_of(facts: &Facts, shard: ShardId) -> Voters<'_> {
    let Some(placement) = facts.members.placement(shard) else { return Voters::stable(&[]) };
    Voters { present: &placement.voters, future: placement.wanted() }
}

/// The voters of a shard whose grants renew this node's lease.
fn grantors_of<'a>(facts: &'a Facts, shards: &Shards, shard: ShardId) -> Voters<'a> {
    let voters = voters_of(facts, shard);
    // A sole voter sees in its own log that no other node votes yet. That voter must not depend on
    // nodes which only receive a copy.
    let is_sole_voter = voters.present == [facts.me]
        && shards
            .replicas
            .get(shard)
            .is_some_and(|replica| replica.raft.configuration().all_voters() == [replica.id]);
    if is_sole_voter { Voters::stable(voters.present) } else { voters }
}

/// Asks the meta shard's leader for the version of the metadata. Returns the request's number.
fn read_version(facts: &Facts, requests: &mut Requests, purpose: VersionRead) -> u64 {
    let number = requests.next_number();
    let reply_to = ReplyTo::Metadata { number, purpose };
    requests.submit_to_meta(facts, RequestKind::Read, commands::versions(), reply_to);
    number
}

/// The metadata in this node's replica of the meta shard; `None` while that replica has none, as
/// during the load of a snapshot.
pub fn stored_metadata(shards: &Shards) -> Option<&Metadata> {
    shards.replicas.get(META)?.machine()?.metadata()
}

/// The number of changes to metadata of all kinds that the local replica has applied.
fn stored_version(shards: &Shards) -> u64 {
    stored_metadata(shards).map_or(0, Metadata::total_version)
}
