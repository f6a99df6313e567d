//! The checkers, one file per property. A checker reads a history or a view of the cluster, and
//! returns an error that describes the violation; it cannot change the run.
//!
//! | property | file |
//! |---|---|
//! | at most one leader per term | `election_safety.rs` |
//! | one vote per term, never changed | `votes.rs` |
//! | a leader only appends | `append_only.rs` |
//! | equal entries have equal logs before them | `log_matching.rs` |
//! | a leader has all committed entries | `leader_completeness.rs` |
//! | all replicas apply the same entries and reach the same states | `state_machine.rs` |
//! | term, commit index and applied index never decrease | `monotonic.rs` |
//! | a committed entry is on a majority's disks | `durability.rs` |
//! | a node recovers all its durable writes | `recovery.rs` |
//! | every key's history is linearizable | [`linearizability`] |
//! | a write to several keys is atomic | `atomicity.rs` |
//! | all calls on append-only keys have one order | `serializability.rs` |
//! | all commands, transactions and scripts fit a sequential model | `sequential.rs` |
//! | a write that was given up takes effect soon or never | `deadlines.rs`, through those two |
//! | a change of users or functions holds on every node | `metadata.rs` |
//! | a node with a lease on users has every acknowledged change | `metadata_leases.rs` |
//! | no lock outlives its transaction | `locks.rs` |
//! | `KEYS` lists exactly the existing keys | `listing.rs` |
//! | every write takes effect exactly once | `once.rs` |
//! | every slot has one owner | `slots.rs` |
//! | replicas are placed by committed, sound goals | `placements.rs` |
//! | a learner votes only after it has caught up | `promotions.rs` |
//! | the planner spreads the replicas and comes to rest | `balance.rs` |
//! | a planned stop costs no shard its majority | `stops.rs` |
//! | a key does not outlive its time to live | `expiry.rs` |
//! | a key does not expire before the shard's clock says so | `shard_clock.rs` |
//! | all replicas converge | `convergence.rs` |
//! | a quorum, and later every node, makes progress | `liveness.rs` |
//! | a fault stalls only the work that depends on it | `steadiness.rs` |
//! | a replica applies committed entries without delay | `lag.rs` |
//! | no replica lags, and no log grows, for ever | `bounds.rs` |
//! | every buffer keeps within the memory budget | `budget.rs` |
//! | no lease holder could read a stale value | `leases.rs` |
//! | a read outside the log sees all earlier commits | `reads.rs`, through `shortcuts.rs` |
//! | such a read goes by the present time | `read_clocks.rs` |
//! | a lease or a read rests on a round trip that has happened | `confirmations.rs` |
//! | no read and no early commit comes between a push and its pop | `reservations.rs` |
//! | a shard executes a connection's commands in their order | `pipelines.rs` |
//! | a read over several shards skips its second round only if no key has changed | `versions.rs` |
//! | a subscriber gets each message once and in order, or is closed | `deliveries.rs` |
//! | no filter withholds a message from a subscriber | `filters.rs` |
//! | a backlog has the effects of its entries | `backlogs.rs`, through `shortcuts.rs` |
//! | a stored snapshot has the state of its index | `snapshots.rs` |
//! | a received snapshot equals one sent file | `transfers.rs` |
//! | a job is delivered once, and is not lost | `jobs.rs` |
//! | pub/sub messages arrive in order | `channels.rs` |
//! | each node's verdict on health is true | `verdict.rs` |
//! | no node gets data of a feature level that it lacks | `levels.rs` |
//!
//! The family `packets` has its own checker, `packets/judge.rs`.

