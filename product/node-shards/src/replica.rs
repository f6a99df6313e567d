//! One shard on this node: its Raft core, its table (the state machine), and its leader state.
//!
//! The core commits entries, and the replica queues them until it can apply them. The table is in
//! one of four [states](State). It may be away with a job. The submodules start a replica, apply
//! its entries, serve its reads, lend its table, and repair it.
//!
//! | the table is | until | and is then |
//! |---|---|---|
//! | `Loading` | all chunks of its snapshot are loaded | `Serving` |
//! | `Serving` | a job takes it | `Offloaded` |
//! | `Offloaded` | the job returns | `Serving` |
//! | any of these | the core restores a received snapshot | `Loading` |
//! | any of these | an entry or a trial fails, or a skip outdates the table | `Halted` |
//! | `Halted` | a snapshot may be loaded (`root/halts.rs`) | `Loading` |
//!
//! Invariants:
//! - Entries are applied in order, without gaps, from the snapshot's index on. While a snapshot
//!   loads, `applied` is that index already, although no table has that state yet.
//! - A replica that does not lead holds no requests, and reads are served only at an applied index.
//! - While the table is being loaded from a snapshot, committed entries wait and nothing is served,
//!   but the core keeps voting and acknowledging (P11).
//! - A halted replica has no table. Its core keeps voting too, unless the table has diverged (P13).

pub mod apply;
mod halt;
pub mod offload;
pub mod publishing;
mod reads;
pub mod repair;
mod round_trips;
mod start;
pub mod watch;

use std::collections::{BTreeMap, VecDeque};

use flotilla_kv::machine::{Answers, Machine};
use flotilla_kv::snapshot::{DetachedPart, Restorer};
use flotilla_node_base::crash_notes::Halt;
use flotilla_node_base::event::SnapshotChunk;
use flotilla_node_base::facts::Facts;
use flotilla_node_io::Io;
use flotilla_raft::{Effect, Entry, Index, Input, Raft, ReplicaId, SnapshotMeta, Term, Time};
use flotilla_shard::{FoundingRecord, META, Membership, NodeId, ShardId};

use crate::buffers::LogShare;
use crate::leader::LeaderState;
use crate::leader::trial::Trials;
use crate::leader::wakeups::send_wakeups;
use crate::lease_backoff::ReadLeaseBackoff;
use crate::leased_reads::Unapplied;
use crate::replica::offload::{Offloaded, TableChange};
use crate::replica::repair::Backoff;
use crate::replica::watch::Watch;
use crate::replies::Replies;
use crate::snapshots::load::Loading;
use crate::snapshots::replay_work::ReplayWork;

pub use apply::{Applied, Failure, Fault, payload_of};
pub(crate) use apply::{apply_entry, panic_text};

/// One of the shard's first replicas, and its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// The replica's id.
    pub replica: ReplicaId,
    /// The replica's node.
    pub(crate) node: NodeId,
    /// Whether the replica votes.
    pub(crate) voter: bool,
}

/// The node encoded in the id of a replica created after the founding, the cluster's first start
/// ([`later_id`], [`first_id`]). `None` for a replica of the founding, whose id names no node.
pub fn node_in(replica: ReplicaId) -> Option<NodeId> {
    let is_later = replica.0 >> SERIAL_SHIFT > 0;
    let node = NodeId((replica.0 & NODE_MASK) as u32);
    (is_later && node.position().is_some()).then_some(node)
}

/// The `serial`th id that the leader of `term` assigns to a replica on `node`. Neither another
/// leader nor the founding assigns the same id, and it is above all ids of earlier terms. `None`
/// beyond 2^32 terms or 2^16 nodes or replicas.
pub fn later_id(term: Term, serial: u64, node: NodeId) -> Option<ReplicaId> {
    let fits = term.0 > 0 && u32::try_from(term.0).is_ok() && serial <= NODE_MASK;
    let fits = fits && u64::from(node.0) <= NODE_MASK;
    let id = term.0 << TERM_SHIFT | serial << SERIAL_SHIFT | u64::from(node.0);
    fits.then_some(ReplicaId(id))
}

/// The id of a first voter of a shard that the cluster map has added. The id names one disk of the
/// node, and is below all ids that a leader assigns.
pub fn first_id(node: NodeId, disk: u64) -> ReplicaId {
    // The disk's number takes the place of the serial number. That field must not be 0, or the id
    // would look like one of the founding.
    ReplicaId((disk % NODE_MASK + 1) << SERIAL_SHIFT | u64::from(node.0))
}

