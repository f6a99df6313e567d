//! Blocking commands, such as `BLPOP`, on the client's node (P17).
//!
//! The wait is in no log. `wakeups.rs` calls this part on the event loop, and carries out the
//! [`Outcome`] that a call returns.
//!
//! The client blocks here, and the node registers a wakeup with the leader of each shard that owns
//! one of the keys ([`registrations`], `node-shards/leader/wakeups`). On a wakeup the node executes
//! the command like any other. If another client was faster and this attempt finds nothing, the
//! node registers again and the client keeps its position in the queue. So only a command with a
//! waiting client removes an element.
//!
//! An attempt that writes has no deadline. Its reply arrives eventually, whatever happens to the
//! leader, so no element is lost between a shard and a connected client.
//!
//! A missing wakeup does not prove that the keys are empty: the wakeup may be in flight, or the
//! shard may have no leader. So a client that times out gets a null reply only after an attempt has
//! found nothing, or after a *probe*: a read of a key's type, which costs no log entry. If a probe
//! finds a value of the command's type, a last attempt follows. [`progress`] has these rules.
//!
//! # Invariants
//! - A blocked client has no other open command, and at most one attempt in flight.
//! - A client without an attempt in flight is registered with the present leader of each of its
//!   shards, once its `$` ids are resolved ([`stream_ends`]) and that leader is within reach.
//! - No attempt starts without the metadata lease: the client's user may have lost its permission.

pub mod client;
mod progress;
mod registrations;
mod replies;
mod stream_ends;

use std::collections::{BTreeMap, BTreeSet};

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::{Spec, blocking_timeout};
use flotilla_node_base::event::{ConnId, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_coordinator::WaitingClient;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::BlockedId;
use flotilla_node_requests::{Request, Requests};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_resp::encode;
use flotilla_shard::NodeId;

use crate::connection::{Caller, Connections, Protocol};
use crate::plan::whole_request;
use client::BlockedClient;
use progress::Step;
use registrations::Registrations;
use replies::Inbox;

/// The blocked clients. Each has a *number*, which its connection and its requests carry.
#[derive(Debug, Default)]
pub struct BlockedClients {
    /// The clients, by their numbers.
    pub all: BTreeMap<u64, Box<BlockedClient>>,
    /// The time and the number of each client whose timeout is still to come, earliest first.
    timeouts: BTreeSet<(Time, u64)>,
    /// The clients whose attempts wait for the node's metadata lease. May include removed clients.
    delayed: BTreeSet<u64>,
    /// The clients that do not count as blocked yet, since a `$` is unresolved.
    unresolved: BTreeSet<u64>,
    registrations: Registrations,
    inbox: Inbox,
}

/// The lower layers of the node, borrowed for one call.
pub struct Env<'a> {
    /// What the node knows about itself and the cluster.
    pub facts: &'a Facts,
    /// The node's outputs and links.
    pub io: &'a mut Io,
    /// The node's replicas and leaders.
    pub shards: &'a mut Shards,
    /// The node's queues of requests to the shards.
    pub requests: &'a mut Requests,
    /// The clients' connections.
    pub connections: &'a mut Connections,
    /// Whether the node has the metadata lease, and so current users. No attempt starts otherwise.
    pub has_lease: bool,
}

/// Work for other parts of the node.
#[derive(Debug)]
#[must_use]
pub enum Outcome {
    /// The client is no longer blocked, and gets this reply.
    Reply(WaitingClient, Vec<u8>),
    /// The coordinator must run this attempt, whose keys are in several shards.
    CrossShard(WaitingClient, Request),
    /// The client has closed its side of the connection, and must not wait any longer.
    Close(ConnId),
}

