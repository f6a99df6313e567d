//! Executes one command on a shard's state, with the function of its row in the command table.
//!
//! A [`Machine`](crate::Machine) calls `write` for each command of the log, also for a read in a
//! transaction, and `read` for a read outside the log. Scripts call `write` too. The machine has
//! dealt with resent commands and with locks before. Each call appends one reply as RESP3 bytes;
//! the client's node converts the reply for a RESP2 client.
//!
//! A write takes one of three paths, with the same reply and the same change of data:
//!
//! | path | taken if | also records |
//! |---|---|---|
//! | `write_quickly` | a plain `SET` of a short string, and nothing is recorded | nothing |
//! | `write_without_events` | any other command, and nothing is recorded | nothing |
//! | `write_recorded` | there are listeners or readers, or the shard has metadata | keyspace events; effects |
//!
//! Execution can't fail: an error is a reply, the same on every replica (P12). A function either
//! changes the tables or returns a `Failure`, never both. The only time source is the entry's
//! timestamp (P9): relative expiries count from it, and keys that expired by then are absent.
//!
//! These rules have three exceptions:
//!
//! - A function that tries to change an undeclared key fails, and keeps its earlier changes of
//!   declared keys. Only a bug in the command table causes that (`run_write`).
//! - A prepared cross-shard transaction commits with the timestamp of its prepare. The caller
//!   passes that time in the `Scope`.
//! - While an import has paused expiry, writes still find expired keys (`write_observed`).

pub mod compound;
pub(crate) mod event_loop;
pub mod home_call;
pub mod lending;
pub(crate) mod memory;
pub(crate) mod number;
pub(crate) mod options;
pub(crate) mod pages;
pub(crate) mod random;
pub mod read_batch;
pub(crate) mod strings;
pub(crate) mod timeout;
pub mod transaction_commands;

mod call;
mod effects;
mod events;
mod failure;
mod meter;
mod modules;
mod ownership;
mod work;

pub use crate::commands::generic::sort::may_leave_slot;
pub use crate::commands::generic::whole::cursor;
pub use crate::commands::stream::with_trimming_block;
pub use crate::commands::string::range::padding;
pub use crate::limits::{MAX_REPLY_BYTES, MAX_VALUE_BYTES};
pub use crate::parse::Glob;
pub use event_loop::take_spent;
pub(crate) use event_loop::{is_paused, require_job, reserve_work, spend};
pub use memory::{NEEDS_MEMORY, READ_REPLY_COPIES};
pub(crate) use memory::{reserve, reserve_popped, reserve_reply};
pub use meter::MemoryWait;
pub(crate) use meter::{MemoryNeeds, Meter, UNDONE_KEY_BYTES, Verdict, may_need_memory};
pub use work::with_read_limit;
pub use work::{
    COPY_WORK_PER_BYTE, WORK_PER_BYTE, charge, charged, read_reply_error, reply_too_long,
};
pub(crate) use work::{full_reply_max, json_bytes_max, value_max};

use crate::args::Args;
use crate::command::{Family, Rejected, Role, Run, Spec, entry_of, find};
use crate::feed::Tag;
use crate::level::set_level;
use crate::publications::is_publish;
use crate::scope::Scope;
use crate::state::{ShardState, ShardView};
use crate::values::string::is_short;
pub(crate) use call::{
    Lookup, ReadCall, WriteCall, argument, keyed_slot, null_array, write_all, write_one,
};
use effects::Recording;
pub(crate) use failure::Failure;
use flotilla_resp::encode;
use flotilla_shard::slot_of;
use ownership::WritableKeys;
pub use work::ELEMENT_BYTES;
pub(crate) use work::{
    BYTES_PER_ELEMENT, check_geo_work, check_lowered_limit, check_scan, check_work,
    has_large_limit, lowered_limit, record_scan, record_work, replicated_work_max, reply_max,
    take_work, with_limit, work_max,
};

/// The RESP error that replaces a reply above the limit.
pub const REPLY_TOO_LONG: &[u8] =
    b"-ERR the reply would be longer than 64 MiB: ask for fewer keys at once\r\n";

/// The text of the error for a command that needs memory at the memory limit.
pub const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// The text of that error for a database at its quota. Libraries know the error by its start.
pub fn quota_error(database: u8) -> String {
    format!("{OUT_OF_MEMORY} The {}", crate::cache_settings::over_quota(database))
}

