//! Connections: dials, sends and delivers bytes, and cuts links.

use flotilla_node::{ConnId, PortKind, TcpState};
use flotilla_raft::Term;
use flotilla_shard::META;

use super::Cluster;
use crate::clock::Micros;
use crate::contacts::Postmark;
use crate::event::{ClusterEvent, Dial, Event, FaultEvent};
use crate::fault::Fault;
use crate::layout::{CLUSTER_PORT, PLAIN_PORT, address};
use crate::machine::Incoming;
use crate::marks::Mark;
use crate::network::{Party, Piece, WireFault};

/// An unanswered dial is retried after this time.
const REDIAL: Micros = 1_000_000;
/// A dial fails after this many attempts.
const DIALS_MAX: u32 = 3;
/// A lost packet is retransmitted after this time, which doubles with each loss.
const RETRANSMITTED_AFTER: Micros = 200_000;
/// A connection with more unread bytes is congested. The server's limit is higher; simulated
/// clients ask for less.
const CONGESTED_BYTES: usize = 32 << 10;

/// A process's end of a connection: machine, boot and connection id.
type NodeEnd = (usize, u64, ConnId);

impl Cluster {
    /// Sends a node's bytes, and applies the wire fault that is armed for the link.
    pub(super) fn send_of_node(&mut self, id: u64, side: usize, mut bytes: Vec<u8>) {
        let held = self.network.take_held(id, side, || flotilla_node::describe_link(&bytes));
        match self.network.take_wire_fault(id, side, || flotilla_node::describe_link(&bytes)) {
            Some(WireFault::Flip) if !bytes.is_empty() => {
                self.fired_on_connection(Fault::WireFlip, id);
                let at = self.random.position(bytes.len());
                bytes[at] ^= 1 << self.random.below(8);
            }
            Some(WireFault::Twice) => {
                self.fired_on_connection(Fault::Duplicate, id);
                self.send(id, side, bytes.clone());
            }
            Some(spoil @ (WireFault::Overtaken | WireFault::RequestsOvertaken))
                if held.is_none() && !self.network.holds(id, side) =>
            {
                self.fired_on_connection(Fault::Overtake, id);
                let for_requests = spoil == WireFault::RequestsOvertaken;
                return self.network.hold(id, side, bytes, for_requests);
            }
            Some(WireFault::Lost) => {
                self.fired_on_connection(Fault::Vanish, id);
                if let Some(ends) = self.network.machines(id, side) {
                    self.checkers.steadiness.vanished(ends, self.now);
                }
                bytes.clear();
            }
            _ => {}
        }
        for bytes in [Some(bytes), held].into_iter().flatten().filter(|bytes| !bytes.is_empty()) {
            self.send(id, side, bytes);
        }
    }

    /// Sends bytes from one side, in one piece or several.
    pub(crate) fn send(&mut self, id: u64, side: usize, mut bytes: Vec<u8>) {
        let shred = self.config.split_percent;
        if bytes.len() > 1 && self.random.chance(shred) {
            self.counters.shreds += 1;
            loop {
                let at = self.random.between(1, bytes.len() as u64 - 1) as usize;
                let rest = bytes.split_off(at);
                self.send_piece(id, side, Piece::Bytes(bytes));
                bytes = rest;
                if bytes.len() < 2 || self.random.chance(50) {
                    break;
                }
            }
        }
        self.send_piece(id, side, Piece::Bytes(bytes));
    }

    pub(crate) fn send_piece(&mut self, id: u64, side: usize, piece: Piece) {
        let (slowness, loss) = self.network.quality(id, side);
        let usual = self.config.latency * slowness;
        let mut delay = self.delay(usual);
        self.counters.late_pieces += u64::from(delay > 10 * usual);
        delay += self.network.added_delay(id, side);
        let mut stall: Micros = 0;
        let mut timeout = RETRANSMITTED_AFTER;
        while loss > 0 && timeout < 8 * RETRANSMITTED_AFTER && self.random.chance(loss) {
            self.fired_on_connection(Fault::PacketLoss, id);
            stall += timeout;
            timeout *= 2;
        }
        delay += stall.min(self.network.stall_max.unwrap_or(Micros::MAX));
        let heard = self.network.machines(id, side).and_then(|(from, to)| {
            Some(self.machines[from].process.as_ref()?.contacts.with(to).sent)
        });
        let postmark = Postmark { sent: self.now, heard: heard.unwrap_or(0) };
        if let Some(due) = self.network.send(id, side, piece, postmark, self.now + delay) {
            self.schedule(due, Event::Arrive { id, side });
        }
    }

