//! Connections as byte streams that can be delayed, cut and broken in every way that TCP allows.
//!
//! Invariants: the bytes of one direction arrive in order and at most once; nothing arrives after
//! the end of a direction; bytes that a partition holds arrive after the heal, if the connection
//! survives.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use flotilla_node::ConnId;

use crate::clock::Micros;
use crate::contacts::Postmark;

/// One side of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Party {
    /// A process.
    Node {
        /// The machine's index.
        at: usize,
        /// The machine's boot count.
        boot: u64,
        /// The node's id of the connection.
        conn: ConnId,
    },
    /// A basic client.
    Client {
        /// The client's index.
        at: usize,
    },
    /// A client of queues and channels.
    Worker {
        /// The client's index.
        at: usize,
    },
    /// A client of the mixed workload.
    Session {
        /// The client's index.
        at: usize,
    },
    /// A client that caches values.
    Cacher {
        /// The client's index.
        at: usize,
    },
    /// The client of a machine's Sentinel port.
    Listener {
        /// The machine's index.
        at: usize,
    },
    /// The client that changes the settings of eviction.
    CacheOperator,
    /// The operator who kills scripts.
    Killer,
    /// The client that searches.
    Searcher,
    /// The client that changes the accounts that the searcher adds up.
    Teller,
    /// The client with a quota and an import.
    Tenant,
    /// The scanner's connection to a machine.
    Scanner {
        /// The machine's index.
        at: usize,
    },
    /// The archiver.
    Archiver,
    /// The Redis replica with this number.
    RedisReplica { at: usize },
    /// A client that a scenario drives.
    Scripted {
        /// The client's index.
        at: usize,
    },
}

impl Party {
    /// The machine, if it is a node.
    pub(crate) fn machine(self) -> Option<usize> {
        match self {
            Self::Node { at, .. } => Some(at),
            _ => None,
        }
    }
}

/// The state of a client's connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Link {
    /// The client has no connection.
    None,
    /// A dial is in flight.
    Dialing,
    /// The client has the connection with this id.
    Up(u64),
}

/// The unit of delivery on a connection.
#[derive(Debug)]
pub(crate) enum Piece {
    /// Data.
    Bytes(Vec<u8>),
    /// A half-close: no more data follows, but the sender may still read.
    Half,
    /// A close: no more data follows, and the sender reads nothing.
    End,
}

/// One direction of a connection.
#[derive(Debug, Default)]
pub(crate) struct Direction {
    /// The pieces in flight, with their arrival times.
    pieces: VecDeque<(Micros, Piece, Postmark)>,
    /// The receiver does not read.
    paused: bool,
    /// The receiver does not know of the connection before this time.
    opens: Micros,
    /// Nothing arrives before this time.
    earliest: Micros,
    /// The number of sends.
    sends: u64,
    /// A message that the next one will overtake.
    held: Option<Held>,
}

/// Bytes that are held back.
#[derive(Debug)]
struct Held {
    bytes: Vec<u8>,
    /// Whether only clients' requests overtake them.
    for_requests: bool,
}

/// A fault of the next message from one machine to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WireFault {
    /// One bit is flipped.
    Flip,
    /// The message arrives twice.
    Twice,
    /// The next message overtakes this one.
    Overtaken,
    /// The same, but only among messages with clients' requests; other messages pass.
    RequestsOvertaken,
    /// The next message about a snapshot is lost; other messages pass.
    Lost,
}

/// The description of a message with clients' requests contains this text.
const REQUESTS: &str = "Requests(";

/// The number of handshake messages, which are never duplicated or reordered.
const OPENING: u64 = 4;

/// A connection.
#[derive(Debug)]
pub(crate) struct Connection {
    /// The party that dialled, and the party that accepted.
    pub(crate) parties: [Party; 2],
    /// Whether each side is still open.
    pub(crate) open: [bool; 2],
    /// Whether the sending node was told that its peer does not read.
    pub(crate) congested: bool,
    /// The two directions, by sending side.
    ways: [Direction; 2],
}

/// All connections, and the faults of links. A pair is a link from one machine to another.
#[derive(Debug, Default)]
pub(crate) struct Network {
    connections: BTreeMap<u64, Connection>,
    last: u64,
    /// The links that a partition cuts.
    pub(crate) cut: BTreeSet<(usize, usize)>,
    /// The links that hold all bytes for a while.
    pub(crate) clogged: BTreeSet<(usize, usize)>,
    /// The factor by which a link is slower than usual.
    pub(crate) slow: BTreeMap<(usize, usize), u64>,
    /// The constant time that these directions take in addition.
    pub(crate) delayed: BTreeMap<(usize, usize), Micros>,
    /// The same for a while, as a fault.
    pub(crate) late: BTreeMap<(usize, usize), Micros>,
    /// The share of a link's packets that are lost and retransmitted, percent.
    pub(crate) lossy: BTreeMap<(usize, usize), u64>,
    /// The longest time for which retransmissions delay a piece, if a scenario limits that time.
    pub(crate) stall_max: Option<Micros>,
    /// The fault of a link's next message.
    pub(crate) wire_faults: BTreeMap<(usize, usize), WireFault>,
}

