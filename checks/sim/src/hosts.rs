//! The addresses of the machines, and the nodes that run on them.

use std::collections::{BTreeMap, BTreeSet};

use flotilla_node::Options;
use flotilla_shard::{Layout, NodeId, Slot};

use crate::clock::Micros;
use crate::layout::PLAIN_PORT;

/// The zones in the scenario `LostZones`.
pub(crate) const ZONE_OF_MACHINE: [&str; 7] = ["a", "a", "a", "b", "c", "a", "b"];

/// The zones in the scenario `Growth`, which the machines join in turn.
pub(crate) const EVEN_ZONES: [&str; 3] = ["a", "b", "c"];

/// The addresses of the machines, and their node ids.
#[derive(Debug)]
pub(crate) struct Hosts {
    /// By machine.
    pub(crate) addresses: Vec<String>,
    /// The number of addresses assigned so far.
    given: usize,
    /// The machine that has or had each node id.
    pub(crate) machines: BTreeMap<NodeId, usize>,
    /// The machines that are not started before they join.
    pub(crate) spare: BTreeSet<usize>,
    /// The machines that have left once, and so found no cluster.
    pub(crate) have_left: BTreeSet<usize>,
    /// The seeds with which each machine was last started.
    pub(crate) seeds: BTreeMap<usize, Vec<String>>,
    /// The machines that start with a layout, id and options of their own.
    pub(crate) command_lines: BTreeMap<usize, (Layout, NodeId, Options)>,
    /// The id of the cluster that was founded first.
    pub(crate) cluster: Option<String>,
    /// The machines that have lost a link, each with the node at its other end.
    pub(crate) links_lost: BTreeSet<(usize, NodeId)>,
    /// By machine; empty unless the scanner uses cluster ports.
    pub(crate) announced: BTreeMap<usize, Announced>,
}

/// The primaries that a node announces to cluster clients.
#[derive(Debug, Default)]
pub(crate) struct Announced {
    /// The first slot of each range, with its primary.
    pub(crate) primaries: Vec<(Slot, NodeId)>,
    /// The time of the last change.
    pub(crate) since: Micros,
}

impl Hosts {
    pub(crate) fn new(layout: &Layout, joiners: usize) -> Self {
        let (founders, all) = (layout.nodes.len(), layout.nodes.len() + joiners);
        Self {
            addresses: layout.nodes.iter().cloned().chain((founders..all).map(name)).collect(),
            given: all,
            machines: layout.node_ids().zip(0..).collect(),
            spare: (founders..all).collect(),
            have_left: BTreeSet::new(),
            seeds: BTreeMap::new(),
            command_lines: BTreeMap::new(),
            cluster: None,
            links_lost: BTreeSet::new(),
            announced: BTreeMap::new(),
        }
    }

    /// Gives a machine an address that none has had.
    pub(crate) fn rename(&mut self, at: usize) {
        self.addresses[at] = name(self.given);
        self.given += 1;
    }
}

/// A host name, or for every third number an IP address: a blank node treats the two differently.
fn name(number: usize) -> String {
    if number % 3 == 2 {
        format!("10.1.{}.{}:{PLAIN_PORT}", number / 256, number % 256)
    } else {
        format!("host-{}:{PLAIN_PORT}", number + 1)
    }
}