/// A later replica's id has a term in its upper 32 bits, then a serial number and its node in 16
/// bits each. The ids of the founding are below 2^16.
const TERM_SHIFT: u32 = 32;
const SERIAL_SHIFT: u32 = 16;
const NODE_MASK: u64 = 0xffff;

/// A number that no chunk of a snapshot has. A replica that awaits it ignores all chunks.
const NO_CHUNK: u32 = u32::MAX;

/// The state of a replica's table.
#[derive(Debug)]
pub enum State {
    /// The table applies entries and serves reads.
    Serving(Box<Machine>),
    /// A job has the table, for a heavy entry or read.
    Offloaded(Offloaded),
    /// The table is being loaded from the snapshot `meta`.
    Loading {
        /// The size of the previous table, if there was one, bytes.
        bytes_before: Option<u64>,
        /// The partly loaded table.
        restorer: Box<Restorer>,
        /// The snapshot's metadata.
        meta: SnapshotMeta,
        /// The chunk to be loaded next; [`NO_CHUNK`] while the snapshot is unreadable.
        next: u32,
        /// The number of chunks; 0 if not known yet.
        chunks: u32,
        /// The number of chunks requested so far.
        requested: u32,
    },
    /// The replica has dropped its table, or has not loaded one (P13).
    Halted,
}

/// One shard on this node.
#[derive(Debug)]
pub struct Replica {
    /// The shard.
    pub shard: ShardId,
    /// This replica's id.
    pub id: ReplicaId,
    /// The replicas that the shard began with, for [`Replica::node_of`]. The Raft core has the
    /// present members.
    pub members: Vec<Member>,
    /// The Raft core.
    pub raft: Raft,
    /// The table.
    pub state: State,
    /// The reason why the replica has halted, until it loads a table that passes that entry.
    pub halt: Option<Halt>,
    /// Notes the entries that may end the process, and refuses skipped requests.
    pub watch: Watch,
    /// Replaced tables, cleared but not yet completely freed.
    former: Vec<Machine>,
    /// The leader state, while this replica leads.
    pub lead: Option<LeaderState>,
    /// While this replica leads: the learners whose nodes have reported them ready to vote.
    pub(crate) ready_learners: Vec<ReplicaId>,
    /// While this replica leads: the time of each member's last report, if that said "ready".
    pub ready_at: BTreeMap<ReplicaId, Time>,
    /// The newest durable snapshot here.
    pub snapshot: SnapshotMeta,
    /// The work of the entries that were applied since that snapshot.
    replay_work: ReplayWork,
    /// Whether that snapshot has become unreadable on disk.
    snapshot_damaged: bool,
    /// Committed entries that were only on disk when they were damaged, ascending.
    lost_entries: Vec<Index>,
    /// The next retry of loading a lost state from this disk.
    next_attempt: Backoff,
    /// The last entry applied.
    pub applied: Index,
    /// The last log index at startup. Until that entry is applied, the table is older than before
    /// the restart.
    found_until: Index,
    /// The term at startup.
    found_term: Term,
    /// The entry after which this replica has published all messages; `None` while it replays.
    publishes_since: Option<Index>,
    /// The last index before `applied` at which a transaction over several shards may have been
    /// open.
    transaction_at: Index,
    /// A snapshot of a backup's cut, whose index is fixed and whose copy on write has begun, but
    /// which still waits for its file.
    cut: Option<SnapshotMeta>,
    /// Committed entries that are not applied yet.
    queue: VecDeque<Entry>,
    /// A follower applies no entry before this time. Each write makes an unfinished snapshot keep
    /// the old value, and those values have filled their share of the memory budget (P35).
    pub deferred_until: Option<Time>,
    /// Whether the search indexes have more work than the event loop may do.
    needs_index_job: bool,
    /// Whether the table may lack indexes that the shard's other replicas have, since it is new or
    /// was loaded from a snapshot. [`super::readiness`] ends the recovery.
    is_recovering_indexes: bool,
    /// This replica's share of the memory for logs.
    pub(super) log_share: LogShare,
    /// Whether followers commit early, and read rounds overlap (P36).
    saves_round_trips: bool,
    /// The keys that a leased read must leave to the leader.
    pub unapplied: Unapplied,
    /// While this replica leads: the followers that get no read lease.
    pub(super) lease_backoff: ReadLeaseBackoff,
    /// The outcomes of the last applied entry; kept for its allocation.
    answers: Answers,
    /// The cluster's seed for hash tables, which each new table needs.
    hash_seed: u64,
    /// The key lookups of reads in previous tables: all, and the hits.
    former_lookups: (u64, u64),
    /// The number of expired keys removed while this replica led.
    pub expired: u64,
    /// The number of keys evicted while this replica led.
    pub evicted: u64,
}

