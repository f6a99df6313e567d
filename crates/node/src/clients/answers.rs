//! Delivers the shards' replies to clients, scatter/gather commands and transactions.

use flotilla_shard::ShardId;

use crate::clients::Clients;
use crate::clients::connection::Conversion;
use crate::clients::requests::queue::{FailedRequest, ReplyTo, RequestKind};
use crate::clients::requests::refusals::is_refusal;
use crate::context::Context;
use crate::event::ConnId;
use crate::shards::Shards;

impl Clients {
    /// Delivers the reply to a request. Returns whether the caller should pass the request's
    /// arguments to [`Timing::keep`](crate::clients::stats::timing::Timing::keep).
    #[inline(always)]
    pub(crate) fn deliver(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        shard: ShardId,
        to: ReplyTo,
        kind: RequestKind,
        reply: &[u8],
    ) -> bool {
        let needs_args = self.answer_client(Some(shard), to, kind, reply);
        if !matches!(to, ReplyTo::Client { .. }) {
            self.answer_part(cx, shards, to, reply);
        }
        needs_args
    }

    /// Fails requests of a shard, each with the error from `text`. Completes all of them before
    /// delivering the first error, because a client's next step depends on its other open requests.
    pub(crate) fn fail_all(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        shard: ShardId,
        all: Vec<FailedRequest>,
        text: impl Fn(&FailedRequest) -> String,
    ) {
        if all.is_empty() {
            return;
        }
        self.release_throttled();
        for failed in &all {
            if let Some(caller) = self.callers.get_mut(failed.reply_to.conn()) {
                caller.complete(shard, failed.kind);
            }
        }
        for failed in all {
            let text = text(&failed);
            if self.answer_client(None, failed.reply_to, failed.kind, text.as_bytes()) {
                self.timing.set_example(failed.reply_to.conn(), failed.args);
            }
            self.answer_part(cx, shards, failed.reply_to, text.as_bytes());
        }
    }

    /// Delivers a reply to the request's client, and completes the request in `shard` if given.
    /// Returns whether the slow log needs the request's arguments.
    #[inline(always)]
    fn answer_client(
        &mut self,
        shard: Option<ShardId>,
        to: ReplyTo,
        kind: RequestKind,
        reply: &[u8],
    ) -> bool {
        let conn = to.conn();
        let Some(caller) = self.callers.get_mut(conn) else { return false };
        if let Some(shard) = shard {
            caller.complete(shard, kind);
        }
        caller.has_written |= kind == RequestKind::Write && !is_refusal(reply);
        let mut needs_args = false;
        if let ReplyTo::Client { place, .. } = to {
            needs_args = self.timing.note(caller.fill(place, reply));
        }
        self.answered.insert(conn);
        if caller.may_resume() {
            self.ready.insert(conn);
        }
        needs_args
    }

    /// Delivers the final reply of a command that was executed in parts.
    pub(crate) fn answer_combined(&mut self, conn: ConnId, place: u64, reply: &[u8]) {
        self.channels.on_final_reply(conn, place, reply);
        let Some(caller) = self.callers.get_mut(conn) else { return };
        if caller.changes_documents && !reply.starts_with(b"-") {
            return self.documents.hold_reply(conn, place, reply);
        }
        caller.changes_documents = false;
        caller.client.resolve_session_change(place, reply);
        if self.timing.note(caller.fill(place, reply))
            && let Some(args) = caller.client.take_command(place)
        {
            self.timing.set_shortened_example(conn, args);
        }
    }

    /// Delivers a reply that a job has converted.
    pub(crate) fn finish_conversion(&mut self, conn: ConnId, conversion: Conversion) {
        let Some(caller) = self.callers.get_mut(conn) else { return };
        caller.client.finish_conversion(conversion);
        self.answered.insert(conn);
        if caller.may_resume() {
            self.ready.insert(conn);
        }
    }

    /// Passes a partial reply to its scatter/gather command or transaction, if any.
    #[inline(never)]
    fn answer_part(&mut self, cx: &mut Context, shards: &mut Shards, to: ReplyTo, reply: &[u8]) {
        if let ReplyTo::Transaction { number, shard, part } = to {
            return self.on_transaction_reply(cx, shards, (number, shard, part), reply);
        }
        if let ReplyTo::QuorumCheck { shard } = to {
            return cx.quorum_checks.on_reply(shard, reply);
        }
        if let ReplyTo::Part { conn, gather: id, part } = to
            && let Some(gather) = self.gathers.get_mut(&id)
            && {
                let opened = gather.unwrap_script_reply(reply);
                gather.answer(part, opened.as_deref().unwrap_or(reply))
            }
        {
            if gather.scripts.is_some() {
                let gather = self.gathers.remove(&id).expect("it was just found");
                return self.on_scripts_answered(cx, shards, conn, gather);
            }
            let mut whole = Vec::new();
            gather.combined(&mut whole);
            let place = gather.place;
            self.gathers.remove(&id);
            self.answer_combined(conn, place, &whole);
        }
    }
}
