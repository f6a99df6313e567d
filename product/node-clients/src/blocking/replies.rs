//! Collects the shards' replies for blocked clients, and processes them once per pass of the event
//! loop.
//!
//! A reply arrives while the node delivers the replies of a shard, but its consequence may be a new
//! request or a message to a leader. So `on_reply` only stores the reply in the [`Inbox`]. In the
//! next pass, `wakeups.rs` takes the replies and hands each back with the node's lower layers.
//!
//! A reply answers an attempt, a probe, or the read of a stream's last id, which resolves a `$`.
//! The client may be gone at either step, and its reply is then dropped.

use std::mem::take;

use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_requests::shard_reply::{KEYS_MOVED, is_error};
use flotilla_node_requests::{BlockedRequest, Requests};
use flotilla_node_shards::Shards;

use super::{BlockedClients, Env, Outcome};

/// The replies that await the next pass.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    /// The clients whose `$` stream ids were just resolved, or must be requested again.
    resolved: Vec<u64>,
    attempts: Vec<Reply>,
    probes: Vec<Reply>,
}

/// A shard's reply for a blocked client.
#[derive(Debug)]
pub(crate) struct Reply {
    /// The blocked client's number.
    number: u64,
    bytes: Vec<u8>,
}

impl Inbox {
    pub(super) fn is_empty(&self) -> bool {
        self.resolved.is_empty() && self.attempts.is_empty() && self.probes.is_empty()
    }
}

impl BlockedClients {
    /// Stores a shard's reply to a request for the blocked client `number`.
    pub(crate) fn on_reply(&mut self, number: u64, request: BlockedRequest, reply: &[u8]) {
        let Some(client) = self.all.get_mut(&number) else { return };
        let stored = || Reply { number, bytes: reply.to_vec() };
        match request {
            BlockedRequest::Attempt => self.inbox.attempts.push(stored()),
            BlockedRequest::Probe => self.inbox.probes.push(stored()),
            BlockedRequest::StreamEnd(index) if reply == KEYS_MOVED => {
                client.ends.on_moved(index);
                self.inbox.resolved.push(number);
            }
            // A `$` that can't be resolved ends the wait with this error, like a failed probe.
            // The progress ignores the reply to a probe that it has not counted.
            BlockedRequest::StreamEnd(_) if is_error(reply) && !client.progress.is_attempting() => {
                client.progress.on_probe_sent();
                self.inbox.probes.push(stored());
            }
            BlockedRequest::StreamEnd(index) => {
                if let Some(resolved) = client.ends.learn(index, reply, &client.args) {
                    client.args = resolved;
                    self.unresolved.remove(&number);
                    self.inbox.resolved.push(number);
                }
            }
        }
    }

    /// Stores the coordinator's reply and returns true if `number` is a blocked client with an
    /// attempt in flight. After false, the reply is not that of an attempt, and goes to its client.
    pub(crate) fn store_attempt_reply(&mut self, number: Option<u64>, reply: &[u8]) -> bool {
        let is_attempting = |number: &u64| {
            self.all.get(number).is_some_and(|client| client.progress.is_attempting())
        };
        let Some(number) = number.filter(is_attempting) else { return false };
        self.inbox.attempts.push(Reply { number, bytes: reply.to_vec() });
        true
    }

    /// Registers the clients whose `$` ids are resolved, and asks again for the ids of streams that
    /// have moved.
    pub(crate) fn register_resolved(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        requests: &mut Requests,
    ) {
        for number in take(&mut self.inbox.resolved) {
            let Some(client) = self.all.get_mut(&number) else { continue };
            client.ends.request(facts, requests, number, client.args.as_args().database());
            self.registrations.register(facts, io, shards, client, &client.shards);
        }
    }

    /// Takes the replies for [`Self::on_attempt_reply`].
    pub(crate) fn take_attempt_replies(&mut self) -> Vec<Reply> {
        take(&mut self.inbox.attempts)
    }

    /// Takes the replies for [`Self::on_probe_reply`].
    pub(crate) fn take_probe_replies(&mut self) -> Vec<Reply> {
        take(&mut self.inbox.probes)
    }

    /// Processes the reply to an attempt.
    pub(crate) fn on_attempt_reply(&mut self, env: &mut Env<'_>, reply: Reply) -> Option<Outcome> {
        let client = self.all.get_mut(&reply.number)?;
        let finding = client.finding_of_attempt(&reply.bytes);
        let step = client.progress.on_attempt_reply(finding, reply.bytes);
        self.take_step(env, reply.number, step)
    }

    /// Processes the reply to a probe.
    pub(crate) fn on_probe_reply(&mut self, env: &mut Env<'_>, reply: Reply) -> Option<Outcome> {
        let client = self.all.get_mut(&reply.number)?;
        let finding = client.finding_of_probe(&reply.bytes);
        let step = client.progress.on_probe_reply(finding, reply.bytes);
        self.take_step(env, reply.number, step)
    }
}
