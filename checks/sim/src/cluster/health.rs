//! Questions about the health of the machines, and about the faults that can explain an error.

use super::{BEGIN, Cluster};
use crate::clock::{MILLI, Micros};
use crate::family::{CALM, LOCKS};
use crate::fault::Fault;
use crate::features::Feature;
use crate::layout::{META_VOTERS, position};
use crate::machine::Machine;

impl Cluster {
    /// Whether the cluster is founded, every disk is mounted, and all damage is repaired.
    pub(crate) fn is_intact(&mut self) -> bool {
        for node in 0..self.machines.len() {
            self.machines[node].damaged &= !self.is_durably_whole(node);
        }
        let hurt = |machine: &Machine| {
            machine.damaged || machine.refused.is_some() || machine.away.is_some()
        };
        let mut machines = self.machines.iter().enumerate();
        let founded = machines.all(|(at, it)| it.founded || self.hosts.spare.contains(&at));
        founded && !self.machines.iter().any(hurt)
    }

    /// Whether a running node lacks payloads in its log, or the state of a replica.
    pub(crate) fn lacks_payloads(&self, at: usize) -> bool {
        let shards = self.checkers.voters.keys().copied();
        self.machines[at].process.as_ref().is_some_and(|process| {
            let holes = shards.map(|shard| process.log.holes(shard)).sum::<usize>();
            holes > 0 || !process.node.is_whole()
        })
    }

    /// Whether a node has all its data, in memory and on disk.
    pub(crate) fn is_whole(&self, at: usize) -> bool {
        let repaired = !self.lacks_payloads(at);
        self.machines[at].process.as_ref().is_some_and(|process| {
            let looked = process.log.scrub_rounds() >= process.sound_after;
            repaired && looked && !process.log.needs_frame()
        })
    }

    /// Whether a node is whole, and would still be after a crash now.
    fn is_durably_whole(&mut self, at: usize) -> bool {
        let whole = self.is_whole(at);
        let Some(process) = self.machines[at].process.as_mut() else { return false };
        if !whole || process.node.lacks_snapshot() {
            process.whole_with = None;
            return false;
        }
        let sequence = *process.whole_with.get_or_insert(process.log.sequence());
        process.log.durable_through() >= sequence
    }

    /// Whether a node runs and its whole log is sealed. Damage to an unsealed frame looks like a
    /// torn write, which is a documented limit (P3).
    pub(crate) fn is_at_rest(&self, at: usize) -> bool {
        let process = self.machines[at].process.as_ref();
        process.is_some_and(|process| {
            process.frames.is_empty() && !process.log.needs_seal() && !process.helper.is_busy()
        })
    }

    /// Whether the nodes that `counts` accepts form a quorum of every shard, including shard 0.
    pub(crate) fn has_quorums(&self, counts: impl Fn(usize) -> bool) -> bool {
        let layout = &self.config.layout;
        let data = layout.shard_ids().all(|shard| {
            let replicas = layout.replicas(shard);
            let left = replicas.iter().filter(|node| counts(position(**node))).count();
            left > replicas.len() / 2
        });
        let mut added = self.checkers.voters.values().skip(1 + layout.shards.len());
        let data =
            data && added.all(|it| it.iter().filter(|at| counts(**at)).count() > it.len() / 2);
        let voters = layout.nodes.len().min(META_VOTERS);
        data && (0..voters).filter(|&node| counts(node)).count() > voters / 2
    }

    /// The machines that have refused their disks, or are damaged and do not serve.
    pub(crate) fn lost_machines(&self) -> Vec<usize> {
        let gone = |at: &usize| {
            let machine = &self.machines[*at];
            machine.refused.is_some() || (machine.damaged && !machine.serves())
        };
        (0..self.machines.len()).filter(gone).collect()
    }

    /// The failure message if two machines have no open link.
    pub(crate) fn describe_missing_link(&self) -> Option<String> {
        let count = self.machines.len();
        let links = self.network.select(|it| {
            it.open == [true; 2] && it.parties.iter().all(|party| party.machine().is_some())
        });
        (links.len() != count * (count - 1) / 2)
            .then(|| format!("{count} nodes have {} links", links.len()))
    }

    /// Whether only an operator's actions, and no failures, happen from this time on.
    pub(crate) fn is_orderly_at(&self, moment: Micros) -> bool {
        self.config.is_orderly() && moment > BEGIN + self.config.tempo.settled_by
    }

    /// Whether no node and no link changes from this moment on.
    pub(crate) fn is_calm_at(&self, moment: Micros) -> bool {
        moment >= self.calm_from
            || ((self.config.family == CALM || self.config.is_short())
                && self.is_orderly_at(moment))
    }

    /// Whether a call sent at this time has waited for about the request timeout.
    pub(crate) fn has_waited_for_timeout(&self, sent: Micros) -> bool {
        self.now - sent >= self.config.node.request_timeout_ms * MILLI * 7 / 8
    }

    /// Whether any disk may fill up in this run.
    pub(crate) fn may_lack_disk(&self) -> bool {
        self.config.family == LOCKS || self.config.plan.iter().any(|it| it.fault == Fault::NoSpace)
    }

    /// Whether any node has been at its memory limit in this run.
    pub(crate) fn has_lacked_memory(&self) -> bool {
        self.counters.fault(Fault::MemoryFull) > 0
    }

    /// Whether a machine that votes in every shard has had no memory left since that moment, and
    /// can evict nothing.
    pub(crate) fn lacks_memory_since(&self, at: usize, moment: Micros) -> bool {
        let since = self.machines[at].process.as_ref().and_then(|it| it.memory_full_since);
        since.is_some_and(|since| since < moment)
            && !self.config.features.has(Feature::Eviction)
            && self.checkers.voters.values().all(|voters| voters.contains(&at))
    }
}