mod append_only;
pub mod atomicity;
mod backlogs;
pub(crate) mod balance;
pub(crate) mod bounds;
pub(crate) mod budget;
pub(crate) mod channels;
mod confirmations;
pub(crate) mod convergence;
pub(crate) mod copies;
pub(crate) mod deadlines;
pub(crate) mod deliveries;
mod durability;
mod election_safety;
pub mod expiry;
mod filters;
pub(crate) mod histories;
pub(crate) mod jobs;
pub(crate) mod lag;
mod leader_completeness;
pub(crate) mod leases;
pub(crate) mod levels;
pub(crate) mod listing;
pub(crate) mod liveness;
pub(crate) mod locks;
mod log_matching;
pub(crate) mod metadata;
mod metadata_leases;
mod monotonic;
pub mod once;
mod pipelines;
pub(crate) mod placements;
mod promotions;
mod read_clocks;
mod reads;
mod recovery;
mod reservations;
pub(crate) mod sequential;
pub(crate) mod serializability;
pub(crate) mod shadow;
pub(crate) mod shard_clock;
mod shortcuts;
mod slots;
pub(crate) mod snapshots;
pub(crate) mod state_machine;
pub(crate) mod steadiness;
pub(crate) mod stops;
pub(crate) mod transfers;
pub(crate) mod verdict;
mod versions;
mod view;
mod votes;

use std::collections::BTreeMap;
use std::fmt;

pub use flotilla_linearizability as linearizability;
use flotilla_node::{Inspection, WriteBatch};
use flotilla_raft::{Entry, Term};
use flotilla_shard::ShardId;
use flotilla_storage::RecoveredLane;

use crate::config::Config;
use crate::counters::Counters;
use crate::layout::voters;
use crate::marks::Mark;
use confirmations::Confirmations;
use deadlines::Deadlines;
use election_safety::{ElectionSafety, Leader};
use log_matching::LogMatching;
use metadata_leases::MetadataLeases;
use monotonic::Monotonic;
use placements::Placements;
use promotions::Promotions;
use shadow::{Identity, NodeLogs, Shadow, ShadowWrite};
use shard_clock::ShardClocks;
use shortcuts::Shortcuts;
use state_machine::StateMachineSafety;
use steadiness::Steadiness;
use transfers::Transfers;

pub(crate) use slots::SlotOwnership;
pub(crate) use view::View;

/// A commit may rest on this many sets of voters before the present one.
const FORMER_VOTERS: usize = 2;

/// The checkers that keep state during a run.
#[derive(Debug)]
pub(crate) struct Checkers {
    /// Whether a scenario has poisoned machines, so that replicas may halt and replay (P13).
    pub(crate) expects_halts: bool,
    /// Whether a scenario skips a request that replicas have executed.
    pub(crate) has_two_histories: bool,
    /// The positions of the nodes with a vote.
    pub(crate) voters: BTreeMap<ShardId, Vec<usize>>,
    /// The voters that each shard had before, the latest last: a commit may be seen after a change.
    former_voters: BTreeMap<ShardId, Vec<Vec<usize>>>,
    /// The logs of every node.
    pub(crate) logs: Vec<NodeLogs>,
    elections: ElectionSafety,
    matching: LogMatching,
    pub(crate) states: StateMachineSafety,
    /// The logs of the disks that are unmounted, by machine.
    unmounted: BTreeMap<usize, NodeLogs>,
    pub(crate) slots: SlotOwnership,
    pub(crate) placements: Placements,
    pub(crate) promotions: Promotions,
    pub(crate) shard_clocks: ShardClocks,
    pub(crate) shortcuts: Shortcuts,
    confirmations: Confirmations,
    pub(crate) metadata_leases: MetadataLeases,
    pub(crate) steadiness: Steadiness,
    pub(crate) transfers: Transfers,
    pub(crate) deadlines: Deadlines,
    nodes: Vec<BTreeMap<ShardId, Seen>>,
}

