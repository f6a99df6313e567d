//! Plans and starts the commands that need a shard but can't take the fast path of `dispatch.rs`.
//!
//! [`Clients::start_in_shards`] turns such a command into requests (`plan.rs`), and picks its path:
//!
//! | command | goes to |
//! |---|---|
//! | is invalid, is redirected, or asks no shard | nobody: the reply is immediate |
//! | may block, such as `BLPOP` | the blocked clients (`wakeups.rs`) |
//! | has keys in several shards, or writes to several | the coordinator (`cross_shard.rs`) |
//! | begins a batch of a pipeline that changes shards | the coordinator |
//! | lists or counts the keys of several shards | the coordinator, at a cut (`cut_reads.rs`) |
//! | `SCAN` over several shards | the coordinator |
//! | any other | the request queues |
//!
//! `Start::Wait` parks the client with its command. Nothing of the plan is kept, so the command is
//! planned again after the wait. `Start::Done` says that the command has its reply or a slot for
//! that reply, or that the client is gone.
//!
//! # Order
//! A client's commands take effect in their order (P8). Only a shard can order requests, and a read
//! bypasses the shard's log. So:
//!
//! - A command waits while its client has open requests in another shard. A pipeline that has had
//!   to wait goes on in [batches](super::batch), which the coordinator runs atomically.
//! - A write waits while a read of its client is open in the same shard, unless that read has not
//!   left yet and can go through the log too ([`Clients::prepare_to_submit`]).
//! - A read never waits here. The request queue tells the leader of the client's last open write.
//! - A command for the blocked clients or the coordinator waits there for all earlier replies,
//!   which keeps the rules above too.

