//! A state of the model, made of three replicas and the messages in flight, and its possible
//! actions.

use std::fmt;
use std::hash::{Hash as _, Hasher as _};
use std::sync::Arc;

use flotilla_raft::{Configuration, Index, Input, Payload, ReplicaId, RequestId, Time};

use crate::parcel::Parcel;
use crate::replica::Replica;
use crate::scope::{Budget, Scope, Shortcuts};
use crate::witness::Witness;
use crate::{fingerprint, word_of};

/// The number of replicas.
const REPLICAS: usize = 3;

/// The complete state of the model.
#[derive(Clone)]
pub(crate) struct Cluster {
    replicas: [Arc<Replica>; REPLICAS],
    /// The messages in flight, sorted by fingerprint. Equal messages are stored once, since any
    /// message may be duplicated.
    under_way: Vec<(u64, Arc<Parcel>)>,
    witness: Arc<Witness>,
    pub(crate) budget: Budget,
    requests: u64,
}

/// A transition of the model. Replicas are indexed from 0, and messages by their sorted position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// A replica's next deadline fires.
    Wake(u8),
    /// A replica is paused for a very long time.
    Sleep(u8),
    /// A replica's oldest write is reported as durable.
    Report(u8),
    /// A replica loses power. The second field is the number of unreported writes that reached its
    /// disk.
    Crash(u8, u8),
    /// A replica's oldest load ends.
    Load(u8),
    /// A replica finds the payload at this index damaged.
    Damage(u8, u8),
    /// A message arrives.
    Deliver(u8),
    /// A message arrives and stays in flight, so it can arrive again.
    Repeat(u8),
    /// A message is lost.
    Lose(u8),
    /// A leader receives a proposal.
    Propose(u8),
    /// A replica is asked for a read.
    Read(u8),
    /// A replica makes a snapshot.
    Snapshot(u8),
    /// A leader is asked to change the voters.
    Change(u8),
    /// A leader is asked to transfer its leadership.
    Transfer(u8, u8),
}

impl Cluster {
    /// Creates empty replicas with the initial configuration `founding`.
    pub(crate) fn founded(founding: &Configuration) -> Self {
        let replica = |at: usize| Arc::new(Replica::founded(ReplicaId(at as u64 + 1), founding));
        Self {
            replicas: std::array::from_fn(replica),
            under_way: Vec::new(),
            witness: Arc::default(),
            budget: Budget::default(),
            requests: 0,
        }
    }

    /// The fingerprint of this state. Equal states have equal fingerprints.
    pub(crate) fn word(&self) -> u64 {
        let Self { replicas, under_way, witness, budget, requests } = self;
        let mut hasher = fingerprint();
        for replica in replicas {
            hasher.write_u64(replica.word);
        }
        for (word, _) in under_way {
            hasher.write_u64(*word);
        }
        (witness, budget, requests).hash(&mut hasher);
        hasher.finish()
    }

    /// The number of replicas that hold a read lease.
    pub(crate) fn holders(&self) -> usize {
        self.replicas.iter().filter_map(|it| it.raft.leased_index(it.now)).count()
    }

    /// All actions that are enabled in this state.
    pub(crate) fn actions(&self) -> Vec<Action> {
        let mut actions = Vec::new();
        let budget = &self.budget;
        for (replica, at) in self.replicas.iter().zip(0_u8..) {
            if replica.raft.deadline() != Time::NEVER {
                actions.extend((budget.wakes != Some(0)).then_some(Action::Wake(at)));
                actions.extend((budget.sleeps > 0).then_some(Action::Sleep(at)));
            }
            let open = replica.pending.len();
            actions.extend((open > 0).then_some(Action::Report(at)));
            if budget.crashes > 0 {
                let kept = 0..=u8::try_from(open).expect("few writes are open");
                actions.extend(kept.map(|kept| Action::Crash(at, kept)));
            }
            actions.extend((!replica.loads.is_empty()).then_some(Action::Load(at)));
            if budget.damages > 0 {
                let short = |index: Index| u8::try_from(index.0).expect("few entries are explored");
                actions.extend(replica.damageable().map(|index| Action::Damage(at, short(index))));
            }
            if budget.snapshots > 0 && replica.raft.status().applied > replica.file.index {
                actions.push(Action::Snapshot(at));
            }
            if budget.reads > 0 && replica.raft.leader().is_some() {
                actions.push(Action::Read(at));
            }
            if replica.raft.is_leader() {
                actions.extend((budget.proposals > 0).then_some(Action::Propose(at)));
                actions.extend((budget.changes > 0).then_some(Action::Change(at)));
                let others = (0..REPLICAS as u8).filter(|&to| to != at && budget.transfers > 0);
                actions.extend(others.map(|to| Action::Transfer(at, to)));
            }
        }
        for at in 0..u8::try_from(self.under_way.len()).expect("few messages are under way") {
            actions.push(Action::Deliver(at));
            actions.extend((budget.repeats > 0).then_some(Action::Repeat(at)));
            actions.extend((budget.losses > 0).then_some(Action::Lose(at)));
        }
        actions
    }

