//! Connection events: tells clients from links, dispatches packets, and closes links.
//!
//! Clients and other nodes share the plain port. A new connection there waits until its first bytes
//! show what it is: a link begins with a fixed preface. Each end of a link then sends a hello,
//! which names its node, disk and cluster. `node-cluster` checks the hello, and `node-io/transport`
//! has the framing. A peer has one *main* link; snapshots have links of their own, and so do
//! *introductions*, which only exchange addresses. A *stranger* is a node that is not known as a
//! member of this cluster.
//!
//! # Invariants
//! - Malformed bytes from a link never end the node: they close the link. A well-formed packet may
//!   stop or restart the node on purpose, as when it shows that the node's disk is outdated.
//! - Before a link's hello, only the challenge of the authentication counts. Until both ends are
//!   members of one *founded* cluster, whose first nodes have agreed on its record, only the
//!   packets for founding, addresses and joins count. `node-cluster/hello.rs` lists what a
//!   stranger's hello may change.
//! - Whenever a main link ends or is replaced, all parts learn of that ([`Node::link_lost`]).
//!   Packets may have been lost, and each part relies on this to resend or to register again.

use flotilla_node_base::event::{ConnId, Notice, Now, Output, PortKind};
use flotilla_node_clients::connection::{Closing, Connected};
use flotilla_node_io::transport::codec::{
    Announcement, AssignmentRequest, Control, Directory, Hello, LinkError, MapUpdate, PREFACE,
    Packet, PacketKind, Purpose, ReplicaAssignment, Sniff, decode_raft, pulse, sniff,
};
use flotilla_node_io::transport::links::{Link, NewConnection};
use flotilla_node_io::transport::peers::Peer;
use flotilla_raft::{Input, ReplicaId, Time};
use flotilla_shard::{NodeId, Request};

use flotilla_node_cluster::skips::send_skips;

use crate::node::Node;

/// The most bytes that a link may send before its hello is complete. A stranger must not fill the
/// node's memory.
const HELLO_BYTES_MAX: usize = 64 << 10;

impl Node {
    /// Closes the clients and links whose buffers are beyond their limits.
    #[cold]
    pub(crate) fn limit_output_buffers(&mut self, now: Now) {
        let Self { facts, io, shards, requests, clients, .. } = self;
        for conn in clients.limit_output_buffers(facts, io, shards, requests, now.time) {
            self.io.outputs.push(Output::Abort { conn });
            self.drop_link(conn, "the peer does not read what this node sends", now);
        }
    }

    /// Registers a new connection. Only on the plain port may that be a link.
    pub(crate) fn on_accepted(&mut self, connected: Connected, now: Now) {
        let conn = ConnId(connected.id);
        match connected.port_kind {
            PortKind::Plain => {
                let newcomer = NewConnection { connected, since: now.time, buffer: Vec::new() };
                self.io.links.new_connections.insert(conn, newcomer);
            }
            PortKind::Cluster | PortKind::Sentinel => {
                self.clients.connect(&self.facts, &mut self.io, conn, connected, now);
            }
        }
    }

    /// Passes received bytes to their client or link, or decides which of the two a connection is.
    pub(crate) fn on_received(&mut self, conn: ConnId, bytes: &[u8], now: Now) {
        // `false` means that the connection is no client's.
        if !self.clients.on_received(conn, bytes, now) {
            if self.io.links.get(conn).is_some() {
                self.on_link_received(conn, bytes, now);
            } else if let Some(newcomer) = self.io.links.new_connections.get_mut(&conn) {
                newcomer.buffer.extend_from_slice(bytes);
                match sniff(&newcomer.buffer) {
                    Sniff::NeedMore => {}
                    Sniff::Client => self.become_client(conn, now),
                    Sniff::Link => self.become_link(conn, now),
                }
            }
        }
    }

    fn become_client(&mut self, conn: ConnId, now: Now) {
        if let Some(newcomer) = self.io.links.new_connections.remove(&conn) {
            self.clients.connect(&self.facts, &mut self.io, conn, newcomer.connected, now);
            self.clients.on_received(conn, &newcomer.buffer, now);
        }
    }

