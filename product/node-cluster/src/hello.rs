//! The handshake of a link: identifies the other end, and checks that it belongs to this cluster.
//! Also receives the founding messages that follow. `node/link_events.rs` calls this module for
//! those packets, and after an error closes the link before it reads another packet.
//!
//! In a hello, `storage_id` names the data directory, and `disk` counts the node's replaced disks.
//! `incarnation` counts boots, and `nonce` tells two boots with one count apart. A node that is not
//! founded yet counts as blank here, and its hello names no cluster.
//!
//! | from | packet |
//! |---|---|
//! | both, if links need a secret | Challenge (`node-io/transport/authentication.rs`) |
//! | the dialling node | Hello: its node, disk and boot, and its knowledge of the receiver's disk |
//! | the dialled node | Hello, the *answer* |
//! | both | Founding: the sender's progress in the founding, or the record (`founding_gossip.rs`) |
//!
//! An *introduction* is a short link that exchanges addresses after the hellos (`addresses.rs`).
//!
//! # Checks
//! `Cluster::on_hello` checks, in this order:
//!
//! 1. The proof of the secret, before anything is believed.
//! 2. The link's format, and the feature levels: each binary must know the formats and commands
//!    that the other node's disk requires.
//! 3. Copies: whether one of the nodes is of a clone of the cluster (`founding/seeds.rs`), and
//!    whether two processes run with copies of one disk (`addresses.rs`).
//! 4. The sender's role (`Founding::role`): a peer, a stranger, or an error such as another
//!    cluster.
//! 5. This node's own disk, against the sender's knowledge (`rollback_detection.rs`).
//!
//! A dialled node that finds an incompatibility in step 2, or a copy in step 3, answers before it
//! closes the link, so that both sides can tell their operators why.
//!
//! # Strangers
//! A *stranger* has passed step 1, but is not accepted as the member that its hello names: it has
//! another list of nodes or an outdated disk, the dial was meant for another node, or the link is
//! an introduction. Its link carries no Raft messages and no requests. Its hello still counts where
//! the nodes could not recover otherwise:
//!
//! | a stranger | and so | because |
//! |---|---|---|
//! | names any cluster | delays this blank node's founding | that cluster may be the one to join |
//! | is of this cluster, on a disk that is not replaced | updates its node's address | a node that has moved calls by an introduction |
//! | is of this cluster, on a replaced disk | makes the shards prove their quorums | that disk waits to hear whether its successor is needed |
//! | is of this cluster, and reports on this node's disk | may renew this disk, or make it wait | a disk that is outdated itself has still seen what it reports |

use flotilla_node_base::event::{ConnId, Now};
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_node_io::transport::codec::{
    FORMAT, Hello, LinkError, OLDEST_FORMAT, Packet, PacketKind, Purpose, SEEDS_FORMAT,
};
use flotilla_node_io::transport::links::Link;
use flotilla_node_shards::Shards;
use flotilla_raft::Time;
use flotilla_shard::{NodeId, StorageId};

use crate::Cluster;
use crate::founding::{FoundingMessage, PeerRole, Witness};

/// The maximum size of a packet before the link is known to belong to the cluster, bytes: enough
/// for a founding record, which strangers must receive.
const STRANGER_BYTES_MAX: usize = 1 << 20;

impl Cluster {
    /// Whether a link has sent too much of one packet. The limit holds unless the link is
    /// *admitted*: this node is founded, and the other end is a member on its newest known disk.
    pub fn is_oversized_from_stranger(&self, io: &Io, conn: ConnId) -> bool {
        io.links.get(conn).is_some_and(|link| {
            link.reader.unfinished() > STRANGER_BYTES_MAX
                && (link.stranger
                    || !link.hello.as_ref().is_some_and(|hello| self.founding.admits(hello)))
        })
    }

    /// Sends the hello on a link that this node has dialled.
    pub fn greet(&self, facts: &Facts, io: &mut Io, conn: ConnId, now: Now) {
        let Some(link) = io.links.get(conn) else { return };
        // An introduction dials an address and expects no particular node, so its hello names this
        // node as the receiver.
        let mut hello = self.hello(facts, io, (link.node.unwrap_or(facts.me), link.purpose), now);
        // The operator has named this address, so a node of any release may answer there.
        if self.leads_to_seed(conn) {
            hello.oldest_format = OLDEST_FORMAT;
        }
        send_hello(facts, io, conn, &hello, now);
    }

    /// Handles a challenge: a random text that the proof in this node's hello must cover. An empty
    /// challenge means that the other node refuses the link. An error closes the link.
    pub fn on_challenge(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        conn: ConnId,
        nonce: &[u8],
        now: Now,
    ) -> Result<(), String> {
        // `Ok(true)`: this node has dialled and has both challenges, so its hello is due.
        let is_due = io.on_challenge(facts, conn, nonce, now);
        if is_due.inspect_err(|reason| self.note_refusal(reason.clone(), now.time))? {
            self.greet(facts, io, conn, now);
        }
        Ok(())
    }