    /// Sends a reset to the other side, whether or not this side has closed the connection.
    pub(crate) fn send_reset(&mut self, id: u64, side: usize) {
        let due = self.now + self.delay(self.config.latency);
        if let Some(due) = self.network.send_reset(id, side, due) {
            self.schedule(due, Event::Arrive { id, side });
        }
    }

    /// Delivers the bytes that have arrived from one side: to a node, or through `to_client`.
    pub(crate) fn arrive(
        &mut self,
        id: u64,
        side: usize,
        mut to_client: impl FnMut(&mut Self, Party, Piece),
    ) {
        let parties = self.network.connection(id).map(|connection| connection.parties);
        let from = parties.map(|parties| parties[side]);
        while let Some((party, piece, postmark)) = self.network.arrived(id, side, self.now) {
            let Some(party) = party else {
                if let Some(parties) = parties.filter(|_| matches!(piece, Piece::Bytes(_))) {
                    self.reset_closed_side(id, side, parties[1 - side]);
                }
                continue;
            };
            if let (Some(from), Piece::Bytes(bytes)) = (from, &piece) {
                self.trace_message(from, party, bytes);
                if from.machine().is_some() && party.machine().is_some() {
                    self.counters.link_pieces += 1;
                    self.counters.link_bytes += bytes.len() as u64;
                }
            }
            if party.machine().is_some() && !matches!(piece, Piece::Bytes(_)) {
                self.checkers.deadlines.on_close(id, self.now);
            }
            match (party, piece) {
                (Party::Node { at, boot, conn }, Piece::Bytes(bytes)) => {
                    let peer = from.and_then(Party::machine).map(|peer| (peer, postmark));
                    self.notify_node(at, boot, Incoming::Received { conn, bytes, peer });
                }
                (Party::Node { at, boot, conn }, Piece::Half) => {
                    // A client has half-closed its connection, and may still read.
                    self.notify_node(at, boot, Incoming::Ended { conn });
                }
                (Party::Node { at, boot, conn }, Piece::End) => {
                    if let Some(process) = self.machines[at].process_of(boot)
                        && process.connections.remove(&conn).is_some()
                    {
                        self.trace_line(|| format!("node {} loses {conn:?}", at + 1));
                        self.notify_node(at, boot, Incoming::Closed { conn });
                    }
                }
                (client, piece) => to_client(self, client, piece),
            }
        }
    }

    /// Answers bytes for a closed side with a reset, if that side's machine is on.
    fn reset_closed_side(&mut self, id: u64, side: usize, gone: Party) {
        let on = gone.machine().is_none_or(|at| self.machines[at].process.is_some());
        if on && self.network.is_unaware(id, side) {
            self.send_reset(id, 1 - side);
        }
    }

    /// Reschedules all bytes in flight, after a partition or a clog has changed.
    pub(crate) fn release(&mut self) {
        self.checkers.steadiness.released(self.now);
        for (id, side, due) in self.network.waiting() {
            let delay = self.delay(self.config.latency);
            self.schedule(due.max(self.now + delay), Event::Arrive { id, side });
        }
    }

    pub(super) fn dial_of_node(&mut self, at: usize, boot: u64, conn: ConnId, to: &str) {
        let target = self.machine_at(to);
        let Some(process) = self.machines[at].process_of(boot) else { return };
        process.dialing.insert(conn);
        let party = node_party(at, boot, conn);
        match target {
            Some((to, port_kind)) => self.dial(party, 0, to, port_kind),
            // A machine had this address once.
            None if self.hosts.addresses != self.config.layout.nodes => {
                let delay = self.delay(self.config.latency);
                self.after(delay, Event::Connected { party, dials: 0, id: None });
            }
            None => self.fail(format!("node {} dials the unknown address {to}", at + 1)),
        }
    }