    /// Makes a connection that began with the preface a link, and handles the bytes after the
    /// preface.
    fn become_link(&mut self, conn: ConnId, now: Now) {
        let Some(newcomer) = self.io.links.new_connections.remove(&conn) else { return };
        if !self.facts.run_state.booted {
            // Nothing is sent before this boot's incarnation is durable: the peer dials again.
            self.io.outputs.push(Output::Close { conn });
            return;
        }
        let remote = newcomer.connected.remote.parse::<core::net::SocketAddr>();
        // Without authentication, a node may join only from this machine (P20).
        let is_local = remote.is_ok_and(|remote| remote.ip().is_loopback());
        // The node is unknown and the purpose provisional, until the hello names both.
        self.io.links.insert(conn, Link { is_local, ..Link::new(None, Purpose::Main) });
        self.on_link_received(conn, &newcomer.buffer[PREFACE.len()..], now);
    }

    /// Handles the packets that these bytes complete, and closes a link that sends too much too
    /// early.
    fn on_link_received(&mut self, conn: ConnId, bytes: &[u8], now: Now) {
        let Some(link) = self.io.links.get_mut(conn) else { return };
        let is_part = link.reader.unfinished() > 0;
        link.reader.feed(bytes);
        // A long packet arrives slowly, but each part shows that its sender is alive.
        if let Some(peer) = link.node.and_then(|node| self.io.peers.map.get_mut(&node)) {
            peer.meter.received_bytes += bytes.len() as u64;
            if peer.link == Some(conn) {
                if is_part {
                    peer.transit.on_part(now.time.since(peer.heard_at));
                }
                peer.heard_at = now.time;
            }
        }
        self.read_packets(conn, now);
        // The remaining checks concern only a partial packet, or a link without a hello.
        let is_settled = |link: &Link| link.hello.is_some() && link.reader.unfinished() == 0;
        if self.io.links.get(conn).is_none_or(is_settled) {
            return;
        }
        self.note_partial_packet(conn, now);
        // One read may hold the hello and much that follows it, so the packets are handled first.
        if let Some(link) = self.io.links.get_mut(conn).filter(|link| link.hello.is_none()) {
            link.bytes_before_hello += bytes.len();
            if link.bytes_before_hello > HELLO_BYTES_MAX {
                self.drop_link(conn, "the peer sent too many bytes without a hello", now);
            }
        } else if self.cluster.is_oversized_from_stranger(&self.io, conn) {
            self.drop_link(conn, "a node outside this cluster sent too many bytes", now);
        }
    }

    /// Counts the parts of a slowly arriving packet as heartbeats. The sender's real heartbeats
    /// wait behind that packet, and its followers would otherwise begin an election.
    fn note_partial_packet(&mut self, conn: ConnId, now: Now) {
        let link = self.io.links.get(conn).filter(|link| link.reader.unfinished() > 0);
        let Some((node, bytes)) = link.and_then(|it| Some((it.node?, it.reader.unfinished())))
        else {
            return;
        };
        self.io.expect_long_turns(bytes, now.time);
        let Some(peer) = self.io.peers.map.get_mut(&node) else { return };
        let pause = self.facts.options.heartbeat_ms * 1_000;
        // Heartbeats use only the main link. One notice per heartbeat interval stands in for them.
        if peer.link == Some(conn) && now.time.since(peer.notified_at) >= pause {
            peer.notified_at = now.time;
            self.shards.on_partial_packet(&self.facts, &mut self.io, node, now);
        }
    }

    /// Gives up the dials that have taken too long, and dials the peers that are due.
    pub(crate) fn dial_peers(&mut self, now: Now) {
        // Nothing is sent before this boot's incarnation is durable.
        if !self.facts.run_state.booted {
            return;
        }
        for conn in self.io.late_dials(now.time) {
            self.close_link(conn, now);
        }
        self.io.dial_peers(&self.facts, now.time);
        for conn in self.cluster.introduce(&self.facts, &mut self.io, now.time) {
            self.close_link(conn, now);
        }
    }