    /// Records that a founded node refuses this blank node.
    pub fn on_refused(&mut self, facts: &Facts, reason: String, now: Time) {
        if facts.record.is_none() {
            self.note_refusal(reason.clone(), now);
            self.founding.warn(reason);
        }
    }

    /// Stores a refusal among the *objections*, the reasons that `FLOTILLA STATUS` shows for a
    /// missing founding. Objections are kept by the sender's disk. A refusal names no disk, so all
    /// refusals share the default id.
    fn note_refusal(&mut self, reason: String, now: Time) {
        self.objections.note(StorageId::default(), Some(reason), now);
    }

    /// Returns this node's hello to the node `to`. `node-io/transport/codec/hello.rs` describes the
    /// fields.
    pub fn hello(
        &self,
        facts: &Facts,
        io: &Io,
        (to, purpose): (NodeId, Purpose),
        now: Now,
    ) -> Hello {
        let (disk, storage_id) = self.founding.own_disk();
        let seeds = self.founding.seeds().clone();
        Hello {
            format: FORMAT,
            // A release that knows no epochs would take a clone's node for its own.
            oldest_format: if seeds.epoch == 0 { OLDEST_FORMAT } else { SEEDS_FORMAT },
            levels: self.founding.levels(),
            map_version: facts.map_version(),
            purpose,
            layout_digest: self.founding.layout_digest(),
            from: facts.me,
            to,
            storage_id,
            incarnation: facts.origin.incarnation,
            nonce: facts.origin.nonce,
            lane: facts.origin.lane,
            cluster: self.founding.cluster(),
            cluster_port: facts.ports.cluster,
            http_port: facts.ports.http,
            disk,
            known: self.known_disk(facts, io, to, now.time),
            address: facts.address.clone(),
            // Only the answer of step 3 names another process on the receiver's disk.
            duplicate: String::new(),
            seeds,
        }
    }

    /// Sends the hello to a node that has dialled, so that the dialling node can run its checks
    /// too. Does nothing on a link that this node has dialled, where its hello went first.
    fn answer_hello(
        &self,
        facts: &Facts,
        io: &mut Io,
        conn: ConnId,
        to: (NodeId, Purpose),
        now: Now,
    ) {
        if io.links.get(conn).is_some_and(|link| !link.dialed) {
            let hello = self.hello(facts, io, to, now);
            send_hello(facts, io, conn, &hello, now);
        }
    }

    /// Handles the other end's hello. Returns the hello of a peer, whose link the caller then puts
    /// to use. Returns `None` for a stranger, for an introduction, and if the link is gone. An
    /// error closes the link.
    pub fn on_hello(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        shards: &mut Shards,
        conn: ConnId,
        packet: &Packet,
        now: Now,
    ) -> Result<Option<Hello>, String> {
        // Step 1, and the format of step 2.
        let hello = match Hello::decode(io.verify_hello(facts, conn, &packet.body, now)?) {
            Ok(hello) => hello,
            Err(error @ LinkError::Format { .. }) => {
                // The sender's number can't be read in an unknown format. Any number will do in the
                // answer, since the sender rejects the answer's format before it reads a number.
                let to = (NodeId::at(0), Purpose::Main);
                self.answer_hello(facts, io, conn, to, now);
                return Err(error.to_string());
            }
            Err(error) => return Err(error.to_string()),
        };
        let Some(link) = io.links.get(conn) else { return Ok(None) };
        if link.hello.is_some() {
            return Err("the other node sent two hellos".to_string());
        }
        let was_dialed = link.dialed;
        // Until the hello, only a dialled link has a node.
        let dialed_node = link.node;
        let to = (hello.from, hello.purpose);
        // Step 2: the feature levels.
        if let Err(reason) = self.founding.check_levels(&hello) {
            let objection = Some(format!("{} answers, but {reason}", hello.address));
            self.objections.note(hello.storage_id, objection, now.time);
            self.answer_hello(facts, io, conn, to, now);
            return Err(reason);
        }
        // Step 3, clones. No later step may see their hellos, which would move a member's address,
        // or make its disk look outdated.
        if let Err(reason) = self.refuse_clone(io, conn, &hello, now.time) {
            self.answer_hello(facts, io, conn, to, now);
            return Err(reason);
        }
        // Step 3, this node's disk: the other end says that an earlier process runs with that disk.
        // Only an answer says so. So this node has dialled and sent its hello, and owes no answer.
        if !hello.duplicate.is_empty() && hello.cluster == self.founding.cluster() {
            return Err(self.wait_for_duplicate(facts, io, &hello.duplicate, now));
        }
        // Step 3, the sender's disk: an earlier process runs with that disk. The answer names that
        // process, and makes the sender wait.
        if let Some(duplicate) = self.duplicate_of(facts, io, &hello) {
            let reason =
                format!("{} has a copy of the disk that runs at {duplicate}", hello.address);
            let answer = Hello { duplicate, ..self.hello(facts, io, to, now) };
            if !was_dialed {
                send_hello(facts, io, conn, &answer, now);
            }
            return Err(reason);
        }
        // A cluster exists already, so a blank seed must not found another. This comes before step
        // 4, which may propose a founding. The sender's role does not matter: to a blank node, a
        // member is often a stranger.
        if hello.cluster.is_some() {
            self.postpone_founding(facts, now.time);
        }
        let is_introduction = hello.purpose == Purpose::Introduction;
        // Step 4.
        let role = self.founding.on_hello(&hello, dialed_node)?;
        self.note_older_disk(&hello, now.time);
        let stranger = role == PeerRole::Stranger;
        let Some(link) = io.links.get_mut(conn) else { return Ok(None) };
        // The link gets its role before step 5, but carries nothing yet: the caller uses the link
        // only after `Ok`, and closes it after an error.
        link.stranger = stranger;
        link.purpose = hello.purpose;
        link.hello = Some(hello.clone());
        if !stranger {
            link.node = Some(hello.from);
        }
        // The answer tells the sender what this node had seen of the sender's disk before this
        // link, so that the sender can detect a rollback. `record_boot` below replaces that boot by
        // the one in this hello. Step 5 may fail, and the sender needs the answer even then.
        self.answer_hello(facts, io, conn, to, now);
        // `on_introduction` has its own step 5, and sends the addresses or the founding record.
        if is_introduction {
            return self.on_introduction(facts, io, shards, conn, &hello, now).map(|()| None);
        }
        self.note_address(io, &hello, now.time);
        // Step 5. Like `note_address`, this ignores a sender that is not of this node's cluster.
        self.check_own_disk(facts, io, shards, &hello, now)?;
        if !stranger {
            // A stranger's boot must not pass for the boot of the member whose number it uses.
            self.founding.record_boot(&hello);
        }
        self.send_founding(facts, io, conn, now);
        Ok(if stranger { None } else { Some(hello) })
    }