impl Replica {
    /// Creates a replica from its recovered state. With a snapshot, the replica starts loading.
    fn new(
        shard: ShardId,
        id: ReplicaId,
        members: Vec<Member>,
        raft: Raft,
        snapshot: SnapshotMeta,
        record: &FoundingRecord,
        watch: Watch,
    ) -> Self {
        let hash_seed = record.hash_seed;
        let found_until = raft.last_index();
        let found_term = raft.term();
        let state = if snapshot.index == Index(0) {
            empty_table(record, shard)
        } else {
            loading(hash_seed, None, snapshot.clone())
        };
        Self {
            shard,
            id,
            members,
            raft,
            state,
            halt: None,
            watch,
            former: Vec::new(),
            lead: None,
            ready_learners: Vec::new(),
            ready_at: BTreeMap::new(),
            applied: snapshot.index,
            found_until,
            found_term,
            publishes_since: None,
            transaction_at: Index(snapshot.index.0.saturating_sub(1)),
            cut: None,
            snapshot,
            replay_work: ReplayWork::default(),
            snapshot_damaged: false,
            lost_entries: Vec::new(),
            next_attempt: Backoff::default(),
            queue: VecDeque::new(),
            deferred_until: None,
            needs_index_job: false,
            is_recovering_indexes: shard != META,
            answers: Answers::default(),
            log_share: LogShare::default(),
            saves_round_trips: false,
            unapplied: Unapplied::default(),
            lease_backoff: ReadLeaseBackoff::default(),
            hash_seed,
            former_lookups: (0, 0),
            expired: 0,
            evicted: 0,
        }
    }

    /// The number of key lookups by reads since this boot, and the number of hits.
    pub fn lookups(&self) -> (u64, u64) {
        let (all, found) = self.table_figures().lookups;
        (self.former_lookups.0 + all, self.former_lookups.1 + found)
    }

    /// The table, if it can be read.
    pub fn machine(&self) -> Option<&Machine> {
        match &self.state {
            State::Serving(machine) => Some(machine),
            State::Offloaded(_) | State::Loading { .. } | State::Halted => None,
        }
    }

    /// The table, if it can be changed.
    pub fn machine_mut(&mut self) -> Option<&mut Machine> {
        match &mut self.state {
            State::Serving(machine) => Some(machine),
            State::Offloaded(_) | State::Loading { .. } | State::Halted => None,
        }
    }

    /// Whether the table is complete, here or with a job.
    pub fn has_table(&self) -> bool {
        matches!(self.state, State::Serving(_) | State::Offloaded(_))
    }

    /// Whether a job has the table.
    pub fn is_offloaded(&self) -> bool {
        matches!(self.state, State::Offloaded(_))
    }

    /// The last applied index at which a transaction over several shards may have been open.
    pub fn last_transaction(&self) -> Index {
        // A table that is not here may have an open transaction.
        let is_open = self.machine().is_none_or(Machine::has_open_transactions);
        if is_open { self.applied } else { self.transaction_at }
    }

    /// Passes one input to the Raft core, and appends the core's effects to `effects`.
    #[inline]
    pub(super) fn step(&mut self, io: &mut Io, input: Input, effects: &mut Vec<Effect>, now: Time) {
        // A finished write or a timer may have made room for a proposal that was refused.
        if let (Input::Written(_) | Input::Wake, Some(lead)) = (&input, &mut self.lead) {
            lead.unblock();
        }
        self.deferred_until.take_if(|until| *until <= now);
        // A job is no stall: every replica has that work, so a transfer would gain nothing.
        if self.is_offloaded() {
            self.raft.report_applying(now);
        }
        self.raft.step(now, input, effects);
        if self.raft.has_signals() {
            self.send_signals(io);
        }
    }

