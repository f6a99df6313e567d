//! Plans `WATCH`: a write that registers the client's keys in their shards.
//!
//! The shards record the watch in their replicated state, and the first entry that changes a
//! watched key breaks the watch. The client's transaction then begins with a check of the watch, in
//! the same entry as its commands. `connection/watch.rs` has the node's own record, and
//! `multi.rs` sends the requests.

use flotilla_node_base::event::PortKind;
use flotilla_node_base::facts::Facts;
use flotilla_node_base::small_map::SmallMap;
use flotilla_node_io::Io;
use flotilla_node_requests::errors::{NOT_FOUNDED, NOT_SERVED};
use flotilla_node_requests::{Request, RequestList, commands};
use flotilla_node_shards::Shards;
use flotilla_resp::encode;
use flotilla_shard::{ShardId, slot_of};

use crate::connection::Client;
use crate::plan::CommandPlanner;

const TOO_MANY: &[u8] =
    b"-ERR the keys are not watched, since this connection would watch more than \
    64 MiB of keys: send UNWATCH, or watch fewer keys\r\n";

/// Plans one request for each shard with a key that is not watched yet. An `Err` is the client's
/// reply: an error, or `OK` if all keys are watched already.
#[expect(clippy::indexing_slicing, reason = "a shard is listed together with its first key")]
pub(crate) fn plan_watch(
    facts: &Facts,
    io: &Io,
    shards: &Shards,
    client: &Client,
) -> Result<RequestList, Vec<u8>> {
    let args = client.args();
    let Some(map) = &facts.map else { return Err(NOT_FOUNDED.to_vec()) };
    if !client.watch.has_room_for(args) {
        return Err(TOO_MANY.to_vec());
    }
    let mut by_shard: SmallMap<ShardId, Vec<&[u8]>> = SmallMap::default();
    for key in args.iter().skip(1) {
        let slot = slot_of(key);
        let shard = map.owner_in(slot, key).ok_or_else(|| NOT_SERVED.to_vec())?;
        if client.port_kind() == PortKind::Cluster
            && let Some(moved) = CommandPlanner::of(facts, io, shards).moved(client, slot)
        {
            return Err(moved);
        }
        // A key may have changed and then moved. Registered again, that key would look unchanged in
        // its new shard.
        if !client.watch.contains(args.database(), key) {
            by_shard.get_or_default(shard).push(key);
        }
    }
    if by_shard.is_empty() {
        return Err(encode::OK.to_vec());
    }
    let request = |(shard, keys): (ShardId, Vec<&[u8]>)| {
        let watch = facts.transaction_id(client.watch.number());
        let args = commands::watch(watch, &keys).with_context_of(args);
        let mut request = Request::whole(shard, slot_of(keys[0]).0, args);
        request.positions = (0..keys.len() as u32).collect();
        request
    };
    Ok(by_shard.into_iter().map(request).collect())
}
