//! Groups with the options that a Flotilla node turns on: read leases at every voter, early
//! commits, overlapping read rounds, and payloads that wait on disk.

use flotilla_raft::{EntryKind, Index, Payload, Raft, Recovered, ReplicaId, Time};

use super::Cluster;
use super::host::{Clock, Host};
use super::judge::Announcement;
use super::witness::on;
use super::world::{MS, World};

/// The options of all hosts of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Options {
    read_leases: bool,
    early_commits: bool,
    overlapping_rounds: bool,
    payloads_on_demand: bool,
}

impl Options {
    /// The options with which a payload that is only on disk can precede an announced entry.
    pub(super) fn with_early_commits_from_disk(read_leases: bool) -> Self {
        Self { read_leases, early_commits: true, payloads_on_demand: true, ..Self::default() }
    }

    pub(super) fn apply(self, raft: &mut Raft) {
        if self.read_leases {
            raft.enable_read_leases();
        }
        if self.overlapping_rounds {
            raft.set_open_rounds_max(4);
        }
        if self.payloads_on_demand {
            raft.load_payloads_on_demand();
            raft.set_max_unapplied_bytes(100);
        }
    }

    /// The longest time for which a new leader with a slow clock waits for silent lease holders.
    pub(super) fn wait_for_holders(self) -> u64 {
        if self.read_leases { 700 * MS } else { 0 }
    }

    /// Keeps only the newest payloads of a recovered log in memory.
    pub(super) fn leave_payloads_on_disk(self, recovered: &mut Recovered) {
        if !self.payloads_on_demand {
            return;
        }
        for entry in recovered.entries.iter_mut().rev().skip(2) {
            if entry.kind == EntryKind::Normal && !recovered.damaged.contains(&entry.index) {
                entry.payload = Payload::default();
            }
        }
    }
}

impl World {
    /// A group under all faults, with some of the options.
    pub(super) fn with_options(seed: u64) -> Self {
        let mut world = Self::new(seed);
        let dice = &mut world.dice;
        let options = Options {
            read_leases: dice.percent(75),
            early_commits: dice.percent(75),
            overlapping_rounds: dice.percent(50),
            payloads_on_demand: dice.percent(50),
        };
        for host in world.cluster.hosts.values_mut() {
            host.set_options(options);
            // Read leases allow for one clock that runs nearly twice as fast as another.
            if options.read_leases {
                let per_mille = [720, 1_000, 1_400][dice.below(3) as usize];
                host.set_clock(Clock { per_mille, ..host.clock }, Time(0));
            }
        }
        // No replica gets a lease over slow links, or with a slow disk.
        if dice.percent(70) {
            world.delay_max = world.delay_max.min(20 * MS);
            world.write_max = world.write_max.min(30 * MS);
        }
        world
    }

    /// Lets followers commit early, and lets hosts decline their leases now and then.
    pub(super) fn use_options(&mut self) {
        let ids = self.cluster.ids();
        for host in self.cluster.hosts.values_mut() {
            let Some(raft) = &mut host.raft else { continue };
            if host.options.read_leases {
                raft.set_lease_wanted(self.dice.percent(95));
            }
            for follower in ids.iter().filter(|id| **id != host.config.id) {
                if host.options.early_commits && self.dice.percent(50) {
                    raft.commit_early_at(*follower);
                }
            }
        }
    }
}

impl Cluster {
    /// Loads all committed entries that wait on disk. A sole voter has too few events for that.
    pub(super) fn load_backlog(&mut self, id: ReplicaId) {
        while self.host(id).raft.as_ref().is_some_and(Raft::has_backlog) {
            let before = self.host(id).applied_index();
            self.report_applied(id);
            self.finish_load(id, false);
            if self.host(id).applied_index() == before {
                return;
            }
        }
    }

    /// Judges the group after a step of `id`.
    pub(super) fn judge_options(&mut self, id: ReplicaId) {
        if self.host(id).options == Options::default() {
            return;
        }
        let raft = self.raft(id);
        let commit = raft.commit_index();
        // A leader may step down in the step that commits its removal.
        let is_leader = self.judge.has_led_its_term(raft);
        self.judge.unloaded += usize::from(raft.is_only_on_disk(commit));
        if commit > self.judge.checked_commit {
            self.judge.checked_commit = commit;
            if !is_leader {
                self.judge_early_commit(self.host(id), commit);
                self.judge.early_commits += 1;
            }
            self.judge.announcements.retain(|known| known.signal.index > commit);
        }
        self.judge_announcer(id);
        for host in self.hosts.values() {
            let now = host.clock.local(self.now);
            let Some(end) = host.raft.as_ref().and_then(|raft| raft.leased_index(now)) else {
                continue;
            };
            let committed = self.judge.checked_commit;
            assert!(end >= committed, "the lease of {} lacks entry {committed}", host.id());
            self.judge.leases_checked += 1;
        }
    }

    /// An entry that a follower commits first is on the disks of a quorum, in both halves of the
    /// configuration under which the leader has announced the entry.
    fn judge_early_commit(&self, follower: &Host, index: Index) {
        let id = follower.id();
        let term = self.raft(id).term();
        let has_entry = |voter: &&ReplicaId| on(&self.host(**voter).disk, index, Some(term));
        let has_quorum = |half: &[ReplicaId]| {
            half.is_empty() || half.iter().filter(has_entry).count() > half.len() / 2
        };
        let allows_commit = |Announcement { signal, configuration }: &Announcement| {
            let covers_entry = signal.to == id && signal.term == term && signal.index >= index;
            covers_entry && has_quorum(&configuration.voters) && has_quorum(&configuration.outgoing)
        };
        let is_durable = self.judge.announcements.iter().any(allows_commit);
        assert!(is_durable, "{id} commits entry {index} without a quorum of disks");
    }

    /// A replica keeps each entry that it has announced while the follower can still commit it.
    fn judge_announcer(&self, id: ReplicaId) {
        for Announcement { signal, .. } in &self.judge.announcements {
            if signal.from != id || self.host(signal.to).disk.hard_state.term > signal.term {
                continue;
            }
            let index = signal.index;
            let is_kept = index <= self.raft(id).last_index()
                && on(&self.host(id).asked, index, Some(signal.term));
            assert!(is_kept, "{id} drops entry {index}, which {} may commit early", signal.to);
        }
    }
}
