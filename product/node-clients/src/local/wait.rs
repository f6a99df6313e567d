//! `WAIT` and `WAITAOF`: report how many disks hold a client's writes.
//!
//! A write is answered once a majority of its shard's voters have it on disk, and replies keep
//! their order. So by the time these commands reply, all earlier successful writes of the
//! connection are durable, and there is nothing to wait for. One copy counts as the server's own
//! and the others as replicas.

use flotilla_node_base::boot::Durability;
use flotilla_resp::encode;
use flotilla_shard::META;

use super::{View, integer};
use crate::connection::Client;

/// `WAIT numreplicas timeout`. The reply may be below `numreplicas`, as after a timeout in Redis.
pub(super) fn wait(client: &Client, view: &dyn View, out: &mut Vec<u8>) {
    let args = client.args();
    if args.get(1).and_then(integer).is_none() {
        return encode::error(out, b"ERR value is not an integer or out of range");
    }
    match check_timeout(args.get(2)) {
        Err(error) => encode::error(out, error),
        Ok(()) => encode::integer(out, guaranteed_replicas(view)),
    }
}

/// `WAITAOF numlocal numreplicas timeout`: the copies on the server's own disk, and on others.
pub(super) fn wait_for_disks(client: &Client, view: &dyn View, out: &mut Vec<u8>) {
    let args = client.args();
    if !matches!(args.get(1).and_then(integer), Some(0 | 1)) {
        return encode::error(out, b"ERR value is out of range, must be between 0 and 1");
    }
    if !matches!(args.get(2).and_then(integer), Some(0..)) {
        return encode::error(out, b"ERR value is out of range, must be positive");
    }
    if let Err(error) = check_timeout(args.get(3)) {
        return encode::error(out, error);
    }
    // Without syncs, no write is known to be on disk.
    let (own, others) = match view.durability() {
        Durability::No => (0, 0),
        Durability::Yes | Durability::Unknown => (1, guaranteed_replicas(view)),
    };
    encode::array_header(out, 2);
    encode::integer(out, own);
    encode::integer(out, others);
}

/// Validates the timeout, although the commands never wait.
fn check_timeout(word: Option<&[u8]>) -> Result<(), &'static str> {
    match word.and_then(integer) {
        None => Err("ERR timeout is not an integer or out of range"),
        Some(..0) => Err("ERR timeout is negative"),
        Some(0..) => Ok(()),
    }
}

/// The copies beyond the first that every acknowledged write certainly has, in the data shard with
/// the fewest voters.
fn guaranteed_replicas(view: &dyn View) -> i64 {
    let status = view.status();
    let shards = status.shards.iter().filter(|shard| shard.id != META.0);
    // A majority of 2n or 2n + 1 voters has more than n.
    shards.map(|shard| shard.voters.len() / 2).min().unwrap_or(0) as i64
}
