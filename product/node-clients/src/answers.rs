//! Passes a reply to the client that waits for it, or to the part, such as the scripts, that has
//! sent the request for that client.
//!
//! `node/replies.rs` calls this module for each reply of a shard, and for each error that replaces
//! one. Every command has reserved a reply slot, numbered by `place`, and the connection sends the
//! slots in order. A slot is filled in one of two ways:
//!
//! - A command that is one request gets its reply at once, in [`Clients::answer_client`].
//! - Any other reply goes to the part that has sent the request ([`Clients::route_reply`]). The
//!   command's final reply then passes [`Clients::answer_combined`].
//!
//! A client may have closed meanwhile. Its reply is then dropped.

use flotilla_kv::ArgsBuf;
use flotilla_kv::command::NEEDS_PARTNERS;
use flotilla_node_base::event::ConnId;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_requests::shard_reply::{is_refusal, starts_again};
use flotilla_node_requests::{ReplyTo, RequestKind, ShardReply};
use flotilla_node_sharding::EndedCall;
use flotilla_shard::ShardId;

use crate::drops_in_steps::leaves_indexes;
use crate::metadata::changes::awaits_confirmation;
use crate::scripts::is_script;
use crate::{Backend, Clients, search};

impl Clients {
    /// Records a reply for the request's client, if the request has one, and fills the slot of a
    /// command that is this one request. Returns whether the statistics need the request's
    /// arguments.
    ///
    /// With a `shard`, the request also stops counting as open there. A caller that passes `None`
    /// has seen to that itself, or has used no queue.
    #[inline(always)]
    pub fn answer_client(
        &mut self,
        shard: Option<ShardId>,
        to: ReplyTo,
        kind: RequestKind,
        reply: &[u8],
    ) -> bool {
        let conn = to.conn();
        let Some(mut caller) = self.connections.connection(conn) else { return false };
        if let Some(shard) = shard {
            caller.complete(shard, kind);
        }
        // After a write that may be applied, no error may invite the client to resend its pipeline.
        caller.note_reply(kind == RequestKind::Write && !is_refusal(reply));
        let mut needs_args = false;
        if let ReplyTo::Client { place, .. } = to {
            needs_args = self.stats.note_reply(caller.fill(place, reply), reply.len());
        }
        caller.on_reply();
        needs_args
    }

    /// Delivers the final reply of a command that was not one plain request.
    ///
    /// Three kinds of replies first lead to another step, which fills the slot later: that to a
    /// change of metadata, a refusal after a move of keys, and that to a flush of indexed keys.
    pub(crate) fn answer_combined(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        place: u64,
        reply: &[u8],
    ) {
        if !self.config_rollbacks.is_empty() {
            self.on_config_reply(facts, io, backend.shards, conn, reply);
        }
        // A committed transaction publishes its messages even if its client has gone.
        self.pubsub.on_final_reply(conn, place, reply);
        // The reply may say that the shards have opened a stream for a Redis replica that has gone.
        let Some(caller) = self.connections.get_mut(conn) else {
            return self.redis_replicas.end_transfer(facts, backend.requests, conn);
        };
        if caller.client.is_replica()
            && let Some(answer) = self.redis_replicas.on_opened(&mut caller.client, reply)
        {
            return caller.client.fill(place, &answer);
        }
        // A change of metadata is acknowledged only once every node has it, or has lost its
        // metadata lease (P19).
        if caller.changes_metadata() && awaits_confirmation(&caller.client, reply) {
            // The coordinator's commands pause their client.
            let is_cross_shard = caller.client.is_pipeline_paused();
            return self.metadata.delay_reply(conn, place, reply, is_cross_shard);
        }
        caller.end_metadata_change();
        let mut command = caller.client.take_command(place);
        // No shard has applied the command, so the node plans it again by the new map (P14), or
        // with its partners (P42).
        if starts_again(reply)
            && let Some(mut command) = command.take()
        {
            command.needs_partners = reply == NEEDS_PARTNERS;
            return self.connections.replan(conn, place, command);
        }
        if self.searches.has_indexes && leaves_indexes(facts, command.as_ref(), reply) {
            return self.drop_indexes(facts, backend.requests, conn, place);
        }
        // A `SELECT` or the like within a transaction counts only if the transaction has committed.
        caller.client.resolve_session_change(place, reply);
        let timed_command = caller.fill(place, reply);
        self.stats.unsampled_scripts += u64::from(timed_command.spec.is_some_and(is_script));
        if self.stats.note_reply(timed_command, reply.len())
            && let Some(command) = &command
        {
            self.stats.profile.on_reply(caller.client.sender(), command.commands());
            self.stats.timing.set_shortened_example(conn, command.shortened());
        }
        if let Some(command) = command {
            caller.client.note_watch_reply(&command, reply);
            // The keys that the call has used together may deserve one shard (P32).
            let commands = command.commands();
            let is_transaction = command.is_transaction();
            let call = EndedCall { conn, commands, is_transaction };
            backend.sharding.on_call_ended(facts, &self.stats.samples, call);
            io.pool.put_command(command.into_args());
        }
    }

    /// Gives the slow log and the profile the command whose reply has asked for that.
    #[inline]
    pub fn set_example(&mut self, conn: ConnId, args: ArgsBuf) {
        if self.stats.profile.awaits_command()
            && let Some(caller) = self.connections.get(conn)
        {
            self.stats.profile.on_reply(caller.client.sender(), std::iter::once(args.as_args()));
        }
        self.stats.timing.set_example(conn, args);
    }

    /// Passes a reply to the part of the client side that has sent the request.
    #[inline]
    pub fn route_reply(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        shard: ShardId,
        to: ReplyTo,
        reply: &[u8],
    ) {
        match to {
            ReplyTo::Part { conn, gather, part } => {
                if let Some(gather) = self.gathers.on_reply(gather, part, reply) {
                    let mut combined = io.pool.short();
                    gather.write_combined(&mut combined);
                    self.answer_combined(facts, io, backend, conn, gather.place, &combined);
                    io.pool.put_bytes(combined);
                }
            }
            ReplyTo::Blocked { number, request } => self.blocked.on_reply(number, request, reply),
            ReplyTo::Script { run, part, .. } => {
                self.on_script_reply(facts, io, backend, run, part, reply);
            }
            ReplyTo::Search { conn } => {
                self.drive_search(facts, io, backend, conn, search::Event::Reply(shard, reply));
            }
            ReplyTo::Flush { conn, place } => {
                self.on_indexes_dropped(facts, io, backend, conn, place, reply);
            }
            ReplyTo::Metadata { number, purpose } => {
                let reply = ShardReply::parse(shard, reply);
                self.metadata.on_reply(&mut self.connections, number, purpose, reply);
            }
            ReplyTo::Users { number } => {
                self.on_users_reply(facts, io, backend, number, ShardReply::parse(shard, reply));
            }
            ReplyTo::Feed { replica, request } => {
                let reply = ShardReply::parse(shard, reply);
                self.redis_replicas.on_reply(&mut self.connections, replica, request, reply);
            }
            // The node delivers these replies itself.
            ReplyTo::Client { .. }
            | ReplyTo::Coordinator { .. }
            | ReplyTo::Ticker
            | ReplyTo::QuorumCheck
            | ReplyTo::Map
            | ReplyTo::Planner { .. } => {}
        }
    }
}
