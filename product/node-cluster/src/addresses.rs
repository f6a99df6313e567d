//! Node addresses (P21). A node is identified by its disk; its address may change with each start.
//!
//! Raft does not decide addresses, since a quorum needs them first. Each hello announces the
//! sender's address. Nodes store and gossip these addresses. Of two gossiped addresses the later
//! boot's wins, and a node's own hello overrides gossip.
//!
//! Of two nodes the lower number dials the link. While a node misses a link, the node also
//! *introduces* itself every second at the seeds and at the last addresses of the missing nodes,
//! whichever node answers there. Both sides exchange hellos and their directories, and close the
//! connection. Nodes of `serve` always dial the seeds at which no member runs, so that a blank node
//! there joins. A seed that is blank or has left passes its callers' addresses on: after all
//! members have moved, the seed may be the only address that they have in common.
//!
//! Invariants: a new address never closes a working link; a disk that runs at one address is not
//! accepted as the node at a second address. Only a node that has a link with the first process, or
//! is that process, can tell. Without such a link, the second address counts as a move, unless the
//! second process has other seeds (`founding/seeds.rs`).
//!
//! A *seed* is an address from the command line. A *directory* is a node's cluster map with the
//! addresses that it knows.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_node_base::event::{ConnId, Notice, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_base::options::Serve;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{Announced, Control, Directory, Hello};
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::{ClusterId, MAX_NODES, NodeId};

use crate::Cluster;

/// The interval between introductions while a link is missing, microseconds.
const INTRODUCE_EVERY: u64 = 1_000_000;
/// An introduction is closed after this time at the earliest, microseconds. A blank node keeps it
/// open that long.
pub(super) const INTRODUCTION_MICROS: u64 = 5_000_000;
/// The time that a copy of a running node's disk stays passive after a peer last reported the
/// duplicate, microseconds: longer than the time between two introductions.
const DUPLICATE_WAIT_MICROS: u64 = 3 * INTRODUCE_EVERY;

/// The introductions of this node.
#[derive(Debug, Default)]
pub(crate) struct Introductions {
    /// The members that have dialled this blank seed: the other seeds may all have left.
    callers: BTreeMap<(ClusterId, NodeId), Announced>,
    /// The open introductions by address: the connection, and the time to close it.
    open: BTreeMap<String, (ConnId, Time)>,
    /// The time of the next check for missing links.
    pub(crate) due: Time,
}

impl Introductions {
    /// Creates the state of a node whose first introductions are at `due`.
    pub(crate) fn new(due: Time) -> Self {
        Self { due, ..Self::default() }
    }

    /// Records a member that has dialled this blank seed. Returns the callers of its cluster.
    fn note_caller(&mut self, cluster: ClusterId, hello: &Hello) -> BTreeMap<NodeId, Announced> {
        // Callers repeat themselves every second, so clearing bounds the map and loses nothing for
        // long.
        if self.callers.len() > MAX_NODES {
            self.callers.clear();
        }
        let caller = Announced { address: hello.address.clone(), incarnation: hello.incarnation };
        self.callers.insert((cluster, hello.from), caller);
        let callers = self.callers.iter().filter(|((of, _), _)| *of == cluster);
        callers.map(|((_, node), caller)| (*node, caller.clone())).collect()
    }
}

impl Cluster {
    /// Returns the time of the next introductions.
    pub fn next_introduction_at(&self, facts: &Facts) -> Time {
        if facts.run_state.booted { self.introductions.due } else { Time::NEVER }
    }

    /// Dials the addresses at which a missing node may be. Returns the connections to be closed.
    pub fn introduce(&mut self, facts: &Facts, io: &mut Io, now: Time) -> Vec<ConnId> {
        if now < self.next_introduction_at(facts) {
            return Vec::new();
        }
        self.introductions.due = now + INTRODUCE_EVERY;
        // Forgets the introductions that have ended or timed out; the caller closes the latter.
        let open = &mut self.introductions.open;
        let ended =
            open.extract_if(.., |_, (conn, until)| *until <= now || io.links.get(*conn).is_none());
        let late = ended.map(|(_, (conn, _))| conn).filter(|it| io.links.get(*it).is_some());
        let late = late.collect();
        // Long election timeouts mean slow links, and an introduction takes several round trips.
        let until = now + INTRODUCTION_MICROS.max(2 * facts.peer_wait_micros());
        for address in self.unlinked_addresses(facts, io) {
            let open = self.introductions.open.entry(address.clone());
            open.or_insert_with(|| (io.introduce_at(facts, address), until));
        }
        late
    }

