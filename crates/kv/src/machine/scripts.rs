//! Client scripts that run in a shard: they are log commands, and every replica runs them (P16).
//!
//! A script runs only when its declared keys are unlocked. If the script uses other keys of this
//! shard that are locked, the script waits for those keys too. If the script needs keys of other
//! shards, or the shard lacks its source, the whole group is rolled back and the reply lists the
//! missing input.
//!
//! The script work per entry is bounded. Scripts beyond the bound wait for the next entry, and so
//! do the commands queued behind them.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use flotilla_resp::encode;
use flotilla_shard::{SLOTS, Slot, slot_of};
use smallvec::SmallVec;

use super::groups::{AnswerSink, Group, bytes_of};
use super::{Execution, Outcome, scope_of};
use crate::entry::ChunkCommand;
use crate::execute::{self, Failure, WriteCall};
use crate::keyspace::Keyspace;
use crate::scope::SlotSet;
use crate::scripts::{
    INSTRUCTIONS_MAX, ScriptAccess, ScriptCall, ScriptContext, ScriptNeeds, ScriptOutput,
    ScriptReply, is_script, run_script,
};
use crate::session::Position;
use crate::transactions::{LockSet, Place, State};

/// An entry starts no further script once its scripts have run this many instructions in total.
const ENTRY_WORK_MAX: u64 = INSTRUCTIONS_MAX;

/// The feature level that introduced scripts. A leader may not know yet that the cluster has
/// reached this level.
const LEVEL: u8 = 1;

/// All slots: a script sees the keys of other shards as absent, and requests them.
static EVERY_SLOT: LazyLock<SlotSet> =
    LazyLock::new(|| SlotSet::from_ranges(&[(Slot(0), Slot(SLOTS - 1))]));

/// The state of one attempt to run a group with scripts.
#[derive(Debug)]
pub(crate) struct Attempt {
    /// Whether the attempt can fail at all: on keys of other shards, or on locked keys.
    may_fail: bool,
    /// The group's position in the lock queue.
    place: u64,
    /// The declared keys, and the other keys that the group has to wait for.
    locks: LockSet,
    /// Whether the group has to wait for locks.
    must_wait: bool,
    /// Whether the scripts need all keys, or their source.
    needs: ScriptNeeds,
    /// Whether the scripts use keys of other shards.
    is_cross_shard: bool,
    /// All keys that the scripts use without declaring them.
    others: BTreeSet<(u8, Vec<u8>)>,
}

impl Attempt {
    /// Whether the attempt must be rolled back.
    fn has_failed(&self) -> bool {
        self.must_wait || self.is_cross_shard || !self.needs.is_empty()
    }
}

/// The access of a script to this shard.
struct Access<'a> {
    attempt: &'a mut Attempt,
    owned: &'a SlotSet,
}

impl ScriptAccess for Access<'_> {
    fn admits(&mut self, keyspace: &Keyspace, database: u8, key: &[u8]) -> bool {
        let attempt = &mut *self.attempt;
        if !attempt.may_fail {
            return true;
        }
        let slot = slot_of(key);
        let locked = keyspace.locked_key(slot.0, key);
        if attempt.locks.has(locked) {
            return !attempt.must_wait;
        }
        attempt.others.insert((database, key.to_vec()));
        if !self.owned.contains(slot) {
            attempt.is_cross_shard = true;
            return false;
        }
        let is_taken = keyspace
            .lock_queue()
            .is_some_and(|lock_queue| lock_queue.is_taken(locked, attempt.place));
        if is_taken {
            attempt.locks.add(locked);
            attempt.must_wait = true;
        }
        !is_taken
    }

    fn admits_all(&mut self, keyspace: &mut Keyspace) -> bool {
        let attempt = &mut *self.attempt;
        if !self.owned.is_full() {
            attempt.needs.all = true;
            return false;
        }
        if keyspace.lock_queue().is_some_and(|lock_queue| lock_queue.is_any_taken(attempt.place)) {
            attempt.locks.whole = true;
            attempt.must_wait = true;
            return false;
        }
        // The attempt can no longer fail.
        attempt.may_fail = false;
        keyspace.keep_attempt();
        true
    }
}

/// `FLOTILLA EVAL how sha1 text function numkeys [key ...] [arg ...]`: runs a script as part of the
/// current attempt.
pub(crate) fn eval(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    const MALFORMED: Failure = Failure::Text(b"ERR this is no call of a script");
    let script = ScriptCall::of(call.args()).ok_or(MALFORMED)?;
    let (scope, database) = (call.scope(), call.args().database());
    let keyspace = call.keyspace_mut();
    let mut attempt = keyspace.attempt.take().ok_or(Failure::NotExecutableHere)?;
    let text = keyspace.scripts.take(&script.sha1, script.text, scope.now_ms);
    if let Some(text) = text {
        let script = ScriptCall { text: Some(&text), ..script };
        let level = keyspace.level.max(LEVEL);
        let (slots, now_ms) = (&*EVERY_SLOT, scope.now_ms);
        let place = ScriptContext { keyspace, slots, now_ms, database, level };
        let mut access = Access { attempt: &mut attempt, owned: scope.owned };
        let (reply, to_publish) = run_script(place, &script, &mut access);
        let used_undeclared_keys = !attempt.others.is_empty();
        ScriptReply::Done(ScriptOutput { reply, to_publish, used_undeclared_keys }).write_to(out);
    } else {
        attempt.needs.text = true;
    }
    call.keyspace_mut().attempt = Some(attempt);
    Ok(())
}

