//! Events that concern all parts of a node: the founding, and changes of the membership.
//!
//! The founding record names the nodes, the shards and the first slot map (P1).
//! `node-cluster/founding` is the protocol that agrees on the record, as a state machine whose
//! outputs this module executes. Later, the meta shard replicates the *membership*: the nodes, and
//! the voters of each shard.
//!
//! A lower part never calls a higher one, and leaves a notification instead. The
//! node calls [`Node::dispatch_notifications`] after each step that may have left one.

use flotilla_node_base::event::{Notice, Now};
use flotilla_node_clients::leaving::LastMap;
use flotilla_node_cluster::founding::Output as FoundingOutput;
use flotilla_node_io::transport::peers::{Peer, Peers};
use flotilla_shard::{FoundingRecord, Layout, META, Membership, NodeId};

use crate::node::Node;

impl Node {
    /// Dispatches the notifications that parts have left for higher parts.
    #[inline]
    pub(crate) fn dispatch_notifications(&mut self, now: Now) {
        if self.cluster.changes.has_any() || self.cluster.founding.has_outputs() {
            self.notify_cluster(now);
        }
    }

    #[cold]
    fn notify_cluster(&mut self, now: Now) {
        if let Some((shard, incarnation)) = self.cluster.changes.fenced.take() {
            self.cluster.on_fenced(&self.facts, &mut self.shards, shard, incarnation);
        }
        if let Some(before) = self.cluster.changes.members_before.take() {
            self.on_members_changed(&before, now);
        }
        for (conn, reason) in std::mem::take(&mut self.cluster.changes.refused_links) {
            self.drop_link(conn, reason, now);
        }
        self.after_founding(now);
    }

    /// Executes the outputs of the founding protocol.
    pub(crate) fn after_founding(&mut self, now: Now) {
        // An output may cause more outputs.
        loop {
            let outputs = self.cluster.founding.take_outputs();
            if outputs.is_empty() {
                return;
            }
            for output in outputs {
                match output {
                    FoundingOutput::Log(state) => {
                        self.shards.log_writes.log_state(state.encode());
                        self.refuse_former_disks();
                    }
                    FoundingOutput::Announce => {
                        self.cluster.announce(&self.facts, &mut self.io, now);
                    }
                    FoundingOutput::Founded(record) => self.join(record, now),
                    FoundingOutput::Fatal(text) => self.io.notice(Notice::Fatal(text)),
                    FoundingOutput::Renewed(reason) => self.io.notice(Notice::Restart(reason)),
                    FoundingOutput::Warning(text) => self.io.notice(Notice::Warning(text)),
                }
            }
        }
    }

    /// Closes the links to machines whose disks a newer one has replaced since they connected. A
    /// node listens only to a member's highest disk number, or one member could vote twice (P4).
    fn refuse_former_disks(&mut self) {
        for conn in self.io.peers.map.values().filter_map(|peer| peer.link) {
            let Some(hello) = self.io.links.get(conn).and_then(|it| it.hello.as_ref()) else {
                continue;
            };
            if self
                .cluster
                .founding
                .disk_of(hello.from)
                .is_some_and(|(number, _)| number > hello.disk)
            {
                let reason = "another data directory has replaced the peer's";
                self.cluster.changes.refused_links.push((conn, reason));
            }
        }
    }

    /// Puts the founding record in force: once the cluster is founded, and at each later start. The
    /// node gets its first slot map, its request queues and its peers.
    ///
    /// The replicas start only once the peers have confirmed that this disk is no older image, or
    /// have had their time to say so (P4).
    pub(crate) fn join(&mut self, record: FoundingRecord, now: Now) {
        self.io.notice(Notice::Founded { cluster: record.cluster_id().to_string() });
        self.facts.data_shards = record.shard_ids().filter(|shard| *shard != META).collect();
        self.adopt_layout(&record.layout, now);
        let Self { facts, io, cluster, .. } = self;
        facts.map = Some(record.map.clone());
        facts.record = Some(record);
        cluster.begin_with_map(facts, io);
        self.requests.open_queues(&self.facts);
        self.follow_members(now);
        self.warn_of_ignored_flags();
        let Self { facts, io, shards, cluster, .. } = self;
        cluster.begin_rollback_check(facts, io, now);
        for (conn, reason) in cluster.check_earlier_hellos(facts, io, shards, now) {
            self.drop_link(conn, &reason, now);
        }
        self.cluster.start_if_confirmed(&self.facts, &mut self.io, &mut self.shards, now);
    }