/// So many arguments of a command are covered by the reservation of its batch or its script.
const FEW_ARGUMENTS: usize = 8;

/// Writing this many bytes of a reply with short elements takes as long as examining one element.
const DROPPED_BYTES_PER_ELEMENT: usize = 16;

/// A function that answers without changing anything.
pub(crate) type ReadFn = fn(&ReadCall<'_>, &mut Vec<u8>) -> Result<(), Failure>;

/// A function that may change the tables.
pub(crate) type WriteFn = fn(&mut WriteCall<'_>, &mut Vec<u8>) -> Result<(), Failure>;

impl ShardState {
    /// Executes a command from the log and appends its reply to `out`.
    pub fn write(&mut self, scope: &Scope<'_>, args: Args<'_>, out: &mut Vec<u8>) {
        self.write_hashed(scope, args, None, out);
    }

    /// Executes a read at its read index and appends its reply to `out`; a write is refused.
    pub fn read(&self, scope: &Scope<'_>, args: Args<'_>, out: &mut Vec<u8>) {
        self.view().read(scope, args, out);
    }

    /// Executes a command like `write`, with the hash of the first argument if that hash is known.
    /// Returns false if the command has failed at a limit on its work or on its reply.
    #[inline(always)]
    pub(crate) fn write_hashed(
        &mut self,
        scope: &Scope<'_>,
        args: Args<'_>,
        hash: Option<u64>,
        out: &mut Vec<u8>,
    ) -> bool {
        self.write_quickly::<false>(scope, args, hash, out)
            || self.write_slowly(scope, args, hash, out)
    }

    /// Executes a command like `write_hashed`, as a request of its own under the meter. The caller
    /// has checked that the shard admits the scope's slot.
    #[inline(always)]
    pub(crate) fn write_alone(
        &mut self,
        scope: &Scope<'_>,
        args: Args<'_>,
        hash: Option<u64>,
        out: &mut Vec<u8>,
    ) -> Verdict {
        if self.write_quickly::<true>(scope, args, hash, out) {
            return Verdict::Fits;
        }
        self.write_metered(scope, args, hash, out)
    }

    /// Executes a command like `write`, where no rollback follows. Returns false if the entry has
    /// paused before that command.
    #[inline]
    pub(crate) fn try_write(
        &mut self,
        scope: &Scope<'_>,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> bool {
        self.write_quickly::<false>(scope, args, None, out)
            || self.try_write_slowly(scope, args, None, out)
    }

    /// Like `try_write`, for any command.
    #[inline]
    fn try_write_slowly(
        &mut self,
        scope: &Scope<'_>,
        args: Args<'_>,
        hash: Option<u64>,
        out: &mut Vec<u8>,
    ) -> bool {
        let start = out.len();
        let seed = self.context.seed;
        let changes = self.keyspace.changes;
        self.write_slowly(scope, args, hash, out);
        if self.context.meter.is_exceeded() {
            assert_eq!(
                self.keyspace.changes, changes,
                "a command reserves before its first change"
            );
        }
        if is_paused() {
            out.truncate(start);
            self.context.seed = seed;
        }
        !is_paused()
    }

    /// Executes a plain `SET`. Returns false, and does nothing, if the command needs another path.
    #[inline(always)]
    fn write_quickly<const IS_ADMITTED: bool>(
        &mut self,
        scope: &Scope<'_>,
        args: Args<'_>,
        hash: Option<u64>,
        out: &mut Vec<u8>,
    ) -> bool {
        if self.is_recording() {
            return false;
        }
        let (Some(slot), Some([key, value])) = (scope.slot, args.plain_set()) else { return false };
        // The general path refuses a key of another shard and cuts a long string into pieces, if
        // the entry's level does.
        let is_owned = (IS_ADMITTED && !scope.owned.has_pins()) || scope.owned.has_key(slot, key);
        if !is_owned || !is_short(value.len()) {
            std::hint::cold_path();
            return false;
        }
        let keyspace = &mut self.keyspace;
        let hash = hash.unwrap_or_else(|| keyspace.hasher().hash(key));
        // `plain_set` accepts only commands for database 0.
        keyspace.set_hashed(keyspace.table(slot, 0), hash, key, value, None);
        encode::ok(out);
        true
    }

    /// Executes any command. Returns false at a limit.
    #[inline]
    fn write_slowly(
        &mut self,
        scope: &Scope<'_>,
        args: Args<'_>,
        hash: Option<u64>,
        out: &mut Vec<u8>,
    ) -> bool {
        if self.is_recording() {
            self.write_recorded(scope, args, hash, out)
        } else {
            self.write_without_events(scope, args, out)
        }
    }

    /// Whether writes take the path that records them. A shard with metadata does so too. In the
    /// meta shard, a command may change a function library. In a data shard, an import may have
    /// paused expiry.
    #[inline(always)]
    fn is_recording(&self) -> bool {
        self.keyspace.records_commands() || self.metadata.is_some()
    }

    /// Executes a command like `write`, with its work limited to `elements`. Returns false if the
    /// reply is the error of that limit, or of the limit on replies.
    pub(crate) fn write_within(
        &mut self,
        scope: &Scope<'_>,
        args: Args<'_>,
        elements: usize,
        out: &mut Vec<u8>,
    ) -> bool {
        work::with_limit(elements, || self.write_hashed(scope, args, None, out))
    }

    /// Like `write_observed`. A plain `SET` is its own effect, and needs no look at its key.
    #[inline(never)]
    fn write_recorded(
        &mut self,
        scope: &Scope<'_>,
        args: Args<'_>,
        hash: Option<u64>,
        out: &mut Vec<u8>,
    ) -> bool {
        let keyspace = &mut self.keyspace;
        if let (Some(slot), Some([key, value])) = (scope.slot, args.plain_set())
            && is_short(value.len())
            && keyspace.records_only_backlog(slot, key)
        {
            let hash = hash.unwrap_or_else(|| keyspace.hasher().hash(key));
            keyspace.set_recorded(keyspace.table(slot, 0), hash, key, value);
            if let Some(feeds) = keyspace.feeds_mut() {
                feeds.push_args(Tag::Command, args);
            }
            encode::ok(out);
            return true;
        }
        let functions = self.functions_version();
        let is_within_limits = self.write_observed(scope, args, out);
        // The readers of changes get all libraries anew after any change of one.
        if self.functions_version() != functions {
            self.record_functions();
        }
        is_within_limits
    }

    /// Executes a command with its effects and events, or while expiry is paused.
    fn write_observed(&mut self, scope: &Scope<'_>, args: Args<'_>, out: &mut Vec<u8>) -> bool {
        let Some(spec) = entry_of(args) else { return self.write_without_events(scope, args, out) };
        let mut scope = Scope { ..*scope };
        let start = out.len();
        // While the shard follows a Redis (`flotilla import --follow`), only that server removes
        // keys. So its writes must find the keys that have expired here.
        if ((spec.is_write() && !spec.is_own()) || spec.role == Role::Lend)
            && self.pauses_expiry_for(spec, args)
        {
            scope.now_ms = self.clock_without_expiry(spec, args, scope.now_ms);
        }
        let context = self.replay_context(scope.now_ms);
        if let Err(failure) = effects::reserve(&self.keyspace, spec, args, scope.now_ms) {
            fail(failure, start, out);
            return false;
        }
        let recording =
            Recording::begin(&mut self.keyspace, spec, args, scope.now_ms, self.context.level);
        let is_within_limits = if self.keyspace.has_listeners() {
            events::write_and_notify(self, &scope, args, out)
        } else {
            self.write_without_events(&scope, args, out)
        };
        if let Some(recording) = recording {
            // The receiver of a move must not replay a command that has failed at a limit.
            let context = is_within_limits.then_some(context);
            self.keyspace
                .with_feeds(|keys, feeds| recording.finish(keys, feeds, &out[start..], context));
        }
        is_within_limits
    }

    /// A time at which a write finds its keys unexpired, in milliseconds. For most commands that is
    /// 1, the start of the clock. Stream commands store the time, as in a generated id, and set no
    /// expiry. So they get the latest time up to `now_ms` at which none of their keys has expired.
    pub(crate) fn clock_without_expiry(&self, spec: &Spec, args: Args<'_>, now_ms: u64) -> u64 {
        if spec.family != Family::Stream {
            return 1;
        }
        let keys = spec.keys(args).into_iter().flatten();
        let table = |key| self.keyspace.table(slot_of(key), args.database());
        keys.map(|(_, key)| self.keyspace.last_ms_of(table(key), key, now_ms)).min().unwrap_or(1)
    }

    /// Executes a command without emitting keyspace events. Returns false at a limit.
    fn write_without_events(
        &mut self,
        scope: &Scope<'_>,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> bool {
        let start = out.len();
        set_level(self.context.level);
        let done = match admit(scope, args) {
            None => Err(rejection_error(args)),
            Some(spec) => self.run_admitted(scope, spec, args, out),
        };
        let Err(failure) = done else {
            spend((out.len() - start) / work::REPLY_BYTES_PER_ELEMENT);
            return true;
        };
        // The limit of the event loop may be the cause. Only a job can tell.
        if failure.is_of_work() {
            event_loop::pause();
        }
        let is_at_limit = failure.is_of_limit();
        fail(failure, start, out);
        !is_at_limit
    }

    /// Reserves the work on a logged command's arguments, and calls its function.
    #[inline]
    fn run_admitted(
        &mut self,
        scope: &Scope<'_>,
        spec: &'static Spec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        event_loop::reserve_arguments(
            args.len().saturating_sub(FEW_ARGUMENTS),
            args.bytes().len(),
        )?;
        if self.context.meter.has_request() {
            self.run_metered(scope, spec, args, out)
        } else {
            self.run_function(scope, spec, args, out)
        }
    }

    /// Calls the function of a logged command.
    #[inline]
    fn run_function(
        &mut self,
        scope: &Scope<'_>,
        spec: &'static Spec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        match spec.run {
            Run::Write(run) => self.run_write(run, scope, spec, args, out),
            Run::Read(run) => {
                let seed = self.next_seed();
                let call = ReadCall::new(self.view(), scope, spec, args);
                run_read(run, ReadCall { is_logged: true, seed, ..call }, out)
            }
            Run::Node => Err(Failure::NotExecutableHere),
        }
    }

    /// Calls the function of a write, which may change only its own keys in this shard.
    #[inline]
    fn run_write(
        &mut self,
        run: WriteFn,
        scope: &Scope<'_>,
        spec: &'static Spec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let level = self.context.level;
        let has_several_slots = several_slots(scope, spec, args, level)?;
        let writable = WritableKeys::of(scope, spec, args, level)?;
        let mut call = WriteCall { state: self, scope, args, spec, has_several_slots, writable };
        run(&mut call, out)?;
        // A change of an undeclared key is skipped, and the function may have gone on to a reply of
        // success (`execute/ownership.rs`). The command must still fail.
        call.writable.outcome()
    }
}

