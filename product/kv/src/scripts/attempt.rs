//! A *script attempt*, one run of scripts under an undo log: the keys that they may use, and the
//! input that they lack.
//!
//! The machine begins an attempt, executes a command group, and then keeps or rolls back its
//! changes (`machine/scripts.rs`, `machine/home.rs`). All of this runs on every replica. A script
//! may use keys that it has not declared, so the attempt checks each key when a command names it:
//!
//! | the key | the attempt |
//! |---|---|
//! | is among the group's locks, or is this shard's and not taken | goes on |
//! | is held by a transaction, or an earlier command waits for it | fails: `must_wait` |
//! | is another shard's, which has lent the value to this call | goes on |
//! | is another shard's, and was not lent | fails: `is_cross_shard` |
//!
//! A failure does not stop the script, so that one run finds many missing keys. The machine must
//! roll back every attempt for which `has_failed` holds.

use std::collections::BTreeSet;
use std::mem;

use flotilla_shard::slot_of;

use super::run::run_call;
use super::{
    CallView, CallWords, ScriptAccess, ScriptHost, ScriptNeeds, ScriptNotes, ScriptOutput,
    ScriptReply, ScriptSetting, Stop,
};
use crate::args::{Args, ArgsBuf};
use crate::command::Spec;
use crate::execute::{Failure, WriteCall, require_job};
use crate::keyspace::Keyspace;
use crate::level::Gate;
use crate::scope::SlotSet;
use crate::state::ShardState;
use crate::transactions::{LockQueue, LockSet};

/// The state of one attempt to run a group with scripts.
#[derive(Debug)]
pub(crate) struct Attempt {
    /// The feature level of the scripts.
    level: u8,
    /// Whether a key may be unavailable: in another shard, or locked.
    checks_keys: bool,
    /// The group's place in the lock queue.
    pub(crate) place: u64,
    /// The declared keys, and the other keys that the group has to wait for.
    pub(crate) locks: LockSet,
    /// Whether the group has to wait for locks.
    pub(crate) must_wait: bool,
    /// Whether the scripts need all keys, or their source.
    pub(crate) needs: ScriptNeeds,
    /// Whether the scripts use keys of other shards.
    is_cross_shard: bool,
    /// All keys that the scripts use without declaring them.
    pub(crate) others: BTreeSet<(u8, Vec<u8>)>,
    /// The notes of a script that lacks replies of its node.
    pub(crate) questions: Option<ScriptNotes>,
    /// Set if a limit has stopped the group, with the error reply.
    pub(crate) stop: Option<(Stop, Vec<u8>)>,
    /// Whether that limit was the group's budget, so that the leader must try the group
    /// (`machine/trial.rs`).
    pub(crate) needs_trial: bool,
    /// Only for a call over several shards, in its home: the keys that other shards have lent, each
    /// with its database.
    lent: Option<BTreeSet<(u8, Vec<u8>)>>,
    /// Whether all scripts run as long ones.
    is_long: bool,
}

impl Attempt {
    /// Begins an attempt of the group at `place` in the lock queue.
    pub(crate) fn new(level: u8, checks_keys: bool, place: u64, locks: LockSet) -> Self {
        Self {
            level,
            checks_keys,
            place,
            locks,
            must_wait: false,
            needs: ScriptNeeds::default(),
            is_cross_shard: false,
            others: BTreeSet::new(),
            questions: None,
            stop: None,
            needs_trial: false,
            lent: None,
            is_long: false,
        }
    }

    /// Begins an attempt of a call over several shards, which may also use the `lent` keys.
    pub(crate) fn at_home(
        entry_level: u8,
        place: u64,
        locks: LockSet,
        lent: BTreeSet<(u8, Vec<u8>)>,
        is_long: bool,
    ) -> Self {
        // Entries of level 3 have run these scripts at level 2, and must replay so.
        let level =
            if Gate::Json.is_open(entry_level) { entry_level } else { Gate::HomeCalls.level() };
        Self { lent: Some(lent), is_long, ..Self::new(level, true, place, locks) }
    }

