//! Executing commands on a replica's tables.
//!
//! [`write()`] executes commands from the log, [`read()`] executes reads at a read index. Both take
//! the function from the command table and append one reply as RESP3 bytes; the caller converts the
//! reply for a RESP2 client.
//!
//! Execution can't fail: an error is a reply, the same on every replica (P12). A function either
//! changes the tables or returns a `Failure`, never both. The only time source is the entry's
//! timestamp (P9): relative expiries count from it, and keys that expired by then are absent.
//!
//! Functions read values through the methods of `Lookup`, one per value type, and change
//! collections through `WriteCall::edit`. Both answer `WRONGTYPE` if the key holds another type.

pub(crate) mod number;
pub(crate) mod options;
pub mod pack;
pub(crate) mod pages;
pub(crate) mod random;
pub(crate) mod timeout;

mod events;
mod failure;
mod work;

pub use crate::commands::generic::whole::cursor;
pub use crate::commands::stream::with_trimming_block;
pub use crate::commands::string::range::padding;
pub use crate::limits::{MAX_REPLY_BYTES, MAX_VALUE_BYTES};
pub use crate::parse::Glob;

use crate::args::Args;
use crate::command::{Rejected, Run, Spec, entry_of, find};
use crate::documents::Documents;
use crate::keyspace::{Entry, Flat, Found, Keyspace, TableId};
use crate::limits::SMALL_WORK_MAX;
use crate::scope::Scope;
use crate::values::{
    self, Collection, Element, Form, Hash, HashEdit, Rows, Set, SortedSet, StreamTree, Value,
};
pub(crate) use failure::Failure;
use flotilla_resp::encode;
use flotilla_shard::{Slot, slot_of};
use random::Random;
pub(crate) use work::{
    BYTES_PER_ELEMENT, check_lowered_limit, check_work, has_large_limit, record_work, reply_max,
    take_work, work_max,
};

/// The RESP error that replaces a reply above the limit.
pub const REPLY_TOO_LONG: &[u8] =
    b"-ERR the reply would be longer than 64 MiB: ask for fewer keys at once\r\n";

