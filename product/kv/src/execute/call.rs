//! The context in which a command's function runs: its arguments, its clock and the shard's keys.
//!
//! [`super`] builds a [`ReadCall`] or a [`WriteCall`] for each command, after it has checked the
//! number of arguments and the slots of the keys. Functions read values through the methods of
//! `Lookup`, one per value type, and change collections through `WriteCall::edit`. Both answer
//! `WRONGTYPE` if the key holds another type. An expired key counts as absent.
//!
//! Each method that changes a key first checks that the command has declared the key
//! ([`super::ownership`]). The methods without a result then skip the change, and the command fails
//! when its function returns. A lookup also counts as a *use* of the key, by which a leader chooses
//! the keys to evict; uses are no replicated state.

use flotilla_json::Stored;
use flotilla_module::ModuleValue;
use flotilla_resp::encode;
use flotilla_shard::{Slot, slot_of};

use super::event_loop::spent;
use super::ownership::WritableKeys;
use super::random::Random;
use super::{Failure, record_work, reply_max, reserve_reply, reserve_work};
use crate::args::Args;
use crate::command::Spec;
use crate::keyspace::{Entry, Flat, Found, Keyspace, TableId};
use crate::level::Gate;
use crate::metadata::Metadata;
use crate::rare::Branch;
use crate::scope::Scope;
use crate::state::{EntryContext, ShardState, ShardView};
use crate::transactions::LockQueue;
use crate::values::string::needs_pieces;
use crate::values::{
    self, Collection, Element, Form, Hash, HashEdit, Rows, Set, SortedSet, StreamTree, StringTree,
    Value,
};

/// The work of purging an expired field, which leaves three trees.
const PURGED_FIELD_ELEMENTS: usize = 8;

/// The context of a read command.
pub(crate) struct ReadCall<'a> {
    pub(crate) keyspace: &'a Keyspace,
    /// The cluster's metadata, such as functions and users, if this shard stores any.
    pub(crate) metadata: Option<&'a Metadata>,
    pub(crate) context: &'a EntryContext,
    pub(crate) lock_queue: Option<&'a LockQueue>,
    pub(crate) scope: &'a Scope<'a>,
    pub(crate) args: Args<'a>,
    pub(crate) spec: &'static Spec,
    /// The seed of random choices: equal on all replicas for a read in the log.
    pub(crate) seed: u64,
    /// Whether the read is in the log, so that every replica executes the read.
    pub(crate) is_logged: bool,
    /// Whether the keys are in several slots. Otherwise a lookup need not compute its key's slot.
    pub(crate) has_several_slots: bool,
}

impl<'a> ReadCall<'a> {
    /// The context of a read outside the log, with the seed 0.
    #[inline]
    pub(super) fn new(
        view: ShardView<'a>,
        scope: &'a Scope<'a>,
        spec: &'static Spec,
        args: Args<'a>,
    ) -> Self {
        let ShardView { keyspace, metadata, context, lock_queue } = view;
        Self {
            keyspace,
            metadata,
            context,
            lock_queue,
            scope,
            args,
            spec,
            seed: 0,
            is_logged: false,
            has_several_slots: false,
        }
    }

    /// The argument at `index`, which the arity check guarantees.
    pub(crate) fn arg(&self, index: usize) -> &'a [u8] {
        argument(self.args, index)
    }

    /// Name and arguments.
    pub(crate) fn args(&self) -> Args<'a> {
        self.args
    }

    /// The feature level at which the command is executed.
    pub(crate) fn level(&self) -> u8 {
        self.context.level
    }

    /// A source of random choices.
    pub(crate) fn random(&self) -> Random {
        Random::new(self.seed)
    }
}

/// Value lookups. Each typed method returns an error if the key holds a value of another type.
pub(crate) trait Lookup {
    /// The keyspace that holds the values.
    fn keyspace(&self) -> &Keyspace;

    /// The context of the running entry.
    fn context(&self) -> &EntryContext;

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
        let Some(entry) = self.entry(key) else { return Ok(None) };
        Found::of(entry).map(Some).ok_or(Failure::WrongType)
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

