//! The read-only view of the cluster that checkers get.

use flotilla_node::Status;
use flotilla_shard::Membership;

use crate::clock::Micros;
use crate::config::Config;
use crate::hosts::Hosts;
use crate::machine::Machine;
use crate::network::Network;

/// The cluster at one moment. A view offers no way to change a machine, to draw a random number or
/// to schedule an event, so a checker cannot change the course of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct View<'a> {
    pub(crate) config: &'a Config,
    pub(crate) now: Micros,
    pub(crate) machines: &'a [Machine],
    pub(crate) hosts: &'a Hosts,
    pub(crate) network: &'a Network,
}

impl<'a> View<'a> {
    /// The membership as a machine's node knows it, if the node runs and is a member.
    pub(crate) fn members_of(self, at: usize) -> Option<&'a Membership> {
        let members = self.machines[at].process.as_ref()?.node.members();
        (!members.nodes.is_empty()).then_some(members)
    }

    /// The status of a machine's node, if the node runs.
    pub(crate) fn status_of(self, at: usize) -> Option<Status> {
        let machine = &self.machines[at];
        Some(machine.process.as_ref()?.node.status(machine.clocks.read(self.now)))
    }
}