/// A function that answers without changing anything.
pub(crate) type ReadFn = fn(&ReadCall<'_>, &mut Vec<u8>) -> Result<(), Failure>;

/// A function that may change the tables.
pub(crate) type WriteFn = fn(&mut WriteCall<'_>, &mut Vec<u8>) -> Result<(), Failure>;

/// Executes a command from the log and appends its reply to `out`.
///
/// The key of a single-key write is in the scope's slot: [`Chunk::parse`](crate::Chunk::parse) has
/// checked that for all replicas. A read in the log is executed too: the meaning of a command does
/// not depend on its path.
pub fn write(keyspace: &mut Keyspace, scope: &Scope<'_>, args: Args<'_>, out: &mut Vec<u8>) {
    write_hashed(keyspace, scope, args, None, out);
}

/// Executes a command like `write`, with the hash of the first argument if that hash is known.
#[inline]
pub(crate) fn write_hashed(
    keyspace: &mut Keyspace,
    scope: &Scope<'_>,
    args: Args<'_>,
    hash: Option<u64>,
    out: &mut Vec<u8>,
) {
    if keyspace.has_listeners() {
        return events::write_and_notify(keyspace, scope, args, out);
    }
    if let (Some(slot), Some([key, value])) = (scope.slot, args.plain_set()) {
        let hash = hash.unwrap_or_else(|| keyspace.hasher().hash(key));
        keyspace.set_hashed(keyspace.table(slot, 0), hash, key, value, None);
        return encode::ok(out);
    }
    write_without_events(keyspace, scope, args, out);
}

/// Executes a command like [`write()`], with its work limited to `elements`. Returns false if the
/// reply is the error of that limit, or of the limit on replies.
pub(crate) fn write_within(
    keyspace: &mut Keyspace,
    scope: &Scope<'_>,
    args: Args<'_>,
    elements: usize,
    out: &mut Vec<u8>,
) -> bool {
    let start = out.len();
    work::try_within(elements, || {
        write(keyspace, scope, args, out);
        Ok(())
    });
    let is_reply = |failure: Failure| {
        let mut text = Vec::new();
        failure.write_to(&mut text);
        text == out[start..]
    };
    let limits = [Failure::TooMuchWork, Failure::ReplyTooLong, Failure::TooManyKeys];
    out.get(start) != Some(&b'-') || !limits.into_iter().any(is_reply)
}

/// Executes a command without emitting keyspace events.
fn write_without_events(
    keyspace: &mut Keyspace,
    scope: &Scope<'_>,
    args: Args<'_>,
    out: &mut Vec<u8>,
) {
    let start = out.len();
    work::set_level(keyspace.level);
    let done = match admit(scope, args) {
        None => Err(rejection_error(args)),
        Some(spec) => match spec.run {
            Run::Write(run) => several_slots(scope, spec, args).and_then(|has_several_slots| {
                run(&mut WriteCall { keyspace, scope, args, spec, has_several_slots }, out)
            }),
            Run::Read(run) => {
                let seed = keyspace.next_seed();
                run_read(run, keyspace, scope, spec, args, (seed, true), out)
            }
            Run::Node => Err(Failure::NotExecutableHere),
        },
    };
    finish_reply(done, start, out);
}

/// Executes a read at its read index and appends its reply to `out`; a write is refused.
pub fn read(keyspace: &Keyspace, scope: &Scope<'_>, args: Args<'_>, out: &mut Vec<u8>) {
    let start = out.len();
    work::set_level(keyspace.level);
    finish_reply(admit_and_read(keyspace, scope, args, out), start, out);
}

/// Executes a read like [`read()`], unless it would process more than `elements` elements. Returns
/// whether a reply was appended.
#[inline]
pub(crate) fn try_read(
    keyspace: &Keyspace,
    scope: &Scope<'_>,
    args: Args<'_>,
    elements: usize,
    out: &mut Vec<u8>,
) -> bool {
    let start = out.len();
    // Every feature level allows this much, so the attempt need not select one.
    let elements = elements.min(SMALL_WORK_MAX);
    let Some(done) = work::try_within(elements, || admit_and_read(keyspace, scope, args, out))
    else {
        out.truncate(start);
        return false;
    };
    finish_reply(done, start, out);
    true
}

#[inline]
fn admit_and_read(
    keyspace: &Keyspace,
    scope: &Scope<'_>,
    args: Args<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let spec = admit(scope, args).ok_or_else(|| rejection_error(args))?;
    let Run::Read(run) = spec.run else { return Err(Failure::NotExecutableHere) };
    run_read(run, keyspace, scope, spec, args, (keyspace.seed_of_read(), false), out)
}

/// Whether the reply of a logged command can be as long as a value; all other replies are short.
#[cold]
pub(crate) fn may_have_long_reply(args: Args<'_>) -> bool {
    let Some(spec) = args.name().and_then(find) else { return false };
    let by_default = || {
        // A command that reads and removes data replies with that data.
        spec.pops() || matches!(spec.run, Run::Read(_))
    };
    spec.has_long_reply.map_or_else(by_default, |has_long_reply| has_long_reply(args))
}

/// Finds the command and repeats the node's checks, since the node may run another version.
#[inline]
fn admit(scope: &Scope<'_>, args: Args<'_>) -> Option<&'static Spec> {
    let spec = entry_of(args)?;
    (spec.allows(args.len()) && spec.has_keys() == scope.slot.is_some()).then_some(spec)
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
fn run_read(
    run: ReadFn,
    keyspace: &Keyspace,
    scope: &Scope<'_>,
    spec: &'static Spec,
    args: Args<'_>,
    (seed, is_logged): (u64, bool),
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    if spec.has_one_key() && spec.one_slot(args) != Ok(scope.slot) {
        return Err(Failure::CrossSlot);
    }
    let has_several_slots = several_slots(scope, spec, args)?;
    run(&ReadCall { keyspace, scope, args, spec, seed, is_logged, has_several_slots }, out)
}

/// Whether a command's keys are in several slots, all owned by this shard. The first key must be in
/// the slot to which the command was sent.
#[inline]
fn several_slots(scope: &Scope<'_>, spec: &Spec, args: Args<'_>) -> Result<bool, Failure> {
    if spec.has_one_key() || !spec.has_keys() {
        Ok(false)
    } else {
        compare_slots(scope, spec, args)
    }
}

#[inline(never)]
fn compare_slots(scope: &Scope<'_>, spec: &Spec, args: Args<'_>) -> Result<bool, Failure> {
    if spec.only_key(args).is_some_and(|key| Some(slot_of(key)) == scope.slot) {
        return Ok(false);
    }
    let mut slots = spec.keys(args).map_err(|_| Failure::Syntax)?.map(|(_, key)| slot_of(key));
    let first = slots.next();
    if first.is_some() && first != scope.slot {
        return Err(Failure::CrossSlot);
    }
    let mut has_several = false;
    for slot in slots.filter(|&slot| Some(slot) != first) {
        if !scope.owned.contains(slot) || spec.combine.is_some() {
            return Err(Failure::CrossSlot);
        }
        has_several = true;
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
    out.truncate(start);
    failure.write_to(out);
}

/// The context of a read command.
pub(crate) struct ReadCall<'a> {
    pub(crate) keyspace: &'a Keyspace,
    pub(crate) scope: &'a Scope<'a>,
    pub(crate) args: Args<'a>,
    pub(crate) spec: &'static Spec,
    /// The seed of random choices: equal on all replicas for a read in the log.
    seed: u64,
    /// Whether the read is in the log, so that every replica executes the read.
    pub(crate) is_logged: bool,
    pub(crate) has_several_slots: bool,
}

impl<'a> ReadCall<'a> {
    /// The argument at `index`, which the arity check guarantees.
    pub(crate) fn arg(&self, index: usize) -> &'a [u8] {
        argument(self.args, index)
    }
}

impl<'a> ReadCall<'a> {
    /// Name and arguments.
    pub(crate) fn args(&self) -> Args<'a> {
        self.args
    }

    /// The cluster-wide documents that this shard stores.
    pub(crate) fn documents(&self) -> Option<&'a Documents> {
        self.keyspace.documents.as_deref()
    }
}