    /// Returns the state after `action`, or `None` if it is out of bounds. An error describes a
    /// violation.
    pub(crate) fn after(&self, action: Action, scope: &Scope) -> Result<Option<Self>, String> {
        let mut next = self.clone();
        let budget = &mut next.budget;
        match action {
            Action::Wake(at) => {
                budget.wakes = budget.wakes.map(|wakes| wakes - 1);
                next.step(at, scope, Replica::wake)?;
            }
            Action::Sleep(at) => {
                budget.sleeps -= 1;
                next.step(at, scope, |replica, _, _| {
                    replica.sleep();
                    Ok(())
                })?;
            }
            Action::Report(at) => next.step(at, scope, Replica::report)?,
            Action::Crash(at, kept) => {
                budget.crashes -= 1;
                next.step(at, scope, |replica, _, _| {
                    replica.crash(usize::from(kept), scope);
                    Ok(())
                })?;
            }
            Action::Load(at) => next.step(at, scope, Replica::finish_load)?,
            Action::Damage(at, index) => {
                budget.damages -= 1;
                let index = Index(u64::from(index));
                next.step(at, scope, |replica, witness, out| replica.damage(index, witness, out))?;
            }
            Action::Deliver(at) => {
                let (_, parcel) = next.under_way.remove(usize::from(at));
                next.deliver(&parcel, scope)?;
            }
            Action::Repeat(at) => {
                budget.repeats -= 1;
                let parcel = Arc::clone(&next.under_way[usize::from(at)].1);
                next.deliver(&parcel, scope)?;
            }
            Action::Lose(at) => {
                budget.losses -= 1;
                let (_, parcel) = next.under_way.remove(usize::from(at));
                next.send(parcel.lost(), scope);
            }
            Action::Propose(at) => {
                budget.proposals -= 1;
                let id = next.request();
                let payload = Payload::new(vec![u8::try_from(id.0).expect("few are explored")]);
                next.input(at, scope, Input::Propose { id, payload })?;
                if scope.shortcuts >= Shortcuts::EarlyCommits {
                    next.step(at, scope, |replica, _, _| {
                        replica.raft.commit_early_at(ReplicaId(u64::from(at + 1) % 3 + 1));
                        Ok(())
                    })?;
                }
            }
            Action::Read(at) => {
                budget.reads -= 1;
                let id = next.request();
                Arc::make_mut(&mut next.witness).on_read_asked(id);
                next.input(at, scope, Input::Read { id })?;
            }
            Action::Snapshot(at) => {
                budget.snapshots -= 1;
                next.snapshot(at, scope)?;
            }
            Action::Change(at) => {
                budget.changes -= 1;
                let id = next.request();
                let (voters, learners) = (Scope::CHANGED.to_vec(), Vec::new());
                next.input(at, scope, Input::ChangeMembership { id, voters, learners })?;
            }
            Action::Transfer(at, to) => {
                budget.transfers -= 1;
                let (id, to) = (next.request(), ReplicaId(u64::from(to) + 1));
                next.input(at, scope, Input::TransferLeadership { id, to })?;
            }
        }
        let within = |replica: &Arc<Replica>| replica.raft.term().0 <= scope.term_max;
        Ok(next.replicas.iter().all(within).then_some(next))
    }