    /// Whether the commands use keys of other shards that were not lent.
    pub(crate) fn is_cross_shard(&self) -> bool {
        self.is_cross_shard
    }

    /// Whether the attempt must be rolled back.
    pub(crate) fn has_failed(&self) -> bool {
        self.lacks_input() || self.must_wait || self.questions.is_some() || self.stop.is_some()
    }

    /// Whether the group can't run in this shard as it was sent.
    pub(crate) fn lacks_input(&self) -> bool {
        self.is_cross_shard || !self.needs.is_empty()
    }
}

/// The access of a script to this shard.
struct Access<'a> {
    attempt: &'a mut Attempt,
    owned: &'a SlotSet,
    lock_queue: Option<&'a LockQueue>,
    /// The replies of the client's node, and of all shards.
    answers: &'a [(Args<'a>, &'a [u8])],
    /// The first command for all shards that has no reply among the answers.
    query: Option<ArgsBuf>,
}

impl ShardState {
    /// Takes the current attempt, whose commands have run, and ends its budget.
    pub(crate) fn take_attempt(&mut self) -> Box<Attempt> {
        let mut attempt = self.context.attempt.take().expect("an attempt has begun");
        attempt.needs_trial = mem::take(&mut self.context.budget).is_exhausted;
        attempt
    }

    /// Reports a key that a command of the current attempt uses without declaring it.
    pub(crate) fn admit_to_attempt(&mut self, owned: &SlotSet, database: u8, key: &[u8]) {
        if let Some(attempt) = &mut self.context.attempt {
            let lock_queue = self.transactions.lock_queue();
            let mut access = Access { attempt, owned, lock_queue, answers: &[], query: None };
            access.admits(&self.keyspace, database, key);
        }
    }
}

impl ScriptAccess for Access<'_> {
    fn admits(&mut self, keyspace: &Keyspace, database: u8, key: &[u8]) -> bool {
        let attempt = &mut *self.attempt;
        let slot = slot_of(key);
        let locked = keyspace.locked_key(slot.0, key);
        let is_own = self.owned.has_key(slot, key);
        if is_own && attempt.locks.has(locked) {
            // `locks` also has the taken keys that the script has met, so a listed key is free only
            // while the attempt need not wait.
            return !attempt.must_wait;
        }
        let named = (database, key.to_vec());
        let is_lent = attempt.lent.as_ref().is_some_and(|lent| lent.contains(&named));
        attempt.others.insert(named);
        if !is_own {
            attempt.is_cross_shard |= !is_lent;
            return is_lent;
        }
        let is_taken =
            self.lock_queue.is_some_and(|lock_queue| lock_queue.is_taken(locked, attempt.place));
        if is_taken {
            attempt.locks.add(locked);
            attempt.must_wait = true;
        }
        !is_taken
    }

    fn guesses(&self) -> Option<usize> {
        (self.attempt.lacks_input() || self.query.is_some()).then_some(self.attempt.others.len())
    }

    fn checks_keys(&self) -> bool {
        self.attempt.checks_keys
    }

    fn admits_all(&mut self, keyspace: &mut Keyspace) -> bool {
        let attempt = &mut *self.attempt;
        // Other shards have keys too. An ordinary call fails, and asks for all keys. A call at
        // home, which has `lent`, can get the replies of all shards instead
        // (`reply_of_all_shards`).
        if !self.owned.is_full() {
            attempt.needs.all |= attempt.lent.is_none();
            return false;
        }
        if self.lock_queue.is_some_and(|lock_queue| lock_queue.is_any_taken(attempt.place)) {
            attempt.locks.whole = true;
            attempt.must_wait = true;
            return false;
        }
        attempt.checks_keys = false;
        if !Gate::ScriptBudgets.is_open(attempt.level) {
            // The attempt can't fail any more, and at this level its undo log could not undo a
            // flush.
            keyspace.keep_attempt();
        }
        true
    }

    fn admits_flush(&mut self) -> bool {
        // The home can't flush other shards, so the call must lock all of them.
        let is_at_home = self.attempt.lent.is_some();
        self.attempt.needs.all |= is_at_home;
        !is_at_home
    }

    fn reply_of_all_shards(&mut self, spec: &Spec, args: Args<'_>) -> Option<Vec<u8>> {
        // Only a call at home asks. The node then makes an exclusive call; only old entries carry
        // the reply.
        self.attempt.lent.as_ref()?;
        if spec.is_write() || spec.merge_of_shards().is_none() {
            self.attempt.needs.all = true;
            return None;
        }
        let known = self.answers.iter().find(|(asked, _)| *asked == args);
        if known.is_none() {
            self.query.get_or_insert_with(|| args.into());
        }
        known.map(|(_, reply)| reply.to_vec())
    }
}