    /// Takes the state of a new leadership, and forgets the members' reports to earlier ones. The
    /// core promotes no learner until that learner reports again. Only a follower defers applying;
    /// a leader stops proposing instead.
    pub(super) fn become_leader(&mut self, lead: LeaderState) {
        self.lead = Some(lead);
        self.deferred_until = None;
        self.ready_learners.clear();
        self.ready_at.clear();
        self.raft.set_promotable(Some(Vec::new()));
    }

    /// The best of the `wanted` voters to lead after this replica, among those whose node is linked
    /// and fit.
    pub(super) fn best_successor(
        &self,
        io: &Io,
        wanted: impl Fn(ReplicaId) -> bool,
    ) -> Option<ReplicaId> {
        self.raft.best_successor_of(|id| {
            let peer = self.node_of(id).and_then(|node| io.peers.map.get(&node));
            wanted(id) && peer.is_some_and(|peer| peer.link.is_some() && peer.is_fit)
        })
    }

    /// Whether the table may lack indexes that the shard's other replicas have.
    pub fn is_recovering_indexes(&self) -> bool {
        self.is_recovering_indexes
    }

    /// Records that the table has the indexes that the other replicas have.
    pub(super) fn end_index_recovery(&mut self) {
        self.is_recovering_indexes = false;
    }

    /// The work that a start would repeat for the entries above the durable snapshot, bytes.
    pub(super) fn replay_bytes(&self) -> u64 {
        self.replay_work.bytes()
    }

    /// Begins the copy on write of a backup's snapshot at the applied index. Its file begins later.
    ///
    /// The table must be here. A snapshot that the table was writing is cancelled, and the caller
    /// must have aborted its file.
    pub(super) fn begin_cut(&mut self, part_bytes: usize) {
        self.cut = Some(self.raft.snapshot_meta(self.applied));
        if let Some(machine) = self.machine_mut() {
            machine.cancel_snapshot();
            machine.start_snapshot_in_parts(part_bytes);
        }
    }

    /// Returns a backup's pending snapshot, whose file the caller begins now.
    pub(super) fn take_cut(&mut self) -> Option<SnapshotMeta> {
        let meta = self.cut.take()?;
        self.replay_work.on_snapshot_begun();
        Some(meta)
    }

    /// Begins the copy on write of a snapshot at the applied index, whose file the caller begins
    /// now. Returns the table; `None` if the table is not here, or has no entry above its snapshot.
    pub(super) fn begin_snapshot(&mut self, part_bytes: usize) -> Option<&Machine> {
        if self.applied <= self.snapshot.index {
            return None;
        }
        let State::Serving(machine) = &mut self.state else { return None };
        machine.start_snapshot_in_parts(part_bytes);
        self.replay_work.on_snapshot_begun();
        Some(machine)
    }

    /// Records that a snapshot of this replica's own table is durable.
    pub(super) fn on_snapshot_durable(&mut self, meta: SnapshotMeta) {
        assert!(meta.index > self.snapshot.index, "an older snapshot never replaces a newer one");
        self.snapshot = meta;
        self.replay_work.on_snapshot_durable();
        self.snapshot_damaged = false;
    }

    /// Cancels a backup's pending snapshot, which will not be written.
    pub(crate) fn cancel_cut(&mut self) {
        if self.cut.take().is_some() {
            self.state.change_table(TableChange::CancelSnapshot);
        }
    }

    /// Whether the replica has memory to free.
    pub(crate) fn has_garbage(&self) -> bool {
        !self.former.is_empty() || self.machine().is_some_and(Machine::has_garbage)
    }

    /// Frees about `at_most` keys that the table no longer uses. Returns whether none are left.
    pub(crate) fn free(&mut self, at_most: usize) -> bool {
        if let Some(former) = self.former.last_mut() {
            if former.free(at_most) {
                self.former.pop();
            }
            return false;
        }
        self.machine_mut().is_none_or(|machine| machine.free(at_most))
    }

    /// The node of a replica of this shard.
    pub fn node_of(&self, replica: ReplicaId) -> Option<NodeId> {
        let founder = self.members.iter().find(|member| member.replica == replica);
        founder.map(|member| member.node).or_else(|| node_in(replica))
    }