impl Network {
    /// Opens a connection. Nothing arrives at the dialling side before `earliest`.
    pub(crate) fn connect(&mut self, from: Party, to: Party, earliest: Micros) -> u64 {
        self.last += 1;
        let ways =
            [Direction::default(), Direction { opens: earliest, earliest, ..Direction::default() }];
        let (open, congested) = ([true; 2], false);
        let connection = Connection { parties: [from, to], open, congested, ways };
        self.connections.insert(self.last, connection);
        self.last
    }

    /// The connection with this id, while either side is open.
    pub(crate) fn connection(&self, id: u64) -> Option<&Connection> {
        self.connections.get(&id)
    }

    /// The connection with this id, while either side is open.
    pub(crate) fn connection_mut(&mut self, id: u64) -> Option<&mut Connection> {
        self.connections.get_mut(&id)
    }

    /// Bytes that a side has sent and the other does not read.
    pub(crate) fn unread(&self, id: u64, side: usize) -> usize {
        let Some(connection) = self.connections.get(&id) else { return 0 };
        let way = &connection.ways[side];
        let length = |(_, piece, _): &(Micros, Piece, Postmark)| match piece {
            Piece::Bytes(bytes) => bytes.len(),
            Piece::Half | Piece::End => 0,
        };
        if way.paused { way.pieces.iter().map(length).sum() } else { 0 }
    }

    /// The ids of all connections that `wanted` accepts.
    pub(crate) fn select(&self, wanted: impl Fn(&Connection) -> bool) -> Vec<u64> {
        self.connections.iter().filter(|(_, one)| wanted(one)).map(|(&id, _)| id).collect()
    }

    /// The links of a machine, and its side of each.
    pub(crate) fn links_of(&self, at: usize) -> Vec<(u64, usize)> {
        let mut ways = Vec::new();
        for (&id, connection) in &self.connections {
            let machines = connection.parties.map(Party::machine);
            let link = machines.iter().all(Option::is_some);
            if let Some(side) = machines.iter().position(|one| *one == Some(at)).filter(|_| link) {
                ways.push((id, side));
            }
        }
        ways
    }

    /// Whether two machines have a link, and neither has closed a link that the other still has.
    pub(crate) fn are_linked(&self, one: usize, other: usize) -> bool {
        let is_between = |connection: &&Connection| {
            let machines = connection.parties.map(Party::machine);
            machines.contains(&Some(one)) && machines.contains(&Some(other))
        };
        let mut links = self.connections.values().filter(is_between).peekable();
        links.peek().is_some() && links.all(|link| link.open == [true; 2])
    }

    /// Whether no byte passes from one machine to another.
    pub(crate) fn is_cut(&self, from: usize, to: usize) -> bool {
        self.cut.contains(&(from, to))
    }

    /// The links that have a fault, or still hold bytes that arrive after `late` and delay all
    /// later ones.
    pub(crate) fn faulty_links(&self, late: Micros) -> Vec<(usize, usize)> {
        let pairs = self.cut.iter().chain(&self.clogged).chain(self.slow.keys());
        let pairs = pairs.chain(self.late.keys());
        let pairs = pairs.chain(self.lossy.keys()).chain(self.wire_faults.keys()).copied();
        let is_late = |way: &Direction| {
            way.earliest > late || way.pieces.back().is_some_and(|(at, ..)| *at > late)
        };
        let sides = self.connections.iter().flat_map(|(id, connection)| {
            let sides = (0..2).filter(|&side| is_late(&connection.ways[side]));
            sides.map(|side| (*id, side))
        });
        pairs.chain(sides.filter_map(|(id, side)| self.machines(id, side))).collect()
    }

    /// Whether a side reads from the connection.
    pub(crate) fn is_reading(&self, id: u64, side: usize) -> bool {
        self.connections.get(&id).is_some_and(|connection| !connection.ways[1 - side].paused)
    }

    /// The sending and the receiving machine of a direction, if both parties are nodes.
    pub(crate) fn machines(&self, id: u64, side: usize) -> Option<(usize, usize)> {
        let connection = self.connections.get(&id)?;
        let [from, to] = [connection.parties[side], connection.parties[1 - side]];
        from.machine().zip(to.machine())
    }

