//! The clients' side of the [budget](crate::budget).

use flotilla_kv::changes;
use flotilla_raft::Time;
use flotilla_shard::META;

use crate::budget::{Buffer, Buffers};
use crate::clients::Clients;
use crate::clients::connection::Closing;
use crate::context::Context;
use crate::shards::Shards;
use crate::shards::replica::Replica;

impl Clients {
    pub(crate) fn count_buffers(&mut self, used: &mut Buffers, now: Time) {
        let (requests, replies) = self.connections.buffered_bytes(now);
        used[Buffer::Requests] += (requests + self.requests.bytes()) as u64;
        used[Buffer::Replies] += (replies + self.pubsub.inbox_bytes()) as u64;
        used[Buffer::Tracking] = self.tracking.bytes() as u64;
        used[Buffer::Scripts] = self.scripts.cached_bytes() as u64;
    }

    pub(crate) fn spend_budget(&mut self, cx: &mut Context, shards: &mut Shards) {
        let (budget, queues) = (cx.budget, cx.data_shards.len().clamp(1, 8));
        let for_readers = budget.readers_share() as usize;
        cx.options.max_pending_bytes =
            cx.pending_bytes_at_start.min(budget.in_flight() as usize / queues);
        cx.options.affordable_request_bytes = budget.request_max();
        cx.options.affordable_padding_bytes = budget.padding_max();
        self.scripts.shrink_cache(budget.quarter() as usize);
        self.tracking.set_bytes_max(for_readers);
        self.connections.limit_long_requests(for_readers);
        if budget.is_exceeded() {
            self.connections.release_long_buffers();
        }
        if budget.used[Buffer::Feeds] > budget.readers_share() / 2 {
            self.forget_departed_readers(cx, shards);
        }
        if let Some(conn) = self.connections.take_largest_transaction(for_readers) {
            let why = "the commands that clients have queued behind MULTI exceed the free memory";
            self.close(cx, shards, conn, Closing::Abort(why));
        }
    }

    /// Frees the backlogs of Redis replicas that have left. One that returns gets a new copy.
    fn forget_departed_readers(&mut self, cx: &Context, shards: &Shards) {
        let Some(meta) = shards.replicas.get(META).and_then(Replica::machine) else { return };
        for reader in meta.readers().iter().flat_map(|it| it.departed(meta.clock_ms())) {
            let loss = changes::lose([&reader.mark; 2].map(String::as_str), reader.position.tick);
            self.requests.tell(cx, META, loss);
        }
    }

    /// Gives the requests to busy leaders more time.
    pub(crate) fn extend_request_timeouts(&mut self, cx: &Context, now: Time) {
        self.requests.extend_request_timeouts(cx, now);
    }

    /// Sends postponed reads again, as far as their replies have room.
    #[inline]
    pub(crate) fn resume_reads(&mut self, cx: &mut Context, shards: &mut Shards) {
        if self.requests.has_postponed() {
            let (room, clients) = (
                [0, usize::MAX].map(|bytes| self.connections.reply_room(cx, bytes)),
                &self.connections,
            );
            for (shard, failures) in
                self.requests.resume_reads(cx, room, |to| clients.takes_long_reply(cx, to))
            {
                self.fail_all(cx, shards, shard, failures);
            }
        }
    }
}
