//! Compares the digests of the replicas' states.
//!
//! The leader appends a control entry in each interval (`control.rs`). Every replica computes its
//! machine's digest at that entry, and sends it to all members. Only programs of one version
//! compare, since an upgrade may change the digest's function.
//!
//! A replica stops if a majority of the voters agrees on another digest than its own. Without such
//! a majority nobody can tell which state is right, so the replicas only report the difference. A
//! lost packet is not repeated, since the next interval brings another.

use std::collections::BTreeMap;

use flotilla_raft::{Index, ReplicaId, Time};

use super::Host;
use super::control::Control;
use super::packet::Packet;
use super::state::Digest;
use crate::Failure;

/// A replica remembers this many comparisons, for members that apply later than others.
const ROUNDS_MAX: usize = 8;

/// The recent digests of all members.
#[derive(Default)]
pub(super) struct Digests {
    /// The digest of each replica, by the index of the entry.
    rounds: BTreeMap<Index, BTreeMap<ReplicaId, u64>>,
    /// The time of the last such entry that this replica has appended or applied.
    last_at: Time,
    /// Whether the machine has answered that it has no digest.
    is_unsupported: bool,
}

impl Digests {
    /// Whether the last digests that two replicas have computed at one entry differ.
    pub(super) fn differ(&self, one: ReplicaId, other: ReplicaId) -> bool {
        let mut rounds = self.rounds.values().rev();
        rounds.find_map(|round| Some(round.get(&one)? != round.get(&other)?)).unwrap_or(false)
    }
}

impl<M: Send + 'static> Host<M> {
    /// Appends the entry for the next comparison, if this replica leads and one is due.
    pub(super) fn ask_for_digests(&mut self) {
        let is_due = self.now.since(self.digests.last_at) >= self.settings.digest_micros;
        // Release 0.5.0 knows no digests.
        let is_possible = self.applier.versions().protocol > 0 && !self.digests.is_unsupported;
        if is_due && is_possible && self.append(Control::Digest.to_payload()).is_ok() {
            self.digests.last_at = self.now;
        }
    }

    pub(super) fn on_own_digest(&mut self, digest: &Digest) {
        self.digests.last_at = self.now;
        self.digests.is_unsupported = digest.value.is_none();
        let Digest { index, value: Some(digest) } = *digest else { return };
        for member in self.raft.configuration().members() {
            self.peers.send_to(member, &Packet::Digest { index, digest });
        }
        self.on_digest(self.raft.id(), index, digest);
    }

    /// Compares the digest of a replica's state at `index` with the others.
    pub(super) fn on_digest(&mut self, from: ReplicaId, index: Index, digest: u64) {
        if self.versions_of(from).is_none_or(|it| it.commands != self.settings.versions.commands) {
            return;
        }
        let rounds = &mut self.digests.rounds;
        rounds.entry(index).or_default().insert(from, digest);
        if rounds.len() > ROUNDS_MAX {
            rounds.pop_first();
        }
        let Some(round) = rounds.get(&index) else { return };
        let Some(own) = round.get(&self.raft.id()) else { return };
        let voters = &self.raft.configuration().voters;
        for (other, theirs) in round.iter().filter(|(_, theirs)| *theirs != own) {
            let agreeing = voters.iter().filter(|voter| round.get(voter) == Some(theirs)).count();
            if agreeing > voters.len() / 2 {
                return self.fail(Failure::Diverged { index: index.0 });
            }
            if [*other, self.raft.id()].contains(&from)
                && let Some(other) = self.identity.address_of(*other)
            {
                let address = &self.identity.address;
                log::error!(
                    "{address}: the state after entry {index} differs from that of {other}"
                );
            }
        }
    }
}