    /// Handles the outcome of a dial.
    pub(crate) fn on_dialed(&mut self, conn: ConnId, connected: bool, now: Now) {
        if !connected {
            self.on_closed(conn, now);
        } else if self.io.links.get(conn).is_some() && self.io.open_link(&self.facts, conn, now) {
            self.cluster.greet(&self.facts, &mut self.io, conn, now);
        }
    }

    /// Handles a link's complete packets in their order. Any packet may close the link.
    fn read_packets(&mut self, conn: ConnId, now: Now) {
        while let Some(link) = self.io.links.get_mut(conn) {
            let packet = match link.reader.next_packet() {
                Ok(Some(packet)) => packet,
                Ok(None) => return,
                Err(error) => return self.drop_link(conn, &error.to_string(), now),
            };
            let taken = self.on_packet(conn, &packet, now);
            // The next packet must find the effects of this one, such as a new membership.
            self.dispatch_notifications(now);
            if let Err(reason) = taken {
                return self.drop_link(conn, &reason, now);
            }
            if let Some(link) = self.io.links.get_mut(conn) {
                link.reader.reuse(packet);
            }
        }
    }

    /// Passes a packet to the part that owns its kind. An error is the reason to close the link.
    fn on_packet(&mut self, conn: ConnId, packet: &Packet, now: Now) -> Result<(), String> {
        let Self { facts, io, shards, cluster, clients, .. } = self;
        if packet.kind == PacketKind::Challenge {
            return cluster.on_challenge(facts, io, conn, &packet.body, now);
        }
        if packet.kind == PacketKind::Hello {
            match cluster.on_hello(facts, io, shards, conn, packet, now)? {
                None => {}
                Some(hello) if hello.purpose == Purpose::Main => self.link_up(conn, hello, now),
                Some(_) => shards.on_snapshot_link(facts, io, conn, now),
            }
            return Ok(());
        }
        let Some(link) = io.links.get(conn) else { return Ok(()) };
        let Some(hello) = &link.hello else {
            return Err("the peer did not begin with a hello".to_string());
        };
        let to_text = |error: LinkError| error.to_string();
        if packet.kind == PacketKind::Founding {
            // A peer that has just become founded has dropped the earlier skips.
            let peer = hello.from;
            send_skips(io, shards, peer);
            return cluster.on_founding(facts, io, conn, &packet.body, now).map_err(to_text);
        }
        let is_member = !link.stranger && cluster.founding.admits(hello);
        // Some control messages serve addresses and joins, so `on_control` sorts out the strangers.
        if packet.kind == PacketKind::Control {
            let sender = is_member.then_some(hello.from);
            let message = Control::decode(&packet.body).map_err(to_text)?;
            self.on_control(conn, sender, message, packet.wall_ms, now);
            return Ok(());
        }
        // This node is not founded yet, or the other end is no member on its newest disk. The link
        // stays open, since a peer may be founded a moment before this node. The senders of the
        // dropped packets repeat them.
        if !is_member {
            // The peer is admitted once both ends know that they are founded. Its packets until
            // then are dropped; their senders retry.
            return Ok(());
        }
        let node = hello.from;
        let body = &packet.body;
        if hello.purpose == Purpose::Main {
            // Each frame has its sender's wall clock, from which the shards' clocks follow (P9).
            shards.clock.on_reading(node, packet.wall_ms);
        }
        // A pulse is a compact packet of the regular control messages.
        if packet.kind == PacketKind::Pulse {
            for message in pulse::decode(body).map_err(to_text)? {
                self.on_control(conn, Some(node), message, packet.wall_ms, now);
            }
            return Ok(());
        }
        if let Some(peer) = io.peers.map.get_mut(&node) {
            peer.heard_at = now.time;
        }
        clients.on_peer_heard(facts, io, node);
        // The kinds of the first arm have returned above.
        match packet.kind {
            PacketKind::Hello
            | PacketKind::Founding
            | PacketKind::Control
            | PacketKind::Pulse
            | PacketKind::Challenge => {}
            PacketKind::Announcement => {
                shards.on_announcement(
                    facts,
                    io,
                    node,
                    &Announcement::decode(body).map_err(to_text)?,
                    now,
                );
            }
            PacketKind::Map => {
                cluster.on_map_update(
                    facts,
                    io,
                    node,
                    MapUpdate::decode(body).map_err(to_text)?,
                    now,
                );
            }
            PacketKind::Raft => {
                let packet = decode_raft(body).map_err(to_text)?;
                cluster.founding.note_durable(node, packet.durable_through);
                shards.on_messages(facts, io, node, packet, now);
            }
            PacketKind::AssignmentRequest => {
                let asking = AssignmentRequest::decode(body).map_err(to_text)?;
                cluster.on_assignment_request(facts, io, shards, (conn, node), &asking, now);
            }
            PacketKind::ReplicaAssignment => {
                let admitted = ReplicaAssignment::decode(body).map_err(to_text)?;
                cluster.on_replica_assignment(facts, io, shards, admitted, now);
            }
            PacketKind::Options => cluster.on_options(facts, io, node, body)?,
            PacketKind::Skips => cluster.on_skips(facts, io, shards, body, now)?,
            PacketKind::Wakeups => {
                shards.on_wakeup_packet(facts, io, node, body).map_err(to_text)?;
            }
            PacketKind::Channels => clients.on_channels(facts, io, node, body).map_err(to_text)?,
            PacketKind::Tracking => {
                self.with_clients(|clients, facts, io, backend| {
                    clients.on_tracking(facts, io, backend, node, body)
                })
                .map_err(to_text)?;
            }
            PacketKind::Requests => {
                shards.on_requests(facts, io, node, body, now.time).map_err(to_text)?;
            }
            PacketKind::Replies => self.on_replies(body, now).map_err(to_text)?,
            PacketKind::Snapshot => {
                shards.on_snapshot(io, conn, node, body, now).map_err(to_text)?;
            }
            PacketKind::SnapshotReply => {
                shards.on_snapshot_reply(facts, io, conn, body, now).map_err(to_text)?;
            }
        }
        Ok(())
    }

