//! The clients' side of the [budget](flotilla_node_base::budget).
//!
//! `node/memory.rs` calls this module after each measurement of the memory, several
//! times a second: first to count the clients' buffers, and then to apply the new shares. Most
//! shares become limits that the parts enforce later. Only cached scripts, spare buffers, departed
//! Redis replicas and the largest open `MULTI` are given up here.

use flotilla_kv::changes;
use flotilla_node_base::budget::{Buffer, Buffers};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_requests::Requests;
use flotilla_node_shards::Shards;
use flotilla_node_shards::replica::Replica;
use flotilla_raft::Time;
use flotilla_shard::META;

use crate::Clients;
use crate::connection::Closing;

impl Clients {
    /// Adds the clients' buffers to a measurement.
    pub fn count_buffers(&mut self, used: &mut Buffers, now: Time) {
        let (requests, replies) = self.connections.buffered_bytes(now);
        used[Buffer::Requests] += requests as u64;
        used[Buffer::Replies] += (replies + self.pubsub.bytes()) as u64;
        used[Buffer::Tracking] = self.tracking.bytes() as u64;
        used[Buffer::Scripts] = self.scripts.cached_bytes() as u64;
    }

    /// Applies the shares of a new budget, and frees the buffers that exceed them.
    pub fn spend_budget(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        queues: &mut Requests,
    ) {
        let budget = facts.budget;
        let readers_share = budget.readers_share() as usize;
        self.write_limits.measure(io);
        self.scripts.shrink_cache(budget.scripts_share() as usize);
        self.tracking.set_bytes_max(readers_share);
        self.connections.limit_long_requests(readers_share);
        if budget.is_exceeded() {
            self.connections.release_long_buffers();
        }
        // Departed readers go early, before the shards must drop changes that others still need.
        if budget.used[Buffer::Feeds] > budget.readers_share() / 2 {
            forget_departed_readers(facts, shards, queues);
        }
        if let Some(conn) = self.connections.take_largest_transaction(readers_share) {
            let why = "the commands that clients have queued behind MULTI exceed the free memory";
            self.close(facts, io, shards, queues, conn, Closing::Abort(why));
        }
    }
}

/// Frees the changes that the shards keep for Redis replicas that have left. One that returns gets
/// a new copy.
fn forget_departed_readers(facts: &Facts, shards: &Shards, queues: &mut Requests) {
    let Some(meta) = shards.replicas.get(META).and_then(Replica::machine) else { return };
    for reader in meta.readers().iter().flat_map(|it| it.departed(meta.clock_ms())) {
        let loss = changes::lose(&reader.mark, &reader.mark, reader.position.tick);
        // If this write fails, the next measurement repeats it.
        queues.tell(facts, META, loss);
    }
}
