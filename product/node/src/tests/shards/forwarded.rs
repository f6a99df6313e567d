//! Tests of `shards::forwarded` in a whole node.

use flotilla_kv::{ArgsBuf, ChunkHead, ChunkWriter};
use flotilla_node_base::event::ConnId;
use flotilla_node_io::transport::codec::{
    FORMAT, Hello, Levels, OLDEST_FORMAT, Purpose, Request, RequestEncoder,
};
use flotilla_node_io::transport::peers::Peer;
use flotilla_shard::{NodeId, StorageId, slot_of};

use crate::node::Node;
use crate::testing::{Host, PEER};

/// A peer whose cluster map is newer than this node's, or that is wrong.
fn peer() -> Peer {
    let hello = Hello {
        format: FORMAT,
        oldest_format: OLDEST_FORMAT,
        levels: Levels { known: 6, least: 5 },
        map_version: 1,
        purpose: Purpose::Main,
        layout_digest: [0; 32],
        from: PEER,
        to: NodeId(1),
        storage_id: StorageId([2; 16]),
        incarnation: 1,
        nonce: 1,
        lane: 0,
        cluster: None,
        cluster_port: 0,
        http_port: 0,
        disk: 0,
        known: None,
        address: "127.0.0.1:7002".to_owned(),
        duplicate: String::new(),
        seeds: flotilla_node_io::transport::codec::Seeds::default(),
    };
    let mut peer = Peer::new("127.0.0.1:7002".to_owned(), true);
    peer.on_up(ConnId(77), hello);
    peer
}

/// Forwards a write from the peer in a new epoch. Returns the shard's last log index.
fn forward(host: &mut Host, epoch: u64, words: &[&[u8]]) -> u64 {
    let key = slot_of(words[1]);
    let shard = host.node.facts.map.as_ref().and_then(|map| map.owner(key)).expect("an owner");
    let origin =
        host.node.io.peers.map.get(&PEER).and_then(Peer::origin).expect("the peer is linked");
    let (acked, floor, unsettled) = (epoch - 1, epoch, Some(Vec::new()));
    let mut chunk = ChunkWriter::begin(&ChunkHead { origin, epoch, acked, floor, unsettled });
    chunk.push(epoch, key.0, 0, false, ArgsBuf::from_slices(words).as_args());
    let mut body = Vec::new();
    RequestEncoder::new(&mut body).push(Request::Writes { shard, chunk: &chunk.finish() });
    let Node { facts, io, shards, .. } = &mut host.node;
    shards.on_requests(facts, io, PEER, &body, host.now.time).expect("the packet is valid");
    host.wait(10_000);
    host.node.shards.replicas.get(shard).map_or(0, |replica| replica.raft.last_index().0)
}

#[test]
fn what_others_forward_of_a_later_level_is_not_proposed() {
    const LATER: &[&[u8]] = &[b"XSETSTATE", b"k", b"MESSAGES", b"1", b"0"];
    let mut host = Host::knowing(5).restart_knowing(6);
    host.may_warn = true;
    host.node.io.peers.map.insert(PEER, peer());
    let first = forward(&mut host, 1, &[b"SET", b"k", b"v"]);
    assert_eq!(forward(&mut host, 2, LATER), first);
    assert_eq!(forward(&mut host, 3, &[b"SET", b"k", b"v"]), first + 1);
    host.node.facts.level = 6;
    assert_eq!(forward(&mut host, 4, LATER), first + 2);
}
