//! One replica: the shipped core and a model of its host. The host's disk performs writes in order
//! and reports them at any later time. After a crash, the disk may hold any prefix of the
//! unreported writes. A load reads the disk at once, and its result arrives at any later time.

use std::collections::{BTreeSet, VecDeque};
use std::hash::{Hash as _, Hasher as _};

use flotilla_raft::{
    AppendOutcome, Body, Config, Configuration, Effect, Entry, EntryKind, HardState, Index, Input,
    Message, Payload, Raft, Recovered, ReplicaId, SignalKind, SnapshotMeta, Term, Time, Write,
};

use crate::scope::{HostFault, Scope};
use crate::{Parcel, fingerprint, witness::Witness};

/// Time is counted in units of a heartbeat interval; an election timeout is two of them.
const ELECTION_TIMEOUT: u64 = 2;
/// A duration long enough to exceed every timeout.
const VERY_LATE: u64 = 1_000;

/// A log with its term and vote, on disk or in memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Image {
    pub(crate) hard_state: HardState,
    pub(crate) snapshot: SnapshotMeta,
    pub(crate) entries: Vec<Entry>,
    /// The entries whose payload is unreadable; only on disk.
    damaged: BTreeSet<Index>,
}

impl Image {
    /// The index of the last entry.
    pub(crate) fn last(&self) -> Index {
        Index(self.snapshot.index.0 + self.entries.len() as u64)
    }

    /// The entry at `index`, if it is above the snapshot.
    pub(crate) fn entry(&self, index: Index) -> Option<&Entry> {
        let place = index.0.checked_sub(self.snapshot.index.0 + 1)?;
        self.entries.get(usize::try_from(place).ok()?)
    }

    /// The term of the entry at `index`, which may be the snapshot's index.
    pub(crate) fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.snapshot.index {
            return Some(self.snapshot.term);
        }
        self.entry(index).map(|entry| entry.term)
    }

    /// Performs a write as [`Write`] specifies.
    fn take(&mut self, write: &Write) {
        self.hard_state = write.hard_state;
        if let Some(meta) = &write.snapshot {
            if self.term_at(meta.index) == Some(meta.term) {
                self.entries.retain(|entry| entry.index > meta.index);
            } else {
                self.entries.clear();
            }
            self.snapshot = (**meta).clone();
        }
        if let Some(first) = write.entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
            let above = write.entries.iter().filter(|entry| entry.index > self.snapshot.index);
            self.entries.extend(above.cloned());
            self.damaged.retain(|index| *index < first.index);
        }
        let kept = self.snapshot.index.next()..=self.last();
        self.damaged.retain(|index| kept.contains(index));
    }

    /// The entries from `from` up to the first damaged one.
    fn load(&self, from: Index) -> Vec<Entry> {
        let intact = |index| self.entry(index).filter(|_| !self.damaged.contains(&index));
        (from.0..).map(Index).map_while(intact).cloned().collect()
    }

    /// The state for a new core. With `on_demand`, the core gets no payloads of normal entries.
    fn recovered(&self, on_demand: bool) -> Recovered {
        let Self { hard_state, snapshot, mut entries, damaged } = self.clone();
        for entry in &mut entries {
            if entry.kind == EntryKind::Normal && (on_demand || damaged.contains(&entry.index)) {
                entry.payload = Payload::default();
            }
        }
        Recovered { hard_state, snapshot, entries, damaged: damaged.into_iter().collect() }
    }
}

/// One replica and its disk.
#[derive(Clone)]
pub(crate) struct Replica {
    pub(crate) raft: Raft,
    pub(crate) now: Time,
    /// The log as the core sees it, including all requested writes.
    pub(crate) memory: Image,
    /// The log as of the last write reported as durable.
    pub(crate) disk: Image,
    pub(crate) pending: VecDeque<Write>,
    /// The loads that the core has not got yet: the first index, and the entries that were read.
    pub(crate) loads: VecDeque<(Index, Vec<Entry>)>,
    /// The newest snapshot whose file is durable, named by a write or not.
    pub(crate) file: SnapshotMeta,
    boots: u64,
    /// The fingerprint of this replica.
    pub(crate) word: u64,
}

impl Replica {
    /// Creates an empty replica with the initial configuration `founding`.
    pub(crate) fn founded(id: ReplicaId, founding: &Configuration) -> Self {
        let snapshot = SnapshotMeta { configuration: founding.clone(), ..SnapshotMeta::default() };
        let disk = Image { snapshot: snapshot.clone(), ..Image::default() };
        let mut replica = Self {
            raft: boot(id, 0, disk.recovered(false)),
            now: Time(0),
            memory: disk.clone(),
            disk,
            pending: VecDeque::new(),
            loads: VecDeque::new(),
            file: snapshot,
            boots: 0,
            word: 0,
        };
        replica.seal();
        replica
    }