/// The observations of one replica in the current boot.
#[derive(Clone, Debug, Default)]
struct Seen {
    progress: Monotonic,
    /// The index of the last state that was compared.
    applied: Option<u64>,
    /// The log was compared with the committed entries up to this index.
    checked: u64,
    /// The term that the replica leads.
    leads: Option<Term>,
    /// The committed entry that a new leader must have, until its log is checked.
    unjudged: Option<(u64, Identity)>,
}

/// A replica's name in messages.
#[derive(Clone, Copy, Debug)]
struct Name(usize, ShardId);

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "node {} shard {}", self.0 + 1, self.1)
    }
}

/// An observation of a replica after a turn.
pub(crate) struct Observation<'a, H> {
    /// The replica.
    pub(crate) replica: &'a Inspection,
    /// Computes the hash of the replica's state, which is costly.
    pub(crate) state_hash: H,
    /// Whether the node has submitted all writes of its log in memory.
    pub(crate) all_given: bool,
}

impl Checkers {
    pub(crate) fn new(config: &Config) -> Self {
        let nodes = config.layout.nodes.len() + config.joiners;
        Self {
            expects_halts: false,
            has_two_histories: false,
            voters: voters(config),
            former_voters: BTreeMap::new(),
            logs: vec![NodeLogs::default(); nodes],
            elections: ElectionSafety::default(),
            matching: LogMatching::default(),
            states: StateMachineSafety::default(),
            unmounted: BTreeMap::new(),
            slots: SlotOwnership::default(),
            placements: Placements::default(),
            promotions: Promotions::default(),
            shard_clocks: ShardClocks::default(),
            shortcuts: Shortcuts::default(),
            confirmations: Confirmations::default(),
            metadata_leases: MetadataLeases::new(config),
            steadiness: Steadiness::new(config),
            transfers: Transfers::default(),
            deadlines: Deadlines::new(config),
            nodes: vec![BTreeMap::new(); nodes],
        }
    }

    /// Checks the log that a node has recovered. `one_frame` says that exactly one frame was made
    /// unreadable.
    pub(crate) fn on_boot(
        &mut self,
        node: usize,
        lane: &RecoveredLane,
        one_frame: bool,
        counters: &mut Counters,
    ) -> Result<(), String> {
        self.nodes[node].clear();
        counters.recoveries_checked += 1;
        if one_frame {
            recovery::forgets_nothing(lane)
                .map_err(|error| format!("node {} {error}", node + 1))?;
        }
        let mut lost = lane.lost.clone();
        if lane.incomplete {
            let missing = self.voters.keys().filter(|shard| !lane.shards.contains_key(shard));
            for shard in missing {
                lost.entry(*shard).or_default();
            }
        }
        if !lost.is_empty() {
            self.logs[node].remember(&lost);
        }
        let more = recovery::check(&mut self.logs[node], &lane.shards, &lost)
            .map_err(|error| format!("node {} {error}", node + 1))?;
        if more > 0 {
            counters.marks.reach(Mark::UnreportedFrame);
        }
        Ok(())
    }

    /// Checks and records a batch that a node writes as this frame.
    pub(crate) fn on_write(
        &mut self,
        node: usize,
        frame: u64,
        batch: &WriteBatch,
        counters: &mut Counters,
    ) -> Result<(), String> {
        let writes = NodeLogs::on_write(batch);
        for shard in &batch.removed {
            self.logs[node].given.remove(shard);
            self.nodes[node].remove(shard);
        }
        for shard in &batch.renewed {
            self.logs[node].renew(*shard);
        }
        let mut broken = Ok(());
        for write in &writes {
            let seen = self.judge_write(node, write, counters);
            broken = broken.and(seen.map_err(|error| format!("node {} {error}", node + 1)));
            self.note_replaced(node, write, counters);
            self.logs[node].given.entry(write.shard).or_default().take(write);
        }
        self.logs[node].submit(frame, writes);
        self.logs[node].note_removed(&batch.removed);
        broken
    }