    /// Returns the addresses at which this node has no link and wants one.
    fn unlinked_addresses(&self, facts: &Facts, io: &Io) -> BTreeSet<String> {
        let missing = || io.peers.map.values().filter(|peer| peer.link.is_none());
        let mut addresses: BTreeSet<String> =
            self.founding.seeds().addresses.iter().cloned().collect();
        if facts.record.is_none() {
            // The founding dials the nodes of its list.
            addresses.retain(|address| facts.layout.node_at(address).is_none());
            addresses.extend(self.introductions.callers.values().map(|it| it.address.clone()));
        } else if missing().next().is_none() && facts.options.serve.is_none() {
            // A node with a list admits no new nodes through its seeds, and has all its links.
            addresses.clear();
        } else {
            for peer in io.peers.map.values().filter(|peer| peer.link.is_some()) {
                addresses.remove(&peer.address);
            }
            addresses.extend(missing().map(|peer| peer.address.clone()));
        }
        addresses.remove(&facts.address);
        addresses
    }

    /// Whether this node has dialled this connection at one of its seeds.
    pub(super) fn leads_to_seed(&self, conn: ConnId) -> bool {
        let mut seeds = self.founding.seeds().addresses.iter();
        seeds.any(|seed| self.introductions.open.get(seed).is_some_and(|(open, _)| *open == conn))
    }

    /// Refuses a hello from a clone of this cluster, or from the original of this clone.
    pub(super) fn refuse_clone(
        &mut self,
        io: &mut Io,
        conn: ConnId,
        hello: &Hello,
        now: Time,
    ) -> Result<(), String> {
        if hello.cluster.is_none() || hello.cluster != self.founding.cluster() {
            return Ok(());
        }
        let epoch = self.founding.seeds().epoch;
        self.founding.check_seeds(hello, self.leads_to_seed(conn))?;
        let seeds = self.founding.seeds();
        if seeds.epoch == epoch {
            return Ok(());
        }
        // The nodes that have refused the former epoch accept this node now.
        self.introductions.due = now;
        for peer in io.peers.map.values() {
            if let (Some(link), Some(hello)) = (peer.link, &peer.hello)
                && !seeds.admits(&hello.seeds)
            {
                self.changes.refused_links.push((link, "the peer has other seeds"));
            }
        }
        Ok(())
    }

    /// Handles the hello of an introduction. An error closes the connection.
    pub(crate) fn on_introduction(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        conn: ConnId,
        hello: &Hello,
        now: Now,
    ) -> Result<(), String> {
        // A blank node has no map. As a seed it can still tell members where the others are.
        if facts.record.is_none() {
            let is_seed = |serve: &Serve| serve.seeds.contains(&facts.address);
            if let Some(cluster) = hello.cluster
                && facts.options.serve.as_ref().is_some_and(is_seed)
                && self.founding.seeds().admits(&hello.seeds)
            {
                let addresses = self.introductions.note_caller(cluster, hello);
                io.send_control(conn, &Control::Directory(Directory { map: None, addresses }), now);
            }
            return Ok(());
        }
        // A blank caller needs the founding record, to take a member's place or to join.
        if hello.cluster.is_none() {
            self.send_founding(facts, io, conn, now);
            return Ok(());
        }
        self.note_address(io, hello, now.time);
        io.send_control(conn, &Control::Directory(self.directory(facts)), now);
        // The check of this disk depends on the map, which says whether a replica is its shard's
        // only one. The sender's directory brings its newer map, and the next hello is checked.
        if hello.map_version > facts.map_version() {
            return Ok(());
        }
        self.check_own_disk(facts, io, shards, hello, now)
    }

