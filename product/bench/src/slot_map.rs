//! The slot map that a Redis Cluster client follows: the server that owns each slot.
//!
//! With `--cluster`, each connection asks its server only for that server's keys (`requests.rs`).
//! The map is fetched once, and the benchmark follows no `MOVED`, so no keys may move meanwhile.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, bail};
use flotilla_cli::client::Client;
use flotilla_resp::Value;
use flotilla_shard::{SLOTS, slot_of};

use super::commands::key;
use super::wire::resolve;

/// Maps keys to servers.
#[derive(Debug)]
pub(crate) struct SlotMap {
    /// The server index of each slot. Unassigned slots map to the first server.
    owners: Vec<usize>,
}

impl SlotMap {
    /// Fetches the slot map from the node at `asked`. Returns the servers that own slots, and the
    /// map, whose indexes refer to that list.
    pub(crate) fn ask(
        client: &mut Client,
        asked: IpAddr,
    ) -> anyhow::Result<(Vec<SocketAddr>, Self)> {
        let reply = client.command(&[b"CLUSTER", b"SLOTS"])?;
        if let Some(error) = reply.as_error() {
            bail!("--cluster needs CLUSTER SLOTS, which failed: {error}");
        }
        Self::of_reply(&reply, asked).context("invalid reply to CLUSTER SLOTS")?
    }

    /// Returns `None` if `reply` is not a valid reply to `CLUSTER SLOTS`, and an error if an
    /// address can't be resolved.
    fn of_reply(reply: &Value, asked: IpAddr) -> Option<anyhow::Result<(Vec<SocketAddr>, Self)>> {
        let Value::Array(ranges) = reply else { return None };
        let mut servers = Vec::new();
        let mut owners = vec![0; usize::from(SLOTS)];
        for range in ranges {
            let Value::Array(range) = range else { return None };
            let [Value::Integer(first), Value::Integer(last), Value::Array(owner), ..] = &range[..]
            else {
                return None;
            };
            let [ip, Value::Integer(port), ..] = &owner[..] else { return None };
            let address = match ip.as_bytes().unwrap_or_default() {
                // An empty address means the address at which the node was contacted.
                [] => format!("{asked}:{port}"),
                ip => format!("{}:{port}", String::from_utf8_lossy(ip)),
            };
            let server = match resolve(&address) {
                Ok(server) => server,
                Err(error) => return Some(Err(error)),
            };
            let number = servers.iter().position(|known| *known == server).unwrap_or_else(|| {
                servers.push(server);
                servers.len() - 1
            });
            let slots = usize::try_from(*first).ok()?..=usize::try_from(*last).ok()?;
            owners.get_mut(slots)?.fill(number);
        }
        Some(Ok((servers, Self { owners })))
    }

    /// Whether `server` owns the key with this number.
    pub(crate) fn has(&self, server: usize, number: u64) -> bool {
        self.owners[usize::from(slot_of(&key(number)).0)] == server
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const ASKED: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));

    fn range(first: i64, last: i64, port: i64) -> Value {
        range_of(Value::Bulk(b"127.0.0.1".to_vec()), first, last, port)
    }

    fn range_of(ip: Value, first: i64, last: i64, port: i64) -> Value {
        let node = vec![ip, Value::Integer(port)];
        Value::Array(vec![Value::Integer(first), Value::Integer(last), Value::Array(node)])
    }

    /// Two servers, of which the second owns the upper half of the slots.
    pub(crate) fn halves() -> SlotMap {
        let ranges = vec![range(0, 8_191, 1), range(8_192, 12_000, 2), range(12_001, 16_383, 2)];
        let answer = SlotMap::of_reply(&Value::Array(ranges), ASKED).expect("an answer");
        let (servers, slot_map) = answer.expect("with addresses");
        assert_eq!(servers.iter().map(SocketAddr::port).collect::<Vec<_>>(), [1, 2]);
        slot_map
    }

    #[test]
    fn a_key_is_where_its_slot_is() {
        let slot_map = halves();
        for number in 0..100 {
            let upper = slot_of(&key(number)).0 >= 8_192;
            assert_eq!([slot_map.has(0, number), slot_map.has(1, number)], [!upper, upper]);
        }
    }

    #[test]
    fn a_node_without_an_address_is_the_one_that_was_asked() {
        for ip in [Value::Null, Value::Bulk(vec![])] {
            let ranges = vec![range_of(ip, 0, 16_383, 7_001)];
            let answer = SlotMap::of_reply(&Value::Array(ranges), ASKED).expect("an answer");
            let (servers, _) = answer.expect("with addresses");
            assert_eq!(servers, [SocketAddr::new(ASKED, 7_001)]);
        }
    }

    #[test]
    fn what_is_no_map_is_refused() {
        let beyond = Value::Array(vec![range(16_000, 16_384, 1)]);
        let backwards = Value::Array(vec![range(-1, 5, 1)]);
        for reply in [Value::Null, Value::Array(vec![Value::Null]), beyond, backwards] {
            assert!(SlotMap::of_reply(&reply, ASKED).is_none(), "{reply:?}");
        }
    }
}