    /// Handles a control message. `sender` is its node if the link connects two members, and
    /// `wall_ms` is the sender's wall clock in the message's frame.
    fn on_control(
        &mut self,
        conn: ConnId,
        sender: Option<NodeId>,
        message: Control,
        wall_ms: u64,
        now: Now,
    ) {
        let Self { facts, io, shards, cluster, clients, .. } = self;
        match (message, sender) {
            (Control::Directory(directory), _) => {
                let Some(link) = io.links.get_mut(conn) else { return };
                // A directory lists the addresses that its sender knows. A link that this node has
                // dialled only to introduce itself ends with that reply (P21).
                let ends = link.dialed && link.purpose == Purpose::Introduction;
                let theirs = link.hello.as_ref().and_then(|hello| hello.cluster);
                // A node that is not founded keeps the directory for the founding record that
                // follows. A founded node merges a directory of its own cluster, also from a
                // stranger: that is how a node without any link learns addresses and a newer map.
                if facts.record.is_none() {
                    link.directory = directory;
                } else if theirs == cluster.founding.cluster() {
                    cluster.on_directory(facts, io, directory, now.time);
                    if ends {
                        self.close_link(conn, now);
                    }
                } else if theirs.is_none() && ends {
                    // A seed with a blank disk is in no cluster yet, but passes on the addresses of
                    // the members that have called it. Its map does not count.
                    cluster.on_directory(facts, io, Directory { map: None, ..directory }, now.time);
                }
            }
            (Control::Refused(reason), _) => cluster.on_refused(facts, reason, now.time),
            // A blank node asks for itself, and is checked here. From a member, the request is one
            // that the member has checked and forwards to the meta shard's leader.
            (Control::Join(applicant), None) => {
                cluster.on_applicant(facts, io, shards, conn, applicant, now);
            }
            (Control::Join(applicant), Some(_)) => {
                cluster.planning.take_request(Request::Join(applicant));
            }
            (Control::Stopping(ticket), Some(node)) => {
                if let Some(peer) = io.peers.map.get_mut(&node) {
                    peer.stop_ticket = Some(ticket);
                }
                io.queue_control(node, &Control::StopSeen);
            }
            (Control::LongTurns(micros), Some(_)) => io.grace_period.extend(micros, now.time),
            (Control::WakingKeys(shard, buckets), Some(_)) => {
                shards.on_waking_keys(shard, &buckets, now.time);
            }
            (Control::Uses(shard, database, hashes), Some(_)) => {
                shards.on_uses(shard, database, &hashes);
            }
            (Control::StopSeen, Some(node)) => cluster.on_stop_seen(node),
            (Control::Found(groups), Some(node)) => {
                self.sharding.on_found(&self.facts, node, groups);
            }
            (Control::GroupCalls(calls), Some(_)) => self.sharding.on_calls(calls),
            (Control::Report(report), Some(node)) => {
                cluster.planning.on_report(node, report, now.time);
            }
            (Control::Removed(shard, id), Some(_)) => {
                cluster.delete_replica(facts, io, shards, (shard, ReplicaId(id)));
            }
            (Control::Lease(message), Some(node)) => {
                if let Some((peer, at)) = io.peers.map.get_mut(&node).zip(message.grants) {
                    peer.transit.on_echo(Time(at), now.time);
                }
                clients.on_lease_message(facts, io, node, message, now.time);
                cluster.compare_options(facts, io, node);
            }
            (Control::LongRead(shard), Some(_)) => self.requests.on_long_read(facts, shard),
            (Control::Abandoned(shard, ids), Some(node)) => {
                if let Some(origin) = io.peers.map.get(&node).and_then(Peer::origin) {
                    shards.abandon_reads(shard, origin, &ids);
                }
            }
            (Control::PauseCommits(micros), Some(node)) => {
                self.coordinate(|coordinator, env, _| {
                    coordinator.on_commit_pause(env, node, micros);
                });
            }
            (Control::CursorQuestion(number, question), Some(node)) => {
                clients.on_cursor_question(io, node, number, question, now.time);
            }
            (Control::CursorAnswer(number, answer), Some(_)) => {
                self.with_clients(|clients, facts, io, backend| {
                    clients.on_cursor_answer(facts, io, backend, number, answer);
                });
            }
            (Control::Clients(message), Some(node)) => {
                clients.on_clients_message(facts, io, node, message, now.time);
            }
            (Control::JobTime(time), Some(_)) => self.on_job_time(time),
            (Control::KeySamples(shard, samples), Some(_)) => {
                shards.on_key_samples(facts, shard, &samples);
            }
            (Control::Allowances(allowances), Some(node)) => {
                shards.on_allowances(node, &allowances, now.time);
            }
            (Control::DatabaseSizes(report), Some(_)) => {
                for (shard, sizes) in report {
                    shards.growth.quotas.on_report(shard, sizes);
                }
            }
            (Control::Memory(report), Some(node)) => {
                if let Some(peer) = io.peers.map.get_mut(&node) {
                    peer.memory_report = Some(report);
                }
            }
            (Control::Sentinel(message), Some(node)) => clients.on_sentinel_message(node, message),
            (Control::Probe(at), Some(node)) => io.queue_control(node, &Control::Echo(at)),
            (Control::Echo(at), Some(node)) => {
                io.on_echo(node, at, now.time);
                shards.clock.on_echo(node, wall_ms, Time(at));
            }
            (Control::Vitals(vitals), Some(node)) => io.on_vitals(node, vitals, now.time),
            // All other messages count only from a member.
            (_, None) => {}
        }
    }