    pub(crate) fn dial(&mut self, party: Party, dials: u64, to: usize, port_kind: PortKind) {
        let delay = self.delay(self.config.latency);
        let dial = Dial { party, dials, to, port_kind, attempts: 1 };
        self.after(delay, ClusterEvent::Dialed { dial });
    }

    /// Handles a dial that reaches its destination or is lost.
    pub(super) fn dialed(&mut self, dial: Dial) {
        let Dial { party, dials, to, port_kind, attempts } = dial;
        let lost = match party {
            Party::Node { at, .. } => self.network.is_cut(at, to) || self.network.is_cut(to, at),
            _ => false,
        };
        self.counters.dials_lost += u64::from(lost);
        if lost || self.machines[to].process.is_none() {
            self.report_tcp(party, if lost { TcpState::Silent } else { TcpState::Refused });
        }
        if let Party::Node { at, .. } = party
            && (lost || attempts > 1)
        {
            self.checkers.steadiness.broken((at, to), self.now);
        }
        if lost && attempts < DIALS_MAX {
            let dial = Dial { attempts: attempts + 1, ..dial };
            self.after(REDIAL, ClusterEvent::Dialed { dial });
            return;
        }
        let delay = self.delay(self.config.latency);
        if let Party::Node { at, conn, .. } = party {
            let up = self.machines[to].process.is_some();
            self.trace_line(|| {
                format!("node {} dials node {} by {conn:?}: lost {lost}, up {up}", at + 1, to + 1)
            });
        }
        let boot = self.machines[to].boots;
        let Some(process) = self.machines[to].process.as_mut().filter(|_| !lost) else {
            self.counters.dials_refused += u64::from(!lost);
            self.after(delay, Event::Connected { party, dials, id: None });
            return;
        };
        process.last_accepted += 1;
        let conn = ConnId(process.last_accepted);
        let id = self.network.connect(party, node_party(to, boot, conn), self.now + delay + 1);
        process.connections.insert(conn, (id, 1));
        let remote = match party {
            Party::Node { at, .. } => format!("10.0.0.{}:{}", at + 1, 40_000 + id % 20_000),
            Party::Client { at } => format!("10.1.0.{}:{}", at + 1, 40_000 + id % 20_000),
            Party::Worker { at } => format!("10.2.0.{}:{}", at + 1, 40_000 + id % 20_000),
            // Protected mode admits only the clients on the node's own machine.
            Party::Scripted { .. } if process.node.is_protected() => {
                format!("127.0.0.1:{}", 40_000 + id % 20_000)
            }
            Party::Scripted { .. } => format!("10.4.0.1:{}", 40_000 + id % 20_000),
            Party::Cacher { .. }
            | Party::Listener { .. }
            | Party::CacheOperator
            | Party::Searcher
            | Party::Teller
            | Party::Tenant
            | Party::Scanner { .. }
            | Party::Killer
            | Party::Archiver
            | Party::RedisReplica { .. } => {
                format!("10.5.0.{}:{}", self.config.faults_until % 251, 40_000 + id % 20_000)
            }
            Party::Session { at } => format!("10.3.0.{}:{}", at + 1, 40_000 + id % 20_000),
        };
        let local = match port_kind {
            PortKind::Plain | PortKind::Sentinel => address(to),
            PortKind::Cluster => {
                address(to).replace(&format!(":{PLAIN_PORT}"), &format!(":{CLUSTER_PORT}"))
            }
        };
        self.notify_node(to, boot, Incoming::Accepted { conn, port_kind, remote, local });
        self.after(delay, Event::Connected { party, dials, id: Some(id) });
    }

    /// Tells a node the result of its dial.
    pub(crate) fn node_connected(
        &mut self,
        (at, boot, conn): (usize, u64, ConnId),
        id: Option<u64>,
    ) {
        let mut process = self.machines[at].process_of(boot);
        let wanted = process.as_mut().is_some_and(|one| one.dialing.remove(&conn));
        let Some(process) = process.filter(|_| wanted) else {
            // The process has ended, or has cancelled the dial.
            if let Some(id) = id {
                self.send_piece(id, 0, Piece::End);
                self.network.leave(id, 0);
            }
            return;
        };
        if let Some(id) = id {
            process.connections.insert(conn, (id, 0));
        }
        let connected = id.is_some();
        self.notify_node(at, boot, Incoming::Dialed { conn, connected });
    }