    /// Tells the founding that a link has ended, if the link's hello was accepted.
    pub fn on_link_down(&mut self, link: &Link) {
        let Some(hello) = &link.hello else { return };
        let role = if link.stranger { PeerRole::Stranger } else { PeerRole::Peer };
        self.founding.on_link_down(hello, role);
    }

    /// Handles a founding message, from a peer or a stranger. `founding/mod.rs` decides what the
    /// message changes. An error means a malformed message, and closes the link.
    pub fn on_founding(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        conn: ConnId,
        body: &[u8],
        now: Now,
    ) -> Result<(), LinkError> {
        let Some(link) = io.links.get(conn) else { return Ok(()) };
        // The caller has already closed a link that sends this packet before its hello.
        let Some(hello) = &link.hello else { return Ok(()) };
        let from = hello.from;
        if self.founding.accepts_messages() {
            let mut message = FoundingMessage::decode(body)?;
            // This blank disk may be about to replace a former disk of this node. The sender lists
            // the shards that have proven no quorum without the former disk. Such a shard blocks
            // the replacement, since that disk may only be unmounted. If the operator has declared
            // the disk lost, waiting helps no shard, so the list is ignored.
            if let FoundingMessage::Founded(_, leaderless) = &mut message
                && facts.options.former_disk_is_lost
            {
                leaderless.clear();
            }
            // The witness is the sender. If founded, it has sent its cluster map and addresses, the
            // `directory`, ahead of the record.
            let witness = Witness {
                directory: link.directory.clone(),
                was_dialed: link.dialed,
                seeds_epoch: hello.seeds.epoch,
            };
            self.founding.on_message(hello, message, &witness);
            self.objections.note(hello.storage_id, self.founding.take_objection(), now.time);
        }
        // The message may mean that the sender has just become founded. Until then the sender has
        // dropped this node's other packets, so this node repeats them. The first is the *ticket*
        // by which a stopping node announces its stop (`stopping.rs`). A stranger's `from` may be
        // wrong, but at worst repeats the ticket on a member's own link.
        self.repeat_stop_ticket(io, from);
        if let Some(peer) = io.peers.map.get_mut(&from)
            && peer.link == Some(conn)
        {
            // The *announcement* lists the shards that this node leads. 0 means that none was sent
            // on this link, so the next flush sends the current one.
            peer.announcement_sent = 0;
            self.send_map(facts, io, from);
        }
        Ok(())
    }
}

fn send_hello(facts: &Facts, io: &mut Io, conn: ConnId, hello: &Hello, now: Now) {
    let mut body = Vec::new();
    hello.encode(&mut body);
    io.sign_hello(facts, conn, &mut body);
    io.send_packet(conn, PacketKind::Hello, now, |out| out.extend(body));
}