impl ShardView<'_> {
    /// Executes a read at its read index and appends its reply to `out`; a write is refused.
    pub(crate) fn read(self, scope: &Scope<'_>, args: Args<'_>, out: &mut Vec<u8>) {
        let start = out.len();
        set_level(self.context.level);
        finish_reply(memory::with_cause(self.admit_and_read(scope, args, out)), start, out);
    }

    /// Executes a read like `read`, under a limit that the caller has set. Returns false, and
    /// appends nothing, if the read fails at a limit on its work.
    #[inline]
    pub(crate) fn try_read(self, scope: &Scope<'_>, args: Args<'_>, out: &mut Vec<u8>) -> bool {
        let start = out.len();
        set_level(self.context.level);
        let done = self.admit_and_read(scope, args, out);
        if done.as_ref().is_err_and(Failure::is_of_work) {
            drop_reply(start, out);
            return false;
        }
        finish_reply(done, start, out);
        true
    }

    #[inline]
    pub(crate) fn admit_and_read(
        self,
        scope: &Scope<'_>,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let spec = admit(scope, args).ok_or_else(|| rejection_error(args))?;
        let Run::Read(run) = spec.run else { return Err(Failure::NotExecutableHere) };
        let seed = self.keyspace.seed_of_read();
        run_read(run, ReadCall { seed, ..ReadCall::new(self, scope, spec, args) }, out)
    }
}