    fn judge_write(
        &mut self,
        node: usize,
        write: &ShadowWrite,
        counters: &mut Counters,
    ) -> Result<(), String> {
        let blank = Shadow::default();
        let before = self.logs[node].given.get(&write.shard).unwrap_or(&blank);
        let leads = self.nodes[node].get(&write.shard).and_then(|seen| seen.leads);
        votes::check(before, write)?;
        append_only::check(leads, before, write)?;
        counters.entries_matched += self.matching.on_write(before, write)?;
        Ok(())
    }

    fn note_replaced(&self, node: usize, write: &ShadowWrite, counters: &mut Counters) {
        let Some(first) = write.first() else { return };
        let Some(old) = self.logs[node].durable.get(&write.shard).and_then(|log| log.at(first))
        else {
            return;
        };
        if old == write.entries[0] {
            return;
        }
        counters.marks.reach(Mark::EntryReplaced);
        let voters = &self.voters[&write.shard];
        let holds = |&&other: &&usize| {
            other == node || durability::holds(&self.logs[other], write.shard, first, old)
        };
        if voters.iter().filter(holds).count() > voters.len() / 2 {
            counters.marks.reach(Mark::MajorityReplaced);
        }
    }

    /// Records a frame without writes. Later frames are durable only together with it.
    pub(crate) fn on_seal(&mut self, node: usize, frame: u64) {
        self.logs[node].submit(frame, Vec::new());
    }

    /// Records that a frame is durable.
    pub(crate) fn on_durable(&mut self, node: usize, frame: u64) {
        self.logs[node].done(frame);
    }

    /// Checks a replica after a turn. The error names the violated property.
    pub(crate) fn observe(
        &mut self,
        node: usize,
        look: Observation<'_, impl FnOnce() -> Option<u64>>,
        counters: &mut Counters,
    ) -> Result<(), String> {
        let shard = look.replica.shard;
        self.look_at(node, look, counters).map_err(|error| format!("{} {error}", Name(node, shard)))
    }

    fn look_at(
        &mut self,
        node: usize,
        look: Observation<'_, impl FnOnce() -> Option<u64>>,
        counters: &mut Counters,
    ) -> Result<(), String> {
        let Observation { replica, state_hash, all_given } = look;
        let shard = replica.shard;
        if replica.halted && !self.expects_halts {
            return Err("halted: an entry could not be applied (P13)".to_string());
        }
        let led = replica.leads.then_some(replica.term);
        let seen = self.nodes[node].entry(shard).or_default();
        if self.expects_halts {
            seen.progress.forget_applied();
        }
        seen.progress.check(replica)?;
        let begins = led.is_some() && seen.leads != led;
        seen.leads = led;
        let applied = replica.applied.0;
        let moved = seen.applied != Some(applied);
        if begins {
            self.on_leader(node, replica, counters)?;
        }
        if moved
            && !self.has_two_histories
            && let Some(hash) = state_hash()
        {
            self.nodes[node].entry(shard).or_default().applied = Some(applied);
            let compared = self.states.on_state(shard, applied, hash, node)?;
            counters.states_compared += u64::from(compared);
        }
        if all_given { self.judge_log(node, replica, counters) } else { Ok(()) }
    }

    /// Checks a new leader's log and the committed entries, once the log in memory is known.
    fn judge_log(
        &mut self,
        node: usize,
        replica: &Inspection,
        counters: &mut Counters,
    ) -> Result<(), String> {
        let seen = self.nodes[node].entry(replica.shard).or_default();
        let committed = seen.unjudged.take().filter(|_| replica.leads);
        if let (Some(_), Some(given)) = (committed, self.logs[node].given.get(&replica.shard)) {
            leader_completeness::check(replica.last.0, given, committed)?;
        }
        self.observe_commit(node, replica, counters)
    }