use flotilla_kv::command::{Combine, Merge, Route, Spec, blocking_timeout};
use flotilla_node_base::event::{ConnId, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_coordinator::gather::Gather;
use flotilla_node_io::Io;
use flotilla_node_requests::plan::Plan;
use flotilla_node_requests::{
    Intent, ReplyTo, Request, RequestKind, RequestList, Requests, positions_of,
};
use flotilla_node_sharding::Sampled;
use flotilla_node_shards::Shards;

use crate::batch::{are_cross_shard, may_batch};
use crate::connection::{Caller, Start, Wait};
use crate::plan::plan_command;
use crate::{Backend, Clients};

impl Clients {
    /// Plans a command for the shards, and starts it.
    pub(super) fn start_in_shards(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        backend: &mut Backend<'_>,
        conn: ConnId,
        spec: &'static Spec,
        now: Now,
    ) -> Start {
        let Some(caller) = self.connections.get(conn) else { return Start::Done };
        let (requests, merge) = match plan_command(facts, io, backend.shards, &caller.client, spec)
        {
            Plan::Requests(requests, merge) => (requests, merge),
            Plan::Reply(reply) => {
                self.connections.reply(conn, &reply);
                return Start::Done;
            }
        };
        // On the cluster port of a node without slots, a read of all keys asks no shard.
        let Some(first) = requests.first() else {
            let mut reply = Vec::new();
            merge.unwrap_or(Merge::Combine(Combine::Concat)).replies(&[], &mut reply);
            self.connections.reply(conn, &reply);
            return Start::Done;
        };
        if let Some(why) = self.prepare_to_submit(
            facts,
            backend.shards,
            backend.requests,
            conn,
            spec.is_write(),
            &requests,
        ) {
            return Start::Wait(why);
        }
        // Keys that are often used together should share a shard (P32), unless their command can be
        // split. A command that waits below is sampled again, which only overstates its rate.
        if !spec.has_one_key()
            && spec.has_keys()
            && spec.combine.is_none()
            && self.stats.samples.take(facts, Sampled::Commands)
        {
            let used_by_scripts = &[];
            backend.sharding.sample(
                facts,
                &self.stats.samples,
                [first.args()].into_iter(),
                used_by_scripts,
            );
        }
        if blocking_timeout(first.args()).is_some() {
            return self.start_blocking(facts, io, backend, conn, spec, now);
        }
        // The other commands list or count all keys.
        if (spec.is_write() || spec.has_keys() || first.spans_shards) && are_cross_shard(&requests)
        {
            return self.start_cross_shard(facts, io, backend, conn, spec, (requests, merge));
        }
        // A write that may start again holds the client's next commands back, so they join it.
        let may_start_again = spec.may_write_partners() && facts.data_shards.len() > 1;
        let wants_batch =
            |it: &Caller| it.wants_batch() || (may_start_again && it.client.unread() > 0);
        if self.connections.get(conn).is_some_and(wants_batch)
            && may_batch(facts, &self.pubsub, spec, first.args())
        {
            return self.start_cross_shard(facts, io, backend, conn, spec, (requests, merge));
        }
        // One shard may have too few keys for a page, so the coordinator goes on to others.
        if spec.route == Route::Scan && facts.data_shards.len() > 1 {
            return self.start_scan(facts, io, backend, conn, requests, merge);
        }
        if are_cross_shard(&requests) {
            if let Some(merge) = merge.filter(|_| self.needs_cut(facts, conn)) {
                return self.start_at_cut(facts, backend, conn, requests, merge);
            }
            // If one shard refuses such a read after a move of keys, all shards repeat it (P14).
            // The repeated read must not see the client's later writes.
            self.connections.await_open_commands(conn);
        } else if may_start_again {
            self.connections.await_open_commands(conn);
        }
        self.send_requests(facts, backend.requests, conn, spec, requests, merge);
        Start::Done
    }

    /// Prepares a client's requests for their queues. Returns the reason why they must wait, or
    /// `None` if they may be submitted now, or if the client is gone.
    ///
    /// Requests wait behind their client's open requests in other shards, and if a queue is full.
    /// Writes also wait beyond their [limits](super::write_limits), and behind their client's open
    /// reads. Where possible, this function moves those reads into the log instead. That keeps
    /// their order, and so does no harm if the writes wait for another reason.
    pub(super) fn prepare_to_submit(
        &mut self,
        facts: &Facts,
        shards: &Shards,
        queues: &mut Requests,
        conn: ConnId,
        is_write: bool,
        requests: &[Request],
    ) -> Option<Wait> {
        let caller = self.connections.get_mut(conn)?;
        if requests.iter().any(|request| caller.is_open_outside(request.shard)) {
            caller.changes_shards = true;
            return Some(Wait::Replies);
        }
        if is_write && let Some(why) = self.wait_of_writes(shards, queues, conn, requests) {
            return Some(why);
        }
        let bytes = requests.iter().map(|request| request.args().bytes().len()).sum();
        let is_full = requests.iter().any(|request| queues.is_full(facts, request.shard))
            || !queues.admits(bytes);
        let caller = self.connections.get_mut(conn)?;
        let has_short_replies = caller.client.expects_short_replies();
        let mut is_behind_reads = false;
        if is_write {
            for shard in requests.iter().map(|request| request.shard) {
                if let Some(open) = caller.open.get_mut(&shard)
                    && open.blocks(RequestKind::Write)
                    && let Some(mut queue) = queues.queue(shard)
                {
                    // Every replica keeps the reply of a logged read, so only short reads may move.
                    let have_moved = has_short_replies && queue.move_reads_to_log(conn, open);
                    is_behind_reads |= !have_moved;
                }
            }
        }
        if is_full {
            return Some(Wait::Capacity);
        }
        is_behind_reads.then_some(Wait::Replies)
    }

    /// Queues the requests of a command that needs no coordination between shards, and reserves its
    /// reply slot. [`Self::prepare_to_submit`] must have let these requests pass.
    ///
    /// `merge` is the rule that makes one reply of several; without a rule there is one request.
    pub(super) fn send_requests(
        &mut self,
        facts: &Facts,
        queues: &mut Requests,
        conn: ConnId,
        spec: &Spec,
        requests: RequestList,
        merge: Option<Merge>,
    ) {
        let Some(caller) = self.connections.get_mut(conn) else { return };
        assert!(
            merge.is_some() || requests.len() == 1,
            "several replies need a rule to merge them"
        );
        let intent = if spec.is_write() {
            Intent::Write
        } else if spec.route == Route::Keyed
            && spec.has_keys()
            && caller.client.expects_short_replies()
        {
            Intent::ShortRead
        } else {
            Intent::Read
        };
        // A single request has the whole command. With parts, the client keeps a copy, to plan the
        // command again if keys move.
        let place = if merge.is_some() || caller.changes_metadata() || spec.may_write_partners() {
            caller.client.defer_with_command()
        } else {
            caller.client.defer()
        };
        let gather = if caller.changes_metadata() || (merge.is_none() && spec.may_write_partners())
        {
            // One request needs no merge. But only a gathered reply can wait until all nodes have a
            // change of metadata, or start its command again with partners.
            let is_write = true;
            Some(Gather::of_request(place, is_write))
        } else {
            merge.map(|it| {
                Gather::new(place, spec.is_write(), it, positions_of(&requests))
                    .allowing(facts.reply_max())
            })
        };
        if let Some(gather) = gather {
            return self.submit_gathered(facts, queues, conn, intent, requests, gather);
        }
        queues.submit_for_client(facts, &mut caller.open, requests, intent, |_| ReplyTo::Client {
            conn,
            place,
        });
    }

    /// Queues one client's requests. `gather` collects their replies, and has a part for each.
    pub(super) fn submit_gathered(
        &mut self,
        facts: &Facts,
        queues: &mut Requests,
        conn: ConnId,
        intent: Intent,
        requests: RequestList,
        gather: Gather,
    ) {
        let Some(caller) = self.connections.get_mut(conn) else { return };
        let gather = self.gathers.insert(gather);
        let reply_to = |part| ReplyTo::Part { conn, gather, part };
        queues.submit_for_client(facts, &mut caller.open, requests, intent, reply_to);
    }
}
