//! Connections with other nodes, and those that may become some.

use std::collections::BTreeMap;

use flotilla_shard::NodeId;

use crate::event::{ConnId, Connected};
use crate::transport::authentication::Nonces;
use crate::transport::codec::{Directory, FrameNumber, FrameReader, Hello, Purpose};

/// A connection accepted on the plain port, whose first bytes will tell what it is.
#[derive(Debug)]
pub(crate) struct Newcomer {
    /// What is known of it.
    pub(crate) connected: Connected,
    /// What it sent so far.
    pub(crate) buffer: Vec<u8>,
}

/// A connection with another node.
#[derive(Debug)]
pub(crate) struct Link {
    /// Puts its packets together.
    pub(crate) reader: FrameReader,
    /// The number of the frame that this side sends next.
    pub(crate) next_frame: FrameNumber,
    /// To which node: known at once where this node dialled, else from its hello.
    pub(crate) node: Option<NodeId>,
    /// What it is for.
    pub(crate) purpose: Purpose,
    /// The other side's hello.
    pub(crate) hello: Option<Hello>,
    /// Whether the other side is no node of this node's list or cluster.
    pub(crate) stranger: bool,
    /// Bytes that came before its hello was whole.
    pub(crate) unproven: usize,
    /// Whether this node dialled.
    pub(crate) dialed: bool,
    /// Whether the other side has dialled from a loopback address.
    pub(crate) is_local: bool,
    /// The nonces that authenticate it.
    pub(crate) nonces: Nonces,
    /// The directory that a founded node has sent to this blank one, ahead of the record.
    pub(crate) directory: Directory,
}

impl Link {
    /// A link over which nothing has been said yet: to this node, if this side has dialled it.
    pub(crate) fn new(node: Option<NodeId>, purpose: Purpose) -> Self {
        Self {
            reader: FrameReader::default(),
            next_frame: FrameNumber::default(),
            node,
            purpose,
            hello: None,
            stranger: false,
            unproven: 0,
            dialed: node.is_some() || purpose == Purpose::Introduction,
            is_local: false,
            nonces: Nonces::default(),
            directory: Directory::default(),
        }
    }

    /// Whether the other side is a member of a cluster.
    fn reaches_a_member(&self) -> bool {
        self.hello.as_ref().is_some_and(|hello| hello.cluster.is_some())
    }
}

/// The links to other nodes, and the connections that may become some.
#[derive(Debug, Default)]
pub(crate) struct Links {
    all: BTreeMap<ConnId, Box<Link>>,
    pub(crate) newcomers: BTreeMap<ConnId, Newcomer>,
}

impl Links {
    /// Adds a link.
    pub(crate) fn insert(&mut self, id: ConnId, link: Link) {
        self.all.insert(id, Box::new(link));
    }

    /// Forgets a link.
    pub(crate) fn remove(&mut self, id: ConnId) -> Option<Box<Link>> {
        self.all.remove(&id)
    }

    /// Forgets a link or a newcomer; says whether there was one.
    pub(crate) fn forget(&mut self, id: ConnId) -> bool {
        self.remove(id).is_some() || self.newcomers.remove(&id).is_some()
    }

    /// The link of a connection.
    pub(crate) fn get(&self, id: ConnId) -> Option<&Link> {
        self.all.get(&id).map(|link| &**link)
    }

    /// The link of a connection, to be changed.
    pub(crate) fn get_mut(&mut self, id: ConnId) -> Option<&mut Link> {
        self.all.get_mut(&id).map(|link| &mut **link)
    }

    /// All links, or those to strangers only.
    pub(crate) fn ids(&self, strangers_only: bool) -> Vec<ConnId> {
        self.ids_of(|link| link.stranger || !strangers_only)
    }

    /// The links with a node that are for snapshots.
    pub(crate) fn snapshot_links(&self, node: NodeId) -> Vec<ConnId> {
        self.ids_of(|link| link.node == Some(node) && link.purpose == Purpose::Snapshots)
    }

    /// All links with a node.
    pub(crate) fn links_with(&self, node: NodeId) -> Vec<ConnId> {
        self.ids_of(|link| link.node == Some(node))
    }

    /// The links that this node has dialled and at whose other end is a member of a cluster.
    pub(crate) fn dialed_to_members(&self) -> Vec<ConnId> {
        self.ids_of(|link| link.dialed && link.reaches_a_member())
    }

    /// Whether a member of a cluster is at the other end of any link.
    pub(crate) fn reaches_a_member(&self) -> bool {
        self.all.values().any(|link| link.reaches_a_member())
    }

    /// The links with programs that don't know a feature level.
    pub(crate) fn links_below(&self, level: u8) -> Vec<ConnId> {
        self.ids_of(|link| link.hello.as_ref().is_some_and(|hello| hello.levels.known < level))
    }

    fn ids_of(&self, wanted: impl Fn(&Link) -> bool) -> Vec<ConnId> {
        self.all.iter().filter(|(_, link)| wanted(link)).map(|(id, _)| *id).collect()
    }
}