    /// Returns the map and the addresses, for a node without a link.
    pub(crate) fn directory(&self, facts: &Facts) -> Directory {
        Directory { map: facts.cluster_map.clone(), addresses: self.founding.addresses().clone() }
    }

    /// Stores the address that a node of this cluster announces in its own hello.
    pub(crate) fn note_address(&mut self, io: &mut Io, hello: &Hello, now: Time) {
        // A replaced disk that still runs must not redirect the node's links to itself.
        let is_newest = self.founding.disk_of(hello.from).is_some_and(|it| it.0 <= hello.disk);
        let has_moved = io.peers.map.get(&hello.from).is_some_and(|it| it.address != hello.address);
        if is_newest && has_moved && hello.cluster == self.founding.cluster() {
            let address = hello.address.clone();
            let incarnation = hello.incarnation;
            self.store_address(io, hello.from, Announced { address, incarnation }, now);
        }
    }

    /// Merges the map and the addresses that another node of this cluster knows.
    pub fn on_directory(
        &mut self,
        facts: &mut Facts,
        io: &mut Io,
        directory: Directory,
        now: Time,
    ) {
        if let Some(map) = directory.map {
            self.learn_map(facts, io, map);
        }
        for (node, announced) in directory.addresses {
            let known = self.founding.addresses().get(&node);
            let is_later = known.is_none_or(|known| known.incarnation < announced.incarnation);
            // This node knows its own address, and a linked peer has said its address itself.
            if is_later && node != facts.me && !io.peers.is_linked(node) {
                self.store_address(io, node, announced, now);
            }
        }
    }

    /// Stores a node's address, dials there from now on, and passes the addresses to all peers.
    fn store_address(&mut self, io: &mut Io, node: NodeId, announced: Announced, now: Time) {
        if let Some(peer) = io.peers.map.get_mut(&node)
            && peer.address != announced.address
        {
            peer.move_to(announced.address.clone(), now);
            io.notice(Notice::Info(format!(
                "node {node} has the new address {}",
                announced.address
            )));
        }
        self.founding.store_address(node, announced);
        io.linked_nodes().into_iter().for_each(|node| self.send_addresses(io, node));
    }

    /// Sends the announced addresses to a peer, if there are any.
    pub fn send_addresses(&self, io: &mut Io, node: NodeId) {
        let addresses = self.founding.addresses();
        if !addresses.is_empty() {
            let directory = Directory { map: None, addresses: addresses.clone() };
            io.queue_control(node, &Control::Directory(directory));
        }
    }

    /// Returns the address at which another process runs with the disk that this hello names. Two
    /// processes with copies of one disk would vote twice under the same replica ids.
    pub(crate) fn duplicate_of(&self, facts: &Facts, io: &Io, hello: &Hello) -> Option<String> {
        if hello.storage_id == self.founding.own_disk().1 {
            // The copy is of this node's own disk. This process has the first right only if it
            // already takes part in the cluster. With the same nonce, the node has dialled itself.
            let is_first = self.has_started() && !io.is_isolated();
            return (is_first && hello.nonce != facts.origin.nonce).then(|| facts.address.clone());
        }
        let peer = io.peers.map.get(&hello.from).filter(|peer| peer.link.is_some())?;
        let running = peer.hello.as_ref().filter(|it| it.storage_id == hello.storage_id)?;
        (running.address != hello.address).then(|| running.address.clone())
    }

    /// Keeps this node passive, since an earlier process runs with the same disk. Returns the
    /// reason.
    pub(crate) fn wait_for_duplicate(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        address: &str,
        now: Now,
    ) -> String {
        let reason = format!(
            "this directory is a copy of node {}'s, which runs at {address}: this node waits; \
             empty the directory to join as a new node",
            facts.me
        );
        if !self.has_started() {
            self.votes_allowed_at = Some(now.time + DUPLICATE_WAIT_MICROS);
            self.wait_reason = Some(reason.clone());
        } else if io.is_isolated() {
            // Running replicas stop by a restart. A process that has links stays, since peers
            // accept it.
            io.notice(Notice::Restart(reason.clone()));
        }
        reason
    }
}