    /// Recomputes this replica's fingerprint.
    pub(crate) fn seal(&mut self) {
        let Self { raft, now: _, memory, disk, pending, loads, file, boots, word: _ } = self;
        let mut hasher = fingerprint();
        raft.digest(&mut hasher);
        (memory, disk, loads, file, boots, pending.len()).hash(&mut hasher);
        // The sequence number is omitted, since it is only a counter.
        for Write { seq: _, hard_state, snapshot, entries } in pending {
            (hard_state, snapshot, entries).hash(&mut hasher);
        }
        self.word = hasher.finish();
    }

    /// Advances the clock to the next deadline and wakes the core.
    pub(crate) fn wake(
        &mut self,
        witness: &mut Witness,
        out: &mut Vec<Parcel>,
    ) -> Result<(), String> {
        self.now = self.now.max(self.raft.deadline());
        self.step(Input::Wake, witness, out)
    }

    /// Advances the clock by a very long pause.
    pub(crate) fn sleep(&mut self) {
        self.now = self.now + VERY_LATE;
        // The core learns the time with its next input; this one changes nothing else.
        let mut effects = Vec::new();
        self.raft.step(self.now, Input::PeerGone(ReplicaId(u64::MAX)), &mut effects);
        assert!(effects.is_empty(), "a stranger's link means nothing");
    }

    /// Reports the oldest write.
    pub(crate) fn report(
        &mut self,
        witness: &mut Witness,
        out: &mut Vec<Parcel>,
    ) -> Result<(), String> {
        let write = self.pending.pop_front().expect("only a write that is open is reported");
        self.disk.take(&write);
        self.step(Input::Written(write.seq), witness, out)
    }

    /// Passes the result of the oldest load to the core.
    pub(crate) fn finish_load(
        &mut self,
        witness: &mut Witness,
        out: &mut Vec<Parcel>,
    ) -> Result<(), String> {
        let (from, entries) = self.loads.pop_front().expect("only a load that is open ends");
        self.step(Input::Loaded { from, entries }, witness, out)
    }

    /// The entries whose damage the core can't undo alone: unapplied, and only on this disk.
    pub(crate) fn damageable(&self) -> impl Iterator<Item = Index> {
        let indexes = self.disk.entries.iter().map(|entry| entry.index);
        indexes
            .filter(|&index| self.raft.is_only_on_disk(index) && index > self.raft.status().applied)
    }

    /// Damages the payload of an entry on disk, and tells the core.
    pub(crate) fn damage(
        &mut self,
        index: Index,
        witness: &mut Witness,
        out: &mut Vec<Parcel>,
    ) -> Result<(), String> {
        self.disk.damaged.insert(index);
        self.step(Input::Damaged { indexes: vec![index] }, witness, out)
    }

    /// Simulates a power failure and a restart. The first `kept` unreported writes survive. In a
    /// scope with damage, the new core loads payloads on demand.
    pub(crate) fn crash(&mut self, kept: usize, scope: &Scope) {
        for write in self.pending.drain(..).take(kept) {
            self.disk.take(&write);
        }
        self.pending.clear();
        self.loads.clear();
        match scope.fault {
            Some(HostFault::ForgetsVote) => self.disk.hard_state.voted_for = None,
            Some(HostFault::ForgetsEntry) => {
                self.disk.entries.pop();
            }
            Some(HostFault::CutsAtDamage) => {
                if let Some(&hole) = self.disk.damaged.first() {
                    self.disk.entries.retain(|entry| entry.index < hole);
                    self.disk.damaged.clear();
                }
            }
            None => {}
        }
        self.memory = Image { damaged: BTreeSet::new(), ..self.disk.clone() };
        self.boots += 1;
        self.now = Time(0);
        let recovered = self.disk.recovered(scope.budget.damages > 0);
        self.raft = boot(self.raft.id(), self.boots, recovered);
    }

    /// Steps the core and carries out its effects.
    pub(crate) fn step(
        &mut self,
        input: Input,
        witness: &mut Witness,
        out: &mut Vec<Parcel>,
    ) -> Result<(), String> {
        let mut effects = Vec::new();
        self.raft.step(self.now, input, &mut effects);
        self.finish_step(effects, witness, out)
    }

    /// Carries out the effects of a call of the core, and sends its signals.
    pub(crate) fn finish_step(
        &mut self,
        effects: Vec<Effect>,
        witness: &mut Witness,
        out: &mut Vec<Parcel>,
    ) -> Result<(), String> {
        for signal in self.raft.take_signals().collect::<Vec<_>>() {
            if signal.kind == SignalKind::Announce {
                witness.on_announced(signal, self.raft.configuration());
            }
            out.push(Parcel::Signal(signal));
        }
        let mut applied = None;
        for effect in effects {
            if let Effect::Apply { entries } = &effect {
                applied = entries.last().map(|entry| entry.index);
            }
            self.carry_out(effect, witness, out)?;
        }
        if self.raft.has_backlog() || self.raft.damaged() > 0 {
            self.report_unapplied_commits(witness)?;
        }
        // The core gives up a damaged tail without a write. The disk keeps the tail meanwhile.
        let last = self.raft.last_index();
        for entry in self.memory.entries.extract_if(.., |entry| entry.index > last) {
            witness.on_given_up(self.raft.id(), &entry)?;
        }
        self.raft.check_invariants();
        match applied {
            Some(index) => self.step(Input::Applied(index), witness, out),
            None => Ok(()),
        }
    }