impl BlockedClients {
    /// Starts the blocking command of a client that has no other commands in flight. A timeout of 0
    /// blocks forever. An invalid timeout gets its error at once.
    pub(crate) fn block(
        &mut self,
        env: &mut Env<'_>,
        conn: ConnId,
        spec: &'static Spec,
        now: Now,
    ) -> Option<Outcome> {
        let caller = env.connections.get_mut(conn)?;
        let args = ArgsBuf::from(caller.client.args());
        let wait_ms = match blocking_timeout(args.as_args()).transpose() {
            Ok(wait_ms) => wait_ms.filter(|wait_ms| *wait_ms > 0),
            Err(error) => {
                let mut reply = Vec::new();
                encode::error(&mut reply, error);
                caller.client.reply(&reply);
                return None;
            }
        };
        let number = env.requests.next_number();
        let places = vec![caller.client.defer()];
        caller.block(number);
        let waiting = caller.client.wait_for(conn, places, spec.is_write());
        let id = BlockedId { at_ms: now.wall_ms, number };
        let mut client = Box::new(BlockedClient::new(env.facts, id, waiting, spec, args));
        client.until = wait_ms.map(|wait_ms| now.time + wait_ms.saturating_mul(1_000));
        if let Some(until) = client.until {
            self.timeouts.insert((until, number));
        }
        self.registrations.follow(env.facts, env.io, env.shards, &client);
        client.ends.request(env.facts, env.requests, number, client.args.as_args().database());
        if !client.ends.are_resolved() {
            self.unresolved.insert(number);
        }
        self.all.insert(number, client);
        // A new client registers first, even if a key has data, so that it can't overtake earlier
        // clients. But a client whose input has ended may be gone: it gets what is there, and does
        // not wait.
        let step = if caller.has_ended() { Step::Attempt } else { Step::Register };
        self.take_step(env, number, step)
    }

    /// Executes a blocked client's command, unless an attempt is in flight or the client is gone.
    /// Without the metadata lease, the attempt waits for [`Self::take_delayed`].
    pub fn attempt(&mut self, env: &mut Env<'_>, number: u64) -> Option<Outcome> {
        if !env.has_lease {
            self.delayed.insert(number);
            return None;
        }
        let client = self.all.get_mut(&number).filter(|it| !it.progress.is_attempting())?;
        // A further attempt would be withdrawn too (P7).
        let conn = client.client.conn;
        if env.connections.get(conn).is_some_and(|caller| caller.has_withdrawn_write) {
            return Some(Outcome::Close(conn));
        }
        let request = whole_request(client.spec, &client.args, env.facts.map.as_ref()?)?;
        client.progress.on_attempt_sent();
        if request.spans_shards {
            return Some(Outcome::CrossShard(client.client.clone(), request));
        }
        let shard = request.shard;
        if let Some(seq) = client.send_attempt(env.facts, env.requests, request) {
            self.registrations.note_attempt(shard, client.id, seq);
        }
        None
    }

    /// Takes the clients whose attempts have waited for the lease.
    pub fn take_delayed(&mut self) -> BTreeSet<u64> {
        std::mem::take(&mut self.delayed)
    }

    /// Ends the wait of the client with the earliest timeout.
    pub(crate) fn time_out_first(&mut self, env: &mut Env<'_>) -> Option<Outcome> {
        let (_, number) = self.timeouts.pop_first()?;
        let client = self.all.get_mut(&number)?;
        if client.progress.needs_probe() {
            client.send_probes(env.facts, env.requests);
        }
        let step = client.progress.on_timeout(null_reply(env.connections, client.client.conn));
        self.take_step(env, number, step)
    }

    /// Ends a client's wait with this error, or else with null, whatever the keys hold. An attempt
    /// in flight that finds data still counts.
    pub(crate) fn interrupt(
        &mut self,
        env: &mut Env<'_>,
        conn: ConnId,
        error: Option<Vec<u8>>,
    ) -> Option<Outcome> {
        let number = env.connections.get(conn)?.blocked_id()?;
        let end = error.unwrap_or_else(|| null_reply(env.connections, conn));
        let step = self.all.get_mut(&number)?.progress.interrupt(end);
        self.take_step(env, number, step)
    }

    /// Removes a blocked client and cancels its registrations.
    pub(crate) fn remove(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        number: u64,
    ) -> Option<WaitingClient> {
        let client = self.all.remove(&number)?;
        self.unresolved.remove(&number);
        // A client without a timeout, or one that has timed out, has no entry here.
        self.timeouts.remove(&(client.until.unwrap_or(Time::NEVER), number));
        self.registrations.cancel(facts, io, shards, &client);
        if self.all.is_empty() {
            self.registrations.forget_leaders();
        }
        Some(client.client)
    }