    /// The members of this shard on `node`: one, or more while one replaces another.
    pub fn on_node(&self, node: NodeId) -> Vec<ReplicaId> {
        let members = self.raft.configuration().members().into_iter();
        members.filter(|id| self.node_of(*id) == Some(node)).collect()
    }

    /// Whether the replica knows that it is a member, and has loaded its table and applied all
    /// committed entries.
    pub fn could_vote(&self) -> bool {
        self.raft.configuration().is_member(self.id) && self.is_loaded() && !self.has_unapplied()
    }

    /// Records whether a member is ready to vote, and forgets former members. The Raft core
    /// promotes only ready learners, so that no majority consists of replicas that can't serve.
    ///
    /// `is_ready` is the member's own `could_vote`, from its node's report.
    pub fn note_ready(&mut self, id: ReplicaId, is_ready: bool, now: Time) {
        self.ready_at.insert(id, now);
        let configuration = self.raft.configuration();
        self.ready_at
            .retain(|known, _| configuration.is_member(*known) && (is_ready || *known != id));
        let learners = &self.raft.configuration().learners;
        self.ready_learners.retain(|known| *known != id && learners.contains(known));
        if is_ready && learners.contains(&id) {
            self.ready_learners.push(id);
        }
        self.raft.set_promotable(Some(self.ready_learners.clone()));
    }

    /// Returns the replica's tables, cleared, to be freed in slices.
    pub(crate) fn into_tables(mut self) -> Vec<Machine> {
        self.former.extend(self.state.into_garbage());
        self.former
    }

    /// The preferred leader: the voter on the first node of the shard's placement.
    pub(crate) fn preferred_leader(&self, members: &Membership) -> Option<ReplicaId> {
        let node = *members.placement(self.shard)?.wanted().first()?;
        let voters = &self.raft.configuration().voters;
        self.on_node(node).into_iter().find(|id| voters.contains(id))
    }

    /// The nodes whose replicas vote.
    pub fn voters(&self) -> impl Iterator<Item = NodeId> {
        let voters = self.raft.configuration().voters.iter();
        voters.filter_map(|id| self.node_of(*id))
    }

    /// The table's size, bytes; `None` if the replica has halted, or loads its first table since
    /// the start.
    ///
    /// While another snapshot is loading, the size is the larger of the previous table and the
    /// loaded part. The log may grow with the tables, so a new replica accepts more entries as its
    /// load proceeds.
    pub fn known_bytes(&self) -> Option<u64> {
        match &self.state {
            State::Serving(machine) => Some(machine.bytes()),
            State::Offloaded(away) => Some(away.figures.bytes),
            State::Loading { bytes_before, restorer, .. } => {
                bytes_before.map(|before| before.max(restorer.bytes()))
            }
            State::Halted => None,
        }
    }

    /// The memory of the table, or of its loaded part, bytes.
    pub(crate) fn memory(&self) -> u64 {
        match &self.state {
            State::Serving(machine) => machine.memory(),
            State::Offloaded(away) => away.figures.memory,
            State::Loading { restorer, .. } => restorer.bytes(),
            State::Halted => 0,
        }
    }

    /// The size of a complete table, bytes.
    pub(crate) fn table_bytes(&self) -> Option<u64> {
        self.known_bytes().filter(|_| self.has_table())
    }

    /// Whether the replica leads and may propose: its term's first entry is applied, so the last
    /// entry's timestamp (P9) and all earlier session records are known.
    pub fn is_open(&self) -> bool {
        self.lead.as_ref().is_some_and(|lead| lead.open) && self.has_table()
    }

    /// Queues committed entries; [`Replica::apply_some`] applies them.
    pub fn on_committed(&mut self, entries: Vec<Entry>) {
        // The core has emitted these entries before it has heard of the halt.
        if !self.is_halted() {
            self.queue.extend(entries);
        }
    }

    /// Whether the table includes all entries up to `index`, so that a snapshot there is useless.
    /// A table that is still loading counts, unless its own snapshot has proved unreadable.
    pub(crate) fn has_state_at(&self, index: Index) -> bool {
        index <= self.applied && !self.raft.lacks_state()
    }

    /// Whether committed entries wait that could be applied now. An entry must not change the table
    /// under a read that waits for its job or at a barrier.
    pub(crate) fn has_backlog(&self) -> bool {
        !self.queue.is_empty()
            && self.deferred_until.is_none()
            && self.machine().is_some()
            && !self.needs_job()
            && !self.is_pinned()
    }