    /// Tells the witness of the committed entries that wait for a load or a repair.
    fn report_unapplied_commits(&self, witness: &mut Witness) -> Result<(), String> {
        let Self { raft, memory, .. } = self;
        for entry in memory.entries.iter().filter(|entry| entry.index <= raft.commit_index()) {
            witness.on_committed(raft.id(), raft.term(), entry, raft.configuration())?;
        }
        Ok(())
    }

    fn carry_out(
        &mut self,
        effect: Effect,
        witness: &mut Witness,
        out: &mut Vec<Parcel>,
    ) -> Result<(), String> {
        match effect {
            Effect::Write(write) => {
                self.memory.take(&write);
                self.pending.push_back(write);
            }
            Effect::Send(message) => {
                self.check_promise(&message)?;
                out.push(Parcel::Message(message));
            }
            Effect::Apply { entries } => {
                let configuration = self.raft.configuration();
                for entry in &entries {
                    witness.on_committed(self.raft.id(), self.raft.term(), entry, configuration)?;
                }
            }
            Effect::Restore(meta) => witness.on_restored(&meta)?,
            Effect::ReadReady { id, index, .. } => witness.on_read(id, index)?,
            Effect::SendSnapshot { to, at_least, term } => {
                let from = self.raft.id();
                let meta = self.file.clone();
                if meta.index < at_least {
                    return Err(format!("no snapshot reaches {at_least}"));
                }
                out.push(Parcel::Snapshot { from, to, term, meta });
            }
            Effect::Load { from, .. } => {
                if !self.raft.is_only_on_disk(from) {
                    return Err(format!("{from} never left memory"));
                }
                self.loads.push_back((from, self.disk.load(from)));
            }
            Effect::Repair { entries } => {
                for entry in &entries {
                    if self.disk.entry(entry.index) != Some(entry) {
                        return Err(format!("{} is repaired with another entry", entry.index));
                    }
                    if !self.disk.damaged.remove(&entry.index) {
                        return Err(format!("{} is not damaged", entry.index));
                    }
                }
            }
            Effect::Proposed { .. }
            | Effect::Completed { .. }
            | Effect::Refuse { .. }
            | Effect::Note(_) => {}
        }
        Ok(())
    }

    /// Whether the disk and memory have the same entry at `index`. Below a snapshot that is not yet
    /// durable, memory has no entries and the disk has the committed ones.
    fn is_same_at(&self, index: Index) -> bool {
        let known = self.memory.term_at(index);
        known.map_or(index < self.memory.snapshot.index, |term| {
            self.disk.term_at(index) == Some(term)
        })
    }

    /// Checks that the state that a message vouches for has been reported as durable by its
    /// sender's disk.
    fn check_promise(&self, message: &Message) -> Result<(), String> {
        let disk = &self.disk;
        let voted = |voted_for| HardState { term: message.term, voted_for: Some(voted_for) };
        let kept = match &message.body {
            Body::RequestVote { .. } => disk.hard_state == voted(message.from),
            Body::VoteReply { granted: true } => disk.hard_state == voted(message.to),
            Body::AppendReply { outcome: AppendOutcome::Matched { index }, .. } => {
                disk.hard_state.term == message.term
                    && (*index <= disk.snapshot.index
                        || *index <= disk.last() && self.is_same_at(*index))
            }
            Body::FetchedEntries { missing, .. } => {
                missing.is_empty() || disk.hard_state.term == message.term
            }
            _ => true,
        };
        if kept { Ok(()) } else { Err(format!("what {message:?} says is not on disk")) }
    }
}

fn boot(id: ReplicaId, boots: u64, recovered: Recovered) -> Raft {
    let config = Config {
        election_timeout: ELECTION_TIMEOUT,
        heartbeat_interval: 1,
        // Keep no trailing entries, so a follower that lags behind a snapshot needs one.
        max_trailing_bytes: 0,
        max_held_bytes: 0,
        // A stalled host affects only availability, which is not checked.
        stall_timeout: u64::MAX,
        ..Config::new(id, boots)
    };
    let mut raft = Raft::new(config, recovered, Time(0));
    raft.load_payloads_on_demand();
    raft.enable_read_leases();
    raft.set_open_rounds_max(2);
    raft
}