/// `FLOTILLA EVAL how sha1 text function numkeys [key ...] [arg ...]`: runs a script as part of the
/// current attempt.
pub(crate) fn eval(call: &mut WriteCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    const MALFORMED: Failure = Failure::Text(b"ERR this is no call of a script");
    let mut words = CallWords::new();
    let script = CallView::of(call.args(), &mut words).ok_or(MALFORMED)?;
    let mut setting = ScriptSetting::of(call.args());
    let scope = call.scope();
    let database = call.args().database();
    let state = &mut *call.state;
    if setting.is_long {
        require_job()?;
    }
    let mut attempt = state.context.attempt.take().ok_or(Failure::NotExecutableHere)?;
    setting.is_long |= attempt.is_long;
    let text = state.scripts.touch_or_insert(&script.sha1, script.text, scope.now_ms);
    if let Some(text) = text {
        let script = CallView { text: Some(&text), ..script };
        let level = attempt.level;
        // The script sees the keys of other shards as absent, and requests them.
        let slots = SlotSet::all();
        let now_ms = scope.now_ms;
        // The access reads the locks while the script has the state. No command that a script may
        // call uses the transactions.
        let transactions = mem::take(&mut state.transactions);
        let lock_queue = transactions.lock_queue();
        let owned = scope.owned;
        let answers = &setting.answers[..];
        let mut access = Access { attempt: &mut attempt, owned, lock_queue, answers, query: None };
        let host = ScriptHost { state, slots, now_ms, database, level };
        let mut run = run_call(host, &script, &setting, &mut access);
        run.notes.questions.extend(access.query);
        state.transactions = transactions;
        let reply = run.reply;
        let to_publish = run.to_publish;
        let has_published = run.has_published;
        // Below feature level 2 a limit undoes nothing, and its error is an ordinary reply.
        if !run.notes.questions.is_empty() {
            attempt.questions = Some(run.notes);
        } else if let Some(stop) = run.stop.filter(|_| Gate::ScriptBudgets.is_open(level)) {
            attempt.stop = Some((stop, reply));
        } else {
            let used_undeclared_keys = !attempt.others.is_empty();
            let done = ScriptReply::Done(ScriptOutput {
                reply,
                to_publish,
                has_published,
                used_undeclared_keys,
            });
            run.notes.write_around(&done.into_bytes(), out);
        }
    } else {
        attempt.needs.text = true;
    }
    state.context.attempt = Some(attempt);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Flag, find};

    #[test]
    fn cross_shard_script_has_the_level_of_its_entry_from_level_4() {
        let level_of =
            |entry| Attempt::at_home(entry, 0, LockSet::default(), BTreeSet::new(), false).level;
        assert_eq!([2, 3, 4].map(level_of), [2, 2, 4]);
    }

    /// `eval` takes the transactions out of the state while a script runs.
    #[test]
    fn scripts_cannot_call_the_writes_between_nodes() {
        let own = find(b"flotilla").expect("FLOTILLA is in the command table").subcommands;
        for spec in own.iter().filter(|spec| spec.is_write()) {
            assert!(spec.has(Flag::NoScript), "{}", spec.name);
        }
    }
}
