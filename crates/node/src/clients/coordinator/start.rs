//! Starts cross-shard commands and batches the pipelined commands behind them.
//!
//! Writes pipelined behind a cross-shard write join its transaction, and reads join a read, so a
//! pipeline of a hundred takes as long as one command. The batch runs atomically, which clients
//! cannot distinguish from serial execution.

use flotilla_kv::command::{Merge, Reach, Spec};

use super::Commands;
use crate::clients::Clients;
use crate::clients::connection::Next;
use crate::clients::connection::WaitingClient;
use crate::clients::coordinator::gather::{Gather, Member};
use crate::clients::plan::{Plan, Planner, Request, RequestList, positions_of};
use crate::context::Context;
use crate::event::ConnId;
use crate::shards::Shards;

/// The most commands in a write batch. `BYTES_MAX` limits a batch beyond its first command.
const COMMANDS_MAX: usize = 128;
/// The most commands in a read batch, whose replies may be long.
const READS_MAX: usize = 16;
const BYTES_MAX: usize = 64 << 10;

/// A batch of pipelined commands.
struct Batch {
    requests: RequestList,
    /// One member for each command.
    members: Vec<Member>,
    places: Vec<u64>,
    is_write: bool,
    /// The total length of the requests, bytes.
    bytes: usize,
}

fn bytes_of(requests: &[Request]) -> usize {
    requests.iter().map(|request| request.args().bytes().len()).sum()
}

impl Batch {
    fn has_room(&self) -> bool {
        let commands_max = if self.is_write { COMMANDS_MAX } else { READS_MAX };
        self.members.len() < commands_max && self.bytes < BYTES_MAX
    }
}

impl Clients {
    /// Starts an atomic cross-shard command, batched with the commands behind it. Returns the
    /// command that the client must wait with, if any: this one or a later one.
    pub(crate) fn start_cross_shard(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        conn: ConnId,
        spec: &'static Spec,
        requests: RequestList,
        combine: Option<Merge>,
    ) -> Option<&'static Spec> {
        let caller = self.connections.get_mut(conn)?;
        if caller.client.pending() > 0 {
            return Some(spec);
        }
        let members = vec![Member::Parts(requests.len(), combine)];
        let places = vec![caller.client.defer_with_command()];
        let is_write = spec.is_write() || spec.is_of_node();
        let spans_shards = requests.iter().any(|request| request.spans_shards);
        let mut batch = Batch { bytes: bytes_of(&requests), requests, members, places, is_write };
        let mut left = None;
        while !spans_shards && batch.has_room() && left.is_none() {
            let level = cx.level_for_clients();
            let mut caller = self.connections.connection(conn)?;
            let next = caller.decode(&cx.options, level, &mut self.stats, cx.last_now);
            let Next::Command(next) = next else { break };
            left = (!self.try_join(cx, shards, conn, next, &mut batch)).then_some(next);
        }
        let Batch { requests, members, places, is_write, .. } = batch;
        let caller = self.connections.get_mut(conn)?;
        let gather = Gather::of_batch(places[0], is_write, members, positions_of(&requests));
        let client = WaitingClient::pause(&mut caller.client, conn, places, is_write);
        if is_write || spans_shards {
            self.begin_cross_shard(cx, Commands::new(cx, client, requests, gather));
        } else {
            let commands = Commands::new(cx, client, requests, gather);
            self.coordinate(cx, |coordinator, io| coordinator.begin_read(io, commands));
        }
        left
    }

    /// Adds the client's next command to the batch if it fits. Returns whether it did.
    fn try_join(
        &mut self,
        cx: &mut Context,
        shards: &mut Shards,
        conn: ConnId,
        spec: &'static Spec,
        batch: &mut Batch,
    ) -> bool {
        // Do not mix reads with writes: every replica would have to store the reads' replies.
        let is_alike = spec.is_write() == batch.is_write;
        if !is_alike || !matches!(spec.reach, Reach::Read | Reach::Write) || spec.is_of_meta() {
            return false;
        }
        // In a transaction the command would not block.
        if spec.has_flag("blocking") {
            return false;
        }
        let mut pool = std::mem::take(&mut cx.pool);
        let client = self.connections.get(conn).map(|caller| &caller.client);
        let plan = client
            .map(|client| Planner::of(cx, shards).plan(client, spec, client.args(), &mut pool));
        cx.pool = pool;
        let Some(Plan::Requests(requests, combine)) = plan else { return false };
        let concerned = requests.iter().map(|request| request.shard);
        if requests.iter().any(|request| request.spans_shards)
            || shards.growth.refusal(spec, concerned).is_some()
            || self.must_wait(cx, conn, spec.is_write(), &requests)
        {
            return false;
        }
        let Some(caller) = self.connections.get_mut(conn) else { return false };
        batch.places.push(caller.client.defer_with_command());
        batch.members.push(Member::Parts(requests.len(), combine));
        batch.bytes += bytes_of(&requests);
        batch.requests.extend(requests);
        true
    }
}

/// Whether the requests span several shards and the feature level can run them atomically.
pub(crate) fn are_cross_shard(cx: &Context, requests: &[Request]) -> bool {
    let is_other = |request: &Request| request.spans_shards || request.shard != requests[0].shard;
    cx.level > 0 && requests.iter().any(is_other)
}
