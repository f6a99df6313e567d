//! The start options of a boot, the nodes' addresses, and the place of a blank node in a founded
//! cluster (P21, P22).
//!
//! A node starts either with a *list* of all nodes (`flotilla run`), or with a few seeds
//! (`flotilla serve`). A blank node learns of a founded cluster from a member, its *witness*. The
//! blank node then takes the place of the member that had its address, whose disk counts as wiped
//! (`disks.rs`), or asks to join under a new number (`joining.rs`). Either way the node stores the
//! cluster and restarts, since its number may change.
//!
//! Addresses are not replicated: each node stores the ones that it hears (`addresses.rs`).
//! A member is *displaced* if another node has joined at its address.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_node_base::options::Options;
use flotilla_node_io::transport::codec::{Announced, Directory, Hello};
use flotilla_shard::{FoundingRecord, Membership, NodeId};

use super::{Founding, Output};

/// The command line options of this boot.
#[derive(Clone, Debug)]
pub struct Start {
    /// The node's address in this boot.
    pub(super) address: String,
    /// Whether the node may propose a founding now.
    pub(super) may_found: bool,
    /// Whether the node joins a cluster that does not know it.
    pub(super) joins: bool,
    /// The seeds; none for a node that was given a list.
    seeds: Vec<String>,
    /// The other seeds, or nodes of the list, that have not answered with the same list yet.
    pub(super) unheard_seeds: BTreeSet<String>,
}

/// The founded node from which a blank node learns of the cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct Witness {
    /// The witness's cluster map, and the addresses that nodes have announced.
    pub(crate) directory: Directory,
    /// Whether the blank node dialled the witness, at an address from its own command line.
    pub(crate) was_dialed: bool,
    /// The epoch of the witness's seeds.
    pub(crate) seeds_epoch: u64,
}

/// Whether an address has a host name and no IP address.
pub(crate) fn is_name(address: &str) -> bool {
    address.parse::<core::net::SocketAddr>().is_err()
}

impl Start {
    /// Returns the start options of a node at this address.
    pub fn of(options: &Options, address: &str) -> Self {
        let listed = Self::listed(address.to_owned());
        match &options.serve {
            Some(serve) => {
                // A seed may found only after a wait, in which an existing cluster can reach it.
                Self { may_found: false, joins: true, seeds: serve.seeds.clone(), ..listed }
            }
            None => listed,
        }
    }

    /// Returns the start options of a node that was given a list with its address.
    pub(super) fn listed(address: String) -> Self {
        Self {
            address,
            may_found: true,
            joins: false,
            seeds: Vec::new(),
            unheard_seeds: BTreeSet::new(),
        }
    }

    /// Returns the member whose place a blank node at this address takes. An IP address may have
    /// been reassigned to another machine, so it counts only if a list of the operator names it.
    pub(super) fn place_in(
        &self,
        members: &Membership,
        record: &FoundingRecord,
        witness: &Witness,
    ) -> Option<NodeId> {
        let address = &self.address;
        // A node that does not join was started with a list, which has its address.
        let is_listed = !self.joins || self.seeds.contains(address);
        let mut here = members.node_ids().filter(|node| {
            address_in(&witness.directory.addresses, members, *node) == address
                && (is_listed || is_name(address) || record.layout.address(*node) == Some(address))
        });
        here.next()
    }
}

impl Witness {
    /// Returns the membership as the witness knows it.
    pub(super) fn members(&self, record: &FoundingRecord) -> Membership {
        let stored = self.directory.map.as_ref().and_then(|map| map.membership.clone());
        stored.unwrap_or_else(|| Membership::founded(record))
    }
}

impl Founding {
    /// Sets the start options of this boot.
    pub fn at(mut self, mut start: Start) -> Self {
        start.unheard_seeds = self.state.seeds.addresses.iter().cloned().collect();
        start.unheard_seeds.remove(&start.address);
        if start.joins {
            // Seeds are no list of all nodes: there is nothing to compare.
            self.outputs.retain(|output| !matches!(output, Output::Warning(_)));
        }
        Self { start, ..self }
    }

    /// Allows or forbids a blank node to propose a founding.
    pub(crate) fn allow_founding(&mut self, may_found: bool) {
        self.start.may_found = may_found;
        self.advance();
    }

    /// Whether this blank node has met a founded cluster that it is to join.
    pub(crate) fn wants_to_join(&self) -> bool {
        self.wants_to_join && !self.state.founded
    }

    /// Whether a hello comes from a blank node that has just been made a member.
    pub(super) fn is_joining(&self, hello: &Hello) -> bool {
        let members = self.state.map.as_ref().and_then(|map| map.membership.as_ref());
        hello.cluster.is_none() && members.is_some_and(|it| it.node_of(hello.storage_id).is_some())
    }

    /// Returns the addresses that nodes have announced.
    pub(crate) fn addresses(&self) -> &BTreeMap<NodeId, Announced> {
        &self.state.addresses
    }

    /// Returns the latest address of a member.
    pub fn address_of<'a>(&'a self, members: &'a Membership, node: NodeId) -> &'a str {
        address_in(&self.state.addresses, members, node)
    }

    /// Stores an address that a node has announced.
    pub(crate) fn store_address(&mut self, node: NodeId, announced: Announced) {
        self.state.addresses.insert(node, announced);
        self.state.displaced.remove(&node);
        self.log();
    }

    /// Forgets the displaced members that have returned, and returns the others.
    pub(crate) fn review_displaced(
        &mut self,
        is_back: impl Fn(NodeId) -> bool,
    ) -> &BTreeSet<NodeId> {
        if self.state.displaced.extract_if(.., |node| is_back(*node)).count() > 0 {
            self.log();
        }
        &self.state.displaced
    }

    /// Restarts the node as soon as its state is durable. The restart follows the next write that
    /// completes, so the caller must have changed the state, or change it next.
    pub(crate) fn restart(&mut self, reason: String) {
        self.renewing = Some(reason);
    }

    /// Restarts this blank node as member `me`, since the map names its disk.
    pub(super) fn join_as(&mut self, me: NodeId, record: FoundingRecord, witness: &Witness) {
        if !self.state.founded {
            self.restart(format!("joined cluster {} as node {me}", record.cluster_id()));
            self.become_member(me, record, witness);
        }
    }

    /// Makes this blank node a member of a founded cluster, durably.
    pub(super) fn become_member(&mut self, me: NodeId, record: FoundingRecord, witness: &Witness) {
        let members = witness.members(&record);
        self.state.me = me;
        self.state.address.clone_from(&members.member(me).expect("`me` is a member").address);
        self.state.addresses.clone_from(&witness.directory.addresses);
        self.state.seeds.epoch = witness.seeds_epoch;
        self.layout = record.layout.clone();
        self.state.agree_to(record);
        // The first version of the map follows from the record, and is not stored.
        if let Some(map) = witness.directory.map.clone().filter(|map| map.version > 1) {
            self.state.require_level(map.level);
            self.state.map = Some(map);
        }
        // Nobody knows to which replicas the data in a log without a node state belongs.
        self.state.clears = self.state.forgot;
        self.state.founded = true;
        self.state.forgot = false;
        self.log();
    }
}

/// Returns the address that a member announced last, or else the address that it joined with.
pub(super) fn address_in<'a>(
    addresses: &'a BTreeMap<NodeId, Announced>,
    members: &'a Membership,
    node: NodeId,
) -> &'a str {
    let announced = addresses.get(&node).map(|announced| &announced.address);
    announced.or(members.member(node).map(|member| &member.address)).map_or("", String::as_str)
}