    fn request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId(self.requests)
    }

    fn input(&mut self, at: u8, scope: &Scope, input: Input) -> Result<(), String> {
        self.step(at, scope, |replica, witness, out| replica.step(input, witness, out))
    }

    /// A snapshot's file is durable before the core is told.
    fn snapshot(&mut self, at: u8, scope: &Scope) -> Result<(), String> {
        self.step(at, scope, |replica, witness, out| {
            let meta = replica.raft.snapshot_meta(replica.raft.status().applied);
            replica.file = meta.clone();
            replica.step(Input::Compact { meta: Box::new(meta) }, witness, out)
        })
    }

    fn deliver(&mut self, parcel: &Parcel, scope: &Scope) -> Result<(), String> {
        let Some(at) = self.replicas.iter().position(|known| known.raft.id() == parcel.to()) else {
            return Ok(());
        };
        let at = u8::try_from(at).expect("there are few replicas");
        if let Parcel::Signal(signal) = parcel {
            return self.step(at, scope, |replica, witness, out| {
                let mut effects = Vec::new();
                replica.raft.on_signal(replica.now, *signal, &mut effects);
                replica.finish_step(effects, witness, out)
            });
        }
        if let Parcel::Snapshot { from, to, meta, .. } = parcel {
            let delivered = Some(meta.index);
            self.step(at, scope, |replica, _, out| {
                if meta.index > replica.file.index {
                    replica.file = meta.clone();
                }
                out.push(Parcel::Sent { from: *to, to: *from, delivered });
                Ok(())
            })?;
        }
        self.input(at, scope, parcel.input())
    }

    /// Steps a replica, checks its new state, and sends its messages.
    fn step(
        &mut self,
        at: u8,
        scope: &Scope,
        step: impl FnOnce(&mut Replica, &mut Witness, &mut Vec<Parcel>) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut out = Vec::new();
        let at = usize::from(at);
        let witness = Arc::make_mut(&mut self.witness);
        let replica = Arc::make_mut(&mut self.replicas[at]);
        step(replica, witness, &mut out)?;
        replica.seal();
        let all: Vec<&Replica> = self.replicas.iter().map(|replica| &**replica).collect();
        witness.check(&self.replicas[at], &all)?;
        for parcel in out {
            self.send(Some(parcel), scope);
        }
        Ok(())
    }

    fn send(&mut self, parcel: Option<Parcel>, scope: &Scope) {
        let Some(parcel) = parcel else { return };
        let word = word_of(&parcel);
        if let Err(place) = self.under_way.binary_search_by_key(&word, |(word, _)| *word)
            && self.under_way.len() < scope.under_way_max
        {
            self.under_way.insert(place, (word, Arc::new(parcel)));
        }
    }
}

/// Builds the initial states of searches, without faults among the reachable replicas (`there`).
impl Cluster {
    const CALM: Scope = Scope {
        name: "calm",
        begin: crate::Begin::Blank,
        term_max: u64::MAX,
        budget: Budget {
            crashes: 0,
            losses: 0,
            repeats: 0,
            proposals: 0,
            reads: 0,
            snapshots: 0,
            changes: 0,
            transfers: 0,
            sleeps: 0,
            damages: 0,
            wakes: None,
        },
        under_way_max: usize::MAX,
        states_max: 0,
        actions_max: 0,
        shortcuts: Shortcuts::None,
        fault: None,
    };

    fn calmly(&mut self, action: Action) {
        self.take(action, &Self::CALM);
    }

    fn take(&mut self, action: Action, scope: &Scope) {
        let next = self.after(action, scope).expect("nothing goes wrong before the search");
        *self = next.expect("the initial state is within the bounds");
    }

    /// Reports every write and delivers every message among the reachable replicas, and drops the
    /// other messages, until the cluster is quiescent or `until` holds.
    fn settle(&mut self, there: &[usize], until: impl Fn(&Self) -> bool) {
        while !until(self) {
            let open = |at: &&usize| !self.replicas[**at].pending.is_empty();
            if let Some(&at) = there.iter().find(open) {
                self.calmly(Action::Report(at as u8));
            } else if let Some((_, parcel)) = self.under_way.first() {
                if there.iter().any(|&at| self.replicas[at].raft.id() == parcel.to()) {
                    self.calmly(Action::Deliver(0));
                } else {
                    self.under_way.remove(0);
                }
            } else {
                return;
            }
        }
    }