    /// Registers the blocked clients again wherever a shard has a new leader or a new link.
    #[inline]
    pub(crate) fn follow_leaders(&mut self, facts: &Facts, io: &mut Io, shards: &mut Shards) {
        if self.all.is_empty() {
            return;
        }
        for shard in self.registrations.update_leaders(facts, io, shards) {
            // A client with an attempt in flight registers again after the attempt's reply.
            let waiting = self.all.values().filter(|it| !it.progress.is_attempting());
            for client in waiting.filter(|it| it.shards.contains(&shard)) {
                self.registrations.register(facts, io, shards, client, &[shard]);
            }
        }
    }

    /// Registers the clients whose keys have moved with their new shards. The clients keep their
    /// order. If the node `has_skipped` a slot map, any key may have moved away and back.
    pub fn on_new_map(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        has_skipped: bool,
    ) {
        for client in self.all.values_mut() {
            let owners = client.owners(facts);
            if has_skipped || owners != client.shards {
                self.registrations.cancel(facts, io, shards, client);
                client.shards = owners;
                self.registrations.follow(facts, io, shards, client);
                if !client.progress.is_attempting() {
                    self.registrations.register(facts, io, shards, client, &client.shards);
                }
            }
        }
    }

    /// Tells the leaders about the attempts of this pass.
    pub(crate) fn announce_attempts(&mut self, facts: &Facts, io: &mut Io, shards: &mut Shards) {
        self.registrations.announce_attempts(facts, io, shards);
    }

    /// Forgets the registrations at a node whose link has closed.
    pub(crate) fn on_peer_lost(&mut self, node: NodeId) {
        self.registrations.on_peer_lost(node);
    }

    /// Carries out the step that a client's `Progress` has decided on.
    fn take_step(&mut self, env: &mut Env<'_>, number: u64, step: Step) -> Option<Outcome> {
        match step {
            Step::Wait => None,
            Step::Attempt => self.attempt(env, number),
            Step::Register => {
                let client = self.all.get(&number)?;
                // An element for a client that has closed its side would probably be lost.
                if env.connections.get(client.client.conn).is_some_and(Caller::has_ended) {
                    return Some(Outcome::Close(client.client.conn));
                }
                self.registrations.register(env.facts, env.io, env.shards, client, &client.shards);
                None
            }
            Step::Reply(reply) => {
                let client = self.remove(env.facts, env.io, env.shards, number)?;
                if let Some(caller) = env.connections.get_mut(client.conn) {
                    caller.unblock();
                }
                Some(Outcome::Reply(client, reply))
            }
        }
    }

    /// The earliest timeout.
    pub(crate) fn deadline(&self) -> Time {
        self.timeouts.first().map_or(Time::NEVER, |(at, _)| *at)
    }

    /// The ids of the blocked clients, as in `CLIENT ID`. A client counts only once its `$` ids are
    /// resolved. Otherwise another client could see it blocked and add an entry, which the later
    /// `$` would skip.
    pub fn clients(&self) -> impl Iterator<Item = u64> {
        self.all.values().filter(|it| it.ends.are_resolved()).map(|it| it.client.conn.0)
    }

    /// The number of [`BlockedClients::clients`].
    pub(crate) fn count(&self) -> usize {
        self.all.len() - self.unresolved.len()
    }

    /// The connection of a blocked client.
    pub(crate) fn conn_of(&self, number: u64) -> Option<ConnId> {
        self.all.get(&number).map(|it| it.client.conn)
    }

    /// Whether a client is blocked with no attempt in flight.
    pub(crate) fn is_waiting(&self, number: u64) -> bool {
        self.all.get(&number).is_some_and(|it| !it.progress.is_attempting())
    }

    /// Whether replies or announcements await the next pass.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        !self.inbox.is_empty() || self.registrations.has_unannounced()
    }
}

/// The reply to a blocking command that has found nothing. RESP2 needs the null array, whereas the
/// usual conversion would give a null string.
fn null_reply(connections: &Connections, conn: ConnId) -> Vec<u8> {
    match connections.get(conn).map(|caller| caller.client.protocol()) {
        Some(Protocol::Resp3) => b"_\r\n".to_vec(),
        _ => b"*-1\r\n".to_vec(),
    }
}