    /// Makes a link with a checked hello the peer's main link, and sends what the peer may have
    /// missed.
    fn link_up(&mut self, conn: ConnId, hello: Hello, now: Now) {
        let node = hello.from;
        let Some(peer) = self.io.peers.map.get_mut(&node) else { return };
        // The peer has given up its former link, on which packets may have been lost.
        if let Some(old) = peer.link.take() {
            self.io.outputs.push(Output::Close { conn: old });
            self.cluster.unknown_disks.remove(&old);
            if let Some(link) = self.io.links.remove(old) {
                self.cluster.on_link_down(&link);
            }
            self.link_lost(node, now);
        }
        if let Some(peer) = self.io.peers.map.get_mut(&node) {
            peer.on_up(conn, hello);
            // The peer sends no request before it has this node's hello.
            peer.transit.on_echo(now.time, now.time);
        }
        self.shards.clock.on_new_link(node);
        self.cluster.send_map(&self.facts, &mut self.io, node);
        send_skips(&mut self.io, &self.shards, node);
        self.cluster.send_addresses(&mut self.io, node);
        self.cluster.send_stop_ticket(&mut self.io, node);
        self.io.notifications.map_may_change = true;
        // The peer's disk may be an older copy. A shard whose only replica is there then goes on in
        // a lower term than this node knows, and its leader would be ignored as stale.
        let members = &self.facts.members;
        let alone = members.votes_of(node).filter(|shard| members.has_one_replica(*shard));
        alone.for_each(|shard| self.shards.leaders.reset(shard));
        self.io.notice(Notice::Link { node, up: true });
        // A leader warns the holders of read leases before it wakes a blocked client. Such a
        // warning may have been lost with the former link, so a new link counts as one (P37).
        self.shards.on_waking(|_| true, now.time);
        self.shards.notify_rafts_of_peer(&self.facts, &mut self.io, node, Input::PeerAlive, now);
        // This peer may be the last whose report on this node's disk the replicas have waited for.
        self.cluster.start_if_confirmed(&self.facts, &mut self.io, &mut self.shards, now);
    }