/// Whether the reply of a logged command can be as long as a value; all other replies are short.
#[cold]
pub(crate) fn may_have_long_reply(args: Args<'_>) -> bool {
    let internal = entry_of(args).filter(|spec| spec.is_own() && spec.has_long_reply.is_some());
    let Some(spec) = internal.or_else(|| args.name().and_then(find)) else { return false };
    let by_default = || {
        // A command that reads and removes data replies with that data.
        spec.pops() || matches!(spec.run, Run::Read(_))
    };
    spec.has_long_reply.map_or_else(by_default, |has_long_reply| has_long_reply(args))
}

/// Finds the command's row; `None` if the command is unknown, has a wrong number of arguments, or
/// has keys but no slot, or the reverse. The client's node has checked that, but may run another
/// version.
#[inline]
fn admit(scope: &Scope<'_>, args: Args<'_>) -> Option<&'static Spec> {
    let spec = entry_of(args)?;
    // A transaction's message has the slot of one of its commands.
    let fits_scope = spec.has_keys() == scope.slot.is_some() || is_publish(args);
    (spec.allows(args.len()) && fits_scope).then_some(spec)
}

/// The error for a command that was not admitted.
#[cold]
fn rejection_error(args: Args<'_>) -> Failure {
    let rejected = |why: Rejected<'_>| Failure::Rejected(why.text());
    if args.name().and_then(find).is_none() {
        return rejected(Rejected::UnknownCommand(args));
    }
    match entry_of(args) {
        None => Failure::NotExecutableHere,
        Some(spec) => spec.check_arity(args.len()).map_or_else(rejected, |()| Failure::CrossSlot),
    }
}