    /// Whether committed entries wait that need no other node to be applied.
    fn has_unapplied(&self) -> bool {
        !self.queue.is_empty() || self.is_offloaded() || self.raft.has_backlog()
    }

    /// Begins to replace the table with the snapshot `meta`, which is durable here. A leader first
    /// gives up all that refers to the old table.
    pub(super) fn restore(
        &mut self,
        facts: &Facts,
        io: &mut Io,
        meta: SnapshotMeta,
        replies: &mut Replies,
    ) {
        if let Some(lead) = &mut self.lead {
            // The woken clients try their commands, and then register at the new table.
            let blocked = lead.wakeups.end(&mut self.state);
            send_wakeups(facts, io, self.shard, blocked);
            // The checks of these reads were made on the table that goes.
            if lead.reads.heavy_reads().is_some() || lead.reads.has_waiting_heavy_reads() {
                lead.refuse_waiting(self.shard, replies);
            }
            lead.trackers.on_new_table(self.shard, &mut replies.invalidations);
        }
        self.begin_load(meta);
    }

    /// Drops the table and the entries that wait for it, and begins to load the snapshot `meta`.
    ///
    /// No gap results: the core goes on with the entry after the snapshot. A table that is with a
    /// job is freed when that job returns, since no replica waits for the job any more.
    fn begin_load(&mut self, meta: SnapshotMeta) {
        self.forget_entries(meta.index);
        self.is_recovering_indexes = self.shard != META;
        // A leader may receive the state that it lost, including the first entry of its term.
        if let Some(lead) = &mut self.lead {
            lead.open |= meta.term >= lead.term;
            lead.trials = Trials::after(meta.index);
        }
        // The snapshot does not say when its last transaction ended.
        self.transaction_at = Index(meta.index.0.saturating_sub(1));
        self.snapshot = meta.clone();
        self.snapshot_damaged = false;
        let bytes_before = self.known_bytes();
        self.former_lookups = self.lookups();
        let former =
            std::mem::replace(&mut self.state, loading(self.hash_seed, bytes_before, meta));
        // Free the old table while the new one loads: memory may not suffice for both.
        self.former.extend(former.into_garbage());
    }

    /// Forgets all that refers to the table, whose successor begins at a snapshot with this index.
    fn forget_entries(&mut self, snapshot: Index) {
        self.queue.clear();
        self.applied = snapshot;
        self.publishes_since = None;
        self.cut = None;
        self.replay_work = ReplayWork::default();
        self.next_attempt = Backoff::default();
    }

    /// Whether the snapshot must be loaded and no chunk has been requested.
    pub(crate) fn must_read(&self) -> bool {
        matches!(self.state, State::Loading { next: 0, requested: 0, .. })
    }

    /// Whether reads of the snapshot's chunks are in flight.
    pub(crate) fn is_reading(&self) -> bool {
        matches!(self.state, State::Loading { requested: 1.., .. })
    }

    /// Returns the snapshot index and number of the next chunk to request. The first chunk is read
    /// alone, since it gives the chunk count. Then reads run up to `ahead` chunks ahead of loading,
    /// and at last one past the last chunk, which marks the end.
    pub(crate) fn next_chunk_to_read(&mut self, ahead: u32) -> Option<(Index, u32)> {
        let State::Loading { restorer, meta, next, chunks, requested, .. } = &mut self.state else {
            return None;
        };
        let number = *requested;
        // The end is read only once all parts are in the table, also those that jobs build.
        // Before the first chunk, both numbers are 0, which allows exactly that chunk's read.
        let may_end = *next == *chunks && restorer.detached() == 0;
        let wanted = number < *chunks + u32::from(may_end) && number < next.saturating_add(ahead);
        *requested += u32::from(wanted);
        wanted.then_some((meta.index, number))
    }

    /// Whether the replica is restoring its state from its own disk, without help from peers.
    pub fn is_loading(&self) -> bool {
        match &self.state {
            State::Loading { .. } => !self.raft.lacks_state(),
            State::Serving(_) | State::Offloaded(_) => self.is_replaying() && self.has_unapplied(),
            State::Halted => false,
        }
    }

    /// Whether the table is loaded, including all entries found at startup.
    pub fn is_loaded(&self) -> bool {
        self.has_table() && !self.is_loading()
    }