    /// Makes the first replica lead.
    pub(crate) fn elect(&mut self, there: &[usize]) {
        self.calmly(Action::Wake(0));
        self.settle(there, |_| false);
        self.calmly(Action::Wake(0));
        self.settle(there, |_| false);
        assert!(self.replicas[0].raft.is_leader(), "the first replica leads");
        let known = there.iter().all(|&at| self.replicas[at].raft.commit_index().0 == 1);
        assert!(known, "its first entry is known to be committed");
    }

    /// Makes the first and the third replica campaign against each other. Their own votes are
    /// durable, and their vote requests are in flight.
    pub(crate) fn split(&mut self) {
        let candidates = [0, 2];
        for at in candidates {
            self.calmly(Action::Wake(at));
        }
        // Only the second replica gets the pre-vote requests, and grants both.
        self.under_way.retain(|(_, parcel)| parcel.to() == self.replicas[1].raft.id());
        while !self.under_way.is_empty() {
            self.calmly(Action::Deliver(0));
        }
        for at in candidates {
            self.calmly(Action::Report(at));
        }
    }

    /// Commits `count` entries among the reachable replicas.
    pub(crate) fn commit(&mut self, count: u8, there: &[usize]) {
        self.budget.proposals = count;
        for _ in 0..count {
            self.calmly(Action::Propose(0));
            self.settle(there, |_| false);
        }
        self.calmly(Action::Wake(0));
        self.settle(there, |_| false);
        let last = self.replicas[0].raft.last_index();
        let known = there.iter().all(|&at| self.replicas[at].raft.commit_index() == last);
        assert!(known, "what was proposed is committed");
    }

    /// Makes each reachable replica take a snapshot.
    pub(crate) fn compact(&mut self, there: &[usize]) {
        self.budget.snapshots = u8::try_from(there.len()).expect("there are few replicas");
        for &at in there {
            self.calmly(Action::Snapshot(at as u8));
        }
        self.settle(there, |_| false);
    }

    /// Lets the first replica lead a second term with an uncommitted entry that is only on its
    /// disk. That replica is loading the entry for its followers, and has announced a later one.
    /// `scope` must have damage and early commits.
    pub(crate) fn announce_past_unloaded(&mut self, scope: &Scope) {
        let all = [0, 1, 2];
        self.budget.proposals = 2;
        self.budget.crashes = 1;
        self.calmly(Action::Propose(0));
        self.settle(&[0], |_| false);
        self.take(Action::Crash(0, 0), scope);
        self.calmly(Action::Wake(0));
        self.settle(&all, |_| false);
        assert!(!self.replicas[0].loads.is_empty(), "the leader loads an entry");
        self.take(Action::Propose(0), scope);
        self.calmly(Action::Report(0));
        let is_signal = |(_, parcel): &(u64, Arc<Parcel>)| matches!(**parcel, Parcel::Signal(_));
        assert!(self.under_way.iter().any(is_signal), "an announcement is under way");
    }

    /// Starts a membership change and runs until the leader has appended the joint configuration.
    pub(crate) fn make_joint(&mut self) {
        let all = [0, 1, 2];
        self.budget.changes = 1;
        self.calmly(Action::Change(0));
        let joint = |cluster: &Self| cluster.replicas[0].raft.configuration().is_joint();
        self.settle(&all, joint);
        assert!(joint(self), "the change has become joint");
    }
}

/// Formats a state for the trace of a violation.
impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for replica in &self.replicas {
            let status = replica.raft.status();
            writeln!(
                f,
                "      {} {:?} term {} vote {:?} last {} durable {} commit {} snapshot {} open {}",
                status.id,
                status.role,
                status.term,
                status.voted_for.map(|vote| vote.0),
                status.last_index,
                status.durable_index,
                status.commit,
                status.snapshot_index,
                replica.pending.len(),
            )?;
        }
        for (at, (_, parcel)) in self.under_way.iter().enumerate() {
            writeln!(f, "      message {at}: {parcel:?}")?;
        }
        Ok(())
    }
}
