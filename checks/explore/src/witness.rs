//! The global history that no single replica knows: each term's leader, the committed entries and
//! the terms that committed them, and the entries that each read must see. The properties that span
//! replicas and steps are checked against this history.

use flotilla_raft::{
    Configuration, Entry, Index, ReplicaId, RequestId, Signal, SnapshotMeta, Term,
};

use crate::replica::{Image, Replica};
use crate::word_of;

/// The part of the history that the properties need.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Witness {
    /// The leader of each term, ascending by term.
    leaders: Vec<(Term, ReplicaId)>,
    /// Everything that was ever committed, from index 1.
    committed: Vec<Committed>,
    /// The pending reads, each with the lowest index at which it may be served.
    reads: Vec<(RequestId, Index)>,
    /// The entries committed in the current step, still to be checked against the disks.
    fresh: Vec<(Index, Term, Configuration)>,
    /// The announcements that are not committed yet, each with its leader's configuration.
    announced: Vec<(Signal, Configuration)>,
}

/// A committed entry.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Committed {
    term: Term,
    /// The fingerprint of the whole entry.
    word: u64,
    /// The term of the leader that committed it.
    by: Term,
    configuration: Option<Configuration>,
}

impl Witness {
    /// The last index that was ever committed.
    pub(crate) fn last_committed(&self) -> Index {
        Index(self.committed.len() as u64)
    }

    /// Records that a read is requested now.
    pub(crate) fn on_read_asked(&mut self, id: RequestId) {
        self.reads.push((id, self.last_committed()));
    }

    /// Checks a read that is about to be served at `index`.
    pub(crate) fn on_read(&mut self, id: RequestId, index: Index) -> Result<(), String> {
        let place = self.reads.iter().position(|(known, _)| *known == id);
        let Some(place) = place else { return Err(format!("read {id} is answered twice")) };
        let (_, floor) = self.reads.remove(place);
        if index < floor {
            return Err(format!(
                "read {id} is served at {index}, but {floor} was committed before"
            ));
        }
        Ok(())
    }

    /// Records that a leader with this configuration lets a follower commit early.
    pub(crate) fn on_announced(&mut self, signal: Signal, configuration: &Configuration) {
        if signal.index > self.last_committed() {
            self.announced.push((signal, configuration.clone()));
        }
    }

    /// Checks an entry that a replica in `term` commits [Raft §5.4.3, state machine safety].
    pub(crate) fn on_committed(
        &mut self,
        by: ReplicaId,
        term: Term,
        entry: &Entry,
        configuration: &Configuration,
    ) -> Result<(), String> {
        let word = word_of(entry);
        let place = usize::try_from(entry.index.0).expect("few entries are explored") - 1;
        if let Some(known) = self.committed.get(place) {
            if (known.term, known.word) != (entry.term, word) {
                return Err(format!("{by} applies another entry at {}", entry.index));
            }
            return Ok(());
        }
        if place > self.committed.len() {
            return Err(format!("{by} applies {} before those below it", entry.index));
        }
        let is_configuration = entry.kind == flotilla_raft::EntryKind::Configuration;
        let carried =
            is_configuration.then(|| Configuration::decode(entry.payload.bytes())).flatten();
        let committed = Committed { term: entry.term, word, by: term, configuration: carried };
        self.committed.push(committed);
        // An early commit counts by the configuration of its announcement. A later one is only in
        // logs that have the entry, and so elects no leader without it.
        let announced = self.announced.iter().find(|(it, _)| (it.to, it.term) == (by, term));
        let configuration = announced.map_or(configuration, |(_, of_leader)| of_leader);
        self.fresh.push((entry.index, entry.term, configuration.clone()));
        self.announced.retain(|(it, _)| it.index > entry.index);
        Ok(())
    }

    /// Checks an entry that a replica has removed from its log after damage.
    pub(crate) fn on_given_up(&self, by: ReplicaId, entry: &Entry) -> Result<(), String> {
        let place = usize::try_from(entry.index.0).expect("few entries are explored") - 1;
        if self.committed.get(place).is_some_and(|known| known.term == entry.term) {
            return Err(format!("{by} gives up {}, which is committed", entry.index));
        }
        Ok(())
    }