    /// Whether entries that were in the log at startup are still to be applied.
    pub(crate) fn is_replaying(&self) -> bool {
        self.applied < self.found_until()
    }

    /// The last index found at startup, or the log's last index if the log was truncated below it.
    fn found_until(&self) -> Index {
        self.found_until.min(self.raft.last_index())
    }

    /// The loaded percentage of the data found on disk; `None` unless loading is incomplete.
    pub fn loaded_percent(&self) -> Option<u8> {
        let (done, of) = match &self.state {
            State::Loading { .. } if self.raft.lacks_state() => return None,
            State::Loading { next, chunks, .. } => (u64::from(*next), u64::from(*chunks)),
            State::Serving(_) | State::Offloaded(_) => {
                let until = self.found_until().0;
                let from = self.snapshot.index.0.min(until);
                (self.applied.0.saturating_sub(from), until - from)
            }
            State::Halted => return None,
        };
        let loading = matches!(self.state, State::Loading { .. });
        let percent = u8::try_from((done.min(of) * 100).checked_div(of).unwrap_or(0));
        (loading || done < of).then(|| percent.expect("a part of a whole is at most 100 %"))
    }

    /// Loads chunk `number` of a snapshot with `of` chunks; no `chunk` marks the end. Returns the
    /// number of the next chunk, `None` when the table is complete, or an error if the snapshot is
    /// damaged. May leave the chunk to a job, in `jobs`.
    ///
    /// The caller must have checked [`Replica::awaits_chunk`]: a replica that loads nothing returns
    /// `None` too.
    pub(crate) fn load(
        &mut self,
        index: Index,
        number: u32,
        of: u32,
        chunk: Option<SnapshotChunk>,
        jobs: &mut Loading,
    ) -> Result<Option<u32>, String> {
        let State::Loading { restorer, meta, next, chunks, .. } = &mut self.state else {
            return Ok(None);
        };
        // The chunk answers a read of an earlier snapshot or attempt.
        if meta.index != index || *next != number {
            return Ok(Some(*next));
        }
        *chunks = of;
        if let Some(SnapshotChunk { slots, mut content }) = chunk {
            // Only a part with keys can be built on another thread.
            let has_room = slots.is_some() && jobs.has_room(restorer.detached());
            match has_room.then(|| restorer.detach(&mut content)).flatten() {
                Some(part) => jobs.add_job(self.shard, part),
                None => restorer.chunk(&content).map_err(|error| error.to_string())?,
            }
            jobs.is_turn_used = restorer.is_within_tree();
            *next += 1;
            return Ok(Some(*next));
        }
        // Jobs still build parts of the table, so it can't be finished yet.
        if restorer.detached() > 0 {
            return Ok(Some(*next));
        }
        let restorer = std::mem::replace(restorer, Box::new(Restorer::new(self.hash_seed)));
        let restored = restorer.finish().map_err(|error| error.to_string())?;
        self.state = State::Serving(Box::new(restored));
        Ok(None)
    }

    /// Adds the keys that a job has built to the table that is being loaded. Returns false if the
    /// replica reads no snapshot any more, and an error if the part is damaged.
    pub(super) fn attach_part(&mut self, part: DetachedPart) -> Result<bool, String> {
        let State::Loading { restorer, requested: 1.., .. } = &mut self.state else {
            return Ok(false);
        };
        restorer.attach(part).map_err(|error| error.to_string())?;
        Ok(true)
    }

    /// Whether the replica is loading the snapshot at `index` and waits for chunk `number`.
    pub(crate) fn awaits_chunk(&self, index: Index, number: u32) -> bool {
        matches!(&self.state, State::Loading { meta, next, .. }
            if meta.index == index && *next == number)
    }
}

/// The table of a shard before its first entry.
fn empty_table(record: &FoundingRecord, shard: ShardId) -> State {
    State::Serving(Box::new(Machine::new(record.hash_seed, &record.map.ranges_of(shard))))
}

/// The state of a table before the first chunk of its snapshot is requested.
fn loading(hash_seed: u64, bytes_before: Option<u64>, meta: SnapshotMeta) -> State {
    let restorer = Box::new(Restorer::new(hash_seed));
    State::Loading { bytes_before, restorer, meta, next: 0, chunks: 0, requested: 0 }
}