impl ReadCall<'_> {
    /// A source of random choices.
    pub(crate) fn random(&self) -> Random {
        Random::new(self.seed)
    }
}

/// Value lookups. Each typed method returns an error if the key holds a value of another type.
pub(crate) trait Lookup {
    /// The keyspace that holds the values.
    fn keyspace(&self) -> &Keyspace;

    /// The time at which the command is executed.
    fn now_ms(&self) -> u64;

    /// Returns the table that holds, or would hold, the key.
    fn table_of(&self, key: &[u8]) -> TableId;

    /// The key's value and expiry, if the key exists and has not expired.
    fn entry(&self, key: &[u8]) -> Option<Entry<'_>> {
        self.keyspace().find(self.table_of(key), key, self.now_ms())
    }

    /// A string and its expiry.
    fn string(&self, key: &[u8]) -> Result<Option<Found<'_>>, Failure> {
        match self.entry(key) {
            None => Ok(None),
            Some(Entry { value: Value::String(value), expires_at_ms }) => {
                Ok(Some(Found { value, expires_at_ms }))
            }
            Some(_) => Err(Failure::WrongType),
        }
    }

    /// A hash.
    fn hash(&self, key: &[u8]) -> Result<Option<Hash<'_>>, Failure> {
        self.collection(key, |value| Hash::of(self.keyspace().hasher(), value, self.now_ms()))
    }

    /// A list, indexed by position.
    fn list(&self, key: &[u8]) -> Result<Option<Rows<'_, 1>>, Failure> {
        self.collection(key, values::list::rows_of)
    }

    /// A set.
    fn set(&self, key: &[u8]) -> Result<Option<Set<'_>>, Failure> {
        self.collection(key, |value| Set::of(self.keyspace().hasher(), value))
    }

    /// A sorted set.
    fn sorted_set(&self, key: &[u8]) -> Result<Option<SortedSet<'_>>, Failure> {
        self.collection(key, |value| SortedSet::of(self.keyspace().hasher(), value))
    }

    /// A stream.
    fn stream(&self, key: &[u8]) -> Result<Option<&StreamTree>, Failure> {
        self.collection(key, values::stream::stream_of)
    }

    /// The key's value, converted to a collection by `of`.
    fn collection<'a, T>(
        &'a self,
        key: &[u8],
        of: impl FnOnce(Value<'a>) -> Option<T>,
    ) -> Result<Option<T>, Failure> {
        let Some(entry) = self.entry(key) else { return Ok(None) };
        of(entry.value).map(Some).ok_or(Failure::WrongType)
    }
}

impl Lookup for ReadCall<'_> {
    fn keyspace(&self) -> &Keyspace {
        self.keyspace
    }

    fn now_ms(&self) -> u64 {
        self.scope.now_ms
    }

    #[inline]
    fn table_of(&self, key: &[u8]) -> TableId {
        let slot = if self.has_several_slots { slot_of(key) } else { keyed_slot(self.scope) };
        self.keyspace.table(slot, self.args.database())
    }

    fn entry(&self, key: &[u8]) -> Option<Entry<'_>> {
        let found = self.keyspace.find(self.table_of(key), key, self.now_ms());
        self.keyspace.note_lookup(found.is_some());
        found
    }
}

impl Lookup for WriteCall<'_> {
    fn keyspace(&self) -> &Keyspace {
        self.keyspace
    }

    fn now_ms(&self) -> u64 {
        self.scope.now_ms
    }

    #[inline]
    fn table_of(&self, key: &[u8]) -> TableId {
        let slot = if self.has_several_slots { slot_of(key) } else { keyed_slot(self.scope) };
        self.keyspace.table(slot, self.args.database())
    }
}