    /// Checks that a restored snapshot matches the committed history.
    pub(crate) fn on_restored(&self, meta: &SnapshotMeta) -> Result<(), String> {
        let place = usize::try_from(meta.index.0).expect("few entries are explored");
        let known = place.checked_sub(1).and_then(|place| self.committed.get(place));
        if known.is_none_or(|known| known.term != meta.term) {
            return Err(format!("a snapshot at {} is not of what was committed", meta.index));
        }
        let carried = |known: &Committed| known.configuration.clone();
        let newest = self.committed[..place].iter().rev().find_map(carried);
        if newest.is_some_and(|newest| newest != meta.configuration) {
            return Err(format!("a snapshot at {} has another configuration", meta.index));
        }
        Ok(())
    }

    /// Checks `replica` after its step.
    pub(crate) fn check(&mut self, replica: &Replica, all: &[&Replica]) -> Result<(), String> {
        if replica.raft.is_leader() {
            self.check_leader(replica)?;
        }
        for (index, term, configuration) in std::mem::take(&mut self.fresh) {
            check_durable(index, term, &configuration, all)?;
        }
        for other in all.iter().filter(|other| other.raft.id() != replica.raft.id()) {
            check_matching(&replica.memory, &other.memory)?;
        }
        let (last, term) = (self.last_committed(), self.committed.last().map(|it| it.term));
        for holder in all {
            if holder
                .raft
                .leased_index(holder.now)
                .is_some_and(|end| end < last || holder.memory.term_at(last) != term)
            {
                return Err(format!("{} holds a lease without entry {last}", holder.raft.id()));
            }
        }
        if replica.raft.commit_index() > self.last_committed() {
            return Err(format!("{} commits what nobody applied", replica.raft.id()));
        }
        Ok(())
    }

    /// Checks that a term has one leader [Raft §5.2], which has all entries committed earlier
    /// [Raft §5.4].
    fn check_leader(&mut self, replica: &Replica) -> Result<(), String> {
        let (id, term) = (replica.raft.id(), replica.raft.term());
        match self.leaders.binary_search_by_key(&term, |(term, _)| *term) {
            Ok(place) if self.leaders[place].1 == id => return Ok(()),
            Ok(place) => {
                return Err(format!(
                    "term {term} has the leaders {} and {id}",
                    self.leaders[place].1
                ));
            }
            Err(place) => self.leaders.insert(place, (term, id)),
        }
        let before = self.committed.iter().zip(1..).filter(|(known, _)| known.by < term);
        for (known, index) in before {
            let index = Index(index);
            let covered = index <= replica.memory.snapshot.index;
            let same = |entry: &Entry| word_of(entry) == known.word;
            if !covered && !replica.memory.entry(index).is_some_and(same) {
                return Err(format!("{id} leads {term} without {index}, which was committed"));
            }
        }
        Ok(())
    }
}

/// Checks that a committed entry is on the disks of a quorum of each half. A replica that has given
/// up the entry does not count, since that replica votes without the entry.
fn check_durable(
    index: Index,
    term: Term,
    configuration: &Configuration,
    all: &[&Replica],
) -> Result<(), String> {
    let has_entry = |log: &Image| index <= log.snapshot.index || log.term_at(index) == Some(term);
    let holds = |id: &ReplicaId| {
        let replica = all.iter().find(|known| known.raft.id() == *id);
        replica.is_some_and(|replica| has_entry(&replica.disk) && has_entry(&replica.memory))
    };
    for half in [&configuration.voters, &configuration.outgoing] {
        let count = half.iter().filter(|id| holds(id)).count();
        if !half.is_empty() && 2 * count <= half.len() {
            return Err(format!("{index} is committed, and only {count} of {half:?} keep it"));
        }
    }
    Ok(())
}

/// Checks that logs that match at an index match below it [Raft §5.3].
fn check_matching(one: &Image, other: &Image) -> Result<(), String> {
    let mut agree = false;
    let mut index = one.last().min(other.last());
    let bottom = one.snapshot.index.max(other.snapshot.index);
    while index > bottom {
        let (mine, theirs) = (one.entry(index), other.entry(index));
        if agree && mine != theirs {
            return Err(format!("two logs differ at {index} and agree above"));
        }
        let same_term = |(mine, theirs): (&Entry, &Entry)| mine.term == theirs.term;
        agree |= mine.zip(theirs).is_some_and(same_term);
        if agree && mine != theirs {
            return Err(format!("two entries at {index} have one term"));
        }
        index = index.previous();
    }
    Ok(())
}