/// Executes a read.
fn run_read(run: ReadFn, mut call: ReadCall<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    let ReadCall { scope, spec, args, .. } = call;
    if spec.has_one_key() && spec.one_slot(args) != Ok(scope.slot) {
        return Err(Failure::CrossSlot);
    }
    call.has_several_slots = several_slots(scope, spec, args, call.level())?;
    run(&call, out)
}

/// Whether a command's keys are in several slots, all owned by this shard. The first key must be in
/// the slot to which the command was sent.
#[inline]
fn several_slots(
    scope: &Scope<'_>,
    spec: &Spec,
    args: Args<'_>,
    level: u8,
) -> Result<bool, Failure> {
    if spec.has_one_key() || !spec.has_keys() {
        Ok(false)
    } else {
        compare_slots(scope, spec, args, level)
    }
}

#[inline(never)]
fn compare_slots(
    scope: &Scope<'_>,
    spec: &Spec,
    args: Args<'_>,
    level: u8,
) -> Result<bool, Failure> {
    if spec.only_key(args).is_some_and(|key| Some(slot_of(key)) == scope.slot) {
        return Ok(false);
    }
    let mut slots =
        spec.keys_at(args, level).map_err(|_| Failure::Syntax)?.map(|(_, key)| (slot_of(key), key));
    let first = slots.next().map(|(slot, _)| slot);
    if first.is_some() && first != scope.slot {
        return Err(Failure::CrossSlot);
    }
    let mut has_several = false;
    for (slot, key) in slots.filter(|&(slot, _)| Some(slot) != first) {
        // A write that can be split must arrive in parts, one for each slot.
        if !scope.owned.has_key(slot, key) || (spec.combine.is_some() && spec.is_write()) {
            return Err(Failure::CrossSlot);
        }
        has_several = true;
        if scope.owned.is_full() {
            break;
        }
    }
    Ok(has_several)
}

/// Replaces the partial output of a failed command with its error.
#[inline]
fn finish_reply(done: Result<(), Failure>, start: usize, out: &mut Vec<u8>) {
    if let Err(failure) = done {
        fail(failure, start, out);
    }
}

#[cold]
fn fail(failure: Failure, start: usize, out: &mut Vec<u8>) {
    drop_reply(start, out);
    failure.write_to(out);
}

/// Takes an unfinished reply back, and counts the work of writing it: the host counts only the
/// bytes that it gets.
fn drop_reply(start: usize, out: &mut Vec<u8>) {
    spend((out.len() - start) / DROPPED_BYTES_PER_ELEMENT);
    out.truncate(start);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ArgsBuf;

    #[test]
    fn what_may_answer_with_values_is_known_before() {
        let may = |line: &str| {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            may_have_long_reply(ArgsBuf::from_slices(&words).as_args())
        };
        for line in ["GET k", "GETDEL k", "SET k v GET", "SORT k", "SORT k ALPHA", "LPOP k 9"] {
            assert!(may(line), "{line}");
        }
        for line in ["SET k get", "SORT k STORE l", "RENAME k l", "INCR k", "DEL k", "nosuch"] {
            assert!(!may(line), "{line}");
        }
    }
}