    /// A direction's constant delay.
    pub(crate) fn added_delay(&self, id: u64, side: usize) -> Micros {
        if self.delayed.is_empty() && self.late.is_empty() {
            return 0;
        }
        let Some(pair) = self.machines(id, side) else { return 0 };
        self.delayed.get(&pair).into_iter().chain(self.late.get(&pair)).sum()
    }

    /// A direction's factor of slowness, and its packet loss in percent.
    pub(crate) fn quality(&self, id: u64, side: usize) -> (u64, u64) {
        if self.slow.is_empty() && self.lossy.is_empty() {
            return (1, 0);
        }
        let Some(pair) = self.machines(id, side) else { return (1, 0) };
        let slow = self.slow.get(&pair).copied().unwrap_or(1);
        (slow, self.lossy.get(&pair).copied().unwrap_or(0))
    }

    /// Removes and returns the fault of a node's next message, if one applies. `packets` describes
    /// the message.
    pub(crate) fn take_wire_fault(
        &mut self,
        id: u64,
        side: usize,
        packets: impl FnOnce() -> String,
    ) -> Option<WireFault> {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.ways[side].sends += 1;
        }
        if self.wire_faults.is_empty() {
            return None;
        }
        let pair = self.machines(id, side)?;
        let fault = *self.wire_faults.get(&pair)?;
        let opening = self.connections[&id].ways[side].sends <= OPENING;
        let fits = match fault {
            WireFault::Flip => true,
            WireFault::Twice | WireFault::Overtaken => !opening,
            WireFault::RequestsOvertaken => !opening && packets().contains(REQUESTS),
            WireFault::Lost => packets().contains("Snapshot"),
        };
        if fits { self.wire_faults.remove(&pair) } else { None }
    }

    /// Holds a message back until the next one is sent, or the next one with requests.
    pub(crate) fn hold(&mut self, id: u64, side: usize, bytes: Vec<u8>, for_requests: bool) {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.ways[side].held = Some(Held { bytes, for_requests });
        }
    }

    /// Whether a message is held back.
    pub(crate) fn holds(&self, id: u64, side: usize) -> bool {
        self.connections.get(&id).is_some_and(|connection| connection.ways[side].held.is_some())
    }

    /// Removes and returns the held message, if the message that `packets` describes overtakes it.
    pub(crate) fn take_held(
        &mut self,
        id: u64,
        side: usize,
        packets: impl FnOnce() -> String,
    ) -> Option<Vec<u8>> {
        let held = &mut self.connections.get_mut(&id)?.ways[side].held;
        let held = held.take_if(|held| !held.for_requests || packets().contains(REQUESTS))?;
        Some(held.bytes)
    }

    /// Sends a piece from an open side. Returns its arrival time.
    pub(crate) fn send(
        &mut self,
        id: u64,
        side: usize,
        piece: Piece,
        postmark: Postmark,
        at: Micros,
    ) -> Option<Micros> {
        let open = self.connections.get(&id).is_some_and(|connection| connection.open[side]);
        if open { self.push(id, side, piece, postmark, at) } else { None }
    }

    /// Sends a reset from a side, even if that side is closed.
    pub(crate) fn send_reset(&mut self, id: u64, side: usize, at: Micros) -> Option<Micros> {
        self.push(id, side, Piece::End, Postmark::default(), at)
    }

    fn push(
        &mut self,
        id: u64,
        side: usize,
        piece: Piece,
        postmark: Postmark,
        at: Micros,
    ) -> Option<Micros> {
        let way = &mut self.connections.get_mut(&id)?.ways[side];
        let due = at.max(way.earliest);
        way.earliest = due;
        way.pieces.push_back((due, piece, postmark));
        Some(due)
    }

    /// Closes one side of a connection.
    pub(crate) fn leave(&mut self, id: u64, side: usize) {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.open[side] = false;
            if connection.open == [false; 2] {
                self.connections.remove(&id);
            }
        }
    }

    /// Drops the pieces in flight from a side, except the first `keep`.
    pub(crate) fn lose(&mut self, id: u64, side: usize, keep: usize) {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.ways[side].pieces.truncate(keep);
        }
    }

    /// The number of pieces in flight from a side.
    pub(crate) fn under_way(&self, id: u64, side: usize) -> usize {
        self.connections.get(&id).map_or(0, |connection| connection.ways[side].pieces.len())
    }

    /// Stops or resumes a side's reading.
    pub(crate) fn pause(&mut self, id: u64, side: usize, paused: bool) {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.ways[1 - side].paused = paused;
        }
    }

    /// Removes the next piece that has arrived from a side. Returns the piece with its receiver,
    /// which is `None` if the other side is closed.
    pub(crate) fn arrived(
        &mut self,
        id: u64,
        side: usize,
        now: Micros,
    ) -> Option<(Option<Party>, Piece, Postmark)> {
        let connection = self.connections.get_mut(&id)?;
        let [from, to] = [connection.parties[side], connection.parties[1 - side]];
        let cut = if self.cut.is_empty() && self.clogged.is_empty() {
            false
        } else {
            let pair = from.machine().zip(to.machine());
            pair.is_some_and(|pair| self.cut.contains(&pair) || self.clogged.contains(&pair))
        };
        let way = &mut connection.ways[side];
        if cut || way.paused {
            return None;
        }
        let (_, piece, postmark) = way.pieces.pop_front_if(|(due, ..)| *due <= now)?;
        let there = connection.open[1 - side];
        if matches!(piece, Piece::End) {
            self.leave(id, 1 - side);
        }
        Some((there.then_some(to), piece, postmark))
    }

    /// Whether a side is open, and no close is in flight to it.
    pub(crate) fn is_unaware(&self, id: u64, side: usize) -> bool {
        self.connections.get(&id).is_some_and(|connection| {
            let mut pieces = connection.ways[1 - side].pieces.iter();
            connection.open[side] && !pieces.any(|(_, piece, _)| matches!(piece, Piece::End))
        })
    }

    /// Lets all pieces in flight arrive by `at`.
    pub(crate) fn hurry(&mut self, at: Micros) {
        for way in self.connections.values_mut().flat_map(|connection| &mut connection.ways) {
            let at = at.max(way.opens);
            way.earliest = way.earliest.min(at);
            for (due, ..) in &mut way.pieces {
                *due = at.min(*due);
            }
        }
    }

    /// Removes and returns the held messages that were never overtaken.
    pub(crate) fn take_all_held(&mut self) -> Vec<(u64, usize, Vec<u8>)> {
        let mut held = Vec::new();
        for (&id, connection) in &mut self.connections {
            for (side, way) in connection.ways.iter_mut().enumerate() {
                held.extend(way.held.take().map(|held| (id, side, held.bytes)));
            }
        }
        held
    }

    /// Every direction with pieces in flight, and the time of its next arrival.
    pub(crate) fn waiting(&self) -> Vec<(u64, usize, Micros)> {
        let mut waiting = Vec::new();
        for (&id, connection) in &self.connections {
            for (side, way) in connection.ways.iter().enumerate() {
                waiting.extend(way.pieces.iter().map(|(due, ..)| (id, side, *due)));
            }
        }
        waiting
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(at: usize) -> Party {
        Party::Node { at, boot: 1, conn: ConnId(1) }
    }

    fn text(network: &mut Network, id: u64, side: usize, now: Micros) -> String {
        let mut text = String::new();
        while let Some((to, piece, _)) = network.arrived(id, side, now) {
            match piece {
                _ if to.is_none() => text.push('!'),
                Piece::Bytes(bytes) => text.push_str(&String::from_utf8_lossy(&bytes)),
                Piece::Half => text.push(','),
                Piece::End => text.push('.'),
            }
        }
        text
    }

    #[test]
    fn bytes_keep_their_order_and_wait_for_a_partition() {
        let mut network = Network::default();
        let id = network.connect(node(0), node(1), 0);
        let send = |network: &mut Network, what: &str, at| {
            network.send(id, 0, Piece::Bytes(what.into()), Postmark::default(), at)
        };
        assert_eq!(send(&mut network, "a", 10), Some(10));
        assert_eq!(send(&mut network, "b", 5), Some(10));
        assert_eq!(text(&mut network, id, 0, 9), "");
        network.cut.insert((0, 1));
        assert_eq!(text(&mut network, id, 0, 20), "");
        network.cut.clear();
        assert_eq!(text(&mut network, id, 0, 20), "ab");
    }

    #[test]
    fn after_an_end_nothing_comes() {
        let mut network = Network::default();
        let id = network.connect(node(0), node(1), 0);
        network.send(id, 0, Piece::Bytes(b"x".to_vec()), Postmark::default(), 1);
        network.send(id, 0, Piece::End, Postmark::default(), 2);
        network.leave(id, 0);
        assert_eq!(network.send(id, 0, Piece::End, Postmark::default(), 3), None);
        assert_eq!(text(&mut network, id, 0, 5), "x.");
        assert!(network.connection(id).is_none());
    }

    #[test]
    fn what_comes_for_a_side_that_has_left_is_for_nobody() {
        let mut network = Network::default();
        let id = network.connect(node(0), node(1), 0);
        network.leave(id, 1);
        network.send(id, 0, Piece::Bytes(b"x".to_vec()), Postmark::default(), 1);
        assert_eq!(text(&mut network, id, 0, 5), "!");
        assert!(network.is_unaware(id, 0));
        network.send_reset(id, 1, 6);
        assert!(!network.is_unaware(id, 0));
        assert_eq!(text(&mut network, id, 1, 6), ".");
    }
}