    fn on_leader(
        &mut self,
        node: usize,
        replica: &Inspection,
        counters: &mut Counters,
    ) -> Result<(), String> {
        let (shard, term) = (replica.shard, replica.term);
        let leader = self.elections.on_leader(shard, term, node)?;
        counters.elections += u64::from(leader != Leader::Known);
        counters.leader_changes += u64::from(leader == Leader::Next);
        let others = self.nodes.iter().enumerate();
        let mut others = others.filter(|(other, _)| *other != node);
        if others.any(|(_, seen)| seen.get(&shard).is_some_and(|seen| seen.leads.is_some())) {
            counters.marks.reach(Mark::TwoLeaders);
        }
        if term > Term(20) {
            counters.marks.reach(Mark::HighTerm);
        }
        let committed = self.states.committed_before(shard, term.0);
        let given = self.logs[node].given.get(&shard);
        if let (Some(given), Some((index, _))) = (given, committed)
            && given.last() > index
        {
            counters.marks.reach(Mark::LeaderWithOldEntries);
        }
        self.nodes[node].entry(shard).or_default().unjudged = committed;
        leader_completeness::check_length(replica.last.0, committed)
            .map_err(|error| format!("begins term {term}: {error}"))
    }

    /// Every committed entry is the same everywhere, and on the disks of a majority.
    fn observe_commit(
        &mut self,
        node: usize,
        replica: &Inspection,
        counters: &mut Counters,
    ) -> Result<(), String> {
        let shard = replica.shard;
        let Some(given) = self.logs[node].given.get(&shard) else { return Ok(()) };
        let seen = self.nodes[node].entry(shard).or_default();
        let first = seen.checked.max(given.base) + 1;
        let last = replica.commit.0.min(given.last());
        seen.checked = seen.checked.max(last);
        for index in first..=last {
            if given.holes().contains(&index) {
                continue;
            }
            let own = given.at(index).expect("it is within the log");
            counters.commits_checked += 1;
            if self.states.on_commit(shard, (index, own), replica.term.0)? {
                counters.early_commits += u64::from(!replica.leads);
                let check =
                    |voters: &Vec<usize>| durability::check(&self.logs, voters, shard, index, own);
                let mut former = self.former_voters.get(&shard).into_iter().flatten();
                if !former.any(|voters| check(voters).is_ok()) {
                    check(&self.voters[&shard])?;
                }
            }
        }
        Ok(())
    }

    /// Judges the shortcuts of a node's turn that depend on other machines, and the node's leases.
    pub(crate) fn judge_shortcuts(
        &mut self,
        view: View<'_>,
        at: usize,
        counters: &mut Counters,
    ) -> Result<(), String> {
        let Some(process) = &view.machines[at].process else { return Ok(()) };
        self.confirmations.observe(&process.node, view.now);
        self.metadata_leases.after_turn(view, at, counters)?;
        let uses = self.shortcuts.uses();
        let judge = |counters: &mut Counters| {
            for read in &uses.confirmed {
                counters.confirmations_checked +=
                    u64::from(confirmations::check_read(self, at, process, read)?);
            }
            for read in &uses.timed {
                read_clocks::check(view, self, at, read, counters)?;
            }
            for (peer, message) in &uses.filtered {
                counters.filters_checked += u64::from(filters::check(view, at, *peer, message)?);
            }
            counters.lease_ends_checked += confirmations::check_leases(view, self, at, process)?;
            Ok(())
        };
        judge(counters).map_err(|wrong: String| format!("node {} {wrong}", at + 1))
    }

    /// The machines of a shard's voters: the present set, and the sets just before it.
    pub(crate) fn recent_voters(&self, shard: ShardId) -> impl Iterator<Item = &Vec<usize>> {
        self.former_voters.get(&shard).into_iter().flatten().chain([&self.voters[&shard]])
    }

    /// Whether the voters of any shard have changed.
    pub(crate) fn have_voters_changed(&self) -> bool {
        self.former_voters.values().any(|former| !former.is_empty())
    }

