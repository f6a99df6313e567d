//! Links with other nodes, and new connections that may become links.
//!
//! A link lasts from the dial or the preface until it closes. Clients use the same port, so an
//! accepted connection waits as a [`NewConnection`] until its first bytes tell. A link's other end
//! is unknown until its hello. One node can have several links: its main link, which `peers.rs`
//! names, links for snapshots, and short *introductions*, which exchange addresses.
//!
//! This module only stores the links. `node/link_events.rs` and `node-cluster/hello.rs` decide
//! which packets a link may carry.

use std::collections::BTreeMap;

use flotilla_node_base::event::{ConnId, Connected};
use flotilla_node_base::id_map::IdMap;
use flotilla_raft::Time;
use flotilla_shard::NodeId;

use crate::transport::authentication::Nonces;
use crate::transport::codec::{Directory, FrameNumber, FrameReader, Hello, Purpose};

/// A connection accepted on the plain port, whose first bytes will show whether it is a link.
#[derive(Debug)]
pub struct NewConnection {
    /// The connection's properties.
    pub connected: Connected,
    /// The time at which the connection was accepted.
    pub since: Time,
    /// The bytes received so far.
    pub buffer: Vec<u8>,
}

/// A connection with another node.
#[derive(Debug)]
pub struct Link {
    /// The reader that reassembles the received packets.
    pub reader: FrameReader,
    /// The number of the frame that this side sends next.
    pub next_frame: FrameNumber,
    /// The peer: known at once if this node dialled, else from the peer's hello.
    pub node: Option<NodeId>,
    /// The peer whose last address an introduction has dialled.
    pub expected: Option<NodeId>,
    /// The purpose of the link.
    pub purpose: Purpose,
    /// The other side's hello.
    pub hello: Option<Hello>,
    /// Whether the other side is no peer: it has another list or an outdated disk, or the link is
    /// an introduction. Such a link carries no Raft messages and no requests.
    pub stranger: bool,
    /// The number of bytes received before the other side's hello was complete.
    pub bytes_before_hello: usize,
    /// Whether this node dialled.
    pub dialed: bool,
    /// Whether the other side has dialled from a loopback address.
    pub is_local: bool,
    /// Whether the link uses TLS.
    pub has_tls: bool,
    /// The nonces that authenticate the link.
    pub nonces: Nonces,
    /// The directory that a founded node has sent to this blank one, ahead of the record.
    pub directory: Directory,
}

impl Link {
    /// Creates a new link; `node` is the peer if this side has dialled it.
    pub fn new(node: Option<NodeId>, purpose: Purpose) -> Self {
        Self {
            reader: FrameReader::default(),
            next_frame: FrameNumber::default(),
            node,
            expected: None,
            purpose,
            hello: None,
            stranger: false,
            bytes_before_hello: 0,
            dialed: node.is_some() || purpose == Purpose::Introduction,
            is_local: false,
            has_tls: false,
            nonces: Nonces::default(),
            directory: Directory::default(),
        }
    }

    /// Whether the other side is a member of a cluster.
    fn reaches_a_member(&self) -> bool {
        self.hello.as_ref().is_some_and(|hello| hello.cluster.is_some())
    }
}

/// The links to other nodes, and the new connections that may become links.
#[derive(Debug, Default)]
pub struct Links {
    all: BTreeMap<ConnId, Box<Link>>,
    /// The connections whose first bytes have yet to tell a client from a node.
    pub new_connections: IdMap<ConnId, NewConnection>,
}

impl Links {
    /// Adds a link.
    pub fn insert(&mut self, id: ConnId, link: Link) {
        self.all.insert(id, Box::new(link));
    }

    /// Removes a link.
    pub fn remove(&mut self, id: ConnId) -> Option<Box<Link>> {
        self.all.remove(&id)
    }

    /// Removes a link or a new connection. Returns whether there was one.
    pub fn forget(&mut self, id: ConnId) -> bool {
        self.remove(id).is_some() || self.new_connections.remove(&id).is_some()
    }

    /// Records that a link uses TLS.
    pub fn note_tls(&mut self, id: ConnId) {
        if let Some(link) = self.get_mut(id) {
            link.has_tls = true;
        }
    }

    /// The bytes of the packets that are still arriving.
    pub fn unfinished_bytes(&self) -> usize {
        self.all.values().map(|link| link.reader.unfinished()).sum()
    }

    /// Returns the link of a connection.
    pub fn get(&self, id: ConnId) -> Option<&Link> {
        self.all.get(&id).map(|link| &**link)
    }

    /// Returns the link of a connection, mutably.
    pub fn get_mut(&mut self, id: ConnId) -> Option<&mut Link> {
        self.all.get_mut(&id).map(|link| &mut **link)
    }

    /// Returns all links, or only the links to strangers.
    pub fn ids(&self, strangers_only: bool) -> Vec<ConnId> {
        self.ids_of(|link| link.stranger || !strangers_only)
    }

    /// Returns the snapshot links with a node.
    pub fn snapshot_links(&self, node: NodeId) -> Vec<ConnId> {
        self.ids_of(|link| link.node == Some(node) && link.purpose == Purpose::Snapshots)
    }

    /// Returns all links with a node.
    pub fn links_with(&self, node: NodeId) -> Vec<ConnId> {
        self.ids_of(|link| link.node == Some(node))
    }

    /// Returns the links that this node has dialled and whose other end is a member of a cluster.
    pub fn dialed_to_members(&self) -> Vec<ConnId> {
        self.ids_of(|link| link.dialed && link.reaches_a_member())
    }

    /// Whether a member of a cluster is at the other end of any link.
    pub fn reaches_a_member(&self) -> bool {
        self.all.values().any(|link| link.reaches_a_member())
    }

    /// Returns the links with binaries that don't support a feature level.
    pub fn links_below(&self, level: u8) -> Vec<ConnId> {
        self.ids_of(|link| link.hello.as_ref().is_some_and(|hello| hello.levels.known < level))
    }

    fn ids_of(&self, wanted: impl Fn(&Link) -> bool) -> Vec<ConnId> {
        self.all.iter().filter(|(_, link)| wanted(link)).map(|(id, _)| *id).collect()
    }
}
