//! Applies the entries that may end the process, or that follow a skip (P13).
//!
//! A note costs a system call, so a replica *watches* only some entries:
//!
//! - each entry that a job applies or resumes;
//! - after a crash, the entries of its log, and some more;
//! - the suspects and the entries with a skipped request, with all entries before them;
//! - the entries whose state hash a skip has made worthless.
//!
//! So a node dies at most twice in a heavy entry, and three times in any other.

use std::sync::Arc;

use flotilla_kv::entry::Origin;
use flotilla_kv::machine::{Answers, Machine, RequestKey, RunningRequest, Witness};
use flotilla_node_base::crash_notes::{CrashNotes, Halt, HaltCause};
use flotilla_node_base::skips::{LoggedRequest, Skip};
use flotilla_raft::{Entry, Index, Term};
use flotilla_shard::ShardId;

use super::{Applied, apply_entry};

/// After a crash, a replica watches this many entries beyond its log. A follower may die in an
/// entry that it has not written yet, and one message has fewer entries than this.
const UNWRITTEN_ENTRIES_MAX: u64 = 1 << 14;

/// The notes and the skips of one shard.
#[derive(Clone, Debug)]
pub struct Watch {
    shard: ShardId,
    notes: Arc<CrashNotes>,
    skips: Vec<Skip>,
    /// The entries up to this index are watched, and so are those up to this term.
    until_index: Index,
    until_term: Term,
    /// Whether each entry counts as a suspect.
    suspects_all: bool,
}

impl Watch {
    /// The watch of a replica that starts with a log up to `last`. `skips` may be of any shards.
    pub(crate) fn new(shard: ShardId, notes: Arc<CrashNotes>, skips: &[Skip], last: Index) -> Self {
        let replayed = if notes.follows_crash() { last.0 + UNWRITTEN_ENTRIES_MAX } else { 0 };
        let suspect = notes.read(shard, |note| note.suspects.iter().copied().fold(0, u64::max));
        let mut watch = Self {
            shard,
            notes,
            skips: Vec::new(),
            until_index: Index(replayed.max(suspect)),
            until_term: Term(0),
            suspects_all: false,
        };
        for skip in skips.iter().filter(|skip| skip.request.shard == shard) {
            watch.add_skip(*skip);
        }
        watch
    }

    /// The watch of a replay outside a node, which notes each request at once.
    pub fn of_all_requests(shard: ShardId, notes: Arc<CrashNotes>, skips: &[Skip]) -> Self {
        Self { suspects_all: true, ..Self::new(shard, notes, skips, Index(0)) }
    }

    pub(crate) fn add_skip(&mut self, skip: Skip) {
        self.until_index = self.until_index.max(Index(skip.request.entry));
        self.until_term = self.until_term.max(Term(skip.term));
        self.skips.push(skip);
    }

    /// Counts a panic against an entry.
    pub(crate) fn on_panic(&mut self, index: Index, message: &str) {
        self.until_index = self.until_index.max(index);
        self.notes.on_panic(self.shard, index.0, message);
    }

    /// Whether the event loop must apply an entry through this watch.
    #[inline]
    pub(super) fn covers(&self, entry: &Entry) -> bool {
        entry.index <= self.until_index || entry.term <= self.until_term
    }

    /// Whether a process has died in this entry before.
    pub(super) fn is_suspect(&self, entry: &Entry) -> bool {
        self.suspects_all || self.notes.read(self.shard, |it| it.suspects.contains(&entry.index.0))
    }

    /// Applies a whole entry under a note, and answers nobody. Also returns the skipped requests
    /// that the entry has refused. After its last entry, the caller calls [`Watch::store_note`].
    pub fn replay(&self, machine: &mut Machine, entry: &Entry) -> (Applied, Vec<RequestKey>) {
        self.try_apply(machine, entry, usize::MAX, |_| false, &mut Answers::default())
    }