    /// A JSON document.
    fn json(&self, key: &[u8]) -> Result<Option<Stored<'_>>, Failure> {
        self.collection(key, values::json::json_of)
    }

    /// A value of a module's type.
    fn module<T: ModuleValue>(&self, key: &[u8]) -> Result<Option<&T>, Failure> {
        self.collection(key, |value| values::module_of(value)?.downcast())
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

    fn context(&self) -> &EntryContext {
        self.context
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
        let at = self.table_of(key);
        let found = self.keyspace.find(at, key, self.now_ms());
        self.keyspace.note_lookup(found.is_some());
        if self.keyspace.has_usage() && found.is_some() && self.spec.uses_keys() {
            self.keyspace.note_use(at, key);
        }
        found
    }
}

impl Lookup for WriteCall<'_> {
    fn keyspace(&self) -> &Keyspace {
        &self.state.keyspace
    }

    fn context(&self) -> &EntryContext {
        &self.state.context
    }

    fn now_ms(&self) -> u64 {
        self.scope.now_ms
    }

    #[inline]
    fn table_of(&self, key: &[u8]) -> TableId {
        let slot = if self.has_several_slots { slot_of(key) } else { keyed_slot(self.scope) };
        self.state.keyspace.table(slot, self.args.database())
    }

    fn entry(&self, key: &[u8]) -> Option<Entry<'_>> {
        let at = self.table_of(key);
        let keyspace = self.keyspace();
        keyspace.find(at, key, self.now_ms()).inspect(|_| keyspace.note_use(at, key))
    }
}