    /// Records the machines of the voters in a leader's configuration.
    pub(crate) fn on_voters(&mut self, shard: ShardId, mut voters: Vec<usize>) {
        voters.sort_unstable();
        let known = self.voters.entry(shard).or_default();
        known.sort_unstable();
        if *known != voters {
            let former = self.former_voters.entry(shard).or_default();
            former.push(std::mem::replace(known, voters));
            former.drain(..former.len().saturating_sub(FORMER_VOTERS));
        }
    }

    /// Records that a process has ended.
    pub(crate) fn on_end(&mut self, node: usize) {
        self.nodes[node].clear();
    }

    /// Records that a node's disk was wiped.
    pub(crate) fn forget_disk(&mut self, node: usize) {
        self.logs[node].forget();
    }

    /// Records that a node's disk is unmounted, and a blank one is in its place.
    pub(crate) fn take_disk(&mut self, node: usize) {
        self.unmounted.insert(node, self.logs[node].clone());
        self.logs[node].forget();
    }

    /// Records that the disk is mounted again.
    pub(crate) fn put_disk(&mut self, node: usize) {
        self.logs[node] = self.unmounted.remove(&node).expect("the disk was unmounted");
    }

    /// Accepts the next recovered log of a node unchecked, since its disk was changed without a
    /// trace.
    pub(crate) fn trust_disk(&mut self, node: usize) {
        self.logs[node].trust();
    }

    /// The last entry known to be committed.
    pub(crate) fn last_committed(&self, shard: ShardId) -> u64 {
        self.states.last_committed(shard).map_or(0, |(index, _)| index)
    }

    /// The last entry known to be on a node's disk.
    pub(crate) fn durable_last(&self, node: usize, shard: ShardId) -> u64 {
        self.logs[node].durable.get(&shard).map_or(0, Shadow::last)
    }

    /// The term of an entry of a node's log, if it has it.
    pub(crate) fn given_term(&self, node: usize, shard: ShardId, index: u64) -> Option<u64> {
        self.logs[node].given.get(&shard)?.at(index).map(|entry| entry.term)
    }

    /// The term of the last entry of a node's log.
    pub(crate) fn given_last_term(&self, node: usize, shard: ShardId) -> Option<u64> {
        let log = self.logs[node].given.get(&shard)?;
        log.term_at(log.last())
    }

    /// Records the shards whose snapshots a booting node cannot read.
    pub(crate) fn on_stateless(&mut self, node: usize, shards: impl Iterator<Item = ShardId>) {
        self.logs[node].stateless = shards.collect();
    }

    /// Records that damaged payloads on a node's disk are written again.
    pub(crate) fn on_repair(&mut self, node: usize, shard: ShardId, entries: &[Entry]) {
        let logs = &mut self.logs[node];
        for log in [&mut logs.given, &mut logs.durable] {
            if let Some(log) = log.get_mut(&shard) {
                for entry in entries {
                    log.fill(entry);
                }
            }
        }
    }

    /// Whether these nodes together hold all committed data of a shard: one has the last entry,
    /// every damaged payload is intact on one of them, and none has lost its snapshot.
    pub(crate) fn hold_all(&self, shard: ShardId, nodes: &[usize]) -> bool {
        let Some((last, entry)) = self.states.last_committed(shard) else { return true };
        let logs = || nodes.iter().filter_map(|&node| self.logs[node].durable.get(&shard));
        let has = |log: &Shadow, index: u64| {
            log.base >= index || (log.last() >= index && !log.holes().contains(&index))
        };
        let mut holes = logs().flat_map(Shadow::holes);
        let stateless = |node: &&usize| self.logs[**node].stateless.contains(&shard);
        nodes.iter().any(|&node| durability::holds(&self.logs[node], shard, last, entry))
            && holes.all(|&hole| logs().any(|log| has(log, hole)))
            && nodes.iter().filter(stateless).count() == 0
    }
}
