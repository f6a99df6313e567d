//! A node with a lease on users, functions and scripts has every acknowledged change (P19).
//!
//! `metadata.rs` sees a stale node only if a client asks that node about the changed record.
//! This check compares versions: of all nodes at each acknowledgement, also of the paused ones, and
//! of each node after its turn. A version is acknowledged once a client has the reply to its
//! change, or a node would give that reply.

use flotilla_kv::{Machine, Metadata};
use flotilla_node::{Freshness, Node};
use flotilla_shard::META;

use super::View;
use crate::clock::Micros;
use crate::config::Config;
use crate::counters::Counters;

/// The versions of the meta shard's records.
#[derive(Debug)]
pub(crate) struct MetadataLeases {
    /// Whether the run is within the limits of P19.
    is_judged: bool,
    /// Each version with the turn in which the first replica has applied it, ascending.
    committed: Vec<(Micros, u64)>,
    acknowledged: u64,
}

impl MetadataLeases {
    pub(super) fn new(config: &Config) -> Self {
        Self { is_judged: config.checks_freshness(), committed: Vec::new(), acknowledged: 0 }
    }

    /// Checks a node after its turn, and all nodes if that node would acknowledge a new version.
    pub(super) fn after_turn(
        &mut self,
        view: View<'_>,
        at: usize,
        counters: &mut Counters,
    ) -> Result<(), String> {
        let Some(process) = &view.machines[at].process else { return Ok(()) };
        if !self.is_judged {
            return Ok(());
        }
        let node = &process.node;
        let metadata = node.table(META).and_then(Machine::metadata);
        let stored = metadata.map_or(0, Metadata::total_version);
        if stored > self.committed_before(Micros::MAX) {
            self.committed.push((view.now, stored));
        }
        // The node has served its clients by this freshness, whatever its clock says.
        if node.users_freshness().0 == Freshness::Current {
            self.check(at, node)?;
        }
        if node.metadata_version() > self.acknowledged {
            self.acknowledge(view, node.acknowledged_version(), counters)?;
        }
        Ok(())
    }

    /// Checks all nodes when a client has the reply to a change that was sent at `sent`. Even a
    /// change without an effect vouches for the version of that moment.
    pub(crate) fn on_reply(
        &mut self,
        view: View<'_>,
        sent: Micros,
        is_new: bool,
        counters: &mut Counters,
    ) -> Result<(), String> {
        if !self.is_judged {
            return Ok(());
        }
        self.acknowledge(view, self.committed_before(sent) + u64::from(is_new), counters)
    }

    fn acknowledge(
        &mut self,
        view: View<'_>,
        version: u64,
        counters: &mut Counters,
    ) -> Result<(), String> {
        if version <= self.acknowledged {
            return Ok(());
        }
        self.acknowledged = version;
        for (at, machine) in view.machines.iter().enumerate() {
            let Some(process) = &machine.process else { continue };
            let (_, until) = process.node.users_freshness();
            if machine.clocks.read(view.now).time < until {
                counters.document_leases_checked += 1;
                self.check(at, &process.node)?;
            }
        }
        Ok(())
    }

    fn check(&self, at: usize, holder: &Node) -> Result<(), String> {
        let (version, acknowledged) = (holder.metadata_version(), self.acknowledged);
        if version < acknowledged {
            return Err(format!(
                "node {} has a lease on version {version} of the users, and {acknowledged} is \
                 acknowledged",
                at + 1
            ));
        }
        Ok(())
    }

    fn committed_before(&self, moment: Micros) -> u64 {
        let earlier = self.committed.iter().rfind(|(at, _)| *at < moment);
        earlier.map_or(0, |(_, version)| *version)
    }
}