    /// Warns of flags that count only for a new cluster, if this cluster differs from them.
    fn warn_of_ignored_flags(&mut self) {
        let facts = &self.facts;
        let io = &mut self.io;
        let shards = facts.data_shards.len();
        if let Some(asked) = facts.options.asked_shards.filter(|asked| *asked != shards) {
            io.notice(Notice::Warning(format!(
                "--shards {asked} has no effect: this cluster was founded with --shards {shards}. \
                 `flotilla set shards {asked}` changes the number"
            )));
        }
        if let Some((asked, replicas)) =
            facts.options.asked_replicas.zip(facts.members.settings.replicas)
            && asked != replicas
        {
            io.notice(Notice::Warning(format!(
                "--replicas {asked} has no effect: this cluster's setting is {replicas}. \
                 `flotilla set replicas {asked}` changes it"
            )));
        }
    }

    /// Adopts the founding record's layout. Peers linked under another layout say hello again.
    fn adopt_layout(&mut self, layout: &Layout, now: Now) {
        let same = *layout == self.facts.layout;
        // With the same layout only the links to strangers close. With another one all do, since
        // the node numbers may differ.
        for conn in self.io.links.ids(same) {
            self.close_link(conn, now);
        }
        if !same {
            self.facts.layout = layout.clone();
            self.io.peers = Peers::of(layout, self.facts.me);
        }
    }

    /// Updates the peers to match the membership: dials nodes that have joined, and closes the
    /// links to nodes that have left. If this node has left, it keeps no peer.
    pub(crate) fn follow_members(&mut self, now: Now) {
        let has_left = !self.facts.members.node_ids().any(|node| node == self.facts.me);
        if !has_left {
            // A draining node has no replicas left, and points its cluster clients at the others by
            // this map. Once the node has left, it keeps the last one.
            let map = || LastMap {
                status: self.status(now),
                roles: self.shards.roles(&self.facts, &self.io),
            };
            let last_map = self.facts.run_state.is_draining.then(map);
            self.clients.set_last_map(last_map);
        }
        let others =
            self.facts.members.node_ids().filter(|node| *node != self.facts.me && !has_left);
        let others: Vec<NodeId> = others.collect();
        let gone = self.io.peers.map.keys().filter(|node| !others.contains(node));
        for node in gone.copied().collect::<Vec<_>>() {
            for conn in self.io.links.links_with(node) {
                self.close_link(conn, now);
            }
            self.io.peers.map.remove(&node);
        }
        for node in others {
            let address = self.cluster.founding.address_of(&self.facts.members, node);
            let peer = self.io.peers.map.get_or_insert(node, || Peer::new(String::new(), false));
            // Exactly one end of a link dials: the node with the lower number. Addresses can't
            // decide, since two nodes may disagree on them.
            peer.is_dialed = self.facts.me < node;
            let seeds = self.cluster.founding.seeds();
            peer.has_doubtful_address =
                seeds.epoch > 0 && !seeds.addresses.iter().any(|seed| seed == address);
            // A new address never closes a working link (P21).
            if peer.link.is_none() && peer.address != address {
                peer.move_to(address.to_owned(), now.time);
            }
        }
        if has_left {
            let replicas = self.shards.replicas.values().map(|it| (it.shard, it.id));
            for replica in replicas.collect::<Vec<_>>() {
                self.cluster.delete_replica(&self.facts, &mut self.io, &mut self.shards, replica);
            }
        }
    }

    /// Handles a membership change in the cluster map.
    fn on_members_changed(&mut self, before: &Membership, now: Now) {
        self.follow_members(now);
        self.requests.open_queues(&self.facts);
        self.shards.forget_reports(&self.facts, before);
        self.shards.follow_preferred_leaders(&self.facts, before, now.time);
        self.shards.update_growth_limits(&self.facts, &mut self.io, now);
    }
}