impl Execution<'_> {
    /// Whether a group must wait for the next entry: the group contains a script, and this entry
    /// has used up its script budget.
    pub(super) fn is_deferred(&self, group: &Group<'_>) -> bool {
        self.keyspace.script_work >= ENTRY_WORK_MAX && has_scripts(group)
    }

    /// Executes a group with scripts atomically. A newly arrived group that needs locked keys waits
    /// for them; `sender` is the connection of such a group.
    pub(super) fn try_scripts(
        &mut self,
        group: &Group<'_>,
        (place, locks): (u64, LockSet),
        sender: Option<u8>,
        sink: &mut AnswerSink<'_>,
    ) {
        let is_here = |command: &ChunkCommand<'_>| {
            scope_of(self.ownership, command.slot, command.generation, self.clock_ms).is_some()
        };
        if !group.iter().all(is_here) {
            return group.iter().for_each(|command| sink.report(command.seq, Outcome::NotOwner));
        }
        let may_fail = self.keyspace.lock_queue().is_some() || !self.ownership.owned.is_full();
        self.keyspace.attempt = Some(Box::new(Attempt {
            may_fail,
            place,
            locks,
            must_wait: false,
            needs: ScriptNeeds::default(),
            is_cross_shard: false,
            others: BTreeSet::new(),
        }));
        if may_fail {
            self.keyspace.begin_attempt();
        }
        let start = sink.answers.bytes.len();
        let ends = self.execute_unrecorded(group, sink);
        let attempt = self.keyspace.attempt.take().expect("the attempt was set above");
        if let Some(ends) = ends {
            self.keyspace.keep_attempt();
            return self.record_all(group, (start, &ends), sink);
        }
        self.keyspace.undo_attempt();
        sink.answers.bytes.truncate(start);
        let Attempt { locks, must_wait, is_cross_shard, mut needs, others, .. } = *attempt;
        let can_wait = must_wait && !is_cross_shard && needs.is_empty();
        if let Some(sender) = sender.filter(|_| can_wait) {
            let (state, group) = (State::Waits(None), bytes_of(sink.head, sender, group));
            self.keyspace.lock_queue_mut().add(place, Place { locks, state, group });
            return;
        }
        // The origin's node gets these keys in another way.
        needs.all |= locks.whole && must_wait;
        needs.keys.extend(others);
        self.refuse(group, |out| needs.write_to(out), sink);
    }

    /// Executes a group without recording the replies in the session. Returns the end offset of
    /// each reply, or `None` if a script lacks keys or its source.
    fn execute_unrecorded(
        &mut self,
        group: &Group<'_>,
        sink: &mut AnswerSink<'_>,
    ) -> Option<SmallVec<[usize; 4]>> {
        let is_known = |script: ScriptCall<'_>| {
            script.text.is_some() || self.keyspace.scripts.has(&script.sha1)
        };
        // Check before any step that can't be undone.
        let mut scripts = group.iter().filter_map(|command| ScriptCall::of(command.args));
        let lacks_text = !scripts.all(is_known);
        if lacks_text && let Some(attempt) = &mut self.keyspace.attempt {
            attempt.needs.text = true;
            return None;
        }
        let (mut ends, mut is_aborted) = (SmallVec::new(), false);
        for command in group {
            let (slot, generation) = (command.slot, command.generation);
            let out = &mut sink.answers.bytes;
            if is_aborted {
                encode::null(out);
            } else if self.is_reply_cache_full(command) {
                encode::error(out, super::REPLY_CACHE_FULL);
            } else if let Some(scope) = scope_of(self.ownership, slot, generation, self.clock_ms) {
                execute::write(self.keyspace, &scope, command.args, out);
            }
            is_aborted |= std::mem::take(&mut self.keyspace.is_aborted);
            ends.push(sink.answers.bytes.len());
            if self.keyspace.attempt.as_ref().is_some_and(|attempt| attempt.has_failed()) {
                return None;
            }
        }
        Some(ends)
    }

    /// Records the replies of executed commands in the session and reports them.
    fn record_all(
        &mut self,
        group: &Group<'_>,
        (start, ends): (usize, &[usize]),
        sink: &mut AnswerSink<'_>,
    ) {
        let starts = [start].into_iter().chain(ends.iter().copied());
        let replies: SmallVec<[_; 4]> = starts.zip(ends).map(|(start, end)| start..*end).collect();
        for (command, reply) in group.iter().zip(&replies) {
            if let Position::New(place) = self.session.position(command.seq) {
                let bytes = &sink.answers.bytes[reply.clone()];
                self.session.record_at(place, command.seq, command.slot, bytes);
            }
        }
        for (command, reply) in group.iter().zip(replies) {
            sink.report(command.seq, Outcome::Reply(reply));
        }
    }
}

/// Whether a group contains a script.
pub(super) fn has_scripts(group: &Group<'_>) -> bool {
    group.iter().any(|command| is_script(command.args))
}