    /// Notifies every part that has used the main link to a node.
    fn link_lost(&mut self, node: NodeId, now: Now) {
        self.io.notice(Notice::Link { node, up: false });
        self.io.notifications.map_may_change = true;
        for conn in self.io.links.snapshot_links(node) {
            self.close_link(conn, now);
        }
        self.shards.notify_rafts_of_peer(&self.facts, &mut self.io, node, Input::PeerGone, now);
        self.shards.forget_registrations_of(node);
        self.shards.update_growth_limits(&self.facts, &mut self.io, now);
        self.requests.on_peer_lost(node, now.time);
        self.clients.on_peer_lost(node);
    }

    /// Closes a link and warns the operator with the reason.
    pub(crate) fn drop_link(&mut self, conn: ConnId, reason: &str, now: Now) {
        if let Some(link) = self.io.links.get(conn) {
            let who =
                link.node.map_or("an unknown node".to_string(), |node| format!("node {node}"));
            let text = format!("a link with {who} is closed: {reason}");
            if link.node.is_some_and(|node| self.io.peers.link(node) == Some(conn)) {
                self.io.notice(Notice::Warning(text));
            } else {
                // A refused node redials several times a second, so the warning is given once.
                self.cluster.founding.warn(text);
                self.after_founding(now);
            }
        }
        self.close_link(conn, now);
    }

    /// Closes a link without a warning. The driver reports no end of a connection that the node
    /// closes, so the node handles that end at once.
    pub(crate) fn close_link(&mut self, conn: ConnId, now: Now) {
        self.io.outputs.push(Output::Close { conn });
        self.on_closed(conn, now);
    }

    /// Handles the end of any connection: a client's, a link's, or one that was neither yet.
    pub(crate) fn on_closed(&mut self, conn: ConnId, now: Now) {
        let Some(link) = self.io.links.remove(conn) else {
            let Self { facts, io, shards, requests, clients, .. } = self;
            return clients.close(facts, io, shards, requests, conn, Closing::Broken);
        };
        self.cluster.unknown_disks.remove(&conn);
        self.shards.on_snapshot_link_lost(&self.facts, &mut self.io, conn, now);
        self.cluster.on_link_down(&link);
        // Only the end of a peer's main link, or of the dial for that link, changes the peer. No
        // part has used a link that never came up, so a failed dial only schedules the next one.
        let Some(node) = link.node else { return };
        let Some(peer) = self.io.peers.map.get_mut(&node) else { return };
        if peer.link == Some(conn) {
            peer.on_down(now.time);
            self.link_lost(node, now);
        } else if peer.dialing == Some(conn) {
            peer.on_down(now.time);
        }
    }
}

#[cfg(test)]
mod tests;