    pub(super) fn connection_of(
        &mut self,
        at: usize,
        boot: u64,
        conn: ConnId,
    ) -> Option<(u64, usize)> {
        self.machines[at].process_of(boot)?.connections.get(&conn).copied()
    }

    pub(super) fn close_of_node(&mut self, at: usize, boot: u64, conn: ConnId) {
        let Some(process) = self.machines[at].process_of(boot) else { return };
        process.dialing.remove(&conn);
        if let Some((id, side)) = process.connections.remove(&conn) {
            self.trace_line(|| format!("node {} closes {conn:?}", at + 1));
            self.checkers.deadlines.on_close(id, self.now);
            self.send_piece(id, side, Piece::End);
            self.network.leave(id, side);
        }
    }

    pub(super) fn pause(&mut self, at: usize, boot: u64, conn: ConnId, paused: bool) {
        if let Some((id, side)) = self.connection_of(at, boot, conn) {
            self.network.pause(id, side, paused);
            if !paused {
                self.after(1, Event::Arrive { id, side: 1 - side });
            }
        }
    }

    /// Tells a process if its peer does not read the bytes just sent.
    pub(super) fn report_congestion(&mut self, id: u64, side: usize, (at, boot, conn): NodeEnd) {
        let unread = self.network.unread(id, side);
        let Some(connection) = self.network.connection_mut(id) else { return };
        if unread > CONGESTED_BYTES && !connection.congested {
            connection.congested = true;
            self.counters.marks.reach(Mark::Congested);
            self.notify_node(at, boot, Incoming::Congested { conn, congested: true });
        }
    }

    /// Tells a node that its client reads again, if the node knew of the congestion.
    pub(crate) fn end_congestion(&mut self, id: u64) {
        let Some(connection) = self.network.connection_mut(id) else { return };
        let told = std::mem::take(&mut connection.congested);
        if let (true, Party::Node { at, boot, conn }) = (told, connection.parties[1]) {
            self.notify_node(at, boot, Incoming::Congested { conn, congested: false });
        }
    }

    /// The machine whose plain or cluster port has this address.
    pub(crate) fn machine_at(&self, address: &str) -> Option<(usize, PortKind)> {
        let (ip, port) = address.rsplit_once(':')?;
        let same = |other: &String| other.rsplit_once(':').is_some_and(|(other, _)| other == ip);
        let at = self.hosts.addresses.iter().position(same)?;
        let plain = self.hosts.addresses[at] == address;
        let cluster = port.parse() == Ok(CLUSTER_PORT);
        match (plain, cluster) {
            (true, _) => Some((at, PortKind::Plain)),
            (_, true) => Some((at, PortKind::Cluster)),
            _ => None,
        }
    }

    /// Cuts these groups off from each other and from the rest.
    pub(crate) fn partition_into(&mut self, groups: &[&[usize]]) {
        let nodes = self.machines.len();
        let group = |at: usize| groups.iter().position(|group| group.contains(&at));
        self.network.cut.clear();
        for from in 0..nodes {
            for to in (0..nodes).filter(|&to| to != from && group(from) != group(to)) {
                self.network.cut.insert((from, to));
            }
        }
        // The scheduled heal of an earlier partition must not end this one.
        self.next_partition();
        self.release();
    }

    /// Cuts exactly these links, each from the first machine to the second.
    pub(crate) fn set_cut(&mut self, pairs: impl IntoIterator<Item = (usize, usize)>) {
        self.network.cut = pairs.into_iter().collect();
        self.note_unhealthy();
        self.release();
    }

    /// Partitions a node and the leader of shard 0, which has just heard the node, from the rest.
    pub(super) fn pair_off(&mut self, at: usize, lasts: Micros) {
        let Some(leader) = self.leads(META, Term(0)).filter(|leader| *leader != at) else { return };
        if !self.may_begin_fault() {
            return;
        }
        self.trace_line(|| format!("only node {} hears node {}", leader + 1, at + 1));
        self.partition_into(&[&[at, leader]]);
        let partition = self.partition;
        self.after(lasts, FaultEvent::Heal { partition });
    }
}

/// A process as a party of a connection.
fn node_party(at: usize, boot: u64, conn: ConnId) -> Party {
    Party::Node { at, boot, conn }
}