/// The context of a write command.
pub(crate) struct WriteCall<'a> {
    pub(crate) keyspace: &'a mut Keyspace,
    pub(crate) scope: &'a Scope<'a>,
    pub(crate) args: Args<'a>,
    pub(crate) spec: &'static Spec,
    pub(crate) has_several_slots: bool,
}

impl<'a> WriteCall<'a> {
    /// The argument at `index`, which the arity check guarantees.
    pub(crate) fn arg(&self, index: usize) -> &'a [u8] {
        argument(self.args, index)
    }

    /// Name and arguments.
    pub(crate) fn args(&self) -> Args<'a> {
        self.args
    }

    /// Returns the slot and the clock of the command's execution.
    pub(crate) fn scope(&self) -> &'a Scope<'a> {
        self.scope
    }

    /// Returns the keyspace of the whole shard.
    pub(crate) fn keyspace_mut(&mut self) -> &mut Keyspace {
        self.keyspace
    }

    /// Edits the collection at a key, starting empty if absent. A collection left empty is removed.
    pub(crate) fn edit<T: Collection, R>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut T) -> R,
    ) -> Result<R, Failure> {
        let (at, now_ms) = (self.table_of(key), self.scope.now_ms);
        self.keyspace.edit(at, key, now_ms, edit).map_err(|_| Failure::WrongType)
    }

    /// Edits a hash, after purging its expired fields.
    pub(crate) fn edit_hash<R>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut HashEdit) -> R,
    ) -> Result<R, Failure> {
        let now_ms = self.scope.now_ms;
        self.edit(key, |hash: &mut HashEdit| {
            hash.purge(now_ms, usize::MAX);
            edit(hash)
        })
    }

    /// Stores a collection at a key, replacing any value. An empty collection only removes the key.
    pub(crate) fn store<T: Collection>(&mut self, key: &[u8], made: T) {
        self.remove(key);
        if made.is_empty() {
            return;
        }
        let at = self.table_of(key);
        match made.close().0 {
            Form::Packed(packed) => self.keyspace.set_flat(at, key, Flat::packed(&packed), None),
            Form::Tree(tree) => self.keyspace.set_large(at, key, tree.into(), None),
        }
    }

    /// Sets a string, or removes the key if the expiry has already passed.
    pub(crate) fn set_string(&mut self, key: &[u8], value: &[u8], expires_at_ms: Option<u64>) {
        if expires_at_ms.is_some_and(|at_ms| at_ms <= self.scope.now_ms) {
            self.remove(key);
        } else {
            self.keyspace.set(self.table_of(key), key, value, expires_at_ms);
        }
    }

    /// A source of random choices that are the same on all replicas.
    pub(crate) fn random(&mut self) -> Random {
        Random::new(self.keyspace.next_seed())
    }

    /// Removes a key; returns whether it existed.
    pub(crate) fn remove(&mut self, key: &[u8]) -> bool {
        self.keyspace.remove(self.table_of(key), key, self.scope.now_ms)
    }

    /// Sets or clears the expiry of a key; an expiry in the past removes the key.
    pub(crate) fn set_expiry(&mut self, key: &[u8], expires_at_ms: Option<u64>) {
        if expires_at_ms.is_some_and(|at_ms| at_ms <= self.scope.now_ms) {
            self.remove(key);
        } else {
            self.keyspace.set_expiry(self.table_of(key), key, expires_at_ms, self.scope.now_ms);
        }
    }
}

/// Writes elements, if they fit into a reply.
pub(crate) fn write_all<'a>(
    mut elements: impl Iterator<Item = Element<'a>>,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let end = out.len() + reply_max();
    elements.try_for_each(|element| {
        element.write_to(out);
        if out.len() > end { Err(Failure::ReplyTooLong) } else { Ok(()) }
    })
}

/// Appends a null array, which RESP2 encodes differently from a null.
pub(crate) fn null_array(args: Args<'_>, out: &mut Vec<u8>) {
    if args.is_resp2() {
        out.extend_from_slice(b"*-1\r\n");
    } else {
        encode::null(out);
    }
}

pub(crate) fn argument(args: Args<'_>, index: usize) -> &[u8] {
    args.get(index).expect(ARITY_CHECKED)
}

pub(crate) const ARITY_CHECKED: &str = "the arity was checked before the function was called";

pub(crate) fn keyed_slot(scope: &Scope<'_>) -> Slot {
    scope.slot.expect("a command with keys was admitted with its slot")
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