/// The context of a write command.
pub(crate) struct WriteCall<'a> {
    pub(crate) state: &'a mut ShardState,
    pub(crate) scope: &'a Scope<'a>,
    pub(crate) args: Args<'a>,
    pub(crate) spec: &'static Spec,
    /// As in [`ReadCall`].
    pub(crate) has_several_slots: bool,
    pub(super) writable: WritableKeys<'a>,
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

    /// The feature level at which the command is executed.
    pub(crate) fn level(&self) -> u8 {
        self.state.context.level
    }

    /// Fails unless the command may change this key. The command then fails as a whole, even if its
    /// function goes on. A command that moves data asks before it changes the source.
    #[inline]
    pub(crate) fn check_writable(&mut self, key: &[u8]) -> Result<(), Failure> {
        self.writable.check(key)
    }

    /// Lets the command use these partners of its keys. It has checked that its scope has them.
    pub(crate) fn allow_partners(&mut self, partners: Vec<Vec<u8>>) {
        self.writable.extend(partners);
        self.has_several_slots = true;
    }

    /// Edits the collection at a key, starting empty if absent. A collection left empty is removed.
    pub(crate) fn edit<T: Collection, R>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut T) -> R,
    ) -> Result<R, Failure> {
        self.check_writable(key)?;
        let at = self.table_of(key);
        let now_ms = self.scope.now_ms;
        // An edit that changes nothing is a use, too.
        self.state.keyspace.note_use(at, key);
        self.state.keyspace.edit(at, key, now_ms, edit).map_err(|_| Failure::WrongType)
    }

    /// Like `edit`, for a change of a stream that leaves its entries alone. As in Redis, that
    /// breaks no watch, unless it creates the key.
    pub(crate) fn edit_unwatched<T: Collection, R>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut T) -> R,
    ) -> Result<R, Failure> {
        let spares = Gate::UnwatchedGroups.is_open(self.level()) && self.stream(key)?.is_some();
        self.state.keyspace.spare_watches(spares);
        let edited = self.edit(key, edit);
        self.state.keyspace.spare_watches(false);
        edited
    }

    /// Edits a hash, after purging its expired fields.
    pub(crate) fn edit_hash<R>(
        &mut self,
        key: &[u8],
        edit: impl FnOnce(&mut HashEdit) -> R,
    ) -> Result<R, Failure> {
        let now_ms = self.scope.now_ms;
        self.edit(key, |hash: &mut HashEdit| {
            reserve_work(hash.expired_len(now_ms) * PURGED_FIELD_ELEMENTS)?;
            hash.purge(now_ms, usize::MAX);
            Ok(edit(hash))
        })?
    }

    /// Stores a collection at a key, replacing any value. An empty collection only removes the key.
    pub(crate) fn store<T: Collection>(&mut self, key: &[u8], made: T) {
        self.remove(key);
        if made.is_empty() || self.check_writable(key).is_err() {
            return;
        }
        let at = self.table_of(key);
        match made.close().0 {
            Form::Packed(packed) => {
                self.state.keyspace.set_flat(at, key, Flat::packed(&packed), None);
            }
            Form::Tree(tree) => {
                // The result may share most entries with an operand, and then has cost little work.
                self.state.keyspace.set_built(at, key, tree.into(), None, spent());
            }
        }
    }

    /// Sets a string, or removes the key if the expiry has already passed.
    pub(crate) fn set_string(&mut self, key: &[u8], value: &[u8], expires_at_ms: Option<u64>) {
        if expires_at_ms.is_some_and(|at_ms| at_ms <= self.scope.now_ms) {
            self.remove(key);
        } else if self.check_writable(key).is_ok() {
            let at = self.table_of(key);
            if needs_pieces(value.len(), self.level()) {
                self.state.keyspace.set_pieces(at, key, StringTree::cut(value), expires_at_ms);
            } else {
                self.state.keyspace.set(at, key, value, expires_at_ms);
            }
        }
    }

    /// Sets a JSON document. A key that exists keeps its expiry.
    pub(crate) fn set_json(&mut self, key: &[u8], document: Stored<'_>) {
        if self.check_writable(key).is_err() {
            return;
        }
        let at = self.table_of(key);
        let old = self.state.keyspace.find(at, key, self.scope.now_ms);
        let expires_at_ms = old.and_then(|entry| entry.expires_at_ms);
        if let Stored::Pieces(_) = document {
            Branch::JsonPiecesEdited.note();
        }
        let value = values::json::value_of(document, self.level());
        let value = value.as_value();
        // The host paces itself by these bytes. A long document shares its unchanged pieces with
        // the old one, so only the new text counts.
        let mut generated_bytes = value.bytes() as usize;
        if let Value::Large(_) = value {
            generated_bytes = document.new_bytes();
            // Cutting reads the new text once more.
            record_work(generated_bytes / values::json::ELEMENT_BYTES);
        }
        self.state.context.generated_bytes += generated_bytes;
        self.state.keyspace.set_value(at, key, value, expires_at_ms);
    }

    /// A source of random choices that are the same on all replicas. Each call takes the entry's
    /// next seed, so a further call changes the choices of all later commands of that entry.
    pub(crate) fn random(&mut self) -> Random {
        Random::new(self.state.next_seed())
    }

    /// Reports a keyspace event, for a command whose row has `Events::Reported`.
    pub(crate) fn report(&mut self, event: &'static str) {
        self.state.keyspace.report(event);
    }

    /// Removes a key; returns whether it existed.
    pub(crate) fn remove(&mut self, key: &[u8]) -> bool {
        self.check_writable(key).is_ok()
            && self.state.keyspace.remove(self.table_of(key), key, self.scope.now_ms)
    }

    /// Sets or clears the expiry of a key; an expiry in the past removes the key.
    pub(crate) fn set_expiry(&mut self, key: &[u8], expires_at_ms: Option<u64>) {
        if expires_at_ms.is_some_and(|at_ms| at_ms <= self.scope.now_ms) {
            self.remove(key);
        } else if self.check_writable(key).is_ok() {
            self.state.keyspace.set_expiry(
                self.table_of(key),
                key,
                expires_at_ms,
                self.scope.now_ms,
            );
        }
    }
}

/// Writes one element, if it fits into the memory.
#[inline]
pub(crate) fn write_one(element: Element<'_>, out: &mut Vec<u8>) -> Result<(), Failure> {
    reserve_reply(element.text_len())?;
    element.write_to(out);
    Ok(())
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

/// The argument at `index`. Panics unless the command's arity guarantees that argument.
pub(crate) fn argument(args: Args<'_>, index: usize) -> &[u8] {
    args.get(index).expect(ARITY_CHECKED)
}

const ARITY_CHECKED: &str = "the arity was checked before the function was called";

/// The slot of a command with keys. Panics for any other command.
pub(crate) fn keyed_slot(scope: &Scope<'_>) -> Slot {
    scope.slot.expect("a command with keys was admitted with its slot")
}