    /// Like [`apply_entry`], under a note. Also returns the refused requests.
    #[cold]
    pub(super) fn try_apply(
        &self,
        machine: &mut Machine,
        entry: &Entry,
        elements_max: usize,
        is_answered: impl Fn(Origin) -> bool,
        answers: &mut Answers,
    ) -> (Applied, Vec<RequestKey>) {
        self.notes.begin(self.shard, entry.index.0, None);
        machine.replace_witness(self.witness(entry));
        let applied = apply_entry(machine, entry, elements_max, is_answered, answers);
        let refused = machine.replace_witness(None).map_or_default(|witness| witness.refused);
        if applied.failure.is_none() && !applied.is_paused {
            self.notes.end(self.shard, entry.index.0);
        }
        (applied, refused)
    }

    /// Applies an entry or its rest on a job's thread.
    pub(super) fn apply_in_job(
        &self,
        machine: &mut Machine,
        entry: &Entry,
        is_answered: impl Fn(Origin) -> bool,
        answers: &mut Answers,
    ) -> Applied {
        let _turn = self.is_suspect(entry).then(|| self.notes.take_suspects_turn());
        let (applied, _) = self.try_apply(machine, entry, usize::MAX, is_answered, answers);
        self.store_note();
        applied
    }

    /// Stores that the last entry is applied. That must precede the entry's replies.
    pub fn store_note(&self) {
        self.notes.store(self.shard);
    }

    /// The witness of an entry that needs one.
    fn witness(&self, entry: &Entry) -> Option<Box<Witness>> {
        let index = entry.index.0;
        let requests = self.skips.iter().map(|skip| skip.request);
        let skipped: Vec<_> = requests.filter(|it| it.entry == index).map(|it| it.key).collect();
        let ignores_state_hash =
            self.skips.iter().any(|skip| skip.request.entry < index && entry.term.0 <= skip.term);
        let mut witness = Witness { skipped, ignores_state_hash, ..Witness::default() };
        if self.is_suspect(entry) {
            let notes = Arc::clone(&self.notes);
            let shard = self.shard;
            let on_request = move |request| notes.begin(shard, index, Some(request));
            witness.on_request = Some(Box::new(on_request));
        } else if witness.skipped.is_empty() && !ignores_state_hash {
            return None;
        }
        Some(Box::new(witness))
    }

    /// The reason why the replica can't go on from its snapshot at this index, if any.
    pub(crate) fn obstacle(&self, snapshot: Index) -> Option<Halt> {
        if let Some(skip) = self.skips.iter().find(|skip| skip.outdates(snapshot.0)) {
            let entry = skip.request.entry;
            return Some(Halt { entry, cause: HaltCause::Outdated, request: None });
        }
        let fatal = self.notes.read(self.shard, |note| note.fatal.clone())?;
        let request = self.request_of(&fatal);
        let is_skipped = self.skips.iter().any(|skip| Some(skip.request) == request);
        (fatal.entry > snapshot.0 && !is_skipped).then_some(fatal)
    }

    /// The request whose skip would end a halt, if there is one.
    pub fn request_of(&self, halt: &Halt) -> Option<LoggedRequest> {
        self.skippable(halt.entry, halt.request.as_ref()?)
    }

    /// The request in which an entry has just failed, if that request may be skipped.
    pub fn running_request(&self) -> Option<LoggedRequest> {
        let running = self.notes.read(self.shard, |note| note.running.clone())?;
        self.skippable(running.entry, running.request.as_ref()?)
    }

    fn skippable(&self, entry: u64, request: &RunningRequest) -> Option<LoggedRequest> {
        request.may_skip.then_some(LoggedRequest { shard: self.shard, entry, key: request.key })
    }

    /// The highest entry that this node is known to have applied, in any of its processes.
    pub fn highest_applied(&self) -> u64 {
        self.notes.read(self.shard, |note| note.applied)
    }
}
